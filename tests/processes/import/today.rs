//! Imports from today's versions of Redis and Valkey, and exports back to them.

use std::{
    fs,
    sync::{
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc::channel,
    },
    thread,
    time::Duration,
};

use quorate_test_support::servers::Version;
use quorate_test_support::size::sized;
use rand::{SeedableRng, rngs::StdRng};
use redis::{Connection, Value};

use super::{
    ACROSS_SLOTS, Import, LIBRARY, WRITES, assert_equal, call, command, draw, ends, fill, import,
    url, write_until_refused,
};
use crate::{
    common::{
        Cluster, ask, free_address, now, pause, quorate, redis_server::Redis, run, wait_until,
    },
    growth::await_level,
};

/// Further writes, each with the versions that have them.
const NEWER: &[(&str, &str)] = &[
    ("7.4 8.6 8.8 9.0 9.1", "HEXPIRE big:hash 900# FIELDS 1 #"),
    ("7.4 8.6 8.8 9.0 9.1", "HPERSIST big:hash FIELDS 1 #"),
    ("7.4 8.6 8.8 9.0 9.1", "HINCRBYFLOAT big:hash # 1"),
    ("7.4 8.6 8.8 9.0 9.1", "XDEL big:stream #1-1"),
    ("8.6 8.8 9.0 9.1", "HSETEX hash:# FNX EX 9000 FIELDS 1 # #"),
    ("8.6 8.8 9.0 9.1", "HSETEX big:hash KEEPTTL FIELDS 1 # #"),
    ("8.6 8.8 9.0 9.1", "HGETEX big:hash PX 900000# FIELDS 1 #"),
    ("8.6 8.8 9.0 9.1", "SET counter:# # IFEQ #"),
    ("8.6 8.8 9.1", "HGETDEL big:hash FIELDS 1 #"),
    ("8.6 8.8 9.1", "MSETEX 2 a:# # b:# # EX 9000"),
    ("9.0 9.1", "DELIFEQ counter:# #"),
    ("9.1", "HSETEX hash:# XX FIELDS 1 # #"),
    ("8.6 8.8", "DELEX counter:# IFNE #"),
    ("8.6 8.8", "BITOP ONE bits:# bits:# bits:#"),
    ("8.6 8.8", "XADD big:stream IDMP p# # * f #"),
    ("8.6 8.8", "XADD big:stream DELREF IDMPAUTO p MAXLEN ~ 2400 LIMIT 500 * f #"),
    ("8.6 8.8", "XACKDEL big:stream g ACKED IDS 1 #-1"),
    ("8.6 8.8", "XDELEX big:stream DELREF IDS 1 1#-1"),
    ("8.6 8.8", "XREADGROUP GROUP g c# COUNT 2 CLAIM 500000 STREAMS big:stream >"),
    ("8.6 8.8", "XCFGSET empty IDMP-MAXSIZE 1#"),
    ("8.8", "XNACK big:stream g FAIL IDS 1 2#-1"),
    ("8.8", "INCREX counter:# BYINT # UBOUND 900 SATURATE EX 9000 ENX"),
    ("8.8", "ZUNIONSTORE zset:# 2 zset:# zset:# AGGREGATE COUNT"),
];

fn writes_of(version: Version) -> Vec<&'static str> {
    let own = NEWER.iter().filter(|(versions, _)| versions.contains(version.number));
    own.map(|(_, write)| *write).chain(ACROSS_SLOTS.iter().copied()).collect()
}

fn started() -> Cluster {
    let cluster = Cluster::started(1);
    await_level(cluster.debug(0));
    cluster
}

/// Returns the id that a stream gives to a message which it has had before.
fn repeated(connection: &mut Connection) -> String {
    call(connection, "XADD once IDMPAUTO p * a 1 b 2")
}

#[test]
fn each_version_is_imported_live_and_from_its_files_and_loads_the_export() {
    let (cluster, options) = (started(), ["--appendonly", "yes", "--appendfsync", "no"]);
    let clear =
        || ["FLUSHALL", "FUNCTION FLUSH"].map(|line| call::<()>(&mut cluster.connect(0), line));
    for &version in sized(&[Version::REDIS, Version::VALKEY][..], &Version::ALL) {
        println!("{version:?}");
        let Some((mut redis, mut back)) = Redis::of(version, &options).zip(Redis::of(version, &[]))
        else {
            return;
        };
        let (source, writes) = (&mut redis.connect(), writes_of(version));
        fill(source, &writes);
        command("FUNCTION LOAD").arg(LIBRARY).exec(source).unwrap();
        for line in [
            "XADD quiet 1 a 1",
            "XGROUP CREATE quiet g 0",
            "XREADGROUP GROUP g old STREAMS quiet >",
            "COPY quiet deleted",
            "XDEL deleted 1",
        ] {
            call::<Value>(source, line);
        }
        let id = version.number.starts_with('8').then(|| {
            // By default, a stream forgets its messages after 100 s.
            call::<Value>(source, "XADD once 1 a 0");
            call::<Value>(source, "XCFGSET once IDMP-DURATION 9000");
            repeated(source)
        });
        let is_whole = |store: &mut Connection| {
            assert_eq!(id.as_ref().map(|_| repeated(store)), id);
            assert_eq!(call::<u64>(store, "FCALL seven 0"), 7);
        };
        let writer = write_until_refused(redis.connect(), &writes);
        let running = Import::start(&mut import(url(redis.address), &cluster));
        running.expect("ready");
        let count = || ask::<Option<u64>>(&cluster, 0, &["GET", "acknowledged"]).unwrap_or(0);
        let goal = count() + 500;
        wait_until("the import follows", || (count() >= goal).then_some(()));
        // Redis does not replicate these.
        for line in ["XREADGROUP GROUP g old STREAMS quiet 0", "XAUTOCLAIM quiet g idle 9000000 0"]
        {
            call::<Value>(source, line);
        }
        if id.is_some() {
            call::<Value>(source, "XDELEX deleted DELREF IDS 1 1");
        }
        running.switch();
        assert_eq!(count(), writer.join().unwrap());
        let pending: Vec<(String, String, u64, u64)> =
            call(&mut cluster.connect(0), "XPENDING quiet g - + 9");
        let consumers: Vec<Value> = call(&mut cluster.connect(0), "XINFO CONSUMERS quiet g");
        assert_eq!((pending[0].3, consumers.len()), (2, 2));
        assert_equal(&[&redis], cluster.connect(0));
        is_whole(&mut cluster.connect(0));
        assert!(command("CLUSTER INFO").exec(&mut cluster.connect(0)).is_err());

        let mut export = quorate();
        export
            .args(["export", "--node", &cluster.resp(0).to_string()])
            .current_dir(back.dir.path());
        ends(&mut export, 1, "padded:stream");
        ends(export.arg(format!("--for={}-{}", version.name, version.number)), 0, "keys");
        back.restart();
        assert_equal(&[&redis], back.connect());
        is_whole(&mut back.connect());

        call::<()>(source, "SAVE");
        clear();
        ends(&mut import(redis.dir.path().join("dump.rdb"), &cluster), 0, "keys imported");
        assert_equal(&[&redis], cluster.connect(0));
        is_whole(&mut cluster.connect(0));

        // What the server loads from its AOF is the right result.
        redis.restart();
        redis.connect();
        clear();
        ends(&mut import(redis.dir.path().join("appendonlydir"), &cluster), 0, "keys imported");
        assert_equal(&[&redis], cluster.connect(0));
        is_whole(&mut cluster.connect(0));
        clear();
    }
}

/// What programs see of a group: its pending entries with their consumers and deliveries, and its number of consumers.
fn group_of(connection: &mut Connection, key: &str) -> (Vec<(String, String, u64)>, usize) {
    let pending: Vec<(String, String, i64, u64)> =
        call(connection, &format!("XPENDING {key} g - + 1000000"));
    let consumers: Vec<Value> = call(connection, &format!("XINFO CONSUMERS {key} g"));
    (pending.into_iter().map(|(id, name, _, count)| (id, name, count)).collect(), consumers.len())
}

#[test]
fn switch_keeps_the_changes_to_consumer_groups_that_redis_does_not_replicate() {
    // Several pages of pending entries.
    const LONG: usize = 18_000;
    const GAPS: usize = 6000;
    let short_streams: usize = sized(200, 1000);
    let Some(redis) = Redis::of(Version::REDIS, &[]) else { return };
    let (cluster, source) = (started(), &mut redis.connect());
    let shorts = (0..short_streams).map(|number| (format!("short:{number}"), 2));
    let streams: Vec<_> = shorts.chain([("long".into(), LONG), ("gaps".into(), GAPS)]).collect();
    for (key, length) in &streams {
        let mut pipeline = redis::pipe();
        for id in 1..=*length {
            pipeline.add_command(command(&format!("XADD {key} {id} field value")));
        }
        pipeline.add_command(command(&format!("XGROUP CREATE {key} g 0")));
        pipeline.add_command(command(&format!("XREADGROUP GROUP g first STREAMS {key} >")));
        for id in (1..=*length).step_by(2) {
            pipeline.add_command(command(&format!("XDEL {key} {id}")));
        }
        pipeline.exec(source).unwrap();
    }
    let mut running = Import::start(&mut import(url(redis.address), &cluster));
    running.expect("ready");
    let (mut writer, (began, has_begun)) = (redis.connect(), channel());
    let changes = thread::spawn(move || {
        for round in 0.. {
            // The ids spread over all pages of pending entries.
            let (short, odd) = (round % short_streams, round * 1202 % LONG + 1);
            for line in [
                format!("XDELEX short:{short} DELREF IDS 1 1"),
                format!("XREADGROUP GROUP g first STREAMS short:{short} 1"),
                format!("XDELEX long DELREF IDS 1 {odd}"),
                format!("XREADGROUP GROUP g first COUNT 1 STREAMS long {odd}"),
                format!("XAUTOCLAIM long g idle:{round} 9000000 {LONG} COUNT 1"),
                format!("XREADGROUP GROUP g first COUNT 1 STREAMS gaps {}", odd % GAPS),
                format!("XDEL gaps {}", odd % GAPS + 1),
            ] {
                if let Err(error) = command(&line).exec(&mut writer) {
                    return assert_eq!(error.code(), Some("NOREPLICAS"), "{line}: {error}");
                }
            }
            began.send(()).unwrap();
            pause(5);
        }
    });
    has_begun.recv().unwrap();
    running.order_switch();
    assert_eq!(running.process.wait(), Some(0));
    changes.join().unwrap();
    let store = &mut cluster.connect(0);
    for (key, _) in &streams {
        let (want, have) = (group_of(source, key), group_of(store, key));
        let first = want.0.iter().zip(&have.0).find(|(one, other)| one != other);
        assert_eq!((have.0.len(), have.1, first), (want.0.len(), want.1, None), "{key}");
    }
}

/// Sends about 2,000 writes a second.
fn write_until(stop: &AtomicBool, mut connection: Connection, writes: &[&str]) {
    let (mut rng, start) = (StdRng::seed_from_u64(4), now());
    for round in (1..).take_while(|_| !stop.load(SeqCst)) {
        let mut pipeline = redis::pipe();
        (0..40).for_each(|_| _ = pipeline.add_command(draw(writes, &mut rng)));
        pipeline.exec(&mut connection).unwrap();
        pause(
            (Duration::from_millis(20) * round).saturating_sub(start.elapsed()).as_millis() as u64
        );
    }
}

#[test]
fn hosted_server_is_imported_with_ordinary_commands() {
    let cluster = started();
    for (version, rights, way) in [
        (Version::REDIS, "", "tracking"),
        (Version::VALKEY, " -client -memory &*", "events"),
        (Version::REDIS, " -client", "none"),
    ] {
        let Some(redis) = Redis::of(version, &["--notify-keyspace-events", "EA"]) else { return };
        let (source, writes) = (&mut redis.connect(), writes_of(version));
        fill(source, &writes);
        call::<()>(source, &format!("ACL SETUSER guest on >word ~* +@all -@admin{rights}"));
        let hosted = || import(format!("redis://guest:word@{}/0", redis.address), &cluster);
        ends(&mut hosted(), 1, "Add --scan");
        let (stop, writes) = (AtomicBool::new(false), [WRITES, &writes].concat());
        let running = thread::scope(|scope| {
            let mut running = Import::start(hosted().arg("--scan"));
            scope.spawn(|| write_until(&stop, redis.connect(), &writes));
            let _stops = Stops(&stop);
            assert_eq!(running.expect("scanning")["follows"], way);
            running.expect("ready");
            call::<()>(source, "SET later 1");
            if way != "none" {
                wait_until("the key arrives", || {
                    ask::<Option<u64>>(&cluster, 0, &["GET", "later"])
                });
            }
            running.order_switch();
            assert!(running.expect("cancelled").to_string().contains("still write"));
            running
        });
        // No notice tells of these.
        for line in ["XGROUP CREATE big:stream silent 0", "SWAPDB 3 4"] {
            call::<()>(source, line);
        }
        command("FUNCTION LOAD").arg(LIBRARY).exec(source).unwrap();
        running.switch();
        assert_equal(&[&redis], cluster.connect(0));
        assert_eq!(ask::<u64>(&cluster, 0, &["FCALL", "seven", "0"]), 7);
        ask::<()>(&cluster, 0, &["FLUSHALL"]);
    }
}

/// Ends the writer, also if the test fails.
struct Stops<'a>(&'a AtomicBool);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn check_names_what_would_go_wrong_and_changes_nothing() {
    let Some(redis) = Redis::of(Version::REDIS, &["--databases", "32"]) else { return };
    let (cluster, source) = (started(), &mut redis.connect());
    call::<()>(source, "SET a 1");
    let check = || run(import(url(redis.address), &cluster).arg("--check"));
    assert_eq!(check().0, Some(0), "{:?}", check());
    for line in
        ["ARSET list 0 a", "VADD near VALUES 1 1 a", "SETRANGE long 20000000 x", "MOVE a 20"]
    {
        call::<()>(source, line);
    }
    command("RPUSH wide").arg(vec![b'x'; 17 << 20]).exec(source).unwrap();
    ask::<()>(&cluster, 0, &["CONFIG", "SET", "maxmemory", "1mb"]);
    let (code, out, _) = check();
    for finding in [
        "Redis 8.8",
        "arrays",
        "vectorset",
        "\"wide\": too large",
        "database 20",
        "ARSET (1 calls)",
        "raise `maxmemory`",
    ] {
        assert!(code == Some(1) && out.contains(finding), "{finding}: {out}");
    }
    let info: String = call(source, "INFO");
    assert!(
        info.contains("sync_full:0") && info.contains("rdb_changes_since_last_save:6"),
        "{info}"
    );
    assert_eq!(ask::<u64>(&cluster, 0, &["DBSIZE"]), 0);

    ask::<()>(&cluster, 0, &["CONFIG", "SET", "maxmemory", "0"]);
    ["SET b 1", "SAVE"].into_iter().for_each(|line| call::<()>(source, line));
    let file = redis.dir.path().join("dump.rdb");
    ends(import(&file, &cluster).arg("--check"), 1, "arrays: 1, first at key \"list\"");
    assert!(std::process::Command::new("gzip").arg(&file).status().unwrap().success());
    ends(import(file.with_extension("rdb.gz"), &cluster).arg("--skip"), 0, "2 keys imported");
    assert_eq!(ask::<u64>(&cluster, 0, &["BITPOS", "long", "1"]), 160_000_001);
}

#[test]
fn export_refuses_a_library_on_which_its_server_would_abort() {
    let Some(mut valkey) = Redis::of(Version::VALKEY, &[]) else { return };
    let cluster = started();
    command("FUNCTION LOAD")
        .arg(LIBRARY.replace("redis.", "server."))
        .exec(&mut cluster.connect(0))
        .unwrap();
    let mut export = quorate();
    export.args(["export", "--node", &cluster.resp(0).to_string()]).current_dir(valkey.dir.path());
    ends(&mut export, 1, "--for valkey-9");
    ends(export.arg("--for=valkey-9"), 0, "keys");
    valkey.restart();
    assert_eq!(call::<u64>(&mut valkey.connect(), "FCALL seven 0"), 7);
}

#[test]
fn users_of_valkey_arrive_unless_they_are_limited_to_databases() {
    let Some(valkey) = Redis::of(Version::VALKEY, &[]) else { return };
    let (cluster, source) = (started(), &mut valkey.connect());
    call::<()>(source, "ACL SETUSER app on >word ~* +@all -debug -commandlog (~a +get)");
    call::<()>(source, "ACL SETUSER tenant on >word ~* +@all db=1");
    let mut run = import(url(valkey.address), &cluster);
    ends(run.args(["--users", "--switch"]), 1, "user \"tenant\"");
    ends(run.arg("--skip"), 0, "Now: ");
    assert_eq!(ask::<Vec<String>>(&cluster, 0, &["ACL", "USERS"]), ["app", "default"]);
}

#[test]
fn import_follows_an_atomic_migration_of_hash_slots() {
    for version in [Version::REDIS, Version::VALKEY] {
        let (ip, buses) =
            (free_address().ip().to_string(), [(); 2].map(|()| free_address().port().to_string()));
        let start = |bus: &String| {
            let options =
                ["--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-announce-ip", &ip];
            Redis::of(
                version,
                &[&options[..], &["--appendonly", "yes", "--appendfsync", "no"]].concat(),
            )
        };
        let Some((one, two)) = start(&buses[0]).zip(start(&buses[1])) else { return };
        let (from, to) = (&mut one.connect(), &mut two.connect());
        call::<()>(from, "CLUSTER ADDSLOTSRANGE 0 16382");
        call::<()>(to, "CLUSTER ADDSLOTS 16383");
        call::<()>(from, &format!("CLUSTER MEET {ip} {} {}", two.address.port(), buses[1]));
        wait_until("the masters agree", || {
            let is_ok = |master: &Redis| {
                call::<String>(&mut master.connect(), "CLUSTER INFO").contains("state:ok")
            };
            (is_ok(&one) && is_ok(&two)).then_some(())
        });
        (0..300).for_each(|number| {
            call::<()>(from, &format!("RPUSH list:{number} {}", "x".repeat(20 * number + 1)))
        });
        let cluster = started();
        let running = Import::start(&mut import(url(one.address), &cluster));
        running.expect("ready");
        let id: String = call(to, "CLUSTER MYID");
        match version.name {
            "redis" => call::<Value>(to, "CLUSTER MIGRATION IMPORT 0 8000"),
            _ => call(from, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 8000 NODE {id}")),
        };
        wait_until("the slots have moved", || {
            let [left, moved] =
                [&one, &two].map(|master| call::<u64>(&mut master.connect(), "DBSIZE"));
            // The key's hash slot is 3,300.
            (left + moved == 300 && left < 200).then(|| command("SET b 1").exec(to).ok())?
        });
        wait_until("the key arrives", || ask::<Option<u64>>(&cluster, 0, &["GET", "b"]));
        running.switch();
        assert_equal(&[&one, &two], cluster.connect(0));
        for master in [&one, &two] {
            ask::<()>(&cluster, 0, &["FLUSHALL"]);
            let dir = master.dir.path().join("appendonlydir");
            assert!(fs::exists(&dir).unwrap());
            ends(&mut import(dir, &cluster), 0, "keys imported");
            assert_equal(&[master], cluster.connect(0));
        }
    }
}
