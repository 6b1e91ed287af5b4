//! What an archive has, as the names of its files tell.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{GroupId, log::Index};
use serde::{Deserialize, Serialize};

use crate::{
    Archive, ArchiveError, BaseName, Mention, SegmentName, Timeline,
    names::{BASES, LOG, TIMELINES, group_of, sortable},
    replay::stitch,
};

/// The moments that one timeline can restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Span {
    /// The timeline.
    pub timeline: Timeline,
    /// Its oldest moment.
    pub oldest_ms: u64,
    /// Its newest moment.
    pub newest_ms: u64,
}

impl Span {
    /// Creates a span from its fields.
    pub fn new(timeline: Timeline, oldest_ms: u64, newest_ms: u64) -> Span {
        Span { timeline, oldest_ms, newest_ms }
    }
}

/// The bases of a group, and the end of its log.
#[derive(Debug)]
pub(crate) struct Chain {
    /// The bases that the log continues without a hole, sorted.
    pub(crate) bases: Vec<BaseName>,
    /// The segment that reaches furthest.
    pub(crate) head: Option<SegmentName>,
    /// The latest stamp in the log.
    pub(crate) end_ms: u64,
    /// The group is archived for all moments before this one. It is earlier than the end if a segment is lost.
    whole_ms: u64,
}

impl Chain {
    /// Whether its last entry can be replayed.
    pub(crate) fn is_whole(&self) -> bool {
        !self.bases.is_empty() && self.whole_ms == self.end_ms
    }
}

/// The groups of one timeline.
#[derive(Debug)]
pub(crate) struct Catalog {
    pub(crate) timeline: Timeline,
    /// Earlier moments have expired.
    pub(crate) kept_ms: u64,
    pub(crate) chains: BTreeMap<GroupId, Chain>,
}

impl Catalog {
    pub(crate) fn end_ms(&self) -> u64 {
        self.chains.values().map(|chain| chain.end_ms).max().unwrap_or(0)
    }
}

impl Archive {
    /// Lists the timelines, oldest first.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn timelines(&self) -> Result<Vec<Timeline>, ArchiveError> {
        let names =
            [self.place.list("", "", None)?, self.place.list(TIMELINES, "", None)?].concat();
        Ok(BTreeSet::from_iter(names.iter().filter_map(|name| name.parse().ok()))
            .into_iter()
            .collect())
    }

    /// Lists a group's segments that have entries after `index`, by their first entries.
    pub(crate) fn segments_after(
        &self,
        (timeline, group): (Timeline, GroupId),
        index: Index,
    ) -> Result<Vec<SegmentName>, ArchiveError> {
        let names = self.place.list(&timeline.dir(group, LOG), &sortable(index.next()), None)?;
        let mut names = Vec::from_iter(names.iter().filter_map(|name| SegmentName::of(name)));
        names.sort_unstable();
        Ok(names)
    }

    /// Lists a group's bases that its log continues without a hole, sorted.
    pub(crate) fn bases(
        &self,
        (timeline, group): (Timeline, GroupId),
    ) -> Result<Vec<BaseName>, ArchiveError> {
        let names = self.place.list(&timeline.dir(group, BASES), "", None)?;
        let mut bases = Vec::from_iter(names.iter().filter_map(|name| BaseName::of(name)));
        bases.drain(..bases.iter().rposition(|base| base.is_first).unwrap_or(0));
        Ok(bases)
    }

    pub(crate) fn catalog(&self, timeline: Timeline) -> Result<Catalog, ArchiveError> {
        let kept = self.place.list(&timeline.kept_dir(), "", None)?;
        let kept_ms = kept.iter().filter_map(|name| name.parse().ok()).max().unwrap_or(0);
        let mut chains = BTreeMap::new();
        for group in
            self.place.list(&timeline.to_string(), "", None)?.iter().filter_map(|it| group_of(it))
        {
            let bases = self.bases((timeline, group))?;
            // A base may be ahead of the log.
            let (mut segments, mut start) = (vec![], (Index(0), 0));
            for base in bases.iter().rev().map(|base| (base.index, base.stamp_ms)).chain([start]) {
                (segments, start) = (self.segments_after((timeline, group), base.0)?, base);
                if !segments.is_empty() {
                    break;
                }
            }
            let head = segments.iter().copied().max_by_key(|segment| segment.last);
            let end_ms = segments.iter().map(|segment| segment.stamp_ms).max().unwrap_or(0);
            let whole_ms = match stitch(&segments, start.0.next()) {
                (_, None) => end_ms,
                (whole, Some(_)) => whole.iter().map(|it| it.stamp_ms).fold(start.1, u64::max),
            };
            if head.is_some() || !bases.is_empty() {
                chains.insert(group, Chain { bases, head, end_ms, whole_ms });
            }
        }
        Ok(Catalog { timeline, kept_ms, chains })
    }

    /// The groups that the store had when a timeline got its last segments.
    pub(crate) fn last_groups(&self, catalog: &Catalog) -> Result<Vec<Mention>, ArchiveError> {
        let named_by = |group: GroupId| {
            let head = catalog.chains.get(&group).and_then(|chain| chain.head);
            match head.map(|head| self.segment((catalog.timeline, group), head)) {
                Some(Ok(segment)) => Ok(segment.groups),
                // Damage to the newest file must not hide the earlier moments.
                Some(Err(ArchiveError::File(..))) => Ok(vec![Mention::new(group, 0, None)]),
                Some(Err(error)) => Err(error),
                None => Ok(vec![]),
            }
        };
        let latest = catalog.chains.iter().max_by_key(|(_, chain)| chain.end_ms);
        let mut all = latest.map(|(group, _)| named_by(*group)).transpose()?.unwrap_or_default();
        // Only the group that gives a new one its first shard is sure to know of it.
        for Mention { group, .. } in all.clone() {
            all.extend(named_by(group)?);
        }
        Ok(all)
    }

    pub(crate) fn span(&self, catalog: &Catalog) -> Result<Option<Span>, ArchiveError> {
        let firsts = catalog.chains.values().filter_map(|chain| chain.bases.first());
        let oldest_ms = firsts
            .map(|base| base.stamp_ms)
            .fold(catalog.kept_ms.max(catalog.timeline.since_ms), u64::max);
        let end_of = |Mention { group, since_ms, .. }| {
            let chain = catalog.chains.get(&group).filter(|chain| !chain.bases.is_empty());
            chain.map_or(since_ms, |chain| chain.whole_ms.max(since_ms))
        };
        let end_ms = self.last_groups(catalog)?.into_iter().map(end_of).min();
        Ok(end_ms
            .filter(|end_ms| *end_ms > oldest_ms)
            .map(|end_ms| Span::new(catalog.timeline, oldest_ms, end_ms - 1)))
    }

    /// Lists the moments that can be restored, oldest first. It reads little more than names, so it finds no damage.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn spans(&self) -> Result<Vec<Span>, ArchiveError> {
        let span = |timeline| self.catalog(timeline).and_then(|it| self.span(&it)).transpose();
        self.timelines()?.into_iter().filter_map(span).collect()
    }

    /// Returns each group's last entry in a timeline, and the latest stamp of all.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn heads(
        &self,
        timeline: Timeline,
    ) -> Result<(BTreeMap<GroupId, Index>, u64), ArchiveError> {
        let catalog = self.catalog(timeline)?;
        let heads =
            catalog.chains.iter().filter_map(|(group, chain)| Some((*group, chain.head?.last)));
        Ok((heads.collect(), catalog.end_ms()))
    }
}
