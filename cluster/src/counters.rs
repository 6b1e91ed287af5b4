//! What has crossed the links and what has not. Shared with the metrics page, so atomics.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicU16, AtomicU64, Ordering::Relaxed},
    },
};

use quorate_protocol::{Name, NodeId, Protocol};
use serde::Serialize;

use crate::faults::Loss;

/// Why an envelope did not get through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dropped {
    /// Too much waits for the link.
    Full,
    /// The link is down, and more came than is kept for it.
    Unlinked,
    /// It is longer than a frame may be.
    TooLong,
    /// It is for a node that is not in the list of peers.
    UnknownNode,
    /// It is for an actor that does not live here.
    UnknownActor,
    /// Its message could not be read.
    Unreadable,
    /// It claims to come from another node than it does.
    ForeignSender,
    /// Fault: the link is cut.
    Cut,
    /// Fault: the receiver is deaf.
    Deaf,
    /// Fault: drawn at random.
    Random,
    /// Fault: chance took an answer.
    ReplyLost,
    /// Fault: too many envelopes are being delayed.
    Delayed,
    /// The other node runs an older version, which has no such message.
    TooNew,
}

impl Dropped {
    /// All reasons, in the order of [`Counters`].
    pub const ALL: [Dropped; 13] = [
        Dropped::Full,
        Dropped::Unlinked,
        Dropped::TooLong,
        Dropped::UnknownNode,
        Dropped::UnknownActor,
        Dropped::Unreadable,
        Dropped::ForeignSender,
        Dropped::Cut,
        Dropped::Deaf,
        Dropped::Random,
        Dropped::ReplyLost,
        Dropped::Delayed,
        Dropped::TooNew,
    ];
}

impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Dropped::Full => "full",
            Dropped::Unlinked => "unlinked",
            Dropped::TooLong => "too_long",
            Dropped::UnknownNode => "unknown_node",
            Dropped::UnknownActor => "unknown_actor",
            Dropped::Unreadable => "unreadable",
            Dropped::ForeignSender => "foreign_sender",
            Dropped::Cut => "cut",
            Dropped::Deaf => "deaf",
            Dropped::Random => "chance",
            Dropped::ReplyLost => "reply_lost",
            Dropped::Delayed => "delayed",
            Dropped::TooNew => "too_new",
        })
    }
}

impl From<Loss> for Dropped {
    fn from(loss: Loss) -> Dropped {
        match loss {
            Loss::Cut => Dropped::Cut,
            Loss::Deaf => Dropped::Deaf,
            Loss::Dropped => Dropped::Random,
            Loss::ReplyLost => Dropped::ReplyLost,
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

    /// How many envelopes.
    pub fn envelopes(&self) -> u64 {
        self.envelopes.load(Relaxed)
    }

    /// How many bytes, headers included.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    fn view(&self, what: String) -> TallyView {
        TallyView { what, envelopes: self.envelopes(), bytes: self.bytes() }
    }
}

/// A [`Tally`] and what it counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TallyView {
    /// A kind of message, or the name of an actor.
    pub what: String,
    /// How many.
    #[serde(rename = "parcels")]
    pub envelopes: u64,
    /// Bytes, headers included.
    pub bytes: u64,
}

/// Counts of one peer.
#[derive(Debug)]
pub struct PeerCounters {
    sent: Mutex<BTreeMap<&'static str, Arc<Tally>>>,
    received: BTreeMap<Name, Tally>,
    dropped: [AtomicU64; Dropped::ALL.len()],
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

    /// The tally of what is sent of one kind. Takes a lock: the link keeps what it answers.
    pub(crate) fn sent_of(&self, kind: &'static str) -> Arc<Tally> {
        let mut sent = self.sent.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        sent.entry(kind).or_default().clone()
    }

    pub(crate) fn received(&self, by: &Name, bytes: usize) {
        if let Some(tally) = self.received.get(by) {
            tally.add(bytes);
        }
    }

    pub(crate) fn drop_one(&self, why: Dropped) {
        self.drop_many(why, 1);
    }

    pub(crate) fn drop_many(&self, why: Dropped, count: u64) {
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
        *self.is_linked.lock().unwrap_or_else(PoisonError::into_inner) = is_linked;
    }

    /// Whether it is linked in both directions; `None`: no link to it is wanted.
    pub fn is_linked(&self) -> Option<bool> {
        *self.is_linked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_protocol(&self, protocol: Option<Protocol>) {
        self.protocol.store(protocol.map_or(0, |protocol| protocol.0), Relaxed);
    }

    /// The protocol that is spoken on the outgoing link, while there is one.
    pub fn protocol(&self) -> Option<Protocol> {
        let number = self.protocol.load(Relaxed);
        (number > 0).then_some(Protocol(number))
    }

    /// Envelopes lost for a reason.
    pub fn dropped(&self, why: Dropped) -> u64 {
        self.dropped[why as usize].load(Relaxed)
    }

    /// Handshakes that this node refused.
    pub fn refusals(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Handshakes of this node that were refused there.
    pub fn refusals_by_it(&self) -> u64 {
        self.refused_by_it.load(Relaxed)
    }

    /// How often the outgoing link was made.
    pub fn connects(&self) -> u64 {
        self.connects.load(Relaxed)
    }

    /// How often it broke the rules.
    pub fn alarms(&self) -> u64 {
        self.alarms.load(Relaxed)
    }

    /// Bytes that wait for the link.
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Relaxed)
    }

    /// All envelopes sent.
    pub fn envelopes_sent(&self) -> u64 {
        let sent = self.sent.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        sent.values().map(|tally| tally.envelopes()).sum()
    }

    /// All envelopes received and taken.
    pub fn envelopes_received(&self) -> u64 {
        self.received.values().map(Tally::envelopes).sum()
    }

    fn view(&self, node: NodeId) -> PeerView {
        let sent = self.sent.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let received = self.received.iter().filter(|(_, tally)| tally.envelopes() > 0);
        let lost = Dropped::ALL.into_iter().map(|why| (why.to_string(), self.dropped(why)));
        PeerView {
            node,
            sent: sent.iter().map(|(kind, tally)| tally.view(kind.to_string())).collect(),
            received: received.map(|(name, tally)| tally.view(name.to_string())).collect(),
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

/// What can be seen of one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PeerView {
    /// The peer; node 0 gathers what cannot be laid to any.
    pub node: NodeId,
    /// Sent, per kind of message.
    pub sent: Vec<TallyView>,
    /// Received, per receiving actor: a kind is not known before the message is read.
    pub received: Vec<TallyView>,
    /// Lost, per reason; reasons that never occurred are left out.
    pub dropped: BTreeMap<String, u64>,
    /// How often the outgoing link was made: reconnects and one.
    pub connects: u64,
    /// Handshakes that this node refused.
    pub refusals: u64,
    /// Handshakes of this node that were refused there.
    pub refusals_by_it: u64,
    /// How often it broke the rules.
    pub alarms: u64,
    /// Bytes that wait for the link.
    pub queued_bytes: u64,
    /// Whether it is linked in both directions; `None` of a removed node, of this one, and of node 0.
    pub is_linked: Option<bool>,
}

/// Counts of all peers.
#[derive(Debug)]
pub struct Counters {
    peers: RwLock<BTreeMap<NodeId, Arc<PeerCounters>>>,
    /// The counts of all nodes that are no peers.
    nobody: Arc<PeerCounters>,
    inboxes: Vec<Name>,
}

/// Stands for any node that is no peer.
pub const NOBODY: NodeId = NodeId(0);

impl Counters {
    pub(crate) fn new(peers: impl Iterator<Item = NodeId>, inboxes: &[Name]) -> Self {
        let nobody = Arc::new(PeerCounters::new(inboxes));
        let counters = Counters { peers: RwLock::default(), nobody, inboxes: inboxes.to_vec() };
        peers.for_each(|peer| counters.add(peer));
        counters
    }

    /// Counts for one more peer, if it is new.
    pub(crate) fn add(&self, peer: NodeId) {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.entry(peer).or_insert_with(|| Arc::new(PeerCounters::new(&self.inboxes)));
    }

    /// The counts of a peer, or those of [`NOBODY`] for any other node.
    pub fn of(&self, node: NodeId) -> Arc<PeerCounters> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.get(&node).unwrap_or(&self.nobody).clone()
    }

    /// Everything, in the order of the nodes.
    pub fn view(&self) -> Vec<PeerView> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let nobody = std::iter::once((&NOBODY, &self.nobody));
        nobody.chain(&*peers).map(|(node, counters)| counters.view(*node)).collect()
    }
}
