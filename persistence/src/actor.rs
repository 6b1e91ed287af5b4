//! The journal actor, which implements group commit.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate_protocol::{
    GroupId, Name,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Actor, Context, Sender, Timings, TimingsView};

use crate::{
    disk::Disk,
    extent::{self, Extent},
    journal::{Journal, JournalError, JournalOptions},
    messages::{JournalEvent, JournalMessage, Room},
};

/// The actors to notify when the journal's actor restarts, and its counters. They live outside the actor, so they
/// survive the restart.
#[derive(Clone, Default)]
pub struct JournalSubscribers {
    senders: Arc<Mutex<BTreeMap<GroupId, Sender<JournalEvent>>>>,
    watchers: Arc<Mutex<BTreeMap<GroupId, Sender<Room>>>>,
    syncs: Arc<AtomicU64>,
    /// The number of durable commits of each journal since its creation.
    commits: Arc<Mutex<BTreeMap<GroupId, u64>>>,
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
    fn add(&self, group: GroupId, sender: Sender<JournalEvent>) {
        let mut senders = self.senders.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        senders.insert(group, sender);
    }

    fn remove(&self, group: GroupId) {
        self.senders.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).remove(&group);
        self.watchers.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).remove(&group);
    }

    fn all(&self) -> Vec<Sender<JournalEvent>> {
        let senders = self.senders.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        senders.values().cloned().collect()
    }

    fn watch(&self, group: GroupId, sender: Sender<Room>) {
        let mut watchers = self.watchers.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        watchers.insert(group, sender);
    }

    fn watchers(&self) -> Vec<Sender<Room>> {
        let watchers = self.watchers.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        watchers.values().cloned().collect()
    }

    fn watcher(&self, group: GroupId) -> Option<Sender<Room>> {
        let watchers = self.watchers.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        watchers.get(&group).cloned()
    }

    /// Returns the total durable commits of all open and discarded journals since their creation. A
    /// commit is counted before its owner is notified.
    pub fn commits(&self) -> u64 {
        self.commits.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).values().sum()
    }

    fn count_commits(&self, group: GroupId, count: u64) {
        let mut commits = self.commits.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let known = commits.entry(group).or_default();
        *known = count.max(*known);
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

    /// Returns the free disk space at the last check, in bytes. See [`JournalMessage::Look`].
    pub fn free_bytes(&self) -> Option<u64> {
        *self.free_bytes.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn set_free_bytes(&self, bytes: u64) {
        *self.free_bytes.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = Some(bytes);
    }

    /// Records a completed sync.
    fn synced(&self, took: Duration) {
        self.sync_timings.observe(took);
        let place = self.syncs.load(Relaxed) as usize % SYNC_TIMES;
        let us = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.sync_times[place].store(us, Relaxed);
        self.syncs.fetch_add(1, Relaxed);
    }
}

/// Bytes of the next segment to preallocate after a commit. A whole segment would delay later
/// commits by milliseconds.
const PREPARE_BYTES: usize = 128 * 1024;

/// Each preallocation step costs a sync. If syncs take longer than this, preallocating the whole
/// segment at once delays fewer commits.
const PREPARE_SYNC_MAX: Duration = Duration::from_millis(10);

/// Delay before retrying a write on a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(500);
/// Maximum bytes that one journal buffers while the disk is full: 64 MiB. The owner's messages are
/// held back meanwhile, so only traffic from other nodes can exceed this. The owner then restarts
/// from its durable state and catches up once there is space.
pub const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The journal actor's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JournalTimer {
    /// Syncs a group's written block.
    Sync(GroupId),
    /// Retries a group's write that failed on a full disk.
    Again(GroupId),
    /// Checks whether the free space exceeds the reserve again.
    Look,
}

/// New commands are accepted only while this many segments fit on the disk. A write stuck on a
/// majority would block reads too: the leader would be suspected, and no promise could be written.
pub const RESERVE_SEGMENTS: u64 = 8;
/// Minimum interval between free space checks, except under heavy writes.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One group's journal.
struct Stream {
    group: GroupId,
    journal: Journal,
    extent: Extent,
    reply: Sender<JournalEvent>,
    /// The last number appended, and the last one reported durable.
    appended: u64,
    reported: u64,
    hard_state: Bytes,
    records: u64,
    /// The append number that is written but not yet synced.
    written: Option<u64>,
    /// Whether appended records are still buffered because the disk was full.
    full: bool,
    /// Whether the last report to the watcher was that space is low.
    reported_full: bool,
    /// A trim that is deferred until the buffered records are written.
    trim_below: Option<u64>,
}

/// Owns a node's journals. Appends that arrive during a write and sync queue in the mailbox and
/// form the next commit. This needs no timer and adds no latency when idle.
pub struct JournalActor {
    disk: Arc<dyn Disk>,
    home: PathBuf,
    dir: Box<dyn Fn(GroupId) -> PathBuf>,
    options: JournalOptions,
    streams: BTreeMap<GroupId, Stream>,
    subscribers: JournalSubscribers,
    restarted: bool,
    /// Time of the last free space check. The next field holds the bytes committed by then.
    space_check: Option<Duration>,
    space_check_bytes: u64,
}

impl JournalActor {
    /// Creates the actor. `home` is the node's data directory, and `dir` returns a group's journal
    /// directory. `restarted` means that the actor has run before, so earlier appends may be lost.
    pub fn new(
        disk: Arc<dyn Disk>,
        home: PathBuf,
        dir: impl Fn(GroupId) -> PathBuf + 'static,
        options: JournalOptions,
        subscribers: JournalSubscribers,
        restarted: bool,
    ) -> Self {
        let streams = BTreeMap::new();
        let (dir, space_check_bytes) = (Box::new(dir), subscribers.bytes());
        JournalActor {
            disk,
            home,
            dir,
            options,
            streams,
            subscribers,
            restarted,
            space_check: None,
            space_check_bytes,
        }
    }

    fn open(
        &mut self,
        group: GroupId,
        reply: Sender<JournalEvent>,
        ctx: &mut Context<Self>,
    ) -> Result<(), String> {
        if let Some(stream) = self.streams.get_mut(&group) {
            // The owner has restarted. Keep its earlier appends, except records blocked by a full
            // disk, which were never acknowledged.
            Self::settle(stream, &self.subscribers, ctx)?;
            self.streams.remove(&group);
            ctx.cancel_timer(&JournalTimer::Again(group));
        }
        let dir = (self.dir)(group);
        let extent = Extent::open(self.disk.clone(), &self.home, group, &dir);
        let extent = extent.map_err(|error| error.to_string())?;
        let opened = Journal::open(self.disk.clone(), &dir, self.options);
        let (mut journal, records) = opened.map_err(|error| error.to_string())?;
        journal.continue_at(extent.sequence_min());
        let discarded = extent::discarded(self.disk.as_ref(), &self.home);
        for (group, commits) in discarded.map_err(|error| error.to_string())? {
            self.subscribers.count_commits(group, commits);
        }
        self.subscribers.add(group, reply.clone());
        self.subscribers.count_commits(group, journal.commits());
        reply.send(ctx.name(), JournalEvent::Recovered(records));
        let stream = Stream {
            group,
            journal,
            extent,
            reply,
            appended: 0,
            reported: 0,
            hard_state: Bytes::new(),
            records: 0,
            written: None,
            full: false,
            reported_full: false,
            trim_below: None,
        };
        self.streams.insert(group, stream);
        Ok(())
    }

    fn discard(&mut self, group: GroupId, ctx: &mut Context<Self>) -> Result<(), JournalError> {
        self.streams.remove(&group);
        self.subscribers.remove(group);
        ctx.cancel_timer(&JournalTimer::Sync(group));
        ctx.cancel_timer(&JournalTimer::Again(group));
        let dir = (self.dir)(group);
        Extent::open(self.disk.clone(), &self.home, group, &dir)?.discard(&dir)
    }

    fn append(
        &mut self,
        group: GroupId,
        number: u64,
        records: Vec<(Bytes, u64)>,
        hard_state: Bytes,
        ctx: &mut Context<Self>,
    ) -> Result<(), String> {
        // A missing stream means that the owner has not yet learned of this actor's restart.
        let Some(stream) = self.streams.get_mut(&group) else { return Ok(()) };
        for (record, mark) in &records {
            stream.journal.append(record, *mark).map_err(|error| error.to_string())?;
        }
        let waiting = stream.journal.buffered_bytes();
        if stream.full && waiting > WAITING_BYTES_MAX {
            tracing::warn!(actor = %ctx.name(), %group, waiting, "the disk is full and too many records wait: dropping them");
            stream.reply.send(ctx.name(), JournalEvent::Lost);
            self.streams.remove(&group);
            ctx.cancel_timer(&JournalTimer::Again(group));
            return Ok(());
        }
        stream.records += records.len() as u64;
        stream.appended = number;
        stream.hard_state = hard_state;
        ctx.request_flush();
        Ok(())
    }

    fn write(&mut self, ctx: &mut Context<Self>) -> Result<(), String> {
        let delay = self.disk.sync_delay();
        for (group, stream) in &mut self.streams {
            let idle = stream.written.is_some() || stream.appended == stream.reported;
            if idle || stream.full || !Self::write_one(stream, &self.subscribers, ctx)? {
                continue;
            }
            if delay.is_zero() {
                Self::sync(stream, &self.subscribers, ctx)?;
            } else {
                ctx.set_timer(JournalTimer::Sync(*group), delay);
            }
        }
        Ok(())
    }

    /// Writes the appended records. Returns false if the disk is full.
    fn write_one(
        stream: &mut Stream,
        subscribers: &JournalSubscribers,
        ctx: &mut Context<Self>,
    ) -> Result<bool, String> {
        let was_full = stream.full;
        let begun = stream.extent.begin().map_err(JournalError::from);
        let committed = match begun.and_then(|()| stream.journal.write(&stream.hard_state)) {
            // The disk is unchanged, and nothing was acknowledged.
            Err(error) if error.is_full() => {
                if !was_full {
                    tracing::warn!(actor = %ctx.name(), group = %stream.group, "{error}");
                }
                (stream.full, stream.reported_full) = (true, true);
                ctx.set_timer(JournalTimer::Again(stream.group), FULL_PAUSE);
                Self::tell(stream.group, subscribers, Room::Full, ctx.name());
                return Ok(false);
            }
            committed => committed.map_err(|error| error.to_string())?,
        };
        stream.full = false;
        if was_full {
            tracing::info!(actor = %ctx.name(), group = %stream.group, "disk space is available again");
            ctx.cancel_timer(&JournalTimer::Again(stream.group));
        }
        subscribers.bytes.fetch_add(committed.bytes, Relaxed);
        subscribers.records.fetch_add(std::mem::take(&mut stream.records), Relaxed);
        stream.written = Some(stream.appended);
        Ok(true)
    }

    /// Checks the free space if a check is due, and notifies the watchers.
    fn check_free_space(&mut self, ctx: &mut Context<Self>) -> Result<(), String> {
        let (now, bytes) = (ctx.node().uptime(), self.subscribers.bytes());
        let reserve = RESERVE_SEGMENTS * self.options.segment_bytes;
        let written = bytes - self.space_check_bytes;
        let is_time =
            self.space_check.is_none_or(|space_check| now - space_check >= SPACE_CHECK_INTERVAL);
        let reported_full = self.streams.values().any(|stream| stream.reported_full);
        if !(is_time && (written > 0 || reported_full) || written >= reserve / 8) {
            // A watcher notified of a full disk must also be notified when space is available.
            if reported_full && !ctx.timer_is_set(&JournalTimer::Look) {
                ctx.set_timer(JournalTimer::Look, SPACE_CHECK_INTERVAL);
            }
            return Ok(());
        }
        (self.space_check, self.space_check_bytes) = (Some(now), bytes);
        let mut short = false;
        for (group, stream) in &mut self.streams {
            // The journal's directory exists only after the first commit.
            if stream.reported > 0 || stream.reported_full {
                let free = self.disk.available_bytes(&(self.dir)(*group));
                let is_short = free.map_err(|error| error.to_string())? < reserve;
                let should = is_short || stream.full;
                match should {
                    // This repeats, since the watcher may have restarted.
                    true => Self::tell(*group, &self.subscribers, Room::Full, ctx.name()),
                    false if stream.reported_full => {
                        Self::tell(*group, &self.subscribers, Room::Free, ctx.name());
                    }
                    false => {}
                }
                stream.reported_full = should;
            }
            short |= stream.reported_full;
        }
        if short {
            ctx.set_timer(JournalTimer::Look, SPACE_CHECK_INTERVAL);
        }
        Ok(())
    }

    fn tell(group: GroupId, subscribers: &JournalSubscribers, room: Room, me: Name) {
        if let Some(watcher) = subscribers.watcher(group) {
            watcher.send(me, room);
        }
    }

    fn sync(
        stream: &mut Stream,
        subscribers: &JournalSubscribers,
        ctx: &Context<Self>,
    ) -> Result<(), String> {
        if let Some(number) = stream.written.take() {
            let begun = ctx.node().uptime();
            stream.journal.sync().map_err(|error| unsynced(&error))?;
            let took = ctx.node().uptime() - begun;
            if let Some(extent) = stream.journal.extent() {
                stream.extent.record_range(extent).map_err(|error| error.to_string())?;
            }
            subscribers.synced(took);
            subscribers.count_commits(stream.group, stream.journal.commits());
            let number = match is_planted(Bug::LaterRecordsReported) {
                true => stream.appended,
                false => number,
            };
            stream.reported = number;
            stream.reply.send(ctx.name(), JournalEvent::Durable(number));
            if let Some(below) = stream.trim_below.take() {
                Self::trim_one(stream, below)?;
            }
            if took < PREPARE_SYNC_MAX {
                stream.journal.prepare(PREPARE_BYTES).map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    /// Makes all appended records durable immediately. Returns false if the disk is full.
    fn settle(
        stream: &mut Stream,
        subscribers: &JournalSubscribers,
        ctx: &mut Context<Self>,
    ) -> Result<bool, String> {
        Self::sync(stream, subscribers, ctx)?;
        if stream.appended > stream.reported {
            if !Self::write_one(stream, subscribers, ctx)? {
                return Ok(false);
            }
            Self::sync(stream, subscribers, ctx)?;
        }
        Ok(true)
    }

    fn trim(&mut self, group: GroupId, below: u64, ctx: &mut Context<Self>) -> Result<(), String> {
        let Some(stream) = self.streams.get_mut(&group) else { return Ok(()) };
        // The records that justify the trim must be durable before segments are deleted.
        if !Self::settle(stream, &self.subscribers, ctx)? {
            stream.trim_below = stream.trim_below.max(Some(below));
            return Ok(());
        }
        Self::trim_one(stream, below)
    }

    fn trim_one(stream: &mut Stream, below: u64) -> Result<(), String> {
        let through = below.saturating_sub(1);
        if let (Some((_, last)), Some(first)) =
            (stream.journal.extent(), stream.journal.first_after_trim(through))
        {
            stream.extent.record_range((first, last)).map_err(|error| error.to_string())?;
        }
        let trimmed = stream.journal.trim(through);
        trimmed.map(drop).map_err(|error| error.to_string())
    }
}

/// Returns the fatal error text for a failed sync. A full disk at write time is retried, but a disk
/// that reports it only at sync time may have lost written data.
fn unsynced(error: &JournalError) -> String {
    match error.is_full() {
        true => format!(
            "{error}, reported only at sync time, so the last write may be lost: make room, and start the node again"
        ),
        false => error.to_string(),
    }
}

pub(crate) fn or_fatal<R: Actor>(result: Result<(), String>, ctx: &Context<R>) {
    if let Err(error) = result {
        ctx.fatal(error);
    }
}

impl Actor for JournalActor {
    type Message = JournalMessage;
    type Timer = JournalTimer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if self.restarted {
            for owner in self.subscribers.all() {
                owner.send(ctx.name(), JournalEvent::Lost);
            }
            // The restart dropped the records that waited for space. A full disk will be detected
            // again.
            for watcher in self.subscribers.watchers() {
                watcher.send(ctx.name(), Room::Free);
            }
        }
    }

    fn receive(&mut self, _: Name, message: JournalMessage, ctx: &mut Context<Self>) {
        let done = match message {
            JournalMessage::Open { group, reply } => self.open(group, reply, ctx),
            JournalMessage::Append { group, number, records, hard_state } => {
                self.append(group, number, records, hard_state, ctx)
            }
            JournalMessage::Trim { group, below } => self.trim(group, below, ctx),
            JournalMessage::Discard { group, reply } => {
                let discarded = self.discard(group, ctx).map_err(|error| error.to_string());
                discarded.map(|()| reply.send(ctx.name(), ()))
            }
            JournalMessage::Watch { group, reply } => {
                self.subscribers.watch(group, reply);
                Ok(())
            }
            JournalMessage::Look { reply } => {
                // A failed query must not block commits, which detect a full disk themselves.
                if let Ok(bytes) = self.disk.available_bytes(&self.home) {
                    self.subscribers.set_free_bytes(bytes);
                }
                reply.send(ctx.name(), ());
                Ok(())
            }
        };
        or_fatal(done, ctx);
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        let written = self.write(ctx);
        or_fatal(written, ctx);
        let space_check = self.check_free_space(ctx);
        or_fatal(space_check, ctx);
    }

    fn on_timer(&mut self, due: JournalTimer, ctx: &mut Context<Self>) {
        let done = match due {
            JournalTimer::Sync(group) | JournalTimer::Again(group) => {
                match self.streams.get_mut(&group) {
                    Some(stream) if due == JournalTimer::Sync(group) => {
                        Self::sync(stream, &self.subscribers, ctx)
                    }
                    Some(stream) if stream.written.is_none() => {
                        Self::settle(stream, &self.subscribers, ctx).map(drop)
                    }
                    _ => Ok(()),
                }
            }
            JournalTimer::Look => Ok(()),
        };
        or_fatal(done, ctx);
        // Appends that arrived during the sync form the next commit.
        let written = self.write(ctx);
        or_fatal(written, ctx);
        let space_check = self.check_free_space(ctx);
        or_fatal(space_check, ctx);
    }
}
