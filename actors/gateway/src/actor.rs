//! The gateway actor, which connects client sockets to the clerk.
//!
//! The modules in `actor/` own their state and return effects. This file and `handlers` coordinate them.

mod blocked;
mod caches;
mod client;
mod client_calls;
mod client_table;
pub(crate) mod config;
mod counts;
mod feeds;
mod handlers;
mod leaders;
pub(crate) mod listeners;
mod logins;
mod masters;
mod news;
mod pushes;
mod remote_listeners;
pub(crate) mod reports;
mod requests;
mod stopping;
mod throttle;
mod timer;
mod user_sync;
mod users;

use std::{
    collections::BTreeSet,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::BytesMut;
use quorate_clerk::{CallOutcomes, Outcomes};
use quorate_kvserver::{HASH_SLOT_COUNT, HashSlot};
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_protocol::{Name, NodeId, families::Families};
use quorate_runtime::{Actor, Context, Sender};
use quorate_shardmaster::{Configuration, ShardId};
use tokio::time::Instant;

use self::{
    blocked::BlockedClients,
    caches::Caches,
    client_calls::ClientCalls,
    client_table::ClientTable,
    config::Wiring,
    leaders::LeaderWatch,
    listeners::{Listeners, Ports},
    masters::Masters,
    news::Newsroom,
    pushes::Pushes,
    remote_listeners::RemoteListeners,
    reports::Reports,
    requests::Requests,
    timer::{LOOK_EVERY, LOOK_SOON, STOP_EVERY},
    user_sync::UserSync,
};
pub use self::{
    config::Config,
    counts::{Counts, Totals},
    stopping::LONG_PIPELINES,
    timer::Timer,
};
use crate::{
    ClusterStatus, ConnectionId, HttpSink, KnownUsers, Message, NodeInfo, Seq, SocketThreads,
};

/// The gateway's actor.
pub struct Gateway {
    config: Rc<Wiring>,
    ports: Option<Rc<dyn Ports>>,
    info: NodeInfo,
    clients: ClientTable,
    listeners: Listeners,
    threads: Rc<SocketThreads>,
    http: Option<HttpSink>,
    /// The debug endpoints' request for the users, until the store has answered.
    asks_users: Option<Sender<KnownUsers>>,
    requests: Requests,
    leaders: LeaderWatch,
    reports: Reports,
    users: UserSync,
    blocked: BlockedClients,
    /// The blocked clients that were disconnected during this message.
    closed_blocked: Vec<ConnectionId>,
    news: Newsroom,
    client_calls: ClientCalls,
    pushes: Pushes,
    caches: Caches,
    remote_listeners: RemoteListeners,
    masters: Masters,
    /// The node's start time, in microseconds since 1970.
    began_us: u64,
    /// Since when the node stops.
    stops_since: Option<Instant>,
}

/// Like [`Gateway::new`]. Without ports, it serves only connections in memory.
pub fn gateway(
    config: Rc<Wiring>,
    ports: Option<Rc<dyn Ports>>,
    reachable: &BTreeSet<NodeId>,
) -> Gateway {
    let mut info = config.info.clone();
    listeners::set_ids(&config.counts.totals, info.topology.own().node);
    info.redirect = config.redirect;
    info.clients_max = config.clients_max as u64;
    info.gauges.memory_bytes = config.memory_bytes;
    info.access.begin_waiting();
    info.topology.on_groups(config.groups.clone());
    if config.is_divided {
        info.topology.on_sharded();
    }
    for node in reachable {
        info.on_peer(*node, true);
    }
    Gateway {
        info,
        clients: ClientTable::new(config.clone()),
        listeners: Listeners::default(),
        threads: Rc::default(),
        http: None,
        asks_users: None,
        requests: Requests::new(config.clone()),
        leaders: LeaderWatch::default(),
        reports: Reports::new(config.counts.clone(), Instant::now()),
        users: UserSync::default(),
        blocked: BlockedClients::default(),
        closed_blocked: vec![],
        news: Newsroom::default(),
        client_calls: ClientCalls::default(),
        pushes: Pushes::default(),
        caches: Caches::default(),
        remote_listeners: RemoteListeners::default(),
        masters: Masters::default(),
        began_us: 0,
        stops_since: None,
        config,
        ports,
    }
}

impl Gateway {
    /// A gateway without clients; `reachable` are the nodes that answer now.
    pub fn new(config: Rc<Config>, reachable: &BTreeSet<NodeId>) -> Self {
        gateway(Rc::new(Wiring::from(&*config)), Some(config), reachable)
    }

    /// Leaves the clients' sockets to these threads.
    pub fn with_threads(self, threads: Rc<SocketThreads>) -> Self {
        Gateway { threads, ..self }
    }

    /// Passes the clients that speak HTTP to `sink`, instead of disconnecting them.
    pub fn with_http(self, sink: HttpSink) -> Self {
        Gateway { http: Some(sink), ..self }
    }

    fn look_soon(&mut self, ctx: &mut Context<Self>) {
        if !self.clients.is_empty() && self.leaders.mark_stale() {
            ctx.set_timer(Timer::Look, LOOK_SOON);
        }
    }

    fn on_input(&mut self, id: ConnectionId, bytes: BytesMut, ctx: &mut Context<Self>) {
        (self.config.on_input)(id);
        self.clients.on_input(id, bytes, ctx.now());
        self.users.on_used(ctx.now());
        self.advance(id, ctx);
    }

    /// Reads the clocks, once for each message or timer.
    fn update_time(&mut self, ctx: &Context<Self>) {
        self.info.now_us = self.began_us + ctx.uptime().as_micros() as u64;
        let agreed = ctx.node().agreed_time();
        self.info.own_clock_us = self.config.clock.map_or(self.info.now_us, |clock| clock());
        self.info.clock_us = match self.config.clock {
            Some(_) => self.info.own_clock_us.saturating_add_signed(agreed.correction_ms * 1000),
            None if is_planted(Bug::OwnClockTrusted) => ctx.node().wall_ms() * 1000,
            None => agreed.now_ms * 1000 + self.info.now_us % 1000,
        };
        self.info.uptime_s = self.info.now_us.saturating_sub(self.began_us) / 1_000_000;
        let (excused, room) = (ctx.node().busy_nodes().excused, self.clients.room(&self.info));
        self.requests.admission.update(ctx.uptime(), excused, room);
    }

    /// Gives their turns to the waiting clients for which there is room.
    fn admit_waiting(&mut self, ctx: &mut Context<Self>) {
        while let Some(id) = self.requests.admission.next() {
            if let Some(since) = self.clients.get_mut(&id).and_then(|it| it.waits_since.take()) {
                let waited = ctx.uptime().saturating_sub(since);
                self.config.counts.totals.waited_us.fetch_add(waited.as_micros() as u64, Relaxed);
                self.advance(id, ctx);
            }
        }
        let waiting = self.requests.admission.waiting() as u64;
        self.config.counts.totals.waiting_clients.store(waiting, Relaxed);
    }

    /// Ends a message or a timer. Has the waiting clients checked after the queued messages, each of which may make room.
    fn settle(&mut self, ctx: &mut Context<Self>) {
        loop {
            self.sweep();
            for id in std::mem::take(&mut self.closed_blocked) {
                self.update_blocked(id, ctx);
            }
            self.serve_blocked(ctx);
            if !self.reply_to_callers(ctx) {
                break;
            }
        }
        self.news.set_waiters(self.blocked.has_rosters());
        if self.requests.admission.waiting() > 0 || self.news.is_due() {
            ctx.request_flush();
        }
    }

    /// Advances a connection as far as possible. Queues its requests for the clerk, and writes its
    /// replies to the socket.
    fn advance(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        // No message follows a write that the socket takes at once.
        while self.advance_once(id, ctx)
            && self.clients.get(&id).is_some_and(|client| !client.connection.awaits_reader())
        {
        }
    }

    /// Returns whether the client's requests had to wait for its replies to be written.
    fn advance_once(&mut self, id: ConnectionId, ctx: &mut Context<Self>) -> bool {
        self.sweep();
        self.users.judge(&mut self.info);
        if self.stops_since.is_some()
            && let Some(client) = self.clients.get_mut(&id)
        {
            client.connection.end_if_waiting();
        }
        let Some(has_side_effects) = self.read_requests(id, ctx) else { return false };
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
        let Some(client) = self.clients.get_mut(&id) else { return false };
        let awaits_reader = client.connection.awaits_reader();
        if let Some(since) = self.stops_since {
            stopping::wind_down(client, since, ctx.now());
        }
        let begins_to_wait = client.connection.begins_to_wait();
        let needs_login = client.connection.session().needs_login(&self.info);
        self.clients.note_login(id, needs_login, ctx.now());
        self.clients.note_plaintext(id, &mut self.info);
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
        self.clients.read_on(id, &mut self.info);
        self.run_deferred_unblocks(ctx);
        awaits_reader
    }

    /// Drops the remaining state of disconnected clients, and updates the gauges.
    fn sweep(&mut self) {
        for id in self.clients.take_closed() {
            self.caches.forget(id);
            self.closed_blocked.extend(self.blocked.has(id).then_some(id));
        }
        self.clients
            .ended_subscriptions
            .drain(..)
            .for_each(|subject| self.news.on_changed(subject));
        self.info.gauges.blocked_clients = self.blocked.len();
        self.info.gauges.tracking_clients = self.caches.clients();
        self.info.gauges.tracked_keys = self.caches.keys();
        self.info.gauges.tracking_readers = self.caches.readers();
    }

    /// Reads a client's requests and passes them on. Returns whether they affect more than the
    /// store, or `None` if the client is gone.
    fn read_requests(&mut self, id: ConnectionId, ctx: &mut Context<Self>) -> Option<bool> {
        let mut has_side_effects = !self.info.monitors.is_empty();
        let is_overfull = self.clients.is_overfull(&self.info);
        if self.clients.awaits_peers(id) {
            return Some(self.clients.get(&id)?.connection.has_side_effects());
        }
        loop {
            let client = self.clients.get_mut(&id)?;
            if client.connection.has_requests() {
                self.config.counts.update_info(&mut self.info);
            }
            let (calls, has_more) = self.requests.read(id, client, (&self.info, is_overfull), ctx);
            has_side_effects |= client.connection.has_side_effects();
            // An immediate reply may unblock further requests.
            if calls.is_empty() && !has_more {
                return Some(has_side_effects);
            }
            calls.into_iter().for_each(|(seq, call)| self.on_call(id, seq, call, ctx));
        }
    }

    /// Writes a client's pending output, and records its replies.
    fn write(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let mut has_redirected = false;
        self.clients.write(id, &mut self.info, ctx, |client, needs_login, info| {
            has_redirected = self.reports.add((id, client), needs_login, info, ctx);
        });
        if has_redirected {
            if let Some(probe) = self.leaders.probe(&self.info.topology, ctx.now()) {
                self.config.clerk.send(ctx.name(), probe);
                // With a stale configuration, two nodes would send a client to each other.
                self.config.clerk.send(ctx.name(), quorate_clerk::Message::Follow);
            }
            self.look_soon(ctx);
        }
    }

    fn on_outcomes(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        // Consecutive replies to one client share a write.
        let mut current = None;
        for (token, outcome) in outcomes {
            let Some((id, seq)) = self.requests.settle(token, &outcome) else { continue };
            if let Some(former) = current.take_if(|former| *former != id) {
                self.advance(former, ctx);
            }
            self.withdraw_if_gone(id, &outcome, ctx);
            match self.clients.get_mut(&id) {
                Some(client) => {
                    client.connection.complete(seq, outcome);
                    current = Some(id);
                }
                None => self.update_blocked(id, ctx),
            }
        }
        if let Some(id) = current {
            self.advance(id, ctx);
        }
    }

    fn on_clerk_started(&mut self, ctx: &mut Context<Self>) {
        self.requests.abandon();
        self.clients.values_mut().for_each(|client| client.connection.abandon());
        let effect = self.users.on_clerk_started(&self.info, &mut self.clients);
        self.sync_users([effect], ctx);
        self.advance_all(ctx);
        self.forget_questions(ctx);
        self.ask_for_blocked(ctx);
    }

    fn on_peer(&mut self, node: NodeId, is_up: bool, ctx: &mut Context<Self>) {
        self.info.on_peer(node, is_up);
        if self.info.topology.has_groups_elsewhere() {
            self.doubt_caches("a link may have lost relayed changes", ctx);
        }
        match is_up {
            true => self.news.greet(node, &self.info.channels),
            false => self.news.on_link_down(node, &mut self.info.channels),
        }
        self.spread_news(ctx);
        if is_up {
            self.repeat_calls(node, ctx);
            self.info.access.on_peer_up();
            // Either node may have restarted and lost the other's scripts.
            let ask = Message::AskScripts(ctx.name().node);
            self.config.others.send(ctx.name(), (Some(node), ask));
        }
        self.look_soon(ctx);
    }

    fn on_status(&mut self, status: &ClusterStatus, ctx: &mut Context<Self>) {
        self.info.on_status(status);
        self.blocked.look(&self.info);
        let groups = self.info.topology.groups_to_claim();
        if !groups.is_empty() {
            self.config.others.send(ctx.name(), (None, Message::Leading(ctx.name().node, groups)));
        }
        let invalidations = self.caches.on_status(self.info.cut_off().collect(), &self.clients);
        self.invalidate(invalidations, ctx);
    }

    fn on_configured(&mut self, configuration: Arc<Configuration>, ctx: &mut Context<Self>) {
        let former = self.info.topology.configuration().clone();
        self.remote_listeners.remember(&self.info.topology);
        self.info.on_configured(configuration);
        let (now, families) =
            (self.info.topology.configuration().clone(), self.info.topology.families.clone());
        if now.number != former.number {
            // Other nodes may have served keys that this node considered its own.
            let place = |of: &Configuration, slot: u16| {
                let group = of.owner(ShardId::of_slot(slot, of.shards().max(1)))?;
                Some((group, of.groups.get(&group)?.contains(&ctx.name().node)))
            };
            let has_moved = |slot| place(&former, slot) != place(&now, slot);
            let moved = Vec::from_iter(
                (0..HASH_SLOT_COUNT).map(|slot| self.caches.clients() > 0 && has_moved(slot)),
            );
            self.invalidate_moved(
                |key| moved[usize::from(HashSlot::among(&families, key).number())],
                ctx,
            );
            self.listen_to_changes(ctx);
        }
    }

    fn on_families(&mut self, families: Arc<Families>, ctx: &mut Context<Self>) {
        let former = std::mem::replace(&mut self.info.topology.families, families.clone());
        if former.epoch() != families.epoch() {
            // The reports of moves were read with the former hash slots.
            self.invalidate_moved(
                |key| HashSlot::among(&former, key) != HashSlot::among(&families, key),
                ctx,
            );
        }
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

    fn look(&mut self, ctx: &mut Context<Self>) {
        self.leaders.on_look();
        let usage = self.config.usage.map(|usage| usage()).unwrap_or_default();
        self.reports.sample(&mut self.info, usage, &self.clients, ctx.now());
        let lacks_memory = self.requests.admission.lacks_memory();
        self.reports.find_bottleneck(&mut self.info, &self.clients, lacks_memory, ctx);
        self.config.look.send(ctx.name(), ());
        self.info.replicas.on_asked(ctx.uptime());
        ctx.set_timer(Timer::Look, LOOK_EVERY);
        let effects = self.users.look(&mut self.info, ctx.now());
        self.sync_users(effects, ctx);
    }

    /// Advances all connections.
    fn advance_all(&mut self, ctx: &mut Context<Self>) {
        let clients: Vec<ConnectionId> = self.clients.keys().copied().collect();
        clients.into_iter().for_each(|id| self.advance(id, ctx));
    }

    fn wind_down(&mut self, ctx: &mut Context<Self>) {
        self.advance_all(ctx);
        let long = self.clients.values_mut().filter(|it| it.connection.has_long_pipeline());
        self.config.counts.totals.long_pipelines.store(long.count() as u64, Relaxed);
        ctx.set_timer(Timer::Stop, STOP_EVERY);
    }

    /// Sends a message to the gateway of any node, including this one.
    fn send_to_node(&self, node: NodeId, message: Message, ctx: &Context<Self>) {
        match node == ctx.name().node {
            true => ctx.mailbox().send(ctx.name(), message),
            false => self.config.others.send(ctx.name(), (Some(node), message)),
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
        self.update_time(ctx);
        if self.info.redirect == crate::Redirect::Always {
            self.config.clerk.send(ctx.name(), quorate_clerk::Message::Follow);
        }
        let peers = self.info.topology.peers().to_vec();
        self.info.topology.expect_links(&peers, self.info.now_us);
        let life = ctx.rng().number();
        (self.info.topology.life, self.news) = (Some(life), Newsroom::new(life));
        peers
            .iter()
            .filter(|peer| peer.alive)
            .for_each(|peer| self.news.greet(peer.node, &self.info.channels));
        self.spread_news(ctx);
        let (totals, http) = (self.config.counts.totals(), self.http.as_ref());
        if let Some(ports) = &self.ports
            && let Err(error) =
                self.listeners.start(&**ports, &totals, &self.threads, http, ctx.mailbox())
        {
            ctx.fatal(format!("cannot listen for clients: {error}"));
        }
        self.look(ctx);
    }

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        if let Message::Input(id, _) | Message::Written(id) = &message {
            ctx.trace_client(id.0);
        }
        let may_change_master = matches!(
            message,
            Message::Peer(..)
                | Message::Status(_)
                | Message::Leading(..)
                | Message::Members { .. }
                | Message::Configured(_)
        );
        match message {
            // Closing without a reply makes the client try another node.
            Message::Opened(_, socket) if self.stops_since.is_some() => socket.refuse(b""),
            Message::Opened(id, socket) => {
                let io = self.threads.io(id, ctx.mailbox());
                self.clients.open(id, socket, io, &mut self.info, ctx)
            }
            Message::Input(id, bytes) => self.on_input(id, bytes, ctx),
            Message::Closed(id) => self.on_closed(id, ctx),
            Message::Written(id) => {
                self.clients.on_written(id, &mut self.info);
                self.advance(id, ctx);
            }
            Message::Unread(id) => {
                self.clients.on_unread(id, &mut self.info);
                self.advance(id, ctx);
            }
            Message::Outcomes(users::OWN, outcomes) => self.on_users(outcomes, ctx),
            Message::Outcomes(blocked::OWN, outcomes) => self.on_ready(outcomes, ctx),
            Message::Outcomes(_, outcomes) => self.on_outcomes(outcomes, ctx),
            Message::ClerkStarted => self.on_clerk_started(ctx),
            Message::Administered(id, outcomes) => self.on_administered(id, outcomes, ctx),
            Message::Peer(node, is_up) => self.on_peer(node, is_up, ctx),
            Message::Status(status) => self.on_status(&status, ctx),
            Message::Leading(node, groups) => self.info.topology.on_leading(node, &groups),
            Message::Families(families) => self.on_families(families, ctx),
            Message::Counted(keys) => self.info.replicas.on_counted(keys),
            Message::Changed(changes) => self.on_changes(from.group, changes, ctx),
            Message::Listening(node) => self.on_listening(node, ctx),
            Message::News(news) => self.on_news(from.node.machine(), &news, ctx),
            Message::Relaying(feed) => {
                if self.caches.feeds.on_report(from.node.machine(), feed, self.info.now_us) {
                    self.doubt_caches("the relayed changes have a gap", ctx);
                }
                self.confirm_listeners(ctx);
            }
            Message::Relayed { publications, keys, has_more, mark } => {
                self.caches.feeds.on_relayed(from.node.machine());
                self.on_relayed((&publications, &keys), (has_more, mark), ctx)
            }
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
            Message::UsersChanged { node, change } => {
                let effect = self.users.on_announced((node, change), &self.info);
                self.sync_users(effect, ctx);
            }
            Message::UsersKnown { node, change } => {
                let (info, clients) = (&self.info, &mut self.clients);
                let effects = self.users.on_confirmed((node, change), info, clients, ctx.now());
                self.sync_users(effects, ctx);
            }
            Message::Configured(configuration) => self.on_configured(configuration, ctx),
            Message::AskUsers(reply) => self.on_ask_users(reply, ctx),
            Message::Stop => {
                self.stops_since = Some(ctx.now());
                self.wind_down(ctx);
            }
        }
        if may_change_master {
            for push in self.masters.announce(&self.info, &self.clients) {
                self.pushes.push_value(push, &mut self.clients);
            }
            self.write_pushes_soon(ctx);
        }
        self.settle(ctx);
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        if self.requests.admission.waiting() > 0 {
            self.update_time(ctx);
            self.admit_waiting(ctx);
        }
        self.flush_news(ctx);
        if self.reply_to_callers(ctx) {
            self.settle(ctx);
        }
        self.requests.flush(ctx);
        for id in self.pushes.take_unwritten(&mut self.clients) {
            self.write_pushed(id, ctx);
        }
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        self.update_time(ctx);
        match timer {
            Timer::Resume => {
                self.info.pause = None;
                self.advance_all(ctx);
            }
            Timer::Unblock => self.blocked.on_timer(self.info.now_us),
            Timer::Change => {
                let effects = self.users.on_timer(&self.info, &mut self.clients, ctx.now());
                self.sync_users(effects, ctx);
            }
            Timer::Stop => self.wind_down(ctx),
            Timer::Look => {
                self.blocked.look(&self.info);
                self.ask_for_blocked(ctx);
                self.look_at_peers(ctx);
                self.clients.look(&mut self.info, ctx.now());
                self.sweep();
                // This runs without clients too, so a new client's INFO is current.
                self.look(ctx);
                self.listen_to_changes(ctx);
                if self.caches.feeds.expire(self.info.now_us) || self.info.replicas.hang() {
                    self.doubt_caches("a relaying node or a replica is silent", ctx);
                }
                self.confirm_listeners(ctx);
            }
        }
        self.settle(ctx);
    }
}
