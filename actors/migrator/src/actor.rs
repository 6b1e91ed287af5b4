//! Connects the migrator's core to its mailbox and to other actors.

use quorate_kvserver::{Command, Machine, Reply};
use quorate_protocol::{GroupId, Name, Out};
use quorate_rsm::{Answers, Message as ToRsm, Placing, Request, Submit};
use quorate_runtime::{Directory, Effects, Mailbox, PlainActor, PlainCore, Sender};
use quorate_shardmaster::Message as ToMaster;

use crate::{
    core::{Migrator, Outbound},
    messages::Message,
};

/// The actors that the migrator sends to.
#[derive(Clone)]
pub struct Wiring {
    /// The rsm of its replica.
    pub rsm: Mailbox<ToRsm<Machine>>,
    /// Receives the rsm's replies to local reads.
    pub peeked: Sender<Answers<Reply>>,
    /// Receives the rsm's replies to submitted commands.
    pub answered: Sender<Answers<Reply>>,
    /// The migrators of all groups.
    pub migrators: Directory<Message>,
    /// The shardmasters.
    pub masters: Directory<ToMaster>,
}

impl Wiring {
    /// Creates the wiring for the migrator that owns `mailbox`.
    pub fn new(
        mailbox: &Mailbox<Message>,
        rsm: Mailbox<ToRsm<Machine>>,
        migrators: Directory<Message>,
        masters: Directory<ToMaster>,
    ) -> Self {
        let to = mailbox.clone();
        let peeked = Sender::from_fn(move |from, answers| to.send(from, Message::Peeked(answers)));
        let to = mailbox.clone();
        let answered =
            Sender::from_fn(move |from, answers| to.send(from, Message::Answered(answers)));
        Wiring { rsm, peeked, answered, migrators, masters }
    }
}

/// The migrator's actor.
pub type MigratorActor = PlainActor<Migrator, Wiring>;

impl PlainCore for Migrator {
    fn start(&mut self, out: &mut Out<Self>) {
        Migrator::start(self, out);
    }
}

impl Effects<Migrator> for Wiring {
    fn perform(&mut self, me: Name, outbound: Outbound) {
        match outbound {
            Outbound::Peek { token, command } => {
                let (commands, reply) = (vec![(token, command)], self.peeked.clone());
                self.rsm.send(me, ToRsm::Peek { commands, reply });
            }
            Outbound::Submit { client_id, serial, acked_below, command } => {
                let request: Request<Command> =
                    Request { client_id, serial, acked_below, after: 0, command };
                let (placing, reply) = (Placing::UntilApplied, self.answered.clone());
                let submit =
                    Submit { requests: vec![(serial, request)], placing, expires_ms: 0, reply };
                self.rsm.send(me, ToRsm::Submit(submit));
            }
            Outbound::Migrator(group, node, message) => {
                self.migrators.send(me, group, node, message);
            }
            Outbound::Warning(text) => tracing::warn!(actor = %me, "{text}"),
            Outbound::Master(node, message) => {
                self.masters.send(me, GroupId(0), node, message);
            }
        }
    }
}
