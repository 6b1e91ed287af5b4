//! What an rsm is given when it is made.

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_persistence::FilesMessage;
use quorate_protocol::{FeatureLevel, log::Request as ToEngine};
use quorate_runtime::Sender;
use quorate_snapshots::Message as ToSnapshots;

use crate::{messages::Stirred, stages::Stages};

/// What an rsm is told once.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory where the checkpoints lie.
    pub checkpoints: PathBuf,
    /// Bytes of log that are kept, about (the labs' maxraftstate): a checkpoint is made after half
    /// as many. `u64::MAX`: there never is one.
    pub log_bytes_max: u64,
    /// A state of so many bytes stands in the manifest of its checkpoint; one of more is cut into images.
    pub inline_bytes_max: u64,
    /// Bytes of an image, about. Replicas that differ in this go on, but cannot share what they fetch.
    pub image_bytes_max: u64,
    /// Whether every read goes through the log, as the labs describe it.
    pub reads_in_log: bool,
    /// Batches under way at one time; what arrives meanwhile forms the next one.
    pub batches_in_flight_max: usize,
    /// ... and bytes of them, unless they are few.
    pub bytes_in_flight_max: usize,
    /// How long a command waits at most for others to go with it, while there is room for a batch.
    pub gather_for: Duration,
    /// Commands in one batch.
    pub batch_commands_max: usize,
    /// Bytes of one batch ([`StateMachine::weight`](crate::StateMachine::weight)), if it has more than one command.
    pub batch_bytes_max: usize,
    /// Commands that may wait here; beyond, they are refused.
    pub waiting_max: usize,
    /// How long before a batch is proposed again: an engine's actor may have forgotten it.
    pub propose_again: Duration,
    /// The highest feature level that is supported here: a replica of a group above it stops.
    pub supports: FeatureLevel,
    /// Where it counts how long everything takes.
    pub stages: Arc<Stages>,
}

impl Config {
    /// The usual bounds.
    pub fn new(checkpoints: PathBuf) -> Self {
        Config {
            checkpoints,
            log_bytes_max: 64 * 1024 * 1024,
            inline_bytes_max: 64 * 1024,
            image_bytes_max: 1024 * 1024,
            reads_in_log: false,
            batches_in_flight_max: 64,
            bytes_in_flight_max: 4 * 1024 * 1024,
            gather_for: Duration::from_millis(5),
            batch_commands_max: 2048,
            batch_bytes_max: 1024 * 1024,
            waiting_max: 64 * 1024,
            propose_again: Duration::from_secs(1),
            supports: FeatureLevel::NEWEST,
            stages: Arc::default(),
        }
    }
}

/// The actors that the rsm sends to.
#[derive(Clone)]
pub struct Wiring {
    /// The engine's part that proposes.
    pub proposals: Sender<ToEngine>,
    /// The engine's part that hands over what is chosen.
    pub log: Sender<ToEngine>,
    /// The files of its node.
    pub files: Sender<FilesMessage>,
    /// The snapshot transfer of its group and node.
    pub snapshots: Sender<ToSnapshots>,
    /// Notified when the machine ([`StateMachine::stirred`](crate::StateMachine::stirred)) or the leader changes.
    pub watcher: Option<Sender<Stirred>>,
}

/// Makes a machine to which nothing has been applied.
pub type Empty<M> = Arc<dyn Fn() -> M + Send + Sync>;
