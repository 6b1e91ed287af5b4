//! The directory of a local cluster, and the configurations in it.
//!
//! ```text
//!   DIR/local.json      the cluster's identity, and which nodes have had a directory
//!   DIR/lock            held while `quorate local` runs
//!   DIR/n1/node.toml    rewritten at each start: addresses may change, the identity and the operator's keys do not
//!   DIR/n1/data         the durable state of node 1
//! ```
//! A node may bootstrap only once. After its directory has existed, an empty directory means a lost
//! disk. A founder that forgot its promises could form a majority that lacks acknowledged writes.
//! So `bootstrap` is turned off for each node independently of the others.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::config::{Engine, GroupSpec, NodeConfig, Peer, Redirect, Sharding};
use quorate_node::peer_directory;
use quorate_persistence::write_file;
use quorate_persistence::{
    FileError, Identity as OfData, LayoutError, RealDisk, peek, read_pins, was_set_aside,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use super::ports::{Ports, PreviousState, reached};
use crate::clock;
use crate::exit::{Done, Failure};

const IDENTITY: &str = "local.json";
const LOCK: &str = "lock";
/// How long to wait for the nodes of a previous `quorate local`. They are forced to exit after
/// three seconds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(4);

/// The content of `DIR/local.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Identity {
    /// The nodes' `cluster_id`.
    cluster_id: String,
    /// How many nodes there are.
    nodes: u16,
    /// The consensus engine.
    engine: Engine,
    /// Whether every node has created its directory. After that, an empty directory means a lost
    /// disk.
    formed: bool,
    /// The nodes that have created their directory, until `formed` is set.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    founders: BTreeSet<u16>,
    /// The shard layout, if the store is sharded.
    #[serde(rename = "divided", default, skip_serializing_if = "Option::is_none")]
    shard_layout: Option<ShardLayout>,
}

/// The shard layout of a local cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShardLayout {
    /// The number of replica groups.
    pub(crate) groups: u16,
    /// The number of shards.
    pub(crate) shards: u16,
}

/// The default number of shards. It keeps each shard small enough to migrate quickly.
const SHARDS: u16 = 1024;
/// The number of replicas per group, if there are enough nodes.
const REPLICAS: u16 = 3;

/// The cluster options from the command line.
#[derive(Clone, Debug, Default)]
pub(crate) struct HomeOptions {
    /// The directory. Defaults to a new temporary directory.
    pub(crate) dir: Option<PathBuf>,
    /// The number of nodes. Defaults to the existing cluster's, or 3.
    pub(crate) nodes: Option<u16>,
    /// The consensus engine. Defaults to the existing cluster's, or Paxos.
    pub(crate) engine: Option<Engine>,
    /// The numbers of groups and shards. They default to the existing cluster's, or no sharding.
    pub(crate) groups: Option<u16>,
    pub(crate) shards: Option<u16>,
}

/// A local cluster's directory, locked by this process.
pub(crate) struct Home {
    path: PathBuf,
    identity: Identity,
    is_new: bool,
    /// Running nodes that this process did not start.
    held: BTreeSet<u16>,
    /// Removes a temporary directory when it is dropped.
    temporary: Option<TempDir>,
    _lock: File,
}

/// Settings shared by all nodes, apart from the cluster's identity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Common {
    pub(crate) faults: bool,
    pub(crate) log_bytes_max: Option<u64>,
    pub(crate) redirect: Redirect,
    pub(crate) group_threads: usize,
    /// Whether the nodes use TLS, with the files in [`Home::certs`].
    pub(crate) tls: bool,
}

impl Home {
    /// Opens or creates the directory, and locks it until the value is dropped.
    ///
    /// # Errors
    /// The directory is unusable and is left unchanged. The message explains the fix.
    pub(crate) fn open(options: HomeOptions) -> Result<Home, Failure> {
        let (path, temporary) = match options.dir.clone() {
            Some(dir) => {
                let made = fs::create_dir_all(&dir).and_then(|()| dir.canonicalize());
                (made.map_err(|error| unusable(&dir, &error))?, None)
            }
            None => {
                let made = tempfile::Builder::new().prefix("quorate-").tempdir();
                let dir = made.map_err(|error| unusable(&std::env::temp_dir(), &error))?;
                (dir.path().to_path_buf(), Some(dir))
            }
        };
        if path.to_str().is_none() {
            return Err(Failure::refused(format!(
                "{} is not UTF-8; choose another --dir",
                path.display()
            )));
        }
        must_be_ours(&path)?;
        let lock = lock(&path)?;
        let found = read(&path)?;
        let is_new = found.is_none();
        let identity = match found {
            Some(identity) => fits(&path, identity, &options)?,
            None => Identity {
                cluster_id: format!("local-{:016x}", crate::setup::random()?),
                nodes: options.nodes.unwrap_or(3),
                engine: options.engine.unwrap_or_default(),
                formed: false,
                founders: BTreeSet::new(),
                shard_layout: shard_layout(&options),
            },
        };
        let held = BTreeSet::new();
        let home = Home { path, identity, is_new, held, temporary, _lock: lock };
        if is_new {
            home.save()?;
        }
        Ok(home)
    }

    /// Returns the directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of nodes.
    pub(crate) fn nodes(&self) -> u16 {
        self.identity.nodes
    }

    /// Returns the consensus engine.
    pub(crate) fn engine(&self) -> Engine {
        self.identity.engine
    }

    /// Returns the shard layout, if the store is sharded.
    pub(crate) fn shard_layout(&self) -> Option<ShardLayout> {
        self.identity.shard_layout
    }

    /// Whether `open` created the cluster.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Whether the directory is removed on drop.
    pub(crate) fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// Prevents the removal of a temporary directory.
    pub(crate) fn keep(&mut self) {
        if let Some(dir) = self.temporary.take() {
            let _ = dir.keep();
        }
    }

    /// The directory of a node.
    pub(crate) fn node_dir(&self, node: u16) -> PathBuf {
        self.path.join(format!("n{node}"))
    }

    /// The configuration of a node.
    pub(crate) fn node_config(&self, node: u16) -> PathBuf {
        self.node_dir(node).join("node.toml")
    }

    /// Returns the directory of the TLS certificates.
    pub(crate) fn certs(&self) -> PathBuf {
        self.path.join("certs")
    }

    /// Whether the node was started manually and is already running.
    pub(crate) fn is_external(&self, node: u16) -> bool {
        self.held.contains(&node)
    }

    /// Whether no node has had a directory yet. If so, the cluster has no other members.
    pub(crate) fn is_unformed(&self) -> bool {
        !self.identity.formed && self.identity.founders.is_empty()
    }

    fn data(&self, node: u16) -> PathBuf {
        self.node_dir(node).join("data")
    }

    fn config(&self, node: u16) -> Option<NodeConfig> {
        let config = NodeConfig::read(&self.node_config(node)).ok();
        config.filter(|config| config.cluster_id == self.identity.cluster_id)
    }

    /// The running nodes, including those that were started by hand.
    pub(crate) fn running(&self) -> BTreeSet<u16> {
        let runs = |node: &u16| {
            let found = peek(&RealDisk, &self.data(*node));
            matches!(found, Err(LayoutError::InUse { .. })) && self.config(*node).is_some()
        };
        (1..=self.nodes()).filter(runs).collect()
    }

    /// Detects nodes that are already running. It first waits for the nodes of a killed `quorate
    /// local` to exit.
    pub(crate) fn wait_for_nodes(&mut self) {
        let begun = clock::now();
        let held = loop {
            let held = self.running();
            if held.is_empty() || begun.elapsed() > EXIT_TIMEOUT {
                break held;
            }
            clock::pause(Duration::from_millis(50));
        };
        self.held = held;
    }

    /// Returns the nodes' previous addresses.
    pub(crate) fn former(&self) -> Vec<PreviousState> {
        let members =
            |node| peer_directory::load(&RealDisk, &self.data(node).join("members")).ok().flatten();
        let newest = (1..=self.nodes()).filter_map(members).max_by_key(|known| known.changes());
        let announced = |node: u16| -> Option<SocketAddr> {
            let mut generations = newest.as_ref()?.lives.iter();
            let (_, generation) = generations.find(|(machine, _)| machine.0 == u32::from(node))?;
            generation.address.as_ref()?.peer.parse().ok()
        };
        let former = |node| PreviousState {
            ports: self.config(node).map(|config| Ports {
                resp: config.listen_resp,
                debug: config.listen_debug,
                peer: config.listen_peer,
            }),
            announced: announced(node),
            is_external: self.is_external(node),
        };
        (1..=self.nodes()).map(former).collect()
    }

    /// Writes a configuration with these addresses for every node that is not running.
    ///
    /// # Errors
    /// A former file is not valid, or a file cannot be written.
    pub(crate) fn configure(&self, ports: &[Ports], common: Common) -> Done {
        let nodes: Vec<Peer> = ports
            .iter()
            .zip(1..)
            .map(|(ports, node)| Peer {
                node,
                peer: reached(ports.peer).to_string(),
                resp: reached(ports.resp).to_string(),
                joined: false,
            })
            .collect();
        let mut files = vec![];
        for (ports, node) in ports.iter().zip(1..).filter(|(_, node)| !self.is_external(*node)) {
            // Deserialize from JSON, so that omitted keys get the same defaults as in a file.
            let mut config = json!({
                "cluster_id": self.identity.cluster_id,
                "node": node,
                "dir": self.data(node),
                "bootstrap": !self.is_founded(node),
                "engine": self.identity.engine,
                "listen_peer": ports.peer,
                "listen_resp": ports.resp,
                "listen_debug": ports.debug,
                "allow_fault_injection": common.faults,
                "nodes": nodes,
                "redirect": common.redirect,
                "group_threads": common.group_threads,
                "sharding": self.sharding(),
            });
            if common.tls {
                let file = |name: String| self.certs().join(name);
                config["tls"] = json!({
                    "ca": file("ca.crt".into()),
                    "certificate": file(format!("n{node}.crt")),
                    "key": file(format!("n{node}.key")),
                });
            }
            if let Some(bytes) = common.log_bytes_max {
                config["log_bytes_max"] = json!(bytes);
            }
            for (key, value) in self.former_keys(node)? {
                config.as_object_mut().expect("it is a table").entry(key).or_insert(value);
            }
            let config: NodeConfig = serde_json::from_value(config).map_err(Failure::refused)?;
            config.check().map_err(Failure::refused)?;
            files.push((node, config.to_toml().map_err(Failure::refused)?));
        }
        for (node, text) in files {
            let dir = self.node_dir(node);
            fs::create_dir_all(&dir).map_err(|error| unusable(&dir, &error))?;
            write(&self.node_config(node), text.as_bytes())?;
        }
        Ok(())
    }

    /// The keys of a node's file, which its operator may have added to. A faulty file is refused, so that no line is lost.
    fn former_keys(&self, node: u16) -> Result<Map<String, Value>, Failure> {
        let path = self.node_config(node);
        let former = path.exists().then(|| NodeConfig::read(&path)).transpose();
        let former = former.map_err(Failure::refused)?;
        let Some(mut former) = former.filter(|it| it.cluster_id == self.identity.cluster_id) else {
            return Ok(Map::new());
        };
        // These are the certificates of `--tls`, which holds for one run.
        former.tls.take_if(|tls| tls.ca.starts_with(self.certs()));
        serde_json::from_value(json!(former)).map_err(Failure::refused)
    }

    /// Places the groups and the shardmaster round-robin, to balance replicas across nodes.
    fn sharding(&self) -> Option<Sharding> {
        let ShardLayout { groups, shards } = self.identity.shard_layout?;
        let nodes = self.identity.nodes;
        let place = |turn: u16| {
            let replicas = 0..nodes.min(REPLICAS);
            replicas.map(|replica| u32::from((turn + replica) % nodes) + 1).collect()
        };
        let group = |number: u16| GroupSpec { group: number.into(), nodes: place(number - 1) };
        let groups = (1..=groups).map(group).collect();
        Some(Sharding { shards, shardmaster: place(0), groups })
    }

    /// Whether the node has ever had a data directory.
    fn is_founded(&self, node: u16) -> bool {
        self.identity.formed || self.identity.founders.contains(&node)
    }

    /// Durably records which nodes have created their directories. For those nodes, an empty
    /// directory now means a lost disk.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(crate) fn mark_founders(&mut self) -> Done {
        if self.identity.formed {
            return Ok(());
        }
        let nodes = 1..=self.nodes();
        let mut founders: BTreeSet<u16> =
            nodes.clone().filter(|node| self.has_begun(*node)).collect();
        // If a peer has pinned a node, the node has had a directory, even if that is gone now.
        let pinned =
            |node| read_pins(&RealDisk, &self.data(node).join("peers")).unwrap_or_default();
        let pinned =
            nodes.clone().flat_map(pinned).filter_map(|pin| u16::try_from(pin.node.0).ok());
        founders.extend(pinned.filter(|node| nodes.contains(node)));
        founders.extend(&self.identity.founders);
        if founders != self.identity.founders {
            self.identity.formed = founders.len() == usize::from(self.nodes());
            self.identity.founders = match self.identity.formed {
                true => BTreeSet::new(),
                false => founders.clone(),
            };
            self.save()?;
        }
        for node in founders {
            if let Some(config) = self.config(node).filter(|config| config.bootstrap) {
                let config = NodeConfig { bootstrap: false, ..config };
                let text = config.to_toml().map_err(Failure::refused)?;
                write(&self.node_config(node), text.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Whether a node has a directory, or its configuration says that it had one.
    fn has_begun(&self, node: u16) -> bool {
        let data = self.data(node);
        let is_there = match OfData::read(&RealDisk, &data) {
            Ok(identity) => identity.is_some(),
            // The path may be a file instead of a directory.
            Err(FileError::Disk(error)) => error.kind() != Some(io::ErrorKind::NotADirectory),
            Err(_) => true,
        };
        is_there
            || was_set_aside(&RealDisk, &data).unwrap_or(true)
            || self.config(node).is_some_and(|config| !config.bootstrap)
    }

    fn save(&self) -> Done {
        let text = serde_json::to_string_pretty(&self.identity).map_err(Failure::refused)?;
        write(&self.path.join(IDENTITY), format!("{text}\n").as_bytes())
    }
}

/// Checks that the directory is empty or belongs to a local cluster.
fn must_be_ours(path: &Path) -> Done {
    if path.join(IDENTITY).exists() {
        return Ok(());
    }
    let entries = fs::read_dir(path).map_err(|error| unusable(path, &error))?;
    let foreign_entry = entries.flatten().find(|entry| entry.file_name() != LOCK);
    foreign_entry.map_or(Ok(()), |entry| {
        Err(Failure::refused(format!(
            "{} holds {}, but no local cluster: choose another --dir",
            path.display(),
            entry.file_name().display()
        )))
    })
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    Failure::refused(format!("{} cannot be used: {error}; choose another --dir", path.display()))
}

/// Reads the identity file, if it exists.
fn read(path: &Path) -> Result<Option<Identity>, Failure> {
    let file = path.join(IDENTITY);
    match fs::read(&file) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            Failure::refused(format!(
                "{} cannot be parsed: {error}; choose another --dir",
                file.display()
            ))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable(&file, &error)),
    }
}

fn lock(path: &Path) -> Result<File, Failure> {
    let file = File::create(path.join(LOCK)).map_err(|error| unusable(path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::refused(format!(
            "another `quorate local` runs in {}: stop it, or choose another --dir",
            path.display()
        ))),
        Err(TryLockError::Error(error)) => Err(unusable(path, &error)),
    }
}

/// Checks that the existing cluster matches the options.
fn fits(path: &Path, found: Identity, options: &HomeOptions) -> Result<Identity, Failure> {
    let path = path.display();
    if let Some(nodes) = options.nodes.filter(|&nodes| nodes != found.nodes) {
        let found = found.nodes;
        return Err(Failure::refused(format!(
            "{path} holds a cluster of {found} nodes, not {nodes}: omit --nodes, or choose \
             another --dir"
        )));
    }
    if let Some(engine) = options.engine.filter(|&engine| engine != found.engine) {
        let found = found.engine;
        return Err(Failure::refused(format!(
            "{path} holds a cluster on {found}, not {engine}: omit --engine, or choose \
             another --dir"
        )));
    }
    let differs = shard_layout(options).is_some_and(|layout| {
        let (groups, shards) =
            found.shard_layout.map_or((0, 0), |found| (found.groups, found.shards));
        layout.groups != groups || options.shards.is_some_and(|wanted| wanted != shards)
    });
    if differs {
        let is = match found.shard_layout {
            Some(found) => format!("{} shards and {} groups", found.shards, found.groups),
            None => "no shards".into(),
        };
        return Err(Failure::refused(format!(
            "{path} holds a cluster with {is}: omit --groups and --shards, or choose another \
             --dir"
        )));
    }
    Ok(found)
}

/// Returns the shard layout that the options request, if any.
fn shard_layout(options: &HomeOptions) -> Option<ShardLayout> {
    let HomeOptions { groups, shards, .. } = *options;
    (groups.is_some() || shards.is_some())
        .then(|| ShardLayout { groups: groups.unwrap_or(1), shards: shards.unwrap_or(SHARDS) })
}

/// Writes a file atomically and durably.
fn write(path: &Path, bytes: &[u8]) -> Done {
    write_file(path, bytes, 0o600, None).map_err(|error| unusable(path, &error))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_persistence::{DataDir, Disk, Expected};

    use super::*;
    use crate::local::ports::on_loopback;

    fn options(dir: &Path) -> HomeOptions {
        HomeOptions { dir: Some(dir.to_path_buf()), ..HomeOptions::default() }
    }

    fn ports() -> Vec<Ports> {
        (1..=3).map(|i| Ports::local(7000 + i, 7100 + i, 7200 + i)).collect()
    }

    const COMMON: Common = Common {
        faults: true,
        log_bytes_max: Some(4096),
        redirect: Redirect::Never,
        group_threads: 0,
        tls: false,
    };

    /// Creates the data directory, as a starting node would.
    fn begin(home: &Home, node: u16) {
        let config = home.config(node).unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let expected = Expected {
            cluster_id: config.cluster(),
            node: config.node,
            incarnation: 7,
            initial: config.bootstrap,
        };
        DataDir::open(&disk, &config.dir, &expected).unwrap();
    }

    fn initial(home: &Home) -> Vec<bool> {
        (1..=home.nodes()).map(|node| home.config(node).unwrap().bootstrap).collect()
    }

    #[test]
    fn each_node_bootstraps_only_until_it_has_a_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut home = Home::open(options(dir.path())).unwrap();
        home.configure(&ports(), COMMON).unwrap();
        fs::write(home.data(3), "in its way").unwrap();
        home.mark_founders().unwrap();
        assert_eq!((initial(&home), home.is_unformed()), (vec![true; 3], true));
        begin(&home, 2);
        home.mark_founders().unwrap();
        assert_eq!((initial(&home), home.is_unformed()), (vec![true, false, true], false));
        // A node does not bootstrap again, even if all its files are gone.
        begin(&home, 1);
        drop(home);
        let mut home = Home::open(options(dir.path())).unwrap();
        home.mark_founders().unwrap();
        fs::remove_dir_all(home.node_dir(1)).unwrap();
        drop(home);
        let mut home = Home::open(options(dir.path())).unwrap();
        home.mark_founders().unwrap();
        home.configure(&ports(), COMMON).unwrap();
        assert_eq!(initial(&home), [false, false, true]);
        fs::remove_file(home.data(3)).unwrap();
        begin(&home, 3);
        home.mark_founders().unwrap();
        assert_eq!(initial(&home), [false; 3]);
        assert!(home.identity.formed && home.identity.founders.is_empty());
    }

    #[test]
    fn existing_local_cluster_resumes_with_new_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let common = COMMON;
        let mut home = Home::open(options(dir.path())).unwrap();
        assert!(home.is_new() && !home.is_temporary());
        home.configure(&ports(), common).unwrap();
        let first = NodeConfig::read(&home.node_config(2)).unwrap();
        assert!(first.bootstrap && first.allow_fault_injection);
        assert_eq!((first.log_bytes_max, first.nodes.len()), (4096, 3));
        assert_eq!(first.listen_resp, on_loopback(7002));
        (1..=3).for_each(|node| begin(&home, node));
        home.mark_founders().unwrap();
        drop(home);

        let home = Home::open(options(dir.path())).unwrap();
        assert!(!home.is_new());
        let mut moved = ports();
        moved[1].resp = on_loopback(9999);
        home.configure(&moved, Common { faults: false, log_bytes_max: None, ..common }).unwrap();
        let second = NodeConfig::read(&home.node_config(2)).unwrap();
        assert!(!second.bootstrap && !second.allow_fault_injection);
        assert_eq!(second.cluster_id, first.cluster_id);
        assert_eq!(second.listen_resp, on_loopback(9999));
        assert_eq!(second.dir, first.dir);
    }

    #[test]
    fn local_cluster_directory_is_locked_by_one_process() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(options(dir.path())).unwrap();
        let error = Home::open(options(dir.path())).err().unwrap();
        assert!(error.text.contains("another `quorate local` runs"), "{error}");
        drop(home);
        assert!(Home::open(options(dir.path())).is_ok());
    }

    #[test]
    fn reopened_local_cluster_keeps_its_node_count() {
        let dir = tempfile::tempdir().unwrap();
        drop(Home::open(HomeOptions { nodes: Some(5), ..options(dir.path()) }).unwrap());
        assert_eq!(Home::open(options(dir.path())).unwrap().nodes(), 5);
        let error =
            Home::open(HomeOptions { nodes: Some(3), ..options(dir.path()) }).err().unwrap();
        assert!(error.text.contains("holds a cluster of 5 nodes"), "{error}");
    }

    #[test]
    fn local_cluster_spreads_its_groups_and_keeps_them_on_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let sharded = HomeOptions { nodes: Some(5), groups: Some(4), ..options(dir.path()) };
        let sharding = Home::open(sharded.clone()).unwrap().sharding().unwrap();
        let nodes: Vec<&[u32]> = sharding.groups.iter().map(|group| &group.nodes[..]).collect();
        assert_eq!(nodes, [[1, 2, 3], [2, 3, 4], [3, 4, 5], [4, 5, 1]]);
        assert_eq!((sharding.shards, &sharding.shardmaster[..]), (SHARDS, &[1, 2, 3][..]));
        drop(Home::open(options(dir.path())).unwrap());
        drop(Home::open(sharded).unwrap());
        for wrong in [(Some(3), None), (Some(4), Some(7)), (None, Some(SHARDS))] {
            let (groups, shards) = wrong;
            let error =
                Home::open(HomeOptions { groups, shards, ..options(dir.path()) }).err().unwrap();
            assert!(error.text.contains("1024 shards and 4 groups"), "{error}");
        }
    }

    #[test]
    fn directory_with_unrelated_files_is_refused_and_left_untouched() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        let error = Home::open(options(dir.path())).err().unwrap();
        assert!(error.text.contains("thesis.tex"), "{error}");
        assert!(!dir.path().join("lock").exists());
    }

    #[test]
    fn temporary_directory_is_deleted_unless_it_is_kept() {
        let home = Home::open(HomeOptions::default()).unwrap();
        let path = home.path().to_path_buf();
        assert!(home.is_temporary() && path.exists());
        drop(home);
        assert!(!path.exists());
        let mut home = Home::open(HomeOptions::default()).unwrap();
        let path = home.path().to_path_buf();
        home.keep();
        drop(home);
        assert!(path.exists());
        fs::remove_dir_all(path).unwrap();
    }
}
