//! Chooses which group's copy of a migrating shard goes into a backup.
//!
//! The groups are captured one after another, so a shard that moves meanwhile may appear twice or not at all. The
//! backup must hold every write that was acknowledged before the first capture.
//!
//! The former owner's copy is current only until the new owner serves the shard. So all groups must
//! be at the same configuration n. By then all moves of n - 1 are done, and only those of n are
//! under way. A shard is taken from its owner in n, if the owner serves it. If the owner still
//! awaits it, the shard is taken from the sender. That is safe because the sender was captured
//! after the backup began, and the owner had not served the shard yet. In any other case the groups
//! are captured again.

use std::collections::BTreeMap;

use derive_more::Display;
use quorate_shardmaster::ShardId;

use super::{Heading, Held, HeldAs, Point};

/// The source group of each shard in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Indexed by shard; `None` for an unassigned shard, which is empty. Has no elements if the
    /// store is unsharded.
    pub sources: Vec<Option<u32>>,
}

impl Plan {
    /// Whether the pairs of this hash slot are taken from this group.
    pub fn takes(&self, group: u32, slot: u16) -> bool {
        match self.sources.len() {
            0 => true,
            shards => {
                let shard = ShardId::of_slot(slot, shards as u16);
                self.sources[usize::from(shard.0)] == Some(group)
            }
        }
    }

    /// Merges the headings of the groups' streams according to this plan.
    pub fn heading(&self, headings: &[Heading]) -> Heading {
        let newest = |heading: &&Heading| heading.groups.first().map(|point| point.configuration);
        let mut whole = headings.iter().max_by_key(newest).cloned().unwrap_or_default();
        whole.groups = headings.iter().flat_map(|heading| heading.groups.clone()).collect();
        for point in &mut whole.groups {
            let group = point.group;
            point.held.retain(|held| {
                self.sources.get(usize::from(held.shard.0)) == Some(&Some(group))
                    && held.state.is_whole()
            });
        }
        // A group without shards may lack the libraries, or have old ones.
        let is_source = |heading: &Heading| {
            heading.groups.iter().any(|point| self.sources.contains(&Some(point.group)))
        };
        let newest = headings.iter().max_by_key(|one| (is_source(one), one.libraries.len()));
        let libraries = newest.map(|heading| &heading.libraries);
        whole.libraries = libraries.cloned().unwrap_or_default();
        // Use the latest time. An earlier one would shorten the TTLs in a later capture.
        whole.taken_ms = headings.iter().map(|heading| heading.taken_ms).max().unwrap_or_default();
        whole
    }
}

/// Why the captures do not form a consistent backup.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum NoPlan {
    /// There are no captures.
    #[display("there is no group")]
    Nothing,
    /// The captures differ in cluster or in shard count.
    #[display(
        "the groups belong to different clusters or have different shard counts: name \
        the debug addresses of one cluster"
    )]
    Unlike,
    /// The store is sharded, but no group has adopted a configuration yet.
    #[display("no group has received a shard configuration yet")]
    Unformed,
    /// The groups are at different configurations.
    #[display(
        "g{} is at configuration {}, but g{} is still at {}",
        ahead.0,
        ahead.1,
        behind.0,
        behind.1
    )]
    Apart {
        /// A lagging group and its configuration number.
        behind: (u32, u64),
        /// A group that is ahead, and its configuration number.
        ahead: (u32, u64),
    },
    /// A shard was migrating during the captures.
    #[display("shard {shard} was migrating to g{owner}")]
    Moving {
        /// The shard id.
        shard: ShardId,
        /// The shard's owner in the configuration.
        owner: u32,
    },
    /// A group was not captured.
    #[display(
        "shard {shard} belongs to g{owner}, and none of the contacted nodes has a replica of \
        that group: name the debug addresses of all nodes"
    )]
    Missing {
        /// The group.
        owner: u32,
        /// One of its shards.
        shard: ShardId,
    },
}

impl NoPlan {
    /// Whether the error is transient, so that a retry may succeed.
    pub fn passes(&self) -> bool {
        matches!(self, NoPlan::Unformed | NoPlan::Apart { .. } | NoPlan::Moving { .. })
    }
}

/// Chooses the source group of each shard from the headings of the captures.
///
/// # Errors
/// Fails if the captures do not form a consistent backup.
pub fn plan(headings: &[Heading]) -> Result<Plan, NoPlan> {
    let points = points(headings);
    let Some(first) = headings.first() else { return Err(NoPlan::Nothing) };
    if headings.iter().any(|heading| heading.cluster_id != first.cluster_id) {
        return Err(NoPlan::Unlike);
    }
    if first.shards == 0 && headings.iter().all(|heading| heading.shards == 0) {
        return match points.len() {
            1 => Ok(Plan::default()),
            _ => Err(NoPlan::Unformed),
        };
    }
    let of = |seen: &GroupShards<'_>| (seen.point.configuration, seen.point.group);
    let (Some(low), Some(high)) = (points.values().map(of).min(), points.values().map(of).max())
    else {
        return Err(NoPlan::Nothing);
    };
    if low.0 != high.0 {
        return Err(NoPlan::Apart { behind: (low.1, low.0), ahead: (high.1, high.0) });
    }
    if headings.iter().any(|heading| heading.owners != first.owners) {
        return Err(NoPlan::Unlike);
    }
    let mut sources = vec![];
    for (owner, shard) in first.owners.iter().zip(0..) {
        let (shard, number) = (ShardId(shard), high.0);
        let source = match owner {
            0 => None,
            owner if !points.contains_key(owner) => {
                return Err(NoPlan::Missing { owner: *owner, shard });
            }
            owner => {
                let is_source = |held: &Held, group: u32| match held.state {
                    HeldAs::Served => group == *owner,
                    HeldAs::Leaving | HeldAs::GivenUp => held.number == number,
                    HeldAs::Awaited => false,
                };
                let own = points.get(owner).and_then(|seen| seen.held.get(&shard).copied());
                let served = own.filter(|held| is_source(held, *owner)).map(|_| *owner);
                let given = || {
                    let awaits = own.is_some_and(|held| held.state == HeldAs::Awaited);
                    let mut givers = points.iter().filter(|(group, seen)| {
                        let held = seen.held.get(&shard);
                        *group != owner && held.is_some_and(|held| is_source(held, **group))
                    });
                    givers.next().filter(|_| awaits).map(|(group, _)| *group)
                };
                Some(served.or_else(given).ok_or(NoPlan::Moving { shard, owner: *owner })?)
            }
        };
        sources.push(source);
    }
    Ok(Plan { sources })
}

/// Plans a disaster recovery from the newest complete copy of each shard. Also returns the assigned
/// shards that are missing, and the shards whose copy is older than their owner's.
pub fn rescue(headings: &[Heading]) -> (Plan, Vec<ShardId>, Vec<ShardId>) {
    let points = points(headings);
    let newest = headings
        .iter()
        .max_by_key(|heading| heading.groups.first().map_or(0, |point| point.configuration));
    let Some(newest) = newest.filter(|heading| heading.shards > 0) else {
        return (Plan::default(), vec![], vec![]);
    };
    let (mut sources, mut missing, mut old) = (vec![], vec![], vec![]);
    for shard in (0..newest.shards).map(ShardId) {
        // Rank copies by the last configuration in which their group owned the shard. That is n - 1
        // for a shard that leaves in n.
        let copies = points.iter().filter_map(|(group, seen)| {
            let held = seen.held.get(&shard).filter(|held| held.state.is_whole())?;
            let number = match held.state {
                HeldAs::Served => held.number,
                _ => held.number.saturating_sub(1),
            };
            Some((number, *group))
        });
        let best = copies.max().map(|(_, group)| group);
        let owner = newest.owners.get(usize::from(shard.0)).copied().unwrap_or_default();
        match best {
            None if owner != 0 => missing.push(shard),
            Some(group) if owner != 0 && group != owner => old.push(shard),
            _ => {}
        }
        sources.push(best);
    }
    (Plan { sources }, missing, old)
}

/// A group, and its shards by their numbers.
struct GroupShards<'a> {
    point: &'a Point,
    held: BTreeMap<ShardId, Held>,
}

fn points(headings: &[Heading]) -> BTreeMap<u32, GroupShards<'_>> {
    let most = headings.iter().map(|heading| heading.shards).max().unwrap_or_default();
    let points = headings
        .iter()
        .flat_map(|heading| heading.groups.iter().map(|point| (heading.shards, point)));
    let seen = points.map(|(shards, point)| {
        // A survivor's state may predate a split of the shards, or the sharding of the store.
        let whole = Held { shard: ShardId(0), state: HeldAs::Served, number: 0 };
        let held =
            point.held.iter().copied().chain((shards == 0 && point.keys > 0).then_some(whole));
        let parts = most / shards.max(1);
        let split = |held: Held| {
            (0..parts).map(move |part| {
                (ShardId(held.shard.0.saturating_mul(parts).saturating_add(part)), held)
            })
        };
        let held = held.flat_map(split).collect();
        (point.group, GroupShards { point, held })
    });
    seen.collect()
}
