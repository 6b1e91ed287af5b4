//! Tests a node's web page in a real browser, under load and while nodes are killed.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
    sync::atomic::Ordering::SeqCst,
};

use crate::{
    common::{
        Cluster,
        clients::browser,
        load::{Load, clients},
    },
    growth,
};

/// Each client's pause between operations, in milliseconds. It leaves CPU time for the browser.
const PACE_MS: u64 = 20;

#[test]
fn the_page_says_how_the_service_is() {
    let Some((modules, browser)) = browser() else { return };
    let pictures = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page");
    fs::create_dir_all(&pictures).unwrap();
    let mut cluster = Cluster::started(3);
    let load = Load::new();
    load.pace_ms.store(PACE_MS, SeqCst);
    let nodes = [cluster.resp(0), cluster.resp(1)];
    let at_work = clients(&load, 4, &nodes, 1, 10);

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/page/page.mjs");
    let mut looking = Command::new("node")
        .arg(script)
        .arg(modules)
        .arg(browser)
        .arg(format!("http://{}/", cluster.debug(0)))
        .arg(&pictures)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut go_on = looking.stdin.take().unwrap();
    let mut seen = BufReader::new(looking.stdout.take().unwrap()).lines();
    let mut expect = |text: &str| {
        let line = seen.next().map(|line| line.unwrap());
        assert_eq!(line.as_deref(), Some(text), "see what the browser's script said above");
    };
    expect("all nodes answer");
    cluster.kill(2);
    writeln!(go_on).unwrap();
    expect("node 3 does not answer");
    cluster.kill(0);
    writeln!(go_on).unwrap();
    expect("the node of the page does not answer");
    cluster.start(0);
    writeln!(go_on).unwrap();
    expect("it answers again");
    // The script reads its input until EOF.
    drop(go_on);
    assert!(looking.wait().unwrap().success());

    load.stop.store(true, SeqCst);
    at_work.into_iter().for_each(|client| client.join().unwrap());
}

#[test]
fn the_page_shows_what_moves_and_resumes_it() {
    let Some((modules, browser)) = browser() else { return };
    let pictures = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page");
    fs::create_dir_all(&pictures).unwrap();
    let cluster = Cluster::started(3);
    let home = cluster.resp(0);
    growth::await_level(cluster.debug(0));
    let _four = growth::join(&cluster, home, &["four"]);
    growth::settled(home, 4);
    growth::operate(home, &["shards", "pause"]);
    std::thread::scope(|scope| {
        scope.spawn(|| growth::operate(home, &["members", "remove", "3"]));
        let mut script = Command::new("node");
        script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/page/placement.mjs"));
        script
            .arg(modules)
            .arg(browser)
            .arg(format!("http://{}/", cluster.debug(0)))
            .arg(&pictures);
        let has_passed = script.status().unwrap().success();
        // Otherwise the removal would wait for ever.
        growth::operate(home, &["shards", "resume"]);
        assert!(has_passed, "see what the browser's script said above");
    });
}
