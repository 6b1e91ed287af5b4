//! Scripts keep their writes unless they exceed their limits, and give the same result on every
//! replica.

use quorate_kvserver::{Command, Machine, Op, RedisCall, Reply, Value};
use quorate_protocol::{
    FeatureLevel, GroupId, decode, encode,
    planted_bugs::{Bug, plant},
};
use quorate_rsm::{ReplicatedMachine, machine::Policy};

use super::{deltas::Saved, log::Log};

/// Applies operations atomically.
fn atomic(log: &mut Log, ops: Vec<Op>) -> Vec<Value> {
    match log.machine.execute_alone(log.at, Op::Atomic { conditions: vec![], ops }.into()) {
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
    assert_eq!(log.machine.statistics().size, (0, 0));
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

#[test]
fn script_text_enters_the_log_once_and_outlasts_a_checkpoint() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 0);
    let call = |log: &Log, name: usize| -> Command {
        let script = format!("--{name:020000}\nreturn redis.call('incr', KEYS[1])");
        let mut command = log.call_of(["eval", &script, "1", "k"]).into();
        <Machine as Policy<_>>::abbreviate(&log.machine, &mut command);
        command
    };
    let mut sizes = vec![];
    for count in 1..=3 {
        let logged = encode(&call(&saved.log, 0));
        sizes.push(logged.len());
        saved.save();
        saved.log.machine = saved.restored(1000);
        saved.run("");
        let reply = saved.log.machine.execute_alone(saved.log.at, decode(&logged).unwrap());
        assert_eq!(reply, Reply::Redis(Value::Integer(count)));
    }
    assert!(sizes[0] > 20_000 && sizes[1] < 150 && sizes[2] < 150, "{sizes:?}");
    // A call that outlasts its text is sent again, with the text.
    let (late, log) = (call(&saved.log, 0), &mut saved.log);
    assert!(<Machine as Policy<_>>::can_expand(&log.machine, &late));
    (1..300).for_each(|name| _ = log.machine.execute_alone(log.at, call(log, name)));
    assert!(
        !<Machine as Policy<_>>::can_expand(&log.machine, &late)
            && encode(&call(log, 0)).len() > 20_000
    );
}

#[test]
fn limits_of_scripts_are_settings_that_outlast_a_checkpoint() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 0);
    let eval = |saved: &mut Saved, script: &str| {
        let call = saved.log.call_of(["eval", script, "0"]);
        atomic(&mut saved.log, vec![call]).remove(0)
    };
    // It takes more steps than the former limit, and leaves more garbage than the limit of memory.
    let long = "for i = 1, 3e7 do end for i = 1, 400 do local s = i .. ('x'):rep(1e6) end return 1";
    assert_eq!(eval(&mut saved, long), Value::Integer(1));
    for line in [
        "set kept 1",
        "config set script-max-steps 5000000",
        "config set script-max-memory 2000000",
    ] {
        assert_eq!(saved.run(line), Value::OK);
    }
    saved.save();
    saved.log.machine = saved.restored(100);
    for (ending, words) in [
        ("while true do end", "script-max-steps"),
        (
            "local a, b = ('x'):rep(5e5), ('x'):rep(5e5) for i = 1, 1e4 do local _ = a == b end",
            "script-max-steps",
        ),
        ("local t = {} for i = 1, 1e9 do t[i] = {} end", "script-max-memory"),
    ] {
        let answer = eval(
            &mut saved,
            &format!("redis.call('swapdb', 0, 1) redis.call('set', 'k', 1) {ending}"),
        );
        assert!(error_of(&answer).contains(words), "{answer:?}");
        assert_eq!([saved.run("exists k"), saved.run("exists kept")], [0, 1].map(Value::Integer));
    }
}

#[test]
fn function_finds_its_library_as_it_was_loaded() {
    let mut log = Saved::new(FeatureLevel::NEWEST, 0).log;
    let library = "#!lua name=l\nlocal calls, seen = 0, {}\n\
        redis.register_function('f', function() calls = calls + 1 seen[#seen + 1] = {} return calls + #seen end)";
    let ops = [&["function", "load", library][..], &["fcall", "f", "0"], &["fcall", "f", "0"]];
    let ops = ops.map(|args| log.call_of(args.iter().copied())).into();
    assert_eq!(atomic(&mut log, ops)[1..], [Value::Integer(2), Value::Integer(2)]);
}

#[test]
fn commands_that_visit_a_large_key_use_up_the_steps_of_a_script() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 0);
    let members = String::from_iter((0..20_000).map(|n| format!(" {n}")));
    for line in [
        format!("sadd s{members}"),
        format!("rpush l{members}"),
        format!("mset{members}"),
        "setbit b 40000000 1".into(),
    ] {
        saved.run(&line);
    }
    saved.run("config set script-max-steps 1000000");
    for call in [
        "'bitcount','b'",
        "'sintercard',2,'s','s'",
        "'sunionstore','d','s'",
        "'lrem','l',0,'x'",
        "'keys','x'",
    ] {
        let mut repeat = |times: u32| {
            let call = saved.log.call_of([
                "eval",
                &format!("for i = 1, {times} do redis.call({call}) end return 1"),
                "0",
            ]);
            atomic(&mut saved.log, vec![call]).remove(0)
        };
        assert_eq!(repeat(1), Value::Integer(1), "{call}");
        assert!(error_of(&repeat(10)).contains("script-max-steps"), "{call}");
    }
}
