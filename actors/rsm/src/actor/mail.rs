//! The successor of [`Message`], which is released and so cannot gain variants.

use std::fmt;

use quorate_runtime::{AsideTo, Mailbox, Message as Kinds, Sender};

use super::{
    archiving::Archiving,
    catch_up::FromPeer,
    fetching::Fetched,
    mailbox::{Message, Submit},
};
use crate::{StateMachine, machine::ReplicatedMachine, messages::Changed};

/// A message to the rsm of a node.
#[non_exhaustive]
pub enum Mail<M: ReplicatedMachine> {
    /// From a service, the engine or the files.
    Plain(Message<M>),
    /// From the archiver.
    Archiving(Archiving),
    /// From the rsm of another node.
    Peer(FromPeer),
    /// From the cold tier.
    Fetched(Fetched<M>),
}

impl<M: ReplicatedMachine> Mail<M> {
    /// Returns the rsm's address for plain messages.
    pub fn plain(rsm: &Mailbox<Self>) -> Mailbox<Message<M>> {
        rsm.redirect(|rsm, from, message| rsm.send(from, Mail::Plain(message)))
    }

    /// Returns the rsm's address as released signatures name it: with the machine `F`, in whose place `M` runs.
    pub fn released<F>(rsm: &Mailbox<Self>) -> Mailbox<Message<F>>
    where
        F: StateMachine<Command = M::Command, Reply = M::Reply> + Into<M>,
    {
        rsm.redirect(|rsm, from, message: Message<F>| {
            let message = match message {
                Message::Submit(Submit { requests, placing, reply }) => {
                    Message::Submit(Submit { requests, placing, reply })
                }
                Message::Peek { commands, reply } => Message::Peek { commands, reply },
                Message::Engine(event) => Message::Engine(event),
                Message::File(event) => Message::File(event),
                Message::Restored(state) => Message::Restored(Box::new((*state).convert())),
                Message::Snapshots(event) => Message::Snapshots(event),
                Message::Room(room) => Message::Room(room),
                Message::TakeCheckpoint => Message::TakeCheckpoint,
                Message::Raise { to, reply } => Message::Raise { to, reply },
                Message::Listen(listener) => Message::Listen(listener.map(|listener| {
                    Sender::from_fn(move |from, Changed(changes): Changed<M::Changes>| {
                        listener.send(from, Changed(changes.map(|it| Box::new(it) as _)));
                    })
                })),
                Message::Stop => Message::Stop,
                Message::AskStatus(reply) => Message::AskStatus(reply),
                Message::AskChecksum { from, reply } => Message::AskChecksum { from, reply },
                Message::Checksum(sum) => Message::Checksum(sum),
            };
            rsm.send(from, Mail::Plain(message));
        })
    }
}

/// The type of an rsm's mailbox: [`Mail`] in a node, and [`Message`] in a released program that starts the actor itself.
pub trait RsmMessage<M: ReplicatedMachine>: Kinds + Into<Mail<M>> {
    /// Returns the rsm's address for all its messages.
    fn address(rsm: &Mailbox<Self>) -> Mailbox<Mail<M>>;
}

impl<M: ReplicatedMachine> RsmMessage<M> for Mail<M> {
    fn address(rsm: &Mailbox<Self>) -> Mailbox<Self> {
        rsm.clone()
    }
}

impl<M: ReplicatedMachine> RsmMessage<M> for Message<M> {
    fn address(rsm: &Mailbox<Self>) -> Mailbox<Mail<M>> {
        rsm.redirect(|rsm, from, mail| match mail {
            Mail::Plain(message) => rsm.send(from, message),
            mail => rsm.send_aside(mail),
        })
    }
}

impl<M: ReplicatedMachine> AsideTo<Message<M>> for Mail<M> {}

impl<M: ReplicatedMachine> From<Message<M>> for Mail<M> {
    fn from(message: Message<M>) -> Self {
        Mail::Plain(message)
    }
}

impl<M: ReplicatedMachine> From<Archiving> for Mail<M> {
    fn from(message: Archiving) -> Self {
        Mail::Archiving(message)
    }
}

const PLAIN_KINDS: usize = 14;

const fn with_own_kinds(plain: &[&'static str]) -> [&'static str; PLAIN_KINDS + 3] {
    let mut kinds = [""; PLAIN_KINDS + 3];
    let (first, own) = kinds.split_at_mut(PLAIN_KINDS);
    first.copy_from_slice(plain);
    own.copy_from_slice(&["Archiving", "Peer", "Fetched"]);
    kinds
}

impl<M: ReplicatedMachine> Kinds for Mail<M> {
    const KINDS: &'static [&'static str] = &with_own_kinds(Message::<M>::KINDS);
    const NAMES: &'static [&'static str] = &with_own_kinds(Message::<M>::NAMES);

    fn kind(&self) -> usize {
        match self {
            Mail::Plain(message) => message.kind(),
            Mail::Archiving(_) => PLAIN_KINDS,
            Mail::Peer(_) => PLAIN_KINDS + 1,
            Mail::Fetched(_) => PLAIN_KINDS + 2,
        }
    }
}

impl<M: ReplicatedMachine> fmt::Display for Mail<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mail::Plain(message) => message.fmt(f),
            Mail::Peer(FromPeer(_, message)) => message.fmt(f),
            Mail::Archiving(_) | Mail::Fetched(_) => f.write_str(Self::NAMES[self.kind()]),
        }
    }
}
