//! `quorate node --join`: a new node of a cluster that runs.
//!
//! ```text
//!   DIR/lock           held while the node runs
//!   DIR/joining.json   the ticket and the addresses with which a number is asked for
//!   DIR/node.toml      the number, and the settings of the cluster; from now on the node is started by this
//!   DIR/data           what the node must not forget
//! ```
//! A ticket is saved before it is used. After a crash or a lost answer, the node asks with the same ticket and gets the
//! same number.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_gateway::resp::Value;
use quorate_node::config::{NodeConfig, TlsConfig};
use rand::{TryRngCore, rngs::OsRng};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::encryption;
use crate::exit::{Failure, Kind};
use crate::resp::{Client, Trouble, connect};

const LOCK: &str = "lock";
const JOINING: &str = "joining.json";
const CONFIG: &str = "node.toml";
const DATA: &str = "data";
const CERTS: &str = "certs";

/// How long a node may take to answer; it gives up itself before.
const LIMIT: Duration = Duration::from_secs(12);
/// How long a connection may take that is made to see by which address this machine reaches the cluster.
const CONNECT: Duration = Duration::from_secs(2);
/// How many directories are tried when none is named.
const DIRECTORIES_MAX: u32 = 64;
/// Where ports are looked for when none is named: as `quorate local` has them, for clients, 100 above
/// for the debug endpoints, and 200 above for other nodes.
const PORTS: std::ops::Range<u16> = 7001..7100;
const DEBUG: u16 = 100;
const PEER: u16 = 200;

/// What is said of a node that joins.
#[derive(Debug, ClapArgs)]
pub(crate) struct Join {
    /// Join a running cluster: the address for clients of any of its nodes. Started again, the node is the
    /// same one
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,
    /// Where the node that joins keeps its configuration and its data [default: quorate-node, or
    /// quorate-node-2 and so on while a node runs there]
    #[arg(long, requires = "join")]
    dir: Option<PathBuf>,
    /// Where the node that joins listens for clients [default: a free port from 7001 on]
    #[arg(long, value_name = "IP:PORT", requires = "join")]
    listen_resp: Option<SocketAddr>,
    /// Where it listens for other nodes [default: a free port from 7201 on]
    #[arg(long, value_name = "IP:PORT", requires = "join")]
    listen_peer: Option<SocketAddr>,
    /// Where it listens for the debug endpoints [default: a free port of 127.0.0.1 from 7101 on]
    #[arg(long, value_name = "IP:PORT", requires = "join")]
    listen_debug: Option<SocketAddr>,
    /// The name or address of this machine for other nodes and for clients [default: where it listens, or that by which
    /// it reaches the cluster]
    #[arg(long, value_name = "HOST", requires = "join")]
    advertise: Option<String>,
    /// Where the certificates of the node that joins are, if the cluster encrypts: ca.crt, and such as n4.crt and
    /// n4.key [default: certs in --dir]
    #[arg(long, value_name = "DIR", requires = "join")]
    certs: Option<PathBuf>,
}

/// A node that may begin.
pub(crate) struct Joined {
    /// Its configuration.
    pub(crate) config: NodeConfig,
    /// Where that is written.
    pub(crate) file: PathBuf,
    /// What a person should know.
    pub(crate) note: Option<String>,
    /// Held for as long as the node runs.
    pub(crate) lock: File,
    /// Its ports, which are kept from others until it listens itself: to be dropped just before.
    pub(crate) ports: Vec<TcpListener>,
}

/// What `DIR/joining.json` holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Joining {
    ticket: u64,
    listen_resp: SocketAddr,
    listen_peer: SocketAddr,
    listen_debug: SocketAddr,
    /// The host in the addresses for others.
    host: String,
}

fn refused(text: String) -> Failure {
    Failure::new(Kind::Refused, text)
}

fn disk(path: &Path, error: &io::Error) -> Failure {
    refused(format!("{} cannot be used: {error}", path.display()))
}

/// Makes a directory's node ready to begin: one that has joined before is left as it is.
///
/// # Errors
/// Why it cannot join, and what to do.
pub(crate) fn join(args: &Join) -> Result<Joined, Failure> {
    let Some(via) = &args.join else { return Err(Failure::usage("--join names no node")) };
    let (dir, lock) = match &args.dir {
        Some(dir) => match take(dir)? {
            Some(lock) => (dir.clone(), lock),
            None => {
                let dir = dir.display();
                return Err(refused(format!(
                    "a node runs in {dir}: stop it, or name another --dir"
                )));
            }
        },
        None => take_any()?,
    };
    let file = dir.join(CONFIG);
    if file.exists() {
        let config = NodeConfig::read(&file).map_err(|error| Failure::usage(error.to_string()))?;
        same_cluster(via, &config, &dir)?;
        let (config, note, ports) = moved(args, via, config, (&dir, &file))?;
        return Ok(Joined { config, file, note: Some(note), lock, ports });
    }
    let certs = args.certs.clone().unwrap_or_else(|| dir.join(CERTS));
    let ca = certs.join("ca.crt");
    if ca.exists() {
        encryption::trust(Some(ca))?;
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
        .map_err(|error| refused(format!("{via} gave settings that do not fit: {error}")))?;
    let text = config.to_toml().map_err(|error| refused(error.to_string()))?;
    write(&file, text.as_bytes())?;
    // It has served; should it stay, nobody looks at it again.
    let _ = fs::remove_file(dir.join(JOINING));
    let note = format!("joins {} as node {number}, in {}", config.cluster_id, dir.display());
    Ok(Joined { config, file, note: Some(note), lock, ports })
}

/// How the cluster encrypts, with the certificates of this node.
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
        refused(format!(
            "the cluster encrypts, and this is its node {number}: run `quorate certs {number}={host}` where the \
             cluster's ca.key is, copy ca.crt, n{number}.crt and n{number}.key to {}, and run this command again",
            certs.display()
        ))
    })?;
    Ok(TlsConfig { ca, certificate, key, ..tls })
}

/// Takes a directory for this process; `None` if another one has it.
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

/// Takes the first directory in which no node runs and nothing else lies.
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
    Err(last.unwrap_or_else(|| refused("too many nodes run here: name a --dir".into())))
}

/// Nothing is in the directory but what a node that joins puts there.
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
        Some(found) => Err(refused(format!(
            "{} holds {found:?} and is no directory of a node that has joined: name an empty one with --dir",
            dir.display()
        ))),
    }
}

/// A node that has joined stays where it was, unless another address is named: then the others are told
/// first.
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
    let mut note = format!("node {} goes on in {}", config.node, dir.display());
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
                // It is where it was, so the others reach it. It may be needed for a majority.
                Err(failure) => note += &format!(", known as {} as before: {failure}", own.resp),
            }
        }
    }
    if next != config {
        let text = next.to_toml().map_err(|error| refused(error.to_string()))?;
        write(file, text.as_bytes())?;
    }
    Ok((next, note, ports))
}

/// Tells the others where a node is that they know, as a member or as one that is expected.
fn locate(via: &str, node: u32, peer: &str, resp: &str) -> Result<(), Failure> {
    let number = node.to_string();
    let mut refusal = String::new();
    for how in ["REPLACE", "ADD"] {
        let words = ["MEMBERS", how, &number, peer, resp].map(str::as_bytes);
        match Client::connect(via, LIMIT).and_then(|mut node| node.ask(&words)) {
            Ok(Value::Array(_)) => return Ok(()),
            Ok(Value::Error(text)) if text.starts_with(b"INDETERMINATE") => {
                let text = String::from_utf8_lossy(&text).into_owned();
                return Err(Failure::new(
                    Kind::Unknown,
                    format!("{text}; run the same command again"),
                ));
            }
            Ok(Value::Error(text)) => refusal = String::from_utf8_lossy(&text).into_owned(),
            Ok(other) => refusal = format!("{via} has answered {other:?}"),
            Err(Trouble::Unreachable(text)) => return Err(Failure::new(Kind::Unreachable, text)),
            Err(Trouble::Refused(text)) => return Err(Failure::new(Kind::Refused, text)),
            Err(Trouble::NoAnswer(text)) => {
                return Err(Failure::new(
                    Kind::Unknown,
                    format!("{text}; run the same command again"),
                ));
            }
        }
    }
    Err(refused(format!("the others cannot be told where node {node} is now: {refusal}")))
}

/// Takes an address that was named, before anybody is told of it.
fn bind(flag: &str, address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).map_err(|error| {
        refused(format!(
            "{flag} {address} cannot be used: {error}. Nobody was told of it: run the same command with another \
             {flag}"
        ))
    })
}

/// Checks that a node at the address, if any answers, belongs to the directory's cluster.
fn same_cluster(via: &str, config: &NodeConfig, dir: &Path) -> Result<(), Failure> {
    let answer =
        Client::connect(via, CONNECT).and_then(|mut node| node.ask(&[b"CLUSTER", b"MYID"]));
    let Ok(Value::Bulk(id)) = answer else { return Ok(()) };
    let own = quorate_node::client_id(&config.cluster_id, config.node);
    match id.len() == own.len() && id[..8] != own.as_bytes()[..8] {
        false => Ok(()),
        true => Err(refused(format!(
            "{} is of a node of cluster {}, and {via} belongs to another one: name another --dir",
            dir.display(),
            config.cluster_id
        ))),
    }
}

/// What the directory asks for a number with: what it has asked before, or something new.
fn joining(args: &Join, via: &str, dir: &Path) -> Result<(Joining, Vec<TcpListener>), Failure> {
    let file = dir.join(JOINING);
    let former = match fs::read(&file) {
        Ok(bytes) => Some(serde_json::from_slice::<Joining>(&bytes).map_err(|error| {
            refused(format!("{} cannot be read: {error}; remove it", file.display()))
        })?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(disk(&file, &error)),
    };
    let ticket = former.as_ref().map(|joining| joining.ticket);
    let ip = own_address(via)?;
    let debug_ip = IpAddr::from(Ipv4Addr::LOCALHOST);
    // What an earlier attempt had chosen is taken again if it is free.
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
    // All ports are held before anybody is asked: a node that cannot listen is not to be expected.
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
        refused(text.into())
    })?;
    held.extend(ports);
    for (_, known, ip, above) in &mut wanted {
        known.get_or_insert(SocketAddr::new(*ip, port + *above));
    }
    let [Some(listen_resp), Some(listen_peer), Some(listen_debug)] =
        wanted.map(|(_, known, ..)| known)
    else {
        return Err(refused("an address is missing".into()));
    };
    let ticket = match ticket {
        Some(ticket) => ticket,
        None => {
            let drawn = OsRng.try_next_u64();
            drawn
                .map_err(|error| refused(format!("no randomness from the system: {error}")))?
                .max(1)
        }
    };
    let host = host(args, ip);
    let joining = Joining { ticket, listen_resp, listen_peer, listen_debug, host };
    let bytes = serde_json::to_vec(&joining).map_err(|error| refused(error.to_string()))?;
    write(&file, &bytes)?;
    Ok((joining, held))
}

/// The host by which the others know this machine.
fn host(args: &Join, ip: IpAddr) -> String {
    args.advertise.clone().unwrap_or_else(|| match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    })
}

/// The address by which the others reach what listens there: the one that is advertised. Otherwise it is where the node
/// listens, or, if that means something else to them, the address by which this machine reaches the cluster.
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
        Failure::new(
            Kind::Unreachable,
            format!("{via} cannot be reached: {error}; --join takes a node's address for clients"),
        )
    })
}

/// Asks for a number; gives it, and the settings of the cluster.
fn ask(args: &Join, via: &str, joining: &Joining) -> Result<(i64, NodeConfig), Failure> {
    let ticket = format!("{:016x}", joining.ticket);
    let peer = known_as(args, via, joining.listen_peer)?;
    let client = known_as(args, via, joining.listen_resp)?;
    let words = ["MEMBERS", "JOIN", &ticket, &peer, &client].map(str::as_bytes);
    let answer = Client::connect(via, LIMIT).and_then(|mut node| node.ask(&words));
    let again = "run the same command again: it gets the same number";
    match answer {
        Ok(Value::Array(parts)) => match &parts[..] {
            [Value::Integer(number), Value::Bulk(settings)] => {
                let text = String::from_utf8_lossy(settings);
                let settings = NodeConfig::of_toml(&text).map_err(|error| {
                    refused(format!("{via} gave settings of another version: {error}"))
                })?;
                Ok((*number, settings))
            }
            other => Err(refused(format!("{via} has answered {other:?} to MEMBERS JOIN"))),
        },
        Ok(Value::Error(text)) => {
            let text = String::from_utf8_lossy(&text).into_owned();
            match text.starts_with("INDETERMINATE") {
                true => Err(Failure::new(Kind::Unknown, format!("{text}; {again}"))),
                false => Err(refused(text)),
            }
        }
        Ok(other) => Err(refused(format!("{via} has answered {other:?} to MEMBERS JOIN"))),
        Err(Trouble::Unreachable(text)) => Err(Failure::new(Kind::Unreachable, text)),
        Err(Trouble::Refused(text)) => Err(Failure::new(Kind::Refused, text)),
        Err(Trouble::NoAnswer(text)) => Err(Failure::new(
            Kind::Unknown,
            format!("{text}; is {via} a node's address for clients? If so, {again}"),
        )),
    }
}

/// Writes a file whole or not at all, durably.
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
