//! At feature level 5, a group with values on disk drops its oldest long replies. Its logs replay only by that rule.

use quorate_rsm::{Caller, Scopes};

use crate::{KvError, OPERATION_BYTES_MAX, Reply, shards::table::Table, storage::Storage};

/// Longer replies share a budget. The newest is kept in any case.
const UNCOUNTED_BYTES_MAX: usize = 16 * 1024;
/// Replies that take more memory than this have a budget of their own, so that one does not displace all others.
const HUGE_BYTES_MIN: usize = 4 << 20;
/// About the memory that an element of a kept reply takes beyond its weight.
const ELEMENT_BYTES: usize = 64;

/// Returns the memory that a reply takes, if it counts towards a budget.
fn counted_bytes(reply: &Reply) -> Option<usize> {
    let bytes = reply.weight();
    (bytes > UNCOUNTED_BYTES_MAX).then(|| bytes + ELEMENT_BYTES * reply.elements())
}

/// Drops the oldest replies beyond the budget. An idle or dead client never acknowledges its last replies, and a client
/// with one slow request acknowledges none after it.
fn make_room(scopes: &mut Scopes<Reply>, caller: Caller, own_bytes: usize, budget: usize) {
    // Counting reads all replies. So lesser ones begin it by chance, about once for each `HUGE_BYTES_MIN`.
    let chance = (caller.client_id ^ caller.serial).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        >> (64 - HUGE_BYTES_MIN.ilog2());
    let class: fn(&Reply) -> Option<usize> = match own_bytes > HUGE_BYTES_MIN {
        true => |reply| counted_bytes(reply).filter(|bytes| *bytes > HUGE_BYTES_MIN),
        false if chance >= own_bytes as u64 => return,
        false => |reply| counted_bytes(reply).filter(|bytes| *bytes <= HUGE_BYTES_MIN),
    };
    let stub = Reply::Error(KvError::AnswerNotKept);
    scopes.drop_oldest(caller, budget.saturating_sub(own_bytes), class, &stub);
}

/// Makes room for a new reply.
pub(crate) fn bound(
    scopes: &mut Scopes<Reply>,
    caller: Caller,
    reply: &Reply,
    (storage, table): (&Storage, Option<&Table>),
) {
    if let Some(own_bytes) = counted_bytes(reply) {
        // A node's groups share its memory.
        let has_others = table.is_some_and(|it| it.groups().any(|peer| peer.group != it.group));
        let budget = if has_others { storage.loan_bytes_max() } else { OPERATION_BYTES_MAX };
        make_room(scopes, caller, own_bytes, budget);
    }
}
