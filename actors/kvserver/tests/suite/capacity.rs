//! No short command makes a group's replicas take more memory than their nodes have.

use bytes::Bytes;
use quorate_kvserver::{Command, KvError, Machine, Op, RedisCall, Reply, Value, chain};
use quorate_protocol::{FeatureLevel, NodeId};
use quorate_redis::Capacity;
use quorate_rsm::ReplicatedMachine;

use crate::loans::{OWNERS, Store, atomic, checkpoint, op};

const MIB: u64 = 1 << 20;
const CAPACITY: u64 = 64 * MIB;
/// The last write may take the data this far.
const CEILING: u64 = CAPACITY + 128 * MIB;
const REFUSED: Reply = Reply::Redis(Value::BEYOND_CAPACITY);

/// Returns three groups, whose only node has announced this capacity.
fn groups(bytes: u64) -> Store {
    let mut store = Store::new();
    for group in OWNERS {
        let announcement = Command::Capacity {
            node: NodeId(1),
            capacity: Some(quorate_kvserver::Memory {
                bytes,
                index_bytes: 0,
                groups: 1,
                is_on_disk: false,
            }),
            gone: vec![],
        };
        store.groups.apply(group, (9, 1, 0), announcement);
    }
    store
}

/// Returns a store after these commands, which then has room for one more MiB. A gap fills it without taking memory.
fn nearly_full(lines: &[&str]) -> quorate_kvserver::Store {
    let mut store = quorate_kvserver::Store::new();
    store.set_level(FeatureLevel::NEWEST);
    store.set_capacity(Some(Capacity::alone(CAPACITY)));
    lines.iter().for_each(|line| assert!(!is_error(&store.apply(&op(line)), ""), "{line}"));
    let gap = CEILING - MIB - store.data_bytes();
    store.apply(&op(&format!("setrange gap {gap} x")));
    assert!(store.data_bytes() > CEILING - MIB);
    store
}

fn is_error(reply: &Reply, start: &str) -> bool {
    matches!(reply, Reply::Redis(Value::Error(text)) if text.starts_with(start.as_bytes()))
}

fn script(code: &str) -> String {
    format!("eval {} 0", code.replace(' ', "~"))
}

/// A script that fills `key` with `count` elements of about 100 bytes. `N` in `words` is each one's number.
fn filling(command: &str, key: &str, words: &str, count: u32) -> String {
    script(&format!(
        "for N=1,{count} do local E=N..string.rep('x',100) redis.call('{command}','{key}',{words}) end"
    ))
}

/// A `RESTORE` of a list whose elements are runs of one byte, compressed to a hundredth.
fn compressed_list(elements: u8) -> Op {
    let length = |bytes: usize| [&[0x80][..], &(bytes as u32).to_be_bytes()].concat();
    let packed = [&[0, b'x'][..], &[0xe0, 0xff, 0].repeat(1000)].concat();
    let element = [&[0xc3][..], &length(packed.len()), &length(264_001), &packed].concat();
    let payload =
        [&[1, elements][..], &element.repeat(elements.into()), &[10, 0], &[0; 8]].concat();
    Op::Redis(RedisCall::new(vec![
        "restore".into(),
        "new".into(),
        "0".into(),
        Bytes::from(payload),
    ]))
}

/// STORE-10.
#[test]
fn commands_that_multiply_their_input_stay_within_the_capacity() {
    let mut store = nearly_full(&[
        &filling("sadd", "set", "E", 20_000),
        &filling("zadd", "board", "N,E", 20_000),
        &filling("geoadd", "places", "N/1e5,0,E", 20_000),
        &filling("rpush", "list", "E", 1000),
        &format!("json.set one $ [{}0]", "0,".repeat(1000)),
        "copy one two",
        &filling("xadd", "stream", "N,'f','v'", 100),
        "xgroup create stream group 0",
    ]);
    let text = format!("\"{}\"", "x".repeat(700));
    let lines = [
        "copy set new".into(),
        "sunionstore new set".into(),
        "zunionstore new 1 board".into(),
        "zrangestore new board 0 -1".into(),
        "geosearchstore new places fromlonlat 0 0 byradius 900 km".into(),
        "bitop not new gap".into(),
        format!("xreadgroup group group {} streams stream >", "c".repeat(60_000)),
        format!("xclaim stream group {} 0 1 2 3 4 5 6 7 8 9 force", "c".repeat(60_000)),
        script(
            "redis.call('del','one') local s=string.rep('x',6e4) for i=1,5e4 do redis.call('set',s..i,1) redis.call('del',s..i) end",
        ),
        "setbit new 4294967295 1".into(),
        format!("sort list alpha{} store new", " get #".repeat(20)),
        format!("sort set alpha{} store new", " get #".repeat(50_000)),
        format!("json.mset one $[*] {text} two $[*] {text}"),
        script("redis.call('del','one') for i=1,99 do redis.call('set',i,string.rep('x',1e5)) end"),
        script("redis.call('del','one') return redis.pcall('copy','set','new')"),
    ];
    let transactions = [
        atomic(&["del one", "copy set new"]),
        atomic(&["del one", "setrange new 700000 x", "setrange other 700000 x"]),
    ];
    let before = store.clone();
    for op in lines.iter().map(|line| op(line)).chain(transactions).chain([compressed_list(60)]) {
        assert!(store.apply(&op) == REFUSED && store == before, "{:.200}", format!("{op:?}"));
    }
    assert_eq!(store.apply(&compressed_list(3)), Reply::Redis(Value::OK));
    // These need no further room.
    for line in ["sunionstore set set", "rename set new", "bitop or gap gap"] {
        assert!(!is_error(&store.apply(&op(line)), ""), "{line}");
    }
}

#[test]
fn replies_that_multiply_their_input_are_refused_before_they_are_built() {
    let mut store = nearly_full(&[&filling("rpush", "list", "E", 10_000), "sadd set a"]);
    let before = store.clone();
    let tree = "redis.call('del','set') local t={} for i=1,60 do t={t,t} end return t";
    let arguments = "local s,t=string.rep('x',1e7),{} for i=1,7000 do t[i]=s end redis.call('rpush','new',unpack(t))";
    for (line, error) in [
        (script(tree), "ERR the script replied more than 2097152 elements"),
        (script(arguments), "ERR the script held more than"),
        (format!("sort list alpha{}", " get #".repeat(100_000)), "ERR the values exceed"),
        ("srandmember set -3000000".into(), "ERR the reply exceeds 2097152 elements"),
    ] {
        assert!(is_error(&store.apply(&op(&line)), error) && store == before, "{line:.100}");
    }
    // One node builds the reply of a read outside the log, and no session keeps it.
    assert_eq!(store.query(&op("srandmember set -2100000")).weight(), 8 + 2_100_000 * 9);
}

#[test]
fn script_of_an_older_log_is_undone_without_building_its_whole_reply() {
    let mut store = quorate_kvserver::Store::new();
    store.set_level(FeatureLevel(13));
    let tree =
        "redis.call('set','k',1) local t=string.rep('x',1000) for i=1,60 do t={t,t} end return t";
    assert!(is_error(
        &store.apply(&op(&script(tree))),
        "ERR the script replied more than 67043328 bytes"
    ));
    assert!(store.is_empty());
}

#[test]
fn group_takes_only_its_part_of_a_nodes_room_until_it_hears_anew() {
    let mut store = quorate_kvserver::Store::new();
    store.set_level(FeatureLevel::NEWEST);
    let mut sizes = vec![];
    for _ in 0..3 {
        let data_bytes = store.data_bytes();
        store.set_capacity(Some(Capacity { groups: 4, data_bytes, ..Capacity::alone(CAPACITY) }));
        assert!(!store.needs_new_capacity());
        while !is_error(
            &store.apply(&op(&format!("setrange {} {} x", store.len(), 17 * MIB))),
            "OOM",
        ) {}
        assert!(store.needs_new_capacity());
        sizes.push(store.len());
    }
    // A quarter of the room is 48, 39 and 31 MiB.
    assert_eq!(sizes, [2, 4, 5]);
}

#[test]
fn chain_ends_when_it_has_filled_the_memory() {
    let links = (0..100).map(|n| op(&format!("setrange new{n} 300000 x")));
    let Reply::Each(replies) = nearly_full(&[]).apply(&chain(links.collect())) else {
        panic!("no chain")
    };
    assert_eq!(replies.len(), 4);
}

/// KV-10.
#[test]
fn transaction_with_replies_beyond_the_capacity_has_no_effect() {
    for (capacity, reads_max) in [(CAPACITY, 6), (1024 * MIB, 13)] {
        let mut store = groups(capacity);
        store.ask("setrange a:big 9999999 x");
        let mut run =
            |reads| store.run(atomic(&[vec!["incr a:count"], vec!["get a:big"; reads]].concat()));
        assert!(run(reads_max).weight() > reads_max * 10_000_000);
        assert!(
            is_error(&run(reads_max + 1), "ERR not executed")
                && is_error(&run(825), "ERR not executed")
        );
        let on_two_groups =
            atomic(&[vec!["incr a:count", "incr b:count"], vec!["get a:big"; 825]].concat());
        assert!(is_error(&store.run(on_two_groups), "ERR not executed"));
        assert_eq!(
            ["incr a:count", "incr b:count"].map(|it| store.ask(it)),
            [2, 1].map(Value::Integer)
        );
        let bundle = Op::bundle(vec![op("get a:big"); 825]);
        assert!(store.run(bundle) == Reply::Error(KvError::TooMuchToBorrow));
    }
}

/// KV-10.
#[test]
fn transaction_of_an_older_log_takes_effect_and_drops_its_last_replies() {
    let mut store = Store::new();
    store.ask("setrange a:big 9999999 x");
    let lines = [vec!["get a:big"; 100], vec!["incr a:count"]].concat();
    let Reply::Each(replies) = store.run(atomic(&lines)) else { panic!("it is refused") };
    let dropped = replies.iter().filter(|reply| is_error(reply, "ERR executed, but")).count();
    assert_eq!((replies.len(), dropped), (101, 74));
    assert_eq!(store.ask("get a:count"), Value::bulk("1"));
}

#[test]
fn group_beyond_its_capacity_refuses_to_grow_until_keys_are_deleted_or_maxmemory_is_set() {
    let mut store = groups(CAPACITY);
    let fill = format!("setrange a:gap {CAPACITY} x");
    let is_refused = |store: &mut Store| {
        [op("set a:key 1"), atomic(&["set b:key 1", "set a:key 1"])]
            .map(|op| store.run(op) == Reply::Error(KvError::OutOfMemory))
    };
    store.ask(&fill);
    assert_eq!(is_refused(&mut store), [true; 2]);
    let machine = &mut store.groups.group(1).machine;
    let mut restore = Machine::restore();
    restore.feed(&checkpoint(machine)).expect("a checkpoint can be read");
    *machine = restore.finish().expect("it is whole");
    machine.on_feature_level(FeatureLevel::NEWEST);
    assert_eq!(is_refused(&mut store), [true; 2], "a checkpoint has the capacity");
    store.ask("del a:gap");
    assert_eq!(is_refused(&mut store), [false; 2]);
    store.ask(&fill);
    store.ask("config set maxmemory 1000000000");
    assert_eq!(is_refused(&mut store), [false; 2]);
}
