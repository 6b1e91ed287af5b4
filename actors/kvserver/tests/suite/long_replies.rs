//! A group with values on disk bounds the replies that its replicas build and keep.

use quorate_kvserver::{KvError, Machine, Need, Op, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_rsm::{
    ReplicatedMachine,
    machine::{ColdValues, Policy},
};

use crate::loans::{Store, atomic, checkpoint, on_disk, op};

/// Makes a value of 10 MB.
const FILL: &str = "setrange a:big 9999999 x";
const READS: [&str; 7] = ["get a:big"; 7];

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Redis(Value::Error(text)) if text.starts_with(b"ERR not executed"))
}

fn at_level_5(mut store: Store) -> Store {
    store.groups.groups.iter_mut().for_each(|it| it.machine.on_feature_level(FeatureLevel(5)));
    store
}

/// LOANS-10.
#[test]
fn lender_builds_one_long_reply_at_a_time_also_after_a_restart() {
    let (mut store, clients) = (Store::new(), 10..14);
    for n in clients.clone() {
        store.ask(&format!("rpush b:list{n} {}", "x".repeat(2 << 20)));
        let op = atomic(&[&format!("incr a:count{n}"), &format!("lindex b:list{n} 0")]);
        assert_eq!(store.begin(n, op), Reply::Deferred);
    }
    while store.groups.deliver() {
        let moving = store.groups.in_flight.iter().map(|(_, it)| Machine::weight(it));
        assert!(moving.sum::<usize>() < 3 << 20);
        let lender = &mut store.groups.group(2).machine;
        let mut restore = Machine::restore();
        restore.feed(&checkpoint(lender)).expect("a checkpoint can be read");
        let mut restored = restore.finish().expect("it is whole");
        restored.on_feature_level(FeatureLevel::NEWEST);
        *lender = restored;
    }
    for n in clients {
        assert!(store.groups.completed[&(n, 1)].weight() > 2 << 20);
        assert_eq!(store.ask(&format!("get a:count{n}")), Value::bulk("1"));
    }
    assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
}

/// RSM-11. Replicas of two versions would apply different commands if any of this changed without a new feature level.
#[test]
fn feature_level_6_fixes_which_writes_are_put_off_and_what_their_replies_weigh() {
    let weigher = |op: Op| Machine::reply_weigher(&op.into());
    let put_off = [
        "eval x 0",
        "fcall f 0",
        "georadius k 0 0 1 m store d",
        "georadiusbymember k a 1 m store d",
        "getex k persist",
        "hgetex k persist fields 1 a",
        "sort k store d",
        "xautoclaim k g c 0 0",
        "xclaim k g c 0 1-1",
        "xreadgroup group g c streams k 0",
        "set k v nx get",
        "getdel k",
        "getset k v",
        "lpop k 9",
        "blmove k d left left 0",
        "zmpop 1 k min",
    ];
    assert!(put_off.iter().all(|line| weigher(op(line)).is_some()));
    let others = ["set k get", "incr k", "append k v", "move k 1", "rpush k v"];
    assert!(weigher(atomic(&others)).is_none());
    let weigh = weigher(atomic(&["incr k", "get k"])).expect("it reads a value");
    let list = Value::Array(vec![Value::bulk("abc"), Value::Integer(7)]);
    let map = Value::Map(vec![(Value::bulk("a"), Value::Null)]);
    let replies = [list, map, Value::OK].map(Reply::Redis);
    assert_eq!(replies.each_ref().map(weigh), [27, 25, 10]);
    assert_eq!(weigh(&Reply::Each(replies.into())), 62);
}

#[test]
fn transaction_with_too_long_replies_has_no_effect() {
    let mut store = on_disk(None);
    store.ask(FILL);
    store.ask("rpush a:jobs one");
    // The second one spans groups.
    for write in ["incr a:count", "incr b:count"] {
        let lines = [&["lpop a:jobs", write], &READS[..], &["del a:big"]].concat();
        assert!(is_refused(&store.run(atomic(&lines))));
        assert_eq!(
            [write, "llen a:jobs", "exists a:big"].map(|line| store.ask(line)),
            [1; 3].map(Value::Integer)
        );
    }
    assert!(store.run(atomic(&READS[1..])).weight() > 60_000_000);
    assert!(store.run(Op::bundle(READS.map(op).into())) == Reply::Error(KvError::TooMuchToBorrow));
}

#[test]
fn refused_transaction_leaves_users_settings_and_flushed_keys() {
    let mut store = quorate_kvserver::Store::new();
    store.set_level(FeatureLevel::NEWEST);
    store.set_on_disk(true);
    store.apply(&op("set kept 1"));
    let state = |store: &quorate_kvserver::Store| {
        (store.get(b"kept"), store.len(), store.users().clone(), store.limit())
    };
    for write in ["acl setuser ann on", "config set maxmemory 1000000000", "swapdb 0 1", "flushall"]
    {
        let before = state(&store);
        assert!(is_refused(&store.apply(&atomic(&[&[write, FILL], &READS[..]].concat()))));
        assert!(state(&store) == before, "{write}");
        assert_eq!(store.apply(&op(write)), Reply::Redis(Value::OK));
        assert!(state(&store) != before, "{write}");
    }
}

#[test]
fn transaction_with_too_many_elements_is_refused() {
    let mut store = on_disk(None);
    store.ask(&format!("rpush a:list{}", " x".repeat(10_000)));
    let is_refused = |reads| is_refused(&store.run(atomic(&vec!["lrange a:list 0 -1"; reads])));
    assert_eq!([104, 105].map(is_refused), [false, true]);
}

#[test]
fn transaction_of_a_group_without_a_capacity_has_no_such_limit() {
    let mut store = Store::new();
    store.ask(FILL);
    assert!(store.run(atomic(&READS)).weight() > 70_000_000);
}

#[test]
fn idle_clients_lose_their_oldest_huge_replies_at_level_5_and_nothing_runs_twice() {
    let mut store = at_level_5(on_disk(None));
    store.ask(FILL);
    let transaction = atomic(&["incr a:count", "get a:big", "get a:big"]);
    let mut is_kept = |client| {
        store.groups.run(1, (client, 1, 0), transaction.clone().into())
            != Reply::Error(KvError::AnswerNotKept)
    };
    let clients = [11, 12, 13, 14, 15];
    assert_eq!(clients.map(&mut is_kept), [true; 5]);
    assert_eq!(clients.map(&mut is_kept), [false, false, true, true, true]);
    assert_eq!(store.ask("get a:count"), Value::bulk("5"));
}

#[test]
fn command_with_too_many_elements_is_refused_only_with_values_on_disk() {
    let is_refused = |(mut store, count): (Store, u32)| {
        store.ask("hset a:hash field value");
        let reply = store.ask(&format!("hrandfield a:hash -{count} withvalues"));
        reply == Value::error("ERR the reply exceeds 2097152 elements: ask for fewer")
    };
    let most = 1 << 20;
    let cases = [(on_disk(None), most), (on_disk(None), most + 1), (Store::new(), most + 1)];
    assert_eq!(cases.map(is_refused), [false, true, false]);
}

#[test]
fn small_node_lends_no_replies_or_small_values_beyond_its_limit() {
    let small = || on_disk(Some(3 << 20));
    // Level 5 foresees the refusal. Later ones count, and may move the limit to and from the executor first.
    let stores = || [(at_level_5(small()), 1 << 20), (small(), 7 << 20)];
    let sizes = [(4, 1 << 20), (400, 10_000)];
    for ((mut store, moved_max), (count, bytes)) in
        sizes.into_iter().flat_map(|size| stores().map(|it| (it, size)))
    {
        let mut lines = vec!["incr a:count".to_string()];
        for key in (0..count).flat_map(|n| [format!("b:{n}"), format!("c:{n}")]) {
            store.ask(&format!("setrange {key} {bytes} x"));
            lines.push(format!("get {key}"));
        }
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        assert!(store.run(atomic(&lines)) == Reply::Error(KvError::TooMuchToBorrow));
        assert!(store.groups.bytes < moved_max, "{} bytes have moved", store.groups.bytes);
        assert!(store.run(atomic(&lines[..3])).weight() > 2 * bytes);
        assert_eq!(store.ask("get a:count"), Value::bulk("1"));
    }
}

#[test]
fn operations_that_move_much_take_turns_in_their_order() {
    let foreseen = [
        "get b:text#",
        "lrange b:list# 0 999",
        "sinterstore a:both a:set# b:set#",
        "eval return~redis.call('get',ARGV[1]) 1 a:count# b:text#",
    ];
    // The larger value stays where it is, so the other one is copied, or called.
    let counted = ["sinterstore a:both a:set# b:set#", "mget a:longer b:text#"];
    let small = || on_disk(Some(3 << 20));
    let cases = (foreseen.map(|read| (at_level_5(small()), read)).into_iter())
        .chain(counted.map(|read| (small(), read)))
        .chain([(Store::new(), counted[0])]);
    for (mut store, read) in cases {
        let clients = 10..14;
        store.ask("setrange a:longer 2900000 x");
        let of = |n: u64| {
            let read = read.replace("both", "both#").replace('#', &n.to_string());
            atomic(&[&format!("incr a:count{n}"), &read])
        };
        for n in clients.clone() {
            store.ask(&format!("setrange b:text{n} 2000000 x"));
            store.fill(&format!("b:list{n}"), 2);
            for group in ["a", "b"] {
                store.ask(&format!("sadd {group}:set{n} {}", group.repeat(2 << 20)));
            }
        }
        clients.clone().for_each(|n| assert_eq!(store.begin(n, of(n)), Reply::Deferred));
        let (mut order, mut notified) = (vec![], 0);
        while store.groups.deliver() {
            let moving = store.groups.in_flight.iter().map(|(_, it)| Machine::weight(it));
            assert!(moving.sum::<usize>() < 3 << 20, "{read}");
            notified = notified.max(store.groups.group(1).machine.long_requests().len());
            for ((client, _), reply) in std::mem::take(&mut store.groups.completed) {
                assert!(matches!(reply, Reply::Each(_)), "{read}: {reply:?}");
                order.push(client);
            }
        }
        assert_eq!(order, Vec::from_iter(clients), "{read}");
        assert_eq!(notified, 4, "{read}");
        assert_eq!(store.ask("get a:count13"), Value::bulk("1"));
        assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
    }
}

#[test]
fn short_replies_from_keys_beyond_the_limit_are_not_refused() {
    let guess =
        "eval return~redis.call('lindex',KEYS[1],0)or~redis.call('lrange',KEYS[1],0,-1) 1 c:list";
    for lines in [
        &["lrange b:list 0 9", "lrange c:list -9 -1"][..],
        &["llen b:list", "ltrim c:list 0 9", "lrange c:list 0 -1"],
        &["llen b:list", "get c:list"],
        &["eval return~#redis.call('lrange',KEYS[1],0,-1) 1 b:list"],
        &["llen b:list", guess],
    ] {
        let replies = [on_disk(Some(3 << 20)), Store::new()].map(|mut store| {
            store.fill("b:list", 5);
            store.fill("c:list", 4);
            store.run(atomic(&[&["incr a:count"], lines].concat()))
        });
        assert!(matches!(replies[0], Reply::Each(_)) && replies[0] == replies[1], "{lines:?}");
    }
}

#[test]
fn small_values_arrive_in_a_further_round_if_they_are_many() {
    let keys = Vec::from_iter((0..100).flat_map(|n| ["a", "b", "c"].map(|at| format!("{at}:{n}"))));
    let reads = Vec::from_iter(keys.iter().map(|key| format!("getdel {key}")));
    let mget = format!("mget {}", keys.join(" "));
    for lines in [reads.iter().map(String::as_str).collect(), vec![&*mget]] {
        let results = [on_disk(Some(3 << 20)), Store::new()].map(|mut store| {
            keys.iter().for_each(|key| _ = store.ask(&format!("setrange {key} 8000 {key}")));
            (store.run(atomic(&lines)), store.ask("exists a:0 b:99 c:50"))
        });
        assert!(results[0].0.weight() > 2_400_000 && results[0] == results[1]);
    }
}

#[test]
fn lender_gives_up_a_reply_that_was_not_foreseen() {
    let mut store = on_disk(Some(3 << 20));
    store.fill("a:list", 5);
    store.fill("b:list", 4);
    store.ask(&format!("rpush b:short{}", " x".repeat(60_000)));
    for line in ["lpop b:list 256", "lpop b:short 60000"] {
        let reply = store.run(atomic(&["lpop a:list", line]));
        assert!(reply == Reply::Error(KvError::TooMuchToBorrow), "{line}");
    }
    assert!(store.groups.bytes < 1 << 16, "{} bytes have moved", store.groups.bytes);
    let lengths = ["llen a:list", "llen b:list", "llen b:short"].map(|line| store.ask(line));
    assert_eq!(lengths, [320, 256, 60_000].map(Value::Integer));
}

#[test]
fn unacknowledged_replies_of_a_medium_size_have_a_budget_at_level_5() {
    let mut store = at_level_5(on_disk(Some(3 << 20)));
    store.ask("setrange a:text 99999 x");
    let transaction = atomic(&["incr a:count", "get a:text"]);
    let mut is_kept = |client: &u64| {
        matches!(store.groups.run(1, (*client, 1, 0), transaction.clone().into()), Reply::Each(_))
    };
    let [answered, kept] = [(); 2].map(|()| (100..1100).filter(&mut is_kept).count());
    assert!(answered == 1000 && (30..150).contains(&kept), "{answered} {kept}");
    assert_eq!(store.ask("get a:count"), Value::bulk("1000"));
}

/// Fills `count` strings in each group. Returns a script that runs `body` for each, as `k`, and returns `n`.
fn script_on_strings(store: &mut Store, count: usize, bytes: usize, body: &str) -> Op {
    let keys =
        Vec::from_iter((0..count).flat_map(|n| ["a", "b", "c"].map(|at| format!("{at}:{n}"))));
    keys.iter().for_each(|key| _ = store.ask(&format!("setrange {key} {} x", bytes - 1)));
    op(&format!(
        "eval local~n=0~for~_,k~in~ipairs(KEYS)do~{body}~end~return~n {} {}",
        keys.len(),
        keys.join(" ")
    ))
}

#[test]
fn limit_of_a_script_holds_for_all_lenders_together() {
    for (read, moved_max) in [("'get',k", 1 << 16), ("'getrange',k,1,-1", 5 << 20)] {
        let mut store = on_disk(Some(3 << 20));
        let script = script_on_strings(&mut store, 2, 1 << 20, &format!("redis.call({read})"));
        assert_eq!(store.run(script), Reply::Error(KvError::TooMuchToBorrow), "{read}");
        assert!(store.groups.bytes < moved_max, "{read}: {} bytes", store.groups.bytes);
    }
}

#[test]
fn script_that_fails_on_absent_keys_moves_each_large_value_only_a_few_times() {
    let sizes = [(2, 500_000), (20, 500_000), (10, 20_000), (100, 20_000), (50, 100_000)];
    let cases = sizes.map(|size| (Store::new(), size)).into_iter();
    for (mut store, (count, each)) in cases.chain([(on_disk(Some(17 << 20)), (200, 15_000))]) {
        let script = script_on_strings(&mut store, count, each, "n=n+#redis.call('get',k)");
        let bytes = 3 * count * each;
        assert_eq!(store.run(script), Reply::Redis(Value::Integer(bytes as i64)));
        assert!(store.groups.bytes < 3 * bytes, "{} of {bytes} bytes", store.groups.bytes);
    }
}

#[test]
fn replayed_requests_for_a_loan_pile_up_no_copies() {
    let mut store = at_level_5(on_disk(Some(3 << 20)));
    store.ask("setrange a:text 2500000 x");
    store.ask("setrange b:text 2500000 x");
    store.begin(2, atomic(&["get a:text", "get b:text"]));
    (0..2).for_each(|_| assert!(store.groups.deliver()));
    let (_, request) = store.groups.in_flight[0].clone();
    let copies = [false, true].map(|is_leader| {
        let lender = store.groups.group(2);
        lender.machine.set_leading(is_leader);
        (0..50).for_each(|_| _ = lender.apply((0, 0, 0), request.clone()));
        lender.outbox().len()
    });
    assert_eq!(copies, [0, 3]);
    store.groups.deliver_all();
    assert!(store.groups.completed[&(2, 1)].weight() > 5_000_000);
}

#[test]
fn only_large_values_for_a_read_of_several_groups_get_a_size_notice() {
    let mut store = on_disk(None);
    store.ask("setrange a:long 999999 x");
    store.ask("set a:short x");
    let fetch = |line| Op::Fetch { call: op(line).call().unwrap().clone(), need: Need::Whole };
    let notices = [fetch("mget a:long"), fetch("mget a:short"), op("mget a:long")].map(|op| {
        let notice = store.groups.group(1).machine.size_notice(&op.into())?;
        let Reply::Size(bytes) = notice else { panic!("{notice:?}") };
        Some(bytes / 1_000_000)
    });
    assert_eq!(notices, [Some(1), None, None]);
}

#[test]
fn part_of_a_string_does_not_keep_the_whole_in_memory() {
    let mut store = on_disk(None);
    store.ask(FILL);
    let [Value::Bulk(whole), Value::Bulk(part)] =
        ["get a:big", "getrange a:big 5 9"].map(|line| store.ask(line))
    else {
        panic!("both are strings")
    };
    assert_eq!(part, whole[5..=9]);
    assert!(!whole.as_ptr_range().contains(&part.as_ptr()));
}

/// A session moves in one message.
#[test]
fn session_keeps_the_reply_of_a_borrowing_write_but_not_that_of_a_read() {
    let mut store = Store::new();
    for (op, kept) in [(op("sunion a:set b:set"), 0), (op("smove a:set b:set m"), 1)] {
        assert!(matches!(store.run(op), Reply::Redis(_)));
        let sessions = store.groups.group(1).scopes.get_mut(0).after(None);
        assert_eq!(sessions.map(|(_, session)| session.replies().count()).sum::<usize>(), kept);
    }
}
