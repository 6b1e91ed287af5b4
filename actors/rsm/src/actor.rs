//! The rsm actor: proposes batches, applies the log to the state machine, and sends replies.

use std::{collections::BTreeMap, time::Duration};

use quorate_persistence::{FileEvent, Room};
use quorate_protocol::{
    FeatureLevel, Name, NodeId,
    log::{Event, Index, Position, ProposalId},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Actor, Context};

use crate::{
    backlog::Backlog,
    batch::{Read, RequestId, answer},
    checksums::Checksums,
    config::{Config, Empty, Wiring},
    core::Replica,
    idle::IdleWatch,
    log_time::LogTime,
    machine::{At, StateMachine},
    messages::{Message, Outcome, Status},
    observers::Observers,
    offers::Offers,
    own_batches::OwnBatches,
    reads::WaitingReads,
    saved_state::{Checkpoints, Install, Reading},
};

/// The rsm's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The batching delay has expired.
    Gathered,
    /// Retry requests that may have been lost.
    Again,
    /// Retry a checkpoint that did not fit on the disk.
    Save,
    /// The state machine's next deadline has arrived.
    Due,
    /// The group may be idle.
    Idle,
    /// Blocking reads have timed out.
    Awaited,
}

/// Minimum timeout of a blocking read. The maximum is twice as long.
pub const AWAITED_FOR: Duration = Duration::from_millis(400);

/// The rsm's actor, hosting a machine.
pub struct RsmActor<M: StateMachine> {
    pub(crate) config: Config,
    pub(crate) wiring: Wiring,
    pub(crate) node: NodeId,
    /// `None` until the checkpoint has been read.
    pub(crate) replica: Option<Replica<M>>,
    pub(crate) backlog: Backlog<M>,
    pub(crate) empty: Empty<M>,
    pub(crate) time: LogTime,
    /// Requests that are retried until applied.
    pub(crate) own: OwnBatches<M>,
    /// The last request that the machine made on its own initiative.
    pub(crate) own_request: Option<RequestId>,
    /// Requests that are offered once and never retried.
    pub(crate) once: Offers<M>,
    pub(crate) reads: WaitingReads<M>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) checksums: Checksums,
    pub(crate) install: Install,
    pub(crate) idle: IdleWatch,
    /// The log position of the last applied entry.
    pub(crate) position: Position,
    pub(crate) leader: Option<NodeId>,
    pub(crate) observers: Observers,
    pub(crate) stopped: bool,
    /// Whether this node's journal is short of disk space.
    pub(crate) full: bool,
    /// The next batch raises the group to this feature level.
    pub(crate) target_level: FeatureLevel,
    pub(crate) commands: u64,
    pub(crate) duplicates: u64,
}

impl<M: StateMachine> RsmActor<M> {
    /// Creates an rsm. Its machine is restored from a checkpoint, or created by `empty`.
    pub fn new(config: Config, wiring: Wiring, empty: Empty<M>, ctx: &mut Context<Self>) -> Self {
        let node = ctx.name().node;
        RsmActor {
            backlog: Backlog::new(config.waiting_max),
            config,
            wiring,
            node,
            own: OwnBatches::new(node, ctx.rng().number()),
            once: Offers::new(node, ctx.rng().number()),
            replica: None,
            empty,
            time: LogTime::new(ctx.node().uptime()),
            own_request: None,
            reads: WaitingReads::default(),
            checkpoints: Checkpoints::default(),
            checksums: Checksums::default(),
            install: Install::default(),
            idle: IdleWatch::default(),
            position: Position::default(),
            leader: None,
            observers: Observers::default(),
            stopped: false,
            full: false,
            target_level: FeatureLevel::FIRST,
            commands: 0,
            duplicates: 0,
        }
    }

    /// How many commands and reads wait for an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.own.waiting() + self.once.waiting() + self.reads.len()
    }

    pub(crate) fn machine(&self) -> Option<&M> {
        self.replica.as_ref().map(Replica::machine)
    }

    /// The index of the next entry to apply.
    pub(crate) fn next(&self) -> Index {
        self.replica.as_ref().map_or(Index(1), Replica::next)
    }

    /// The group's feature level, as far as the log is applied.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.replica.as_ref().map_or(FeatureLevel::FIRST, Replica::level)
    }

    /// Drops the oldest reads, which pile up while no majority answers. Their clients have given up or sent them again.
    pub(crate) fn shed_reads(&mut self, me: Name) {
        let old = self.reads.shed(self.config.waiting_max).into_iter();
        answer(old.map(|read| (read.waiter, Outcome::Busy)), me);
    }

    fn on_barrier(&mut self, id: ProposalId, from: Index, ctx: &mut Context<Self>) {
        if id.life != self.own.in_flight().epoch() {
            return;
        }
        self.reads.on_barrier(id.seq, from);
        self.answer_ready_reads(ctx);
        self.pump(ctx);
    }

    /// Answers the reads whose barrier index is applied.
    pub(crate) fn answer_ready_reads(&mut self, ctx: &mut Context<Self>) {
        self.answer_reads(false, ctx);
    }

    /// Answers the reads that are ready. With `all`, also rechecks blocking reads, which may have
    /// timed out.
    fn answer_reads(&mut self, all: bool, ctx: &mut Context<Self>) {
        let Some(machine) = self.replica.as_ref().map(Replica::machine) else { return };
        let reached = match is_planted(Bug::ReadNotAwaited) {
            true => Index(u64::MAX),
            false => self.next(),
        };
        let awaiting = self.reads.take_awaiting(machine.fulfilled(), all);
        let reads = self.reads.take_passed(reached).chain(awaiting);
        let time_ms = self.time.now_ms(ctx.node().uptime());
        let at = At { index: Index(self.next().0.saturating_sub(1)), time_ms };
        let (mut answered, mut undecided) = (vec![], vec![]);
        for Read { request, waiter } in reads {
            let is_read = M::is_read(&request.command);
            let reply = is_read.then(|| machine.read(at, &request.command)).flatten();
            if let Some(reply) = reply {
                let waits = ctx.node().uptime().saturating_sub(waiter.since) < AWAITED_FOR;
                match waits && M::is_awaited(&request.command, &reply) {
                    true => self.reads.keep(Read { request, waiter }),
                    false => answered.push((waiter, Outcome::Done(reply))),
                }
            } else if let Some(refusal) = self.lacks_level(&request.command) {
                answered.push((waiter, Outcome::Done(refusal)));
            } else {
                undecided.push((request, waiter));
            }
        }
        if self.reads.is_awaiting() && !ctx.timer_is_set(&Timer::Awaited) {
            ctx.set_timer(Timer::Awaited, AWAITED_FOR);
        }
        answer(answered.into_iter(), ctx.name());
        undecided.into_iter().for_each(|(request, waiter)| self.own.push(request, waiter));
    }

    /// Answers all waiters with `Stopped`. This includes reads and unproposed commands, which had
    /// no effect, because a stopping node reports no further detail.
    fn stop(&mut self, me: Name) {
        self.stopped = true;
        let all = self.own.release().chain(self.once.release()).chain(self.reads.release());
        answer(all.map(|waiter| (waiter, Outcome::Stopped)), me);
    }

    fn on_engine(&mut self, event: Event, ctx: &mut Context<Self>) {
        match event {
            Event::Chosen { entries, position } => self.on_chosen(entries, position, ctx),
            // The batch waits until it is applied or dropped.
            Event::Offered { at: Some(_), .. } => {}
            Event::Offered { id, at: None } => {
                self.once.give_up(id, &Outcome::NotPlaced, ctx.name());
                self.pump(ctx);
            }
            Event::Dropped { id } => {
                self.once.give_up(id, &Outcome::Displaced, ctx.name());
                self.pump(ctx);
            }
            Event::Behind { ask, index } => self.on_behind(ask, index, ctx),
            Event::Barrier { id, from } => self.on_barrier(id, from, ctx),
            Event::Role { leader } => self.on_leader(leader, ctx),
            // The membership actor handles these.
            Event::Configured { .. } | Event::Testified(_) => {}
            Event::SubscribeAgain => self.resume_log(ctx),
            Event::ProposeAgain => {
                self.propose_again(false, ctx.name());
                self.once.on_engine_restart(ctx.name());
                self.pump(ctx);
            }
            // A checkpoint that did not fit waits for its timer: the journal needs the last free space.
            Event::Save if ctx.timer_is_set(&Timer::Save) => {}
            Event::Save => {
                self.checkpoint_if(true, ctx);
                self.hurry(ctx);
            }
        }
    }

    fn on_leader(&mut self, leader: Option<NodeId>, ctx: &mut Context<Self>) {
        let group = ctx.name().group;
        match (std::mem::replace(&mut self.leader, leader), leader) {
            (former, Some(leader)) if former != Some(leader) => {
                self.config.stages.leader_changed();
                tracing::info!(%group, %leader, "new leader");
            }
            (Some(former), None) => tracing::info!(%group, %former, "no leader: electing one"),
            _ => {}
        }
        self.time.on_leader();
        self.keep_time(ctx);
        self.wake_when_due(ctx);
        self.notify_watcher(ctx);
    }

    fn on_file(&mut self, event: FileEvent, ctx: &mut Context<Self>) {
        match event {
            FileEvent::Listed(names) => self.on_listed(&names, ctx),
            FileEvent::Read { id, found } => self.on_read(id, found, ctx),
            FileEvent::Refused { id, why } => self.on_refused(id, &why, ctx),
            FileEvent::Checkpointed { id, images, .. } => self.on_saved(id, images, ctx),
            FileEvent::Asked { id, under_way } => self.on_asked(id, under_way, ctx),
            FileEvent::Failed { id, .. } => self.on_not_saved(id, ctx),
            // The rsm never sends the requests that these events answer.
            FileEvent::Saved { .. }
            | FileEvent::Part { .. }
            | FileEvent::Lacking { .. }
            | FileEvent::Written { .. }
            | FileEvent::Resumed { .. }
            | FileEvent::Adopted { .. } => {}
        }
    }

    fn on_room(&mut self, room: Room, ctx: &Context<Self>) {
        self.full = room == Room::Full;
        if self.full {
            // These were not proposed yet.
            let refused = self.own.withdraw(M::frees_room).into_iter();
            answer(refused.map(|waiter| (waiter, Outcome::Full)), ctx.name());
        }
    }

    fn status(&self) -> Status {
        Status {
            leader: self.leader.map(|node| node.0),
            applied: self.next().0 - 1,
            checkpointed: self.checkpoints.last.index.0,
            commands: self.commands,
            duplicates: self.duplicates,
            waiting: self.waiting() as u64,
            ready: self.replica.is_some(),
            size: self.machine().map_or((0, 0), M::size),
            figures: self.machine().map(figures).unwrap_or_default(),
            log_bytes: self.checkpoints.bytes_since,
            taken: self.checkpoints.taken,
            installed: self.install.count,
            fetched: self.install.fetch_progress,
            full: self.full,
            feature_level: self.level(),
        }
    }
}

fn figures<M: StateMachine>(machine: &M) -> BTreeMap<String, u64> {
    machine.figures().into_iter().map(|(name, figure)| (name.to_string(), figure)).collect()
}

impl<M: StateMachine> Actor for RsmActor<M> {
    type Message = Message<M>;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.list(ctx);
    }

    fn receive(&mut self, from: Name, message: Message<M>, ctx: &mut Context<Self>) {
        if self.replica.is_none() && Backlog::takes(&message) {
            return self.backlog.push(from, message, ctx.name());
        }
        match message {
            Message::Submit(submit) => self.on_submit(submit, ctx),
            Message::Peek { commands, reply } => {
                let Some(machine) = self.machine() else { return };
                let answer = |(token, command): &(u64, M::Command)| {
                    (*token, Outcome::Done(machine.query(command)))
                };
                reply.send(ctx.name(), commands.iter().map(answer).collect());
            }
            Message::Engine(event) => self.on_engine(event, ctx),
            Message::File(event) => self.on_file(event, ctx),
            Message::Restored(restored) => self.on_restored(*restored, ctx),
            Message::Snapshots(event) => self.on_snapshots(event, ctx),
            Message::Room(room) => self.on_room(room, ctx),
            Message::TakeCheckpoint => self.checkpoint_if(true, ctx),
            Message::Raise { to, reply } => self.on_raise(to, &reply, ctx),
            Message::Listen(listener) => self.listen(listener, ctx),
            Message::AskChecksum { from, reply } => self.on_ask_checksum(from, reply, ctx),
            Message::Checksum(sum) => self.checksums.on_computed(sum, ctx.uptime(), ctx.name()),
            Message::Stop => self.stop(ctx.name()),
            Message::AskStatus(reply) => reply.send(ctx.name(), self.status()),
        }
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.pump(ctx);
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        match timer {
            Timer::Again => {}
            Timer::Gathered => return self.pump(ctx),
            Timer::Save => return self.save_again(ctx),
            Timer::Idle => return self.on_idle_timer(ctx),
            Timer::Awaited => return self.answer_reads(true, ctx),
            Timer::Due => {
                self.time.set_needs_entry(true);
                return self.pump(ctx);
            }
        }
        if self.replica.is_none() {
            match self.install.reading {
                Reading::File(_) => {
                    self.ask_files(ctx);
                    self.wake_again(ctx);
                }
                Reading::Listing | Reading::Nothing => self.list(ctx),
            }
            return;
        }
        self.propose_again(true, ctx.name());
        self.fetch(ctx);
        if self.ask_files(ctx) || self.install.behind.is_some() {
            self.wake_again(ctx);
        }
        self.pump(ctx);
    }
}
