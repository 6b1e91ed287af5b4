//! What an archiver needs from its node.

use std::{cell::Cell, collections::BTreeMap, path::PathBuf, rc::Rc, sync::Arc};

use quorate_archive::Status;
use quorate_kvserver::Machine;
use quorate_persistence::Disk;
use quorate_protocol::{GroupId, NodeId};
use quorate_rsm::Message as ToRsm;
use quorate_runtime::{Mailbox, Sender, Transport};

use crate::{Limits, tail::Tail};

/// Work that blocks. The node runs each on a thread of its own.
pub type Job = Box<dyn FnOnce() + Send>;

/// The settings of an archiver.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The cluster's id. A fork has another one, and so ignores the archive of its original.
    pub cluster: String,
    /// Its engine.
    pub engine: String,
    /// The disk of the data directory.
    pub disk: Arc<dyn Disk>,
    /// The data directory.
    pub dir: PathBuf,
    /// The disk of an archive in a directory.
    pub shared_disk: Arc<dyn Disk>,
    /// The sizes.
    pub limits: Limits,
}

impl Config {
    /// The usual settings of a node of this cluster and engine.
    pub fn new(cluster: &str, engine: &str, disk: Arc<dyn Disk>, dir: PathBuf) -> Config {
        let (cluster, engine, shared_disk) = (cluster.into(), engine.into(), disk.clone());
        Config { cluster, engine, disk, dir, shared_disk, limits: Limits::default() }
    }
}

pub(crate) type Rsms = BTreeMap<GroupId, Mailbox<ToRsm<Machine>>>;

/// The archiver's connections.
#[derive(Clone)]
#[non_exhaustive]
pub struct Wiring {
    /// Reaches the other nodes.
    pub transport: Arc<dyn Transport>,
    /// Lists the cluster's nodes.
    pub nodes: Arc<dyn Fn() -> Vec<NodeId>>,
    /// Lists the node's replicas of the store.
    pub rsms: Arc<dyn Fn() -> Rsms>,
    /// Runs jobs.
    pub jobs: Sender<Job>,
    /// Receives the status whenever it may have changed.
    pub status: Sender<Status>,
    /// Hands the waiting entries from an archiver that has crashed to the next. They may be the last copies.
    pub(crate) tails: Rc<Cell<BTreeMap<GroupId, Tail>>>,
}

impl Wiring {
    /// Creates a wiring from its fields.
    pub fn new(
        transport: Arc<dyn Transport>,
        nodes: impl Fn() -> Vec<NodeId> + 'static,
        rsms: impl Fn() -> Rsms + 'static,
        jobs: Sender<Job>,
        status: Sender<Status>,
    ) -> Wiring {
        Wiring {
            transport,
            nodes: Arc::new(nodes),
            rsms: Arc::new(rsms),
            jobs,
            status,
            tails: Rc::default(),
        }
    }
}
