//! Released entries, and the order of a group's pending entries by idle time.
//!
//! A released entry is pending for a reserved consumer. Its delivery time is its rank among the released ones, which is so
//! small that every claim takes it.
//!
//! ```text
//! note     Idle | group | 0 if released, or 1 | given u64          id
//! ```
//! A group gets this index once it has many pending entries, or uses XNACK or CLAIM. It is maintained while it is not empty.

use smallvec::SmallVec;

use super::{
    Id, Pending, Stream,
    notes::{Name, Topic},
};

/// The consumer of the released entries.
const NOBODY: &[u8] = b"\xff\xffnobody";

/// The index of this many pending entries is built in no time, so a queue that keeps up need not pay for one.
const UNINDEXED_MAX: usize = 128;

impl Pending {
    /// Whether XNACK has released it.
    pub(crate) fn is_released(&self) -> bool {
        self.consumer == NOBODY
    }

    /// The consumer and the delivery time, as Redis shows them.
    pub(crate) fn owner(&self) -> (&[u8], u64) {
        if self.is_released() { (b"", 0) } else { (&self.consumer, self.given) }
    }

    /// Whether it may be claimed at `now`.
    pub(crate) fn is_idle(&self, now: u64, min_idle: u64) -> bool {
        self.is_released() || now.saturating_sub(self.given) >= min_idle
    }

    fn rank(&self) -> [u8; 9] {
        let mut rank = [u8::from(!self.is_released()); 9];
        rank[1..].copy_from_slice(&self.given.to_be_bytes());
        rank
    }
}

fn index(group: &[u8]) -> Name {
    Name::of(Topic::Idle).and_text(group)
}

impl Stream {
    /// The index, if it is complete. It may be outdated after a stay in a group of a lower feature level, so each note is checked.
    fn indexed<'a>(&'a self, group: &'a [u8]) -> Option<impl Iterator<Item = (Id, Pending)>> {
        let places = self.note_places(&index(group));
        let is_whole = places.len() == self.pending_count(group, None);
        let mut all = self.notes_at(places).map(move |(name, id)| {
            self.pending(group, id).filter(|it| name.ends_with(&it.rank())).map(|it| (id, it))
        });
        let first = is_whole.then(|| all.next()).filter(|first| *first != Some(None))?;
        Some(first.into_iter().chain(all).flatten())
    }

    /// Whether the group's index has all its pending entries.
    pub(crate) fn is_indexed(&self, group: &[u8]) -> bool {
        self.indexed(group).is_some()
    }

    /// Builds the group's index, unless it is complete.
    pub(crate) fn index(&mut self, group: &[u8]) {
        if !self.is_indexed(group) {
            self.drop_index(group);
            let all: Vec<(Id, Pending)> = self.pending_from(group, Id::MIN).collect();
            all.iter().for_each(|(id, it)| self.add_note(&index(group).and(&it.rank()), *id));
        }
    }

    /// Builds the group's index if its last `added` pending entries have made them many.
    pub(crate) fn index_if_grown(&mut self, group: &[u8], added: usize) {
        if (1..=added).contains(&self.pending_count(group, None).saturating_sub(UNINDEXED_MAX)) {
            self.index(group);
        }
    }

    pub(crate) fn drop_index(&mut self, group: &[u8]) {
        self.clear_notes(&index(group));
    }

    /// Runs a change of these pending entries, and updates the group's index if it has one.
    pub(crate) fn reindexing<T>(
        &mut self,
        group: &[u8],
        ids: &[Id],
        change: impl FnOnce(&mut Stream) -> T,
    ) -> T {
        if self.note_places(&index(group)).is_empty() {
            return change(self);
        }
        let rank = |stream: &Stream, id: &Id| Some(stream.pending(group, *id)?.rank());
        let before: SmallVec<_, 4> = ids.iter().map(|id| rank(self, id)).collect();
        let answer = change(self);
        for (id, before) in ids.iter().zip(before) {
            let after = rank(self, id);
            if let Some(before) = before.filter(|before| Some(before) != after.as_ref()) {
                self.remove_note(&index(group).and(&before), *id);
            }
            // An older version may have left the note out.
            after.into_iter().for_each(|after| self.add_note(&index(group).and(&after), *id));
        }
        answer
    }

    /// A group's pending entries: the released ones in the order of their release, then the others, the idlest first.
    pub(crate) fn by_idleness<'a>(
        &'a self,
        group: &'a [u8],
    ) -> Box<dyn Iterator<Item = (Id, Pending)> + 'a> {
        if let Some(all) = self.indexed(group) {
            return Box::new(all);
        }
        let mut all: Vec<(Id, Pending)> = self.pending_from(group, Id::MIN).collect();
        all.sort_by_key(|(_, pending)| pending.rank());
        Box::new(all.into_iter())
    }

    /// Makes an entry pending for nobody, behind those that were released before.
    pub(crate) fn release(&mut self, group: &[u8], id: Id, times: u64) {
        self.index(group);
        let last = self.notes(&index(group).and(&[0])).next_back();
        let last = last.and_then(|(name, _)| name.last_chunk().copied().map(u64::from_be_bytes));
        let given = last.unwrap_or(0).saturating_add(1);
        let pending = Pending { consumer: NOBODY.to_vec(), given, times };
        self.reindexing(group, &[id], |stream| stream.give(group, id, &pending));
        // The index may have been empty.
        self.add_note(&index(group).and(&pending.rank()), id);
    }

    pub(crate) fn released_count(&self, group: &[u8]) -> usize {
        self.pending_count(group, Some(NOBODY))
    }

    /// A group's released entries, in the order of their release.
    pub(crate) fn released(&self, group: &[u8]) -> Vec<Id> {
        let mut ids: Vec<Id> = self.owned(group, NOBODY, Id::MIN).collect();
        ids.sort_by_cached_key(|id| self.pending(group, *id).map(|pending| pending.given));
        ids
    }

    /// Whether any group has released entries.
    pub(crate) fn has_released(&self) -> bool {
        self.groups().any(|(name, _)| self.released_count(&name) > 0)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::{super::Head, *};

    #[test]
    fn index_gives_the_same_order_as_sorting_all_pending_entries() {
        let (mut rng, mut stream) = (ChaCha8Rng::seed_from_u64(1), Stream::new());
        stream.set_head(Head::default());
        for step in 0..3000 {
            let (group, id) = ([rng.random_range(0..2)], Id(rng.random_range(0..12)));
            let pending = Pending { consumer: vec![0], given: rng.random_range(0..9), times: 1 };
            match rng.random_range(0..7) {
                0 => stream.index(&group),
                1 => {
                    stream.release(&group, id, 0);
                    assert_eq!(stream.released(&group).last(), Some(&id));
                    assert!(stream.is_indexed(&group));
                }
                2..5 => _ = stream.reindexing(&group, &[id], |it| it.settle(&group, id)),
                _ => stream.reindexing(&group, &[id], |it| it.give(&group, id, &pending)),
            }
            let mut plain = stream.clone();
            plain.drop_index(&group);
            assert!(stream.by_idleness(&group).eq(plain.by_idleness(&group)), "step {step}");
        }
        let mut copy = Stream::new();
        assert!(stream.items().iter().all(|item| copy.push_item(item)));
    }
}
