//! Lets an attempt run commands on all keys without a list of the other groups' keys.
//!
//! Each lender describes the keys that it has not copied: how many there are, and where. That answers `DBSIZE`. A flush is
//! passed on to the lenders. A command that walks over keys asks for the stretch that it would see, for the next attempt.
//! So does a search, for what each lender finds, and `KEYS` for the keys that match.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use bytes::Bytes;
use quorate_protocol::{decode, encode};
use serde::{Deserialize, Serialize};

use super::{Entry, Store, hash};
use crate::{ANSWER_BYTES_MAX, CURSOR_CARRY, CURSOR_POSITION, Database, commands::glob};

/// Each attempt that lacks keys asks for this many times as much as the one before, since a script may scan in a loop.
const STRETCH_GROWTH: u64 = 8;

/// A hash slot in the upper bits, and a key's hash in the lower 32. Keys are walked in this order.
pub(crate) type Position = u64;
/// The first and the last of some hash slots.
type Span = (u16, u16);

fn position(slot: u16, entry: &Entry) -> Position {
    u64::from(slot) << 32 | u64::from(hash(entry.key()))
}

/// The first position of these hash slots, and the first one behind them.
fn bounds((first, last): Span) -> (Position, Position) {
    (u64::from(first) << 32, (u64::from(last) + 1) << 32)
}

fn contains(outer: Span, inner: Span) -> bool {
    outer.0 <= inner.0 && inner.1 <= outer.1
}

/// What an operation needs of the keys that it does not name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stretches {
    /// How many keys of a stored database each lender lists from a position on.
    keys: BTreeMap<(Database, Position), u64>,
    /// How often they have been extended.
    rounds: u32,
    swaps: bool,
    /// The searches that each lender answers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) questions: BTreeSet<Bytes>,
}

impl Stretches {
    /// Whether the operation swaps databases, and so needs the state that all groups share.
    pub fn swaps(&self) -> bool {
        self.swaps
    }

    /// Adds what an attempt has lacked.
    pub fn extend(&mut self, lacking: &Stretches) {
        self.questions.extend(lacking.questions.iter().cloned());
        let times = STRETCH_GROWTH.saturating_pow(self.rounds);
        self.rounds += u32::from(!lacking.keys.is_empty());
        lacking.keys.iter().for_each(|(at, keys)| self.add(*at, keys.saturating_mul(times)));
    }

    fn add(&mut self, at: (Database, Position), keys: u64) {
        let asked = self.keys.entry(at).or_default();
        *asked = keys.max(*asked);
    }

    /// The approximate size in a message.
    pub fn weight(&self) -> usize {
        24 * self.keys.len() + self.questions.iter().map(Bytes::len).sum::<usize>()
    }
}

/// The keys that are not among some copies, by stored database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unlisted {
    /// From a lender: how many there are in each shard.
    counts: Vec<(Database, Span, u64)>,
    /// From a lender: the ranges that hold them. The key has the position behind a range, and the value its first.
    gaps: BTreeMap<(Database, Position), Position>,
    /// To a lender: what to flush before it stores the changes. `None` means all databases.
    pub(super) flushed: Vec<(Option<Database>, Span)>,
    /// From a lender: each search that it was asked, and its answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) answers: Vec<(Bytes, Bytes)>,
}

impl Unlisted {
    pub(super) fn is_empty(&self) -> bool {
        self.counts.is_empty() && self.flushed.is_empty() && self.answers.is_empty()
    }

    /// Whether the lenders are to flush a database.
    pub(super) fn has_flushed(&self, database: Database) -> bool {
        self.flushed.iter().any(|it| it.0.is_none_or(|one| one == database))
    }

    pub(super) fn weight(&self) -> usize {
        24 * (self.counts.len() + self.gaps.len() + self.flushed.len())
            + self
                .answers
                .iter()
                .map(|(question, answer)| question.len() + answer.len())
                .sum::<usize>()
    }

    /// Adds those of another lender.
    pub(super) fn extend(&mut self, other: &Unlisted) {
        self.counts.extend(&other.counts);
        self.gaps.extend(&other.gaps);
        self.answers.extend_from_slice(&other.answers);
    }

    /// The first position from `from` on that may have such a key.
    fn first_gap(&self, database: Database, from: Position) -> Option<Position> {
        let mut gaps = self.gaps.range((database, from + 1)..=(database, Position::MAX));
        gaps.next().map(|(_, first)| from.max(*first))
    }

    fn flush(&mut self, database: Option<Database>, slots: Span) {
        let (is_hit, (first, end)) = (|one| database.is_none_or(|it| it == one), bounds(slots));
        self.counts.retain(|(one, shard, _)| !(is_hit(*one) && contains(slots, *shard)));
        self.gaps.retain(|(one, to), from| !(is_hit(*one) && first <= *from && *to <= end));
        if !self.flushed.contains(&(database, slots)) {
            self.flushed.push((database, slots));
        }
    }
}

/// Which of the other groups' keys an attempt has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listed {
    /// Only those that it has named.
    #[default]
    Named,
    /// Also its [`Stretches`].
    Stretches,
    /// Those, and it may change the state that all groups share.
    StretchesAndSharedState,
    /// All of them, as below feature level 7.
    All,
}

/// What the running attempt knows and lacks of the lenders' other keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Listing {
    pub(super) listed: Listed,
    pub(super) unlisted: Unlisted,
    pub(super) lacking: Option<Stretches>,
    /// The searches that have had no answers. A search is a read, so it cannot change `lacking` itself.
    unanswered: OnceLock<Arc<Mutex<BTreeSet<Bytes>>>>,
}

impl Listing {
    /// Returns the answer of each lender to a search, or else notes it.
    pub(super) fn ask(&self, question: Bytes) -> Option<Vec<Bytes>> {
        let answers = Vec::from_iter(
            self.unlisted.answers.iter().filter(|it| it.0 == question).map(|it| it.1.clone()),
        );
        if answers.is_empty() {
            self.unanswered
                .get_or_init(Arc::default)
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(question);
            return None;
        }
        Some(answers)
    }

    /// Ends an attempt.
    pub(super) fn close(&mut self) {
        if let Some(questions) = self.unanswered.take() {
            self.lacking
                .get_or_insert_default()
                .questions
                .append(&mut questions.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    pub(super) fn has_stretches(&self) -> bool {
        matches!(self.listed, Listed::Stretches | Listed::StretchesAndSharedState)
    }
}

/// The keys that a lender lists, and the ranges in which it lists all.
pub(super) struct Found<'a> {
    pub(super) entries: Vec<&'a Entry>,
    /// In order, and apart.
    ranges: Vec<(Database, Position, Position)>,
}

impl Store {
    /// Lists the stretches in these sorted shards. Returns `None` if they have more than `keys_max` keys.
    pub(super) fn list(
        &self,
        stretches: &Stretches,
        shards: &[Span],
        keys_max: u64,
    ) -> Option<Found<'_>> {
        let (mut entries, mut ranges) = (vec![], Vec::<(Database, Position, Position)>::new());
        // Those of the last range. Stretches overlap, and each key is read once.
        let mut positions: Vec<Position> = vec![];
        for (&(database, from), &keys) in &stretches.keys {
            if ranges.last().is_none_or(|(one, _, end)| *one != database || *end < from) {
                ranges.push((database, from, from));
                positions.clear();
            }
            let (_, _, end) = ranges.last_mut()?;
            let before = positions.partition_point(|at| *at < from);
            let mut later = self.walk(database, shards, *end);
            *end = loop {
                let Some((at, entry)) = later.next() else { break Position::MAX };
                if positions.last() != Some(&at) {
                    if (positions.len() - before) as u64 >= keys {
                        break at;
                    }
                    positions.push(at);
                }
                entries.push(entry);
                if entries.len() as u64 > keys_max {
                    return None;
                }
            };
        }
        Some(Found { entries, ranges })
    }

    /// Describes the keys of these shards, but for those that are `copied`.
    pub(super) fn unlisted<'a>(
        &self,
        shards: &[Span],
        found: &Found<'_>,
        copied: impl Iterator<Item = super::Address<'a>>,
    ) -> Unlisted {
        let (mut unlisted, mut counts) = (Unlisted::default(), BTreeMap::new());
        for address in copied {
            let slot = self.slot_of(address.key).number();
            let shard = shards.partition_point(|(_, last)| *last < slot);
            *counts.entry((address.database, shard)).or_insert(0) += 1;
        }
        for database in self.databases.used() {
            for (at, shard) in shards.iter().enumerate() {
                let copied = counts.get(&(database, at)).unwrap_or(&0);
                let keys = self.count(database, shard.0..=shard.1) - copied;
                if keys == 0 {
                    continue;
                }
                unlisted.counts.push((database, *shard, keys));
                let (mut from, end) = bounds(*shard);
                let passed = found.ranges.partition_point(|it| (it.0, it.2) <= (database, from));
                let ranges = found.ranges[passed..].iter();
                let within = ranges.take_while(|it| (it.0, it.1) < (database, end));
                for (_, first, behind) in within.chain([&(database, end, end)]) {
                    unlisted.gaps.extend((from < *first).then_some(((database, *first), from)));
                    from = *behind;
                }
            }
        }
        unlisted
    }

    /// The entries of these sorted hash slots from a position on.
    fn walk(
        &self,
        database: Database,
        slots: &[Span],
        from: Position,
    ) -> impl Iterator<Item = (Position, &Entry)> {
        let place = (u16::try_from(from >> 32).unwrap_or(u16::MAX), from as u32);
        let entries =
            slots.iter().flat_map(move |it| self.entries_of(database, it.0..=it.1, place));
        entries.map(|(slot, entry)| (position(slot, entry), entry))
    }

    fn listing(&self) -> Option<&Listing> {
        Some(&self.access.as_ref()?.listing)
    }

    fn lacking(&mut self) -> Option<&mut Stretches> {
        Some(self.access.as_mut()?.listing.lacking.get_or_insert_default())
    }

    /// Returns the bits of a `SCAN` cursor that count the changes of the families, and their value now.
    pub(crate) fn scan_mark(&self) -> (u64, u64) {
        let Some(changes) = self.families().epoch().checked_sub(1) else { return (0, 0) };
        let carry = if self.rules().has_long_scan_marks() { CURSOR_CARRY } else { 0 };
        let mark = ((1 + changes % 127) * (CURSOR_POSITION + 1)) | ((changes / 127) & carry);
        (!CURSOR_POSITION | carry, mark)
    }

    /// Records that a command is about to read up to this many positions of these sorted hash slots.
    pub(crate) fn record_walk(
        &mut self,
        database: Database,
        slots: &[Span],
        (from, keys): (Position, u64),
    ) {
        let Some(Listing { unlisted, .. }) = self.listing() else { return };
        let gap = slots.iter().map(|it| bounds(*it)).find_map(|(first, end)| {
            unlisted.first_gap(database, first.max(from)).filter(|gap| *gap < end)
        });
        let Some(gap) = gap else { return };
        let mut last = None;
        let known = self.walk(database, slots, from).take_while(|(at, _)| *at < gap);
        // Positions that a cursor cannot tell apart count as one.
        let (mask, _) = self.scan_mark();
        let mut known = known.filter(|(at, _)| last.replace(at & !mask) != Some(at & !mask));
        let is_enough = keys < u64::MAX && known.nth(keys as usize - 1).is_some();
        drop(known);
        if !is_enough {
            self.lacking().into_iter().for_each(|it| it.add((database, gap), keys));
        }
    }

    /// The lenders' keys that match a pattern, if the running attempt leaves the matching to them. They are none until they
    /// have been asked, and the attempt is then undone.
    pub(crate) fn lenders_keys(&self, database: Database, pattern: &Bytes) -> Option<Vec<Bytes>> {
        // The attempt may have changed a key that it has borrowed.
        let access = self.access.as_ref().filter(|it| {
            it.listing.has_stretches()
                && it.borrowed.is_empty()
                && it.listing.unlisted.flushed.is_empty()
        })?;
        (self.rules().asks_all_groups() && self.has_lenders()).then_some(())?;
        let mut all = vec![];
        for answer in access.listing.ask(encode(&(database, pattern))).unwrap_or_default() {
            all.extend(decode::<Option<Vec<Bytes>>>(&answer).ok()??);
        }
        Some(all)
    }

    /// Whether the running attempt will be undone, because it has a question for its lenders.
    pub(crate) fn awaits_answers(&self) -> bool {
        self.listing().is_some_and(|it| it.unanswered.get().is_some())
    }

    /// Answers the question of [`Store::lenders_keys`] for these shards. Returns `None` for any other question.
    pub(super) fn matching_keys(&self, question: &[u8], shards: &[Span]) -> Option<Bytes> {
        let question = decode::<(Database, Bytes)>(question).ok();
        let (database, pattern) = question.filter(|_| self.rules().asks_all_groups())?;
        let keys = self.walk(database, shards, 0).map(|(_, entry)| entry.key());
        let mut bytes = 0;
        let copy = |key: &[u8]| {
            bytes += 8 + key.len();
            (bytes <= ANSWER_BYTES_MAX).then(|| Bytes::copy_from_slice(key))
        };
        let found: Option<Vec<Bytes>> =
            keys.filter(|key| glob::fits(&pattern, key, false)).map(copy).collect();
        Some(encode(&found))
    }

    /// Records that a command is about to count or flush these hash slots. For a part of a shard, it needs the keys.
    pub(crate) fn record_count(&mut self, slots: &[Span]) {
        let is_cut = |shard: Span| {
            slots.iter().any(|it| it.0 <= shard.1 && shard.0 <= it.1 && !contains(*it, shard))
        };
        let counts = self.listing().into_iter().flat_map(|it| &it.unlisted.counts);
        for (database, shard, _) in Vec::from_iter(counts.filter(|it| is_cut(it.1)).copied()) {
            self.record_walk(database, &[shard], (0, u64::MAX));
        }
    }

    /// Records a swap of databases by the running attempt. Returns whether it is left to a change of their numbers.
    pub(crate) fn record_swap(&mut self, one: Database, other: Database) -> bool {
        let Some(access) = &self.access else { return false };
        match access.listing.listed {
            // The attempt will be undone.
            Listed::Named => access.is_about_all,
            Listed::Stretches => self.lacking().map(|it| it.swaps = true).is_some(),
            Listed::StretchesAndSharedState => {
                assert!(self.swap_numbers(one, other), "all lenders have told their versions");
                true
            }
            Listed::All => false,
        }
    }

    /// How many keys the lenders have in these hash slots beside their copies.
    pub(crate) fn unlisted_count(&self, database: Database, slots: Span) -> u64 {
        let counts = self.listing().into_iter().flat_map(|it| &it.unlisted.counts);
        counts.filter(|it| it.0 == database && contains(slots, it.1)).map(|it| it.2).sum()
    }

    /// Passes a flush of the running attempt on to the lenders.
    pub(super) fn flush_unlisted(
        &mut self,
        database: Option<Database>,
        slots: &RangeInclusive<u16>,
    ) {
        if let Some(access) = self.access.as_mut().filter(|it| it.listing.has_stretches()) {
            if let Some(undo) = self.undo.last_mut() {
                undo.unlisted.get_or_insert_with(|| access.listing.unlisted.clone());
            }
            access.listing.unlisted.flush(database, (*slots.start(), *slots.end()));
        }
    }
}
