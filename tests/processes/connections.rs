//! Client connections: many idle ones, long pipelines and oversized values.

use std::{
    fs,
    io::{BufReader, Read, Write},
    net::TcpStream,
    time::Duration,
};

use quorate_kvserver::VALUE_BYTES_MAX;

use crate::common::{Cluster, now, pause, wait_until};

const TOO_LONG: &[u8] = b"-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n";

fn client(cluster: &Cluster) -> TcpStream {
    let stream = TcpStream::connect(cluster.resp(0)).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a time limit");
    stream.set_write_timeout(Some(Duration::from_secs(60))).expect("a time limit");
    stream
}

fn expect(stream: &mut impl Read, expected: &[u8]) {
    let mut answer = vec![0; expected.len()];
    stream.read_exact(&mut answer).expect("an answer");
    assert_eq!(answer.escape_ascii().to_string(), expected.escape_ascii().to_string());
}

/// Returns a process's resident memory in bytes.
fn resident(process: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its memory");
    let kib: usize = line.trim().trim_end_matches(" kB").parse().expect("a number");
    kib * 1024
}

#[test]
fn first_line_that_arrives_in_pieces_is_taken_for_http_or_for_a_command() {
    let cluster = Cluster::started(1);
    for (request, answer) in [
        ("GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n", "HTTP/1.1 200"),
        ("GET /healthz\r\n", "$-1\r\n"),
        ("PING\r\n", "+PONG\r\n"),
    ] {
        let mut stream = client(&cluster);
        stream.set_nodelay(true).expect("a socket option");
        for byte in request.bytes() {
            stream.write_all(&[byte]).expect("the node reads");
            pause(2);
        }
        expect(&mut stream, answer.as_bytes());
    }
}

/// Redis allows this, and many client libraries write a whole pipeline before they read.
#[test]
fn a_client_may_write_all_its_requests_before_it_reads() {
    let cluster = Cluster::started(1);
    let mut stream = client(&cluster);
    // The requests exceed the socket buffers, and the replies exceed the output limit for a reading
    // client.
    let (key, value) = ("k".repeat(4096), "v".repeat(40_000));
    let requests = 4000;
    write!(stream, "SET {key} {value}\r\n").expect("it is read");
    expect(&mut stream, b"+OK\r\n");
    let request = format!("GET {key}\r\n");
    for _ in 0..requests {
        stream.write_all(request.as_bytes()).expect("the node goes on reading");
    }
    let answer = format!("${}\r\n{value}\r\n", value.len());
    let mut reader = BufReader::new(stream);
    for _ in 0..requests {
        let mut found = vec![0; answer.len()];
        reader.read_exact(&mut found).expect("every answer");
        assert!(found == answer.as_bytes());
    }
}

/// Once the nodes reach the required feature level, 1,000 write/read pairs on one key must take no
/// longer than 100 consensus rounds, not one round each.
#[test]
fn pipelined_write_read_pairs_share_consensus_rounds() {
    let cluster = Cluster::started(3);
    let mut stream = client(&cluster);
    let begun = now();
    for _ in 0..100 {
        stream.write_all(b"SET k v\r\n").expect("it is read");
        expect(&mut stream, b"+OK\r\n");
    }
    let rounds = begun.elapsed();
    let numbers = || 1000..2000;
    let requests: String = numbers().map(|number| format!("SET k {number}\r\nGET k\r\n")).collect();
    let answers: String = numbers().map(|number| format!("+OK\r\n$4\r\n{number}\r\n")).collect();
    wait_until("a pipeline that does not wait", || {
        let begun = now();
        stream.write_all(requests.as_bytes()).expect("it is read");
        expect(&mut stream, answers.as_bytes());
        (begun.elapsed() < rounds).then_some(())
    });
}

#[test]
fn oversized_value_gets_a_specific_error() {
    let cluster = Cluster::started(1);
    let mut stream = client(&cluster);
    for length in [VALUE_BYTES_MAX + 1, 3 * VALUE_BYTES_MAX] {
        write!(stream, "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${length}\r\n").expect("it is read");
        stream.write_all(&vec![b'v'; length]).expect("it is read");
        stream.write_all(b"\r\nGET k\r\n").expect("it is read");
        expect(&mut stream, TOO_LONG);
        expect(&mut stream, b"$-1\r\n");
    }
}

/// A client that keeps writing after the server ends the connection still gets the last reply.
#[test]
fn client_that_keeps_writing_after_close_still_gets_the_last_reply() {
    let cluster = Cluster::started(1);
    let mut stream = client(&cluster);
    stream.write_all(b"*1\r\n$x\r\n").expect("it is read");
    for _ in 0..100 {
        stream.write_all(&[b'x'; 10_000]).expect("it is read and forgotten");
    }
    let mut answers = vec![];
    stream.read_to_end(&mut answers).expect("an end, and no reset");
    assert_eq!(answers, b"-ERR Protocol error: invalid bulk length\r\n");
}

#[test]
fn idle_connections_take_little_memory() {
    const CLIENTS: usize = 700;
    let cluster = Cluster::started(1);
    let process = cluster.running[0].as_ref().expect("it runs").child.id();
    let mut ask = |stream: &mut TcpStream| {
        stream.write_all(b"PING\r\n").expect("it is read");
        expect(stream, b"+PONG\r\n");
    };
    // Exclude the one-time allocations of the first connections.
    let mut first: Vec<TcpStream> = (0..50).map(|_| client(&cluster)).collect();
    first.iter_mut().for_each(&mut ask);
    let before = resident(process);
    let mut clients: Vec<TcpStream> = (0..CLIENTS).map(|_| client(&cluster)).collect();
    clients.iter_mut().for_each(&mut ask);
    let each = resident(process).saturating_sub(before) / CLIENTS;
    assert!(each < 16 * 1024, "{each} bytes for each idle connection");
}
