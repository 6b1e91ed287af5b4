//! The archiver's sizes and times.

use std::time::Duration;

/// The sizes of files and buffers. The simulator lowers them.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The size at which a segment, or a part of a base, is full.
    pub file_bytes: usize,
    /// A group gets a new base after this much log, or after as much as its state if that is more.
    pub log_bytes_per_base: u64,
    /// Waiting entries move to the spool above this size. Above four times as much, the oldest are dropped.
    pub memory_bytes: u64,
    /// The maximum size of the spool. It also takes at most a fifth of the free space.
    pub spool_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            file_bytes: 4 << 20,
            log_bytes_per_base: 64 << 20,
            memory_bytes: 64 << 20,
            spool_bytes: 1 << 30,
        }
    }
}

/// The time between two rounds.
pub(crate) const ROUND: Duration = Duration::from_millis(500);
/// The same while a timeline begins, so that nodes which crash soon after each start still archive their writes.
pub(crate) const OPENING_ROUND: Duration = Duration::from_millis(100);
/// A node counts as running for this long after its last report.
pub(crate) const HEARD_FOR: Duration = Duration::from_secs(2);
/// A new group is seen within this time.
pub(crate) const SEEN_WITHIN_MS: u64 = 1000;
/// A leader writes a segment this long after the last one. A round is due a little later.
pub(crate) const SEGMENT_EVERY: Duration = Duration::from_millis(700);
/// A group that has had no entry for this long gets one, so that the newest moment advances.
pub(crate) const IDLE_MAX: Duration = Duration::from_millis(1200);
/// Another replica writes the entries that have waited this long.
pub(crate) const TAKEOVER: Duration = Duration::from_millis(2500);
/// Other nodes wait this long for a segment that is in flight.
pub(crate) const UPLOAD_MAX: Duration = Duration::from_secs(8);
/// Entries that have waited this long move to the spool, where they survive a restart.
pub(crate) const SPOOL_AFTER: Duration = Duration::from_secs(4);
/// The same, while the archive is known to fail.
pub(crate) const SPOOL_AFTER_FAILURE: Duration = Duration::from_millis(400);
/// A base is given up after this long without progress. It holds memory, since later writes copy what they change.
pub(crate) const BASE_STALL: Duration = Duration::from_secs(30);
/// How long a node listens for a running timeline, and for the groups of other nodes, before it begins one. It
/// needs less to continue a timeline once it has heard all nodes.
pub(crate) const LISTENING: Duration = Duration::from_millis(900);
/// How long no running node may have a group's next entry before the store gives up its timeline. A node may be restarting.
pub(crate) const LACKING_MAX: Duration = Duration::from_secs(15);
/// A timeline that a store still writes grows within this time.
pub(crate) const GROWS_WITHIN: Duration = Duration::from_secs(4);
/// A problem is reported for this long after its task might have been tried again.
pub(crate) const PROBLEM_LASTS: Duration = Duration::from_secs(5);
/// The archive is behind if its newest moment is older than this.
pub(crate) const LAG_MS_MAX: u64 = 10_000;
/// The longest interval at which old moments expire, and lost files are noticed.
pub(crate) const EXPIRY_MS_MAX: u64 = 300_000;
pub(crate) const SKEW_MS_MAX: u64 = quorate_runtime::HybridClock::SKEW_MS_MAX;
/// How often a job tries a request to S3. A pooled connection may have been closed.
pub(crate) const ATTEMPTS: u32 = 3;
/// What an archive on a node's own disk leaves free, besides twice the node's state for its snapshots and logs.
pub(crate) const SPARED_BYTES: u64 = 256 << 20;

const _: () = {
    let (round, segment) = (ROUND.as_millis(), SEGMENT_EVERY.as_millis() + ROUND.as_millis());
    assert!(2 * round < HEARD_FOR.as_millis(), "one lost report must not silence a node");
    assert!(round < LISTENING.as_millis() && round < SEEN_WITHIN_MS as u128, "both need a round");
    assert!(segment < TAKEOVER.as_millis(), "a leader must write before a follower takes over");
    assert!(TAKEOVER.as_millis() < SPOOL_AFTER.as_millis(), "a takeover must need no spool");
    let idle = IDLE_MAX.as_millis() + round + segment;
    assert!(
        idle < GROWS_WITHIN.as_millis() && idle < LAG_MS_MAX as u128,
        "idle stores must count as alive"
    );
};
