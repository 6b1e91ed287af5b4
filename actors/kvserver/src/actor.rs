//! The kvserver actor: passes clerks' requests to the rsm and sends back the replies. In a sharded store it also
//! relays the messages about lent keys.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::{
    Name, NodeId,
    pending::in_messages,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Answers, Message as ToRsm, Outcome, Placing, Request, Submit};
use quorate_runtime::{Actor, Context, Directory, Mailbox, PeerSender, Sender};

use crate::{
    divisible::has_anchor,
    glance,
    loans::{Boarding, Deliveries, LoanMessage, Peer, Relay, RelayConfig},
    messages::Reply,
    op::Op,
    replay_window::Window,
    request::{Message, Served},
    sessionless::SessionlessOps,
    shards::{Command, Machine},
};

/// Maximum number of tracked clerks.
const CLERKS_MAX: usize = 1024;

/// Converts a client's request to its log form.
fn in_log(request: Request<Op>, unix_us: u64) -> Request<Command> {
    let Request { client_id, serial, acked_below, after, mut command } = request;
    command.stamp(unix_us);
    Request { client_id, serial, acked_below, after, command: command.into() }
}

/// Interval between sweeps for sessionless operations that will never get a reply.
const SWEEP: Duration = Duration::from_secs(10);

/// How long an operation pauses while one of its shards is migrating.
const PAUSE: Duration = Duration::from_millis(10);

/// How long an operation may wait for the reports with which it would share a log entry.
const BOARDING_MAX: Duration = Duration::from_millis(20);

/// The kvserver's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Drop sessionless operations that never got a reply.
    Sweep,
    /// Ask the replica for the loan messages that have no answer, and send the waiting confirmations.
    Poll,
    /// Resume the operations that have paused.
    Pause,
    /// Submit the operations that have waited for reports.
    Boarding,
}

/// Per-clerk state.
struct Clerk {
    /// Channel for the rsm's replies.
    reply: Sender<Answers<Reply>>,
    /// Detects duplicate messages.
    window: Window,
}

/// The relay of a sharded store, and its addresses.
struct Relaying {
    relay: Relay,
    servers: Directory<Message>,
    /// Channel for the rsm's replies.
    reply: Sender<Answers<Reply>>,
}

/// The actor that serves a group's clients.
pub struct KvServer {
    rsm: Mailbox<ToRsm<Machine>>,
    clerks: PeerSender<Served>,
    /// Clerks by node and client id.
    clerk_states: BTreeMap<(NodeId, u64), Clerk>,
    /// Pending sessionless operations. The rsm sends their replies to `own`.
    sessionless: SessionlessOps,
    own: Sender<Answers<Reply>>,
    relaying: Option<Relaying>,
    boarding: Boarding<Submit<Machine>>,
}

impl KvServer {
    /// A kvserver in front of `rsm`.
    pub fn new(
        rsm: Mailbox<ToRsm<Machine>>,
        clerks: PeerSender<Served>,
        ctx: &mut Context<Self>,
    ) -> Self {
        let session = match is_planted(Bug::SerialsReused) {
            true => ctx.name().node.0.into(),
            false => ctx.rng().number(),
        };
        let mailbox = ctx.mailbox().clone();
        let own = Sender::from_fn(move |from, answers| {
            mailbox.send(from, Message::AnsweredOwn { session, answers });
        });
        KvServer {
            rsm,
            clerks,
            clerk_states: BTreeMap::new(),
            sessionless: SessionlessOps::new(session),
            own,
            relaying: None,
            boarding: Boarding::new(),
        }
    }

    /// Makes it a kvserver of a sharded store, which relays loan messages to these `servers`.
    pub fn relaying(
        self,
        config: RelayConfig,
        servers: Directory<Message>,
        ctx: &mut Context<Self>,
    ) -> Self {
        let (mut relay, mailbox) = (Relay::new(config, ctx.rng().number()), ctx.mailbox().clone());
        let directory = servers.clone();
        relay.candidates = Box::new(move |peer| directory.candidates(peer.group, peer.nodes));
        let directory = servers.clone();
        relay.has_majority =
            Box::new(move |peer| directory.reaches_majority(peer.group, &peer.nodes));
        let reply =
            Sender::from_fn(move |from, answers| mailbox.send(from, Message::Relayed(answers)));
        KvServer { relaying: Some(Relaying { relay, servers, reply }), ..self }
    }

    /// Runs `step` on the relay, and sends the messages that it returns.
    fn relay(
        &mut self,
        ctx: &mut Context<Self>,
        step: impl FnOnce(&mut Relay, Duration) -> Deliveries,
    ) {
        let Some(Relaying { relay, servers, .. }) = &mut self.relaying else { return };
        relay.excused = ctx.node().busy_nodes().excused;
        for ((group, node), messages) in step(relay, ctx.uptime()) {
            for messages in in_messages(messages, LoanMessage::weight) {
                servers.send(
                    ctx.name(),
                    group,
                    node,
                    Message::Loans { from: relay.own().clone(), messages },
                );
            }
        }
        if relay.has_delayed() && !ctx.timer_is_set(&Timer::Pause) {
            ctx.set_timer(Timer::Pause, PAUSE);
        }
        if relay.is_idle() {
            ctx.cancel_timer(&Timer::Poll);
        } else if !ctx.timer_is_set(&Timer::Poll) {
            ctx.set_timer(Timer::Poll, relay.poll_interval());
        }
    }

    fn on_loans(&mut self, from: &Peer, messages: Vec<LoanMessage>, ctx: &mut Context<Self>) {
        let Some(Relaying { relay, reply, .. }) = &mut self.relaying else { return };
        let may_wait = self.boarding.on_messages(from.group, &messages);
        let requests = messages.into_iter().map(|message| relay.submit(from, message));
        let requests = requests.map(|request| (request.serial, request)).collect();
        let (placing, reply) = (Placing::UntilApplied, reply.clone());
        self.boarding.hold_messages(Submit { requests, placing, expires_ms: 0, reply });
        if !may_wait {
            // It acknowledges the relay's earlier requests, so the log would drop a report that it overtakes.
            for submit in self.boarding.take_all() {
                self.rsm.send(ctx.name(), ToRsm::Submit(submit));
            }
        }
    }

    fn serve(
        &mut self,
        (requests, expires_ms): (Vec<(u64, Request<Op>)>, u64),
        reply: &Sender<Answers<Reply>>,
        ctx: &mut Context<Self>,
    ) {
        let unix_us = ctx.node().wall_ms() * 1000;
        let (mut plain, mut anchored, mut anchored_bytes, mut glances) =
            (Vec::with_capacity(requests.len()), vec![], 0, vec![]);
        for (copy, request) in requests {
            match &request.command {
                op if glance::may_be_stale(op) => {
                    glances.push((copy, in_log(request, unix_us).command))
                }
                op if has_anchor(op) => {
                    anchored_bytes += op.weight();
                    anchored.push((copy, in_log(request, unix_us)))
                }
                _ => plain.push((copy, in_log(request, unix_us))),
            }
        }
        if !glances.is_empty() {
            self.rsm.send(ctx.name(), ToRsm::Peek { commands: glances, reply: reply.clone() });
        }
        let submit = |requests| Submit {
            requests,
            placing: Placing::UntilApplied,
            expires_ms,
            reply: reply.clone(),
        };
        if !plain.is_empty() {
            self.rsm.send(ctx.name(), ToRsm::Submit(submit(plain)));
        }
        if !anchored.is_empty() {
            self.boarding.hold(submit(anchored), anchored_bytes);
        }
    }

    fn poll(&mut self, ctx: &mut Context<Self>) {
        if let Some(Relaying { reply, .. }) = &self.relaying {
            let commands = vec![(0, Command::Unsettled)];
            self.rsm.send(ctx.name(), ToRsm::Peek { commands, reply: reply.clone() });
        }
        // This also keeps the timer running, in case the rsm loses the request.
        self.relay(ctx, Relay::on_poll);
    }

    fn serve_sessionless(
        &mut self,
        clerk: NodeId,
        client_id: u64,
        ops: Vec<(u64, Op)>,
        ctx: &mut Context<Self>,
    ) {
        let (requests, refused) = self.sessionless.admit(clerk, client_id, ops);
        self.answer(clerk, refused, ctx.name());
        let unix_us = ctx.node().wall_ms() * 1000;
        let requests =
            requests.into_iter().map(|(own, request)| (own, in_log(request, unix_us))).collect();
        let (placing, reply) = (Placing::UntilApplied, self.own.clone());
        self.rsm
            .send(ctx.name(), ToRsm::Submit(Submit { requests, placing, expires_ms: 0, reply }));
        self.watch(ctx);
    }

    fn watch(&self, ctx: &mut Context<Self>) {
        if !self.sessionless.is_idle() && !ctx.timer_is_set(&Timer::Sweep) {
            ctx.set_timer(Timer::Sweep, SWEEP);
        }
    }

    /// Sends replies to a clerk, split into messages that each fit a frame.
    fn answer(&self, clerk: NodeId, served: Served, me: Name) {
        let Served { client_id, answers } = served;
        let weight = |(_, outcome): &(u64, Outcome<Reply>)| match outcome {
            Outcome::Done(reply) => reply.weight(),
            _ => 0,
        };
        for answers in in_messages(answers, weight) {
            self.clerks.send(me, clerk, Served { client_id, answers });
        }
    }

    /// Returns the reply channel for a clerk's message, or `None` for a duplicate.
    fn reply_to(
        &mut self,
        (clerk, client_id, number): (NodeId, u64, u64),
        ctx: &Context<Self>,
    ) -> Option<Sender<Answers<Reply>>> {
        if self.clerk_states.len() >= CLERKS_MAX {
            // Retries recreate their entries. A network duplicate that arrives right after this
            // goes undetected.
            self.clerk_states.clear();
        }
        let new = || {
            let mailbox = ctx.mailbox().clone();
            let reply = Sender::from_fn(move |from, answers| {
                mailbox.send(from, Message::Answered { to: clerk, client_id, answers });
            });
            Clerk { reply, window: Window::default() }
        };
        let clerk_state = self.clerk_states.entry((clerk, client_id)).or_insert_with(new);
        clerk_state.window.admits(number).then(|| clerk_state.reply.clone())
    }
}

impl Actor for KvServer {
    type Message = Message;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.poll(ctx);
    }

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        match message {
            Message::Serve { number, requests, expires_ms } => {
                let Some(client_id) = requests.first().map(|(_, request)| request.client_id) else {
                    return;
                };
                let Some(reply) = self.reply_to((from.node, client_id, number), ctx) else {
                    return;
                };
                self.serve((requests, expires_ms), &reply, ctx);
            }
            Message::ServeSessionless { client_id, ops } => {
                self.serve_sessionless(from.node, client_id, ops, ctx);
            }
            Message::AnsweredOwn { session, answers } => {
                if session == self.sessionless.session() {
                    for (clerk, served) in self.sessionless.settle(answers) {
                        self.answer(clerk, served, ctx.name());
                    }
                }
            }
            Message::Answered { to, client_id, answers } => {
                self.answer(to, Served { client_id, answers }, ctx.name());
            }
            Message::Loans { from, messages } => self.on_loans(&from, messages, ctx),
            Message::Outbox { envelopes, is_leader } => {
                self.boarding.on_outbox(&envelopes, ctx.uptime());
                self.relay(ctx, |relay, now| relay.on_outbox(envelopes, is_leader, now));
                if self.relaying.as_ref().is_some_and(|own| own.relay.has_taken_over()) {
                    self.poll(ctx);
                }
            }
            Message::Relayed(answers) => {
                self.boarding.on_applied();
                self.relay(ctx, |relay, now| relay.on_answers(answers, now))
            }
        }
        if !self.boarding.is_empty() {
            ctx.request_flush();
        }
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        if let Some((reports, longest)) = self.boarding.linger(ctx.uptime()) {
            let reports = reports.iter().flat_map(|submit| &submit.requests);
            let commands = reports.map(|(_, report)| (0, report.command.clone())).collect();
            let reply = Sender::from_fn(|_, _| ());
            self.rsm.send(ctx.name(), ToRsm::Peek { commands, reply });
            ctx.set_timer(Timer::Boarding, longest.min(BOARDING_MAX));
        }
        for submit in self.boarding.take() {
            self.rsm.send(ctx.name(), ToRsm::Submit(submit));
        }
        if self.boarding.is_empty() {
            ctx.cancel_timer(&Timer::Boarding);
        } else if !ctx.timer_is_set(&Timer::Boarding) {
            ctx.set_timer(Timer::Boarding, BOARDING_MAX);
        }
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        match timer {
            Timer::Sweep => {
                self.sessionless.sweep();
                self.watch(ctx);
            }
            Timer::Poll => self.poll(ctx),
            Timer::Pause => self.relay(ctx, Relay::on_pause_over),
            Timer::Boarding => {
                self.boarding.give_up(ctx.uptime());
                self.flush(ctx);
            }
        }
    }
}
