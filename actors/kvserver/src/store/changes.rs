//! Changes for clients that listen: keyspace events, and keys that their caches must drop.
//!
//! They are noted while entries are applied, if any client listens. They are no part of the state.

use super::{Address, Store};
use crate::{Database, Key};

/// Events that wait to be taken. Of more only is told that there were more.
const EVENTS_MAX: usize = 64 * 1024;

/// Something that has happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The database that it is in.
    pub database: Database,
    /// Which key.
    pub key: Key,
    /// Redis' name for it; empty: it has none, but the key has changed.
    pub name: &'static str,
}

/// What entries of the log have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// In the order in which it happened.
    pub events: Vec<KeyEvent>,
    /// Any other key may have changed too.
    pub has_more: bool,
}

/// What is noted, and how the changes are called that are being made.
#[derive(Clone, Debug)]
pub(super) struct Notes {
    changes: Changes,
    /// Of a key that is stored, and of one that is removed.
    names: [&'static str; 2],
    /// How many events there were before the script that is running.
    before_script: usize,
}

impl Store {
    /// Notes changes from now on, or no longer.
    pub(crate) fn note_changes(&mut self, wanted: bool) {
        match wanted {
            false => self.notes = None,
            true if self.notes.is_none() => {
                let (changes, names) = (Changes::default(), ["", "del"]);
                self.notes = Some(Notes { changes, names, before_script: 0 });
            }
            true => {}
        }
    }

    pub(crate) fn notes_changes(&self) -> bool {
        self.notes.is_some()
    }

    /// Takes what was noted, if there is anything.
    pub(crate) fn take_changes(&mut self) -> Option<Changes> {
        let changes = std::mem::take(&mut self.notes.as_mut()?.changes);
        (changes != Changes::default()).then_some(changes)
    }

    /// The changes that follow have these names: where a key is stored, and where it is removed.
    pub(crate) fn name_changes(&mut self, stored: &'static str, removed: &'static str) {
        if let Some(notes) = &mut self.notes {
            notes.names = [stored, removed];
        }
    }

    /// Something has happened to a key.
    pub(crate) fn note(&mut self, Address { database, key }: Address<'_>, name: &'static str) {
        let Some(Notes { changes, .. }) = &mut self.notes else { return };
        if changes.events.len() < EVENTS_MAX {
            changes.events.push(KeyEvent { database, key: Key::copy_from_slice(key), name });
        } else {
            changes.has_more = true;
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

    /// Keys have changed that nobody counts.
    pub(crate) fn note_many(&mut self) {
        if let Some(notes) = &mut self.notes {
            notes.changes.has_more = true;
        }
    }

    /// A script begins, which may be undone.
    pub(super) fn note_script(&mut self) {
        if let Some(notes) = &mut self.notes {
            notes.before_script = notes.changes.events.len();
        }
    }

    /// It is undone: nothing of it has happened.
    pub(super) fn forget_script(&mut self) {
        if let Some(notes) = &mut self.notes {
            notes.changes.events.truncate(notes.before_script);
        }
    }
}
