//! Keeps a group's data and replies within the memory of its nodes (STORE-10).
//!
//! A command that exhausts the memory is in the log, so it would kill every replica, and again at each restart. All replicas must
//! refuse it alike. So the log tells them one *capacity*: the data that fits on the smallest node.

use std::ops::Range;

use super::{ENTRY_BYTES, Share, Store};
use crate::{Value, commands::errors};

/// Writes are refused at the limit, and the last one may exceed it by this part, or by this many bytes.
const EXCESS_PART: u64 = 8;
const EXCESS_BYTES_MIN: u64 = 128 << 20;
/// Less growth is not worth an entry of the log.
const RENEWAL_BYTES_MIN: u64 = 1 << 20;
/// A reply's element takes about 128 bytes in the reply and in its session. They may take half as much as the data.
const CAPACITY_PER_ELEMENT: u64 = 256;
/// A reply may have this many elements on any node.
pub(crate) const ELEMENTS_MIN: usize = 1 << 21;

/// What the log says about the memory of a group's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// The data that fits on the smallest node, beside its indexes and its other groups.
    pub bytes: u64,
    /// The groups of a node. They may all grow at once, so each takes only its part of the room until it hears anew.
    pub groups: u64,
    /// The size of the data when it has heard this.
    pub data_bytes: u64,
}

impl Capacity {
    /// The capacity of a group that has its nodes for itself.
    pub fn alone(bytes: u64) -> Capacity {
        Capacity { bytes, groups: 1, data_bytes: 0 }
    }
}

/// What the log says about the memory that a group's nodes have for its indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexCapacity {
    /// The data and the indexes that fit together on the smallest node that keeps its values in memory.
    pub with_data: Option<u64>,
    /// The indexes that fit on the smallest node that keeps them on disk.
    pub alone: Option<u64>,
    /// The groups of a node. As with data, each takes only its part of the room until it hears anew.
    pub groups: u64,
    /// The size of the indexes on the node that has built most of them.
    pub index_bytes: u64,
}

/// The bytes that a command may still add to a store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room(u64);

impl Room {
    pub(crate) const UNLIMITED: Room = Room(u64::MAX);

    /// Fails if a value of this size does not fit.
    pub(crate) fn check(self, bytes: u64) -> Result<(), &'static str> {
        if bytes > self.0 { Err(errors::BEYOND_CAPACITY) } else { Ok(()) }
    }
}

impl Value {
    /// The reply of a command that had no effect, because its result would not fit into the nodes' memory.
    pub const BEYOND_CAPACITY: Value =
        Value::Error(bytes::Bytes::from_static(errors::BEYOND_CAPACITY.as_bytes()));
}

impl Store {
    /// The bytes of data that fit on each node of the group, if the log has said so.
    pub fn capacity(&self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.bytes)
    }

    /// Sets the capacity. All replicas must do that at the same entry.
    pub fn set_capacity(&mut self, capacity: Option<Capacity>) {
        self.capacity = capacity;
    }

    /// Sets the capacity for indexes. All replicas must do that at the same entry.
    pub fn set_index_capacity(&mut self, capacity: Option<IndexCapacity>) {
        // The searches that wait for an index run again.
        self.filled += u64::from(self.index_capacity != capacity && self.index_bytes() > 0);
        self.index_capacity = capacity;
    }

    /// The size of the data on a node that keeps its values in memory.
    pub fn data_bytes(&self) -> u64 {
        self.totals.keys * ENTRY_BYTES + self.totals.bytes
    }

    /// The group's part of `maxmemory`. Above the capacity, it takes the place of that.
    fn own_limit(&self) -> u64 {
        match self.share {
            Share::OneOf(parts) => self.limit.bytes / parts,
            Share::Rest { neighbours, .. } => self.limit.bytes.saturating_sub(neighbours.pinned),
        }
    }

    /// The size that no command takes the data beyond.
    fn ceiling(&self) -> u64 {
        let Some(capacity) = self.capacity() else { return u64::MAX };
        let limit = capacity.max(self.own_limit());
        limit.saturating_add(EXCESS_BYTES_MIN.max(limit / EXCESS_PART))
    }

    /// The sizes of the indexes that are this group's part of the room. An excess lets a store that is merely full keep them.
    fn own_index_part(&self) -> Option<Range<u64>> {
        let IndexCapacity { with_data, alone, groups, index_bytes } = self.index_capacity?;
        let room = |limit: u64, data_bytes| {
            let excess = (EXCESS_BYTES_MIN / groups).max(limit / EXCESS_PART);
            limit.saturating_sub(data_bytes).saturating_add(excess)
        };
        let beside_data = with_data.map(|it| room(it.max(self.own_limit()), self.data_bytes()));
        let ceiling = beside_data.into_iter().chain(alone.map(|it| room(it, 0))).min()?;
        let start = index_bytes.min(ceiling);
        Some(start..start + (ceiling - start) / groups)
    }

    /// The size that the indexes never exceed together (STORE-11).
    pub(super) fn index_bytes_max(&self) -> u64 {
        self.own_index_part().map_or(u64::MAX, |part| part.end)
    }

    /// Whether indexes of this size get more room once the group hears of it, and need that soon.
    pub(super) fn is_index_part_used(&self, index_bytes: u64, is_stalled: bool) -> bool {
        let shared = self.index_capacity.filter(|it| it.groups > 1).zip(self.own_index_part());
        shared.is_some_and(|(capacity, part)| {
            let added = index_bytes.saturating_sub(capacity.index_bytes);
            added > RENEWAL_BYTES_MIN && (is_stalled || added > (part.end - part.start) / 2)
        })
    }

    /// The size that an operation which begins now may take the data to. It may always keep the present size.
    pub fn data_bytes_max(&self) -> u64 {
        self.own_part().map_or(self.ceiling(), |part| part.end).max(self.data_bytes())
    }

    /// The sizes of the data that are this group's part of the room, if it shares its nodes.
    fn own_part(&self) -> Option<Range<u64>> {
        let Capacity { groups, data_bytes, .. } = self.capacity.filter(|it| it.groups > 1)?;
        let (ceiling, start) = (self.ceiling(), data_bytes.min(self.ceiling()));
        Some(start..start + (ceiling - start) / groups)
    }

    /// Whether the group has used half of its part of the room, so that it needs to hear from its nodes again.
    pub fn needs_new_capacity(&self) -> bool {
        let is_half_used = |part: Range<u64>| {
            let added = self.data_bytes().min(self.ceiling()).saturating_sub(part.start);
            added > RENEWAL_BYTES_MIN.max((part.end - part.start) / 2)
        };
        self.own_part().is_some_and(is_half_used) || self.indexes_need_new_capacity()
    }

    /// Whether the capacity forbids writes that add data. With a `maxmemory`, that only happens if evictions fall far behind.
    pub(super) fn is_beyond_capacity(&self) -> bool {
        self.capacity().is_some_and(|capacity| {
            self.data_bytes() > if self.limit.bytes == 0 { capacity } else { self.ceiling() }
        })
    }

    /// The room for a value that replaces one of this size.
    pub(crate) fn room(&self, replaced_bytes: u64) -> Room {
        Room((self.data_bytes_max() - self.data_bytes()).saturating_add(replaced_bytes))
    }

    /// The elements that the replies of one operation in the log may have, if the group has a capacity.
    pub fn logged_elements_max(&self) -> Option<usize> {
        self.capacity().map(|capacity| ELEMENTS_MIN.max((capacity / CAPACITY_PER_ELEMENT) as usize))
    }

    /// The values that a JSON path may select for a command that holds them all. Each may take as much as four elements.
    pub(crate) fn selected_values_max(&self) -> Option<usize> {
        let elements =
            if self.is_on_disk { Some(ELEMENTS_MIN) } else { self.logged_elements_max() };
        elements.filter(|_| self.rules().has_capacity()).map(|elements| elements / 4)
    }

    /// The elements that the running command's reply may have. A read outside the log is built once, at one node.
    pub(crate) fn reply_elements_max(&self) -> Option<usize> {
        match self.is_on_disk {
            true => Some(ELEMENTS_MIN),
            false => self.logged_elements_max().filter(|_| self.is_applying),
        }
    }
}
