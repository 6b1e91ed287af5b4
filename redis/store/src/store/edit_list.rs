//! The edits of a collection while its shard is copied. The new owner repeats them, so the collection is copied only once.
//!
//! An edit list begins with the first change of a round, and holds commands on that key alone. Any other change ends it, and the
//! next round then carries the whole key.

use quorate_protocol::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::{Address, CollectionPart, Deadline, Entry, remote::RemoteCall};
use crate::{Database, Key, Pair, PairExtras, Version};

/// The work for one edit, as a number of bytes that take as long.
const EDIT_COST: usize = 64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Edit {
    pub(super) call: Option<RemoteCall>,
    /// The clocks and the level that the command has seen.
    pub(super) time_ms: u64,
    pub(super) unix_origin_ms: i64,
    pub(super) level: FeatureLevel,
    /// The number of items before it. A copy with another number is incomplete.
    pub(super) items: usize,
    /// The key's version and deadline after it.
    pub(super) version: Version,
    pub(super) deadline: Option<Deadline>,
}

impl Edit {
    pub(super) fn cost(&self) -> usize {
        EDIT_COST + self.call.as_ref().map_or(0, RemoteCall::weight)
    }
}

/// The edits of one collection during one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EditList {
    pub(super) database: Database,
    pub(super) key: Key,
    pub(super) edits: Vec<Edit>,
    pub(super) cost: usize,
    /// The entry when the round began. A checkpoint omits it. If a restarted replica then fails to supply it, the new owner
    /// notices at the next edit, and starts over.
    #[serde(skip)]
    pub(super) original: Option<Entry>,
}

impl EditList {
    /// The form of a [`CollectionPart`] that holds edits.
    pub const FORM: u8 = u8::MAX;

    /// The work of sending the edits, in bytes.
    pub fn cost(&self) -> usize {
        self.cost
    }

    /// Encodes edits from index `from` until they reach `bytes_max`. Also returns their cost, and the next index unless they
    /// are the last. Returns `None` if there is no such edit.
    pub fn part(&self, from: usize, bytes_max: usize) -> Option<(Pair, usize, Option<usize>)> {
        let (rest, mut cost) = (self.edits.get(from..)?, 0);
        let fits = |edit: &&Edit| {
            let has_room = cost == 0 || cost < bytes_max;
            cost += if has_room { edit.cost() } else { 0 };
            has_room
        };
        let edits: Vec<&Edit> = rest.iter().take_while(fits).collect();
        let (Edit { version, deadline, .. }, is_last) = (edits.last()?, edits.len() == rest.len());
        let part = Some(CollectionPart { form: EditList::FORM, from: from as u64, is_last });
        let extras = PairExtras { database: self.database, deadline: *deadline, part };
        let value = quorate_protocol::encode(&edits);
        let pair = Pair { key: self.key.clone(), value, version: *version, extras };
        Some((pair, cost, (!is_last).then_some(from + edits.len())))
    }

    pub(super) fn address(&self) -> Address<'_> {
        Address::new(self.database, &self.key)
    }

    /// Returns what an entry at the edit list's place was when the round began, if this replica knows it.
    pub(super) fn original<'a>(&'a self, entry: &'a Entry) -> Option<&'a Entry> {
        if entry.address() == self.address() { self.original.as_ref() } else { Some(entry) }
    }
}
