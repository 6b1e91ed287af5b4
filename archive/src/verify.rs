//! Reads every file of an archive, and finds those that are missing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{GroupId, log::Index};

use crate::{
    Archive, ArchiveError, BaseName, Damage, Span, Timeline,
    catalog::Catalog,
    names::{BASES, LOG, PARTS, sortable},
    place::in_order,
    replay::{missing, stitch},
};

/// How long after its last entry a dissolved group may still be named.
const DISSOLVED_FOR_MS: u64 = 60_000;

/// The result of checking an archive.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Verdict {
    /// The files that were read.
    pub files: u64,
    /// The files that are missing, cut or changed. A `*` stands for an unknown part of a name.
    pub damage: Vec<(String, Damage)>,
    /// The moments that the archive should have.
    pub spans: Vec<Span>,
}

/// What the segments of a timeline say about other files.
#[derive(Default)]
struct Mentions {
    /// Each base, with the latest stamp of a segment that knows of no later one.
    bases: BTreeMap<(GroupId, BaseName), u64>,
    /// Each group's last archived entry, with the latest stamp of a segment that counts the group in.
    ends: BTreeMap<GroupId, (Index, u64)>,
}

/// One pass over a timeline.
struct Pass<'a> {
    archive: &'a Archive,
    timeline: Timeline,
    /// Whether it looks only at what the newest moments need, and takes a file's name for its content.
    is_quick: bool,
    files: u64,
    damage: BTreeMap<String, Damage>,
    mentions: Mentions,
    on_file: &'a mut dyn FnMut(),
}

impl Archive {
    /// Checks every file that a moment needs. The store may write meanwhile. `on_file` is called for each file.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn verify(&self, on_file: &mut dyn FnMut()) -> Result<Verdict, ArchiveError> {
        let mut verdict = Verdict::default();
        for timeline in self.timelines()? {
            let (files, damage) = self.pass(timeline, false, on_file)?;
            verdict.files += files;
            verdict.damage.extend(damage);
        }
        verdict.spans = self.spans()?;
        Ok(verdict)
    }

    /// Finds lost files that the newest moments of a timeline need. It reads little more than names.
    ///
    /// # Errors
    /// The place cannot be read.
    pub fn lost(&self, timeline: Timeline) -> Result<Vec<(String, Damage)>, ArchiveError> {
        let (_, mut lost) = self.pass(timeline, true, &mut || {})?;
        if !lost.is_empty() {
            // A listing may pass over a file that is written meanwhile.
            let (_, again) = self.pass(timeline, true, &mut || {})?;
            lost.retain(|name, _| again.contains_key(name));
        }
        Ok(lost.into_iter().collect())
    }

    /// Returns the number of files that were read, and the damage.
    fn pass(
        &self,
        timeline: Timeline,
        is_quick: bool,
        on_file: &mut dyn FnMut(),
    ) -> Result<(u64, BTreeMap<String, Damage>), ArchiveError> {
        // It is written after a base, and expires before the bases.
        let is_witnessed = || self.place.get(&timeline.witness()).map(|file| file.is_some());
        loop {
            let (was_witnessed, catalog) = (is_witnessed()?, self.catalog(timeline)?);
            let (damage, mentions) = Default::default();
            let mut pass =
                Pass { archive: self, timeline, is_quick, files: 0, damage, mentions, on_file };
            pass.run(&catalog)?;
            match self.get(&timeline.witness()) {
                Err(ArchiveError::File(_, Damage::Missing)) => {}
                // No moment needs it.
                _ if is_quick => {}
                witness => _ = pass.count(witness)?,
            }
            if was_witnessed && catalog.chains.is_empty() && is_witnessed()? {
                pass.damage.insert(format!("{timeline}/*"), Damage::Missing);
            }
            // Files that have expired meanwhile only seem to be lost.
            if pass.damage.is_empty() || self.catalog(timeline)?.kept_ms == catalog.kept_ms {
                return Ok((pass.files, pass.damage));
            }
        }
    }
}

impl Pass<'_> {
    /// Notes damage, and returns any other error.
    fn note<T>(&mut self, result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(ArchiveError::File(name, damage)) => {
                self.damage.insert(name, damage);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn count<T>(&mut self, read: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
        self.files += 1;
        (self.on_file)();
        self.note(read)
    }

    fn run(&mut self, catalog: &Catalog) -> Result<(), ArchiveError> {
        if catalog.kept_ms > catalog.end_ms() {
            return Ok(());
        }
        for (group, chain) in &catalog.chains {
            // Expiry may have been interrupted among the files of earlier moments.
            let from_ms = if self.is_quick { chain.end_ms } else { catalog.kept_ms };
            let older = chain.bases.iter().filter(|base| base.stamp_ms <= from_ms).count();
            if chain.head.is_none() || chain.end_ms >= catalog.kept_ms {
                // Only expiry removes a first base, and the moments before the next one have then expired.
                if chain.bases.first().is_some_and(|base| {
                    !base.is_first && base.stamp_ms > from_ms.max(catalog.kept_ms)
                }) {
                    let name = format!("{}/*-1", self.timeline.dir(*group, BASES));
                    self.note::<()>(Err(ArchiveError::File(name, Damage::Missing)))?;
                }
                self.group(*group, &chain.bases[older.saturating_sub(1)..])?;
            }
        }
        // The store may have written more since the catalog was made.
        let now = self.archive.catalog(self.timeline)?;
        let Mentions { bases, ends } = std::mem::take(&mut self.mentions);
        for ((group, base), _) in bases.into_iter().filter(|(_, ms)| *ms > catalog.kept_ms) {
            let present = now.chains.get(&group).map_or(&[][..], |chain| &chain.bases);
            let replaces = |other: &BaseName| {
                *other == base
                    || *other > base && (other.is_first || other.stamp_ms <= catalog.kept_ms)
            };
            if !present.iter().any(replaces) {
                let name = format!("{}/{base}", self.timeline.dir(group, BASES));
                self.note::<()>(Err(ArchiveError::File(name, Damage::Missing)))?;
            }
        }
        for (group, (end, stamp_ms)) in ends {
            let chain = now.chains.get(&group);
            let last = chain.and_then(|chain| {
                chain.head.map(|it| it.last).max(chain.bases.last().map(|it| it.index))
            });
            // Other groups may still name a group for a moment after its end.
            let has_expired = chain.is_none() && stamp_ms < catalog.kept_ms + DISSOLVED_FOR_MS;
            if last.is_none_or(|last| last < end) && !has_expired {
                let name = format!("{}/{}-*", self.timeline.dir(group, LOG), sortable(end));
                self.note::<()>(Err(ArchiveError::File(name, Damage::Missing)))?;
            }
        }
        Ok(())
    }

    fn group(&mut self, group: GroupId, bases: &[BaseName]) -> Result<(), ArchiveError> {
        let (archive, place) = (self.archive, (self.timeline, group));
        for base in bases {
            let Some(heading) = self.count(archive.heading(place, *base))? else { continue };
            if let Some(earlier) = heading.continues {
                self.note(archive.base_behind((earlier, group), *base, base.stamp_ms))?;
            }
            let mut parts = heading.parts(place, *base);
            if self.is_quick {
                let dir = self.timeline.dir(group, PARTS);
                let present = archive.place.list(&dir, &sortable(base.index), None)?;
                let present =
                    BTreeSet::from_iter(present.iter().map(|name| format!("{dir}/{name}")));
                parts.retain(|name| !present.contains(name));
                parts.truncate(1);
            }
            for part in in_order(archive.place.as_ref(), &parts, |name| archive.get(name).map(drop))
            {
                self.count(part)?;
            }
        }
        let start = bases.first().map(|base| base.index);
        let mut names = archive.segments_after(place, start.unwrap_or_default())?;
        let mut next = start.map(Index::next);
        while let Some(hole) = next.and_then(|next| stitch(&names, next).1) {
            self.note::<()>(Err(missing(place, hole)))?;
            next = Some(hole.1.next());
        }
        if self.is_quick {
            names = names.into_iter().max_by_key(|name| name.last).into_iter().collect();
        }
        for segment in
            in_order(archive.place.as_ref(), &names, |name| archive.segment(place, *name))
        {
            let Some(segment) = self.count(segment)? else { continue };
            let stamp_ms = segment.name().stamp_ms;
            if let Some(base) = segment.base {
                let latest = self.mentions.bases.entry((group, base)).or_default();
                *latest = stamp_ms.max(*latest);
            }
            for (group, end) in
                segment.groups.into_iter().filter_map(|it| Some((it.group, it.archived?)))
            {
                let known = self.mentions.ends.entry(group).or_default();
                *known = (known.0.max(end), known.1.max(stamp_ms));
            }
        }
        Ok(())
    }
}
