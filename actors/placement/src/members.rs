//! Reconciles a group's members and leader with the plan.

use quorate_protocol::{
    Address, Change, Configuration as Members, GroupId, NodeId,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::Placement;

use crate::overview::{MASTERS, Overview};

/// The next change of a group's members, as seen from its replica on `me`.
pub(crate) fn change(view: Overview<'_>, group: GroupId, me: NodeId) -> Option<Change> {
    let own = view.replica(group, me)?;
    let now = Some(&own.members).filter(|now| !now.voters.is_empty() && !now.is_joint())?;
    if group == MASTERS {
        return removal_of_node(view, now);
    }
    let placement = view.plan.groups.get(&group)?;
    // Skip a node that still runs a former replica, since it would be admitted under that replica's
    // incarnation.
    let is_missing = |node: &NodeId| {
        !now.awaits(*node)
            && view.is_live(*node)
            && view.replica(group, *node).is_none_or(|replica| replica.name.is_none())
    };
    if let Some(node) = placement.hosts().find(is_missing) {
        // Only the shardmaster's group keeps addresses.
        return Some(now.locate(node, Address::default()));
    }
    let is_extra = |node: &NodeId| placement.hosts().all(|host| host != *node);
    let has_learned = |learner: &NodeId| {
        placement.nodes.contains(&learner.machine())
            && view.has_learned(group, learner.machine())
            && view.replica(group, learner.machine()).is_some_and(|one| one.name == Some(*learner))
    };
    if let Some(learner) = now.learners.iter().copied().find(has_learned) {
        let leads = |node: NodeId| node == me && own.leads;
        let extra = now.voters.iter().map(|voter| voter.machine()).filter(is_extra);
        return match extra.min_by_key(|node| (view.is_live(*node), leads(*node))) {
            // A leader transfers leadership before it leaves, which avoids an election. The learner
            // may be needed as its successor.
            Some(node) if leads(node) => {
                let has_successor = placement.nodes.iter().any(|node| now.has_voter_at(*node));
                (!has_successor).then_some(Change::Promote { learner, replaced: None })
            }
            Some(node) if is_planted(Bug::VoterLeavesFirst) => Some(Change::Remove(node)),
            replaced => Some(Change::Promote { learner, replaced }),
        };
    }
    let expected = now.lives.keys().copied().filter(|node| now.is_expected(*node));
    let machines = now.members().into_iter().map(NodeId::machine).chain(expected);
    // PLACEMENT-2.
    let may_go = |node: &NodeId| {
        !now.has_voter_at(*node)
            || (*node != me || !own.leads)
                && placement.nodes.iter().all(|node| now.has_voter_at(*node))
                && keeps_majority(view, group, now, *node)
    };
    // A node that has just restarted may still see a former plan and former members.
    let node = machines.filter(is_extra).find(may_go)?;
    Some(now.guarded_removal(node))
}

/// Removes a leaving node from the cluster, once no group has or needs its replicas.
fn removal_of_node(view: Overview<'_>, now: &Members) -> Option<Change> {
    let is_empty = |node: NodeId| {
        let is_needed = |(group, at): (&GroupId, &Placement)| {
            at.hosts().any(|host| host == node)
                || !does_without(view, *group, node)
                || view.is_live(node) && view.replica(*group, node).is_some()
        };
        !view.plan.groups.iter().any(is_needed)
    };
    let mut leaving = view.plan.leaving.iter().copied();
    let may_go = |node: &NodeId| {
        now.member_at(*node).is_some()
            && is_empty(*node)
            && keeps_majority(view, MASTERS, now, *node)
    };
    leaving.find(may_go).map(|node| now.removal(node))
}

/// Whether a majority of a group has confirmed a node's removal. Until then, a disk loss could make
/// the node's vote necessary again.
fn does_without(view: Overview<'_>, group: GroupId, node: NodeId) -> bool {
    let Some(now) = view.furthest(group).map(|furthest| &furthest.members) else { return false };
    let confirms = |voter: NodeId| {
        view.replica(group, voter.machine()).is_some_and(|one| {
            one.name == Some(voter)
                && one.members.member_at(node).is_none()
                && one.members.last_generation(node) >= now.last_generation(node)
        })
    };
    now.member_at(node).is_none() && now.has_quorum(confirms)
}

/// Whether a majority of the voters is responsive, not counting `gone`.
fn keeps_majority(view: Overview<'_>, group: GroupId, now: &Members, gone: NodeId) -> bool {
    let rest = Members::of(now.voters.iter().copied().filter(|voter| voter.machine() != gone));
    rest.has_quorum(|voter| view.votes(group, voter.machine(), now))
}

/// Whether each group has a leader, and that leader may stay.
pub(crate) fn have_leaders(view: Overview<'_>) -> bool {
    let may_stay = view.plan.is_manual || view.plan.is_paused;
    view.plan.groups.iter().all(|(group, placement)| {
        let mut live = placement.nodes.iter().copied().filter(|node| view.is_live(*node));
        view.leader(*group).is_some_and(|leader| match may_stay {
            true => placement.nodes.contains(&leader),
            false => live.next() == Some(leader),
        })
    })
}

/// The voter that should take over from a group's leader, if any.
pub(crate) fn successor(view: Overview<'_>, group: GroupId) -> Option<NodeId> {
    let (placement, leader) = (view.plan.groups.get(&group)?, view.leader(group)?);
    let may_stay = view.plan.is_manual || view.plan.is_paused;
    if may_stay && placement.nodes.contains(&leader) {
        return None;
    }
    let mut nodes = placement.nodes.iter().copied();
    let node = nodes.find(|node| *node == leader || view.has_caught_up(group, *node))?;
    view.replica(group, node).filter(|_| node != leader)?.name
}
