//! Saves a restore from reading a file for each second. Now and then, a small segment repeats those before it.
//! A replay takes the segment that reaches furthest, and so skips them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use quorate_protocol::GroupId;

use crate::{Entry, Segment, Timeline};

/// Segments are joined when they have this size together. Each counts as at least `FILE_BYTES`.
const JOINED_BYTES: u64 = 256 << 10;
const FILE_BYTES: u64 = 1 << 10;

/// For each group, the timeline, the entries and the size of the segments that this node has written in a row.
#[derive(Default)]
pub(crate) struct Recent(Mutex<BTreeMap<GroupId, (Timeline, Segment, u64)>>);

impl Recent {
    /// Notes a segment. Returns the one to write in its place, if any.
    pub(crate) fn add(
        &self,
        (timeline, group): (Timeline, GroupId),
        segment: &Segment,
    ) -> Option<Segment> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = all
            .remove(&group)
            .filter(|(own, it, _)| *own == timeline && it.name().last.next() == segment.first);
        let own_bytes = segment.entries.iter().map(Entry::bytes).sum::<u64>().max(FILE_BYTES);
        if own_bytes >= JOINED_BYTES {
            return None;
        }
        let (mut joined, mut bytes) = (segment.clone(), own_bytes);
        if let Some((_, mut earlier, earlier_bytes)) = before {
            earlier.entries.append(&mut joined.entries);
            (joined.first, joined.entries, bytes) =
                (earlier.first, earlier.entries, bytes + earlier_bytes);
        }
        if bytes >= JOINED_BYTES {
            return Some(joined);
        }
        all.insert(group, (timeline, joined, bytes));
        None
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::log::Index;

    use super::*;
    use crate::replay::stitch;

    #[test]
    fn replay_of_an_idle_day_reads_few_files() {
        let (recent, place) = (Recent::default(), (Timeline::new(1, 1), GroupId(1)));
        let write = |index| {
            let segment = Segment {
                first: Index(index),
                entries: vec![Entry::of(None)],
                ..Segment::default()
            };
            recent.add(place, &segment).unwrap_or(segment).name()
        };
        // A failed upload is repeated.
        let mut names = Vec::from_iter((1..=700).chain(700..=43_200).map(write));
        names.sort();
        let (read, hole) = stitch(&names, Index(5));
        assert_eq!((read.last().unwrap().last, hole), (Index(43_200), None));
        assert!(read.len() < 400, "{}", read.len());
    }
}
