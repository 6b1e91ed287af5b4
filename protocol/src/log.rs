//! The interface between a replicated state machine and its consensus engine.
//!
//! ```text
//!   rsm                         engine (Paxos or Raft)
//!    | -- Propose ----------------> |   get a command chosen, in any slot, at least once
//!    | -- Offer ------------------> |   at most once, and only on the leader (the labs' Start)
//!    | -- KeepTime ---------------> |   timestamp new entries from now on
//!    | -- ReadBarrier ------------> |   at which index is a local read linearizable?
//!    | -- Subscribe, Forget ------> |   deliver from an index; earlier entries are checkpointed
//!    | -- Reconfigure ------------> |   change the members
//!    | -- Testify, TakeTestimony -> |   report this voter's state; accept another voter's
//!    | <- Chosen, Barrier, Role --- |
//!    | <- Configured -------------- |   the current members
//!    | <- Testified --------------- |   this voter's state, for an unreachable voter
//!    | <- Behind ------------------ |   the next entries are forgotten: fetch a snapshot
//!    | <- SubscribeAgain, ... ----- |   the engine lost its requests: send them again
//! ```
//!
//! An engine never inspects a command. After a crash or a leader change, it may choose one proposal
//! in two slots. The rsm detects the duplicate by its id.

use bytes::Bytes;
use derive_more::Display;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Change, Configuration, NodeId};

/// A log index. Indexes have no gaps, and the first command is at 1 or later.
#[derive(Display)]
#[display("{_0}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Index(pub u64);

impl Index {
    /// The index after this one.
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }
}

/// The end of a log prefix, with the metadata that an engine needs to resume there. Every snapshot
/// includes one. Only engines read fields other than `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{index}@{log_index}t{term}")]
pub struct Position {
    /// The last index of the prefix; 0 for none.
    pub index: Index,
    /// The engine's own number for that entry: the slot in Paxos, or the Raft log index, which also
    /// counts internal entries.
    pub log_index: u64,
    /// Raft: the entry's term. Paxos: the slot of a pending configuration entry, or 0 if none is
    /// pending.
    pub term: u64,
    /// The configuration at this position.
    pub configuration: Configuration,
}

/// Identifies a proposal or a read barrier. It is never reused, because an rsm picks a random
/// epoch when it starts proposing.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{node}.{:04x}.{seq}", self.life & 0xffff)]
pub struct ProposalId {
    /// The originating node.
    pub node: NodeId,
    /// The epoch of the proposing client.
    pub life: u64,
    /// The sequence number within that epoch, from 1.
    pub seq: u64,
}

/// A command and its identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The proposal's id.
    pub id: ProposalId,
    /// The command to replicate. Opaque to the engine.
    pub command: Bytes,
    /// The log time in milliseconds at which the leader assigned its index; 0 if the leader does
    /// not keep log time.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub time_ms: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Proposal {
    /// Creates a proposal without a timestamp.
    pub fn new(id: ProposalId, command: Bytes) -> Self {
        Proposal { id, command, time_ms: 0 }
    }
}

/// The consensus state of one survivor among three voters. The node that replaces the lost voter
/// relays it to the other survivor. Every majority needs both survivors, so a survivor that holds
/// the other's state may continue alone. Only engines read `known`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{by} without {lost}")]
pub struct Testimony {
    /// The author.
    pub by: NodeId,
    /// The lost member. The author ignores it from now on.
    pub lost: NodeId,
    /// An encoded summary of the author's promise and votes, or of its log.
    pub known: Bytes,
}

impl Testimony {
    /// Decodes the author's state. Each engine has its own type for it.
    ///
    /// # Errors
    /// The testimony is damaged, or comes from another engine.
    pub fn decode<State: DeserializeOwned>(&self) -> Result<State, UnreadableTestimony> {
        let (by, lost) = (self.by, self.lost);
        crate::decode(&self.known).map_err(|error| UnreadableTestimony { by, lost, error })
    }
}

/// A testimony holds no valid state of a voter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the testimony of {by} without {lost} cannot be read: {error}")]
#[non_exhaustive]
pub struct UnreadableTestimony {
    by: NodeId,
    lost: NodeId,
    error: crate::Unreadable,
}

/// A request from an rsm to its engine.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Request {
    /// Gets a proposal chosen. The rsm retries until it appears in a `Chosen`. A restarted engine
    /// loses its proposals and reports that.
    #[display("Propose {}", _0.id)]
    Propose(Proposal),
    /// Gets a proposal chosen if this node leads. It is assigned one index, and is never forwarded
    /// or retried. The reply is [`Event::Offered`], followed by [`Event::Dropped`] if it loses that
    /// index.
    #[display("Offer {}", _0.id)]
    Offer(Proposal),
    /// Log time has reached this value. A leader advances its clock from there and timestamps new
    /// entries.
    #[display("KeepTime {ms}")]
    KeepTime {
        /// A time that is in the log, in milliseconds.
        ms: u64,
    },
    /// Requests the index at which local reads received before this request are linearizable.
    #[display("ReadBarrier {id}")]
    ReadBarrier {
        /// Echoed in the reply. A reply to a later id of the same epoch also covers this one.
        id: ProposalId,
    },
    /// Changes the members. Retry until [`Event::Configured`] shows the change: an engine may
    /// ignore it if it does not lead, or if another change is in progress.
    #[display("Reconfigure {_0}")]
    Reconfigure(Change),
    /// This voter should lead. Send it to the engines of the voter and of the leader; one of them acts.
    #[display("PreferLeader {_0}")]
    PreferLeader(NodeId),
    /// One voter has lost its disk, and the third is unreachable. The engine fences the lost voter
    /// and reports its own state in [`Event::Testified`]. It does not reply unless there are
    /// exactly three voters.
    #[display("Testify lost={lost}")]
    Testify {
        /// The lost voter.
        lost: NodeId,
    },
    /// Delivers the testimony of a voter that this node cannot reach.
    #[display("TakeTestimony {_0}")]
    TakeTestimony(Testimony),
    /// Requests the chosen entries, in order, starting at `from`.
    #[display("Subscribe from={from}")]
    Subscribe {
        /// The first index to deliver.
        from: Index,
    },
    /// The state through `saved` is durable on this node, and entries before `below` are no longer
    /// needed. If the log ends before `saved`, the state came from a snapshot and the log resumes
    /// there.
    #[display("Forget saved={saved} below={below}")]
    Forget {
        /// Where the durable state ends.
        saved: Position,
        /// First index that is kept; at most one above `saved`.
        below: Index,
    },
}

/// An [`Event::Chosen`] ends with the entry that reaches this size, so that its receiver can take a checkpoint there.
pub const CHOSEN_BYTES_MAX: usize = 1 << 20;

/// A chosen log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// The entry's index.
    pub index: Index,
    /// The proposal; `None` for an engine-internal entry, which the state machine skips.
    pub proposal: Option<Proposal>,
}

/// An event from an engine to its rsm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The next chosen entries, in order and without gaps from the subscribed index.
    Chosen {
        /// The entries.
        entries: Vec<Chosen>,
        /// The position after the last entry.
        position: Position,
    },
    /// Local reads that arrived before request `id` are linearizable once all entries below `from`
    /// are applied.
    Barrier {
        /// The highest request of its epoch that this reply covers.
        id: ProposalId,
        /// First index that need not be applied.
        from: Index,
    },
    /// The leader, as far as this node knows.
    Role {
        /// The node that requests would go to.
        leader: Option<NodeId>,
    },
    /// The newest configuration known to be chosen. Sent at startup and after every change.
    Configured {
        /// The members.
        configuration: Configuration,
    },
    /// The answer to Testify, for the third voter.
    Testified(Testimony),
    /// Requests a checkpoint even if the log is short. For example, a new member cannot vote until
    /// its state is durable.
    Save,
    /// The immediate reply to an offer.
    Offered {
        /// The offer's id.
        id: ProposalId,
        /// The offer's index if it is chosen, and the term (Raft) or ballot round (Paxos) that
        /// assigned it. `None` if this node does not lead.
        at: Option<(Index, u64)>,
    },
    /// An offer lost its index, or its leader stepped down. It may still be chosen, but this node
    /// no longer tracks it.
    Dropped {
        /// The offer's id.
        id: ProposalId,
    },
    /// The other nodes have discarded the entries that this node needs. Fetch a snapshot through
    /// `index` or later.
    Behind {
        /// A node that has such a snapshot.
        ask: NodeId,
        /// The minimum index that the snapshot must cover.
        index: Index,
    },
    /// The engine lost the subscription. The rsm must subscribe again.
    SubscribeAgain,
    /// The engine lost its pending requests. The rsm must send them again.
    ProposeAgain,
}

/// A part of a machine's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The part's id. A number always denotes the same part, even when the state is split
    /// differently.
    pub number: u32,
    /// The last entry that changed the part. Together with the number, it identifies the content.
    pub changed: Index,
    /// Bytes of its image.
    pub bytes: u64,
}
