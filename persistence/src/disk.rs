//! The disk abstraction and its errors.
//!
//! All file access in this crate goes through [`Disk`], so the same code runs on
//! [`RealDisk`](crate::RealDisk) and on [`SimDisk`](crate::SimDisk). The latter simulates lost and
//! torn writes, failures, full disks and bit flips.
//!
//! # Disk guarantees
//! DISK-1. Written bytes are durable once `sync_data` of their file has returned `Ok`, not before. Held by
//!     `synced_bytes_survive_and_unsynced_ones_survive_sector_by_sector`.
//! DISK-2. A created, renamed or removed name is durable once `sync_dir` of its directory has returned `Ok`. Until then
//!     a crash may keep the old or the new entry, never a mixture. Held by
//!     `renames_and_removals_are_guaranteed_only_after_a_directory_sync`.
//! DISK-3. A 512-byte sector is written atomically. Unwritten bytes read as zeros inside the file and do not exist
//!     beyond its end. A power cut during a write may zero every physical sector of 4 KiB that the write touches. Held by
//!     `synced_bytes_survive_and_unsynced_ones_survive_sector_by_sector`, `power_cut_may_zero_a_whole_physical_sector` and
//!     `unwritten_bytes_are_zeros_within_a_file_and_absent_beyond_it`.
//! DISK-4. After a failed sync, the state of the bytes it covered is unknown, even after a later `Ok`. The caller must
//!     stop using the file. Held by `failed_sync_poisons_the_journal_and_is_never_retried` and
//!     `later_sync_does_not_recover_data_lost_by_a_failed_sync`.
//! DISK-5. After a failed `sync_dir`, a crash may keep the old or the new entries, and the file system rejects all
//!     changes until it is remounted. File systems that journal their metadata behave this way (ext4 aborts the
//!     journal, XFS shuts down, btrfs turns read-only). A file system that loses a name and continues is unsupported.
//!     Held by `failed_directory_sync_makes_the_disk_read_only_until_reboot`.
//! DISK-6. If opening a file fails for lack of file descriptors or memory, the disk retries for a few seconds before it
//!     returns [`DiskError::Exhausted`]. Held by `open_is_retried_while_descriptors_are_exhausted`.
//! DISK-7. An error or the end of the process cuts `write_sectors` only between two sectors, or beyond the former end
//!     of the file. Held by `direct::write` and `write_to_a_full_disk_stores_the_part_that_fits`.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The unit of atomic writes, in bytes (DISK-3).
pub const SECTOR_BYTES: u64 = 512;

/// The unit that a disk rewrites as a whole, and that a power cut may destroy (DISK-3).
pub const PHYSICAL_SECTOR_BYTES: u64 = 4096;

/// The name prefix of temporary files. Permanent files must not use it.
pub const TEMP_PREFIX: &str = ".tmp-";

/// A disk: directories, names and whole-file reads. Paths are absolute or relative to the
/// process; every error names the path it is about.
pub trait Disk: Send + Sync + 'static {
    /// Durably creates `dir` and any missing parents.
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError>;

    /// The names in `dir`, files and directories, sorted by bytes, without `.` and `..`.
    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError>;

    /// Returns the kind of `path`, or `None` if it does not exist.
    fn kind(&self, path: &Path) -> Result<Option<Kind>, DiskError>;

    /// Returns whether `path` exists.
    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        Ok(self.kind(path)?.is_some())
    }

    /// Reads the whole file `path`.
    fn read(&self, path: &Path) -> Result<Vec<u8>, DiskError>;

    /// Reads `bytes_max` bytes of `path` at `offset`. Returns fewer only at the end of the file.
    fn read_at(&self, path: &Path, offset: u64, bytes_max: usize) -> Result<Vec<u8>, DiskError>;

    /// Creates an empty file in `dir` whose name starts with [`TEMP_PREFIX`]. Dropping it without
    /// [`DiskFile::persist`] removes it, if possible.
    fn create_temp(&self, dir: &Path) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Opens the existing file `path` for writing and truncating.
    fn open_existing(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Renames `from` to `to` in the same directory, replacing any existing file. The rename is
    /// durable after `sync_dir`. The content must already be synced.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError>;

    /// Unlinks the file `path`. The removal is durable after `sync_dir`.
    fn remove(&self, path: &Path) -> Result<(), DiskError>;

    /// Makes all changes to the entries of `dir` durable (DISK-2).
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError>;

    /// Bytes that this process may still store on the device that holds `dir`.
    fn available_bytes(&self, dir: &Path) -> Result<u64, DiskError>;

    /// Says that the first `bytes` of a file will be read soon. It does not wait for them, and ignores errors.
    fn read_ahead(&self, _path: &Path, _bytes: u64) {}

    /// Like `read_ahead`, for a range of a file.
    fn read_ahead_at(&self, _path: &Path, _range: Range<u64>) {}

    /// Locks `dir` until the guard is dropped or the process exits.
    ///
    /// # Errors
    /// [`DiskError::InUse`] if it is already locked, even by this process.
    fn lock(&self, dir: &Path) -> Result<DirLock, DiskError>;

    /// Returns the extra latency of the next sync: zero on a real disk, a seeded random value on a
    /// simulated one. The owner waits that long between a write and its sync.
    fn sync_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// An open file, written by its one owner.
pub trait DiskFile: Send {
    /// Writes all of `bytes` at `offset` (bytes from the start), extending the file if need be;
    /// durable after `sync_data`. When it fails, any part of `bytes` may have been written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Like `write_at`, for whole sectors (DISK-7). The disk may write only these, and not their pages.
    fn write_sectors(&mut self, offset: u64, sectors: &[u8]) -> Result<(), DiskError> {
        self.write_at(offset, sectors)
    }

    /// Hints that this range will be synced soon. The disk may start writeback, which shortens
    /// `sync_data`.
    fn begin_sync(&self, _offset: u64, _len: usize) {}

    /// Makes content and length durable (DISK-1).
    fn sync_data(&mut self) -> Result<(), DiskError>;

    /// Empties the file's cache after a sync. Reads then show only what the disk holds, even if an earlier sync has failed (DISK-4).
    fn drop_cache(&mut self) -> Result<(), DiskError> {
        Ok(())
    }

    /// Truncates or zero-extends the file to `len` bytes. The change is durable after `sync_data`.
    fn truncate(&mut self, len: u64) -> Result<(), DiskError>;

    /// Length in bytes, as readers see it.
    fn len(&self) -> Result<u64, DiskError>;

    /// Returns whether the file has further hard links, or may have.
    fn has_other_names(&self) -> bool {
        false
    }

    /// Returns whether the file is empty.
    fn is_empty(&self) -> Result<bool, DiskError> {
        Ok(self.len()? == 0)
    }

    /// Renames a temporary file to `target` in the same directory, replacing any existing file. The
    /// rename is durable after `sync_dir`. The content must already be synced. Returns a handle for
    /// further writes. On failure the temporary file is removed and `target` is unchanged.
    fn persist(self: Box<Self>, target: &Path) -> Result<Box<dyn DiskFile>, DiskError>;
}

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
}

/// An exclusive lock on a directory, released on drop.
pub struct DirLock {
    _held: Box<dyn Send + Sync>,
}

impl DirLock {
    /// A lock that lasts as long as `held`; for implementations of [`Disk`].
    pub fn new(held: Box<dyn Send + Sync>) -> DirLock {
        DirLock { _held: held }
    }
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirLock")
    }
}

/// An error from a disk operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// Another process (or another owner in this one) holds the directory.
    #[error("{path} is in use by another process")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The disk is full, or the quota is exceeded.
    #[error("no room on the disk for {path}")]
    Full {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// The process or the machine is temporarily out of file descriptors or memory.
    #[error("cannot {doing} {path} just now: {text}")]
    Exhausted {
        /// The failed operation, as a verb.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error message.
        text: String,
    },
    /// The simulated machine is down, and the operation had no effect. A real disk never returns
    /// this.
    #[error("the simulated machine has crashed")]
    Crashed,
    /// Anything else that the operating system reports.
    #[error("cannot {doing} {path}: {text}")]
    Failed {
        /// The failed operation, as a verb such as `write` or `sync`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kind of failure.
        kind: io::ErrorKind,
        /// The operating system's error message.
        text: String,
    },
}

/// EMFILE and ENFILE, which have no [`io::ErrorKind`] of their own, are the same numbers on all Unixes.
fn has_no_descriptor(error: &io::Error) -> bool {
    cfg!(unix) && matches!(error.raw_os_error(), Some(23 | 24))
}

impl DiskError {
    /// Converts an I/O error from the operation `doing` on `path`.
    pub fn of(doing: &'static str, path: &Path, error: &io::Error) -> DiskError {
        let path = path.to_path_buf();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::Full { path },
            kind if kind == io::ErrorKind::OutOfMemory || has_no_descriptor(error) => {
                DiskError::Exhausted { doing, path, text: error.to_string() }
            }
            kind => DiskError::Failed { doing, path, kind, text: error.to_string() },
        }
    }

    /// Returns whether the path does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind() == Some(io::ErrorKind::NotFound)
    }

    /// Returns whether disk space or another resource is temporarily exhausted, so the caller
    /// should retry.
    pub fn is_full(&self) -> bool {
        matches!(self, DiskError::Full { .. } | DiskError::Exhausted { .. })
    }

    /// Returns whether the error is transient and implies nothing about the stored data.
    pub fn is_passing(&self) -> bool {
        matches!(self, DiskError::Exhausted { .. })
    }

    /// Returns the I/O error kind of a `Failed` error.
    pub fn kind(&self) -> Option<io::ErrorKind> {
        match self {
            DiskError::Failed { kind, .. } => Some(*kind),
            _ => None,
        }
    }
}

/// Removes the temporary files that a crash left in `dir` and returns their count, or 0 if `dir` is
/// missing. Call it at startup, before any write to `dir`.
pub fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> Result<usize, DiskError> {
    let names = list_or_empty(disk, dir)?;
    let mut removed = 0;
    for name in names.iter().filter(|name| name.starts_with(TEMP_PREFIX)) {
        disk.remove(&dir.join(name))?;
        removed += 1;
    }
    if removed > 0 {
        disk.sync_dir(dir)?;
    }
    Ok(removed)
}

/// Lists a directory. One that does not exist is empty.
pub(crate) fn list_or_empty(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    match disk.list(dir) {
        Err(error) if error.is_not_found() => Ok(vec![]),
        names => names,
    }
}
