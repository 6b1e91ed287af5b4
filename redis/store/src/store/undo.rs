//! Rolls back a script or transaction that exceeds its limits, or an attempt that missed a key.

use std::{collections::BTreeMap, sync::Arc};

use super::{Store, Undo};

impl Store {
    /// Runs commands, and rolls back all their effects if `run` returns `None`.
    pub fn all_or_nothing<R>(&mut self, run: impl FnOnce(&mut Store) -> Option<R>) -> Option<R> {
        let before = (self.unix, self.limit, self.functions.clone());
        self.keep_undo();
        let result = run(self);
        self.end_undo(result.is_none());
        if result.is_none() {
            (self.unix, self.limit, self.functions) = before;
        }
        result
    }

    /// Starts recording changes for rollback.
    pub(crate) fn keep_undo(&mut self) {
        self.undo.push(Undo {
            slots: BTreeMap::new(),
            events: self.events(),
            users: self.users.clone(),
            edits: vec![],
        });
    }

    /// Stops the last recording, and rolls its changes back if `is_undone` is set.
    pub(crate) fn end_undo(&mut self, is_undone: bool) {
        let Some(Undo { slots, events, users, edits }) = self.undo.pop() else { return };
        self.indexes.end_undo(is_undone);
        let former = if is_undone { slots.clone() } else { BTreeMap::new() };
        match self.undo.last_mut() {
            Some(outer) if outer.slots.is_empty() => outer.slots = slots,
            Some(outer) => {
                slots.into_iter().for_each(|(at, slot)| _ = outer.slots.entry(at).or_insert(slot))
            }
            None => {}
        }
        if is_undone {
            self.users = users;
            self.truncate_events(events);
            edits.into_iter().for_each(|place| self.undo_edit(place));
        } else if let Some(outer) = self.undo.last_mut() {
            outer.edits.extend(edits);
        }
        for (at, former) in former {
            self.change(at, |slot| *slot = former.map(Arc::unwrap_or_clone).unwrap_or_default());
        }
        if is_undone {
            self.withdraw_remote_calls();
        }
    }
}
