//! Remembers, outside the data directory, the nodes that have joined after this one.
//!
//! `node.toml` lists only the earlier ones, and on the first machine none. A node whose data directory is lost or
//! damaged would not know whom to ask, and would refuse the others' calls.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::config::{NodeConfig, Peer};
use quorate_node::peer_directory::load;
use quorate_persistence::RealDisk;
use quorate_persistence::write_file;
use serde::{Deserialize, Serialize};

use crate::clock;

const LOOK: Duration = Duration::from_secs(1);

/// The content of `node.toml.peers`, as JSON.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    cluster_id: String,
    nodes: Vec<Peer>,
}

fn path(config_file: &Path) -> PathBuf {
    let mut name = config_file.as_os_str().to_owned();
    name.push(".peers");
    name.into()
}

/// Keeps the file up to date, on a thread of its own. If the data directory knows no members, `config` gets those of the file.
pub(crate) fn follow(config_file: &Path, config: &mut NodeConfig) {
    let (file, members, own) = (path(config_file), config.dir.join("members"), config.clone());
    let is_new = |nodes: &[Peer], peer: &Peer| nodes.iter().all(|known| known.node != peer.node);
    let saved =
        fs::read(&file).ok().and_then(|json| serde_json::from_slice::<Remembered>(&json).ok());
    let mut last = saved.filter(|it| it.cluster_id == own.cluster_id).map_or(vec![], |it| it.nodes);
    if config.bootstrap {
        return;
    }
    if !members.exists() {
        config.nodes.extend(last.iter().filter(|peer| is_new(&own.nodes, peer)).cloned());
    }
    let keep = move || {
        let mut seen = None;
        loop {
            let changed = fs::metadata(&members).and_then(|it| it.modified()).ok();
            if changed != seen
                && let Ok(Some(now)) = load(&RealDisk, &members)
            {
                let located = now
                    .lives
                    .iter()
                    .filter_map(|(node, life)| Some((node.0, life.address.clone()?)));
                let all = located.map(|(node, at)| Peer {
                    node,
                    peer: at.peer,
                    resp: at.client,
                    joined: true,
                });
                let nodes = Vec::from_iter(all.filter(|peer| is_new(&own.nodes, peer)));
                let remembered = Remembered { cluster_id: own.cluster_id.clone(), nodes };
                let json = serde_json::to_vec(&remembered).unwrap_or_default();
                // The configuration may be read-only. Its author then keeps the nodes in it.
                if remembered.nodes != last && write_file(&file, &json, 0o644, None).is_ok() {
                    last = remembered.nodes;
                }
                seen = changed;
            }
            clock::pause(LOOK);
        }
    };
    let _ = std::thread::Builder::new().name("peers".into()).spawn(keep);
}
