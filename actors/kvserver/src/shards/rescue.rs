//! Puts together the machines of a store whose nodes do not run: finishes the operations between its groups, and tells
//! whether any group is lacking.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_protocol::{GroupId, log::Index};
use quorate_rsm::Scopes;
use quorate_shardmaster::ShardId;

use super::{Machine, Phase, table::ShardState};
use crate::{Envelope, HASH_SLOT_COUNT, Peer, Reply, backup::Capture};

impl Machine {
    /// Delivers the changes that are still on their way between the recovered machines of a store.
    ///
    /// A client gets its reply before the lenders have logged the changes. So a group's log alone may lack acknowledged
    /// writes. Operations that still wait for keys are dropped. They were never acknowledged, unless their group's
    /// machine is outdated, and then they could take effect twice.
    pub fn finish_loans(machines: &mut [&mut Machine]) {
        for machine in machines.iter_mut() {
            machine.with_loans(&mut Scopes::default(), |loans, parts| {
                loans.withdraw_all(parts);
                Reply::Count(0)
            });
        }
        let mut delivered = BTreeSet::new();
        // A coordinator lists only some of its unanswered messages at a time.
        loop {
            let before = delivered.len();
            let mut queue: VecDeque<_> = machines.iter().flat_map(|one| one.unsettled()).collect();
            while let Some((from, Envelope { to, message, .. })) = queue.pop_front() {
                let is_receiver =
                    |one: &Machine| one.table.as_ref().is_some_and(|table| table.group == to.group);
                let receiver = machines.iter_mut().find(|one| is_receiver(one));
                if let (Some(receiver), Some(id)) = (receiver, message.finishing_id())
                    && delivered.insert((from.group, to.group, id))
                {
                    receiver.with_loans(&mut Scopes::default(), |loans, parts| {
                        loans.receive(&from, message, parts)
                    });
                    let answers = receiver.outputs.outbox.take().unwrap_or_default();
                    queue.extend(answers.into_iter().map(|answer| (to.clone(), answer)));
                }
            }
            if delivered.len() == before {
                return;
            }
        }
    }

    /// The groups that own shards, or that exchange shards or keys with this one. An unsharded machine has none.
    pub fn partners(&self) -> BTreeSet<GroupId> {
        let peers = self.table.iter().flat_map(|table| table.partners());
        peers.map(|peer| peer.group).chain(self.loans.counterparts()).collect()
    }

    /// Whether the group has no part of any shard, and no open loans.
    pub fn is_vacant(&self) -> bool {
        let is_absent = |state: &ShardState| matches!(state, ShardState::Absent);
        self.table.as_ref().is_some_and(|table| table.states.iter().all(is_absent))
            && self.loans.counterparts().next().is_none()
    }

    /// Whether machines of one moment are a whole store, so that no other group can have served or changed a key.
    /// The `vacant` groups count only if one of the machines has given them a shard.
    pub fn are_whole(machines: &BTreeMap<GroupId, Machine>, vacant: &BTreeSet<GroupId>) -> bool {
        let views: BTreeMap<_, _> =
            machines.iter().map(|(group, one)| (*group, one.view())).collect();
        let mut is_held = vec![false; HASH_SLOT_COUNT.into()];
        let mut hold = |shard: ShardId, shards| {
            shard.slots(shards).for_each(|slot| is_held[usize::from(slot)] = true)
        };
        for (group, machine) in machines {
            let Some(table) = &machine.table else { return true };
            let is_known = |other| machines.contains_key(&other) || vacant.contains(&other);
            if !machine.loans.counterparts().all(is_known) {
                return false;
            }
            table.served().for_each(|shard| hold(shard, table.shards()));
            for moving in &views[group].moving {
                let receiver = views.get(&moving.other);
                if !matches!(moving.phase, Phase::Awaited { .. })
                    && receiver.is_some_and(|view| !view.has_received(moving.shard, moving.number))
                {
                    hold(moving.shard, table.shards());
                }
            }
        }
        let newest =
            machines.values().filter_map(Machine::configuration).max_by_key(|it| it.number);
        for configuration in newest.into_iter().filter(|newest| newest.number > 0) {
            let shards = (0..).map(ShardId).zip(&configuration.owners);
            let unassigned = shards.filter(|(_, owner)| **owner == GroupId(0));
            unassigned.for_each(|(shard, _)| hold(shard, configuration.shards()));
        }
        !is_held.contains(&false)
    }

    /// Like [`Machine::capture`], at a moment that is `later_ms` after the last entry.
    pub fn capture_later(&self, index: Index, later_ms: u64) -> Capture {
        Capture { time_ms: self.store.time_ms().saturating_add(later_ms), ..self.capture(index) }
    }

    /// The messages that have no answer yet, each with its sender.
    fn unsettled(&self) -> Vec<(Peer, Envelope)> {
        let Some(table) = &self.table else { return vec![] };
        let envelopes = self.loans.unsettled(&self.store, table).into_iter();
        envelopes.map(|envelope| (table.own(), envelope)).collect()
    }
}
