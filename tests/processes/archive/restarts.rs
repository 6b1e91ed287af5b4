//! The archive of a store whose nodes are all down at once.

use std::{collections::BTreeMap, fs, path::Path, process::Command, sync::Arc};

use quorate_archive::{Archive, Directory};
use quorate_kvserver::backup::Decoder;
use quorate_persistence::RealDisk;
use quorate_tools::clock::wall_ms;
use serde_json::json;
use tempfile::TempDir;

use super::{Place, files, time};
use crate::{
    chosen_keys::{call, calls},
    common::{Cluster, ask, pause, wait_until},
    groups::settled,
};

/// The keys that `archive extract` finds with these flags, sorted.
fn keys(place: &Place, flags: &str) -> Vec<String> {
    let dir = TempDir::new().unwrap();
    let out = dir.path().join("out");
    place.done(format!("archive extract PLACE --out {} {flags}", out.display()).trim_end());
    let (mut decoder, _) = Decoder::begin(fs::File::open(out).unwrap()).unwrap();
    let blocks = std::iter::from_fn(|| decoder.next_block().unwrap());
    let pairs = blocks.flat_map(|block| block.pairs);
    let mut keys = Vec::from_iter(pairs.map(|it| String::from_utf8(it.key.to_vec()).unwrap()));
    keys.sort();
    keys
}

fn at(ms: u64) -> String {
    format!("--at {}", time(ms))
}

fn one_node() -> (Cluster, Place) {
    let mut cluster = Cluster::new(1).fixed("a restart of all nodes");
    cluster.configs[0].log_bytes_max = 1 << 20;
    let (place, cluster) = (Place::at(&cluster.dir.path().join("archive")), cluster.ready());
    place.start(&cluster, "");
    (cluster, place)
}

/// Kills the node, and returns a moment at which it was down. The archive has the present afterwards.
fn restart(cluster: &mut Cluster, place: &Place, meanwhile: impl FnOnce()) -> u64 {
    cluster.kill(0);
    let down_ms = wall_ms();
    meanwhile();
    cluster.start_all();
    place.await_now(cluster.resp(0));
    down_ms
}

#[test]
fn restart_leaves_no_gap_and_the_earlier_timeline_stays_while_it_is_needed() {
    let (mut cluster, place) = one_node();
    calls(&mut cluster.connect(0), "SET first 1");
    let first_ms = restart(&mut cluster, &place, || {});
    calls(&mut cluster.connect(0), "SET second 1");
    let second_ms = restart(&mut cluster, &place, || {});
    cluster.kill(0);
    assert_eq!(place.done("verify PLACE")["gaps"], json!([]));
    assert_eq!(keys(&place, &at(second_ms)), ["first", "second"]);
    let log = place.done("archive log PLACE --pattern *");
    assert_eq!(log["count"], 2, "{log}");

    let dir = Path::new(&place.name);
    let archive = Archive::open(Arc::new(Directory::new(Arc::new(RealDisk), dir)), None).unwrap();
    let timelines = archive.timelines().unwrap();
    archive.expire(first_ms, (timelines[2], &BTreeMap::new())).unwrap();
    assert_eq!(keys(&place, &at(first_ms)), ["first"]);
    assert_eq!(place.done("verify PLACE")["spans"].as_array().unwrap().len(), 2);

    let witness = format!("timelines/{}", timelines[1]);
    let bridge = files(&dir.join(format!("{}/g1/bases", timelines[1]))).remove(0);
    for (file, name) in [(dir.join(&witness), &*witness), (bridge, "g1/bases/")] {
        let whole = fs::read(&file).unwrap();
        match name == witness {
            true => fs::write(&file, &whole[1..]).unwrap(),
            false => fs::remove_file(&file).unwrap(),
        }
        place.refuses("verify PLACE", name);
        fs::write(file, whole).unwrap();
    }

    fs::remove_file(dir.join(format!("timelines/{}", timelines[0]))).unwrap();
    fs::remove_dir_all(dir.join(timelines[0].to_string())).unwrap();
    let extract = format!("archive extract PLACE {} --out {}-out", at(first_ms), place.name);
    for words in [&extract, "verify PLACE"] {
        place.refuses(words, &format!("{}/g1/bases/*", timelines[0]));
    }
}

#[test]
fn node_that_is_stopped_just_after_its_start_archives_its_last_write() {
    let (mut cluster, place) = one_node();
    cluster.kill(0);
    cluster.start_all();
    calls(&mut cluster.connect(0), "SET last 1");
    assert!(Command::new("kill").arg(cluster.pid(0).to_string()).status().unwrap().success());
    cluster.running[0].take().unwrap().wait();
    assert_eq!(keys(&place, ""), ["last"]);
}

/// Hides the archive, and writes until the node has taken a snapshot of the key `meanwhile`. Returns the first moment with it.
fn outrun(cluster: &Cluster, place: &Place) -> u64 {
    fs::rename(&place.name, format!("{}-away", place.name)).unwrap();
    let store = &mut cluster.connect(0);
    calls(store, "SET meanwhile 1");
    let written_ms = wall_ms();
    pause(2);
    let has_snapshot = |store: &mut _| !call::<String>(store, "INFO").contains("rdb_saves:0");
    wait_until("the node has a snapshot", || {
        redis::cmd("SET").arg("large").arg(vec![0_u8; 64 << 10]).exec(store).unwrap();
        pause(50);
        has_snapshot(store).then_some(())
    });
    calls(store, "DEL large");
    written_ms
}

#[test]
fn spool_is_handed_in_after_a_restart_and_its_loss_is_a_gap() {
    for loses_spool in [false, true] {
        let (mut cluster, place) = one_node();
        let (written_ms, spool) = (outrun(&cluster, &place), cluster.configs[0].dir.join("spool"));
        let now_ms = wall_ms();
        wait_until("the spool has all writes", || {
            let stamp_ms = |file: &Path| file.to_str()?.rsplit_once('-')?.1.parse::<u64>().ok();
            let mut stamps = spool.exists().then(|| files(&spool))?.into_iter();
            stamps.find(|file| stamp_ms(file) > Some(now_ms))
        });
        restart(&mut cluster, &place, || {
            fs::rename(format!("{}-away", place.name), &place.name).unwrap();
            if loses_spool {
                fs::remove_dir_all(&spool).unwrap();
            }
        });
        assert_eq!(keys(&place, ""), ["meanwhile"]);
        let gaps = place.done("verify PLACE")["gaps"].as_array().unwrap().len();
        assert_eq!(gaps, usize::from(loses_spool));
        match loses_spool {
            true => place.refuses(
                &format!("archive extract PLACE {} --out {}-out", at(written_ms), place.name),
                "lacks that moment",
            ),
            false => assert_eq!(keys(&place, &at(written_ms)), ["meanwhile"]),
        }
    }
}

#[test]
fn salvage_has_the_writes_made_while_another_group_was_down() {
    let mut cluster = Cluster::new(3).sharded(2, 2);
    for sharding in cluster.configs.iter_mut().flat_map(|config| &mut config.sharding) {
        (sharding.groups[0].nodes, sharding.groups[1].nodes) = (vec![1], vec![3]);
    }
    let (place, mut cluster) = (Place::at(&cluster.dir.path().join("archive")), cluster.ready());
    ask::<u64>(&cluster, 0, &["SHARDS", "MOVE", "s0", "g1"]);
    ask::<u64>(&cluster, 0, &["SHARDS", "MOVE", "s1", "g2"]);
    settled(&cluster);
    calls(&mut cluster.connect(0), "SET a 1");
    place.start(&cluster, "");
    cluster.kill(2);
    // The key is in s0.
    calls(&mut cluster.connect(0), "SET b 1");
    wait_until("the write is archived", || (keys(&place, "--salvage") == ["a", "b"]).then_some(()));
    assert_eq!(keys(&place, ""), ["a"]);
}
