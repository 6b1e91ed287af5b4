//! Balances shards and leaders. These functions do not depend on node state or on the plan.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::ShardId;

use crate::{memory::Memory, messages::Size};

/// Below these thresholds for size and load, shards are balanced by count alone.
const BYTES_MIN: u64 = 1024 * 1024;
const LOAD_MIN: u64 = 500;
/// Groups count as balanced while the heaviest exceeds the lightest by less than this fraction of
/// their mean.
const TOLERANCE: f64 = 0.2;
/// The maximum bytes that one configuration moves, so that a pause takes effect soon. At least one
/// shard always moves.
const ROUND_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// A shard's share of the store's bytes and load.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weight {
    /// The shares of all shards add up to 1.
    pub(crate) share: f64,
    /// The share without the shard's heaviest hash slot.
    pub(crate) divisible: f64,
    pub(crate) bytes: u64,
    /// Whether the shard has a family's home. It does not move to even out the groups.
    pub(crate) is_home: bool,
}

/// Computes the shards' weights. Bytes and load count equally. Families do not count, because a queue's
/// backlog comes and goes, and would drive the other keys back and forth. Their bytes count if the
/// store `is_crowded`, so that other shards make room.
pub(crate) fn weigh(
    sizes: &[Size],
    load: &[Size],
    homes: &BTreeSet<ShardId>,
    is_crowded: bool,
) -> Vec<Weight> {
    let is_home = |shard: usize| homes.contains(&ShardId(shard as u16));
    let counted = [(sizes, is_crowded), (load, false)].map(|(of, counts_family)| {
        let size = |(shard, size): (usize, &Size)| {
            let total = size.total.saturating_sub(if counts_family { 0 } else { size.heaviest });
            if is_home(shard) { Size { total, heaviest: total } } else { *size }
        };
        Vec::from_iter(of.iter().enumerate().map(size))
    });
    let sum = |of: &[Size]| of.iter().fold(0, |sum: u64, one| sum.saturating_add(one.total));
    let measures = counted.iter().map(Vec::as_slice).zip([BYTES_MIN, LOAD_MIN]);
    let measures: Vec<(&[Size], f64)> =
        measures.filter(|(of, min)| sum(of) >= *min).map(|(of, _)| (of, sum(of) as f64)).collect();
    let weight = |shard: usize| {
        let mean = |part: fn(Size) -> u64| {
            let parts = measures.iter().map(|(of, sum)| part(of[shard]) as f64 / sum);
            parts.sum::<f64>() / measures.len() as f64
        };
        let (bytes, is_home) = (sizes[shard].total, is_home(shard));
        match measures.is_empty() {
            true => Weight { share: 1.0 / sizes.len() as f64, divisible: 0.0, bytes, is_home },
            false => {
                let divisible = mean(|size| size.total.saturating_sub(size.heaviest));
                Weight { share: mean(|size| size.total), divisible, bytes, is_home }
            }
        }
    };
    (0..sizes.len()).map(weight).collect()
}

/// Moves all shards to the groups in `serving`, and balances them among those groups. A shard moves
/// only if it fits. Returns the number of moved shards.
pub(crate) fn spread_shards(
    owners: &mut [GroupId],
    weights: &[Weight],
    serving: &[GroupId],
    mut memory: Memory,
) -> usize {
    let mut sums: BTreeMap<GroupId, (f64, usize)> =
        serving.iter().map(|id| (*id, (0.0, 0))).collect();
    for (owner, weight) in owners.iter().zip(weights) {
        if let Some((sum, count)) = sums.get_mut(owner) {
            (*sum, *count) = (*sum + weight.share, *count + 1);
        }
    }
    let (before, may_refuse) = (owners.to_vec(), memory.may_refuse());
    let (mut bytes, mut tolerance) = (0, TOLERANCE / serving.len().max(1) as f64);
    // Each move lowers the sum of squared weights. The bound guarantees termination despite
    // rounding errors.
    for _ in 0..4 * owners.len() {
        let mut lightest: Vec<(GroupId, (f64, usize))> = sums.clone().into_iter().collect();
        lightest
            .sort_by(|(_, one), (_, other)| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
        // If everything fits, only the lightest group needs to be tried as a destination.
        lightest.truncate(if may_refuse { usize::MAX } else { 1 });
        let by_share =
            |one: &usize, other: &usize| weights[*one].share.total_cmp(&weights[*other].share);
        let of_heaviest = |one: &usize, other: &usize| {
            sums[&owners[*one]].0.total_cmp(&sums[&owners[*other]].0).then(by_share(one, other))
        };
        let shard_for = |(to, (least, _)): (GroupId, (f64, usize))| {
            let fits = |shard: &usize| memory.admits_shard(*shard, to);
            let homeless = (0..owners.len()).filter(|shard| !sums.contains_key(&owners[*shard]));
            // Moving a shard heavier than half the gap would only reverse the imbalance.
            let evens = |shard: &usize| {
                let Some((sum, _)) = sums.get(&owners[*shard]) else { return false };
                let (gap, share) = (sum - least, weights[*shard].share);
                gap > tolerance && share > 0.0 && share < gap * 0.7 && !weights[*shard].is_home
            };
            let shard = (homeless.filter(fits).max_by(by_share))
                .or_else(|| (0..owners.len()).filter(evens).filter(fits).max_by(of_heaviest));
            Some((shard?, to))
        };
        let next = lightest.into_iter().find_map(shard_for);
        let Some((shard, to)) = next.filter(|_| bytes < ROUND_BYTES_MAX) else { break };
        memory.reserve(shard, to);
        let Weight { share, bytes: size, .. } = weights[shard];
        sums.entry(owners[shard])
            .and_modify(|(sum, count)| (*sum, *count) = (*sum - share, *count - 1));
        sums.entry(to).and_modify(|(sum, count)| (*sum, *count) = (*sum + share, *count + 1));
        owners[shard] = to;
        // Once shards move, balance well below the threshold, so that noise does not trigger
        // another round.
        (bytes, tolerance) = (bytes + size, tolerance.min(TOLERANCE / 4.0 / serving.len() as f64));
    }
    owners.iter().zip(&before).filter(|(after, before)| after != before).count()
}

/// Reorders each group's nodes to balance the preferred leaders, which come first. Stops when no
/// chain of leader handovers improves the balance.
pub(crate) fn spread_leaders(groups: &mut BTreeMap<GroupId, Vec<NodeId>>) {
    loop {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        groups
            .values()
            .filter_map(|nodes| nodes.first())
            .for_each(|node| *counts.entry(*node).or_default() += 1);
        let relieves = |(node, count): (&NodeId, &usize)| {
            let has_room = |other| counts.get(&other).copied().unwrap_or_default() + 2 <= *count;
            hand_over(groups, *node, &has_room, &mut BTreeSet::from([*node]))
        };
        if !counts.iter().any(relieves) {
            return;
        }
    }
}

/// Moves one group's leadership away from `leader`. The new leader may hand over another group in
/// turn, until a node with spare capacity is reached.
fn hand_over(
    groups: &mut BTreeMap<GroupId, Vec<NodeId>>,
    leader: NodeId,
    has_room: &impl Fn(NodeId) -> bool,
    seen: &mut BTreeSet<NodeId>,
) -> bool {
    let led = groups.iter().filter(|(_, nodes)| nodes.first() == Some(&leader));
    let ways = led
        .flat_map(|(group, nodes)| nodes.iter().enumerate().map(|(at, node)| (*group, at, *node)));
    let mut ways: Vec<(GroupId, usize, NodeId)> = ways.collect();
    ways.sort_by_key(|(.., node)| !has_room(*node));
    for (group, at, node) in ways {
        if seen.insert(node) && (has_room(node) || hand_over(groups, node, has_room, seen)) {
            groups.entry(group).and_modify(|nodes| nodes.swap(0, at));
            return true;
        }
    }
    false
}
