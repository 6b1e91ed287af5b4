//! Backups of a store's keys, versions, functions, users and settings. They exclude sessions, logs and membership.
//!
//! A node streams one group's data ([`Capture::stream`]). `quorate backup` merges the streams of
//! all groups into one file of the same format ([`mod@format`]), taking each shard from one group
//! ([`plan`]).
//!
//! ```text
//! backup   "QRBK" | format u32 | crc of both u32 | heading | pairs ... | end
//! block    kind u8 (1 heading, 2 pairs, 3 end) | length u32 | crc u32 | that many bytes
//! heading  rmp-serde, with names: which cluster, which groups, as of which index ([`Heading`])
//! pairs    group u32 | one or more: key length u32 | value length u32 | version u64 | key | value
//! full pairs (kind 4, from format 2 on)   the same with flags before the key: u8 | [database u8] | [deadline u64]
//! end      keys u64 | bytes of keys and values u64 | pairs blocks u64 | sum u32
//! ```
//! All numbers are little-endian. A block's checksum covers its index, kind, length and payload.
//! The final checksum covers all block checksums. The reader thus rejects a truncated, modified or
//! spliced file, and any trailing data. It keeps one block in memory at a time.

mod capture;
pub mod format;
pub mod plan;
mod rescue;

pub use capture::{Capture, Stream};
pub use format::{BACKUP_FORMAT, BackupError, Block, Decoder, Encoder, End};
pub use rescue::Rescue;

use std::sync::Arc;

use bytes::Bytes;
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use crate::{MemoryLimit, users::Users};

/// The users and settings of a store. They are further fields of the heading, which older versions ignore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// The users, with the hashes of their passwords.
    pub users: Arc<Users>,
    /// `maxmemory` and its policy.
    pub limit: MemoryLimit,
}

/// The metadata at the start of a backup. Readers ignore unknown fields, so new ones may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heading {
    /// The source cluster.
    pub cluster_id: String,
    /// Its engine: "paxos" or "raft".
    pub engine: String,
    /// The version of the program that wrote the backup.
    pub program: String,
    /// Unix milliseconds just after the capture, by the writer's clock. TTLs are relative to this
    /// time.
    pub taken_ms: u64,
    /// Whether the source was one survivor's data directory instead of a running group. Such a
    /// backup may contain unacknowledged writes and miss acknowledged ones.
    #[serde(default)]
    pub recovered: bool,
    /// Number of shards; 0 if the store is unsharded.
    pub shards: u16,
    /// The owning group of each shard; 0 means unassigned. Empty if the store is unsharded.
    #[serde(default)]
    pub owners: Vec<u32>,
    /// The groups, each captured at its own log index.
    pub groups: Vec<Point>,
    /// Source code of the loaded function libraries (FUNCTION LOAD).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub libraries: Vec<Bytes>,
}

impl Heading {
    /// Whether its groups serve keys. Any other group may have outdated settings.
    fn serves(&self) -> bool {
        let serves = |held: &Held| matches!(held.state, HeldAs::Served | HeldAs::Leaving);
        self.groups
            .iter()
            .any(|point| point.held.iter().any(serves) || self.shards == 0 && point.keys > 0)
    }
}

/// Metadata of one group in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The group id.
    pub group: u32,
    /// The last log index included in the backup.
    pub index: u64,
    /// The group's shard configuration at that index; 0 if the store is unsharded.
    pub configuration: u64,
    /// How many keys it held, of all its shards.
    pub keys: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// The shards that the group stored or awaited. A merged backup lists only the shards taken
    /// from this group.
    #[serde(default)]
    pub held: Vec<Held>,
}

/// The status of a shard in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The shard id.
    pub shard: ShardId,
    /// The migration state.
    pub state: HeldAs,
    /// The configuration under which the group serves, sends or receives the shard.
    pub number: u64,
}

/// The migration state of a shard in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeldAs {
    /// The group serves the shard.
    Served,
    /// The shard is outgoing. The group serves it until the new owner requests it.
    Leaving,
    /// The group no longer serves the shard. Its copy is complete and frozen.
    GivenUp,
    /// The shard is incoming and still incomplete.
    Awaited,
}

impl HeldAs {
    /// Whether the group has a complete copy.
    pub fn is_whole(self) -> bool {
        self != HeldAs::Awaited
    }
}
