//! How the gateway queues, retries and ends a connection's blocking command.

use quorate_kvserver::{Ticket, commands};

use super::{Connection, Seq};
use crate::{resp::Value, waiting::BlockingCall};

impl Connection {
    /// Whether a command in flight will block if it finds no data.
    pub(crate) fn may_wait(&self) -> bool {
        self.may_wait.is_some()
    }

    /// The ticket of that command.
    pub(crate) fn ticket_in_flight(&self) -> Option<Ticket> {
        self.may_wait.as_ref()?.ticket
    }

    /// Whether a command has just blocked, so that [`Connection::take_waiting`] returns it.
    pub(crate) fn begins_to_wait(&self) -> bool {
        self.waiting.is_some()
    }

    /// Takes the command that has just blocked, if any.
    pub(crate) fn take_waiting(&mut self) -> Option<(Seq, BlockingCall)> {
        let waiting = self.waiting.take();
        self.is_waiting = waiting.as_ref().map_or(self.is_waiting, |(seq, _)| Some(*seq));
        waiting
    }

    /// Whether a request has no reply yet.
    pub(crate) fn is_open(&self, seq: Seq) -> bool {
        self.replies.pending(seq).is_some()
    }

    /// Prepares to retry a blocked command. Returns `false` if it is no longer blocked.
    pub(crate) fn try_again(&mut self, seq: Seq, waiting: BlockingCall) -> bool {
        let waits = self.is_waiting.take_if(|is| *is == seq).is_some();
        if waits {
            self.may_wait = Some(waiting);
        }
        waits
    }

    /// Ends the blocked command with the timeout reply.
    pub(crate) fn give_up_waiting(&mut self) {
        self.end_waiting(commands::NOTHING);
    }

    /// Closes the connection without a reply if a command is blocked. A nil reply would falsely report a timeout. After writes
    /// of the same pipeline it gets an error instead, since its library would send those again.
    pub(crate) fn end_if_waiting(&mut self) {
        let Some(seq) = self.is_waiting.or(self.waiting.as_ref().map(|(seq, _)| *seq)) else {
            return;
        };
        if self.replies.has_written_before(seq) {
            self.end_waiting(Value::error(
                "UNBLOCKED the node stops; the command was not executed",
            ));
        } else {
            self.replies.silence(seq);
            self.end();
        }
    }

    /// Unblocks the client with this reply. Returns `false` if it is not blocked.
    pub(crate) fn end_waiting(&mut self, answer: Value) -> bool {
        let waiting = self.waiting.take().map(|(seq, _)| seq);
        let Some(seq) = self.is_waiting.take().or(waiting) else { return false };
        self.awaits = false;
        self.replies.answer(seq, answer);
        self.replies.flush();
        true
    }
}
