//! Keeps applied entries on disk for replicas that load a checkpoint (RSM-10).
//!
//! The engine's log is in memory, so on a node with values on disk it lasts for seconds. Loading may take minutes.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_protocol::{
    NodeId,
    cold::{Block, BlockFile, Pager},
    encode,
    log::{Chosen, Index, Position, Proposal},
};
use serde::{Deserialize, Serialize};

use crate::{core::entry_bytes, credit::CatchUpCredit};

/// Entries are kept for this long after a replica's last request.
pub(super) const LEASE: Duration = Duration::from_secs(10);
/// Each new segment sends this many to the disk, so the older ones follow without a long pause.
const WRITTEN_AT_ONCE: usize = 2;

/// What a replica that needs the spool is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// Something that may never end, so no writer waits for it.
    Waiting,
    Loading,
    Replaying,
}

/// Consecutive entries.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Entries {
    pub(super) first: Index,
    pub(super) proposals: Vec<Option<Proposal>>,
    /// The last position that the engine has reported for one of them.
    pub(super) position: Option<Position>,
}

/// The entries of a segment.
#[derive(Clone)]
pub(super) enum Content {
    InMemory(Entries),
    OnDisk(Arc<dyn BlockFile>, Block),
}

impl Content {
    /// Returns the encoded [`Entries`]. It may wait for the disk.
    pub(super) fn read(&self) -> Bytes {
        match self {
            Content::InMemory(entries) => encode(entries),
            Content::OnDisk(file, block) => file.read(*block),
        }
    }
}

struct Segment {
    indexes: Range<Index>,
    /// The bytes that were recorded before it.
    offset: u64,
    content: Content,
}

struct Lease {
    from: Index,
    phase: Phase,
    ends_at: Duration,
}

/// The entries since the last checkpoint, which share their memory with the engine's log, and the older ones that are needed.
#[derive(Default)]
pub(super) struct Spool {
    /// Without gaps. Those on disk come first.
    segments: VecDeque<Segment>,
    recorded_bytes: u64,
    leases: BTreeMap<NodeId, Lease>,
    /// Whether a checkpoint is being fetched from this node, by a replica that may have no lease yet.
    is_fetched: bool,
    catch_up: CatchUpCredit,
}

impl Spool {
    pub(super) fn is_needed(&self) -> bool {
        self.is_fetched || !self.leases.is_empty()
    }

    pub(super) fn set_fetched(&mut self, is_fetched: bool) {
        self.is_fetched = is_fetched;
    }

    /// Keeps the entries from this index on for a while.
    pub(super) fn lease(&mut self, node: NodeId, from: Index, phase: Phase, now: Duration) {
        self.leases.insert(node, Lease { from, phase, ends_at: now + LEASE });
    }

    pub(super) fn indexes(&self) -> Range<Index> {
        let ends = self.segments.front().zip(self.segments.back());
        ends.map_or_else(Range::default, |(first, last)| first.indexes.start..last.indexes.end)
    }

    /// Adds applied entries. A segment has one entry, or at most `segment_bytes`.
    pub(super) fn record(
        &mut self,
        (entries, position): (&[Chosen], &Position),
        segment_bytes: u64,
        pager: &dyn Pager,
    ) {
        if entries.first().is_some_and(|entry| entry.index != self.indexes().end) {
            // A checkpoint was installed.
            self.segments.clear();
        }
        for Chosen { index, proposal } in entries {
            let offset = self.recorded_bytes;
            self.recorded_bytes += entry_bytes(proposal.as_ref());
            if self.segments.back().is_none_or(|it| self.recorded_bytes - it.offset > segment_bytes)
            {
                self.write_some(pager);
                let content = Content::InMemory(Entries { first: *index, ..Entries::default() });
                self.segments.push_back(Segment { indexes: *index..*index, offset, content });
            }
            if let Some(Segment { indexes, content: Content::InMemory(open), .. }) =
                self.segments.back_mut()
            {
                indexes.end = index.next();
                open.proposals.push(proposal.clone());
                if position.index == *index {
                    open.position = Some(position.clone());
                }
            }
        }
    }

    fn on_disk(&self) -> usize {
        self.segments.partition_point(|it| matches!(it.content, Content::OnDisk(..)))
    }

    fn write_some(&mut self, pager: &dyn Pager) {
        let count = if self.is_needed() { WRITTEN_AT_ONCE } else { 0 };
        for segment in self.segments.range_mut(self.on_disk()..).take(count) {
            let (file, block) = pager.write(segment.content.read());
            segment.content = Content::OnDisk(file, block);
        }
    }

    fn find(&self, index: Index) -> Option<&Segment> {
        let place = self.segments.partition_point(|it| it.indexes.end <= index);
        self.segments.get(place).filter(|it| it.indexes.contains(&index))
    }

    /// Returns the segment with this entry, and whether it is the last one.
    pub(super) fn get(&self, index: Index) -> Option<(Content, bool)> {
        self.find(index).map(|it| (it.content.clone(), it.indexes.end == self.indexes().end))
    }

    /// Drops what the checkpoint `saved` covers and nobody needs, and the oldest entries beyond `bytes_max`. Returns whether
    /// that has freed disk space.
    pub(super) fn trim(&mut self, saved: Index, bytes_max: u64, now: Duration) -> bool {
        self.leases.retain(|_, lease| now < lease.ends_at);
        let needed = self.leases.values().map(|lease| lease.from).fold(saved.next(), Index::min);
        let count = self.segments.partition_point(|it| {
            it.indexes.end <= needed && !self.is_fetched
                || self.recorded_bytes - it.offset > bytes_max
        });
        let frees_space = count.min(self.on_disk()) > 0;
        self.segments.drain(..count);
        frees_space
    }

    /// Slows the writes if a replica would else never reach the end of the spool, or lose its beginning.
    pub(super) fn adjust_credit(&mut self, bytes_max: u64, now: Duration) {
        let lags = self.leases.values().filter_map(|lease| {
            let lag = self.recorded_bytes - self.find(lease.from)?.offset;
            let counts = match lease.phase {
                Phase::Waiting => false,
                Phase::Loading => lag > bytes_max / 2,
                Phase::Replaying => true,
            };
            counts.then_some(lag)
        });
        self.catch_up.observe(lags.max(), self.recorded_bytes, now);
    }

    pub(super) fn credit(&self) -> Option<u64> {
        self.catch_up.credit
    }
}

#[cfg(test)]
mod tests {
    use quorate_persistence::Scratch;

    use super::*;

    #[test]
    fn lease_keeps_entries_only_within_its_time_and_the_size_bound() {
        let (mut spool, pager) = (Spool::default(), Scratch::new(std::env::temp_dir(), 0));
        let (entry, now, saved) = (entry_bytes(None), Duration::ZERO, Index(90));
        spool.lease(NodeId(2), Index(25), Phase::Loading, now);
        let entries: Vec<_> =
            (1..=100).map(|at| Chosen { index: Index(at), proposal: None }).collect();
        spool.record((&entries, &Position::default()), 10 * entry, &pager);
        let firsts = [(100, now), (45, now), (45, LEASE)].map(|(entries_max, now)| {
            assert!(spool.trim(saved, entries_max * entry, now), "no disk space was freed");
            let (content, _) = spool.get(spool.indexes().start).expect("a segment is left");
            quorate_protocol::decode::<Entries>(&content.read()).unwrap().first.0
        });
        assert_eq!(firsts, [21, 61, 91]);
    }
}
