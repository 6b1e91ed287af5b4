//! Derives the groups and their configurations from a node's settings.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_persistence::DataDir;
use quorate_protocol::{FeatureLevel, GroupId, Member, NodeId, ShardingStage};

use crate::{
    config::{NodeConfig, Reads, Sharding},
    group::config::GroupConfig,
};

/// The only group of an unsharded store.
pub(crate) const GROUP: GroupId = GroupId(1);

/// The shardmaster's group.
pub(crate) const MASTERS: GroupId = GroupId(0);

/// Returns the store's initial sharding stage.
pub(crate) fn first_stage(config: &NodeConfig) -> ShardingStage {
    ShardingStage::of_settings(config.sharding.is_some())
}

/// Returns the configured groups, or none for an unsharded store.
pub(crate) fn groups(sharding: Option<&Sharding>) -> BTreeMap<GroupId, Vec<NodeId>> {
    let groups = sharding.iter().flat_map(|sharding| &sharding.groups);
    let nodes = |nodes: &[u32]| nodes.iter().copied().map(NodeId).collect();
    groups.map(|spec| (GroupId(spec.group), nodes(&spec.nodes))).collect()
}

/// Returns the shardmaster's nodes, or none for an unsharded store.
pub(crate) fn masters(config: &NodeConfig) -> Vec<NodeId> {
    let nodes = config.sharding.iter().flat_map(|sharding| &sharding.shardmaster);
    nodes.copied().map(NodeId).collect()
}

/// Returns the store's initial groups and their founders. In a sharded store, they include the
/// shardmaster's group.
pub(crate) fn first_groups(config: &NodeConfig) -> BTreeMap<GroupId, Vec<NodeId>> {
    let founders = config.nodes.iter().filter(|peer| !peer.joined).map(|peer| NodeId(peer.node));
    let founders: BTreeSet<NodeId> = founders.collect();
    let mut groups = groups(config.sharding.as_ref());
    match groups.is_empty() {
        true => groups.insert(GROUP, founders.into_iter().collect()),
        false => groups.insert(MASTERS, masters(config)),
    };
    groups
}

/// Returns the configuration of this node's replica of a group, given the group's founders.
pub(crate) fn group_config(
    (settings, dir, me): (&NodeConfig, &DataDir, Member),
    group: GroupId,
    founders: Vec<NodeId>,
) -> GroupConfig {
    let (checkpoints, lossy) = (dir.checkpoint(group.0), settings.lossy_network);
    let mut config = GroupConfig::new(settings.engine, group, me, founders, checkpoints, lossy);
    config.rsm.log_bytes_max = settings.log_bytes_max;
    config.rsm.reads_in_log = settings.reads == Reads::Log;
    // Time out before the request deadline, so that the client learns that the operation was not
    // executed.
    config.loan_patience = Duration::from_millis(settings.request_deadline_ms) * 3 / 4;
    config.agreed_level_max = settings.feature_level_max.unwrap_or(FeatureLevel::NEWEST);
    let is_sharded = first_stage(settings).is_sharded();
    config.began_whole = !is_sharded && group == GROUP;
    // A store that is sharded later has a shardmaster on every node.
    config.migrator.masters = if is_sharded { masters(settings) } else { vec![me.node] };
    config
}
