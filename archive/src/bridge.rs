//! Lets a timeline continue an earlier one (ARCHIVE-5), so that a restart of all nodes leaves no gap.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, log::Index};

use crate::{
    Archive, ArchiveError, BaseName, Damage, Segment, Span, Timeline,
    archive::BaseHeading,
    catalog::Catalog,
    names::BASES,
    replay::{missing, stitch},
};

/// The end of a timeline that another one can continue.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ending {
    /// Its moments.
    pub span: Span,
    /// The index and the stamp of each group's last stamped entry.
    pub entries: BTreeMap<GroupId, (Index, u64)>,
}

/// Turns damage into `None`.
fn undamaged<T>(result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    match result {
        Err(ArchiveError::File(..) | ArchiveError::Content(..)) => Ok(None),
        result => result.map(Some),
    }
}

impl Archive {
    /// Returns the end of the last timeline that has moments, if all of its groups can be continued.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn ending(&self) -> Result<Option<Ending>, ArchiveError> {
        for timeline in self.timelines()?.into_iter().rev() {
            let catalog = self.catalog(timeline)?;
            if let Some(span) = self.span(&catalog)? {
                let last = |group| Ok(self.last_stamped(&catalog, group)?.map(|it| (group, it)));
                let groups = self.last_groups(&catalog)?.into_iter().map(|it| it.group);
                let entries: Result<Option<_>, ArchiveError> = groups.map(last).collect();
                return Ok(entries?.map(|entries| Ending { span, entries }));
            }
        }
        Ok(None)
    }

    fn last_stamped(
        &self,
        catalog: &Catalog,
        group: GroupId,
    ) -> Result<Option<(Index, u64)>, ArchiveError> {
        let chain = catalog.chains.get(&group).filter(|chain| chain.is_whole());
        let Some(head) = chain.and_then(|chain| chain.head) else { return Ok(None) };
        let head = undamaged(self.segment((catalog.timeline, group), head))?.unwrap_or_default();
        let stamps = head.numbered().map(|(index, entry)| (index, entry.stamp_ms));
        Ok(stamps.filter(|(_, stamp_ms)| *stamp_ms > 0).last())
    }

    /// Writes a group's bridge to the entry `index` of the timeline `earlier`. `own` has the store's entry of that index.
    /// Returns `None` if that timeline has other entries, or is damaged.
    ///
    /// # Errors
    /// The place refuses a request.
    pub fn put_bridge(
        &self,
        (timeline, group): (Timeline, GroupId),
        (earlier, index): (Timeline, Index),
        own: &Segment,
    ) -> Result<Option<BaseName>, ArchiveError> {
        debug_assert!(earlier < timeline, "ARCHIVE-5: {timeline} would continue {earlier}");
        let names = self.segments_after((earlier, group), Index(index.0.saturating_sub(1)))?;
        let Some(name) = names.first() else { return Ok(None) };
        let archived = undamaged(self.segment((earlier, group), *name))?.unwrap_or_default();
        let first = own.first.max(archived.first);
        let [own, archived] = [own, &archived]
            .map(|it| Vec::from_iter(it.numbered().filter(|(at, _)| (first..=index).contains(at))));
        if own != archived || own.last().is_none_or(|(last, _)| *last != index) {
            return Ok(None);
        }
        // Two nodes that write this bridge write the same file.
        let name = BaseName::new(index, timeline.since_ms, 0, true);
        let heading = BaseHeading { parts: 0, continues: Some(earlier) };
        self.put_heading((timeline, group), name, &heading).map(|_| Some(name))
    }

    /// Chooses the base of the earlier timeline from which a bridge's state at a moment is replayed.
    pub(crate) fn base_behind(
        &self,
        earlier: (Timeline, GroupId),
        bridge: BaseName,
        at_ms: u64,
    ) -> Result<BaseName, ArchiveError> {
        let fits = |base: &BaseName| base.index <= bridge.index && base.stamp_ms <= at_ms;
        let Some(base) = self.bases(earlier)?.into_iter().rfind(fits) else {
            let name = format!("{}/*", earlier.0.dir(earlier.1, BASES));
            return Err(ArchiveError::File(name, Damage::Missing));
        };
        let (whole, hole) = stitch(&self.segments_after(earlier, base.index)?, base.index.next());
        let end = whole.last().map_or(base.index, |segment| segment.last);
        match end < bridge.index {
            true => Err(missing(earlier, hole.unwrap_or((end.next(), bridge.index)))),
            false => Ok(base),
        }
    }

    /// The timelines that this one's bridges need.
    pub(crate) fn continued_by(&self, catalog: &Catalog) -> Result<Vec<Timeline>, ArchiveError> {
        let mut earlier = vec![];
        for (group, chain) in &catalog.chains {
            let first = chain.bases.first().filter(|base| base.is_first);
            let heading = first.map(|base| self.heading((catalog.timeline, *group), *base));
            earlier.extend(undamaged(heading.transpose())?.flatten().and_then(|it| it.continues));
        }
        Ok(earlier)
    }
}
