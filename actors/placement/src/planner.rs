//! Computes the next step of the plan. Each step depends only on the current state, so any node can
//! take over.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use quorate_protocol::{
    Configuration as Members, Division, GroupId, NodeId,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::{
    Configuration, GROUPS_MAX, LOST_AFTER_S, Placement, Plan, REPLICAS_MAX, ReplicaMove, Stage,
};

use crate::{
    balance::{self, Weight},
    core::Config,
    demand,
    families::{FamilyView, Task},
    memory::Memory,
    messages::Size,
    overview::Overview,
    sites::Shares,
};

/// The minimum number of replicas, once the store has enough nodes.
const REPLICAS_MIN: usize = 3;
/// Shards split until each group can have this many.
const SHARDS_PER_GROUP_MIN: usize = 8;
/// The maximum number of shards. It is limited because a keyspace-wide command queries every shard.
const SHARDS_MAX: usize = 4096;

/// The next plan, with its shard configuration.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) plan: Plan,
    pub(crate) configuration: Configuration,
    /// A description of the step and its reason.
    pub(crate) text: String,
}

pub(crate) struct Planner<'a> {
    pub(crate) config: &'a Config,
    pub(crate) view: Overview<'a>,
    pub(crate) memory: &'a Memory,
    pub(crate) families: &'a FamilyView,
    /// The dissolving groups that have been unused for a while.
    pub(crate) unused: BTreeSet<GroupId>,
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn without(nodes: &[NodeId], gone: NodeId) -> Vec<NodeId> {
    nodes.iter().copied().filter(|node| *node != gone).collect()
}

impl Planner<'_> {
    /// Returns the most urgent step, or `None` if nothing can be done now.
    pub(crate) fn next(&self, division: &Division) -> Option<Step> {
        let Overview { plan, cluster, .. } = self.view;
        if plan.number == 0 {
            return self.begin(division);
        }
        if plan.is_splitting {
            let text = "every group has split its shards".to_string();
            return self
                .view
                .have_all_adopted()
                .then(|| self.step(text, |plan, _| plan.is_splitting = false));
        }
        let finishing = (self.forget_removed())
            .or_else(|| self.note_sites())
            .or_else(|| self.finish_move())
            .or_else(|| self.undo_move())
            .or_else(|| self.finish_group());
        if finishing.is_some() || plan.is_paused || cluster.is_joint() {
            return finishing;
        }
        (self.give_up_lost())
            .or_else(|| self.begin_spreading())
            .or_else(|| self.count_groups())
            .or_else(|| self.repair_replicas())
            // Each shard that then goes to such a group frees more.
            .or_else(|| self.spread_replicas().filter(|_| self.memory.disks.are_nearly_full()))
            .or_else(|| self.spread_shards())
            .or_else(|| self.spread_over_zones())
            .or_else(|| self.spread_replicas())
            .or_else(|| self.spread_leaders())
    }

    /// Builds a step. The configuration takes its nodes from the plan, and gets a new number if it
    /// changes.
    fn step(&self, text: String, change: impl FnOnce(&mut Plan, &mut Configuration)) -> Step {
        let (mut plan, mut next) = (self.view.plan.clone(), self.view.configuration.clone());
        change(&mut plan, &mut next);
        plan.number += 1;
        for (group, nodes) in &mut next.groups {
            plan.groups.get(group).into_iter().for_each(|at| nodes.clone_from(&at.nodes));
        }
        next.number += u64::from(next != *self.view.configuration);
        Step { plan, configuration: next, text }
    }

    fn change_group(
        &self,
        group: GroupId,
        text: String,
        change: impl FnOnce(&mut Placement),
    ) -> Step {
        self.step(text, |plan, _| _ = plan.groups.entry(group).and_modify(change))
    }

    /// The first plan. It has the groups that the store began with.
    fn begin(&self, division: &Division) -> Option<Step> {
        let Config { groups, is_sharded, shards, .. } = self.config;
        if *is_sharded && self.view.configuration.number == 0 {
            return None;
        }
        let members = division.members();
        let voters: Vec<NodeId> = members.voters.iter().map(|node| node.machine()).collect();
        let placement = |founders: &Vec<NodeId>| Placement {
            formation: Members::of(founders.iter().copied()),
            nodes: if *is_sharded { founders.clone() } else { voters.clone() },
            moving: None,
            stage: Stage::Serving,
        };
        let expected = members.lives.keys().filter(|node| members.is_expected(**node)).count();
        let replicas = match is_sharded {
            true => groups.values().map(Vec::len).max()?,
            false => (voters.len() + expected).max(REPLICAS_MIN),
        };
        let (first, last) = (*groups.first_key_value()?.0, *groups.last_key_value()?.0);
        let shards = (*shards).max(1);
        Some(self.step("the store is divided".into(), |plan, next| {
            *plan = Plan {
                groups: groups.iter().map(|(group, nodes)| (*group, placement(nodes))).collect(),
                last_group: last,
                replicas: replicas.min(REPLICAS_MAX.into()) as u8,
                lost_after_s: LOST_AFTER_S,
                is_manual: *is_sharded,
                is_splitting: !is_sharded,
                ..Plan::default()
            };
            if !is_sharded {
                (next.owners, next.groups) = (vec![first; shards.into()], [(first, vec![])].into());
            }
        }))
    }

    fn forget_removed(&self) -> Option<Step> {
        let Overview { plan, cluster, .. } = self.view;
        let node = plan.leaving.iter().find(|node| cluster.member_at(**node).is_none())?;
        Some(self.step(format!("{node} has left"), |plan, _| _ = plan.leaving.remove(node)))
    }

    fn note_sites(&self) -> Option<Step> {
        let sites = self.view.new_sites()?;
        Some(
            self.step("the nodes' zones or sizes have changed".into(), |plan, _| {
                plan.sites = sites
            }),
        )
    }

    fn give_up_lost(&self) -> Option<Step> {
        let (view, staying) = (self.view, self.view.staying());
        let live = staying.iter().filter(|node| view.is_live(**node)).count();
        let mut members = view.cluster.members().into_iter().map(NodeId::machine);
        let node = members.find(|node| !view.plan.leaving.contains(node) && view.is_lost(*node))?;
        let text =
            format!("{node} has been silent for {} s, and has to leave", view.plan.lost_after_s);
        (live >= view.plan.replicas.into())
            .then(|| self.step(text, |plan, _| _ = plan.leaving.insert(node)))
    }

    /// Ends the move of a replica that has caught up or can no longer catch up.
    fn finish_move(&self) -> Option<Step> {
        self.view.plan.groups.iter().find_map(|(group, placement)| {
            let ReplicaMove { from, to } = placement.moving?;
            if !self.view.stays(to) || self.view.is_absent(to) {
                let text = format!("{to} gets no replica of {group}, since it leaves or is silent");
                return Some(self.change_group(*group, text, |at| at.moving = None));
            }
            let text = format!("the replica of {group} on {to} has caught up");
            (self.view.has_learned(*group, to) || self.view.has_caught_up(*group, to)).then(|| {
                self.change_group(*group, text, |at| {
                    match at.nodes.iter_mut().find(|node| Some(**node) == from) {
                        Some(node) => *node = to,
                        None => at.nodes.push(to),
                    }
                    at.moving = None;
                })
            })
        })
    }

    /// Cancels a move if the new replica's node has stopped responding before the swap. The old
    /// voter keeps its replica.
    fn undo_move(&self) -> Option<Step> {
        let view = self.view;
        let mut groups = view.plan.groups.iter().filter(|(_, at)| at.stage != Stage::Forming);
        groups.find_map(|(&group, placement)| {
            let members = &view.replica(group, view.leader(group)?)?.members;
            let is_gone = |node: &NodeId| {
                !members.has_voter_at(*node) && (view.is_absent(*node) || view.is_lost(*node))
            };
            let place = placement.nodes.iter().position(is_gone).filter(|_| !members.is_joint())?;
            let mut voters = members.voters.iter().map(|voter| voter.machine());
            let former = voters.find(|voter| placement.hosts().all(|host| host != *voter));
            let silent = placement.nodes[place];
            let text = format!("{silent} gets no replica of {group}, since it is silent");
            Some(self.change_group(group, text, |at| _ = at.nodes.splice(place..=place, former)))
        })
    }

    /// Takes a forming or dissolving group to its next stage.
    fn finish_group(&self) -> Option<Step> {
        let view = self.view;
        let delete =
            |group: GroupId, text| self.step(text, |plan, _| _ = plan.groups.remove(&group));
        view.plan.groups.iter().find_map(|(&group, placement)| match placement.stage {
            Stage::Forming if view.is_formed(group) => {
                Some(self.change_group(group, format!("{group} is ready"), |at| {
                    at.stage = Stage::Serving
                }))
            }
            Stage::Forming => {
                let is_gone = |voter: &NodeId| {
                    !view.cluster.voters.contains(voter) || view.is_absent(voter.machine())
                };
                let text = format!("{group} is given up, since it has lost a founder");
                placement.formation.voters.iter().any(is_gone).then(|| delete(group, text))
            }
            Stage::Dissolving if view.configuration.groups.contains_key(&group) => {
                let is_empty = view.configuration.shards_of(group).next().is_none();
                is_empty.then(|| {
                    self.step(format!("{group} has no shards left"), |_, next| {
                        _ = next.groups.remove(&group)
                    })
                })
            }
            // PLACEMENT-3.
            Stage::Dissolving => {
                let is_done = view.have_all_adopted() && self.unused.contains(&group);
                (is_done || is_planted(Bug::DissolvedTooEarly))
                    .then(|| delete(group, format!("{group} is dissolved")))
            }
            Stage::Serving => None,
        })
    }

    /// The number of replicas on each remaining node after all moves have ended. Dissolving groups
    /// do not count.
    fn shares(&self) -> Shares {
        let mut counts: BTreeMap<NodeId, usize> =
            self.view.staying().into_iter().map(|node| (node, 0)).collect();
        for placement in self.view.plan.groups.values().filter(|at| at.stage != Stage::Dissolving) {
            let from = placement.moving.and_then(|moving| moving.from);
            for node in placement.hosts().filter(|node| Some(*node) != from) {
                counts.entry(node).and_modify(|count| *count += 1);
            }
        }
        Shares::new(self.view, counts, self.memory.limit)
    }

    /// The live nodes that are not leaving. The first would be the least full with another replica.
    fn emptiest(&self) -> Vec<NodeId> {
        let (mut nodes, shares) = (self.view.staying(), self.shares());
        nodes.retain(|node| self.view.is_live(*node));
        nodes.sort_by_key(|node| shares.fill(*node, 1));
        nodes
    }

    /// The best node for another replica of a group, whose `kept` replicas stay. Its zone counts first, then its fill.
    fn best_for(&self, kept: &[NodeId], is_able: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let able =
            self.emptiest().into_iter().filter(|node| !kept.contains(node) && is_able(*node));
        able.min_by_key(|node| self.view.zone_mates(*node, kept))
    }

    /// Splits the only shard of a store that needs further groups.
    fn begin_spreading(&self) -> Option<Step> {
        let Overview { plan, configuration, .. } = self.view;
        let is_whole = self.config.is_on_demand(configuration) && configuration.shards() == 1;
        if !is_whole || plan.is_manual || !self.view.have_all_adopted() {
            return None;
        }
        let why = demand::of(self.view, self.memory)?;
        Some(self.step(format!("the store spreads, since {why}"), |plan, next| {
            *next = demand::split(std::mem::take(next));
            (plan.is_splitting, plan.reason) = (true, why.to_string());
        }))
    }

    /// The number of groups that the store should have, if it `has` so many now.
    fn groups_wanted(&self, has: usize) -> usize {
        let (view, nodes) = (self.view, self.view.staying().len());
        let is_on_demand = self.config.is_on_demand(view.configuration);
        match view.plan.groups_wanted {
            _ if is_on_demand && view.configuration.shards() == 1 => 1,
            0 if nodes <= view.replicas() => 1,
            0 if is_on_demand && self.shares().are_equal() => {
                // The other groups' nodes may have no room for the shards of one that dissolves.
                let is_tight = self.memory.is_crowded() || self.memory.disks.are_tight();
                let least = if is_tight { has } else { 1 };
                demand::even_groups(nodes, view.replicas(), least).min(GROUPS_MAX.into())
            }
            0 => nodes.min(GROUPS_MAX.into()),
            wanted => wanted.into(),
        }
    }

    /// Creates or dissolves a group.
    fn count_groups(&self) -> Option<Step> {
        let (view, staying) = (self.view, self.view.staying());
        if view.plan.is_manual {
            return None;
        }
        let groups = view.plan.groups.iter().filter(|(_, at)| at.stage != Stage::Dissolving);
        let wanted = self.groups_wanted(groups.clone().count());
        let why = format!("{} nodes should have {wanted}", staying.len());
        if groups.clone().count() > wanted {
            // Small groups fit into the remaining room more easily, so their replicas move first.
            let is_tight = self.memory.total() > self.memory.limit;
            if is_tight && !view.plan.leaving.is_empty() {
                return None;
            }
            let (group, placement) = groups.max_by_key(|(group, at)| {
                let leaving = at.nodes.iter().filter(|node| !view.stays(**node)).count();
                (
                    at.stage == Stage::Forming,
                    view.configuration.shards_of(**group).next().is_none(),
                    leaving,
                    **group,
                )
            })?;
            let text = format!("{group} is to be dissolved, since {why}");
            return Some(match placement.stage {
                Stage::Forming => self.step(text, |plan, _| _ = plan.groups.remove(group)),
                _ => self.change_group(*group, text, |at| at.stage = Stage::Dissolving),
            });
        }
        if groups.count() == wanted
            || !staying.iter().all(|node| view.is_live(*node))
            || !view.cluster.learners.is_empty()
        {
            return None;
        }
        let mut nodes = vec![];
        for _ in 0..view.replicas() {
            nodes.extend(self.best_for(&nodes, |_| true));
        }
        let group = GroupId(view.plan.last_group.0.checked_add(1)?);
        let formation = view.cluster.formation(&nodes);
        let text = format!("{group} forms on {}, since {why}", names(&nodes));
        let placement = Placement { formation, nodes, moving: None, stage: Stage::Forming };
        Some(self.step(text, |plan, _| {
            plan.last_group = group;
            plan.groups.insert(group, placement);
        }))
    }

    /// Whether a node can take a replica of a group now. A node copies only one replica at a time.
    fn can_take(&self, node: NodeId, placement: &Placement) -> bool {
        let mut moves = self.view.plan.groups.values().filter_map(|at| at.moving);
        !placement.nodes.contains(&node) && moves.all(|moving| moving.to != node)
    }

    /// Moves replicas off leaving nodes, and brings each group to its target number of replicas.
    fn repair_replicas(&self) -> Option<Step> {
        let (view, wanted) = (self.view, self.view.replicas());
        let shares = self.shares();
        let groups = view.plan.groups.iter().filter(|(_, at)| at.stage != Stage::Forming);
        groups.filter(|(group, _)| view.is_placed(**group)).find_map(|(&group, placement)| {
            let nodes = &placement.nodes;
            if placement.stage == Stage::Dissolving && nodes.iter().all(|node| view.is_live(*node))
            {
                return None;
            }
            let leaving = nodes.iter().copied().filter(|node| !view.stays(*node));
            let from = leaving.min_by_key(|node| view.is_live(*node));
            if view.lacks_replica(placement) {
                // Choose the best node, even if it must finish another copy first.
                let kept = Vec::from_iter(nodes.iter().copied().filter(|node| view.stays(*node)));
                let to = self.best_for(&kept, |node| self.memory.admits_replica(group, node))?;
                let why = from
                    .map_or(format!("it should have {wanted}"), |from| format!("{from} leaves"));
                let text = format!("{to} gets a replica of {group}, since {why}");
                let moving = Some(ReplicaMove { from, to });
                return self
                    .can_take(to, placement)
                    .then(|| self.change_group(group, text, |at| at.moving = moving));
            }
            let fullest = nodes.iter().copied().max_by_key(|node| {
                (!view.is_live(*node), view.zone_mates(*node, nodes), shares.fill(*node, 0))
            });
            let from = from.or(fullest.filter(|_| nodes.len() > wanted))?;
            let members = &view.furthest(group)?.members;
            let rest =
                nodes.iter().filter(|node| **node != from && view.votes(group, **node, members));
            let text = format!("{from} loses its replica of {group}, which should have {wanted}");
            (2 * rest.count() > nodes.len() - 1)
                .then(|| self.change_group(group, text, |at| at.nodes.retain(|node| *node != from)))
        })
    }

    fn spread_shards(&self) -> Option<Step> {
        let view = self.view;
        if !view.have_all_adopted() || view.groups_in(Stage::Forming).next().is_some() {
            return None;
        }
        let Some(task) = self.families.task(view, self.memory) else {
            return self.even_out_shards();
        };
        // Families gather first, which moves no data while the store has only one group.
        let urgent = self.memory.disks.are_nearly_full().then(|| self.even_out_shards());
        urgent.flatten().or_else(|| self.move_family(task))
    }

    fn move_family(&self, task: Task) -> Option<Step> {
        let Task::Move(shards, group, why) = task else { return None };
        let names = Vec::from_iter(shards.iter().map(ToString::to_string)).join(", ");
        let verb = if shards.len() == 1 { "moves" } else { "move" };
        Some(self.step(format!("{names} {verb} to {group}, since {why}"), |plan, next| {
            next.groups.entry(group).or_default();
            shards.iter().for_each(|shard| next.owners[usize::from(shard.0)] = group);
            plan.reason = why.into();
        }))
    }

    fn even_out_shards(&self) -> Option<Step> {
        let view = self.view;
        let is_manual = view.plan.is_manual;
        let mut emptying = view.groups_in(Stage::Dissolving);
        let dissolving = emptying.find(|group| view.configuration.owners.contains(group));
        let shrinking = view.shrinking(self.memory);
        let mut serving: Vec<GroupId> = view.groups_in(Stage::Serving).collect();
        serving.retain(|group| Some(*group) != shrinking);
        serving.retain(|group| !is_manual || view.configuration.groups.contains_key(group));
        let weights = balance::weigh(
            &view.sizes(),
            &view.load(),
            &self.families.shards(view),
            self.memory.is_crowded(),
        );
        if is_manual && dissolving.is_none() {
            return None;
        }
        if let Some(step) = self.split(&weights, serving.len()).filter(|_| dissolving.is_none()) {
            return Some(step);
        }
        let mut owners = view.configuration.owners.clone();
        let moved = balance::spread_shards(&mut owners, &weights, &serving, self.memory.clone());
        if moved == 0 {
            return self.split_for_disks(&weights, &serving);
        }
        let reason = match (dissolving, shrinking) {
            (Some(group), _) => format!("{group} dissolves"),
            (None, Some(group)) => format!("no further node has memory for {group}"),
            (None, None) => "the groups' bytes and load are uneven".to_string(),
        };
        Some(self.step(format!("{moved} shards move, since {reason}"), |plan, next| {
            next.groups.extend(serving.iter().map(|group| (*group, vec![])));
            (next.owners, plan.reason) = (owners, reason);
        }))
    }

    /// Splits every shard in two if there are too few shards, or if one is too heavy to balance.
    fn split(&self, weights: &[Weight], groups: usize) -> Option<Step> {
        let heavy = weights.iter().position(|weight| weight.divisible * groups as f64 > 0.5);
        let why = match heavy {
            _ if groups < 2 => return None,
            Some(shard) => format!("s{shard} has more than half of a group's share"),
            None if weights.len() < groups * SHARDS_PER_GROUP_MIN => {
                format!("{groups} groups need more")
            }
            None => return None,
        };
        self.split_all(&why)
    }

    /// Splits them if full disks have no room to move one, and it has several large hash slots.
    fn split_for_disks(&self, weights: &[Weight], serving: &[GroupId]) -> Option<Step> {
        let (disks, owners) = (&self.memory.disks, &self.view.configuration.owners);
        let is_stuck = |(shard, size): (usize, &Size)| {
            size.heaviest < size.total - size.total / 4
                && !weights[shard].is_home
                && disks.is_too_large(shard)
                && serving.iter().any(|to| *to != owners[shard] && !disks.admit(shard, *to))
        };
        let shard = self.view.sizes().iter().enumerate().position(is_stuck)?;
        self.split_all(&format!("full disks have no room to move s{shard}"))
    }

    fn split_all(&self, why: &str) -> Option<Step> {
        let shards = 2 * self.view.configuration.owners.len();
        (shards <= SHARDS_MAX).then(|| {
            self.step(format!("the shards split into {shards}, since {why}"), |plan, next| {
                *next = std::mem::take(next).split(2);
                plan.is_splitting = true;
            })
        })
    }

    /// Whether no group or shard is moving, and all nodes are responsive.
    fn is_calm(&self) -> bool {
        let view = self.view;
        view.have_all_adopted()
            && view.plan.leaving.is_empty()
            && view.plan.groups.values().all(|at| at.stage == Stage::Serving)
            && view.staying().into_iter().all(|node| view.is_live(node))
    }

    /// Moves a replica to a zone that has fewer of its group.
    fn spread_over_zones(&self) -> Option<Step> {
        let (view, shares) = (self.view, self.shares());
        let groups = view.plan.groups.iter().filter(|(group, _)| view.is_placed(**group));
        groups.filter(|_| self.is_calm()).find_map(|(&group, at)| {
            let crowding =
                |node: &NodeId| (view.zone_mates(*node, &at.nodes), shares.fill(*node, 0));
            let from = at.nodes.iter().copied().max_by_key(crowding)?;
            let (zone, kept) = (view.zone(from)?, without(&at.nodes, from));
            let to = self.best_for(&kept, |node| self.memory.admits_replica(group, node))?;
            let is_better = view.zone_mates(to, &kept) < view.zone_mates(from, &kept);
            let text = format!("{to} gets a replica of {group}, since {zone} has several");
            let moving = Some(ReplicaMove { from: Some(from), to });
            (is_better && self.can_take(to, at))
                .then(|| self.change_group(group, text, |at| at.moving = moving))
        })
    }

    fn spread_replicas(&self) -> Option<Step> {
        let (view, shares) = (self.view, self.shares());
        // Rebalancing may free the space that a leaving node's replicas need.
        let makes_room = view.have_all_adopted() && view.shrinking(self.memory).is_some();
        if !self.is_calm() && !makes_room {
            return None;
        }
        let emptiest = self.emptiest();
        let mut fullest = emptiest.clone();
        fullest.sort_by_key(|node| Reverse(shares.fill(*node, 0)));
        let pairs = fullest.iter().flat_map(|from| emptiest.iter().map(|to| (*from, *to)));
        let mut uneven = pairs.filter(|(from, to)| shares.fill(*to, 1) < shares.fill(*from, 0));
        let (group, from, to) = uneven.find_map(|(from, to)| {
            let movable = view.plan.groups.iter().filter(|(group, at)| {
                let kept = without(&at.nodes, from);
                at.stage == Stage::Serving
                    && at.nodes.contains(&from)
                    && view.zone_mates(to, &kept) <= view.zone_mates(from, &kept)
                    && self.can_take(to, at)
                    && view.is_placed(**group)
                    && self.memory.admits_replica(**group, to)
                    && self.memory.disks.have_room_for(**group, to)
            });
            let (group, _) =
                movable.min_by_key(|(group, _)| self.memory.disks.bytes_of(**group))?;
            Some((*group, from, to))
        })?;
        let (least, most) = (shares.count(to), shares.count(from));
        let text =
            format!("{to} gets a replica of {group}, since it has {least} and {from} has {most}");
        Some(
            self.change_group(group, text, |at| {
                at.moving = Some(ReplicaMove { from: Some(from), to })
            }),
        )
    }

    fn spread_leaders(&self) -> Option<Step> {
        let groups = &self.view.plan.groups;
        if self.view.plan.is_manual
            || !self.is_calm()
            || groups.values().any(|at| at.moving.is_some())
        {
            return None;
        }
        let before: BTreeMap<GroupId, Vec<NodeId>> =
            groups.iter().map(|(id, at)| (*id, at.nodes.clone())).collect();
        let mut after = before.clone();
        balance::spread_leaders(&mut after);
        (after != before).then(|| {
            self.step("the leaders spread over the nodes".into(), |plan, _| {
                plan.groups
                    .values_mut()
                    .zip(after.into_values())
                    .for_each(|(at, nodes)| at.nodes = nodes);
            })
        })
    }
}
