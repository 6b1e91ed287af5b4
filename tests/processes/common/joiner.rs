//! A node that joins a running cluster with `quorate node --join`.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::Value as Json;

use super::{Cluster, free_address, http_get, quorate, wait_until};

/// The exit code of a removed node.
pub const REMOVED: i32 = 71;

/// A node that has joined, or is about to.
pub struct Joiner {
    pub dir: PathBuf,
    pub resp: SocketAddr,
    pub peer: SocketAddr,
    pub debug: SocketAddr,
    pub advertise: Option<String>,
    pub child: Option<Child>,
}

impl Drop for Joiner {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Joiner {
    pub fn new(cluster: &Cluster, name: &str) -> Joiner {
        Joiner::in_dir(cluster.dir.path(), name)
    }

    /// Like `new`, below the given directory.
    pub fn in_dir(parent: &Path, name: &str) -> Joiner {
        let (resp, peer, debug) = (free_address(), free_address(), free_address());
        let dir = parent.join(name);
        Joiner { dir, resp, peer, debug, advertise: None, child: None }
    }

    pub fn command(&self, via: SocketAddr) -> Command {
        let mut command = quorate();
        command.args(["node", "--join", &via.to_string(), "--dir"]).arg(&self.dir);
        for (flag, address) in [
            ("--listen-resp", self.resp),
            ("--listen-peer", self.peer),
            ("--listen-debug", self.debug),
        ] {
            command.args([flag, &address.to_string()]);
        }
        if let Some(host) = &self.advertise {
            command.args(["--advertise", host]);
        }
        command
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.with_extension("log")).unwrap_or_default()
    }

    /// Starts or restarts the node with its join command.
    pub fn start(&mut self, via: SocketAddr) {
        let path = self.dir.with_extension("log");
        let log = fs::File::options().create(true).append(true).open(path).unwrap();
        let mut command = self.command(via);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Waits until the process has ended by itself.
    pub fn ended(&mut self) -> Option<i32> {
        let mut child = self.child.take().expect("it was started");
        wait_until("the node stops", || child.try_wait().unwrap()).code()
    }

    /// Waits until the node is a voter and has caught up with `like`. Returns its number.
    pub fn wait_member(&self, like: SocketAddr) -> u64 {
        wait_until(&format!("a full member: {}", self.log()), || {
            // In a sharded store, the first group is the shardmaster.
            let (wanted, own) = (status(like)?["groups"][0].clone(), status(self.debug)?);
            let first = &own["groups"][0];
            let level = first["group"] == wanted["group"]
                && first["applied"].as_u64()? >= wanted["applied"].as_u64()?;
            let is_voter = own["groups"][0]["members"]["voter"].as_bool()?;
            (is_voter && level).then(|| own["node"].as_u64()).flatten()
        })
    }
}

pub fn status(debug: SocketAddr) -> Option<Json> {
    serde_json::from_str(&http_get(debug, "/debug/status")?).ok()
}
