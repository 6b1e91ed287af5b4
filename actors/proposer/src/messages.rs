//! The proposer's messages. Plain data.

use derive_more::{Display, From};
use quorate_acceptor::{Answer, Ballot, Progress, Slot};
use quorate_learner::Notice;
use quorate_protocol::labelled;
use quorate_protocol::{
    Change, NodeId,
    log::{Proposal, ProposalId, Request},
    pending::Sendable,
};
use serde::{Deserialize, Serialize};

/// A proposal that waits to be chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingProposal {
    /// The required slot (the labs' library), or `None` for the next free slot.
    pub slot: Option<Slot>,
    /// The proposal.
    pub proposal: Proposal,
}

impl Sendable for PendingProposal {
    fn id(&self) -> ProposalId {
        self.proposal.id
    }

    fn bytes(&self) -> usize {
        self.proposal.command.len()
    }
}

/// A message to a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, From, Display)]
pub enum Message {
    /// A reply from an acceptor.
    #[from]
    Answer(Answer),
    /// From a learner.
    #[from]
    Notice(Notice),
    /// From the rsm of this node.
    #[serde(skip)]
    #[from]
    Log(Request),
    /// From the labs' library: start(seq, value).
    #[serde(skip)]
    #[display("Start{} {}", labelled(" slot=", _0.slot), _0.proposal.id)]
    Start(PendingProposal),
    /// Requests forwarded to the presumed leader, or by a non-voter to a voter that could lead.
    #[display(
        "Forward {} proposals{}{}{}",
        proposals.len(),
        labelled(" ", change.as_ref()),
        labelled(" appeal over=", appeal.as_ref()),
        labelled(" barrier=", barrier.as_ref())
    )]
    Forward {
        /// The proposals to get chosen.
        proposals: Vec<PendingProposal>,
        /// The requested read barrier, if any.
        barrier: Option<ProposalId>,
        /// The requested membership change, if any.
        #[serde(default)]
        change: Option<Change>,
        /// Asks the receiver to campaign above this ballot, the highest that the sender knows. The sender has no vote,
        /// and no leader answers it.
        #[serde(default)]
        appeal: Option<Ballot>,
    },
    /// The reply to Forward from a proposer that does not lead.
    #[display("Redirect {ballot}")]
    Redirect {
        /// The highest ballot seen.
        ballot: Ballot,
    },
    /// The answer to a read barrier that was forwarded.
    #[display("Barrier {id} {ballot} from={from}")]
    Barrier {
        /// The barrier's id. The reply also covers all earlier ids with the same epoch.
        id: ProposalId,
        /// The ballot that was confirmed.
        ballot: Ballot,
        /// The chosen rounds and slots.
        progress: Progress,
        /// The read waits until all slots before this one are applied.
        from: Slot,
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

quorate_protocol::kinds!(Message {
    Answer,
    Notice,
    Log,
    Start,
    Forward,
    Redirect,
    Barrier,
    LinkUp,
    LinkDown,
});

impl quorate_protocol::WireMessage for Message {
    fn class(&self) -> quorate_protocol::Class {
        match self {
            Message::Forward { .. } => quorate_protocol::Class::Request,
            _ => quorate_protocol::Class::Answer,
        }
    }

    fn is_urgent(&self) -> bool {
        match self {
            Message::Answer(Answer::Promise { votes, .. }) => votes.is_empty(),
            Message::Forward { proposals, .. } => proposals.is_empty(),
            Message::Answer(_) | Message::Barrier { .. } | Message::Redirect { .. } => true,
            _ => false,
        }
    }
}
