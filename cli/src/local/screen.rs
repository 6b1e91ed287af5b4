//! The output of `quorate local`: text, or one JSON object per event.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::home::Home;
use super::ports::{Ports, reached};
use crate::exit::Kind;
use crate::output::{say_styled, table};

/// The colours of the node prefixes, used in rotation.
const COLOURS: [u8; 6] = [36, 33, 35, 32, 34, 31];

/// Prints the cluster's events.
#[derive(Clone, Debug)]
pub(crate) struct Screen {
    pub(crate) json: bool,
    pub(crate) colours: bool,
    /// The program name to use in example commands.
    pub(crate) program: String,
}

/// A row of the node table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeRow {
    pub(crate) node: u16,
    /// `None` if the process has exited or is not a child.
    pub(crate) pid: Option<u32>,
    /// The node is running, but this process did not start it.
    pub(crate) is_external: bool,
    pub(crate) ports: Ports,
    pub(crate) dir: PathBuf,
    pub(crate) config: PathBuf,
}

/// How a node's process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) node: u16,
    pub(crate) pid: u32,
    pub(crate) code: Option<i32>,
    pub(crate) signal: Option<i32>,
    /// The last line on the node's standard error.
    pub(crate) reason: String,
}

impl Screen {
    /// Reports that the cluster is starting.
    pub(crate) fn starting(&self, home: &Home) {
        let (dir, nodes, engine) = (home.path(), home.nodes(), home.engine());
        let layout = home.shard_layout();
        let event = json!({
            "event": "starting", "dir": dir, "nodes": nodes, "engine": engine,
            "new": home.is_new(), "temporary": home.is_temporary(), "sharding": layout,
        });
        let how = match (home.is_temporary(), home.is_new()) {
            (true, _) => "a fresh temporary directory, removed at the end; --dir keeps one",
            (false, true) => "new",
            (false, false) => "resumed",
        };
        let dir = dir.display();
        let word = if nodes == 1 { "node" } else { "nodes" };
        let shards = layout.map_or(String::new(), |layout| {
            format!(", {} groups for {} shards", layout.groups, layout.shards)
        });
        self.tell(event, || {
            format!("starting {nodes} {word} on {engine}{shards} in {dir} ({how})")
        });
    }

    /// Prints a notice.
    pub(crate) fn note(&self, text: &str) {
        self.tell(json!({ "event": "note", "text": text }), || text.to_string());
    }

    /// Prints a node's log line.
    pub(crate) fn log(&self, node: u16, line: &str) {
        let event = json!({ "event": "log", "node": node, "line": line });
        self.tell(event, || format!("{} {line}", self.prefix(node)));
    }

    /// Reports that a node exited unexpectedly.
    pub(crate) fn exited(&self, ended: &Ended, config: &Path) {
        let Ended { node, pid, code, signal, reason } = ended;
        let event = json!({
            "event": "node_exited", "node": node, "pid": pid, "code": code, "signal": signal,
            "reason": reason, "config": config,
        });
        self.tell(event, || {
            let how = match (code, signal) {
                (Some(code), _) => format!("has ended with exit code {code}"),
                (None, Some(signal)) => format!("was ended by signal {signal}"),
                (None, None) => "has ended".to_string(),
            };
            if *code == Some(Kind::Removed as i32) {
                return format!("{} {how}: it is no longer a member", self.prefix(*node));
            }
            let again = format!("{} node --config {}", self.program, config.display());
            format!("{} {how}. Start it again: {again}", self.prefix(*node))
        });
    }

    /// Reports that the cluster is available. `absent` describes the unresponsive nodes, with
    /// advice.
    pub(crate) fn ready(&self, nodes: &[NodeRow], took: Duration, absent: &[String]) {
        let took_ms = took.as_millis() as u64;
        let list: Vec<Json> = nodes.iter().map(NodeRow::to_json).collect();
        let event = json!({
            "event": "ready", "took_ms": took_ms, "nodes": list, "absent": absent,
        });
        self.tell(event, || {
            let rows: Vec<Vec<String>> = nodes.iter().map(NodeRow::to_row).collect();
            let head = ["node", "pid", "redis", "debug", "directory"];
            let (shown, next) = (table(&head, &rows), self.next(nodes));
            let absent: String = absent.iter().map(|line| format!("{line}\n")).collect();
            let gap = if absent.is_empty() { "" } else { "\n" };
            format!("ready in {:.1} s\n\n{shown}{gap}{absent}\n{next}", took.as_secs_f64())
        });
    }

    /// Reports that the nodes are stopping.
    pub(crate) fn stopping(&self) {
        self.tell(json!({ "event": "stopping" }), || "stopping".to_string());
    }

    /// Reports that all nodes have stopped. `removed` is the deleted directory, if any.
    pub(crate) fn stopped(&self, removed: Option<&Path>) {
        let event = json!({ "event": "stopped", "removed": removed });
        self.tell(event, || match removed {
            Some(dir) => format!("stopped; {} is removed", dir.display()),
            None => "stopped".to_string(),
        });
    }

    /// Returns example commands to try next.
    fn next(&self, nodes: &[NodeRow]) -> String {
        let program = &self.program;
        let mut alive = nodes.iter().filter(|node| node.pid.is_some() || node.is_external);
        let Some(first) = alive.next() else { return String::new() };
        let last = alive.next_back().unwrap_or(first);
        let address = |node: &NodeRow| reached(node.ports.resp);
        let all: Vec<String> = nodes.iter().map(|node| address(node).to_string()).collect();
        let mut lines = vec![
            match address(first).ip().to_string().as_str() {
                "127.0.0.1" => format!("redis-cli -p {}", first.ports.resp.port()),
                host => format!("redis-cli -h {host} -p {}", first.ports.resp.port()),
            },
            format!("{program} put greeting hello --node {}", address(first)),
            format!("{program} get greeting --node {}", address(last)),
            format!("{program} bench --node {}", all.join(",")),
            format!("curl -s http://{}/debug/actors", reached(first.ports.debug)),
            format!("{program} top --debug http://{}", reached(first.ports.debug)),
        ];
        if let (Some(pid), true) = (first.pid, nodes.len() > 2) {
            lines.push(format!("kill -9 {pid}    # node {}: the other nodes continue", first.node));
        }
        let mut text = "Try, in another terminal:\n".to_string();
        for line in lines {
            text += &format!("  {line}\n");
        }
        let which = match nodes.iter().any(|node| node.is_external) {
            true => "the nodes that were started here",
            false => "all nodes",
        };
        text + &format!("Ctrl-C stops {which}.\n")
    }

    fn prefix(&self, node: u16) -> String {
        let colour = COLOURS[usize::from(node - 1) % COLOURS.len()];
        match self.colours {
            true => format!("\x1b[{colour}mn{node} |\x1b[0m"),
            false => format!("n{node} |"),
        }
    }

    fn tell(&self, event: Json, text: impl FnOnce() -> String) {
        let line = if self.json { event.to_string() } else { text() };
        // The nodes keep running even if the output is closed.
        let _ = say_styled(&line);
    }
}

impl NodeRow {
    fn to_json(&self) -> Json {
        let Ports { resp, debug, peer } = self.ports;
        json!({
            "node": self.node, "pid": self.pid, "dir": self.dir, "config": self.config,
            "resp": reached(resp), "debug": format!("http://{}", reached(debug)),
            "peer": reached(peer),
        })
    }

    fn to_row(&self) -> Vec<String> {
        vec![
            self.node.to_string(),
            match self.pid {
                Some(pid) => pid.to_string(),
                None if self.is_external => "runs".into(),
                None => "ended".into(),
            },
            reached(self.ports.resp).to_string(),
            format!("http://{}", reached(self.ports.debug)),
            self.dir.display().to_string(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn screen() -> Screen {
        Screen { json: false, colours: false, program: "quorate".into() }
    }

    fn shown(node: u16) -> NodeRow {
        let ports = Ports::local(7000 + node, 7100 + node, 7200 + node);
        let dir = PathBuf::from(format!("/d/n{node}"));
        let (pid, config) = (Some(40 + u32::from(node)), dir.join("node.toml"));
        NodeRow { node, pid, is_external: false, ports, config, dir }
    }

    #[test]
    fn node_json_includes_addresses_paths_and_pid() {
        assert_eq!(
            shown(2).to_json().to_string(),
            r#"{"config":"/d/n2/node.toml","debug":"http://127.0.0.1:7102","dir":"/d/n2","#
                .to_string()
                + r#""node":2,"peer":"127.0.0.1:7202","pid":42,"resp":"127.0.0.1:7002"}"#
        );
    }

    #[test]
    fn suggested_commands_name_only_running_nodes() {
        let mut nodes = [shown(1), shown(2), shown(3)];
        nodes[2].pid = None;
        let text = screen().next(&nodes);
        assert!(text.contains("  redis-cli -p 7001\n"), "{text}");
        assert!(text.contains("  quorate get greeting --node 127.0.0.1:7002\n"), "{text}");
        assert!(text.contains("kill -9 41 "), "{text}");
    }

    #[test]
    fn log_prefixes_are_uncoloured_without_a_terminal() {
        assert_eq!(screen().prefix(3), "n3 |");
        let screen = Screen { colours: true, ..screen() };
        assert_eq!(screen.prefix(1), "\x1b[36mn1 |\x1b[0m");
    }
}
