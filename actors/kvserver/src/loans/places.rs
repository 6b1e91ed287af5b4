//! Short stand-ins for keys, by which a batch reserves thousands of them at little cost.

use quorate_protocol::families::Families;
use serde::{Deserialize, Serialize};

use super::locks::Slots;
use crate::{HashSlot, Store};

/// The hash slot and the hash of a key. Keys that share a place only wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Place(u64);

impl Place {
    pub(super) fn of(families: &Families, key: &[u8]) -> Place {
        Place::in_slot(HashSlot::among(families, key).number(), key)
    }

    pub(super) fn in_slot(slot: u16, key: &[u8]) -> Place {
        Place::new(slot, quorate_redis::hash(key))
    }

    pub(super) fn new(slot: u16, hash: u32) -> Place {
        Place(u64::from(slot) << u32::BITS | u64::from(hash))
    }

    pub(super) fn hash(self) -> u32 {
        self.0 as u32
    }

    pub(super) fn slot(self) -> u16 {
        (self.0 >> u32::BITS) as u16
    }
}

/// A set of places.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Places(Vec<Place>);

impl From<Vec<Place>> for Places {
    fn from(mut places: Vec<Place>) -> Places {
        places.sort_unstable();
        places.dedup();
        Places(places)
    }
}

impl Places {
    pub(super) fn all(&self) -> &[Place] {
        &self.0
    }

    /// The size of each one's keys and values, in all databases.
    pub(super) fn sizes_in(&self, store: &Store) -> impl Iterator<Item = (Place, u64)> {
        let parts = |place: &Place| (HashSlot::numbered(place.slot()), place.hash());
        store.prefetch_places(self.0.iter().map(parts), 0);
        self.0.iter().map(move |place| (*place, store.bytes_at(parts(place).0, place.hash())))
    }

    pub(super) fn contains(&self, place: Place) -> bool {
        self.0.binary_search(&place).is_ok()
    }

    pub(super) fn within(&self, (first, last): Slots) -> &[Place] {
        let rest = &self.0[self.0.partition_point(|place| place.slot() < first)..];
        &rest[..rest.partition_point(|place| place.slot() <= last)]
    }
}
