//! Keeps warnings about links from filling the log: a link that fails is tried again every second.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::NodeId;
use tokio::time::Instant;

/// The same warning is logged again after so long.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// Different warnings that are remembered; the oldest one goes.
const REMEMBERED_MAX: usize = 256;
/// In an error about the dates of a certificate, the present time follows these words.
const PRESENT_TIME: &str = "verification time";

/// When each warning about each node was logged.
#[derive(Default)]
pub(crate) struct Complaints(BTreeMap<(NodeId, String), Instant>);

impl Complaints {
    /// Whether a warning is to be logged now.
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

    /// A node is linked: what goes wrong with it next is news.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.retain(|(about, _), _| *about != node);
    }
}

#[cfg(test)]
mod tests {
    use rustls::{CertificateError, pki_types::UnixTime};

    use super::*;

    #[test]
    fn expired_certificates_of_two_nodes_take_two_lines_in_ten_minutes() {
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
