//! Phase 2: one ballot, any number of slots, a bounded number of Accept messages under way.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_acceptor::{
    Ballot, Entry, Message as ToAcceptor, Progress, Round, Slot, Value, is_own,
};
use quorate_learner::{Message as ToLearner, Mode};
use quorate_protocol::{
    AdaptiveTimeout, LogClock, NodeId, Out,
    log::{Proposal, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    barriers::{NOBODYS, ReadBarriers},
    campaign::Campaign,
    config::Config,
    configuration_window::ConfigurationWindow,
    core::{Outbound, Proposer, Timer, is_majority},
    messages::{Message, PendingProposal},
    proposal_queue::ProposalQueue,
    rounds::{Rounds, Standing},
};

/// What is known of another member.
#[derive(Clone, Debug, Default)]
struct Peer {
    /// Through which round it was told that everything is chosen.
    told: Round,
    /// Through which round it is known to have heard so.
    known: Round,
    down: bool,
    /// Resend timers to let pass before it is spoken to again, and how many that was last time.
    pause: u32,
    last_pause: u32,
    /// Whether it has asked us for something since it was last spoken to again: then it is there.
    asks: bool,
}

/// What was sent, and through which number: rounds, questions of reads, and what is said to be chosen.
#[derive(Clone, Copy, Debug, Default)]
struct SendMarks {
    round: Round,
    confirm: u64,
    through: Round,
}

/// A ballot that a majority of one configuration has promised, for the slots that it rules.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub(crate) ballot: Ballot,
    pub(crate) me: NodeId,
    pub(crate) mode: Mode,
    /// What is below was chosen in other ballots.
    pub(crate) first: Slot,
    /// Whose votes count.
    pub(crate) voters: BTreeSet<NodeId>,
    /// Whether our own is enough (PROPOSER-8).
    alone: bool,
    /// Of a log: the slots that they rule.
    pub(crate) window: ConfigurationWindow,
    /// What phase 1 showed and is not lined up yet, from `lined_up` on and below `end`.
    pub(crate) shown: BTreeMap<Slot, Value>,
    pub(crate) lined_up: Slot,
    pub(crate) end: Slot,
    /// The highest slot that we have proposed something for.
    pub(crate) last_proposed: Slot,
    pub(crate) next_slot: Slot,
    pub(crate) rounds: Rounds,
    /// Every slot below is chosen. Stays 0 where slots are instances.
    pub(crate) below: Slot,
    /// First slot above what phase 1 brought up, and above every slot that was chosen since, also
    /// where one below is not: our learner may know that one from another ballot. Reads must wait
    /// for all below.
    pub(crate) recovered: Slot,
    pub(crate) queue: ProposalQueue,
    /// Stamps what is placed, once log time is kept.
    clock: Option<LogClock>,
    /// The labs' library only: instances that this ballot has a value for, in the queue, under way
    /// or chosen. They stay until they are forgotten: a second value for one would break PROPOSER-2, and an
    /// acceptor that missed the first would vote for it.
    pub(crate) held_slots: BTreeSet<Slot>,
    /// The nodes that repeated a proposal which is already chosen.
    pub(crate) inform_again: BTreeSet<NodeId>,
    peers: BTreeMap<NodeId, Peer>,
    pub(crate) barriers: ReadBarriers,
    resend_armed: bool,
    patience: AdaptiveTimeout,
    /// Whether no majority has answered for as long as that timer takes.
    pub(crate) is_left: bool,
    /// What had been said when the resend timer was set: only that is old enough to be repeated.
    old: SendMarks,
}

impl Leader {
    /// Begins to lead. What phase 1 showed is proposed again first; `first` is the first slot that
    /// is not known to be chosen, `alone` whether our own vote is enough.
    pub(crate) fn new(
        config: &Config,
        campaign: Campaign,
        (first, alone): (Slot, bool),
        down: &BTreeSet<NodeId>,
    ) -> Self {
        let ballot = campaign.ballot();
        let (mut votes, configuration, position) = campaign.into_parts();
        let shown: BTreeMap<Slot, Value> =
            votes.split_off(&first).into_iter().map(|(slot, vote)| (slot, vote.value)).collect();
        let me = config.me.node;
        let end = shown.last_key_value().map_or(first, |(slot, _)| slot.next());
        let own = shown.iter().filter(|(_, value)| value.as_ref().is_some_and(|p| is_own(p.id)));
        let unjudged = match config.mode {
            Mode::Log => own.map(|(slot, _)| *slot).collect(),
            Mode::Instances => BTreeSet::new(),
        };
        let members = configuration.members();
        let voters = configuration.voters.clone();
        let window = ConfigurationWindow::new(configuration, unjudged);
        let mut lead = Leader {
            ballot,
            me,
            mode: config.mode,
            first,
            voters,
            alone,
            window,
            lined_up: first,
            end,
            last_proposed: Slot(0),
            next_slot: end,
            rounds: Rounds::default(),
            below: if config.mode == Mode::Log { first } else { Slot(0) },
            recovered: end,
            queue: ProposalQueue::with_held(shown.values().flatten().map(|p| p.id).collect()),
            clock: None,
            held_slots: shown.keys().copied().collect(),
            shown,
            inform_again: BTreeSet::new(),
            peers: BTreeMap::new(),
            barriers: ReadBarriers::default(),
            resend_armed: false,
            patience: AdaptiveTimeout::default(),
            is_left: false,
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
            let new = || Peer { down: down.contains(&node.home()), ..Peer::default() };
            self.peers.entry(node).or_insert_with(new);
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Whether our own vote is enough.
    pub(crate) fn is_alone(&self) -> bool {
        self.alone
    }

    /// First slot that this ballot has something to say about.
    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    /// Whose votes were counted in each round, from the newest one on downwards.
    pub(crate) fn counted(&self) -> impl Iterator<Item = (Ballot, Round, &BTreeSet<NodeId>)> {
        self.rounds.counted().map(|(round, votes)| (self.ballot, round, votes))
    }

    /// What is chosen.
    pub(crate) fn progress(&self) -> Progress {
        Progress { through: self.rounds.through(), below: self.below }
    }

    fn members(&self) -> Vec<NodeId> {
        self.peers.keys().copied().chain([self.me]).collect()
    }

    /// Adds a proposal, unless it is being looked after already. `from` waits to hear of it.
    pub(crate) fn enqueue(&mut self, wanted: PendingProposal, from: Option<NodeId>) {
        let from = from.filter(|node| *node != self.me);
        let id = wanted.proposal.id;
        if self.queue.has_chosen(id) {
            self.inform_again.extend(from);
            return;
        }
        if let Some(slot) = wanted.slot {
            if !self.held_slots.insert(slot) {
                let standing = self.rounds.wait_for(slot, from);
                // Of what is in no round and does not wait, all is known: it is chosen.
                let is_chosen = standing == Standing::Chosen
                    || (standing == Standing::Unknown && !self.queue.has_slot(slot));
                self.inform_again.extend(from.filter(|_| is_chosen));
                return;
            }
        } else if self.queue.holds(id) {
            return;
        }
        self.queue.push(wanted, from);
    }

    /// Adds what is to be proposed once, and tells the slot that it will get: everything in the
    /// queue of a log takes the next one.
    pub(crate) fn enqueue_last(&mut self, proposal: Proposal) -> Slot {
        let slot = Slot(self.next_slot.0 + self.queue.len() as u64);
        self.queue.push(PendingProposal { slot: None, proposal }, None);
        slot
    }

    /// The same for what nothing may stand before.
    pub(crate) fn enqueue_first(&mut self, proposal: Proposal) -> Slot {
        self.queue.push_first(PendingProposal { slot: None, proposal });
        self.next_slot
    }

    /// Whether a proposal is known to be chosen in this ballot.
    pub(crate) fn has_chosen(&self, id: ProposalId) -> bool {
        self.queue.has_chosen(id)
    }

    /// Gives a round its number, without sending it.
    pub(crate) fn line_up(&mut self, entries: Vec<Entry>, waiters: BTreeSet<NodeId>) -> Round {
        let highest = entries.iter().map(|(slot, _)| *slot).max().unwrap_or_default();
        self.last_proposed = self.last_proposed.max(highest);
        self.rounds.add(entries, waiters)
    }

    /// Answers what can be answered, and sends what the bounds allow: recovered rounds, proposals, questions about the
    /// ballot.
    pub(crate) fn pump(&mut self, config: &Config, out: &mut Out<Proposer>) {
        self.answer(out);
        self.line_up_shown(config);
        for round in self.rounds.unsent() {
            self.send_round(round, out);
        }
        while !self.queue.is_empty() && self.rounds.has_room(&config.limits) {
            let (entries, waiters) = self.next_batch(config, out.now);
            if entries.is_empty() {
                break;
            }
            let round = self.line_up(entries, waiters);
            self.send_round(round, out);
        }
        if self.lined_up >= self.end {
            self.fill_up(config, out);
        }
        let from = match is_planted(Bug::ReadBelowRecovered) {
            true => self.below,
            false => self.below.max(self.recovered),
        };
        if self.knows_members()
            && let Some(id) = self.barriers.begin(from)
        {
            let message = ToAcceptor::Confirm { ballot: self.ballot, id };
            out.send(Outbound::Acceptors(self.members(), message));
        }
        self.arm_resend(config, out);
    }

    /// Log time has come so far.
    pub(crate) fn keep_time(&mut self, ms: u64, now: Duration) {
        self.clock.get_or_insert_with(|| LogClock::new(now)).learn(ms, now);
    }

    fn next_batch(&mut self, config: &Config, now: Duration) -> (Vec<Entry>, BTreeSet<NodeId>) {
        let (mut entries, mut waiters, mut bytes) = (vec![], BTreeSet::new(), 0);
        if self.lined_up < self.end {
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
            wanted.proposal.time_ms = self.clock.map_or(0, |clock| clock.now_ms(now));
            let slot = wanted.slot.unwrap_or(self.next_slot);
            self.next_slot = self.next_slot.max(slot.next());
            waiters.extend(from);
            entries.push((slot, Some(wanted.proposal)));
        }
        (entries, waiters)
    }

    pub(crate) fn send_round(&mut self, round: Round, out: &mut Out<Proposer>) {
        let (progress, members) = (self.progress(), self.members());
        let Some(entries) = self.rounds.send(round) else { return };
        let message = ToAcceptor::Accept { ballot: self.ballot, round, entries, progress };
        out.send(Outbound::Acceptors(members, message));
        for peer in self.peers.values_mut() {
            peer.told = peer.told.max(progress.through);
        }
    }

    pub(crate) fn on_accepted(
        &mut self,
        config: &Config,
        from: NodeId,
        round: Round,
        out: &mut Out<Proposer>,
    ) {
        if self.rounds.votes(round).is_none() {
            return;
        }
        if from != self.me && !self.peers.contains_key(&from) {
            out.alarm(format!("{from} is no member, yet votes"));
            return;
        }
        let Some((carried, again)) = self.rounds.vote(round, from) else { return };
        // The other voter is back. From now on both votes are needed, and clients need not wait.
        let is_joined = self.alone && from != self.me && self.voters.contains(&from);
        self.alone &= !is_joined;
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.known = peer.known.max(carried);
            (peer.pause, peer.last_pause) = (0, 0);
        }
        let extra = usize::from(again && is_planted(Bug::VoteCountedTwice));
        let is_chosen = self.rounds.votes(round).is_some_and(|votes| {
            (self.alone && votes.contains(&self.me)) || is_majority(&self.voters, votes, extra)
        });
        if self.rounds.is_open(round) && is_chosen {
            self.is_left = false;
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

    /// An acceptor has forgotten a slot of a round, so that slot is chosen. False if we do not know
    /// the round to be: then it was chosen in another ballot.
    pub(crate) fn on_forgotten(
        &mut self,
        config: &Config,
        from: NodeId,
        round: Round,
        out: &mut Out<Proposer>,
    ) -> bool {
        // A round that is not kept any more is chosen.
        if !self.rounds.is_open(round) || config.mode == Mode::Instances {
            self.on_accepted(config, from, round, out);
            return true;
        }
        false
    }

    /// Advances the chosen prefix. Waiting nodes learn of it with the next Accept, or by a message of its own.
    fn advance(&mut self, config: &Config, out: &mut Out<Proposer>) {
        let (last, mut waiters) = self.rounds.advance();
        if let (Mode::Log, Some(slot)) = (self.mode, last) {
            self.below = self.below.max(slot.next());
        }
        self.pump(config, out);
        waiters.append(&mut self.inform_again);
        self.inform(waiters, out);
        if self.peers.values().any(|peer| peer.told < self.rounds.through()) {
            let linger = config.timing.linger;
            out.set_timer(Timer::Linger, linger, linger);
        }
    }

    /// Informs the waiting nodes that have not heard it otherwise.
    fn inform(&mut self, waiters: BTreeSet<NodeId>, out: &mut Out<Proposer>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for node in waiters {
            // A node outside the group has no other way to learn it.
            let told = self.peers.get_mut(&node).map(|peer| &mut peer.told);
            if told.as_ref().is_none_or(|told| **told < progress.through) {
                if let Some(told) = told {
                    *told = progress.through;
                }
                out.send(Outbound::Learner(node, ToLearner::Inform { ballot, progress }));
            }
        }
    }

    /// Answers nodes that repeated a chosen proposal, since their first answer was lost.
    pub(crate) fn inform_again(&mut self, out: &mut Out<Proposer>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for node in std::mem::take(&mut self.inform_again) {
            out.send(Outbound::Learner(node, ToLearner::Inform { ballot, progress }));
        }
    }

    /// Announces what is chosen to every member that has not been told.
    pub(crate) fn announce(&mut self, out: &mut Out<Proposer>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for (node, peer) in &mut self.peers {
            if peer.told < progress.through && !peer.down {
                peer.told = progress.through;
                out.send(Outbound::Learner(*node, ToLearner::Announce { ballot, progress }));
            }
        }
    }

    pub(crate) fn forget(&mut self, below: Slot) {
        let members = self.members();
        self.rounds.forget(below, &members);
        self.queue.forget(below);
        self.held_slots = self.held_slots.split_off(&below);
    }

    pub(crate) fn on_known(&mut self, from: NodeId, progress: Progress) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.known = peer.known.max(progress.through);
            (peer.pause, peer.last_pause) = (0, 0);
        }
    }

    pub(crate) fn on_confirmed(
        &mut self,
        config: &Config,
        from: NodeId,
        id: u64,
        out: &mut Out<Proposer>,
    ) {
        let Some(acks) = self.barriers.on_ack(id, from) else { return };
        let alone = self.alone && acks.contains(&self.me);
        let is_confirmed = alone || is_majority(&self.voters, acks, 0);
        if !is_confirmed && !is_planted(Bug::ReadUnconfirmed) {
            return;
        }
        self.is_left = false;
        let (ballot, progress) = (self.ballot, self.progress());
        for (node, id) in self.barriers.confirm(id, self.me, progress.below) {
            // However long the disks take for what is under way, nobody is to take that for silence.
            let (id, from) = (ProposalId { seq: NOBODYS, ..id }, Slot(0));
            let message = Message::Barrier { id, ballot, progress, from };
            out.send(Outbound::Proposer(node, message));
        }
        self.pump(config, out);
    }

    /// Answers the barriers below which everything is chosen.
    fn answer(&mut self, out: &mut Out<Proposer>) {
        let (ballot, progress) = (self.ballot, self.progress());
        for (node, id, from) in self.barriers.take_answers(self.me, progress.below) {
            let message = Message::Barrier { id, ballot, progress, from };
            out.send(Outbound::Proposer(node, message));
        }
    }

    /// A member asks us for something.
    pub(crate) fn on_asked(&mut self, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.asks = true;
        }
    }

    pub(crate) fn on_link(&mut self, node: NodeId, up: bool) {
        for (_, peer) in self.peers.iter_mut().filter(|(peer, _)| peer.home() == node.home()) {
            peer.down = !up;
            (peer.pause, peer.last_pause) = (0, 0);
        }
    }

    /// Whether a member has not acknowledged something of what was said up to these.
    fn owes(&self, (node, peer): (NodeId, &Peer), said: SendMarks) -> bool {
        !peer.down
            && (peer.known < said.through
                || self.rounds.owed_by(node, said.round)
                || self.barriers.owed_by(node, said.confirm).next().is_some())
    }

    fn said(&self) -> SendMarks {
        let confirm = self.barriers.last();
        SendMarks { round: self.rounds.last(), confirm, through: self.rounds.through() }
    }

    /// Sets the resend timer if something said is not acknowledged and it is not set.
    pub(crate) fn arm_resend(&mut self, config: &Config, out: &mut Out<Proposer>) {
        let all = self.said();
        let own = self.rounds.owed_by(self.me, all.round) || self.barriers.is_asking(u64::MAX);
        let owed = own || self.peers.iter().any(|(node, peer)| self.owes((*node, peer), all));
        if owed && !self.resend_armed {
            self.resend_armed = true;
            self.old = all;
            let bytes = self.rounds.bytes_owed(self.peers.len() + 1);
            let after = self.patience.time(config.timing.resend, bytes);
            out.set_timer(Timer::Resend, after, after * 2);
        }
    }

    /// The resend timer has run out: repeats what was said before it was set.
    pub(crate) fn resend(&mut self, config: &Config, out: &mut Out<Proposer>) {
        self.resend_armed = false;
        // The pause counts timers of up to twice `resend` each. A node that is reachable again waits at most
        // `backoff_max` and one timer.
        let pause_max = (config.timing.backoff_max.as_micros()
            / (2 * config.timing.resend.as_micros()).max(1))
        .max(1) as u32;
        let old = self.old;
        match self.rounds.through() < old.round {
            true => self.patience.grow(),
            false => self.patience.shrink(),
        }
        let mut now = vec![self.me];
        let owing: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(node, peer)| self.owes((**node, peer), old))
            .map(|(node, _)| *node)
            .collect();
        // While a majority is missing, keep sending to a live node whose answers were lost.
        let is_stuck = self.rounds.through() < old.round;
        self.is_left = is_stuck || self.barriers.is_asking(old.confirm);
        for node in owing {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            let asks = std::mem::take(&mut peer.asks);
            if peer.pause > 0 && !(is_stuck && asks) {
                peer.pause -= 1;
                continue;
            }
            peer.last_pause = (peer.last_pause * 2 + 1).min(pause_max);
            peer.pause = peer.last_pause;
            now.push(node);
        }
        for node in now {
            self.resend_to(node, out);
        }
        self.arm_resend(config, out);
    }

    /// A link is back: whatever was sent meanwhile is lost.
    pub(crate) fn resend_all_to(&mut self, node: NodeId, out: &mut Out<Proposer>) {
        self.old = self.said();
        let home = |peer: &&NodeId| peer.home() == node.home();
        let members: Vec<NodeId> = self.peers.keys().filter(home).copied().collect();
        members.into_iter().for_each(|member| self.resend_to(member, out));
    }

    /// Repeats to one member what it has not acknowledged and what is old enough.
    pub(crate) fn resend_to(&mut self, node: NodeId, out: &mut Out<Proposer>) {
        let (ballot, progress) = (self.ballot, self.progress());
        let old = self.old;
        let mut said = false;
        for (round, entries) in self.rounds.repeat(node, old.round) {
            said = true;
            let message = ToAcceptor::Accept { ballot, round, entries, progress };
            out.send(Outbound::Acceptors(vec![node], message));
        }
        for id in self.barriers.owed_by(node, old.confirm) {
            let message = ToAcceptor::Confirm { ballot, id };
            out.send(Outbound::Acceptors(vec![node], message));
        }
        if let Some(peer) = self.peers.get_mut(&node) {
            if !said && peer.known < old.through {
                out.send(Outbound::Learner(node, ToLearner::Announce { ballot, progress }));
                said = true;
            }
            if said {
                peer.told = peer.told.max(progress.through);
            }
        }
    }

    pub(crate) fn invariants(&self) {
        let beyond = self.window.until().filter(|until| self.last_proposed >= *until);
        assert!(
            beyond.is_none(),
            "PROPOSER-7: proposed for slot {} which others rule",
            self.last_proposed
        );
        self.rounds.invariants();
    }
}
