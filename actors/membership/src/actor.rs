//! The membership actor.

use std::path::PathBuf;

use quorate_persistence::{FileEvent, FilesMessage, Writer};
use quorate_protocol::{Configuration, FeatureLevel, GroupId, Name, NodeId, Out};
use quorate_runtime::{Directory, Effects, Mailbox, PlainActor, PlainCore, Sender};

use crate::{
    core::{Membership, Outbound},
    messages::Message,
    record::MembershipRecord,
};

/// The actors that a membership actor sends to.
#[derive(Clone)]
pub struct Wiring {
    /// The membership actors of its group on the other nodes.
    pub peers: Directory<Message>,
    /// The node's files actor.
    pub files: Mailbox<FilesMessage>,
    /// The file that says which member this node is, and where to report that it is durable.
    pub record: (PathBuf, Sender<FileEvent>),
    /// Gets the feature level of the group from the rsm.
    pub level: Sender<FeatureLevel>,
    /// Starts the replica.
    pub begin: Sender<(GroupId, NodeId, Configuration)>,
    /// Gets the members as other nodes report them.
    pub heard: Sender<Configuration>,
    /// Receives the reason when the node is no longer a member.
    pub gone: Sender<(GroupId, String)>,
}

/// Returns the sender on which the files actor reports that the membership record is durable.
pub fn recorded(membership: &Mailbox<Message>) -> Sender<FileEvent> {
    let to = membership.clone();
    Sender::from_fn(move |from, event| {
        if let FileEvent::Saved { .. } = event {
            to.send(from, Message::Recorded);
        }
    })
}

/// The actor that runs a [`Membership`].
pub type MembershipActor = PlainActor<Membership, Wiring>;

impl PlainCore for Membership {
    fn start(&mut self, out: &mut Out<Self>) {
        Membership::start(self, out);
    }
}

impl Effects<Membership> for Wiring {
    fn perform(&mut self, me: Name, outbound: Outbound) {
        match outbound {
            Outbound::Peers(machines, message) => {
                for machine in machines {
                    self.peers.send(me, me.group, machine, message.clone());
                }
            }
            Outbound::Engine(engine, request) => engine.send(me, request),
            Outbound::Room(rsm, room) => rsm.send(me, room),
            Outbound::Raise(rsm, level) => rsm.send(me, (level, self.level.clone())),
            Outbound::Record(node, configuration) => {
                let writer = Writer::of(MembershipRecord::new(node, configuration).encode());
                let (path, reply) = self.record.clone();
                self.files.send(me, FilesMessage::Save { path, id: 0, writer, reply });
            }
            Outbound::Begin(node, configuration) => {
                self.begin.send(me, (me.group, node, configuration));
            }
            Outbound::Gone(why) => self.gone.send(me, (me.group, why)),
            Outbound::Reported(configuration) => self.heard.send(me, configuration),
            Outbound::ChangeOutcome(reply, outcome) => reply.send(me, outcome),
            Outbound::Warn(text) => tracing::warn!(actor = %me, "{text}"),
        }
    }
}
