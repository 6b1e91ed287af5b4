//! Clients blocked in BLPOP and similar commands.
//!
//! A command that finds no data is queued behind identical commands. Each queue has one readiness
//! query pending at a replica, which replies as soon as there is data. The clients then retry in
//! order until one finds nothing. So each element is popped through the log, by exactly one client.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::{Message as ToClerk, Outcome, Outcomes};
use quorate_kvserver::{Database, Op, RedisCall, Reply, Value, commands};
use quorate_runtime::{Context, Sender};

use super::{Gateway, Timer};
use crate::{
    GatewayCall,
    connection::Seq,
    messages::{ConnectionId, Message},
    waiting::BlockingCall,
};

/// The connection id for answers about blocked clients. No client has it.
pub(super) const OWN: ConnectionId = ConnectionId(u64::MAX - 1);

/// Identifies a queue: the command's database and its arguments without the timeout.
type QueueKey = (Database, Vec<Bytes>);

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

/// All blocked clients.
#[derive(Default)]
pub(super) struct BlockedClients {
    queues: BTreeMap<QueueKey, Queue>,
    /// The queue of each blocked or retrying client.
    clients: BTreeMap<ConnectionId, QueueKey>,
    /// The readiness queries in flight, by id.
    questions: BTreeMap<u64, QueueKey>,
    last_question: u64,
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

impl Gateway {
    /// Updates the queues when a client has blocked or unblocked.
    pub(super) fn update_blocked(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let client = self.clients.get_mut(&id);
        let (waits, is_blocked) = client.map_or((None, false), |client| {
            (client.connection.take_waiting(), client.connection.is_blocked())
        });
        let is_known = self.blocked.has(id);
        if waits.is_none() && (is_blocked || !is_known) {
            return;
        }
        let former = self.blocked.clients.remove(&id);
        let Some((seq, waiting)) = waits else {
            // The client got data or disconnected. The next one may find more.
            if let Some(queue_key) = former {
                self.try_next(&queue_key, id, ctx);
            }
            return;
        };
        let queue_key = former.unwrap_or_else(|| queue_key(&waiting.call));
        self.blocked.clients.insert(id, queue_key.clone());
        let queue = self.blocked.queues.entry(queue_key.clone()).or_default();
        let is_first = queue.trying.take_if(|trying| *trying == id).is_some();
        let until_us = waiting.until_us;
        match is_first {
            true => queue.waiting.push_front((id, seq, waiting)),
            false => queue.waiting.push_back((id, seq, waiting)),
        }
        if let Some(until_us) = until_us {
            self.wake_for_blocked(until_us, ctx);
        }
        self.ask_for(&queue_key, ctx);
    }

    /// Defers a CLIENT UNBLOCK until it is known whether the target blocks.
    pub(super) fn unblock_later(&mut self, unblocking: UnblockRequest) {
        self.blocked.unblocking.push(unblocking);
    }

    /// Executes the deferred CLIENT UNBLOCK calls whose targets have blocked or finished.
    pub(super) fn run_deferred_unblocks(&mut self, ctx: &mut Context<Self>) {
        if self.blocked.unblocking.is_empty() {
            return;
        }
        let may_wait = |unblocking: &mut UnblockRequest| {
            let client = self.clients.get(&unblocking.client);
            !client.is_some_and(|client| client.connection.may_wait())
        };
        let known: Vec<_> = self.blocked.unblocking.extract_if(.., may_wait).collect();
        for UnblockRequest { caller: (id, seq), call, .. } in known {
            self.on_call(id, seq, call, ctx);
            self.advance(id, ctx);
        }
    }

    /// Sends a readiness query, which a replica answers once there is data.
    fn ask_for(&mut self, queue_key: &QueueKey, ctx: &mut Context<Self>) {
        let Some(queue) = self.blocked.queues.get_mut(queue_key) else { return };
        let Some((.., waiting)) = queue.waiting.front() else {
            if queue.trying.is_none() {
                self.blocked.queues.remove(queue_key);
            }
            return;
        };
        if queue.pending_query.is_some() || queue.trying.is_some() {
            return;
        }
        self.blocked.last_question += 1;
        let question = self.blocked.last_question;
        self.blocked.questions.insert(question, queue_key.clone());
        queue.pending_query = Some(question);
        let read = Op::Redis(RedisCall { is_read: true, ..waiting.call.clone() });
        let mailbox = ctx.mailbox().clone();
        let reply = Sender::from_fn(move |from, outcomes| {
            mailbox.send(from, Message::Outcomes(OWN, outcomes));
        });
        self.config.clerk.send(ctx.name(), ToClerk::Wait { token: question, op: read, reply });
    }

    /// Handles replies to readiness queries.
    pub(super) fn on_ready(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        for (question, outcome) in outcomes {
            let Some(queue_key) = self.blocked.questions.remove(&question) else { continue };
            let queue = self.blocked.queues.get_mut(&queue_key);
            let Some(queue) = queue.filter(|queue| queue.pending_query == Some(question)) else {
                continue;
            };
            queue.pending_query = None;
            match outcome {
                Outcome::Done(Reply::Redis(ready @ (Value::Boolean(true) | Value::Array(_)))) => {
                    queue.ready = keys(ready);
                    self.try_first(&queue_key, ctx);
                }
                Outcome::Done(_) => self.ask_for(&queue_key, ctx),
                // The query failed. The next periodic poll retries it.
                _ => {}
            }
        }
    }

    /// Retries the first blocked client, or all of them if the command consumes nothing.
    fn try_first(&mut self, queue_key: &QueueKey, ctx: &mut Context<Self>) {
        if !self.has_fresh_users(ctx) {
            // The first client's user may have been removed. The query is resent once the users are
            // fresh.
            self.refresh_users(ctx);
            return;
        }
        let Some(queue) = self.blocked.queues.get_mut(queue_key) else { return };
        let only_reads = queue_key.1[0] == "xread";
        while let Some((id, seq, waiting)) = queue.waiting.pop_front() {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            let args = commands::narrowed(&waiting.call.args, &queue.ready);
            // The original timestamp would set the store's clock back.
            let unix_us = self.info.clock_us;
            let op = Op::Redis(RedisCall { args, unix_us, ..waiting.call.clone() });
            if !client.connection.try_again(seq, waiting) {
                continue;
            }
            let submit = ToClerk::Submit { ops: vec![(seq.0, op)], reply: client.outcomes.clone() };
            self.config.clerk.send(ctx.name(), submit);
            if !only_reads {
                return queue.trying = Some(id);
            }
        }
        self.ask_for(queue_key, ctx);
    }

    fn try_next(&mut self, queue_key: &QueueKey, id: ConnectionId, ctx: &mut Context<Self>) {
        if let Some(queue) = self.blocked.queues.get_mut(queue_key) {
            let has_tried = queue.trying.take_if(|trying| *trying == id).is_some();
            queue.waiting.retain(|(waiting, ..)| *waiting != id);
            match has_tried {
                true => self.try_first(queue_key, ctx),
                false => self.ask_for(queue_key, ctx),
            }
        }
    }

    fn wake_for_blocked(&mut self, until_us: u64, ctx: &mut Context<Self>) {
        let left = Duration::from_micros(until_us.saturating_sub(self.info.now_us));
        if self.blocked_until_us.is_none_or(|wakes| until_us < wakes) {
            self.blocked_until_us = Some(until_us);
            ctx.set_timer(Timer::Unblock, left);
        }
    }

    /// Sends a null reply to the clients that have timed out.
    pub(super) fn unblock(&mut self, ctx: &mut Context<Self>) {
        self.blocked_until_us = None;
        self.update_time(ctx);
        let now_us = self.info.now_us;
        let (mut over, mut next) = (vec![], None);
        for queue in self.blocked.queues.values() {
            for (id, _, waiting) in &queue.waiting {
                match waiting.until_us {
                    Some(until_us) if until_us <= now_us => over.push(*id),
                    Some(until_us) => next = Some(next.map_or(until_us, |n: u64| n.min(until_us))),
                    None => {}
                }
            }
        }
        if let Some(next) = next {
            self.wake_for_blocked(next, ctx);
        }
        for id in over {
            if let Some(client) = self.clients.get_mut(&id) {
                client.connection.give_up_waiting();
            }
            self.advance(id, ctx);
            // The client may have disconnected.
            self.update_blocked(id, ctx);
        }
    }

    /// Retries failed readiness queries, and removes clients that disconnected while blocked.
    pub(super) fn ask_for_blocked(&mut self, ctx: &mut Context<Self>) {
        let waiting = self.blocked.clients.keys();
        let gone: Vec<_> = waiting.filter(|id| !self.clients.contains_key(id)).copied().collect();
        gone.into_iter().for_each(|id| self.update_blocked(id, ctx));
        let all: Vec<QueueKey> = self.blocked.queues.keys().cloned().collect();
        all.iter().for_each(|queue_key| self.ask_for(queue_key, ctx));
        self.run_deferred_unblocks(ctx);
    }
}
