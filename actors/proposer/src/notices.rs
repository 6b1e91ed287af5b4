//! Notices from the local learner: chosen slots, missing slots, and active proposers.

use quorate_acceptor::{Ballot, Slot};
use quorate_learner::{Message as ToLearner, Mode, Notice};
use quorate_protocol::{
    NodeId, Out,
    log::{Event, Position, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    core::{Phase, Proposer},
    outputs::Outbound,
};

impl Proposer {
    pub(crate) fn on_notice(&mut self, from: NodeId, notice: Notice, out: &mut Out<Self>) {
        match notice {
            Notice::Known { ballot, progress } => {
                if let Phase::Leading(lead) = &mut self.phase
                    && ballot == lead.ballot()
                {
                    lead.on_known(from, progress);
                }
            }
            Notice::Decided { slots, below, known } => {
                self.on_decided(slots, (below, known), out);
                self.on_known(known, out);
            }
            Notice::Members(position) => self.on_members(&position, out),
            Notice::Missing { from, before } => self.on_missing(from, before, out),
            Notice::Gap => {
                // A leader will fill the gap, so probe whether there is one.
                let probe_id = self.probe_barrier();
                self.probe(probe_id);
                out.want_drained();
            }
            Notice::Recalled => {
                // The learner restarted and lost its progress. Each round was reported to it only
                // once.
                let (ballot, progress) = match &self.phase {
                    Phase::Leading(lead) => (lead.ballot(), lead.progress()),
                    Phase::Following | Phase::Campaigning(_) => {
                        (self.ballots.highest(), self.slots.progress())
                    }
                };
                let me = self.config.me.node;
                if ballot > Ballot::NONE {
                    out.send(Outbound::Learner(me, ToLearner::Inform { ballot, progress }));
                }
                // Also resend the rounds chosen after a gap, which the progress does not cover.
                if let Phase::Leading(lead) = &self.phase {
                    for entries in lead.rounds.chosen_ahead() {
                        out.send(Outbound::Learner(me, ToLearner::Decided { entries }));
                    }
                }
            }
            Notice::Ballot(ballot) => self.observe_ballot(ballot, out),
            Notice::Forgotten { below } => {
                if self.config.mode == Mode::Log
                    && below > self.slots.below()
                    && !self.pending.is_empty()
                {
                    // A snapshot does not list the local proposals that it includes. The rsm knows
                    // them, and retries the rest.
                    self.pending.retain(|_| false);
                    out.send(Outbound::Log(Event::ProposeAgain));
                }
                self.forget(below);
                let forgotten = self.slots.forgotten();
                if let Phase::Leading(lead) = &mut self.phase {
                    lead.forget(forgotten);
                }
            }
        }
    }

    /// Drops the state and pending proposals for the slots before `below`.
    pub(crate) fn forget(&mut self, below: Slot) {
        self.slots.forget(below);
        let forgotten = self.slots.forgotten();
        self.pending.retain(|wanted| wanted.slot.is_none_or(|slot| slot >= forgotten));
    }

    /// Recovers a chosen slot that no learner knows. Phase 1 finds its value, and the new ballot
    /// chooses that value again.
    fn on_missing(&mut self, from: Slot, before: Option<Position>, out: &mut Out<Self>) {
        if !self.ready() || from < self.slots.forgotten() {
            return;
        }
        let under_way = match &self.phase {
            Phase::Following if is_planted(Bug::RepairsDuel) => false,
            Phase::Following => {
                let has_rival = self.leader().is_some_and(|leader| !self.is_down(leader));
                has_rival && !self.repair.on_notice(from, self.ballots.highest())
            }
            Phase::Campaigning(campaign) => campaign.first() <= from,
            // A ballot does not propose again for a slot that it has already chosen.
            Phase::Leading(lead) => lead.first() <= from && lead.progress().below <= from,
        };
        if !under_way {
            self.slots.on_missing(from, before);
            self.campaign(out);
        }
    }

    fn on_decided(
        &mut self,
        slots: Vec<(Slot, Option<ProposalId>)>,
        (below, known): (Slot, Slot),
        out: &mut Out<Self>,
    ) {
        if self.slots.on_decided(&slots, (below, known)) {
            out.want_drained();
        }
        let open = self.pending.len();
        for id in slots.iter().filter_map(|(_, id)| *id) {
            self.settle(id);
        }
        if self.config.mode == Mode::Instances {
            self.pending
                .retain(|wanted| wanted.slot.is_none_or(|slot| !self.slots.is_decided(slot)));
        }
        if self.pending.len() < open {
            self.retries.reset();
        }
        if !slots.is_empty() {
            // Some node leads.
            self.ballots.on_leader_known();
        }
    }
}
