//! The work that blocks, as plain data (ARCHIVER-1): which of it runs, and which has failed.

use std::{collections::BTreeMap, time::Duration};

use quorate_archive::{
    Archive, ArchiveError, Ending, Location, Mention, SegmentName, Setting, Span, Timeline,
};
use quorate_protocol::{
    GroupId,
    log::{Chosen, Index},
};

use crate::{
    jobs::Upload,
    limits::PROBLEM_LASTS,
    messages::{Progress, Run},
    saved::Saved,
    tail::Source,
};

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

/// What a job is to do.
pub(crate) enum Work {
    Save(Saved),
    /// Opens or begins an archive for this owner, who gets a name if it is empty.
    Claim(Setting, String),
    /// Opens the archive with this id.
    Open(Setting, String),
    Look {
        archive: Archive,
        has_restarted: bool,
    },
    /// Writes a group's next segment, which names these groups.
    Log(Target, (Timeline, GroupId), Progress, Source, Vec<Mention>),
    /// Writes the next file of a base.
    Base(Target, Upload),
    /// Lets moments expire if there is a `run`, and looks for lost files of the timeline `whole`.
    Expire {
        archive: Archive,
        horizon_ms: u64,
        run: Option<Run>,
        whole: Option<Timeline>,
    },
    /// Removes files from the spool, which has this many bytes, and adds one with these entries.
    Spool(Vec<(GroupId, SegmentName)>, u64, Option<(GroupId, Vec<Chosen>)>),
}

/// An archive to write, its location, and the bytes that it must leave free on the node's own disk.
pub(crate) struct Target(pub(crate) Archive, pub(crate) Location, pub(crate) u64);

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
#[derive(Default)]
pub(super) struct Jobs {
    /// Each job's random number and start. A job that is not listed has become pointless, and its outcome is ignored.
    running: BTreeMap<Task, (u64, Duration)>,
    /// The last error of each task that has not succeeded since, and when the task may run again.
    failed: BTreeMap<Task, (ArchiveError, Duration)>,
}

impl Jobs {
    pub(super) fn may_start(&self, task: Task, now: Duration) -> bool {
        !self.running.contains_key(&task)
            && self.failed.get(&task).is_none_or(|(_, again)| now >= *again)
    }

    /// When the task's job began, if one runs and the one before it did not fail.
    pub(super) fn runs_well_since(&self, task: Task) -> Option<Duration> {
        self.running
            .get(&task)
            .filter(|_| !self.failed.contains_key(&task))
            .map(|(_, since)| *since)
    }

    pub(super) fn start(&mut self, task: Task, number: u64, now: Duration) {
        self.running.insert(task, (number, now));
    }

    /// Notes the end of a job. Returns whether its outcome counts.
    pub(super) fn end(&mut self, task: Task, number: u64) -> bool {
        let counts = self.running.get(&task).is_some_and(|(running, _)| *running == number);
        counts && self.running.remove(&task).is_some()
    }

    pub(super) fn succeed(&mut self, task: Task) {
        if self.failed.remove(&task).is_some() && self.failed.is_empty() {
            tracing::info!("the archive works again");
        }
    }

    pub(super) fn fail(&mut self, task: Task, error: ArchiveError, now: Duration) {
        if self.problem(now).is_none() {
            tracing::warn!(%error, "the archive fails, and is tried again");
        }
        self.failed.insert(task, (error, now + task.pause()));
    }

    /// Forgets the jobs and failures of these tasks.
    pub(super) fn abandon(&mut self, is_chosen: impl Fn(Task) -> bool) {
        self.running.retain(|task, _| !is_chosen(*task));
        self.failed.retain(|task, _| !is_chosen(*task));
    }

    pub(super) fn problem(&self, now: Duration) -> Option<&ArchiveError> {
        let lasts = |(task, (_, again)): &(&Task, &(_, Duration))| {
            self.running.contains_key(task) || now < *again + PROBLEM_LASTS
        };
        self.failed.iter().find(lasts).map(|(_, (error, _))| error)
    }
}
