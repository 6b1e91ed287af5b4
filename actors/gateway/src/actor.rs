//! The gateway actor, which connects client sockets to the clerk.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    net::TcpListener,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use quorate_clerk::{Administered, Message as ToClerk, Outcome, Outcomes, Refusal};
use quorate_kvserver::{KvError, Op, Reply, users::Users};
use quorate_protocol::{GroupId, Name, NodeId};
use quorate_runtime::{Actor, Context, Mailbox, Sender};
use quorate_tls::Encryption;
use tokio::{
    task::{AbortHandle, spawn_local},
    time::Instant,
};

mod blocked;
mod caches;
mod calls;
mod counts;
mod idle;
mod masters;
mod messages;
mod monitors;
mod strangers;
mod users;

pub use self::counts::{Counts, Totals};
use crate::{
    Connection, Counters, Manage, Managed, NodeInfo, Redirect, Seq, Session, Socket, Submission,
    Usage, UsersCopy, Work,
    access_log::AccessLog,
    connection::OUTPUT_BYTES_MAX,
    messages::{ConnectionId, Message},
    slow_log::SlowLog,
    socket::{ReadBuffer, read, write_rest},
};

/// Maximum bytes of unread replies across all clients (1 GiB). Above it, the gateway disconnects
/// the non-reading client with the largest backlog.
const UNREAD_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Maximum bytes of unanswered requests across all clients (256 MiB). Above it, clients with large
/// inputs are read one at a time.
const INPUT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A client with at most this much pending input is never throttled.
const INPUT_BYTES_FREE: usize = 64 * 1024;
/// How often the replicas are asked for their leaders and sizes.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The polling delay when a leader may have changed: after a redirect, or when a node goes up or
/// down.
const LOOK_SOON: Duration = Duration::from_millis(50);
/// The shortest pause between checks that the targets of redirects still lead.
const TRY_PAUSE: Duration = Duration::from_secs(1);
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
    pub members: Sender<(Manage, Sender<Managed>)>,
    /// Keeps connection ids and counters across restarts.
    pub counts: Rc<Counts>,
}

/// The gateway's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Ask the replicas for their leaders and sizes.
    Look,
    /// CLIENT PAUSE has expired.
    Resume,
    /// A blocked client has timed out.
    Unblock,
    /// Resend user change notifications to other nodes.
    Change,
}

/// A connected client. Dropping it closes the socket, so the client does not wait for an answer that will never come.
struct Client {
    connection: Connection,
    socket: Arc<Socket>,
    outcomes: Sender<Outcomes>,
    administered: Sender<Administered>,
    /// Bytes that did not fit into the socket, which a task is writing.
    writing: usize,
    /// `writing` plus the bytes of the replies queued after it.
    unread: usize,
    /// The client has not read for a while. It may read only after sending all its requests.
    only_writes: bool,
    /// The reader task is paused.
    paused: bool,
    /// The client is in the gateway's queue of throttled clients.
    waits: bool,
    /// Bytes of its unfinished requests.
    input: usize,
    /// The update of the users that the client is waiting for.
    awaited_users: Option<users::WaitCondition>,
    tally: crate::Tally,
    /// The time of the last read or write.
    active: Instant,
    /// It has push messages, which are written at the end of the turn.
    has_pushed: bool,
}

impl Client {
    fn read_on(&mut self) {
        if self.connection.wants_input() && std::mem::take(&mut self.paused) {
            self.socket.read_on();
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.socket.close();
    }
}

/// The gateway's actor.
pub struct Gateway {
    config: Rc<Config>,
    info: NodeInfo,
    clients: BTreeMap<ConnectionId, Client>,
    /// Clients that must still authenticate, and since when.
    strangers: BTreeMap<ConnectionId, Instant>,
    listeners: Vec<AbortHandle>,
    out: BytesMut,
    read_buffer: ReadBuffer,
    /// Bytes of answers that clients have not read.
    unread: usize,
    /// Bytes of all clients' unfinished requests.
    input: usize,
    /// Throttled clients with large inputs. Reading resumes when there is room.
    waiting: VecDeque<ConnectionId>,
    /// The one client that is read despite the input limit, and its input size at the last check.
    /// This lets requests complete one at a time and free memory.
    favoured: Option<(ConnectionId, usize)>,
    /// A leader may have changed since the replicas were last asked.
    leaders_stale: bool,
    /// When the targets of redirects were last checked.
    last_probe: Option<Instant>,
    stopped: bool,
    slow_log: SlowLog,
    access_log: AccessLog,
    users: users::RefreshState,
    /// Blocked clients, and their earliest timeout.
    blocked: blocked::BlockedClients,
    blocked_until_us: Option<u64>,
    /// Clients with unwritten push messages.
    pushed: Vec<ConnectionId>,
    /// Messages that wait until the clients' rights are known.
    held_messages: messages::HeldMessages,
    /// The clients that track changes.
    caches: caches::Caches,
    /// The master as announced to Sentinel clients.
    masters: masters::Masters,
    /// The node's start time, in microseconds since 1970.
    began_us: u64,
    /// The time and counters of the last sample.
    last_sample: (Instant, Counters),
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
        info.groups = config.groups.clone();
        info.clients_max = config.clients_max as u64;
        info.awaits_users = true;
        info.remap();
        for node in reachable {
            info.on_peer(*node, true);
        }
        let last_sample = (Instant::now(), config.counts.totals.counters());
        Gateway {
            config,
            info,
            clients: BTreeMap::new(),
            strangers: BTreeMap::new(),
            listeners: vec![],
            out: BytesMut::new(),
            read_buffer: ReadBuffer::default(),
            unread: 0,
            input: 0,
            waiting: VecDeque::new(),
            favoured: None,
            leaders_stale: false,
            last_probe: None,
            stopped: false,
            slow_log: SlowLog::default(),
            access_log: AccessLog::default(),
            users: users::RefreshState::default(),
            blocked: blocked::BlockedClients::default(),
            blocked_until_us: None,
            pushed: vec![],
            held_messages: messages::HeldMessages::default(),
            caches: caches::Caches::default(),
            masters: masters::Masters::default(),
            began_us: 0,
            last_sample,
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
        let outcomes = {
            let mailbox = mailbox.clone();
            Sender::from_fn(move |from, outcomes| {
                mailbox.send(from, Message::Outcomes(id, outcomes));
            })
        };
        let administered = {
            let mailbox = mailbox.clone();
            Sender::from_fn(move |from, outcomes| {
                mailbox.send(from, Message::Administered(id, outcomes));
            })
        };
        let begin = self.config.encryption.clone().map(|how| (how, self.config.login_deadline));
        spawn_local(read(id, socket.clone(), self.read_buffer.clone(), mailbox, begin));
        let client = Client {
            connection: Connection::new(session),
            socket,
            outcomes,
            administered,
            writing: 0,
            unread: 0,
            only_writes: false,
            paused: false,
            waits: false,
            input: 0,
            awaited_users: None,
            tally: crate::Tally::default(),
            active: ctx.now(),
            has_pushed: false,
        };
        self.clients.insert(id, client);
        self.count_clients();
        self.note_stranger(id, ctx);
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
        let elsewhere = self.info.map.ranges().iter().filter(|range| range.row.first != 0);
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
        self.users.used = Some(client.active);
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
        self.info.blocked_clients = self.blocked.len();
        self.info.tracking_clients = self.caches.clients();
        self.info.tracked_keys = self.caches.keys();
        self.info.tracking_readers = self.caches.readers();
        self.info.client_bytes = (self.input + self.unread) as u64;
        self.judge_users();
        let (mut ops, mut calls, mut asked) = (vec![], vec![], vec![]);
        // An immediate reply may unblock further requests.
        let (mut answered, mut has_side_effects) = (true, !self.info.monitors.is_empty());
        while std::mem::take(&mut answered) {
            let Some(client) = self.clients.get_mut(&id) else { return };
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
                        client.connection.managed(seq, Managed::Refused(why));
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
        if has_side_effects {
            self.await_users(id, ctx);
            let own_calls =
                self.clients.get_mut(&id).map(|client| client.connection.take_own_calls());
            for call in own_calls.into_iter().flatten() {
                // The reply to EXEC already covered this call.
                self.on_call(id, Seq(u64::MAX), call, ctx);
            }
            self.note_reads(id, ctx);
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
        if !self.strangers.is_empty() || client.connection.session().is_stranger(&self.info) {
            self.note_stranger(id, ctx);
        }
        if has_side_effects {
            self.process_publications(id, ctx);
            self.show_requests(id, ctx);
        }
        self.write(id, ctx);
        self.send_deferred_invalidations(id, ctx);
        if begins_to_wait || self.blocked.has(id) {
            self.update_blocked(id, ctx);
        }
        self.read_on(id);
        self.resume_throttled();
        self.run_deferred_unblocks(ctx);
    }

    /// Resumes reading from a client if its connection wants input and is not throttled.
    fn read_on(&mut self, id: ConnectionId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let input = client.connection.input_bytes();
        self.input = self.input - std::mem::replace(&mut client.input, input) + input;
        let is_favoured = self.favoured.is_some_and(|(favoured, _)| favoured == id);
        if is_favoured && input <= INPUT_BYTES_FREE {
            self.favoured = None;
        }
        if !client.paused || client.waits || !client.connection.wants_input() {
            return;
        }
        if input > INPUT_BYTES_FREE && self.input > INPUT_BYTES_MAX && !is_favoured {
            if self.strangers.contains_key(&id) {
                // Queueing this client would delay authenticated clients.
                return self.turn_away(id, strangers::TOO_MUCH);
            }
            client.waits = true;
            self.waiting.push_back(id);
        } else {
            client.read_on();
        }
    }

    fn resume_throttled(&mut self) {
        while let Some(id) = self.waiting.front().copied() {
            let has_room = self.input <= INPUT_BYTES_MAX;
            if !has_room && self.favoured.is_some() {
                return;
            }
            self.waiting.pop_front();
            let Some(client) = self.clients.get_mut(&id) else { continue };
            client.waits = false;
            if !has_room {
                self.favoured = Some((id, client.input));
            }
            client.read_on();
        }
    }

    /// Revokes the favoured client's priority if it sent nothing, so that it cannot stall the
    /// others.
    fn look_at_favoured(&mut self) {
        let Some((id, before)) = self.favoured else { return };
        let now = self.clients.get(&id).map_or(before, |client| client.input);
        self.favoured = (now != before).then_some((id, now));
        self.resume_throttled();
    }

    /// Writes a client's pending output, immediately if it fits into the socket.
    fn write(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        while client.writing == 0 && client.connection.has_output() {
            self.out.clear();
            client.connection.drain_output(&mut self.out);
            client.active = ctx.now();
            let totals = &self.config.counts.totals;
            totals.output_bytes.fetch_add(self.out.len() as u64, Relaxed);
            totals.socket_writes.fetch_add(1, Relaxed);
            while !self.out.is_empty() || client.socket.is_behind() {
                match client.socket.try_write(&self.out) {
                    Ok(written) => self.out.advance(written),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        let rest = self.out.split();
                        client.writing = rest.len().max(1);
                        let mailbox = ctx.mailbox().clone();
                        spawn_local(write_rest(id, client.socket.clone(), rest, mailbox));
                        break;
                    }
                    Err(_) => return self.close(id),
                }
            }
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
            if refused.reason == "auth" && !self.strangers.contains_key(&id) {
                self.count_failed_login();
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
        self.strangers.remove(&id);
        if let Some(mut client) = self.clients.remove(&id) {
            self.forget_subscriptions(id, &mut client);
            self.caches.forget(id);
            self.info.monitors.remove(&id.0);
            self.unread -= client.unread;
            self.input -= client.input;
            if self.favoured.is_some_and(|(favoured, _)| favoured == id) {
                self.favoured = None;
            }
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
        if self.strangers.contains_key(&id) {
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
        outcomes: Administered,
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

impl Actor for Gateway {
    type Message = Message;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let node = ctx.node();
        self.began_us = (node.wall_ms() * 1000).saturating_sub(node.uptime().as_micros() as u64);
        self.info.snapshot_us = self.began_us;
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
                    if self.info.users_copy == UsersCopy::Lost {
                        // The store may be reachable through this peer.
                        self.info.users_copy = UsersCopy::Old;
                    }
                    // Either node may have restarted and lost the other's scripts.
                    let ask = Message::AskScripts(ctx.name().node);
                    self.config.others.send(ctx.name(), (Some(node), ask));
                }
                self.look_soon(ctx);
            }
            Message::Status(status) => {
                self.update_time(ctx);
                self.info.on_status(&status);
                self.check_cut_off(ctx);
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
                let former = self.info.configuration.number;
                self.info.on_configured(configuration);
                if self.info.configuration.number != former {
                    // Other nodes may have served keys that this node considered its own.
                    self.invalidate_all(ctx);
                }
            }
            Message::Stop => self.stopped = true,
        }
        if may_change_master {
            self.announce_master(ctx);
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
        self.look_at_favoured();
        self.look_at_strangers(ctx);
        self.end_idle(ctx);
        // This runs without clients too, so a new client's INFO is current.
        self.look(ctx);
        self.look_at_users(ctx);
        self.listen_to_changes(ctx);
    }
}
