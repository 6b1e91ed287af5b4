//! Performs the outputs of the rsm's core.

use quorate_persistence::FilesMessage;
use quorate_protocol::{Name, log::Request as ToEngine};
use quorate_runtime::{Effects, Mailbox, Node, Sender};

use super::{checkpoints::Checkpoints, checksums::Checksums, mailbox::Message, ports::Ports};
use crate::{
    core::{Outbound, RsmCore},
    machine::ReplicatedMachine,
    messages::{Answers, Changed, Checksum, Outbox, StateChanged},
};

/// The address of a client.
pub(crate) type Client<M> = Sender<Answers<<M as ReplicatedMachine>::Reply>>;

/// The parts of the actor that receive the core's outputs.
pub(crate) struct Shell<M: ReplicatedMachine> {
    pub(crate) node: Node,
    pub(crate) mailbox: Mailbox<Message<M>>,
    pub(crate) ports: Ports,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) checksums: Checksums,
    pub(crate) proposals: Sender<ToEngine>,
    pub(crate) watcher: Option<Sender<StateChanged>>,
    pub(crate) outbox: Option<Sender<Outbox<M::Outbox>>>,
    pub(crate) listener: Option<Sender<Changed<M::Changes>>>,
    /// Whether the last step has notified the watcher.
    pub(crate) has_notified: bool,
}

impl<M: ReplicatedMachine> Effects<RsmCore<M, Client<M>>> for Shell<M> {
    fn perform(&mut self, me: Name, outbound: Outbound<M, Client<M>>) {
        let config = &self.ports.config;
        match outbound {
            Outbound::Engine(request) => self.proposals.send(me, request),
            Outbound::Answers(client, answers) => client.send(me, answers),
            Outbound::Changes(changes) => {
                if let Some(listener) = &self.listener {
                    listener.send(me, changes);
                }
            }
            Outbound::Outbox(outbox) => {
                if let Some(relay) = &self.outbox {
                    relay.send(me, outbox);
                }
            }
            Outbound::Watcher(notice) => {
                self.has_notified = true;
                if let Some(watcher) = &self.watcher {
                    watcher.send(me, notice);
                }
            }
            Outbound::LogBytes(bytes) => self.checkpoints.add_log(bytes),
            Outbound::Garbage(garbage) => {
                self.checkpoints.add_garbage(garbage.bytes);
                self.ports.files(FilesMessage::Drop(garbage.what));
            }
            Outbound::Checksum(index, writer) => {
                self.checksums.begin(self.node.uptime());
                let (path, mailbox) = (config.checkpoints.join("checksum"), self.mailbox.clone());
                let reply = Sender::from_fn(move |from, crc| {
                    mailbox.send(from, Message::Checksum(Checksum { index, crc }))
                });
                self.ports.files(FilesMessage::Checksum { path, writer, reply });
            }
            Outbound::QueueTime(time) => config.stages.queued.observe(time),
            Outbound::CommitTime(time) => config.stages.chosen.observe(time),
            Outbound::Failure(error) => self.node.fatal(me, error.to_string()),
        }
    }
}
