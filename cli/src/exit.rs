//! Exit codes and error output of subcommands.

use std::fmt;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use quorate_client::ErrorCode;
use quorate_tools::remote::RequestError;
use serde_json::{Value as Json, json};

use crate::output::{printable, say};

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 done; 1 an error answer, definitely not done; \
    2 usage or configuration; 3 outcome unknown: it may have happened, or may still; \
    4 could not reach the node";

/// The exit codes of `quorate node`, for --help.
pub(crate) const NODE_HELP: &str = "Exit codes: 0 stopped when asked to; 1 could not start; \
    2 usage or configuration; 3 (with --join) it is not known whether the cluster expects the node: \
    run the same command again; 4 (with --join) no node was reached; \
    70 fatal error (the last lines on standard error say why); \
    71 no longer a member: the node was removed or replaced";

/// The kind of a failure. The discriminants are the exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// An error reply: the request was definitely not executed.
    Refused = 1,
    /// A usage or configuration error: nothing was tried.
    Usage = 2,
    /// The request may have been executed, or may still be.
    Unknown = 3,
    /// No node was reached, and nothing was executed.
    Unreachable = 4,
    /// The node is no longer a member. A restart would fail in the same way.
    Removed = 71,
}

/// The error of a subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    /// What happened, and what to do next.
    pub(crate) text: String,
    how: OutputMode,
}

/// How a failure is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutputMode {
    /// As text on standard error.
    Text,
    /// As JSON on standard output.
    Json,
    /// Not printed, since it was already reported.
    Silent,
}

/// The result of a subcommand.
pub(crate) type Done = Result<(), Failure>;

/// Prints the result of a subcommand: `answer` with `--json`, otherwise `text`.
pub(crate) fn print(json: bool, answer: &Json, text: &str) -> Done {
    say(&if json { answer.to_string() } else { text.into() }).map_err(|error| {
        Failure::refused(format!("done, but the result cannot be printed: {error}"))
    })
}

/// Prints a warning to standard error. The work goes on, whether or not it can be printed.
pub(crate) fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "warning: {}", printable(text));
}

impl Failure {
    /// Creates a failure that prints as text.
    pub(crate) fn new(kind: Kind, text: impl fmt::Display) -> Failure {
        Failure { kind, text: text.to_string(), how: OutputMode::Text }
    }

    /// A usage or configuration error.
    pub(crate) fn usage(text: impl fmt::Display) -> Failure {
        Failure::new(Kind::Usage, text)
    }

    /// The operation was definitely not executed.
    pub(crate) fn refused(text: impl fmt::Display) -> Failure {
        Failure::new(Kind::Refused, text)
    }

    /// No node was reached.
    pub(crate) fn unreachable(text: impl fmt::Display) -> Failure {
        Failure::new(Kind::Unreachable, text)
    }

    /// A request that changes something has failed. `advice` says what to do if no reply arrived.
    pub(crate) fn of_request(error: RequestError, advice: &str) -> Failure {
        match error {
            RequestError::Unreachable(why) => Failure::unreachable(why),
            RequestError::NoAnswer(why) => Failure::new(Kind::Unknown, format!("{why}; {advice}")),
            RequestError::Reply(text) if ErrorCode::of(&text) == ErrorCode::Indeterminate => {
                Failure::new(Kind::Unknown, text)
            }
            error => Failure::refused(error),
        }
    }

    /// A file cannot be read or written.
    pub(crate) fn of_file(path: &Path, why: impl fmt::Display) -> Failure {
        Failure::refused(format!("{}: {why}", path.display()))
    }

    /// Selects JSON output if `json` is set, unless the failure is silent.
    pub(crate) fn in_json(mut self, json: bool) -> Failure {
        if json && self.how == OutputMode::Text {
            self.how = OutputMode::Json;
        }
        self
    }

    /// Suppresses the message and keeps the exit code.
    pub(crate) fn silent(mut self) -> Failure {
        self.how = OutputMode::Silent;
        self
    }

    /// Prints the failure, and returns the exit code even if the output is closed.
    pub(crate) fn report(&self) -> ExitCode {
        match self.how {
            OutputMode::Text => {
                let _ = writeln!(std::io::stderr(), "quorate: {}", printable(&self.text));
            }
            OutputMode::Json => {
                let line = json!({ "error": self.text, "kind": self.kind });
                let _ = say(&line.to_string());
            }
            OutputMode::Silent => {}
        }
        ExitCode::from(self.kind as u8)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Failure {}
