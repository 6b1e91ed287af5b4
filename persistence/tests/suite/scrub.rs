//! Tests that the scrub detects corruption in unread files without false positives.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_persistence::{
    Damage, DataDir, DirLock, Disk, DiskError, DiskFile, FilesActor, Journal, JournalOptions, Kind,
    Numbered, Scrub, SimDisk, write_atomic,
};
use quorate_protocol::planted_bugs::{Bug, plant};
use quorate_runtime::Sender;

use crate::{OPTIONS, harness::Harness, segments};

const STEP: u64 = 100_000;

/// A data directory with a journal of several segments and a checkpoint of several steps.
fn filled() -> (SimDisk, PathBuf) {
    let disk = SimDisk::new(1);
    let dir = DataDir::journal_in(Path::new("/data"), 3);
    let (mut journal, _) = Journal::open(Arc::new(disk.clone()), &dir, OPTIONS).unwrap();
    for slot in 1..=12_u64 {
        journal.append(&[slot as u8; 500], slot).unwrap();
        journal.commit(b"hard").unwrap();
    }
    let checkpoints = Path::new("/data/groups/g3/checkpoint");
    disk.create_dir_all(checkpoints).unwrap();
    let checkpoint = Numbered::Checkpoint(7).path(checkpoints);
    write_atomic(&disk, &checkpoint, &[5; 900_000]).unwrap();
    (disk, checkpoint)
}

/// Returns the damage reported by two scrub rounds.
fn scrubbed(disk: &SimDisk) -> Vec<Damage> {
    scrubbed_on(disk, Arc::new(disk.clone()))
}

/// Like `scrubbed`, but reads through a disk wrapper.
fn scrubbed_through(between: Between) -> Vec<Damage> {
    scrubbed_on(&between.disk.clone(), Arc::new(between))
}

fn scrubbed_on(disk: &SimDisk, read: Arc<dyn Disk>) -> Vec<Damage> {
    let found: Arc<Mutex<Vec<Damage>>> = Arc::default();
    let told = found.clone();
    let make = move |_: Arc<dyn Disk>| {
        let (told, disk) = (told.clone(), read.clone());
        let report = Sender::from_fn(move |_, damage| told.lock().unwrap().push(damage));
        let scrub = Scrub::new(Path::new("/data"), Duration::from_secs(1), report);
        FilesActor::new(disk, STEP, Duration::ZERO).scrubbing(scrub)
    };
    Harness::with(disk, make, async |harness| {
        for _ in 0..4 {
            harness.sleep().await;
        }
        assert!(harness.fatals.lock().unwrap().is_empty());
    });
    let found = found.lock().unwrap();
    found.clone()
}

#[test]
fn scrub_reports_a_flipped_bit_by_file_and_offset_and_changes_nothing() {
    let (disk, checkpoint) = filled();
    let closed = segments(&disk);
    assert!(closed.len() >= 3, "several segments");
    assert_eq!(scrubbed(&disk.fork()), [], "nothing is wrong");
    for (file, offset) in [(&closed[0], 5), (&closed[1], 700), (&checkpoint, 600_000)] {
        let copy = disk.fork();
        copy.flip_bit(file, offset, 3).unwrap();
        let before: Vec<_> = copy.files().iter().map(|file| copy.peek(file)).collect();
        let told = scrubbed(&copy);
        assert!(told.len() >= 2, "in each round: {told:?}");
        for damage in told {
            assert_eq!(&damage.path, file);
            assert!(damage.offset <= offset as u64 && offset as u64 <= damage.offset + 300_000);
            assert!(damage.to_string().contains("is damaged at offset"), "{damage}");
        }
        assert_eq!(copy.files().iter().map(|file| copy.peek(file)).collect::<Vec<_>>(), before);
    }
    // The scrub skips the active last segment, which `open` checks.
    let copy = disk.fork();
    copy.flip_bit(closed.last().unwrap(), 50, 3).unwrap();
    assert_eq!(scrubbed(&copy), []);
}

#[test]
fn scrub_ignores_a_removed_file_and_reports_an_unreadable_one() {
    let (disk, checkpoint) = filled();
    let copy = disk.fork();
    copy.remove(&checkpoint).unwrap();
    assert_eq!(scrubbed(&copy), []);
    let copy = disk.fork();
    copy.plant(&checkpoint, b"QRAF");
    assert!(!scrubbed(&copy).is_empty());
}

type Reads = fn(&SimDisk, &Path) -> Result<Vec<u8>, DiskError>;

/// A disk wrapper that intercepts the scrub's reads.
struct Between {
    disk: SimDisk,
    read: Reads,
}

impl Disk for Between {
    fn read(&self, path: &Path) -> Result<Vec<u8>, DiskError> {
        (self.read)(&self.disk, path)
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn kind(&self, path: &Path) -> Result<Option<Kind>, DiskError> {
        self.disk.kind(path)
    }

    fn read_at(&self, path: &Path, offset: u64, bytes_max: usize) -> Result<Vec<u8>, DiskError> {
        self.disk.read_at(path, offset, bytes_max)
    }

    fn create_temp(&self, dir: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.create_temp(dir)
    }

    fn open_existing(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.open_existing(path)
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
        self.disk.available_bytes(dir)
    }

    fn lock(&self, dir: &Path) -> Result<DirLock, DiskError> {
        self.disk.lock(dir)
    }
}

#[test]
fn scrub_ignores_a_segment_truncated_during_its_removal() {
    let (disk, _) = filled();
    // Simulate a file that is opened, then unlinked and half truncated before the read.
    let read = |disk: &SimDisk, path: &Path| {
        let mut content = disk.read(path)?;
        content.truncate(content.len() / 2);
        disk.remove(path)?;
        Ok(content)
    };
    finds_only_with(Bug::RemovalTakenForDamage, &disk, read);
}

/// Asserts that the scrub reports damage only when `bug` is planted.
fn finds_only_with(bug: Bug, disk: &SimDisk, read: Reads) {
    assert_eq!(scrubbed_through(Between { disk: disk.fork(), read }), []);
    if cfg!(debug_assertions) {
        plant(Some(bug));
        let found = scrubbed_through(Between { disk: disk.fork(), read });
        plant(None);
        assert!(!found.is_empty(), "{bug:?} is not found");
    }
}

#[test]
fn scrub_does_not_mistake_descriptor_exhaustion_for_corruption() {
    let (disk, _) = filled();
    let read = |_: &SimDisk, path: &Path| {
        Err(DiskError::of("open", path, &std::io::Error::from_raw_os_error(24)))
    };
    finds_only_with(Bug::ExhaustionTakenForDamage, &disk, read);
}

#[test]
fn scrub_covers_the_shared_journal() {
    let disk = SimDisk::new(1);
    let dir = DataDir::shared_journal_in(Path::new("/data"));
    let (mut journal, _) = Journal::open(Arc::new(disk.clone()), &dir, OPTIONS).unwrap();
    for block in 1..=6 {
        journal.append(&[7; 500], block).unwrap();
        journal.commit(b"").unwrap();
    }
    let closed = &segments(&disk)[0];
    disk.flip_bit(closed, 700, 3).unwrap();
    assert_eq!(scrubbed(&disk).first().map(|damage| &damage.path), Some(closed));
}

#[test]
fn scrub_reads_larger_segments_proportionally_less_often() {
    let operations = |segment_bytes| {
        let disk = SimDisk::new(1);
        let dir = DataDir::journal_in(Path::new("/data"), 1);
        let options = JournalOptions { segment_bytes, zero_fill: true, ..OPTIONS };
        let (mut journal, _) = Journal::open(Arc::new(disk.clone()), &dir, options).unwrap();
        for slot in 1..=2 {
            journal.append(b"record", slot).unwrap();
            journal.commit(b"").unwrap();
            journal.roll();
        }
        let before = disk.counters().operations;
        assert_eq!(scrubbed(&disk), []);
        disk.counters().operations - before
    };
    let (small, large) = (operations(STEP), operations(4 * STEP));
    assert!(3 * large < small && small < 5 * large, "{small} and {large} operations");
}
