//! Replica metrics, labelled by group.

use std::fmt;

use quorate_protocol::{GroupId, NodeId};

use super::families::Page;
use crate::status::GroupStatus;

/// The shardmaster's group, which stores no keys.
const MASTERS: u32 = 0;

pub(super) fn write(node: NodeId, groups: &[GroupStatus], page: &mut Page<'_>) -> fmt::Result {
    let named: Vec<(String, &GroupStatus)> =
        groups.iter().map(|group| (GroupId(group.group).to_string(), group)).collect();
    let each = |value: fn(&GroupStatus) -> u64| {
        named.iter().map(move |(name, group)| ([("group", name.as_str())], value(group) as f64))
    };
    let help = "Last index applied here; compare members to see their lag";
    page.gauges("group_applied", help, each(|group| group.status.applied))?;
    page.gauges(
        "group_leads",
        "1 if this node considers itself the leader",
        named.iter().map(|(name, group)| {
            let leads = group.status.leader == Some(node.0);
            ([("group", name.as_str())], f64::from(leads))
        }),
    )?;
    page.gauges(
        "group_majority_reachable",
        "1 if this node can reach a majority of the voters, counting itself",
        named.iter().filter_map(|(name, group)| {
            let majority = group.members.as_ref()?.majority;
            Some(([("group", name.as_str())], f64::from(majority)))
        }),
    )?;
    page.gauges("group_keys", "Keys in the replica", each(|group| group.status.size.0))?;
    let help = "Bytes of the keys and values in the replica";
    page.gauges("group_bytes", help, each(|group| group.status.size.1))?;
    write_memory(groups, page)
}

fn write_memory(groups: &[GroupStatus], page: &mut Page<'_>) -> fmt::Result {
    let stores = || groups.iter().filter(|group| group.group != MASTERS);
    let figures = |name: &'static str| {
        stores().map(move |group| group.status.figures.get(name).copied().unwrap_or_default())
    };
    let total = |name| figures(name).sum::<u64>();
    let help = "Memory used by the keys, as counted for maxmemory";
    page.gauge("store_memory_bytes", help, total("maxmemory_used") as f64)?;
    let help = "Keys that are locked for operations on several groups";
    page.gauge("store_lent_keys", help, total("lent_keys") as f64)?;
    let help = "Operations that wait for lent keys, or for keys of other groups";
    page.gauge("store_deferred_operations", help, total("deferred_operations") as f64)?;
    let most = figures("maxmemory").max().unwrap_or_default();
    page.gauge("store_memory_max_bytes", "The maxmemory limit, or 0 for none", most as f64)?;
    let help = "Keys whose values are on disk";
    page.gauge("store_cold_keys", help, total("cold_keys") as f64)?;
    let help = "Bytes of the values that are on disk";
    page.gauge("store_cold_bytes", help, total("cold_bytes") as f64)?;
    let cached = figures("cache_bytes").max().unwrap_or_default();
    page.gauge("store_cache_bytes", "Memory used by the cache of values on disk", cached as f64)?;
    let help = "Values on disk that commands found in the cache";
    page.counter("store_cache_hits", help, total("cache_hits"))?;
    let help = "Values that were fetched from disk for commands";
    page.counter("store_cache_misses", help, total("cache_misses"))?;
    let help = "Keys that expired";
    page.counter("store_expired_keys", help, total("expired_keys"))?;
    let help = "Keys evicted to free memory";
    page.counter("store_evicted_keys", help, total("evicted_keys"))
}
