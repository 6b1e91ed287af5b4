//! Supplies the gateway with the cluster state that clients see: nodes, shards, leaders and key
//! changes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate_dashboard::GroupStatus;
use quorate_gateway::{
    ClusterStatus, ColdStats, GroupSummary, Keys, KeyspaceStats, Member as ClientMember,
    Message as ToGateway, NodeInfo, Persistence, Program, ReplicaSummary, Topology,
};
use quorate_kvserver::{Changes, EvictionPolicy, MemoryLimit};
use quorate_protocol::{Address, GroupId, Name, NodeId};
use quorate_rsm::{Changed, Status};
use quorate_runtime::{Mailbox, Sender};
use quorate_shardmaster::Configuration;

use crate::{
    config::NodeConfig,
    host::usage::system,
    members::{
        peer_directory::PeerDirectory,
        reachable::Reachable,
        tracker::{Describe, Members},
    },
    published::{Published, Publisher},
    replicas::{set::Replicas, status},
};

/// Returns the node id that clients see: 40 hexadecimal digits that never change.
pub fn client_id(cluster_id: &str, node: u32) -> String {
    let seed = crc32fast::hash(cluster_id.as_bytes());
    format!("{seed:08x}{:032x}", u128::from(node))
}

/// How nodes are described to clients.
pub(crate) fn describe(config: &NodeConfig, reachable: &Reachable) -> Describe {
    let (cluster_id, own, reachable) = (config.cluster_id.clone(), config.node, reachable.clone());
    Arc::new(move |node: NodeId, address: &Address| {
        let Address { peer, client } = address;
        let (host, port) = client.rsplit_once(':').unwrap_or((client, "0"));
        let port_of = |text: &str| text.rsplit(':').next().and_then(|p| p.parse().ok());
        ClientMember {
            node,
            id: client_id(&cluster_id, node.0),
            // Clients expect an IPv6 host without brackets.
            host: host.trim_matches(['[', ']']).to_string(),
            port: port.parse().unwrap_or_default(),
            peer_port: port_of(peer).unwrap_or_default(),
            alive: node.0 == own || reachable.get().contains(&node),
        }
    })
}

/// Returns the gateway's initial node information.
pub(crate) fn node_info(peer_directory: &PeerDirectory, describe: &Describe) -> NodeInfo {
    let (own, peers) = peer_directory.clients(|node, address| describe(node, address));
    NodeInfo {
        topology: Topology::new(own, peers),
        program: Program {
            version: env!("CARGO_PKG_VERSION").to_string(),
            system: system(),
            process_id: std::process::id(),
        },
        replicas: ReplicaSummary::recovering(),
        ..NodeInfo::default()
    }
}

/// The latest shard configuration that the clerk has seen, cached for a restarted gateway.
pub(crate) type ConfigurationCache = Published<Option<Arc<Configuration>>>;

fn keys_of(figures: &BTreeMap<String, u64>, database: u64) -> Keys {
    let figure =
        |name: &str| figures.get(&format!("db{database}_{name}")).copied().unwrap_or_default();
    Keys { count: figure("keys"), expires: figure("expires") }
}

/// The keys of a store that has more databases than a summary has room for.
fn keys_of_many(GroupStatus { group, status, .. }: &GroupStatus) -> Option<(GroupId, Vec<Keys>)> {
    let databases = 0..*status.figures.get("databases")?;
    Some((GroupId(*group), databases.map(|database| keys_of(&status.figures, database)).collect()))
}

fn held(figures: &BTreeMap<String, u64>) -> KeyspaceStats {
    let figure = |name: &str| figures.get(name).copied().unwrap_or_default();
    let place = usize::try_from(figure("maxmemory_policy")).unwrap_or(usize::MAX);
    let policy = EvictionPolicy::ALL.get(place).map(|(_, policy)| *policy).unwrap_or_default();
    KeyspaceStats {
        databases: std::array::from_fn(|database| keys_of(figures, database as u64)),
        limited_bytes: figure("maxmemory_used"),
        is_beyond_capacity: figure("beyond_capacity") > 0,
        expired: figure("expired_keys"),
        evicted: figure("evicted_keys"),
        limit: MemoryLimit { bytes: figure("maxmemory"), policy },
        users: figure("users"),
    }
}

fn cold_stats(figures: &BTreeMap<String, u64>) -> Option<ColdStats> {
    let figure = |name: &str| figures.get(name).copied().unwrap_or_default();
    let mut cold = ColdStats::default();
    cold.cache_bytes = *figures.get("cache_bytes")?;
    (cold.keys, cold.bytes) = (figure("cold_keys"), figure("cold_bytes"));
    cold.resident_bytes = figure("resident_bytes");
    cold.resident_bytes_max = figure("resident_bytes_max");
    (cold.hits, cold.misses) = (figure("cache_hits"), figure("cache_misses"));
    Some(cold)
}

fn persistence(status: &Status) -> Persistence {
    Persistence {
        snapshots: status.taken + status.installed,
        entries: status.applied.saturating_sub(status.checkpointed),
        log_bytes: status.log_bytes,
        is_full: status.full,
    }
}

/// Returns a sender that turns the replicas' change notifications to the gateway on or off.
pub(crate) fn changes(
    owner: Publisher<Option<Sender<Changed<Changes>>>>,
    replicas: &Replicas,
    gateway: &Mailbox<ToGateway>,
    me: Name,
) -> Sender<bool> {
    let (replicas, gateway) = (replicas.clone(), gateway.clone());
    Sender::from_fn(move |_, wants: bool| {
        let gateway = gateway.clone();
        let listener = Sender::from_fn(move |from, Changed(changes)| {
            gateway.send(from, ToGateway::Changed(changes));
        });
        if wants && owner.get().is_none() {
            replicas.tell_listener(|| Some(without_first_notice(&listener)), me);
        }
        owner.set(wants.then_some(listener));
        replicas.tell_listener(|| replicas.listener(), me);
    })
}

/// A replica first tells a new listener that anything may have changed. That would needlessly empty the first client's
/// cache: the listener reaches the replica before any read that the client may keep.
fn without_first_notice(listener: &Sender<Changed<Changes>>) -> Sender<Changed<Changes>> {
    let (listener, is_first) = (listener.clone(), AtomicBool::new(true));
    Sender::from_fn(move |from, changed: Changed<Changes>| {
        if !is_first.swap(false, Ordering::Relaxed) || changed.0.is_some() {
            listener.send(from, changed);
        }
    })
}

/// Returns a sender that collects the replicas' status for the gateway.
pub(crate) fn look(
    replicas: &Replicas,
    newest: &ConfigurationCache,
    gateway: &Mailbox<ToGateway>,
    (me, members): (Name, &Members),
) -> Sender<()> {
    let (gateway, newest) = (gateway.clone(), newest.clone());
    let (members, replicas) = (members.clone(), replicas.clone());
    Sender::from_fn(move |from, ()| {
        members.tell_gateway(from);
        if let Some(configuration) = Option::clone(&newest.get()) {
            gateway.send(from, ToGateway::Configured(configuration));
        }
        gateway.send(from, ToGateway::Families(replicas.families()));
        let counts = replicas.key_counts();
        let are_counted = !counts.is_empty();
        if are_counted {
            let keys = |[count, expires]: [u64; 2]| Keys { count, expires };
            let counts =
                counts.into_iter().map(|(group, all)| (group, all.into_iter().map(keys).collect()));
            gateway.send(from, ToGateway::Counted(counts.collect()));
        }
        let gateway = gateway.clone();
        let reply = Sender::from_fn(move |from, groups: Vec<GroupStatus>| {
            let many = BTreeMap::from_iter(groups.iter().filter_map(keys_of_many));
            if !are_counted && !many.is_empty() {
                gateway.send(from, ToGateway::Counted(many));
            }
            let summary = |group: GroupStatus| {
                let cold = cold_stats(&group.status.figures);
                let bytes = group.status.size.1 - cold.map_or(0, |cold| cold.bytes);
                // An idle Paxos leader does not notice that it is cut off, and the others may elect another.
                let has_majority = group.members.as_ref().is_none_or(|members| members.majority);
                let leader = group.status.leader.filter(|_| has_majority).map(NodeId);
                let ready = group.status.ready;
                let held = held(&group.status.figures);
                let persistence = persistence(&group.status);
                let summary = GroupSummary { leader, bytes, ready, held, persistence, cold };
                (GroupId(group.group), summary)
            };
            let groups = groups.into_iter().map(summary).collect();
            gateway.send(from, ToGateway::Status(ClusterStatus { groups }));
        });
        status::request(&replicas, me, reply);
    })
}
