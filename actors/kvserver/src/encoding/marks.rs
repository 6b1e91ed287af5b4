//! Bundles and chains are encoded as transactions with marks. A mark is an empty transaction.
//!
//! ```text
//! bundle   command... MARK
//! chain    MARK (command | MARK command... MARK)...
//! ```

use std::ops::Range;

use crate::{Op, Watched};

static MARK: Op = Op::Atomic { conditions: Vec::new(), ops: Vec::new() };

pub(super) fn of_bundle(ops: &[Op]) -> Vec<&Op> {
    ops.iter().chain([&MARK]).collect()
}

pub(super) fn of_chain<'a>(ops: &'a [Op], transactions: &[Range<usize>]) -> Vec<&'a Op> {
    let (mut all, mut next) = (vec![&MARK], 0);
    for bound in transactions.iter().flat_map(|range| [range.start, range.end]) {
        all.extend(ops[next..bound].iter().chain([&MARK]));
        next = bound;
    }
    all.extend(&ops[next..]);
    all
}

/// Returns the transaction, bundle or chain that was encoded with these operations.
pub(super) fn read(conditions: Vec<Watched>, mut ops: Vec<Op>) -> Op {
    if conditions.is_empty() && ops.len() > 1 && ops[0] == MARK {
        let (mut commands, mut bounds) = (Vec::with_capacity(ops.len()), vec![]);
        for op in ops.into_iter().skip(1) {
            if op == MARK { bounds.push(commands.len()) } else { commands.push(op) }
        }
        let transactions = bounds.as_chunks().0.iter().map(|[start, end]| *start..*end).collect();
        return Op::Chain { ops: commands, transactions };
    }
    match ops.pop_if(|last| *last == MARK) {
        Some(_) => Op::Bundle { conditions, ops },
        None => Op::Atomic { conditions, ops },
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{decode, encode};

    use super::*;
    use crate::{RedisCall, chain};

    #[test]
    fn folded_operations_keep_their_encoding_and_return_as_they_were() {
        let get = || Op::command(["get", "k"]);
        let atomic = |ops| Op::Atomic { conditions: vec![], ops };
        let mark = || MARK.clone();
        let mut attached = RedisCall { user: "ada".into(), ..RedisCall::new(vec!["get".into()]) };
        attached.attach(|it| it.subscribers.channels.push(("a\0b".into(), 1)));
        let user = [b"ada\0", &encode(&attached.attachment)[..]].concat().into();
        let plain = RedisCall { user, attachment: None, ..attached.clone() };
        for (op, encoded) in [
            (Op::bundle(vec![get(), get()]), atomic(vec![get(), get(), mark()])),
            (chain(vec![get(), get()]), atomic(vec![mark(), get(), get()])),
            (
                chain(vec![get(), atomic(vec![get()]), atomic(vec![])]),
                atomic(vec![mark(), get(), mark(), get(), mark(), mark(), mark()]),
            ),
            (
                Op::Redis(RedisCall::renumber("1".into(), "2".into())),
                Op::command(["config", "set", "swapdb", "1", "2"]),
            ),
            (Op::Redis(attached), Op::Redis(plain)),
        ] {
            assert_eq!(encode(&op), encode(&encoded), "{op:?}");
            assert_eq!(decode(&encode(&op)), Ok(op));
        }
    }
}
