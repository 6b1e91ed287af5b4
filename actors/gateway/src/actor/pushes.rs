//! Messages that clients get without a request.
//!
//! A client's messages of one turn are written together, because the socket write dominates the cost.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use super::client::Clients;
use crate::{
    ConnectionId, Publication,
    cmd::push_message,
    limits::{BACKLOG_BYTES_MAX, PUSHED_BYTES_MAX},
    resp::{self, Protocol, Value},
};

#[derive(Default)]
pub(super) struct Pushes {
    /// Clients whose messages are written at the end of the turn.
    unwritten: Vec<ConnectionId>,
    /// Clients with so much output that it must be written before the turn ends.
    full: BTreeSet<ConnectionId>,
    /// Clients for whose copy of a message there is no memory. They are disconnected, so that they know of the gap.
    overflowed: BTreeSet<ConnectionId>,
    /// Messages that wait until the clients' rights are known. The flag marks keyspace events.
    held: Vec<(Publication, bool)>,
    held_bytes: usize,
}

impl Pushes {
    /// Queues an encoded message.
    pub(super) fn push(&mut self, id: ConnectionId, bytes: &[u8], clients: &mut Clients) {
        let Some(client) = clients.get_mut(&id) else { return };
        client.connection.push(bytes);
        if client.connection.output_bytes() > PUSHED_BYTES_MAX {
            self.full.insert(id);
        } else if !std::mem::replace(&mut client.has_pushed, true) {
            self.unwritten.push(id);
        }
    }

    /// Encodes a message for its client, and queues it.
    pub(super) fn push_value(
        &mut self,
        (id, message): (ConnectionId, Value),
        clients: &mut Clients,
    ) {
        if let Some(protocol) = protocol_of(id, clients) {
            self.push(id, &encode(&message, protocol), clients);
        }
    }

    /// Queues a publication for its listeners, which are grouped by their patterns. Its copies take at most `room` bytes.
    /// A keyspace event goes only to those that may know its `key`.
    pub(super) fn publish(
        &mut self,
        (publication, key): (&Publication, Option<&[u8]>),
        listeners: &[(Option<&Bytes>, &BTreeSet<u64>)],
        clients: &mut Clients,
        mut room: usize,
    ) {
        for (pattern, ids) in listeners {
            let message = push_message(publication, *pattern);
            // The message is encoded once for each protocol.
            let mut forms = [None, None];
            for id in ids.iter().copied().map(ConnectionId) {
                let Some(session) = clients.get(&id).map(|it| it.connection.session()) else {
                    continue;
                };
                if key.is_some_and(|key| !session.identity.may_know(key)) {
                    continue;
                }
                let protocol = session.protocol;
                let Some(rest) =
                    room.checked_sub(publication.channel.len() + publication.message.len())
                else {
                    self.overflowed.insert(id);
                    continue;
                };
                room = rest;
                let form = &mut forms[usize::from(protocol == Protocol::Resp3)];
                self.push(id, form.get_or_insert_with(|| encode(&message, protocol)), clients);
            }
        }
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Takes the clients to write to at the end of a turn.
    pub(super) fn take_unwritten(&mut self, clients: &mut Clients) -> Vec<ConnectionId> {
        for id in &self.unwritten {
            clients.entry(*id).and_modify(|client| client.has_pushed = false);
        }
        std::mem::take(&mut self.unwritten)
    }

    /// Takes the clients to disconnect.
    pub(super) fn take_overflowed(&mut self) -> BTreeSet<ConnectionId> {
        std::mem::take(&mut self.overflowed)
    }

    /// Takes the clients to write to now.
    pub(super) fn take_full(&mut self) -> BTreeSet<ConnectionId> {
        std::mem::take(&mut self.full)
    }

    /// Holds a message until the users are known. Messages beyond the limit are dropped, as on a
    /// broken link.
    pub(super) fn hold(&mut self, publication: &Publication, is_key_event: bool) {
        let bytes = publication.channel.len() + publication.message.len();
        if self.held_bytes + bytes <= BACKLOG_BYTES_MAX {
            self.held_bytes += bytes;
            self.held.push((publication.clone(), is_key_event));
        }
    }

    pub(super) fn take_held(&mut self) -> Vec<(Publication, bool)> {
        self.held_bytes = 0;
        std::mem::take(&mut self.held)
    }
}

fn protocol_of(id: ConnectionId, clients: &Clients) -> Option<Protocol> {
    clients.get(&id).map(|client| client.connection.session().protocol)
}

fn encode(message: &Value, protocol: Protocol) -> BytesMut {
    let mut bytes = BytesMut::new();
    resp::encode(message, protocol, &mut bytes);
    bytes
}
