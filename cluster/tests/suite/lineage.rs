//! Tests of copy detection (LINEAGE-1 to LINEAGE-6).

use quorate_cluster::lineage::{History, Lineage, Mismatch, may_expel};
use quorate_protocol::{GroupId, Incarnation, Member, NodeId};

const MEMBER: Member = Member { node: NodeId(2), incarnation: Incarnation(7) };

/// Starts a process on a directory with the given commit count.
fn start(directory: &Lineage, process: u64, commits: u64) -> Lineage {
    Lineage::from_bytes(&directory.encode()).unwrap().opened_by(process).with_run(commits)
}

fn meet(own: &mut Lineage, other: &Lineage) -> Result<(), Mismatch> {
    let reached = own.on_reached(MEMBER, Some(&other.history()));
    assert_eq!(own.on_called(MEMBER, Some(&other.history())), reached, "both ways agree");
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
    assert_eq!(own.on_called(MEMBER, Some(&copy.history())), Err(Mismatch::Place));
    assert_eq!(meet(&mut own, &original), Ok(()), "the copy has left no trace");
    assert_eq!(own.on_called(MEMBER, Some(&copy.history())), Err(Mismatch::Place));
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

#[test]
fn copy_waits_for_its_groups_or_for_all_members() {
    let (peers, group) = (std::collections::BTreeSet::from([NodeId(1), NodeId(3)]), GroupId(1));
    let of = |lineage: Lineage, is_led| Some(lineage.history().with_groups(vec![(group, is_led)]));
    let is_confirmed = |answers: &[Option<History>]| {
        let mut copy = start(&Lineage::default(), 1, 0).copied();
        answers
            .iter()
            .zip(&peers)
            .for_each(|(answer, peer)| copy.on_answered(*peer, answer.clone()));
        copy.confirm(&[group], &peers) && !copy.history().is_copy()
    };
    let (waits, leads) = (of(Lineage::default(), false), of(Lineage::default(), true));
    let copied = of(Lineage::default().copied(), false);
    assert!(!is_confirmed(std::slice::from_ref(&waits)), "the silent peer may know better");
    assert!(!is_confirmed(&[waits.clone(), waits.clone()]), "these two can go on alone");
    assert!(!is_confirmed(&[copied.clone(), None]), "one objects");
    assert!(is_confirmed(&[leads]) && is_confirmed(&[waits, copied]));
}

#[test]
fn node_that_has_voted_with_an_older_copy_learns_that_from_a_witness() {
    let [me, other] = [1, 3].map(|node| Member { node: NodeId(node), ..MEMBER });
    let (witness, directory) = acquainted();
    let outdated = |commits, witness: &Lineage| {
        let mut own = start(&Lineage::default(), 50, 0);
        own.on_needed(MEMBER, &start(&directory, 2, commits).history());
        own.outdated_by(me, (other, &witness.history()))
    };
    assert_eq!([99, 100].map(|commits| outdated(commits, &witness)), [Some(MEMBER.node), None]);
    let mut later = witness.clone();
    meet(&mut later, &start(&start(&directory, 2, 100), 3, 100)).unwrap();
    assert_eq!(outdated(100, &later), None, "it has only started again");
    let (mut knowing, elsewhere) = (witness, start(&Lineage::default(), 51, 0).history());
    knowing.on_reached(me, Some(&elsewhere)).and(knowing.on_called(me, Some(&elsewhere))).unwrap();
    assert_eq!(outdated(99, &knowing), Some(MEMBER.node), "both are older copies");
}
