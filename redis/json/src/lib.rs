//! JSON documents, and the paths of Redis into them. This crate has no actor and does no IO. Only Quorate's own crates use it,
//! so it may change in any version.
//!
//! A short document is its *compact* text: no spaces, each name once, and one spelling for each string and number. A long one is a
//! tree of short texts, kept in [`Items`]. A [`Path`] selects [`Node`]s in either, and [`Edits`] change them.
//!
//! ```
//! use quorate_json::{Edits, Node, Path, compact};
//!
//! let text = compact(br#"{ "tags": ["a", "b"], "n": 1e3 }"#)?;
//! let mut edits = Edits::default();
//! Path::parse(b"$.tags[0]")?.select(Node::of(&text), &Default::default())?.into_iter().for_each(|tag| edits.remove(tag));
//! assert_eq!(edits.apply(&text)?, br#"{"tags":["b"],"n":1000.0}"#);
//! # Ok::<(), quorate_json::Error>(())
//! ```

mod compact;
mod edits;
mod filter;
mod node;
mod path;
mod pattern;
mod text;
mod tree;
mod writer;

pub use compact::{Layout, compact, put_float, put_string};
pub use edits::Edits;
pub use node::{Elements, Node, Number, Type, keep_outermost};
pub use path::{Path, Work};
pub use tree::{Document, Items, begins_tree};
pub use writer::store;

/// The deepest nesting of arrays and objects in a document, and of parentheses in a path.
pub const DEPTH_MAX: usize = 127;

/// The size of the largest document. It must fit one request.
pub const DOCUMENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The size of the longest path.
pub const PATH_BYTES_MAX: usize = 16 * 1024;

/// Why a text, a path or a change is refused. The messages are replies to clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The text is no JSON. The parser says why.
    #[error("{0}")]
    Syntax(String),
    /// The path is invalid at this offset.
    #[error("ERR JSON path syntax error at position {0}")]
    Path(usize),
    /// See [`PATH_BYTES_MAX`].
    #[error("ERR a JSON path may have at most {PATH_BYTES_MAX} bytes")]
    PathTooLong,
    /// See [`DEPTH_MAX`].
    #[error("ERR recursion limit exceeded: JSON may be nested at most {DEPTH_MAX} deep")]
    TooDeep,
    /// See [`DOCUMENT_BYTES_MAX`].
    #[error("ERR a JSON document may have at most {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge,
    /// The path visits the document too often.
    #[error("ERR the JSON path takes too many steps: use fewer `..` and filters")]
    TooManySteps,
    /// The path selects more values than a command may hold.
    #[error("ERR the JSON path selects more than {0} values: use a slice such as [0:{0}]")]
    TooManyValues(usize),
}
