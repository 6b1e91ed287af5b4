//! The peer's core: logic common to all roles, and role transitions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{
    Configuration, Core, Durability, DurableCore, Fenced, Name, NodeId, Out, election_backoff,
    log::{Event, Index, Position, Proposal, ProposalId, Request},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    candidate::Candidate,
    config::Config,
    follower::Follower,
    forwarding::Forwarding,
    invariants::StepStart,
    leader::Leader,
    log::Log,
    messages::{
        Entry, LogIndex, Match, Message, PeerRole, Record, ReplyWithRequests, Status, Term,
    },
    outputs::{Outbound, RaftCore, Timer, to},
    progress::Beat,
    shared::Shared,
};

/// Size of the hard state: term, vote and base.
const HARD_STATE_BYTES: u64 = 64;

/// The peer's role (section 5.1) and its role-specific state.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// One peer of one group.
#[derive(Clone, Debug)]
pub struct Peer {
    pub(crate) shared: Shared,
    pub(crate) role: Role,
    reported_leader: Option<Option<NodeId>>,
    /// The last reported configuration and its log index.
    reported_configuration: Option<(LogIndex, Configuration)>,
}

/// Why recovered entries form no log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BrokenLog {
    /// Entries are missing.
    #[error("the log ends at {last}, but the next entry is at {log_index}")]
    Gap {
        /// The last entry before the gap.
        last: LogIndex,
        /// The first entry after the gap.
        log_index: LogIndex,
    },
    /// An entry's term is below that of the previous entry, or above the current term.
    #[error(
        "the entry at {log_index} has term {found} after term {before}; the current term is {term}"
    )]
    Term {
        /// The entry.
        log_index: LogIndex,
        /// Its term.
        found: Term,
        /// The term of the previous entry.
        before: Term,
        /// The current term.
        term: Term,
    },
}

/// Builds the log from the recovered entries after `base`. `term` is the current term.
fn rebuild_log(
    base: Position,
    mut entries: BTreeMap<LogIndex, Entry>,
    term: Term,
) -> Result<Log, BrokenLog> {
    let mut log = Log::new(base);
    for (log_index, entry) in entries.split_off(&log.base_place().next()) {
        if log_index != log.last().next() {
            return Err(BrokenLog::Gap { last: log.last(), log_index });
        }
        if entry.term < log.last_term() || entry.term > term {
            let (found, before) = (entry.term, log.last_term());
            return Err(BrokenLog::Term { log_index, found, before, term });
        }
        log.append(entry);
    }
    Ok(log)
}

impl Peer {
    /// Recovers a peer from `records`, given in the order in which they became durable.
    ///
    /// # Errors
    /// An entry is missing or out of order.
    pub fn from_records(config: Config, records: Vec<Record>) -> Result<Self, BrokenLog> {
        let (mut term, mut voted_for) = (Term(0), None);
        let mut dead = Fenced::default();
        let mut base: Option<Position> = None;
        let mut entries: BTreeMap<LogIndex, Entry> = BTreeMap::new();
        for record in records {
            // A segment may begin with a hard state that is newer than the records after it.
            let (vote, newer_base) = match record {
                Record::HardState { base, .. } if is_planted(Bug::TermLostWithSegment) => {
                    (None, Some(base))
                }
                Record::HardState { term, voted_for, base, fenced } => {
                    dead.fence_all(&fenced);
                    (Some((term, voted_for)), Some(base))
                }
                Record::Voted { term, voted_for } => (Some((term, voted_for)), None),
                Record::Appended { from, entries: new } => {
                    entries.split_off(&from);
                    entries.extend((from.0..).map(LogIndex).zip(new));
                    (None, None)
                }
                Record::Installed { base } => {
                    entries.clear();
                    (None, Some(base))
                }
            };
            if let Some((of, candidate)) = vote
                && (of > term || (of == term && candidate.is_some()))
            {
                (term, voted_for) = (of, candidate);
            }
            if let Some(newer) = newer_base
                && base.as_ref().is_none_or(|base| newer.log_index >= base.log_index)
            {
                base = Some(newer);
            }
        }
        let base = base.unwrap_or_else(|| Position {
            configuration: config.formation.clone(),
            ..Position::default()
        });
        let log = rebuild_log(base, entries, term)?;
        let commit = log.base_place();
        let forwarding = Forwarding::new(config.me);
        let shared = Shared {
            config,
            term,
            voted_for,
            durable_term: term,
            last_leader_term: term,
            log,
            clock: Default::default(),
            commit,
            next: None,
            forwarding,
            offers: BTreeSet::new(),
            down: BTreeSet::new(),
            fenced: dead,
            alone: BTreeSet::new(),
        };
        let role = Role::Follower(Follower::default());
        Ok(Peer { shared, role, reported_leader: None, reported_configuration: None })
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.shared.term
    }

    /// The candidate that this peer voted for in the current term.
    pub fn voted_for(&self) -> Option<NodeId> {
        self.shared.voted_for
    }

    /// The match index of `node`; for this peer, its last durable index. Returns `None` unless this
    /// peer is the leader and replicates to `node`.
    pub fn match_index(&self, node: NodeId) -> Option<LogIndex> {
        match &self.role {
            Role::Leader(leader) => leader.match_of(self.shared.me(), node),
            Role::Follower(_) | Role::Candidate(_) => None,
        }
    }

    /// The log.
    pub fn log(&self) -> &Log {
        &self.shared.log
    }

    /// The commit index.
    pub fn commit(&self) -> LogIndex {
        self.shared.commit
    }

    /// Whether this peer is the leader.
    pub fn leads(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// `follower`, `candidate` or `leader`.
    pub fn role(&self) -> &'static str {
        match self.role {
            Role::Follower(_) => "follower",
            Role::Candidate(_) => "candidate",
            Role::Leader(_) => "leader",
        }
    }

    /// The current leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.shared.me()),
        }
    }

    /// Returns the peer's status.
    pub fn status(&self) -> Status {
        let shared = &self.shared;
        Status {
            term: shared.term,
            role: match &self.role {
                Role::Follower(_) => PeerRole::Follower,
                Role::Candidate(_) => PeerRole::Candidate,
                Role::Leader(_) => PeerRole::Leader,
            },
            leader: self.leader(),
            commit: shared.commit,
            last: shared.log.last(),
            last_index: shared.log.index_at(shared.log.last()),
            base: shared.log.base().clone(),
            log_bytes: HARD_STATE_BYTES + shared.log.bytes(),
            configuration: shared.configuration().clone(),
        }
    }

    fn report_leader(&mut self, out: &mut Out<Self>) {
        let leader = self.leader();
        if self.reported_leader != Some(leader) {
            self.reported_leader = Some(leader);
            out.send_at_once(Outbound::Log(Event::Role { leader }));
        }
    }

    /// Reports the committed configuration.
    fn report_configuration(&mut self, out: &mut Out<Self>) {
        let (configuration, log_index) = self.shared.log.configuration_at(self.shared.commit);
        match &mut self.reported_configuration {
            Some((at, reported)) if *at == log_index || reported == configuration => {
                *at = log_index
            }
            last_report => {
                let configuration = configuration.clone();
                *last_report = Some((log_index, configuration.clone()));
                out.send_at_once(Outbound::Log(Event::Configured { configuration }));
            }
        }
    }

    /// Sets the election timer. The timeout grows with each term without a leader.
    pub(crate) fn arm_election(&self, out: &mut Out<Self>) {
        let (at_least, at_most) = self.shared.config.timing.election;
        let terms = self.shared.term.0.saturating_sub(self.shared.last_leader_term.0);
        // A testimony skips many terms. They had no elections, so they add no backoff.
        let without = terms % self.shared.config.limits.terms_left_free.max(1);
        let backoff = |timeout| election_backoff(timeout, without);
        out.set_timer(Timer::Election, backoff(at_least), backoff(at_most));
    }

    /// Becomes or remains a follower of `leader`. `term` must not be below the current term.
    pub(crate) fn follow(&mut self, term: Term, leader: Option<NodeId>, out: &mut Out<Self>) {
        if term > self.shared.term {
            self.shared.enter(term, None, out);
        }
        let former = std::mem::replace(&mut self.role, Role::Follower(Follower::of(leader)));
        match former {
            // Keep the timer running: no leader made contact and no vote was granted.
            Role::Follower(_) => {}
            Role::Candidate(_) | Role::Leader(_) => self.arm_election(out),
        }
        for timer in [Timer::Heartbeat, Timer::Linger, Timer::Quorum, Timer::Transfer] {
            out.cancel_timer(timer);
        }
        self.shared.refresh(out);
    }

    fn on_appended(
        &mut self,
        from: NodeId,
        term: Term,
        round: u64,
        result: Match,
        out: &mut Out<Self>,
    ) {
        if term > self.shared.term {
            return self.follow(term, None, out);
        }
        if from == self.shared.me() {
            self.shared.durable_term = self.shared.durable_term.max(term);
        }
        if let Role::Leader(leader) = &mut self.role
            && (term == self.shared.term || is_planted(Bug::FormerTermMatchCounted))
        {
            leader.on_appended(&mut self.shared, from, round, result, out);
        }
    }

    fn on_forward(
        &mut self,
        from: NodeId,
        proposals: Vec<Proposal>,
        barrier: Option<ProposalId>,
        out: &mut Out<Self>,
    ) {
        // Only a leader answers. Its heartbeats tell the sender where to forward.
        if let Role::Leader(leader) = &mut self.role {
            leader.on_forward(&self.shared, from, proposals, barrier);
            out.want_drained();
        }
    }

    /// Handles a reply from `of` and the requests attached to it.
    fn on_appeal(&mut self, of: NodeId, appeal: ReplyWithRequests, out: &mut Out<Self>) {
        let ReplyWithRequests { term, round, result, proposals, barrier } = appeal;
        self.on_appended(of, term, round, result, out);
        self.on_forward(of, proposals, barrier, out);
    }

    /// Relays a message to the leader, which `of` cannot reach. A message is relayed only once, so
    /// it cannot loop.
    fn on_pass_on(
        &mut self,
        from: NodeId,
        of: NodeId,
        appeal: ReplyWithRequests,
        out: &mut Out<Self>,
    ) {
        let is_member = self.shared.configuration().members().contains(&of);
        if !is_member || of == self.shared.me() || self.shared.fenced.holds(of) {
            return;
        }
        match &self.role {
            Role::Leader(_) => self.on_appeal(of, appeal, out),
            Role::Follower(Follower { leader: Some(leader), .. }) => {
                if from == of && *leader != of {
                    out.send_at_once(to(*leader, Message::PassOn { of, appeal }));
                }
            }
            Role::Follower(_) | Role::Candidate(_) => {}
        }
    }

    fn on_log(&mut self, request: Request, out: &mut Out<Self>) {
        match request {
            Request::Propose(proposal) => {
                if self.shared.forwarding.pending.add(proposal) {
                    out.want_drained();
                }
            }
            Request::Offer(proposal) => {
                let id = proposal.id;
                let log_index = match &mut self.role {
                    Role::Leader(leader) => leader.on_offer(&mut self.shared, proposal, out),
                    _ => None,
                };
                out.send_at_once(Outbound::Log(Event::Offered { id, at: log_index }));
            }
            Request::KeepTime { ms } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.clock.keep_time(ms, out.now);
                }
            }
            Request::ReadBarrier { id } => {
                self.shared.forwarding.pending.want_barrier(id);
                out.want_drained();
            }
            Request::Reconfigure(change) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_change(&mut self.shared, &change, out);
                }
            }
            Request::PreferLeader(node) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_transfer(&self.shared, node, out);
                }
            }
            Request::Testify { lost } => self.on_testify(lost, out),
            Request::TakeTestimony(testimony) => self.on_testimony(&testimony, out),
            Request::Subscribe { from } => {
                self.shared.next = Some(from);
                // The subscriber may have restarted, so report the leader again.
                self.reported_leader = None;
                let base = self.shared.log.base().index;
                if from <= base {
                    // The entries that the rsm needs are compacted on this node. Other nodes have
                    // snapshots.
                    let me = self.shared.me();
                    let members = self.shared.configuration().members();
                    let leader = self.leader().filter(|node| *node != me);
                    let ask = leader.or_else(|| members.into_iter().find(|node| *node != me));
                    if let Some(ask) = ask {
                        out.send_at_once(Outbound::Log(Event::Behind { ask, index: base }));
                    }
                }
                self.shared.hand_over(out);
            }
            Request::Forget { saved, below } => self.on_forget(saved, below, out),
        }
    }

    /// Handles the rsm's report that its state is durable through `saved`.
    fn on_forget(&mut self, saved: Position, below: Index, out: &mut Out<Self>) {
        let (log_index, leads) = (LogIndex(saved.log_index), self.leads());
        let shared = &mut self.shared;
        if log_index <= shared.log.base_place() {
            return;
        }
        if shared.log.term_at(log_index) == Some(Term(saved.term)) {
            // A saved state covers only committed entries.
            shared.commit_through(log_index, out);
            return self.compact(log_index, below, out);
        }
        if log_index <= shared.commit || leads {
            out.alarm(format!("the state at {saved} does not match the local log"));
            return;
        }
        // Section 7: a snapshot was installed, and the log restarts after it. Its term may be
        // higher than this peer's.
        if Term(saved.term) > shared.term {
            self.follow(Term(saved.term), None, out);
        }
        let shared = &mut self.shared;
        // Reset the clock too: the snapshot may end in a command of another leader.
        (shared.log, shared.clock) = (Log::new(saved.clone()), Default::default());
        shared.commit = log_index;
        shared.next = shared.next.map(|next| next.max(saved.index.next()));
        out.persist(Record::Installed { base: saved });
        if shared.forwarding.pending.iter().next().is_some() {
            // Only the rsm knows which proposals the snapshot has. Repeating those would keep this peer behind.
            shared.forwarding.pending.retain(|_| false);
            out.send_at_once(Outbound::Log(Event::ProposeAgain));
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.installed(&mut self.shared, log_index, out);
        }
    }

    /// Discards the entries whose command index is less than `below`, but none after `saved`.
    fn compact(&mut self, saved: LogIndex, below: Index, out: &mut Out<Self>) {
        let commit = self.shared.commit;
        assert!(
            saved <= commit,
            "RAFT-3: {saved} becomes the base, but only {commit} is committed"
        );
        let log = &mut self.shared.log;
        if below <= log.base().index.next() {
            return;
        }
        // The base must be a command entry; see `hand_over`.
        let through = log.place_of(Index(below.0 - 1)).min(saved);
        if through > log.base_place() {
            log.compact(through);
            out.persist(self.shared.hard_state());
        }
    }

    fn on_link_down(&mut self, node: NodeId, out: &mut Out<Self>) {
        self.shared.down.insert(node);
        if let Role::Leader(leader) = &mut self.role
            && leader.successor().is_some_and(|successor| successor.machine() == node)
        {
            leader.abort_transfer();
            out.want_drained();
        }
        if let Role::Follower(follower) = &mut self.role
            && follower.leader.is_some_and(|leader| leader.machine() == node)
        {
            // The leader is known to be unreachable, so do not wait for the election timeout.
            follower.leader = None;
            follower.has_leader_contact = false;
            self.shared.hurry(Some(node), out);
            self.shared.refresh(out);
        }
    }

    fn on_link_up(&mut self, node: NodeId, out: &mut Out<Self>) {
        self.shared.down.remove(&node);
        match &mut self.role {
            Role::Follower(_) => {}
            Role::Candidate(candidate) => candidate.solicit(&self.shared, out),
            Role::Leader(leader) => {
                leader.on_link_up(node);
                out.want_drained();
            }
        }
    }

    /// Runs the leader's pending work. Steps down if this node was removed from the voters.
    fn drive(&mut self, beat: Beat, out: &mut Out<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.take_up(&mut self.shared, out);
        leader.pump(&mut self.shared, beat, out);
        if leader.is_removed(&self.shared) {
            leader.transfer_leadership(&self.shared, out);
            self.follow(self.shared.term, None, out);
        }
    }

    /// Runs at the end of each step.
    fn conclude(&mut self, start: StepStart, out: &mut Out<Self>) {
        self.report_leader(out);
        self.report_configuration(out);
        if !self.leads() {
            self.shared.arm_retry(out);
        }
        start.check(&self.shared, self.leads(), out);
    }
}

impl RaftCore for Peer {}

impl Core for Peer {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Record;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        let from = from.node;
        if self.shared.fenced.holds(from) {
            return;
        }
        let start = StepStart::of(&self.shared, self.leads(), out);
        match message {
            Message::RequestVote { term, last_log_index, last_log_term, pre_vote, transfer } => {
                let last = (last_log_term, last_log_index);
                self.on_request_vote(from, term, last, (pre_vote, transfer), out);
            }
            Message::Vote { term, pre_vote, granted, fenced } => {
                self.on_vote(from, term, (pre_vote, granted), &fenced, out);
            }
            Message::AppendEntries {
                term,
                prev_log_index,
                prev_log_term,
                entries,
                leader_commit,
                round,
            } => {
                if self.on_leader(from, term, round, out) {
                    let prev = (prev_log_index, prev_log_term);
                    self.on_append_entries(from, prev, entries, (leader_commit, round), out);
                }
            }
            Message::Appended { term, round, result } => {
                self.on_appended(from, term, round, result, out);
            }
            Message::InstallSnapshot { term, position, round } => {
                if self.on_leader(from, term, round, out) {
                    self.on_install_snapshot(from, position, round, out);
                }
            }
            Message::TimeoutNow { term } => self.on_timeout_now(from, term, out),
            Message::Forward { proposals, barrier } => {
                self.on_forward(from, proposals, barrier, out)
            }
            Message::Appeal(appeal) => self.on_appeal(from, appeal, out),
            Message::PassOn { of, appeal } => self.on_pass_on(from, of, appeal, out),
            Message::Barrier { id, from } => self.shared.settle_barrier(id, from, out),
            Message::Log(request) => self.on_log(request, out),
            Message::Journal(_) => {}
            Message::Transfer { to } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_transfer(&self.shared, to, out);
                }
            }
            Message::LinkUp(node) => self.on_link_up(node, out),
            Message::LinkDown(node) => self.on_link_down(node, out),
        }
        self.conclude(start, out);
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        let start = StepStart::of(&self.shared, self.leads(), out);
        match timer {
            Timer::Open => {}
            Timer::Election => self.on_election_timer(out),
            Timer::Heartbeat => match &mut self.role {
                Role::Follower(_) => {}
                Role::Candidate(candidate) => candidate.solicit(&self.shared, out),
                Role::Leader(leader) => {
                    leader.tick(&self.shared, out);
                    self.drive(Beat::Light, out);
                }
            },
            Timer::Linger => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.broadcast_commit();
                    let beat = if leader.is_confirming() { Beat::Any } else { Beat::None };
                    self.drive(beat, out);
                }
            }
            Timer::Quorum => {
                if let Role::Leader(leader) = &mut self.role
                    && !leader.still_has_quorum(&self.shared, out)
                {
                    self.follow(self.shared.term, None, out);
                }
            }
            Timer::Transfer => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.abort_transfer();
                    self.drive(Beat::None, out);
                }
            }
            Timer::Retry => match &self.role {
                Role::Follower(follower) => {
                    self.shared.retry(follower.leader, follower.has_leader_contact, out)
                }
                Role::Candidate(_) => self.shared.retry(None, false, out),
                Role::Leader(_) => self.shared.forwarding.pending.unwatch(),
            },
        }
        self.conclude(start, out);
    }

    fn waits_for(&self, timer: &Timer, node: NodeId) -> bool {
        let is_node = |member: &NodeId| member.machine() == node && !self.shared.is_down(*member);
        match (timer, &self.role) {
            // The follower delays only its own campaign, and still votes in those of others.
            (Timer::Election, Role::Follower(follower)) => {
                !follower.has_leader_contact && follower.leader.iter().any(is_node)
            }
            (Timer::Retry, Role::Follower(follower)) => follower.leader.iter().any(is_node),
            (Timer::Quorum, Role::Leader(_)) => {
                self.shared.configuration().members().iter().any(is_node)
            }
            _ => false,
        }
    }

    fn on_drained(&mut self, out: &mut Out<Self>) {
        let start = StepStart::of(&self.shared, self.leads(), out);
        match &self.role {
            Role::Follower(follower) => self.shared.forward_unsent(follower.leader, out),
            // Pending requests wait for a leader.
            Role::Candidate(_) => {}
            Role::Leader(_) => self.drive(Beat::None, out),
        }
        self.conclude(start, out);
    }

    fn summary(&self) -> String {
        let (log, commit) = (self.log(), self.commit());
        format!(
            "{} in {}, log through {}, committed through {commit}",
            self.role(),
            self.term(),
            log.last()
        )
    }

    fn invariants(&self) {
        let shared = &self.shared;
        shared.invariants();
        match &self.role {
            Role::Follower(follower) => follower.invariants(shared),
            Role::Candidate(candidate) => candidate.invariants(shared),
            Role::Leader(leader) => {
                assert!(
                    shared.voted_for == Some(shared.me()),
                    "RAFT-8: leads without its own vote in {}",
                    shared.term
                );
                leader.invariants(shared);
            }
        }
    }
}

impl DurableCore for Peer {
    type Config = Config;

    fn recover(config: &Config, records: Vec<Record>) -> Result<Self, String> {
        Peer::from_records(config.clone(), records).map_err(|error| error.to_string())
    }

    fn start(&mut self, out: &mut Out<Self>) {
        self.arm_election(out);
        for event in [Event::SubscribeAgain, Event::ProposeAgain] {
            out.send_at_once(Outbound::Log(event));
        }
        self.report_configuration(out);
        self.report_leader(out);
    }

    fn hard_state(&self) -> Record {
        self.shared.hard_state()
    }

    fn mark(record: &Record) -> u64 {
        record.mark().0
    }

    fn kept_from(&self) -> u64 {
        self.shared.log.base_place().next().0
    }

    fn from_journal(message: Message) -> Result<Durability, Message> {
        match message {
            Message::Journal(event) => Ok(event),
            other => Err(other),
        }
    }

    fn open_timer() -> Timer {
        Timer::Open
    }
}
