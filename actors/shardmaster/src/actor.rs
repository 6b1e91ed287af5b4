//! The shardmaster's actor, which serves clerks and migrators.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_protocol::Name;
use quorate_rsm::{Answers, Message as ToRsm, Outcome, Placing, Request, Submit};
use quorate_runtime::{Actor, Context, Mailbox, Sender};
use tokio::time::Instant;

use crate::{
    ShardMaster,
    messages::{Command, Reply},
    service::{Message, Notice},
};

/// Maximum requests that wait for a configuration. Each node has one per group. Excess requests are
/// answered by another replica, or later.
const WAITING_MAX: usize = 16 * 1024;

/// A read without a reply counts as lost after this timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends notices to the actors that asked.
pub type Askers = Arc<dyn Fn(Name, Name, Notice) + Send + Sync>;

/// A request that waits for a configuration.
struct Waiter {
    asker: Name,
    above: u64,
    next: bool,
}

/// The shardmaster's actor.
pub struct ShardMasterActor {
    rsm: Mailbox<ToRsm<ShardMaster>>,
    askers: Askers,
    /// Notified when this actor starts, since it then has no record of waiting clients.
    started: Sender<()>,
    /// The waiting requests, by request number.
    waiting: BTreeMap<u64, Waiter>,
    last: u64,
    /// The start time of the read in flight, if any.
    reading: Option<Instant>,
}

impl ShardMasterActor {
    /// Creates the service for `rsm`.
    pub fn new(rsm: Mailbox<ToRsm<ShardMaster>>, askers: Askers, started: Sender<()>) -> Self {
        ShardMasterActor { rsm, askers, started, waiting: BTreeMap::new(), last: 0, reading: None }
    }

    fn peek(&self, questions: impl Iterator<Item = u64>, ctx: &Context<Self>) {
        let command = |question: u64| {
            let waiting = self.waiting.get(&question)?;
            let number = waiting.next.then(|| waiting.above.saturating_add(1));
            Some((question, Command::Query { number }))
        };
        let commands: Vec<(u64, Command)> = questions.filter_map(command).collect();
        if !commands.is_empty() {
            let mailbox = ctx.mailbox().clone();
            let reply = Sender::from_fn(move |from, answers| {
                mailbox.send(from, Message::Peeked(answers));
            });
            self.rsm.send(ctx.name(), ToRsm::Peek { commands, reply });
        }
    }

    fn on_await(&mut self, asker: Name, above: u64, next: bool, ctx: &Context<Self>) {
        self.waiting.retain(|_, waiting| waiting.asker != asker);
        if self.waiting.len() < WAITING_MAX {
            self.last += 1;
            self.waiting.insert(self.last, Waiter { asker, above, next });
            self.peek(std::iter::once(self.last), ctx);
            self.read(ctx);
        }
    }

    /// Starts one linearizable read for all waiting requests. The local state may be stale. After
    /// many replicas crash, the last chosen entries may stay unknown until a request triggers their
    /// recovery.
    fn read(&mut self, ctx: &Context<Self>) {
        let now = ctx.now();
        if self.reading.is_some_and(|since| now - since < READ_TIMEOUT) {
            return;
        }
        self.reading = Some(now);
        let mailbox = ctx.mailbox().clone();
        let reply = Sender::from_fn(move |from, _: Answers<Reply>| {
            mailbox.send(from, Message::HasRead);
        });
        let command = Command::Query { number: None };
        let request = Request { client_id: 0, serial: 0, acked_below: 0, after: 0, command };
        let submit = Submit {
            requests: vec![(0, request)],
            placing: Placing::UntilApplied,
            expires_ms: 0,
            reply,
        };
        self.rsm.send(ctx.name(), ToRsm::Submit(submit));
    }

    fn on_peeked(&mut self, answers: Answers<Reply>, me: Name) {
        for (question, answer) in answers {
            let Outcome::Done(Reply::Configuration(configuration)) = answer else { continue };
            let passed = |waiting: &Waiter| configuration.number > waiting.above;
            if self.waiting.get(&question).is_some_and(passed)
                && let Some(waiting) = self.waiting.remove(&question)
            {
                (self.askers)(me, waiting.asker, Notice::Told(configuration));
            }
        }
    }

    fn on_call(&self, clerk: Name, requests: Vec<Request<Command>>, ctx: &Context<Self>) {
        let Some(client_id) = requests.first().map(|request| request.client_id) else { return };
        let mailbox = ctx.mailbox().clone();
        let reply = Sender::from_fn(move |from, answers| {
            mailbox.send(from, Message::Answered { to: clerk, client_id, answers });
        });
        let requests = requests.into_iter().map(|request| (request.serial, request)).collect();
        let submit = Submit { requests, placing: Placing::UntilApplied, expires_ms: 0, reply };
        self.rsm.send(ctx.name(), ToRsm::Submit(submit));
    }
}

impl Actor for ShardMasterActor {
    type Message = Message;
    type Timer = ();

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.started.send(ctx.name(), ());
    }

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        match message {
            Message::Await { above, next } => self.on_await(from, above, next, ctx),
            Message::Call { requests } => self.on_call(from, requests, ctx),
            Message::Stirred(_) => self.peek(self.waiting.keys().copied(), ctx),
            Message::HasRead => {
                self.reading = None;
                self.peek(self.waiting.keys().copied(), ctx);
            }
            Message::Peeked(answers) => self.on_peeked(answers, ctx.name()),
            Message::Answered { to, client_id, answers } => {
                (self.askers)(ctx.name(), to, Notice::Called { client_id, answers });
            }
        }
    }
}
