//! Unauthorized access to each port of a node. It must leak no data, have no effect, and end with a
//! clear refusal and a closed connection. The node keeps serving its clients.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use quorate_cluster::frame::{Hello, encode_hello};
use quorate_node::config::{Engine, TlsMode};
use quorate_protocol::{Incarnation, Member, NodeId, Protocol};
use quorate_tls::{Credentials, Tls, client_config, server_name};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};

use crate::{
    common::{Cluster, PATIENCE, connect, fetch, metric, wait_until},
    encryption::{certify, tls},
};

const PASSWORD: &str = "the-password";
/// A value that must not leak.
const SECRET: &str = "the-secret";
const LATE: &str = "-ERR no login has come on this connection in time";

/// The port and transport of an unauthorized connection.
#[derive(Clone, Copy, Debug)]
enum Port {
    Clients,
    /// TLS without a client certificate.
    ClientsTls,
    Peers,
    /// Encrypted, without a certificate.
    PeersTls,
    /// With a certificate for node 2 from an unknown CA.
    PeersForged,
    Endpoints,
}
use Port::{Clients, ClientsTls, Endpoints, Peers, PeersForged, PeersTls};

/// Port, request and expected reply. Only the closing message may follow the reply.
const TABLE: &[(Port, &str, &str)] = &[
    // The client port, with a password required.
    (Clients, "", LATE),
    (Clients, "GET secret\r\n", "-NOAUTH"),
    (Clients, "SET secret mine\r\n", "-NOAUTH"),
    (Clients, "FLUSHALL\r\n", "-NOAUTH"),
    (Clients, "EVAL return(1) 0\r\n", "-NOAUTH"),
    (Clients, "MULTI\r\n", "-NOAUTH"),
    (Clients, "INFO\r\n", "-NOAUTH"),
    (Clients, "ACL LIST\r\n", "-NOAUTH"),
    (Clients, "CONFIG SET requirepass mine\r\n", "-NOAUTH"),
    (Clients, "MEMBERS REMOVE n2\r\n", "-NOAUTH"),
    (Clients, "HELLO 3\r\n", "-NOAUTH"),
    (Clients, "AUTH guess\r\n", "-WRONGPASS"),
    (Clients, "*11\r\n", "-ERR Protocol error: unauthenticated multibulk length"),
    (Clients, "*1\r\n$16385\r\n", "-ERR Protocol error: unauthenticated bulk length"),
    // A truncated request and a truncated handshake.
    (Clients, "*2\r\n$3\r\nGET\r\n$6\r\nsec", LATE),
    (Clients, "\x16\x03\x01", ""),
    // A request that a web page can make a browser send.
    (Clients, "POST / HTTP/1.1\r\nHost: x\r\n\r\nGET secret\r\n", "HTTP/1.1 401"),
    (ClientsTls, "", LATE),
    (ClientsTls, "GET secret\r\n", "-NOAUTH"),
    // The peer port, with TLS required.
    (Peers, "", ""),
    (Peers, "GET / HTTP/1.1\r\n\r\n", "n1 expected a handshake"),
    (Peers, HELLO, "n1 takes encrypted links only"),
    (PeersTls, HELLO, "received fatal alert: CertificateRequired"),
    (PeersForged, HELLO, "received fatal alert: UnknownCA"),
    // The debug endpoints need a login, also on loopback.
    (Endpoints, "", ""),
    (Endpoints, "GET /debug/sta", "408"),
    (Endpoints, "GET /debug/backup HTTP/1.1\r\nHost: evil.example\r\n\r\n", "421"),
    (Endpoints, "GET /debug/status HTTP/1.1\r\nHost: evil.example\r\n\r\n", "421"),
    (
        Endpoints,
        "GET /debug/backup HTTP/1.1\r\nHost: localhost\r\nOrigin: http://evil\r\n\r\n",
        "401",
    ),
    (
        Endpoints,
        "POST /debug/checkpoint HTTP/1.1\r\nHost: localhost\r\nOrigin: http://evil\r\n\r\n",
        "401",
    ),
    (
        Endpoints,
        "POST /debug/disk?full=true HTTP/1.1\r\nHost: localhost\r\nOrigin: http://evil\r\n\r\n",
        "401",
    ),
    (
        Endpoints,
        "POST /debug/actors/n1/gateway/crash HTTP/1.1\r\nHost: localhost\r\nOrigin: http://evil\r\n\r\n",
        "401",
    ),
];

/// A placeholder for node 2's handshake.
const HELLO: &str = "Hello";

fn hello() -> Vec<u8> {
    let hello = Hello {
        cluster_id: "test".into(),
        from: Member { node: NodeId(2), incarnation: Incarnation(7) },
        founder: false,
        to: NodeId(1),
        protocol: Protocol::NEWEST,
        history: None,
    };
    let mut bytes = vec![];
    encode_hello(&hello, &mut bytes);
    bytes
}

/// Sends bytes and returns everything received until the connection closes.
fn talk(mut stream: impl Read + Write, says: &[u8]) -> String {
    // The server may close the connection during the write.
    let said = stream.write_all(says).and_then(|()| stream.flush());
    let (mut received, mut part) = (vec![], [0; 4096]);
    let end = loop {
        match stream.read(&mut part) {
            Ok(0) => break said.err(),
            Ok(read) => received.extend_from_slice(&part[..read]),
            Err(error) => break Some(error),
        }
    };
    let kind = end.as_ref().map(|error| error.kind());
    assert!(kind != Some(ErrorKind::WouldBlock), "the connection is not ended");
    let why = end.map(|error| error.to_string()).unwrap_or_default();
    String::from_utf8_lossy(&received).into_owned() + &why
}

fn dial(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

fn encrypted(
    address: SocketAddr,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> StreamOwned<ClientConnection, TcpStream> {
    StreamOwned::new(ClientConnection::new(config, name).unwrap(), dial(address))
}

/// Returns a TLS configuration with a certificate from a rogue CA. It also trusts the cluster's CA.
fn forged(cluster: &Cluster, ca: &[u8]) -> Arc<ClientConfig> {
    let own = cluster.dir.path().join("forged");
    certify(cluster, &own);
    let read = |name: &str| fs::read(own.join(name)).unwrap();
    let authorities = [ca, &read("ca.crt")].concat();
    let credentials = Credentials { authorities, certificate: read("n2.crt"), key: read("n2.key") };
    Tls::from_credentials(NodeId(2), credentials).unwrap().to_nodes()
}

fn ask<T: redis::FromRedisValue>(client: &mut redis::Connection, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(client).unwrap()
}

/// Retries until the new cluster reaches the required feature level.
fn set_password(client: &mut redis::Connection) {
    let mut set = redis::cmd("CONFIG");
    set.arg("SET").arg("requirepass").arg(PASSWORD);
    wait_until("a password", || set.exec(client).ok());
}

/// A client that has logged in.
fn log_in(cluster: &Cluster, i: usize) -> redis::Connection {
    wait_until("a login", || {
        let mut client = connect(cluster.resp(i)).ok()?;
        redis::cmd("AUTH").arg(PASSWORD).query::<()>(&mut client).ok()?;
        Some(client)
    })
}

/// Returns the state that an attacker might change.
fn state(cluster: &Cluster, client: &mut redis::Connection) -> Vec<String> {
    let mut state: Vec<String> = ask(client, "ACL LIST");
    state.extend([ask(client, "GET secret"), ask::<u64>(client, "DBSIZE").to_string()]);
    state.extend(["/debug/disk", "/debug/faults"].map(|path| fetch(cluster.debug(0), path)));
    let metrics = fetch(cluster.debug(0), "/metrics");
    for (name, label) in [
        ("quorate_actor_restarts_total", ""),
        ("quorate_actor_messages_handled_total", "kind=\"TakeCheckpoint\""),
    ] {
        state.push(metric(&metrics, name, label).to_string());
    }
    state
}

#[test]
fn unauthorized_clients_get_only_a_refusal_on_every_port() {
    let mut cluster = Cluster::of(Engine::Paxos, 3).fixed("the certificates of named nodes");
    let certs = cluster.dir.path().join("certs");
    certify(&cluster, &certs);
    for config in &mut cluster.configs {
        config.tls = tls(&certs, config.node, TlsMode::Prefer, TlsMode::Require);
        config.login_deadline_ms = 3000;
    }
    cluster.start_all();
    let mut client = cluster.connect(0);
    ask::<()>(&mut client, &format!("SET secret {SECRET}"));
    set_password(&mut client);
    let before = state(&cluster, &mut client);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let served = scope.spawn(|| {
            let (mut client, mut rounds) = (log_in(&cluster, 0), 0);
            while !is_over.load(SeqCst) {
                rounds += 1;
                ask::<()>(&mut client, &format!("SET rounds {rounds}"));
                assert_eq!(ask::<u64>(&mut client, "GET rounds"), rounds);
            }
            ask::<()>(&mut client, "DEL rounds");
            rounds
        });
        // The client must end even if the visit fails.
        let visited = scope.spawn(|| visit(&cluster, &certs)).join();
        is_over.store(true, SeqCst);
        assert!(visited.is_ok(), "a stranger got a wrong answer");
        assert!(served.join().unwrap() > 10, "clients are served all the while");
    });
    assert_eq!(state(&cluster, &mut client), before);
}

/// Runs all rows of `TABLE` concurrently.
fn visit(cluster: &Cluster, certs: &Path) {
    let ca = fs::read(certs.join("ca.crt")).unwrap();
    let (plain, forged) = (client_config(&ca).unwrap(), forged(cluster, &ca));
    let (clients, peers) = (cluster.resp(0), cluster.configs[0].listen_peer);
    let (host, node) = (ServerName::from(clients.ip()), server_name(NodeId(1)));
    let received = |port: Port, says: &[u8]| match port {
        Clients => talk(dial(clients), says),
        ClientsTls => talk(encrypted(clients, plain.clone(), host.clone()), says),
        Peers => talk(dial(peers), says),
        PeersTls => talk(encrypted(peers, plain.clone(), node.clone()), says),
        PeersForged => talk(encrypted(peers, forged.clone(), node.clone()), says),
        Endpoints => talk(dial(cluster.debug(0)), says),
    };
    thread::scope(|scope| {
        for (port, says, hears) in TABLE {
            let received = &received;
            scope.spawn(move || {
                let bytes = if *says == HELLO { hello() } else { says.as_bytes().to_vec() };
                let received = received(*port, &bytes);
                let row = format!("{port:?}: {says:?} is answered {received:?}");
                assert!(received.contains(hears) && !received.contains(SECRET), "{row}");
                // The server gives a reason when it closes a client connection.
                let rest = received.lines().filter(|line| !line.starts_with(LATE)).count();
                // What follows an HTTP request is not a command.
                let is_all = match hears.starts_with("HTTP") {
                    true => !received.contains("-NOAUTH"),
                    false => rest <= 1,
                };
                assert!(!matches!(port, Clients | ClientsTls) || is_all, "{row}");
            });
        }
    });
}

/// Opens ten times as many connections as `clients_max` allows.
#[test]
fn unauthenticated_connections_do_not_lock_out_authenticated_clients() {
    let mut cluster = Cluster::new(1);
    cluster.configs[0].clients_max = 20;
    cluster.start_all();
    let mut first = cluster.connect(0);
    set_password(&mut first);
    let strangers: Vec<TcpStream> = (0..200).map(|_| dial(cluster.resp(0))).collect();
    let mut clients: Vec<_> = (0..15).map(|_| log_in(&cluster, 0)).collect();
    clients.push(first);
    for client in &mut clients {
        ask::<()>(client, "SET k v");
    }
    drop(strangers);
}

/// Returns the CPU time of the threads called `name`, in nanoseconds.
fn worked(process: u32, name: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let read = |path: &Path, file: &str| fs::read_to_string(path.join(file)).unwrap_or_default();
    let threads = threads.map(|thread| thread.unwrap().path());
    let threads = threads.filter(|path| read(path, "comm").trim() == name);
    threads.filter_map(|path| read(&path, "schedstat").split(' ').next()?.parse::<u64>().ok()).sum()
}

/// Handshakes run on a separate thread, so they cannot starve the client thread.
#[test]
fn tls_handshakes_run_off_the_client_thread() {
    let mut cluster = Cluster::new(1).fixed("the certificates of named nodes");
    let certs = cluster.dir.path().join("certs");
    certify(&cluster, &certs);
    cluster.configs[0].tls = tls(&certs, 1, TlsMode::Prefer, TlsMode::Require);
    cluster.start_all();
    let process = cluster.running[0].as_ref().unwrap().child.id();
    let main = fs::read_to_string(format!("/proc/{process}/comm")).unwrap();
    let both = || (worked(process, main.trim()), worked(process, "handshakes"));
    let (config, host) =
        (client_config(&fs::read(certs.join("ca.crt")).unwrap()).unwrap(), cluster.resp(0).ip());
    let before = both();
    for _ in 0..300 {
        let mut stream = encrypted(cluster.resp(0), config.clone(), ServerName::from(host));
        stream.write_all(b"PING\r\n").unwrap();
        let mut answer = [0; 7];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"+PONG\r\n");
    }
    let after = both();
    let (serving, shaking) = (after.0 - before.0, after.1 - before.1);
    assert!(shaking > serving, "{shaking} ns for handshakes there, {serving} ns for all else");
}
