//! The progress report for operators, as JSON: the moves under way, their reasons and their
//! remaining time.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Placement, Stage};
use serde::{Deserialize, Serialize};

use crate::{
    families::FamilyView,
    key_report::{self, Family, HotKey},
    memory::Memory,
    messages::Size,
    overview::Overview,
};

/// The placement of a sharded store, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Whether everything is where it should be.
    pub settled: bool,
    /// Whether an operator has paused further moves.
    pub paused: bool,
    /// Whether an operator assigns the shards.
    pub manual: bool,
    /// How many nodes hold each key.
    pub replicas: u8,
    /// The number of groups that an operator has requested; 0 derives it from the number of nodes.
    pub groups_wanted: u16,
    /// A node that is unresponsive for this many seconds is removed.
    pub lost_after_s: u32,
    /// The number of shards.
    pub shards: u16,
    /// The number of the newest configuration.
    pub configuration: u64,
    /// The moves under way.
    pub moves: Vec<Move>,
    /// The bytes that these moves have yet to copy.
    pub bytes_left: u64,
    /// The estimated remaining time at the recent transfer rate, if known.
    pub seconds_left: Option<u64>,
    /// The nodes of the cluster.
    pub nodes: Vec<NodeLoad>,
    /// The groups that may hold shards.
    pub groups: Vec<GroupLoad>,
    /// The memory limit of each node; 0 means unlimited.
    #[serde(default)]
    pub memory_limit: u64,
    /// The bytes of one copy of all keys, as the limit counts them; 0 without a limit.
    #[serde(default)]
    pub memory_bytes: u64,
    /// The keys that are kept together, and those that may not be.
    #[serde(default)]
    pub families: Vec<Family>,
    /// The keys with the most commands, hottest first.
    #[serde(default)]
    pub hot_keys: Vec<HotKey>,
    /// The zone of each node that has one.
    #[serde(default)]
    pub zones: BTreeMap<u32, String>,
}

/// One change that is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// A description of the change.
    pub what: String,
    /// The reason for the change.
    pub why: String,
    /// The bytes that it has yet to copy.
    pub bytes_left: u64,
}

const WAITS_FOR_MEMORY: &str = "waits for memory";

impl Move {
    /// Whether the move is blocked until an operator frees memory.
    pub fn waits_for_memory(&self) -> bool {
        self.what.ends_with(WAITS_FOR_MEMORY)
    }
}

/// The replicas and load of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Its number.
    pub node: u32,
    /// Whether it is sending reports.
    pub live: bool,
    /// Whether its replicas are being moved away.
    pub leaving: bool,
    /// The groups that it has a replica of.
    pub groups: Vec<u32>,
    /// How many of them it leads.
    pub leads: u32,
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// The operations per second on them, averaged over about 20 seconds.
    pub requests_per_s: u64,
}

/// The shards and load of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLoad {
    /// Its number.
    pub group: u32,
    /// The group's stage.
    pub stage: Stage,
    /// Its nodes. The first should lead.
    pub nodes: Vec<u32>,
    /// Its leader, if one is known.
    pub leader: Option<u32>,
    /// The number of its shards.
    pub shards: u32,
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// The operations per second on them, averaged over about 20 seconds.
    pub requests_per_s: u64,
}

impl Progress {
    /// Returns the reason why a node cannot be removed now, if any.
    pub fn objection_to_removing(&self, node: NodeId) -> Option<String> {
        let others = self.nodes.iter().filter(|one| one.node != node.0 && !one.leaving);
        let (rest, live) =
            (others.clone().count() as u64, others.filter(|one| one.live).count() as u64);
        if rest == 0 {
            return Some(format!("{node} is the last node that stays"));
        }
        if 2 * live <= rest {
            return Some(format!(
                "without {node} no majority of the nodes would answer. Start the others first, or remove them instead"
            ));
        }
        // Skip the memory check for an unresponsive node, since its replicas must move in any case.
        self.nodes.iter().find(|one| one.node == node.0 && one.live)?;
        let each = self.memory_bytes.saturating_mul(rest.min(self.replicas.into())) / rest;
        (each > self.memory_limit).then(|| {
            format!(
                "without {node}, each of {rest} nodes would need {each} bytes of memory, and maxmemory is {}. \
                 Raise maxmemory, delete keys or add a node first",
                self.memory_limit
            )
        })
    }

    /// Builds the report. The caller supplies the settled flag and the remaining time.
    pub(crate) fn of(view: Overview<'_>) -> Progress {
        let Overview { plan, configuration, cluster, .. } = view;
        let (sizes, load) = (view.sizes(), view.load());
        let group = |(group, at): (&GroupId, &Placement)| {
            let sum = |of: &[Size]| {
                let own =
                    configuration.shards_of(*group).map(|shard| of[usize::from(shard.0)].total);
                own.fold(0, u64::saturating_add)
            };
            GroupLoad {
                group: group.0,
                stage: at.stage,
                nodes: at.nodes.iter().map(|node| node.0).collect(),
                leader: view.leader(*group).map(|node| node.0),
                shards: configuration.shards_of(*group).count() as u32,
                bytes: sum(&sizes),
                requests_per_s: sum(&load),
            }
        };
        let groups: Vec<GroupLoad> = plan.groups.iter().map(group).collect();
        let node = |node: NodeId| {
            let own = || groups.iter().filter(|group| group.nodes.contains(&node.0));
            NodeLoad {
                node: node.0,
                live: view.is_live(node),
                leaving: plan.leaving.contains(&node),
                groups: own().map(|group| group.group).collect(),
                leads: own().filter(|group| group.leader == Some(node.0)).count() as u32,
                bytes: own().map(|group| group.bytes).fold(0, u64::saturating_add),
                requests_per_s: own()
                    .map(|group| group.requests_per_s)
                    .fold(0, u64::saturating_add),
            }
        };
        let mut nodes: Vec<NodeLoad> =
            cluster.members().into_iter().map(NodeId::machine).map(node).collect();
        nodes.sort_by_key(|node| node.node);
        nodes.dedup();
        let memory = Memory::of(view);
        let (mut moves, families) = (moves(view, &memory), FamilyView::of(view, &memory));
        let has_task = families.task(view, &memory).is_some();
        if has_task {
            let why = "keys that are used together are placed together".into();
            moves.push(Move { what: "the families change".into(), why, bytes_left: 0 });
        }
        Progress {
            families: key_report::families(view, &families, !has_task),
            hot_keys: key_report::hot_keys(view),
            zones: plan
                .sites
                .keys()
                .filter_map(|node| Some((node.0, view.zone(*node)?.to_string())))
                .collect(),
            memory_limit: memory.limit,
            memory_bytes: memory.total(),
            settled: false,
            paused: plan.is_paused,
            manual: plan.is_manual,
            replicas: plan.replicas,
            groups_wanted: plan.groups_wanted,
            lost_after_s: plan.lost_after_s,
            shards: configuration.shards(),
            configuration: configuration.number,
            bytes_left: moves.iter().map(|one| one.bytes_left).fold(0, u64::saturating_add),
            seconds_left: None,
            moves,
            nodes,
            groups,
        }
    }
}

/// The moves under way.
pub(crate) fn moves(view: Overview<'_>, memory: &Memory) -> Vec<Move> {
    let plan = view.plan;
    let mut moves = vec![];
    let mut add = |what: String, why: &str, bytes_left| {
        moves.push(Move { what, why: why.into(), bytes_left })
    };
    if plan.is_splitting {
        let what = match view.configuration.shards() {
            1 => "the store begins to place its replicas".into(),
            shards => format!("the keys split into {shards} shards"),
        };
        add(what, "shards are the unit that moves", 0);
    }
    for node in &plan.leaving {
        add(format!("{node} gives away its replicas"), "it was removed, or was lost", 0);
    }
    let mut shards: BTreeMap<(GroupId, GroupId), (usize, u64)> = BTreeMap::new();
    for (&group, placement) in &plan.groups {
        let furthest = view.furthest(group);
        match placement.stage {
            Stage::Forming => add(format!("{group} forms"), "the nodes can carry more groups", 0),
            Stage::Dissolving => {
                add(format!("{group} dissolves"), "the nodes need fewer groups", 0)
            }
            Stage::Serving => {}
        }
        if waits_for_memory(view, memory, group, placement) {
            let why =
                "no other node has room for its keys: raise maxmemory, delete keys or add a node";
            add(format!("{group} {WAITS_FOR_MEMORY}"), why, 0);
        }
        if let Some(moving) = placement.moving {
            let here = view.replica(group, moving.to).map_or(0, |replica| replica.bytes);
            let left = furthest.map_or(0, |furthest| furthest.bytes).saturating_sub(here);
            let why = match moving.from {
                Some(from) if !view.stays(from) => format!("{from} leaves"),
                Some(from) if view.zone_mates(from, &placement.nodes) > 0 => {
                    format!("{from} shares its zone")
                }
                Some(from) => format!("{from} has more replicas"),
                None => "the group has too few".into(),
            };
            add(format!("{} copies a replica of {group}", moving.to), &why, left);
        } else if placement.stage != Stage::Forming && !view.is_placed(group) {
            add(format!("{group} changes its members"), "they differ from the plan", 0);
        }
        let served =
            furthest.and_then(|furthest| furthest.shards.as_ref()).filter(|_| !plan.is_splitting);
        for key in served.into_iter().flat_map(|shards| &shards.large_keys) {
            add(format!("the key {key} holds up its shard"), "it is large and keeps changing", 0);
        }
        for (shard, size) in served.into_iter().flat_map(|shards| &shards.sizes) {
            if let Some(to) = view.configuration.owner(*shard).filter(|to| *to != group) {
                let (count, bytes) = shards.entry((group, to)).or_default();
                (*count, *bytes) = (*count + 1, bytes.saturating_add(size.total));
            }
        }
    }
    for ((from, to), (count, bytes)) in shards {
        add(format!("{count} shards move from {from} to {to}"), &plan.reason, bytes);
    }
    moves
}

/// Whether a group must move a replica or its shards, but none of them fits elsewhere.
fn waits_for_memory(view: Overview<'_>, memory: &Memory, group: GroupId, at: &Placement) -> bool {
    let mut shards = view.configuration.shards_of(group).peekable();
    let shrinking = view.shrinking(memory);
    let fits_elsewhere = |shard: quorate_shardmaster::ShardId| {
        let mut others = view.groups_in(Stage::Serving).filter(|other| Some(*other) != shrinking);
        others.any(|other| memory.admits_shard(shard.0.into(), other))
    };
    let has_to_move = at.stage == Stage::Dissolving || shrinking == Some(group);
    let is_by_hand = view.plan.is_manual && at.stage == Stage::Serving;
    memory.may_refuse()
        && has_to_move
        && shards.peek().is_some()
        && (is_by_hand || !shards.any(fits_elsewhere))
}
