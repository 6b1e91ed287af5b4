//! The bounds of a clerk that no setting changes.

use std::time::Duration;

use quorate_rsm::{EXPIRY_MS, REPLIES_MAX, STALE_MS};

/// Servers refuse older requests, and remember an idle client for twice as long (CLERK-6).
pub(crate) const AGE_MAX: Duration = Duration::from_millis(STALE_MS);
/// The time for which waiting does not count towards a deadline.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// An operation that waits at its coordinator is retried after this much silence, and has twice as long beyond its deadline.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A write expires this long after its deadline, so that its last attempt has time too (CLERK-13). The rest of a second is for
/// the error of the clocks.
pub(crate) const EXPIRY_GRACE: Duration = Duration::from_millis(500);
/// A write that waits at its coordinator is sent again this long before it expires.
pub(crate) const RENEWAL: Duration = Duration::from_millis(1300);
/// The number of a shard's writes after which its horizon advances. Twice as many replies still fit in a session.
pub(crate) const HORIZON_STEP: usize = REPLIES_MAX * 3 / 8;
/// The maximum number of pending calls.
pub(crate) const CALLS_MAX: usize = 256;
/// The maximum number of keys in a bundle. If it borrows them, its groups may copy the value of each, up to 16 KiB.
pub(crate) const BUNDLE_KEYS_MAX: usize = 256;
/// The maximum size of a bundle. The memory limit is checked only once for all of it.
pub(crate) const BUNDLE_BYTES_MAX: usize = 256 * 1024;
/// A joint write takes no further member from this number of keys on. A read with twice as many goes by itself.
pub(crate) const JOINT_KEYS_MAX: usize = 512;
/// The same for a glance. Its reply leaves out the values beyond a megabyte.
pub(crate) const GLANCE_KEYS_MAX: usize = JOINT_KEYS_MAX / 2;
/// The most bundles with scripts that are in flight. They borrow their keys, so those that overlap wait for each other.
pub(crate) const SCRIPT_BUNDLES_MAX: usize = 8;
/// The maximum number of writes in flight on several shards. If those shards part, each write may take a round.
pub(crate) const SPREAD_WRITES_MAX: usize = 256;

const _: () = {
    assert!(2 * AGE_MAX.as_millis() <= EXPIRY_MS as u128, "a session must outlast its retries");
    assert!(WAIT_MAX.as_secs() < AGE_MAX.as_secs(), "a wait must end before its operation");
    assert!(2 * HORIZON_STEP <= REPLIES_MAX, "a session must keep the replies above the horizon");
};
