//! `quorate join` and `quorate node --join`: add a new node to a running cluster.
//!
//! The node's ticket is saved before it is used. After a crash or a lost reply, the node retries with the
//! same ticket and gets the same number.

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_client::{ErrorCode, Value};
use quorate_node::config::{Enrollment, NodeConfig, TlsConfig};
use quorate_node::peer_directory::saved_address;
use quorate_tls::Fingerprint;
use serde::{Deserialize, Serialize};

use super::addresses::{Listens, bind, everywhere, known_as, reserve};
use super::home::{CONFIG, Home, JOINING, Readers, disk};
use super::service::Service;
use super::{Place, PreparedNode, random, start, token};
use crate::exit::{Done, Failure, Kind};
use crate::node_url::{self, NodeUrl, Trust};
use crate::remote::{Client, RequestError};
use crate::tcp::{self, connect};
use crate::{encryption, node};

/// The reply timeout. The node's own deadline expires first.
const LIMIT: Duration = Duration::from_secs(12);
/// The timeout of the probe connection that finds this machine's address.
const CONNECT: Duration = Duration::from_secs(2);

/// `quorate join`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The URL that `quorate init` or `quorate token create` has printed [default: read it from standard input, where no other
    /// user can see it]
    #[arg(value_name = "URL", value_parser = node_url::address)]
    via: Option<String>,
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    pub(crate) running: node::Running,
}

impl Args {
    /// Reads the URL from standard input, unless it is an argument.
    pub(crate) fn read_url(&mut self) -> Done {
        if self.via.is_none() {
            if io::stdin().is_terminal() {
                let _ = write!(io::stderr(), "The URL that `quorate token create` has printed: ");
            }
            let line = io::stdin().lines().next().transpose().map_err(Failure::usage)?;
            let line = line.filter(|line| !line.trim().is_empty());
            self.via = line
                .map(|line| node_url::address(line.trim()))
                .transpose()
                .map_err(Failure::usage)?;
        }
        Ok(())
    }
}

/// The content of `joining.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Joining {
    ticket: u64,
    #[serde(flatten)]
    listens: Listens,
}

/// Runs `quorate join`.
pub(crate) fn run(args: &Args) -> Done {
    let Args { via, place, running } = args;
    let Some(via) = via else { return start::resume(place, running) };
    match Service::of(place)? {
        Some(service) => service.join(place, via, running.json),
        None => node::serve(prepare(Home::take(place)?, place, via, everywhere)?, running),
    }
}

/// Prepares a node for `quorate node --join`, which listens only at the address by which it reaches the cluster.
pub(crate) fn join(place: &Place, via: &str) -> Result<PreparedNode, Failure> {
    prepare(Home::take_any(place)?, place, via, |ip| ip)
}

/// Prepares a node for startup. A node that has already joined keeps its identity.
fn prepare(
    home: Home,
    place: &Place,
    via: &str,
    listen: fn(IpAddr) -> IpAddr,
) -> Result<PreparedNode, Failure> {
    if let Some(file) = home.read()? {
        return resume(home, place, Some(via), file);
    }
    let (file, ports) = enroll(&home, place, via, listen)?;
    finish(home, file, ports)
}

/// Saves the configuration of a node that has its number.
pub(super) fn finish(
    home: Home,
    file: NodeConfig,
    ports: Vec<TcpListener>,
) -> Result<PreparedNode, Failure> {
    home.save(CONFIG, &file)?;
    home.forget(JOINING);
    let NodeConfig { cluster_id, node, .. } = &file;
    let note = format!("joins {cluster_id} as node {node}, in {}", home.dir.display());
    Ok(home.prepared(file, note, ports))
}

/// Gets a number and the cluster's settings for a new node. `listen` turns the machine's address into the default one to listen at.
pub(super) fn enroll(
    home: &Home,
    place: &Place,
    via: &str,
    listen: fn(IpAddr) -> IpAddr,
) -> Result<(NodeConfig, Vec<TcpListener>), Failure> {
    let ca = home.certs.join("ca.crt");
    if ca.exists() {
        encryption::trust(Some(ca)).map_err(Failure::usage)?;
    }
    let reached = own_address(via)?;
    // A node on loopback listens at one address only, which must be the one that it advertises.
    let advertised = place.advertise.as_deref().and_then(|host| host.parse::<IpAddr>().ok());
    let ip = advertised.filter(|it| it.is_loopback() && reached.is_loopback()).unwrap_or(reached);
    let (Joining { ticket, listens }, ports) = joining(home, place, listen(ip))?;
    let Listens { listen_resp, listen_peer, listen_debug } = listens;
    let [peer, client] = [listen_peer, listen_resp].map(|at| known_as(place, at, || Ok(ip)));
    let client = client?;
    let enrollment = ask(via, [&format!("{ticket:016x}"), &peer?, &client])?;
    let mut file = NodeConfig::of_toml(&enrollment.settings).map_err(|error| {
        Failure::refused(format!("{via} sent settings of another version: {error}"))
    })?;
    file = NodeConfig { dir: home.data.clone(), listen_resp, listen_peer, listen_debug, ..file };
    file.zone.clone_from(&place.zone);
    file.values_on_disk |= place.values_on_disk;
    take_certificates(home, &mut file, &enrollment, client.rsplit_once(':').unwrap_or_default().0)?;
    file.check()
        .map_err(|error| Failure::refused(format!("{via} sent invalid settings: {error}")))?;
    Ok((file, ports))
}

/// Saves the cluster's CA, and points the TLS settings at this node's files.
fn take_certificates(home: &Home, file: &mut NodeConfig, sent: &Enrollment, host: &str) -> Done {
    let (number, Some(TlsConfig { ca, certificate, key, .. })) = (file.node, &mut file.tls) else {
        return Ok(());
    };
    *ca = home.certs.join("ca.crt");
    if let Some(pem) = sent.ca.as_ref().filter(|_| sent.ca_key.is_some() || !ca.exists()) {
        home.write(ca, pem.as_bytes(), Readers::All)?;
    }
    if let (Some(authority), Some(pem)) = (&mut file.authority, &sent.ca_key) {
        authority.key = home.certs.join("ca.key");
        return home.write(&authority.key, pem.as_bytes(), Readers::Node);
    }
    [*certificate, *key] = ["crt", "key"].map(|kind| home.certs.join(format!("n{number}.{kind}")));
    match [ca, certificate, key].iter().all(|path| path.exists()) {
        true => Ok(()),
        false => Err(Failure::refused(format!(
            "the cluster uses TLS, and this is its node {number}: run `quorate certs {number}={host}` where the \
             cluster's ca.key is, copy ca.crt, n{number}.crt and n{number}.key to {}, and run this command again",
            home.certs.display()
        ))),
    }
}

/// Prepares a node that has run before. It takes a new zone, and new addresses once the cluster knows them. It announces
/// those at `via`.
pub(super) fn resume(
    home: Home,
    place: &Place,
    via: Option<&str>,
    mut file: NodeConfig,
) -> Result<PreparedNode, Failure> {
    via.map_or(Ok(()), |via| same_cluster(via, &file, &home.dir))?;
    let (before, mut ports) = (file.clone(), Vec::new());
    let (config, next) = (&before, &mut file);
    for (flag, wanted, now) in [
        ("--listen-resp", place.listen_resp, &mut next.listen_resp),
        ("--listen-peer", place.listen_peer, &mut next.listen_peer),
        ("--listen-debug", place.listen_debug, &mut next.listen_debug),
    ] {
        if let Some(wanted) = wanted.filter(|wanted| wanted != now) {
            let port = bind(flag, wanted)?;
            *now = port.local_addr().unwrap_or(wanted);
            ports.push(port);
        }
    }
    let mut note = format!("node {} resumes in {}", config.node, home.dir.display());
    let has_moved =
        (next.listen_resp, next.listen_peer) != (config.listen_resp, config.listen_peer);
    if has_moved || place.advertise.is_some() {
        let unnamed = || Failure::usage("name the node's address with --advertise");
        let own_ip = || via.map_or_else(|| tcp::own_ip().ok_or_else(unnamed), own_address);
        let peer = known_as(place, next.listen_peer, own_ip)?;
        let resp = known_as(place, next.listen_resp, own_ip)?;
        let is_known = saved_address(config).is_some_and(|at| at.peer == peer && at.client == resp);
        let mut own = next.nodes.iter_mut().filter(|own| own.node == config.node);
        if let Some(own) = own.find(|own| (&own.peer, &own.resp) != (&peer, &resp)) {
            // A token may not change addresses.
            let via = via.filter(|_| !token::is_in_use());
            let replace = format!(
                "`quorate members replace {} {peer} --client {resp}` announces the new address",
                config.node
            );
            match via.filter(|_| !is_known).map(|via| locate(via, config.node, &peer, &resp)) {
                Some(Ok(())) => (own.peer, own.resp) = (peer, resp),
                None if is_known => (own.peer, own.resp) = (peer, resp),
                Some(Err(failure)) if has_moved => return Err(failure),
                // Start anyway: peers may still reach the node at its old address, and a majority may
                // need it.
                Some(Err(failure)) => {
                    note += &format!(", known as {} as before: {failure}", own.resp)
                }
                None => note += &format!(", known as {} as before: {replace}", own.resp),
            }
        }
    }
    file.zone = place.zone.clone().or(file.zone);
    file.values_on_disk |= place.values_on_disk;
    if file != before {
        home.save(CONFIG, &file)?;
    }
    Ok(home.prepared(file, note, ports))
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

/// Checks that the directory belongs to the cluster of the URL's CA, and of the node at the address, if that answers.
fn same_cluster(via: &str, config: &NodeConfig, dir: &Path) -> Done {
    let fingerprints = |path| Fingerprint::of_pem(&fs::read(path).ok()?).ok();
    // After a rotation, the key's file has certificates, and the URL may name any earlier CA.
    let is_rotated = config.authority.as_ref().is_some_and(|it| fingerprints(&it.key).is_some());
    let is_same = match NodeUrl::current().map(|url| url.trust) {
        Some(Trust::Pinned(ca)) if !is_rotated => config.tls.as_ref().is_some_and(|tls| {
            // The node itself reports an unusable file.
            fingerprints(&tls.ca).is_none_or(|own| own.contains(&ca))
        }),
        _ => {
            let answer = Client::connect(via, CONNECT).and_then(|mut it| it.ask_cluster("MYID"));
            let Ok(Value::Bytes(id)) = answer else { return Ok(()) };
            let own = quorate_node::client_id(&config.cluster_id, config.node);
            id.len() != own.len() || id[..8] == own.as_bytes()[..8]
        }
    };
    is_same.then_some(()).ok_or_else(|| {
        Failure::refused(format!(
            "{} belongs to cluster {}, but {via} belongs to another one: name another --dir",
            dir.display(),
            config.cluster_id
        ))
    })
}

/// Loads the join request of an earlier attempt, or creates a new one.
fn joining(home: &Home, place: &Place, ip: IpAddr) -> Result<(Joining, Vec<TcpListener>), Failure> {
    let file = home.dir.join(JOINING);
    let former = match fs::read(&file) {
        Ok(bytes) => Some(serde_json::from_slice::<Joining>(&bytes).map_err(|error| {
            Failure::refused(format!("{} cannot be read: {error}; remove it", file.display()))
        })?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(disk(&file, &error)),
    };
    let (listens, held) = reserve(place, ip, former.as_ref().map(|former| former.listens))?;
    let ticket = former.map_or_else(random, |former| Ok(former.ticket))?.max(1);
    let joining = Joining { ticket, listens };
    home.write(&file, &serde_json::to_vec(&joining).map_err(Failure::refused)?, Readers::Operator)?;
    Ok((joining, held))
}

/// The address by which this machine reaches the cluster.
fn own_address(via: &str) -> Result<IpAddr, Failure> {
    let reached = connect(via, CONNECT).and_then(|stream| stream.local_addr());
    reached.map(|address: SocketAddr| address.ip()).map_err(|error| {
        Failure::unreachable(format!(
            "{via} cannot be reached: {error}; --join takes a node's address for clients"
        ))
    })
}

/// Requests a node number for a ticket and two addresses. Returns the settings that have it.
fn ask(via: &str, request: [&str; 3]) -> Result<Enrollment, Failure> {
    let send = |how: &str| {
        let words = Vec::from_iter(["MEMBERS", how].into_iter().chain(request).map(str::as_bytes));
        Client::connect(via, LIMIT).and_then(|mut node| node.ask(&words))
    };
    // A user may have the right to JOIN alone.
    let lacks = |text: &str| text.starts_with("NOPERM");
    let has_token = token::is_in_use();
    let enrolled = (has_token || encryption::config().is_some()).then(|| send("ENROLL"));
    let enrolled =
        enrolled.filter(|it| has_token || !matches!(it, Ok(Value::Error(text)) if lacks(text)));
    let is_json = enrolled.is_some();
    let again = "run the same command again: it gets the same number";
    match enrolled.unwrap_or_else(|| send("JOIN")) {
        Ok(Value::Array(parts)) => match &parts[..] {
            [_, Value::Bytes(json)] if is_json => {
                serde_json::from_slice(json).map_err(Failure::refused)
            }
            [_, Value::Bytes(settings)] => {
                let mut enrollment = Enrollment::default();
                enrollment.settings = String::from_utf8_lossy(settings).into();
                Ok(enrollment)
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
        Err(RequestError::Login(_, text)) if has_token && text.starts_with("WRONGPASS") => {
            Err(Failure::refused(
                "the token is wrong, has expired or was revoked: `quorate token create` makes a new one",
            ))
        }
        Err(error) => {
            let advice = format!("is {via} a node's address for clients? If so, {again}");
            Err(Failure::of_request(error, &advice))
        }
    }
}
