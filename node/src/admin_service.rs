//! Handles operators' membership requests, and announces changes within the node.
//!
//! ```text
//!   gateway -- Manage --> here: a linearizable read, to avoid acting on stale state
//!                          `-- Manage --> membership --> ... chosen --> the reply
//!   engine -- Configured --> here --> links, gateway, clerk, and the members file
//! ```

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_clerk::{Message as ToClerk, Outcome};
use quorate_cluster::{ClusterHandle, Message as ToCluster};
use quorate_dashboard::GroupStatus;
use quorate_gateway::{
    GroupMembers, Manage, Managed, Member as ClientMember, MemberView, Message as ToGateway,
};
use quorate_kvserver::Op;
use quorate_membership::{ChangeOutcome, Message as ToMembership};
use quorate_persistence::{FileEvent, FilesMessage, Writer};
use quorate_protocol::{Address, Change, Configuration, GroupId, Name, NodeId};
use quorate_runtime::{Directory, Mailbox, Sender};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::timeout,
};

use crate::{
    ask::ask,
    config::NodeConfig,
    groups::GROUP,
    peer_directory::{self, PeerDirectory},
    reachable::Reachable,
    replicas::Replicas,
};

/// The timeout of a membership change, after which its outcome is unknown. A change may have to
/// wait for a checkpoint.
const CHANGE: Duration = Duration::from_secs(10);
/// How long a call waits for a checksum. If it takes longer, a later call gets the result.
const CHECKSUM: Duration = Duration::from_secs(5);
/// The maximum number of membership calls in flight.
const CALLS_MAX: usize = 64;

/// Describes a node to clients, by its addresses.
pub(crate) type Describe = Arc<dyn Fn(NodeId, &Address) -> ClientMember + Send + Sync>;

/// The subscribers to membership changes.
pub(crate) struct Subscribers {
    pub(crate) links: Arc<dyn Fn() -> Option<ClusterHandle> + Send + Sync>,
    pub(crate) gateway: Mailbox<ToGateway>,
    pub(crate) clerk: Mailbox<ToClerk>,
    pub(crate) files: Mailbox<FilesMessage>,
    pub(crate) file: PathBuf,
    pub(crate) describe: Describe,
}

/// The peer directory of a node, and its subscribers.
#[derive(Clone)]
pub(crate) struct Shared(Arc<(Mutex<PeerDirectory>, Subscribers)>);

impl Shared {
    pub(crate) fn new(peer_directory: PeerDirectory, subscribers: Subscribers) -> Self {
        Shared(Arc::new((Mutex::new(peer_directory), subscribers)))
    }

    /// Locks and returns the peer directory.
    pub(crate) fn peer_directory(&self) -> MutexGuard<'_, PeerDirectory> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The engine reports configurations here. New ones go to the subscribers.
    pub(crate) fn configured(&self) -> Sender<Configuration> {
        let shared = self.clone();
        Sender::from_fn(move |from, configuration: Configuration| {
            let mut peer_directory = shared.peer_directory();
            if !peer_directory.learn(&configuration) {
                return;
            }
            let file = peer_directory
                .is_worth_a_file()
                .then(|| peer_directory::encode(peer_directory.newest()));
            drop(peer_directory);
            shared.tell(from);
            if let Some(bytes) = file {
                let Subscribers { files, file, .. } = &shared.0.1;
                let (path, writer) = (file.clone(), Writer::of(bytes));
                // The save is best effort: without the file, the node finds its peers a little
                // later.
                let reply = Sender::from_fn(|_, _: FileEvent| {});
                files.send(from, FilesMessage::Save { path, id: 0, writer, reply });
            }
        })
    }

    /// Sends the current members to the links, the clerk and the gateway.
    pub(crate) fn tell(&self, me: Name) {
        let peers = self.peer_directory().peers();
        if let Some(links) = (self.0.1.links)() {
            links.mailbox().send(me, ToCluster::Peers(peers));
        }
        self.tell_clerk(me);
        self.tell_gateway(me);
    }

    /// Sends the current servers to the clerk. A restarted clerk needs them again.
    pub(crate) fn tell_clerk(&self, me: Name) {
        let servers = self.peer_directory().servers();
        if !servers.is_empty() {
            self.0.1.clerk.send(me, ToClerk::Nodes(GROUP, servers));
        }
    }

    /// Sends the current members to the gateway. A restarted gateway needs them again.
    pub(crate) fn tell_gateway(&self, me: Name) {
        let Subscribers { gateway, describe, .. } = &self.0.1;
        let (own, peers) = self.peer_directory().clients(|node, address| describe(node, address));
        gateway.send(me, ToGateway::Members { own, peers });
    }
}

/// Handles operators' membership requests.
#[derive(Clone)]
pub(crate) struct AdminService {
    pub(crate) me: Name,
    pub(crate) config: NodeConfig,
    pub(crate) clerk: Mailbox<ToClerk>,
    pub(crate) memberships: Directory<ToMembership>,
    pub(crate) replicas: Replicas,
    pub(crate) reachable: Reachable,
    pub(crate) shared: Shared,
}

/// A call and its reply channel.
type AdminCall = (Manage, Sender<Managed>);

/// Creates the channel for calls.
pub(crate) fn calls() -> (Sender<AdminCall>, UnboundedReceiver<AdminCall>) {
    let (send, calls): (UnboundedSender<AdminCall>, _) = unbounded_channel();
    // The receiver is gone only during shutdown.
    (Sender::from_fn(move |_, asked| _ = send.send(asked)), calls)
}

impl AdminService {
    /// Handles each call in its own task on this thread.
    pub(crate) async fn serve(self, mut calls: UnboundedReceiver<AdminCall>) {
        let under_way = std::rc::Rc::new(());
        while let Some((call, reply)) = calls.recv().await {
            if std::rc::Rc::strong_count(&under_way) > CALLS_MAX {
                let why = format!("{CALLS_MAX} membership requests are in progress: try again");
                reply.send(self.me, Managed::Refused(why));
                continue;
            }
            let (admin, counted) = (self.clone(), under_way.clone());
            actix_rt::spawn(async move {
                let managed = admin.answer(call).await;
                reply.send(admin.me, managed);
                drop(counted);
            });
        }
    }

    async fn answer(&self, call: Manage) -> Managed {
        if let Manage::Checksum(group, from) = call {
            let asked = ask(|reply| self.replicas.checksum(group, from, reply, self.me));
            let checksum = timeout(CHECKSUM, asked).await.ok().flatten().flatten();
            return Managed::Checksum(checksum.map(|checksum| (checksum.index, checksum.crc)));
        }
        if call == Manage::List {
            // Without a majority the local view is used, since it shows the operator what is wrong.
            let _ = self.catch_up().await;
            return Managed::Members(self.list().await);
        }
        if self.config.sharding.is_some() {
            return Managed::Refused(
                "this store is divided: in this version the members of its groups cannot change"
                    .into(),
            );
        }
        if !self.catch_up().await {
            return Managed::NoQuorum;
        }
        match self.change(&call) {
            Ok(change) => self.make(change).await,
            Err(managed) => managed,
        }
    }

    /// Performs a linearizable read, so that this node has all earlier decisions. Returns false
    /// without a majority.
    async fn catch_up(&self) -> bool {
        let read = |reply| {
            let ops = vec![(0, Op::count((0, 0)))];
            self.clerk.send(self.me, ToClerk::Submit { ops, reply });
        };
        let outcomes: Option<quorate_clerk::Outcomes> = ask(read).await;
        let outcome = outcomes.and_then(|outcomes| outcomes.into_iter().next());
        matches!(outcome, Some((_, Outcome::Done(_))))
    }

    /// The change that a call asks for.
    fn change(&self, call: &Manage) -> Result<Change, Managed> {
        let peer_directory = self.shared.peer_directory();
        let now = peer_directory.newest();
        let refused = |text: String| Err(Managed::Refused(text));
        let (own, wanted) = match call {
            Manage::Join(ticket, address) => (now.joined(*ticket), Some(address)),
            Manage::Add(node, address) => (Some(*node), Some(address)),
            Manage::Replace(node, address) => (Some(*node), address.as_ref()),
            Manage::List | Manage::Checksum(..) | Manage::Remove(_) => (None, None),
        };
        if let Some(Address { peer, .. }) = wanted
            && let Some(other) = peer_directory.at(peer).filter(|other| Some(*other) != own)
        {
            return refused(format!(
                "{other} is at {peer} already: give each node an address of its own"
            ));
        }
        match call {
            Manage::List | Manage::Checksum(..) => refused("a question changes nothing".into()),
            Manage::Remove(node) => Ok(Change::Remove(*node)),
            Manage::Join(ticket, address) => {
                Ok(Change::Join { ticket: *ticket, address: address.clone() })
            }
            Manage::Add(node, address) => match now.member_at(*node) {
                Some(_) if peer_directory.address(*node).peer == address.peer => {
                    Err(Managed::AlreadySo(now.to_string()))
                }
                Some(member) => refused(format!(
                    "{member} is a member already, at {}; use `replace` to change its address",
                    peer_directory.address(*node)
                )),
                None => Ok(Change::Locate(*node, address.clone())),
            },
            Manage::Replace(node, address) => match (now.member_at(*node), address) {
                (None, _) => refused(format!("{node} is not a member: `add` it")),
                // The group admits the node on its own request, without operator action.
                (Some(_), None) => Err(Managed::AlreadySo(now.to_string())),
                (Some(_), Some(address)) => Ok(Change::Locate(*node, address.clone())),
            },
        }
    }

    async fn make(&self, change: Change) -> Managed {
        let Some(membership) = self.memberships.here(GROUP) else {
            return Managed::Refused("this node has no replica: ask another one".into());
        };
        let limit = CHANGE.max(Duration::from_millis(self.config.request_deadline_ms));
        let asked = ask(|reply| {
            let change = change.clone();
            membership.send(self.me, ToMembership::Manage { change, reply });
        });
        match timeout(limit, asked).await {
            Ok(Some(ChangeOutcome::Done(now))) => self.made(&change, &now, false),
            Ok(Some(ChangeOutcome::AlreadySo(now))) => self.made(&change, &now, true),
            Ok(Some(ChangeOutcome::Refused(why))) => Managed::Refused(why),
            Ok(Some(ChangeOutcome::Unknown) | None) | Err(_) => Managed::Unknown,
        }
    }

    fn made(&self, change: &Change, now: &Configuration, before: bool) -> Managed {
        if let Change::Join { ticket, .. } = change {
            let peer_directory = self.shared.peer_directory();
            let number = now.joined(*ticket);
            let settings =
                number.map(|number| peer_directory.settings(&self.config, number).to_toml());
            return match (number, settings) {
                (Some(number), Some(Ok(settings))) => Managed::Joined(number, settings),
                _ => Managed::Unknown,
            };
        }
        match before {
            true => Managed::AlreadySo(now.to_string()),
            false => Managed::Done(now.to_string()),
        }
    }

    async fn list(&self) -> Vec<GroupMembers> {
        let status = self.replicas.ask(self.me);
        let status: Vec<GroupStatus> =
            ask(|reply| status.send(self.me, reply)).await.unwrap_or_default();
        let known = self.replicas.members();
        let (up, peer_directory, me) =
            (self.reachable.all(), self.shared.peer_directory(), self.me.node);
        let groups = known.into_iter().map(|(group, (own, now))| {
            let status = status.iter().find(|status| status.group == group.0);
            let now = if now.voters.is_empty() && !self.is_divided() {
                peer_directory.newest()
            } else {
                &now
            };
            let view = |node: NodeId, role: &'static str| {
                let address = peer_directory.address(node.home());
                // An earlier member on this machine, whose directory was lost, is unreachable.
                let reachable =
                    if node.home() == me { own == Some(node) } else { up.contains(&node.home()) };
                MemberView { node, role, peer: address.peer, client: address.client, reachable }
            };
            let role = |node: &NodeId| match (now.voters.contains(node), now.votes(*node)) {
                (true, _) => "voter",
                (false, true) => "leaving",
                (false, false) => "learner",
            };
            let members = now.members().into_iter().map(|node| view(node, role(&node)));
            let expected = now.lives.keys().filter(|node| now.is_expected(**node));
            let members = members.chain(expected.map(|node| view(*node, "expected")));
            GroupMembers {
                group: group.0,
                node: me,
                leader: status.and_then(|status| status.status.leader.map(NodeId)),
                applied: status.map_or(0, |status| status.status.applied),
                members: members.collect(),
            }
        });
        groups.collect()
    }

    fn is_divided(&self) -> bool {
        self.config.sharding.is_some()
    }
}

/// Whether this group's members define the cluster's nodes. That holds only for an unsharded store.
pub(crate) fn watched(config: &NodeConfig, group: GroupId) -> bool {
    config.sharding.is_none() && group == GROUP
}
