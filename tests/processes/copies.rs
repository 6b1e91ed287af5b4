//! Copies of data directories: started elsewhere, restored in place, and forked. `QUORATE_SEEDS=20`
//! runs each test 20 times.

use std::{fs, path::Path, process::Command};

use quorate_node::config::Engine;
use quorate_sim::seeds;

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
        let disk = quorate_persistence::RealDisk;
        let mut bytes = quorate_persistence::read_atomic(&disk, &file.path()).unwrap().unwrap();
        let at = bytes.windows(5).position(|word| word == b"right").unwrap();
        bytes[at..at + 5].copy_from_slice(b"wrong");
        quorate_persistence::write_atomic(&disk, &file.path(), &bytes).unwrap();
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
