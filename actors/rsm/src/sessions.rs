//! Client sessions, which ensure that each command is applied at most once.
//!
//! Every command carries a client id and a serial (Raft, section 8). Duplicates are detected at
//! apply time, so sessions are replicated state: identical on every replica and included in every
//! snapshot. A client may have many commands in flight. Each carries the client's lowest pending
//! serial, and replies below it are dropped.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, ser::SerializeStruct};

/// Maximum number of cached replies per client. Beyond it, the oldest is dropped and its command
/// still counts as applied.
pub const REPLIES_MAX: usize = 16 * 1024;
/// A session expires after this much log time without activity: one hour. A downtime of its group does not count.
pub const EXPIRY_MS: u64 = 60 * 60 * 1000;
/// Maximum age of a batch at apply time, in log time. An older batch is not executed: its sessions
/// may have expired, and no client still waits for it.
pub const STALE_MS: u64 = EXPIRY_MS / 2;

/// The request that a command came in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// See [`crate::machine::Admission::Accepted`].
    pub scope: u16,
    /// The client's id.
    pub client_id: u64,
    /// The command's serial.
    pub serial: u64,
    /// The serial of the write that the command follows, or 0.
    pub after: u64,
}

/// One client's session.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Session<R> {
    /// The client has acknowledged the replies to all lower serials.
    acked_below: u64,
    replies: BTreeMap<u64, R>,
    last_ms: u64,
    /// Whether the session was copied from another scope, and its client has not used it since.
    #[serde(default)]
    is_copy: bool,
    /// The keys of some replies, by serial; see [`Scopes::note_key`].
    #[serde(default)]
    keys: BTreeMap<u64, Bytes>,
}

impl<R> Default for Session<R> {
    fn default() -> Self {
        let (replies, keys) = Default::default();
        Session { acked_below: 0, replies, last_ms: 0, is_copy: false, keys }
    }
}

/// Older versions lack the last two fields. Fields are encoded by position, so only unused ones at the end can be left out.
impl<R: Serialize> Serialize for Session<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let newer = if self.keys.is_empty() { usize::from(self.is_copy) } else { 2 };
        let mut fields = serializer.serialize_struct("Session", 3 + newer)?;
        fields.serialize_field("acked_below", &self.acked_below)?;
        fields.serialize_field("replies", &self.replies)?;
        fields.serialize_field("last_ms", &self.last_ms)?;
        if newer > 0 {
            fields.serialize_field("is_copy", &self.is_copy)?;
        }
        if newer > 1 {
            fields.serialize_field("keys", &self.keys)?;
        }
        fields.end()
    }
}

impl<R: Clone> Session<R> {
    /// Looks a command up.
    pub(crate) fn check(&self, serial: u64) -> Verdict<R> {
        match self.replies.get(&serial) {
            _ if serial < self.acked_below => Verdict::Forgotten,
            Some(reply) => Verdict::Replay(reply.clone()),
            None => Verdict::Apply,
        }
    }

    /// Whether a command was applied.
    pub(crate) fn has(&self, serial: u64) -> bool {
        serial < self.acked_below || self.replies.contains_key(&serial)
    }
}

/// Whether a command may be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<R> {
    /// It is new.
    Apply,
    /// It was applied before, and this was the answer.
    Replay(R),
    /// It was applied before, and the answer is not kept any more.
    Forgotten,
}

/// The sessions of every scope.
#[derive(Clone, Debug)]
pub struct Scopes<R>(pub(crate) BTreeMap<u16, Sessions<R>>);

impl<R> Default for Scopes<R> {
    fn default() -> Self {
        Scopes(BTreeMap::new())
    }
}

impl<R: Clone> Scopes<R> {
    /// Takes the sessions of a scope that leaves this machine.
    pub fn take(&mut self, scope: u16) -> Sessions<R> {
        self.0.remove(&scope).unwrap_or_default()
    }

    /// Inserts the sessions of a scope that migrated from another machine. This machine must not
    /// have applied anything in that scope.
    pub fn put(&mut self, scope: u16, sessions: Sessions<R>) {
        if !sessions.is_empty() {
            let former = self.0.insert(scope, sessions);
            assert!(
                former.is_none_or(|former| former.is_empty()),
                "RSM-2: scope {scope} has sessions"
            );
        }
    }

    /// Splits each scope below `count` into `parts` scopes, numbered from `scope * parts`. Each new
    /// scope gets all sessions, because a session does not record the keys of most commands.
    pub fn split(&mut self, count: u16, parts: u16) {
        let others = self.0.split_off(&count);
        for (scope, sessions) in std::mem::replace(&mut self.0, others) {
            let mut copies = sessions.clone();
            copies.clients.values_mut().for_each(|session| Arc::make_mut(session).is_copy = true);
            self.0.insert(scope * parts, sessions);
            self.0.extend((1..parts).map(|part| (scope * parts + part, copies.clone())));
        }
    }

    /// Adds the sessions of one scope to another, which takes over some of its keys. Deferred commands stay behind.
    pub fn copy(&mut self, from: u16, to: u16, is_deferred: fn(&R) -> bool) {
        let Some(sessions) = self.0.get(&from).filter(|_| from != to).cloned() else { return };
        for (client_id, other) in sessions.clients {
            let new = || Session { is_copy: true, ..Session::default() };
            let own = self.get_mut(to).clients.entry(client_id).or_insert_with(|| Arc::new(new()));
            let own = Arc::make_mut(own);
            own.acked_below = own.acked_below.max(other.acked_below);
            own.last_ms = own.last_ms.max(other.last_ms);
            own.replies = own.replies.split_off(&own.acked_below);
            let replies = other.replies.range(own.acked_below..);
            for (serial, reply) in replies.filter(|(_, reply)| !is_deferred(reply)) {
                own.replies.entry(*serial).or_insert_with(|| reply.clone());
            }
        }
    }

    /// Records the key that decides a command's scope, for [`Scopes::redistribute`].
    pub fn note_key(&mut self, caller: Caller, key: &[u8]) {
        let session = self.get_mut(caller.scope).clients.entry(caller.client_id).or_default();
        Arc::make_mut(session).keys.insert(caller.serial, Bytes::copy_from_slice(key));
    }

    /// Replaces a client's acknowledged replies that have noted keys by `stub`, in all scopes. A scope would otherwise keep
    /// them until the client writes there again.
    pub fn drop_acknowledged(&mut self, client_id: u64, stub: &R) {
        let sessions = self.0.values().filter_map(|of| of.of(client_id));
        let acked_below = sessions.map(|session| session.acked_below).max().unwrap_or(0);
        let sessions = self.0.values_mut().filter_map(|of| of.clients.get_mut(&client_id));
        for session in sessions.filter(|it| it.keys.range(..acked_below).next().is_some()) {
            let session = Arc::make_mut(session);
            let open = session.keys.split_off(&acked_below);
            for serial in std::mem::replace(&mut session.keys, open).into_keys() {
                session.replies.entry(serial).and_modify(|reply| *reply = stub.clone());
            }
        }
    }

    /// Replaces replies by `stub` until at most `bytes_max` remain, beginning with the least recently used session. It
    /// ignores the reply to `spared`, and those for which `bytes` returns `None`.
    pub fn drop_oldest(
        &mut self,
        spared: Caller,
        bytes_max: usize,
        bytes: fn(&R) -> Option<usize>,
        stub: &R,
    ) {
        let mut kept = vec![];
        for (&scope, sessions) in &self.0 {
            for (&client_id, session) in &sessions.clients {
                for (&serial, reply) in &session.replies {
                    if (client_id, serial) != (spared.client_id, spared.serial) {
                        let caller = Caller { scope, client_id, serial, after: 0 };
                        kept.extend(bytes(reply).map(|bytes| (session.last_ms, caller, bytes)));
                    }
                }
            }
        }
        kept.sort_by_key(|(last_ms, ..)| *last_ms);
        let mut sum = 0;
        for (_, caller, bytes) in kept.into_iter().rev() {
            sum += bytes;
            if sum > bytes_max {
                self.complete(caller, stub);
            }
        }
    }

    /// Runs `change`, which splits or copies scopes. A reply with a noted key goes only to that key's new scope. Other copies of its
    /// session get `stub`, so the command counts as applied there too.
    pub fn redistribute(
        &mut self,
        stub: &R,
        scope_of: impl Fn(&Bytes) -> u16,
        change: impl FnOnce(&mut Self),
    ) {
        let (sessions, mut lifted) = (self.0.values_mut().flat_map(|of| &mut of.clients), vec![]);
        for (client_id, session) in sessions.filter(|(_, session)| !session.keys.is_empty()) {
            let session = Arc::make_mut(session);
            for (serial, key) in std::mem::take(&mut session.keys) {
                if let Some(reply) = session.replies.get_mut(&serial) {
                    lifted.push((*client_id, serial, key, std::mem::replace(reply, stub.clone())));
                }
            }
        }
        change(self);
        for (client_id, serial, key, reply) in lifted {
            let session =
                self.0.get_mut(&scope_of(&key)).and_then(|of| of.clients.get_mut(&client_id));
            if let Some(session) = session.filter(|session| session.replies.contains_key(&serial)) {
                let session = Arc::make_mut(session);
                session.replies.insert(serial, reply);
                session.keys.insert(serial, key);
            }
        }
    }

    /// Removes the reply of a command from a scope that it does not belong to.
    pub fn retract(&mut self, Caller { scope, client_id, serial, .. }: Caller) {
        if let Some(session) = self.0.get_mut(&scope).and_then(|of| of.clients.get_mut(&client_id))
        {
            Arc::make_mut(session).replies.remove(&serial);
        }
    }

    /// Returns the cached replies to a command from all scopes, starting with the `likely` one.
    pub(crate) fn replies_to(
        &self,
        client_id: u64,
        serial: u64,
        likely: u16,
    ) -> impl Iterator<Item = &R> {
        let scopes = self.0.get(&likely).into_iter().chain(self.0.values());
        scopes.filter_map(move |sessions| sessions.of(client_id)?.replies.get(&serial))
    }

    /// Returns a scope's sessions, or `None` if nothing was applied in it.
    pub fn get(&self, scope: u16) -> Option<&Sessions<R>> {
        self.0.get(&scope)
    }

    /// Returns a scope's sessions mutably, for machines whose commands carry their own client ids.
    pub fn get_mut(&mut self, scope: u16) -> &mut Sessions<R> {
        self.0.entry(scope).or_default()
    }

    /// Replaces the reply of a deferred command, unless its client has given it up.
    pub fn complete(&mut self, caller: Caller, reply: &R) {
        let sessions = self.0.get_mut(&caller.scope);
        let session = sessions.and_then(|sessions| sessions.clients.get_mut(&caller.client_id));
        if let Some(session) = session {
            Arc::make_mut(session)
                .replies
                .entry(caller.serial)
                .and_modify(|kept| *kept = reply.clone());
        }
    }

    /// Keeps this much log time from counting towards any session's expiry.
    pub(crate) fn postpone(&mut self, ms: u64) {
        for session in self.0.values_mut().flat_map(|sessions| sessions.clients.values_mut()) {
            let session = Arc::make_mut(session);
            session.last_ms = session.last_ms.saturating_add(ms);
        }
    }

    /// Removes the expired sessions of all scopes.
    pub fn sweep(&mut self, time_ms: u64) {
        self.0.values_mut().for_each(|sessions| sessions.sweep(time_ms));
    }

    /// The replies of the sessions that have one under this serial, each with its client.
    pub fn replies_beside(&self, serial: u64) -> impl Iterator<Item = (u64, &R)> {
        let all = self.0.values().flat_map(|sessions| &sessions.clients);
        let chosen = all.filter(move |(_, session)| session.replies.contains_key(&serial));
        chosen.flat_map(|(client_id, session)| session.replies.values().map(|it| (*client_id, it)))
    }

    /// Whether the client has a session in `scope`, or a new session fits within `clients_max`
    /// across all scopes.
    pub fn admits(&mut self, scope: u16, client_id: u64, clients_max: usize, time_ms: u64) -> bool {
        if self.get(scope).is_some_and(|sessions| sessions.of(client_id).is_some()) {
            return true;
        }
        let clients = |scopes: &Self| scopes.0.values().map(Sessions::len).sum::<usize>();
        if clients(self) >= clients_max {
            self.sweep(time_ms);
        }
        let sessions = || self.0.values().flat_map(|sessions| sessions.clients.values());
        clients(self) < clients_max || sessions().filter(|one| !one.is_copy).count() < clients_max
    }
}

/// A cache of the scopes of recent commands, in which collisions overwrite. It stays empty while
/// all commands have scope 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentScopes(Vec<u16>);

impl RecentScopes {
    const SIZE: usize = 8192;

    fn place(client_id: u64, serial: u64) -> usize {
        client_id.wrapping_add(serial) as usize % Self::SIZE
    }

    pub(crate) fn note(&mut self, client_id: u64, serial: u64, scope: u16) {
        if scope > 0 || !self.0.is_empty() {
            self.0.resize(Self::SIZE, 0);
            self.0[Self::place(client_id, serial)] = scope;
        }
    }

    /// The likely scope of a command.
    pub(crate) fn guess(&self, client_id: u64, serial: u64) -> u16 {
        self.0.get(Self::place(client_id, serial)).copied().unwrap_or_default()
    }
}

/// One client's session, to be sent to another machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SessionImage<R>(Arc<Session<R>>);

impl<R> SessionImage<R> {
    /// Approximate size in bytes, assuming short replies.
    pub fn weight(&self) -> usize {
        32 + 32 * self.0.replies.len() + self.0.keys.values().map(Bytes::len).sum::<usize>()
    }

    /// Its replies.
    pub fn replies(&self) -> impl Iterator<Item = &R> {
        self.0.replies.values()
    }
}

impl<R: Clone> SessionImage<R> {
    /// Cuts out the replies after a serial, as far as they fit, but at least one. Returns the last one's serial if more follow.
    pub fn part(
        &self,
        after: Option<u64>,
        mut fits: impl FnMut(&R) -> bool,
    ) -> (Self, Option<u64>) {
        let (whole, from) = (&*self.0, after.map_or(Bound::Unbounded, Bound::Excluded));
        let (mut replies, mut last) = (BTreeMap::new(), None);
        for (serial, reply) in whole.replies.range((from, Bound::Unbounded)) {
            if !fits(reply) && !replies.is_empty() {
                last = replies.keys().next_back().copied();
                break;
            }
            replies.insert(*serial, reply.clone());
        }
        let keys = whole.keys.range((from, last.map_or(Bound::Unbounded, Bound::Included)));
        let keys = keys.map(|(serial, key)| (*serial, key.clone())).collect();
        (SessionImage(Arc::new(Session { replies, keys, ..*whole })), last)
    }
}

/// The clients of one scope. A clone shares every session until one of the two changes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sessions<R> {
    pub(crate) clients: BTreeMap<u64, Arc<Session<R>>>,
    pub(crate) swept_ms: u64,
}

impl<R> Default for Sessions<R> {
    fn default() -> Self {
        Sessions { clients: BTreeMap::new(), swept_ms: 0 }
    }
}

impl<R: Clone> Sessions<R> {
    /// Looks a command up.
    pub fn check(&self, client_id: u64, serial: u64) -> Verdict<R> {
        self.of(client_id).map_or(Verdict::Apply, |session| session.check(serial))
    }

    /// Returns a client's session.
    pub(crate) fn of(&self, client_id: u64) -> Option<&Session<R>> {
        self.clients.get(&client_id).map(|session| &**session)
    }

    /// Records an applied command, and that the client has no pending commands below `acked_below`.
    pub fn applied(
        &mut self,
        client_id: u64,
        serial: u64,
        acked_below: u64,
        reply: R,
        time_ms: u64,
    ) {
        let session = self.clients.entry(client_id).or_default();
        let session = Arc::make_mut(session);
        (session.last_ms, session.is_copy) = (time_ms, false);
        session.replies.insert(serial, reply);
        if acked_below > session.acked_below {
            session.acked_below = acked_below;
            session.replies = session.replies.split_off(&acked_below);
        }
        while session.replies.len() > REPLIES_MAX {
            if let Some((serial, _)) = session.replies.pop_first() {
                session.acked_below = serial + 1;
            }
        }
        if !session.keys.is_empty() {
            session.keys = session.keys.split_off(&session.acked_below);
        }
        self.sweep(time_ms);
    }

    /// Periodically removes expired sessions.
    fn sweep(&mut self, time_ms: u64) {
        if time_ms.saturating_sub(self.swept_ms) >= EXPIRY_MS / 60 {
            self.swept_ms = time_ms;
            self.clients.retain(|_, session| time_ms.saturating_sub(session.last_ms) < EXPIRY_MS);
        }
    }

    /// Iterates over the sessions after `client_id`, in order.
    pub fn after(&self, client_id: Option<u64>) -> impl Iterator<Item = (u64, SessionImage<R>)> {
        let from = client_id.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.clients.range((from, Bound::Unbounded));
        range.map(|(client_id, session)| (*client_id, SessionImage(session.clone())))
    }

    /// Iterates over the clients whose sessions are new or differ from those in an earlier clone.
    /// A kept reply changes only from deferred to complete, so `is_deferred` tells replies apart.
    pub fn changed_since<'a>(
        &'a self,
        former: &'a Self,
        is_deferred: fn(&R) -> bool,
    ) -> impl Iterator<Item = u64> + 'a {
        let state = move |(serial, reply): (&u64, &R)| (*serial, is_deferred(reply));
        let has_changed = move |(client_id, now): &(&u64, &Arc<Session<R>>)| {
            let is_same = |then: &Arc<Session<R>>| {
                Arc::ptr_eq(then, now)
                    || (then.acked_below, then.last_ms) == (now.acked_below, now.last_ms)
                        && then.replies.iter().map(state).eq(now.replies.iter().map(state))
            };
            !former.clients.get(client_id).is_some_and(is_same)
        };
        self.clients.iter().filter(has_changed).map(|(client_id, _)| *client_id)
    }

    /// Imports a session from another machine at local log time `time_ms`. The two logs have
    /// independent clocks, so the session's expiry restarts.
    pub fn adopt(&mut self, client_id: u64, image: SessionImage<R>, time_ms: u64) {
        let mut session = image.0;
        Arc::make_mut(&mut session).last_ms = time_ms;
        self.swept_ms = self.swept_ms.max(time_ms);
        self.clients.insert(client_id, session);
    }

    /// Adds a further [part](SessionImage::part) to a session that it has adopted.
    pub fn adopt_part(&mut self, client_id: u64, image: SessionImage<R>) {
        let Session { mut replies, mut keys, .. } = Arc::unwrap_or_clone(image.0);
        let session = Arc::make_mut(self.clients.entry(client_id).or_default());
        session.replies.append(&mut replies);
        session.keys.append(&mut keys);
    }

    /// Number of clients.
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    /// Whether there are no clients.
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_caches_a_reply_until_it_is_acknowledged() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.check(7, 1), Verdict::Apply);
        sessions.applied(7, 1, 1, "one", 0);
        sessions.applied(7, 3, 1, "three", 0);
        assert_eq!(sessions.check(7, 1), Verdict::Replay("one"));
        assert_eq!(sessions.check(7, 2), Verdict::Apply, "serials may overtake each other");
        sessions.applied(7, 4, 3, "four", 0);
        assert_eq!(sessions.check(7, 1), Verdict::Forgotten);
        assert_eq!(sessions.check(7, 2), Verdict::Forgotten, "acknowledged without having come");
        assert_eq!(sessions.check(7, 3), Verdict::Replay("three"));
        assert_eq!(sessions.check(8, 3), Verdict::Apply);
    }

    #[test]
    fn long_reply_is_dropped_once_any_scope_has_its_acknowledgement() {
        let mut scopes = Scopes::default();
        for (scope, serial, acked_below) in [(0, 1, 1), (1, 2, 1), (2, 3, 2)] {
            scopes.note_key(Caller { scope, client_id: 7, serial, after: 0 }, b"key");
            scopes.get_mut(scope).applied(7, serial, acked_below, "long", 0);
        }
        scopes.drop_acknowledged(7, &"stub");
        let kept = [0, 1, 2].map(|scope| scopes.get_mut(scope).check(7, u64::from(scope) + 1));
        assert_eq!(kept, ["stub", "long", "long"].map(Verdict::Replay));
    }

    #[test]
    fn reply_cache_is_bounded_and_evicted_serials_never_run_again() {
        let mut sessions = Sessions::default();
        for serial in 1..=REPLIES_MAX as u64 + 5 {
            sessions.applied(7, serial, 1, serial, 0);
        }
        assert_eq!(sessions.check(7, 5), Verdict::Forgotten);
        assert_eq!(sessions.check(7, 6), Verdict::Replay(6));
    }

    #[test]
    fn idle_session_expires_by_log_time() {
        let mut sessions = Sessions::default();
        sessions.applied(7, 1, 1, (), 1000);
        sessions.applied(8, 1, 1, (), EXPIRY_MS);
        assert_eq!(sessions.len(), 2);
        sessions.applied(8, 2, 1, (), EXPIRY_MS + 61_000);
        assert_eq!(sessions.len(), 1);
    }

    #[test]
    fn split_scope_copies_its_sessions_and_counts_each_client_once() {
        let mut scopes = Scopes::default();
        scopes.get_mut(1).applied(7, 1, 1, "one", 0);
        scopes.get_mut(9).applied(8, 1, 1, "other", 0);
        scopes.split(2, 3);
        let knows = |scope| scopes.get(scope).is_some_and(|of| of.check(7, 1) != Verdict::Apply);
        assert_eq!((0..10).filter(|scope| knows(*scope)).collect::<Vec<u16>>(), [3, 4, 5]);
        assert!(scopes.admits(0, 9, 3, 0) && !scopes.admits(0, 9, 2, 0));
        scopes.get_mut(4).applied(7, 2, 2, "two", 0);
        assert!(!scopes.admits(0, 9, 3, 0), "a copy counts once it is used");
    }

    #[test]
    fn noted_key_survives_encoding_and_goes_with_its_reply() {
        let mut scopes = Scopes::default();
        scopes.note_key(Caller { scope: 0, client_id: 7, serial: 1, after: 0 }, b"k");
        scopes.get_mut(0).applied(7, 1, 1, 'a', 0);
        let mut read: Sessions<char> =
            rmp_serde::from_slice(&rmp_serde::to_vec(&scopes.take(0)).unwrap()).unwrap();
        assert!(read.clients[&7].keys[&1] == "k" && !read.clients[&7].is_copy);
        read.applied(7, 2, 2, 'b', 0);
        let oldest_format = (2, BTreeMap::from([(2, 'b')]), 0);
        assert_eq!(
            rmp_serde::to_vec(&read.clients[&7]).unwrap(),
            rmp_serde::to_vec(&oldest_format).unwrap()
        );
    }

    #[test]
    fn client_limit_applies_across_all_scopes() {
        let mut scopes = Scopes::default();
        scopes.get_mut(1).applied(7, 1, 1, (), 0);
        scopes.get_mut(2).applied(8, 1, 1, (), 1000);
        assert!(scopes.admits(3, 9, 3, 1000));
        assert!(!scopes.admits(3, 9, 2, 1000));
        assert!(scopes.admits(1, 7, 2, 1000), "it is known");
        assert!(scopes.admits(3, 9, 2, EXPIRY_MS), "one was forgotten meanwhile");
    }
}
