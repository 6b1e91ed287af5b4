//! Reports changes of keys to subscribers, caching clients and other nodes.

use std::time::Duration;

use bytes::Bytes;
use quorate_kvserver::{Changes, KeyEvent};
use quorate_protocol::{GroupId, NodeId};
use quorate_runtime::Context;

use crate::{
    ConnectionId, Message, Publication,
    actor::{
        Gateway,
        caches::{Invalidation, publications},
    },
};

/// The maximum number of events in one message to another node.
const RELAYED_EVENTS_MAX: usize = 128;

/// A new listener stops waiting for a silent node at the first poll after this time.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

impl Gateway {
    /// Enables the replicas' change reports if any client needs them. Call it periodically, because
    /// a restarted replica loses the setting.
    pub(in crate::actor) fn listen_to_changes(&mut self, ctx: &Context<Self>) {
        let is_relaying = self.remote_listeners.expire(self.info.now_us);
        if let Some(wants) = self.caches.listen(&self.clients, &mut self.info, is_relaying) {
            self.config.changes.send(ctx.name(), wants);
        }
        // Redirected clients subscribe at each group's leader themselves.
        let listens = self.caches.clients() > 0 || self.info.channels.hear_key_events();
        if listens && !self.info.redirects() && self.info.topology.has_groups_elsewhere() {
            self.config.others.send(ctx.name(), (None, Message::Listening(ctx.name().node)));
        }
    }

    /// Holds back the reply to a new listener until other nodes relay their changes. Otherwise it could miss a change
    /// that follows the reply.
    pub(in crate::actor) fn await_relays(&mut self, id: ConnectionId, ctx: &Context<Self>) {
        if !self.has_relays() {
            self.clients.hold(id, ctx.now() + RELAY_TIMEOUT);
        }
    }

    /// Replies to the new listeners that need not wait any longer.
    pub(in crate::actor) fn confirm_listeners(&mut self, ctx: &mut Context<Self>) {
        let (has_relays, now) = (self.has_relays(), ctx.now());
        for id in self.clients.release(|deadline| has_relays || deadline <= now) {
            self.advance(id, ctx);
        }
    }

    /// Whether all expected confirmations have arrived. Nodes of older versions send none.
    fn has_relays(&self) -> bool {
        self.info.redirects()
            || self.info.replicas.may_lack_one_store()
            || self.info.topology.relays().all(|node| self.caches.feeds.has_node(node))
    }

    pub(in crate::actor) fn on_listening(&mut self, node: NodeId, ctx: &Context<Self>) {
        let was_relaying = self.remote_listeners.expire(self.info.now_us);
        let followed = self.info.followed();
        let feed =
            self.remote_listeners.add(node, followed, (&self.info.topology, self.info.now_us));
        // The other node's clients may cache keys as soon as it has the report.
        if !was_relaying {
            self.listen_to_changes(ctx);
        }
        self.send_to_node(node, Message::Relaying(feed), ctx);
    }

    /// Handles the change report of a group's replica. `None` means that any key may have changed.
    pub(in crate::actor) fn on_changes(
        &mut self,
        group: GroupId,
        changes: Option<Changes>,
        ctx: &mut Context<Self>,
    ) {
        let Changes { events, has_more } =
            changes.unwrap_or(Changes { events: vec![], has_more: true });
        let named = |events: &[KeyEvent]| -> Vec<Publication> {
            events.iter().filter(|event| !event.name.is_empty()).flat_map(publications).collect()
        };
        let keys = |events: &[KeyEvent]| -> Vec<Bytes> {
            events.iter().map(|event| event.key.clone()).collect()
        };
        let messages = events.len().div_ceil(RELAYED_EVENTS_MAX) as u64 + u64::from(has_more);
        for node in self.remote_listeners.count(group, messages, &self.info.topology) {
            let parts = events.chunks(RELAYED_EVENTS_MAX).map(|events| (events, false));
            for (events, has_more) in parts.chain(has_more.then_some((&[][..], true))) {
                let message =
                    Message::Relayed { publications: named(events), keys: keys(events), has_more };
                self.send_to_node(node, message, ctx);
            }
        }
        // While a replica joins or leaves this node, another node relays the group's events.
        let hears = self.info.channels.hear_key_events() && !self.info.topology.is_elsewhere(group);
        let publications = if hears { named(&events) } else { vec![] };
        let keys = if self.caches.clients() > 0 { keys(&events) } else { vec![] };
        self.notify(&publications, &keys, has_more, ctx);
    }

    /// Tells this node's subscribers and caching clients of changes.
    pub(in crate::actor) fn notify(
        &mut self,
        publications: &[Publication],
        keys: &[Bytes],
        has_more: bool,
        ctx: &mut Context<Self>,
    ) {
        publications.iter().for_each(|message| self.deliver(message, true, ctx));
        if self.caches.clients() == 0 {
            return;
        }
        for key in keys {
            let invalidations = self.caches.on_change(key, &self.clients);
            self.invalidate(invalidations, ctx);
        }
        for id in self.caches.trackers() {
            self.invalidate(Invalidation::of_prefixes(id, keys, &self.clients), ctx);
        }
        if has_more {
            self.invalidate_all(ctx);
        }
    }

    pub(in crate::actor) fn invalidate_all(&mut self, ctx: &mut Context<Self>) {
        let invalidations = self.caches.invalidate_all(&self.clients);
        self.invalidate(invalidations, ctx);
    }

    pub(in crate::actor) fn invalidate(
        &mut self,
        invalidations: Vec<Invalidation>,
        ctx: &mut Context<Self>,
    ) {
        for invalidation in invalidations {
            if let Some(push) = invalidation.into_push(&mut self.clients) {
                self.pushes.push_value(push, &mut self.clients);
                self.write_pushes_soon(ctx);
            }
        }
    }
}
