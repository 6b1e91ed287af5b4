//! TLS with real processes and common clients, starting from `quorate certs`.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::Ordering::SeqCst,
};

use quorate_node::config::{Engine, TlsConfig, TlsMode};
use quorate_test_support::tools::installed;

use crate::common::{
    Cluster, NodeProcess,
    clients::output_of,
    load::{Load, clients, judge},
    quorate, run, wait_until,
};

/// Makes certificates for all nodes of a cluster.
pub(crate) fn certify(cluster: &Cluster, dir: &Path) {
    let nodes = cluster.configs.iter().map(|config| {
        format!("{}={},{}", config.node, config.listen_resp.ip(), config.listen_peer.ip())
    });
    output_of(quorate().arg("certs").args(nodes).arg("--dir").arg(dir));
}

pub(crate) fn tls(dir: &Path, node: u32, clients: TlsMode, nodes: TlsMode) -> Option<TlsConfig> {
    let file = |name: String| dir.join(name);
    let (ca, certificate) = (file("ca.crt".into()), file(format!("n{node}.crt")));
    Some(TlsConfig { ca, certificate, key: file(format!("n{node}.key")), clients, nodes })
}

/// Runs `quorate get`, with TLS if `ca` is given.
fn get(cluster: &Cluster, i: usize, ca: Option<&PathBuf>) -> (Option<i32>, String) {
    let mut get = quorate();
    get.args(["get", "key", "--node", &cluster.resp(i).to_string()]);
    ca.map(|ca| get.arg("--ca").arg(ca));
    let (code, out, err) = run(&mut get);
    (code, out + &err)
}

/// Starts a node that requires TLS and holds a value. Also returns the certificate directory.
pub(crate) fn encrypted_node() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::of(Engine::Paxos, 1).fixed("the certificates of named nodes");
    let dir = cluster.dir.path().join("certs");
    certify(&cluster, &dir);
    cluster.configs[0].tls = tls(&dir, 1, TlsMode::Require, TlsMode::Require);
    cluster.start(0);
    let address = cluster.resp(0).to_string();
    wait_until("a write", || {
        let put = ["put", "key", "value", "--node", &address, "--ca"];
        (run(quorate().args(put).arg(dir.join("ca.crt"))).0 == Some(0)).then_some(())
    });
    (cluster, dir)
}

/// Enables TLS one node at a time under load. The history must be linearizable.
#[test]
fn tls_can_be_enabled_while_the_cluster_serves() {
    let mut cluster = Cluster::of(Engine::Raft, 3).fixed("the certificates of named nodes").ready();
    let dir = cluster.dir.path().join("certs");
    certify(&cluster, &dir);
    let nodes: Vec<_> = (0..3).map(|i| cluster.resp(i)).collect();
    let load = Load::new();
    let threads = clients(&load, 4, &nodes, 3, 6);
    for mode in [TlsMode::Prefer, TlsMode::Require] {
        for i in 0..3 {
            cluster.kill(i);
            cluster.configs[i].tls = tls(&dir, i as u32 + 1, TlsMode::Prefer, mode);
            cluster.start(i);
            cluster.wait_ready();
            let before = load.acknowledged.load(SeqCst);
            wait_until("writes", || (load.acknowledged.load(SeqCst) > before + 50).then_some(()));
        }
    }
    load.stop.store(true, SeqCst);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    judge(&load);
    assert!(!cluster.log(2).contains("is not encrypted"), "{}", cluster.log(2));
}

/// After a switch to another CA, clients that trust only the new CA can connect.
#[test]
fn certificates_are_renewed_without_a_restart() {
    let (cluster, dir) = encrypted_node();
    let (ca, former) = (dir.join("ca.crt"), cluster.dir.path().join("former.crt"));
    let (code, said) = get(&cluster, 0, None);
    assert!(code == Some(1) && said.contains("encrypted connections only"), "{code:?} {said}");
    if installed("redis-cli") {
        let port = cluster.resp(0).port().to_string();
        let host = cluster.resp(0).ip().to_string();
        let mut cli = Command::new("redis-cli");
        cli.args(["-h", &host, "-p", &port, "--tls", "--cacert"]).arg(&ca);
        assert_eq!(output_of(cli.args(["get", "key"])), "value\n");
    }
    fs::copy(&ca, &former).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    certify(&cluster, &dir);
    let (code, said) = get(&cluster, 0, Some(&ca));
    assert!(code == Some(4) && said.contains("UnknownIssuer"), "{code:?} {said}");
    let node = cluster.running[0].as_ref().unwrap().child.id().to_string();
    output_of(Command::new("kill").args(["-HUP", &node]));
    wait_until("the new certificate", || (get(&cluster, 0, Some(&ca)).0 == Some(0)).then_some(()));
    assert_eq!(
        get(&cluster, 0, Some(&former)).0,
        Some(4),
        "the former authority has not signed it"
    );
}

/// A node reports its missing certificate, and gets the same number when it retries.
#[test]
fn a_node_joins_a_cluster_that_encrypts() {
    let (mut cluster, dir) = encrypted_node();
    let home = cluster.dir.path().join("joined");
    let mut join = quorate();
    join.args(["node", "--join", &cluster.resp(0).to_string(), "--certs"]).arg(&dir);
    join.arg("--dir").arg(&home);
    let (code, out, err) = run(&mut join);
    assert!(code == Some(1) && err.contains("quorate certs 2="), "{code:?} {out} {err}");
    let node = format!("2={}", cluster.resp(0).ip());
    output_of(quorate().args(["certs", &node, "--dir"]).arg(&dir));
    let log = fs::File::create(cluster.dir.path().join("joined.log")).unwrap();
    let child = join.stdin(Stdio::null()).stdout(log.try_clone().unwrap());
    let child = child.stderr(log).spawn().unwrap();
    cluster.running.push(Some(NodeProcess { child }));
    let log = || fs::read_to_string(cluster.dir.path().join("joined.log")).unwrap();
    wait_until("a member", || log().contains("node 2 is a member now").then_some(()));
}

/// One flag enables TLS in a local cluster, and the printed client command works.
#[test]
fn a_local_cluster_encrypts_when_asked_to() {
    if !installed("redis-cli") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate();
    command.args(["local", "--tls", "--json", "--port", "0", "--dir"]).arg(dir.path().join("home"));
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut local = NodeProcess { child };
    let mut shown = None;
    let lines = BufReader::new(local.child.stdout.take().unwrap()).lines();
    for line in lines.map_while(Result::ok) {
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        let note =
            line["text"].as_str().and_then(|text| text.strip_prefix("clients may encrypt: "));
        shown = shown.or(note.map(str::to_string));
        if line["event"] == "ready" {
            break;
        }
    }
    let shown = shown.expect("it says how to connect");
    let told = output_of(Command::new("sh").args(["-c", &format!("{shown} set key value")]));
    output_of(Command::new("kill").args(["-INT", &local.child.id().to_string()]));
    local.child.wait().unwrap();
    assert_eq!(told, "OK\n");
}
