//! The keys that an attempt accesses, and how much of each it needs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{RemoteCalls, Slot, Stretches, listing::Listing, remote::Caller};
use crate::Key;

/// How much of a key's entry to copy. Each variant includes what the previous ones copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    /// The type, version and deadline.
    Version,
    /// Also the value, if it is small.
    Small,
    /// Also the value, if it is a string.
    String,
    /// Also the value, of any size.
    Whole,
}

/// The keys that an attempt has accessed.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Access {
    /// How much of each key the attempt needs. [`Need::Small`] means that remote calls can take the place of a large value.
    /// Omits keys in [`Store::served`](super::Store::served).
    pub keys: BTreeMap<Key, Need>,
    /// Whether a script ran a keyspace-wide command.
    pub is_about_all: bool,
    /// Whether a command may have moved a deadline to another key.
    pub moves_deadlines: bool,
    /// The keys that have copies, and the subset whose values were omitted.
    pub(super) borrowed: BTreeSet<Key>,
    pub(super) omitted: BTreeSet<Key>,
    /// The borrowed hash slots, each with its copies before the attempt.
    pub(super) borrowed_slots: BTreeMap<usize, Option<Arc<Slot>>>,
    /// The bytes of the large collections among those copies.
    pub(super) borrowed_warm_bytes: u64,
    /// The highest version of each lender, if it has told that.
    pub(super) lenders_highest: Vec<Option<crate::Version>>,
    pub(super) listing: Listing,
    /// `Some` if the attempt may make remote calls.
    pub(super) caller: Option<Caller>,
}

impl Access {
    /// The accessed keys that have no copy.
    pub fn not_borrowed(&self) -> impl Iterator<Item = &Key> {
        self.keys.keys().filter(|key| !self.borrowed.contains(*key))
    }

    /// Whether a command has needed a value that was omitted, or the reply to a call that was not tried.
    pub fn lacks_values(&self) -> bool {
        self.omitted.iter().any(|key| self.keys.get(key) == Some(&Need::Whole))
            || self.caller.as_ref().is_some_and(Caller::has_guessed)
    }

    /// What its commands on all keys have needed beyond the copies.
    pub fn lacking_stretches(&self) -> Option<&Stretches> {
        self.listing.lacking.as_ref()
    }

    /// The remote calls that the attempt has made, and the time that it has read.
    pub fn remote_calls(&self) -> RemoteCalls {
        self.caller.as_ref().map(|caller| caller.made.clone()).unwrap_or_default()
    }

    /// Raises the need of a key. Returns false if it was as high already.
    pub(super) fn note(&mut self, key: &[u8], need: Need) -> bool {
        let is_new = self.keys.get(key).is_none_or(|recorded| *recorded < need);
        if is_new {
            self.keys.insert(Key::copy_from_slice(key), need);
        }
        is_new
    }
}
