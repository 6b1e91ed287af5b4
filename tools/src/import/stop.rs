//! The reasons to stop following a server.

use std::fmt;

use quorate_client::ErrorCode;

use crate::{
    exit::{Failure, Kind},
    remote::RequestError,
};

pub(super) enum Stop {
    /// New connections may help.
    Reconnect(String),
    /// A person must act.
    Fatal(Failure),
}

impl Stop {
    pub(super) fn refused(text: impl Into<String>) -> Stop {
        Stop::Fatal(Failure::new(Kind::Refused, text))
    }

    /// Classifies an error reply of Redis.
    pub(super) fn of_reply(address: &str, error: &str) -> Stop {
        let text = format!("Redis at {address} replied: {error}");
        match ErrorCode::of(error) {
            ErrorCode::Loading
            | ErrorCode::Busy
            | ErrorCode::ClusterDown
            | ErrorCode::TryAgain
            | ErrorCode::Moved(_)
            | ErrorCode::Ask => Stop::Reconnect(text),
            ErrorCode::NoAuth => {
                Stop::refused(format!("{text} Put the password into REDISCLI_AUTH"))
            }
            _ => Stop::refused(text),
        }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Fatal(failure)
    }
}

impl From<RequestError> for Stop {
    fn from(error: RequestError) -> Stop {
        Stop::Reconnect(error.to_string())
    }
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Failure {
        match stop {
            Stop::Reconnect(why) => Failure::new(Kind::Unreachable, why),
            Stop::Fatal(failure) => failure,
        }
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stop::Reconnect(why) => f.write_str(why),
            Stop::Fatal(failure) => failure.fmt(f),
        }
    }
}
