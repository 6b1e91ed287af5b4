//! Finds the version at which each key has begun.
//!
//! A new key starts above the deleted versions of its hash slot. The simulator's keys share no hash slot, unless they
//! are in a family. There a key's versions all lie one unknown *floor* above those that the checker expects.

use std::collections::{BTreeMap, BTreeSet};

use quorate_history::{Blob, History, Input, Operation, Outcome, Output, Verdict, check};

use super::resolve_maybes;

/// No key reaches this version.
const NEVER: u64 = u64::MAX / 2;

/// Lowers the versions of each key by a floor that explains all its operations. Leaves them if there is none.
pub(super) fn subtract(history: &mut History, maybes: &BTreeSet<Blob>) {
    let mut by_key = BTreeMap::<Blob, Vec<Operation>>::new();
    history.ops.iter().for_each(|op| by_key.entry(op.key.clone()).or_default().push(op.clone()));
    // The versions of deleted keys are not checked.
    by_key.retain(|_, ops| !ops.iter().any(|op| matches!(op.input, Input::Delete)));
    for (key, ops) in by_key {
        let explains = |floor: &u64| {
            let mut own = History { ops: ops.clone() };
            own.ops.iter_mut().for_each(|op| lower(op, *floor));
            resolve_maybes(&mut own, maybes);
            matches!(check(&own), Verdict::Linearizable)
        };
        // Without a version that was seen, only a refused Put at version 1 can show a floor.
        let lowest = ops.iter().filter_map(seen).min().unwrap_or(2);
        if let Some(floor) = (0..lowest).rev().find(explains) {
            history.ops.iter_mut().filter(|op| op.key == key).for_each(|op| lower(op, floor));
        }
    }
}

/// A version that the key certainly had.
fn seen(op: &Operation) -> Option<u64> {
    match (&op.input, &op.outcome) {
        (_, Outcome::Returned { output: Output::Value { version, .. }, .. }) => *version,
        (
            Input::Cas { version: version @ 1.., .. },
            Outcome::Returned { output: Output::Stored { .. }, .. },
        ) => Some(*version),
        _ => None,
    }
}

fn lower(op: &mut Operation, floor: u64) {
    let lower =
        |version: &mut u64| *version = if *version > floor { *version - floor } else { NEVER };
    if let Outcome::Returned { output: Output::Value { version: Some(version), .. }, .. } =
        &mut op.outcome
    {
        lower(version);
    }
    if let Input::Cas { version: expected, .. } = &mut op.input {
        if *expected > 0 {
            lower(expected);
        }
        if let Outcome::Returned { output: Output::Stored { version }, .. } = &mut op.outcome {
            *version = *expected + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a client that writes a key, and then reads it at the next of these versions.
    fn is_accepted(versions: &[u64]) -> bool {
        let steps = versions.iter().flat_map(|version| {
            let read = Output::Value { value: Blob::from(*b"v"), version: Some(*version) };
            [(Input::Put { value: Blob::from(*b"v") }, Output::Done), (Input::Get, read)]
        });
        let ops = steps.zip((0..).step_by(2)).map(|((input, output), invoked)| {
            let outcome = Outcome::Returned { at: invoked + 1, output };
            Operation { client: 1, key: Blob::from(*b"k"), input, invoked, outcome }
        });
        let mut history = History { ops: ops.collect() };
        subtract(&mut history, &BTreeSet::new());
        matches!(check(&history), Verdict::Linearizable)
    }

    #[test]
    fn floor_hides_neither_a_lost_write_nor_a_repeated_one() {
        assert!(is_accepted(&[7, 8, 9]));
        assert!(!is_accepted(&[7, 8, 8]));
        assert!(!is_accepted(&[7, 8, 10]));
        assert!(!is_accepted(&[7, 8, 1]));
    }
}
