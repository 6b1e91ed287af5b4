//! Collects the status of all replicas that a node serves.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_cluster::AskGroups;
use quorate_dashboard::{GroupStatus, Members, MovingShard, Shards};
use quorate_kvserver::{Command, Phase, Reply, View};
use quorate_protocol::{Configuration, GroupId, Name, NodeId};
use quorate_rsm::{Answers, Message as ToRsm, Outcome};
use quorate_runtime::Sender;

use crate::{ask::answer, group::settings::MASTERS, replicas::set::Replicas};

/// Queries all replicas concurrently. The future yields `None` if a replica loses the request.
pub(crate) fn collect(
    replicas: &Replicas,
    me: Name,
) -> impl Future<Output = Option<Vec<GroupStatus>>> + Send + use<> {
    let (set, routing) = (replicas.set(), replicas.routing());
    let mut asked = vec![];
    if let Some(master) = &set.master {
        let (reply, status) = answer();
        master.rsm.send(me, ToRsm::AskStatus(reply));
        asked.push((MASTERS, status, None));
    }
    for (group, store) in set.stores.iter().filter(|(group, _)| routing.serves(**group)) {
        let ((reply, status), (peeked, view)) = (answer(), answer());
        store.group.rsm.send(me, ToRsm::AskStatus(reply));
        store.group.rsm.send(me, ToRsm::Peek { commands: vec![(0, Command::View)], reply: peeked });
        asked.push((*group, status, Some(view)));
    }
    async move {
        let empty = |group: GroupId| GroupStatus { group: group.0, ..GroupStatus::default() };
        // A group that has not admitted the node has no replica to ask.
        let mut groups: BTreeMap<GroupId, GroupStatus> =
            set.awaited(&routing).into_iter().map(|group| (group, empty(group))).collect();
        for (group, status, view) in asked {
            let known = groups.entry(group).or_insert_with(|| empty(group));
            known.status = status.await.ok()?;
            if let Some(view) = view {
                known.shards = shards(&view.await.ok()?);
            }
        }
        for (group, known) in &mut groups {
            let view = set.memberships.get(group).map(|membership| &membership.view);
            known.members = view.and_then(|view| members(view.members(), view.reaches_majority()));
        }
        Some(groups.into_values().collect())
    }
}

/// Like [`collect`], for a caller that cannot wait. Drops `reply` if a replica loses the request.
pub(crate) fn request(replicas: &Replicas, me: Name, reply: Sender<Vec<GroupStatus>>) {
    let status = collect(replicas, me);
    tokio::spawn(async move { status.await.map(|groups| reply.send(me, groups)) });
}

/// Returns what tells a copied directory which groups have gone on without it. A group of two cannot.
pub(crate) fn ask_groups(replicas: Replicas, me: Name) -> AskGroups {
    Arc::new(move || {
        let status = collect(&replicas, me);
        Box::pin(async move {
            let can_go_on =
                |it: &GroupStatus| it.members.as_ref().is_none_or(|it| it.voters.len() > 2);
            let groups = status.await?.into_iter().filter(can_go_on);
            Some(groups.map(|it| (GroupId(it.group), it.status.has_caught_up)).collect())
        })
    })
}

fn members((me, now): (Option<NodeId>, Configuration), majority: bool) -> Option<Members> {
    let names = |nodes: &BTreeSet<NodeId>| nodes.iter().map(ToString::to_string).collect();
    let expected = now.lives.keys().filter(|node| now.is_expected(**node));
    (!now.voters.is_empty()).then(|| Members {
        me: me.filter(|me| now.members().contains(me)).map(|me| me.to_string()),
        voter: me.is_some_and(|me| now.voters.contains(&me)) && !now.is_joint(),
        voters: names(&now.voters),
        learners: names(&now.learners),
        outgoing: names(&now.outgoing),
        expected: expected.map(|node| node.0).collect(),
        majority,
    })
}

fn shards(answers: &Answers<Reply>) -> Option<Shards> {
    let (_, Outcome::Done(Reply::View(view))) = answers.first()? else { return None };
    // The view of an unsharded store names no group.
    let View { number, serving, moving, .. } = Some(view).filter(|view| view.group != MASTERS)?;
    let moving = moving.iter().map(|moving| {
        let (phase, bytes, total) = match &moving.phase {
            Phase::Leaving => ("leaving", 0, None),
            Phase::GivenUp(load) => ("given-up", load.bytes, Some(load.bytes)),
            Phase::Awaited { here, total, .. } => {
                ("awaited", here.bytes, total.map(|total| total.bytes))
            }
        };
        let (shard, other) = (moving.shard.0, moving.other.0);
        MovingShard { shard, phase: phase.into(), other, bytes, total }
    });
    Some(Shards { configuration: *number, serving: *serving, moving: moving.collect() })
}
