//! Chains: a pipeline's commands that take one round together, although each might have to wait for the former.
//!
//! A chain ends before the first command that would block, after long replies, and when it has filled the memory. Its reply has those of the executed
//! links. It requires feature level 7.
//!
//! From level 11 on, a link may also be a `WATCH`, which fetches versions, or a transaction, which stands between two marks.
//! A transaction fails if a version has changed that was fetched since the last one.

use quorate_protocol::FeatureLevel;
use quorate_redis::commands;

use crate::{Form, Op, Reply, Value, limits::CHAIN_BYTES_MAX};

/// A chain begins with an empty transaction.
const MARK: Op = Op::Atomic { conditions: Vec::new(), ops: Vec::new() };

/// Creates a chain.
pub fn chain(links: Vec<Op>) -> Op {
    let mut all = vec![MARK];
    for link in links {
        match link {
            Op::Atomic { ops, .. } => all.extend([MARK].into_iter().chain(ops).chain([MARK])),
            command => all.push(command),
        }
    }
    let mut chain = Op::Atomic { conditions: vec![], ops: all };
    // The oldest encoding would get the oldest replies, which no clerk could pair with their commands.
    chain.change_calls(&mut |call| {
        if call.form == Form::Readable {
            call.form = Form::Named;
        }
    });
    chain
}

/// Whether these are the operations of a chain that has a transaction.
pub(crate) fn has_transaction(ops: &[Op]) -> bool {
    matches!(ops, [first, rest @ ..] if *first == MARK && rest.contains(&MARK))
}

/// Returns the commands of a chain, or `None` for any other operation.
pub(crate) fn commands_of(op: &Op, level: FeatureLevel) -> Option<&[Op]> {
    let Op::Atomic { conditions, ops } = op else { return None };
    let (first, commands) = ops.split_first()?;
    let is_chain = level >= FeatureLevel::LOW_COSTS && conditions.is_empty() && *first == MARK;
    (is_chain && !commands.is_empty()).then_some(commands)
}

/// Executes a chain. A command that would block has had no effect that its retry would not have. Without `sees_versions`, the
/// chain ends before a transaction. It also ends where `apply` returns `None`.
pub(crate) fn apply(
    mut ops: &[Op],
    sees_versions: bool,
    mut apply: impl FnMut(&Op) -> Option<Reply>,
) -> Vec<Reply> {
    let (mut bytes, mut conditions) = (0, vec![]);
    let next = || {
        let op = ops.split_off_first().filter(|_| bytes < CHAIN_BYTES_MAX)?;
        let reply = if *op == MARK {
            let end = ops.iter().position(|op| *op == MARK).filter(|_| sees_versions)?;
            let commands = ops.split_off(..=end)?[..end].to_vec();
            apply(&Op::Atomic { conditions: std::mem::take(&mut conditions), ops: commands })?
        } else {
            apply(op)?
        };
        bytes += reply.weight();
        match (op, &reply) {
            (Op::Fetch { .. }, Reply::Copies(copies)) => conditions.extend(copies.conditions()),
            (Op::Fetch { .. }, _) => return None,
            (Op::Redis(call), Reply::Redis(Value::Null | Value::NullArray)) => {
                let may_wait = call.command().is_some_and(|it| it.may_wait);
                (!may_wait || commands::waits_us(&call.args).is_none()).then_some(())?;
            }
            _ => {}
        }
        Some(reply)
    };
    std::iter::from_fn(next).collect()
}
