//! Tests the files actor: stepwise long requests, interleaved short ones, and crashes at any point.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_persistence::{
    Consumer, ContentError, Disk, FileEvent, FilesMessage, SimDisk, read_atomic, remove_leftovers,
    write_atomic,
};
use quorate_protocol::Name;
use quorate_runtime::CrashMode;

use crate::harness::{Harness, STEP};

fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.set_sync_delay(Duration::from_millis(1)..=Duration::from_millis(2));
    disk
}

fn big() -> PathBuf {
    "/files/big".into()
}

fn content(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

#[test]
fn short_requests_do_not_wait_for_a_long_one() {
    let disk = disk(1);
    Harness::run(&disk, async |harness| {
        harness.save(&big(), 1, &content(50 * STEP as usize));
        harness.save(Path::new("/files/small"), 2, b"small");
        harness.moment().await;
        harness.ask(&big(), 1);
        harness.moment().await;
        let answers = harness.answered();
        assert!(matches!(answers[..], [FileEvent::Saved { id: 2, .. }, _]), "{answers:?}");
        assert_eq!(answers[1], FileEvent::Asked { id: 1, under_way: true });
        harness.sleep().await;
        assert!(matches!(harness.answered()[..], [FileEvent::Saved { id: 1, .. }]));
        assert_eq!(read_atomic(&disk, &big()).unwrap().unwrap(), content(50 * STEP as usize));
        // Each step was synced separately.
        assert!(disk.counters().syncs >= 50);
    });
}

#[test]
fn request_lost_in_an_actor_crash_is_reported_as_not_in_progress() {
    let disk = disk(2);
    Harness::run(&disk, async |harness| {
        harness.save(&big(), 1, &content(50 * STEP as usize));
        harness.moment().await;
        harness.ctx.crash(harness.files.name(), CrashMode::Now).unwrap();
        harness.ask(&big(), 1);
        harness.sleep().await;
        assert_eq!(harness.answered(), [FileEvent::Asked { id: 1, under_way: false }]);
        assert_eq!(read_atomic(&disk, &big()).unwrap(), None);
        assert!(disk.files().is_empty(), "{:?}", disk.files());
    });
}

/// A reader that sums its input and publishes the result.
struct Sum(u64, Arc<Mutex<Option<u64>>>);

impl Consumer for Sum {
    fn consume(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        if bytes.contains(&255) {
            return Err("255 is no number".into());
        }
        self.0 += bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        Ok(())
    }

    fn end(self: Box<Self>, _: Name) -> Result<(), ContentError> {
        *self.1.lock().unwrap() = Some(self.0);
        Ok(())
    }
}

#[test]
fn file_read_delivers_the_content_or_reports_not_found_or_refused() {
    let disk = disk(3);
    disk.create_dir_all(Path::new("/files")).unwrap();
    write_atomic(&disk, &big(), &content(600_000)).unwrap();
    Harness::run(&disk, async |harness| {
        let sum = Arc::new(Mutex::new(None));
        let read = |path: &Path, id| {
            let (path, reader, reply) =
                (path.into(), Box::new(Sum(0, sum.clone())), harness.reply());
            harness.send(FilesMessage::Read { path, id, reader, reply });
        };
        read(&big(), 1);
        harness.sleep().await;
        assert_eq!(harness.answered(), [FileEvent::Read { id: 1, found: true }]);
        let expected = content(600_000).iter().map(|byte| u64::from(*byte)).sum();
        assert_eq!(*sum.lock().unwrap(), Some(expected));
        read(Path::new("/files/none"), 2);
        harness.sleep().await;
        assert_eq!(harness.answered(), [FileEvent::Read { id: 2, found: false }]);
        write_atomic(&disk, &big(), &[255]).unwrap();
        read(&big(), 3);
        harness.sleep().await;
        assert_eq!(
            harness.answered(),
            [FileEvent::Refused { id: 3, why: "255 is no number".into() }]
        );
        // A file removed during a read is reported as not found.
        write_atomic(&disk, &big(), &content(600_000)).unwrap();
        read(&big(), 4);
        harness.send(FilesMessage::Remove { paths: vec![big()] });
        harness.sleep().await;
        assert_eq!(harness.answered(), [FileEvent::Read { id: 4, found: false }]);
        assert!(harness.fatals.lock().unwrap().is_empty());
    });
}

/// The bytes of an atomic file.
fn raw(content: &[u8]) -> Vec<u8> {
    let disk = SimDisk::new(9);
    disk.create_dir_all(Path::new("/files")).unwrap();
    write_atomic(&disk, &big(), content).unwrap();
    disk.peek(&big()).unwrap()
}

const INCOMING: &str = "/files/incoming-7";
const DONE: &str = "/files/checkpoint-7";

/// Resumes and completes the file's transfer. Returns whether the file was adopted.
async fn carry(harness: &Harness, file: &[u8]) -> bool {
    let (incoming, done) = (Path::new(INCOMING), Path::new(DONE));
    let (path, reply) = (incoming.to_path_buf(), harness.reply());
    harness.send(FilesMessage::Resume { path, id: 1, reply });
    harness.sleep().await;
    let [FileEvent::Resumed { id: 1, end }] = harness.answered()[..] else { return false };
    let mut end = end as usize;
    while end < file.len() {
        let to = file.len().min(end + 100_000);
        harness.part(incoming, end as u64, &file[end..to]);
        harness.moment().await;
        let [FileEvent::Written { end: written, .. }] = harness.answered()[..] else {
            return false;
        };
        assert_eq!(written, to as u64);
        end = to;
    }
    harness.adopt(incoming, done, 2);
    harness.sleep().await;
    match harness.answered()[..] {
        [FileEvent::Adopted { id: 2, right }] => {
            assert!(right, "what is there is right");
            true
        }
        _ => false,
    }
}

#[test]
fn file_transfer_can_resume_after_a_crash_at_any_operation() {
    let file = raw(&content(400_000));
    let mut points = 0;
    for operations in 0.. {
        let first = disk(4);
        first.crash_after(operations);
        let adopted = Harness::run(&first, async |harness| carry(&harness, &file).await);
        if adopted {
            break;
        }
        points += 1;
        for seed in 0..4 {
            let disk = first.fork();
            disk.reseed(seed);
            match seed {
                0 => disk.kill(),
                _ => {
                    disk.crash();
                    disk.restart();
                }
            }
            remove_leftovers(&disk, Path::new("/files")).unwrap();
            // A file with a checkpoint's name is complete, regardless of the crash point.
            if disk.peek(Path::new(DONE)).is_some() {
                assert_eq!(read_atomic(&disk, Path::new(DONE)).unwrap().unwrap(), content(400_000));
            } else {
                assert!(Harness::run(&disk, async |harness| carry(&harness, &file).await));
            }
            disk.crash();
            disk.restart();
            assert_eq!(read_atomic(&disk, Path::new(DONE)).unwrap().unwrap(), content(400_000));
            assert_eq!(disk.peek(Path::new(INCOMING)), None);
        }
    }
    assert!(points > 30, "{points} crash points are too few to mean anything");
}

#[test]
fn file_with_chunks_from_two_sources_is_rejected() {
    let (one, other) = (raw(&content(400_000)), raw(&vec![5; 400_000]));
    let chunk = 12 + 8 + 256 * 1024;
    let mixture = [&one[..chunk], &other[chunk..]].concat();
    let disk = disk(5);
    Harness::run(&disk, async |harness| {
        harness.part(Path::new(INCOMING), 0, &mixture);
        harness.adopt(Path::new(INCOMING), Path::new(DONE), 2);
        harness.sleep().await;
        let answers = harness.answered();
        assert_eq!(answers[1], FileEvent::Adopted { id: 2, right: false });
        assert!(disk.files().is_empty(), "{:?}", disk.files());
    });
}

#[test]
fn crash_during_a_save_keeps_the_old_file_or_the_new_one() {
    let mut points = 0;
    for operations in 0.. {
        let first = disk(6);
        first.create_dir_all(Path::new("/files")).unwrap();
        write_atomic(&first, &big(), b"old").unwrap();
        first.crash_after(operations);
        let saved = Harness::run(&first, async |harness| {
            harness.save(&big(), 1, &content(20 * STEP as usize));
            harness.sleep().await;
            !harness.answered().is_empty()
        });
        for seed in 0..4 {
            let disk = first.fork();
            disk.reseed(seed);
            disk.crash();
            disk.restart();
            remove_leftovers(&disk, Path::new("/files")).unwrap();
            let found = read_atomic(&disk, &big()).unwrap().unwrap();
            assert!(found == content(20 * STEP as usize) || (!saved && found == b"old"));
            assert_eq!(disk.files(), [big()]);
        }
        if saved {
            break;
        }
        points += 1;
    }
    assert!(points > 20, "{points} crash points are too few to mean anything");
}
