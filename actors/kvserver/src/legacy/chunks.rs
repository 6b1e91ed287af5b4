//! The chunks of a moving shard that old logs have refused.

use quorate_protocol::Rules;

use crate::{
    Pair,
    shards::{Chunk, has_edits},
};

/// Whether a chunk has only what a group with these rules knew.
pub(crate) fn is_known(chunk: &Chunk, rules: Rules) -> bool {
    let (extras, any) = (&chunk.extras, |has: fn(&Pair) -> bool| chunk.pairs.iter().any(has));
    let needs_one_store = || {
        extras.shared_version > 0
            || !extras.deleted.is_empty()
            || any(has_edits)
            || chunk.ends_within_value()
    };
    let needs_ropes = || {
        extras.users.need_level_7()
            || any(|pair| pair.extras.part.is_some_and(|part| part.is_of_string()))
            || any(|pair| !pair.extras.database.is_of_first_sixteen())
    };
    let needs_documents = || {
        extras.users.index_commands().next().is_some()
            || any(|pair| pair.extras.part.is_some_and(|part| part.is_of_json()))
    };
    (rules.has_corrections() || !extras.has_calendar)
        && (rules.is_one_store() || !needs_one_store())
        && (rules.has_ropes() || !needs_ropes())
        && (rules.has_documents() || !needs_documents())
        && (rules.cuts_sessions() || chunk.next.iter().all(|next| next.begun_session().is_none()))
}
