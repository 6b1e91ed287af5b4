//! Lets a command that holds up its connection share its round with the requests that have arrived behind it.

use bytes::Bytes;
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{Op, Reply, commands, internal::chain};
use quorate_protocol::FeatureLevel;

use super::{Connection, Seq, pending::changes_users};
use crate::{
    NodeInfo,
    cmd::{self, Action, Shape},
    command_stats::{Access, Completion},
    limits::{CHAIN_BYTES_MAX, CHAIN_REQUESTS_MAX},
    resp::Value,
    session::Replies,
};

/// The names and the arguments of a chain's commands.
pub(super) type Links = Vec<(&'static str, Vec<Bytes>)>;

pub(super) fn bytes_of(args: &[Bytes]) -> usize {
    args.iter().map(Bytes::len).sum()
}

fn is_acl(args: &[Bytes]) -> bool {
    args[0].eq_ignore_ascii_case(b"acl")
}

impl Connection {
    /// Takes the next request out of the input if it is wanted. Anything else keeps its turn in `ahead`.
    fn take_if(&mut self, is_wanted: impl Fn(&[Bytes]) -> bool) -> Option<Vec<Bytes>> {
        match self.decoder.decode().transpose()? {
            Ok(args) if is_wanted(&args) => return Some(args),
            other => self.ahead.push_back(other),
        }
        None
    }

    /// Lets the `ACL` commands behind this request use its query for the users. They have arrived before the query begins.
    pub(super) fn share_users(&mut self, args: &[Bytes]) {
        let mut bytes = 0;
        while is_acl(args)
            && self.ahead.len() == self.shares_users
            && self.shares_users < CHAIN_REQUESTS_MAX
            && bytes < CHAIN_BYTES_MAX
        {
            let Some(next) = self.take_if(is_acl) else { return };
            bytes += bytes_of(&next);
            self.ahead.push_back(Ok(next));
            self.shares_users += 1;
        }
    }

    /// Makes a chain of a blocking command and the commands on keys behind it, or of changes of other users than the
    /// client's own.
    pub(super) fn chain(&mut self, op: &mut Op, node: &NodeInfo) -> Option<Links> {
        // A request that is not executed is read again, so reading it must have no other effect.
        let is_plain = self.session.tracking.is_none()
            && self.session.replies == Replies::On
            && node.monitors.is_empty();
        let may_chain = node.has_one_shard() && node.replicas.have_level(FeatureLevel::LOW_COSTS);
        let Op::Redis(first) = &*op else { return None };
        let (own, is_of_users) = (self.session.identity.name(), changes_users(op));
        let joins = |args: &[Bytes]| match is_of_users {
            true => {
                let is_change = |word: &Bytes| {
                    ["setuser", "deluser"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
                };
                is_acl(args) && args.get(1).is_some_and(is_change) && !args.contains(&own)
            }
            false => commands::find(&args[0])
                .is_some_and(|it| it.keys.first > 0 && it.group != "scripting"),
        };
        if !is_plain || !may_chain || !self.ahead.is_empty() || !joins(&first.args) {
            return None;
        }
        let (mut links, mut ops, mut bytes) =
            (vec![(self.session.last_command, first.args.clone())], vec![op.clone()], op.weight());
        while ops.len() < CHAIN_REQUESTS_MAX && bytes < CHAIN_BYTES_MAX {
            let Some(args) = self.take_if(joins) else { break };
            let refusals = self.session.outbox.refused.len();
            let Action::Operate { op, shape: Shape::Whole } =
                cmd::read(args.clone(), &mut self.session, node)
            else {
                self.session.outbox.refused.truncate(refusals);
                self.ahead.push_back(Ok(args));
                break;
            };
            bytes += op.weight();
            links.push((self.session.last_command, args));
            ops.push(op);
        }
        (ops.len() > 1).then(|| {
            *op = chain(ops);
            links
        })
    }

    /// Returns the replies to a chain's commands, as far as they were executed. The others are read again, one by one.
    pub(super) fn unchain(&mut self, mut links: Links, outcome: Outcome) -> Vec<Value> {
        let answers = match outcome {
            Outcome::Done(Reply::Each(replies)) => {
                replies.into_iter().map(|reply| Shape::Whole.answer(Outcome::Done(reply))).collect()
            }
            // A full store refuses only some of them.
            Outcome::Done(Reply::Error(_)) | Outcome::Refused(Refusal::DiskFull)
                if !is_acl(&links[0].1) =>
            {
                vec![]
            }
            other => vec![Shape::Whole.answer(other); links.len()],
        };
        links.drain(answers.len()..).rev().for_each(|(_, args)| self.ahead.push_front(Ok(args)));
        for (at, ((command, _), answer)) in links.into_iter().zip(&answers).enumerate() {
            self.replies.count_keys(command, answer);
            let (access, has_failed) = (Some(Access::Write), matches!(answer, Value::Error(_)));
            self.answered.extend((at > 0).then_some(Completion {
                command,
                access,
                took_us: 0,
                is_rejected: false,
                has_failed,
            }));
        }
        answers
    }

    /// Answers the last request with any number of replies, and lets the next one begin.
    pub(super) fn answer_each(&mut self, seq: Seq, answers: Vec<Value>) {
        let mut answers = answers.into_iter();
        match answers.next() {
            Some(first) => self.replies.answer(seq, first),
            None => self.replies.withdraw(seq),
        }
        self.replies.flush();
        answers.for_each(|answer| self.push_local(&answer, false));
        self.awaits = false;
    }
}
