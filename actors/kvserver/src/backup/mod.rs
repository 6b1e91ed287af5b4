//! Backups: what a store holds, key by key, with the versions; nothing of sessions, logs or members.
//!
//! A node streams what one group holds ([`Capture::stream`]); `quorate backup` puts the streams of all groups into one
//! file of the same form ([`mod@format`]), each shard from one group ([`plan`]).
//!
//! ```text
//! backup   "QRBK" | format u32 | crc of both u32 | heading | pairs ... | end
//! block    kind u8 (1 heading, 2 pairs, 3 end) | length u32 | crc u32 | that many bytes
//! heading  rmp-serde, with names: which cluster, which groups, as of which index ([`Heading`])
//! pairs    group u32 | one or more: key length u32 | value length u32 | version u64 | key | value
//! full pairs (kind 4, from format 2 on)   the same with flags before the key: u8 | [deadline u64]
//! end      keys u64 | bytes of keys and values u64 | pairs blocks u64 | sum u32
//! ```
//! All numbers are little-endian. The checksum of a block covers its place in the order of blocks, its
//! kind, its length and its bytes; the sum at the end covers the checksums of all blocks. So a file
//! that was cut, altered or put together of two is refused, and nothing may follow the end. A reader
//! keeps one block in memory at a time.

mod capture;
pub mod format;
pub mod plan;

pub use capture::{Capture, Stream};
pub use format::{BACKUP_FORMAT, BackupError, Block, Decoder, Encoder, End};

use bytes::Bytes;
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

/// What a backup says of itself before its pairs. Fields may be added; a reader leaves alone what it does
/// not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heading {
    /// The cluster that it was made of.
    pub cluster_id: String,
    /// Its engine: "paxos" or "raft".
    pub engine: String,
    /// The version of the program that has written it.
    pub program: String,
    /// When it began, in milliseconds since 1970 by the writer's clock.
    pub taken_ms: u64,
    /// Whether it was made of the directory of one survivor, and not of a running group: some of it may
    /// never have been acknowledged, and some that was may be missing.
    #[serde(default)]
    pub recovered: bool,
    /// How many shards there are; 0 where the store is not divided.
    pub shards: u16,
    /// Which group each shard belongs to; 0: none. Empty where the store is not divided.
    #[serde(default)]
    pub owners: Vec<u32>,
    /// The groups, each as of its own place in its own log.
    pub groups: Vec<Point>,
    /// The texts of the libraries that clients have loaded (FUNCTION LOAD).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub libraries: Vec<Bytes>,
}

/// What is known of one group of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// Which group.
    pub group: u32,
    /// The place in its log: what was applied through it is in the backup, and nothing else.
    pub index: u64,
    /// The configuration of the shards that it had taken over there; 0 where the store is not divided.
    pub configuration: u64,
    /// How many keys it held, of all its shards.
    pub keys: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// The shards that were there or on their way. Of a whole backup: those that were taken from it.
    #[serde(default)]
    pub held: Vec<Held>,
}

/// A shard, as a group has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Which one.
    pub shard: ShardId,
    /// In which way.
    pub state: HeldAs,
    /// The configuration by which it is served, goes, or comes.
    pub number: u64,
}

/// In which way a group has a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeldAs {
    /// It is served there.
    Served,
    /// It is to go, and is served there until it is asked for.
    Leaving,
    /// It is served there no more, whole, and does not change.
    GivenUp,
    /// It is to come: what is there is a part of it.
    Awaited,
}

impl HeldAs {
    /// Whether all of the shard is there.
    pub fn is_whole(self) -> bool {
        self != HeldAs::Awaited
    }
}
