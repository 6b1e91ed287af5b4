//! Converts outcomes to replies.
//!
//! Client libraries retry a command automatically when its error starts with TRYAGAIN or CLUSTERDOWN. These prefixes are
//! therefore used only for [`Outcome::Refused`], which guarantees that the command was not executed. A command that may have
//! been executed gets INDETERMINATE, which no library recognizes. LOADING is not used: after it, redis-py sends a whole pipeline
//! again, wherever it stands.

use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{KvError, LISTED_KEYS_MAX, OPERATION_BYTES_MAX, Reply};

use super::error;
use crate::resp::Value;

/// How to convert an operation's outcome to a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The store's reply, unchanged.
    Whole,
    /// The node's parameters merged with the store's (CONFIG GET).
    Parameters(Vec<(Value, Value)>),
    /// At most this many keys of a SCAN result (CLUSTER GETKEYSINSLOT).
    Found(usize),
    /// An array with one element per command (EXEC), or null if a watched key has changed.
    Each(Vec<Part>),
}

/// One command's element in the reply to EXEC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A reply that the gateway has already computed.
    Known(Value),
    /// The store's reply, in this shape.
    Stored(Shape),
}

impl Shape {
    /// Converts an outcome to a reply.
    pub fn answer(self, outcome: Outcome) -> Value {
        match outcome {
            Outcome::Done(Reply::Error(error)) => self.error(error),
            Outcome::Done(reply) => self.reply(reply),
            Outcome::Maybe => error::fixed(
                "INDETERMINATE the versioned write was executed or refused, once, and its answer \
                 is lost: read the key to see which value it holds",
            ),
            Outcome::Refused(refusal) => refused(refusal),
            Outcome::Unknown => unknown(),
        }
    }

    fn reply(self, reply: Reply) -> Value {
        match (self, reply) {
            (Shape::Whole, Reply::Redis(value))
            | (Shape::Each(_), Reply::Redis(value @ Value::Error(_))) => value,
            (Shape::Parameters(own), Reply::Redis(Value::Map(found))) => parameters(own, found),
            (Shape::Found(most), Reply::Redis(Value::Array(mut scanned))) => match scanned.pop() {
                Some(Value::Array(mut keys)) => {
                    keys.truncate(most);
                    Value::Array(keys)
                }
                _ => Value::Array(vec![]),
            },
            (Shape::Each(_), Reply::NotStored { .. }) => Value::NullArray,
            (Shape::Each(parts), Reply::Each(replies)) => {
                let mut replies = replies.into_iter();
                let answer = |part| match part {
                    Part::Known(value) => value,
                    Part::Stored(shape) => replies
                        .next()
                        .map_or(Value::Null, |reply| shape.answer(Outcome::Done(reply))),
                };
                Value::Array(parts.into_iter().map(answer).collect())
            }
            // The server broke the protocol. The operation may have taken effect.
            (_, _) => error::fixed(
                "INDETERMINATE the store returned an unexpected reply type: \
                 the command may have been executed",
            ),
        }
    }

    fn error(self, error: KvError) -> Value {
        match error {
            KvError::OutOfMemory => match self {
                Shape::Each(_) => Value::error(format!(
                    "EXECABORT Transaction discarded because of: {}",
                    error::OUT_OF_MEMORY
                )),
                _ => error::fixed(error::OUT_OF_MEMORY),
            },
            KvError::AnswerNotKept => error::fixed(
                "FORGOTTEN the command completed earlier, and its answer is not kept: the session has advanced",
            ),
            KvError::TooManySessions => error::fixed(
                "TRYAGAIN too many sessions were used within the last hour; the command was not executed",
            ),
            KvError::TooMuchToBorrow => Value::error(format!(
                "ERR the command would move more than {OPERATION_BYTES_MAX} bytes between groups (with values_on_disk, \
                 1/30 of a node's memory if that is less), or list more than {LISTED_KEYS_MAX} keys of one, and was not executed: give large \
                 keys that are used together one {{hash tag}}"
            )),
            KvError::FeatureLevel { needed } => Value::error(format!(
                "ERR the command needs feature level {needed}, which is reached once all nodes of the \
                 cluster run a version that has it: see `quorate status`"
            )),
            // A clerk follows redirects, and waits for the groups. If it gives up, nothing was executed.
            KvError::WrongGroup { .. } | KvError::CrossShard => refused(Refusal::Moving),
            // The remaining errors are those of level 0, and the clerk has translated them.
            other => Value::error(format!("ERR {other}")),
        }
    }
}

/// The error for a command that was certainly not executed.
pub(super) fn refused(refusal: Refusal) -> Value {
    let word = match refusal {
        Refusal::Busy | Refusal::Moving | Refusal::KeysUnavailable | Refusal::NotReady => {
            "TRYAGAIN"
        }
        Refusal::NoQuorum => "CLUSTERDOWN",
        // Redis uses this prefix when it cannot write to disk.
        Refusal::DiskFull => "MISCONF",
        Refusal::TooLong | Refusal::NeedsSession => "ERR",
    };
    Value::error(format!("{word} {refusal}; the command was not executed"))
}

/// The error for a command that may have been executed.
pub(super) fn unknown() -> Value {
    error::fixed(
        "INDETERMINATE the outcome is unknown: the command may have been executed, or may be within a second; \
         only a command that was sent with QUORATE.ONCE is safe to send again",
    )
}

fn parameters(mut all: Vec<(Value, Value)>, others: Vec<(Value, Value)>) -> Value {
    all.extend(others);
    all.sort_by(|(one, _), (other, _)| text(one).cmp(text(other)));
    Value::Map(all)
}

fn text(value: &Value) -> &[u8] {
    match value {
        Value::Bulk(text) => text,
        _ => &[],
    }
}
