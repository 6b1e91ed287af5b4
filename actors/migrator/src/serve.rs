//! Outgoing shards. The new group pulls chunks, and a shard is deleted once it has arrived.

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
        let open = |open: &&Purpose| matches!(open, Purpose::Chunk(_) | Purpose::Round(_));
        if self.open.values().filter(open).count() >= PULLS_MAX {
            return;
        }
        let Some(current) = self.leaving(&pull).map(|moving| moving.round) else {
            return self.read_chunk(pull, out);
        };
        let (shard, number, round) = (pull.shard, pull.number, pull.after.round());
        if round > current {
            // The last round should fit in one chunk.
            let bytes_max = self.config.piece_bytes;
            let command = Command::Round { shard, number, round, bytes_max };
            self.submit(Purpose::Round(pull), command, out);
        } else {
            self.read_chunk(pull, out);
        }
    }

    /// The requested shard, if it is still served.
    fn leaving(&self, pull: &Pull) -> Option<&Moving> {
        self.view.moving.iter().find(|moving| {
            (moving.shard, moving.number) == (pull.shard, pull.number)
                && moving.phase == Phase::Leaving
        })
    }

    /// Holds a request until the shard's lent keys return. Clients are waiting too, so the chunk is
    /// sent as soon as it exists.
    pub(crate) fn hold(&mut self, pull: Pull, out: &mut Out<Self>) {
        self.held.insert(pull.shard, pull);
        self.release_held(out);
    }

    pub(crate) fn release_held(&mut self, out: &mut Out<Self>) {
        for (shard, pull) in std::mem::take(&mut self.held) {
            match self.leaving(&pull) {
                Some(_) => drop(self.held.insert(shard, pull)),
                None => self.read_chunk(pull, out),
            }
        }
    }

    /// Logs the large keys of each shard's last round, once.
    pub(crate) fn warn_of_large_keys(&mut self, out: &mut Out<Self>) {
        let id = |moving: &Moving| (moving.shard, moving.number);
        self.warned.retain(|warned| self.view.moving.iter().any(|moving| id(moving) == *warned));
        for moving @ Moving { shard, other, phase, large_keys, .. } in &self.view.moving {
            let is_held_up = matches!(phase, Phase::GivenUp(_)) && !large_keys.is_empty();
            if is_held_up && self.warned.insert(id(moving)) {
                out.sends.extend(large_keys.iter().map(|key| {
                    Outbound::Warning(format!(
                        "the key {key} kept changing while {shard} was copied to {other}, so the \
                         shard's clients wait until all of the key has moved; split it into smaller keys"
                    ))
                }));
            }
        }
    }

    pub(crate) fn read_chunk(&mut self, pull: Pull, out: &mut Out<Self>) {
        let (shard, number, after) = (pull.shard, pull.number, pull.after.clone());
        let bytes_max = self.config.piece_bytes;
        let chunk = Command::Piece { shard, number, after, bytes_max };
        self.peek(Purpose::Chunk(pull), chunk, out);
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

    pub(crate) fn answer(pull: &Pull, chunk: Option<Bytes>, out: &mut Out<Self>) {
        let crc = chunk.as_ref().map_or(0, |chunk| crc32fast::hash(chunk));
        let pulled = Message::Pulled { question: pull.question, piece: chunk, crc };
        out.send(Outbound::Migrator(pull.from.group, pull.from.node, pulled));
    }
}
