//! Tests cross-group operations: their cost, their limits, and their interaction with other
//! features.

use quorate_kvserver::{
    Command, Database, HASH_SLOT_COUNT, HashSlot, KvError, LISTED_KEYS_MAX, Machine, Need, Op,
    RedisCall, Reply, Value,
};
use quorate_protocol::{FeatureLevel, GroupId};
use quorate_rsm::{
    ReplicatedMachine,
    machine::{Policy, Section},
};
use quorate_shardmaster::ShardId;

use crate::groups::{Groups, configuration};

pub(crate) const OWNERS: [u32; 3] = [1, 2, 3];

/// A key of a shard.
pub(crate) fn key(shard: usize, name: &str) -> String {
    let keys = (0..).map(|tag: u32| format!("{{{tag}}}{name}"));
    let of =
        |key: &String| usize::from(ShardId::of_slot(HashSlot::of(key.as_bytes()).number(), 3).0);
    keys.into_iter().find(|key| of(key) == shard).expect("every shard has a tag")
}

pub(crate) fn checkpoint(machine: &Machine) -> Vec<u8> {
    machine.snapshot(Section::Whole).flatten().collect()
}

/// Parses a command. The prefixes `a:`, `b:` and `c:` select keys of the three groups.
pub(crate) fn op(line: &str) -> Op {
    let word = |word: &str| match word.split_once(':') {
        Some((group @ ("a" | "b" | "c"), name)) => {
            key(usize::from(group.as_bytes()[0] - b'a'), name)
        }
        _ => word.replace('~', " "),
    };
    let call = RedisCall::new(line.split(' ').map(|one| word(one).into()).collect());
    let is_about_all = call.command().is_some_and(|command| command.keys.first == 0);
    Op::Redis(RedisCall {
        slots: Vec::from_iter(is_about_all.then_some((0, HASH_SLOT_COUNT - 1))),
        ..call
    })
}

pub(crate) fn atomic(lines: &[&str]) -> Op {
    Op::Atomic { conditions: vec![], ops: lines.iter().map(|line| op(line)).collect() }
}

fn coordinator(op: &Op) -> u32 {
    op.hash_slots()
        .next()
        .map_or(1, |slot| OWNERS[usize::from(ShardId::of_slot(slot.number(), 3).0)])
}

pub(crate) struct Store {
    pub(crate) groups: Groups,
    pub(crate) serial: u64,
}

impl Store {
    pub(crate) fn new() -> Store {
        Store { groups: Groups::new(&OWNERS), serial: 0 }
    }

    pub(crate) fn run(&mut self, op: Op) -> Reply {
        self.serial += 1;
        self.groups.run(coordinator(&op), (1, self.serial, 0), op.into())
    }

    pub(crate) fn ask(&mut self, line: &str) -> Value {
        match self.run(op(line)) {
            Reply::Redis(value) => value,
            reply => panic!("{line}: {reply:?}"),
        }
    }

    /// Applies the first command of a client, and leaves its messages in flight.
    pub(crate) fn begin(&mut self, client: u64, op: Op) -> Reply {
        self.groups.apply(coordinator(&op), (client, 1, 0), op.into())
    }

    pub(crate) fn pass(&mut self, ms: u64) {
        self.groups.groups.iter_mut().for_each(|group| group.at.time_ms += ms);
    }

    /// Makes a list of about this many mebibytes.
    pub(crate) fn fill(&mut self, key: &str, mebibytes: usize) {
        let line = format!("rpush {key}{}", format!(" {}", "x".repeat(16 * 1024)).repeat(64));
        (0..mebibytes).for_each(|_| _ = self.ask(&line));
    }
}

#[test]
fn cross_group_operation_does_not_copy_its_largest_value() {
    let mut store = Store::new();
    store.fill("b:queue", 2);
    store.fill("c:queue", 2);
    let ops = [
        atomic(&["sadd a:queues queue", "lpush b:queue job"]),
        op("lmove b:queue a:taken left left"),
        op("lmove a:taken b:queue left left"),
        op("eval return~redis.call('lpop',ARGV[1]) 1 a:other b:queue"),
        op("brpop a:none b:queue c:queue 0"),
        op("exists a:none b:queue c:queue"),
        op("msetnx a:none 1 b:queue 2 c:queue 3"),
        op("del a:none b:queue c:queue"),
    ];
    for op in ops {
        let (before, reply) = (store.groups.bytes, store.run(op.clone()));
        assert!(matches!(
            reply,
            Reply::Each(_) | Reply::Redis(Value::Bulk(_) | Value::Array(_) | Value::Integer(_))
        ));
        assert!(
            store.groups.bytes - before < 64 * 1024,
            "{op:?} has moved {} bytes",
            store.groups.bytes - before
        );
    }
    assert_eq!(store.ask("exists b:queue c:queue"), Value::Integer(0));
}

/// Returns a store whose groups count their values as being on disk.
pub(crate) fn on_disk(loan_bytes_max: Option<u64>) -> Store {
    let (mut store, node) = (Store::new(), quorate_protocol::NodeId(1));
    for group in OWNERS {
        let news = Command::Storage {
            node,
            is_on_disk: true,
            gone: vec![],
            is_unanimous: true,
            loan_bytes_max,
        };
        store.groups.apply(group, (9, 1, 0), news);
    }
    store
}

#[test]
fn small_node_limits_each_loan() {
    let mut store = on_disk(Some(3 << 20));
    for group in ["a", "b"] {
        store.ask(&format!("sadd {group}:large {}", group.repeat(4 << 20)));
    }
    for line in ["rename a:large c:new", "sintercard 2 a:large b:large"] {
        assert_eq!(store.run(atomic(&[line])), Reply::Error(KvError::TooMuchToBorrow), "{line}");
    }
    assert!(store.groups.bytes < 64 * 1024, "they are refused before a value is copied");
}

#[test]
fn operation_that_would_borrow_too_much_data_is_refused_without_effect() {
    let mut store = Store::new();
    store.fill("a:large", 64);
    store.ask("copy a:large a:copy");
    store.fill("b:large", 64);
    for op in
        [op("rename a:large c:other"), atomic(&["copy b:large b:flag", "copy a:large a:flag"])]
    {
        assert_eq!(store.run(op), Reply::Error(KvError::TooMuchToBorrow));
    }
    assert!(store.groups.bytes < 64 * 1024, "it is refused before a value is copied");
    assert_eq!(store.ask("exists c:other b:flag"), Value::Integer(0));
    assert_eq!(store.ask("llen a:large"), store.ask("llen a:copy"));
    assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
}

#[test]
fn ttl_keeps_running_while_its_key_is_lent() {
    let mut store = Store::new();
    for line in [
        "set b:count 0 px 1000",
        "hset b:hash field 0",
        "hpexpire b:hash 1000 fields 1 field",
        "set a:lock 1 px 1000",
    ] {
        store.ask(line);
    }
    store.begin(2, atomic(&["incr a:other", "incr b:count", "hincrby b:hash field 1"]));
    while store.groups.deliver() {
        store.pass(100);
    }
    assert_eq!(store.ask("pttl b:count"), Value::Integer(600));
    assert_eq!(store.ask("hpttl b:hash fields 1 field"), Value::Array(vec![Value::Integer(600)]));
    // A key that moves to another group may expire late, but never early.
    store.begin(3, op("rename a:lock c:lock"));
    while store.groups.deliver() {
        store.pass(100);
    }
    assert!(matches!(store.ask("pttl c:lock"), Value::Integer(200..=400)));
    // The deadline passes during the loan, and takes effect on return.
    store.begin(4, atomic(&["incr a:other", "incr b:count"]));
    while store.groups.deliver() {
        store.pass(500);
    }
    assert_eq!(store.ask("get b:count"), Value::Null);
}

#[test]
fn writes_to_a_lent_key_wait_in_order_while_other_keys_proceed() {
    let mut store = Store::new();
    assert_eq!(store.begin(2, op("mset a:key 1 b:key 1")), Reply::Deferred);
    store.groups.deliver();
    assert_eq!(store.begin(3, op("append b:key 2")), Reply::Deferred);
    assert_eq!(store.begin(4, op("append b:key 3")), Reply::Deferred);
    assert_eq!(store.begin(5, op("get b:key")), Reply::Deferred);
    assert_eq!(store.begin(6, op("append b:free 1")), Reply::Redis(Value::Integer(1)));
    let follower = store.groups.apply(2, (3, 2, 1), op("append b:free 2").into());
    assert_eq!(follower, Reply::Deferred, "it follows a deferred write of its client");
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(5, 1)], Reply::Redis(Value::bulk("123")));
    assert_eq!(store.ask("get b:free"), Value::bulk("12"));
    assert_eq!(
        store.begin(4, op("append b:key 3")),
        Reply::Redis(Value::Integer(3)),
        "a retry gets the reply"
    );
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "it follows a deferred write of its client")]
fn planted_bug_that_lets_a_write_overtake_a_deferred_one_is_detected() {
    use quorate_protocol::planted_bugs::{Bug, plant};
    plant(Some(Bug::DeferredWriteOvertaken));
    writes_to_a_lent_key_wait_in_order_while_other_keys_proceed();
}

#[test]
fn operation_with_an_unresponsive_lender_aborts_and_unlocks_its_keys() {
    let mut store = Store::new();
    store.begin(2, op("mset a:key 1 b:key 1 c:key 1"));
    let late = store.groups.in_flight.pop_back().expect("a request to the third group");
    store.groups.deliver_all();
    let (_, aborts) = store.groups.group(1).unsettled();
    store.groups.in_flight.extend(aborts);
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(2, 1)], Reply::Error(KvError::Unavailable));
    store.groups.in_flight.push_back(late);
    assert_eq!(store.ask("exists a:key b:key c:key"), Value::Integer(0));
    assert!(
        store.groups.groups.iter().all(|group| group.is_at_rest()),
        "the late request locks nothing"
    );
}

#[test]
fn session_command_sent_through_two_nodes_runs_once() {
    let mut store = Store::new();
    store.ask("rpush a:from 1 2");
    let once = Op::Once { client_id: 99, serial: 1, op: op("lmove a:from b:to left left").into() };
    assert_eq!(
        [store.begin(2, once.clone()), store.begin(3, once)],
        [Reply::Deferred, Reply::Deferred]
    );
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(2, 1)], Reply::Redis(Value::bulk("1")));
    assert_eq!(store.groups.completed[&(3, 1)], Reply::Redis(Value::bulk("1")));
    assert_eq!(store.ask("llen b:to"), Value::Integer(1));
}

/// No link could carry the reply, so the client would never learn the outcome.
#[test]
fn cross_group_transaction_with_an_oversized_reply_is_refused_without_effect() {
    let mut store = Store::new();
    store.ask("setrange a:large 16000000 x");
    let with_reads = |count| atomic(&[vec!["get a:large"; count], vec!["incr b:count"]].concat());
    assert_eq!(store.run(with_reads(5)), Reply::Error(KvError::TooMuchToBorrow));
    assert!(matches!(store.run(with_reads(4)), Reply::Each(_)));
    assert_eq!(store.ask("get b:count"), Value::bulk("1"));
}

#[test]
fn key_that_another_group_writes_counts_as_used() {
    let mut store = Store::new();
    store.ask("config set maxmemory 1000000 maxmemory-policy allkeys-lfu");
    store.ask("mset a:own 1 b:lent 1");
    assert_eq!(store.ask("object freq b:lent"), store.ask("object freq a:own"));
}

#[test]
fn script_on_all_keys_asks_each_group_only_for_its_own() {
    let (mut store, name) = (Store::new(), "x".repeat(1000));
    (0..100).for_each(|number| _ = store.ask(&format!("set b:{name}{number} 1")));
    let script = "eval return~#redis.call('mget',unpack(redis.call('keys','*'))) 0";
    assert_eq!(store.begin(2, op(script)), Reply::Deferred);
    while let Some((group, command)) = store.groups.in_flight.front() {
        assert!(*group != 3 || Machine::weight(command) < name.len(), "group 3 has no key");
        store.groups.deliver();
    }
    assert_eq!(store.groups.completed[&(2, 1)], Reply::Redis(Value::Integer(100)));
}

#[test]
fn bundle_is_refused_before_it_moves_large_values() {
    let mut store = Store::new();
    let bundle = |lines: &[&str]| Op::bundle(lines.iter().map(|line| op(line)).collect());
    store.fill("b:queue", 2);
    for key in ["a:page", "b:page", "c:page"] {
        store.ask(&format!("setrange {key} 500000 x"));
    }
    let reads = bundle(&["incr a:count", "get a:page", "get b:page", "getdel c:page"]);
    assert_eq!(store.run(reads), Reply::Error(KvError::TooMuchToBorrow));
    let writes = bundle(&["incr a:count", "rpush b:queue job", "expire c:page 100"]);
    assert!(matches!(store.run(writes), Reply::Each(_)));
    assert!(store.groups.bytes < 64 * 1024, "{} bytes have moved", store.groups.bytes);
    assert_eq!(store.ask("get a:count"), Value::bulk("1"));
}

#[test]
fn script_on_keys_of_one_group_sends_no_loan_message() {
    let mut store = Store::new();
    let reply = store.begin(2, op("eval return~redis.call('incr',ARGV[1]) 1 b:named b:unnamed"));
    assert_eq!((reply, store.groups.in_flight.len()), (Reply::Redis(Value::Integer(1)), 0));
}

#[test]
fn keyspace_wide_commands_are_atomic_within_limits() {
    let mut store = Store::new();
    store.ask("mset a:key 1 b:key 2 c:key 3");
    assert_eq!(store.ask("eval return~#redis.call('keys','*') 0"), Value::Integer(3));
    let many: String =
        (0..=LISTED_KEYS_MAX).map(|number| format!(" {}{number} 1", key(2, ""))).collect();
    store.ask(&format!("mset{many}"));
    let Reply::Each(alone) = store.run(atomic(&["keys *"])) else { panic!("it is refused") };
    let count = LISTED_KEYS_MAX as usize + 4;
    assert!(matches!(&alone[..], [Reply::Redis(Value::Array(keys))] if keys.len() == count));
    let after_a_write = store.run(atomic(&["del a:key c:key", "keys *"]));
    assert!(after_a_write == Reply::Error(KvError::TooMuchToBorrow));
    assert_eq!(store.begin(2, op("flushall")), Reply::Deferred);
    while !store.groups.completed.contains_key(&(2, 1)) {
        assert!(store.groups.deliver());
    }
    assert_eq!(store.begin(3, op("get c:key")), Reply::Deferred, "its group has not flushed yet");
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(3, 1)], Reply::Redis(Value::Null));
    assert!(store.groups.groups.iter().all(|group| group.machine.store().is_empty()));
}

#[test]
fn keyspace_wide_command_waits_for_a_shard_in_transit() {
    let (mut store, shard) = (Store::new(), ShardId(1));
    store.ask("set b:key 1");
    (1..=3).for_each(|id| {
        _ = store.groups.run(id, (0, 0, 0), Command::Configure(configuration(2, &[1, 3, 3])))
    });
    store.groups.run(2, (0, 0, 0), Command::GiveUp { shard, number: 2 });
    store.begin(2, op("flushall"));
    assert!((0..50).all(|_| store.groups.deliver()) && store.groups.completed.is_empty());
    let chunk = Command::Piece { shard, number: 2, after: Default::default(), bytes_max: u32::MAX };
    let Reply::Piece(Some(chunk)) = store.groups.group(2).machine.query(&chunk) else {
        panic!("no chunk")
    };
    store.groups.run(3, (0, 0, 0), Command::Receive { shard, number: 2, piece: chunk });
    assert_eq!(store.groups.completed[&(2, 1)], Reply::Redis(Value::OK));
    assert_eq!(store.groups.run(3, (3, 1, 0), op("get b:key").into()), Reply::Redis(Value::Null));
}

#[test]
fn shard_moves_at_once_although_its_operation_waits_for_another_moving_shard() {
    let (mut groups, number) = (Groups::new(&OWNERS), 2);
    for id in 1..=3 {
        groups.run(id, (0, 0, 0), Command::Configure(configuration(number, &[3, 3, 3])));
    }
    groups.run(2, (0, 0, 0), Command::GiveUp { shard: ShardId(1), number });
    let requests = [((2, 1, 0), op("mset a:key 1 b:key 1")), ((2, 2, 1), op("incr a:key"))];
    for (request, op) in requests.clone() {
        assert_eq!(groups.apply(1, request, op.into()), Reply::Deferred);
    }
    groups.apply(1, (0, 0, 0), Command::GiveUp { shard: ShardId(0), number });
    for (from, shard) in [(1, ShardId(0)), (2, ShardId(1))] {
        let chunk =
            Command::Piece { shard, number, after: Default::default(), bytes_max: u32::MAX };
        let Reply::Piece(Some(piece)) = groups.group(from).machine.query(&chunk) else {
            panic!("{shard} is not given up")
        };
        groups.run(3, (0, 0, 0), Command::Receive { shard, number, piece });
    }
    let is_withdrawal = |reply: &Reply| matches!(reply, Reply::Error(why) if why.is_withdrawal());
    assert_eq!(
        std::mem::take(&mut groups.completed).into_values().filter(is_withdrawal).count(),
        2
    );
    let retries = requests.map(|(request, op)| groups.run(3, request, op.into()));
    assert_eq!(retries, [Value::OK, Value::Integer(2)].map(Reply::Redis));
}

#[test]
fn consistent_snapshot_holds_all_or_none_of_a_cross_group_operation() {
    let mut store = Store::new();
    store.begin(2, op("mset a:key 1 b:key 1"));
    (1..=3).for_each(|id| _ = store.groups.apply(id, (7, 0, 0), Command::Cut(7)));
    store.begin(3, op("mset c:key 2 a:other 2"));
    store.groups.deliver_all();
    store.ask("mset a:later 3 c:later 3");
    let keys =
        [1, 2, 3].map(|id| match store.groups.group(id).machine.query(&Command::CaptureOf(7)) {
            Reply::Captured(capture) => capture.point(id).keys,
            reply => panic!("{reply:?}"),
        });
    assert!([[1, 1, 0], [2, 1, 1], [1, 0, 1], [0, 0, 0]].contains(&keys), "{keys:?}");
}

#[test]
fn key_created_and_deleted_between_two_fetches_counts_as_changed() {
    let mut store = Store::new();
    let fetch = |store: &mut Store| {
        let call = RedisCall {
            database: Database::FIRST,
            ..op("exists b:key").call().expect("a command").clone()
        };
        match store.run(Op::Fetch { call, need: Need::Version }) {
            Reply::Copies(copies) => copies,
            reply => panic!("{reply:?}"),
        }
    };
    let first = fetch(&mut store);
    assert!(first.has_versions_of(&fetch(&mut store)));
    store.run(atomic(&["set a:key 1", "set b:key 1", "del b:key"]));
    assert!(!first.has_versions_of(&fetch(&mut store)));
}

#[test]
fn cross_shard_operations_need_the_feature_level_in_all_groups() {
    let mut store = Store::new();
    for (group, level) in store.groups.groups.iter_mut().zip([3, 3, 2]) {
        group.machine = Machine::of_group(GroupId(group.id));
        group.machine.on_feature_level(FeatureLevel(level));
        group.apply((0, 0, 0), Command::Configure(configuration(1, &OWNERS)));
    }
    // Drop the messages to group 3, whose feature level does not support loans yet.
    let greetings: Vec<_> =
        store.groups.groups.iter_mut().flat_map(|group| group.outbox()).collect();
    store.groups.in_flight.extend(greetings.into_iter().filter(|(id, _)| *id < 3));
    store.groups.deliver_all();
    assert_eq!(store.run(op("rename a:key b:key")), Reply::Error(KvError::CrossShard));
    let strayed = store.ask("eval return~redis.call('get',ARGV[1]) 1 a:key b:key");
    assert!(format!("{strayed:?}").contains("non local key"), "{strayed:?}");
    store.groups.group(3).machine.on_feature_level(FeatureLevel(3));
    let greetings = store.groups.group(3).outbox();
    store.groups.in_flight.extend(greetings);
    store.groups.deliver_all();
    assert_eq!(store.ask("msetnx a:key 1 b:key 1 c:key 1"), Value::Integer(1));
}

#[test]
fn script_that_fails_on_absent_keys_finds_its_unnamed_keys_in_few_rounds() {
    let [few, many] = [100, 1000].map(|count| {
        let mut store = Store::new();
        (1..=count).for_each(|n| _ = store.ask(&format!("set k{n} {n}")));
        // Only an absent key ends the loop, so the guesses go beyond it.
        let script = format!(
            "local~n,i=0,1~while~i<={count}~or~redis.call('get','k'..i)do~n=n+redis.call('get','k'..i)~\
             redis.call('incr',KEYS[1])~i=i+1~end~return~n"
        );
        store.begin(2, op(&format!("eval {script} 1 a:steps")));
        let messages = (0..).take_while(|_| store.groups.deliver()).count();
        assert_eq!(store.groups.completed[&(2, 1)], Reply::Redis(Value::Integer(count * (count + 1) / 2)));
        assert_eq!(store.ask("get a:steps"), Value::bulk(count.to_string()));
        assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
        messages
    });
    assert!(many < 2 * few, "{few} and {many} messages");
}
