//! The archiver's messages, and the knowledge that nodes share.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_archive::{ArchiveError, BaseName, Setting, Span, Timeline};
use quorate_protocol::{
    Class, GroupId, WireMessage, kinds,
    log::{Chosen, Index},
};
use quorate_rsm::{Archiving, Base, Status as ReplicaStatus};
use quorate_runtime::{Mailbox, Sender};
use serde::{Deserialize, Serialize};

use crate::{
    Decision,
    core::tasks::{Outcome, Task},
    limits::SEEN_WITHIN_MS,
    saved::Version,
};

/// A message to the archiver.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub enum Message {
    /// From another archiver: what it knows.
    Report(Box<Report>),
    /// From another archiver: a decision that this one lacks.
    Decision(Box<Decision>),
    /// From an operator: start the archive with this setting, or stop it.
    #[serde(skip)]
    Decide(Option<Box<Setting>>, Sender<Decided>),
    /// From a replica: the entries that it has applied.
    #[serde(skip)]
    Entries(Vec<Chosen>),
    /// An answer from a replica or a job.
    #[serde(skip)]
    Answer(Local),
}

kinds!(Message { Report, Decision, Decide, Entries, Answer });

/// The answer to an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decided {
    /// A majority of the nodes has saved the decision.
    Done,
    /// The store was so already.
    AlreadySo,
    /// The place cannot be used, and nothing was changed.
    Refused(ArchiveError),
    /// Another start is under way, and nothing was changed.
    Busy,
}

/// An answer to one of the archiver's own requests.
pub struct Local(pub(crate) Answer);

pub(crate) enum Answer {
    Status(Box<ReplicaStatus>),
    Partners(BTreeSet<GroupId>),
    Base(Timeline, Base),
    /// The job with this number has ended.
    Done(Task, u64, Result<Outcome, ArchiveError>),
}

/// Returns the message that makes a replica give its entries to this archiver.
pub fn follow(archiver: &Mailbox<Message>) -> Archiving {
    let archiver = archiver.clone();
    Archiving::Follow(Some(Sender::from_fn(move |from, entries| {
        archiver.send(from, Message::Entries(entries))
    })))
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Report(_) => f.write_str("Report"),
            Message::Decision(decision) => write!(f, "Decision {}", decision.version.0),
            Message::Decide(setting, _) => {
                write!(f, "Decide {}", if setting.is_some() { "start" } else { "stop" })
            }
            Message::Entries(entries) => write!(f, "Entries {}", entries.len()),
            Message::Answer(Local(Answer::Done(task, _, result))) => {
                write!(f, "Answer {task:?} {}", if result.is_ok() { "done" } else { "failed" })
            }
            Message::Answer(_) => f.write_str("Answer"),
        }
    }
}

impl WireMessage for Message {
    fn class(&self) -> Class {
        Class::Request
    }
}

/// What one archiver knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub(crate) version: Version,
    /// Whether that decision and these timelines are on the node's disk.
    pub(crate) is_saved: bool,
    pub(crate) timelines: BTreeSet<Timeline>,
    pub(crate) run: Option<Run>,
    pub(crate) groups: BTreeMap<GroupId, GroupReport>,
    /// Whether the node has opened the archive.
    pub(crate) is_open: bool,
    pub(crate) problem: Option<String>,
    pub(crate) wall_ms: u64,
    /// When the archive was last listed, and what it had then.
    pub(crate) listing: (u64, Vec<Span>),
}

/// What one node has of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupReport {
    pub(crate) has_replica: bool,
    pub(crate) is_leader: bool,
    /// The groups that have keys, if this one leads and is among them.
    pub(crate) partners: BTreeSet<GroupId>,
    /// Whether it has the first entry that the archive lacks.
    pub(crate) has_next: bool,
    /// Whether its replica has passed that entry without keeping it.
    pub(crate) lacks_next: bool,
    pub(crate) writes_log: bool,
    pub(crate) writes_base: bool,
}

/// The timeline that the store writes. Nodes keep it only in memory (ARCHIVER-4).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) timeline: Timeline,
    /// When it began. Its name has an earlier moment if it continues another.
    pub(crate) begun_ms: u64,
    /// The groups that existed when it began. They start from a base, and later groups from their first entry.
    pub(crate) founders: BTreeSet<GroupId>,
    /// ARCHIVER-3.
    pub(crate) is_confirmed: bool,
    pub(crate) progress: BTreeMap<GroupId, Progress>,
    /// When each group was first and last known to exist, or to have entries that the archive lacks.
    pub(crate) seen_ms: BTreeMap<GroupId, (u64, u64)>,
    /// Whether the place has lost a file that its further moments need.
    pub(crate) is_broken: bool,
}

/// How far a group is archived (ARCHIVER-2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The log has no hole after this entry.
    pub(crate) origin: Index,
    /// The first entry that the archive lacks.
    pub(crate) next: Index,
    /// The latest stamp before it.
    pub(crate) stamp_ms: u64,
    /// The cost of the log so far, in bytes.
    pub(crate) log_bytes: u64,
    /// The newest complete base, and the cost of the log when it began.
    pub(crate) base: Option<(BaseName, u64)>,
    /// The stamp of the first complete base.
    pub(crate) oldest_ms: Option<u64>,
    /// The earlier timeline, if the first base is a bridge to the entry after the origin.
    pub(crate) continues: Option<Timeline>,
}

impl Progress {
    pub(crate) fn after(origin: Index) -> Progress {
        Progress { origin, next: origin.next(), ..Progress::default() }
    }

    /// The progress of a group whose entry `index` the timeline `earlier` has.
    pub(crate) fn bridging(earlier: Timeline, index: Index) -> Progress {
        Progress { continues: Some(earlier), ..Progress::after(Index(index.0 - 1)) }
    }

    pub(crate) fn awaits_bridge(&self) -> bool {
        self.continues.is_some() && self.base.is_none()
    }

    /// Of two nodes that begin a group at once, the later origin wins. Nobody may have the entries between them.
    pub(crate) fn merge(&mut self, other: Progress) {
        if other.origin > self.origin {
            *self = other;
        } else if other.origin == self.origin {
            self.next = self.next.max(other.next);
            self.stamp_ms = self.stamp_ms.max(other.stamp_ms);
            self.log_bytes = self.log_bytes.max(other.log_bytes);
            self.base = self.base.max(other.base);
            self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
        }
    }
}

impl Run {
    pub(crate) fn see(&mut self, group: GroupId, stamp_ms: u64) {
        let (first, last) = self.seen_ms.entry(group).or_insert((stamp_ms, stamp_ms));
        (*first, *last) = (stamp_ms.min(*first), stamp_ms.max(*last));
    }

    /// The group had no keys in this timeline before that moment.
    pub(crate) fn since_ms(&self, group: GroupId) -> u64 {
        let seen = self.seen_ms.get(&group).filter(|_| !self.founders.contains(&group));
        seen.map_or(0, |(first, _)| first.saturating_sub(SEEN_WITHIN_MS))
    }

    pub(crate) fn note(&mut self, group: GroupId, progress: Progress) {
        self.progress.entry(group).or_insert(progress).merge(progress);
    }
}
