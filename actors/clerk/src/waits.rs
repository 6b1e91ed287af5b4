//! Long-polling reads for blocked clients (BLPOP and similar). A replica holds such a read until it
//! finds data.
//!
//! A late answer is normal here, so these reads share nothing with operations (CLERK-8). They have
//! their own client id, timer and choice of server, and do not count towards the limits on
//! operations.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use quorate_kvserver::{
    HashSlot, Key, KvError, Message as ToServer, Op, RedisCall, Reply, Served, Value, commands,
};
use quorate_protocol::{GroupId, NodeId, pending::in_messages};
use quorate_rsm::{AWAITED_FOR, Outcome as Answer, Request};

use quorate_shardmaster::ShardId;

use crate::{
    messages::{Outbound, Outcome, Refusal},
    routes::{Lane, Routes},
};

/// The pause before retrying a read that a replica could not hold.
const PAUSE: Duration = Duration::from_millis(20);
/// A read expires after this time, because its clients may have left. If they have not, the user
/// asks again.
const LIFETIME: Duration = Duration::from_secs(10);

struct Wait<U> {
    op: Op,
    token: u64,
    reply: U,
    since: Duration,
    /// When it is sent next.
    due: Duration,
    /// The server that holds it.
    server: Option<(GroupId, NodeId)>,
    /// The serials of the command's reads, one per shard. The first outcome ends them all.
    siblings: Range<u64>,
}

impl<U: Clone> Wait<U> {
    fn shard(&self, routes: &Routes) -> Option<ShardId> {
        Some(ShardId::of_slot(
            self.op.hash_slots_among(&routes.families).next()?.number(),
            routes.shards()?,
        ))
    }
}

/// Splits a read by shard, over the keys that the command waits for.
fn by_shard(op: Op, routes: &Routes) -> Vec<Op> {
    let shards = routes.shards().unwrap_or(1);
    let waits = |call: &&RedisCall| call.command().is_some_and(|command| command.may_wait);
    let Some(call) = op.call().filter(|_| shards > 1).filter(waits) else { return vec![op] };
    let shard =
        |key: &Key| ShardId::of_slot(HashSlot::among(&routes.families, key).number(), shards);
    let (polls, &RedisCall { database, unix_us, .. }) = (commands::polls(call, shard), call);
    let read =
        |args| Op::Redis(RedisCall { is_read: true, database, unix_us, ..RedisCall::new(args) });
    if polls.len() > 1 { polls.into_iter().map(read).collect() } else { vec![op] }
}

/// The waiting reads: at most one per connection and shard.
pub(crate) struct Waits<U> {
    client_id: u64,
    /// How long a server may be silent.
    timeout: Duration,
    last_serial: u64,
    messages_sent: u64,
    by_serial: BTreeMap<u64, Wait<U>>,
}

impl<U: Clone> Waits<U> {
    /// `retry` is the time in which a server answers an ordinary request.
    pub(crate) fn new(client_id: u64, retry: Duration) -> Self {
        let timeout = retry + 2 * AWAITED_FOR;
        Waits { client_id, timeout, last_serial: 0, messages_sent: 0, by_serial: BTreeMap::new() }
    }

    pub(crate) fn client_id(&self) -> u64 {
        self.client_id
    }

    pub(crate) fn add(&mut self, token: u64, op: Op, reply: U, routes: &Routes, now: Duration) {
        let reads = by_shard(op, routes);
        let siblings = self.last_serial + 1..self.last_serial + 1 + reads.len() as u64;
        for op in reads {
            self.last_serial += 1;
            let (reply, siblings) = (reply.clone(), siblings.clone());
            let wait = Wait { op, token, reply, since: now, due: now, server: None, siblings };
            self.by_serial.insert(self.last_serial, wait);
        }
    }

    fn finish<A>(&mut self, wait: Wait<U>, outcome: Outcome, sends: &mut Vec<Outbound<U, A>>) {
        wait.siblings.for_each(|serial| _ = self.by_serial.remove(&serial));
        sends.push(Outbound::Outcomes(wait.reply, vec![(wait.token, outcome)]));
    }

    /// Handles replies. Returns true if a shard has moved, so there may be a newer configuration.
    pub(crate) fn on_served<A>(
        &mut self,
        served: Served,
        routes: &mut Routes,
        sends: &mut Vec<Outbound<U, A>>,
        now: Duration,
    ) -> bool {
        let mut has_moved = false;
        for (serial, answer) in served.answers {
            let Some(wait) = self.by_serial.remove(&serial) else { continue };
            match answer {
                Answer::Done(Reply::Error(KvError::WrongGroup { ask, .. })) => {
                    wait.shard(routes).into_iter().for_each(|shard| routes.hint(shard, ask, now));
                    has_moved = true;
                }
                // A replica does not hold a read that goes through the log. Asking again at once
                // would flood the log.
                Answer::Done(Reply::Redis(Value::Boolean(false)))
                    if now - wait.since < AWAITED_FOR => {}
                Answer::Done(reply) => {
                    self.finish(wait, Outcome::Done(reply), sends);
                    continue;
                }
                // This server cannot serve now. Treat it like a timeout.
                _ => {
                    self.by_serial.insert(serial, Wait { due: now + PAUSE, ..wait });
                    continue;
                }
            }
            self.by_serial.insert(serial, Wait { due: now + PAUSE, server: None, ..wait });
        }
        has_moved
    }

    /// Sends the reads that are due, and switches servers after a timeout. Returns true if a group
    /// did not answer or is unknown.
    pub(crate) fn send<A>(
        &mut self,
        routes: &mut Routes,

        sends: &mut Vec<Outbound<U, A>>,
        now: Duration,
    ) -> bool {
        let is_over = |wait: &Wait<U>| wait.due <= now && now - wait.since >= LIFETIME;
        self.give_up(is_over, Refusal::NoQuorum, sends);
        let (mut silent, mut is_unplaced) = (vec![], false);
        let mut requests: BTreeMap<(GroupId, NodeId), Vec<_>> = BTreeMap::new();
        for (&serial, wait) in self.by_serial.iter_mut().filter(|(_, wait)| wait.due <= now) {
            let shard = wait.shard(routes);
            if let (Some((group, _)), Some(shard)) = (wait.server, shard) {
                routes.drop_hint(shard);
                if !silent.contains(&group) {
                    routes.turn(Lane::Waits, group, now);
                    silent.push(group);
                }
            }
            let server = shard.and_then(|shard| routes.find(Lane::Waits, shard, now));
            wait.server = server;
            wait.due = now + if server.is_some() { self.timeout } else { AWAITED_FOR };
            is_unplaced |= server.is_none();
            if let Some(server) = server {
                let (client_id, command) = (self.client_id, wait.op.clone());
                let request = Request { client_id, serial, acked_below: 0, after: 0, command };
                requests.entry(server).or_default().push((serial, request));
            }
        }
        for ((group, node), requests) in requests {
            for requests in in_messages(requests, |(_, request)| request.command.weight()) {
                self.messages_sent += 1;
                let message =
                    ToServer::Serve { number: self.messages_sent, requests, expires_ms: 0 };
                sends.push(Outbound::Server(group, node, message));
            }
        }
        is_unplaced || !silent.is_empty()
    }

    /// Schedules an immediate retry of the reads that are held by an unreachable node.
    pub(crate) fn on_link_down(&mut self, node: NodeId, now: Duration) {
        for wait in self.by_serial.values_mut() {
            if wait.server.take_if(|(_, holder)| *holder == node).is_some() {
                wait.due = now;
            }
        }
    }

    /// When the next read is to be sent.
    pub(crate) fn due(&self) -> Option<Duration> {
        self.by_serial.values().map(|wait| wait.due).min()
    }

    /// Ends all reads at shutdown.
    pub(crate) fn stop<A>(&mut self, sends: &mut Vec<Outbound<U, A>>) {
        self.give_up(|_| true, Refusal::NotReady, sends);
    }

    fn give_up<A>(
        &mut self,
        is_over: impl Fn(&Wait<U>) -> bool,
        refusal: Refusal,
        sends: &mut Vec<Outbound<U, A>>,
    ) {
        let over =
            self.by_serial.iter().filter(|(_, wait)| is_over(wait)).map(|(serial, _)| *serial);
        for serial in over.collect::<Vec<u64>>() {
            if let Some(wait) = self.by_serial.remove(&serial) {
                self.finish(wait, Outcome::Refused(refusal), sends);
            }
        }
    }
}
