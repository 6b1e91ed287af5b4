//! `quorate pod`: the two commands of a pod of the Helm chart.
//!
//! A pod with an empty volume joins through any other. The first pod founds the cluster only when all others say
//! that their volumes are empty too. So a lost volume never founds a second cluster, whatever else is down.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, fs};

use clap::{Args as ClapArgs, Subcommand};
use quorate_client::Value;
use quorate_node::config::{Engine, NodeConfig, TlsMode};
use quorate_tools::kubernetes::Pod;
use quorate_tools::status::ask_local;
use tokio::signal::unix::{SignalKind, signal};

use super::addresses::{Listens, everywhere, reserve};
use super::home::{CONFIG, Home, disk};
use super::{Place, init, join};
use crate::exit::{Done, Failure, Kind};
use crate::remote::ask;
use crate::{clock, encryption, http, may_stop, node, tcp};

const VOLUME: &str = "/var/lib/quorate";
/// The CA of the chart's Secret.
const CERTS: &str = "/etc/quorate/certs";
/// A pod with an IPv6 address listens on both families.
static LISTENS: LazyLock<Listens> = LazyLock::new(|| {
    let has_v6 = env::var("POD_IPS").is_ok_and(|ips| ips.contains(':'));
    let any: IpAddr =
        if has_v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    Listens {
        listen_resp: (any, 7001).into(),
        listen_peer: (any, 7201).into(),
        listen_debug: (Ipv4Addr::LOCALHOST, 7101).into(),
    }
});
/// What a pod with an empty volume answers on its client port.
const EMPTY: &[u8] = b"-LOADING this node has no data, and waits for its cluster\r\n";

/// The variables with the passwords of further users, and their names and rules.
const USERS: [(&str, &str); 2] = [
    ("QUORATE_METRICS_PASSWORD", "metrics on +info"),
    ("QUORATE_APP_PASSWORD", "app on ~* &* +@all -@admin"),
];

const LOOK: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(12);

/// `quorate pod`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: Action,
    #[command(flatten)]
    running: node::Running,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run the pod's node. QUORATE_SETTINGS may have keys of node.toml
    Run {
        /// The consensus engine of a new cluster
        #[arg(long, default_value_t = Engine::Paxos)]
        engine: Engine,
    },
    /// Wait until the pod may stop. If the StatefulSet has shrunk, remove its node from the cluster
    Stop,
}

/// Runs `quorate pod`.
pub(crate) fn run(Args { what, running }: &Args) -> Done {
    let pod = Pod::of_environment().map_err(Failure::usage)?;
    encryption::trust(Some(Path::new(CERTS).join("ca.crt"))).map_err(Failure::usage)?;
    match what {
        Action::Run { engine } => serve(&pod, *engine, running),
        Action::Stop => {
            await_turn(&pod);
            Ok(())
        }
    }
}

/// Logs a text, unless it was the last one.
fn tell(last: &mut String, text: String) {
    if *last != text {
        let _ = writeln!(io::stderr(), "quorate: {text}");
        *last = text;
    }
}

fn serve(pod: &Pod, engine: Engine, running: &node::Running) -> Done {
    let [dir, obsolete, foreign] =
        ["node", "removed", "data"].map(|name| Path::new(VOLUME).join(name));
    if foreign.exists() {
        let text =
            format!("{} has the data of another manifest: keep using that", foreign.display());
        return Err(Failure::usage(text));
    }
    let _ = fs::remove_dir_all(&obsolete);
    let place = Place {
        dir: Some(dir.clone()),
        listen_resp: Some(LISTENS.listen_resp),
        listen_peer: Some(LISTENS.listen_peer),
        listen_debug: Some(LISTENS.listen_debug),
        advertise: Some(pod.host(pod.ordinal)),
        certs: Some(PathBuf::from(CERTS)),
        zone: None,
        values_on_disk: false,
    };
    let home = Home::take(&place)?;
    let address = |port: SocketAddr| format!("{}:{}", pod.host(pod.ordinal), port.port());
    let mut plain = init::first_file(
        &home,
        *LISTENS,
        (address(LISTENS.listen_peer), address(LISTENS.listen_resp)),
    )?;
    plain.authority.iter_mut().for_each(|authority| authority.hosts = pod.service_names());
    let settings = env::var("QUORATE_SETTINGS").unwrap_or_default();
    let mut first = plain.with(&settings).map_err(Failure::usage)?;
    first.engine = engine;
    let saved =
        home.read()?.map_or_else(|| unless_stopped(|| enter(pod, &home, &place, first))?, Ok)?;
    // The volume gives the node its identity, and the chart all other settings.
    let NodeConfig { cluster_id, node, engine, nodes, zone, tls, .. } = saved;
    // A cluster of an earlier version keeps its plaintext clients until the chart says otherwise.
    if let Some((own, saved)) = plain.tls.as_mut().zip(tls)
        && (own.clients, saved.clients) == (TlsMode::Remote, TlsMode::Prefer)
    {
        own.clients = saved.clients;
    }
    let mut file = NodeConfig { cluster_id, node, engine, nodes, ..plain };
    file.zone = pod.zone().unwrap_or_else(|error| {
        tell(&mut String::new(), format!("the zone stays as it was, since {error}"));
        zone
    });
    let file = file.with(&settings).map_err(Failure::usage)?;
    home.save(CONFIG, &file)?;
    let note = format!("pod {} is node {node}", pod.ordinal);
    let ended = node::serve(home.prepared(file, note, vec![]), running);
    if ended.as_ref().is_err_and(|failure| failure.kind == Kind::Removed) {
        // If the pod starts again, it joins as a new node.
        let removed = fs::rename(&dir, &obsolete).and_then(|()| fs::remove_dir_all(&obsolete));
        removed.map_err(|error| disk(&dir, &error))?;
    }
    ended
}

/// Ends the process if it gets SIGTERM during `work`. The first process of a container would else ignore that.
fn unless_stopped<T>(work: impl FnOnce() -> T) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failure::refused)?;
    let mut terminate =
        runtime.block_on(async { signal(SignalKind::terminate()) }).map_err(Failure::refused)?;
    let (_working, ended) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => std::process::exit(0),
                _ = ended => {}
            }
        });
    });
    Ok(work())
}

/// What another pod answers.
#[derive(PartialEq, Eq)]
enum Other {
    Empty,
    Running,
    Silent,
}

fn look_at(address: &str) -> Other {
    let Ok(mut stream) = tcp::connect(address, RETRY) else { return Other::Silent };
    let mut answer = [0; 8];
    let asked =
        stream.set_read_timeout(Some(2 * RETRY)).and_then(|()| stream.write_all(b"QUIT\r\n"));
    match asked.and_then(|()| stream.read_exact(&mut answer[..4])) {
        Ok(()) if EMPTY.starts_with(&answer[..4]) => Other::Empty,
        Ok(()) => Other::Running,
        Err(_) => Other::Silent,
    }
}

/// Answers other pods that this one is empty, for as long as `work` takes.
fn while_empty<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, Failure> {
    let port =
        TcpListener::bind(LISTENS.listen_resp).and_then(|it| it.set_nonblocking(true).map(|()| it));
    let port = port.map_err(Failure::refused)?;
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            match port.accept() {
                // Closing with an unread request would reset the connection.
                Ok((mut stream, _)) => drop(stream.set_read_timeout(Some(LOOK)).map(|()| {
                    let _ = stream.read(&mut [0; 4096]);
                    stream.write_all(EMPTY)
                })),
                Err(_) => clock::pause(LOOK),
            }
        }
        working.join().map_err(|_| Failure::refused("the search for the cluster has failed"))
    })
}

/// Waits until other pods run a node, and returns their client addresses. None means that this pod has to found the cluster.
fn find_others(pod: &Pod, last: &mut String) -> Vec<String> {
    loop {
        let waits = match pod.replicas() {
            Ok(replicas) => {
                let others = (0..replicas).filter(|ordinal| *ordinal != pod.ordinal);
                let others =
                    others.map(|it| format!("{}:{}", pod.host(it), LISTENS.listen_resp.port()));
                let found = Vec::from_iter(others.map(|address| (look_at(&address), address)));
                let all = |wanted| {
                    found.iter().filter(move |(it, _)| *it == wanted).map(|(_, at)| at.clone())
                };
                let (running, silent) =
                    (Vec::from_iter(all(Other::Running)), Vec::from_iter(all(Other::Silent)));
                if !running.is_empty() || pod.ordinal == 0 && replicas > 0 && silent.is_empty() {
                    return running;
                }
                if silent.is_empty() { pod.host(0) } else { silent.join(", ") }
            }
            Err(error) => error.to_string(),
        };
        tell(last, format!("the volume is empty, so this pod waits for {waits}"));
        clock::pause(RETRY);
    }
}

/// Joins the cluster, or founds it with the configuration `first`.
fn enter(pod: &Pod, home: &Home, place: &Place, first: NodeConfig) -> Result<NodeConfig, Failure> {
    // An attempt to found that was interrupted has never served a client.
    home.delete_data()?;
    let (mut waits, mut refusal) = (String::new(), String::new());
    loop {
        let others = while_empty(|| find_others(pod, &mut waits))?;
        if others.is_empty() {
            let (_, ports) = reserve(place, LISTENS.listen_resp.ip(), None)?;
            let user = |(variable, rules): &(&str, &str)| {
                let password = env::var(variable).ok().filter(|it| !it.is_empty())?;
                Some(rules.split(' ').map(String::from).chain([format!(">{password}")]).collect())
            };
            return Ok(init::found(
                home,
                first,
                ports,
                &Vec::from_iter(USERS.iter().filter_map(user)),
            )?
            .file);
        }
        for via in others {
            match join::enroll(home, place, &via, everywhere) {
                Ok((file, _)) => return Ok(file),
                Err(failure) => {
                    tell(&mut refusal, format!("{via} has not admitted this pod: {failure}"))
                }
            }
        }
        clock::pause(RETRY);
    }
}

/// Returns when the pod's node has ended, or when the store can do without it.
fn await_turn(pod: &Pod) {
    let own = tcp::reached(LISTENS.listen_resp).to_string();
    let mut is_leaving = false;
    loop {
        // Deletions are timed to the second, so this also waits for all that may come first.
        clock::pause(RETRY);
        let node = match ask_local(LISTENS.listen_debug, None) {
            Ok(status) => status.node.to_string(),
            Err(http::Error::Unreachable(_, error))
                if error.kind() == io::ErrorKind::ConnectionRefused =>
            {
                return;
            }
            Err(_) => continue,
        };
        let is_next = match pod.replicas() {
            // The chart was uninstalled, or all pods are to stop.
            Ok(0) => return,
            Err(error) if error.is_refusal() => return,
            Ok(replicas) if pod.ordinal >= replicas => {
                is_leaving = true;
                match ask(&own, LIMIT, &["MEMBERS", "REMOVE", &node]) {
                    Ok(Value::Array(parts))
                        if parts.first() == Some(&Value::Bytes("already".into())) =>
                    {
                        return;
                    }
                    _ => continue,
                }
            }
            // Fewer than three nodes can never do without one.
            Ok(..3) => return,
            Ok(replicas) => {
                is_leaving = is_leaving && ask(&own, LIMIT, &["MEMBERS", "KEEP", &node]).is_err();
                !is_leaving
                    && pod.first_to_stop(replicas).ok().flatten().is_none_or(|it| it == pod.ordinal)
            }
            Err(_) => !is_leaving,
        };
        if is_next
            && may_stop::ask(&LISTENS.listen_debug.to_string(), None)
                .is_ok_and(|it| it.is_harmless())
        {
            return;
        }
    }
}
