//! The archiver's rules. It spreads the operator's decisions, and takes a round twice a second.

mod clocks;
mod copying;
mod status;
pub(crate) mod tasks;
mod timelines;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_archive::{Archive, ArchiveError, SegmentName, Setting, Span, Status, Timeline};
use quorate_protocol::{GroupId, Name, NodeId, log::Index};
use quorate_runtime::Sender;

use self::{
    clocks::Readings,
    copying::BaseUpload,
    tasks::{Jobs, Outcome, Task, Work},
    timelines::Opening,
};
use crate::{
    Decided, Decision, Limits, Local, Message, Report,
    limits::{HEARD_FOR, OPENING_ROUND, ROUND},
    messages::{Answer, Run},
    saved::{Saved, Version},
    tail::Tail,
};

/// What the actor has read from its node before a step.
#[derive(Default)]
pub(crate) struct Now {
    pub(crate) uptime: Duration,
    /// A random number, for the names that the step gives.
    pub(crate) chance: u64,
    pub(crate) wall_ms: u64,
    pub(crate) stamp_ms: u64,
    /// When the node started, by the time on which the nodes agree.
    pub(crate) started_ms: Option<u64>,
    pub(crate) nodes: Vec<NodeId>,
    /// The groups that have a replica on the node.
    pub(crate) hosted: BTreeSet<GroupId>,
}

/// What the core asks its actor to do.
pub(crate) enum Effect {
    Send(NodeId, Message),
    SendToOthers(Message),
    Reply(Sender<Decided>, Decided),
    Ask(GroupId, Request),
    /// Runs a job with this number.
    Start(Task, u64, Box<Work>),
    /// Drops something large on another thread.
    Discard(Box<dyn Send>),
    SetClockOn(bool),
    /// Gives the hybrid clock the times at which the node started, as the clocks of a majority tell them.
    Agree(Vec<u64>),
    Publish(Box<Status>),
    NextRound(Duration),
}

/// A request to a local replica.
pub(crate) enum Request {
    /// Asks for its entries, its status and its partners.
    Follow,
    Unfollow,
    Stamp,
    Base(Timeline),
}

/// What the archiver knows of a local replica.
#[derive(Clone, Debug, Default)]
struct Replica {
    /// Whether it leads, and stamps its entries.
    is_leader: bool,
    applied: Index,
    state_bytes: u64,
    partners: Option<BTreeSet<GroupId>>,
}

/// The archiver's state. It only passes the handles of archives and operators on. Durations are uptimes of the node.
#[derive(Default)]
pub(crate) struct ArchiverCore {
    me: NodeId,
    limits: Limits,
    pub(crate) now: Now,
    /// The effects of the present step.
    pub(crate) out: Vec<Effect>,
    jobs: Jobs,
    /// The content of the file, as it is about to be.
    saved: Saved,
    /// The content of the file, as it is.
    durable: Saved,
    /// The operator whose start is being checked.
    claimant: Option<Sender<Decided>>,
    /// The operators who wait for a majority to save this decision.
    waiters: Vec<(Version, Sender<Decided>)>,
    archive: Option<Archive>,
    run: Option<Run>,
    opening: Opening,
    replicas: BTreeMap<GroupId, Replica>,
    pub(crate) tails: BTreeMap<GroupId, Tail>,
    /// Files of the spool that are no longer needed.
    garbage: Vec<(GroupId, SegmentName)>,
    base: Option<BaseUpload>,
    /// The other nodes' latest reports about the same decision, and their arrivals.
    reports: BTreeMap<NodeId, (Duration, Report)>,
    clocks: BTreeMap<NodeId, Readings>,
    /// The groups that have keys, as last known.
    groups: BTreeSet<GroupId>,
    /// When the archive was last listed, and what it had then.
    listing: (u64, Vec<Span>),
    written_bytes: u64,
}

impl ArchiverCore {
    pub(crate) fn new(
        (me, limits): (NodeId, Limits),
        saved: Saved,
        tails: BTreeMap<GroupId, Tail>,
        uptime: Duration,
    ) -> Self {
        let (durable, opening) = (saved.clone(), Opening::since(uptime));
        ArchiverCore { me, limits, saved, durable, opening, tails, ..ArchiverCore::default() }
    }

    fn setting(&self) -> Option<&Setting> {
        self.saved.decision.archive.as_ref().map(|(setting, _)| setting)
    }

    /// The reports of the other nodes that run.
    fn others(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        let recent =
            self.reports.iter().filter(move |(_, (at, _))| self.now.uptime < *at + HEARD_FOR);
        recent.map(|(node, (_, report))| (*node, report))
    }

    /// Whether a majority of the nodes runs, and has saved what `has` looks for.
    fn has_majority(&self, has: impl Fn(&Report) -> bool) -> bool {
        let (nodes, own) = (&self.now.nodes, self.report());
        let all = self.others().chain([(self.me, &own)]);
        2 * all
            .filter(|(node, report)| nodes.contains(node) && report.is_saved && has(report))
            .count()
            > nodes.len()
    }

    fn report(&self) -> Report {
        let groups = BTreeSet::from_iter(self.replicas.keys().chain(self.tails.keys()));
        Report {
            version: self.saved.decision.version,
            is_saved: self.saved == self.durable,
            timelines: self.saved.timelines.clone(),
            run: self.run.clone(),
            groups: groups.into_iter().map(|group| (*group, self.group_report(*group))).collect(),
            is_open: self.archive.is_some(),
            problem: self.jobs.problem(self.now.uptime).map(ToString::to_string),
            wall_ms: self.now.wall_ms,
            listing: self.listing.clone(),
        }
    }

    fn send_report(&mut self) {
        self.out.push(Effect::SendToOthers(Message::Report(Box::new(self.report()))));
    }

    fn reply(&mut self, operator: Sender<Decided>, decided: Decided) {
        self.out.push(Effect::Reply(operator, decided));
    }

    fn start(&mut self, task: Task, work: Work) {
        let is_confirmed = self.run.as_ref().is_some_and(|run| run.is_confirmed);
        assert!(
            is_confirmed || !matches!(task, Task::Log(_) | Task::Base),
            "ARCHIVER-3: {task:?} writes to a timeline that no majority has saved"
        );
        self.jobs.start(task, self.now.chance, self.now.uptime);
        self.out.push(Effect::Start(task, self.now.chance, Box::new(work)));
    }

    pub(crate) fn on_message(&mut self, from: Name, message: Message) {
        let version = self.saved.decision.version;
        match message {
            Message::Report(report) => self.on_report(from.node, *report),
            Message::Decision(decision) if decision.version > version => self.adopt(*decision),
            // The sender waits for a majority, and may have missed this node's report.
            Message::Decision(decision) if decision.version == version => {
                self.out.push(Effect::Send(from.node, Message::Report(Box::new(self.report()))));
            }
            Message::Decision(_) => {}
            Message::Decide(setting, reply) => self.on_decide(setting.map(|it| *it), reply),
            Message::Entries(entries) if self.setting().is_some() => {
                self.on_entries(from.group, entries)
            }
            Message::Entries(_) => self.out.push(Effect::Ask(from.group, Request::Unfollow)),
            Message::Answer(Local(answer)) => self.on_answer(from.group, answer),
        }
    }

    fn on_report(&mut self, from: NodeId, report: Report) {
        let decision = &self.saved.decision;
        if report.version != decision.version {
            // An outdated report makes its receiver send the decision.
            let answer = match report.version < decision.version {
                true => Message::Decision(Box::new(decision.clone())),
                false => Message::Report(Box::new(self.report())),
            };
            return self.out.push(Effect::Send(from, answer));
        }
        self.reports.insert(from, (self.now.uptime, report.clone()));
        self.read_clock(from, report.wall_ms);
        self.saved.remember(report.timelines.iter().copied());
        if report.listing.0 > self.listing.0 {
            self.listing = report.listing.clone();
        }
        report.run.iter().for_each(|run| self.join(run));
        self.confirm();
        self.answer_waiters();
    }

    fn on_decide(&mut self, setting: Option<Setting>, reply: Sender<Decided>) {
        if !self.jobs.may_start(Task::Claim, self.now.uptime) {
            return self.reply(reply, Decided::Busy);
        }
        let Some(setting) = setting else {
            return match self.setting() {
                None => self.reply(reply, Decided::AlreadySo),
                Some(_) => {
                    self.decide(Decision { archive: None, ..self.saved.decision.clone() }, reply)
                }
            };
        };
        self.claimant = Some(reply);
        self.start(Task::Claim, Work::Claim(setting, self.saved.decision.owner.clone()));
    }

    fn on_claimed(&mut self, claimed: Result<(Setting, String, Archive), ArchiveError>) {
        let Some(reply) = self.claimant.take() else { return };
        let (setting, owner, archive) = match claimed {
            Ok(claimed) => claimed,
            Err(error) => return self.reply(reply, Decided::Refused(error)),
        };
        let wanted = Some((setting, archive.id().to_string()));
        if wanted == self.saved.decision.archive && self.run.is_some() {
            return self.reply(reply, Decided::AlreadySo);
        }
        self.decide(Decision { owner, archive: wanted, ..Decision::default() }, reply);
        self.archive = Some(archive);
    }

    fn decide(&mut self, decision: Decision, reply: Sender<Decided>) {
        let version = (self.now.wall_ms.max(self.saved.decision.version.0 + 1), self.me);
        self.waiters.push((version, reply));
        self.adopt(Decision { version, ..decision });
    }

    fn adopt(&mut self, decision: Decision) {
        // New credentials, or another time to keep, leave the timeline as it is.
        if decision.archive_id() != self.saved.decision.archive_id() {
            self.leave_run();
            self.listing = (0, vec![]);
        }
        match &decision.archive {
            Some((setting, _)) => {
                tracing::info!(place = %setting.location, "the store has an archive")
            }
            None => tracing::info!("the store has no archive"),
        }
        self.out.push(Effect::SetClockOn(decision.archive.is_some()));
        self.waiters.retain(|(version, _)| *version == decision.version);
        (self.saved.decision, self.archive, self.opening) =
            (decision, None, Opening::since(self.now.uptime));
        self.reports.clear();
        self.jobs.abandon(|task| ![Task::Save, Task::Spool, Task::Claim].contains(&task));
        self.before_round();
        self.round();
    }

    fn answer_waiters(&mut self) {
        if !self.waiters.is_empty() && self.has_majority(|_| true) {
            self.out.extend(self.waiters.drain(..).map(|(_, it)| Effect::Reply(it, Decided::Done)));
        }
    }

    fn save(&mut self) {
        if self.saved != self.durable && self.jobs.may_start(Task::Save, self.now.uptime) {
            self.start(Task::Save, Work::Save(self.saved.clone()));
        }
    }

    fn open(&mut self) {
        if self.archive.is_none()
            && self.jobs.may_start(Task::Open, self.now.uptime)
            && let Some((setting, id)) = self.saved.decision.archive.clone()
        {
            self.start(Task::Open, Work::Open(setting, id));
        }
    }

    /// Asks the replicas how they stand. Their answers count in the next round.
    fn ask_replicas(&mut self) {
        self.replicas.retain(|group, _| self.now.hosted.contains(group));
        for group in &self.now.hosted {
            self.replicas.entry(*group).or_default();
            self.out.push(Effect::Ask(*group, Request::Follow));
        }
    }

    /// Lets the clocks agree, so that the round reads the agreed time.
    pub(crate) fn before_round(&mut self) {
        if self.setting().is_some() {
            self.agree_on_time();
        }
    }

    pub(crate) fn round(&mut self) {
        self.save();
        if self.setting().is_some() {
            self.ask_replicas();
            self.open();
            self.watch_timeline();
            self.copy();
            self.expire();
        } else {
            self.replicas.clear();
        }
        self.bound_tails();
        self.out.push(Effect::Publish(Box::new(self.status())));
        if !self.waiters.is_empty() {
            let decision = Box::new(self.saved.decision.clone());
            self.out.push(Effect::SendToOthers(Message::Decision(decision)));
        }
        if self.setting().is_some() {
            self.send_report();
        }
        let has_work =
            self.saved != self.durable || !self.waiters.is_empty() || !self.garbage.is_empty();
        if self.setting().is_some() || has_work {
            let is_opening = self.setting().is_some() && self.is_opening();
            self.out.push(Effect::NextRound(if is_opening { OPENING_ROUND } else { ROUND }));
        }
    }

    fn on_done(&mut self, task: Task, result: Result<Outcome, ArchiveError>) {
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) if task == Task::Claim => return self.on_claimed(Err(error)),
            Err(error) => return self.jobs.fail(task, error, self.now.uptime),
        };
        if task != Task::Look {
            self.jobs.succeed(task);
        }
        match outcome {
            Outcome::Saved(saved) => {
                self.durable = *saved;
                self.confirm();
                self.send_report();
                self.answer_waiters();
            }
            Outcome::Claimed(claimed) => self.on_claimed(Ok(*claimed)),
            Outcome::Opened(archive) => self.archive = Some(*archive),
            Outcome::Looked(look) => self.on_looked(look),
            Outcome::Expired(spans, lost) => self.on_expired(spans, lost),
            outcome => self.on_copied(task, outcome),
        }
    }

    fn on_answer(&mut self, group: GroupId, answer: Answer) {
        match (answer, self.replicas.get_mut(&group)) {
            (Answer::Status(status), Some(replica)) => {
                let leads = status.leader.is_some_and(|leader| NodeId(leader).machine() == self.me);
                replica.is_leader = leads && status.feature_level.is_served();
                (replica.applied, replica.state_bytes) = (Index(status.applied), status.size.1);
            }
            (Answer::Partners(partners), Some(replica)) => {
                replica.partners = Some(partners);
                self.on_described(group);
            }
            (Answer::Base(timeline, base), _) => self.on_base((timeline, group), base),
            (Answer::Done(task, number, result), _) if self.jobs.end(task, number) => {
                self.on_done(task, result)
            }
            _ => {}
        }
    }
}
