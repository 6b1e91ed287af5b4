//! Rebuilds the store as it was at one moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use quorate_kvserver::{
    Machine,
    backup::{Heading, Rescue},
};
use quorate_protocol::{
    GroupId,
    log::Index,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    Archive, ArchiveError, Span, Timeline,
    catalog::Catalog,
    replay::{ANY_INDEX, Cursor},
};

/// The state of a store at one moment.
pub struct Moment {
    at_ms: u64,
    end_ms: u64,
    heading: Heading,
    machines: BTreeMap<GroupId, Machine>,
    /// Each group's last entry, and its stamp.
    last: BTreeMap<GroupId, (Index, u64)>,
}

impl Moment {
    /// The moment, in Unix milliseconds.
    pub fn at_ms(&self) -> u64 {
        self.at_ms
    }

    /// The latest stamp of any group in the moment's timeline.
    pub fn end_ms(&self) -> u64 {
        self.end_ms
    }

    /// Returns the state as a backup that was taken at the moment.
    ///
    /// # Errors
    /// The state cannot be encoded.
    pub fn backup(&self) -> io::Result<Rescue> {
        let capture = |(group, machine): (&GroupId, &Machine)| {
            let (index, stamp_ms) = self.last[group];
            (group.0, machine.capture_later(index, self.at_ms.saturating_sub(stamp_ms)))
        };
        Rescue::of(self.machines.iter().map(capture), &self.heading)
    }
}

impl Archive {
    /// Replays the archive up to a moment, or else up to its newest one. `timeline` chooses if several have the moment.
    /// `on_bytes` gets the size of each piece that is replayed. Without a pager, the whole store is then in memory.
    ///
    /// # Errors
    /// The archive lacks the moment, or a file that it needs is missing or damaged.
    pub fn restore(
        &self,
        at_ms: Option<u64>,
        timeline: Option<Timeline>,
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Moment, ArchiveError> {
        let spans = self.spans()?;
        let is_chosen = |span: &&Span| timeline.is_none_or(|timeline| timeline == span.timeline);
        let lacking = |timeline: Option<Timeline>| {
            let lost = timeline.map(|timeline| self.lost(timeline)).transpose()?;
            lost.into_iter()
                .flatten()
                .next()
                .map_or(Ok(()), |(name, damage)| Err(ArchiveError::File(name, damage)))
        };
        let Some(moment_ms) = at_ms else {
            // An earlier moment must never pass for the newest one.
            let last = timeline.map_or_else(|| self.last_timeline(u64::MAX), |it| Ok(Some(it)))?;
            lacking(last)?;
            return match spans.iter().find(|span| Some(span.timeline) == last) {
                Some(span) => self.replay_newest(*span, on_bytes),
                None if spans.is_empty() || timeline.is_some() => {
                    Err(ArchiveError::NoMoment(spans))
                }
                None => Err(ArchiveError::Unfinished(spans)),
            };
        };
        let has_it = |span: &&Span| (span.oldest_ms..=span.newest_ms).contains(&moment_ms);
        match Vec::from_iter(spans.iter().filter(is_chosen).filter(has_it))[..] {
            [] => lacking(self.last_timeline(moment_ms)?).and(Err(ArchiveError::NoMoment(spans))),
            [span] => self.replay(span.timeline, moment_ms, on_bytes),
            ref several => {
                Err(ArchiveError::Ambiguous(several.iter().map(|span| span.timeline).collect()))
            }
        }
    }

    /// Replays each group of the last timeline as far as it is archived. The store may never have had that state.
    ///
    /// # Errors
    /// A group has no base, or a file is missing or damaged.
    pub fn salvage(
        &self,
        timeline: Option<Timeline>,
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Moment, ArchiveError> {
        let last = timeline.map_or_else(|| self.last_timeline(u64::MAX), |it| Ok(Some(it)))?;
        let catalog = self.catalog(last.ok_or(ArchiveError::NoMoment(vec![]))?)?;
        let end_ms = catalog.end_ms();
        self.replay_groups(catalog, (end_ms, true), on_bytes)
    }

    /// The last timeline that began up to a moment.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn last_timeline(&self, until_ms: u64) -> Result<Option<Timeline>, ArchiveError> {
        Ok(self.timelines()?.into_iter().rfind(|timeline| timeline.since_ms <= until_ms))
    }

    fn replay_newest(
        &self,
        span: Span,
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Moment, ArchiveError> {
        // A group that began or ended in the last seconds may have keys that the names do not show.
        let earlier = [1, 2, 4, 8, 16].map(|seconds| span.newest_ms.saturating_sub(seconds * 1000));
        let mut earlier = earlier.into_iter().filter(|ms| *ms >= span.oldest_ms);
        let mut result = self.replay(span.timeline, span.newest_ms, on_bytes);
        while let Err(ArchiveError::Incomplete(_)) = result
            && let Some(moment_ms) = earlier.next()
        {
            result = self.replay(span.timeline, moment_ms, on_bytes);
        }
        result
    }

    /// Like [`Archive::restore`], for a moment that need not lie in the timeline's span.
    ///
    /// # Errors
    /// See there.
    pub fn replay(
        &self,
        timeline: Timeline,
        at_ms: u64,
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Moment, ArchiveError> {
        let takes_lagging = is_planted(Bug::LaggingGroupRestored);
        self.replay_groups(self.catalog(timeline)?, (at_ms, takes_lagging), on_bytes)
    }

    fn replay_groups(
        &self,
        catalog: Catalog,
        (at_ms, takes_lagging): (u64, bool),
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Moment, ArchiveError> {
        let (timeline, end_ms) = (catalog.timeline, catalog.end_ms());
        let (mut machines, mut last, mut vacant) =
            (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        for (group, chain) in &catalog.chains {
            let Some(base) = chain.bases.iter().rfind(|base| base.stamp_ms <= at_ms) else {
                continue;
            };
            let place = (timeline, *group);
            let mut cursor = self.load(place, (*base, at_ms), on_bytes)?;
            self.advance(place, &mut cursor, (at_ms, ANY_INDEX), |_, it| on_bytes(it.bytes()))?;
            let Cursor { replay, stamp_ms, is_current } = cursor;
            let is_within = stamp_ms <= at_ms || is_planted(Bug::BridgeIgnoresMoment);
            debug_assert!(is_within, "ARCHIVE-1: the moment {at_ms} has an entry of {stamp_ms}");
            let index = Index(replay.next().0 - 1);
            let machine = replay.into_machine();
            // Without a stamp, nothing shows that the group existed at the moment.
            let is_unborn = stamp_ms == 0;
            if !is_unborn && (is_current || takes_lagging) {
                last.insert(*group, (index, stamp_ms));
                machines.insert(*group, machine);
            } else if is_unborn || machine.is_vacant() {
                vacant.insert(*group);
            }
        }
        if !Machine::are_whole(&machines, &vacant) {
            let known =
                machines.values().flat_map(Machine::partners).chain(catalog.chains.into_keys());
            let lacking = BTreeSet::from_iter(
                known.filter(|it| !machines.contains_key(it) && !vacant.contains(it)),
            );
            return Err(ArchiveError::Incomplete(lacking.into_iter().collect()));
        }
        if !is_planted(Bug::LoansLeftOpen) {
            Machine::finish_loans(&mut Vec::from_iter(machines.values_mut()));
        }
        let (cluster_id, engine) = self.cluster();
        let heading = Heading {
            cluster_id: cluster_id.into(),
            engine: engine.into(),
            program: env!("CARGO_PKG_VERSION").into(),
            taken_ms: at_ms,
            ..Heading::default()
        };
        Ok(Moment { at_ms, end_ms, heading, machines, last })
    }
}
