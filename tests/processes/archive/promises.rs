//! What the commands say about an archive is true: the advised moment, the days, and the way out of a full directory.

use std::{
    fs,
    io::Write,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
};

use quorate_node::config::Engine;
use rand::{Rng as _, SeedableRng, rngs::StdRng};
use redis::Commands;

use super::Place;
use crate::{
    chosen_keys::call,
    common::{Cluster, pause, quorate, run, small_disk::SmallDisk, wait_until},
};

const WRITERS: usize = 4;
const FLUSHES: usize = 8;

/// Flushes under load. Returns how many keys of each writer were acknowledged before.
fn flush_under_load(cluster: &Cluster, round: usize) -> [u64; WRITERS] {
    let (counts, is_over) = ([(); WRITERS].map(|()| AtomicU64::new(0)), AtomicBool::new(false));
    let write = |store: &mut redis::Connection, writer: usize| {
        let key = format!("{round}:{writer}:{}", counts[writer].load(SeqCst));
        match writer {
            1 => redis::cmd("MSET").arg(&[&key, "1", "shared", "1"]).exec(store),
            _ => store.set(key, 1),
        }
        .unwrap();
        counts[writer].fetch_add(1, SeqCst)
    };
    thread::scope(|scope| {
        for writer in 1..WRITERS {
            let (store, is_over) = (cluster.connect(writer % 3), &is_over);
            scope.spawn(move || {
                let mut store = store;
                while !is_over.load(SeqCst) {
                    write(&mut store, writer);
                }
            });
        }
        // This one flushes in the millisecond of its last write.
        let mut store = cluster.connect(round % 3);
        while write(&mut store, 0) < 100 {}
        let acknowledged = counts.each_ref().map(|count| count.load(SeqCst));
        let flushed = redis::cmd("FLUSHALL").exec(&mut store);
        is_over.store(true, SeqCst);
        flushed.map(|()| acknowledged).unwrap()
    })
}

#[test]
fn advised_moment_has_every_write_that_was_acknowledged_before_a_flush() {
    let sharded = Cluster::of(Engine::Paxos, 3).sharded(3, 16).ready();
    for cluster in [Cluster::started_on(Engine::Raft, 3), sharded] {
        let place = Place::at(&cluster.dir.path().join("archive"));
        place.start(&cluster, "");
        let rounds = Vec::from_iter((0..FLUSHES).map(|round| flush_under_load(&cluster, round)));
        place.await_now(cluster.resp(0));
        let changes = place.done("archive log PLACE")["changes"].take();
        assert_eq!(changes.as_array().unwrap().len(), FLUSHES, "{changes}");
        let said = run(quorate().args(["archive", "log", &place.name])).1;
        assert!(
            said.contains(&format!("--at {}", changes[FLUSHES - 1]["before"].as_str().unwrap())),
            "{said}"
        );
        for (round, counts) in rounds.into_iter().enumerate() {
            let (at, node) = (changes[round]["before"].as_str().unwrap(), cluster.resp(0));
            place.done(&format!("restore PLACE --at {at} --pattern {round}:* --node {node}"));
            for (writer, count) in counts.into_iter().enumerate().filter(|(_, count)| *count > 0) {
                let keys =
                    Vec::from_iter((0..count).map(|number| format!("{round}:{writer}:{number}")));
                let found: u64 =
                    call(&mut cluster.connect(0), &format!("EXISTS {}", keys.join(" ")));
                assert_eq!(found, count, "flush {round}, writer {writer}");
            }
        }
    }
}

#[test]
fn restart_keeps_the_days_that_the_configuration_does_not_name() {
    let mut cluster = Cluster::new(1).fixed("the settings end with a table");
    let place = Place::at(&cluster.dir.path().join("archive"));
    cluster.settings = format!("archive = {{ place = {:?} }}", place.name);
    cluster.start_all();
    place.await_now(cluster.resp(0));
    place.start(&cluster, "--keep-days 90");
    // The other place shows that the configuration has been applied.
    for (days, hours) in [("", 90 * 24), (", keep_days = 7.5", 180)] {
        cluster.kill(0);
        let moved = cluster.dir.path().join(format!("archive{hours}"));
        cluster.settings = format!("archive = {{ place = {moved:?}{days} }}");
        cluster.start(0);
        let status = || {
            Some(place.status(cluster.resp(0))).filter(|it| it["place"] == moved.to_str().unwrap())
        };
        assert_eq!(wait_until("the archive has moved", status)["keep_ms"], hours * 3_600_000_u64);
    }
    let (via, flag) = (cluster.resp(0).to_string(), "--keep-days=90");
    let said = run(quorate().args(["archive", "start", &place.name, flag, "--node", &via])).2;
    assert!(said.contains("node.toml has keep_days = 7.5"), "{said}");
}

#[test]
fn full_directory_gets_room_when_its_days_are_lowered() {
    let Some(disk) = SmallDisk::new(400) else { return };
    let (cluster, place) = (Cluster::started(1), Place::at(&disk.path.join("archive")));
    place.start(&cluster, "");
    let (mut value, mut rng) = (vec![0; 1 << 20], StdRng::seed_from_u64(1));
    // That is enough log for a second base.
    for _ in 0..80 {
        rng.fill_bytes(&mut value);
        cluster.connect(0).set::<_, _, ()>("key", &value).unwrap();
    }
    let bases = || {
        super::files(&disk.path).iter().filter(|it| it.parent().unwrap().ends_with("bases")).count()
    };
    wait_until("there are two bases", || (bases() > 1).then_some(()));
    place.await_now(cluster.resp(0));
    let mut filler = fs::File::create(disk.path.join("filler")).unwrap();
    for size in [1 << 20, 1 << 10] {
        while filler.write_all(&value[..size]).is_ok() {}
    }
    wait_until("the archive fails", || {
        pause(100);
        place.status(cluster.resp(0))["problems"][0].as_str().map(drop)
    });
    place.run(&format!("archive start PLACE --keep-days 0.00003 --node {}", cluster.resp(0)));
    place.await_now(cluster.resp(0));
    place.done(&format!("archive stop --node {}", cluster.resp(0)));
    place.done("verify PLACE");
}
