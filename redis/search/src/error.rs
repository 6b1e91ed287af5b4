//! Why a definition or a request is refused. The messages are replies to clients, in Redis' words where libraries match them.

/// See the module. Each text in a variant is a word of the client's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message says it")]
pub enum Error {
    #[error("Unknown argument `{0}`")]
    Argument(String),
    #[error("Bad arguments for {0}: expected {1}")]
    Expected(String, &'static str),
    #[error("Invalid field type for field `{0}`")]
    FieldType(String),
    #[error("Duplicate field in schema - {0}")]
    DuplicateField(String),
    #[error("Invalid JSONPath '{0}'")]
    Path(String),
    #[error("ERR the JSON paths of this search take too long")]
    Work,
    #[error("Syntax error at offset {0} near {1}")]
    Syntax(usize, String),
    #[error("No such parameter `{0}`")]
    Parameter(String),
    #[error("Property `{0}` not loaded nor in schema")]
    Property(String),
    #[error("Unknown vector field `{0}`")]
    VectorField(String),
    #[error(
        "Use `INDEXEMPTY` in field creation in order to index and query for empty strings in `{0}`"
    )]
    Empty(String),
    #[error("'{0}' requires field '{1}' to be defined with '{2}'")]
    FieldOption(&'static str, String, &'static str),
    #[error(
        "Error parsing vector similarity query: query vector blob size ({0}) does not match index's expected size ({1})."
    )]
    VectorSize(usize, usize),
    #[error("Could not convert value `{0}` to a number")]
    Number(String),
    #[error("ERR Quorate does not support {0}")]
    Unsupported(String),
    #[error("{0} exceeds maximum of {1}")]
    Limit(&'static str, usize),
    #[error(
        "OOM the index does not fit into the memory of the nodes; drop an index, delete documents, or give the nodes more memory"
    )]
    Memory,
}

/// A client's word for a message: short, and on one line.
pub(crate) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).replace(['\r', '\n'], " ")
}

pub(crate) fn check(what: &'static str, count: usize, most: usize) -> Result<(), Error> {
    (count <= most).then_some(()).ok_or(Error::Limit(what, most))
}
