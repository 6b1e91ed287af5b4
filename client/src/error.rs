//! Command errors.

use std::fmt;

use crate::code::ErrorCode;

/// Why a command failed, and whether it may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The command had no effect and will have none. Retry later.
    Refused(String),
    /// The command may have taken effect, or may still do so.
    Unknown(String),
    /// The command is invalid or not permitted, so a retry would fail too. It had no effect, except
    /// that a failed script keeps its earlier writes.
    Wrong(String),
}

/// The result of a command.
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

/// The classification of an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// This attempt had no effect. A retry, later or on another node, may succeed.
    NotNow,
    /// This attempt had no effect, and the cause will not clear soon.
    NotHere,
    /// The command may have taken effect.
    Perhaps,
    /// The command has already taken effect or never will. Its reply is lost.
    Settled,
    /// The node evaluated the command and rejected it.
    Wrong,
}

impl Meaning {
    /// Classifies an error by its code.
    pub(crate) fn of(error: &str) -> Meaning {
        match ErrorCode::of(error) {
            ErrorCode::TryAgain
            | ErrorCode::ClusterDown
            | ErrorCode::Loading
            | ErrorCode::Moved(_) => Meaning::NotNow,
            // A new cluster reaches the feature level within seconds.
            ErrorCode::FeatureLevel => Meaning::NotNow,
            ErrorCode::Full
            | ErrorCode::NoAuth
            | ErrorCode::NoPerm
            | ErrorCode::WrongPass
            | ErrorCode::Denied => Meaning::NotHere,
            ErrorCode::Indeterminate => Meaning::Perhaps,
            ErrorCode::Forgotten => Meaning::Settled,
            _ => Meaning::Wrong,
        }
    }
}

/// Converts a final error reply to the caller's error. `is_open` means that an earlier attempt may
/// have taken effect.
pub(crate) fn final_error(meaning: Meaning, error: String, is_open: bool) -> Error {
    let is_full = ErrorCode::of(&error) == ErrorCode::Full;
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
    fn error_replies_are_classified_as_refused_unknown_or_wrong() {
        let final_error = |error: &str, is_open| match super::final_error(
            Meaning::of(error),
            error.into(),
            is_open,
        ) {
            Error::Refused(_) => "refused",
            Error::Unknown(_) => "unknown",
            Error::Wrong(_) => "wrong",
        };
        for (error, first, again) in [
            ("TRYAGAIN busy", "refused", "unknown"),
            ("REFUSED CLUSTERDOWN no majority", "refused", "unknown"),
            ("OOM command not allowed", "refused", "unknown"),
            ("NOPERM no", "wrong", "unknown"),
            ("INDETERMINATE", "unknown", "unknown"),
            ("FORGOTTEN", "unknown", "unknown"),
            ("ERR value is not an integer", "wrong", "wrong"),
            ("ERR the command needs feature level 1, which", "refused", "unknown"),
            ("MYERROR of a script", "wrong", "wrong"),
            ("", "wrong", "wrong"),
        ] {
            assert_eq!(
                (final_error(error, false), final_error(error, true)),
                (first, again),
                "{error}"
            );
        }
    }
}
