//! Fills one piece of an outgoing shard.

use std::{cmp::Ordering, ops::RangeInclusive};

use quorate_rsm::Sessions;

use super::messages::{Cursor, Pair, PairExtras, Piece};
use crate::{
    Key, Reply, Store,
    store::{Address, Entry, Text, hash},
};

/// Each `add_` method continues after a cursor, and returns whether all the rest has fitted.
pub(super) struct PieceBuilder<'a> {
    store: &'a Store,
    piece: &'a mut Piece,
    bytes: usize,
    bytes_max: usize,
}

impl<'a> PieceBuilder<'a> {
    pub(super) fn new(store: &'a Store, piece: &'a mut Piece, bytes_max: usize) -> Self {
        PieceBuilder { store, piece, bytes: 0, bytes_max }
    }

    pub(super) fn add_sessions(&mut self, sessions: &Sessions<Reply>, after: &Cursor) -> bool {
        let client = match after {
            Cursor::Start => Some(None),
            Cursor::Client(client_id) => Some(Some(*client_id)),
            Cursor::Key(_) | Cursor::Hash(..) | Cursor::Items { .. } => None,
        };
        if let Some(client) = client {
            for (client_id, image) in sessions.after(client) {
                if self.is_full() {
                    return false;
                }
                self.bytes += image.weight() + image.replies().map(Reply::weight).sum::<usize>();
                self.piece.sessions.push((client_id, image));
                self.piece.next = Some(Cursor::Client(client_id));
            }
        }
        true
    }

    pub(super) fn add_by_key(&mut self, slots: RangeInclusive<u16>, last: Option<&Key>) -> bool {
        for entry in self.store.entries_by_key(slots, last) {
            if self.is_full() {
                return false;
            }
            self.bytes += entry.weight() as usize + 16;
            self.piece.pairs.push(self.pair(&entry));
            self.piece.next = self.piece.pairs.last().map(|pair| Cursor::Key(pair.key.clone()));
        }
        true
    }

    pub(super) fn add_by_hash(&mut self, slots: RangeInclusive<u16>, after: &Cursor) -> bool {
        let from = match after {
            Cursor::Hash(slot, hash) => match hash.checked_add(1) {
                Some(hash) => (*slot, hash),
                None => (*slot + 1, 0),
            },
            Cursor::Items { place, .. } => *place,
            _ => (0, 0),
        };
        let mut last = None;
        for (slot, entry) in self.store.entries_from(slots, from) {
            let place = (slot, hash(entry.key()));
            // Keys with the same hash go in the same piece.
            if self.is_full() && last != Some(place) {
                return false;
            }
            let first = match after {
                Cursor::Items { place: within, key: (database, key), from } if *within == place => {
                    match entry.address().cmp(&Address { database: *database, key }) {
                        Ordering::Less => continue,
                        Ordering::Equal => *from as usize,
                        Ordering::Greater => 0,
                    }
                }
                _ => 0,
            };
            let mut pair = self.pair(entry);
            if let Some(collection) = entry.collection() {
                let room = self.bytes_max.saturating_sub(self.bytes);
                let (part, items, to) = collection.part(first, room, self.store.time_ms());
                (pair.value, pair.extras.part) = (items, Some(part));
                if !part.is_last {
                    let key = (pair.extras.database, pair.key.clone());
                    self.piece.next = Some(Cursor::Items { place, key, from: to as u64 });
                    self.piece.pairs.push(pair);
                    return false;
                }
            }
            self.bytes += pair.key.len() + pair.value.len() + 16;
            self.piece.pairs.push(pair);
            self.piece.next = Some(Cursor::Hash(place.0, place.1));
            last = Some(place);
        }
        true
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max && self.bytes > 0
    }

    fn pair(&self, entry: &Entry) -> Pair {
        let Address { database, key } = entry.address();
        let value = entry.text().map(Text::into_bytes).unwrap_or_default();
        let key = Key::copy_from_slice(key);
        let deadline = entry.deadline().map(|at| at.since(self.store.time_ms()));
        let extras = PairExtras { database, deadline, part: None };
        Pair { key, value, version: entry.version(), extras }
    }
}
