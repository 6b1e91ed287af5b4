//! Shrinks a failing schedule to fewer steps with the same violation.

use super::{play, schedule::Schedule};
use crate::Violation;

/// Seeds to try per candidate. Removing a step shifts all later random decisions, so a candidate
/// may fail only with another seed.
const SEEDS: u64 = 5;

/// Removes steps as long as the same rule is broken: halves first, then ever smaller parts, down to
/// single steps (delta debugging: Zeller & Hildebrandt, *Simplifying and Isolating Failure-Inducing
/// Input*, 2002). `rule` is the rule that the schedule breaks. Before each attempt, `go_on`
/// receives the number of remaining steps and returns whether to continue.
pub fn shrink(schedule: &Schedule, rule: &str, mut go_on: impl FnMut(usize) -> bool) -> Schedule {
    let mut best = schedule.clone();
    // Returns `None` when time is up.
    let mut fails = |candidate: &mut Schedule, left: usize| {
        for _ in 0..SEEDS {
            if !go_on(left) {
                return None;
            }
            // A history that is too hard to check does not count as a violation.
            let breaks =
                |violation: &Violation| violation.rule == rule && violation.unjudged.is_none();
            if play(candidate).is_err_and(|failed| breaks(&failed.violation)) {
                return Some(true);
            }
            candidate.seed = candidate.seed.wrapping_add(1);
        }
        Some(false)
    };
    let mut part = best.steps.len().div_ceil(2);
    while part > 0 {
        let mut at = 0;
        let mut has_shrunk = false;
        while at < best.steps.len() {
            let mut candidate = best.clone();
            let end = (at + part).min(candidate.steps.len());
            candidate.steps.drain(at..end);
            match fails(&mut candidate, best.steps.len()) {
                Some(true) => {
                    best = candidate;
                    has_shrunk = true;
                }
                Some(false) => at = end,
                None => return best,
            }
        }
        // Repeat single steps while any can be removed, since one removal may enable another.
        part = if part == 1 && has_shrunk { 1 } else { part / 2 };
    }
    for mut candidate in simpler(&best) {
        match fails(&mut candidate, best.steps.len()) {
            Some(true) => best = candidate,
            Some(false) => {}
            None => return best,
        }
    }
    best
}

/// Variants of the schedule without unused clients.
fn simpler(schedule: &Schedule) -> Vec<Schedule> {
    use super::{Fault, schedule::Action};
    let uses = |client: usize| {
        schedule.steps.iter().any(|step| match &step.action {
            Action::Ask(ask) => ask.client == client,
            Action::Fault(Fault::Vanish { client: gone }) => *gone == client,
            Action::Fault(_) | Action::Change(_) | Action::Resize(_) => false,
        })
    };
    let needed = (0..schedule.clients.len()).rev().find(|client| uses(*client));
    let mut fewer = schedule.clone();
    fewer.clients.truncate(needed.map_or(1, |last| last + 1));
    if fewer == *schedule { vec![] } else { vec![fewer] }
}
