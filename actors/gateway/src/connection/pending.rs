//! Requests in flight, and how their outcomes are read.

use bytes::Bytes;
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::users::Users;
use quorate_kvserver::{Op, RedisCall, Reply};

use super::{chains::Links, submission::Work};
use crate::{
    NodeInfo, cmd::Shape, command_stats::Access, order::Footprint, resp::Protocol,
    slow_log::CommandStart,
};

/// The source of a pending reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Responder {
    /// The clerk. Its outcome is converted with this shape.
    Clerk(Shape),
    /// The clerk, for reads that go through the log. The operation holds this many reads: this one
    /// and those after it.
    Ordered(Shape, usize),
    /// The clerk, which returns the versions of these keys. The watch list knows the request by this number.
    Versions(Box<RedisCall>, u64),
    /// The clerk, for a chain of these commands.
    Chain(Links),
    /// The shardmaster.
    Master,
    /// The membership actor.
    Membership,
    /// The gateway itself.
    Gateway,
}

/// The state needed to reply to a request in flight.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) responder: Responder,
    pub(super) protocol: Protocol,
    pub(super) silent: bool,
    pub(super) footprint: Footprint,
    /// Whether the request changes the users.
    pub(super) changes_users: bool,
    /// Whether the command blocks if it finds no data.
    pub(super) may_block: bool,
    /// Whether its reply may have stored values.
    pub(super) may_be_long: bool,
    /// The size of its keys and values.
    pub(super) bytes: usize,
    pub(super) begun: CommandStart,
}

impl Pending {
    /// Whether this is a read that may go through the log.
    pub(super) fn may_order(&self, work: &Work, node: &NodeInfo) -> bool {
        let (Work::Operate(op), Responder::Clerk(_) | Responder::Versions(..)) =
            (work, &self.responder)
        else {
            return false;
        };
        // Inside a transaction, XREAD would not report which entry `$` refers to.
        op.is_read() && !self.may_block && node.orders(op)
    }

    /// Makes a read go through the log, as a transaction of one command.
    pub(super) fn order(&mut self, work: &mut Work) {
        let Work::Operate(op) = work else { return };
        let empty = Op::Atomic { conditions: vec![], ops: vec![] };
        *op = Op::Atomic { conditions: vec![], ops: vec![std::mem::replace(op, empty)] };
        self.footprint = Footprint::of(op);
        if let Responder::Clerk(shape) = &self.responder {
            self.responder = Responder::Ordered(shape.clone(), 1);
        }
    }

    pub(super) fn access(&self) -> Option<Access> {
        match &self.responder {
            Responder::Clerk(_) if !self.footprint.is_read() => Some(Access::Write),
            Responder::Chain(_) => Some(Access::Write),
            Responder::Clerk(_) | Responder::Ordered(..) | Responder::Versions(..) => {
                Some(Access::Read)
            }
            Responder::Master | Responder::Membership | Responder::Gateway => None,
        }
    }
}

pub(super) fn changes_users(op: &Op) -> bool {
    match op {
        Op::Redis(call) if !call.is_read => {
            let is_switch = |arg: &Bytes| Users::has_setting(arg);
            call.args[0].eq_ignore_ascii_case(b"acl")
                || call.args[0].eq_ignore_ascii_case(b"config") && call.args.iter().any(is_switch)
        }
        Op::Atomic { ops, .. } | Op::Chain { ops, .. } => ops.iter().any(changes_users),
        _ => false,
    }
}

/// Splits the outcome of `count` reads that went through the log together. An unknown outcome
/// becomes a refusal, because reads have no effects.
pub(super) fn of_reads(outcome: Outcome, count: usize) -> Vec<Outcome> {
    let each = match outcome {
        Outcome::Done(Reply::Each(replies)) if replies.len() == count => {
            return replies.into_iter().map(Outcome::Done).collect();
        }
        Outcome::Unknown | Outcome::Maybe => Outcome::Refused(Refusal::NoQuorum),
        other => other,
    };
    vec![each; count]
}

/// The outcome of a request that was in flight when the clerk restarted.
pub(super) fn lost<R>(is_read: bool) -> Outcome<R> {
    match is_read {
        true => Outcome::Refused(Refusal::NotReady),
        false => Outcome::Unknown,
    }
}
