//! Finds the keys among a command's arguments.

use bytes::Bytes;

use super::{arguments::is, sort_options};
use crate::{canonical_i64, users::KeyUse};

/// The positions of a command's keys among its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Index of the first key.
    pub first: usize,
    /// Index of the last key; negative counts from the end. With [`Keys::COUNTED`], the argument
    /// before the first key holds the key count.
    pub last: i64,
    /// Distance between keys.
    pub step: usize,
    /// Index of an extra key before the others, or 0 for none. See also [`Keys::STORED`].
    pub also: usize,
    /// Redis key specification flags for the first key and for the following keys.
    pub uses: &'static [&'static str],
    /// Computes the flags if they depend on the arguments.
    pub varies: Option<fn(&[Bytes]) -> &'static str>,
}

impl Keys {
    /// See [`Keys::last`].
    pub const COUNTED: i64 = i64::MAX;

    /// Value of [`Keys::last`]: the keys are the first half of the arguments after STREAMS.
    /// [`Keys::first`] is the earliest index of that word.
    pub const STREAMS: i64 = i64::MAX - 1;

    /// Value of [`Keys::also`]: the extra key follows the last STORE or STOREDIST, if any.
    pub const STORED: usize = usize::MAX;

    /// Value of [`Keys::also`]: the extra key follows the last STORE option of SORT, if any.
    pub const SORTED: usize = usize::MAX - 1;

    /// Takes `first last step` as COMMAND reports them. The keys default to read-write access.
    pub const fn new(first: usize, last: i64, step: usize) -> Keys {
        Keys { first, last, step, also: 0, uses: &["RW access update"], varies: None }
    }

    /// Returns how a request accesses each key, in order.
    pub fn uses_in(self, args: &[Bytes]) -> Vec<KeyUse<'_>> {
        let (keys, step) = self.row(args);
        let last = self.uses.len() - 1;
        let row = keys.iter().step_by(step).enumerate().map(|(place, key)| match self.varies {
            Some(uses) => (key, uses(args)),
            None if self.also > 0 => (key, self.uses[last]),
            None => (key, self.uses[place.min(last)]),
        });
        let (mut uses, also) = (row.collect::<Vec<_>>(), self.also_of(args));
        let at = if self.also >= Keys::SORTED { uses.len() } else { 0 };
        uses.splice(at..at, also.map(|key| (key, self.uses[0])));
        let use_of = |(key, uses): (_, &'static str)| {
            let does = |wanted: &[&str]| uses.split(' ').any(|word| wanted.contains(&word));
            let (reads, writes) = (does(&["access"]), does(&["insert", "delete", "update"]));
            KeyUse { key, uses, reads, writes }
        };
        uses.into_iter().map(use_of).collect()
    }

    /// Whether the first argument is always the only key.
    pub(crate) fn is_only_first(self) -> bool {
        (self.first, self.last, self.also) == (1, 1, 0)
    }

    /// Whether finding the keys requires parsing the arguments.
    pub fn is_movable(self) -> bool {
        self.last >= Keys::STREAMS
    }

    /// Returns the keys in `args`.
    pub fn of(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> + Clone {
        let (keys, step) = self.row(args);
        self.also_of(args).into_iter().chain(keys.iter().step_by(step))
    }

    fn also_of(self, args: &[Bytes]) -> Option<&Bytes> {
        match self.also {
            0 => None,
            Keys::STORED => stored(args),
            Keys::SORTED => sort_options::destination(args),
            at => args.get(at),
        }
    }

    /// Returns the arguments from the first key through the last, and the step.
    fn row(self, args: &[Bytes]) -> (&[Bytes], usize) {
        let Keys { first, last, step, .. } = self;
        if first == 0 {
            return (&[], 1);
        }
        if last == Keys::STREAMS {
            let is_word = |arg: &Bytes| arg.eq_ignore_ascii_case(b"STREAMS");
            let behind = args.iter().skip(first).position(is_word).map(|at| first + at + 1);
            let behind = behind.and_then(|at| args.get(at..)).unwrap_or(&[]);
            return (&behind[..behind.len() / 2], 1);
        }
        let from_end = args.len().saturating_sub(last.unsigned_abs() as usize);
        let end = match last {
            Keys::COUNTED => {
                let count = args.get(first - 1).and_then(|count| canonical_i64(count));
                let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
                first.saturating_add(count.saturating_mul(step))
            }
            last => usize::try_from(last).unwrap_or(from_end) + 1,
        };
        (args.get(first..end).unwrap_or(&[]), step)
    }
}

/// See [`Keys::STORED`]. A key may have the same name as an option.
fn stored(args: &[Bytes]) -> Option<&Bytes> {
    // Skip the source key and the search area.
    let (mut rest, mut found) = (args.get(5..)?, None);
    while let [word, next, ..] = rest {
        let is_word = is(word, "STORE") || is(word, "STOREDIST");
        if is_word {
            found = Some(next);
        }
        rest = &rest[if is_word { 2 } else { 1 }..];
    }
    found
}
