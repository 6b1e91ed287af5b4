//! What a group is made of on a node, whatever replicates its log.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use quorate_learner::Timing as LearnerTiming;
use quorate_migrator::{Config as MigratorConfig, PIECE_BYTES};
use quorate_persistence::Room;
use quorate_proposer::{Limits, Timing};
use quorate_protocol::{
    Configuration, FeatureLevel, GroupId, Member, Name, NodeId, Role,
    log::{Request, Testimony},
};
use quorate_raft::Message as ToRaft;
use quorate_raft::{Limits as RaftLimits, Timing as RaftTiming};
use quorate_rsm::Config as RsmConfig;
use quorate_runtime::{Inbox, Mailbox, Sender};
use quorate_snapshots::{Config as SnapshotsConfig, PART_BYTES};
use tokio::task::AbortHandle;

use crate::{config::Engine as Kind, timeouts::Timeouts};

/// What the actors of a group are told once.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Which group.
    pub group: GroupId,
    /// This member.
    pub me: Member,
    /// Which protocol agrees on the log.
    pub engine: Kind,
    /// The nodes of the group when it was formed.
    pub nodes: Vec<NodeId>,
    /// Other machines that are said to be members now.
    pub joined: Vec<NodeId>,
    /// The members when this node joined; `None` for a founder.
    pub admitted: Option<Configuration>,
    /// Gets each new configuration.
    pub configured: Option<Sender<Configuration>>,
    /// Gets the engine's testimony for a newcomer.
    pub testified: Option<Sender<Testimony>>,
    /// Told whether the journal has room; `None` means the rsm.
    pub room: Option<Sender<Room>>,
    /// Bounds of the proposer.
    pub limits: Limits,
    /// Time-outs of the proposer.
    pub timing: Timing,
    /// Time-outs of the learner.
    pub learner_timing: LearnerTiming,
    /// Bounds of a Raft peer.
    pub raft_limits: RaftLimits,
    /// Time-outs of a Raft peer.
    pub raft_timing: RaftTiming,
    /// Time-outs and bounds of the snapshot transfer.
    pub snapshots: SnapshotsConfig,
    /// Bounds of the rsm.
    pub rsm: RsmConfig,
    /// The highest feature level that this node agrees to, though it may support higher ones.
    pub agreed_level_max: FeatureLevel,
    /// Time-outs and bounds of the migrator. Where no shardmaster is named, there is none.
    pub migrator: MigratorConfig,
}

impl GroupConfig {
    /// The usual bounds and patience. `lossy`: the network loses single messages, as the labs' do;
    /// over TCP a message is lost only with its connection.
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
            me: me.node.home(),
            group,
            masters: vec![],
            retry: times.migrator_retry,
            poll: times.migrator_poll,
            nodes: nodes.clone(),
            transfers: 32,
            transfer_bytes: 1 << 20,
            pieces: 4,
            piece_bytes: PIECE_BYTES,
        };
        GroupConfig {
            group,
            me,
            engine,
            nodes,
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
        }
    }

    /// The machines of the group, as far as is known when the replica begins.
    pub(crate) fn machines(&self) -> Vec<NodeId> {
        let admitted = self.admitted.iter().flat_map(Configuration::members);
        let all = self.nodes.iter().chain(&self.joined).copied().chain(admitted).map(NodeId::home);
        all.collect::<BTreeSet<NodeId>>().into_iter().collect()
    }

    /// The name of an actor of this replica. Those that agree go by their life in the group, the others by
    /// the machine.
    pub(crate) fn name(&self, role: Role) -> Name {
        let node = if role.is_of_engine() { self.me.node } else { self.me.node.home() };
        Name::new(node, self.group, role)
    }
}

/// The inboxes for messages of other nodes.
pub type NamedInboxes = BTreeMap<Name, Arc<dyn Inbox>>;

/// What agrees on the log of a group, on this node.
pub struct Engine {
    /// Takes Propose, Offer and ReadBarrier.
    pub proposals: Sender<Request>,
    /// Takes Subscribe and Forget.
    pub log: Sender<Request>,
    /// Hears whether a node can be reached.
    pub links: Sender<(NodeId, bool)>,
    /// The Raft peer, for status queries and changes of the group. `None` on Paxos.
    pub raft: Option<Mailbox<ToRaft>>,
    /// Answers how many bytes of log are kept.
    pub bytes: Sender<Sender<u64>>,
    /// Inboxes for messages of other nodes.
    pub inboxes: NamedInboxes,
    /// Ends its actors.
    pub aborts: Vec<AbortHandle>,
}
