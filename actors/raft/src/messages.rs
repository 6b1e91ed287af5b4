//! Raft messages and journal records. Plain data.

use derive_more::{Display, From};
use quorate_protocol::labelled;
use quorate_protocol::{
    Configuration, Durability, Fenced, NodeId,
    log::{Index, Position, Proposal, ProposalId, Request},
};
use serde::{Deserialize, Serialize};

/// A term: a time with at most one leader. 0 before the first election.
#[derive(Display)]
#[display("t{_0}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

/// The paper's log index. It counts all entries from 1, including no-ops and configurations. The
/// log interface's [`Index`] counts only commands.
#[derive(Display)]
#[display("{_0}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// The next log index.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// The previous log index, saturating at 0.
    pub fn before(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// A new leader's first entry. Committing it establishes the commit index (section 8).
    NoOp,
    /// A state machine command.
    Command(Proposal),
    /// The configuration from this entry on (section 6).
    Configuration(Configuration),
}

/// One entry of the log (Figure 2). Its log index follows from the entries before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The term in which a leader appended the entry.
    pub term: Term,
    /// The entry's content.
    pub payload: Payload,
}

/// A follower's result for an AppendEntries or InstallSnapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Match {
    /// The follower's log is durable and matches the leader's through this log index.
    #[display("through={_0}")]
    Through(LogIndex),
    /// The follower has no entry that matches the request's previous index and term (section 5.3).
    #[display(
        "conflict prev={prev_log_index} next={conflict_index}{}",
        labelled(" of ", conflict_term.as_ref())
    )]
    Conflict {
        /// Copied from the request.
        prev_log_index: LogIndex,
        /// The follower's term at that log index, or `None` if its log is shorter.
        conflict_term: Option<Term>,
        /// The first log index of that term, or one above the end of the log.
        conflict_index: LogIndex,
    },
    /// The follower is fetching a snapshot.
    #[display("fetching")]
    Fetching,
}

/// A reply to AppendEntries or InstallSnapshot with pending requests attached. A follower sends it
/// when the leader's messages arrive but its own Forwards have no effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Display)]
#[serde(rename = "Appeal")]
#[display(
    "{term} r{round} {result} {} proposals{}",
    proposals.len(),
    labelled(" barrier=", barrier.as_ref())
)]
pub struct ReplyWithRequests {
    /// The follower's term.
    pub term: Term,
    /// The round of the request.
    pub round: u64,
    /// The result of the request.
    pub result: Match,
    /// As in Forward.
    pub proposals: Vec<Proposal>,
    /// As in Forward.
    pub barrier: Option<ProposalId>,
}

/// A message to a peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, From, Display)]
pub enum Message {
    /// From a candidate, to gather votes (section 5.2).
    #[display(
        "{} {term} last={last_log_index}{last_log_term}{}",
        if *pre_vote { "PreVote" } else { "RequestVote" },
        if *transfer { " transfer" } else { "" }
    )]
    RequestVote {
        /// The candidate's term. In a pre-vote, the term in which it would campaign.
        term: Term,
        /// Log index of the candidate's last entry (section 5.4.1).
        last_log_index: LogIndex,
        /// Term of that entry.
        last_log_term: Term,
        /// Whether this only checks that a campaign could succeed (thesis, 9.6).
        pre_vote: bool,
        /// The leader requested this campaign, so voters may vote despite having a leader.
        transfer: bool,
    },
    /// The answer to RequestVote.
    #[display(
        "{}Vote {term} {}",
        if *pre_vote { "Pre" } else { "" },
        if *granted { "yes" } else { "no" }
    )]
    Vote {
        /// The term that the vote is for, or the higher one that the voter is in.
        term: Term,
        /// Whether this replies to a pre-vote.
        pre_vote: bool,
        /// Whether the vote is granted.
        granted: bool,
        /// The nodes that the voter ignores. Their votes do not count together with this one.
        #[serde(default, skip_serializing_if = "Fenced::is_empty")]
        fenced: Fenced,
    },
    /// From the leader: entries to append, or none as a heartbeat (section 5.3).
    #[display(
        "AppendEntries {term} r{round} prev={prev_log_index} +{} commit={leader_commit}",
        entries.len()
    )]
    AppendEntries {
        /// The leader's term.
        term: Term,
        /// Log index of the entry immediately before the new ones.
        prev_log_index: LogIndex,
        /// Term of that entry.
        prev_log_term: Term,
        /// The new entries, in order.
        entries: Vec<Entry>,
        /// The leader's commit index.
        leader_commit: LogIndex,
        /// Echoed in the reply. It increases within a term, so a reply proves that the follower
        /// still accepted the leader after this message was sent (section 8). It is 0 in a response
        /// to the pre-vote of a follower that receives no requests.
        round: u64,
    },
    /// The answer to AppendEntries and InstallSnapshot.
    #[display("Appended {term} r{round} {result}")]
    Appended {
        /// The follower's term.
        term: Term,
        /// The round of the request.
        round: u64,
        /// The result of the request.
        result: Match,
    },
    /// From the leader, instead of AppendEntries, when a follower needs compacted entries (section
    /// 7). Carries no state: see the crate's Deviations.
    #[display("InstallSnapshot {term} r{round} {position}")]
    InstallSnapshot {
        /// The leader's term.
        term: Term,
        /// The minimum position that the snapshot must cover.
        position: Position,
        /// As in AppendEntries.
        round: u64,
    },
    /// From the leader to its successor: campaign at once (thesis, 3.10).
    #[display("TimeoutNow {term}")]
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// From a follower: its node's proposals and read barrier (section 8).
    #[display("Forward {} proposals{}", proposals.len(), labelled(" barrier=", barrier.as_ref()))]
    Forward {
        /// Proposals.
        proposals: Vec<Proposal>,
        /// The requested read barrier, if any.
        barrier: Option<ProposalId>,
    },
    /// From the leader: the answer to a read barrier that was forwarded.
    #[display("Barrier {id} from={from}")]
    Barrier {
        /// The barrier's id. The reply also covers all earlier barriers of the same epoch.
        id: ProposalId,
        /// The read waits until all commands before this index are applied.
        from: Index,
    },
    /// From a follower, instead of Appended, when the leader seems to receive its replies but not
    /// its Forwards.
    #[display("Appeal {_0}")]
    Appeal(ReplyWithRequests),
    /// Relayed through another follower when the leader seems to receive nothing from the original
    /// sender.
    #[display("PassOn of={of} {appeal}")]
    PassOn {
        /// The original sender.
        of: NodeId,
        /// The relayed reply and requests.
        appeal: ReplyWithRequests,
    },
    /// From the rsm of this node.
    #[serde(skip)]
    #[from]
    Log(Request),
    /// From the journal: recovered records or a durability notification.
    #[serde(skip)]
    #[from]
    Journal(Durability),
    /// From an operator to the leader: transfer leadership to this voter (thesis, 3.10).
    #[serde(skip)]
    #[display("Transfer {to}")]
    Transfer {
        /// The successor.
        to: NodeId,
    },
    /// From the cluster: the link to a node has come up.
    #[serde(skip)]
    #[display("LinkUp {_0}")]
    LinkUp(NodeId),
    /// From the cluster: the link to a node is down.
    #[serde(skip)]
    #[display("LinkDown {_0}")]
    LinkDown(NodeId),
}

/// The content of a peer's testimony: the end of its log, and a term in which no peer has voted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterState {
    /// The current term.
    pub term: Term,
    /// Log index of its last entry.
    pub last_log_index: LogIndex,
    /// Term of that entry.
    pub last_log_term: Term,
    /// The nodes that it ignores.
    pub fenced: Fenced,
}

/// A peer's role (section 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum PeerRole {
    /// Responds to leaders and candidates.
    #[display("follower")]
    Follower,
    /// Runs a pre-vote or an election.
    #[display("candidate")]
    Candidate,
    /// Replicates the log.
    #[display("leader")]
    Leader,
}

/// A peer's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its term.
    pub term: Term,
    /// The current role.
    pub role: PeerRole,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The commit index.
    pub commit: LogIndex,
    /// The log index of the last entry.
    pub last: LogIndex,
    /// The index of the last command.
    pub last_index: Index,
    /// Where its log begins.
    pub base: Position,
    /// Encoded size of the retained entries, term and vote, slightly overestimated. The labs call
    /// it the Raft state size.
    pub log_bytes: u64,
    /// The newest configuration in its log.
    pub configuration: Configuration,
}

/// A journal record: state that survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// Everything but the entries; begins every segment of the journal. Entries through the base
    /// are covered by a snapshot.
    #[serde(rename = "Standing")]
    HardState {
        /// Latest term seen.
        term: Term,
        /// The candidate that got the vote in this term.
        voted_for: Option<NodeId>,
        /// Where the log begins.
        base: Position,
        /// Nodes declared lost. The configuration may still list them as voters.
        #[serde(default, skip_serializing_if = "Fenced::is_empty")]
        fenced: Fenced,
    },
    /// A new term, or a vote in it.
    Voted {
        /// Latest term seen.
        term: Term,
        /// The candidate that got the vote in this term.
        voted_for: Option<NodeId>,
    },
    /// These entries replace all entries at and after `from`.
    Appended {
        /// Log index of the first entry.
        from: LogIndex,
        /// The entries, in order.
        entries: Vec<Entry>,
    },
    /// A snapshot was installed. The log is now empty and starts at `base`.
    Installed {
        /// Where the log begins.
        base: Position,
    },
}

impl Record {
    /// The highest log index that the record refers to, or 0 if none.
    pub fn mark(&self) -> LogIndex {
        match self {
            Record::Appended { from, entries } => LogIndex(from.0 + entries.len() as u64).before(),
            Record::Installed { base } => LogIndex(base.log_index),
            Record::HardState { .. } | Record::Voted { .. } => LogIndex(0),
        }
    }
}

quorate_protocol::kinds!(Message {
    RequestVote,
    Vote,
    AppendEntries,
    Appended,
    InstallSnapshot,
    TimeoutNow,
    Forward,
    Barrier,
    Appeal,
    PassOn,
    Log,
    Journal,
    Transfer,
    LinkUp,
    LinkDown,
});

impl quorate_protocol::WireMessage for Message {
    fn class(&self) -> quorate_protocol::Class {
        match self {
            Message::Vote { .. }
            | Message::Appended { .. }
            | Message::Barrier { .. }
            | Message::Appeal(_)
            | Message::AppendEntries { round: 0, .. }
            | Message::InstallSnapshot { round: 0, .. } => quorate_protocol::Class::Answer,
            _ => quorate_protocol::Class::Request,
        }
    }

    fn is_urgent(&self) -> bool {
        match self {
            // Entries must arrive in order, or they have to be resent.
            Message::AppendEntries { entries, .. } => entries.is_empty(),
            Message::RequestVote { .. }
            | Message::Vote { .. }
            | Message::Appended { .. }
            | Message::TimeoutNow { .. }
            | Message::Barrier { .. } => true,
            _ => false,
        }
    }
}
