//! Limits the long replies that sessions keep. Each one takes memory, and is in every checkpoint and every move.

use quorate_protocol::FeatureLevel;
use quorate_rsm::{Caller, Scopes};

use crate::{
    KvError, Op, RedisCall, Reply, loans::Divided, shards::table::Table, storage::Storage,
};

/// Longer replies are kept with their key.
const SHORT_BYTES_MAX: usize = 1024;
/// Longer replies are worth a search of all shards for the client's earlier ones.
const MEDIUM_BYTES_MAX: usize = 64 * 1024;

/// Whether an operation may have stored values in its reply. A change needs a new feature level (RSM-11).
pub fn may_have_long_reply(op: &Op) -> bool {
    Divided::of(op).map_or_else(|| op.calls().any(returns_values), Divided::shows_values)
}

/// The same for one command.
pub(crate) fn returns_values(call: &RedisCall) -> bool {
    call.is_read
        || match call.command().map_or("", |it| it.name) {
            "set" => call.args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"get")),
            "sort" | "xreadgroup" => true,
            _ => call.command().is_some_and(|it| it.hands_out_values) || call.is_script(),
        }
}

/// Records the first key of an operation with a long reply. All groups must have feature level 5.
pub(crate) fn note(
    scopes: &mut Scopes<Reply>,
    caller: Caller,
    op: &Op,
    reply: &Reply,
    (storage, table, level): (&Storage, Option<&Table>, FeatureLevel),
) {
    let bytes = reply.weight();
    if bytes > MEDIUM_BYTES_MAX {
        scopes.drop_acknowledged(caller.client_id, &Reply::Error(KvError::AnswerNotKept));
    }
    if storage.is_on_disk() && !level.rules().bounds_replies() {
        crate::legacy::long_replies::bound(scopes, caller, reply, (storage, table));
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
