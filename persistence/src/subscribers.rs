//! The journal actor's subscribers and counters, which it shares with other actors.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_protocol::GroupId;
use quorate_runtime::{Sender, Timings, TimingsView, lock};

use crate::{
    extent::Owner,
    messages::{JournalEvent, Room},
};

/// The actors to notify when the journal's actor restarts, and its counters. They live outside the actor, so they
/// survive the restart.
#[derive(Clone, Default)]
pub struct JournalSubscribers {
    senders: Arc<Mutex<BTreeMap<GroupId, Sender<JournalEvent>>>>,
    watchers: Arc<Mutex<BTreeMap<GroupId, Sender<Room>>>>,
    syncs: Arc<AtomicU64>,
    /// The number of durable commits of each journal since its creation.
    commits: Arc<Mutex<BTreeMap<Owner, u64>>>,
    /// Their sum, which a link reads before every write.
    commits_total: Arc<AtomicU64>,
    /// Whether groups may share commits. See [`JournalMessage::Share`](crate::JournalMessage::Share).
    may_share: Arc<AtomicBool>,
    /// See [`JournalMessage::Align`](crate::JournalMessage::Align).
    is_aligned: Arc<AtomicBool>,
    bytes: Arc<AtomicU64>,
    records: Arc<AtomicU64>,
    sync_timings: Arc<Timings>,
    /// Durations of recent syncs, in microseconds.
    sync_times: Arc<[AtomicU32; SYNC_TIMES]>,
    free_bytes: Arc<Mutex<Option<u64>>>,
}

/// Number of recent sync durations to keep.
const SYNC_TIMES: usize = 32;

/// Statistics of recent sync durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncTimes {
    /// The median duration.
    pub median: Duration,
    /// The maximum duration.
    pub longest: Duration,
}

impl JournalSubscribers {
    pub(crate) fn add(&self, group: GroupId, sender: Sender<JournalEvent>) {
        let mut senders = lock(&self.senders);
        senders.insert(group, sender);
    }

    pub(crate) fn remove(&self, group: GroupId) {
        lock(&self.senders).remove(&group);
        lock(&self.watchers).remove(&group);
    }

    pub(crate) fn all(&self) -> Vec<Sender<JournalEvent>> {
        let senders = lock(&self.senders);
        senders.values().cloned().collect()
    }

    pub(crate) fn watch(&self, group: GroupId, sender: Sender<Room>) {
        let mut watchers = lock(&self.watchers);
        watchers.insert(group, sender);
    }

    pub(crate) fn watchers(&self) -> Vec<Sender<Room>> {
        let watchers = lock(&self.watchers);
        watchers.values().cloned().collect()
    }

    pub(crate) fn watcher(&self, group: GroupId) -> Option<Sender<Room>> {
        let watchers = lock(&self.watchers);
        watchers.get(&group).cloned()
    }

    /// Returns the total durable commits of all open and discarded journals since their creation. A
    /// commit is counted before its owner is notified.
    pub fn commits(&self) -> u64 {
        self.commits_total.load(Relaxed)
    }

    pub(crate) fn count_commits(&self, owner: Owner, count: u64) {
        let mut commits = lock(&self.commits);
        let known = commits.entry(owner).or_default();
        self.commits_total.fetch_add(count.saturating_sub(*known), Relaxed);
        *known = count.max(*known);
    }

    pub(crate) fn allow_sharing(&self) {
        self.may_share.store(true, Relaxed);
    }

    pub(crate) fn may_share(&self) -> bool {
        self.may_share.load(Relaxed)
    }

    pub(crate) fn align(&self) {
        self.is_aligned.store(true, Relaxed);
    }

    pub(crate) fn is_aligned(&self) -> bool {
        self.is_aligned.load(Relaxed)
    }

    /// Records a completed write.
    pub(crate) fn written(&self, bytes: u64, records: usize) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.records.fetch_add(records as u64, Relaxed);
    }

    /// Group commits so far: one write and one sync each.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Relaxed)
    }

    /// Returns the total bytes in group commits.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the total records in group commits.
    pub fn records(&self) -> u64 {
        self.records.load(Relaxed)
    }

    /// Returns the distribution of sync durations.
    pub fn sync_timings(&self) -> TimingsView {
        self.sync_timings.view()
    }

    /// Returns statistics of recent syncs, or `None` before the first sync.
    pub fn sync_times(&self) -> Option<SyncTimes> {
        let known = self.syncs().min(SYNC_TIMES as u64) as usize;
        let times = self.sync_times.iter().take(known).map(|us| us.load(Relaxed));
        let mut times: Vec<u32> = times.collect();
        times.sort_unstable();
        let time = |us: &u32| Duration::from_micros((*us).into());
        Some(SyncTimes {
            median: times.get(known / 2).map(time)?,
            longest: times.last().map(time)?,
        })
    }

    /// Returns the free disk space at the last check, in bytes. See
    /// [`JournalMessage::Look`](crate::JournalMessage::Look).
    pub fn free_bytes(&self) -> Option<u64> {
        *lock(&self.free_bytes)
    }

    pub(crate) fn set_free_bytes(&self, bytes: u64) {
        *lock(&self.free_bytes) = Some(bytes);
    }

    /// Records a completed sync.
    pub(crate) fn synced(&self, took: Duration) {
        self.sync_timings.observe(took);
        let place = self.syncs.load(Relaxed) as usize % SYNC_TIMES;
        let us = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.sync_times[place].store(us, Relaxed);
        self.syncs.fetch_add(1, Relaxed);
    }
}
