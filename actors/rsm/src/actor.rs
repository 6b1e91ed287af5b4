//! The rsm's actor. It drives the core, and moves the core's state to and from checkpoints.

pub(crate) mod archiving;
mod backlog;
pub(crate) mod catch_up;
mod checkpoints;
mod checksums;
mod compaction;
pub(crate) mod config;
pub(crate) mod fetching;
mod file_events;
mod held_events;
mod idle;
mod loader;
mod log_bound;
pub(crate) mod mailbox;
mod ports;
mod replaying;
mod retention;
mod shell;
mod spool;
pub(crate) mod stages;

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use quorate_persistence::{ColdTier, Intake};
use quorate_protocol::{
    Core, Name, NodeId, Out,
    log::{Chosen, Event, Request as ToEngine},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{
    Actor, Context, Driver, Sender,
    ledger::{Charge, Kind},
};

use self::{
    backlog::Backlog,
    checkpoints::Checkpoints,
    checksums::Checksums,
    config::{Config, Empty, Wiring},
    fetching::Peek,
    held_events::HeldEvents,
    idle::IdleWatch,
    loader::Loader,
    log_bound::{Loading, LogBound},
    mailbox::{Message, Submit},
    ports::Ports,
    replaying::Replaying,
    shell::{Client, Shell},
    spool::Spool,
};
use crate::{
    core::{Inbound, RsmCore, Timer},
    credit::LOW,
    machine::ReplicatedMachine,
    machine::{Effects, Input, NodeCapacity, Policy},
    messages::Status,
};

/// Retry delay for a checkpoint that did not fit. Each attempt briefly fills the disk.
const SAVE_AGAIN: Duration = Duration::from_secs(10);

type Rules<M> = RsmCore<M, Client<M>>;

/// The rsm's actor, hosting a machine.
pub struct RsmActor<M: ReplicatedMachine> {
    driver: Driver<Rules<M>>,
    shell: Shell<M>,
    empty: Empty<M>,
    loader: Loader<M>,
    idle: IdleWatch,
    /// Present until the replica has read its checkpoint.
    backlog: Option<Backlog<M>>,
    /// Receives all applied entries.
    follower: Option<Sender<Vec<Chosen>>>,
    held: HeldEvents,
    scans: fetching::Scans<M::Reply>,
    log_bound: Option<LogBound>,
    peers: Option<catch_up::Peers>,
    spool: Spool,
    replaying: Replaying,
    /// The account of the machine's state, if the machine tells its size.
    data: Option<Charge>,
}

impl<M: ReplicatedMachine> RsmActor<M> {
    /// Creates an rsm with the machine from `empty`. A checkpoint on disk replaces that machine.
    pub fn new(
        config: Config,
        wiring: Wiring<M::Outbox>,
        empty: Empty<M>,
        ctx: &mut Context<Self>,
    ) -> Self {
        let epochs = [ctx.rng().number(), ctx.rng().number()];
        let (me, mailbox) = (ctx.name(), ctx.mailbox().clone());
        let Wiring { proposals, log, files, snapshots, watcher, outbox } = wiring;
        RsmActor {
            driver: Driver::new(RsmCore::new(
                config.limits(),
                me.node,
                empty(),
                epochs,
                ctx.uptime(),
            )),
            empty,
            loader: Loader::new(mailbox.sender()),
            idle: IdleWatch::new(config.log_bytes_max),
            backlog: Some(Backlog::new(config.waiting_max)),
            follower: None,
            held: HeldEvents::default(),
            scans: [].into(),
            log_bound: None,
            peers: None,
            spool: Spool::default(),
            replaying: Replaying::default(),
            data: None,
            shell: Shell {
                node: ctx.node().clone(),
                ports: Ports {
                    me,
                    config,
                    files,
                    snapshots,
                    log,
                    reply: mailbox.sender(),
                    cold: None,
                    unsaved: Charge::new(ctx.node(), Kind::Unsaved),
                },
                proposals,
                watcher,
                outbox,
                mailbox,
                checkpoints: Checkpoints::new(epochs[0] as u32, ctx.node()),
                checksums: Checksums::default(),
                listener: None,
                has_notified: false,
            },
        }
    }

    /// Lets the machine leave its values on disk, if there is a tier.
    #[must_use]
    pub fn with_cold_tier(mut self, tier: Option<ColdTier>) -> Self {
        if let Some(tier) = &tier {
            tier.set_resident(&self.shell.ports.config.checkpoints, 0);
            self.driver.core_mut().use_cold_tier();
        }
        self.shell.ports.cold = tier;
        self.shell.checkpoints.adopt(self.driver.core_mut().state_mut().0, &self.shell.ports);
        self.idle = IdleWatch::new(self.shell.ports.log_bytes_max());
        self
    }

    /// Makes the replica bound its log through the engine's `intake`. `log_bytes` asks the engine for the log's size.
    #[must_use]
    pub fn with_intake(mut self, intake: Option<Intake>, log_bytes: Sender<Sender<u64>>) -> Self {
        self.log_bound = intake.map(|intake| LogBound::new(intake, log_bytes));
        self
    }

    /// Makes the replica count its commands here, also within a step.
    #[must_use]
    pub fn counting(mut self, executed: Arc<AtomicU64>) -> Self {
        self.driver.core_mut().executed = executed;
        self
    }

    fn step(
        &mut self,
        ctx: &mut Context<Self>,
        step: impl FnOnce(&mut Rules<M>, &mut Out<Rules<M>>),
    ) {
        let node = ctx.node();
        let is_blind = is_planted(Bug::StampIgnoresCauses);
        let stamp_ms = if is_blind { node.wall_ms() } else { node.stamp_ms() };
        self.driver.core_mut().set_stamp(stamp_ms);
        if M::Policy::FOLLOWS_WALL_CLOCK {
            let time = node.agreed_time();
            self.driver.core_mut().set_wall_time(time.bounds, time.later_ms, time.has_peers);
        }
        // A replica that replays a spool sets its own pace. It would repeat each announcement until it has replayed that too,
        // and so lengthen the log faster than it gains.
        let replays = self.replaying.has_more() || self.is_ahead_of_engine();
        let own =
            self.shell.checkpoints.credit.filter(|_| !replays && !self.is_stuck(ctx.uptime()));
        self.driver.core_mut().credit.own = own.into_iter().chain(self.spool.credit()).min();
        self.driver.core_mut().set_replaying(self.replaying.has_more());
        self.driver.step_plain(ctx, &mut self.shell, step);
        self.fetch_for_reads();
        if self.driver.core().lacks_credit(ctx.uptime()) {
            ctx.node().busy_nodes().note(ctx.name().node.machine(), ctx.uptime());
        }
        if std::mem::take(&mut self.shell.has_notified) {
            ctx.observe(self.driver.core().machine());
        }
    }

    /// Whether the group should go on without this replica, whose checkpoint may never end. It cannot while another is behind.
    fn is_stuck(&self, now: Duration) -> bool {
        self.shell.checkpoints.is_slow(now)
            && self.shell.checkpoints.is_outrun(&self.shell.ports)
            && !self.spool.is_needed()
            && self.driver.core().credit.elsewhere(now) >= LOW
    }

    fn deliver(&mut self, message: Inbound<M, Client<M>>, ctx: &mut Context<Self>) {
        let me = ctx.name();
        self.step(ctx, |core, out| core.on_message(me, message, out));
    }

    fn on_message(&mut self, from: Name, message: Message<M>, ctx: &mut Context<Self>) {
        let (me, core) = (ctx.name(), self.driver.core());
        if let Some(backlog) = self.backlog.as_mut().filter(|_| Backlog::takes(&message)) {
            return backlog.push(from, message, me);
        }
        match message {
            Message::Archiving(message) => return self.on_archiving(message, ctx),
            Message::Peer(message) => return self.on_peer(message, ctx),
            Message::Fetched(fetched) => return self.on_fetched(fetched, ctx),
            Message::Submit(Submit { requests, placing, expires_ms, reply }) => {
                self.deliver(Inbound::Submit { requests, placing, expires_ms, reply }, ctx)
            }
            Message::Peek { commands, reply } => self.on_peek(Peek { commands, reply }, ctx),
            Message::Engine(event) => {
                if let Event::Chosen { .. } = event {
                    self.replaying.stop();
                }
                if let Some(event) = self.hold(event) {
                    self.on_engine(event, ctx);
                }
            }
            Message::File(event) => self.on_file(event, ctx),
            Message::Restored(state) => self.on_restored(state, ctx),
            Message::Snapshots(event) => self.on_snapshots(event, ctx),
            Message::Room(room) => self.deliver(Inbound::Room(room), ctx),
            Message::TakeCheckpoint => {
                self.shell.checkpoints.merge_next();
                self.save(ctx);
            }
            Message::Raise { to, reply } => {
                reply.send(me, core.level());
                self.deliver(Inbound::Raise(to), ctx);
            }
            Message::Listen(listener) => {
                self.shell.listener = listener;
                self.deliver(Inbound::TrackChanges(self.shell.listener.is_some()), ctx);
            }
            Message::AskChecksum { from, reply } => {
                if !core.level().is_served() || core.is_full() {
                    reply.send(me, None);
                } else if self.shell.checksums.ask(from, reply, ctx.uptime(), me) {
                    self.deliver(Inbound::RequestChecksum, ctx);
                }
            }
            Message::Checksum(sum) => self.shell.checksums.on_computed(sum, ctx.uptime(), me),
            Message::Stop => self.deliver(Inbound::Stop, ctx),
            Message::AskStatus(reply) => {
                reply.send(me, self.status());
                // The node asks each second, so an idle replica learns that the others have grown.
                if self.backlog.is_none() && self.charge_data() {
                    self.deliver(Inbound::CapacityChanged, ctx);
                }
                if self.backlog.is_none() && self.driver.core().lacks_barrier() {
                    self.step(ctx, |core, out| core.find_live_entries(out));
                }
            }
        }
        self.watch_files(ctx);
    }

    fn on_engine(&mut self, event: Event, ctx: &mut Context<Self>) {
        match event {
            Event::Chosen { .. } => self.on_chosen(event, ctx),
            Event::Behind { ask, index } => self.on_behind(ask, index, ctx),
            Event::SubscribeAgain => self.subscribe(),
            // After a checkpoint failed on a full disk, wait for the retry timer: the journal needs
            // the free space.
            Event::Save if ctx.timer_is_set(&Timer::Save) => {}
            Event::Save => {
                self.save(ctx);
                self.shell.checkpoints.hurry(&self.shell.ports);
            }
            Event::Role { leader } => {
                self.log_leader(leader);
                self.deliver(Inbound::Engine(event), ctx);
            }
            _ => self.deliver(Inbound::Engine(event), ctx),
        }
    }

    fn on_chosen(&mut self, event: Event, ctx: &mut Context<Self>) {
        let (next, level) = (self.driver.core().next(), self.driver.core().level());
        let is_kept = self.follower.is_some() || self.shell.ports.cold.is_some();
        let mut applied = match &event {
            Event::Chosen { entries, .. } if is_kept => entries.clone(),
            _ => vec![],
        };
        let commands = self.driver.core().commands();
        self.charge_data();
        self.deliver(Inbound::Engine(event), ctx);
        // The node's other replicas must see what these entries have added.
        self.charge_data();
        ctx.note_commands(self.driver.core().commands() - commands);
        applied.retain(|entry| (next..self.driver.core().next()).contains(&entry.index));
        self.add_to_spool(&applied);
        let (core, ports) = (self.driver.core(), &self.shell.ports);
        if core.next() > next {
            if let Some(follower) = &self.follower {
                follower.send(ports.me, applied);
            }
            ports.config.stages.applied.observe(ctx.node().uptime().saturating_sub(ctx.uptime()));
        }
        if core.level() > level {
            tracing::info!(group = %ports.me.group, level = %core.level(), "feature level raised");
        }
        self.loader.on_progress(core.next(), ports);
        self.shell.checkpoints.observe(self.driver.core_mut().state_mut().0, &self.shell.ports);
        self.save_if_needed(ctx);
        self.watch_idleness(ctx);
    }

    /// Returns whether the machine's capacity has changed.
    fn charge_data(&mut self) -> bool {
        self.driver.core_mut().update_capacity(|resident| {
            let account =
                self.data.get_or_insert_with(|| Charge::new(&self.shell.node, Kind::Data));
            account.capacity(resident).map(|(bytes, groups)| NodeCapacity { bytes, groups })
        })
    }

    fn log_leader(&self, leader: Option<NodeId>) {
        let group = self.shell.ports.me.group;
        match (self.driver.core().leader(), leader) {
            (former, Some(leader)) if former != Some(leader) => {
                self.shell.ports.config.stages.leader_changed();
                tracing::info!(%group, %leader, "new leader");
            }
            (Some(former), None) => tracing::info!(%group, %former, "no leader: electing one"),
            _ => {}
        }
    }

    /// Resumes applying the log after a checkpoint was loaded.
    fn resume(&mut self, ctx: &mut Context<Self>) {
        self.subscribe();
        let Some(Backlog { messages, archiving, .. }) = self.backlog.take() else { return };
        messages.into_iter().for_each(|(from, message)| self.on_message(from, message, ctx));
        archiving.into_iter().for_each(|message| self.on_archiving(message, ctx));
    }

    fn subscribe(&self) {
        self.shell.checkpoints.announce(&self.shell.ports);
        self.shell.ports.log(ToEngine::Subscribe { from: self.driver.core().next() });
    }

    fn save(&mut self, ctx: &Context<Self>) {
        self.shell.checkpoints.save(
            self.driver.core_mut().state_mut(),
            ctx.uptime(),
            &self.shell.ports,
        );
    }

    fn save_if_needed(&mut self, ctx: &Context<Self>) {
        if self.shell.checkpoints.is_needed(ctx.uptime(), &self.shell.ports) {
            self.idle.reset_delay();
            // If the last one is still being written, the log is outgrowing its limit.
            self.shell.checkpoints.hurry(&self.shell.ports);
            self.save(ctx);
        }
    }

    fn watch_idleness(&mut self, ctx: &mut Context<Self>) {
        if !ctx.timer_is_set(&Timer::Idle)
            && let Some(period) = self.idle.observe(&self.shell.checkpoints)
        {
            ctx.set_timer(Timer::Idle, period);
        }
    }

    /// Takes a checkpoint if that frees space on a tight disk. Returns whether to look again soon.
    fn watch_disk(&mut self, ctx: &mut Context<Self>) -> bool {
        let (core, checkpoints) = (self.driver.core(), &mut self.shell.checkpoints);
        let urge = checkpoints.watch_disk(|| core.machine().statistics().size.1, ctx.uptime());
        if urge == compaction::Urge::Checkpoint && !ctx.timer_is_set(&Timer::Save) {
            if checkpoints.last().index.next() == core.next() {
                // Each checkpoint needs an index of its own.
                self.step(ctx, RsmCore::request_entry);
            }
            self.save(ctx);
            self.shell.checkpoints.hurry(&self.shell.ports);
        }
        urge != compaction::Urge::None
    }

    /// Handles the held events, as far as the disk allows. Returns whether to look at that again soon.
    fn release_held(&mut self, ctx: &mut Context<Self>) -> bool {
        loop {
            let needs_space = self.watch_disk(ctx);
            if self.shell.checkpoints.compaction.holds_entries() {
                return true;
            }
            let Some(event) = self.held.pop_ready() else {
                self.fetch_slice();
                return needs_space;
            };
            self.on_engine(event, ctx);
        }
    }

    fn watch_files(&mut self, ctx: &mut Context<Self>) {
        let needs_space = self.backlog.is_none() && self.release_held(ctx);
        self.replay(ctx);
        self.shell.checkpoints.charge_log(&self.shell.ports);
        let loading =
            match self.replaying.has_more() || self.held.is_long() || self.is_stuck(ctx.uptime()) {
                true => Loading::Reading,
                false => self.loader.loading(),
            };
        if let Some(bound) = &mut self.log_bound {
            bound.update(self.shell.checkpoints.last().index, loading, ctx.name(), ctx.uptime());
        }
        let is_busy = self.backlog.is_some()
            || needs_space
            || loading != Loading::No
            || self.spool.is_needed()
            || self.shell.checkpoints.saving().is_some();
        if is_busy && !ctx.timer_is_set(&Timer::Files) {
            ctx.set_timer(Timer::Files, self.shell.ports.config.propose_again);
        }
    }

    fn status(&self) -> Status {
        let core = self.driver.core();
        match self.backlog {
            Some(_) => Status { full: core.is_full(), ..Status::default() },
            None => {
                let mut status = self.loader.report(self.shell.checkpoints.report(core.status()));
                if self.is_ahead_of_engine() || self.replaying.has_more() {
                    let bytes = self.shell.checkpoints.state_bytes();
                    status.fetched.get_or_insert((bytes, bytes));
                }
                let Ports { cold, config, .. } = &self.shell.ports;
                let figures = cold.iter().flat_map(|tier| tier.figures(&config.checkpoints));
                status.figures.extend(figures.map(|(name, figure)| (name.into(), figure)));
                status
            }
        }
    }
}

impl<M: ReplicatedMachine> Actor for RsmActor<M> {
    type Message = Message<M>;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.loader.list(&self.shell.ports);
        self.watch_files(ctx);
    }

    fn receive(&mut self, from: Name, message: Message<M>, ctx: &mut Context<Self>) {
        self.on_message(from, message, ctx);
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        if self.driver.core().machine().signals().has_chores {
            self.driver.core_mut().state_mut().0.notify(Input::Chore, &mut Effects::default());
            self.shell.checkpoints.observe(self.driver.core_mut().state_mut().0, &self.shell.ports);
            // The chores may have stopped at their part of the memory.
            if !self.driver.core().machine().signals().has_chores && self.backlog.is_none() {
                self.charge_data();
                self.deliver(Inbound::CapacityChanged, ctx);
            }
        }
        self.step(ctx, RsmCore::on_drained);
        if self.driver.core().machine().signals().has_chores {
            ctx.request_flush();
        }
        if self.shell.checkpoints.is_unloading() {
            self.unload(ctx);
            self.watch_files(ctx);
        }
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        match timer {
            Timer::Files => {
                self.remind_peers(ctx);
                self.loader.retry(self.backlog.is_some(), &self.shell.ports);
                if let Some(index) = self.shell.checkpoints.saving() {
                    self.shell.ports.probe(index);
                }
            }
            Timer::Save => {
                self.save(ctx);
                let checkpoints = &self.shell.checkpoints;
                // The engine may not have reported the position of the last applied entry yet.
                if checkpoints.saving().is_none()
                    && checkpoints.last() != self.driver.core().position()
                {
                    ctx.set_timer(Timer::Save, SAVE_AGAIN);
                }
            }
            Timer::Idle => {
                // If requests are pending, the log is idle because of a fault, and may still be
                // needed.
                if self.driver.core().waiting() == 0 && self.idle.conclude(&self.shell.checkpoints)
                {
                    if self.idle.needs_checkpoint(&self.shell.checkpoints) {
                        self.save(ctx);
                    }
                    self.shell.checkpoints.discard_log(&self.shell.ports);
                }
                self.watch_idleness(ctx);
            }
            _ => self.step(ctx, |core, out| core.on_timer(timer, out)),
        }
        self.watch_files(ctx);
    }
}
