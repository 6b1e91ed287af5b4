//! The runtime and storage threads that all replicas of a node share.
//!
//! ```text
//!   journal thread   one write and one sync for all queued records
//!   files thread     checkpoints and pins, which may be slow
//!   fetcher thread   cold values, if the node keeps values on disk
//!   scanner thread   long reads of cold values
//! ```

use std::{
    io,
    panic::resume_unwind,
    sync::mpsc,
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use actix_rt::Arbiter;
use quorate_persistence::{
    ColdTier, Damage, DataDir, FilesActor, FilesMessage, JournalActor, JournalMessage,
    JournalOptions, JournalSubscribers, SAVE_PAUSE, SCRUB_PAUSE, STEP_BYTES, Scrub,
    disk::PHYSICAL_SECTOR_BYTES,
};
use quorate_protocol::{GroupId, Name, Role};
use quorate_runtime::{Fatal, Limits, Mailbox, Node, PendingActor, Sender};

use crate::{
    error::NodeError,
    host::{
        cold::{self, is_under_pressure},
        resources::{Resources, random},
    },
};

/// The size of a journal segment. Creating one stalls commits for a few milliseconds.
const SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
/// A segment has room for this many of the smallest blocks, however small the log limit is.
const SEGMENT_BLOCKS_MIN: u64 = 8;
/// The smallest block of a journal that does not align them.
const PACKED_BLOCK_BYTES: u64 = 64;
/// The `nice` increment of the threads for files and for the debug endpoints.
#[cfg(target_os = "linux")]
const BACKGROUND_NICE: i32 = 5;
/// Shorter segments are not filled with zeros.
const ZERO_FILL_BYTES: u64 = 64 * 1024;

pub(crate) fn wall_us() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "the one place that reads the machine's clock")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

pub(crate) fn wall_ms() -> u64 {
    wall_us() / 1000
}

/// The runtime of a node, its journal and its files.
pub(crate) struct Host {
    pub(crate) node: Node,
    pub(crate) journal: Mailbox<JournalMessage>,
    pub(crate) files: Mailbox<FilesMessage>,
    pub(crate) subscribers: JournalSubscribers,
    pub(crate) cold: Option<ColdTier>,
    threads: Vec<Arbiter>,
}

impl Host {
    /// Starts the threads. A fatal error calls `on_fatal` on the failing actor's thread.
    pub(crate) fn start(
        resources: &Resources,
        on_fatal: impl Fn(Fatal) + Send + Sync + 'static,
    ) -> Result<Host, NodeError> {
        let limits = Limits::default();
        let node = Node::new(resources.me.node, wall_ms(), random()?, limits, on_fatal, None)
            .with_clock(wall_ms);
        let subscribers = JournalSubscribers::default();
        let (journal_thread, journal) = journal(resources, &node, subscribers.clone())?;
        let cold =
            cold::budget(&resources.config).map(|budget| cold_tier(resources, &node, budget));
        let (cold_threads, cold) = cold.transpose()?.unzip();
        let (files_thread, files) = files(resources, &node, subscribers.clone(), cold.clone())?;
        let threads = [journal_thread, files_thread]
            .into_iter()
            .chain(cold_threads.into_iter().flatten())
            .collect();
        Ok(Host { node, journal, files, subscribers, cold, threads })
    }

    /// Stops the threads and waits until they no longer access the directory.
    pub(crate) fn stop(self) {
        self.threads.iter().for_each(|thread| _ = thread.stop());
        // A thread that panicked has stopped too.
        self.threads.into_iter().for_each(|thread| _ = thread.join());
    }
}

/// Stops a thread when it is dropped, so that an embedded node leaves no actor or port behind.
pub(crate) struct OwnedThread(pub(crate) Option<Arbiter>);

impl Drop for OwnedThread {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            thread.stop();
            // A thread that panicked has stopped too.
            let _ = thread.join();
        }
    }
}

/// Runs `make` on a new thread, and returns what it creates.
pub(crate) fn on_thread<T: Send + 'static>(
    make: impl FnOnce() -> T + Send + 'static,
) -> Result<(Arbiter, T), NodeError> {
    let (made, mailbox) = mpsc::channel();
    let thread = Arbiter::new();
    let begun = thread.spawn_fn(move || {
        // The receiver is gone only if the node has stopped.
        let _ = made.send(make());
    });
    let mailbox = mailbox.recv().ok().filter(|_| begun);
    Ok((thread, mailbox.ok_or(NodeError::NoThread)?))
}

fn journal(
    resources: &Resources,
    node: &Node,
    subscribers: JournalSubscribers,
) -> Result<(Arbiter, Mailbox<JournalMessage>), NodeError> {
    let (disk, node) = (resources.disk.clone(), node.clone());
    let seed = random()?;
    let log_bytes_max = resources.config.log_bytes_max;
    // A log that is smaller than a physical sector cannot give one to each commit.
    let may_align = log_bytes_max >= PHYSICAL_SECTOR_BYTES
        && resources.config.feature_level_max.is_none_or(|it| it.rules().aligns_journals());
    let block_bytes = if may_align { PHYSICAL_SECTOR_BYTES } else { PACKED_BLOCK_BYTES };
    let segment_bytes = (log_bytes_max / 4).clamp(SEGMENT_BLOCKS_MIN * block_bytes, SEGMENT_BYTES);
    // Zero-filling makes syncs cheaper but uses disk space.
    let zero_fill = segment_bytes >= ZERO_FILL_BYTES;
    let options = JournalOptions { segment_bytes, zero_fill, may_align, seed };
    let dir = resources.config.dir.clone();
    on_thread(move || {
        let pending =
            PendingActor::<JournalActor>::new(&node, Name::of_node(node.id(), Role::Journal));
        let mailbox = pending.mailbox();
        let mut restarted = false;
        pending.spawn(move |_| {
            let again = std::mem::replace(&mut restarted, true);
            let (home, dir) = (dir.clone(), dir.clone());
            let dir_of = move |group: GroupId| DataDir::journal_in(&dir, group.0);
            JournalActor::new(disk.clone(), home, dir_of, options, subscribers.clone(), again)
        });
        mailbox
    })
}

/// Lowers this thread's priority. Under CPU contention it gets a third of the share of the threads
/// that serve clients.
pub(crate) fn give_way() {
    // On other systems the call would affect the whole process.
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{getpriority_process, setpriority_process};
        let nice = getpriority_process(None).map_or(0, |nice| nice + BACKGROUND_NICE);
        // The priority is best effort.
        let _ = setpriority_process(None, nice.min(19));
    }
}

/// Runs `start` at a lower priority, which the threads that it spawns inherit.
pub(crate) fn giving_way<T: Send>(start: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let creator = thread::Builder::new().spawn_scoped(scope, || {
            give_way();
            start()
        })?;
        creator.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn cold_tier(
    resources: &Resources,
    node: &Node,
    (data_bytes, log_bytes): (u64, u64),
) -> Result<([Arbiter; 2], ColdTier), NodeError> {
    let (disk, node, dir) = (resources.disk.clone(), node.clone(), resources.config.dir.clone());
    let (fetcher, tier) =
        on_thread(move || ColdTier::spawn(&node, disk, &dir, data_bytes, log_bytes).0)?;
    tier.watch_pressure(is_under_pressure);
    let own = tier.clone();
    let (scanner, _) = on_thread(move || own.spawn_scanner())?;
    Ok(([fetcher, scanner], tier))
}

fn files(
    resources: &Resources,
    node: &Node,
    journal: JournalSubscribers,
    cold: Option<ColdTier>,
) -> Result<(Arbiter, Mailbox<FilesMessage>), NodeError> {
    let (disk, node, dir) = (resources.disk.clone(), node.clone(), resources.config.dir.clone());
    on_thread(move || {
        // With values on disk, writes wait for checkpoints.
        if cold.is_none() {
            give_way();
        }
        let pending = PendingActor::<FilesActor>::new(&node, Name::of_node(node.id(), Role::Files));
        let mailbox = pending.mailbox();
        let report = Sender::from_fn(move |from, damage: Damage| {
            node.fatal(from, format!("{damage}. Keep the directory for inspection"));
        });
        pending.spawn(move |_| {
            let scrub = Scrub::new(&dir, SCRUB_PAUSE, report.clone());
            FilesActor::new(disk.clone(), STEP_BYTES, SAVE_PAUSE)
                .beside(journal.clone())
                .scrubbing(scrub)
                .keeping(cold.clone())
        });
        mailbox
    })
}
