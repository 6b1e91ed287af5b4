//! `quorate rotate-ca`, and what becomes of a removed node's files.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use quorate_test_support::tools::installed;
use quorate_tools::doctor::cures;

use crate::{
    advice::{advice_of, old_authority},
    common::{joiner::REMOVED, pause, quorate, run, wait_until},
    setup::Store,
};

fn certs(store: &Store, i: usize) -> PathBuf {
    store.machines[i].dir.join("certs")
}

fn copy_ca(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    ["ca.crt", "ca.key"]
        .iter()
        .for_each(|name| _ = fs::copy(from.join(name), to.join(name)).unwrap());
}

fn doctor(store: &Store, i: usize) -> Vec<String> {
    advice_of(
        quorate()
            .env("QUORATE_URL", &store.url)
            .args(["doctor", "--config"])
            .arg(store.machines[i].dir.join("node.toml")),
    )
}

/// Whether OpenSSL accepts a node with this CA.
fn is_accepted(store: &Store, ca: &Path) -> bool {
    let (host, port) = store.machines[0]
        .resp()
        .rsplit_once(':')
        .map(|(a, b)| (a.to_string(), b.to_string()))
        .unwrap();
    let mut ping = Command::new("redis-cli");
    run(ping.args(["--tls", "-h", &host, "-p", &port, "--cacert"]).arg(ca).arg("ping"))
        .1
        .contains("NOAUTH")
}

fn restart(store: &mut Store, i: usize) {
    let url = store.url.clone();
    store.machines[i].start(&["join", &url]);
}

fn is_linked(store: &Store, node: &str) -> bool {
    let health = store.json("status")["health"].clone();
    health["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .any(|it| it["node"].as_u64() == node.parse().ok() && it["answers"] == true)
}

#[test]
fn ca_is_rotated_under_load_while_a_node_is_down() {
    // Earlier versions made CAs that may sign no other.
    let own = tempfile::tempdir().unwrap();
    old_authority(own.path(), 20);
    let former = own.path().join("former");
    copy_ca(own.path(), &former);
    let mut store = Store::found(&["--certs", own.path().to_str().unwrap()]);
    (0..3).for_each(|_| store.join(&[]));
    store.ok("members remove 4");
    assert_eq!(store.machines[3].process.take().unwrap().wait(), Some(REMOVED));
    assert!(!fs::read_to_string(certs(&store, 3).join("ca.key")).unwrap().contains("PRIVATE KEY"));
    restart(&mut store, 3);
    assert_eq!(store.machines[3].process.take().unwrap().wait(), Some(REMOVED));
    assert!(doctor(&store, 1).contains(&cures::ROTATE.into()), "the CA expires");
    assert_eq!(store.with(&store.token, "rotate-ca").0, 1, "a token has no such right");

    store.machines[2].process = None;
    let (url, via, ends) = (store.url.clone(), store.machines[1].resp(), AtomicBool::new(false));
    let rotated = thread::scope(|scope| {
        // Each command is a new connection, with the former CA.
        let load = scope.spawn(|| {
            let append = |_: &u64| {
                run(quorate().env("QUORATE_URL", &url).args(["append", "log", "x", "--node", &via]))
            };
            (0..)
                .take_while(|_| !ends.load(SeqCst))
                .map(|at| append(&at))
                .inspect(|it| assert_eq!(it.0, Some(0), "{it:?}"))
                .count()
        });
        let rotating =
            scope.spawn(|| run(quorate().env("QUORATE_URL", &url).args(["rotate-ca", "--json"])));
        let has_both = || {
            fs::read_to_string(certs(&store, 1).join("ca.crt")).unwrap().matches("BEGIN").count()
                == 2
        };
        wait_until("both CAs", || has_both().then_some(()));
        assert!(doctor(&store, 1).contains(&cures::ROTATE.into()) && !rotating.is_finished());
        restart(&mut store, 2);
        let (code, rotated, said) = rotating.join().unwrap();
        ends.store(true, SeqCst);
        assert!(code == Some(0) && said.contains("waiting for n3"), "{rotated}{said}");
        let appended = load.join().unwrap();
        assert_eq!(store.ok("get log").trim().len(), appended);
        serde_json::from_str::<serde_json::Value>(&rotated).unwrap()
    });
    assert!(!doctor(&store, 1).contains(&cures::ROTATE.into()));
    if installed("redis-cli") {
        assert!(
            is_accepted(&store, &former.join("ca.crt"))
                && is_accepted(&store, &certs(&store, 2).join("ca.crt"))
        );
    }

    // Whoever has the former key poses as n3.
    store.url = rotated["url"].as_str().unwrap().into();
    store.machines[2].process = None;
    copy_ca(&former, &certs(&store, 2));
    store.machines[2].start(&["init"]);
    wait_until("a refusal", || {
        store.machines[0].log().contains("is refused: invalid peer certificate").then_some(())
    });
    assert!(!is_linked(&store, "3"));
    copy_ca(&certs(&store, 1), &certs(&store, 2));
    wait_until("n3 is back", || is_linked(&store, "3").then_some(()));
}

#[test]
fn ca_is_rotated_at_once_without_a_node_that_is_down() {
    let mut store = Store::three(&[]);
    let former = store.dir.path().join("former");
    copy_ca(&certs(&store, 0), &former);
    store.machines[2].process = None;
    let rotated = store.json("rotate-ca --now");
    assert_eq!(rotated["left_out"], serde_json::json!(["n3"]));
    assert!(!installed("redis-cli") || is_accepted(&store, &former.join("ca.crt")));
    store.url = rotated["url"].as_str().unwrap().into();
    let saved = store.machines[0].dir.join("url");
    assert!(
        fs::read_to_string(&saved)
            .unwrap()
            .trim()
            .ends_with(rotated["fingerprint"].as_str().unwrap())
    );
    // Its first line still starts a node.
    let token = store.token.clone();
    store.machines[1].process = None;
    store.machines[1].start(&["join", &token]);
    store.machines[2].start(&["join", &token]);
    for i in [2, 0] {
        wait_until("the advice", || {
            doctor(&store, i).contains(&cures::COPY_CA.into()).then_some(())
        });
    }
    assert!(!doctor(&store, 2).contains(&cures::START_OTHERS.into()));
    copy_ca(&certs(&store, 1), &certs(&store, 2));
    wait_until("n3 is back", || is_linked(&store, "3").then_some(()));
    assert!([2, 0].iter().all(|i| !doctor(&store, *i).contains(&cures::COPY_CA.into())));
    store.token = store.json("token create")["url"].as_str().unwrap().into();
    store.join(&[]);
    store.url = store.json("rotate-ca")["url"].as_str().unwrap().into();
    wait_until("all have links", || {
        ["2", "3", "4"].iter().all(|it| is_linked(&store, it)).then_some(())
    });
    store.machines[1].process = None;
    store.machines[1].start(&["join", &token]);
    store.ok(&format!("members remove 1 --node {}", store.machines[3].resp()));
    assert_eq!(store.machines[0].process.take().unwrap().wait(), Some(REMOVED));
    assert!(!saved.exists(), "it has the password");
    assert!(!fs::read_to_string(certs(&store, 0).join("ca.key")).unwrap().contains("PRIVATE KEY"));
}

/// A lost link would start elections, and the nodes would refuse commands meanwhile.
#[test]
fn rotation_loses_no_link() {
    let mut store = Store::three(&[]);
    wait_until("all have links", || {
        ["2", "3"].iter().all(|it| is_linked(&store, it)).then_some(())
    });
    let losses = |store: &Store| {
        Vec::from_iter(store.machines.iter().map(|it| it.log().matches("link lost").count()))
    };
    let before = losses(&store);
    for _ in 0..3 {
        let (url, ends) = (store.url.clone(), AtomicBool::new(false));
        let write = |node: &str| {
            while !ends.load(SeqCst) {
                let done = run(quorate()
                    .env("QUORATE_URL", &url)
                    .args(["append", "log", "x", "--node", node]));
                assert_eq!(done.0, Some(0), "{done:?}");
            }
        };
        let nodes = Vec::from_iter(store.machines.iter().map(|it| it.resp()));
        let (_, rotated, _) = thread::scope(|scope| {
            nodes.iter().for_each(|node| _ = scope.spawn(|| write(node)));
            let rotated = run(quorate().env("QUORATE_URL", &url).args(["rotate-ca", "--json"]));
            ends.store(true, SeqCst);
            rotated
        });
        let rotated: serde_json::Value = serde_json::from_str(&rotated).unwrap();
        store.url = rotated["url"].as_str().unwrap().into();
    }
    // A connection with the former CA would be closed by then.
    pause(quorate_cluster::HANDSHAKE_TIMEOUT.as_millis() as u64 + 500);
    assert_eq!(losses(&store), before);
}

#[test]
fn init_refuses_an_expired_ca() {
    let dir = tempfile::tempdir().unwrap();
    old_authority(&dir.path().join("certs"), -1);
    let listen = crate::common::free_address().to_string();
    let (code, _, said) =
        run(quorate().args(["init", "--listen-resp", &listen, "--dir"]).arg(dir.path()));
    assert!(code == Some(2) && said.contains("has expired"), "{said}");
}
