//! Compares the checker with a brute-force checker on small random histories.

use crate::random::{Mix, Rng, small_mix};
use quorate_history::{
    Budget, History, Input, Operation, Outcome, Output, Verdict, Window, check, check_within,
};

fn random_history(seed: u64) -> History {
    let mut rng = Rng::new(seed);
    let mix = small_mix(&mut rng);
    let mut history = crate::random::linearizable(&mut rng, mix);
    if rng.below(40) > 0 {
        spoil(&mut rng, &mut history);
    }
    history
}

/// Corrupts a history: replaces some replies with other plausible ones, or moves them in time.
fn spoil(rng: &mut Rng, history: &mut History) {
    let others: Vec<(Input, Option<Output>)> =
        history.ops.iter().map(|op| (op.input.clone(), op.output().cloned())).collect();
    for _ in 0..=rng.below(6) {
        let other = &others[rng.below(others.len() as u64) as usize];
        let place = rng.below(history.ops.len() as u64) as usize;
        let op = &mut history.ops[place];
        let Outcome::Returned { at, output } = &mut op.outcome else { continue };
        *output = match (&op.input, output.clone()) {
            (Input::Get, before) => match other {
                (Input::Get, Some(seen)) => seen.clone(),
                (Input::Put { value } | Input::Append { value }, _) => {
                    Output::Value { value: value.clone(), version: None }
                }
                _ => before,
            },
            (Input::Delete, Output::Deleted { present }) => Output::Deleted { present: !present },
            (Input::Cas { .. }, Output::ErrVersion) => Output::ErrNoKey,
            (Input::Cas { version, .. }, _) if rng.below(2) == 0 => {
                Output::Stored { version: version + 1 }
            }
            (Input::Cas { .. }, _) => Output::ErrVersion,
            (Input::Append { .. }, Output::Length(length)) => {
                Output::Length((length + rng.below(4)).saturating_sub(2))
            }
            (_, before) => before,
        };
        if rng.below(4) == 0 {
            let length = *at - op.invoked;
            op.invoked = (op.invoked + rng.below(9)).saturating_sub(4);
            *at = op.invoked + length;
        }
    }
}

/// Asserts that both checkers agree on one history. Returns whether it is linearizable.
fn agree(seed: u64) -> bool {
    let history = random_history(seed);
    let expected = crate::brute::is_linearizable(&history);
    match check(&history) {
        Verdict::Linearizable => assert!(expected, "seed {seed}: missed {history:#?}"),
        Verdict::Violation(window) => {
            assert!(!expected, "seed {seed}: false alarm\n{}", window.text());
            assert!(is_wrong(&window), "seed {seed}: no violation\n{}", window.text());
            let is_recorded = |op: &Operation| history.ops.iter().any(|it| is_weaker(op, it));
            assert!(window.ops.iter().all(is_recorded), "seed {seed}: invented\n{}", window.text());
        }
        verdict => panic!("seed {seed}: {verdict}"),
    }
    expected
}

/// Whether `shown` is `recorded`, with at most less known about its outcome.
fn is_weaker(shown: &Operation, recorded: &Operation) -> bool {
    let is_implied = match (shown.output(), recorded.output()) {
        (None, _) | (Some(Output::Done), Some(Output::Length(_))) => true,
        (Some(Output::Value { value, version: None }), Some(Output::Value { value: seen, .. })) => {
            value == seen
        }
        (shown, recorded) => shown == recorded,
    };
    is_implied
        && shown.returned().is_none_or(|at| Some(at) == recorded.returned())
        && *shown == Operation { outcome: shown.outcome.clone(), ..recorded.clone() }
}

/// Whether a window is a violation by itself, after Puts that set up its initial state.
fn is_wrong(window: &Window) -> bool {
    let mut ops = window.ops.clone();
    let (value, version) = window.initial.clone().unwrap_or_default();
    let puts = if window.initial.is_some() { version.max(1) } else { 0 };
    for op in &mut ops {
        op.invoked += puts * 2;
        if let Outcome::Returned { at, .. } = &mut op.outcome {
            *at += puts * 2;
        }
    }
    for put in 0..puts {
        let input = Input::Put { value: value.clone() };
        let outcome = Outcome::Returned { at: put * 2, output: Output::Done };
        let key = window.key.clone();
        ops.push(Operation { client: 0, key, input, invoked: put * 2, outcome });
    }
    !crate::brute::is_linearizable(&History { ops })
}

#[test]
fn checker_agrees_with_brute_force_on_ten_thousand_small_histories() {
    let good = (0..10_000).filter(|seed| agree(*seed)).count();
    assert!((3_000..=7_000).contains(&good), "{good} of 10000 are linearizable");
}

/// With so few steps, any chance in the order of the search would show in the verdict.
#[test]
fn same_history_and_budget_give_the_same_verdict() {
    for seed in 0..500 {
        let history = random_history(seed);
        for steps in [2, 4, 8, 1000] {
            let verdict = || check_within(&history, Budget { steps, configurations: 1000 });
            assert_eq!(verdict(), verdict(), "seed {seed}, {steps} steps");
        }
    }
}

/// Highly concurrent histories of one key, too large for brute force. They are linearizable by
/// construction, and the checker must confirm that on a small budget.
#[test]
fn hot_key_histories_are_checked_within_a_small_budget() {
    let mixes = [
        ("put and get", [5, 5, 0, 0, 0], false),
        ("append and get", [3, 0, 7, 0, 0], false),
        ("append, get and put", [4, 2, 4, 0, 0], false),
        ("versioned put and get", [4, 0, 0, 0, 6], true),
        ("both puts and get", [4, 4, 0, 0, 2], true),
        ("put, get and delete", [5, 4, 0, 1, 0], false),
    ];
    for (name, weights, tells_more) in mixes {
        for (clients, unknown, seed) in [(16, 0, 1), (16, 2, 2), (64, 0, 3), (64, 2, 4)] {
            let mut rng = Rng::new(seed);
            let mix = Mix { clients, ops: 2_000, keys: 1, weights, values: 0, unknown, tells_more };
            let history = crate::random::linearizable(&mut rng, mix);
            let budget = Budget { steps: 1_000_000, configurations: 200_000 };
            let verdict = check_within(&history, budget);
            assert_eq!(verdict, Verdict::Linearizable, "{name}, {clients} clients");
        }
    }
}
