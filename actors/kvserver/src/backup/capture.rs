//! The state of one group at one moment, and its stream.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::log::Index;
use quorate_shardmaster::ShardId;

use super::{Encoder, Heading, Held, Point, format::PAIRS_BYTES};
use crate::{
    FunctionLibraries, HASH_SLOT_COUNT, PairExtras,
    snapshot::{Entries, Snapshot},
    snapshot_layout::is_plain,
    store::Entry,
};

/// What a group held at one place in its log. It goes on being that, whatever is applied since: what is
/// changed is copied first, so it costs memory for as long as it is kept, at most as much as the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capture {
    /// What was applied through here is in it.
    pub index: Index,
    /// The configuration of the shards that was taken over last; 0 where the store is not divided.
    pub configuration: u64,
    /// Which group each shard belongs to by that; 0: none. Empty where the store is not divided.
    pub owners: Vec<u32>,
    /// The shards that are there, or to come.
    pub places: Vec<Held>,
    pub(crate) snapshot: Snapshot,
    pub(crate) functions: Arc<FunctionLibraries>,
    /// Log time then.
    pub(crate) time_ms: u64,
}

impl Capture {
    /// What is known of the group, which is this one.
    pub fn point(&self, group: u32) -> Point {
        Point {
            group,
            index: self.index.0,
            configuration: self.configuration,
            keys: self.snapshot.totals.keys,
            bytes: self.snapshot.totals.bytes,
            held: self.places.clone(),
        }
    }

    /// Everything that is there as a backup of its own, block by block: all shards that are whole.
    /// `heading` says what is known besides; what the group knows is filled in here.
    pub fn stream(self: Arc<Self>, group: u32, heading: Heading) -> Stream {
        let mut slots = self.snapshot.slots.iter().flatten();
        let mut encoder = Encoder::of_format(match is_plain(&self.snapshot.totals) {
            true => 1,
            false if slots.any(|slot| slot.due().has_calendar()) => 3,
            false => 2,
        });
        let (shards, owners) = (self.owners.len() as u16, self.owners.clone());
        let libraries = self.functions.texts().map(|(_, text)| text.clone()).collect();
        let groups = vec![self.point(group)];
        let heading = Heading { shards, owners, groups, libraries, ..heading };
        let first = encoder.begin(&heading);
        let whole = self.whole();
        let entries = Entries::new(self.snapshot.slots.clone());
        Stream {
            group,
            encoder: Some(encoder),
            first: Some(first),
            whole,
            entries,
            open: None,
            time_ms: self.time_ms,
        }
    }

    /// By hash slot, whether its pairs are all there.
    fn whole(&self) -> Vec<bool> {
        let shards = self.owners.len() as u16;
        let mut whole = vec![shards == 0; usize::from(HASH_SLOT_COUNT)];
        for held in self.places.iter().filter(|held| held.state.is_whole()) {
            for slot in ShardId::slots(held.shard, shards) {
                whole[usize::from(slot)] = true;
            }
        }
        whole
    }
}

/// The stream of a capture, in order.
#[derive(Debug)]
pub struct Stream {
    group: u32,
    /// `None` behind the end.
    encoder: Option<Encoder>,
    first: Option<Bytes>,
    whole: Vec<bool>,
    entries: Entries,
    /// An entry of whose collection so many items are written.
    open: Option<(Entry, usize)>,
    /// Log time when they were captured.
    time_ms: u64,
}

impl Iterator for Stream {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        let encoder = self.encoder.as_mut()?;
        let mut block = encoder.pairs(self.group);
        while block.len() < PAIRS_BYTES {
            let next = || self.entries.next().map(|(slot, entry)| (self.whole[slot], entry, 0));
            let open = self.open.take().map(|(entry, written)| (true, entry, written));
            let Some((is_whole, entry, written)) = open.or_else(next) else { break };
            if !is_whole {
                continue;
            }
            let deadline = entry.deadline().map(|at| at.since(self.time_ms));
            let database = entry.address().database;
            let mut extras = PairExtras { database, deadline, part: None };
            let Some(collection) = entry.collection() else {
                let text = entry.string().unwrap_or_default();
                block.push_full(entry.key(), text, entry.version(), extras);
                continue;
            };
            let room = PAIRS_BYTES - block.len();
            let (part, items, written) = collection.part(written, room, self.time_ms);
            extras.part = Some(part);
            block.push_full(entry.key(), &items, entry.version(), extras);
            if !part.is_last {
                self.open = Some((entry, written));
            }
        }
        if !block.is_empty() {
            return Some(block.finish());
        }
        self.encoder.take().map(Encoder::end)
    }
}
