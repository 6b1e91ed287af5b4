//! The proposer's phases: it campaigns, leads, and follows higher ballots.

use quorate_acceptor::{Answer, Ballot, Slot, Vote};
use quorate_learner::{Message as ToLearner, Mode};
use quorate_protocol::{
    LeaderClock, NodeId, Out,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    campaign::Campaign,
    configuration_window::LeadStatus,
    core::{Phase, Proposer},
    leader::Leader,
    messages::Message,
    outputs::{Outbound, Timer},
    quorum::is_majority,
};

/// After a partial promise, wait as long as after this many retries.
const TRIES_FOR_PARTS: u32 = 3;

impl Proposer {
    /// Starts phase 1 with the local acceptor. Its durable promise prevents reuse of the ballot,
    /// because a restarted proposer starts above that promise.
    pub(crate) fn campaign(&mut self, out: &mut Out<Self>) {
        let me = self.config.me;
        self.drop_offers(out);
        let Some((first, configuration, position)) = self.configuration_window() else {
            // The configuration is unknown until the local learner catches up.
            return self.follow(out);
        };
        if !configuration.voters.contains(&me.node) {
            self.follow(out);
            return if self.wants_something() {
                self.appeal(out)
            };
        }
        let ballot = self.ballots.begin(me);
        let campaign = Campaign::new(ballot, first, configuration, position);
        out.send(campaign.prepare(me.node, vec![me.node]));
        self.phase = Phase::Campaigning(Box::new(campaign));
        self.arm_campaign(0, out);
        self.report_leader(out);
    }

    pub(crate) fn arm_campaign(&mut self, tries: u32, out: &mut Out<Self>) {
        let after = self.config.timing.campaign * (1 << tries.min(8));
        let after = after.min(self.config.timing.backoff_max);
        out.set_timer(Timer::Campaign, after, after * 2);
    }

    pub(crate) fn on_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        (first, below): (Slot, Option<Slot>),
        (votes, forgotten): (Vec<(Slot, Vote)>, Slot),
        out: &mut Out<Self>,
    ) {
        let me = self.config.me.node;
        if below.is_some() && from != me {
            self.report_progress(out);
        }
        let Phase::Campaigning(campaign) = &mut self.phase else { return };
        let is_current = ballot == campaign.ballot() || is_planted(Bug::FormerPromiseCounted);
        // Ignore promises from non-voters, including earlier generations of a voter.
        if !is_current || !campaign.configuration().voters.contains(&from) {
            return;
        }
        // Forgotten slots are chosen, even if this part completes no promise.
        campaign.on_forgotten(forgotten);
        if !campaign.on_promise(from, (first, below), votes) {
            // This is one part of a large promise. The other parts are in flight.
            return self.arm_campaign(TRIES_FOR_PARTS, out);
        }
        if from == me {
            let voters = campaign.configuration().voters.iter().copied();
            let others = voters.filter(|node| *node != me).collect();
            out.send(campaign.prepare(me, others));
        }
        // Every majority must include the local promise: see `campaign`.
        let Phase::Campaigning(campaign) = &self.phase else { return };
        let voters = &campaign.configuration().voters;
        let alone = self.goes_alone(campaign);
        if campaign.promised_by(me) && (alone || is_majority(voters, campaign.promised(), 0)) {
            self.lead(alone, out);
        }
    }

    /// Keeps a campaign from being repeated or deposed while a large promise arrives. Either would queue the same votes again.
    /// A part for a former ballot counts too, since the current one waits behind it.
    fn report_progress(&mut self, out: &mut Out<Self>) {
        let me = self.config.me.node;
        let Phase::Campaigning(campaign) = &self.phase else { return };
        // PROPOSER-1.
        if campaign.promised_by(me) {
            for voter in campaign.configuration().voters.iter().filter(|voter| **voter != me) {
                let heard = Message::Answer(Answer::heard(campaign.ballot()));
                out.send(Outbound::Proposer(*voter, heard));
            }
            self.arm_campaign(TRIES_FOR_PARTS, out);
        }
    }

    /// Waits anew for a candidate that has reported progress.
    pub(crate) fn on_progress(&mut self, candidate: NodeId, ballot: Ballot, out: &mut Out<Self>) {
        if ballot == self.ballots.highest() && self.leader() == Some(candidate) {
            self.repair.on_progress();
            self.retries.reset();
            if self.wants_something() {
                self.arm_retry(out);
            }
        }
    }

    fn lead(&mut self, alone: bool, out: &mut Out<Self>) {
        let Phase::Campaigning(mut campaign) = std::mem::replace(&mut self.phase, Phase::Following)
        else {
            return;
        };
        let forwarded = campaign.take_forwarded();
        // An acceptor cannot report votes for forgotten slots. Those slots are chosen, so even a
        // no-op would be a second value. In the labs' library no node needs them. In a log, a node
        // that needs them fetches a checkpoint.
        let forgotten = match is_planted(Bug::NoOpWhereForgotten) {
            true => Slot(0),
            false => campaign.forgotten(),
        };
        if self.config.mode == Mode::Instances {
            self.forget(forgotten);
        }
        let first = self.slots.begin_leading(campaign.first(), forgotten);
        // Only the clocks of a majority are safe to continue, and a sole survivor has no majority.
        let clock = if alone { LeaderClock::default() } else { campaign.clock(out.now) };
        let mut lead = Leader::new(&self.config, *campaign, (first, alone), &self.down);
        lead.continue_clock(clock, out);
        let reported = self.positions.reported_below().unwrap_or(Slot(0));
        if self.config.mode == Mode::Log && first > self.slots.below().min(reported) {
            // Report the chosen prefix to the local learner, even if there is nothing to propose.
            let (ballot, progress) = (lead.ballot(), lead.progress());
            let me = self.config.me.node;
            out.send(Outbound::Learner(me, ToLearner::Inform { ballot, progress }));
        }
        // Apply the local learner's progress since the campaign began.
        let reported = self.positions.reported().filter(|_| self.config.mode == Mode::Log);
        let status =
            reported.map_or(LeadStatus::Active, |reported| lead.on_members(reported, &self.down));
        if status == LeadStatus::Finished {
            // Start the next campaign in the new configuration. Otherwise every campaign would ask
            // the former voters until the learner has fetched a snapshot.
            self.positions.skip_to(first);
        }
        self.retries.reset();
        self.ballots.on_leader_known();
        out.cancel_timer(Timer::Campaign);
        out.cancel_timer(Timer::Retry);
        self.pending.unwatch();
        self.pending.take_unsent();
        for wanted in self.pending.iter() {
            lead.enqueue(wanted.clone(), None);
        }
        if let Some(id) = self.pending.barrier() {
            lead.barriers.add(self.config.me.node, id);
        }
        if let Some(change) = self.reconfiguration.take_request() {
            lead.reconfigure(&change);
        }
        if status == LeadStatus::Active {
            lead.pump(&self.config, out);
        }
        self.phase = Phase::Leading(Box::new(lead));
        self.report_leader(out);
        for (from, proposals, barrier) in forwarded {
            self.on_forward(from, (proposals, barrier), (None, None), out);
        }
        if let Phase::Leading(lead) = &mut self.phase
            && self.reconfiguration.end_handover()
        {
            lead.propose_no_op_if_idle();
            out.want_drained();
        }
        self.apply_status(status, out);
    }

    /// Steps down if `ballot` is the highest so far. Pending requests then go to its proposer.
    pub(crate) fn observe_ballot(&mut self, ballot: Ballot, out: &mut Out<Self>) {
        if self.ballots.observe(ballot) {
            if ballot.proposer.is_some_and(|proposer| self.positions.has_left(proposer.node)) {
                // The acceptor may have restarted, and forgotten the members.
                self.shut_out_former_members(out);
            }
            self.reconfiguration.end_handover();
            self.step_down(out);
        }
    }

    /// Follows the proposer of the highest known ballot, or none if that ballot is its own.
    pub(crate) fn step_down(&mut self, out: &mut Out<Self>) {
        if !matches!(self.phase, Phase::Following) {
            self.drop_offers(out);
            self.phase = Phase::Following;
            for timer in [Timer::Campaign, Timer::Linger, Timer::Resend] {
                out.cancel_timer(timer);
            }
        }
        self.retries.reset();
        self.pending.begin_anew();
        if self.wants_something() {
            self.arm_retry(out);
            out.want_drained();
        }
        self.report_leader(out);
    }

    /// Stops leading or campaigning, although no higher ballot is known.
    pub(crate) fn follow(&mut self, out: &mut Out<Self>) {
        self.phase = Phase::Following;
        for timer in [Timer::Campaign, Timer::Linger, Timer::Resend] {
            out.cancel_timer(timer);
        }
        self.pending.begin_anew();
        if self.wants_something() {
            self.arm_retry(out);
        }
        self.report_leader(out);
    }
}
