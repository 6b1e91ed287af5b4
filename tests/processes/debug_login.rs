//! Every user of a machine reaches its loopback, so the debug port needs a login once the store has a password.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write, read_to_string},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    time::Duration,
};

use crate::common::{Cluster, ask, quorate, run, wait_until};

/// `default:secret`, `default:guess` and `watcher:watch`.
const ADMIN: &str = "Basic ZGVmYXVsdDpzZWNyZXQ=";
const GUESS: &str = "Basic ZGVmYXVsdDpndWVzcw==";
const WATCHER: &str = "Basic d2F0Y2hlcjp3YXRjaA==";

const CLOSED: [&str; 11] = [
    "GET /debug/backup",
    "GET /debug/backup?node=2",
    "GET /debug/%62ackup",
    "GET /debug/v1/trace",
    "GET /debug/actors",
    "GET /debug/v1/mailboxes",
    "GET /debug/placement",
    "GET /debug/status",
    "GET /",
    "POST /debug/checkpoint",
    "POST /debug/v1/faults/wipe?node=1",
];

/// Sends a request to a node's debug port. Returns the status, and the rest of the response.
fn send(
    cluster: &Cluster,
    i: usize,
    request: &str,
    login: &str,
) -> Option<(u16, impl Read + use<>)> {
    let mut stream = TcpStream::connect(cluster.debug(i)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let login =
        if login.is_empty() { String::new() } else { format!("Authorization: {login}\r\n") };
    let head = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\n{login}Content-Length: 0\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).ok()?;
    let (mut response, mut line) = (BufReader::new(stream), String::new());
    response.read_line(&mut line).ok()?;
    Some((line.split(' ').nth(1)?.parse().ok()?, response))
}

fn status(cluster: &Cluster, i: usize, request: &str, login: &str) -> u16 {
    wait_until("the debug port", || send(cluster, i, request, login)).0
}

fn assert_closed(cluster: &Cluster, i: usize) {
    for request in CLOSED {
        assert_eq!(status(cluster, i, request, ""), 401, "{request}");
    }
}

/// DASHBOARD-11.
#[test]
fn debug_port_needs_a_login_once_the_store_has_a_password() {
    let mut cluster = Cluster::new(3).fixed("the debug port").ready();
    assert_eq!(status(&cluster, 0, "GET /debug/backup", ""), 200);
    ask::<()>(&cluster, 0, &["SET", "key", "value"]);
    ask::<()>(&cluster, 0, &["ACL", "SETUSER", "watcher", "on", ">watch", "+info"]);
    ask::<()>(&cluster, 1, &["CONFIG", "SET", "requirepass", "secret"]);
    (0..3).for_each(|i| assert_closed(&cluster, i));
    for open in ["/healthz", "/readyz", "/metrics", "/debug/v1/health", "/debug/v1/may-stop"] {
        assert_ne!(status(&cluster, 0, &format!("GET {open}"), ""), 401, "{open}");
    }
    let statuses = |request| {
        [ADMIN, GUESS, WATCHER, "Bearer guess"].map(|it| status(&cluster, 0, request, it))
    };
    assert_eq!(statuses("GET /debug/backup"), [200, 401, 403, 401]);
    assert_eq!(statuses("GET /debug/v1/nodes"), [200, 401, 200, 401]);

    let (url, file) =
        (format!("http://{}", cluster.debug(0)), cluster.configs[0].dir.join("debug-token"));
    let (out, token) = (cluster.dir.path().join("backup"), fs::read_to_string(&file).unwrap());
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
    let backs_up = |place: [&str; 2], password: &str| {
        let _ = fs::remove_file(&out);
        let mut backup = quorate();
        backup.args(["backup", "--wait-ms", "0"]).args(place).arg("--out").arg(&out);
        run(backup.env("QUORATE_PASSWORD", password)).0 == Some(0)
    };
    assert!(backs_up(["--debug", &url], ""), "the node's user needs no password");
    // Another user cannot read the file. Any user could listen at that port, so it gets no password.
    fs::remove_file(&file).unwrap();
    assert!(!backs_up(["--debug", &url], "") && !backs_up(["--debug", &url], "secret"));
    assert!(backs_up(["--node", &cluster.resp(0).to_string()], "secret"));

    (0..3).for_each(|i| cluster.kill(i));
    cluster.start(0);
    assert_closed(&cluster, 0);
    assert_eq!(status(&cluster, 0, "GET /debug/actors", &format!("Bearer {token}")), 401);
    let token = fs::read_to_string(&file).unwrap();
    assert_eq!(
        status(&cluster, 0, "GET /debug/actors", &format!("Bearer {token}")),
        200,
        "it needs no majority"
    );
}

/// DASHBOARD-11.
#[test]
fn node_that_has_missed_the_password_opens_no_door() {
    let mut cluster = Cluster::new(3).fixed("the debug port").ready();
    // n3 still believes that there is no password, and the queries of debug endpoints pass a cut.
    for cut in ["POST /debug/v1/faults/cut?node=3&to=1", "POST /debug/v1/faults/cut?node=3&to=2"] {
        wait_until("a cut", || (status(&cluster, 2, cut, "") == 202).then_some(()));
    }
    wait_until("a leader", || redis::Cmd::set("key", 1).exec(&mut cluster.connect(0)).ok());
    ask::<()>(&cluster, 0, &["CONFIG", "SET", "requirepass", "secret"]);
    assert_eq!(status(&cluster, 2, "GET /debug/backup?node=1", ""), 503);
    wait_until("n1 refuses", || {
        let (_, response) = send(&cluster, 2, "POST /debug/v1/faults/wipe?node=1", "")?;
        let answer = read_to_string(response).unwrap();
        assert!(!answer.contains("loses its disk"), "{answer}");
        answer.contains("n1 needs a login").then_some(())
    });
    let (_, trace) = send(&cluster, 2, "GET /debug/v1/trace?node=1", "").unwrap();
    let mut batches =
        BufReader::new(trace).lines().map(Result::unwrap).filter(|it| it.starts_with("data:"));
    assert!(batches.next().unwrap().contains(r#""events":[],"lost":0,"silent":[1]"#));

    // After a restart it trusts neither its old users nor a blank disk.
    (0..3).for_each(|i| cluster.kill(i));
    for _ in 0..2 {
        cluster.start(2);
        for request in [
            "GET /debug/backup",
            "GET /debug/v1/trace",
            "GET /debug/actors",
            "POST /debug/checkpoint",
        ] {
            assert_eq!(status(&cluster, 2, request, ""), 403, "{request}");
        }
        cluster.wipe(2);
    }
}

/// DASHBOARD-11.
#[test]
fn trace_ends_when_the_store_gets_a_password() {
    let cluster = Cluster::new(3).fixed("the debug port").ready();
    let (status, mut trace) = send(&cluster, 0, "GET /debug/v1/trace", "").unwrap();
    assert_eq!(status, 200);
    let mut connection = cluster.connect(1);
    let mut commands = redis::pipe();
    commands.cmd("CONFIG").arg(&["SET", "requirepass", "secret"]).exec(&mut connection).unwrap();
    redis::cmd("AUTH").arg("secret").exec(&mut connection).unwrap();
    redis::Cmd::set("private", 1).exec(&mut connection).unwrap();
    let mut seen = String::new();
    trace.read_to_string(&mut seen).unwrap();
    assert!(!seen.contains("private") && !seen.contains("secret"), "{seen}");
}
