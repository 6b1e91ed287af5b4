//! Bundles: consecutive operations of a stream that run as one transaction.
//!
//! Redis may also run a pipeline without another client's command in between, so programs expect it. A bundle of
//! several groups takes a few rounds, where its operations would take one round for each change of group.

use quorate_kvserver::{Op, RedisCall, Reply, are_divisible, may_have_long_reply, runs_in_parts};

use crate::{
    limits::{BUNDLE_BYTES_MAX, BUNDLE_KEYS_MAX},
    messages::{Outbound, Outcome, Refusal},
    submission::{Header, Submission},
};

/// A script counts as this many keys, since its work is unknown.
const SCRIPT_KEYS: usize = 16;

/// Whether a command is a script that names one key.
fn is_small_script(call: &RedisCall) -> bool {
    matches!(call.command().map_or("", |command| command.name), "eval" | "evalsha" | "fcall")
        && call.keys().count() == 1
}

fn may_unblock(call: &RedisCall) -> bool {
    !call.is_read && !matches!(call.command().map_or("", |it| it.group), "string" | "hash" | "set")
}

/// The commands of a bundle, or those that an operation would add to one.
pub(crate) fn commands(op: &Op) -> &[Op] {
    match op {
        Op::Atomic { conditions, ops } | Op::Bundle { conditions, ops }
            if conditions.is_empty() && !ops.is_empty() =>
        {
            ops
        }
        op => std::slice::from_ref(op),
    }
}

/// Whether an operation is a bundle that changes nothing.
pub(crate) fn only_reads(op: &Op) -> bool {
    op.bundled().is_some_and(|commands| commands.iter().all(Op::is_read))
}

/// Whether an operation is a command with a client's session, or a bundle with one.
pub(crate) fn has_session(op: &Op) -> bool {
    commands(op).iter().any(|command| matches!(command, Op::Once { .. }))
}

/// Whether an operation is a bundle with sessions. Only a batch checks those, and a transaction would ignore them.
pub(crate) fn needs_batch(op: &Op) -> bool {
    op.bundled().is_some() && has_session(op)
}

/// The calls of a bundle, or the only call of a command.
pub(crate) fn calls(op: &Op) -> impl Iterator<Item = &RedisCall> {
    commands(op).iter().filter_map(Op::call)
}

/// How many of the first submissions fit into one bundle.
pub(crate) fn fitting<'a, U: 'a>(
    submissions: impl Iterator<Item = &'a Submission<U>> + Clone,
    takes_scripts: bool,
) -> usize {
    let (mut keys, mut bytes) = (0, 0);
    let mut fits = |op: &Op| {
        let (Op::Redis(_) | Op::Once { .. }, Some(call)) = (op, op.call()) else { return false };
        keys += match call.only_key() {
            Some(_) => 1,
            None if call.may_stray() => SCRIPT_KEYS,
            None => call.keys().count(),
        };
        bytes += call.weight();
        keys <= BUNDLE_KEYS_MAX
            && bytes <= BUNDLE_BYTES_MAX
            && (runs_in_parts(call) || takes_scripts && is_small_script(call))
    };
    // Blocked clients are served between a bundle's commands, which must not happen within a transaction.
    let is_whole = |ops: &[Op]| !ops.iter().rev().skip(1).filter_map(Op::call).any(may_unblock);
    let all = submissions.take_while(|one| one.header.may_bundle).map(|one| &one.op);
    let each = all.clone().map(commands);
    let length = each.clone().take_while(|ops| is_whole(ops) && ops.iter().all(&mut fits)).count();
    match all.take(length).position(has_session) {
        Some(first) => first.max(each.take(length).take_while(|ops| are_divisible(ops)).count()),
        None => length,
    }
}

/// How many of the first submissions are writes with short replies that fit into one bundle, if there is only one shard.
pub(crate) fn bulk<'a, U: 'a>(submissions: impl Iterator<Item = &'a Submission<U>>) -> usize {
    let (mut bytes, mut may_lower_limit) = (0, false);
    let mut fits = |op: &Op| {
        let Op::Redis(call) = op else { return false };
        let Some(command) = call.command() else { return false };
        let is_setting = command.keys.first == 0 && call.changes_shared_state();
        (bytes, may_lower_limit) = (bytes + call.weight(), may_lower_limit || is_setting);
        // The memory limit is checked before the first command.
        let grows_little = !may_lower_limit && (runs_in_parts(call) || command.name == "msetnx");
        bytes <= BUNDLE_BYTES_MAX
            && (command.keys.first > 0 && !command.may_wait || is_setting && call.slots.is_empty())
            && !may_have_long_reply(op)
            && (grows_little || !call.may_grow())
    };
    submissions.take_while(|one| one.header.may_bundle && fits(&one.op)).count()
}

/// Whether a bundle had no effect, for a reason that may concern only some of its members.
pub(crate) fn is_rejected(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Done(Reply::Error(_))
            | Outcome::Refused(Refusal::KeysUnavailable | Refusal::DiskFull)
    )
}

enum Member {
    Read,
    Write,
    /// A transaction of this many commands.
    Transaction(usize),
}

/// The members of a bundle that is in flight.
pub(crate) struct Bundle<U>(Vec<(Header<U>, Member)>);

impl<U: Clone + PartialEq> Bundle<U> {
    /// Bundles at least one submission; see [`fitting`]. Also returns the submission to send.
    pub(crate) fn pack(
        submissions: impl ExactSizeIterator<Item = Submission<U>>,
    ) -> (Self, Submission<U>) {
        let mut all = Vec::with_capacity(submissions.len());
        let add = |Submission { op, header }| match op {
            Op::Atomic { ops, .. } => {
                let member = Member::Transaction(ops.len());
                all.extend(ops);
                (header, member)
            }
            op => {
                let member = if op.is_read() { Member::Read } else { Member::Write };
                all.push(op);
                (header, member)
            }
        };
        let members: Vec<(Header<U>, Member)> = submissions.map(add).collect();
        let header = members[0].0.clone();
        (Bundle(members), Submission { op: Op::bundle(all), header })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Reverses [`Bundle::pack`]. The submissions will not be bundled again.
    pub(crate) fn unpack(self, bundle: &Op) -> Vec<Submission<U>> {
        let mut all = commands(bundle).iter().cloned();
        let restore = |(header, member)| {
            let op = match member {
                Member::Read | Member::Write => all.next()?,
                Member::Transaction(count) => {
                    Op::Atomic { conditions: vec![], ops: all.by_ref().take(count).collect() }
                }
            };
            Some(Submission { op, header: Header { may_bundle: false, ..header } })
        };
        self.0.into_iter().filter_map(restore).collect()
    }

    /// Gives each member its part of the bundle's outcome.
    pub(crate) fn report<A>(self, outcome: Outcome, sends: &mut Vec<Outbound<U, A>>) {
        let (mut replies, refusal) = match outcome {
            Outcome::Done(Reply::Each(replies)) => (replies.into_iter(), None),
            Outcome::Refused(refusal) => (Default::default(), Some(refusal)),
            _ => (Default::default(), None),
        };
        for (header, member) in self.0 {
            let reply = match member {
                Member::Read | Member::Write => replies.next(),
                Member::Transaction(count) => (replies.len() >= count)
                    .then(|| Reply::Each(replies.by_ref().take(count).collect())),
            };
            let outcome = match (reply, refusal, member) {
                (Some(reply), ..) => Outcome::Done(reply),
                (_, Some(refusal), _) => Outcome::Refused(refusal),
                (.., Member::Read) => Outcome::Refused(Refusal::NoQuorum),
                _ => Outcome::Unknown,
            };
            header.report(outcome, sends);
        }
    }
}
