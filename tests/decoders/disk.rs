//! Decoders of on-disk data: the journal, atomic files and checkpoints.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use quorate_cluster::lineage::Lineage;
use quorate_kvserver::{
    Command, Machine, Op, Reply, Restore, Store,
    backup::{BackupError, Decoder, Encoder, Heading},
};
use quorate_node::peer_directory;
use quorate_persistence::{
    AtomicReader, DataDir, Disk, Expected, Head, Identity, Image, Journal, JournalError,
    JournalOptions, SimDisk, encode_pins, manifest_head, read_atomic, read_pins, write_atomic,
};
use quorate_protocol::{
    Address, Change, Configuration as Members, FeatureLevel, GroupId, Incarnation, Member, Name,
    NodeId, Role, log::Index,
};
use quorate_redis::{DeltaRestore, Unsaved, snapshot_parts::units_of};
use quorate_rsm::{At, ReplicatedMachine, Restored, machine::Section};
use quorate_runtime::Sender;
use quorate_shardmaster::{Configuration, ShardId};
use serde::Serialize;

use super::nodes::{position, replies};
use crate::damage::{Bound, Target};

const JOURNAL: &str = "/data/journal";
const OPTIONS: JournalOptions =
    JournalOptions { segment_bytes: 1024, zero_fill: false, may_align: false, seed: 9 };

fn open(disk: &SimDisk) -> Result<Vec<Bytes>, JournalError> {
    let (_, records) = Journal::open(Arc::new(disk.clone()), Path::new(JOURNAL), OPTIONS)?;
    Ok(records)
}

/// Corrupts the first or the last segment of a journal, in format 1 or with sealed sectors.
pub(super) fn journal(begins: bool, is_sealed: bool) -> Target {
    let disk = SimDisk::new(1);
    let sealed =
        JournalOptions { segment_bytes: 4 * 4096, zero_fill: true, may_align: true, ..OPTIONS };
    let options = if is_sealed { sealed } else { OPTIONS };
    let (mut journal, _) =
        Journal::open(Arc::new(disk.clone()), Path::new(JOURNAL), options).unwrap();
    journal.align();
    for slot in 1..=12_u64 {
        journal
            .append(format!("record {slot} {}", "x".repeat(20 * slot as usize)).as_bytes(), slot)
            .unwrap();
        journal.commit(b"preamble").unwrap();
    }
    drop(journal);
    let segments: Vec<PathBuf> = disk
        .files()
        .into_iter()
        .filter(|file| file.extension().is_some_and(|end| end == "seg"))
        .collect();
    assert!(segments.len() >= 3, "several segments");
    let written = open(&disk).unwrap();
    let file = if begins { segments.first() } else { segments.last() }.unwrap().clone();
    let sample = disk.peek(&file).unwrap();
    assert_eq!(sample[4], 1 + 2 * u8::from(is_sealed), "the format");
    let words: &[&[u8]] = &[b"QRJS", b"QRJB", b"End."];
    Target::new(vec![sample], words, Bound { base: 1 << 20, per_byte: 40 }, move |input, _| {
        let disk = disk.fork();
        disk.plant(&file, input);
        match open(&disk) {
            Err(JournalError::Corrupt { file: named, .. }) => {
                assert!(segments.contains(&named), "{} is named", named.display());
                false
            }
            Err(_) => false,
            Ok(found) => {
                // Recovery invents no record and keeps none that follows the corruption.
                assert!(
                    written.starts_with(&found) || written.ends_with(&found),
                    "{} records of {}",
                    found.len(),
                    written.len()
                );
                assert_eq!(open(&disk).unwrap(), found, "opened again it is the same");
                true
            }
        }
    })
}

pub(super) fn atomic_files() -> Target {
    let path = Path::new("/data/file");
    let contents: [&[u8]; 3] = [b"", b"a few bytes", &[7; 3000]];
    let samples = contents.map(|content| {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        write_atomic(&disk, path, content).unwrap();
        disk.peek(path).unwrap()
    });
    let disk = SimDisk::new(2);
    disk.create_dir_all(Path::new("/data")).unwrap();
    Target::new(samples.into(), &[b"QRAF"], Bound::SMALL, move |input, _| {
        disk.plant(path, input);
        let Ok(found) = read_atomic(&disk, path) else { return false };
        let found = found.expect("the file is there");
        assert!(contents.contains(&&found[..]), "nobody wrote this: {}", found.escape_ascii());
        let mut reader = AtomicReader::open(&disk, path).unwrap().unwrap();
        let mut again = vec![];
        while let Some(chunk) = reader.next_chunk().unwrap() {
            again.extend(chunk);
        }
        assert_eq!(again, found);
        true
    })
}

/// Corrupts an identity but keeps its checksum valid, as if other code had written it.
pub(super) fn identities() -> Target {
    let identity = Identity {
        format: 1,
        cluster_id: "test".into(),
        node: 2,
        incarnation: 77,
        founder: true,
        foreign: vec![],
    };
    let sample = rmp_serde::to_vec_named(&identity).unwrap();
    let expected = Expected { cluster_id: "test".into(), node: 2, incarnation: 1, initial: false };
    Target::new(vec![sample], &[b"format", b"\xa6"], Bound::SERDE, move |input, _| {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        write_atomic(&disk, Path::new("/data/identity"), input).unwrap();
        let disk: Arc<dyn Disk> = Arc::new(disk);
        match DataDir::open(&disk, Path::new("/data"), &expected) {
            Ok(dir) => {
                let found = dir.identity();
                assert_eq!((found.cluster_id.as_str(), found.node), ("test", 2));
                true
            }
            Err(_) => false,
        }
    })
}

/// Corrupts pins but keeps their checksum valid. Covers files with and without a format number.
pub(super) fn pins() -> Target {
    let path = Path::new("/data/peers");
    let incarnation = Incarnation(0xfeed_f00d);
    let members: Vec<Member> = [2, 1].map(|node| Member { node: NodeId(node), incarnation }).into();
    let samples = vec![encode_pins(members.clone()), rmp_serde::to_vec(&members).unwrap()];
    Target::new(samples, &[b"format", b"members"], Bound::SERDE, move |input, _| {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        write_atomic(&disk, path, input).unwrap();
        let Ok(found) = read_pins(&disk, path) else { return false };
        write_atomic(&disk, path, &encode_pins(found.clone())).unwrap();
        assert_eq!(read_pins(&disk, path), Ok(found), "written again it is the same");
        true
    })
}

pub(super) fn lineages() -> Target {
    let peer = Member { node: NodeId(2), incarnation: Incarnation(5) };
    let mut lineage = Lineage::default().opened_by(7).with_run(9);
    let history = lineage.history();
    lineage.on_reached(peer, Some(&history)).and(lineage.on_called(peer, Some(&history))).unwrap();
    Target::new(vec![lineage.encode()], &[b"format", b"commits"], Bound::SERDE, |input, _| {
        let Ok(found) = Lineage::from_bytes(input) else { return false };
        let found = found.with_run(u64::MAX);
        assert_eq!(
            Lineage::from_bytes(&found.encode()).ok(),
            Some(found),
            "written again it is the same"
        );
        true
    })
}

pub(super) fn rosters() -> Target {
    let formed = Members::of([1, 2, 3].map(NodeId));
    let address = Address { peer: "127.0.0.1:7204".into(), client: "host:7004".into() };
    let joined = formed.after(&Change::Join { ticket: Incarnation(9), address }).unwrap();
    let samples =
        [formed, joined, position().configuration].map(|known| peer_directory::encode(&known));
    Target::new(samples.into(), &[b"format", b"address"], Bound::SERDE, move |input, _| {
        let Ok(found) = peer_directory::from_bytes(input) else { return false };
        let again = peer_directory::from_bytes(&peer_directory::encode(&found));
        assert_eq!(again.ok(), Some(found), "written again it is the same");
        true
    })
}

fn encoded(store: &Store) -> Vec<u8> {
    store.snapshot().encode_chunks().flatten().collect()
}

pub(super) fn machines() -> Target {
    let put = |store: &mut Store, key: &[u8], value: &[u8]| {
        store.apply(&Op::command([b"set", key, value].map(<[u8]>::to_vec)));
    };
    let mut stores = vec![Store::new(); 3];
    put(&mut stores[1], b"k", b"v");
    for number in 0..20_u32 {
        put(&mut stores[2], format!("key{number}").as_bytes(), &vec![b'v'; number as usize * 9]);
    }
    let samples: Vec<Vec<u8>> = stores.iter().map(encoded).collect();
    // Even an empty store allocates a table of all hash slots.
    Target::new(samples, &[b"quorate-kv"], Bound { base: 8 << 20, per_byte: 100 }, |input, rng| {
        let restored = |pieces: &[&[u8]]| {
            let mut restore = Restore::new();
            pieces.iter().try_for_each(|piece| restore.feed(piece))?;
            restore.finish()
        };
        let whole = restored(&[input]);
        let in_pieces = restored(&rng.pieces(input));
        match (&whole, &in_pieces) {
            (Ok(whole), Ok(in_pieces)) => assert_eq!(whole, in_pieces),
            (whole, in_pieces) => {
                assert_eq!(whole.is_ok(), in_pieces.is_ok(), "pieces make a difference");
            }
        }
        let Ok(store) = whole else { return false };
        assert_eq!(encoded(&store), input, "one store, one encoding");
        true
    })
}

/// Decodes a checkpoint.
fn restored(pieces: &[&[u8]]) -> Option<Restored<Machine>> {
    let found = Arc::new(Mutex::new(None));
    let place = found.clone();
    let to = Sender::from_fn(move |_, restored| *place.lock().unwrap() = Some(restored));
    let mut reader = Restored::<Machine>::reader(to);
    pieces.iter().try_for_each(|piece| reader.feed(piece)).ok()?;
    reader.finish(Name::of_node(NodeId(1), Role::Files)).ok()?;
    let restored = found.lock().unwrap().take();
    Some(restored.expect("the reader has sent its result"))
}

/// A group's state machine with shards in every phase of a migration.
fn sharded() -> Machine {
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
    assert_eq!(machine.execute_alone(At { index: Index(3), time_ms: 9 }, give_up), Reply::Count(1));
    machine
}

/// The full state of a replica: the state machine, sessions and origins.
pub(super) fn checkpoints() -> Target {
    fn framed(what: &impl Serialize) -> Vec<u8> {
        let encoded = rmp_serde::to_vec(what).unwrap();
        [&(encoded.len() as u32).to_le_bytes(), &encoded[..]].concat()
    }
    let origins = BTreeMap::from([((NodeId(1), 5_u64), (1_u64, 40_u64))]);
    let scopes = vec![(0_u16, 50_u64, 0_u64), (7, 50, 2)];
    let heading = framed(&(position(), 60_u64, (origins, 50_u64), scopes));
    let replies: BTreeMap<u64, Reply> = (3..).zip(replies()).collect();
    let session = |client: u64| framed(&(client, (3_u64, &replies, 50_u64)));
    // Cover format 4, which is still readable, and the current format with its image table and
    // marks.
    let format = 4_u32.to_le_bytes().to_vec();
    let [coordinator, lender] = super::loans::exchange().midway;
    let mut samples = [Machine::whole(), sharded(), coordinator, lender].map(|machine| {
        let machine = machine.snapshot(Section::Whole).flatten().collect::<Vec<u8>>();
        [&format[..], &heading, &session(1), &session(1 << 60), &machine].concat()
    });
    samples[1] = restored(&[&samples[1]]).unwrap().writer().flatten().collect();
    let bound = Bound { base: 16 << 20, per_byte: 400 };
    Target::new(samples.to_vec(), &[b"quorate-kv"], bound, |input, rng| {
        let written =
            |restored: Restored<Machine>| restored.writer().flatten().collect::<Vec<u8>>();
        let whole = restored(&[input]).map(written);
        let in_pieces = restored(&rng.pieces(input)).map(written);
        assert_eq!(whole.is_some(), in_pieces.is_some(), "pieces make a difference");
        let (Some(whole), Some(in_pieces)) = (whole, in_pieces) else { return false };
        assert_eq!(whole, in_pieces);
        let again = restored(&[&whole]).map(written);
        assert_eq!(again, Some(whole), "one state, one encoding");
        true
    })
}

/// A manifest, followed by the single image that it lists.
pub(super) fn images() -> Target {
    let mut machine = Machine::whole();
    let samples = [0, 1, 40].map(|keys| {
        for number in 0..keys {
            let put = Op::command(["set".to_owned(), format!("key{number}"), "value".to_owned()]);
            machine.execute_alone(At { index: Index(7), time_ms: 9 }, Command::Op(put));
        }
        let image = Image { part: 1, index: 7, bytes: 100, sum: 5 };
        let head = machine.snapshot(Section::Head).flatten();
        let content = head.chain(machine.snapshot(Section::Part(1)).flatten()).collect::<Vec<u8>>();
        [&manifest_head(&[image])[..], &content].concat()
    });
    let bound = Bound { base: 16 << 20, per_byte: 400 };
    Target::new(samples.to_vec(), &[b"quorate-kv"], bound, |input, rng| {
        let Ok(Head::Manifest(images, used)) = Head::parse(input) else { return false };
        let again = manifest_head(&images);
        assert_eq!(Head::parse(&again).unwrap(), Head::Manifest(images.clone(), again.len()));
        // An empty table of shards, and an empty store.
        let head: Vec<u8> = Machine::whole().snapshot(Section::Head).flatten().collect();
        let rest = &input[used..];
        let Some(rest) = rest.strip_prefix(&head[..]) else { return false };
        let restored = |pieces: &[&[u8]]| {
            let mut restore = Machine::restore();
            restore.feed(&head)?;
            images.iter().try_for_each(|image| restore.begin_part(image.part))?;
            pieces.iter().try_for_each(|piece| restore.feed(piece))?;
            restore.finish()
        };
        let whole = restored(&[rest]);
        assert_eq!(whole.is_ok(), restored(&rng.pieces(rest)).is_ok(), "pieces differ");
        let (Ok(machine), [image]) = (whole, &images[..]) else { return false };
        if units_of(image.part).is_none() {
            // A delta has more than one encoding.
            return false;
        }
        assert_eq!(
            machine.snapshot(Section::Part(image.part)).flatten().collect::<Vec<u8>>(),
            rest
        );
        true
    })
}

/// A delta to a store with keys of all types.
pub(super) fn deltas() -> Target {
    fn run(store: &mut Store, lines: &str) {
        // With this key, a collection is large enough to be edited.
        let prefix = format!("{{3560}}{:256}", "");
        for line in lines.split(", ") {
            store.apply(&Op::command(line.split(' ').map(|word| word.replace('@', &prefix))));
        }
    }
    let mut base = Store::new();
    base.set_level(FeatureLevel::NEWEST);
    run(
        &mut base,
        "set @k v, rpush @l a b c, sadd @s 1 2, zadd @z 1 a 2 b, hset @h a 1 b 2, xadd @x 1 f v",
    );
    let samples = [
        "set @k w ex 9, set @new v, del @s",
        "lset @l 1 x, sadd @s 3, zadd @z 3 a, rpush @other a",
        "hset @h c 3, hexpire @h 9 fields 1 a, xadd @x 2 f w, xgroup create @x g 0",
    ];
    let samples = samples.map(|lines| {
        let mut store = base.clone();
        store.take_unsaved();
        run(&mut store, lines);
        // The hash tag belongs to the first region.
        let changes = store.take_unsaved().swap_remove(0).filter(Unsaved::is_changed).unwrap();
        store.delta(0, changes).flatten().collect::<Vec<u8>>()
    });
    let bound = Bound { base: 16 << 20, per_byte: 400 };
    Target::new(samples.to_vec(), &[b"{3560}"], bound, move |input, rng| {
        let applied = |pieces: &[&[u8]]| {
            let (mut store, mut delta) = (base.clone(), DeltaRestore::new(0));
            pieces.iter().try_for_each(|piece| delta.feed(&mut store, piece))?;
            delta.finish().map(|()| store)
        };
        let whole = applied(&[input]);
        assert_eq!(whole, applied(&rng.pieces(input)), "pieces make a difference");
        let Ok(mut store) = whole else { return false };
        run(&mut store, "lpop @l, spop @s, zpopmin @z, hgetall @h, xrange @x - +, get @k");
        true
    })
}

/// Decodes and re-encodes a whole backup.
fn backed_up(input: impl std::io::Read) -> Result<(Heading, Vec<u8>, u64), BackupError> {
    let (mut decoder, heading) = Decoder::begin(input)?;
    let mut encoder = Encoder::default();
    let mut again = encoder.begin(&heading).to_vec();
    while let Some(block) = decoder.next_block()? {
        let mut pairs = encoder.pairs(block.group);
        block.pairs.iter().for_each(|pair| pairs.push(&pair.key, &pair.value, pair.version));
        again.extend(pairs.finish());
    }
    assert_eq!(decoder.read(), encoder.written());
    again.extend(encoder.end());
    Ok((heading, again, decoder.offset()))
}

/// Backup files, which may come from untrusted storage.
pub(super) fn backups() -> Target {
    let sample = |machine: Machine| {
        let machine = Arc::new(machine.capture(Index(7)));
        let heading = Heading { cluster_id: "test".into(), ..Heading::default() };
        machine.stream(1, heading).flatten().collect::<Vec<u8>>()
    };
    let mut whole = Machine::whole();
    for number in 0..20_u32 {
        let (key, version) = (format!("key{number}"), (number + 1).to_string());
        let value = vec![b'v'; number as usize * 9];
        let op = Op::command([b"vrestore".to_vec(), key.into(), value, version.into()]);
        whole.execute_alone(At { index: Index(1), time_ms: 9 }, op.into());
    }
    let samples = [Machine::whole(), whole, sharded()].map(sample);
    Target::new(samples.into(), &[b"QRBK", b"\x02", b"\x03"], Bound::SERDE, |input, rng| {
        let pieces = rng.pieces(input);
        let in_pieces: Box<dyn std::io::Read + '_> =
            pieces.into_iter().fold(Box::new(std::io::empty()), |all, piece| {
                Box::new(std::io::Read::chain(all, piece))
            });
        let whole = backed_up(input).map_err(|error| error.to_string());
        let in_pieces = backed_up(in_pieces).map_err(|error| error.to_string());
        assert_eq!(whole, in_pieces, "pieces make a difference");
        let Ok((heading, again, offset)) = whole else { return false };
        assert_eq!(offset, input.len() as u64, "something follows");
        // Re-encoding drops unknown fields of the heading.
        let (found, same, _) = backed_up(&again[..]).expect("own bytes");
        assert_eq!((found, same), (heading, again));
        true
    })
}
