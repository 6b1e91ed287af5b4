//! The mailbox of the journal: group commit.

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
    extent::Extent,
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
    /// The durable commits of each journal since it was made.
    commits: Arc<Mutex<BTreeMap<GroupId, u64>>>,
    bytes: Arc<AtomicU64>,
    records: Arc<AtomicU64>,
    sync_timings: Arc<Timings>,
    /// How long the last syncs took, in microseconds.
    sync_times: Arc<[AtomicU32; SYNC_TIMES]>,
    free_bytes: Arc<Mutex<Option<u64>>>,
}

/// So many of the last syncs are remembered.
const SYNC_TIMES: usize = 32;

/// How long the last syncs took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncTimes {
    /// Half of them took no longer.
    pub median: Duration,
    /// The longest one.
    pub longest: Duration,
}

impl JournalSubscribers {
    fn add(&self, group: GroupId, sender: Sender<JournalEvent>) {
        let mut senders = self.senders.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        senders.insert(group, sender);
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

    /// The durable commits of all open journals since they were made. It counts a commit before its owner hears of it.
    pub fn commits(&self) -> u64 {
        self.commits.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).values().sum()
    }

    fn count_commits(&self, group: GroupId, journal: &Journal) {
        let mut commits = self.commits.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        commits.insert(group, journal.commits());
    }

    /// Group commits so far: one write and one sync each.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Relaxed)
    }

    /// Bytes of those commits.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Records in those commits.
    pub fn records(&self) -> u64 {
        self.records.load(Relaxed)
    }

    /// How long their syncs took.
    pub fn sync_timings(&self) -> TimingsView {
        self.sync_timings.view()
    }

    /// How long the last syncs took; `None` before the first one.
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

    /// Bytes that were free on the disk when that was looked at last: see [`JournalMessage::Look`].
    pub fn free_bytes(&self) -> Option<u64> {
        *self.free_bytes.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn set_free_bytes(&self, bytes: u64) {
        *self.free_bytes.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = Some(bytes);
    }

    /// A sync has ended.
    fn synced(&self, took: Duration) {
        self.sync_timings.observe(took);
        let place = self.syncs.load(Relaxed) as usize % SYNC_TIMES;
        let us = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.sync_times[place].store(us, Relaxed);
        self.syncs.fetch_add(1, Relaxed);
    }
}

/// How much of the next segment is made ready after a commit: a whole segment at once would let
/// the commits behind it wait for milliseconds.
const PREPARE_BYTES: usize = 128 * 1024;

/// Each part that is made ready takes a sync. On a disk that takes longer for one a whole segment at once lets fewer
/// commits wait.
const PREPARE_SYNC_MAX: Duration = Duration::from_millis(10);

/// How long a full disk is left alone before what waits is written again.
const FULL_PAUSE: Duration = Duration::from_millis(500);
/// Bytes that may wait for room in one journal: 64 MiB. What its owner says meanwhile goes unheard, so
/// more than that comes only of a node that others still send everything to; its owner starts anew from
/// what is durable, and gets what it lacks when there is room again.
pub const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What the journals' actor asks to be woken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Due {
    /// The sync of what a group has written.
    Sync(GroupId),
    /// There may be room for what a group waits to write.
    Again(GroupId),
    /// There may be more room than is reserved.
    Look,
}

/// New commands are taken only while this many segments fit. A write that is stuck on a majority would stop reads too:
/// the leader would be doubted, and no promise could be written.
pub const RESERVE_SEGMENTS: u64 = 8;
/// How often the room is looked at, at most, unless much is written.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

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
    /// Written, and not yet synced: under this number.
    written: Option<u64>,
    /// The disk had no room for what was appended, which waits in the journal.
    full: bool,
    /// What its watcher has heard last: whether room is short.
    told: bool,
    /// Records below are not needed any more, once what waits has been written.
    trim_below: Option<u64>,
}

/// Keeps the journals of a node. While it writes and syncs, what arrives waits in its mailbox and
/// forms the next commit: no timer, and no added latency when idle.
pub struct JournalActor {
    disk: Arc<dyn Disk>,
    home: PathBuf,
    dir: Box<dyn Fn(GroupId) -> PathBuf>,
    options: JournalOptions,
    streams: BTreeMap<GroupId, Stream>,
    subscribers: JournalSubscribers,
    restarted: bool,
    /// When the room was looked at last, and bytes committed before that.
    looked: Option<Duration>,
    looked_bytes: u64,
}

impl JournalActor {
    /// `home` is the node's data directory, and `dir` tells where in it a group's journal lies.
    /// `restarted`: this is not the first life of the actor, so what former owners have appended may be
    /// lost.
    pub fn new(
        disk: Arc<dyn Disk>,
        home: PathBuf,
        dir: impl Fn(GroupId) -> PathBuf + 'static,
        options: JournalOptions,
        subscribers: JournalSubscribers,
        restarted: bool,
    ) -> Self {
        let streams = BTreeMap::new();
        let (dir, looked_bytes) = (Box::new(dir), subscribers.bytes());
        JournalActor {
            disk,
            home,
            dir,
            options,
            streams,
            subscribers,
            restarted,
            looked: None,
            looked_bytes,
        }
    }

    fn open(
        &mut self,
        group: GroupId,
        reply: Sender<JournalEvent>,
        ctx: &mut Context<Self>,
    ) -> Result<(), String> {
        if let Some(stream) = self.streams.get_mut(&group) {
            // Its owner has started anew. What the former life appended counts.
            // But for what waits for room: of that nobody was told.
            Self::settle(stream, &self.subscribers, ctx)?;
            self.streams.remove(&group);
            ctx.cancel_timer(&Due::Again(group));
        }
        let dir = (self.dir)(group);
        let extent = Extent::open(self.disk.clone(), &self.home, group, &dir);
        let extent = extent.map_err(|error| error.to_string())?;
        let opened = Journal::open(self.disk.clone(), &dir, self.options);
        let (journal, records) = opened.map_err(|error| error.to_string())?;
        self.subscribers.add(group, reply.clone());
        self.subscribers.count_commits(group, &journal);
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
            told: false,
            trim_below: None,
        };
        self.streams.insert(group, stream);
        Ok(())
    }

    fn append(
        &mut self,
        group: GroupId,
        number: u64,
        records: Vec<(Bytes, u64)>,
        hard_state: Bytes,
        ctx: &mut Context<Self>,
    ) -> Result<(), String> {
        // Without a stream the owner has not heard yet that we started anew.
        let Some(stream) = self.streams.get_mut(&group) else { return Ok(()) };
        for (record, mark) in &records {
            stream.journal.append(record, *mark).map_err(|error| error.to_string())?;
        }
        let waiting = stream.journal.buffered_bytes();
        if stream.full && waiting > WAITING_BYTES_MAX {
            tracing::warn!(actor = %ctx.name(), %group, waiting, "the disk is full and too many records wait: dropping them");
            stream.reply.send(ctx.name(), JournalEvent::Lost);
            self.streams.remove(&group);
            ctx.cancel_timer(&Due::Again(group));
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
                ctx.set_timer(Due::Sync(*group), delay);
            }
        }
        Ok(())
    }

    /// Writes what was appended; false if there is no room for it.
    fn write_one(
        stream: &mut Stream,
        subscribers: &JournalSubscribers,
        ctx: &mut Context<Self>,
    ) -> Result<bool, String> {
        let was_full = stream.full;
        let begun = stream.extent.begin().map_err(JournalError::from);
        let committed = match begun.and_then(|()| stream.journal.write(&stream.hard_state)) {
            // Nothing has changed on the disk, and nobody was told anything.
            Err(error) if error.is_full() => {
                if !was_full {
                    tracing::warn!(actor = %ctx.name(), group = %stream.group, "{error}");
                }
                (stream.full, stream.told) = (true, true);
                ctx.set_timer(Due::Again(stream.group), FULL_PAUSE);
                Self::tell(stream.group, subscribers, Room::Full, ctx.name());
                return Ok(false);
            }
            committed => committed.map_err(|error| error.to_string())?,
        };
        stream.full = false;
        if was_full {
            tracing::info!(actor = %ctx.name(), group = %stream.group, "there is room again");
            ctx.cancel_timer(&Due::Again(stream.group));
        }
        subscribers.bytes.fetch_add(committed.bytes, Relaxed);
        subscribers.records.fetch_add(std::mem::take(&mut stream.records), Relaxed);
        stream.written = Some(stream.appended);
        Ok(true)
    }

    /// Checks the free space when that is due, and tells the watchers.
    fn look(&mut self, ctx: &mut Context<Self>) -> Result<(), String> {
        let (now, bytes) = (ctx.node().uptime(), self.subscribers.bytes());
        let reserve = RESERVE_SEGMENTS * self.options.segment_bytes;
        let written = bytes - self.looked_bytes;
        let is_time = self.looked.is_none_or(|looked| now - looked >= LOOK_PAUSE);
        let told = self.streams.values().any(|stream| stream.told);
        if !(is_time && (written > 0 || told) || written >= reserve / 8) {
            // A watcher that heard of a full disk must hear when there is room again.
            if told && !ctx.timer_is_set(&Due::Look) {
                ctx.set_timer(Due::Look, LOOK_PAUSE);
            }
            return Ok(());
        }
        (self.looked, self.looked_bytes) = (Some(now), bytes);
        let mut short = false;
        for (group, stream) in &mut self.streams {
            // Its directory is made by the first commit.
            if stream.reported > 0 || stream.told {
                let free = self.disk.available_bytes(&(self.dir)(*group));
                let is_short = free.map_err(|error| error.to_string())? < reserve;
                let should = is_short || stream.full;
                match should {
                    // This repeats, since the watcher may have restarted.
                    true => Self::tell(*group, &self.subscribers, Room::Full, ctx.name()),
                    false if stream.told => {
                        Self::tell(*group, &self.subscribers, Room::Free, ctx.name());
                    }
                    false => {}
                }
                stream.told = should;
            }
            short |= stream.told;
        }
        if short {
            ctx.set_timer(Due::Look, LOOK_PAUSE);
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
                stream.extent.say(extent).map_err(|error| error.to_string())?;
            }
            subscribers.synced(took);
            subscribers.count_commits(stream.group, &stream.journal);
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

    /// Makes everything appended so far durable, at once; false if there is no room for it.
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
        // What says that they are not needed must be durable before they go.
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
            stream.extent.say((first, last)).map_err(|error| error.to_string())?;
        }
        let trimmed = stream.journal.trim(through);
        trimmed.map(drop).map_err(|error| error.to_string())
    }
}

/// Why a node ends whose journal could not be synced. A disk that is full when it is written to is waited for; one
/// that says so only now may have lost what it had taken.
fn unsynced(error: &JournalError) -> String {
    match error.is_full() {
        true => format!(
            "{error}, and the disk says so after it has taken what was written: make room, and start the node again"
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
    type Timer = Due;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if self.restarted {
            for owner in self.subscribers.all() {
                owner.send(ctx.name(), JournalEvent::Lost);
            }
            // What waited for room is lost with the former life; whether there is room will show.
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
            JournalMessage::Watch { group, reply } => {
                self.subscribers.watch(group, reply);
                Ok(())
            }
            JournalMessage::Look { reply } => {
                // A disk that does not say so is not in the way of commits: they find out.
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
        let looked = self.look(ctx);
        or_fatal(looked, ctx);
    }

    fn on_timer(&mut self, due: Due, ctx: &mut Context<Self>) {
        let done = match due {
            Due::Sync(group) | Due::Again(group) => match self.streams.get_mut(&group) {
                Some(stream) if due == Due::Sync(group) => {
                    Self::sync(stream, &self.subscribers, ctx)
                }
                Some(stream) if stream.written.is_none() => {
                    Self::settle(stream, &self.subscribers, ctx).map(drop)
                }
                _ => Ok(()),
            },
            Due::Look => Ok(()),
        };
        or_fatal(done, ctx);
        // What came during the sync is the next commit.
        let written = self.write(ctx);
        or_fatal(written, ctx);
        let looked = self.look(ctx);
        or_fatal(looked, ctx);
    }
}
