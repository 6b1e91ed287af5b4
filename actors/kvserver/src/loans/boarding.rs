//! Lets the new operations of a busy sequencer share a log entry with the reports that it awaits. They could not begin earlier.
//!
//! Reports with replies are answered first. Their entry then lingers for the next operations of those clients, which would
//! otherwise miss it by a moment and take a third round.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::GroupId;

use super::messages::{Envelope, LoanMessage, Step};

/// A timer cannot end a shorter wait in time.
const LINGER_MIN: Duration = Duration::from_millis(1);

/// What a replica has seen of one group. A follower may see a report before its dispatch.
#[derive(Default)]
struct Exchange {
    dispatched: u64,
    reported: u64,
    /// Whether the last report has gone to another replica, or is late.
    is_absent: bool,
}

impl Exchange {
    fn is_open(&self) -> bool {
        self.dispatched > self.reported
    }
}

/// What one replica keeps out of its log for the moment. `S` is a submission to the rsm.
pub(crate) struct Boarding<S> {
    exchanges: BTreeMap<GroupId, Exchange>,
    /// They go before the messages, since the last report begins the next batch.
    operations: Vec<S>,
    messages: Vec<S>,
    holds_reports: bool,
    dispatched_at: Duration,
    /// The most shares that one of the held reports has replies to.
    replies: usize,
    /// While the entry lingers: the number of operations with which it leaves.
    expected: Option<usize>,
    /// Whether reports are on their way through the log. The next dispatches follow from them.
    is_departing: bool,
}

impl<S> Boarding<S> {
    pub(crate) fn new() -> Self {
        let (
            exchanges,
            operations,
            messages,
            holds_reports,
            dispatched_at,
            replies,
            expected,
            is_departing,
        ) = Default::default();
        Boarding {
            exchanges,
            operations,
            messages,
            holds_reports,
            dispatched_at,
            replies,
            expected,
            is_departing,
        }
    }

    pub(crate) fn hold(&mut self, operations: S) {
        self.operations.push(operations);
    }

    pub(crate) fn hold_messages(&mut self, messages: S) {
        self.messages.push(messages);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.messages.is_empty()
    }

    /// Notes the messages of newly applied entries.
    pub(crate) fn on_outbox(&mut self, envelopes: &[Envelope], now: Duration) {
        for Envelope { to, message, .. } in envelopes {
            if let Step::Dispatch(dispatch) = &message.0 {
                let exchange = self.exchanges.entry(to.group).or_default();
                exchange.is_absent |= exchange.is_open();
                (exchange.dispatched, self.dispatched_at) = (dispatch.number, now);
            }
        }
    }

    /// Notes the messages of a group. Returns whether they are only a first report, which may be held too.
    pub(crate) fn on_messages(&mut self, from: GroupId, messages: &[LoanMessage]) -> bool {
        let mut is_new = false;
        for LoanMessage(step) in messages {
            if let Step::Report(report) = step {
                let exchange = self.exchanges.entry(from).or_default();
                is_new = report.number > exchange.reported;
                if is_new && report.number == exchange.dispatched {
                    self.replies = self.replies.max(report.replies.len());
                }
                (exchange.reported, exchange.is_absent) =
                    (report.number.max(exchange.reported), false);
            }
        }
        let may_wait = is_new && messages.len() == 1;
        self.holds_reports |= may_wait;
        may_wait
    }

    /// Notes that the log has applied messages of other groups.
    pub(crate) fn on_applied(&mut self) {
        self.is_departing = false;
    }

    /// Stops waiting for the groups that have not reported, until they do so here.
    pub(crate) fn give_up(&mut self) {
        self.exchanges.values_mut().for_each(|it| it.is_absent |= it.is_open());
        (self.is_departing, self.replies, self.expected) = (false, 0, None);
    }

    fn awaits_reports(&self) -> bool {
        self.is_departing || self.exchanges.values().any(|it| it.is_open() && !it.is_absent)
    }

    /// Begins to linger, if the last report is here. Returns the messages to answer from, and the longest wait: as long as the
    /// reports have taken, which is half a round.
    pub(crate) fn linger(&mut self, now: Duration) -> Option<(&[S], Duration)> {
        let longest = now.saturating_sub(self.dispatched_at);
        if self.awaits_reports() || self.replies == 0 || longest < LINGER_MIN {
            return None;
        }
        self.expected = Some(self.operations.len() + std::mem::take(&mut self.replies));
        Some((&self.messages, longest))
    }

    /// Takes the submissions that are due.
    pub(crate) fn take(&mut self) -> Vec<S> {
        if self.awaits_reports() || self.expected > Some(self.operations.len()) {
            return vec![];
        }
        self.take_all()
    }

    /// Takes the submissions, due or not.
    pub(crate) fn take_all(&mut self) -> Vec<S> {
        self.is_departing |= std::mem::take(&mut self.holds_reports);
        (self.replies, self.expected) = (0, None);
        self.operations.drain(..).chain(self.messages.drain(..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loans::{
        Peer,
        dispatch::{Dispatch, Report},
    };

    fn dispatch(boarding: &mut Boarding<char>, group: u32, number: u64) {
        let step = Step::Dispatch(Dispatch { number, ..Dispatch::default() }.into());
        let to = Peer { group: GroupId(group), nodes: vec![] };
        boarding.on_outbox(&[Envelope::new(&to, step)], Duration::ZERO);
    }

    fn report(boarding: &mut Boarding<char>, group: u32, number: u64) -> bool {
        let step = Step::Report(Report { number, ..Report::default() });
        boarding.on_messages(GroupId(group), &[LoanMessage(step)])
    }

    #[test]
    fn operation_leaves_with_the_last_report() {
        let mut boarding = Boarding::new();
        dispatch(&mut boarding, 1, 1);
        dispatch(&mut boarding, 2, 2);
        boarding.hold('a');
        assert!(report(&mut boarding, 1, 1));
        assert!(!report(&mut boarding, 1, 1), "a repetition is not held");
        assert_eq!(boarding.take(), []);
        assert!(report(&mut boarding, 2, 2));
        assert_eq!(boarding.take(), ['a']);
        boarding.hold('b');
        assert_eq!(boarding.take(), []);
        boarding.on_applied();
        assert_eq!(boarding.take(), ['b']);
    }

    #[test]
    fn entry_lingers_until_its_clients_are_back_or_its_time_is_up() {
        for are_back in [false, true] {
            let (mut boarding, now) = (Boarding::new(), 3 * LINGER_MIN);
            dispatch(&mut boarding, 1, 1);
            let replies = vec![bytes::Bytes::new(); 2].into();
            let step = Step::Report(Report { number: 1, replies, ..Report::default() });
            assert!(boarding.on_messages(GroupId(1), &[LoanMessage(step)]));
            boarding.hold_messages('r');
            assert_eq!(boarding.linger(LINGER_MIN / 2), None);
            assert_eq!(boarding.linger(now), Some((&['r'][..], now)));
            boarding.hold('a');
            assert_eq!((boarding.linger(now).is_some(), boarding.take()), (false, vec![]));
            if are_back {
                boarding.hold('b')
            } else {
                boarding.give_up()
            }
            assert_eq!(String::from_iter(boarding.take()), if are_back { "abr" } else { "ar" });
        }
    }

    #[test]
    fn group_that_reports_elsewhere_is_awaited_only_once() {
        let mut boarding = Boarding::new();
        dispatch(&mut boarding, 1, 1);
        boarding.hold('a');
        assert_eq!(boarding.take(), []);
        boarding.give_up();
        assert_eq!(boarding.take(), ['a']);
        dispatch(&mut boarding, 1, 2);
        boarding.hold('b');
        assert_eq!(boarding.take(), ['b']);
        report(&mut boarding, 1, 2);
        dispatch(&mut boarding, 1, 3);
        boarding.hold('c');
        assert_eq!(boarding.take(), []);
    }
}
