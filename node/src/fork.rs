//! Turns a copy of a node's data directory into a node of a separate cluster.

use std::{path::PathBuf, sync::Arc};

use quorate_persistence::{
    DataDir, Disk, Expected, FileError, Identity, LayoutError, RealDisk, place,
};
use quorate_protocol::NodeId;

use crate::{
    config::{Engine, NodeConfig},
    error::StateFileError,
    members::peer_directory,
};

/// Why a directory cannot be forked. The message explains the fix.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ForkError {
    /// The directory is empty.
    #[error("{0} holds no data: copy a node's directory there first")]
    Empty(PathBuf),
    /// The directory already belongs to the configured cluster, which has this id.
    #[error(
        "{0} belongs to cluster `{1}` already. To fork it, first write a new `cluster_id` into the configuration"
    )]
    SameCluster(PathBuf, String),
    /// The directory was written by this engine, but the configuration names the other engine.
    #[error("{0} was written by {1}: set `engine = \"{1}\"` in the configuration")]
    OtherEngine(PathBuf, Engine),
    /// The configuration does not list this member.
    #[error(
        "{0} is a member, and the configuration has no address for its copy: add it to `nodes`, with `joined = true`"
    )]
    UnlistedMember(NodeId),
    /// The directory cannot be opened.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The directory's identity cannot be read or written.
    #[error(transparent)]
    Identity(#[from] FileError),
    /// The members file cannot be used.
    #[error(transparent)]
    Members(#[from] StateFileError),
}

/// Reassigns a stopped node's copied directory to the cluster in `config`. Returns the previous
/// cluster id.
///
/// # Errors
/// The directory cannot be forked and is unchanged.
pub fn fork_directory(config: &NodeConfig) -> Result<String, ForkError> {
    let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), &config.dir);
    let identity = Identity::read(disk.as_ref(), path)?;
    let former = identity.ok_or_else(|| ForkError::Empty(path.clone()))?.cluster_id;
    if former == config.cluster() {
        return Err(ForkError::SameCluster(path.clone(), config.cluster_id.clone()));
    }
    let (engine, name) = match former.strip_suffix(" on raft") {
        Some(name) => (Engine::Raft, name.to_string()),
        None => (Engine::Paxos, former.clone()),
    };
    if engine != config.engine {
        return Err(ForkError::OtherEngine(path.clone(), engine));
    }
    let expected =
        Expected { cluster_id: former, node: config.node, incarnation: 0, initial: false };
    let dir = DataDir::open(&disk, path, &expected)?;
    let members = peer_directory::load(disk.as_ref(), &dir.members())?.unwrap_or_default();
    let mut machines = members.members().into_iter().map(|member| member.machine());
    if let Some(node) = machines.find(|node| config.nodes.iter().all(|peer| peer.node != node.0)) {
        return Err(ForkError::UnlistedMember(node));
    }
    let addresses = members.lives.into_values().filter_map(|generation| generation.address);
    let foreign = addresses.map(|address| address.peer).collect();
    dir.fork(disk.as_ref(), config.cluster(), foreign)?;
    // The operator knows that this is a copy.
    place::forget(path);
    Ok(name)
}
