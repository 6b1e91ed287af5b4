//! A point-in-time capture of one group, and its encoding as a backup stream.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::{families::Families, log::Index};
use quorate_redis::{Entries, Entry, Snapshot, Store, is_plain};
use quorate_shardmaster::ShardId;

use super::{Encoder, Heading, Held, Point, Settings, format::PAIRS_BYTES};
use crate::{FunctionLibraries, HASH_SLOT_COUNT, PairExtras};
use quorate_redis::Numbering;

/// A group's state at one log index. Later writes copy the data first, so a capture never changes.
/// It can use as much memory as the store until it is dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capture {
    /// The last log index included.
    pub index: Index,
    /// The latest adopted shard configuration; 0 if the store is unsharded.
    pub configuration: u64,
    /// The owning group of each shard; 0 means unassigned. Empty if the store is unsharded.
    pub owners: Vec<u32>,
    /// The shards that the group stores or awaits.
    pub places: Vec<Held>,
    pub(crate) snapshot: Snapshot,
    pub(crate) functions: Arc<FunctionLibraries>,
    pub(crate) families: Arc<Families>,
    pub(crate) settings: Settings,
    pub(crate) numbering: Numbering,
    /// Log time of the capture.
    pub(crate) time_ms: u64,
}

impl Capture {
    /// Captures a store without its shards. Copies one pointer per hash slot.
    pub(crate) fn of(store: &Store, index: Index) -> Capture {
        let (configuration, owners, places) = (0, vec![], vec![]);
        let (snapshot, time_ms) = (store.snapshot(), store.time_ms());
        let (functions, families) = (store.functions().clone(), store.families().clone());
        let settings =
            Settings { users: store.users().without_numbering().into(), limit: store.limit() };
        Capture {
            index,
            configuration,
            owners,
            places,
            snapshot,
            functions,
            families,
            settings,
            numbering: store.numbering().clone(),
            time_ms,
        }
    }

    /// Returns a copy without the users, for a reader who may not see them.
    pub fn without_users(&self) -> Capture {
        let settings =
            Settings { users: self.settings.users.only_indexes().into(), ..self.settings.clone() };
        Capture { settings, ..self.clone() }
    }

    /// Returns the backup metadata of this capture, labelled with `group`.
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

    /// Streams all complete shards as a standalone backup, block by block. Adds the group's
    /// metadata to `heading`.
    pub fn stream(self: Arc<Self>, group: u32, heading: Heading) -> Stream {
        let mut slots = self.snapshot.slots.iter().flatten();
        let totals = &self.snapshot.totals;
        let is_swapped = self.numbering != Numbering::default();
        let mut encoder = Encoder::of_format(match is_plain(totals) && !is_swapped {
            _ if totals.need_level_7() || self.settings.users.need_level_7() => 4,
            true => 1,
            false if slots.any(|slot| slot.has_calendar()) => 3,
            false => 2,
        });
        encoder.settings = self.settings.clone();
        let (shards, owners) = (self.owners.len() as u16, self.owners.clone());
        let libraries = self.functions.texts().map(|(_, text)| text.clone()).collect();
        let groups = vec![self.point(group)];
        let heading = Heading { shards, owners, groups, libraries, ..heading };
        let first = encoder.begin_among(&self.families, &heading);
        let whole = self.whole();
        let entries = Entries::new(self.snapshot.slots.clone());
        Stream {
            group,
            encoder: Some(encoder),
            first: Some(first),
            whole,
            entries,
            open: None,
            numbering: self.numbering.clone(),
            time_ms: self.time_ms,
        }
    }

    /// Returns for each hash slot whether the capture has all its pairs.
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

/// An iterator over the encoded blocks of a capture.
#[derive(Debug)]
pub struct Stream {
    group: u32,
    /// `None` after the end block.
    encoder: Option<Encoder>,
    first: Option<Bytes>,
    whole: Vec<bool>,
    entries: Entries,
    numbering: Numbering,
    /// A partly written collection and the number of items written.
    open: Option<(Entry, usize)>,
    /// Log time of the capture.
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
            let (database, version) =
                (self.numbering.number(entry.database()), self.numbering.version(&entry));
            let mut extras = PairExtras { database, deadline, part: None };
            let room = PAIRS_BYTES - block.len();
            let Some((part, items, written)) = entry.part(written, room, self.time_ms) else {
                let text = entry.text();
                let text = text.as_ref().map_or(&[][..], AsRef::as_ref);
                block.push_full(entry.key(), text, version, extras);
                continue;
            };
            extras.part = Some(part);
            block.push_full(entry.key(), &items, version, extras);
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
