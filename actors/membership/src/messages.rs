//! The messages of the membership actor. Plain data.

use derive_more::Display;
use quorate_protocol::labelled;
use quorate_protocol::{Change, Configuration, FeatureLevel, Incarnation, NodeId, log::Testimony};
use serde::{Deserialize, Serialize};

/// A message to the membership actor of a group on a node. `R` is the address of the local
/// replica, and `O` that of an operator. The core only stores addresses and hands them back.
#[derive(Clone, Debug, Serialize, Deserialize, Display)]
#[serde(rename = "Message")]
pub enum Inbound<R, O> {
    /// From another node: requests the member list, and optionally admission. The reply is Members.
    #[serde(rename = "Petition")]
    #[display("JoinRequest {incarnation}{}", labelled(" after life ", wants.as_ref()))]
    JoinRequest {
        /// The incarnation of the sender's data directory.
        incarnation: Incarnation,
        /// `None` only requests the member list. Otherwise the directory wants to replace its
        /// machine's member, and this is the latest generation that it knows. The request is stale
        /// if the group knows a later one.
        wants: Option<u16>,
    },
    /// The answer to JoinRequest: the last configuration that the sender knows to be chosen.
    #[serde(rename = "Told")]
    #[display("Members {configuration}")]
    Members {
        /// The chosen configuration.
        configuration: Configuration,
    },
    /// From the local engine: the current members.
    #[serde(skip)]
    #[display("Configured {_0}")]
    Configured(Configuration),
    /// From the node: the replica has started.
    #[serde(skip)]
    #[display("Begun")]
    Begun(R),
    /// From the files actor: the membership record is durable.
    #[serde(skip)]
    Recorded,
    /// From an operator: change the members, and answer with the outcome.
    #[serde(skip)]
    #[display("Manage {change}")]
    Manage {
        /// The change.
        change: Change,
        /// Receives one reply, or none if this actor crashes first. In that case the change may
        /// have been made.
        reply: O,
    },
    /// From the cluster: whether a machine is reachable.
    #[serde(skip)]
    #[display("Reached {_0} up={_1}")]
    Reached(NodeId, bool),
    /// From another node: an operator's change, which the receiver proposes if it is the leader.
    /// The sender retries until `Configured` includes the change.
    #[serde(rename = "Wish")]
    #[display("ChangeRequest {change}")]
    ChangeRequest {
        /// The change.
        change: Change,
    },
    /// From a machine that has lost its disk and cannot join yet: requests a testimony for the
    /// members that the receiver cannot reach. The reply, if any, is `Testimony`.
    #[display("Testify {incarnation}")]
    Testify {
        /// The incarnation of the sender's data directory.
        incarnation: Incarnation,
        /// The latest generation of its machine that the sender knows.
        life: u16,
    },
    /// A voter's state. The voter sends it to the newcomer that replaces a lost voter, and the
    /// newcomer relays it to the third voter.
    #[display("Testimony {_0}")]
    Testimony(Testimony),
    /// From the local engine: a testimony to send to a newcomer.
    #[serde(skip)]
    #[display("Testified {_0}")]
    Testified(Testimony),
    /// From the local journal: whether the disk has free space. Repeated every second while it is
    /// full.
    #[serde(skip)]
    #[display("Room {}", if *is_full { "Full" } else { "Free" })]
    Room {
        /// True if the disk is full.
        is_full: bool,
    },
    /// From another node: whether its disk is full.
    #[display("Short {short}")]
    Short {
        /// True if the disk is full.
        short: bool,
    },
    /// From another node: the feature level that it supports.
    #[display("Supports {level}")]
    Supports {
        /// The highest feature level.
        level: FeatureLevel,
        /// The run id of the reporting process.
        life: u64,
        /// The id of the `AskSupport` that this answers, or 0 for an unsolicited report.
        question: u64,
    },
    /// From the node that raises the level: asks whether the receiver still supports a higher one.
    /// The reply is `Supports`.
    #[display("AskSupport")]
    AskSupport {
        /// The request id, echoed in the reply.
        question: u64,
    },
    /// From the rsm of this node: the feature level of the group.
    #[serde(skip)]
    #[display("Level {_0}")]
    Level(FeatureLevel),
    /// From the node: the placement actor manages this group, and all nodes of the cluster support
    /// this level.
    #[serde(skip)]
    #[display("Placed level={_0}")]
    Placed(FeatureLevel),
}

/// The outcome of a change that an operator has asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// A majority has agreed on the change. Holds the new configuration.
    Done(Configuration),
    /// The change was already in effect. Holds the current configuration.
    AlreadySo(Configuration),
    /// It was not made and will not be, for this reason.
    Refused(String),
    /// It may have been made, or may still be made.
    Unknown,
}
