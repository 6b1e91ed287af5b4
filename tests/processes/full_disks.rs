//! Three nodes fill their small file systems. Each way out that the doctor names brings writes back within a minute.

use quorate_node::config::Engine;
use quorate_tools::doctor::cures;
use rand::{Rng as _, SeedableRng, rngs::StdRng};

use crate::{
    advice::{advises, is_healed},
    common::{
        Cluster, ask, joiner::Joiner, pause, quorate, run, small_disk::SmallDisk, wait_until,
    },
    growth::await_level,
};

const DISK_MIB: u64 = 160;
const VALUE_BYTES: usize = 4096;
const BATCH: u64 = 100;

struct Store {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
    /// The acknowledged values.
    count: u64,
    /// The number of lists that they go to in turn.
    queues: u64,
}

fn queue(number: u64) -> String {
    if number == 0 { "queue".into() } else { format!("queue{number}") }
}

fn value(number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(number).fill_bytes(&mut value);
    value
}

impl Store {
    fn new(engine: Engine, mebibytes: u64) -> Option<Store> {
        let disks: Vec<SmallDisk> =
            (0..3).map(|_| SmallDisk::new(mebibytes)).collect::<Option<_>>()?;
        let mut cluster = Cluster::of(engine, 3).fixed("three small disks");
        for (config, disk) in cluster.configs.iter_mut().zip(&disks) {
            (config.dir, config.log_bytes_max) = (disk.path.join("data"), 64 << 20);
        }
        cluster.start_all();
        await_level(cluster.debug(0));
        Some(Store { cluster, disks, count: 0, queues: 1 })
    }

    /// Writes a batch of keys, or of elements of a list. Returns whether it was taken.
    fn write(&mut self, is_queue: bool) -> bool {
        let mut command = redis::Cmd::new();
        match is_queue {
            true => command.arg("RPUSH").arg(queue(self.count / BATCH % self.queues)),
            false => command.arg("MSET"),
        };
        for number in self.count..self.count + BATCH {
            command.arg((!is_queue).then(|| format!("key{number}"))).arg(value(number));
        }
        match command.exec(&mut self.cluster.connect(0)) {
            Ok(()) => self.count += BATCH,
            Err(error) if error.code() == Some("MISCONF") => return false,
            Err(error) => panic!("{error}"),
        }
        true
    }

    /// Writes until it is refused, and goes on if compacting alone ends that.
    fn fill(&mut self, is_queue: bool) {
        let mut refusals = 0;
        while refusals < 10 {
            refusals = if self.write(is_queue) { 0 } else { refusals + 1 };
            pause(if refusals > 0 { 500 } else { 0 });
        }
        assert!(
            self.count * VALUE_BYTES as u64 > (DISK_MIB << 20) / 3,
            "only {} values fit",
            self.count
        );
        advises(&self.cluster, 0, cures::FREE_SPACE);
    }

    fn delete_a_third(&mut self) {
        for first in (0..self.count).step_by(3 * BATCH as usize) {
            let keys = Vec::from_iter((first..first + BATCH).map(|number| format!("key{number}")));
            redis::cmd("DEL").arg(keys).exec(&mut self.cluster.connect(1)).unwrap();
        }
    }

    /// Waits until the store has taken more, and the doctor agrees.
    fn recovers(&mut self, is_queue: bool) {
        self.takes_more(is_queue);
        is_healed(&self.cluster, 0, cures::FREE_SPACE);
    }

    fn takes_more(&mut self, is_queue: bool) {
        // On disks this small, the journals of further groups and the room for rewriting long lists take most of what one node adds.
        let more = self.count / if self.queues > 1 { 20 } else { 10 };
        let (begun, wanted) = (crate::common::now(), self.count + more);
        wait_until("writes are taken", || {
            while self.count <= wanted && self.write(is_queue) {}
            (self.count > wanted).then_some(())
        });
        println!("{} values; writes are back after {:?}", self.count, begun.elapsed());
    }

    /// Restarts all nodes, and checks some of the keys that were not deleted.
    fn keeps_its_keys(&mut self) {
        (0..3).for_each(|i| self.cluster.kill(i));
        self.cluster.start_all();
        for number in (BATCH..self.count).step_by(3 * BATCH as usize) {
            assert!(
                ask::<Vec<u8>>(&self.cluster, 2, &["GET", &format!("key{number}")])
                    == value(number)
            );
        }
    }
}

#[test]
fn deleting_a_third_of_the_keys_ends_full_disks() {
    let Some(mut store) = Store::new(Engine::Paxos, DISK_MIB) else { return };
    store.fill(false);
    store.delete_a_third();
    store.recovers(false);
    store.keeps_its_keys();
    assert!(!ask::<bool>(&store.cluster, 0, &["EXISTS", "key0"]));
}

#[test]
fn draining_a_queue_ends_full_disks() {
    let Some(mut store) = Store::new(Engine::Raft, DISK_MIB) else { return };
    store.fill(true);
    let mut worker = store.cluster.connect(1);
    for number in 0..store.count / 2 {
        let take = ["BLMOVE", "queue", "taken", "LEFT", "RIGHT", "1"];
        let (job, _): (Vec<u8>, Vec<u8>) = redis::pipe()
            .cmd(take[0])
            .arg(&take[1..])
            .cmd("LPOP")
            .arg("taken")
            .query(&mut worker)
            .unwrap();
        assert!(job == value(number));
    }
    store.recovers(true);
}

#[test]
fn adding_nodes_ends_full_disks() {
    for (engine, added) in [(Engine::Raft, 3), (Engine::Paxos, 1)] {
        let Some(mut store) = Store::new(engine, DISK_MIB) else { return };
        store.fill(false);
        let (code, _, said) =
            run(quorate().args(["token", "create", "--node", &store.cluster.resp(0).to_string()]));
        assert_eq!(code, Some(0), "{said}");
        let mut joiners =
            Vec::from_iter((0..added).map(|at| Joiner::new(&store.cluster, &format!("new{at}"))));
        for joiner in &mut joiners {
            joiner.start(store.cluster.resp(0));
            joiner.wait_member(store.cluster.debug(0));
        }
        store.recovers(false);
        store.keeps_its_keys();
    }
}

/// Large lists make uneven shards, and their workers make families.
#[test]
fn adding_nodes_ends_disks_that_queues_have_filled() {
    for (engine, queues, added) in
        [(Engine::Paxos, 12, 3), (Engine::Raft, 200, 1), (Engine::Paxos, 30, 1)]
    {
        let Some(mut store) = Store::new(engine, DISK_MIB) else { return };
        store.queues = queues;
        store.fill(true);
        let via = store.cluster.resp(0);
        ask::<()>(&store.cluster, 0, &["SHARDS", "FAMILY", "ADD", "queue", "taken"]);
        let names = ["four", "five", "six"];
        let _joiners = crate::growth::only_join(&store.cluster, via, &names[..added]);
        store.takes_more(true);
        // That may have used up all that one node adds.
        let _further =
            (added == 1).then(|| crate::growth::only_join(&store.cluster, via, &names[1..2]));
        is_healed(&store.cluster, 0, cures::FREE_SPACE);
        let length = |at| ask::<u64>(&store.cluster, 1, &["LLEN", &queue(at)]);
        assert_eq!((0..queues).map(length).sum::<u64>(), store.count);
    }
}

/// An older version stopped only at the journal's reserve, with a log that no snapshot had room for.
#[test]
fn disks_without_room_for_a_snapshot_recover() {
    let Some(mut store) = Store::new(Engine::Raft, 400) else { return };
    while store.count * (VALUE_BYTES as u64) < 120 << 20 {
        assert!(store.write(false));
    }
    (0..3).for_each(|i| store.cluster.kill(i));
    store.disks.iter_mut().for_each(|disk| disk.leave(30));
    store.cluster.start_all();
    store.fill(false);
    store.delete_a_third();
    store.recovers(false);
    store.keeps_its_keys();
}

#[test]
fn full_disk_keeps_the_other_nodes_from_stopping_until_it_is_enlarged() {
    let Some(mut store) = Store::new(Engine::Paxos, DISK_MIB) else { return };
    let may_stop = |cluster: &Cluster, node| {
        run(quorate().args(["may-stop", node, "--node", &cluster.resp(0).to_string()]))
    };
    store.disks[2].leave(20);
    wait_until("n3 may stop", || (may_stop(&store.cluster, "n3").0 == Some(0)).then_some(()));
    let (code, said, _) = may_stop(&store.cluster, "n2");
    assert!(
        code == Some(1) && said.contains("would refuse writes, since the disk of n3 is full"),
        "{said}"
    );
    let said = run(quorate().args(["status", "--node", &store.cluster.resp(0).to_string()])).1;
    assert_eq!(said.matches("disk full").count(), 1, "{said}");
    assert!(store.write(false));
    advises(&store.cluster, 0, cures::ENLARGE_DISK);
    store.disks[1].leave(20);
    advises(&store.cluster, 0, cures::FREE_SPACE);
    store.disks.iter_mut().for_each(|disk| disk.leave(400));
    store.recovers(false);
    (0..3).for_each(|i| is_healed(&store.cluster, i, cures::ENLARGE_DISK));
    wait_until("n2 may stop", || (may_stop(&store.cluster, "n2").0 == Some(0)).then_some(()));
}
