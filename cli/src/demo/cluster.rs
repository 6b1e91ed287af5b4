//! The demo's cluster: a `quorate local` process that exits with the demo.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_dashboard::{ReplicaView, Replicas};
use quorate_node::config::Engine;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use crate::exit::Failure;
use crate::{clock, inspect};

/// The timeout for one change of the cluster.
const PATIENCE: Duration = Duration::from_secs(60);

/// A node's addresses.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Node {
    pub(super) node: u32,
    pub(super) resp: String,
    pub(super) debug: String,
}

#[derive(Deserialize)]
struct Ready {
    nodes: Vec<Node>,
}

pub(super) struct Cluster {
    process: Child,
    pub(super) nodes: Vec<Node>,
}

impl Cluster {
    /// Starts three nodes on free ports, and waits until they serve.
    pub(super) fn start(engine: Engine) -> Result<Cluster, Failure> {
        let failed = |error| Failure::refused(format!("the cluster cannot be started: {error}"));
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.args(["local", "--port", "0", "--json", "--engine", &engine.to_string()]);
        let mut process = command.stdout(Stdio::piped()).spawn().map_err(failed)?;
        let mut lines = BufReader::new(process.stdout.take().expect("it is piped"))
            .lines()
            .map_while(Result::ok);
        let mut cluster = Cluster { process, nodes: vec![] };
        let ready = lines.find_map(|line| serde_json::from_str::<Ready>(&line).ok());
        cluster.nodes = ready
            .ok_or(Failure::refused("the cluster has not started; `quorate local` says why"))?
            .nodes;
        // Drain the output, because a full pipe would block the process.
        std::thread::spawn(move || lines.count());
        Ok(cluster)
    }

    /// The client addresses of all nodes, beginning with this one.
    pub(super) fn addresses(&self, first: usize) -> String {
        let nodes = self.nodes.iter().cycle().skip(first).take(self.nodes.len());
        nodes.map(|node| node.resp.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Waits until `find` finds something among the replicas, as `via` reports them.
    pub(super) fn wait<T>(
        &self,
        via: &Node,
        what: &str,
        find: impl Fn(&[(u32, ReplicaView)]) -> Option<T>,
    ) -> Result<T, Failure> {
        let begun = clock::now();
        while begun.elapsed() < PATIENCE {
            let nodes = inspect::get::<Replicas>(&via.debug, "groups")
                .map_or(vec![], |answers| answers.nodes);
            let replicas = nodes
                .into_iter()
                .filter_map(|node| Some((node.node.0, node.view?.replicas.pop()?)));
            if let Some(found) = find(&replicas.collect::<Vec<_>>()) {
                return Ok(found);
            }
            clock::pause(Duration::from_millis(20));
        }
        Err(Failure::refused(format!("the demo has waited {PATIENCE:?} until {what}, in vain")))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The process removes its directory on this signal. It may already have exited.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}
