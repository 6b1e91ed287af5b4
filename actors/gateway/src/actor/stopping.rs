//! Ends the connections of a stopping node between their pipelines (GATEWAY-11).
//!
//! A long pipeline arrives in chunks, and the next chunk looks like the next pipeline. So the node holds the replies back: a
//! client that then falls silent is waiting for them, and has sent all.

use std::time::Duration;

use tokio::time::Instant;

use super::client::Client;

/// How long a stopping node reads on from a connection with a long pipeline. The systemd unit allows 30 s for the whole stop.
pub const LONG_PIPELINES: Duration = Duration::from_secs(23);
/// From then on it refuses the rest of such a pipeline, which is quick. So each request still gets a reply.
const LAST_OPERATIONS: Duration = Duration::from_secs(19);
/// How long it reads on from another connection that is never idle.
const LAST_REQUESTS: Duration = Duration::from_millis(500);
/// The silence after which a long pipeline has ended.
const SILENCE: Duration = Duration::from_millis(500);
/// A client that goes on sending gets its replies after this time, since it may serve callers that do not wait for each other.
const HOLD_MAX: Duration = Duration::from_millis(100);

/// Ends a client's connection or holds back its replies, if that is due. The node has been stopping `since` then.
pub(super) fn wind_down(client: &mut Client, since: Instant, now: Instant) {
    let connection = &mut client.connection;
    let (is_idle, is_long) = (connection.is_idle(), connection.has_long_pipeline());
    if !is_idle {
        client.active = now;
    }
    let has_ended = is_idle && (!is_long || now >= client.active + SILENCE);
    client.is_refused = now >= since + LAST_OPERATIONS;
    let is_late = now >= since + if is_long { LONG_PIPELINES } else { LAST_REQUESTS };
    if has_ended || is_late && connection.wants_input() {
        connection.end();
    }
    client.held_since = Some(client.held_since.unwrap_or(now))
        .filter(|held| is_long && connection.wants_input() && (is_idle || now < *held + HOLD_MAX));
}
