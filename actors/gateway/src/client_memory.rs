//! The memory that clients may hold in a gateway (GATEWAY-4).
//!
//! The limits follow the node's memory.

use crate::{
    NodeInfo,
    limits::{REPLY_BYTES_MAX, REPLY_BYTES_MIN, UNREAD_BYTES_MAX},
    socket::READ_BYTES,
};

/// Most commands are shorter.
const FREE_INPUT_MIN: usize = 4096;

/// The limits, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientMemory {
    /// The unanswered requests of all clients. Above it, clients with large inputs are read one at a time.
    pub(crate) input: usize,
    /// A client with at most this much pending input is never throttled. It is read in steps of this size.
    pub(crate) free_input: usize,
    /// The unread replies of all clients. Above it, the non-reading client with the most is disconnected.
    pub(crate) unread: usize,
    /// The estimated size of one client's replies in flight.
    pub(crate) replies: usize,
    /// Whether a reply shares its values with the store until it is encoded.
    pub(crate) shares_values: bool,
}

impl Default for ClientMemory {
    fn default() -> ClientMemory {
        ClientMemory::within(usize::MAX, 1, true)
    }
}

impl ClientMemory {
    pub(crate) fn of(node: &NodeInfo) -> ClientMemory {
        // With values on disk, a lower `maxmemory` takes the place of this half.
        let half =
            node.replicas.cold.map_or(node.gauges.memory_bytes / 2, |it| it.resident_bytes_max);
        let budget = if half == 0 { usize::MAX } else { (half as usize).max(128 << 20) };
        ClientMemory::within(budget, node.counters.clients.max(1), node.replicas.cold.is_none())
    }

    fn within(budget: usize, clients: u64, shares_values: bool) -> ClientMemory {
        let share = budget / 32 / clients as usize;
        ClientMemory {
            input: (budget / 16).min(UNREAD_BYTES_MAX / 4),
            free_input: (2 * share).clamp(FREE_INPUT_MIN, READ_BYTES),
            unread: (budget / 2).min(UNREAD_BYTES_MAX),
            replies: share.clamp(REPLY_BYTES_MIN, REPLY_BYTES_MAX),
            shares_values,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_clerk::Outcome;
    use quorate_kvserver::{Reply, Value};

    use super::*;
    use crate::{Connection, Session};

    const MIB: usize = 1 << 20;

    /// Answers all that the connection submits with a value of 100 KB. Returns the number of commands.
    fn serve(connection: &mut Connection, node: &NodeInfo) -> usize {
        let round = || {
            let submissions = connection.advance(node);
            let value = || Outcome::Done(Reply::Redis(Value::bulk(vec![0; 100_000])));
            submissions.iter().for_each(|it| connection.complete(it.seq, value()));
            Some(submissions.len()).filter(|count| *count > 0)
        };
        std::iter::from_fn(round).sum()
    }

    #[test]
    fn replies_that_wait_for_their_reader_are_counted_before_they_are_encoded() {
        let mut node = NodeInfo::default();
        (node.gauges.memory_bytes, node.counters.clients) = (512 << 20, 1000);
        let connection = &mut Connection::new(Session::new(1, String::new(), String::new(), 0));
        connection.feed(b"GET a\r\n");
        let short = connection.advance(&node)[0].seq;
        connection.complete(short, Outcome::Done(Reply::Redis(Value::Null)));
        connection.feed(&b"GET a\r\n".repeat(100));
        assert_eq!(serve(connection, &node), 100);
        assert!(connection.output_bytes() < MIB && connection.outcome_bytes() > 9_000_000);
        while connection.has_output() {
            connection.drain_output(&mut BytesMut::new());
        }
        assert_eq!(connection.outcome_bytes(), 0);
    }

    #[test]
    fn replies_wait_for_their_reader_and_its_requests_are_still_taken() {
        let mut node = NodeInfo::default();
        node.gauges.memory_bytes = 512 << 20;
        node.counters.clients = 8;
        let connection = &mut Connection::new(Session::new(1, String::new(), String::new(), 0));
        connection.feed(&b"GET a\r\n".repeat(1000));
        let mut served = serve(connection, &node);
        assert!(!connection.wants_input());
        // The client has not read for a while.
        connection.allow_output(UNREAD_BYTES_MAX);
        assert!(serve(connection, &node) == 0 && connection.wants_input());
        while connection.has_output() {
            assert!(connection.output_bytes() < 3 * MIB);
            connection.drain_output(&mut BytesMut::new());
            served += serve(connection, &node);
        }
        assert_eq!(served, 1000);
    }
}
