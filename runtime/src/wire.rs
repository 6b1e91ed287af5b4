//! Messages between nodes. Each is encoded once, regardless of the number of receivers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use quorate_protocol::{
    Class, GroupId, Message, Name, NodeId, Protocol, Role, WireMessage, decode, encode,
};

use crate::lock::lock;
use crate::{
    mailbox::Mailbox,
    trace::{self, Cause, fingerprint},
};

/// An encoded message on its way to another node.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// The sender.
    pub from: Name,
    /// The receiver.
    pub to: Name,
    /// Request or answer.
    pub class: Class,
    /// Which kind of message, for counters and traces.
    pub kind: &'static str,
    /// The oldest protocol that has such a message.
    pub protocol: Protocol,
    /// Whether the envelope may overtake others.
    pub urgent: bool,
    /// The message, rmp-serde.
    pub body: Bytes,
}

/// Wraps an already encoded message.
fn envelope<M: WireMessage>(from: Name, to: Name, message: &M, body: Bytes) -> Envelope {
    let kind = M::KINDS.get(message.kind()).copied().unwrap_or("?");
    let (protocol, urgent) = (message.protocol(), message.is_urgent());
    trace::amend(|step| {
        step.sent.push((to, M::NAMES[message.kind()], fingerprint(from, to, &body)))
    });
    Envelope { from, to, class: message.class(), kind, protocol, urgent, body }
}

/// Carries envelopes to other nodes: TCP links, or the simulator's network. May lose, repeat, delay
/// and reorder them.
pub trait Transport: Send + Sync {
    /// Sends an envelope. Never blocks.
    fn send(&self, envelope: Envelope);

    /// The protocol of the link to a node, while that is known.
    fn protocol(&self, _node: NodeId) -> Option<Protocol> {
        None
    }
}

/// Why bytes that came from another node were refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message could not be read: {0}")]
pub struct DecodeError(pub String);

/// Takes encoded messages for one local actor.
pub trait Inbox: Send + Sync {
    /// Decodes `body` and puts it into the mailbox.
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError>;
}

struct MailboxInbox<M: Message>(Mailbox<M>);

impl<M: WireMessage> Inbox for MailboxInbox<M> {
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError> {
        let message = decode(body).map_err(|error| DecodeError(error.to_string()))?;
        let cause = match self.0.stats.tracer().is_on() {
            true => Cause::Wire(fingerprint(from, self.0.name(), body)),
            false => Cause::Unknown,
        };
        (self.0.deliver)(from, message, cause);
        Ok(())
    }
}

impl<M: WireMessage> Mailbox<M> {
    /// The inbox for encoded messages.
    pub fn inbox(&self) -> Arc<dyn Inbox> {
        Arc::new(MailboxInbox(self.clone()))
    }
}

/// Addresses the actors of one role and group on all nodes. Local and remote actors look the same
/// to the sender.
pub struct Peers<M: Message> {
    local: Mailbox<M>,
    transport: Arc<dyn Transport>,
}

impl<M: Message> Clone for Peers<M> {
    fn clone(&self) -> Self {
        Peers { local: self.local.clone(), transport: self.transport.clone() }
    }
}

impl<M: WireMessage> Peers<M> {
    /// The peers of the actor behind `local`, itself included.
    pub fn new(local: Mailbox<M>, transport: Arc<dyn Transport>) -> Self {
        Peers { local, transport }
    }

    /// Sends to the actor on `node`.
    pub fn send(&self, from: Name, node: NodeId, message: M) {
        let to = self.local.name();
        if node == to.node {
            self.local.send(from, message);
        } else {
            self.post(from, to.on(node), &message, encode(&message));
        }
    }

    /// Sends one message to the actors on several nodes; it is encoded once. The local actor, if
    /// it is among them, gets it last and unencoded.
    pub fn send_all(&self, from: Name, nodes: &[NodeId], message: M) {
        let to = self.local.name();
        let mut body = None;
        for node in nodes.iter().filter(|node| **node != to.node) {
            let body = body.get_or_insert_with(|| encode(&message)).clone();
            self.post(from, to.on(*node), &message, body);
        }
        if nodes.contains(&to.node) {
            self.local.send(from, message);
        }
    }

    fn post(&self, from: Name, to: Name, message: &M, body: Bytes) {
        self.transport.send(envelope(from, to, message, body));
    }
}

/// Sends messages of type `T` to the actors of one role on any node.
pub struct PeerSender<T> {
    send: SendToPeer<T>,
}

type SendToPeer<T> = Arc<dyn Fn(Name, NodeId, T) + Send + Sync>;

impl<T> Clone for PeerSender<T> {
    fn clone(&self) -> Self {
        PeerSender { send: self.send.clone() }
    }
}

impl<T> PeerSender<T> {
    /// A sender that hands every message to a function.
    pub fn from_fn(send: impl Fn(Name, NodeId, T) + Send + Sync + 'static) -> Self {
        PeerSender { send: Arc::new(send) }
    }

    /// Sends to the actor on `node`.
    pub fn send(&self, from: Name, node: NodeId, message: T) {
        (self.send)(from, node, message);
    }
}

impl<M: WireMessage> Peers<M> {
    /// Returns a sender for a type that converts into the peers' message type.
    pub fn sender<T: Send + 'static>(&self) -> PeerSender<T>
    where
        M: From<T>,
    {
        let peers = self.clone();
        PeerSender { send: Arc::new(move |from, node, m| peers.send(from, node, M::from(m))) }
    }
}

/// Addresses one role of one group on other nodes, without a local actor of that role. A clerk uses
/// it to reach the servers.
pub struct Link<M> {
    group: GroupId,
    role: Role,
    transport: Arc<dyn Transport>,
    message: std::marker::PhantomData<fn(M)>,
}

impl<M> Clone for Link<M> {
    fn clone(&self) -> Self {
        Link { transport: self.transport.clone(), message: std::marker::PhantomData, ..*self }
    }
}

impl<M: WireMessage> Link<M> {
    /// The actors of `role` in `group`.
    pub fn new(group: GroupId, role: Role, transport: Arc<dyn Transport>) -> Self {
        Link { group, role, transport, message: std::marker::PhantomData }
    }

    /// Sends to the actor on `node`.
    pub fn send(&self, from: Name, node: NodeId, message: &M) {
        let to = Name::new(node, self.group, self.role);
        self.transport.send(envelope(from, to, message, encode(message)));
    }
}

/// Addresses the actors of one role in every group and on every node. Local and remote actors look
/// the same to the sender.
pub struct Directory<M: Message> {
    node: NodeId,
    role: Role,
    entries: Arc<Mutex<Entries<M>>>,
    transport: Arc<dyn Transport>,
}

struct Entries<M: Message> {
    /// The local actors, by group.
    here: BTreeMap<GroupId, Mailbox<M>>,
    /// The present nodes of the groups that may have moved.
    nodes: BTreeMap<GroupId, Vec<NodeId>>,
    /// Counts the diverted messages, to spread them round-robin over those nodes.
    diverted: usize,
    /// Whether the link to another node is up.
    reaches: Box<dyn Fn(NodeId) -> bool + Send>,
}

/// Keeps the reachable nodes, or all if there is none.
fn reachable(mut nodes: Vec<NodeId>, me: NodeId, reaches: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let is_reachable = |node: &NodeId| *node == me || reaches(*node);
    if nodes.iter().any(is_reachable) {
        nodes.retain(is_reachable);
    }
    nodes
}

impl<M: Message> Clone for Directory<M> {
    fn clone(&self) -> Self {
        let (entries, transport) = (self.entries.clone(), self.transport.clone());
        Directory { node: self.node, role: self.role, entries, transport }
    }
}

impl<M: WireMessage> Directory<M> {
    /// Creates a directory for `role` with no local actors.
    pub fn new(node: NodeId, role: Role, transport: Arc<dyn Transport>) -> Self {
        let (here, nodes) = (BTreeMap::new(), BTreeMap::new());
        let entries = Entries { here, nodes, diverted: 0, reaches: Box::new(|_| true) };
        Directory { node, role, entries: Arc::new(Mutex::new(entries)), transport }
    }

    /// Forgets the local actor of `group`.
    pub fn remove(&self, group: GroupId) {
        lock(&self.entries).here.remove(&group);
    }

    /// Sets the current nodes of each group. A message for any other node is diverted to one of
    /// them, because senders may take addresses from old log entries.
    pub fn locate(&self, nodes: BTreeMap<GroupId, Vec<NodeId>>) {
        lock(&self.entries).nodes = nodes;
    }

    /// Says how to tell whether the link to another node is up. Messages are diverted only to
    /// reachable nodes, if their group has any.
    pub fn watch_links(&self, reaches: impl Fn(NodeId) -> bool + Send + 'static) {
        lock(&self.entries).reaches = Box::new(reaches);
    }

    /// Returns the nodes at which to reach a group: its current ones, or else the `named` ones. It
    /// leaves out the unreachable ones, unless all are.
    pub fn candidates(&self, group: GroupId, named: Vec<NodeId>) -> Vec<NodeId> {
        let entries = lock(&self.entries);
        let current = entries.nodes.get(&group).filter(|nodes| !nodes.is_empty());
        reachable(current.cloned().unwrap_or(named), self.node, &entries.reaches)
    }

    /// Whether most of a group's nodes are reachable. These are its current ones, or else the `named` ones.
    pub fn reaches_majority(&self, group: GroupId, named: &[NodeId]) -> bool {
        let entries = lock(&self.entries);
        let current = entries.nodes.get(&group).filter(|nodes| !nodes.is_empty());
        let nodes = current.map_or(named, Vec::as_slice);
        let reached = nodes.iter().filter(|node| **node == self.node || (entries.reaches)(**node));
        2 * reached.count() > nodes.len()
    }

    /// Registers a local actor.
    pub fn add(&self, mailbox: Mailbox<M>) {
        lock(&self.entries).here.insert(mailbox.name().group, mailbox);
    }

    /// Returns the local actor of `group`, if any.
    pub fn here(&self, group: GroupId) -> Option<Mailbox<M>> {
        lock(&self.entries).here.get(&group).cloned()
    }

    /// Returns all local actors.
    pub fn all_here(&self) -> Vec<Mailbox<M>> {
        lock(&self.entries).here.values().cloned().collect()
    }

    /// Sends to the actor of `group` on `node`.
    pub fn send(&self, from: Name, group: GroupId, node: NodeId, mut message: M) {
        let mut entries = lock(&self.entries);
        let Entries { here, nodes, diverted, reaches } = &mut *entries;
        // A replica that is about to be dropped still gets the messages that it sends to itself.
        // Other messages are diverted, because it would lose them.
        let is_own = node == self.node && from.group == group && here.contains_key(&group);
        let node = match nodes.get(&group) {
            Some(nodes) if !is_own && !nodes.is_empty() && !nodes.contains(&node) => {
                let nodes = reachable(nodes.clone(), self.node, &*reaches);
                *diverted += 1;
                nodes[*diverted % nodes.len()]
            }
            _ => node,
        };
        if node != self.node {
            drop(entries);
            if message.protocol() > Protocol::OLDEST {
                message.lower_to(self.transport.protocol(node).unwrap_or(Protocol::NEWEST));
            }
            Link::new(group, self.role, self.transport.clone()).send(from, node, &message);
        } else if let Some(mailbox) = here.get(&group).cloned() {
            drop(entries);
            mailbox.send(from, message);
        }
    }
}
