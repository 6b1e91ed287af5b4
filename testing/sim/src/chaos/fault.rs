//! The faults that a run can inject.

use std::{collections::BTreeSet, fmt, str::FromStr};

use derive_more::Display;
use quorate_protocol::{FeatureLevel, NodeId, Role};
use quorate_runtime::{CrashMode, Rng};
use serde::{Deserialize, Serialize};

/// One fault. Every fault ends by itself, after `ms` if it has that field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The network drops a fraction of the envelopes.
    #[display("loss of {permille}‰ for {ms} ms")]
    Loss {
        /// The probability, in parts per thousand.
        permille: u64,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// The network delivers a fraction of the envelopes twice.
    #[display("{permille}‰ twice for {ms} ms")]
    Duplicates {
        /// The probability, in parts per thousand.
        permille: u64,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// The network delays envelopes at random, which reorders them.
    #[display("delays to {up_to_ms} ms for {ms} ms")]
    Delays {
        /// The maximum delay in milliseconds.
        up_to_ms: u64,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// One direction of a link has extra latency.
    #[display("{from}→{to} slower by {by_ms} ms for {ms} ms")]
    SlowLink {
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
        /// The extra latency in milliseconds.
        by_ms: u64,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// Servers in different sets cannot reach each other.
    #[display("partition {} for {ms} ms", joined(sets.iter().map(|set| joined(set, ",")), " | "))]
    Partition {
        /// The sides of the partition. Each server is in one.
        sets: Vec<Vec<NodeId>>,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// A link drops all envelopes in one or both directions.
    #[display("cut {from}{}{to} for {ms} ms", if *both { "↔" } else { "→" })]
    Cut {
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
        /// Whether the reverse direction is cut too.
        both: bool,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// An actor crashes and restarts from its durable state.
    #[display("crash {node}'s {role} {mode:?}")]
    Crash {
        /// The affected server.
        node: NodeId,
        /// The actor's role. The fault has no effect if the server has no such actor.
        role: Role,
        /// The point at which the actor crashes.
        mode: CrashMode,
    },
    /// Processes are killed. Their writes survive, synced or not.
    #[display("kill {} for {down_ms} ms", joined(nodes, ","))]
    Kill {
        /// The affected servers.
        nodes: Vec<NodeId>,
        /// The time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// Servers lose power. Unsynced writes are lost, kept or torn.
    #[display("no power on {} for {down_ms} ms", joined(nodes, ","))]
    Power {
        /// The affected servers.
        nodes: Vec<NodeId>,
        /// The time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// A server loses its disk and restarts with an empty one. Skipped if a group would lose its
    /// majority of intact voters.
    #[display("wipe {node}'s disk, which is down for {down_ms} ms")]
    Wipe {
        /// The affected server.
        node: NodeId,
        /// The time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// A server loses power during a disk operation.
    #[display("no power on {node} after {operations} operations of its disk, for {down_ms} ms")]
    PowerAt {
        /// The affected server.
        node: NodeId,
        /// The number of disk operations before the fault.
        operations: u64,
        /// The time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// A disk operation fails, and the server exits.
    #[display("an error of {node}'s disk after {operations} operations")]
    DiskError {
        /// The affected server.
        node: NodeId,
        /// The number of disk operations before the fault.
        operations: u64,
    },
    /// A sync fails and loses some of its writes.
    #[display("a failed sync on {node} after {syncs} syncs")]
    SyncError {
        /// The affected server.
        node: NodeId,
        /// The number of syncs before the fault.
        syncs: u64,
    },
    /// A disk is nearly full.
    #[display("{room} bytes of room on {node}'s disk for {ms} ms")]
    DiskFull {
        /// The affected server.
        node: NodeId,
        /// The free space in bytes.
        room: u64,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// A disk syncs slowly.
    #[display("syncs to {sync_ms} ms on {node} for {ms} ms")]
    SlowDisk {
        /// The affected server.
        node: NodeId,
        /// The maximum duration of a sync, in milliseconds.
        sync_ms: u64,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// A process is suspended and later resumed.
    #[display("pause {node} for {ms} ms")]
    Pause {
        /// The affected server.
        node: NodeId,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// The wall clock jumps.
    #[display("clock of {node} by {by_ms} ms")]
    Clock {
        /// The affected server.
        node: NodeId,
        /// The offset in milliseconds.
        by_ms: i64,
    },
    /// A client disappears during an operation, and a new client replaces it.
    #[display("client {client} vanishes")]
    Vanish {
        /// The index of the client.
        client: usize,
    },
    /// A server takes a checkpoint. This is not a failure, but other faults may interrupt it.
    #[display("checkpoint of {node}")]
    Checkpoint {
        /// The affected server.
        node: NodeId,
    },
    /// A server restarts with another version. A downgrade is skipped if the feature level may have
    /// risen.
    #[display("{node} gets a version of level {level}, and is down for {down_ms} ms")]
    Upgrade {
        /// The affected server.
        node: NodeId,
        /// The highest feature level that the version supports.
        level: FeatureLevel,
        /// The time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// A server's disk is copied and later restored. The restore is skipped if another server
    /// cannot detect that the copy is stale, or if the cluster cannot afford to lose the disk.
    #[display("copy {node}'s disk, to put back after {ms} ms")]
    OldCopy {
        /// The affected server.
        node: NodeId,
        /// The time until the restore, in milliseconds.
        ms: u64,
    },
    /// Copies of all disks run elsewhere and contact one original server. That server's copy is
    /// then restored, as in `OldCopy`.
    #[display("copies of all call {node} for {ms} ms")]
    CopyElsewhere {
        /// The affected server.
        node: NodeId,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// A client subscribes to key changes, so the replicas of one server track them.
    #[display("subscribe at {node} for {ms} ms")]
    Subscribe {
        /// The server whose replicas track the changes.
        node: NodeId,
        /// The duration in milliseconds.
        ms: u64,
    },
    /// A client is suspended during an operation.
    #[display("client {client} pauses for {ms} ms")]
    PauseClient {
        /// The index of the client.
        client: usize,
        /// The duration in milliseconds.
        ms: u64,
    },
}

/// Faults by kind, as `--faults` names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// [`Fault::Loss`].
    Loss,
    /// [`Fault::Duplicates`].
    Duplicates,
    /// [`Fault::Delays`].
    Delays,
    /// [`Fault::SlowLink`].
    SlowLinks,
    /// [`Fault::Partition`].
    Partitions,
    /// [`Fault::Cut`].
    Cuts,
    /// [`Fault::Crash`].
    Crashes,
    /// [`Fault::Kill`].
    Kills,
    /// [`Fault::Power`].
    Power,
    /// [`Fault::PowerAt`].
    PowerPoints,
    /// [`Fault::DiskError`] and [`Fault::SyncError`].
    DiskErrors,
    /// [`Fault::DiskFull`].
    FullDisks,
    /// [`Fault::SlowDisk`].
    SlowDisks,
    /// [`Fault::Pause`].
    Pauses,
    /// [`Fault::Clock`].
    Clocks,
    /// [`Fault::Vanish`].
    Vanish,
    /// [`Fault::Checkpoint`].
    Checkpoints,
    /// [`Fault::Wipe`].
    Wipes,
    /// [`Fault::Upgrade`].
    Upgrades,
    /// Heavy traffic with limited bandwidth: [`super::schedule::Load`]. Not a fault by itself.
    Loads,
    /// Servers start on the newest version, and clients use its features. Not a fault by itself.
    Newest,
    /// [`Fault::OldCopy`] and [`Fault::CopyElsewhere`].
    Copies,
    /// Clients that wait for elements, on the newest version; [`Fault::Subscribe`] and [`Fault::PauseClient`].
    Waits,
    /// Not a fault: in a sharded store, clients move money between accounts in any groups.
    Transfers,
}

const KINDS: [(Kind, &str); 24] = [
    (Kind::Loss, "loss"),
    (Kind::Duplicates, "duplicates"),
    (Kind::Delays, "delays"),
    (Kind::SlowLinks, "slow-links"),
    (Kind::Partitions, "partitions"),
    (Kind::Cuts, "cuts"),
    (Kind::Crashes, "crashes"),
    (Kind::Kills, "kills"),
    (Kind::Power, "power"),
    (Kind::PowerPoints, "power-points"),
    (Kind::DiskErrors, "disk-errors"),
    (Kind::FullDisks, "full-disks"),
    (Kind::SlowDisks, "slow-disks"),
    (Kind::Pauses, "pauses"),
    (Kind::Clocks, "clocks"),
    (Kind::Vanish, "vanish"),
    (Kind::Checkpoints, "checkpoints"),
    (Kind::Wipes, "wipes"),
    (Kind::Upgrades, "upgrades"),
    (Kind::Loads, "loads"),
    (Kind::Newest, "newest"),
    (Kind::Copies, "copies"),
    (Kind::Waits, "waits"),
    (Kind::Transfers, "transfers"),
];

impl Kind {
    /// Whether this kind is drawn from a separate generator, which leaves the rest of a seed's
    /// schedule unchanged.
    fn is_apart(self) -> bool {
        self >= Kind::Upgrades
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = KINDS.iter().find(|(kind, _)| kind == self).map_or("?", |(_, name)| name);
        f.write_str(name)
    }
}

/// Which kinds of faults a run may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Each seed enables a random subset of the kinds. A run with all faults at once hides the
    /// interactions of a few (swarm testing: Groce et al., 2012).
    Swarm,
    /// Exactly these kinds.
    Kinds(BTreeSet<Kind>),
}

impl Profile {
    /// Help text that lists the accepted values.
    pub const HELP: &str = "swarm (each seed draws its own), all, none, network, process, disk, or \
        any of loss, duplicates, delays, slow-links, partitions, cuts, crashes, kills, power, \
        power-points, disk-errors, full-disks, slow-disks, pauses, clocks, vanish, checkpoints, \
        wipes, upgrades, loads, newest, copies, waits, transfers, separated by commas";

    /// Draws the fault kinds for a run.
    pub fn draw(&self, rng: &mut Rng) -> BTreeSet<Kind> {
        match self {
            Profile::Swarm => {
                let kinds = KINDS.iter().map(|(kind, _)| *kind).filter(|kind| !kind.is_apart());
                kinds.filter(|_| rng.permille(500)).collect()
            }
            Profile::Kinds(kinds) => {
                kinds.iter().copied().filter(|kind| !kind.is_apart()).collect()
            }
        }
    }

    /// Whether a run includes `kind`, one of the separately drawn kinds.
    pub(super) fn has(&self, kind: Kind, rng: &mut Rng) -> bool {
        match self {
            Profile::Swarm => rng.permille(match kind {
                Kind::Loads => 150,
                Kind::Newest => 500,
                Kind::Transfers => 1000,
                _ => 300,
            }),
            Profile::Kinds(kinds) => kinds.contains(&kind),
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Profile::Swarm => f.write_str("swarm"),
            Profile::Kinds(kinds) if kinds.is_empty() => f.write_str("none"),
            Profile::Kinds(kinds) => f.write_str(&joined(kinds, ",")),
        }
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || KINDS.iter().map(|(kind, _)| *kind).filter(|kind| *kind < Kind::Loads);
        let mut kinds = BTreeSet::new();
        for word in text.split(',') {
            match word {
                "swarm" if text == word => return Ok(Profile::Swarm),
                "none" if text == word => {}
                "all" => kinds.extend(all()),
                "network" => kinds.extend(all().filter(|kind| *kind <= Kind::Cuts)),
                "process" => kinds.extend([Kind::Crashes, Kind::Kills, Kind::Pauses, Kind::Clocks]),
                "disk" => {
                    let disks = Kind::Power..=Kind::SlowDisks;
                    kinds.extend(all().filter(|kind| disks.contains(kind)));
                    kinds.insert(Kind::Wipes);
                }
                _ => {
                    let known = KINDS.iter().find(|(_, name)| *name == word);
                    let kind = known.map(|(kind, _)| *kind).ok_or_else(|| {
                        format!("`{word}` is not a kind of fault; use {}", Profile::HELP)
                    })?;
                    kinds.insert(kind);
                }
            }
        }
        Ok(Profile::Kinds(kinds))
    }
}

/// Actors that a server has.
const ROLES: [Role; 12] = [
    Role::Acceptor,
    Role::Proposer,
    Role::Learner,
    Role::Raft,
    Role::Rsm,
    Role::KvServer,
    Role::Journal,
    Role::Files,
    Role::Snapshots,
    Role::Migrator,
    Role::ShardMaster,
    Role::Membership,
];

/// A random number below `most`, skewed towards small values.
fn skewed(rng: &mut Rng, most: u64) -> u64 {
    let bound = 1 + rng.below(most);
    rng.below(bound)
}

/// Draws a fault of `kind` for the given servers and number of clients.
pub(super) fn draw(rng: &mut Rng, kind: Kind, servers: &[NodeId], clients: usize) -> Fault {
    let ms = 20 + skewed(rng, 6000);
    let any = |rng: &mut Rng| servers[rng.below(servers.len() as u64) as usize];
    let pair = |rng: &mut Rng| {
        let from = rng.below(servers.len() as u64) as usize;
        let step = 1 + rng.below(servers.len().max(2) as u64 - 1) as usize;
        (servers[from], servers[(from + step) % servers.len()])
    };
    // Usually one server, sometimes several or all.
    let several = |rng: &mut Rng| {
        let most = if rng.permille(700) { 1 } else { servers.len() as u64 };
        let count = 1 + rng.below(most) as usize;
        let mut nodes = servers.to_vec();
        for i in (1..nodes.len()).rev() {
            nodes.swap(i, rng.below(i as u64 + 1) as usize);
        }
        nodes.truncate(count);
        nodes
    };
    let node = any(rng);
    let down_ms = skewed(rng, 5000);
    match kind {
        Kind::Loss => Fault::Loss { permille: 1 + rng.below(400), ms },
        Kind::Duplicates => Fault::Duplicates { permille: 1 + rng.below(400), ms },
        Kind::Delays => Fault::Delays { up_to_ms: 1 + skewed(rng, 300), ms },
        Kind::SlowLinks => {
            let (from, to) = pair(rng);
            Fault::SlowLink { from, to, by_ms: 1 + skewed(rng, 2000), ms }
        }
        Kind::Partitions => {
            let mut sets = vec![vec![]; 2 + rng.below(2) as usize];
            for node in servers {
                let set = rng.below(sets.len() as u64) as usize;
                sets[set].push(*node);
            }
            Fault::Partition { sets, ms }
        }
        Kind::Cuts => {
            let (from, to) = pair(rng);
            Fault::Cut { from, to, both: rng.permille(400), ms }
        }
        Kind::Crashes => {
            let role = ROLES[rng.below(ROLES.len() as u64) as usize];
            let modes = [CrashMode::Now, CrashMode::BeforeNext, CrashMode::AfterNext];
            Fault::Crash { node, role, mode: modes[rng.below(3) as usize] }
        }
        Kind::Kills => Fault::Kill { nodes: several(rng), down_ms },
        Kind::Power => Fault::Power { nodes: several(rng), down_ms },
        Kind::PowerPoints => Fault::PowerAt { node, operations: skewed(rng, 200), down_ms },
        Kind::DiskErrors if rng.permille(500) => {
            Fault::DiskError { node, operations: skewed(rng, 200) }
        }
        Kind::DiskErrors => Fault::SyncError { node, syncs: skewed(rng, 50) },
        Kind::FullDisks => Fault::DiskFull { node, room: skewed(rng, 8192), ms },
        Kind::SlowDisks => Fault::SlowDisk { node, sync_ms: 1 + skewed(rng, 300), ms },
        Kind::Pauses => Fault::Pause { node, ms },
        Kind::Clocks => {
            // Half of the clock jumps are up to a minute, and half up to a year.
            let most = if rng.permille(500) { 60_000 } else { 365 * 24 * 3_600_000 };
            Fault::Clock { node, by_ms: rng.below(2 * most) as i64 - most as i64 }
        }
        Kind::Vanish => Fault::Vanish { client: rng.below(clients.max(1) as u64) as usize },
        // A checkpoint of a large state takes a while.
        Kind::Checkpoints | Kind::Loads | Kind::Newest | Kind::Transfers => {
            Fault::Checkpoint { node }
        }
        Kind::Wipes => Fault::Wipe { node, down_ms },
        Kind::Copies if rng.permille(300) => Fault::CopyElsewhere { node, ms },
        Kind::Copies => Fault::OldCopy { node, ms },
        Kind::Waits if rng.permille(500) => Fault::Subscribe { node, ms },
        Kind::Waits => Fault::PauseClient { client: rng.below(clients.max(1) as u64) as usize, ms },
        Kind::Upgrades => {
            // Mostly upgrade, because the level rises only when all servers support it.
            let level = if rng.permille(850) { FeatureLevel::NEWEST } else { FeatureLevel::OLDEST };
            Fault::Upgrade { node, level, down_ms }
        }
    }
}

fn joined(items: impl IntoIterator<Item: ToString>, between: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(between)
}
