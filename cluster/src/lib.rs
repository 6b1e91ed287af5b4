//! The cluster actor: turns names into mailboxes on other nodes, over TCP.
//!
//! ```text
//!   actor --Envelope--> cluster (n1) ==== TCP: n1's link to n2 ====> cluster (n2) --> actor's Inbox
//!   actor <---------- cluster (n1) <=== TCP: n2's link to n1 ===== cluster (n2)
//! ```
//!
//! It hears [`Message::Send`] from every actor of its node, through [`ClusterHandle`], and puts what comes from other
//! nodes straight into the mailboxes of their receivers. It sends [`PeerEvent`]s to its subscribers, and has pins
//! saved.
//!
//! Each node keeps one connection to each other node, and only sends on it; what is answered
//! comes over the other's own. Sending never waits: what does not fit is dropped and counted, and
//! the protocols above ask again. Nodes may be added, move and be removed at any time
//! ([`Message::Peers`]).
//!
//! # What always holds
//! CLUSTER-1. Envelopes from one actor to another over one connection arrive in the order in which they
//!     were sent; a peer has one connection at a time that is heard, and a new one ends the old.
//! CLUSTER-2. An envelope from a node comes from its pinned incarnation, and the pin was durable before
//!     ([`handshake`]). It does not come from a copy of that directory ([`lineage`]).
//! CLUSTER-3. An envelope's sender lives on the node whose connection it came over.
//! CLUSTER-4. Every queue is bounded, in bytes and in number ([`Bounds`]); what is beyond is dropped and counted
//!     ([`Counters`]). A connection before its handshake holds a few KiB for a few seconds.
//! CLUSTER-5. A crash of the actor costs its connections and what they held, never its port: the others are told
//!     `Down`, and then `Up` after the next handshake.
//! CLUSTER-6. Without faults set, faults draw no chance and take no time.
//!
//! # Deliberately missing
//! - Delivery is not promised, and nothing is sent again: that is the protocols' business.
//! - A pin proves nothing about a forger. Certificates do, where links have to be encrypted
//!   ([`Config::encryption`]); elsewhere the node port belongs in a network of its own.

mod accept;
mod actor;
mod bounds;
mod complaints;
mod copies;
pub mod counters;
mod delay;
pub mod faults;
pub mod frame;
pub mod handshake;
mod hub;
mod inboxes;
pub mod lineage;
mod link;
mod messages;
mod queue;
mod stream;

pub use actor::{ClusterHandle, Config, spawn};
pub use bounds::{
    Bounds, HANDSHAKE_TIMEOUT, LINK_BYTES_MAX, LINK_ENVELOPES_MAX, STRANGERS_MAX,
    UNLINKED_BYTES_MAX, UNLINKED_ENVELOPES_MAX,
};
pub use copies::CopyCheck;
pub use counters::{Counters, Dropped, PeerCounters, PeerView};
pub use faults::{Faults, FaultsError, LinkFaults, Loss, Switches, Verdict};
pub use inboxes::Inboxes;
pub use messages::{LinkEvent, Message, Peer, PeerEvent, TaskPanic};
