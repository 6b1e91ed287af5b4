//! The clerk's mailbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_kvserver::{Message as ToServer, Op, Served, translated};
use quorate_protocol::{
    AdaptiveTimeout, GroupId, Name, NodeId,
    pending::in_messages,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Outcome as Answer, Request, STALE_MS};
use quorate_runtime::{Actor, Context, Sender};
use quorate_shardmaster::{Notice, ShardId};
use tokio::time::Instant;

use crate::{
    calls::Calls,
    core::{Attempts, Circumstances, Decision, Session, serial_of},
    gather::{self, Gather, Part},
    messages::{Message, Outcome, Outcomes, Refusal},
    operations::{Pending, To, Whole, too_long},
    retry_time::RetryTime,
    routes::{Lane, Layout, Routes, Servers},
    waits::Waits,
};

/// What a clerk is told once.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// How long to wait for an answer before asking the next server.
    pub retry: Duration,
    /// How long to wait for an outcome at all; `None`: as long as what is sent again is known again,
    /// half an hour (CLERK-6).
    pub deadline: Option<Duration>,
    /// Operations under way at one time; beyond, they are refused. Must be well below the number
    /// of replies that servers keep.
    pub under_way_max: usize,
    /// Whether the servers remember what they have answered. Without, only reads and versioned Puts
    /// are taken; `retry` should be well above what an election takes, since a Put that is sent
    /// again may end as [`Outcome::Maybe`].
    pub sessions: bool,
}

/// Servers remember a client for twice as long after its last operation; and what they have taken
/// in themselves they do not carry out when it is older than this.
const KNOWN: Duration = Duration::from_millis(STALE_MS);

/// What a clerk asks to be woken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Look for operations that have waited too long.
    Patience,
    /// Send the reads that wait, and are due.
    Waits,
}

/// The clerk's actor.
pub struct Clerk {
    config: Config,
    retry: RetryTime,
    pub(crate) servers: Servers,
    pub(crate) routes: Routes,
    session: Session,
    /// Messages to servers, each of another number.
    sent: u64,
    /// Boxed: the map moves its values about whenever one is removed.
    pub(crate) pending: BTreeMap<u64, Box<Pending>>,
    /// What those take, in bytes: see [`Pending::cost`].
    bytes: usize,
    /// Serials that were not sent yet. What comes in one turn is sent together.
    pub(crate) fresh: Vec<u64>,
    /// Operations in parts.
    wholes: BTreeMap<u64, Whole>,
    /// Those that no shard is known for yet: they wait for a configuration.
    pub(crate) unplaced: Vec<(u64, Op, Sender<Outcomes>, Instant)>,
    pub(crate) calls: Calls,
    waits: Waits,
    /// Whether some of those have come, or were answered, in this turn.
    waits_changed: bool,
    /// Which of the shardmasters is asked, and whether it owes us a configuration.
    pub(crate) master: usize,
    pub(crate) awaiting: bool,
    pub(crate) stopped: bool,
    /// When the timer runs out, if it is set.
    wakes: Option<Instant>,
}

impl Clerk {
    /// A clerk with an identity of its own, drawn from the runtime's chance.
    pub fn new(config: Config, servers: Servers, ctx: &mut Context<Self>) -> Self {
        let me = ctx.name().node;
        let routes = Routes::new(me, &servers.layout);
        let master = match &servers.layout {
            Layout::Sharded { nodes, .. } => nodes.iter().position(|node| *node == me),
            Layout::Whole { .. } => None,
        };
        let client_id = ctx.rng().number();
        Clerk {
            config,
            retry: RetryTime::new(config.retry, config.deadline),
            servers,
            routes,
            session: Session::new(client_id),
            waits: Waits::new(!client_id, config.retry),
            waits_changed: false,
            sent: 0,
            pending: BTreeMap::new(),
            bytes: 0,
            fresh: vec![],
            wholes: BTreeMap::new(),
            unplaced: vec![],
            calls: Calls::new(ctx.rng().number()),
            master: master.unwrap_or_default(),
            awaiting: false,
            stopped: false,
            wakes: None,
        }
    }

    pub(crate) fn refusal(&self, op: &Op) -> Option<Refusal> {
        if self.stopped {
            Some(Refusal::NotReady)
        } else if too_long(op) {
            Some(Refusal::TooLong)
        } else if !self.config.sessions && !op.is_sessionless() {
            Some(Refusal::NeedsSession)
        } else if self.pending.len() + self.unplaced.len() >= self.config.under_way_max {
            Some(Refusal::Busy)
        } else {
            None
        }
    }

    fn on_submit(&mut self, ops: Vec<(u64, Op)>, reply: Sender<Outcomes>, ctx: &mut Context<Self>) {
        let now = ctx.now();
        let mut refused = vec![];
        for (token, op) in ops {
            if let Some(refusal) = self.refusal(&op) {
                refused.push((token, Outcome::Refused(refusal)));
                continue;
            }
            match self.routes.shards() {
                Some(shards) => self.take(token, op, &reply, (now, shards)),
                None => self.unplaced.push((token, op, reply.clone(), now)),
            }
        }
        if !refused.is_empty() {
            reply.send(ctx.name(), refused);
        }
        if !self.unplaced.is_empty() {
            self.ask_master(ctx);
        }
        ctx.request_flush();
        self.watch(ctx);
    }

    /// Takes an operation on, in parts if it is about several shards.
    pub(crate) fn take(
        &mut self,
        token: u64,
        op: Op,
        reply: &Sender<Outcomes>,
        (since, shards): (Instant, u16),
    ) {
        if shards == 1 {
            return self.add(Part::whole(op), token, To::User(reply.clone()), since);
        }
        let parts = gather::parts(op, shards);
        let several = parts.len() > 1;
        if several {
            let gather = Gather::new(&parts);
            self.wholes
                .insert(self.session.next_serial(), Whole { gather, token, reply: reply.clone() });
        }
        let whole = self.session.next_serial();
        for (place, part) in parts.into_iter().enumerate() {
            let reply = match several {
                true => To::Gather { gather: whole, part: place },
                false => To::User(reply.clone()),
            };
            self.add(part, token, reply, since);
        }
    }

    fn add(&mut self, Part { shard, op, .. }: Part, token: u64, reply: To, since: Instant) {
        let serial = self.session.open(shard, !op.is_read());
        let mut pending = Box::new(Pending {
            op,
            shard,
            token,
            reply,
            since,
            limit: Duration::ZERO,
            due: since,
            group: None,
            attempts: Attempts::default(),
            patience: AdaptiveTimeout::default(),
        });
        self.bytes += pending.cost();
        pending.limit = self.limit();
        self.pending.insert(serial, pending);
        self.fresh.push(serial);
    }

    pub(crate) fn remove(&mut self, serial: u64) -> Option<Box<Pending>> {
        let pending = self.pending.remove(&serial)?;
        self.bytes -= pending.cost();
        self.session.close(pending.shard, serial);
        Some(pending)
    }

    pub(crate) fn message(&mut self, serials: &[u64]) -> Option<ToServer> {
        let client_id = self.session.client_id();
        if !self.config.sessions {
            let op = |serial: &u64| {
                let pending = self.pending.get(serial)?;
                Some((pending.attempts.token(*serial), pending.op.clone()))
            };
            let ops: Vec<(u64, Op)> = serials.iter().filter_map(op).collect();
            return (!ops.is_empty()).then_some(ToServer::ServeSessionless { client_id, ops });
        }
        let requests = serials.iter().filter_map(|serial| {
            let pending = self.pending.get(serial)?;
            let request = self.session.request(pending.shard, *serial, pending.op.clone());
            Some((pending.attempts.token(*serial), request))
        });
        let mut requests: Vec<(u64, Request<Op>)> = requests.collect();
        if is_planted(Bug::PipelineReversed) {
            requests.reverse();
        }
        self.sent += 1;
        let number = self.sent;
        (!requests.is_empty()).then_some(ToServer::Serve { number, requests })
    }

    /// Sends what was taken on since the last turn.
    pub(crate) fn send_fresh(&mut self, ctx: &mut Context<Self>) {
        let mut fresh = std::mem::take(&mut self.fresh);
        // Some may have been given up meanwhile, or were late already.
        fresh.retain(|serial| self.pending.get(serial).is_some_and(|p| p.attempts.count() == 0));
        self.send(&fresh, ctx);
    }

    /// Sends operations to the groups of their shards: one message for each node that is asked.
    pub(crate) fn send(&mut self, serials: &[u64], ctx: &mut Context<Self>) {
        let now = ctx.now();
        let (retry, bytes) = (self.retry.get(), self.bytes as u64);
        // As a rule there is one.
        let mut to: Vec<((GroupId, NodeId), Vec<u64>)> = vec![];
        for serial in serials {
            let Some(pending) = self.pending.get_mut(serial) else { continue };
            pending.due = now + pending.patience.time(retry, bytes);
            let Some((group, node)) = self.routes.find(Lane::Operations, pending.shard, now) else {
                pending.group = None;
                continue;
            };
            pending.group = Some(group);
            if pending.attempts.is_last_in_doubt() {
                pending.patience.grow();
            }
            pending.attempts.on_send();
            match to.iter_mut().find(|(known, _)| *known == (group, node)) {
                Some((_, serials)) => serials.push(*serial),
                None => to.push(((group, node), vec![*serial])),
            }
        }
        for ((group, node), serials) in to {
            let weight = |serial: &u64| self.pending.get(serial).map_or(0, |p| p.op.weight());
            for serials in in_messages(serials, weight) {
                if let Some(message) = self.message(&serials) {
                    self.servers.servers.send(ctx.name(), group, node, message);
                }
            }
        }
    }

    /// Sets the timer unless it is set. It fires after half the retry time, or exactly at the next deadline, since
    /// clients have time-outs of their own.
    pub(crate) fn watch(&mut self, ctx: &mut Context<Self>) {
        let idle = self.pending.is_empty() && self.unplaced.is_empty() && self.calls.is_empty();
        if idle || self.wakes.is_some() {
            return;
        }
        let limit = self.limit();
        let ends = self.pending.values().map(|pending| pending.since + pending.limit.max(limit));
        let first = ends.chain(self.unplaced.first().map(|(.., since)| *since + limit)).min();
        let left = first.map(|end| end.saturating_duration_since(ctx.now()));
        let pause = left.map_or(Duration::MAX, |left| left.max(Duration::from_millis(1)));
        self.wake_in(pause.min(self.config.retry / 2), ctx);
    }

    /// How long an operation may be under way that begins now, behind all that is.
    fn limit(&self) -> Duration {
        let short = self.config.deadline.unwrap_or(KNOWN);
        AdaptiveTimeout::default().time(short, self.bytes as u64).min(KNOWN)
    }

    /// Wakes us so soon, or earlier.
    fn wake_in(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        let at = ctx.now() + pause;
        if self.wakes.is_none_or(|wakes| at < wakes) {
            self.wakes = Some(at);
            ctx.set_timer(Timer::Patience, pause);
        }
    }

    fn on_served(&mut self, served: Served, ctx: &mut Context<Self>) {
        if served.client_id != self.session.client_id() {
            return;
        }
        let now = ctx.now();
        let (mut outcomes, mut at_once, mut pause) = (vec![], vec![], None);
        let mut later = |due: &mut Instant, after: Duration| {
            *due = (*due).min(now + after);
            pause = Some(pause.map_or(after, |pause: Duration| pause.min(after)));
        };
        let mut newer = false;
        for (token, answer) in served.answers {
            let serial = serial_of(token);
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            let (op, age) = (&pending.op, now - pending.since);
            let has_other_server = pending.group.is_some_and(|group| self.routes.nodes(group) > 1);
            let case =
                Circumstances { op, age, has_session: self.config.sessions, has_other_server };
            let answer = match answer {
                Answer::Done(reply) => Answer::Done(translated(op, reply)),
                other => other,
            };
            match pending.attempts.on_answer(token, answer, case) {
                Decision::Wait => {}
                Decision::Retry(pause) => later(&mut pending.due, pause),
                Decision::Redirect { ask, number, pause } => {
                    self.routes.hint(pending.shard, ask);
                    newer |= number > self.routes.number() || ask == GroupId(0);
                    match pause.is_zero() {
                        true => at_once.push(serial),
                        false => later(&mut pending.due, pause),
                    }
                }
                Decision::Finish(outcome) => {
                    if let Outcome::Done(_) = outcome {
                        self.retry.on_answer(age, !pending.attempts.is_last(token));
                    }
                    outcomes.push((serial, outcome));
                }
            }
        }
        self.finish(outcomes, ctx.name());
        if newer {
            self.ask_master(ctx);
        }
        self.send(&at_once, ctx);
        if let Some(pause) = pause {
            self.wake_in(pause, ctx);
        }
    }

    /// Tells users what has become of their operations, those of neighbours together.
    fn finish(&mut self, outcomes: Vec<(u64, Outcome)>, me: Name) {
        let mut reports: Vec<(Sender<Outcomes>, Outcomes)> = vec![];
        for (serial, outcome) in outcomes {
            let Some(pending) = self.remove(serial) else { continue };
            let (reply, token, outcome) = match pending.reply {
                To::User(reply) => (reply, pending.token, outcome),
                To::Gather { gather, part } => {
                    let whole = self.wholes.get_mut(&gather);
                    let Some(outcome) = whole.and_then(|whole| whole.gather.take(part, outcome))
                    else {
                        continue;
                    };
                    let Some(whole) = self.wholes.remove(&gather) else { continue };
                    (whole.reply, whole.token, outcome)
                }
            };
            match reports.last_mut() {
                Some((last, list)) if *last == reply => list.push((token, outcome)),
                _ => reports.push((reply, vec![(token, outcome)])),
            }
        }
        for (reply, list) in reports {
            reply.send(me, list);
        }
    }

    /// Gives up what is past its deadline, asks the next server about what waits too long.
    fn on_patience(&mut self, ctx: &mut Context<Self>) {
        self.wakes = None;
        let now = ctx.now();
        let limit = self.limit();
        let is_over = |since: Instant| now - since >= limit;
        let is_late = |pending: &Pending| now - pending.since >= pending.limit.max(limit);
        let over = self.pending.iter().filter(|(_, pending)| is_late(pending));
        let over: Vec<(u64, Outcome)> =
            over.map(|(serial, pending)| (*serial, pending.give_up(Refusal::NoQuorum))).collect();
        self.finish(over, ctx.name());
        let (over, unplaced) = std::mem::take(&mut self.unplaced)
            .into_iter()
            .partition(|(_, _, _, since)| is_over(*since));
        self.unplaced = unplaced;
        for (token, _, reply, _) in over {
            let refused = Outcome::Refused(Refusal::NoQuorum);
            reply.send(ctx.name(), vec![(token, refused)]);
        }
        for (reply, outcomes) in self.calls.give_up(is_over, Refusal::NoQuorum) {
            reply.send(ctx.name(), outcomes);
        }
        self.ask_again(now, ctx);
        if self.awaiting_needed() {
            self.ask_next_master(ctx);
        }
        if !self.calls.is_empty() {
            self.master = self.master.wrapping_add(1);
            self.call(ctx);
        }
        let soonest = self.pending.values().map(|pending| pending.due).min();
        if let Some(due) = soonest.filter(|due| *due < now + self.config.retry / 2) {
            self.wake_in((due - now).max(Duration::from_millis(1)), ctx);
        }
        self.watch(ctx);
    }

    fn ask_again(&mut self, now: Instant, ctx: &mut Context<Self>) {
        let due = self.pending.iter().filter(|(_, pending)| now >= pending.due);
        let mut slow: Vec<u64> = due.map(|(serial, _)| *serial).collect();
        if is_planted(Bug::RetryIsAnotherCommand) {
            for serial in &mut slow {
                let Some(pending) = self.remove(*serial) else { continue };
                *serial = self.session.open(pending.shard, !pending.op.is_read());
                self.bytes += pending.cost();
                self.pending.insert(*serial, pending);
            }
        }
        // Groups that have not answered: another node of theirs is asked. Not those that have said that
        // they do not have the shard.
        let silent = slow.iter().filter_map(|serial| {
            let pending = self.pending.get(serial).filter(|p| p.attempts.doubts_server())?;
            Some((pending.group?, pending.shard))
        });
        let silent: BTreeSet<(GroupId, ShardId)> = silent.collect();
        for (_, shard) in &silent {
            self.routes.drop_hint(*shard);
        }
        let groups: BTreeSet<GroupId> = silent.into_iter().map(|(group, _)| group).collect();
        for group in groups {
            self.routes.turn(Lane::Operations, group, now);
        }
        self.send(&slow, ctx);
    }

    fn on_wait(&mut self, token: u64, op: Op, reply: Sender<Outcomes>, ctx: &mut Context<Self>) {
        if self.stopped || !op.is_read() || is_planted(Bug::WaitIsAnOperation) {
            return self.on_submit(vec![(token, op)], reply, ctx);
        }
        self.waits.add(token, op, reply, ctx.now());
        self.waits_changed = true;
        ctx.request_flush();
    }

    fn on_waits_served(&mut self, served: Served, ctx: &mut Context<Self>) {
        if self.waits.on_served(served, &mut self.routes, ctx.name(), ctx.now()) {
            self.ask_next_master(ctx);
        }
        self.waits_changed = true;
        ctx.request_flush();
    }

    fn send_waits(&mut self, ctx: &mut Context<Self>) {
        let now = ctx.now();
        if self.waits.send(&mut self.routes, &self.servers.servers, ctx.name(), now) {
            self.ask_next_master(ctx);
        }
        match self.waits.due() {
            Some(due) => ctx.set_timer(Timer::Waits, due - now),
            None => ctx.cancel_timer(&Timer::Waits),
        }
    }

    fn on_notice(&mut self, notice: Notice, ctx: &mut Context<Self>) {
        match notice {
            Notice::Told(configuration) => self.on_configuration(configuration, ctx),
            Notice::Called { client_id, answers } => {
                for (reply, outcomes) in self.calls.settle(client_id, answers) {
                    reply.send(ctx.name(), outcomes);
                }
            }
        }
    }

    fn stop(&mut self, ctx: &mut Context<Self>) {
        self.stopped = true;
        self.waits.stop(ctx.name());
        let all = self.pending.iter();
        let all: Vec<(u64, Outcome)> =
            all.map(|(serial, pending)| (*serial, pending.give_up(Refusal::NotReady))).collect();
        self.finish(all, ctx.name());
        for (token, _, reply, _) in std::mem::take(&mut self.unplaced) {
            let refused = Outcome::Refused(Refusal::NotReady);
            reply.send(ctx.name(), vec![(token, refused)]);
        }
        for (reply, outcomes) in self.calls.give_up(|_| true, Refusal::NotReady) {
            reply.send(ctx.name(), outcomes);
        }
    }
}

impl Actor for Clerk {
    type Message = Message;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if let Some(users) = &self.servers.started {
            users.send(ctx.name(), ());
        }
        if self.has_own_master(ctx.name().node) {
            self.ask_master(ctx);
        }
    }

    fn receive(&mut self, _: Name, message: Message, ctx: &mut Context<Self>) {
        match message {
            Message::Submit { ops, reply } => self.on_submit(ops, reply, ctx),
            Message::Administer { calls, reply } => self.on_administer(calls, reply, ctx),
            Message::Notice(notice) => self.on_notice(notice, ctx),
            Message::MasterStarted => {
                self.awaiting = false;
                self.ask_master(ctx);
            }
            Message::Wait { token, op, reply } => self.on_wait(token, op, reply, ctx),
            Message::Peer(node, is_up) => self.routes.set_link(node, is_up),
            Message::Served(served) if served.client_id == self.waits.client_id() => {
                self.on_waits_served(served, ctx);
            }
            Message::Served(served) => self.on_served(served, ctx),
            Message::Stop => self.stop(ctx),
            Message::Nodes(group, nodes) => self.routes.learn_group(group, &nodes),
        }
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.send_fresh(ctx);
        if std::mem::take(&mut self.waits_changed) {
            self.send_waits(ctx);
        }
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        match timer {
            Timer::Patience => self.on_patience(ctx),
            Timer::Waits => self.send_waits(ctx),
        }
    }
}
