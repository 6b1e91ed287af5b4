//! The bounds of a gateway and of each connection (GATEWAY-4).

/// Maximum number of decoded, unanswered requests per connection. Further requests stay in the
/// socket.
pub const OUTSTANDING_MAX: usize = 1024;
/// Maximum bytes of unread replies (64 MiB). Above it, further requests stay in the socket. A
/// client that sends all its requests before reading needs more; see [`crate::Connection::allow_output`].
pub const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A read goes through the log only while fewer bytes than this are in flight (1 MiB). Its reply is
/// stored with the session, and probably contains the data just written.
pub(crate) const ORDERED_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of consecutive reads that go through the log. Every replica executes them and
/// keeps their replies, so a longer run waits for the writes instead.
pub(crate) const ORDERED_IN_A_ROW_MAX: usize = 32;
/// Maximum bytes of immediate replies and messages queued behind pending operations (1 MiB).
pub(crate) const LOCAL_BYTES_MAX: usize = 1024 * 1024;
/// Maximum input to buffer for a blocked client. Its disconnect arrives only behind its input.
pub(crate) const WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most requests that share a round. No further one joins them beyond these bytes.
pub(crate) const CHAIN_REQUESTS_MAX: usize = 256;
pub(crate) const CHAIN_BYTES_MAX: usize = 64 * 1024;
/// The unread replies of all clients take no more on any machine.
pub(crate) const UNREAD_BYTES_MAX: usize = 1 << 30;
/// One client's replies in flight take no more on any machine.
pub(crate) const REPLY_BYTES_MAX: usize = 16 << 20;
/// They may always take this much. Less would slow a pipeline down.
pub(crate) const REPLY_BYTES_MIN: usize = 256 * 1024;
/// The operations that all lanes may have in flight, since each holds at least this part of the memory. The last turn may add some.
pub const OPERATIONS_MAX: usize = 8192;
/// Maximum output to buffer until the end of a turn.
pub(crate) const PUSHED_BYTES_MAX: usize = 256 * 1024;
/// A subscriber with more unread bytes is disconnected: 32 MiB, as in Redis.
pub(crate) const BACKLOG_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most commands that one `COMMAND INFO` or `DOCS` names. The table has fewer.
pub(crate) const DESCRIBED_MAX: usize = 2048;
/// The memory for those replies of a transaction that the gateway makes itself. An element takes about 64 bytes.
pub(crate) const OWN_REPLIES_BYTES_MAX: usize = 128 << 20;
/// The copies of one message may take this part of the node's memory.
pub(crate) const MESSAGE_COPIES_PART: u64 = 4;
/// Maximum number of tracked keys. Excess keys are invalidated.
pub(crate) const TRACKED_KEYS_MAX: usize = 1_000_000;

const _: () = {
    assert!(CHAIN_REQUESTS_MAX <= OUTSTANDING_MAX, "a whole chain must be able to be in flight");
    assert!(OUTSTANDING_MAX < OPERATIONS_MAX, "one connection must leave room for others");
    assert!(REPLY_BYTES_MIN <= REPLY_BYTES_MAX && REPLY_BYTES_MAX <= OUTPUT_BYTES_MAX);
    assert!(OUTPUT_BYTES_MAX < UNREAD_BYTES_MAX, "one client must leave memory for others");
    assert!(PUSHED_BYTES_MAX < BACKLOG_BYTES_MAX, "buffering must not disconnect a subscriber");
};
