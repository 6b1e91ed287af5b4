//! Errors and other non-local exits.

use crate::{Value, code::Prototype, compiler::CALLED};

/// An error that a script may catch.
#[derive(Clone, Debug)]
pub struct Thrown {
    /// The thrown value, usually a string.
    pub value: Value,
    /// The source line, if known.
    pub line: Option<u32>,
}

/// Why a function did not return normally.
#[derive(Debug)]
pub enum Stop {
    /// An error reported with the caller's source line.
    Raised(String),
    /// An error reported without a source line.
    Plain(String),
    /// The argument with this 1-based number is invalid.
    Argument(usize, String),
    /// A type error: the operation, the operand and its type.
    Operand(&'static str, u16, &'static str),
    /// An error value that propagates unchanged.
    Thrown(Thrown),
    /// The coroutine yielded these values.
    Yielded(Vec<Value>),
    /// The script exceeded its step limit.
    TooManySteps,
    /// The script exceeded its memory limit.
    TooMuchMemory,
}

/// Why a script failed.
#[derive(Debug)]
pub enum Failure {
    /// An uncaught error.
    Thrown(Thrown),
    /// The script exceeded its step limit.
    TooManySteps,
    /// The script exceeded its memory limit.
    TooMuchMemory,
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Failure {
        match stop {
            Stop::TooManySteps => Failure::TooManySteps,
            Stop::TooMuchMemory => Failure::TooMuchMemory,
            Stop::Thrown(thrown) => Failure::Thrown(thrown),
            _ => Failure::Thrown(Thrown { value: Value::Nil, line: None }),
        }
    }
}

/// An error of a library function.
pub(crate) fn raised(text: impl Into<String>) -> Stop {
    Stop::Raised(text.into())
}

/// Formats an error that has no source position yet. `name` returns the kind and source name of an
/// operand.
fn words(stop: &Stop, name: impl Fn(u16) -> Option<(&'static str, String)>) -> Option<String> {
    match stop {
        Stop::Raised(text) | Stop::Plain(text) => Some(text.clone()),
        Stop::Argument(number, text) => {
            let (kind, called) = name(CALLED).unwrap_or(("", "?".into()));
            Some(match (kind, number) {
                ("method", 1) => format!("calling '{called}' on bad self ({text})"),
                ("method", number) => {
                    format!("bad argument #{} to '{called}' ({text})", number - 1)
                }
                _ => format!("bad argument #{number} to '{called}' ({text})"),
            })
        }
        Stop::Operand(action, operand, kind) => Some(match name(*operand) {
            Some((what, name)) => format!("attempt to {action} {what} '{name}' (a {kind} value)"),
            None => format!("attempt to {action} a {kind} value"),
        }),
        _ => None,
    }
}

impl Stop {
    /// Makes a plain error report its source line.
    pub(crate) fn with_line(self) -> Stop {
        match self {
            Stop::Plain(text) => Stop::Raised(text),
            stop => stop,
        }
    }

    /// Attributes the error to the instruction before `place` in `function`. `text` creates the
    /// thrown string.
    pub(super) fn at(
        self,
        function: &Prototype,
        place: usize,
        text: impl Fn(String) -> Value,
    ) -> Stop {
        let at = place.saturating_sub(1);
        let line = function.lines.get(at).copied();
        let name = |operand: u16| {
            let name = function.name_of(at, operand.into())?;
            Some((name.kind, String::from_utf8_lossy(&name.text).into_owned()))
        };
        match (words(&self, name), self) {
            (_, Stop::Plain(words)) => Stop::Thrown(Thrown { value: text(words), line }),
            (Some(words), _) => {
                let words = format!("{}:{}: {words}", function.script, line.unwrap_or(0));
                Stop::Thrown(Thrown { value: text(words), line })
            }
            (None, Stop::Thrown(Thrown { value, line: None })) => {
                Stop::Thrown(Thrown { value, line })
            }
            (None, stop) => stop,
        }
    }

    /// Converts the error to a thrown value without a source line.
    pub(super) fn elsewhere(self, text: impl Fn(String) -> Value) -> Stop {
        match words(&self, |_| None) {
            Some(words) => Stop::Thrown(Thrown { value: text(words), line: None }),
            None => self,
        }
    }
}
