//! The groups of this node: a membership actor for each, and a replica for each that the node is a member of.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_membership::{
    Config, Membership, MembershipActor, MembershipRecord, MembershipState,
    Message as ToMembership, Replica, Wiring, recorded,
};
use quorate_persistence::{Disk, read_atomic};
use quorate_protocol::{
    Configuration, FeatureLevel, GroupId, Member, Name, NodeId, Role,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Inbox, Mailbox, PendingActor, Sender};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender},
    task::AbortHandle,
};

use crate::group::{actors::Services, config::GroupConfig};

/// The retry interval of admission requests.
const RETRY: Duration = Duration::from_millis(100);

/// A group has admitted the node under this member id.
pub type Begin = (GroupId, NodeId, Configuration);

/// The receivers of membership events: admission, and removal with its reason.
pub type JoinEvents<'a> = (&'a UnboundedSender<Begin>, &'a Sender<(GroupId, String)>);

/// State that survives a crash of the membership actor.
#[derive(Clone)]
struct Shared(Arc<Mutex<State>>);

struct State {
    membership: MembershipState,
    replica: Option<Replica>,
    configuration: Option<Configuration>,
    up: BTreeSet<NodeId>,
    /// Whether the placement decides about the group.
    is_placed: bool,
}

/// A read-only view of the membership in one group.
#[derive(Clone)]
pub struct MembershipView(Shared);

impl MembershipView {
    /// Returns this node's member id and the latest configuration known to be chosen.
    pub fn members(&self) -> (Option<NodeId>, Configuration) {
        let state = self.0.lock();
        let me = match &state.membership {
            MembershipState::Member(node) | MembershipState::Named(node, _) => Some(*node),
            MembershipState::Blank | MembershipState::Gone => None,
        };
        (me, state.configuration.clone().unwrap_or_default())
    }

    /// Whether a majority of the voters can be reached, this node included.
    pub fn reaches_majority(&self) -> bool {
        let (me, now) = self.members();
        let up = self.0.lock().up.clone();
        now.has_quorum(|node| Some(node) == me || up.contains(&node.home()))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A group's replica on this node, which may still be waiting for admission.
pub struct GroupReplica {
    config: GroupConfig,
    membership: Mailbox<ToMembership>,
    shared: Shared,
    abort: AbortHandle,
}

impl GroupReplica {
    /// Whether the node has to join the group first.
    pub fn is_awaited(&self) -> bool {
        self.shared.lock().membership == MembershipState::Blank
    }

    /// Returns the group's id.
    pub fn group(&self) -> GroupId {
        self.config.group
    }

    /// A view of the membership.
    pub fn view(&self) -> MembershipView {
        MembershipView(self.shared.clone())
    }

    /// Returns a sender for changes in peer reachability.
    pub fn links(&self) -> Sender<(NodeId, bool)> {
        let (to, shared) = (self.membership.clone(), self.shared.clone());
        Sender::from_fn(move |from, (node, up): (NodeId, bool)| {
            let nodes = &mut shared.lock().up;
            if up {
                nodes.insert(node)
            } else {
                nodes.remove(&node)
            };
            to.send(from, ToMembership::Reached(node, up));
        })
    }

    /// Returns a sender that hands the group to the placement, with a level that all nodes support.
    pub(crate) fn placer(&self) -> Sender<FeatureLevel> {
        let (to, shared) = (self.membership.clone(), self.shared.clone());
        Sender::from_fn(move |from, level| {
            shared.lock().is_placed = true;
            to.send(from, ToMembership::Placed(level));
        })
    }

    /// The inbox of the membership actor, for messages from other nodes.
    pub fn inbox(&self) -> (Name, Arc<dyn Inbox>) {
        (self.membership.name(), self.membership.inbox())
    }

    /// Returns a handle that aborts the membership actor, as a kill would.
    pub fn abort(&self) -> AbortHandle {
        self.abort.clone()
    }

    /// Starts the membership actor. Reads the node's member id from `record`, unless the node is a
    /// founder.
    ///
    /// # Errors
    /// The record is unreadable or invalid.
    pub fn take(
        services: &Services,
        (disk, record): (&dyn Disk, PathBuf),
        founder: bool,
        mut config: GroupConfig,
        (begin, gone): JoinEvents<'_>,
    ) -> Result<GroupReplica, String> {
        let me = Member { node: config.me.node.home(), ..config.me };
        let member_state = match founder || is_planted(Bug::BlankKeepsItsName) {
            true => MembershipState::Member(config.me.node),
            false => match read_atomic(disk, &record).map_err(|error| error.to_string())? {
                None => MembershipState::Blank,
                Some(bytes) => {
                    let read = MembershipRecord::decode(&bytes);
                    let MembershipRecord { node, configuration, .. } =
                        read.map_err(|why| format!("{}: {why}", record.display()))?;
                    config.me.node = node;
                    config.admitted = Some(configuration);
                    MembershipState::Member(node)
                }
            },
        };
        let up = BTreeSet::new();
        let shared = State {
            membership: member_state,
            replica: None,
            configuration: None,
            up,
            is_placed: false,
        };
        let shared = Shared(Arc::new(Mutex::new(shared)));
        let pending =
            PendingActor::<MembershipActor>::new(&services.node, config.name(Role::Membership));
        let membership = pending.mailbox();
        let begin = begin.clone();
        let wiring = Wiring {
            peers: services.directories.memberships.clone(),
            files: services.files.clone(),
            record: (record, recorded(&membership)),
            level: membership.sender(),
            // The receiver is gone only during shutdown.
            begin: Sender::from_fn(move |_, begun| _ = begin.send(begun)),
            gone: gone.clone(),
            heard: config.configured.clone().unwrap_or_else(|| Sender::from_fn(|_, _| {})),
        };
        services.directories.memberships.add(membership.clone());
        let (nodes, lives) = (config.machines(), shared.clone());
        let supports = config.rsm.supports.min(config.agreed_level_max);
        let level_min = config.level_min;
        let abort = pending.spawn(move |ctx| {
            let state = lives.lock();
            // Must be nonzero, since 0 means "no request".
            let life = ctx.rng().number() | 1;
            let config = Config { me, nodes: nodes.clone(), retry: RETRY, supports, life };
            let membership = Membership::new(config, state.membership.clone()).at_least(level_min);
            let (replica, configuration) = (state.replica.clone(), state.configuration.clone());
            let membership = membership.knowing(replica, configuration, state.up.clone());
            let membership = if state.is_placed { membership.placed() } else { membership };
            MembershipActor::new(membership, wiring.clone())
        });
        let (to, known) = (membership.clone(), shared.clone());
        let others = config.configured.take();
        config.configured = Some(Sender::from_fn(move |from, configuration: Configuration| {
            known.lock().configuration = Some(configuration.clone());
            if let Some(others) = &others {
                others.send(from, configuration.clone());
            }
            to.send(from, ToMembership::Configured(configuration));
        }));
        config.room = Some(membership.sender());
        let to = membership.clone();
        config.testified = Some(Sender::from_fn(move |from, testimony| {
            to.send(from, ToMembership::Testified(testimony));
        }));
        Ok(GroupReplica { config, membership, shared, abort })
    }

    /// Whether these members give this name to this replica.
    pub(crate) fn is_named(&self, node: NodeId, members: &Configuration) -> bool {
        members.admitted(self.config.me) == Some(node)
    }

    /// Takes the name under which the group has admitted the node.
    pub(crate) fn admitted(mut self, node: NodeId, members: Configuration) -> Self {
        tracing::info!(group = %self.config.group, %node, "joined: {members}");
        (self.config.me.node, self.config.admitted) = (node, Some(members));
        self
    }

    /// Starts the replica by calling `start`.
    pub(crate) fn begin<E>(
        self,
        start: impl FnOnce(GroupConfig) -> Result<Replica, E>,
    ) -> Result<(), E> {
        let GroupReplica { config, membership, shared, .. } = self;
        shared.lock().membership = MembershipState::Member(config.me.node);
        let replica = start(config)?;
        shared.lock().replica = Some(replica.clone());
        membership.send(membership.name(), ToMembership::Begun(replica));
        Ok(())
    }
}

/// Starts a replica and returns the actors that its membership actor sends to.
pub type Start<'a> = dyn FnMut(GroupConfig) -> Result<Replica, String> + 'a;

/// Starts the replicas of the groups that the node is a member of. Returns the replicas that await
/// admission.
///
/// # Errors
/// A replica cannot start.
pub fn begin(
    replicas: Vec<GroupReplica>,
    start: &mut Start<'_>,
) -> Result<BTreeMap<GroupId, GroupReplica>, String> {
    let mut awaited = BTreeMap::new();
    for replica in replicas {
        match replica.is_awaited() {
            true => _ = awaited.insert(replica.group(), replica),
            false => replica.begin(&mut *start)?,
        }
    }
    Ok(awaited)
}

/// Starts each remaining replica when its group admits the node.
pub async fn wait(
    mut awaited: BTreeMap<GroupId, GroupReplica>,
    mut begun: UnboundedReceiver<Begin>,
    mut start: Box<Start<'static>>,
) {
    while let Some((group, node, configuration)) = begun.recv().await {
        // A restarted membership actor may report the admission twice.
        let Some(replica) = awaited.remove(&group) else { continue };
        if let Err(why) = replica.admitted(node, configuration).begin(&mut start) {
            tracing::error!(%group, "cannot start the replica: {why}");
        }
    }
}
