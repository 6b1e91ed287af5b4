//! The rules of the placement actor.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_protocol::{
    Configuration as Members, Core, Division, FeatureLevel, GroupId, Name, Never, NodeId, Out,
    ShardingStage, log::Request,
};
use quorate_shardmaster::{Command, Site, Stage};

use crate::{
    families::{FamilyView, Task},
    load::Load,
    members,
    memory::Memory,
    messages::{Message, Order, Outbound, Report, Survey},
    overview::{Heard, MASTERS, Overview},
    planner::{Planner, Step},
    progress::{self, Progress},
};

/// The intervals between surveys: short while something moves or memory is tight, and long otherwise.
const BUSY: Duration = Duration::from_millis(100);
const IDLE: Duration = Duration::from_secs(1);
/// How long an unused dissolving group is kept, since a late message may still refer to it.
const LINGER: Duration = Duration::from_secs(3);
/// Early progress says little about the transfer rate. An estimate is shown only after the moved
/// bytes reach the remaining bytes divided by this number.
const PACE_PARTS: u64 = 20;
/// The minimum time between two leadership transfer requests for a group.
const HANDOVER: Duration = Duration::from_secs(2);

/// The time after which a change of the families is tried again. Each attempt locks the store.
const REGROUP_RETRY: Duration = Duration::from_secs(3);

/// The startup configuration of a placement actor.
#[derive(Clone, Debug)]
pub struct Config {
    /// This machine.
    pub me: NodeId,
    /// The groups that the store began with, and their founders.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// Whether the store began with shards. Otherwise its one group has all keys.
    pub is_sharded: bool,
    /// The number of shards that an unsharded store is split into. With 0, it stays in one until it needs more groups.
    pub shards: u16,
}

/// The timers of a placement actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Survey the node's replicas.
    Survey,
}

/// The placement actor as a pure state machine. It is idle until the node has recorded a [`Division`].
#[derive(Clone, Debug)]
pub struct Placer {
    config: Config,
    site: Site,
    division: Option<Division>,
    survey: Survey,
    surveyed_at: Duration,
    /// When [`Timer::Survey`] fires.
    due_at: Duration,
    /// The cluster's nodes, this one included.
    nodes: BTreeMap<NodeId, Heard>,
    cluster: Members,
    /// A feature level that all nodes support.
    level: FeatureLevel,
    load: Load,
    /// The time at which each dissolving group became unused.
    unused_since: BTreeMap<GroupId, Duration>,
    /// When this node last requested a leadership transfer for each group.
    handovers: BTreeMap<GroupId, Duration>,
    /// When this node last sent each group the memory use of the other groups on its nodes.
    shared_at: BTreeMap<GroupId, Duration>,
    /// The configuration and epoch of the last change of the families that this node proposed, and when.
    regrouped: Option<((u64, u64), Duration)>,
    is_settled: bool,
    /// The bytes that were left to move at the last survey.
    bytes_left: u64,
    /// The bytes moved since the current series of moves began, and the time that took.
    moved: (u64, Duration),
}

impl Placer {
    /// Creates the core. `division` is the one that the node has recorded, if any.
    pub fn new(config: Config, division: Option<Division>) -> Self {
        Placer {
            config,
            site: Site::default(),
            division,
            survey: Survey::default(),
            surveyed_at: Duration::ZERO,
            due_at: Duration::ZERO,
            nodes: BTreeMap::new(),
            cluster: Members::default(),
            level: FeatureLevel::FIRST,
            load: Load::default(),
            unused_since: BTreeMap::new(),
            handovers: BTreeMap::new(),
            shared_at: BTreeMap::new(),
            regrouped: None,
            is_settled: false,
            bytes_left: 0,
            moved: (0, Duration::ZERO),
        }
    }

    /// Gives the node a zone and a size.
    pub fn at(self, site: Site) -> Self {
        Placer { site, ..self }
    }

    /// Starts the surveys, if automatic placement is on.
    pub fn start(&mut self, out: &mut Out<Self>) {
        if self.sharding().is_placed() {
            self.ask_survey(out);
        }
    }

    /// The sharding stage that the node has recorded.
    pub fn sharding(&self) -> ShardingStage {
        let first = ShardingStage::of_settings(self.config.is_sharded);
        first.max(ShardingStage::of_division(self.division.as_ref()))
    }

    /// The state of the moves; `None` until the node has a plan.
    pub fn progress(&self) -> Option<Progress> {
        let (bytes, time) = self.moved;
        let seconds = |pace: u64| self.bytes_left.div_ceil(pace.max(1));
        let is_known = bytes > self.bytes_left / PACE_PARTS;
        let pace = is_known.then(|| (bytes as f64 / time.as_secs_f64()) as u64);
        let now = (self.survey.plan.number > 0).then(|| Progress::of(self.view()))?;
        // Reports may have come since the last survey.
        let settled = self.is_settled && now.moves.is_empty() && members::have_leaders(self.view());
        Some(Progress { settled, seconds_left: pace.map(seconds), ..now })
    }

    /// Whether the last survey saw this cluster membership, or a later one.
    pub fn has_seen(&self, members: &Members) -> bool {
        self.cluster.changes() >= members.changes()
    }

    fn view(&self) -> Overview<'_> {
        let Survey { plan, configuration, .. } = &self.survey;
        Overview {
            plan,
            configuration,
            cluster: &self.cluster,
            nodes: &self.nodes,
            level: self.level,
        }
    }

    fn ask_survey(&mut self, out: &mut Out<Self>) {
        // An idle follower may not learn of the last entries until it asks.
        let lags = |(group, own): (&GroupId, &crate::ReplicaReport)| {
            let mut earlier =
                self.nodes.values().filter_map(|heard| heard.earlier.replicas.get(group));
            // An idle leader may not learn of its successor either.
            let is_in_doubt = self.view().leaders(*group).count() != 1;
            (own.is_ready && (is_in_doubt || earlier.any(|one| one.applied > own.applied)))
                .then_some(*group)
        };
        out.send(Outbound::Survey(self.survey.replicas.iter().filter_map(lags).collect()));
        // The reply resets the timer. This timeout covers a lost reply.
        self.survey_after(2 * IDLE, out);
    }

    fn survey_after(&mut self, pause: Duration, out: &mut Out<Self>) {
        self.due_at = out.now + pause;
        out.set_timer(Timer::Survey, pause, pause);
    }

    fn survey_within(&mut self, pause: Duration, out: &mut Out<Self>) {
        if self.division.is_some() && out.now + pause < self.due_at {
            self.survey_after(pause, out);
        }
    }

    fn hear(&mut self, node: NodeId, report: Arc<Report>) {
        let heard = self.nodes.entry(node).or_default();
        let earlier = std::mem::replace(&mut heard.report, report);
        heard.earlier = if heard.has_reported { earlier } else { heard.report.clone() };
        (heard.silence, heard.excused, heard.has_reported) = (Duration::ZERO, Duration::ZERO, true);
    }

    fn on_report(&mut self, from: NodeId, report: Arc<Report>, out: &mut Out<Self>) {
        if self.division.is_none() {
            return out.send(Outbound::Order(Order::Divide(report.division.clone())));
        }
        // A membership actor may know none of its group's present nodes.
        let me = self.config.me;
        for (group, own) in &self.survey.replicas {
            let Some(members) = report.replicas.get(group).map(|other| &other.members) else {
                continue;
            };
            let is_news = match own.name {
                Some(name) => members.last_generation(me) > name.generation(),
                None => members.awaits(me),
            };
            if is_news {
                out.send(Outbound::Members(*group, from, members.clone()));
            }
        }
        let is_new = self.nodes.get(&from).is_none_or(|heard| !heard.has_reported);
        if is_new || report.plan > self.survey.plan.number {
            self.survey_within(BUSY, out);
        }
        self.hear(from, report);
    }

    fn on_surveyed(&mut self, mut survey: Survey, out: &mut Out<Self>) {
        let Some(division) = self.division.clone() else { return };
        // Time during which this node was suspended does not count against the other nodes.
        let elapsed = (out.now - std::mem::replace(&mut self.surveyed_at, out.now)).min(2 * IDLE);
        self.load.note(std::mem::take(&mut survey.load), out.now);
        if survey.plan.number < self.survey.plan.number {
            // The local shardmaster did not answer, or replays its log.
            (survey.plan, survey.configuration) =
                (self.survey.plan.clone(), self.survey.configuration.clone());
        }
        if self.survey.configuration.shards() == 1 && survey.configuration.shards() > 1 {
            // The clerk has counted the commands on several hash slots at the first one.
            self.load.forget();
        }
        self.survey = survey;
        self.follow_cluster(&division, elapsed);
        self.follow_level(out);
        self.report(&division, out);
        let is_current =
            self.nodes.values().all(|heard| heard.report.plan <= self.survey.plan.number);
        self.follow_plan(is_current, out);
        out.sends.extend(self.view().keys().map(Outbound::Counted));
        self.note_unused(out.now);
        let memory = Memory::of(self.view());
        self.share_memory(&memory, out);
        let families = FamilyView::of(self.view(), &memory);
        let has_family_task = self.follow_families(&families, &memory, out);
        let step = self.next_step(&division, &memory, &families, out.now);
        let moves = progress::moves(self.view(), &memory);
        self.note_pace(
            moves.iter().map(|one| one.bytes_left).fold(0, u64::saturating_add),
            elapsed,
        );
        let view = self.view();
        self.is_settled = is_current
            && step.is_none()
            && !has_family_task
            && moves.is_empty()
            && members::have_leaders(view)
            && view.has_all_members()
            && view.have_all_adopted()
            && view.plan.number > 0;
        if is_current {
            self.lead_groups(out);
            self.revise(step, out);
        }
        self.survey_after(if self.is_settled && !memory.is_tight() { IDLE } else { BUSY }, out);
    }

    /// Tracks the cluster's members, and the time since each one last reported.
    fn follow_cluster(&mut self, division: &Division, elapsed: Duration) {
        let own = self.survey.replicas.get(&MASTERS).map(|replica| &replica.members);
        let known = own.filter(|members| !members.voters.is_empty());
        self.cluster = known.cloned().unwrap_or_else(|| division.members());
        let expected =
            self.cluster.lives.keys().copied().filter(|node| self.cluster.is_expected(*node));
        let machines: BTreeSet<NodeId> =
            self.cluster.members().into_iter().map(NodeId::machine).chain(expected).collect();
        machines.iter().for_each(|node| _ = self.nodes.entry(*node).or_default());
        self.nodes.values_mut().for_each(|heard| heard.silence += elapsed);
        for node in self.view().excused() {
            self.nodes.entry(node).and_modify(|heard| heard.excused = heard.silence);
        }
        // Keep a node that still reports. It may have joined after this node's last update, or may
        // need to learn of its removal.
        self.nodes.retain(|node, heard| machines.contains(node) || heard.silence < 5 * IDLE);
    }

    /// Raises this node's replicas to the level that all nodes support.
    fn follow_level(&mut self, out: &mut Out<Self>) {
        let heard = self.nodes.values().flat_map(|heard| &heard.report.replicas);
        // In a store that was created sharded, each group may have raised its level independently
        // before automatic placement began.
        let of_all = heard
            .chain(&self.survey.replicas)
            .filter(|(group, _)| **group == MASTERS || !self.config.is_sharded);
        self.level = of_all.map(|(_, one)| one.level).fold(self.level, FeatureLevel::max);
        for (group, own) in &self.survey.replicas {
            if own.is_ready && own.level < self.level {
                out.send(Outbound::Raise(*group, self.level));
            }
        }
    }

    /// Tells the groups that this node leads how much memory their neighbours use.
    fn share_memory(&mut self, memory: &Memory, out: &mut Out<Self>) {
        self.shared_at.retain(|_, at| out.now - *at < IDLE);
        let number = self.survey.configuration.number;
        for (&group, own) in &self.survey.replicas {
            let shards = own.shards.as_ref().filter(|shards| shards.configuration == number);
            let is_able = own.level.is_served() && self.survey.plan.number > 0;
            if let Some(own) = shards.and_then(|shards| shards.memory.as_ref())
                && is_able
                && self.acts_for(group)
                && let Some(neighbours) =
                    memory.news_for(group, own, !self.shared_at.contains_key(&group))
            {
                self.shared_at.insert(group, out.now);
                out.send(Outbound::Share { group, number, neighbours });
            }
        }
    }

    /// Passes the wishes to the groups that this node leads, and has them change the families. Returns whether any node
    /// has such work to do.
    fn follow_families(&mut self, now: &FamilyView, memory: &Memory, out: &mut Out<Self>) -> bool {
        out.send(Outbound::Families(now.families.clone()));
        for (&group, own) in &self.survey.replicas {
            let known = own.shards.as_ref().and_then(|shards| shards.families.as_ref());
            if known.is_some_and(|known| *known.wishes != now.wishes) && self.acts_for(group) {
                out.send(Outbound::Wish(group, Arc::new(now.wishes.clone())));
            }
        }
        let Some(task) = now.task(self.view(), memory) else { return false };
        let attempt = (self.survey.configuration.number, now.families.epoch());
        if let Task::Regroup(group, next) = task
            && self.acts_for(group)
            && self
                .regrouped
                .is_none_or(|(last, at)| last != attempt || at + REGROUP_RETRY <= out.now)
        {
            self.regrouped = Some((attempt, out.now));
            out.send(Outbound::Regroup(group, attempt.0, Arc::new(next)));
        }
        true
    }

    fn report(&mut self, division: &Division, out: &mut Out<Self>) {
        let (me, Survey { plan, configuration, replicas, .. }) = (self.config.me, &self.survey);
        let report = Arc::new(Report {
            division: division.clone(),
            plan: plan.number,
            replicas: replicas.clone(),
            load: self.load.by_shard(configuration.shards()),
            lost: self.view().overdue(),
            site: Some(self.site.clone()),
        });
        let others = self.nodes.keys().copied().filter(|node| *node != me).collect();
        out.send(Outbound::Peers(others, report.clone()));
        self.hear(me, report);
    }

    /// Starts the replicas that the plan assigns to this node, and drops those that no longer
    /// belong to a group.
    fn follow_plan(&self, is_current: bool, out: &mut Out<Self>) {
        let (me, view) = (self.config.me, self.view());
        let Survey { plan, replicas, .. } = &self.survey;
        if plan.number == 0 {
            return;
        }
        for (&group, own) in replicas {
            let is_elsewhere =
                plan.groups.get(&group).is_some_and(|at| at.hosts().all(|node| node != me));
            // This may be an old plan that the node replays after a restart. The group may depend
            // on the node's vote by now.
            let leaders = view.leader(group).and_then(|leader| view.replica(group, leader));
            let is_unwanted =
                is_current && leaders.is_some_and(|leader| !leader.members.awaits(me));
            if plan.has_dissolved(group) {
                out.send(Outbound::Order(Order::Drop(group, own.stay)));
            } else if is_elsewhere && is_unwanted && own.name.is_none() {
                out.send(Outbound::Order(Order::Withdraw(group, own.stay)));
            }
        }
        let own = plan.groups.iter().filter(|(_, at)| at.hosts().any(|node| node == me));
        for (&group, placement) in own.clone().filter(|(group, _)| !replicas.contains_key(group)) {
            if view.furthest(group).is_none_or(|furthest| furthest.members.awaits(me)) {
                out.send(Outbound::Order(Order::Add(group, placement.formation.clone())));
            }
        }
        let serving = own.filter(|(_, at)| at.stage != Stage::Forming && at.nodes.contains(&me));
        // A node that still copies the state could not answer.
        let nodes = plan.groups.iter().map(|(group, at)| (*group, at.nodes.clone()));
        let masters = self.cluster.voters.iter().map(|node| node.machine()).collect();
        out.send(Outbound::Located {
            nodes: nodes.chain([(MASTERS, masters)]).collect(),
            serving: serving.map(|(group, _)| *group).collect(),
        });
    }

    /// Whether this node is responsible for a group: it is the leader, or it is a voter and the
    /// group has no live leader.
    fn acts_for(&self, group: GroupId) -> bool {
        let (me, view) = (self.config.me, self.view());
        let own = view.replica(group, me).filter(|own| own.is_ready);
        own.is_some_and(|own| {
            own.leads || view.leader(group).is_none() && view.votes(group, me, &own.members)
        })
    }

    fn lead_groups(&mut self, out: &mut Out<Self>) {
        self.handovers.retain(|_, at| out.now - *at < HANDOVER);
        let me = self.config.me;
        for (&group, own) in &self.survey.replicas {
            if let Some(change) =
                members::change(self.view(), group, me).filter(|_| self.acts_for(group))
            {
                out.send(Outbound::Engine(group, Request::Reconfigure(change)));
            }
            let successor = members::successor(self.view(), group);
            if let Some(node) = successor.filter(|node| own.leads || node.machine() == me)
                && !self.handovers.contains_key(&group)
            {
                self.handovers.insert(group, out.now);
                out.send(Outbound::Engine(group, Request::PreferLeader(node)));
            }
        }
    }

    fn note_unused(&mut self, now: Duration) {
        let view = self.view();
        let unused = view.groups_in(Stage::Dissolving).filter(|group| view.is_unused(*group));
        let since = |group| (group, self.unused_since.get(&group).copied().unwrap_or(now));
        self.unused_since = unused.map(since).collect();
    }

    fn note_pace(&mut self, bytes_left: u64, elapsed: Duration) {
        let before = std::mem::replace(&mut self.bytes_left, bytes_left);
        let (bytes, time) = self.moved;
        self.moved = match before {
            0 => (0, Duration::ZERO),
            _ => (bytes.saturating_add(before.saturating_sub(bytes_left)), time + elapsed),
        };
    }

    fn next_step(
        &self,
        division: &Division,
        memory: &Memory,
        families: &FamilyView,
        now: Duration,
    ) -> Option<Step> {
        let unused = self.unused_since.iter().filter(|(_, since)| now - **since >= LINGER);
        let unused = unused.map(|(group, _)| *group).collect();
        Planner { config: &self.config, view: self.view(), memory, families, unused }.next(division)
    }

    /// PLACEMENT-1.
    fn revise(&self, step: Option<Step>, out: &mut Out<Self>) {
        if let Some(Step { plan, configuration, text }) = step.filter(|_| self.acts_for(MASTERS)) {
            let (plan, configuration) = (Arc::new(plan), Arc::new(configuration));
            out.send(Outbound::Revise(Command::Revise { plan, configuration }, text));
        }
    }
}

impl Core for Placer {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        match message {
            Message::Report(report) => self.on_report(from.node.machine(), report, out),
            Message::Divided(division) => {
                if self.division.replace(division).is_none() {
                    self.ask_survey(out);
                }
            }
            Message::Surveyed(survey) => self.on_surveyed(*survey, out),
            Message::Revised => {
                self.is_settled = false;
                self.survey_within(BUSY / 10, out);
            }
        }
    }

    fn on_timer(&mut self, Timer::Survey: Timer, out: &mut Out<Self>) {
        self.ask_survey(out);
    }

    fn summary(&self) -> String {
        let state = if self.is_settled { "settled" } else { "not settled" };
        format!(
            "plan {} with {} groups, {state}",
            self.survey.plan.number,
            self.survey.plan.groups.len()
        )
    }

    fn invariants(&self) {
        let Survey { plan, configuration, .. } = &self.survey;
        let is_planned = |group| plan.number == 0 || plan.groups.contains_key(group);
        assert!(
            configuration.groups.keys().all(is_planned),
            "PLACEMENT-3: a group with shards is deleted"
        );
    }
}
