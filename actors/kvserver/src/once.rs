//! Operations of clients that bring a session of their own, and may send one again through another node.
//!
//! Raft, section 8. A clerk's sessions cover what the clerk sends again; these cover what its users do. They lie beside
//! those of clerks, and travel with their shard. A client has one operation under way at a time, so one answer is
//! kept for it.

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_rsm::{At, Scopes, StateMachine, Verdict};
use sha2::{Digest, Sha256};

use crate::{Command, KvError, Machine, Reply, Value, store::CORRECTIONS};

/// Longer answers are not kept. A retry then learns only that the operation was settled.
pub const KEPT_ANSWER_BYTES_MAX: usize = 4096;

/// Clients that a group remembers. With their answers they take 300 MB at most.
const CLIENTS_MAX: usize = 64 * 1024;

/// The client of a session. It follows from the user too, so that nobody meets the sessions of others, and is a sum
/// that nobody can aim at the number of a clerk.
pub fn client_id(user: &[u8], session: &[u8]) -> u64 {
    let sum = Sha256::new().chain_update((user.len() as u64).to_be_bytes());
    let sum: [u8; 32] = sum.chain_update(user).chain_update(session).finalize().into();
    sum.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

impl Machine {
    /// KV-10. Carries out a command that a client has named, unless that was done before.
    pub(crate) fn apply_once(
        &mut self,
        at: At,
        (client_id, serial): (u64, u64),
        command: Command,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let scope = self.scope(&command);
        let sessions = scopes.get(scope);
        match sessions.map_or(Verdict::Apply, |sessions| sessions.check(client_id, serial)) {
            _ if is_planted(Bug::NamedCarriedOutTwice) => {}
            Verdict::Replay(reply) => return reply,
            Verdict::Forgotten => return Reply::Error(KvError::AnswerNotKept),
            Verdict::Apply => {}
        }
        if !scopes.admits(scope, client_id, CLIENTS_MAX, at.time_ms) {
            return Reply::Error(KvError::TooManySessions);
        }
        let reply = self.apply_among(at, command, scopes);
        let kept = match &reply {
            // Its messages are sent once.
            Reply::Redis(Value::Telling(answer, _)) => Reply::Redis((**answer).clone()),
            reply => reply.clone(),
        };
        // A text of so many bytes is kept; its head did count.
        let head = if self.store().level() >= CORRECTIONS { Value::HEAD_BYTES } else { 0 };
        let kept = match kept.weight() > KEPT_ANSWER_BYTES_MAX + head {
            true => Reply::Error(KvError::AnswerNotKept),
            false => kept,
        };
        scopes.get_mut(scope).applied(client_id, serial, serial, kept, at.time_ms);
        reply
    }
}
