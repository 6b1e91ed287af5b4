//! Takes checkpoints, and decides how much of the log to keep (RSM-5).

use std::time::Duration;

use quorate_persistence::{FilesMessage, Image, Writer};
use quorate_protocol::{
    log::{Index, Position, Request as ToEngine},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::Node;
use quorate_snapshots::Message as ToSnapshots;

use super::{
    compaction::{Compaction, Urge},
    ports::Ports,
    retention::Retention,
};
use crate::{
    checkpoint::{self, Metadata},
    machine::{Layout, Plan, ReplicatedMachine, Section},
    messages::Status,
    replica::Replica,
    sessions::Scopes,
};

/// The cold tier is not told of a smaller change of the fixed bytes.
const REPORTED_BYTES_MIN: u64 = 1 << 20;
/// Commands that bring long values back are slowed by up to this further factor.
const GROWTH_MAX: u64 = 256;
/// A node with values on disk keeps at most this many times the usual log, since its state may exceed its memory.
const COLD_LOGS_MAX: u64 = 4;
/// A checkpoint that takes longer may never end, so its group stops waiting for it.
const SLOW_AFTER: Duration = Duration::from_secs(120);

/// The checkpoints of this replica.
pub(crate) struct Checkpoints {
    /// Log bytes since the last checkpoint started.
    bytes_since: u64,
    /// Bytes of state deleted since then. The last checkpoint may still contain them.
    garbage_bytes: u64,
    /// The memory that values which await a checkpoint have gained since then. A short command may bring a long one back.
    grown_bytes: u64,
    /// What the machine's `ColdValues` have last reported.
    unpaged_bytes: u64,
    limit_bytes: u64,
    /// The resident bytes that the cold tier knows of, and their fixed part.
    reported_bytes: (u64, u64),
    /// The checkpoint being written.
    saving: Option<Position>,
    /// Node uptime when that checkpoint started.
    started_at: Duration,
    /// What that checkpoint allows each sender of the group.
    pub(crate) credit: Option<u64>,
    /// The part numbers and indexes of the images that it writes.
    fresh: Vec<(u32, u64)>,
    /// Whether the machine is dropping the values that `last` has saved.
    is_unloading: bool,
    /// Whether the checkpoint is written at full speed.
    is_hurried: bool,
    /// Log bytes that the checkpoint replaces.
    generation_bytes: u64,
    /// The latest durable checkpoint.
    last: Position,
    /// The images of `last`, sorted by part.
    images: Vec<Image>,
    /// Whether the next checkpoint may add deltas to them.
    allows_deltas: bool,
    /// Whether it should merge them all instead, and whether the last one did not fit.
    merges: bool,
    is_repeated: bool,
    pub(crate) compaction: Compaction,
    /// See [`Plan::tag`].
    tag: u32,
    /// The bytes that the last local checkpoint wrote. Its manifest may be larger than its images.
    written_bytes: u64,
    /// The first retained log index. It may precede the checkpoint.
    kept_from: Index,
    /// Discard all of the log that the last checkpoint, or the one being written, covers.
    discards_log: bool,
    retention: Retention,
    /// Number of checkpoints taken locally.
    taken: u64,
}

impl Checkpoints {
    /// No checkpoints yet. `tag` must be random.
    pub(crate) fn new(tag: u32, node: &Node) -> Self {
        Checkpoints {
            merges: false,
            is_repeated: false,
            compaction: Compaction::new(node),
            allows_deltas: true,
            tag,
            fresh: vec![],
            is_unloading: false,
            is_hurried: false,
            bytes_since: 0,
            garbage_bytes: 0,
            grown_bytes: 0,
            unpaged_bytes: 0,
            limit_bytes: 0,
            reported_bytes: (0, 0),
            saving: None,
            started_at: Duration::ZERO,
            credit: None,
            generation_bytes: 0,
            last: Position::default(),
            images: vec![],
            written_bytes: 0,
            kept_from: Index(1),
            discards_log: false,
            retention: Retention::default(),
            taken: 0,
        }
    }

    pub(crate) fn last(&self) -> &Position {
        &self.last
    }

    /// The index of the checkpoint being written.
    pub(crate) fn saving(&self) -> Option<Index> {
        self.saving.as_ref().map(|position| position.index)
    }

    /// The index of the last checkpoint that was started, and the log bytes since.
    pub(crate) fn progress(&self) -> (Index, u64) {
        (self.saving().unwrap_or(self.last.index), self.bytes_since)
    }

    /// The log bytes that the engine keeps.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.bytes_since.saturating_add(if self.discards_log { 0 } else { self.generation_bytes })
    }

    /// Whether a checkpoint is being written, or fetched by a replica that will need the log too.
    pub(crate) fn is_busy(&self) -> bool {
        self.saving.is_some() || self.retention.is_fetched()
    }

    pub(crate) fn set_fetched(&mut self, is_fetched: bool, now: Duration) {
        self.retention.set_fetched(is_fetched, now);
    }

    pub(crate) fn keep_log_until(&mut self, until: Duration) {
        self.retention.extend(until);
    }

    /// The size of the last checkpoint.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.written_bytes.max(self.images.iter().map(|image| image.bytes).sum())
    }

    /// The log bytes to keep (RSM-5).
    fn log_bytes_max(&self, now: Duration, ports: &Ports) -> u64 {
        let usual = ports.log_bytes_max();
        let most = ports
            .cold
            .as_ref()
            .map_or(ports.unsaved.share(), |_| usual.saturating_mul(COLD_LOGS_MAX))
            .max(usual);
        self.retention.bytes_max(usual, self.state_bytes(), now).min(most)
    }

    pub(crate) fn add_log(&mut self, bytes: u64) {
        self.bytes_since += bytes;
    }

    pub(crate) fn add_garbage(&mut self, bytes: u64) {
        self.garbage_bytes = self.garbage_bytes.saturating_add(bytes);
    }

    /// A checkpoint is needed after half of `log_bytes_max`, because one more generation of the log
    /// is kept for lagging replicas. Deleted state counts too, because it stays on disk until then.
    pub(crate) fn is_needed(&self, now: Duration, ports: &Ports) -> bool {
        let log_bytes_max = self.log_bytes_max(now, ports);
        let bytes = self.unsaved_bytes().saturating_add(self.garbage_bytes);
        log_bytes_max != u64::MAX && bytes >= (log_bytes_max / 2).max(1) && !self.is_unloading
    }

    /// Whether a whole log has been applied since the checkpoint in progress began.
    pub(crate) fn is_outrun(&self, ports: &Ports) -> bool {
        (self.saving.is_some() || self.is_unloading)
            && self.unsaved_bytes() >= ports.log_bytes_max()
    }

    pub(crate) fn is_slow(&self, now: Duration) -> bool {
        self.saving.is_some() && now >= self.started_at + SLOW_AFTER
    }

    /// Charges the log that waits for the checkpoint in progress, and finds the group's credit.
    pub(crate) fn charge_log(&mut self, ports: &Ports) {
        let (unsaved, tier) =
            (self.saving().map_or(0, |_| self.unsaved_bytes()), ports.cold.as_ref());
        // Values leave memory only by a checkpoint, so such a node slows down early.
        let credit =
            ports.unsaved.credit(unsaved, tier.map_or(u64::MAX, |it| it.log_bytes_max() / 2));
        // The credit counts bytes of the log.
        let growth = (unsaved / self.bytes_since.max(1)).clamp(1, GROWTH_MAX);
        let is_exhausted = tier.is_some_and(|tier| tier.is_exhausted_by(unsaved));
        self.credit = if is_exhausted { Some(0) } else { credit.map(|it| it / growth) };
    }

    fn unsaved_bytes(&self) -> u64 {
        self.bytes_since.max(self.grown_bytes)
    }

    /// Connects a new machine with the cold tier.
    pub(crate) fn adopt<M: ReplicatedMachine>(&mut self, replica: &mut Replica<M>, ports: &Ports) {
        if let Some((pager, values)) = ports.pager().zip(replica.cold_values()) {
            values.use_pager(pager);
            self.unload(replica, ports);
            self.observe(replica, ports);
            self.grown_bytes = 0;
        }
    }

    /// Notes what the last entries have done to the machine's memory and its limit.
    pub(crate) fn observe<M: ReplicatedMachine>(
        &mut self,
        replica: &mut Replica<M>,
        ports: &Ports,
    ) {
        let Some((tier, values)) = ports.cold.as_ref().zip(replica.cold_values()) else { return };
        let before = std::mem::replace(&mut self.unpaged_bytes, values.unpaged_bytes());
        self.grown_bytes = (self.grown_bytes + self.unpaged_bytes).saturating_sub(before);
        // The cache yields to an index that grows. The log's bound covers the values that await a checkpoint.
        let (resident, fixed) = self.reported_bytes;
        if values.fixed_bytes().abs_diff(fixed) > REPORTED_BYTES_MIN {
            self.reported_bytes = (resident - fixed + values.fixed_bytes(), values.fixed_bytes());
            tier.set_resident(&ports.config.checkpoints, self.reported_bytes.0);
        }
        if std::mem::replace(&mut self.limit_bytes, values.limit_bytes()) != self.limit_bytes {
            tier.set_limit(&ports.config.checkpoints, self.limit_bytes);
        }
    }

    pub(crate) fn is_unloading(&self) -> bool {
        self.is_unloading
    }

    /// Drops some values that the last checkpoint has saved, and returns whether more remain.
    pub(crate) fn unload<M: ReplicatedMachine>(
        &mut self,
        replica: &mut Replica<M>,
        ports: &Ports,
    ) -> bool {
        let was_unloading = std::mem::take(&mut self.is_unloading);
        let Some((tier, values)) = ports.cold.as_ref().zip(replica.cold_values()) else {
            return false;
        };
        self.is_unloading = was_unloading && values.unload();
        self.unpaged_bytes = values.unpaged_bytes();
        if !self.is_unloading {
            self.reported_bytes = (values.resident_bytes(), values.fixed_bytes());
            tier.set_resident(&ports.config.checkpoints, self.reported_bytes.0);
        }
        if was_unloading && !self.is_unloading {
            // The images that held these values before can go now.
            ports.snapshots(ToSnapshots::Kept { index: self.last.index });
        }
        self.is_unloading
    }

    /// Starts a checkpoint, unless one is running, nothing has changed, or the position lags.
    pub(crate) fn save<M: ReplicatedMachine>(
        &mut self,
        (replica, position): (&mut Replica<M>, &Position),
        now: Duration,
        ports: &Ports,
    ) {
        if position.index.next() != replica.next()
            || self.saving.is_some()
            || *position == self.last
        {
            return;
        }
        // The next plan would forget the rest.
        while self.is_unloading && self.unload(replica, ports) {}
        self.generation_bytes = std::mem::take(&mut self.bytes_since);
        self.grown_bytes = 0;
        (self.garbage_bytes, self.discards_log, self.is_hurried) =
            (0, self.compaction.is_tight(), false);
        if is_planted(Bug::ForgottenBeforeSaved) {
            self.last = position.clone();
            self.discard_log(ports);
        }
        (self.saving, self.started_at) = (Some(position.clone()), now);
        ports.files(self.request(replica, position, ports));
    }

    /// Makes the next checkpoint merge all deltas.
    pub(crate) fn merge_next(&mut self) {
        self.merges = true;
    }

    /// Removes the throttle from the checkpoint being written.
    pub(crate) fn hurry(&mut self, ports: &Ports) {
        if let Some(index) = self.saving().filter(|_| !self.is_hurried) {
            self.is_hurried = true;
            ports.files(FilesMessage::Hurry { path: ports.path(index) });
        }
    }

    fn request<M: ReplicatedMachine>(
        &mut self,
        replica: &mut Replica<M>,
        position: &Position,
        ports: &Ports,
    ) -> FilesMessage {
        let bytes_max = ports.config.image_bytes_max;
        let Layout { parts, marks } = replica.machine().layout(bytes_max);
        let metadata = Metadata {
            position: position.clone(),
            time_ms: replica.time_ms(),
            origin: replica.origin(),
            origins: replica.origins().clone(),
            scopes: match is_planted(Bug::SessionsNotSaved) {
                true => Scopes::default(),
                false => replica.scopes().clone(),
            },
            marks,
            level: replica.level(),
        };
        // Values in a manifest cannot become cold.
        let inline_bytes_max = if ports.cold.is_some() { 0 } else { ports.config.inline_bytes_max };
        let state_bytes = parts.iter().map(|part| part.bytes).sum::<u64>();
        let has_images = state_bytes > inline_bytes_max;
        self.tag = self.tag.wrapping_add(1);
        let mut plan = Plan {
            previous: self.images.clone(),
            allows_deltas: !std::mem::take(&mut self.merges) && self.allows_deltas && has_images,
            is_repeated: std::mem::take(&mut self.is_repeated),
            space: self.compaction.space(),
            tag: self.tag,
            bytes_max,
            parts: if has_images { parts } else { vec![] },
            open: ports.open_image(),
            ..Plan::default()
        };
        replica.revise(&mut plan);
        let machine = replica.machine();
        let size = machine.statistics().size.1;
        self.compaction.on_planned(plan.space, size, state_bytes.max(size));
        plan.resolve_parts(|part| machine.snapshot(Section::Part(part)));
        let Plan { kept, mut fresh, .. } = plan;
        self.fresh = fresh.iter().map(|(part, index, _)| (*part, *index)).collect();
        let section = if has_images { Section::Head } else { Section::Whole };
        let writer = checkpoint::writer(metadata, machine.snapshot(section));
        if is_planted(Bug::DroppedBeforeDurable) {
            for (.., image) in &mut fresh {
                *image = Writer::new(Vec::from_iter(image.by_ref()).into_iter());
            }
            while replica.cold_values().is_some_and(|values| values.unload()) {}
        }
        let (path, id) = (ports.path(position.index), position.index.0);
        FilesMessage::Checkpoint { path, id, kept, fresh, writer, reply: ports.reply.clone() }
    }

    pub(crate) fn on_saved(
        &mut self,
        index: Index,
        (images, written_bytes): (Vec<Image>, u64),
        now: Duration,
        ports: &Ports,
    ) {
        if let Some(position) = self.saving.take_if(|saving| saving.index == index) {
            self.allows_deltas = true;
            self.compaction.on_ended(true, now);
            (self.taken, self.written_bytes) = (self.taken + 1, written_bytes);
            ports.config.stages.snapshots.observe(now.saturating_sub(self.started_at));
            // Under load, the entries appended during a checkpoint already cover the lag of a
            // healthy replica.
            let keeps_generation =
                !self.discards_log && self.log_bytes() <= self.log_bytes_max(now, ports);
            self.kept_from = if keeps_generation { self.last.index.next() } else { index.next() };
            // An rsm that has restarted may get the answer to its former request, which wrote other deltas.
            let has = |name| images.binary_search_by_key(name, |it| (it.part, it.index)).is_ok();
            self.is_unloading = ports.cold.is_some() && self.fresh.iter().all(has);
            (self.last, self.images) = (position, images);
            self.announce(ports);
        } else if index < self.last.index {
            // Another replica's checkpoint was installed meanwhile, so this one can be deleted.
            ports.snapshots(ToSnapshots::Kept { index });
        }
    }

    /// Notes that a checkpoint failed or was lost. Returns whether it was the one being written.
    pub(crate) fn abandon(&mut self, index: Index) -> bool {
        let was_saving = self.saving.take_if(|saving| saving.index == index).is_some();
        // The machine's record of changes went with it.
        self.allows_deltas &= !was_saving || is_planted(Bug::DeltaAfterLostDelta);
        was_saving
    }

    /// Notes that a checkpoint did not fit. Returns whether it was the one being written.
    pub(crate) fn on_full(&mut self, index: Index, ports: &Ports) -> bool {
        let was_saving = self.saving.take_if(|saving| saving.index == index).is_some();
        if was_saving {
            self.is_repeated = !is_planted(Bug::DeltaAfterLostDelta);
            self.discard_log(ports);
        }
        was_saving
    }

    /// Updates the ledger of the disk, and returns whether that needs a checkpoint.
    pub(crate) fn watch_disk(&mut self, size: impl FnOnce() -> u64, now: Duration) -> Urge {
        if self.saving.is_none() && self.compaction.is_saving() {
            self.compaction.on_ended(false, now);
        }
        self.compaction.observe(self.bytes_since, size, now)
    }

    /// Notes that images are gone, because a fetched manifest has replaced the local one of the same index.
    pub(crate) fn forget_images(&mut self, gone: &[Image]) {
        self.images.retain(|image| !gone.contains(image));
    }

    /// Adopts the checkpoint read at startup. The engine keeps older entries, since others may lag.
    pub(crate) fn on_recovered(
        &mut self,
        position: Position,
        images: Vec<Image>,
        log_bytes_max: u64,
    ) {
        (self.last, self.images, self.generation_bytes) = (position, images, log_bytes_max);
    }

    /// Adopts another replica's checkpoint.
    pub(crate) fn on_installed(&mut self, position: Position, images: Vec<Image>) {
        (self.kept_from, self.saving) = (position.index.next(), None);
        (self.last, self.images) = (position, images);
        (self.bytes_since, self.garbage_bytes, self.is_repeated) = (0, 0, false);
    }

    /// Discards the log that the newest checkpoint covers, as soon as that is durable.
    pub(crate) fn discard_log(&mut self, ports: &Ports) {
        self.discards_log = true;
        if self.saving.is_none() {
            self.kept_from = self.last.index.next();
            self.announce(ports);
        }
    }

    /// Reports the durable checkpoint to the engine and the snapshot transfer.
    pub(crate) fn announce(&self, ports: &Ports) {
        if self.last.index > Index(0) {
            ports.log(ToEngine::Forget { saved: self.last.clone(), below: self.kept_from });
            ports.snapshots(ToSnapshots::Kept { index: self.last.index });
        }
    }

    pub(crate) fn report(&self, mut status: Status) -> Status {
        status.figures.extend(self.compaction.figures());
        Status {
            checkpointed: self.last.index.0,
            log_bytes: self.bytes_since,
            taken: self.taken,
            ..status
        }
    }
}
