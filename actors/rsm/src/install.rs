//! Takes and installs checkpoints. A replica loads its own checkpoint at startup, and another
//! replica's when it has fallen behind.
//!
//! ```text
//!   engine          rsm                            snapshots    files
//!     |              | -- List, Read --------------------------> |   at the start: the newest one
//!     |              | <- Restored ----------------------------- |   decoded on the I/O thread
//!     | <- Forget -- |
//!     | <- Subscribe |
//!     |                ...
//!     | -- Behind -> | -- Fetch ------------------> |            |
//!     |              | <- Fetched ----------------- |            |
//!     |              | -- Read --------------------------------> |
//!     |              | <- Restored ----------------------------- |   installed if it is newer
//!     | <- Forget, Subscribe
//! ```

use std::time::Duration;

use quorate_persistence::{FilesMessage, Image, Numbered};
use quorate_protocol::{
    NodeId,
    log::{Index, Request as ToEngine},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::Context;
use quorate_snapshots::{Event as SnapshotsEvent, Message as ToSnapshots};

use crate::{
    actor::{RsmActor, Timer},
    batch::answer,
    checkpoint::{self, Metadata, Restored},
    core::{Ownership, Replica, check_level},
    machine::{Part, StateMachine},
    saved_state::{Checkpoints, Reading},
    sessions::Scopes,
};

/// Retry delay for a checkpoint that did not fit. Each attempt briefly fills the disk.
const SAVE_AGAIN: Duration = Duration::from_secs(10);

impl<M: StateMachine> RsmActor<M> {
    /// Lists the checkpoints on disk. This is the first step at startup.
    pub(crate) fn list(&mut self, ctx: &mut Context<Self>) {
        let (dir, reply) = (self.config.checkpoints.clone(), ctx.mailbox().sender());
        self.install.reading = Reading::Listing;
        self.wiring.files.send(ctx.name(), FilesMessage::List { dir, reply });
        ctx.set_timer(Timer::Again, self.config.propose_again);
    }

    pub(crate) fn on_listed(&mut self, names: &[String], ctx: &mut Context<Self>) {
        if self.install.reading != Reading::Listing {
            return;
        }
        let numbers = names.iter().filter_map(|name| match Numbered::of(name) {
            Some(Numbered::Checkpoint(index)) => Some(index),
            _ => None,
        });
        match numbers.max() {
            Some(index) => self.read(Index(index), ctx),
            None => {
                self.install.reading = Reading::Nothing;
                self.replica = Some(Replica::new((self.empty)(), self.config.supports));
                self.begin(ctx);
            }
        }
    }

    fn path(&self, index: Index) -> std::path::PathBuf {
        Numbered::Checkpoint(index.0).path(&self.config.checkpoints)
    }

    fn read(&mut self, index: Index, ctx: &mut Context<Self>) {
        self.install.reading = Reading::File(index);
        let reader = Restored::<M>::reader(ctx.mailbox().sender());
        let (path, reply) = (self.path(index), ctx.mailbox().sender());
        let read = FilesMessage::Read { path, id: index.0, reader, reply };
        self.wiring.files.send(ctx.name(), read);
        self.wake_again(ctx);
    }

    pub(crate) fn wake_again(&self, ctx: &mut Context<Self>) {
        if !ctx.timer_is_set(&Timer::Again) {
            ctx.set_timer(Timer::Again, self.config.propose_again);
        }
    }

    /// Called when a file has been read completely or was not found.
    pub(crate) fn on_read(&mut self, id: u64, found: bool, ctx: &mut Context<Self>) {
        if self.install.reading != Reading::File(Index(id)) {
            return;
        }
        self.install.reading = Reading::Nothing;
        if !found && self.replica.is_none() {
            self.list(ctx);
        }
    }

    pub(crate) fn on_refused(&self, id: u64, why: &str, ctx: &Context<Self>) {
        let path = self.path(Index(id));
        ctx.fatal(format!(
            "the checkpoint {} cannot be used: {why}. Its checksums are valid, so it was written \
             by another version of quorate; start that version",
            path.display()
        ));
    }

    /// Asks the files actor about pending requests, which it may have lost in a crash. Returns
    /// whether any are pending.
    pub(crate) fn ask_files(&self, ctx: &Context<Self>) -> bool {
        let ask = |index: Index| {
            let (path, reply) = (self.path(index), ctx.mailbox().sender());
            let ask = FilesMessage::Ask { path, id: index.0, reply };
            self.wiring.files.send(ctx.name(), ask);
        };
        if let Some(saving) = &self.checkpoints.saving {
            ask(saving.index);
        }
        if let Reading::File(index) = self.install.reading {
            ask(index);
        }
        self.checkpoints.saving.is_some() || matches!(self.install.reading, Reading::File(_))
    }

    /// Handles the files actor's status report on a long request. Replies arrive in order, so a
    /// request that is neither running nor answered was lost.
    pub(crate) fn on_asked(&mut self, id: u64, under_way: bool, ctx: &mut Context<Self>) {
        if under_way {
            return;
        }
        if self.checkpoints.saving.take_if(|saving| saving.index == Index(id)).is_some() {
            // Retry the checkpoint, whether it was automatic or requested.
            self.checkpoint_if(true, ctx);
        } else if self.install.reading == Reading::File(Index(id)) {
            match self.replica {
                None => self.list(ctx),
                Some(_) => self.read(Index(id), ctx),
            }
        }
    }

    pub(crate) fn on_restored(&mut self, restored: Restored<M>, ctx: &mut Context<Self>) {
        let index = restored.position.index;
        let late = match self.replica {
            // The replica has already caught up from the log.
            Some(_) => index < self.next(),
            // Requested before this actor restarted, so it may not be the newest checkpoint.
            None => self.install.reading != Reading::File(index),
        };
        if late {
            return self.wiring.files.send(ctx.name(), FilesMessage::Drop(Box::new(restored)));
        }
        if let Err(error) = check_level(restored.level, self.config.supports) {
            return ctx.fatal(error.to_string());
        }
        let (position, images) = (restored.position.clone(), restored.images.clone());
        self.time.learn(restored.time_ms, false, ctx.node().uptime());
        let former = self.replica.replace(Replica::restore(restored, self.config.supports));
        self.position = position.clone();
        (self.checkpoints.last, self.checkpoints.images) = (position, images);
        (self.checkpoints.bytes_since, self.checkpoints.garbage_bytes) = (0, 0);
        if former.is_none() {
            // Let the engine keep its older entries, because other replicas may lag.
            self.checkpoints.kept_from = Index(1);
            self.checkpoints.generation_bytes = self.config.log_bytes_max;
            self.arm_idle_timer(ctx);
            return self.begin(ctx);
        }
        let from = self.install.behind.map_or_else(String::new, |(from, _)| format!(" of {from}"));
        tracing::info!(group = %ctx.name().group, %index, "installed a snapshot{from}");
        self.checkpoints.kept_from = self.next();
        self.checkpoints.saving = None;
        self.install.count += 1;
        self.start_tracking_changes(ctx);
        self.wiring.files.send(ctx.name(), FilesMessage::Drop(Box::new(former)));
        self.notify_watcher(ctx);
        self.settle_behind(ctx);
        self.answer_installed(ctx);
        if self.own.under_way() > 0 && !is_planted(Bug::BatchesOutliveASnapshot) {
            // The snapshot may cover entries in which these batches were chosen but skipped.
            // Nothing else would propose them again.
            self.begin_epoch(ctx);
        }
        self.resume_log(ctx);
        self.answer_ready_reads(ctx);
        self.pump(ctx);
    }

    /// Starts applying the log once the machine is ready.
    fn begin(&mut self, ctx: &mut Context<Self>) {
        ctx.cancel_timer(&Timer::Again);
        self.resume_log(ctx);
        self.start_tracking_changes(ctx);
        self.notify_watcher(ctx);
        for (from, message) in self.backlog.take() {
            quorate_runtime::Actor::receive(self, from, message, ctx);
        }
    }

    /// Reports the durable checkpoint to the engine and subscribes from the next index.
    pub(crate) fn resume_log(&self, ctx: &Context<Self>) {
        self.forget(ctx);
        self.wiring.log.send(ctx.name(), ToEngine::Subscribe { from: self.next() });
    }

    /// Discards all log entries that the last checkpoint covers.
    pub(crate) fn discard_log(&mut self, ctx: &Context<Self>) {
        self.checkpoints.kept_from = self.checkpoints.last.index.next();
        self.forget(ctx);
    }

    /// Reports the durable checkpoint to the engine and the snapshot transfer.
    fn forget(&self, ctx: &Context<Self>) {
        if self.checkpoints.last.index > Index(0) {
            let (saved, below) = (self.checkpoints.last.clone(), self.checkpoints.kept_from);
            let kept = ToSnapshots::Kept { index: saved.index };
            self.wiring.log.send(ctx.name(), ToEngine::Forget { saved, below });
            self.wiring.snapshots.send(ctx.name(), kept);
        }
    }

    /// Answers the local batches that the installed snapshot contains, using its sessions. They
    /// were applied once before the snapshot was taken (RSM-2). Proposing them again would have no
    /// effect, because their origin has advanced past them.
    fn answer_installed(&mut self, ctx: &mut Context<Self>) {
        let Some(replica) = &self.replica else { return };
        let covered =
            self.own.take_through(replica.last_seq(self.node, self.own.in_flight().epoch()));
        let once = self.once.take_covered(replica.origins()).map(|own| (Ownership::Own, own));
        for (ownership, own) in covered.into_iter().chain(once) {
            let Ok(batch) = quorate_protocol::decode(&own.command) else { continue };
            answer(own.waiters.into_iter().zip(replica.look_up(batch, ownership)), ctx.name());
        }
    }

    /// Called when the other nodes have compacted the entries that this replica needs next.
    pub(crate) fn on_behind(&mut self, ask: NodeId, index: Index, ctx: &mut Context<Self>) {
        if index < self.next() {
            // The entry was applied before the local engine lost it. The engine can resume only
            // after a durable checkpoint.
            match self.checkpoints.last.index >= index {
                true => self.forget(ctx),
                false => self.checkpoint_if(true, ctx),
            }
            return;
        }
        self.install.behind = Some((ask, index));
        self.fetch(ctx);
        self.wake_again(ctx);
    }

    pub(crate) fn fetch(&self, ctx: &Context<Self>) {
        if let (Some((from, index)), Reading::Nothing) = (self.install.behind, self.install.reading)
        {
            self.wiring.snapshots.send(ctx.name(), ToSnapshots::Fetch { from, index });
        }
    }

    /// Cancels the fetch if the replica has caught up.
    pub(crate) fn settle_behind(&mut self, ctx: &Context<Self>) {
        if self.install.behind.is_some_and(|(_, index)| index < self.next()) {
            self.install.behind = None;
            self.install.fetch_progress = None;
            self.wiring.snapshots.send(ctx.name(), ToSnapshots::Enough);
        }
    }

    pub(crate) fn on_snapshots(&mut self, event: SnapshotsEvent, ctx: &mut Context<Self>) {
        match event {
            SnapshotsEvent::Carried { done, total, .. } => {
                self.install.fetch_progress = self.install.behind.map(|_| (done, total));
            }
            SnapshotsEvent::Fetched { index } => {
                self.install.fetch_progress = None;
                if index >= self.next() && self.install.reading != Reading::File(index) {
                    self.read(index, ctx);
                }
            }
            SnapshotsEvent::Served(served) => self.checkpoints.is_fetched = served,
            // The snapshot transfer logs the error and retries.
            SnapshotsEvent::Failed { .. } => self.install.fetch_progress = None,
        }
    }

    /// Takes a checkpoint after half of `log_bytes_max`, because one more generation of the log is
    /// kept for lagging replicas. Deleted state counts too, because it stays on disk until the next
    /// checkpoint.
    pub(crate) fn checkpoint_if_due(&mut self, ctx: &mut Context<Self>) {
        let max = self.config.log_bytes_max;
        let bytes = self.checkpoints.bytes_since.saturating_add(self.checkpoints.garbage_bytes);
        let due = max != u64::MAX && bytes >= (max / 2).max(1);
        if due {
            self.idle.reset_delay();
        }
        self.checkpoint_if(due, ctx);
    }

    /// Speeds up the checkpoint in progress, because the engine is waiting for it.
    pub(crate) fn hurry(&self, ctx: &Context<Self>) {
        if let Some(saving) = &self.checkpoints.saving {
            let path = self.path(saving.index);
            self.wiring.files.send(ctx.name(), FilesMessage::Hurry { path });
        }
    }

    /// Checkpoints the applied state if `due`, unless a checkpoint is in progress or nothing has
    /// changed.
    pub(crate) fn checkpoint_if(&mut self, due: bool, ctx: &mut Context<Self>) {
        let whole = self.position.index.next() == self.next();
        if !due
            || !whole
            || self.checkpoints.saving.is_some()
            || self.position == self.checkpoints.last
        {
            return;
        }
        let Some(replica) = &self.replica else { return };
        let machine = replica.machine();
        self.checkpoints.generation_bytes = std::mem::take(&mut self.checkpoints.bytes_since);
        self.checkpoints.garbage_bytes = 0;
        self.checkpoints.discards_log = false;
        let position = self.position.clone();
        let metadata = Metadata {
            position: position.clone(),
            time_ms: replica.time_ms(),
            origins: replica.origins().clone(),
            scopes: match is_planted(Bug::SessionsNotSaved) {
                true => Scopes::default(),
                false => replica.scopes().clone(),
            },
            marks: machine.marks(),
            level: self.level(),
        };
        let parts = machine.parts(self.config.image_bytes_max);
        let cut = parts.iter().map(|part| part.bytes).sum::<u64>() > self.config.inline_bytes_max;
        let (mut kept, mut fresh) = (vec![], vec![]);
        for Part { number, changed, .. } in parts.into_iter().filter(|_| cut) {
            // RSM-6. An image with the same name has the same content. It is kept until a newer
            // manifest is durable.
            let known = self.checkpoints.images.binary_search_by_key(&number, |image| image.part);
            let known = known.ok().map(|place| self.checkpoints.images[place]);
            match known.filter(|image| image.index == changed.0) {
                Some(image) => kept.push(image),
                None => fresh.push((number, changed.0, machine.image(number))),
            }
        }
        let machine = if cut { machine.head() } else { machine.snapshot() };
        let writer = checkpoint::writer(metadata, machine);
        let (path, id) = (self.path(position.index), position.index.0);
        if is_planted(Bug::ForgottenBeforeSaved) {
            self.checkpoints.kept_from = position.index.next();
            self.checkpoints.last = position.clone();
            self.forget(ctx);
        }
        (self.checkpoints.saving, self.checkpoints.started_at) =
            (Some(position), ctx.node().uptime());
        let reply = ctx.mailbox().sender();
        let save = FilesMessage::Checkpoint { path, id, kept, fresh, writer, reply };
        self.wiring.files.send(ctx.name(), save);
        self.wake_again(ctx);
    }

    /// Called when a checkpoint did not fit on the disk and was removed. The log is kept until a
    /// retry succeeds.
    pub(crate) fn on_not_saved(&mut self, id: u64, ctx: &mut Context<Self>) {
        if self.checkpoints.saving.take_if(|saving| saving.index == Index(id)).is_some() {
            ctx.set_timer(Timer::Save, SAVE_AGAIN);
        }
    }

    pub(crate) fn save_again(&mut self, ctx: &mut Context<Self>) {
        self.checkpoint_if(true, ctx);
        if self.checkpoints.saving.is_none() && self.position != self.checkpoints.last {
            // Retry later: the engine has not yet reported the position of the last applied entry.
            ctx.set_timer(Timer::Save, SAVE_AGAIN);
        }
    }

    pub(crate) fn on_saved(&mut self, id: u64, images: Vec<Image>, ctx: &mut Context<Self>) {
        if let Some(saved) = self.checkpoints.saving.take_if(|saving| saving.index == Index(id)) {
            self.checkpoints.taken += 1;
            let took = ctx.node().uptime().saturating_sub(self.checkpoints.started_at);
            self.config.stages.snapshots.observe(took);
            // Under load, the log grows during a checkpoint by more than a healthy replica lags.
            let Checkpoints { generation_bytes, bytes_since, discards_log, .. } = &self.checkpoints;
            let kept = !discards_log
                && generation_bytes.saturating_add(*bytes_since) <= self.config.log_bytes_max;
            let former = if kept { &self.checkpoints.last } else { &saved };
            self.checkpoints.kept_from = former.index.next();
            (self.checkpoints.last, self.checkpoints.images) = (saved, images);
            self.forget(ctx);
        } else if Index(id) < self.checkpoints.last.index {
            // Another replica's checkpoint was installed in the meantime. This one and its images
            // can be deleted.
            let kept = ToSnapshots::Kept { index: Index(id) };
            self.wiring.snapshots.send(ctx.name(), kept);
        }
        self.checkpoint_if_due(ctx);
    }
}
