//! `quorate restore` mends a store that is in use with chosen keys of a backup.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use redis::{Connection, FromRedisValue, Value};
use serde_json::{Value as Json, json};

use crate::{
    backup::{backup, restore},
    common::{Cluster, ask_many, wait_until},
    growth::{await_level, join, settled},
};

fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    line.split(' ').for_each(|word| _ = command.arg(word));
    command
}

#[track_caller]
pub(crate) fn call<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    command(line).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Runs commands that are separated by semicolons.
pub(crate) fn calls(connection: &mut Connection, lines: &str) -> Vec<Value> {
    lines.split("; ").map(|line| call(connection, line)).collect()
}

/// Returns the numbers of created, overwritten and equal keys.
#[track_caller]
fn mend(cluster: &Cluster, path: &Path, flags: &str) -> [u64; 3] {
    let (code, report) = restore(cluster, path, &flags.split(' ').collect::<Vec<_>>());
    assert_eq!(code, 0, "{report}");
    ["created", "overwritten", "equal"].map(|name| report[name].as_u64().unwrap())
}

fn started() -> Cluster {
    let cluster = Cluster::started(3);
    await_level(cluster.debug(1));
    cluster
}

const WRITES: &str = "SET user:text a; SET user:timed b PXAT 4102444800000; RPUSH user:list a b; SADD user:set 1 2; \
    ZADD user:sorted 1 a; HSET user:hash a 1 b 2; HPEXPIREAT user:hash 4102444800000 FIELDS 1 a; \
    PEXPIREAT user:list 4102444800000; XADD user:stream 1 a 1; XGROUP CREATE user:stream g 0; \
    XREADGROUP GROUP g c STREAMS user:stream >";
const READS: &str = "GET user:text; GET user:timed; PEXPIRETIME user:timed; LRANGE user:list 0 -1; PEXPIRETIME user:list; \
    SMEMBERS user:set; ZRANGE user:sorted 0 -1 WITHSCORES; HMGET user:hash a b; HPEXPIRETIME user:hash FIELDS 2 a b; \
    XRANGE user:stream - +; XPENDING user:stream g; PEXPIRETIME user:set";

#[test]
fn restore_brings_back_the_chosen_keys_of_all_types_and_no_others() {
    let cluster = started();
    let store = &mut cluster.connect(0);
    calls(store, WRITES);
    calls(store, "SET other 1; SELECT 2; SET user:text two; SET other 2; SELECT 0");
    let (saved, path) = (calls(store, READS), backup(&cluster, "all"));
    calls(store, "FLUSHALL; SET new 1");

    assert_eq!(mend(&cluster, &path, "--pattern user:*"), [8, 0, 0]);
    assert_eq!(calls(store, READS), saved);
    assert_eq!(mend(&cluster, &path, "--pattern user:*"), [0, 0, 8]);
    assert_eq!(mend(&cluster, &path, "--pattern user:* --into-db 5"), [7, 0, 0]);
    assert_eq!(mend(&cluster, &path, "--key other --db 2 --into-db 6"), [1, 0, 0]);
    let size = |number| {
        let store = &mut cluster.connect(0);
        call::<()>(store, &format!("SELECT {number}"));
        call::<u64>(store, "DBSIZE")
    };
    assert_eq!([0, 2, 5, 6].map(size), [8, 1, 7, 1]);
    call::<()>(store, "SELECT 5");
    assert_eq!(calls(store, READS), saved);
    call::<()>(store, "SELECT 6");
    assert_eq!(call::<u64>(store, "GET other"), 2);
}

#[test]
fn restore_replaces_a_key_only_with_overwrite_and_never_in_a_dry_run() {
    let cluster = started();
    let store = &mut cluster.connect(0);
    calls(store, WRITES);
    let (saved, path) = (calls(store, READS), backup(&cluster, "all"));
    calls(
        store,
        "DEL user:set; SET user:text b; SET user:text c; PERSIST user:timed; RPUSH user:list c",
    );
    let changed = calls(store, READS);
    let (_, version): (String, u64) = call(store, "VGET user:text");

    let (code, report) = restore(&cluster, &path, &["--dry-run", "--pattern", "user:[sl][ei]*t"]);
    let mut changes: Vec<Json> = report["changes"].as_array().unwrap().clone();
    changes.sort_by_key(Json::to_string);
    let change = |key, change| json!({ "database": 0, "key": key, "change": change });
    assert_eq!(
        (code, changes),
        (0, vec![change("user:set", "created"), change("user:list", "kept")])
    );
    assert_eq!(mend(&cluster, &path, "--dry-run --overwrite"), [1, 3, 3]);
    for flags in
        [&["--key", "user:set", "--key", "absent"][..], &["--pattern", "absent*"], &["--db", "3"]]
    {
        let (code, report) = restore(&cluster, &path, flags);
        assert!(code == 1 && report.to_string().contains("nothing was changed"), "{report}");
    }
    assert_eq!(calls(store, READS), changed);

    let (code, report) = restore(&cluster, &path, &["--db", "0"]);
    assert!(code == 1 && report.to_string().contains("1 created, 3 kept, 3 equal"), "{report}");
    assert_eq!(call::<String>(store, "GET user:text"), "c");
    assert_eq!(mend(&cluster, &path, "--overwrite"), [0, 3, 4]);
    assert_eq!(calls(store, READS), saved);
    assert!(call::<(String, u64)>(store, "VGET user:text").1 > version);
    assert_eq!(call::<u64>(store, "DBSIZE"), 7);
}

#[test]
fn times_to_live_keep_counting_down_between_the_backup_and_the_restore() {
    let cluster = started();
    let store = &mut cluster.connect(0);
    calls(store, "SET long 1 EX 9000; HSET hash long 1 short 2; HEXPIRE hash 9000 FIELDS 1 long");
    calls(
        store,
        "HSET gone a 1; HEXPIRE gone 3 FIELDS 1 a; SET short 1 EX 3; HEXPIRE hash 3 FIELDS 1 short",
    );
    let path = backup(&cluster, "all");
    wait_until("the field expires", || (call::<u64>(store, "HLEN hash") == 1).then_some(()));
    assert_eq!(mend(&cluster, &path, "--key hash --key long"), [0, 0, 2]);
    calls(store, "HEXPIRE hash 8000 FIELDS 1 long");
    assert_eq!(mend(&cluster, &path, "--key hash --overwrite --dry-run"), [0, 1, 0]);
    calls(store, "FLUSHALL");
    mend(&cluster, &path, "--db 0");
    let has_expired = |store: &mut Connection| {
        call::<u64>(store, "HLEN hash") + call::<u64>(store, "EXISTS short gone") == 1
    };
    wait_until("the short ones stay away", || has_expired(store).then_some(()));
    let left = [call(store, "TTL long"), call::<[u64; 1]>(store, "HTTL hash FIELDS 1 long")[0]];
    assert!(left.iter().all(|seconds| (8000..8999).contains(seconds)), "{left:?}");
}

#[test]
fn client_of_a_growing_store_never_sees_a_part_of_a_restored_collection() {
    const ITEMS: u64 = 20_000;
    const SMALL: u64 = 3000;
    let cluster = started();
    let store = &mut cluster.connect(0);
    // The list is longer than the largest value.
    let push = command(&format!("RPUSH long{}", format!(" {}", "x".repeat(1000)).repeat(100)));
    (0..ITEMS / 100).for_each(|_| push.exec(store).unwrap());
    ask_many::<()>(store, (0..SMALL).map(|key| command(&format!("SADD small:{key} {key}"))))
        .unwrap();
    let path = backup(&cluster, "all");
    calls(store, "FLUSHALL; RPUSH long one");
    let joiners = join(&cluster, cluster.resp(0), &["four"]);
    let is_done = AtomicBool::new(false);
    let mut lengths = thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let (reader, mut lengths) = (&mut cluster.connect(2), vec![]);
            while !is_done.load(SeqCst) {
                lengths.extend(command("LLEN long").query::<u64>(reader));
            }
            lengths
        });
        let (code, report) = restore(&cluster, &path, &["--overwrite"]);
        is_done.store(true, SeqCst);
        assert_eq!(
            (code, &report["created"], &report["overwritten"]),
            (0, &json!(SMALL), &json!(1)),
            "{report}"
        );
        reader.join().unwrap()
    });
    settled(joiners[0].resp, 4);
    lengths.push(wait_until("the list is read", || command("LLEN long").query(store).ok()));
    lengths.dedup();
    assert_eq!(lengths, [1, ITEMS]);
    assert_eq!(mend(&cluster, &path, "--pattern small:*"), [0, 0, SMALL]);
    assert_eq!(call::<u64>(store, "DBSIZE"), SMALL + 1);
}
