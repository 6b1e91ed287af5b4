//! `quorate import` and `quorate export` with a real Redis. Ordinary read commands verify the
//! result.

mod every_command;
mod reticent;
mod source;
mod today;

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    sync::mpsc::{Receiver, channel},
    thread::{self, JoinHandle},
};

use quorate_protocol::NodeId;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use redis::{Cmd, Connection, ConnectionLike, FromRedisValue, Value};
use serde_json::Value as Json;

use crate::common::{
    Cluster, NodeProcess, PATIENCE, ask, ask_many, connect, free_address, on_either_engine, pause,
    quorate, redis_server::Redis, run, wait_until,
};

const LIBRARY: &str = "#!lua name=mine\nredis.register_function('seven', function() return 7 end)";

/// `#` stands for a random number. The keys `big:..` are large enough to be replayed.
const WRITES: &[&str] = &[
    "INCR counter:#",
    "APPEND text:# #",
    "SET ttl:# # EX 9000",
    "PERSIST ttl:#",
    "DEL text:#",
    "INCRBYFLOAT float:# 0.1",
    "PFADD hll:# #",
    "PFCOUNT hll:#",
    "HINCRBY hash:# # 1",
    "SADD set:# #",
    "SPOP set:#",
    "ZADD zset:# #.5 m#",
    "XADD stream:# MAXLEN ~ 9 LIMIT 500 * f #",
    "SETBIT bits:# # 1",
    "GEOADD places # # p#",
    "RPUSH {big}:list #",
    "LPUSH {big}:list #",
    "RPOPLPUSH {big}:list {big}:jobs:#",
    "HINCRBY big:hash # 1",
    "EXPIRE big:hash 900#",
    "SPOP big:set",
    "SADD big:set x#y#",
    "ZINCRBY big:zset 0.1 #",
    "APPEND big:text #",
    "XADD big:stream MAXLEN ~ 2500 * f #",
    "XREADGROUP GROUP g c# COUNT 1 STREAMS big:stream >",
    "XACK big:stream g #-1",
    "EVAL redis.call('rpush',KEYS[1],redis.call('time')[2]) 1 {big}:list",
];
/// Writes that a Redis Cluster refuses.
const ACROSS_SLOTS: &[&str] = &[
    "MSET a:# # b:# #",
    "MOVE a:# 3",
    "COPY hash:# copy:# DB 15 REPLACE",
    "SUNIONSTORE union:# set:# set:#",
];

fn command(line: &str) -> Cmd {
    Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).take()
}

fn call<T: FromRedisValue>(connection: &mut dyn ConnectionLike, line: &str) -> T {
    command(line).query(connection).unwrap_or_else(|error| panic!("{line:.80}: {error}"))
}

fn draw(writes: &[&str], rng: &mut StdRng) -> Cmd {
    let parts = writes.choose(rng).unwrap().split('#').map(String::from);
    command(&parts.reduce(|line, part| format!("{line}{}{part}", rng.random_range(0..50))).unwrap())
}

fn fill(connection: &mut dyn ConnectionLike, more: &[&str]) {
    let numbers: String = (0..6000).map(|number| format!(" {number}")).collect();
    for start in ["RPUSH {big}:list", "HSET big:hash", "SADD big:set", "ZADD big:zset"] {
        call::<()>(connection, &format!("{start}{numbers}"));
    }
    call::<()>(connection, "SETRANGE big:text 100000 x");
    call::<()>(
        connection,
        "EVAL for\ti=1,2000\tdo\tredis.call('xadd',KEYS[1],i..'-1','f',i)end 1 big:stream",
    );
    call::<()>(connection, "XGROUP CREATE big:stream g 0");
    call::<()>(connection, "XGROUP CREATE empty g $ MKSTREAM");
    call::<()>(connection, "ZADD extremes -inf a inf b 1e-300 c");
    // In a listpack, Redis 7.0 pads the trailer of an element of exactly this length.
    call::<()>(connection, &format!("RPUSH padded {} y", "x".repeat(16378)));
    call::<()>(connection, &format!("XADD padded:stream * f {} g y", "x".repeat(16378)));
    command("SET").arg(b"\0\xff\r\n").arg("").exec(connection).unwrap();
    let (writes, mut rng) = ([WRITES, more].concat(), StdRng::seed_from_u64(1));
    (0..1500).for_each(|_| draw(&writes, &mut rng).exec(connection).unwrap());
}

/// Writes until the switch. Returns the last acknowledged value of the counter `acknowledged`.
fn write_until_refused(
    mut connection: impl ConnectionLike + Send + 'static,
    more: &[&'static str],
) -> JoinHandle<u64> {
    let (writes, mut rng) = ([WRITES, more].concat(), StdRng::seed_from_u64(2));
    thread::spawn(move || {
        let mut last = 0;
        loop {
            match draw(&writes, &mut rng)
                .exec(&mut connection)
                .and_then(|()| command("INCR acknowledged").query(&mut connection))
            {
                Ok(count) => last = count,
                Err(error) if error.to_string().contains("NOREPLICAS") => return last,
                Err(error) => panic!("{error}"),
            }
            pause(1);
        }
    })
}

/// The type, deadline and value of every key.
fn contents(mut connection: Connection) -> BTreeMap<(u8, Vec<u8>), String> {
    let (mut all, connection) = (BTreeMap::new(), &mut connection);
    for database in 0..16 {
        if command("SELECT").arg(database).exec(connection).is_err() {
            break;
        }
        let keys: Vec<Vec<u8>> = call(connection, "KEYS *");
        let kinds: Vec<String> =
            ask_many(connection, keys.iter().map(|key| command("TYPE").arg(key).take())).unwrap();
        let deadlines: Vec<i64> =
            ask_many(connection, keys.iter().map(|key| command("PEXPIRETIME").arg(key).take()))
                .unwrap();
        for ((key, kind), deadline) in keys.into_iter().zip(kinds).zip(deadlines) {
            let value = value_of(connection, &key, &kind).unwrap();
            all.insert((database, key), format!("{kind} {deadline} {value}"));
        }
    }
    all
}

fn value_of(connection: &mut Connection, key: &[u8], kind: &str) -> redis::RedisResult<String> {
    let read = |name, rest: &[&str]| command(name).arg(key).arg(rest).take();
    Ok(match kind {
        // Redis caches the estimate inside a HyperLogLog, and Quorate does not.
        "string" => {
            let mut text: Vec<u8> = read("GET", &[]).query(connection)?;
            if text.starts_with(b"HYLL") && text.len() >= 16 {
                text.drain(8..16);
            }
            text.escape_ascii().to_string()
        }
        "list" => read("LRANGE", &["0", "-1"]).query::<Vec<String>>(connection)?.join(" "),
        "set" => format!(
            "{:?}",
            read("SMEMBERS", &[]).query::<std::collections::BTreeSet<String>>(connection)?
        ),
        "hash" => {
            let fields: BTreeMap<String, String> = read("HGETALL", &[]).query(connection)?;
            let mut ask = read("HPEXPIRETIME", &["FIELDS", &fields.len().to_string()]);
            // Redis 7.0 lacks that command.
            let times: Vec<i64> =
                ask.arg(Vec::from_iter(fields.keys())).query(connection).unwrap_or_default();
            let times = fields.keys().zip(times).filter(|(_, time)| *time > 0);
            format!("{:?} {fields:?}", Vec::from_iter(times))
        }
        "zset" => {
            let all: Vec<(String, f64)> =
                read("ZRANGE", &["0", "-1", "WITHSCORES"]).query(connection)?;
            // Redis keeps the sign of a zero only in a large sorted set.
            format!(
                "{:?}",
                Vec::from_iter(all.into_iter().map(|(name, score)| (name, score + 0.0)))
            )
        }
        _ => {
            let info: BTreeMap<String, Value> = read("XINFO STREAM", &[]).query(connection)?;
            let ids = ["last-generated-id", "max-deleted-entry-id"].map(|name| &info[name]);
            let added = u64::from_redis_value(info["entries-added"].clone())?;
            let mut text = format!("{ids:?} {added}");
            for group in read("XINFO GROUPS", &[]).query::<Vec<Vec<Value>>>(connection)? {
                let name = String::from_redis_value(group[1].clone())?;
                let pending: Vec<(String, String, i64, i64)> =
                    read("XPENDING", &[&name, "-", "+", "99999"]).query(connection)?;
                let pending = pending.into_iter().map(|(id, owner, _, times)| (id, owner, times));
                // Like Redis 8.8, and unlike other versions, we cap a count of read entries that is set too high.
                let read = Option::<u64>::from_redis_value(group[9].clone())?;
                let read = read.map(|read| read.min(added));
                text += &format!(" {:?} {read:?} {:?}", &group[..8], Vec::from_iter(pending));
            }
            format!("{text} {:?}", read("XRANGE", &["-", "+"]).query::<Value>(connection)?)
        }
    })
}

#[track_caller]
fn assert_equal(servers: &[&Redis], store: Connection) {
    let expected: BTreeMap<_, _> =
        servers.iter().flat_map(|redis| contents(redis.connect())).collect();
    let actual = contents(store);
    assert!(!expected.is_empty());
    for key in expected.keys().chain(actual.keys()) {
        let [want, have] =
            [&expected, &actual].map(|side| side.get(key).map_or("nothing", String::as_str));
        let same = want.bytes().zip(have.bytes()).take_while(|(one, other)| one == other).count();
        let [want, have] =
            [want, have].map(|text| text.get(same.saturating_sub(300)..).unwrap_or(text));
        assert!(
            want == have,
            "{} in database {}:\n{want:.600}\n{have:.600}",
            key.1.escape_ascii(),
            key.0
        );
    }
}

fn import(source: impl AsRef<std::ffi::OsStr>, cluster: &Cluster) -> Command {
    let mut command = quorate();
    command
        .arg("import")
        .arg(source)
        .args((0..cluster.configs.len()).map(|i| format!("--node={}", cluster.resp(i))));
    command
}

fn url(address: SocketAddr) -> String {
    format!("redis://{address}")
}

#[track_caller]
fn ends(command: &mut Command, code: i32, text: &str) {
    let (actual, out, err) = run(command);
    assert!(
        actual == Some(code) && (out.contains(text) || err.contains(text)),
        "{actual:?}\n{out}\n{err}"
    );
}

/// Fails on an error, and also on a difference, so that the import's repair cannot hide a bug.
#[track_caller]
fn assert_sound(event: &Json) {
    assert!(event["error"].is_null() && event["event"] != "difference", "{event}");
}

/// A running import.
struct Import {
    process: NodeProcess,
    events: Receiver<Json>,
}

impl Import {
    fn start(command: &mut Command) -> Import {
        let mut child =
            command.arg("--json").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let ((send, events), out) = (channel(), BufReader::new(child.stdout.take().unwrap()));
        thread::spawn(move || {
            out.lines()
                .try_for_each(|line| send.send(serde_json::from_str(&line.unwrap()).unwrap()))
        });
        Import { process: NodeProcess { child }, events }
    }

    /// Waits for an event. All before it must be sound.
    #[track_caller]
    fn expect(&self, name: &str) -> Json {
        for _ in 0..40 {
            let event = self.events.recv_timeout(PATIENCE).unwrap();
            if event["event"] == name || event[name].is_string() {
                return event;
            }
            assert_sound(&event);
        }
        panic!("no event {name}");
    }

    fn signal(&self, name: &str) {
        assert!(
            Command::new("kill")
                .args([name, &self.process.child.id().to_string()])
                .status()
                .unwrap()
                .success()
        );
    }

    fn order_switch(&mut self) {
        writeln!(self.process.child.stdin.as_mut().unwrap(), "switch").unwrap();
    }

    #[track_caller]
    fn switch(mut self) {
        self.order_switch();
        self.expect("switched");
        assert_eq!(self.process.wait(), Some(0));
    }
}

/// Waits until the store has seen 200 more writes.
fn await_writes(cluster: &Cluster) {
    let count = || ask::<Option<u64>>(cluster, 1, &["GET", "acknowledged"]).unwrap_or(0);
    let goal = count() + 200;
    wait_until("the import follows", || (count() >= goal).then_some(()));
}

#[test]
fn import_from_a_busy_redis_survives_link_importer_and_node_failures() {
    on_either_engine(|engine| {
        let Some(redis) = Redis::with(&["--repl-backlog-size", "64mb"]) else { return };
        let (mut cluster, source) = (Cluster::started_on(engine, 3), &mut redis.connect());
        fill(source, ACROSS_SLOTS);
        let writer = write_until_refused(redis.connect(), ACROSS_SLOTS);
        let first = Import::start(&mut import(url(redis.address), &cluster));
        first.expect("ready");
        call::<()>(source, "CLIENT KILL TYPE replica");
        first.expect("resumed");
        await_writes(&cluster);
        drop(first);
        command("FUNCTION LOAD").arg(LIBRARY).exec(source).unwrap();
        redis::pipe().add_command(command("SELECT 3")).cmd("FLUSHDB").exec(source).unwrap();
        ends(&mut import(url(redis.address), &cluster), 1, "--continue");
        let second = Import::start(import(url(redis.address), &cluster).arg("--continue"));
        second.expect("resumed");
        second.expect("ready");
        await_writes(&cluster);
        cluster.kill(0);
        await_writes(&cluster);
        second.switch();
        assert_eq!(ask::<u64>(&cluster, 1, &["GET", "acknowledged"]), writer.join().unwrap());
        assert_equal(&[&redis], cluster.connect(1));
        assert_eq!(ask::<u64>(&cluster, 1, &["FCALL", "seven", "0"]), 7);
        ends(import(url(redis.address), &cluster).arg("--continue"), 1, "needs an empty store");
    });
}

#[test]
fn redis_cluster_is_imported_into_a_sharded_store() {
    let ip = free_address().ip().to_string();
    let buses = [(); 3].map(|()| free_address().port().to_string());
    let start = |bus: &String| {
        Redis::with(&[
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            bus,
            "--cluster-announce-ip",
            &ip,
        ])
    };
    let Some(masters) = buses.iter().map(start).collect::<Option<Vec<_>>>() else { return };
    for (master, slots) in masters.iter().zip(["0 5000", "5001 11000", "11001 16383"]) {
        call::<()>(&mut master.connect(), &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        call::<()>(
            &mut master.connect(),
            &format!("CLUSTER MEET {ip} {} {}", masters[0].address.port(), buses[0]),
        );
    }
    let mut cluster = Cluster::new(3).sharded(3, 16);
    cluster.start_all();
    let is_up =
        |master: &Redis| call::<String>(&mut master.connect(), "CLUSTER INFO").contains("state:ok");
    wait_until("the Redis Cluster has formed", || masters.iter().all(is_up).then_some(()));
    let mut source = redis::cluster::ClusterClient::new([url(masters[0].address)])
        .unwrap()
        .get_connection()
        .unwrap();
    fill(&mut source, &[]);
    let other: String = call(&mut masters[1].connect(), "CLUSTER MYID");
    call::<()>(&mut masters[0].connect(), &format!("CLUSTER SETSLOT 7 MIGRATING {other}"));
    ends(&mut import(url(masters[2].address), &cluster), 4, "moving a slot");
    call::<()>(&mut masters[0].connect(), "CLUSTER SETSLOT 7 STABLE");
    let writer = write_until_refused(source, &[]);
    let running = Import::start(&mut import(url(masters[1].address), &cluster));
    running.expect("ready");
    await_writes(&cluster);
    running.switch();
    let error =
        command("EVAL redis.call('del',KEYS[1]) 1 b").exec(&mut masters[0].connect()).unwrap_err();
    assert!(error.to_string().contains("NOREPLICAS"), "{error}");
    assert_eq!(ask::<u64>(&cluster, 1, &["GET", "acknowledged"]), writer.join().unwrap());
    assert_equal(&Vec::from_iter(&masters), cluster.connect(1));
}

#[test]
fn import_into_several_groups_writes_many_keys_in_a_round() {
    const KEYS: usize = 5000;
    let Some(redis) = Redis::start() else { return };
    let cluster = Cluster::new(3).sharded(3, 16).ready();
    call::<()>(
        &mut redis.connect(),
        &format!("EVAL for\ti=1,{KEYS}\tdo\tredis.call('set',i,i)end 0"),
    );
    ends(import(url(redis.address), &cluster).arg("--switch"), 0, "Now: ");
    assert_eq!(ask::<usize>(&cluster, 0, &["DBSIZE"]), KEYS);
    let entries = cluster.entries(0);
    assert!(entries < KEYS / 5, "{entries} entries");
}

#[test]
fn import_restores_expired_keys_whose_ttl_redis_has_extended() {
    let Some(redis) = Redis::start() else { return };
    let (cluster, source) = (Cluster::started(1), &mut redis.connect());
    call::<()>(source, "SETRANGE large 9000 x");
    call::<()>(source, "SET small x");
    let running = Import::start(&mut import(url(redis.address), &cluster));
    running.expect("ready");
    let keys = ["large", "small"];
    keys.iter().for_each(|key| call(source, &format!("EXPIRE {key} 10")));
    wait_until("the deadlines arrive", || {
        (ask::<i64>(&cluster, 0, &["TTL", "small"]) > 0).then_some(())
    });
    running.signal("-STOP");
    for key in keys {
        call::<()>(source, &format!("APPEND {key} y"));
        call::<()>(source, &format!("EXPIRE {key} 9000"));
    }
    wait_until("the store expires them", || {
        (!ask::<bool>(&cluster, 0, &["EXISTS", "large", "small"])).then_some(())
    });
    running.signal("-CONT");
    running.switch();
    assert_equal(&[&redis], cluster.connect(0));
}

#[test]
fn suspended_import_does_not_modify_a_store_that_is_now_in_use() {
    let Some(redis) = Redis::start() else { return };
    let (cluster, source) = (Cluster::started(1), &mut redis.connect());
    for change in ["FLUSHALL", "SWAPDB 0 1", "SET key older"] {
        ask::<()>(&cluster, 0, &["FLUSHALL"]);
        let running = Import::start(&mut import(url(redis.address), &cluster));
        running.expect("ready");
        call::<()>(source, "SET key old");
        assert_eq!(call::<u64>(source, "WAIT 1 500"), 0, "the import is no replica");
        wait_until("the key arrives", || ask::<Option<String>>(&cluster, 0, &["GET", "key"]));
        running.signal("-STOP");
        ends(import(url(redis.address), &cluster).args(["--continue", "--switch"]), 0, "Now: ");
        ask::<()>(&cluster, 0, &["SET", "key", "new"]);
        call::<()>(source, "CONFIG SET min-replicas-to-write 0");
        call::<()>(source, change);
        running.signal("-CONT");
        assert!(running.expect("error").to_string().contains("has taken over"));
        assert_eq!(ask::<String>(&cluster, 0, &["GET", "key"]), "new");
    }
}

#[test]
fn foreign_writes_during_an_import_are_repaired_or_cancel_the_switch() {
    let Some(redis) = Redis::start() else { return };
    let (cluster, source) = (Cluster::started(1), &mut redis.connect());
    call::<()>(source, "HSET hash field right");
    Import::start(&mut import(url(redis.address), &cluster)).expect("ready");
    ask::<()>(&cluster, 0, &["HSET", "hash", "field", "wrong"]);
    ask::<()>(&cluster, 0, &["SET", "extra", "1"]);
    let mut running = Import::start(import(url(redis.address), &cluster).arg("--continue"));
    assert_eq!(running.expect("difference")["key"], "hash");
    running.order_switch();
    running.expect("cancelled");
    assert_eq!(running.process.wait(), Some(3));
    call::<()>(source, "SET extra 2");
    ends(import(url(redis.address), &cluster).args(["--continue", "--switch"]), 0, "Now: ");
    assert_equal(&[&redis], cluster.connect(0));
}

#[test]
fn import_from_a_tls_source_with_a_login_copies_its_users() {
    let (cluster, address) = (Cluster::started(1), free_address());
    let (authority, root) = quorate_tls::Authority::generate().unwrap();
    let own = authority.issue(NodeId(1), &[address.ip().to_string()], 2).unwrap();
    let [ca, cert, key] = [("ca", root.certificate), ("cert", own.certificate), ("key", own.key)]
        .map(|(name, text)| {
            let path = cluster.dir.path().join(name);
            fs::write(&path, text).unwrap();
            path.display().to_string()
        });
    let Some(redis) = Redis::with(&[
        "--tls-port",
        &address.port().to_string(),
        "--tls-ca-cert-file",
        &ca,
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
    ]) else {
        return;
    };
    // These are the rights that the manual asks for.
    let rights = include_str!("../../docs/start/import.md")
        .lines()
        .find(|line| line.starts_with("ACL SETUSER"))
        .unwrap();
    for line in [
        rights,
        "ACL SETUSER app on >word ~app:* +get (~log:* +set +sync) (+psync)",
        "SET app:key value",
    ] {
        call::<()>(&mut redis.connect(), line);
    }
    let mut run = import(format!("rediss://mover@{address}"), &cluster);
    run.args([
        "--source-ca",
        &ca,
        "--source-cert",
        &cert,
        "--source-key",
        &key,
        "--users",
        "--switch",
    ]);
    ends(run.env("REDISCLI_AUTH", "wrong"), 1, "WRONGPASS");
    ends(run.env("REDISCLI_AUTH", "PASSWORD"), 0, "Now: ");
    let app = &mut connect(cluster.resp(0)).unwrap();
    call::<()>(app, "AUTH app word");
    assert_eq!(call::<String>(app, "GET app:key"), "value");
    call::<()>(app, "SET log:1 x");
    assert!(command("SET app:key x").exec(app).is_err());
}

#[test]
fn rdb_snapshot_round_trips_through_import_and_export() {
    let (Some(redis), Some(mut back)) = (Redis::start(), Redis::start()) else { return };
    let (mut cluster, source) = (Cluster::new(3).sharded(2, 8), &mut redis.connect());
    cluster.start_all();
    fill(source, ACROSS_SLOTS);
    command("FUNCTION LOAD").arg(LIBRARY).exec(source).unwrap();
    // No single request could hold this list.
    command("RPUSH huge").arg(vec!["x".repeat(100_000); 180]).exec(source).unwrap();
    call::<()>(source, "SAVE");
    ends(&mut import(redis.dir.path().join("dump.rdb"), &cluster), 0, "keys imported");
    assert_equal(&[&redis], cluster.connect(0));

    let (debug, file) =
        (format!("--debug=http://{}", cluster.debug(0)), back.dir.path().join("dump.rdb"));
    ends(
        quorate().args(["export", &debug, "--for=redis-7.0"]).current_dir(back.dir.path()),
        0,
        "Redis 7.0",
    );
    ends(quorate().args(["export", &debug, "--out"]).arg(&file), 2, "dump.rdb");
    back.restart();
    assert_equal(&[&redis], back.connect());
    let again = Cluster::started(1);
    ends(import(url(back.address), &again).arg("--switch"), 0, "Now: ");
    assert_equal(&[&redis], again.connect(0));
    assert_eq!(ask::<u64>(&again, 0, &["FCALL", "seven", "0"]), 7);
}

#[test]
fn a_backup_is_exported_with_the_deadlines_of_keys_and_fields() {
    let cluster = Cluster::started(1);
    ask::<()>(&cluster, 0, &["HSET", "hash", "a", "1", "b", "2"]);
    ask::<()>(&cluster, 0, &["HEXPIRE", "hash", "5000", "FIELDS", "1", "a"]);
    ask::<()>(&cluster, 0, &["EXPIRE", "hash", "9000"]);
    let dir = cluster.dir.path();
    ends(
        quorate()
            .args(["backup", "--out=backup", &format!("--debug=http://{}", cluster.debug(0))])
            .current_dir(dir),
        0,
        "",
    );
    for (format, needs, left) in [
        ("redis-7.4", "Redis 7.4", 4800..=5001),
        ("valkey-9", "Valkey 9", 4800..=5001),
        ("redis-7.0", "Redis 5", -1..=-1),
    ] {
        ends(
            quorate()
                .args(["export", "--from=backup", "--for", format, "--out", format])
                .current_dir(dir),
            0,
            needs,
        );
        ask::<()>(&cluster, 0, &["FLUSHALL"]);
        ends(&mut import(dir.join(format), &cluster), 0, "1 keys");
        let (a, b): (i64, i64) = ask(&cluster, 0, &["HTTL", "hash", "FIELDS", "2", "a", "b"]);
        assert!(left.contains(&a) && b == -1, "{format}: {a} {b}");
        assert!((8800..=9001).contains(&ask::<i64>(&cluster, 0, &["TTL", "hash"])));
    }
}

#[test]
fn aof_import_yields_the_same_data_as_redis_loads() {
    let cluster = Cluster::started(1);
    for (preamble, base) in [("yes", "rdb"), ("no", "aof")] {
        let Some(mut redis) = Redis::with(&[
            "--appendonly",
            "yes",
            "--appendfsync",
            "no",
            "--aof-timestamp-enabled",
            "yes",
            "--aof-use-rdb-preamble",
            preamble,
        ]) else {
            return;
        };
        let (source, mut rng) = (&mut redis.connect(), StdRng::seed_from_u64(3));
        fill(source, ACROSS_SLOTS);
        call::<()>(source, "BGREWRITEAOF");
        wait_until("the rewrite ends", || {
            call::<String>(source, "INFO").contains("aof_rewrite_in_progress:0").then_some(())
        });
        call::<()>(
            source,
            "EVAL redis.call('set','prolonged','1','px','50')redis.call('incr','prolonged')redis.call('persist','prolonged') 0",
        );
        (0..1500)
            .for_each(|_| draw(&[WRITES, ACROSS_SLOTS].concat(), &mut rng).exec(source).unwrap());
        redis.restart();
        let (dir, single) =
            (redis.dir.path().join("appendonlydir"), redis.dir.path().join("single.aof"));
        let read = |name: &str| fs::read(dir.join(format!("appendonly.aof.2.{name}"))).unwrap();
        fs::write(&single, [read(&format!("base.{base}")), read("incr.aof")].concat()).unwrap();
        for path in [&dir, &single] {
            ends(&mut import(path, &cluster), 0, "keys imported");
            assert_equal(&[&redis], cluster.connect(0));
            let stale: Vec<Value> =
                ask(&cluster, 0, &["XPENDING", "big:stream", "g", "IDLE", "900000", "-", "+", "1"]);
            assert!(stale.is_empty(), "pending entries keep their delivery times");
            ask::<()>(&cluster, 0, &["FLUSHALL"]);
        }
    }
}

#[test]
fn import_reports_corrupt_and_unsupported_data_before_writing() {
    let cluster = Cluster::started(1);
    let path = cluster.dir.path().join("input");
    let set = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
    let cases: [(Vec<u8>, &str, &str); 6] = [
        (
            b"REDIS0003\0\x01a\x011\0\x01b\x09cut".into(),
            "input: the record at byte 14 is cut short",
            "--until-damage",
        ),
        (b"REDIS0003\0\x01a\x011\xfe\x20\0\x01b\x012\xff".into(), "database 32", "--skip"),
        (
            b"REDIS0003\x07\x01m\x81\x45\xe2\x52\x38\xdf\x91\x2c\x00\x02\x05\0\0\x01a\x011\xff"
                .into(),
            "module ReJSON-RL: 1, first at key \"m\"",
            "--skip",
        ),
        (
            format!("{set}*1\r\n$5\r\nMULTI\r\n{}", set.replace('a', "b")).into(),
            "byte 27 is cut short",
            "--until-damage",
        ),
        (format!("{set}garbage\r\n").into(), "byte 27 has an invalid", "--until-damage"),
        (format!("{set}*2\r\n$6\r\nBF.ADD\r\n$1\r\nb\r\n").into(), "the command BF.ADD", "--skip"),
    ];
    for (bytes, complaint, flag) in cases {
        fs::write(&path, bytes).unwrap();
        ends(&mut import(&path, &cluster), 1, complaint);
        assert_eq!(ask::<u64>(&cluster, 0, &["DBSIZE"]), 0);
        ends(import(&path, &cluster).arg(flag), 0, complaint);
        assert_eq!(ask::<Vec<String>>(&cluster, 0, &["KEYS", "*"]), ["a"]);
        ask::<()>(&cluster, 0, &["FLUSHALL"]);
    }
    fs::write(&path, b"REDIS0009\0\x01a\x011\xff12345678").unwrap();
    ends(import(&path, &cluster).arg("--until-damage"), 1, "checksum");
    ends(&mut import(Path::new("Cargo.toml"), &cluster), 1, "neither an RDB nor an AOF");
}
