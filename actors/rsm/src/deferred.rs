//! Tracks this replica's clients that wait for deferred commands.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    batch::{RequestId, Waiter},
    machine::{Caller, Policy, ReplicatedMachine},
    messages::Outcome,
};

/// The least time between two notices of progress.
const NOTICE_PAUSE: Duration = Duration::from_millis(100);

/// The waiting clients, by request. The machine bounds their number. A retry replaces the earlier
/// request.
pub(crate) struct Deferred<A> {
    waiters: BTreeMap<RequestId, Waiter<A>>,
    next_notice: Duration,
}

impl<A> Default for Deferred<A> {
    fn default() -> Self {
        Deferred { waiters: BTreeMap::new(), next_notice: Duration::ZERO }
    }
}

impl<A> Deferred<A> {
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Holds back the outcomes of a batch that are deferred, and passes on the others.
    pub(crate) fn sift<M: ReplicatedMachine>(
        &mut self,
        requests: Vec<RequestId>,
        answers: impl Iterator<Item = (Waiter<A>, Outcome<M::Reply>)>,
    ) -> impl Iterator<Item = (Waiter<A>, Outcome<M::Reply>)> {
        // A batch without retries stores no request ids. Its client is told that the outcome is
        // unknown.
        let mut requests = requests.into_iter();
        answers.filter_map(move |(waiter, outcome)| match (requests.next(), outcome) {
            (Some(request), Outcome::Done(reply)) if M::Policy::is_deferred(&reply) => {
                self.waiters.insert(request, waiter);
                None
            }
            (None, Outcome::Done(reply)) if M::Policy::is_deferred(&reply) => {
                Some((waiter, Outcome::Displaced))
            }
            (_, outcome) => Some((waiter, outcome)),
        })
    }

    /// Returns the answers to the commands that are complete now.
    pub(crate) fn complete<R>(
        &mut self,
        mut completed: Vec<(Caller, R)>,
    ) -> impl Iterator<Item = (Waiter<A>, Outcome<R>)> {
        // Each client then gets one message.
        completed.sort_by_key(|(caller, _)| caller.client_id);
        completed.into_iter().filter_map(|(caller, reply)| {
            Some((self.waiters.remove(&(caller.client_id, caller.serial))?, Outcome::Done(reply)))
        })
    }

    /// Returns the clients of the `long` requests, if it is time to tell them to keep waiting.
    pub(crate) fn take_notified(
        &mut self,
        now: Duration,
        long: impl FnOnce() -> Vec<Caller>,
    ) -> Vec<Waiter<A>>
    where
        A: Clone,
    {
        if self.waiters.is_empty() || now < self.next_notice {
            return vec![];
        }
        let waiter = |it: Caller| self.waiters.get(&(it.client_id, it.serial)).cloned();
        let notified = Vec::from_iter(long().into_iter().filter_map(waiter));
        // `long` reads all deferred requests, so it must not run for each entry.
        self.next_notice = now + if notified.is_empty() { NOTICE_PAUSE / 10 } else { NOTICE_PAUSE };
        notified
    }

    /// Removes all waiters.
    pub(crate) fn release(&mut self) -> impl Iterator<Item = Waiter<A>> + use<A> {
        std::mem::take(&mut self.waiters).into_values()
    }
}
