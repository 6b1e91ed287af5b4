//! The rules of the proposer: where to forward, when to campaign, when to step down.

use std::collections::BTreeSet;

use quorate_acceptor::{Answer, Ballot, Message as ToAcceptor, Round, Slot, is_own};
use quorate_learner::{Message as ToLearner, Mode};
use quorate_protocol::{
    Change, Core, Fenced, Name, Never, NodeId, Out,
    log::{Event, Index, Proposal, ProposalId, Request},
    pending::PendingRequests,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    ballots::Ballots,
    campaign::Campaign,
    config::Config,
    known_slots::KnownSlots,
    leader::Leader,
    messages::{Message, PendingProposal},
    outputs::{Outbound, ProposerCore, Timer},
    positions::Positions,
    reconfiguration::Reconfiguration,
    repair::RepairBackoff,
    retries::Retries,
    sole_survivor::SoleSurvivor,
};

#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// Another node leads, or there is no leader.
    Following,
    /// Phase 1 of this proposer's ballot.
    Campaigning(Box<Campaign>),
    /// A majority has promised: phase 2 for every slot.
    Leading(Box<Leader>),
}

/// The proposer of one group on one node.
#[derive(Clone, Debug)]
pub struct Proposer {
    pub(crate) config: Config,
    pub(crate) phase: Phase,
    pub(crate) ballots: Ballots,
    pub(crate) slots: KnownSlots,
    pub(crate) positions: Positions,
    pub(crate) reconfiguration: Reconfiguration,
    pub(crate) retries: Retries,
    /// Lost members that this proposer ignores, even if a configuration lists them as voters.
    pub(crate) fenced: Fenced,
    /// The testimony of the other survivor of three voters, if this one may continue alone (PROPOSER-8).
    pub(crate) testimony: Option<SoleSurvivor>,
    /// Local requests that are not yet known to be chosen.
    pub(crate) pending: PendingRequests<PendingProposal>,
    /// Offers that this leader has assigned a slot and that are not yet known to be chosen.
    offers: BTreeSet<ProposalId>,
    pub(crate) repair: RepairBackoff,
    /// Machines whose link is known to be down.
    pub(crate) down: BTreeSet<NodeId>,
    reported_leader: Option<Option<NodeId>>,
}

impl Proposer {
    /// Creates a proposer that does not yet know the local promise or the chosen slots: see
    /// [`Proposer::start`].
    pub fn new(config: Config) -> Self {
        let pending = PendingRequests::new(config.me.node);
        let slots = KnownSlots::new(config.mode);
        Proposer {
            config,
            phase: Phase::Following,
            ballots: Ballots::new(),
            slots,
            positions: Positions::default(),
            reconfiguration: Reconfiguration::default(),
            retries: Retries::default(),
            fenced: Fenced::default(),
            testimony: None,
            pending,
            offers: BTreeSet::new(),
            repair: RepairBackoff::new(Slot(0)),
            down: BTreeSet::new(),
            reported_leader: None,
        }
    }

    /// Requests the state of the local acceptor and learner, and asks the rsm to propose again.
    pub fn start(&mut self, out: &mut Out<Self>) {
        self.ask_own_node(out);
        out.send(Outbound::Log(Event::ProposeAgain));
        self.arm_retry(out);
    }

    pub(crate) fn ask_own_node(&mut self, out: &mut Out<Self>) {
        let me = self.config.me.node;
        if !self.ballots.knows_local_promise() {
            out.send(Outbound::Acceptors(vec![me], ToAcceptor::AskPromised));
        }
        if !self.slots.has_learner_report() {
            out.send(Outbound::Learner(me, ToLearner::AskDecided));
        }
    }

    pub(crate) fn ready(&self) -> bool {
        let knows_members = self.positions.knows_members() || self.config.mode == Mode::Instances;
        self.ballots.knows_local_promise() && self.slots.has_learner_report() && knows_members
    }

    /// Whether this proposer leads.
    pub fn leads(&self) -> bool {
        matches!(self.phase, Phase::Leading(_))
    }

    /// `follower`, `candidate` or `leader`.
    pub fn role(&self) -> &'static str {
        match self.phase {
            Phase::Following => "follower",
            Phase::Campaigning(_) => "candidate",
            Phase::Leading(_) => "leader",
        }
    }

    /// The highest ballot seen.
    pub fn highest(&self) -> Ballot {
        self.ballots.highest()
    }

    /// Returns the votes counted for each recent round. Empty unless this proposer leads.
    pub fn counted(&self) -> impl Iterator<Item = (Ballot, Round, &BTreeSet<NodeId>)> {
        let lead = match &self.phase {
            Phase::Leading(lead) => Some(lead),
            Phase::Following | Phase::Campaigning(_) => None,
        };
        lead.into_iter().flat_map(|lead| lead.counted())
    }

    /// The number of pending local proposals.
    pub fn open(&self) -> usize {
        self.pending.len()
    }

    /// The node to forward to: the proposer of the highest ballot, if it is another known member.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let proposer = self.ballots.highest().proposer.map(|p| p.node)?;
        let is_there = !self.positions.has_left(proposer) && !self.fenced.holds(proposer);
        (proposer != self.config.me.node && is_there).then_some(proposer)
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node.machine())
    }

    pub(crate) fn wants_something(&self) -> bool {
        !self.pending.is_empty() || self.slots.has_missing() || self.reconfiguration.needs_leader()
    }

    pub(crate) fn arm_retry(&mut self, out: &mut Out<Self>) {
        let after = self.pending.watch(self.ballots.backoff(self.config.timing.retry));
        out.set_timer(Timer::Retry, after, after * 2);
    }

    pub(crate) fn report_leader(&mut self, out: &mut Out<Self>) {
        let leader = match &self.phase {
            Phase::Leading(_) => Some(self.config.me.node),
            // Treat an unreachable leader as no leader.
            Phase::Following if self.retries.is_cut_off() => None,
            Phase::Following => self.leader().filter(|leader| !self.is_down(*leader)),
            Phase::Campaigning(_) => None,
        };
        if self.reported_leader != Some(leader) {
            self.reported_leader = Some(leader);
            out.send(Outbound::Log(Event::Role { leader }));
        }
    }

    fn want(&mut self, wanted: PendingProposal, out: &mut Out<Self>) {
        let id = wanted.proposal.id;
        if self.config.mode == Mode::Log && is_own(id) {
            return out.alarm(format!("{id} is reserved for the engine's internal entries"));
        }
        if self.config.mode == Mode::Log && wanted.slot.is_some() {
            return out
                .alarm(format!("{id} asks for a slot, but the leader of a log assigns them"));
        }
        if let Some(slot) = wanted.slot
            && self.slots.is_settled(slot)
        {
            return;
        }
        if self.pending.add(wanted) {
            out.want_drained();
        }
    }

    fn on_log(&mut self, request: Request, out: &mut Out<Self>) {
        match request {
            Request::Propose(proposal) => self.want(PendingProposal { slot: None, proposal }, out),
            Request::Offer(proposal) => self.on_offer(proposal, out),
            Request::KeepTime { ms } => {
                if let Phase::Leading(lead) = &mut self.phase {
                    lead.clock.keep_time(ms, out.now);
                }
            }
            Request::ReadBarrier { id } => {
                self.pending.want_barrier(id);
                let me = self.config.me.node;
                if let Phase::Leading(lead) = &mut self.phase {
                    lead.barriers.add(me, id);
                }
                out.want_drained();
            }
            Request::Reconfigure(change) => self.on_change(change, out),
            Request::PreferLeader(node) => self.on_prefer_leader(node, out),
            Request::Testify { lost } => self.on_testify(lost, out),
            Request::TakeTestimony(testimony) => self.on_testimony(&testimony, out),
            // The subscriber may have restarted, so repeat the last report, if there was one.
            Request::Subscribe { .. } => {
                if let Some(leader) = self.reported_leader {
                    out.send(Outbound::Log(Event::Role { leader }));
                }
            }
            Request::Forget { .. } => {
                out.alarm("the proposer received a request meant for the learner".into());
            }
        }
    }

    /// Assigns the offer a slot if this proposer leads. An offer never becomes a pending request,
    /// so it is never retried.
    fn on_offer(&mut self, proposal: Proposal, out: &mut Out<Self>) {
        let id = proposal.id;
        let at = match &mut self.phase {
            Phase::Leading(lead) if lead.has_no_end() && !lead.is_alone() => {
                let slot = lead.enqueue_last(proposal);
                self.offers.insert(id);
                Some((Index(slot.0), lead.ballot().round))
            }
            // This leadership is ending. The offer must wait for the next leader.
            Phase::Leading(_) => None,
            Phase::Following | Phase::Campaigning(_) => {
                // Probe the leader as a read would. This reveals a dead or missing leader before the next offer. No
                // read waits for the answer.
                self.probe(id);
                None
            }
        };
        out.send(Outbound::Log(Event::Offered { id, at }));
        out.want_drained();
    }

    /// Stops tracking a local proposal or offer that is chosen.
    pub(crate) fn settle(&mut self, id: ProposalId) {
        self.offers.remove(&id);
        self.pending.settle(id);
    }

    /// Reports all unchosen offers as dropped when leadership ends.
    pub(crate) fn drop_offers(&mut self, out: &mut Out<Self>) {
        let Phase::Leading(lead) = &self.phase else { return };
        for id in std::mem::take(&mut self.offers) {
            if !lead.has_chosen(id) {
                out.send(Outbound::Log(Event::Dropped { id }));
            }
        }
    }

    /// Routes new requests to a proposer that can get them chosen.
    fn pursue(&mut self, out: &mut Out<Self>) {
        if !self.ready() || !self.wants_something() {
            return;
        }
        match &mut self.phase {
            Phase::Leading(lead) => {
                for id in self.pending.take_unsent().0 {
                    if let Some(wanted) = self.pending.get(id) {
                        lead.enqueue(wanted.clone(), None);
                    }
                }
            }
            Phase::Campaigning(_) => {}
            Phase::Following => match self.leader() {
                Some(leader) if !self.is_down(leader) => {
                    let unsent = self.pending.take_unsent();
                    self.forward(leader, unsent, None, out);
                    if !self.pending.is_watched() {
                        self.arm_retry(out);
                    }
                }
                _ if self.may_campaign() => self.campaign(out),
                _ if self.pending.is_watched() => {}
                _ => self.appeal(out),
            },
        }
    }

    /// Forwards this node's requests to the leader. If `appeal` is set, the receiver is instead a
    /// voter that is asked to campaign.
    pub(crate) fn forward(
        &mut self,
        to: NodeId,
        (ids, mut barrier): (Vec<ProposalId>, Option<ProposalId>),
        appeal: Option<Ballot>,
        out: &mut Out<Self>,
    ) {
        let mut change = self.reconfiguration.take_request();
        if change.is_some() {
            // A membership change gets no reply; its sender retries it. The barrier detects whether
            // there is a leader.
            let probe_id = self.probe_barrier();
            self.probe(probe_id);
            barrier = barrier.or(self.pending.take_unsent_barrier());
        }
        let mut messages = self.pending.messages(&ids);
        if messages.is_empty() && (barrier.is_some() || change.is_some() || appeal.is_some()) {
            messages.push(vec![]);
        }
        for proposals in messages {
            let (barrier, change) = (barrier.take(), change.take());
            let forward = Message::Forward { proposals, barrier, change, appeal };
            out.send(Outbound::Proposer(to, forward));
        }
    }

    /// Probes for a leader with barrier `id`, unless another barrier is already pending.
    pub(crate) fn probe(&mut self, id: ProposalId) {
        if self.pending.barrier().is_none() {
            self.pending.want_barrier(id);
        }
    }

    fn on_answer(&mut self, from: NodeId, answer: Answer, out: &mut Out<Self>) {
        match answer {
            Answer::Promise { ballot, from: first, below, votes, forgotten } => {
                self.on_promise(from, ballot, (first, below), (votes, forgotten), out);
            }
            Answer::Counted { ballot, time_ms } => {
                if let Phase::Campaigning(campaign) = &mut self.phase
                    && ballot == campaign.ballot()
                {
                    campaign.on_counted(from, time_ms, out.now);
                }
            }
            Answer::Accepted { ballot, round } => {
                if let Phase::Leading(lead) = &mut self.phase
                    && (ballot == lead.ballot() || is_planted(Bug::FormerVoteCounted))
                {
                    lead.on_accepted(&self.config, from, round, out);
                    self.settle_own_barrier(out);
                }
            }
            Answer::Forgotten { ballot, round, .. } => {
                if let Phase::Leading(lead) = &mut self.phase
                    && ballot == lead.ballot()
                    && !lead.on_forgotten(&self.config, from, round, out)
                {
                    // A higher ballot chose the slot, so this ballot is obsolete. The next campaign
                    // will learn which slots are forgotten.
                    self.step_down(out);
                }
            }
            Answer::Confirmed { ballot, id } => {
                self.retries.unheard = 0;
                if let Phase::Leading(lead) = &mut self.phase
                    && ballot == lead.ballot()
                {
                    lead.on_confirmed(&self.config, from, id, out);
                    self.settle_own_barrier(out);
                }
            }
            Answer::Nack { refused, promised } => {
                self.observe_ballot(promised, out);
                if refused == Ballot::NONE {
                    self.on_progress(from, promised, out);
                }
            }
            Answer::Testified { lost, known } => self.on_testified(lost, &known, out),
            Answer::Promised { promised, fenced } => {
                self.ballots.on_local_promise();
                self.fenced.fence_all(&fenced);
                self.observe_ballot(promised, out);
                out.want_drained();
            }
        }
    }

    /// Completes the local barriers that this leader has confirmed.
    fn settle_own_barrier(&mut self, out: &mut Out<Self>) {
        let Phase::Leading(lead) = &mut self.phase else { return };
        for (id, from) in lead.barriers.take_own_answers() {
            self.answer_barrier(id, from, out);
        }
    }

    fn answer_barrier(&mut self, id: ProposalId, from: Slot, out: &mut Out<Self>) {
        if self.pending.settle_barrier(id) {
            self.retries.reset();
        }
        self.slots.on_barrier(from);
        out.send(Outbound::Log(Event::Barrier { id, from: Index(from.0) }));
    }

    pub(crate) fn on_forward(
        &mut self,
        from: NodeId,
        (mut proposals, barrier): (Vec<PendingProposal>, Option<ProposalId>),
        (change, appeal): (Option<Change>, Option<Ballot>),
        out: &mut Out<Self>,
    ) {
        if self.config.mode == Mode::Log && proposals.iter().any(|w| is_own(w.proposal.id)) {
            out.alarm(format!("{from} forwarded a proposal with a reserved id"));
            proposals.retain(|wanted| !is_own(wanted.proposal.id));
        }
        if self.config.mode == Mode::Log && proposals.iter().any(|w| w.slot.is_some()) {
            // PROPOSER-2. The slot may already have a value in this ballot.
            out.alarm(format!("{from} forwarded a proposal that asks for a slot of the log"));
            proposals.retain(|wanted| wanted.slot.is_none());
        }
        if let (Some(over), Phase::Following) = (appeal, &self.phase)
            && self.accepts_appeal(over)
        {
            self.reconfiguration.begin_handover();
            self.campaign(out);
        }
        let known: Vec<Slot> =
            proposals.iter().filter_map(|w| w.slot).filter(|s| self.slots.is_decided(*s)).collect();
        if !known.is_empty() {
            let me = self.config.me.node;
            out.send(Outbound::Learner(me, ToLearner::Teach { node: from, slots: known }));
        }
        match &mut self.phase {
            Phase::Leading(lead) => {
                lead.peers.on_request(from);
                for wanted in proposals {
                    if wanted.slot.is_none_or(|slot| !self.slots.is_settled(slot)) {
                        lead.enqueue(wanted, Some(from));
                    }
                }
                if let Some(id) = barrier {
                    lead.barriers.add(from, id);
                }
                if let Some(change) = change {
                    lead.reconfigure(&change);
                }
                lead.inform_again(out);
                out.want_drained();
            }
            Phase::Campaigning(campaign) => {
                campaign.on_forward(from, proposals, barrier);
                if let Some(change) = change {
                    self.reconfiguration.request(change);
                }
            }
            // Do not campaign for another node's proposals. That node can campaign itself.
            Phase::Following => {
                let ballot = self.ballots.highest();
                out.send(Outbound::Proposer(from, Message::Redirect { ballot }));
            }
        }
    }

    fn on_redirect(&mut self, from: NodeId, ballot: Ballot, out: &mut Out<Self>) {
        let asked_it = self.leader() == Some(from);
        self.observe_ballot(ballot, out);
        if asked_it && self.leader() == Some(from) && matches!(self.phase, Phase::Following) {
            // The presumed leader does not lead and knows no other leader.
            self.hurry(out);
        }
    }

    fn on_barrier(
        &mut self,
        id: ProposalId,
        ballot: Ballot,
        progress: quorate_acceptor::Progress,
        from: Slot,
        out: &mut Out<Self>,
    ) {
        let me = self.config.me.node;
        out.send(Outbound::Learner(me, ToLearner::Inform { ballot, progress }));
        // A majority confirmed the sender's ballot, so it leads even if pending requests are slow.
        self.retries.reset();
        self.ballots.on_leader_known();
        self.answer_barrier(id, from, out);
    }
}

impl ProposerCore for Proposer {}

impl Core for Proposer {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        let from = from.node;
        if self.fenced.holds(from) {
            return;
        }
        let was_cut_off = self.retries.is_cut_off();
        match message {
            Message::Answer(answer) => self.on_answer(from, answer, out),
            Message::Notice(notice) => self.on_notice(from, notice, out),
            Message::Log(request) => self.on_log(request, out),
            Message::Start(wanted) => self.want(wanted, out),
            Message::Forward { proposals, barrier, change, appeal } => {
                self.on_forward(from, (proposals, barrier), (change, appeal), out);
            }
            Message::Redirect { ballot } => self.on_redirect(from, ballot, out),
            Message::Barrier { id, ballot, progress, from } => {
                self.on_barrier(id, ballot, progress, from, out);
            }
            Message::LinkUp(node) => self.on_link_up(node, out),
            Message::LinkDown(node) => self.on_link_down(node, out),
        }
        if was_cut_off {
            self.report_leader(out);
        }
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::Retry => self.on_retry(out),
            Timer::Campaign => self.on_campaign(out),
            Timer::Linger => {
                if let Phase::Leading(lead) = &mut self.phase {
                    lead.on_linger(&self.config, out);
                }
            }
            Timer::Resend => {
                if let Phase::Leading(lead) = &mut self.phase {
                    lead.resend(&self.config, out);
                    if lead.lacks_quorum() && self.testimony.is_some() {
                        // The other survivor returned but is silent again.
                        self.campaign_on(out);
                    }
                }
            }
        }
    }

    fn waits_for(&self, timer: &Timer, node: NodeId) -> bool {
        let is_awaited = match (timer, &self.phase) {
            (Timer::Retry, Phase::Following) => {
                let is_leader = self.leader().is_some_and(|leader| leader.machine() == node);
                is_leader && self.ready() && !self.retries.are_exhausted()
            }
            (Timer::Campaign, Phase::Campaigning(_)) | (Timer::Resend, Phase::Leading(_)) => true,
            _ => false,
        };
        is_awaited && !self.is_down(node)
    }

    fn on_drained(&mut self, out: &mut Out<Self>) {
        self.pursue(out);
        if let Phase::Leading(lead) = &mut self.phase {
            lead.pump(&self.config, out);
            self.settle_own_barrier(out);
        }
    }

    fn summary(&self) -> String {
        format!("{} in ballot {}, {} slots open", self.role(), self.highest(), self.open())
    }

    fn invariants(&self) {
        let (me, highest) = (self.config.me, self.ballots.highest());
        match &self.phase {
            Phase::Following => {}
            Phase::Campaigning(campaign) => {
                assert!(
                    campaign.ballot() == highest,
                    "PROPOSER-3: campaigns below the highest ballot seen"
                );
                campaign.invariants(me.node);
            }
            Phase::Leading(lead) => {
                assert!(
                    lead.ballot() == highest,
                    "PROPOSER-3: leads below the highest ballot seen"
                );
                assert!(
                    !lead.is_alone() || self.testimony.is_some(),
                    "PROPOSER-8: leads alone without a testimony"
                );
                lead.invariants();
            }
        }
        assert!(
            matches!(self.phase, Phase::Following) || highest.proposer == Some(me),
            "PROPOSER-1: {highest} belongs to another proposer"
        );
        assert!(self.leads() || self.offers.is_empty(), "PROPOSER-6: only a leader keeps offers");
    }
}
