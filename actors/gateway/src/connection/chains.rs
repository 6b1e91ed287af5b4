//! Lets a command that holds up its connection share its round with the requests that have arrived behind it.

use bytes::Bytes;
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{Need, Op, RedisCall, Reply, chain, commands};

use super::{Connection, Seq, pending::changes_users};
use crate::{
    NodeInfo,
    cmd::{self, Action, Shape, WatchList},
    command_stats::{Access, Completion},
    limits::{CHAIN_BYTES_MAX, CHAIN_REQUESTS_MAX},
    resp::Value,
    session::Replies,
};

/// A command, a `WATCH` or a transaction in a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    /// The names and the arguments of its requests.
    requests: Vec<(&'static str, Vec<Bytes>)>,
    /// A `WATCH` has none.
    shape: Option<Shape>,
}

pub(super) type Links = Vec<Link>;

pub(super) fn bytes_of(args: &[Bytes]) -> usize {
    args.iter().map(Bytes::len).sum()
}

pub(super) fn is(args: &[Bytes], name: &str) -> bool {
    args[0].eq_ignore_ascii_case(name.as_bytes())
}

fn is_on_keys(args: &[Bytes]) -> bool {
    commands::find(&args[0]).is_some_and(|it| it.keys.first > 0 && it.group != "scripting")
}

impl Connection {
    /// Whether requests may be read before their turn. One that is not executed is read again, so reading it must have no other effect.
    fn may_chain(&self, node: &NodeInfo) -> bool {
        let is_plain = self.session.tracking.is_none()
            && self.session.replies == Replies::On
            && node.monitors.is_empty();
        is_plain && node.has_one_shard()
    }

    /// Makes a chain of a blocking command and the commands on keys behind it, or of changes of other users than the
    /// client's own.
    pub(super) fn chain(&mut self, op: &mut Op, node: &NodeInfo) -> Option<Links> {
        let Op::Redis(first) = &*op else { return None };
        let (own, is_of_users) = (self.session.identity.name(), changes_users(op));
        let joins = |args: &[Bytes]| match is_of_users {
            true => {
                let is_change = |word: &Bytes| {
                    ["setuser", "deluser"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
                };
                is(args, "acl") && args.get(1).is_some_and(is_change) && !args.contains(&own)
            }
            false => is_on_keys(args),
        };
        if !self.may_chain(node) || !self.ahead.is_empty() || !joins(&first.args) {
            return None;
        }
        let first = Link {
            requests: vec![(self.session.last_command, first.args.clone())],
            shape: Some(Shape::Whole),
        };
        self.extend_chain((op, first), node, |own| own.peek(0).is_some_and(joins).then_some(1))
    }

    /// Makes a chain of a `WATCH` whose transaction has arrived behind other commands, and of all such requests that follow.
    pub(super) fn chain_watch(&mut self, call: &RedisCall, node: &NodeInfo) -> Option<(Op, Links)> {
        let may_chain = self.may_chain(node) && self.unchained == 0;
        if !may_chain || self.session.watched != WatchList::default() {
            return None;
        }
        let watches = self.run_of(0, |args| is(args, "watch"));
        let commands = self.run_of(watches, is_on_keys);
        self.transaction_at(commands)?;
        let args = [Bytes::from_static(b"watch")].into_iter().chain(call.args[1..].iter().cloned());
        let first = Link { requests: vec![("watch", args.collect())], shape: None };
        let mut op = Op::Fetch { call: call.clone(), need: Need::Version };
        let links = self.extend_chain((&mut op, first), node, |own| {
            let is_single = own.peek(0).is_some_and(|args| is(args, "watch") || is_on_keys(args));
            if is_single { Some(1) } else { own.transaction_at(0) }
        })?;
        Some((op, links))
    }

    /// The request at a position behind the present one, if it has arrived.
    pub(super) fn peek(&mut self, at: usize) -> Option<&[Bytes]> {
        while self.ahead.len() <= at {
            self.ahead.push_back(self.decoder.decode().transpose()?);
        }
        self.ahead[at].as_deref().ok()
    }

    /// The position behind the wanted requests from `at` on, as far as a chain could take them.
    fn run_of(&mut self, mut at: usize, is_wanted: fn(&[Bytes]) -> bool) -> usize {
        let mut bytes = 0;
        while at < CHAIN_REQUESTS_MAX
            && bytes < CHAIN_BYTES_MAX
            && let Some(args) = self.peek(at).filter(|args| is_wanted(args))
        {
            (at, bytes) = (at + 1, bytes + bytes_of(args));
        }
        at
    }

    /// The position behind the transaction at `at`, if it has arrived and has only commands on keys.
    fn transaction_at(&mut self, at: usize) -> Option<usize> {
        self.peek(at).filter(|args| is(args, "multi"))?;
        let end = self.run_of(at + 1, is_on_keys);
        self.peek(end).filter(|args| is(args, "exec")).map(|_| end + 1)
    }

    /// Turns an operation into a chain. `next` tells how many requests the next link has. Returns `None` if there is no second link.
    fn extend_chain(
        &mut self,
        (op, first): (&mut Op, Link),
        node: &NodeInfo,
        next: impl Fn(&mut Connection) -> Option<usize>,
    ) -> Option<Links> {
        let (mut links, mut ops, mut requests, mut bytes) =
            (vec![first], vec![op.clone()], 1, op.weight());
        while requests < CHAIN_REQUESTS_MAX
            && bytes < CHAIN_BYTES_MAX
            && let Some(count) = next(self)
            && let Some((link, op)) = self.read_link(count, node)
        {
            (requests, bytes) = (requests + count, bytes + op.weight());
            links.push(link);
            ops.push(op);
        }
        (ops.len() > 1).then(|| {
            *op = chain(ops);
            links
        })
    }

    /// Reads the next requests as one link. If one of them is refused, they all keep their turns.
    fn read_link(&mut self, count: usize, node: &NodeInfo) -> Option<(Link, Op)> {
        let (refusals, watched) =
            (self.session.outbox.refused.len(), std::mem::take(&mut self.session.watched));
        let (mut requests, mut action) = (Vec::with_capacity(count), Action::Answer(Value::OK));
        for args in self.ahead.range(..count).flatten() {
            if !matches!(action, Action::Answer(Value::Simple(_))) {
                break;
            }
            action = cmd::read(args.clone(), &mut self.session, node);
            requests.push((self.session.last_command, args.clone()));
        }
        (self.session.transaction, self.session.watched) = (None, watched);
        let (op, shape) = match action {
            Action::Operate { op, shape: shape @ (Shape::Whole | Shape::Each(_)) }
                if requests.len() == count =>
            {
                (op, Some(shape))
            }
            Action::Watch(call) => (Op::Fetch { call, need: Need::Version }, None),
            _ => {
                self.session.outbox.refused.truncate(refusals);
                return None;
            }
        };
        self.ahead.drain(..count);
        Some((Link { requests, shape }, op))
    }

    /// Returns the replies to a chain's requests, as far as they were executed. The others are read again, one by one.
    pub(super) fn unchain(&mut self, mut links: Links, outcome: Outcome) -> Vec<Value> {
        let outcomes = match outcome {
            Outcome::Done(Reply::Each(replies)) => replies.into_iter().map(Outcome::Done).collect(),
            // A full store refuses only some of them.
            Outcome::Done(Reply::Error(_)) | Outcome::Refused(Refusal::DiskFull)
                if !is(&links[0].requests[0].1, "acl") =>
            {
                vec![]
            }
            other => vec![other; links.len()],
        };
        let again = Vec::from_iter(
            links.drain(outcomes.len().min(links.len())..).flat_map(|link| link.requests),
        );
        self.unchained = again.len() + usize::from(!again.is_empty());
        again.into_iter().rev().for_each(|(_, args)| self.ahead.push_front(Ok(args)));
        let mut answers = vec![];
        for (Link { requests, shape }, outcome) in links.into_iter().zip(outcomes) {
            let mut last = Some(self.answer_link(shape, outcome));
            for (at, (command, _)) in requests.iter().enumerate() {
                let (answer, access) = match last.take_if(|_| at + 1 == requests.len()) {
                    Some(answer) => (answer, Some(Access::Write)),
                    None => (if at == 0 { Value::OK } else { Value::simple("QUEUED") }, None),
                };
                access.inspect(|_| self.replies.count_keys(command, &answer));
                let has_failed = matches!(answer, Value::Error(_));
                let completion =
                    Completion { command, access, took_us: 0, is_rejected: false, has_failed };
                self.answered.extend((!answers.is_empty()).then_some(completion));
                answers.push(answer);
            }
        }
        answers
    }

    /// Returns the reply to a link's last request. The session keeps a watch, since its transaction may come after the chain.
    fn answer_link(&mut self, shape: Option<Shape>, outcome: Outcome) -> Value {
        match (shape, outcome) {
            (None, Outcome::Done(Reply::Copies(copies))) => {
                self.session.watched.add(Some(copies.conditions()));
                Value::OK
            }
            (None, failure) => {
                self.session.watched.add(None);
                Shape::Whole.answer(failure)
            }
            (Some(shape), outcome) => {
                if let Shape::Each(_) = shape {
                    self.session.watched = WatchList::default();
                }
                shape.answer(outcome)
            }
        }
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
