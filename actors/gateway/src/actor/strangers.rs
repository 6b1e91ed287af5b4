//! Clients that have yet to log in. They hold their connections only briefly, and never displace a client that logs in.

use std::sync::atomic::Ordering::Relaxed;

use quorate_runtime::Context;

use super::{Gateway, TOO_MANY};
use crate::messages::ConnectionId;

/// What a client is told that has not logged in by its deadline.
const TOO_LATE: &[u8] = b"-ERR no login has come on this connection in time: connect again\r\n";
/// What one is told that sends much instead, where all clients together have sent too much.
pub(super) const TOO_MUCH: &[u8] =
    b"-ERR this node has much to read just now: log in before you send more\r\n";

impl Gateway {
    /// Notes whether a client has yet to log in, and since when.
    pub(super) fn note_stranger(&mut self, id: ConnectionId, ctx: &Context<Self>) {
        let Some(client) = self.clients.get(&id) else { return };
        match client.connection.session().is_stranger(&self.info) {
            true => _ = self.strangers.entry(id).or_insert_with(|| ctx.now()),
            false => _ = self.strangers.remove(&id),
        }
    }

    /// Where all places are taken, the stranger that came first gives up its own.
    pub(super) fn make_place(&mut self) {
        let is_full = self.clients.len() >= self.config.clients_max;
        if let Some((&id, _)) = self.strangers.first_key_value().filter(|_| is_full) {
            self.config.counts.totals.rejected.fetch_add(1, Relaxed);
            self.turn_away(id, TOO_MANY);
        }
    }

    /// To be called now and then.
    pub(super) fn look_at_strangers(&mut self, ctx: &Context<Self>) {
        let (now, deadline) = (ctx.now(), self.config.login_deadline);
        let late = self.strangers.iter().filter(|(_, since)| now - **since >= deadline);
        let late: Vec<ConnectionId> = late.map(|(id, _)| *id).collect();
        late.into_iter().for_each(|id| self.turn_away(id, TOO_LATE));
    }

    /// Ends a connection at once, and says why.
    pub(super) fn turn_away(&mut self, id: ConnectionId, why: &[u8]) {
        if let Some(client) = self.clients.get(&id) {
            client.socket.refuse(why);
        }
        self.close(id);
    }
}
