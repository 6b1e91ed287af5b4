//! Chooses where a test's nodes keep their data.
//!
//! A killed process leaves the same files with and without syncs, which take much of a test's time. So most clusters run in
//! memory. The simulator covers the loss of power.

use std::thread;

use quorate_test_support::size::sized;
use rustix::fs::{StatVfsMountFlags, statvfs};
use tempfile::TempDir;

const MEMORY: &str = "/dev/shm";
/// Room for the largest clusters that run together. Containers often have far less.
const ROOM: u64 = 4 << 30;
/// The modules whose subject is the disk, or the speed on it.
const ON_DISK: [&str; 6] = ["cold", "copies", "deltas", "diskv", "shared_journal", "speed"];

/// Returns a directory for the calling test. In a soak it is always on the disk.
pub fn create() -> TempDir {
    let thread = thread::current();
    let module = thread.name().and_then(|name| name.split("::").next());
    let needs_disk = sized(module.is_none_or(|module| ON_DISK.contains(&module)), true);
    let has_memory = statvfs(MEMORY).is_ok_and(|it| {
        it.f_bavail * it.f_frsize >= ROOM && !it.f_flag.contains(StatVfsMountFlags::RDONLY)
    });
    if has_memory && !needs_disk { tempfile::tempdir_in(MEMORY) } else { tempfile::tempdir() }
        .unwrap()
}
