//! What a replica reports about its shards, and about the progress of their moves.

use std::{collections::BTreeSet, fmt, sync::Arc};

use quorate_protocol::{FeatureLevel, GroupId, NodeId, families::FamilyReport};
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use crate::{Database, Key, Neighbours};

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
        /// Number of items transferred. From feature level 5, bits 36 and up count the bytes of a value that is sent in part.
        from: u64,
    },
    /// The rounds before this one, and a part of it.
    Round {
        /// The round, from 1.
        round: u32,
        /// Whether the round carries the whole shard, and not only what has changed.
        is_whole: bool,
        /// The progress within the round.
        within: Box<Cursor>,
    },
    /// The sessions before this client's, and its replies through this serial. Requires feature level 14.
    Reply {
        /// The client.
        client_id: u64,
        /// The serial.
        serial: u64,
    },
}

impl Cursor {
    /// The round that the next chunk belongs to.
    pub fn round(&self) -> u32 {
        match self {
            Cursor::Round { round, .. } => *round,
            _ => 1,
        }
    }

    /// The client whose session the next chunk continues.
    pub(crate) fn begun_session(&self) -> Option<u64> {
        match self {
            Cursor::Round { within, .. } => within.begun_session(),
            Cursor::Reply { client_id, .. } => Some(*client_id),
            _ => None,
        }
    }

    /// Whether the next chunk is the first of a later round.
    pub fn is_between_rounds(&self) -> bool {
        matches!(self, Cursor::Round { within, .. } if **within == Cursor::Start)
    }
}

/// The size of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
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
    /// The group's feature level. Like all of a view, it stays on its node.
    #[serde(skip)]
    pub level: FeatureLevel,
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
    /// The round of the copy, from 1; 0 before the first, or if the shard moves without rounds.
    #[serde(skip)]
    pub round: u32,
    /// At the old owner: large keys that this round carries again, because they keep changing. In
    /// the last round, all clients of the shard wait for them.
    #[serde(skip)]
    pub large_keys: Vec<LargeKey>,
}

/// A key that holds up the move of its shard. `Display` escapes and shortens its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// The database that the key is in.
    pub database: Database,
    /// The key.
    pub key: Key,
    /// Bytes of the key and its value.
    pub bytes: u64,
}

impl fmt::Display for LargeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES_MAX: usize = 200;
        let (shown, rest) = self.key.split_at(self.key.len().min(SHOWN_BYTES_MAX));
        let (name, more) = (shown.escape_ascii(), if rest.is_empty() { "" } else { "..." });
        write!(f, "\"{name}\"{more} (database {}, {} bytes)", self.database.number(), self.bytes)
    }
}

/// The phase of a shard migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Outgoing, and still served until the new owner has nearly all of it.
    Leaving,
    /// No longer served, but kept until the new owner has it.
    GivenUp(Load),
    /// Incoming.
    Awaited {
        /// The transfer's progress.
        cursor: Cursor,
        /// The amount received.
        here: Load,
        /// The shard's size as of the last chunk; unknown until the first one arrives.
        total: Option<Load>,
    },
}

/// What a group holds, and which groups depend on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// Each served shard, with its bytes and those of its largest hash slot.
    pub shards: Vec<(ShardId, u64, u64)>,
    /// The groups that loans still concern. This group is among them while it has lent or deferred anything.
    pub partners: BTreeSet<GroupId>,
    /// Whether the group knows that it may borrow keys.
    pub may_borrow: bool,
    /// The memory that it uses.
    pub memory: MemoryUse,
    /// For each database, the keys of the served shards, and how many of them expire.
    pub keys: Vec<[u64; 2]>,
    /// What it knows about families.
    pub families: Arc<FamilyReport>,
}

/// The memory that a group uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// The limit of each node in bytes; 0 means unlimited.
    pub limit: u64,
    /// Whether the policy lets the group evict one of its keys.
    pub can_evict: bool,
    /// Whether the policy may evict any key.
    pub is_cache: bool,
    /// The bytes that count towards the limit, for each shard that is here or on its way. Empty without a limit.
    pub shards: Vec<(ShardId, u64)>,
    /// What the group knows of the others.
    pub neighbours: Option<Neighbours>,
}
