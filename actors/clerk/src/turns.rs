//! Lets large operations take turns, so that they fit into their node's memory together (CLERK-10).

use std::collections::BTreeMap;

use quorate_protocol::cold::Transit;

/// The memory that a node has for large operations.
#[non_exhaustive]
pub struct MemoryBudget {
    pub(crate) transit: Transit,
    reserve: Box<dyn Fn(u64) -> bool + Send + Sync>,
}

impl MemoryBudget {
    /// `reserve` gets the bytes that would be running. If it returns `false`, the clerk asks again a little later.
    pub fn new(transit: Transit, reserve: impl Fn(u64) -> bool + Send + Sync + 'static) -> Self {
        MemoryBudget { transit, reserve: Box::new(reserve) }
    }
}

/// The first serial of an operation, and the serial of one of its parts.
pub(crate) type Ticket = (u64, u64);

/// One queue. An operation keeps the bytes of all its parts until it ends, since it holds their replies.
#[derive(Default)]
pub(crate) struct Turns {
    waiting: BTreeMap<Ticket, u64>,
    running: BTreeMap<u64, u64>,
    running_bytes: u64,
}

impl Turns {
    /// Returns whether a part may run at once. Otherwise it waits.
    pub(crate) fn request(&mut self, ticket: Ticket, bytes: u64, budget: &MemoryBudget) -> bool {
        self.waiting.insert(ticket, bytes);
        self.waiting.len() == 1 && self.grant(budget).is_some()
    }

    /// Returns the serial of the next part that may run.
    pub(crate) fn grant(&mut self, budget: &MemoryBudget) -> Option<u64> {
        // The oldest running operation gets all its parts, or operations could wait for each other.
        let oldest = self.running.keys().next();
        let of_oldest = oldest.and_then(|it| self.waiting.range((*it, 0)..=(*it, u64::MAX)).next());
        let (&(first, serial), &bytes) = of_oldest.or(self.waiting.first_key_value())?;
        let all = self.running_bytes + bytes;
        let fits = bytes == 0
            || all <= budget.transit.running_bytes_max
            || oldest.is_none_or(|it| *it == first);
        (fits && (budget.reserve)(all)).then(|| {
            self.waiting.remove(&(first, serial));
            *self.running.entry(first).or_default() += bytes;
            self.running_bytes = all;
            serial
        })
    }

    /// Lets the next part run without room of its own, if `is_short` accepts its serial.
    pub(crate) fn exempt_next(&mut self, is_short: impl FnOnce(u64) -> bool) {
        let next = self.waiting.iter_mut().find(|(_, bytes)| **bytes > 0);
        if let Some((_, bytes)) = next.filter(|((_, serial), _)| is_short(*serial)) {
            *bytes = 0;
        }
    }

    /// Removes a part that waits.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) {
        self.waiting.remove(&ticket);
    }

    /// Ends the turn of the operation with this first serial.
    pub(crate) fn end(&mut self, first: u64) {
        self.running_bytes -= self.running.remove(&first).unwrap_or(0);
    }

    /// The serials that wait.
    pub(crate) fn waiting(&self) -> impl ExactSizeIterator<Item = u64> {
        self.waiting.keys().map(|(_, serial)| *serial)
    }

    pub(crate) fn is_waiting(&self, ticket: Ticket) -> bool {
        self.waiting.contains_key(&ticket)
    }

    pub(crate) fn running_bytes(&self) -> u64 {
        self.running_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(has_room: bool) -> MemoryBudget {
        MemoryBudget::new(Transit::new(1, 10, 100), move |_| has_room)
    }

    fn granted(turns: &mut Turns) -> Vec<u64> {
        std::iter::from_fn(|| turns.grant(&budget(true))).collect()
    }

    #[test]
    fn operations_run_in_their_order_and_a_huge_one_runs_alone() {
        let mut turns = Turns::default();
        let runs = [(1, 4), (2, 5), (3, 50), (4, 1)]
            .map(|(at, bytes)| turns.request((at, at), bytes, &budget(true)));
        assert_eq!(runs, [true, true, false, false]);
        let next = [1, 2, 3].map(|first| {
            turns.end(first);
            granted(&mut turns)
        });
        assert_eq!(next, [vec![], vec![3], vec![4]]);
    }

    #[test]
    fn exempt_operations_run_beside_a_huge_one() {
        let mut turns = Turns::default();
        (1..=5).for_each(|at| _ = turns.request((at, at), 50, &budget(true)));
        (0..4).for_each(|_| turns.exempt_next(|serial| serial != 4));
        assert_eq!((granted(&mut turns), turns.running_bytes()), (vec![2, 3], 50));
    }

    #[test]
    fn oldest_running_operation_gets_all_its_parts() {
        let mut turns = Turns::default();
        for ticket in [(2, 2), (4, 4), (1, 1), (4, 5), (2, 3)] {
            turns.request(ticket, 5, &budget(true));
        }
        assert_eq!(granted(&mut turns), [3]);
        turns.end(2);
        assert_eq!(granted(&mut turns), [5]);
    }

    #[test]
    fn operation_waits_until_the_node_has_room() {
        let mut turns = Turns::default();
        assert!(!turns.request((1, 1), 5, &budget(false)));
        assert_eq!(granted(&mut turns), [1]);
    }
}
