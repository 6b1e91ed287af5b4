//! Fetches missing chosen values from other learners, and serves their fetches.

use std::collections::BTreeSet;

use quorate_acceptor::{Ballot, Entry, Membership, Message as ToAcceptor, Progress, Round, Slot};
use quorate_protocol::{
    NodeId, Out,
    log::{Event, Index, Position},
};

use crate::{
    config::Mode,
    core::{Learner, Outbound, TAUGHT_BYTES_MAX, TAUGHT_ENTRIES_MAX, Timer},
    messages::{Message, Notice},
};

impl Learner {
    /// Sets the fetch timer if slots are missing. A running timer is not reset: under load,
    /// constant progress would keep it from ever firing.
    pub(crate) fn want_fetch(&mut self, out: &mut Out<Self>) {
        if self.lacks() {
            if let Some(after) = self.fetches.arm(&self.timing) {
                out.set_timer(Timer::Fetch, after, after * 2);
            }
        } else {
            self.fetches.reset();
            self.fetches.disarm();
            out.cancel_timer(Timer::Fetch);
        }
    }

    pub(crate) fn fetch(&mut self, out: &mut Out<Self>) {
        self.fetches.disarm();
        if !self.lacks() {
            return;
        }
        // Ask the node that reported the slots as chosen first, then each machine in turn. All
        // known members may have been replaced. A chosen value is valid from any source, so the
        // machine's generation does not matter.
        let me = self.me.machine();
        let known = self.others().into_iter().chain(self.members.initial()).chain([self.claimed.1]);
        let others: BTreeSet<NodeId> =
            known.map(NodeId::machine).filter(|node| *node != me).collect();
        let others: Vec<NodeId> = others.into_iter().collect();
        let claimant = Some(self.claimed.1.machine()).filter(|node| *node != me);
        let Some(node) = self.fetches.target(claimant, &others) else { return };
        // A chosen slot may be unknown to all learners, since they lose their state on restart and
        // old votes do not show whether they were chosen. The slot must then be proposed again (PMS
        // 2.3). But if a node has forgotten the slot, it has it in a checkpoint. Wait for that
        // checkpoint as long as such a node replies.
        if self.fetches.count_attempt(self.me, &self.members, others.len()) {
            let from = self.reach();
            if from < self.chosen_below() {
                let before = self.members().filter(|_| self.known() == from);
                out.send(Outbound::Proposer(self.me, Notice::Missing { from, before }));
            } else if from < self.end() {
                out.send(Outbound::Proposer(self.me, Notice::Gap));
            }
        }
        let from = self.reach();
        let below = match self.is_newcomer() {
            true => Slot(u64::MAX),
            false => self.end(),
        };
        out.send(Outbound::Learner(node, Message::Learn { from, below }));
        self.want_fetch(out);
    }

    pub(crate) fn on_learn(&mut self, asker: NodeId, from: Slot, below: Slot, out: &mut Out<Self>) {
        let (mut entries, mut bytes) = (vec![], 0);
        // Refer the requester to the checkpoint if it covers a requested slot whose value is
        // missing here. The voters of that slot may be dead, so no leader may be able to recover
        // it. Check all covered slots: a newcomer cannot ask for later ones until it knows how the
        // log begins.
        let (saved, known) = (self.saved(), self.chosen().range(from..self.saved().max(from)));
        let is_whole = from >= saved || known.count() as u64 == saved.0 - from.0;
        let is_here = from < self.forgotten() || (self.chosen().contains_key(&from) && is_whole);
        let forgotten = if is_here { self.forgotten() } else { self.forgotten().max(self.saved()) };
        // Slots after a gap are useless to the requester until a checkpoint fills the gap.
        let below = if from < forgotten { from } else { below.max(from) };
        for (slot, value) in self.chosen().range(from..below) {
            bytes += value.as_ref().map_or(0, |proposal| proposal.command.len());
            let full = bytes > TAUGHT_BYTES_MAX || entries.len() == TAUGHT_ENTRIES_MAX;
            if full && !entries.is_empty() {
                break;
            }
            entries.push((*slot, value.clone()));
        }
        if self.mode == Mode::Instances && entries.is_empty() && from < self.forgotten() {
            out.alarm(format!(
                "{asker} asks for slot {from}, forgotten below {}",
                self.forgotten()
            ));
        }
        // Reply even with no entries, so the requester learns that this node lacks them too.
        let base = self.members.membership.as_ref().map(Membership::base);
        let before = base.filter(|base| from.0 <= base.index.0 + 1).cloned();
        out.send(Outbound::Learner(asker, Message::Taught { from, entries, forgotten, before }));
    }

    pub(crate) fn on_taught(
        &mut self,
        node: NodeId,
        from: Slot,
        (entries, forgotten, position): (Vec<Entry>, Slot, Option<Position>),
        out: &mut Out<Self>,
    ) {
        let before = self.reach();
        let had_begun = self.members.membership.is_some();
        let base = position.as_ref().map(|position| Slot(position.index.0 + 1));
        if let Some(position) = position {
            self.on_before(position, out);
        }
        self.record(&entries, out);
        self.decide(entries, out);
        // A node that restarted from a checkpoint may have the earlier values, but not their configurations. A newcomer needs
        // both, so it treats those slots as forgotten, and fetches the checkpoint.
        let is_unreachable = |base: &Slot| {
            self.members.membership.is_none() && self.next.is_some_and(|next| next < *base)
        };
        let forgotten = forgotten.max(base.filter(is_unreachable).unwrap_or_default());
        if self.mode == Mode::Log && forgotten > self.reach() {
            // All slots below `forgotten` are chosen and covered by that node's checkpoint.
            self.fetches.on_forgotten(node);
            let index = Index(forgotten.0 - 1);
            return out.send(Outbound::Log(Event::Behind { ask: node, index }));
        }
        let has_begun = self.members.membership.is_some() && !had_begun;
        if has_begun {
            let (below, known) = (self.below(), self.known_to_proposer());
            let decided = Notice::Decided { slots: vec![], below, known };
            out.send(Outbound::Proposer(self.me, decided));
        }
        if self.reach() == before && from == before && !has_begun {
            self.fetches.on_unknown(node);
        }
        if self.reach() > before {
            self.fetches.reset();
            // Fetch any remaining slots immediately.
            self.fetch(out);
        }
    }

    /// Hands the values that are new here to the local acceptor's journal.
    fn record(&self, taught: &[Entry], out: &mut Out<Self>) {
        let is_new = |(slot, _): &&Entry| !self.chosen().contains_key(slot);
        let entries: Vec<Entry> = taught.iter().filter(is_new).cloned().collect();
        if self.mode == Mode::Log && !entries.is_empty() {
            let (ballot, round, progress) = (Ballot::NONE, Round(0), Progress::default());
            out.send(Outbound::Acceptor(ToAcceptor::Accept { ballot, round, entries, progress }));
        }
    }

    pub(crate) fn teach(&mut self, node: NodeId, slots: Vec<Slot>, out: &mut Out<Self>) {
        let known = slots
            .into_iter()
            .filter_map(|slot| self.chosen().get(&slot).map(|value| (slot, value.clone())));
        let entries: Vec<Entry> = known.collect();
        if !entries.is_empty() {
            let from = entries[0].0;
            let (forgotten, before) = (self.forgotten(), None);
            out.send(Outbound::Learner(node, Message::Taught { from, entries, forgotten, before }));
        }
    }
}
