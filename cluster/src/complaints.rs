//! Rate-limits link warnings. A failing link is retried every second and would flood the log.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::NodeId;
use tokio::time::Instant;

/// Minimum interval between identical warnings.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// Maximum number of distinct warnings tracked. The oldest is evicted.
const REMEMBERED_MAX: usize = 256;
/// The text that precedes the current time in a certificate validity error.
const PRESENT_TIME: &str = "verification time";

/// When each warning about each node was logged.
#[derive(Default)]
pub(crate) struct Complaints(BTreeMap<(NodeId, String), Instant>);

impl Complaints {
    /// Returns whether a warning should be logged now.
    pub(crate) fn is_new(&mut self, about: NodeId, text: &str, now: Instant) -> bool {
        let key = (about, text.split(PRESENT_TIME).next().unwrap_or(text).to_string());
        if self.0.get(&key).is_some_and(|logged| now - *logged < REPEAT_AFTER) {
            return false;
        }
        if self.0.len() >= REMEMBERED_MAX {
            let oldest = self.0.values().min().copied();
            self.0.retain(|_, logged| Some(*logged) != oldest);
        }
        self.0.insert(key, now);
        true
    }

    /// Clears a node's warnings once it is connected, so that its next failure is logged.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.retain(|(about, _), _| *about != node);
    }
}

#[cfg(test)]
mod tests {
    use rustls::{CertificateError, pki_types::UnixTime};

    use super::*;

    #[test]
    fn expired_certificate_is_logged_once_per_peer_in_ten_minutes() {
        let (mut complaints, begun, mut lines) = (Complaints::default(), Instant::now(), 0);
        for since in (0..1200).map(Duration::from_secs) {
            let [time, not_after] = [since, Duration::ZERO].map(UnixTime::since_unix_epoch);
            let error = rustls::Error::from(CertificateError::ExpiredContext { time, not_after });
            for host in ["10.0.0.2", "10.0.0.3"] {
                lines += u32::from(complaints.is_new(
                    NodeId(0),
                    &format!("{host}: {error}"),
                    begun + since,
                ));
            }
        }
        assert_eq!(lines, 4);
    }
}
