//! Bounds the messages that wait for subscribers.

use crate::Publication;

/// Messages that wait until the clients' rights are known.
#[derive(Default)]
pub(super) struct Backlog {
    /// The flag marks keyspace events.
    messages: Vec<(Publication, bool)>,
    bytes: usize,
}

/// Maximum output to buffer until the end of a turn.
pub(super) const PUSHED_BYTES_MAX: usize = 256 * 1024;
/// A subscriber with more unread bytes is disconnected: 32 MiB, as in Redis.
pub(super) const BACKLOG_BYTES_MAX: usize = 32 * 1024 * 1024;

impl Backlog {
    /// Keeps a message until the users are known. Messages beyond the bound are lost, as on a
    /// broken link.
    pub(super) fn hold(&mut self, publication: &Publication, is_key_event: bool) {
        let bytes = publication.channel.len() + publication.message.len();
        if self.bytes + bytes <= BACKLOG_BYTES_MAX {
            self.bytes += bytes;
            self.messages.push((publication.clone(), is_key_event));
        }
    }

    pub(super) fn take(&mut self) -> Vec<(Publication, bool)> {
        std::mem::take(self).messages
    }
}
