//! The task that owns the list of the cluster's nodes, saves it, and announces its changes.
//!
//! One group's membership defines the cluster's nodes. It is the only group of an unsharded store,
//! or the shardmaster's group once automatic placement is on.
//!
//! ```text
//!   engines, hosting -- Request --> tracker --> snapshot, links, clerk, gateway, members file
//! ```

use std::{path::PathBuf, sync::Arc};

use quorate_clerk::Message as ToClerk;
use quorate_cluster::{ClusterHandle, Message as ToCluster};
use quorate_gateway::{Member as ClientMember, Message as ToGateway};
use quorate_persistence::{FileEvent, FilesMessage, Writer};
use quorate_protocol::{
    Address, Configuration, Division, GroupId, Name, NodeId, Role, ShardingStage,
};
use quorate_runtime::{Mailbox, Sender};
use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    oneshot,
};

use crate::{
    group::settings::{GROUP, MASTERS},
    members::peer_directory::{self, PeerDirectory},
    published::{Published, Publisher},
};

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

#[derive(Clone)]
struct Snapshot {
    directory: Arc<PeerDirectory>,
    /// The committed sharding stage. The data directory may not have recorded it yet.
    sharding: ShardingStage,
}

enum Request {
    /// A group has chosen these members.
    Configured(GroupId, Configuration),
    /// The data directory has recorded that the store is sharded.
    Recorded(Division),
    /// Save the members file, and reply when done.
    Save(Sender<FileEvent>),
    /// Drop this sender, to show that all earlier requests are handled.
    Flush(oneshot::Sender<()>),
}

/// A handle to the tracker. It reads the latest snapshot, and sends requests.
#[derive(Clone)]
pub(crate) struct Members {
    snapshot: Published<Snapshot>,
    subscribers: Arc<Subscribers>,
    requests: UnboundedSender<(Name, Request)>,
}

struct Tracker {
    snapshot: Publisher<Snapshot>,
    members: Members,
}

/// Starts the tracker. `division` is the switch to sharding that the data directory has recorded.
/// The first snapshot already includes it.
pub(crate) fn start(
    directory: PeerDirectory,
    sharding: ShardingStage,
    division: Option<&Division>,
    subscribers: Subscribers,
    me: Name,
) -> Members {
    let snapshot = Publisher::new(Snapshot { directory: Arc::new(directory), sharding });
    let (requests, received) = unbounded_channel();
    let subscribers = Arc::new(subscribers);
    let members = Members { snapshot: snapshot.reader(), subscribers, requests };
    let tracker = Tracker { snapshot, members: members.clone() };
    division.into_iter().for_each(|division| tracker.on_division(division, me));
    actix_rt::spawn(tracker.run(received));
    members
}

impl Tracker {
    async fn run(self, mut requests: UnboundedReceiver<(Name, Request)>) {
        while let Some((from, request)) = requests.recv().await {
            match request {
                Request::Configured(group, members) => {
                    members.division.iter().for_each(|division| self.on_division(division, from));
                    if self.members.cluster_group() == Some(group) {
                        let known = self.members.peer_directory();
                        // The membership actor passes on what peers report.
                        match from.role {
                            Role::Membership => {
                                self.learn(&known.with_known_addresses(members), from)
                            }
                            _ => self.learn(&members, from),
                        }
                    }
                }
                Request::Recorded(division) => self.on_division(&division, from),
                Request::Save(reply) => self.save(from, reply),
                Request::Flush(done) => drop(done),
            }
        }
    }

    fn on_division(&self, division: &Division, me: Name) {
        if self.members.sharding().is_placed() {
            return;
        }
        self.snapshot.update(|now| now.sharding = ShardingStage::of_division(Some(division)));
        // The members file may be newer.
        if division.members().changes() > self.members.peer_directory().newest().changes() {
            self.learn(&division.members(), me);
        }
        self.members.tell_clerk(me);
    }

    fn learn(&self, configuration: &Configuration, me: Name) {
        let mut directory = PeerDirectory::clone(&self.members.peer_directory());
        if directory.learn(configuration) {
            self.snapshot.update(|now| now.directory = Arc::new(directory));
            self.members.tell(me);
            // The save is best effort: without the file, the node finds its peers a little later.
            self.save(me, Sender::from_fn(|_, _| {}));
        }
    }

    fn save(&self, me: Name, reply: Sender<FileEvent>) {
        let known = self.members.peer_directory();
        if known.is_worth_a_file() {
            let Subscribers { files, file, .. } = &*self.members.subscribers;
            let (path, writer) = (file.clone(), Writer::of(peer_directory::encode(known.newest())));
            files.send(me, FilesMessage::Save { path, id: 0, writer, reply });
        }
    }
}

impl Members {
    /// The latest snapshot of the cluster's nodes.
    pub(crate) fn peer_directory(&self) -> Arc<PeerDirectory> {
        self.snapshot.get().directory.clone()
    }

    /// The latest sharding stage that any group has reported.
    pub(crate) fn sharding(&self) -> ShardingStage {
        self.snapshot.get().sharding
    }

    /// The group whose membership defines the cluster's nodes. A store that was created sharded has
    /// no such group until automatic placement is on.
    pub(crate) fn cluster_group(&self) -> Option<GroupId> {
        let stage = self.sharding();
        if stage.is_placed() { Some(MASTERS) } else { (!stage.is_sharded()).then_some(GROUP) }
    }

    fn request(&self, from: Name, request: Request) {
        // The receiver is gone only during shutdown.
        let _ = self.requests.send((from, request));
    }

    /// Returns the sender on which each group's engine and peers report its members.
    pub(crate) fn configurations(&self) -> Sender<(GroupId, Configuration)> {
        let members = self.clone();
        Sender::from_fn(move |from, (group, configuration)| {
            members.request(from, Request::Configured(group, configuration));
        })
    }

    /// Returns the sender on which the node reports that it has recorded the switch to sharding.
    pub(crate) fn divisions(&self) -> Sender<Division> {
        let members = self.clone();
        Sender::from_fn(move |from, division| members.request(from, Request::Recorded(division)))
    }

    /// Saves the members file. If the node's settings already list the same members, it only drops
    /// `reply`.
    pub(crate) fn save(&self, me: Name, reply: Sender<FileEvent>) {
        self.request(me, Request::Save(reply));
    }

    /// Waits until the snapshot includes everything that was reported before this call.
    pub(crate) async fn flush(&self, me: Name) {
        let (done, is_done) = oneshot::channel();
        self.request(me, Request::Flush(done));
        let _ = is_done.await;
    }

    /// Sends the current members to the links, the clerk and the gateway.
    pub(crate) fn tell(&self, me: Name) {
        if let Some(links) = (self.subscribers.links)() {
            links.mailbox().send(me, ToCluster::Peers(self.peer_directory().peers()));
        }
        self.tell_clerk(me);
        self.tell_gateway(me);
    }

    /// Sends the current servers to the clerk. A restarted clerk needs them again.
    pub(crate) fn tell_clerk(&self, me: Name) {
        let servers = self.peer_directory().servers();
        if let Some(group) = self.cluster_group().filter(|_| !servers.is_empty()) {
            self.subscribers.clerk.send(me, ToClerk::Nodes(group, servers));
        }
    }

    /// Sends the current members to the gateway. A restarted gateway needs them again.
    pub(crate) fn tell_gateway(&self, me: Name) {
        let Subscribers { gateway, describe, .. } = &*self.subscribers;
        let (own, peers) = self.peer_directory().clients(|node, address| describe(node, address));
        gateway.send(me, ToGateway::Members { own, peers });
    }
}
