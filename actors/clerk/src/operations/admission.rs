//! Applies the rules of [`crate::turns`] to the pending operations.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use quorate_kvserver::{Op, Reply, Value};
use quorate_rsm::{ASKS_SIZE, IS_CROWDED, Outcome as Answer};

use super::{AGE_MAX, FollowUp, Operations};
use crate::{
    gather,
    messages::Outcome,
    session::{PAUSE, serial_of},
    turns::{MemoryBudget, Turns},
};

/// The time for which waiting does not count towards a deadline.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// A large operation that is under way is retried after this much silence, and has twice as long beyond its deadline.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Beyond this many pending operations, replies of a medium size add up.
const CROWD: usize = 128;
/// The number of scripts that are remembered.
const SCRIPTS_MAX: usize = 4096;

/// What is known of the bytes that an operation takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Size {
    /// The clerk has no budget, or expects a short reply.
    Ignored,
    /// The request is small. Its server will tell if the reply is not.
    Unknown,
    /// It needs a turn.
    Large(u64),
    /// It has its turn.
    Admitted(u64),
}

impl Size {
    /// The flags of an attempt among this many pending operations.
    pub(super) fn token_flags(self, pending: usize) -> u64 {
        match self {
            Size::Unknown if pending > CROWD => ASKS_SIZE | IS_CROWDED,
            Size::Unknown => ASKS_SIZE,
            _ => 0,
        }
    }

    pub(super) fn awaits_turn(self) -> bool {
        matches!(self, Size::Large(_))
    }
}

/// The large operations of a clerk that has a budget.
pub(super) struct Admission {
    budget: MemoryBudget,
    /// For writes, and for reads. Writes may be slowed for long, which must not hold up the reads.
    turns: [Turns; 2],
    /// Whether a waiting operation may be able to run.
    has_changed: bool,
    /// The scripts that have named large keys, and had only short replies since.
    short_scripts: BTreeSet<u64>,
}

/// Identifies the script or function that an operation calls.
fn script_of(op: &Op) -> Option<u64> {
    let script = op.call().filter(|call| call.is_script())?.args.get(1)?;
    Some(BuildHasherDefault::<DefaultHasher>::default().hash_one(script))
}

impl<U: Clone + PartialEq> Operations<U> {
    pub(crate) fn limit_memory(&mut self, budget: MemoryBudget) {
        self.admission = Some(Admission {
            budget,
            turns: Default::default(),
            has_changed: false,
            short_scripts: [].into(),
        });
    }

    /// Returns the error for a request that the node's memory cannot take.
    pub(crate) fn refuse_size(&self, op: &Op) -> Option<Reply> {
        let most = self.admission.as_ref()?.budget.transit.logged_bytes_max;
        (op.weight() as u64 > most).then(|| {
            Reply::Redis(Value::error(format!(
                "ERR the command or transaction exceeds {most} bytes, and was not executed: split it, or give the node more memory"
            )))
        })
    }

    pub(super) fn size_of(&self, op: &Op) -> Size {
        let Some(Admission { budget, short_scripts, .. }) = &self.admission else {
            return Size::Ignored;
        };
        let bytes = op.weight() as u64;
        if bytes > budget.transit.large_bytes && !op.is_read() {
            Size::Large(bytes)
        } else if !short_scripts.is_empty()
            && script_of(op).is_some_and(|it| short_scripts.contains(&it))
        {
            Size::Ignored
        } else {
            Size::Unknown
        }
    }

    /// Notes whether a script's reply was short. No server can tell that in advance.
    pub(super) fn learn_size(&mut self, op: &Op, size: Size, outcome: &Outcome) {
        let (Some(Admission { budget, short_scripts, turns, .. }), Outcome::Done(reply)) =
            (&mut self.admission, outcome)
        else {
            return;
        };
        let is_short = || reply.weight() as u64 <= budget.transit.large_bytes;
        match size {
            _ if matches!(reply, Reply::Error(_)) => {}
            Size::Admitted(_) if is_short() => short_scripts.extend(script_of(op)),
            Size::Ignored if !is_short() => _ = script_of(op).map(|it| short_scripts.remove(&it)),
            // New calls of the script take no turn now, and must not starve those that wait. One at a time bounds a wrong guess.
            Size::Ignored if op.call().is_some_and(|call| call.is_script()) => {
                turns[usize::from(op.is_read())].exempt_next(|serial| {
                    let other = &self.pending[&serial].op;
                    other.weight() as u64 <= budget.transit.large_bytes
                        && script_of(other) == script_of(op)
                });
            }
            _ => {}
        }
        if short_scripts.len() > SCRIPTS_MAX {
            short_scripts.clear();
        }
    }

    /// Returns whether a large operation may be sent now. Otherwise it waits for its turn.
    pub(super) fn admit(&mut self, serial: u64) -> bool {
        let Some((admission, pending)) = self.admission.as_mut().zip(self.pending.get_mut(&serial))
        else {
            return true;
        };
        let Size::Large(bytes) = pending.size else { return true };
        let turns = &mut admission.turns[usize::from(pending.op.is_read())];
        match turns.request((pending.header.first_serial, serial), bytes, &admission.budget) {
            true => pending.size = Size::Admitted(bytes),
            false => (pending.retry_at, admission.has_changed) = (Duration::MAX, true),
        }
        !pending.size.awaits_turn()
    }

    /// Takes the serials whose turn has come.
    pub(super) fn take_admitted(&mut self, now: Duration) -> Vec<u64> {
        let Some(Admission { budget, turns, has_changed, .. }) = &mut self.admission else {
            return vec![];
        };
        let mut serials = vec![];
        *has_changed = false;
        turns
            .iter_mut()
            .for_each(|turns| serials.extend(std::iter::from_fn(|| turns.grant(budget))));
        for serial in &serials {
            if let Some(pending) = self.pending.get_mut(serial)
                && let Size::Large(bytes) = pending.size
            {
                pending.size = Size::Admitted(bytes);
            }
        }
        self.prolong(serials.iter().copied(), now);
        serials
    }

    /// Handles an answer that puts a large operation off, and returns whether it was one.
    pub(super) fn await_turn(
        &mut self,
        token: u64,
        answer: &Answer<Reply>,
        now: Duration,
        next: &mut FollowUp,
    ) -> bool {
        let (serial, has_asked) = (serial_of(token & !ASKS_SIZE), token & ASKS_SIZE != 0);
        let noticed = match answer {
            Answer::Done(reply) if has_asked && reply.noticed_size().is_some() => {
                reply.noticed_size()
            }
            Answer::Busy => None,
            _ => return false,
        };
        let Some(pending) = self.pending.get_mut(&serial).filter(|it| it.attempts.is_last(token))
        else {
            return noticed.is_some();
        };
        match (noticed, pending.size) {
            (Some(bytes), Size::Unknown) => {
                // A group knows only its own part of the reply. Its notice counts the keys too.
                let values = u64::from(bytes).saturating_sub(pending.op.weight() as u64);
                if pending.first_part.is_some_and(|first| !self.spanning.accepts(first, values)) {
                    self.finish(serial, gather::too_many_values(), None);
                    return true;
                }
                pending.size = Size::Large(bytes.into());
                next.redirects.push(serial);
            }
            (None, Size::Admitted(_)) if now < pending.header.since + WAIT_MAX => {
                pending.retry_at = pending.retry_at.min(now + PAUSE);
                next.pause = Some(next.pause.map_or(PAUSE, |other| other.min(PAUSE)));
            }
            _ => return noticed.is_some(),
        }
        pending.attempts.on_refusal(PAUSE);
        self.prolong([serial], now);
        true
    }

    /// Keeps waiting for an operation that takes a turn at its coordinator.
    pub(super) fn on_progress(&mut self, serial: u64, now: Duration) {
        if let Some(pending) = self.pending.get_mut(&serial) {
            pending.retry_at = pending.retry_at.max(now + SILENCE_MAX);
            self.prolong([serial], now + 2 * SILENCE_MAX);
        }
    }

    /// Restarts the time limits of these operations, and of the writes that may wait behind them.
    pub(super) fn prolong(&mut self, serials: impl IntoIterator<Item = u64>, now: Duration) {
        let (limit, mut all) = (self.limit(), Vec::from_iter(serials));
        let writes = all.iter().map(|serial| &self.pending[serial]).filter(|it| !it.op.is_read());
        let streams = BTreeSet::from_iter(writes.map(|it| it.stream));
        all.extend(streams.into_iter().flat_map(|stream| self.session.writes(stream)));
        for serial in all {
            if let Some(pending) =
                self.pending.get_mut(&serial).filter(|it| now < it.header.since + WAIT_MAX)
            {
                pending.limit = pending.limit.max(now - pending.header.since + limit).min(AGE_MAX);
            }
        }
    }

    /// Keeps the waiting operations from their deadlines, and has them checked again.
    pub(super) fn keep_waiting(&mut self, now: Duration) {
        let Some(Admission { turns, has_changed, .. }) = &mut self.admission else { return };
        let waiting = Vec::from_iter(turns.iter().flat_map(Turns::waiting));
        *has_changed = true;
        self.prolong(waiting, now);
    }

    /// Takes a part out of its queue.
    pub(super) fn withdraw(&mut self, first: u64, serial: u64) {
        if let Some(Admission { turns, has_changed, .. }) = &mut self.admission {
            turns.iter_mut().for_each(|turns| turns.withdraw((first, serial)));
            *has_changed = true;
        }
    }

    /// Frees the bytes of the operation with this first serial.
    pub(super) fn end_turn(&mut self, first: u64) {
        self.admission.iter_mut().flat_map(|it| &mut it.turns).for_each(|turns| turns.end(first));
    }

    /// Whether any operation waits for its turn.
    pub(crate) fn awaits_memory(&self) -> bool {
        self.admission.iter().flat_map(|it| &it.turns).any(|turns| turns.waiting().len() > 0)
    }

    /// Whether this write waits for its turn.
    pub(super) fn is_queued(&self, serial: u64) -> bool {
        let Some(Admission { turns: [writes, _], .. }) = &self.admission else { return false };
        writes.waiting().len() > 0
            && writes.is_waiting((self.pending[&serial].header.first_serial, serial))
    }

    pub(super) fn may_admit(&self) -> bool {
        self.admission.as_ref().is_some_and(|it| it.has_changed) && self.awaits_memory()
    }

    /// The pending work, with the expected replies.
    pub(super) fn work(&self) -> u64 {
        self.cost as u64
            + self.admission.iter().flat_map(|it| &it.turns).map(Turns::running_bytes).sum::<u64>()
    }
}
