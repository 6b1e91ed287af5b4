//! Change tracking for keyspace events and client cache invalidation.
//!
//! The store records changes while it applies entries, but only if a client listens. They are not
//! replicated state.

use super::{Address, Store};
use crate::{Database, Key};

/// Maximum buffered events. Further events only set `has_more`.
const EVENTS_MAX: usize = 64 * 1024;

/// A keyspace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key's database.
    pub database: Database,
    /// The key.
    pub key: Key,
    /// The Redis event name. Empty for a change that has no named event.
    pub name: &'static str,
}

/// The changes made by applied log entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The events, in order.
    pub events: Vec<KeyEvent>,
    /// Any other key may have changed too.
    pub has_more: bool,
}

/// The recorded changes and the current event names.
#[derive(Clone, Debug)]
pub(super) struct ChangeTracker {
    changes: Changes,
    /// The event names for a write and for a removal.
    names: [&'static str; 2],
}

impl Store {
    /// Enables or disables change tracking.
    pub fn note_changes(&mut self, wanted: bool) {
        match wanted {
            false => self.notes = None,
            true if self.notes.is_none() => {
                let (changes, names) = (Changes::default(), ["", "del"]);
                self.notes = Some(ChangeTracker { changes, names });
            }
            true => {}
        }
    }

    pub(crate) fn notes_changes(&self) -> bool {
        self.notes.is_some()
    }

    /// Takes the recorded changes, if any.
    pub fn take_changes(&mut self) -> Option<Changes> {
        let changes = std::mem::take(&mut self.notes.as_mut()?.changes);
        (changes != Changes::default()).then_some(changes)
    }

    /// Sets the event names for subsequent writes and removals.
    pub(crate) fn name_changes(&mut self, stored: &'static str, removed: &'static str) {
        if let Some(notes) = &mut self.notes {
            notes.names = [stored, removed];
        }
    }

    /// Records an event for a key.
    pub(crate) fn note(&mut self, Address { database, key }: Address<'_>, name: &'static str) {
        let Some(ChangeTracker { changes, .. }) = &mut self.notes else { return };
        let database = self.users.numbering().number(database);
        if changes.events.len() < EVENTS_MAX {
            changes.events.push(KeyEvent { database, key: Key::copy_from_slice(key), name });
        } else {
            changes.has_more = true;
        }
    }

    /// Records the changes of another store.
    pub(super) fn note_all(&mut self, Changes { events, has_more }: Changes) {
        for KeyEvent { database, key, name } in &events {
            self.note(Address::new(*database, key), name);
        }
        if has_more {
            self.note_many();
        }
    }

    pub(super) fn note_stored(&mut self, address: Address<'_>) {
        if let Some(notes) = &self.notes {
            self.note(address, notes.names[0]);
        }
    }

    pub(super) fn note_removed(&mut self, address: Address<'_>) {
        if let Some(notes) = &self.notes {
            self.note(address, notes.names[1]);
        }
    }

    /// Records that unspecified keys have changed.
    pub fn note_many(&mut self) {
        if let Some(notes) = &mut self.notes {
            notes.changes.has_more = true;
        }
    }

    /// Returns the number of recorded events.
    pub(super) fn events(&self) -> usize {
        self.notes.as_ref().map_or(0, |notes| notes.changes.events.len())
    }

    /// Discards the events of changes that were rolled back.
    pub(super) fn truncate_events(&mut self, events: usize) {
        if let Some(notes) = &mut self.notes {
            notes.changes.events.truncate(events);
        }
    }
}
