//! A key with an absolute deadline expires even while all nodes are down.

use crate::{
    common::{Cluster, ask, ask_many, on_each_engine, quorate, run, wait_until},
    growth::{await_level, join, settled},
};

#[expect(clippy::disallowed_methods, reason = "the nodes read the same clock")]
fn unix_ms() -> u128 {
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis()
}

#[test]
fn absolute_deadline_expires_during_downtime_and_across_a_restore() {
    on_each_engine(|engine| {
        // The second node has no replica of the keys. It forwards its GET in an encoding without a
        // timestamp.
        let mut cluster = Cluster::of(engine, 2).sharded(1, 1);
        for config in &mut cluster.configs {
            config.sharding.as_mut().unwrap().groups[0].nodes = vec![1];
        }
        cluster.start_all();
        let mut restored = Cluster::started_on(engine, 1);
        let end = unix_ms() + 8000;
        ask::<()>(&cluster, 0, &["SET", "day", "v", "PXAT", &end.to_string()]);
        ask::<()>(&cluster, 0, &["SET", "later", "v", "PXAT", &(2 * end).to_string()]);
        let (file, debug) =
            (cluster.dir.path().join("backup"), format!("http://{}", cluster.debug(0)));
        let saved = run(quorate().args(["backup", "--out"]).arg(&file).args(["--debug", &debug]));
        assert_eq!(saved.0, Some(0), "{saved:?}");
        let node = restored.resp(0).to_string();
        let loaded = run(quorate().arg("restore").arg(&file).args(["--node", &node]));
        assert_eq!(loaded.0, Some(0), "{loaded:?}");
        (0..2).for_each(|i| cluster.kill(i));
        restored.kill(0);
        wait_until("the deadline", || (unix_ms() > end + 200).then_some(()));
        (0..2).for_each(|i| cluster.start(i));
        restored.start(0);
        for (cluster, via) in [(&cluster, 1), (&restored, 0)] {
            assert_eq!(ask::<Option<String>>(cluster, via, &["GET", "day"]), None);
            assert_eq!(ask::<u128>(cluster, via, &["PEXPIRETIME", "later"]), 2 * end);
        }
    });
}

#[test]
fn new_group_reports_deadlines_in_unix_time_before_its_first_write() {
    const TTL_MS: u128 = 3_600_000;
    let cluster = Cluster::new(3).fixed("growth").ready();
    await_level(cluster.debug(0));
    let (mut connection, begun) = (cluster.connect(0), unix_ms());
    let set = |key| redis::cmd("SET").arg(key).arg("v").arg("PX").arg(TTL_MS).take();
    ask_many::<()>(&mut connection, (0..64).map(set)).unwrap();
    let _four = join(&cluster, cluster.resp(0), &["four"]);
    settled(cluster.resp(0), 4);
    for key in 0..64 {
        let deadline = redis::cmd("PEXPIRETIME").arg(key).take();
        let alone: u128 = deadline.query(&mut connection).unwrap();
        let (atomic,): (u128,) =
            redis::pipe().atomic().add_command(deadline).query(&mut connection).unwrap();
        for told in [alone, atomic] {
            assert!(told.abs_diff(begun + TTL_MS) < TTL_MS / 2, "key {key} ends at {told}");
        }
    }
}
