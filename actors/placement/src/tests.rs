//! Tests the planner on a model cluster that completes every step instantly.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_protocol::{
    Change, Configuration as Members, Division, FeatureLevel, GroupId, NodeId,
    families::{Cause, Choice, FamilyReport, Pattern},
};
use quorate_shardmaster::{Configuration, Plan, Site, Stage};
use quorate_test_support::size::sized;

use crate::{
    Config, MemoryReport, ReplicaReport, Report, Resources, ShardsReport, Size,
    families::{FamilyView, Task},
    members,
    memory::Memory,
    overview::{Heard, MASTERS, Overview},
    planner::{Planner, Step},
};

const MIB: u64 = 1024 * 1024;

struct Cluster {
    plan: Plan,
    configuration: Configuration,
    members: Members,
    down: BTreeSet<NodeId>,
    /// The nodes that report the down nodes as lost.
    impatient: BTreeSet<NodeId>,
    /// The groups that do not know yet that they may borrow keys.
    unable: BTreeSet<GroupId>,
    /// The bytes of each hash slot.
    bytes: fn(u16) -> u64,
    /// The memory limit of each node.
    limit: u64,
    /// What every group reports about families.
    families: FamilyReport,
    sites: BTreeMap<NodeId, Site>,
    nodes: BTreeMap<NodeId, Heard>,
    /// [`Config::shards`].
    shards: u16,
    level: FeatureLevel,
    /// What every node has left, and the load of its clients on the first shard.
    resources: Option<Resources>,
    load: Size,
}

fn nodes(numbers: impl IntoIterator<Item = u32>) -> Vec<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}

impl Cluster {
    /// Builds a cluster of three founders that have sharded their store, plus nodes that joined
    /// later.
    fn of(count: u32, bytes: fn(u16) -> u64) -> Cluster {
        Cluster::with(64, count, bytes)
    }

    /// The same for a store that makes groups on demand.
    fn on_demand(count: u32, bytes: fn(u16) -> u64) -> Cluster {
        Cluster::with(0, count, bytes)
    }

    fn with(shards: u16, count: u32, bytes: fn(u16) -> u64) -> Cluster {
        let (plan, configuration, down, impatient, unable, heard) = Default::default();
        let members = Members::of(nodes(1..=count));
        let mut cluster = Cluster {
            plan,
            configuration,
            members,
            down,
            impatient,
            unable,
            bytes,
            limit: 0,
            families: FamilyReport::default(),
            sites: BTreeMap::new(),
            nodes: heard,
            shards,
            level: FeatureLevel::NEWEST,
            resources: None,
            load: Size::default(),
        };
        cluster.settle();
        cluster
    }

    fn view(&self) -> Overview<'_> {
        let Cluster { plan, configuration, members, nodes, .. } = self;
        Overview { plan, configuration, cluster: members, nodes, level: self.level }
    }

    /// Makes every node report that it has carried out the plan.
    fn report(&mut self) {
        let size = |shard: quorate_shardmaster::ShardId| {
            let slots = shard.slots(self.configuration.shards()).map(self.bytes);
            (shard, Size { total: slots.clone().sum(), heaviest: slots.max().unwrap_or_default() })
        };
        let replica = |node: NodeId, members: Members| ReplicaReport {
            name: Some(node),
            members,
            is_ready: true,
            level: self.level,
            ..ReplicaReport::default()
        };
        let heard = |node: NodeId| {
            let own = self.plan.groups.iter().filter(|(_, at)| at.hosts().any(|host| host == node));
            let own = own.map(|(group, at)| {
                let sizes: Vec<_> = self.configuration.shards_of(*group).map(size).collect();
                let limited = sizes.iter().filter(|_| self.limit > 0);
                let memory = MemoryReport {
                    limit: self.limit,
                    shards: limited.map(|(shard, size)| (*shard, size.total)).collect(),
                    neighbours: Some((0, 0)),
                    resources: self.resources,
                    ..MemoryReport::default()
                };
                let shards = ShardsReport {
                    configuration: self.configuration.number,
                    keys: vec![[sizes.len() as u64, 0]],
                    sizes,
                    memory: Some(memory),
                    families: Some(self.families.clone()),
                    may_borrow: !self.unable.contains(group),
                    ..ShardsReport::default()
                };
                (
                    *group,
                    ReplicaReport {
                        shards: Some(shards),
                        ..replica(node, Members::of(at.hosts()))
                    },
                )
            });
            let replicas = own.chain([(MASTERS, replica(node, self.members.clone()))]).collect();
            let lost =
                self.down.iter().copied().filter(|_| self.impatient.contains(&node)).collect();
            let site = Some(self.sites.get(&node).cloned().unwrap_or_default());
            let report = Arc::new(Report {
                replicas,
                lost,
                site,
                load: vec![self.load],
                ..Report::default()
            });
            let silence = Duration::from_secs(if self.down.contains(&node) { 60 } else { 0 });
            (
                node,
                Heard {
                    earlier: report.clone(),
                    report,
                    silence,
                    has_reported: true,
                    ..Heard::default()
                },
            )
        };
        self.nodes = self.members.voters.iter().copied().map(heard).collect();
    }

    fn next(&self) -> Option<Step> {
        let config = Config {
            me: NodeId(1),
            groups: [(GroupId(1), nodes(1..=3))].into(),
            is_sharded: false,
            shards: self.shards,
        };
        let unused = self.view().groups_in(Stage::Dissolving).collect();
        let division =
            Division { voters: nodes(1..=3).into_iter().collect(), ..Division::default() };
        let (view, memory) = (self.view(), &Memory::of(self.view()));
        Planner { config: &config, view, memory, families: &FamilyView::of(view, memory), unused }
            .next(&division)
    }

    /// Carries out a change of the families, if one is due.
    fn regroup(&mut self) -> bool {
        let (view, memory) = (self.view(), &Memory::of(self.view()));
        let now = FamilyView::of(view, memory);
        let Some(Task::Regroup(group, next)) = now.task(view, memory) else { return false };
        let mut slots =
            now.families.transfers(&next).into_iter().flat_map(|way| [way.from, way.to]);
        assert!(next.is_valid() && slots.all(|slot| view.owner_of(slot) == Some(group)));
        (self.families.families, self.families.wishes) = (next.into(), now.wishes.into());
        true
    }

    /// Runs the planner until no step remains. Returns the number of shards that moved.
    fn settle(&mut self) -> usize {
        let mut moved = 0;
        for _ in 0..500 {
            self.report();
            let fullest = self.fullest();
            assert!(self.limit == 0 || fullest <= self.limit, "a node has {fullest} bytes");
            let live = self.members.voters.iter().find(|node| !self.down.contains(node));
            if let Some(change @ Change::Remove(_)) =
                members::change(self.view(), MASTERS, *live.expect("the cluster has it"))
            {
                self.members = self.members.after(&change).expect("the cluster has it");
                continue;
            }
            if self.regroup() {
                continue;
            }
            let Some(Step { plan, configuration, .. }) = self.next() else { return moved };
            if configuration.shards() == self.configuration.shards() {
                moved += configuration
                    .owners
                    .iter()
                    .zip(&self.configuration.owners)
                    .filter(|(new, old)| new != old)
                    .count();
            }
            for (group, at) in &plan.groups {
                let wanted = self.view().replicas();
                assert!(at.nodes.len() >= wanted, "{group} has fewer than {wanted} replicas");
            }
            (self.plan, self.configuration) = (plan, configuration);
        }
        panic!("the plan does not come to rest: {:?}", self.next());
    }

    fn fullest(&self) -> u64 {
        crate::Progress::of(self.view()).nodes.iter().map(|node| node.bytes).max().unwrap_or(0)
    }

    /// The lowest and highest value among the nodes.
    fn range(&self, of: fn(&crate::NodeLoad) -> u64) -> (u64, u64) {
        let all = crate::Progress::of(self.view()).nodes;
        (
            all.iter().map(of).min().expect("the cluster has it"),
            all.iter().map(of).max().expect("the cluster has it"),
        )
    }

    /// Grows a cluster node by node. Each letter is a node's zone, and a capital has twice the memory.
    fn in_zones(zones: &str) -> Cluster {
        let mut cluster = Cluster::of(3, |_| 1000);
        for (node, zone) in nodes(1..=9).into_iter().zip(zones.chars()) {
            cluster.add(node, zone);
        }
        cluster
    }

    fn add(&mut self, node: NodeId, zone: char) {
        let memory = if zone.is_uppercase() { 2000 } else { 1000 } * MIB + u64::from(node.0);
        self.sites.insert(node, Site::new(Some(zone.to_lowercase().to_string()), memory));
        self.members.voters.insert(node);
        self.settle();
    }

    fn replica_counts(&self) -> Vec<usize> {
        crate::Progress::of(self.view()).nodes.iter().map(|node| node.groups.len()).collect()
    }

    fn check_zones(&self) {
        let zones =
            |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().map(|it| self.view().zone(*it)));
        let most = zones(&self.view().staying()).len().min(3);
        for (group, at) in &self.plan.groups {
            assert_eq!(zones(&at.nodes).len(), most, "{group} is on {:?}", at.nodes);
        }
    }

    fn check_even(&self) {
        let (count, groups) = (self.members.voters.len(), &self.plan.groups);
        assert_eq!(groups.len(), if count > 3 { count } else { 1 });
        assert!(groups.values().all(|at| at.nodes.len() == 3));
        let firsts: BTreeSet<NodeId> = groups.values().map(|at| at.nodes[0]).collect();
        assert_eq!(firsts.len(), groups.len(), "no node leads two groups");
        let (least, most) = self.range(|node| node.bytes);
        assert!(most * 4 <= least * 5, "{count} nodes hold from {least} to {most} bytes");
    }
}

#[test]
fn nodes_are_balanced_after_each_join_and_leave() {
    let mut cluster = Cluster::of(3, |slot| 1000 + u64::from(slot % 7));
    for node in nodes(4..=9) {
        cluster.members.voters.insert(node);
        let (moved, shards) = (cluster.settle(), cluster.configuration.owners.len());
        cluster.check_even();
        assert!(
            node.0 == 4 || moved <= 2 * shards / node.0 as usize,
            "{moved} of {shards} shards for {node}"
        );
    }
    for node in nodes([2, 9, 1, 5, 7, 3]) {
        cluster.plan.leaving.insert(node);
        cluster.settle();
        assert_eq!(cluster.members.member_at(node), None);
        cluster.check_even();
    }
}

#[test]
fn shards_split_for_a_range_of_large_hash_slots_but_not_for_one_large_slot() {
    let one = Cluster::of(4, |slot| if slot == 7 { 100 * MIB } else { 1000 });
    assert_eq!(one.configuration.shards(), 64);
    let many = Cluster::of(4, |slot| if slot < 256 { MIB } else { 1000 });
    assert_eq!(many.configuration.shards(), 512);
    many.check_even();
}

#[test]
fn dead_node_is_removed_only_if_a_majority_agrees_and_enough_nodes_remain() {
    let lose = |count: u32, impatient: &[u32]| {
        let mut cluster = Cluster::of(count, |_| 1000);
        cluster.down.insert(NodeId(1));
        cluster.impatient = nodes(impatient.iter().copied()).into_iter().collect();
        cluster.settle();
        cluster.members.voters.len()
    };
    assert_eq!(lose(5, &[2, 3]), 5);
    assert_eq!(lose(5, &[2, 3, 4]), 4);
    assert_eq!(lose(3, &[2, 3]), 3);
}

#[test]
fn split_ends_only_when_every_group_has_adopted_it() {
    let mut cluster = Cluster::of(4, |_| 1000);
    (cluster.plan.is_splitting, cluster.configuration.number) = (true, 1000);
    assert!(cluster.next().is_none());
    cluster.report();
    assert!(cluster.next().is_some_and(|step| !step.plan.is_splitting));
}

#[test]
fn paused_planner_starts_no_move() {
    let mut cluster = Cluster::of(4, |_| 1000);
    cluster.plan.is_paused = true;
    cluster.plan.leaving.insert(NodeId(1));
    cluster.members.voters.insert(NodeId(5));
    let before = cluster.plan.clone();
    cluster.settle();
    assert_eq!(cluster.plan, before);
}

/// PLACEMENT-6.
#[test]
fn new_group_gets_no_shard_before_it_can_borrow_keys() {
    let mut cluster = Cluster::of(4, |_| 1000);
    cluster.members.voters.insert(NodeId(5));
    cluster.unable.insert(GroupId(5));
    assert_eq!(cluster.settle(), 0);
    cluster.unable.clear();
    assert!(cluster.settle() > 0);
}

/// PLACEMENT-2.
#[test]
fn voter_is_removed_only_after_its_successor_votes_and_a_majority_is_up() {
    let group = GroupId(1);
    let change = |voters: &[u32], down: &[u32]| {
        let mut cluster = Cluster::of(3, |_| 1000);
        cluster.members.voters.insert(NodeId(4));
        cluster.plan.groups.get_mut(&group).expect("the cluster has it").nodes = nodes([1, 2, 4]);
        cluster.down = nodes(down.iter().copied()).into_iter().collect();
        cluster.report();
        let own = &mut cluster.nodes.get_mut(&NodeId(1)).expect("the cluster has it").report;
        Arc::make_mut(own).replicas.get_mut(&group).expect("the cluster has it").members =
            Members::of(nodes(voters.iter().copied()));
        members::change(cluster.view(), group, NodeId(1))
    };
    let removal = Change::RemoveIf { node: NodeId(3).in_generation(1), voters: nodes(1..=4) };
    assert_eq!(change(&[1, 2, 3, 4], &[]), Some(removal));
    assert_eq!(change(&[1, 2, 3], &[]), None, "n4 does not vote yet");
    assert_eq!(change(&[1, 2, 3, 4], &[2, 4]), None, "n1 would be alone");
}

/// PLACEMENT-2.
#[test]
fn one_change_swaps_a_voter_for_a_learner_that_has_the_state() {
    let (group, learner) = (GroupId(1), NodeId(4));
    let change = |learned: u64, down: &[u32]| {
        let mut cluster = Cluster::of(3, |_| 1000);
        cluster.members.voters.insert(learner);
        cluster.plan.groups.get_mut(&group).expect("the cluster has it").nodes = nodes([1, 2, 4]);
        cluster.down = nodes(down.iter().copied()).into_iter().collect();
        cluster.report();
        for (node, heard) in &mut cluster.nodes {
            if let Some(own) = Arc::make_mut(&mut heard.report).replicas.get_mut(&group) {
                own.members = Members { learners: [learner].into(), ..Members::of(nodes(1..=3)) };
                (own.applied, own.leads) =
                    (if *node == learner { learned } else { 9 }, node.0 == 1);
            }
            heard.earlier = heard.report.clone();
        }
        let planned = cluster.next().map(|step| step.plan.groups[&group].nodes.clone());
        (members::change(cluster.view(), group, NodeId(1)), planned)
    };
    let swap = Change::Promote { learner, replaced: Some(NodeId(3)) };
    assert_eq!(change(9, &[]).0, Some(swap.clone()));
    assert_eq!(change(9, &[3]).0, Some(swap));
    assert_eq!(change(5, &[3]).0, None, "the lost voter may return before the copy has ended");
    assert_eq!(change(9, &[4]), (None, Some(nodes(1..=3))), "the voter gets its place back");
}

/// PLACEMENT-7. `settle` checks the limit after every step.
#[test]
fn full_store_spreads_to_new_nodes_within_the_memory_limit() {
    let mut cluster = Cluster::of(4, |_| 1000);
    cluster.limit = cluster.fullest();
    for node in nodes(5..=8) {
        cluster.members.voters.insert(node);
        cluster.settle();
        cluster.check_even();
    }
}

/// PLACEMENT-7.
#[test]
fn node_leaves_if_its_keys_fit_elsewhere_or_reports_why_it_waits() {
    const TOTAL: u64 = 16_384 * 1000;
    for (count, node) in (4..=sized(5, 8)).flat_map(|count| [(count, 1), (count, count - 1)]) {
        let mut cluster = Cluster::of(count, |_| 1000);
        let needed = 3 * TOTAL / u64::from(count - 1);
        cluster.limit = needed * 95 / 100;
        cluster.report();
        assert!(crate::Progress::of(cluster.view()).objection_to_removing(NodeId(node)).is_some());
        cluster.plan.leaving.insert(NodeId(node));
        cluster.settle();
        let moves = crate::Progress::of(cluster.view()).moves;
        assert!(moves.iter().any(crate::Move::waits_for_memory), "{moves:?}");
        // Replicas move as a whole, so some room stays unused.
        cluster.limit = needed * 120 / 100;
        cluster.settle();
        assert_eq!(cluster.members.member_at(NodeId(node)), None, "n{node} of {count}");
    }
}

#[test]
fn over_limit_group_gets_a_repeated_memory_update_only_after_a_pause() {
    let mut cluster = Cluster::of(4, |_| 1000);
    cluster.limit = cluster.fullest() * 9 / 10;
    cluster.report();
    let (group, memory) = (GroupId(1), Memory::of(cluster.view()));
    let shards = cluster.view().furthest(group).and_then(|one| one.shards.clone());
    let own = shards.and_then(|shards| shards.memory).expect("the cluster has it");
    // The neighbours' reports still show the former policy, which evicts nothing.
    let mut own = MemoryReport { can_evict: true, is_cache: true, ..own };
    own.neighbours = memory.news_for(group, &own, false);
    assert!(matches!(own.neighbours, Some((1.., 0))), "{:?}", own.neighbours);
    assert_eq!(memory.news_for(group, &own, false), None);
    assert_eq!(memory.news_for(group, &own, true), own.neighbours);
}

#[test]
fn keys_are_not_counted_while_reports_disagree_on_a_shard() {
    let mut cluster = Cluster::of(5, |_| 1);
    cluster.report();
    let counts = cluster.view().keys().expect("the reports agree");
    let keys: u64 = counts.values().map(|databases| databases[0][0]).sum();
    assert_eq!(keys, u64::from(cluster.configuration.shards()));
    // One group has given up a shard, and its new group has not reported it yet.
    for heard in cluster.nodes.values_mut() {
        let replica = Arc::make_mut(&mut heard.report).replicas.get_mut(&GroupId(1));
        replica.and_then(|replica| replica.shards.as_mut()?.sizes.pop());
    }
    assert_eq!(cluster.view().keys(), None);
}

#[test]
fn families_visit_each_group_once_and_end_in_different_groups() {
    let mut cluster = Cluster::of(6, |_| 1024);
    for name in ["a:", "b:", "c:"] {
        cluster.families.usage.pairs.insert([name; 2].map(|text| Pattern::prefix(text.as_bytes())));
        assert!((5..10).contains(&cluster.settle()));
    }
    let rules = cluster.families.families.rules();
    assert!(rules.iter().all(|rule| rule.is_complete()));
    assert_eq!(
        BTreeSet::from_iter(rules.iter().map(|rule| cluster.view().owner_of(rule.home))).len(),
        3
    );
    assert!(cluster.configuration.counts().values().all(|count| (9..=12).contains(count)));
}

#[test]
fn five_families_gather_in_hardly_more_steps_than_one() {
    let steps = |count: u8| {
        let mut cluster = Cluster::of(6, |_| 1024);
        let pairs = (0..count).map(|name| [name; 2].map(|name| Pattern::prefix(&[b'a' + name])));
        cluster.families.usage.pairs.extend(pairs);
        cluster.settle();
        let rules = cluster.families.families.rules().iter().filter(|rule| rule.is_complete());
        let groups = BTreeSet::from_iter(rules.map(|rule| cluster.view().owner_of(rule.home)));
        assert_eq!(groups.len(), usize::from(count));
        cluster.families.families.epoch()
    };
    assert!(steps(5) <= steps(1) + 1, "{} steps instead of {}", steps(5), steps(1));
}

#[test]
fn family_above_half_of_the_memory_limit_is_spread_again() {
    let mut cluster = Cluster::of(4, |_| 1024);
    cluster.limit = 100 * MIB;
    cluster.families.usage.pairs.insert([b"a:"; 2].map(|text| Pattern::prefix(text)));
    cluster.settle();
    cluster.families.sizes.insert(cluster.families.families.rules()[0].home, (1, 51 * MIB));
    cluster.settle();
    assert_eq!(cluster.families.families.rules(), []);
    assert!(
        cluster.families.wishes.with(Choice::Forbid).any(|(_, wish)| wish.cause == Cause::Size)
    );
}

#[test]
fn family_widens_without_spreading_first() {
    let (mut cluster, wide) = (Cluster::of(6, |_| 1024), Pattern::prefix(b"q:"));
    for pair in [[Pattern::key(b"q:a"), Pattern::key(b"q:b")], [wide.clone(), wide.clone()]] {
        cluster.families.usage.pairs.insert(pair);
        assert!(cluster.settle() < 10);
    }
    assert!(matches!(cluster.families.families.rules(), [only] if only.pattern == wide));
}

#[test]
fn family_leaves_the_last_tenth_of_a_node_alone_and_says_so() {
    let mut cluster = Cluster::of(6, |_| 1024);
    cluster.limit = 9 * MIB - MIB / 4;
    cluster.families.usage.pairs.insert([b"a:"; 2].map(|text| Pattern::prefix(text)));
    let before = cluster.fullest();
    cluster.settle();
    assert!(cluster.fullest() <= before);
    let shown = crate::Progress::of(cluster.view()).families;
    assert!(shown[0].why.contains("waits for memory"), "{shown:?}");
}

/// PLACEMENT-8.
#[test]
fn replicas_spread_over_the_zones_in_any_order_of_joining() {
    for number in (0..3_u32.pow(6)).step_by(sized(13, 1)) {
        let zone = |place: u32| char::from(b'a' + (number / 3_u32.pow(place) % 3) as u8);
        let zones: String = (0..6).map(zone).collect();
        // The names of the zones do not matter.
        if zones.starts_with('a') && !zones.trim_start_matches('a').starts_with('c') {
            let mut cluster = Cluster::in_zones(&zones);
            cluster.check_zones();
            cluster.plan.leaving.insert(NodeId(2));
            cluster.settle();
            cluster.check_zones();
        }
    }
    Cluster::in_zones("aabbcc").check_even();
    assert_eq!(Cluster::in_zones("abcabca").range(|node| node.groups.len() as u64), (2, 4));
}

/// PLACEMENT-8.
#[test]
fn silence_is_excused_only_while_a_whole_zone_is_silent() {
    let excused = |zones: &str, down: &[u32]| {
        let mut cluster = Cluster::in_zones(zones);
        cluster.down = nodes(down.iter().copied()).into_iter().collect();
        cluster.report();
        cluster.view().excused()
    };
    assert_eq!(excused("abcabca", &[2, 5, 7]), nodes([2, 5]));
    assert_eq!(excused("abca", &[2]), nodes([2]), "two replicas would share a zone");
    assert_eq!(excused("abcd", &[2]), nodes([]));
}

#[test]
fn last_node_of_a_returning_zone_gets_the_whole_time_again() {
    let (mut cluster, late) = (Cluster::in_zones("abcabc"), NodeId(5));
    let limit = Duration::from_secs(cluster.plan.lost_after_s.into());
    let mut overdue = |silence| {
        cluster.nodes.insert(late, Heard { silence, excused: 2 * limit, ..Heard::default() });
        cluster.view().overdue()
    };
    assert_eq!(overdue(2 * limit + limit / 2), [].into());
    assert_eq!(overdue(3 * limit), [late].into());
}

#[test]
fn lost_node_is_replaced_within_its_zone() {
    let mut cluster = Cluster::in_zones("abcabc");
    (cluster.down, cluster.impatient) = ([NodeId(2)].into(), cluster.members.voters.clone());
    cluster.settle();
    assert_eq!(cluster.replica_counts().len(), 5);
    cluster.check_zones();
}

#[test]
fn nodes_get_replicas_in_proportion_to_their_memory_up_to_the_limit() {
    let mut cluster = Cluster::in_zones("abcABC");
    assert_eq!(cluster.replica_counts(), [2, 2, 2, 4, 4, 4]);
    cluster.limit = 900 * MIB;
    cluster.settle();
    assert_eq!(cluster.replica_counts(), [3; 6]);
}

/// A store of 8 GiB.
const LARGE: fn(u16) -> u64 = |_| MIB / 2;

#[test]
fn small_store_stays_in_one_group_and_a_further_node_replaces_a_lost_one() {
    let mut cluster = Cluster::on_demand(9, |_| 1000);
    assert_eq!(cluster.replica_counts(), [1, 1, 1, 0, 0, 0, 0, 0, 0]);
    (cluster.down, cluster.impatient) = ([NodeId(2)].into(), nodes(1..=9).into_iter().collect());
    cluster.settle();
    assert_eq!(cluster.replica_counts(), [1, 1, 1, 0, 0, 0, 0, 0]);
    assert_eq!(cluster.configuration.shards(), 1);
}

#[test]
fn large_store_has_the_fewest_groups_that_even_out_its_nodes() {
    let mut cluster = Cluster::on_demand(3, LARGE);
    assert_eq!(cluster.configuration.shards(), 1);
    for (node, groups) in nodes(4..=9).into_iter().zip([4, 5, 2, 7, 8, 3]) {
        cluster.members.voters.insert(node);
        cluster.settle();
        let (least, most) = cluster.range(|node| node.bytes);
        assert!(cluster.plan.groups.len() == groups && most * 4 <= least * 5, "{:?}", cluster.plan);
    }
}

#[test]
fn store_spreads_by_memory_by_disk_and_by_load_that_groups_can_share() {
    let groups = |change: &dyn Fn(&mut Cluster)| {
        let mut cluster = Cluster::on_demand(6, |_| 1024);
        change(&mut cluster);
        cluster.settle();
        cluster.plan.groups.len()
    };
    assert_eq!([64, 63].map(|limit| groups(&|it| it.limit = limit * MIB)), [1, 2]);
    let machines =
        |memory| nodes(1..=6).into_iter().map(move |it| (it, Site::new(None, memory * MIB)));
    assert_eq!([64, 63].map(|memory| groups(&|it| it.sites = machines(memory).collect())), [1, 2]);
    let left = |room, busy_percent| {
        Some(Resources { room_bytes: room * MIB, is_full: false, busy_percent })
    };
    assert_eq!([24, 23].map(|room| groups(&|it| it.resources = left(room, 0))), [1, 2]);
    let loaded = |(busy, heaviest)| {
        groups(&|it| (it.resources, it.load) = (left(99, busy), Size { total: 9000, heaviest }))
    };
    assert_eq!([(49, 10), (90, 3000), (50, 10)].map(loaded), [1, 1, 2]);
}

#[test]
fn operator_sets_the_groups_of_a_small_store() {
    let mut cluster = Cluster::on_demand(6, |_| 1000);
    for (wanted, groups) in [(1, 1), (5, 5), (0, 2)] {
        cluster.plan.groups_wanted = wanted;
        cluster.settle();
        assert_eq!(cluster.plan.groups.len(), groups);
    }
}

#[test]
fn crowded_store_dissolves_no_group_when_it_grows() {
    let mut cluster = Cluster::on_demand(5, LARGE);
    cluster.limit = cluster.fullest() * 21 / 20;
    cluster.members.voters.insert(NodeId(6));
    cluster.settle();
    assert_eq!(cluster.replica_counts(), [3; 6]);
}

#[test]
fn store_that_was_divided_by_an_operator_has_a_group_for_each_node() {
    let mut cluster = Cluster::on_demand(6, |_| 1000);
    cluster.configuration = cluster.configuration.split(crate::SHARDS);
    cluster.settle();
    cluster.check_even();
}

#[test]
fn shards_that_move_together_fit_on_the_disks() {
    let mut cluster = Cluster::of(4, |_| 4096);
    let first = *cluster.plan.groups.keys().next().expect("it has four");
    cluster.configuration.owners.fill(first);
    // A shard has 1 MiB, and half as much again is rewritten.
    cluster.resources = Some(Resources { room_bytes: 3 * MIB, ..Resources::default() });
    cluster.report();
    let next = cluster.next().expect("the groups are uneven").configuration;
    for node in &cluster.plan.groups[&first].nodes {
        let arrives = |owner: &&GroupId| **owner != first && next.groups[owner].contains(node);
        assert!((1..=2).contains(&next.owners.iter().filter(arrives).count()), "{next:?}");
    }
}

#[test]
fn shards_split_if_full_disks_have_no_room_to_move_one() {
    let next = |bytes: fn(u16) -> u64, room_mib: u64| {
        let mut cluster = Cluster::of(4, bytes);
        let first = *cluster.plan.groups.keys().next().expect("it has four");
        cluster.configuration.owners.fill(first);
        let room_bytes = room_mib * MIB;
        cluster.resources = Some(Resources { room_bytes, is_full: true, ..Resources::default() });
        cluster.report();
        cluster.next().map(|step| step.text).unwrap_or_default()
    };
    // Sixteen shards have two queues each.
    let pairs = |slot| if slot < 4096 && slot % 128 == 0 { 4 * MIB } else { 0 };
    assert_eq!(
        next(pairs, 10),
        "the shards split into 128, since full disks have no room to move s0"
    );
    assert_eq!(next(|slot| if slot % 1024 == 0 { 8 * MIB } else { 10 }, 10), "", "it cannot help");
    assert_eq!(next(|_| 8192, 1), "", "small shards fit once checkpoints have freed space");
}

#[test]
fn small_replicas_leave_full_disks_before_any_shard_does() {
    let mut cluster = Cluster::of(4, |_| 4096);
    let first = *cluster.plan.groups.keys().next().expect("it has four");
    cluster.configuration.owners.fill(first);
    cluster.resources = Some(Resources { room_bytes: 3 * MIB, ..Resources::default() });
    cluster.plan.groups_wanted = 4;
    cluster.members.voters.insert(NodeId(5));
    cluster.report();
    let Step { plan, configuration, .. } = cluster.next().expect("n5 has nothing");
    let moving = plan.groups.iter().find(|(_, at)| at.moving.is_some());
    assert!(moving.is_some_and(|(group, _)| *group != first), "{plan:?}");
    assert_eq!(configuration, cluster.configuration);
}
