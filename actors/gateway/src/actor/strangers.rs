//! Clients that have yet to log in. They hold their connections only briefly, and never displace a client that logs in.

use std::sync::atomic::Ordering::Relaxed;

use quorate_runtime::Context;

use super::{Gateway, TOO_MANY};
use crate::messages::ConnectionId;

/// The error for a client that misses the login deadline.
const TOO_LATE: &[u8] = b"-ERR no login has come on this connection in time: connect again\r\n";
/// The error for an unauthenticated client with a large input while the total input exceeds its
/// limit.
pub(super) const TOO_MUCH: &[u8] =
    b"-ERR this node has too much pending input: log in before you send more\r\n";

impl Gateway {
    /// Notes whether a client has yet to log in, and since when.
    pub(super) fn note_stranger(&mut self, id: ConnectionId, ctx: &Context<Self>) {
        let Some(client) = self.clients.get(&id) else { return };
        match client.connection.session().is_stranger(&self.info) {
            true => _ = self.strangers.entry(id).or_insert_with(|| ctx.now()),
            false => _ = self.strangers.remove(&id),
        }
    }

    /// At the connection limit, evicts the oldest unauthenticated client.
    pub(super) fn make_place(&mut self) {
        let is_full = self.clients.len() >= self.config.clients_max;
        if let Some((&id, _)) = self.strangers.first_key_value().filter(|_| is_full) {
            self.config.counts.totals.rejected.fetch_add(1, Relaxed);
            self.turn_away(id, TOO_MANY);
        }
    }

    /// Disconnects clients that missed the login deadline. Call it periodically.
    pub(super) fn look_at_strangers(&mut self, ctx: &Context<Self>) {
        let (now, deadline) = (ctx.now(), self.config.login_deadline);
        let late = self.strangers.iter().filter(|(_, since)| now - **since >= deadline);
        let late: Vec<ConnectionId> = late.map(|(id, _)| *id).collect();
        late.into_iter().for_each(|id| self.turn_away(id, TOO_LATE));
    }

    /// Sends an error and closes the connection immediately.
    pub(super) fn turn_away(&mut self, id: ConnectionId, why: &[u8]) {
        if let Some(client) = self.clients.get(&id) {
            client.socket.refuse(why);
        }
        self.close(id);
    }
}
