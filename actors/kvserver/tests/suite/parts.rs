//! An image's name determines its content (KV-2), whether the replica applied the whole log or
//! restored a checkpoint.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_kvserver::{Command, Machine, Op};
use quorate_protocol::{GroupId, NodeId, log::Index};
use quorate_rsm::{At, Part, ReplicatedMachine, machine::Section};
use quorate_shardmaster::Configuration;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

fn bytes_of(writer: quorate_rsm::Writer) -> Vec<u8> {
    writer.flatten().collect()
}

/// Restores a copy of `machine` from its images, or from one snapshot if `inline` is set.
fn restored(machine: &Machine, bytes_max: u64, inline: bool) -> Machine {
    let mut restore = Machine::restore();
    restore.set_marks(Index(0), &machine.layout(u64::MAX).marks);
    if inline {
        restore.feed(&bytes_of(machine.snapshot(Section::Whole))).unwrap();
        return restore.finish().unwrap();
    }
    restore.feed(&bytes_of(machine.snapshot(Section::Head))).unwrap();
    let mut parts = machine.layout(bytes_max).parts;
    // Use the order of a manifest.
    parts.sort_by_key(|part| part.number);
    for part in parts {
        restore.begin_part(part.number).unwrap();
        let image = bytes_of(machine.snapshot(Section::Part(part.number)));
        assert_eq!(image.len() as u64, part.bytes);
        image.chunks(97).for_each(|chunk| restore.feed(chunk).unwrap());
    }
    restore.finish().unwrap()
}

/// Builds configurations that assign all shards to the group, unassign some, and assign them again.
fn configure(number: u64) -> Command {
    let owner = |shard: u64| match (number + shard) % 3 {
        0 if number > 1 => GroupId(0),
        _ => GroupId(1),
    };
    let owners = (0..7).map(owner).collect();
    let groups = [(GroupId(1), vec![NodeId(1)])].into();
    Command::Configure(Arc::new(Configuration { splits: 0, number, owners, groups }))
}

fn op(rng: &mut ChaCha8Rng) -> Command {
    // Concentrate some keys in a few hash slots.
    let number = rng.random_range(0..150);
    let key = match number % 3 {
        0 => format!("{{tag{}}}{number}", number % 2),
        _ => format!("key{number}"),
    };
    let key = Bytes::from(key);
    let value = Bytes::from(vec![b'v'; rng.random_range(0..60)]);
    Command::Op(match rng.random_range(0..10) {
        0..5 => Op::command([Bytes::from("set"), key, value]),
        5 | 6 => Op::command([Bytes::from("append"), key, value]),
        // Often without effect.
        7 => Op::command([Bytes::from("getdel"), key]),
        _ => Op::command([Bytes::from("del"), key]),
    })
}

#[test]
fn images_with_the_same_name_are_identical_on_every_replica() {
    let (mut names, mut shared) = (0, 0);
    for seed in 0..sized(6, 24) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (bytes_max, sharded) = ([300, 1000, 5000][seed as usize % 3], seed % 2 == 1);
        let mut images = BTreeMap::<(u32, Index), Vec<u8>>::new();
        let first = if sharded { Machine::of_group(GroupId(1)) } else { Machine::whole() };
        let mut replicas = vec![first];
        for index in 1..=400 {
            let command = match sharded && index % 90 == 1 {
                true => configure(index / 90 + 1),
                false => op(&mut rng),
            };
            let at = At { index: Index(index), time_ms: index };
            let asked = |machine: &mut Machine| match machine.refusal(&command) {
                Some(refusal) => refusal,
                None => machine.execute_alone(at, command.clone()),
            };
            let replies: Vec<_> = replicas.iter_mut().map(asked).collect();
            assert!(replies.iter().all(|reply| *reply == replies[0]));
            if rng.random_range(0..25) > 0 {
                continue;
            }
            let parts: Vec<Part> = replicas[0].layout(bytes_max).parts;
            for machine in &replicas {
                assert_eq!(machine.layout(bytes_max).parts, parts, "seed {seed}, index {index}");
                assert_eq!(machine.layout(u64::MAX).marks, replicas[0].layout(u64::MAX).marks);
                for part in &parts {
                    let image = bytes_of(machine.snapshot(Section::Part(part.number)));
                    let known = images.entry((part.number, part.changed));
                    let known = known.or_insert_with(|| image.clone());
                    assert!(*known == image, "seed {seed}: {part:?} holds something else");
                    shared += 1;
                }
            }
            if replicas.len() < 4 {
                let inline = rng.random_bool(0.3);
                let restored = restored(&replicas[replicas.len() - 1], bytes_max, inline);
                assert_eq!(restored.store(), replicas[0].store());
                replicas.push(restored);
            }
        }
        names += images.len();
    }
    assert!(names > sized(250, 1000) && shared > 2 * names, "{names} images, seen {shared} times");
}

/// A format 4 checkpoint has no marks. A replica restored from it names its images differently
/// until they change, but equal names still imply equal content.
#[test]
fn replica_restored_from_format_4_never_reuses_an_image_name() {
    let (mut same, mut others) = (0, 0);
    for seed in 0..12 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut machine, mut images) = (Machine::whole(), BTreeMap::new());
        let mut late: Option<Machine> = None;
        for index in 1..=300 {
            let (at, command) = (At { index: Index(index), time_ms: 0 }, op(&mut rng));
            machine.execute_alone(at, command.clone());
            if let Some(late) = &mut late {
                late.execute_alone(at, command);
            } else if index == 100 + seed {
                let mut restore = Machine::restore();
                restore.set_marks(Index(index), &[]);
                restore.feed(&bytes_of(machine.snapshot(Section::Whole))).unwrap();
                late = Some(restore.finish().unwrap());
            }
            // A checkpoint may follow any entry.
            for machine in [Some(&machine), late.as_ref()].into_iter().flatten() {
                for Part { number, changed, .. } in machine.layout(1000).parts {
                    let image = bytes_of(machine.snapshot(Section::Part(number)));
                    let known = images.entry((number, changed)).or_insert_with(|| image.clone());
                    assert!(*known == image, "seed {seed}: {number} of {changed:?}");
                }
            }
            if let Some(late) = &late {
                assert_eq!(late.store(), machine.store());
                match late.layout(1000).parts == machine.layout(1000).parts {
                    true => same += 1,
                    false => others += 1,
                }
            }
        }
    }
    assert!(same > 0 && others > 0, "{same} {others}");
}

#[test]
fn write_changes_only_the_snapshot_part_of_its_key() {
    let mut machine = Machine::whole();
    let put =
        |key: String| Command::Op(Op::command([b"set".to_vec(), key.into_bytes(), vec![7; 100]]));
    for index in 1..=4000 {
        machine.execute_alone(At { index: Index(index), time_ms: 0 }, put(format!("key{index}")));
    }
    let before = machine.layout(10_000).parts;
    assert!(before.len() > 40, "{} parts", before.len());
    let at = |index| At { index: Index(index), time_ms: 0 };
    machine.execute_alone(at(4001), put("key7".into()));
    // Deleting an absent key changes nothing, and neither does a failed command.
    machine.execute_alone(at(4002), Command::Op(Op::command(["del", "nothing"])));
    machine.execute_alone(at(4003), Command::Op(Op::command(["incr", "key9"])));
    let after = machine.layout(10_000).parts;
    assert_eq!(before.len(), after.len());
    let changed: Vec<_> = before.iter().zip(&after).filter(|(one, other)| one != other).collect();
    assert_eq!(changed.len(), 1);
    assert_eq!(changed[0].1.changed, Index(4001));
    assert_eq!(machine.layout(u64::MAX).parts.len(), 1, "a part that holds everything");
}

#[test]
fn restore_rejects_an_inconsistent_set_of_parts() {
    let mut machine = Machine::whole();
    let put = Op::command(["set", "foo", "bar"]);
    machine.execute_alone(At { index: Index(1), time_ms: 0 }, Command::Op(put));
    let (head, all) =
        (bytes_of(machine.snapshot(Section::Head)), bytes_of(machine.snapshot(Section::Whole)));
    let image = bytes_of(machine.snapshot(Section::Part(1)));
    let restore = |begin: &[u8], parts: &[u32], content: &[u8]| {
        let mut restore = Machine::restore();
        restore.feed(begin)?;
        for part in parts {
            restore.begin_part(*part)?;
            restore.feed(content)?;
        }
        restore.finish().map(|machine| machine.statistics().size)
    };
    assert_eq!(restore(&head, &[1], &image).unwrap(), (1, 6));
    assert_eq!(restore(&head, &[3], &image).unwrap(), (1, 6), "slot 12182 is in the upper half");
    for (begin, parts, content) in [
        (&head, &[2][..], &image),
        (&head, &[1, 1], &image),
        (&head, &[1, 3], &image),
        (&head, &[0], &image),
        (&head, &[512], &image),
        (&all, &[1], &image),
        (&head, &[1], &image[..image.len() - 1].to_vec()),
        (&head[..2].to_vec(), &[1], &image),
    ] {
        assert!(restore(begin, parts, content).is_err(), "{parts:?} of {} bytes", content.len());
    }
    let mut strange = Machine::restore();
    strange.set_marks(Index(0), &[(256, Index(3))]);
    strange.feed(&all).unwrap();
    assert!(strange.finish().is_err(), "a mark of a unit that there is not");
}
