//! The handshake rules, which decide whether two nodes may exchange envelopes. They do no I/O.
//!
//! ```text
//!   dialler                            listener
//!      | -- Hello {cluster, from, to} --> |   checks cluster, target, peer list and incarnation
//!      |                                  |   pins a new incarnation and waits for the disk
//!      | <- Welcome {cluster, from} ----- |   or sends Refuse {reason} and closes the connection
//!      |   runs the same checks           |
//!      | -- Envelope, Envelope ... -----> |
//! ```
//!
//! A founder's directory was created when the cluster was formed. Its node promises and votes under
//! its plain number (`NodeId::generation` 0), so each number may have only one such directory. Pins
//! enforce this. A later directory starts empty and gets a unique name from its group, so it needs
//! no pin.
//!
//! # Invariants
//! HANDSHAKE-1. A founder is accepted only with its pinned incarnation. No other directory's engine may send under the
//!     node's plain number. Held by `non_founder_directory_may_send_only_under_its_assigned_id` and
//!     `first_incarnation_seen_is_pinned_and_must_be_saved`.
//! HANDSHAKE-2. A pin is durable before any handshake that depends on it completes. A node has one pin, which is never
//!     withdrawn once its save has been requested. Held by `incarnation_pin_is_durable_before_the_handshake_completes`.
//! HANDSHAKE-3. A refusal names both mismatched values and the remedy. Held by
//!     `handshake_mismatch_error_names_both_values_and_the_fix`.

use std::{collections::BTreeMap, fmt};

use quorate_protocol::{Incarnation, Member, NodeId, Protocol};

use crate::{
    frame::{FrameError, Hello, Welcome, cut},
    lineage::Mismatch,
};

/// Maximum length of a cluster id in messages. Longer ids are truncated.
const CLUSTER_ID_SHOWN_MAX: usize = 100;

/// This node's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id.
    pub cluster_id: String,
    /// This node and its incarnation.
    pub me: Member,
    /// Whether this node's directory was created when the cluster was formed.
    pub founder: bool,
    /// The newest supported protocol.
    pub protocol: Protocol,
}

/// Why a handshake is refused. The text is sent to the other side, so it names nodes and never
/// says "you" or "I".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The nodes have no protocol in common.
    Version {
        /// The refusing node.
        at: NodeId,
        /// The oldest protocol that the other side supports.
        theirs: u16,
    },
    /// The cluster ids differ.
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
    /// The node at this address is not the intended one.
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
    /// The node's incarnation differs from the pinned one.
    OtherLife {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
        /// The pinned incarnation.
        pinned: Incarnation,
    },
    /// A copy of a member's directory.
    Copy {
        /// The node that refuses.
        at: NodeId,
        /// The node that is refused.
        from: NodeId,
        /// The evidence that the directory is a copy.
        mismatch: Mismatch,
    },
    /// The refusing node's directory was copied, and waits for its peers.
    Unconfirmed {
        /// That node.
        at: NodeId,
    },
    /// Encryption is required, but the connection is plaintext.
    NotEncrypted {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
    },
    /// The certificate belongs to another node.
    OtherCertificate {
        /// The refusing node.
        at: NodeId,
        /// The refused member.
        from: Member,
    },
    /// The received data is not a handshake.
    Garbled {
        /// The refusing node.
        at: NodeId,
        /// A description of the received data.
        what: String,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Version { at, theirs } => write!(
                f,
                "{at} speaks protocol versions {} to {}, the other side speaks {theirs}: upgrade the \
                 node with the lower one. Stop all nodes for that, or go by way of a version that speaks both: see \
                 docs/operate/upgrading.md",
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
                "{at} knows {} as incarnation {pinned}, but it connected as {}: its data directory is not \
                 the one it had. Start it from its old directory, or from an empty one without \
                 `bootstrap = true` (or `initial = true`): it then rejoins the group",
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
                "{}. Put its newest directory back, or start the other nodes: a majority readmits {from} like a \
                 node with a lost disk. If no majority is left, see `quorate recover --help`",
                outdated(*at, *from),
            ),
            Refusal::Unconfirmed { at } => write!(
                f,
                "the directory of {at} was copied or moved, so it votes only once the other nodes confirm that it is not outdated. \
                 Start them all. If one is lost for good, see docs/operate/copies.md",
            ),
            Refusal::NotEncrypted { at, from } => write!(
                f,
                "{at} takes encrypted links only, and {} does not encrypt: give it a [tls] section in its \
                 configuration",
                from.node
            ),
            Refusal::OtherCertificate { at, from } => write!(
                f,
                "{at} received a certificate that does not belong to {}: it must have the name {}",
                from.node,
                quorate_tls::name_of(from.node.machine())
            ),
            Refusal::Garbled { at, what } => write!(f, "{at} expected a handshake: {what}"),
        }
    }
}

/// Returns the error text for a directory whose history differs from the one that `at` recorded.
pub(crate) fn outdated(at: NodeId, from: NodeId) -> String {
    format!(
        "the directory of {from} is an older copy, or has run in another cluster: it lacks data that {from} has confirmed to {at}"
    )
}

impl std::error::Error for Refusal {}

impl Refusal {
    /// Converts an error in a handshake frame into a refusal.
    pub fn of_frame(at: NodeId, error: FrameError) -> Refusal {
        match error {
            FrameError::Version(theirs) => Refusal::Version { at, theirs },
            other => Refusal::Garbled { at, what: other.to_string() },
        }
    }
}

/// Whether an accepted node's pin is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinState {
    /// The pin is durable, so the handshake may complete.
    Saved,
    /// The pin must be saved first.
    Unsaved,
}

/// The accepted incarnation of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins {
    saved: BTreeMap<NodeId, Incarnation>,
    /// Pins that are not yet known to be durable.
    pending: BTreeMap<NodeId, Incarnation>,
}

impl Pins {
    /// Creates the set from the durable pins.
    pub fn new(saved: BTreeMap<NodeId, Incarnation>) -> Self {
        Pins { saved, pending: BTreeMap::new() }
    }

    /// Compares a member with its node's pin, and creates the pin if it is missing. `Err` holds the
    /// pinned incarnation.
    pub fn check(&mut self, member: Member) -> Result<PinState, Incarnation> {
        if let Some(&saved) = self.saved.get(&member.node) {
            return if saved == member.incarnation { Ok(PinState::Saved) } else { Err(saved) };
        }
        let pending = *self.pending.entry(member.node).or_insert(member.incarnation);
        if pending == member.incarnation { Ok(PinState::Unsaved) } else { Err(pending) }
    }

    /// Returns all pins to write to disk, including the durable ones.
    pub fn to_save(&self) -> Vec<Member> {
        let all = self.saved.iter().chain(&self.pending);
        all.map(|(&node, &incarnation)| Member { node, incarnation }).collect()
    }

    /// Marks these pins as durable. Returns any that conflict with existing pins; this node never
    /// requested them.
    pub fn on_saved(&mut self, members: Vec<Member>) -> Vec<Member> {
        let strange = |pins: &mut Pins, member: &Member| match pins.check(*member) {
            Ok(_) => {
                pins.pending.remove(&member.node);
                pins.saved.insert(member.node, member.incarnation);
                false
            }
            Err(_) => true,
        };
        members.into_iter().filter(|member| strange(self, member)).collect()
    }
}

/// Validates a Hello on the listening side. `known` returns whether a node is a peer.
pub fn judge_hello(
    identity: &Identity,
    known: impl Fn(NodeId) -> bool,
    pins: &mut Pins,
    hello: &Hello,
) -> Result<PinState, Refusal> {
    let at = identity.me.node;
    same_cluster(identity, &hello.cluster_id, hello.from)?;
    if hello.to != at {
        return Err(Refusal::OtherNode { found: at, wanted: hello.to });
    }
    if !known(hello.from.node) {
        return Err(Refusal::UnknownNode { at, from: hello.from });
    }
    check_incarnation(at, pins, hello.from, hello.founder)
}

/// Validates a Welcome on the dialling side. `wanted` is the node that was dialled.
pub fn judge_welcome(
    identity: &Identity,
    wanted: NodeId,
    pins: &mut Pins,
    welcome: &Welcome,
) -> Result<PinState, Refusal> {
    same_cluster(identity, &welcome.cluster_id, welcome.from)?;
    if welcome.from.node != wanted {
        return Err(Refusal::OtherNode { found: welcome.from.node, wanted });
    }
    check_incarnation(identity.me.node, pins, welcome.from, welcome.founder)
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

fn check_incarnation(
    at: NodeId,
    pins: &mut Pins,
    from: Member,
    founder: bool,
) -> Result<PinState, Refusal> {
    if !founder {
        return Ok(PinState::Saved);
    }
    pins.check(from).map_err(|pinned| Refusal::OtherLife { at, from, pinned })
}
