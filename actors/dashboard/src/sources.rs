//! The endpoints' data sources and request limits.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, mpsc},
    time::Duration,
};

use quorate_cluster::{ClusterHandle, Faults};
use quorate_persistence::{FullDiskSwitch, JournalSubscribers};
use quorate_protocol::GroupId;
use quorate_runtime::{Node, Sender};
use serde::{Deserialize, Serialize};

use crate::{
    backup::BackupOf,
    inspect::{exchange::Exchange, views::LogWindow},
    messages::NodeView,
    metrics::Measured,
    status::NodeStatus,
};

/// Timeout for the rsm's status reply.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the monitor's reply. The monitor itself waits for other nodes.
pub const LOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for receiving a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum length of a path and its query.
pub const TARGET_BYTES_MAX: usize = 2 * 1024;

/// Maximum total size of the headers.
pub const HEADERS_BYTES_MAX: usize = 16 * 1024;

/// Maximum size of a body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;

/// Reads the end of one group's log, or of all, from the engines.
pub type ReadLogs = Arc<dyn Fn(Option<GroupId>) -> Logs + Send + Sync>;

type Logs = Pin<Box<dyn Future<Output = BTreeMap<GroupId, LogWindow>>>>;

/// A request to kill a node's process and restart it later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kill {
    /// How long it stays down.
    pub down: Duration,
    /// Whether it comes back with an empty data directory.
    pub wipes: bool,
}

/// The data sources of the endpoints.
#[derive(Clone)]
pub struct Sources {
    /// The node, with its actors.
    pub node: Node,
    /// Its links to other nodes, if it has any.
    pub cluster: Option<ClusterHandle>,
    /// Receives what the debug endpoints of other nodes send over these links.
    pub exchange: Arc<Exchange>,
    /// The address that the node serves clients at.
    pub clients: SocketAddr,
    /// The time of day in microseconds, which orders the traces of several nodes.
    pub wall_us: fn() -> u64,
    /// Reads the replicas' logs.
    pub logs: ReadLogs,
    /// Ends the process and starts it again, if the program can do that.
    pub kill: Option<mpsc::Sender<Kill>>,
    /// The journal's counters.
    pub journal: JournalSubscribers,
    /// Request and host metrics.
    pub measured: Measured,
    /// Requests the replicas' status. A dropped request counts as lost.
    pub ask_status: Sender<Sender<NodeStatus>>,
    /// Requests the state of all nodes. A dropped request counts as lost.
    pub look: Sender<Sender<Vec<NodeView>>>,
    /// Requests the placement and the running moves as JSON. The reply is `null` unless the store
    /// places its groups automatically.
    pub placement: Sender<Sender<serde_json::Value>>,
    /// Pauses or resumes the moves. The reply says whether that was done.
    pub pause: Sender<(bool, Sender<bool>)>,
    /// Makes every replica take a checkpoint.
    pub take_checkpoint: Sender<()>,
    /// The data source for backups.
    pub backup: BackupOf,
    /// The initial faults, as passed to the cluster actor.
    pub faults: Faults,
    /// Simulates a full disk.
    pub full_disk: FullDiskSwitch,
    /// Whether actors may be crashed and faults set from here.
    pub faults_allowed: bool,
    /// The version of the program.
    pub version: String,
    /// Accepted host names, besides `localhost`.
    pub names: Vec<String>,
    /// The token that remote requests must present, if any.
    pub token: Option<String>,
    /// The node's zone.
    pub zone: Option<String>,
    /// Opens the debug port to the node's own user.
    pub local_token: Option<crate::LocalToken>,
    /// Whether the node keeps values on disk.
    pub values_on_disk: bool,
    /// Describes the store's archive.
    pub archive: Option<Arc<dyn Fn() -> quorate_archive::Status + Send + Sync>>,
    /// Reads or replaces the files of the node's CA.
    pub authority: Option<crate::authority::ChangeAuthority>,
}
