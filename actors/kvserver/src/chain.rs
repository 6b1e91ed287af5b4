//! Chains: a pipeline's commands that take one round together, although each might have to wait for the former.
//!
//! A chain ends before the first command that would block, after long replies, and when it has filled the memory. Its reply has those of the executed
//! links.
//!
//! A link may also be a `WATCH`, which fetches versions, or a transaction.
//! A transaction fails if a version has changed that was fetched since the last one.

use std::ops::Range;

use quorate_redis::commands;

use crate::{Op, Reply, Value, limits::CHAIN_BYTES_MAX};

/// Creates a chain.
pub fn chain(links: Vec<Op>) -> Op {
    let (mut all, mut transactions) = (vec![], vec![]);
    for link in links {
        match link {
            Op::Atomic { ops, .. } => {
                transactions.push(all.len()..all.len() + ops.len());
                all.extend(ops);
            }
            command => all.push(command),
        }
    }
    Op::Chain { ops: all, transactions }
}

/// Executes a chain. A command that would block has had no effect that its retry would not have. Without `sees_versions`, the
/// chain ends before a transaction. It also ends where `apply` returns `None`.
pub(crate) fn apply(
    (ops, transactions): (&[Op], &[Range<usize>]),
    sees_versions: bool,
    mut apply: impl FnMut(&Op) -> Option<Reply>,
) -> Vec<Reply> {
    let (mut bytes, mut conditions) = (0, vec![]);
    let (mut at, mut transactions) = (0, transactions.iter().peekable());
    let next = || {
        (bytes < CHAIN_BYTES_MAX).then_some(())?;
        let transaction;
        let op = match transactions.next_if(|range| range.start == at) {
            Some(range) => {
                let ops = sees_versions.then(|| ops[range.clone()].to_vec())?;
                at = range.end;
                transaction = Op::Atomic { conditions: std::mem::take(&mut conditions), ops };
                &transaction
            }
            None => {
                at += 1;
                ops.get(at - 1)?
            }
        };
        let reply = apply(op)?;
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
