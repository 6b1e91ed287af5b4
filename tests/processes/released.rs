//! This version opens and serves the data directories of every release.
//!
//! `tests/released/<commit>/` holds them, with that release's configuration.
//! `tests/released/stores.sh` and `killed.py` define their content.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
};

use quorate_protocol::FeatureLevel;

use crate::common::{
    Cluster, ask, ask_many, fetch, quorate, released::store, run, tellers::is_at_rest, wait_until,
};

/// Returns the value that `stores.sh` left under a key.
fn expected(key: u64, name: &str) -> Option<String> {
    let more = if key.is_multiple_of(7) { " and more" } else { "" };
    (!key.is_multiple_of(10)).then(|| format!("value {key} of {name}{more}"))
}

/// Sends commands and returns the replies. The last command must close the connection.
fn answers(node: SocketAddr, lines: &str) -> String {
    let mut stream = TcpStream::connect(node).expect("it listens");
    stream.write_all(lines.as_bytes()).expect("it takes them");
    let mut answers = vec![];
    stream.read_to_end(&mut answers).expect("it answers");
    as_text(&answers)
}

fn as_text(answers: &[u8]) -> String {
    answers.escape_ascii().to_string().replace("\\r\\n", "\n")
}

fn every_release_opens(name: &str) {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let (mut opened, mut asked) = (0, 0);
    for release in fs::read_dir(releases).expect("the folder is there") {
        let release = release.expect("it can be listed").path();
        if !release.join(name).is_dir() {
            continue;
        }
        opened += 1;
        let mut cluster = store(&release, name);
        cluster.start_all();
        for via in 0..3 {
            let mut connection = cluster.connect(via);
            let gets = (0..400).map(|key| redis::Cmd::get(format!("key:{key}")));
            for (key, found) in
                (0..).zip(ask_many::<Option<String>>(&mut connection, gets).unwrap())
            {
                assert_eq!(found, expected(key, name), "key:{key} at n{}", via + 1);
            }
            let counter: u64 = redis::cmd("INCR").arg("counter").query(&mut connection).unwrap();
            assert_eq!(counter, 43 + via as u64);
            let (_, version): (String, u64) =
                redis::cmd("VGET").arg("key:7").query(&mut connection).unwrap();
            assert_eq!(version, 2, "it was set, and appended to");
            let keys: Vec<String> = redis::cmd("KEYS").arg("key:*").query(&mut connection).unwrap();
            assert_eq!(keys.len(), 360);
            // The first release had strings only.
            if let Ok(lines) = fs::read_to_string(release.join("reads")) {
                asked += 1;
                let former = fs::read(release.join(name).join("answers")).unwrap();
                assert_eq!(answers(cluster.resp(via), &lines), as_text(&former), "at n{}", via + 1);
            }
        }
    }
    assert!(opened > 0, "no release has a store called {name}");
    assert!(asked > 0, "no release has left its answers");
}

#[test]
fn paxos_data_directories_of_every_release_open() {
    every_release_opens("paxos");
}

#[test]
fn raft_data_directories_of_every_release_open() {
    every_release_opens("raft");
}

#[test]
fn sharded_data_directories_of_every_release_open() {
    every_release_opens("divided");
}

#[test]
fn grown_store_data_directories_of_every_release_open() {
    every_release_opens("grown");
}

#[test]
fn data_directories_with_values_on_disk_of_every_release_open() {
    every_release_opens("cold");
}

/// Starts each release's store of this name, and gives it to `check` with its folder.
fn every_killed_store(name: &str, check: impl Fn(&Cluster, PathBuf)) {
    let releases =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")).unwrap();
    let releases = releases.flatten().map(|it| it.path()).filter(|it| it.join(name).is_dir());
    let opened = releases.map(|release| check(&store(&release, name).ready(), release.join(name)));
    assert!(opened.count() > 0, "no release has a store called {name}");
}

/// No transfer is split, lost or repeated, and all keys can be written again.
fn transfers_are_whole(cluster: &Cluster, folder: PathBuf) {
    let acknowledged = fs::read_to_string(folder.join("acknowledged")).unwrap();
    let acknowledged = Vec::from_iter(acknowledged.lines().map(|it| it.parse::<i64>().unwrap()));
    assert!(acknowledged.iter().all(|count| *count > 0) && acknowledged.len() > 1);
    for (client, acknowledged) in acknowledged.into_iter().enumerate() {
        let keys = ["from", "to", "count"].map(|name| format!("{name}:{client}"));
        let read = || redis::Cmd::mget(&keys).query(&mut cluster.connect(client % 3)).ok();
        let (from, to, count): (i64, i64, i64) = wait_until("the keys are free", read);
        assert!(from == -count && to == count, "{keys:?}: {from}, {to}, {count}");
        assert!((acknowledged..=acknowledged + 1).contains(&count), "{count} of {acknowledged}");
        wait_until("a deletion", || redis::Cmd::del(&keys).exec(&mut cluster.connect(0)).ok());
    }
    let items = redis::Cmd::mget(Vec::from_iter((0..300).map(|n| format!("item:{n}"))));
    let items: Vec<String> = wait_until("the items", || items.query(&mut cluster.connect(1)).ok());
    assert_eq!(items, Vec::from_iter((0..300).map(|n| format!("value {n}"))));
    assert_eq!(ask::<u64>(cluster, 2, &["DBSIZE"]), 300);
    wait_until("no key is locked", || is_at_rest(cluster).then_some(()));
}

#[test]
fn stores_that_were_killed_in_transactions_on_several_groups_finish_them() {
    every_killed_store("killed-transaction", transfers_are_whole);
}

#[test]
fn stores_that_were_killed_in_a_move_finish_it() {
    every_killed_store("killed-move", |cluster, folder| {
        transfers_are_whole(cluster, folder);
        let has_ended = |i| {
            let status: serde_json::Value =
                serde_json::from_str(&fetch(cluster.debug(i), "/debug/status")).unwrap();
            let mut groups =
                status["groups"].as_array().unwrap().iter().filter(|it| it["group"] != 0);
            groups.all(|group| group["shards"]["moving"] == serde_json::json!([]))
        };
        wait_until("the move ends", || (0..3).all(has_ended).then_some(()));
    });
}

#[test]
fn stores_that_were_killed_with_waiters_keep_their_elements() {
    every_killed_store("killed-waiters", |cluster, _| {
        let mut connection = cluster.connect(0);
        connection.set_read_timeout(None).unwrap();
        // The waiters of these keys are gone. One was served an element, and has not taken it.
        ask::<()>(cluster, 1, &["RPUSH", "idle", "later"]);
        for (key, element) in [("served", "job"), ("idle", "later")] {
            let popped = redis::cmd("BLPOP").arg(key).arg(120).query(&mut connection);
            assert_eq!(popped, Ok(Some((key.to_string(), element.to_string()))));
        }
        assert_eq!(ask::<u64>(cluster, 2, &["DBSIZE"]), 0);
    });
}

/// The release itself took gigabytes for that transaction, at each start.
#[test]
fn stores_that_were_killed_by_the_replies_of_a_transaction_open_with_its_write() {
    every_killed_store("killed-replies", |cluster, _| {
        for i in 0..3 {
            assert_eq!(ask::<String>(cluster, i, &["GET", "mark"]), "written");
            assert_eq!(ask::<u64>(cluster, i, &["STRLEN", "text"]), 2_000_000);
            assert!(cluster.peak_memory(i) < 1100 << 20, "{}", cluster.peak_memory(i));
        }
    });
}

#[test]
fn archives_and_backups_of_every_release_are_restored() {
    let releases =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")).unwrap();
    let sources =
        releases.flatten().flat_map(|it| ["archive", "backup"].map(|name| it.path().join(name)));
    let sources = Vec::from_iter(sources.filter(|source| source.exists()));
    assert!(sources.len() >= 2, "{sources:?}");
    for source in sources {
        let cluster = Cluster::started(1);
        let restored =
            run(quorate().arg("restore").arg(&source).arg(format!("--node={}", cluster.resp(0))));
        assert_eq!(restored.0, Some(0), "{restored:?}");
        let keys = Vec::from_iter((0..400).map(|key| format!("key:{key}")));
        let found: Vec<Option<String>> =
            redis::cmd("MGET").arg(keys).query(&mut cluster.connect(0)).unwrap();
        assert_eq!(found, Vec::from_iter((0..400).map(|key| expected(key, "grown"))), "{source:?}");
        // A restored store has no sessions, so the reads count this key up again.
        assert_eq!(ask::<u64>(&cluster, 0, &["GETDEL", "once"]), 1);
        let lines = fs::read_to_string(source.with_file_name("reads")).unwrap();
        let former = fs::read(source.with_file_name("grown/answers")).unwrap();
        // A restore resets each user first, which sets a flag without an effect.
        let found = answers(cluster.resp(0), &lines)
            .replace("$131\nuser reader on sanitize-payload", "$114\nuser reader on");
        assert_eq!(found, as_text(&former), "{source:?}");
    }
}

#[test]
fn node_that_is_held_below_the_oldest_level_stops_before_it_changes_anything() {
    let mut config = Cluster::new(1).configs[0].clone();
    let home = tempfile::tempdir().unwrap();
    (config.dir, config.feature_level_max) = (home.path().join("n1"), Some(FeatureLevel(5)));
    let file = home.path().join("node.toml");
    fs::write(&file, config.to_toml().unwrap()).unwrap();
    let (code, _, said) = run(quorate().args(["node", "--config"]).arg(&file));
    assert!(code.is_some_and(|it| it > 0) && said.contains("Set it to 13 or remove it"), "{said}");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "only node.toml is there");
}
