//! A linearizability checker for queues and sorted sets.
//!
//! Registers have a specialized checker (`check`). This one tries every order that real time
//! allows, reply by reply (Lowe, *Testing for Linearizability*, 2017, section 3). It reports when
//! there are too many orders, and is meant for the short histories of simulated runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use crate::operation::{Blob, ValueDisplay};

/// A client's request on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Puts an element at the end of a queue.
    Push(Blob),
    /// Takes the first element of a queue.
    Pop,
    /// Gives a member of a sorted set a score.
    Score(Blob, i64),
    /// Removes the member with the lowest score. Byte order breaks ties.
    PopLowest,
}

/// The store's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// To [`Ask::Push`]: how many elements there are now.
    Length(u64),
    /// To [`Ask::Pop`]: the element, unless there was none.
    Popped(Option<Blob>),
    /// To [`Ask::Score`]: whether the member is new.
    New(bool),
    /// To [`Ask::PopLowest`]: the member and its score, unless there was none.
    Lowest(Option<(Blob, i64)>),
}

/// A client's request and its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The client that asked.
    pub client: u64,
    /// The request.
    pub ask: Ask,
    /// The invocation time.
    pub invoked: u64,
    /// The time and content of the reply. `None` if the outcome is unknown: the call may still take
    /// effect.
    pub returned: Option<(u64, Answer)>,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} at {}: ", self.client, self.invoked)?;
        match &self.ask {
            Ask::Push(element) => write!(f, "push {}", ValueDisplay(element))?,
            Ask::Pop => write!(f, "pop")?,
            Ask::Score(member, score) => write!(f, "score {score} for {}", ValueDisplay(member))?,
            Ask::PopLowest => write!(f, "pop the lowest")?,
        }
        let Some((at, answer)) = &self.returned else { return write!(f, ", no answer") };
        write!(f, ", at {at}: ")?;
        match answer {
            Answer::Length(length) => write!(f, "length {length}"),
            Answer::New(true) => write!(f, "new"),
            Answer::New(false) => write!(f, "was there"),
            Answer::Popped(Some(element)) => write!(f, "{}", ValueDisplay(element)),
            Answer::Lowest(Some((member, score))) => {
                write!(f, "{} with {score}", ValueDisplay(member))
            }
            Answer::Popped(None) | Answer::Lowest(None) => write!(f, "nothing"),
        }
    }
}

/// The value of one key. A key is used as a queue or as a sorted set, never as both.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Collection {
    queue: VecDeque<Blob>,
    scores: BTreeMap<Blob, i64>,
}

impl Collection {
    fn take(&mut self, ask: &Ask) -> Answer {
        match ask {
            Ask::Push(element) => {
                self.queue.push_back(element.clone());
                Answer::Length(self.queue.len() as u64)
            }
            Ask::Pop => Answer::Popped(self.queue.pop_front()),
            Ask::Score(member, score) => {
                Answer::New(self.scores.insert(member.clone(), *score).is_none())
            }
            Ask::PopLowest => {
                let lowest =
                    self.scores.iter().map(|(member, score)| (*score, member.clone())).min();
                Answer::Lowest(lowest.map(|(score, member)| {
                    self.scores.remove(&member);
                    (member, score)
                }))
            }
        }
    }
}

/// The state after one possible order of the calls so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Calls that have taken effect but have not returned yet.
    early: BTreeSet<usize>,
    stored: Collection,
}

/// Maximum number of states to explore between two replies.
const CANDIDATES_MAX: usize = 100_000;

/// The result of checking one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Each call appears to take effect at one instant between its invocation and its reply.
    Linearizable,
    /// No such order exists. Holds the index of the first call whose reply fits no order.
    Violation(usize),
    /// There are too many orders to try.
    Unknown,
}

/// Checks the calls on one key that is initially absent.
pub fn judge(calls: &[Call]) -> Finding {
    // Invocations sort before replies with the same timestamp, which makes them concurrent.
    let questions = calls.iter().enumerate().map(|(place, call)| (call.invoked, false, place));
    let answers = calls.iter().enumerate().filter_map(|(place, call)| {
        let (at, _) = call.returned.as_ref()?;
        Some((*at.max(&call.invoked), true, place))
    });
    let mut events: Vec<(u64, bool, usize)> = questions.chain(answers).collect();
    events.sort_unstable();
    let mut open = BTreeSet::new();
    let mut ways = BTreeSet::from([Candidate::default()]);
    for (_, is_answer, place) in events {
        if !is_answer {
            open.insert(place);
            continue;
        }
        let Some(next) = with_effect(calls, &open, ways, place) else { return Finding::Unknown };
        if next.is_empty() {
            return Finding::Violation(place);
        }
        open.remove(&place);
        ways = next;
    }
    Finding::Linearizable
}

/// Returns all reachable states in which call `place` has taken effect, or `None` if there are too
/// many.
fn with_effect(
    calls: &[Call],
    open: &BTreeSet<usize>,
    ways: BTreeSet<Candidate>,
    place: usize,
) -> Option<BTreeSet<Candidate>> {
    let mut next = BTreeSet::new();
    let mut seen = ways.clone();
    let mut rest: Vec<Candidate> = ways.into_iter().collect();
    while let Some(mut way) = rest.pop() {
        if way.early.remove(&place) {
            next.insert(way);
            continue;
        }
        for one in open.iter().filter(|one| !way.early.contains(one)) {
            let mut further = way.clone();
            let answer = further.stored.take(&calls[*one].ask);
            let fits = match &calls[*one].returned {
                Some((_, recorded)) => *recorded == answer,
                // A call with an unknown outcome matters only if it changes the state.
                None => further.stored != way.stored,
            };
            further.early.insert(*one);
            if fits && seen.insert(further.clone()) {
                rest.push(further);
            }
        }
        if seen.len() > CANDIDATES_MAX {
            return None;
        }
    }
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(text: &str) -> Blob {
        text.as_bytes().into()
    }

    fn call(client: u64, ask: Ask, invoked: u64, returned: Option<(u64, Answer)>) -> Call {
        Call { client, ask, invoked, returned }
    }

    fn push(element: &str, invoked: u64, at: u64, length: u64) -> Call {
        call(1, Ask::Push(blob(element)), invoked, Some((at, Answer::Length(length))))
    }

    fn pop(invoked: u64, at: u64, element: Option<&str>) -> Call {
        call(2, Ask::Pop, invoked, Some((at, Answer::Popped(element.map(blob)))))
    }

    #[test]
    fn popping_an_element_twice_is_a_violation() {
        let mut calls = vec![push("a", 0, 10, 1), push("b", 11, 20, 2), pop(21, 30, Some("a"))];
        assert_eq!(judge(&calls), Finding::Linearizable);
        calls.push(pop(22, 35, Some("a")));
        assert_eq!(judge(&calls), Finding::Violation(3));
        assert_eq!(calls[3].to_string(), "client 2 at 22: pop, at 35: \"a\"");
    }

    #[test]
    fn popping_out_of_order_is_a_violation() {
        let calls = [push("a", 0, 10, 1), push("b", 11, 20, 2), pop(21, 30, Some("b"))];
        assert_eq!(judge(&calls), Finding::Violation(2));
        // Concurrent pushes may take effect in either order.
        let calls = [push("a", 0, 10, 2), push("b", 5, 20, 1), pop(21, 30, Some("b"))];
        assert_eq!(judge(&calls), Finding::Linearizable);
    }

    #[test]
    fn losing_an_acknowledged_push_is_a_violation() {
        let calls = [push("a", 0, 10, 1), pop(11, 20, None)];
        assert_eq!(judge(&calls), Finding::Violation(1));
        assert_eq!(judge(&[push("a", 0, 10, 1), pop(10, 20, None)]), Finding::Linearizable);
    }

    #[test]
    fn unanswered_call_may_or_may_not_have_taken_effect() {
        let lost = |ask| call(3, ask, 0, None);
        let calls = [lost(Ask::Push(blob("a"))), pop(100, 110, Some("a")), pop(120, 130, None)];
        assert_eq!(judge(&calls), Finding::Linearizable);
        let calls = [lost(Ask::Push(blob("a"))), pop(100, 110, None)];
        assert_eq!(judge(&calls), Finding::Linearizable);
        let calls = [push("a", 0, 10, 1), lost(Ask::Pop), pop(100, 110, None)];
        assert_eq!(judge(&calls), Finding::Linearizable);
        // A pop with an unknown outcome removes at most one element.
        let both = [push("a", 0, 10, 1), push("b", 11, 20, 2), lost(Ask::Pop), pop(30, 40, None)];
        assert_eq!(judge(&both), Finding::Violation(3));
    }

    #[test]
    fn sorted_set_pop_must_return_the_lowest_score() {
        let score = |member, score, invoked, at, is_new| {
            call(1, Ask::Score(blob(member), score), invoked, Some((at, Answer::New(is_new))))
        };
        let lowest = |invoked, at, found: Option<(&str, i64)>| {
            let found = found.map(|(member, score)| (blob(member), score));
            call(2, Ask::PopLowest, invoked, Some((at, Answer::Lowest(found))))
        };
        let mut calls = vec![
            score("a", 5, 0, 1, true),
            score("b", 5, 2, 3, true),
            score("a", 7, 4, 5, false),
            lowest(6, 7, Some(("b", 5))),
            lowest(8, 9, Some(("a", 7))),
        ];
        assert_eq!(judge(&calls), Finding::Linearizable);
        calls.push(lowest(10, 11, Some(("a", 5))));
        assert_eq!(judge(&calls), Finding::Violation(5));
    }

    #[test]
    #[ignore = "long"]
    fn too_many_possible_orders_give_an_unknown_verdict() {
        let lost = (0..9).map(|i| call(i, Ask::Push(blob(&i.to_string())), 0, None));
        let calls: Vec<Call> = lost.chain([pop(1, 2, Some("never pushed"))]).collect();
        assert_eq!(judge(&calls), Finding::Unknown);
    }
}
