//! The acceptor's messages, replies, reports and journal records. Plain data.

use std::fmt;

use derive_more::{Display, From};
use quorate_protocol::labelled;
use quorate_protocol::{Durability, Fenced, Member, NodeId, log::Proposal};
use serde::{Deserialize, Serialize};

/// A ballot: a proposer and one of its rounds. Ballots are totally ordered. No two proposers share one, and a proposer
/// reuses none after a restart (Paxos Made Simple, section 2.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Increases with every campaign. 0 means no ballot.
    pub round: u64,
    /// `None` in the null ballot, and in a ballot that an acceptor promises only to block lower
    /// ones.
    pub proposer: Option<Member>,
}

impl Ballot {
    /// The null ballot, lower than every real ballot.
    pub const NONE: Ballot = Ballot { round: 0, proposer: None };

    /// The ballot of `proposer` with this number.
    pub fn new(round: u64, proposer: Member) -> Self {
        Ballot { round, proposer: Some(proposer) }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.proposer {
            Some(proposer) => write!(f, "{}.{}", self.round, proposer.node),
            None if self.round == 0 => f.write_str("-"),
            None => write!(f, "{}.-", self.round),
        }
    }
}

/// A position in the log, or an instance of the labs' library.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
pub struct Slot(pub u64);

impl Slot {
    /// The slot after this one.
    pub fn next(self) -> Slot {
        Slot(self.0 + 1)
    }
}

/// Number of an Accept message within its ballot, from 1. One round carries any number of slots.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
pub struct Round(pub u64);

impl Round {
    /// The round after this one.
    pub fn next(self) -> Round {
        Round(self.0 + 1)
    }
}

/// The value proposed for a slot; `None` is a no-op.
pub type Value = Option<Proposal>;

/// A slot and its proposed value.
pub type Entry = (Slot, Value);

/// The rounds and slots that a ballot's proposer knows to be chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Every round of the ballot through this one is chosen.
    pub through: Round,
    /// Every slot below this one is chosen, in any ballot. Always 0 if slots are independent
    /// instances, which are chosen in any order.
    pub below: Slot,
}

/// An acceptor's vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The ballot it was cast in.
    pub ballot: Ballot,
    /// The round of that ballot.
    pub round: Round,
    /// The value voted for.
    pub value: Value,
}

/// A message to an acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, From, Display)]
pub enum Message {
    /// Phase 1a. Asks the acceptor to ignore lower ballots in every slot, and to return its votes
    /// starting at `from`.
    #[display("Prepare {ballot} from={from}")]
    Prepare {
        /// The ballot campaigned for.
        ballot: Ballot,
        /// The first slot whose vote is requested. The proposer knows the earlier chosen values.
        from: Slot,
    },
    /// Phase 2a, from the proposer of the ballot. In the null ballot, the local learner hands in values that are chosen.
    #[display("Accept {ballot} r{round} slots={} chosen=r{}", Slots(entries), progress.through)]
    Accept {
        /// The ballot, for which a majority has promised.
        ballot: Ballot,
        /// The number of this Accept within the ballot.
        round: Round,
        /// The proposed entries; at least one.
        entries: Vec<Entry>,
        /// The proposer's progress when it sent this message.
        progress: Progress,
    },
    /// From the leader, for reads: asks whether a higher ballot has been promised.
    #[display("Confirm {ballot} #{id}")]
    Confirm {
        /// The leader's ballot.
        ballot: Ballot,
        /// The request id, echoed in the reply.
        id: u64,
    },
    /// From a new leader: the log time at which it continues. The acceptor cannot take that time
    /// from recovered values, because their timestamps are old. Requires protocol 15.
    #[display("KeepTime {ballot} ms={time_ms}")]
    KeepTime {
        /// The leader's ballot.
        ballot: Ballot,
        /// Its log time.
        time_ms: u64,
    },
    /// From the local proposer at startup: requests the highest promised ballot.
    #[serde(skip)]
    AskPromised,
    /// From the local learner at startup: requests all votes.
    #[serde(skip)]
    Recall,
    /// From the local learner: discard the votes below this slot. This node's durable state covers
    /// those slots or, in the labs' library, all members are done with them.
    #[serde(skip)]
    #[display("Forget below={below}")]
    Forget {
        /// First slot that is kept.
        below: Slot,
    },
    /// From the local learner of a node that joined later: all values chosen before the node became
    /// a voter are durable here.
    #[serde(skip)]
    Intact,
    /// From the local proposer: a configuration that is in effect. The acceptor ignores the campaigns of former members.
    #[serde(skip)]
    #[display("Members {_0}")]
    Members(Box<quorate_protocol::Configuration>),
    /// From the local proposer: a member is permanently lost. The acceptor fences it, promises a
    /// ballot far above all known ones, and reports its votes.
    #[serde(skip)]
    #[display("Testify lost={lost}")]
    Testify {
        /// The lost member.
        lost: NodeId,
        /// The number of rounds by which to raise the promise.
        above: u64,
    },
    /// A durability event from the journal.
    #[serde(skip)]
    #[from]
    Journal(Durability),
}

/// An acceptor's reply to a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Answer {
    /// Phase 1b. The acceptor now ignores lower ballots, and returns its votes. A large promise is
    /// split into several parts.
    #[display(
        "Promise {ballot} from={from} votes={}{}",
        Slots(votes),
        labelled(" more from=", below.as_ref())
    )]
    Promise {
        /// The promised ballot.
        ballot: Ballot,
        /// The first slot that this part covers.
        from: Slot,
        /// The exclusive end of this part; `None` in the last part.
        below: Option<Slot>,
        /// All votes in that range.
        votes: Vec<(Slot, Vote)>,
        /// Slots below are chosen, but this acceptor has forgotten its votes. A proposer that counts this promise must
        /// not propose there.
        forgotten: Slot,
    },
    /// Phase 2b. The acceptor voted for every entry of the round.
    #[display("Accepted {ballot} r{round}")]
    Accepted {
        /// The ballot.
        ballot: Ballot,
        /// The round.
        round: Round,
    },
    /// The round includes slots below `below`, which are chosen and forgotten here. The acceptor
    /// voted only for the remaining slots, if any.
    #[display("Forgotten {ballot} r{round} below={below}")]
    Forgotten {
        /// The ballot.
        ballot: Ballot,
        /// The round.
        round: Round,
        /// First slot whose votes are kept.
        below: Slot,
    },
    /// Refused, since a higher ballot has been promised.
    #[display("Nack {refused} promised={promised}")]
    Nack {
        /// The ballot that was refused.
        refused: Ballot,
        /// The ballot promised.
        promised: Ballot,
    },
    /// No higher ballot has been promised.
    #[display("Confirmed {ballot} #{id}")]
    Confirmed {
        /// The ballot asked about.
        ballot: Ballot,
        /// The id of the Confirm request.
        id: u64,
    },
    /// To the local proposer: the highest ballot promised.
    #[display("Promised {promised}")]
    Promised {
        /// The highest ballot promised.
        promised: Ballot,
        /// The voters that this node ignores.
        #[serde(default)]
        fenced: Fenced,
    },
    /// The acceptor's copy of the last leader's log clock, if it has one. Sent before a Promise.
    /// Requires protocol 15.
    #[display("Counted {ballot} ms={time_ms}")]
    Counted {
        /// The promised ballot.
        ballot: Ballot,
        /// The current log time. A leader that continues from it expires no key early.
        time_ms: u64,
    },
    /// To the local proposer, after Testify.
    #[serde(skip)]
    #[display("Testified lost={lost} promised={}", known.promised)]
    Testified {
        /// The lost member.
        lost: NodeId,
        /// The acceptor's promise and votes.
        known: VoterState,
    },
}

/// A summary of an acceptor's promise and votes, without the values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterState {
    /// The highest ballot promised. Nothing is ever proposed in it.
    pub promised: Ballot,
    /// All slots below this one are chosen, and forgotten here.
    pub forgotten: Slot,
    /// The retained votes, as ranges: first slot, last slot and ballot.
    pub votes: Vec<(Slot, Slot, Ballot)>,
    /// The voters that this node ignores.
    pub fenced: Fenced,
}

/// An acceptor's report to the local learner.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Report {
    /// The acceptor voted for these entries, and the votes are durable.
    #[display("Voted {ballot} r{round} slots={}", Slots(entries))]
    Voted {
        /// The ballot of the votes.
        ballot: Ballot,
        /// The round of the votes.
        round: Round,
        /// The entries voted for.
        entries: Vec<Entry>,
        /// The proposer's progress when it sent the Accept.
        progress: Progress,
    },
    /// All votes, in reply to the learner's Recall at startup.
    #[display("Recalled votes={} forgotten={forgotten}", votes.len())]
    Recalled {
        /// The retained votes. Those in the null ballot are chosen values that were learned from a peer.
        votes: Vec<(Slot, Vote)>,
        /// For each ballot, the round through which all rounds are chosen.
        marks: Vec<(Ballot, Round)>,
        /// All slots below this one are chosen and forgotten.
        forgotten: Slot,
    },
}

/// A journal record: acceptor state that survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// All state except the votes. Every journal segment starts with it.
    #[serde(rename = "Standing")]
    HardState {
        /// The highest ballot promised.
        promised: Ballot,
        /// For each ballot, the round through which all rounds are chosen.
        marks: Vec<(Ballot, Round)>,
        /// First slot whose votes are kept.
        forgotten: Slot,
        /// On a node that joined later: whether the values chosen before it became a voter are
        /// durable here.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        intact: bool,
    },
    /// A promise.
    Promised(Ballot),
    /// A vote for each entry, which is also a promise. In the null ballot: chosen values that this node learned from a peer.
    Voted {
        /// The ballot.
        ballot: Ballot,
        /// The round.
        round: Round,
        /// The entries voted for.
        entries: Vec<Entry>,
        /// All rounds of the ballot through this one are chosen.
        through: Round,
    },
    /// Replaces HardState for an intact acceptor that ignores some voters.
    StandingWithout {
        /// As in HardState.
        promised: Ballot,
        /// As in HardState.
        marks: Vec<(Ballot, Round)>,
        /// As in HardState.
        forgotten: Slot,
        /// Lost members to ignore, even if a configuration lists them as voters.
        fenced: Fenced,
    },
}

impl Record {
    /// Returns the highest slot that the record has a vote for, or 0.
    pub fn mark(&self) -> Slot {
        match self {
            Record::Voted { entries, .. } => {
                entries.iter().map(|(slot, _)| *slot).max().unwrap_or_default()
            }
            _ => Slot(0),
        }
    }
}

quorate_protocol::kinds!(Message {
    Prepare,
    Accept,
    Confirm,
    KeepTime,
    AskPromised,
    Recall,
    Forget,
    Intact,
    Members,
    Testify,
    Journal,
});

impl quorate_protocol::WireMessage for Message {
    fn class(&self) -> quorate_protocol::Class {
        quorate_protocol::Class::Request
    }

    fn is_urgent(&self) -> bool {
        matches!(self, Message::Prepare { .. } | Message::Confirm { .. })
    }
}

/// Writes the slots of some entries: `7`, `7..9` or `7,9`.
pub fn show_slots<T>(f: &mut fmt::Formatter<'_>, entries: &[(Slot, T)]) -> fmt::Result {
    match entries {
        [] => f.write_str("none"),
        [(slot, _)] => write!(f, "{slot}"),
        // Instances may appear in any order.
        [(first, _), .., (last, _)]
            if entries.windows(2).all(|pair| pair[1].0 == pair[0].0.next()) =>
        {
            write!(f, "{first}..{last}")
        }
        _ => {
            for (i, (slot, _)) in entries.iter().enumerate() {
                write!(f, "{}{slot}", if i == 0 { "" } else { "," })?;
            }
            Ok(())
        }
    }
}

struct Slots<'a, T>(&'a [(Slot, T)]);

impl<T> fmt::Display for Slots<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        show_slots(f, self.0)
    }
}

impl Answer {
    /// Returns a Nack that rejects no request, and only announces that ballot `promised` is in use.
    pub fn heard(promised: Ballot) -> Answer {
        Answer::Nack { refused: Ballot::NONE, promised }
    }
}
