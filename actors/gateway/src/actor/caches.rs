//! Clients that listen to changes of keys: those that cache what they read (CLIENT TRACKING), and those that have
//! subscribed to keyspace events.
//!
//! The node's replicas report their changes while any client listens, and other nodes relay those of other groups. A key counts as read once its read goes to the
//! clerk. If it changes before the answer comes, the answer may have either value. So the client is notified at once,
//! and again after the answer. Only a script's reply tells what it has read, so all changes are remembered until then.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_kvserver::{EventClasses, HashSlot, KeyEvent};
use quorate_protocol::GroupId;

use super::{client::Clients, feeds::Feeds};
use crate::{
    ConnectionId, NodeInfo, Publication, Seq, Tracking,
    connection::Read,
    limits::TRACKED_KEYS_MAX,
    resp::{Protocol, Value},
};

/// Beyond this many changes while reads are open, all their keys count as changed.
const CHANGED_MAX: usize = 64 * 1024;

/// The invalidation channel for RESP2 clients.
const CHANNEL: &str = "__redis__:invalidate";

/// A request whose keys are compared with the changes since it began.
#[derive(Default)]
struct OpenRead {
    /// The number of changes before it.
    since: u64,
    /// The keys that its scripts name, until its reply tells what they have read.
    untold: Vec<Bytes>,
    /// What it reads for a client that tracks prefixes. The news of a change may overtake its reply.
    watched: Vec<Bytes>,
}

/// Tracks which clients have read which keys.
#[derive(Default)]
pub(super) struct Caches {
    /// The readers of each key, with the sequence number of their latest read.
    readers: BTreeMap<Bytes, BTreeMap<ConnectionId, Seq>>,
    /// The total number of readers over all keys.
    reader_count: u64,
    /// Clients with tracking enabled.
    clients: BTreeSet<ConnectionId>,
    /// The last request of each that has read anything.
    last_reads: BTreeMap<ConnectionId, Seq>,
    /// Invalidations to send after the reply to a request. `None` invalidates all keys.
    later: BTreeMap<ConnectionId, Vec<(Seq, Option<Bytes>)>>,
    /// Change reports from the replicas are enabled.
    is_listening: bool,
    /// The local groups without a known leader. Their changes may be missed.
    cut_off: BTreeSet<GroupId>,
    pub(super) feeds: Feeds,
    open: BTreeMap<(ConnectionId, Seq), OpenRead>,
    /// The last change of each key since the oldest open read, unless `all_changed` is later. Each has the client that is not
    /// to hear of it, and the change before that client's.
    changed: BTreeMap<Bytes, (u64, Option<ConnectionId>, u64)>,
    all_changed: u64,
    changes: u64,
}

impl Caches {
    pub(super) fn clients(&self) -> u64 {
        self.clients.len() as u64
    }

    pub(super) fn keys(&self) -> u64 {
        self.readers.len() as u64
    }

    pub(super) fn readers(&self) -> u64 {
        self.reader_count
    }

    fn add_reader(&mut self, key: Bytes, id: ConnectionId, seq: Seq) {
        let former = self.readers.entry(key).or_default().insert(id, seq);
        self.reader_count += u64::from(former.is_none());
    }

    fn take_readers(&mut self, key: &Bytes) -> Option<BTreeMap<ConnectionId, Seq>> {
        let readers = self.readers.remove(key)?;
        self.reader_count -= readers.len() as u64;
        Some(readers)
    }

    pub(super) fn forget(&mut self, id: ConnectionId) {
        // The client's tracked reads are dropped later, when their keys change.
        self.clients.remove(&id);
        self.last_reads.remove(&id);
        self.close_reads(id, |_| false);
        self.later.remove(&id);
    }

    /// Executes CLIENT TRACKING. Returns `None` if the redirect target does not exist.
    pub(super) fn track(
        &mut self,
        id: ConnectionId,
        tracking: Option<Tracking>,
        clients: &mut Clients,
    ) -> Option<()> {
        let redirect = tracking.as_ref().and_then(|tracking| tracking.redirect);
        if redirect.is_some_and(|other| !clients.contains_key(&ConnectionId(other))) {
            return None;
        }
        match tracking {
            Some(_) => _ = self.clients.insert(id),
            None => self.forget(id),
        }
        if let Some(client) = clients.get_mut(&id) {
            client.connection.track(tracking);
        }
        Some(())
    }

    /// Counts the tracked prefixes. Returns the setting for the replicas' change reports, if it must
    /// be sent.
    pub(super) fn listen(
        &mut self,
        clients: &Clients,
        node: &mut NodeInfo,
        is_relaying: bool,
    ) -> Option<bool> {
        let tracks = |id: &ConnectionId| {
            let client = clients.get(id);
            client.is_some_and(|client| client.connection.session().tracking.is_some())
        };
        self.clients.retain(tracks);
        let tracking = |id: &ConnectionId| clients.get(id)?.connection.session().tracking.as_ref();
        let prefixes = self.clients.iter().filter_map(tracking);
        let prefixes: BTreeSet<&Bytes> =
            prefixes.flat_map(|tracking| tracking.prefixes.iter().flatten()).collect();
        node.gauges.tracking_prefixes = prefixes.len() as u64;
        let wants = is_relaying || !self.clients.is_empty() || node.hears_key_events();
        let was_listening = std::mem::replace(&mut self.is_listening, wants);
        (wants || was_listening).then_some(wants)
    }

    /// Records the keys that a client reads. Call it before submitting the reads.
    pub(super) fn on_reads(
        &mut self,
        id: ConnectionId,
        clients: &mut Clients,
        node: &NodeInfo,
    ) -> Vec<Invalidation> {
        let mut out = vec![];
        let Some(client) = clients.get_mut(&id) else { return out };
        for (seq, read) in client.connection.take_reads() {
            let (now, tracking) = (self.changes, client.connection.session().tracking.as_ref());
            let new = || OpenRead { since: now, ..OpenRead::default() };
            let (mut keys, since) = match read {
                Read::Keys(keys) => (keys, now),
                Read::Scripts(named) => {
                    self.open.entry((id, seq)).or_insert_with(new).untold = named;
                    continue;
                }
                Read::Told(keys) => {
                    let open = self.open.entry((id, seq)).or_default();
                    open.untold.clear();
                    (keys, open.since)
                }
            };
            if let Some(prefixes) = tracking.and_then(|it| it.prefixes.as_ref()) {
                keys.retain(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)));
                if !keys.is_empty() {
                    self.open.entry((id, seq)).or_insert_with(new).watched.extend(keys);
                }
                continue;
            }
            for key in keys {
                self.last_reads.entry(id).and_modify(|last| *last = seq.max(*last)).or_insert(seq);
                let group = node.group_of(HashSlot::among(&node.topology.families, &key));
                let has_changed = self.has_changed(&key, id, since);
                if group.is_some_and(|group| self.follows(group, node)) && !has_changed {
                    self.add_reader(key, id, seq);
                } else {
                    // This node has or could have missed a change of the key, so the client must not cache it.
                    self.later.entry(id).or_default().push((seq, Some(key)));
                }
            }
        }
        while self.readers.len() > TRACKED_KEYS_MAX
            && let Some(key) = self.readers.keys().next().cloned()
        {
            out.extend(self.on_change(&key, None, clients));
        }
        out
    }

    /// Whether this node hears of a group's changes.
    pub(super) fn follows(&self, group: GroupId, node: &NodeInfo) -> bool {
        node.has_replica(group) || self.feeds.has(group)
    }

    /// Whether a key has changed, for a client, after so many changes.
    fn has_changed(&self, key: &Bytes, id: ConnectionId, since: u64) -> bool {
        let last = self
            .changed
            .get(key)
            .map(|(last, by, before)| if *by == Some(id) { before } else { last });
        self.all_changed.max(last.copied().unwrap_or(0)) > since
    }

    /// Ends a client's open reads up to the first that `stays`, and returns the keys to invalidate.
    fn close_reads(&mut self, id: ConnectionId, stays: impl Fn(Seq) -> bool) -> Vec<Bytes> {
        let mut keys = vec![];
        while let Some(at) = self.open.range((id, Seq(0))..).map(|(at, _)| *at).next()
            && at.0 == id
            && !stays(at.1)
            && let Some(OpenRead { since, untold, watched }) = self.open.remove(&at)
        {
            keys.extend(
                watched.into_iter().filter(|key| self.has_changed(key, id, since)).chain(untold),
            );
        }
        if self.open.is_empty() {
            self.changed.clear();
        }
        keys
    }

    /// Invalidates the keys that may have changed unseen, such as those of a shard that moves.
    pub(super) fn invalidate_some(
        &mut self,
        is_chosen: impl Fn(&Bytes) -> bool,
        clients: &Clients,
    ) -> Vec<Invalidation> {
        self.forget_changes();
        let chosen = Vec::from_iter(self.readers.keys().filter(|key| is_chosen(key)).cloned());
        chosen.iter().flat_map(|key| self.on_change(key, None, clients)).collect()
    }

    /// Tells the clients that track prefixes that any key may have changed.
    pub(super) fn invalidate_prefixes(&self, clients: &Clients) -> Vec<Invalidation> {
        let has_prefixes = |id: &&ConnectionId| {
            clients
                .get(id)
                .and_then(|it| it.connection.session().tracking.as_ref())
                .is_some_and(|it| it.prefixes.is_some())
        };
        self.clients.iter().filter(has_prefixes).map(|id| Invalidation::of(*id, None)).collect()
    }

    fn forget_changes(&mut self) {
        self.changes += 1;
        (self.all_changed, self.changed) = (self.changes, BTreeMap::new());
    }

    /// Invalidates a key for its readers. The `author` of the change, with its request, has asked not to hear of it.
    pub(super) fn on_change(
        &mut self,
        key: &Bytes,
        author: Option<(ConnectionId, Seq)>,
        clients: &Clients,
    ) -> Vec<Invalidation> {
        if self.changed.len() >= CHANGED_MAX {
            self.forget_changes();
        } else if !self.open.is_empty() {
            self.changes += 1;
            let ((last, by, before), now_by) =
                (self.changed.entry(key.clone()).or_default(), author.map(|(id, _)| id));
            (*before, *last, *by) =
                (if *by == now_by { *before } else { *last }, self.changes, now_by);
        }
        let mut out = vec![];
        for (id, seq) in self.take_readers(key).into_iter().flatten() {
            if let Some((_, write)) = author.filter(|(author, _)| *author == id) {
                // The report of a write may come after a later read.
                if seq >= write {
                    self.add_reader(key.clone(), id, seq);
                }
                continue;
            }
            let Some(client) = clients.get(&id) else { continue };
            if !client.connection.is_answered(seq) {
                self.later.entry(id).or_default().push((seq, Some(key.clone())));
            }
            out.push(Invalidation::of(id, Some(key.clone())));
        }
        out
    }

    /// The clients with tracking enabled.
    pub(super) fn trackers(&self) -> Vec<ConnectionId> {
        self.clients.iter().copied().collect()
    }

    /// Invalidates all keys for all tracking clients.
    pub(super) fn invalidate_all(&mut self, clients: &Clients) -> Vec<Invalidation> {
        self.forget_changes();
        (self.readers, self.reader_count) = (BTreeMap::new(), 0);
        for (id, last) in &self.last_reads {
            if clients.get(id).is_some_and(|client| !client.connection.is_answered(*last)) {
                self.later.entry(*id).or_default().push((*last, None));
            }
        }
        self.clients.iter().map(|id| Invalidation::of(*id, None)).collect()
    }

    /// Invalidates all keys when a local group loses its leader, since other nodes may still change
    /// its data.
    pub(super) fn on_status(
        &mut self,
        cut_off: BTreeSet<GroupId>,
        clients: &Clients,
    ) -> Vec<Invalidation> {
        let before = std::mem::replace(&mut self.cut_off, cut_off);
        // A group may have had a leader, and served reads, between two reports without one.
        let has_served = !self.cut_off.is_empty() && self.reader_count > 0;
        match (has_served || !self.cut_off.is_subset(&before)) && !self.clients.is_empty() {
            true => self.invalidate_all(clients),
            false => vec![],
        }
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.later.is_empty() || !self.open.is_empty()
    }

    /// Takes the deferred invalidations whose replies have been sent.
    pub(super) fn take_deferred(
        &mut self,
        id: ConnectionId,
        clients: &Clients,
    ) -> Vec<Invalidation> {
        let waiting = self.later.remove(&id).unwrap_or_default();
        let Some(client) = clients.get(&id) else { return vec![] };
        let changed = self.close_reads(id, |seq| !client.connection.is_answered(seq));
        let is_ready = |(seq, _): &(Seq, Option<Bytes>)| client.connection.is_answered(*seq);
        let (due, waiting): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_ready);
        if !waiting.is_empty() {
            self.later.insert(id, waiting);
        }
        let keys = due.into_iter().map(|(_, key)| key).chain(changed.into_iter().map(Some));
        keys.map(|key| Invalidation::of(id, key)).collect()
    }
}

/// A notice that a client must drop keys from its cache.
pub(super) struct Invalidation {
    id: ConnectionId,
    /// An array of keys, or null for all keys.
    keys: Value,
}

impl Invalidation {
    fn of(id: ConnectionId, key: Option<Bytes>) -> Invalidation {
        Invalidation {
            id,
            keys: key.map_or(Value::Null, |key| Value::Array(vec![Value::Bulk(key)])),
        }
    }

    /// The notices for a client that tracks key prefixes (BCAST).
    pub(super) fn of_prefixes(
        id: ConnectionId,
        changed: &[Bytes],
        clients: &Clients,
    ) -> Vec<Invalidation> {
        let Some(session) = clients.get(&id).map(|it| it.connection.session()) else {
            return vec![];
        };
        let prefixes = session.tracking.as_ref().and_then(|it| it.prefixes.as_ref());
        let of_prefix = |prefix: &Bytes| {
            let is_told = |key: &&Bytes| key.starts_with(prefix) && session.identity.may_know(key);
            let changed: BTreeSet<&Bytes> = changed.iter().filter(is_told).collect();
            let keys: Vec<Value> = changed.into_iter().cloned().map(Value::Bulk).collect();
            (!keys.is_empty()).then_some(Invalidation { id, keys: Value::Array(keys) })
        };
        prefixes.into_iter().flatten().filter_map(of_prefix).collect()
    }

    /// Returns the message and its receiver. Marks a redirect whose target has disconnected.
    pub(super) fn into_push(self, clients: &mut Clients) -> Option<(ConnectionId, Value)> {
        let Invalidation { id, keys } = self;
        let tracking = clients.get(&id)?.connection.session().tracking.as_ref()?;
        let (target, redirect) = (tracking.redirect.map_or(id, ConnectionId), tracking.redirect);
        let Some(other) = clients.get(&target) else {
            let tracking = Tracking { is_redirect_broken: true, ..tracking.clone() };
            let connection = &mut clients.get_mut(&id)?.connection;
            connection.track(Some(tracking));
            let broken = vec![Value::bulk("tracking-redir-broken"), Value::count(target.0)];
            // A RESP2 client would mistake the push for a reply. It must use CLIENT TRACKINGINFO.
            let is_resp3 = connection.session().protocol == Protocol::Resp3;
            return is_resp3.then_some((id, Value::Push(broken)));
        };
        let session = other.connection.session();
        let message = match session.protocol {
            Protocol::Resp3 => vec![Value::bulk("invalidate"), keys],
            Protocol::Resp2 if redirect.is_some() && !session.subscriptions.is_empty() => {
                vec![Value::bulk("message"), Value::bulk(CHANNEL), keys]
            }
            // This RESP2 connection cannot receive pushes.
            Protocol::Resp2 => return None,
        };
        Some((target, Value::Push(message)))
    }
}

/// The two messages of a keyspace event.
pub(super) fn publications(KeyEvent { database, key, name }: &KeyEvent) -> [Publication; 2] {
    let publication = |kind: &str, of: &[u8], message: Bytes| {
        let channel = format!("__key{kind}@{}__:", database.number()).into_bytes();
        Publication { channel: [&channel, of].concat().into(), message, is_of_shard: false }
    };
    [
        publication("space", key, Bytes::from_static(name.as_bytes())),
        publication("event", name.as_bytes(), key.clone()),
    ]
}

/// Whether clients have chosen the class of such a message.
pub(super) fn is_wanted(
    Publication { channel, message, .. }: &Publication,
    classes: EventClasses,
) -> bool {
    match channel.starts_with(b"__keyspace") {
        true => classes.sends(message, true),
        false => {
            classes.sends(channel.rsplit(|byte| *byte == b':').next().unwrap_or_default(), false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_was_read_between_two_reports_without_a_leader_is_invalidated() {
        let (mut caches, id, clients) = (Caches::default(), ConnectionId(1), Clients::new());
        caches.clients.insert(id);
        let tracked = [vec![GroupId(1)], vec![GroupId(1)], vec![]].map(|cut_off| {
            caches.add_reader("k".into(), id, Seq(0));
            caches.on_status(cut_off.into_iter().collect(), &clients);
            caches.keys()
        });
        assert_eq!(tracked, [0, 0, 1]);
    }
}
