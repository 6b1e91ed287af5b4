//! Delivers messages to subscribers and monitors.

use quorate_runtime::Context;

use crate::{
    ConnectionId, Message, Publication,
    actor::{Gateway, caches::is_wanted, news::Order},
    channels::{KEY_EVENTS, Kind, key_of},
    limits::BACKLOG_BYTES_MAX,
};

impl Gateway {
    /// Processes a client's published messages, loaded scripts and subscription changes.
    pub(in crate::actor) fn process_publications(
        &mut self,
        id: ConnectionId,
        ctx: &mut Context<Self>,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let (changes, published) = client.connection.take_messages();
        let (flushes_scripts, scripts) = client.connection.take_scripts();
        client.connection.take_masters().into_iter().for_each(|name| self.masters.add(name));
        if flushes_scripts {
            self.order(id, Order::FlushScripts, ctx);
            // The scripts that were loaded afterwards must follow it.
            self.flush_news(ctx);
        }
        for text in scripts {
            self.config.others.send(ctx.name(), (None, Message::Script(text)));
            self.await_peers(id, ctx);
        }
        let (has_changed, mut may_hear) = (!changes.is_empty(), false);
        for (subject, listens) in changes {
            may_hear |=
                listens && (subject.0 == Kind::Pattern || subject.1.starts_with(KEY_EVENTS));
            self.info.channels.set(id.0, &subject, listens);
            self.news.on_changed(subject);
        }
        if may_hear && self.info.hears_key_events() {
            self.await_relays(id, ctx);
        }
        for publication in published {
            self.forward(&publication, ctx);
            self.deliver(&publication, false, ctx);
        }
        if has_changed {
            self.await_peers(id, ctx);
            self.listen_to_changes(ctx);
        }
    }

    /// Sends a message to the other nodes that have, or may have, a subscriber of it.
    fn forward(&self, publication: &Publication, ctx: &Context<Self>) {
        let (mut nodes, peers) =
            (self.info.channels.nodes_for(publication), self.info.topology.peers());
        nodes.extend(peers.iter().map(|peer| peer.node).filter(|node| !self.news.knows(*node)));
        let send =
            |to| self.config.others.send(ctx.name(), (to, Message::Published(publication.clone())));
        match peers.iter().all(|peer| nodes.contains(&peer.node)) {
            // The message is then encoded once.
            true => send(None),
            false => nodes.into_iter().map(Some).for_each(send),
        }
    }

    /// Sends a message to this node's subscribers of its channel.
    pub(in crate::actor) fn deliver(
        &mut self,
        publication: &Publication,
        is_key_event: bool,
        ctx: &mut Context<Self>,
    ) {
        let is_fresh = self.users.judge(&mut self.info);
        let classes = self.info.access.users().event_classes().filter(|_| is_key_event);
        let listeners =
            self.info.channels.listeners(publication, is_key_event && classes.is_none());
        if listeners.is_empty() || is_fresh && classes.is_some_and(|it| !is_wanted(publication, it))
        {
            return;
        }
        self.users.on_used(ctx.now());
        if is_fresh {
            let room = match self.info.gauges.memory_bytes / crate::limits::MESSAGE_COPIES_PART {
                0 => usize::MAX,
                part => (part as usize).max(crate::limits::OUTPUT_BYTES_MAX),
            };
            let key =
                is_key_event.then(|| key_of(&publication.channel).unwrap_or(&publication.message));
            self.pushes.publish((publication, key), &listeners, &mut self.clients, room);
            for id in self.pushes.take_overflowed() {
                tracing::warn!(
                    client = id.0,
                    "client disconnected: the copies of a message would exhaust the memory"
                );
                self.clients.close(id, &mut self.info);
            }
            self.write_pushes_soon(ctx);
        } else {
            self.pushes.hold(publication, is_key_event);
            self.require_fresh_users(ctx);
        }
    }

    /// Writes the clients' push messages at the end of the turn, or now if they are many.
    pub(in crate::actor) fn write_pushes_soon(&mut self, ctx: &mut Context<Self>) {
        self.pushes.take_full().into_iter().for_each(|id| self.write_pushed(id, ctx));
        if self.pushes.has_unwritten() {
            ctx.request_flush();
        }
    }

    /// Writes a client's push messages, and disconnects it if it leaves too much unread.
    pub(in crate::actor) fn write_pushed(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        self.write(id, ctx);
        let unread = self.clients.get(&id).map_or(0, |client| client.unread);
        if unread > BACKLOG_BYTES_MAX {
            tracing::warn!(
                client = id.0,
                unread,
                "client disconnected: it does not read its messages"
            );
            self.clients.close(id, &mut self.info);
        }
    }

    /// Sends a client's requests to the monitoring clients, and records whether it is monitoring.
    pub(in crate::actor) fn show_requests(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let lines = client.connection.take_monitor_lines();
        match client.connection.session().monitors {
            true => self.info.monitors.insert(id.0),
            false => self.info.monitors.remove(&id.0),
        };
        // The rights of a monitoring client may be unknown while the store does not answer.
        if lines.is_empty() || !self.users.judge(&mut self.info) {
            return;
        }
        for monitor in self.info.monitors.iter().copied().map(ConnectionId) {
            lines
                .iter()
                .for_each(|line| self.pushes.push(monitor, line.as_bytes(), &mut self.clients));
        }
        self.write_pushes_soon(ctx);
    }
}
