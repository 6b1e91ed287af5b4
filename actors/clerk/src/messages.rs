//! The messages that a clerk receives and sends. Plain data.

use std::{borrow::Cow, sync::Arc};

use derive_more::{Display, From};
use quorate_kvserver::{Message as ToServer, Op, Reply, Served};
use quorate_protocol::{GroupId, NodeId, families::Families};
use quorate_protocol::{abridged, spaced};

use quorate_shardmaster::{Command, Configuration, Message as ToMaster, Notice};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

/// A message to a clerk. `U` is the address of a user, and `A` that of an administrator. The core
/// only stores and compares addresses.
#[derive(Clone, Debug, From, Display)]
pub enum Inbound<U, A> {
    /// From a user: execute each of these shardmaster commands once.
    #[display("Administer {}", calls.len())]
    Administer {
        /// Each with a token that comes back with its outcome.
        calls: Vec<(u64, Command)>,
        /// Where the outcomes go.
        reply: A,
    },
    /// From a kvserver.
    #[from]
    #[display("Served{}", abridged(_0.answers.iter().map(|(serial, _)| serial)))]
    Served(Served),
    /// From a shardmaster.
    #[from]
    Notice(Notice),
    /// From the node: its shardmaster has restarted and lost its waiters.
    MasterStarted,
    /// From a user that redirects clients: it needs each new configuration, also for shards that it does not use.
    Follow,
    /// From the node: it is stopping, so answer all waiters.
    Stop,
    /// From the node: the nodes of an unsharded store's group, of a group that has left, or of the
    /// shardmaster as group 0.
    #[display("Nodes {_0}{}", spaced(_1))]
    Nodes(GroupId, Vec<NodeId>),
    /// From a user: a long-polling read. A replica holds it for a while, until it finds data.
    #[display("Wait {}", op.kind())]
    Wait {
        /// The token that is returned with the outcome.
        token: u64,
        /// The read.
        op: Op,
        /// Where the outcome goes.
        reply: U,
    },
    /// From the node: whether another node can be reached.
    #[display("Peer {_0} up={_1}")]
    Peer(NodeId, bool),
    /// From a node: it is busy, so its answers may be late.
    Busy,
    /// From the node: the store's families.
    #[display("Families {}", _0.epoch())]
    Families(Arc<Families>),
    /// From a user that serves many clients: execute these operations. Order is kept only within a
    /// stream, so an operation that waits for its key does not delay other streams.
    #[display("Submit{}", abridged(ops.iter().map(|(.., op)| op.kind())))]
    Submit {
        /// Each with its token and its stream.
        ops: Vec<(u64, Order, Op)>,
        /// Where the outcomes go.
        reply: U,
    },
}

/// Identifies a sequence of operations that take effect in order, such as those of one connection.
/// [`Inbound::Submit`] uses stream 0, which orders only the writes of each shard.
pub type Stream = u64;

/// How an operation is related to the others of its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// It takes effect after the earlier operations of this stream.
    pub stream: Stream,
    /// Whether it may share a transaction or a batch with others.
    pub may_bundle: bool,
}

impl Order {
    /// For an operation that waits for no other.
    pub const NONE: Order = Order::of(crate::UNORDERED);

    /// For an operation that runs by itself, in its stream.
    pub const fn of(stream: Stream) -> Order {
        Order { stream, may_bundle: false }
    }

    /// For one that may run together with others.
    pub const fn bundled(stream: Stream) -> Order {
        Order { stream, may_bundle: true }
    }
}

/// Outcomes, each with the token of its operation.
pub type Outcomes = Vec<(u64, Outcome)>;

/// Outcomes of shardmaster commands, each with the token of its call.
pub type CallOutcomes = Vec<(u64, Outcome<quorate_shardmaster::Reply>)>;

/// A message from a clerk, with its destination.
#[derive(Debug)]
pub enum Outbound<U, A> {
    /// To the kvserver of a group on a node.
    Server(GroupId, NodeId, ToServer),
    /// To the shardmaster on a node.
    Master(NodeId, ToMaster),
    /// To a user.
    Outcomes(U, Outcomes),
    /// To an administrator.
    CallOutcomes(A, CallOutcomes),
    /// To the node: a new configuration.
    Configuration(Arc<Configuration>),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R = Reply> {
    /// The operation was applied exactly once, with this reply. The reply may be an error: see
    /// [`quorate_kvserver::KvError`].
    Done(R),
    /// ErrMaybe (6.5840 2026, Lab 2): a retried versioned Put either took effect or found another
    /// version. The servers keep no reply that could tell which. A first attempt never ends this
    /// way.
    Maybe,
    /// The operation was not executed and never will be. It is safe to retry.
    Refused(Refusal),
    /// The operation may have been executed, or still may be. A read never has this outcome: an
    /// unanswered read is [`Outcome::Refused`].
    Unknown,
}

/// Why an operation was certainly not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum Refusal {
    /// Too many operations are under way at this node.
    #[display("too many operations under way")]
    Busy,
    /// No majority could be reached.
    #[display("no majority of replicas could be reached")]
    NoQuorum,
    /// The node is stopping, or has not recovered yet.
    #[display("the node is not ready")]
    NotReady,
    /// The shard is on its way between two groups.
    #[display("the shard is on its way to another group")]
    Moving,
    /// The disks of a majority of the key's nodes are full.
    #[display("the disks of a majority of nodes are full, so they take reads only")]
    DiskFull,
    /// A key or a value is longer than the bounds allow.
    #[display("a key or value is too long")]
    TooLong,
    /// The clerk has no session, so the operation could execute twice.
    #[display(
        "a client without a session may only read, and put at a version; use one with a session"
    )]
    NeedsSession,
    /// Other operations held its keys for too long, or a group with one of them did not answer.
    #[display("a key is held by other commands, or its group does not answer")]
    KeysUnavailable,
}

/// What crosses links. [`Inbound::Busy`] has no answers, and the client 0.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Inbound")]
enum Encoded<'a> {
    Served(Cow<'a, Served>),
    Notice(Cow<'a, Notice>),
}

impl<U, A> Serialize for Inbound<U, A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let encoded = match self {
            Inbound::Served(served) => Encoded::Served(Cow::Borrowed(served)),
            Inbound::Busy => Encoded::Served(Cow::Owned(Served { client_id: 0, answers: vec![] })),
            Inbound::Notice(notice) => Encoded::Notice(Cow::Borrowed(notice)),
            _ => return Err(ser::Error::custom("this message stays on its node")),
        };
        encoded.serialize(serializer)
    }
}

impl<'de, U, A> Deserialize<'de> for Inbound<U, A> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Encoded::deserialize(deserializer)? {
            Encoded::Served(it) if it.client_id == 0 && it.answers.is_empty() => Inbound::Busy,
            Encoded::Served(served) => Inbound::Served(served.into_owned()),
            Encoded::Notice(notice) => Inbound::Notice(notice.into_owned()),
        })
    }
}
