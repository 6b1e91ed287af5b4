//! Hashes: fields with values and optional deadlines.

use std::ops::{Bound, Range};

use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{
    Deadline, Earliest, Now,
    fields::{Fields, Order},
    items::Items,
    sorted_set::SortedSet,
};

/// Fields with values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hash {
    fields: Fields,
    /// The fields that expire, ordered by the [`score`] of their deadlines. `None` instead of an
    /// empty set.
    deadlines: Option<Box<SortedSet>>,
}

/// The prefix that marks a field deadline in a transfer. It is unambiguous, because no field has
/// this length.
///
/// ```text
/// item     ff ff ff ff ff ff ff ff | deadline u64 | field        (big-endian)
/// ```
const DEADLINE: [u8; 8] = [0xff; 8];

/// The score of the Unix epoch. Unix times get negative scores, and log times non-negative ones.
const CALENDAR_SCORE: f64 = -((1_u64 << 52) as f64);

/// Orders the deadlines of each clock.
fn score(deadline: Deadline) -> f64 {
    let ms = deadline.ms() as f64;
    if deadline.is_calendar() { (CALENDAR_SCORE + ms).min(-1.0) } else { ms }
}

pub(super) fn of_score(score: f64) -> Deadline {
    match score < 0.0 {
        true => Deadline::by_calendar((score - CALENDAR_SCORE) as u64),
        false => Deadline::in_log(score as u64),
    }
}

/// Decodes a deadline item. Returns `None` for other items.
fn deadline_of(item: &[u8]) -> Option<(Deadline, &[u8])> {
    let (at, field) = item.strip_prefix(&DEADLINE)?.split_first_chunk()?;
    Some((Deadline(u64::from_be_bytes(*at)), field))
}

impl Hash {
    /// Creates an empty hash that uses `order` while it is small.
    pub(crate) const fn new(order: Order) -> Hash {
        Hash { fields: Fields::new(order), deadlines: None }
    }

    pub(super) fn of_parts(fields: Fields, deadlines: Option<Box<SortedSet>>) -> Hash {
        Hash { fields, deadlines }
    }

    pub(super) fn deadlines(&self) -> Option<&SortedSet> {
        self.deadlines.as_deref()
    }

    /// Returns all fields, including expired ones that are not removed yet.
    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    /// See [`Fields::tree_mut`].
    pub(super) fn tree_mut(&mut self) -> &mut Items {
        self.fields.tree_mut()
    }

    /// Sets a field and clears its deadline. Returns whether the field is new.
    pub(crate) fn put(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.set_deadline(field, None);
        self.fields.put(field, value)
    }

    /// Sets a field and keeps its deadline.
    pub(crate) fn change(&mut self, field: &[u8], value: &[u8]) {
        self.fields.put(field, value);
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        self.set_deadline(field, None);
        self.fields.remove(field)
    }

    /// When a field expires.
    pub(crate) fn deadline(&self, field: &[u8]) -> Option<Deadline> {
        self.deadlines.as_ref()?.score(field).map(of_score)
    }

    /// Sets or removes the deadline of a field, which must be there.
    pub(crate) fn set_deadline(&mut self, field: &[u8], deadline: Option<Deadline>) {
        match deadline {
            Some(at) => self.deadlines.get_or_insert_default().put(field, score(at)),
            None => {
                if let Some(deadlines) = &mut self.deadlines {
                    deadlines.remove(field);
                }
                self.deadlines.take_if(|deadlines| deadlines.len() == 0);
            }
        }
    }

    /// Treats all deadlines as Unix times.
    pub(crate) fn use_calendar(&mut self) {
        let Some(deadlines) = self.deadlines.take() else { return };
        for (field, score) in deadlines.iter() {
            self.set_deadline(field, Some(Deadline::by_calendar(of_score(score).ms())));
        }
    }

    /// The earliest deadline of a field.
    pub(crate) fn due(&self) -> Earliest {
        let Some(deadlines) = &self.deadlines else { return Earliest::NEVER };
        let at = |place| {
            Earliest::of((place < deadlines.len()).then(|| of_score(deadlines.at(place).1)))
        };
        at(0).min(at(deadlines.below(Bound::Included(0.0))))
    }

    /// Removes up to `most` expired fields. Returns the number removed.
    pub(crate) fn remove_expired(&mut self, now: Now, most: usize) -> usize {
        let Some(deadlines) = &self.deadlines else { return 0 };
        let through = |deadline| deadlines.below(Bound::Excluded(score(deadline)));
        let by_calendar = 0..through(Deadline::by_calendar(now.unix_ms()));
        let in_log = deadlines.below(Bound::Included(0.0))..through(Deadline::in_log(now.time_ms));
        let due = (by_calendar.len() + in_log.len()).min(most);
        if due == self.fields.len() {
            *self = Hash::new(self.fields.order());
            return due;
        }
        let gone = deadlines.range(by_calendar).chain(deadlines.range(in_log)).take(due);
        let gone: Vec<Vec<u8>> = gone.map(|(field, _)| field.to_vec()).collect();
        gone.iter().for_each(|field| _ = self.remove(field));
        due
    }

    /// Returns the size of the fields and deadlines.
    pub(crate) fn bytes(&self) -> u64 {
        let deadlines = self.deadlines.as_ref().map_or(0, |deadlines| deadlines.bytes());
        self.fields.items().bytes() + deadlines
    }

    /// How many fields have a deadline.
    pub(crate) fn deadlines_len(&self) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.len())
    }

    /// Encodes the deadlines as items, starting at index `from`. They are relative to log time
    /// `since`, because each group has its own clock.
    pub(crate) fn deadline_items(&self, from: usize, since: u64) -> impl Iterator<Item = Vec<u8>> {
        let deadlines = self.deadlines.iter().flat_map(move |set| set.range(from..set.len()));
        deadlines.map(move |(field, at)| {
            let left = of_score(at).since(since).0;
            [&DEADLINE, &left.to_be_bytes(), field].concat()
        })
    }

    /// Appends an encoded item. Returns `false` if it is invalid or out of order.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        let Some((at, field)) = deadline_of(item) else { return self.fields.push_item(item) };
        let is_one = self.fields.has(field) && self.deadline(field).is_none();
        if is_one && !is_planted(Bug::FieldDeadlineNotRestored) {
            self.set_deadline(field, Some(at));
        }
        is_one
    }

    /// The deadlines, as the items of a sorted set.
    pub(crate) fn scored_deadlines(&self) -> &Items {
        self.deadlines.as_ref().map_or(Items::none(), |deadlines| deadlines.items())
    }

    /// See [`Fields::splice`].
    pub(crate) fn splice(&mut self, range: Range<usize>, items: &[&[u8]]) -> bool {
        self.fields.splice(range, items, true)
    }

    /// Replaces a range of [`Hash::scored_deadlines`]. [`Hash::complete`] must follow the last splice.
    pub(crate) fn splice_deadlines(&mut self, range: Range<usize>, items: &[&[u8]]) -> bool {
        let (deadlines, new) =
            (self.deadlines.get_or_insert_default(), range.start..range.start + items.len());
        deadlines.splice(range, items)
            && deadlines.range(new).all(|(field, _)| self.fields.has(field))
    }

    /// Finishes a restore. Returns `false` if a field has two deadlines.
    pub(crate) fn complete(&mut self) -> bool {
        self.deadlines.take_if(|deadlines| deadlines.len() == 0);
        self.deadlines.as_mut().is_none_or(|deadlines| deadlines.complete())
    }

    /// Applies a deadline item, relative to log time `since`. Ignores it if the field no longer
    /// exists. Returns `false` if the item is not a deadline.
    pub(crate) fn take_deadline(&mut self, item: &[u8], since: i64) -> bool {
        let deadline = deadline_of(item);
        if let Some((left, field)) = deadline.filter(|(_, field)| self.fields.has(field)) {
            self.set_deadline(field, Some(left.shifted(since)));
        }
        deadline.is_some()
    }
}

/// Whether an item encodes a field deadline.
pub(crate) fn is_deadline(item: &[u8]) -> bool {
    deadline_of(item).is_some()
}
