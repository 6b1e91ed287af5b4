//! Simulates a growing store: it begins unsharded, servers join and leave, and the placement must
//! settle.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use derive_more::Display;
use quorate_placement::{Placer, Progress};
use quorate_protocol::{Address, Change, Configuration, GroupId, NodeId, log::Request};
use quorate_runtime::Rng;
use quorate_shardmaster::{Command, Setting, Site};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::groups;
use crate::{
    checkers::Violation,
    clients::Client,
    layout::{FOUNDERS, GROUP, MASTERS, group_dir},
    world::{World, ask},
};

/// Maximum time for the placement to settle after the last fault and the last change.
const SETTLE_MAX: Duration = Duration::from_secs(180);

/// An operator's change to a growing store. It may have no effect, which is not a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Resize {
    /// A server joins the cluster. One that was removed gets a new disk.
    #[display("add {_0}")]
    Add(NodeId),
    /// A server is removed, unless fewer than three would remain.
    #[display("remove {_0}")]
    Remove(NodeId),
    /// Sets the number of groups; 0 derives it from the number of servers.
    #[display("set {_0} groups")]
    Groups(u16),
    /// Sets the replicas of each group.
    #[display("set {_0} replicas")]
    Replicas(u8),
    /// Sets the number of seconds after which an unresponsive server counts as lost.
    #[display("give up a server after {_0} s")]
    LostAfter(u32),
    /// Stops starting new moves.
    #[display("pause")]
    Pause,
    /// Starts moves again.
    #[display("resume")]
    Resume,
}

impl Resize {
    pub(super) fn draw(rng: &mut Rng, servers: u32) -> Resize {
        let node = NodeId(1 + rng.below(servers.into()) as u32);
        match rng.below(20) {
            0..8 => Resize::Add(node),
            8..13 => Resize::Remove(node),
            13..15 => Resize::Groups(rng.below(4) as u16),
            15 => Resize::Replicas(3 + rng.below(3) as u8),
            16 => Resize::LostAfter(4),
            17 => Resize::Pause,
            _ => Resize::Resume,
        }
    }

    /// Makes the change. The first change shards the store. `wipe` gives a server an empty disk.
    pub(super) async fn make(self, world: &World, admin: &Client, wipe: impl Fn(NodeId)) {
        divide(world).await;
        let setting = match self {
            Resize::Add(node) => return add(world, node, wipe).await,
            Resize::Remove(node) => Setting::Leave(node),
            Resize::Groups(count) => Setting::Groups(count),
            Resize::Replicas(count) => Setting::Replicas(count),
            Resize::LostAfter(seconds) => Setting::LostAfter(seconds),
            Resize::Pause => Setting::Pause,
            Resize::Resume => Setting::Resume,
        };
        let plan = loop {
            match admin.call(Command::Plan).await {
                Some(quorate_clerk::Outcome::Done(quorate_shardmaster::Reply::Plan(plan, _)))
                    if plan.number > 0 =>
                {
                    break plan;
                }
                _ => world.sleep_ms(100).await,
            }
        };
        let voters = cluster(world).voters.into_iter().map(NodeId::machine);
        let staying = voters.filter(|node| !plan.leaving.contains(node));
        if !matches!(self, Resize::Remove(_)) || staying.count() > FOUNDERS as usize {
            admin.call(Command::Set(setting)).await;
        }
    }
}

/// Makes changes to a growing store, and waits until its placement settles. The added servers must
/// be running, with empty disks.
///
/// # Errors
/// The placement does not settle, or is uneven.
pub async fn resize(world: &World, changes: &[Resize]) -> Result<(), Violation> {
    let admin = Client::new(world, vec![]);
    for change in changes {
        change.make(world, &admin, |_| {}).await;
    }
    settle(world, &admin).await.map(|_| ())
}

/// Checks that no replacement leaves a group with fewer voters than it had initially.
pub(super) async fn guard_voters(world: World) {
    loop {
        for (group, members) in world.trace.members() {
            if members.voters.len() < FOUNDERS as usize {
                let text = format!("{group} has only the voters {members}");
                return world.trace.accuse(Violation::new("replacements-keep-the-voters", text));
            }
        }
        tokio::time::sleep(LOOK / 4).await;
    }
}

/// The chosen members of the shardmaster's group.
fn cluster(world: &World) -> Configuration {
    world.trace.members().remove(&MASTERS).unwrap_or_default()
}

/// Sends a membership change to every engine of a group. The leader executes it.
fn request(world: &World, group: GroupId, change: &Change) {
    for node in world.servers().into_iter().filter(|node| world.runs(*node)) {
        let Some(hosted) = world.node(node).hosted.clone() else { continue };
        let request = Request::Reconfigure(change.clone());
        hosted
            .replicas
            .engine(group)
            .inspect(|engine| engine.send(hosted.placement.name(), request));
    }
}

async fn divide(world: &World) {
    while cluster(world).voters.is_empty() {
        let mut has_level = false;
        for node in world.servers() {
            let status = if world.runs(node) {
                timeout(LOOK, groups::status(world, node, GROUP)).await.ok().flatten()
            } else {
                None
            };
            has_level |= status.is_some_and(|status| status.feature_level.is_served());
        }
        if has_level {
            request(world, GROUP, &Change::Divide(vec![]));
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The interval between attempts, and the time that a paused server gets to answer.
const LOOK: Duration = Duration::from_millis(200);

async fn add(world: &World, node: NodeId, wipe: impl Fn(NodeId)) {
    if cluster(world).awaits(node) {
        return;
    }
    let generation = cluster(world).last_generation(node);
    if generation > 0 {
        // Its old directory may still be needed.
        if !world.has_left(node) {
            return;
        }
        wipe(node);
    }
    // The server may join and be removed again between two polls.
    while !cluster(world).awaits(node) && cluster(world).last_generation(node) == generation {
        request(world, MASTERS, &cluster(world).locate(node, Address::default()));
        tokio::time::sleep(LOOK).await;
    }
}

async fn progress(world: &World, node: NodeId) -> Option<Progress> {
    let placement = world.runs(node).then(|| world.node(node))?.hosted.clone()?.placement;
    timeout(LOOK, ask(|reply| placement.inspect(Placer::progress, reply))).await.ok()??
}

/// Checks that each group is in as many zones as possible, and that a zone's servers have replicas by their memory.
fn check_spread(last: &Progress, sites: &[Site]) -> Result<(), &'static str> {
    let site = |node: u32| sites.get(node as usize - 1).cloned().unwrap_or_default();
    let zones =
        |nodes: &[u32]| BTreeSet::from_iter(nodes.iter().map(|node| site(*node).zone)).len();
    let nodes = Vec::from_iter(last.nodes.iter().map(|one| one.node));
    let replicas = usize::from(last.replicas).min(nodes.len());
    if last.groups.iter().any(|group| group.nodes.len() != replicas) {
        return Err("a group has the wrong number of replicas");
    }
    if last.groups.iter().any(|group| zones(&group.nodes) < zones(&nodes).min(replicas)) {
        return Err("replicas share a zone needlessly");
    }
    let mut pairs = last.nodes.iter().flat_map(|from| last.nodes.iter().map(move |to| (from, to)));
    let is_uneven = pairs.any(|(from, to)| {
        let (most, least) = (from.groups.len() as u64, to.groups.len() as u64);
        let (from, to) = (site(from.node), site(to.node));
        from.zone == to.zone
            && most > least
            && (least + 1) * from.memory_bytes.max(1) < most * to.memory_bytes.max(1)
    });
    if is_uneven { Err("the replicas are uneven") } else { Ok(()) }
}

/// Waits until every member reports a settled placement. Checks that the replicas match the report
/// and are evenly spread. Returns the servers of each group.
pub(super) async fn settle(
    world: &World,
    admin: &Client,
) -> Result<BTreeMap<GroupId, Vec<NodeId>>, Violation> {
    let broken = |text: String| Violation::new("placement-rests", text);
    let resume = Resize::Resume.make(world, admin, |_| {});
    timeout(SETTLE_MAX, resume).await.map_err(|_| broken("the store is not sharded".into()))?;
    let (begun, mut rounds) = (Instant::now(), 0);
    let (nodes, last) = loop {
        let now = cluster(world);
        let nodes: Vec<NodeId> = now.members().into_iter().map(NodeId::machine).collect();
        let mut all = vec![];
        for node in &nodes {
            all.push(progress(world, *node).await.unwrap_or_default());
        }
        let is_complete = now.lives.keys().all(|node| !now.is_expected(*node));
        let restless = all
            .iter()
            .find(|one| !one.settled || one.paused || one.nodes.iter().any(|node| !node.live));
        rounds = if restless.is_none() && is_complete { rounds + 1 } else { 0 };
        // Longer than the interval of idle surveys, so that no node reports an old state.
        if rounds > 12 {
            break (nodes, all.swap_remove(0));
        }
        if begun.elapsed() > SETTLE_MAX {
            return Err(broken(format!(
                "{SETTLE_MAX:?} after healing, the members are {now}: {restless:?}"
            )));
        }
        tokio::time::sleep(LOOK).await;
    };
    check_spread(&last, &world.sites.borrow())
        .map_err(|what| broken(format!("{what}: {last:?}")))?;
    let groups = last
        .groups
        .iter()
        .map(|group| (GroupId(group.group), group.nodes.iter().copied().map(NodeId).collect()));
    let groups: BTreeMap<GroupId, Vec<NodeId>> = groups.chain([(MASTERS, nodes.clone())]).collect();
    for (group, node) in world
        .trace
        .members()
        .into_keys()
        .flat_map(|group| nodes.iter().map(move |node| (group, *node)))
    {
        let has_files =
            world.disk(node).files().iter().any(|path| path.starts_with(group_dir(group)));
        if has_files && groups.get(&group).is_none_or(|hosts| !hosts.contains(&node)) {
            return Err(broken(format!("{node} keeps files of {group}")));
        }
    }
    Ok(groups)
}
