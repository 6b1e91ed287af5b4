//! Outgoing shards. The new group pulls pieces, and a shard is deleted once it has arrived.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_kvserver::{Command, Moving, Phase};
use quorate_protocol::{GroupId, Name, Out};
use quorate_shardmaster::ShardId;

use crate::{
    core::{Migrator, Outbound, PULLS_MAX, Pull, Purpose},
    messages::Message,
};

impl Migrator {
    pub(crate) fn on_pull(&mut self, pull: Pull, out: &mut Out<Self>) {
        let open = |open: &&Purpose| matches!(open, Purpose::Piece(_) | Purpose::GiveUp(_));
        if self.open.values().filter(open).count() >= PULLS_MAX {
            return;
        }
        let leaving = |moving: &Moving| {
            let same = (moving.shard, moving.number) == (pull.shard, pull.number);
            same && moving.phase == Phase::Leaving
        };
        if self.view.moving.iter().any(leaving) {
            let (shard, number) = (pull.shard, pull.number);
            return self.submit(Purpose::GiveUp(pull), Command::GiveUp { shard, number }, out);
        }
        self.read_piece(pull, out);
    }

    pub(crate) fn read_piece(&mut self, pull: Pull, out: &mut Out<Self>) {
        let (shard, number, after) = (pull.shard, pull.number, pull.after.clone());
        let bytes_max = self.config.piece_bytes;
        let piece = Command::Piece { shard, number, after, bytes_max };
        self.peek(Purpose::Piece(pull), piece, out);
        self.watch(out);
    }

    pub(crate) fn on_ask(&self, from: Name, shards: Vec<(ShardId, u64)>, out: &mut Out<Self>) {
        let here = |(shard, number): &(ShardId, u64)| self.view.has_received(*shard, *number);
        let shards: Vec<(ShardId, u64)> = shards.into_iter().filter(here).collect();
        if !shards.is_empty() {
            out.send(Outbound::Migrator(from.group, from.node, Message::Received { shards }));
        }
    }

    pub(crate) fn on_received(
        &mut self,
        from: GroupId,
        shards: &[(ShardId, u64)],
        out: &mut Out<Self>,
    ) {
        let deleting = self.open.values().filter_map(|open| match open {
            Purpose::Delete { shard, number } => Some((*shard, *number)),
            _ => None,
        });
        let deleting: BTreeSet<(ShardId, u64)> = deleting.collect();
        let given = self.view.moving.iter().filter(|moving| {
            let key = (moving.shard, moving.number);
            let given = matches!(moving.phase, Phase::GivenUp(_)) && moving.other == from;
            given && shards.contains(&key) && !deleting.contains(&key)
        });
        let given: Vec<(ShardId, u64)> =
            given.map(|moving| (moving.shard, moving.number)).collect();
        for (shard, number) in given {
            self.submit(Purpose::Delete { shard, number }, Command::Delete { shard, number }, out);
        }
    }

    pub(crate) fn answer(pull: &Pull, piece: Option<Bytes>, out: &mut Out<Self>) {
        let crc = piece.as_ref().map_or(0, |piece| crc32fast::hash(piece));
        let pulled = Message::Pulled { question: pull.question, piece, crc };
        out.send(Outbound::Migrator(pull.from.group, pull.from.node, pulled));
    }
}
