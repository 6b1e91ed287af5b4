//! The configuration of a world.

use std::time::Duration;

use quorate_migrator::CHUNK_BYTES;
use quorate_node::config::Engine;
use quorate_persistence::STEP_BYTES;
use quorate_snapshots::PART_BYTES;

use crate::layout::{Growth, Sharding};

/// The configuration of a world.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Number of servers: n1, n2, ...
    pub servers: u32,
    /// The consensus engine.
    pub engine: Engine,
    /// Whether lines of the trace are kept.
    pub keep_trace: bool,
    /// Whether to hash the trace, so that runs can be compared.
    pub hash_trace: bool,
    /// Bytes of log after which a checkpoint is made.
    pub log_bytes_max: u64,
    /// Whether every read goes through the log.
    pub reads_in_log: bool,
    /// Whether actors use the short timeouts for the labs' lossy networks instead of those for TCP.
    pub expects_loss: bool,
    /// The maximum duration of a sync.
    pub sync_delay_max: Duration,
    /// Whether a crash tears physical sectors of 4 KiB, and the journals are aligned to them. Those are too large for the labs' bounds.
    pub has_large_sectors: bool,
    /// Bytes of a file to write or read in one step.
    pub step_bytes: u64,
    /// Bytes of a checkpoint per message.
    pub part_bytes: usize,
    /// The state size in bytes from which checkpoints are split into images.
    pub inline_bytes_max: u64,
    /// The approximate size of one image in bytes.
    pub image_bytes_max: u64,
    /// Approximate size of a chunk of a moving shard, in bytes.
    pub piece_bytes: u32,
    /// The sharding of the store, if any.
    pub sharding: Option<Sharding>,
    /// Set if the store is sharded while it runs.
    pub growth: Option<Growth>,
}

impl Options {
    /// Default options with the given number of servers.
    pub fn servers(servers: u32) -> Self {
        Options {
            servers,
            engine: Engine::Paxos,
            keep_trace: false,
            hash_trace: false,
            log_bytes_max: 64 * 1024,
            reads_in_log: false,
            expects_loss: true,
            sync_delay_max: Duration::from_millis(2),
            has_large_sectors: false,
            step_bytes: STEP_BYTES,
            part_bytes: PART_BYTES,
            // The states here are small.
            inline_bytes_max: 1024,
            image_bytes_max: 512,
            piece_bytes: CHUNK_BYTES,
            sharding: None,
            growth: None,
        }
    }

    /// Default options for a sharded store.
    pub fn sharded(sharding: Sharding) -> Self {
        Options { sharding: Some(sharding), ..Options::servers(sharding.servers()) }
    }
}
