//! Decides when the pending operations are sent again, and when they are given up (CLERK-6 and CLERK-11).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_protocol::{
    AdaptiveTimeout, NodeId,
    planted_bugs::{Bug, is_planted},
};

use super::{Inquiry, Operations, Pending};
use crate::{
    limits::{AGE_MAX, EXPIRY_GRACE, WAIT_MAX},
    messages::Refusal,
    routes::{Lane, Routes},
    submission::UNORDERED,
};

impl<U> Pending<U> {
    /// `limit` is that of a new operation.
    fn deadline(&self, limit: Duration) -> Duration {
        self.header.since + if self.inquiry.is_some() { AGE_MAX } else { self.limit.max(limit) }
    }
}

impl<U: Clone + PartialEq> Operations<U> {
    /// Restarts the time limits of these operations, and of the writes that may wait behind them.
    pub(super) fn prolong(&mut self, serials: impl IntoIterator<Item = u64>, now: Duration) {
        let (limit, mut all) = (self.limit(), Vec::from_iter(serials));
        let writes = all.iter().map(|serial| &self.pending[serial]).filter(|it| !it.op.is_read());
        let streams = BTreeSet::from_iter(writes.map(|it| it.stream));
        all.extend(streams.into_iter().flat_map(|stream| self.session.writes(stream)));
        for serial in all {
            if let Some(pending) =
                self.pending.get_mut(&serial).filter(|it| now < it.header.since + WAIT_MAX)
            {
                pending.limit = pending.limit.max(now - pending.header.since + limit).min(AGE_MAX);
            }
        }
    }

    /// Returns the wall time at which a message with these operations expires, or 0 (CLERK-13).
    pub(super) fn set_expiry(&mut self, serials: impl Iterator<Item = u64> + Clone) -> u64 {
        let writes = serials.clone().map(|it| &self.pending[&it]).filter(|it| !it.op.is_read());
        let first = writes.map(|it| it.expiry()).min().filter(|_| self.config.deadline.is_some());
        let Some((at, started_ms)) = first.zip(self.started_ms) else { return 0 };
        serials
            .for_each(|serial| _ = self.pending.entry(serial).and_modify(|it| it.expires_at = at));
        (at.as_millis() as u64).saturating_add_signed(started_ms)
    }

    /// Extends all deadlines by the time in which a node was busy. The retries at the busy nodes wait as well, and a busy
    /// sequencer gets no new operation that another group can take.
    pub(crate) fn excuse(
        &mut self,
        time: Duration,
        was_busy: impl Fn(NodeId) -> bool,
        routes: &mut Routes,
    ) {
        for pending in self.pending.values_mut() {
            pending.limit = (pending.limit + time).min(AGE_MAX);
            if pending.attempts.is_last_in_doubt()
                && let Some((group, _)) = pending.server.filter(|(_, node)| was_busy(*node))
            {
                pending.retry_at = pending.retry_at.saturating_add(time);
                if pending.lane() == Lane::Sequencer {
                    routes.suspect(group);
                }
            }
        }
    }

    /// Restarts the deadlines and retries from the last answer to an earlier operation (CLERK-11).
    fn follow_progress(&mut self) {
        let (limit, retry, mut latest) = (self.limit(), self.retry.get(), BTreeMap::new());
        self.answered.sort_unstable();
        let mut answers = self.answered.drain(..).peekable();
        for (serial, pending) in &mut self.pending {
            while let Some((_, server, at)) = answers.next_if(|answer| answer.0 < *serial) {
                latest.insert(server, latest.get(&server).map_or(at, |other| at.max(*other)));
            }
            if let Some(waited) =
                latest.values().max().map(|at| at.saturating_sub(pending.header.since))
            {
                pending.limit = pending.limit.max(waited + limit).min(AGE_MAX);
            }
            if !is_planted(Bug::WaitIsAnOperation)
                && pending.attempts.is_last_in_doubt()
                && let Some(at) = pending.server.and_then(|server| latest.get(&server))
            {
                pending.retry_at = pending.retry_at.max(*at + retry);
            }
        }
    }

    /// Gives up the operations whose deadline is at or before `time`.
    pub(crate) fn give_up(&mut self, time: Duration, reason: Refusal, routes: &Routes) {
        self.close_joint_reads();
        self.close_joint_write(routes);
        self.follow_progress();
        let limit = self.limit();
        for serial in self.serials(|pending| pending.deadline(limit) <= time) {
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            if time < pending.header.since + AGE_MAX
                && pending.attempts.is_in_doubt()
                && pending.op.is_blocking_pop()
            {
                let certain_from = time + 2 * EXPIRY_GRACE;
                pending.inquiry = Some(Inquiry { certain_from, is_certain: false });
                continue;
            }
            // The groups have answered an earlier round, which may have waited for its keys.
            let is_later_round = pending.first_part > Some(pending.header.first_serial);
            let reason = match reason {
                Refusal::NoQuorum if is_later_round => Refusal::KeysUnavailable,
                reason => reason,
            };
            let outcome = pending.attempts.give_up(&pending.op, reason);
            self.finish(serial, (outcome, None), (routes, time));
        }
    }

    /// Returns the serials to retry now, and switches to the next server of each group that did not
    /// answer.
    pub(crate) fn prepare_retries(&mut self, routes: &mut Routes, now: Duration) -> Vec<u64> {
        let mut serials = self.serials(|pending| pending.retry_at <= now);
        if is_planted(Bug::RetryIsAnotherCommand) {
            for serial in &mut serials {
                if self.pending[serial].first_part.is_none()
                    && let Some(mut pending) = self.remove(*serial)
                {
                    pending.stream = UNORDERED;
                    *serial = self.session.open(pending.scope, !pending.op.is_read());
                    self.cost += pending.cost();
                    self.pending.insert(*serial, pending);
                }
            }
        }
        let mut silent = BTreeSet::new();
        for pending in serials.iter().map(|serial| &self.pending[serial]) {
            if let Some(server) = pending.server.filter(|_| pending.attempts.doubts_server()) {
                routes.drop_hint(pending.shard);
                silent.insert((pending.lane(), server));
            }
        }
        // Ignore timeouts at a server that the clerk has already switched away from.
        silent.retain(|(lane, (group, node))| routes.asks(*lane, *group) == Some(*node));
        for (lane, (group, _)) in silent {
            routes.turn(lane, group, now);
            routes.suspect(group);
        }
        serials
    }

    /// The serials whose last attempt went to this node.
    pub(crate) fn sent_to(&self, node: NodeId) -> Vec<u64> {
        self.serials(|pending| pending.server.is_some_and(|(_, receiver)| receiver == node))
    }

    /// The serials that were sent to no server, or to one that has left the configuration.
    pub(crate) fn without_server(&self, routes: &Routes) -> Vec<u64> {
        self.serials(|pending| {
            pending.server.is_none_or(|server| !routes.has(server))
                || !pending.attempts.is_last_in_doubt()
        })
    }

    /// Whether a newer configuration may help. A silent group may have lost the shard.
    pub(crate) fn needs_configuration(&self) -> bool {
        self.pending
            .values()
            .any(|pending| pending.server.is_none() || pending.attempts.doubts_group())
    }

    pub(crate) fn next_retry(&self) -> Option<Duration> {
        self.pending.values().map(|pending| pending.retry_at).min()
    }

    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let limit = self.limit();
        self.pending.values().map(|pending| pending.deadline(limit)).min()
    }

    /// The time limit of a new operation. It grows with the pending work.
    pub(crate) fn limit(&self) -> Duration {
        let shortest = self.config.deadline.unwrap_or(AGE_MAX);
        AdaptiveTimeout::default().time(shortest, self.cost as u64).min(AGE_MAX)
    }

    fn serials(&self, matches: impl Fn(&Pending<U>) -> bool) -> Vec<u64> {
        self.pending
            .iter()
            .filter(|(_, pending)| matches(pending))
            .map(|(serial, _)| *serial)
            .collect()
    }
}
