//! The leader: replicates, commits by counting, answers reads (sections 5.3, 5.4 and 8), and changes the members
//! (section 6).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use quorate_protocol::{
    Configuration, LastForwarder, LeaderClock, NodeId, Out,
    log::{Index, Proposal, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    messages::{Entry, LogIndex, Match, Message, Payload},
    outputs::{Outbound, RaftCore, Timer, to},
    progress::{Beat, Mode, Progress, append_entries, batch_end},
    reads::ReadBarriers,
    shared::Shared,
};

/// Leader state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leader {
    /// Replication progress of every other member.
    progress: BTreeMap<NodeId, Progress>,
    /// The leader's own log is durable through this index.
    own_match: LogIndex,
    /// The first entry of this term. Once it commits, the commit index covers everything that
    /// earlier leaders committed (section 8).
    first: LogIndex,
    /// The commit index that messages carry. It lags while no follower waits for it, so that they apply entries in batches.
    announced: LogIndex,
    /// The time at which it catches up anyway, so that the next entries carry it and it needs no message of its own.
    announce_at: Duration,
    /// Number of the last round of messages.
    round: u64,
    /// Heartbeats so far.
    beats: u64,
    /// Commands in the log that are not committed.
    proposed: BTreeSet<ProposalId>,
    /// Forwarded proposals, buffered until the mailbox is drained.
    inbox: Vec<(NodeId, Proposal)>,
    /// The node that forwarded each uncommitted entry.
    forwarders: VecDeque<(LogIndex, NodeId)>,
    last_forwarder: LastForwarder,
    reads: ReadBarriers,
    /// The followers that were the first to confirm the last read.
    witnesses: Vec<NodeId>,
    /// Timestamps new commands, once log time is enabled.
    pub(crate) clock: LeaderClock,
    linger_is_set: bool,
    transfer: Option<NodeId>,
    /// The target configuration of the membership change in progress.
    pub(crate) target: Option<Configuration>,
}

impl Leader {
    /// Becomes leader of the current term and appends a no-op.
    pub(crate) fn new(shared: &mut Shared, out: &mut Out<impl RaftCore>) -> Self {
        let mut leader = Leader {
            first: shared.log.last().next(),
            announced: shared.commit,
            announce_at: out.now + shared.config.timing.linger,
            clock: shared.clock.1,
            ..Leader::default()
        };
        let uncommitted = shared.log.slice(shared.commit, shared.log.last());
        leader.proposed.extend(uncommitted.iter().filter_map(|entry| match &entry.payload {
            Payload::Command(proposal) => Some(proposal.id),
            _ => None,
        }));
        leader.retarget(shared);
        leader.append(shared, vec![Payload::NoOp], out);
        let timings = Timings::of(shared);
        timings.set_on_beat(Timer::Heartbeat, timings.heartbeat, out);
        timings.set_on_beat(Timer::Quorum, timings.quorum, out);
        leader
    }

    /// Appends entries in the current term. The local copy counts towards a majority once it is
    /// durable. The leader then acknowledges it to itself, like a follower.
    pub(crate) fn append(
        &mut self,
        shared: &mut Shared,
        mut payloads: Vec<Payload>,
        out: &mut Out<impl RaftCore>,
    ) {
        let term = shared.term;
        for payload in &mut payloads {
            match payload {
                Payload::NoOp => {}
                Payload::Command(proposal) => {
                    assert!(!shared.is_alone(), "RAFT-10: a sole survivor appends a command");
                    proposal.time_ms = self.clock.timestamp_ms(out.now);
                    self.proposed.insert(proposal.id);
                }
                Payload::Configuration(next) => self.check_change(shared, next),
            }
        }
        let entries = payloads.into_iter().map(|payload| Entry { term, payload }).collect();
        shared.append(entries, out);
        if is_planted(Bug::LeaderCountsItselfEarly) {
            self.own_match = shared.log.last();
        }
        let result = Match::Through(shared.log.last());
        out.send(to(shared.me(), Message::Appended { term, round: 0, result }));
        out.want_drained();
    }

    fn has_room(&self, shared: &Shared) -> bool {
        shared.log.last().0 - shared.commit.0 < shared.config.limits.uncommitted_max
    }

    /// Appends an offer at most once. Returns its index and term.
    pub(crate) fn on_offer(
        &mut self,
        shared: &mut Shared,
        proposal: Proposal,
        out: &mut Out<impl RaftCore>,
    ) -> Option<(Index, u64)> {
        let is_leaving = self.transfer.is_some() || !shared.configuration().votes(shared.me());
        if is_leaving || shared.is_alone() || !self.has_room(shared) {
            return None;
        }
        shared.offers.insert(proposal.id);
        self.append(shared, vec![Payload::Command(proposal)], out);
        Some((shared.log.index_at(shared.log.last()), shared.term.0))
    }

    pub(crate) fn on_forward(
        &mut self,
        shared: &Shared,
        from: NodeId,
        proposals: Vec<Proposal>,
        barrier: Option<ProposalId>,
    ) {
        if self.inbox.len() as u64 <= shared.config.limits.uncommitted_max {
            self.inbox.extend(proposals.into_iter().map(|proposal| (from, proposal)));
        }
        if let Some(id) = barrier {
            self.reads.add(from, id);
        }
    }

    /// Appends forwarded and local proposals to the log in a single record.
    pub(crate) fn take_up(&mut self, shared: &mut Shared, out: &mut Out<impl RaftCore>) {
        if let Some(id) = shared.forwarding.pending.take_unsent_barrier() {
            self.reads.add(shared.me(), id);
        }
        if self.transfer.is_some() || shared.is_alone() {
            // Accept no proposals now. Followers forward theirs again, and local proposals stay
            // queued.
            self.inbox.clear();
            return;
        }
        let (me, mut log_index) = (shared.me(), shared.log.last());
        let room =
            shared.config.limits.uncommitted_max.saturating_sub(log_index.0 - shared.commit.0);
        let mut payloads = vec![];
        let pending = &mut shared.forwarding.pending;
        let own = pending.take_unsent().0.into_iter();
        let own = own.filter_map(|id| Some((me, pending.get(id)?.clone())));
        let own: Vec<(NodeId, Proposal)> = own.collect();
        for (from, proposal) in std::mem::take(&mut self.inbox).into_iter().chain(own) {
            if payloads.len() as u64 >= room {
                // Followers retry forwarded proposals. Local proposals wait for room.
                if from == me {
                    shared.forwarding.pending.put_back(proposal.id);
                }
                continue;
            }
            if self.proposed.insert(proposal.id) {
                log_index = log_index.next();
                if from != me {
                    self.forwarders.push_back((log_index, from));
                }
                payloads.push(Payload::Command(proposal));
            }
        }
        if !payloads.is_empty() {
            self.append(shared, payloads, out);
        }
    }

    /// Updates the set of followers to the members of the newest configuration. Members of the
    /// previous configuration stay until the newest is committed.
    pub(crate) fn retarget(&mut self, shared: &Shared) {
        let (newest, log_index) = shared.log.configuration();
        let mut members = newest.members();
        if log_index > shared.commit {
            members.extend(shared.log.configuration_at(log_index.before()).0.members());
        }
        members.remove(&shared.me());
        self.progress.retain(|node, _| members.contains(node));
        for node in members {
            self.progress.entry(node).or_insert_with(|| Progress::new(shared.log.last()));
        }
    }

    /// Handles a heartbeat tick. Resends entries that have been unacknowledged for too long.
    pub(crate) fn tick(&mut self, shared: &Shared, out: &mut Out<impl RaftCore>) {
        self.beats += 1;
        let resend_after = shared.config.timing.resend_after;
        for progress in self.progress.values_mut() {
            if progress.in_flight.is_empty() {
                continue;
            }
            let beats = self.beats - progress.waits_since;
            if beats > resend_after {
                let bytes = shared.log.bytes_of(progress.match_index, progress.next_index.before());
                let time = |beats: u64| shared.config.timing.heartbeat * beats as u32;
                if time(beats) > progress.resend_timeout.time(time(resend_after), bytes) {
                    progress.resend_timeout.grow();
                    progress.resent_through =
                        progress.next_index.before().max(progress.resent_through);
                    progress.probe(LogIndex(0));
                }
            }
        }
        self.retarget(shared);
        if let Some(node) = self.transfer {
            self.hurry(shared, node, out);
        }
        let timings = Timings::of(shared);
        timings.set_on_beat(Timer::Heartbeat, timings.heartbeat, out);
    }

    /// Sends the commit index to all followers that lack it.
    pub(crate) fn broadcast_commit(&mut self) {
        self.linger_is_set = false;
        for progress in self.progress.values_mut() {
            progress.needs_commit = true;
        }
    }

    /// Whether this term's first entry is committed, and with it everything that earlier leaders
    /// committed.
    pub(crate) fn has_committed_in_term(&self, shared: &Shared) -> bool {
        shared.commit >= self.first
    }

    /// Sends each follower its missing entries, as far as its window allows. With `beat`, every
    /// follower gets a message. Sending does not wait for the disk, because the local copy counts
    /// only once it is durable.
    pub(crate) fn pump(
        &mut self,
        shared: &mut Shared,
        mut beat: Beat,
        out: &mut Out<impl RaftCore>,
    ) {
        // Section 8: a read waits for this term's first commit, then for a round sent after the
        // read arrived.
        let rounds_max = shared.config.limits.read_rounds_max;
        let mut asks_witnesses = false;
        if self.reads.want_round(rounds_max)
            && (self.has_committed_in_term(shared) || is_planted(Bug::RaftReadTooEarly))
        {
            asks_witnesses = self.do_witnesses_suffice(shared);
            if !asks_witnesses {
                beat = beat.max(Beat::Any);
            }
            self.reads.begin(self.round + 1, shared.log.index_at(shared.commit).next());
        }
        self.round += 1;
        let is_awaited = self.progress.values().any(|progress| progress.needs_commit)
            || self.last_forwarder.get(out.now).is_some();
        if is_awaited || asks_witnesses || beat > Beat::None || out.now >= self.announce_at {
            (self.announced, self.announce_at) =
                (shared.commit, out.now + shared.config.timing.linger);
        }
        let mut batches: BTreeMap<(LogIndex, LogIndex), Vec<NodeId>> = BTreeMap::new();
        let mut behind = vec![];
        for (node, progress) in &mut self.progress {
            if shared.is_down(*node) {
                continue;
            }
            let is_asked = asks_witnesses && self.witnesses.contains(node);
            let beat = if is_asked { beat.max(Beat::Any) } else { beat };
            let (sends, needs_snapshot) =
                progress.next_messages(shared, self.beats, (beat, self.announced));
            if needs_snapshot {
                behind.push(*node);
            }
            for batch in sends {
                batches.entry(batch).or_default().push(*node);
            }
        }
        let (term, round) = (shared.term, self.round);
        for (ends, nodes) in batches {
            out.send_at_once(Outbound::Peers(
                nodes,
                append_entries(shared, ends, (self.announced, round)),
            ));
        }
        if !behind.is_empty() {
            let position = shared.log.base().clone();
            let message = Message::InstallSnapshot { term, position, round };
            out.send_at_once(Outbound::Peers(behind, message));
        }
        self.arm_linger(shared, asks_witnesses, out);
        self.confirm(shared, out);
    }

    /// Whether the last read's witnesses can confirm the next one at once. A follower that stores entries answers only
    /// after its disk.
    fn do_witnesses_suffice(&self, shared: &Shared) -> bool {
        let is_ready = |node: NodeId| {
            let is_idle = |progress: &Progress| progress.match_index == shared.log.last();
            self.witnesses.contains(&node)
                && !shared.is_down(node)
                && self.progress.get(&node).is_some_and(is_idle)
        };
        !self.witnesses.is_empty()
            && shared.has_quorum(|node| node == shared.me() || is_ready(node))
    }

    /// Whether a read waits for a majority.
    pub(crate) fn is_confirming(&self) -> bool {
        self.reads.first_round().is_some()
    }

    /// Replies to a follower's pre-vote with the entries that it lacks. The follower receives no
    /// requests from the leader, but may still receive replies. The round is 0, so no read depends
    /// on the acknowledgement.
    pub(crate) fn on_pre_vote(&self, shared: &Shared, node: NodeId, out: &mut Out<impl RaftCore>) {
        let Some(progress) = self.progress.get(&node) else { return };
        let prev = match progress.mode {
            Mode::Probe { .. } => progress.next_index.before(),
            // The entries in flight are not arriving.
            Mode::Replicate | Mode::Snapshot { .. } => progress.match_index,
        };
        let message = if prev < shared.log.base_place() {
            let (term, position) = (shared.term, shared.log.base().clone());
            Message::InstallSnapshot { term, position, round: 0 }
        } else {
            append_entries(shared, (prev, batch_end(shared, prev.next())), (shared.commit, 0))
        };
        out.send_at_once(to(node, message));
    }

    /// Sets the timer after which all followers get what only some were sent: the commit index, or the round of a read.
    fn arm_linger(
        &mut self,
        shared: &Shared,
        spares_followers: bool,
        out: &mut Out<impl RaftCore>,
    ) {
        let waits = |(node, progress): (&NodeId, &Progress)| {
            progress.commit_sent < shared.commit && !shared.is_down(*node)
        };
        if !spares_followers && !self.progress.iter().any(waits) {
            // Nothing is owed, so the next commit has the full time to be carried by entries.
            self.linger_is_set &= self.is_confirming();
        } else if !self.linger_is_set {
            self.linger_is_set = true;
            let linger = shared.config.timing.linger;
            out.set_timer(Timer::Linger, linger, linger);
        }
    }

    pub(crate) fn on_appended(
        &mut self,
        shared: &mut Shared,
        from: NodeId,
        round: u64,
        result: Match,
        out: &mut Out<impl RaftCore>,
    ) {
        if from == shared.me() {
            // The leader's own log is durable through this index.
            if let Match::Through(log_index) = result {
                self.own_match = self.own_match.max(log_index);
                self.advance(shared, out);
            }
            return;
        }
        let Some(progress) = self.progress.get_mut(&from) else { return };
        if matches!(result, Match::Through(log_index) if log_index > shared.log.last()) {
            out.alarm(format!("{from} acknowledged entries past the end of the log: {result}"));
            return;
        }
        progress.is_active = true;
        if shared.alone.contains(&from) {
            // RAFT-10: the other survivor is reachable, so a quorum needs both from now on.
            shared.alone.clear();
        }
        progress.acked_round = progress.acked_round.max(round);
        progress.on_result(shared, self.beats, result);
        if self.transfer == Some(from) {
            self.hurry(shared, from, out);
        }
        self.advance(shared, out);
        self.confirm(shared, out);
        // The window may have room now, or the probe has found the next index.
        out.want_drained();
    }

    /// The index through which a node's log is known to be durable and to match the leader's.
    pub(crate) fn match_of(&self, me: NodeId, node: NodeId) -> Option<LogIndex> {
        if node == me {
            return Some(self.own_match);
        }
        self.progress.get(&node).map(|progress| progress.match_index)
    }

    /// Commits the entries of the current term that a majority has stored (section 5.4.2).
    fn advance(&mut self, shared: &mut Shared, out: &mut Out<impl RaftCore>) {
        let me = shared.me();
        let match_of = |node: NodeId| self.match_of(me, node).unwrap_or_default();
        let before = shared.commit;
        let log_indexes: BTreeSet<LogIndex> = match before < shared.log.last() {
            true => shared.configuration().members().into_iter().map(match_of).collect(),
            false => BTreeSet::new(),
        };
        for log_index in log_indexes.into_iter().rev().take_while(|log_index| *log_index > before) {
            let is_ours = shared.log.term_at(log_index) == Some(shared.term);
            if !is_ours && !is_planted(Bug::FormerTermCommitted) {
                // Earlier entries are from older terms too. They commit together with an entry of
                // this term.
                break;
            }
            if shared.has_quorum(|node| match_of(node) >= log_index) {
                assert!(
                    log_index >= self.first,
                    "RAFT-6: {log_index} would be committed by counting, but this term begins at {}",
                    self.first
                );
                shared.commit_through(log_index, out);
                break;
            }
        }
        if shared.commit > before {
            self.committed(before, shared, out);
        }
        self.advance_change(shared, out);
    }

    fn committed(&mut self, before: LogIndex, shared: &Shared, out: &mut Out<impl RaftCore>) {
        for entry in shared.log.slice(before, shared.commit) {
            if let Payload::Command(proposal) = entry.payload {
                self.proposed.remove(&proposal.id);
            }
        }
        while let Some((log_index, node)) = self.forwarders.front()
            && *log_index <= shared.commit
        {
            // A client is waiting on that node.
            if let Some(progress) = self.progress.get_mut(node) {
                progress.needs_commit = true;
            }
            self.last_forwarder.set(*node, out.now);
            self.forwarders.pop_front();
        }
        if shared.commit == shared.log.last()
            && let Some(node) = self.last_forwarder.get(out.now)
            && let Some(progress) = self.progress.get_mut(&node)
        {
            progress.needs_commit = true;
        }
        let (_, log_index) = shared.log.configuration();
        if before < log_index && log_index <= shared.commit {
            // Tell removed members before they stop getting messages.
            self.broadcast_commit();
        }
        out.want_drained();
    }

    /// Completes the reads whose round a majority has acknowledged. No other leader existed when
    /// that round was sent.
    fn confirm(&mut self, shared: &mut Shared, out: &mut Out<impl RaftCore>) {
        let me = shared.me();
        while let Some(round) = self.reads.first_round() {
            let agrees = |node: NodeId| {
                node == me || self.progress.get(&node).is_some_and(|p| p.acked_round >= round)
            };
            let confirmed = shared.has_quorum(agrees);
            if !confirmed && !is_planted(Bug::RaftReadUnconfirmed) {
                break;
            }
            let Some((from, ids)) = self.reads.take_first() else { break };
            self.witnesses.clear();
            let witnesses = self.progress.iter().filter(|(_, it)| it.acked_round >= round);
            self.witnesses.extend(witnesses.map(|(node, _)| *node));
            assert!(round <= self.round, "RAFT-14: round {round} is confirmed, but was never sent");
            assert!(
                from <= shared.log.index_at(shared.commit).next(),
                "RAFT-14: a read would wait for the uncommitted entries before {from}"
            );
            for id in ids {
                if id.node == me {
                    shared.settle_barrier(id, from, out);
                    continue;
                }
                out.send_at_once(to(id.node, Message::Barrier { id, from }));
                if let Some(progress) = self.progress.get_mut(&id.node) {
                    // The follower needs the commit index before it can serve the read.
                    progress.needs_commit = true;
                }
            }
            out.want_drained();
        }
    }

    /// Whether a majority has replied since the last check (thesis, 6.2).
    pub(crate) fn still_has_quorum(
        &mut self,
        shared: &Shared,
        out: &mut Out<impl RaftCore>,
    ) -> bool {
        let me = shared.me();
        let is_active = |node: NodeId| {
            node == me || self.progress.get(&node).is_some_and(|progress| progress.is_active)
        };
        let has_quorum = shared.has_quorum(is_active);
        for progress in self.progress.values_mut() {
            progress.is_active = false;
        }
        let timings = Timings::of(shared);
        timings.set_on_beat(Timer::Quorum, timings.quorum, out);
        has_quorum
    }

    pub(crate) fn on_link_up(&mut self, node: NodeId) {
        for (member, progress) in &mut self.progress {
            if member.machine() == node {
                // Messages in flight were lost with the previous connection.
                let known = progress.match_index > LogIndex(0);
                progress.probe(if known { LogIndex(0) } else { progress.next_index });
            }
        }
    }

    pub(crate) fn on_transfer(
        &mut self,
        shared: &Shared,
        node: NodeId,
        out: &mut Out<impl RaftCore>,
    ) {
        // Proposals would wait for an unreachable node until the transfer times out.
        let is_able = shared.configuration().voters.contains(&node) && !shared.is_down(node);
        if node == shared.me() || !is_able {
            return;
        }
        self.transfer = Some(node);
        let Timings { quorum, .. } = Timings::of(shared);
        out.set_timer(Timer::Transfer, quorum, quorum);
        self.hurry(shared, node, out);
        out.want_drained();
    }

    /// The target of the leadership transfer, if one is under way.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        self.transfer
    }

    /// Aborts the leadership transfer because the target is unreachable, or did not campaign in time.
    pub(crate) fn abort_transfer(&mut self) {
        self.transfer = None;
    }

    /// Sends TimeoutNow to `node` if it has the whole log.
    fn hurry(&self, shared: &Shared, node: NodeId, out: &mut Out<impl RaftCore>) {
        let progress = self.progress.get(&node);
        if progress.is_some_and(|progress| progress.match_index == shared.log.last()) {
            out.send_at_once(to(node, Message::TimeoutNow { term: shared.term }));
        }
    }

    /// Transfers leadership to the voter with the highest match index.
    pub(crate) fn transfer_leadership(&self, shared: &Shared, out: &mut Out<impl RaftCore>) {
        let voters = &shared.configuration().voters;
        let voters = self.progress.iter().filter(|(node, _)| voters.contains(node));
        if let Some((node, _)) = voters.max_by_key(|(_, progress)| progress.match_index) {
            out.send_at_once(to(*node, Message::TimeoutNow { term: shared.term }));
        }
    }

    pub(crate) fn invariants(&self, shared: &Shared) {
        for (node, progress) in &self.progress {
            progress.invariants(*node, shared);
        }
        assert!(
            shared.log.last() >= self.first
                && shared.log.term_at(self.first.max(shared.log.base_place())).is_some(),
            "RAFT-4: a leader's log has become shorter"
        );
        assert!(
            shared.log.last_term() == shared.term,
            "RAFT-4: the last entry of a leader is of {}, not of {}",
            shared.log.last_term(),
            shared.term
        );
    }
}

struct Timings {
    heartbeat: Duration,
    quorum: Duration,
}

impl Timings {
    fn of(shared: &Shared) -> Self {
        let timing = &shared.config.timing;
        Timings { heartbeat: timing.heartbeat, quorum: timing.election.1 }
    }

    /// Sets a timer, rounded down to a multiple of the heartbeat interval. So all leaders on a node
    /// wake together, and their messages share one write.
    fn set_on_beat(&self, timer: Timer, delay: Duration, out: &mut Out<impl RaftCore>) {
        let past_beat = (out.now + delay).as_nanos().checked_rem(self.heartbeat.as_nanos());
        let past_beat = Duration::from_nanos(past_beat.unwrap_or(0) as u64);
        let delay = if past_beat < delay { delay - past_beat } else { delay };
        out.set_timer(timer, delay, delay);
    }
}
