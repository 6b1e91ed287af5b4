//! The bounds of an archive's files and requests.

use std::time::Duration;

/// The maximum size of a file, and of its content.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 30;
pub(crate) const KEY_TEXT_BYTES_MIN: usize = 32;
/// The rest of a key file does not count.
pub(crate) const KEY_TEXT_BYTES_MAX: usize = 1 << 20;
/// The shortest time for which moments can be kept.
pub const KEEP_MS_MIN: u64 = 1000;
/// How long a signed request is valid.
pub(crate) const SIGNED_FOR: Duration = Duration::from_secs(900);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may make no progress.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(15);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// A session lasts at least 15 minutes, and an hour by default.
pub(crate) const RENEWED_AFTER: Duration = Duration::from_secs(600);

const _: () = {
    assert!(
        2 * quorate_kvserver::OPERATION_BYTES_MAX < FILE_BYTES_MAX as usize,
        "any entry must fit"
    );
    let request = REQUEST_TIMEOUT.as_secs();
    assert!(
        CONNECT_TIMEOUT.as_secs() + SILENCE_MAX.as_secs() < request,
        "silence must fail sooner"
    );
    assert!(request < SIGNED_FOR.as_secs(), "a signature must outlast its request");
    assert!(RENEWED_AFTER.as_secs() + request <= 15 * 60, "so must the shortest session");
};
