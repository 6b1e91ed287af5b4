//! Assembles a node from actors, given a clock, disks and a network.

mod ask;
pub mod config;
mod error;
mod frontend;
mod group;
mod host;
mod members;
pub mod process;
pub mod recover;
mod replicas;
pub mod service;
mod startup;

pub use frontend::clients::client_id;
pub use group::{
    actors::{Directories, Group, KvGroup, Services, kv_group, master_group, replicated},
    config::{Engine, GroupConfig, NamedInboxes},
    engine::engine,
    paxos::{Library, library},
};
pub use host::{
    copies::fork,
    descriptors::share,
    protection::exposure,
    usage::{Room, memory},
};
pub use members::peer_directory;
pub use replicas::{hosting, list as replica_list, membership, set::Replicas};
