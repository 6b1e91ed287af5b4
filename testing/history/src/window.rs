//! Shrinks a violation until it is small enough to read.
//!
//! Removing an operation must not create a new violation: a Get of a value whose Put was removed
//! proves nothing. Shrinking uses only the following steps. Each guarantees that a violation in the
//! result implies one in the original history.
//!
//! WINDOW-1. The end is cut off. Operations that had not returned by then get an unknown outcome. Held by
//!     `no_shrinking_step_makes_a_violation_of_a_linearizable_history`.
//! WINDOW-2. The beginning is cut off at an operation that reveals the key's state. That state becomes the initial
//!     state. Operations that returned before its invocation are removed. Concurrent operations may have come before or
//!     after it, so their outcome becomes unknown. Held by
//!     `no_shrinking_step_makes_a_violation_of_a_linearizable_history`.
//! WINDOW-3. An operation that changed nothing is removed, since it only adds constraints. Held by
//!     `no_shrinking_step_makes_a_violation_of_a_linearizable_history`.
//! WINDOW-4. If the only observations are values read by Gets: a Put is removed with all Gets of values that begin with
//!     its own; an Append with all Gets of values that contain its own; without appends, a Delete of unknown outcome
//!     with all operations that found the key absent. Held by
//!     `no_shrinking_step_makes_a_violation_of_a_linearizable_history`.
//! WINDOW-5. Replies are reduced to their values. This drops the versions that Gets saw, lengths, and whether a
//!     successful Delete took place at all. Held by `no_shrinking_step_makes_a_violation_of_a_linearizable_history`.

use crate::check::{Judgement, judge};
use crate::draw;
use crate::operation::{Blob, Input, Operation, Outcome, Output};
use crate::search::Meter;

/// The smallest part of a history that was found to have no valid order. All its operations are on
/// one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The key.
    pub key: Blob,
    /// The initial value and version. The version is 0 if the history uses no versions.
    pub initial: Option<(Blob, u64)>,
    /// The operation that reveals `initial`, if the window starts later than the history.
    pub told_by: Option<Operation>,
    /// The operations, in order of invocation.
    pub ops: Vec<Operation>,
    /// The index of the operation that no order explains, the last to return. Without its reply an
    /// order exists.
    pub culprit: usize,
}

impl Window {
    /// The window drawn as text: a row per client, time to the right.
    pub fn text(&self) -> String {
        draw::text(self)
    }

    /// The window drawn as a picture, in SVG.
    pub fn svg(&self) -> String {
        draw::svg(self)
    }
}

/// Maximum number of steps for shrinking one window.
const STEPS_MAX: u64 = 20_000_000;

/// Maximum number of memoized dead ends per trial.
const CONFIGURATIONS_MAX: usize = 200_000;

/// The remaining budget for shrinking. A trial costs one step per operation, plus its search.
struct Effort {
    steps: u64,
}

impl Effort {
    fn is_wrong(&mut self, ops: &[Operation], initial: Option<&(Blob, u64)>) -> bool {
        self.steps = self.steps.saturating_sub(ops.len() as u64);
        let (steps, configurations) = (self.steps, CONFIGURATIONS_MAX);
        let mut meter = Meter { steps, configurations, go_on: &mut || true };
        let ops: Vec<&Operation> = ops.iter().collect();
        let judgement = judge(&ops, initial, &mut meter);
        self.steps = meter.steps;
        judgement == Judgement::Violation
    }
}

/// Shrinks a violation to a window.
pub(crate) fn find(ops: &[&Operation]) -> Window {
    let mut ops: Vec<Operation> = ops.iter().map(|op| (*op).clone()).collect();
    ops.sort_by_key(|op| op.invoked);
    let key = ops.first().map_or_else(Blob::default, |op| op.key.clone());
    let mut window = Window { key, initial: None, told_by: None, ops, culprit: 0 };
    let mut effort = Effort { steps: STEPS_MAX };
    cut_end(&mut window, &mut effort);
    cut_beginning(&mut window, &mut effort);
    leave_out(&mut window, &mut effort);
    forget(&mut window, &mut effort);
    // The remainder may fail earlier than the whole did, and then shrink further.
    loop {
        let before = window.ops.len();
        leave_out(&mut window, &mut effort);
        cut_end(&mut window, &mut effort);
        if window.ops.len() == before {
            break;
        }
    }
    let returned = |place: &usize| window.ops[*place].returned();
    window.culprit = (0..window.ops.len()).max_by_key(returned).unwrap_or(0);
    window
}

/// The history as of `moment` (WINDOW-1). Pending reads carry no information.
fn known_at(ops: &[Operation], moment: u64) -> Vec<Operation> {
    let mut known: Vec<Operation> = ops.iter().filter(|op| op.invoked <= moment).cloned().collect();
    for op in &mut known {
        if op.returned().is_some_and(|at| at > moment) {
            op.outcome = Outcome::Unknown;
        }
    }
    known.retain(|op| !op.input.is_read() || op.output().is_some());
    known
}

/// WINDOW-1: cuts after the first return that causes a violation. Extending a history never removes
/// a violation, so binary search finds that return.
fn cut_end(window: &mut Window, effort: &mut Effort) {
    let mut returns: Vec<u64> = window.ops.iter().filter_map(Operation::returned).collect();
    returns.sort_unstable();
    returns.dedup();
    let mut best = None;
    let (mut low, mut high) = (0, returns.len());
    while low < high {
        let middle = low.midpoint(high);
        let known = known_at(&window.ops, returns[middle]);
        if effort.is_wrong(&known, window.initial.as_ref()) {
            best = Some(known);
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    if let Some(known) = best {
        window.ops = known;
    }
}

/// The key's value and version just after an operation, if its reply reveals them.
fn revealed_state(op: &Operation, has_versions: bool) -> Option<Option<(Blob, u64)>> {
    match (&op.input, op.output()?) {
        (_, Output::Absent | Output::ErrNoKey | Output::Deleted { .. }) => Some(None),
        (_, Output::Value { value, version: Some(version) }) => {
            Some(Some((value.clone(), *version)))
        }
        (_, Output::Value { value, version: None }) | (Input::Put { value }, _)
            if !has_versions =>
        {
            Some(Some((value.clone(), 0)))
        }
        (Input::Cas { value, .. }, Output::Stored { version }) => {
            Some(Some((value.clone(), *version)))
        }
        _ => None,
    }
}

/// The history since an operation (WINDOW-2).
fn since(ops: &[Operation], first: &Operation) -> Vec<Operation> {
    let first_returned = first.returned().unwrap_or(u64::MAX);
    let is_before = |op: &&Operation| op.returned().is_some_and(|at| at < first.invoked);
    let mut rest: Vec<Operation> =
        ops.iter().filter(|op| !is_before(op) && *op != first).cloned().collect();
    for op in rest.iter_mut().filter(|op| op.invoked <= first_returned) {
        op.outcome = Outcome::Unknown;
    }
    rest.retain(|op| !op.input.is_read() || op.output().is_some());
    if !ops.iter().any(|op| matches!(op.input, Input::Delete)) {
        // Versions only grow, so a write that expects an older version can no longer happen.
        let version = match first.output() {
            Some(Output::Value { version: Some(version), .. } | Output::Stored { version }) => {
                *version
            }
            _ => 0,
        };
        let is_gone =
            |input: &Input| matches!(input, Input::Cas { version: v, .. } if *v < version);
        rest.retain(|op| op.output().is_some() || !is_gone(&op.input));
    }
    rest
}

/// WINDOW-2: cuts at the latest start that keeps the violation. Tries all recent starts, and
/// earlier ones at growing intervals.
fn cut_beginning(window: &mut Window, effort: &mut Effort) {
    let has_versions = window.ops.iter().any(Operation::uses_versions);
    let mut firsts: Vec<usize> = (0..window.ops.len()).collect();
    firsts.retain(|place| revealed_state(&window.ops[*place], has_versions).is_some());
    firsts.sort_by_key(|place| std::cmp::Reverse(window.ops[*place].returned()));
    let mut back = 0;
    while back < firsts.len() && effort.steps > 0 {
        let first = &window.ops[firsts[back]];
        if let Some(initial) = revealed_state(first, has_versions) {
            let rest = since(&window.ops, first);
            if effort.is_wrong(&rest, initial.as_ref()) {
                window.told_by = Some(first.clone());
                (window.ops, window.initial) = (rest, initial);
                return;
            }
        }
        back += 1 + back / 16;
    }
}

/// WINDOW-5: reduces replies to their values, if the values alone show the violation.
fn forget(window: &mut Window, effort: &mut Effort) {
    if window.ops.iter().any(|op| matches!(op.input, Input::Cas { .. })) {
        return;
    }
    let mut ops = window.ops.clone();
    for op in &mut ops {
        let Outcome::Returned { output, .. } = &mut op.outcome else { continue };
        match output {
            Output::Value { version, .. } => *version = None,
            Output::Length(_) => *output = Output::Done,
            Output::Deleted { present: true } => op.outcome = Outcome::Unknown,
            _ => {}
        }
    }
    if ops != window.ops && effort.is_wrong(&ops, window.initial.as_ref()) {
        window.ops = ops;
        if let Some((_, version)) = &mut window.initial {
            *version = 0;
        }
    }
}

/// WINDOW-3 and WINDOW-4: removes as many operations as possible, by halves, quarters and so on
/// down to single ones.
fn leave_out(window: &mut Window, effort: &mut Effort) {
    let mut size = window.ops.len().div_ceil(2);
    while size > 0 && effort.steps > 0 {
        let mut end = window.ops.len();
        while end > 0 && effort.steps > 0 {
            let start = end.saturating_sub(size);
            let rest = without(&window.ops, start..end);
            if rest.len() < window.ops.len() && effort.is_wrong(&rest, window.initial.as_ref()) {
                window.ops = rest;
            }
            end = start.min(window.ops.len());
        }
        size /= 2;
    }
}

/// Returns `ops` without the removable operations in `range` and the reads that depend on them.
fn without(ops: &[Operation], range: std::ops::Range<usize>) -> Vec<Operation> {
    let is_blind = !ops.iter().any(|op| {
        op.uses_versions()
            || matches!(op.output(), Some(Output::Length(_) | Output::Deleted { present: true }))
    });
    let has_appends = ops.iter().any(|op| matches!(op.input, Input::Append { .. }));
    let mut stays = vec![true; ops.len()];
    for place in range {
        let op = &ops[place];
        let changed_nothing = op.changed_nothing();
        let is_bare_delete = matches!(op.input, Input::Delete) && !has_appends;
        let is_write = matches!(op.input, Input::Put { .. } | Input::Append { .. });
        if changed_nothing || (is_blind && (is_write || is_bare_delete)) {
            stays[place] = false;
        }
        if changed_nothing || stays[place] {
            continue;
        }
        for (stays, read) in stays.iter_mut().zip(ops) {
            *stays &= !may_see(read, &op.input);
        }
    }
    ops.iter().zip(&stays).filter(|(_, stays)| **stays).map(|(op, _)| op.clone()).collect()
}

/// Whether `read` may have observed the result of `write`, possibly after further appends.
fn may_see(read: &Operation, write: &Input) -> bool {
    match (read.output(), write) {
        (Some(Output::Value { value: seen, .. }), Input::Put { value }) => seen.starts_with(value),
        (Some(Output::Value { value: seen, .. }), Input::Append { value }) => {
            value.is_empty() || seen.windows(value.len()).any(|part| part == &value[..])
        }
        (Some(Output::Absent | Output::Deleted { present: false }), Input::Delete) => true,
        _ => false,
    }
}

#[cfg(test)]
#[path = "../tests/shrinking/mod.rs"]
mod tests;
