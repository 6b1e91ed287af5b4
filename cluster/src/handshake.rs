//! The rules of the handshake: which nodes may exchange envelopes. They use no sockets.
//!
//! ```text
//!   dialler                    listener
//!      | -- Hello {cluster, from, to} --> |   my cluster? me? a node I know? in the life I know?
//!      |                                  |   a life not known yet is pinned: waits for the disk
//!      | <- Welcome {cluster, from} ----- |   or Refuse {reason}, and the connection is closed
//!      |   the same questions             |
//!      | -- Envelope, Envelope ... ---------> |
//! ```
//!
//! A founder's directory was made when the cluster was formed. Its node promises and votes under its plain number
//! (`NodeId::life` 0), so each number may have only one such directory. Pins ensure that. A later directory starts
//! empty, and gets a unique name from its group. It needs no pin.
//!
//! # What always holds
//! HANDSHAKE-1. A founder is heard only in its pinned incarnation. No other directory's engine is heard under the
//!     node's plain number.
//! HANDSHAKE-2. A pin is durable before the first handshake that rests on it is complete; a node has one
//!     pin, and a pin that has been asked to be saved is never taken back.
//! HANDSHAKE-3. A refusal names both values that do not fit, and what to do about it.

use std::{collections::BTreeMap, fmt};

use quorate_protocol::{Incarnation, Member, NodeId, Protocol};

use crate::{
    frame::{FrameError, Hello, Welcome, cut},
    lineage::Mismatch,
};

/// Longer names of clusters are cut in texts.
const CLUSTER_ID_SHOWN_MAX: usize = 100;

/// This node's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster.
    pub cluster_id: String,
    /// Itself.
    pub me: Member,
    /// Whether its directory was made when the cluster was formed.
    pub founder: bool,
    /// The newest protocol that it speaks.
    pub protocol: Protocol,
}

/// Why a handshake is refused. The text is sent to the other side, so it names nodes and never
/// says "you" or "I".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No protocol that both know.
    Version {
        /// The refusing node.
        at: NodeId,
        /// The oldest that the other side speaks.
        theirs: u16,
    },
    /// Another cluster.
    Cluster {
        /// The refusing node.
        at: NodeId,
        /// Its cluster.
        ours: String,
        /// The refused member.
        from: Member,
        /// Its cluster.
        theirs: String,
    },
    /// The node at this address is not the one that was meant.
    OtherNode {
        /// The node at the address.
        found: NodeId,
        /// The intended node.
        wanted: NodeId,
    },
    /// A node that is not in the configuration.
    UnknownNode {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
    },
    /// A node in another life than the one that is pinned for it.
    OtherLife {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
        /// The life that is pinned.
        pinned: Incarnation,
    },
    /// A copy of a member's directory.
    Copy {
        /// The node that refuses.
        at: NodeId,
        /// The node that is refused.
        from: NodeId,
        /// What gives it away.
        mismatch: Mismatch,
    },
    /// A connection that is not encrypted, where it has to be.
    NotEncrypted {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
    },
    /// The certificate of another node.
    OtherCertificate {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
    },
    /// Not a handshake.
    Garbled {
        /// The refusing node.
        at: NodeId,
        /// What came.
        what: String,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Version { at, theirs } => write!(
                f,
                "{at} speaks protocol versions {} to {}, the other side speaks {theirs}: upgrade the \
                 node with the lower one, by way of a version that speaks both",
                Protocol::OLDEST,
                Protocol::NEWEST,
            ),
            Refusal::Cluster { at, ours, from, theirs } => write!(
                f,
                "{at} belongs to cluster `{}`, {from} to cluster `{}`: give both the same \
                 cluster id, or correct the address of the peer",
                cut(ours, CLUSTER_ID_SHOWN_MAX),
                cut(theirs, CLUSTER_ID_SHOWN_MAX),
            ),
            Refusal::OtherNode { found, wanted } => write!(
                f,
                "{found} is at this address, {wanted} was meant: correct the address of {wanted} \
                 in the list of peers",
            ),
            Refusal::UnknownNode { at, from } => write!(
                f,
                "{from} is not in the list of peers of {at}: add it there, or correct the node's \
                 number",
            ),
            Refusal::OtherLife { at, from, pinned } => write!(
                f,
                "{at} knows {} as incarnation {pinned}, it comes as {}: its data directory is not \
                 the one it had. Start it from its old directory, or from an empty one without \
                 `bootstrap = true` (or `initial = true`): then the group takes it in again",
                from.node, from.incarnation,
            ),
            Refusal::Copy { at, from, mismatch: Mismatch::Place } => write!(
                f,
                "a process calls {at} as {from}, but does not answer at the address that {at} has for {from}. If it \
                 runs on a copy of this cluster's directories, set the copy apart with `quorate fork`. If {from} has \
                 moved, give its address with `quorate members replace`",
            ),
            Refusal::Copy { at, from, mismatch: Mismatch::Past } => write!(
                f,
                "{}. Put its newest directory back, or start the other nodes: a majority takes {from} in again like a \
                 node with a lost disk. If no majority is left, see `quorate recover --help`",
                outdated(*at, *from),
            ),
            Refusal::NotEncrypted { at, from } => write!(
                f,
                "{at} takes encrypted links only, and {} does not encrypt: give it a [tls] section in its \
                 configuration",
                from.node
            ),
            Refusal::OtherCertificate { at, from } => write!(
                f,
                "{at} was shown a certificate that is not of {}: it must have the name {}",
                from.node,
                quorate_tls::name_of(from.node.home())
            ),
            Refusal::Garbled { at, what } => write!(f, "{at} expected a handshake: {what}"),
        }
    }
}

/// What is wrong with a directory that has another past than a node remembers.
pub(crate) fn outdated(at: NodeId, from: NodeId) -> String {
    format!(
        "the directory of {from} is an older copy, or has run in another cluster: it lacks what {from} has confirmed to {at}"
    )
}

impl std::error::Error for Refusal {}

impl Refusal {
    /// The refusal of something that is not a frame of a handshake.
    pub fn of_frame(at: NodeId, error: FrameError) -> Refusal {
        match error {
            FrameError::Version(theirs) => Refusal::Version { at, theirs },
            other => Refusal::Garbled { at, what: other.to_string() },
        }
    }
}

/// How a node that may come in stands with the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinned {
    /// Its life is pinned and durable: the handshake may complete.
    Saved,
    /// Its life has to be saved first.
    Unsaved,
}

/// Which life of each node is heard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins {
    saved: BTreeMap<NodeId, Incarnation>,
    /// Met, and perhaps on their way to the disk.
    asked: BTreeMap<NodeId, Incarnation>,
}

impl Pins {
    /// The pins that are durable.
    pub fn new(saved: BTreeMap<NodeId, Incarnation>) -> Self {
        Pins { saved, asked: BTreeMap::new() }
    }

    /// Compares a member with the pin of its node, which is made if there is none. `Err` has the
    /// life that is pinned.
    pub fn check(&mut self, member: Member) -> Result<Pinned, Incarnation> {
        if let Some(&saved) = self.saved.get(&member.node) {
            return if saved == member.incarnation { Ok(Pinned::Saved) } else { Err(saved) };
        }
        let asked = *self.asked.entry(member.node).or_insert(member.incarnation);
        if asked == member.incarnation { Ok(Pinned::Unsaved) } else { Err(asked) }
    }

    /// Everything that has to be on the disk, the durable pins included.
    pub fn to_save(&self) -> Vec<Member> {
        let all = self.saved.iter().chain(&self.asked);
        all.map(|(&node, &incarnation)| Member { node, incarnation }).collect()
    }

    /// These are durable. Answers those that contradict what was asked for: nobody here did.
    pub fn on_saved(&mut self, members: Vec<Member>) -> Vec<Member> {
        let strange = |pins: &mut Pins, member: &Member| match pins.check(*member) {
            Ok(_) => {
                pins.asked.remove(&member.node);
                pins.saved.insert(member.node, member.incarnation);
                false
            }
            Err(_) => true,
        };
        members.into_iter().filter(|member| strange(self, member)).collect()
    }
}

/// The listener's judgement. `known` says whether a node is in the list of peers.
pub fn judge_hello(
    identity: &Identity,
    known: impl Fn(NodeId) -> bool,
    pins: &mut Pins,
    hello: &Hello,
) -> Result<Pinned, Refusal> {
    let at = identity.me.node;
    same_cluster(identity, &hello.cluster_id, hello.from)?;
    if hello.to != at {
        return Err(Refusal::OtherNode { found: at, wanted: hello.to });
    }
    if !known(hello.from.node) {
        return Err(Refusal::UnknownNode { at, from: hello.from });
    }
    right_life(at, pins, hello.from, hello.founder)
}

/// The dialler's judgement; it meant to reach `wanted`.
pub fn judge_welcome(
    identity: &Identity,
    wanted: NodeId,
    pins: &mut Pins,
    welcome: &Welcome,
) -> Result<Pinned, Refusal> {
    same_cluster(identity, &welcome.cluster_id, welcome.from)?;
    if welcome.from.node != wanted {
        return Err(Refusal::OtherNode { found: welcome.from.node, wanted });
    }
    right_life(identity.me.node, pins, welcome.from, welcome.founder)
}

fn same_cluster(identity: &Identity, theirs: &str, from: Member) -> Result<(), Refusal> {
    if theirs == identity.cluster_id {
        return Ok(());
    }
    Err(Refusal::Cluster {
        at: identity.me.node,
        ours: identity.cluster_id.clone(),
        from,
        theirs: theirs.to_owned(),
    })
}

fn right_life(at: NodeId, pins: &mut Pins, from: Member, founder: bool) -> Result<Pinned, Refusal> {
    if !founder {
        return Ok(Pinned::Saved);
    }
    pins.check(from).map_err(|pinned| Refusal::OtherLife { at, from, pinned })
}
