//! The state of this node's replicas, summed over their groups.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::GroupId;

use crate::{ClusterStatus, ColdStats, GroupSummary, Keys, KeyspaceStats, Persistence};

/// The replicas hang if they owe a report for this long.
const HANG_AFTER: Duration = Duration::from_secs(2);

/// The latest report of the local replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSummary {
    /// Whether the node is still recovering, or already stopping.
    loading: bool,
    /// The groups with a local replica.
    groups: Vec<GroupId>,
    /// Bytes of the keys and values in this node's replicas.
    bytes: u64,
    /// The replicas' keyspace statistics.
    keyspace: KeyspaceStats,
    /// The numbers of keys that each local replica has expired and evicted.
    removed_keys: BTreeMap<GroupId, (u64, u64)>,
    /// The keys of each local replica, by database.
    local_keys: BTreeMap<GroupId, Vec<Keys>>,
    /// The keys that each group of a sharded store has reported, by database.
    reported_keys: BTreeMap<GroupId, Vec<Keys>>,
    /// The replicas' log and snapshot statistics.
    persistence: Persistence,
    /// `Some` if the node keeps values on disk.
    pub(crate) cold: Option<ColdStats>,
    /// The time of the last snapshot, in microseconds since 1970. Initially the node's start time.
    snapshot_us: u64,
    /// The node's uptime at the first and the latest request since the last report.
    unanswered: Option<(Duration, Duration)>,
    /// The number of reports so far.
    pub(crate) reports: u64,
}

impl ReplicaSummary {
    /// Replicas that have yet to recover.
    pub fn recovering() -> ReplicaSummary {
        ReplicaSummary { loading: true, ..ReplicaSummary::default() }
    }

    /// Records the node's start time, which stands in for the time of the last snapshot.
    pub fn on_started(&mut self, began_us: u64) {
        self.snapshot_us = began_us;
    }

    /// Notes a request for a report.
    pub(crate) fn on_asked(&mut self, now: Duration) {
        self.unanswered.get_or_insert((now, now)).1 = now;
    }

    /// Whether the reports have stopped. The gateway may have its own thread, and run while a replica does not.
    pub(crate) fn hang(&self) -> bool {
        self.unanswered.is_some_and(|(first, latest)| latest - first >= HANG_AFTER)
            && !self.groups.is_empty()
    }

    pub(super) fn on_status(&mut self, status: &ClusterStatus, now_us: u64) {
        (self.unanswered, self.reports) = (None, self.reports + 1);
        let groups = &status.groups;
        self.bytes = groups.values().map(|group| group.bytes).sum();
        // The node's counters must not drop when a replica leaves or restarts.
        let KeyspaceStats { expired, evicted, .. } = self.keyspace;
        self.keyspace = KeyspaceStats { expired, evicted, ..KeyspaceStats::default() };
        for (id, GroupSummary { held: keyspace, ready, .. }) in groups {
            for (keys, more) in self.keyspace.databases.iter_mut().zip(keyspace.databases) {
                keys.count += more.count;
                keys.expires += more.expires;
            }
            self.keyspace.limited_bytes += keyspace.limited_bytes;
            self.keyspace.is_beyond_capacity |= keyspace.is_beyond_capacity;
            if *ready {
                let now = (keyspace.expired, keyspace.evicted);
                let before = self.removed_keys.insert(*id, now).unwrap_or_default();
                self.keyspace.expired += now.0.checked_sub(before.0).unwrap_or(now.0);
                self.keyspace.evicted += now.1.checked_sub(before.1).unwrap_or(now.1);
            }
        }
        self.local_keys =
            groups.iter().map(|(id, group)| (*id, group.held.databases.to_vec())).collect();
        // A group without shards may have old settings.
        if let Some(fullest) = groups.values().max_by_key(|group| group.held.limited_bytes) {
            (self.keyspace.limit, self.keyspace.users) = (fullest.held.limit, fullest.held.users);
        }
        let mut persistence = Persistence::default();
        for Persistence { snapshots, entries, log_bytes, is_full } in
            groups.values().map(|group| group.persistence)
        {
            persistence.snapshots += snapshots;
            persistence.entries += entries;
            persistence.log_bytes += log_bytes;
            persistence.is_full |= is_full;
        }
        // In the first status, the age of existing snapshots is unknown.
        if persistence.snapshots > self.persistence.snapshots && !self.groups.is_empty() {
            self.snapshot_us = now_us;
        }
        self.persistence = persistence;
        self.cold = groups.values().filter_map(|group| group.cold).reduce(|sum, more| ColdStats {
            keys: sum.keys + more.keys,
            bytes: sum.bytes + more.bytes,
            resident_bytes: sum.resident_bytes + more.resident_bytes,
            hits: sum.hits + more.hits,
            misses: sum.misses + more.misses,
            ..more
        });
        self.loading = groups.values().any(|group| !group.ready);
        self.groups = groups.keys().copied().collect();
    }

    /// Records the keys that each group of a sharded store serves, by database.
    pub fn on_counted(&mut self, keys: BTreeMap<GroupId, Vec<Keys>>) {
        self.reported_keys = keys;
    }

    /// Sums the keys of the selected groups, by database. Prefers the reported counts, because a
    /// local replica also counts the copy of a moving shard.
    pub(crate) fn keys_of(&self, is_counted: impl Fn(GroupId) -> bool) -> Vec<Keys> {
        let groups =
            if self.reported_keys.is_empty() { &self.local_keys } else { &self.reported_keys };
        let mut sums = vec![];
        for (_, databases) in groups.iter().filter(|(group, _)| is_counted(**group)) {
            sums.resize(sums.len().max(databases.len()), Keys::default());
            for (sum, keys) in sums.iter_mut().zip(databases) {
                sum.count = sum.count.saturating_add(keys.count);
                sum.expires = sum.expires.saturating_add(keys.expires);
            }
        }
        sums
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().copied()
    }

    /// The keyspace statistics.
    pub fn keyspace(&self) -> &KeyspaceStats {
        &self.keyspace
    }

    pub(crate) fn persistence(&self) -> &Persistence {
        &self.persistence
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.loading
    }

    /// The time of the last snapshot, in seconds since 1970.
    pub(crate) fn snapshot_s(&self) -> u64 {
        self.snapshot_us / 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evictions_stay_counted_when_a_replica_leaves() {
        let mut summary = ReplicaSummary::default();
        let mut evicted = |counts: &[(u32, u64)]| {
            let group = |&(id, evicted): &(u32, u64)| {
                let held = KeyspaceStats { evicted, ..KeyspaceStats::default() };
                (GroupId(id), GroupSummary { held, ready: true, ..GroupSummary::default() })
            };
            summary.on_status(&ClusterStatus { groups: counts.iter().map(group).collect() }, 0);
            summary.keyspace().evicted
        };
        assert_eq!(evicted(&[(1, 10), (2, 5)]), 15);
        assert_eq!(evicted(&[(2, 7)]), 17);
        assert_eq!(evicted(&[(1, 1), (2, 7)]), 18);
    }
}
