//! A disk wrapper that simulates a full disk, to test how a node reacts.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::disk::{DirLock, Disk, DiskError, DiskFile, Kind};

/// A switch that makes a disk appear full. Clones share its state.
#[derive(Clone, Debug, Default)]
pub struct FullDiskSwitch(Arc<AtomicBool>);

impl FullDiskSwitch {
    /// Sets the switch. While it is on, files cannot be created or extended.
    pub fn set(&self, full: bool) {
        self.0.store(full, Relaxed);
    }

    /// Returns whether the disk appears full.
    pub fn is_full(&self) -> bool {
        self.0.load(Relaxed)
    }

    fn check(&self, path: &Path) -> Result<(), DiskError> {
        match self.is_full() {
            true => Err(DiskError::Full { path: path.to_path_buf() }),
            false => Ok(()),
        }
    }
}

/// A disk controlled by a `FullDiskSwitch`. Like a real full disk, it still allows reads, renames,
/// removals and overwrites.
pub struct SwitchableDisk {
    disk: Arc<dyn Disk>,
    full_disk: FullDiskSwitch,
}

impl SwitchableDisk {
    /// Wraps `disk`, which appears full while the switch is on.
    pub fn new(disk: Arc<dyn Disk>, full_disk: FullDiskSwitch) -> Self {
        SwitchableDisk { disk, full_disk }
    }

    fn file(&self, path: &Path, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(SwitchableFile { path: path.into(), file, full_disk: self.full_disk.clone() })
    }
}

impl Disk for SwitchableDisk {
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        if !self.disk.exists(dir)? {
            self.full_disk.check(dir)?;
        }
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn kind(&self, path: &Path) -> Result<Option<Kind>, DiskError> {
        self.disk.kind(path)
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, DiskError> {
        self.disk.read(path)
    }

    fn read_at(&self, path: &Path, offset: u64, bytes_max: usize) -> Result<Vec<u8>, DiskError> {
        self.disk.read_at(path, offset, bytes_max)
    }

    fn create_temp(&self, dir: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.full_disk.check(dir)?;
        Ok(self.file(dir, self.disk.create_temp(dir)?))
    }

    fn open_existing(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(self.file(path, self.disk.open_existing(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.disk.sync_dir(dir)
    }

    fn available_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        match self.full_disk.is_full() {
            true => Ok(0),
            false => self.disk.available_bytes(dir),
        }
    }

    fn read_ahead(&self, path: &Path, bytes: u64) {
        self.disk.read_ahead(path, bytes);
    }

    fn read_ahead_at(&self, path: &Path, range: std::ops::Range<u64>) {
        self.disk.read_ahead_at(path, range);
    }

    fn lock(&self, dir: &Path) -> Result<DirLock, DiskError> {
        self.disk.lock(dir)
    }

    fn sync_delay(&self) -> Duration {
        self.disk.sync_delay()
    }
}

struct SwitchableFile {
    path: Box<Path>,
    file: Box<dyn DiskFile>,
    full_disk: FullDiskSwitch,
}

impl SwitchableFile {
    /// Fails if the disk is full and the file would grow to `len`.
    fn check_room(&self, len: u64) -> Result<(), DiskError> {
        if self.full_disk.is_full() && len > self.file.len()? {
            self.full_disk.check(&self.path)?;
        }
        Ok(())
    }
}

impl DiskFile for SwitchableFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.check_room(offset + bytes.len() as u64)?;
        self.file.write_at(offset, bytes)
    }

    fn write_sectors(&mut self, offset: u64, sectors: &[u8]) -> Result<(), DiskError> {
        self.check_room(offset + sectors.len() as u64)?;
        self.file.write_sectors(offset, sectors)
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        self.file.sync_data()
    }

    fn drop_cache(&mut self) -> Result<(), DiskError> {
        self.file.drop_cache()
    }

    fn truncate(&mut self, len: u64) -> Result<(), DiskError> {
        self.check_room(len)?;
        self.file.truncate(len)
    }

    fn len(&self) -> Result<u64, DiskError> {
        self.file.len()
    }

    fn has_other_names(&self) -> bool {
        self.file.has_other_names()
    }

    fn persist(self: Box<Self>, target: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let SwitchableFile { file, full_disk, .. } = *self;
        Ok(Box::new(SwitchableFile { path: target.into(), file: file.persist(target)?, full_disk }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisk;

    #[test]
    fn simulated_full_disk_allows_reads_removals_and_overwrites() {
        let full_disk = FullDiskSwitch::default();
        let disk = SwitchableDisk::new(Arc::new(SimDisk::new(1)), full_disk.clone());
        let (dir, path) = (Path::new("d"), Path::new("d/f"));
        disk.create_dir_all(dir).unwrap();
        let mut file = disk.create_temp(dir).unwrap();
        file.write_at(0, b"four").unwrap();
        file.sync_data().unwrap();
        let mut file = file.persist(path).unwrap();
        full_disk.set(true);
        assert_eq!(disk.available_bytes(dir), Ok(0));
        assert!(disk.create_temp(dir).is_err_and(|error| error.is_full()));
        assert!(file.write_at(3, b"xx").is_err_and(|error| error.is_full()));
        assert!(file.truncate(5).is_err_and(|error| error.is_full()));
        file.write_at(0, b"FOUR").unwrap();
        assert_eq!(disk.read(path).unwrap(), b"FOUR");
        full_disk.set(false);
        file.write_at(4, b"more").unwrap();
        assert_eq!(disk.read(path).unwrap(), b"FOURmore");
        full_disk.set(true);
        disk.remove(path).unwrap();
    }
}
