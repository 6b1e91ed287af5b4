//! The cluster as one node sees it: the plan, and the latest report of each node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_protocol::{Configuration as Members, FeatureLevel, GroupId, NodeId};
use quorate_shardmaster::{Configuration, Placement, Plan, ShardId, Stage};

use crate::{
    memory::Memory,
    messages::{ReplicaReport, Report, Resources, Size},
};

/// The shardmaster's group. Its members are the cluster's nodes.
pub(crate) const MASTERS: GroupId = GroupId(0);
/// A node counts as live while its last report is younger than this.
const LIVE: Duration = Duration::from_secs(3);
/// A replica copy is abandoned if its destination node sends no report for this long.
const ABSENT: Duration = Duration::from_secs(15);

/// What is known about one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heard {
    pub(crate) report: Arc<Report>,
    /// The previous report. It shows each replica's progress a moment ago.
    pub(crate) earlier: Arc<Report>,
    /// The time since its last report, counted only while this node was running.
    pub(crate) silence: Duration,
    /// The part of that silence in which its whole zone was silent.
    pub(crate) excused: Duration,
    pub(crate) has_reported: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Overview<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) configuration: &'a Configuration,
    /// The members of the shardmaster's group.
    pub(crate) cluster: &'a Members,
    pub(crate) nodes: &'a BTreeMap<NodeId, Heard>,
    /// A feature level that all nodes support.
    pub(crate) level: FeatureLevel,
}

impl<'a> Overview<'a> {
    pub(crate) fn is_live(self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|heard| heard.has_reported && heard.silence < LIVE)
    }

    pub(crate) fn is_absent(self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|heard| heard.silence >= ABSENT)
    }

    /// PLACEMENT-4.
    pub(crate) fn is_lost(self, node: NodeId) -> bool {
        let agrees = |other: NodeId| {
            self.is_live(other.machine())
                && self.nodes[&other.machine()].report.lost.contains(&node)
        };
        !self.is_live(node) && self.cluster.has_quorum(agrees)
    }

    /// Whether a node is a member of the cluster, and is to remain one.
    pub(crate) fn stays(self, node: NodeId) -> bool {
        self.cluster.voters.iter().any(|voter| voter.machine() == node)
            && !self.plan.leaving.contains(&node)
    }

    pub(crate) fn staying(self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> =
            self.cluster.voters.iter().map(|node| node.machine()).collect();
        nodes.sort_unstable();
        nodes.retain(|node| self.stays(*node));
        nodes
    }

    /// Whether no node is joining. The plan waits only briefly for one that has a number but sends no reports.
    pub(crate) fn has_all_members(self) -> bool {
        let is_joining = |node: &NodeId| self.cluster.is_expected(*node) && !self.is_absent(*node);
        self.cluster.learners.is_empty()
            && !self.cluster.is_joint()
            && !self.cluster.lives.keys().any(is_joining)
    }

    /// What a node has left. Only one with a replica of keys reports that.
    pub(crate) fn resources(self, node: NodeId) -> Option<Resources> {
        let mut replicas = self.nodes.get(&node)?.report.replicas.values();
        replicas.find_map(|own| own.shards.as_ref()?.memory.as_ref()?.resources)
    }

    /// How many replicas each group should have.
    pub(crate) fn replicas(self) -> usize {
        usize::from(self.plan.replicas).min(self.staying().len()).max(1)
    }

    pub(crate) fn replica(self, group: GroupId, node: NodeId) -> Option<&'a ReplicaReport> {
        self.nodes.get(&node)?.report.replicas.get(&group)
    }

    /// The replica of a group that has applied the most.
    pub(crate) fn furthest(self, group: GroupId) -> Option<&'a ReplicaReport> {
        let replicas = self.nodes.values().filter_map(|heard| heard.report.replicas.get(&group));
        let replicas = replicas.filter(|one| one.is_ready && !one.members.voters.is_empty());
        replicas.max_by_key(|one| (one.applied, one.leads))
    }

    /// The live nodes that believe that they lead a group.
    pub(crate) fn leaders(self, group: GroupId) -> impl Iterator<Item = NodeId> + 'a {
        let leads = move |node: &NodeId| self.replica(group, *node).is_some_and(|own| own.leads);
        self.nodes.keys().copied().filter(move |node| self.is_live(*node)).filter(leads)
    }

    /// The one among those leaders that has applied the most.
    pub(crate) fn leader(self, group: GroupId) -> Option<NodeId> {
        self.leaders(group).max_by_key(|node| self.replica(group, *node).map(|own| own.applied))
    }

    /// Whether a node is live, and its replica is a voter among these members.
    pub(crate) fn votes(self, group: GroupId, node: NodeId, members: &Members) -> bool {
        let name = self.replica(group, node).and_then(|replica| replica.name);
        self.is_live(node) && name.is_some_and(|name| members.voters.contains(&name))
    }

    /// Whether a node is a voter of a group and has caught up.
    pub(crate) fn has_caught_up(self, group: GroupId, node: NodeId) -> bool {
        self.is_current(group, node, |members, name| members.voters.contains(&name))
    }

    /// Whether a node is a learner that has caught up and may be promoted.
    pub(crate) fn has_learned(self, group: GroupId, node: NodeId) -> bool {
        self.is_current(group, node, Members::awaits_promotion)
    }

    /// Whether a node is live, has a role in a group, and has reached the highest index that any
    /// replica had applied a moment ago.
    fn is_current(
        self,
        group: GroupId,
        node: NodeId,
        has_role: fn(&Members, NodeId) -> bool,
    ) -> bool {
        let (Some(replica), Some(furthest)) = (self.replica(group, node), self.furthest(group))
        else {
            return false;
        };
        let has_role = |members| replica.name.is_some_and(|name| has_role(members, name));
        let earlier = self.nodes.values().filter_map(|heard| heard.earlier.replicas.get(&group));
        self.is_live(node)
            && replica.is_ready
            && !replica.members.is_joint()
            && has_role(&replica.members)
            && has_role(&furthest.members)
            && earlier.map(|one| one.applied).all(|applied| replica.applied >= applied)
    }

    /// Whether a group's members are its nodes in the plan, and no replica moves.
    pub(crate) fn is_placed(self, group: GroupId) -> bool {
        let (Some(placement), Some(furthest)) =
            (self.plan.groups.get(&group), self.furthest(group))
        else {
            return false;
        };
        let members = furthest.members.members();
        placement.moving.is_none()
            && members == furthest.members.voters
            && members.len() == placement.nodes.len()
            && members.iter().all(|member| placement.nodes.contains(&member.machine()))
    }

    /// Whether a group has adopted the cluster's feature level and the newest configuration, and has no shard in transit.
    pub(crate) fn has_adopted(self, group: GroupId) -> bool {
        let level = self.level.max(FeatureLevel::OLDEST);
        let furthest = self.furthest(group).filter(|one| one.level >= level);
        furthest.and_then(|furthest| furthest.shards.as_ref()).is_some_and(|own| {
            // Until a group knows its neighbours' memory use, it assumes an equal share of the
            // limit.
            let knows_neighbours = own.memory.as_ref().is_some_and(|own| own.neighbours.is_some());
            own.configuration == self.configuration.number && own.moving == 0 && knows_neighbours
        })
    }

    /// Whether a new group can take shards (PLACEMENT-6).
    pub(crate) fn is_formed(self, group: GroupId) -> bool {
        let shards = self.furthest(group).and_then(|furthest| furthest.shards.as_ref());
        shards.is_some_and(|own| own.may_borrow) && self.has_adopted(group) && self.is_placed(group)
    }

    /// Whether every shard is where the newest configuration says, and all groups know it.
    pub(crate) fn have_all_adopted(self) -> bool {
        let mut groups = self.plan.groups.iter();
        groups.all(|(group, at)| at.stage == Stage::Forming || self.has_adopted(*group))
    }

    pub(crate) fn groups_in(self, stage: Stage) -> impl Iterator<Item = GroupId> + 'a {
        self.plan.groups.iter().filter(move |(_, at)| at.stage == stage).map(|(group, _)| *group)
    }

    /// The live nodes that are not leaving and could host a replica of a group.
    pub(crate) fn candidates(self, at: &'a Placement) -> impl Iterator<Item = NodeId> + 'a {
        self.staying()
            .into_iter()
            .filter(move |node| self.is_live(*node) && !at.nodes.contains(node))
    }

    /// Whether a group needs another replica.
    pub(crate) fn lacks_replica(self, at: &Placement) -> bool {
        let is_needed = match at.stage {
            Stage::Forming => false,
            Stage::Serving => true,
            Stage::Dissolving => !at.nodes.iter().all(|node| self.is_live(*node)),
        };
        is_needed && at.nodes.iter().filter(|node| self.stays(**node)).count() < self.replicas()
    }

    /// Whether a group needs another replica, but no node has room for it.
    pub(crate) fn is_too_large(self, group: GroupId, memory: &Memory) -> bool {
        let at = self.plan.groups.get(&group).filter(|_| memory.limit > 0);
        at.filter(|at| at.moving.is_none() && self.lacks_replica(at)).is_some_and(|at| {
            self.candidates(at).next().is_some()
                && !self.candidates(at).any(|node| memory.admits_replica(group, node))
        })
    }

    /// The smallest group that is too large for any node. It gives shards away until its replica
    /// fits.
    pub(crate) fn shrinking(self, memory: &Memory) -> Option<GroupId> {
        let large =
            self.groups_in(Stage::Serving).filter(|group| self.is_too_large(*group, memory));
        large.min_by_key(|group| self.configuration.shards_of(*group).count())
    }

    /// Whether no configuration and no loan needs a group.
    pub(crate) fn is_unused(self, group: GroupId) -> bool {
        let needs = |other: &GroupId| {
            let shards = self.furthest(*other).and_then(|furthest| furthest.shards.as_ref());
            shards.is_some_and(|shards| shards.partners.contains(&group))
        };
        !self.configuration.groups.contains_key(&group) && !self.plan.groups.keys().any(needs)
    }

    /// The bytes of each shard, as far as they are reported.
    pub(crate) fn sizes(self) -> Vec<Size> {
        let mut sizes = vec![Size::default(); self.configuration.owners.len()];
        let groups = self.plan.groups.keys().filter_map(|group| self.furthest(*group));
        for (shard, size) in groups.flat_map(|one| &one.shards).flat_map(|shards| &shards.sizes) {
            sizes.get_mut(usize::from(shard.0)).into_iter().for_each(|known| *known = *size);
        }
        sizes
    }

    /// The key counts of each group. `None` if the reports do not cover each shard exactly once,
    /// which can happen during a move.
    pub(crate) fn keys(self) -> Option<BTreeMap<GroupId, Vec<[u64; 2]>>> {
        let of = |group: &GroupId| Some((*group, self.furthest(*group)?.shards.as_ref()?));
        let reports =
            self.plan.groups.keys().filter_map(of).filter(|(_, one)| !one.keys.is_empty());
        let served = reports.clone().flat_map(|(_, report)| &report.sizes);
        let mut served: Vec<ShardId> = served.map(|(shard, _)| *shard).collect();
        served.sort_unstable();
        let shards = (0..self.configuration.shards()).map(ShardId);
        let is_whole = shards.filter(|shard| self.configuration.owner(*shard).is_some()).eq(served);
        is_whole.then(|| reports.map(|(group, report)| (group, report.keys.clone())).collect())
    }

    /// The operations per second on each shard.
    pub(crate) fn load(self) -> Vec<Size> {
        let mut sums = vec![Size::default(); self.configuration.owners.len()];
        for (_, heard) in self.nodes.iter().filter(|(node, _)| self.is_live(**node)) {
            if heard.report.load.len() == sums.len() {
                for (sum, one) in sums.iter_mut().zip(&heard.report.load) {
                    sum.total = sum.total.saturating_add(one.total);
                    sum.heaviest = sum.heaviest.saturating_add(one.heaviest);
                }
            }
        }
        sums
    }
}
