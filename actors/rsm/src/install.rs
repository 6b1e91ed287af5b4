//! Checkpoints: when one is made, and how a replica goes on from one: its own when it starts, that
//! of another replica when it has fallen behind.
//!
//! ```text
//!   engine          rsm                            snapshots    files
//!     |              | -- List, Read --------------------------> |   at the start: the newest one
//!     |              | <- Restored ----------------------------- |   made on their thread
//!     | <- Forget -- |
//!     | <- Subscribe |
//!     |                ...
//!     | -- Behind -> | -- Fetch ------------------> |            |
//!     |              | <- Fetched ----------------- |            |
//!     |              | -- Read --------------------------------> |
//!     |              | <- Restored ----------------------------- |   if it is ahead of us: ours now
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
    checkpoint::{self, Books, Restored},
    core::{Ownership, Replica, check_level},
    machine::{Part, StateMachine},
    saved_state::{Checkpoints, Reading},
    sessions::Scopes,
};

/// How long before a checkpoint that did not fit is tried again: each time it fills the disk up for a
/// moment.
const SAVE_AGAIN: Duration = Duration::from_secs(10);

impl<M: StateMachine> RsmActor<M> {
    /// First of all: which checkpoints are there?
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

    /// All of a file has gone to its reader, or it is not there.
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
            "the checkpoint {} cannot be used: {why}. Its checksums are right, so it was written \
             by another version of quorate; start that version",
            path.display()
        ));
    }

    /// The files' actor may have crashed over what it was asked. Answers whether anything is open.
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

    /// What the files say of a long request. Answers come in order, so what is neither under way
    /// nor answered is lost.
    pub(crate) fn on_asked(&mut self, id: u64, under_way: bool, ctx: &mut Context<Self>) {
        if under_way {
            return;
        }
        if self.checkpoints.saving.take_if(|saving| saving.index == Index(id)).is_some() {
            // Whether it was due or asked for.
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
            // The log was quicker.
            Some(_) => index < self.next(),
            // Asked for by a former life of ours, and perhaps not the newest.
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
            // What the engine has kept below, it may keep: others may lag.
            self.checkpoints.kept_from = Index(1);
            self.checkpoints.generation_bytes = self.config.log_bytes_max;
            self.look_whether_idle(ctx);
            return self.begin(ctx);
        }
        let from = self.install.behind.map_or_else(String::new, |(from, _)| format!(" of {from}"));
        tracing::info!(group = %ctx.name().group, %index, "took over a snapshot{from}");
        self.checkpoints.kept_from = self.next();
        self.checkpoints.saving = None;
        self.install.count += 1;
        self.begin_to_note(ctx);
        self.wiring.files.send(ctx.name(), FilesMessage::Drop(Box::new(former)));
        self.tell_watcher(ctx);
        self.settle_behind(ctx);
        self.answer_installed(ctx);
        if self.own.under_way() > 0 && !is_planted(Bug::BatchesOutliveASnapshot) {
            // They may stand in what is skipped, and were left out there: nobody would propose them once more.
            self.begin_epoch(ctx);
        }
        self.go_on(ctx);
        self.answer_barred(ctx);
        self.pump(ctx);
    }

    /// The machine is there: the log goes on behind it.
    fn begin(&mut self, ctx: &mut Context<Self>) {
        ctx.cancel_timer(&Timer::Again);
        self.go_on(ctx);
        self.begin_to_note(ctx);
        self.tell_watcher(ctx);
        for (from, message) in self.backlog.take() {
            quorate_runtime::Actor::receive(self, from, message, ctx);
        }
    }

    /// Tells the engine what is durable here, and from where on the log is wanted.
    pub(crate) fn go_on(&self, ctx: &Context<Self>) {
        self.forget(ctx);
        self.wiring.log.send(ctx.name(), ToEngine::Subscribe { from: self.next() });
    }

    /// Keeps nothing of the log behind the last checkpoint.
    pub(crate) fn let_log_go(&mut self, ctx: &Context<Self>) {
        self.checkpoints.kept_from = self.checkpoints.last.index.next();
        self.forget(ctx);
    }

    /// Tells the engine and the snapshot transfer what is durable here.
    fn forget(&self, ctx: &Context<Self>) {
        if self.checkpoints.last.index > Index(0) {
            let (saved, below) = (self.checkpoints.last.clone(), self.checkpoints.kept_from);
            let kept = ToSnapshots::Kept { index: saved.index };
            self.wiring.log.send(ctx.name(), ToEngine::Forget { saved, below });
            self.wiring.snapshots.send(ctx.name(), kept);
        }
    }

    /// Own batches that the installed state holds already are answered from its sessions. They were
    /// applied once, before it was made (RSM-2): to propose them again would be of no effect, since
    /// their origin is further.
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

    /// The other nodes have forgotten the entries that this replica needs next.
    pub(crate) fn on_behind(&mut self, ask: NodeId, index: Index, ctx: &mut Context<Self>) {
        if index < self.next() {
            // It was applied before our engine has lost it. Only behind a state that is durable can it
            // go on.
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

    /// Whether what was wanted of others is here by now.
    pub(crate) fn settle_behind(&mut self, ctx: &Context<Self>) {
        if self.install.behind.is_some_and(|(_, index)| index < self.next()) {
            self.install.behind = None;
            self.install.carried = None;
            self.wiring.snapshots.send(ctx.name(), ToSnapshots::Enough);
        }
    }

    pub(crate) fn on_snapshots(&mut self, event: SnapshotsEvent, ctx: &mut Context<Self>) {
        match event {
            SnapshotsEvent::Carried { done, total, .. } => {
                self.install.carried = self.install.behind.map(|_| (done, total));
            }
            SnapshotsEvent::Fetched { index } => {
                self.install.carried = None;
                if index >= self.next() && self.install.reading != Reading::File(index) {
                    self.read(index, ctx);
                }
            }
            SnapshotsEvent::Served(served) => self.checkpoints.is_fetched = served,
            // It says so itself, and tries again.
            SnapshotsEvent::Failed { .. } => self.install.carried = None,
        }
    }

    /// One generation of the log stays for replicas that lag a little, so a checkpoint is due after
    /// half of what may be kept. What the state has got rid of counts too: it is on the disk until a
    /// checkpoint is made without it.
    pub(crate) fn checkpoint_if_due(&mut self, ctx: &mut Context<Self>) {
        let max = self.config.log_bytes_max;
        let bytes = self.checkpoints.bytes_since.saturating_add(self.checkpoints.garbage_bytes);
        let due = max != u64::MAX && bytes >= (max / 2).max(1);
        if due {
            self.idle.works();
        }
        self.checkpoint_if(due, ctx);
    }

    /// The engine waits for a checkpoint: one that is under way is not to take its time.
    pub(crate) fn hurry(&self, ctx: &Context<Self>) {
        if let Some(saving) = &self.checkpoints.saving {
            let path = self.path(saving.index);
            self.wiring.files.send(ctx.name(), FilesMessage::Hurry { path });
        }
    }

    /// Makes a checkpoint of what is applied, unless one is under way or there is nothing new.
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
        self.checkpoints.lets_go = false;
        let position = self.position.clone();
        let books = Books {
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
            // RSM-6. An image of that name is the same, and stays until a newer manifest is durable.
            let known = self.checkpoints.images.binary_search_by_key(&number, |image| image.part);
            let known = known.ok().map(|place| self.checkpoints.images[place]);
            match known.filter(|image| image.index == changed.0) {
                Some(image) => kept.push(image),
                None => fresh.push((number, changed.0, machine.image(number))),
            }
        }
        let machine = if cut { machine.head() } else { machine.snapshot() };
        let writer = checkpoint::writer(books, machine);
        let (path, id) = (self.path(position.index), position.index.0);
        if is_planted(Bug::ForgottenBeforeSaved) {
            self.checkpoints.kept_from = position.index.next();
            self.checkpoints.last = position.clone();
            self.forget(ctx);
        }
        (self.checkpoints.saving, self.checkpoints.begun) = (Some(position), ctx.node().uptime());
        let reply = ctx.mailbox().sender();
        let save = FilesMessage::Checkpoint { path, id, kept, fresh, writer, reply };
        self.wiring.files.send(ctx.name(), save);
        self.wake_again(ctx);
    }

    /// There was no room for the checkpoint, and nothing of it is left. The log is kept meanwhile.
    pub(crate) fn on_not_saved(&mut self, id: u64, ctx: &mut Context<Self>) {
        if self.checkpoints.saving.take_if(|saving| saving.index == Index(id)).is_some() {
            ctx.set_timer(Timer::Save, SAVE_AGAIN);
        }
    }

    pub(crate) fn save_again(&mut self, ctx: &mut Context<Self>) {
        self.checkpoint_if(true, ctx);
        if self.checkpoints.saving.is_none() && self.position != self.checkpoints.last {
            // Not just now: the end of what is applied was not told yet.
            ctx.set_timer(Timer::Save, SAVE_AGAIN);
        }
    }

    pub(crate) fn on_saved(&mut self, id: u64, images: Vec<Image>, ctx: &mut Context<Self>) {
        if let Some(saved) = self.checkpoints.saving.take_if(|saving| saving.index == Index(id)) {
            self.checkpoints.taken += 1;
            let took = ctx.node().uptime().saturating_sub(self.checkpoints.begun);
            self.config.stages.snapshots.observe(took);
            // While a checkpoint is written under load, more comes than a replica lags that is well.
            let Checkpoints { generation_bytes, bytes_since, lets_go, .. } = &self.checkpoints;
            let kept = !lets_go
                && generation_bytes.saturating_add(*bytes_since) <= self.config.log_bytes_max;
            let former = if kept { &self.checkpoints.last } else { &saved };
            self.checkpoints.kept_from = former.index.next();
            (self.checkpoints.last, self.checkpoints.images) = (saved, images);
            self.forget(ctx);
        } else if Index(id) < self.checkpoints.last.index {
            // One of another replica was taken over meanwhile: this one and its images may go.
            let kept = ToSnapshots::Kept { index: Index(id) };
            self.wiring.snapshots.send(ctx.name(), kept);
        }
        self.checkpoint_if_due(ctx);
    }
}
