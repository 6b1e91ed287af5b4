//! The result of a command's handler.

use bytes::Bytes;
use quorate_kvserver::{Op, RedisCall};
use quorate_shardmaster::Command;

use super::{GatewayCall, Manage, Shape};
use crate::resp::Value;

/// The result of parsing a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Send this reply immediately.
    Answer(Value),
    /// Send these replies immediately, one per requested item.
    Each(Vec<Value>),
    /// Submit an operation to the clerk.
    Operate {
        /// The operation.
        op: Op,
        /// How to convert its outcome to a reply.
        shape: Shape,
    },
    /// Query the versions of the keys to watch.
    Watch(RedisCall),
    /// Call the shardmaster through the clerk.
    Administer(Command),
    /// Send a membership request to the node.
    Manage(Manage),
    /// Execute a call in the gateway itself.
    Gateway(GatewayCall),
    /// Fetch the latest users from the store, then retry this request.
    AskUsers(Vec<Bytes>),
    /// Wait until CLIENT PAUSE or an earlier request ends, then retry this request.
    Hold(Vec<Bytes>),
    /// No answer (CLIENT REPLY).
    Silence,
    /// Reply `OK` and close the connection.
    Quit,
    /// Close the connection without a reply, because the peer is not a Redis client.
    Close,
}

/// A handler's result: an action, or an error reply.
pub(crate) type ParseResult = Result<Action, Value>;

/// Answers at once, without the store.
pub(super) fn answer(value: Value) -> ParseResult {
    Ok(Action::Answer(value))
}

/// A map whose keys are constant names.
pub(super) fn map(pairs: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(pairs.into_iter().map(|(key, value)| (Value::bulk(key), value)).collect())
}
