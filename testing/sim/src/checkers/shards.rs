//! Checks that at most one group serves a shard.
//!
//! A lagging replica may believe that it still serves a shard that its group has given up, but it
//! finds out before it replies. The check therefore considers only the most advanced replica of
//! each group.

use std::{collections::BTreeMap, ops::RangeInclusive};

use quorate_kvserver::Machine;
use quorate_protocol::GroupId;
use quorate_rsm::ReplicatedMachine;
use quorate_shardmaster::ShardId;

use super::violation::{Checked, broken};

/// The shard state of a group's most advanced replica.
#[derive(Default)]
struct Furthest {
    /// The number of shard changes that it has applied.
    changes: u64,
    number: u64,
    /// The hash slots of the shards that the group serves. During a split, groups have different
    /// numbers of shards.
    served: Vec<RangeInclusive<u16>>,
}

/// The rules about shards.
#[derive(Default)]
pub(super) struct Checker {
    groups: BTreeMap<GroupId, Furthest>,
    /// The first hash slot of each served shard, with its last one and its group.
    owners: BTreeMap<u16, (u16, GroupId)>,
}

impl Checker {
    /// Checks a replica after it has applied a change to its shards.
    pub(super) fn on_machine(&mut self, group: GroupId, machine: &Machine) -> Checked {
        let Some(configuration) = machine.configuration() else { return Ok(()) };
        let known = self.groups.entry(group).or_default();
        if machine.signals().changes <= known.changes {
            return Ok(());
        }
        if configuration.number < known.number {
            let (known, now) = (known.number, configuration.number);
            return broken(
                "configurations-go-up",
                format!("{group} adopted {known}, and then {now}"),
            );
        }
        for slots in std::mem::take(&mut known.served) {
            self.owners.remove(slots.start());
        }
        *known = Furthest {
            changes: machine.signals().changes,
            number: configuration.number,
            served: machine.served().map(|shard| shard.slots(configuration.shards())).collect(),
        };
        for slots in &known.served {
            let (first, last) = slots.clone().into_inner();
            let before = self.owners.range(..=last).next_back().map(|(_, owner)| *owner);
            self.owners.insert(first, (last, group));
            if let Some((_, other)) = before.filter(|(end, _)| *end >= first) {
                let shard = ShardId::of_slot(first, configuration.shards());
                return broken(
                    "one-owner-per-shard",
                    format!("{shard} is served by {other}, and by {group} too"),
                );
            }
        }
        Ok(())
    }
}
