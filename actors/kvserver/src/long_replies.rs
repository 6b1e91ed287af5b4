//! Limits the long replies that sessions keep. Each one takes memory, and is in every checkpoint and every move.

use quorate_rsm::{Caller, Scopes};

use crate::{KvError, OPERATION_BYTES_MAX, Op, Reply, shards::table::Table, storage::Storage};

/// Longer replies are kept with their key.
const SHORT_BYTES_MAX: usize = 1024;
/// Longer replies are worth a search of all shards for the client's earlier ones.
const MEDIUM_BYTES_MAX: usize = 64 * 1024;
/// With values on disk, longer replies share a budget. The newest is kept in any case.
const UNCOUNTED_BYTES_MAX: usize = 16 * 1024;
/// Replies that take more memory than this have a budget of their own, so that one does not displace all others.
const HUGE_BYTES_MIN: usize = 4 << 20;
/// About the memory that an element of a kept reply takes beyond its weight.
const ELEMENT_BYTES: usize = 64;

/// Whether an operation may copy values into its reply, and leave them in the store. A change needs a new feature level (RSM-11).
pub fn may_have_long_reply(op: &Op) -> bool {
    op.calls().any(|call| {
        call.is_read
            || call.is_script()
            || call.command().is_some_and(|command| {
                matches!(
                    command.name,
                    "georadius"
                        | "georadiusbymember"
                        | "getex"
                        | "hgetex"
                        | "sort"
                        | "xautoclaim"
                        | "xclaim"
                        | "xreadgroup"
                )
            })
    })
}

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

/// Records the first key of an operation with a long reply, and makes room for it. All groups must have feature level 5.
pub(crate) fn note(
    scopes: &mut Scopes<Reply>,
    caller: Caller,
    op: &Op,
    reply: &Reply,
    (storage, table): (&Storage, Option<&Table>),
) {
    let bytes = reply.weight();
    if bytes > MEDIUM_BYTES_MAX {
        scopes.drop_acknowledged(caller.client_id, &Reply::Error(KvError::AnswerNotKept));
    }
    if bytes > UNCOUNTED_BYTES_MAX
        && storage.is_on_disk()
        && let Some(own_bytes) = counted_bytes(reply)
    {
        // A node's groups share its memory.
        let has_others = table.is_some_and(|it| it.groups().any(|peer| peer.group != it.group));
        let budget = if has_others { storage.loan_bytes_max() } else { OPERATION_BYTES_MAX };
        make_room(scopes, caller, own_bytes, budget);
    }
    if bytes > SHORT_BYTES_MAX
        && let Some(key) = op.keys().next()
    {
        scopes.note_key(caller, key);
    }
}

/// Runs `copy`, and leaves each long reply only where its retry will arrive. `table` has the new shards and families.
pub(crate) fn follow(
    scopes: &mut Scopes<Reply>,
    table: &Table,
    copy: impl FnOnce(&mut Scopes<Reply>),
) {
    scopes.redistribute(&Reply::Error(KvError::AnswerNotKept), |key| table.shard_of(key).0, copy);
}
