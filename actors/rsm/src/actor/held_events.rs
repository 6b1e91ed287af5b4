//! The engine's events that wait for cold values or for room on the disk, or behind one that does.
//!
//! A long run of entries is cut into slices, and each takes a turn at the fetcher. So its values fit the cache, and the
//! engine on the same thread can vote in between.

use std::collections::VecDeque;

use quorate_protocol::log::{Chosen, Event};

use crate::core::entry_bytes;

/// Beyond this, the replica counts as loading, which bounds its log.
const FEW_BYTES_MAX: u64 = 32 << 20;

#[derive(Default)]
pub(super) struct HeldEvents {
    /// The events whose values were requested, and whether each is ready.
    requested: VecDeque<(Event, bool)>,
    /// The number of the first one.
    first: u64,
    /// The later ones.
    postponed: VecDeque<Event>,
    bytes: u64,
}

pub(super) fn entries_of(event: &Event) -> &[Chosen] {
    if let Event::Chosen { entries, .. } = event { entries } else { &[] }
}

fn bytes_of(entries: &[Chosen]) -> u64 {
    entries.iter().map(|entry| entry_bytes(entry.proposal.as_ref())).sum()
}

impl HeldEvents {
    pub(super) fn is_empty(&self) -> bool {
        self.requested.is_empty() && self.postponed.is_empty()
    }

    pub(super) fn is_long(&self) -> bool {
        self.bytes > FEW_BYTES_MAX
    }

    /// Returns an event if its values may be requested now. Otherwise keeps it for [`HeldEvents::next_slice`].
    pub(super) fn admit(&mut self, event: Event, slice_bytes: u64) -> Option<Event> {
        let (count, bytes) = (entries_of(&event).len(), bytes_of(entries_of(&event)));
        let fits = self.bytes + bytes <= slice_bytes || self.bytes == 0 && count == 1;
        if fits && self.postponed.is_empty() {
            return Some(event);
        }
        self.bytes += bytes;
        self.postponed.push_back(event);
        None
    }

    /// Queues an admitted event, and returns its number.
    pub(super) fn push(&mut self, event: Event, is_ready: bool) -> u64 {
        self.bytes += bytes_of(entries_of(&event));
        self.requested.push_back((event, is_ready));
        self.first + self.requested.len() as u64 - 1
    }

    /// An answer from before a restart may release an event early, which is only slower.
    pub(super) fn set_ready(&mut self, number: u64) {
        let place = number.checked_sub(self.first);
        if let Some(held) = place.and_then(|place| self.requested.get_mut(place as usize)) {
            held.1 = true;
        }
    }

    pub(super) fn pop_ready(&mut self) -> Option<Event> {
        self.requested.front().filter(|(_, is_ready)| *is_ready)?;
        let (event, _) = self.requested.pop_front()?;
        (self.first, self.bytes) = (self.first + 1, self.bytes - bytes_of(entries_of(&event)));
        Some(event)
    }

    /// Admits the next postponed events, once the others are done. They end with the entry that reaches `slice_bytes`.
    pub(super) fn next_slice(&mut self, slice_bytes: u64) -> Vec<Event> {
        let (mut slice, mut bytes) = (vec![], 0);
        while self.requested.is_empty()
            && bytes < slice_bytes.max(1)
            && let Some(mut event) = self.postponed.pop_front()
        {
            if let Event::Chosen { entries, position } = &mut event {
                let last = entries.iter().position(|entry| {
                    bytes += entry_bytes(entry.proposal.as_ref());
                    bytes >= slice_bytes
                });
                if let Some(last) = last.filter(|last| last + 1 < entries.len()) {
                    // The core ignores a position that is not at the end of its entries.
                    let position = std::mem::take(position);
                    self.postponed.push_front(Event::Chosen {
                        entries: entries.split_off(last + 1),
                        position,
                    });
                }
            }
            slice.push(event);
        }
        self.bytes -= bytes;
        slice
    }

    /// Removes all events.
    pub(super) fn release(&mut self) -> impl Iterator<Item = Event> {
        (self.first, self.bytes) = (self.first + self.requested.len() as u64, 0);
        self.requested.drain(..).map(|(event, _)| event).chain(self.postponed.drain(..))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use quorate_protocol::log::{Index, Position};

    use super::*;

    fn chosen(indexes: Range<u64>, position: u64) -> Event {
        let entries = indexes.map(|at| Chosen { index: Index(at), proposal: None }).collect();
        Event::Chosen {
            entries,
            position: Position { index: Index(position), ..Position::default() },
        }
    }

    #[test]
    fn long_event_is_cut_into_slices_that_no_later_event_overtakes() {
        let (mut held, bytes) = (HeldEvents::default(), 3 * entry_bytes(None));
        for event in [chosen(1..5, 4), Event::Save, chosen(5..7, 6)] {
            assert_eq!(held.admit(event, bytes), None);
        }
        assert_eq!(held.next_slice(bytes), [chosen(1..4, 0)]);
        let number = held.push(chosen(1..4, 0), false);
        assert_eq!((held.next_slice(bytes), held.pop_ready()), (vec![], None));
        held.set_ready(number);
        assert_eq!(held.pop_ready(), Some(chosen(1..4, 0)));
        assert_eq!(held.next_slice(bytes), [chosen(4..5, 4), Event::Save, chosen(5..7, 6)]);
        assert_eq!(held.admit(chosen(7..10, 9), bytes), Some(chosen(7..10, 9)));
    }
}
