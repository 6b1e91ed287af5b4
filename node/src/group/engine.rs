//! Starts a group's consensus engine on one node.

use std::sync::Arc;

use quorate_persistence::JournalMessage;
use quorate_protocol::log::Event;
use quorate_runtime::{Mailbox, Node, Sender, Transport};

use crate::{
    config::Engine as Kind,
    group::{
        config::{Engine, GroupConfig},
        paxos, raft,
    },
};

/// Starts the engine that `config` selects. It sends its events to `events`.
pub fn engine(
    node: &Node,
    config: &GroupConfig,
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
    events: Sender<Event>,
) -> Engine {
    match config.engine {
        Kind::Paxos => paxos::engine(node, config, transport, journal, events),
        Kind::Raft => raft::engine(node, config, transport, journal, events),
    }
}
