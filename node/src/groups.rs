//! The groups of the cluster, as its configuration names them.

use std::{collections::BTreeMap, time::Duration};

use quorate_clerk::{Administered, Message as ToClerk, Outcome};
use quorate_protocol::{FeatureLevel, GroupId, Name, NodeId};
use quorate_runtime::Mailbox;
use quorate_shardmaster::{Command, Reply};

use crate::{
    ask::ask,
    config::{NodeConfig, Reads, Sharding},
    group_config::GroupConfig,
    peer_directory::PeerDirectory,
    resources::Resources,
};

/// The only group of an unsharded store.
pub(crate) const GROUP: GroupId = GroupId(1);

/// The shardmaster's group.
pub(crate) const MASTERS: GroupId = GroupId(0);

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

/// Returns the configurations of this node's replicas, including the shardmaster's.
pub(crate) fn group_configs(
    resources: &Resources,
    peer_directory: &PeerDirectory,
) -> Vec<GroupConfig> {
    let lossy = resources.config.lossy_network;
    let config = |group: GroupId, nodes: Vec<NodeId>| {
        let (engine, checkpoints) = (resources.config.engine, resources.dir.checkpoint(group.0));
        let mut config = GroupConfig::new(engine, group, resources.me, nodes, checkpoints, lossy);
        config.rsm.log_bytes_max = resources.config.log_bytes_max;
        config.rsm.reads_in_log = resources.config.reads == Reads::Log;
        // The client learns before its deadline that the operation was not executed.
        config.loan_patience = Duration::from_millis(resources.config.request_deadline_ms) * 3 / 4;
        config.agreed_level_max =
            resources.config.feature_level_max.unwrap_or(FeatureLevel::NEWEST);
        config
    };
    let masters = masters(&resources.config);
    if masters.is_empty() {
        let mut config = config(GROUP, peer_directory.founders());
        config.joined = peer_directory.machines();
        return vec![config];
    }
    let me = resources.me.node;
    let own = groups(resources.config.sharding.as_ref()).into_iter();
    let own = own.filter(|(_, nodes)| nodes.contains(&me)).map(|(group, nodes)| {
        let mut config = config(group, nodes);
        config.migrator.masters = masters.clone();
        config
    });
    let master = masters.contains(&me).then(|| config(MASTERS, masters.clone()));
    master.into_iter().chain(own).collect()
}

/// The retry delay while setting up the shards.
const FORM_PAUSE: Duration = Duration::from_millis(200);

/// Initializes the shards, and assigns them to all groups if they were never assigned. Every node
/// runs this at startup. It is idempotent.
pub(crate) async fn form(clerk: Mailbox<ToClerk>, sharding: Sharding, me: Name) {
    let call = async |command: Command| {
        let calls = vec![(0, command)];
        let asked = |reply| clerk.send(me, ToClerk::Administer { calls, reply });
        let outcomes: Administered = ask(asked).await?;
        match outcomes.into_iter().next() {
            Some((_, Outcome::Done(reply))) => Some(reply),
            _ => None,
        }
    };
    let groups = groups(Some(&sharding));
    loop {
        match call(Command::Query { number: None }).await {
            Some(Reply::Configuration(newest)) if newest.number > 0 => return,
            Some(Reply::Configuration(newest)) if newest.shards() == 0 => {
                call(Command::Form { shards: sharding.shards }).await;
            }
            Some(Reply::Configuration(_)) => {
                call(Command::Join { groups: groups.clone() }).await;
            }
            _ => tokio::time::sleep(FORM_PAUSE).await,
        }
    }
}
