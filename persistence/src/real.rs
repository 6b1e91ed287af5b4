//! The disk of this machine: `std::fs`, and temporary files by `tempfile`.

mod direct;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use crate::disk::{DirLock, Disk, DiskError, DiskFile, Kind, TEMP_PREFIX};
use crate::files::dir_of;
use direct::Direct;

/// The name of the lock file in a locked directory. The file remains after the lock is released.
pub const LOCK_FILE: &str = "lock";

/// A read up to this size is first tried in one system call.
const BLOCK_BYTES_MAX: usize = 64 * 1024;
/// Bytes of an unlinked file to free per step.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
/// Files above this size, such as journal segments, are freed in the background.
const SMALL_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// The pause after a step, as a multiple of the time that it took.
const PAUSE_FACTOR: u32 = 3;
/// Maximum number of files that wait to be freed. Each holds a descriptor.
const WAITING_MAX: usize = 32;

/// Frees an unlinked file's blocks in the background. A file system that discards freed blocks
/// makes journal syncs wait for that, which takes much of a second for a few hundred megabytes.
fn free_slowly(file: File) {
    static FILES: OnceLock<Option<mpsc::SyncSender<File>>> = OnceLock::new();
    let files = FILES.get_or_init(|| {
        let (files, removed) = mpsc::sync_channel(WAITING_MAX);
        let work = move || removed.into_iter().for_each(free);
        thread::Builder::new().name("removed".into()).spawn(work).ok().map(|_| files)
    });
    if let Some(files) = files {
        // If the send fails, the file is dropped and freed on this thread.
        let _ = files.try_send(file);
    }
}

/// Runs a step, and then leaves the disk to others.
#[expect(clippy::disallowed_methods, reason = "it paces the real disk on a thread of its own")]
fn paced<T>(step: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = step();
    thread::sleep(PAUSE_FACTOR * begun.elapsed());
    result
}

fn free(file: File) {
    let Ok(metadata) = file.metadata() else { return };
    // Do not truncate a file that still has another hard link.
    if metadata.nlink() > 0 {
        return;
    }
    let mut len = metadata.len();
    while len > STEP_BYTES {
        len -= STEP_BYTES;
        if paced(|| file.set_len(len)).is_err() {
            return;
        }
    }
    paced(|| drop(file));
}

/// The file system of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

/// Adds the operation and the path to an I/O error.
fn with_context<T>(
    doing: &'static str,
    path: &Path,
    result: io::Result<T>,
) -> Result<T, DiskError> {
    result.map_err(|error| DiskError::of(doing, path, &error))
}

/// Attempts to open a file while file descriptors or memory are exhausted: five seconds in total.
/// Such a shortage is transient and is not a disk fault.
const TRIES: u32 = 500;
const PAUSE: Duration = Duration::from_millis(10);

/// Calls `open`, retries while resources are exhausted, and adds context to an error.
fn opening<T>(
    doing: &'static str,
    path: &Path,
    open: impl Fn() -> io::Result<T>,
) -> Result<T, DiskError> {
    for _ in 0..TRIES {
        match with_context(doing, path, open()) {
            #[expect(clippy::disallowed_methods, reason = "its thread has nothing else to do")]
            Err(error) if error.is_passing() => thread::sleep(PAUSE),
            opened => return opened,
        }
    }
    with_context(doing, path, open())
}

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        if self.kind(dir)? == Some(Kind::Dir) {
            return Ok(());
        }
        if dir_of(dir) != Path::new(".") {
            self.create_dir_all(dir_of(dir))?;
        }
        match fs::create_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            made => with_context("create directory", dir, made)?,
        }
        self.sync_dir(dir_of(dir))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let mut names = Vec::new();
        for entry in opening("list", dir, || fs::read_dir(dir))? {
            let entry = with_context("list", dir, entry)?;
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn kind(&self, path: &Path) -> Result<Option<Kind>, DiskError> {
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => Ok(Some(Kind::Dir)),
            Ok(_) => Ok(Some(Kind::File)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::of("look at", path, &error)),
        }
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, DiskError> {
        opening("read", path, || fs::read(path))
    }

    fn read_at(&self, path: &Path, offset: u64, bytes_max: usize) -> Result<Vec<u8>, DiskError> {
        let mut file = opening("read", path, || File::open(path))?;
        if bytes_max <= BLOCK_BYTES_MAX {
            let mut bytes = vec![0; bytes_max];
            match file.read_exact_at(&mut bytes, offset) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                read => return with_context("read", path, read).map(|()| bytes),
            }
        }
        let length = with_context("look at", path, file.metadata())?.len().saturating_sub(offset);
        // Preallocate the known size, because a growing buffer would need many reads.
        let mut bytes = Vec::with_capacity(length.min(bytes_max as u64) as usize);
        with_context("read", path, file.seek(SeekFrom::Start(offset)))?;
        with_context("read", path, file.take(bytes_max as u64).read_to_end(&mut bytes))?;
        Ok(bytes)
    }

    fn read_ahead(&self, path: &Path, bytes: u64) {
        self.read_ahead_at(path, 0..bytes);
    }

    #[cfg(target_os = "linux")]
    fn read_ahead_at(&self, path: &Path, range: std::ops::Range<u64>) {
        // Linux may cut a request off at this size.
        const REQUEST_BYTES: usize = 128 * 1024;
        let Ok(file) = File::open(path) else { return };
        for offset in range.clone().step_by(REQUEST_BYTES) {
            let len = std::num::NonZeroU64::new((range.end - offset).min(REQUEST_BYTES as u64));
            let _ = rustix::fs::fadvise(&file, offset, len, rustix::fs::Advice::WillNeed);
        }
    }

    fn create_temp(&self, dir: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let make = || tempfile::Builder::new().prefix(TEMP_PREFIX).tempfile_in(dir);
        Ok(Box::new(TempFile(opening("create a file in", dir, make)?)))
    }

    fn open_existing(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = opening("open", path, || OpenOptions::new().write(true).open(path))?;
        Ok(Box::new(NamedFile::new(file, path)))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        with_context("rename", from, fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        // Keep a large file open, so that unlinking does not free its blocks yet.
        let large = OpenOptions::new().write(true).open(path).ok();
        let large = large.filter(|file| file.metadata().is_ok_and(|m| m.len() > SMALL_BYTES_MAX));
        with_context("remove", path, fs::remove_file(path))?;
        if let Some(file) = large {
            free_slowly(file);
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        let opened = opening("open", dir, || File::open(dir))?;
        with_context("sync directory", dir, opened.sync_all())
    }

    fn available_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        let free =
            rustix::fs::statvfs(dir).map(|system| system.f_bavail.saturating_mul(system.f_frsize));
        with_context("query the free space of", dir, free.map_err(io::Error::from))
    }

    fn lock(&self, dir: &Path) -> Result<DirLock, DiskError> {
        let path = dir.join(LOCK_FILE);
        let mut options = OpenOptions::new();
        let opened = options.create(true).truncate(false).write(true).open(&path);
        let file = with_context("open", &path, opened)?;
        match file.try_lock() {
            Ok(()) => Ok(DirLock::new(Box::new(file))),
            Err(TryLockError::WouldBlock) => Err(DiskError::InUse { path: dir.to_path_buf() }),
            Err(TryLockError::Error(error)) => with_context("lock", &path, Err(error)),
        }
    }
}

/// A file with a permanent name.
struct NamedFile {
    file: File,
    path: PathBuf,
    /// Whether the length was set since the last sync. If so, the metadata must be synced too.
    cut: bool,
    direct: Direct,
}

impl NamedFile {
    fn new(file: File, path: &Path) -> NamedFile {
        NamedFile { file, path: path.to_path_buf(), cut: false, direct: Direct::default() }
    }
}

/// A file that is removed on drop.
struct TempFile(NamedTempFile);

fn write_all_at(file: &File, path: &Path, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
    with_context("write", path, file.write_all_at(bytes, offset))
}

impl DiskFile for NamedFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        with_context("write", &self.path, self.direct.switch_off(&self.file))?;
        write_all_at(&self.file, &self.path, offset, bytes)
    }

    fn write_sectors(&mut self, offset: u64, sectors: &[u8]) -> Result<(), DiskError> {
        with_context("write", &self.path, self.direct.write(&self.file, offset, sectors))
    }

    #[cfg(target_os = "linux")]
    fn begin_sync(&self, offset: u64, len: usize) {
        // `DontNeed` makes Linux start writeback. If it does not, the sync writes the data.
        let len = std::num::NonZeroU64::new(len as u64);
        let _ = rustix::fs::fadvise(&self.file, offset, len, rustix::fs::Advice::DontNeed);
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&mut self) -> Result<(), DiskError> {
        let dropped = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        with_context("drop the cache of", &self.path, dropped.map_err(io::Error::from))
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        let synced = if self.cut { self.file.sync_all() } else { self.file.sync_data() };
        with_context("sync", &self.path, synced)?;
        self.cut = false;
        Ok(())
    }

    fn truncate(&mut self, len: u64) -> Result<(), DiskError> {
        self.cut = true;
        with_context("truncate", &self.path, self.file.set_len(len))
    }

    fn len(&self) -> Result<u64, DiskError> {
        Ok(with_context("look at", &self.path, self.file.metadata())?.len())
    }

    fn has_other_names(&self) -> bool {
        !self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 1)
    }

    fn persist(self: Box<Self>, target: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let error = io::Error::new(io::ErrorKind::InvalidInput, "the file has a name already");
        Err(DiskError::of("rename", target, &error))
    }
}

impl DiskFile for TempFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        write_all_at(self.0.as_file(), self.0.path(), offset, bytes)
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        // Sync the metadata too, which includes the new file's length and blocks.
        with_context("sync", self.0.path(), self.0.as_file().sync_all())
    }

    fn truncate(&mut self, len: u64) -> Result<(), DiskError> {
        with_context("truncate", self.0.path(), self.0.as_file().set_len(len))
    }

    fn len(&self) -> Result<u64, DiskError> {
        Ok(with_context("look at", self.0.path(), self.0.as_file().metadata())?.len())
    }

    fn persist(self: Box<Self>, target: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = self.0.persist(target).map_err(|failed| failed.error);
        let file = with_context("rename a temporary file to", target, file)?;
        Ok(Box::new(NamedFile::new(file, target)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_is_retried_while_descriptors_are_exhausted() {
        let tries = std::cell::Cell::new(0);
        let open = || match tries.replace(tries.get() + 1) {
            0..3 => Err(io::Error::from_raw_os_error(24)),
            _ => Ok(()),
        };
        assert!(opening("open", Path::new("file"), open).is_ok());
    }
}
