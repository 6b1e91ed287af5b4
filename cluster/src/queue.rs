//! The send queue of a link.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    sync::Arc,
};

use quorate_protocol::{NodeId, Protocol};
use quorate_runtime::Envelope;
use tokio::sync::Notify;

use crate::{
    bounds::Bounds,
    counters::{DropReason, PeerCounters, Tally},
    frame::{self, ENVELOPE_OVERHEAD},
    messages::Peer,
};

/// Size limit of one write. A single envelope may exceed it.
pub(crate) const WRITE_BYTES_MAX: usize = 1 << 20;

/// The send queue and dial state of one link.
pub(crate) struct Queue {
    pub(crate) peer: NodeId,
    /// Hosts and ports, tried in turn and resolved on every dial.
    addresses: RefCell<Vec<String>>,
    /// Number of switches to the next address.
    turns: Cell<usize>,
    /// Whether the peer was removed. A removed peer must connect first.
    pub(crate) removed: Cell<bool>,
    /// Dial now: the peer has just connected, or has a new address.
    pub(crate) kick: Notify,
    pub(crate) filled: Notify,
    /// The address that was last dialled.
    dialled: RefCell<String>,
    /// Whether the link must close and reconnect.
    pub(crate) hang_up: Cell<bool>,
    /// Whether the link must get another connection, without losing an envelope.
    pub(crate) renew: Cell<bool>,
    /// Whether the link must send this node's clocks.
    pub(crate) sends_clocks: Cell<bool>,
    /// The uptime that the peer has last sent, in milliseconds, and when it arrived.
    pub(crate) peer_uptime: Cell<Option<(u64, tokio::time::Instant)>>,
    counters: Arc<PeerCounters>,
    bounds: Bounds,
    state: RefCell<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The negotiated protocol, while the link is up.
    linked: Option<Protocol>,
    urgent: VecDeque<Envelope>,
    others: VecDeque<Envelope>,
    /// Encoded size of the queued envelopes.
    bytes: usize,
    /// Cached counters for the few message kinds sent so far.
    tallies: Vec<(&'static str, Arc<Tally>)>,
}

impl State {
    pub(crate) fn len(&self) -> usize {
        self.urgent.len() + self.others.len()
    }

    pub(crate) fn push(&mut self, envelope: Envelope) {
        self.bytes += ENVELOPE_OVERHEAD + envelope.body.len();
        let queue = if envelope.urgent { &mut self.urgent } else { &mut self.others };
        queue.push_back(envelope);
    }

    /// Pops the next envelope. `urgent` selects the preferred queue.
    pub(crate) fn pop(&mut self, urgent: bool) -> Option<Envelope> {
        let envelope = match urgent {
            true => self.urgent.pop_front().or_else(|| self.others.pop_front())?,
            false => self.others.pop_front().or_else(|| self.urgent.pop_front())?,
        };
        self.bytes -= ENVELOPE_OVERHEAD + envelope.body.len();
        Some(envelope)
    }

    pub(crate) fn tally(&mut self, kind: &'static str, counters: &PeerCounters) -> &Tally {
        let known = self.tallies.iter().position(|(known, _)| *known == kind);
        let at = known.unwrap_or_else(|| {
            self.tallies.push((kind, counters.sent_of(kind)));
            self.tallies.len() - 1
        });
        &self.tallies[at].1
    }

    /// Drops all but the newest few envelopes while the link is down.
    pub(crate) fn trim(&mut self, bounds: &Bounds, counters: &PeerCounters) {
        while self.len() > bounds.unlinked_envelopes_max || self.bytes > bounds.unlinked_bytes_max {
            self.pop(false);
            counters.drop_one(DropReason::Unlinked);
        }
    }
}

impl Queue {
    pub(crate) fn new(peer: &Peer, bounds: Bounds, counters: Arc<PeerCounters>) -> Self {
        let (kick, filled, state) = (Notify::new(), Notify::new(), RefCell::default());
        counters.set_queued_bytes(0);
        counters.set_protocol(None);
        let (addresses, removed) = (RefCell::new(peer.addresses.clone()), Cell::new(peer.removed));
        let turns = Cell::new(0);
        let (dialled, hang_up, renew, sends_clocks, peer_uptime) = Default::default();
        Queue {
            peer: peer.node,
            dialled,
            hang_up,
            renew,
            sends_clocks,
            peer_uptime,
            addresses,
            turns,
            removed,
            kick,
            filled,
            counters,
            bounds,
            state,
        }
    }

    /// Updates the peer's addresses for the next dial.
    pub(crate) fn set(&self, peer: &Peer) {
        let moved = *self.addresses.borrow() != peer.addresses;
        if moved {
            self.addresses.borrow_mut().clone_from(&peer.addresses);
            self.turns.set(0);
        }
        if self.removed.replace(peer.removed) && !peer.removed || moved {
            self.kick.notify_one();
        }
    }

    /// Returns the address to try next.
    pub(crate) fn address(&self) -> String {
        let addresses = self.addresses.borrow();
        addresses.get(self.turns.get() % addresses.len().max(1)).cloned().unwrap_or_default()
    }

    /// Records and returns the address to dial now.
    pub(crate) fn dial(&self) -> String {
        self.hang_up.set(false);
        self.renew.set(false);
        self.dialled.replace(self.address());
        self.address()
    }

    /// Wakes the link, and has it send this node's clocks.
    pub(crate) fn want_clock_reading(&self) {
        self.sends_clocks.set(true);
        self.filled.notify_one();
    }

    pub(crate) fn is_linked(&self) -> bool {
        self.state.borrow().linked.is_some()
    }

    /// Reconnects to the newest address if the link uses an older one. Called when a different
    /// process connects as the peer.
    pub(crate) fn try_newest_address(&self) {
        if self.addresses.borrow().first().is_some_and(|newest| *newest != *self.dialled.borrow()) {
            self.turns.set(0);
            self.hang_up.set(true);
            self.filled.notify_one();
        }
    }

    /// The address that was last dialled.
    pub(crate) fn dialled(&self) -> String {
        self.dialled.borrow().clone()
    }

    /// Switches to the next address after a failed dial, unless a new one has come meanwhile.
    pub(crate) fn turn(&self) {
        if self.dialled() == self.address() {
            self.turns.set(self.turns.get().wrapping_add(1));
        }
    }

    /// Enqueues an envelope if there is room.
    pub(crate) fn push(&self, envelope: Envelope) {
        let length = frame::envelope_length(&envelope);
        if length > self.bounds.frame_bytes_max {
            let (kind, to, most) = (envelope.kind, envelope.to, self.bounds.frame_bytes_max);
            tracing::error!(kind, %to, length, most, "message dropped: it exceeds the maximum frame size");
            return self.counters.drop_one(DropReason::TooLong);
        }
        let bytes = ENVELOPE_OVERHEAD + envelope.body.len();
        let state = &mut *self.state.borrow_mut();
        if state.linked.is_some()
            && (state.len() >= self.bounds.link_envelopes_max
                || state.bytes + bytes > self.bounds.link_bytes_max)
        {
            return self.counters.drop_one(DropReason::Full);
        }
        state.push(envelope);
        if state.linked.is_none() {
            state.trim(&self.bounds, &self.counters);
        } else if state.len() == 1 {
            self.filled.notify_one();
        }
        self.counters.set_queued_bytes(state.bytes);
    }

    pub(crate) fn set_linked(&self, linked: Option<Protocol>) {
        let state = &mut *self.state.borrow_mut();
        state.linked = linked;
        self.counters.set_protocol(linked);
        if linked.is_none() {
            state.trim(&self.bounds, &self.counters);
            self.counters.set_queued_bytes(state.bytes);
        }
    }

    /// Encodes queued envelopes into `out`, up to the size of one write.
    pub(crate) fn drain(&self, out: &mut Vec<u8>) {
        let state = &mut *self.state.borrow_mut();
        out.reserve(state.bytes.min(WRITE_BYTES_MAX));
        // Urgent envelopes have priority in only half of each write, so the others cannot starve.
        while out.len() < WRITE_BYTES_MAX
            && let Some(envelope) = state.pop(out.len() < WRITE_BYTES_MAX / 2)
        {
            // The sender retries, and by then the other node may be upgraded.
            if state.linked.is_some_and(|spoken| envelope.protocol > spoken) {
                self.counters.drop_one(DropReason::TooNew);
                continue;
            }
            let before = out.len();
            frame::encode_envelope(&envelope, out);
            state.tally(envelope.kind, &self.counters).add(out.len() - before);
        }
        self.counters.set_queued_bytes(state.bytes);
    }
}
