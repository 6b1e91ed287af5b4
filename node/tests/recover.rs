//! Tests the recovery of a group from one node, with various logs.

use std::{path::Path, sync::Arc};

use quorate_acceptor::{Ballot, Record as Vote, Round, Slot};
use quorate_kvserver::{Command, Op};
use quorate_node::{config::Engine, recover::Survivor};
use quorate_persistence::{DataDir, Disk, Expected, Journal, JournalOptions, SimDisk};
use quorate_protocol::{
    GroupId, Incarnation, Member, NodeId, encode,
    log::{Index, Proposal, ProposalId},
};
use quorate_raft::{Entry, LogIndex, Payload, Record as Written, Term};
use quorate_rsm::Request;

const DIR: &str = "/data";
const JOURNAL: &str = "/data/groups/g1/journal";

/// The directory of a node, with these records in the journal of its group.
fn directory(records: &[bytes::Bytes]) -> SimDisk {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let ours = Expected { cluster_id: "blue".into(), node: 2, incarnation: 9, initial: true };
    drop(DataDir::open(&disk, Path::new(DIR), &ours).unwrap());
    disk.create_dir_all(Path::new(JOURNAL)).unwrap();
    let options =
        JournalOptions { segment_bytes: 4096, zero_fill: false, may_align: false, seed: 9 };
    let (mut journal, _) = Journal::open(disk, Path::new(JOURNAL), options).unwrap();
    for record in records {
        journal.append(record, 0).unwrap();
        journal.commit(b"").unwrap();
    }
    sim
}

/// A batch that stores one pair.
fn batch(seq: u64) -> Proposal {
    let (key, version) = (format!("k{seq}"), seq.to_string());
    let op = Op::command(["vrestore", &key, "v", &version].map(str::to_owned));
    let (client_id, acked_below, after) = (7, 0, 0);
    let command = Command::Op(op);
    let request = Request { client_id, serial: seq, acked_below, after, command };
    let id = ProposalId { node: NodeId(1), life: 5, seq };
    Proposal::new(id, encode(&(1_u64, false, vec![request])))
}

fn vote(slot: u64, round: u64, value: Option<Proposal>) -> bytes::Bytes {
    let proposer = Member { node: NodeId(1), incarnation: Incarnation(3) };
    let (ballot, entries) = (Ballot::new(round, proposer), vec![(Slot(slot), value)]);
    encode(&Vote::Voted { ballot, round: Round(slot), entries, through: Round(0) })
}

fn written(place: u64, proposals: Vec<Option<Proposal>>) -> bytes::Bytes {
    let payload = |proposal: Option<Proposal>| proposal.map_or(Payload::NoOp, Payload::Command);
    let entry = |proposal| Entry { term: Term(1), payload: payload(proposal) };
    let entries = proposals.into_iter().map(entry).collect();
    encode(&Written::Appended { from: LogIndex(place), entries })
}

fn stored(disk: &SimDisk) -> (Vec<u64>, Option<Engine>, Index, u64) {
    let before = disk.files();
    let survivor = Survivor::lock(disk, Path::new(DIR)).unwrap();
    assert_eq!(survivor.groups(), [GroupId(1)]);
    let remains = survivor.recover(disk, GroupId(1)).unwrap();
    assert_eq!(disk.files(), before, "a file has come or gone");
    let store = remains.machine.store();
    let there = (1..20).filter(|seq| store.get(format!("k{seq}").as_bytes()).is_some());
    (there.collect(), remains.engine, remains.through, remains.holes)
}

#[test]
fn paxos_recovery_takes_the_last_vote_per_slot_and_counts_holes() {
    let disk = directory(&[
        vote(1, 1, Some(batch(1))),
        vote(2, 1, None),
        vote(3, 1, Some(batch(9))),
        vote(3, 2, Some(batch(2))),
    ]);
    assert_eq!(stored(&disk), (vec![1, 2], Some(Engine::Paxos), Index(3), 0));
    // Only other nodes voted in slots 3 and 4.
    let disk =
        directory(&[vote(1, 1, Some(batch(1))), vote(2, 1, None), vote(5, 1, Some(batch(4)))]);
    assert_eq!(stored(&disk), (vec![1, 4], Some(Engine::Paxos), Index(5), 2));
}

#[test]
fn paxos_recovery_prefers_learned_values_to_votes() {
    let entries = vec![(Slot(1), Some(batch(1))), (Slot(2), Some(batch(2)))];
    let learned = Vote::Voted { ballot: Ballot::NONE, round: Round(0), entries, through: Round(0) };
    let disk =
        directory(&[vote(1, 1, Some(batch(9))), encode(&learned), vote(3, 2, Some(batch(3)))]);
    assert_eq!(stored(&disk), (vec![1, 2, 3], Some(Engine::Paxos), Index(3), 0));
}

#[test]
fn raft_recovery_takes_every_entry_that_was_not_overwritten() {
    let hard_state = encode(&Written::Voted { term: Term(1), voted_for: Some(NodeId(1)) });
    let disk = directory(&[
        hard_state,
        written(1, vec![None, Some(batch(1)), Some(batch(2)), Some(batch(3))]),
        written(4, vec![Some(batch(3)), None, Some(batch(4))]),
    ]);
    assert_eq!(stored(&disk), (vec![1, 2, 3, 4], Some(Engine::Raft), Index(4), 0));
}

#[test]
fn recovery_accepts_an_empty_log_and_rejects_one_with_a_missing_prefix() {
    assert_eq!(stored(&directory(&[])), (vec![], None, Index(0), 0));
    let hard_state = Vote::HardState {
        promised: Ballot::NONE,
        marks: vec![],
        forgotten: Slot(40),
        intact: false,
    };
    let disk = directory(&[encode(&hard_state), vote(41, 1, Some(batch(1)))]);
    let survivor = Survivor::lock(&disk, Path::new(DIR)).unwrap();
    let error = survivor.recover(&disk, GroupId(1)).err().unwrap().to_string();
    assert!(error.contains("the log begins at 40"), "{error}");
}

#[test]
fn recovery_rejects_a_path_that_is_not_a_data_directory() {
    let disk = SimDisk::new(1);
    assert!(Survivor::lock(&disk, Path::new(DIR)).is_err());
    disk.create_dir_all(Path::new("/data/groups/g1")).unwrap();
    let error = Survivor::lock(&disk, Path::new(DIR)).err().unwrap().to_string();
    assert!(error.contains("no identity"), "{error}");
}
