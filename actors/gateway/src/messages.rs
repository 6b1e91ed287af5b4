//! The gateway's messages. They are plain data, except for a new client's socket.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::{Bytes, BytesMut};
use quorate_clerk::{CallOutcomes, Outcomes};
use quorate_kvserver::{Changes, Database, Mark, MemoryLimit};
use quorate_protocol::{GroupId, NodeId, families::Families};
use quorate_protocol::{decode, encode, spaced};
use quorate_runtime::Sender;
use quorate_shardmaster::Configuration;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{KnownUsers, Member, MembershipOutcome, Publication, Socket};

/// A connection id. It is unique within a node, even across gateway restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// A message to the gateway. Only the serializable variants come from other nodes.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Message {
    /// From the listener: a client has connected.
    #[serde(skip)]
    Opened(ConnectionId, Arc<Socket>),
    /// From the task that reads a socket.
    #[serde(skip)]
    Input(ConnectionId, BytesMut),
    /// From the reader task: the client has disconnected or half-closed the socket.
    #[serde(skip)]
    Closed(ConnectionId),
    /// From the writer task: the remaining output is written.
    #[serde(skip)]
    Written(ConnectionId),
    /// From the writer task: the client has not read for a while.
    #[serde(skip)]
    Unread(ConnectionId),
    /// From the clerk: outcomes of operations. The id names the part of the gateway that asked.
    #[serde(skip)]
    Outcomes(ConnectionId, Outcomes),
    /// From the clerk: the shardmaster's replies. Tokens are request sequence numbers.
    #[serde(skip)]
    Administered(ConnectionId, CallOutcomes),
    /// From the clerk: it has started. Requests from before a restart get no reply.
    #[serde(skip)]
    ClerkStarted,
    /// From the cluster: a peer is up or down.
    #[serde(skip)]
    Peer(NodeId, bool),
    /// From the node: the leader and size of each group with a replica here.
    #[serde(skip)]
    Status(ClusterStatus),
    /// From the node: its latest shard configuration. Sent only in a sharded store.
    #[serde(skip)]
    Configured(Arc<Configuration>),
    /// From the node: the outcome of a membership request. The token is its sequence number.
    #[serde(skip)]
    Managed(ConnectionId, u64, MembershipOutcome),
    /// From the node: the other nodes, and this one as they see it.
    #[serde(skip)]
    Members {
        /// This node.
        own: Member,
        /// The others.
        peers: Vec<Member>,
    },
    /// From a local replica, while clients need them: its key changes. `None` means that any key
    /// may have changed.
    #[serde(skip)]
    Changed(Option<Changes>),
    /// From the node: it is stopping. New clients are refused. Each connection closes once its
    /// requests have their replies.
    #[serde(skip)]
    Stop,
    /// From another gateway: a message for local subscribers.
    Published(Publication),
    /// From another gateway: requests the scripts loaded here.
    AskScripts(NodeId),
    /// From another gateway: a script loaded there.
    Script(Bytes),
    /// From another gateway: the users have changed. Resent until confirmed.
    UsersChanged {
        /// The other node.
        node: NodeId,
        /// The random id of the change.
        change: u64,
    },
    /// From another gateway: confirms that it fetched the users after this change.
    UsersKnown {
        /// The other node.
        node: NodeId,
        /// See [`Message::UsersChanged`].
        change: u64,
    },
    /// From another gateway, every second: its clients listen for changes, and its node has no
    /// replica of some groups.
    Listening(NodeId),
    /// From another gateway: changes in a group that has no replica here.
    Relayed {
        /// The keyspace events.
        publications: Vec<Publication>,
        /// The keys that have changed.
        keys: Vec<Bytes>,
        /// Whether any other key may have changed too.
        has_more: bool,
        /// Who has made these changes, or which hash slots have moved.
        #[serde(skip)]
        mark: Option<Mark>,
    },
    /// From the node of a sharded store: the keys that each group serves, by database.
    #[serde(skip)]
    Counted(BTreeMap<GroupId, Vec<Keys>>),
    /// From the node: the latest families.
    #[serde(skip)]
    Families(Arc<Families>),
    /// From another gateway, every second: its node leads these groups. A node without a replica of a group has no other
    /// way to know the leader.
    Leading(NodeId, Vec<GroupId>),
    /// From another gateway, in answer to [`Message::Listening`]: what it has relayed to this node.
    Relaying(Feed),
    /// From another gateway: encoded news of its clients.
    #[serde(skip)]
    News(Bytes),
    /// From the debug endpoints: requests the users, for a login on the client port. At most one is in flight.
    #[serde(skip)]
    AskUsers(Sender<KnownUsers>),
}

/// News are encoded as an empty feed. A mark is encoded as the last publication, on a shard channel, which no keyspace event has.
impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let folded = match self {
            Message::News(news) => {
                Message::Relaying(Feed { news: Some(news.clone()), ..Feed::default() })
            }
            Message::Relayed { publications, keys, has_more, mark: Some(mark) } => {
                let last =
                    Publication { channel: Bytes::new(), message: encode(mark), is_of_shard: true };
                let publications = publications.iter().cloned().chain([last]).collect();
                Message::Relayed {
                    publications,
                    keys: keys.clone(),
                    has_more: *has_more,
                    mark: None,
                }
            }
            message => return Message::serialize(message, serializer),
        };
        Message::serialize(&folded, serializer)
    }
}

impl<'de> Deserialize<'de> for Message {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut message = Message::deserialize(deserializer)?;
        match &mut message {
            Message::Relaying(Feed { news: Some(news), .. }) => {
                return Ok(Message::News(news.clone()));
            }
            Message::Relayed { publications, mark, .. } => {
                let last = publications.pop_if(|last| last.is_of_shard);
                *mark = last.and_then(|last| decode(&last.message).ok());
            }
            _ => {}
        }
        Ok(message)
    }
}

/// The changes that one node relays to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Feed {
    /// When it began, on the sender's clock. Another time means that changes were left out.
    pub since_us: u64,
    /// The number of [`Message::Relayed`] so far.
    pub messages: u64,
    /// The groups whose changes are all relayed from now on.
    pub groups: Vec<GroupId>,
    /// Only in the encoding of a [`Message::News`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) news: Option<Bytes>,
}

/// The status of this node's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// Each group with a local replica. An unsharded store has only g1. The shardmaster, g0, does not count.
    pub groups: BTreeMap<GroupId, GroupSummary>,
}

/// The status of this node's replica of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupSummary {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Bytes of the keys and values that the replica has in memory.
    pub bytes: u64,
    /// Whether the replica has recovered.
    pub ready: bool,
    /// Its keyspace statistics.
    pub held: KeyspaceStats,
    /// Its log and snapshot statistics.
    pub persistence: Persistence,
    /// `Some` if the node keeps values on disk.
    pub cold: Option<ColdStats>,
}

/// Statistics of the values that a node's replicas keep on disk, for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ColdStats {
    /// The number of those values.
    pub keys: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The memory of the keys and the other values, as of the last snapshot.
    pub resident_bytes: u64,
    /// The memory that the node has for them and the cache.
    pub resident_bytes_max: u64,
    /// The memory that the cache takes. All replicas of a node share it.
    pub cache_bytes: u64,
    /// The values that commands have found in the cache since the replica started.
    pub hits: u64,
    /// Those that were fetched from disk.
    pub misses: u64,
}

/// The key counts of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The number of keys.
    pub count: u64,
    /// The number of keys with an expiry.
    pub expires: u64,
}

/// Log and snapshot statistics of a node's replicas, for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Persistence {
    /// Snapshots written since the replica started, including those received from other nodes.
    pub snapshots: u64,
    /// Log entries applied since the last snapshot.
    pub entries: u64,
    /// Bytes of the log.
    pub log_bytes: u64,
    /// Writes are refused because a majority of the disks are full.
    pub is_full: bool,
}

/// Keyspace statistics of a node's replicas, for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// Key counts by database number.
    pub databases: [Keys; Database::COUNT as usize],
    /// Bytes that count towards the memory limit.
    pub limited_bytes: u64,
    /// Whether writes are refused, because the data fills the memory of one of its nodes.
    pub is_beyond_capacity: bool,
    /// Keys expired since the replica started.
    pub expired: u64,
    /// Keys evicted since the replica started.
    pub evicted: u64,
    /// The memory limit per node.
    pub limit: MemoryLimit,
    /// A fingerprint of the users.
    pub users: u64,
}

quorate_runtime::kinds!(Message {
    Opened,
    Input,
    Closed,
    Written,
    Unread,
    Outcomes,
    Administered,
    ClerkStarted,
    Peer,
    Status as "Standing",
    Configured,
    Managed,
    Members,
    Changed,
    Stop,
    Published,
    AskScripts,
    Script,
    UsersChanged,
    UsersKnown,
    Listening,
    Relayed,
    Counted,
    Families,
    Leading,
    Relaying,
    News,
    AskUsers
});

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        match self {
            Message::UsersKnown { .. } => quorate_runtime::Class::Answer,
            _ => quorate_runtime::Class::Request,
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Opened(id, socket) => write!(f, "Opened c{} {}", id.0, socket.peer),
            Message::Input(id, bytes) => write!(f, "Input c{} {} bytes", id.0, bytes.len()),
            Message::Closed(id) => write!(f, "Closed c{}", id.0),
            Message::Written(id) => write!(f, "Written c{}", id.0),
            Message::Unread(id) => write!(f, "Unread c{}", id.0),
            Message::Outcomes(_, outcomes) => write!(f, "Outcomes {}", outcomes.len()),
            Message::Administered(id, outcomes) => {
                write!(f, "Administered c{} {}", id.0, outcomes.len())
            }
            Message::Families(families) => write!(f, "Families {}", families.epoch()),
            Message::Counted(groups) => write!(f, "Counted {} groups", groups.len()),
            Message::ClerkStarted => f.write_str("ClerkStarted"),
            Message::Peer(node, up) => write!(f, "Peer {node} up={up}"),
            Message::Status(status) => {
                f.write_str("Status")?;
                for (group, GroupSummary { leader, .. }) in &status.groups {
                    match leader {
                        Some(leader) => write!(f, " {group}={leader}")?,
                        None => write!(f, " {group}=?")?,
                    }
                }
                Ok(())
            }
            Message::Configured(configuration) => {
                write!(f, "Configured {}", configuration.number)
            }
            Message::Managed(id, _, managed) => write!(f, "Managed c{} {managed}", id.0),
            Message::Members { peers, .. } => {
                write!(f, "Members{}", spaced(peers.iter().map(|peer| peer.node)))
            }
            Message::Published(Publication { channel, message, .. }) => {
                write!(f, "Published {} {} bytes", channel.escape_ascii(), message.len())
            }
            Message::AskScripts(node) => write!(f, "AskScripts {node}"),
            Message::Script(text) => write!(f, "Script {} bytes", text.len()),
            Message::UsersChanged { node, change } => write!(f, "UsersChanged {node} {change}"),
            Message::UsersKnown { node, change } => write!(f, "UsersKnown {node} {change}"),
            Message::Changed(Some(changes)) => write!(f, "Changed {} events", changes.events.len()),
            Message::Leading(node, groups) => write!(f, "Leading {node} {} groups", groups.len()),
            Message::News(news) => write!(f, "News {} bytes", news.len()),
            Message::Relaying(feed) => write!(f, "Relaying {} groups", feed.groups.len()),
            Message::Listening(node) => write!(f, "Listening {node}"),
            Message::Relayed { keys, .. } => write!(f, "Relayed {} keys", keys.len()),
            Message::Changed(None) => f.write_str("Changed anything"),
            Message::AskUsers(_) => f.write_str("AskUsers"),
            Message::Stop => f.write_str("Stop"),
        }
    }
}
