//! Which group's copy of a shard is taken, while shards move.
//!
//! The groups are captured one after another, so a shard that moves meanwhile may appear twice or not at all. The
//! backup must hold every write that was acknowledged before the first capture.
//!
//! A copy that was given up is complete only until another group serves the shard. So all groups must be at one
//! configuration n. By then all moves of n - 1 are done, and only those of n are under way. A shard is taken from its
//! owner in n, if that serves it. If the owner still waits for it, the shard is taken from the sender: that was
//! captured after the backup began, and the owner had served nothing yet. In any other case the groups are captured
//! again.

use std::{collections::BTreeMap, fmt};

use quorate_shardmaster::ShardId;

use super::{Heading, Held, HeldAs, Point};

/// From which group each shard is taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// By shard; `None`: it belongs to nobody, and holds nothing. Empty where the store is not divided.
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

    /// The heading of a backup that is made by this plan of the streams with these headings.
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
        // A group without a shard may have none.
        let libraries =
            headings.iter().map(|heading| &heading.libraries).max_by_key(|all| all.len());
        whole.libraries = libraries.cloned().unwrap_or_default();
        whole.taken_ms = headings.iter().map(|heading| heading.taken_ms).min().unwrap_or_default();
        whole
    }
}

/// Why the points do not make a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoPlan {
    /// There is none at all.
    Nothing,
    /// They are of different clusters, or do not divide the store into the same shards.
    Unlike,
    /// The store is divided, and no group has taken over a configuration yet.
    Unformed,
    /// Groups have taken over different configurations.
    Apart {
        /// One that is behind, and what it has taken over.
        behind: (u32, u64),
        /// One that is ahead.
        ahead: (u32, u64),
    },
    /// A shard was on its way when the groups were looked at.
    Moving {
        /// Which one.
        shard: ShardId,
        /// Whose it is by the configuration.
        owner: u32,
    },
    /// A group was not looked at.
    Missing {
        /// The group.
        owner: u32,
        /// One of its shards.
        shard: ShardId,
    },
}

impl NoPlan {
    /// Whether it may be otherwise a moment later.
    pub fn passes(&self) -> bool {
        matches!(self, NoPlan::Unformed | NoPlan::Apart { .. } | NoPlan::Moving { .. })
    }
}

impl fmt::Display for NoPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoPlan::Nothing => f.write_str("there is no group"),
            NoPlan::Unlike => f.write_str(
                "the groups are of different clusters, or do not divide the store into the same shards: name \
                 the debug addresses of one cluster",
            ),
            NoPlan::Unformed => f.write_str("no group has heard yet which shards it has"),
            NoPlan::Apart { behind, ahead } => write!(
                f,
                "g{} has taken over configuration {} and g{} only {}",
                ahead.0, ahead.1, behind.0, behind.1
            ),
            NoPlan::Moving { shard, owner } => {
                write!(f, "shard {shard} was on its way to g{owner}")
            }
            NoPlan::Missing { owner, shard } => write!(
                f,
                "shard {shard} belongs to g{owner}, and none of the nodes that were asked has a replica of \
                 that group: name the debug addresses of all nodes"
            ),
        }
    }
}

/// From which group each shard is taken, by what the groups said when they were looked at.
///
/// # Errors
/// Why that does not make a backup.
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

/// The same of what is left after a disaster: the newest whole copy of each shard, whatever it is. Also
/// says which shards of somebody are not there at all, and which are older than what their owner had.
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
        // By which configuration the copy was somebody's: one that goes by n was so by n - 1.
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
    let points = headings.iter().flat_map(|heading| &heading.groups);
    let seen = points.map(|point| {
        let held = point.held.iter().map(|held| (held.shard, *held)).collect();
        (point.group, GroupShards { point, held })
    });
    seen.collect()
}
