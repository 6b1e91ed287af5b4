//! Replays one group from a base.

use std::{ops::ControlFlow, sync::mpsc};

use quorate_kvserver::Machine;
use quorate_protocol::{GroupId, Name, NodeId, Role, log::Index};
use quorate_rsm::{Replay, Restored};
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

impl Archive {
    /// Loads a base. `on_bytes` gets the size of each part.
    pub(crate) fn load(
        &self,
        place: (Timeline, GroupId),
        base: BaseName,
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<Replay<Machine>, ArchiveError> {
        let parts = self.parts(place, base)?;
        if base.index == Index(0) {
            return Ok(Replay::new(Machine::of_group(place.1)));
        }
        let invalid =
            |why| ArchiveError::Content(format!("{}/{base}", place.0.dir(place.1, BASES)), why);
        let (send, restored) = mpsc::channel();
        let mut reader =
            Restored::<Machine>::reader(Sender::from_fn(move |_, it| _ = send.send(it)));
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

    /// Applies the entries up to the moment `until_ms`, and shows each to `on_applied`. Returns whether a later one is
    /// archived, so that the state is certain to be that of the moment.
    pub(crate) fn advance(
        &self,
        place: (Timeline, GroupId),
        replay: &mut Replay<Machine>,
        until_ms: u64,
        mut on_applied: impl FnMut(&mut Replay<Machine>, &Entry),
    ) -> Result<bool, ArchiveError> {
        let listed = self.segments_after(place, Index(replay.next().0 - 1))?;
        let (names, hole) = stitch(&listed, replay.next());
        let segments = in_order(self.place.as_ref(), &names, |name| self.segment(place, *name));
        let mut apply = |(index, entry): (u64, &Entry)| {
            if Index(index) < replay.next() {
                return ControlFlow::Continue(());
            }
            if entry.stamp_ms > until_ms {
                return ControlFlow::Break(Ok(true));
            }
            if let Err(error) = replay.apply_entry(Index(index), entry.proposal.as_ref()) {
                return ControlFlow::Break(Err(ArchiveError::Content(
                    place.0.dir(place.1, LOG),
                    error.to_string(),
                )));
            }
            on_applied(replay, entry);
            ControlFlow::Continue(())
        };
        ahead(segments, |segments| {
            for segment in segments {
                let segment = segment?;
                if let ControlFlow::Break(end) =
                    (segment.first.0..).zip(&segment.entries).try_for_each(&mut apply)
                {
                    return end;
                }
            }
            hole.map_or(Ok(false), |hole| Err(missing(place, hole)))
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
