//! Bounds the replies that a pipeline has the replicas build (GATEWAY-4).
//!
//! A short request can copy a whole collection into its reply. Every replica keeps the reply to a logged request until the
//! gateway has it. Its size is known only afterwards, so the latest replies serve as the estimate.

use crate::{client_memory::ClientMemory, resp::Value};

/// A new connection may have this many such requests in flight.
const FIRST_REQUESTS: usize = 32;

/// With values on disk, reads with longer replies than this do not share an operation.
const JOINED_BYTES_MAX: usize = 64 * 1024;

/// A connection's requests in flight that may have long replies.
#[derive(Debug)]
pub(super) struct LongReplies {
    in_flight: usize,
    /// The estimated size of one reply. It rises at once, and falls slowly.
    bytes: usize,
    /// The requests in flight that return whole values. Those are copies only if the values are on disk.
    lookups: usize,
    pub(super) memory: ClientMemory,
    /// Whether the client has got any such reply.
    pub(super) has_any: bool,
}

impl LongReplies {
    pub(super) fn new() -> LongReplies {
        LongReplies {
            in_flight: 0,
            bytes: ClientMemory::USUAL.replies / FIRST_REQUESTS,
            lookups: 0,
            has_any: false,
            memory: ClientMemory::USUAL,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        let in_flight = self.in_flight + if self.memory.is_on_disk { self.lookups } else { 0 };
        in_flight.saturating_mul(self.bytes) < self.memory.replies
    }

    /// Whether reads may share an operation. With values on disk, they would also share the limit on its reply.
    pub(super) fn may_join(&self) -> bool {
        !self.memory.is_on_disk
            || self.in_flight + self.lookups == 0
            || self.bytes <= JOINED_BYTES_MAX
    }

    pub(super) fn begin(&mut self, command: &str) {
        self.in_flight += usize::from(copies_values(command));
        self.lookups += usize::from(returns_values(command));
    }

    pub(super) fn end(&mut self, command: &str, reply: &Value) {
        let (is_copy, is_lookup) = (copies_values(command), returns_values(command));
        self.in_flight -= usize::from(is_copy);
        self.lookups -= usize::from(is_lookup);
        // An error tells nothing about the data.
        if (is_copy || is_lookup && self.memory.is_on_disk) && !matches!(reply, Value::Error(_)) {
            self.has_any = true;
            self.bytes = reply.weight().max(self.bytes - self.bytes / 8);
        }
    }
}

fn returns_values(command: &str) -> bool {
    matches!(
        command,
        "get" | "getdel" | "getex" | "getset" | "mget" | "vget" | "hget" | "hmget" | "lindex"
    )
}

/// Whether a command's reply may be a copy of much data. That of `GET` shares its bytes with the store.
fn copies_values(command: &str) -> bool {
    matches!(
        command,
        "dump"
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
    fn gets_are_limited_only_if_values_are_on_disk() {
        let window = |is_on_disk| {
            let mut replies = LongReplies {
                memory: ClientMemory { is_on_disk, ..ClientMemory::USUAL },
                ..LongReplies::new()
            };
            replies.begin("get");
            replies.end("get", &Value::bulk(vec![0; 1 << 20]));
            (0..1000).map_while(|_| replies.has_room().then(|| replies.begin("get"))).count()
        };
        assert_eq!([true, false].map(window), [16, 1000]);
    }

    #[test]
    fn reads_from_disk_are_joined_only_after_short_replies() {
        let memory = ClientMemory { is_on_disk: true, ..ClientMemory::USUAL };
        let mut replies = LongReplies { memory, ..LongReplies::new() };
        (0..32).for_each(|_| replies.begin("lrange"));
        assert!(!replies.may_join());
        (0..30).for_each(|_| replies.end("lrange", &Value::bulk("short")));
        assert!(replies.may_join());
        replies.end("lrange", &Value::bulk(vec![0; 1 << 20]));
        assert!(!replies.may_join());
    }
}
