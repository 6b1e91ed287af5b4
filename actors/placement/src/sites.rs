//! What the nodes' zones and sizes mean for their replicas (PLACEMENT-8).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_protocol::NodeId;
use quorate_shardmaster::Site;

use crate::overview::Overview;

/// The weight of the smallest node. Machines of one kind differ slightly in memory, and must weigh the same.
const WEIGHT_MIN: u64 = 4;

impl<'a> Overview<'a> {
    pub(crate) fn zone(self, node: NodeId) -> Option<&'a str> {
        self.plan.sites.get(&node)?.zone.as_deref()
    }

    /// The number of other `nodes` in the zone of `node`. A node without a zone shares none.
    pub(crate) fn zone_mates(self, node: NodeId, nodes: &[NodeId]) -> usize {
        let Some(zone) = self.zone(node) else { return 0 };
        nodes.iter().filter(|other| **other != node && self.zone(**other) == Some(zone)).count()
    }

    /// Whether a silent node's whole zone is silent, and may return. Replacing it would copy the data of several
    /// nodes, or put replicas into one zone.
    fn awaits_zone_of(self, node: NodeId) -> bool {
        let (Some(zone), staying) = (self.zone(node), self.staying()) else { return false };
        let live = staying.iter().filter(|node| self.is_live(**node));
        let zones: BTreeSet<Result<&str, &NodeId>> =
            live.map(|node| self.zone(*node).ok_or(node)).collect();
        !zones.contains(&Ok(zone))
            && (self.zone_mates(node, &staying) > 0 || zones.len() < self.replicas())
    }

    /// The nodes whose silence is excused now. Those of a zone return one by one, so each then gets the whole time again.
    pub(crate) fn excused(self) -> Vec<NodeId> {
        let silent = self.nodes.keys().copied().filter(|node| !self.is_live(*node));
        silent.filter(|node| self.awaits_zone_of(*node)).collect()
    }

    /// The nodes that have been silent for too long, without an excuse.
    pub(crate) fn overdue(self) -> BTreeSet<NodeId> {
        let limit = Duration::from_secs(self.plan.lost_after_s.into());
        let late = self.nodes.iter().filter(|(_, heard)| heard.silence >= heard.excused + limit);
        late.filter(|_| self.plan.number > 0).map(|(node, _)| *node).collect()
    }

    /// The members' sites, if the plan has others.
    pub(crate) fn new_sites(self) -> Option<BTreeMap<NodeId, Site>> {
        let site = |node: NodeId| {
            let heard = self.nodes.get(&node).filter(|_| self.is_live(node));
            let reported = heard.and_then(|heard| heard.report.site.as_ref());
            let site = reported.or(self.plan.sites.get(&node))?;
            (*site != Site::default()).then(|| (node, site.clone()))
        };
        let members = self.cluster.members().into_iter().map(NodeId::machine);
        Some(members.filter_map(site).collect()).filter(|sites| *sites != self.plan.sites)
    }
}

/// How many replicas each node has, and how many it should have in relation to the others.
pub(crate) struct Shares {
    counts: BTreeMap<NodeId, usize>,
    weights: BTreeMap<NodeId, u64>,
}

impl Shares {
    /// No node can use more than the memory `limit`, unless that is 0. Nodes are equal if the memory of one is unknown.
    pub(crate) fn new(view: Overview<'_>, counts: BTreeMap<NodeId, usize>, limit: u64) -> Shares {
        let room = |node: &NodeId| {
            let memory = view.plan.sites.get(node).map_or(0, |site| site.memory_bytes);
            if limit > 0 { memory.min(limit) } else { memory }
        };
        let least = counts.keys().map(room).min().filter(|least| *least > 0);
        let weight = |node: &NodeId| {
            let times = least.map_or(1.0, |least| room(node) as f64 / least as f64);
            (*node, (times * WEIGHT_MIN as f64).round() as u64)
        };
        Shares { weights: counts.keys().map(weight).collect(), counts }
    }

    pub(crate) fn are_equal(&self) -> bool {
        self.weights.values().all(|weight| *weight == WEIGHT_MIN)
    }

    pub(crate) fn count(&self, node: NodeId) -> usize {
        self.counts.get(&node).copied().unwrap_or_default()
    }

    /// A node's replicas for its weight, with `more` of them. The unit is arbitrary.
    pub(crate) fn fill(&self, node: NodeId, more: usize) -> u64 {
        let weight = self.weights.get(&node).copied().unwrap_or(WEIGHT_MIN);
        (((self.count(node) + more) as u64) << 32) / weight
    }
}
