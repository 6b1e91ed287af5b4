//! Helpers that grow a store, and check its keys.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use quorate_placement::Progress;
use quorate_protocol::FeatureLevel;

use crate::common::{
    Cluster, connect,
    joiner::{Joiner, status},
    now, pause, quorate, run_within, wait_until,
};

/// The timeout for adding or removing nodes. It suffices to move a million keys.
const CHANGE: Duration = Duration::from_secs(600);
/// The product's `request_deadline_ms`. Tests that use it must run alone.
const DEFAULT_DEADLINE_MS: u64 = 1800;

/// Starts a cluster with the default deadline. Adding or removing nodes must not delay a command
/// beyond it.
pub(crate) fn with_default_deadline(mut cluster: Cluster) -> Cluster {
    cluster.configs.iter_mut().for_each(|config| config.request_deadline_ms = DEFAULT_DEADLINE_MS);
    cluster.start_all();
    cluster
}

pub(crate) fn progress(via: SocketAddr) -> Option<Progress> {
    let json: String = redis::cmd("SHARDS").arg("STATUS").query(&mut connect(via).ok()?).ok()?;
    serde_json::from_str(&json).ok()
}

/// Like [`at_rest`], for a test of several groups.
pub(crate) fn settled(via: SocketAddr, nodes: usize) -> Progress {
    let now = at_rest(via, nodes);
    assert!(now.shards > 1, "the test has not asked for its groups");
    now
}

/// Gives the store a group for each node, once a joining node has begun its placement.
pub(crate) fn ask_for_groups(via: SocketAddr) {
    wait_until("the store is divided", || {
        progress(via)?;
        redis::cmd("SHARDS").arg("DIVIDE").exec(&mut connect(via).ok()?).ok()
    });
}

/// Waits until the store has this many nodes, all live, and its placement has settled.
pub(crate) fn at_rest(via: SocketAddr, nodes: usize) -> Progress {
    let begun = now();
    loop {
        let seen = progress(via);
        match seen {
            Some(now)
                if now.settled
                    && now.nodes.len() == nodes
                    && now.nodes.iter().all(|node| node.live) =>
            {
                return now;
            }
            seen => assert!(begun.elapsed() < CHANGE, "{nodes} nodes do not settle: {seen:#?}"),
        }
        pause(150);
    }
}

/// Runs a command of the binary, which must succeed. Returns its output.
pub(crate) fn operate(via: SocketAddr, words: &[&str]) -> String {
    let (code, out, err) =
        run_within(CHANGE, quorate().args(words).args(["--node", &via.to_string()]));
    assert_eq!(code, Some(0), "{words:?}: {out}{err}");
    out
}

/// Waits until every group of a node has the feature level that sharding needs.
pub(crate) fn await_level(debug: SocketAddr) {
    wait_until("the feature level rises", || {
        let has_level =
            |group: &serde_json::Value| group["feature_level"] == FeatureLevel::NEWEST.0;
        status(debug)?["groups"].as_array()?.iter().all(has_level).then_some(())
    });
}

/// Starts nodes that join through `via`, and asks for a group for each node.
pub(crate) fn join(cluster: &Cluster, via: SocketAddr, names: &[&str]) -> Vec<Joiner> {
    let joiners = only_join(cluster, via, names);
    ask_for_groups(via);
    joiners
}

/// Starts nodes that join through `via`.
pub(crate) fn only_join(cluster: &Cluster, via: SocketAddr, names: &[&str]) -> Vec<Joiner> {
    let start = |name: &&str| {
        let mut joiner = Joiner::new(cluster, name);
        joiner.start(via);
        joiner
    };
    names.iter().map(start).collect()
}

fn value(key: u64) -> String {
    format!("{key:0>100}")
}

/// Calls `each` with every range of a thousand keys.
fn in_batches(keys: u64, each: impl FnMut(std::ops::Range<u64>)) {
    (0..keys).step_by(1000).map(|first| first..keys.min(first + 1000)).for_each(each);
}

pub(crate) fn fill(via: SocketAddr, keys: u64) {
    let mut connection = connect(via).unwrap();
    in_batches(keys, |range| {
        let pairs: Vec<(String, String)> =
            range.map(|key| (format!("stock:{key}"), value(key))).collect();
        redis::cmd("MSET").arg(pairs).exec(&mut connection).unwrap();
    });
}

pub(crate) fn check_stock(via: SocketAddr, keys: u64) {
    let mut connection = connect(via).unwrap();
    in_batches(keys, |range| {
        let names: Vec<String> = range.clone().map(|key| format!("stock:{key}")).collect();
        let found: Vec<Option<String>> =
            redis::cmd("MGET").arg(names).query(&mut connection).unwrap();
        assert!(
            found.into_iter().eq(range.clone().map(|key| Some(value(key)))),
            "keys {range:?} differ"
        );
    });
}

/// Runs a command that writes a backup, and returns the number of its keys.
pub(crate) fn saved_keys(command: &mut Command, file: &Path) -> u64 {
    let (code, out, err) = run_within(CHANGE, command.args(["--json", "--out"]).arg(file));
    assert_eq!(code, Some(0), "{out}{err}");
    serde_json::from_str::<serde_json::Value>(&out).unwrap()["keys"].as_u64().unwrap()
}
