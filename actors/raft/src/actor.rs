//! The actor that runs a Raft peer.

use quorate_protocol::{Name, log::Event};
use quorate_runtime::{DurableActor, Effects, Peers, Sender};

use crate::{core::Peer, messages::Message, outputs::Outbound};

/// The actors that a peer sends to.
#[derive(Clone)]
pub struct Wiring {
    /// The peers of its group.
    pub peers: Peers<Message>,
    /// The rsm of its node.
    pub log: Sender<Event>,
}

/// The peer's actor: recovers from the journal, then serves.
pub type RaftActor<J> = DurableActor<Peer, J, Wiring>;

impl Effects<Peer> for Wiring {
    fn perform(&mut self, me: Name, outbound: Outbound) {
        match outbound {
            Outbound::Peers(nodes, message) => self.peers.send_all(me, &nodes, message),
            Outbound::Log(event) => self.log.send(me, event),
        }
    }
}
