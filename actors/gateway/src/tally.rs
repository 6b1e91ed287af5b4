//! Reply counters per connection.

use crate::{Errors, resp::Value};

/// The reply counters of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Completed requests, including those with a suppressed reply.
    pub commands: u64,
    /// Error replies.
    pub errors: Errors,
    /// Reads of existing keys.
    pub hits: u64,
    /// Reads of missing keys.
    pub misses: u64,
}

impl Tally {
    pub(crate) fn count(&mut self, answer: &Value) {
        if let Value::Error(text) = answer {
            self.errors.add(text);
        }
    }

    /// Counts hits and misses in the reply to a string read.
    pub(crate) fn count_keys(&mut self, command: &str, answer: &Value) {
        let is_there = |value: &&Value| match value {
            Value::Bulk(text) => !text.is_empty() || command == "get",
            value => !matches!(value, Value::Null | Value::NullArray | Value::Integer(0)),
        };
        let found = match (command, answer) {
            (_, Value::Error(_)) => return,
            ("mget", Value::Array(found)) => &found[..],
            ("get" | "getdel" | "getrange" | "strlen" | "substr" | "vget", found) => {
                std::slice::from_ref(found)
            }
            _ => return,
        };
        let hits = found.iter().filter(is_there).count();
        self.hits += hits as u64;
        self.misses += (found.len() - hits) as u64;
    }
}
