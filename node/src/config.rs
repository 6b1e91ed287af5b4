//! A node's TOML configuration. `docs/reference/configuration.md` describes every key.

mod archive;
mod file;

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    str::FromStr,
};

use derive_more::Display;
use quorate_protocol::{FeatureLevel, NodeId};
use quorate_shardmaster::SHARDS_MAX;
use serde::{Deserialize, Serialize};

pub use self::{
    archive::{ArchiveConfig, Days},
    file::{AuthorityConfig, Enrollment},
};

/// The maximum `log_bytes_max`: one pebibyte. A larger value is a mistake, and TOML integers end at
/// 2^63.
const LOG_BYTES_MAX: u64 = 1 << 50;
/// The maximum `group_threads`.
const THREADS_MAX: usize = 256;
/// The maximum number of groups in a cluster.
const GROUPS_MAX: usize = 1024;
/// The maximum `clients_max`.
const CLIENTS_MAX: usize = 1_000_000;
/// The maximum `request_deadline_ms` and `login_deadline_ms`: one day.
const DEADLINE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// The consensus protocol that replicates the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// Multi-Paxos.
    #[default]
    #[display("paxos")]
    Paxos,
    /// Raft.
    #[display("raft")]
    Raft,
}

impl Engine {
    /// All engines.
    pub const ALL: [Engine; 2] = [Engine::Paxos, Engine::Raft];
}

impl FromStr for Engine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "paxos" => Ok(Engine::Paxos),
            "raft" => Ok(Engine::Raft),
            _ => Err(format!("`{text}` is not an engine; expected paxos or raft")),
        }
    }
}

/// How reads are answered; linearizable either way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reads {
    /// Reads wait for a shared barrier. They need no log entry and no disk write.
    #[default]
    Barrier,
    /// Each read goes through the log, as in the labs.
    Log,
}

/// How a node handles a key whose group has its leader on another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Redirect {
    /// Forward the command. Any node serves any key.
    #[default]
    Never,
    /// Reply with MOVED, as Redis Cluster does. All keys of a command must share a hash slot.
    Always,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err("expected text or json".into()),
        }
    }
}

/// Whether connections must be encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Accept unencrypted connections too. The doctor fails if clients on other machines may use them.
    #[default]
    Prefer,
    /// Refuse unencrypted connections.
    Require,
    /// For clients: refuse those of other machines.
    Remote,
    /// For clients: accept them, because the network is private.
    Optional,
    /// For clients: as `Remote`, or as `Prefer` in a cluster that was formed without TLS or by an earlier version.
    #[serde(skip)]
    Unset,
}

impl TlsMode {
    fn unset() -> TlsMode {
        TlsMode::Unset
    }

    fn is_unset(&self) -> bool {
        *self == TlsMode::Unset
    }
}

/// TLS settings. The files are reloaded when they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The CA certificates that signed the node certificates (PEM).
    pub ca: PathBuf,
    /// The node's certificate (PEM). Peers expect a name with the node's number, such as
    /// `n1.quorate`. Empty if the node issues it with an [`AuthorityConfig`].
    #[serde(default, skip_serializing_if = "is_unset")]
    pub certificate: PathBuf,
    /// The node's private key (PEM). Empty if the certificate is.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub key: PathBuf,
    /// The mode for client connections.
    #[serde(default = "TlsMode::unset", skip_serializing_if = "TlsMode::is_unset")]
    pub clients: TlsMode,
    /// The mode for links between nodes: "prefer" or "require".
    #[serde(default)]
    pub nodes: TlsMode,
}

/// A group of replicas that may serve shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupSpec {
    /// Its number, from 1.
    pub group: u32,
    /// The nodes that host the group's replicas.
    pub nodes: Vec<u32>,
}

/// The shard layout of the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sharding {
    /// The number of shards, from 1 to 16384. It can never change.
    pub shards: u16,
    /// The nodes that host the shardmaster's replicas.
    pub shardmaster: Vec<u32>,
    /// The groups.
    pub groups: Vec<GroupSpec>,
}

/// One node of the cluster, as the others see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// Its number, from 1.
    pub node: u32,
    /// `host:port` where other nodes reach it.
    pub peer: String,
    /// `host:port` where clients reach it by the Redis protocol.
    pub resp: String,
    /// Whether the node joined after the cluster was formed. All nodes must always list the same
    /// founders, including removed ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
}

/// A node's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The cluster's name: any text, identical on all nodes. Nodes of other clusters are refused.
    pub cluster_id: String,
    /// This node's number, from 1; one of `nodes`.
    pub node: u32,
    /// The directory for the node's durable state. Nodes must not share it.
    pub dir: PathBuf,
    /// Whether to initialize an empty `dir` as a founder. Set it while the cluster is being formed.
    /// When false, an empty `dir` means a lost disk, and the node waits until its groups readmit it
    /// as a new member.
    #[serde(default, alias = "initial")]
    pub bootstrap: bool,
    /// The consensus engine.
    #[serde(default)]
    pub engine: Engine,
    /// Address to listen on for other nodes.
    pub listen_peer: SocketAddr,
    /// Address to listen on for clients (Redis protocol).
    pub listen_resp: SocketAddr,
    /// Address to listen on for clients that require a sentinel. Disabled if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_sentinel: Option<SocketAddr>,
    /// Address to listen on for the debug endpoints. Beyond loopback, set a token.
    pub listen_debug: SocketAddr,
    /// The token that debug requests from other machines must present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debug_token: Option<String>,
    /// Whether the node requires protection to listen beyond loopback. It defaults to true for
    /// clusters formed by a version that has protected mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protected_mode: Option<bool>,
    /// Whether POST to the debug endpoints may crash actors and cut links.
    #[serde(default, alias = "faults")]
    pub allow_fault_injection: bool,
    /// Reads: "barrier" or "log".
    #[serde(default)]
    pub reads: Reads,
    /// The log size in bytes that triggers a checkpoint and log truncation.
    #[serde(default = "log_bytes_max")]
    pub log_bytes_max: u64,
    /// The maximum number of concurrent client connections.
    #[serde(default = "clients_max")]
    pub clients_max: usize,
    /// Milliseconds until a pending command fails with -INDETERMINATE (a write) or -CLUSTERDOWN (a
    /// read). Large values get extra time. Keep it below your clients' timeout, or they may resend
    /// a command that was already executed.
    #[serde(default = "request_deadline_ms")]
    pub request_deadline_ms: u64,
    /// Milliseconds that a client may take for its TLS handshake, and then for its login if it needs one.
    #[serde(default = "login_deadline_ms", skip_serializing_if = "is_usual_login_deadline")]
    pub login_deadline_ms: u64,
    /// The number of threads that run the groups. With 0, it follows the cores.
    #[serde(default)]
    pub group_threads: usize,
    /// Whether the network may drop individual messages, as in the labs and under fault injection.
    /// TCP loses only whole connections. If true, unanswered messages are resent sooner.
    #[serde(default, alias = "lossy")]
    pub lossy_network: bool,
    /// The highest feature level that this node accepts. It keeps a downgrade possible after all
    /// nodes are upgraded. Remove the key to let the level rise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level_max: Option<FeatureLevel>,
    /// "never" or "always": whether clients are sent to the node that leads a key's group.
    #[serde(default)]
    pub redirect: Redirect,
    /// The log filter, such as "info" or "warn,quorate_cluster=debug". Reloaded on SIGHUP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The log format: "text" or "json".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_format: Option<LogFormat>,
    /// The log file, reopened on SIGHUP. Defaults to standard error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_file: Option<PathBuf>,
    /// The node's zone. The store keeps a group's replicas in different zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The memory by which the node gets its share of the data. Defaults to that of its machine or control group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Whether the node drops values from memory once its snapshot files have them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub values_on_disk: bool,
    /// TLS settings. Connections are unencrypted if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsConfig>,
    /// Every node of the cluster, this one included.
    pub nodes: Vec<Peer>,
    /// The shard layout. If unset, a single group, g1, runs on all nodes and serves all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharding: Option<Sharding>,
    /// Lets the node issue and renew its own certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<AuthorityConfig>,
    /// Makes the node start the store's archive, as `quorate archive start` does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveConfig>,
}

fn is_unset(path: &Path) -> bool {
    path.as_os_str().is_empty()
}

fn log_bytes_max() -> u64 {
    64 * 1024 * 1024
}

fn clients_max() -> usize {
    10_000
}

/// Jedis gives up after 2 s, go-redis after 3, redis-py after 5.
fn request_deadline_ms() -> u64 {
    1_800
}

/// Enough time to type a password.
fn login_deadline_ms() -> u64 {
    60_000
}

/// The default is not written, so that it can change.
fn is_usual_login_deadline(ms: &u64) -> bool {
    *ms == login_deadline_ms()
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("the configuration {0} cannot be read: {1}")]
    Unreadable(PathBuf, io::Error),
    /// The file is not valid TOML, or has an unknown or missing key.
    #[error("the configuration {0} is not valid: {1}")]
    Malformed(PathBuf, Box<toml::de::Error>),
    /// A value is invalid. The text names it and the valid values.
    #[error("the configuration is not valid: {0}")]
    Invalid(String),
}

impl Sharding {
    /// Validates the layout against the cluster's node numbers.
    fn check(&self, numbers: &BTreeSet<u32>) -> Result<(), ConfigError> {
        let invalid = |text: String| Err(ConfigError::Invalid(text));
        if !(1..=SHARDS_MAX).contains(&self.shards) {
            return invalid(format!("`shards` = {}; expected 1 to {SHARDS_MAX}", self.shards));
        }
        let mut groups = BTreeSet::new();
        for GroupSpec { group, nodes } in &self.groups {
            if *group == 0 || !groups.insert(*group) {
                return invalid(format!(
                    "group {group} is listed twice, or is 0; give each group a unique number from 1"
                ));
            }
            check_members(&format!("group {group}"), nodes, numbers)?;
        }
        if groups.is_empty() || groups.len() > GROUPS_MAX {
            let found = groups.len();
            return invalid(format!("{found} groups in `sharding`; expected 1 to {GROUPS_MAX}"));
        }
        check_members("the shardmaster", &self.shardmaster, numbers)
    }
}

/// Validates the replica placement of a group.
fn check_members(group: &str, nodes: &[u32], numbers: &BTreeSet<u32>) -> Result<(), ConfigError> {
    let once: BTreeSet<&u32> = nodes.iter().collect();
    if nodes.is_empty() || once.len() != nodes.len() {
        let text = format!("{group} must name at least one node, and each once");
        return Err(ConfigError::Invalid(text));
    }
    match nodes.iter().find(|node| !numbers.contains(node)) {
        Some(node) => {
            let text = format!("{group} names node {node}, which is not in `nodes`; add it");
            Err(ConfigError::Invalid(text))
        }
        None => Ok(()),
    }
}

impl NodeConfig {
    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns the first invalid value and how to fix it.
    pub fn check(&self) -> Result<(), ConfigError> {
        let invalid = |text: String| Err(ConfigError::Invalid(text));
        let numbers: BTreeSet<u32> = self.nodes.iter().map(|peer| peer.node).collect();
        if numbers.len() != self.nodes.len() {
            return invalid(
                "two entries of `nodes` have the same number; give each node its own".into(),
            );
        }
        if numbers.contains(&0) {
            return invalid("node 0 in `nodes`; numbers begin at 1".into());
        }
        if let Some(number) = numbers.last().filter(|number| **number > NodeId::NUMBER_MAX) {
            let most = NodeId::NUMBER_MAX;
            return invalid(format!("node {number} in `nodes`; numbers end at {most}"));
        }
        if self.nodes.iter().all(|peer| peer.joined) {
            return invalid(
                "all `nodes` have joined; list the nodes that formed the cluster too".into(),
            );
        }
        if self.bootstrap && self.nodes.iter().any(|peer| peer.joined && peer.node == self.node) {
            return invalid(format!("node {} has joined: remove `bootstrap = true`", self.node));
        }
        if !numbers.contains(&self.node) {
            return invalid(format!("node {} is not in `nodes`; add it", self.node));
        }
        if self.cluster_id.is_empty() || self.cluster_id.len() > 128 {
            return invalid("`cluster_id` must have 1 to 128 bytes".into());
        }
        if self.log_bytes_max < 1024 {
            return invalid(format!(
                "`log_bytes_max` = {}; expected at least 1024",
                self.log_bytes_max
            ));
        }
        if self.log_bytes_max > LOG_BYTES_MAX {
            let text = format!(
                "`log_bytes_max` = {}; expected at most {LOG_BYTES_MAX}",
                self.log_bytes_max
            );
            return invalid(text);
        }
        if self.clients_max == 0 || self.clients_max > CLIENTS_MAX {
            let text = format!("`clients_max` = {}; expected 1 to {CLIENTS_MAX}", self.clients_max);
            return invalid(text);
        }
        for (key, ms) in [
            ("request_deadline_ms", self.request_deadline_ms),
            ("login_deadline_ms", self.login_deadline_ms),
        ] {
            if ms == 0 || ms > DEADLINE_MS_MAX {
                return invalid(format!("`{key}` = {ms}; expected 1 to {DEADLINE_MS_MAX} (a day)"));
            }
        }
        let is_word =
            |text: &String| !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
        if !self.debug_token.as_ref().is_none_or(is_word) {
            return invalid(
                "`debug_token` must be a word, of 32 letters and digits for example".into(),
            );
        }
        if self.group_threads > THREADS_MAX {
            let text =
                format!("`group_threads` = {}; expected at most {THREADS_MAX}", self.group_threads);
            return invalid(text);
        }
        if let Some(level) = self.feature_level_max.filter(|level| !level.is_served()) {
            let oldest = FeatureLevel::OLDEST;
            return invalid(format!(
                "`feature_level_max` = {level}, but this version serves only level {oldest} and above. Set it to {oldest} or \
                 remove it on all nodes. Versions before 0.1.2 then cannot open the data any more: see docs/operate/upgrading.md"
            ));
        }
        self.zone.as_deref().map_or(Ok(()), NodeConfig::check_zone)?;
        if self.memory_bytes == Some(0) {
            return invalid("`memory_bytes` = 0; remove it, or write the node's memory".into());
        }
        if self
            .tls
            .as_ref()
            .is_some_and(|tls| !matches!(tls.nodes, TlsMode::Prefer | TlsMode::Require))
        {
            return invalid("`nodes` of [tls] must be \"prefer\" or \"require\"".into());
        }
        self.check_certificate()?;
        self.sharding.as_ref().map_or(Ok(()), |sharding| sharding.check(&numbers))
    }

    /// Returns the cluster id that nodes and directories use. It includes the engine, since engines
    /// cannot read each other's messages or files. Paxos came first and has no suffix.
    pub fn cluster(&self) -> String {
        match self.engine {
            Engine::Paxos => self.cluster_id.clone(),
            engine => format!("{} on {engine}", self.cluster_id),
        }
    }
}
