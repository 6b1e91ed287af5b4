//! The rules of membership.

use std::{collections::BTreeSet, time::Duration};

use quorate_protocol::{
    Change, ChangeError, Configuration, Core, FeatureLevel, Incarnation, Member, Name, Never,
    NodeId, Out,
    log::{Request, Testimony},
};

use crate::{
    disk_space::{FullDisks, REPORT_TIMEOUT},
    feature_level::{Levels, News, REPORT_INTERVAL},
    join_requests::JoinRequests,
    messages::{ChangeOutcome, Inbound},
    peers::Peers,
    pending_change::PendingChange,
    removal_notices::RemovalNotices,
    sole_survivor::Testimonies,
};

/// Maximum number of pending operator changes per node.
const CHANGES_MAX: usize = 16;

/// The startup configuration of a membership actor.
#[derive(Clone, Debug)]
pub struct Config {
    /// This machine and the incarnation of its data directory.
    pub me: Member,
    /// The machines of the group that the node knows at startup.
    pub nodes: Vec<NodeId>,
    /// How long to wait for an answer before asking again.
    pub retry: Duration,
    /// The highest feature level that its node supports.
    pub supports: FeatureLevel,
    /// The run id: a random number that identifies this run of the process.
    pub life: u64,
}

/// Whether the node is a member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipState {
    /// Not a member.
    Blank,
    /// The group has admitted the node under this id, but the id is not yet durable locally.
    Named(NodeId, Configuration),
    /// A member with this id.
    Member(NodeId),
    /// Removed, or replaced by another directory.
    Gone,
}

/// The timers of a membership actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Retry the join request.
    Again,
    /// Repeat the changes that operators have asked for.
    PendingChanges,
    /// Repeat the notices to removed machines.
    RemovalNotices,
    /// Forget reports of full disks that were not repeated.
    Room,
    /// Report the supported feature level again.
    Level,
}

/// An outgoing message, and its receiver.
#[derive(Clone, Debug)]
pub enum Outbound<R, O> {
    /// To the membership actors on these machines.
    Peers(Vec<NodeId>, Inbound<R, O>),
    /// To the engine of this node.
    Engine(R, Request),
    /// To the local rsm: whether there is disk space for writes.
    Room {
        /// The replica of that rsm.
        replica: R,
        /// True if no majority has space.
        is_full: bool,
    },
    /// To the local rsm: report the group's feature level, and raise it to this one if it is lower.
    Raise(R, FeatureLevel),
    /// To the files actor: save this member's id and configuration.
    Record(NodeId, Configuration),
    /// To the node: start the replica as this member.
    Begin(NodeId, Configuration),
    /// To the node: this directory is no longer a member, for the given reason.
    Gone(String),
    /// To the node: a warning for the operator.
    Warn(String),
    /// To the node: a chosen configuration that a peer has reported.
    Reported(Configuration),
    /// To an operator.
    ChangeOutcome(O, ChangeOutcome),
}

/// The membership of one node in one group. See [`Inbound`] for `R` and `O`.
#[derive(Clone, Debug)]
pub struct MembershipCore<R, O> {
    config: Config,
    state: MembershipState,
    replica: Option<R>,
    /// The newest configuration that this node knows to be chosen.
    configuration: Configuration,
    /// Whether the local engine has reported a configuration. Reports from peers do not count.
    is_configured: bool,
    peers: Peers,
    join_requests: JoinRequests,
    testimonies: Testimonies,
    pending_changes: Vec<PendingChange<O>>,
    removal_notices: RemovalNotices,
    full_disks: FullDisks,
    levels: Levels,
    /// Whether the placement actor promotes learners. Otherwise each learner requests its own
    /// promotion.
    is_placed: bool,
    warned: bool,
    /// The latest known generation of this machine.
    last_generation: u16,
}

impl<R: Clone, O> MembershipCore<R, O> {
    /// Creates the core for a node that is a member or wants to join.
    pub fn new(config: Config, state: MembershipState) -> Self {
        let peers = Peers::new(config.me.node);
        let levels = Levels::new(config.me.node, config.supports, config.life);
        MembershipCore {
            config,
            state,
            replica: None,
            configuration: Configuration::default(),
            is_configured: false,
            peers,
            join_requests: JoinRequests::default(),
            testimonies: Testimonies::default(),
            pending_changes: vec![],
            removal_notices: RemovalNotices::default(),
            full_disks: FullDisks::default(),
            levels,
            is_placed: false,
            warned: false,
            last_generation: 0,
        }
    }

    /// Restores the state from before an actor crash: the replica, the members and the reachable
    /// machines.
    pub fn knowing(
        self,
        replica: Option<R>,
        configuration: Option<Configuration>,
        up: BTreeSet<NodeId>,
    ) -> Self {
        let peers = self.peers.reaching(up);
        let mut membership =
            MembershipCore { replica, is_configured: configuration.is_some(), peers, ..self };
        membership.configuration = configuration.unwrap_or_default();
        if membership.is_configured {
            membership.peers.note(membership.config.me.node, &membership.configuration);
        }
        membership
    }

    /// Lets the placement actor manage the group's learners and feature level, as
    /// [`Inbound::Placed`] does.
    pub fn placed(mut self) -> Self {
        self.on_placed(FeatureLevel::FIRST);
        self
    }

    fn on_placed(&mut self, level: FeatureLevel) {
        self.is_placed = true;
        self.levels.follow_cluster(level);
    }

    /// Whether the node is a member of the group.
    pub fn state(&self) -> &MembershipState {
        &self.state
    }

    /// Asks peers for the members, and reports disk space and feature level.
    pub fn start(&mut self, out: &mut Out<Self>) {
        self.ask(out);
        // The actor may have reported a full disk before it restarted.
        self.report_disk_space(out);
        self.report_support(out);
    }

    /// Whether the directory has joined, or wants to join, after the group was formed.
    fn is_joiner(&self) -> bool {
        match self.state {
            MembershipState::Blank | MembershipState::Named(..) => true,
            MembershipState::Member(node) => node.generation() > 0,
            MembershipState::Gone => false,
        }
    }

    fn others(&self) -> Vec<NodeId> {
        self.peers.others(&self.config.nodes, &self.configuration)
    }

    fn ask(&mut self, out: &mut Out<Self>) {
        let others = self.others();
        if self.state == MembershipState::Gone || others.is_empty() {
            return;
        }
        let wants = self.is_joiner().then(|| match self.state {
            // MEMBERSHIP-2. A node that has a member id repeats the request that assigned it.
            MembershipState::Named(node, _) | MembershipState::Member(node) => {
                node.generation().saturating_sub(1)
            }
            MembershipState::Blank | MembershipState::Gone => self.last_generation,
        });
        let Some(intervals) = self.join_requests.attempt(wants.is_some()) else { return };
        let incarnation = self.config.me.incarnation;
        let join_request = Inbound::JoinRequest { incarnation, wants };
        out.send(Outbound::Peers(others.clone(), join_request));
        if wants.is_some() {
            self.seek_testimony(&others, out);
            self.seek_vote(out);
        }
        let after = self.config.retry * intervals;
        out.set_timer(Timer::Again, after, after * 3 / 2);
    }

    /// Requests promotion to voter once the local engine has learned of its own admission, and so
    /// has all earlier state.
    fn seek_vote(&self, out: &mut Out<Self>) {
        let MembershipState::Member(learner) = self.state else { return };
        if self.is_placed || !self.configuration.awaits_promotion(learner) {
            return;
        }
        let change = Change::Promote { learner, replaced: None };
        out.send(Outbound::Peers(self.other_members(), Inbound::ChangeRequest { change }));
    }

    fn on_join_request(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        wants: Option<u16>,
        out: &mut Out<Self>,
    ) {
        if !self.is_configured {
            return;
        }
        let has_voter = self.configuration.has_voter_at(from);
        let replaces = wants.is_some() && has_voter;
        self.testimonies.note_join_request(Member { node: from, incarnation }, replaces);
        if let (Some(generation), Some(replica)) = (wants, &self.replica) {
            let member = Member { node: from.in_generation(generation), incarnation };
            let change = match self.configuration.member_at(from) {
                // MEMBERSHIP-7.
                _ if !has_voter => Some(Change::Learn(member)),
                Some(_) => Some(Change::Replace(member)),
                // MEMBERSHIP-4.
                None => self.configuration.is_expected(from).then_some(Change::Add(member)),
            };
            if let Some(change) = change
                && self.configuration.after(&change).is_ok()
            {
                out.send(Outbound::Engine(replica.clone(), Request::Reconfigure(change)));
            }
        }
        self.warn_of_fenced(Member { node: from, incarnation }, wants.is_none(), out);
        let configuration = self.configuration.clone();
        out.send(Outbound::Peers(vec![from], Inbound::Members { configuration }));
    }

    /// Updates the membership state from a chosen configuration.
    fn on_configuration(&mut self, configuration: &Configuration, out: &mut Out<Self>) {
        let me = self.config.me;
        let last = configuration.last_generation(me.node);
        let is_news = last > self.last_generation;
        self.last_generation = self.last_generation.max(last);
        match &self.state {
            MembershipState::Blank => {
                if let Some(node) = configuration.admitted(me) {
                    let configuration = configuration.clone();
                    self.state = MembershipState::Named(node, configuration.clone());
                    out.send(Outbound::Record(node, configuration));
                } else if !configuration.awaits(me.node)
                    && configuration.division.is_none()
                    && !self.warned
                {
                    self.warned = true;
                    let number = me.node.0;
                    out.send(Outbound::Warn(format!(
                        "{} is not a member of the group {configuration}. Add it first: \
                         `quorate members add {number} HOST:PORT`, with the address where this node \
                         listens for peers",
                        me.node
                    )));
                } else if is_news {
                    // That generation was assigned to an earlier directory of this machine, which
                    // is also lost.
                    self.ask(out);
                }
            }
            MembershipState::Named(..) | MembershipState::Gone => {}
            // MEMBERSHIP-3. A replaced generation never returns, so even a stale report of its
            // replacement is true.
            MembershipState::Member(node)
                if last > node.generation()
                    && (configuration.member_at(*node).is_some_and(|next| next != *node)
                        || self.peers.is_dispensable(*node, configuration)) =>
            {
                let text = format!(
                    "{node} is no longer a member: {}. The group cannot use its directory; set it \
                     aside, and {} to rejoin",
                    match configuration.member_at(*node) {
                        Some(next) => format!("{next} has taken its place"),
                        None => "it was removed".to_string(),
                    },
                    match configuration.member_at(*node) {
                        Some(_) => "start the node with an empty one",
                        None =>
                            "let a new node join (`quorate join`, or `quorate node --join HOST:PORT`)",
                    }
                );
                self.state = MembershipState::Gone;
                self.settle_changes(configuration, out);
                out.send(Outbound::Gone(text));
            }
            MembershipState::Member(node) => {
                let votes = configuration.voters.contains(node) && !configuration.is_joint();
                if votes || !self.is_joiner() {
                    self.join_requests.settle();
                    self.testimonies.drop_collected();
                    out.cancel_timer(Timer::Again);
                }
            }
        }
    }

    fn on_manage(&mut self, change: Change, reply: O, out: &mut Out<Self>) {
        match self.immediate_outcome(&change) {
            Some(outcome) => out.send(Outbound::ChangeOutcome(reply, outcome)),
            None => {
                self.broadcast_change(&change, out);
                if self.pending_changes.is_empty() {
                    self.arm_changes(out);
                }
                self.pending_changes.push(PendingChange::new(change, reply));
            }
        }
    }

    /// Returns the outcome of a change if it is known immediately, or `None` if the change must be
    /// proposed.
    fn immediate_outcome(&self, change: &Change) -> Option<ChangeOutcome> {
        let now = &self.configuration;
        let refused = |text: String| Some(ChangeOutcome::Refused(text));
        if !self.is_configured || self.replica.is_none() || self.state == MembershipState::Gone {
            return refused("this node is not an up-to-date member: ask another one".into());
        }
        if let Change::Remove(node) = change {
            let is_unknown = !now.lives.contains_key(&node.machine());
            if now.member_at(*node).is_none() && is_unknown {
                return refused(format!(
                    "{} is not a member; the members are {now}",
                    node.machine()
                ));
            }
            if let Some(why) = self.peers.danger_without(node.machine(), now) {
                return refused(why);
            }
        }
        match now.after(change) {
            Ok(_) if self.pending_changes.len() >= CHANGES_MAX => {
                refused(format!("{CHANGES_MAX} changes are pending: try again when they complete"))
            }
            Ok(_) => None,
            // MEMBERSHIP-3. The remaining members must first confirm the removal.
            Err(ChangeError::AlreadySo) if self.peers.awaits_removal_notice(change, now) => None,
            Err(ChangeError::AlreadySo) => Some(ChangeOutcome::AlreadySo(now.clone())),
            Err(ChangeError::Impossible(why)) => refused(why.into()),
        }
    }

    /// Sends a change to all members. The leader executes it.
    fn broadcast_change(&self, change: &Change, out: &mut Out<Self>) {
        self.pass_on(change, out);
        let others = self.others();
        if !others.is_empty() {
            out.send(Outbound::Peers(others, Inbound::ChangeRequest { change: change.clone() }));
        }
    }

    /// Passes a change to the local engine if it applies to the known configuration.
    fn pass_on(&self, change: &Change, out: &mut Out<Self>) {
        if let Some(replica) = self.replica.as_ref().filter(|_| self.is_configured)
            && self.configuration.after(change).is_ok()
        {
            let request = Request::Reconfigure(change.clone());
            out.send(Outbound::Engine(replica.clone(), request));
        }
    }

    /// Handles an operator's change that a peer has forwarded. The peer waits until it is made.
    fn on_change_request(&mut self, from: NodeId, change: &Change, out: &mut Out<Self>) {
        self.pass_on(change, out);
        let now = &self.configuration;
        if self.is_configured && !now.is_joint() && now.after(change) == Err(ChangeError::AlreadySo)
        {
            let configuration = now.clone();
            out.send(Outbound::Peers(vec![from], Inbound::Members { configuration }));
        }
    }

    /// Replies to the pending changes that have completed or become impossible.
    fn settle_changes(&mut self, now: &Configuration, out: &mut Out<Self>) {
        for pending in std::mem::take(&mut self.pending_changes) {
            match pending.outcome(now, &self.peers, self.state == MembershipState::Gone) {
                Some(outcome) => {
                    out.send(Outbound::ChangeOutcome(pending.into_operator(), outcome))
                }
                None => self.pending_changes.push(pending),
            }
        }
        if self.pending_changes.is_empty() {
            out.cancel_timer(Timer::PendingChanges);
        }
    }

    fn arm_changes(&self, out: &mut Out<Self>) {
        let retry = self.config.retry;
        out.set_timer(Timer::PendingChanges, retry, retry * 3 / 2);
    }

    fn repeat_changes(&mut self, out: &mut Out<Self>) {
        for mut pending in std::mem::take(&mut self.pending_changes) {
            let Some(change) = pending.retry() else {
                out.send(Outbound::ChangeOutcome(pending.into_operator(), ChangeOutcome::Unknown));
                continue;
            };
            self.broadcast_change(change, out);
            self.pending_changes.push(pending);
        }
        if !self.pending_changes.is_empty() {
            self.arm_changes(out);
        }
    }

    /// Notifies removed members, since they no longer get the log.
    fn notify_removed(&mut self, former: &Configuration, out: &mut Out<Self>) {
        let me = self.config.me.node.machine();
        let now = &self.configuration;
        if self.removal_notices.on_change(me, former, now) {
            self.repeat_removal_notices(out);
        }
    }

    fn repeat_removal_notices(&mut self, out: &mut Out<Self>) {
        let Some((to, intervals)) = self.removal_notices.next_round() else { return };
        let configuration = self.configuration.clone();
        out.send(Outbound::Peers(to, Inbound::Members { configuration }));
        let after = self.config.retry * intervals;
        out.set_timer(Timer::RemovalNotices, after, after * 3 / 2);
    }

    fn on_reached(&mut self, node: NodeId, up: bool, out: &mut Out<Self>) {
        let machine = node.machine();
        self.peers.on_reached(machine, up);
        if !up {
            self.removal_notices.forget(machine);
            // It may come back with an older version.
            self.levels.forget(machine);
        }
        if !self.full_disks.is_empty() {
            // A node that returns reports its disk space again.
            self.full_disks.note(machine, false);
            self.report_disk_space(out);
        }
        if up {
            self.send_members(vec![machine], out);
            self.report_support_to(machine, 0, out);
        }
    }

    /// Sends the configuration to machines, which may have been removed or may lack addresses.
    fn send_members(&self, machines: Vec<NodeId>, out: &mut Out<Self>) {
        if self.is_configured && !self.configuration.lives.is_empty() && !machines.is_empty() {
            let configuration = self.configuration.clone();
            out.send(Outbound::Peers(machines, Inbound::Members { configuration }));
        }
    }

    /// Handles the local journal's disk space report and forwards it to the peers.
    fn on_room(&mut self, short: bool, out: &mut Out<Self>) {
        out.send(Outbound::Peers(self.others(), Inbound::Short { short }));
        self.on_short(self.config.me.node, short, out);
    }

    fn on_short(&mut self, node: NodeId, short: bool, out: &mut Out<Self>) {
        if short && self.full_disks.is_empty() {
            out.set_timer(Timer::Room, REPORT_TIMEOUT, REPORT_TIMEOUT);
        }
        self.full_disks.note(node, short);
        self.report_disk_space(out);
    }

    fn expire_disk_reports(&mut self, out: &mut Out<Self>) {
        self.full_disks.expire();
        if !self.full_disks.is_empty() {
            out.set_timer(Timer::Room, REPORT_TIMEOUT, REPORT_TIMEOUT);
        }
        self.report_disk_space(out);
    }

    /// Tells the rsm whether a majority has disk space for its proposals. Every disk space report
    /// repeats this, because the rsm may have restarted.
    fn report_disk_space(&self, out: &mut Out<Self>) {
        let Some(replica) = &self.replica else { return };
        let is_full = !self.full_disks.majority_has_room(&self.configuration, &self.peers);
        out.send(Outbound::Room { replica: replica.clone(), is_full });
    }

    /// Reports the supported level to the peers if it is above the group's level. Requests a raise
    /// if all members support it.
    fn report_support(&mut self, out: &mut Out<Self>) {
        if !self.levels.can_rise() {
            return self.levels.forget_all();
        }
        if self.is_configured {
            self.ask_support(out);
            self.ask_level(out);
            out.send(Outbound::Peers(self.other_members(), self.supports(0)));
        }
        self.levels.expire();
        out.set_timer(Timer::Level, REPORT_INTERVAL, REPORT_INTERVAL * 5 / 4);
    }

    /// Builds this node's report. `question` is the id of the request, or 0 if there was none.
    fn supports(&self, question: u64) -> Inbound<R, O> {
        Inbound::Supports { level: self.config.supports, life: self.config.life, question }
    }

    /// Handles a peer's report of its supported level.
    fn on_supports(
        &mut self,
        node: NodeId,
        (level, run_id, question): (FeatureLevel, u64, u64),
        out: &mut Out<Self>,
    ) {
        let machine = node.machine();
        let news = self.levels.note(machine, level, run_id, question);
        if !self.is_configured || !self.levels.can_rise() {
            return;
        }
        if news == News::Machine {
            self.report_support_to(machine, 0, out);
        }
        if matches!(news, News::Machine | News::Process) {
            self.ask_support(out);
        } else if news == News::Answer {
            // This may be the last missing reply.
            self.ask_level(out);
        }
    }

    /// Reports the supported level to one machine now, if it is above the group's level.
    fn report_support_to(&self, machine: NodeId, question: u64, out: &mut Out<Self>) {
        if self.is_configured && self.levels.can_rise() {
            out.send(Outbound::Peers(vec![machine], self.supports(question)));
        }
    }

    /// Asks all peers to confirm their support, if all have reported a higher level and this node
    /// is the one that raises it. Invalidates earlier replies.
    fn ask_support(&mut self, out: &mut Out<Self>) {
        let others = self.other_members();
        if let Some(question) = self.levels.next_question(&others) {
            out.send(Outbound::Peers(others, Inbound::AskSupport { question }));
        }
    }

    /// Asks the rsm for the group's level, and requests a raise if all members support a higher
    /// one.
    fn ask_level(&self, out: &mut Out<Self>) {
        if let Some(replica) = &self.replica {
            let common = self.levels.common_level(&self.other_members());
            out.send(Outbound::Raise(replica.clone(), common));
        }
    }

    fn other_members(&self) -> Vec<NodeId> {
        let members = self.configuration.members().into_iter().map(NodeId::machine);
        members.filter(|node| *node != self.config.me.node.machine()).collect()
    }

    /// Relays the collected testimonies and periodically requests new ones. Called after each join
    /// request.
    fn seek_testimony(&mut self, others: &[NodeId], out: &mut Out<Self>) {
        for (by, testimony) in self.testimonies.collected() {
            let others = others.iter().copied().filter(|node| node != by).collect();
            out.send(Outbound::Peers(others, Inbound::Testimony(testimony.clone())));
        }
        if self.testimonies.should_ask(self.join_requests.attempts()) {
            let (incarnation, generation) = (self.config.me.incarnation, self.last_generation);
            out.send(Outbound::Peers(
                self.testimonies.witnesses(self.join_requests.attempts()),
                Inbound::Testify { incarnation, life: generation },
            ));
        }
    }

    /// Handles a request for a testimony from a machine that cannot get admitted.
    fn on_testify(&mut self, member: Member, out: &mut Out<Self>) {
        let now = &self.configuration;
        let lost = self.testimonies.lost_voter(member, now);
        if let (true, Some(lost), Some(replica)) = (self.is_configured, lost, &self.replica) {
            let request = Request::Testify { lost };
            out.send(Outbound::Engine(replica.clone(), request));
        }
    }

    /// Warns if a join request comes from a member that this node has testified to be lost. Its
    /// directory has reappeared.
    fn warn_of_fenced(&mut self, member: Member, is_founder: bool, out: &mut Out<Self>) {
        let node = match is_founder {
            true => Some(member.node),
            false => self.configuration.admitted(member),
        };
        if let Some(node) = node.filter(|node| self.testimonies.is_fenced(*node))
            && !std::mem::replace(&mut self.warned, true)
        {
            let me = self.config.me.node;
            out.send(Outbound::Warn(format!(
                "{node} restarted with data that was declared lost, and {me} ignores it. Start {node} with an empty \
                 directory: then it joins again"
            )));
        }
    }

    /// Stores a testimony about this machine's previous generation. Any other testimony was relayed
    /// by a newcomer, and goes to the engine.
    fn on_testimony(&mut self, testimony: Testimony, out: &mut Out<Self>) {
        let me = self.config.me.node.machine();
        if testimony.lost.machine() == me {
            self.testimonies.keep(testimony);
        } else if let Some(replica) = &self.replica {
            out.send(Outbound::Engine(replica.clone(), Request::TakeTestimony(testimony)));
        }
    }
}

impl<R: Clone, O> Core for MembershipCore<R, O> {
    type Inbound = Inbound<R, O>;
    type Outbound = Outbound<R, O>;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Inbound<R, O>, out: &mut Out<Self>) {
        match message {
            Inbound::JoinRequest { incarnation, wants } => {
                self.on_join_request(from.node, incarnation, wants, out);
            }
            Inbound::Members { configuration } => {
                self.peers.on_members(from.node, &configuration);
                self.testimonies.note_answer(from.node, self.join_requests.attempts());
                out.send(Outbound::Reported(configuration.clone()));
                self.on_configuration(&configuration, out);
                if !self.pending_changes.is_empty() {
                    let now = self.configuration.clone();
                    self.settle_changes(&now, out);
                }
            }
            Inbound::Configured(configuration) => {
                // A newly admitted replica knows no voters until it has caught up.
                if !configuration.voters.is_empty() {
                    self.peers.note(self.config.me.node, &configuration);
                    self.on_configuration(&configuration, out);
                    let former = std::mem::replace(&mut self.configuration, configuration);
                    if std::mem::replace(&mut self.is_configured, true) {
                        self.notify_removed(&former, out);
                    } else {
                        // Peers that connected earlier have not received the configuration.
                        self.send_members(self.peers.reachable().iter().copied().collect(), out);
                        self.report_support(out);
                    }
                    let now = self.configuration.clone();
                    self.settle_changes(&now, out);
                }
            }
            Inbound::Begun(replica) => self.replica = Some(replica),
            Inbound::Manage { change, reply } => self.on_manage(change, reply, out),
            Inbound::Reached(node, up) => self.on_reached(node, up, out),
            Inbound::ChangeRequest { change } => self.on_change_request(from.node, &change, out),
            Inbound::Testify { incarnation, life: generation } => {
                self.on_testify(
                    Member { node: from.node.in_generation(generation), incarnation },
                    out,
                );
            }
            Inbound::Testimony(testimony) => self.on_testimony(testimony, out),
            Inbound::Testified(testimony) => {
                self.testimonies.fence(testimony.lost);
                let newcomer = vec![testimony.lost.machine()];
                out.send(Outbound::Peers(newcomer, Inbound::Testimony(testimony)));
            }
            Inbound::Room { is_full } => self.on_room(is_full, out),
            Inbound::Short { short } => self.on_short(from.node, short, out),
            Inbound::Supports { level, life: run_id, question } => {
                self.on_supports(from.node, (level, run_id, question), out);
            }
            Inbound::AskSupport { question } => {
                self.report_support_to(from.node.machine(), question, out);
            }
            Inbound::Level(level) => self.levels.on_group_level(level),
            Inbound::Placed(level) => {
                self.on_placed(level);
                self.ask_level(out);
            }
            Inbound::Recorded => {
                if let MembershipState::Named(node, configuration) = &self.state {
                    let (node, configuration) = (*node, configuration.clone());
                    self.state = MembershipState::Member(node);
                    out.send(Outbound::Begin(node, configuration));
                }
            }
        }
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::Again => {
                // Saving the record may have failed on a full disk.
                if let MembershipState::Named(node, configuration) = &self.state {
                    out.send(Outbound::Record(*node, configuration.clone()));
                }
                self.ask(out);
            }
            Timer::PendingChanges => self.repeat_changes(out),
            Timer::RemovalNotices => self.repeat_removal_notices(out),
            Timer::Room => self.expire_disk_reports(out),
            Timer::Level => {
                self.levels.assume_oldest();
                self.report_support(out);
            }
        }
    }

    fn summary(&self) -> String {
        format!("members [{}], {} changes pending", self.configuration, self.pending_changes.len())
    }

    fn invariants(&self) {
        if let MembershipState::Named(node, configuration) = &self.state {
            let admitted = configuration.admitted(self.config.me);
            assert_eq!(admitted, Some(*node), "MEMBERSHIP-1: a name that was not given");
        }
    }
}
