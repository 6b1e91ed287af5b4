//! The learner's messages, and its notices to proposers. Plain data.

use std::fmt;

use derive_more::{Display, From};
use quorate_acceptor::{Ballot, Entry, Progress, Report, Slot, show_slots};
use quorate_protocol::{
    NodeId,
    log::{Position, ProposalId, Request},
};
use serde::{Deserialize, Serialize};

/// A message to a learner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, From)]
pub enum Message {
    /// From the acceptor of this node: a vote was cast.
    #[serde(skip)]
    #[from]
    Report(Report),
    /// An unsolicited progress report from the leader. The learner acknowledges it with
    /// [`Notice::Known`].
    Announce {
        /// The leader's ballot.
        ballot: Ballot,
        /// The chosen rounds and slots.
        progress: Progress,
    },
    /// Like Announce, but in reply to a request that the local proposer forwarded.
    Inform {
        /// The leader's ballot.
        ballot: Ballot,
        /// The chosen rounds and slots.
        progress: Progress,
    },
    /// From the local proposer while it leads: these entries are chosen.
    #[serde(skip)]
    Decided {
        /// The chosen slots and their values.
        entries: Vec<Entry>,
    },
    /// Requests missing chosen slots. Sent by a learner, or by a proposer on its behalf. It is
    /// addressed to a machine, since any generation of that machine may know the values.
    Learn {
        /// The first requested slot.
        from: Slot,
        /// The exclusive end of the requested range.
        below: Slot,
    },
    /// From the local proposer: send the known values of these slots to the learner on `node`.
    #[serde(skip)]
    Teach {
        /// The recipient.
        node: NodeId,
        /// The slots to send.
        slots: Vec<Slot>,
    },
    /// The reply to Learn, with chosen entries. It may cover only part of the range. A slot omitted
    /// between `from` and the last entry is unknown to the sender.
    Taught {
        /// The first requested slot.
        from: Slot,
        /// The chosen slots and their values.
        entries: Vec<Entry>,
        /// All slots below are chosen, and the sender has them only in a checkpoint.
        forgotten: Slot,
        /// The base position of the sender's membership, unless the request was for later slots. A
        /// learner that has the earlier state but not its values continues from here.
        #[serde(default)]
        before: Option<Position>,
    },
    /// From another learner (the labs' library only): its node needs nothing below this slot any
    /// more.
    Done {
        /// First slot that it still needs.
        below: Slot,
    },
    /// The reply to Done. It also carries the sender's own Done value.
    DoneToo {
        /// The Done value being acknowledged.
        heard: Slot,
        /// The first slot that the sender still needs.
        below: Slot,
    },
    /// From the local proposer at startup: requests the slots known to be chosen.
    #[serde(skip)]
    AskDecided,
    /// From the rsm of this node.
    #[serde(skip)]
    #[from]
    Log(Request),
    /// From the labs' library.
    #[serde(skip)]
    Library(Library),
}

/// A request from the labs' library (2015 Lab 3A). Each slot is one instance.
#[derive(Clone, Debug, PartialEq)]
pub enum Library {
    /// done(seq): nothing at or below is needed here.
    Done(Slot),
}

/// The reply to a query from the labs' library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// status(seq).
    pub fate: Fate,
    /// min().
    pub min: Slot,
    /// max() plus 1.
    pub bound: Slot,
}

quorate_protocol::kinds!(Message {
    Report,
    Announce,
    Inform,
    Decided,
    Learn,
    Teach,
    Taught,
    Done,
    DoneToo,
    AskDecided,
    Log,
    Library,
});

impl quorate_protocol::WireMessage for Message {
    fn class(&self) -> quorate_protocol::Class {
        match self {
            Message::Inform { .. } | Message::Taught { .. } | Message::DoneToo { .. } => {
                quorate_protocol::Class::Answer
            }
            _ => quorate_protocol::Class::Request,
        }
    }
}

/// A learner's notice to a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Notice {
    /// Acknowledges an Announce.
    #[display("Known {ballot} r{}", progress.through)]
    Known {
        /// The announced ballot.
        ballot: Ballot,
        /// The announced progress.
        progress: Progress,
    },
    /// To the local proposer: these slots are now known to be chosen.
    #[serde(skip)]
    #[display("Decided {} slots below={below}", slots.len())]
    Decided {
        /// Each slot and the id of its proposal; `None` for a no-op.
        slots: Vec<(Slot, Option<ProposalId>)>,
        /// Every slot below is known here.
        below: Slot,
        /// The first slot not yet checked for a configuration entry: see [`Notice::Members`].
        known: Slot,
    },
    /// To the local proposer: the latest position whose configuration is known. Sent whenever more
    /// than its index changes.
    #[serde(skip)]
    #[display("Members {} @{_0}", _0.configuration)]
    Members(Position),
    /// To the local proposer: the learner has started and knows only its acceptor's state. A leader
    /// replies with its progress, which it otherwise sends only to other nodes.
    #[serde(skip)]
    Recalled,
    /// To the local proposer: a slot is chosen, but no learner knows its value. It must be proposed
    /// again.
    #[serde(skip)]
    #[display("Missing from={from}")]
    Missing {
        /// The first such slot.
        from: Slot,
        /// The position before that slot; `None` if unknown, and in the labs' library.
        before: Option<Position>,
    },
    /// To the local proposer: no learner knows the outcome of a slot below a chosen one. A leader
    /// must fill the gap.
    #[serde(skip)]
    Gap,
    /// To the local proposer: the learner has seen this ballot in use.
    #[serde(skip)]
    #[display("Ballot {_0}")]
    Ballot(Ballot),
    /// To the local proposer: earlier slots are forgotten and need no more proposals.
    #[serde(skip)]
    #[display("Forgotten below={below}")]
    Forgotten {
        /// First slot that is kept.
        below: Slot,
    },
}

/// The status of an instance, as known on this node (2015 Lab 3A).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Chosen.
    Decided(quorate_acceptor::Value),
    /// Not known to be chosen.
    Pending,
    /// Below min(): forgotten.
    Forgotten,
}

struct Slots<'a>(&'a [Entry]);

impl fmt::Display for Slots<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        show_slots(f, self.0)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Report(report) => write!(f, "{report}"),
            Message::Announce { ballot, progress } => {
                write!(f, "Announce {ballot} r{} below={}", progress.through, progress.below)
            }
            Message::Inform { ballot, progress } => {
                write!(f, "Inform {ballot} r{} below={}", progress.through, progress.below)
            }
            Message::Decided { entries } => write!(f, "Decided slots={}", Slots(entries)),
            Message::Learn { from, below } => write!(f, "Learn {from}..<{below}"),
            Message::Teach { node, slots } => write!(f, "Teach {node} {} slots", slots.len()),
            Message::Taught { from, entries, forgotten, .. } if from < forgotten => {
                write!(f, "Taught slots={} forgotten={forgotten}", Slots(entries))
            }
            Message::Taught { entries, .. } => write!(f, "Taught slots={}", Slots(entries)),
            Message::Done { below } => write!(f, "Done below={below}"),
            Message::DoneToo { heard, below } => write!(f, "DoneToo heard={heard} below={below}"),
            Message::AskDecided => f.write_str("AskDecided"),
            Message::Log(Request::PreferLeader(node)) => write!(f, "PreferLeader {node}"),
            Message::Log(Request::Reconfigure(change)) => write!(f, "Reconfigure {change}"),
            Message::Log(Request::Subscribe { from }) => write!(f, "Subscribe from={from}"),
            Message::Log(Request::Forget { saved, below }) => {
                write!(f, "Forget below={below} saved={saved}")
            }
            Message::Log(_) => f.write_str("Log"),
            Message::Library(Library::Done(slot)) => write!(f, "LibraryDone {slot}"),
        }
    }
}
