//! Tests that concurrent group commits share one sync, and that each group recovers exactly its own
//! records.

use std::{collections::BTreeMap, ops::RangeInclusive, path::Path, time::Duration};

use quorate_persistence::{
    Disk, Identity, JournalMessage, JournalOptions, SimDisk, inspect,
    layout::{IDENTITY_FORMAT, IDENTITY_FORMAT_SHARED},
    look_group,
};
use quorate_protocol::GroupId;
use quorate_test_support::size::sized;

use crate::{
    journal_harness::{HOME, Journals, OPTIONS, Replies, data_dir, number_of},
    segments,
};

const GROUPS: [u32; 3] = [1, 2, 3];
const SHARED: &str = "/data/journal";

fn new_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    data_dir(&disk);
    disk
}

/// Lets each of `groups` append these numbers, all at the same moments.
async fn together(journals: &Journals, groups: &[u32], numbers: RangeInclusive<u64>) {
    for number in numbers {
        groups.iter().for_each(|group| journals.append(*group, number));
        journals.settle().await;
    }
}

/// Runs the actor once, with sharing allowed and `groups` open.
fn run(disk: &SimDisk, groups: &[u32], test: impl AsyncFnOnce(&Journals)) -> Replies {
    Journals::run(disk, async |journals| {
        journals.send(JournalMessage::Share);
        groups.iter().for_each(|group| journals.open(*group));
        test(journals).await;
    })
}

/// Returns what each group recovers, and checks that a reader of the directory finds the same.
fn recovered(disk: &SimDisk) -> BTreeMap<u32, Vec<u64>> {
    assert_eq!(inspect(disk, Path::new(HOME), &mut |_| {}).unwrap().damage, []);
    let looked = GROUPS.map(|group| {
        let mut numbers = vec![];
        let each = |record: bytes::Bytes| numbers.extend(number_of(group, &record));
        look_group(disk, Path::new(HOME), GroupId(group), each).unwrap();
        (group, numbers)
    });
    let replies = run(&disk.fork(), &GROUPS, async |_| {});
    assert_eq!((replies.fatals, &replies.recovered), (vec![], &looked.into()));
    replies.recovered
}

fn shared_bytes(disk: &SimDisk) -> u64 {
    let files = segments(disk).into_iter().filter(|file| file.starts_with(SHARED));
    files.map(|file| disk.peek(&file).unwrap().len() as u64).sum()
}

fn identity_format(disk: &SimDisk) -> u32 {
    Identity::read(disk, Path::new(HOME)).unwrap().unwrap().format
}

#[test]
fn fifty_concurrent_group_commits_share_one_sync() {
    let (disk, groups) = (new_disk(1), Vec::from_iter(1..=50));
    let options = JournalOptions { segment_bytes: 1 << 20, ..OPTIONS };
    let replies = Journals::run_with(&disk, options, async |journals| {
        journals.send(JournalMessage::Share);
        groups.iter().for_each(|group| journals.open(*group));
        together(journals, &groups, 1..=2).await;
        let before = (disk.counters().operations, journals.counters.syncs());
        together(journals, &groups, 3..=3).await;
        let after = (disk.counters().operations, journals.counters.syncs());
        assert_eq!((after.0 - before.0, after.1 - before.1), (2, 1));
    });
    assert_eq!(replies.durable, groups.iter().map(|group| (*group, 3)).collect());
    assert_eq!(identity_format(&disk), IDENTITY_FORMAT_SHARED);
}

#[test]
fn first_commit_after_each_open_goes_to_the_groups_own_journal() {
    let disk = new_disk(1);
    for first in [1, 3] {
        run(&disk, &GROUPS, async |journals| {
            for (number, syncs) in [(first, 3), (first + 1, 1)] {
                let before = journals.counters.syncs();
                together(journals, &GROUPS, number..=number).await;
                assert_eq!(journals.counters.syncs() - before, syncs, "record {number}");
            }
        });
    }
}

#[test]
fn large_records_are_written_twice_only_if_that_saves_slow_syncs() {
    let options = JournalOptions { segment_bytes: 1 << 20, ..OPTIONS };
    for (bytes, sync_ms, syncs) in
        [(1000, 0, 1), (3000, 0, 3), (3000, 5, 1), (10_000, 5, 3), (10_000, 15, 1), (500_000, 5, 3)]
    {
        let (disk, sync) = (new_disk(1), Duration::from_millis(sync_ms));
        disk.set_sync_delay(sync..=sync);
        Journals::run_with(&disk, options, async |journals| {
            journals.send(JournalMessage::Share);
            GROUPS.iter().for_each(|group| journals.open(*group));
            together(journals, &GROUPS, 1..=1).await;
            let before = journals.counters.syncs();
            GROUPS.iter().for_each(|group| journals.append_bytes(*group, 2, bytes));
            journals.settle().await;
            assert_eq!(journals.counters.syncs() - before, syncs, "{bytes} bytes, {sync_ms} ms");
        });
    }
}

#[test]
fn medium_commits_get_zeros_only_while_their_journal_is_busy() {
    let options = JournalOptions { segment_bytes: 1 << 20, zero_fill: true, ..OPTIONS };
    for (bytes, pause_ms, percent) in
        [(20_000, 10, 100..115), (20_000, 2, 175..215), (100_000, 2, 100..115)]
    {
        let disk = new_disk(1);
        Journals::run_with(&disk, options, async |journals| {
            journals.open(1);
            for number in 1..=20_000_000 / bytes as u64 {
                journals.append_bytes(1, number, bytes);
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
        });
        let written = disk.counters().bytes_written / 200_000;
        assert!(percent.contains(&written), "{written} % for {bytes} bytes every {pause_ms} ms");
    }
}

#[test]
fn segments_start_small_and_grow_only_for_a_busy_group() {
    let (disk, groups) = (new_disk(1), Vec::from_iter(1..=10));
    let options = JournalOptions { segment_bytes: 1 << 20, zero_fill: true, ..OPTIONS };
    Journals::run_with(&disk, options, async |journals| {
        groups.iter().for_each(|group| journals.open(*group));
        together(journals, &groups, 1..=1).await;
        together(journals, &[1], 2..=2500).await;
    });
    let mut sizes =
        Vec::from_iter(segments(&disk).iter().map(|file| disk.peek(file).unwrap().len()));
    sizes.sort_unstable();
    assert_eq!(sizes, [&[256 << 10; 10][..], &[1 << 20]].concat());
    assert_eq!(recovered(&disk)[&1], Vec::from_iter(1..=2500));
}

#[test]
fn older_versions_can_read_a_directory_until_two_groups_share_a_commit() {
    let disk = new_disk(1);
    Journals::run(&disk, async |journals| {
        GROUPS.iter().for_each(|group| journals.open(*group));
        together(journals, &GROUPS, 1..=5).await;
        journals.send(JournalMessage::Share);
        together(journals, &[1], 6..=10).await;
    });
    assert_eq!(identity_format(&disk), IDENTITY_FORMAT);
    let names = disk.list(Path::new(HOME)).unwrap();
    assert!(!names.iter().any(|name| name == "journal" || name.contains("shared")), "{names:?}");
}

/// Group 3 becomes idle early, group 1 sometimes commits alone, and group 2 restarts.
async fn mixed_load(journals: &Journals, from: u64) {
    together(journals, &GROUPS, from..=from + 2).await;
    for number in from + 3..from + 24 {
        journals.append(1, number);
        match number % 8 {
            0 => journals.settle().await,
            5 => journals.open(2),
            _ => {}
        }
        together(journals, &[2], number..=number).await;
    }
}

#[test]
fn no_record_is_lost_or_repeated_after_crashes_at_any_operation() {
    let (mut points, mut with_tails) = (0, 0);
    for first in 0.. {
        let disk = new_disk(first);
        if first % 3 == 0 {
            disk.set_sync_delay(Duration::from_millis(1)..=Duration::from_millis(5));
        }
        disk.crash_after(first);
        let one = run(&disk, &GROUPS, async |journals| mixed_load(journals, 1).await);
        if !disk.is_stopped() {
            break;
        }
        // A killed process leaves bytes that are visible, and that a later crash may lose.
        if first % 2 == 0 {
            disk.kill();
        } else {
            disk.crash();
            disk.restart();
        }
        let stride = sized(113, 29);
        for second in (first % stride..200).step_by(stride as usize) {
            let at = format!("crashes after {first} and {second} operations");
            let disk = disk.fork();
            disk.reseed(second);
            disk.crash_after(second);
            let two = run(&disk, &GROUPS, async |journals| mixed_load(journals, 101).await);
            disk.crash();
            disk.restart();
            for (group, numbers) in recovered(&disk) {
                let (old, new) = numbers.split_at(numbers.partition_point(|number| *number < 101));
                for (found, from, replies) in [(old, 1, &one), (new, 101, &two)] {
                    let end = from + found.len() as u64;
                    assert_eq!(found, Vec::from_iter(from..end), "g{group}, {at}");
                    assert!(replies.durable.get(&group) < Some(&end), "g{group}, {at}");
                }
            }
            let commits = data_dir(&disk).commits(&disk).unwrap();
            assert!(commits >= one.commits.max(two.commits), "{at}");
            if shared_bytes(&disk) > 0 {
                assert_eq!(identity_format(&disk), IDENTITY_FORMAT_SHARED, "{at}");
                with_tails += 1;
            }
            points += 1;
        }
    }
    assert!(
        points > sized(250, 1000) && with_tails > sized(125, 500),
        "{points} pairs of crashes, {with_tails} shared"
    );
}

#[test]
fn idle_or_stopped_group_does_not_block_trimming_the_shared_journal() {
    for open in [&GROUPS[..], &GROUPS[..2]] {
        let disk = new_disk(1);
        run(&disk, &GROUPS, async |journals| together(journals, &GROUPS, 1..=4).await);
        run(&disk, open, async |journals| {
            for number in 5..=200 {
                together(journals, &[1, 2], number..=number).await;
                assert!(shared_bytes(&disk) <= 5 * OPTIONS.segment_bytes, "at {number}");
            }
        });
        let found = recovered(&disk);
        assert_eq!((&found[&1], &found[&3]), (&Vec::from_iter(1..=200), &vec![1, 2, 3, 4]));
    }
}

#[test]
fn segment_filled_from_the_shared_journal_starts_with_the_preamble() {
    for open in [&GROUPS[..], &GROUPS[..2]] {
        let disk = new_disk(1);
        run(&disk, &GROUPS, async |journals| together(journals, &GROUPS, 1..=4).await);
        run(&disk, open, async |journals| together(journals, &[1, 2], 5..=60).await);
        let trim = JournalMessage::Trim { group: GroupId(3), below: 2 };
        run(&disk, &[3], async |journals| journals.send(trim));
        let mut records = vec![];
        let each = |record: bytes::Bytes| records.push(number_of(3, &record));
        look_group(&disk, Path::new(HOME), GroupId(3), each).unwrap();
        assert_eq!(records, [None, Some(2), Some(3), Some(4)]);
    }
}

#[test]
fn discarded_group_recovers_no_records_from_the_shared_journal() {
    let disk = new_disk(1);
    run(&disk, &GROUPS, async |journals| {
        together(journals, &GROUPS, 1..=4).await;
        journals.discard(2);
    });
    assert_eq!(recovered(&disk)[&2], [0; 0]);
    run(&disk, &GROUPS, async |journals| together(journals, &GROUPS, 5..=7).await);
    let found = recovered(&disk);
    assert_eq!((&found[&1], &found[&2]), (&Vec::from_iter(1..=7), &vec![5, 6, 7]));
}

#[test]
fn a_full_disk_delays_commits_and_loses_none() {
    for room in (0..3000).step_by(100) {
        let disk = new_disk(room);
        let replies = run(&disk, &GROUPS, async |journals| {
            together(journals, &GROUPS, 1..=3).await;
            let bytes = disk.files().into_iter().map(|file| disk.peek(&file).unwrap().len() as u64);
            disk.set_bytes_max(Some(bytes.sum::<u64>() + room));
            together(journals, &GROUPS, 4..=30).await;
            let durable = journals.replies().durable.clone();
            assert!(durable[&1] < 30, "the disk is not full with {room} bytes");
            // A replica that restarts meanwhile recovers everything that it acknowledged.
            journals.open(3);
            journals.settle().await;
            assert!(journals.replies().recovered[&3].starts_with(&Vec::from_iter(1..=durable[&3])));
            disk.set_bytes_max(None);
            together(journals, &[1, 2], 31..=40).await;
        });
        assert_eq!((replies.durable[&1], replies.durable[&2], replies.fatals), (40, 40, vec![]));
        let found = recovered(&disk);
        assert!([1, 2].iter().all(|group| found[group] == Vec::from_iter(1..=40)), "{found:?}");
    }
}

#[test]
fn damage_to_either_journal_stops_the_node_and_is_found_by_inspection() {
    let written = new_disk(1);
    run(&written, &GROUPS, async |journals| together(journals, &GROUPS, 1..=8).await);
    let files = segments(&written);
    let of = |dir| files.iter().filter(|file| file.starts_with(dir)).collect::<Vec<_>>();
    let (shared, own) = (of(SHARED), of("/data/groups/g1"));
    assert!(shared.len() > 1, "{files:?}");
    type Fault<'a> = &'a dyn Fn(&SimDisk);
    let faults: [(Fault<'_>, &str); 4] = [
        (&|disk| disk.flip_bit(shared[0], 100, 1).unwrap(), "is damaged"),
        (&|disk| disk.remove(shared[0]).unwrap(), "is missing"),
        (&|disk| disk.remove(shared[shared.len() - 1]).unwrap(), "is missing"),
        // Only the tail shows that the group's journal had a block.
        (&|disk| disk.plant(own[0], &disk.peek(own[0]).unwrap()[..32]), "blocks are missing"),
    ];
    for (fault, words) in faults {
        let disk = written.fork();
        fault(&disk);
        let found = inspect(&disk, Path::new(HOME), &mut |_| {}).unwrap();
        assert!(found.is_corrupt && found.damage.len() == 1, "{words}: {found:?}");
        let replies = run(&disk, &GROUPS, async |_| {});
        assert!(replies.recovered.is_empty() && replies.fatals[0].contains(words), "{replies:?}");
    }
}
