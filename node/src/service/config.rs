//! The settings of a service's node.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use crate::config::{Engine, NodeConfig, Peer, Reads, Redirect, TlsConfig};

/// What a node of a service is told. [`Config::new`] has the usual values.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// Which service: any text, the same on all its nodes. A node or a data directory of another one is refused.
    pub cluster_id: String,
    /// This node's number, from 1; one of `nodes`.
    pub node: u32,
    /// Every node, this one included, with `host:port` where the others reach it. The same on all nodes.
    pub nodes: Vec<(u32, String)>,
    /// Directory that holds everything the node must not forget. Of one node only.
    pub dir: PathBuf,
    /// Whether an empty `dir` may be made into this node's: true while the service is new. When false, an empty `dir` means
    /// that the disk was lost, and the node takes part again once the others have sent it all they have.
    pub bootstrap: bool,
    /// Where to listen for the other nodes, if not at this node's own address in `nodes`.
    pub listen_peer: Option<SocketAddr>,
    /// The protocol that agrees on the order of commands: the same on all nodes, for ever.
    pub engine: Engine,
    /// How links between nodes are encrypted. Without it they are not.
    pub tls: Option<TlsConfig>,
    /// `Some(false)`: the node listens beyond loopback also without encryption.
    pub protected_mode: Option<bool>,
    /// Bytes of log after which a snapshot is made and the log is cut.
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
    pub(super) fn to_node_config(&self) -> Result<NodeConfig, String> {
        let peer = |(node, peer): &(u32, String)| Peer {
            node: *node,
            peer: peer.clone(),
            resp: String::new(),
            joined: false,
        };
        // What concerns Redis clients only is not used.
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
            tls: self.tls.clone(),
            nodes: self.nodes.iter().map(peer).collect(),
            sharding: None,
        };
        config.check().map_err(|error| error.to_string())?;
        // No node of the key/value store takes part, or opens the directory, whatever it is called.
        Ok(NodeConfig { cluster_id: format!("service {}", self.cluster_id), ..config })
    }

    fn listen_peer(&self) -> Result<SocketAddr, String> {
        if let Some(address) = self.listen_peer {
            return Ok(address);
        }
        let own = self.nodes.iter().find(|(node, _)| *node == self.node);
        let (_, own) =
            own.ok_or_else(|| format!("node {} is not in `nodes`; add it", self.node))?;
        own.parse().map_err(|_| format!("`{own}` is no address to listen at; set `listen_peer`"))
    }
}
