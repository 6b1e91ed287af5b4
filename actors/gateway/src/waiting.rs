//! Blocking commands and their deadlines.

use bytes::Bytes;
use quorate_kvserver::{Notice, Op, Owner, RedisCall, RosterId, Ticket, Value, Waiting, commands};
use quorate_redis::waiters;

use crate::{NodeInfo, Session, attachments::with_waiting};

/// A blocking command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockingCall {
    pub(crate) call: RedisCall,
    /// The deadline in microseconds since 1970; `None` blocks indefinitely.
    pub(crate) until_us: Option<u64>,
    last_attempt: Option<Found>,
    /// The group checks this user's rights again when it serves the command.
    user: Bytes,
    /// `None` if no group can queue it.
    pub(crate) ticket: Option<Ticket>,
    /// Its place among the waiters of its keys.
    pub(crate) rank: u64,
    /// `Some` while a group has queued it.
    pub(crate) roster: Option<RosterId>,
}

/// What an attempt found that left its client blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    WrongType,
}

impl BlockingCall {
    pub(crate) fn of(op: &Op, session: &Session, node: &NodeInfo) -> Option<BlockingCall> {
        let Op::Redis(call) = op else { return None };
        call.command().filter(|command| command.may_wait)?;
        let wait_us = commands::waits_us(&call.args)?;
        let until_us = (wait_us > 0).then(|| node.now_us.saturating_add(wait_us));
        let mut waiting = BlockingCall {
            call: call.clone(),
            until_us,
            last_attempt: None,
            user: session.identity.name(),
            ticket: None,
            rank: call.unix_us,
            roster: None,
        };
        waiting.draw_ticket(node.owner(), session.id);
        Some(waiting)
    }

    /// Gives the command a ticket, if it has none and a group can queue it.
    fn draw_ticket(&mut self, owner: Option<Owner>, client: u64) {
        if let Some(owner) =
            owner.filter(|_| self.ticket.is_none() && waiters::kind(&self.call).is_some())
        {
            self.ticket = Some(Ticket { owner, client, number: self.call.unix_us });
            self.call.user = self.user.clone();
        }
    }

    /// The first attempt, if the command has a ticket.
    pub(crate) fn join(&self) -> Option<Op> {
        self.ticket.map(|ticket| with_waiting(self.call.clone(), Waiting::Join(ticket)))
    }

    /// Whether the client is blocked after an attempt with this reply.
    pub(crate) fn goes_on_after(&mut self, reply: &Value) -> bool {
        let was_queued = self.roster.take().is_some();
        if let Some(Notice::Queued { roster, rank, .. }) =
            self.ticket.and_then(|_| Notice::of(reply))
        {
            (self.roster, self.rank) = (Some(roster), rank);
            return true;
        }
        if !matches!(reply, Value::Error(text) if text.starts_with(b"WRONGTYPE")) {
            self.last_attempt = Some(Found::Nothing);
            return commands::goes_on_waiting(&mut self.call, reply);
        }
        // A key may change its type just before a retry. Redis leaves the client blocked then.
        let name = self.call.command().map(|command| command.name);
        match (self.last_attempt.replace(Found::WrongType), name) {
            _ if was_queued => false,
            (None, _) | (_, Some("xreadgroup")) => false,
            // The source was a list again between the two attempts, so the destination is at fault.
            (Some(Found::WrongType), Some("blmove" | "brpoplpush")) => false,
            (Some(_), _) => true,
        }
    }
}
