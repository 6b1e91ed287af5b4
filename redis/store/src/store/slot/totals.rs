//! The counts of entries, which tables, hash slots and the store keep.

use crate::{
    Database,
    store::{Entry, Kind, cold::ColdTotals},
};

/// Aggregate counts for a set of hash slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of keys.
    pub keys: u64,
    /// Total size of keys and values.
    pub bytes: u64,
    /// Entries with a deadline.
    pub(crate) deadlines: u64,
    /// Entries outside database 0.
    pub(crate) elsewhere: u64,
    /// Entries that need the formats of feature level 7: ropes, and those beyond the first sixteen databases.
    pub(crate) newer: u64,
    /// JSON documents. They also count as lists.
    pub(crate) documents: u64,
    /// Entries of each type, in the order of [`Kind::ALL`].
    pub(crate) kinds: [u64; Kind::ALL.len()],
    /// Number of slots that record a deleted version.
    pub(crate) lost: u64,
    /// Number of remembered deletions.
    pub(crate) deletions: u64,
    pub(crate) cold: ColdTotals,
}

impl Totals {
    pub(super) fn of(entry: &Entry) -> Totals {
        let elsewhere = u64::from(entry.database() != Database::FIRST);
        let newer = u64::from(entry.is_rope() || !entry.database().is_of_first_sixteen());
        let deadlines = u64::from(entry.deadline().is_some());
        let mut kinds = [0; Kind::ALL.len()];
        kinds[entry.kind() as usize] = 1;
        let (bytes, cold) = (entry.weight(), ColdTotals::of(entry));
        Totals {
            keys: 1,
            bytes,
            deadlines,
            elsewhere,
            newer,
            documents: entry.is_json().into(),
            kinds,
            lost: 0,
            deletions: 0,
            cold,
        }
    }

    /// Whether some entries may be other than flat strings.
    pub(crate) fn may_have_collections(&self) -> bool {
        self.keys > self.kinds[Kind::String as usize] || self.newer > 0
    }

    /// Whether some entries need the formats of feature level 7. JSON documents use them too.
    pub fn need_level_7(&self) -> bool {
        self.newer > 0 || self.documents > 0
    }

    /// Replaces the contribution `before` with `after`.
    pub(crate) fn replace(&mut self, before: &Totals, after: &Totals) {
        self.subtract(before);
        self.add(after);
    }

    pub(crate) fn add(&mut self, other: &Totals) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.deadlines += other.deadlines;
        self.elsewhere += other.elsewhere;
        self.newer += other.newer;
        self.documents += other.documents;
        self.kinds.iter_mut().zip(other.kinds).for_each(|(kind, more)| *kind += more);
        self.lost += other.lost;
        self.deletions += other.deletions;
        self.cold.add(other.cold);
    }

    pub(crate) fn subtract(&mut self, other: &Totals) {
        self.keys -= other.keys;
        self.bytes -= other.bytes;
        self.deadlines -= other.deadlines;
        self.elsewhere -= other.elsewhere;
        self.newer -= other.newer;
        self.documents -= other.documents;
        self.kinds.iter_mut().zip(other.kinds).for_each(|(kind, less)| *kind -= less);
        self.lost -= other.lost;
        self.deletions -= other.deletions;
        self.cold.subtract(other.cold);
    }
}
