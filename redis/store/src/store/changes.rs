//! Change tracking for keyspace events and client cache invalidation.
//!
//! The store records changes while it applies entries, but only if a client listens. They are not
//! replicated state.

use super::{Address, Store, key_hash::hash};
use crate::{Database, Key, attachment::Tracker};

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

/// A [`KeyEvent`] that is about no key. It requires feature level 9.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Mark {
    /// The events up to the next such mark come from this connection.
    By(Option<Tracker>),
    /// These hash slots have come or gone.
    Moved(u16, u16),
}

impl Mark {
    const NAME: &str = "mark";

    /// Returns the mark that an event stands for.
    pub fn of(event: &KeyEvent) -> Option<Mark> {
        (event.name == Mark::NAME).then(|| quorate_protocol::decode(&event.key).ok())?
    }
}

/// The keys that have changed, for the clients that are queued for them. It is the same on all replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// Their hashes, in the order of the changes.
    pub hashes: Vec<u32>,
    /// Whether any key may have changed.
    pub are_all: bool,
    /// Whether the running command wakes nobody by what it stores.
    is_muted: bool,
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

    /// Takes the keys that have changed since the last call, and sets whether to record further ones.
    pub fn take_touched(&mut self, is_wanted: bool) -> Touched {
        std::mem::replace(&mut self.touched, is_wanted.then(Touched::default)).unwrap_or_default()
    }

    fn touch(&mut self, key: &[u8]) {
        if let Some(touched) = &mut self.touched {
            touched.hashes.push(hash(key));
        }
    }

    pub(crate) fn mute_writes(&mut self, is_muted: bool) {
        if let Some(touched) = &mut self.touched {
            touched.is_muted = is_muted;
        }
    }

    /// Records a mark. Below its feature level, a move counts as a change of any key.
    pub fn note_mark(&mut self, mark: Mark) {
        let Some(ChangeTracker { changes, .. }) = &mut self.notes else { return };
        if self.level.rules().knows_connections() && changes.events.len() < EVENTS_MAX {
            let (database, key) = (Database::FIRST, quorate_protocol::encode(&mark));
            changes.events.push(KeyEvent { database, key, name: Mark::NAME });
        } else {
            changes.has_more = true;
        }
    }

    /// Records that a key is about to be created, if clients have asked for such events.
    pub(super) fn note_if_new(&mut self, address: Address<'_>) {
        let Some((notes, classes)) = self.notes.as_ref().zip(self.users.event_classes()) else {
            return;
        };
        // In Redis, these commands delete their destination first.
        let ([stored, removed], count) = (notes.names, notes.changes.events.len());
        let replaces = matches!(stored, "copy_to" | "rename_to" | "restore");
        if (classes.sends(b"new", true) || classes.sends(b"new", false))
            && (replaces || self.stored(address).is_none_or(|it| it.has_expired(self.now())))
        {
            self.note(address, "new");
            // It also creates the destination before it reports the source.
            if let Some([.., source, new]) =
                self.notes.as_mut().map(|it| &mut it.changes.events[count.saturating_sub(1)..])
                && source.name == removed
                && removed.ends_with("_from")
            {
                std::mem::swap(source, new);
            }
        }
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
        if let Some(notes) = &mut self.notes {
            notes.changes.has_more |= has_more;
        }
    }

    pub(super) fn note_stored(&mut self, address: Address<'_>) {
        if self.touched.as_ref().is_some_and(|it| !it.is_muted) {
            self.touch(address.key);
        }
        if let Some(notes) = &self.notes {
            self.note(address, notes.names[0]);
        }
    }

    pub(super) fn note_expired(&mut self, address: Address<'_>) {
        self.touch(address.key);
        self.note(address, "expired");
    }

    pub(super) fn note_removed(&mut self, address: Address<'_>) {
        self.touch(address.key);
        if let Some(notes) = &self.notes {
            self.note(address, notes.names[1]);
        }
    }

    /// Records that unspecified keys have changed.
    pub fn note_many(&mut self) {
        if let Some(touched) = &mut self.touched {
            touched.are_all = true;
        }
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
