//! Batches that are proposed at most once: the `submit` of 6.5840 2026, Lab 4A.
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
//! Only one such batch is in flight at a time. A partitioned leader therefore appends only one
//! entry, which the next leader's first command overwrites.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{
    NodeId,
    log::{Proposal, ProposalId, Request as ToEngine},
};

use crate::{
    batch::{BatchParts, OwnBatch, Queue, Waiter, next_batch},
    batch_sources::Origins,
    limits::Limits,
    machine::ReplicatedMachine,
    messages::Request,
};

/// The commands of one epoch that are proposed at most once.
pub(crate) struct Offers<M: ReplicatedMachine, A> {
    node: NodeId,
    /// Random, and distinct from the epoch of the retried batches.
    epoch: u64,
    last_seq: u64,
    queue: Queue<M, A>,
    /// The offered batch, with its number.
    offered: Option<(u64, OwnBatch<A>)>,
}

impl<M: ReplicatedMachine, A> Offers<M, A> {
    pub(crate) fn new(node: NodeId, epoch: u64) -> Self {
        Offers { node, epoch, last_seq: 0, queue: Queue::<M, A>::new(), offered: None }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queue.len() + self.offered.as_ref().map_or(0, |(_, batch)| batch.waiters.len())
    }

    pub(crate) fn push(&mut self, request: Request<M::Command>, waiter: Waiter<A>) {
        self.queue.push_back((request, waiter));
    }

    /// The commands that may be offered now, and their waiters.
    pub(crate) fn take(&mut self, limits: &Limits) -> Option<BatchParts<M, A>> {
        if self.offered.is_some() || self.queue.is_empty() {
            return None;
        }
        let count = next_batch::<M, A>(&self.queue, limits);
        Some(self.queue.drain(..count).unzip())
    }

    /// Offers the batch that was taken, encoded.
    pub(crate) fn offer(&mut self, command: Bytes, waiters: Vec<Waiter<A>>) -> ToEngine {
        self.last_seq += 1;
        let id = ProposalId { node: self.node, life: self.epoch, seq: self.last_seq };
        let batch = OwnBatch {
            command: command.clone(),
            requests: vec![],
            waiters,
            proposed: Duration::ZERO,
            old: false,
            former_ids: vec![],
        };
        self.offered = Some((self.last_seq, batch));
        ToEngine::Offer(Proposal::new(id, command))
    }

    /// Takes the batch in flight if `origins` already covers it.
    pub(crate) fn take_covered(&mut self, origins: &Origins) -> Option<OwnBatch<A>> {
        let through = origins.last_seq(self.node, self.epoch);
        self.offered.take_if(|(seq, _)| *seq <= through).map(|(_, batch)| batch)
    }

    /// Whether `id` is the batch in flight.
    pub(crate) fn is_offered(&self, id: ProposalId) -> bool {
        let Self { node, epoch, offered, .. } = self;
        offered.as_ref().is_some_and(|(seq, _)| (id.node, id.life, id.seq) == (*node, *epoch, *seq))
    }

    /// Removes this batch, and returns its waiters.
    pub(crate) fn settle(&mut self, id: ProposalId) -> Option<Vec<Waiter<A>>> {
        let is_offered = self.is_offered(id);
        let (_, batch) = self.offered.take_if(|_| is_offered)?;
        Some(batch.waiters)
    }

    /// Takes the waiters of the offered batch.
    pub(crate) fn abandon(&mut self) -> Vec<Waiter<A>> {
        self.offered.take().map(|(_, batch)| batch.waiters).unwrap_or_default()
    }

    /// Removes all commands, and returns their waiters.
    pub(crate) fn release(&mut self) -> Vec<Waiter<A>> {
        let waiters = self.abandon();
        let queued = std::mem::take(&mut self.queue).into_iter().map(|(_, waiter)| waiter);
        waiters.into_iter().chain(queued).collect()
    }
}
