//! Compatibility between versions: the protocol of a link, and the feature level of a log.
//!
//! Nodes of adjacent versions can form one cluster, which allows rolling upgrades. A link uses the
//! newest protocol that both ends support. Each group separately agrees on the commands that its
//! log may hold: see [`FeatureLevel`].

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The version of the protocol between nodes.
///
/// | protocol | first spoken by | new in it |
/// |--:|---|---|
/// | 6 | 01e41cb | |
/// | 7 | 99b384f | `AskSupport` and `Supports` between membership actors; proposals with a time; operations of feature level 1 |
/// | 8 | 0a50b4f | `Ask` and `Told` between monitors |
/// | 9 | `5fba000` | `Published` between gateways |
/// | 10 | 121db9b | `UsersChanged` and `UsersKnown` between gateways |
/// | 11 | d5019e8 | histories in handshakes; the frames `Commits` and `Outdated` |
/// | 12 | 33573d9 | `Loans` between kvservers; the operation `Fetch`, and the errors of loans |
/// | 13 | 44caa65 | `Report` between placement actors; `Listening` and `Relayed` between gateways; the plan; copies of served shards |
/// | 14 | d58e55a | `Query` and `Reply` between debug endpoints |
/// | 15 | dc7f360 | the operations of feature level 5; memory in the placement's reports; `Leading` and `Relaying` between gateways |
/// | 16 | d25a698 | the stamps of hybrid clocks between cluster actors; stamps in batches; `Report` and `Decision` between archivers |
/// | 17 | 64d3c8d | spools |
/// | 18 | bc5a6619 | no message; its nodes support feature level 6 |
/// | 19 | b04b2f69 | no message; its nodes support feature level 7 |
/// | 20 | 9f17ba15 | `Dispatch` and `Report` between kvservers; its nodes support feature level 8 |
/// | 21 | 2ce2bc92 | news between gateways; its nodes support feature level 9 |
/// | 22 | 4f0e5fde | no message; its nodes support feature level 10 |
/// | 23 | 21015f96 | no message; its nodes support feature level 11 |
/// | 24 | de240f6d | no message; its nodes support feature level 12 |
/// | 25 | 703eccf6 | sessions in `Dispatch` and `Report`; its nodes support feature level 13 |
/// | 26 | unreleased | queries of debug endpoints for a caller without a login; its nodes support feature level 14 |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The oldest protocol that this build supports.
    pub const OLDEST: Protocol = Protocol(6);
    /// The newest protocol that this build supports. All changes between two releases share one.
    pub const NEWEST: Protocol = Protocol(26);
    /// The first protocol that relays published messages between nodes.
    pub const MESSAGES: Protocol = Protocol(9);
    /// The first protocol in which nodes report changes to users.
    pub const USERS: Protocol = Protocol(10);
    /// The first protocol in which nodes exchange their journals' commit counts.
    pub const LINEAGE: Protocol = Protocol(11);
    /// The first protocol in which groups lend keys to each other.
    pub const LOANS: Protocol = Protocol(12);
    /// The first protocol in which a running store can become sharded and change its groups.
    pub const GROWTH: Protocol = Protocol(13);
    /// The first protocol in which the debug endpoints of nodes ask each other.
    pub const INSPECTION: Protocol = Protocol(14);
    /// The first protocol that carries the operations of [`FeatureLevel::ONE_STORE`].
    pub const ONE_STORE: Protocol = Protocol(15);
    /// The first protocol in which nodes keep an archive.
    pub const ARCHIVE: Protocol = Protocol(16);
    /// The first protocol in which replicas take old entries from the spools of others.
    pub const SPOOL: Protocol = Protocol(17);
    /// The first protocol in which gateways tell each other of their subscribers.
    pub const NEWS: Protocol = Protocol(21);
    /// The first protocol in which debug endpoints tell each other that a caller has no login.
    pub const ANONYMOUS_QUERIES: Protocol = Protocol(26);
}

/// Determines which commands a group's log may hold, and how they are applied.
///
/// A group starts at level 0. A log entry raises the level once all members support it. Older
/// versions cannot participate after that. A command is refused until the group reaches its level.
///
/// | level | first supported by | new in it |
/// |--:|---|---|
/// | 0 | 01e41cb | |
/// | 1 | 99b384f | times to live, transactions, databases, scripts, and versions that are never reused |
/// | 2 | 1281da0 | commands encoded by number; fixes to commands that differed from Redis; scripts have the same permissions as in Redis |
/// | 3 | 33573d9 | operations on keys of several shards and groups |
/// | 4 | 44caa65 | a store is sharded, its groups change, and its shards move while it serves |
/// | 5 | dc7f360 | groups share a node's memory by need; one step swaps a replica; users, functions and settings change once |
/// | 6 | bc5a6619 | an entry puts commands off behind long replies |
/// | 7 | b04b2f69 | ropes; databases that are swapped and dropped at once; scripts by digest, and their limits as settings |
/// | 8 | 9f17ba15 | a sequencer runs operations on several groups in batches |
/// | 9 | 2ce2bc92 | groups queue the blocked clients; calls have attachments; keyspace events and the idle timeout as settings |
/// | 10 | 4f0e5fde | JSON documents; indexes and searches |
/// | 11 | 21015f96 | long JSON documents as trees; transactions and `WATCH` in chains |
/// | 12 | de240f6d | a sequencer refuses a joint write that would have to wait |
/// | 13 | 703eccf6 | JSON commands and those with a client's session in batches |
/// | 14 | unreleased | a group knows the memory of its nodes, and refuses what would exceed it |
#[derive(Display)]
#[display("{_0}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of a new group.
    pub const FIRST: FeatureLevel = FeatureLevel(0);
    /// The highest level that this build supports.
    pub const NEWEST: FeatureLevel = FeatureLevel(14);
    /// The first level at which a running store can become sharded and change its groups.
    pub const GROWTH: FeatureLevel = FeatureLevel(4);
    /// The first level at which the groups of a store share its memory limit, users, functions and settings.
    pub const ONE_STORE: FeatureLevel = FeatureLevel(5);
    /// The first level at which a log entry puts its further commands off once its replies are long.
    pub const REPLY_BUDGET: FeatureLevel = FeatureLevel(6);
    /// The first level at which commands on long strings, whole databases and long scripts cost only what they touch.
    pub const LOW_COSTS: FeatureLevel = FeatureLevel(7);
    /// The first level at which operations on several groups run in batches.
    pub const SEQUENCER: FeatureLevel = FeatureLevel(8);
    /// The first level at which blocked clients, subscribers and caches are those of the whole store.
    pub const CONNECTIONS: FeatureLevel = FeatureLevel(9);
    /// The first level with JSON documents and indexes.
    pub const DOCUMENTS: FeatureLevel = FeatureLevel(10);
    /// The first level at which a long JSON document is a tree, so that a command costs only its path.
    pub const TREES: FeatureLevel = FeatureLevel(11);
    /// The first level at which a pipeline's `WATCH` and its transaction can share a log entry with the commands between them.
    pub const CHAINED_WATCH: FeatureLevel = FeatureLevel(11);
    /// The first level at which writes that a clerk has joined never wait for each other's keys.
    pub const JOINT_WRITES: FeatureLevel = FeatureLevel(12);
    /// The first level at which JSON commands and those under `QUORATE.ONCE` run in batches.
    pub const FULL_BATCHES: FeatureLevel = FeatureLevel(13);
    /// The first level at which a group knows how much data its nodes can hold.
    pub const CAPACITY: FeatureLevel = FeatureLevel(14);

    /// Whether this is the level of a new group, which is never serialized.
    pub fn is_first(&self) -> bool {
        *self == FeatureLevel::FIRST
    }
}
