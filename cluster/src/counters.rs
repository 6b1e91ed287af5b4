//! Counters of link traffic and drops. They are atomic because the metrics page shares them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicU16, AtomicU64, Ordering::Relaxed},
    },
};

use derive_more::Display;
use quorate_protocol::{Name, NodeId, Protocol};
use quorate_runtime::lock;
use serde::Serialize;

use crate::faults::Loss;

/// The reason why an envelope was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum DropReason {
    /// The link's queue is full.
    #[display("full")]
    Full,
    /// The link is down and its backlog is full.
    #[display("unlinked")]
    Unlinked,
    /// The envelope exceeds the maximum frame size.
    #[display("too_long")]
    TooLong,
    /// The destination node is not a peer.
    #[display("unknown_node")]
    UnknownNode,
    /// The destination actor does not exist on this node.
    #[display("unknown_actor")]
    UnknownActor,
    /// The message could not be decoded.
    #[display("unreadable")]
    Unreadable,
    /// The sender's name does not belong to the sending node.
    #[display("foreign_sender")]
    ForeignSender,
    /// Fault: the link is cut.
    #[display("cut")]
    Cut,
    /// Fault: the receiver is deaf.
    #[display("deaf")]
    Deaf,
    /// Fault: the envelope was dropped at random.
    #[display("chance")]
    Random,
    /// Fault: a reply was dropped at random.
    #[display("reply_lost")]
    ReplyLost,
    /// Fault: too many envelopes are being delayed.
    #[display("delayed")]
    Delayed,
    /// The other node runs an older version, which has no such message.
    #[display("too_new")]
    TooNew,
}

impl DropReason {
    /// All reasons, in the order of [`Counters`].
    pub const ALL: [DropReason; 13] = [
        DropReason::Full,
        DropReason::Unlinked,
        DropReason::TooLong,
        DropReason::UnknownNode,
        DropReason::UnknownActor,
        DropReason::Unreadable,
        DropReason::ForeignSender,
        DropReason::Cut,
        DropReason::Deaf,
        DropReason::Random,
        DropReason::ReplyLost,
        DropReason::Delayed,
        DropReason::TooNew,
    ];
}

impl From<Loss> for DropReason {
    fn from(loss: Loss) -> DropReason {
        match loss {
            Loss::Cut => DropReason::Cut,
            Loss::Deaf => DropReason::Deaf,
            Loss::DropReason => DropReason::Random,
            Loss::ReplyLost => DropReason::ReplyLost,
        }
    }
}

/// Envelopes and their bytes on the wire.
#[derive(Debug, Default)]
pub struct Tally {
    envelopes: AtomicU64,
    bytes: AtomicU64,
}

impl Tally {
    pub(crate) fn add(&self, bytes: usize) {
        self.envelopes.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns the number of envelopes.
    pub fn envelopes(&self) -> u64 {
        self.envelopes.load(Relaxed)
    }

    /// Returns the number of bytes, including headers.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    fn view(&self, what: String) -> TallyView {
        TallyView { what, envelopes: self.envelopes(), bytes: self.bytes() }
    }
}

/// A labelled snapshot of a [`Tally`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TallyView {
    /// A kind of message, or the name of an actor.
    pub what: String,
    /// Number of envelopes.
    #[serde(rename = "parcels")]
    pub envelopes: u64,
    /// Bytes, headers included.
    pub bytes: u64,
}

/// The counters of one peer.
#[derive(Debug)]
pub struct PeerCounters {
    sent: Mutex<BTreeMap<&'static str, Arc<Tally>>>,
    received: BTreeMap<Name, Tally>,
    dropped: [AtomicU64; DropReason::ALL.len()],
    connects: AtomicU64,
    refused: AtomicU64,
    refused_by_it: AtomicU64,
    alarms: AtomicU64,
    queued_bytes: AtomicU64,
    is_linked: Mutex<Option<bool>>,
    /// The protocol of the outgoing link; 0 while there is none.
    protocol: AtomicU16,
}

fn bump(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

impl PeerCounters {
    fn new(inboxes: &[Name]) -> Self {
        PeerCounters {
            sent: Mutex::default(),
            received: inboxes.iter().map(|name| (*name, Tally::default())).collect(),
            dropped: std::array::from_fn(|_| AtomicU64::new(0)),
            connects: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            refused_by_it: AtomicU64::new(0),
            alarms: AtomicU64::new(0),
            queued_bytes: AtomicU64::new(0),
            is_linked: Mutex::default(),
            protocol: AtomicU16::new(0),
        }
    }

    /// Returns the send counter for a message kind. This takes a lock, so the link caches the
    /// result.
    pub(crate) fn sent_of(&self, kind: &'static str) -> Arc<Tally> {
        let mut sent = lock(&self.sent);
        sent.entry(kind).or_default().clone()
    }

    pub(crate) fn received(&self, by: &Name, bytes: usize) {
        if let Some(tally) = self.received.get(by) {
            tally.add(bytes);
        }
    }

    pub(crate) fn drop_one(&self, why: DropReason) {
        self.drop_many(why, 1);
    }

    pub(crate) fn drop_many(&self, why: DropReason, count: u64) {
        self.dropped[why as usize].fetch_add(count, Relaxed);
    }

    pub(crate) fn connected(&self) {
        bump(&self.connects);
    }

    pub(crate) fn refused(&self) {
        bump(&self.refused);
    }

    pub(crate) fn refused_by_it(&self) {
        bump(&self.refused_by_it);
    }

    pub(crate) fn alarm(&self) {
        bump(&self.alarms);
    }

    pub(crate) fn set_queued_bytes(&self, bytes: usize) {
        self.queued_bytes.store(bytes as u64, Relaxed);
    }

    pub(crate) fn set_linked(&self, is_linked: Option<bool>) {
        *lock(&self.is_linked) = is_linked;
    }

    /// Returns whether the peer is connected in both directions, or `None` if no link is wanted.
    pub fn is_linked(&self) -> Option<bool> {
        *lock(&self.is_linked)
    }

    pub(crate) fn set_protocol(&self, protocol: Option<Protocol>) {
        self.protocol.store(protocol.map_or(0, |protocol| protocol.0), Relaxed);
    }

    /// Returns the protocol of the outgoing link, if it is connected.
    pub fn protocol(&self) -> Option<Protocol> {
        let number = self.protocol.load(Relaxed);
        (number > 0).then_some(Protocol(number))
    }

    /// Returns the number of envelopes dropped for the given reason.
    pub fn dropped(&self, why: DropReason) -> u64 {
        self.dropped[why as usize].load(Relaxed)
    }

    /// Handshakes that this node refused.
    pub fn refusals(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Handshakes that the peer refused.
    pub fn refusals_by_it(&self) -> u64 {
        self.refused_by_it.load(Relaxed)
    }

    /// Returns how often the outgoing link was established.
    pub fn connects(&self) -> u64 {
        self.connects.load(Relaxed)
    }

    /// Returns the number of protocol violations by the peer.
    pub fn alarms(&self) -> u64 {
        self.alarms.load(Relaxed)
    }

    /// Returns the number of bytes queued for the link.
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Relaxed)
    }

    /// Returns the total number of envelopes sent.
    pub fn envelopes_sent(&self) -> u64 {
        let sent = lock(&self.sent);
        sent.values().map(|tally| tally.envelopes()).sum()
    }

    /// Returns the total number of envelopes received and accepted.
    pub fn envelopes_received(&self) -> u64 {
        self.received.values().map(Tally::envelopes).sum()
    }

    fn view(&self, node: NodeId) -> PeerView {
        let sent = lock(&self.sent);
        let received = self.received.iter().filter(|(_, tally)| tally.envelopes() > 0);
        let lost = DropReason::ALL.into_iter().map(|why| (why.to_string(), self.dropped(why)));
        PeerView {
            node,
            sent: sent.iter().map(|(kind, tally)| tally.view(kind.to_string())).collect(),
            received: received.map(|(name, tally)| tally.view(name.label())).collect(),
            dropped: lost.filter(|(_, count)| *count > 0).collect(),
            connects: self.connects(),
            refusals: self.refusals(),
            refusals_by_it: self.refusals_by_it(),
            alarms: self.alarms(),
            queued_bytes: self.queued_bytes(),
            is_linked: self.is_linked(),
        }
    }
}

/// A snapshot of one peer's counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PeerView {
    /// The peer. Node 0 collects counts that cannot be attributed to a peer.
    pub node: NodeId,
    /// Sent envelopes, by message kind.
    pub sent: Vec<TallyView>,
    /// Received envelopes, by receiving actor. The kind is unknown until a message is decoded.
    pub received: Vec<TallyView>,
    /// Dropped envelopes, by reason. Zero counts are omitted.
    pub dropped: BTreeMap<String, u64>,
    /// How often the outgoing link was established, including the first time.
    pub connects: u64,
    /// Handshakes that this node refused.
    pub refusals: u64,
    /// Handshakes that the peer refused.
    pub refusals_by_it: u64,
    /// Number of protocol violations by the peer.
    pub alarms: u64,
    /// Bytes queued for the link.
    pub queued_bytes: u64,
    /// Whether the peer is connected in both directions. `None` for a removed node, this node and
    /// node 0.
    pub is_linked: Option<bool>,
}

/// The counters of all peers.
#[derive(Debug)]
pub struct Counters {
    peers: RwLock<BTreeMap<NodeId, Arc<PeerCounters>>>,
    /// Shared counters for all nodes that are not peers.
    non_peers: Arc<PeerCounters>,
    inboxes: Vec<Name>,
}

/// The placeholder id for any node that is not a peer.
pub const NOBODY: NodeId = NodeId(0);

impl Counters {
    pub(crate) fn new(peers: impl Iterator<Item = NodeId>, inboxes: &[Name]) -> Self {
        let non_peers = Arc::new(PeerCounters::new(inboxes));
        let counters = Counters { peers: RwLock::default(), non_peers, inboxes: inboxes.to_vec() };
        peers.for_each(|peer| counters.add(peer));
        counters
    }

    /// Adds counters for a peer, unless they exist.
    pub(crate) fn add(&self, peer: NodeId) {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.entry(peer).or_insert_with(|| Arc::new(PeerCounters::new(&self.inboxes)));
    }

    /// Returns a peer's counters, or the counters of [`NOBODY`] for any other node.
    pub fn of(&self, node: NodeId) -> Arc<PeerCounters> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.get(&node).unwrap_or(&self.non_peers).clone()
    }

    /// Returns a snapshot of all counters, ordered by node.
    pub fn view(&self) -> Vec<PeerView> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let non_peers = std::iter::once((&NOBODY, &self.non_peers));
        non_peers.chain(&*peers).map(|(node, counters)| counters.view(*node)).collect()
    }
}
