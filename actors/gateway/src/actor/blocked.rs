//! Clients that wait for something to take (BLPOP and its like).
//!
//! A command that has found nothing waits here, behind those that wait for the same. One question for all of them is
//! with a replica, which answers as soon as there is something. Then the first one tries again, and the next, until
//! one finds nothing. So each element is taken through the log, by one client.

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
    waiting::Waiting,
};

/// The connection id for answers about blocked clients. No client has it.
pub(super) const OWN: ConnectionId = ConnectionId(u64::MAX - 1);

/// What a command takes, and from where: its arguments without the time.
type What = (Database, Vec<Bytes>);

/// Those that wait for the same.
#[derive(Default)]
struct Queue {
    /// In the order in which they came.
    waiting: VecDeque<(ConnectionId, Seq, Waiting)>,
    /// The question that a replica has.
    asked: Option<u64>,
    /// The one that tries.
    trying: Option<ConnectionId>,
    /// Where there was something to take; nothing: anywhere.
    ready: Vec<Bytes>,
}

/// Clients that wait.
#[derive(Default)]
pub(super) struct Blocked {
    queues: BTreeMap<What, Queue>,
    /// What each client tries to take, or waits for.
    clients: BTreeMap<ConnectionId, What>,
    /// The questions that the clerk has, by number.
    questions: BTreeMap<u64, What>,
    last_question: u64,
    /// Calls that are to end the waiting of a client whose command is still under way.
    unblocking: Vec<Unblocking>,
}

/// CLIENT UNBLOCK and its caller.
pub(super) struct Unblocking {
    pub(super) client: ConnectionId,
    pub(super) caller: (ConnectionId, Seq),
    pub(super) call: GatewayCall,
}

impl Blocked {
    /// The clerk has restarted, and will answer no question that it had.
    pub(super) fn forget_questions(&mut self) {
        self.questions.clear();
        self.queues.values_mut().for_each(|queue| queue.asked = None);
    }

    /// Whether a client waits, or tries to take what it has waited for.
    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.clients.contains_key(&id)
    }

    /// How many clients wait.
    pub(super) fn len(&self) -> u64 {
        self.clients.len() as u64
    }
}

/// Those that an answer names.
fn keys(answer: Value) -> Vec<Bytes> {
    let Value::Array(keys) = answer else { return vec![] };
    let key = |value| if let Value::Bulk(key) = value { Some(key) } else { None };
    keys.into_iter().filter_map(key).collect()
}

fn what(call: &RedisCall) -> What {
    (call.database, commands::awaited(&call.args))
}

impl Gateway {
    /// Looks whether a client waits now, or has found what it waited for.
    pub(super) fn look_whether_blocked(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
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
            // It has found something, or is gone: the next one may find more.
            if let Some(what) = former {
                self.try_next(&what, id, ctx);
            }
            return;
        };
        let what = former.unwrap_or_else(|| what(&waiting.call));
        self.blocked.clients.insert(id, what.clone());
        let queue = self.blocked.queues.entry(what.clone()).or_default();
        let is_first = queue.trying.take_if(|trying| *trying == id).is_some();
        let until_us = waiting.until_us;
        match is_first {
            true => queue.waiting.push_front((id, seq, waiting)),
            false => queue.waiting.push_back((id, seq, waiting)),
        }
        if let Some(until_us) = until_us {
            self.wake_for_blocked(until_us, ctx);
        }
        self.ask_for(&what, ctx);
    }

    /// Keeps a call that is to end the waiting of a client, until it is known whether that waits.
    pub(super) fn unblock_later(&mut self, unblocking: Unblocking) {
        self.blocked.unblocking.push(unblocking);
    }

    /// Makes the calls that were kept for clients of which it is known now.
    pub(super) fn unblock_those_that_wait(&mut self, ctx: &mut Context<Self>) {
        if self.blocked.unblocking.is_empty() {
            return;
        }
        let may_wait = |unblocking: &mut Unblocking| {
            let client = self.clients.get(&unblocking.client);
            !client.is_some_and(|client| client.connection.may_wait())
        };
        let known: Vec<_> = self.blocked.unblocking.extract_if(.., may_wait).collect();
        for Unblocking { caller: (id, seq), call, .. } in known {
            self.on_call(id, seq, call, ctx);
            self.advance(id, ctx);
        }
    }

    /// Has a replica tell when there is something to take.
    fn ask_for(&mut self, what: &What, ctx: &mut Context<Self>) {
        let Some(queue) = self.blocked.queues.get_mut(what) else { return };
        let Some((.., waiting)) = queue.waiting.front() else {
            if queue.trying.is_none() {
                self.blocked.queues.remove(what);
            }
            return;
        };
        if queue.asked.is_some() || queue.trying.is_some() {
            return;
        }
        self.blocked.last_question += 1;
        let question = self.blocked.last_question;
        self.blocked.questions.insert(question, what.clone());
        queue.asked = Some(question);
        let read = Op::Redis(RedisCall { is_read: true, ..waiting.call.clone() });
        let mailbox = ctx.mailbox().clone();
        let reply = Sender::from_fn(move |from, outcomes| {
            mailbox.send(from, Message::Outcomes(OWN, outcomes));
        });
        self.config.clerk.send(ctx.name(), ToClerk::Wait { token: question, op: read, reply });
    }

    /// A replica has answered.
    pub(super) fn on_ready(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        for (question, outcome) in outcomes {
            let Some(what) = self.blocked.questions.remove(&question) else { continue };
            let queue = self.blocked.queues.get_mut(&what);
            let Some(queue) = queue.filter(|queue| queue.asked == Some(question)) else { continue };
            queue.asked = None;
            match outcome {
                Outcome::Done(Reply::Redis(ready @ (Value::Boolean(true) | Value::Array(_)))) => {
                    queue.ready = keys(ready);
                    self.try_first(&what, ctx);
                }
                Outcome::Done(_) => self.ask_for(&what, ctx),
                // Nobody can tell just now: it is asked again with the next look.
                _ => {}
            }
        }
    }

    /// The first one that waits tries again; all, where nobody takes anything.
    fn try_first(&mut self, what: &What, ctx: &mut Context<Self>) {
        if !self.has_fresh_users(ctx) {
            // The first one may have been removed. It is asked for again when that is known.
            self.refresh_users(ctx);
            return;
        }
        let Some(queue) = self.blocked.queues.get_mut(what) else { return };
        let only_reads = what.1[0] == "xread";
        while let Some((id, seq, waiting)) = queue.waiting.pop_front() {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            let args = commands::narrowed(&waiting.call.args, &queue.ready);
            // The time at which it began to wait would set the store's clock back.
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
        self.ask_for(what, ctx);
    }

    fn try_next(&mut self, what: &What, id: ConnectionId, ctx: &mut Context<Self>) {
        if let Some(queue) = self.blocked.queues.get_mut(what) {
            let has_tried = queue.trying.take_if(|trying| *trying == id).is_some();
            queue.waiting.retain(|(waiting, ..)| *waiting != id);
            match has_tried {
                true => self.try_first(what, ctx),
                false => self.ask_for(what, ctx),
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

    /// Those whose time is over are told that nothing has come.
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
            // It may be gone.
            self.look_whether_blocked(id, ctx);
        }
    }

    /// Asks again for what nobody could tell, and forgets those that were disconnected while they waited.
    pub(super) fn ask_for_blocked(&mut self, ctx: &mut Context<Self>) {
        let waiting = self.blocked.clients.keys();
        let gone: Vec<_> = waiting.filter(|id| !self.clients.contains_key(id)).copied().collect();
        gone.into_iter().for_each(|id| self.look_whether_blocked(id, ctx));
        let all: Vec<What> = self.blocked.queues.keys().cloned().collect();
        all.iter().for_each(|what| self.ask_for(what, ctx));
        self.unblock_those_that_wait(ctx);
    }
}
