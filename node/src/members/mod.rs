//! Knows the cluster's nodes: which are members, where they are, and which are reachable.

pub(crate) mod peer_directory;
pub(crate) mod reachable;
pub(crate) mod tracker;
