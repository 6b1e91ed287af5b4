//! Batches that are placed once: the `submit` of 6.5840 2026, Lab 4A.
//!
//! ```text
//!   service     rsm                 engine
//!      | Submit -> | -- Offer ----------> |
//!      |           | <- Offered: no ----- |   this node is not the leader
//!      | <- NotPlaced
//!      |           | <- Offered: place -- |   the batch's index, if it is chosen
//!      |           | <- Dropped --------- |   this node lost leadership
//!      | <- Displaced
//! ```
//!
//! Only one such batch is in flight at a time. So a leader that is cut off fills only one entry,
//! which the first command of its successor replaces.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{
    Name, NodeId,
    log::{Proposal, ProposalId, Request as ToEngine},
};
use quorate_runtime::Sender;

use crate::{
    batch::{BatchParts, OwnBatch, Queue, Waiter, answer, next_batch},
    batch_sources::Origins,
    config::Config,
    machine::StateMachine,
    messages::{Outcome, Request},
};

/// The commands of one epoch that are placed once.
pub(crate) struct Offers<M: StateMachine> {
    node: NodeId,
    /// Random, and distinct from the epoch of the retried batches.
    epoch: u64,
    last_seq: u64,
    queue: Queue<M>,
    /// The offered batch, with its number.
    offered: Option<(u64, OwnBatch<M::Reply>)>,
}

impl<M: StateMachine> Offers<M> {
    pub(crate) fn new(node: NodeId, epoch: u64) -> Self {
        Offers { node, epoch, last_seq: 0, queue: Queue::<M>::new(), offered: None }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queue.len() + self.offered.as_ref().map_or(0, |(_, batch)| batch.waiters.len())
    }

    pub(crate) fn push(&mut self, request: Request<M::Command>, waiter: Waiter<M::Reply>) {
        self.queue.push_back((request, waiter));
    }

    /// The commands that may be offered now, and their waiters.
    pub(crate) fn take(&mut self, config: &Config) -> Option<BatchParts<M>> {
        if self.offered.is_some() || self.queue.is_empty() {
            return None;
        }
        let count = next_batch::<M>(&self.queue, config);
        Some(self.queue.drain(..count).unzip())
    }

    /// Offers the batch that was taken, encoded.
    pub(crate) fn offer(
        &mut self,
        command: Bytes,
        waiters: Vec<Waiter<M::Reply>>,
        proposals: &Sender<ToEngine>,
        me: Name,
    ) {
        self.last_seq += 1;
        let id = ProposalId { node: self.node, life: self.epoch, seq: self.last_seq };
        let batch = OwnBatch {
            command: command.clone(),
            requests: vec![],
            waiters,
            proposed: Duration::ZERO,
            old: false,
        };
        self.offered = Some((self.last_seq, batch));
        proposals.send(me, ToEngine::Offer(Proposal::new(id, command)));
    }

    /// Takes the batch in flight if `origins` already covers it.
    pub(crate) fn take_covered(&mut self, origins: &Origins) -> Option<OwnBatch<M::Reply>> {
        let through = origins.last_seq(self.node, self.epoch);
        self.offered.take_if(|(seq, _)| *seq <= through).map(|(_, batch)| batch)
    }

    /// Whether `id` is the batch in flight.
    pub(crate) fn is_offered(&self, id: ProposalId) -> bool {
        let Self { node, epoch, offered, .. } = self;
        offered.as_ref().is_some_and(|(seq, _)| (id.node, id.life, id.seq) == (*node, *epoch, *seq))
    }

    /// Removes this batch, and returns its waiters.
    pub(crate) fn settle(&mut self, id: ProposalId) -> Option<Vec<Waiter<M::Reply>>> {
        let is_offered = self.is_offered(id);
        let (_, batch) = self.offered.take_if(|_| is_offered)?;
        Some(batch.waiters)
    }

    /// Abandons an unapplied batch and sends `outcome` to its waiters.
    pub(crate) fn give_up(&mut self, id: ProposalId, outcome: &Outcome<M::Reply>, me: Name) {
        let waiters = self.settle(id).unwrap_or_default();
        answer(waiters.into_iter().map(|waiter| (waiter, outcome.clone())), me);
    }

    /// Abandons the offer after the engine's proposing actor has restarted. The batch may be in the
    /// log, but the engine will not report on it.
    pub(crate) fn on_engine_restart(&mut self, me: Name) {
        let waiters = self.offered.take().map(|(_, batch)| batch.waiters).unwrap_or_default();
        answer(waiters.into_iter().map(|waiter| (waiter, Outcome::Displaced)), me);
    }

    /// Removes all commands, and returns their waiters.
    pub(crate) fn release(&mut self) -> Vec<Waiter<M::Reply>> {
        let waiters = self.offered.take().map(|(_, batch)| batch.waiters).unwrap_or_default();
        let queued = std::mem::take(&mut self.queue).into_iter().map(|(_, waiter)| waiter);
        waiters.into_iter().chain(queued).collect()
    }
}
