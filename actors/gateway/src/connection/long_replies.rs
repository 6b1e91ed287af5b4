//! Bounds the replies that a pipeline has the replicas build (GATEWAY-4).
//!
//! A short request can copy a whole collection into its reply. Every replica keeps the reply to a logged request until the
//! gateway has it. Its size is known only afterwards, so the latest replies serve as the estimate.

use std::collections::BTreeMap;

use crate::{client_memory::ClientMemory, resp::Value};

/// The size that is expected of a reply while nothing is known.
const UNKNOWN_BYTES: usize = ClientMemory::USUAL.replies / 32;

/// Reads with longer replies than this do not share an operation, since they would share the limit on its reply.
const JOINED_BYTES_MAX: usize = 64 * 1024;

/// An estimate rises at once, and falls slowly.
fn revised(estimate: Option<usize>, bytes: usize) -> usize {
    bytes.max(estimate.map_or(0, |former| former - former / 8))
}

/// The estimated size of each command's reply, for the connections that have not just sent that command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplySizes(BTreeMap<&'static str, usize>);

impl ReplySizes {
    pub(crate) fn note(&mut self, command: &'static str, bytes: usize) {
        self.0.insert(command, revised(self.0.get(command).copied(), bytes));
    }
}

/// A connection's requests in flight that may have long replies.
#[derive(Debug)]
pub(super) struct LongReplies {
    in_flight: usize,
    /// The estimated size of one reply, after the first.
    bytes: Option<usize>,
    /// The command of the last one.
    command: &'static str,
    /// The last reply that followed that of another command, until the gateway takes it for its [`ReplySizes`].
    pub(super) news: Option<(&'static str, usize)>,
    pub(super) memory: ClientMemory,
}

impl LongReplies {
    pub(super) fn new() -> LongReplies {
        LongReplies {
            in_flight: 0,
            bytes: None,
            command: "",
            news: None,
            memory: ClientMemory::USUAL,
        }
    }

    fn estimate(&self) -> usize {
        self.bytes.unwrap_or(UNKNOWN_BYTES)
    }

    /// Whether the client has got any such reply.
    pub(super) fn has_any(&self) -> bool {
        self.bytes.is_some()
    }

    /// The size that the admission reserves for a command's reply.
    pub(super) fn expected(&self, command: &str, others: &ReplySizes) -> usize {
        match command {
            _ if command == self.command => self.estimate(),
            _ if returns_values(command) => others.0.get(command).copied().unwrap_or(UNKNOWN_BYTES),
            _ => 0,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.in_flight.saturating_mul(self.estimate()) < self.memory.replies
    }

    /// Whether reads may share an operation.
    pub(super) fn may_join(&self) -> bool {
        self.in_flight == 0 || self.estimate() <= JOINED_BYTES_MAX
    }

    pub(super) fn begin(&mut self, command: &str) {
        self.in_flight += usize::from(returns_values(command));
    }

    /// Returns the bytes of the reply, or 0 if it cannot be long.
    pub(super) fn end(&mut self, command: &'static str, reply: &Value) -> usize {
        if !returns_values(command) {
            return 0;
        }
        self.in_flight -= 1;
        let bytes = reply.weight();
        // An error tells nothing about the data.
        if !matches!(reply, Value::Error(_)) {
            self.bytes = Some(revised(self.bytes, bytes));
            if std::mem::replace(&mut self.command, command) != command {
                self.news = Some((command, bytes));
            }
        }
        bytes
    }
}

/// Whether a command's reply may hold much more than its request.
fn returns_values(command: &str) -> bool {
    matches!(
        command,
        "get"
            | "getdel"
            | "getex"
            | "getset"
            | "mget"
            | "vget"
            | "hget"
            | "hmget"
            | "lindex"
            | "xreadgroup"
            | "dump"
            | "getrange"
            | "substr"
            | "keys"
            | "lrange"
            | "sort"
            | "sort_ro"
            | "hgetall"
            | "hkeys"
            | "hvals"
            | "hrandfield"
            | "smembers"
            | "srandmember"
            | "sdiff"
            | "sinter"
            | "sunion"
            | "zrange"
            | "zrangebylex"
            | "zrangebyscore"
            | "zrandmember"
            | "zrevrange"
            | "zrevrangebylex"
            | "zrevrangebyscore"
            | "zdiff"
            | "zinter"
            | "zunion"
            | "geosearch"
            | "georadius"
            | "georadius_ro"
            | "georadiusbymember"
            | "georadiusbymember_ro"
            | "xrange"
            | "xrevrange"
            | "xread"
            | "exec"
            | "eval"
            | "eval_ro"
            | "evalsha"
            | "evalsha_ro"
            | "fcall"
            | "fcall_ro"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gets_are_limited_by_the_size_of_the_latest_values() {
        let window = |bytes| {
            let mut replies = LongReplies::new();
            replies.begin("get");
            replies.end("get", &Value::bulk(vec![0; bytes]));
            (0..1000).map_while(|_| replies.has_room().then(|| replies.begin("get"))).count()
        };
        assert_eq!([1 << 20, 100].map(window), [16, 1000]);
    }

    #[test]
    fn reads_are_joined_only_after_short_replies() {
        let mut replies = LongReplies::new();
        (0..32).for_each(|_| replies.begin("lrange"));
        assert!(!replies.may_join());
        replies.end("lrange", &Value::bulk("short"));
        assert!(replies.may_join());
        replies.end("lrange", &Value::bulk(vec![0; 1 << 20]));
        assert!(!replies.may_join());
    }
}
