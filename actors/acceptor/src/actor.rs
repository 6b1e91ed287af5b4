//! The acceptor's actor and its wiring.

use quorate_protocol::Name;
use quorate_runtime::{DurableActor, Effects, PeerSender, Sender};

use crate::{
    core::{Acceptor, Outbound},
    messages::{Answer, Report},
};

/// The actors that the acceptor sends to.
#[derive(Clone)]
pub struct Wiring {
    /// The proposers of its group.
    pub proposers: PeerSender<Answer>,
    /// The learner of its node.
    pub learner: Sender<Report>,
}

/// The acceptor's actor: recovers from the journal, then serves.
pub type AcceptorActor<J> = DurableActor<Acceptor, J, Wiring>;

impl Effects<Acceptor> for Wiring {
    fn perform(&mut self, me: Name, outbound: Outbound) {
        match outbound {
            Outbound::Answer(node, answer) => self.proposers.send(me, node, answer),
            Outbound::Heard(ballot) => self.proposers.send(me, me.node, Answer::heard(ballot)),
            Outbound::Report(report) => self.learner.send(me, report),
        }
    }
}
