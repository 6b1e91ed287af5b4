//! Reports changes of keys to subscribers, caching clients and other nodes.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use quorate_kvserver::{Changes, HashSlot, KeyEvent, Mark, Tracker};
use quorate_protocol::{GroupId, NodeId};
use quorate_runtime::Context;

use crate::{
    ConnectionId, Message, Publication, Seq,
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
        let listens = self.caches.clients() > 0 || self.info.hears_key_events();
        if !listens {
            // They are not renewed. The next listener must neither trust them nor hear of their end.
            self.caches.feeds = Default::default();
        } else if !self.info.redirects() && self.info.topology.has_groups_elsewhere() {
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

    /// Whether all expected confirmations have arrived.
    fn has_relays(&self) -> bool {
        self.info.redirects()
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
        let runs = runs(&events);
        let named = |events: &[KeyEvent]| -> Vec<Publication> {
            events.iter().filter(|event| !event.name.is_empty()).flat_map(publications).collect()
        };
        let keys = |events: &[KeyEvent]| -> Vec<Bytes> {
            events.iter().map(|event| event.key.clone()).collect()
        };
        let messages = runs.len() as u64 + u64::from(has_more);
        for node in self.remote_listeners.count(group, messages, &self.info.topology) {
            let parts = runs.iter().map(|(mark, events)| (*mark, *events, false));
            for (mark, events, has_more) in parts.chain(has_more.then_some((None, &[][..], true))) {
                let (publications, keys) = (named(events), keys(events));
                self.send_to_node(
                    node,
                    Message::Relayed { publications, keys, has_more, mark },
                    ctx,
                );
            }
        }
        // While a replica joins or leaves this node, another node relays the group's events.
        let hears = self.info.hears_key_events() && !self.info.topology.is_elsewhere(group);
        // As in Redis, a client that tracks prefixes gets the keys of many commands together.
        for run in runs.chunk_by(|one, next| one.0 == next.0) {
            let events = || run.iter().map(|(_, events)| *events);
            let publications = Vec::from_iter(events().filter(|_| hears).flat_map(named));
            let keys =
                Vec::from_iter(events().filter(|_| self.caches.clients() > 0).flat_map(keys));
            self.notify(run[0].0, &publications, &keys, ctx);
        }
        if has_more {
            self.invalidate_all(ctx);
        }
    }

    /// Handles the changes of a group that has no replica here.
    pub(in crate::actor) fn on_relayed(
        &mut self,
        (publications, keys): (&[Publication], &[Bytes]),
        (has_more, mark): (bool, Option<Mark>),
        ctx: &mut Context<Self>,
    ) {
        self.notify(mark, publications, keys, ctx);
        if has_more {
            self.invalidate_all(ctx);
        }
    }

    /// Tells this node's subscribers and caching clients of changes.
    fn notify(
        &mut self,
        mark: Option<Mark>,
        publications: &[Publication],
        keys: &[Bytes],
        ctx: &mut Context<Self>,
    ) {
        publications.iter().for_each(|message| self.deliver(message, true, ctx));
        if self.caches.clients() == 0 {
            return;
        }
        let author = match mark {
            Some(Mark::Moved(first, last)) => {
                let families = self.info.topology.families.clone();
                return self.invalidate_moved(
                    |key| (first..=last).contains(&HashSlot::among(&families, key).number()),
                    ctx,
                );
            }
            Some(Mark::By(Some(it))) if Some(it.owner) == self.info.owner() => {
                Some((ConnectionId(it.client), Seq(it.seq)))
            }
            _ => None,
        };
        for key in keys {
            let invalidations = self.caches.on_change(key, author, &self.clients);
            self.invalidate(invalidations, ctx);
        }
        for id in
            self.caches.trackers().into_iter().filter(|id| author.is_none_or(|it| it.0 != *id))
        {
            self.invalidate(Invalidation::of_prefixes(id, keys, &self.clients), ctx);
        }
    }

    /// Invalidates the keys that have another group now.
    pub(in crate::actor) fn invalidate_moved(
        &mut self,
        has_moved: impl Fn(&Bytes) -> bool,
        ctx: &mut Context<Self>,
    ) {
        let mut invalidations = self.caches.invalidate_some(has_moved, &self.clients);
        let mut groups = self.info.topology.configuration().groups.keys();
        if !groups.all(|group| self.caches.follows(*group, &self.info)) {
            invalidations.extend(self.caches.invalidate_prefixes(&self.clients));
        }
        self.invalidate(invalidations, ctx);
    }

    /// Invalidates all keys although none may have changed. That costs clients their caches, so the log says why.
    pub(in crate::actor) fn doubt_caches(&mut self, why: &str, ctx: &mut Context<Self>) {
        if self.caches.clients() > 0 {
            tracing::info!(why, "clients are told to empty their caches");
        }
        self.invalidate_all(ctx);
    }

    fn invalidate_all(&mut self, ctx: &mut Context<Self>) {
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

/// Divides events into those of one message to another node, each with the mark that applies to them.
fn runs(events: &[KeyEvent]) -> Vec<(Option<Mark>, &[KeyEvent])> {
    let (mut runs, mut author) = (vec![], None);
    for part in events.split_inclusive(|event| Mark::of(event).is_some()) {
        let mark = part.last().and_then(Mark::of);
        let events = &part[..part.len() - usize::from(mark.is_some())];
        runs.extend(events.chunks(RELAYED_EVENTS_MAX).map(|events| (author, events)));
        match mark {
            Some(Mark::By(next)) => author = mark.filter(|_| next.is_some()),
            Some(Mark::Moved(..)) => runs.push((mark, &[])),
            None => {}
        }
    }
    credit_scripts(runs)
}

/// Leaves a change that its author is to hear of without an author, unless the same request changes the key again.
fn credit_scripts(runs: Vec<(Option<Mark>, &[KeyEvent])>) -> Vec<(Option<Mark>, &[KeyEvent])> {
    if !runs.iter().any(|run| matches!(run.0, Some(Mark::By(Some(it))) if it.hears)) {
        return runs;
    }
    let (mut credited, mut later) = (vec![], BTreeSet::new());
    for (mark, events) in runs.into_iter().rev() {
        let Some(Mark::By(Some(Tracker { owner, client, seq, hears }))) = mark else {
            credited.push((mark, events));
            continue;
        };
        if !hears {
            later.extend(events.iter().map(|event| (owner, client, seq, &event.key)));
        }
        let is_own = |event: &KeyEvent| later.contains(&(owner, client, seq, &event.key));
        let parts = events.chunk_by(|one, next| is_own(one) == is_own(next)).rev();
        credited.extend(parts.map(|part| (mark.filter(|_| is_own(&part[0])), part)));
    }
    credited.reverse();
    credited
}
