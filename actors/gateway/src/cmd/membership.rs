//! Membership requests and their outcomes.

use std::fmt;

use bytes::Bytes;
use derive_more::Display;
use quorate_protocol::{
    Address, GroupId, Incarnation, NodeId,
    families::{Choice, Pattern},
    log::Index,
};

/// A membership request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manage {
    /// List the members.
    List,
    /// Compute a new checksum of this group's replica, or return the one taken at this index.
    Checksum(GroupId, Option<Index>),
    /// Expect this node to join at this address.
    Add(NodeId, Address),
    /// Remove this node.
    Remove(NodeId),
    /// Cancel the removal of this node.
    Keep(NodeId),
    /// Replace this member's machine, with its old directory or an empty one. `None` keeps the
    /// address.
    Replace(NodeId, Option<Address>),
    /// Give a number to the node with this ticket and address.
    Join(Incarnation, Address),
    /// Shard the store, and let it place its groups automatically.
    Divide,
    /// Describe where the groups are, and what moves.
    Placement,
    /// Record a choice about the family of these keys, made at this Unix time in milliseconds.
    Family(Choice, Vec<Pattern>, u64),
    /// Like `Join`. The settings come as JSON, together with the CA.
    Enroll(Incarnation, Address),
    /// Give this node's URL.
    Url,
    /// Start, stop or describe the archive.
    Archive(ArchiveCall),
}

/// A request about the store's archive.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ArchiveCall {
    /// Start it with this setting, as JSON.
    Start(Bytes),
    /// Stop it.
    Stop,
    /// Describe it.
    Status,
}

/// Leaves out the setting, which has secrets.
impl fmt::Debug for ArchiveCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ArchiveCall::Start(_) => "Start",
            ArchiveCall::Stop => "Stop",
            ArchiveCall::Status => "Status",
        })
    }
}

/// The outcome of a membership request.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum MembershipOutcome {
    /// The members of each group that has a replica here.
    #[display("members of {} groups", _0.len())]
    Members(Vec<GroupMembers>),
    /// A log index and the replica's checksum at that index; `None` if there is none yet.
    #[display("checksum")]
    Checksum(Option<(Index, u32)>),
    /// The change was applied. Contains the new members.
    #[display("done: {_0}")]
    Done(String),
    /// The change was already in effect.
    #[display("already so: {_0}")]
    AlreadySo(String),
    /// The joining node's number and initial configuration (TOML).
    #[display("joined as {_0}")]
    Joined(NodeId, String),
    /// The change was rejected for this reason and will never be applied.
    #[display("refused: {_0}")]
    Refused(String),
    /// No majority was reachable, so the change was not proposed.
    #[display("no quorum")]
    NoQuorum,
    /// The change may have been applied, or may be applied later.
    #[display("unknown")]
    Unknown,
    /// The node hands over its replicas and is then removed. Contains the current members.
    #[display("leaving {_0}")]
    Leaving(String),
    /// The placement, as JSON.
    #[display("placement")]
    Placement(String),
    /// The store does not place its groups, or this node does not have the plan yet.
    #[display("placement")]
    NoPlacement,
}

/// The members of a group, as a replica of it knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// The group; 0 is the shardmaster's.
    pub group: u32,
    /// The reporting node.
    pub node: NodeId,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The replica's applied index.
    pub applied: u64,
    /// The members, and the nodes that are expected.
    pub members: Vec<MemberView>,
}

/// A member of a group, or a node that is to become one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberView {
    /// The node's number and generation.
    pub node: NodeId,
    /// "voter", "learner" (gets the log and has no vote yet), "leaving", or "expected".
    pub role: &'static str,
    /// Its address for other nodes.
    pub peer: String,
    /// Its address for clients.
    pub client: String,
    /// Whether the reporting node can reach it.
    pub reachable: bool,
}
