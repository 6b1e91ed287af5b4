//! Runs of a sharded store: groups join and leave, shards move, and the assignment must converge.

use std::{collections::BTreeMap, time::Duration};

use derive_more::Display;
use quorate_kvserver::{Command as ToMachine, View};
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_rsm::{Message as ToRsm, Placing, Request, Status, Submit, machine::ReplicatedMachine};
use quorate_runtime::Mailbox;
use quorate_shardmaster::{Command, Configuration, Reply, ShardId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::limits::CONVERGE_MAX;
use crate::{
    checkers::Violation,
    clients::Client,
    layout::MASTERS,
    world::{World, ask},
};

/// The servers of each group.
pub(super) type Groups = BTreeMap<GroupId, Vec<NodeId>>;

/// The sharding of a run's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardLayout {
    /// The number of groups: g1, g2, ... Each group and the shardmaster have a replica on every
    /// server.
    pub groups: u32,
    /// The number of shards.
    pub shards: u16,
}

/// A request to the shardmaster. It may refuse impossible requests, which is not a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// A group starts serving shards.
    #[display("join g{_0}")]
    Join(u32),
    /// A group stops serving shards.
    #[display("leave g{_0}")]
    Leave(u32),
    /// A shard moves to a group.
    #[display("move s{_0} to g{_1}")]
    Move(u16, u32),
    /// The shards are rebalanced.
    #[display("rebalance")]
    Rebalance,
}

impl Change {
    /// The shardmaster's command.
    pub(super) fn command(&self, world: &World) -> Command {
        match self {
            Change::Join(group) => {
                let group = GroupId(*group);
                Command::Join { groups: [(group, world.members(group))].into() }
            }
            Change::Leave(group) => {
                Command::Leave { groups: vec![GroupId(*group)], even_the_last: false }
            }
            Change::Move(shard, group) => {
                Command::Move { shard: ShardId(*shard), group: GroupId(*group) }
            }
            Change::Rebalance => Command::Rebalance,
        }
    }
}

/// Creates the shards and assigns them to the first group.
pub(super) async fn form(world: &World, admin: &Client, layout: ShardLayout) {
    admin.administer(Command::Form { shards: layout.shards }).await;
    admin.administer(Change::Join(1).command(world)).await;
}

/// The status of a group's replica on a server.
pub(super) async fn status(world: &World, node: NodeId, group: GroupId) -> Option<Status> {
    let running = world.node(node);
    ask(|reply| match (group, running.master(), running.groups().get(&group)) {
        (MASTERS, Some(master), _) => master.rsm.send(master.rsm.name(), ToRsm::AskStatus(reply)),
        (_, _, Some(replica)) => {
            let rsm = &replica.group.rsm;
            rsm.send(rsm.name(), ToRsm::AskStatus(reply));
        }
        _ => {}
    })
    .await
}

/// Sends a read to a replica, and waits until it answers or crashes.
async fn read<M: ReplicatedMachine>(rsm: &Mailbox<ToRsm<M>>, command: M::Command) {
    let request = Request { client_id: 0, serial: 0, acked_below: 0, after: 0, command };
    let (requests, placing) = (vec![(0, request)], Placing::UntilApplied);
    ask(|reply| {
        rsm.send(rsm.name(), ToRsm::Submit(Submit { requests, placing, expires_ms: 0, reply }))
    })
    .await;
}

/// Sends a read to every replica of every group, so that each learns all chosen entries.
async fn learn(world: &World) -> Result<(), Violation> {
    for (node, group) in world
        .servers()
        .into_iter()
        .flat_map(|node| world.groups_on(node).into_iter().map(move |group| (node, group)))
    {
        let running = world.node(node);
        let asked = async {
            match (running.master(), running.groups().get(&group)) {
                (Some(master), _) if group == MASTERS => {
                    read(&master.rsm, Command::Query { number: None }).await
                }
                (_, Some(replica)) => read(&replica.group.rsm, ToMachine::View).await,
                _ => {}
            }
        };
        if timeout(CONVERGE_MAX, asked).await.is_err() {
            let text = format!("{group} on {node} does not answer after healing");
            return Err(Violation::new("all-converge", text));
        }
    }
    Ok(())
}

/// Asks every replica on a server to take a checkpoint.
pub(super) fn take_checkpoints(world: &World, node: NodeId) {
    let (running, me) = (world.node(node), Name::of_node(node, Role::Outside));
    for replica in running.groups().values() {
        replica.group.rsm.send(me, ToRsm::TakeCheckpoint);
    }
    if let Some(master) = running.master() {
        master.rsm.send(me, ToRsm::TakeCheckpoint);
    }
}

/// Checks, after healing, that every shard reaches its group in the newest configuration and no
/// migration remains.
pub(super) async fn settle(world: &World, admin: &Client) -> Result<(), Violation> {
    learn(world).await?;
    let stuck = |text: String| Err(Violation::new("shards-arrive", text));
    let query = admin.call(Command::Query { number: None });
    let newest: std::sync::Arc<Configuration> = match timeout(CONVERGE_MAX, query).await {
        Ok(Some(quorate_clerk::Outcome::Done(Reply::Configuration(newest)))) => newest,
        answer => return stuck(format!("the shardmaster does not answer: {answer:?}")),
    };
    // The groups may have a queue of configurations, and each takes its time. So the deadline measures the lack of progress.
    let (mut adopted, mut begun) = (0, Instant::now());
    let groups: Vec<GroupId> =
        world.options.sharding.iter().flat_map(|sharding| sharding.groups()).collect();
    loop {
        let mut views: BTreeMap<GroupId, View> = BTreeMap::new();
        for group in &groups {
            for node in world.members(*group) {
                if let Some(view) = world.view(node, *group).await {
                    let known = views.entry(*group).or_default();
                    if view.number >= known.number {
                        *known = view;
                    }
                }
            }
        }
        let there = |(group, view): (&GroupId, &View)| {
            let owns = newest.shards_of(*group).count();
            view.number == newest.number
                && view.moving.is_empty()
                && owns == usize::from(view.serving)
        };
        if views.len() == groups.len() && views.iter().all(there) {
            // Every replica must learn the last steps.
            return learn(world).await;
        }
        let slowest = views.values().map(|view| view.number).min().unwrap_or_default();
        if slowest > adopted {
            (adopted, begun) = (slowest, Instant::now());
        }
        if begun.elapsed() > CONVERGE_MAX {
            let late = views.into_iter().find(|(group, view)| !there((group, view)));
            return stuck(format!(
                "no progress for {CONVERGE_MAX:?} after healing, towards configuration {}: {late:?}",
                newest.number
            ));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until every replica supports loans and has none open. Otherwise reports `rule` as broken.
pub(super) async fn await_loans(
    world: &World,
    groups: &Groups,
    rule: &'static str,
) -> Result<(), Violation> {
    let begun = Instant::now();
    for (&group, nodes) in groups.iter().filter(|(group, _)| **group != MASTERS) {
        for &node in nodes {
            loop {
                let figures = status(world, node, group).await.unwrap_or_default().figures;
                if ["loans", "borrowed", "deferred_operations"]
                    .iter()
                    .all(|name| figures.get(*name) == Some(&0))
                {
                    break;
                }
                if begun.elapsed() > CONVERGE_MAX {
                    return Err(Violation::new(rule, format!("{group} on {node} has {figures:?}")));
                }
                world.sleep_ms(20).await;
            }
        }
    }
    Ok(())
}
