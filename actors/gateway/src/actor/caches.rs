//! Clients that listen to changes of keys: those that cache what they read (CLIENT TRACKING), and those that have
//! subscribed to keyspace events.
//!
//! The node's replicas report their changes while any client listens. A key counts as read once its read goes to the
//! clerk. If it changes before the answer comes, the answer may have either value. So the client is notified at once,
//! and again after the answer.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use quorate_kvserver::{Changes, HashSlot, KeyEvent};
use quorate_runtime::Context;

use super::Gateway;
use crate::{
    Publication, Seq,
    cmd::Tracking,
    messages::ConnectionId,
    resp::{self, Protocol, Value},
};

/// Maximum number of tracked keys. Excess keys are invalidated.
const KEYS_MAX: usize = 1_000_000;

/// The invalidation channel for RESP2 clients.
const CHANNEL: &str = "__redis__:invalidate";

/// Tracks which clients have read which keys.
#[derive(Default)]
pub(super) struct Caches {
    /// The readers of each key, with the sequence number of their latest read.
    readers: BTreeMap<Bytes, BTreeMap<ConnectionId, Seq>>,
    /// The total number of readers over all keys.
    reader_count: u64,
    /// Clients with tracking enabled.
    clients: BTreeSet<ConnectionId>,
    /// Invalidations to send after the reply to a request. `None` invalidates all keys.
    later: BTreeMap<ConnectionId, Vec<(Seq, Option<Bytes>)>>,
    /// Change reports from the replicas are enabled.
    is_listening: bool,
    /// A local group has no known leader, so changes may be missed.
    is_cut_off: bool,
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
        // Its reads are forgotten when their keys change.
        self.clients.remove(&id);
        self.later.remove(&id);
    }
}

impl Gateway {
    /// Executes CLIENT TRACKING. Returns `None` if the redirect target does not exist.
    pub(super) fn track(&mut self, id: ConnectionId, tracking: Option<Tracking>) -> Option<()> {
        let redirect = tracking.as_ref().and_then(|tracking| tracking.redirect);
        if redirect.is_some_and(|other| !self.clients.contains_key(&ConnectionId(other))) {
            return None;
        }
        match tracking {
            Some(_) => _ = self.caches.clients.insert(id),
            None => self.caches.forget(id),
        }
        if let Some(client) = self.clients.get_mut(&id) {
            client.connection.track(tracking);
        }
        Some(())
    }

    /// Enables the replicas' change reports if any client needs them. Call it periodically, because
    /// a restarted replica loses the setting.
    pub(super) fn listen_to_changes(&mut self, ctx: &Context<Self>) {
        let tracks = |id: &ConnectionId| {
            let client = self.clients.get(id);
            client.is_some_and(|client| client.connection.session().tracking.is_some())
        };
        self.caches.clients.retain(tracks);
        let tracking =
            |id: &ConnectionId| self.clients.get(id)?.connection.session().tracking.as_ref();
        let prefixes = self.caches.clients.iter().filter_map(tracking);
        let prefixes: BTreeSet<&Bytes> =
            prefixes.flat_map(|tracking| tracking.prefixes.iter().flatten()).collect();
        self.info.tracking_prefixes = prefixes.len() as u64;
        let wants = !self.caches.clients.is_empty() || self.info.channels.hear_key_events();
        if wants || self.caches.is_listening {
            self.config.changes.send(ctx.name(), wants);
        }
        self.caches.is_listening = wants;
    }

    /// Records the keys that a client reads. Call it before submitting the reads.
    pub(super) fn note_reads(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        for (seq, keys) in client.connection.take_reads() {
            for key in keys {
                if self.info.has_replica_of(HashSlot::of(&key)) {
                    self.caches.add_reader(key, id, seq);
                } else {
                    // The key has no local replica, so the client must not cache it.
                    self.caches.later.entry(id).or_default().push((seq, Some(key)));
                }
            }
        }
        while self.caches.readers.len() > KEYS_MAX
            && let Some(key) = self.caches.readers.keys().next().cloned()
            && let Some(readers) = self.caches.take_readers(&key)
        {
            self.tell_readers(&key, readers, ctx);
        }
    }

    /// Handles a replica's change report. `None` means that any key may have changed.
    pub(super) fn on_changes(&mut self, changes: Option<Changes>, ctx: &mut Context<Self>) {
        let Some(Changes { events, has_more }) = changes else { return self.invalidate_all(ctx) };
        if self.info.channels.hear_key_events() {
            for event in events.iter().filter(|event| !event.name.is_empty()) {
                publications(event).iter().for_each(|message| self.deliver(message, true, ctx));
            }
        }
        if self.caches.clients.is_empty() {
            return;
        }
        for KeyEvent { key, .. } in &events {
            if let Some(readers) = self.caches.take_readers(key) {
                self.tell_readers(key, readers, ctx);
            }
        }
        self.broadcast(&events, ctx);
        if has_more {
            self.invalidate_all(ctx);
        }
    }

    fn tell_readers(
        &mut self,
        key: &Bytes,
        readers: BTreeMap<ConnectionId, Seq>,
        ctx: &mut Context<Self>,
    ) {
        for (id, seq) in readers {
            let Some(client) = self.clients.get(&id) else { continue };
            if !client.connection.is_answered(seq) {
                self.caches.later.entry(id).or_default().push((seq, Some(key.clone())));
            }
            self.invalidate(id, Some(std::slice::from_ref(key)), ctx);
        }
    }

    /// Notifies the clients that track key prefixes (BCAST).
    fn broadcast(&mut self, events: &[KeyEvent], ctx: &mut Context<Self>) {
        let clients: Vec<ConnectionId> = self.caches.clients.iter().copied().collect();
        for id in clients {
            let tracking =
                self.clients.get(&id).and_then(|c| c.connection.session().tracking.as_ref());
            let Some(prefixes) = tracking.and_then(|tracking| tracking.prefixes.clone()) else {
                continue;
            };
            for prefix in prefixes {
                let changed = events.iter().map(|event| &event.key);
                let changed: BTreeSet<&Bytes> =
                    changed.filter(|key| key.starts_with(&prefix)).collect();
                if !changed.is_empty() {
                    let changed: Vec<Bytes> = changed.into_iter().cloned().collect();
                    self.invalidate(id, Some(&changed), ctx);
                }
            }
        }
    }

    /// Invalidates all keys for all tracking clients.
    pub(super) fn invalidate_all(&mut self, ctx: &mut Context<Self>) {
        (self.caches.readers, self.caches.reader_count) = (BTreeMap::new(), 0);
        let clients: Vec<ConnectionId> = self.caches.clients.iter().copied().collect();
        for id in clients {
            let last = self.clients.get(&id).and_then(|client| client.connection.last_open());
            if let Some(last) = last {
                self.caches.later.entry(id).or_default().push((last, None));
            }
            self.invalidate(id, None, ctx);
        }
    }

    /// Invalidates all keys when a local group loses its leader, since other nodes may still change
    /// its data.
    pub(super) fn check_cut_off(&mut self, ctx: &mut Context<Self>) {
        let mut groups = self.info.levels.keys();
        let is_cut_off = groups.any(|group| !self.info.leaders.contains_key(group));
        if is_cut_off && !self.caches.is_cut_off && !self.caches.clients.is_empty() {
            self.invalidate_all(ctx);
        }
        self.caches.is_cut_off = is_cut_off;
    }

    /// Sends the invalidations that were deferred until after a reply.
    pub(super) fn send_deferred_invalidations(
        &mut self,
        id: ConnectionId,
        ctx: &mut Context<Self>,
    ) {
        if self.caches.later.is_empty() {
            return;
        }
        let Some(waiting) = self.caches.later.remove(&id) else { return };
        let Some(client) = self.clients.get(&id) else { return };
        let is_ready = |(seq, _): &(Seq, Option<Bytes>)| client.connection.is_answered(*seq);
        let (due, waiting): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_ready);
        if !waiting.is_empty() {
            self.caches.later.insert(id, waiting);
        }
        for (_, key) in &due {
            self.invalidate(id, key.as_ref().map(std::slice::from_ref), ctx);
        }
    }

    /// Sends a client an invalidation for these keys, or for all keys if `None`.
    fn invalidate(&mut self, id: ConnectionId, keys: Option<&[Bytes]>, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get(&id) else { return };
        let Some(tracking) = &client.connection.session().tracking else { return };
        let (target, redirect) = (tracking.redirect.map_or(id, ConnectionId), tracking.redirect);
        let Some(other) = self.clients.get(&target) else {
            let tracking = Tracking { is_redirect_broken: true, ..tracking.clone() };
            return self.on_broken_redirect(id, tracking, ctx);
        };
        let keys = match keys {
            Some(keys) => Value::Array(keys.iter().cloned().map(Value::Bulk).collect()),
            None => Value::Null,
        };
        let session = other.connection.session();
        let message = match session.protocol {
            Protocol::Resp3 => vec![Value::bulk("invalidate"), keys],
            Protocol::Resp2 if redirect.is_some() && !session.subscriptions.is_empty() => {
                vec![Value::bulk("message"), Value::bulk(CHANNEL), keys]
            }
            // This RESP2 connection cannot receive pushes.
            Protocol::Resp2 => return,
        };
        self.push_value(target, &Value::Push(message), ctx);
    }

    /// Handles a client whose redirect target has disconnected.
    fn on_broken_redirect(
        &mut self,
        id: ConnectionId,
        tracking: Tracking,
        ctx: &mut Context<Self>,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let gone = Value::count(tracking.redirect.unwrap_or_default());
        client.connection.track(Some(tracking));
        // A RESP2 client would mistake the push for a reply. It must use CLIENT TRACKINGINFO.
        if client.connection.session().protocol == Protocol::Resp3 {
            let broken = vec![Value::bulk("tracking-redir-broken"), gone];
            self.push_value(id, &Value::Push(broken), ctx);
        }
    }

    /// Encodes a message and pushes it to a client.
    pub(super) fn push_value(
        &mut self,
        id: ConnectionId,
        message: &Value,
        ctx: &mut Context<Self>,
    ) {
        let Some(client) = self.clients.get(&id) else { return };
        let mut bytes = BytesMut::new();
        resp::encode(message, client.connection.session().protocol, &mut bytes);
        self.push(id, &bytes, ctx);
    }
}

/// The two messages of a keyspace event.
fn publications(KeyEvent { database, key, name }: &KeyEvent) -> [Publication; 2] {
    let publication = |kind: &str, of: &[u8], message: Bytes| {
        let channel = format!("__key{kind}@{}__:", database.number()).into_bytes();
        Publication { channel: [&channel, of].concat().into(), message, is_of_shard: false }
    };
    [
        publication("space", key, Bytes::from_static(name.as_bytes())),
        publication("event", name.as_bytes(), key.clone()),
    ]
}
