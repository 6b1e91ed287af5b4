//! The slots that a leader's configuration covers: how the leader fills them, and when its
//! leadership ends.

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{ALPHA, Round, Slot, configuration_proposal, foreseen, ruler};
use quorate_learner::Mode;
use quorate_protocol::{
    Change, Configuration, NodeId, Out,
    log::{Position, ProposalId},
};

use crate::{config::Config, leader::Leader, messages::PendingProposal, outputs::ProposerCore};

/// A leader's status after a membership update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeadStatus {
    /// The leader continues.
    Active,
    /// All slots of the leader's configuration are chosen.
    Finished,
    /// A slot beyond the leader's last proposal is chosen.
    Overtaken,
}

/// The slots known to belong to one configuration.
#[derive(Clone, Debug)]
pub(crate) struct ConfigurationWindow {
    /// The first slot not yet checked for a configuration entry.
    known: Slot,
    /// The first slot known to belong to the next configuration.
    until: Option<Slot>,
    /// The newest configuration that is known.
    newest: Configuration,
    /// Slots at or after `known` with a configuration entry that phase 1 found or this leader
    /// proposed.
    config_slots: BTreeSet<Slot>,
    /// The number of configurations that this leader has proposed.
    changes: u64,
}

impl ConfigurationWindow {
    /// Starts from the configuration of phase 1, and the slots in which phase 1 found configurations.
    pub(crate) fn new(newest: Configuration, config_slots: BTreeSet<Slot>) -> Self {
        ConfigurationWindow { known: Slot(0), until: None, newest, config_slots, changes: 0 }
    }

    /// The first slot known to belong to the next configuration.
    pub(crate) fn until(&self) -> Option<Slot> {
        self.until
    }

    /// The first slot with an unknown configuration. Nothing may be proposed for it.
    fn limit(&self) -> Slot {
        let foreseen = Slot(self.known.0.saturating_add(ALPHA));
        self.until.map_or(foreseen, |until| foreseen.min(until))
    }

    /// Records that all slots below `known` are learned. Returns `false` if they already were.
    fn advance(&mut self, known: Slot) -> bool {
        let is_news = known > self.known;
        if is_news {
            self.known = known;
            self.config_slots = self.config_slots.split_off(&known);
        }
        is_news
    }

    /// Returns the configuration that `change` produces, and its sequence number under this leader.
    /// Assumes that no unknown configuration exists.
    fn change(&mut self, change: &Change) -> Option<(Configuration, u64)> {
        let next = self.newest.after(change).ok()?;
        self.changes += 1;
        Some((next, self.changes))
    }
}

/// A proposal, a read barrier or both, and the node that forwarded them.
pub(crate) type ForwardedRequests = (NodeId, Vec<PendingProposal>, Option<ProposalId>);

impl Leader {
    /// Handles a position from the local learner. Ignores older positions: reports from before a
    /// learner restart remain valid.
    pub(crate) fn on_members(
        &mut self,
        position: &Position,
        down: &BTreeSet<NodeId>,
    ) -> LeadStatus {
        let known = Slot(position.index.0 + 1);
        if known < self.window.known {
            return LeadStatus::Active;
        }
        let at = known.max(self.first);
        let (configuration, until) = ruler(position, at);
        // Later slots have no known configuration, and get no proposal until they have one.
        if at < foreseen(position) && configuration.voters != self.voters {
            return LeadStatus::Finished;
        }
        self.window.until = until;
        let former = std::mem::replace(&mut self.window.newest, position.configuration.clone());
        let members = self.window.newest.members();
        // The removal of a learner does not end this ballot.
        for learner in former.learners.difference(&members).filter(|n| !self.voters.contains(n)) {
            self.peers.retire(*learner);
        }
        // Include new members, which need the log before they can vote.
        self.add_peers(members, down);
        self.on_below(known)
    }

    /// Handles the local learner's report that all slots below `known` are learned and hold no new
    /// configuration.
    pub(crate) fn on_below(&mut self, known: Slot) -> LeadStatus {
        if self.mode == Mode::Instances || !self.window.advance(known) {
            return LeadStatus::Active;
        }
        if known > self.next_slot {
            // A higher ballot chose the slot: phase 1 would have found votes from a lower one.
            return LeadStatus::Overtaken;
        }
        self.recovered_values.skip_to(known);
        // Reads wait for these slots, and no round of this ballot will mark them as chosen.
        self.below = self.below.max(known);
        LeadStatus::Active
    }

    /// Returns the first slot not known to belong to this configuration. The leader must not
    /// propose at or after it.
    pub(crate) fn limit(&self) -> Slot {
        match self.mode {
            Mode::Instances => Slot(u64::MAX),
            Mode::Log => self.window.limit(),
        }
    }

    /// Whether no next configuration is known.
    pub(crate) fn has_no_end(&self) -> bool {
        self.window.until.is_none()
    }

    /// Whether proposals, barriers or recovered slots are waiting.
    pub(crate) fn waits(&self) -> bool {
        !self.queue.is_empty() || !self.barriers.is_empty() || !self.recovered_values.is_empty()
    }

    /// Whether no newer configuration can exist. A configuration that phase 1 found or this leader
    /// proposed may already be in effect, and its leader may have a lower ballot.
    pub(crate) fn knows_members(&self) -> bool {
        let is_log = self.mode == Mode::Log;
        let ConfigurationWindow { known, until, config_slots, .. } = &self.window;
        !is_log || (until.is_none() && config_slots.is_empty() && self.first <= *known)
    }

    /// Proposes the configuration that `change` produces, unless another change is in progress or
    /// this one has no effect.
    pub(crate) fn reconfigure(&mut self, change: &Change) {
        if self.mode == Mode::Instances || !self.knows_members() {
            return;
        }
        let Some((next, number)) = self.window.change(change) else { return };
        // The id is unique because ballots are never reused.
        let epoch = (self.ballot.round << 16) | (number & 0xffff);
        let proposal = configuration_proposal(self.me, epoch, &next);
        let slot = match self.is_alone() {
            // Client proposals are blocked until this change, so it goes first.
            true => self.enqueue_first(proposal),
            false => self.enqueue_last(proposal),
        };
        self.window.config_slots.insert(slot);
    }

    /// Takes the forwarded proposals that have no slot yet, and the forwarded barriers that are
    /// still queued.
    pub(crate) fn take_forwarded(&mut self) -> Vec<ForwardedRequests> {
        let mut all: BTreeMap<NodeId, (Vec<PendingProposal>, Option<ProposalId>)> = BTreeMap::new();
        for (wanted, from) in self.queue.take_all() {
            if let Some(from) = from {
                all.entry(from).or_default().0.push(wanted);
            }
        }
        for (from, id) in self.barriers.take_queued() {
            if from != self.me {
                let open = &mut all.entry(from).or_default().1;
                *open = (*open).max(Some(id));
            }
        }
        all.into_iter().map(|(from, (proposals, barrier))| (from, proposals, barrier)).collect()
    }

    /// Queues the values recovered in phase 1 as rounds of bounded size, up to the slot limit.
    /// Fills holes with no-ops.
    pub(crate) fn line_up_recovered(&mut self, config: &Config) {
        let limit = self.limit();
        let (mut entries, mut bytes) = (vec![], 0);
        while let Some((slot, value)) = self.recovered_values.take_next(self.mode, limit) {
            let size = value.as_ref().map_or(0, |proposal| proposal.command.len());
            let is_full = bytes + size > config.limits.bytes_per_round_max
                || entries.len() >= config.limits.entries_per_round_max;
            if is_full && !entries.is_empty() {
                self.line_up(std::mem::take(&mut entries), BTreeSet::new());
                bytes = 0;
            }
            bytes += size;
            entries.push((slot, value));
        }
        if !entries.is_empty() {
            self.line_up(entries, BTreeSet::new());
        }
    }

    /// Proposes a no-op if there is nothing else to propose, so the members learn which earlier
    /// slots are chosen.
    pub(crate) fn propose_no_op_if_idle(&mut self) {
        let is_silent = self.queue.is_empty() && self.rounds.last() == Round(0);
        let is_ready =
            is_silent && self.recovered_values.is_empty() && self.next_slot < self.limit();
        if self.mode == Mode::Log && is_ready {
            let slot = self.next_slot;
            self.next_slot = slot.next();
            self.line_up(vec![(slot, None)], BTreeSet::new());
        }
    }

    /// Fills the remaining slots of this configuration, so the next one can begin.
    pub(crate) fn fill_up(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        let is_ready = self.queue.is_empty() || self.is_alone();
        let Some(until) = self.window.until.filter(|_| is_ready) else { return };
        while self.next_slot < until && self.rounds.has_room(&config.limits) {
            let rest = until.0 - self.next_slot.0;
            let stop = self.next_slot.0 + rest.min(config.limits.entries_per_round_max as u64);
            let entries = (self.next_slot.0..stop).map(|slot| (Slot(slot), None)).collect();
            self.next_slot = Slot(stop);
            let round = self.line_up(entries, BTreeSet::new());
            self.send_round(config, round, out);
        }
    }
}
