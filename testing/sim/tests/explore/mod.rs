//! Exhaustive model checking of the real cores, with stateright.
//!
//! ```text
//!   world        nodes, a network, a disk per node, clients, a nemesis: every interleaving
//!   driven_core  one core and its driver: records first, then sends; timers that may fire
//!   paxos        a node's acceptor, proposer and learner, wired together, and their invariants
//!   raft         the same for a Raft peer
//!   wiped        an acceptor loses its disk, and returns under a new or its old identity
//! ```
//!
//! To add an engine, implement [`Engine`](world::Engine): wrap its cores in `DrivenCore`, and
//! define its messages and invariants.

#![allow(dead_code, unreachable_pub, reason = "what a second engine needs is kept whole")]

pub mod driven_core;
pub mod paxos;
pub mod raft;
pub mod wiped;
pub mod world;
