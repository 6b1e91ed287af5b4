//! Phase 2: one ballot, any number of slots, and a bounded number of Accept messages in flight.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_acceptor::{
    Ballot, Entry, Message as ToAcceptor, Progress, Round, Slot, Value, is_own,
};
use quorate_learner::{Message as ToLearner, Mode};
use quorate_protocol::{
    AdaptiveTimeout, LastForwarder, LeaderClock, NodeId, Out,
    log::{Proposal, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    barriers::{PROBE_SEQ, ReadBarriers},
    campaign::Campaign,
    config::Config,
    configuration_window::ConfigurationWindow,
    messages::{Message, PendingProposal},
    outputs::{Outbound, ProposerCore, Timer},
    peers::Peers,
    proposal_queue::ProposalQueue,
    quorum::is_majority,
    recovered_values::RecoveredValues,
    rounds::{Rounds, SlotStatus},
};

/// High-water marks of the messages sent: Accept round, Confirm id and chosen round.
#[derive(Clone, Copy, Debug, Default)]
struct SendMarks {
    round: Round,
    confirm: u64,
    through: Round,
}

/// The state of a ballot that a majority has promised. It covers the slots of one configuration.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub(crate) ballot: Ballot,
    pub(crate) me: NodeId,
    pub(crate) mode: Mode,
    /// Slots below this one were chosen in other ballots.
    pub(crate) first: Slot,
    /// The members whose votes count.
    pub(crate) voters: BTreeSet<NodeId>,
    /// Whether this node's vote alone is a quorum (PROPOSER-8).
    alone: bool,
    /// Log mode only: the slots of this configuration.
    pub(crate) window: ConfigurationWindow,
    pub(crate) recovered_values: RecoveredValues,
    /// The highest slot proposed in this ballot.
    last_proposed: Slot,
    pub(crate) next_slot: Slot,
    pub(crate) rounds: Rounds,
    /// Every slot below this one is chosen. Stays 0 if slots are independent instances.
    pub(crate) below: Slot,
    /// One past the highest slot recovered in phase 1 or chosen since. Reads must wait for all
    /// earlier slots. This includes slots after a gap, since the local learner may fill the gap
    /// from another ballot.
    recovered: Slot,
    pub(crate) queue: ProposalQueue,
    /// Timestamps new entries, once log time is enabled.
    pub(crate) clock: LeaderClock,
    /// The highest timestamp among the recovered values.
    recovered_ms: u64,
    /// The labs' library only: instances with a queued, in-flight or chosen value in this ballot.
    /// They stay until forgotten. A second value would violate PROPOSER-2, and an acceptor that
    /// missed the first would vote for it.
    assigned_slots: BTreeSet<Slot>,
    /// The nodes that repeated a proposal which is already chosen.
    inform_again: BTreeSet<NodeId>,
    last_forwarder: LastForwarder,
    /// The progress that Accept requests carry, and until when it may lag. So nodes that do not wait for it apply in batches.
    carried: (Progress, Duration),
    pub(crate) peers: Peers,
    pub(crate) barriers: ReadBarriers,
    linger_armed: bool,
    resend_armed: bool,
    timeout: AdaptiveTimeout,
    /// Whether no majority replied within the last resend timeout.
    is_isolated: bool,
    /// The send marks when the resend timer was set. Only messages up to these are old enough to
    /// resend.
    old: SendMarks,
}

impl Leader {
    /// Starts leading. Values recovered in phase 1 are proposed first. `first` is the first slot
    /// not known to be chosen. `alone` is whether this node's vote alone is a quorum.
    pub(crate) fn new(
        config: &Config,
        campaign: Campaign,
        (first, alone): (Slot, bool),
        down: &BTreeSet<NodeId>,
    ) -> Self {
        campaign.check_won(config.me.node, first, alone);
        let ballot = campaign.ballot();
        let (mut votes, configuration, position) = campaign.into_parts();
        let recovered_values: BTreeMap<Slot, Value> =
            votes.split_off(&first).into_iter().map(|(slot, vote)| (slot, vote.value)).collect();
        let me = config.me.node;
        let end = recovered_values.last_key_value().map_or(first, |(slot, _)| slot.next());
        let own = recovered_values
            .iter()
            .filter(|(_, value)| value.as_ref().is_some_and(|p| is_own(p.id)));
        let config_slots = match config.mode {
            Mode::Log => own.map(|(slot, _)| *slot).collect(),
            Mode::Instances => BTreeSet::new(),
        };
        let members = configuration.members();
        let voters = configuration.voters.clone();
        let window = ConfigurationWindow::new(configuration, config_slots);
        let mut lead = Leader {
            ballot,
            me,
            mode: config.mode,
            first,
            voters,
            alone,
            window,
            last_proposed: Slot(0),
            next_slot: end,
            rounds: Rounds::default(),
            below: if config.mode == Mode::Log { first } else { Slot(0) },
            recovered: end,
            queue: ProposalQueue::with_in_flight(
                recovered_values.values().flatten().map(|p| p.id).collect(),
            ),
            clock: LeaderClock::default(),
            recovered_ms: recovered_values.values().flatten().map(|p| p.time_ms).max().unwrap_or(0),
            assigned_slots: recovered_values.keys().copied().collect(),
            recovered_values: RecoveredValues::new(recovered_values, first..end),
            inform_again: BTreeSet::new(),
            last_forwarder: LastForwarder::default(),
            carried: Default::default(),
            peers: Peers::default(),
            barriers: ReadBarriers::default(),
            linger_armed: false,
            resend_armed: false,
            timeout: AdaptiveTimeout::default(),
            is_isolated: false,
            old: SendMarks::default(),
        };
        lead.add_peers(members, down);
        if let Some(position) = &position {
            // The campaign was for the configuration after that position.
            let _ = lead.on_members(position, down);
        }
        lead
    }

    pub(crate) fn add_peers(&mut self, members: BTreeSet<NodeId>, down: &BTreeSet<NodeId>) {
        for node in members.into_iter().filter(|node| *node != self.me) {
            self.peers.add(node, down);
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Whether this node's vote alone is a quorum.
    pub(crate) fn is_alone(&self) -> bool {
        self.alone
    }

    /// Whether this leader needs a majority, and none replied within the last resend timeout.
    pub(crate) fn lacks_quorum(&self) -> bool {
        self.is_isolated && !self.alone
    }

    /// The first slot that this ballot covers.
    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    /// Returns the votes counted for each round, newest round first.
    pub(crate) fn counted(&self) -> impl Iterator<Item = (Ballot, Round, &BTreeSet<NodeId>)> {
        self.rounds.counted().map(|(round, votes)| (self.ballot, round, votes))
    }

    /// Returns the chosen rounds and slots.
    pub(crate) fn progress(&self) -> Progress {
        Progress { through: self.rounds.through(), below: self.below }
    }

    fn members(&self) -> Vec<NodeId> {
        self.peers.nodes().chain([self.me]).collect()
    }

    /// Queues a proposal, unless it is a duplicate. `from` is the node that waits for the result.
    pub(crate) fn enqueue(&mut self, wanted: PendingProposal, from: Option<NodeId>) {
        let from = from.filter(|node| *node != self.me);
        let id = wanted.proposal.id;
        if self.queue.has_chosen(id) {
            self.inform_again.extend(from);
            return;
        }
        if let Some(slot) = wanted.slot {
            if !self.assigned_slots.insert(slot) {
                let status = self.rounds.wait_for(slot, from);
                // A slot that is neither in a retained round nor queued is already chosen.
                let is_chosen = status == SlotStatus::Chosen
                    || (status == SlotStatus::Unknown && !self.queue.has_slot(slot));
                self.inform_again.extend(from.filter(|_| is_chosen));
                return;
            }
        } else if self.queue.holds(id) {
            return;
        }
        self.queue.push(wanted, from);
    }

    /// Queues a proposal to be proposed once, and returns its future slot. In log mode, queued
    /// proposals get consecutive slots.
    pub(crate) fn enqueue_last(&mut self, proposal: Proposal) -> Slot {
        let slot = Slot(self.next_slot.0 + self.queue.len() as u64);
        self.queue.push(PendingProposal { slot: None, proposal }, None);
        slot
    }

    /// Like `enqueue_last`, but at the front of the queue.
    pub(crate) fn enqueue_first(&mut self, proposal: Proposal) -> Slot {
        // This shifts the queued proposals to later slots, which would break the slots given to
        // offers. It is safe for a sole survivor, which accepts no offers.
        assert!(self.alone, "PROPOSER-6: a proposal overtakes the offers in the queue");
        self.queue.push_first(PendingProposal { slot: None, proposal });
        self.next_slot
    }

    /// Whether a proposal is known to be chosen in this ballot.
    pub(crate) fn has_chosen(&self, id: ProposalId) -> bool {
        self.queue.has_chosen(id)
    }

    /// Gives a round its number, without sending it.
    pub(crate) fn line_up(&mut self, entries: Vec<Entry>, waiters: BTreeSet<NodeId>) -> Round {
        if self.mode == Mode::Log {
            self.check_slots(&entries);
        }
        let highest = entries.iter().map(|(slot, _)| *slot).max().unwrap_or_default();
        self.last_proposed = self.last_proposed.max(highest);
        self.rounds.add(entries, waiters)
    }

    /// Panics unless this ballot may propose `entries` in a log.
    fn check_slots(&self, entries: &[Entry]) {
        let (Some((first, _)), Some((last, _))) = (entries.first(), entries.last()) else {
            panic!("PROPOSER-5: a round has no slot");
        };
        let Leader { ballot, last_proposed, .. } = self;
        assert!(*first >= self.first, "PROPOSER-2: another ballot has chosen slot {first}");
        assert!(
            first > last_proposed,
            "PROPOSER-2: {ballot} proposes slot {first} after slot {last_proposed}"
        );
        debug_assert!(
            entries.is_sorted_by(|(one, _), (next, _)| one < next),
            "PROPOSER-2: a round of {ballot} repeats a slot, or is out of order"
        );
        // A corrupt position can break this assertion.
        debug_assert!(
            *last < self.limit(),
            "PROPOSER-7: the configuration of slot {last} is unknown"
        );
    }

    /// Answers completed barriers. Then sends recovered rounds, new proposals and Confirm requests,
    /// within the limits.
    pub(crate) fn pump(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        self.answer(out);
        self.line_up_recovered(config);
        for round in self.rounds.unsent() {
            self.send_round(config, round, out);
        }
        while !self.queue.is_empty() && self.rounds.has_room(&config.limits) {
            let (entries, waiters) = self.next_batch(config, out.now);
            if entries.is_empty() {
                break;
            }
            let round = self.line_up(entries, waiters);
            self.send_round(config, round, out);
        }
        if self.recovered_values.is_empty() {
            self.fill_up(config, out);
        }
        let from = match is_planted(Bug::ReadBelowRecovered) {
            true => self.below,
            false => self.below.max(self.recovered),
        };
        if self.knows_members()
            && let Some(id) = self.barriers.begin(from)
        {
            self.ask_witnesses(config, id, out);
        }
        self.arm_resend(config, out);
    }

    /// Sends a Confirm request to the last one's witnesses, if they can answer at once, and else to all members. An acceptor
    /// that stores votes answers only after its disk.
    fn ask_witnesses(&mut self, config: &Config, id: u64, out: &mut Out<impl ProposerCore>) {
        let witnesses = self.barriers.witnesses();
        let is_ready = |node: &NodeId| {
            (*node == self.me || self.peers.reachable().any(|(peer, _)| peer == *node))
                && !self.rounds.owed_by(*node, self.rounds.last())
        };
        let suffice = witnesses.iter().all(is_ready) && is_majority(&self.voters, witnesses, 0);
        let is_asked = |node: &NodeId| !suffice || *node == self.me || witnesses.contains(node);
        let (asked, spared): (_, Vec<NodeId>) = self.members().into_iter().partition(is_asked);
        out.send(Outbound::Acceptors(asked, ToAcceptor::Confirm { ballot: self.ballot, id }));
        if !spared.is_empty() && !self.linger_armed {
            self.arm_linger(config, out);
        }
        self.barriers.spare(id, spared);
    }

    /// Sends the Confirm requests in flight to the members that they have spared.
    fn ask_spared(&mut self, out: &mut Out<impl ProposerCore>) {
        for (id, spared) in self.barriers.take_spared() {
            out.send(Outbound::Acceptors(spared, ToAcceptor::Confirm { ballot: self.ballot, id }));
        }
    }

    fn arm_linger(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        self.linger_armed = true;
        out.set_timer(Timer::Linger, config.timing.linger, config.timing.linger);
    }

    /// Sends all members what only some have got: the progress, and the Confirm requests.
    pub(crate) fn on_linger(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        self.linger_armed = false;
        self.announce(out);
        self.ask_spared(out);
        self.arm_resend(config, out);
    }

    /// Continues the former leader's clock, and tells the acceptors.
    pub(crate) fn continue_clock(&mut self, former: LeaderClock, out: &mut Out<impl ProposerCore>) {
        let (ballot, time_ms) = (self.ballot, former.timestamp_ms(out.now));
        if time_ms > 0 {
            out.send(Outbound::Acceptors(self.members(), ToAcceptor::KeepTime { ballot, time_ms }));
        }
        // The acceptors follow the recovered timestamps too, and must not run ahead of this clock.
        let time_ms = time_ms.max(self.recovered_ms);
        if time_ms > 0 {
            self.clock.keep_time(time_ms, out.now);
        }
    }

    fn next_batch(&mut self, config: &Config, now: Duration) -> (Vec<Entry>, BTreeSet<NodeId>) {
        let (mut entries, mut waiters, mut bytes) = (vec![], BTreeSet::new(), 0);
        if !self.recovered_values.is_empty() {
            return (entries, waiters);
        }
        let limit = self.limit();
        while let Some(wanted) = self.queue.first() {
            let is_early = self.alone && !is_own(wanted.proposal.id);
            if is_early || wanted.slot.unwrap_or(self.next_slot) >= limit {
                break;
            }
            bytes += wanted.proposal.command.len();
            let full = bytes > config.limits.bytes_per_round_max
                || entries.len() >= config.limits.entries_per_round_max;
            if full && !entries.is_empty() {
                break;
            }
            let Some((mut wanted, from)) = self.queue.take_first() else { break };
            wanted.proposal.time_ms = self.clock.timestamp_ms(now);
            let slot = wanted.slot.unwrap_or(self.next_slot);
            self.next_slot = self.next_slot.max(slot.next());
            waiters.extend(from);
            entries.push((slot, Some(wanted.proposal)));
        }
        (entries, waiters)
    }

    pub(crate) fn send_round(
        &mut self,
        config: &Config,
        round: Round,
        out: &mut Out<impl ProposerCore>,
    ) {
        let is_awaited = self.mode == Mode::Instances || self.last_forwarder.get(out.now).is_some();
        if is_awaited || out.now >= self.carried.1 {
            self.carried = (self.progress(), out.now + config.timing.linger);
        }
        let (progress, members) = (self.carried.0, self.members());
        let Some(entries) = self.rounds.send(round, progress.through) else { return };
        let message = ToAcceptor::Accept { ballot: self.ballot, round, entries, progress };
        out.send(Outbound::Acceptors(members, message));
        self.peers.announce_to_all(progress.through);
    }

    pub(crate) fn on_accepted(
        &mut self,
        config: &Config,
        from: NodeId,
        round: Round,
        out: &mut Out<impl ProposerCore>,
    ) {
        if self.rounds.votes(round).is_none() || self.peers.is_retired(from) {
            return;
        }
        if from != self.me && !self.peers.contains(from) {
            out.alarm(format!("{from} voted but is not a member"));
            return;
        }
        let Some((carried, again)) = self.rounds.vote(round, from) else { return };
        // The other voter is back. From now on both votes are needed, and clients need not wait.
        let is_joined = self.alone && from != self.me && self.voters.contains(&from);
        self.alone &= !is_joined;
        self.peers.on_ack(from, carried);
        let extra = usize::from(again && is_planted(Bug::VoteCountedTwice));
        let is_chosen = self.rounds.votes(round).is_some_and(|votes| {
            (self.alone && votes.contains(&self.me)) || is_majority(&self.voters, votes, extra)
        });
        if self.rounds.is_open(round) && is_chosen {
            self.is_isolated = false;
            let entries = self.rounds.choose(round);
            for (slot, value) in &entries {
                self.recovered = self.recovered.max(slot.next());
                if let Some(proposal) = value {
                    self.queue.on_chosen(proposal.id);
                }
            }
            out.send(Outbound::Learner(self.me, ToLearner::Decided { entries }));
            self.advance(config, out);
        } else if is_joined {
            self.pump(config, out);
        }
        let kept_max = match self.mode {
            Mode::Log => config.limits.rounds_kept_max,
            Mode::Instances => usize::MAX,
        };
        self.rounds.drop_known(self.peers.len() + 1, kept_max);
    }

    /// Handles a reply that a slot of `round` is forgotten, and therefore chosen. Returns `false`
    /// if the round is not known to be chosen, which means that another ballot chose the slot.
    pub(crate) fn on_forgotten(
        &mut self,
        config: &Config,
        from: NodeId,
        round: Round,
        out: &mut Out<impl ProposerCore>,
    ) -> bool {
        // Only chosen rounds are ever discarded.
        if !self.rounds.is_open(round) || config.mode == Mode::Instances {
            self.on_accepted(config, from, round, out);
            return true;
        }
        false
    }

    /// Advances the chosen prefix. The next Accept or an Inform tells the waiting nodes.
    fn advance(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        let (last, mut waiters) = self.rounds.advance();
        if let (Mode::Log, Some(slot)) = (self.mode, last) {
            self.below = self.below.max(slot.next());
        }
        self.pump(config, out);
        if let Some(node) = waiters.iter().find(|node| **node != self.me) {
            self.last_forwarder.set(*node, out.now);
        }
        if self.mode == Mode::Log && self.below >= self.next_slot {
            waiters
                .extend(self.last_forwarder.get(out.now).filter(|node| self.peers.contains(*node)));
        }
        waiters.append(&mut self.inform_again);
        self.inform(waiters, out);
        if self.peers.need_announcement(self.rounds.through()) {
            // Steady writes keep postponing the timer, and a read must not wait for it.
            self.ask_spared(out);
            self.arm_linger(config, out);
        }
    }

    /// Sends the progress to the waiting nodes that have not been sent it yet.
    fn inform(&mut self, waiters: BTreeSet<NodeId>, out: &mut Out<impl ProposerCore>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for node in waiters {
            if self.peers.announce_to(node, progress.through) {
                out.send(Outbound::Learner(node, ToLearner::Inform { ballot, progress }));
            }
        }
    }

    /// Answers nodes that repeated a chosen proposal, since their first answer was lost.
    pub(crate) fn inform_again(&mut self, out: &mut Out<impl ProposerCore>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for node in std::mem::take(&mut self.inform_again) {
            out.send(Outbound::Learner(node, ToLearner::Inform { ballot, progress }));
        }
    }

    /// Announces the progress to every reachable member that has not been sent it yet.
    pub(crate) fn announce(&mut self, out: &mut Out<impl ProposerCore>) {
        let (ballot, progress) = (self.ballot, self.progress());
        self.peers.announce_to_reachable(progress.through, |node| {
            out.send(Outbound::Learner(node, ToLearner::Announce { ballot, progress }));
        });
    }

    pub(crate) fn forget(&mut self, below: Slot) {
        let members = self.members();
        self.rounds.forget(below, &members);
        self.queue.forget(below);
        self.assigned_slots = self.assigned_slots.split_off(&below);
    }

    pub(crate) fn on_known(&mut self, from: NodeId, progress: Progress) {
        self.peers.on_ack(from, progress.through);
    }

    pub(crate) fn on_confirmed(
        &mut self,
        config: &Config,
        from: NodeId,
        id: u64,
        out: &mut Out<impl ProposerCore>,
    ) {
        let Some(acks) = self.barriers.on_ack(id, from) else { return };
        let alone = self.alone && acks.contains(&self.me);
        let is_confirmed = alone || is_majority(&self.voters, acks, 0);
        if !is_confirmed && !is_planted(Bug::ReadUnconfirmed) {
            return;
        }
        self.is_isolated = false;
        let (ballot, progress) = (self.ballot, self.progress());
        for (node, id) in self.barriers.confirm(id, self.me, progress.below) {
            // Reply now, so the node does not mistake slow disks for a dead leader.
            let (id, from) = (ProposalId { seq: PROBE_SEQ, ..id }, Slot(0));
            let message = Message::Barrier { id, ballot, progress, from };
            out.send(Outbound::Proposer(node, message));
        }
        self.pump(config, out);
    }

    /// Answers the barriers whose earlier slots are all chosen.
    fn answer(&mut self, out: &mut Out<impl ProposerCore>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for (node, id, from) in self.barriers.take_answers(self.me, progress.below) {
            assert!(
                from <= self.below,
                "PROPOSER-9: a read would wait for open slots below {from}"
            );
            let message = Message::Barrier { id, ballot, progress, from };
            out.send(Outbound::Proposer(node, message));
        }
    }

    /// Returns the reachable peers that have unacknowledged messages up to the given marks.
    fn owing(&self, sent: SendMarks) -> impl Iterator<Item = NodeId> {
        self.peers.reachable().filter_map(move |(node, acked)| {
            let owes = acked < sent.through
                || self.rounds.owed_by(node, sent.round)
                || self.barriers.owed_by(node, sent.confirm).next().is_some();
            owes.then_some(node)
        })
    }

    fn sent(&self) -> SendMarks {
        let confirm = self.barriers.last();
        SendMarks { round: self.rounds.last(), confirm, through: self.rounds.through() }
    }

    /// Sets the resend timer if a message is unacknowledged and the timer is not running.
    pub(crate) fn arm_resend(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        let all = self.sent();
        let own = self.rounds.owed_by(self.me, all.round) || self.barriers.is_asking(u64::MAX);
        let owed = own || self.owing(all).next().is_some();
        if owed && !self.resend_armed {
            self.resend_armed = true;
            self.old = all;
            let bytes = self.rounds.bytes_owed(self.peers.len() + 1);
            let after = self.timeout.time(config.timing.resend, bytes);
            out.set_timer(Timer::Resend, after, after * 2);
        }
    }

    /// Handles the resend timeout: resends unacknowledged messages from before the timer was set.
    pub(crate) fn resend(&mut self, config: &Config, out: &mut Out<impl ProposerCore>) {
        self.resend_armed = false;
        // `pause_max` is a number of resend timeouts, each lasting up to twice `resend`. So a node
        // that becomes reachable again waits at most `backoff_max` plus one timeout.
        let pause_max = (config.timing.backoff_max.as_micros()
            / (2 * config.timing.resend.as_micros()).max(1))
        .max(1) as u32;
        let old = self.old;
        match self.rounds.through() < old.round {
            true => self.timeout.grow(),
            false => self.timeout.shrink(),
        }
        let mut now = vec![self.me];
        let owing: Vec<NodeId> = self.owing(old).collect();
        let is_stuck = self.rounds.through() < old.round;
        self.is_isolated = is_stuck || self.barriers.is_asking(old.confirm);
        for node in owing {
            if self.peers.on_resend_timeout(node, is_stuck, pause_max) {
                now.push(node);
            }
        }
        for node in now {
            self.resend_to(node, out);
        }
        self.arm_resend(config, out);
    }

    /// Resends after a reconnect, since messages sent while the link was down are lost.
    pub(crate) fn resend_all_to(&mut self, node: NodeId, out: &mut Out<impl ProposerCore>) {
        self.old = self.sent();
        let is_there = |peer: &NodeId| peer.machine() == node.machine();
        let members: Vec<NodeId> = self.peers.nodes().filter(is_there).collect();
        members.into_iter().for_each(|member| self.resend_to(member, out));
    }

    /// Resends to `node` the unacknowledged messages that are old enough.
    pub(crate) fn resend_to(&mut self, node: NodeId, out: &mut Out<impl ProposerCore>) {
        let (ballot, progress) = (self.ballot, self.progress());
        let old = self.old;
        let mut sent = false;
        for (round, entries) in self.rounds.repeat(node, old.round) {
            sent = true;
            let message = ToAcceptor::Accept { ballot, round, entries, progress };
            out.send(Outbound::Acceptors(vec![node], message));
        }
        for id in self.barriers.owed_by(node, old.confirm) {
            let message = ToAcceptor::Confirm { ballot, id };
            out.send(Outbound::Acceptors(vec![node], message));
        }
        if !sent && self.peers.owes_ack(node, old.through) {
            out.send(Outbound::Learner(node, ToLearner::Announce { ballot, progress }));
            sent = true;
        }
        if sent {
            self.peers.announce_to(node, progress.through);
        }
    }

    pub(crate) fn invariants(&self) {
        let beyond = self.window.until().filter(|until| self.last_proposed >= *until);
        assert!(
            beyond.is_none(),
            "PROPOSER-7: proposed for slot {} of another configuration",
            self.last_proposed
        );
        assert!(self.voters.contains(&self.me), "PROPOSER-7: leads without being a voter");
        if self.mode == Mode::Log {
            let Leader { first, below, recovered, last_proposed, next_slot, .. } = *self;
            assert!(
                last_proposed < next_slot,
                "PROPOSER-2: slot {next_slot} is next, but has a value"
            );
            assert!(
                first <= below && below <= next_slot,
                "PROPOSER-5: chosen below slot {below}, outside this ballot's slots {first} to {next_slot}"
            );
            assert!(
                recovered <= next_slot,
                "PROPOSER-9: reads wait for slot {next_slot}, which has no value"
            );
        }
        self.rounds.invariants();
    }
}
