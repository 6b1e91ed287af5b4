//! The rsm's settings and wiring.

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_persistence::FilesMessage;
use quorate_protocol::{FeatureLevel, log::Request as ToEngine};
use quorate_runtime::Sender;
use quorate_snapshots::Message as ToSnapshots;

use super::stages::Stages;
use crate::{
    limits::Limits,
    messages::{Outbox, StateChanged},
};

/// The rsm's settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// The checkpoint directory.
    pub checkpoints: PathBuf,
    /// Approximate maximum size of the retained log (the labs' maxraftstate). A checkpoint is taken
    /// after half this many bytes. `u64::MAX` disables checkpoints.
    pub log_bytes_max: u64,
    /// Maximum size of a state stored inline in the manifest. A larger state is split into images.
    pub inline_bytes_max: u64,
    /// Approximate size of an image. Replicas with different values work together, but cannot reuse
    /// each other's images.
    pub image_bytes_max: u64,
    /// Whether every read goes through the log, as the labs describe it.
    pub reads_in_log: bool,
    /// Maximum number of batches in flight. Further commands queue for the next batch.
    pub batches_in_flight_max: usize,
    /// Maximum bytes of batches in flight. A few batches are always allowed, whatever their size.
    pub bytes_in_flight_max: usize,
    /// Maximum time that a command waits to be batched with others, while there is room for a
    /// batch.
    pub gather_for: Duration,
    /// Maximum number of commands per batch.
    pub batch_commands_max: usize,
    /// Maximum bytes per batch ([`weight`](crate::machine::Policy::weight)). A single
    /// command may exceed it.
    pub batch_bytes_max: usize,
    /// Maximum number of pending commands. Further commands are rejected.
    pub waiting_max: usize,
    /// Retry interval for batches, in case an engine actor has lost them.
    pub propose_again: Duration,
    /// The highest supported feature level. The replica stops if its group exceeds it.
    pub supports: FeatureLevel,
    /// Latency metrics.
    pub stages: Arc<Stages>,
}

impl Config {
    /// Creates a config with the default limits.
    pub fn new(checkpoints: PathBuf) -> Self {
        let limits = Limits::default();
        Config {
            checkpoints,
            log_bytes_max: 64 * 1024 * 1024,
            inline_bytes_max: 64 * 1024,
            image_bytes_max: 1024 * 1024,
            reads_in_log: limits.reads_in_log,
            batches_in_flight_max: limits.batches_in_flight_max,
            bytes_in_flight_max: limits.bytes_in_flight_max,
            gather_for: limits.gather_for,
            batch_commands_max: limits.batch_commands_max,
            batch_bytes_max: limits.batch_bytes_max,
            waiting_max: limits.waiting_max,
            propose_again: limits.propose_again,
            supports: limits.supports,
            stages: Arc::default(),
        }
    }

    /// The settings that the core needs.
    pub fn limits(&self) -> Limits {
        Limits {
            reads_in_log: self.reads_in_log,
            batches_in_flight_max: self.batches_in_flight_max,
            bytes_in_flight_max: self.bytes_in_flight_max,
            gather_for: self.gather_for,
            batch_commands_max: self.batch_commands_max,
            batch_bytes_max: self.batch_bytes_max,
            waiting_max: self.waiting_max,
            propose_again: self.propose_again,
            supports: self.supports,
        }
    }
}

/// The actors that the rsm sends to. `O` is the type of the machine's messages for other groups.
pub struct Wiring<O> {
    /// The engine actor that accepts proposals.
    pub proposals: Sender<ToEngine>,
    /// The engine actor that delivers chosen entries.
    pub log: Sender<ToEngine>,
    /// The node's files actor.
    pub files: Sender<FilesMessage>,
    /// The snapshot transfer of its group and node.
    pub snapshots: Sender<ToSnapshots>,
    /// Notified when the machine ([`changes`](crate::machine::Signals::changes)) or the leader changes.
    pub watcher: Option<Sender<StateChanged>>,
    /// Gets the machine's messages for other groups.
    pub outbox: Option<Sender<Outbox<O>>>,
}

// A derived `Clone` would require it of `O`.
impl<O> Clone for Wiring<O> {
    fn clone(&self) -> Self {
        Wiring {
            proposals: self.proposals.clone(),
            log: self.log.clone(),
            files: self.files.clone(),
            snapshots: self.snapshots.clone(),
            watcher: self.watcher.clone(),
            outbox: self.outbox.clone(),
        }
    }
}

/// Creates a state machine in its initial state.
pub type Empty<M> = Arc<dyn Fn() -> M + Send + Sync>;
