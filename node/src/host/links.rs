//! The links to other nodes, and their up and down events.

use std::sync::{Arc, OnceLock};

use quorate_cluster::{
    AskGroups, Bounds, ClusterHandle, Config as ClusterConfig, Faults, Inboxes, Peer, PeerEvent,
};
use quorate_persistence::{FileEvent, FilesMessage, Writer, encode_pins};
use quorate_protocol::{Member, NodeId, Protocol};
use quorate_runtime::{Envelope, Sender, Transport};

use crate::{
    error::NodeError,
    host::{consensus::ConsensusThread, copies, resources::Resources, threads::Host},
};

/// The links to other nodes. They are set late, since the groups are wired first.
#[derive(Clone, Default)]
pub(crate) struct Links(Arc<OnceLock<ClusterHandle>>);

impl Links {
    /// The actor behind the links, once it has started.
    pub(crate) fn get(&self) -> Option<&ClusterHandle> {
        self.0.get()
    }
}

impl Transport for Links {
    fn send(&self, envelope: Envelope) {
        // Messages are dropped until the links start. The protocols retry.
        if let Some(cluster) = self.0.get() {
            cluster.send(envelope);
        }
    }

    fn protocol(&self, node: NodeId) -> Option<quorate_protocol::Protocol> {
        self.0.get()?.protocol(node)
    }
}

/// Starts the links, after which `links` delivers messages. `peer_events` receives changes in
/// reachability. Without a `thread`, the links run on this one.
pub(crate) fn start(
    resources: &Resources,
    (host, thread): (&Host, Option<&ConsensusThread>),
    links: &Links,
    inboxes: &Inboxes,
    peers: Vec<Peer>,
    peer_events: Sender<(NodeId, bool)>,
    groups: AskGroups,
) -> Result<(), NodeError> {
    let (path, files, late) = (resources.dir.peers(), host.files.clone(), links.clone());
    let save_pins = Sender::from_fn(move |from, members: Vec<Member>| {
        let bytes = encode_pins(members.clone());
        let late = late.clone();
        let reply = Sender::from_fn(move |from, event| {
            if let (FileEvent::Saved { .. }, Some(cluster)) = (event, late.0.get()) {
                let saved = quorate_cluster::Message::PinsSaved(members.clone());
                cluster.mailbox().send(from, saved);
            }
        });
        let writer = Writer::of(bytes);
        files.send(from, FilesMessage::Save { path: path.clone(), id: 0, writer, reply });
    });
    let peer_events = Sender::from_fn(move |from, event| {
        let event = match event {
            PeerEvent::Up(node) => (node, true),
            PeerEvent::Down(node) => (node, false),
        };
        peer_events.send(from, event);
    });
    let config = ClusterConfig {
        cluster_id: resources.config.cluster(),
        me: resources.me,
        encryption: resources.encryptions.as_ref().map(|both| both.nodes.clone()),
        listen: resources.peer.try_clone()?,
        peers,
        founder: resources.dir.identity().founder,
        protocol: Protocol::NEWEST,
        pins: resources.pins.clone(),
        save_pins,
        copy_check: Some(copies::check(resources, host, groups)),
        inboxes: inboxes.clone(),
        peer_events: vec![peer_events],
        faults: Faults::none(),
        bounds: Bounds::default(),
    };
    let (node, links) = (host.node.clone(), links.clone());
    let start = move || links.0.set(quorate_cluster::spawn(&node, config)).is_ok();
    let is_first = match thread {
        Some(thread) => thread.run(start),
        None => start(),
    };
    if is_first { Ok(()) } else { Err(NodeError::LinksSetTwice) }
}
