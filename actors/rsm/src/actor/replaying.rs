//! The state of a replica that takes entries from the spools of its peers (RSM-10).

use std::{collections::BTreeMap, ops::Range, time::Duration};

use quorate_protocol::{
    NodeId,
    log::{Chosen, Event, Index},
};

use super::spool::{Entries, LEASE};

/// The time for an answer. It doubles with each request that gets none, since a segment may be large.
const PATIENCE: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct Replaying {
    /// What the spool of each peer has, and until when that is believed.
    spools: BTreeMap<NodeId, (Range<Index>, Duration)>,
    /// The entry that was asked for, and when to ask again.
    asked: Option<(Index, Duration)>,
    timeouts: u32,
    /// Selects the peer to ask.
    turn: usize,
    /// Entries after the last position. They wait, since a state without a position cannot be saved.
    partial: Vec<Chosen>,
    /// Whether the last segment was not the end of its spool.
    has_more: bool,
    /// The last entry that came from a spool.
    through: Index,
}

impl Replaying {
    /// Notes what a peer has. Returns where its spool ended before.
    pub(super) fn learn(&mut self, node: NodeId, indexes: Range<Index>, now: Duration) -> Index {
        self.spools.insert(node, (indexes, now + LEASE)).map_or(Index(0), |(former, _)| former.end)
    }

    pub(super) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Whether entries after this one came from a spool.
    pub(super) fn went_beyond(&self, index: Index) -> bool {
        self.through > index
    }

    pub(super) fn stop(&mut self) {
        (self.asked, self.has_more, self.partial) = (None, false, vec![]);
    }

    /// Returns a peer that has what follows the state before `next`, and the first entry to ask it for.
    pub(super) fn source(&mut self, next: Index, now: Duration) -> Option<(NodeId, Index)> {
        self.spools.retain(|_, (_, ends_at)| now < *ends_at);
        if self.asked.take_if(|(_, again_at)| now >= *again_at).is_some() {
            (self.timeouts, self.turn) = (DOUBLINGS_MAX.min(self.timeouts + 1), self.turn + 1);
        }
        self.partial.retain(|entry| entry.index >= next);
        let from = self.partial.last().map_or(next, |entry| entry.index.next());
        let mut holders = self.spools.iter().filter(|(_, (indexes, _))| indexes.contains(&from));
        let place = self.turn.checked_rem(holders.clone().count())?;
        holders.nth(place).map(|(node, _)| (*node, from))
    }

    /// Notes a request, unless one is under way. Returns whether it did.
    pub(super) fn ask(&mut self, from: Index, now: Duration) -> bool {
        let is_free = self.asked.is_none();
        self.asked.get_or_insert((from, now + PATIENCE * (1 << self.timeouts)));
        is_free
    }

    /// Takes a segment, and returns the entries to apply.
    pub(super) fn receive(
        &mut self,
        node: NodeId,
        entries: Entries,
        is_last: bool,
        now: Duration,
    ) -> Option<Event> {
        let Entries { first, proposals, position } = entries;
        let indexes = first..Index(first.0.saturating_add(proposals.len() as u64));
        let (from, _) = self.asked.take_if(|(from, _)| indexes.contains(from))?;
        // The spool has grown since. The peer says so if it has not.
        self.learn(node, first..Index(u64::MAX), now);
        (self.has_more, self.timeouts) = (!is_last, 0);
        let all =
            (first.0..).zip(proposals).map(|(at, proposal)| Chosen { index: Index(at), proposal });
        self.partial.extend(all.filter(|entry| entry.index >= from));
        let position = position.filter(|position| position.index >= from)?;
        let count = self.partial.partition_point(|entry| entry.index <= position.index);
        self.through = self.through.max(position.index);
        Some(Event::Chosen { entries: self.partial.drain(..count).collect(), position })
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::log::Position;

    use super::*;

    const NOW: Duration = Duration::ZERO;
    const PEER: NodeId = NodeId(2);

    /// Returns the indexes that are applied after a segment of four entries.
    fn receive(replaying: &mut Replaying, first: u64, position: Option<u64>) -> Vec<u64> {
        let position = position.map(|at| Position { index: Index(at), ..Position::default() });
        let entries = Entries { first: Index(first), proposals: vec![None; 4], position };
        match replaying.receive(PEER, entries, false, NOW) {
            Some(Event::Chosen { entries, .. }) => entries.iter().map(|it| it.index.0).collect(),
            _ => vec![],
        }
    }

    #[test]
    fn entries_are_applied_once_and_only_up_to_a_position() {
        let replaying = &mut Replaying::default();
        assert!(replaying.ask(Index(3), NOW));
        assert!(receive(replaying, 1, Some(2)).is_empty());
        assert_eq!(replaying.source(Index(3), NOW), Some((PEER, Index(5))));
        assert!(replaying.ask(Index(5), NOW));
        assert!(receive(replaying, 1, Some(4)).is_empty(), "a late answer counts");
        assert_eq!(receive(replaying, 5, Some(6)), [3, 4, 5, 6]);
        assert!(receive(replaying, 5, Some(6)).is_empty(), "a duplicate counts");
        assert_eq!(replaying.source(Index(7), NOW), Some((PEER, Index(9))));
    }

    #[test]
    fn silent_peer_is_replaced_by_one_that_has_the_entry() {
        let (mut replaying, next) = (Replaying::default(), Index(5));
        for (node, first) in [(2, 1), (3, 6), (4, 5)] {
            replaying.learn(NodeId(node), Index(first)..Index(9), NOW);
        }
        assert!(replaying.ask(next, NOW) && !replaying.ask(next, NOW));
        let sources = [NOW, PATIENCE, LEASE].map(|now| replaying.source(next, now).map(|it| it.0));
        assert_eq!(sources, [Some(PEER), Some(NodeId(4)), None]);
    }
}
