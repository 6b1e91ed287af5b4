//! Keeps a long cached reply in one shard when sessions are copied to many. Each copy would be in every checkpoint and every move.

use quorate_rsm::{Caller, Scopes};

use crate::{KvError, Op, Reply, shards::table::Table};

/// Longer replies are kept with their key.
const SHORT_BYTES_MAX: usize = 1024;
/// Longer replies are worth a search of all shards for the client's earlier ones.
const MEDIUM_BYTES_MAX: usize = 64 * 1024;

/// Records the first key of an operation with a long reply. All groups must have feature level 5.
pub(crate) fn note(scopes: &mut Scopes<Reply>, caller: Caller, op: &Op, reply: &Reply) {
    let bytes = reply.weight();
    if bytes > MEDIUM_BYTES_MAX {
        scopes.drop_acknowledged(caller.client_id, &Reply::Error(KvError::AnswerNotKept));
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
