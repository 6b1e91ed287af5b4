//! The rules of membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_persistence::Room;
use quorate_protocol::{
    Change, Configuration, Core, FeatureLevel, Fenced, Incarnation, Member, Name, Never, NodeId,
    Out,
    log::{Request, Testimony},
};
use quorate_runtime::Sender;

use crate::{
    feature_level::Support,
    messages::{ChangeOutcome, Message, Raise, Replica},
    pending_change::{PendingChange, RemovalNotices},
};

/// Maximum number of unanswered requests by which a founder checks that it is still a member.
const MEMBERSHIP_CHECKS_MAX: u32 = 8;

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
    /// A random number that identifies this run of the process.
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
pub enum Outbound {
    /// To the membership actors on these machines.
    Peers(Vec<NodeId>, Message),
    /// To the engine of this node.
    Engine(Sender<Request>, Request),
    /// To the local rsm: whether there is disk space for writes.
    Room(Sender<Room>, Room),
    /// To the local rsm: report the group's feature level, and raise it to this one if it is lower.
    Raise(Sender<Raise>, FeatureLevel),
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
    ChangeOutcome(Sender<ChangeOutcome>, ChangeOutcome),
}

/// The membership of one node in one group.
#[derive(Clone, Debug)]
pub struct Membership {
    pub(crate) config: Config,
    pub(crate) state: MembershipState,
    pub(crate) replica: Option<Replica>,
    /// The newest configuration that this node knows to be chosen.
    pub(crate) configuration: Configuration,
    /// Whether the local engine has reported a configuration. Reports from peers do not count.
    pub(crate) is_configured: bool,
    /// Machines that peers have reported as members.
    reported_members: BTreeSet<NodeId>,
    /// The last non-joint configuration that each machine has reported.
    reported: BTreeMap<NodeId, Configuration>,
    /// Which machines can be reached.
    pub(crate) up: BTreeSet<NodeId>,
    /// Machines with a full disk, and whether each has reported that since the last expiry check.
    pub(crate) short: BTreeMap<NodeId, bool>,
    /// Changes that operators wait for.
    pub(crate) pending_changes: Vec<PendingChange>,
    /// Removed machines that may not know it.
    pub(crate) removal_notices: RemovalNotices,
    /// The testimony of each machine, collected while this node waits for admission.
    pub(crate) testimonies: BTreeMap<NodeId, Testimony>,
    /// The voters that the local engine has reported to ignore.
    pub(crate) fenced: Fenced,
    /// Machines that have asked to join, with the incarnation in their latest request.
    pub(crate) newcomers: BTreeMap<NodeId, Incarnation>,
    /// Whether join requests can stop: this node is a voter, or its membership is confirmed.
    settled: bool,
    pub(crate) join_attempts: u32,
    pub(crate) warned: bool,
    /// The latest known generation of this machine.
    pub(crate) last_life: u16,
    /// The group's feature level, as last reported by the local rsm.
    pub(crate) level: FeatureLevel,
    /// The latest feature level report of each machine.
    pub(crate) supported: BTreeMap<NodeId, Support>,
    /// The id of the latest `AskSupport`. Each run of the process uses different ids.
    pub(crate) support_question: u64,
}

impl Membership {
    /// Creates the core for a node that is a member or wants to join.
    pub fn new(config: Config, state: MembershipState) -> Self {
        let support_question = config.life;
        Membership {
            config,
            state,
            replica: None,
            configuration: Configuration::default(),
            is_configured: false,
            reported_members: BTreeSet::new(),
            reported: BTreeMap::new(),
            up: BTreeSet::new(),
            short: BTreeMap::new(),
            pending_changes: vec![],
            removal_notices: RemovalNotices::new(),
            testimonies: BTreeMap::new(),
            fenced: Fenced::default(),
            newcomers: BTreeMap::new(),
            settled: false,
            join_attempts: 0,
            warned: false,
            last_life: 0,
            level: FeatureLevel::FIRST,
            supported: BTreeMap::new(),
            support_question,
        }
    }

    /// Restores the state from before an actor crash: the replica, the members and the reachable
    /// machines.
    pub fn knowing(
        self,
        replica: Option<Replica>,
        configuration: Option<Configuration>,
        up: BTreeSet<NodeId>,
    ) -> Self {
        let mut membership =
            Membership { replica, is_configured: configuration.is_some(), up, ..self };
        membership.configuration = configuration.unwrap_or_default();
        if membership.is_configured {
            membership.note(membership.config.me.node, &membership.configuration.clone());
        }
        membership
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
            MembershipState::Member(node) => node.life() > 0,
            MembershipState::Gone => false,
        }
    }

    pub(crate) fn others(&self) -> Vec<NodeId> {
        let members = self.configuration.members();
        let machines =
            self.config.nodes.iter().chain(&self.reported_members).copied().chain(members);
        let machines: BTreeSet<NodeId> = machines.map(NodeId::home).collect();
        let me = self.config.me.node.home();
        machines.into_iter().filter(|node| *node != me).collect()
    }

    fn ask(&mut self, out: &mut Out<Self>) {
        let others = self.others();
        if self.settled || self.state == MembershipState::Gone || others.is_empty() {
            return;
        }
        let wants = self.is_joiner().then_some(self.last_life);
        self.join_attempts += 1;
        if wants.is_none() && self.join_attempts > MEMBERSHIP_CHECKS_MAX {
            // No peer answers, so the founder stops checking its membership.
            return;
        }
        let incarnation = self.config.me.incarnation;
        let join_request = Message::JoinRequest { incarnation, wants };
        out.send(Outbound::Peers(others.clone(), join_request));
        if wants.is_some() {
            self.seek_testimony(&others, out);
        }
        let shift = if wants.is_some() { 0 } else { self.join_attempts.min(MEMBERSHIP_CHECKS_MAX) };
        let after = self.config.retry * (1 << shift);
        out.set_timer(Timer::Again, after, after * 3 / 2);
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
        match wants {
            Some(_) if self.configuration.member_at(from).is_some() => {
                self.newcomers.insert(from, incarnation);
            }
            // The machine has its old directory, possibly restored.
            _ => _ = self.newcomers.remove(&from),
        }
        if let (Some(life), Some(replica)) = (wants, &self.replica) {
            let member = Member { node: from.in_life(life), incarnation };
            let change = match self.configuration.member_at(from) {
                Some(_) => Some(Change::Replace(member)),
                // MEMBERSHIP-4.
                None => self.configuration.is_expected(from).then_some(Change::Add(member)),
            };
            if let Some(change) = change
                && self.configuration.after(&change).is_ok()
            {
                let engine = replica.engine.clone();
                out.send(Outbound::Engine(engine, Request::Reconfigure(change)));
            }
        }
        self.warn_of_fenced(Member { node: from, incarnation }, wants.is_none(), out);
        let configuration = self.configuration.clone();
        out.send(Outbound::Peers(vec![from], Message::Members { configuration }));
    }

    /// Records the configuration that a node's engine reports. The node may be this one.
    fn note(&mut self, machine: NodeId, configuration: &Configuration) {
        if !configuration.is_joint() {
            self.reported.insert(machine.home(), configuration.clone());
        }
    }

    /// Whether a majority of the remaining members has confirmed the removal of a machine (MEMBERSHIP-3).
    pub(crate) fn is_dispensable(&self, machine: NodeId, now: &Configuration) -> bool {
        let knows = |reported: &Configuration| {
            reported.member_at(machine).is_none()
                && reported.last_life(machine) >= now.last_life(machine)
        };
        now.member_at(machine).is_none()
            && now.has_quorum(|node| self.reported.get(&node.home()).is_some_and(knows))
    }

    /// Updates the membership state from a chosen configuration.
    fn on_configuration(&mut self, configuration: &Configuration, out: &mut Out<Self>) {
        let me = self.config.me;
        let last = configuration.last_life(me.node);
        let is_news = last > self.last_life;
        self.last_life = self.last_life.max(last);
        match &self.state {
            MembershipState::Blank => {
                if let Some(node) = configuration.admitted(me) {
                    let configuration = configuration.clone();
                    self.state = MembershipState::Named(node, configuration.clone());
                    out.send(Outbound::Record(node, configuration));
                } else if configuration.member_at(me.node).is_none()
                    && !configuration.is_expected(me.node)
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
                    // That generation went to an earlier directory of this machine, which is also
                    // lost.
                    self.ask(out);
                }
            }
            MembershipState::Named(..) | MembershipState::Gone => {}
            // MEMBERSHIP-3. A generation never returns, so a report of its replacement stays true, from any source.
            MembershipState::Member(node)
                if last > node.life()
                    && (configuration.member_at(*node).is_some_and(|next| next != *node)
                        || self.is_dispensable(*node, configuration)) =>
            {
                let text = format!(
                    "{node} is a member no more: {}. The group cannot use its directory; set it \
                     aside, and {} to rejoin",
                    match configuration.member_at(*node) {
                        Some(next) => format!("{next} has taken its place"),
                        None => "it was removed".to_string(),
                    },
                    match configuration.member_at(*node) {
                        Some(_) => "start the node with an empty one",
                        None => "let a new node join (`quorate node --join HOST:PORT`)",
                    }
                );
                self.state = MembershipState::Gone;
                self.settle_changes(configuration, out);
                out.send(Outbound::Gone(text));
            }
            MembershipState::Member(node) => {
                let votes = configuration.voters.contains(node) && !configuration.is_joint();
                if votes || !self.is_joiner() {
                    self.settled = true;
                    self.testimonies.clear();
                    out.cancel_timer(Timer::Again);
                }
            }
        }
    }
}

impl Core for Membership {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        match message {
            Message::JoinRequest { incarnation, wants } => {
                self.on_join_request(from.node, incarnation, wants, out);
            }
            Message::Members { configuration } => {
                // The leader may be a member that this node did not know yet.
                let members = configuration.members().into_iter().map(NodeId::home);
                self.reported_members = members.collect();
                self.note(from.node, &configuration);
                out.send(Outbound::Reported(configuration.clone()));
                self.on_configuration(&configuration, out);
                if !self.pending_changes.is_empty() {
                    let now = self.configuration.clone();
                    self.settle_changes(&now, out);
                }
            }
            Message::Configured(configuration) => {
                // A newly admitted replica knows no voters until it has caught up.
                if !configuration.voters.is_empty() {
                    self.note(self.config.me.node, &configuration);
                    self.on_configuration(&configuration, out);
                    let former = std::mem::replace(&mut self.configuration, configuration);
                    if std::mem::replace(&mut self.is_configured, true) {
                        self.notify_removed(&former, out);
                    } else {
                        // Peers that connected earlier have not received the configuration.
                        self.send_members(self.up.iter().copied().collect(), out);
                        self.report_support(out);
                    }
                    let now = self.configuration.clone();
                    self.settle_changes(&now, out);
                }
            }
            Message::Begun(replica) => self.replica = Some(replica),
            Message::Manage { change, reply } => self.on_manage(change, reply, out),
            Message::Reached(node, up) => self.on_reached(node, up, out),
            Message::ChangeRequest { change } => self.on_change_request(from.node, &change, out),
            Message::Testify { incarnation, life } => {
                self.on_testify(Member { node: from.node.in_life(life), incarnation }, out);
            }
            Message::Testimony(testimony) => self.on_testimony(testimony, out),
            Message::Testified(testimony) => {
                self.fenced.fence(testimony.lost);
                let newcomer = vec![testimony.lost.home()];
                out.send(Outbound::Peers(newcomer, Message::Testimony(testimony)));
            }
            Message::Room(room) => self.on_room(room, out),
            Message::Short { short } => self.on_short(from.node, short, out),
            Message::Supports { level, life, question } => {
                self.on_supports(from.node, (level, life, question), out);
            }
            Message::AskSupport { question } => {
                self.report_support_to(from.node.home(), question, out);
            }
            Message::Level(level) => self.level = level,
            Message::Recorded => {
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
            Timer::Level => self.report_support(out),
        }
    }

    fn invariants(&self) {
        if let MembershipState::Named(node, configuration) = &self.state {
            let admitted = configuration.admitted(self.config.me);
            assert_eq!(admitted, Some(*node), "MEMBERSHIP-1: a name that was not given");
        }
    }
}
