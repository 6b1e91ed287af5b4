//! The JSON types of `/debug/v1`. Within this version, fields may be added but not changed or
//! removed.

use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

use crate::status::GroupStatus;

/// What each node has answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answers<T> {
    /// The format version, currently 1.
    pub version: u32,
    /// The cluster's id.
    pub cluster: String,
    /// The node that has asked the others.
    pub node: NodeId,
    /// The nodes, in order.
    pub nodes: Vec<NodeAnswer<T>>,
}

/// One node's answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeAnswer<T> {
    /// The node.
    pub node: NodeId,
    /// Why there is no answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The answer.
    #[serde(flatten)]
    pub view: Option<T>,
}

/// A node and its links.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeState {
    /// The address that it serves clients at.
    pub clients: String,
    /// The commands that it has answered since it started.
    pub commands: u64,
    /// Whether faults may be injected.
    pub allows_faults: bool,
    /// Whether an injected fault has frozen all its actors.
    pub frozen: bool,
    /// The actors whose current step is taking too long.
    pub stuck: Vec<StuckActor>,
    /// Its links to the other nodes.
    pub links: Vec<LinkView>,
}

/// A node's state and its zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Located {
    /// The state.
    #[serde(flatten)]
    pub state: NodeState,
    /// The zone, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// An actor whose current step is taking too long.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StuckActor {
    /// Its name.
    pub actor: String,
    /// The step.
    #[serde(flatten)]
    pub step: Step,
}

/// A queued message or a running step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// Its kind.
    pub kind: String,
    /// How long it has been queued or running.
    pub age_us: u64,
}

/// A link, as one of its ends sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkView {
    /// The other end.
    pub to: NodeId,
    /// Whether it carries messages.
    pub state: LinkState,
    /// The messages that were sent.
    pub sent: u64,
    /// The messages that were dropped.
    pub dropped: u64,
    /// The bytes that wait to be sent.
    pub queued_bytes: u64,
}

/// Whether a link carries messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkState {
    /// It is connected in both directions.
    Up,
    /// It is not connected.
    Down,
    /// An injected fault drops its messages.
    Cut,
}

/// The mailboxes of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mailboxes {
    /// One for each actor.
    pub actors: Vec<ActorMailbox>,
}

/// An actor's mailbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ActorMailbox {
    /// The actor's name.
    pub actor: String,
    /// The number of queued messages.
    pub depth: u64,
    /// The oldest queued message.
    pub oldest: Option<Step>,
    /// The step that is running.
    pub running: Option<Step>,
    /// Whether that step runs for too long.
    pub stuck: bool,
    /// The number of handled messages.
    pub handled: u64,
    /// The actor's restarts.
    pub restarts: u64,
    /// The panic message of the last restart.
    pub last_panic: Option<String>,
    /// The kinds of steps that have run.
    pub kinds: Vec<KindTimes>,
    /// The last messages, newest last.
    pub recent: Vec<RecentMessage>,
}

/// The sums for one kind of step, since the node started.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KindTimes {
    /// A kind of message, `Flush`, `Timer` or `Stall`.
    pub kind: String,
    /// The number of steps.
    pub handled: u64,
    /// How long their messages waited.
    pub wait_us: u64,
    /// How long they ran.
    pub run_us: u64,
}

/// A message that was handled.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecentMessage {
    /// Its kind.
    pub kind: String,
    /// Its sender.
    pub from: String,
    /// How long it waited.
    pub wait_us: u64,
    /// How long its handler ran.
    pub run_us: u64,
}

/// The replicas of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Replicas {
    /// One for each group that the node hosts.
    pub replicas: Vec<ReplicaView>,
}

/// A replica of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaView {
    /// As in `/debug/status`: its leader, members and transfers.
    #[serde(flatten)]
    pub status: GroupStatus,
    /// How many applied entries this replica is behind the most advanced one.
    pub lag: u64,
    /// The end of its log; `None` while its engine does not answer.
    pub log: Option<LogWindow>,
}

/// An engine's role, and the end of its log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogWindow {
    /// `follower`, `candidate` or `leader`.
    pub role: String,
    /// The Raft term, or the highest Paxos ballot.
    pub epoch: String,
    /// The slots before this one are in a snapshot.
    pub first: u64,
    /// The slots through this one are committed.
    pub committed: u64,
    /// The last slots, in order.
    pub slots: Vec<SlotView>,
}

/// One slot of a replica's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlotView {
    /// Its number: a Paxos slot, or a Raft log index.
    pub slot: u64,
    /// The value of `applied` after this slot is applied. Raft's internal entries do not count.
    pub index: u64,
    /// The slot's state.
    pub state: SlotState,
    /// The term or ballot of its entry; `None` if the replica has not voted on it.
    pub epoch: Option<String>,
    /// The bytes of its commands; 0 for an entry of the engine itself.
    pub bytes: u64,
}

/// The state of a slot on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SlotState {
    /// The replica knows only that the slot exists.
    Missing,
    /// The replica holds an entry, which may still be replaced.
    Accepted,
    /// The replica knows that a majority holds it.
    Committed,
    /// The slot's commands have been applied.
    Applied,
}
