//! The ledger of a node's disk space. Space is freed only by writing checkpoints, so some must stay free for those.

use std::{collections::BTreeMap, time::Duration};

use crate::Node;

/// What one replica's checkpoints need.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskNeeds {
    /// The changes that no checkpoint has begun to write.
    pub changed_bytes: u64,
    /// The changes in the checkpoint that is being written.
    pub saving_bytes: u64,
    /// The older data that this checkpoint rewrites.
    pub merging_bytes: u64,
    /// The most that has to be rewritten at once in order to free space.
    pub step_bytes: u64,
    /// What the latest checkpoint may take of the space that was kept for it.
    pub spent_bytes: u64,
    /// The node's uptime until which it does so.
    pub busy_until: Duration,
}

/// The free space of a node's disk, and what its replicas need of it.
#[derive(Debug, Default)]
pub struct DiskLedger {
    /// `None` until it has been measured.
    free_bytes: Option<u64>,
    /// What is kept for the journals.
    reserve_bytes: u64,
    is_full: bool,
    accounts: BTreeMap<u64, DiskNeeds>,
    last_account: u64,
}

impl DiskLedger {
    /// Notes a measurement. Returns whether the data must stop growing.
    pub fn measured(&mut self, free_bytes: u64, reserve_bytes: u64, now: Duration) -> bool {
        (self.free_bytes, self.reserve_bytes) = (Some(free_bytes), reserve_bytes);
        let spent =
            self.sum(
                |needs| if now < needs.busy_until && !self.is_full { needs.spent_bytes } else { 0 },
            );
        let least = reserve_bytes + self.sum(|needs| needs.changed_bytes);
        let wanted = self.kept_bytes().saturating_sub(spent).max(least);
        self.is_full = free_bytes < wanted;
        self.is_full
    }

    fn sum(&self, bytes: impl Fn(&DiskNeeds) -> u64) -> u64 {
        self.accounts.values().map(bytes).sum()
    }

    fn step_bytes(&self) -> u64 {
        self.accounts.values().map(|needs| needs.step_bytes).max().unwrap_or(0)
    }

    /// The space that has to stay free.
    pub fn kept_bytes(&self) -> u64 {
        let unsaved = self.sum(|needs| needs.changed_bytes + needs.saving_bytes);
        self.reserve_bytes + unsaved + self.step_bytes()
    }

    /// The free space at the last measurement.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.unwrap_or(u64::MAX)
    }

    /// Whether the data must stop growing.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether it is near that, so that freeing space is worth more writes.
    pub fn is_tight(&self) -> bool {
        self.free_bytes() / 2 < self.kept_bytes()
    }

    /// The space that further moves between groups may take. They are the way out of a full disk, so they may use most of
    /// what is kept. Half a step stays, with which checkpoints free the originals, and a quarter of the journals' reserve.
    pub fn room_for_moves(&self) -> u64 {
        let unsaved = self.sum(|it| it.changed_bytes + it.saving_bytes);
        self.free_bytes().saturating_sub(unsaved + self.step_bytes() / 2 + self.reserve_bytes / 4)
    }

    /// Whether moves between groups should wait. Their copies take space long before checkpoints free that of the originals.
    pub fn holds_moves(&self, now: Duration) -> bool {
        self.room_for_moves() == 0 && self.accounts.values().any(|needs| now < needs.busy_until)
    }

    /// How much older data a further checkpoint may rewrite. `step_bytes` is the step of its replica.
    pub fn room_bytes(&self, step_bytes: u64) -> u64 {
        let taken = self.sum(|it| it.changed_bytes + it.saving_bytes + it.merging_bytes);
        // A full disk takes few writes, so it needs less of its reserve. Otherwise, clients get half of the rest.
        let reserve = self.reserve_bytes.min(self.free_bytes()) / if self.is_full { 2 } else { 1 };
        let [free, room] = [0, reserve].map(|kept| self.free_bytes().saturating_sub(kept + taken));
        // Only a rewrite frees a full disk, so one step may take nearly all that is left.
        let step = step_bytes.min(free - free / 8);
        if self.is_full { room.max(step) } else { room.min(step_bytes.max(room / 2)) }
    }
}

/// A replica's entry in the ledger. It is removed when this is dropped.
pub struct DiskAccount(Node, u64);

impl DiskAccount {
    /// Opens an account without needs.
    pub fn new(node: &Node) -> DiskAccount {
        let mut ledger = node.disk_ledger();
        ledger.last_account += 1;
        DiskAccount(node.clone(), ledger.last_account)
    }

    /// Sets its needs, and returns the locked ledger.
    pub fn set(&self, needs: DiskNeeds) -> std::sync::MutexGuard<'_, DiskLedger> {
        let mut ledger = self.0.disk_ledger();
        ledger.accounts.insert(self.1, needs);
        ledger
    }
}

impl Drop for DiskAccount {
    fn drop(&mut self) {
        self.0.disk_ledger().accounts.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_may_use_the_space_that_was_kept_for_it() {
        let (mut ledger, second) = (DiskLedger::default(), Duration::from_secs(1));
        let needs = DiskNeeds { changed_bytes: 10, step_bytes: 30, ..DiskNeeds::default() };
        ledger.accounts.extend([(1, needs), (2, DiskNeeds { step_bytes: 20, ..needs })]);
        assert_eq!([69, 70].map(|free| ledger.measured(free, 20, second)), [true, false]);
        assert_eq!(ledger.room_bytes(30), 30);
        let busy_until = Duration::MAX;
        ledger.accounts.insert(
            1,
            DiskNeeds { changed_bytes: 0, merging_bytes: 30, spent_bytes: 30, busy_until, ..needs },
        );
        assert_eq!(ledger.room_bytes(20), 10, "the first has its part");
        assert_eq!(
            [30, 29, 59, 60].map(|free| ledger.measured(free, 20, second)),
            [false, true, true, false]
        );
    }

    #[test]
    fn full_disk_has_room_for_moves_until_checkpoints_need_the_rest() {
        let (mut ledger, second) = (DiskLedger::default(), Duration::from_secs(1));
        let busy_until = 2 * second;
        ledger.accounts.insert(1, DiskNeeds { step_bytes: 16, busy_until, ..DiskNeeds::default() });
        // The journals of two new groups have taken a segment each.
        assert!(ledger.measured(24, 32, second));
        assert_eq!((ledger.room_for_moves(), ledger.holds_moves(second)), (8, false));
        ledger.measured(16, 32, second);
        assert_eq!((ledger.holds_moves(second), ledger.room_bytes(16)), (true, 14));
        assert_eq!(ledger.room_bytes(4), 8, "short steps leave the journals their half");
    }
}
