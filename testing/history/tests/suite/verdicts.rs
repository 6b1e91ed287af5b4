//! Budgets, unknown verdicts, and windows.

use crate::notation::history;
use crate::random::{Mix, Rng};
use quorate_history::{
    Budget, History, Operation, Reason, Verdict, Window, check, check_watched, check_while,
    check_within,
};

/// A history that is expensive to check: many concurrent appends of a few values, then a read of a
/// value that they cannot produce.
fn hard() -> History {
    let mut drawing = String::new();
    for client in 0..22 {
        let token = ["aab", "aba", "baa", "ab", "ba"][client % 5];
        drawing.push_str(&format!("{client}: [append {token}         ]\n"));
    }
    drawing.push_str("99:                       [get aababaabaabaababaabaabaabaabaab]\n");
    history(&drawing)
}

#[test]
fn exhausted_step_budget_gives_an_unknown_verdict() {
    let budget = Budget { steps: 1_000, configurations: 1_000_000 };
    let Verdict::Unknown { key, reason } = check_within(&hard(), budget) else {
        panic!("judged within a thousand steps");
    };
    assert_eq!((&key[..], reason), (b"x".as_slice(), Reason::Steps));
}

#[test]
fn exhausted_configuration_budget_gives_an_unknown_verdict() {
    let budget = Budget { steps: 1_000_000_000, configurations: 100 };
    let verdict = check_within(&hard(), budget);
    assert!(matches!(verdict, Verdict::Unknown { reason: Reason::Configurations, .. }));
    assert_eq!(verdict.to_string(), "unknown: key \"x\": the budget of configurations ran out");
}

#[test]
fn the_caller_may_stop_a_check() {
    let mut questions = 0;
    let verdict = check_while(&hard(), Budget::default(), &mut || {
        questions += 1;
        questions < 3
    });
    assert!(matches!(verdict, Verdict::Unknown { reason: Reason::Stopped, .. }), "{verdict}");
    assert_eq!(questions, 3);
}

#[test]
fn checker_reports_its_progress_to_the_caller() {
    let history = history("1: [a: put 1] [b: put 2] [c: get -]");
    let mut seen = vec![];
    let verdict = check_watched(&history, Budget::default(), &mut |progress| {
        seen.push((progress.keys_seen, progress.keys));
        progress.keys_seen < 2
    });
    assert_eq!(seen, [(1, 3), (2, 3)]);
    let Verdict::Unknown { key, reason: Reason::Stopped } = verdict else { panic!("{verdict}") };
    assert_eq!(&key[..], b"c", "the first key that nobody looked at");
    // Stopping after the last key still gives a verdict.
    let verdict = check_watched(&history, Budget::default(), &mut |p| p.keys_seen < p.keys);
    assert_eq!(verdict, Verdict::Linearizable);
}

#[test]
fn violation_takes_precedence_over_an_unknown_verdict() {
    let mut both = hard();
    both.ops.extend(history("1: [z: put a] [z: get b]").ops);
    let budget = Budget { steps: 10_000, configurations: 1_000_000 };
    let Verdict::Violation(window) = check_within(&both, budget) else {
        panic!("the wrong key was not found");
    };
    assert_eq!(&window.key[..], b"z");
}

#[test]
fn hard_key_does_not_exhaust_the_budget_of_other_keys() {
    let mut both = hard();
    both.ops.extend(history("1: [z: put a] [z: get a]").ops);
    let budget = Budget { steps: 1_000, configurations: 1_000_000 };
    let verdict = check_within(&both, budget);
    let Verdict::Unknown { key, .. } = verdict else { panic!("{verdict}") };
    assert_eq!(&key[..], b"x", "only the hard key is in doubt");
}

fn window(drawing: &str) -> Window {
    match check(&history(drawing)) {
        Verdict::Violation(window) => window,
        verdict => panic!("{verdict}\n{drawing}"),
    }
}

fn labels(window: &Window) -> Vec<String> {
    window.ops.iter().map(Operation::to_string).collect()
}

#[test]
fn violation_window_is_rendered_as_text() {
    let window = window(
        "1: [put a] [get a] [put b           ]
         2:                   [get b] [get a]",
    );
    let expected = "\
key \"x\" starts as \"b\", according to get → \"b\" of client 2 (19..25 us)
client 2  ! get → \"a\" !
no order explains get → \"a\" of client 2 (27..33 us)
";
    assert_eq!(window.text(), expected);
}

#[test]
fn violation_window_keeps_only_the_relevant_operations() {
    let window = window(
        "1: [put a           ]  [put e] [get e] [put f]
         2: [put b           ]       [y: put a]
         3:   [get a] [get b]  [get b] [get e]
         4:   [get b] [get a]           [append z]",
    );
    let expected = "\
key \"x\" starts as absent
client 1  | put \"a\" ? ~~~~~~~~~~~~~~~~~
client 2  | put \"b\" ? ~~~~~~~~~~~~~~~~~
client 3    | get → \"a\" | | get → \"b\" |
client 4    | get → \"b\" | ! get → \"a\" !
no order explains get → \"a\" of client 4 (11..17 us)
";
    assert_eq!(window.text(), expected);
}

#[test]
fn violation_window_does_not_blame_a_get_for_an_omitted_put() {
    // The put explains the first get. The violation is the duplicated append.
    let window = window("1: [put a] [get a] [append b] [get ab] [get abb] [put c]");
    assert_eq!(labels(&window).last().unwrap(), "get → \"abb\"");
    assert_eq!(window.ops.len(), 1);
    let told_by = window.told_by.as_ref().unwrap();
    assert_eq!(told_by.to_string(), "get → \"ab\"");
}

#[test]
fn a_large_violation_has_a_small_window() {
    for (name, weights) in [("registers", [5, 5, 0, 0, 0]), ("all", [4, 3, 3, 0, 0])] {
        let mut rng = Rng::new(7);
        let mix = Mix {
            clients: 16,
            ops: 5_000,
            keys: 1,
            weights,
            values: 0,
            unknown: 1,
            tells_more: false,
        };
        let mut history = crate::random::linearizable(&mut rng, mix);
        // A late get returns the reply of an early one.
        let gets: Vec<usize> =
            (0..history.ops.len()).filter(|at| history.ops[*at].input.is_read()).collect();
        let (early, late) = (gets[gets.len() / 4], gets[gets.len() / 2]);
        let seen = history.ops[early].output().unwrap().clone();
        let at = history.ops[late].returned().unwrap();
        history.ops[late].outcome = quorate_history::Outcome::Returned { at, output: seen };
        let Verdict::Violation(window) = check(&history) else { panic!("{name}") };
        assert!(window.ops.len() <= 8, "{name}: {}", window.text());
        assert_eq!(window.ops[window.culprit].invoked, history.ops[late].invoked, "{name}");
    }
}

#[test]
fn violation_picture_is_well_formed_and_escaped() {
    let window = window("1: [put <a&b>] [get <&>]");
    let svg = window.svg();
    assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
    assert!(svg.contains("&lt;&amp;&gt;") && !svg.contains("<&>"));
    assert_eq!(svg.matches("class=\"culprit\"").count(), 1);
    assert_eq!(svg.matches("<text").count(), svg.matches("</text>").count());
}
