//! Handles link changes and timeouts, which trigger retries and campaigns.

use std::time::Duration;

use quorate_acceptor::{Message as ToAcceptor, Slot};
use quorate_learner::{Message as ToLearner, Mode};
use quorate_protocol::{NodeId, Out};

use crate::{
    core::{Phase, Proposer},
    outputs::{Outbound, Timer},
};

/// After this many retries without a majority, ask the silent nodes for chosen slots.
const TRIES_ALONE: u32 = 2;

impl Proposer {
    pub(crate) fn on_link_down(&mut self, node: NodeId, out: &mut Out<Self>) {
        self.down.insert(node.machine());
        match &mut self.phase {
            Phase::Leading(lead) => lead.peers.on_link(node, false),
            Phase::Campaigning(_) => {}
            Phase::Following => {
                if self.leader().is_some_and(|leader| leader.machine() == node.machine()) {
                    self.hurry(out);
                }
            }
        }
        self.report_leader(out);
    }

    /// Schedules an early campaign if requests are pending. Called when there appears to be no
    /// leader.
    pub(crate) fn hurry(&mut self, out: &mut Out<Self>) {
        if self.wants_something() {
            self.pending.watch(Duration::ZERO);
            self.retries.exhaust();
            let last = self.ballots.highest().proposer.map(|member| member.node);
            let turn = self.configuration_window().map_or(0, |(_, configuration, _)| {
                configuration.turn(self.config.me.node, last, |node| self.is_down(node))
            });
            let hurry = self.config.timing.hurry;
            out.set_timer(Timer::Retry, hurry * turn, hurry * turn + hurry / 4);
        }
    }

    pub(crate) fn on_link_up(&mut self, node: NodeId, out: &mut Out<Self>) {
        self.down.remove(&node.machine());
        match &mut self.phase {
            Phase::Leading(lead) => {
                lead.peers.on_link(node, true);
                lead.resend_all_to(node, out);
                lead.arm_resend(&self.config, out);
            }
            Phase::Campaigning(campaign) => {
                let is_owed = |voter: &&NodeId| {
                    voter.machine() == node.machine() && !campaign.promised_by(**voter)
                };
                let owed: Vec<NodeId> =
                    campaign.configuration().voters.iter().filter(is_owed).copied().collect();
                let me = self.config.me.node;
                if campaign.promised_by(me) && !owed.is_empty() {
                    out.send(campaign.prepare(me, owed));
                }
            }
            Phase::Following => {}
        }
        self.report_leader(out);
    }

    pub(crate) fn on_retry(&mut self, out: &mut Out<Self>) {
        let overdue = self.pending.take_overdue();
        if !self.ready() {
            self.ask_own_node(out);
            return self.arm_retry(out);
        }
        if !self.wants_something() || !matches!(self.phase, Phase::Following) {
            return;
        }
        let leads = self.leader().is_some_and(|leader| !self.is_down(leader));
        let stuck = self.slots.has_missing()
            || (!leads && !self.pending.is_empty())
            || self.reconfiguration.needs_leader()
            || !overdue.is_empty();
        if !stuck {
            return self.arm_retry(out);
        }
        let attempts = self.retries.next_attempt();
        match self.leader() {
            Some(leader)
                if (attempts <= self.attempts_max() || self.retries.unheard > 0) && leads =>
            {
                // A barrier distinguishes a dead leader from a slow one.
                let probe_id = self.probe_barrier();
                self.probe(probe_id);
                let barrier = overdue.barrier.or(self.pending.take_unsent_barrier());
                // Without values it is urgent, and overtakes those that fill the link.
                self.forward(leader, (vec![], barrier), None, out);
                self.forward(leader, (overdue.requests, None), None, out);
                if attempts < self.attempts_max() {
                    return self.arm_retry(out);
                }
                self.ask_voters(out);
                // A live leader answers the barrier immediately, even under load.
                let after = self.pending.watch(self.config.timing.retry / 2);
                out.set_timer(Timer::Retry, after, after + after / 2);
            }
            _ => self.campaign(out),
        }
    }

    /// Finds out whether this node is cut off. Its campaign would then fail, and depose the leader on its return.
    fn ask_voters(&mut self, out: &mut Out<Self>) {
        let Some((_, configuration, _)) = self.configuration_window() else { return };
        let mut others = Vec::from_iter(configuration.voters.iter().copied());
        others.retain(|node| *node != self.config.me.node);
        if others.is_empty() || !self.may_campaign() {
            return self.retries.unheard = 0;
        }
        self.retries.unheard += 1;
        if self.retries.unheard > TRIES_ALONE {
            self.fetch_from_silent(&others, out);
        }
        let ballot = self.ballots.highest();
        out.send(Outbound::Acceptors(others, ToAcceptor::Confirm { ballot, id: 0 }));
        self.report_leader(out);
    }

    /// Sends Learn to the machines of silent voters, on behalf of the local learner. They may all
    /// have been replaced, and a new leader may not contact this node.
    fn fetch_from_silent(&self, silent: &[NodeId], out: &mut Out<Self>) {
        if self.config.mode == Mode::Log {
            let known = self.positions.reported_below().unwrap_or(Slot(1));
            let learn =
                ToLearner::Learn { from: known.min(self.slots.below()), below: Slot(u64::MAX) };
            for node in silent.iter().filter(|node| **node != self.config.me.node) {
                out.send(Outbound::Learner(node.machine(), learn.clone()));
            }
        }
    }

    pub(crate) fn on_campaign(&mut self, out: &mut Out<Self>) {
        let Phase::Campaigning(campaign) = &mut self.phase else { return };
        let tries = campaign.again();
        let me = self.config.me.node;
        let missing: Vec<NodeId> = if campaign.promised_by(me) {
            let voters = campaign.configuration().voters.iter().copied();
            voters.filter(|node| !campaign.promised_by(*node)).collect()
        } else {
            vec![me]
        };
        let prepare = campaign.prepare(me, missing.clone());
        if self.wants_something() {
            if tries > TRIES_ALONE {
                self.fetch_from_silent(&missing, out);
            }
            out.send(prepare);
            self.arm_campaign(tries, out);
        } else {
            self.phase = Phase::Following;
            self.report_leader(out);
        }
    }
}
