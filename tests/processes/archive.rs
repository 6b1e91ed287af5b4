//! `quorate archive`: a store copies its changes to a place, and any moment of it is restored.

mod credentials;
mod large_keys;
mod promises;
mod restarts;
mod service;
mod transfers;

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use quorate_node::config::Engine;
use quorate_test_support::tools::skip;
use quorate_tools::clock::wall_ms;
use rand::{Rng as _, SeedableRng, rngs::StdRng};
use serde_json::{Value as Json, json};

use crate::{
    backup::{backup, restore},
    chosen_keys::{call, calls},
    common::{
        Cluster, NodeProcess, connect, fetch, metric, pause, quorate, run_within, wait_until,
    },
    doctor::{examine, wrong},
    growth::await_level,
};

/// An archive's place, and the variables that reach it.
struct Place {
    name: String,
    variables: Vec<(&'static str, String)>,
}

impl Place {
    fn at(dir: &Path) -> Place {
        Place { name: dir.display().to_string(), variables: vec![] }
    }

    fn encrypted(mut self, dir: &Path) -> Place {
        fs::write(dir.join("key"), "0123456789abcdef0123456789abcdef\n").unwrap();
        self.variables.push(("QUORATE_ENCRYPTION_KEY", dir.join("key").display().to_string()));
        self
    }

    /// Runs `quorate` with these words, in which PLACE is the place. Returns the exit code and the JSON.
    fn run(&self, words: &str) -> (i32, Json) {
        let mut command = quorate();
        command
            .args(words.split(' ').map(|word| if word == "PLACE" { &self.name } else { word }))
            .arg("--json");
        let (code, out, err) =
            run_within(Duration::from_secs(120), command.env_clear().envs(self.variables.clone()));
        (
            code.unwrap(),
            serde_json::from_str(&out).unwrap_or_else(|_| panic!("{words}: {out}{err}")),
        )
    }

    #[track_caller]
    fn done(&self, words: &str) -> Json {
        let (code, answer) = self.run(words);
        assert_eq!(code, 0, "{words}: {answer}");
        answer
    }

    /// Checks that a command is refused for this reason.
    #[track_caller]
    fn refuses(&self, words: &str, why: &str) {
        let (code, answer) = self.run(words);
        assert!(code == 1 && answer.to_string().contains(why), "{words}: {code} {answer}");
    }

    fn start(&self, cluster: &Cluster, flags: &str) {
        await_level(cluster.debug(0));
        self.done(format!("archive start PLACE --node {} {flags}", cluster.resp(0)).trim_end());
        self.await_now(cluster.resp(0));
    }

    fn status(&self, via: SocketAddr) -> Json {
        self.run(&format!("archive status --node {via}")).1
    }

    /// Waits until the archive has the present moment, and returns that.
    fn await_now(&self, via: SocketAddr) -> u64 {
        let now_ms = wall_ms();
        // Later writes must have later stamps.
        pause(2);
        wait_until("the archive has the present moment", || {
            pause(100);
            (self.status(via)["newest_ms"].as_u64()? >= now_ms).then_some(now_ms)
        })
    }
}

fn time(ms: u64) -> String {
    jiff::Timestamp::from_millisecond(ms as i64).unwrap().to_string()
}

/// Three nodes and their archive, which is in their directory.
fn archived(flags: &str) -> (Cluster, Place) {
    let cluster = Cluster::started(3);
    let place = Place::at(&cluster.dir.path().join("archive"));
    place.start(&cluster, flags);
    (cluster, place)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    // A node may be writing a temporary file, or may have left one when it was killed.
    let paths = paths.filter(|it| !it.file_name().unwrap().to_string_lossy().starts_with(".tmp-"));
    let mut all = Vec::from_iter(
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }),
    );
    all.sort();
    all
}

const SETTINGS: &str = "ACL SETUSER reader on >secret ~* +@read (+set ~own:*); CONFIG SET maxmemory 1gb; \
    CONFIG SET maxmemory-policy volatile-lru";

#[track_caller]
fn assert_has_settings(cluster: &Cluster) {
    let store = &mut cluster.connect(0);
    let setting =
        |store: &mut _, name| call::<(String, String)>(store, &format!("CONFIG GET {name}")).1;
    assert_eq!(
        [setting(store, "maxmemory"), setting(store, "maxmemory-policy")],
        ["1073741824", "volatile-lru"]
    );
    calls(store, "AUTH reader secret; SET own:key 1");
    assert!(redis::cmd("DEL").arg("own:key").exec(store).is_err());
}

#[test]
fn wrong_flush_is_found_in_the_log_and_undone() {
    let (cluster, place) = archived("");
    let (store, node) = (&mut cluster.connect(0), cluster.resp(1));
    calls(store, SETTINGS);
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(store).unwrap();
    calls(store, "SET user:1 a; RPUSH user:2 a b; SET other 1 EX 9000");
    let first_ms = place.await_now(node);
    calls(store, "EVAL return(redis.call('set','user:1','b')) 0");
    pause(1100);
    calls(store, "FLUSHALL; SET new 1");
    place.await_now(node);

    let changes =
        |flags: &str| place.done(format!("archive log PLACE {flags}").trim_end())["changes"].take();
    let column = |changes: &Json, name| {
        Json::from_iter(changes.as_array().unwrap().iter().map(|it| it[name].clone()))
    };
    assert_eq!(column(&changes("--key user:1"), "what"), json!(["set", "set", "flushall"]));
    assert_eq!(column(&changes("--pattern user:* --limit 2"), "key"), json!(["user:1", null]));
    let before = time(changes("")[0]["at_ms"].as_u64().unwrap() - 1000);

    assert_eq!(
        place.done(&format!("restore PLACE --at {before} --pattern user:* --node {node}"))["created"],
        2
    );
    assert_eq!(
        call::<Vec<Option<String>>>(store, "MGET user:1 other new"),
        [Some("b".into()), None, Some("1".into())]
    );

    let new = Cluster::started_on(Engine::Raft, 3);
    await_level(new.debug(0));
    place.done(&format!("restore PLACE --at {} --node {}", time(first_ms), new.resp(0)));
    let restored = &mut new.connect(1);
    assert_eq!(
        (call(restored, "GET user:1"), call(restored, "DBSIZE")),
        (Some("a".to_string()), 3)
    );
    assert!((8900..9000).contains(&call::<u64>(restored, "TTL other")));
    assert_eq!(call::<u64>(restored, "FCALL one 0"), 1);
    assert_has_settings(&new);
    place.refuses(
        &format!("restore PLACE --at 2020-01-01T00:00:00Z --node {node}"),
        "It has the moments from",
    );

    let metrics = fetch(cluster.debug(2), "/metrics");
    assert!(
        metric(&metrics, "quorate_archive_newest_timestamp_seconds", "") * 1000.0
            >= first_ms as f64
    );
    let stopped_ms = wall_ms();
    assert!(
        place.done(&format!("archive stop --node {node}"))["newest_ms"].as_u64()
            >= Some(stopped_ms)
    );
    wait_until("all nodes have stopped", || {
        (place.status(cluster.resp(2))["state"] == "off").then_some(())
    });
}

#[test]
fn backup_has_users_and_settings_but_a_reader_gets_no_passwords() {
    let cluster = Cluster::started(3);
    await_level(cluster.debug(0));
    calls(&mut cluster.connect(0), SETTINGS);
    calls(
        &mut cluster.connect(0),
        "SET key 1; ACL SETUSER saver on >word ~* +@read +info +ping +shards",
    );
    let (place, read) = (Place::at(cluster.dir.path()), cluster.dir.path().join("read"));
    place.done(&format!(
        "backup --out {} --node redis://saver:word@{}",
        read.display(),
        cluster.resp(0)
    ));
    let has_users =
        |path: &Path| fs::read(path).unwrap().windows(11).any(|text| text == b"user reader");
    let path = backup(&cluster, "all");
    assert_eq!([has_users(&path), has_users(&read)], [true, false]);

    let new = Cluster::started(3);
    await_level(new.debug(1));
    calls(&mut new.connect(0), "ACL SETUSER saver on >own +ping");
    assert_eq!(restore(&new, &path, &["--without-users"]).1["users"], json!([]));
    assert_eq!(restore(&new, &path, &["--continue"]).1["users"], json!(["reader"]));
    assert_has_settings(&new);
    calls(&mut new.connect(0), "AUTH saver own");
}

#[test]
fn missing_cut_or_changed_file_is_named_and_gives_no_state() {
    let mut cluster = Cluster::started(3).fixed("the files of one group");
    let (dir, out) = (cluster.dir.path().join("archive"), cluster.dir.path().join("out"));
    let place = Place::at(&dir).encrypted(cluster.dir.path());
    calls(&mut cluster.connect(0), "SET a-secret-key 1");
    place.start(&cluster, "");
    for _ in 0..2 {
        calls(&mut cluster.connect(0), "INCR a-secret-key");
        place.await_now(cluster.resp(0));
    }
    (0..3).for_each(|i| cluster.kill(i));
    let extract = format!("archive extract PLACE --out {}", out.display());
    Place::at(&dir).refuses(&extract, "is encrypted");
    assert!(place.done("verify PLACE")["files"].as_u64() > Some(4));

    let all = files(&dir);
    let first_of =
        |kind: &str| all.iter().find(|file| file.parent().unwrap().ends_with(kind)).unwrap();
    for file in ["log", "bases", "parts"].map(first_of) {
        let (whole, name) =
            (fs::read(file).unwrap(), file.strip_prefix(&dir).unwrap().to_str().unwrap());
        assert!(!whole.windows(6).any(|text| text == b"secret"));
        let mut changed = whole.clone();
        changed[whole.len() / 2 + 6] ^= 1;
        for (content, what) in
            [(&whole[..whole.len() - 1], "is cut off"), (&changed, "was changed")]
        {
            fs::write(file, content).unwrap();
            place.refuses("verify PLACE", name);
            place.refuses(&extract, &format!("{name} {what}"));
        }
        fs::remove_file(file).unwrap();
        // The stamp of a missing segment is unknown.
        place.refuses("verify PLACE", name.rsplit_once('-').unwrap().0);
        assert_eq!(place.run(&extract).0, 1);
        fs::write(file, whole).unwrap();
    }
    assert!(!out.exists());
    assert_eq!(place.done(&extract)["keys"], 1);
}

#[test]
fn other_store_or_copy_cannot_write_to_the_archive() {
    let mut original = Cluster::started(1).fixed("a copy of one directory");
    let place = Place::at(&original.dir.path().join("archive"));
    place.start(&original, "");
    let other = Cluster::started(1).fixed("one node");
    await_level(other.debug(0));
    place.refuses(&format!("archive start PLACE --node {}", other.resp(0)), "another store");
    Place::at(original.dir.path())
        .refuses(&format!("archive start PLACE --node {}", other.resp(0)), "other files");

    let mut copy = Cluster::new(1).fixed("a copy of one directory");
    original.freeze(0, true);
    let copied = Command::new("cp")
        .arg("-aT")
        .arg(&original.configs[0].dir)
        .arg(&copy.configs[0].dir)
        .status();
    original.freeze(0, false);
    assert!(copied.unwrap().success());
    copy.configs[0].cluster_id = original.configs[0].cluster_id.clone();
    place.await_now(original.resp(0));
    copy.start_all();
    wait_until("the copy is refused", || {
        // With more entries than the original, the copy's log does not betray it.
        (0..20).for_each(|_| call(&mut connect(copy.resp(0)).unwrap(), "INCR of-the-copy"));
        place.status(copy.resp(0))["problems"][0]
            .as_str()?
            .contains("copy of this store")
            .then_some(())
    });

    // A restart begins a timeline.
    calls(&mut original.connect(0), "SET of-the-original 1");
    place.await_now(original.resp(0));
    original.kill(0);
    original.start_all();
    place.await_now(original.resp(0));
    assert_eq!(place.done("archive status PLACE")["spans"].as_array().unwrap().len(), 2);
    let out = original.dir.path().join("out");
    assert_eq!(place.done(&format!("archive extract PLACE --out {}", out.display()))["keys"], 1);

    // The first timeline never stands in for a damaged second one.
    original.kill(0);
    let (dir, extract) =
        (Path::new(&place.name), format!("archive extract PLACE --out {}-2", out.display()));
    let timeline = dir.join(
        dir.join("timelines").read_dir().unwrap().map(|it| it.unwrap().file_name()).max().unwrap(),
    );
    fs::rename(timeline.join("g1/log"), dir.join(".log")).unwrap();
    place.refuses(&extract, "Choose with --at");
    fs::rename(dir.join(".log"), timeline.join("g1/log")).unwrap();
    for (lost, name) in [(timeline.join("g1/bases"), "g1/bases/0"), (timeline, "/*")] {
        fs::remove_dir_all(lost).unwrap();
        for words in [&extract, "verify PLACE", "archive status PLACE"] {
            place.refuses(words, name);
        }
    }
}

#[test]
fn nodes_start_the_archive_of_their_configuration() {
    let mut cluster = Cluster::new(3).fixed("nodes that are started by hand");
    let place = Place::at(&cluster.dir.path().join("archive"));
    for i in 0..3 {
        let (file, own) = (cluster.config_file(i), cluster.configs[i].to_toml().unwrap());
        fs::write(&file, format!("{own}\n[archive]\nplace = {:?}\nkeep_days = 3\n", place.name))
            .unwrap();
        let child = quorate()
            .args(["node", "--config"])
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        cluster.running[i] = Some(NodeProcess { child: child.unwrap() });
    }
    cluster.wait_ready();
    place.await_now(cluster.resp(0));
    assert_eq!(place.status(cluster.resp(0))["keep_ms"], 3 * 86_400_000);
}

/// One key is in the base of that archive, and the other in its log.
#[test]
fn encrypted_archive_of_format_1_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/archive/format-1");
    let place = Place::at(&files).encrypted(dir.path());
    place.done("verify PLACE");
    let out = dir.path().join("out");
    assert_eq!(place.done(&format!("archive extract PLACE --out {}", out.display()))["keys"], 2);
}

#[test]
fn old_files_expire_and_the_kept_moments_stay() {
    const KEEP_MS: u64 = 4000;
    let (cluster, place) = archived(&format!("--keep-days {}", KEEP_MS as f64 / 86_400_000.0));
    let (dir, node) = (cluster.dir.path().join("archive"), cluster.resp(0));
    let first = Vec::from_iter(
        files(&dir).into_iter().filter(|file| file.parent().unwrap().ends_with("bases")),
    );
    let mut keys = 0;
    wait_until("the first bases have expired", || {
        keys += 1;
        call::<()>(&mut cluster.connect(0), &format!("SET key{keys} 1"));
        let now_ms = place.await_now(node);
        let status = place.status(node);
        let kept_ms = status["now_ms"].as_u64()? - status["oldest_ms"].as_u64()?;
        let has_expired = !first.iter().any(|file| file.exists());
        assert!(!has_expired || kept_ms >= KEEP_MS, "{status} at {now_ms}");
        has_expired.then_some(())
    });
    place.done(&format!("archive stop --node {node}"));
    let oldest = place.done("verify PLACE")["oldest"].take();
    let extract = |flags: &str, name| {
        place.done(&format!(
            "archive extract PLACE{flags} --out {}",
            dir.with_file_name(name).display()
        ))
    };
    extract(&format!(" --at {}", oldest.as_str().unwrap()), "oldest");
    assert_eq!(extract("", "newest")["keys"], keys);
}

#[test]
fn absent_directory_is_reported_and_stalls_no_client() {
    let (mut cluster, place) = archived("");
    let (dir, away) = (cluster.dir.path().join("archive"), cluster.dir.path().join("away"));
    fs::rename(&dir, &away).unwrap();
    calls(&mut cluster.connect(0), "SET meanwhile 1");
    let written_ms = wall_ms();
    let (spools, node) =
        (Vec::from_iter(cluster.configs.iter().map(|it| it.dir.join("spool"))), cluster.resp(0));
    wait_until("the archive is behind", || {
        call::<()>(&mut cluster.connect(1), "INCR count");
        pause(100);
        (place.status(node)["state"] == "behind").then_some(())
    });
    place.refuses(&format!("archive status --node {node}"), "not mounted");
    let findings = wrong(&examine(&cluster, 0).1);
    let is_told = |text: &String| text.starts_with("archive: it lacks") && text.contains("mounted");
    assert!(findings.iter().any(is_told), "{findings:?}");
    assert!(!dir.exists() && spools.iter().any(|spool| spool.exists()));
    for i in 0..3 {
        cluster.kill(i);
        cluster.start(i);
        cluster.wait_ready();
        // The node must have heard of the timeline before the others forget it.
        wait_until("the node knows the archive", || {
            (place.status(cluster.resp(i))["state"] == "behind").then_some(())
        });
    }
    fs::rename(&away, &dir).unwrap();
    place.await_now(node);
    assert_eq!(place.done("verify PLACE")["gaps"], json!([]));
    place.done(&format!(
        "archive extract PLACE --at {} --out {}",
        time(written_ms),
        away.display()
    ));
    wait_until("the spools are empty", || {
        spools.iter().all(|it| !it.exists() || files(it).is_empty()).then_some(())
    });
}

#[test]
fn archive_on_the_disk_of_a_node_leaves_it_room() {
    let mut cluster = Cluster::new(1).fixed("a node with a small disk");
    let (file, disk) = (cluster.dir.path().join("node.toml"), cluster.dir.path().join("disk"));
    cluster.configs[0].dir = disk.join("data");
    fs::create_dir(&disk).unwrap();
    fs::write(&file, cluster.configs[0].to_toml().unwrap()).unwrap();
    let on_small_disk = |command: &str| {
        let script = format!("mount -t tmpfs -o size=290m none \"$1\" && exec {command}");
        let mut shell = Command::new("unshare");
        shell.args(["--map-root-user", "--mount", "sh", "-c", &script]);
        shell.arg(quorate().get_program()).args([&disk, &file]);
        shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn()
    };
    if !on_small_disk("true").and_then(|mut child| child.wait()).is_ok_and(|it| it.success()) {
        return skip("this system lets only root make namespaces");
    }
    let child = on_small_disk(r#""$0" node --config "$2""#).unwrap();
    cluster.running[0] = Some(NodeProcess { child });
    cluster.wait_ready();
    let place = Place::at(&disk.join("archive"));
    place.start(&cluster, "");
    let (store, mut value) = (&mut cluster.connect(0), vec![0; 1 << 20]);
    let mut rng = StdRng::seed_from_u64(1);
    wait_until("the archive spares the disk", || {
        rng.fill_bytes(&mut value);
        redis::cmd("SET").arg("key").arg(&value).exec(store).unwrap();
        pause(50);
        place.status(cluster.resp(0))["problems"][0].as_str()?.contains("own disk").then_some(())
    });
    calls(store, "SET key 1");
}

#[test]
fn store_makes_a_fresh_copy_after_its_archive_has_lost_a_file() {
    // The nodes list the archive four times in the time that they keep.
    let (cluster, place) = archived(&format!("--keep-days {}", 40.0 / 86_400.0));
    let (dir, node) = (cluster.dir.path().join("archive"), cluster.resp(0));
    let logs = || {
        Vec::from_iter(files(&dir).into_iter().filter(|it| it.parent().unwrap().ends_with("log")))
    };
    let before = logs();
    calls(&mut cluster.connect(0), "SET lost 1");
    place.await_now(node);
    logs().iter().filter(|it| !before.contains(it)).for_each(|it| fs::remove_file(it).unwrap());
    wait_until("the archive has a gap", || {
        pause(100);
        place.status(node)["gaps"][0].is_object().then_some(())
    });
    place.await_now(node);
    place.refuses("verify PLACE", "is missing");
    let out = dir.with_file_name("out");
    assert_eq!(place.done(&format!("archive extract PLACE --out {}", out.display()))["keys"], 1);
}

#[test]
fn store_that_is_stopped_archives_its_last_write() {
    let (mut cluster, place) = archived("--keep-days 30");
    let again = place.done(&format!("archive start PLACE --node {}", cluster.resp(0)));
    assert_eq!(again["keep_ms"], 30 * 86_400_000_u64);
    assert_eq!(place.run(&format!("archive start s3:/bucket --node {}", cluster.resp(0))).0, 2);
    calls(&mut cluster.connect(0), "SET last 1");
    let nodes = Vec::from_iter(cluster.running.iter_mut().filter_map(Option::take));
    let ids = nodes.iter().map(|node| node.child.id().to_string());
    assert!(Command::new("kill").args(ids).status().unwrap().success());
    nodes.into_iter().for_each(|node| _ = node.wait());
    let out = cluster.dir.path().join("out");
    assert_eq!(place.done(&format!("archive extract PLACE --out {}", out.display()))["keys"], 1);
}

#[test]
fn restore_sets_no_memory_limit_that_would_evict_its_keys() {
    let cluster = Cluster::started(1).fixed("one node");
    let store = &mut cluster.connect(0);
    await_level(cluster.debug(0));
    calls(store, "SETRANGE large 900000 x; SETRANGE other 900000 x; CONFIG SET maxmemory 1mb");
    let (path, new) =
        (backup(&cluster, "all"), Cluster::started(3).fixed("each node has all keys"));
    await_level(new.debug(0));
    assert_eq!(restore(&new, &path, &[]).1["restored"], 2);
    assert_eq!(call::<(String, u64)>(&mut new.connect(0), "CONFIG GET maxmemory").1, 0);
}
