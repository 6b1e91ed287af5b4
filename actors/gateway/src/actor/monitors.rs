//! MONITOR: streams this node's requests to monitoring clients.

use quorate_runtime::Context;

use super::Gateway;
use crate::messages::ConnectionId;

impl Gateway {
    /// Sends a client's requests to the monitoring clients, and records whether it is monitoring.
    pub(super) fn show_requests(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let monitor_lines = client.connection.take_monitor_lines();
        let monitors = client.connection.session().monitors;
        if monitors {
            self.info.monitors.insert(id.0);
        } else if !self.info.monitors.is_empty() {
            self.info.monitors.remove(&id.0);
        }
        // The rights of a monitoring client may be unknown while the store does not answer.
        if monitor_lines.is_empty() || self.info.monitors.is_empty() || !self.has_fresh_users(ctx) {
            return;
        }
        let monitors: Vec<u64> = self.info.monitors.iter().copied().collect();
        for monitor in monitors.into_iter().map(ConnectionId) {
            monitor_lines.iter().for_each(|line| self.push(monitor, line.as_bytes(), ctx));
        }
    }
}
