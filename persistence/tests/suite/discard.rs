//! Tests that a discarded journal is empty and takes no space, and that the directory's commit
//! count never decreases.

use std::path::Path;

use quorate_persistence::{SimDisk, inspect};

use crate::{
    journal_harness::{HOME, Journals, data_dir},
    segments,
};

#[test]
fn journal_discard_survives_a_crash_at_any_operation() {
    let written = SimDisk::new(1);
    data_dir(&written);
    let before = Journals::run(&written, async |journals| {
        [1, 2].into_iter().for_each(|group| journals.open(group));
        for number in 1..=20 {
            [1, 2].into_iter().for_each(|group| journals.append(group, number));
            journals.settle().await;
        }
    });
    for operations in 0.. {
        let disk = written.fork();
        disk.reseed(operations);
        disk.crash_after(operations);
        let is_done = Journals::run(&disk, async |journals| journals.discard(1)).discarded == [1];
        disk.crash();
        disk.restart();
        assert!(data_dir(&disk).commits(&disk).unwrap() >= before.commits, "{operations}");
        assert_eq!(inspect(&disk, Path::new(HOME), &mut |_| {}).unwrap().damage, []);
        if !is_done {
            assert_eq!(Journals::run(&disk, async |journals| journals.discard(1)).discarded, [1]);
        }
        assert!(!segments(&disk).iter().any(|file| file.starts_with("/data/groups/g1")));
        let without = Journals::run(&disk, async |journals| journals.open(2));
        assert_eq!(without.recovered[&2], Vec::from_iter(1..=20));
        assert!(without.commits >= before.commits, "an older copy would go unnoticed");

        // The group returns to this node.
        let again = Journals::run(&disk, async |journals| {
            [1, 2].into_iter().for_each(|group| journals.open(group));
            journals.append(1, 77);
        });
        assert_eq!((&again.recovered[&1], &again.fatals), (&vec![], &vec![]));
        assert!(again.commits > without.commits);
        assert_eq!(data_dir(&disk).commits(&disk), Ok(again.commits));
        assert_eq!(Journals::run(&disk, async |journals| journals.open(1)).recovered[&1], [77]);
        if is_done {
            assert!(operations > 8, "{operations}");
            break;
        }
    }
}

#[test]
fn an_open_journal_and_an_unknown_one_can_be_discarded_repeatedly() {
    let replies = Journals::run(&SimDisk::new(1), async |journals| {
        journals.open(1);
        journals.append(1, 1);
        journals.settle().await;
        journals.append(1, 2);
        [1, 1, 9].into_iter().for_each(|group| journals.discard(group));
        journals.append(1, 3);
        journals.open(1);
    });
    assert_eq!((replies.discarded, replies.fatals), (vec![1, 1, 9], vec![]));
    assert_eq!((&replies.recovered[&1], replies.durable[&1]), (&vec![], 1));
}
