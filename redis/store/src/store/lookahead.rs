//! Lets a script's loop go on past keys that are not borrowed yet.
//!
//! Such a key seems absent. A script that fails on it would find only one further key in each attempt. So a read of it gets the
//! reply for the latest known key instead. An attempt with such a guess is never kept.

use std::{collections::BTreeMap, ops::RangeInclusive};

use super::Store;
use crate::{Key, RedisCall, Value, commands};

/// An attempt may guess this many replies for each borrowed key, so a loop takes a logarithmic number of attempts.
const GUESSES_PER_KEY: usize = 4;

/// The guesses of a running attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct Lookahead {
    /// The sorted hash slots of other groups. Without any, nothing is guessed.
    pub(super) foreign: Vec<RangeInclusive<u16>>,
    /// The latest read of a known key, by command.
    latest: BTreeMap<&'static str, RedisCall>,
    pub(super) guesses: usize,
}

impl Lookahead {
    fn is_foreign(&self, slot: u16) -> bool {
        let at = self.foreign.partition_point(|slots| *slots.end() < slot);
        self.foreign.get(at).is_some_and(|slots| slots.contains(&slot))
    }
}

impl Store {
    /// Returns a guess if the command reads a foreign key that is not borrowed. The access must have been recorded.
    pub(super) fn look_ahead(&mut self, call: &RedisCall, key: &Key) -> Option<Value> {
        self.caller().filter(|caller| !caller.lookahead.foreign.is_empty())?;
        let name = call.command().filter(|command| command.is_read())?.name;
        let slot = self.slot_of(key).number();
        let access = self.access.as_mut()?;
        let lookahead = &mut access.caller.as_mut()?.lookahead;
        if !lookahead.is_foreign(slot) || access.borrowed.contains(key) {
            lookahead.latest.insert(name, call.clone());
            return None;
        }
        lookahead.guesses += 1;
        let may_guess = lookahead.guesses <= GUESSES_PER_KEY * access.borrowed.len();
        let alike = lookahead.latest.get(name).filter(|_| may_guess)?.clone();
        Some(commands::apply(self, &alike))
    }
}
