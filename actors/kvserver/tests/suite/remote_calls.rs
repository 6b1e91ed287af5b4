//! Tests operations on large keys of several groups, whose commands run at their keys.

use quorate_kvserver::{KvError, Machine, Op, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_rsm::{ReplicatedMachine, machine::Input};

use crate::loans::{Store, atomic, checkpoint, key, op};

/// Returns a store in which the groups `a` and `b` each have a list, a set, a sorted set and a hash of this length.
fn filled(length: usize) -> Store {
    let mut store = Store::new();
    for group in ["a", "b"] {
        let items = |item: fn(usize) -> String| (0..length).map(item).collect::<String>();
        store.ask(&format!("rpush {group}:list{}", items(|at| format!(" item{at}"))));
        store.ask(&format!("sadd {group}:set{}", items(|at| format!(" item{at}"))));
        store.ask(&format!("zadd {group}:ranks{}", items(|at| format!(" {at} item{at}"))));
        store.ask(&format!("hset {group}:hash{}", items(|at| format!(" item{at} {at}"))));
    }
    store
}

pub(crate) fn script(text: &str, keys: &str) -> Op {
    op(&format!("eval {} {} {keys}", text.replace(' ', "~"), keys.split(' ').count()))
}

/// Returns the reply, and the number and bytes of the messages between the groups.
pub(crate) fn measured(store: &mut Store, op: Op) -> (Reply, usize, usize) {
    store.serial += 1;
    let (client, before) = (100 + store.serial, store.groups.bytes);
    let first = store.begin(client, op);
    let messages = std::iter::from_fn(|| store.groups.deliver().then_some(())).count();
    let reply = store.groups.completed.remove(&(client, 1)).unwrap_or(first);
    (reply, messages, store.groups.bytes - before)
}

/// Delivers messages until a client has its reply. Its keys are then still lent.
fn until_committed(store: &mut Store, op: Op) -> Reply {
    store.begin(2, op);
    while !store.groups.completed.contains_key(&(2, 1)) {
        assert!(store.groups.deliver());
    }
    store.groups.completed[&(2, 1)].clone()
}

pub(crate) fn restart(store: &mut Store, group: u32) {
    let (mut restore, machine) = (Machine::restore(), &mut store.groups.group(group).machine);
    restore.feed(&checkpoint(machine)).unwrap();
    *machine = restore.finish().unwrap();
    machine.on_feature_level(FeatureLevel::NEWEST);
}

#[test]
fn small_commands_on_large_keys_of_two_groups_copy_neither() {
    let (mut small, mut large) = (filled(100), filled(20_000));
    let take = "local item = redis.call('lpop', KEYS[1]) redis.call('sadd', KEYS[2], item .. '!') \
                return redis.call('hincrby', KEYS[3], item, 1)";
    let ops = [
        op("smove a:set b:set item7"),
        op("lmove a:list b:list left left"),
        atomic(&["zrem a:ranks item7", "zadd b:ranks 1 other", "zscore b:ranks other"]),
        atomic(&["lindex a:list 1", "hget b:hash item9", "del b:set a:none", "exists b:set"]),
        atomic(&["blpop a:none a:list b:list 0", "lmpop 3 c:none b:list a:list left count 2"]),
        script(take, "a:list b:set b:hash"),
    ];
    for op in ops {
        let (reply, messages, bytes) = measured(&mut large, op.clone());
        assert_eq!(reply, small.run(op.clone()));
        assert!(messages <= 10 && bytes < 2000, "{op:?}: {messages} messages of {bytes} bytes");
    }
    for line in ["lrange b:list 0 1", "smembers b:set", "zrange b:ranks 0 2", "hget b:hash item1"] {
        assert_eq!(large.ask(line), small.ask(line), "{line}");
    }
}

#[test]
fn loop_over_a_remote_key_takes_few_attempts() {
    let mut store = filled(50_000);
    let text = "for i = 1, 1000 do redis.call('rpush', KEYS[1], redis.call('lpop', KEYS[2])) end \
                return redis.call('llen', KEYS[2])";
    let (reply, messages, bytes) = measured(&mut store, script(text, "a:list b:list"));
    assert_eq!(reply, Reply::Redis(Value::Integer(49_000)));
    assert!(messages < 30 && bytes < 400_000, "{messages} messages of {bytes} bytes");
    assert_eq!(store.ask("lindex a:list -1"), Value::bulk("item999"));
}

#[test]
fn script_whose_calls_each_depend_on_the_last_has_its_key_copied() {
    let mut store = filled(20_000);
    let text = "local at = redis.call('hlen', KEYS[1]) - 1 \
                for i = 1, 5000 do at = redis.call('hget', KEYS[2], 'item' .. at) - 1 end return at";
    let (reply, messages, _) = measured(&mut store, script(text, "a:hash b:hash"));
    assert_eq!(reply, Reply::Redis(Value::Integer(14_999)));
    assert!(messages < 140, "{messages} messages");
}

#[test]
fn script_reads_the_same_time_in_each_attempt() {
    let mut store = filled(20_000);
    let text = "local now = table.concat(redis.call('time')) \
                redis.call('rpush', KEYS[1], now) redis.call('rpush', KEYS[2], now)";
    store.begin(2, script(text, "a:list b:list"));
    let mut messages = 0;
    while store.groups.deliver() {
        store.pass(10);
        messages += 1;
    }
    assert_eq!(messages, 6);
    assert_eq!(store.ask("lindex a:list -1"), store.ask("lindex b:list -1"));
}

#[test]
fn script_finds_the_keys_that_it_names_after_the_time_or_a_stream_id() {
    let (time, added) =
        ("table.concat(redis.call('time'))", "redis.call('xadd', KEYS[2], '*', 'f', 1)");
    // A long stream stays in its group, and gets a remote call.
    for (id, stream_bytes) in [(time, 1), (added, 1), (added, 300_000)] {
        let mut store = Store::new();
        store.fill("a:list", 1);
        store.ask(&format!("xadd b:log 0-1 f {}", "x".repeat(stream_bytes)));
        let text = format!(
            "redis.call('lpop', KEYS[1]) local id = {id} for i = 1, 20 do redis.call('set', id..'/'..i, 1) end return id"
        );
        store.begin(2, script(&text, "a:list b:log"));
        for _ in 0..30 {
            store.groups.deliver();
            store.pass(10);
        }
        let Some(Reply::Redis(Value::Bulk(name))) = store.groups.completed.remove(&(2, 1)) else {
            panic!("{id} on {stream_bytes} bytes has not ended");
        };
        let name = name.escape_ascii();
        assert_eq!(store.ask(&format!("exists {name}/1 {name}/20")), Value::Integer(2));
        assert_eq!(store.ask("eval return~redis.call('dbsize') 0"), Value::Integer(22));
        if id == added {
            assert_eq!(store.ask(&format!("xdel b:log {name}")), Value::Integer(1));
        }
    }
}

#[test]
fn script_that_waits_for_a_further_key_sees_the_writes_that_overtake_it() {
    let text = "redis.call('llen', KEYS[1]) local next = redis.call('lindex', KEYS[2], -1) \
                if next then redis.call('incr', next) end redis.call('lpush', KEYS[2], 'script')";
    for delivered in 0..12 {
        let mut store = Store::new();
        store.fill("a:list", 2);
        store.fill("b:list", 1);
        store.ask("rpush b:list b:count");
        store.begin(2, script(text, "a:list b:list"));
        (0..delivered).for_each(|_| _ = store.groups.deliver());
        store.begin(3, atomic(&["incr b:count", "lpush b:list other"]));
        store.groups.deliver_all();
        assert_eq!(store.ask("llen b:list"), Value::Integer(64 + 3), "after {delivered} messages");
        assert_eq!(store.ask("get b:count"), Value::bulk("2"));
    }
}

#[test]
fn script_that_exceeds_its_limits_leaves_remote_keys_unchanged() {
    let mut store = filled(5000);
    let text = "redis.call('lpop', KEYS[1]) redis.call('lpop', KEYS[2]) \
                local text = 'x' while true do text = text .. text end";
    let reply = store.run(script(text, "a:list b:list"));
    assert!(format!("{reply:?}").contains("was undone"), "{reply:?}");
    assert_eq!(store.ask("llen a:list"), Value::Integer(5000));
    assert_eq!(store.ask("llen b:list"), Value::Integer(5000));
}

#[test]
fn command_on_several_keys_sees_earlier_remote_calls() {
    let mut store = filled(5000);
    let op = atomic(&["scard a:set", "srem b:set item1 item2", "sdiff a:set b:set"]);
    let Reply::Each(replies) = store.run(op) else { panic!("no replies") };
    assert_eq!(replies[2], Reply::Redis(Value::Set(["item1", "item2"].map(Value::bulk).into())));
    assert_eq!(store.ask("scard b:set"), Value::Integer(4998));
}

/// LOANS-7.
#[test]
fn remote_calls_are_committed_although_their_key_expires_and_its_group_restarts() {
    for restarts in [false, true] {
        let mut store = filled(5000);
        store.ask("pexpire b:list 1000");
        let op = atomic(&["llen a:list", "pexpire b:list 5000", "lpop b:list"]);
        let Reply::Each(replies) = until_committed(&mut store, op) else { panic!("no replies") };
        assert_eq!(replies[2], Reply::Redis(Value::bulk("item0")));
        store.pass(2000);
        let (group, keys) = (store.groups.group(2), |machine: &Machine| machine.statistics().size);
        let before = keys(&group.machine).0;
        group.machine.on_time(group.at);
        assert_eq!(keys(&group.machine).0, before - 1, "the list has expired");
        if restarts {
            restart(&mut store, 2);
        }
        store.groups.deliver_all();
        assert_eq!(store.ask("llen b:list"), Value::Integer(4999));
        assert_eq!(store.ask("pttl b:list"), Value::Integer(3000));
    }
}

#[test]
fn checkpoint_holds_a_frozen_key_only_once() {
    let mut store = filled(5000);
    let before = checkpoint(&store.groups.group(2).machine).len();
    until_committed(&mut store, op("lmove a:list b:list left left"));
    assert!(checkpoint(&store.groups.group(2).machine).len() < before + 1000);
    restart(&mut store, 2);
    store.groups.deliver_all();
    assert_eq!(store.ask("llen b:list"), Value::Integer(5001));
}

#[test]
fn aborted_operation_leaves_no_trace_of_its_tried_calls() {
    let mut store = filled(5000);
    store.begin(2, op("lmove a:list b:list left left"));
    assert!((0..3).all(|_| store.groups.deliver()), "the lender has tried the call");
    let (_, aborts) = store.groups.group(1).unsettled();
    aborts.into_iter().for_each(|abort| store.groups.in_flight.push_front(abort));
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(2, 1)], Reply::Error(KvError::Unavailable));
    assert_eq!(store.ask("llen a:list"), Value::Integer(5000));
    assert_eq!(store.ask("llen b:list"), Value::Integer(5000));
}

#[test]
fn lender_reports_the_events_of_remote_calls_once() {
    let mut store = filled(5000);
    store.groups.group(2).machine.on_input(Input::Listener(true), &mut Default::default());
    store.ask("lmove a:list b:list left left");
    let changes = store.groups.group(2).machine.take_changes().expect("changes");
    let named = changes.events.into_iter().filter(|event| !event.name.is_empty());
    let named: Vec<_> = named.map(|event| (event.key, event.name)).collect();
    assert_eq!(named, [(key(1, "list").into(), "lpush")]);
}
