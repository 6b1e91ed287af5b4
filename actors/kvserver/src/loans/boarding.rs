//! Lets the new operations of a busy sequencer share a log entry with the reports that it awaits. They could not begin earlier.
//!
//! The entry may [`Linger`] beyond the last report. The clients are answered from the reports meanwhile.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::GroupId;

use super::{
    linger::Linger,
    messages::{Envelope, LoanMessage, Step},
};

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
    linger: Linger,
    /// Whether reports are on their way through the log. The next dispatches follow from them.
    is_departing: bool,
}

impl<S> Boarding<S> {
    pub(crate) fn new() -> Self {
        let (exchanges, operations, messages, holds_reports, is_departing, linger) =
            Default::default();
        Boarding { exchanges, operations, messages, holds_reports, is_departing, linger }
    }

    pub(crate) fn hold(&mut self, operations: S, bytes: usize) {
        self.operations.push(operations);
        self.linger.on_arrival(bytes);
    }

    pub(crate) fn hold_messages(&mut self, messages: S) {
        self.messages.push(messages);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.messages.is_empty()
    }

    /// Notes the messages of newly applied entries.
    pub(crate) fn on_outbox(&mut self, envelopes: &[Envelope], now: Duration) {
        if envelopes.iter().any(|it| matches!(it.message.0, Step::Dispatch(_))) {
            self.linger.on_dispatch(now);
        }
        for Envelope { to, message, .. } in envelopes {
            if let Step::Dispatch(dispatch) = &message.0 {
                let exchange = self.exchanges.entry(to.group).or_default();
                exchange.is_absent |= exchange.is_open();
                exchange.dispatched = dispatch.number;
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
    pub(crate) fn give_up(&mut self, now: Duration) {
        self.exchanges.values_mut().for_each(|it| it.is_absent |= it.is_open());
        self.is_departing = false;
        self.linger.give_up(now);
    }

    fn awaits_reports(&self) -> bool {
        self.is_departing || self.exchanges.values().any(|it| it.is_open() && !it.is_absent)
    }

    /// Begins to linger, if the last report is here. Returns the messages to answer from, and the longest wait.
    pub(crate) fn linger(&mut self, now: Duration) -> Option<(&[S], Duration)> {
        if !self.holds_reports || self.awaits_reports() {
            return None;
        }
        Some((&self.messages, self.linger.begin(now)?))
    }

    /// Takes the submissions that are due.
    pub(crate) fn take(&mut self) -> Vec<S> {
        if self.awaits_reports() || self.linger.is_waiting() {
            return vec![];
        }
        self.take_all()
    }

    /// Takes the submissions, due or not.
    pub(crate) fn take_all(&mut self) -> Vec<S> {
        self.is_departing |= std::mem::take(&mut self.holds_reports);
        self.linger.on_departure();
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
        dispatch_at(boarding, (group, number), Duration::ZERO);
    }

    fn dispatch_at(boarding: &mut Boarding<char>, (group, number): (u32, u64), now: Duration) {
        let step = Step::Dispatch(Dispatch { number, ..Dispatch::default() }.into());
        let to = Peer { group: GroupId(group), nodes: vec![] };
        boarding.on_outbox(&[Envelope::new(&to, step)], now);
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
        boarding.hold('a', 1);
        assert!(report(&mut boarding, 1, 1));
        assert!(!report(&mut boarding, 1, 1), "a repetition is not held");
        assert!(boarding.take().is_empty());
        assert!(report(&mut boarding, 2, 2));
        assert_eq!(boarding.take(), ['a']);
        boarding.hold('b', 1);
        assert!(boarding.take().is_empty());
        boarding.on_applied();
        assert_eq!(boarding.take(), ['b']);
    }

    /// The reports take this long.
    const HALF_ROUND: Duration = Duration::from_millis(2);

    /// Runs rounds with one new operation each. Returns the rounds whose entry has lingered.
    fn lingering_rounds(is_back_in_time: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut boarding, mut now) = (Boarding::new(), Duration::ZERO);
        let lingers = |number: &u64| {
            dispatch_at(&mut boarding, (1, *number), now);
            boarding.on_applied();
            now += HALF_ROUND;
            assert!(report(&mut boarding, 1, *number));
            boarding.hold_messages('r');
            let longest = boarding.linger(now).map(|(reports, longest)| {
                assert_eq!((reports, longest), (&['r'][..], 2 * HALF_ROUND));
                longest
            });
            if let Some(longest) = longest {
                assert_eq!((boarding.linger(now).is_some(), boarding.take()), (false, vec![]));
                if !is_back_in_time(*number) {
                    now += longest;
                    boarding.give_up(now);
                }
            }
            boarding.hold('a', 100);
            assert_eq!(boarding.take(), ['a', 'r']);
            now += HALF_ROUND;
            longest.is_some()
        };
        (1..1000).filter(lingers).collect()
    }

    #[test]
    fn entry_lingers_for_the_clients_that_its_reports_answer() {
        assert_eq!(lingering_rounds(|_| true), Vec::from_iter(3..1000));
        assert!(lingering_rounds(|round| round % 10 != 0).len() > 990);
    }

    #[test]
    fn entry_seldom_lingers_while_the_clients_do_not_come_back() {
        let rounds = lingering_rounds(|round| round > 500);
        assert!(
            rounds.iter().filter(|round| (100..500).contains(*round)).count() <= 2,
            "{rounds:?}"
        );
        assert!(rounds.ends_with(&Vec::from_iter(800..1000)), "{rounds:?}");
    }

    #[test]
    fn group_that_reports_elsewhere_is_awaited_only_once() {
        let mut boarding = Boarding::new();
        dispatch(&mut boarding, 1, 1);
        boarding.hold('a', 1);
        assert!(boarding.take().is_empty());
        boarding.give_up(Duration::ZERO);
        assert_eq!(boarding.take(), ['a']);
        dispatch(&mut boarding, 1, 2);
        boarding.hold('b', 1);
        assert_eq!(boarding.take(), ['b']);
        report(&mut boarding, 1, 2);
        dispatch(&mut boarding, 1, 3);
        boarding.hold('c', 1);
        assert!(boarding.take().is_empty());
    }
}
