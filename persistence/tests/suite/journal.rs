//! Tests of journal writes, segment rolls, trims and failures.

use std::io::ErrorKind;

use quorate_persistence::{Journal, JournalError, JournalOptions, SimDisk};

use crate::{OPTIONS, REUSED, ZERO_FILLED, open, open_with, segments};

fn commit(journal: &mut Journal, record: &[u8], mark: u64) -> Result<u64, JournalError> {
    journal.append(record, mark)?;
    Ok(journal.commit(b"hard")?.bytes)
}

#[test]
fn one_commit_is_one_write_and_one_sync() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    commit(&mut journal, b"first", 1).unwrap();
    let before = disk.counters();
    for slot in 2..10 {
        journal.append(b"record", slot).unwrap();
    }
    assert_eq!(disk.counters(), before, "nothing is written before the commit");
    let bytes = journal.commit(b"hard").unwrap().bytes;
    let after = disk.counters();
    assert_eq!(after.operations, before.operations + 2);
    assert_eq!((after.writes, after.syncs), (before.writes + 1, before.syncs + 1));
    assert_eq!(after.bytes_written, before.bytes_written + bytes);
    assert_eq!(bytes, 32 + 160, "eight records of six bytes, framed");
}

#[test]
fn records_come_back_in_order_with_the_preamble_first_in_each_segment() {
    for options in [OPTIONS, ZERO_FILLED, REUSED] {
        let disk = SimDisk::new(1);
        let (mut journal, records) = open_with(&disk, options).unwrap();
        assert!(records.is_empty());
        for slot in 0..40_u64 {
            journal.append(&[slot as u8; 100], slot).unwrap();
            journal.commit(&[200 + (slot % 50) as u8]).unwrap();
        }
        assert_eq!(journal.stats().segments, segments(&disk).len());
        assert_eq!(journal.stats().bytes_on_disk, disk.counters().bytes_stored);
        let (journal, records) = open_with(&disk, options).unwrap();
        assert_eq!(journal.stats().bytes_on_disk, disk.counters().bytes_stored);
        let preambles = records.iter().filter(|record| record.len() == 1).count();
        assert_eq!(preambles, segments(&disk).len());
        assert_eq!(records[0][..], [200], "the first segment begins with a preamble too");
        let data: Vec<u8> =
            records.iter().filter(|record| record.len() == 100).map(|record| record[0]).collect();
        assert_eq!(data, (0..40).collect::<Vec<u8>>());
    }
}

/// Only the last segment is rewritten, with unchanged content.
#[test]
fn an_idle_restart_writes_nothing_new() {
    for options in [OPTIONS, ZERO_FILLED, REUSED] {
        let disk = SimDisk::new(1);
        let (mut journal, _) = open_with(&disk, options).unwrap();
        commit(&mut journal, &[1; 100], 1).unwrap();
        let before = (disk.files(), disk.counters().bytes_stored);
        for _ in 0..3 {
            let (mut journal, records) = open_with(&disk, options).unwrap();
            assert_eq!(records, [&b"hard"[..], &[1; 100]]);
            assert_eq!(journal.commit(b"hard").unwrap().bytes, 0, "nothing was appended");
            assert_eq!((disk.files(), disk.counters().bytes_stored), before);
        }
        let (mut journal, _) = open_with(&disk, options).unwrap();
        commit(&mut journal, &[2; 100], 2).unwrap();
        assert_eq!(segments(&disk).len(), 2, "the first commit begins a segment");
    }
}

/// A failed sync discards a block, and the process dies before truncating it. The next process can
/// still read the block, so it must rewrite it.
#[test]
fn recovery_rewrites_a_block_that_is_readable_after_a_failed_sync() {
    let mut lost = 0;
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let (mut journal, _) = open_with(&disk, OPTIONS).unwrap();
        commit(&mut journal, &[1; 100], 1).unwrap();
        journal.append(&[2; 100], 2).unwrap();
        journal.write(b"hard").unwrap();
        disk.fail_sync_after(0);
        // The write succeeds, but the sync and the truncation after it fail.
        disk.fail_after(1, std::io::ErrorKind::Other);
        assert!(journal.sync().is_err());
        disk.kill();
        let (_, records) = open_with(&disk, OPTIONS).unwrap();
        let read = records.contains(&vec![2; 100].into());
        disk.crash();
        disk.restart();
        let (_, after) = open_with(&disk, OPTIONS).unwrap();
        assert_eq!(records, after, "seed {seed}: what was read once must stay");
        lost += u64::from(read);
    }
    assert!(lost > 0, "the block was never there to be read");
}

/// A full disk causes a partial block write, and a failed sync loses the truncation that undoes it.
/// The next process starts a new segment. After a power failure, the partial block reappears at the
/// end of the old segment.
#[test]
fn recovery_ignores_a_partial_block_left_by_a_failed_sync() {
    let mut left = 0;
    for seed in 0..40 {
        let disk = SimDisk::new(seed);
        let (mut journal, _) = open_with(&disk, OPTIONS).unwrap();
        commit(&mut journal, &[1; 100], 1).unwrap();
        disk.set_bytes_max(Some(disk.counters().bytes_stored + 70));
        disk.fail_sync_after(0);
        journal.append(&[2; 100], 2).unwrap();
        assert!(journal.commit(b"hard").is_err());
        disk.kill();
        disk.set_bytes_max(None);
        let (mut journal, records) = open_with(&disk, OPTIONS).unwrap();
        commit(&mut journal, &[3; 100], 3).unwrap();
        disk.crash();
        disk.restart();
        let (_, after) = open_with(&disk, OPTIONS).unwrap();
        assert_eq!(after[..records.len()], records, "seed {seed}");
        assert_eq!(after.last().map(|record| &record[..]), Some(&[3; 100][..]));
        let first = disk.peek(&segments(&disk)[0]).unwrap();
        left += u64::from(first.contains(&2));
    }
    assert!(left > 0, "nothing was ever left behind");
}

#[test]
fn journal_can_move_to_another_thread() {
    fn is_send<T: Send>(_: &T) {}
    is_send(&open(&SimDisk::new(1)).unwrap().0);
}

#[test]
fn a_missing_directory_is_made_by_the_first_commit() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    assert!(disk.files().is_empty());
    assert_eq!(journal.commit(b"hard").unwrap().bytes, 0);
    assert!(disk.files().is_empty());
    commit(&mut journal, b"record", 1).unwrap();
    assert_eq!(segments(&disk).len(), 1);
}

#[test]
fn blocks_are_numbered_from_one_across_restarts_and_trims() {
    let disk = SimDisk::new(1);
    for first in [1, 4, 7] {
        let (mut journal, _) = open(&disk).unwrap();
        for number in first..first + 3 {
            assert_eq!(journal.commits(), number - 1);
            commit(&mut journal, b"record", number).unwrap();
        }
        journal.trim(u64::MAX).unwrap();
        let [file] = &segments(&disk)[..] else { panic!("{:?}", disk.files()) };
        assert_eq!(file.file_stem().unwrap().to_str().unwrap().parse(), Ok(first));
    }
}

#[test]
fn segment_stays_until_a_later_one_has_a_synced_block() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    commit(&mut journal, b"first", 1).unwrap();
    journal.roll();
    journal.append(b"second", 2).unwrap();
    journal.write(b"hard").unwrap();
    assert_eq!((journal.trim(1).unwrap(), segments(&disk).len()), (0, 2));
    journal.sync().unwrap();
    assert_eq!((journal.trim(1).unwrap(), segments(&disk).len()), (1, 1));
}

#[test]
fn trimming_drops_whole_segments_from_the_front_but_never_the_last() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    for slot in 1..=30 {
        commit(&mut journal, &[1; 300], slot).unwrap();
    }
    let all = segments(&disk).len();
    assert!(journal.bytes_since_trim() > 30 * 300);
    assert_eq!(journal.trim(0).unwrap(), 0);
    assert_eq!(journal.bytes_since_trim(), 0);
    let dropped = journal.trim(15).unwrap();
    assert!(0 < dropped && dropped < all - 1, "{dropped} of {all}");
    assert_eq!(segments(&disk).len(), all - dropped);

    // A restart recovers the marks. The last segment survives any trim, because it holds the hard
    // state.
    let (mut journal, records) = open(&disk).unwrap();
    assert_eq!(records[0], &b"hard"[..]);
    assert!(journal.live_bytes() > 0 && journal.bytes_since_trim() == journal.live_bytes());
    journal.trim(15).unwrap();
    assert_eq!(segments(&disk).len(), all - dropped);
    journal.trim(u64::MAX).unwrap();
    assert_eq!(segments(&disk).len(), 1);

    // Once another segment holds a commit, the previous one can be dropped.
    commit(&mut journal, b"record", 31).unwrap();
    journal.trim(30).unwrap();
    assert_eq!(segments(&disk).len(), 1);
    assert_eq!(open(&disk).unwrap().1, [&b"hard"[..], b"record"]);
}

#[test]
fn rolling_the_segment_lets_a_trim_drop_all_earlier_records() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    commit(&mut journal, &[1; 300], 5).unwrap();
    journal.roll();
    journal.append(b"after", 6).unwrap();
    journal.write(b"hard").unwrap();
    assert_eq!(journal.trim(5).unwrap(), 0, "the block after it is not durable yet");
    journal.sync().unwrap();
    assert_eq!(journal.trim(5).unwrap(), 1);
    assert_eq!(open(&disk).unwrap().1, [&b"hard"[..], b"after"]);
}

#[test]
fn record_larger_than_a_segment_gets_its_own_segment() {
    for options in [OPTIONS, ZERO_FILLED, REUSED] {
        let disk = SimDisk::new(1);
        let (mut journal, _) = open_with(&disk, options).unwrap();
        let large = vec![5; 10_000];
        commit(&mut journal, b"small", 1).unwrap();
        commit(&mut journal, &large, 2).unwrap();
        commit(&mut journal, b"small", 3).unwrap();
        assert_eq!(segments(&disk).len(), 3);
        let len = disk.peek(&segments(&disk)[1]).unwrap().len();
        assert!(len <= if options == REUSED { 4 * 4096 } else { 10_000 + 128 }, "{len}");
        let (_, records) = open_with(&disk, options).unwrap();
        let hard = &b"hard"[..];
        assert_eq!(records, [hard, b"small", hard, &large, hard, b"small"]);
    }
}

#[test]
fn oversized_record_is_rejected_and_the_journal_stays_usable() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    journal.append(b"before", 1).unwrap();
    let huge = vec![0; quorate_persistence::journal::COMMIT_BYTES_MAX];
    assert!(matches!(journal.append(&huge, 2), Err(JournalError::TooLarge { .. })));
    assert!(matches!(journal.commit(&huge), Err(JournalError::TooLarge { .. })));
    journal.commit(b"").unwrap();
    assert_eq!(open(&disk).unwrap().1, [&b"before"[..]]);
}

#[test]
#[should_panic(expected = "JOURNAL-2")]
fn writing_a_second_block_before_syncing_the_first_panics() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    for slot in 1..=2 {
        journal.append(b"record", slot).unwrap();
        journal.write(b"").unwrap();
    }
}

#[test]
fn records_appended_between_write_and_sync_belong_to_the_next_commit() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = open(&disk).unwrap();
    journal.append(b"one", 1).unwrap();
    journal.write(b"").unwrap();
    journal.append(b"two", 2).unwrap();
    journal.sync().unwrap();
    assert!(journal.buffered_bytes() > 0);
    disk.crash();
    disk.restart();
    assert_eq!(open(&disk).unwrap().1, [&b"one"[..]]);
}

#[test]
fn failed_sync_poisons_the_journal_and_is_never_retried() {
    for seed in 0..100 {
        let disk = SimDisk::new(seed);
        let (mut journal, _) = open(&disk).unwrap();
        commit(&mut journal, b"kept", 1).unwrap();
        disk.fail_sync_after(0);
        let error = commit(&mut journal, b"lost", 2).unwrap_err();
        assert!(error.to_string().contains("cannot sync"), "{error}");
        let syncs = disk.counters().syncs;
        assert_eq!(journal.sync().unwrap_err(), error);
        assert_eq!(journal.append(b"more", 3).unwrap_err(), error);
        assert_eq!(journal.commit(b"").unwrap_err(), error);
        assert_eq!(journal.trim(3).unwrap_err(), error);
        assert_eq!(disk.counters().syncs, syncs);
        drop(journal);

        // The next process must not mistake visible data for durable data.
        disk.kill();
        let (_, seen) = open(&disk).unwrap();
        assert_eq!(seen, [&b"hard"[..], b"kept"]);
        disk.crash();
        disk.restart();
        assert_eq!(open(&disk).unwrap().1, seen);
    }
}

#[test]
fn any_failed_operation_of_a_commit_poisons_the_journal() {
    for options in [OPTIONS, ZERO_FILLED, REUSED] {
        for operation in 0.. {
            let disk = SimDisk::new(1);
            let (mut journal, _) = open_with(&disk, options).unwrap();
            commit(&mut journal, b"kept", 1).unwrap();
            journal.roll();
            disk.fail_after(operation, ErrorKind::Other);
            let Err(error) = commit(&mut journal, b"lost", 2) else {
                assert!(operation >= 7, "create, write, sync, rename, sync, write, sync");
                break;
            };
            assert_eq!(commit(&mut journal, b"more", 3).unwrap_err(), error);
            drop(journal);
            disk.kill();
            assert_eq!(open_with(&disk, options).unwrap().1, [&b"hard"[..], b"kept"]);
        }
    }
}

#[test]
fn commit_fails_on_a_full_disk_and_succeeds_once_space_is_free() {
    for options in [OPTIONS, ZERO_FILLED, REUSED] {
        // The next commit does not fit into this one's segment.
        let large = vec![1; options.segment_bytes as usize - 848];
        for room in 0..5000 {
            let disk = SimDisk::new(room);
            let (mut journal, _) = open_with(&disk, options).unwrap();
            commit(&mut journal, &large, 1).unwrap();
            disk.set_bytes_max(Some(disk.counters().bytes_stored + room));
            journal.append(&[2; 900], 2).unwrap();
            journal.append(&[3; 50], 3).unwrap();
            let first = journal.commit(b"hard");
            if first.is_ok() {
                assert!(room >= 900);
                break;
            }
            assert!(first.as_ref().is_err_and(JournalError::is_full), "{first:?}");
            assert!(journal.commit(b"hard").unwrap_err().to_string().contains("no room"));
            let stored = disk.counters().bytes_stored;
            assert_eq!(journal.stats().bytes_on_disk, stored, "what was tried is gone");
            assert_eq!(open_with(&disk.fork(), options).unwrap().1.len(), 2, "reads go on");

            disk.set_bytes_max(None);
            journal.commit(b"hard").unwrap();
            disk.crash();
            disk.restart();
            let hard = &b"hard"[..];
            let expected = [hard, &large, hard, &[2; 900], &[3; 50]];
            assert_eq!(open_with(&disk, options).unwrap().1, expected);
        }
    }
}

#[test]
fn block_that_hits_a_full_disk_leaves_no_partial_data() {
    for room in 0..700 {
        let disk = SimDisk::new(room);
        let (mut journal, _) = open(&disk).unwrap();
        commit(&mut journal, b"kept", 1).unwrap();
        let before = disk.peek(&segments(&disk)[0]);
        disk.set_bytes_max(Some(disk.counters().bytes_stored + room));
        if commit(&mut journal, &[7; 600], 2).is_ok() {
            break;
        }
        assert_eq!(disk.peek(&segments(&disk)[0]), before, "the next block must find no bytes");
        let copy = disk.fork();
        copy.crash();
        copy.restart();
        assert_eq!(open(&copy).unwrap().1, [&b"hard"[..], b"kept"]);
        disk.set_bytes_max(None);
        journal.append(b"more", 3).unwrap();
        journal.commit(b"").unwrap();
        assert_eq!(open(&disk).unwrap().1, [&b"hard"[..], b"kept", &[7; 600], b"more"]);
        assert_eq!(segments(&disk).len(), 1);
    }
}

#[test]
fn regularly_trimmed_journal_stays_within_a_few_kilobytes() {
    let options = JournalOptions { segment_bytes: 1024, ..OPTIONS };
    let disk = SimDisk::new(1);
    let (mut journal, _) = open_with(&disk, options).unwrap();
    for slot in 1..500 {
        commit(&mut journal, &[1; 100], slot).unwrap();
        if journal.bytes_since_trim() > 2000 {
            journal.trim(slot).unwrap();
        }
        assert!(disk.counters().bytes_stored <= 5 * 1024, "{:?}", disk.counters());
    }
}

/// Creating a segment always costs several syncs, so large blocks share longer segments.
#[test]
fn large_blocks_share_a_long_segment() {
    const BLOCKS: u64 = 20;
    let options = JournalOptions { segment_bytes: 1024 * 1024, ..ZERO_FILLED };
    let disk = SimDisk::new(1);
    let (mut journal, _) = open_with(&disk, options).unwrap();
    for slot in 1..=BLOCKS {
        commit(&mut journal, &vec![slot as u8; 300 * 1024], slot).unwrap();
    }
    assert!((2..=4).contains(&segments(&disk).len()), "{:?}", segments(&disk));
    let syncs = journal.stats().syncs;
    assert!(syncs < BLOCKS + 15, "{syncs} syncs for {BLOCKS} blocks");
    drop(journal);
    let (mut journal, records) = open_with(&disk, options).unwrap();
    let large: Vec<u8> = records.iter().filter(|r| r.len() > 100).map(|r| r[0]).collect();
    assert!(large.into_iter().eq(1..=BLOCKS as u8));
    // Trimming still frees the obsolete segments.
    commit(&mut journal, b"small", BLOCKS + 1).unwrap();
    journal.trim(BLOCKS).unwrap();
    assert!(disk.counters().bytes_stored < 10 * 1024 * 1024);
}

#[test]
fn segments_are_filled_with_zeros_only_while_most_bytes_are_in_small_commits() {
    let (disk, options) =
        (SimDisk::new(1), JournalOptions { segment_bytes: 1 << 17, ..ZERO_FILLED });
    let (mut journal, _) = open_with(&disk, options).unwrap();
    // A transaction on several groups makes many small commits around a large one.
    let (small, large, mixed) = ([2000; 4], [20_000; 4], [200, 200, 200, 20_000]);
    for (bytes, percent) in
        [(small, 185..215), (large, 100..115), (small, 185..215), (mixed, 100..115)]
    {
        let (before, mut blocks) = (disk.counters().bytes_written, 0);
        while blocks < 3 << 20 {
            for bytes in bytes {
                blocks += commit(&mut journal, &vec![7; bytes], 1).unwrap();
                journal.prepare(1 << 15).unwrap();
            }
        }
        let written = 100 * (disk.counters().bytes_written - before) / blocks;
        assert!(percent.contains(&written), "{written} % for records of {bytes:?} bytes");
    }
}

#[test]
fn small_commits_after_a_bulk_load_get_zeros_within_the_same_segment() {
    let (disk, options) =
        (SimDisk::new(1), JournalOptions { segment_bytes: 1 << 20, ..ZERO_FILLED });
    let (mut journal, _) = open_with(&disk, options).unwrap();
    commit(&mut journal, &vec![7; 300_000], 1).unwrap();
    let mut growths = 0;
    for slot in 2..1002 {
        let before = disk.counters().bytes_stored;
        commit(&mut journal, &[slot as u8; 100], slot).unwrap();
        growths += u32::from(disk.counters().bytes_stored > before);
        journal.prepare(16 * 1024).unwrap();
    }
    assert_eq!((growths, segments(&disk).len()), (32, 1));
    assert_eq!(journal.stats().bytes_on_disk, disk.counters().bytes_stored);
    let records = open_with(&disk, options).unwrap().1;
    assert!(records[2..].iter().map(|record| record[0]).eq((2..1002).map(|slot| slot as u8)));
}
