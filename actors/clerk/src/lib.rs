//! The clerk: the client of the store. Each operation takes effect once, however often it is sent.
//!
//! Raft, section 8 (client interaction); the Clerk of the 6.824 labs.
//!
//! ```text
//!   user        clerk                         kvserver 1     kvserver 2
//!     | Submit -> | -- Serve (client, serial) --> |              |
//!     |           |        (no answer)            |              |
//!     |           | -- Serve (same serial) --------------------> |
//!     | <- Outcome| <- Served ---------------------------------- |
//! ```
//!
//! # What always holds
//! CLERK-1. A serial identifies one operation forever. A retry keeps the serial. Held by
//!     `retry_keeps_its_serial_and_goes_to_the_next_server`.
//! CLERK-2. An outcome that is not known is reported as [`Outcome::Unknown`], never as failure or success.
//!     [`Outcome::Refused`] means that the operation had no effect and will have none. Held by
//!     `each_write_takes_effect_as_its_outcome_reports`.
//! CLERK-3. A restarted clerk is a new client. It ignores replies to its former id, and tells its users that their
//!     pending operations will get no outcome. Held by `restarted_clerk_ignores_replies_to_its_previous_client_id`.
//! CLERK-4. `acked_below` never exceeds a pending serial of any shard. A server takes every lower serial for finished,
//!     also one that a write names as its predecessor in another shard. Held by
//!     `pipelined_writes_to_a_shard_keep_their_order_across_retries`.
//! CLERK-5. Without a session, the clerk reports ErrVersion or a full store only for a Put that it sent once. It
//!     reports [`Outcome::Maybe`] only for a retried Put that met another version, never after a timeout. Held by
//!     `sessionless_version_error_is_definite_only_without_a_retry`.
//! CLERK-6. The clerk retries nothing that servers may have forgotten. After half an hour an outcome is unknown, even
//!     if the clerk's process was paused meanwhile. Held by `write_is_not_retried_after_its_session_may_have_expired`.
//! CLERK-7. The operations of a [`Stream`] take effect in submission order, despite retries and moving shards. An
//!     operation starts after the earlier ones have ended, or is a write that names the pending write before it, or is
//!     a read behind reads. Held by `stream_takes_effect_once_and_in_order_in_every_run`.
//! CLERK-8. A blocking read ([`Inbound::Wait`]) does not affect the server choice, timeouts or limits of other
//!     operations. Held by `blocking_reads_do_not_affect_the_server_or_quota_of_other_operations`.
//! CLERK-9. A read is repeated if it may have overtaken an earlier read of its stream. This relies on links that keep
//!     the order of one server's answers. The answer to a long read of cold values says that it is out of that order.
//!     Held by `stream_takes_effect_once_and_in_order_in_every_run` and
//!     `pipeline_sees_no_older_state_after_a_read_that_waited_for_the_disk`.
//! CLERK-10. A read of several groups learns the size of large values before it gets them. So it is refused before they
//!     exceed a reply together. Held by `only_large_values_for_a_read_of_several_groups_get_a_size_notice` and
//!     `read_of_several_groups_fetches_no_values_that_exceed_a_reply_together`.
//! CLERK-11. Deadlines and retries measure the lack of progress. They count from the last answer to an earlier
//!     operation, and leave out the time in which a node was busy with commands. Held by
//!     `write_gets_a_fresh_deadline_when_its_predecessor_completes`.
//! CLERK-12. An operation that a server has put off is repeated once the node's clients have read their replies. A new
//!     write waits for such a write if it may have a long reply too, or before their session could forget the older
//!     one. Held by `write_that_was_put_off_is_repeated_before_its_session_forgets_it`,
//!     `operation_that_was_put_off_waits_for_readers_beyond_its_deadline_and_holds_up_no_other` and
//!     `scripts_wait_for_older_operations_while_the_replicas_keep_long_replies`.
//! CLERK-13. Each attempt of a write expires within half a second after the write's deadline. So a write that is given up takes
//!     effect by then, or never. One that expires under load gets a later deadline. Held by
//!     `write_with_an_unknown_outcome_never_overwrites_a_later_one`.
//! CLERK-14. A blocking pop that may have taken an element is not given up, since its client is willing to wait. After its
//!     deadline the clerk only asks for its outcome. Held by `element_reaches_a_worker_whose_node_is_cut_off_during_its_pop`.
//!
//! # Finding the group
//! In a sharded store the clerk sends each operation to its shard's group, by the newest configuration that it knows.
//! A write on several shards goes to the sequencer, or to the group of its first key, which borrows the others
//! (`spanning.rs`). A read of several groups compares versions (`compare.rs`). A group that lacks the shard names another group. The operation goes there
//! under the same serial, since sessions move with the shard. A shardmaster on the clerk's node reports every
//! configuration. The clerk asks other shardmasters when a group is silent or reports a newer configuration. An
//! unreachable group delays only its own operations, and those behind them in their streams.
//!
//! # Without a session
//! The clerk of 6.5840 2026 keeps no state on the servers. It may only read and do versioned Puts.
//! A key's version only rises, so the retry of a successful Put finds another version. Such a Put
//! therefore executes at most once. After a retry, ErrNoKey is still definite but ErrVersion is
//! not, because the first attempt may have raised the version. A retried Put could recreate a key
//! that was deleted in between, so clerks without sessions must not share keys with clients that
//! delete.
//!
//! # Deviations
//! - A clerk serves many users at once: serials may overtake each other, and the servers keep replies
//!   for a window of them. The labs' clerk has one operation under way.
//! - A clerk has a deadline, at most that of CLERK-6. The labs' clerk has none: it blocks until it
//!   succeeds.

#[cfg(feature = "actor")]
mod actor;
mod bundle;
mod calls;
mod compare;
mod config;
pub mod core;
mod gather;
mod limits;
mod masters;
mod messages;
mod operations;
mod order;
mod retry_time;
mod routes;
mod session;
mod spanning;
mod streams;
mod submission;
mod usage;
mod waits;

pub use crate::core::Timer;
#[cfg(feature = "actor")]
pub use actor::{Clerk, Layout, Message, Servers};
pub use config::{Config, MemoryBudget};
pub use messages::*;
pub use submission::UNORDERED;
