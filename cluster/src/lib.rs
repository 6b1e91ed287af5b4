//! The cluster actor: delivers messages to named actors on other nodes over TCP.
//!
//! ```text
//!   actor --Envelope--> cluster (n1) ==== TCP: n1's link to n2 ====> cluster (n2) --> actor's Inbox
//!   actor <---------- cluster (n1) <=== TCP: n2's link to n1 ===== cluster (n2)
//! ```
//!
//! Local actors send it [`Message::Send`] through [`ClusterHandle`]. It puts messages from other
//! nodes directly into their receivers' mailboxes. It also sends [`PeerEvent`]s to subscribers and
//! requests saves of the pins.
//!
//! Each node keeps one send-only connection to each peer. Replies arrive over the peer's own
//! connection. Sending never blocks: excess envelopes are dropped and counted, and the higher-level
//! protocols retry. Nodes may be added, moved and removed at any time ([`Message::Peers`]).
//!
//! # Invariants
//! CLUSTER-1. Envelopes from one actor to another over one connection arrive in the order sent. A peer has one active
//!     incoming connection, and a new one closes the old. Held by `new_connection_from_a_peer_replaces_its_old_one` and
//!     `two_nodes_exchange_envelopes_in_order`.
//! CLUSTER-2. An envelope from a node comes from its pinned incarnation, whose pin is already durable ([`handshake`]).
//!     It does not come from a copy of that directory ([`lineage`]). Held by
//!     `incarnation_pin_is_durable_before_the_handshake_completes`,
//!     `dialler_checks_the_cluster_node_and_incarnation_of_its_peer` and
//!     `copied_directory_running_elsewhere_never_mixes_with_its_original`.
//! CLUSTER-3. An envelope's sender runs on the node whose connection delivered it. Held by
//!     `peer_that_violates_the_protocol_is_disconnected_and_others_are_served`.
//! CLUSTER-4. Every queue is bounded in bytes and in length ([`Bounds`]). The excess is dropped and counted
//!     ([`Counters`]). A connection before its handshake holds a few KiB for a few seconds. Held by
//!     `queue_to_a_peer_that_does_not_read_is_bounded`, `while_a_link_is_down_only_the_newest_few_envelopes_are_kept`
//!     and `half_open_handshake_times_out_without_affecting_other_peers`.
//! CLUSTER-5. An actor crash loses the connections and their queued data, but never the port. Subscribers receive
//!     `Down`, and then `Up` after the next handshake. Held by
//!     `cluster_actor_keeps_its_address_and_message_order_across_50_crashes`.
//! CLUSTER-6. With no faults set, fault injection consumes no random numbers and adds no delay. Held by
//!     `fault_free_link_delivers_at_once_and_draws_no_random_numbers`.
//!
//! # Non-goals
//! - Reliable delivery. The higher-level protocols handle retransmission.
//! - Authentication by pins. Only certificates authenticate peers, when encryption is required
//!   ([`Config::encryption`]). Otherwise the node port belongs on a private network.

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
pub use copies::{AskGroups, CopyCheck, Halt};
pub use counters::{Counters, DropReason, PeerCounters, PeerView};
pub use faults::{Faults, FaultsError, LinkFaults, Loss, Switches, Verdict};
pub use inboxes::Inboxes;
pub use messages::{LinkEvent, Message, Peer, PeerEvent, TaskPanic};
