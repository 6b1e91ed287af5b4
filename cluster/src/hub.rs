//! State shared by the actor and its tasks, which all run on one thread.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_protocol::{Member, Name, NodeId, Role};
use quorate_runtime::{BusyLinks, Class, Envelope, Mailbox, Node, Rng, Sender};
use quorate_tls::Encryption;
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use crate::{
    bounds::Bounds,
    complaints::Complaints,
    copies::{Copies, Halt, REPORT_INTERVAL},
    counters::{Counters, DropReason, NOBODY},
    delay::DelayLine,
    faults::{Faults, Verdict},
    frame::Clocks,
    frame::ENVELOPE_OVERHEAD,
    handshake::{Identity, PinState, Pins, Refusal},
    inboxes::Inboxes,
    lineage,
    messages::{Direction, LinkEvent, Message, Peer, TaskPanic},
    queue::Queue,
};

/// A message that takes this long makes its link busy.
const LONG: Duration = Duration::from_millis(100);

/// State that survives an actor crash: durable and pending pins, the operator's faults, and the
/// peer states reported to subscribers.
pub(crate) struct RetainedState {
    pub(crate) pins: RefCell<Pins>,
    pub(crate) copies: Copies,
    pub(crate) faults: RefCell<Faults>,
    pub(crate) reported_up: RefCell<BTreeSet<NodeId>>,
    /// The other nodes.
    pub(crate) peers: RefCell<BTreeMap<NodeId, Peer>>,
    pub(crate) epoch: Cell<u64>,
    pub(crate) busy_links: Arc<BusyLinks>,
}

/// An envelope delayed by fault injection.
pub(crate) enum Delayed {
    Out(Envelope),
    In { from: Name, to: Name, body: Bytes },
}

/// Accepted connections.
#[derive(Default)]
struct InboundConnections {
    /// Connections with a pending handshake, oldest first.
    unidentified: BTreeMap<u64, AbortHandle>,
    /// The one connection per peer that may deliver envelopes.
    admitted: BTreeMap<NodeId, Admitted>,
}

struct Admitted {
    connection: u64,
    task: AbortHandle,
    /// The connection that the actor knows. A renewal loses no envelope, so the actor does not hear of it.
    reported: u64,
    /// Whether the peer has ended it in order to open another.
    awaits_renewal: bool,
}

/// The state of one run of the actor. A crash discards it.
pub(crate) struct Hub {
    pub(crate) epoch: u64,
    pub(crate) name: Name,
    pub(crate) identity: Identity,
    pub(crate) encryption: Option<Encryption>,
    pub(crate) bounds: Bounds,
    pub(crate) retained: Rc<RetainedState>,
    pub(crate) pins_changed: Notify,
    queues: RefCell<BTreeMap<NodeId, Rc<Queue>>>,
    pub(crate) delays: DelayLine<Delayed>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) node: Node,
    mailbox: Mailbox<Message>,
    inboxes: Inboxes,
    save_pins: Sender<Vec<Member>>,
    rng: RefCell<Rng>,
    inbound: RefCell<InboundConnections>,
    connections: Cell<u64>,
    complaints: RefCell<Complaints>,
}

impl Hub {
    #[expect(clippy::too_many_arguments, reason = "made in one place, from parts of one config")]
    pub(crate) fn new(
        retained: Rc<RetainedState>,
        mailbox: Mailbox<Message>,
        identity: Identity,
        encryption: Option<Encryption>,
        bounds: Bounds,
        inboxes: Inboxes,
        save_pins: Sender<Vec<Member>>,
        counters: Arc<Counters>,
        node: Node,
        rng: Rng,
    ) -> Self {
        retained.epoch.set(retained.epoch.get() + 1);
        Hub {
            epoch: retained.epoch.get(),
            name: mailbox.name(),
            identity,
            encryption,
            bounds,
            retained,
            pins_changed: Notify::new(),
            queues: RefCell::default(),
            delays: DelayLine::new(),
            counters,
            node,
            mailbox,
            inboxes,
            save_pins,
            rng: RefCell::new(rng),
            inbound: RefCell::default(),
            connections: Cell::new(0),
            complaints: RefCell::default(),
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.identity.me.node
    }

    /// Returns a separate random number generator for a task.
    pub(crate) fn rng(&self) -> Rng {
        Rng::new(self.rng.borrow_mut().number())
    }

    // Peers.

    /// Returns a link's queue, or `None` if the node is not a peer.
    pub(crate) fn queue(&self, peer: NodeId) -> Option<Rc<Queue>> {
        self.queues.borrow().get(&peer).cloned()
    }

    /// Whether a node is a peer.
    pub(crate) fn knows(&self, peer: NodeId) -> bool {
        self.queues.borrow().contains_key(&peer)
    }

    /// Adds or updates a peer. Returns true if it is new; the caller must then start its link task.
    pub(crate) fn set_peer(&self, peer: &Peer) -> bool {
        if let Some(queue) = self.queue(peer.node) {
            queue.set(peer);
            return false;
        }
        self.counters.add(peer.node);
        let queue = Queue::new(peer, self.bounds, self.counters.of(peer.node));
        self.queues.borrow_mut().insert(peer.node, Rc::new(queue));
        true
    }

    /// Notes the progress of a message to or from `peer`, which has been under way since `since`.
    pub(crate) fn on_progress(&self, peer: NodeId, since: Option<Instant>) {
        if since.is_some_and(|since| since.elapsed() >= LONG) {
            self.retained.busy_links.note(peer);
        }
    }

    // Sending.

    /// Sends an envelope from a local actor.
    pub(crate) fn post(&self, envelope: Envelope) {
        let (from, to) = (envelope.from.node.machine(), envelope.to.node.machine());
        let counters = self.counters.of(to);
        if from != self.me() {
            let what =
                format!("{} is not a local actor and cannot send from this node", envelope.from);
            counters.drop_one(DropReason::ForeignSender);
            return self.alarm(NOBODY, what);
        }
        if to == self.me() {
            self.deliver(to, envelope.from, envelope.to, &envelope.body);
            return;
        }
        let Some(queue) = self.queue(to) else {
            return counters.drop_one(DropReason::UnknownNode);
        };
        match self.verdict((from, to), envelope.to.role, envelope.class) {
            Verdict::Once(Duration::ZERO) => queue.push(envelope),
            verdict => self.post_faulty(&queue, envelope, verdict),
        }
    }

    fn post_faulty(&self, queue: &Queue, envelope: Envelope, verdict: Verdict) {
        let counters = self.counters.of(envelope.to.node.machine());
        if let Verdict::Lost(loss) = verdict {
            return counters.drop_one(loss.into());
        }
        for delay in verdict.delays() {
            if delay.is_zero() {
                queue.push(envelope.clone());
            } else if self.delays.push(delay, Delayed::Out(envelope.clone())).is_err() {
                counters.drop_one(DropReason::Delayed);
            }
        }
    }

    /// Injected faults do not affect the debug endpoints, which are needed to show and clear the
    /// faults.
    fn verdict(&self, (from, to): (NodeId, NodeId), receiver: Role, class: Class) -> Verdict {
        let faults = self.retained.faults.borrow();
        if faults.is_none() || receiver == Role::Outside {
            return Verdict::Once(Duration::ZERO);
        }
        faults.decide(from, to, class, &mut self.rng.borrow_mut())
    }

    /// Forwards an envelope whose delay has expired.
    pub(crate) fn release(&self, delayed: Delayed) {
        match delayed {
            Delayed::Out(envelope) => {
                if let Some(queue) = self.queue(envelope.to.node.machine()) {
                    queue.push(envelope);
                }
            }
            Delayed::In { from, to, body } => {
                self.deliver(from.node.machine(), from, to, &body);
            }
        }
    }

    // Receiving.

    /// Handles an envelope received from `peer`. Returns false if it cannot be decoded.
    pub(crate) fn receive(
        &self,
        peer: NodeId,
        from: Name,
        to: Name,
        class: Class,
        body: &[u8],
    ) -> bool {
        let counters = self.counters.of(peer);
        let verdict = self.verdict((peer, self.me()), to.role, class);
        if let Verdict::Lost(loss) = verdict {
            counters.drop_one(loss.into());
        }
        let mut readable = true;
        for delay in verdict.delays() {
            if delay.is_zero() {
                readable &= self.deliver(peer, from, to, body);
                continue;
            }
            let body = Bytes::copy_from_slice(body);
            if self.delays.push(delay, Delayed::In { from, to, body }).is_err() {
                counters.drop_one(DropReason::Delayed);
            }
        }
        readable
    }

    /// Handles a peer's clocks. The first ones of a connection get a prompt answer, so both nodes know the time when they serve.
    pub(crate) fn on_clocks(&self, peer: NodeId, clocks: Clocks, is_first: bool) {
        if clocks.echo_ms > 0 {
            self.node.read_clock_of(peer, clocks.reading, clocks.echo_ms);
        }
        let Some(queue) = self.queue(peer) else { return };
        queue.peer_uptime.set(Some((clocks.uptime_ms, Instant::now())));
        if is_first {
            queue.want_clock_reading();
        }
    }

    /// This node's clocks, for a peer.
    pub(crate) fn clocks_for(&self, queue: &Queue) -> Clocks {
        let echo = |(uptime_ms, since): (u64, Instant)| {
            uptime_ms.saturating_add(since.elapsed().as_millis() as u64)
        };
        let echo_ms = queue.peer_uptime.get().map_or(0, echo);
        let (reading, uptime_ms) = self.node.clock_reading();
        Clocks { reading, uptime_ms, echo_ms }
    }

    /// Delivers a message to its mailbox. Returns false if it cannot be decoded.
    fn deliver(&self, peer: NodeId, from: Name, to: Name, body: &[u8]) -> bool {
        let counters = self.counters.of(peer);
        let Some(inbox) = self.inboxes.get(&to) else {
            counters.drop_one(DropReason::UnknownActor);
            return true;
        };
        match inbox.deliver(from, body) {
            Ok(()) => {
                counters.received(&to, ENVELOPE_OVERHEAD + body.len());
                true
            }
            Err(error) => {
                counters.drop_one(DropReason::Unreadable);
                tracing::debug!(%from, %to, %error, "message dropped");
                false
            }
        }
    }

    // Handshakes.

    /// Waits until a handshake may complete, and saves its pin if necessary.
    pub(crate) async fn pinned(
        &self,
        judge: impl Fn(&mut Pins) -> Result<PinState, Refusal>,
    ) -> Result<(), Refusal> {
        let mut save_requested = false;
        loop {
            // Subscribe before checking, so that no change is missed.
            let changed = self.pins_changed.notified();
            let verdict = judge(&mut self.retained.pins.borrow_mut())?;
            if verdict == PinState::Saved {
                return Ok(());
            }
            if !save_requested {
                // Each handshake requests its own save, because an earlier reply may be lost.
                save_requested = true;
                let wanted = self.retained.pins.borrow().to_save();
                self.save_pins.send(self.name, wanted);
            }
            changed.await;
        }
    }

    /// Returns whether this node is connected to a majority that excludes `node`.
    pub(crate) fn may_expel(&self, node: NodeId) -> bool {
        let (peers, up) = (self.retained.peers.borrow(), self.retained.reported_up.borrow());
        let members = peers.values().filter(|peer| !peer.removed);
        let linked = members.clone().filter(|peer| peer.node != node && up.contains(&peer.node));
        lineage::may_expel(linked.count(), members.count() + 1)
    }

    /// Ends the wait of a copied directory, if its peers have confirmed it.
    pub(crate) async fn confirm_copy(&self) {
        let members = |peers: &BTreeMap<NodeId, Peer>| {
            BTreeSet::from_iter(peers.values().filter(|peer| !peer.removed).map(|peer| peer.node))
        };
        let peers = members(&self.retained.peers.borrow());
        self.retained.copies.confirm(self.name, &peers).await;
        if !self.retained.copies.is_copy() {
            self.queues.borrow().values().for_each(|queue| queue.kick.notify_one());
        }
    }

    /// Handles a call from a node of another cluster, which expects its own member at this address.
    pub(crate) fn on_claimed(&self, by: std::net::IpAddr) {
        if self.retained.peers.borrow().is_empty() {
            self.retained.copies.halt(self.name, Halt::Claimed(by));
        }
    }

    /// Periodically reports new commits on idle links and saves the peers' commit counts.
    pub(crate) async fn report_commits(self: Rc<Self>) {
        loop {
            // A node without peers gets no answer.
            if self.retained.copies.is_copy() {
                self.confirm_copy().await;
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
            self.queues.borrow().values().for_each(|queue| queue.want_clock_reading());
            self.retained.copies.save();
        }
    }

    // Accepted connections.

    pub(crate) fn next_connection(&self) -> u64 {
        self.connections.set(self.connections.get() + 1);
        self.connections.get()
    }

    /// Registers a connection with a pending handshake. Closes the oldest one if there are too
    /// many.
    pub(crate) fn admit(&self, connection: u64, task: AbortHandle) {
        let mut inbound = self.inbound.borrow_mut();
        inbound.unidentified.insert(connection, task);
        if inbound.unidentified.len() > self.bounds.strangers_max
            && let Some((_, oldest)) = inbound.unidentified.pop_first()
        {
            oldest.abort();
            drop(inbound);
            let most = self.bounds.strangers_max;
            self.complain(NOBODY, format!("more than {most} connections wait for a handshake"));
        }
    }

    /// Replaces a peer's connection with one that completed its handshake. Returns false if the new
    /// one was just closed.
    pub(crate) fn accept_peer(&self, connection: u64, peer: NodeId) -> bool {
        let mut inbound = self.inbound.borrow_mut();
        let Some(task) = inbound.unidentified.remove(&connection) else { return false };
        let former = inbound.admitted.remove(&peer).inspect(|former| former.task.abort());
        let renewed = former.filter(|former| former.awaits_renewal);
        let reported = renewed.map_or(connection, |former| former.reported);
        let admitted = Admitted { connection, task, reported, awaits_renewal: false };
        inbound.admitted.insert(peer, admitted);
        drop(inbound);
        self.complaints.borrow_mut().forget(peer);
        if reported == connection {
            self.tell(Message::Connected, peer, Direction::In, connection);
        }
        true
    }

    /// Notes that all envelopes of a connection have arrived, and that its peer opens another.
    pub(crate) fn await_renewal(&self, connection: u64, peer: NodeId) {
        let mut inbound = self.inbound.borrow_mut();
        let own = inbound.admitted.get_mut(&peer).filter(|it| it.connection == connection);
        own.into_iter().for_each(|it| it.awaits_renewal = true);
    }

    /// Unregisters a closed incoming connection.
    pub(crate) fn leave(&self, connection: u64, peer: Option<NodeId>) {
        let mut inbound = self.inbound.borrow_mut();
        inbound.unidentified.remove(&connection);
        if let Some(peer) = peer
            && let Entry::Occupied(admitted) = inbound.admitted.entry(peer)
            && admitted.get().connection == connection
        {
            self.tell(Message::Disconnected, peer, Direction::In, admitted.remove().reported);
        }
    }

    /// Has the links renewed when the node's CAs change, so that both sides check their certificates again.
    pub(crate) async fn renew_links(self: Rc<Self>) {
        while let Some(encryption) = &self.encryption {
            encryption.tls.trust_change().await;
            for queue in self.queues.borrow().values() {
                queue.renew.set(true);
                queue.filled.notify_one();
            }
        }
    }

    // Events and logging.

    pub(crate) fn tell(
        &self,
        what: fn(LinkEvent) -> Message,
        peer: NodeId,
        way: Direction,
        connection: u64,
    ) {
        let event = LinkEvent { epoch: self.epoch, peer, way, connection };
        self.mailbox.send(self.name, what(event));
    }

    /// Logs a warning about a node, unless the same one was logged lately.
    pub(crate) fn complain(&self, about: NodeId, text: String) {
        if self.complaints.borrow_mut().is_new(about, &text, Instant::now()) {
            tracing::warn!(node = %self.me(), "{text}");
        }
    }

    /// Counts and logs a protocol violation by a peer.
    pub(crate) fn alarm(&self, peer: NodeId, text: String) {
        self.counters.of(peer).alarm();
        self.complain(peer, text);
    }

    /// Spawns a task for this run of the actor. A panic in the task propagates to the actor.
    pub(crate) fn launch(
        self: &Rc<Self>,
        tasks: &mut JoinSet<()>,
        task: impl Future<Output = ()> + 'static,
    ) {
        let hub = self.clone();
        tasks.spawn_local(async move {
            let mut inner = JoinSet::new();
            inner.spawn_local(task);
            if let Some(Err(error)) = inner.join_next().await
                && error.is_panic()
            {
                let panic = TaskPanic { epoch: hub.epoch, text: error.to_string() };
                hub.mailbox.send(hub.name, Message::TaskPanicked(panic));
            }
        });
    }
}
