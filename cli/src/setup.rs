//! Sets up a node: founds a cluster, or joins one. Either ends with a `node.toml`, which all later starts use.

mod addresses;
mod home;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod peers;
pub(crate) mod pod;
mod service;
pub(crate) mod start;
pub(crate) mod token;

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use quorate_node::config::{ConfigError, NodeConfig};
use rand::{TryRng, rngs::SysRng};

pub(crate) use self::home::disk;
use crate::exit::Failure;

/// The names of the options in [`Place`].
pub(crate) const OPTIONS: [&str; 7] =
    ["dir", "listen_resp", "listen_peer", "listen_debug", "advertise", "zone", "certs"];

/// Where a new node lives.
#[derive(Clone, Debug, Default, ClapArgs)]
pub(crate) struct Place {
    /// Directory for the node's configuration and data [default: quorate-node. If that is in use, `node --join` takes
    /// quorate-node-2 and so on. `init` and `join` prefer the package's service]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Listen address for clients [default: the first free port from 7001]
    #[arg(long, value_name = "IP:PORT")]
    listen_resp: Option<SocketAddr>,
    /// Listen address for other nodes [default: the first free port from 7201]
    #[arg(long, value_name = "IP:PORT")]
    listen_peer: Option<SocketAddr>,
    /// Listen address for the debug endpoints [default: 127.0.0.1, the first free port from 7101]
    #[arg(long, value_name = "IP:PORT")]
    listen_debug: Option<SocketAddr>,
    /// Host name or address to advertise to nodes and clients [default: the listen address, or this machine's]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// The node's zone. The store keeps the replicas of a key in different zones
    #[arg(long, value_name = "NAME", value_parser = zone)]
    zone: Option<String>,
    /// Keep values on disk, so that the data may exceed this node's memory
    #[arg(long)]
    values_on_disk: bool,
    /// Directory with the files of your own CA: ca.crt, and either ca.key or the node's pair, such as n4.crt and
    /// n4.key [default: certs in --dir]
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,
}

/// The configuration of the node in the default directory, if there is one.
pub(crate) fn default_config() -> Option<PathBuf> {
    Some(Path::new(home::DEFAULT).join(home::CONFIG)).filter(|path| path.exists())
}

fn zone(text: &str) -> Result<String, ConfigError> {
    NodeConfig::check_zone(text).map(|()| text.into())
}

/// A node that is ready to start.
pub(crate) struct PreparedNode {
    /// Its configuration.
    pub(crate) file: NodeConfig,
    /// The path of the configuration file.
    pub(crate) path: PathBuf,
    /// A notice for the operator.
    pub(crate) note: Option<String>,
    /// Held for as long as the node runs, if it has a directory of its own.
    pub(crate) lock: Option<File>,
    /// Listeners that reserve the node's ports. Drop them just before the node binds.
    pub(crate) ports: Vec<TcpListener>,
}

pub(crate) fn random() -> Result<u64, Failure> {
    let drawn = SysRng.try_next_u64();
    drawn.map_err(|error| Failure::refused(format!("no randomness from the system: {error}")))
}

/// Draws a password of 128 bits.
fn secret() -> Result<String, Failure> {
    Ok(format!("{:016x}{:016x}", random()?, random()?))
}
