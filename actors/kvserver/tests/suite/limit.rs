//! The memory limit: rejected writes and eviction.

use quorate_kvserver::{Command, EvictionPolicy, KvError, Machine, Op, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_rsm::{ReplicatedMachine, machine::Section};

use super::log::Log;

/// Size of a test pair: a 5-byte key, a 10-byte value and the overhead.
const PAIR_BYTES: u64 = 5 + 10 + 60;

fn limited(pairs: u64, policy: &str) -> Log {
    let mut log = Log::new();
    let bytes = pairs * PAIR_BYTES;
    log.entry(1, &format!("config set maxmemory {bytes} maxmemory-policy {policy}"));
    log
}

fn set(log: &mut Log, key: u64, seconds: Option<u64>) {
    let ending = seconds.map(|seconds| format!(" EX {seconds}")).unwrap_or_default();
    assert_eq!(log.entry(log.at.time_ms, &format!("set {key:05} 0123456789{ending}")), Value::OK);
}

/// Applies the machine's eviction proposals, as the leader does. Returns the number of evicted
/// keys.
fn make_room(log: &mut Log) -> u64 {
    let mut gone = 0;
    while let Some(command) = log.machine.initiative(log.at.index.0 + gone) {
        match log.machine.execute_alone(log.at, command) {
            Reply::Count(count) if count > 0 => gone += count,
            other => panic!("{other:?}"),
        }
    }
    gone
}

/// Counts the keys in the range that exist.
fn there(log: &Log, keys: std::ops::Range<u64>) -> usize {
    let is_there = |key: &u64| {
        let found = log.read(log.at.time_ms, &format!("exists {key:05}"));
        found == Some(Value::Integer(1))
    };
    keys.filter(is_there).count()
}

#[test]
fn noeviction_refuses_allocating_writes_until_memory_is_freed() {
    let mut log = limited(100, "noeviction");
    (0..101).for_each(|key| set(&mut log, key, None));
    assert_eq!(make_room(&mut log), 0);
    let refused = |log: &Log, line: &str| {
        let command = log.call(line).into();
        // No early refusal: a retry of the write that filled the store must get its cached reply.
        assert_eq!(log.machine.refusal(&command), None, "{line}");
        log.machine.clone().execute_alone(log.at, command) == Reply::Error(KvError::OutOfMemory)
    };
    for line in ["set a 1", "append 00001 1", "incr a", "copy 00001 b", "setbit a 1 1"] {
        assert!(refused(&log, line), "{line}");
    }
    for line in ["get 00001", "del 00001", "expire 00001 9", "rename 00001 b", "flushall"] {
        assert!(!refused(&log, line), "{line}");
    }
    let mut eval = |script: &str| {
        let op = log.call_of(["eval", script, "1", "00001"]);
        log.machine.execute_alone(log.at, op.into())
    };
    let oom = "OOM command not allowed when used memory > 'maxmemory'.";
    for (script, answer) in [
        ("return redis.pcall('set', KEYS[1], 1)", Value::error(oom)),
        ("#!lua\nreturn 1", Value::error(oom)),
        ("#!lua flags=no-writes\nreturn 1", Value::Integer(1)),
        ("#!lua flags=allow-oom\nreturn redis.call('append', KEYS[1], 1)", Value::Integer(11)),
        // The script frees memory first.
        ("redis.call('del', KEYS[1]) return redis.call('set', KEYS[1], 1)", Value::OK),
    ] {
        assert_eq!(eval(script), Reply::Redis(answer), "{script}");
    }
    log.entry(1, "del 00002");
    assert!(!refused(&log, "set a 1"));
}

#[test]
fn eviction_follows_the_maxmemory_policy() {
    const PAIRS: u64 = 2000;
    for (_, policy) in EvictionPolicy::ALL {
        if policy == EvictionPolicy::Noeviction {
            continue;
        }
        let mut log = limited(PAIRS, policy.name());
        let is_volatile = policy.name().starts_with("volatile");
        // The first tenth is read constantly and expires last. The second tenth has no deadline.
        for key in 0..2 * PAIRS {
            let seconds = (!(PAIRS / 10..PAIRS / 5).contains(&key)).then_some(100_000 - key);
            set(&mut log, key, seconds);
            for _ in 0..3 {
                let read = format!("get {:05}", key * 7919 % (PAIRS / 10));
                log.read(1, &read);
            }
            make_room(&mut log);
            let (keys, bytes) = log.machine.statistics().size;
            assert!(bytes + keys * 60 <= PAIRS * PAIR_BYTES, "{policy:?}");
        }
        assert_eq!(log.machine.statistics().size.0, PAIRS, "{policy:?}: no more than needed went");
        let (used, lasting) = (there(&log, 0..PAIRS / 10), there(&log, PAIRS / 10..PAIRS / 5));
        let is_random = policy.name().ends_with("random");
        assert_eq!(used < 190, is_random, "{policy:?}: {used} of 200 that were used are left");
        assert_eq!(lasting == 200, is_volatile, "{policy:?}: {lasting} of 200 are left");
    }
}

#[test]
fn volatile_policy_returns_oom_once_no_key_has_a_deadline() {
    let mut log = limited(10, "volatile-lru");
    set(&mut log, 99, Some(5));
    (0..11).for_each(|key| set(&mut log, key, None));
    let answer = |log: &Log| log.machine.clone().execute_alone(log.at, log.call("set a 1").into());
    assert_eq!(answer(&log), Reply::Redis(Value::OK), "there is one that may go");
    assert_eq!((make_room(&mut log), there(&log, 99..100)), (1, 0));
    assert_eq!(answer(&log), Reply::Error(KvError::OutOfMemory));
}

#[test]
fn eviction_spares_a_key_modified_since_it_was_selected() {
    let mut log = limited(1, "allkeys-random");
    (0..3).for_each(|key| set(&mut log, key, None));
    let Some(Command::Evict(chosen)) = log.machine.initiative(7) else { panic!("nothing to do") };
    assert_eq!(chosen.len(), 2);
    let changed = std::str::from_utf8(&chosen[0].key).unwrap().parse().unwrap();
    set(&mut log, changed, None);
    assert_eq!(log.machine.execute_alone(log.at, Command::Evict(chosen)), Reply::Count(1));
    assert_eq!(there(&log, changed..changed + 1), 1);
}

#[test]
fn snapshot_preserves_the_memory_limit_and_policy() {
    let log = limited(5, "volatile-ttl");
    let snapshot: Vec<u8> = log.machine.snapshot(Section::Whole).flatten().collect();
    for size in [1, 13, 1000] {
        let mut restore = Machine::restore();
        snapshot.chunks(size).for_each(|chunk| restore.feed(chunk).unwrap());
        let log = Log { machine: restore.finish().unwrap(), at: log.at, began: log.began };
        let expected = [("maxmemory", "375"), ("maxmemory-policy", "volatile-ttl")];
        let expected = expected.map(|(name, value)| (Value::bulk(name), Value::bulk(value)));
        assert_eq!(log.read(1, "config get maxmemory*"), Some(Value::Map(expected.into())));
    }
}

#[test]
fn object_freq_is_answered_locally_and_refused_through_the_log() {
    let mut log = Log::new();
    log.machine.on_feature_level(FeatureLevel::NEWEST);
    log.entry(1, "set hot 1");
    let frequency = |log: &Log, key: &str| log.read(1, &format!("object freq {key}"));
    assert!(matches!(frequency(&log, "hot"), Some(Value::Error(_))), "no such policy is set");
    log.entry(1, "config set maxmemory-policy allkeys-lfu");
    log.entry(1, "set cold 1");
    (0..2000).for_each(|_| _ = log.read(1, "get hot"));
    let [hot, cold] = ["hot", "cold"].map(|key| match frequency(&log, key) {
        Some(Value::Integer(frequency)) => frequency,
        other => panic!("{other:?}"),
    });
    assert!(hot > cold && cold >= 0, "{hot} {cold}");
    assert_eq!(frequency(&log, "none"), Some(Value::Null));
    // The reply would differ between replicas.
    let ops = vec![log.call("object freq hot")];
    let reply = log.machine.execute_alone(log.at, Op::Atomic { conditions: vec![], ops }.into());
    let Reply::Each(replies) = reply else { panic!("{reply:?}") };
    assert!(matches!(replies[..], [Reply::Redis(Value::Error(_))]), "{replies:?}");
}
