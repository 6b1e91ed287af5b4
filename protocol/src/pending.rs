//! A node's pending requests to its group's leader: proposals and one read barrier.
//!
//! One copy of each request is in flight. On a timeout, the completed requests determine which
//! others to resend. A request is considered lost if a later one has completed. Requests sent after
//! the last completed one are assumed to be in flight, however slow the link is. If no request
//! completed, all are resent.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use crate::{
    AdaptiveTimeout, NodeId,
    log::{Proposal, ProposalId},
};

/// Maximum completed request ids to retain. It exceeds the number that a node has in flight.
const SETTLED_MAX: usize = 64;
/// Maximum bytes of requests in one message, unless a single request is larger.
const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// A request that can be sent to the leader.
pub trait Sendable: Clone {
    /// Returns the request's id.
    fn id(&self) -> ProposalId;
    /// Returns the approximate size on the wire.
    fn bytes(&self) -> usize;
}

impl Sendable for Proposal {
    fn id(&self) -> ProposalId {
        self.id
    }

    fn bytes(&self) -> usize {
        self.command.len()
    }
}

/// Splits `items` into messages that each fit into a frame.
pub fn in_messages<T>(
    items: impl IntoIterator<Item = T>,
    bytes: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let items: Vec<T> = items.into_iter().collect();
    if items.iter().map(&bytes).sum::<usize>() <= MESSAGE_BYTES_MAX {
        return if items.is_empty() { vec![] } else { vec![items] };
    }
    let (mut messages, mut message, mut sum) = (vec![], vec![], 0);
    for item in items {
        let own = bytes(&item);
        if sum + own > MESSAGE_BYTES_MAX && !message.is_empty() {
            messages.push(std::mem::take(&mut message));
            sum = 0;
        }
        sum += own;
        message.push(item);
    }
    if !message.is_empty() {
        messages.push(message);
    }
    messages
}

#[derive(Clone, Debug)]
struct Pending<R> {
    request: R,
    /// The sequence number of its last send; 0 if not yet sent to the current leader.
    turn: u64,
}

/// The requests that were pending when the timer was set. Only these can time out.
#[derive(Clone, Debug)]
struct TimeoutSet {
    requests: BTreeSet<ProposalId>,
    barrier: Option<ProposalId>,
}

/// The requests to resend after a timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overdue {
    /// The ids of the requests to resend.
    pub requests: Vec<ProposalId>,
    /// The barrier to resend, if any.
    pub barrier: Option<ProposalId>,
    /// Whether any request completed since the timer was set.
    pub has_progressed: bool,
}

impl Overdue {
    /// Whether there is nothing to resend.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.barrier.is_none()
    }
}

/// The requests of one node.
#[derive(Clone, Debug)]
pub struct PendingRequests<R> {
    open: BTreeMap<ProposalId, Pending<R>>,
    unsent: Vec<ProposalId>,
    barrier: Option<ProposalId>,
    barrier_is_unsent: bool,
    turn: u64,
    /// The highest `turn` of any completed request.
    done: u64,
    watched: Option<TimeoutSet>,
    timeout: AdaptiveTimeout,
    me: NodeId,
    /// This node's most recently completed requests. The rsm may retry one before it learns the
    /// result, and the completion would not be reported again.
    settled: VecDeque<ProposalId>,
}

impl<R: Sendable> PendingRequests<R> {
    /// Creates an empty set for node `me`.
    pub fn new(me: NodeId) -> Self {
        PendingRequests {
            me,
            settled: VecDeque::new(),
            open: BTreeMap::new(),
            unsent: vec![],
            barrier: None,
            barrier_is_unsent: false,
            turn: 0,
            done: 0,
            watched: None,
            timeout: AdaptiveTimeout::default(),
        }
    }

    /// Whether no request or barrier is pending.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.barrier.is_none()
    }

    /// The number of pending requests, excluding the barrier.
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Adds a request. Returns `false` if it is already pending or completed.
    pub fn add(&mut self, request: R) -> bool {
        let id = request.id();
        let is_new = !self.open.contains_key(&id) && !self.settled.contains(&id);
        if is_new {
            self.open.insert(id, Pending { request, turn: 0 });
            self.unsent.push(id);
        }
        is_new
    }

    /// Returns the pending request with this id.
    pub fn get(&self, id: ProposalId) -> Option<&R> {
        self.open.get(&id).map(|pending| &pending.request)
    }

    /// Iterates over the pending requests in id order.
    pub fn iter(&self) -> impl Iterator<Item = &R> {
        self.open.values().map(|pending| &pending.request)
    }

    /// Notes that a request is complete, through any leader.
    pub fn settle(&mut self, id: ProposalId) {
        if let Some(pending) = self.open.remove(&id) {
            self.done = self.done.max(pending.turn);
        }
        if id.node.machine() == self.me.machine() {
            self.settled.push_back(id);
            if self.settled.len() > SETTLED_MAX {
                self.settled.pop_front();
            }
        }
    }

    /// Drops the requests for which `keep` returns `false`.
    pub fn retain(&mut self, keep: impl Fn(&R) -> bool) {
        self.open.retain(|_, pending| keep(&pending.request));
    }

    /// Returns the pending barrier.
    pub fn barrier(&self) -> Option<ProposalId> {
        self.barrier
    }

    /// Sets the pending barrier, replacing any other. Setting the same barrier again does not
    /// resend it.
    pub fn want_barrier(&mut self, id: ProposalId) {
        if self.barrier != Some(id) {
            (self.barrier, self.barrier_is_unsent) = (Some(id), true);
        }
    }

    /// Handles a barrier reply. Returns whether it completes the pending barrier, by having the
    /// same or a later id.
    pub fn settle_barrier(&mut self, id: ProposalId) -> bool {
        let is_answered =
            self.barrier.is_some_and(|open| open.life == id.life && open.seq <= id.seq);
        if is_answered {
            (self.barrier, self.barrier_is_unsent) = (None, false);
        }
        is_answered
    }

    /// Marks all requests and the barrier as unsent, for a new leader.
    pub fn begin_anew(&mut self) {
        self.unsent = self.open.keys().copied().collect();
        self.open.values_mut().for_each(|pending| pending.turn = 0);
        self.barrier_is_unsent = self.barrier.is_some();
    }

    /// Returns the unsent requests and barrier, and marks them as sent.
    pub fn take_unsent(&mut self) -> (Vec<ProposalId>, Option<ProposalId>) {
        let ids = std::mem::take(&mut self.unsent);
        self.sent(&ids);
        (ids, self.take_unsent_barrier())
    }

    /// Returns the barrier if it is unsent, and marks it as sent.
    pub fn take_unsent_barrier(&mut self) -> Option<ProposalId> {
        self.barrier.filter(|_| std::mem::take(&mut self.barrier_is_unsent))
    }

    /// Marks a request as unsent again, because there was no capacity for it.
    pub fn put_back(&mut self, id: ProposalId) {
        if let Some(pending) = self.open.get_mut(&id) {
            pending.turn = 0;
            self.unsent.push(id);
        }
    }

    fn sent(&mut self, ids: &[ProposalId]) {
        self.turn += 1;
        for id in ids {
            if let Some(pending) = self.open.get_mut(id) {
                pending.turn = self.turn;
            }
        }
    }

    /// Groups the given requests into messages of bounded size.
    pub fn messages(&self, ids: &[ProposalId]) -> Vec<Vec<R>> {
        in_messages(ids.iter().filter_map(|id| self.get(*id).cloned()), R::bytes)
    }

    /// Records the currently pending requests and returns their timeout. `base` is the timeout for
    /// a short message.
    pub fn watch(&mut self, base: Duration) -> Duration {
        let requests = self.open.keys().copied().collect();
        self.watched = Some(TimeoutSet { requests, barrier: self.barrier });
        self.timeout.time(base, self.iter().map(|request| request.bytes() as u64).sum())
    }

    /// Whether a timeout started by `watch` is running.
    pub fn is_watched(&self) -> bool {
        self.watched.is_some()
    }

    /// Cancels the timeout started by `watch`.
    pub fn unwatch(&mut self) {
        self.watched = None;
    }

    /// Handles the timeout. Returns the requests to resend, and marks them as sent.
    pub fn take_overdue(&mut self) -> Overdue {
        let Some(TimeoutSet { requests, barrier }) = self.watched.take() else {
            return Overdue::default();
        };
        let has_progressed = requests.iter().any(|id| !self.open.contains_key(id))
            || (barrier.is_some() && self.barrier != barrier);
        match has_progressed {
            true => self.timeout.shrink(),
            false => self.timeout.grow(),
        }
        let is_lost = |id: &ProposalId| {
            let pending = self.open.get(id);
            pending.is_some_and(|pending| !has_progressed || pending.turn < self.done)
        };
        let requests: Vec<ProposalId> = requests.into_iter().filter(is_lost).collect();
        self.unsent.retain(|id| requests.binary_search(id).is_err());
        self.sent(&requests);
        let barrier = self.barrier.filter(|id| Some(*id) == barrier);
        Overdue { requests, barrier, has_progressed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(seq: u64) -> ProposalId {
        ProposalId { node: NodeId(1), life: 1, seq }
    }

    fn pending(count: u64, bytes: usize) -> PendingRequests<Proposal> {
        let mut pending = PendingRequests::new(NodeId(1));
        for seq in 1..=count {
            assert!(pending.add(Proposal::new(id(seq), vec![0; bytes].into())));
            // Send each request in a separate message.
            assert_eq!(pending.take_unsent(), (vec![id(seq)], None));
        }
        pending
    }

    #[test]
    fn request_is_resent_when_a_later_one_completes_first() {
        let mut pending = pending(4, 10);
        pending.watch(Duration::ZERO);
        pending.settle(id(1));
        pending.settle(id(3));
        let overdue = pending.take_overdue();
        assert_eq!((overdue.requests, overdue.has_progressed), (vec![id(2)], true));
        pending.watch(Duration::ZERO);
        // Request 2 was resent, so it now follows request 4.
        pending.settle(id(4));
        assert_eq!(pending.take_overdue().requests, []);
        pending.watch(Duration::ZERO);
        let overdue = pending.take_overdue();
        assert_eq!((overdue.requests, overdue.has_progressed), (vec![id(2)], false));
    }

    #[test]
    fn settled_request_cannot_be_added_again() {
        let mut pending = pending(1, 10);
        let request = pending.get(id(1)).cloned().expect("it is open");
        pending.settle(id(1));
        assert!(!pending.add(request) && pending.is_empty());
        // This also holds for a request that completed before it was added.
        pending.settle(id(2));
        assert!(!pending.add(Proposal::new(id(2), vec![].into())));
        assert!(pending.add(Proposal::new(id(3), vec![].into())));
    }

    #[test]
    fn only_requests_pending_when_the_timer_was_set_become_overdue() {
        let mut pending = pending(1, 10);
        pending.want_barrier(id(7));
        assert_eq!(pending.take_unsent(), (vec![], Some(id(7))));
        assert!(!pending.is_watched());
        pending.watch(Duration::ZERO);
        assert!(pending.add(Proposal::new(id(2), vec![].into())));
        pending.take_unsent();
        let overdue = pending.take_overdue();
        assert_eq!((overdue.requests, overdue.barrier), (vec![id(1)], Some(id(7))));
        assert!(!pending.settle_barrier(id(6)) && pending.settle_barrier(id(8)));
        pending.watch(Duration::ZERO);
        pending.want_barrier(id(9));
        assert_eq!(pending.take_overdue().barrier, None, "it has not waited long");
    }

    #[test]
    fn all_pending_requests_are_resent_to_a_new_leader() {
        let mut pending = pending(3, 10);
        pending.want_barrier(id(9));
        pending.take_unsent();
        pending.settle(id(2));
        assert_eq!(pending.take_unsent(), (vec![], None));
        pending.begin_anew();
        assert_eq!(pending.take_unsent(), (vec![id(1), id(3)], Some(id(9))));
        pending.put_back(id(3));
        assert_eq!(pending.take_unsent().0, [id(3)]);
    }

    #[test]
    fn message_size_is_bounded_and_large_requests_get_longer_timeouts() {
        let mut small = pending(10, 300_000);
        let ids: Vec<ProposalId> = small.iter().map(|request| request.id).collect();
        let lengths: Vec<usize> = small.messages(&ids).iter().map(Vec::len).collect();
        assert_eq!(lengths, [3, 3, 3, 1]);
        assert!(small.watch(Duration::from_millis(250)) > Duration::from_millis(400));
        let large = pending(2, 3_000_000);
        assert_eq!(large.messages(&[id(1), id(2)]).len(), 2, "one that is longer goes alone");
    }
}
