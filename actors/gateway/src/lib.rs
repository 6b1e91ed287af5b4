//! The gateway: the Redis protocol, RESP2 and RESP3, in front of the clerk.
//!
//! A [`Connection`] is pure: bytes and outcomes in, operations and bytes out. The actor owns the
//! sockets and the mailbox.
//!
//! ```text
//!   socket          Connection            clerk
//!      | -- bytes --> |                     |
//!      |              | -- Submission --> * |   one batch per turn, for all clients
//!      |              | <---- Outcome ---   |   in any order
//!      | <- replies - |                     |   in request order
//! ```
//!
//! # Invariants
//! GATEWAY-1. Replies are sent in request order, one per request unless it is suppressed. Held by
//!     `answers_keep_the_order_of_their_requests` and `client_reply_off_and_skip_suppress_replies`.
//! GATEWAY-2. A connection's commands keep their order, unless it has sent `QUORATE.ORDER OFF`. While it has a write in
//!     flight, its read follows the write through the log or is held back. A write is held back while a read is in
//!     flight outside the log. A message is published after all earlier requests have their outcomes. Operations are
//!     submitted in request order. Held by `pipelined_commands_get_the_same_replies_as_sequential_ones` and
//!     `publish_waits_for_the_preceding_write`.
//! GATEWAY-3. An error that makes client libraries retry (TRYAGAIN, CLUSTERDOWN) is returned only when the
//!     command was certainly not executed. Held by `each_clerk_outcome_maps_to_its_reply`.
//! GATEWAY-4. A connection's memory is bounded: one incomplete request, [`OUTSTANDING_MAX`] operations, and about
//!     [`OUTPUT_BYTES_MAX`] bytes of unread replies. A client that only writes may leave more unread, as long as the
//!     total of all clients is below 1 GiB. Requests that return values are also limited by the size of the latest such
//!     replies. These limits follow the node's memory. Held by
//!     `output_buffer_stays_bounded_for_a_client_that_only_sends`, `connection_at_its_in_flight_limit_stops_reading`,
//!     `connection_stops_reading_when_its_output_buffer_is_full` and
//!     `pipeline_limits_in_flight_requests_with_long_replies`.
//! GATEWAY-5. Bad input affects only its own connection. Held by `node_survives_garbage_on_every_port`.
//! GATEWAY-6. The map names a node for each of the 16384 hash slots, whichever nodes are known, alive or members. No
//!     client is redirected to the node that it asked, or to a guessed leader. Held by `slots::of` and
//!     `slot_map_always_covers_all_slots`.
//! GATEWAY-7. An unauthenticated client is limited in time and request size, and never keeps a new client out. Held by
//!     `unauthenticated_clients_do_not_keep_connection_slots` and
//!     `unauthenticated_requests_have_the_size_limits_of_redis`.
//! GATEWAY-8. Once a change of users is acknowledged, each gateway has it, or queries the store before it serves again.
//!     A gateway always answers commands about its node, since an operator needs them to repair a cluster. Held by
//!     `node_that_missed_a_revocation_learns_it_from_the_healthy_group` and
//!     `node_refuses_commands_if_no_group_tells_the_users`.
//! GATEWAY-9. The check of users depends on no particular group or shard. It fails only after every reachable group was
//!     asked. Held by `healthy_group_serves_beside_a_dead_one`.
//! GATEWAY-10. A command that waits for admission is refused only if its lane has answered nothing for a whole
//!     deadline. Held by `missed_deadline_refuses_the_waiting_commands_of_its_lane_only_if_none_was_answered`.
//! GATEWAY-11. No library is made to send a pipeline again of which a write may take effect. A refusal in such a pipeline has the
//!     first word REFUSED, and a stopping node closes a connection between pipelines. Held by
//!     `refusal_asks_for_a_retry_only_if_its_pipeline_has_no_effect` and `stopping_node_ends_connections_between_pipelines`.
//!
//! # Deviations
//! These limits differ from Redis, and each has its own error: values are at most 16 MiB, keys at
//! most 64 KiB, and a request at most 64 MiB. CONFIG SET refuses most parameters. WAIT never
//! blocks, since an acknowledged write is already on a majority.
//!
//! - Any node serves any key, and one command may span hash slots. With `redirect = "always"`, the
//!   gateway returns MOVED for a command on one slot, as Redis Cluster does.
//! - One port accepts both TLS and plaintext connections. The first byte distinguishes them.
//! - It also accepts HTTP, for the debug endpoints. Like Redis, it never executes what follows an HTTP request line.
//! - READONLY only stops reads from being redirected. A replica's reads are still linearizable.
//! - The map names a node even for an unassigned slot, since clients treat a gap as an error.
//!   CLUSTER INFO reports such slots.
//! - SHARDS and MEMBERS are Quorate's own commands, for operators.

mod access_log;
mod actor;
mod admission;
mod attachments;
mod bottleneck;
mod channels;
mod client_memory;
pub mod cmd;
mod command_stats;
mod connection;
mod counters;
mod encrypted;
mod http;
mod identity;
mod limits;
mod load;
mod messages;
mod node;
mod order;
mod pipe;
mod replies;
mod scripts;
mod session;
mod settings;
mod slots;
mod slow_log;
mod socket;
mod socket_threads;
mod stream;
mod tally;
mod waiting;

pub use crate::{
    actor::{
        config::Wiring,
        gateway,
        listeners::{Ports, connect},
    },
    bottleneck::{Bottleneck, Crowd, LIMITS},
    limits::OPERATIONS_MAX,
    pipe::Pipe,
};
pub use access_log::AccessLogCall;
pub use actor::reports::ANSWER_KINDS;
pub use actor::{Config, Counts, Gateway, LONG_PIPELINES, Timer, Totals};
pub use channels::Channels;
pub use cmd::{
    ArchiveCall, Connections, GatewayCall, GroupMembers, Manage, MemberView, MembershipOutcome,
    Part, Pause, Selection, Tracking, TrackingMode, Transaction, WatchList,
};
pub use command_stats::CommandStats;
pub use connection::{Connection, Seq, Submission, Work};
pub use counters::{Counters, Errors, Rates};
pub use http::{HttpSink, HttpStream, KnownUsers};
pub use limits::{OUTPUT_BYTES_MAX, OUTSTANDING_MAX};
pub use load::{LOAD_INTERVAL, LoadInterval};
pub use messages::{
    ClusterStatus, ColdStats, ConnectionId, Feed, GroupSummary, Keys, KeyspaceStats, Message,
    Persistence,
};
pub use node::{
    AccessControl, ClientGauges, Member, NodeInfo, Program, Redirect, ReplicaSummary, Topology,
    Usage, UsersCopy,
};
pub use quorate_kvserver::Publication;
pub use quorate_redis::resp;
pub use replies::AnswerDecoder;
pub use scripts::Scripts;
pub use session::{Replies, Session};
pub use settings::Settings;
pub use slots::{Row, SlotMap, SlotRange};
pub use slow_log::SlowLogCall;
pub use socket::Socket;
pub use socket_threads::SocketThreads;
pub use tally::Tally;
