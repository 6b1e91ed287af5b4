//! Backups with real processes. A backup is a point-in-time copy of each group, a restore
//! reproduces it exactly, and a damaged file is rejected.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
};

use crate::common::{
    Cluster, ENGINES, ask, ask_many, connect, http_get, http_post, http_post_json, now, pause,
    quorate, run, tellers::Tellers, wait_until,
};
use quorate_kvserver::backup::{Decoder, Heading};
use quorate_node::config::Engine;
use redis::ConnectionLike;
use serde_json::Value as Json;

/// Key, value, version.
type Pairs = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

/// Reads all pairs of a backup and asserts that no key appears twice.
fn pairs_in(path: &Path) -> (Heading, Pairs) {
    let (mut decoder, heading) = Decoder::begin(fs::File::open(path).unwrap()).unwrap();
    let mut pairs = Pairs::new();
    while let Some(block) = decoder.next_block().unwrap() {
        assert!(heading.groups.iter().any(|point| point.group == block.group));
        for pair in block.pairs {
            let stored = (pair.value.to_vec(), pair.version.0);
            let former = pairs.insert(pair.key.to_vec(), stored);
            assert!(former.is_none(), "{} is there twice", pair.key.escape_ascii());
        }
    }
    assert_eq!(decoder.read().keys, pairs.len() as u64);
    (heading, pairs)
}

/// Reads these keys from the cluster.
fn pairs_of<'a>(cluster: &Cluster, via: usize, keys: impl Iterator<Item = &'a Vec<u8>>) -> Pairs {
    let keys: Vec<&Vec<u8>> = keys.collect();
    let reads = keys.iter().map(|key| redis::cmd("VGET").arg(key).take());
    let found: Vec<Option<(Vec<u8>, u64)>> =
        ask_many(&mut cluster.connect(via), reads).expect("they are answered");
    let stored = keys.into_iter().zip(found).map(|(key, found)| {
        (key.clone(), found.unwrap_or_else(|| panic!("{} is missing", key.escape_ascii())))
    });
    stored.collect()
}

/// Asserts that the cluster has the saved values at higher versions, and returns its pairs.
#[track_caller]
fn restored_pairs(cluster: &Cluster, via: usize, saved: &Pairs) -> Pairs {
    let found = pairs_of(cluster, via, saved.keys());
    for ((key, (value, version)), (restored, renewed)) in saved.iter().zip(found.values()) {
        assert!(restored == value && renewed > version, "{} differs", key.escape_ascii());
    }
    found
}

fn debug_urls(cluster: &Cluster) -> String {
    let urls = (0..cluster.configs.len()).map(|i| format!("http://{}", cluster.debug(i)));
    urls.collect::<Vec<_>>().join(",")
}

/// Runs `quorate` with `--json`. Returns the exit code and the output.
fn quorate_json(args: &[&str]) -> (i32, Json) {
    let (code, out, err) = run(quorate().args(args).arg("--json"));
    let report = serde_json::from_str(&out);
    let report = report.unwrap_or_else(|error| panic!("{args:?}: {error}: {out:?} {err:?}"));
    (code.expect("it has ended by itself"), report)
}

pub(crate) fn backup(cluster: &Cluster, name: &str) -> PathBuf {
    let path = cluster.dir.path().join(name);
    let urls = debug_urls(cluster);
    let (code, report) = quorate_json(&["backup", "--out", text(&path), "--debug", &urls]);
    assert_eq!(code, 0, "{report} {}", cluster.describe());
    path
}

pub(crate) fn restore(cluster: &Cluster, path: &Path, more: &[&str]) -> (i32, Json) {
    let node = cluster.resp(1).to_string();
    quorate_json(&[&["restore", text(path), "--node", &node], more].concat())
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of tests is text")
}

/// Keys and values of all kinds, at different versions.
fn fill(cluster: &Cluster) {
    let mut commands = vec![];
    let mut set = |key: &[u8], value: &[u8]| {
        commands.push(redis::cmd("SET").arg(key).arg(value).take());
    };
    for number in 0..2000_u32 {
        let key = [&b"key\0\xff\r\n"[..], &number.to_le_bytes()].concat();
        for version in 0..=number % 3 {
            set(&key, &number.to_be_bytes().repeat(version as usize + 5));
        }
    }
    set(b"", b"a value under no name");
    set(b"empty", b"");
    set(b"{tag}long", &vec![b'x'; 3 << 20]);
    set(&vec![b'k'; 60_000], &(0..=255).collect::<Vec<u8>>());
    ask_many::<()>(&mut cluster.connect(0), commands).expect("they are stored");
}

fn a_round_trip_keeps_every_pair(engine: Engine) {
    let old = Cluster::started_on(engine, 3);
    fill(&old);
    let path = backup(&old, "all.backup");
    let (heading, saved) = pairs_in(&path);
    assert_eq!((heading.shards, heading.groups.len()) == (0, 1), old.growth.is_none());
    assert_eq!((heading.cluster_id.as_str(), heading.engine), ("test", engine.to_string()));
    assert_eq!(saved.len(), 2004);
    assert_eq!(pairs_of(&old, 2, saved.keys()), saved);

    let (code, report) = quorate_json(&["verify", text(&path)]);
    assert_eq!((code, report["keys"].as_u64()), (0, Some(2004)), "{report}");
    let (code, report) =
        quorate_json(&["backup", "--out", text(&path), "--debug", &debug_urls(&old)]);
    assert_eq!((code, report["kind"].as_str()), (2, Some("usage")), "it exists: {report}");
    let (code, report) = restore(&old, &path, &[]);
    assert_eq!((code, report["kind"].as_str()), (1, Some("refused")), "there are keys: {report}");

    let mut new = Cluster::started_on(engine, 3);
    let (code, report) = restore(&new, &path, &[]);
    assert_eq!((code, report["restored"].as_u64()), (0, Some(2004)), "{report}");
    let mut changed = restored_pairs(&new, 0, &saved);
    // A second restore fails, or is a no-op with `--continue`. It keeps later changes.
    assert_eq!(restore(&new, &path, &[]).0, 1);
    assert_eq!(restore(&new, &path, &["--continue"]).0, 0);
    let mut connection = new.connect(2);
    redis::cmd("APPEND").arg("empty").arg("now").exec(&mut connection).unwrap();
    redis::cmd("DEL").arg("").exec(&mut connection).unwrap();
    let (code, report) = restore(&new, &path, &["--continue"]);
    assert_eq!(code, 1, "{report}");
    assert!(report["error"].as_str().unwrap().contains("(\"empty\")"), "{report}");
    changed.entry(b"empty".to_vec()).and_modify(|pair| *pair = (b"now".to_vec(), pair.1 + 1));
    // A deleted version is never reused.
    changed.entry(vec![]).and_modify(|(_, version)| *version += 1);
    assert_eq!(pairs_of(&new, 0, saved.keys()), changed);
    // Restored data goes through the log, so it survives a restart.
    (0..3).for_each(|i| new.kill(i));
    new.start_all();
    assert_eq!(pairs_of(&new, 1, saved.keys()), changed);
}

#[test]
fn backup_and_restore_keep_every_key_on_paxos() {
    a_round_trip_keeps_every_pair(Engine::Paxos);
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn backup_and_restore_keep_every_key_on_raft() {
    a_round_trip_keeps_every_pair(Engine::Raft);
}

/// Writes keys of many hash slots, and returns their versions.
fn write_versions(cluster: &Cluster, name: &str) -> Vec<u64> {
    let keys: Vec<String> = (0..200).map(|number| format!("{name}{number}")).collect();
    let set = |key| redis::cmd("SET").arg(key).arg(1).take();
    let mut connection = cluster.connect(0);
    ask_many::<()>(&mut connection, keys.iter().map(set)).unwrap();
    let versions = keys.iter().map(|key| redis::cmd("VERSION").arg(key).take());
    let versions: Vec<(u64,)> = ask_many(&mut connection, versions).unwrap();
    versions.into_iter().map(|(version,)| version).collect()
}

#[test]
fn restored_store_never_reuses_a_version_of_the_lost_store() {
    let mut lost = Cluster::started(1);
    ask::<()>(&lost, 0, &["SET", "saved", "old"]);
    let path = backup(&lost, "backup");
    let mut given = ["later", "later", "saved"].map(|name| write_versions(&lost, name)).concat();
    lost.kill(0);
    // The second restore uses the same backup, as if the first restored cluster was lost.
    for is_sharded in [true, false] {
        let mut new = if is_sharded { Cluster::new(1).sharded(2, 8) } else { Cluster::new(1) };
        new.start_all();
        let node = new.resp(0).to_string();
        let (code, report) = quorate_json(&["restore", text(&path), "--node", &node]);
        assert_eq!(code, 0, "{report}");
        let (value, version): (String, u64) = ask(&new, 0, &["VGET", "saved"]);
        assert_eq!(value, "old");
        let stale = redis::cmd("VPUT").arg("saved").arg("stale").arg(1).exec(&mut new.connect(0));
        assert_eq!(stale.unwrap_err().code(), Some("VERSION"));
        let script = "return redis.call('VPUT', KEYS[1], 'new', redis.call('VERSION', KEYS[1])[1])";
        assert_eq!(ask::<u64>(&new, 0, &["EVAL", script, "1", "saved"]), version + 1);
        let mut versions = write_versions(&new, "later");
        if is_sharded {
            ask::<()>(&new, 0, &["SHARDS", "LEAVE", "g1"]);
            crate::groups::settled(&new);
        }
        versions.extend(write_versions(&new, "moved").into_iter().chain([version]));
        assert!(versions.iter().min() > given.iter().max(), "{versions:?}");
        assert!(versions.iter().all(|version| *version < 1 << 53), "{versions:?}");
        given.extend(versions);
    }
}

#[test]
fn backup_keeps_databases_ttls_functions_and_settings() {
    let old = Cluster::started_on(Engine::Paxos, 3);
    let mut connection = old.connect(0);
    let commands = [
        "SET k first",
        "SELECT 5",
        "SET k fifth EX 5000",
        "SET gone v PX 1",
        "SELECT 0",
        "CONFIG SET notify-keyspace-events Ex",
        "CONFIG SET timeout 900",
    ];
    for command in commands {
        let mut words = command.split(' ');
        let mut command = redis::cmd(words.next().expect("a name"));
        words.for_each(|word| _ = command.arg(word));
        command.exec(&mut connection).unwrap();
    }
    let library =
        "#!lua name=greetings\nredis.register_function('greet', function() return 'hello' end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut connection).unwrap();
    let path = backup(&old, "all.backup");
    let new = Cluster::started_on(Engine::Raft, 3);
    let (code, report) = restore(&new, &path, &[]);
    assert_eq!(code, 0, "{report}");
    let mut connection = new.connect(2);
    let mut ask = |command: &str| -> redis::Value {
        let mut words = command.split(' ');
        let mut command = redis::cmd(words.next().expect("a name"));
        words.for_each(|word| _ = command.arg(word));
        command.query(&mut connection).unwrap()
    };
    assert_eq!(ask("GET k"), redis::Value::BulkString(b"first".into()));
    assert_eq!(ask("TTL k"), redis::Value::Int(-1));
    ask("SELECT 5");
    assert_eq!(ask("GET k"), redis::Value::BulkString(b"fifth".into()));
    let redis::Value::Int(left) = ask("TTL k") else { panic!("no number") };
    assert!((4800..=5000).contains(&left), "{left} s are left of 5000");
    assert_eq!(ask("GET gone"), redis::Value::Nil);
    assert_eq!(ask("FCALL greet 0"), redis::Value::BulkString(b"hello".into()));
    for (name, value) in [("notify-keyspace-events", "xE"), ("timeout", "900")] {
        let pair = [name, value].map(|text| redis::Value::BulkString(text.into()));
        assert_eq!(ask(&format!("CONFIG GET {name}")), redis::Value::Array(pair.into()));
    }
}

#[test]
fn restore_counts_the_keys_that_have_expired_since_the_backup_apart() {
    let old = Cluster::started(3);
    ask::<()>(&old, 0, &["SET", "lasting", "v", "EX", "5000"]);
    ask::<()>(&old, 0, &["HSETEX", "lasting hash", "EX", "5000", "FIELDS", "1", "f", "v"]);
    // A slow machine needs a longer time to get the keys into a backup.
    let mut lives_ms = (0..).map(|doublings| 500_u64 << doublings);
    let path = wait_until("a backup with all keys", || {
        let life_ms = lives_ms.next()?.to_string();
        ask::<()>(&old, 0, &["SET", "brief", "v", "PX", &life_ms]);
        ask::<()>(&old, 0, &["HSETEX", "hash", "PX", &life_ms, "FIELDS", "1", "f", "v"]);
        let path = backup(&old, &life_ms);
        (quorate_json(&["verify", text(&path)]).1["keys"] == 4).then_some(path)
    });
    let exist = || ask::<u64>(&old, 0, &["EXISTS", "brief", "hash"]);
    wait_until("the end of two keys", || (exist() == 0).then_some(()));
    let new = Cluster::started(3);
    let (code, report) = restore(&new, &path, &[]);
    assert_eq!((code, &report["restored"], &report["expired"]), (0, &2.into(), &2.into()));
    assert_eq!(ask::<u64>(&new, 0, &["DBSIZE"]), 2);
}

/// Increments a few counters in turn until `stop` is set.
fn count(
    address: std::net::SocketAddr,
    name: String,
    stop: Arc<AtomicBool>,
) -> thread::JoinHandle<u64> {
    thread::spawn(move || {
        let mut connection = connect(address).unwrap();
        let mut rounds = 0;
        while !stop.load(SeqCst) {
            rounds += 1;
            for at in 0..3 {
                let key = format!("{name}.{at}");
                let now: u64 = redis::cmd("INCR").arg(key).query(&mut connection).unwrap();
                assert_eq!(now, rounds);
            }
        }
        rounds
    })
}

fn number(pairs: &Pairs, key: &str) -> u64 {
    let stored = pairs.get(key.as_bytes());
    stored.map_or(0, |(value, _)| String::from_utf8_lossy(value).parse().expect("a counter"))
}

/// Clients increment three counters in turn. In a consistent backup no counter exceeds its
/// predecessor, and all differ by at most one.
#[test]
fn backup_under_load_is_consistent_and_holds_all_acknowledged_writes() {
    for engine in ENGINES {
        let cluster = Cluster::started_on(*engine, 3);
        let stop = Arc::new(AtomicBool::new(false));
        let clients = (0..4)
            .map(|client| count(cluster.resp(client % 3), format!("c{client}"), stop.clone()));
        let clients: Vec<_> = clients.collect();
        let mut reader = cluster.connect(1);
        let mut moved = 0;
        for round in 0..8 {
            let last = |client: usize| format!("c{client}.2");
            let before: Vec<u64> = (0..4)
                .map(|client| redis::cmd("GET").arg(last(client)).query(&mut reader).unwrap_or(0))
                .collect();
            let (_, pairs) = pairs_in(&backup(&cluster, &format!("{round}.backup")));
            for (client, before) in before.iter().enumerate() {
                let [a, b, c] = [0, 1, 2].map(|at| number(&pairs, &format!("c{client}.{at}")));
                assert!(a >= b && b >= c && c + 1 >= a, "no moment: {a} {b} {c}");
                assert!(c >= *before, "{before} was acknowledged, and {c} is saved");
                moved += u64::from(c > *before);
            }
        }
        stop.store(true, SeqCst);
        for client in clients {
            assert!(client.join().expect("it ends") > 8, "it has gone on meanwhile");
        }
        assert!(moved > 0, "nothing was written while backups were made");
        assert!(reader.check_connection());
    }
}

#[test]
fn truncated_or_corrupt_backup_is_rejected_with_the_offset() {
    let cluster = Cluster::started(1);
    fill(&cluster);
    let whole = fs::read(backup(&cluster, "whole")).unwrap();
    let path = cluster.dir.path().join("damaged");
    let new = Cluster::started(1);
    let node = new.resp(0).to_string();
    let offset_of = |report: &Json| {
        let text = report["error"].as_str().expect("an error").to_string();
        let offset = text.split("at offset ").nth(1).expect("an offset");
        offset.split(':').next().and_then(|offset| offset.parse::<usize>().ok()).expect("a number")
    };
    let len = whole.len();
    for (what, at) in [("cut", 30), ("cut", len / 2), ("cut", len - 1), ("flip", 5), ("flip", 30)]
        .into_iter()
        .chain([("flip", len / 3), ("flip", len - 2), ("more", len)])
    {
        let mut bytes = whole.clone();
        match what {
            "cut" => bytes.truncate(at),
            "flip" => bytes[at] ^= 4,
            _ => bytes.push(0),
        }
        fs::write(&path, &bytes).unwrap();
        let (code, report) = quorate_json(&["verify", text(&path)]);
        assert_eq!(code, 1, "{what} at {at}: {report}");
        // The reported offset is the start of the corrupt block.
        assert!(offset_of(&report) <= at, "{what} at {at}: {report}");
        let (code, report) = quorate_json(&["restore", text(&path), "--node", &node]);
        assert_eq!(code, 1, "{what} at {at}: {report}");
    }
    fs::write(&path, b"QRAF").unwrap();
    assert_eq!(quorate_json(&["verify", text(&path)]).0, 1);
    fs::remove_file(&path).unwrap();
    assert_eq!(quorate_json(&["verify", text(&path)]).0, 1);
    let mut connection = new.connect(0);
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut connection).unwrap(), 0);
}

/// Requests shard changes until `stop` is set, and counts the successful ones.
fn change(
    cluster: &Cluster,
    stop: Arc<AtomicBool>,
    made: Arc<AtomicU64>,
) -> thread::JoinHandle<()> {
    let (nodes, debugs) = ([0, 1, 2].map(|i| cluster.resp(i)), [0, 1, 2].map(|i| cluster.debug(i)));
    thread::spawn(move || {
        for turn in 0_usize.. {
            if stop.load(SeqCst) {
                break;
            }
            let mut command = redis::cmd("SHARDS");
            let group = format!("g{}", 1 + turn / 2 % 3);
            command.arg(if turn.is_multiple_of(2) { "LEAVE" } else { "JOIN" }).arg(&group);
            let (node, begun) = (nodes[turn % nodes.len()], now());
            let done = connect(node).and_then(|mut open| command.query::<u64>(&mut open));
            made.fetch_add(u64::from(done.is_ok()), SeqCst);
            // On a slow machine, the groups need longer to catch up.
            let rest = 150 + (10 * begun.elapsed().as_millis() as u64).min(1000);
            if let Ok(number) = done {
                crate::groups::await_configuration(&debugs, number);
            }
            pause(rest);
        }
    })
}

/// Each client increments counters of one shard, as in `count`, and tolerates shard migrations.
fn a_sharded_store_is_saved_once_while_its_shards_move(engine: Engine) {
    let mut old = Cluster::of(engine, 3).sharded(3, 32);
    old.start_all();
    fill(&old);
    let stop = Arc::new(AtomicBool::new(false));
    let clients =
        (0..6).map(|client| count(old.resp(client % 3), format!("{{c{client}}}"), stop.clone()));
    let clients: Vec<_> = clients.collect();
    let made = Arc::new(AtomicU64::new(0));
    let changes = change(&old, stop.clone(), made.clone());
    let mut reader = old.connect(1);
    let mut sources = std::collections::BTreeSet::new();
    for round in 0.. {
        if round >= 6 && made.load(SeqCst) > 4 && sources.len() > 1 {
            break;
        }
        assert!(round < 200, "shards were to move: {made:?} changes, {} seen", sources.len());
        let last = |client: usize| format!("{{c{client}}}.2");
        let before: Vec<u64> = (0..6)
            .map(|client| redis::cmd("GET").arg(last(client)).query(&mut reader).unwrap_or(0))
            .collect();
        // `pairs_in` detects duplicate keys.
        let (heading, pairs) = pairs_in(&backup(&old, &format!("{round}.backup")));
        assert_eq!((heading.shards, heading.owners.len()), (32, 32));
        assert_eq!(pairs.keys().filter(|key| !key.starts_with(b"{c")).count(), 2004);
        for (client, before) in before.iter().enumerate() {
            let [a, b, c] = [0, 1, 2].map(|at| number(&pairs, &format!("{{c{client}}}.{at}")));
            assert!(a >= b && b >= c && c + 1 >= a, "no moment: {a} {b} {c}");
            assert!(c >= *before, "{before} was acknowledged, and {c} is saved");
        }
        sources.insert(heading.owners);
        pause(100);
    }
    stop.store(true, SeqCst);
    changes.join().expect("it ends");
    assert!(clients.into_iter().all(|client| client.join().expect("it ends") > 6));

    // The backup restores into a different shard layout and into an unsharded store.
    let path = backup(&old, "last.backup");
    let (_, saved) = pairs_in(&path);
    assert_eq!(pairs_of(&old, 0, saved.keys()), saved);
    (0..3).for_each(|i| old.kill(i));
    let mut sharded = Cluster::of(engine, 3).sharded(2, 16);
    sharded.start_all();
    let mut whole = Cluster::of(engine, 3);
    whole.start_all();
    for new in [sharded, whole] {
        let (code, report) = restore(&new, &path, &[]);
        assert_eq!((code, report["restored"].as_u64()), (0, Some(saved.len() as u64)), "{report}");
        restored_pairs(&new, 0, &saved);
    }
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn backup_holds_each_key_once_while_shards_move_on_paxos() {
    a_sharded_store_is_saved_once_while_its_shards_move(Engine::Paxos);
}

#[test]
fn backup_holds_each_key_once_while_shards_move_on_raft() {
    a_sharded_store_is_saved_once_while_its_shards_move(Engine::Raft);
}

#[test]
fn backup_never_holds_half_of_a_cross_group_transfer() {
    let mut cluster = Cluster::of(Engine::Raft, 3).sharded(3, 32);
    cluster.start_all();
    let (tellers, threads) = Tellers::start(8, &cluster, 1);
    for round in 0..10 {
        let done = wait_until("transfers go on", || {
            Some(tellers.postings()).filter(|done| *done > 40 * round)
        });
        let (_, pairs) = pairs_in(&backup(&cluster, &format!("{round}.backup")));
        let texts = pairs.values().map(|(text, _)| String::from_utf8_lossy(text).into_owned());
        let amount = |posting: &str| posting.split(':').nth(1).unwrap().parse::<i64>().unwrap();
        let amounts: Vec<i64> =
            texts.collect::<String>().split_terminator(';').map(amount).collect();
        assert_eq!(amounts.iter().sum::<i64>(), 0);
        assert!(
            amounts.len() >= done,
            "{done} postings were acknowledged, and {} are saved",
            amounts.len()
        );
    }
    tellers.judge(threads, &cluster);
}

#[test]
fn backup_fails_with_an_error_if_a_group_has_no_majority() {
    let mut cluster = Cluster::new(3).fixed("one group's majority").ready();
    fill(&cluster);
    cluster.kill(0);
    // A majority is up, and the backup skips the dead node.
    assert_eq!(pairs_in(&backup(&cluster, "two")).1.len(), 2004);
    cluster.kill(1);
    let path = cluster.dir.path().join("none");
    let urls = debug_urls(&cluster);
    let args = ["backup", "--out", text(&path), "--wait-ms", "100", "--debug", &urls];
    let (code, report) = quorate_json(&args);
    assert_eq!(code, 1, "{report}");
    assert!(report["error"].as_str().unwrap().contains("majority"), "{report}");
    cluster.kill(2);
    let (code, report) = quorate_json(&args);
    assert_eq!((code, report["kind"].as_str()), (4, Some("unreachable")), "{report}");
    let left = fs::read_dir(cluster.dir.path()).unwrap().flatten();
    let left = left.filter(|entry| {
        let name = entry.file_name();
        name == "none" || name.to_string_lossy().starts_with(".tmp-")
    });
    assert_eq!(left.count(), 0, "something is left of a backup that was not made");
}

/// Reads all files under a directory.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        match entry.file_type().unwrap().is_dir() {
            true => found.extend(contents(&entry.path())),
            false => {
                found.insert(entry.path(), fs::read(entry.path()).unwrap());
            }
        }
    }
    found
}

/// Waits until all replicas of each group have the same applied index.
fn settled(cluster: &Cluster) {
    wait_until("all nodes have applied the same", || {
        let applied = (0..cluster.configs.len()).map(|i| {
            let status = http_get(cluster.debug(i), "/debug/status")?;
            let status: Json = serde_json::from_str(&status).ok()?;
            let groups = status["groups"].as_array()?.iter();
            let groups = groups.map(|group| (group["group"].as_u64(), group["applied"].as_u64()));
            Some(groups.collect::<BTreeMap<_, _>>())
        });
        let applied: Vec<_> = applied.collect::<Option<_>>()?;
        applied.windows(2).all(|pair| pair[0] == pair[1]).then_some(())
    });
}

/// Waits until a node's checkpoint reaches its applied index.
fn checkpointed(cluster: &Cluster, i: usize) {
    wait_until("a checkpoint of everything", || {
        http_post(cluster.debug(i), "/debug/checkpoint")?;
        let told = http_get(cluster.debug(i), "/debug/checkpoint")?;
        let told: Json = serde_json::from_str(&told).ok()?;
        (told["checkpointed"] == told["applied"]).then_some(())
    });
}

/// End-to-end recovery from a lost majority.
fn what_one_survivor_has_serves_again(engine: Engine, sharded: bool) {
    let mut old = Cluster::of(engine, 3).fixed("the survivors' directories");
    if sharded {
        old = old.sharded(2, 8);
    }
    for config in &mut old.configs {
        config.log_bytes_max = 64 * 1024;
    }
    old.start_all();
    fill(&old);
    settled(&old);
    // Put some data in a checkpoint and some in the log, too little for another checkpoint even if the group is idle.
    checkpointed(&old, 2);
    let rounds = 3;
    for at in (0..rounds).flat_map(|_| 0..3) {
        ask::<u64>(&old, 0, &["INCR", &format!("c.{at}")]);
    }
    settled(&old);
    let survivor = old.configs[2].dir.clone();
    let path = old.dir.path().join("saved");
    let recover =
        |more: &[&str]| quorate_json(&[&["recover", "--from", text(&survivor)], more].concat());
    let all = ["--force-new-group", "--out", text(&path)];
    // Recovery refuses a directory that is in use.
    let (code, report) = recover(&all);
    assert_eq!((code, report["kind"].as_str()), (2, Some("usage")), "{report}");
    assert_eq!(quorate_json(&["verify", text(&survivor)]).0, 2);
    (0..3).for_each(|i| old.kill(i));
    let before = contents(&survivor);
    fs::remove_dir_all(&old.configs[0].dir).unwrap();
    fs::remove_dir_all(&old.configs[1].dir).unwrap();

    let (code, report) = quorate_json(&["verify", text(&survivor)]);
    assert_eq!((code, report["ok"].as_bool()), (0, Some(true)), "{report}");
    let (code, report) = recover(&all[1..]);
    assert_eq!(code, 2, "it was not said that the majority is lost: {report}");
    let (code, report) = recover(&[]);
    assert_eq!((code, report["written"].as_bool()), (0, Some(false)), "{report}");
    let groups = report["groups"].as_array().expect("groups").clone();
    assert!(
        groups.iter().any(|group| group["checkpoint"].as_u64() > Some(0)
            && group["checkpoint"].as_u64() < group["through"].as_u64()),
        "a checkpoint, and a log behind it: {report}"
    );
    let (code, report) = recover(&all);
    assert_eq!(code, 0, "{report}");
    assert!(report["warning"].as_str().unwrap().contains("acknowledged"), "{report}");
    assert!(contents(&survivor) == before, "the survivor's directory has changed");

    let (heading, saved) = pairs_in(&path);
    assert!(heading.recovered);
    assert_eq!((heading.cluster_id.as_str(), heading.engine), ("test", engine.to_string()));
    assert_eq!(saved.len(), 2004 + 3, "every acknowledged write is there");
    assert_eq!([0, 1, 2].map(|at| number(&saved, &format!("c.{at}"))), [rounds; 3]);
    let new = Cluster::started_on(engine, 3);
    let (code, report) = restore(&new, &path, &[]);
    assert_eq!(code, 0, "{report}");
    restored_pairs(&new, 2, &saved);
    let mut connection = new.connect(0);
    let next: u64 = redis::cmd("INCR").arg("c.0").query(&mut connection).unwrap();
    assert_eq!(next, rounds + 1, "it serves");
}

#[test]
fn store_is_recovered_from_one_surviving_node_on_paxos() {
    what_one_survivor_has_serves_again(Engine::Paxos, false);
}

#[test]
fn store_is_recovered_from_one_surviving_node_on_raft() {
    what_one_survivor_has_serves_again(Engine::Raft, false);
}

#[test]
fn sharded_store_is_recovered_from_one_surviving_node() {
    for engine in ENGINES {
        what_one_survivor_has_serves_again(*engine, true);
    }
}

#[test]
fn survivor_that_caught_up_has_the_writes_that_it_missed() {
    for engine in ENGINES {
        let mut cluster = Cluster::of(*engine, 3).fixed("the survivors' directories").ready();
        cluster.kill(2);
        for key in 0..20 {
            ask::<()>(&cluster, 0, &["SET", &format!("missed{key}"), "1"]);
        }
        cluster.start(2);
        settled(&cluster);
        // The last write needs the survivor's disk, which then has all that came before.
        cluster.kill(1);
        ask::<()>(&cluster, 0, &["SET", "last", "1"]);
        [0, 2].into_iter().for_each(|i| cluster.kill(i));
        let (survivor, path) = (&cluster.configs[2].dir, cluster.dir.path().join("saved"));
        let (from, out) = (text(survivor), text(&path));
        let (code, report) =
            quorate_json(&["recover", "--from", from, "--force-new-group", "--out", out]);
        assert_eq!((code, report["keys"].as_u64()), (0, Some(21)), "{engine}: {report}");
    }
}

/// An isolated leader keeps appending, so its log is at least as long as the others'. Recovery must
/// prefer the entries that the majority committed at the same indexes.
fn survivors_are_put_together(engine: Engine) {
    let mut cluster = Cluster::of(engine, 5).fixed("the survivors' directories").ready();
    ask::<()>(&cluster, 0, &["SET", "before", "1"]);
    settled(&cluster);
    let leader = wait_until("a leader", || {
        let status = http_get(cluster.debug(0), "/debug/status")?;
        let status: Json = serde_json::from_str(&status).ok()?;
        Some(status["groups"][0]["leader"].as_u64()? as usize - 1)
    });
    let cut = r#"{"everywhere": {"drop_permille": 1000}}"#;
    let answer = http_post_json(cluster.debug(leader), "/debug/faults", cut).expect("it answers");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    // These writes reach the leader's log but are never acknowledged.
    let writes = (0..20).map(|i| {
        let address = cluster.resp(leader);
        thread::spawn(move || {
            let Ok(mut connection) = connect(address) else { return };
            let _ = redis::cmd("SET").arg(format!("cut{i}")).arg(i).query::<()>(&mut connection);
        })
    });
    let writes: Vec<_> = writes.collect();
    let other = (leader + 1) % 5;
    // The majority now needs `other`, so its log has every acknowledged write.
    cluster.kill((leader + 2) % 5);
    ask::<()>(&cluster, other, &["SET", "acknowledged", "2"]);
    (0..5).for_each(|i| cluster.kill(i));
    writes.into_iter().for_each(|write| write.join().expect("it ends with the node"));
    let dirs = [leader, other].map(|i| cluster.configs[i].dir.clone());
    let path = cluster.dir.path().join("saved");
    for order in [[0, 1], [1, 0]] {
        let [first, second] = order.map(|i| text(&dirs[i]));
        let from = ["recover", "--from", first, "--from", second];
        let (code, report) =
            quorate_json(&[&from[..], &["--force-new-group", "--out", text(&path)]].concat());
        assert_eq!(code, 0, "{report}");
        let (_, saved) = pairs_in(&path);
        for key in ["before", "acknowledged"] {
            assert!(saved.contains_key(key.as_bytes()), "{key} is lost: {saved:?}");
        }
        fs::remove_file(&path).unwrap();
    }
    let twice = quorate_json(&["recover", "--from", text(&dirs[0]), "--from", text(&dirs[0])]);
    assert_eq!(twice.0, 2, "{}", twice.1);
}

#[test]
fn recovery_from_several_survivors_prefers_committed_entries_on_paxos() {
    survivors_are_put_together(Engine::Paxos);
}

#[test]
fn recovery_from_several_survivors_prefers_committed_entries_on_raft() {
    survivors_are_put_together(Engine::Raft);
}

fn restoring(cluster: &Cluster, path: &Path, more: &[&str]) -> std::process::Child {
    let node = cluster.resp(1).to_string();
    let mut command = quorate();
    command.args(["restore", text(path), "--node", &node, "--json"]).args(more);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let child = command.spawn().unwrap();
    let mut connection = cluster.connect(1);
    wait_until("some keys are restored", || {
        let there: u64 = redis::cmd("DBSIZE").query(&mut connection).ok()?;
        (there > 0).then_some(())
    });
    child
}

/// A restore tolerates the same failures as a client. `--continue` resumes an interrupted one.
fn a_restore_ends_whole_whatever_dies_meanwhile(engine: Engine) {
    let old = Cluster::started_on(engine, 1);
    let mut connection = old.connect(0);
    for first in (0..20_000_u32).step_by(500) {
        let mut command = redis::cmd("MSET");
        for number in first..first + 500 {
            command.arg(format!("key{number}")).arg(number.to_be_bytes().repeat(50));
        }
        command.exec(&mut connection).unwrap();
    }
    let path = backup(&old, "many");
    let (_, saved) = pairs_in(&path);
    drop(connection);

    let mut new = Cluster::started_on(engine, 3);
    let mut child = restoring(&new, &path, &[]);
    child.kill().unwrap();
    child.wait().unwrap();
    let (code, report) = restore(&new, &path, &[]);
    assert_eq!((code, report["kind"].as_str()), (1, Some("refused")), "{report}");
    let child = restoring(&new, &path, &["--continue"]);
    // Kill the leader, unless the restore is connected to it.
    let leader = new.leader();
    let victim = if leader == 1 { 2 } else { leader };
    new.kill(victim);
    let done = child.wait_with_output().unwrap();
    let report = String::from_utf8_lossy(&done.stdout).into_owned();
    assert_eq!(done.status.code(), Some(0), "{report} {}", new.describe());
    assert!(report.contains("\"restored\":20000"), "{report}");
    restored_pairs(&new, 1, &saved);
}

#[test]
fn restore_completes_despite_killed_processes_on_paxos() {
    a_restore_ends_whole_whatever_dies_meanwhile(Engine::Paxos);
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn restore_completes_despite_killed_processes_on_raft() {
    a_restore_ends_whole_whatever_dies_meanwhile(Engine::Raft);
}

#[test]
fn directory_corruption_is_reported_by_file_and_offset() {
    let mut cluster = Cluster::of(Engine::Raft, 1).fixed("one log's files");
    cluster.configs[0].log_bytes_max = 64 * 1024;
    cluster.start_all();
    fill(&cluster);
    wait_until("a checkpoint", || {
        let status: Json =
            serde_json::from_str(&http_get(cluster.debug(0), "/debug/status")?).ok()?;
        (status["checkpointed"].as_u64()? > 0).then_some(())
    });
    cluster.kill(0);
    let dir = cluster.configs[0].dir.clone();
    let verify = || quorate_json(&["verify", text(&dir)]);
    assert_eq!(verify().0, 0);
    let files = contents(&dir);
    let some = |part: &str| {
        // A temporary file may be left over, which the node would remove.
        let wanted = |path: &Path| text(path).contains(part) && !text(path).contains(".tmp-");
        let found = files.iter().find(|(path, bytes)| wanted(path) && !bytes.is_empty());
        found.map(|(path, _)| path.clone()).unwrap_or_else(|| panic!("no {part} in {files:?}"))
    };
    let whole = [some("/identity"), some("/checkpoint/")];
    for path in whole.iter().chain([&some("/journal/")]) {
        let former = files[path].clone();
        let mut damaged = former.clone();
        // Corrupt the header, so that the damage cannot look like a torn write.
        damaged[9] ^= 1;
        fs::write(path, damaged).unwrap();
        let (code, report) = verify();
        let damage = report["damage"].as_array().expect("damage").clone();
        assert_eq!((code, damage.len()), (1, 1), "{}: {report}", path.display());
        assert_eq!(
            (damage[0]["file"].as_str(), damage[0]["offset"].as_u64()),
            (Some(text(path)), Some(0))
        );
        fs::write(path, former).unwrap();
    }
    assert_eq!(verify().0, 0);
    let (code, report) = quorate_json(&["verify", text(cluster.dir.path())]);
    assert_eq!(code, 2, "it is no data directory: {report}");
}
