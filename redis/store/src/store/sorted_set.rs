//! Sorted sets: members ordered by score.
//!
//! ```text
//! item     score u64 | member        (big-endian; the numbers are in the order of the scores)
//! ```
//! Members with equal scores are thus ordered by their bytes, as in Redis. Large sets also have an
//! index by member.

mod builder;

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use quorate_protocol::{
    cold::Pager,
    planted_bugs::{Bug, is_planted},
};

pub(crate) use self::builder::Scores;
use super::{
    fields::{FEW, Fields, SHORT_BYTES},
    items::{Item, Items, Key, Wanted},
    key_hash::hash,
};

pub(super) const SCORE_BYTES: usize = 8;
/// Sorting a member takes this much memory besides its copies.
const SORTED_BYTES: u64 = 96;
/// The members of a range are removed in batches of this size.
const REMOVED_BYTES: u64 = 16 << 20;
const SIGN: u64 = 1 << 63;

/// Members with their scores. No score is NaN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SortedSet {
    items: Items,
    /// Index from member to score. Absent while the members are few and short.
    scores: Option<Fields>,
}

fn item(member: &[u8], score: f64) -> Vec<u8> {
    [&key(score), member].concat()
}

/// Encodes a score so that byte order matches numeric order.
pub(super) fn key(score: f64) -> [u8; SCORE_BYTES] {
    // Normalize -0 to 0.
    let bits = (score + 0.0).to_bits();
    let key = if bits & SIGN == 0 { bits | SIGN } else { !bits };
    key.to_be_bytes()
}

pub(super) fn score_of(key: [u8; SCORE_BYTES]) -> f64 {
    let key = u64::from_be_bytes(key);
    f64::from_bits(if key & SIGN == 0 { !key } else { key & !SIGN })
}

/// Splits an item into member and score. Returns `None` if it is malformed.
fn split(item: &[u8]) -> Option<(&[u8], f64)> {
    let (key, member) = item.split_first_chunk()?;
    Some((member, score_of(*key)))
}

fn is_item(item: &[u8]) -> bool {
    split(item).is_some_and(|(_, score)| !score.is_nan() && key(score) == item[..SCORE_BYTES])
}

fn parts(item: &[u8]) -> (&[u8], f64) {
    split(item).expect("stored items are well-formed")
}

/// The number of items that can be sorted within the pager's memory.
fn run_len(items: &Items, pager: &Arc<dyn Pager>) -> usize {
    let member_bytes = 3 * items.bytes() / items.len().max(1) as u64 + SORTED_BYTES;
    ((pager.warm_bytes_max() / member_bytes) as usize).max(FEW)
}

impl SortedSet {
    pub(crate) const fn new() -> SortedSet {
        SortedSet { items: Items::new(), scores: None }
    }

    /// Takes the items of a set that has no index.
    pub(super) fn of_items(items: Items) -> SortedSet {
        SortedSet { items, scores: None }
    }

    pub(crate) fn items(&self) -> &Items {
        &self.items
    }

    /// The index by member, if there is one.
    pub(crate) fn scores(&self) -> Option<&Fields> {
        self.scores.as_ref()
    }

    /// The items and the index, for a change that keeps their content.
    pub(super) fn trees_mut(&mut self) -> [Option<&mut Items>; 2] {
        [Some(&mut self.items), self.scores.as_mut().map(Fields::tree_mut)]
    }

    /// See [`Items::around`].
    pub(crate) fn around(&self, member: &[u8], score: f64) -> Range<usize> {
        self.items.around(&item(member, score))
    }

    /// Adds the page of the index that [`SortedSet::push_item`] will change.
    pub(super) fn want_index_of(&self, item: &[u8], wanted: &mut Wanted) {
        if let Some((index, (member, _))) = self.scores.as_ref().zip(split(item)) {
            index.items().want(index.around(member), wanted);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns the approximate size. It depends only on the members.
    pub(crate) fn bytes(&self) -> u64 {
        self.items.bytes() * if self.len() > FEW { 2 } else { 1 }
    }

    /// Whether the members are few and short.
    pub(crate) fn is_small(&self) -> bool {
        self.scores.is_none()
    }

    /// Whether a new set of these members would have an index.
    pub(crate) fn needs_index(&self) -> bool {
        self.len() > FEW || self.items.scan(..).any(|item| parts(&item).0.len() > SHORT_BYTES)
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.scores {
            None => self.iter().find(|(other, _)| *other == member).map(|(_, score)| score),
            Some(scores) => scores.look_up(member, |key| key.first_chunk().copied())?.map(score_of),
        }
    }

    /// Like `score`; see [`Fields::finder`].
    pub(crate) fn finder<'a>(
        &'a self,
        source: Option<&Fields>,
    ) -> impl FnMut(&[u8]) -> Option<f64> + use<'a> {
        let mut find =
            self.scores.as_ref().map(|it| it.finder(source, |key| key.first_chunk().copied()));
        move |member| match &mut find {
            Some(find) => find(member)?.map(score_of),
            None => self.score(member),
        }
    }

    /// Returns a member's rank and score.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        Some((self.place(score, member), score))
    }

    fn place(&self, score: f64, member: &[u8]) -> usize {
        self.items.search(&item(member, score))
    }

    /// Sets a member's score.
    pub(crate) fn put(&mut self, member: &[u8], score: f64) {
        self.change(member, self.score(member), score);
    }

    /// Sets a member's score, given its current score `former`.
    pub(crate) fn change(&mut self, member: &[u8], former: Option<f64>, score: f64) {
        if former == Some(score) {
            return;
        }
        if let Some(former) = former.filter(|_| !is_planted(Bug::FormerScoreKept)) {
            self.items.take(Key::Whole(&item(member, former)));
        }
        let item = item(member, score);
        self.items.put(Key::Whole(&item), &[&item]);
        match &mut self.scores {
            Some(scores) => _ = scores.put(member, &key(score)),
            None if self.items.len() > FEW || member.len() > SHORT_BYTES => self.index(),
            None => {}
        }
    }

    fn index(&mut self) {
        let scores = self.items.iter().map(|item| (&item[SCORE_BYTES..], &item[..SCORE_BYTES]));
        self.scores = Some(Fields::hashed(scores));
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let place = self.rank(member);
        place.map(|(place, _)| self.remove_at(place)).is_some()
    }

    /// Removes and returns the member and score at a rank.
    pub(crate) fn remove_at(&mut self, place: usize) -> (Vec<u8>, f64) {
        let item = self.items.remove(place);
        let (member, score) = parts(&item);
        if let Some(scores) = &mut self.scores {
            scores.remove(member);
        }
        (member.to_vec(), score)
    }

    /// Returns the number of members below a lower score bound.
    pub(crate) fn below(&self, from: Bound<f64>) -> usize {
        match from {
            Bound::Unbounded => 0,
            Bound::Included(score) => self.items.search(&key(score)),
            Bound::Excluded(score) => match u64::from_be_bytes(key(score)).checked_add(1) {
                Some(next) => self.items.search(&next.to_be_bytes()),
                None => self.len(),
            },
        }
    }

    /// Returns the number of members before a lexicographic lower bound. All scores must be equal.
    pub(crate) fn before(&self, from: Bound<&[u8]>) -> usize {
        let Some((_, score)) = self.items.get(0).map(parts) else { return 0 };
        match from {
            Bound::Unbounded => 0,
            Bound::Included(member) => self.place(score, member),
            // Appending a zero byte gives the member's immediate successor.
            Bound::Excluded(member) => self.place(score, &[member, &[0]].concat()),
        }
    }

    /// Returns the member and score at a rank.
    pub(crate) fn at(&self, place: usize) -> (&[u8], f64) {
        parts(self.items.get(place).expect("STORE-4: there is no such member"))
    }

    /// Members with their scores, the lowest first.
    pub(crate) fn iter(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], f64)> + DoubleEndedIterator + Clone {
        self.items.iter().map(parts)
    }

    /// Like `iter`; see [`Items::scan`].
    pub(crate) fn members(&self) -> impl Iterator<Item = (Item<'_>, f64)> {
        self.members_at(0..self.len())
    }

    /// Like `range`; see [`Items::scan`].
    pub(crate) fn members_at(&self, places: Range<usize>) -> impl Iterator<Item = (Item<'_>, f64)> {
        self.items.scan(places).map(|item| (item.clone().behind(SCORE_BYTES), parts(&item).1))
    }

    /// Calls `visit` for each member, in the order of the index. Lookups in another index then go through its pages once.
    pub(crate) fn visit(&self, mut visit: impl FnMut(&[u8], f64)) {
        let Some(scores) = &self.scores else {
            return self.members().for_each(|(member, score)| visit(&member, score));
        };
        for pair in scores.members() {
            let (member, key) = pair.split_last_chunk().expect("stored items are well-formed");
            visit(member, score_of(*key));
        }
    }

    /// Copies a range of ranks; see [`Items::fit`].
    pub(crate) fn copy(&self, places: Range<usize>, pager: Option<&Arc<dyn Pager>>) -> SortedSet {
        let mut copy = SortedSet::new();
        for item in self.items.scan(places) {
            copy.items.push(&[&item]);
            copy.items.fit(pager);
        }
        match pager.filter(|_| copy.lacks_index()) {
            Some(pager) => copy.complete_within(pager),
            None => copy.complete(),
        };
        copy
    }

    /// Removes a range of ranks.
    pub(crate) fn remove_range(&mut self, places: Range<usize>) {
        if let Some(scores) = &mut self.scores {
            // In the order of the index, a batch reads each page once.
            let mut members = self.items.scan(places.clone()).map(|item| item.behind(SCORE_BYTES));
            while members.len() > 0 {
                let (mut batch, mut bytes) = (vec![], 0);
                while bytes < REMOVED_BYTES
                    && let Some(member) = members.next()
                {
                    bytes += member.len() as u64 + SORTED_BYTES;
                    batch.push(member);
                }
                batch.sort_by_cached_key(|member| hash(member));
                batch.iter().for_each(|member| _ = scores.remove(member));
            }
        }
        self.items.remove_range(places);
    }

    /// Iterates over a range of ranks.
    pub(crate) fn range(
        &self,
        places: Range<usize>,
    ) -> impl ExactSizeIterator<Item = (&[u8], f64)> + DoubleEndedIterator + Clone {
        self.items.range(places).map(parts)
    }

    /// Scans the members from a cursor, if the set has an index; see [`Fields::scan`].
    pub(crate) fn scan<T>(
        &self,
        cursor: u64,
        count: usize,
        take: impl Fn((&[u8], f64)) -> T,
    ) -> Option<(u64, impl Iterator<Item = T>)> {
        let score = |key: &[u8]| key.first_chunk().map_or(0.0, |key| score_of(*key));
        Some(
            self.scores
                .as_ref()?
                .scan(cursor, count, move |(member, key)| take((member, score(key)))),
        )
    }

    /// Appends an item from another set's [`SortedSet::items`]. Returns `false` if it is invalid or
    /// out of order. [`SortedSet::complete`] checks that the members are unique.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        let is_last = is_item(item) && self.items.search(item) == self.len();
        if is_last {
            self.items.push(&[item]);
            if let Some(scores) = &mut self.scores {
                scores.put(&item[SCORE_BYTES..], &item[..SCORE_BYTES]);
            }
        }
        is_last
    }

    /// Like [`Items::splice`], but also checks the items. [`SortedSet::complete`] must follow the last splice.
    pub(crate) fn splice(&mut self, range: Range<usize>, items: &[&[u8]]) -> bool {
        if !items.iter().all(|item| is_item(item)) {
            return false;
        }
        if let Some(scores) = &mut self.scores {
            for item in self.items.scan(range.clone()) {
                let (score, member) = item.split_at(SCORE_BYTES);
                // An earlier splice may have given the member its new score.
                if scores.get(member) == Some(score) {
                    scores.remove(member);
                }
            }
            items
                .iter()
                .for_each(|item| _ = scores.put(&item[SCORE_BYTES..], &item[..SCORE_BYTES]));
        }
        self.items.splice(range, items, true)
    }

    /// Builds the index now if the set needs one. Later items then extend it, and no single step takes long.
    pub(crate) fn index_early(&mut self) -> bool {
        self.scores.is_some() || self.len() <= FEW || self.complete()
    }

    /// Whether the set is large, and its restore has not built the index yet.
    pub(crate) fn lacks_index(&self) -> bool {
        self.scores.is_none() && self.len() > FEW
    }

    /// Like `complete`, within the pager's memory: it sorts the members in runs, and merges those.
    pub(crate) fn complete_within(&mut self, pager: &Arc<dyn Pager>) -> bool {
        let run_len = run_len(&self.items, pager);
        if self.len() <= run_len {
            return self.complete();
        }
        let run = |first| {
            let items: Vec<_> = self.items.scan(first..first + run_len).collect();
            let pairs = items.iter().map(|item| (&item[SCORE_BYTES..], &item[..SCORE_BYTES]));
            let mut run = Fields::hashed(pairs);
            run.tree_mut().page_out_above(0, pager);
            run
        };
        let runs: Vec<Fields> = (0..self.len()).step_by(run_len).map(run).collect();
        self.scores = Fields::merged(&runs, pager);
        self.scores.is_some()
    }

    /// Finishes a restore. Returns `false` if a member is duplicated.
    pub(crate) fn complete(&mut self) -> bool {
        if let Some(scores) = &self.scores {
            return scores.len() == self.len();
        }
        if self.needs_index() {
            self.index();
        }
        let is_once = |scores: &Fields| {
            let next = scores.iter().skip(1);
            scores.len() == self.len() && scores.iter().zip(next).all(|(one, two)| one.0 != two.0)
        };
        self.scores.as_ref().is_none_or(is_once)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_test_support::size::sized;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn score_encoding_preserves_numeric_order() {
        let scores =
            [f64::NEG_INFINITY, -1e300, -1.5, -f64::MIN_POSITIVE, 0.0, 5e-324, 1.0, f64::INFINITY];
        assert!(scores.map(key).is_sorted_by(|one, two| one < two));
        assert_eq!(scores.map(|score| score_of(key(score))), scores);
        assert_eq!(key(-0.0), key(0.0));
    }

    #[test]
    fn sorted_set_stays_ordered_under_random_edits() {
        for seed in 0..sized(4, 16) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let (mut set, mut model) = (SortedSet::new(), BTreeMap::<Vec<u8>, f64>::new());
            let most = [50, 2000][seed as usize % 2];
            for _ in 0..4000 {
                let member = rng.random_range(0..most).to_string().into_bytes();
                if rng.random_ratio(3, 4) {
                    let score = f64::from(rng.random_range(-20..20)) / 2.0;
                    set.put(&member, score);
                    model.insert(member, score);
                } else {
                    assert_eq!(set.remove(&member), model.remove(&member).is_some());
                }
            }
            let mut sorted: Vec<(f64, &[u8])> = model.iter().map(|(m, s)| (*s, &m[..])).collect();
            sorted.sort_by(|one, two| one.partial_cmp(two).unwrap());
            assert!(set.iter().eq(sorted.iter().map(|(score, member)| (*member, *score))));
            for (place, (score, member)) in sorted.iter().enumerate() {
                assert_eq!(set.rank(member), Some((place, *score)));
            }
            for score in (-42..42).map(|half| f64::from(half) / 2.0) {
                let below = |is_below: &dyn Fn(f64) -> bool| {
                    sorted.iter().filter(|(s, _)| is_below(*s)).count()
                };
                assert_eq!(set.below(Bound::Included(score)), below(&|other| other < score));
                assert_eq!(set.below(Bound::Excluded(score)), below(&|other| other <= score));
            }
            let mut copy = SortedSet::new();
            assert!(set.items().iter().all(|item| copy.push_item(item)) && copy.complete());
            assert!(copy.iter().eq(set.iter()));
        }
    }
}
