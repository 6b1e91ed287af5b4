//! Tests WATCH on an absent key: it detects that the key was created and deleted, and ignores other
//! keys in the hash slot.

use quorate_kvserver::{Command, Machine, Need, Op, Reply, Value, Version, Watched};
use quorate_protocol::FeatureLevel;
use quorate_rsm::ReplicatedMachine;
use quorate_shardmaster::ShardId;

use crate::{
    groups::configuration,
    loans::{Store, atomic, checkpoint, key, op},
    log::Log,
};

fn fetch(keys: &str) -> Op {
    let call = op(&format!("version {keys}")).call().expect("a command").clone();
    Op::Fetch { call, need: Need::Version }
}

fn conditions(reply: Reply) -> Vec<Watched> {
    match reply {
        Reply::Copies(copies) => copies.conditions(),
        reply => panic!("{reply:?}"),
    }
}

fn watch(store: &mut Store, keys: &str) -> Vec<Watched> {
    conditions(store.run(fetch(keys)))
}

fn exec(conditions: &[Watched]) -> Op {
    Op::Atomic { conditions: conditions.to_vec(), ops: vec![] }
}

fn holds(store: &mut Store, conditions: &[Watched]) -> bool {
    match store.run(exec(conditions)) {
        Reply::Each(_) => true,
        Reply::NotStored { .. } => false,
        reply => panic!("{reply:?}"),
    }
}

fn create_and_delete(store: &mut Store, key: &str) {
    store.ask(&format!("set {key} 1"));
    assert_eq!(store.ask(&format!("del {key}")), Value::Integer(1));
}

fn restored(machine: &Machine) -> Machine {
    let mut restore = Machine::restore();
    checkpoint(machine).chunks(7).for_each(|bytes| restore.feed(bytes).unwrap());
    let mut copy = restore.finish().unwrap();
    copy.on_feature_level(FeatureLevel::NEWEST);
    assert!(copy.store() == machine.store(), "the snapshot differs");
    copy
}

#[test]
fn watch_detects_every_way_to_create_and_remove_a_key() {
    let ways: [&[&str]; 8] = [
        &["set b:x 1", "del b:x"],
        &["rpush b:x 1", "lpop b:x"],
        &["set b:x 1", "rename b:x b:y"],
        &["set b:x 1", "rename b:x a:y"],
        &["set b:x 1", "flushall"],
        &["set b:x 1 px 5"],
        &["set b:x 1", "del a:y b:x"],
        &["eval redis.call('set',KEYS[2],1)~redis.call('del',KEYS[2]) 2 a:y b:x"],
    ];
    // With two keys, the first group executes the transaction on a copy.
    for (way, keys) in ways.iter().flat_map(|way| [(way, "b:x"), (way, "a:x b:x")]) {
        let mut store = Store::new();
        create_and_delete(&mut store, "b:x");
        let (watched, other) = (watch(&mut store, keys), watch(&mut store, "a:z b:z"));
        assert!(holds(&mut store, &watched), "an earlier deletion does not count");
        way.iter().for_each(|line| _ = store.ask(line));
        store.groups.groups.iter_mut().for_each(|group| group.at.time_ms += 10);
        assert_eq!(store.ask("exists b:x"), Value::Integer(0));
        assert!(!holds(&mut store, &watched), "{way:?} on {keys}");
        assert!(holds(&mut store, &other), "{way:?} concerns other keys");
        let again = watch(&mut store, keys);
        assert!(holds(&mut store, &again), "{way:?} came before WATCH");
    }
}

#[test]
fn watch_stays_safe_when_the_record_of_deleted_keys_overflows() {
    let mut store = Store::new();
    let (changed, unchanged) = (watch(&mut store, "b:x"), watch(&mut store, "b:y"));
    create_and_delete(&mut store, "b:x");
    store.run(atomic(&["set b:y2 1", "move b:y2 1"]));
    (0..1000).for_each(|job| create_and_delete(&mut store, &format!("b:job{job}")));
    let group = store.groups.group(2);
    group.machine = restored(&group.machine);
    assert!(holds(&mut store, &unchanged));
    assert!(!holds(&mut store, &changed));
    (0..100).for_each(|job| create_and_delete(&mut store, &format!("b:job{job}")));
    let group = store.groups.group(2);
    group.machine = restored(&group.machine);
    assert!(!holds(&mut store, &changed), "the slot has forgotten the key");
    let again = watch(&mut store, "b:x");
    create_and_delete(&mut store, "b:job");
    assert!(holds(&mut store, &again));
}

#[test]
fn deletion_records_migrate_with_their_shard() {
    for has_rounds in [false, true] {
        let mut store = Store::new();
        let (changed, unchanged) = (watch(&mut store, "b:x"), watch(&mut store, "b:y"));
        store.ask("set b:stays 1");
        let (shard, number, next) = (ShardId(1), 2, configuration(2, &[1, 3, 3]));
        (1..=3)
            .for_each(|id| _ = store.groups.run(id, (0, 0, 0), Command::Configure(next.clone())));
        if has_rounds {
            store.groups.run(
                2,
                (0, 0, 0),
                Command::Round { shard, number, round: 1, bytes_max: 0 },
            );
        }
        create_and_delete(&mut store, "b:x");
        store.groups.run(2, (0, 0, 0), Command::GiveUp { shard, number });
        let mut after = Some(Default::default());
        while let Some(cursor) = after {
            let chunk = Command::Piece { shard, number, after: cursor, bytes_max: 1 };
            let Reply::Piece(Some(chunk)) = store.groups.group(2).machine.query(&chunk) else {
                panic!("no chunk")
            };
            after = quorate_kvserver::Chunk::parse(&chunk).unwrap().next;
            let receive = Command::Receive { shard, number, piece: chunk };
            assert_eq!(store.groups.run(3, (0, 0, 0), receive), Reply::Count(1));
        }
        let mut at_new_group =
            |serial, watched| store.groups.run(3, (2, serial, 0), exec(watched).into());
        assert_eq!(at_new_group(1, &changed), Reply::NotStored { old: None });
        assert_eq!(at_new_group(2, &unchanged), Reply::Each(vec![]));
    }
}

#[test]
fn a_group_remembers_a_bounded_number_of_deletions() {
    let mut log = Log::new();
    log.machine.on_feature_level(FeatureLevel::NEWEST);
    let watched = conditions(log.machine.query(&fetch("0").into()));
    for first in (0..150_000).step_by(1000) {
        let keys: Vec<String> = (first..first + 1000).map(|key| key.to_string()).collect();
        log.entry(0, &format!("mset {} v", keys.join(" v ")));
        log.entry(0, &format!("del {}", keys.join(" ")));
    }
    let bytes = checkpoint(&restored(&log.machine)).len();
    assert!(bytes < 1_200_000, "an empty store takes {bytes} bytes");
    assert_eq!(
        log.machine.execute_alone(log.at, exec(&watched).into()),
        Reply::NotStored { old: None }
    );
}

#[test]
fn watch_misses_a_created_and_deleted_key_at_an_older_feature_level() {
    let mut log = Log::new();
    log.machine.on_feature_level(FeatureLevel(4));
    let name = key(0, "x");
    // Such logs have version 0 for an absent key.
    let mut watched = conditions(log.machine.query(&fetch(&name).into()));
    watched[0].version = Version(0);
    log.entry(0, &format!("set {name} 1"));
    log.entry(0, &format!("del {name}"));
    let bytes: Vec<u8> = log.machine.store().snapshot().encode_chunks().flatten().collect();
    assert!(bytes.starts_with(b"quorate-kv\x02\0"));
    assert_eq!(log.machine.execute_alone(log.at, exec(&watched).into()), Reply::Each(vec![]));
}

#[test]
fn watch_of_an_absent_key_notices_a_swap_only_if_that_brought_the_key() {
    for (before, between, is_unchanged) in [
        ("set b:k 1;del b:k", "swapdb 0 1", true),
        ("set b:k 1;move b:k 2", "swapdb 0 1", true),
        ("set b:k 1;move b:k 1;swapdb 1 2", "set b:other 1", true),
        ("set b:k 1;move b:k 1", "swapdb 0 1", false),
        ("set b:k 1;move b:k 1", "swapdb 0 1;swapdb 0 1", false),
        ("set b:k 1;move b:k 1;set b:x 1;set b:x 2;set b:x 3;del b:x", "swapdb 0 1;del b:k", false),
        ("set b:k 1;move b:k 1;set b:x 1;set b:x 2;set b:x 3;del b:x", "swapdb 0 1;flushdb", false),
    ] {
        let mut store = Store::new();
        let run = |store: &mut Store, lines: &str| {
            for line in lines.replace("swapdb", "config set swapdb").split(';') {
                assert!(!matches!(store.ask(line), Value::Error(_)), "{line}");
            }
        };
        run(&mut store, before);
        let watched = watch(&mut store, "b:k");
        run(&mut store, between);
        assert_eq!(holds(&mut store, &watched), is_unchanged, "{before}, then {between}");
    }
}
