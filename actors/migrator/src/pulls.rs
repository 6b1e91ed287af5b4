//! Incoming shards. They are pulled in chunks from their former groups.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kvserver::{Chunk, Command, Cursor, KEY_COST, Load, Moving};
use quorate_protocol::{
    GroupId, NodeId, Out,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::ShardId;

use crate::{
    core::{Migrator, Outbound, Purpose, SOON, Timer, Transfer},
    messages::{Message, TAKES_ROUNDS},
};

impl Transfer {
    /// The node that is pulled from, or one of those after it.
    fn node(&self, after: usize) -> Option<NodeId> {
        let place = self.source.wrapping_add(after).checked_rem(self.nodes.len())?;
        Some(self.nodes[place])
    }

    /// Whether this is the initial copy of a shard that the source still serves. No client waits
    /// for such a copy.
    fn is_bulk(&self) -> bool {
        self.is_served && matches!(self.next, Some(Cursor::Round { is_whole: true, .. }))
    }
}

impl Migrator {
    /// Starts transfers for awaited shards, a few at a time. Deferred shards go last, because their
    /// source group may be permanently down.
    pub(crate) fn start_transfers(&mut self, out: &mut Out<Self>) {
        let awaited: BTreeMap<ShardId, u64> =
            self.awaited().map(|(moving, _)| (moving.shard, moving.number)).collect();
        self.transfers.retain(|shard, transfer| awaited.get(shard) == Some(&transfer.number));
        self.deferred.retain(|shard, _| awaited.contains_key(shard));
        let deferred = |shard: &ShardId| self.deferred.get(shard).copied().unwrap_or_default();
        let new = self.awaited().filter(|(moving, _)| !self.transfers.contains_key(&moving.shard));
        let mut new: Vec<(&Moving, &Cursor)> = new.collect();
        new.sort_by_key(|(moving, _)| deferred(&moving.shard).times);
        // A shard that may already be unavailable must not wait for the copies of other shards.
        let may_be_unserved = |moving: &Moving, cursor: &Cursor| {
            *cursor != Cursor::Start || deferred(&moving.shard).was_silent
        };
        let free = self.free();
        let new: Vec<(ShardId, Transfer)> = new
            .into_iter()
            .enumerate()
            .filter(|(nth, (moving, cursor))| *nth < free || may_be_unserved(moving, cursor))
            .take(self.config.transfers.saturating_sub(self.transfers.len()))
            .map(|(_, (moving, cursor))| {
                let nodes = moving.nodes.clone();
                let own = nodes.iter().position(|node| *node == self.config.me);
                let last = self.sources.get(&moving.other);
                let last = nodes.iter().position(|node| Some(node) == last);
                let source = own.filter(|_| self.quiet < 2).or(last).unwrap_or(self.turn);
                let transfer = Transfer {
                    number: moving.number,
                    from: moving.other,
                    source: deferred(&moving.shard).source.unwrap_or(source),
                    nodes,
                    next: Some(cursor.clone()),
                    pending: None,
                    pausing: false,
                    submitted: 0,
                    is_served: false,
                    bytes: None,
                    quiet: 0,
                };
                (moving.shard, transfer)
            })
            .collect();
        self.transfers.extend(new);
        self.pull_all(out);
    }

    /// Returns how many more transfers may start now.
    pub(crate) fn free(&self) -> usize {
        let carried = self.transfers.len();
        let shard_bytes_estimate = self.shard_bytes_estimate.max(1);
        let bytes = self
            .transfers
            .values()
            .map(|transfer| transfer.bytes.unwrap_or(shard_bytes_estimate))
            .sum();
        let more = self.config.transfer_bytes.saturating_sub(bytes).div_ceil(shard_bytes_estimate);
        let more = usize::try_from(more).unwrap_or(usize::MAX).max(2_usize.saturating_sub(carried));
        more.min(self.config.transfers.saturating_sub(carried))
    }

    pub(crate) fn pull_all(&mut self, out: &mut Out<Self>) {
        let shards: Vec<ShardId> = self.transfers.keys().copied().collect();
        for shard in shards {
            self.pull(shard, out);
        }
    }

    /// Defers a shard whose source has no chunk ready, so that a waiting shard can go first.
    pub(crate) fn defer(&mut self, shard: ShardId, source: Option<usize>) {
        self.transfers.remove(&shard);
        let deferred = self.deferred.entry(shard).or_default();
        (deferred.times, deferred.source) = (deferred.times.saturating_add(1), source);
        deferred.was_silent |= source.is_none();
    }

    /// Defers the transfers that have timed out. An actor crash loses in-flight messages, so a reply
    /// may never arrive.
    pub(crate) fn defer_silent(&mut self) {
        let (mut silent, mut is_log_slow) = (vec![], false);
        for (shard, transfer) in &mut self.transfers {
            if self.patience.is_over(transfer.quiet, transfer.submitted > 0) {
                silent.push(*shard);
                transfer.pending.into_iter().for_each(|question| self.patience.abandon(question));
                is_log_slow |= transfer.submitted > 0;
                if transfer.pending.is_some()
                    && let Some((node, next)) = transfer.node(0).zip(transfer.node(1))
                    && self.sources.get(&transfer.from).is_none_or(|first| *first == node)
                {
                    self.sources.insert(transfer.from, next);
                }
            }
            transfer.quiet = transfer.quiet.saturating_add(1);
        }
        silent.into_iter().for_each(|shard| self.defer(shard, None));
        if is_log_slow {
            self.patience.on_slow_log();
        }
    }

    /// Requests the next chunk of a shard, unless enough chunks are in flight.
    pub(crate) fn pull(&mut self, shard: ShardId, out: &mut Out<Self>) {
        let question = (self.last + 1) | TAKES_ROUNDS;
        let bulk = self.transfers.values().filter(|transfer| transfer.is_bulk());
        let bulk: usize = bulk.map(|t| t.submitted + usize::from(t.pending.is_some())).sum();
        let Some(transfer) = self.transfers.get_mut(&shard) else { return };
        let Some((after, node)) = transfer.next.clone().zip(transfer.node(0)) else { return };
        // MIGRATOR-5.
        let chunks_max = if after.is_between_rounds() { 1 } else { self.config.pieces };
        let busy = transfer.pending.is_some() || transfer.pausing;
        if busy || transfer.submitted >= chunks_max {
            return;
        }
        if transfer.is_bulk() && bulk >= self.config.pieces.div_ceil(2) {
            // Waiting for other shards does not count as a failure.
            if transfer.submitted == 0 {
                transfer.quiet = 0;
            }
            return;
        }
        self.last += 1;
        transfer.pending = Some(question);
        transfer.quiet = 0;
        let pull = Message::Pull { question, shard, number: transfer.number, after };
        out.send(Outbound::Migrator(transfer.from, node, pull));
        self.watch(out);
    }

    pub(crate) fn on_pulled(
        &mut self,
        question: u64,
        chunk: Option<Bytes>,
        crc: u32,
        out: &mut Out<Self>,
    ) {
        // MIGRATOR-4.
        let pending = self.transfers.iter_mut().find(|(_, t)| t.pending == Some(question));
        let Some((shard, transfer)) = pending else {
            if chunk.is_some() {
                self.patience.on_late_chunk(question);
            }
            return;
        };
        let shard = *shard;
        transfer.pending = None;
        let right = chunk.filter(|chunk| crc32fast::hash(chunk) == crc);
        let read = right.and_then(|chunk| match Chunk::parse(&chunk) {
            Ok(read) => Some((read, chunk)),
            Err(error) => {
                if self.warned.insert((shard, transfer.number)) {
                    let from = transfer.from;
                    out.send(Outbound::Warning(format!(
                        "{shard} cannot move from {from}: {error}"
                    )));
                }
                None
            }
        });
        let is_asked = |read: &Chunk| {
            (read.shard, read.number) == (shard, transfer.number)
                && transfer.next.as_ref() == Some(&read.after)
        };
        let Some((read, chunk)) = read.filter(|(read, _)| is_asked(read)) else {
            // MIGRATOR-1. The source replica may lag, so try another. The local view may also be
            // stale: after a restart, the shard may already be committed here and deleted at the
            // source.
            self.view_may_be_stale = true;
            transfer.source = transfer.source.wrapping_add(1);
            transfer.pausing = true;
            return out.set_timer(Timer::Soon, SOON, SOON * 2);
        };
        self.sources.extend(transfer.node(0).map(|node| (transfer.from, node)));
        transfer.quiet = 0;
        transfer.submitted += 1;
        transfer.next = read.next;
        transfer.is_served = read.round.is_some_and(|round| !round.is_last);
        // A shard counts against the byte limit until it has arrived, because a small shard is
        // unavailable for its whole transfer.
        let Load { keys, bytes } = read.total;
        self.shard_bytes_estimate = bytes.saturating_add(keys.saturating_mul(KEY_COST as u64));
        transfer.bytes = Some(self.shard_bytes_estimate);
        self.deferred.remove(&shard);
        let (number, last) = (transfer.number, transfer.next.is_none());
        let (from, nodes) = (transfer.from, transfer.nodes.clone());
        if last && is_planted(Bug::DeletedWhenFetched) {
            self.tell_received(shard, number, from, &nodes, out);
        }
        let receive = Command::Receive { shard, number, piece: chunk };
        self.submit(Purpose::Receive { shard, number, last }, receive, out);
        self.pull(shard, out);
        // The shard's size, now known, may leave room for more transfers.
        if self.acts() && self.free() > 0 {
            self.start_transfers(out);
        }
    }

    fn tell_received(
        &self,
        shard: ShardId,
        number: u64,
        to: GroupId,
        nodes: &[NodeId],
        out: &mut Out<Self>,
    ) {
        // Send the confirmation only once. If it is lost, the source group asks for it.
        let near = nodes.iter().find(|node| **node == self.config.me).or(nodes.first());
        if let Some(node) = near {
            let shards = vec![(shard, number)];
            out.send(Outbound::Migrator(to, *node, Message::Received { shards }));
        }
    }

    pub(crate) fn on_receive(
        &mut self,
        (shard, number, last): (ShardId, u64, bool),
        done: bool,
        out: &mut Out<Self>,
    ) {
        let Some(transfer) = self.transfers.get_mut(&shard) else { return };
        if transfer.number != number {
            return;
        }
        if !done {
            // Another migrator was faster, or the transfer restarted. Resume from the state in the
            // log.
            self.transfers.remove(&shard);
            return self.query_view(out);
        }
        transfer.submitted = transfer.submitted.saturating_sub(1);
        transfer.quiet = 0;
        if last {
            let (from, nodes) = (transfer.from, transfer.nodes.clone());
            self.transfers.remove(&shard);
            self.patience.on_arrival();
            // MIGRATOR-2. The last chunk is applied locally.
            self.tell_received(shard, number, from, &nodes, out);
            return self.query_view(out);
        }
        self.pull_all(out);
    }
}
