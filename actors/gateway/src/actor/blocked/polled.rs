//! Blocked commands that no group queues: those that consume nothing, and those on keys of several groups.
//!
//! Commands that wait for the same data share a queue, which has one readiness query pending at a replica. When there is data,
//! the clients retry in order until one finds nothing. So each element is popped through the log, by exactly one client.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_clerk::Outcome;
use quorate_kvserver::{Database, Key, Op, RedisCall, Reply, Value, commands};

use crate::{ConnectionId, waiting::BlockingCall};

/// The database of a queue's commands, and what they wait for.
pub(super) type QueueKey = (Database, Vec<Bytes>);

/// A client, behind the number of its arrival.
type Member = (u64, ConnectionId);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// It needs a query.
    #[default]
    Unasked,
    Asked,
    Failed,
    /// Its next client may find data.
    Ready,
    Trying(ConnectionId),
}

#[derive(Default)]
struct Queue {
    waiting: BTreeSet<Member>,
    phase: Phase,
    /// The keys that have data. Empty means any key.
    ready: Vec<Key>,
}

#[derive(Default)]
pub(super) struct Polled {
    queues: BTreeMap<QueueKey, Queue>,
    /// The queues that may be in these phases.
    unasked: BTreeSet<QueueKey>,
    ready: BTreeSet<QueueKey>,
}

fn queue_key(BlockingCall { call, .. }: &BlockingCall) -> QueueKey {
    match call.command().map(|command| command.group) {
        Some(kind @ ("list" | "sorted-set")) => {
            let keys = BTreeSet::from_iter(commands::awaited_keys(call).cloned());
            (call.database, [Bytes::from_static(kind.as_bytes())].into_iter().chain(keys).collect())
        }
        _ => (call.database, commands::awaited(&call.args)),
    }
}

impl Polled {
    fn enter(&mut self, key: QueueKey, phase: Phase) {
        let Some(queue) = self.queues.get_mut(&key) else { return };
        queue.phase = phase;
        match phase {
            Phase::Unasked => _ = self.unasked.insert(key),
            Phase::Ready => _ = self.ready.insert(key),
            _ => {}
        }
    }

    pub(super) fn insert(&mut self, member: Member, call: &BlockingCall) {
        let key = queue_key(call);
        let queue = self.queues.entry(key.clone()).or_default();
        queue.waiting.insert(member);
        self.unasked.extend((queue.phase == Phase::Unasked).then_some(key));
    }

    pub(super) fn remove(&mut self, member: Member, call: &BlockingCall) {
        self.queues.entry(queue_key(call)).and_modify(|queue| _ = queue.waiting.remove(&member));
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = ConnectionId> {
        self.queues.values().flat_map(|queue| &queue.waiting).map(|(_, id)| *id)
    }

    fn after_try(&mut self, id: ConnectionId, call: &BlockingCall, phase: Phase) {
        let key = (!self.queues.is_empty()).then(|| queue_key(call));
        let has_tried =
            |key: &QueueKey| self.queues.get(key).is_some_and(|it| it.phase == Phase::Trying(id));
        key.filter(has_tried).into_iter().for_each(|key| self.enter(key, phase));
    }

    /// Notes that a command has ended. If it has found data, the next one may find more.
    pub(super) fn on_ended(&mut self, id: ConnectionId, call: &BlockingCall) {
        self.after_try(id, call, Phase::Ready);
    }

    /// Notes that a command has found nothing.
    pub(super) fn on_nothing(&mut self, id: ConnectionId, call: &BlockingCall) {
        self.after_try(id, call, Phase::Unasked);
    }

    /// Takes the queues that need a query, each with one of its clients. Drops those that are empty.
    pub(super) fn take_unasked(&mut self) -> Vec<(QueueKey, ConnectionId)> {
        let mut unasked = vec![];
        for key in std::mem::take(&mut self.unasked) {
            let Some(queue) = self.queues.get_mut(&key).filter(|it| it.phase == Phase::Unasked)
            else {
                continue;
            };
            queue.phase = Phase::Asked;
            match queue.waiting.first() {
                Some((_, id)) => unasked.push((key, *id)),
                None => _ = self.queues.remove(&key),
            }
        }
        unasked
    }

    pub(super) fn on_answer(&mut self, key: &QueueKey, outcome: Outcome) {
        let phase = match outcome {
            Outcome::Done(Reply::Redis(ready @ (Value::Boolean(true) | Value::Array(_)))) => {
                self.queues.entry(key.clone()).and_modify(|queue| queue.ready = keys(ready));
                Phase::Ready
            }
            Outcome::Done(_) => Phase::Unasked,
            _ => Phase::Failed,
        };
        self.enter(key.clone(), phase);
    }

    pub(super) fn forget_failures(&mut self) {
        let failed = self.queues.iter().filter(|(_, queue)| queue.phase == Phase::Failed);
        for key in Vec::from_iter(failed.map(|(key, _)| key.clone())) {
            self.enter(key, Phase::Unasked);
        }
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the clients that are to retry, with the keys that have data: the first of each queue, or all if they consume nothing.
    pub(super) fn take_ready(&mut self) -> Vec<(ConnectionId, Vec<Key>)> {
        let mut all = vec![];
        for key in std::mem::take(&mut self.ready) {
            let Some(Queue { waiting, ready, .. }) = self.queues.get(&key) else { continue };
            let only_reads = key.1[0] == "xread";
            let ids = waiting.iter().take(if only_reads { usize::MAX } else { 1 });
            all.extend(ids.map(|(_, id)| (*id, ready.clone())));
            let trying = waiting.first().filter(|_| !only_reads).map(|(_, id)| Phase::Trying(*id));
            self.enter(key, trying.unwrap_or_default());
        }
        all
    }
}

/// A further attempt of a command, at the keys that are `ready`.
pub(super) fn attempt(call: &RedisCall, ready: &[Key], clock_us: u64) -> Op {
    let is_read = call.command().is_some_and(|command| command.name == "xread");
    let args = commands::narrowed(&call.args, ready);
    // As a plain read it needs no log entry, so no replica keeps a reply for each client.
    let args = if is_read { without_block(&args) } else { args };
    // The original timestamp would set the store's clock back.
    Op::Redis(RedisCall { args, unix_us: clock_us, is_read, ..call.clone() })
}

/// Removes the BLOCK options of a valid XREAD. Each of its options has one value.
fn without_block(args: &[Bytes]) -> Vec<Bytes> {
    let streams = args.iter().position(|arg| arg.eq_ignore_ascii_case(b"STREAMS")).unwrap_or(1);
    let options = args[1..streams].chunks(2).filter(|pair| !pair[0].eq_ignore_ascii_case(b"BLOCK"));
    args[..1].iter().chain(options.flatten()).chain(&args[streams..]).cloned().collect()
}

/// Extracts the keys from a readiness reply.
fn keys(answer: Value) -> Vec<Bytes> {
    let Value::Array(keys) = answer else { return vec![] };
    let key = |value| if let Value::Bulk(key) = value { Some(key) } else { None };
    keys.into_iter().filter_map(key).collect()
}
