//! The cluster actor. It handles envelopes and events, and its tasks do the I/O.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::TcpListener,
    rc::Rc,
    sync::Arc,
};

use quorate_protocol::{Incarnation, Member, Name, NodeId, Protocol, Role};
use quorate_runtime::{
    Actor, Context, Envelope, Inbox, Mailbox, Node, PendingActor, Sender, Transport,
};
use quorate_tls::Encryption;
use tokio::task::{AbortHandle, JoinSet};

use crate::{
    accept,
    bounds::Bounds,
    copies::{Copies, CopyCheck},
    counters::Counters,
    faults::Faults,
    handshake::{Identity, Pins},
    hub::{Hub, RetainedState},
    inboxes::Inboxes,
    link,
    messages::{Direction, LinkEvent, Message, Peer, PeerEvent},
};

impl FromIterator<(Name, Arc<dyn Inbox>)> for Inboxes {
    fn from_iter<I: IntoIterator<Item = (Name, Arc<dyn Inbox>)>>(inboxes: I) -> Self {
        let all = Inboxes::default();
        all.open(inboxes);
        all
    }
}

/// The cluster actor's configuration.
pub struct Config {
    /// The cluster id, identical on all nodes.
    pub cluster_id: String,
    /// This node and its incarnation.
    pub me: Member,
    /// Whether this node's directory was created when the cluster was formed.
    pub founder: bool,
    /// The newest supported protocol: [`Protocol::NEWEST`], or an older one in a test.
    pub protocol: Protocol,
    /// Link encryption, or `None` for plaintext.
    pub encryption: Option<Encryption>,
    /// The bound listener for peer connections. It stays bound while the actor restarts.
    pub listen: TcpListener,
    /// The peers known at startup. An entry for this node is ignored.
    pub peers: Vec<Peer>,
    /// The pinned incarnation of each node, loaded from disk.
    pub pins: BTreeMap<NodeId, Incarnation>,
    /// Persists the full set of pins. The receiver must reply with [`Message::PinsSaved`] and the
    /// same members.
    pub save_pins: Sender<Vec<Member>>,
    /// Detects copied data directories. `None` if nodes have no directories.
    pub copy_check: Option<CopyCheck>,
    /// The local actors that other nodes may send to.
    pub inboxes: Inboxes,
    /// The subscribers to events about peers.
    pub peer_events: Vec<Sender<PeerEvent>>,
    /// The initial injected faults.
    pub faults: Faults,
    /// Size limits and timeouts.
    pub bounds: Bounds,
}

/// A handle for sending envelopes to other nodes.
#[derive(Clone)]
pub struct ClusterHandle {
    mailbox: Mailbox<Message>,
    counters: Arc<Counters>,
    task: AbortHandle,
}

impl ClusterHandle {
    /// The actor's mailbox.
    pub fn mailbox(&self) -> Mailbox<Message> {
        self.mailbox.clone()
    }

    /// Returns the counters of sent, received and dropped envelopes.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Replaces the injected faults.
    pub fn set_faults(&self, faults: Faults) {
        self.mailbox.send(self.mailbox.name(), Message::SetFaults(faults));
    }

    /// Aborts the actor, its links and its listener, as if the process were killed.
    pub fn kill(&self) {
        self.task.abort();
    }
}

impl Transport for ClusterHandle {
    fn send(&self, envelope: Envelope) {
        self.mailbox.send(envelope.from, Message::Send(envelope));
    }

    fn protocol(&self, node: NodeId) -> Option<Protocol> {
        self.counters.of(node.machine()).protocol()
    }
}

/// Starts the cluster actor of a node on the current thread, which must run a
/// [`tokio::task::LocalSet`] (an arbiter does) on a runtime with I/O and time.
pub fn spawn(node: &Node, config: Config) -> ClusterHandle {
    let pending = PendingActor::<Cluster>::new(node, Name::of_node(config.me.node, Role::Cluster));
    let mailbox = pending.mailbox();
    let others = config.peers.into_iter().filter(|peer| peer.node != config.me.node);
    let peers: BTreeMap<NodeId, Peer> = others.map(|peer| (peer.node, peer)).collect();
    let names = config.inboxes.names();
    let counters = Arc::new(Counters::new(peers.keys().copied().chain([config.me.node]), &names));
    let retained = Rc::new(RetainedState {
        pins: RefCell::new(Pins::new(config.pins)),
        copies: Copies::new(config.copy_check),
        faults: RefCell::new(config.faults),
        reported_up: RefCell::new(BTreeSet::new()),
        peers: RefCell::new(peers),
        epoch: Cell::new(0),
        busy_links: node.busy_links().clone(),
    });
    let (cluster_id, me, founder) = (config.cluster_id, config.me, config.founder);
    let identity = Identity { cluster_id, me, founder, protocol: config.protocol };
    let (bounds, inboxes, listen) = (config.bounds, config.inboxes, config.listen);
    let (save_pins, peer_events) = (config.save_pins, config.peer_events);
    let encryption = config.encryption;
    let counted = counters.clone();
    let task = pending.spawn(move |ctx| {
        let hub = Hub::new(
            retained.clone(),
            ctx.mailbox().clone(),
            identity.clone(),
            encryption.clone(),
            bounds,
            inboxes.clone(),
            save_pins.clone(),
            counted.clone(),
            ctx.node().clone(),
            quorate_runtime::Rng::new(ctx.rng().number()),
        );
        Cluster {
            hub: Rc::new(hub),
            listen: listen.try_clone(),
            peers: BTreeMap::new(),
            peer_events: peer_events.clone(),
            tasks: JoinSet::new(),
        }
    });
    ClusterHandle { mailbox, counters, task }
}

/// The connections to and from a peer.
#[derive(Clone, Copy, Debug, Default)]
struct PeerLinks {
    /// The outgoing connection.
    out: Option<u64>,
    /// The accepted connection.
    into: Option<u64>,
}

/// The actor's state, created by [`spawn`].
struct Cluster {
    hub: Rc<Hub>,
    listen: std::io::Result<TcpListener>,
    peers: BTreeMap<NodeId, PeerLinks>,
    peer_events: Vec<Sender<PeerEvent>>,
    /// The tasks of this run of the actor. They are aborted when it ends.
    tasks: JoinSet<()>,
}

impl Actor for Cluster {
    type Message = Message;
    type Timer = Infallible;
    const IS_TRACED: bool = false;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let peers: Vec<Peer> = self.hub.retained.peers.borrow().values().cloned().collect();
        peers.iter().for_each(|peer| self.set_peer(peer));
        let hub = self.hub.clone();
        let delays = async move { hub.delays.run(|delayed| hub.release(delayed)).await };
        self.hub.launch(&mut self.tasks, delays);
        self.hub.launch(&mut self.tasks, self.hub.clone().report_commits());
        self.hub.launch(&mut self.tasks, self.hub.clone().renew_links());
        match self.listener() {
            Ok(listener) => {
                let task = accept::listen(self.hub.clone(), listener);
                self.hub.launch(&mut self.tasks, task);
            }
            Err(error) => ctx.fatal(format!(
                "cannot listen on the node port: {error}. Are there too many open files?"
            )),
        }
    }

    fn receive(&mut self, _: Name, message: Message, _: &mut Context<Self>) {
        match message {
            Message::Send(envelope) => self.hub.post(envelope),
            Message::PinsSaved(members) => self.on_pins_saved(members),
            Message::Peers(peers) => self.on_peers(peers),
            Message::SetFaults(faults) => self.on_set_faults(faults),
            Message::Connected(event) => self.on_connected(event),
            Message::Disconnected(event) => self.on_disconnected(event),
            Message::TaskPanicked(panic) => {
                assert!(
                    panic.epoch != self.hub.epoch,
                    "a task of the cluster actor: {}",
                    panic.text
                );
            }
        }
    }
}

impl Cluster {
    fn listener(&mut self) -> std::io::Result<tokio::net::TcpListener> {
        let listen = self.listen.as_ref().map_err(|error| std::io::Error::from(error.kind()))?;
        let listen = listen.try_clone()?;
        listen.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(listen)
    }

    fn on_pins_saved(&mut self, members: Vec<Member>) {
        for strange in self.hub.retained.pins.borrow_mut().on_saved(members) {
            let text = format!(
                "{strange} was saved as a pin, but a different incarnation is already pinned"
            );
            self.hub.alarm(strange.node, text);
        }
        self.hub.pins_changed.notify_waiters();
    }

    fn on_peers(&mut self, peers: Vec<Peer>) {
        let me = self.hub.name.node;
        for peer in peers.into_iter().filter(|peer| peer.node != me) {
            self.set_peer(&peer);
            let node = peer.node;
            self.hub.retained.peers.borrow_mut().insert(node, peer);
            self.count_link(node);
        }
    }

    fn set_peer(&mut self, peer: &Peer) {
        if self.hub.set_peer(peer) {
            self.peers.insert(peer.node, PeerLinks::default());
            // Withdraw any `Up` event sent before the actor restarted.
            self.judge(peer.node);
            let task = link::keep(self.hub.clone(), peer.node);
            self.hub.launch(&mut self.tasks, task);
        }
    }

    fn on_set_faults(&mut self, faults: Faults) {
        *self.hub.retained.faults.borrow_mut() = faults;
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        peers.into_iter().for_each(|peer| self.judge(peer));
    }

    fn on_connected(&mut self, event: LinkEvent) {
        let Some(links) = self.links(&event) else { return };
        match event.way {
            Direction::Out => links.out = Some(event.connection),
            Direction::In => {
                if links.into.take().is_some() {
                    // Envelopes in flight on the previous connection may be lost.
                    self.judge(event.peer);
                }
                if let Some(links) = self.links(&event) {
                    links.into = Some(event.connection);
                }
                // The peer is back, so skip the backoff.
                if let Some(queue) = self.hub.queue(event.peer) {
                    queue.kick.notify_one();
                }
            }
        }
        self.judge(event.peer);
    }

    fn on_disconnected(&mut self, event: LinkEvent) {
        let Some(links) = self.links(&event) else { return };
        let connection = match event.way {
            Direction::Out => &mut links.out,
            Direction::In => &mut links.into,
        };
        if *connection == Some(event.connection) {
            *connection = None;
        }
        self.judge(event.peer);
    }

    /// Returns the links of the event's peer, unless the event predates a restart.
    fn links(&mut self, event: &LinkEvent) -> Option<&mut PeerLinks> {
        let current = event.epoch == self.hub.epoch;
        self.peers.get_mut(&event.peer).filter(|_| current)
    }

    /// Notifies subscribers if a peer has gone up or down.
    fn judge(&mut self, peer: NodeId) {
        let links = self.peers[&peer];
        let cut = {
            let (me, faults) = (self.hub.name.node, self.hub.retained.faults.borrow());
            faults.is_cut(me, peer) || faults.is_cut(peer, me)
        };
        let up = links.out.is_some() && links.into.is_some() && !cut;
        let mut reported_up = self.hub.retained.reported_up.borrow_mut();
        let changed = if up { reported_up.insert(peer) } else { reported_up.remove(&peer) };
        drop(reported_up);
        self.count_link(peer);
        if changed {
            let event = if up { PeerEvent::Up(peer) } else { PeerEvent::Down(peer) };
            self.peer_events.iter().for_each(|sender| sender.send(self.hub.name, event));
        }
    }

    /// Records a peer's link state in the counters. A removed peer has no link state.
    fn count_link(&self, peer: NodeId) {
        let peers = self.hub.retained.peers.borrow();
        let is_wanted = peers.get(&peer).is_some_and(|peer| !peer.removed);
        let is_up = self.hub.retained.reported_up.borrow().contains(&peer);
        self.hub.counters.of(peer).set_linked(is_wanted.then_some(is_up));
    }
}
