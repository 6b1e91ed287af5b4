//! Knows the cluster's nodes: which are members, where they are, and which are reachable.

pub mod peer_directory;
pub(crate) mod reachable;
pub(crate) mod tracker;
