//! Users, functions and settings in a sharded store: each change runs once, and all groups get its result.

use std::sync::Arc;

use quorate_kvserver::{Command, HASH_SLOT_COUNT, Machine, Op, RedisCall, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_rsm::ReplicatedMachine;
use quorate_shardmaster::{Configuration, ShardId};

use crate::{
    groups::{Groups, configuration},
    loans::{OWNERS, Store, atomic, checkpoint, op},
};

const OK: Reply = Reply::Redis(Value::OK);

/// Loads a function `f` that returns this number.
fn load(number: u32) -> String {
    format!(
        "function load replace #!lua~name=l\nredis.register_function('f',function()~return~{number}~end)"
    )
}

/// Builds a read that any group can answer from its own copy, and routes it to the group of
/// `shard`.
fn read(line: &str, shard: u16) -> Op {
    let slot = *ShardId(shard).slots(3).start();
    let call = op(line).call().expect("a command").clone();
    Op::Redis(RedisCall { slots: vec![(slot, slot)], ..call })
}

/// The users, functions and settings of one group.
fn copy_of(store: &mut Store, group: u32) -> String {
    let own = store.groups.group(group).machine.store();
    let lines = ["acl list", "function list withcode", "config get maxmemory"];
    format!("{:?}", lines.map(|line| own.query(&op(line))))
}

fn common_copy(store: &mut Store) -> String {
    let copies = [1, 2, 3].map(|group| copy_of(store, group));
    assert!(copies.iter().all(|copy| *copy == copies[0]), "{copies:#?}");
    assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
    copies[0].clone()
}

fn configure(store: &mut Store, next: &Arc<Configuration>) {
    (1..=3).for_each(|id| _ = store.groups.run(id, (0, 0, 0), Command::Configure(next.clone())));
}

/// Makes a group give up a shard. Returns the log entry that delivers it to the new owner.
fn give_up(store: &mut Store, group: u32, (shard, number): (ShardId, u64)) -> Command {
    store.groups.run(group, (0, 0, 0), Command::GiveUp { shard, number });
    let chunk = Command::Piece { shard, number, after: Default::default(), bytes_max: u32::MAX };
    match store.groups.group(group).machine.query(&chunk) {
        Reply::Piece(Some(chunk)) => Command::Receive { shard, number, piece: chunk },
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn shared_state_change_runs_once_and_reaches_every_group() {
    let mut store = Store::new();
    assert_eq!(store.ask("acl setuser s on >old (+get)"), Value::OK);
    assert_eq!(store.ask("acl setuser s >new <old"), Value::OK);
    assert_eq!(store.ask("acl setuser gone"), Value::OK);
    assert_eq!(store.ask("acl deluser gone"), Value::Integer(1));
    assert_eq!(store.ask("config set maxmemory 12345678"), Value::OK);
    assert_eq!(store.ask(&load(7)), Value::bulk("l"));
    let copy = common_copy(&mut store);
    assert!(copy.matches("+get").count() == 1 && copy.contains("12345678"), "{copy}");
    assert_eq!(store.ask("fcall f 1 c:key"), Value::Integer(7));

    let before = store.groups.bytes;
    let error = store.ask("function load #!lua~name=bad\nwhile~true~do~end");
    assert!(matches!(error, Value::Error(_)), "{error:?}");
    assert_eq!(store.groups.bytes, before, "no other group sees the command or a state");
    assert_eq!(common_copy(&mut store), copy);
}

#[test]
fn retried_transaction_applies_its_acl_change_once() {
    let mut store = Store::new();
    store.fill("b:queue", 1);
    let reply = store.run(atomic(&[
        "set a:key 1",
        "acl setuser s (+get)",
        &load(7),
        "fcall f 0",
        "eval return~redis.call('incr',ARGV[1]) 0 c:unnamed",
        "llen b:queue",
    ]));
    let integers = [7, 1, 64].map(|number| Reply::Redis(Value::Integer(number)));
    let first = [OK, OK, Reply::Redis(Value::bulk("l"))];
    assert_eq!(reply, Reply::Each([first, integers].concat()));
    assert_eq!(common_copy(&mut store).matches("+get").count(), 1);
    assert_eq!(store.ask("get c:unnamed"), Value::bulk("1"));
}

#[test]
fn no_group_serves_stale_shared_state_after_an_acknowledged_change() {
    let mut store = Store::new();
    store.ask(&load(1));
    store.begin(2, atomic(&[&load(2), "acl setuser new"]));
    while !store.groups.completed.contains_key(&(2, 1)) {
        assert!(store.groups.deliver());
    }
    assert_eq!(store.begin(3, read("acl list", 2)), Reply::Deferred);
    assert_eq!(store.begin(4, op("fcall f 1 b:key")), Reply::Deferred);
    let group = store.groups.group(3);
    let mut restore = Machine::restore();
    restore.feed(&checkpoint(&group.machine)).unwrap();
    group.machine = restore.finish().unwrap();
    group.machine.on_feature_level(FeatureLevel::NEWEST);
    store.groups.deliver_all();
    assert!(format!("{:?}", store.groups.completed[&(3, 1)]).contains("user new"));
    assert_eq!(store.groups.completed[&(4, 1)], Reply::Redis(Value::Integer(2)));
}

#[test]
fn new_group_gets_the_newest_shared_state_despite_late_chunks() {
    let mut store = Store { groups: Groups::new(&[1, 2, 2]), serial: 0 };
    store.ask("acl setuser first");
    assert!(!copy_of(&mut store, 3).contains("first"));
    configure(&mut store, &configuration(2, &OWNERS));
    let receive = give_up(&mut store, 2, (ShardId(2), 2));
    store.begin(2, op("acl deluser first"));
    assert!((0..50).all(|_| store.groups.deliver()) && store.groups.completed.is_empty());
    assert_eq!(store.groups.apply(3, (0, 0, 0), receive.clone()), Reply::Count(1));
    assert!(copy_of(&mut store, 3).contains("first"));
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(2, 1)], Reply::Redis(Value::Integer(1)));
    store.groups.run(3, (0, 0, 0), receive);
    assert!(!common_copy(&mut store).contains("first"));
}

#[test]
fn shared_state_change_waits_until_all_groups_have_split_their_shards() {
    let mut store = Store::new();
    let split = Configuration::clone(&configuration(1, &OWNERS)).split(2);
    let split = Arc::new(Configuration { number: 2, ..split });
    store.groups.run(1, (0, 0, 0), Command::Configure(split.clone()));
    assert_eq!(store.begin(2, op("acl setuser s (+get)")), Reply::Deferred);
    assert!((0..50).all(|_| store.groups.deliver()));
    store.groups.in_flight.extend([2, 3].map(|id| (id, Command::Configure(split.clone()))));
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(2, 1)], OK);
    assert_eq!(common_copy(&mut store).matches("+get").count(), 1);
}

#[test]
fn shared_state_change_sent_to_every_leader_runs_once() {
    let mut store = Store::new();
    let mut send = |line: &str, shard: u16| {
        let slots = vec![(0, HASH_SLOT_COUNT - 1), ShardId(shard).slots(3).into_inner()];
        store.run(Op::Redis(RedisCall { slots, ..op(line).call().expect("a command").clone() }))
    };
    let line = load(1).replace("replace ", "");
    for shard in [1, 0, 2] {
        assert_eq!(send(&line, shard), Reply::Redis(Value::bulk("l")));
    }
    assert!(matches!(send(&line, 1), Reply::Redis(Value::Error(_))), "this is a second change");
    for (rule, shard) in [("off", 0), ("on", 0), ("off", 1)] {
        assert_eq!(send(&format!("acl setuser s {rule}"), shard), OK);
    }
    assert!(common_copy(&mut store).contains("user s off"));
}

#[test]
fn flushall_and_swapdb_run_once_on_a_migrating_shard() {
    for line in ["flushall", "swapdb 0 1"] {
        let mut store = Store { groups: Groups::new(&[1, 2, 2]), serial: 0 };
        store.ask("set a:key old");
        store.begin(2, op(line));
        while !store.groups.completed.contains_key(&(2, 1)) {
            assert!(store.groups.deliver());
        }
        // The other group has not learned the outcome, and still holds its locks.
        let late = std::mem::take(&mut store.groups.in_flight);
        assert_eq!(store.ask("set a:key new"), Value::OK);
        configure(&mut store, &configuration(2, &[2, 2, 2]));
        let receive = give_up(&mut store, 1, (ShardId(0), 2));
        assert_eq!(store.groups.run(2, (0, 0, 0), receive), Reply::Count(1));
        store.groups.in_flight = late;
        store.groups.deliver_all();
        let found = store.groups.group(2).machine.store().query(&op("get a:key"));
        assert_eq!(found, Reply::Redis(Value::bulk("new")), "{line}");
    }
}
