//! Troubleshooting tools: `quorate doctor` and node logs.

use std::{fs, process::Command};

use quorate_node::config::LogFormat;
use serde_json::Value as Json;

use crate::common::{Cluster, quorate, run, wait_until};

/// Runs the doctor on a node. Returns its exit code and findings.
pub(crate) fn examine(cluster: &Cluster, i: usize) -> (Option<i32>, Vec<Json>) {
    let mut doctor = quorate();
    doctor.args(["doctor", "--json", "--config"]).arg(cluster.config_file(i));
    let (code, out, err) = run(&mut doctor);
    let answer: Json = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}"));
    assert_eq!(answer["ok"], code == Some(0), "{out}");
    (code, answer["findings"].as_array().expect("a list").clone())
}

/// Runs the doctor until its findings are as expected. It reports a starved node as hanging.
fn examine_until(
    cluster: &Cluster,
    i: usize,
    is_expected: impl Fn(&[Json]) -> bool,
) -> (Option<i32>, Vec<Json>) {
    wait_until("the expected findings", || {
        let (code, findings) = examine(cluster, i);
        println!("{:?}", wrong(&findings));
        is_expected(&findings).then_some((code, findings))
    })
}

/// Returns the failed checks, each as `about: text`.
pub(crate) fn wrong(findings: &[Json]) -> Vec<String> {
    let wrong = findings.iter().filter(|finding| finding["state"] == "wrong");
    let shown = wrong.map(|finding| {
        assert!(finding["advice"].is_string(), "it says what to do: {finding}");
        format!("{}: {}", finding["about"], finding["text"]).replace('"', "")
    });
    shown.collect()
}

/// The log lines of a file, in JSON.
fn lines(path: &std::path::Path) -> Vec<Json> {
    let text = fs::read_to_string(path).unwrap_or_default();
    // The last line may be incomplete.
    let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
    whole.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn doctor_reports_real_problems_and_no_false_ones() {
    let mut cluster = Cluster::new(3).fixed("the findings about three nodes").ready();
    // Ignore resource shortages of the test machine.
    let of_machine = ["memory", "open files", "disk"];
    let of_quorate = |findings: &[Json]| -> Vec<String> {
        let mut wrong = wrong(findings);
        wrong.retain(|text| !of_machine.iter().any(|about| text.starts_with(about)));
        wrong
    };
    let (_, findings) = examine_until(&cluster, 0, |all| {
        of_quorate(all).is_empty() && all.iter().any(|it| it["text"] == "3 of 3 nodes are up")
    });
    let text = |about: &str| {
        let found = findings.iter().find(|finding| finding["about"] == about);
        found.map_or("", |finding| finding["text"].as_str().unwrap_or_default())
    };
    assert!(text("node").ends_with("and is ready"), "{findings:?}");
    assert_eq!(text("nodes"), "reached from here: n2, n3");
    assert_eq!(text("majority"), "3 of 3 nodes are up");
    // The state is spelled out, so it is readable on any terminal.
    wait_until("the state in words", || {
        let shown = run(quorate().args(["doctor", "--config"]).arg(cluster.config_file(0))).1;
        shown.contains("✓ ok     majority: 3 of 3").then_some(())
    });

    cluster.kill(0);
    let (code, findings) = examine_until(&cluster, 0, |all| of_quorate(all).len() == 1);
    assert_eq!((code, of_quorate(&findings)), (Some(1), vec!["node: it does not run".into()]));
    let down = format!("nodes: n1 does not answer at {}", cluster.configs[0].listen_peer);
    let (code, findings) = examine_until(&cluster, 1, |all| of_quorate(all).len() == 1);
    let found = of_quorate(&findings);
    assert!(code == Some(1) && found.len() == 1 && found[0].starts_with(&down), "{found:?}");

    cluster.wipe(0);
    let (code, findings) = examine_until(&cluster, 0, |all| of_quorate(all).len() == 2);
    let dir = cluster.configs[0].dir.display();
    let missing = format!("data: {dir} is not there, though the cluster is formed");
    assert_eq!(code, Some(1));
    assert_eq!(of_quorate(&findings), ["node: it does not run".to_string(), missing]);
    assert!(!cluster.configs[0].dir.exists(), "it changes nothing");
}

#[test]
fn doctor_reports_an_invalid_configuration() {
    let cluster = Cluster::new(1);
    let file = cluster.config_file(0);
    fs::write(&file, "no_such_key = 1").unwrap();
    let (code, out, _) = run(quorate().args(["doctor", "--config"]).arg(&file));
    assert!(code == Some(1) && out.contains("✗ wrong  configuration:"), "{out}");
}

#[test]
fn json_log_file_is_parseable_and_reopened_on_sighup() {
    let mut cluster = Cluster::new(1).fixed("one node's log file");
    let (log, renamed) = (cluster.dir.path().join("node.log"), cluster.dir.path().join("old.log"));
    cluster.configs[0].log_file = Some(log.clone());
    cluster.configs[0].log_format = Some(LogFormat::Json);
    cluster.start(0);
    cluster.wait_ready();
    let leader = wait_until("an election in the log", || {
        lines(&log).into_iter().find(|line| line["fields"]["message"] == "new leader")
    });
    assert_eq!((&leader["level"], &leader["fields"]["leader"]), (&"INFO".into(), &"n1".into()));
    assert_eq!(leader["target"], "quorate_rsm::actor");
    let time = leader["timestamp"].as_str().expect("a time");
    assert!(time.len() >= 20 && &time[10..11] == "T" && time.ends_with('Z'), "{time}");

    fs::rename(&log, &renamed).unwrap();
    cluster.configs[0].log = Some("quorate=debug".into());
    cluster.config_file(0);
    let id = cluster.running[0].as_ref().expect("it runs").child.id().to_string();
    assert!(Command::new("kill").args(["-HUP", &id]).status().unwrap().success());
    let is_told = |line: &Json| line["fields"]["message"].to_string().contains("SIGHUP");
    let told = wait_until("the new file", || lines(&log).into_iter().find(is_told));
    let said = told["fields"]["message"].as_str().unwrap_or_default();
    assert!(said.starts_with("SIGHUP: ") && said.ends_with("and has quorate=debug"), "{said}");
    assert!(!lines(&renamed).is_empty());
    let _: () = redis::cmd("SET").arg("k").arg("v").query(&mut cluster.connect(0)).unwrap();
}

#[test]
fn node_logs_to_stderr_if_its_log_file_cannot_be_opened() {
    let mut cluster = Cluster::new(1).fixed("one node's log file");
    cluster.configs[0].log_file = Some(cluster.dir.path().join("none/node.log"));
    cluster.start(0);
    cluster.wait_ready();
    wait_until("the log on standard error", || cluster.log(0).contains("new leader").then_some(()));
    assert!(cluster.log(0).contains("none/node.log cannot be opened"), "{}", cluster.log(0));
}
