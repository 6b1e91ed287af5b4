//! Bounds the replies that a pipeline has the replicas build (GATEWAY-4).
//!
//! A short request can copy a whole collection into its reply. Its size is known only afterwards, so a connection's next
//! replies are expected to be like its latest ones.

use crate::{client_memory::ClientMemory, limits::REPLY_BYTES_MAX, resp::Value};

/// Reads with longer replies than this do not share an operation, since they would share the limit on its reply.
const JOINED_BYTES_MAX: usize = 64 * 1024;

/// A connection's requests in flight that may have long replies.
#[derive(Debug, Default)]
pub(super) struct LongReplies {
    pub(super) in_flight: usize,
    /// The estimated size of one reply, after the first.
    bytes: Option<usize>,
    pub(super) memory: ClientMemory,
}

impl LongReplies {
    /// A pipeline begins with at most 32 of them.
    fn estimate(&self) -> usize {
        self.bytes.unwrap_or(REPLY_BYTES_MAX / 32)
    }

    /// Whether the client has got any such reply.
    pub(super) fn has_any(&self) -> bool {
        self.bytes.is_some()
    }

    /// The size that the admission reserves for a reply. The first must not count as large, or it would wait for readers.
    pub(super) fn expected(&self) -> usize {
        self.bytes.unwrap_or(JOINED_BYTES_MAX)
    }

    /// Whether no reply has shown its size yet.
    pub(super) fn is_guess(&self) -> bool {
        self.bytes.is_none()
    }

    pub(super) fn has_room(&self) -> bool {
        self.in_flight.saturating_mul(self.estimate()) < self.memory.replies
    }

    /// Whether reads may share an operation.
    pub(super) fn may_join(&self) -> bool {
        self.in_flight == 0 || self.estimate() <= JOINED_BYTES_MAX
    }

    /// Returns the bytes of the reply.
    pub(super) fn end(&mut self, reply: &Value) -> usize {
        self.in_flight -= 1;
        let bytes = reply.weight();
        // An error tells nothing about the data. An estimate rises at once, and falls slowly.
        if !matches!(reply, Value::Error(_)) {
            self.bytes = Some(bytes.max(self.bytes.map_or(0, |former| former - former / 8)));
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gets_are_limited_by_the_size_of_the_latest_values() {
        let window = |bytes| {
            let mut replies = LongReplies { in_flight: 1, ..LongReplies::default() };
            replies.end(&Value::bulk(vec![0; bytes]));
            (0..1000).map_while(|_| replies.has_room().then(|| replies.in_flight += 1)).count()
        };
        assert_eq!([1 << 20, 100].map(window), [16, 1000]);
    }

    #[test]
    fn reads_are_joined_only_after_short_replies() {
        let mut replies = LongReplies { in_flight: 32, ..LongReplies::default() };
        assert!(!replies.may_join());
        replies.end(&Value::bulk("short"));
        assert!(replies.may_join());
        replies.end(&Value::bulk(vec![0; 1 << 20]));
        assert!(!replies.may_join());
    }
}
