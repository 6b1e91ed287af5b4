//! The gateway actor, which connects client sockets to the clerk.
//!
//! The parts in `actor/` own their state and return what is to be done. This file coordinates them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::TcpListener,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use quorate_clerk::{CallOutcomes, Message as ToClerk, Outcome, Outcomes, Refusal};
use quorate_kvserver::{Changes, KvError, Op, Reply, commands, users::Users};
use quorate_protocol::{GroupId, Name, NodeId};
use quorate_runtime::{Actor, Context, Mailbox, Sender};
use quorate_tls::Encryption;
use rand::{TryRngCore, rngs::OsRng};
use tokio::{
    task::{AbortHandle, spawn_local},
    time::Instant,
};

mod blocked;
mod caches;
mod client;
mod counts;
mod logins;
mod masters;
mod pushes;
mod throttle;
mod timer;
mod users;

use self::{
    blocked::{Effect, QueueKey, UnblockRequest},
    caches::{Invalidation, publications},
    client::{Client, Clients, outcomes_to},
    counts::RateMeter,
    logins::PendingLogins,
    pushes::{BACKLOG_BYTES_MAX, Backlog, PUSHED_BYTES_MAX},
    throttle::Throttle,
    timer::{LOOK_EVERY, LOOK_SOON, TRY_PAUSE},
    users::{Moment, RESEND_EVERY, RefreshState, UserChanges, WaitCondition, parse_users},
};
pub use self::{
    counts::{Counts, Totals},
    timer::Timer,
};
use crate::{
    CommandStats, Connections, GatewayCall, Manage, MembershipOutcome, NodeInfo, Publication,
    Redirect, Seq, Session, Socket, Submission, Usage, Work,
    access_log::AccessLog,
    cmd::push_message,
    connection::OUTPUT_BYTES_MAX,
    messages::{ConnectionId, Message},
    resp::{self, Protocol, Value},
    slow_log::SlowLog,
    socket::{ReadBuffer, read},
};

/// Maximum bytes of unread replies across all clients (1 GiB). Above it, the gateway disconnects
/// the non-reading client with the largest backlog.
const UNREAD_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Redis' error for a client that exceeds the connection limit.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// The gateway's configuration.
pub struct Config {
    /// The bound client listener. It stays bound while the actor restarts.
    pub listen: TcpListener,
    /// The listener for clients that require a sentinel, if any.
    pub listen_sentinel: Option<TcpListener>,
    /// The clerk, which executes operations.
    pub clerk: Mailbox<ToClerk>,
    /// The TLS settings; `None` disables TLS.
    pub encryption: Option<Encryption>,
    /// The node's initial state.
    pub info: NodeInfo,
    /// Whether clients are redirected to the leader.
    pub redirect: Redirect,
    /// All configured groups with their nodes. Empty if the store is not sharded.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// Maximum number of concurrent connections.
    pub clients_max: usize,
    /// How long a client may take for its TLS handshake, and then for its login if it needs one.
    pub login_deadline: Duration,
    /// The wall clock in microseconds since 1970, which may jump. `None` uses the runtime's clock.
    pub clock: Option<fn() -> u64>,
    /// Measures the process's resource usage; `None` if unavailable.
    pub usage: Option<fn() -> Usage>,
    /// Requests a [`crate::ClusterStatus`] and, in a sharded store, the latest configuration. Both
    /// arrive as messages. A restarted gateway has no other way to learn them.
    pub look: Sender<()>,
    /// Saves the users for the next start.
    pub remember_users: Sender<Arc<Users>>,
    /// Sends to another node's gateway, or to all other gateways if the node is `None`.
    pub others: Sender<(Option<NodeId>, Message)>,
    /// Turns the local replicas' change reports ([`Message::Changed`]) on or off.
    pub changes: Sender<bool>,
    /// Receives membership calls, each with its reply sender.
    pub members: Sender<(Manage, Sender<MembershipOutcome>)>,
    /// Keeps connection ids and counters across restarts.
    pub counts: Rc<Counts>,
}

/// A client's new requests for the clerk.
struct Batch {
    ops: Vec<(u64, Op)>,
    calls: Vec<(u64, quorate_shardmaster::Command)>,
    /// Some request affects more than the store.
    has_side_effects: bool,
}

/// The gateway's actor.
pub struct Gateway {
    config: Rc<Config>,
    info: NodeInfo,
    clients: Clients,
    /// Clients that must still authenticate, and since when.
    logins: PendingLogins,
    throttle: Throttle,
    listeners: Vec<AbortHandle>,
    out: BytesMut,
    read_buffer: ReadBuffer,
    /// Bytes of answers that clients have not read.
    unread: usize,
    /// A leader may have changed since the replicas were last asked.
    leaders_stale: bool,
    /// When the targets of redirects were last checked.
    last_probe: Option<Instant>,
    stopped: bool,
    slow_log: SlowLog,
    access_log: AccessLog,
    users: RefreshState,
    user_changes: UserChanges,
    /// Blocked clients, and their earliest timeout.
    blocked: blocked::BlockedClients,
    /// Clients with unwritten push messages.
    pushed: Vec<ConnectionId>,
    /// Messages that wait until the clients' rights are known.
    backlog: Backlog,
    /// The clients that track changes.
    caches: caches::Caches,
    /// The master as announced to Sentinel clients.
    masters: masters::Masters,
    /// The node's start time, in microseconds since 1970.
    began_us: u64,
    meter: RateMeter,
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.listeners.iter().for_each(AbortHandle::abort);
    }
}

impl Gateway {
    /// A gateway without clients; `reachable` are the nodes that answer now.
    pub fn new(config: Rc<Config>, reachable: &BTreeSet<NodeId>) -> Self {
        let mut info = config.info.clone();
        info.redirect = config.redirect;
        info.clients_max = config.clients_max as u64;
        info.access.begin_waiting();
        info.topology.on_groups(config.groups.clone());
        for node in reachable {
            info.on_peer(*node, true);
        }
        let meter = RateMeter::new(Instant::now(), config.counts.totals.counters());
        Gateway {
            config,
            info,
            clients: BTreeMap::new(),
            logins: PendingLogins::default(),
            throttle: Throttle::default(),
            listeners: vec![],
            out: BytesMut::new(),
            read_buffer: ReadBuffer::default(),
            unread: 0,
            leaders_stale: false,
            last_probe: None,
            stopped: false,
            slow_log: SlowLog::default(),
            access_log: AccessLog::default(),
            users: RefreshState::default(),
            user_changes: UserChanges::default(),
            blocked: blocked::BlockedClients::default(),
            pushed: vec![],
            backlog: Backlog::default(),
            caches: caches::Caches::default(),
            masters: masters::Masters::default(),
            began_us: 0,
            meter,
        }
    }

    fn listen(&mut self, ctx: &Context<Self>) -> io::Result<()> {
        let config = self.config.clone();
        self.accept(&config.listen, false, ctx)?;
        config.listen_sentinel.iter().try_for_each(|listen| self.accept(listen, true, ctx))
    }

    fn accept(
        &mut self,
        listen: &TcpListener,
        is_sentinel: bool,
        ctx: &Context<Self>,
    ) -> io::Result<()> {
        let listen = listen.try_clone()?;
        listen.set_nonblocking(true)?;
        let listen = tokio::net::TcpListener::from_std(listen)?;
        let (mailbox, totals) = (ctx.mailbox().clone(), self.config.counts.totals());
        let task = spawn_local(async move {
            loop {
                match listen.accept().await {
                    Ok((stream, peer)) => {
                        let Ok(local) = stream.local_addr() else { continue };
                        let id = totals.last_connection.fetch_add(1, Relaxed) + 1;
                        let socket = Arc::new(Socket::new(stream, (peer, local), is_sentinel));
                        mailbox.send(mailbox.name(), Message::Opened(ConnectionId(id), socket));
                    }
                    Err(error) => {
                        // The process is probably out of file descriptors. Some will be released.
                        tracing::warn!(%error, "cannot accept a client now, trying again");
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            }
        });
        self.listeners.push(task.abort_handle());
        Ok(())
    }

    fn on_opened(&mut self, id: ConnectionId, socket: Arc<Socket>, ctx: &mut Context<Self>) {
        if self.stopped {
            // Close without a reply, so that the client tries another node.
            return socket.refuse(b"");
        }
        self.make_place();
        if self.clients.len() >= self.config.clients_max {
            self.config.counts.totals.rejected.fetch_add(1, Relaxed);
            return socket.refuse(TOO_MANY);
        }
        let (peer, local) = (socket.peer.to_string(), socket.local.to_string());
        self.update_time(ctx);
        let mut session = Session::new(id.0, peer, local, self.info.now_us);
        session.is_at_sentinel = socket.is_sentinel;
        let mailbox = ctx.mailbox().clone();
        let client = Client::new(session, socket.clone(), &mailbox, ctx.now());
        let begin = self.config.encryption.clone().map(|how| (how, self.config.login_deadline));
        spawn_local(read(id, socket, self.read_buffer.clone(), mailbox, begin));
        self.clients.insert(id, client);
        self.count_clients();
        self.note_login(id, ctx);
    }

    /// Probes the leaders that clients were redirected to. A group detects a frozen leader only
    /// when it gets a request, and a redirecting node sends none. Without a probe, clients would be
    /// redirected to it repeatedly.
    fn try_leaders(&mut self, ctx: &mut Context<Self>) {
        let now = ctx.now();
        if self.last_probe.is_some_and(|last_probe| now - last_probe < TRY_PAUSE) {
            return;
        }
        self.last_probe = Some(now);
        let elsewhere =
            self.info.topology.map().ranges().iter().filter(|range| range.row.first != 0);
        let mut firsts: BTreeMap<usize, u16> = BTreeMap::new();
        for range in elsewhere {
            firsts.entry(range.row.first).or_insert(*range.slots.start());
        }
        let read = |slot: &u16| (u64::from(*slot), Op::count((*slot, *slot)));
        let reply = Sender::from_fn(|_, _: Outcomes| {});
        let submit = ToClerk::Submit { ops: firsts.values().map(read).collect(), reply };
        self.config.clerk.send(ctx.name(), submit);
    }

    fn look_soon(&mut self, ctx: &mut Context<Self>) {
        if !self.clients.is_empty() && !std::mem::replace(&mut self.leaders_stale, true) {
            ctx.set_timer(Timer::Look, LOOK_SOON);
        }
    }

    fn on_input(&mut self, id: ConnectionId, bytes: BytesMut, ctx: &mut Context<Self>) {
        let totals = &self.config.counts.totals;
        totals.input_bytes.fetch_add(bytes.len() as u64, Relaxed);
        totals.socket_reads.fetch_add(1, Relaxed);
        let Some(client) = self.clients.get_mut(&id) else { return };
        (client.paused, client.active) = (true, ctx.now());
        self.users.on_used(client.active);
        let buffer = client.connection.buffer();
        if buffer.is_empty() {
            *buffer = bytes;
        } else {
            buffer.extend_from_slice(&bytes);
        }
        self.advance(id, ctx);
    }

    fn update_time(&mut self, ctx: &Context<Self>) {
        self.info.now_us = self.began_us + ctx.uptime().as_micros() as u64;
        self.info.clock_us = self.config.clock.map_or(self.info.now_us, |clock| clock());
        self.info.uptime_s = self.info.now_us.saturating_sub(self.began_us) / 1_000_000;
    }

    /// Advances a connection as far as possible. Sends its requests to the clerk and its replies to
    /// the socket.
    fn advance(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        self.update_gauges();
        self.judge_users();
        let Some(Batch { ops, calls, has_side_effects }) = self.read_requests(id, ctx) else {
            return;
        };
        if has_side_effects {
            self.await_users(id, ctx);
            let own_calls =
                self.clients.get_mut(&id).map(|client| client.connection.take_own_calls());
            for call in own_calls.into_iter().flatten() {
                // The reply to EXEC already covered this call.
                self.on_call(id, Seq(u64::MAX), call, ctx);
            }
            let invalidations = self.caches.on_reads(id, &mut self.clients, &self.info);
            self.invalidate(invalidations, ctx);
        }
        let Some(client) = self.clients.get_mut(&id) else { return };
        if !ops.is_empty() {
            let submit = ToClerk::Submit { ops, reply: client.outcomes.clone() };
            self.config.clerk.send(ctx.name(), submit);
        }
        if !calls.is_empty() {
            let administer = ToClerk::Administer { calls, reply: client.administered.clone() };
            self.config.clerk.send(ctx.name(), administer);
        }
        let begins_to_wait = client.connection.begins_to_wait();
        if !self.logins.is_empty() || client.connection.session().needs_login(&self.info) {
            self.note_login(id, ctx);
        }
        if has_side_effects {
            self.process_publications(id, ctx);
            self.show_requests(id, ctx);
        }
        self.write(id, ctx);
        if self.caches.has_deferred() {
            let invalidations = self.caches.take_deferred(id, &self.clients);
            self.invalidate(invalidations, ctx);
        }
        if begins_to_wait || self.blocked.has(id) {
            self.update_blocked(id, ctx);
        }
        if let Some(client) = self.clients.get_mut(&id)
            && self.throttle.read_on(id, client, &self.logins).is_err()
        {
            self.turn_away(id, logins::TOO_MUCH);
        }
        self.throttle.resume(&mut self.clients);
        self.run_deferred_unblocks(ctx);
    }

    fn update_gauges(&mut self) {
        self.info.gauges.blocked_clients = self.blocked.len();
        self.info.gauges.tracking_clients = self.caches.clients();
        self.info.gauges.tracked_keys = self.caches.keys();
        self.info.gauges.tracking_readers = self.caches.readers();
        self.info.gauges.client_bytes = (self.throttle.input_bytes() + self.unread) as u64;
    }

    /// Reads a client's requests and handles those that need no clerk. Returns `None` if the client
    /// is gone.
    fn read_requests(&mut self, id: ConnectionId, ctx: &mut Context<Self>) -> Option<Batch> {
        let (mut ops, mut calls, mut asked) = (vec![], vec![], vec![]);
        // An immediate reply may unblock further requests.
        let (mut answered, mut has_side_effects) = (true, !self.info.monitors.is_empty());
        while std::mem::take(&mut answered) {
            let client = self.clients.get_mut(&id)?;
            if client.connection.has_requests() {
                self.config.counts.update_info(&mut self.info);
            }
            for Submission { seq, work } in client.connection.advance(&self.info) {
                let refused = match work {
                    Work::Operate(op) if self.info.lacks_memory_for(&op) => {
                        let refused = Outcome::Done(Reply::Error(KvError::OutOfMemory));
                        client.connection.complete(seq, refused);
                        answered = true;
                        continue;
                    }
                    Work::Operate(op) if !self.stopped && self.info.reaches(&op) => {
                        ops.push((seq.0, op));
                        continue;
                    }
                    Work::Administer(call) if !self.stopped => {
                        calls.push((seq.0, call));
                        continue;
                    }
                    Work::Manage(call) if !self.stopped => {
                        let mailbox = ctx.mailbox().clone();
                        let reply = Sender::from_fn(move |from, managed| {
                            mailbox.send(from, Message::Managed(id, seq.0, managed));
                        });
                        self.config.members.send(ctx.name(), (call, reply));
                        continue;
                    }
                    Work::Gateway(call) => {
                        asked.push((seq, call));
                        continue;
                    }
                    refused => refused,
                };
                answered = true;
                // The request was never submitted, so it was certainly not executed.
                let why = if self.stopped { Refusal::NotReady } else { Refusal::NoQuorum };
                match refused {
                    Work::Administer(_) => {
                        client.connection.administered(seq, Outcome::Refused(why));
                    }
                    Work::Manage(_) => {
                        let why = "the node stops".to_string();
                        client.connection.managed(seq, MembershipOutcome::Refused(why));
                    }
                    _ => client.connection.complete(seq, Outcome::Refused(why)),
                }
            }
            has_side_effects |= client.connection.has_side_effects();
            for (seq, call) in asked.drain(..) {
                answered = true;
                self.on_call(id, seq, call, ctx);
            }
        }
        Some(Batch { ops, calls, has_side_effects })
    }

    /// Writes a client's pending output, immediately if it fits into the socket.
    fn write(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let totals = &self.config.counts.totals;
        if client.write(&mut self.out, totals, ctx).is_err() {
            return self.close(id);
        }
        let (counts, uptime) = (&self.config.counts, ctx.uptime());
        for answered in client.connection.drain_answered() {
            counts.totals.time(&answered);
            counts.load.borrow_mut().add(&answered, uptime);
            self.info.commands.add(answered);
        }
        for slow in client.connection.take_slow() {
            let session = client.connection.session();
            self.slow_log.add(slow, (&session.peer, &session.name), &self.info);
        }
        let refused = client.connection.take_refused();
        let line = |client: &Client| client.connection.session().describe(&self.info);
        let line = if refused.is_empty() { String::new() } else { line(client) };
        let unread = client.writing + client.connection.output_bytes();
        self.unread = self.unread - std::mem::replace(&mut client.unread, unread) + unread;
        let moved = self.config.counts.add(client.connection.tally(), &mut client.tally);
        if client.connection.is_finished() && client.writing == 0 {
            self.close(id);
        }
        for refused in refused {
            if refused.reason == "auth" && !self.logins.has(id) {
                self.info.access.count_failed_login();
            }
            self.access_log.add(refused, line.clone(), self.info.now_us);
        }
        self.shed_unread();
        if moved > 0 {
            self.try_leaders(ctx);
            self.look_soon(ctx);
        }
    }

    fn close(&mut self, id: ConnectionId) {
        self.logins.remove(id);
        if let Some(mut client) = self.clients.remove(&id) {
            self.forget_subscriptions(id, &mut client);
            self.caches.forget(id);
            self.info.monitors.remove(&id.0);
            self.unread -= client.unread;
            self.throttle.forget(id, &client);
            self.count_clients();
        }
    }

    /// Disconnects non-reading clients while the total of unread replies exceeds the limit.
    fn shed_unread(&mut self) {
        while self.unread > UNREAD_BYTES_MAX {
            let only_write = self.clients.iter().filter(|(_, client)| client.only_writes);
            let Some((id, client)) = only_write.max_by_key(|(_, client)| client.unread) else {
                return;
            };
            let (id, client, bytes) = (*id, client.socket.peer, client.unread);
            tracing::warn!(%client, bytes, "client disconnected: it does not read its answers");
            self.close(id);
        }
    }

    /// Handles a client that has not read for a while. It may read only after sending all its
    /// requests, so leaving them in the socket would deadlock both sides.
    fn on_unread(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        if self.logins.has(id) {
            return self.close(id);
        }
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.only_writes = true;
        client.connection.allow_output(UNREAD_BYTES_MAX);
        self.advance(id, ctx);
    }

    fn on_written(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        (client.writing, client.only_writes) = (0, false);
        client.connection.allow_output(OUTPUT_BYTES_MAX);
        self.advance(id, ctx);
    }

    fn on_outcomes(&mut self, id: ConnectionId, outcomes: Outcomes, ctx: &mut Context<Self>) {
        match id {
            users::OWN => return self.on_users(outcomes, ctx),
            blocked::OWN => return self.on_ready(outcomes, ctx),
            _ => {}
        }
        let Some(client) = self.clients.get_mut(&id) else {
            return self.update_blocked(id, ctx);
        };
        for (token, outcome) in outcomes {
            client.connection.complete(Seq(token), outcome);
        }
        self.advance(id, ctx);
    }

    fn on_administered(
        &mut self,
        id: ConnectionId,
        outcomes: CallOutcomes,
        ctx: &mut Context<Self>,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        for (token, outcome) in outcomes {
            client.connection.administered(Seq(token), outcome);
        }
        self.advance(id, ctx);
    }

    fn on_closed(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        // The client may have half-closed the socket and still expect its pending replies.
        client.connection.end();
        self.advance(id, ctx);
    }
}

/// Admission and periodic checks.
impl Gateway {
    /// Notes whether a client has yet to log in, and since when.
    fn note_login(&mut self, id: ConnectionId, ctx: &Context<Self>) {
        let Some(client) = self.clients.get(&id) else { return };
        match client.connection.session().needs_login(&self.info) {
            true => self.logins.add(id, ctx.now()),
            false => self.logins.remove(id),
        }
    }

    /// At the connection limit, evicts the oldest unauthenticated client.
    fn make_place(&mut self) {
        let is_full = self.clients.len() >= self.config.clients_max;
        if let Some(id) = self.logins.oldest().filter(|_| is_full) {
            self.config.counts.totals.rejected.fetch_add(1, Relaxed);
            self.turn_away(id, TOO_MANY);
        }
    }

    /// Disconnects clients that missed the login deadline. Call it periodically.
    fn look_at_logins(&mut self, ctx: &Context<Self>) {
        for id in self.logins.overdue(ctx.now(), self.config.login_deadline) {
            self.turn_away(id, logins::TOO_LATE);
        }
    }

    /// Sends an error and closes the connection immediately.
    fn turn_away(&mut self, id: ConnectionId, why: &[u8]) {
        if let Some(client) = self.clients.get(&id) {
            client.socket.refuse(why);
        }
        self.close(id);
    }

    /// Closes connections that have been idle for too long. Call it periodically.
    fn end_idle(&mut self, ctx: &Context<Self>) {
        let (now, most) = (ctx.now(), Duration::from_secs(self.info.settings.idle_s_max));
        if most.is_zero() {
            return;
        }

        let idle = self.clients.iter().filter(|(_, client)| client.is_idle(now, most));
        let idle: Vec<ConnectionId> = idle.map(|(id, _)| *id).collect();
        idle.into_iter().for_each(|id| self.close(id));
    }

    fn look(&mut self, ctx: &mut Context<Self>) {
        self.leaders_stale = false;
        let was_short = self.info.usage.is_memory_short;
        self.info.usage = self.config.usage.map_or_else(Usage::default, |usage| usage());
        match (was_short, self.info.usage.is_memory_short) {
            (false, true) => tracing::warn!(
                "the machine has little memory left: writes that need more are refused; delete keys, set \
                 maxmemory, or give it more"
            ),
            (true, false) => {
                tracing::info!("the machine has memory again: all writes are accepted")
            }
            _ => {}
        }
        let (now, counters) = (ctx.now(), self.config.counts.totals.counters());
        if let Some(rates) = self.meter.sample(now, counters) {
            self.info.rates = rates;
        }
        let clients = self.clients.values();
        let (input, output) = clients.fold((0, 0), |(input, output), client| {
            (client.input.max(input), client.unread.max(output))
        });
        (self.info.gauges.client_input_max, self.info.gauges.client_output_max) =
            (input as u64, output as u64);
        self.config.look.send(ctx.name(), ());
        ctx.set_timer(Timer::Look, LOOK_EVERY);
    }

    /// Updates the client count. Call it when a client connects or disconnects.
    fn count_clients(&mut self) {
        self.info.counters.clients = self.clients.len() as u64;
        self.config.counts.totals.clients.store(self.info.counters.clients, Relaxed);
    }
}

/// Commands that the gateway executes itself, on the node or on other clients.
impl Gateway {
    /// Executes a client's call.
    fn on_call(&mut self, id: ConnectionId, seq: Seq, call: GatewayCall, ctx: &mut Context<Self>) {
        let answer = match call {
            GatewayCall::Connections(call) => return self.on_connections(id, seq, &call),
            GatewayCall::SlowLog(call) => self.slow_log.answer(&call, &self.info),
            GatewayCall::Password { digits } => password(digits),
            GatewayCall::AccessLog(call) => self.access_log.answer(call, self.info.now_us),
            GatewayCall::Configure(settings) => {
                self.info.settings = settings;
                self.slow_log.trim(&self.info);
                Value::OK
            }
            GatewayCall::Track(tracking) => {
                match self.caches.track(id, tracking, &mut self.clients) {
                    Some(()) => {
                        self.listen_to_changes(ctx);
                        Value::OK
                    }
                    None => Value::error("ERR The client ID you want redirect to does not exist"),
                }
            }
            GatewayCall::Unblock { client, with_error } => {
                let client = ConnectionId(client);
                let other = self.clients.get(&client);
                if other.is_some_and(|client| client.connection.may_wait()) {
                    let (caller, call) = ((id, seq), call);
                    return self.blocked.unblock_later(UnblockRequest { client, caller, call });
                }
                let answer = match with_error {
                    true => Value::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
                    false => commands::NOTHING,
                };
                let other = self.clients.get_mut(&client).map(|client| &mut client.connection);
                let has_waited = other.is_some_and(|connection| connection.end_waiting(answer));
                if has_waited {
                    self.advance(client, ctx);
                }
                Value::Integer(has_waited.into())
            }
            GatewayCall::ResetCounters => {
                self.config.counts.reset(&self.info);
                self.info.commands = CommandStats::default();
                Value::OK
            }
            GatewayCall::Pause(pause) => {
                self.info.pause = pause;
                let left = pause.map_or(0, |pause| pause.until_us.saturating_sub(self.info.now_us));
                ctx.set_timer(Timer::Resume, Duration::from_micros(left));
                Value::OK
            }
        };
        if let Some(client) = self.clients.get_mut(&id) {
            client.connection.complete_call(seq, answer);
        }
    }

    /// Advances all connections.
    fn advance_all(&mut self, ctx: &mut Context<Self>) {
        let clients: Vec<ConnectionId> = self.clients.keys().copied().collect();
        clients.into_iter().for_each(|id| self.advance(id, ctx));
    }

    /// Executes CLIENT LIST or CLIENT KILL.
    fn on_connections(&mut self, id: ConnectionId, seq: Seq, call: &Connections) {
        let sessions = self.clients.values().map(|client| client.connection.session());
        let (answer, ended) = call.answer(id.0, sessions, &self.info);
        for other in ended.iter().copied().filter(|other| *other != id.0) {
            self.close(ConnectionId(other));
        }
        if let Some(client) = self.clients.get_mut(&id) {
            client.connection.complete_call(seq, answer);
            if ended.contains(&id.0) {
                client.connection.end();
            }
        }
    }
}

/// The copy of the users; `users.rs` describes the protocol.
impl Gateway {
    /// The time, as of the last [`Gateway::update_time`].
    fn moment(&self) -> Moment {
        let uptime = Duration::from_micros(self.info.now_us.saturating_sub(self.began_us));
        Moment { uptime, clock_us: self.info.clock_us }
    }

    /// Updates the time and returns whether the copy is still valid.
    fn has_fresh_users(&mut self, ctx: &Context<Self>) -> bool {
        self.update_time(ctx);
        self.judge_users()
    }

    /// Returns whether the copy is still valid. The caller has just updated the time.
    fn judge_users(&mut self) -> bool {
        let is_fresh = self.users.is_fresh(self.moment());
        self.info.access.judge(is_fresh);
        is_fresh
    }

    /// Queries the store for the users, and returns the query's id.
    fn ask_users(&mut self, ctx: &Context<Self>) -> u64 {
        self.update_time(ctx);
        let (number, op) = self.users.ask(self.moment(), &self.info);
        let submit = ToClerk::Submit {
            ops: vec![(number, op)],
            reply: outcomes_to(users::OWN, ctx.mailbox()),
        };
        self.config.clerk.send(ctx.name(), submit);
        number
    }

    /// Returns the id of a query that will refresh the copy. Reuses the last query in flight unless
    /// it is overdue.
    fn refresh_users(&mut self, ctx: &Context<Self>) -> u64 {
        self.users.reuse_query(ctx.uptime()).unwrap_or_else(|| self.ask_users(ctx))
    }

    /// Resets the failed login count and refreshes the copy if needed. Call it periodically.
    fn look_at_users(&mut self, ctx: &mut Context<Self>) {
        self.info.access.forget_failed_logins();
        let is_used = self.users.is_used(ctx.now());
        if !self.users.has_fetched() {
            // Retry soon: a query sent too early gets a late reply, and all clients wait for it.
            self.ask_users(ctx);
            ctx.set_timer(Timer::Look, LOOK_SOON);
        } else if is_used
            || self.info.replicas.keyspace().users != self.info.access.users().fingerprint()
        {
            self.refresh_users(ctx);
        }
    }

    /// Suspends a client that needs the latest users until they arrive.
    fn await_users(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get(&id) else { return };
        if !client.connection.wants_users() || client.awaited_users.is_some() {
            return;
        }
        let awaited = match () {
            () if client.connection.has_changed_users() => {
                self.begin_change(id, ctx);
                WaitCondition::AllNodes
            }
            () if self.has_fresh_users(ctx) => {
                if self.logins.has(id) {
                    // Count the failure before it is confirmed, because many logins may be in
                    // flight.
                    self.info.access.count_failed_login();
                }
                WaitCondition::Answer(self.ask_users(ctx))
            }
            () => WaitCondition::Answer(self.refresh_users(ctx)),
        };
        self.clients.entry(id).and_modify(|client| client.awaited_users = Some(awaited));
    }

    fn on_users(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        for (number, outcome) in outcomes {
            let Some(query) = self.users.on_answer(number) else { continue };
            let (was_fresh, users) = (self.has_fresh_users(ctx), parse_users(outcome));
            let store_replied = users.is_some();
            let mut has_changed = self.info.access.end_waiting();
            match users {
                Some(users) => {
                    self.users.on_fetched(query);
                    if self.info.access.adopt(users) {
                        has_changed = true;
                        let known = self.info.access.users().clone();
                        self.config.remember_users.send(ctx.name(), known);
                        self.end_barred(ctx);
                    }
                }
                None => {
                    self.users.on_failed();
                    if !was_fresh {
                        self.info.access.on_store_lost();
                    }
                }
            }
            self.confirm_changes(number, store_replied, ctx);
            let is_fresh = self.has_fresh_users(ctx);
            // A reply that took too long is already stale.
            let again = (store_replied && !is_fresh).then(|| self.refresh_users(ctx));
            self.release(number, store_replied, again, ctx);
            if is_fresh && !was_fresh {
                self.ask_for_blocked(ctx);
            }
            if has_changed {
                self.advance_all(ctx);
            }
        }
    }

    /// Resumes the clients that wait for query `number`, or makes them wait for query `again`.
    fn release(
        &mut self,
        number: u64,
        store_replied: bool,
        again: Option<u64>,
        ctx: &mut Context<Self>,
    ) {
        let mut released = vec![];
        for (id, client) in &mut self.clients {
            if !matches!(client.awaited_users, Some(WaitCondition::Answer(asked)) if asked <= number)
            {
                continue;
            }
            client.awaited_users = again.map(WaitCondition::Answer);
            if again.is_none() {
                client.connection.learned_users(store_replied);
                released.push(*id);
            }
        }
        released.into_iter().for_each(|id| self.advance(id, ctx));
        if again.is_none() {
            self.deliver_held(store_replied, ctx);
        }
    }

    /// Ends the connections of removed users, and those with subscriptions that are now forbidden. As in Redis, other
    /// connections go on, blocked ones included.
    fn end_barred(&mut self, ctx: &mut Context<Self>) {
        let mut barred = vec![];
        for (id, client) in &mut self.clients {
            // The client that made the change gets its answer first.
            let is_answered = client.awaited_users != Some(WaitCondition::AllNodes);
            if is_answered && !client.connection.may_stay(&self.info) {
                barred.push(*id);
            }
        }
        for id in barred {
            self.close(id);
            self.update_blocked(id, ctx);
        }
    }

    /// Starts propagating a client's change of the users. The client gets its reply once the change
    /// is in force on all nodes.
    fn begin_change(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let number = ctx.rng().number();
        let missing = self.info.members().map(|member| member.node).collect();
        self.user_changes.begin(id, number, missing, ctx.now());
        self.send_changes(ctx);
    }

    /// Sends changes to the nodes that have not confirmed them.
    fn send_changes(&mut self, ctx: &mut Context<Self>) {
        let (now, own) = (ctx.now(), ctx.name().node);
        for (node, change) in self.user_changes.unconfirmed(now) {
            self.send_to_node(node, Message::UsersChanged { node: own, change }, ctx);
        }
        self.end_changes(ctx);
        if !self.user_changes.is_empty() {
            ctx.set_timer(Timer::Change, RESEND_EVERY);
        }
    }

    /// Sends a message to the gateway of any node, including this one.
    fn send_to_node(&self, node: NodeId, message: Message, ctx: &Context<Self>) {
        match node == ctx.name().node {
            true => ctx.mailbox().send(ctx.name(), message),
            false => self.config.others.send(ctx.name(), (Some(node), message)),
        }
    }

    /// Replies to the clients whose changes are in force on all nodes.
    fn end_changes(&mut self, ctx: &mut Context<Self>) {
        for id in self.user_changes.in_force(ctx.now()) {
            self.user_changes.end(id);
            let Some(client) = self.clients.get_mut(&id) else { continue };
            client.awaited_users = None;
            client.connection.learned_users(true);
            if !client.connection.may_stay(&self.info) {
                client.connection.end();
            }
            self.advance(id, ctx);
        }
    }

    /// Fetches the users after `node` changed them. The confirmation is sent when they arrive.
    fn on_users_changed(&mut self, node: NodeId, change: u64, ctx: &Context<Self>) {
        if !self.users.is_fetching(node, change) {
            let question = self.ask_users(ctx);
            self.users.confirm_after(question, node, change);
        }
    }

    /// Confirms the changes that preceded query `number`, if it succeeded. Otherwise their senders
    /// retry.
    fn confirm_changes(&mut self, number: u64, store_replied: bool, ctx: &Context<Self>) {
        for (node, change) in
            self.users.take_remote_changes(number).into_iter().filter(|_| store_replied)
        {
            let own = ctx.name().node;
            self.send_to_node(node, Message::UsersKnown { node: own, change }, ctx);
        }
    }

    /// Records a node's confirmation of a change.
    fn on_users_known(&mut self, node: NodeId, change: u64, ctx: &mut Context<Self>) {
        self.user_changes.confirm(node, change);
        self.end_changes(ctx);
    }

    /// Repeats the query after a clerk restart, which loses all queries in flight.
    fn ask_users_again(&mut self, ctx: &Context<Self>) {
        self.users.forget_queries();
        let asked = self.ask_users(ctx);
        for client in self.clients.values_mut() {
            if let Some(WaitCondition::Answer(awaited)) = &mut client.awaited_users {
                *awaited = asked;
            }
        }
    }
}

/// Blocked clients.
impl Gateway {
    /// Updates the queues when a client has blocked or unblocked.
    fn update_blocked(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        for effect in self.blocked.update(id, &mut self.clients) {
            self.perform(effect, ctx);
        }
    }

    /// Executes the deferred CLIENT UNBLOCK calls whose targets have blocked or finished.
    fn run_deferred_unblocks(&mut self, ctx: &mut Context<Self>) {
        for UnblockRequest { caller: (id, seq), call, .. } in
            self.blocked.take_unblocks(&self.clients)
        {
            self.on_call(id, seq, call, ctx);
            self.advance(id, ctx);
        }
    }

    /// Handles replies to readiness queries.
    fn on_ready(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        for (question, outcome) in outcomes {
            if let Some(effect) = self.blocked.on_ready(question, outcome) {
                self.perform(effect, ctx);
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
        for effect in self.blocked.retry(queue_key, &mut self.clients, self.info.clock_us) {
            self.perform(effect, ctx);
        }
    }

    /// Sends a null reply to the clients that have timed out.
    fn unblock(&mut self, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        let (over, wake) = self.blocked.on_timer(self.info.now_us);
        if let Some(wake) = wake {
            self.perform(wake, ctx);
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
    fn ask_for_blocked(&mut self, ctx: &mut Context<Self>) {
        for id in self.blocked.disconnected(&self.clients) {
            self.update_blocked(id, ctx);
        }
        for effect in self.blocked.ask_for_all() {
            self.perform(effect, ctx);
        }
        self.run_deferred_unblocks(ctx);
    }

    fn perform(&mut self, effect: Effect, ctx: &mut Context<Self>) {
        match effect {
            Effect::Ask(token, op) => {
                let reply = outcomes_to(blocked::OWN, ctx.mailbox());
                self.config.clerk.send(ctx.name(), ToClerk::Wait { token, op, reply });
            }
            Effect::Retry(queue_key) => self.try_first(&queue_key, ctx),
            Effect::Submit(seq, op, reply) => {
                self.config
                    .clerk
                    .send(ctx.name(), ToClerk::Submit { ops: vec![(seq.0, op)], reply });
            }
            Effect::Wake(until_us) => {
                let left = Duration::from_micros(until_us.saturating_sub(self.info.now_us));
                ctx.set_timer(Timer::Unblock, left);
            }
        }
    }
}

/// Messages for subscribers and monitors.
impl Gateway {
    /// Processes a client's published messages, loaded scripts and subscription changes.
    fn process_publications(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let (changes, published) = client.connection.take_messages();
        for text in client.connection.take_scripts() {
            self.config.others.send(ctx.name(), (None, Message::Script(text)));
        }
        client.connection.take_masters().into_iter().for_each(|name| self.masters.add(name));
        let has_changed = !changes.is_empty();
        for (subject, listens) in changes {
            self.info.channels.set(id.0, &subject, listens);
        }
        for publication in published {
            let message = Message::Published(publication.clone());
            self.config.others.send(ctx.name(), (None, message));
            self.deliver(&publication, false, ctx);
        }
        if has_changed {
            self.listen_to_changes(ctx);
        }
    }

    /// Removes the subscriptions of a disconnected client.
    fn forget_subscriptions(&mut self, id: ConnectionId, client: &mut Client) {
        client.connection.unsubscribe();
        for (subject, listens) in client.connection.take_messages().0 {
            self.info.channels.set(id.0, &subject, listens);
        }
    }

    /// Sends a message to this node's subscribers of its channel.
    fn deliver(&mut self, publication: &Publication, is_key_event: bool, ctx: &mut Context<Self>) {
        let is_known = self.has_fresh_users(ctx);
        let listeners = self.info.channels.listeners(publication, is_key_event).into_iter();
        let listeners: Vec<(Option<Bytes>, Vec<u64>)> = listeners
            .map(|(pattern, clients)| (pattern.cloned(), clients.iter().copied().collect()))
            .collect();
        if listeners.is_empty() {
            return;
        }
        self.users.on_used(ctx.now());
        if !is_known {
            self.backlog.hold(publication, is_key_event);
            self.refresh_users(ctx);
            return;
        }
        for (pattern, clients) in listeners {
            let message = push_message(publication, pattern.as_ref());
            // Encoded once for each protocol.
            let mut encoded: BTreeMap<bool, Bytes> = BTreeMap::new();
            for id in clients.into_iter().map(ConnectionId) {
                let Some(client) = self.clients.get(&id) else { continue };
                let protocol = client.connection.session().protocol;
                let bytes = encoded.entry(protocol == Protocol::Resp3).or_insert_with(|| {
                    let mut bytes = BytesMut::new();
                    resp::encode(&message, protocol, &mut bytes);
                    bytes.freeze()
                });
                self.push(id, bytes, ctx);
            }
        }
    }

    /// Sends the held messages, or drops them if the users are still unknown.
    fn deliver_held(&mut self, store_replied: bool, ctx: &mut Context<Self>) {
        for (publication, is_key_event) in self.backlog.take().iter().filter(|_| store_replied) {
            self.deliver(publication, *is_key_event, ctx);
        }
    }

    /// Queues a push message. All pushes of one turn are written together, because the socket write
    /// dominates the cost.
    fn push(&mut self, id: ConnectionId, bytes: &[u8], ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.connection.push(bytes);
        if client.connection.output_bytes() > PUSHED_BYTES_MAX {
            return self.write_pushed(id, ctx);
        }
        if !std::mem::replace(&mut client.has_pushed, true) {
            self.pushed.push(id);
            ctx.request_flush();
        }
    }

    /// Writes the push messages queued since the last turn.
    fn write_all_pushed(&mut self, ctx: &mut Context<Self>) {
        for id in std::mem::take(&mut self.pushed) {
            if let Some(client) = self.clients.get_mut(&id) {
                client.has_pushed = false;
                self.write_pushed(id, ctx);
            }
        }
    }

    /// Writes a client's push messages, and disconnects it if it leaves too much unread.
    fn write_pushed(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        self.write(id, ctx);
        let unread = self.clients.get(&id).map_or(0, |client| client.unread);
        if unread > BACKLOG_BYTES_MAX {
            tracing::warn!(
                client = id.0,
                unread,
                "client disconnected: it does not read its messages"
            );
            self.close(id);
        }
    }

    /// Sends a client's requests to the monitoring clients, and records whether it is monitoring.
    fn show_requests(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let monitor_lines = client.connection.take_monitor_lines();
        let monitors = client.connection.session().monitors;
        if monitors {
            self.info.monitors.insert(id.0);
        } else if !self.info.monitors.is_empty() {
            self.info.monitors.remove(&id.0);
        }
        // The rights of a monitoring client may be unknown while the store does not answer.
        if monitor_lines.is_empty() || self.info.monitors.is_empty() || !self.has_fresh_users(ctx) {
            return;
        }
        let monitors: Vec<u64> = self.info.monitors.iter().copied().collect();
        for monitor in monitors.into_iter().map(ConnectionId) {
            monitor_lines.iter().for_each(|line| self.push(monitor, line.as_bytes(), ctx));
        }
    }

    /// Encodes messages and pushes each to its client.
    fn push_values(
        &mut self,
        pushes: impl IntoIterator<Item = (ConnectionId, Value)>,
        ctx: &mut Context<Self>,
    ) {
        for (id, message) in pushes {
            let Some(client) = self.clients.get(&id) else { continue };
            let mut bytes = BytesMut::new();
            resp::encode(&message, client.connection.session().protocol, &mut bytes);
            self.push(id, &bytes, ctx);
        }
    }
}

/// Changes of keys.
impl Gateway {
    /// Enables the replicas' change reports if any client needs them. Call it periodically, because
    /// a restarted replica loses the setting.
    fn listen_to_changes(&mut self, ctx: &Context<Self>) {
        if let Some(wants) = self.caches.listen(&self.clients, &mut self.info) {
            self.config.changes.send(ctx.name(), wants);
        }
    }

    /// Handles a replica's change report. `None` means that any key may have changed.
    fn on_changes(&mut self, changes: Option<Changes>, ctx: &mut Context<Self>) {
        let Some(Changes { events, has_more }) = changes else { return self.invalidate_all(ctx) };
        if self.info.channels.hear_key_events() {
            for event in events.iter().filter(|event| !event.name.is_empty()) {
                publications(event).iter().for_each(|message| self.deliver(message, true, ctx));
            }
        }
        if self.caches.clients() == 0 {
            return;
        }
        for event in &events {
            let invalidations = self.caches.on_change(&event.key, &self.clients);
            self.invalidate(invalidations, ctx);
        }
        for id in self.caches.trackers() {
            self.invalidate(Invalidation::of_prefixes(id, &events, &self.clients), ctx);
        }
        if has_more {
            self.invalidate_all(ctx);
        }
    }

    fn invalidate_all(&mut self, ctx: &mut Context<Self>) {
        let invalidations = self.caches.invalidate_all(&self.clients);
        self.invalidate(invalidations, ctx);
    }

    fn invalidate(&mut self, invalidations: Vec<Invalidation>, ctx: &mut Context<Self>) {
        for invalidation in invalidations {
            let push = invalidation.into_push(&mut self.clients);
            self.push_values(push, ctx);
        }
    }
}

impl Actor for Gateway {
    type Message = Message;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let node = ctx.node();
        self.began_us = (node.wall_ms() * 1000).saturating_sub(node.uptime().as_micros() as u64);
        self.info.replicas.on_started(self.began_us);
        // Connections from before the restart are closed.
        self.count_clients();
        if let Err(error) = self.listen(ctx) {
            ctx.fatal(format!("cannot listen for clients: {error}"));
        }
        self.look(ctx);
        self.look_at_users(ctx);
    }

    fn receive(&mut self, _: Name, message: Message, ctx: &mut Context<Self>) {
        let may_change_master = matches!(
            message,
            Message::Peer(..)
                | Message::Status(_)
                | Message::Members { .. }
                | Message::Configured(_)
        );
        match message {
            Message::Opened(id, socket) => self.on_opened(id, socket, ctx),
            Message::Input(id, bytes) => self.on_input(id, bytes, ctx),
            Message::Closed(id) => self.on_closed(id, ctx),
            Message::Written(id) => self.on_written(id, ctx),
            Message::Unread(id) => self.on_unread(id, ctx),
            Message::Outcomes(id, outcomes) => self.on_outcomes(id, outcomes, ctx),
            Message::ClerkStarted => {
                self.clients.values_mut().for_each(|client| client.connection.abandon());
                self.ask_users_again(ctx);
                self.blocked.forget_questions();
                self.advance_all(ctx);
                self.ask_for_blocked(ctx);
            }
            Message::Administered(id, outcomes) => self.on_administered(id, outcomes, ctx),
            Message::Peer(node, up) => {
                self.info.on_peer(node, up);
                if up {
                    self.info.access.on_peer_up();
                    // Either node may have restarted and lost the other's scripts.
                    let ask = Message::AskScripts(ctx.name().node);
                    self.config.others.send(ctx.name(), (Some(node), ask));
                }
                self.look_soon(ctx);
            }
            Message::Status(status) => {
                self.update_time(ctx);
                self.info.on_status(&status);
                let invalidations = self.caches.on_status(self.info.is_cut_off(), &self.clients);
                self.invalidate(invalidations, ctx);
            }
            Message::Changed(changes) => self.on_changes(changes, ctx),
            Message::Managed(id, token, managed) => {
                if let Some(client) = self.clients.get_mut(&id) {
                    client.connection.managed(Seq(token), managed);
                    self.advance(id, ctx);
                }
            }
            Message::Members { own, peers } => self.info.on_members(own, peers),
            Message::Published(publication) => self.deliver(&publication, false, ctx),
            Message::AskScripts(node) => {
                for text in self.info.scripts.loaded() {
                    self.config.others.send(ctx.name(), (Some(node), Message::Script(text)));
                }
            }
            Message::Script(text) => self.info.scripts.load_from_peer(&text),
            Message::UsersChanged { node, change } => self.on_users_changed(node, change, ctx),
            Message::UsersKnown { node, change } => self.on_users_known(node, change, ctx),
            Message::Configured(configuration) => {
                let former = self.info.topology.configuration().number;
                self.info.on_configured(configuration);
                if self.info.topology.configuration().number != former {
                    // Other nodes may have served keys that this node considered its own.
                    self.invalidate_all(ctx);
                }
            }
            Message::Stop => self.stopped = true,
        }
        if may_change_master {
            let pushes = self.masters.announce(&self.info, &self.clients);
            self.push_values(pushes, ctx);
        }
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.write_all_pushed(ctx);
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        if timer == Timer::Resume {
            self.info.pause = None;
            return self.advance_all(ctx);
        }
        if timer == Timer::Unblock {
            return self.unblock(ctx);
        }
        if timer == Timer::Change {
            return self.send_changes(ctx);
        }
        self.ask_for_blocked(ctx);
        self.throttle.look_at_favoured(&mut self.clients);
        self.look_at_logins(ctx);
        self.end_idle(ctx);
        // This runs without clients too, so a new client's INFO is current.
        self.look(ctx);
        self.look_at_users(ctx);
        self.listen_to_changes(ctx);
    }
}

fn password(digits: usize) -> Value {
    let mut bytes = vec![0; digits.div_ceil(2)];
    if let Err(error) = OsRng.try_fill_bytes(&mut bytes) {
        return Value::error(format!("ERR no randomness from the system: {error}"));
    }
    let mut password: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    password.truncate(digits);
    Value::bulk(password)
}
