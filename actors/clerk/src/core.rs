//! The rules of the clerk.

use std::{sync::Arc, time::Duration};

use quorate_kvserver::{Op, Served};
use quorate_protocol::{
    Core, GroupId, Name, Never, NodeId, Out,
    families::{Families, Usage},
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::{Command, Configuration, Notice};

pub use crate::session::{AnswerContext, Attempts, Decision, Session, serial_of};
use crate::{
    calls::Calls,
    config::{Config, MemoryBudget},
    masters::Masters,
    messages::{Inbound, Order, Outbound, Outcome, Refusal},
    operations::{Operations, too_long},
    routes::Routes,
    streams::{Conditions, Streams},
    submission::{Completion, Header, Submission, UNORDERED},
    usage::Sampler,
    waits::Waits,
};

const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The streams may hold this many times as many operations as may be under way.
const HELD_FACTOR: usize = 32;

/// The timers of a clerk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// An operation may need a retry, or may have reached its deadline.
    Patience,
    /// A waiting read needs a retry.
    Waits,
}

/// The nodes that a new clerk knows.
#[derive(Clone, Debug)]
pub enum Contacts {
    /// The only group of an unsharded store.
    Group(GroupId, Vec<NodeId>),
    /// The shardmaster's nodes in a sharded store.
    Masters(Vec<NodeId>),
}

/// A clerk as a pure state machine. [`Inbound`] explains `U` and `A`.
pub struct ClerkCore<U, A> {
    config: Config,
    routes: Routes,
    masters: Masters,
    streams: Streams<U>,
    operations: Operations<U>,
    /// Operations that wait for the first configuration, oldest first.
    unplaced: Vec<Submission<U>>,
    calls: Calls<A>,
    waits: Waits<U>,
    /// Whether a waiting read was added or answered in this turn.
    waits_changed: bool,
    sampler: Option<Sampler>,
    is_stopped: bool,
    /// Whether it asks for each configuration, also without a local shardmaster.
    follows_all: bool,
    /// When [`Timer::Patience`] fires.
    wakes_at: Option<Duration>,
}

impl<U: Clone + PartialEq, A: Clone> ClerkCore<U, A> {
    /// Creates a clerk with two new client ids: one for kvservers, and one for the shardmaster
    /// (CLERK-3).
    pub fn new(config: Config, me: NodeId, contacts: Contacts, client_ids: [u64; 2]) -> Self {
        let (routes, masters) = match contacts {
            Contacts::Masters(nodes) => (Routes::new(me, None), nodes),
            Contacts::Group(group, nodes) => {
                let mut routes = Routes::new(me, Some(group));
                routes.learn_group(group, &nodes);
                (routes, vec![])
            }
        };
        ClerkCore {
            config,
            routes,
            masters: Masters::new(me, masters),
            operations: Operations::new(config, client_ids[0]),
            streams: Streams::new(),
            unplaced: vec![],
            calls: Calls::new(client_ids[1]),
            waits: Waits::new(!client_ids[0], config.retry),
            waits_changed: false,
            sampler: None,
            is_stopped: false,
            follows_all: false,
            wakes_at: None,
        }
    }

    /// Asks for the next configuration, if that needs no network or a user depends on it.
    pub fn follow_master(&mut self, out: &mut Out<Self>) {
        if self.masters.has_local() || self.follows_all {
            self.ask_master(out);
        }
    }

    /// The number of operations on each hash slot so far. The counters wrap. An unsharded store has none.
    pub fn load(&self) -> &[u32] {
        self.operations.load()
    }

    /// Makes the clerk sample the operations of its streams, for [`ClerkCore::usage`].
    pub fn start_sampling(&mut self) {
        self.sampler.get_or_insert_default();
    }

    /// Makes the clerk refuse operations that exceed the budget.
    pub fn limit_memory(&mut self, budget: MemoryBudget) {
        self.operations.bytes_max = budget.0;
    }

    /// The hottest keys, and those that are used together.
    pub fn usage(&self) -> Usage {
        self.sampler.as_ref().map(|sampler| sampler.usage.clone()).unwrap_or_default()
    }

    /// Leaves time in which a node was busy out of the deadlines (CLERK-11).
    #[cfg_attr(not(feature = "actor"), expect(dead_code, reason = "only a running node knows it"))]
    pub(crate) fn excuse(
        &mut self,
        time: Duration,
        now: Duration,
        was_busy: impl Fn(NodeId) -> bool,
    ) {
        self.operations.excuse(time, was_busy, &mut self.routes);
        for Submission { header, .. } in &mut self.unplaced {
            header.since = now.min(header.since + time);
        }
    }

    /// Says whether the node's clients have much to read (CLERK-12).
    #[cfg_attr(not(feature = "actor"), expect(dead_code, reason = "only a running node knows it"))]
    pub(crate) fn await_readers(&mut self, awaits_readers: bool) {
        self.operations.await_readers(awaits_readers);
    }

    /// Says that the agreed wall time is at most `wall_ms` now. Writes expire by that clock (CLERK-13).
    #[cfg_attr(not(feature = "actor"), expect(dead_code, reason = "only a running node knows it"))]
    pub(crate) fn set_wall_time(&mut self, wall_ms: u64, now: Duration) {
        self.operations.started_ms = Some(wall_ms.cast_signed() - now.as_millis() as i64);
    }

    fn sample(&mut self, ops: &[(u64, Order, Op)], now: Duration) {
        if let Some(sampler) = &mut self.sampler {
            sampler.on_time(now, !self.routes.is_unsharded());
            sampler.note(ops);
        }
    }

    fn on_families(&mut self, families: &Arc<Families>, now: Duration) {
        self.sample(&[], now);
        if *families != self.routes.families {
            self.routes.families = families.clone();
            self.operations.on_split(&self.routes, now);
        }
    }

    fn on_submit(
        &mut self,
        ops: impl IntoIterator<Item = (u64, Order, Op)>,
        user: U,
        out: &mut Out<Self>,
    ) {
        self.routes.expire_hints(out.now);
        let mut refusals = vec![];
        for (token, Order { stream, may_bundle }, op) in ops {
            if let Some(refusal) = self.refusal(&op) {
                refusals.push((token, Outcome::Refused(refusal)));
                continue;
            }
            if let Some(error) = self.operations.refuse_size(&op) {
                refusals.push((token, Outcome::Done(error)));
                continue;
            }
            let may_bundle = may_bundle && self.config.sessions;
            let stream = match is_planted(Bug::ShardsOvertakeEachOther) {
                true => UNORDERED,
                false => stream,
            };
            let (user, since) = (user.clone(), out.now);
            let header = Header {
                token,
                user,
                stream,
                position: 0,
                since,
                may_bundle,
                is_alone: false,
                first_serial: 0,
                is_receipt: false,
            };
            match stream {
                UNORDERED => self.place(Submission { op, header }),
                _ => self.streams.push(Submission { op, header }),
            }
        }
        self.advance_streams(out);
        if !refusals.is_empty() {
            out.send(Outbound::Outcomes(user, refusals));
        }
        if !self.unplaced.is_empty() {
            self.ask_master(out);
        }
        out.want_drained();
        self.watch(out);
    }

    /// Reports the new outcomes, and starts the operations that have waited for them.
    fn advance_streams(&mut self, out: &mut Out<Self>) {
        self.report_completed(out);
        if !self.streams.has_changed() {
            return;
        }
        let limit = match self.is_stopped {
            true => (Duration::ZERO, Refusal::NotReady),
            false => (self.operations.limit(), Refusal::NoQuorum),
        };
        self.routes.expire_hints(out.now);
        while self.streams.has_changed() {
            let routes = &self.routes;
            let conditions = Conditions { routes, now: out.now, limit };
            for submission in self.streams.start(&conditions, &mut out.sends) {
                match self.is_full() {
                    true => self.refuse(submission, Refusal::Busy, out),
                    false => self.place(submission),
                }
            }
            // A bundle may be rejected before it is sent.
            self.report_completed(out);
        }
        self.want_fresh_sent(out);
        self.watch(out);
    }

    fn report_completed(&mut self, out: &mut Out<Self>) {
        for completion in self.operations.take_completed(out.now) {
            self.streams.complete(completion, out.now, &mut out.sends);
        }
    }

    fn is_full(&self) -> bool {
        self.operations.len() + self.unplaced.len() >= self.config.under_way_max
    }

    /// Ends an operation that has left its stream's queue, but was never sent.
    fn refuse(&mut self, submission: Submission<U>, reason: Refusal, out: &mut Out<Self>) {
        let completion = Completion { submission, outcome: Outcome::Refused(reason), server: None };
        self.streams.complete(completion, out.now, &mut out.sends);
    }

    fn refusal(&self, op: &Op) -> Option<Refusal> {
        if self.is_stopped {
            Some(Refusal::NotReady)
        } else if too_long(op) {
            Some(Refusal::TooLong)
        } else if !self.config.sessions && !op.is_sessionless() {
            Some(Refusal::NeedsSession)
        } else if self.is_full() || self.streams.held() / HELD_FACTOR >= self.config.under_way_max {
            Some(Refusal::Busy)
        } else {
            None
        }
    }

    fn place(&mut self, submission: Submission<U>) {
        match self.routes.shards() {
            Some(_) => self.operations.add(submission, &self.routes),
            None => self.unplaced.push(submission),
        }
    }

    fn on_wait(&mut self, token: u64, op: Op, user: U, out: &mut Out<Self>) {
        if self.is_stopped || !op.is_read() || is_planted(Bug::WaitIsAnOperation) {
            return self.on_submit([(token, Order::NONE, op)], user, out);
        }
        self.routes.expire_hints(out.now);
        self.waits.add(token, op, user, &self.routes, out.now);
        self.waits_changed = true;
        out.want_drained();
    }

    fn on_administer(&mut self, calls: Vec<(u64, Command)>, caller: A, out: &mut Out<Self>) {
        let refusals = if self.is_stopped || self.masters.current().is_none() {
            calls.iter().map(|(token, _)| (*token, Outcome::Refused(Refusal::NotReady))).collect()
        } else {
            self.calls.add(calls, &caller, out.now)
        };
        if !refusals.is_empty() {
            out.send(Outbound::CallOutcomes(caller, refusals));
        }
        self.send_calls(out);
        self.watch(out);
    }

    fn on_served(&mut self, served: Served, out: &mut Out<Self>) {
        let (routes, sends) = (&mut self.routes, &mut out.sends);
        if served.client_id == self.operations.client_id() {
            let next = self.operations.on_answers(served.answers, routes, out.now);
            self.advance_streams(out);
            if next.needs_configuration {
                self.ask_master(out);
            } else if let Some(number) = next.needs_older {
                out.sends.extend(self.masters.request_older(number));
            }
            self.send(&next.redirects, out);
            self.want_fresh_sent(out);
            if let Some(pause) = next.pause {
                self.wake_within(pause, out);
            }
        } else if served.client_id == self.waits.client_id() {
            if self.waits.on_served(served, routes, sends, out.now) {
                self.ask_next_master(out);
            }
            self.waits_changed = true;
            out.want_drained();
        }
    }

    fn on_configuration(&mut self, configuration: Arc<Configuration>, out: &mut Out<Self>) {
        self.masters.close_request();
        self.masters.prefer_local();
        let before = self.routes.shards();
        if self.routes.learn(configuration.clone()) {
            if before.is_some_and(|before| before < configuration.shards()) {
                self.operations.on_split(&self.routes, out.now);
            }
            out.send(Outbound::Configuration(configuration));
            std::mem::take(&mut self.unplaced).into_iter().for_each(|waiting| self.place(waiting));
            self.send(&self.operations.without_server(&self.routes), out);
        }
        self.follow_master(out);
    }

    /// A broken link loses its answers, so the clerk retries without waiting for a timeout.
    fn on_link(&mut self, node: NodeId, is_up: bool, out: &mut Out<Self>) {
        self.routes.set_link(node, is_up);
        self.follow_anew(out);
        if !is_up {
            // The process may have been paused for longer than servers keep its session (CLERK-6).
            self.give_up(out.now, Refusal::NoQuorum, out);
            self.send(&self.operations.sent_to(node), out);
            self.waits.on_link_down(node, out.now);
            self.send_waits(out);
        }
    }

    fn on_patience(&mut self, out: &mut Out<Self>) {
        self.wakes_at = None;
        self.give_up(out.now, Refusal::NoQuorum, out);
        let retries = self.operations.prepare_retries(&mut self.routes, out.now);
        self.send(&retries, out);
        if !self.unplaced.is_empty() || self.operations.needs_configuration() {
            self.ask_next_master(out);
        }
        if !self.calls.is_empty() {
            self.masters.turn();
            self.send_calls(out);
        }
        let pause = self.operations.next_retry().map(|at| at.saturating_sub(out.now));
        if let Some(pause) = pause.filter(|pause| *pause < self.config.retry / 2) {
            self.wake_within(pause.max(PAUSE_MIN), out);
        }
        self.watch(out);
    }

    /// Gives up the operations and calls whose deadline is at or before `time`.
    fn give_up(&mut self, time: Duration, reason: Refusal, out: &mut Out<Self>) {
        let limit = self.operations.limit();
        let is_over = |since| since + limit <= time;
        self.operations.give_up(time, reason, &self.routes);
        self.want_fresh_sent(out);
        for submission in
            Vec::from_iter(self.unplaced.extract_if(.., |op| is_over(op.header.since)))
        {
            self.refuse(submission, reason, out);
        }
        self.advance_streams(out);
        for (caller, outcomes) in self.calls.give_up(is_over, reason) {
            out.send(Outbound::CallOutcomes(caller, outcomes));
        }
    }

    fn send(&mut self, serials: &[u64], out: &mut Out<Self>) {
        self.operations.send(serials, &mut self.routes, out.now, &mut out.sends);
        self.want_fresh_sent(out);
    }

    fn want_fresh_sent(&self, out: &mut Out<Self>) {
        if self.operations.has_fresh() {
            out.want_drained();
        }
    }

    fn send_calls(&self, out: &mut Out<Self>) {
        if let (Some(node), Some(message)) = (self.masters.current(), self.calls.message()) {
            out.send(Outbound::Master(node, message));
        }
    }

    fn send_waits(&mut self, out: &mut Out<Self>) {
        if self.waits.send(&mut self.routes, &mut out.sends, out.now) {
            self.ask_next_master(out);
        }
        match self.waits.due().map(|at| at.saturating_sub(out.now)) {
            Some(pause) => out.set_timer(Timer::Waits, pause, pause),
            None => out.cancel_timer(Timer::Waits),
        }
    }

    fn ask_master(&mut self, out: &mut Out<Self>) {
        out.sends.extend(self.masters.request(self.routes.number()));
    }

    /// The last request of a clerk that follows a remote shardmaster may have been lost with that.
    fn follow_anew(&mut self, out: &mut Out<Self>) {
        if self.follows_all && !self.masters.has_local() {
            self.ask_next_master(out);
        }
    }

    fn ask_next_master(&mut self, out: &mut Out<Self>) {
        self.masters.close_request();
        self.masters.turn();
        self.ask_master(out);
    }

    /// Sets the timer unless it is set. It fires after half the retry time, or exactly at the next
    /// deadline, since clients have timeouts of their own.
    fn watch(&mut self, out: &mut Out<Self>) {
        let is_idle = self.operations.len() + self.unplaced.len() == 0 && self.calls.is_empty();
        if is_idle || self.wakes_at.is_some() {
            return;
        }
        let unplaced = self.unplaced.first().map(|op| op.header.since + self.operations.limit());
        let deadline = self.operations.next_deadline().into_iter().chain(unplaced).min();
        let pause = deadline.map_or(Duration::MAX, |at| at.saturating_sub(out.now).max(PAUSE_MIN));
        self.wake_within(pause.min(self.config.retry / 2), out);
    }

    fn wake_within(&mut self, pause: Duration, out: &mut Out<Self>) {
        if self.wakes_at.is_none_or(|at| out.now + pause < at) {
            self.wakes_at = Some(out.now + pause);
            out.set_timer(Timer::Patience, pause, pause);
        }
    }
}

impl<U: Clone + PartialEq, A: Clone> Core for ClerkCore<U, A> {
    type Inbound = Inbound<U, A>;
    type Outbound = Outbound<U, A>;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, _: Name, message: Inbound<U, A>, out: &mut Out<Self>) {
        match message {
            // The actor has noted it.
            Inbound::Busy => {}
            Inbound::Families(families) => self.on_families(&families, out.now),
            Inbound::Submit { ops, reply } => {
                self.sample(&ops, out.now);
                self.on_submit(ops, reply, out)
            }
            Inbound::Wait { token, op, reply } => self.on_wait(token, op, reply, out),
            Inbound::Administer { calls, reply } => self.on_administer(calls, reply, out),
            Inbound::Served(served) => self.on_served(served, out),
            Inbound::Notice(Notice::Told(configuration)) => {
                self.on_configuration(configuration, out)
            }
            Inbound::Notice(Notice::Called { client_id, answers }) => {
                for (caller, outcomes) in self.calls.settle(client_id, answers) {
                    out.send(Outbound::CallOutcomes(caller, outcomes));
                }
            }
            Inbound::MasterStarted => {
                self.masters.close_request();
                self.masters.prefer_local();
                self.ask_master(out);
            }
            Inbound::Follow => {
                self.follows_all = true;
                self.follow_anew(out);
            }
            Inbound::Peer(node, is_up) => self.on_link(node, is_up, out),
            Inbound::Nodes(GroupId(0), nodes) => {
                if !self.masters.are(&nodes) {
                    self.masters = Masters::new(self.routes.me(), nodes);
                    self.ask_master(out);
                }
            }
            Inbound::Nodes(group, nodes) => self.routes.learn_group(group, &nodes),
            Inbound::Stop => {
                self.is_stopped = true;
                self.waits.stop(&mut out.sends);
                self.give_up(Duration::MAX, Refusal::NotReady, out);
            }
        }
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::Patience => self.on_patience(out),
            Timer::Waits => self.send_waits(out),
        }
    }

    fn on_drained(&mut self, out: &mut Out<Self>) {
        let fresh = self.operations.take_fresh(&self.routes, out.now);
        self.send(&fresh, out);
        if let Some(until) = self.operations.writes_wait_until() {
            self.wake_within(until - out.now, out);
        }
        if std::mem::take(&mut self.waits_changed) {
            self.send_waits(out);
        }
    }

    fn summary(&self) -> String {
        format!(
            "{} operations under way, {} without a group",
            self.operations.len(),
            self.unplaced.len()
        )
    }

    fn invariants(&self) {
        assert!(
            self.operations.len() == 0 || self.wakes_at.is_some(),
            "CLERK-6: no timer guards the deadline"
        );
    }
}
