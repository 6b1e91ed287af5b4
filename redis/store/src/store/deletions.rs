//! Tracks recently deleted keys, so that WATCH notices a key that was created and deleted again.
//!
//! A new key's version starts above the highest deleted version of its hash slot. WATCH reads that
//! version. If the key is later deleted at a higher version, it has existed in between. Each slot
//! remembers its latest deletions, so deleting another key does not abort the transaction. A
//! forgotten deletion counts as a deletion of every key in the slot.

use std::collections::{BTreeSet, VecDeque};

use quorate_protocol::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::{Entry, Slot, hash};
use crate::{Database, Numbering, Version};

/// The most deletions that one hash slot remembers. A script copies them, and EXEC searches them.
const SLOT_DELETIONS_MAX: usize = 1024;
/// The encoded size of a deletion in a message, at most.
const DELETION_BYTES: usize = 16;

/// A deleted key, by its hash, and its last version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deletion {
    pub(crate) database: Database,
    pub(crate) hash: u32,
    pub(crate) version: Version,
}

impl Deletion {
    pub(super) fn of(entry: &Entry, numbering: &Numbering) -> Deletion {
        Deletion {
            database: entry.database(),
            hash: hash(entry.key()),
            version: numbering.version(entry),
        }
    }
}

/// The recently deleted keys of one hash slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deletions {
    /// The highest version among the deletions that are not in `recent`.
    pub(crate) forgotten: Version,
    /// The oldest is first. Empty below feature level 5.
    pub(crate) recent: VecDeque<Deletion>,
}

impl Deletions {
    /// The approximate size in a message.
    pub(super) fn weight(&self) -> usize {
        DELETION_BYTES * (1 + self.recent.len())
    }

    /// Returns only the deletions of keys with these hashes.
    pub(super) fn of_hashes(&self, hashes: &BTreeSet<u32>) -> Deletions {
        let recent = self.recent.iter().filter(|one| hashes.contains(&one.hash));
        Deletions { forgotten: self.forgotten, recent: recent.copied().collect() }
    }

    /// Returns the deletions that `before` lacks.
    pub(super) fn without(&self, before: &Deletions) -> Deletions {
        let recent = self.recent.iter().filter(|one| !before.recent.contains(one));
        Deletions { forgotten: self.forgotten, recent: recent.copied().collect() }
    }

    pub(super) fn keep_newest(&mut self, count: usize) {
        let oldest = self.recent.drain(..self.recent.len().saturating_sub(count));
        self.forgotten = oldest.map(|one| one.version).fold(self.forgotten, Version::max);
    }

    /// Whether a key may have been deleted at a version above `lost`.
    pub(super) fn may_include(
        &self,
        key: &[u8],
        is_in: impl Fn(Database) -> bool,
        lost: Version,
    ) -> bool {
        let hash = hash(key);
        self.forgotten > lost
            || self
                .recent
                .iter()
                .any(|one| one.version > lost && one.hash == hash && is_in(one.database))
    }
}

impl Slot {
    /// Makes new keys start above the version of a removed entry.
    pub(super) fn note_deleted(&mut self, deletion: Deletion, level: FeatureLevel) {
        match level.rules().remembers_deletions() && deletion.version > self.deleted.forgotten {
            true => self.remember(deletion),
            false => self.raise_lost(deletion.version),
        }
    }

    /// Makes new keys start above `lost`, as if any key may have been deleted at that version.
    pub(super) fn raise_lost(&mut self, lost: Version) {
        self.lost = self.lost.max(lost);
        self.deleted.forgotten = self.deleted.forgotten.max(lost);
    }

    pub(crate) fn remember(&mut self, deletion: Deletion) {
        self.lost = self.lost.max(deletion.version);
        self.deleted.keep_newest(SLOT_DELETIONS_MAX - 1);
        self.deleted.recent.push_back(deletion);
    }
}
