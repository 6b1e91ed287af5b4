//! Clients blocked in BLPOP and similar commands.
//!
//! A command that finds no data is queued behind identical commands. Each queue has one readiness
//! query pending at a replica, which replies as soon as there is data. The clients then retry in
//! order until one finds nothing. So each element is popped through the log, by exactly one client.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_clerk::Outcome;
use quorate_kvserver::{Database, Op, RedisCall, Reply, Value, commands};

use super::client::Clients;
use crate::{ConnectionId, GatewayCall, Seq, waiting::BlockingCall};

/// The connection id under which the gateway receives replies to readiness queries. No client has
/// this id.
pub(super) const OWN: ConnectionId = ConnectionId(u64::MAX - 1);

/// Identifies a queue: the command's database and its arguments without the timeout.
pub(super) type QueueKey = (Database, Vec<Bytes>);

/// Clients blocked on the same command.
#[derive(Default)]
struct Queue {
    /// In arrival order.
    waiting: VecDeque<(ConnectionId, Seq, BlockingCall)>,
    /// The id of the pending readiness query.
    pending_query: Option<u64>,
    /// The client that is retrying.
    trying: Option<ConnectionId>,
    /// The keys that have data. Empty means any key.
    ready: Vec<Bytes>,
}

/// What the gateway must do for the blocked clients.
pub(super) enum Effect {
    /// Send this readiness query to the clerk, under this id.
    Ask(u64, Op),
    /// Call [`BlockedClients::retry`] if the users are fresh.
    Retry(QueueKey),
    /// Submit a client's command again.
    Submit(ConnectionId, Seq, Op),
    /// Call [`BlockedClients::on_timer`] at this time, in microseconds since 1970.
    Wake(u64),
}

/// All blocked clients.
#[derive(Default)]
pub(super) struct BlockedClients {
    queues: BTreeMap<QueueKey, Queue>,
    /// The command of each blocked or retrying client, and its queue.
    clients: BTreeMap<ConnectionId, (Seq, QueueKey)>,
    /// The readiness queries in flight, by id.
    questions: BTreeMap<u64, QueueKey>,
    last_question: u64,
    /// The earliest timeout, for which the timer is set.
    until_us: Option<u64>,
    /// CLIENT UNBLOCK calls whose target still has its command in flight.
    unblocking: Vec<UnblockRequest>,
}

/// CLIENT UNBLOCK and its caller.
pub(super) struct UnblockRequest {
    pub(super) client: ConnectionId,
    pub(super) caller: (ConnectionId, Seq),
    pub(super) call: GatewayCall,
}

impl BlockedClients {
    /// Drops the pending queries, which a restarted clerk will never answer.
    pub(super) fn forget_questions(&mut self) {
        self.questions.clear();
        self.queues.values_mut().for_each(|queue| queue.pending_query = None);
    }

    /// Whether a client is blocked or retrying.
    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.clients.contains_key(&id)
    }

    /// The number of blocked clients.
    pub(super) fn len(&self) -> u64 {
        self.clients.len() as u64
    }

    /// Updates the queues when a client has blocked or unblocked.
    pub(super) fn update(&mut self, id: ConnectionId, clients: &mut Clients) -> Vec<Effect> {
        let connection = clients.get_mut(&id).map(|client| &mut client.connection);
        let is_open = |seq| connection.as_ref().is_some_and(|connection| connection.is_open(seq));
        // If the command has ended, wake the next client, which may find more data. This client may
        // already be blocked in its next command.
        let has_ended = self.clients.get(&id).is_some_and(|(seq, _)| !is_open(*seq));
        let ended = if has_ended { self.clients.remove(&id) } else { None };
        let next = ended.and_then(|(_, queue_key)| self.try_next(queue_key, id));
        let Some((seq, waiting)) = connection.and_then(|connection| connection.take_waiting())
        else {
            return next.into_iter().collect();
        };
        let (_, queue_key) =
            self.clients.entry(id).or_insert_with(|| (seq, queue_key(&waiting.call))).clone();
        let queue = self.queues.entry(queue_key.clone()).or_default();
        let is_first = queue.trying.take_if(|trying| *trying == id).is_some();
        let until_us = waiting.until_us;
        match is_first {
            true => queue.waiting.push_front((id, seq, waiting)),
            false => queue.waiting.push_back((id, seq, waiting)),
        }
        let earlier =
            until_us.filter(|until_us| self.until_us.is_none_or(|wakes| *until_us < wakes));
        self.until_us = earlier.or(self.until_us);
        [next, earlier.map(Effect::Wake), self.ask_for(&queue_key)].into_iter().flatten().collect()
    }

    /// Handles the reply to a readiness query.
    pub(super) fn on_ready(&mut self, question: u64, outcome: Outcome) -> Option<Effect> {
        let queue_key = self.questions.remove(&question)?;
        let queue = self.queues.get_mut(&queue_key)?;
        queue.pending_query.take_if(|pending| *pending == question)?;
        match outcome {
            Outcome::Done(Reply::Redis(ready @ (Value::Boolean(true) | Value::Array(_)))) => {
                queue.ready = keys(ready);
                Some(Effect::Retry(queue_key))
            }
            Outcome::Done(_) => self.ask_for(&queue_key),
            // The query failed. The next periodic poll retries it.
            _ => None,
        }
    }

    /// Retries the first blocked client, or all of them if the command consumes nothing.
    pub(super) fn retry(
        &mut self,
        queue_key: &QueueKey,
        clients: &mut Clients,
        clock_us: u64,
    ) -> Vec<Effect> {
        let mut effects = vec![];
        let Some(queue) = self.queues.get_mut(queue_key) else { return effects };
        let only_reads = queue_key.1[0] == "xread";
        while let Some((id, seq, waiting)) = queue.waiting.pop_front() {
            let Some(client) = clients.get_mut(&id) else { continue };
            let mut args = commands::narrowed(&waiting.call.args, &queue.ready);
            if only_reads {
                // As a plain read it needs no log entry, so no replica keeps a reply for each client.
                args = without_block(&args);
            }
            // The original timestamp would set the store's clock back.
            let unix_us = clock_us;
            let op =
                Op::Redis(RedisCall { args, unix_us, is_read: only_reads, ..waiting.call.clone() });
            if !client.connection.try_again(seq, waiting) {
                continue;
            }
            effects.push(Effect::Submit(id, seq, op));
            if !only_reads {
                queue.trying = Some(id);
                return effects;
            }
        }
        effects.extend(self.ask_for(queue_key));
        effects
    }

    /// Returns the clients that have timed out, and the timer for the others.
    pub(super) fn on_timer(&mut self, now_us: u64) -> (Vec<ConnectionId>, Option<Effect>) {
        let (mut over, mut next) = (vec![], None);
        for queue in self.queues.values() {
            for (id, _, waiting) in &queue.waiting {
                match waiting.until_us {
                    Some(until_us) if until_us <= now_us => over.push(*id),
                    Some(until_us) => next = Some(next.map_or(until_us, |n: u64| n.min(until_us))),
                    None => {}
                }
            }
        }
        self.until_us = next;
        (over, next.map(Effect::Wake))
    }

    /// Defers a CLIENT UNBLOCK until it is known whether the target blocks.
    pub(super) fn unblock_later(&mut self, unblocking: UnblockRequest) {
        self.unblocking.push(unblocking);
    }

    /// Takes the deferred CLIENT UNBLOCK calls whose targets have blocked or finished.
    pub(super) fn take_unblocks(&mut self, clients: &Clients) -> Vec<UnblockRequest> {
        if self.unblocking.is_empty() {
            return vec![];
        }
        let is_ready = |request: &mut UnblockRequest| {
            !clients.get(&request.client).is_some_and(|client| client.connection.may_wait())
        };
        self.unblocking.extract_if(.., is_ready).collect()
    }

    /// The clients that disconnected while blocked.
    pub(super) fn disconnected(&self, clients: &Clients) -> Vec<ConnectionId> {
        self.clients.keys().filter(|id| !clients.contains_key(id)).copied().collect()
    }

    /// Returns a readiness query for each queue that lacks one.
    pub(super) fn ask_for_all(&mut self) -> Vec<Effect> {
        let all: Vec<QueueKey> = self.queues.keys().cloned().collect();
        all.iter().filter_map(|queue_key| self.ask_for(queue_key)).collect()
    }

    /// Returns a readiness query, which a replica answers once there is data.
    fn ask_for(&mut self, queue_key: &QueueKey) -> Option<Effect> {
        let queue = self.queues.get_mut(queue_key)?;
        let Some((.., waiting)) = queue.waiting.front() else {
            if queue.trying.is_none() {
                self.queues.remove(queue_key);
            }
            return None;
        };
        if queue.pending_query.is_some() || queue.trying.is_some() {
            return None;
        }
        self.last_question += 1;
        let question = self.last_question;
        self.questions.insert(question, queue_key.clone());
        queue.pending_query = Some(question);
        let read = Op::Redis(RedisCall { is_read: true, ..waiting.call.clone() });
        Some(Effect::Ask(question, read))
    }

    fn try_next(&mut self, queue_key: QueueKey, id: ConnectionId) -> Option<Effect> {
        let queue = self.queues.get_mut(&queue_key)?;
        let has_tried = queue.trying.take_if(|trying| *trying == id).is_some();
        queue.waiting.retain(|(waiting, ..)| *waiting != id);
        match has_tried {
            true => Some(Effect::Retry(queue_key)),
            false => self.ask_for(&queue_key),
        }
    }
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

fn queue_key(call: &RedisCall) -> QueueKey {
    (call.database, commands::awaited(&call.args))
}
