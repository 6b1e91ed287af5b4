//! Tests node metrics, and that `packaging/monitoring` uses only existing metrics and labels.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use quorate_node::config::{Engine, TlsMode};
use serde_json::Value;
use yaml_rust2::{Yaml, YamlLoader};

use crate::{
    common::{Cluster, http_post, metric, wait_until},
    encryption::{certify, tls},
};

/// Labels that Prometheus adds.
const ADDED: [&str; 2] = ["job", "instance"];
/// PromQL keywords that take a list of labels.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
const OPERATORS: [&str; 5] = ["and", "or", "unless", "bool", "offset"];

fn scrape(cluster: &Cluster, i: usize) -> String {
    crate::common::scrape(cluster.debug(i))
}

/// The samples of a scrape: the values of each label, by metric.
#[derive(Default)]
struct Scrape(BTreeMap<String, BTreeMap<String, BTreeSet<String>>>);

impl Scrape {
    fn read(text: &str) -> Scrape {
        let mut exported = Scrape::default();
        for line in text.lines().filter(|line| line.starts_with("quorate_")) {
            let (name, rest) = line.split_once('{').expect("each sample has the label `node`");
            let (labels, _) = rest.rsplit_once('}').expect("labels end");
            let metric = exported.0.entry(name.to_string()).or_default();
            for label in labels.split("\",") {
                let (label, value) = label.split_once("=\"").expect("a label has a value");
                let value = value.trim_end_matches('"').to_string();
                metric.entry(label.to_string()).or_default().insert(value);
            }
        }
        exported
    }

    fn has_label(&self, label: &str) -> bool {
        ADDED.contains(&label) || self.0.values().any(|labels| labels.contains_key(label))
    }

    /// Panics if an expression uses an unknown metric, label or label value.
    fn check(&self, expression: &str) {
        let tokens = tokens(expression);
        let mut rest = &tokens[..];
        let mut metrics = 0;
        while let [first, after @ ..] = rest {
            rest = after;
            let Token::Word(word) = first else { continue };
            let begins = |sign| rest.first() == Some(&Token::Sign(sign));
            if GROUPINGS.contains(&word.as_str()) {
                let end = rest.iter().position(|token| *token == Token::Sign(')'));
                let (labels, after) = rest.split_at(end.expect("a list of labels ends"));
                for token in labels {
                    if let Token::Word(label) = token {
                        assert!(self.has_label(label), "no label `{label}`: {expression}");
                    }
                }
                rest = after;
                continue;
            }
            let is_aggregation =
                matches!(rest, [Token::Word(next), ..] if next == "by" || next == "without");
            if begins('(') || is_aggregation || OPERATORS.contains(&word.as_str()) {
                continue;
            }
            metrics += 1;
            let labels = self.0.get(word);
            assert!(word == "up" || labels.is_some(), "no metric `{word}`: {expression}");
            if begins('{') {
                let end = rest.iter().position(|token| *token == Token::Sign('}'));
                let (matchers, after) = rest.split_at(end.expect("labels end"));
                rest = after;
                check_matchers(matchers, labels.unwrap_or(&BTreeMap::new()), expression);
            }
        }
        assert!(metrics > 0, "it names no metric: {expression}");
    }
}

fn check_matchers(
    matchers: &[Token],
    labels: &BTreeMap<String, BTreeSet<String>>,
    expression: &str,
) {
    let mut label = "";
    for token in matchers {
        match token {
            Token::Word(word) => label = word,
            Token::Text(_) if ADDED.contains(&label) => {}
            Token::Text(wanted) => {
                let values = labels.get(label);
                let values =
                    values.unwrap_or_else(|| panic!("it has no label `{label}`: {expression}"));
                for value in wanted.split('|') {
                    assert!(values.contains(value), "no {label}=\"{value}\": {expression}");
                }
            }
            Token::Sign(_) => {}
        }
    }
}

#[derive(Debug, PartialEq)]
enum Token {
    Word(String),
    Text(String),
    Sign(char),
}

/// Tokenizes a PromQL expression, dropping numbers and durations.
fn tokens(expression: &str) -> Vec<Token> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let (mut tokens, mut rest) = (vec![], expression);
    while let Some(first) = rest.chars().next() {
        let len = match first {
            '"' => 2 + rest[1..].find('"').expect("a text ends"),
            '[' => 1 + rest.find(']').expect("a span of time ends"),
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(len);
        rest = after;
        match first {
            '"' => tokens.push(Token::Text(token.trim_matches('"').to_string())),
            '[' => {}
            _ if first.is_ascii_digit() || first.is_whitespace() => {}
            _ if is_word(first) => tokens.push(Token::Word(token.to_string())),
            _ => tokens.push(Token::Sign(first)),
        }
    }
    tokens
}

/// Returns the word after each occurrence of `start`.
fn named<'a>(text: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    text.split(start).skip(1).map(move |rest| rest.trim_start().split(is_end).next().unwrap_or(""))
}

fn check_alert(exported: &Scrape, rule: &Yaml) {
    let text = |value: &Yaml, what: &str| {
        let text = value.as_str().unwrap_or_else(|| panic!("no {what}: {rule:?}"));
        assert!(!text.trim().is_empty(), "an empty {what}: {rule:?}");
        text.to_string()
    };
    exported.check(&text(&rule["expr"], "expression"));
    text(&rule["labels"]["severity"], "severity");
    for what in ["summary", "description"] {
        let text = text(&rule["annotations"][what], what);
        for label in named(&text, "$labels.") {
            assert!(exported.has_label(label), "no label `{label}`: {text}");
        }
    }
}

fn check_panel(exported: &Scrape, panel: &Value) {
    if panel["type"] == "row" {
        return;
    }
    let targets = panel["targets"].as_array().expect("a panel shows something");
    assert!(!targets.is_empty(), "{panel}");
    for target in targets {
        exported.check(target["expr"].as_str().expect("an expression is text"));
        for label in named(target["legendFormat"].as_str().unwrap_or_default(), "{{") {
            assert!(exported.has_label(label), "no label `{label}`: {target}");
        }
    }
}

#[test]
fn alerts_and_dashboard_use_only_exported_metrics() {
    let mut cluster = Cluster::of(Engine::Paxos, 2).fixed("the certificates of named nodes");
    let certificates = cluster.dir.path().join("certs");
    certify(&cluster, &certificates);
    for config in &mut cluster.configs {
        config.tls = tls(&certificates, config.node, TlsMode::Prefer, TlsMode::Require);
    }
    cluster.start_all();
    let exported = Scrape::read(&scrape(&cluster, 0));

    let read = |name: &str| {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/monitoring");
        fs::read_to_string(dir.join(name)).unwrap()
    };
    let alerts = YamlLoader::load_from_str(&read("alerts.yml")).unwrap();
    let groups = alerts[0]["groups"].as_vec().expect("a list of groups");
    let rules = groups.iter().flat_map(|group| group["rules"].as_vec().expect("a list of rules"));
    let mut names = BTreeSet::new();
    for rule in rules {
        check_alert(&exported, rule);
        let name = rule["alert"].as_str().expect("an alert has a name");
        assert!(names.insert(name), "twice: {name}");
    }
    assert!(names.len() > 10, "{names:?}");

    let board: Value = serde_json::from_str(&read("grafana.json")).unwrap();
    board["panels"].as_array().unwrap().iter().for_each(|panel| check_panel(&exported, panel));
    let variables = board["templating"]["list"].as_array().unwrap();
    let queries = variables.iter().filter_map(|variable| variable["query"]["query"].as_str());
    for query in queries {
        let metric =
            named(query, "label_values(").next().expect("it asks for the values of a label");
        assert!(exported.0.contains_key(metric), "no metric `{metric}`: {query}");
    }
}

#[test]
fn query_check_rejects_unknown_metrics_and_labels() {
    let exported = Scrape::read(
        "quorate_errors_total{node=\"n1\",kind=\"OOM\"} 1\nquorate_keys{node=\"n1\"} 3\n",
    );
    for good in [
        "sum by (job, kind) (rate(quorate_errors_total{kind=~\"OOM\",job=\"x\"}[5m])) > 1e9",
        "quorate_keys < on (node) group_left () max without (kind) (quorate_errors_total offset 2m)",
        "up{job=\"quorate\"} == 0",
    ] {
        exported.check(good);
    }
    for bad in [
        "quorate_key",
        "quorate_keys{kind=\"OOM\"}",
        "quorate_errors_total{kind=~\"OOM|NONE\"}",
        "sum by (peer) (quorate_keys)",
        "1 + 2",
    ] {
        let checked = std::panic::catch_unwind(|| exported.check(bad));
        assert!(checked.is_err(), "{bad}");
    }
}

#[test]
fn each_stage_of_a_write_is_measured() {
    const PUTS: u32 = 100;
    // With more nodes, a write need not pass every stage at the first.
    let cluster = Cluster::new(1).fixed("one group's metrics").ready();
    let mut connection = cluster.connect(0);
    for i in 0..PUTS {
        redis::cmd("SET").arg("k").arg(i).exec(&mut connection).unwrap();
    }
    assert!(redis::cmd("INCR").exec(&mut connection).is_err(), "it has no key");
    // Once this reply arrives, all earlier commands are counted.
    redis::cmd("GET").arg("k").exec(&mut connection).unwrap();
    let text = scrape(&cluster, 0);
    let value = |name: &str, label: &str| metric(&text, &format!("quorate_{name}"), label);
    let puts = f64::from(PUTS);
    assert_eq!(value("gateway_command_duration_seconds_count", "access=\"write\""), puts);
    assert_eq!(value("gateway_errors_total", "kind=\"ERR\""), 1.0);
    for stage in ["queued", "chosen", "applied"] {
        let label = format!("stage=\"{stage}\"");
        let count = value("rsm_stage_duration_seconds_count", &label);
        assert!(count >= puts, "{count} of {stage}");
        assert!(value("rsm_stage_duration_seconds_sum", &label) > 0.0, "{stage}");
    }
    let syncs = value("journal_sync_duration_seconds_count", "");
    assert!(syncs >= puts && value("journal_sync_duration_seconds_sum", "") > 0.0, "{syncs} syncs");
    assert_eq!(value("group_keys", "group=\"g1\""), 1.0);
    assert!(
        value("store_memory_bytes", "") > value("group_bytes", ""),
        "a key takes more than itself"
    );
    assert!(value("gateway_clients", "") >= 1.0);
    assert!(value("process_memory_bytes", "") > 1e6 && value("disk_available_bytes", "") > 1e6);
    http_post(cluster.debug(0), "/debug/checkpoint").expect("it is asked");
    wait_until("a snapshot that is measured", || {
        let text = scrape(&cluster, 0);
        let value =
            |end| metric(&text, &format!("quorate_rsm_snapshot_duration_seconds_{end}"), "");
        (value("count") >= 1.0 && value("sum") > 0.0).then_some(())
    });
}

#[test]
fn metrics_show_a_lost_majority() {
    let mut cluster = Cluster::new(3).fixed("one group's metrics").ready();
    let links_and_majority = |cluster: &Cluster| {
        let text = scrape(cluster, 0);
        let value = |name: &str| metric(&text, name, "");
        (value("quorate_cluster_link_up"), value("quorate_group_majority_reachable"))
    };
    wait_until("two links", || (links_and_majority(&cluster) == (2.0, 1.0)).then_some(()));
    cluster.kill(1);
    wait_until("one link", || (links_and_majority(&cluster) == (1.0, 1.0)).then_some(()));
    cluster.kill(2);
    wait_until("no majority", || (links_and_majority(&cluster) == (0.0, 0.0)).then_some(()));
}

/// The INFO fields that Redis monitoring tools read.
#[test]
fn info_reports_databases_snapshots_and_replicas() {
    let cluster = Cluster::started(3);
    let mut client = cluster.connect(0);
    for (database, key) in [(0, "a"), (0, "b"), (3, "c"), (15, "d")] {
        redis::cmd("SELECT").arg(database).exec(&mut client).unwrap();
        redis::cmd("SET").arg(key).arg("v").exec(&mut client).unwrap();
    }
    redis::cmd("EXPIRE").arg("d").arg(1000).exec(&mut client).unwrap();
    let mut info =
        |section: &str| -> String { redis::cmd("INFO").arg(section).query(&mut client).unwrap() };
    let lines = "db0:keys=2,expires=0\r\ndb3:keys=1,expires=0\r\ndb15:keys=1,expires=1\r\n";
    wait_until("the keys of each database", || {
        (info("keyspace") == format!("# Keyspace\r\n{lines}")).then_some(())
    });
    assert!(info("replication").contains("\r\nconnected_slaves:2\r\n"));
    let mut number = |section: &str, name: &str| -> u64 {
        let text = info(section);
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
        line.expect(name).parse().expect(name)
    };
    assert!(number("memory", "total_system_memory") > number("memory", "used_memory"));
    assert_eq!(number("clients", "maxclients"), 1000);
    let (saves, saved_at) =
        (number("persistence", "rdb_saves"), number("persistence", "rdb_last_save_time"));
    wait_until("everything is in a snapshot", || {
        http_post(cluster.debug(0), "/debug/checkpoint")?;
        let is_saved = number("persistence", "rdb_saves") > saves;
        (is_saved && number("persistence", "rdb_changes_since_last_save") == 0).then_some(())
    });
    assert!(number("persistence", "rdb_last_save_time") >= saved_at);
}
