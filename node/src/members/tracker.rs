//! Follows the cluster's nodes, and announces changes within the node.
//!
//! The members of one group are the cluster's nodes: those of the only group, and those of the shardmaster once the store
//! is divided.
//!
//! ```text
//!   engine -- Configured --> here --> links, gateway, clerk, and the members file
//! ```

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_clerk::Message as ToClerk;
use quorate_cluster::{ClusterHandle, Message as ToCluster};
use quorate_gateway::{Member as ClientMember, Message as ToGateway};
use quorate_persistence::{FileEvent, FilesMessage, Writer};
use quorate_protocol::{Address, Configuration, Division, GroupId, Name, NodeId};
use quorate_runtime::{Mailbox, Sender};

use crate::{
    group::settings::{GROUP, MASTERS},
    members::peer_directory::{self, PeerDirectory},
    replicas::set::Replicas,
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

/// The peer directory of a node, its subscribers, and the group that it follows.
#[derive(Clone)]
pub(crate) struct Shared(Arc<(Mutex<PeerDirectory>, Subscribers, Mutex<Option<GroupId>>)>);

impl Shared {
    pub(crate) fn new(
        peer_directory: PeerDirectory,
        is_sharded: bool,
        subscribers: Subscribers,
    ) -> Self {
        let directory = Mutex::new((!is_sharded).then_some(GROUP));
        Shared(Arc::new((Mutex::new(peer_directory), subscribers, directory)))
    }

    /// Locks and returns the peer directory.
    pub(crate) fn peer_directory(&self) -> MutexGuard<'_, PeerDirectory> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The group whose members are the cluster's nodes. A store that began with shards has none until it is divided.
    pub(crate) fn directory(&self) -> Option<GroupId> {
        *self.0.2.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Each group's engine and peers report configurations here. New ones go to the subscribers.
    pub(crate) fn heard(&self) -> Sender<(GroupId, Configuration)> {
        let shared = self.clone();
        Sender::from_fn(move |from, (group, configuration): (GroupId, Configuration)| {
            configuration.division.iter().for_each(|division| shared.divide(division, from));
            if shared.directory() == Some(group) {
                shared.learn(&configuration, from);
            }
        })
    }

    /// The node reports its division here.
    pub(crate) fn divided(&self) -> Sender<Division> {
        let shared = self.clone();
        Sender::from_fn(move |from, division| shared.divide(&division, from))
    }

    fn divide(&self, division: &Division, me: Name) {
        let former = self.0.2.lock().unwrap_or_else(PoisonError::into_inner).replace(MASTERS);
        if former != Some(MASTERS) {
            // The members file may be newer.
            if division.members().changes() > self.peer_directory().newest().changes() {
                self.learn(&division.members(), me);
            }
            self.tell_clerk(me);
        }
    }

    /// Whether the cluster has ended the membership of this node's directory. Its vote may still be needed.
    pub(crate) fn is_removed(&self, replicas: &Replicas) -> bool {
        let name = self.directory().and_then(|group| replicas.members().get(&group)?.0);
        name.is_some_and(|name| self.peer_directory().newest().last_life(name) > name.life())
    }

    fn learn(&self, configuration: &Configuration, me: Name) {
        if self.peer_directory().learn(configuration) {
            self.tell(me);
            // The save is best effort: without the file, the node finds its peers a little later.
            self.save(me, Sender::from_fn(|_, _| {}));
        }
    }

    /// Saves the members file. Drops `reply` if the settings say as much.
    pub(crate) fn save(&self, me: Name, reply: Sender<FileEvent>) {
        let known = self.peer_directory();
        if known.is_worth_a_file() {
            let Subscribers { files, file, .. } = &self.0.1;
            let (path, writer) = (file.clone(), Writer::of(peer_directory::encode(known.newest())));
            files.send(me, FilesMessage::Save { path, id: 0, writer, reply });
        }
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
        if let Some(group) = self.directory().filter(|_| !servers.is_empty()) {
            self.0.1.clerk.send(me, ToClerk::Nodes(group, servers));
        }
    }

    /// Sends the current members to the gateway. A restarted gateway needs them again.
    pub(crate) fn tell_gateway(&self, me: Name) {
        let Subscribers { gateway, describe, .. } = &self.0.1;
        let (own, peers) = self.peer_directory().clients(|node, address| describe(node, address));
        gateway.send(me, ToGateway::Members { own, peers });
    }
}
