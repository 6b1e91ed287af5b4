//! What each feature level has changed. Old entries replay by the rules of their level, with their old results.

use crate::FeatureLevel;

/// The rules by which a group applies its entries. A group that serves has all of those up to [`FeatureLevel::OLDEST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules(pub(crate) FeatureLevel);

/// Declares each rule behind the first level that has it.
macro_rules! rules {
    ($($(#[$doc:meta])+ $level:literal: $rule:ident,)+) => {
        impl Rules {
            $($(#[$doc])+
            #[inline]
            pub fn $rule(self) -> bool {
                self.0 >= FeatureLevel($level)
            })+
        }
    };
}

rules! {
    /// Log time comes from the leader's clock, and not from the batch.
    1: leader_stamps_entries,
    /// A deleted key never gets one of its versions again, and keys may have deadlines.
    1: versions_last,
    /// Commands have lost the bugs of release `008dd5c`, and deadlines may be in Unix time.
    2: has_corrections,
    /// A request's predecessor may be in another scope.
    4: orders_across_scopes,
    /// Shards split in place, and move in rounds while they are served.
    4: reshapes_shards,
    /// Commands behave as in Redis 8.8, and not as in Redis 7.
    5: is_redis_8,
    /// The store keeps the versions of deleted keys for a while, and takes floors for versions.
    5: remembers_deletions,
    /// A read in the log may stand in for a calendar that the store lacks.
    5: reads_bring_clock,
    /// Groups share users, functions, settings and families. Loans and chunks have edits of values.
    5: is_one_store,
    /// A checkpoint may add deltas to its images.
    5: writes_deltas,
    /// An entry or a loan puts its further commands off once its replies are long.
    6: bounds_replies,
    /// Long strings are ropes.
    7: has_ropes,
    /// Databases are counted, swapped and dropped at once.
    7: numbers_databases,
    /// Scripts enter the log by their digest, and their limits are settings.
    7: meters_scripts,
    /// The store knows its highest version.
    7: tracks_highest_version,
    /// `MEMORY USAGE` counts the overhead of an entry.
    7: estimates_memory,
    /// A stream group's pending entries are indexed as soon as it has any.
    7: indexes_pending_early,
    /// A sequencer runs operations on several groups in batches, and groups answer glances.
    8: has_batches,
    /// Calls have attachments, groups queue blocked clients, and events and the idle timeout are settings.
    9: knows_connections,
    /// A command that leaves a value as it is does not count as a change.
    9: skips_empty_changes,
    /// Floats may be hexadecimal.
    9: parses_hexadecimal,
    /// Scripts have the library `os`.
    9: scripts_have_os,
    /// There are JSON documents and indexes.
    10: has_documents,
    /// An approximate trim with a small limit looks at one node of a stream.
    10: trims_by_node,
    /// A long JSON document is a tree.
    11: has_json_trees,
    /// An entry without a pointer is counted without one.
    11: counts_small_entries,
    /// A sequencer refuses a joint write that would have to wait.
    12: refuses_waiting_joints,
    /// A group knows how much its nodes can hold, and refuses more.
    14: has_capacity,
    /// A long session moves in several chunks.
    14: cuts_sessions,
    /// Entries carry the nodes' agreed wall time. Requests expire by it, and commands take their time from it.
    14: has_wall_clock,
    /// A client's session keeps a reply of any length, and knows which command it belongs to.
    14: keeps_all_replies,
    /// A push only wakes waiters, which then take their elements themselves.
    14: wakes_waiters,
    /// Other groups match the pattern of `KEYS` themselves, and say whether their disks are full.
    14: asks_all_groups,
    /// The lowest bits of a `SCAN` cursor also count the changes of the families.
    14: has_long_scan_marks,
    /// Each commit of a journal has physical sectors of its own.
    14: aligns_journals,
    /// Commands that list keys leave out those beyond their user's patterns.
    14: hides_foreign_keys,
    /// The settings list the nodes that have the key of the CA.
    14: lists_ca_holders,
}
