//! `quorate init`: founds a protected cluster.
//!
//! The first run of the node is private: it listens on loopback, creates the data directory, and gets its users.
//! Only then is `node.toml` written, without `bootstrap`. So no client finds the store unprotected, and no later
//! start can found another one.

use std::fs;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_node::config::{AuthorityConfig, Engine, NodeConfig, Peer, TlsMode};
use quorate_protocol::NodeId;
use quorate_tls::{Authority, Credentials, Fingerprint, Tls};
use quorate_tools::login;
use serde_json::{Value as Json, json};

use super::addresses::{Listens, everywhere, known_as, reserve};
use super::home::{CONFIG, FOUNDING, Home, Readers, TOKEN, URL, disk};
use super::service::Service;
use super::token::{self, LIMIT, ask};
use super::{Place, join, random, secret};
use crate::exit::{Done, Failure};
use crate::node_url::{NodeUrl, Trust};
use crate::output::{quoted, say};
use crate::remote::Client;
use crate::{clock, encryption, node, tcp};

/// Nodes dial a silent peer at least once a second.
const DIALS: Duration = Duration::from_millis(1500);

/// `quorate init`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    #[command(flatten)]
    place: Place,
    /// The consensus engine: paxos or raft [default: paxos, or that of the package's store]
    #[arg(long)]
    engine: Option<Engine>,
    /// The lifetime of the nodes' certificates, which they renew by themselves [default: 90 days]
    #[arg(long, value_name = "N")]
    certificate_seconds: Option<u32>,
    #[command(flatten)]
    pub(crate) running: node::Running,
}

/// A cluster that has been founded.
pub(super) struct Founded {
    pub(super) file: NodeConfig,
    pub(super) ports: Vec<TcpListener>,
    /// The URL of the default user, and that of a token.
    urls: [NodeUrl; 2],
}

/// Runs `quorate init`.
pub(crate) fn run(args: &Args) -> Done {
    let Args { place, running, .. } = args;
    if let Some(service) = Service::of(place)? {
        return service.init(running.json, |home, former| found_alone(args, home, Some(former)));
    }
    let home = Home::take(place)?;
    if let Some(file) = home.read()? {
        // A crash may have left it, and it marks the data as disposable.
        home.forget(FOUNDING);
        let mut resumed = join::resume(home, place, None, file)?;
        let hint = ". Restart it with `quorate start`, which never founds a cluster; `quorate token create` lets further machines join";
        resumed.note = resumed.note.map(|note| note + hint);
        return node::serve(resumed, running);
    }
    // An attempt that was interrupted has never served a client.
    home.delete_data()?;
    let founded = found_alone(args, &home, None)?;
    // Any other output of a node is its log.
    let note = founded.instructions(&home, running.json, io::stdout().is_terminal());
    if running.json {
        let _ = say(&note);
    }
    node::serve(home.prepared(founded.file, note, founded.ports), running)
}

/// Founds a cluster, unless other nodes expect one at this machine. `former` is the package's store, which it keeps.
fn found_alone(args: &Args, home: &Home, former: Option<NodeConfig>) -> Result<Founded, Failure> {
    let Args { place, engine, certificate_seconds, .. } = args;
    let own = || {
        let named = place.listen_resp.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
        named.or_else(tcp::own_ip).ok_or(Failure::usage(
            "this machine has no default route, and not exactly one address: name the right one with --advertise",
        ))
    };
    let advertised =
        place.advertise.as_deref().map(|host| host.trim_matches(['[', ']']).parse::<IpAddr>());
    let ip = advertised.map_or_else(own, |ip| Ok(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into())))?;
    let (listens, ports) = reserve(place, everywhere(ip), None)?;
    refuse_if_dialled(&ports, listens)?;
    let [peer, resp] =
        [listens.listen_peer, listens.listen_resp].map(|at| known_as(place, at, own));
    let mut file = first_file(home, listens, (peer?, resp?))?;
    if let Some(former) = former {
        let NodeConfig {
            listen_resp, listen_peer, listen_debug, tls, mut nodes, authority, ..
        } = file;
        nodes[0].node = former.node;
        file = NodeConfig {
            bootstrap: false,
            listen_resp,
            listen_peer,
            listen_debug,
            tls,
            nodes,
            authority,
            ..former
        };
    }
    file.engine = engine.unwrap_or(file.engine);
    file.zone.clone_from(&place.zone);
    file.values_on_disk |= place.values_on_disk;
    if let (Some(authority), Some(seconds)) = (&mut file.authority, certificate_seconds) {
        authority.lifetime_s = (*seconds).into();
    }
    found(home, file, ports, &[])
}

/// Fails if a node dials the peer port. Its cluster had a node here, whose disk is lost or not mounted.
fn refuse_if_dialled(ports: &[TcpListener], listens: Listens) -> Done {
    clock::pause(DIALS);
    let peer =
        ports.iter().find(|port| port.local_addr().is_ok_and(|at| at == listens.listen_peer));
    let Some(Ok((_, from))) =
        peer.map(|port| port.set_nonblocking(true).and_then(|()| port.accept()))
    else {
        return Ok(());
    };
    Err(Failure::refused(format!(
        "a node at {} expects a node of its cluster at this address, so nothing is founded. Mount this node's disk. If that \
         is lost, run `quorate join` with a line of `quorate token create`",
        from.ip()
    )))
}

/// The default configuration of a cluster's first node, with its peer and client address. It issues its certificates, unless
/// the certificates' directory has the node's pair and no key of the CA.
pub(super) fn first_file(
    home: &Home,
    listens: Listens,
    (peer, resp): (String, String),
) -> Result<NodeConfig, Failure> {
    let Listens { listen_resp, listen_peer, listen_debug } = listens;
    let text = format!(
        "cluster_id = 'quorate-{:08x}'\nnode = 1\ndir = ''\nnodes = []\nlisten_resp = '{listen_resp}'\n\
         listen_peer = '{listen_peer}'\nlisten_debug = '{listen_debug}'\nprotected_mode = true\n\
         tls = {{ ca = '', nodes = 'require' }}",
        random()? as u32
    );
    let mut file = NodeConfig::of_toml(&text).map_err(Failure::refused)?;
    file.dir.clone_from(&home.data);
    file.nodes.push(Peer { node: 1, peer, resp, joined: false });
    let [ca, ca_key, certificate, key] =
        ["ca.crt", "ca.key", "n1.crt", "n1.key"].map(|it| home.certs.join(it));
    if let Some(tls) = &mut file.tls {
        match ca.exists() && !ca_key.exists() {
            true => (tls.certificate, tls.key) = (certificate, key),
            false => file.authority = Some(AuthorityConfig::new(ca_key)),
        }
        tls.ca = ca;
        tls.clients =
            if encryption::is_plaintext_allowed() { TlsMode::Optional } else { TlsMode::Remote };
    }
    Ok(file)
}

/// Creates the CA if there is none. Checks that it works for the node at `host`, and returns its fingerprint.
fn authority(home: &Home, file: &NodeConfig, host: &str) -> Result<Fingerprint, Failure> {
    let (node, tls) = (NodeId(file.node), file.tls.as_ref());
    let tls = tls.ok_or(Failure::usage("a new cluster needs [tls]"))?;
    let read = |path| fs::read(path).map_err(|error| disk(path, &error));
    let (certificate, key) = match &file.authority {
        None => (read(&tls.certificate)?, read(&tls.key)?),
        Some(own) => {
            if !tls.ca.exists() {
                let (_, pair) = Authority::generate().map_err(Failure::refused)?;
                home.write(&own.key, pair.key.as_bytes(), Readers::Node)?;
                home.write(&tls.ca, pair.certificate.as_bytes(), Readers::All)?;
            }
            let authority = Authority::from_pem(&read(&tls.ca)?, &read(&own.key)?);
            let pair = authority
                .and_then(|it| it.issue(node, &[host.into()], 1))
                .map_err(Failure::usage)?;
            (pair.certificate.into(), pair.key.into())
        }
    };
    let tls =
        Tls::from_credentials(node, Credentials { authorities: read(&tls.ca)?, certificate, key });
    let tls = tls.map_err(Failure::usage)?;
    if tls.authority_expires().is_some_and(|until| until <= clock::wall_ms() / 1000) {
        return Err(Failure::usage(format!(
            "the CA in {} has expired, so clients would refuse the node",
            home.certs.display()
        )));
    }
    tls.authority().ok_or(Failure::usage("the node's certificate has expired"))
}

/// Founds the cluster of `file`, and saves that. `users` are further ones, each as the words after `ACL SETUSER`.
pub(super) fn found(
    home: &Home,
    file: NodeConfig,
    ports: Vec<TcpListener>,
    users: &[Vec<String>],
) -> Result<Founded, Failure> {
    file.check().map_err(Failure::usage)?;
    let address = file.nodes[0].resp.clone();
    let host = address.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
    let own = NodeUrl::new(address.clone(), Trust::Pinned(authority(home, &file, host)?));
    let any = (Ipv4Addr::LOCALHOST, 0).into();
    let (listen_resp, listen_peer, listen_debug) = (any, any, any);
    let first = NodeConfig {
        bootstrap: true,
        listen_resp,
        listen_peer,
        listen_debug,
        listen_sentinel: None,
        tls: None,
        authority: None,
        archive: None,
        ..file.clone()
    };
    home.save(FOUNDING, &first)?;
    // The package's store may have the password of an interrupted attempt.
    let saved =
        fs::read_to_string(home.dir.join(URL)).ok().and_then(|url| url.parse::<NodeUrl>().ok());
    let given = login::of_environment().or(saved.and_then(|url| url.login));
    let password =
        given.map_or_else(|| secret().map(String::into_bytes), |(_, password)| Ok(password))?;
    let url = own.as_user("default", &password);
    let token = run_privately(home, |node| {
        // The next command shows whether this has failed for a reason that matters.
        let _ = node.ask(&[b"AUTH", &password]);
        ask(node, &[b"PING"])?;
        home.write(&home.dir.join(URL), format!("{url}\n").as_bytes(), Readers::Operator)?;
        for words in users {
            let words = ["ACL", "SETUSER"].into_iter().chain(words.iter().map(String::as_str));
            ask(node, &Vec::from_iter(words.map(str::as_bytes)))?;
        }
        let token = token::create(node, &own, token::SECONDS)?;
        ask(node, &[b"CONFIG", b"SET", b"requirepass", &password]).map(|_| token)
    })?;
    home.write(&home.dir.join(TOKEN), format!("{token}\n").as_bytes(), Readers::Operator)?;
    home.save(CONFIG, &file)?;
    home.forget(FOUNDING);
    Ok(Founded { file, ports, urls: [url, token] })
}

/// Runs the node of `founding.toml` in a process of its own, for as long as `work` takes.
fn run_privately<T>(
    home: &Home,
    work: impl FnOnce(&mut Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        Failure::refused(format!("the first run of the node has failed: {why}"))
    };
    let mut command = Command::new(std::env::current_exe().map_err(|error| failed(&error))?);
    command.args(["node", "--json", "--stop-with-stdin", "--config"]).arg(home.dir.join(FOUNDING));
    if let Some((user, group)) = home.owner {
        command.uid(user).gid(group);
    }
    let child =
        command.env("RUST_LOG", "error").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| failed(&error))?;
    let line = child.stdout.as_mut().and_then(|out| BufReader::new(out).lines().next()?.ok());
    let ready: Json = serde_json::from_str(&line.unwrap_or_default()).unwrap_or_default();
    let done = match ready["resp"].as_str() {
        Some(resp) => Client::plain(resp, LIMIT)
            .map_err(|error| failed(&error))
            .and_then(|mut node| work(&mut node)),
        _ => Err(failed(&ready["error"].as_str().unwrap_or("see above"))),
    };
    // This closes its input, which stops it.
    child.wait().map_err(|error| failed(&error))?;
    home.forget(&format!("{FOUNDING}.formed"));
    done
}

impl Founded {
    /// Says what to do next. Unless it `shows_secrets`, the text only names their files.
    pub(super) fn instructions(&self, home: &Home, json: bool, shows_secrets: bool) -> String {
        let ([url, token], cluster) = (&self.urls, &self.file.cluster_id);
        let mut redis = url.clone();
        redis.trust = Trust::File;
        let ca = self.file.tls.as_ref().map(|tls| tls.ca.display().to_string()).unwrap_or_default();
        if json {
            let [url, join, redis_url] = [url, token, &redis].map(NodeUrl::to_string);
            return json!({ "event": "founded", "cluster": cluster, "url": url, "join": join, "redis_url": redis_url, "ca": ca })
                .to_string();
        }
        let [url_file, token_file] =
            [URL, TOKEN].map(|name| quoted(&home.dir.join(name).to_string_lossy()));
        let (with_zone, zone) =
            if self.file.zone.is_some() { (", with its zone", " --zone ZONE") } else { ("", "") };
        if !shows_secrets {
            return format!(
                "The cluster {cluster} is founded. This output is no terminal, so it has no secrets.\n\n\
                 Within a day, give the line in {token_file} to this command on each further machine{with_zone}:\n\n  \
                 quorate join{zone}\n\n\
                 With this, the commands of quorate reach it. It has the password:\n\n  \
                 export QUORATE_URL=$(cat {url_file})\n\n\
                 Redis clients trust {ca}, and connect to:\n\n  {}\n\n\
                 Later, `quorate start` starts this node again.\n",
                redis.as_user("default", b"PASSWORD"),
            );
        }
        format!(
            "The cluster {cluster} is founded. Within a day, run this on each further machine{with_zone}:\n\n  {}{zone}\n\n\
             With this, the commands of quorate reach it from any machine. It has the password, as has {url_file}:\n\n  \
             export QUORATE_URL={}\n\n\
             Redis clients trust {ca}, and connect to:\n\n  {redis}\n\n\
             Later, `quorate start` starts this node again.\n",
            token::line(token, home.owner.is_some()),
            token::quoted(url),
        )
    }
}
