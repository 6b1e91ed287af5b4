//! The entries of one group that this node keeps until the archive has them.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate_archive::{Entry, SegmentName};
use quorate_protocol::log::{Chosen, Index};

/// What an entry costs besides its command.
const ENTRY_BYTES: u64 = 96;
/// How many files of the spool one segment joins at most, and how well they are taken to be compressed.
const FILES_MAX: usize = 32;
const COMPRESSION: u64 = 8;

pub(crate) fn weight(entry: &Chosen) -> u64 {
    ENTRY_BYTES + entry.proposal.as_ref().map_or(0, |proposal| proposal.command.len() as u64)
}

/// Where the next segment's entries are.
pub(crate) enum Source {
    Memory(Vec<Chosen>),
    /// Files that continue each other.
    Spool(Vec<SegmentName>),
}

/// Durations are uptimes of the node.
#[derive(Default)]
pub(crate) struct Tail {
    /// In order, each with its arrival. A replica that installs a snapshot leaves a hole.
    entries: VecDeque<(Duration, Chosen)>,
    bytes: u64,
    /// The entry that was dropped last.
    dropped: Option<Chosen>,
    /// The files in the spool, and their sizes.
    pub(crate) spooled: BTreeMap<SegmentName, u64>,
    /// The replica's partners are known as of this entry, so a segment may end with it.
    pub(crate) described: Index,
    /// When the last entry arrived.
    pub(crate) grown_at: Duration,
    /// When the archive last got more of the group.
    pub(crate) advanced_at: Duration,
    /// When this node last wrote a segment.
    pub(crate) written_at: Option<Duration>,
}

impl Tail {
    pub(crate) fn push(&mut self, entries: Vec<Chosen>, now: Duration) {
        // A replica that restarts applies entries again.
        let last = self.entries.back().map(|(_, entry)| entry.index);
        for entry in entries.into_iter().filter(|entry| Some(entry.index) > last) {
            self.bytes += weight(&entry);
            self.entries.push_back((now, entry));
        }
        self.grown_at = now;
    }

    /// The size of the entries in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.spooled.is_empty()
    }

    /// Notes that the replica has named its partners.
    pub(crate) fn describe(&mut self) {
        self.described = self.entries.back().map_or(self.described, |(_, entry)| entry.index);
    }

    /// The oldest entry in memory, and its arrival.
    pub(crate) fn front(&self) -> Option<(Index, Duration)> {
        self.entries.front().map(|(arrival, entry)| (entry.index, *arrival))
    }

    /// Drops the entries in memory that precede `next`.
    pub(crate) fn drop_before(&mut self, next: Index) {
        while let Some((_, entry)) = self.entries.front().filter(|(_, entry)| entry.index < next) {
            self.bytes -= weight(entry);
            self.dropped = self.entries.pop_front().map(|(_, entry)| entry);
        }
    }

    fn place(&self, index: Index) -> Option<usize> {
        self.entries.binary_search_by_key(&index, |(_, entry)| entry.index).ok()
    }

    /// The stamp of an entry in memory.
    pub(crate) fn stamp_ms(&self, index: Index) -> Option<u64> {
        Some(Entry::of(self.entries[self.place(index)?].1.proposal.clone()).stamp_ms)
    }

    pub(crate) fn file_with(&self, index: Index) -> Option<SegmentName> {
        self.spooled.keys().copied().find(|name| (name.first..=name.last).contains(&index))
    }

    /// When an entry arrived, if this node has it. A spooled one is as old as the process.
    pub(crate) fn arrival(&self, index: Index) -> Option<Duration> {
        let in_memory = self.place(index).map(|place| self.entries[place].0);
        in_memory.or_else(|| self.file_with(index).map(|_| Duration::ZERO))
    }

    /// Returns consecutive entries in memory from `first` on, until they have `bytes_max`.
    pub(crate) fn entries_from(&self, first: Index, bytes_max: usize) -> Vec<Chosen> {
        let (start, mut bytes) = (self.place(first).unwrap_or(self.entries.len()), 0);
        let numbered = self.entries.range(start..).map(|(_, entry)| entry).zip(first.0..);
        let fits = |(entry, index): &(&Chosen, u64)| {
            let had_room = bytes < bytes_max as u64;
            bytes += weight(entry);
            had_room && entry.index.0 == *index
        };
        numbered.take_while(fits).map(|(entry, _)| entry.clone()).collect()
    }

    /// Returns the entries of the next file of the spool. The first file also has the last archived entry, which a bridge needs.
    pub(crate) fn to_spool(&self, first: Index, bytes_max: usize) -> Vec<Chosen> {
        let archived =
            self.dropped.iter().filter(|it| self.spooled.is_empty() && it.index.next() == first);
        archived.cloned().chain(self.entries_from(first, bytes_max)).collect()
    }

    pub(crate) fn source(&self, next: Index, bytes_max: usize) -> Option<Source> {
        match self.entries_from(next, bytes_max) {
            none if none.is_empty() => {
                let (first, mut bytes) = (self.file_with(next)?, 0);
                let after = |name: &SegmentName| {
                    bytes += self.spooled[name] * COMPRESSION;
                    self.file_with(name.last.next())
                        .filter(|it| it.first > name.last && bytes < bytes_max as u64)
                };
                Some(Source::Spool(
                    std::iter::successors(Some(first), after).take(FILES_MAX).collect(),
                ))
            }
            mut entries => {
                entries.retain(|entry| entry.index <= self.described);
                (!entries.is_empty()).then_some(Source::Memory(entries))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_ends_at_a_hole_or_at_its_size_and_has_no_entry_twice() {
        let mut tail = Tail::default();
        for indexes in [&[1, 2, 3][..], &[2, 3, 4], &[7, 8]] {
            let entries =
                indexes.iter().map(|index| Chosen { index: Index(*index), proposal: None });
            tail.push(entries.collect(), Duration::ZERO);
        }
        let from = |tail: &Tail, first, bytes| {
            Vec::from_iter(tail.entries_from(Index(first), bytes).iter().map(|entry| entry.index.0))
        };
        assert_eq!(
            [from(&tail, 2, 9999), from(&tail, 2, 1), from(&tail, 5, 9999)],
            [vec![2, 3, 4], vec![2], vec![]]
        );
        tail.drop_before(Index(6));
        assert_eq!((from(&tail, 7, 9999), tail.bytes()), (vec![7, 8], 2 * ENTRY_BYTES));
    }
}
