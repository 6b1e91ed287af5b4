//! Starts the actors of one replica of one group.

pub(crate) mod actors;
pub(crate) mod config;
pub(crate) mod engine;
pub(crate) mod journal;
pub(crate) mod paxos;
pub(crate) mod raft;
pub(crate) mod settings;
pub(crate) mod timeouts;
pub(crate) mod watchdog;
