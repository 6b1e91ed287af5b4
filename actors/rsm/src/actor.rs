//! The rsm's mailbox: batches in, the log through the machine, answers out.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_persistence::{FileEvent, Room};
use quorate_protocol::{
    FeatureLevel, LogClock, Name, NodeId,
    log::{Event, Index, Position, ProposalId},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Actor, Context, Sender};

use crate::{
    batch::{Read, RequestId, answer},
    batch_sources::Origins,
    checksums::Checksums,
    config::{Config, Empty, Wiring},
    idle::IdleWatch,
    machine::{At, StateMachine},
    messages::{Changed, Message, Outcome, Status, Stirred},
    offers::Once,
    own_batches::OwnBatches,
    reads::WaitingReads,
    saved_state::{Checkpoints, Install, Reading},
    sessions::Scopes,
};

/// What an rsm asks to be woken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Commands have waited long enough for others.
    Gathered,
    /// Something may have been forgotten: say it again.
    Again,
    /// There may be room for a checkpoint.
    Save,
    /// The machine waits for this moment.
    Due,
    /// The group may be idle.
    Idle,
    /// Reads have waited long enough for something to be there.
    Awaited,
}

/// A read that waits for something is held for so long at least, and twice as long at most.
pub const AWAITED_FOR: Duration = Duration::from_millis(400);

/// The rsm's actor, hosting a machine.
pub struct RsmActor<M: StateMachine> {
    pub(crate) config: Config,
    pub(crate) wiring: Wiring,
    pub(crate) node: NodeId,
    /// Drawn at random: the identities of this life's proposals begin with it.
    pub(crate) life: u64,
    /// None until the checkpoint has been read; what comes meanwhile waits.
    pub(crate) machine: Option<M>,
    pub(crate) early: Vec<(Name, Message<M>)>,
    pub(crate) early_requests: usize,
    pub(crate) empty: Empty<M>,
    pub(crate) scopes: Scopes<M::Reply>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) next: Index,
    /// Log time at the last batch applied, and how it has gone on since.
    pub(crate) time_ms: u64,
    pub(crate) clock: LogClock,
    /// While our engine leads: what it was told, and how it has gone on since.
    pub(crate) told: Option<LogClock>,
    /// The machine is due: the next batch may be empty.
    pub(crate) is_due: bool,
    /// What is proposed until it is applied.
    pub(crate) own: OwnBatches<M>,
    /// What the machine has wanted last by itself.
    pub(crate) errand: Option<RequestId>,
    /// What is to be placed once.
    pub(crate) once: Once<M>,
    pub(crate) reads: WaitingReads<M>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) checksums: Checksums,
    pub(crate) install: Install,
    pub(crate) idle: IdleWatch,
    /// Where the log stands after what is applied.
    pub(crate) position: Position,
    pub(crate) leader: Option<NodeId>,
    /// What was told to the watcher.
    pub(crate) stirred: u64,
    /// Who listens to what changes.
    pub(crate) listener: Option<Sender<Changed>>,
    pub(crate) stopped: bool,
    /// Whether the journal of this node has no room to spare.
    pub(crate) full: bool,
    /// The feature level of the group, as of what is applied; and the one that the next batch raises it to.
    pub(crate) level: FeatureLevel,
    pub(crate) raise_to: FeatureLevel,
    pub(crate) commands: u64,
    pub(crate) duplicates: u64,
}

impl<M: StateMachine> RsmActor<M> {
    /// An rsm whose machine is read from its checkpoint, or begins as `empty`.
    pub fn new(config: Config, wiring: Wiring, empty: Empty<M>, ctx: &mut Context<Self>) -> Self {
        let node = ctx.name().node;
        RsmActor {
            config,
            wiring,
            node,
            life: ctx.rng().number(),
            once: Once::new(node, ctx.rng().number()),
            machine: None,
            early: vec![],
            early_requests: 0,
            empty,
            scopes: Scopes::default(),
            origins: Arc::default(),
            next: Index(1),
            time_ms: 0,
            clock: LogClock::new(ctx.node().uptime()),
            told: None,
            is_due: false,
            own: OwnBatches::default(),
            errand: None,
            reads: WaitingReads::default(),
            checkpoints: Checkpoints::default(),
            checksums: Checksums::default(),
            install: Install::default(),
            idle: IdleWatch::default(),
            position: Position::default(),
            leader: None,
            stirred: 0,
            listener: None,
            stopped: false,
            full: false,
            level: FeatureLevel::FIRST,
            raise_to: FeatureLevel::FIRST,
            commands: 0,
            duplicates: 0,
        }
    }

    /// How many commands and reads wait for an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.own.waiting() + self.once.waiting() + self.reads.len()
    }

    pub(crate) fn id(&self, seq: u64) -> ProposalId {
        ProposalId { node: self.node, life: self.life, seq }
    }

    /// While no majority answers reads gather, and clients send theirs again and again. The oldest go:
    /// who waits for them has given up, or has sent them again.
    pub(crate) fn shed_reads(&mut self, me: Name) {
        let old = self.reads.shed(self.config.waiting_max).into_iter();
        answer(old.map(|read| (read.waiter, Outcome::Busy)), me);
    }

    pub(crate) fn tell_watcher(&mut self, ctx: &Context<Self>) {
        let Some(machine) = &self.machine else { return };
        self.stirred = machine.stirred();
        ctx.observe(machine);
        if let Some(watcher) = &self.wiring.watcher {
            watcher.send(ctx.name(), Stirred { leader: self.leader });
        }
    }

    /// What has changed is to be noted from now on, or no longer.
    pub(crate) fn listen(&mut self, listener: Option<Sender<Changed>>, ctx: &Context<Self>) {
        let is_new = self.listener.is_none() && listener.is_some();
        self.listener = listener;
        if is_new {
            self.begin_to_note(ctx);
        } else if let Some(machine) = &mut self.machine {
            machine.note_changes(self.listener.is_some());
        }
    }

    /// The machine has noted nothing so far.
    pub(crate) fn begin_to_note(&mut self, ctx: &Context<Self>) {
        let (Some(machine), Some(listener)) = (&mut self.machine, &self.listener) else { return };
        machine.note_changes(true);
        listener.send(ctx.name(), Changed(None));
    }

    /// Tells who listens what has changed.
    pub(crate) fn tell_listener(&mut self, ctx: &Context<Self>) {
        let (Some(machine), Some(listener)) = (&mut self.machine, &self.listener) else { return };
        if let Some(changes) = machine.take_changes() {
            listener.send(ctx.name(), Changed(Some(changes)));
        }
    }

    fn on_barrier(&mut self, id: ProposalId, from: Index, ctx: &mut Context<Self>) {
        if id.life != self.life {
            return;
        }
        self.reads.on_barrier(id.seq, from);
        self.answer_barred(ctx);
        self.pump(ctx);
    }

    /// Answers the reads whose barrier is passed.
    pub(crate) fn answer_barred(&mut self, ctx: &mut Context<Self>) {
        self.answer_reads(false, ctx);
    }

    /// The same. `all`: also those that have waited long enough for something to be there.
    fn answer_reads(&mut self, all: bool, ctx: &mut Context<Self>) {
        let Some(machine) = &self.machine else { return };
        let reached = match is_planted(Bug::ReadNotAwaited) {
            true => Index(u64::MAX),
            false => self.next,
        };
        let awaiting = self.reads.take_awaiting(machine.fulfilled(), all);
        let reads = self.reads.take_passed(reached).chain(awaiting);
        let time_ms = self.clock.now_ms(ctx.node().uptime());
        let at = At { index: Index(self.next.0.saturating_sub(1)), time_ms };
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

    /// Lets everybody go: reads and commands that were not proposed have had no effect, and still
    /// the answer is the same, since the node stops and cannot tell more.
    fn stop(&mut self, me: Name) {
        self.stopped = true;
        let all = self.own.release().chain(self.once.release()).chain(self.reads.release());
        answer(all.map(|waiter| (waiter, Outcome::Stopped)), me);
    }

    fn on_file(&mut self, event: FileEvent, ctx: &mut Context<Self>) {
        match event {
            FileEvent::Listed(names) => self.on_listed(&names, ctx),
            FileEvent::Read { id, found } => self.on_read(id, found, ctx),
            FileEvent::Refused { id, why } => self.on_refused(id, &why, ctx),
            FileEvent::Checkpointed { id, images, .. } => self.on_saved(id, images, ctx),
            FileEvent::Asked { id, under_way } => self.on_asked(id, under_way, ctx),
            FileEvent::Failed { id, .. } => self.on_not_saved(id, ctx),
            // Answers to what only others ask.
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
            applied: self.next.0 - 1,
            checkpointed: self.checkpoints.last.index.0,
            commands: self.commands,
            duplicates: self.duplicates,
            waiting: self.waiting() as u64,
            ready: self.machine.is_some(),
            size: self.machine.as_ref().map_or((0, 0), M::size),
            figures: self.machine.as_ref().map(figures).unwrap_or_default(),
            log_bytes: self.checkpoints.bytes_since,
            taken: self.checkpoints.taken,
            installed: self.install.count,
            fetched: self.install.carried,
            full: self.full,
            feature_level: self.level,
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
        let waits = |message: &Message<M>| {
            matches!(
                message,
                Message::Submit(_)
                    | Message::Peek { .. }
                    | Message::Engine(_)
                    | Message::Snapshots(_)
                    | Message::Raise { .. }
            )
        };
        if self.machine.is_none() && waits(&message) {
            if let Message::Submit(submit) = &message {
                let requests = self.early_requests + submit.requests.len();
                if requests > self.config.waiting_max {
                    let busy = |(token, _): &(u64, _)| (*token, Outcome::Busy);
                    let answers = submit.requests.iter().map(busy).collect();
                    return submit.reply.send(ctx.name(), answers);
                }
                self.early_requests = requests;
            }
            return self.early.push((from, message));
        }
        match message {
            Message::Submit(submit) => self.on_submit(submit, ctx),
            Message::Peek { commands, reply } => {
                let Some(machine) = &self.machine else { return };
                let answer = |(token, command): &(u64, M::Command)| {
                    (*token, Outcome::Done(machine.query(command)))
                };
                reply.send(ctx.name(), commands.iter().map(answer).collect());
            }
            Message::Engine(Event::Chosen { entries, position }) => {
                self.on_chosen(entries, position, ctx);
            }
            // It waits until it is applied, or dropped.
            Message::Engine(Event::Offered { at: Some(_), .. }) => {}
            Message::Engine(Event::Offered { id, at: None }) => {
                self.once.give_up(id, &Outcome::NotPlaced, ctx.name());
                self.pump(ctx);
            }
            Message::Engine(Event::Dropped { id }) => {
                self.once.give_up(id, &Outcome::Displaced, ctx.name());
                self.pump(ctx);
            }
            Message::Engine(Event::Behind { ask, index }) => self.on_behind(ask, index, ctx),
            Message::Engine(Event::Barrier { id, from }) => self.on_barrier(id, from, ctx),
            Message::Engine(Event::Role { leader }) => {
                let group = ctx.name().group;
                match (self.leader, leader) {
                    (former, Some(leader)) if former != Some(leader) => {
                        self.config.stages.leader_changed();
                        tracing::info!(%group, %leader, "new leader");
                    }
                    (Some(former), None) => {
                        tracing::info!(%group, %former, "no leader: electing one")
                    }
                    _ => {}
                }
                self.leader = leader;
                // Each lead counts anew.
                self.told = None;
                self.keep_time(ctx);
                self.wake_when_due(ctx);
                self.tell_watcher(ctx);
            }
            // Of no concern to a machine: see the membership actor.
            Message::Engine(Event::Configured { .. } | Event::Testified(_)) => {}
            Message::Engine(Event::SubscribeAgain) => self.go_on(ctx),
            Message::Engine(Event::ProposeAgain) => {
                self.propose_again(false, ctx.name());
                self.once.forgotten(ctx.name());
                self.pump(ctx);
            }
            Message::File(event) => self.on_file(event, ctx),
            Message::Restored(restored) => self.on_restored(*restored, ctx),
            Message::Snapshots(event) => self.on_snapshots(event, ctx),
            // One that did not fit is tried again in its time: the last room is for the journal.
            Message::Engine(Event::Save) if ctx.timer_is_set(&Timer::Save) => {}
            Message::Engine(Event::Save) => {
                self.checkpoint_if(true, ctx);
                self.hurry(ctx);
            }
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
                self.is_due = true;
                return self.pump(ctx);
            }
        }
        if self.machine.is_none() {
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
