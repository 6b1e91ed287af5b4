//! Commands on keys of several groups, as a Redis client sees them.

use std::{thread, time::Duration};

use quorate_kvserver::HashSlot;
use quorate_node::config::{Engine, GroupSpec, Sharding};
use quorate_test_support::size::sized;
use redis::{Commands, Connection};

use crate::common::{Cluster, ask, now, on_either_engine, tellers::is_at_rest, wait_until};

/// Configures three shards and three groups. Each group has one node to itself.
fn apart(engine: Engine) -> Cluster {
    let mut cluster = Cluster::of(engine, 3).fixed("configured groups");
    let groups = (1..=3).map(|group| GroupSpec { group, nodes: vec![group] }).collect();
    let sharding = Sharding { shards: 3, shardmaster: vec![1], groups };
    cluster.configs.iter_mut().for_each(|config| config.sharding = Some(sharding.clone()));
    cluster
}

/// Starts a cluster of three shards. The returned function maps a name to one key per group, in
/// group order.
pub(crate) fn start(cluster: &mut Cluster) -> impl Fn(&str) -> [String; 3] + use<> {
    cluster.start_all();
    let _: Option<String> = ask(cluster, 0, &["GET", "formed"]);
    for (shard, group) in [("s0", "g1"), ("s1", "g2"), ("s2", "g3")] {
        let _: u64 = ask(cluster, 0, &["SHARDS", "MOVE", shard, group]);
    }
    crate::groups::settled(cluster);
    |name| {
        [0, 1, 2].map(|shard| {
            let mut keys = (0..).map(|tag: u32| format!("{{{tag}}}{name}"));
            keys.find(|key| u32::from(HashSlot::of(key.as_bytes()).number()) * 3 / 16384 == shard)
                .unwrap()
        })
    }
}

fn append_to(key: &str, named: &str, connection: &mut Connection) -> redis::RedisResult<u64> {
    let script = "redis.call('append', KEYS[1], 'x') return redis.call('append', ARGV[1], 'x')";
    redis::cmd("EVAL").arg(script).arg(1).arg(named).arg(key).query(connection)
}

#[test]
fn unresponsive_group_delays_only_the_commands_that_need_its_keys() {
    on_either_engine(|engine| {
        let mut cluster = apart(engine);
        let keys = start(&mut cluster);
        wait_until("the groups lend keys", || is_at_rest(&cluster).then_some(()));
        let ([one, two, three], [other, ..]) = (keys("key"), keys("other"));
        cluster.freeze(2, true);
        let (mut first, mut second) = (cluster.connect(0), cluster.connect(0));
        thread::scope(|scope| {
            let waiting = scope.spawn(|| append_to(&three, &one, &mut first));
            let mut longest = Duration::ZERO;
            while !waiting.is_finished() {
                let begin = now();
                assert!(append_to(&two, &other, &mut second).is_ok());
                longest = longest.max(begin.elapsed());
            }
            let error = waiting.join().unwrap().unwrap_err();
            assert_eq!(error.code(), Some("TRYAGAIN"), "{error}");
            // A command that waited for the frozen group would take three quarters of the deadline.
            let most = Duration::from_millis(crate::common::REQUEST_DEADLINE_MS / 2);
            assert!(longest < most, "other keys have waited for {longest:?}");
        });
        assert_eq!(first.get(&one), Ok(None::<String>), "the key is free again, and unchanged");
        cluster.freeze(2, false);
        wait_until("no key is lent", || is_at_rest(&cluster).then_some(()));
        assert_eq!(ask::<Option<String>>(&cluster, 0, &["GET", &three]), None);
        assert_eq!(append_to(&three, &one, &mut first), Ok(1));
    });
}

#[test]
fn pipelines_and_blocking_commands_work_across_groups() {
    let mut cluster = Cluster::of(Engine::Raft, 3).sharded(3, 3);
    let keys = start(&mut cluster);
    let (mut connection, [a, b, c]) = (cluster.connect(0), keys("key"));
    let mut pipeline = redis::pipe();
    for round in 0..100 {
        pipeline.set(&c, "early").ignore().mset(&[(&a, round), (&b, round), (&c, round)]).ignore();
        pipeline
            .incr(&b, 1)
            .ignore()
            .rename(&b, &a)
            .ignore()
            .mget(&[&a, &b, &c])
            .cmd("FLUSHALL")
            .ignore()
            .mget(&[&a, &a]);
    }
    let answers: Vec<Vec<Option<u64>>> = pipeline.query(&mut connection).unwrap();
    let expected =
        (0..100).flat_map(|round| [vec![Some(round + 1), None, Some(round)], vec![None, None]]);
    assert_eq!(answers, expected.collect::<Vec<_>>());

    let ([high, middle, low], [taken, ..]) = (keys("queue"), keys("taken"));
    let mut worker = cluster.connect(1);
    let mut push = |key: &str, job: &str| {
        wait_until("the worker waits", || {
            ask::<String>(&cluster, 1, &["INFO", "clients"])
                .contains("blocked_clients:1")
                .then_some(())
        });
        connection.rpush::<_, _, u64>(key, job).unwrap();
    };
    thread::scope(|scope| {
        let popped =
            scope.spawn(|| worker.blpop::<_, (String, String)>(&[&high, &middle, &low], 10.0));
        push(&low, "first");
        assert_eq!(popped.join().unwrap(), Ok((low.clone(), "first".into())));
    });
    thread::scope(|scope| {
        let moved = scope.spawn(|| worker.brpoplpush::<_, _, String>(&middle, &taken, 10.0));
        push(&middle, "second");
        assert_eq!(moved.join().unwrap(), Ok("second".into()));
    });
    assert_eq!(connection.lrange(&taken, 0, -1), Ok(vec!["second".to_string()]));
}

/// `QUORATE_ITEMS=1000000` sets the size of the large keys.
#[test]
fn small_commands_on_two_groups_take_about_as_long_with_large_keys() {
    const SCRIPT: &str = "redis.call('rpush', KEYS[2], redis.call('lpop', KEYS[1])) \
                          return redis.call('llen', KEYS[2])";
    let items = std::env::var("QUORATE_ITEMS").map_or(50_000, |items| items.parse().unwrap());
    let mut cluster = Cluster::of(Engine::Raft, 3).sharded(3, 3);
    let keys = start(&mut cluster);
    crate::growth::await_level(cluster.debug(0));
    let mut connection = cluster.connect(0);
    let mut commands = |length: u64| {
        let [sets, lists, ranks] =
            ["set", "list", "ranks"].map(|it| keys(&format!("{it}{length}")));
        for (group, first) in (0..length).step_by(1000).flat_map(|at| [(0, at), (1, at)]) {
            let items = Vec::from_iter(first..length.min(first + 1000));
            let pairs = Vec::from_iter(items.iter().map(|item| (item, item)));
            let mut fill = redis::pipe();
            fill.sadd(&sets[group], &items).rpush(&lists[group], &items);
            fill.zadd_multiple(&ranks[group], &pairs).exec(&mut connection).unwrap();
        }
        move |turn: u64| {
            let mut all = [(); 4].map(|()| redis::pipe());
            all[0].smove(&sets[0], &sets[1], turn);
            all[1].cmd("LMOVE").arg((&lists[0], &lists[1], "LEFT", "RIGHT"));
            all[2].atomic().zrem(&ranks[0], turn).zadd(&ranks[1], turn, 0);
            all[3].cmd("EVAL").arg((SCRIPT, 2, &lists[1], &lists[0]));
            all
        }
    };
    let turns: u64 = sized(31, 99);
    let sizes = [commands(100), commands(items)];
    for (kind, name) in ["SMOVE", "LMOVE", "ZREM and ZADD", "a script"].into_iter().enumerate() {
        let mut times = [vec![], vec![]];
        // The sizes take turns, so that other load slows both alike.
        for (turn, size) in (0..turns).flat_map(|turn| [(turn, 0), (turn, 1)]) {
            let (command, begun) = (&sizes[size](turn)[kind], now());
            command.exec(&mut connection).unwrap();
            times[size].push(begun.elapsed());
        }
        let [small, large] =
            times.map(|mut times| *times.select_nth_unstable(turns as usize / 2).1);
        println!("{name}: {small:?} with 100 items, {large:?} with {items}");
        assert!(large < 4 * small, "{name}");
    }
}
