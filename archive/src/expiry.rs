//! Removes the files that no kept moment needs (ARCHIVE-4). Several nodes may do so at once.

use std::collections::BTreeMap;

use quorate_protocol::{
    GroupId,
    log::Index,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    Archive, ArchiveError, Span, Timeline,
    catalog::Catalog,
    error::is_done,
    names::{BASES, LOG, PARTS, sortable},
    place::in_order,
};

/// As the oldest kept moment, it says that all of a timeline has expired.
const NOTHING_KEPT: u64 = 9_999_999_999_999;
/// A group may exist for this long after it was last seen.
const SEEN_WITHIN_MS: u64 = 2000;

impl Archive {
    /// Lets the moments before `horizon_ms` expire, and returns those that are left. The newest moment always stays.
    /// `seen` says when each group of the running timeline was last known to exist. Its files cannot tell, since they may lag.
    ///
    /// # Errors
    /// The place refuses a request. The next call goes on from there.
    pub fn expire(
        &self,
        horizon_ms: u64,
        seen: (Timeline, &BTreeMap<GroupId, u64>),
    ) -> Result<Vec<Span>, ArchiveError> {
        self.check()?;
        let (mut spans, mut continued) = (vec![], vec![]);
        for timeline in self.timelines()?.into_iter().rev() {
            let catalog = self.catalog(timeline)?;
            let is_old = catalog.end_ms().max(timeline.since_ms) < horizon_ms;
            let has_expired = !spans.is_empty() && is_old;
            if has_expired && !continued.contains(&timeline) {
                self.remove_timeline(&catalog)?;
                continue;
            }
            continued.extend(self.continued_by(&catalog)?);
            let Some(span) = self.span(&catalog)? else { continue };
            if has_expired {
                // Its files stay for a bridge, but its moments would make the expired ones after them look like a gap.
                self.keep_from(timeline, span.newest_ms + 1)?;
            } else {
                let seen_ms = |group| seen.1.get(&group).copied().filter(|_| timeline == seen.0);
                let kept_ms = self.trim(&catalog, horizon_ms.min(span.newest_ms), seen_ms)?;
                spans.push(Span { oldest_ms: span.oldest_ms.max(kept_ms), ..span });
            }
        }
        spans.reverse();
        Ok(spans)
    }

    /// Returns the oldest moment that is kept.
    fn trim(
        &self,
        catalog: &Catalog,
        horizon_ms: u64,
        seen_ms: impl Fn(GroupId) -> Option<u64>,
    ) -> Result<u64, ArchiveError> {
        let (mut kept_ms, mut cuts) = (catalog.kept_ms, vec![]);
        for (group, chain) in &catalog.chains {
            let dissolved_ms = seen_ms(*group).map(|ms| ms.max(chain.end_ms));
            let older = chain.bases.iter().filter(|base| base.stamp_ms <= horizon_ms).count();
            let older = older + usize::from(is_planted(Bug::NeededBaseExpired));
            if let Some(dissolved_ms) = dissolved_ms.filter(|ms| ms + SEEN_WITHIN_MS < horizon_ms) {
                kept_ms = kept_ms.max(dissolved_ms + SEEN_WITHIN_MS);
                cuts.push((*group, None));
            } else if let Some(base) = chain.bases.iter().take(older).next_back() {
                if base != &chain.bases[0] {
                    kept_ms = kept_ms.max(base.stamp_ms);
                }
                cuts.push((*group, Some(base.index)));
            }
        }
        for (group, cut) in cuts.iter().filter_map(|(group, base)| Some((group, (*base)?))) {
            let bases = &catalog.chains[group].bases;
            let serves = bases.iter().any(|base| base.index >= cut && base.stamp_ms <= kept_ms);
            assert!(serves || cut == bases[0].index, "ARCHIVE-4: {group} would lose a needed base");
        }
        // Readers must know that the files are not lost. A full place takes that note only once they are gone.
        let note = || self.keep_from(catalog.timeline, kept_ms);
        let is_noted = kept_ms <= catalog.kept_ms || is_done(note())?;
        cuts.into_iter().try_for_each(|(group, base)| self.cut((catalog.timeline, group), base))?;
        if !is_noted {
            note()?;
        }
        Ok(kept_ms)
    }

    fn remove_timeline(&self, catalog: &Catalog) -> Result<(), ArchiveError> {
        self.place.remove(&catalog.timeline.witness())?;
        if !catalog.chains.is_empty() {
            is_done(self.keep_from(catalog.timeline, NOTHING_KEPT))?;
        }
        catalog.chains.keys().try_for_each(|group| self.cut((catalog.timeline, *group), None))?;
        self.remove_before(&catalog.timeline.kept_dir(), None)
    }

    fn keep_from(&self, timeline: Timeline, kept_ms: u64) -> Result<(), ArchiveError> {
        let (dir, name) = (timeline.kept_dir(), format!("{kept_ms:013}"));
        self.put(&format!("{dir}/{name}"), &[])?;
        self.remove_before(&dir, Some(&name))
    }

    /// Removes what precedes a group's base of this index, or else all of the group.
    fn cut(
        &self,
        (timeline, group): (Timeline, GroupId),
        base: Option<Index>,
    ) -> Result<(), ArchiveError> {
        // A base goes before its parts, so that no reader chooses a broken one.
        for (kind, index) in [(BASES, base), (PARTS, base), (LOG, base.map(Index::next))] {
            self.remove_before(&timeline.dir(group, kind), index.map(sortable).as_deref())?;
        }
        Ok(())
    }

    fn remove_before(&self, dir: &str, before: Option<&str>) -> Result<(), ArchiveError> {
        let names = self.place.list(dir, "", before)?;
        in_order(self.place.as_ref(), &names, |name| self.place.remove(&format!("{dir}/{name}")))
            .collect()
    }
}
