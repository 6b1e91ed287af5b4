//! The archiver's work that blocks (ARCHIVER-1): which of it runs, and which has failed.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use quorate_archive::{
    Archive, ArchiveError, Directory, Ending, Place, Sealer, Segment, SegmentName, Setting, Span,
    Timeline,
};
use quorate_persistence::{Disk, layout::SPOOL_DIR, remove_leftovers};
use quorate_protocol::{GroupId, decode, encode, log::Index};
use quorate_runtime::{Context, Sender};

use crate::{
    Archiver, Config, Job, Local, Message,
    messages::{Answer, Progress},
    saved::Saved,
};

/// A problem is reported for this long after its task might have been tried again.
const PROBLEM_LASTS: Duration = Duration::from_secs(5);

/// A kind of job. At most one of each runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Save,
    Open,
    Look,
    Log(GroupId),
    Base,
    Expire,
    Spool,
    Claim,
}

impl Task {
    /// The pause after a failure.
    fn pause(self) -> Duration {
        match self {
            Task::Claim => Duration::ZERO,
            Task::Expire => Duration::from_secs(10),
            _ => Duration::from_millis(900),
        }
    }
}

/// What a job has achieved.
pub(crate) enum Outcome {
    Saved(Box<Saved>),
    Claimed(Box<(Setting, String, Archive)>),
    Opened(Box<Archive>),
    Looked(Option<Look>),
    /// A segment is archived, with this many bytes of files.
    Logged(Progress, u64),
    /// A file of the spool is unreadable.
    Unreadable(SegmentName),
    /// The earlier timeline has another entry at this index than this node.
    Diverged(Index),
    /// A file of this size is archived, and its base may be complete.
    Part(u64, bool),
    /// These moments are left, and this timeline has lost this file.
    Expired(Vec<Span>, Option<(Timeline, String)>),
    /// The spool has a new file of this size, if it had room.
    Spooled(Option<(GroupId, SegmentName, u64)>),
}

/// What an archive has before a timeline begins.
pub(crate) struct Look {
    pub(crate) newest: Timeline,
    /// The last entry of each group in that timeline.
    pub(crate) heads: BTreeMap<GroupId, Index>,
    pub(crate) latest_ms: u64,
    /// What the new timeline might continue.
    pub(crate) ending: Option<Ending>,
}

/// Durations are uptimes of the node.
pub(crate) struct Jobs {
    runner: Sender<Job>,
    /// Each job's random number and start. A job that is not listed has become pointless, and its outcome is ignored.
    running: BTreeMap<Task, (u64, Duration)>,
    /// The last error of each task that has not succeeded since, and when the task may run again.
    failed: BTreeMap<Task, (ArchiveError, Duration)>,
}

impl Jobs {
    pub(crate) fn new(runner: Sender<Job>) -> Jobs {
        Jobs { runner, running: BTreeMap::new(), failed: BTreeMap::new() }
    }

    pub(crate) fn may_start(&self, task: Task, now: Duration) -> bool {
        !self.running.contains_key(&task)
            && self.failed.get(&task).is_none_or(|(_, again)| now >= *again)
    }

    /// When the task's job began, if one runs and the one before it did not fail.
    pub(crate) fn runs_well_since(&self, task: Task) -> Option<Duration> {
        self.running
            .get(&task)
            .filter(|_| !self.failed.contains_key(&task))
            .map(|(_, since)| *since)
    }

    pub(crate) fn start(
        &mut self,
        task: Task,
        ctx: &mut Context<Archiver>,
        work: impl FnOnce() -> Result<Outcome, ArchiveError> + Send + 'static,
    ) {
        let (number, me, mailbox) = (ctx.rng().number(), ctx.name(), ctx.mailbox().clone());
        self.running.insert(task, (number, ctx.uptime()));
        let job = move || {
            let result =
                catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(ArchiveError::Unsealable));
            mailbox.send(me, Message::Answer(Local(Answer::Done(task, number, result))));
        };
        self.runner.send(me, Box::new(job));
    }

    /// Drops something large on another thread.
    pub(crate) fn discard(&self, garbage: impl Send + 'static, ctx: &Context<Archiver>) {
        self.runner.send(ctx.name(), Box::new(move || drop(garbage)));
    }

    /// Notes the end of a job. Returns whether its outcome counts.
    pub(crate) fn end(&mut self, task: Task, number: u64) -> bool {
        let counts = self.running.get(&task).is_some_and(|(running, _)| *running == number);
        counts && self.running.remove(&task).is_some()
    }

    pub(crate) fn succeed(&mut self, task: Task) {
        if self.failed.remove(&task).is_some() && self.failed.is_empty() {
            tracing::info!("the archive works again");
        }
    }

    pub(crate) fn fail(&mut self, task: Task, error: ArchiveError, now: Duration) {
        if self.problem(now).is_none() {
            tracing::warn!(%error, "the archive fails, and is tried again");
        }
        self.failed.insert(task, (error, now + task.pause()));
    }

    /// Forgets the jobs and failures of these tasks.
    pub(crate) fn abandon(&mut self, is_chosen: impl Fn(Task) -> bool) {
        self.running.retain(|task, _| !is_chosen(*task));
        self.failed.retain(|task, _| !is_chosen(*task));
    }

    pub(crate) fn problem(&self, now: Duration) -> Option<&ArchiveError> {
        let lasts = |(task, (_, again)): &(&Task, &(_, Duration))| {
            self.running.contains_key(task) || now < *again + PROBLEM_LASTS
        };
        self.failed.iter().find(lasts).map(|(_, (error, _))| error)
    }
}

/// The segments on the node's own disk. They are compressed, and never encrypted.
#[derive(Clone)]
pub(crate) struct Spool {
    disk: Arc<dyn Disk>,
    data: PathBuf,
    place: Directory,
}

fn file_name(group: GroupId, name: SegmentName) -> String {
    format!("{group}.{name}")
}

impl Spool {
    pub(crate) fn new(config: &Config) -> Spool {
        let place = Directory::new(config.disk.clone(), &config.dir.join(SPOOL_DIR));
        Spool { disk: config.disk.clone(), data: config.dir.clone(), place }
    }

    /// Lists the files that an earlier process has left, with their sizes. Other nodes have what it cannot read.
    pub(crate) fn recover(&self) -> Vec<(GroupId, SegmentName, u64)> {
        let dir = self.data.join(SPOOL_DIR);
        let _ = remove_leftovers(self.disk.as_ref(), &dir);
        let describe = |file: String| {
            let (group, name) = file.strip_prefix('g')?.split_once('.')?;
            let bytes =
                self.disk.open_existing(&dir.join(&file)).and_then(|file| file.len()).ok()?;
            Some((GroupId(group.parse().ok()?), SegmentName::of(name)?, bytes))
        };
        self.place.list("", "", None).into_iter().flatten().filter_map(describe).collect()
    }

    /// Writes a segment, and returns its size. Returns `None` if the spool, which has `used` bytes, may not grow that much.
    pub(crate) fn write(
        &self,
        (group, segment): (GroupId, &Segment),
        (used, bytes_max): (u64, u64),
    ) -> Result<Option<u64>, ArchiveError> {
        let allowed = bytes_max.min(self.disk.available_bytes(&self.data)? / 4);
        if used >= allowed {
            return Ok(None);
        }
        let name = file_name(group, segment.name());
        let file = Sealer::default().seal(&name, &encode(segment))?;
        self.place.put(&name, &file).map(|()| Some(file.len() as u64))
    }

    /// Joins files that continue each other. The error is the one that is unreadable.
    pub(crate) fn read(
        &self,
        group: GroupId,
        names: &[SegmentName],
    ) -> Result<Segment, SegmentName> {
        let mut joined = Segment::default();
        joined.first = names.first().map_or(Index(0), |name| name.first);
        for name in names {
            let path = file_name(group, *name);
            let content = self
                .place
                .get(&path)
                .ok()
                .flatten()
                .and_then(|it| Sealer::default().open(&path, it).ok());
            joined
                .entries
                .extend(content.and_then(|it| decode::<Segment>(&it).ok()).ok_or(*name)?.entries);
        }
        Ok(joined)
    }

    pub(crate) fn remove(&self, group: GroupId, name: SegmentName) -> Result<(), ArchiveError> {
        self.place.remove(&file_name(group, name))
    }
}
