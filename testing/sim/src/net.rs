//! The simulated network. It connects machines, whatever the generations of their members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use quorate_protocol::{GroupId, Name, NodeId, Protocol};
use quorate_runtime::{Class, Envelope, HybridClock, Inbox, Node, Rng, Transport};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::{checkers::Violation, trace::Trace};

/// The probability that a request to an unreliable server is lost, per thousand.
const REQUEST_LOSS: u64 = 100;
/// The probability that an unreliable server's reply is lost: 20 % of the remaining 90 %.
const ANSWER_LOSS: u64 = 200;

/// The loss rate per thousand, for both requests and answers, on the Raft labs' unreliable network.
const LOSS: u64 = 100;
/// The maximum extra delay of a request on that network.
const REQUEST_DELAY_MAX: Duration = Duration::from_millis(26);
/// With long reordering, the number of answers per thousand that are held back.
const HELD: u64 = 667;
/// The minimum delay of a held answer.
const HELD_AT_LEAST: Duration = Duration::from_millis(200);
/// The maximum extra delay of a held answer. Each delay is drawn below a random bound, which is at
/// most this value.
const HELD_BOUND_MAX_MS: u64 = 2000;

/// Sets of nodes that can reach each other. A server in no set is isolated.
pub type Partition = Vec<Vec<NodeId>>;

struct InFlight {
    /// The sender's hybrid clock, which a real link carries too.
    stamp_ms: u64,
    envelope: Envelope,
}

/// A hook that may change an envelope before it is sent.
type Tamper = Box<dyn FnMut(&mut Envelope) + Send>;

struct State {
    rng: Rng,
    inboxes: BTreeMap<Name, Arc<dyn Inbox>>,
    servers: BTreeSet<NodeId>,
    /// Ordered by the time of delivery, and then by `seq`.
    in_flight: BTreeMap<(Instant, u64), InFlight>,
    seq: u64,
    delay: (Duration, Duration),
    unreliable: BTreeSet<NodeId>,
    deaf: BTreeSet<NodeId>,
    /// The newest protocol of each server that supports more than the oldest one.
    protocols: BTreeMap<NodeId, Protocol>,
    /// The unreliable network of the Raft labs, and its long reordering.
    is_lossy: bool,
    is_reordering: bool,
    partition: Option<Partition>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Links whose handshake fails. `heal` does not restore them.
    refused: BTreeSet<(NodeId, NodeId)>,
    /// The extra latency of each directed link.
    slow: BTreeMap<(NodeId, NodeId), Duration>,
    /// The bandwidth of a link, and the time until which each link is busy.
    bytes_per_ms: Option<u64>,
    busy: BTreeMap<(NodeId, NodeId), Instant>,
    /// The maximum size of an envelope.
    envelope_bytes_max: usize,
    /// The loss rate per thousand envelopes, on all links.
    loss_permille: u64,
    disconnected: BTreeSet<NodeId>,
    duplicate_permille: u64,
    /// The number of requests from other servers delivered to each server.
    received: BTreeMap<NodeId, u64>,
    sent: u64,
    /// The total bytes of sent requests and delivered answers.
    bytes: u64,
    by_kind: BTreeMap<&'static str, u64>,
    tamper: Option<Tamper>,
    clocks: BTreeMap<NodeId, Arc<HybridClock>>,
    /// The running servers, whose wall clocks the links compare.
    running: BTreeMap<NodeId, Node>,
}

/// The network of one world. Cheap to clone.
#[derive(Clone)]
pub struct Net {
    state: Arc<Mutex<State>>,
    wake: Arc<Notify>,
    trace: Arc<Trace>,
}

impl Net {
    pub(crate) fn new(seed: u64, trace: Arc<Trace>) -> Self {
        let state = State {
            rng: Rng::new(seed ^ 0x006e_6574),
            inboxes: BTreeMap::new(),
            servers: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            seq: 0,
            delay: (Duration::ZERO, Duration::from_millis(1)),
            unreliable: BTreeSet::new(),
            deaf: BTreeSet::new(),
            protocols: BTreeMap::new(),
            is_lossy: false,
            is_reordering: false,
            partition: None,
            cut: BTreeSet::new(),
            refused: BTreeSet::new(),
            slow: BTreeMap::new(),
            bytes_per_ms: None,
            busy: BTreeMap::new(),
            envelope_bytes_max: usize::MAX,
            loss_permille: 0,
            disconnected: BTreeSet::new(),
            duplicate_permille: 0,
            received: BTreeMap::new(),
            sent: 0,
            bytes: 0,
            by_kind: BTreeMap::new(),
            tamper: None,
            clocks: BTreeMap::new(),
            running: BTreeMap::new(),
        };
        Net { state: Arc::new(Mutex::new(state)), wake: Arc::new(Notify::new()), trace }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Delivers envelopes until the simulation ends.
    pub(crate) async fn run(self) {
        loop {
            let next = self.state().earliest();
            match next {
                None => self.wake.notified().await,
                // An envelope with an earlier delivery time ends the wait.
                Some(at) => drop(timeout_at(at, self.wake.notified()).await),
            }
            while let Some((inbox, envelope)) = self.next_due() {
                if let Err(error) = inbox.deliver(envelope.from, &envelope.body) {
                    panic!("{} → {} {}: {error}", envelope.from, envelope.to, envelope.kind);
                }
            }
        }
    }

    fn next_due(&self) -> Option<(Arc<dyn Inbox>, Envelope)> {
        let mut state = self.state();
        let now = Instant::now();
        while state.earliest().is_some_and(|at| at <= now) {
            let (_, InFlight { envelope, stamp_ms }) = state.in_flight.pop_first()?;
            state.clocks.get(&envelope.to.node.machine()).inspect(|clock| clock.observe(stamp_ms));
            if let [Some(from), Some(to)] =
                [envelope.from, envelope.to].map(|name| state.running.get(&name.node.machine()))
                && from.id() != to.id()
            {
                to.read_clock_of(from.id(), from.clock_reading().0, to.uptime().as_millis() as u64);
            }
            if let Some(inbox) = state.inboxes.get(&envelope.to).cloned() {
                let server = |name: Name| state.servers.contains(&name.node.machine());
                if envelope.class == Class::Request && server(envelope.from) && server(envelope.to)
                {
                    *state.received.entry(envelope.to.node.machine()).or_default() += 1;
                }
                if envelope.class == Class::Answer {
                    state.bytes += envelope.body.len() as u64;
                }
                return Some((inbox, envelope));
            }
        }
        None
    }

    pub(crate) fn plug_in(&self, server: Option<NodeId>, inboxes: BTreeMap<Name, Arc<dyn Inbox>>) {
        let mut state = self.state();
        state.servers.extend(server);
        state.inboxes.extend(inboxes);
    }

    /// Whether two servers can keep a connection.
    pub(crate) fn links(&self, one: NodeId, other: NodeId) -> bool {
        let state = self.state();
        !state.is_cut(one, other) && !state.is_cut(other, one)
    }

    /// Waits as long as a message between a client and a gateway takes. Returns `None` if it is lost.
    pub(crate) async fn cross(&self, from: NodeId, to: NodeId, class: Class) -> Option<()> {
        let (at_least, at_most) = self.state().delay;
        let delay = self.state().rng.within(at_least, at_most);
        tokio::time::sleep(delay).await;
        let mut state = self.state();
        (!state.is_cut(from, to) && !state.drops(from, to, class)).then_some(())
    }

    /// Carries this clock with a node's messages.
    pub(crate) fn carry(&self, node: NodeId, clock: Arc<HybridClock>) {
        self.state().clocks.insert(node, clock);
    }

    /// Lets a server read the wall clock of each other one that sends it a message.
    pub(crate) fn compare_clocks(&self, server: &Node) {
        self.state().running.insert(server.id(), server.clone());
    }

    pub(crate) fn unplug(&self, node: NodeId) {
        self.state().running.remove(&node);
        self.state().inboxes.retain(|name, _| name.node.machine() != node);
    }

    /// Disconnects the actors of one replica.
    pub(crate) fn unplug_group(&self, node: NodeId, group: GroupId) {
        self.state().inboxes.retain(|name, _| (name.node.machine(), name.group) != (node, group));
    }

    /// The labs' unreliable servers: requests to them and their answers are lost now and then.
    pub fn set_unreliable(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.state().unreliable = nodes.into_iter().collect();
    }

    /// Sets the newest protocol that a server supports. It receives no newer messages.
    pub(crate) fn set_protocol(&self, node: NodeId, protocol: Protocol) {
        self.state().protocols.insert(node, protocol);
    }

    /// Sets the labs' deaf servers, which receive only answers.
    pub fn set_deaf(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.state().deaf = nodes.into_iter().collect();
    }

    /// The unreliable network of the Raft labs: a request takes 0 to 26 ms longer, one in ten
    /// requests is lost, and one in ten answers.
    pub fn set_lossy(&self, is_lossy: bool) {
        self.state().is_lossy = is_lossy;
    }

    /// Whether the network is in the Raft labs' unreliable mode.
    pub fn is_lossy(&self) -> bool {
        self.state().is_lossy
    }

    /// Long reordering: two of three answers are held back by 200 to 2199 ms.
    pub fn set_reordering(&self, is_reordering: bool) {
        self.state().is_reordering = is_reordering;
    }

    /// Cuts a server off from all other servers. Clients can still reach it.
    pub fn disconnect(&self, node: NodeId) {
        self.trace.note(format_args!("disconnect {node}"));
        self.state().disconnected.insert(node);
    }

    /// Undoes `disconnect`.
    pub fn connect(&self, node: NodeId) {
        self.trace.note(format_args!("connect {node}"));
        self.state().disconnected.remove(&node);
    }

    /// Partitions the servers. Envelopes in flight still arrive, and clients can reach all servers.
    pub fn partition(&self, partition: Partition) {
        self.trace.note(format_args!("partition {partition:?}"));
        self.state().partition = Some(partition);
    }

    /// Removes all partitions, cuts and disconnections.
    pub fn heal(&self) {
        self.trace.note(format_args!("heal"));
        let mut state = self.state();
        state.partition = None;
        state.cut.clear();
        state.disconnected.clear();
    }

    /// Cuts the link from `from` to `to`. The reverse direction is unaffected.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.state().cut.insert((from, to));
    }

    /// Replaces the set of cut links. Each pair is (sender, receiver).
    pub fn set_cuts(&self, cuts: BTreeSet<(NodeId, NodeId)>) {
        self.state().cut = cuts;
    }

    /// Replaces the set of links whose handshake fails.
    pub(crate) fn set_refused(&self, links: BTreeSet<(NodeId, NodeId)>) {
        let mut state = self.state();
        // Envelopes in flight are lost with their connection.
        state.in_flight.retain(|_, InFlight { envelope, .. }| {
            !links.contains(&(envelope.from.node.machine(), envelope.to.node.machine()))
        });
        state.refused = links;
    }

    /// Sets the extra latency of each (sender, receiver) link. All other links have none.
    pub fn set_slow(&self, slow: BTreeMap<(NodeId, NodeId), Duration>) {
        self.state().slow = slow;
    }

    /// Sets the bandwidth of each link, which then carries one envelope at a time. `None` means
    /// unlimited.
    pub fn set_bandwidth(&self, bytes_per_ms: Option<u64>) {
        self.state().bytes_per_ms = bytes_per_ms;
    }

    /// Sets the maximum envelope size. A longer envelope is a violation.
    pub fn set_envelope_bytes_max(&self, bytes: usize) {
        self.state().envelope_bytes_max = bytes;
    }

    /// Sets the loss rate per thousand envelopes, on all links.
    pub fn set_loss(&self, permille: u64) {
        self.state().loss_permille = permille;
    }

    /// Sets the range of the network latency.
    pub fn set_delay(&self, at_least: Duration, at_most: Duration) {
        self.state().delay = (at_least, at_most);
    }

    /// Sets the duplication rate per thousand envelopes.
    pub fn set_duplicates(&self, permille: u64) {
        self.state().duplicate_permille = permille;
    }

    /// Installs a hook that can inspect or change every envelope before it is sent. The result must
    /// still be a valid message, since corrupt bytes never pass a real link's checksums.
    pub fn set_tamper(&self, tamper: impl FnMut(&mut Envelope) + Send + 'static) {
        self.state().tamper = Some(Box::new(tamper));
    }

    /// The total number of requests delivered between servers.
    pub fn received(&self) -> u64 {
        self.state().received.values().sum()
    }

    /// The number of requests that `node` has received from other servers.
    pub fn received_by(&self, node: NodeId) -> u64 {
        self.state().received.get(&node).copied().unwrap_or_default()
    }

    /// The total bytes of sent requests and delivered answers.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// The number of envelopes sent, delivered or not.
    pub fn sent(&self) -> u64 {
        self.state().sent
    }

    /// Envelopes sent so far, by kind.
    pub fn sent_by_kind(&self) -> BTreeMap<&'static str, u64> {
        self.state().by_kind.clone()
    }
}

impl State {
    fn earliest(&self) -> Option<Instant> {
        self.in_flight.keys().next().map(|(at, _)| *at)
    }

    fn lost(&mut self, envelope: &Envelope) -> bool {
        let (from, to) = (envelope.from.node.machine(), envelope.to.node.machine());
        let spoken = self.protocols.get(&to).copied().unwrap_or(Protocol::OLDEST);
        if self.servers.contains(&to) && envelope.protocol > spoken {
            return true;
        }
        self.is_cut(from, to) || self.drops(from, to, envelope.class)
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        let between_servers = self.servers.contains(&from) && self.servers.contains(&to);
        let is_away = |node| self.disconnected.contains(node);
        let parts =
            |sets: &Partition| !sets.iter().any(|set| set.contains(&from) && set.contains(&to));
        self.cut.contains(&(from, to))
            || self.refused.contains(&(from, to))
            || between_servers
                && (is_away(&from) || is_away(&to) || self.partition.as_ref().is_some_and(parts))
    }

    /// Draws whether a link that is not cut loses a message.
    fn drops(&mut self, from: NodeId, to: NodeId, class: Class) -> bool {
        if self.is_lossy && self.rng.permille(LOSS) {
            return true;
        }
        if self.loss_permille > 0 && self.rng.permille(self.loss_permille) {
            return true;
        }
        match class {
            Class::Request => {
                self.deaf.contains(&to)
                    || (self.unreliable.contains(&to) && self.rng.permille(REQUEST_LOSS))
            }
            Class::Answer => self.unreliable.contains(&from) && self.rng.permille(ANSWER_LOSS),
        }
    }
}

impl State {
    /// Draws the latency of an envelope.
    fn delay(&mut self, envelope: &Envelope) -> Duration {
        let (at_least, at_most) = self.delay;
        let mut delay = self.rng.within(at_least, at_most);
        let class = envelope.class;
        if let Some(longer) =
            self.slow.get(&(envelope.from.node.machine(), envelope.to.node.machine()))
        {
            delay += *longer;
        }
        if self.is_lossy && class == Class::Request {
            delay += self.rng.within(Duration::ZERO, REQUEST_DELAY_MAX);
        }
        if self.is_reordering && class == Class::Answer && self.rng.permille(HELD) {
            let bound = self.rng.below(HELD_BOUND_MAX_MS) + 1;
            delay += HELD_AT_LEAST + Duration::from_millis(self.rng.below(bound));
        }
        self.transfer(envelope, delay)
    }

    /// The latency with limited bandwidth. A link carries envelopes one at a time and in order,
    /// except for urgent ones.
    fn transfer(&mut self, envelope: &Envelope, delay: Duration) -> Duration {
        let link = (envelope.from.node.machine(), envelope.to.node.machine());
        let Some(bytes_per_ms) = self.bytes_per_ms.filter(|_| link.0 != link.1) else {
            return delay;
        };
        let now = Instant::now();
        let takes = Duration::from_micros(envelope.body.len() as u64 * 1000 / bytes_per_ms.max(1));
        if envelope.urgent {
            return delay + takes;
        }
        let busy = self.busy.entry(link).or_insert(now);
        *busy = (*busy).max(now + delay) + takes;
        *busy - now
    }
}

impl Transport for Net {
    fn send(&self, mut envelope: Envelope) {
        let mut state = self.state();
        state.sent += 1;
        if envelope.body.len() > state.envelope_bytes_max {
            let Envelope { from, to, kind, .. } = &envelope;
            let (bytes, most) = (envelope.body.len(), state.envelope_bytes_max);
            let text = format!("{from} sends {to} a {kind} of {bytes} bytes: at most {most}");
            self.trace.accuse(Violation::new("messages-are-bounded", text));
        }
        if let Some(tamper) = &mut state.tamper {
            tamper(&mut envelope);
        }
        *state.by_kind.entry(envelope.kind).or_default() += 1;
        if envelope.class == Class::Request {
            state.bytes += envelope.body.len() as u64;
        }
        if state.lost(&envelope) {
            return;
        }
        let duplicates = state.duplicate_permille;
        let copies = if duplicates > 0 && state.rng.permille(duplicates) { 2 } else { 1 };
        let earliest = state.earliest();
        let stamp_ms =
            state.clocks.get(&envelope.from.node.machine()).map_or(0, |clock| clock.latest_ms());
        let mut wake = earliest.is_none();
        for _ in 0..copies {
            let at = Instant::now() + state.delay(&envelope);
            state.seq += 1;
            let seq = state.seq;
            wake |= earliest.is_some_and(|earliest| at < earliest);
            state.in_flight.insert((at, seq), InFlight { stamp_ms, envelope: envelope.clone() });
        }
        drop(state);
        if wake {
            self.wake.notify_one();
        }
    }
}
