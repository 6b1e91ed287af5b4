//! A journal reuses the files of its trimmed segments, and never reads what they held before.

use std::{fs, ops::RangeInclusive, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_persistence::{
    Disk, Journal, JournalError, JournalMessage, JournalOptions, RealDisk, SimDisk,
};
use quorate_protocol::GroupId;

use crate::{
    REUSED, dir,
    journal_harness::{Journals, data_dir},
    open_with, segments,
};

fn record(slot: u64) -> Vec<u8> {
    vec![slot as u8; 900]
}

/// Commits one record for each slot, and keeps the last 30 or so, as the owner of a log does.
fn churn(journal: &mut Journal, slots: RangeInclusive<u64>) {
    for slot in slots {
        journal.append(&record(slot), slot).unwrap();
        journal.commit(b"").unwrap();
        journal.prepare(1024).unwrap();
        if slot % 15 == 0 {
            journal.trim(slot - 15).unwrap();
        }
    }
}

/// A disk whose last segment has one block, followed by those of an earlier segment.
fn with_reused_segment() -> SimDisk {
    let disk = SimDisk::new(1);
    churn(&mut open_with(&disk, REUSED).unwrap().0, 1..=64);
    let last = disk.peek(&segments(&disk).pop().unwrap()).unwrap();
    assert!(last[4096 + 44] == 64 && (1..64).contains(&last[8192 + 44]));
    disk
}

fn kept_files(disk: &SimDisk) -> usize {
    disk.files().iter().filter(|file| file.to_string_lossy().contains("kept")).count()
}

#[test]
fn small_commits_are_written_once_and_the_files_do_not_grow() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open_with(&disk, REUSED).unwrap();
    churn(&mut journal, 1..=120);
    let before = disk.counters();
    churn(&mut journal, 121..=720);
    let after = disk.counters();
    // A block takes one physical sector, and every three blocks have a segment's header.
    assert_eq!(after.bytes_written - before.bytes_written, (600 + 200) * 4096);
    assert_eq!(after.bytes_stored, before.bytes_stored);
    assert_eq!(after.bytes_stored, journal.stats().bytes_on_disk);
}

const MEDIUM: JournalOptions = JournalOptions { segment_bytes: 64 * 1024, ..REUSED };

/// Later records are shorter, so that they reach beyond the end of a reused file.
fn medium_record(slot: u64) -> Vec<u8> {
    vec![slot as u8; if slot < 30 { 16_000 } else { 12_000 }]
}

/// Commits such records until the disk fails, and keeps the last ten or so. Returns the last durable slot.
fn churn_medium(disk: &SimDisk, operations: u64) -> u64 {
    let (mut journal, _) = open_with(disk, MEDIUM).unwrap();
    journal.align();
    disk.crash_after(operations);
    let commit = |slot: &u64| {
        journal.trim(slot.saturating_sub(10)).is_ok()
            && journal.append(&medium_record(*slot), *slot).is_ok()
            && journal.commit(b"").is_ok()
    };
    (1..=60).take_while(commit).count() as u64
}

#[test]
fn medium_commits_get_sectors_and_reused_files_but_no_zeros() {
    let disk = SimDisk::new(1);
    assert_eq!(churn_medium(&disk, 10_000), 60);
    let records: u64 = (1..=60).map(|slot| medium_record(slot).len() as u64).sum();
    // Only the first segment is filled, since no block is known yet.
    assert!(disk.counters().bytes_written < MEDIUM.segment_bytes + records * 112 / 100);
    assert!(segments(&disk).iter().all(|file| disk.peek(file).unwrap()[4] == 3));
    assert!(kept_files(&disk) > 0);
}

#[test]
fn power_failure_while_sectors_extend_a_file_loses_no_commit() {
    for seed in 0..600 {
        let disk = SimDisk::new(seed);
        let durable = churn_medium(&disk, seed / 3);
        disk.crash();
        disk.restart();
        let found = open_with(&disk, MEDIUM).unwrap().1;
        let ends_at = |last| {
            let newest = (durable.saturating_sub(8).max(1)..=last).map(medium_record);
            found.ends_with(&Vec::from_iter(newest.map(Bytes::from)))
        };
        assert!(ends_at(durable) || ends_at(durable + 1), "seed {seed}");
    }
}

#[test]
fn reused_files_yield_only_their_new_records_on_the_real_file_system() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk));
    let (mut journal, _) = Journal::open(disk.clone(), dir.path(), REUSED).unwrap();
    journal.align();
    churn(&mut journal, 1..=64);
    assert!(journal.kept_bytes() > 0);
    drop(journal);
    let (_, records) = Journal::open(disk.clone(), dir.path(), REUSED).unwrap();
    assert_eq!(records, Vec::from_iter((46..=64).map(record)));
    assert!(disk.list(dir.path()).unwrap().iter().all(|name| name.ends_with(".seg")));
}

#[test]
fn block_that_lacks_any_sector_is_torn_although_old_blocks_lie_there() {
    let disk = with_reused_segment();
    let file = segments(&disk).pop().unwrap();
    let whole = disk.peek(&file).unwrap();
    for sector in [4096, 4096 + 512, 8192 - 512] {
        let (copy, mut torn) = (disk.fork(), whole.clone());
        torn.copy_within(8192..8192 + 512, sector);
        copy.plant(&file, &torn);
        assert_eq!(open_with(&copy, REUSED).unwrap().1, Vec::from_iter((46..=63).map(record)));
    }
}

/// Cuts the power at each operation of some commits that reuse files. Returns whether every recovery has them all.
fn survives_power_failures() -> bool {
    (0..30).all(|operations| {
        let (stopped, mut durable) = (SimDisk::new(1), 60);
        let (mut journal, _) = open_with(&stopped, REUSED).unwrap();
        churn(&mut journal, 1..=durable);
        stopped.crash_after(operations);
        while journal
            .append(&record(durable + 1), durable + 1)
            .and_then(|()| journal.commit(b""))
            .is_ok()
        {
            durable += 1;
        }
        (0..12).all(|seed| {
            let disk = stopped.fork();
            disk.reseed(seed);
            disk.crash();
            disk.restart();
            let is_through =
                |found: &[Bytes], last| found == Vec::from_iter((46..=last).map(record));
            open_with(&disk, REUSED).is_ok_and(|(_, found)| {
                is_through(&found, durable) || is_through(&found, durable + 1)
            })
        })
    })
}

#[test]
fn power_failure_while_a_file_is_reused_loses_no_commit() {
    assert!(survives_power_failures());
}

#[cfg(debug_assertions)]
#[test]
fn power_failures_find_the_planted_bugs_of_reuse() {
    use quorate_protocol::planted_bugs::{Bug, plant};
    for bug in [Bug::ReusedBeforeSync, Bug::OldSectorRead] {
        plant(Some(bug));
        assert!(!survives_power_failures(), "{bug}");
    }
    plant(None);
}

#[test]
fn changed_byte_is_damage_within_the_last_block_and_harmless_after_it() {
    let disk = with_reused_segment();
    let file = segments(&disk).pop().unwrap();
    for offset in (0..REUSED.segment_bytes as usize).step_by(7) {
        let copy = disk.fork();
        copy.flip_bit(&file, offset, offset as u8 % 8).unwrap();
        match open_with(&copy, REUSED) {
            // The sector after the block might have been the next one.
            Err(JournalError::Corrupt { offset: named, .. }) if offset < 8192 + 512 => {
                assert_eq!(named as usize, offset / 4096 * 4096);
            }
            opened => {
                let is_unused = (512..4096).contains(&offset) || offset >= 8192 + 512;
                assert!(is_unused, "the change at {offset} is not found");
                assert_eq!(opened.unwrap().1, Vec::from_iter((46..=64).map(record)));
            }
        }
    }
}

#[test]
fn file_of_the_first_format_is_not_kept_for_reuse() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = Journal::open(Arc::new(disk.clone()), dir(), REUSED).unwrap();
    churn(&mut journal, 1..=14);
    journal.align();
    churn(&mut journal, 16..=29);
    assert!(journal.trim(14).unwrap() > 0);
    assert_eq!(kept_files(&disk), 0);
    journal.trim(28).unwrap();
    assert!(kept_files(&disk) > 0, "files with sealed sectors are kept");
}

#[test]
fn journal_writes_the_first_format_until_it_may_align() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = Journal::open(Arc::new(disk.clone()), dir(), REUSED).unwrap();
    let formats = || Vec::from_iter(segments(&disk).iter().map(|it| disk.peek(it).unwrap()[4]));
    churn(&mut journal, 1..=60);
    assert!(formats().iter().all(|format| *format == 1) && kept_files(&disk) == 0);
    journal.align();
    churn(&mut journal, 61..=70);
    assert!(formats().starts_with(&[1]) && formats().ends_with(&[3]));
    assert!(
        open_with(&disk, REUSED)
            .unwrap()
            .1
            .ends_with(&Vec::from_iter((46..=70).map(record).map(Into::into)))
    );
}

/// Cuts the power at each operation of some commits and of the next start. Returns whether every recovery has all durable ones.
fn survives_torn_sectors(options: JournalOptions) -> bool {
    (0..400).all(|seed| {
        let (disk, mut durable) = (SimDisk::new(seed), 0);
        disk.set_large_sectors();
        (0..3).all(|life| {
            disk.crash_after(seed / (1 + 7 * life) % 40);
            let opened = open_with(&disk, options);
            let is_whole = match opened {
                Ok((mut journal, found)) => {
                    let is_whole = found.len() as u64 >= durable
                        && found == Vec::from_iter((1..=found.len() as u64).map(record));
                    durable = found.len() as u64;
                    while journal
                        .append(&record(durable + 1), 1)
                        .and_then(|()| journal.commit(b""))
                        .is_ok()
                    {
                        durable += 1;
                    }
                    is_whole
                }
                Err(error) => !matches!(error, JournalError::Corrupt { .. }),
            };
            disk.crash();
            disk.restart();
            is_whole
        })
    })
}

#[test]
fn power_cut_that_tears_physical_sectors_loses_no_commit() {
    assert!(survives_torn_sectors(REUSED));
    assert!(survives_torn_sectors(JournalOptions { zero_fill: false, ..REUSED }));
    assert!(!survives_torn_sectors(JournalOptions { may_align: false, ..REUSED }));
}

#[test]
fn padding_of_tiny_commits_does_not_pile_up() {
    let disk = SimDisk::new(1);
    let _dir = data_dir(&disk);
    let options = JournalOptions { segment_bytes: 64 * 1024, ..REUSED };
    Journals::run_with(&disk, options, async |journals| {
        journals.send(JournalMessage::Share);
        journals.open(1);
        for number in 1..=2000 {
            journals.append_bytes(1, number, 80);
            journals.settle().await;
        }
    });
    assert!(disk.counters().bytes_stored < 2 * 2000 * 128 + 10 * options.segment_bytes);
    let replies = Journals::run_with(&disk, options, async |journals| journals.open(1));
    assert_eq!(replies.recovered[&1], Vec::from_iter(1..=2000));
}

#[test]
fn directory_of_the_last_release_is_aligned_only_after_its_level_has_risen() {
    let disk = SimDisk::new(1);
    let _dir = data_dir(&disk);
    let last_format = |options, is_told: bool| {
        Journals::run_with(&disk, options, async |journals| {
            journals.open(1);
            if is_told {
                journals.align();
            }
            journals.append_bytes(1, 1, 80);
        });
        disk.peek(&segments(&disk).pop().unwrap()).unwrap()[4]
    };
    assert_eq!(last_format(JournalOptions { may_align: false, ..REUSED }, true), 1);
    assert_eq!([false, true, false].map(|is_told| last_format(REUSED, is_told)), [1, 3, 3]);
}

#[test]
fn file_that_somebody_has_linked_or_removed_is_not_reused() {
    let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut journal, _) = Journal::open(Arc::new(RealDisk), dir.path(), REUSED).unwrap();
    journal.align();
    churn(&mut journal, 1..=60);
    for name in RealDisk.list(dir.path()).unwrap() {
        let (file, link) = (dir.path().join(&name), copy.path().join(&name));
        if name.ends_with(".seg") {
            fs::hard_link(file, link).unwrap();
        } else if name.contains("kept") {
            fs::remove_file(file).unwrap();
        }
    }
    churn(&mut journal, 61..=120);
    let (_, records) = Journal::open(Arc::new(RealDisk), copy.path(), REUSED).unwrap();
    assert_eq!(records, Vec::from_iter((46..=60).map(record)));
}

/// Lets group 1 fill ten segments, and trim them.
async fn fill_and_trim(journals: &Journals) {
    journals.open(1);
    for number in 1..=30 {
        journals.append_bytes(1, number, 900);
        journals.settle().await;
    }
    journals.send(JournalMessage::Trim { group: GroupId(1), below: 30 });
    journals.settle().await;
}

fn with_kept_files(test: impl AsyncFnOnce(&Journals, &SimDisk)) {
    let disk = SimDisk::new(1);
    let _dir = data_dir(&disk);
    let replies = Journals::run_with(&disk, REUSED, async |journals| {
        fill_and_trim(journals).await;
        assert_eq!(kept_files(&disk), 9);
        test(journals, &disk).await;
        assert_eq!(kept_files(&disk), 0);
    });
    assert_eq!(replies.fatals, [""; 0]);
}

#[test]
fn quiet_journal_frees_its_kept_files() {
    with_kept_files(async |_, _| tokio::time::sleep(Duration::from_secs(3)).await);
}

#[test]
fn discarded_journal_frees_its_kept_files() {
    with_kept_files(async |journals, disk| {
        journals.discard(1);
        journals.settle().await;
        assert_eq!(disk.list(Path::new("/data/groups/g1/journal")).unwrap(), [""; 0]);
    });
}

#[test]
fn busy_journal_frees_its_kept_files_when_space_is_low() {
    with_kept_files(async |journals, disk| {
        disk.set_bytes_max(Some(disk.counters().bytes_stored + 12 * REUSED.segment_bytes));
        for number in 31..=36 {
            journals.append_bytes(1, number, 900);
            journals.settle().await;
        }
    });
}
