//! Delivers messages to subscribers and monitors.

use quorate_runtime::Context;

use crate::{
    ConnectionId, Message, Publication,
    actor::{Gateway, pushes::BACKLOG_BYTES_MAX},
    channels::KEY_EVENTS,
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
        for text in client.connection.take_scripts() {
            self.config.others.send(ctx.name(), (None, Message::Script(text)));
        }
        client.connection.take_masters().into_iter().for_each(|name| self.masters.add(name));
        let has_changed = !changes.is_empty();
        if changes.iter().any(|((_, name), listens)| *listens && name.starts_with(KEY_EVENTS)) {
            self.await_relays(id, ctx);
        }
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

    /// Sends a message to this node's subscribers of its channel.
    pub(in crate::actor) fn deliver(
        &mut self,
        publication: &Publication,
        is_key_event: bool,
        ctx: &mut Context<Self>,
    ) {
        let is_fresh = self.users.judge(&mut self.info);
        let listeners = self.info.channels.listeners(publication, is_key_event);
        if listeners.is_empty() {
            return;
        }
        self.users.on_used(ctx.now());
        if is_fresh {
            self.pushes.publish(publication, &listeners, &mut self.clients);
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
