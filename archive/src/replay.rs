//! Replays one group from a base.

use std::sync::mpsc;

use quorate_kvserver::Machine;
use quorate_protocol::{
    GroupId, Name, NodeId, Role,
    log::Index,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Replay, Restored, machine::ColdValues};
use quorate_runtime::Sender;

use crate::{
    Archive, ArchiveError, BaseName, Damage, Entry, SegmentName, Timeline,
    names::{BASES, LOG, sortable},
    place::{ahead, in_order},
};

/// A run of entries that no segment has, although a later one exists.
pub(crate) type Hole = (Index, Index);

/// Chooses segments that continue the log from `next`, up to its end or its first hole. They must be sorted.
pub(crate) fn stitch(
    segments: &[SegmentName],
    mut next: Index,
) -> (Vec<SegmentName>, Option<Hole>) {
    let (mut chosen, mut rest) = (vec![], segments);
    loop {
        let (begun, later) = rest.split_at(rest.partition_point(|segment| segment.first <= next));
        match begun.iter().max_by_key(|segment| segment.last).filter(|best| best.last >= next) {
            Some(best) => {
                chosen.push(*best);
                (next, rest) = (best.last.next(), later);
            }
            None => return (chosen, later.first().map(|after| (next, Index(after.first.0 - 1)))),
        }
    }
}

/// Names the segments of a hole, as far as their names are known.
pub(crate) fn missing((timeline, group): (Timeline, GroupId), (first, last): Hole) -> ArchiveError {
    let name = format!("{}/{}-{}-*", timeline.dir(group, LOG), sortable(last), sortable(first));
    ArchiveError::File(name, Damage::Missing)
}

/// How far a group is replayed.
pub(crate) struct Cursor {
    pub(crate) replay: Replay<Machine>,
    /// The latest stamp so far.
    pub(crate) stamp_ms: u64,
    /// Whether an entry after the moment is archived, so that the state is certain to be that of the moment.
    pub(crate) is_current: bool,
}

/// As the last index of a replay, it sets no limit.
pub(crate) const ANY_INDEX: Index = Index(u64::MAX);

impl Archive {
    /// Loads a base. A bridge is replayed only up to the moment `until_ms`. `on_bytes` gets the size of each piece.
    pub(crate) fn load(
        &self,
        (timeline, group): (Timeline, GroupId),
        (base, until_ms): (BaseName, u64),
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Cursor, ArchiveError> {
        let (mut place, mut base, mut bridged) = ((timeline, group), base, vec![]);
        let mut heading = self.heading(place, base)?;
        while let Some(earlier) = heading.continues {
            place = (earlier, group);
            bridged.push((place, base.index));
            base = self.base_behind(place, base, until_ms)?;
            heading = self.heading(place, base)?;
        }
        let replay = self.read_parts(place, (base, heading.parts(place, base)), on_bytes)?;
        let mut cursor = Cursor { replay, stamp_ms: base.stamp_ms, is_current: false };
        for (place, last) in bridged.into_iter().rev() {
            let until_ms = if is_planted(Bug::BridgeIgnoresMoment) { u64::MAX } else { until_ms };
            self.advance(place, &mut cursor, (until_ms, last), |_, entry| on_bytes(entry.bytes()))?;
            if !cursor.is_current && cursor.replay.next() <= last {
                return Err(missing(place, (cursor.replay.next(), last)));
            }
        }
        Ok(cursor)
    }

    fn read_parts(
        &self,
        place: (Timeline, GroupId),
        (base, parts): (BaseName, Vec<String>),
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Replay<Machine>, ArchiveError> {
        if base.index == Index(0) {
            let mut machine = Machine::of_group(place.1);
            self.pager.iter().for_each(|pager| machine.use_pager(pager.clone()));
            return Ok(Replay::new(machine));
        }
        let invalid =
            |why| ArchiveError::Content(format!("{}/{base}", place.0.dir(place.1, BASES)), why);
        let (send, restored) = mpsc::channel();
        let mut reader = Restored::<Machine>::paging_reader(
            Sender::from_fn(move |_, it| _ = send.send(it)),
            self.pager.clone(),
        );
        let feed = |part: Result<Vec<u8>, ArchiveError>| {
            let part = part?;
            on_bytes(part.len() as u64);
            reader.feed(&part).map_err(invalid)
        };
        let parts = in_order(self.place.as_ref(), &parts, |name| self.get(name));
        ahead(parts, |mut parts| parts.try_for_each(feed))?;
        reader.next_image().map_err(invalid)?;
        reader.finish(Name::of_node(NodeId(0), Role::Outside)).map_err(invalid)?;
        restored.try_recv().map(Replay::of).map_err(|error| invalid(error.to_string()))
    }

    /// Applies the entries up to the moment `until_ms` and the index `last`, and shows each to `on_applied`.
    pub(crate) fn advance(
        &self,
        place: (Timeline, GroupId),
        cursor: &mut Cursor,
        (until_ms, last): (u64, Index),
        mut on_applied: impl FnMut(&mut Cursor, &Entry),
    ) -> Result<(), ArchiveError> {
        let next = cursor.replay.next();
        if cursor.is_current {
            return Ok(());
        }
        let mut listed = self.segments_after(place, Index(next.0 - 1))?;
        listed.retain(|name| name.first <= last);
        let (names, hole) = stitch(&listed, next);
        let segments = in_order(self.place.as_ref(), &names, |name| self.segment(place, *name));
        let invalid = |why| ArchiveError::Content(place.0.dir(place.1, LOG), why);
        ahead(segments, |segments| {
            for segment in segments {
                for (index, entry) in segment?.numbered() {
                    if index < cursor.replay.next() || index > last {
                        continue;
                    }
                    if entry.stamp_ms > until_ms {
                        cursor.is_current = true;
                        return Ok(());
                    }
                    let applied = cursor.replay.apply_entry(index, entry.proposal.as_ref());
                    applied.map_err(|error| invalid(error.to_string()))?;
                    cursor.stamp_ms = cursor.stamp_ms.max(entry.stamp_ms);
                    on_applied(cursor, entry);
                }
            }
            hole.map_or(Ok(()), |hole| Err(missing(place, hole)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stitched(ranges: &[(u64, u64)], next: u64) -> (Vec<u64>, Option<(u64, u64)>) {
        let name = |(first, last): &(u64, u64)| SegmentName {
            first: Index(*first),
            last: Index(*last),
            stamp_ms: 0,
        };
        let (chosen, hole) = stitch(&Vec::from_iter(ranges.iter().map(name)), Index(next));
        (
            chosen.iter().map(|segment| segment.last.0).collect(),
            hole.map(|(first, last)| (first.0, last.0)),
        )
    }

    #[test]
    fn overlapping_segments_are_joined_up_to_the_first_hole() {
        assert_eq!(
            stitched(&[(1, 4), (1, 9), (3, 5), (8, 12), (13, 13)], 2),
            (vec![9, 12, 13], None)
        );
        assert_eq!(stitched(&[(1, 4), (2, 3), (7, 9)], 1), (vec![4], Some((5, 6))));
        assert_eq!(stitched(&[(7, 9)], 6), (vec![], Some((6, 6))));
        assert_eq!(stitched(&[], 1), (vec![], None));
    }
}
