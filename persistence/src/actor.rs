//! The journal actor, which implements group commit.
//!
//! If several groups have pending records, they commit to the shared journal with one write and one sync for all. So does a
//! single group whose records would fill little of a physical sector. Otherwise a group commits to its own journal.

use std::{collections::BTreeMap, ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_protocol::{
    GroupId, Name,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Actor, Context, Sender};

use crate::{
    disk::Disk,
    extent::{self, Extent, Owner},
    journal::{JournalError, JournalOptions},
    layout::DataDir,
    messages::{JournalEvent, JournalMessage, Room},
    shared::{SharedJournal, Tail},
    subscribers::JournalSubscribers,
    tracked::{Marked, TrackedJournal},
};

/// Delay before retrying a write on a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(500);
/// Maximum bytes that one journal buffers while the disk is full: 64 MiB. The owner's messages are
/// held back meanwhile, so only traffic from other nodes can exceed this. The owner then restarts
/// from its durable state and catches up once there is space.
pub const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Shared records are written twice. A group may share this many bytes for each ms that its own sync would hold up each
/// other group. Its records pile up during a sync, so this also bounds the rate of those writes, on any disk.
const SHARED_BYTES_PER_MS: usize = 400;
/// The bounds of that size. Below the lower one, a commit of its own costs more CPU than its records.
const SHARED_BYTES: RangeInclusive<usize> = 2 * 1024..=256 * 1024;
/// Maximum number of groups in one shared commit. It keeps the commit below the size limit.
const SHARED_GROUPS_MAX: usize = 1024;
/// The target size of the shared journal, in segments. Above it, each commit is followed by moving
/// the oldest tail to its group's own journal. At twice this size, all old tails move at once.
const SHARED_SEGMENTS: u64 = 4;

/// On a node with more groups than this, each journal starts with a small segment, since many
/// groups may be idle.
const FEW_GROUPS: usize = 2;

/// The journal actor's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JournalTimer {
    /// Syncs a group's written block.
    Sync(GroupId),
    /// Retries a group's write that failed on a full disk.
    Again(GroupId),
    /// Checks whether the free space exceeds the reserve again, and whether kept files are still needed.
    Look,
    /// Syncs the shared journal's written block.
    SyncShared,
}

/// The data may grow only while this many segments fit on the disk, beside its checkpoints. If a majority of disks
/// filled up, reads would block too: the leader would be suspected, and no promise could be
/// persisted.
pub const RESERVE_SEGMENTS: u64 = 8;
/// Minimum interval between free space checks, except under heavy writes.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One group's journal, and the records that wait for it.
struct Stream {
    journal: TrackedJournal,
    reply: Sender<JournalEvent>,
    /// The last number appended, and the last one reported durable.
    appended: u64,
    reported: u64,
    hard_state: Bytes,
    /// The records that are appended and not written, and their size.
    waiting: Vec<Marked>,
    waiting_bytes: usize,
    /// The append number that is written but not yet synced, and the journal that has it.
    written: Option<(u64, Owner)>,
    /// Whether the group has committed to its own journal since opening it (SHARED-3).
    has_committed: bool,
    /// Whether records still wait because the disk was full.
    full: bool,
    /// Whether the last report to the watcher was that space is low.
    reported_full: bool,
    /// A trim that is deferred until the waiting records are written.
    trim_below: Option<u64>,
}

impl Stream {
    /// Returns whether the group has appends that can be written now.
    fn is_due(&self) -> bool {
        self.written.is_none() && self.appended != self.reported && !self.full
    }

    fn can_share(&self, bytes_max: usize) -> bool {
        self.is_due() && self.has_committed && self.waiting_bytes <= bytes_max
    }

    /// Notes that the waiting records are written to `owner`'s journal. Returns their count.
    fn on_written(&mut self, owner: Owner) -> usize {
        (self.written, self.waiting_bytes) = (Some((self.appended, owner)), 0);
        std::mem::take(&mut self.waiting).len()
    }

    /// Tells the group that its written records are durable.
    fn on_synced(&mut self, me: Name) {
        let Some((number, _)) = self.written.take() else { return };
        let number = if is_planted(Bug::LaterRecordsReported) { self.appended } else { number };
        if std::mem::replace(&mut self.reported, number) != number {
            self.reply.send(me, JournalEvent::Durable(number));
        }
    }
}

/// Owns a node's journals. Appends that arrive during a write and sync queue in the mailbox and
/// form the next commit. This needs no timer and adds no latency when idle.
pub struct JournalActor {
    disk: Arc<dyn Disk>,
    home: PathBuf,
    dir: Box<dyn Fn(GroupId) -> PathBuf>,
    options: JournalOptions,
    streams: BTreeMap<GroupId, Stream>,
    /// `None` until the first group's journal is opened.
    shared: Option<SharedJournal>,
    subscribers: JournalSubscribers,
    restarted: bool,
    has_failed: bool,
    /// A moving average of the time that a sync takes.
    usual_sync: Duration,
    /// Time of the last free space check. The next field holds the bytes committed by then.
    space_check: Option<Duration>,
    space_check_bytes: u64,
}

/// The reason why the node must stop.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(
        "{0}, reported only at sync time, so the last write may be lost: make room, and start the node again"
    )]
    FullAtSync(JournalError),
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
            shared: None,
            subscribers,
            restarted,
            has_failed: false,
            usual_sync: Duration::ZERO,
            space_check: None,
            space_check_bytes,
        }
    }

    /// Runs a step, and stops the node if it fails. No step runs after a failure: a shared commit
    /// could otherwise acknowledge records whose predecessors were lost in a group's own journal.
    fn attempt(
        &mut self,
        ctx: &mut Context<Self>,
        step: impl FnOnce(&mut Self, &mut Context<Self>) -> Result<(), Failure>,
    ) {
        if !self.has_failed
            && let Err(failure) = step(self, ctx)
        {
            self.has_failed = true;
            ctx.fatal(failure.to_string());
        }
    }

    fn on_message(
        &mut self,
        message: JournalMessage,
        ctx: &mut Context<Self>,
    ) -> Result<(), Failure> {
        match message {
            JournalMessage::Open { group, reply } => self.open(group, reply, ctx)?,
            JournalMessage::Append { group, number, records, hard_state } => {
                self.append(group, number, records, hard_state, ctx);
            }
            JournalMessage::Trim { group, below } => self.trim(group, below, ctx)?,
            JournalMessage::Discard { group, reply } => {
                self.discard(group, ctx)?;
                reply.send(ctx.name(), ());
            }
            JournalMessage::Share => self.subscribers.allow_sharing(),
            JournalMessage::Align => {
                self.subscribers.align();
                self.journals().for_each(TrackedJournal::align);
            }
            JournalMessage::Watch { group, reply } => self.subscribers.watch(group, reply),
            JournalMessage::Look { reply } => {
                // A failed query must not block commits, which detect a full disk themselves.
                if let Ok(bytes) = self.disk.available_bytes(&self.home) {
                    self.subscribers.set_free_bytes(bytes);
                    self.tell_watchers(bytes, ctx);
                }
                reply.send(ctx.name(), ());
            }
        }
        Ok(())
    }

    fn open(
        &mut self,
        group: GroupId,
        reply: Sender<JournalEvent>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Failure> {
        // If the owner has restarted, keep its earlier appends, except records blocked by a full
        // disk, which were never acknowledged.
        self.settle(group, ctx)?;
        self.close(group, ctx);
        let (journal, mut records) = self.open_own(group)?;
        // The log is replayed next, which may need checkpoints.
        if let Ok(bytes) = self.disk.available_bytes(&self.home) {
            self.tell_watchers(bytes, ctx);
        }
        let tail = self.shared.as_ref().and_then(|shared| shared.tail(group));
        records.extend(tail.iter().flat_map(|tail| &tail.records).map(|(bytes, _)| bytes.clone()));
        self.subscribers.add(group, reply.clone());
        reply.send(ctx.name(), JournalEvent::Recovered(records));
        let stream = Stream {
            journal,
            reply,
            appended: 0,
            reported: 0,
            hard_state: tail.map(|tail| tail.preamble.clone()).unwrap_or_default(),
            waiting: vec![],
            waiting_bytes: 0,
            written: None,
            has_committed: false,
            full: false,
            reported_full: false,
            trim_below: None,
        };
        self.streams.insert(group, stream);
        Ok(())
    }

    /// Opens a group's own journal, and the shared one if this is the first.
    fn open_own(&mut self, group: GroupId) -> Result<(TrackedJournal, Vec<Bytes>), JournalError> {
        let (disk, home, options) = (&self.disk, &self.home, self.options);
        let shared = match &mut self.shared {
            Some(shared) => shared,
            unopened => {
                let dir_of = |owner| match owner {
                    Owner::Group(group) => (self.dir)(group),
                    Owner::Shared => DataDir::shared_journal_in(home),
                };
                if options.may_align && !extent::allows_rollback(disk.as_ref(), home, dir_of)? {
                    self.subscribers.align();
                }
                let shared = unopened.insert(SharedJournal::open(disk, home, options)?);
                self.subscribers.count_commits(Owner::Shared, shared.journal.commits());
                for (owner, commits) in extent::discarded(disk.as_ref(), home)? {
                    self.subscribers.count_commits(owner, commits);
                }
                shared
            }
        };
        let (owner, dir) = (Owner::Group(group), (self.dir)(group));
        let (mut journal, records) = TrackedJournal::open(disk, home, owner, &dir, options)?;
        if self.subscribers.is_aligned() {
            journal.align();
            shared.journal.align();
        }
        shared.on_opened(group, &dir, journal.commits())?;
        self.subscribers.count_commits(owner, journal.commits());
        Ok((journal, records))
    }

    fn close(&mut self, group: GroupId, ctx: &mut Context<Self>) {
        ctx.cancel_timer(&JournalTimer::Again(group));
        self.streams.remove(&group);
    }

    fn discard(&mut self, group: GroupId, ctx: &mut Context<Self>) -> Result<(), Failure> {
        self.sync_shared(ctx)?;
        self.close(group, ctx);
        self.subscribers.remove(group);
        let dir = (self.dir)(group);
        // The journal skips the block number that the group's tail refers to, which invalidates the
        // tail (SHARED-1).
        Extent::open(self.disk.clone(), &self.home, Owner::Group(group), &dir)?.discard(&dir)?;
        if let Some(shared) = &mut self.shared {
            shared.release(group);
        }
        Ok(())
    }

    fn append(
        &mut self,
        group: GroupId,
        number: u64,
        records: Vec<Marked>,
        hard_state: Bytes,
        ctx: &mut Context<Self>,
    ) {
        // A missing stream means that the owner has not yet learned of this actor's restart.
        let Some(stream) = self.streams.get_mut(&group) else { return };
        stream.waiting_bytes += records.iter().map(|(record, _)| record.len()).sum::<usize>();
        stream.waiting.extend(records);
        let waiting = stream.waiting_bytes;
        if stream.full && waiting > WAITING_BYTES_MAX {
            tracing::warn!(actor = %ctx.name(), %group, waiting, "the disk is full and too many records wait: dropping them");
            stream.reply.send(ctx.name(), JournalEvent::Lost);
            return self.close(group, ctx);
        }
        stream.appended = number;
        stream.hard_state = hard_state;
        ctx.request_flush();
    }

    /// Begins the next commits. A real disk completes them at once, a simulated one after a delay.
    fn write(&mut self, ctx: &mut Context<Self>) -> Result<(), Failure> {
        let delay = self.disk.sync_delay();
        if self.subscribers.may_share() {
            // Appends accumulate during a simulated sync, as they do during a real one.
            if self.streams.values().any(|stream| stream.written.is_some()) {
                return Ok(());
            }
            if self.write_shared(self.usual_sync.max(delay))? {
                match delay.is_zero() {
                    true => self.sync_shared(ctx)?,
                    false => ctx.set_timer(JournalTimer::SyncShared, delay),
                }
            }
        }
        let due = self.streams.iter().filter(|(_, stream)| stream.is_due());
        for group in due.map(|(group, _)| *group).collect::<Vec<_>>() {
            if self.write_own(group, ctx)? {
                match delay.is_zero() {
                    true => self.sync_own(group, ctx)?,
                    false => ctx.set_timer(JournalTimer::Sync(group), delay),
                }
            }
        }
        Ok(())
    }

    /// Writes the waiting records of some groups as one block. Returns false if that saves neither a sync nor
    /// padding, or the disk is full. Each group then tries its own journal.
    fn write_shared(&mut self, sync_time: Duration) -> Result<bool, Failure> {
        let Some(shared) = &mut self.shared else { return Ok(false) };
        let others = self.streams.values().filter(|own| own.is_due()).skip(1).count();
        let bytes_max = SHARED_BYTES_PER_MS * others * sync_time.as_micros() as usize / 1000;
        let bytes_max = bytes_max.clamp(*SHARED_BYTES.start(), *SHARED_BYTES.end());
        let due = self.streams.iter_mut().filter(|(_, own)| own.can_share(bytes_max));
        let due: Vec<_> = due.take(SHARED_GROUPS_MAX).collect();
        // The shared journal stays small, so the padding of tiny commits does not pile up.
        let is_padded = self.options.may_align && self.subscribers.is_aligned();
        if due.len() < 2 && !(is_padded && due.iter().any(|(_, own)| own.waiting_bytes > 0)) {
            return Ok(false);
        }
        let additions = due.iter().map(|(group, stream)| {
            let (preamble, records) = (stream.hard_state.clone(), stream.waiting.clone());
            (**group, Tail { block: stream.journal.commits() + 1, preamble, records })
        });
        let bytes = match shared.write(additions.collect()) {
            Err(error) if error.is_full() => return Ok(false),
            written => written?,
        };
        let records = due.into_iter().map(|(_, stream)| stream.on_written(Owner::Shared));
        self.subscribers.written(bytes, records.sum());
        Ok(true)
    }

    /// Syncs the shared journal's written block, if there is one.
    fn sync_shared(&mut self, ctx: &mut Context<Self>) -> Result<(), Failure> {
        let Some(shared) = self.shared.as_mut().filter(|shared| shared.is_unsynced()) else {
            return Ok(());
        };
        let begun = ctx.node().uptime();
        let groups = shared.sync().map_err(unsynced)?;
        let took = ctx.node().uptime() - begun;
        self.subscribers.synced(took);
        self.usual_sync = moving_average(self.usual_sync, took);
        self.subscribers.count_commits(Owner::Shared, shared.journal.commits());
        for group in groups {
            if let Some(stream) = self.streams.get_mut(&group) {
                stream.on_synced(ctx.name());
            }
        }
        shared.journal.prepare(begun, took)?;
        self.shrink_shared(ctx)
    }

    /// Keeps the shared journal within [`SHARED_SEGMENTS`].
    fn shrink_shared(&mut self, ctx: &mut Context<Self>) -> Result<(), Failure> {
        let usual = SHARED_SEGMENTS * self.options.segment_bytes;
        let mut bytes_max = usual;
        while let Some(shared) = &mut self.shared {
            shared.trim()?;
            let is_large = shared.journal.bytes_in_use() > bytes_max;
            let Some(group) = shared.oldest().filter(|_| is_large) else { break };
            if !self.move_tail(group, ctx)? {
                break;
            }
            bytes_max = 2 * usual;
        }
        Ok(())
    }

    /// Commits a group's tail to its own journal. Returns false if the disk is full.
    fn move_tail(&mut self, group: GroupId, ctx: &mut Context<Self>) -> Result<bool, Failure> {
        if self.streams.contains_key(&group) {
            self.sync_own(group, ctx)?;
            let has_tail = self.shared.as_ref().is_some_and(|shared| shared.tail(group).is_some());
            return if has_tail { self.commit_own(group, ctx) } else { Ok(true) };
        }
        // The group's replica has not started, and may never start.
        let (mut journal, _) = self.open_own(group)?;
        let Some(shared) = &mut self.shared else { return Ok(true) };
        let Some(tail) = shared.tail(group) else { return Ok(true) };
        journal.begin_short();
        match journal.write(&tail.records, &tail.preamble) {
            Err(error) if error.is_full() => return Ok(false),
            written => self.subscribers.written(written?, 0),
        }
        journal.sync().map_err(unsynced)?;
        shared.release(group);
        Ok(true)
    }

    /// Writes a group's tail and its waiting records to its own journal (SHARED-1). Returns false
    /// if the disk is full.
    fn write_own(&mut self, group: GroupId, ctx: &mut Context<Self>) -> Result<bool, Failure> {
        let are_many = self.streams.len() > FEW_GROUPS;
        let Some(stream) = self.streams.get_mut(&group) else { return Ok(false) };
        if are_many && !stream.has_committed {
            stream.journal.begin_short();
        }
        let tail = self.shared.as_ref().and_then(|shared| shared.tail(group));
        let records = tail.iter().flat_map(|tail| &tail.records).chain(&stream.waiting);
        let bytes = match stream.journal.write(records, &stream.hard_state) {
            // The disk is unchanged, and nothing was acknowledged.
            Err(error) if error.is_full() => {
                if !stream.full {
                    tracing::warn!(actor = %ctx.name(), %group, "{error}");
                }
                (stream.full, stream.reported_full) = (true, true);
                ctx.set_timer(JournalTimer::Again(group), FULL_PAUSE);
                Self::tell(group, &self.subscribers, Room::Full, ctx.name());
                return Ok(false);
            }
            written => written?,
        };
        if std::mem::take(&mut stream.full) {
            tracing::info!(actor = %ctx.name(), %group, "disk space is available again");
            ctx.cancel_timer(&JournalTimer::Again(group));
        }
        stream.has_committed |= bytes > 0;
        self.subscribers.written(bytes, stream.on_written(Owner::Group(group)));
        Ok(true)
    }

    /// Syncs the written block of a group's own journal, if there is one.
    fn sync_own(&mut self, group: GroupId, ctx: &Context<Self>) -> Result<(), Failure> {
        let owner = Owner::Group(group);
        let is_unsynced = |stream: &&mut Stream| stream.written.is_some_and(|(_, to)| to == owner);
        let Some(stream) = self.streams.get_mut(&group).filter(is_unsynced) else { return Ok(()) };
        let begun = ctx.node().uptime();
        stream.journal.sync().map_err(unsynced)?;
        let took = ctx.node().uptime() - begun;
        self.subscribers.synced(took);
        self.usual_sync = moving_average(self.usual_sync, took);
        self.subscribers.count_commits(owner, stream.journal.commits());
        stream.on_synced(ctx.name());
        if let Some(shared) = &mut self.shared {
            shared.release(group);
        }
        if let Some(below) = stream.trim_below.take() {
            stream.journal.begin_trim(below);
        }
        Ok(stream.journal.prepare(begun, took)?)
    }

    /// Writes to a group's own journal, and syncs it. Returns false if the disk is full.
    fn commit_own(&mut self, group: GroupId, ctx: &mut Context<Self>) -> Result<bool, Failure> {
        let is_written = self.write_own(group, ctx)?;
        self.sync_own(group, ctx)?;
        Ok(is_written)
    }

    /// Makes a group's appended records durable immediately. Returns false if the disk is full.
    fn settle(&mut self, group: GroupId, ctx: &mut Context<Self>) -> Result<bool, Failure> {
        self.sync_shared(ctx)?;
        self.sync_own(group, ctx)?;
        match self.streams.get(&group) {
            Some(stream) if stream.appended > stream.reported || stream.full => {
                self.commit_own(group, ctx)
            }
            _ => Ok(true),
        }
    }

    fn trim(&mut self, group: GroupId, below: u64, ctx: &mut Context<Self>) -> Result<(), Failure> {
        // The records that justify the trim must be durable before segments are deleted.
        let is_settled = self.settle(group, ctx)?;
        let Some(stream) = self.streams.get_mut(&group) else { return Ok(()) };
        if is_settled || stream.appended == stream.reported {
            stream.journal.begin_trim(below);
            ctx.request_flush();
        } else {
            stream.trim_below = stream.trim_below.max(Some(below));
        }
        Ok(())
    }

    /// Takes the next step of each trim. The one after it follows the queued messages.
    fn continue_trims(&mut self, ctx: &mut Context<Self>) -> Result<(), Failure> {
        for stream in self.streams.values_mut() {
            if stream.journal.trim_step()? {
                ctx.request_flush();
            }
        }
        Ok(())
    }

    fn journals(&mut self) -> impl Iterator<Item = &mut TrackedJournal> {
        let shared = self.shared.as_mut().map(|shared| &mut shared.journal);
        self.streams.values_mut().map(|stream| &mut stream.journal).chain(shared)
    }

    /// Removes the files that quiet journals keep for reuse.
    fn free_kept(&mut self, ctx: &mut Context<Self>) -> Result<(), Failure> {
        for journal in self.journals().filter(|journal| journal.keeps_files()) {
            if journal.is_quiet(ctx.node().uptime()) {
                journal.free_kept()?;
            } else if !ctx.timer_is_set(&JournalTimer::Look) {
                ctx.set_timer(JournalTimer::Look, SPACE_CHECK_INTERVAL);
            }
        }
        Ok(())
    }

    /// Checks the free space if a check is due, and notifies the watchers.
    fn check_free_space(&mut self, ctx: &mut Context<Self>) -> Result<(), Failure> {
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
        // Kept files go well before writes would be refused.
        let kept_bytes = ctx.node().disk_ledger().kept_bytes().max(reserve);
        if self.journals().any(|journal| journal.keeps_files())
            && self.disk.available_bytes(&self.home).map_err(JournalError::from)? / 2 < kept_bytes
        {
            self.journals().try_for_each(TrackedJournal::free_kept)?;
        }
        // The directory exists only after the first commit.
        if self.streams.values().any(|stream| stream.reported > 0 || stream.reported_full) {
            let free = self.disk.available_bytes(&self.home).map_err(JournalError::from)?;
            self.tell_watchers(free, ctx);
        }
        Ok(())
    }

    fn tell_watchers(&mut self, free_bytes: u64, ctx: &mut Context<Self>) {
        let (now, reserve) = (ctx.node().uptime(), RESERVE_SEGMENTS * self.options.segment_bytes);
        let is_full = ctx.node().disk_ledger().measured(free_bytes, reserve, now);
        for (group, stream) in &mut self.streams {
            let was_full = std::mem::replace(&mut stream.reported_full, is_full || stream.full);
            // This repeats, since the watcher may have restarted.
            if stream.reported_full {
                Self::tell(*group, &self.subscribers, Room::Full, ctx.name());
                ctx.set_timer(JournalTimer::Look, SPACE_CHECK_INTERVAL);
            } else if was_full {
                Self::tell(*group, &self.subscribers, Room::Free, ctx.name());
            }
        }
    }

    fn tell(group: GroupId, subscribers: &JournalSubscribers, room: Room, me: Name) {
        if let Some(watcher) = subscribers.watcher(group) {
            watcher.send(me, room);
        }
    }
}

fn moving_average(average: Duration, next: Duration) -> Duration {
    (average * 15 + next) / 16
}

/// Describes a failed sync. A full disk at write time is retried, but a disk that reports it only at
/// sync time may have lost written data.
fn unsynced(error: JournalError) -> Failure {
    match error.is_full() {
        true => Failure::FullAtSync(error),
        false => error.into(),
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
        self.attempt(ctx, |actor, ctx| actor.on_message(message, ctx));
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.attempt(ctx, |actor, ctx| {
            actor.write(ctx)?;
            actor.continue_trims(ctx)?;
            actor.check_free_space(ctx)?;
            actor.free_kept(ctx)
        });
    }

    fn on_timer(&mut self, due: JournalTimer, ctx: &mut Context<Self>) {
        self.attempt(ctx, |actor, ctx| match due {
            JournalTimer::Sync(group) => actor.sync_own(group, ctx),
            JournalTimer::SyncShared => actor.sync_shared(ctx),
            JournalTimer::Again(group) => actor.settle(group, ctx).map(drop),
            JournalTimer::Look => Ok(()),
        });
        // Appends that arrived during the sync form the next commit.
        self.flush(ctx);
    }
}
