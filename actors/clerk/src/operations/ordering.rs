//! Applies the rules of [`crate::order`] to the pending operations.

use std::time::Duration;

use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::Operations;
use crate::{messages::Stream, order::Predecessor, routes::Routes};

/// The minimum number of parked operations to resend when their stream advances. Each completed
/// operation allows two more. Resends are limited because they may all arrive too early again.
const RELEASED_MIN: usize = 32;

impl<U: Clone + PartialEq> Operations<U> {
    /// The open operation that must take effect before this one.
    pub(super) fn predecessor(&self, serial: u64, routes: &Routes) -> Predecessor {
        let pending = &self.pending[&serial];
        if pending.op.is_read() || !self.config.sessions || is_planted(Bug::PipelineReversed) {
            return Predecessor::None;
        }
        let Some(before) = self.session.predecessor(pending.scope, serial) else {
            return Predecessor::None;
        };
        let (own, other) = (pending.shard, self.pending[&before].shard);
        let is_near =
            || routes.group(own) == routes.group(other) && self.order.may_name(own, before);
        if own == other || is_near() { Predecessor::One(before) } else { Predecessor::Unnamed }
    }

    /// Whether an operation must be parked, because sending it now is useless or impossible.
    pub(super) fn must_wait(&self, stream: Stream, predecessor: Predecessor) -> bool {
        match predecessor {
            Predecessor::None => false,
            Predecessor::One(serial) => self.order.is_parked((stream, serial)),
            Predecessor::Unnamed => true,
        }
    }

    /// Stops sending an operation until its stream advances.
    pub(super) fn park(&mut self, serial: u64) {
        if let Some(pending) = self.pending.get_mut(&serial) {
            pending.retry_at = Duration::MAX;
            self.order.park((pending.stream, serial));
        }
    }

    /// Returns the parked operations to send now.
    pub(super) fn release(&mut self, routes: &Routes) -> Vec<u64> {
        let mut released = vec![];
        for (stream, ended) in self.order.take_advances() {
            let mut room = RELEASED_MIN + 2 * ended;
            for serial in self.order.parked(stream).collect::<Vec<u64>>() {
                let predecessor = self.predecessor(serial, routes);
                if predecessor == Predecessor::None
                    || room > 0 && !self.must_wait(stream, predecessor)
                {
                    room = room.saturating_sub(1);
                    self.order.unpark((stream, serial));
                    released.push(serial);
                }
            }
        }
        released
    }
}
