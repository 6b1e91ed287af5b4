//! Tracks unauthenticated clients. They hold their connections only briefly, and never displace a
//! client that logs in.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::ConnectionId;

/// The error for a client that misses the login deadline.
pub(super) const TOO_LATE: &[u8] =
    b"-ERR no login has come on this connection in time: connect again\r\n";
/// The error for an unauthenticated client with a large input while the total input exceeds its
/// limit.
pub(super) const TOO_MUCH: &[u8] =
    b"-ERR this node has too much pending input: log in before you send more\r\n";

/// Clients that must still authenticate, and since when.
#[derive(Default)]
pub(super) struct PendingLogins(BTreeMap<ConnectionId, Instant>);

impl PendingLogins {
    /// Adds a client. One that is already pending keeps its time.
    pub(super) fn add(&mut self, id: ConnectionId, now: Instant) {
        self.0.entry(id).or_insert(now);
    }

    pub(super) fn remove(&mut self, id: ConnectionId) {
        self.0.remove(&id);
    }

    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.0.contains_key(&id)
    }

    /// The client that connected first.
    pub(super) fn oldest(&self) -> Option<ConnectionId> {
        self.0.keys().next().copied()
    }

    /// The clients that missed the deadline.
    pub(super) fn overdue(&self, now: Instant, deadline: Duration) -> Vec<ConnectionId> {
        let late = self.0.iter().filter(|(_, since)| now - **since >= deadline);
        late.map(|(id, _)| *id).collect()
    }
}
