//! Tracks this replica's clients that wait for deferred commands.

use std::collections::BTreeMap;

use crate::{
    batch::{RequestId, Waiter},
    machine::{Caller, Policy, ReplicatedMachine},
    messages::Outcome,
};

/// The waiting clients, by request. The machine bounds their number. A retry replaces the earlier
/// request.
pub(crate) struct Deferred<A>(BTreeMap<RequestId, Waiter<A>>);

impl<A> Default for Deferred<A> {
    fn default() -> Self {
        Deferred(BTreeMap::new())
    }
}

impl<A> Deferred<A> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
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
                self.0.insert(request, waiter);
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
        completed: Vec<(Caller, R)>,
    ) -> impl Iterator<Item = (Waiter<A>, Outcome<R>)> {
        completed.into_iter().filter_map(|(caller, reply)| {
            Some((self.0.remove(&(caller.client_id, caller.serial))?, Outcome::Done(reply)))
        })
    }

    /// Removes all waiters.
    pub(crate) fn release(&mut self) -> impl Iterator<Item = Waiter<A>> + use<A> {
        std::mem::take(&mut self.0).into_values()
    }
}
