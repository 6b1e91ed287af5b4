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
    /// The data and the indexes that fit there together.
    pub with_indexes: u64,
    /// The groups of a node. They may all grow at once, so each takes only its part of the room until it hears anew.
    pub groups: u64,
    /// The size of the data when it has heard this.
    pub data_bytes: u64,
}

impl Capacity {
    /// The capacity of a group that has its nodes for itself.
    pub fn alone(bytes: u64) -> Capacity {
        Capacity { bytes, with_indexes: bytes, groups: 1, data_bytes: 0 }
    }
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

    /// The size that the indexes never exceed together (STORE-11). Its excess lets a store that is merely full keep its indexes.
    pub(super) fn index_bytes_max(&self) -> u64 {
        let Some(Capacity { with_indexes, groups, .. }) = self.capacity else { return u64::MAX };
        let limit = with_indexes.max(self.own_limit());
        let excess = (EXCESS_BYTES_MIN / groups).max(limit / EXCESS_PART);
        limit.saturating_sub(self.data_bytes()).saturating_add(excess)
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
        self.own_part().is_some_and(is_half_used)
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

    /// The elements that the running command's reply may have. A read outside the log is built once, at one node.
    pub(crate) fn reply_elements_max(&self) -> Option<usize> {
        match self.is_on_disk {
            true => Some(ELEMENTS_MIN),
            false => self.logged_elements_max().filter(|_| self.is_applying),
        }
    }
}
