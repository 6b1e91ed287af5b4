//! A node's HTTP interface: debug endpoints, metrics, and a status page for the whole cluster.
//!
//! ```text
//!   GET  /                                   the live page
//!   GET  /debug/v1/{nodes,mailboxes,groups}  links, mailboxes and logs of all nodes
//!   GET  /debug/v1/trace                     the steps of all actors, as server-sent events
//!   GET  /debug/v1/may-stop?node=            200 if every key stays writable without that node
//!   GET  /debug/v1/health                    what each group can do, and which nodes and zones may stop
//!   POST /debug/v1/faults/{fault}            strike any node             (only with faults on)
//!   GET  /debug/cluster                      the state of all nodes, as their monitors report it
//!   GET  /debug/actors                       all actors
//!   GET  /debug/actors/{name}                one actor: n1/g1/acceptor, n1/gateway
//!   GET  /debug/actors/{name}/mailbox        its handled and queued messages
//!   POST /debug/actors/{name}/crash?mode=    now | before | after        (only with faults on)
//!   GET  /debug/status                       replica status
//!   GET  /debug/faults                       the faults set on this node's links
//!   POST /debug/checkpoint                   take a checkpoint; GET: the index of the last one
//!   GET  /debug/backup?group=&cut=&node=     a point-in-time backup of a group, from any node
//!   POST /debug/faults                       set link faults             (only with faults on)
//!   GET  /debug/disk                         whether a full disk is simulated
//!   POST /debug/disk?full=true               simulate it; false: stop    (only with faults on)
//!   GET  /metrics                            OpenMetrics or classic Prometheus text, chosen by Accept
//!   GET  /healthz                            200 while the process runs
//!   GET  /readyz                             200 when it can serve, 503 and the reason otherwise
//! ```
//!
//! Slashes in an actor name may be literal or escaped as `%2F`. Responses are JSON. Errors are
//! `{"error": ".."}` and say what to do next. HEAD works wherever GET does. Input that does not
//! form a request gets a bare 400, 408 or 431, and the connection closes.
//!
//! # When a node is ready
//! `/readyz` returns 200 when the rsm responds, has recovered its state, is connected to a majority
//! of every group that has keys, and either knows a leader or has no pending request. Without the last
//! clause a Paxos group would never be ready before its first command: an idle group holds no election.
//! No actor may be stuck either, except those of the disk.
//!
//! # What always holds
//! DASHBOARD-1. A GET has no side effects. It reads counters, asks for a status, or inspects a core, which takes no
//!     step. An idle group stays idle, on the network and on disk. A backup is an ordinary read: it requests one read
//!     barrier. Held by `read_only_endpoints_send_actors_only_status_queries` and
//!     `checkpoint_endpoint_triggers_a_checkpoint_only_on_post`.
//! DASHBOARD-2. At most one `AskStatus` and one `Look` are in flight, however many requests arrive. A stuck rsm has one
//!     query in its mailbox, not one per scrape. No request waits longer than [`STATUS_TIMEOUT`] and [`LOOK_TIMEOUT`].
//!     Held by `stuck_rsm_yields_503_and_is_queried_only_once`.
//! DASHBOARD-3. Fault injection requires [`Sources::faults_allowed`]. A cross-origin page in the operator's browser can
//!     never inject faults. Held by `fault_injection_is_forbidden_unless_enabled` and
//!     `crash_endpoint_restarts_the_actor_and_counts_the_restart`.
//! DASHBOARD-4. Requests are bounded in size, time and number ([`CONNECTIONS_MAX`]). A backup lasts as long as its
//!     client keeps reading. It is dropped after [`BACKUP_STALL`] without a read, and at most [`BACKUPS_MAX`] run at
//!     once. Held by `concurrent_backups_are_limited_and_end_with_their_connections`,
//!     `server_survives_malformed_http_requests`, `incomplete_request_times_out_with_408` and
//!     `stalled_backup_is_released_and_its_stream_ends_with_an_error`.
//! DASHBOARD-5. HTTP never runs on an actor's thread, so a stuck actor can be inspected. Held by
//!     `mailbox_of_a_stuck_actor_can_be_inspected`.
//! DASHBOARD-6. A request with a foreign host name reaches only the monitoring routes. So a web page whose name
//!     resolves to this node reads nothing. Held by
//!     `request_with_a_foreign_host_header_cannot_inspect_or_crash_actors`.
//! DASHBOARD-7. If a token is set ([`Sources::token`]), a remote request without it learns only whether the node is
//!     serving. A request that shows the marks of a proxy counts as remote. Held by
//!     `remote_clients_without_the_token_reach_only_health_checks` and
//!     `a_request_through_a_local_proxy_needs_the_token`.
//! DASHBOARD-8. Monitors contact each other only to answer a query, and do not keep asking an unresponsive node. The
//!     same holds for the queries of `/debug/v1`. Held by
//!     `monitor_polls_peers_only_on_request`, `unresponsive_peer_delays_no_reply_and_is_polled_less_often` and
//!     `monitor_lists_unreachable_peers_without_polling_them`.
//! DASHBOARD-9. No actor waits for a reader of the trace. A stream has a bounded rate, and tells its reader how many
//!     events it has left out. Nothing is recorded while nobody reads. Held by
//!     `slow_trace_reader_gets_a_count_of_dropped_events`.
//! DASHBOARD-10. On the client port, a request other than a health check needs a login. It may do only what its user
//!     could do by commands, and its connection ends when that user is removed. Held by
//!     `each_route_needs_the_right_of_a_similar_command` and `tools_have_the_rights_of_their_user`.
//! DASHBOARD-11. On the debug port, a request without a token may do only what its user could do by commands, or the default
//!     user if that has no password. Health checks and metrics need no login. A node that has missed the password shows
//!     no data and harms no other node. A trace ends when its user loses the right to it. Held by
//!     `debug_port_needs_a_login_once_the_store_has_a_password`, `node_that_has_missed_the_password_opens_no_door` and
//!     `trace_ends_when_the_store_gets_a_password`.
//!
//! # Deviations
//! - Only the monitor is an actor of the runtime. actix-web has its own threads, and sends to
//!   actors from outside. It reads counters in shared memory; see `runtime`.
//! - The debug port is not encrypted. Listen on loopback or on a private network.
//! - `GET /debug/faults` shows the faults set at startup or over HTTP. It omits faults set directly
//!   through the cluster's handle.

mod access;
mod answer;
mod asker;
mod authority;
mod backup;
mod client_port;
mod debug_port;
mod endpoints;
mod health;
mod inspect;
mod messages;
mod metrics;
mod monitor;
mod page;
mod readiness;
mod replay;
mod routes;
mod server;
mod sources;
mod state;
mod status;

pub use crate::{
    authority::{AuthorityChange, AuthorityFiles, ChangeAuthority},
    health::{Report, Reports},
};
pub use backup::{AskCapture, BACKUP_STALL, BACKUPS_MAX, BackupOf, Captured};
pub use client_port::{ClientPort, LatestUsers};
pub use debug_port::LocalToken;
pub use health::{Ability, GroupHealth, Health, NodeHealth, Verdict};
pub use inspect::{
    ActorMailbox, Answers, Exchange, KindTimes, LinkState, LinkView, Located, LogWindow, Mailboxes,
    NodeAnswer, NodeState, RATE_MAX, RecentMessage, ReplicaView, Replicas, STREAMS_MAX,
    STUCK_AFTER, SlotState, SlotView, Step, StuckActor,
};
pub use messages::{Figures, GroupFigures, History, Message, NodeView};
pub use metrics::{Host, Measured};
pub use monitor::{Late, Monitor, MonitorConfig, NodeLink};
pub use replay::serve_replay;
pub use server::{CONNECTIONS_MAX, Handle, KEEP_ALIVE, REQUEST_TIMEOUT, spawn_thread};
pub use sources::{
    BODY_BYTES_MAX, BODY_TIMEOUT, HEADERS_BYTES_MAX, Kill, LOOK_TIMEOUT, ReadLogs, STATUS_TIMEOUT,
    Sources, TARGET_BYTES_MAX,
};
pub use status::{GroupStatus, Members, MovingShard, NodeStatus, Shards};
