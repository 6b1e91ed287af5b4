//! The hash slot map (GATEWAY-6): every slot always maps to a node.

use std::{collections::BTreeMap, sync::Arc};

use crate::common::{Server, groups, member, sharded, status};
use quorate_gateway::{AnswerDecoder, resp::Value};
use quorate_gateway::{ClusterStatus, GroupSummary, NodeInfo, SlotRange};
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Configuration, ShardId};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const SLOTS: u16 = 16_384;

/// Builds a configuration from shard owners, with the groups of `sharded`.
fn configuration(number: u64, owners: &[u32]) -> Arc<Configuration> {
    let owners = owners.iter().map(|group| GroupId(*group)).collect();
    Arc::new(Configuration {
        splits: 0,
        number,
        owners,
        groups: sharded().topology.groups().clone(),
    })
}

/// The ranges, each with the number of the node to ask, whether it leads, and the replicas.
fn ranges(node: &NodeInfo) -> Vec<(u16, u16, u32, bool, Vec<u32>)> {
    let members: Vec<_> = node.members().collect();
    let number = |place: &usize| members[*place].node.0;
    let range = |SlotRange { slots, row }: &SlotRange| {
        let replicas = row.replicas.iter().map(number).collect();
        (*slots.start(), *slots.end(), number(&row.first), row.leads, replicas)
    };
    node.topology.map().ranges().iter().map(range).collect()
}

#[test]
fn unsharded_store_maps_all_slots_to_one_group_on_all_nodes() {
    let mut node = crate::common::node();
    assert_eq!(ranges(&node), [(0, 16383, 2, true, vec![1, 3])]);
    node.on_peer(NodeId(3), false);
    assert_eq!(ranges(&node), [(0, 16383, 2, true, vec![1])]);
    assert!(node.topology.map().row(0).reachable);
    node.on_peer(NodeId(2), false);
    assert_eq!(ranges(&node), [(0, 16383, 1, false, vec![])], "a dead leader is nobody to ask");
    assert!(!node.topology.map().row(16383).reachable);
    node.on_status(&status(&[(1, 1)]));
    assert_eq!(ranges(&node), [(0, 16383, 1, true, vec![])]);
    assert!(!node.is_sharded());
    node.on_configured(configuration(5, &[2, 3]));
    assert!(node.is_sharded(), "the first configuration divides the store");
}

#[test]
fn reconnected_leader_is_not_trusted_until_the_next_status() {
    let mut node = crate::common::node();
    node.on_peer(NodeId(2), false);
    // The replica here may not have noticed yet.
    node.on_status(&status(&[(1, 2)]));
    node.on_peer(NodeId(2), true);
    assert_eq!(ranges(&node), [(0, 16383, 1, false, vec![2, 3])]);
    node.on_status(&status(&[(1, 2)]));
    assert_eq!(ranges(&node), [(0, 16383, 2, true, vec![1, 3])]);
}

#[test]
fn each_slot_maps_to_the_leader_of_its_group() {
    let mut node = sharded();
    node.on_status(&status(&[(1, 3)]));
    assert_eq!(ranges(&node), [(0, 16383, 1, false, vec![])], "nobody has a shard yet");
    node.on_configured(configuration(1, &[1, 2, 3, 1]));
    let expected = [
        (0, 4095, 3, true, vec![1, 2]),
        // The other groups' leaders are unknown here, so the first reachable node is used.
        (4096, 8191, 2, false, vec![3, 4]),
        (8192, 12287, 4, false, vec![]),
        (12288, 16383, 3, true, vec![1, 2]),
    ];
    assert_eq!(ranges(&node), expected);

    node.on_peer(NodeId(3), false);
    node.on_peer(NodeId(4), false);
    let expected = [
        (0, 4095, 1, false, vec![2]),
        (4096, 8191, 2, false, vec![]),
        (8192, 12287, 1, false, vec![]),
        (12288, 16383, 1, false, vec![2]),
    ];
    assert_eq!(ranges(&node), expected);
    let reachable = [0, 4096, 8192].map(|slot| node.topology.map().row(slot).reachable);
    assert_eq!(reachable, [true, true, false], "one of the three of g2 is there, none of g3");
    node.on_peer(NodeId(2), false);
    let reachable = [0, 4096, 8192].map(|slot| node.topology.map().row(slot).reachable);
    assert_eq!(reachable, [false; 3], "this node alone is no majority of g1");
}

#[test]
fn unowned_slots_keep_their_last_node() {
    let mut node = sharded();
    node.on_configured(configuration(1, &[1, 3]));
    node.on_status(&status(&[(1, 2)]));
    node.on_configured(configuration(2, &[0, 0]));
    assert_eq!(ranges(&node), [(0, 8191, 2, false, vec![]), (8192, 16383, 4, false, vec![])]);
    node.on_peer(NodeId(4), false);
    assert_eq!(ranges(&node), [(0, 8191, 2, false, vec![]), (8192, 16383, 1, false, vec![])]);
    assert!(node.topology.map().ranges().iter().all(|range| !range.row.owned));
}

#[test]
fn slot_map_ignores_older_configurations() {
    let mut node = sharded();
    let formed = Configuration { owners: vec![GroupId(0); 2], ..Configuration::default() };
    node.on_configured(Arc::new(formed));
    assert_eq!(
        node.topology.configuration().shards(),
        2,
        "the number of shards is agreed on as number 0"
    );
    node.on_configured(configuration(7, &[2, 2]));
    node.on_configured(configuration(6, &[3, 3]));
    assert_eq!(node.topology.configuration().number, 7);
    assert_eq!(ranges(&node), [(0, 16383, 2, false, vec![3, 4])]);
}

/// A node in a cluster of up to seven, which receives random updates.
struct Walk {
    rng: ChaCha8Rng,
    node: NodeInfo,
    shards: u16,
    number: u64,
}

impl Walk {
    fn new(seed: u64) -> Walk {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes = rng.random_range(1..=7);
        let mut node = crate::common::node();
        node.on_members(member(1), (2..=nodes).map(member).collect());
        let shards = match rng.random_range(0..4) {
            0 => SLOTS,
            1 => rng.random_range(1..=SLOTS),
            _ => rng.random_range(1..=64),
        };
        let mut all = groups(&[]);
        if rng.random_range(0..5) > 0 {
            for group in 1..=rng.random_range(1..=5_u32) {
                let mut members: Vec<u32> = (1..=u32::from(nodes)).collect();
                members.retain(|_| rng.random());
                all.extend(groups(&[(group, &members)]));
            }
        }
        node.topology.on_groups(all);
        Walk { rng, node, shards, number: 0 }
    }

    fn step(&mut self) {
        let Walk { rng, node, shards, number } = self;
        match rng.random_range(0..3) {
            0 => node.on_peer(NodeId(rng.random_range(1..=8)), rng.random()),
            1 => {
                let leader = |rng: &mut ChaCha8Rng| {
                    rng.random::<bool>().then(|| NodeId(rng.random_range(1..=8)))
                };
                let groups = (1..=5).map(GroupId).map(|group| {
                    (group, GroupSummary { leader: leader(rng), ..GroupSummary::default() })
                });
                let status = ClusterStatus { groups: groups.collect() };
                node.on_status(&status);
            }
            _ => {
                *number += 1;
                let owner = |_| GroupId(rng.random_range(0..=node.topology.groups().len() as u32));
                // Assign either contiguous runs of shards to one group, or each shard
                // independently.
                let owners: Vec<GroupId> = (0..*shards).map(owner).collect();
                let configuration = Configuration {
                    splits: 0,
                    number: *number,
                    owners,
                    groups: node.topology.groups().clone(),
                };
                node.on_configured(Arc::new(configuration));
            }
        }
    }

    /// Checks each slot of the map against an independently computed route.
    fn check(&self, before: &NodeInfo) {
        let node = &self.node;
        let members: Vec<_> = node.members().collect();
        let alive = |n: &NodeId| members.iter().any(|m| m.node == *n && m.alive);
        let all: Vec<NodeId> = members.iter().map(|m| m.node).collect();
        let (me, shards) = (node.topology.own().node, node.topology.configuration().shards());
        for slot in 0..SLOTS {
            let row = node.topology.map().row(slot);
            let first = members[row.first].node;
            assert!(first == me || alive(&first), "h{slot}: a dead node");
            let (group, of) = match (node.is_sharded(), shards) {
                (false, _) => (Some(GroupId(1)), &all),
                (true, 0) => (None, &all),
                (true, _) => {
                    let group = node.topology.configuration().owner(ShardId::of_slot(slot, shards));
                    let of =
                        group.and_then(|group| node.topology.configuration().groups.get(&group));
                    (group.filter(|_| of.is_some()), of.unwrap_or(&all))
                }
            };
            assert_eq!(row.owned, group.is_some(), "h{slot}");
            let Some(group) = group else {
                let last =
                    before.members().nth(before.topology.map().row(slot).first).map(|m| m.node);
                let expected = last.filter(alive).unwrap_or(me);
                assert_eq!((first, row.leads), (expected, false), "h{slot}");
                assert!(row.replicas.is_empty() && !row.reachable, "h{slot}");
                continue;
            };
            let leader = node.topology.leader(group).filter(|leader| alive(leader));
            let in_group = of.iter().copied().find(|n| *n == me);
            let guess = in_group.or(of.iter().copied().find(alive)).unwrap_or(me);
            assert_eq!((first, row.leads), (leader.unwrap_or(guess), leader.is_some()));
            let replicas: Vec<NodeId> = row.replicas.iter().map(|r| members[*r].node).collect();
            let others: Vec<NodeId> =
                of.iter().copied().filter(|n| *n != first && alive(n)).collect();
            assert_eq!(replicas, others, "h{slot}");
        }
        let mut next = 0;
        for (at, SlotRange { slots, row }) in node.topology.map().ranges().iter().enumerate() {
            assert_eq!(*slots.start(), next, "a gap, or twice");
            next = slots.end() + 1;
            let following = node.topology.map().ranges().get(at + 1);
            assert!(following.is_none_or(|next| next.row != *row), "ranges that could be one");
        }
        assert_eq!(next, SLOTS);
    }
}

#[test]
fn slot_map_always_covers_all_slots() {
    let (mut sharded, seeds) = (0, sized(12, 60));
    for seed in 0..seeds {
        let mut walk = Walk::new(seed);
        sharded += u64::from(walk.node.is_sharded());
        for _ in 0..12 {
            let before = walk.node.clone();
            walk.step();
            walk.check(&before);
        }
        check_answers(Server::of(walk.node), seed);
    }
    assert!((seeds / 3..seeds).contains(&sharded), "both kinds are tried: {sharded}");
}

fn decoded(server: &mut Server, words: &[&str]) -> Value {
    let mut decoder = AnswerDecoder::default();
    decoder.buffer().extend_from_slice(&server.send(&crate::common::request(words)));
    decoder.decode().expect("well formed").expect("whole")
}

fn array(value: &Value) -> &[Value] {
    let Value::Array(items) = value else { panic!("{value:?}") };
    items
}

fn integer(value: &Value) -> u16 {
    let Value::Integer(number) = value else { panic!("{value:?}") };
    u16::try_from(*number).expect("a slot, or a port")
}

/// Checks that replies to clients agree with the map.
fn check_answers(mut server: Server, seed: u64) {
    let leader_of = |node: &NodeInfo, slot: u16| {
        let first = node.topology.map().row(slot).first;
        node.members().nth(first).map(|member| member.port)
    };
    let slots = decoded(&mut server, &["CLUSTER", "SLOTS"]);
    let mut next = 0;
    for range in array(&slots) {
        let (start, end) = (integer(&array(range)[0]), integer(&array(range)[1]));
        assert_eq!(start, next, "seed {seed}");
        next = end + 1;
        let port = integer(&array(&array(range)[2])[1]);
        assert!((start..=end).all(|slot| leader_of(&server.node, slot) == Some(port)));
    }
    assert_eq!(next, SLOTS, "seed {seed}");

    let Value::Bulk(nodes) = decoded(&mut server, &["CLUSTER", "NODES"]) else { panic!() };
    let nodes = String::from_utf8(nodes.to_vec()).expect("text");
    assert_eq!(nodes.matches("myself").count(), 1);
    assert_eq!(nodes.lines().count(), server.node.members().count());
    let mut ports = BTreeMap::new();
    for line in nodes.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let port = words[1].split([':', '@']).nth(1).and_then(|port| port.parse::<u16>().ok());
        for range in &words[8..] {
            let (start, end) = range.split_once('-').unwrap_or((range, range));
            let ends = (start.parse::<u16>().unwrap(), end.parse::<u16>().unwrap());
            assert!((ends.0..=ends.1).all(|slot| ports.insert(slot, port).is_none()));
        }
    }
    assert_eq!(ports.len(), usize::from(SLOTS));
    assert!(ports.into_iter().all(|(slot, port)| leader_of(&server.node, slot) == port));

    let shards = decoded(&mut server, &["CLUSTER", "SHARDS"]);
    let ends = array(&shards).iter().flat_map(|shard| array(&array(shard)[1]).chunks(2));
    let sizes = ends.map(|ends| u32::from(integer(&ends[1]) - integer(&ends[0])) + 1);
    assert_eq!(sizes.sum::<u32>(), u32::from(SLOTS));
}
