//! This version opens and serves the data directories of every release.
//!
//! `tests/released/<commit>/` holds them, with that release's configuration.
//! `tests/released/stores.sh` defines their content.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
};

use quorate_protocol::FeatureLevel;

use crate::common::{Cluster, ask, ask_many, quorate, released::store, run};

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

/// A cluster that is held at the first feature level has only strings, and `TYPE` says so.
#[test]
fn type_command_works_at_feature_level_1() {
    let mut cluster = Cluster::new(3).fixed("the first feature level");
    for config in &mut cluster.configs {
        config.feature_level_max = Some(FeatureLevel::FIRST);
    }
    cluster.start_all();
    let ask = |words: &[&str]| -> redis::RedisResult<String> {
        redis::cmd(words[0]).arg(&words[1..]).query(&mut cluster.connect(1))
    };
    assert_eq!(ask(&["SET", "text", "some"]).unwrap(), "OK");
    assert_eq!(ask(&["TYPE", "text"]).unwrap(), "string");
    assert_eq!(ask(&["TYPE", "nothing"]).unwrap(), "none");
    let refused = ask(&["RPUSH", "list", "a"]).unwrap_err().to_string();
    assert!(refused.contains("feature level 1"), "{refused}");
}
