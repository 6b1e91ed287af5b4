//! Operations as their clients saw them, and the history they form. Plain data.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use derive_more::Display;

/// The bytes of a key or value, shared between clones.
pub type Blob = Arc<[u8]>;

/// A client's request on one key.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Input {
    /// Reads the value.
    #[display("get")]
    Get,
    /// Stores a value unconditionally.
    #[display("put {}", ValueDisplay(value))]
    Put {
        /// The value to store.
        value: Blob,
    },
    /// Appends to the value, and creates the key if it is absent.
    #[display("append {}", ValueDisplay(value))]
    Append {
        /// The bytes to append. An empty append still counts as a change.
        value: Blob,
    },
    /// Removes the key.
    #[display("delete")]
    Delete,
    /// The versioned Put: stores a value only at this version.
    #[display("cas v{version} {}", ValueDisplay(value))]
    Cas {
        /// The value to store.
        value: Blob,
        /// The version that must be stored; 0 means absent.
        version: u64,
    },
}

impl Input {
    /// Whether the operation never changes the state, whatever its outcome.
    pub fn is_read(&self) -> bool {
        matches!(self, Input::Get)
    }
}

/// The store's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// To a Get: the key is present.
    Value {
        /// The stored value.
        value: Blob,
        /// The version, starting at 1, if the reply included it.
        version: Option<u64>,
    },
    /// To a Get: the key is absent.
    Absent,
    /// To a Put, or to an Append whose reply has no length.
    Done,
    /// To an Append: how long the value is now, in bytes.
    Length(u64),
    /// To a Delete.
    Deleted {
        /// Whether the key was there.
        present: bool,
    },
    /// OK to a versioned Put: the new version.
    Stored {
        /// One more than the version that was asked for.
        version: u64,
    },
    /// To a versioned Put: the key is present at another version.
    ErrVersion,
    /// To a versioned Put above version 0: the key is absent.
    ErrNoKey,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation took effect between its invocation and this reply.
    Returned {
        /// When the client received the reply. Never before the invocation.
        at: u64,
        /// The answer.
        output: Output,
    },
    /// The operation may take effect at any one instant after its invocation, or never.
    Unknown,
}

/// One operation of one client on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client that asked.
    pub client: u64,
    /// The key.
    pub key: Blob,
    /// The request.
    pub input: Input,
    /// The invocation time, in microseconds since the start.
    pub invoked: u64,
    /// The outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// The time of the reply, clamped to be no earlier than the invocation.
    pub fn returned(&self) -> Option<u64> {
        match &self.outcome {
            Outcome::Returned { at, .. } => Some((*at).max(self.invoked)),
            Outcome::Unknown => None,
        }
    }

    /// The answer, if one came.
    pub fn output(&self) -> Option<&Output> {
        match &self.outcome {
            Outcome::Returned { output, .. } => Some(output),
            Outcome::Unknown => None,
        }
    }

    /// Whether the request or the reply includes a version.
    pub(crate) fn uses_versions(&self) -> bool {
        matches!(self.input, Input::Cas { .. })
            || matches!(self.output(), Some(Output::Value { version: Some(_), .. }))
    }

    /// Whether the answer says that the key was left as it was.
    pub(crate) fn changed_nothing(&self) -> bool {
        let Some(output) = self.output() else { return self.input.is_read() };
        match output {
            Output::Value { .. } | Output::Absent | Output::ErrVersion | Output::ErrNoKey => true,
            Output::Deleted { present } => !present,
            Output::Done | Output::Length(_) | Output::Stored { .. } => false,
        }
    }
}

/// Everything that clients saw. Operations that certainly did not happen are left out.
///
/// An operation precedes another if its reply came strictly before the other's invocation. All
/// other operations are concurrent. The order of `ops` is irrelevant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The operations, in any order.
    pub ops: Vec<Operation>,
}

impl History {
    /// The number of distinct keys in the history.
    pub fn keys(&self) -> usize {
        self.ops.iter().map(|op| &op.key).collect::<BTreeSet<_>>().len()
    }
}

/// Displays a value quoted and escaped. Elides the middle of a long value.
pub(crate) struct ValueDisplay<'a>(pub(crate) &'a [u8]);

/// How many bytes of a long value are shown: half from its start, and half from its end.
const SHOWN_BYTES_MAX: usize = 24;

impl fmt::Display for ValueDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0;
        if bytes.len() <= SHOWN_BYTES_MAX {
            return write!(f, "\"{}\"", bytes.escape_ascii());
        }
        let half = SHOWN_BYTES_MAX / 2;
        let (head, tail) = (&bytes[..half], &bytes[bytes.len() - half..]);
        write!(f, "\"{}..{}\"", head.escape_ascii(), tail.escape_ascii())
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Output::Value { value, version: None } => write!(f, "{}", ValueDisplay(value)),
            Output::Value { value, version: Some(v) } => write!(f, "{} v{v}", ValueDisplay(value)),
            Output::Absent => write!(f, "absent"),
            Output::Done => write!(f, "ok"),
            Output::Length(length) => write!(f, "length {length}"),
            Output::Deleted { present: true } => write!(f, "was present"),
            Output::Deleted { present: false } => write!(f, "was absent"),
            Output::Stored { version } => write!(f, "v{version}"),
            Output::ErrVersion => write!(f, "ErrVersion"),
            Output::ErrNoKey => write!(f, "ErrNoKey"),
        }
    }
}

/// Shows the request and the reply, or `?` if the outcome is unknown.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.output() {
            None => write!(f, "{} ?", self.input),
            Some(Output::Done) => write!(f, "{}", self.input),
            Some(output) => write!(f, "{} → {output}", self.input),
        }
    }
}
