//! Copies of data directories: started elsewhere, restored in place, and forked. `QUORATE_SEEDS=20`
//! runs each test 20 times.

use std::{fs, path::Path, process::Command};

use quorate_cluster::lineage::Lineage;
use quorate_node::config::Engine;
use quorate_persistence::{DataDir, Identity, RealDisk, read_atomic, write_atomic};
use quorate_protocol::{Incarnation, Member, NodeId};
use quorate_sim::seeds;
use quorate_tools::doctor::cures;

use crate::common::{
    Cluster, ask, ask_many, http_get, is_whole, on_each_engine, quorate, run, wait_until,
};

const KEYS: usize = 50;
const OUTDATED: &str = "is an older copy, or has run in another cluster";

fn copy_dir(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert_eq!(run(Command::new("cp").arg("-a").arg(from).arg(to)).0, Some(0));
}

fn stop(cluster: &mut Cluster) {
    (0..3).for_each(|i| cluster.kill(i));
}

/// Copies a stopped cluster to new addresses.
fn copy_of(original: &Cluster) -> Cluster {
    let copy = Cluster::of(original.configs[0].engine, 3).fixed("copied directories");
    (0..3).for_each(|i| copy_dir(&original.configs[i].dir, &copy.configs[i].dir));
    copy
}

fn write(cluster: &Cluster, via: usize, value: &str) {
    (0..KEYS).for_each(|key| ask(cluster, via, &["SET", &key.to_string(), value]));
}

fn assert_holds(cluster: &Cluster, value: &str) {
    cluster.wait_ready();
    for i in (0..3).filter(|i| cluster.running[*i].is_some()) {
        let reads = (0..KEYS).map(|key| redis::Cmd::get(key.to_string()));
        let found: Vec<String> = ask_many(&mut cluster.connect(i), reads).unwrap();
        assert_eq!(found, [value; KEYS], "at node {}", i + 1);
    }
}

/// Waits until one of these nodes logs a line with these words, and prints it.
fn wait_for_line(cluster: &Cluster, nodes: &[usize], words: &str) {
    let line =
        |i: &usize| cluster.log(*i).lines().find(|line| line.contains(words)).map(str::to_string);
    println!("{}", wait_until(words, || nodes.iter().find_map(line)));
}

/// Returns each replica's content status from `members list`, once all are compared.
fn content(cluster: &Cluster) -> Vec<String> {
    let node = cluster.resp(0).to_string();
    wait_until("all replicas are compared", || {
        let (_, out, _) = run(quorate().args(["members", "list", "--json", "--node", &node]));
        let list: serde_json::Value = serde_json::from_str(&out).ok()?;
        let members = list["groups"][0]["members"].as_array()?.iter();
        members.map(|member| Some(member["content"].as_str()?.to_string())).collect()
    })
}

/// Returns a stopped cluster whose log contains the address of n3.
fn with_address_in_log(engine: Engine) -> Cluster {
    let mut cluster = Cluster::of(engine, 3).fixed("copied directories").ready();
    let n3 = cluster.configs[0].nodes[2].clone();
    ask::<redis::Value>(&cluster, 0, &["MEMBERS", "REPLACE", "3", &n3.peer, &n3.resp]);
    write(&cluster, 0, "common");
    for config in &cluster.configs {
        wait_until("the address is saved", || config.dir.join("members").exists().then_some(()));
    }
    stop(&mut cluster);
    cluster
}

/// Waits until a node that runs on a copied directory exits, then restarts it and waits until it
/// has rejoined.
fn rejoin(cluster: &mut Cluster, i: usize) {
    assert_eq!(cluster.running[i].take().unwrap().wait(), Some(70));
    wait_for_line(cluster, &[i], "The directory is kept as");
    cluster.start(i);
    wait_until("it is a member again", || is_whole(cluster, i));
}

#[test]
fn copied_directory_running_elsewhere_never_mixes_with_its_original() {
    on_each_engine(|engine| {
        for seed in seeds(1) {
            let mut original = with_address_in_log(engine);
            let mut copy = copy_of(&original);
            // As images of disks, the copies call at once.
            copy.configs.iter().for_each(|it| fs::remove_file(it.dir.join("place")).unwrap());
            original.start(2);
            wait_until("n3 runs", || http_get(original.debug(2), "/healthz"));
            // With odd seeds, the copy connects to n3 before the original does.
            if seed % 2 == 0 {
                (0..2).for_each(|i| original.start(i));
            }
            copy.start_all();
            if seed % 2 == 1 {
                (0..2).for_each(|i| original.start(i));
            }
            original.wait_ready();
            write(&original, 0, "original");
            write(&copy, 0, "the copy");
            assert_holds(&copy, "the copy");
            assert_holds(&original, "original");
            wait_for_line(&original, &[2], "quorate fork");
            stop(&mut copy);

            // The original cluster also rejects a directory from the copy.
            original.kill(1);
            copy_dir(&copy.configs[1].dir, &original.configs[1].dir);
            original.start(1);
            rejoin(&mut original, 1);
            assert_holds(&original, "original");
            assert_eq!(content(&original), ["same"; 3]);
        }
    });
}

#[test]
fn stale_directory_copy_forms_no_majority_and_rejoins_like_a_lost_disk() {
    on_each_engine(|engine| {
        for seed in seeds(1) {
            let mut cluster = Cluster::of(engine, 3).fixed("copied directories").ready();
            write(&cluster, 0, "last night");
            let (image, dir) = (cluster.dir.path().join("image"), cluster.configs[1].dir.clone());
            // Take a disk image of a running or a stopped node.
            if seed % 2 == 1 {
                cluster.freeze(1, true)
            } else {
                cluster.kill(1)
            }
            copy_dir(&dir, &image);
            if seed % 2 == 1 {
                cluster.freeze(1, false)
            } else {
                cluster.start(1)
            }
            cluster.wait_ready();
            // n3 saves its peers' progress about once a second.
            let lineage = || fs::read(cluster.configs[2].dir.join("lineage")).unwrap();
            for _ in 0..4 {
                let before = lineage();
                write(&cluster, 1, "morning");
                wait_until("n3 has saved", || (lineage() != before).then_some(()));
            }
            cluster.kill(2);
            write(&cluster, 0, "noon");
            stop(&mut cluster);

            copy_dir(&image, &dir);
            (1..3).for_each(|i| cluster.configs[i].request_deadline_ms = 1800);
            (1..3).for_each(|i| cluster.start(i));
            wait_for_line(&cluster, &[1], OUTDATED);
            for i in 1..3 {
                let node = cluster.resp(i).to_string();
                let (code, read, error) = run(quorate().args(["get", "0", "--node", &node]));
                assert!(
                    code == Some(1) && error.contains("majority"),
                    "{read:?} {error}: neither has what was written at noon"
                );
            }
            cluster.start(0);
            rejoin(&mut cluster, 1);
            assert_holds(&cluster, "noon");
            assert_eq!(content(&cluster), ["same"; 3]);
        }
    });
}

/// Returns a stopped cluster in which n1 has 100 increments, n2 was down for them, and n3 has a copy from before them.
fn with_older_copy(engine: Engine) -> Cluster {
    let mut cluster = Cluster::of(engine, 3).fixed("copied directories").ready();
    ask::<()>(&cluster, 0, &["SET", "count", "0"]);
    let (image, dir) = (cluster.dir.path().join("image"), cluster.configs[2].dir.clone());
    cluster.kill(1);
    cluster.freeze(2, true);
    copy_dir(&dir, &image);
    cluster.freeze(2, false);
    for count in 1..=100 {
        ask::<()>(&cluster, 0, &["SET", "count", &count.to_string()]);
    }
    cluster.kill(2);
    copy_dir(&image, &dir);
    (0..3).for_each(|i| cluster.configs[i].request_deadline_ms = 1800);
    cluster
}

fn assert_serves_nothing(cluster: &Cluster, i: usize) {
    wait_until("it runs", || http_get(cluster.debug(i), "/healthz"));
    let (code, read, error) =
        run(quorate().args(["get", "count", "--node", &cluster.resp(i).to_string()]));
    assert!(code == Some(1) && error.contains("majority"), "n{}: {read:?} {error}", i + 1);
}

#[test]
fn older_copy_forms_no_majority_with_a_node_that_was_down() {
    on_each_engine(|engine| {
        let mut cluster = with_older_copy(engine);
        // n1 may not have saved the last progress of n3.
        cluster.kill(0);
        (1..3).for_each(|i| cluster.start(i));
        wait_for_line(&cluster, &[2], "was copied or moved");
        // A restart does not end the wait.
        cluster.kill(2);
        cluster.start(2);
        (1..3).for_each(|i| assert_serves_nothing(&cluster, i));
        crate::advice::advises(&cluster, 2, cures::CONFIRM_COPY);
        cluster.start(0);
        wait_until("n3 is confirmed, or has rejoined", || {
            if cluster.running[2].as_mut()?.child.try_wait().unwrap().is_some() {
                cluster.running[2] = None;
                cluster.start(2);
            }
            is_whole(&cluster, 2).and(http_get(cluster.debug(2), "/readyz"))
        });
        (0..3).for_each(|i| assert_eq!(ask::<u32>(&cluster, i, &["GET", "count"]), 100));
        assert_eq!(content(&cluster), ["same"; 3]);
        crate::advice::is_healed(&cluster, 2, cures::CONFIRM_COPY);
    });
}

#[test]
fn moved_directory_votes_once_its_peers_have_confirmed_it() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("copied directories").ready();
        write(&cluster, 0, "before");
        cluster.kill(2);
        let (former, dir) = (cluster.configs[2].dir.clone(), cluster.dir.path().join("moved"));
        copy_dir(&former, &dir);
        cluster.configs[2].dir = dir;
        cluster.start(2);
        wait_for_line(&cluster, &[2], "have confirmed the copied directory");
        cluster.wait_ready();
        cluster.kill(0);
        cluster.kill(2);
        cluster.start(2);
        write(&cluster, 2, "after");
        assert_holds(&cluster, "after");
    });
}

#[test]
fn no_node_serves_the_shorter_of_two_histories_that_meet() {
    on_each_engine(|engine| {
        let mut cluster = with_older_copy(engine);
        let lineage = cluster.configs[0].dir.join("lineage");
        // n1 saves what it has heard within a second.
        let read = |path: &Path| {
            Lineage::from_bytes(&read_atomic(&RealDisk, path).unwrap().unwrap()).unwrap()
        };
        let (n3, copy) =
            (cluster.configs[2].dir.clone(), read(&cluster.configs[2].dir.join("lineage")));
        let identity = Identity::read(&RealDisk, &n3).unwrap().unwrap();
        let member = Member { node: NodeId(3), incarnation: Incarnation(identity.incarnation) };
        let commits =
            DataDir::commits_in(&RealDisk, &n3, |group| DataDir::journal_in(&n3, group.0)).unwrap();
        let copy = copy.with_run(commits).history();
        wait_until("n1 has saved the progress of n3", || {
            read(&lineage).check_past(member, &copy).err()
        });
        cluster.kill(0);
        // As with the image of a disk, n3 does not know that it is a copy.
        fs::remove_file(n3.join("place")).unwrap();
        (1..3).for_each(|i| cluster.start(i));
        ask::<()>(&cluster, 1, &["SET", "count", "88"]);
        cluster.start(0);
        for code in [70, 1] {
            assert_eq!(cluster.running[1].take().unwrap().wait(), Some(code));
            wait_for_line(&cluster, &[1], "run `quorate recover` on the directory of n1");
            assert_serves_nothing(&cluster, 0);
            // n3 has ended if it was told so before n2 halted.
            let get = ["get", "count", "--node", &cluster.resp(2).to_string()];
            assert_ne!(run(quorate().args(get)).0, Some(0));
            cluster.start(1);
        }
        stop(&mut cluster);
        let saved = cluster.dir.path().join("saved.backup");
        let mut recover = quorate();
        recover.args(["recover", "--force-new-group", "--from"]).arg(&cluster.configs[0].dir);
        assert_eq!(run(recover.arg("--out").arg(&saved)).0, Some(0));
        let new = Cluster::started(1);
        let node = new.resp(0).to_string();
        assert_eq!(run(quorate().args(["restore", "--node", &node]).arg(&saved)).0, Some(0));
        assert_eq!(ask::<u32>(&new, 0, &["GET", "count"]), 100);
    });
}

#[test]
fn two_directories_that_a_move_has_left_behind_halt_when_the_third_node_returns() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("copied directories").ready();
        write(&cluster, 0, "before");
        stop(&mut cluster);
        let former = [1, 2].map(|i| {
            let moved = cluster.dir.path().join(format!("moved{i}"));
            copy_dir(&cluster.configs[i].dir, &moved);
            std::mem::replace(&mut cluster.configs[i].dir, moved)
        });
        cluster.start_all();
        write(&cluster, 0, "after");
        let lineage = cluster.configs[0].dir.join("lineage");
        let saved = || Lineage::from_bytes(&read_atomic(&RealDisk, &lineage).unwrap()?).ok();
        for (dir, node) in former.iter().zip(2..) {
            let incarnation = Identity::read(&RealDisk, dir).unwrap().unwrap().incarnation;
            let member = Member { node: NodeId(node), incarnation: Incarnation(incarnation) };
            let bytes = read_atomic(&RealDisk, &dir.join("lineage")).unwrap().unwrap();
            let history = Lineage::from_bytes(&bytes).unwrap().history();
            wait_until("n1 has saved the new run", || saved()?.check_past(member, &history).err());
        }
        stop(&mut cluster);
        [cluster.configs[1].dir, cluster.configs[2].dir] = former;
        (1..3).for_each(|i| cluster.start(i));
        write(&cluster, 1, "on the shorter history");
        cluster.start(0);
        for i in 1..3 {
            assert_eq!(cluster.running[i].take().unwrap().wait(), Some(70));
            wait_for_line(&cluster, &[i], "run `quorate recover` on the directory of n1");
        }
    });
}

#[test]
fn forked_cluster_never_sends_clients_to_its_original() {
    on_each_engine(|engine| {
        let original = with_address_in_log(engine);
        let mut copy = copy_of(&original);
        let fork =
            |copy: &Cluster, i| run(quorate().args(["fork", "--config"]).arg(copy.config_file(i)));
        let (code, _, said) = fork(&copy, 0);
        assert!(code == Some(1) && said.contains("a new `cluster_id`"), "{said}");
        for i in 0..3 {
            copy.configs[i].cluster_id = "staging".into();
            let (code, said, _) = fork(&copy, i);
            assert!(code == Some(0) && said.contains("no longer to `test`"), "{said}");
        }
        copy.start_all();
        assert_holds(&copy, "common");
        let nodes: String = ask(&copy, 0, &["CLUSTER", "NODES"]);
        let names = |cluster: &Cluster| nodes.contains(&format!(":{}@", cluster.resp(2).port()));
        assert!(names(&copy) && !names(&original), "{nodes}");
        copy.configs[0].cluster_id = "third".into();
        assert!(fork(&copy, 0).2.contains("in use"));
    });
}

/// n3 has the same applied index as the others but a different value.
#[test]
fn diverged_replicas_are_reported() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("copied directories").ready();
        ask::<()>(&cluster, 0, &["SET", "key", "the right value"]);
        assert_eq!(content(&cluster), ["same"; 3]);
        crate::common::http_post(cluster.debug(2), "/debug/checkpoint").unwrap();
        let dir = cluster.configs[2].dir.join("groups/g1/checkpoint");
        let file = wait_until("a checkpoint", || {
            let mut files = fs::read_dir(&dir).ok()?.flatten();
            files.find(|file| file.file_name().to_string_lossy().starts_with("checkpoint-"))
        });
        cluster.kill(2);
        let disk = RealDisk;
        let mut bytes = read_atomic(&disk, &file.path()).unwrap().unwrap();
        let at = bytes.windows(5).position(|word| word == b"right").unwrap();
        bytes[at..at + 5].copy_from_slice(b"wrong");
        write_atomic(&disk, &file.path(), &bytes).unwrap();
        cluster.start(2);
        cluster.wait_ready();
        assert_eq!(content(&cluster), ["same", "same", "differs"]);
        let (code, said, _) =
            run(quorate().args(["doctor", "--config"]).arg(cluster.config_file(0)));
        assert!(code == Some(1) && said.contains("different data at the same index: n3"), "{said}");
        assert!(said.contains(quorate_tools::members::content::REMEDY));
        cluster.wipe(2);
        cluster.start(2);
        wait_until("the same data", || (content(&cluster) == ["same"; 3]).then_some(()));
    });
}
