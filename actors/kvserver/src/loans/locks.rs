//! The lock table of one group. A request gets all its locks at once, after all earlier conflicting
//! requests have ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_protocol::{
    families::Families,
    planted_bugs::{Bug, is_planted},
};
use serde::{Deserialize, Serialize};

use super::{
    claim::SHARED_SLOT,
    places::{Place, Places},
};
use crate::{HashSlot, Key};

/// A request's place in the order of arrival.
pub(super) type Ticket = u64;
/// An inclusive range of hash slots.
pub(super) type Slots = (u16, u16);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Request<O> {
    owner: O,
    keys: BTreeSet<(u16, Key)>,
    slots: Option<Slots>,
    is_granted: bool,
}

/// Requests of owners `O`, granted or waiting.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Locks<O> {
    requests: BTreeMap<Ticket, Request<O>>,
    /// The queue of each key, ordered by hash slot.
    queues: BTreeSet<(u16, Key, Ticket)>,
    /// The requests for ranges. They are rare, so they are searched one by one.
    ranges: BTreeMap<Ticket, Slots>,
    /// So are those for places, of which each sequencer has one at most.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    places: BTreeMap<Ticket, Arc<Places>>,
}

fn overlap(one: Slots, other: Slots) -> bool {
    one.0 <= other.1 && other.0 <= one.1
}

fn placed(families: &Families, key: &Key) -> (u16, Key) {
    (HashSlot::among(families, key).number(), key.clone())
}

impl<O: Copy> Locks<O> {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// The number of locked keys. A range counts as one.
    pub(super) fn held(&self) -> usize {
        let granted = self.requests.values().filter(|request| request.is_granted);
        let places = self.places.iter().filter(|(ticket, _)| self.is_granted(**ticket));
        let keys = granted.map(|request| request.keys.len() + usize::from(request.slots.is_some()));
        keys.chain(places.map(|(_, places)| places.all().len())).sum()
    }

    /// The number of requests for ranges.
    pub(super) fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// The owners of all requests, in order of arrival.
    pub(super) fn owners(&self) -> impl Iterator<Item = O> {
        self.requests.values().map(|request| request.owner)
    }

    /// The owners of the granted requests.
    pub(super) fn holders(&self) -> impl Iterator<Item = O> {
        self.requests.values().filter(|request| request.is_granted).map(|request| request.owner)
    }

    /// Adds a request. Returns its ticket, and whether it is granted at once.
    pub(super) fn request<'a>(
        &mut self,
        owner: O,
        families: &Families,
        keys: impl Iterator<Item = &'a Key>,
        slots: Option<Slots>,
    ) -> (Ticket, bool) {
        let ticket = self.next_ticket();
        let keys: BTreeSet<(u16, Key)> = keys.map(|key| placed(families, key)).collect();
        self.queues.extend(keys.iter().map(|(slot, key)| (*slot, key.clone(), ticket)));
        self.ranges.extend(slots.map(|slots| (ticket, slots)));
        self.requests.insert(ticket, Request { owner, keys, slots, is_granted: false });
        (ticket, self.grant(ticket))
    }

    /// Adds a request for places.
    pub(super) fn reserve(&mut self, owner: O, places: Arc<Places>) -> Ticket {
        let (ticket, keys) = (self.next_ticket(), BTreeSet::new());
        self.places.insert(ticket, places);
        self.requests.insert(ticket, Request { owner, keys, slots: None, is_granted: false });
        self.grant(ticket);
        ticket
    }

    pub(super) fn is_granted(&self, ticket: Ticket) -> bool {
        self.requests.get(&ticket).is_some_and(|request| request.is_granted)
    }

    /// The places of a request that earlier ones want too, with duplicates.
    pub(super) fn contested(&self, ticket: Ticket) -> impl Iterator<Item = Place> {
        self.places.get(&ticket).into_iter().flat_map(move |own| {
            let keys = self.requests.range(..ticket).flat_map(|(_, request)| &request.keys);
            let places = self.places.range(..ticket).flat_map(|(_, other)| other.all()).copied();
            let named = keys.map(|(slot, key)| Place::in_slot(*slot, key)).chain(places);
            let ranges = self.ranges.range(..ticket).flat_map(|(_, slots)| own.within(*slots));
            ranges.copied().chain(named.filter(|place| own.contains(*place)))
        })
    }

    /// The number of earlier requests.
    pub(super) fn ahead_of(&self, ticket: Ticket) -> usize {
        self.requests.range(..ticket).count()
    }

    fn next_ticket(&self) -> Ticket {
        self.requests.last_key_value().map_or(1, |(last, _)| last + 1)
    }

    /// Adds keys to a granted request, unless another request wants one of them.
    pub(super) fn extend<'a>(
        &mut self,
        ticket: Ticket,
        families: &Families,
        keys: impl Iterator<Item = &'a Key>,
    ) -> bool {
        let Some(request) = self.requests.get(&ticket) else { return false };
        let more: Vec<(u16, Key)> = keys
            .map(|key| placed(families, key))
            .filter(|key| !request.keys.contains(key))
            .collect();
        if more.iter().any(|(slot, key)| self.wanting(*slot, key).next().is_some()) {
            return false;
        }
        self.queues.extend(more.iter().map(|(slot, key)| (*slot, key.clone(), ticket)));
        self.requests.entry(ticket).and_modify(|request| request.keys.extend(more));
        true
    }

    /// Ends a request. Returns the owners of the requests that this unblocks, in order of arrival.
    pub(super) fn release(&mut self, ticket: Ticket) -> Vec<O> {
        let Some(request) = self.requests.remove(&ticket) else { return vec![] };
        self.ranges.remove(&ticket);
        let is_wide = self.places.remove(&ticket).is_some() || request.slots.is_some();
        let mut next: BTreeSet<Ticket> =
            self.ranges.keys().chain(self.places.keys()).copied().collect();
        for (slot, key) in request.keys {
            self.queues.remove(&(slot, key.clone(), ticket));
            next.extend(self.first(slot, &key));
        }
        if is_wide {
            next.extend(self.requests.keys());
        }
        next.retain(|ticket| self.grant(*ticket));
        next.iter().map(|ticket| self.requests[ticket].owner).collect()
    }

    /// Whether a request other than `own` holds a key.
    pub(super) fn holds(&self, families: &Families, key: &Key, own: Option<Ticket>) -> bool {
        let mut others = self.wanting(HashSlot::among(families, key).number(), key);
        others.any(|ticket| Some(ticket) != own && self.requests[&ticket].is_granted)
    }

    /// Whether a request holds a key in these hash slots.
    pub(super) fn holds_any(&self, slots: Slots) -> bool {
        self.within(slots).any(|ticket| self.requests[&ticket].is_granted)
    }

    /// Whether a request holds or awaits a key in these hash slots.
    pub(super) fn wants_any(&self, slots: Slots) -> bool {
        self.within(slots).next().is_some()
    }

    /// Grants a waiting request if no earlier one conflicts with it.
    fn grant(&mut self, ticket: Ticket) -> bool {
        let request = &self.requests[&ticket];
        let is_first = |other: Ticket| other >= ticket;
        let is_free = || {
            request.keys.iter().all(|(slot, key)| self.wanting(*slot, key).all(is_first))
                && request.slots.is_none_or(|slots| self.within(slots).all(is_first))
                && self.contested(ticket).next().is_none()
                // Any operation may read the shared state, even one that locks nothing.
                && self.ranges_over((SHARED_SLOT, SHARED_SLOT)).all(is_first)
        };
        let is_granted = !request.is_granted && (is_free() || is_planted(Bug::KeyLentTwice));
        let is_held =
            |(slot, key): &(u16, Key)| self.wanting(*slot, key).any(|it| self.is_granted(it));
        let is_exclusive = || !request.keys.iter().any(is_held) || is_planted(Bug::KeyLentTwice);
        debug_assert!(!is_granted || is_exclusive(), "LOANS-1: a key is lent twice");
        self.requests.entry(ticket).and_modify(|request| request.is_granted |= is_granted);
        is_granted
    }

    fn first(&self, slot: u16, key: &Key) -> Option<Ticket> {
        let (_, next, ticket) = self.queues.range((slot, key.clone(), 0)..).next()?;
        (next == key).then_some(*ticket)
    }

    /// The first request in a key's queue, and the requests for ranges or places that include it.
    fn wanting(&self, slot: u16, key: &Key) -> impl Iterator<Item = Ticket> {
        let has_it = move |(_, it): &(_, &Arc<Places>)| it.contains(Place::in_slot(slot, key));
        let places = self.places.iter().filter(has_it).map(|(ticket, _)| *ticket);
        self.first(slot, key).into_iter().chain(self.ranges_over((slot, slot))).chain(places)
    }

    fn within(&self, slots: Slots) -> impl Iterator<Item = Ticket> {
        let keys = self.queues.range((slots.0, Key::new(), 0)..);
        let keys = keys.take_while(move |(slot, ..)| *slot <= slots.1).map(|(.., ticket)| *ticket);
        let places = self.places.iter().filter(move |(_, it)| !it.within(slots).is_empty());
        self.ranges_over(slots).chain(places.map(|(ticket, _)| *ticket)).chain(keys)
    }

    fn ranges_over(&self, slots: Slots) -> impl Iterator<Item = Ticket> {
        self.ranges
            .iter()
            .filter(move |(_, range)| overlap(**range, slots))
            .map(|(ticket, _)| *ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(locks: &mut Locks<char>, owner: char, keys: &[&'static str]) -> (Ticket, bool) {
        let keys: Vec<Key> = keys.iter().map(|key| Key::from(*key)).collect();
        locks.request(owner, &Families::default(), keys.iter(), None)
    }

    #[test]
    fn locks_are_granted_in_arrival_order() {
        let mut locks = Locks::default();
        let (first, is_granted) = request(&mut locks, 'a', &["x"]);
        assert!(is_granted);
        let (second, is_granted) = request(&mut locks, 'b', &["x", "y"]);
        assert!(!is_granted);
        assert!(
            !locks.holds(&Families::default(), &"y".into(), None),
            "a waiting request holds nothing"
        );
        assert!(!request(&mut locks, 'c', &["y"]).1, "but no later request overtakes it");
        assert!(request(&mut locks, 'd', &["z"]).1);
        assert!(!locks.extend(first, &Families::default(), [Key::from("y")].iter()));
        assert!(locks.extend(first, &Families::default(), [Key::from("x"), Key::from("w")].iter()));
        assert_eq!(locks.held(), 3);
        assert_eq!(locks.release(first), ['b']);
        assert!(!locks.holds(&Families::default(), &"w".into(), None));
        assert_eq!(locks.release(second), ['c']);
    }

    #[test]
    fn range_lock_waits_for_earlier_key_locks_and_blocks_later_ones() {
        let (mut locks, slot) = (Locks::default(), HashSlot::of(b"x").number());
        let (key, _) = request(&mut locks, 'a', &["x"]);
        let (range, is_granted) =
            locks.request('b', &Families::default(), [].iter(), Some((slot, slot)));
        assert!(!is_granted);
        assert!(!request(&mut locks, 'c', &["{x}other"]).1);
        assert!(request(&mut locks, 'd', &["y"]).1);
        assert_eq!(locks.release(key), ['b']);
        assert!(
            locks.holds(&Families::default(), &"{x}third".into(), None)
                && !locks.holds(&Families::default(), &"x".into(), Some(range))
        );
        assert_eq!(locks.release(range), ['c']);
    }
}
