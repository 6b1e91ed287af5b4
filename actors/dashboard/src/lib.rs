//! The debug endpoints and the metrics of one node, over HTTP; a page that shows how the whole cluster is.
//!
//! ```text
//!   GET  /                                   a page: the service, the nodes, and the actors of this one, live
//!   GET  /debug/cluster                      how all nodes are, as the monitor of each tells
//!   GET  /debug/actors                       all actors
//!   GET  /debug/actors/{name}                one of them: n1/g1/acceptor, n1/gateway
//!   GET  /debug/actors/{name}/mailbox        what it has handled, what waits
//!   POST /debug/actors/{name}/crash?mode=    now | before | after        (only with faults on)
//!   GET  /debug/status                       where the replica stands
//!   GET  /debug/faults                       the faults set on its links
//!   POST /debug/checkpoint                   make one now; GET: where the last one stands
//!   GET  /debug/backup?group=                all that a group holds, at one moment, as a backup
//!   POST /debug/faults                       set them                    (only with faults on)
//!   GET  /debug/disk                         whether the disk is to seem full
//!   POST /debug/disk?full=true               have it so; false: no more  (only with faults on)
//!   GET  /metrics                            OpenMetrics text, or Prometheus' older one, by Accept
//!   GET  /healthz                            200 as long as the process lives
//!   GET  /readyz                             200 when it can serve, 503 and the reason otherwise
//! ```
//!
//! In a path, the slashes of a name may stand as they are or as `%2F`. Answers are JSON, errors
//! are `{"error": ".."}` with what to do next; HEAD works wherever GET does. Only what never
//! becomes a request is answered without words: 400, 408 or 431, and the connection ends.
//!
//! # When a node is ready
//! `/readyz` says 200 when the rsm answers, has recovered its state, is linked with a majority of its group, and either
//! knows a leader or has no waiting request. Without the last clause a Paxos group would never be ready before its
//! first command: an idle group holds no election.
//!
//! # What always holds
//! DASHBOARD-1. Looking changes nothing: a GET reads counters, and sends no message but two, `AskStatus` to
//!     the rsm and `Look` to the [`Monitor`]. An idle group stays idle, on the network and on the disk. A backup is
//!     a read like any other: it asks for one read barrier.
//! DASHBOARD-2. At most one `AskStatus` and one `Look` are under way, however many ask: a stuck rsm finds one question
//!     in its mailbox, not one per scrape. No request waits longer than [`STATUS_TIMEOUT`] and [`LOOK_TIMEOUT`].
//! DASHBOARD-3. Nothing can be broken from here unless [`Sources::faults_allowed`] says so, nor by a page of
//!     another site in the operator's browser.
//! DASHBOARD-4. Every request is bounded in size and time, and so is their number ([`CONNECTIONS_MAX`]). A backup lasts
//!     as long as its reader reads. It is dropped after [`BACKUP_STALL`] without a read, and at most [`BACKUPS_MAX`]
//!     are under way.
//! DASHBOARD-5. HTTP never runs on the thread of an actor, so a stuck actor can be looked at.
//! DASHBOARD-6. A request with a foreign host name reaches only the monitoring routes. So a web page whose name
//!     resolves to this node reads nothing.
//! DASHBOARD-7. If a token is set ([`Sources::token`]), a request from another machine without it learns only whether
//!     the node serves.
//! DASHBOARD-8. Monitors ask each other only to answer a query, and do not keep asking a silent node. They never ask an
//!     older version that has no monitor.
//!
//! # Deviations
//! - Only the monitor is an actor of the runtime. actix-web has its own threads, and sends to actors from outside. It
//!   reads counters in shared memory; see `runtime`.
//! - Nothing is encrypted. The address belongs on loopback, or into a network of its own.
//! - `GET /debug/faults` shows what was set at the start or from here; what is set behind its back,
//!   through the cluster's handle, does not show.

mod access;
mod answer;
mod asker;
mod backup;
mod messages;
mod metrics;
mod monitor;
mod page;
mod routes;
mod server;
mod sources;
mod status;

pub use backup::{AskCapture, BACKUP_STALL, BACKUPS_MAX, BackupOf, Captured};
pub use messages::{Figures, GroupFigures, History, Message, NodeView};
pub use metrics::{Host, Measured};
pub use monitor::{Late, Monitor, MonitorConfig, NodeLink};
pub use server::{CONNECTIONS_MAX, Handle, KEEP_ALIVE, REQUEST_TIMEOUT, serve, spawn_thread};
pub use sources::{
    BODY_BYTES_MAX, BODY_TIMEOUT, HEADERS_BYTES_MAX, LOOK_TIMEOUT, STATUS_TIMEOUT, Sources,
    TARGET_BYTES_MAX,
};
pub use status::{GroupStatus, Members, MovingShard, NodeStatus, Shards};
