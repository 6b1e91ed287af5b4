//! The gateway: the Redis protocol, RESP2 and RESP3, in front of the clerk.
//!
//! A [`Connection`] is pure: bytes and outcomes in, operations and bytes out. The actor owns the
//! sockets and the mailbox.
//!
//! ```text
//!   socket          Connection            clerk
//!      | -- bytes --> |                     |
//!      |              | -- Submission --> * |   all that one read holds, together
//!      |              | <---- Outcome ---   |   in any order
//!      | <- answers - |                     |   in the order of the requests
//! ```
//!
//! # Invariants
//! GATEWAY-1. Answers leave in the order of their requests, one for each that is not silenced.
//! GATEWAY-2. A pipeline sees its own effects: while a write of a key is under way on the same connection, a read of
//!     it goes through the log behind that, or is not handed over yet; nor is a write while a read is that does
//!     not. Operations are handed over in the order of their requests.
//! GATEWAY-3. An error that makes client libraries send a command again (TRYAGAIN, CLUSTERDOWN, LOADING)
//!     is given only when the command was certainly not executed.
//! GATEWAY-4. A connection's memory is bounded: one incomplete request, [`OUTSTANDING_MAX`] operations, and about
//!     [`OUTPUT_BYTES_MAX`] bytes of answers that the client does not read. A client that only writes may leave more,
//!     as long as all clients together leave less than 1 GiB.
//! GATEWAY-5. No input harms anything but its own connection.
//! GATEWAY-6. The map names a node for each of the 16384 hash slots, whichever nodes are known, alive or members. No
//!     client is redirected to the node that it asked, or to one that may not lead.
//! GATEWAY-7. A client that has yet to log in is bounded in time and request size, and never keeps a new client out.
//! GATEWAY-8. When a change of users is acknowledged, each gateway knows it, or asks the store before it serves again.
//!     A gateway always answers commands about its node, since an operator needs them to repair a cluster.
//!
//! # Deviations
//! From Redis, and each answered by name: values are at most 16 MiB, keys at most 64 KiB, a request at most
//! 64 MiB; CONFIG SET of most parameters is refused.
//! WAIT never waits, since an acknowledged write is on a majority already.
//!
//! - Any node answers any key, and keys of several hash slots in one command, unless the configuration
//!   says `redirect = "always"`: then MOVED and CROSSSLOT are given as Redis Cluster gives them. The keys
//!   of one command (MGET, MSET, DEL, UNLINK, EXISTS) are then each atomic by itself: those of several
//!   shards are read and written at several moments, and an error may come after some have been written.
//! - One port takes encrypted connections and others. The first byte tells which one it is.
//! - READONLY costs no freshness: a replica's reads are linearizable. It only ends their being redirected.
//! - The map names a node even for an unassigned slot, since clients take a gap for an error. CLUSTER INFO reports such
//!   slots.
//! - SHARDS and MEMBERS are Quorate's own commands, for operators.

mod access_log;
mod actor;
mod channels;
pub mod cmd;
mod command_stats;
mod connection;
mod counters;
mod encrypted;
mod identity;
mod load;
mod messages;
mod node;
mod order;
pub mod resp;
mod scripts;
mod session;
mod settings;
mod slots;
mod slow_log;
mod socket;
mod tally;
mod waiting;

pub use access_log::AccessLogCall;
pub use actor::{Config, Counts, Gateway, Timer, Totals};
pub use channels::Channels;
pub use cmd::{
    Connections, Counted, GatewayCall, GroupMembers, Manage, Managed, MemberView, Part, Pause,
    Selection, Tracking, Transaction, Watching,
};
pub use command_stats::CommandStats;
pub use connection::{Connection, OUTPUT_BYTES_MAX, OUTSTANDING_MAX, Seq, Submission, Work};
pub use counters::{Counters, Errors, Rates};
pub use load::{LOAD_INTERVAL, LoadInterval};
pub use messages::{ClusterStatus, ConnectionId, GroupSummary, Held, Keys, Message, Persistence};
pub use node::{Member, NodeInfo, Redirect, Usage, UsersCopy};
pub use quorate_kvserver::Publication;
pub use scripts::Scripts;
pub use session::{Replies, Session};
pub use settings::Settings;
pub use slots::{Row, SlotMap, SlotRange};
pub use slow_log::SlowLogCall;
pub use socket::Socket;
pub use tally::Tally;
