//! Messages that arrive before the checkpoint has been read.

use quorate_protocol::Name;

use super::{archiving::Archiving, mailbox::Message};
use crate::{machine::ReplicatedMachine, messages::Outcome};

/// The messages that wait for the replica, with their senders.
pub(crate) struct Backlog<M: ReplicatedMachine> {
    pub(crate) messages: Vec<(Name, Message<M>)>,
    pub(crate) archiving: Vec<Archiving>,
    requests: usize,
    requests_max: usize,
}

impl<M: ReplicatedMachine> Backlog<M> {
    pub(crate) fn new(requests_max: usize) -> Self {
        Backlog { messages: vec![], archiving: vec![], requests: 0, requests_max }
    }

    /// Whether a message needs the replica.
    pub(crate) fn takes(message: &Message<M>) -> bool {
        matches!(
            message,
            Message::Submit(_)
                | Message::Peek { .. }
                | Message::Engine(_)
                | Message::Snapshots(_)
                | Message::Listen(_)
                | Message::Raise { .. }
        )
    }

    /// Queues a message, or refuses its requests if the backlog is full.
    pub(crate) fn push(&mut self, from: Name, message: Message<M>, me: Name) {
        if let Message::Submit(submit) = &message {
            if self.requests + submit.requests.len() > self.requests_max {
                let answers = submit.requests.iter().map(|(token, _)| (*token, Outcome::Busy));
                return submit.reply.send(me, answers.collect());
            }
            self.requests += submit.requests.len();
        }
        self.messages.push((from, message));
    }
}
