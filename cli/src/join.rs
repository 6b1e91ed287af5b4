//! `quorate node --join`: adds a new node to a running cluster.
//!
//! ```text
//!   DIR/lock           held while the node runs
//!   DIR/joining.json   the ticket and addresses used to request a node number
//!   DIR/node.toml      the node number and cluster settings, used for all later starts
//!   DIR/data           the node's durable state
//! ```
//! The ticket is saved before it is used. After a crash or a lost reply, the node retries with the
//! same ticket and gets the same number.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_client::{ErrorCode, Value};
use quorate_node::config::{NodeConfig, TlsConfig};
use rand::{TryRngCore, rngs::OsRng};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::encryption;
use crate::exit::{Failure, Kind};
use crate::remote::Client;
use crate::tcp::connect;

const LOCK: &str = "lock";
const JOINING: &str = "joining.json";
const CONFIG: &str = "node.toml";
const DATA: &str = "data";
const CERTS: &str = "certs";

/// The reply timeout. The node's own deadline expires first.
const LIMIT: Duration = Duration::from_secs(12);
/// The timeout of the probe connection that finds this machine's address.
const CONNECT: Duration = Duration::from_secs(2);
/// The number of default directories to try without --dir.
const DIRECTORIES_MAX: u32 = 64;
/// The default range of client ports. As in `quorate local`, the debug port is 100 higher and the
/// peer port 200 higher.
const PORTS: std::ops::Range<u16> = 7001..7100;
const DEBUG: u16 = 100;
const PEER: u16 = 200;

/// The options of a joining node.
#[derive(Debug, ClapArgs)]
pub(crate) struct Join {
    /// Join a running cluster through the client address of any node. The node keeps its identity
    /// across restarts
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,
    /// Directory for the joining node's configuration and data [default: quorate-node, or
    /// quorate-node-2 and so on if that is in use]
    #[arg(long, requires = "join")]
    dir: Option<PathBuf>,
    /// Listen address for clients [default: the first free port from 7001]
    #[arg(long, value_name = "IP:PORT", requires = "join")]
    listen_resp: Option<SocketAddr>,
    /// Listen address for other nodes [default: the first free port from 7201]
    #[arg(long, value_name = "IP:PORT", requires = "join")]
    listen_peer: Option<SocketAddr>,
    /// Listen address for the debug endpoints [default: 127.0.0.1, the first free port from 7101]
    #[arg(long, value_name = "IP:PORT", requires = "join")]
    listen_debug: Option<SocketAddr>,
    /// Host name or address to advertise to nodes and clients [default: the listen address, or the
    /// address this machine uses to reach the cluster]
    #[arg(long, value_name = "HOST", requires = "join")]
    advertise: Option<String>,
    /// Directory with the joining node's certificates if the cluster uses TLS, such as ca.crt,
    /// n4.crt and n4.key [default: certs in --dir]
    #[arg(long, value_name = "DIR", requires = "join")]
    certs: Option<PathBuf>,
}

/// A node that is ready to start.
pub(crate) struct PreparedNode {
    /// Its configuration.
    pub(crate) config: NodeConfig,
    /// The path of the configuration file.
    pub(crate) file: PathBuf,
    /// A notice for the operator.
    pub(crate) note: Option<String>,
    /// Held for as long as the node runs.
    pub(crate) lock: File,
    /// Listeners that reserve the node's ports. Drop them just before the node binds.
    pub(crate) ports: Vec<TcpListener>,
}

/// The content of `DIR/joining.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Joining {
    ticket: u64,
    listen_resp: SocketAddr,
    listen_peer: SocketAddr,
    listen_debug: SocketAddr,
    /// The advertised host.
    host: String,
}

fn disk(path: &Path, error: &io::Error) -> Failure {
    Failure::refused(format!("{} cannot be used: {error}", path.display()))
}

/// Prepares a node for startup. A node that has already joined keeps its identity.
///
/// # Errors
/// The node cannot join. The message explains the fix.
pub(crate) fn join(args: &Join) -> Result<PreparedNode, Failure> {
    let Some(via) = &args.join else { return Err(Failure::usage("--join names no node")) };
    let (dir, lock) = match &args.dir {
        Some(dir) => match take(dir)? {
            Some(lock) => (dir.clone(), lock),
            None => {
                let dir = dir.display();
                return Err(Failure::refused(format!(
                    "a node runs in {dir}: stop it, or name another --dir"
                )));
            }
        },
        None => take_any()?,
    };
    let file = dir.join(CONFIG);
    if file.exists() {
        let config = NodeConfig::read(&file).map_err(Failure::usage)?;
        same_cluster(via, &config, &dir)?;
        let (config, note, ports) = moved(args, via, config, (&dir, &file))?;
        return Ok(PreparedNode { config, file, note: Some(note), lock, ports });
    }
    let certs = args.certs.clone().unwrap_or_else(|| dir.join(CERTS));
    let ca = certs.join("ca.crt");
    if ca.exists() {
        encryption::trust(Some(ca)).map_err(Failure::usage)?;
    }
    let (joining, ports) = joining(args, via, &dir)?;
    let (number, settings) = ask(args, via, &joining)?;
    let tls = settings.tls.clone().map(|tls| with_files(tls, &certs, number, &joining.host));
    let config = NodeConfig {
        tls: tls.transpose()?,
        dir: fs::canonicalize(&dir).map_err(|error| disk(&dir, &error))?.join(DATA),
        listen_resp: joining.listen_resp,
        listen_peer: joining.listen_peer,
        listen_debug: joining.listen_debug,
        ..settings
    };
    config
        .check()
        .map_err(|error| Failure::refused(format!("{via} sent invalid settings: {error}")))?;
    let text = config.to_toml().map_err(Failure::refused)?;
    write(&file, text.as_bytes())?;
    // The file is never read again, so a failed removal is harmless.
    let _ = fs::remove_file(dir.join(JOINING));
    let note = format!("joins {} as node {number}, in {}", config.cluster_id, dir.display());
    Ok(PreparedNode { config, file, note: Some(note), lock, ports })
}

/// Combines the cluster's TLS settings with this node's certificates.
fn with_files(tls: TlsConfig, certs: &Path, number: i64, host: &str) -> Result<TlsConfig, Failure> {
    let file = |name: String| fs::canonicalize(certs.join(name));
    let files = || {
        Ok((
            file("ca.crt".into())?,
            file(format!("n{number}.crt"))?,
            file(format!("n{number}.key"))?,
        ))
    };
    let (ca, certificate, key) = files().map_err(|_: io::Error| {
        Failure::refused(format!(
            "the cluster uses TLS, and this is its node {number}: run `quorate certs {number}={host}` where the \
             cluster's ca.key is, copy ca.crt, n{number}.crt and n{number}.key to {}, and run this command again",
            certs.display()
        ))
    })?;
    Ok(TlsConfig { ca, certificate, key, ..tls })
}

/// Locks a directory. Returns `None` if another process holds the lock.
fn take(dir: &Path) -> Result<Option<File>, Failure> {
    fs::create_dir_all(dir).map_err(|error| disk(dir, &error))?;
    is_ours(dir)?;
    let path = dir.join(LOCK);
    let lock = File::options().create(true).append(true).open(&path);
    let lock = lock.map_err(|error| disk(&path, &error))?;
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(disk(&path, &error)),
    }
}

/// Locks the first default directory that has no running node and no unrelated files.
fn take_any() -> Result<(PathBuf, File), Failure> {
    let mut last = None;
    for number in 1..=DIRECTORIES_MAX {
        let dir = match number {
            1 => PathBuf::from("quorate-node"),
            number => PathBuf::from(format!("quorate-node-{number}")),
        };
        match take(&dir) {
            Ok(Some(lock)) => return Ok((dir, lock)),
            Ok(None) => {}
            Err(failure) => last = Some(failure),
        }
    }
    Err(last.unwrap_or_else(|| Failure::refused("too many nodes run here: name a --dir")))
}

/// Checks that the directory contains only the files of a joining node.
fn is_ours(dir: &Path) -> Result<(), Failure> {
    let entries = fs::read_dir(dir).map_err(|error| disk(dir, &error))?;
    let mut names: Vec<String> = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name != "lost+found" && !name.starts_with(".tmp"))
        .collect();
    names.sort();
    if names.iter().any(|name| name == CONFIG) {
        return Ok(());
    }
    match names.into_iter().find(|name| ![LOCK, JOINING, CERTS].contains(&&**name)) {
        None => Ok(()),
        Some(found) => Err(Failure::refused(format!(
            "{} holds {found:?} and is not the directory of a joined node: name an empty one with --dir",
            dir.display()
        ))),
    }
}

/// Applies new addresses to a node that has already joined, after announcing them to the cluster.
/// Without address flags, the node keeps its addresses.
fn moved(
    args: &Join,
    via: &str,
    config: NodeConfig,
    (dir, file): (&Path, &Path),
) -> Result<(NodeConfig, String, Vec<TcpListener>), Failure> {
    let mut next = config.clone();
    let mut ports = Vec::new();
    for (flag, wanted, now) in [
        ("--listen-resp", args.listen_resp, &mut next.listen_resp),
        ("--listen-peer", args.listen_peer, &mut next.listen_peer),
        ("--listen-debug", args.listen_debug, &mut next.listen_debug),
    ] {
        if let Some(wanted) = wanted.filter(|wanted| wanted != now) {
            let port = bind(flag, wanted)?;
            *now = port.local_addr().unwrap_or(wanted);
            ports.push(port);
        }
    }
    let mut note = format!("node {} resumes in {}", config.node, dir.display());
    let has_moved =
        (next.listen_resp, next.listen_peer) != (config.listen_resp, config.listen_peer);
    if has_moved || args.advertise.is_some() {
        let peer = known_as(args, via, next.listen_peer)?;
        let resp = known_as(args, via, next.listen_resp)?;
        let mut own = next.nodes.iter_mut().filter(|own| own.node == config.node);
        if let Some(own) = own.find(|own| (&own.peer, &own.resp) != (&peer, &resp)) {
            match locate(via, config.node, &peer, &resp) {
                Ok(()) => (own.peer, own.resp) = (peer, resp),
                Err(failure) if has_moved => return Err(failure),
                // Start anyway: peers still reach the node at its old address, and a majority may
                // need it.
                Err(failure) => note += &format!(", known as {} as before: {failure}", own.resp),
            }
        }
    }
    if next != config {
        let text = next.to_toml().map_err(Failure::refused)?;
        write(file, text.as_bytes())?;
    }
    Ok((next, note, ports))
}

/// Announces the addresses of a member or an expected node to the cluster.
fn locate(via: &str, node: u32, peer: &str, resp: &str) -> Result<(), Failure> {
    let number = node.to_string();
    let mut refusal = String::new();
    for how in ["REPLACE", "ADD"] {
        let words = ["MEMBERS", how, &number, peer, resp].map(str::as_bytes);
        match Client::connect(via, LIMIT).and_then(|mut node| node.ask(&words)) {
            Ok(Value::Array(_)) => return Ok(()),
            Ok(Value::Error(text)) if ErrorCode::of(&text) == ErrorCode::Indeterminate => {
                return Err(Failure::new(
                    Kind::Unknown,
                    format!("{text}; run the same command again"),
                ));
            }
            Ok(Value::Error(text)) => refusal = text,
            Ok(other) => refusal = format!("{via} replied {other:?}"),
            Err(error) => return Err(Failure::of_request(error, "run the same command again")),
        }
    }
    Err(Failure::refused(format!("cannot announce the new address of node {node}: {refusal}")))
}

/// Binds a requested address before it is announced.
fn bind(flag: &str, address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).map_err(|error| {
        Failure::refused(format!(
            "{flag} {address} cannot be used: {error}. The address was not announced: run the same command with another \
             {flag}"
        ))
    })
}

/// Checks that a node at the address, if any answers, belongs to the directory's cluster.
fn same_cluster(via: &str, config: &NodeConfig, dir: &Path) -> Result<(), Failure> {
    let answer =
        Client::connect(via, CONNECT).and_then(|mut node| node.ask(&[b"CLUSTER", b"MYID"]));
    let Ok(Value::Bytes(id)) = answer else { return Ok(()) };
    let own = quorate_node::client_id(&config.cluster_id, config.node);
    match id.len() == own.len() && id[..8] != own.as_bytes()[..8] {
        false => Ok(()),
        true => Err(Failure::refused(format!(
            "{} belongs to cluster {}, but {via} belongs to another one: name another --dir",
            dir.display(),
            config.cluster_id
        ))),
    }
}

/// Loads the join request of an earlier attempt, or creates a new one.
fn joining(args: &Join, via: &str, dir: &Path) -> Result<(Joining, Vec<TcpListener>), Failure> {
    let file = dir.join(JOINING);
    let former = match fs::read(&file) {
        Ok(bytes) => Some(serde_json::from_slice::<Joining>(&bytes).map_err(|error| {
            Failure::refused(format!("{} cannot be read: {error}; remove it", file.display()))
        })?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(disk(&file, &error)),
    };
    let ticket = former.as_ref().map(|joining| joining.ticket);
    let ip = own_address(via)?;
    let debug_ip = IpAddr::from(Ipv4Addr::LOCALHOST);
    // Reuse the address of an earlier attempt if it is still free.
    let former = |flag: Option<SocketAddr>, of: fn(&Joining) -> SocketAddr| {
        flag.or_else(|| former.as_ref().map(of).filter(|at| TcpListener::bind(at).is_ok()))
    };
    let mut wanted = [
        ("--listen-resp", former(args.listen_resp, |joining| joining.listen_resp), ip, 0),
        ("--listen-peer", former(args.listen_peer, |joining| joining.listen_peer), ip, PEER),
        (
            "--listen-debug",
            former(args.listen_debug, |joining| joining.listen_debug),
            debug_ip,
            DEBUG,
        ),
    ];
    // Bind all ports before joining, so that the cluster never expects a node that cannot listen.
    let mut held = Vec::new();
    for (flag, known, ..) in &mut wanted {
        if let Some(address) = known {
            let port = bind(flag, *address)?;
            *address = port.local_addr().unwrap_or(*address);
            held.push(port);
        }
    }
    let free = PORTS.into_iter().find_map(|port| {
        let open = wanted.iter().filter(|(_, known, ..)| known.is_none());
        open.map(|(_, _, ip, above)| TcpListener::bind((*ip, port + above)).ok())
            .collect::<Option<Vec<TcpListener>>>()
            .map(|ports| (port, ports))
    });
    let (port, ports) = free.ok_or_else(|| {
        let text = "no free ports from 7001 on: name some with --listen-resp, --listen-peer and \
                    --listen-debug";
        Failure::refused(text)
    })?;
    held.extend(ports);
    for (_, known, ip, above) in &mut wanted {
        known.get_or_insert(SocketAddr::new(*ip, port + *above));
    }
    let [Some(listen_resp), Some(listen_peer), Some(listen_debug)] =
        wanted.map(|(_, known, ..)| known)
    else {
        return Err(Failure::refused("an address is missing"));
    };
    let ticket = match ticket {
        Some(ticket) => ticket,
        None => {
            let drawn = OsRng.try_next_u64();
            drawn
                .map_err(|error| {
                    Failure::refused(format!("no randomness from the system: {error}"))
                })?
                .max(1)
        }
    };
    let host = host(args, ip);
    let joining = Joining { ticket, listen_resp, listen_peer, listen_debug, host };
    let bytes = serde_json::to_vec(&joining).map_err(Failure::refused)?;
    write(&file, &bytes)?;
    Ok((joining, held))
}

/// Returns the host to advertise.
fn host(args: &Join, ip: IpAddr) -> String {
    args.advertise.clone().unwrap_or_else(|| match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    })
}

/// Returns the address to advertise for `listen`. The host is --advertise if given, else the listen
/// address. If peers cannot use that, it is the address this machine uses to reach the cluster.
fn known_as(args: &Join, via: &str, listen: SocketAddr) -> Result<String, Failure> {
    if let Some(host) = &args.advertise {
        return Ok(format!("{host}:{}", listen.port()));
    }
    let ip = own_address(via)?;
    let is_hidden = listen.ip().is_loopback() && !ip.is_loopback();
    let ip = if listen.ip().is_unspecified() || is_hidden { ip } else { listen.ip() };
    Ok(SocketAddr::new(ip, listen.port()).to_string())
}

/// The address by which this machine reaches the cluster.
fn own_address(via: &str) -> Result<IpAddr, Failure> {
    let reached = connect(via, CONNECT).and_then(|stream| stream.local_addr());
    reached.map(|address| address.ip()).map_err(|error| {
        Failure::unreachable(format!(
            "{via} cannot be reached: {error}; --join takes a node's address for clients"
        ))
    })
}

/// Requests a node number. Returns it with the cluster's settings.
fn ask(args: &Join, via: &str, joining: &Joining) -> Result<(i64, NodeConfig), Failure> {
    let ticket = format!("{:016x}", joining.ticket);
    let peer = known_as(args, via, joining.listen_peer)?;
    let client = known_as(args, via, joining.listen_resp)?;
    let words = ["MEMBERS", "JOIN", &ticket, &peer, &client].map(str::as_bytes);
    let answer = Client::connect(via, LIMIT).and_then(|mut node| node.ask(&words));
    let again = "run the same command again: it gets the same number";
    match answer {
        Ok(Value::Array(parts)) => match &parts[..] {
            [Value::Integer(number), Value::Bytes(settings)] => {
                let text = String::from_utf8_lossy(settings);
                let settings = NodeConfig::of_toml(&text).map_err(|error| {
                    Failure::refused(format!("{via} sent settings of another version: {error}"))
                })?;
                Ok((*number, settings))
            }
            other => Err(Failure::refused(format!("{via} replied {other:?} to MEMBERS JOIN"))),
        },
        Ok(Value::Error(text)) => match ErrorCode::of(&text) {
            ErrorCode::Indeterminate => {
                Err(Failure::new(Kind::Unknown, format!("{text}; {again}")))
            }
            _ => Err(Failure::refused(text)),
        },
        Ok(other) => Err(Failure::refused(format!("{via} replied {other:?} to MEMBERS JOIN"))),
        Err(error) => {
            let advice = format!("is {via} a node's address for clients? If so, {again}");
            Err(Failure::of_request(error, &advice))
        }
    }
}

/// Writes a file atomically and durably.
fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let written = || -> io::Result<()> {
        let mut file = NamedTempFile::new_in(parent)?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(parent)?.sync_all()
    };
    written().map_err(|error| disk(path, &error))
}
