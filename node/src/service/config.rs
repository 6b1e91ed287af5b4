//! The settings of a service's node.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use crate::{
    config::{Engine, NodeConfig, Peer, Reads, Redirect, TlsConfig},
    error::NodeError,
};

/// The configuration of a service node. [`Config::new`] sets the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// The service's name: any text, identical on all nodes. Nodes and data directories of other
    /// services are refused.
    pub cluster_id: String,
    /// This node's number, from 1; one of `nodes`.
    pub node: u32,
    /// Every node, this one included, with `host:port` where the others reach it. The same on all nodes.
    pub nodes: Vec<(u32, String)>,
    /// The directory for the node's durable state. Nodes must not share it.
    pub dir: PathBuf,
    /// Whether to initialize an empty `dir` as a founder. Set it while the service is new. When
    /// false, an empty `dir` means a lost disk, and the node rejoins once its peers have sent it
    /// their state.
    pub bootstrap: bool,
    /// Where to listen for the other nodes, if not at this node's own address in `nodes`.
    pub listen_peer: Option<SocketAddr>,
    /// The consensus engine. It must be the same on all nodes and can never change.
    pub engine: Engine,
    /// TLS settings for links between nodes. Links are unencrypted if unset.
    pub tls: Option<TlsConfig>,
    /// `Some(false)` lets the node listen beyond loopback without TLS.
    pub protected_mode: Option<bool>,
    /// The log size in bytes that triggers a snapshot and log truncation.
    pub log_bytes_max: u64,
    /// How long a command may take before its outcome counts as unknown.
    pub deadline: Duration,
}

impl Config {
    /// A node that listens at its own address in `nodes`, on Paxos, without encryption.
    pub fn new<A: ToString>(
        cluster_id: &str,
        node: u32,
        nodes: &[(u32, A)],
        dir: impl Into<PathBuf>,
    ) -> Config {
        Config {
            cluster_id: cluster_id.into(),
            node,
            nodes: nodes.iter().map(|(node, peer)| (*node, peer.to_string())).collect(),
            dir: dir.into(),
            bootstrap: false,
            listen_peer: None,
            engine: Engine::default(),
            tls: None,
            protected_mode: None,
            log_bytes_max: 64 * 1024 * 1024,
            deadline: Duration::from_secs(5),
        }
    }

    /// The configuration of a node that has no Redis clients.
    pub(super) fn to_node_config(&self) -> Result<NodeConfig, NodeError> {
        let peer = |(node, peer): &(u32, String)| Peer {
            node: *node,
            peer: peer.clone(),
            resp: String::new(),
            joined: false,
        };
        // The settings for Redis clients are unused.
        let no_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = NodeConfig {
            cluster_id: self.cluster_id.clone(),
            node: self.node,
            dir: self.dir.clone(),
            bootstrap: self.bootstrap,
            engine: self.engine,
            listen_peer: self.listen_peer()?,
            listen_resp: no_port,
            listen_sentinel: None,
            listen_debug: no_port,
            debug_token: None,
            protected_mode: self.protected_mode,
            allow_fault_injection: false,
            reads: Reads::Barrier,
            log_bytes_max: self.log_bytes_max,
            clients_max: 1,
            request_deadline_ms: 1,
            login_deadline_ms: 1,
            log: None,
            log_format: None,
            log_file: None,
            group_threads: 0,
            lossy_network: false,
            feature_level_max: None,
            redirect: Redirect::Never,
            zone: None,
            memory_bytes: None,
            values_on_disk: false,
            authority: None,
            archive: None,
            tls: self.tls.clone(),
            nodes: self.nodes.iter().map(peer).collect(),
            sharding: None,
        };
        config.check()?;
        // The prefix keeps key/value nodes from joining the service or opening its directory,
        // whatever their cluster is called.
        Ok(NodeConfig { cluster_id: format!("service {}", self.cluster_id), ..config })
    }

    fn listen_peer(&self) -> Result<SocketAddr, NodeError> {
        if let Some(address) = self.listen_peer {
            return Ok(address);
        }
        let own = self.nodes.iter().find(|(node, _)| *node == self.node);
        let (_, own) = own.ok_or(NodeError::NotListed(self.node))?;
        own.parse().map_err(|_| NodeError::ListenAddress(own.clone()))
    }
}
