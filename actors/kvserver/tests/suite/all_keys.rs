//! Commands on all keys, within transactions and scripts on several groups.

use quorate_kvserver::{Database, LISTED_KEYS_MAX, Machine, Op, RedisCall, Reply, Value};
use quorate_protocol::{FeatureLevel, log::Index};
use quorate_rsm::At;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    loans::{Store, atomic, op},
    remote_calls::{measured, restart, script},
};

const SCAN_ALL: &str = "local at, all = '0', 0 repeat local found = redis.call('scan', at) \
                        at, all = found[1], all + #found[2] until at == '0' return all";

fn filled(keys: u64) -> Store {
    let mut store = Store::new();
    store.ask(&format!("mset{}", String::from_iter((0..keys).map(|at| format!(" k{at} 1")))));
    store
}

#[test]
fn commands_on_all_keys_move_no_more_in_a_large_store_than_in_a_small_one() {
    let many = 3 * LISTED_KEYS_MAX + 10_000;
    let (mut small, mut large) = (filled(1000), filled(many));
    let swap = "redis.call('swapdb', 0, 1) return redis.call('dbsize')";
    let ops = [
        atomic(&["set new 1", "dbsize"]),
        atomic(&["randomkey", "scan 0 count 20"]),
        script("return redis.call('scan', redis.call('scan', 0)[1])", "k1"),
        script(swap, "k1"),
        atomic(&["keys *"]),
        script(swap, "k1"),
        atomic(&["flushdb", "set k7 2", "dbsize"]),
    ];
    let mut replies = vec![];
    for op in ops {
        let [(.., few_bytes), (reply, _, bytes)] =
            [&mut small, &mut large].map(|store| measured(store, op.clone()));
        assert!(bytes < 2 * few_bytes, "{op:?}: {bytes} bytes against {few_bytes}");
        assert!(!matches!(reply, Reply::Error(_)), "{op:?}: {reply:?}");
        replies.push(reply);
    }
    assert_eq!(replies[5], Reply::Redis(Value::Integer(many as i64 + 1)));
    assert_eq!(large.ask("mget k7 k8"), Value::Array(vec![Value::bulk("2"), Value::Null]));
    assert_eq!(large.groups.groups.iter().map(|it| it.machine.store().len()).sum::<u64>(), 1);
}

#[test]
fn script_that_scans_all_keys_needs_few_attempts() {
    let (reply, messages, _) = measured(&mut filled(30_000), script(SCAN_ALL, "k1"));
    assert_eq!(reply, Reply::Redis(Value::Integer(30_000)));
    assert!(messages < 40, "{messages} messages");
}

/// A script that makes these calls, and is then undone.
fn undone(calls: &[&str]) -> String {
    let calls = String::from_iter(calls.iter().map(|words| format!("redis.call({words})~")));
    format!("eval {calls}string.rep('x',2e9) 0")
}

#[test]
fn script_that_is_undone_flushes_no_group() {
    for flush in ["'flushdb'", "'flushall'"] {
        let mut store = filled(1000);
        let replies = format!("{:?}", store.run(atomic(&[&undone(&[flush]), "dbsize"])));
        assert!(replies.contains("was undone") && replies.contains("Integer(1000)"), "{replies}");
        assert_eq!(store.ask("dbsize"), Value::Integer(1000));
        store.run(atomic(&["flushdb", &undone(&[flush])]));
        assert_eq!(store.ask("dbsize"), Value::Integer(0));
    }
}

fn random_line(rng: &mut ChaCha8Rng) -> String {
    let mut key = || format!("k{}", rng.random_range(0..300));
    let (one, many) = (key(), Vec::from_iter((0..40).map(|_| key())));
    let call = |words: &str| format!("eval return~redis.call({words}) 0");
    let lines = [
        format!("mset {} 1", many.join(" 1 ")),
        format!("del {}", many[..8].join(" ")),
        format!("incr {one}"),
        format!("move {one} 1"),
        format!("scan {} count {}", rng.random_range(0..1u64 << 46), rng.random_range(1..30)),
        "scan 0".into(),
        "randomkey".into(),
        "dbsize".into(),
        ["keys k1*", "flushdb", "flushall", "dbsize"].choose(rng).unwrap().to_string(),
        call("'incr',redis.call('randomkey')~or~'none'"),
        call(&format!("'incr','k'..redis.call('dbsize')..'{}'", rng.random_range(0..3))),
        call("'swapdb',0,1"),
        undone(&[
            &format!("'incr','{one}'"),
            ["'flushdb'", "'flushall'", "'swapdb',0,1"].choose(rng).unwrap(),
        ]),
        format!("eval {} 0", SCAN_ALL.replace(' ', "~")),
    ];
    lines.choose(rng).unwrap().clone()
}

#[test]
fn commands_on_all_keys_give_the_replies_of_one_group() {
    for seed in 0..sized(2, 20) {
        let (rng, mut store) = (&mut ChaCha8Rng::seed_from_u64(seed), Store::new());
        let mut whole = Machine::whole();
        whole.on_feature_level(FeatureLevel::NEWEST);
        for step in 1..150 {
            let ops = (0..rng.random_range(1..6)).map(|_| {
                let Op::Redis(call) = op(&random_line(rng)) else { unreachable!("it is one call") };
                let database = Database::numbered(rng.random_range(0..2)).unwrap();
                let slots = if call.is_script() { vec![] } else { call.slots.clone() };
                Op::Redis(RedisCall { database, slots, unix_us: rng.random_range(0..999), ..call })
            });
            let op = Op::Atomic { conditions: vec![], ops: ops.collect() };
            let expected =
                whole.execute_alone(At { index: Index(step), time_ms: 0 }, op.clone().into());
            assert_eq!(measured(&mut store, op.clone()).0, expected, "seed {seed}: {op:?}");
            if rng.random_ratio(1, 20) {
                restart(&mut store, rng.random_range(1..=3));
            }
        }
    }
}
