//! The names of an archive's files. Their numbers have a fixed width, so they sort as their indexes do.

use std::{fmt, str::FromStr};

use derive_more::Display;
use quorate_protocol::{GroupId, log::Index};
use serde::{Deserialize, Serialize};

/// One uninterrupted life of a store (ARCHIVE-3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[non_exhaustive]
#[display("{since_ms:013}-{id:010}")]
pub struct Timeline {
    /// When it began, or the first moment that the timeline which it continues lacks.
    pub since_ms: u64,
    /// A random number.
    pub id: u32,
}

impl Timeline {
    /// Creates a timeline from its fields.
    pub fn new(since_ms: u64, id: u32) -> Timeline {
        Timeline { since_ms, id }
    }

    pub(crate) fn dir(self, group: GroupId, kind: &str) -> String {
        format!("{self}/{group}/{kind}")
    }

    /// The file that says that it has a base.
    pub(crate) fn witness(self) -> String {
        format!("{TIMELINES}/{self}")
    }

    pub(crate) fn kept_dir(self) -> String {
        format!("{self}/kept")
    }
}

impl FromStr for Timeline {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Timeline, Self::Err> {
        let read = |[since_ms, id]: [u64; 2]| Some(Timeline { since_ms, id: id.try_into().ok()? });
        parse(name, read).ok_or("not a timeline; `quorate archive status PLACE` lists them")
    }
}

pub(crate) const TIMELINES: &str = "timelines";
pub(crate) const LOG: &str = "log";
pub(crate) const BASES: &str = "bases";
pub(crate) const PARTS: &str = "parts";

/// The name of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
#[non_exhaustive]
#[display("{}-{}-{stamp_ms:013}", sortable(self.last), sortable(self.first))]
pub struct SegmentName {
    /// Its first entry.
    pub first: Index,
    /// Its last entry.
    pub last: Index,
    /// The latest stamp in it.
    pub stamp_ms: u64,
}

impl SegmentName {
    /// Reads a name; `None` if it is not that of a segment.
    pub fn of(name: &str) -> Option<SegmentName> {
        parse(name, |[last, first, stamp_ms]| {
            let name = SegmentName { first: Index(first), last: Index(last), stamp_ms };
            (1..=last).contains(&first).then_some(name)
        })
    }
}

/// The name of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[non_exhaustive]
#[display("{}-{stamp_ms:013}-{id:010}-{}", sortable(self.index), u8::from(self.is_first))]
pub struct BaseName {
    /// The last entry in it. The base of index 0 is a group that has no shards yet.
    pub index: Index,
    /// The first moment that it serves. No entry in it has a later stamp, unless it is a bridge (ARCHIVE-5).
    pub stamp_ms: u64,
    /// A random number, since two nodes may write a base of one index.
    pub id: u32,
    /// Whether its writer knew of no earlier base. The log before it may then have holes.
    pub is_first: bool,
}

impl BaseName {
    /// Creates a name from its fields.
    pub fn new(index: Index, stamp_ms: u64, id: u32, is_first: bool) -> BaseName {
        BaseName { index, stamp_ms, id, is_first }
    }

    pub(crate) fn of(name: &str) -> Option<BaseName> {
        parse(name, |[index, stamp_ms, id, is_first]| {
            Some(BaseName::new(Index(index), stamp_ms, id.try_into().ok()?, is_first == 1))
        })
    }

    pub(crate) fn part(self, number: u64) -> String {
        format!("{}-{:010}-{number:06}", sortable(self.index), self.id)
    }
}

/// The start of the names that belong to an index.
pub(crate) fn sortable(index: Index) -> String {
    format!("{:016}", index.0)
}

pub(crate) fn group_of(name: &str) -> Option<GroupId> {
    let group = GroupId(name.strip_prefix('g')?.parse().ok()?);
    (group.to_string() == name).then_some(group)
}

/// Reads numbers between dashes. Only the spelling that this module writes is valid.
fn parse<T: fmt::Display, const N: usize>(
    name: &str,
    read: impl FnOnce([u64; N]) -> Option<T>,
) -> Option<T> {
    let number = |text: &str| text.parse().ok().filter(|number| *number < u64::MAX / 2);
    let numbers: Vec<u64> = name.split('-').map(number).collect::<Option<_>>()?;
    read(numbers.try_into().ok()?).filter(|read| read.to_string() == name)
}
