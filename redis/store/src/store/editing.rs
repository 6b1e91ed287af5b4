//! Records the writes to a moving collection in its [`EditList`], and repeats them on its copy.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::log::Index;

use super::{
    Address, Deadline, DirtySlot, Earliest, EditList, Entry, Store, Unix, edit_list::Edit, hash,
    remote::RemoteCall,
};
use crate::{Key, RedisCall, Value, Version, commands};

/// A smaller collection is cheaper to copy again.
const COLLECTION_BYTES_MIN: u64 = 1024;
/// The groups of commands that change a collection's items.
const GROUPS: [&str; 6] = ["geo", "hash", "list", "set", "sorted-set", "stream"];
/// The commands that change a rope's items.
const ON_ROPES: [&str; 4] = ["append", "bitfield", "setbit", "setrange"];
/// Commands that change only a key's deadline. They are not repeated, because each group has a clock of its own.
const ON_DEADLINES: [&str; 5] = ["expire", "expireat", "persist", "pexpire", "pexpireat"];

/// Returns the number of items of a collection that may have an edit list.
fn items(entry: &Entry) -> Option<usize> {
    // Fields expire without a command, and at other moments in the two groups.
    let is_lasting = entry.fields_due() == Earliest::NEVER;
    (entry.is_collection() && is_lasting && entry.weight() >= COLLECTION_BYTES_MIN)
        .then(|| entry.item_count())
}

/// Bounds the memory of all edit lists together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EditBudget {
    cost_max: Option<u64>,
    /// At least their cost, if that is known. Replicas differ in it, so it only says when to count.
    pub(super) estimate: Option<u64>,
}

impl Store {
    fn place_of(&self, key: &[u8]) -> (u16, u32) {
        (self.slot_of(key).number(), hash(key))
    }

    /// Sets whether all groups can repeat edits.
    pub fn allow_edit_lists(&mut self, allows_edit_lists: bool) {
        self.allows_edit_lists = allows_edit_lists;
    }

    /// Sets the bytes that all edit lists may have. All replicas must use the same.
    pub fn limit_edit_lists(&mut self, bytes_max: Option<u64>) {
        self.edit_budget.cost_max = bytes_max;
    }

    /// Notes a new edit. Beyond the budget, all edit lists go, and the next round copies their collections again.
    fn charge_edit(&mut self, cost: usize) {
        let EditBudget { cost_max, estimate } = &mut self.edit_budget;
        *estimate = estimate.map(|it| it + cost as u64);
        if let Some(most) = cost_max.filter(|most| estimate.is_none_or(|it| it > *most))
            && *estimate.insert(self.dirty.iter().flatten().map(DirtySlot::edit_cost).sum()) > most
        {
            self.dirty.iter_mut().flatten().for_each(DirtySlot::drop_edit_lists);
        }
    }

    /// Whether some keys may have edit lists.
    #[inline]
    pub(crate) fn keeps_edit_lists(&self) -> bool {
        self.allows_edit_lists && !self.dirty.is_empty()
    }

    /// Runs a write that accesses only `key`, and adds it to that key's edit list if it can.
    pub(crate) fn edit(
        &mut self,
        call: &RedisCall,
        key: &Key,
        write: impl FnOnce(&mut Store) -> Value,
    ) -> Value {
        let address = self.address(call.database, key);
        let Some(mut edit) = self.begin_edit(call, address) else { return write(self) };
        self.is_editing = true;
        let answer = write(self);
        self.is_editing = false;
        // An attempt may read an earlier time than the edit has, so the new owner could not make the same id.
        if self.may_call_remotely()
            && let (Some(RemoteCall { args, .. }), Value::Bulk(id)) = (&mut edit.call, &answer)
            && let Some(at) = commands::streams::place_of_timed_id(args)
        {
            args[at] = id.clone();
        }
        let place = self.place_of(key);
        let after = self.entry(address).filter(|entry| items(entry).is_some());
        let after = after.map(|entry| (entry.version(), entry.deadline(), entry.weight()));
        // Edits are repeated without these limits, so the refused write would take effect there.
        let is_refused = commands::answers::is_refusal_for_memory(&answer);
        match (self.edit_list_mut(place), after) {
            (Some(edit_list), Some((version, deadline, bytes)))
                if (edit_list.cost as u64) < bytes && !is_refused =>
            {
                let cost = edit.cost();
                edit_list.cost += cost;
                edit_list.edits.push(Edit { version, deadline, ..edit });
                self.undo.last_mut().into_iter().for_each(|undo| undo.edits.push(place));
                self.charge_edit(cost);
            }
            _ => self.mark_key(place.0.into(), key),
        }
        answer
    }

    /// Makes sure that the key has an edit list. Returns `None` if the write cannot be an edit.
    fn begin_edit(&mut self, call: &RedisCall, address: Address<'_>) -> Option<Edit> {
        let (command, place) = (call.command()?, self.place_of(address.key));
        let (dirty, entry) =
            (self.dirty.get(usize::from(place.0))?.as_ref()?, self.entry(address)?);
        let is_repeated = match entry.is_rope() {
            true => ON_ROPES.contains(&command.name),
            false if entry.is_json() => command.group == "json" && self.rules().has_json_trees(),
            false => GROUPS.contains(&command.group),
        };
        let items = items(entry).filter(|_| is_repeated || ON_DEADLINES.contains(&command.name))?;
        let (version, deadline) = (entry.version(), entry.deadline());
        match dirty.edit_list(place.1) {
            Some(edit_list) if edit_list.address() == address => {}
            _ if self.is_dirty(place) => return None,
            _ => {
                let (database, key) = (address.database, Key::copy_from_slice(address.key));
                let original = Some(entry.clone());
                let edit_list = EditList { database, key, edits: vec![], cost: 0, original };
                self.dirty[usize::from(place.0)].as_mut()?.add_edit_list(place.1, edit_list);
            }
        }
        // STORE-3.
        let args = || call.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let call = is_repeated.then(|| RemoteCall { args: args(), unix_us: call.unix_us });
        let Store { time_ms, unix: Unix(unix_origin_ms), level, .. } = *self;
        Some(Edit { call, time_ms, unix_origin_ms, level, items, version, deadline })
    }

    fn edit_list_mut(&mut self, (slot, hash): (u16, u32)) -> Option<&mut EditList> {
        match self.dirty.get_mut(usize::from(slot))? {
            Some(DirtySlot::Edited(_, edit_lists)) => Arc::make_mut(edit_lists).get_mut(&hash),
            _ => None,
        }
    }

    /// Takes back the last edit at a place, because its command was rolled back.
    pub(super) fn undo_edit(&mut self, place: (u16, u32)) {
        if let Some(edit_list) = self.edit_list_mut(place) {
            edit_list.cost -= edit_list.edits.pop().map_or(0, |edit| edit.cost());
        }
    }

    /// Repeats the edits of an [`EditList::part`] on the copy of their collection, which then has this version and deadline.
    /// `scratch` must be empty. Returns false if the copy does not fit the edits.
    pub fn repeat_edits(
        &mut self,
        (address, edits): (Address<'_>, &[u8]),
        (version, deadline): (Version, Option<Deadline>),
        scratch: &mut Store,
    ) -> bool {
        let (slot, edits) =
            (self.slot_of(address.key), quorate_protocol::decode::<Vec<Edit>>(edits));
        let (Some(entry), Ok(edits)) = (self.stored(address), edits) else { return false };
        scratch.set_families(self.families.clone());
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
        self.note_unsaved(slot.index(), address.key);
        edited.map(|entry| self.change(slot.index(), |slot| slot.insert(entry))).is_some()
    }
}
