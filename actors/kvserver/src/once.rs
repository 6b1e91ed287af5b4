//! Deduplication for clients that have their own session and may retry through another node.
//!
//! See Raft, section 8. Clerk sessions cover a clerk's retries; these sessions cover retries by its
//! clients. They are stored with the clerk sessions and migrate with their shard. A client has one
//! operation in flight at a time, so one reply is cached per client.

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_rsm::{Caller, Scopes, Verdict};
use sha2::{Digest, Sha256};

use crate::{
    KvError, Op, RedisCall, Reply, Store, Value,
    limits::{CLIENTS_MAX, KEPT_ANSWER_BYTES_MAX},
    long_replies::may_have_long_reply,
    transaction,
};

/// A session keeps the serial and the checksum of its last command under this serial, which no client can send. So they move
/// with it, and a group that lacks the rule ignores them.
const LAST_COMMAND: u64 = u64::MAX;

const OTHER_COMMAND: &str = "ERR not executed, because the session has used this serial for another command: use a higher one";
const NO_ROOM: &str = "OOM not executed, because the sessions of QUORATE.ONCE keep too many long replies: \
                       reuse sessions, since each keeps only its last reply";

/// Derives a client id from a user and a session name. The user isolates sessions from other users.
/// The cryptographic hash prevents deliberate collisions with a clerk's id.
pub fn client_id(user: &[u8], session: &[u8]) -> u64 {
    let sum = Sha256::new().chain_update((user.len() as u64).to_be_bytes());
    let sum: [u8; 32] = sum.chain_update(user).chain_update(session).finalize().into();
    sum.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// The sessions of a group's clients. Each method ignores an operation without a session.
pub(crate) struct Sessions<'a> {
    pub(crate) scopes: &'a mut Scopes<Reply>,
    pub(crate) store: &'a Store,
    /// The size of the long replies at the last count, and of those that were kept since.
    pub(crate) bytes: &'a mut usize,
}

impl Sessions<'_> {
    /// KV-4. Returns the reply to send instead, if a client's command must not be executed.
    pub(crate) fn check(&mut self, scope: u16, op: &Op) -> Option<Reply> {
        let (client_id, _) = op.session()?;
        if let Some(reply) = self.former_reply(scope, op) {
            Some(reply)
        } else if !self.scopes.admits(scope, client_id, CLIENTS_MAX, self.store.time_ms()) {
            Some(Reply::Error(KvError::TooManySessions))
        } else {
            (may_have_long_reply(op) && !self.has_room(client_id))
                .then(|| Reply::Redis(Value::error(NO_ROOM)))
        }
    }

    /// Whether any command with this client and serial may be executed.
    pub(crate) fn takes_any(&mut self, scope: u16, id @ (client_id, _): (u64, u64)) -> bool {
        matches!(self.verdict(scope, id), Verdict::Apply)
            && self.scopes.admits(scope, client_id, CLIENTS_MAX, self.store.time_ms())
            && self.has_room(client_id)
    }

    /// Returns the reply to a command whose serial its session has already had.
    pub(crate) fn former_reply(&self, scope: u16, op: &Op) -> Option<Reply> {
        let id @ (client_id, serial) = op.session()?;
        let reply = match self.verdict(scope, id) {
            Verdict::Replay(reply) => reply,
            Verdict::Forgotten => return Some(Reply::Error(KvError::AnswerNotKept)),
            Verdict::Apply => return None,
        };
        let is_other = self.store.rules().keeps_all_replies()
            && matches!(self.verdict(scope, (client_id, LAST_COMMAND)), Verdict::Replay(Reply::Each(last))
                if last.first() == Some(&Reply::Count(serial)) && last.iter().zip(&identity(serial, op)).any(|(one, other)| one != other));
        Some(if is_other { Reply::Redis(Value::error(OTHER_COMMAND)) } else { reply })
    }

    /// Keeps the reply of an executed command for its retries.
    pub(crate) fn record(&mut self, scope: u16, op: &Op, reply: &Reply) {
        let Some((client_id, serial)) = op.session() else { return };
        let (rules, time_ms) = (self.store.rules(), self.store.time_ms());
        let mut kept = match reply {
            // A retry must not publish the messages again.
            Reply::Redis(Value::Telling(answer, _)) => Reply::Redis((**answer).clone()),
            reply => reply.clone(),
        };
        // The limit applies to the payload. Lower feature levels also count the header.
        let head = if rules.has_corrections() { Value::HEAD_BYTES } else { 0 };
        if kept.weight() > KEPT_ANSWER_BYTES_MAX + head {
            if rules.keeps_all_replies() {
                *self.bytes += kept.weight();
                self.scopes.drop_acknowledged(client_id, &Reply::Error(KvError::AnswerNotKept));
                // A split then leaves it only where its retry will arrive.
                let caller = Caller { scope, client_id, serial, after: 0 };
                op.keys().take(1).for_each(|key| self.scopes.note_key(caller, key));
            } else {
                kept = Reply::Error(KvError::AnswerNotKept);
            }
        }
        let sessions = self.scopes.get_mut(scope);
        sessions.applied(client_id, serial, serial, kept, time_ms);
        if rules.keeps_all_replies() {
            let last = Reply::Each(identity(serial, op));
            sessions.applied(client_id, LAST_COMMAND, serial, last, time_ms);
        }
        let runs_again = || matches!(sessions.check(client_id, serial), Verdict::Apply);
        debug_assert!(!runs_again(), "KV-4: a retry of serial {serial} would execute");
    }

    fn verdict(&self, scope: u16, (client_id, serial): (u64, u64)) -> Verdict<Reply> {
        let sessions = self.scopes.get(scope).filter(|_| !is_planted(Bug::NamedCarriedOutTwice));
        sessions.map_or(Verdict::Apply, |it| it.check(client_id, serial))
    }

    /// Whether a client may add a long reply. Nobody can foresee its size, so the last one may exceed the budget.
    fn has_room(&mut self, client_id: u64) -> bool {
        let bytes_max = transaction::reply_bytes_max(self.store);
        if *self.bytes <= bytes_max {
            return true;
        }
        self.scopes.sweep(self.store.time_ms());
        let (mut all, mut own) = (0, 0);
        for (client, reply) in self.scopes.replies_beside(LAST_COMMAND) {
            let bytes = Some(reply.weight()).filter(|it| *it > KEPT_ANSWER_BYTES_MAX).unwrap_or(0);
            (all, own) = (all + bytes, own + if client == client_id { bytes } else { 0 });
        }
        *self.bytes = all;
        all - own <= bytes_max
    }
}

impl Op {
    /// Creates an operation in a client's session.
    pub fn once(client_id: u64, serial: u64, mut op: Op) -> Op {
        if let Op::Redis(call) = &mut op
            && is_divided(call)
        {
            let checksum = checksum(call, usize::MAX);
            call.attach(|it| it.checksum = Some(checksum));
        }
        Op::Once { client_id, serial, op: Box::new(op) }
    }
}

/// Whether the group of the session may get only its own keys of a command.
fn is_divided(call: &RedisCall) -> bool {
    call.command().is_some_and(|command| command.name == "mset")
}

/// The checksum of a command, with this many of its arguments.
fn checksum(call: &RedisCall, count: usize) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(call.command().map_or("", |command| command.name).as_bytes());
    sum.update(&call.database.number().to_le_bytes());
    for arg in call.args.iter().skip(1).take(count) {
        sum.update(&(arg.len() as u64).to_le_bytes());
        sum.update(arg);
    }
    sum.finalize()
}

/// What tells a command from another one with the same serial. A node of the last release attaches no checksum.
fn identity(serial: u64, op: &Op) -> Vec<Reply> {
    let sums = op.calls().flat_map(|call| {
        let own = checksum(call, if is_divided(call) { 2 } else { usize::MAX });
        [Some(own), call.attachment.as_ref().and_then(|it| it.checksum)]
    });
    [serial].into_iter().chain(sums.flatten().map(u64::from)).map(Reply::Count).collect()
}
