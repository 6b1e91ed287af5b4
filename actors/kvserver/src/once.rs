//! Deduplication for clients that have their own session and may retry through another node.
//!
//! See Raft, section 8. Clerk sessions cover a clerk's retries; these sessions cover retries by its
//! clients. They are stored with the clerk sessions and migrate with their shard. A client has one
//! operation in flight at a time, so one reply is cached per client.

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_rsm::{Scopes, Verdict};
use sha2::{Digest, Sha256};

use crate::{
    KvError, Reply, Store, Value,
    limits::{CLIENTS_MAX, KEPT_ANSWER_BYTES_MAX},
};

/// Derives a client id from a user and a session name. The user isolates sessions from other users.
/// The cryptographic hash prevents deliberate collisions with a clerk's id.
pub fn client_id(user: &[u8], session: &[u8]) -> u64 {
    let sum = Sha256::new().chain_update((user.len() as u64).to_be_bytes());
    let sum: [u8; 32] = sum.chain_update(user).chain_update(session).finalize().into();
    sum.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// KV-4. Returns the reply to send instead, if a client's command must not be executed.
pub(crate) fn check(
    scopes: &mut Scopes<Reply>,
    scope: u16,
    id @ (client_id, _): (u64, u64),
    time_ms: u64,
) -> Option<Reply> {
    former_reply(scopes, scope, id).or_else(|| {
        let has_room = scopes.admits(scope, client_id, CLIENTS_MAX, time_ms);
        (!has_room).then_some(Reply::Error(KvError::TooManySessions))
    })
}

/// Returns the reply to a command that its session has already had.
pub(crate) fn former_reply(
    scopes: &Scopes<Reply>,
    scope: u16,
    (client_id, serial): (u64, u64),
) -> Option<Reply> {
    match scopes.get(scope)?.check(client_id, serial) {
        _ if is_planted(Bug::NamedCarriedOutTwice) => None,
        Verdict::Replay(reply) => Some(reply),
        Verdict::Forgotten => Some(Reply::Error(KvError::AnswerNotKept)),
        Verdict::Apply => None,
    }
}

/// Keeps the reply of an executed command for its retries.
pub(crate) fn record(
    scopes: &mut Scopes<Reply>,
    scope: u16,
    (client_id, serial): (u64, u64),
    reply: &Reply,
    store: &Store,
) {
    let kept = match reply {
        // A retry must not publish the messages again.
        Reply::Redis(Value::Telling(answer, _)) => Reply::Redis((**answer).clone()),
        reply => reply.clone(),
    };
    // The limit applies to the payload. Lower feature levels also count the header.
    let head = if store.rules().has_corrections() { Value::HEAD_BYTES } else { 0 };
    let kept = match kept.weight() > KEPT_ANSWER_BYTES_MAX + head {
        true => Reply::Error(KvError::AnswerNotKept),
        false => kept,
    };
    let sessions = scopes.get_mut(scope);
    sessions.applied(client_id, serial, serial, kept, store.time_ms());
    let runs_again = || matches!(sessions.check(client_id, serial), Verdict::Apply);
    debug_assert!(!runs_again(), "KV-4: a retry of serial {serial} would execute");
}
