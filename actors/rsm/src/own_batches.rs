//! Requests that this rsm retries until they are applied: queued requests and batches in flight.

use std::{collections::BTreeSet, time::Duration};

use quorate_protocol::{NodeId, log::ProposalId};

use crate::{
    batch::{BatchParts, OwnBatch, Queue, RequestId, Waiter, next_batch},
    limits::Limits,
    machine::ReplicatedMachine,
    messages::Request,
    replica::{InFlight, Ownership},
};

/// Number of batches allowed in flight regardless of size, so that one large command does not block
/// the others.
const FEW: usize = 4;
/// The number of former ids that a batch keeps. A snapshot is only a few epochs behind.
const FORMER_IDS_MAX: usize = 64;

/// Local requests that are not yet applied. A retried request is stored only once, however long it
/// is pending, and gets the same reply.
pub(crate) struct OwnBatches<M: ReplicatedMachine, A> {
    queue: Queue<M, A>,
    proposed: InFlight<OwnBatch<A>>,
    /// All requests that are queued or in flight.
    open: BTreeSet<RequestId>,
}

impl<M: ReplicatedMachine, A> OwnBatches<M, A> {
    pub(crate) fn new(node: NodeId, epoch: u64) -> Self {
        OwnBatches {
            queue: Queue::<M, A>::new(),
            proposed: InFlight::new(node, epoch),
            open: BTreeSet::new(),
        }
    }

    pub(crate) fn in_flight(&self) -> &InFlight<OwnBatch<A>> {
        &self.proposed
    }

    /// How many requests wait for room in a batch.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// How many requests are not applied.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.len() + self.proposed_requests()
    }

    fn proposed_requests(&self) -> usize {
        self.proposed.iter().map(|(_, batch)| batch.waiters.len()).sum()
    }

    /// Whether the in-flight limits allow another batch.
    pub(crate) fn has_room(&self, limits: &Limits) -> bool {
        let bytes = || self.proposed.iter().map(|(_, batch)| batch.command.len()).sum::<usize>();
        self.proposed.iter().len() < limits.batches_in_flight_max
            && (self.proposed.iter().len() < FEW || bytes() < limits.bytes_in_flight_max)
    }

    /// Returns when to propose the queue as a batch: immediately if it holds at least as many
    /// requests as are in flight. Committing a batch costs as much CPU as about twenty requests, so
    /// batches should be few under load. The delay is bounded, so that requests on a slow link do
    /// not wait for earlier ones to finish.
    pub(crate) fn batch_deadline(&self, limits: &Limits) -> Option<Duration> {
        let (_, oldest) = self.queue.front()?;
        let is_worth_it = self.queue.len() >= self.proposed_requests();
        Some(if is_worth_it { Duration::ZERO } else { oldest.since + limits.gather_for })
    }

    /// The number of batches in flight.
    pub(crate) fn under_way(&self) -> usize {
        self.proposed.iter().len()
    }

    /// Whether a request is queued or in flight.
    pub(crate) fn is_open(&self, id: RequestId) -> bool {
        self.open.contains(&id)
    }

    pub(crate) fn push(&mut self, request: Request<M::Command>, waiter: Waiter<A>) {
        let id = request.id();
        if self.open.insert(id) {
            return self.queue.push_back((request, waiter));
        }
        // A retry shares the original request's reply, which is sent under the retry's token.
        let queued = self.queue.iter_mut().find(|(request, _)| request.id() == id);
        let former = queued.map(|(_, waiter)| waiter).or_else(|| {
            self.proposed.batches_mut().find_map(|batch| {
                let place = batch.requests.iter().position(|request| *request == id)?;
                batch.waiters.get_mut(place)
            })
        });
        if let Some(former) = former {
            *former = Waiter { since: former.since, ..waiter };
        }
    }

    /// Takes the requests for the next batch.
    pub(crate) fn take_next(&mut self, limits: &Limits) -> BatchParts<M, A> {
        let count = next_batch::<M, A>(&self.queue, limits);
        self.queue.drain(..count).unzip()
    }

    /// Adds a batch, and returns the id under which to propose it.
    pub(crate) fn propose(&mut self, batch: OwnBatch<A>) -> ProposalId {
        self.proposed.push(batch)
    }

    /// Marks the batches in flight. The next retry proposes the marked batches that remain.
    pub(crate) fn mark_old(&mut self) {
        self.proposed.batches_mut().for_each(|batch| batch.old = true);
    }

    /// Removes a batch that was applied; `None` if it is foreign.
    pub(crate) fn take(&mut self, id: ProposalId) -> Option<OwnBatch<A>> {
        let batch = self.proposed.remove(id)?;
        for request in &batch.requests {
            self.open.remove(request);
        }
        Some(batch)
    }

    /// Removes all batches up to this number.
    pub(crate) fn take_through(&mut self, seq: u64) -> Vec<(Ownership, OwnBatch<A>)> {
        let ids: Vec<_> =
            self.proposed.iter().map(|(id, _)| id).filter(|id| id.seq <= seq).collect();
        ids.into_iter()
            .filter_map(|id| Some((self.proposed.ownership(id), self.take(id)?)))
            .collect()
    }

    /// Removes the queued commands for which `stays` is false, and returns their waiters.
    pub(crate) fn withdraw(&mut self, stays: impl Fn(&M::Command) -> bool) -> Vec<Waiter<A>> {
        let queue = std::mem::take(&mut self.queue).into_iter();
        let (kept, withdrawn): (Queue<M, A>, Queue<M, A>) =
            queue.partition(|(request, _)| stays(&request.command));
        self.queue = kept;
        let close = |(request, waiter): (Request<M::Command>, _)| {
            self.open.remove(&request.id());
            waiter
        };
        withdrawn.into_iter().map(close).collect()
    }

    /// See [`InFlight::renumber`].
    pub(crate) fn renumber(&mut self, epoch: u64) {
        let ids = Vec::from_iter(self.proposed.iter().map(|(id, _)| id));
        for (batch, id) in self.proposed.batches_mut().zip(ids) {
            batch.former_ids.insert(0, id);
            batch.former_ids.truncate(FORMER_IDS_MAX);
        }
        self.proposed.renumber(epoch);
    }

    /// The number of the last batch that was applied in a former epoch, or 0. Those before it were too (RSM-4).
    pub(crate) fn last_applied_before(&self, is_applied: impl Fn(&ProposalId) -> bool) -> u64 {
        let applied =
            self.proposed.iter().filter(|(_, batch)| batch.former_ids.iter().any(&is_applied));
        applied.last().map_or(0, |(id, _)| id.seq)
    }

    /// Removes all requests, and returns their waiters.
    pub(crate) fn release(&mut self) -> impl Iterator<Item = Waiter<A>> + use<M, A> {
        let proposed = self.take_through(u64::MAX).into_iter().flat_map(|(_, batch)| batch.waiters);
        proposed.chain(self.withdraw(|_| false))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_protocol::planted_bugs::{Bug, plant};

    use super::*;
    use crate::text_machine::Text;

    fn push(own: &mut OwnBatches<Text, ()>, serial: u64, bytes: usize, token: u64) {
        let command = "x".repeat(bytes);
        let request = Request { client_id: 7, serial, acked_below: 0, after: 0, command };
        own.push(request, Waiter { token, reply: None, since: Duration::ZERO, expires_ms: 0 });
    }

    /// Proposes the next batch from the queue.
    fn propose(own: &mut OwnBatches<Text, ()>, limits: &Limits) -> ProposalId {
        let (requests, waiters) = own.take_next(limits);
        let command: String = requests.iter().map(|request| request.command.as_str()).collect();
        own.propose(OwnBatch {
            command: command.into(),
            requests: requests.iter().map(Request::id).collect(),
            waiters,
            proposed: Duration::ZERO,
            old: false,
            former_ids: vec![],
        })
    }

    fn tokens(waiters: &[Waiter<()>]) -> Vec<u64> {
        waiters.iter().map(|waiter| waiter.token).collect()
    }

    #[test]
    fn retry_is_merged_with_its_pending_request_and_answered_once() {
        let limits = Limits::default();
        let mut own = OwnBatches::<Text, ()>::new(NodeId(1), 5);
        push(&mut own, 1, 1, 10);
        push(&mut own, 2, 1, 20);
        push(&mut own, 1, 1, 11);
        let seq = propose(&mut own, &limits);
        assert_eq!(tokens(&own.proposed.iter().next().unwrap().1.waiters), [11, 20]);
        // A retry is also merged while the request is in flight, but not after it completes.
        push(&mut own, 2, 1, 21);
        assert_eq!((own.queued(), own.waiting()), (0, 2));
        assert_eq!(tokens(&own.take(seq).expect("it was proposed").waiters), [11, 21]);
        push(&mut own, 2, 1, 22);
        assert_eq!(own.queued(), 1);
    }

    #[test]
    fn batch_is_proposed_when_as_many_requests_are_queued_as_in_flight() {
        let limits = Limits::default();
        let mut own = OwnBatches::<Text, ()>::new(NodeId(1), 5);
        assert_eq!(own.batch_deadline(&limits), None, "nothing waits");
        for serial in 1..=2 {
            push(&mut own, serial, 1, serial);
            assert_eq!(own.batch_deadline(&limits), Some(Duration::ZERO));
            propose(&mut own, &limits);
        }
        push(&mut own, 3, 1, 3);
        assert_eq!(own.batch_deadline(&limits), Some(limits.gather_for), "two are under way");
        push(&mut own, 4, 1, 4);
        assert_eq!(own.batch_deadline(&limits), Some(Duration::ZERO));
        let last = propose(&mut own, &limits);
        push(&mut own, 5, 1, 5);
        own.take_through(last.seq);
        assert_eq!(
            own.batch_deadline(&limits),
            Some(Duration::ZERO),
            "nothing is under way any more"
        );
    }

    #[test]
    fn batch_is_recognized_by_its_id_of_any_former_epoch() {
        let mut own = OwnBatches::<Text, ()>::new(NodeId(1), 5);
        for serial in 1..=4 {
            push(&mut own, serial, 1, serial);
            propose(&mut own, &Limits::default());
        }
        own.take_through(1);
        own.renumber(6);
        own.renumber(7);
        let last = |(epoch, seq)| own.last_applied_before(|id| id.life == epoch && id.seq <= seq);
        assert_eq!([(5, 1), (5, 3), (6, 3), (4, 9)].map(last), [0, 2, 3, 0]);
    }

    #[test]
    fn many_small_batches_may_be_in_flight() {
        let limits = Limits::default();
        let under_way = |bytes| {
            let mut own = OwnBatches::<Text, ()>::new(NodeId(1), 5);
            for serial in 1.. {
                if !own.has_room(&limits) {
                    break;
                }
                push(&mut own, serial, bytes, serial);
                propose(&mut own, &limits);
            }
            own.under_way()
        };
        assert_eq!(under_way(1), limits.batches_in_flight_max);
        assert_eq!(under_way(limits.bytes_in_flight_max / 8), 8);
        assert_eq!(under_way(limits.bytes_in_flight_max), FEW);
    }

    /// A batch must fit in one message, so a command of the maximum size gets its own batch.
    #[test]
    fn maximum_size_command_gets_its_own_batch() {
        let limits = Limits::default();
        let batches = |bug| {
            plant(bug);
            let mut own = OwnBatches::<Text, ()>::new(NodeId(1), 5);
            (1..=4).for_each(|serial| push(&mut own, serial, 600_000, serial));
            let mut count = 0;
            while own.queued() > 0 {
                own.take_next(&limits);
                count += 1;
            }
            plant(None);
            count
        };
        assert_eq!(batches(None), 4);
        if cfg!(debug_assertions) {
            assert_eq!(batches(Some(Bug::LargeCommandsShareABatch)), 1);
        }
    }
}
