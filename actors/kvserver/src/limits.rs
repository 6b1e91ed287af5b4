//! The bounds of a group. Most decide what an entry does, so a change needs a new feature level.

use quorate_redis::{ANSWER_BYTES_MAX, OPERATION_BYTES_MAX};
use quorate_rsm::REPLIES_MAX;

/// The maximum number of deferred operations per group, and of unsettled loans per lender.
pub(crate) const DEFERRED_MAX: usize = 64 * 1024;
/// The maximum total size of deferred operations.
pub(crate) const DEFERRED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum number of `Return` messages that are resent to one lender at a time.
pub(crate) const REPEATED_RETURNS_MAX: usize = 1024;
/// The maximum number of keys that a group lists for a keyspace-wide command in a transaction or
/// script.
pub const LISTED_KEYS_MAX: u64 = 100_000;
/// A lender ends the loan of all its keys to `DBSIZE` or `KEYS` after this time, since their coordinator may be down.
pub(crate) const READ_LOAN_MS: u64 = 2000;
/// The maximum size of a divisible operation, and the most keys that it may name. Both bound a batch too.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;
pub(crate) const BATCH_KEYS_MAX: usize = 4096;
/// The maximum size of the values that a bundle on several groups uses.
pub(crate) const BUNDLE_BYTES_MAX: u64 = 1024 * 1024;
/// A chain ends once its replies have this many bytes.
pub(crate) const CHAIN_BYTES_MAX: usize = 1024 * 1024;
/// The values of one glance take at most this much. Further ones are left out.
pub(crate) const GLANCE_BYTES_MAX: u64 = 1 << 20;
/// The replies of a transaction may together be as long as that of one command, with its head.
pub(crate) const REPLY_BYTES_MAX: usize = ANSWER_BYTES_MAX + 1024;
/// With values in memory, they may also take this part of the group's capacity, up to this size.
pub(crate) const REPLY_PART: u64 = 8;
pub(crate) const REPLY_BYTES_CEILING: usize = 1 << 30;
/// With values on disk, they may have this many elements. Each takes about this much memory, however short it is.
pub(crate) const REPLY_ELEMENTS_MAX: usize = 1 << 20;
pub(crate) const REPLY_ELEMENT_BYTES: usize = 128;
/// Commands that cannot be undone keep their replies until those take at least this much memory.
pub(crate) const KEPT_REPLIES_BYTES_MIN: usize = 256 << 20;
/// A longer reply in a client's session counts towards a budget. Below feature level 14 it is not kept.
pub const KEPT_ANSWER_BYTES_MAX: usize = 4096;
/// Maximum client sessions per group. With their short replies they use at most 300 MB.
pub(crate) const CLIENTS_MAX: usize = 64 * 1024;
/// Maximum operations in flight; more are rejected. Well below the number of cached replies per
/// session.
pub(crate) const SESSIONLESS_MAX: usize = REPLIES_MAX / 2;
/// The waiters of a shard move in one message of at most this size.
pub(crate) const MOVED_BYTES_MAX: usize = 512 * 1024;

const _: () = {
    assert!(BATCH_BYTES_MAX <= OPERATION_BYTES_MAX, "a dispatch must fit into a log entry");
    assert!(OPERATION_BYTES_MAX <= DEFERRED_BYTES_MAX, "a long operation must not fill the queue");
    assert!(CLIENTS_MAX * KEPT_ANSWER_BYTES_MAX <= 300_000_000, "the kept replies take 300 MB");
};
