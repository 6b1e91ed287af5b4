//! Assembles a node from actors, given a clock, disks and a network.
//!
//! ```text
//!   host/       what a node takes from its machine: directory, sockets, certificates, threads
//!   group/      the actors of one replica
//!   members/    the cluster's nodes, their addresses, and which are reachable
//!   replicas/   which replicas run here
//!   frontend/   what clients and operators see of members and replicas
//!   startup     starts all that in order, for `process`
//!   simulated   starts replicas, clerk and gateway for the simulator
//!   service/    a smaller node, for a state machine of your own
//! ```
//!
//! Each piece of state has one owner. Others send it messages, or read the snapshots that it publishes.

mod ask;
pub mod config;
mod error;
mod fork;
mod frontend;
mod group;
mod host;
mod members;
pub mod process;
mod published;
pub mod recover;
mod replicas;
pub mod service;
pub mod simulated;
mod startup;

pub use error::{FileLimitError, FormatError, HostingError, OpenPort, StateFileError};
pub use fork::{ForkError, fork_directory};
pub use frontend::clients::client_id;
pub use group::{
    actors::{Directories, Group, KvGroup, Services, kv_group, master_group, replicated},
    config::{Engine, GroupConfig, NamedInboxes},
    engine::engine,
    paxos::{Library, library},
};
pub use host::{
    cold::scratch,
    descriptors::clients_within,
    protection::Exposure,
    usage::{Room, memory},
};
pub use replicas::families::ChoiceError;
pub use replicas::set::Replicas;

/// Starts and stops a node's replicas according to the placement plan.
pub mod hosting {
    pub use crate::replicas::hosting::*;
}

/// Runs the membership actor of a group, and starts the group's replica once the node is a member.
pub mod membership {
    pub use crate::replicas::membership::*;
}

/// The file that keeps the cluster's members and their addresses.
pub mod peer_directory {
    pub use crate::members::peer_directory::*;
}

/// The file that lists a node's replicas.
pub mod replica_list {
    pub use crate::replicas::list::*;
}
