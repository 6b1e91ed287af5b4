//! Blocking commands and their deadlines.

use quorate_kvserver::{Op, RedisCall, Value, commands};

use crate::NodeInfo;

/// A blocking command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockingCall {
    pub(crate) call: RedisCall,
    /// The deadline in microseconds since 1970; `None` blocks indefinitely.
    pub(crate) until_us: Option<u64>,
    last_attempt: Option<Found>,
}

/// What an attempt found that left its client blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    WrongType,
}

impl BlockingCall {
    pub(crate) fn of(op: &Op, node: &NodeInfo) -> Option<BlockingCall> {
        let Op::Redis(call) = op else { return None };
        call.command().filter(|command| command.may_wait)?;
        let wait_us = commands::waits_us(&call.args)?;
        let until_us = (wait_us > 0).then(|| node.now_us.saturating_add(wait_us));
        Some(BlockingCall { call: call.clone(), until_us, last_attempt: None })
    }

    /// Whether the client is blocked after an attempt with this reply.
    pub(crate) fn goes_on_after(&mut self, reply: &Value) -> bool {
        if !matches!(reply, Value::Error(text) if text.starts_with(b"WRONGTYPE")) {
            self.last_attempt = Some(Found::Nothing);
            return commands::goes_on_waiting(&mut self.call, reply);
        }
        // A key may change its type just before a retry. Redis leaves the client blocked then.
        let name = self.call.command().map(|command| command.name);
        match (self.last_attempt.replace(Found::WrongType), name) {
            (None, _) | (_, Some("xreadgroup")) => false,
            // The source was a list again between the two attempts, so the destination is at fault.
            (Some(Found::WrongType), Some("blmove" | "brpoplpush")) => false,
            (Some(_), _) => true,
        }
    }
}
