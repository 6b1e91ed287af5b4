//! Chains: a pipeline's commands that take one round together, although some of them might block.
//!
//! A chain ends before the first command that would block, and after long replies. Its reply has those of the executed
//! commands. It requires feature level 7.

use quorate_protocol::FeatureLevel;
use quorate_redis::commands;

use crate::{Op, Reply, Value, limits::CHAIN_BYTES_MAX};

/// A chain begins with an empty transaction.
const MARK: Op = Op::Atomic { conditions: Vec::new(), ops: Vec::new() };

/// Creates a chain.
pub fn chain(mut ops: Vec<Op>) -> Op {
    ops.insert(0, MARK);
    Op::Atomic { conditions: vec![], ops }
}

/// Returns the commands of a chain, or `None` for any other operation.
pub(crate) fn commands_of(op: &Op, level: FeatureLevel) -> Option<&[Op]> {
    let Op::Atomic { conditions, ops } = op else { return None };
    let (first, commands) = ops.split_first()?;
    let is_chain = level >= FeatureLevel::LOW_COSTS && conditions.is_empty() && *first == MARK;
    (is_chain && !commands.is_empty()).then_some(commands)
}

/// Executes a chain. A command that would block has had no effect that its retry would not have.
pub(crate) fn apply(ops: &[Op], mut apply: impl FnMut(&Op) -> Reply) -> Vec<Reply> {
    let mut bytes = 0;
    let next = |op: &Op| {
        let reply = (bytes < CHAIN_BYTES_MAX).then(|| apply(op))?;
        bytes += reply.weight();
        let may_wait = |call: &crate::RedisCall| {
            call.command().is_some_and(|it| it.may_wait) && commands::waits_us(&call.args).is_some()
        };
        let is_nothing = matches!(reply, Reply::Redis(Value::Null | Value::NullArray));
        (!(is_nothing && op.call().is_some_and(may_wait))).then_some(reply)
    };
    ops.iter().map_while(next).collect()
}
