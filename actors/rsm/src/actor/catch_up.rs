//! Closes the gap between a checkpoint that took long to load and the engine's log (RSM-10).
//!
//! ```text
//!   engine          rsm                rsm of a peer with values on disk
//!     |              | <- Spooled ------ |   each second, while it serves a checkpoint or has a lease
//!     |              | -- KeepSpool ---> |   each second, while this one loads or lags
//!     | -- Behind -> | -- AskSpool ----> |   instead of a further checkpoint
//!     |              | <- Segment ------ |   up to the end of the spool
//!     | <- Forget, Subscribe                 after a checkpoint of its own
//! ```

use std::{fmt, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_protocol::{
    Class, Name, NodeId, Role, WireMessage, decode,
    log::{Chosen, Index},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Context, DecodeError, Inbox, Link, Mailbox, Transport};
use serde::{Deserialize, Serialize};

use super::{
    RsmActor,
    log_bound::Loading,
    mailbox::Message,
    spool::{LEASE, Phase},
};
use crate::{core::Timer, credit::LOW, machine::ReplicatedMachine};

/// The spool has at most this many times the state, or this many times the usual log.
const STATES_MAX: u64 = 2;
const LOGS_MAX: u64 = 16;

/// A message between the rsms of a group.
#[derive(Serialize, Deserialize)]
pub(super) enum PeerMessage {
    Spooled(Range<Index>),
    KeepSpool {
        from: Index,
        phase: Phase,
    },
    /// The answer is `Segment`, or else `Spooled`.
    AskSpool {
        from: Index,
    },
    Segment {
        entries: Bytes,
        is_last: bool,
    },
}

quorate_protocol::kinds!(PeerMessage { Spooled, KeepSpool, AskSpool, Segment });

impl WireMessage for PeerMessage {
    fn class(&self) -> Class {
        match self {
            PeerMessage::Spooled(_) | PeerMessage::Segment { .. } => Class::Answer,
            _ => Class::Request,
        }
    }

    /// A lease must not lapse behind large entries.
    fn is_urgent(&self) -> bool {
        !matches!(self, PeerMessage::Segment { .. })
    }
}

impl fmt::Display for PeerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerMessage::Spooled(Range { start, end }) => write!(f, "Spooled {start}..{end}"),
            PeerMessage::KeepSpool { from, phase } => write!(f, "KeepSpool {from} {phase:?}"),
            PeerMessage::AskSpool { from } => write!(f, "AskSpool {from}"),
            PeerMessage::Segment { entries, .. } => write!(f, "Segment bytes={}", entries.len()),
        }
    }
}

/// A peer's node, and its message.
pub struct FromPeer(pub(super) NodeId, pub(super) PeerMessage);

struct PeerInbox<M: ReplicatedMachine>(Mailbox<Message<M>>);

impl<M: ReplicatedMachine> Inbox for PeerInbox<M> {
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError> {
        let message = decode(body).map_err(|error| DecodeError(error.to_string()))?;
        self.0.send(from, Message::Peer(FromPeer(from.node.machine(), message)));
        Ok(())
    }
}

impl<M: ReplicatedMachine> RsmActor<M> {
    /// Returns the inbox for the messages of the group's other replicas.
    pub fn inbox(mailbox: Mailbox<Message<M>>) -> Arc<dyn Inbox> {
        Arc::new(PeerInbox(mailbox))
    }
}

/// The rsms of the other nodes.
pub(super) struct Peers {
    link: Link<PeerMessage>,
    /// The group's machines at the start. The present ones are known only once a checkpoint is loaded.
    initial: Vec<NodeId>,
}

impl<M: ReplicatedMachine> RsmActor<M> {
    /// Lets the replica exchange old entries with the others of its group, which began on `machines`.
    #[must_use]
    pub fn with_peers(mut self, transport: Arc<dyn Transport>, machines: Vec<NodeId>) -> Self {
        let link = Link::new(self.shell.ports.me.group, Role::Rsm, transport);
        self.peers = Some(Peers { link, initial: machines });
        self
    }

    fn tell(&self, nodes: impl IntoIterator<Item = NodeId>, message: &PeerMessage) {
        let (Some(peers), me) = (&self.peers, self.shell.ports.me) else { return };
        for node in nodes.into_iter().map(NodeId::machine).filter(|it| *it != me.node.machine()) {
            peers.link.send(me, node, message);
        }
    }

    fn has_spool(&self) -> bool {
        self.shell.ports.cold.is_some()
            && self.driver.core().level().is_served()
            && !is_planted(Bug::LogNotSpooled)
    }

    fn spool_bytes_max(&self) -> u64 {
        let logs = self.shell.ports.log_bytes_max().saturating_mul(LOGS_MAX);
        match self.driver.core().is_full() {
            true => 0,
            false => logs.max(STATES_MAX * self.shell.checkpoints.state_bytes()),
        }
    }

    pub(super) fn add_to_spool(&mut self, entries: &[Chosen]) {
        if let Some(tier) = self.shell.ports.cold.as_ref().filter(|_| self.has_spool()) {
            let bytes = self.shell.ports.slice_bytes();
            self.spool.record((entries, self.driver.core().position()), bytes, tier);
        }
    }

    pub(super) fn trim_spool(&mut self, now: Duration) {
        let (saved, bytes_max) = (self.shell.checkpoints.last().index, self.spool_bytes_max());
        if self.spool.trim(saved, bytes_max, now) {
            self.shell.ports.cold.iter().for_each(|tier| tier.shrink_pages());
        }
        self.spool.adjust_credit(bytes_max, now);
    }

    /// Notes whether others fetch checkpoints from this node. They will need the entries that follow.
    pub(super) fn on_served(&mut self, is_fetched: bool, now: Duration) {
        let has_spool = self.has_spool();
        self.shell.checkpoints.set_fetched(is_fetched && !has_spool, now);
        self.spool.set_fetched(is_fetched && has_spool);
        self.announce_spool();
    }

    fn announce_spool(&self) {
        if self.spool.is_needed() {
            let members = self.driver.core().position().configuration.members();
            self.tell(members, &PeerMessage::Spooled(self.spool.indexes()));
        }
    }

    /// Repeats what would else lapse.
    pub(super) fn remind_peers(&mut self, ctx: &Context<Self>) {
        self.trim_spool(ctx.uptime());
        self.announce_spool();
        // Peers cannot know that a restart takes long, and those without a spool never ask.
        if let Some(peers) = self.peers.as_ref().filter(|_| self.shell.ports.cold.is_some())
            && self.loader.reading().is_some()
        {
            self.tell(peers.initial.iter().copied(), &self.lease_request(ctx));
        }
    }

    /// Whether the state has entries from a spool that the engine has not been told of.
    pub(super) fn is_ahead_of_engine(&self) -> bool {
        self.replaying.went_beyond(self.shell.checkpoints.last().index)
    }

    fn lease_request(&self, ctx: &Context<Self>) -> PeerMessage {
        let next = self.driver.core().next();
        let (from, phase) = match self.loader.reading() {
            Some(index) => (index.next(), Phase::Loading),
            None if self.is_ahead_of_engine() && !self.cannot_save(ctx) => (next, Phase::Replaying),
            None => (next, Phase::Waiting),
        };
        PeerMessage::KeepSpool { from, phase }
    }

    /// Whether the disk is full, or as good as stuck.
    fn cannot_save(&self, ctx: &Context<Self>) -> bool {
        ctx.timer_is_set(&Timer::Save) || self.shell.checkpoints.is_slow(ctx.uptime())
    }

    fn grant_lease(&mut self, node: NodeId, from: Index, phase: Phase, now: Duration) {
        if self.has_spool() {
            self.spool.lease(node, from, phase, now);
        }
        // After a replay, the engine's log has to outlast that replica's checkpoint. Memory for that is the last resort.
        if !self.has_spool()
            || phase == Phase::Replaying && self.spool.credit().is_some_and(|credit| credit <= LOW)
        {
            self.shell.checkpoints.keep_log_until(now + LEASE);
        }
    }

    pub(super) fn on_peer(&mut self, FromPeer(node, message): FromPeer, ctx: &mut Context<Self>) {
        let now = ctx.uptime();
        match message {
            PeerMessage::Spooled(indexes) => {
                let lags = self.replaying.learn(node, indexes, now) > self.driver.core().next();
                if lags || self.loader.loading() != Loading::No || self.is_ahead_of_engine() {
                    self.tell([node], &self.lease_request(ctx));
                }
            }
            PeerMessage::KeepSpool { from, phase } => self.grant_lease(node, from, phase, now),
            PeerMessage::AskSpool { from } => {
                self.grant_lease(node, from, Phase::Replaying, now);
                self.serve_segment(node, from);
            }
            PeerMessage::Segment { entries, is_last } => {
                let event = decode(&entries)
                    .ok()
                    .and_then(|it| self.replaying.receive(node, it, is_last, now));
                if let Some(event) = event.and_then(|event| self.hold(event)) {
                    self.on_engine(event, ctx);
                }
            }
        }
        self.watch_files(ctx);
    }

    fn serve_segment(&self, node: NodeId, from: Index) {
        let (Some((content, is_last)), Some(peers), Some(tier)) =
            (self.spool.get(from), &self.peers, &self.shell.ports.cold)
        else {
            return self.tell([node], &PeerMessage::Spooled(self.spool.indexes()));
        };
        let (link, me) = (peers.link.clone(), self.shell.ports.me);
        let send =
            move || link.send(me, node, &PeerMessage::Segment { entries: content.read(), is_last });
        tier.serve(me, send);
    }

    /// Asks for the next segment if the replica is behind and has memory for it. At the end, saves the state for the engine.
    pub(super) fn replay(&mut self, ctx: &Context<Self>) {
        if self.backlog.is_some() || self.loader.reading().is_some() {
            return self.replaying.stop();
        }
        if !self.held.is_empty() {
            return;
        }
        let (ports, now) = (&self.shell.ports, ctx.uptime());
        let source = self.replaying.source(self.driver.core().next(), now);
        self.loader.set_spooled(source.is_some(), ports);
        let is_behind = self.loader.is_behind() || self.replaying.has_more();
        match source.filter(|_| is_behind) {
            _ if ctx.timer_is_set(&Timer::Save) => {}
            Some((node, from)) => {
                if !self.shell.checkpoints.is_outrun(ports) && self.replaying.ask(from, now) {
                    self.tell([node], &PeerMessage::AskSpool { from });
                }
            }
            None => {
                self.replaying.stop();
                if self.is_ahead_of_engine() {
                    self.save(ctx);
                    self.shell.checkpoints.hurry(&self.shell.ports);
                }
            }
        }
    }
}
