//! Keeps room on the disk for checkpoints, and takes them early where that frees space.
//!
//! A checkpoint frees the files that it replaces only once it is complete. So on a tight disk, each one rewrites only what fits,
//! and the next one uses the space that this has freed.

use std::time::Duration;

use quorate_runtime::{DiskAccount, DiskNeeds, Node};

use crate::machine::Space;

/// On a tight disk, a checkpoint begins when the log has grown by the free space divided by this. If the last one is still being
/// written, further entries wait for it.
const LOG_PART: u64 = 8;
/// The pause between the checkpoints that only free space. It lets the files go, and the journal measure the disk.
const PAUSE: Duration = Duration::from_secs(1);
/// Asking the machine for its size costs as much as several commands.
const SAMPLED_EVERY: Duration = Duration::from_millis(100);

/// One replica's use of the disk.
pub(crate) struct Compaction {
    account: DiskAccount,
    needs: DiskNeeds,
    /// The size of the state, when it was sampled, and at the last checkpoint.
    size: u64,
    sampled_at: Option<Duration>,
    saved_size: Option<u64>,
    /// Whether the last checkpoint has changed that size. The next one may then find obsolete data.
    is_unsettled: bool,
    lacking_bytes: Option<u64>,
    is_tight: bool,
    is_outrun: bool,
}

/// What the disk asks of a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urge {
    None,
    Later,
    Checkpoint,
}

impl Compaction {
    pub(crate) fn new(node: &Node) -> Compaction {
        Compaction {
            account: DiskAccount::new(node),
            needs: DiskNeeds::default(),
            size: 0,
            sampled_at: None,
            saved_size: None,
            is_unsettled: false,
            lacking_bytes: None,
            is_tight: false,
            is_outrun: false,
        }
    }

    /// Updates the ledger with the log since the last checkpoint began, and the size of the state.
    pub(crate) fn observe(
        &mut self,
        log_bytes: u64,
        size: impl FnOnce() -> u64,
        now: Duration,
    ) -> Urge {
        let is_fresh = self.sampled_at.is_none_or(|at| now >= at + SAMPLED_EVERY);
        if is_fresh {
            (self.size, self.sampled_at) = (size(), Some(now));
        }
        // A short command may make a long value.
        let grown = self.size.saturating_sub(self.saved_size.unwrap_or(self.size));
        self.needs.changed_bytes = log_bytes.max(grown);
        let disk = self.account.set(self.needs);
        self.is_tight = disk.is_tight();
        self.is_outrun = self.is_tight && self.needs.changed_bytes > disk.free_bytes() / LOG_PART;
        let may_free = disk.is_full() && (self.is_unsettled || self.saved_size != Some(self.size));
        let fits = |bytes: u64| bytes <= disk.room_bytes(self.needs.step_bytes);
        let has_paused = now >= self.needs.busy_until;
        match self.is_tight {
            false => Urge::None,
            true if self.is_outrun => Urge::Checkpoint,
            true if has_paused && (may_free || self.lacking_bytes.is_some_and(fits)) => {
                Urge::Checkpoint
            }
            true if may_free || self.lacking_bytes.is_some() || !is_fresh => Urge::Later,
            true => Urge::None,
        }
    }

    /// The space for a checkpoint that begins now.
    pub(crate) fn space(&self) -> Space {
        let disk = self.account.set(self.needs);
        let room_bytes = Some(disk.room_bytes(self.needs.step_bytes));
        Space { room_bytes, is_tight: disk.is_tight(), ..Space::default() }
    }

    /// Notes the plan of that checkpoint, for a state of this size whose parts take `state_bytes`.
    pub(crate) fn on_planned(&mut self, space: Space, size: u64, state_bytes: u64) {
        self.is_unsettled = self.saved_size.replace(size) != Some(size);
        (self.size, self.lacking_bytes, self.is_outrun) = (size, space.lacking_bytes, false);
        self.needs = DiskNeeds {
            changed_bytes: 0,
            saving_bytes: self.needs.saving_bytes + self.needs.changed_bytes,
            merging_bytes: space.merging_bytes,
            spent_bytes: self.needs.saving_bytes + self.needs.changed_bytes + space.merging_bytes,
            step_bytes: space.step_bytes.unwrap_or(state_bytes),
            busy_until: Duration::MAX,
        };
        drop(self.account.set(self.needs));
    }

    /// Notes that no checkpoint is being written any more. Unless one `is_saved`, its changes are still to be written.
    pub(crate) fn on_ended(&mut self, is_saved: bool, now: Duration) {
        let saving_bytes = if is_saved { 0 } else { self.needs.saving_bytes.min(self.size) };
        self.needs =
            DiskNeeds { saving_bytes, merging_bytes: 0, busy_until: now + PAUSE, ..self.needs };
    }

    /// Whether a checkpoint is being written, as far as the ledger knows.
    pub(crate) fn is_saving(&self) -> bool {
        self.needs.busy_until == Duration::MAX
    }

    /// Whether the disk was tight when it was last observed.
    pub(crate) fn is_tight(&self) -> bool {
        self.is_tight
    }

    /// Whether further entries have to wait, since the next checkpoint would else not fit.
    pub(crate) fn holds_entries(&self) -> bool {
        self.is_outrun && self.is_saving()
    }

    /// The figures of a disk that is full.
    pub(crate) fn figures(&self) -> Option<(String, u64)> {
        let disk = self.account.set(self.needs);
        disk.is_full().then(|| {
            (
                "disk_lacking_bytes".into(),
                disk.kept_bytes().saturating_sub(disk.free_bytes()).max(1),
            )
        })
    }
}
