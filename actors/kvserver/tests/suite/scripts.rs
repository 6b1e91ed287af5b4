//! Scripts keep their writes unless they exceed their limits, and give the same result on every
//! replica.

use quorate_kvserver::{Machine, Op, RedisCall, Reply, Value};
use quorate_protocol::{
    FeatureLevel, GroupId,
    planted_bugs::{Bug, plant},
};
use quorate_rsm::StateMachine;

use super::log::Log;

/// Applies operations atomically.
fn atomic(log: &mut Log, ops: Vec<Op>) -> Vec<Value> {
    match log.machine.apply(log.at, Op::Atomic { conditions: vec![], ops }.into()) {
        Reply::Each(replies) => replies
            .into_iter()
            .map(|reply| match reply {
                Reply::Redis(value) => value,
                other => panic!("{other:?}"),
            })
            .collect(),
        other => panic!("{other:?}"),
    }
}

fn error_of(answer: &Value) -> &str {
    match answer {
        Value::Error(text) => std::str::from_utf8(text).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn script_is_rolled_back_only_if_it_exceeds_its_limits() {
    for (ending, words) in [
        ("while true do end", "more than 20000000 steps"),
        ("local s = 'a' while true do s = s .. s end", "more than 134217728 bytes"),
    ] {
        let mut log = Log::new();
        let script = format!(
            "redis.call('set', 'b', 2) redis.call('del', 'a') pcall(function() {ending} end)"
        );
        let ops = vec![
            log.call("set a 1"),
            log.call_of(["eval", &*script, "2", "a", "b"]),
            log.call("append a 1"),
        ];
        let answers = atomic(&mut log, ops);
        assert_eq!((&answers[0], &answers[2]), (&Value::OK, &Value::Integer(2)));
        assert!(error_of(&answers[1]).contains(words), "{answers:?}");
        assert_eq!(log.entry(1, "exists a b"), Value::Integer(1));
        assert_eq!(log.entry(1, "get a"), Value::bulk("11"));
    }
}

#[test]
fn the_longest_script_runs_and_a_longer_one_is_refused() {
    let mut log = Log::new();
    let longest = format!("local a {}return 7", "a=1 ".repeat((1 << 18) - 4));
    assert_eq!(longest.len(), 1 << 20);
    let ops = [&*longest, &*(longest.clone() + " ")].map(|text| log.call_of(["eval", text, "0"]));
    let answers = atomic(&mut log, ops.into());
    assert_eq!(answers[0], Value::Integer(7));
    assert!(error_of(&answers[1]).contains("1048576 bytes"), "{answers:?}");
}

#[test]
fn failing_script_keeps_its_earlier_writes() {
    let mut log = Log::new();
    let ops = vec![log.call_of(["eval", "redis.call('set', KEYS[1], 1) error('no')", "1", "a"])];
    let answers = atomic(&mut log, ops);
    assert!(error_of(&answers[0]).starts_with("ERR user_script:1: no script: "), "{answers:?}");
    assert_eq!(log.entry(1, "get a"), Value::bulk("1"));
}

/// The reply must not depend on earlier commands, which a freshly restored replica has not applied.
#[test]
fn script_without_declared_keys_cannot_access_keys_in_a_sharded_store() {
    let mut log = Log::new();
    log.machine = Machine::of_group(GroupId(1));
    log.machine.on_feature_level(FeatureLevel(1));
    let ops = vec![log.call_of(["eval", "return redis.call('set', 'a', 1)", "0"])];
    let answers = atomic(&mut log, ops);
    assert!(error_of(&answers[0]).contains("non local key"), "{answers:?}");
    assert_eq!(log.machine.size(), (0, 0));
}

/// Nodes of the former version may hold replicas of a group below feature level 2.
#[test]
fn script_permissions_depend_on_the_feature_level() {
    const ASKED: [&str; 3] = [
        "return redis.pcall('exists', 'a')",
        "return redis.pcall('set', 'a', 'get')",
        "return redis.acl_check_cmd('get', 'a')",
    ];
    for (level, allowed) in [(1, [false, false, true]), (2, [true, true, false])] {
        let mut log = Log::new();
        log.machine.on_feature_level(FeatureLevel(level));
        assert_eq!(log.entry(1, "acl setuser writer on +@all %W~*"), Value::OK);
        let ops = ASKED.map(|script| match log.call_of(["eval", script, "0"]) {
            Op::Redis(call) => Op::Redis(RedisCall { user: "writer".into(), ..call }),
            other => panic!("{other:?}"),
        });
        let answers = atomic(&mut log, ops.into());
        let is_allowed = |answer: &Value| !matches!(answer, Value::Error(_) | Value::Null);
        let told: Vec<bool> = answers.iter().map(is_allowed).collect();
        assert_eq!(told, allowed, "at level {level}: {answers:?}");
    }
}

/// Replicas would diverge if a script could observe anything outside the log.
#[test]
fn scripts_give_the_same_result_on_every_replica() {
    const SCRIPT: &str = "local t = {} for i = 1, 50 do t[tostring(math.random()) .. tostring({})] = i end \
        local order = {} for key, value in pairs(t) do order[#order + 1] = key .. value end \
        local time = redis.call('time') redis.call('set', KEYS[1], table.concat(order) .. time[1] .. time[2]) \
        return {redis.call('get', KEYS[1]), tostring(redis.call), tostring(math.sin(1e22)), redis.call('randomkey')}";
    let replica = |scripts_before: usize| {
        let mut log = Log::new();
        for number in 0..scripts_before {
            // Earlier scripts in the same process must not affect the result.
            let mut other = Log::new();
            let ops =
                vec![other.call_of(["eval", &*format!("return math.random({})", number + 1), "0"])];
            atomic(&mut other, ops);
        }
        log.entry(5, "set other 1");
        let ops = vec![log.call_of(["eval", SCRIPT, "1", "k"])];
        atomic(&mut log, ops)
    };
    let first = replica(0);
    assert!(matches!(&first[0], Value::Array(values) if values.len() == 4), "{first:?}");
    assert_eq!(first, replica(3));
    if cfg!(debug_assertions) {
        plant(Some(Bug::ScriptDrawsAlone));
        assert_ne!(first, replica(0), "the planted error is found");
        plant(None);
    }
}
