//! Tests of copy detection (LINEAGE-1 to LINEAGE-4).

use quorate_cluster::lineage::{Lineage, Mismatch, may_expel};
use quorate_protocol::{Incarnation, Member, NodeId};

const MEMBER: Member = Member { node: NodeId(2), incarnation: Incarnation(7) };

/// Starts a process on a directory with the given commit count.
fn start(directory: &Lineage, process: u64, commits: u64) -> Lineage {
    Lineage::from_bytes(&directory.encode()).unwrap().opened_by(process).with_run(commits)
}

fn meet(own: &mut Lineage, other: &Lineage) -> Result<(), Mismatch> {
    let reached = own.on_reached(MEMBER, Some(other.history()));
    assert_eq!(own.on_called(MEMBER, Some(other.history())), reached, "both ways agree");
    reached
}

/// Returns a node that recorded commit 100 of a member and then restarted, and that member's
/// directory.
fn acquainted() -> (Lineage, Lineage) {
    let (mut own, other) = (Lineage::default(), start(&Lineage::default(), 1, 0));
    meet(&mut own, &other).unwrap();
    own.on_commits(MEMBER, 100);
    (start(&own, 99, 0), other)
}

#[test]
fn directory_copy_running_at_another_address_is_rejected() {
    let (mut own, directory) = acquainted();
    let (original, copy) = (start(&directory, 2, 100), start(&directory, 3, 100));
    assert_eq!(own.on_called(MEMBER, Some(copy.history())), Err(Mismatch::Place));
    assert_eq!(meet(&mut own, &original), Ok(()), "the copy has left no trace");
    assert_eq!(own.on_called(MEMBER, Some(copy.history())), Err(Mismatch::Place));
    assert_eq!(own.on_called(MEMBER, None), Err(Mismatch::Place), "nor in an older version");
    assert_eq!(meet(&mut own, &start(&copy, 4, 5000)), Err(Mismatch::Past), "nor in its place");
}

#[test]
fn stale_directory_copy_is_detected_after_any_number_of_restarts() {
    for (commits, expected) in [(99, Err(Mismatch::Past)), (100, Ok(()))] {
        let (own, mut directory) = acquainted();
        for process in 2..100 {
            directory = start(&directory, process, commits);
            assert_eq!(meet(&mut own.clone(), &directory), expected);
        }
    }
}

#[test]
fn later_commits_do_not_hide_that_a_directory_is_a_stale_copy() {
    let (mut own, directory) = acquainted();
    assert_eq!(meet(&mut own, &start(&start(&directory, 2, 50), 3, 900)), Err(Mismatch::Past));
}

#[test]
fn member_is_accepted_after_a_full_disk_a_downgrade_and_an_upgrade() {
    let (mut own, directory) = acquainted();
    assert_eq!(meet(&mut own, &directory.clone().opened_by(2)), Ok(()));
    assert_eq!((own.on_reached(MEMBER, None), own.on_called(MEMBER, None)), (Ok(()), Ok(())));
    assert_eq!(meet(&mut own, &start(&directory, 3, 700)), Ok(()));
}

#[test]
fn expelling_a_member_needs_a_majority() {
    assert!(may_expel(1, 3) && may_expel(2, 5));
    assert!(!may_expel(0, 2) && !may_expel(0, 3) && !may_expel(1, 4));
}
