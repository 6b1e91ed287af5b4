//! The archiver's state and its mailbox. It spreads the operator's decisions, and takes a round twice a second.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_archive::{Archive, ArchiveError, SegmentName, Setting, Span};
use quorate_kvserver::{Command, Reply};
use quorate_persistence::{layout::ARCHIVE_FILE, write_atomic};
use quorate_protocol::{FeatureLevel, GroupId, Name, NodeId, log::Index};
use quorate_rsm::{Answers, Archiving, Message as ToRsm, Outcome as Answered};
use quorate_runtime::{Actor, Context, Peers, Sender};

use crate::{
    Config, Decided, Decision, Local, Message, Report, Wiring,
    clocks::Readings,
    copying::BaseUpload,
    follow,
    jobs::{Jobs, Outcome, Spool, Task},
    messages::{Answer, Run},
    saved::{Saved, Version},
    tail::Tail,
    timelines::Opening,
};

const ROUND: Duration = Duration::from_millis(500);
/// The same while a timeline begins, so that nodes which crash soon after each start still archive their writes.
const OPENING_ROUND: Duration = Duration::from_millis(100);
/// A node counts as running for this long after its last report.
const HEARD_FOR: Duration = Duration::from_secs(2);
/// How often a job tries a request to S3. A pooled connection may have been closed.
const ATTEMPTS: u32 = 3;

/// What the archiver knows of a local replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replica {
    /// Whether it leads, and stamps its entries.
    pub(crate) is_leader: bool,
    pub(crate) applied: Index,
    pub(crate) state_bytes: u64,
    pub(crate) partners: Option<BTreeSet<GroupId>>,
}

/// The actor that archives a node's share of the store. Durations are uptimes of the node.
pub struct Archiver {
    pub(crate) me: NodeId,
    pub(crate) config: Config,
    pub(crate) wiring: Wiring,
    peers: Peers<Message>,
    pub(crate) jobs: Jobs,
    pub(crate) spool: Spool,
    /// The content of the file, as it is about to be.
    pub(crate) saved: Saved,
    /// The content of the file, as it is.
    durable: Saved,
    /// The operator whose start is being checked.
    claimant: Option<Sender<Decided>>,
    /// The operators who wait for a majority to save this decision.
    waiters: Vec<(Version, Sender<Decided>)>,
    pub(crate) archive: Option<Archive>,
    pub(crate) run: Option<Run>,
    pub(crate) opening: Opening,
    pub(crate) replicas: BTreeMap<GroupId, Replica>,
    pub(crate) tails: BTreeMap<GroupId, Tail>,
    /// Files of the spool that are no longer needed.
    pub(crate) garbage: Vec<(GroupId, SegmentName)>,
    pub(crate) base: Option<BaseUpload>,
    /// The other nodes' latest reports about the same decision, and their arrivals.
    reports: BTreeMap<NodeId, (Duration, Report)>,
    pub(crate) clocks: BTreeMap<NodeId, Readings>,
    /// The groups that have keys, as last known.
    pub(crate) groups: BTreeSet<GroupId>,
    /// When the archive was last listed, and what it had then.
    pub(crate) listing: (u64, Vec<Span>),
    pub(crate) written_bytes: u64,
}

impl Archiver {
    /// Reads the node's file and its spool.
    pub fn new(config: Config, wiring: Wiring, ctx: &Context<Self>) -> Archiver {
        let saved = Saved::load(config.disk.as_ref(), &config.dir, &config.cluster).unwrap_or_else(|error| {
            tracing::warn!(%error, "the file `{ARCHIVE_FILE}` is unusable; the other nodes send its content again");
            Saved::new(&config.cluster)
        });
        let (spool, mut tails) = (Spool::new(&config), wiring.tails.take());
        for (group, name, bytes) in spool.recover() {
            tails.entry(group).or_default().spooled.insert(name, bytes);
        }
        ctx.node().hybrid_clock().set_on(saved.decision.archive.is_some());
        Archiver {
            me: ctx.name().node,
            peers: Peers::new(ctx.mailbox().clone(), wiring.transport.clone()),
            jobs: Jobs::new(wiring.jobs.clone()),
            config,
            wiring,
            spool,
            durable: saved.clone(),
            saved,
            claimant: None,
            waiters: vec![],
            archive: None,
            run: None,
            opening: Opening::since(ctx.uptime()),
            replicas: BTreeMap::new(),
            tails,
            garbage: vec![],
            base: None,
            reports: BTreeMap::new(),
            clocks: BTreeMap::new(),
            groups: BTreeSet::new(),
            listing: (0, vec![]),
            written_bytes: 0,
        }
    }

    pub(crate) fn setting(&self) -> Option<&Setting> {
        self.saved.decision.archive.as_ref().map(|(setting, _)| setting)
    }

    /// The reports of the other nodes that run.
    pub(crate) fn others(&self, now: Duration) -> impl Iterator<Item = (NodeId, &Report)> {
        let recent = self.reports.iter().filter(move |(_, (at, _))| now < *at + HEARD_FOR);
        recent.map(|(node, (_, report))| (*node, report))
    }

    /// Whether a majority of the nodes runs, and has saved what `has` looks for.
    pub(crate) fn has_majority(&self, ctx: &Context<Self>, has: impl Fn(&Report) -> bool) -> bool {
        let (nodes, own) = ((self.wiring.nodes)(), self.report(ctx));
        let all = self.others(ctx.uptime()).chain([(self.me, &own)]);
        2 * all
            .filter(|(node, report)| nodes.contains(node) && report.is_saved && has(report))
            .count()
            > nodes.len()
    }

    pub(crate) fn report(&self, ctx: &Context<Self>) -> Report {
        let groups = BTreeSet::from_iter(self.replicas.keys().chain(self.tails.keys()));
        Report {
            version: self.saved.decision.version,
            is_saved: self.saved == self.durable,
            timelines: self.saved.timelines.clone(),
            run: self.run.clone(),
            groups: groups
                .into_iter()
                .map(|group| (*group, self.group_report(*group, ctx.uptime())))
                .collect(),
            is_open: self.archive.is_some(),
            problem: self.jobs.problem(ctx.uptime()).map(ToString::to_string),
            wall_ms: ctx.node().wall_ms(),
            listing: self.listing.clone(),
        }
    }

    pub(crate) fn tell_others(&self, message: Message, ctx: &Context<Self>) {
        let mut others = (self.wiring.nodes)();
        others.retain(|node| *node != self.me);
        self.peers.send_all(ctx.name(), &others, message);
    }

    pub(crate) fn send_report(&self, ctx: &Context<Self>) {
        self.tell_others(Message::Report(Box::new(self.report(ctx))), ctx);
    }

    fn on_report(&mut self, from: NodeId, report: Report, ctx: &mut Context<Self>) {
        let decision = &self.saved.decision;
        if report.version != decision.version {
            // An outdated report makes its receiver send the decision.
            let answer = match report.version < decision.version {
                true => Message::Decision(Box::new(decision.clone())),
                false => Message::Report(Box::new(self.report(ctx))),
            };
            return self.peers.send(ctx.name(), from, answer);
        }
        self.reports.insert(from, (ctx.uptime(), report.clone()));
        self.read_clock(from, report.wall_ms, ctx);
        self.saved.remember(report.timelines.iter().copied());
        if report.listing.0 > self.listing.0 {
            self.listing = report.listing.clone();
        }
        report.run.iter().for_each(|run| self.join(run, ctx));
        self.confirm(ctx);
        self.answer_waiters(ctx);
    }

    fn on_decide(
        &mut self,
        setting: Option<Setting>,
        reply: Sender<Decided>,
        ctx: &mut Context<Self>,
    ) {
        if !self.jobs.may_start(Task::Claim, ctx.uptime()) {
            return reply.send(ctx.name(), Decided::Busy);
        }
        let Some(setting) = setting else {
            return match self.setting() {
                None => reply.send(ctx.name(), Decided::AlreadySo),
                Some(_) => self.decide(
                    Decision { archive: None, ..self.saved.decision.clone() },
                    reply,
                    ctx,
                ),
            };
        };
        let [owner, id] =
            [(); 2].map(|()| format!("{:016x}{:016x}", ctx.rng().number(), ctx.rng().number()));
        let owner =
            Some(self.saved.decision.owner.clone()).filter(|it| !it.is_empty()).unwrap_or(owner);
        let Config { cluster, engine, shared_disk, .. } = self.config.clone();
        self.claimant = Some(reply);
        self.jobs.start(Task::Claim, ctx, move || {
            let place = setting.location.open(shared_disk, ATTEMPTS)?;
            let archive =
                Archive::claim(place, setting.key.clone(), (&owner, &id), (&cluster, &engine))?;
            Ok(Outcome::Claimed(Box::new((setting, owner, archive))))
        });
    }

    fn on_claimed(
        &mut self,
        claimed: Result<(Setting, String, Archive), ArchiveError>,
        ctx: &mut Context<Self>,
    ) {
        let Some(reply) = self.claimant.take() else { return };
        let (setting, owner, archive) = match claimed {
            Ok(claimed) => claimed,
            Err(error) => return reply.send(ctx.name(), Decided::Refused(error)),
        };
        let wanted = Some((setting, archive.id().to_string()));
        if wanted == self.saved.decision.archive && self.run.is_some() {
            return reply.send(ctx.name(), Decided::AlreadySo);
        }
        self.decide(Decision { owner, archive: wanted, ..Decision::default() }, reply, ctx);
        self.archive = Some(archive);
    }

    fn decide(&mut self, decision: Decision, reply: Sender<Decided>, ctx: &mut Context<Self>) {
        let version = (ctx.node().wall_ms().max(self.saved.decision.version.0 + 1), self.me);
        self.waiters.push((version, reply));
        self.adopt(Decision { version, ..decision }, ctx);
    }

    fn adopt(&mut self, decision: Decision, ctx: &mut Context<Self>) {
        // New credentials, or another time to keep, leave the timeline as it is.
        if decision.archive_id() != self.saved.decision.archive_id() {
            self.leave_run(ctx);
            self.listing = (0, vec![]);
        }
        match &decision.archive {
            Some((setting, _)) => {
                tracing::info!(place = %setting.location, "the store has an archive")
            }
            None => tracing::info!("the store has no archive"),
        }
        ctx.node().hybrid_clock().set_on(decision.archive.is_some());
        self.waiters.retain(|(version, _)| *version == decision.version);
        (self.saved.decision, self.archive, self.opening) =
            (decision, None, Opening::since(ctx.uptime()));
        self.reports.clear();
        self.jobs.abandon(|task| ![Task::Save, Task::Spool, Task::Claim].contains(&task));
        self.round(ctx);
    }

    fn answer_waiters(&mut self, ctx: &Context<Self>) {
        if !self.waiters.is_empty() && self.has_majority(ctx, |_| true) {
            self.waiters.drain(..).for_each(|(_, reply)| reply.send(ctx.name(), Decided::Done));
        }
    }

    pub(crate) fn save(&mut self, ctx: &mut Context<Self>) {
        if self.saved != self.durable && self.jobs.may_start(Task::Save, ctx.uptime()) {
            let (saved, disk, path) =
                (self.saved.clone(), self.config.disk.clone(), self.config.dir.join(ARCHIVE_FILE));
            self.jobs.start(Task::Save, ctx, move || {
                write_atomic(disk.as_ref(), &path, &saved.encode())?;
                Ok(Outcome::Saved(Box::new(saved)))
            });
        }
    }

    fn open(&mut self, ctx: &mut Context<Self>) {
        if self.archive.is_none()
            && self.jobs.may_start(Task::Open, ctx.uptime())
            && let Some((setting, id)) = self.saved.decision.archive.clone()
        {
            let disk = self.config.shared_disk.clone();
            self.jobs.start(Task::Open, ctx, move || {
                let archive = Archive::open(setting.location.open(disk, ATTEMPTS)?, setting.key)?;
                (archive.id() == id)
                    .then(|| Outcome::Opened(Box::new(archive)))
                    .ok_or(ArchiveError::OtherStore)
            });
        }
    }

    /// Asks the replicas how they stand. Their answers count in the next round.
    pub(crate) fn ask_replicas(&mut self, ctx: &Context<Self>) {
        let (rsms, me) = ((self.wiring.rsms)(), ctx.name());
        self.replicas.retain(|group, _| rsms.contains_key(group));
        for (group, rsm) in rsms {
            self.replicas.entry(group).or_default();
            rsm.send_aside(follow(ctx.mailbox()));
            rsm.send(
                me,
                ToRsm::AskStatus(answering(ctx, |status| Answer::Status(Box::new(status)))),
            );
            let reply =
                answering(ctx, |answers: Answers<Reply>| Answer::Partners(partners(&answers)));
            rsm.send(me, ToRsm::Peek { commands: vec![(0, Command::Partners)], reply });
        }
    }

    fn round(&mut self, ctx: &mut Context<Self>) {
        self.save(ctx);
        if self.setting().is_some() {
            self.agree_on_time(ctx);
            self.ask_replicas(ctx);
            self.open(ctx);
            self.watch_timeline(ctx);
            self.copy(ctx);
            self.expire(ctx);
        } else {
            self.replicas.clear();
        }
        self.bound_tails(ctx);
        self.wiring.status.send(ctx.name(), self.status(ctx));
        if !self.waiters.is_empty() {
            self.tell_others(Message::Decision(Box::new(self.saved.decision.clone())), ctx);
        }
        if self.setting().is_some() {
            self.send_report(ctx);
        }
        let has_work =
            self.saved != self.durable || !self.waiters.is_empty() || !self.garbage.is_empty();
        if self.setting().is_some() || has_work {
            let is_opening = self.setting().is_some() && self.is_opening(ctx.uptime());
            ctx.set_timer((), if is_opening { OPENING_ROUND } else { ROUND });
        }
    }

    fn on_done(
        &mut self,
        task: Task,
        result: Result<Outcome, ArchiveError>,
        ctx: &mut Context<Self>,
    ) {
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) if task == Task::Claim => return self.on_claimed(Err(error), ctx),
            Err(error) => return self.jobs.fail(task, error, ctx.uptime()),
        };
        if task != Task::Look {
            self.jobs.succeed(task);
        }
        match outcome {
            Outcome::Saved(saved) => {
                self.durable = *saved;
                self.confirm(ctx);
                self.send_report(ctx);
                self.answer_waiters(ctx);
            }
            Outcome::Claimed(claimed) => self.on_claimed(Ok(*claimed), ctx),
            Outcome::Opened(archive) => self.archive = Some(*archive),
            Outcome::Looked(look) => self.on_looked(look, ctx),
            Outcome::Expired(spans, lost) => self.on_expired(spans, lost, ctx),
            outcome => self.on_copied(task, outcome, ctx),
        }
    }

    fn on_answer(&mut self, group: GroupId, answer: Answer, ctx: &mut Context<Self>) {
        match (answer, self.replicas.get_mut(&group)) {
            (Answer::Status(status), Some(replica)) => {
                let leads = status.leader.is_some_and(|leader| NodeId(leader).machine() == self.me);
                replica.is_leader = leads && status.feature_level >= FeatureLevel::ONE_STORE;
                (replica.applied, replica.state_bytes) = (Index(status.applied), status.size.1);
            }
            (Answer::Partners(partners), Some(replica)) => {
                replica.partners = Some(partners);
                self.on_described(group, ctx);
            }
            (Answer::Base(timeline, base), _) => self.on_base((timeline, group), base, ctx),
            (Answer::Done(task, number, result), _) if self.jobs.end(task, number) => {
                self.on_done(task, result, ctx)
            }
            _ => {}
        }
    }
}

/// Returns a sender that turns a replica's answer into a message to this archiver.
pub(crate) fn answering<T>(
    ctx: &Context<Archiver>,
    answer: impl Fn(T) -> Answer + Send + Sync + 'static,
) -> Sender<T> {
    let mailbox = ctx.mailbox().clone();
    Sender::from_fn(move |from, it| mailbox.send(from, Message::Answer(Local(answer(it)))))
}

fn partners(answers: &Answers<Reply>) -> BTreeSet<GroupId> {
    let [(_, Answered::Done(Reply::Each(groups)))] = &answers[..] else { return BTreeSet::new() };
    let group = |reply: &Reply| {
        if let Reply::Count(group) = reply { Some(GroupId(*group as u32)) } else { None }
    };
    groups.iter().filter_map(group).collect()
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.wiring.tails.set(std::mem::take(&mut self.tails));
    }
}

impl Actor for Archiver {
    type Message = Message;
    type Timer = ();

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.round(ctx);
    }

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        match message {
            Message::Report(report) => self.on_report(from.node, *report, ctx),
            Message::Decision(decision) if decision.version > self.saved.decision.version => {
                self.adopt(*decision, ctx)
            }
            // The sender waits for a majority, and may have missed this node's report.
            Message::Decision(decision) if decision.version == self.saved.decision.version => {
                self.peers.send(ctx.name(), from.node, Message::Report(Box::new(self.report(ctx))));
            }
            Message::Decision(_) => {}
            Message::Decide(setting, reply) => self.on_decide(setting.map(|it| *it), reply, ctx),
            Message::Entries(entries) if self.setting().is_some() => {
                self.on_entries(from.group, entries, ctx)
            }
            Message::Entries(_) => {
                let rsms = (self.wiring.rsms)();
                rsms.get(&from.group).inspect(|rsm| rsm.send_aside(Archiving::Follow(None)));
            }
            Message::Answer(Local(answer)) => self.on_answer(from.group, answer, ctx),
        }
    }

    fn on_timer(&mut self, (): (), ctx: &mut Context<Self>) {
        self.round(ctx);
    }
}
