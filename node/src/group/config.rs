//! A group's configuration and engine handles, common to both engines.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use quorate_learner::Timing as LearnerTiming;
use quorate_migrator::{CHUNK_BYTES, Config as MigratorConfig};
use quorate_persistence::Room;
use quorate_proposer::{Limits, Timing};
use quorate_protocol::{
    Configuration, FeatureLevel, Generation, GroupId, Member, Name, NodeId, Role,
    log::{Request, Testimony},
};
use quorate_raft::Message as ToRaft;
use quorate_raft::{Limits as RaftLimits, Timing as RaftTiming};
use quorate_rsm::Config as RsmConfig;
use quorate_runtime::{Inbox, Mailbox, Sender};
use quorate_snapshots::{Config as SnapshotsConfig, PART_BYTES};
use tokio::task::AbortHandle;

use crate::{config::Engine as Kind, group::timeouts::Timeouts};

/// The startup configuration of a group's actors.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The group's id.
    pub group: GroupId,
    /// This member.
    pub me: Member,
    /// The consensus engine.
    pub engine: Kind,
    /// The nodes of the group when it was formed.
    pub nodes: Vec<NodeId>,
    /// The founders' generations. Empty unless the group was created in a running cluster.
    pub generations: BTreeMap<NodeId, Generation>,
    /// Whether the group started unsharded, with all keys. It may be sharded later.
    pub began_whole: bool,
    /// Notified whenever the shardmaster's state changes. Only that group uses it.
    pub revised: Option<Sender<()>>,
    /// Other machines believed to be current members.
    pub joined: Vec<NodeId>,
    /// The members when this node joined; `None` for a founder.
    pub admitted: Option<Configuration>,
    /// Receives each new configuration.
    pub configured: Option<Sender<Configuration>>,
    /// Receives the engine's testimony, which a joining node relays to the other voter.
    pub testified: Option<Sender<Testimony>>,
    /// Receives whether the journal has free space. Defaults to the rsm.
    pub room: Option<Sender<Room>>,
    /// Bounds of the proposer.
    pub limits: Limits,
    /// Timeouts of the proposer.
    pub timing: Timing,
    /// Timeouts of the learner.
    pub learner_timing: LearnerTiming,
    /// Bounds of a Raft peer.
    pub raft_limits: RaftLimits,
    /// Timeouts of a Raft peer.
    pub raft_timing: RaftTiming,
    /// Timeouts and bounds of the snapshot transfer.
    pub snapshots: SnapshotsConfig,
    /// Bounds of the rsm.
    pub rsm: RsmConfig,
    /// The highest feature level that this node votes for. It may support higher ones.
    pub agreed_level_max: FeatureLevel,
    /// Timeouts and bounds of the migrator. A group gets a migrator only if this names a shardmaster.
    pub migrator: MigratorConfig,
    /// How long an operation may wait for lent keys, or for keys of other groups.
    pub loan_patience: Duration,
}

impl GroupConfig {
    /// Creates a configuration with default limits and timeouts. `lossy` means that the network
    /// drops individual messages, as in the labs. TCP loses a message only with its connection.
    pub fn new(
        engine: Kind,
        group: GroupId,
        me: Member,
        nodes: Vec<NodeId>,
        checkpoints: PathBuf,
        lossy: bool,
    ) -> Self {
        let times = Timeouts::new(lossy);
        let snapshots = SnapshotsConfig {
            patience: times.snapshots,
            pin: times.snapshot_pin,
            part_bytes: PART_BYTES,
        };
        let rsm = RsmConfig::new(checkpoints);
        let migrator = MigratorConfig {
            me: me.node.machine(),
            group,
            masters: vec![],
            retry: times.migrator_retry,
            poll: times.migrator_poll,
            nodes: nodes.clone(),
            transfers: 32,
            // Small shards are unavailable while they move, and a command on several keys waits for each.
            transfer_bytes: CHUNK_BYTES.into(),
            pieces: 4,
            piece_bytes: CHUNK_BYTES,
        };
        GroupConfig {
            group,
            me,
            engine,
            nodes,
            generations: BTreeMap::new(),
            began_whole: false,
            revised: None,
            joined: vec![],
            admitted: None,
            configured: None,
            testified: None,
            room: None,
            limits: Limits::default(),
            timing: times.proposer,
            learner_timing: times.learner,
            raft_limits: RaftLimits::default(),
            raft_timing: times.raft,
            snapshots,
            rsm,
            agreed_level_max: FeatureLevel::NEWEST,
            migrator,
            loan_patience: times.loan_patience,
        }
    }

    /// Returns the group's first configuration.
    pub(crate) fn formation(&self) -> Configuration {
        Configuration { lives: self.generations.clone(), ..Configuration::of(self.nodes.clone()) }
    }

    /// Returns the group's machines known at startup.
    pub(crate) fn machines(&self) -> Vec<NodeId> {
        let admitted = self.admitted.iter().flat_map(Configuration::members);
        let all =
            self.nodes.iter().chain(&self.joined).copied().chain(admitted).map(NodeId::machine);
        all.collect::<BTreeSet<NodeId>>().into_iter().collect()
    }

    /// Returns the name of one of this replica's actors. Engine actors are named by the member's
    /// generation, the others by the machine.
    pub(crate) fn name(&self, role: Role) -> Name {
        let node = if role.is_of_engine() { self.me.node } else { self.me.node.machine() };
        Name::new(node, self.group, role)
    }
}

/// The inboxes for messages from other nodes.
pub type NamedInboxes = BTreeMap<Name, Arc<dyn Inbox>>;

/// Handles to a group's consensus engine on this node.
pub struct Engine {
    /// Takes Propose, Offer and ReadBarrier.
    pub proposals: Sender<Request>,
    /// Takes Subscribe and Forget.
    pub log: Sender<Request>,
    /// Receives changes in peer reachability.
    pub links: Sender<(NodeId, bool)>,
    /// The Raft peer, for status queries and changes of the group. `None` on Paxos.
    pub raft: Option<Mailbox<ToRaft>>,
    /// Replies with the size of the retained log in bytes.
    pub bytes: Sender<Sender<u64>>,
    /// Inboxes for messages from other nodes.
    pub inboxes: NamedInboxes,
    /// Handles that abort the actors.
    pub aborts: Vec<AbortHandle>,
}
