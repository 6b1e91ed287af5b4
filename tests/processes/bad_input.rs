//! Every kind of bad input gets a clear error, and the node keeps serving.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use quorate_node::config::Engine;

use crate::common::{Cluster, PATIENCE, free_address, http_get, quorate, run, wait_until};

fn serves(cluster: &Cluster) {
    for node in 0..cluster.configs.len() {
        let mut connection = cluster.connect(node);
        redis::cmd("SET").arg("alive").arg(node).exec(&mut connection).unwrap();
        let read: usize = redis::cmd("GET").arg("alive").query(&mut connection).unwrap();
        assert_eq!(read, node);
    }
}

/// Sends bytes and drains the reply until the connection closes or times out.
fn send(address: SocketAddr, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    // The server may close the connection during the write.
    let _ = stream.write_all(bytes);
    let mut buffer = [0; 4096];
    while let Ok(1..) = stream.read(&mut buffer) {}
}

/// Sends bytes. Returns the reply, up to `length` bytes or the end of the stream.
fn answer(address: SocketAddr, bytes: &[u8], length: usize) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut answer = vec![];
    stream.take(length as u64).read_to_end(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

fn garbage(seed: u64) -> Vec<u8> {
    use rand::{Rng as _, SeedableRng, rngs::StdRng};
    let mut bytes = vec![0; 64 * 1024];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

#[test]
fn node_survives_garbage_on_every_port() {
    let cluster = Cluster::started(3);
    let peer: SocketAddr = cluster.configs[0].listen_peer;
    for seed in 0..20 {
        let bytes = garbage(seed);
        send(cluster.resp(0), &bytes);
        send(peer, &bytes);
        send(cluster.debug(0), &bytes);
    }
    // Common mistakes get the same error text as in Redis.
    for (sent, expected) in [
        ("*1\r\n$99999999999\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        ("*99999999999\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        ("*1\r\n!3\r\nfoo\r\n", "-ERR Protocol error: expected '$', got '!'\r\n"),
        ("GET\r\n", "-ERR wrong number of arguments for 'get' command\r\n"),
        ("set k v EX ten\r\n", "-ERR"),
        ("nonsense a\r\n", "-ERR unknown command 'nonsense', with args beginning with: 'a' \r\n"),
    ] {
        let got = answer(cluster.resp(0), sent.as_bytes(), expected.len());
        assert_eq!(got, expected, "{sent:?}");
    }
    serves(&cluster);
    assert!(http_get(cluster.debug(0), "/healthz").is_some(), "the debug port answers still");
}

#[test]
fn node_survives_a_half_open_handshake_and_a_4_gib_frame() {
    let cluster = Cluster::started(3);
    let peer: SocketAddr = cluster.configs[0].listen_peer;
    let half_open: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(peer).unwrap()).collect();
    let mut huge = u32::MAX.to_le_bytes().to_vec();
    huge.extend([1; 1000]);
    for _ in 0..10 {
        send(peer, &huge);
    }
    serves(&cluster);
    drop(half_open);
    serves(&cluster);
}

#[test]
fn node_of_another_cluster_is_refused_with_a_specific_error() {
    let mut cluster = Cluster::started(3);
    cluster.kill(2);
    let mut stranger = cluster.configs[2].clone();
    stranger.cluster_id = "elsewhere".into();
    stranger.dir = cluster.dir.path().join("stranger");
    std::mem::swap(&mut cluster.configs[2], &mut stranger);
    cluster.start(2);
    wait_until("the refusal is told", || {
        let log = cluster.log(2) + &cluster.log(0) + &cluster.log(1);
        (log.contains("elsewhere") && log.contains("test")).then_some(())
    });
    // Two of three nodes keep serving. The foreign node serves no client.
    for node in 0..2 {
        let mut connection = cluster.connect(node);
        redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
    }
    let mut connection = cluster.connect(2);
    let refused = redis::cmd("SET").arg("k").arg("w").exec(&mut connection).unwrap_err();
    assert_eq!(refused.code(), Some("CLUSTERDOWN"), "{refused}");
    cluster.kill(2);
    cluster.configs[2] = stranger;
    cluster.start(2);
    cluster.wait_ready();
    serves(&cluster);
}

/// Exit codes of `quorate node`, see its --help.
const COULD_NOT_START: i32 = 1;
const BAD_CONFIGURATION: i32 = 2;

/// Starts a node that must fail to start, and returns its error output.
fn refused(cluster: &Cluster, i: usize) -> String {
    let file = cluster.config_file(i);
    let (code, _, error) = run(quorate().args(["node", "--config"]).arg(file));
    assert_eq!(code, Some(COULD_NOT_START), "{error}");
    error
}

fn assert_says(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "`{word}` is missing in: {text}");
    }
}

#[test]
fn locked_or_foreign_data_directory_is_refused() {
    let mut cluster = Cluster::new(1).fixed("one node's directory").ready();
    let mut second = Cluster::new(1).fixed("one node's directory");
    second.configs[0].dir = cluster.configs[0].dir.clone();
    assert_says(&refused(&second, 0), &["in use"]);
    serves(&cluster);

    cluster.kill(0);
    second.configs[0].cluster_id = "other".into();
    assert_says(&refused(&second, 0), &["test", "other"]);
    second.configs[0].cluster_id = "test".into();
    second.configs[0].engine = Engine::Raft;
    assert_says(&refused(&second, 0), &["cluster test,", "test on raft"]);
    second.configs[0].engine = Engine::Paxos;
    second.configs[0].node = 2;
    second.configs[0].nodes[0].node = 2;
    assert_says(&refused(&second, 0), &["node"]);

    // Not even root can write here.
    second.configs[0].dir = "/sys/quorate".into();
    assert_says(&refused(&second, 0), &["/sys/quorate"]);
    // A file where a directory should be.
    let file = second.dir.path().join("file");
    fs::write(&file, "x").unwrap();
    second.configs[0].dir = file;
    assert_says(&refused(&second, 0), &["directory"]);
    // An empty directory in a formed cluster means a lost disk. The node starts blank.
    second.configs[0].dir = second.dir.path().join("lost");
    second.configs[0].bootstrap = false;
    second.start(0);
    wait_until("it says what it waits for", || {
        second.log(0).contains("(blank: it serves once its group has admitted it)").then_some(())
    });

    cluster.start(0);
    cluster.wait_ready();
    serves(&cluster);
}

#[test]
fn invalid_configuration_is_refused_with_a_specific_error() {
    let cluster = Cluster::new(1);
    let good = cluster.configs[0].to_toml().unwrap();
    let try_for = |text: String, expected: i32| {
        let file = cluster.dir.path().join("bad.toml");
        fs::write(&file, text).unwrap();
        let (code, _, error) = run(quorate().args(["node", "--config"]).arg(&file));
        assert_eq!(code, Some(expected), "{error}");
        error
    };
    let try_with = |text: String| try_for(text, BAD_CONFIGURATION);
    assert_says(&try_with(format!("frobnicate = 7\n{good}")), &["frobnicate", "unknown"]);
    assert_says(&try_with(good.replacen("node = 1", "node = 7", 1)), &["7", "nodes"]);
    assert_says(&try_with("cluster_id = ".into()), &["not valid"]);
    assert_says(&try_with(good.replace("\"test\"", "\"\"")), &["cluster_id"]);
    let most = i64::MAX;
    for (line, named) in [
        ("clients_max = 1000", "clients_max"),
        ("request_deadline_ms = 10000", "request_deadline_ms"),
        ("log_bytes_max = 262144", "log_bytes_max"),
    ] {
        assert!(good.contains(line), "{line}");
        let error = try_with(good.replace(line, &format!("{named} = {most}")));
        assert_says(&error, &[named, &most.to_string()]);
    }
    let missing = cluster.dir.path().join("missing.toml");
    let (code, _, error) = run(quorate().args(["node", "--config"]).arg(&missing));
    assert_eq!(code, Some(BAD_CONFIGURATION));
    assert_says(&error, &["missing.toml", "cannot be read"]);

    let mut taken = cluster.configs[0].clone();
    // A child that another test is starting may still hold the socket that found the port.
    let holder = wait_until("a port is free", || std::net::TcpListener::bind(free_address()).ok());
    taken.listen_resp = holder.local_addr().unwrap();
    let error = try_for(taken.to_toml().unwrap(), COULD_NOT_START);
    assert_says(&error, &["listen_resp", "in use"]);
}

#[test]
fn non_utf8_configuration_is_refused_with_advice() {
    let cluster = Cluster::new(1);
    let file = cluster.config_file(0);
    let text = fs::read_to_string(&file).unwrap();
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in
        [[b"\xff\xfe", &utf_16[..]].concat(), utf_16, [b"# caf\xe9\n", text.as_bytes()].concat()]
    {
        fs::write(&file, bytes).unwrap();
        let (code, _, said) = run(quorate().args(["node", "--config"]).arg(&file));
        assert!(code == Some(2) && said.contains("save it as UTF-8"), "{said}");
    }
}
