//! Keeps the streams that write without a pause in one joint write.
//!
//! They would form a party for each round that a write takes, and the sequencer's group pays for every party. Once together,
//! they lose no time. Streams that pause would, so nothing waits while there are any.

use std::{collections::BTreeMap, time::Duration};

use crate::messages::Stream;

/// A write that takes longer is held up. No other waits for it, or as long.
const TOOK_MAX: Duration = Duration::from_millis(40);
/// Writes wait once every stream has come straight back this many times.
const RETURNS_MIN: usize = 2;
/// The most words in the writes of all streams. Larger parties pay little for their messages, and gain by taking turns.
const WORDS_MAX: usize = 256;

/// The writes that are ready to be sent.
pub(super) struct Party {
    pub(super) writes: usize,
    pub(super) words: usize,
    /// The arrival of the first one.
    pub(super) since: Duration,
}

/// The streams whose writes may be joined.
#[derive(Default)]
pub(super) struct Lockstep {
    /// Those that have a write, forming or sent, with the time of its arrival.
    writing: BTreeMap<Stream, Duration>,
    /// Those that have their answer, with the time until which they are expected back.
    away: BTreeMap<Stream, Duration>,
    /// The number of writes in a row that were expected.
    streak: usize,
    /// The time that the last write has taken.
    took: Duration,
}

impl Lockstep {
    pub(super) fn on_write(&mut self, stream: Stream, now: Duration) {
        let is_expected = self.away.remove(&stream).is_some_and(|until| now < until);
        self.streak = if is_expected { self.streak + 1 } else { 0 };
        self.writing.insert(stream, now);
    }

    /// Notes the end of these streams' operations, of whatever kind.
    pub(super) fn on_ended(&mut self, streams: impl Iterator<Item = Stream>, now: Duration) {
        if self.away.extract_if(.., |_, until| *until <= now).count() > 0 {
            self.streak = 0;
        }
        for stream in streams {
            if let Some(since) = self.writing.remove(&stream) {
                self.took = now.saturating_sub(since).min(TOOK_MAX);
                self.away.insert(stream, now + self.took / 2);
            }
        }
    }

    /// The time until which a party waits: for the streams that are away, and for as many writes as its own that are under way.
    pub(super) fn wait(&self, party: Party, now: Duration) -> Option<Duration> {
        let streams = self.writing.len() + self.away.len();
        if self.streak < RETURNS_MIN * streams || party.words * streams > WORDS_MAX * party.writes {
            return None;
        }
        let writes = self.writing.values().filter(|since| now < **since + TOOK_MAX).count();
        let for_writes = (writes >= 2 * party.writes).then_some(party.since + self.took);
        self.away.values().copied().min().or(for_writes).filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// They may need a group that is down.
    #[test]
    fn party_does_not_wait_for_writes_that_are_held_up() {
        let (mut lockstep, took) = (Lockstep::default(), TOOK_MAX / 8);
        (2..4).for_each(|stream| lockstep.on_write(stream, Duration::ZERO));
        let waits = Vec::from_iter((0..20).filter(|turn| {
            let now = took * *turn;
            lockstep.on_ended([1].into_iter(), now);
            lockstep.on_write(1, now);
            lockstep.wait(Party { writes: 1, words: 3, since: now }, now).is_some()
        }));
        assert_eq!(waits, [6, 7]);
    }
}
