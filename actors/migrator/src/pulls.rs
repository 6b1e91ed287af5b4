//! Incoming shards. They are pulled in pieces from their former groups.

use bytes::Bytes;
use quorate_kvserver::{Command, Piece};
use quorate_protocol::{
    GroupId, NodeId, Out,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::ShardId;

use crate::{
    core::{Migrator, Outbound, Purpose, SOON, Timer},
    messages::Message,
};

impl Migrator {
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

    /// Defers a shard whose source has no piece ready, so that a waiting shard can go first.
    pub(crate) fn defer(&mut self, shard: ShardId, source: Option<usize>) {
        self.transfers.remove(&shard);
        let deferred = self.deferred.entry(shard).or_default();
        (deferred.times, deferred.source) = (deferred.times.saturating_add(1), source);
    }

    /// Requests the next piece of a shard, unless enough pieces are in flight.
    pub(crate) fn pull(&mut self, shard: ShardId, out: &mut Out<Self>) {
        let question = self.last + 1;
        let Some(transfer) = self.transfers.get_mut(&shard) else { return };
        let Some(after) = transfer.next.clone() else { return };
        let busy = transfer.pending.is_some() || transfer.pausing;
        if busy || transfer.submitted >= self.config.pieces || transfer.nodes.is_empty() {
            return;
        }
        self.last = question;
        transfer.pending = Some(question);
        transfer.quiet = false;
        let node = transfer.nodes[transfer.source % transfer.nodes.len()];
        let pull = Message::Pull { question, shard, number: transfer.number, after };
        out.send(Outbound::Migrator(transfer.from, node, pull));
        self.watch(out);
    }

    pub(crate) fn on_pulled(
        &mut self,
        question: u64,
        piece: Option<Bytes>,
        crc: u32,
        out: &mut Out<Self>,
    ) {
        // MIGRATOR-4.
        let pending = self.transfers.iter_mut().find(|(_, t)| t.pending == Some(question));
        let Some((shard, transfer)) = pending else { return };
        let shard = *shard;
        transfer.pending = None;
        let right = piece.filter(|piece| crc32fast::hash(piece) == crc);
        let read = right.and_then(|piece| Some((Piece::decode(&piece).ok()?, piece)));
        let is_asked = |read: &Piece| {
            (read.shard, read.number) == (shard, transfer.number)
                && transfer.next.as_ref() == Some(&read.after)
        };
        let Some((read, piece)) = read.filter(|(read, _)| is_asked(read)) else {
            // MIGRATOR-1. The source replica may lag, so try another. The local view may also be
            // stale: after a restart, the shard may already be committed here and deleted at the
            // source.
            self.view_may_be_stale = true;
            transfer.source = transfer.source.wrapping_add(1);
            transfer.pausing = true;
            return out.set_timer(Timer::Soon, SOON, SOON * 2);
        };
        transfer.quiet = false;
        transfer.submitted += 1;
        transfer.next = read.next;
        let came: u64 =
            read.pairs.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64).sum();
        transfer.bytes = Some(transfer.bytes.unwrap_or(read.total.bytes).saturating_sub(came));
        self.shard_bytes_estimate = read.total.bytes;
        self.deferred.remove(&shard);
        let (number, last) = (transfer.number, transfer.next.is_none());
        let (from, nodes) = (transfer.from, transfer.nodes.clone());
        if last && is_planted(Bug::DeletedWhenFetched) {
            self.tell_received(shard, number, from, &nodes, out);
        }
        let receive = Command::Receive { shard, number, piece };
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
        // One message is enough. If it is lost, the former group asks.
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
        transfer.quiet = false;
        if last {
            let (from, nodes) = (transfer.from, transfer.nodes.clone());
            self.transfers.remove(&shard);
            // MIGRATOR-2. The last piece is applied locally.
            self.tell_received(shard, number, from, &nodes, out);
            return self.query_view(out);
        }
        self.pull(shard, out);
    }
}
