//! Admits and disconnects clients, and bounds the memory that they hold together.

use std::{
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::BytesMut;
use derive_more::{Deref, DerefMut};
use quorate_runtime::{
    Actor, Context, Node,
    ledger::{Charge, Kind},
};
use tokio::time::Instant;

use super::{
    client::{Client, Clients},
    config::Wiring,
    logins::{self, PendingLogins},
    throttle::Throttle,
};
use crate::channels::Subject;
use crate::{
    ConnectionId, Message, NodeInfo, Session, Socket,
    admission::Room,
    client_memory::ClientMemory,
    limits::{OUTPUT_BYTES_MAX, UNREAD_BYTES_MAX},
    socket_threads::SocketIo,
};
use std::collections::BTreeSet;

/// Redis' error for a client that exceeds the connection limit.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// INFO names this many machines that use plaintext.
const PLAINTEXT_HOSTS_MAX: usize = 32;

/// Large operations stop waiting for a client that has left its replies unread for this long.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// The connected clients. Other modules modify clients, but only this table adds and removes them.
#[derive(Deref, DerefMut)]
pub(super) struct ClientTable {
    config: Rc<Wiring>,
    #[deref]
    #[deref_mut]
    clients: Clients,
    logins: PendingLogins,
    throttle: Throttle,
    /// Bytes of answers that clients have not read.
    unread: usize,
    /// The part of stalled clients, at the last look.
    stalled: usize,
    /// The account of the others in the node's ledger, from the first client on.
    account: Option<(Node, Charge)>,
    awaits_readers: bool,
    /// Disconnected clients that the gateway has not taken yet.
    closed: Vec<ConnectionId>,
    /// Clients whose output is held back, each with its deadline.
    held: BTreeMap<ConnectionId, Instant>,
    /// Those that are neither read nor written until the other nodes know of their changes.
    awaiting_peers: BTreeSet<ConnectionId>,
    /// The subscriptions that have ended with their clients.
    pub(super) ended_subscriptions: Vec<Subject>,
}

impl ClientTable {
    pub(super) fn new(config: Rc<Wiring>) -> ClientTable {
        // The connections from before a restart are closed.
        config.counts.totals.clients.store(0, Relaxed);
        ClientTable {
            config,
            clients: Clients::new(),
            logins: PendingLogins::default(),
            throttle: Throttle::default(),
            unread: 0,
            stalled: 0,
            account: None,
            awaits_readers: false,
            closed: vec![],
            held: BTreeMap::new(),
            awaiting_peers: BTreeSet::new(),
            ended_subscriptions: vec![],
        }
    }

    /// Admits a client if there is room. At the limit, it replaces the oldest unauthenticated one.
    pub(super) fn open(
        &mut self,
        id: ConnectionId,
        socket: Arc<Socket>,
        io: SocketIo,
        node: &mut NodeInfo,
        ctx: &Context<impl Actor<Message = Message>>,
    ) {
        if self.clients.len() >= self.config.clients_max {
            self.config.counts.totals.rejected.fetch_add(1, Relaxed);
            match self.logins.oldest() {
                Some(oldest) => self.turn_away(oldest, TOO_MANY, node),
                None => return socket.refuse(TOO_MANY),
            }
        }
        let (peer, local) = (socket.peer.to_string(), socket.local.to_string());
        let mut session = Session::new(id.0, peer, local, node.now_us);
        session.is_at_sentinel = socket.is_sentinel;
        if session.needs_login(node) {
            self.logins.add(id, ctx.now());
        }
        self.account
            .get_or_insert_with(|| (ctx.node().clone(), Charge::new(ctx.node(), Kind::Replies)));
        let mailbox = ctx.mailbox().clone();
        self.clients
            .insert(id, Client::new(session, socket.clone(), io.clone(), &mailbox, ctx.now()));
        self.count(node);
        let begin = self.config.encryption.clone().map(|how| (how, self.config.login_deadline));
        socket.limit_reads(ClientMemory::of(node).free_input);
        io.read(id, socket, begin);
    }

    pub(super) fn on_input(&mut self, id: ConnectionId, bytes: BytesMut, now: Instant) {
        let totals = &self.config.counts.totals;
        totals.input_bytes.fetch_add(bytes.len() as u64, Relaxed);
        totals.socket_reads.fetch_add(1, Relaxed);
        let Some(client) = self.clients.get_mut(&id) else { return };
        (client.paused, client.active) = (true, now);
        client.connection.session_mut().skips_tls =
            self.config.encryption.is_some() && !client.socket.is_encrypted();
        client.connection.take_input(bytes);
    }

    /// Remembers the machine of a remote client that is served without TLS.
    pub(super) fn note_plaintext(&self, id: ConnectionId, node: &mut NodeInfo) {
        if let Some(hosts) =
            node.plaintext_clients.as_mut().filter(|it| it.len() < PLAINTEXT_HOSTS_MAX)
            && let Some(client) = self.clients.get(&id).filter(|it| !it.socket.is_encrypted())
            && client.connection.session().is_remote
            && !self.logins.has(id)
        {
            hosts.insert(client.socket.peer.ip().to_canonical());
        }
    }

    /// Records whether a client is unauthenticated, and since when.
    pub(super) fn note_login(&mut self, id: ConnectionId, needs_login: bool, now: Instant) {
        if needs_login { self.logins.add(id, now) } else { self.logins.remove(id) }
    }

    pub(super) fn needs_login(&self, id: ConnectionId) -> bool {
        self.logins.has(id)
    }

    /// Resumes reading from a client, within the limit on the input of all clients.
    pub(super) fn read_on(&mut self, id: ConnectionId, node: &mut NodeInfo) {
        self.throttle.memory = ClientMemory::of(node);
        if let Some(client) = self.clients.get_mut(&id) {
            self.throttle.read_on(id, client);
            // A stranger in the queue would delay the clients that have logged in.
            if client.waits && !self.throttle.has_room() && self.logins.has(id) {
                self.turn_away(id, logins::TOO_MUCH, node);
            }
        }
        self.throttle.resume(&mut self.clients);
    }

    /// Holds back a client's output until it is released.
    pub(super) fn hold(&mut self, id: ConnectionId, deadline: Instant) {
        self.held.entry(id).or_insert(deadline);
    }

    pub(super) fn awaits_peers(&self, id: ConnectionId) -> bool {
        self.awaiting_peers.contains(&id)
    }

    pub(super) fn set_awaits_peers(&mut self, id: ConnectionId, awaits: bool) {
        _ = if awaits { self.awaiting_peers.insert(id) } else { self.awaiting_peers.remove(&id) };
    }

    /// Releases and returns the held clients whose deadlines match.
    pub(super) fn release(&mut self, is_due: impl Fn(Instant) -> bool) -> Vec<ConnectionId> {
        let due = self.held.iter().filter(|(_, at)| is_due(**at)).map(|(id, _)| *id).collect();
        self.held.retain(|_, at| !is_due(*at));
        due
    }

    /// Writes a client's pending output, immediately if it fits into the socket. Then calls
    /// `report` with the client and whether it is still unauthenticated.
    pub(super) fn write(
        &mut self,
        id: ConnectionId,
        node: &mut NodeInfo,
        ctx: &Context<impl Actor<Message = Message>>,
        report: impl FnOnce(&mut Client, bool, &mut NodeInfo),
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let is_held = self.held.contains_key(&id)
            || self.awaiting_peers.contains(&id)
            || client.held_since.is_some();
        if !is_held && client.write(&self.config.counts.totals, ctx).is_err() {
            return self.close(id, node);
        }
        report(client, self.logins.has(id), node);
        let unread = match client.writing + client.connection.output_bytes() {
            // Its other replies wait for a command, which may in turn wait for readers.
            0 => 0,
            encoded => encoded + client.connection.outcome_bytes(),
        };
        self.unread = self.unread - std::mem::replace(&mut client.unread, unread) + unread;
        if client.connection.is_finished() && client.writing == 0 {
            self.close(id, node);
        }
        self.shed_unread(node);
        self.report_unread(node);
    }

    /// Charges the replies that clients are reading.
    fn report_unread(&mut self, node: &NodeInfo) {
        let bytes = self.unread.saturating_sub(self.stalled) as u64;
        if self.config.counts.totals.unread_bytes.swap(bytes, Relaxed) != bytes
            && let Some((runtime, charge)) = &self.account
        {
            runtime.ledger().limit(Kind::Replies, ClientMemory::of(node).unread as u64 / 2);
            self.awaits_readers = charge.set(bytes) == 0;
        }
    }

    /// The memory for further operations.
    pub(super) fn room(&self, node: &NodeInfo) -> Room {
        Room { bytes_max: ClientMemory::of(node).input as u64, awaits_readers: self.awaits_readers }
    }

    pub(super) fn is_overfull(&self, node: &NodeInfo) -> bool {
        self.unread > 0 && self.unread > ClientMemory::of(node).unread
    }

    /// Disconnects non-reading clients while the total of unread replies exceeds the limit.
    fn shed_unread(&mut self, node: &mut NodeInfo) {
        while self.is_overfull(node) {
            let only_write = self.clients.iter().filter(|(_, client)| client.only_writes);
            let Some((id, client)) = only_write.max_by_key(|(_, client)| client.unread) else {
                return;
            };
            let (id, client, bytes) = (*id, client.socket.peer, client.unread);
            tracing::warn!(%client, bytes, "client disconnected: it does not read its answers");
            self.close(id, node);
        }
    }

    /// Handles a client that has not read for a while. It may be sending all its requests before it
    /// reads any reply. If the gateway stopped reading too, both sides would deadlock.
    pub(super) fn on_unread(&mut self, id: ConnectionId, node: &mut NodeInfo) {
        if self.logins.has(id) {
            self.close(id, node);
        } else if let Some(client) = self.clients.get_mut(&id) {
            client.only_writes = true;
            client.connection.allow_output(UNREAD_BYTES_MAX);
        }
    }

    /// Notes the end of a write, and disconnects the client if it failed.
    pub(super) fn on_written(&mut self, id: ConnectionId, node: &mut NodeInfo) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        (client.writing, client.only_writes) = (0, false);
        client.connection.allow_output(OUTPUT_BYTES_MAX);
        if client.socket.is_closed() {
            self.close(id, node);
        }
    }

    /// Disconnects clients that missed the login deadline or have been idle for too long. Call it
    /// periodically.
    pub(super) fn look(&mut self, node: &mut NodeInfo, now: Instant) {
        self.throttle.look_at_favoured(&mut self.clients);
        // A client that reads a long reply slowly is neither stalled nor idle.
        let readers = self.clients.values_mut().filter(|client| client.socket.take_progress());
        readers.for_each(|client| client.active = now);
        let is_stalled =
            |client: &&Client| client.only_writes && now >= client.active + STALLED_AFTER;
        self.stalled = self.clients.values().filter(is_stalled).map(|client| client.unread).sum();
        self.report_unread(node);
        for id in self.logins.overdue(now, self.config.login_deadline) {
            self.turn_away(id, logins::TOO_LATE, node);
        }
        let most = Duration::from_secs(node.idle_s_max());
        if !most.is_zero() {
            let idle = self.clients.iter().filter(|(_, client)| client.is_idle(now, most));
            let idle: Vec<ConnectionId> = idle.map(|(id, _)| *id).collect();
            idle.into_iter().for_each(|id| self.close(id, node));
        }
    }

    /// Sends an error and closes the connection immediately.
    fn turn_away(&mut self, id: ConnectionId, why: &'static [u8], node: &mut NodeInfo) {
        if let Some(client) = self.clients.get(&id) {
            client.io.refuse(&client.socket, why);
        }
        self.close(id, node);
    }

    /// Disconnects a client, and ends its subscriptions.
    pub(super) fn close(&mut self, id: ConnectionId, node: &mut NodeInfo) {
        self.logins.remove(id);
        let Some(mut client) = self.clients.remove(&id) else { return };
        client.connection.unsubscribe();
        for (subject, listens) in client.connection.take_messages().0 {
            node.channels.set(id.0, &subject, listens);
            self.ended_subscriptions.push(subject);
        }
        node.monitors.remove(&id.0);
        self.unread -= client.unread;
        self.report_unread(node);
        self.throttle.forget(id, &client);
        self.closed.push(id);
        self.count(node);
    }

    /// Takes the clients that were disconnected since the last call.
    pub(super) fn take_closed(&mut self) -> impl Iterator<Item = ConnectionId> {
        self.closed.drain(..)
    }

    fn count(&self, node: &mut NodeInfo) {
        node.counters.clients = self.clients.len() as u64;
        self.config.counts.totals.clients.store(node.counters.clients, Relaxed);
    }
}
