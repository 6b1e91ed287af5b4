//! Delivers published messages to subscribers.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use quorate_runtime::Context;

use super::Gateway;
use crate::{
    Publication,
    cmd::push_message,
    messages::{ConnectionId, Message},
    resp::{self, Protocol},
};

/// Messages that wait until the clients' rights are known.
#[derive(Default)]
pub(super) struct HeldMessages {
    /// The flag marks keyspace events.
    messages: Vec<(Publication, bool)>,
    bytes: usize,
}

/// Maximum output to buffer until the end of a turn.
const PUSHED_BYTES_MAX: usize = 256 * 1024;
/// A subscriber with more unread bytes is disconnected: 32 MiB, as in Redis.
const UNREAD_BYTES_MAX: usize = 32 * 1024 * 1024;

impl Gateway {
    /// Processes a client's published messages, loaded scripts and subscription changes.
    pub(super) fn process_publications(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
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
    pub(super) fn forget_subscriptions(&mut self, id: ConnectionId, client: &mut super::Client) {
        client.connection.unsubscribe();
        for (subject, listens) in client.connection.take_messages().0 {
            self.info.channels.set(id.0, &subject, listens);
        }
    }

    /// Sends a message to this node's subscribers of its channel.
    pub(super) fn deliver(
        &mut self,
        publication: &Publication,
        is_key_event: bool,
        ctx: &mut Context<Self>,
    ) {
        let is_known = self.has_fresh_users(ctx);
        let listeners = self.info.channels.listeners(publication, is_key_event).into_iter();
        let listeners: Vec<(Option<Bytes>, Vec<u64>)> = listeners
            .map(|(pattern, clients)| (pattern.cloned(), clients.iter().copied().collect()))
            .collect();
        if listeners.is_empty() {
            return;
        }
        self.users.used = Some(ctx.now());
        if !is_known {
            return self.hold(publication, is_key_event, ctx);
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

    /// Keeps a message until the users are known. Messages beyond the bound are lost, as on a broken link.
    fn hold(&mut self, publication: &Publication, is_key_event: bool, ctx: &Context<Self>) {
        let held = &mut self.held_messages;
        let bytes = publication.channel.len() + publication.message.len();
        if held.bytes + bytes <= UNREAD_BYTES_MAX {
            held.bytes += bytes;
            held.messages.push((publication.clone(), is_key_event));
        }
        self.refresh_users(ctx);
    }

    /// Sends the held messages, or drops them if the users are still unknown.
    pub(super) fn deliver_held(&mut self, store_replied: bool, ctx: &mut Context<Self>) {
        let held = std::mem::take(&mut self.held_messages);
        for (publication, is_key_event) in held.messages.iter().filter(|_| store_replied) {
            self.deliver(publication, *is_key_event, ctx);
        }
    }

    /// Queues a push message. All pushes of one turn are written together, because the socket write
    /// dominates the cost.
    pub(super) fn push(&mut self, id: ConnectionId, bytes: &[u8], ctx: &mut Context<Self>) {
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
    pub(super) fn write_all_pushed(&mut self, ctx: &mut Context<Self>) {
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
        if unread > UNREAD_BYTES_MAX {
            tracing::warn!(
                client = id.0,
                unread,
                "client disconnected: it does not read its messages"
            );
            self.close(id);
        }
    }
}
