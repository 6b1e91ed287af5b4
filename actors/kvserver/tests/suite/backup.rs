//! Backups match the captured state, detect any corrupt byte, and contain exactly one valid copy of
//! a migrating shard.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kvserver::{
    Command, HashSlot, Machine, Op, Pair, Version,
    backup::{
        BackupError, Capture, Decoder, Heading, Held, HeldAs, Point,
        plan::{NoPlan, plan, rescue},
    },
};
use quorate_protocol::{GroupId, NodeId, log::Index};
use quorate_rsm::At;
use quorate_shardmaster::{Configuration, ShardId};

const AT: At = At { index: Index(1), time_ms: 0 };

fn put(machine: &mut Machine, key: &str, value: Bytes, version: u64) {
    let (key, version) = (Bytes::from(key.to_string()), Bytes::from(version.to_string()));
    let op = Op::command([Bytes::from("vrestore"), key, value, version]);
    machine.execute_alone(AT, op.into());
}

fn streamed(capture: Capture) -> Vec<u8> {
    let heading = Heading { cluster_id: "test".into(), ..Heading::default() };
    Arc::new(capture).stream(1, heading).flatten().collect()
}

fn read(bytes: &[u8]) -> Result<(Heading, Vec<Pair>), BackupError> {
    let (mut decoder, heading) = Decoder::begin(bytes)?;
    let mut pairs = vec![];
    while let Some(block) = decoder.next_block()? {
        pairs.extend(block.pairs);
    }
    assert_eq!(decoder.read().keys, pairs.len() as u64);
    Ok((heading, pairs))
}

#[test]
fn backup_capture_is_unaffected_by_later_writes() {
    let mut machine = Machine::whole();
    for number in 0..300_u64 {
        // Use a single hash slot, so that blocks end within a slot.
        put(&mut machine, &format!("{{x}}{number}"), vec![1; 5000].into(), number + 1);
    }
    let capture = machine.capture(Index(9));
    let before = streamed(capture.clone());
    put(&mut machine, "later", "v".into(), 1);
    machine.execute_alone(AT, Op::command(["del", "{x}7"]).into());
    assert_eq!(streamed(capture), before);
    let (heading, pairs) = read(&before).unwrap();
    assert_eq!((heading.groups[0].index, heading.groups[0].keys), (9, 300));
    assert_eq!(pairs.len(), 300);
    assert!(pairs.iter().all(|pair| pair.key != "later" && pair.value.len() == 5000));
    let versions: u64 = pairs.iter().map(|pair| pair.version.0).sum();
    assert_eq!(versions, 300 * 301 / 2);
    assert_eq!(read(&streamed(machine.capture(Index(10)))).unwrap().1.len(), 300);
}

#[test]
fn backup_corruption_and_truncation_are_detected_at_every_offset() {
    let mut machine = Machine::whole();
    for number in 0..10_u64 {
        put(&mut machine, &format!("k{number}"), vec![2; 20].into(), 1);
    }
    let whole = streamed(machine.capture(Index(9)));
    read(&whole).unwrap();
    for at in 0..whole.len() {
        for bit in [0, 7] {
            let mut changed = whole.clone();
            changed[at] ^= 1 << bit;
            match read(&changed) {
                Err(BackupError::Damaged { offset, .. }) => assert!(offset <= at as u64, "{at}"),
                Err(BackupError::NotABackup) => assert!(at < 4),
                other => panic!("byte {at}: {other:?}"),
            }
        }
        match read(&whole[..at]) {
            Err(BackupError::Damaged { offset, .. }) => assert!(offset <= at as u64, "{at}"),
            Err(BackupError::NotABackup) => assert!(at < 4),
            other => panic!("cut at {at}: {other:?}"),
        }
    }
    let more = [&whole[..], &[0]].concat();
    assert!(matches!(read(&more), Err(BackupError::Damaged { .. })));
}

/// Builds a heading for four shards: `s` served, `l` leaving, `g` given up, `a` awaited, `-`
/// absent. A trailing digit is the configuration number.
fn group(group: u32, configuration: u64, owners: [u32; 4], shards: &str) -> Heading {
    let held = |(place, what): (usize, &str)| {
        let (state, number) = what.split_at(1);
        let state = match state {
            "s" => HeldAs::Served,
            "l" => HeldAs::Leaving,
            "g" => HeldAs::GivenUp,
            "a" => HeldAs::Awaited,
            _ => return None,
        };
        let number = number.parse().unwrap_or(configuration);
        Some(Held { shard: ShardId(place as u16), state, number })
    };
    let held = shards.split(' ').enumerate().filter_map(held).collect();
    let point = Point { group, configuration, held, ..Point::default() };
    Heading { shards: 4, owners: owners.to_vec(), groups: vec![point], ..Heading::default() }
}

#[test]
fn backup_plan_picks_the_shard_copy_with_all_acknowledged_writes() {
    let owners = [1, 1, 2, 0];
    let two = |one: &str, two: &str| plan(&[group(1, 5, owners, one), group(2, 5, owners, two)]);
    let sources =
        |plan: Result<quorate_kvserver::backup::plan::Plan, NoPlan>| plan.unwrap().sources;
    let all = [Some(1), Some(1), Some(2), None];
    assert_eq!(sources(two("s s - -", "- - s -")), all);
    // The old owner still has a copy, but only the new owner has the later writes.
    assert_eq!(sources(two("s s g5 -", "g4 - s -")), all);
    // The shard has not arrived, so its sender has the complete copy.
    assert_eq!(sources(two("s s l5 -", "- - a5 -")), [Some(1), Some(1), Some(1), None]);
    assert_eq!(sources(two("s s g5 -", "- - a5 -")), [Some(1), Some(1), Some(1), None]);
    let moving = |shard: u16, owner: u32| Err(NoPlan::Moving { shard: ShardId(shard), owner });
    // The sender deleted the shard between the captures, or its copy is from an older
    // configuration.
    assert_eq!(two("s s - -", "- - a5 -"), moving(2, 2));
    assert_eq!(two("s s g4 -", "- - a5 -"), moving(2, 2));
    assert_eq!(two("s - - -", "- - s -"), moving(1, 1));
    let apart = plan(&[group(1, 5, owners, "s s - -"), group(2, 4, owners, "- - s -")]);
    assert_eq!(apart, Err(NoPlan::Apart { behind: (2, 4), ahead: (1, 5) }));
    assert!(apart.unwrap_err().passes());
    let alone = plan(&[group(1, 5, owners, "s s - -")]);
    assert_eq!(alone, Err(NoPlan::Missing { owner: 2, shard: ShardId(2) }));
    assert_eq!(plan(&[]), Err(NoPlan::Nothing));
    let whole = Heading { groups: vec![Point::default()], ..Heading::default() };
    assert!(plan(std::slice::from_ref(&whole)).unwrap().takes(0, 77));
    // A group without a configuration looks like an unsharded store.
    let fresh = plan(&[whole.clone(), group(1, 5, owners, "s s - -")]);
    assert_eq!(fresh, Err(NoPlan::Apart { behind: (0, 0), ahead: (1, 5) }));
    let second = Point { group: 1, ..Point::default() };
    let second = Heading { groups: vec![second], ..Heading::default() };
    assert_eq!(plan(&[whole.clone(), second]), Err(NoPlan::Unformed));
    let other = Heading { cluster_id: "other".into(), ..whole.clone() };
    assert_eq!(plan(&[whole, other]), Err(NoPlan::Unlike));
}

#[test]
fn rescue_plan_picks_the_newest_shard_copies_and_lists_missing_shards() {
    let owners = [1, 1, 2, 3];
    let (plan, missing, old) =
        rescue(&[group(1, 5, owners, "s a5 g5 -"), group(2, 4, [1, 2, 1, 3], "g4 s a4 -")]);
    assert_eq!(plan.sources, [Some(1), Some(2), Some(1), None]);
    assert_eq!(missing, [ShardId(3)]);
    assert_eq!(old, [ShardId(1), ShardId(2)]);
}

#[test]
fn backup_skips_incoming_shards_and_includes_frozen_outgoing_shards() {
    let (one, two) = (GroupId(1), GroupId(2));
    let mut machine = Machine::of_group(one);
    let configure = |machine: &mut Machine, number: u64, owners: [GroupId; 2]| {
        let groups = [one, two].map(|group| (group, vec![NodeId(1)])).into();
        let next = Arc::new(Configuration { splits: 0, number, owners: owners.to_vec(), groups });
        machine.execute_alone(AT, Command::Configure(next));
    };
    configure(&mut machine, 1, [one, two]);
    let keys: Vec<String> = (0..40).map(|number| format!("k{number}")).collect();
    let shard = |key: &str| ShardId::of_slot(HashSlot::of(key.as_bytes()).number(), 2);
    for key in &keys {
        put(&mut machine, key, "v".into(), 3);
    }
    configure(&mut machine, 2, [two, one]);
    let capture = machine.capture(Index(7));
    assert_eq!(capture.owners, [2, 1]);
    let states: Vec<_> = capture.places.iter().map(|held| (held.state, held.number)).collect();
    assert_eq!(states, [(HeldAs::Leaving, 2), (HeldAs::Awaited, 2)]);
    machine.execute_alone(AT, Command::GiveUp { shard: ShardId(0), number: 2 });
    let capture = machine.capture(Index(8));
    assert_eq!(capture.places[0].state, HeldAs::GivenUp);
    let (_, pairs) = read(&streamed(capture)).unwrap();
    let own = keys.iter().filter(|key| shard(key) == ShardId(0)).count();
    // Writes to another group's shards were rejected, so only some keys exist.
    assert!(own > 5 && own < 35);
    assert_eq!(pairs.iter().filter(|pair| pair.version == Version(3)).count(), pairs.len());
}
