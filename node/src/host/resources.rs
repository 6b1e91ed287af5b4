//! Sockets, disk and directory of a node, opened before any actor starts.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, TcpListener},
    path::Path,
    rc::Rc,
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate_cluster::lineage::Lineage;
use quorate_kvserver::users::Users;
use quorate_persistence::{
    DataDir, Disk, Expected, FileError, FullDiskSwitch, LayoutError, RealDisk, SwitchableDisk,
    read_pins, was_set_aside,
};
use quorate_protocol::{Configuration, Incarnation, Member, NodeId};
use rand::{TryRng, rngs::SysRng};

use crate::{
    config::NodeConfig,
    error::NodeError,
    host::{
        copies,
        damage::{heal, say},
        descriptors,
        encryption::{self, Encryptions},
        halt, protection,
    },
    members::peer_directory,
};

/// Sockets, disk and directory, opened before any actor starts.
pub(crate) struct Resources {
    pub(crate) config: NodeConfig,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) full_disk: FullDiskSwitch,
    pub(crate) dir: Rc<DataDir>,
    pub(crate) me: Member,
    pub(crate) pins: BTreeMap<NodeId, Incarnation>,
    pub(crate) lineage: Lineage,
    /// Set to the reason when a majority rejects this directory.
    pub(crate) expulsion: Arc<OnceLock<String>>,
    /// The last known members.
    pub(crate) members: Option<Configuration>,
    pub(crate) peer: TcpListener,
    /// The TLS settings, if enabled.
    pub(crate) encryptions: Option<Encryptions>,
    /// The maximum number of concurrent clients, capped by the file descriptor limit.
    pub(crate) clients_max: usize,
    /// Carries out an injected kill, if the program can.
    pub(crate) kill: Option<fn(quorate_dashboard::Kill)>,
}

/// The additional, client-facing resources of a key/value node.
pub(crate) struct ClientPorts {
    pub(crate) resp: TcpListener,
    pub(crate) sentinel: Option<TcpListener>,
    pub(crate) debug: TcpListener,
    /// The last known users.
    pub(crate) users: Arc<Users>,
}

impl ClientPorts {
    pub(crate) fn open(resources: &Resources) -> Result<ClientPorts, NodeError> {
        let Resources { config, disk, dir, .. } = resources;
        let resp = bind(config.listen_resp, "listen_resp")?;
        let sentinel = config.listen_sentinel.map(|address| bind(address, "listen_sentinel"));
        let sentinel = sentinel.transpose()?;
        let debug = bind(config.listen_debug, "listen_debug")?;
        let users = protection::remembered_users(disk.as_ref(), &dir.users())?;
        Ok(ClientPorts { resp, sentinel, debug, users })
    }
}

/// The retry count and delay for a locked directory: two seconds in total.
const DIRECTORY_TRIES: u32 = 40;

const DIRECTORY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn random() -> Result<u64, NodeError> {
    SysRng.try_next_u64().map_err(NodeError::NoRandomness)
}

/// Binds with `SO_REUSEADDR`, since this process or an earlier one may have just used the address.
fn bind(address: SocketAddr, key: &'static str) -> Result<TcpListener, NodeError> {
    let bound = || -> io::Result<TcpListener> {
        let domain = socket2::Domain::for_address(address);
        let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(1024)?;
        Ok(socket.into())
    };
    bound().map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => NodeError::AddressInUse { key, address },
        _ => NodeError::Bind { key, address, error },
    })
}

/// Opens the data directory, with retries. A killed process keeps the lock until its last thread
/// exits.
fn take_directory(
    disk: &Arc<dyn Disk>,
    path: &Path,
    mut expected: Expected,
) -> Result<DataDir, NodeError> {
    let mut tries = 0;
    loop {
        match DataDir::open(disk, path, &expected) {
            Err(LayoutError::InUse { .. }) if tries < DIRECTORY_TRIES => {
                tries += 1;
                #[expect(clippy::disallowed_methods, reason = "no actor lives yet")]
                std::thread::sleep(DIRECTORY_PAUSE);
            }
            // The file was damaged after it was written.
            Err(LayoutError::File(FileError::Corrupt { file, offset, what })) => {
                let damage = format!("{}: {what}, at offset {offset}", file.display());
                say(&heal(disk.as_ref(), path, &damage)?);
                expected.initial = false;
            }
            opened => return Ok(opened?),
        }
    }
}

/// Opens everything that `config` names, except the client ports.
pub(crate) fn open(mut config: NodeConfig) -> Result<Resources, NodeError> {
    let (clients_max, note) = descriptors::clients_max(config.clients_max)?;
    if let Some(note) = note {
        tracing::warn!("{note}");
    }
    let full_disk = FullDiskSwitch::default();
    let disk: Arc<dyn Disk> = match config.allow_fault_injection {
        true => Arc::new(SwitchableDisk::new(Arc::new(RealDisk), full_disk.clone())),
        false => Arc::new(RealDisk),
    };
    let expected = Expected {
        cluster_id: config.cluster(),
        node: config.node,
        incarnation: random()?,
        // An empty directory that replaces a damaged one counts as a lost disk.
        initial: config.bootstrap && !was_set_aside(disk.as_ref(), &config.dir)?,
    };
    let is_protected = protection::is_protected(disk.as_ref(), &config, expected.initial)?;
    protection::check(&config, is_protected)?;
    protection::choose_client_tls(disk.as_ref(), &mut config);
    let encryptions = encryption::start(&config)?;
    let dir = take_directory(&disk, &config.dir, expected)?;
    halt::check(&config.dir)?;
    let incarnation = Incarnation(dir.identity().incarnation);
    let me = Member { node: NodeId(config.node), incarnation };
    let pins = read_pins(disk.as_ref(), &dir.peers())?;
    let pins = pins.into_iter().map(|pin| (pin.node, pin.incarnation)).collect();
    let members = peer_directory::load(disk.as_ref(), &dir.members())?;
    let peer = bind(config.listen_peer, "listen_peer")?;
    if is_protected {
        // Set it explicitly, so that joining nodes inherit it.
        config.protected_mode = Some(true);
    }
    let lineage = copies::begin_run(disk.as_ref(), &dir)?;
    let dir = Rc::new(dir);
    Ok(Resources {
        kill: None,
        config,
        disk,
        full_disk,
        dir,
        me,
        pins,
        lineage,
        expulsion: Arc::default(),
        members,
        peer,
        encryptions,
        clients_max,
    })
}
