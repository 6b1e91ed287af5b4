//! Tracks the cluster's nodes: their membership, addresses and reachability.

pub(crate) mod ca_holders;
pub(crate) mod peer_directory;
pub(crate) mod reachable;
pub(crate) mod tracker;
