//! A sequencer's exchange with one group: one dispatch at a time.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::operation::Origin;
use crate::loans::{
    dispatch::{Dispatch, Report, Reservation, Status},
    messages::{Peer, Step},
    shares::Share,
    turn::Turn,
};

/// A group keeps its last replies. If they are longer, an empty dispatch frees them.
const KEPT_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Channel {
    pub(super) peer: Peer,
    /// The last dispatch. Only its number is left once it has a report.
    sent: Arc<Dispatch>,
    is_unanswered: bool,
    /// Whether a batch has stalled over the missing report.
    pub(super) is_silent: bool,
    /// The batch whose keys the last dispatch has asked for, and what became of that.
    asked_for: Option<u64>,
    status: Status,
    has_long_replies: bool,
    /// What the present batch needs of the group.
    pub(super) wanted: Option<Reservation>,
    /// The committed shares that the next dispatch takes.
    shares: Vec<Share>,
    /// One for each share that has no reply.
    origins: Vec<Origin>,
    /// What the last report has said about the group's disks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_disk_full: bool,
}

impl Channel {
    pub(super) fn is_unanswered(&self) -> bool {
        self.is_unanswered
    }

    /// Whether the next batch waits for its report.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_unanswered && !self.is_silent
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_unanswered && self.asked_for.is_none() && self.wanted.is_none()
    }

    /// Whether a further dispatch has to end the last one's reservation.
    pub(super) fn will_dispatch_again(&self) -> bool {
        self.asked_for.is_some()
    }

    /// What the group has said about a batch.
    pub(super) fn status(&self, batch: u64) -> Option<&Status> {
        (!self.is_unanswered && self.asked_for == Some(batch)).then_some(&self.status)
    }

    pub(super) fn push(&mut self, share: Share, origin: Origin) {
        self.shares.push(share);
        self.origins.push(origin);
    }

    /// Sends the shares, and makes the group hold the keys of `batch` or else none.
    pub(super) fn send(&mut self, batch: Option<u64>, last_number: &mut u64, turn: &mut Turn<'_>) {
        let batch = batch.filter(|_| self.wanted.is_some());
        let is_due = self.asked_for != batch || batch.is_none() && self.has_long_replies;
        if self.is_unanswered || !is_due {
            return;
        }
        debug_assert_eq!(
            self.shares.len(),
            self.origins.len(),
            "SEQUENCER-2: a share is still open"
        );
        *last_number += 1;
        let (shares, reservation) =
            (std::mem::take(&mut self.shares), batch.and(self.wanted.clone()));
        self.sent = Arc::new(Dispatch { number: *last_number, shares, reservation });
        (self.is_unanswered, self.asked_for) = (true, batch);
        turn.send(&self.peer, Step::Dispatch(self.sent.clone()));
    }

    /// The dispatch to repeat, if its report or a later one is missing.
    pub(super) fn unsettled(&self) -> Option<&Arc<Dispatch>> {
        (self.is_unanswered || self.status.is_waiting()).then_some(&self.sent)
    }

    /// The replies of a report that are new. A share lacks them only after a disaster.
    pub(super) fn news<'a>(
        &'a self,
        report: &'a Report,
    ) -> Option<impl Iterator<Item = (Origin, Option<Bytes>)>> {
        self.unsettled().filter(|sent| sent.number == report.number)?;
        let mut replies = report.replies.iter().cloned();
        Some(self.origins.iter().map(move |origin| (*origin, replies.next())))
    }

    /// Takes a report that has news.
    pub(super) fn on_report(&mut self, report: Report) {
        self.is_disk_full = report.is_disk_full;
        self.has_long_replies = report.weight() > KEPT_BYTES_MAX;
        (self.is_unanswered, self.is_silent, self.status) = (false, false, report.status);
        self.sent = Arc::new(Dispatch { number: report.number, ..Dispatch::default() });
        self.origins.clear();
    }
}
