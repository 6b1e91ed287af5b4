//! Decides how many groups a store needs.
//!
//! Every further group divides the batches, and makes commands on several keys dearer. So a store stays in one shard until it
//! outgrows a group.

use derive_more::Display;
use quorate_shardmaster::Configuration;

use crate::{core::Config, memory::Memory, overview::Overview};

/// The number of shards into which a store is first split. They split further when needed.
pub const SHARDS: u16 = 64;
/// A store spreads when it takes this part of a node's memory. The rest lasts while the shards move.
const MEMORY_PART: u64 = 4;
/// A larger replica takes too long to copy.
const BYTES_MAX: u64 = 4 << 30;
/// A group is busy if a replica takes this much of a core.
const BUSY_PERCENT: u8 = 50;
/// Further groups help only if less than this part of the load is on one hash slot, or ties several together.
const TIED_PART: u64 = 8;

/// Why one group is not enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub(crate) enum Demand {
    #[display("an operator has asked for groups")]
    Operator,
    #[display("the keys take a quarter of maxmemory or of a node's memory")]
    Memory,
    #[display("a disk has little room left")]
    Disk,
    #[display("the keys take 4 GiB")]
    Size,
    #[display("one group is busy with commands that several could share")]
    Load,
}

impl Config {
    /// Whether a store makes groups only as it needs them. Its shards then all come from halving one.
    pub(crate) fn is_on_demand(&self, now: &Configuration) -> bool {
        let is_halved = 1_u16.checked_shl(now.splits.into()) == Some(now.shards());
        self.shards == 0 && !self.is_sharded && is_halved
    }
}

/// Splits the only shard of a store that goes on making groups on demand.
pub(crate) fn split(whole: Configuration) -> Configuration {
    Configuration { splits: SHARDS.ilog2() as u8, ..whole.split(SHARDS) }
}

/// Why a store that has one shard should spread, if it should.
pub(crate) fn of(view: Overview<'_>, memory: &Memory) -> Option<Demand> {
    if view.plan.groups_wanted > 0 {
        return (view.plan.groups_wanted > 1).then_some(Demand::Operator);
    }
    // Nodes that join together get their groups in one go.
    if view.staying().len() <= view.replicas() || !view.has_all_members() {
        return None;
    }
    let (bytes, load) = (view.sizes().first()?.total, *view.load().first()?);
    let hosts = || view.plan.groups.values().flat_map(|at| &at.nodes);
    let machines =
        hosts().filter_map(|node| Some((bytes, view.plan.sites.get(node)?.memory_bytes)));
    let mut limits = machines.chain([(memory.total(), memory.limit)]);
    let is_busy = |node| view.resources(node).is_some_and(|own| own.busy_percent >= BUSY_PERCENT);
    match () {
        () if limits.any(|(used, most)| most > 0 && used > most / MEMORY_PART) => {
            Some(Demand::Memory)
        }
        () if memory.disks.are_tight() => Some(Demand::Disk),
        () if bytes > BYTES_MAX => Some(Demand::Size),
        () if load.heaviest < load.total / TIED_PART && hosts().copied().any(is_busy) => {
            Some(Demand::Load)
        }
        () => None,
    }
}

/// The fewest groups, but at least `least`, that give each of these nodes the same number of replicas.
pub(crate) fn even_groups(nodes: usize, replicas: usize, least: usize) -> usize {
    (least.max(1)..nodes).find(|groups| (groups * replicas).is_multiple_of(nodes)).unwrap_or(nodes)
}
