//! The linearizability checker. It searches for an order of all operations that respects real time
//! and explains every reply. It checks each key separately (Herlihy & Wing 1990, theorem 1).
//!
//! The search compares values by fingerprint. The checker then replays the order on the actual
//! bytes, so the verdict *linearizable* never depends on a fingerprint. A collision between two
//! memoized configurations could reject a correct history, but is far less likely than a memory
//! fault.

use std::cell::Cell;
use std::collections::BTreeMap;

use derive_more::Display;

use crate::fingerprint::Print;
use crate::operation::{Blob, History, Input, Operation, Output, ValueDisplay};
use crate::plan::{Plan, State};
use crate::search::{Meter, Search, SearchResult};
use crate::window::{self, Window};

/// Resource limits of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Maximum attempts to linearize an operation, over all keys. A correct history needs little
    /// more than one per write. One core makes two to ten million per second.
    pub steps: u64,
    /// Maximum memoized dead ends per key, at up to 43 bytes each.
    pub configurations: usize,
}

impl Default for Budget {
    /// About ten to twenty seconds on one core, and 200 MiB.
    fn default() -> Self {
        Budget { steps: 50_000_000, configurations: 4_000_000 }
    }
}

/// Why there is no verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum Reason {
    /// The step budget ran out.
    #[display("the budget of steps ran out")]
    Steps,
    /// The configuration budget ran out.
    #[display("the budget of configurations ran out")]
    Configurations,
    /// The caller stopped the check.
    #[display("the check was stopped")]
    Stopped,
    /// Two different values have the same fingerprint.
    #[display("two values have the same fingerprint")]
    Collision,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Verdict {
    /// There is an order that explains every answer.
    #[display("linearizable")]
    Linearizable,
    /// No such order exists. The window shows the violation.
    #[display("violation\n{}", _0.text())]
    Violation(Window),
    /// No violation was found, and at least one key was too hard for the budget.
    #[display("unknown: key {}: {reason}", ValueDisplay(key))]
    Unknown {
        /// The first such key.
        key: Blob,
        /// Why its check did not finish.
        reason: Reason,
    },
}

/// The result of checking one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Judgement {
    Linearizable,
    Violation,
    Unknown(Reason),
}

/// Checks a history within the default budget.
pub fn check(history: &History) -> Verdict {
    check_within(history, Budget::default())
}

/// Checks a history within a budget.
pub fn check_within(history: &History, budget: Budget) -> Verdict {
    check_while(history, budget, &mut || true)
}

/// Checks a history within a budget. Calls `go_on` every few thousand steps, so the caller can
/// enforce a deadline.
pub fn check_while(history: &History, budget: Budget, go_on: &mut dyn FnMut() -> bool) -> Verdict {
    check_watched(history, budget, &mut |_| go_on())
}

/// The progress of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of keys that have a verdict or were deferred as too hard for the first round.
    pub keys_seen: usize,
    /// Total number of keys.
    pub keys: usize,
}

/// Like [`check_while`], but reports progress every few thousand steps and after every key.
pub fn check_watched(
    history: &History,
    budget: Budget,
    go_on: &mut dyn FnMut(Progress) -> bool,
) -> Verdict {
    let mut by_key: BTreeMap<&[u8], Vec<&Operation>> = BTreeMap::new();
    for op in &history.ops {
        by_key.entry(&op.key).or_default().push(op);
    }
    let (keys, seen) = (by_key.len(), Cell::new(0));
    let mut tell = || go_on(Progress { keys_seen: seen.get(), keys });
    let (steps, configurations) = (budget.steps, budget.configurations);
    let mut meter = Meter { steps, configurations, go_on: &mut tell };
    let mut doubts: Vec<(&[u8], Reason)> = Vec::new();
    // The first round limits each key, so that a hard key cannot starve the others. The second
    // retries the hard keys.
    let share = (budget.steps / 2) / (by_key.len() as u64).max(1);
    let mut stopped = None;
    for (key, ops) in &by_key {
        match judge_with_share(ops, share, &mut meter) {
            Judgement::Linearizable => {}
            Judgement::Violation => return Verdict::Violation(window::find(ops)),
            Judgement::Unknown(Reason::Stopped) => stopped = Some(*key),
            Judgement::Unknown(reason) => doubts.push((key, reason)),
        }
        seen.set(seen.get() + 1);
        if stopped.is_none() && !(meter.go_on)() {
            stopped = by_key.keys().nth(seen.get()).or(doubts.first().map(|(key, _)| key)).copied();
        }
        if let Some(key) = stopped {
            return Verdict::Unknown { key: key.into(), reason: Reason::Stopped };
        }
    }
    let mut unknown = None;
    for (key, reason) in doubts {
        let ops = &by_key[key];
        let again = match reason {
            Reason::Steps => judge(ops, None, &mut meter),
            _ => Judgement::Unknown(reason),
        };
        match again {
            Judgement::Linearizable => {}
            Judgement::Violation => return Verdict::Violation(window::find(ops)),
            Judgement::Unknown(Reason::Stopped) => {
                return Verdict::Unknown { key: key.into(), reason: Reason::Stopped };
            }
            Judgement::Unknown(reason) => {
                unknown.get_or_insert(Verdict::Unknown { key: key.into(), reason });
            }
        }
    }
    unknown.unwrap_or(Verdict::Linearizable)
}

/// Checks a key in at most `share` steps.
fn judge_with_share(ops: &[&Operation], share: u64, meter: &mut Meter<'_>) -> Judgement {
    let share = share.min(meter.steps);
    let saved = meter.steps - share;
    meter.steps = share;
    let judgement = judge(ops, None, meter);
    meter.steps += saved;
    judgement
}

/// Checks one key that begins with a value and version, or absent.
pub(crate) fn judge(
    ops: &[&Operation],
    initial: Option<&(Blob, u64)>,
    meter: &mut Meter<'_>,
) -> Judgement {
    let plan = Plan::new(ops.iter().copied(), initial_state(initial));
    match Search::new(&plan).run(meter) {
        SearchResult::Order(order) if replay(&plan, &order, initial) => Judgement::Linearizable,
        SearchResult::Order(_) => Judgement::Unknown(Reason::Collision),
        SearchResult::Nothing => Judgement::Violation,
        SearchResult::OutOfSteps => Judgement::Unknown(Reason::Steps),
        SearchResult::OutOfMemory => Judgement::Unknown(Reason::Configurations),
        SearchResult::Stopped => Judgement::Unknown(Reason::Stopped),
    }
}

fn initial_state(initial: Option<&(Blob, u64)>) -> State {
    match initial {
        Some((value, version)) => {
            State { is_present: true, version: *version, print: Print::of(value) }
        }
        None => State::default(),
    }
}

/// Replays the operations in `order` on the actual bytes. Returns whether every reply matches.
fn replay(plan: &Plan<'_>, order: &[u32], initial: Option<&(Blob, u64)>) -> bool {
    let mut stored = initial.map(|(value, version)| (value.to_vec(), *version));
    order.iter().all(|op| {
        let op = plan.source[*op as usize];
        apply(&mut stored, &op.input, op.output())
    })
}

/// Applies one operation and returns whether `output` is correct. A missing output always is.
fn apply(stored: &mut Option<(Vec<u8>, u64)>, input: &Input, output: Option<&Output>) -> bool {
    let version = stored.as_ref().map_or(0, |(_, version)| *version);
    match input {
        Input::Get => match (stored.as_ref(), output) {
            (None, Some(answer)) => *answer == Output::Absent,
            (Some((bytes, _)), Some(Output::Value { value, version: seen })) => {
                **value == bytes[..] && seen.is_none_or(|seen| seen == version)
            }
            (_, answer) => answer.is_none(),
        },
        Input::Put { value } => {
            *stored = Some((value.to_vec(), version + 1));
            matches!(output, None | Some(Output::Done))
        }
        Input::Append { value } => {
            let (bytes, version) = stored.get_or_insert_default();
            bytes.extend_from_slice(value);
            *version += 1;
            match output {
                Some(Output::Length(length)) => *length == bytes.len() as u64,
                answer => matches!(answer, None | Some(Output::Done)),
            }
        }
        Input::Delete => {
            let was_present = stored.take().is_some();
            output.is_none_or(|answer| *answer == Output::Deleted { present: was_present })
        }
        Input::Cas { value, version: wanted } => {
            let answer = if *wanted == version {
                *stored = Some((value.to_vec(), version + 1));
                Output::Stored { version: version + 1 }
            } else if stored.is_none() {
                Output::ErrNoKey
            } else {
                Output::ErrVersion
            };
            output.is_none_or(|output| *output == answer)
        }
    }
}
