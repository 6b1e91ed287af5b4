//! `quorate init`, `join` and `token`, and the tools with one URL.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::PathBuf,
    process::{Command, Stdio},
};

use quorate_tools::doctor::cures;
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::common::{
    NodeProcess, fetch, free_address, http_get, on_each_engine, quorate, run, wait_until,
};

/// A machine of a cluster.
pub(crate) struct Machine {
    pub(crate) dir: PathBuf,
    listens: [SocketAddr; 3],
    pub(crate) process: Option<NodeProcess>,
}

impl Machine {
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = quorate();
        command.args(words).arg("--json").arg("--dir").arg(&self.dir);
        for (flag, at) in
            ["--listen-resp", "--listen-peer", "--listen-debug"].iter().zip(self.listens)
        {
            command.arg(flag).arg(at.to_string());
        }
        command
    }

    pub(crate) fn start(&mut self, words: &[&str]) {
        let log = fs::File::create(self.dir.with_extension("log")).unwrap();
        let child = self.command(words).stdout(log.try_clone().unwrap()).stderr(log).spawn();
        self.process = Some(NodeProcess { child: child.unwrap() });
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.with_extension("log")).unwrap()
    }

    pub(crate) fn event(&self, name: &str) -> Json {
        wait_until(&format!("`{name}` in {:?}", self.dir), || {
            let log = self.log();
            let mut events = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
            assert!(!log.contains("{\"error\""), "{log}");
            events.find(|it| it["event"] == name)
        })
    }

    pub(crate) fn resp(&self) -> String {
        self.listens[0].to_string()
    }
}

pub(crate) struct Store {
    pub(crate) machines: Vec<Machine>,
    pub(crate) url: String,
    pub(crate) token: String,
    pub(crate) dir: TempDir,
}

impl Store {
    pub(crate) fn found(flags: &[&str]) -> Store {
        let (url, token) = Default::default();
        let mut store = Store { machines: vec![], url, token, dir: TempDir::new().unwrap() };
        let mut first = store.machine("first");
        first.start(&[&["init"], flags].concat());
        let founded = first.event("founded");
        first.event("ready");
        [store.url, store.token] = ["url", "join"].map(|it| founded[it].as_str().unwrap().into());
        store.machines.push(first);
        store
    }

    pub(crate) fn machine(&self, name: &str) -> Machine {
        let listens = [(); 3].map(|()| free_address());
        Machine { dir: self.dir.path().join(name), listens, process: None }
    }

    pub(crate) fn join(&mut self, flags: &[&str]) {
        let mut machine = self.machine(&format!("m{}", self.machines.len()));
        let host = machine.listens[0].ip().to_string();
        machine.start(&[&["join", &self.token, "--advertise", &host], flags].concat());
        machine.event("member");
        self.machines.push(machine);
    }

    pub(crate) fn three(flags: &[&str]) -> Store {
        let mut store = Store::found(flags);
        (0..2).for_each(|_| store.join(&[]));
        store
    }

    /// Runs a line of words with a URL. Returns the exit code, and all that was printed.
    pub(crate) fn with(&self, url: &str, line: &str) -> (i32, String) {
        let mut command = quorate();
        command.args(line.split(' ')).env("QUORATE_URL", url).current_dir(self.dir.path());
        let (code, out, err) = run(&mut command);
        (code.unwrap(), out + &err)
    }

    pub(crate) fn ok(&self, line: &str) -> String {
        let (code, said) = self.with(&self.url, line);
        assert_eq!(code, 0, "{line}: {said}");
        said
    }

    pub(crate) fn json(&self, line: &str) -> Json {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    fn redis(&self, words: &str) {
        let login = self.url.replace("quorate://", "redis://");
        let client = redis::Client::open(login.rsplit_once('/').unwrap().0).unwrap();
        let mut command = redis::Cmd::new();
        words.split(' ').for_each(|word| _ = command.arg(word));
        command.exec(&mut client.get_connection().unwrap()).unwrap();
    }

    /// The URL with another login.
    fn login(&self, login: &str) -> String {
        format!("quorate://{login}@{}", self.url.split_once('@').unwrap().1)
    }
}

#[test]
fn one_command_on_each_machine_makes_a_store_that_all_tools_reach_by_one_url() {
    let mut store = Store::found(&["--zone", "a"]);
    store.ok("put colour green");
    for zone in ["b", "c", "a"] {
        store.join(&["--zone", zone]);
    }
    store.ok("shards status --wait");
    let placement = store.json("shards status");
    assert_eq!(placement["zones"]["4"], "a");
    for nodes in
        placement["groups"].as_array().unwrap().iter().map(|it| it["nodes"].as_array().unwrap())
    {
        assert!(nodes.contains(&2.into()) && nodes.contains(&3.into()), "{placement}");
    }
    // The tools give each node half a second to answer.
    let output = |line: &str| {
        let (code, said) = store.with(&store.url, line);
        (code == 0).then_some(said)
    };
    let json = |line: &str| serde_json::from_str::<Json>(&output(line)?).ok();
    wait_until("status shows four nodes", || {
        (json("status --json")?["nodes"].as_array()?.len() == 4).then_some(())
    });
    wait_until("top shows n4", || {
        (json("top --json")?["nodes"]["nodes"][3]["frozen"] == false).then_some(())
    });
    wait_until("the doctor names zone a", || {
        output("doctor").filter(|said| said.contains("zone a has at least half of the nodes"))
    });
    store.ok("trace --seconds 1");
    assert_eq!(store.json("backup --out all.backup")["keys"], 1);
    store.ok(&format!("export --node {}", store.machines[3].resp()));
    assert!(
        fs::read(store.dir.path().join("dump.rdb")).unwrap().windows(5).any(|it| it == b"green")
    );
    for machine in &store.machines {
        let config = fs::read_to_string(machine.dir.join("node.toml")).unwrap();
        assert!(
            config.contains("bootstrap = false") && config.contains("nodes = \"require\""),
            "{config}"
        );
    }
}

#[test]
fn wrong_expired_and_revoked_tokens_admit_nobody() {
    let store = Store::found(&[]);
    let create = |seconds: u32| {
        store.json(&format!("token create --seconds {seconds}"))["url"]
            .as_str()
            .unwrap()
            .to_string()
    };
    let (expired, revoked) = (create(1), create(600));
    store.ok(&format!("token revoke {revoked}"));
    wait_until("the expiry", || {
        (store.json("token list")["tokens"].as_array()?.len() == 1).then_some(())
    });
    let (start, fingerprint) = store.token.rsplit_once('/').unwrap();
    let unencrypted = start.replace("quorate://", "redis://");
    let other_cluster = format!("{start}/{}", fingerprint.chars().rev().collect::<String>());
    for (url, why) in [
        (store.token.replace('@', "0@"), "the token is wrong"),
        (expired, "expired"),
        (revoked, "revoked"),
        (other_cluster, "another cluster"),
        (unencrypted, "connect with TLS"),
    ] {
        let machine = store.machine("stranger");
        let (code, out, _) = run(&mut machine.command(&["join", &url]));
        assert!(code != Some(0) && out.contains(why), "{why}: {out}");
        assert!(!machine.dir.join("certs").exists() && !machine.dir.join("node.toml").exists());
    }
    assert_eq!(store.ok("members list").lines().count(), 2, "a heading and n1");
    for line in ["put k v", "token create", "backup --out stolen", "top"] {
        assert_ne!(store.with(&store.token, line).0, 0, "a token may {line}");
    }
}

#[test]
fn tools_have_the_rights_of_their_user() {
    let store = Store::found(&[]);
    store.redis("ACL SETUSER watcher on >w +info +monitor %R~*");
    store.redis("ACL SETUSER saver on >s +info +dump %R~*");
    store.redis("ACL SETUSER shop on >s +@all ~shop:*");
    for (login, line, refusal) in [
        ("watcher:w", "top", None),
        ("watcher:w", "trace --seconds 1", None),
        ("watcher:w", "backup --out a", Some("right to run DUMP on all keys")),
        ("watcher:guess", "top", Some("needs a user and password")),
        ("saver:s", "backup --out b", None),
        ("saver:s", "trace --seconds 1", Some("right to run MONITOR")),
        ("shop:s", "trace --seconds 1", Some("MONITOR on all keys")),
        ("shop:s", "export", Some("on all keys")),
    ] {
        let (code, said) = store.with(&store.login(login), line);
        assert!(
            refusal.map_or(code == 0, |why| code != 0 && said.contains(why)),
            "{login}, {line}: {said}"
        );
    }
    let port = store.machines[0].listens[0];
    fetch(port, "/readyz");
    for path in ["/", "/metrics", "/debug/backup", "/debug/%62ackup", "/readyz/../debug/backup"] {
        assert_eq!(http_get(port, path), None, "{path}");
    }

    for revocation in ["SETUSER watcher off", "SETUSER watcher resetpass >new", "DELUSER watcher"] {
        store.redis("ACL SETUSER watcher on >w");
        let mut trace = quorate();
        trace.arg("trace").env("QUORATE_URL", store.login("watcher:w")).stdout(Stdio::piped());
        let mut trace = NodeProcess { child: trace.spawn().unwrap() };
        let mut lines = BufReader::new(trace.child.stdout.take().unwrap()).lines();
        lines.next().unwrap().unwrap();
        store.redis(&format!("ACL {revocation}"));
        std::thread::spawn(move || lines.count());
        assert_eq!(trace.wait(), Some(4), "the trace ends after {revocation}");
    }
}

#[test]
fn nodes_renew_their_certificates_before_they_expire() {
    let mut store = Store::three(&["--certificate-seconds", "10"]);
    let addresses = Vec::from_iter(store.machines.iter().map(Machine::resp));
    wait_until("the first certificates have expired", || {
        addresses.iter().for_each(|node| _ = store.ok(&format!("append log x --node {node}")));
        store
            .machines
            .iter()
            .all(|it| it.log().matches("renewed certificate").count() > 3)
            .then_some(())
    });
    // New links need valid certificates at both ends.
    let token = store.token.clone();
    store.machines[2].process = None;
    store.machines[2].start(&["join", &token]);
    wait_until("the links", || (store.with(&store.url, "may-stop n1").0 == 0).then_some(()));
}

#[test]
fn first_machine_with_an_empty_disk_founds_nothing_and_joins_again() {
    let mut store = Store::three(&[]);
    store.ok("put colour green");
    let other = store.machines[1].resp();
    let first = &mut store.machines[0];
    let peers = first.dir.join("node.toml.peers");
    wait_until("the peers", || {
        fs::read_to_string(&peers).ok().filter(|it| it.contains("\"node\":3"))
    });
    first.process = None;
    fs::remove_dir_all(first.dir.join("data")).unwrap();
    first.start(&["init"]);
    first.event("member");

    first.process = None;
    fs::remove_dir_all(&first.dir).unwrap();
    let (code, out, _) = run(&mut first.command(&["init"]));
    assert!(code == Some(1) && out.contains("nothing is founded"), "{out}");
    let token = store.json(&format!("token create --node {other}"));
    let first = &mut store.machines[0];
    let host = first.listens[0].ip().to_string();
    first.start(&["join", token["url"].as_str().unwrap(), "--advertise", &host]);
    assert_eq!(first.event("member")["node"], 1);
    assert_eq!(store.ok("get colour").trim(), "green");
}

#[test]
fn remote_clients_need_tls_on_every_node_unless_init_allows_plaintext() {
    for (flags, mode) in [(&[][..], "remote"), (&["--allow-plaintext"], "optional")] {
        let mut store = Store::found(flags);
        store.join(&[]);
        for machine in &store.machines {
            let file = fs::read_to_string(machine.dir.join("node.toml")).unwrap();
            assert!(file.contains(&format!("clients = \"{mode}\"")), "{file}");
        }
    }
}

#[test]
fn list_of_tokens_escapes_control_characters() {
    let store = Store::found(&[]);
    store.redis("ACL SETUSER join-9999999999-\x1b[31m on");
    assert!(store.ok("token list").contains(r"join-9999999999-\u001b[31m"));
}

#[test]
fn copied_or_moved_directory_runs_on_its_own_files() {
    let mut store = Store::found(&[]);
    store.ok("put colour green");
    let [original, copy, moved] = ["first", "copy", "moved"].map(|it| store.dir.path().join(it));
    store.machines[0].process = None;
    assert_eq!(run(Command::new("cp").arg("-a").args([&original, &copy])).0, Some(0));
    let file = fs::read_to_string(copy.join("node.toml")).unwrap();
    fs::write(copy.join("node.toml"), file.replacen("quorate-", "staging-", 1)).unwrap();
    assert_eq!(run(quorate().args(["fork", "--config"]).arg(copy.join("node.toml"))).0, Some(0));
    fs::rename(&original, &moved).unwrap();
    for dir in [copy, moved] {
        let first = &mut store.machines[0];
        (first.process, first.dir) = (None, dir);
        first.start(&["start"]);
        first.event("ready");
        assert_eq!(store.ok("get colour").trim(), "green");
        store.ok("put colour red");
    }
}

#[test]
fn start_founds_nothing_and_a_second_store_halts_when_the_first_claims_its_address() {
    let mut store = Store::three(&[]);
    store.ok("put lock holder");
    store.machines.iter_mut().for_each(|machine| machine.process = None);
    let (first, unmounted) = (&mut store.machines[0], store.dir.path().join("unmounted"));
    fs::rename(&first.dir, &unmounted).unwrap();
    let (code, out, _) = run(&mut first.command(&["start"]));
    assert!(code == Some(1) && out.contains("Mount its disk") && !first.dir.exists(), "{out}");
    first.start(&["init"]);
    first.event("ready");

    store.machines[1].start(&["start"]);
    let first = &mut store.machines[0];
    assert_eq!(first.process.take().unwrap().wait(), Some(70));
    assert!(first.log().contains("expects a member of another cluster"), "{}", first.log());
    store.machines[1].process = None;
    let first = &mut store.machines[0];
    let (code, out, _) = run(&mut first.command(&["init"]));
    assert!(code == Some(1) && out.contains("has halted"), "{out}");

    fs::remove_dir_all(&first.dir).unwrap();
    fs::rename(&unmounted, &first.dir).unwrap();
    store.machines.iter_mut().for_each(|machine| machine.start(&["start"]));
    wait_until("the first store", || {
        (store.with(&store.url, "get lock").1 == "holder").then_some(())
    });
}

#[test]
fn doctor_fails_until_the_ca_of_a_silently_removed_node_is_replaced() {
    let mut store = Store::three(&[]);
    // Its links stay up.
    let frozen = store.machines[2].process.as_ref().unwrap().child.id().to_string();
    assert_eq!(run(Command::new("kill").args(["-STOP", &frozen])).0, Some(0));
    let finding = "n3 did not answer at its removal";
    assert!(store.ok("members remove 3").contains(finding));
    let other = format!("doctor --node {}", store.machines[1].resp());
    wait_until("the finding", || {
        Some(store.with(&store.url, &other))
            .filter(|(code, said)| *code == 1 && said.contains(finding))
            .inspect(|(_, said)| assert!(said.contains(cures::REPLACE_SECRETS), "{said}"))
    });
    store.url = store.json("rotate-ca")["url"].as_str().unwrap().into();
    wait_until("the doctor is content", || (store.with(&store.url, "doctor").0 == 0).then_some(()));
    assert_eq!(store.json("token list")["tokens"], serde_json::json!([]));
}

#[test]
fn doctor_tells_a_lost_node_from_one_that_has_deleted_the_key() {
    for nodes in [3, 5] {
        let mut store = Store::found(&[]);
        (1..nodes).for_each(|_| store.join(&[]));
        store.ok("members remove 2");
        store.machines[1].process.take().unwrap().wait();
        let doctor = |store: &Store| store.with(&store.url, "doctor").1;
        assert!(!doctor(&store).contains("did not answer"), "{}", doctor(&store));
        if nodes == 5 {
            store.ok("shards status --wait");
            store.ok("shards set lost-after 5");
            store.machines[4].process = None;
            wait_until("the finding", || {
                doctor(&store).contains("n5 did not answer").then_some(())
            });
            store.redis("CONFIG SET ca-holders -n5");
            assert!(!doctor(&store).contains("n5 did not answer"));
        }
    }
}

#[test]
fn own_ca_signs_the_nodes_and_its_key_stays_with_its_owner() {
    let certs = TempDir::new().unwrap();
    let host = free_address().ip();
    let made = run(quorate()
        .args(["certs", &format!("1={host}"), &format!("2={host}"), "--dir"])
        .arg(certs.path()));
    assert_eq!(made.0, Some(0), "{made:?}");
    fs::remove_file(certs.path().join("ca.key")).unwrap();
    let flags = ["--certs", certs.path().to_str().unwrap()];
    let mut store = Store::found(&flags);
    store.join(&flags);
    store.ok(&format!("put colour green --node {}", store.machines[1].resp()));
    assert!(!certs.path().join("ca.key").exists());
}

#[test]
fn stopping_leader_hands_over_and_then_no_other_node_may_stop() {
    on_each_engine(|engine| {
        let mut store = Store::three(&["--engine", &engine.to_string()]);
        store.ok("put colour green");
        store.ok("may-stop --wait");
        let debug = store.machines[0].listens[2].to_string();
        let status = || quorate_tools::http::get::<serde_json::Value>(&debug, "/debug/status").ok();
        let first = wait_until("a leader", || status()?["leader"].as_u64());
        let process = store.machines[first as usize - 1].process.take().unwrap();
        let stop = Command::new("kill").arg(process.child.id().to_string()).status();
        assert!(stop.unwrap().success());
        assert_eq!(process.wait(), Some(0));
        let log = store.machines[first as usize - 1].log();
        assert!(log.contains("other nodes lead all groups"), "{log}");
        let via = store.machines[first as usize % 3].resp();
        wait_until("the refusal names only the stopped node", || {
            let (code, said) = store.with(&store.url, &format!("may-stop --node {via}"));
            assert_ne!(code, 0, "{said}");
            // A node that has joined is named with its generation, as `n2.1`.
            let names_it = said.replace(".1", "").contains(&format!("n{first} is down"));
            (code == 1 && names_it).then_some(())
        });
        store.ok(&format!("may-stop n{first} --wait --node {via}"));
    });
}

#[test]
fn repeated_init_founds_no_second_cluster_beside_a_running_node() {
    let dir = TempDir::new().unwrap();
    let listens = [(); 3].map(|()| free_address());
    let mut first = Machine { dir: dir.path().join("quorate-node"), listens, process: None };
    first.start(&["init"]);
    first.event("ready");
    let (code, _, said) = run(quorate().arg("init").current_dir(dir.path()));
    assert!(code == Some(1) && said.contains("a node runs in quorate-node"), "{code:?}: {said}");
    assert!(!dir.path().join("quorate-node-2").exists());
}

#[test]
fn node_that_joins_on_loopback_listens_at_the_address_that_it_advertises() {
    let store = Store::found(&[]);
    let mut machine = store.machine("second");
    let log = fs::File::create(machine.dir.with_extension("log")).unwrap();
    let join = ["join", &store.token, "--json", "--advertise", "127.97.0.2", "--dir"];
    let child = quorate().args(join).arg(&machine.dir).stdout(log).spawn().unwrap();
    machine.process = Some(NodeProcess { child });
    assert!(machine.event("ready")["peer"].as_str().unwrap().starts_with("127.97.0.2:"));
    machine.event("member");
}
