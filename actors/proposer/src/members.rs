//! Configurations: which voters a campaign asks, when leadership ends, and how the members change.

use quorate_acceptor::{Ballot, Message as ToAcceptor, Slot, ruler};
use quorate_learner::Mode;
use quorate_protocol::{
    Change, Configuration, NodeId, Out,
    log::{Position, ProposalId},
};

use crate::{
    barriers::PROBE_SEQ,
    configuration_window::LeadStatus,
    core::{Phase, Proposer},
    outputs::Outbound,
};

/// Maximum retries to a leader that must first bring a pending configuration into effect.
const ATTEMPTS_PENDING_MAX: u32 = 5;

impl Proposer {
    /// Returns the first slot of a new campaign, its configuration, and the position that
    /// determines it. Returns `None` while that configuration is unknown.
    pub(crate) fn configuration_window(&self) -> Option<(Slot, Configuration, Option<Position>)> {
        if self.config.mode == Mode::Instances {
            let first = self.slots.first_needed();
            return Some((first, self.config.formation.clone(), None));
        }
        // A missing slot needs its own configuration, which may be older than the newest one
        // reported. So the learner sends it with the slot.
        if let Some((missing, before)) = self.slots.missing_with_position() {
            return Some((missing, ruler(before, missing).0, Some(before.clone())));
        }
        let (first, view) = self.positions.campaign_start(self.slots.below())?;
        Some((first, ruler(view, first).0, Some(view.clone())))
    }

    /// Whether this node is a voter in the configuration that it would campaign in.
    pub(crate) fn may_campaign(&self) -> bool {
        let me = self.config.me.node;
        self.configuration_window()
            .is_some_and(|(_, configuration, _)| configuration.voters.contains(&me))
    }

    /// Returns the maximum retries to the leader before campaigning. A leader does not reply while
    /// a configuration is pending.
    pub(crate) fn attempts_max(&self) -> u32 {
        if self.positions.is_change_pending() { ATTEMPTS_PENDING_MAX } else { 1 }
    }

    /// Handles a position reported by the local learner.
    pub(crate) fn on_members(&mut self, position: &Position, out: &mut Out<Self>) {
        if self.positions.on_members(position) {
            // A leader is making progress, and pending requests may have been waiting for this
            // change.
            self.retries.reset();
            out.want_drained();
            self.shut_out_former_members(out);
        }
        let status = match &mut self.phase {
            Phase::Leading(lead) => lead.on_members(position, &self.down),
            Phase::Following | Phase::Campaigning(_) => LeadStatus::Active,
        };
        self.apply_status(status, out);
        if let Phase::Campaigning(campaign) = &self.phase
            && self.configuration_window().is_some_and(|(_, configuration, _)| {
                configuration.voters != campaign.configuration().voters
            })
        {
            // The campaign asked the voters of a superseded configuration.
            self.campaign_on(out);
        }
    }

    /// Tells the local acceptor to ignore the campaigns of former members. A removed node skips
    /// this, because the remaining members may still need its votes for older slots.
    pub(crate) fn shut_out_former_members(&self, out: &mut Out<Self>) {
        let me = self.config.me.node;
        let has_removed =
            |now: &&Configuration| now.lives.keys().any(|machine| !now.awaits(*machine));
        let now = self.positions.configuration().filter(|now| !now.is_joint() && now.votes(me));
        if let Some(now) = now.filter(has_removed) {
            out.send(Outbound::Acceptors(vec![me], ToAcceptor::Members(Box::new(now.clone()))));
        }
    }

    /// Handles the local learner's report that all slots before `below` are learned and hold no new
    /// configuration.
    pub(crate) fn on_known(&mut self, below: Slot, out: &mut Out<Self>) {
        if !self.positions.advance(below) {
            return;
        }
        if let Phase::Leading(lead) = &mut self.phase {
            let status = lead.on_below(below);
            if lead.waits() {
                out.want_drained();
            }
            self.apply_status(status, out);
        }
    }

    /// Keeps leading, steps down or campaigns again, according to `status`.
    pub(crate) fn apply_status(&mut self, status: LeadStatus, out: &mut Out<Self>) {
        match status {
            LeadStatus::Active => {}
            // A higher ballot has chosen slots, so this ballot is obsolete.
            LeadStatus::Overtaken => self.step_down(out),
            LeadStatus::Finished => {
                if let Phase::Leading(lead) = &mut self.phase {
                    // Tell removed members before they stop getting messages.
                    lead.announce(out);
                }
                self.reconfiguration.begin_handover();
                self.campaign_on(out);
            }
        }
    }

    /// Campaigns again among the current voters, and keeps the forwarded requests.
    pub(crate) fn campaign_on(&mut self, out: &mut Out<Self>) {
        let forwarded = match &mut self.phase {
            Phase::Leading(lead) => lead.take_forwarded(),
            Phase::Campaigning(campaign) => campaign.take_forwarded(),
            Phase::Following => vec![],
        };
        self.campaign(out);
        if let Phase::Campaigning(campaign) = &mut self.phase {
            for (from, proposals, barrier) in forwarded {
                campaign.on_forward(from, proposals, barrier);
            }
        }
    }

    /// Changes the members, or forwards the change to the leader.
    pub(crate) fn on_change(&mut self, change: Change, out: &mut Out<Self>) {
        if self.config.mode == Mode::Instances {
            return out.alarm("the members of the library do not change".into());
        }
        match &mut self.phase {
            Phase::Leading(lead) => lead.reconfigure(&change),
            Phase::Campaigning(_) | Phase::Following => self.reconfiguration.request(change),
        }
        out.want_drained();
    }

    /// Campaigns if this node is the preferred leader. The current leader steps down when it sees
    /// the higher ballot. It also asks that node itself, which may not have got the request.
    pub(crate) fn on_prefer_leader(&mut self, node: NodeId, out: &mut Out<Self>) {
        let is_following = matches!(self.phase, Phase::Following);
        if node == self.config.me.node && is_following && self.ready() && self.may_campaign() {
            self.campaign(out);
        } else if node != self.config.me.node && matches!(self.phase, Phase::Leading(_)) {
            self.forward(node, (vec![], None), Some(self.ballots.highest()), out);
        }
    }

    /// Returns the id of a barrier that only probes for a leader.
    pub(crate) fn probe_barrier(&self) -> ProposalId {
        let me = self.config.me;
        ProposalId { node: me.node, life: me.incarnation.0, seq: PROBE_SEQ }
    }

    /// Asks a voter to campaign, since this node has no vote and no leader answers.
    pub(crate) fn appeal(&mut self, out: &mut Out<Self>) {
        let (me, configuration_window) = (self.config.me.node, self.configuration_window());
        let voters =
            configuration_window.into_iter().flat_map(|(_, configuration, _)| configuration.voters);
        let others: Vec<NodeId> =
            voters.filter(|node| *node != me && !self.is_down(*node)).collect();
        if let Some(to) = self.retries.next_appeal(&others) {
            self.pending.begin_anew();
            let open = self.pending.take_unsent();
            self.forward(to, open, Some(self.ballots.highest()), out);
        }
        self.arm_retry(out);
    }

    /// Whether to campaign at a non-voter's request. Returns `false` if a reachable leader has a
    /// ballot above `over`.
    pub(crate) fn accepts_appeal(&self, over: Ballot) -> bool {
        let knows_better = self.ballots.highest() > over
            && self.leader().is_some_and(|leader| !self.is_down(leader));
        self.ready() && !knows_better && self.may_campaign()
    }
}
