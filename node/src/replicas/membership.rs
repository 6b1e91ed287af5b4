//! Runs the membership actor of one group, and starts the group's replica once the node is a member.

use std::{collections::BTreeMap, fmt::Display, path::PathBuf, sync::Arc, time::Duration};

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

use crate::{
    error::StateFileError,
    group::{actors::Services, config::GroupConfig},
    members::{
        peer_directory::precedes,
        reachable::{self, Reachable},
    },
    published::{Published, Publisher},
};

/// The retry interval of admission requests.
const RETRY: Duration = Duration::from_millis(100);

/// A group has admitted the node under this member id.
pub type Begin = (GroupId, NodeId, Configuration);

/// The receivers of membership events: admission, and removal with its reason.
pub type JoinEvents<'a> = (&'a UnboundedSender<Begin>, &'a Sender<(GroupId, String)>);

/// Whether the node is a member, and the actors of its replica once that runs.
#[derive(Clone)]
struct Admission {
    state: MembershipState,
    replica: Option<Replica>,
}

/// A read-only view of the membership in one group. A restarted membership actor reads it too.
///
/// Each field has one owner, which publishes a change before it notifies the actor. A restarted
/// actor therefore misses no change.
#[derive(Clone)]
pub struct MembershipView {
    /// The [`GroupReplica`] owns it.
    admission: Published<Admission>,
    /// The group's engine owns it.
    configuration: Published<Option<Configuration>>,
    /// The links own it.
    reachable: Reachable,
}

impl MembershipView {
    /// Returns this node's member id and the latest configuration known to be chosen.
    pub fn members(&self) -> (Option<NodeId>, Configuration) {
        // The id is published first, so this order never pairs a configuration with a missing id.
        let configuration = Option::clone(&self.configuration.get()).unwrap_or_default();
        let me = match &self.admission.get().state {
            MembershipState::Member(node) | MembershipState::Named(node, _) => Some(*node),
            MembershipState::Blank | MembershipState::Gone => None,
        };
        (me, configuration)
    }

    /// Whether a majority of the voters can be reached, this node included.
    pub fn reaches_majority(&self) -> bool {
        let ((me, now), up) = (self.members(), self.reachable.get());
        now.has_quorum(|node| Some(node) == me || up.contains(&node.machine()))
    }
}

/// A group's replica on this node, which may still be waiting for admission.
pub struct GroupReplica {
    config: GroupConfig,
    membership: Mailbox<ToMembership>,
    admission: Publisher<Admission>,
    view: MembershipView,
    links: Sender<(NodeId, bool)>,
    placer: Sender<FeatureLevel>,
    abort: AbortHandle,
}

impl GroupReplica {
    /// Whether the node has to join the group first.
    pub fn is_awaited(&self) -> bool {
        self.admission.get().state == MembershipState::Blank
    }

    /// Returns the group's id.
    pub fn group(&self) -> GroupId {
        self.config.group
    }

    /// A view of the membership.
    pub fn view(&self) -> MembershipView {
        self.view.clone()
    }

    /// Returns a sender for changes in peer reachability.
    pub fn links(&self) -> Sender<(NodeId, bool)> {
        self.links.clone()
    }

    /// Returns a sender that puts the group under automatic placement. It takes a feature level
    /// that all nodes support.
    pub(crate) fn placer(&self) -> Sender<FeatureLevel> {
        self.placer.clone()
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
    pub fn open(
        services: &Services,
        (disk, record): (&dyn Disk, PathBuf),
        founder: bool,
        mut config: GroupConfig,
        (begin, gone): JoinEvents<'_>,
    ) -> Result<GroupReplica, StateFileError> {
        let me = Member { node: config.me.node.machine(), ..config.me };
        let state = match founder || is_planted(Bug::BlankKeepsItsName) {
            true => MembershipState::Member(config.me.node),
            false => match read_atomic(disk, &record)? {
                None => MembershipState::Blank,
                Some(bytes) => {
                    let read = MembershipRecord::from_bytes(&bytes);
                    let MembershipRecord { node, configuration, .. } =
                        read.map_err(|error| StateFileError::Record(record.clone(), error))?;
                    config.me.node = node;
                    config.admitted = Some(configuration);
                    MembershipState::Member(node)
                }
            },
        };
        let admission = Publisher::new(Admission { state, replica: None });
        let (chosen, is_placed) = (Publisher::new(None), Publisher::new(false));
        let (link_events, reachable) = reachable::track();
        let view = MembershipView {
            admission: admission.reader(),
            configuration: chosen.reader(),
            reachable,
        };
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
        let abort = spawn(pending, me, &config, wiring, view.clone(), is_placed.reader());
        let (to, others) = (membership.clone(), config.configured.take());
        config.configured = Some(Sender::from_fn(move |from, configuration: Configuration| {
            if Option::as_ref(&chosen.get()).is_some_and(|known| precedes(&configuration, known)) {
                return;
            }
            chosen.set(Some(configuration.clone()));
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
        let to = membership.clone();
        let links = Sender::from_fn(move |from, (node, is_up)| {
            link_events.send(from, (node, is_up));
            to.send(from, ToMembership::Reached(node, is_up));
        });
        let to = membership.clone();
        let placer = Sender::from_fn(move |from, level| {
            is_placed.set(true);
            to.send(from, ToMembership::Placed(level));
        });
        Ok(GroupReplica { config, membership, admission, view, links, placer, abort })
    }

    /// Whether `members` admit this replica under the member id `node`.
    pub(crate) fn is_named(&self, node: NodeId, members: &Configuration) -> bool {
        members.admitted(self.config.me) == Some(node)
    }

    /// Records the member id under which the group has admitted the node.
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
        let GroupReplica { config, membership, admission, .. } = self;
        admission.update(|now| now.state = MembershipState::Member(config.me.node));
        let replica = start(config)?;
        admission.update(|now| now.replica = Some(replica.clone()));
        membership.send(membership.name(), ToMembership::Begun(replica));
        Ok(())
    }
}

/// Spawns a membership actor. After each crash it starts from the published state.
fn spawn(
    pending: PendingActor<MembershipActor>,
    me: Member,
    config: &GroupConfig,
    wiring: Wiring,
    view: MembershipView,
    is_placed: Published<bool>,
) -> AbortHandle {
    let nodes = config.machines();
    let supports = config.rsm.supports.min(config.agreed_level_max);
    pending.spawn(move |ctx| {
        // Must be nonzero, since 0 means "no request".
        let run_id = ctx.rng().number() | 1;
        let config = Config { me, nodes: nodes.clone(), retry: RETRY, supports, life: run_id };
        let Admission { state, replica } = Admission::clone(&view.admission.get());
        let configuration = Option::clone(&view.configuration.get());
        let up = view.reachable.get().as_ref().clone();
        let core = Membership::new(config, state);
        let core = core.knowing(replica, configuration, up);
        MembershipActor::new(if *is_placed.get() { core.placed() } else { core }, wiring.clone())
    })
}

/// Starts the replicas of the groups that the node is a member of. Returns the replicas that await
/// admission.
///
/// # Errors
/// A replica cannot start.
pub fn start_members<E>(
    replicas: Vec<GroupReplica>,
    mut start: impl FnMut(GroupConfig) -> Result<Replica, E>,
) -> Result<BTreeMap<GroupId, GroupReplica>, E> {
    let mut awaited = BTreeMap::new();
    for replica in replicas {
        match replica.is_awaited() {
            true => _ = awaited.insert(replica.group(), replica),
            false => replica.begin(&mut start)?,
        }
    }
    Ok(awaited)
}

/// Starts each remaining replica when its group admits the node.
pub async fn start_on_admission<E: Display>(
    mut awaited: BTreeMap<GroupId, GroupReplica>,
    mut begun: UnboundedReceiver<Begin>,
    mut start: impl FnMut(GroupConfig) -> Result<Replica, E>,
) {
    while let Some((group, node, configuration)) = begun.recv().await {
        // A restarted membership actor may report the admission twice.
        let Some(replica) = awaited.remove(&group) else { continue };
        if let Err(why) = replica.admitted(node, configuration).begin(&mut start) {
            tracing::error!(%group, "cannot start the replica: {why}");
        }
    }
}
