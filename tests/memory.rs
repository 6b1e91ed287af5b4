//! The tests that measure memory. Those of the labs are PX-08 (2015 Lab 3A), KV-03 (Lab 3B) and
//! TestMemPutManyClientsReliable (6.5840 2026, Lab 2).
//!
//! They run one at a time in a separate binary with a counting allocator. All servers share the
//! process, as in the labs. The simulated disks also use its heap, so their size is subtracted.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use peak_alloc::PeakAlloc;
use quorate_kvserver::{Machine, Op, RedisCall, Reply, Value, commands};
use quorate_learner::Fate;
use quorate_persistence::Scratch;
use quorate_protocol::{FeatureLevel, NodeId, log::Index};
use quorate_rsm::{At, machine::ColdValues};
use quorate_sim::{Client, ENGINES, Options, Peer, PutError, World, for_each_seed, run, wait_for};
use quorate_test_support::size::{sample, sized};

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

const VALUE_BYTES: usize = 1_000_000;

/// Returns a lock that lets only one test measure at a time.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// Returns the heap bytes in use, excluding simulated disks.
fn heap(world: &World) -> u64 {
    (HEAP.current_usage() as u64).checked_sub(world.disk_memory()).expect("disks lie in the heap")
}

fn random_value(world: &World) -> Bytes {
    (0..VALUE_BYTES / 8).flat_map(|_| world.below(u64::MAX).to_le_bytes()).collect()
}

/// PX-08: Paxos frees forgotten instance memory.
#[test]
fn px_08_frees_forgotten_instance_memory() {
    let _alone = alone();
    for_each_seed("PX-08", sized(1, 3), |seed| {
        run(seed, Options::servers(3), async |world| {
            world.start_all(true);
            let peers: Vec<Peer> =
                world.servers().into_iter().map(|node| Peer::new(&world, node)).collect();
            peers[0].start(0, "x");
            wait_for(&peers, 0, 3).await;
            let empty = heap(&world);

            for seq in 1..=10 {
                peers[0].start(seq, random_value(&world));
                wait_for(&peers, seq, 3).await;
            }
            let full = heap(&world);
            let values = 10 * VALUE_BYTES as u64;
            assert!(full >= empty + values, "{empty} to {full} bytes: are the values held at all?");

            for peer in &peers {
                peer.done(10);
            }
            for (i, peer) in peers.iter().enumerate() {
                peer.start(11 + i as u64, "x");
            }
            world.sleep_ms(3000).await;
            for peer in &peers {
                assert_eq!(peer.min().await, 11);
            }
            let freed = heap(&world);
            assert!(freed <= full / 2, "{full} to {freed} bytes");
            // Stricter than the lab: all servers together retain less than one value.
            assert!(freed < empty + VALUE_BYTES as u64, "{empty} to {freed} bytes");

            let forgotten = async |when: &str| {
                for peer in &peers {
                    for seq in 0..=2 {
                        assert_eq!(peer.status(seq).await, Fate::Forgotten, "{seq} {when}");
                    }
                }
            };
            forgotten("before they are started again").await;
            for peer in &peers {
                for seq in 0..=2 {
                    peer.start(seq, "again");
                }
            }
            forgotten("when they are started again").await;
            world.sleep_ms(1000).await;
            forgotten("after they were started again").await;
        });
    });
}

/// KV-03: server frees Paxos log memory.
#[test]
#[ignore = "long"]
fn kv_03_server_frees_log_memory() {
    let _alone = alone();
    for_each_seed("KV-03", sized(1, 2), |seed| {
        for reads_in_log in [false, true] {
            let options = Options { reads_in_log, ..Options::servers(3) };
            run(seed, options, async |world| {
                world.start_all(false);
                let full = Client::new(&world, world.servers());
                let pinned = |i: usize| Client::new(&world, vec![NodeId(i as u32 + 1)]);
                let pinned: Vec<Client> = (0..3).map(pinned).collect();
                full.put("a", "aa").await;
                assert_eq!(full.get("a").await, "aa");
                let before = heap(&world);

                for _ in 0..2 {
                    for i in 0..10 {
                        let (key, value) = (i.to_string(), random_value(&world));
                        full.put(&key, value.clone()).await;
                        let found = pinned[i % 3].get_versioned(&key).await;
                        assert!(found.is_some_and(|found| found.value == value), "Get({key})");
                    }
                }
                for _ in 0..2 {
                    for client in &pinned {
                        client.put("a", "aa").await;
                        assert_eq!(client.get("a").await, "aa");
                    }
                }
                world.sleep_ms(1000).await;
                let after = heap(&world);
                let allowed = before + 3 * 10 * VALUE_BYTES as u64 * 2;
                assert!(after <= allowed, "{before} to {after} bytes, {allowed} are allowed");
                // Stricter than the lab: little more than one copy of the live data per server.
                let live = 3 * 10 * VALUE_BYTES as u64;
                assert!(after <= before + live * 5 / 4, "{before} to {after} bytes, {live} live");
            });
        }
    });
}

/// TestMemPutManyClientsReliable: the server retains no client state and no overwritten value.
#[test]
#[ignore = "long"]
fn test_mem_put_many_clients_reliable() {
    let clerks: u64 = sized(10_000, 20_000);
    let _alone = alone();
    for_each_seed("TestMemPutManyClientsReliable", 1, |seed| {
        for &engine in sample(&ENGINES) {
            // Keep the in-memory log small, so that it cannot mask per-client memory.
            let options = Options { engine, log_bytes_max: 16 * 1024, ..Options::servers(1) };
            run(seed, options, async |world| {
                world.start_all(false);
                let value = "x".repeat(1000);
                let put = async |version| {
                    let clerk = Client::sessionless(&world, world.servers());
                    let put = clerk.put_at("k", &value, version).await;
                    clerk.end(&world);
                    put
                };
                // Warm up with the same number of clerks and failing puts, so that buffers reach
                // their final size.
                for _ in 0..clerks {
                    assert_eq!(put(1).await, Err(PutError::NoKey));
                }
                world.sleep_ms(1000).await;
                let before = heap(&world);
                for version in 0..clerks {
                    assert_eq!(put(version).await, Ok(()));
                }
                world.sleep_ms(1000).await;
                let after = heap(&world);
                let allowed = before + 10 * clerks;
                assert!(after <= allowed, "{before} to {after} bytes, {allowed} are allowed");
            });
        }
    });
}

fn execute(machine: &mut Machine, line: &str) -> Value {
    execute_args(machine, line.split(' ').map(|word| word.to_string().into()).collect())
}

fn execute_args(machine: &mut Machine, args: Vec<Bytes>) -> Value {
    let name = args[0].clone();
    let is_read = commands::find(&args[0]).expect("a command").part(&args).is_read();
    let command =
        Op::Redis(RedisCall { args, is_read, unix_us: 1 << 50, ..RedisCall::default() }).into();
    let at = At { index: Index(1), time_ms: 0 };
    let reply =
        if is_read { machine.read(at, &command) } else { Some(machine.execute_alone(at, command)) };
    match reply {
        Some(Reply::Redis(value)) => value,
        other => panic!("{name:?}: {other:?}"),
    }
}

/// Returns a function that runs commands on a machine with little memory.
fn paged_machine() -> impl FnMut(&str) -> Value {
    let mut machine = Machine::whole();
    machine.on_feature_level(FeatureLevel::NEWEST);
    machine.use_pager(Arc::new(Scratch::new(std::env::temp_dir(), 200_000)));
    move |line| execute(&mut machine, line)
}

/// Returns a reply, and the most bytes that it took to make.
fn with_peak(run: impl FnOnce() -> Value) -> (Value, usize) {
    let before = HEAP.current_usage();
    HEAP.reset_peak_usage();
    (run(), HEAP.peak_usage() - before)
}

#[test]
fn command_keeps_no_cold_items_that_it_only_passes() {
    const ITEMS: usize = 2000;
    const BYTES: usize = 24_000_000;
    let _alone = alone();
    let mut run = paged_machine();
    let item = |n: usize| format!("{n}{}", ".".repeat(BYTES / ITEMS));
    for n in 1..=ITEMS {
        let longitude = n as f64 / 1000.0;
        for head in [
            format!("hset h {n}"),
            "sadd s".into(),
            format!("geoadd z {longitude} 0"),
            format!("xadd x {n} f"),
        ] {
            run(&format!("{head} {}", item(n)));
        }
    }
    (1..=40).for_each(|n| _ = run(&format!("hset long {n} {}", ".".repeat(BYTES / 40))));
    run("xgroup create x g 0");
    run("xreadgroup group g c streams x >");
    let numbers: String = (1..=ITEMS).map(|n| format!(" {n}")).collect();
    let nearest = "geosearch z fromlonlat 1.0004 0 byradius 999 km count 3";
    for line in [
        "hscan h 0 match none count 9999",
        "hscan h 0 count 9999 novalues",
        "sscan s 0 match none count 9999",
        "zscan z 0 match none count 9999",
        "hrandfield h 1900",
        "hrandfield long 40",
        nearest,
        "geosearchstore copy z fromlonlat 1 0 byradius 999 km",
        "geosearchstore most z fromlonlat 1 0 byradius 999 km count 1900",
        "xautoclaim x g d 0 0 count 9999 justid",
        "xautoclaim x g d 99999 0 count 9999",
        &format!("xclaim x g c 0{numbers} justid"),
        "xtrim x maxlen 0 acked",
        "xtrim x maxlen 0 delref",
    ] {
        let (reply, bytes) = with_peak(|| run(line));
        assert!(!matches!(reply, Value::Error(_)), "{line:.40}: {reply:?}");
        assert!(bytes < BYTES / 2, "{line:.40} takes {bytes} bytes");
    }
    assert!(run(nearest) == Value::Array([1000, 1001, 999].map(|n| Value::bulk(item(n))).into()));
    assert_eq!(
        [run("zcard copy"), run("zcard most"), run("xlen x")],
        [ITEMS as i64, 1900, 0].map(Value::Integer)
    );
}

#[test]
#[ignore = "long"]
fn xinfo_refuses_a_long_pending_list_before_it_has_read_all() {
    let _alone = alone();
    let mut run = paged_machine();
    (1..=1200).for_each(|n| _ = run(&format!("xadd x {n} f v")));
    run("xgroup create x g 0");
    run(&format!("xreadgroup group g {} streams x >", "c".repeat(100_000)));
    let (reply, bytes) = with_peak(|| run("xinfo stream x full count 0"));
    assert!(matches!(reply, Value::Error(text) if text.ends_with(b"ask for fewer")));
    assert!(bytes < 90_000_000, "{bytes} bytes");
}

/// Runs the cases of `benches/costs.py` that the store executes, on keys of this many elements.
/// Returns the most bytes that each had allocated, and the size of its commands and replies.
fn allocations(size: usize) -> Vec<(&'static str, usize, usize)> {
    let numbers = Vec::from_iter(1..=size);
    let member =
        |n: &usize| (format!("m{n}"), serde_json::json!({"n": n, "name": format!("name{n}")}));
    let members = serde_json::Value::from_iter(numbers.iter().map(member));
    let document = serde_json::json!({"text": "0123456789".repeat(10 * size), "list": numbers, "members": members, "number": 5, "flag": true});
    let json = [
        ("{document}", document.to_string()),
        ("{numbers}", document["list"].to_string()),
        ("{patch}", r#"{"extra":1}"#.to_owned()),
        ("{word}", r#""ab""#.to_owned()),
    ];
    let filled =
        |word: &str| json.iter().find(|it| it.0 == word).map_or(word, |it| &it.1).to_owned();
    let words = |line: &str| -> Vec<Bytes> {
        let line =
            line.replace("{size}", &size.to_string()).replace("{half}", &(size / 2).to_string());
        let line = line.replace("{text}", &"0123456789".repeat(10 * size));
        let split = |(at, part): (usize, &str)| match at % 2 {
            0 => part.split_whitespace().map(|word| Bytes::from(filled(word))).collect(),
            _ => vec![Bytes::from(part.to_owned())],
        };
        line.split('"').enumerate().flat_map(split).collect()
    };
    let is_executed = |line: &&str| {
        let is_stored = |args: Vec<Bytes>| {
            commands::find(&args[0])
                .is_some_and(|it| !["scripting", "server", "connection"].contains(&it.group))
        };
        !["{dump}", "{script}", "{librar"].iter().any(|it| line.contains(it))
            && line.split(" ; ").map(words).all(is_stored)
    };
    let lines =
        concat!(include_str!("../benches/costs.txt"), include_str!("../benches/costs-modules.txt"))
            .lines();
    let mut made = Machine::whole();
    made.on_feature_level(FeatureLevel::NEWEST);
    for maker in lines.clone().filter(|line| line.starts_with(['+', '='])) {
        let command = maker[2..].replace(['[', ']'], "");
        let count =
            if maker.starts_with('+') { size } else { usize::from(is_executed(&&*command)) };
        (1..=count).for_each(|n| {
            _ = execute_args(&mut made, words(&command.replace("{n}", &n.to_string())))
        });
    }
    let cases = lines
        .filter(|line| line.starts_with(char::is_uppercase))
        .filter_map(|line| line.split(" ~ ").next());
    let measure = |case: &'static str| {
        let mut machine = made.clone();
        let mut run = || {
            let commands = Vec::from_iter(case.split(" ; ").map(words));
            let sent = commands.iter().flatten().map(Bytes::len).sum::<usize>();
            let (replies, peak) = with_peak(|| {
                Value::Array(
                    commands.into_iter().map(|args| execute_args(&mut machine, args)).collect(),
                )
            });
            (case, peak, sent + format!("{replies:?}").len())
        };
        // The first run copies what it shares with `made`.
        run();
        run()
    };
    cases.filter(is_executed).map(measure).collect()
}

#[test]
fn command_allocates_no_more_on_a_larger_key_unless_redis_visits_all_of_it() {
    let visits_all = "BITOP DIGEST PFCOUNT PFMERGE SORT SORT_RO SDIFF SDIFFSTORE SINTERSTORE SUNIONSTORE ZDIFF ZDIFFSTORE \
        ZINTERSTORE ZRANGESTORE ZREMRANGEBYSCORE ZUNIONSTORE GEOSEARCH GEOSEARCHSTORE";
    let _alone = alone();
    let (small, large) = (allocations(300), allocations(sized(6000, 30_000) as usize));
    assert!(small.len() > 220, "only {} cases", small.len());
    let is_dear = |((case, small, _), (_, large, traffic)): &(
        &(&str, usize, usize),
        &(&str, usize, usize),
    )| {
        !visits_all.split(' ').any(|name| case.split(' ').next() == Some(name))
            && !["$..", "[?("].iter().any(|step| case.contains(step))
            && *large > 3 * small + 8 * traffic + 8192
    };
    let dear = Vec::from_iter(small.iter().zip(&large).filter(is_dear));
    assert!(dear.is_empty(), "{dear:#?}");
}

#[test]
fn small_collections_take_little_memory_and_say_how_much() {
    const KEYS: usize = 100_000;
    let _alone = alone();
    for line in [
        "hset k# name ann age 42 city Berlin plan free visits #",
        "hsetex k# ex 1000 fields 3 name ann age 42 visits #",
        "sadd k# red green blue t#",
        "sadd k# 1700000000000000000 1700000000987654321 1700012345678901234 1712345678901234567 #",
        "zadd k# 1 ann 2.5 bob # eve",
        "rpush k# home cart help p#",
    ] {
        let mut machine = Machine::whole();
        machine.on_feature_level(FeatureLevel::NEWEST);
        let mut fill = |keys: std::ops::Range<usize>| {
            keys.for_each(|key| _ = execute(&mut machine, &line.replace('#', &key.to_string())));
            HEAP.current_usage()
        };
        let (before, after) = (fill(0..KEYS), fill(KEYS..2 * KEYS));
        let Value::Integer(said) = execute(&mut machine, "memory usage k123456") else {
            panic!("no size")
        };
        let (each, said) = ((after - before) / KEYS, said as usize);
        assert!(
            each < 170 && each.abs_diff(said) < each / 4,
            "{line}: {each} bytes, and it says {said}"
        );
    }
}
