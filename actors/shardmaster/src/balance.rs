//! Distributes shards evenly with the fewest moves.

use std::collections::BTreeMap;

use quorate_protocol::GroupId;

use crate::messages::Configuration;

/// Assigns every shard to a member group, so that shard counts differ by at most one
/// (SHARDMASTER-3).
///
/// With `q` shards per group and a remainder of `r`, `r` groups get `q + 1`. These are the groups
/// that already have the most shards, with ties broken by group number. This minimizes the excess
/// shards. Only excess shards and shards without a member as owner move.
pub fn rebalance(configuration: &mut Configuration) {
    let counts = configuration.counts();
    let Some(share) = configuration.owners.len().checked_div(counts.len()) else {
        configuration.owners.fill(GroupId(0));
        return;
    };
    let over = configuration.owners.len() % counts.len();
    let mut by_count: Vec<(GroupId, usize)> = counts.into_iter().collect();
    by_count.sort_by_key(|(group, count)| (std::cmp::Reverse(*count), *group));
    let mut room: BTreeMap<GroupId, usize> = by_count
        .into_iter()
        .enumerate()
        .map(|(place, (group, _))| (group, share + usize::from(place < over)))
        .collect();
    // Each group keeps its lowest shards, up to its share.
    let mut unassigned = vec![];
    for (shard, owner) in configuration.owners.iter().enumerate() {
        match room.get_mut(owner) {
            Some(left) if *left > 0 => *left -= 1,
            _ => unassigned.push(shard),
        }
    }
    let mut free = room.into_iter().flat_map(|(group, left)| std::iter::repeat_n(group, left));
    for shard in unassigned {
        if let Some(group) = free.next() {
            configuration.owners[shard] = group;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(owners: &[u32], groups: &[u32]) -> Configuration {
        Configuration {
            number: 1,
            owners: owners.iter().map(|group| GroupId(*group)).collect(),
            groups: groups.iter().map(|group| (GroupId(*group), vec![])).collect(),
            splits: 0,
        }
    }

    fn balanced(owners: &[u32], groups: &[u32]) -> Vec<u32> {
        let mut configuration = configuration(owners, groups);
        rebalance(&mut configuration);
        configuration.owners.iter().map(|group| group.0).collect()
    }

    #[test]
    fn rebalancing_moves_shards_only_to_underloaded_groups() {
        assert_eq!(balanced(&[0, 0, 0, 0], &[1]), [1, 1, 1, 1]);
        assert_eq!(balanced(&[1, 1, 1, 1], &[1, 2]), [1, 1, 2, 2]);
        assert_eq!(balanced(&[1, 1, 2, 2], &[2]), [2, 2, 2, 2]);
        assert_eq!(balanced(&[1, 1, 2, 2], &[]), [0, 0, 0, 0]);
        assert_eq!(balanced(&[1, 1, 1, 2, 2], &[1, 2]), [1, 1, 1, 2, 2], "balanced already");
        assert_eq!(balanced(&[2, 2, 2, 1, 1], &[1, 2]), [2, 2, 2, 1, 1], "and so is this");
        assert_eq!(balanced(&[1, 2], &[1, 2, 3, 4]), [1, 2], "more groups than shards");
    }

    /// Finds the fewest moves of any balanced assignment by brute force.
    fn fewest(owners: &[u32], groups: &[u32]) -> usize {
        let mut best = usize::MAX;
        let total = groups.len().pow(owners.len() as u32);
        for mut code in 0..total {
            let mut counts = vec![0; groups.len()];
            let mut moves = 0;
            for owner in owners {
                let choice = code % groups.len();
                code /= groups.len();
                counts[choice] += 1;
                moves += usize::from(groups[choice] != *owner);
            }
            let least = counts.iter().min().copied().unwrap_or(0);
            let most = counts.iter().max().copied().unwrap_or(0);
            if most - least <= 1 {
                best = best.min(moves);
            }
        }
        best
    }

    #[test]
    fn no_balanced_assignment_has_fewer_moves() {
        let mut tried = 0;
        // Try every assignment of 5 shards to 4 owners, including a non-member or no group, with
        // each set of members.
        for code in 0..4_usize.pow(5) {
            let owners: Vec<u32> =
                (0..5).map(|shard| (code / 4_usize.pow(shard) % 4) as u32).collect();
            for members in [vec![1], vec![1, 2], vec![2, 3], vec![1, 2, 3], vec![1, 2, 3, 4, 5, 6]]
            {
                let after = balanced(&owners, &members);
                let moves = owners.iter().zip(&after).filter(|(one, other)| one != other).count();
                assert_eq!(moves, fewest(&owners, &members), "{owners:?} among {members:?}");
                let count = |group: &u32| after.iter().filter(|owner| *owner == group).count();
                let least = members.iter().map(count).min().unwrap_or(0);
                let most = members.iter().map(count).max().unwrap_or(0);
                assert!(most - least <= 1, "{owners:?} among {members:?}: {after:?}");
                tried += 1;
            }
        }
        assert_eq!(tried, 5 * 1024);
    }
}
