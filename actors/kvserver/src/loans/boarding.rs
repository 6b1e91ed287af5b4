//! Lets the new operations of a busy sequencer share a log entry with the reports that it awaits. They could not begin earlier.

use std::collections::BTreeMap;

use quorate_protocol::GroupId;

use super::messages::{Envelope, LoanMessage, Step};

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
    held: Vec<S>,
    holds_reports: bool,
    /// Whether reports are on their way through the log. The next dispatches follow from them.
    is_departing: bool,
}

impl<S> Boarding<S> {
    pub(crate) fn new() -> Self {
        let (exchanges, held, holds_reports, is_departing) = Default::default();
        Boarding { exchanges, held, holds_reports, is_departing }
    }

    pub(crate) fn hold(&mut self, submission: S) {
        self.held.push(submission);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Notes the messages of newly applied entries.
    pub(crate) fn on_outbox(&mut self, envelopes: &[Envelope]) {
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
    pub(crate) fn give_up(&mut self) {
        self.exchanges.values_mut().for_each(|it| it.is_absent |= it.is_open());
        self.is_departing = false;
    }

    /// Takes the submissions that are due.
    pub(crate) fn take(&mut self) -> Vec<S> {
        if self.is_departing || self.exchanges.values().any(|it| it.is_open() && !it.is_absent) {
            return vec![];
        }
        self.take_all()
    }

    /// Takes the submissions, due or not.
    pub(crate) fn take_all(&mut self) -> Vec<S> {
        self.is_departing |= std::mem::take(&mut self.holds_reports);
        std::mem::take(&mut self.held)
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
        boarding.on_outbox(&[Envelope::new(&to, step)]);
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
