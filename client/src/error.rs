//! The errors of commands that give no answer.

use std::fmt;

/// Why a command gives no answer, and what that says of its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// It had no effect, and will have none: try again later.
    Refused(String),
    /// It may have taken effect, or may still.
    Unknown(String),
    /// It is wrong, or not allowed, and would be the next time. It had no effect; what a script wrote before it failed
    /// stays.
    Wrong(String),
}

/// An answer, or why there is none.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(why) => write!(f, "refused, without effect: {why}"),
            Error::Unknown(why) => write!(f, "the outcome is unknown: {why}"),
            Error::Wrong(why) => write!(f, "wrong: {why}"),
        }
    }
}

impl std::error::Error for Error {}

/// What an error that a node answers says of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// This copy had no effect. Another node, or this one later, may do better.
    NotNow,
    /// The same, and it will not change soon.
    NotHere,
    /// It may have taken effect.
    Perhaps,
    /// It took effect before or never will, and its answer is lost.
    Settled,
    /// It was looked at, and is wrong.
    Wrong,
}

impl Meaning {
    /// Of an error, by its first word.
    pub(crate) fn of(error: &str) -> Meaning {
        let word = error.split(' ').next().unwrap_or_default();
        match word {
            "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "MOVED" => Meaning::NotNow,
            // A cluster that was just formed has this behind it within seconds.
            "ERR" if error.starts_with("ERR the command needs feature level") => Meaning::NotNow,
            "MISCONF" | "OOM" | "NOAUTH" | "NOPERM" | "WRONGPASS" | "DENIED" => Meaning::NotHere,
            "INDETERMINATE" => Meaning::Perhaps,
            "FORGOTTEN" => Meaning::Settled,
            _ => Meaning::Wrong,
        }
    }
}

/// What to tell of a command that was answered by an error for good. `is_open`: a former copy may have taken effect.
pub(crate) fn told(meaning: Meaning, error: String, is_open: bool) -> Error {
    let is_full = error.starts_with("MISCONF") || error.starts_with("OOM");
    match meaning {
        Meaning::Perhaps | Meaning::Settled => Error::Unknown(error),
        Meaning::NotNow | Meaning::NotHere if is_open => Error::Unknown(error),
        Meaning::NotNow => Error::Refused(error),
        Meaning::NotHere if is_full => Error::Refused(error),
        Meaning::NotHere | Meaning::Wrong => Error::Wrong(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_tell_what_became_of_the_command() {
        let told =
            |error: &str, is_open| match super::told(Meaning::of(error), error.into(), is_open) {
                Error::Refused(_) => "refused",
                Error::Unknown(_) => "unknown",
                Error::Wrong(_) => "wrong",
            };
        for (error, first, again) in [
            ("TRYAGAIN busy", "refused", "unknown"),
            ("OOM command not allowed", "refused", "unknown"),
            ("NOPERM no", "wrong", "unknown"),
            ("INDETERMINATE", "unknown", "unknown"),
            ("FORGOTTEN", "unknown", "unknown"),
            ("ERR value is not an integer", "wrong", "wrong"),
            ("ERR the command needs feature level 1, which", "refused", "unknown"),
            ("MYERROR of a script", "wrong", "wrong"),
            ("", "wrong", "wrong"),
        ] {
            assert_eq!((told(error, false), told(error, true)), (first, again), "{error}");
        }
    }
}
