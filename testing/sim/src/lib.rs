//! A whole cluster on one thread, in virtual time: the real actors, a seeded network, seeded disks.
//!
//! ```text
//!   World ── nodes ── the actors of `node`, unchanged
//!        ├── net   ── every envelope between nodes: delay, loss, cuts, deafness, drawn from the seed
//!        ├── disks ── lose unsynced writes when a node is killed, or everything
//!        └── trace ── every handled message, or a hash of them, if enabled
//! ```
//!
//! # Invariants
//! - One seed, one run: the same trace hash in every process. Randomness comes from the seed only,
//!   time from the paused runtime, and nothing iterates over an unordered map.
//! - Time passes only when every actor waits, so that ten minutes of waiting cost seconds.
//!
//! - A panic that was not injected, or an actor's alarm that a peer broke the rules, fails the
//!   test.
//!
//! # Seeds and traces
//! `QUORATE_SEEDS=100` runs every test with 100 seeds (the soak), `QUORATE_SEED=n` with that one,
//! and `QUORATE_TRACE=file` writes the trace of a failed world to that file.
//!
//! # The labs' networks
//! Messages here are one-way, while the labs model a request together with its reply. So an
//! *unreliable* server loses 10 % of its incoming requests, and 20 % of the replies to the rest.
//! That makes 28 % in total, as in the labs. A *deaf* server receives only replies.
//!
//! The network of the Raft labs is *lossy* as a whole: requests take 0 to 26 ms longer, and one in
//! ten of them is lost, as is one in ten answers.

pub mod archive;
pub mod chaos;
mod checkers;
mod clients;
mod connection;
mod gateways;
pub mod kv_scenario;
mod layout;
pub mod logs;
pub mod machine;
mod net;
mod options;
mod peers;
mod record;
mod seeds;
mod server;
mod shards;
mod trace;
mod transfers;
mod world;

pub use crate::{
    connection::Connection,
    gateways::{Entrance, set_command_time},
};
pub use checkers::Violation;
pub use clients::{Client, PutError, versioned};
pub use layout::{Growth, Sharding};
pub use net::{Net, Partition};
pub use options::Options;
pub use peers::{Peer, deciders, wait_for};
pub use record::{Record, Recorded, resolve_maybes};
pub use seeds::{for_each_seed, seeds};
pub use server::SimNode;
pub use trace::{Line, Trace, trace_file};
pub use world::{CHECKPOINTS, ENGINES, World, run};
