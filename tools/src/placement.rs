//! Where a divided store has placed its groups.

use std::time::Duration;

use quorate_client::{ErrorCode, Value};
use quorate_placement::Progress;

use crate::exit::{Failure, Kind};
use crate::remote::{Client, RequestError};

/// The reply timeout. The node's own deadline expires first.
const LIMIT: Duration = Duration::from_secs(12);

/// Asks a node for the placement; `None` if the store does not place its groups.
pub fn progress(node: &str) -> Result<Option<Progress>, Failure> {
    match ask(node, &["SHARDS".into(), "STATUS".into()])? {
        Value::Bytes(json) => serde_json::from_slice(&json)
            .map_err(|error| Failure::new(Kind::Refused, format!("unexpected reply: {error}"))),
        _ => Ok(None),
    }
}

/// Sends a command. An error reply is a failure.
pub fn ask(node: &str, words: &[String]) -> Result<Value, Failure> {
    let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    let answer = Client::connect(node, LIMIT).and_then(|mut client| client.ask(&words));
    match answer {
        Ok(Value::Error(text)) => {
            let kind = match ErrorCode::of(&text) {
                ErrorCode::Indeterminate => Kind::Unknown,
                _ => Kind::Refused,
            };
            Err(Failure::new(kind, text))
        }
        Ok(answer) => Ok(answer),
        Err(RequestError::Unreachable(text)) => Err(Failure::new(Kind::Unreachable, text)),
        Err(RequestError::Refused(text)) => Err(Failure::new(Kind::Refused, text)),
        Err(RequestError::NoAnswer(text)) => Err(Failure::new(
            Kind::Unknown,
            format!("{text}; `quorate shards query` shows the current state"),
        )),
    }
}
