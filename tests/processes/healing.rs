//! Disk corruption on a real node. The node reports the location, exits and keeps the directory for
//! inspection. It then restarts blank and rejoins its group.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::common::{
    Cluster, ask, ask_many, dir_bytes, fetch, http_get, http_post, is_whole, metric, wait_until,
};
use quorate_node::config::Engine;

const VICTIM: usize = 1;

fn files(cluster: &Cluster, kind: &str) -> Vec<PathBuf> {
    let dir = cluster.configs[VICTIM].dir.join("groups/g1").join(kind);
    // The directory is created with its first file. Incomplete files begin with a dot.
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let is_complete =
        |file: &PathBuf| !file.file_name().unwrap().to_str().unwrap().starts_with('.');
    let mut files: Vec<PathBuf> = entries.filter(is_complete).collect();
    files.sort();
    files
}

/// Flips a bit in the middle of a file's used bytes.
fn flip(file: &PathBuf) {
    let mut bytes = fs::read(file).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("something was written");
    bytes[used / 2] ^= 0x10;
    fs::write(file, bytes).unwrap();
}

fn put_many(cluster: &Cluster, round: usize) {
    let put =
        |key: u32| redis::cmd("SET").arg(format!("k{key}")).arg(format!("{round}.{key}")).take();
    ask_many::<()>(&mut cluster.connect(0), (0..200).map(put)).expect("they are stored");
}

fn a_damaged_node_heals(engine: Engine, kind: &str) {
    let mut cluster = Cluster::of(engine, 3).fixed("one log's files").ready();
    put_many(&cluster, 1);
    // The other two are a majority, so the victim may have written nothing yet.
    wait_until("the victim's journal has the last value", || {
        let mut segments = files(&cluster, "journal").into_iter().flat_map(fs::read);
        segments.any(|bytes| bytes.windows(5).any(|found| found == b"1.199")).then_some(())
    });
    if kind == "checkpoint" {
        for i in 0..3 {
            http_post(cluster.debug(i), "/debug/checkpoint").expect("it is asked");
        }
        wait_until("a checkpoint", || (!files(&cluster, kind).is_empty()).then_some(()));
        put_many(&cluster, 2);
    }
    cluster.kill(VICTIM);
    let file = files(&cluster, kind).into_iter().next().expect("it has some");
    flip(&file);
    heals(cluster, &file);
}

/// Checks that the victim recovers. It must be stopped, with `file` damaged.
fn heals(mut cluster: Cluster, file: &Path) {
    let said: String = ask(&cluster, 0, &["GET", "k199"]);
    let identity = fs::read(cluster.configs[VICTIM].dir.join("identity")).unwrap();
    // `bootstrap` is still set, but an empty directory must not turn the node into a founder.
    cluster.start(VICTIM);
    let code = cluster.running[VICTIM].take().expect("it was started").wait();
    let log = cluster.log(VICTIM);
    assert_eq!(code, Some(70), "{log}");
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(log.contains(name) && log.contains("offset") && log.contains("is kept as"), "{log}");
    let aside = cluster.dir.path().join(format!("n{}.damaged-1", VICTIM + 1));
    let kept = dir_bytes(&aside);
    assert_eq!(fs::read(aside.join("identity")).unwrap(), identity, "the directory is kept");
    cluster.start(VICTIM);
    wait_until("it is a member in full", || is_whole(&cluster, VICTIM));
    let status = fetch(cluster.debug(VICTIM), "/debug/status");
    assert!(status.contains(r#""me":"n2.1""#), "in another generation: {status}");
    // Acknowledged data survives the loss of another node.
    cluster.kill(0);
    assert_eq!(ask::<String>(&cluster, VICTIM, &["GET", "k199"]), said);
    assert_eq!(dir_bytes(&aside), kept, "nobody touches what was set aside");
}

/// An operator deletes segments to free space. No checksum can detect that.
#[test]
fn deleted_journal_segment_is_detected_and_healed() {
    for engine in Engine::ALL {
        for (which, gone) in [("the first", 0..1), ("the last", 2..3), ("all", 0..3)] {
            let mut cluster = Cluster::of(engine, 3).fixed("one log's files").ready();
            // Each start of a node begins a new segment.
            for run in 1..=3 {
                put_many(&cluster, run);
                wait_until("it has written too", || {
                    // A sync is counted once the segment is durable and its existence is recorded.
                    let counts = http_get(cluster.debug(VICTIM), "/metrics")?;
                    let synced = metric(&counts, "quorate_journal_syncs_total", "") > 0.0;
                    (synced && files(&cluster, "journal").len() == run).then_some(())
                });
                cluster.kill(VICTIM);
                if run < 3 {
                    cluster.start(VICTIM);
                    cluster.wait_ready();
                }
            }
            let segments = files(&cluster, "journal");
            let removed = &segments[gone];
            removed.iter().for_each(|file| fs::remove_file(file).unwrap());
            println!("{engine:?}: {which}");
            heals(cluster, &removed[0]);
        }
    }
}

#[test]
fn flipped_bit_in_a_journal_is_reported_and_healed() {
    Engine::ALL.into_iter().for_each(|engine| a_damaged_node_heals(engine, "journal"));
}

#[test]
fn flipped_bit_in_a_checkpoint_is_reported_and_healed() {
    Engine::ALL.into_iter().for_each(|engine| a_damaged_node_heals(engine, "checkpoint"));
}

/// These files identify the node or its peers, so corruption makes it rejoin as a new generation.
/// `members` is the exception, because other nodes have the same information.
#[test]
fn flipped_bit_in_a_metadata_file_is_reported_and_healed_at_once() {
    let mut cluster = Cluster::of(Engine::Raft, 3).fixed("one log's files").ready();
    put_many(&cluster, 1);
    let names = [("identity", 1), ("groups/g1/member", 2), ("peers", 3), ("members", 3)];
    for (name, generation) in names {
        cluster.kill(VICTIM);
        flip(&cluster.configs[VICTIM].dir.join(name));
        cluster.start(VICTIM);
        let me = format!(r#""me":"n2.{generation}""#);
        wait_until(&format!("a member in generation {generation}"), || {
            let status = http_get(cluster.debug(VICTIM), "/debug/status")?;
            is_whole(&cluster, VICTIM).filter(|()| status.contains(&me))
        });
        let log = cluster.log(VICTIM);
        let said = [": wrong checksum", " is corrupt at"].map(|said| format!("/{name}{said}"));
        assert!(said.iter().any(|said| log.contains(said)), "{log}");
    }
    assert_eq!(ask::<String>(&cluster, VICTIM, &["GET", "k199"]), "1.199");
}
