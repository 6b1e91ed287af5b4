//! Blocking commands and their deadlines.

use quorate_kvserver::{Op, RedisCall, commands};

use crate::NodeInfo;

/// A blocking command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockingCall {
    pub(crate) call: RedisCall,
    /// The deadline in microseconds since 1970; `None` blocks indefinitely.
    pub(crate) until_us: Option<u64>,
}

impl BlockingCall {
    pub(crate) fn of(op: &Op, node: &NodeInfo) -> Option<BlockingCall> {
        let Op::Redis(call) = op else { return None };
        call.command().filter(|command| command.may_wait)?;
        let wait_us = commands::waits_us(&call.args)?;
        let until_us = (wait_us > 0).then(|| node.now_us.saturating_add(wait_us));
        Some(BlockingCall { call: call.clone(), until_us })
    }
}
