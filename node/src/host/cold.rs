//! How a node with `values_on_disk` divides its memory, and how a tool does that replays a store.

use std::{env, sync::Arc};

use quorate_persistence::Scratch;
use quorate_protocol::cold::Pager;

use crate::{
    config::NodeConfig,
    host::usage::{memory, memory_bytes},
};

/// Keys and cached values get this part. The rest is for logs, clients, and the system's cache of the files.
const DATA_PART: u64 = 2;
/// The groups' logs get this part. With the values that await a checkpoint, they take up to about five times as much.
const LOG_PART: u64 = 20;
/// With less than this part free, writes wait for checkpoints.
const FREE_PART_MIN: u64 = 8;
/// A large machine needs no more than this.
const FREE_BYTES_ENOUGH: u64 = 1 << 30;
/// The memory of a system that does not tell.
const ASSUMED_BYTES: u64 = 1 << 30;

/// Each group of a replay keeps this part in large collections, and as much in other values.
const REPLAY_PART: u64 = 32;
const REPLAY_BYTES_MAX: u64 = 32 << 20;

/// Returns a pager for a replay outside a node. Its file is in `TMPDIR`, or else in `/var/tmp`, since `/tmp` may be memory.
pub fn scratch() -> Arc<dyn Pager> {
    let dir = env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    Arc::new(Scratch::new(
        dir.into(),
        REPLAY_BYTES_MAX.min(or_assumed(memory_bytes(None)) / REPLAY_PART),
    ))
}

/// Whether the machine or a control group has little memory left.
pub(crate) fn is_under_pressure() -> bool {
    memory("self").iter().any(|room| room.left < FREE_BYTES_ENOUGH.min(room.all / FREE_PART_MIN))
}

fn or_assumed(memory_bytes: u64) -> u64 {
    if memory_bytes > 0 { memory_bytes } else { ASSUMED_BYTES }
}

/// The bytes for keys and values, and those that the groups' logs share, if the node keeps values on disk.
pub(crate) fn budget(config: &NodeConfig) -> Option<(u64, u64)> {
    let bytes = config.values_on_disk.then(|| or_assumed(memory_bytes(config.memory_bytes)))?;
    Some((bytes / DATA_PART, bytes / LOG_PART))
}
