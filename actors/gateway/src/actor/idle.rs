//! Disconnects clients that are idle for longer than the `timeout` parameter.

use std::time::Duration;

use quorate_runtime::Context;

use super::{Client, Gateway};
use crate::messages::ConnectionId;

impl Client {
    /// Whether the idle timeout applies. Waiting, subscribed and monitoring clients are exempt.
    fn may_idle_out(&self) -> bool {
        let session = self.connection.session();
        let waits = self.connection.outstanding() > 0 || self.writing > 0;
        !waits && session.subscriptions.is_empty() && !session.monitors
    }
}

impl Gateway {
    /// Closes connections that have been idle for too long. Call it periodically.
    pub(super) fn end_idle(&mut self, ctx: &Context<Self>) {
        let (now, most) = (ctx.now(), Duration::from_secs(self.info.settings.idle_s_max));
        if most.is_zero() {
            return;
        }
        let is_idle = |client: &Client| now - client.active > most && client.may_idle_out();
        let idle = self.clients.iter().filter(|(_, client)| is_idle(client));
        let idle: Vec<ConnectionId> = idle.map(|(id, _)| *id).collect();
        idle.into_iter().for_each(|id| self.close(id));
    }
}
