//! Checks whether the node is running, and reads its status.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use procfs_core::{FromRead, Lock, LockType, Locks};
use quorate_node::config::NodeConfig;
use quorate_persistence::{LayoutError, RealDisk, peek};

use super::{cures, finding::Finding};
use crate::http;
use crate::status::{self, Status};
use crate::tcp::reached;

const ABOUT: &str = "node";

/// The runtime state of the configured node.
pub(super) struct NodeState {
    /// Whether a process holds the node's directory lock or answers as the node.
    pub(super) is_up: bool,
    /// The node's pid, if known.
    pub(super) process: Option<u32>,
    /// The status from the debug endpoints.
    status: Result<Status, NoStatus>,
}

#[derive(Debug, thiserror::Error)]
enum NoStatus {
    #[error(transparent)]
    Http(http::Error),
    #[error("another node answers")]
    OtherNode,
}

pub(super) fn gather(config: &NodeConfig) -> NodeState {
    let address = reached(config.listen_debug);
    let is_own = |status: &Status| {
        status.node == config.node
            && status.cluster.as_ref().is_none_or(|cluster| *cluster == config.cluster_id)
    };
    let status = status::ask(&format!("http://{address}"))
        .map_err(NoStatus::Http)
        .and_then(|status| is_own(&status).then_some(status).ok_or(NoStatus::OtherNode));
    let is_held = matches!(peek(&RealDisk, &config.dir), Err(LayoutError::InUse { .. }));
    let is_denied = matches!(&status, Err(NoStatus::Http(error)) if error.is_denial());
    NodeState {
        is_up: is_held || is_denied || status.is_ok(),
        process: holder(&config.dir),
        status,
    }
}

pub(super) fn judge(node: &NodeState) -> Finding {
    let process = node.process.map_or_else(String::new, |process| format!(" (process {process})"));
    match &node.status {
        _ if !node.is_up => Finding::wrong(ABOUT, "it does not run", cures::START),
        Err(why) => Finding::look(
            ABOUT,
            format!("it runs{process}, but its debug endpoints do not answer: {why}"),
            "it may be starting: try again in a moment, then look at its log",
        ),
        Ok(status) if status.full => Finding::wrong(
            ABOUT,
            format!("it runs{process}, but refuses writes: disks are full"),
            cures::FREE_SPACE,
        ),
        Ok(status) if !status.ready => Finding::look(
            ABOUT,
            format!("it runs{process}, but is not ready yet"),
            "it may be loading its data or waiting for the other nodes: see below",
        ),
        Ok(_) => Finding::well(ABOUT, format!("it runs{process} and is ready")),
    }
}

/// The process that holds the lock of a data directory.
fn holder(dir: &Path) -> Option<u32> {
    let lock = fs::metadata(dir.join("lock")).ok()?.ino();
    let holds = |it: &&Lock| it.lock_type == LockType::FLock && it.inode == lock;
    Locks::from_file("/proc/locks").ok()?.0.iter().find(holds)?.pid?.try_into().ok()
}

/// The configuration with which a process was started.
pub(super) fn configuration(process: u32) -> Option<PathBuf> {
    let process = Path::new("/proc").join(process.to_string());
    let words = fs::read(process.join("cmdline")).ok()?;
    let mut words = words.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    words.find(|word| word == "--config")?;
    Some(fs::read_link(process.join("cwd")).ok()?.join(&*words.next()?))
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn stopped_node_is_an_error_and_starting_node_is_a_warning() {
        let status = |text: &str| Ok(serde_json::from_str(text).unwrap());
        let state = |is_up, status| judge(&NodeState { is_up, process: Some(7), status }).state;
        assert_eq!(state(false, Err(NoStatus::OtherNode)), State::Wrong);
        assert_eq!(state(true, Err(NoStatus::OtherNode)), State::Look);
        assert_eq!(state(true, status(r#"{"node":1,"ready":false}"#)), State::Look);
        assert_eq!(state(true, status(r#"{"node":1,"ready":true}"#)), State::Well);
        assert_eq!(state(true, status(r#"{"node":1,"ready":true,"full":true}"#)), State::Wrong);
    }
}
