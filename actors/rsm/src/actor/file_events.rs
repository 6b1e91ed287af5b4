//! Handles what the files actor and the snapshot transfer report about checkpoints.

use quorate_persistence::{FileEvent, FilesMessage, Image, Room};
use quorate_protocol::{
    NodeId,
    log::{Event, Index, Request as ToEngine},
};
use quorate_runtime::Context;
use quorate_snapshots::Event as SnapshotsEvent;

use super::{RsmActor, SAVE_AGAIN, backlog::Backlog, checkpoints::Checkpoints, shell::Shell};
use crate::{
    core::{Inbound, RsmCore, Timer},
    machine::{Effects, Input, ReplicatedMachine},
    replica::{Restored, check_level},
};

impl<M: ReplicatedMachine> RsmActor<M> {
    /// The other nodes have compacted the entries that the engine needs next.
    pub(super) fn on_behind(&mut self, holder: NodeId, index: Index, ctx: &Context<Self>) {
        if index >= self.driver.core().next() {
            self.loader.fetch(holder, index, &self.shell.ports);
        } else if index > self.shell.checkpoints.last().index {
            // The engine has lost an entry that is already applied. A checkpoint lets it resume
            // past that entry.
            self.save(ctx);
        } else {
            self.shell.checkpoints.announce(&self.shell.ports);
        }
    }

    pub(super) fn on_snapshots(&mut self, event: SnapshotsEvent, ctx: &mut Context<Self>) {
        match event {
            SnapshotsEvent::Carried { done, total, .. } => {
                self.loader.set_progress(Some((done, total)))
            }
            SnapshotsEvent::Fetched { index } => {
                self.loader.set_progress(None);
                if index >= self.driver.core().next() && !self.loader.is_reading(index) {
                    self.make_room(ctx);
                    self.loader.read(index, &self.shell.ports);
                }
            }
            SnapshotsEvent::Served(is_fetched) => self.on_served(is_fetched, ctx.uptime()),
            // The snapshot transfer logs the error and retries.
            SnapshotsEvent::Failed { .. } => self.loader.set_progress(None),
        }
    }

    pub(super) fn on_file(&mut self, event: FileEvent, ctx: &mut Context<Self>) {
        let Shell { checkpoints, ports, .. } = &mut self.shell;
        match event {
            FileEvent::Listed(names) if self.loader.on_listed(&names, ports) => {
                self.step(ctx, RsmCore::notify_watcher);
                self.resume(ctx);
            }
            FileEvent::Read { id, found } if self.loader.is_reading(Index(id)) => {
                self.loader.end_reading();
                if !found && self.backlog.is_some() {
                    self.loader.list(ports);
                }
            }
            FileEvent::Refused { id, why } => {
                let path = ports.path(Index(id));
                ctx.fatal(format!(
            "the checkpoint {} cannot be used: {why}. Its checksums are valid, so it was written \
             by another version of quorate; start that version",
            path.display()
        ));
            }
            FileEvent::Checkpointed { id, images, bytes } => {
                self.on_saved(Index(id), (images, bytes), ctx)
            }
            // Replies arrive in order, so a request that is neither running nor answered was lost.
            FileEvent::Asked { id, under_way: false } if checkpoints.abandon(Index(id)) => {
                self.save(ctx)
            }
            FileEvent::Asked { id, under_way: false } if self.loader.is_reading(Index(id)) => {
                match self.backlog {
                    Some(_) => self.loader.list(ports),
                    None => self.loader.read(Index(id), ports),
                }
            }
            FileEvent::Lacking { id, images } if checkpoints.abandon(Index(id)) => {
                checkpoints.forget_images(&images.unwrap_or_default());
                self.save(ctx)
            }
            // The disk is full. The log is kept until a retry succeeds.
            FileEvent::Failed { id, .. } if checkpoints.on_full(Index(id), ports) => {
                if let Some(values) = self.driver.core_mut().cold_values() {
                    // The journal needs the space of the images that were written.
                    values.abandon_unloading();
                    ports.files(FilesMessage::Sweep { dir: ports.config.checkpoints.clone() });
                }
                ctx.set_timer(Timer::Save, SAVE_AGAIN)
            }
            _ => {}
        }
    }

    fn on_saved(&mut self, index: Index, written: (Vec<Image>, u64), ctx: &mut Context<Self>) {
        // The engine takes a checkpoint with replayed entries like a fetched one.
        let is_last = self.shell.checkpoints.saving() == Some(index);
        let skips_log = self.is_ahead_of_engine() && is_last;
        if is_last {
            self.driver.core_mut().state_mut().0.notify(Input::Saved, &mut Effects::default());
        }
        let Shell { checkpoints, ports, .. } = &mut self.shell;
        if skips_log {
            checkpoints.discard_log(ports);
        }
        checkpoints.on_saved(index, written, ctx.uptime(), ports);
        if skips_log {
            ports.log(ToEngine::Subscribe { from: index.next() });
        }
        self.trim_spool(ctx.uptime());
        self.unload(ctx);
        if self.shell.checkpoints.credit.is_some() {
            // The next step ends the limit.
            ctx.request_flush();
        }
    }

    pub(super) fn on_restored(&mut self, state: Box<Restored<M>>, ctx: &mut Context<Self>) {
        let Shell { checkpoints, ports, .. } = &mut self.shell;
        let (position, images) = (state.position.clone(), state.images.clone());
        let is_stale = match self.backlog {
            // It was requested before this actor restarted, so it may not be the newest checkpoint.
            Some(_) => !self.loader.is_reading(position.index),
            // The replica has already caught up from the log.
            None => position.index < self.driver.core().next(),
        };
        if is_stale {
            return ports.files(FilesMessage::Drop(state));
        }
        if let Err(error) = check_level(state.level, ports.config.supports) {
            return ctx.fatal(error.to_string());
        }
        if self.backlog.is_some() && !self.loader.is_behind() {
            checkpoints.on_recovered(position, images, ports.log_bytes_max());
            self.watch_idleness(ctx);
        } else {
            self.loader.on_installed(position.index, ports);
            self.loader.on_progress(position.index.next(), ports);
            checkpoints.on_installed(position, images);
        }
        self.deliver(Inbound::Install(state), ctx);
        self.shell.checkpoints.adopt(self.driver.core_mut().state_mut().0, &self.shell.ports);
        self.resume(ctx);
    }

    /// Frees a state whose successor would not fit beside it. Its requests are lost, as in a restart of the actor.
    fn make_room(&mut self, ctx: &mut Context<Self>) {
        let Shell { checkpoints, ports, listener, .. } = &mut self.shell;
        if ports.cold.as_ref().is_none_or(|tier| tier.has_room_for_copy(&ports.config.checkpoints))
        {
            return;
        }
        let epochs = [ctx.rng().number(), ctx.rng().number()];
        let mut core = RsmCore::new(
            ports.config.limits(),
            ports.me.node,
            (self.empty)(),
            epochs,
            ctx.uptime(),
        );
        core.use_cold_tier();
        let former = std::mem::replace(self.driver.core_mut(), core);
        let (is_full, leader) = (former.is_full(), former.leader());
        ports.files(FilesMessage::Drop(Box::new(former)));
        (*checkpoints, *listener) = (Checkpoints::new(epochs[0] as u32, ctx.node()), None);
        let backlog = self.backlog.insert(Backlog::new(ports.config.waiting_max));
        // The engine reports only changes.
        for event in std::iter::once(Event::Role { leader }).chain(self.held.release()) {
            backlog.push(ports.me, event.into(), ports.me);
        }
        self.scans.clear();
        for timer in
            [Timer::Gathered, Timer::Again, Timer::Save, Timer::Due, Timer::Idle, Timer::Awaited]
        {
            ctx.cancel_timer(&timer);
        }
        if is_full {
            self.deliver(Inbound::Room(Room::Full), ctx);
        }
    }
}
