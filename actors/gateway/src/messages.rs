//! What the gateway hears. Plain data, but for the socket of a client that has come.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::{Bytes, BytesMut};
use quorate_clerk::{Administered, Outcomes};
use quorate_kvserver::{Changes, Database, MemoryLimit};
use quorate_protocol::{FeatureLevel, GroupId, NodeId, Protocol};
use quorate_shardmaster::Configuration;
use serde::{Deserialize, Serialize};

use crate::{Managed, Member, Publication, Socket};

/// Number of a connection, different for each of a node's, also across restarts of the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// What the gateway can be told. Only what is published comes from other nodes.
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// From its listener: a client has come.
    #[serde(skip)]
    Opened(ConnectionId, Arc<Socket>),
    /// From the task that reads a socket.
    #[serde(skip)]
    Input(ConnectionId, BytesMut),
    /// From that task: the client has gone, or will not send more.
    #[serde(skip)]
    Closed(ConnectionId),
    /// From the task that writes what did not fit at once: it has.
    #[serde(skip)]
    Written(ConnectionId),
    /// From that task: the client has read nothing for a while.
    #[serde(skip)]
    Unread(ConnectionId),
    /// From the clerk. Tokens are numbers of requests.
    #[serde(skip)]
    Outcomes(ConnectionId, Outcomes),
    /// From the clerk: what the shardmaster has answered. Tokens are numbers of requests.
    #[serde(skip)]
    Administered(ConnectionId, Administered),
    /// From the clerk: it has started, and what a former life owed will not come.
    #[serde(skip)]
    ClerkStarted,
    /// From the cluster: another node answers, or does not.
    #[serde(skip)]
    Peer(NodeId, bool),
    /// From the node: the leader and size of each group with a replica here.
    #[serde(skip)]
    Status(ClusterStatus),
    /// From the node: the newest configuration that it knows. Never where the store is not divided.
    #[serde(skip)]
    Configured(Arc<Configuration>),
    /// From the node: what became of a call about the members. The token is the number of its request.
    #[serde(skip)]
    Managed(ConnectionId, u64, Managed),
    /// From the node: the other nodes, and this one as they see it.
    #[serde(skip)]
    Members {
        /// This node.
        own: Member,
        /// The others.
        peers: Vec<Member>,
    },
    /// From a replica of this node, while clients listen: what it has changed. `None`: anything may have changed.
    #[serde(skip)]
    Changed(Option<Changes>),
    /// From the node: it stops. No more clients; those that are there get what is under way.
    #[serde(skip)]
    Stop,
    /// From the gateway of another node: clients here may listen to it.
    Published(Publication),
    /// From the gateway of another node: which scripts have clients loaded here?
    AskScripts(NodeId),
    /// From the gateway of another node: clients have loaded a script there.
    Script(Bytes),
    /// From the gateway of another node, until it is answered: the users have changed.
    UsersChanged {
        /// The other node.
        node: NodeId,
        /// Which change it is: a number that it has drawn.
        change: u64,
    },
    /// From the gateway of another node: its copy of the users has been asked for after this change.
    UsersKnown {
        /// The other node.
        node: NodeId,
        /// See [`Message::UsersChanged`].
        change: u64,
    },
}

/// Where this node's replicas stand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// Each group that has a replica here. Where the store is not divided: g1.
    pub groups: BTreeMap<GroupId, GroupSummary>,
}

/// Where this node's replica of a group stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupSummary {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Bytes of the keys and values in the replica.
    pub bytes: u64,
    /// Whether the replica has recovered.
    pub ready: bool,
    /// The feature level of the group, as the replica knows it.
    pub feature_level: FeatureLevel,
    /// More of what it holds.
    pub held: Held,
    /// What of it is on disk.
    pub persistence: Persistence,
}

/// The keys of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// How many there are.
    pub count: u64,
    /// How many of them have a deadline.
    pub expires: u64,
}

/// What INFO tells of the log and the snapshots of a node's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Persistence {
    /// Snapshots that were written since the replica has begun, those of other nodes among them.
    pub snapshots: u64,
    /// Entries of the log that are applied and in no snapshot.
    pub entries: u64,
    /// Bytes of the log.
    pub log_bytes: u64,
    /// Writes are refused, because a majority has no room on its disks.
    pub is_full: bool,
}

/// What INFO tells of the keys in a node's replicas, besides their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Of each database, by its number.
    pub databases: [Keys; Database::COUNT as usize],
    /// Bytes that count for the limit.
    pub limited_bytes: u64,
    /// Keys that were removed because they were due, since the replica has begun.
    pub expired: u64,
    /// Keys that were removed to make room, since the replica has begun.
    pub evicted: u64,
    /// How much a node may hold.
    pub limit: MemoryLimit,
    /// A number that differs where the users do.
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
    UsersKnown
});

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        match self {
            Message::UsersKnown { .. } => quorate_runtime::Class::Answer,
            _ => quorate_runtime::Class::Request,
        }
    }

    fn protocol(&self) -> Protocol {
        match self {
            Message::UsersChanged { .. } | Message::UsersKnown { .. } => Protocol::USERS,
            _ => Protocol::MESSAGES,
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
            Message::Outcomes(id, outcomes) => write!(f, "Outcomes c{} {}", id.0, outcomes.len()),
            Message::Administered(id, outcomes) => {
                write!(f, "Administered c{} {}", id.0, outcomes.len())
            }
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
                f.write_str("Members")?;
                peers.iter().try_for_each(|peer| write!(f, " {}", peer.node))
            }
            Message::Published(Publication { channel, message, .. }) => {
                write!(f, "Published {} {} bytes", channel.escape_ascii(), message.len())
            }
            Message::AskScripts(node) => write!(f, "AskScripts {node}"),
            Message::Script(text) => write!(f, "Script {} bytes", text.len()),
            Message::UsersChanged { node, change } => write!(f, "UsersChanged {node} {change}"),
            Message::UsersKnown { node, change } => write!(f, "UsersKnown {node} {change}"),
            Message::Changed(Some(changes)) => write!(f, "Changed {} events", changes.events.len()),
            Message::Changed(None) => f.write_str("Changed anything"),
            Message::Stop => f.write_str("Stop"),
        }
    }
}
