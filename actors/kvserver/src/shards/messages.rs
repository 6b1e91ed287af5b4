//! Commands and replies for shard migration.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use quorate_protocol::{GroupId, NodeId};
use quorate_rsm::SessionImage;
use quorate_shardmaster::{Configuration, ShardId};
use serde::{Deserialize, Serialize};

use crate::{
    CollectionPart, Deadline, FunctionLibraries, LoanMessage, MemoryLimit, Peer,
    keyspace::{Database, Key, Version, Watched},
    messages::{Op, Reply},
    users::Users,
};

/// A command in the log of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// From a client.
    Op(Op),
    /// From a migrator: adopt the next configuration. Returns the current configuration number as
    /// [`Reply::Count`].
    Configure(Arc<Configuration>),
    /// From a migrator, on behalf of the new owner: stop serving a shard. Returns [`Reply::Count`]
    /// 1 if the shard is now given up, otherwise 0.
    GiveUp {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
    },
    /// From a migrator: the next piece of an incoming shard. Returns [`Reply::Count`] 1 if it was
    /// accepted, otherwise 0.
    Receive {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
        /// A [`Piece`], encoded.
        piece: Bytes,
    },
    /// From a migrator: delete a shard that its new owner has stored durably. Returns
    /// [`Reply::Count`] 1 if it was deleted, otherwise 0.
    Delete {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moved the shard.
        number: u64,
    },
    /// From the leader's rsm: evict these keys unless they have changed. Requires feature level 1.
    /// Returns the number evicted as [`Reply::Count`].
    Evict(Vec<Watched>),
    /// Queries the served and migrating shards. Returns [`Reply::View`].
    View,
    /// From a migrator: read a piece of a shard that was given up. Returns [`Reply::Piece`].
    Piece {
        /// The shard id.
        shard: ShardId,
        /// The configuration that moves the shard.
        number: u64,
        /// The receiver's progress.
        after: Cursor,
        /// Approximate size of the piece. It always includes at least one session or pair.
        bytes_max: u32,
    },
    /// For a backup: the current state, unaffected by later entries. Answer: [`Reply::Captured`].
    Capture,
    /// From a kvserver: a message about lent keys. Requires [`Op::LOANS`].
    Loan {
        /// The group that has sent it.
        from: Peer,
        /// The message.
        message: LoanMessage,
    },
    /// From a kvserver: asks for the loan messages without an answer. Returns [`Reply::Unsettled`].
    Unsettled,
    /// For a backup: have all groups capture their state at one moment, under this id. Requires
    /// [`Op::LOANS`]. Returns [`Reply::Count`] 1, or 0 if not all groups have that level.
    Cut(u64),
    /// For a backup: this group's part of a cut. Returns [`Reply::Captured`], or [`Reply::Count`] 0
    /// if the replica does not have it.
    CaptureOf(u64),
    /// Asks the local replica for the sizes of its shards. Returns [`Reply::Holdings`].
    #[serde(skip)]
    Holdings,
}

impl From<Op> for Command {
    fn from(op: Op) -> Self {
        Command::Op(op)
    }
}

/// The progress of a shard transfer. Sessions come first, ordered by client. Pairs follow, ordered
/// by hash slot and key, or by hash slot and key hash from feature level 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cursor {
    /// Nothing is transferred yet.
    #[default]
    Start,
    /// The sessions through this client's.
    Client(u64),
    /// All sessions, and the pairs through this key's.
    Key(Key),
    /// All sessions, and the pairs through this hash of their keys, in this hash slot.
    Hash(u16, u32),
    /// All sessions, the pairs before this key, and the first items of its collection.
    Items {
        /// The hash slot, and the hash of the key.
        place: (u16, u32),
        /// The key.
        key: (Database, Key),
        /// Number of items transferred.
        from: u64,
    },
}

/// The size of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// A key/value pair in a shard transfer or backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// Its key.
    pub key: Key,
    /// Its value.
    pub value: Bytes,
    /// Its version.
    pub version: Version,
    /// Optional attributes. Requires feature level 1.
    #[serde(default, skip_serializing_if = "PairExtras::is_none")]
    pub extras: PairExtras,
}

/// The optional attributes of a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairExtras {
    /// The database that the key is in.
    pub database: Database,
    /// The expiry time. Log time is relative to when the pair was read, because each log has its
    /// own clock.
    pub deadline: Option<Deadline>,
    /// For a collection, the part that the value holds.
    #[serde(default)]
    pub part: Option<CollectionPart>,
}

impl PairExtras {
    fn is_none(&self) -> bool {
        *self == PairExtras::default()
    }
}

/// A part of a shard. It carries its start and end cursors, so any replica can supply it and the
/// receiver applies it only once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// The shard id.
    pub shard: ShardId,
    /// The configuration that moves the shard.
    pub number: u64,
    /// The cursor before this piece.
    pub after: Cursor,
    /// Sessions, in order.
    pub sessions: Vec<(u64, SessionImage<Reply>)>,
    /// Pairs, in order.
    pub pairs: Vec<Pair>,
    /// The cursor after this piece; `None` for the last piece.
    pub next: Option<Cursor>,
    /// The size of the whole shard.
    pub total: Load,
    /// Set only in the first piece.
    #[serde(default, skip_serializing_if = "PieceExtras::is_none")]
    pub extras: PieceExtras,
}

/// Group state that is sent along with a shard. Requires feature level 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceExtras {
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
    /// cannot read such a piece.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_calendar: bool,
}

impl PieceExtras {
    fn is_none(&self) -> bool {
        *self == PieceExtras::default()
    }
}

impl Piece {
    /// Decodes a piece.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid piece.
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
            false => Err("invalid shard piece".into()),
        }
    }

    /// Encodes the piece.
    pub fn encode(&self) -> Bytes {
        quorate_protocol::encode(self)
    }
}

/// The state of a group's shards on one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The group id.
    pub group: GroupId,
    /// The latest adopted configuration.
    pub number: u64,
    /// How many shards are served here.
    pub serving: u16,
    /// Incoming and outgoing shards.
    pub moving: Vec<Moving>,
}

impl View {
    /// Whether the group has fully received a shard that configuration `number` assigned to it.
    pub fn has_received(&self, shard: ShardId, number: u64) -> bool {
        let awaited = |moving: &Moving| {
            let comes = matches!(moving.phase, Phase::Awaited { .. });
            comes && (moving.shard, moving.number) == (shard, number)
        };
        self.number >= number && !self.moving.iter().any(awaited)
    }
}

/// A migrating shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moving {
    /// The shard id.
    pub shard: ShardId,
    /// The configuration that moves the shard.
    pub number: u64,
    /// The other group in the migration.
    pub other: GroupId,
    /// The other group's nodes.
    pub nodes: Vec<NodeId>,
    /// The migration's progress.
    pub phase: Phase,
}

/// The phase of a shard migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Outgoing, and still served until the new owner requests it.
    Leaving,
    /// No longer served, but kept until the new owner has it.
    GivenUp(Load),
    /// Incoming.
    Awaited {
        /// The transfer's progress.
        cursor: Cursor,
        /// The amount received.
        here: Load,
        /// The shard's size; unknown until the first piece arrives.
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
            Command::Holdings => f.write_str("holdings"),
            Command::Loan { from, message } => write!(f, "{message} from {}", from.group),
            Command::Unsettled => f.write_str("unsettled"),
            Command::Cut(id) => write!(f, "cut {id}"),
            Command::CaptureOf(id) => write!(f, "capture {id}"),
        }
    }
}
