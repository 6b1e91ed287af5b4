//! What the machine of a group can be told about its shards, and what it says of them. Plain data.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use quorate_protocol::{GroupId, NodeId};
use quorate_rsm::SessionImage;
use quorate_shardmaster::{Configuration, ShardId};
use serde::{Deserialize, Serialize};

use crate::{
    CollectionPart, Deadline, FunctionLibraries, MemoryLimit,
    messages::{Database, Key, Op, Reply, Version, Watched},
    users::Users,
};

/// A command in the log of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// From a client.
    Op(Op),
    /// From a migrator: the next configuration. Answer: [`Reply::Count`], the number that holds now.
    Configure(Arc<Configuration>),
    /// From a migrator, on behalf of the group that a shard goes to: do not serve it any more. Answer:
    /// [`Reply::Count`] 1 if it is given up by now, otherwise 0.
    GiveUp {
        /// Which shard.
        shard: ShardId,
        /// The configuration by which it goes.
        number: u64,
    },
    /// From a migrator: the next piece of a shard that comes here. Answer: [`Reply::Count`] 1 if it was
    /// taken in, otherwise 0.
    Receive {
        /// Which shard.
        shard: ShardId,
        /// The configuration by which it comes.
        number: u64,
        /// A [`Piece`], encoded.
        piece: Bytes,
    },
    /// From a migrator: the group that a shard went to has it, durably; delete it here. Answer:
    /// [`Reply::Count`] 1 if it was deleted, otherwise 0.
    Delete {
        /// Which shard.
        shard: ShardId,
        /// The configuration by which it went.
        number: u64,
    },
    /// From the rsm of the leader's node: remove these to make room, unless they have changed. Needs feature level 1.
    /// Answer: [`Reply::Count`], how many were removed.
    Evict(Vec<Watched>),
    /// A query: which shards are here, and which on their way? Answer: [`Reply::View`].
    View,
    /// From a migrator: a part of a shard that has been given up. Answer: [`Reply::Piece`].
    Piece {
        /// Which shard.
        shard: ShardId,
        /// The configuration by which it goes.
        number: u64,
        /// What is there already.
        after: Cursor,
        /// Bytes of the piece, about; one session or pair is always there.
        bytes_max: u32,
    },
    /// For a backup: the current state, unaffected by later entries. Answer: [`Reply::Captured`].
    Capture,
}

impl From<Op> for Command {
    fn from(op: Op) -> Self {
        Command::Op(op)
    }
}

/// How far a shard has been carried: first its sessions, by client, then its pairs, by hash slot and key; from
/// feature level 1 on by hash slot and hash of the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cursor {
    /// Nothing.
    #[default]
    Start,
    /// The sessions through this client's.
    Client(u64),
    /// All sessions, and the pairs through this key's.
    Key(Key),
    /// All sessions, and the pairs through this hash of their keys, in this hash slot.
    Hash(u16, u32),
    /// All sessions, the pairs before this key, and so many items of the collection that it holds.
    Items {
        /// The hash slot, and the hash of the key.
        place: (u16, u32),
        /// The key.
        key: (Database, Key),
        /// How many items.
        from: u64,
    },
}

/// How much a shard holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// A pair that is carried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// Its key.
    pub key: Key,
    /// Its value.
    pub value: Bytes,
    /// Its version.
    pub version: Version,
    /// What few pairs have. Needs feature level 1.
    #[serde(default, skip_serializing_if = "PairExtras::is_none")]
    pub extras: PairExtras,
}

/// What few pairs have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairExtras {
    /// The database that the key is in.
    pub database: Database,
    /// When it expires. Log time counts from the moment at which the pair was taken: two logs do not share a time.
    pub deadline: Option<Deadline>,
    /// It holds a collection, and the value is this part of it.
    #[serde(default)]
    pub part: Option<CollectionPart>,
}

impl PairExtras {
    fn is_none(&self) -> bool {
        *self == PairExtras::default()
    }
}

/// A part of a shard. It begins where another one ends, and names both places, so that it can be asked
/// of any replica and taken in once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// Of which shard.
    pub shard: ShardId,
    /// The configuration by which it goes.
    pub number: u64,
    /// What was there before.
    pub after: Cursor,
    /// Sessions, in order.
    pub sessions: Vec<(u64, SessionImage<Reply>)>,
    /// Pairs, in order.
    pub pairs: Vec<Pair>,
    /// What is there with it; `None`: everything.
    pub next: Option<Cursor>,
    /// What the whole shard holds.
    pub total: Load,
    /// With the first piece.
    #[serde(default, skip_serializing_if = "PieceExtras::is_none")]
    pub extras: PieceExtras,
}

/// What a group knows besides the pairs of a shard, for the group that it goes to. Needs feature level 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceExtras {
    /// The highest version that each hash slot has lost.
    pub lost: Vec<(u16, Version)>,
    /// How much a node may hold.
    pub limit: MemoryLimit,
    /// The functions that clients have loaded.
    pub functions: FunctionLibraries,
    /// The users and their rights.
    #[serde(default)]
    pub users: Users,
    /// The shard has deadlines that are times of day. Needs feature level 2: an older version cannot read the piece.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_calendar: bool,
}

impl PieceExtras {
    fn is_none(&self) -> bool {
        *self == PieceExtras::default()
    }
}

impl Piece {
    /// A piece from its bytes.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn decode(bytes: &[u8]) -> Result<Piece, String> {
        let piece: Piece = quorate_protocol::decode(bytes).map_err(|error| error.to_string())?;
        let grows = piece.next.as_ref().is_none_or(|next| *next != piece.after);
        let fits = |pair: &Pair| {
            pair.key.len() <= crate::KEY_BYTES_MAX
                && pair.value.len() <= crate::VALUE_BYTES_MAX
                && pair.version > Version(0)
        };
        match grows && piece.pairs.iter().all(fits) {
            true => Ok(piece),
            false => Err("a piece of a shard that no machine makes".into()),
        }
    }

    /// Its bytes.
    pub fn encode(&self) -> Bytes {
        quorate_protocol::encode(self)
    }
}

/// Which shards are with a group, as one replica has applied it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// Which group.
    pub group: GroupId,
    /// The configuration that was taken over last.
    pub number: u64,
    /// How many shards are served here.
    pub serving: u16,
    /// Those that are on their way, from here or to here.
    pub moving: Vec<Moving>,
}

impl View {
    /// Whether a shard that came by a configuration is here, or has been.
    pub fn has_received(&self, shard: ShardId, number: u64) -> bool {
        let awaited = |moving: &Moving| {
            let comes = matches!(moving.phase, Phase::Awaited { .. });
            comes && (moving.shard, moving.number) == (shard, number)
        };
        self.number >= number && !self.moving.iter().any(awaited)
    }
}

/// A shard that is on its way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moving {
    /// Which shard.
    pub shard: ShardId,
    /// The configuration by which it goes or comes.
    pub number: u64,
    /// The other group, and the nodes that it has replicas on.
    pub other: GroupId,
    /// Those nodes.
    pub nodes: Vec<NodeId>,
    /// How far it is.
    pub phase: Phase,
}

/// How far a shard is on its way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It is to go, and is served here until the other group asks for it.
    Leaving,
    /// It is served here no more, and kept until the other group has it.
    GivenUp(Load),
    /// It is to come.
    Awaited {
        /// What is here.
        cursor: Cursor,
        /// How much that is.
        here: Load,
        /// How much there is; unknown until the first piece has come.
        total: Option<Load>,
    },
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Op(op) => f.write_str(op.kind()),
            Command::Configure(next) => write!(f, "configure {}", next.number),
            Command::GiveUp { shard, number } => write!(f, "give-up {shard}@{number}"),
            Command::Receive { shard, number, piece } => {
                write!(f, "receive {shard}@{number} bytes={}", piece.len())
            }
            Command::Delete { shard, number } => write!(f, "delete {shard}@{number}"),
            Command::Evict(chosen) => write!(f, "evict {}", chosen.len()),
            Command::View => f.write_str("view"),
            Command::Piece { shard, number, .. } => write!(f, "piece {shard}@{number}"),
            Command::Capture => f.write_str("capture"),
        }
    }
}
