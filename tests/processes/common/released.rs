//! Copies of the data directories that earlier releases wrote.

use std::{fs, path::Path};

use quorate_node::config::NodeConfig;

use super::{Cluster, REQUEST_DEADLINE_MS, free_address};

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the directory can be made");
    for entry in fs::read_dir(from).expect("it is there") {
        let entry = entry.expect("it can be listed");
        let to = to.join(entry.file_name());
        match entry.file_type().expect("it has a type").is_dir() {
            true => copy(&entry.path(), &to),
            false => _ = fs::copy(entry.path(), to).expect("a file can be copied"),
        }
    }
}

/// Like `store`, but identifies the release by its commit.
pub fn copy_of(commit: &str, name: &str) -> Cluster {
    store(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(commit), name)
}

/// Copies a release's store to this test's directories and addresses. Starts no node.
pub fn store(release: &Path, name: &str) -> Cluster {
    let dir = tempfile::tempdir().expect("a directory of our own");
    let read = |node: u32| {
        let home = release.join(name).join(format!("n{node}"));
        let text = fs::read_to_string(home.join("node.toml")).expect("its configuration is there");
        let config = NodeConfig::of_toml(&text).expect("a configuration of a release is read");
        let data = dir.path().join(format!("n{node}"));
        copy(&home.join("data"), &data);
        NodeConfig { dir: data, request_deadline_ms: REQUEST_DEADLINE_MS, ..config }
    };
    let mut configs: Vec<NodeConfig> = (1..=3).map(read).collect();
    for at in 0..configs.len() {
        let (peer, resp) = (free_address(), free_address());
        let own = &mut configs[at];
        (own.listen_peer, own.listen_resp, own.listen_debug) = (peer, resp, free_address());
        for config in &mut configs {
            (config.nodes[at].peer, config.nodes[at].resp) = (peer.to_string(), resp.to_string());
        }
    }
    let mut cluster = Cluster::configured(dir, configs).fixed("the store of a release");
    if cluster.configs[0].values_on_disk {
        // TOML allows each key only once.
        cluster.settings.clear();
    }
    cluster
}
