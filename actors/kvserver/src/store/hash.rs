//! Hashes: fields with values, of which some may have a deadline.

use std::ops::Bound;

use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{
    Deadline, Earliest, Now,
    fields::{Fields, Order},
    sorted_set::SortedSet,
};

/// Fields with values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hash {
    fields: Fields,
    /// The fields that expire, by the [`score`] of their deadlines. There is none without a member.
    deadlines: Option<Box<SortedSet>>,
}

/// What an item begins with that is the deadline of a field, where it is carried. No field is so long.
///
/// ```text
/// item     ff ff ff ff ff ff ff ff | deadline u64 | field        (big-endian)
/// ```
const DEADLINE: [u8; 8] = [0xff; 8];

/// The score of the year 1970: all times of day stand below 0, and log times from there on.
const CALENDAR_SCORE: f64 = -((1_u64 << 52) as f64);

/// Orders the deadlines of each clock.
fn score(deadline: Deadline) -> f64 {
    let ms = deadline.ms() as f64;
    if deadline.is_calendar() { (CALENDAR_SCORE + ms).min(-1.0) } else { ms }
}

fn of_score(score: f64) -> Deadline {
    match score < 0.0 {
        true => Deadline::by_calendar((score - CALENDAR_SCORE) as u64),
        false => Deadline::in_log(score as u64),
    }
}

/// The deadline and the field of an item that is one.
fn deadline_of(item: &[u8]) -> Option<(Deadline, &[u8])> {
    let (at, field) = item.strip_prefix(&DEADLINE)?.split_first_chunk()?;
    Some((Deadline(u64::from_be_bytes(*at)), field))
}

impl Hash {
    /// One without fields, in this order as long as they are few.
    pub(crate) const fn new(order: Order) -> Hash {
        Hash { fields: Fields::new(order), deadlines: None }
    }

    /// All that are there: also those that are due and wait to be removed.
    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    /// Gives a field a value, and no deadline. Tells whether the field is new.
    pub(crate) fn put(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.set_deadline(field, None);
        self.fields.put(field, value)
    }

    /// Gives a field another value. Its deadline stays.
    pub(crate) fn change(&mut self, field: &[u8], value: &[u8]) {
        self.fields.put(field, value);
    }

    /// Removes a field. Tells whether it was there.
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

    /// The earliest deadline of a field.
    pub(crate) fn due(&self) -> Earliest {
        let Some(deadlines) = &self.deadlines else { return Earliest::NEVER };
        let at = |place| {
            Earliest::of((place < deadlines.len()).then(|| of_score(deadlines.at(place).1)))
        };
        at(0).min(at(deadlines.below(Bound::Included(0.0))))
    }

    /// Removes fields that are due at this time, but no more than so many. Tells how many.
    pub(crate) fn remove_due(&mut self, now: Now, most: usize) -> usize {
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

    /// Bytes of what it keeps.
    pub(crate) fn bytes(&self) -> u64 {
        let deadlines = self.deadlines.as_ref().map_or(0, |deadlines| deadlines.bytes());
        self.fields.items().bytes() + deadlines
    }

    /// How many fields have a deadline.
    pub(crate) fn deadlines_len(&self) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.len())
    }

    /// Deadlines as items, from a place on. They are told from this log time on: another group has another one.
    pub(crate) fn deadline_items(&self, from: usize, since: u64) -> impl Iterator<Item = Vec<u8>> {
        let deadlines = self.deadlines.iter().flat_map(move |set| set.range(from..set.len()));
        deadlines.map(move |(field, at)| {
            let left = of_score(at).since(since).0;
            [&DEADLINE, &left.to_be_bytes(), field].concat()
        })
    }

    /// Adds an item behind those that are here. `false`: it cannot stand there.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        let Some((at, field)) = deadline_of(item) else { return self.fields.push_item(item) };
        let is_one = self.fields.has(field) && self.deadline(field).is_none();
        if is_one && !is_planted(Bug::FieldDeadlineNotRestored) {
            self.set_deadline(field, Some(at));
        }
        is_one
    }

    /// Takes a deadline that comes after all fields, counted from this log time on. A field that is gone meanwhile needs
    /// none. `false`: the item is none.
    pub(crate) fn take_deadline(&mut self, item: &[u8], since: i64) -> bool {
        let deadline = deadline_of(item);
        if let Some((left, field)) = deadline.filter(|(_, field)| self.fields.has(field)) {
            self.set_deadline(field, Some(left.shifted(since)));
        }
        deadline.is_some()
    }
}

/// Whether items are deadlines of fields.
pub(crate) fn is_deadline(item: &[u8]) -> bool {
    deadline_of(item).is_some()
}
