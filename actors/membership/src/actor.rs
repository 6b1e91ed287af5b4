//! The membership actor.

use std::path::PathBuf;

use quorate_persistence::{FileEvent, FilesMessage, Room, Writer};
use quorate_protocol::{Configuration, FeatureLevel, GroupId, Name, NodeId, Out, log::Request};
use quorate_runtime::{Directory, Effects, Mailbox, PlainActor, PlainCore, Sender};

use crate::{
    core::{self, MembershipCore},
    messages::{ChangeOutcome, Inbound},
    record::MembershipRecord,
};

/// The actors of a running replica that the membership actor of its node sends to.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Sends requests to the engine.
    pub engine: Sender<Request>,
    /// Reports disk space to the rsm, which accepts writes only while there is space.
    pub room: Sender<Room>,
    /// Asks the rsm to report and raise the group's feature level.
    pub raise: Sender<Raise>,
}

/// A request to an rsm: raise the group to this feature level if it is lower, and report the
/// current level.
pub type Raise = (FeatureLevel, Sender<FeatureLevel>);

type Operator = Sender<ChangeOutcome>;

/// The core as the actor runs it. Its addresses are mailboxes.
pub type Membership = MembershipCore<Replica, Operator>;

/// A message in the membership actor's mailbox.
pub type Message = Inbound<Replica, Operator>;

/// A message from the membership actor, and its receiver.
pub type Outbound = core::Outbound<Replica, Operator>;

quorate_runtime::kinds!(Message {
    JoinRequest as "Petition",
    Members as "Told",
    Configured,
    Begun,
    Recorded,
    Manage,
    Reached,
    ChangeRequest as "Wish",
    Testify,
    Testimony,
    Testified,
    Room,
    Short,
    Supports,
    AskSupport,
    Level,
    Placed
});

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        match self {
            Message::Members { .. } => quorate_runtime::Class::Answer,
            _ => quorate_runtime::Class::Request,
        }
    }

    fn is_urgent(&self) -> bool {
        true
    }
}

impl From<FeatureLevel> for Message {
    fn from(level: FeatureLevel) -> Self {
        Message::Level(level)
    }
}

impl From<Room> for Message {
    fn from(room: Room) -> Self {
        Message::Room { is_full: room == Room::Full }
    }
}

/// The actors that a membership actor sends to.
#[derive(Clone)]
pub struct Wiring {
    /// The membership actors of its group on the other nodes.
    pub peers: Directory<Message>,
    /// The node's files actor.
    pub files: Mailbox<FilesMessage>,
    /// The path of the file with this node's member id, and the receiver of its save confirmation.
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
            Outbound::Engine(replica, request) => replica.engine.send(me, request),
            Outbound::Room { replica, is_full } => {
                replica.room.send(me, if is_full { Room::Full } else { Room::Free });
            }
            Outbound::Raise(replica, level) => replica.raise.send(me, (level, self.level.clone())),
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
