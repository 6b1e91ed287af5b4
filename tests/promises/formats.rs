//! Files from any release stay readable, or are refused with a specific error.
//!
//! The samples below wrote `tests/formats/<kind>-v<N>` in format N. Each file is read with the
//! production code and must equal its sample. The current output must match the newest file byte
//! for byte, so a format change without a new number fails here.
//!
//! After raising a number, run `QUORATE_FORMATS=write cargo test --test promises formats` and
//! commit the new files. It never overwrites a file. Keep old files as long as the changelog
//! promises to read them. Engine records have no format number: appending an enum variant is
//! compatible, and any other change raises the journal's number.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use quorate_acceptor::{Ballot, Record as Vote, Round, Slot};
use quorate_cluster::lineage::{LINEAGE_FORMAT, Lineage};
use quorate_kvserver::{
    Command, FORMAT, Machine, Op, Reply, Version,
    backup::{BACKUP_FORMAT, BackupError, Decoder, Encoder, Heading, Held, HeldAs, Point},
};
use quorate_node::peer_directory::{self, PEER_DIRECTORY_FORMAT};
use quorate_node::replica_list::{REPLICA_LIST_FORMAT, ReplicaList};
use quorate_persistence::{
    CHECKPOINT_FORMAT, DataDir, Disk, Expected, Journal, JournalOptions, PINS_FORMAT, Reader,
    SimDisk, encode_pins, layout::IDENTITY_FORMAT, read_atomic, read_pins, write_atomic,
};
use quorate_protocol::{
    Address, Configuration as Members, Fenced, Generation, GroupId, Incarnation, Member, Name,
    NodeId, Role, encode,
    log::{Index, Position, Proposal, ProposalId},
};
use quorate_raft::{Entry, LogIndex, Payload, Record as Term, Term as Number};
use quorate_rsm::{At, ReplicatedMachine, Restored, machine::Section};
use quorate_runtime::Sender;
use quorate_shardmaster::{Command as Administer, Configuration, ShardId, ShardMaster};
use serde::{Serialize, de::DeserializeOwned};

/// Current format numbers that have no public `u32` constant.
const JOURNAL_FORMAT: u32 = 1;
const JOURNAL_FORMAT_SEALED: u32 = 3;
const IMAGE_FORMAT: u32 = FORMAT as u32;

const DIR: &str = "/data";
const SEGMENT: &str = "/data/groups/g1/journal/00000000000000000001.seg";
const OPTIONS: JournalOptions =
    JournalOptions { segment_bytes: 1024, zero_fill: false, may_align: false, seed: 9 };

/// A file's content as text, or the reason for rejecting it.
type Decoded = Result<String, Box<dyn Error + Send + Sync>>;

/// A kind of file.
struct Kind {
    name: &'static str,
    /// The format that is written now.
    format: u32,
    /// Encodes the sample in the current format.
    written: fn() -> Vec<u8>,
    /// Decodes a file with the production code.
    read: fn(&[u8]) -> Decoded,
    /// The file's path on the disk.
    path: &'static str,
    /// Rewrites a file with a future format number.
    newer: fn(&[u8]) -> Vec<u8>,
}

const KINDS: [Kind; 13] = [
    Kind {
        name: "lineage",
        format: LINEAGE_FORMAT,
        written: lineage,
        read: read_lineage,
        path: "/data/lineage",
        newer: newer_content,
    },
    Kind {
        name: "identity",
        format: IDENTITY_FORMAT,
        written: identity,
        read: read_identity,
        path: "/data/identity",
        newer: newer_content,
    },
    Kind {
        name: "peers",
        format: PINS_FORMAT,
        written: peers,
        read: read_peers,
        path: "/data/peers",
        newer: newer_content,
    },
    Kind {
        name: "members",
        format: PEER_DIRECTORY_FORMAT,
        written: || atomic(&peer_directory::encode(&configuration())),
        read: read_members,
        path: "/data/members",
        newer: newer_content,
    },
    Kind {
        name: "replicas",
        format: REPLICA_LIST_FORMAT,
        written: replicas,
        read: read_replicas,
        path: "/data/replicas",
        newer: newer_content,
    },
    Kind {
        name: "journal-paxos",
        format: JOURNAL_FORMAT,
        written: votes,
        read: read_journal::<Vote>,
        path: SEGMENT,
        newer: newer_header,
    },
    Kind {
        name: "journal-raft",
        format: JOURNAL_FORMAT,
        written: terms,
        read: read_journal::<Term>,
        path: SEGMENT,
        newer: newer_header,
    },
    Kind {
        name: "journal-sealed",
        format: JOURNAL_FORMAT_SEALED,
        written: sealed,
        read: read_journal::<String>,
        path: SEGMENT,
        newer: newer_header,
    },
    Kind {
        name: "checkpoint-store",
        format: CHECKPOINT_FORMAT,
        written: || checkpoint(&store(), &replies()),
        read: read_checkpoint::<Machine>,
        path: "/data/checkpoint-5",
        newer: newer_header,
    },
    Kind {
        name: "checkpoint-shards",
        format: CHECKPOINT_FORMAT,
        written: || checkpoint(&shards(), &replies()),
        read: read_checkpoint::<Machine>,
        path: "/data/checkpoint-5",
        newer: newer_header,
    },
    Kind {
        name: "backup",
        format: BACKUP_FORMAT,
        written: backup,
        read: read_backup,
        path: "/data/all.backup",
        newer: newer_header,
    },
    Kind {
        name: "checkpoint-shardmaster",
        format: CHECKPOINT_FORMAT,
        written: || checkpoint(&masters().0, &masters().1),
        read: read_checkpoint::<ShardMaster>,
        path: "/data/checkpoint-5",
        newer: newer_header,
    },
    Kind {
        name: "image-store",
        format: IMAGE_FORMAT,
        written: || atomic(&store().snapshot(Section::Part(1)).flatten().collect::<Vec<u8>>()),
        read: read_image,
        path: "/data/image-1-3",
        newer: newer_header,
    },
];

fn disk_with(path: &str, file: &[u8]) -> Arc<dyn Disk> {
    let disk = SimDisk::new(1);
    disk.plant(Path::new(path), file);
    Arc::new(disk)
}

/// The bytes of an atomic file.
fn atomic(content: &[u8]) -> Vec<u8> {
    let (disk, path) = (SimDisk::new(1), Path::new("/data/file"));
    disk.create_dir_all(Path::new(DIR)).unwrap();
    write_atomic(&disk, path, content).unwrap();
    disk.peek(path).unwrap()
}

fn ours() -> Expected {
    Expected { cluster_id: "blue".into(), node: 2, incarnation: 0xfeed_f00d, initial: true }
}

fn identity() -> Vec<u8> {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    DataDir::open(&disk, Path::new(DIR), &ours()).unwrap();
    sim.peek(Path::new("/data/identity")).unwrap()
}

fn read_identity(file: &[u8]) -> Decoded {
    let disk = disk_with("/data/identity", file);
    let expected = Expected { incarnation: 1, initial: false, ..ours() };
    let dir = DataDir::open(&disk, Path::new(DIR), &expected)?;
    let found = dir.identity();
    let (founder, incarnation) = (found.founder, found.incarnation);
    Ok(format!("{} {} {incarnation:x} founder={founder}", found.cluster_id, found.node))
}

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(0xfeed_f00d + u64::from(node)) }
}

fn peers() -> Vec<u8> {
    atomic(&encode_pins(vec![member(1), member(3)]))
}

/// The peers file from before it had a format number.
fn peers_of_format_0() -> Vec<u8> {
    atomic(&rmp_serde::to_vec(&vec![member(1), member(3)]).unwrap())
}

fn read_peers(file: &[u8]) -> Decoded {
    let disk = disk_with("/data/peers", file);
    let found = read_pins(disk.as_ref(), Path::new("/data/peers"))?;
    Ok(format!("{found:?}"))
}

/// A configuration with a readmitted founder and with joined nodes.
fn configuration() -> Members {
    let at = |port: u16| Address { peer: format!("h:{port}"), client: format!("h:{}", port + 1) };
    let generation = |number, incarnation, address| Generation {
        number,
        incarnation: Incarnation(incarnation),
        address,
    };
    Members {
        lives: [
            (NodeId(3), generation(1, 0xfeed, None)),
            (NodeId(4), generation(1, 0xf00d, Some(at(4)))),
            (NodeId(5), generation(0, 7, Some(at(6)))),
        ]
        .into(),
        ..Members::of([
            NodeId(1),
            NodeId(2),
            NodeId(3).in_generation(1),
            NodeId(4).in_generation(1),
        ])
    }
}

fn lineage() -> Vec<u8> {
    let [mut own, other] = [7, 8].map(|process| Lineage::default().opened_by(process).with_run(5));
    let member = Member { node: NodeId(2), incarnation: Incarnation(0xfeed) };
    own.on_reached(member, Some(&other.history())).unwrap();
    own.on_called(member, Some(&other.history())).unwrap();
    own.on_commits(member, 70);
    atomic(&own.encode())
}

fn read_lineage(file: &[u8]) -> Decoded {
    let path = "/data/lineage";
    let content = read_atomic(disk_with(path, file).as_ref(), Path::new(path)).unwrap().unwrap();
    let found = Lineage::from_bytes(&content).map_err(|why| format!("{path}: {why}"))?;
    Ok(format!("{found:?}"))
}

fn read_members(file: &[u8]) -> Decoded {
    let disk = disk_with("/data/members", file);
    let found = peer_directory::load(disk.as_ref(), Path::new("/data/members"))?;
    Ok(format!("{found:?}"))
}

fn replicas() -> Vec<u8> {
    let Members { voters, lives, .. } = position().configuration;
    let list = ReplicaList {
        division: Some(quorate_protocol::Division { voters, lives }),
        groups: [(GroupId(7), configuration())].into(),
        stays: [(GroupId(1), 2)].into(),
        discarded: [GroupId(1)].into(),
    };
    atomic(&list.encode())
}

fn read_replicas(file: &[u8]) -> Decoded {
    let found = ReplicaList::load(disk_with("/data/replicas", file).as_ref(), Path::new(DIR))?;
    Ok(format!("{found:?}"))
}

fn proposal(seq: u64) -> Proposal {
    let id = ProposalId { node: NodeId(2), life: u64::MAX, seq };
    Proposal::new(id, Bytes::from_static(b"a command"))
}

fn position() -> Position {
    let generation = Generation { number: 2, incarnation: Incarnation(0xfeed), address: None };
    let configuration = Members {
        division: None,
        lives: [(NodeId(4), generation)].into(),
        voters: [1, 2, 3].map(NodeId).into(),
        outgoing: [3, 4].map(NodeId).into(),
        learners: [NodeId(9)].into(),
    };
    Position { index: Index(5), log_index: 7, term: 2, configuration }
}

fn journal(hard_state: &impl Serialize, records: &[impl Serialize]) -> Vec<u8> {
    journal_with(OPTIONS, hard_state, records)
}

fn sealed() -> Vec<u8> {
    let options =
        JournalOptions { segment_bytes: 4 * 4096, zero_fill: true, may_align: true, ..OPTIONS };
    journal_with(options, &"hard state", &["one sector".to_string(), "two sectors ".repeat(50)])
}

fn journal_with(
    options: JournalOptions,
    hard_state: &impl Serialize,
    records: &[impl Serialize],
) -> Vec<u8> {
    let disk = SimDisk::new(1);
    let path = Path::new(SEGMENT);
    let dir = path.parent().unwrap();
    let (mut journal, _) = Journal::open(Arc::new(disk.clone()), dir, options).unwrap();
    journal.align();
    for (record, mark) in records.iter().zip(1..) {
        journal.append(&encode(record), mark).unwrap();
        journal.commit(&encode(hard_state)).unwrap();
    }
    disk.peek(path).unwrap()
}

fn read_journal<R: DeserializeOwned + std::fmt::Debug>(file: &[u8]) -> Decoded {
    let dir = Path::new(SEGMENT).parent().unwrap();
    let (_, records) = Journal::open(disk_with(SEGMENT, file), dir, OPTIONS)?;
    let records = records.iter().map(|record| rmp_serde::from_slice::<R>(record));
    let records = records.collect::<Result<Vec<R>, _>>()?;
    Ok(format!("{records:?}"))
}

fn votes() -> Vec<u8> {
    let ballot = Ballot::new(7, member(2));
    let marks = vec![(ballot, Round(8))];
    let hard_state = Vote::HardState { promised: ballot, marks, forgotten: Slot(2), intact: false };
    let entries = vec![(Slot(3), Some(proposal(1))), (Slot(4), None)];
    let voted = Vote::Voted { ballot, round: Round(1), entries, through: Round(0) };
    journal(&hard_state, &[Vote::Promised(ballot), voted])
}

fn terms() -> Vec<u8> {
    let hard_state = Term::HardState {
        term: Number(3),
        voted_for: Some(NodeId(1)),
        base: position(),
        fenced: Fenced::default(),
    };
    let configuration = position().configuration;
    let payloads =
        [Payload::NoOp, Payload::Command(proposal(2)), Payload::Configuration(configuration)];
    let entries = payloads.map(|payload| Entry { term: Number(3), payload });
    let records = [
        Term::Voted { term: Number(4), voted_for: None },
        Term::Appended { from: LogIndex(8), entries: entries.into() },
        Term::Installed { base: position() },
    ];
    journal(&hard_state, &records)
}

/// A machine with some keys.
fn store() -> Machine {
    let mut machine = Machine::whole();
    for (key, at) in ["a", "key", "{tag}key"].into_iter().zip(1..) {
        let put = Op::command(["set", key, &format!("value {at}")].map(str::to_owned));
        machine.execute_alone(At { index: Index(at), time_ms: at }, Command::Op(put));
    }
    machine
}

/// A group's state machine with shards in every phase of a migration.
fn shards() -> Machine {
    let (one, two) = (GroupId(1), GroupId(2));
    let mut machine = Machine::of_group(one);
    let owners = [[one, one, one, two], [two, two, one, one]];
    for (owners, number) in owners.into_iter().zip(1..) {
        let groups = [one, two].map(|group| (group, vec![NodeId(1), NodeId(2)]));
        let (owners, groups) = (owners.to_vec(), groups.into());
        let next = Arc::new(Configuration { splits: 0, number, owners, groups });
        machine.execute_alone(At { index: Index(number), time_ms: 9 }, Command::Configure(next));
    }
    let give_up = Command::GiveUp { shard: ShardId(0), number: 2 };
    machine.execute_alone(At { index: Index(3), time_ms: 9 }, give_up);
    machine
}

fn replies() -> Vec<Reply> {
    vec![Reply::Integer(-1), Reply::NotStored { old: Some(Bytes::from_static(b"o")) }]
}

/// The shardmaster's state machine and its replies.
fn masters() -> (ShardMaster, Vec<quorate_shardmaster::Reply>) {
    let mut machine = ShardMaster::default();
    let nodes = |group| (GroupId(group), vec![NodeId(1), NodeId(2), NodeId(3)]);
    let commands = [
        Administer::Form { shards: 4 },
        Administer::Join { groups: [nodes(1), nodes(2)].into() },
        Administer::Move { shard: ShardId(1), group: GroupId(2) },
    ];
    let replies = commands.into_iter().map(|command| machine.execute(command)).collect();
    (machine, replies)
}

/// Builds a checkpoint with one session and one origin. It is assembled in format 4, then passed
/// through the rsm's reader and writer.
fn checkpoint<M: ReplicatedMachine>(machine: &M, replies: &[M::Reply]) -> Vec<u8> {
    fn framed(what: &impl Serialize) -> Vec<u8> {
        let encoded = rmp_serde::to_vec(what).unwrap();
        [&(encoded.len() as u32).to_le_bytes(), &encoded[..]].concat()
    }
    let origins = BTreeMap::from([((NodeId(1), 5_u64), (1_u64, 40_u64))]);
    let scopes = vec![(0_u16, 50_u64, 0_u64), (7, 50, 1)];
    let heading = framed(&(position(), 60_u64, (origins, 50_u64), scopes));
    let replies: BTreeMap<u64, &M::Reply> = (3..).zip(replies).collect();
    let session = framed(&(1_u64 << 60, (3_u64, replies, 50_u64)));
    let machine = machine.snapshot(Section::Whole).flatten().collect::<Vec<u8>>();
    let content = [&4_u32.to_le_bytes()[..], &heading, &session, &machine].concat();
    atomic(&rewritten::<M>(&content).unwrap())
}

/// Re-encodes a checkpoint in the current format.
fn rewritten<M: ReplicatedMachine>(
    content: &[u8],
) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
    let found = Arc::new(Mutex::new(None));
    let place = found.clone();
    let to = Sender::from_fn(move |_, restored| *place.lock().unwrap() = Some(restored));
    let mut reader: Box<dyn Reader> = Restored::<M>::reader(to);
    reader.feed(content)?;
    reader.finish(Name::of_node(NodeId(1), Role::Files))?;
    let restored = found.lock().unwrap().take().expect("whoever wants it has it");
    Ok(restored.writer().flatten().collect())
}

fn read_checkpoint<M: ReplicatedMachine>(file: &[u8]) -> Decoded {
    let disk = disk_with("/data/checkpoint-5", file);
    let content = read_atomic(disk.as_ref(), Path::new("/data/checkpoint-5"))?.unwrap();
    rewritten::<M>(&content).map(|content| content.escape_ascii().to_string())
}

fn read_image(file: &[u8]) -> Decoded {
    let disk = disk_with("/data/image-1-3", file);
    let content = read_atomic(disk.as_ref(), Path::new("/data/image-1-3"))?.unwrap();
    let mut restore = Machine::restore();
    restore.feed(&Machine::whole().snapshot(Section::Head).flatten().collect::<Vec<u8>>())?;
    restore.begin_part(1)?;
    restore.feed(&content)?;
    let machine = restore.finish()?;
    Ok(machine.snapshot(Section::Whole).flatten().collect::<Vec<u8>>().escape_ascii().to_string())
}

/// A backup of two groups, with part of one group omitted.
fn backup() -> Vec<u8> {
    let point = |group: u32, shard: u16, state: HeldAs| {
        let held = vec![Held { shard: ShardId(shard), state, number: 3 }];
        Point { group, index: 70, configuration: 3, keys: 2, bytes: 11, held }
    };
    let heading = Heading {
        cluster_id: "blue".into(),
        engine: "raft".into(),
        program: "0.1.0".into(),
        taken_ms: 1_700_000_000_000,
        recovered: false,
        shards: 2,
        owners: vec![1, 2],
        groups: vec![point(1, 0, HeldAs::Served), point(2, 1, HeldAs::GivenUp)],
        libraries: vec![],
    };
    let mut encoder = Encoder::of_format(BACKUP_FORMAT);
    let mut file = encoder.begin(&heading).to_vec();
    for (group, pairs) in
        [(1, [("a", "one", 1), ("b", "", 7)]), (2, [("", "two", 2), ("c", "3", 9)])]
    {
        let mut block = encoder.pairs(group);
        for (key, value, version) in pairs {
            block.push(key.as_bytes(), value.as_bytes(), Version(version));
        }
        file.extend(block.finish());
    }
    file.extend(encoder.end());
    file
}

fn read_backup(file: &[u8]) -> Decoded {
    // Add the path, as the CLI does.
    let named = |error: BackupError| format!("/data/all.backup: {error}");
    let (mut decoder, heading) = Decoder::begin(file).map_err(named)?;
    let mut text = format!("{heading:?}");
    while let Some(block) = decoder.next_block().map_err(named)? {
        text += &format!("{block:?}");
    }
    Ok(text + &format!("{:?}", decoder.read()))
}

/// Sets the header's format number to 9. Its offset is the same in all kinds of file.
fn newer_header(file: &[u8]) -> Vec<u8> {
    let mut newer = file.to_vec();
    newer[4..8].copy_from_slice(&9_u32.to_le_bytes());
    let is_short = newer.starts_with(b"QRAF") || newer.starts_with(b"QRBK");
    let at = if is_short { 8 } else { 24 };
    let crc = crc32fast::hash(&newer[..at]);
    newer[at..at + 4].copy_from_slice(&crc.to_le_bytes());
    newer
}

/// Sets the format number to 9 in an atomic file whose content is a map that starts with `format`.
fn newer_content(file: &[u8]) -> Vec<u8> {
    let disk = disk_with("/data/file", file);
    let mut content = read_atomic(disk.as_ref(), Path::new("/data/file")).unwrap().unwrap();
    assert_eq!(content[1..8], *b"\xa6format");
    content[8] = 9;
    atomic(&content)
}

fn files() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")
}

/// Writes a file unless it exists.
fn keep(name: &str, file: &[u8]) {
    fs::create_dir_all(files()).unwrap();
    let path = files().join(name);
    if !path.exists() {
        fs::write(&path, file).unwrap();
    }
}

/// The committed files of a kind: format and bytes, the newest one last.
fn committed(kind: &Kind) -> Vec<(u32, Vec<u8>)> {
    let mut found = vec![];
    for format in 0..=kind.format {
        if let Ok(file) = fs::read(files().join(format!("{}-v{format}", kind.name))) {
            found.push((format, file));
        }
    }
    found
}

#[test]
fn files_written_by_every_release_are_readable() {
    for kind in &KINDS {
        let now = (kind.written)();
        if env::var("QUORATE_FORMATS").is_ok_and(|what| what == "write") {
            keep(&format!("{}-v{}", kind.name, kind.format), &now);
            keep("peers-v0", &peers_of_format_0());
        }
        let expected = (kind.read)(&now).unwrap();
        let committed = committed(kind);
        let newest = committed.last().map(|(format, _)| *format);
        assert_eq!(newest, Some(kind.format), "{}: its file is missing", kind.name);
        for (format, file) in committed {
            let read = (kind.read)(&file).map_err(|error| error.to_string());
            assert_eq!(read.as_ref(), Ok(&expected), "{}, format {format}", kind.name);
            assert!(
                format < kind.format || file == now,
                "{} is written in other bytes than format {format} was: raise its number",
                kind.name
            );
        }
    }
}

#[test]
fn every_format_sample_file_has_a_known_kind() {
    let known: Vec<String> = KINDS
        .iter()
        .flat_map(|kind| (0..=kind.format).map(|format| format!("{}-v{format}", kind.name)))
        .collect();
    for file in fs::read_dir(files()).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        assert!(known.contains(&name), "nothing reads {name}");
    }
}

#[test]
fn newer_format_error_names_the_file_both_versions_and_the_fix() {
    for kind in &KINDS {
        let newer = (kind.newer)(&(kind.written)());
        let error = (kind.read)(&newer).unwrap_err().to_string();
        for words in [kind.path, "format 9", "knows formats up to ", "use the newer version"] {
            assert!(error.contains(words), "{}: {error:?} lacks {words:?}", kind.name);
        }
    }
}

#[test]
fn checkpoint_with_an_unknown_format_number_is_rejected() {
    let disk = disk_with("/data/file", &checkpoint(&store(), &replies()));
    let mut content = read_atomic(disk.as_ref(), Path::new("/data/file")).unwrap().unwrap();
    content[..4].copy_from_slice(&9_u32.to_le_bytes());
    let error = rewritten::<Machine>(&content).unwrap_err().to_string();
    assert_eq!(error, format!("format 9, this version reads 4 to {CHECKPOINT_FORMAT}"));
}
