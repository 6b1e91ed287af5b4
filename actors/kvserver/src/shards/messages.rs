//! Commands and replies for shard migration.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use derive_more::{Display, From};
use quorate_protocol::families::{Families, Wishes};
use quorate_rsm::SessionImage;
use quorate_shardmaster::{Configuration, ShardId};
use serde::{Deserialize, Serialize};

use super::view::{Cursor, LargeKey, Load};
use crate::{
    Deletions, FunctionLibraries, LoanMessage, MemoryLimit, Pair, Peer, Version, Watched,
    encoding::serialize_used, messages::Reply, op::Op, users::Users,
};

/// A command in the log of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Display, From)]
pub enum Command {
    /// From a client.
    #[display("{}", _0.kind())]
    #[from]
    Op(Op),
    /// From a migrator: adopt the next configuration. Returns the current configuration number as
    /// [`Reply::Count`].
    #[display("configure {}", _0.number)]
    Configure(Arc<Configuration>),
    /// From a migrator, on behalf of the new owner: stop serving a shard. Returns [`Reply::Count`]
    /// 1 if the shard is now given up, otherwise 0.
    #[display("give-up {shard}@{number}")]
    GiveUp {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
    },
    /// From a migrator: the next chunk of an incoming shard. Returns [`Reply::Count`] 1 if it was
    /// accepted, otherwise 0.
    #[display("receive {shard}@{number} bytes={}", piece.len())]
    Receive {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
        /// A [`Chunk`], encoded.
        piece: Bytes,
    },
    /// From a migrator: delete a shard that its new owner has stored durably. Returns
    /// [`Reply::Count`] 1 if it was deleted, otherwise 0.
    #[display("delete {shard}@{number}")]
    Delete {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moved the shard.
        number: u64,
    },
    /// From the leader's rsm: evict these keys unless they have changed.
    /// Returns the number evicted as [`Reply::Count`].
    #[display("evict {}", _0.len())]
    Evict(Vec<Watched>),
    /// Queries the served and migrating shards. Returns [`Reply::View`].
    #[display("view")]
    View,
    /// From a migrator: read a chunk of an outgoing shard. Returns [`Reply::Piece`].
    #[display("piece {shard}@{number}")]
    Piece {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
        /// The receiver's progress.
        after: Cursor,
        /// Approximate size of the chunk. It always includes at least one session or pair.
        bytes_max: u32,
    },
    /// For a backup: the current state, unaffected by later entries. Answer: [`Reply::Captured`].
    #[display("capture")]
    Capture,
    /// From a kvserver: a message about lent keys.
    #[display("{message} from {}", from.group)]
    Loan {
        /// The group that has sent it.
        from: Peer,
        /// The message.
        message: LoanMessage,
    },
    /// From a kvserver: asks for the loan messages without an answer. Returns [`Reply::Unsettled`].
    #[display("unsettled")]
    Unsettled,
    /// For a backup: take a consistent snapshot of all groups, under this id. Returns [`Reply::Count`] 1, or 0 if the
    /// group has yet to hear that all others lend keys.
    #[display("cut {_0}")]
    Cut(u64),
    /// For a backup: this group's part of a consistent snapshot. Returns [`Reply::Captured`], or
    /// [`Reply::Count`] 0 if the replica does not have it.
    #[display("capture {_0}")]
    CaptureOf(u64),
    /// From a migrator, on behalf of the new owner: begin a round of a shard's copy.
    /// Returns [`Reply::Count`] 1 if that round has begun, otherwise 0.
    #[display("round {round} of {shard}@{number}")]
    Round {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
        /// The round, from 1.
        round: u32,
        /// If no more than this is left to copy, the group gives the shard up.
        bytes_max: u32,
    },
    /// From a migrator: adopt a later configuration at once, if the group has no shards.
    /// Returns the current configuration number as [`Reply::Count`].
    #[display("skip to {}", to.number)]
    Skip {
        /// The migrator has seen that no configuration from this one to `to` gives the group a shard.
        from: u64,
        /// The configuration to adopt.
        to: Arc<Configuration>,
    },
    /// From the placement: the memory that other groups use. Returns
    /// [`Reply::Count`] 1, or 0 if the group has another configuration.
    #[display("share with {} bytes", neighbours.bytes)]
    Share {
        /// The configuration that says which shards are the group's own.
        number: u64,
        /// The memory of the other shards.
        neighbours: crate::Neighbours,
    },
    /// From the placement: replace the families of the whole store. Returns [`Reply::Count`] 1
    /// if that was done.
    #[display("families {}", families.epoch())]
    Regroup {
        /// The configuration at which all groups must rest.
        number: u64,
        /// The successor of the present families.
        families: Arc<Families>,
    },
    /// From the placement or an operator: merge these wishes into the group's.
    #[display("wish")]
    Wish(Arc<Wishes>),
    /// From any replica's rsm: how its node keeps values.
    #[display("storage of {node}")]
    Storage {
        /// The node.
        node: quorate_protocol::NodeId,
        /// Whether it keeps them on disk.
        is_on_disk: bool,
        /// Nodes that have left the group.
        gone: Vec<quorate_protocol::NodeId>,
        /// Whether all members keep them on disk.
        #[serde(default)]
        is_unanimous: bool,
        /// The bytes that one operation may move between groups, if the node's memory allows less than usual.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        loan_bytes_max: Option<u64>,
    },
    /// From any replica's rsm: how much of the group's data fits on its node. Requires feature level 14.
    #[display("capacity of {node}")]
    Capacity {
        /// The node.
        node: quorate_protocol::NodeId,
        /// `None` if the node's memory sets no bound.
        capacity: Option<crate::Memory>,
        /// Nodes that have left the group.
        gone: Vec<quorate_protocol::NodeId>,
    },
    /// Asks the local replica for the sizes of its shards. Returns [`Reply::Holdings`].
    #[serde(skip)]
    #[display("holdings")]
    Holdings,
    /// Asks the local replica for [`Machine::partners`](crate::Machine::partners). Returns a [`Reply::Each`] of counts.
    #[serde(skip)]
    #[display("partners")]
    Partners,
}

/// A part of a shard. It carries its start and end cursors, so any replica can supply it and the
/// receiver applies it only once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The shard id.
    pub shard: ShardId,
    /// The configuration that moves the shard.
    pub number: u64,
    /// The cursor before this chunk.
    pub after: Cursor,
    /// Sessions, in order.
    pub sessions: Vec<(u64, SessionImage<Reply>)>,
    /// Pairs, in order.
    pub pairs: Vec<Pair>,
    /// The cursor after this chunk; `None` for the last chunk.
    pub next: Option<Cursor>,
    /// The size of the whole shard.
    pub total: Load,
    /// Set only in the first chunk after the shard is given up.
    #[serde(default, skip_serializing_if = "ChunkExtras::is_none")]
    pub extras: ChunkExtras,
    /// Set if the shard moves in rounds. [`Chunk::encode`] then writes the pair of the chunk and
    /// this, which older versions refuse.
    #[serde(skip)]
    pub round: Option<ChunkRound>,
}

/// What a chunk of a round has in addition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRound {
    /// Whether this is the first chunk of its round.
    pub is_first: bool,
    /// Whether this is the last round, in which no group serves the shard.
    pub is_last: bool,
    /// The sender's log time. That of a round's first chunk converts the round's deadlines.
    pub time_ms: u64,
    /// The receiver first removes the keys of these hash slots: those with one hash, or all.
    pub replaced: Vec<(u16, Option<u32>)>,
}

/// The first byte of an encoded pair of values.
const PAIR_MARKER: u8 = 0x92;

/// Group state that is sent along with a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ChunkExtras {
    /// The highest deleted version in each hash slot.
    pub lost: Vec<(u16, Version)>,
    /// The per-node memory limit.
    pub limit: MemoryLimit,
    /// The functions that clients have loaded.
    pub functions: FunctionLibraries,
    /// The users and their rights.
    #[serde(default)]
    pub users: Users,
    /// Whether the shard has Unix-time deadlines. Requires feature level 2, because older versions
    /// cannot read such a chunk.
    #[serde(default)]
    pub has_calendar: bool,
    /// The version of the limit, the functions and the users. One above 0 requires feature level 5.
    #[serde(default)]
    pub shared_version: u64,
    /// The recently deleted keys, by hash slot.
    #[serde(default)]
    pub deleted: BTreeMap<u16, Deletions>,
    /// The families. Unlike the other fields, they are in the shard's very first chunk.
    #[serde(default)]
    pub families: Arc<Families>,
}

serialize_used!(ChunkExtras {
    lost, limit, functions, users;
    has_calendar if *has_calendar,
    shared_version if *shared_version > 0,
    deleted if !deleted.is_empty(),
    families if families.epoch() > 0,
});

impl ChunkExtras {
    fn is_none(&self) -> bool {
        *self == ChunkExtras::default()
    }
}

/// Why bytes are not a chunk.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChunkError {
    /// They cannot be decoded.
    #[error(transparent)]
    Unreadable(#[from] quorate_protocol::Unreadable),
    /// A key or its value is too long, or has no version.
    #[error("the key {0} does not fit a chunk")]
    Key(LargeKey),
    /// The cursor does not advance, or has the wrong form.
    #[error("invalid shard chunk")]
    Cursor,
}

/// The work for one moving key, as a number of bytes that take as long. It keeps chunks of
/// short keys small, because the clients of both groups wait behind each chunk.
pub const KEY_COST: usize = 512;

/// The approximate size of a session in a chunk.
pub(super) fn session_bytes(image: &SessionImage<Reply>) -> usize {
    image.weight() + image.replies().map(Reply::weight).sum::<usize>()
}

impl Chunk {
    /// Decodes a chunk.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid chunk.
    pub fn parse(bytes: &[u8]) -> Result<Chunk, ChunkError> {
        let chunk = match bytes.first() {
            Some(&PAIR_MARKER) => quorate_protocol::decode(bytes)
                .map(|(chunk, round)| Chunk { round: Some(round), ..chunk }),
            _ => quorate_protocol::decode(bytes),
        };
        let chunk: Chunk = chunk?;
        let has_form =
            |next: &Cursor| matches!(next, Cursor::Round { .. }) == chunk.round.is_some();
        let grows = chunk.next.as_ref().is_none_or(|next| *next != chunk.after);
        let fits = |pair: &Pair| {
            // A part may end with an item that is nearly as long as a value.
            let is_unbounded = chunk.round.is_some() && pair.extras.part.is_some();
            pair.key.len() <= crate::KEY_BYTES_MAX
                && (pair.value.len() <= crate::VALUE_BYTES_MAX || is_unbounded)
                && pair.version > Version(0)
        };
        if let Some(Pair { key, value, extras, .. }) = chunk.pairs.iter().find(|pair| !fits(pair)) {
            let (database, key, bytes) = (extras.database, key.clone(), value.len() as u64);
            return Err(ChunkError::Key(LargeKey { database, key, bytes }));
        }
        match grows && chunk.next.iter().all(has_form) {
            true => Ok(chunk),
            false => Err(ChunkError::Cursor),
        }
    }

    /// Encodes the chunk.
    pub fn encode(&self) -> Bytes {
        match &self.round {
            Some(round) => quorate_protocol::encode(&(self, round)),
            None => quorate_protocol::encode(self),
        }
    }
}
