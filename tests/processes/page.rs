//! Tests a node's web page in a real browser, under load and while nodes are killed.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Output, Stdio},
    sync::atomic::Ordering::SeqCst,
};

use crate::{
    common::{
        Cluster,
        clients::browser,
        load::{Load, clients},
        quorate, run,
    },
    growth,
};

/// Each client's pause between operations, in milliseconds. It leaves CPU time for the browser.
const PACE_MS: u64 = 20;

/// Builds the command for a script in the `page` folder. The caller adds the page's address.
/// A soak's screenshots go to `target/tmp/page`.
fn script(name: &str) -> Option<Command> {
    let (modules, browser) = browser()?;
    let pictures = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page");
    fs::create_dir_all(&pictures).unwrap();
    let mut command = Command::new("node");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/page").join(name));
    command.arg(modules).arg(browser).arg(pictures);
    Some(command)
}

/// Runs a script to its end. The error is what it has said.
fn play(script: &mut Command) -> Result<(), String> {
    let Output { status, stderr, .. } = script.output().unwrap();
    status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&stderr).into())
}

fn address(cluster: &Cluster) -> String {
    format!("http://{}/", cluster.debug(0))
}

#[test]
fn web_page_shows_the_health_of_the_service() {
    let Some(mut script) = script("page.mjs") else { return };
    let mut cluster = Cluster::new(3).fixed("the page of three nodes").ready();
    let load = Load::new();
    load.pace_ms.store(PACE_MS, SeqCst);
    let nodes = [cluster.resp(0), cluster.resp(1)];
    let at_work = clients(&load, 4, &nodes, 1, 10);

    let mut looking =
        script.arg(address(&cluster)).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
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
fn web_page_shows_paused_moves_and_resumes_them() {
    let Some(mut script) = script("placement.mjs") else { return };
    let cluster = Cluster::new(3).fixed("a division").ready();
    let home = cluster.resp(0);
    growth::await_level(cluster.debug(0));
    let _four = growth::join(&cluster, home, &["four"]);
    growth::settled(home, 4);
    growth::operate(home, &["shards", "family", "forbid", "<b>cache:*"]);
    growth::operate(home, &["shards", "pause"]);
    std::thread::scope(|scope| {
        scope.spawn(|| growth::operate(home, &["members", "remove", "3"]));
        let played = play(script.arg(address(&cluster)));
        // Resume the moves, or the removal would never finish.
        growth::operate(home, &["shards", "resume"]);
        played.unwrap_or_else(|said| panic!("{said}"));
    });
}

#[test]
fn web_page_traces_a_write_and_injects_faults() {
    let Some(mut script) = script("inside.mjs") else { return };
    let cluster = Cluster::new(3).fixed("the page of three nodes").ready();
    let load = Load::new();
    // Send few enough commands that the trace has all their steps.
    load.pace_ms.store(5 * PACE_MS, SeqCst);
    let at_work = clients(&load, 1, &[cluster.resp(0)], 1, 10);
    let played = play(script.arg(address(&cluster)));
    load.stop.store(true, SeqCst);
    at_work.into_iter().for_each(|client| client.join().unwrap());
    played.unwrap_or_else(|said| panic!("{said}"));
}

/// A `quorate view`, which ends with the test.
struct Viewer(Child);

impl Viewer {
    /// Returns the viewer and the address of its page.
    fn open(file: &Path, flags: &[&str]) -> (Viewer, String) {
        let mut command = quorate();
        command.args(["view", "--json"]).arg(file).args(flags).stdout(Stdio::piped());
        let mut viewer = Viewer(command.spawn().unwrap());
        let line =
            BufReader::new(viewer.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let said: serde_json::Value = serde_json::from_str(&line).unwrap();
        (viewer, said["url"].as_str().expect(&line).into())
    }
}

impl Drop for Viewer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A stored schedule fails only with its planted bug, and only debug builds have planted bugs.
#[cfg(debug_assertions)]
#[test]
fn web_page_replays_a_regression_and_a_saved_trace() {
    let Some(mut script) = script("replay.mjs") else { return };
    let cluster = Cluster::new(3).fixed("the page of three nodes").ready();
    let (load, file) = (Load::new(), cluster.dir.path().join("trace.jsonl"));
    load.pace_ms.store(PACE_MS, SeqCst);
    let at_work = clients(&load, 1, &[cluster.resp(0)], 1, 10);
    let (code, out, err) = run(quorate()
        .args(["trace", "--seconds", "3", "--debug", &address(&cluster), "--out"])
        .arg(&file));
    load.stop.store(true, SeqCst);
    at_work.into_iter().for_each(|client| client.join().unwrap());
    assert_eq!(code, Some(0), "{out}{err}");
    let (_trace, saved) = Viewer::open(&file, &[]);
    let schedule = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/regressions/a-failed-sync-whose-blocks-are-still-read.json");
    let (_schedule, simulated) = Viewer::open(&schedule, &["--plant", "failed-sync-tried-again"]);
    play(script.args([simulated, saved])).unwrap_or_else(|said| panic!("{said}"));
}
