//! Limits the long replies that sessions keep. Each one takes memory, and is in every checkpoint and every move.

use quorate_rsm::{Caller, Scopes};

use crate::{KvError, Op, Reply, Store, shards::table::Table};

/// Longer replies are kept with their key.
const SHORT_BYTES_MAX: usize = 1024;
/// Longer replies are worth a search of all shards for the client's earlier ones.
const MEDIUM_BYTES_MAX: usize = 64 * 1024;
/// With values on disk, replies that take more memory than this share a budget. The newest is kept in any case.
const HUGE_BYTES_MIN: usize = 4 << 20;
const HUGE_BYTES_BUDGET: usize = 64 << 20;
/// About the memory that an element of a kept reply takes beyond its weight.
const ELEMENT_BYTES: usize = 64;

/// Returns the memory that a reply takes, if it is huge.
fn huge_bytes(reply: &Reply) -> Option<usize> {
    Some(reply.weight() + ELEMENT_BYTES * reply.elements()).filter(|bytes| *bytes > HUGE_BYTES_MIN)
}

/// Records the first key of an operation with a long reply, and makes room for it. All groups must have feature level 5.
pub(crate) fn note(
    scopes: &mut Scopes<Reply>,
    caller: Caller,
    op: &Op,
    reply: &Reply,
    store: &Store,
) {
    let bytes = reply.weight();
    if bytes > MEDIUM_BYTES_MAX {
        let stub = Reply::Error(KvError::AnswerNotKept);
        scopes.drop_acknowledged(caller.client_id, &stub);
        // An idle or dead client never acknowledges its last replies.
        if store.is_on_disk()
            && let Some(own) = huge_bytes(reply)
        {
            scopes.drop_oldest(caller, HUGE_BYTES_BUDGET.saturating_sub(own), huge_bytes, &stub);
        }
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
