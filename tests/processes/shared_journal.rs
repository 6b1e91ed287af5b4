//! The groups of a real node share a journal. Records that exist only there survive a crash of all
//! nodes.

use std::{path::Path, thread};

use crate::common::{Cluster, ask_many, on_either_engine, wait_until};
use quorate_node::recover::{Survivor, recover_store};
use quorate_persistence::{DataDir, RealDisk, journal, look_group};
use quorate_protocol::GroupId;

const GROUPS: u32 = 6;
/// Keys written between two checks of the journals.
const KEYS: usize = 60;
const KEYS_PER_CLIENT: usize = 5;

/// Returns whether a group has records that are only in the shared journal of `dir`.
fn has_tail(dir: &Path, group: u32) -> bool {
    let (mut all, mut own) = (0, 0);
    look_group(&RealDisk, dir, GroupId(group), |_| all += 1).is_ok()
        && journal::look(&RealDisk, &DataDir::journal_in(dir, group), |_| own += 1).is_ok()
        && all > own
}

#[test]
fn shared_journal_records_are_recovered_by_restart_and_from_survivors() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).sharded(GROUPS, 64);
        cluster.start_all();
        let dirs: Vec<_> = cluster.configs.iter().map(|config| config.dir.clone()).collect();
        let mut keys = vec![];
        wait_until("a group whose newest records all nodes have shared", || {
            let new = Vec::from_iter((keys.len()..).take(KEYS).map(|key| format!("k{key}")));
            thread::scope(|scope| {
                for keys in new.chunks(KEYS_PER_CLIENT) {
                    let mut connection = cluster.connect(0);
                    let sets = keys.iter().map(|key| redis::cmd("SET").arg(key).arg(key).take());
                    scope.spawn(move || ask_many::<()>(&mut connection, sets).unwrap());
                }
            });
            keys.extend(new);
            (1..=GROUPS).find(|group| dirs.iter().all(|dir| has_tail(dir, *group)))
        });
        (0..3).for_each(|i| cluster.kill(i));

        let survivors =
            Vec::from_iter(dirs.iter().map(|dir| Survivor::lock(&RealDisk, dir).unwrap()));
        let remains = recover_store(&RealDisk, &survivors, |_| {}).unwrap();
        let machines = Vec::from_iter(remains.into_iter().map(|remains| remains.machine));
        for key in &keys {
            let has_it =
                machines.iter().any(|machine| machine.store().get(key.as_bytes()).is_some());
            assert!(has_it, "{key} is not recovered");
        }
        drop(survivors);

        cluster.start_all();
        let gets = keys.iter().map(|key| redis::cmd("GET").arg(key).take());
        assert_eq!(ask_many::<String>(&mut cluster.connect(1), gets).unwrap(), keys);
    });
}
