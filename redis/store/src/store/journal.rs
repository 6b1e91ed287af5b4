//! The edits of a collection while its shard is copied. The new owner repeats them, so the collection is copied only once.
//!
//! A journal begins with the first change of a round, and holds commands on that key alone. Any other change ends it, and the
//! next round then carries the whole key.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::{FeatureLevel, log::Index};
use serde::{Deserialize, Serialize};

use super::{
    Address, CollectionPart, Deadline, DirtySlot, Earliest, Entry, Store, Unix, hash,
    remote::RemoteCall,
};
use crate::{Database, HashSlot, Key, Pair, PairExtras, RedisCall, Version, commands};

/// A smaller collection is cheaper to copy again.
const COLLECTION_BYTES_MIN: u64 = 1024;
/// The work for one edit, as a number of bytes that take as long.
const EDIT_COST: usize = 64;
/// The groups of commands that change a collection's items.
const GROUPS: [&str; 6] = ["geo", "hash", "list", "set", "sorted-set", "stream"];
/// Commands that change only a key's deadline. They are not repeated, because each group has a clock of its own.
const ON_DEADLINES: [&str; 5] = ["expire", "expireat", "persist", "pexpire", "pexpireat"];

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Edit {
    call: Option<RemoteCall>,
    /// The clocks and the level that the command has seen.
    time_ms: u64,
    unix_origin_ms: i64,
    level: FeatureLevel,
    /// The number of items before it. A copy with another number is incomplete.
    items: usize,
    /// The key's version and deadline after it.
    version: Version,
    deadline: Option<Deadline>,
}

impl Edit {
    fn cost(&self) -> usize {
        EDIT_COST + self.call.as_ref().map_or(0, RemoteCall::weight)
    }
}

/// The edits of one collection during one round. Requires feature level 5.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Journal {
    database: Database,
    key: Key,
    edits: Vec<Edit>,
    cost: usize,
    /// The entry when the round began. A checkpoint omits it. If a restarted replica then fails to supply it, the new owner
    /// notices at the next edit, and starts over.
    #[serde(skip)]
    original: Option<Entry>,
}

impl Journal {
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
        let part = Some(CollectionPart { form: Journal::FORM, from: from as u64, is_last });
        let extras = PairExtras { database: self.database, deadline: *deadline, part };
        let value = quorate_protocol::encode(&edits);
        let pair = Pair { key: self.key.clone(), value, version: *version, extras };
        Some((pair, cost, (!is_last).then_some(from + edits.len())))
    }

    fn address(&self) -> Address<'_> {
        Address::new(self.database, &self.key)
    }

    /// Returns what an entry at the journal's place was when the round began, if this replica knows it.
    pub(super) fn original<'a>(&'a self, entry: &'a Entry) -> Option<&'a Entry> {
        if entry.address() == self.address() { self.original.as_ref() } else { Some(entry) }
    }
}

/// Returns the number of items of a collection that may have a journal.
fn items(entry: &Entry) -> Option<usize> {
    // Fields expire without a command, and at other moments in the two groups.
    let collection = entry.collection().filter(|collection| collection.due() == Earliest::NEVER)?;
    (entry.weight() >= COLLECTION_BYTES_MIN).then(|| collection.carried_len())
}

fn place_of(key: &[u8]) -> (u16, u32) {
    (HashSlot::of(key).number(), hash(key))
}

impl Store {
    /// Sets whether all groups can repeat edits.
    pub fn allow_journals(&mut self, allows_journals: bool) {
        self.allows_journals = allows_journals;
    }

    /// Whether some keys may have journals.
    #[inline]
    pub(crate) fn keeps_journals(&self) -> bool {
        self.allows_journals && !self.dirty.is_empty()
    }

    /// Runs a write that accesses only `key`, and adds it to that key's journal if it can.
    pub(crate) fn edit<T>(
        &mut self,
        call: &RedisCall,
        key: &Key,
        write: impl FnOnce(&mut Store) -> T,
    ) -> T {
        let address = Address::new(call.database, key);
        let Some(edit) = self.begin_edit(call, address) else { return write(self) };
        self.is_editing = true;
        let answer = write(self);
        self.is_editing = false;
        let place = place_of(key);
        let after = self.entry(address).filter(|entry| items(entry).is_some());
        let after = after.map(|entry| (entry.version(), entry.deadline(), entry.weight()));
        match (self.journal_mut(place), after) {
            (Some(journal), Some((version, deadline, bytes))) if (journal.cost as u64) < bytes => {
                journal.cost += edit.cost();
                journal.edits.push(Edit { version, deadline, ..edit });
                self.undo.last_mut().into_iter().for_each(|undo| undo.edits.push(place));
            }
            _ => self.mark_key(place.0.into(), key),
        }
        answer
    }

    /// Makes sure that the key has a journal. Returns `None` if the write cannot be an edit.
    fn begin_edit(&mut self, call: &RedisCall, address: Address<'_>) -> Option<Edit> {
        let (command, place) = (call.command()?, place_of(address.key));
        let (dirty, entry) =
            (self.dirty.get(usize::from(place.0))?.as_ref()?, self.entry(address)?);
        let is_repeated = GROUPS.contains(&command.group);
        let items = items(entry).filter(|_| is_repeated || ON_DEADLINES.contains(&command.name))?;
        let (version, deadline) = (entry.version(), entry.deadline());
        match dirty.journal(place.1) {
            Some(journal) if journal.address() == address => {}
            _ if self.is_dirty(place) => return None,
            _ => {
                let (database, key) = (address.database, Key::copy_from_slice(address.key));
                let original = Some(entry.clone());
                let journal = Journal { database, key, edits: vec![], cost: 0, original };
                self.dirty[usize::from(place.0)].as_mut()?.add_journal(place.1, journal);
            }
        }
        // STORE-3.
        let args = || call.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let call = is_repeated.then(|| RemoteCall { args: args(), unix_us: call.unix_us });
        let Store { time_ms, unix: Unix(unix_origin_ms), level, .. } = *self;
        Some(Edit { call, time_ms, unix_origin_ms, level, items, version, deadline })
    }

    fn journal_mut(&mut self, (slot, hash): (u16, u32)) -> Option<&mut Journal> {
        match self.dirty.get_mut(usize::from(slot))? {
            Some(DirtySlot::Edited(_, journals)) => Arc::make_mut(journals).get_mut(&hash),
            _ => None,
        }
    }

    /// Takes back the last edit at a place, because its command was rolled back.
    pub(super) fn undo_edit(&mut self, place: (u16, u32)) {
        if let Some(journal) = self.journal_mut(place) {
            journal.cost -= journal.edits.pop().map_or(0, |edit| edit.cost());
        }
    }

    /// Repeats the edits of a [`Journal::part`] on the copy of their collection, which then has this version and deadline.
    /// `scratch` must be empty. Returns false if the copy does not fit the edits.
    pub fn repeat_edits(
        &mut self,
        (address, edits): (Address<'_>, &[u8]),
        (version, deadline): (Version, Option<Deadline>),
        scratch: &mut Store,
    ) -> bool {
        let (slot, edits) =
            (HashSlot::of(address.key), quorate_protocol::decode::<Vec<Edit>>(edits));
        let (Some(entry), Ok(edits)) = (self.stored(address), edits) else { return false };
        scratch.restore(Entry::new(address, entry.content(), version, None));
        let repeat = |Edit { call, time_ms, unix_origin_ms, level, items: before, .. }: &Edit| {
            let fits = scratch.stored(address).and_then(items) == Some(*before);
            scratch.at(Index(0), *time_ms);
            (scratch.unix, scratch.level) = (Unix(*unix_origin_ms), *level);
            if let Some(call) = call.as_ref().filter(|_| fits) {
                commands::apply(scratch, &call.in_database(address.database));
            }
            fits
        };
        let fits = edits.iter().all(repeat);
        let edited = scratch.stored(address).filter(|entry| fits && items(entry).is_some());
        let edited = edited.map(|entry| Entry::new(address, entry.content(), version, deadline));
        scratch.cut(slot.number()..=slot.number());
        edited.map(|entry| self.change(slot.index(), |slot| slot.insert(entry))).is_some()
    }
}
