//! What the gateway records for operators: statistics, the slow log and the ACL log.

use std::{rc::Rc, time::Duration};

use quorate_protocol::Role;
use quorate_runtime::{Context, Event};
use tokio::time::Instant;

use super::{
    Gateway,
    client::{Client, Clients},
    counts::{Counts, RateMeter},
    timer::LOOK_EVERY,
};
use crate::{
    AccessLogCall, ConnectionId, NodeInfo, SlowLogCall, Usage,
    access_log::AccessLog,
    bottleneck::{Bottleneck, Spent, Waiter},
    command_stats::{Access, Completion},
    resp::Value,
    slow_log::SlowLog,
};

/// The trace event kinds for an answered read and an answered write. Their `wait` is the command's
/// latency.
pub const ANSWER_KINDS: [&str; 2] = ["ReadAnswered", "WriteAnswered"];

/// A hot key is sought among this many keys of each waiting command.
const KEYS_MAX: usize = 4;

/// Records a store command in the trace. Omits its arguments, which may be secret.
fn trace(id: ConnectionId, completion: &Completion, ctx: &Context<Gateway>) {
    let tracer = ctx.node().tracer();
    if let Some(access) = completion.access.filter(|_| tracer.is_on()) {
        let kind = ANSWER_KINDS[usize::from(matches!(access, Access::Write))];
        let (actor, wait) = (Some(ctx.name()), Duration::from_micros(completion.took_us));
        tracer.note(
            Event { actor, kind, wait, client: Some(id.0), ..Event::default() },
            &completion.command,
        );
    }
}

pub(super) struct Reports {
    counts: Rc<Counts>,
    slow_log: SlowLog,
    access_log: AccessLog,
    meter: RateMeter,
    /// The node's times when the bottleneck was last found.
    spent: Spent,
}

impl Reports {
    pub(super) fn new(counts: Rc<Counts>, now: Instant) -> Reports {
        let meter = RateMeter::new(now, counts.totals.counters());
        let (slow_log, access_log, spent) = Default::default();
        Reports { counts, slow_log, access_log, meter, spent }
    }

    /// Records a client's replies since the last call. Returns whether any was a redirect.
    pub(super) fn add(
        &mut self,
        (id, client): (ConnectionId, &mut Client),
        needs_login: bool,
        node: &mut NodeInfo,
        ctx: &Context<Gateway>,
    ) -> bool {
        let connection = &mut client.connection;
        for completion in connection.drain_answered() {
            self.counts.totals.time(&completion);
            self.counts.totals.lock_load().add(&completion, ctx.uptime());
            trace(id, &completion, ctx);
            node.commands.add(completion);
        }
        for slow in connection.take_slow() {
            let session = connection.session();
            self.slow_log.add(slow, (&session.peer, &session.name), node);
        }
        for denial in connection.take_refused() {
            let session = connection.session();
            if denial.reason == "auth" && !needs_login {
                node.access.count_failed_login();
            }
            self.access_log.add(denial, session.describe(node), node.now_us);
        }
        self.counts.add(connection.tally(), &mut client.tally) > 0
    }

    /// Updates the node's periodic measurements.
    pub(super) fn sample(
        &mut self,
        node: &mut NodeInfo,
        usage: Usage,
        clients: &Clients,
        now: Instant,
    ) {
        match (node.usage.is_memory_short, usage.is_memory_short) {
            (false, true) => tracing::warn!(
                "the machine has little memory left: writes that need more are refused; delete keys, set \
                 maxmemory, or give it more"
            ),
            (true, false) => {
                tracing::info!("the machine has memory again: all writes are accepted")
            }
            _ => {}
        }
        node.usage = usage;
        if let Some(rates) = self.meter.sample(now, self.counts.totals.counters()) {
            node.rates = rates;
        }
        let largest = |bytes: fn(&Client) -> usize| clients.values().map(bytes).max().unwrap_or(0);
        node.gauges.client_input_max = largest(|client| client.connection.input_bytes()) as u64;
        node.gauges.client_output_max = largest(|client| client.unread) as u64;
        node.gauges.client_bytes =
            clients.values().map(|it| (it.connection.input_bytes() + it.unread) as u64).sum();
    }

    /// Finds what has limited the node since the last time, unless that was just now.
    pub(super) fn find_bottleneck(
        &mut self,
        node: &mut NodeInfo,
        clients: &Clients,
        lacks_memory: bool,
        ctx: &Context<Gateway>,
    ) {
        let mut spent = Spent { elapsed: ctx.uptime(), ..Spent::default() };
        if spent.elapsed < self.spent.elapsed + LOOK_EVERY / 2 {
            return;
        }
        for actor in ctx.node().mailboxes() {
            match actor.name().role {
                Role::Gateway | Role::Clerk | Role::Rsm | Role::KvServer => {
                    spent.executing += actor.run_time()
                }
                Role::Journal | Role::Files | Role::Fetcher | Role::Scanner => {
                    spent.writing += actor.run_time()
                }
                _ => {}
            }
        }
        let waiting = clients.values().filter(|client| client.waits_since.is_some());
        let waiters = Vec::from_iter(waiting.filter_map(|Client { connection, .. }| {
            let ((command, op), session) = (connection.held_operation()?, connection.session());
            let keys = op.keys().take(if node.has_one_shard() { 0 } else { KEYS_MAX }).collect();
            Some(Waiter { name: &session.name, peer: &session.peer, command, keys })
        }));
        let spent = spent.since(std::mem::replace(&mut self.spent, spent));
        node.gauges.bottleneck = Bottleneck::of(&waiters, spent, lacks_memory);
        self.counts.totals.set_bottleneck(node.gauges.bottleneck.clone());
    }

    /// Executes SLOWLOG or LATENCY.
    pub(super) fn slow_log(&mut self, call: &SlowLogCall, node: &NodeInfo) -> Value {
        self.slow_log.answer(call, node)
    }

    /// Executes ACL LOG.
    pub(super) fn access_log(&mut self, call: AccessLogCall, node: &NodeInfo) -> Value {
        self.access_log.answer(call, node.now_us)
    }

    /// Applies changed settings.
    pub(super) fn on_settings(&mut self, node: &NodeInfo) {
        self.slow_log.trim(node);
    }
}
