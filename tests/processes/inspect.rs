//! Tests the inspection tools on a running cluster: the routes under `/debug/v1`, `quorate top`,
//! `trace` and `demo`.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    sync::atomic::Ordering::SeqCst,
    thread,
    time::Duration,
};

use quorate_dashboard::{
    Answers, LinkState, Mailboxes, NodeState, Replicas, STREAMS_MAX, SlotState,
};
use quorate_node::config::Engine;
use quorate_runtime::TraceBatch;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::common::{
    Cluster, ask, fetch, http_get, http_post,
    load::{Load, clients},
    now, on_either_engine, quorate, run, run_within, wait_until,
};

/// Waits until every node answers a query, and returns the answers.
fn all<T: DeserializeOwned>(via: SocketAddr, path: &str) -> Vec<T> {
    wait_until(path, || {
        let answers: Answers<T> =
            serde_json::from_str(&http_get(via, &format!("/debug/v1/{path}"))?).unwrap();
        assert_eq!(answers.version, 1);
        answers.nodes.into_iter().map(|node| node.view).collect()
    })
}

pub(crate) fn inject(via: SocketAddr, fault: &str) {
    all::<NodeState>(via, "nodes");
    let answer = http_post(via, &format!("/debug/v1/faults/{fault}")).unwrap();
    // A busy node may confirm late. The caller checks the effect.
    assert!(["202", "504"].contains(&&answer[9..12]), "{answer}");
}

/// A trace stream. It uses HTTP/1.0 to avoid chunked encoding.
struct Stream(BufReader<TcpStream>);

impl Stream {
    /// Fails with the HTTP status of a refusal.
    fn open(via: SocketAddr, query: &str) -> Result<Stream, u16> {
        let mut socket = TcpStream::connect(via).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        write!(socket, "GET /debug/v1/trace?{query} HTTP/1.0\r\n\r\n").unwrap();
        let (mut input, mut status) = (BufReader::new(socket), String::new());
        input.read_line(&mut status).unwrap();
        let status = status.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
        if status == 200 { Ok(Stream(input)) } else { Err(status) }
    }

    fn next(&mut self) -> TraceBatch {
        let json = (&mut self.0)
            .lines()
            .find_map(|line| Some(line.unwrap().strip_prefix("data: ")?.to_string()));
        serde_json::from_str(&json.expect("the stream goes on")).unwrap()
    }

    /// Waits until all nodes are recording.
    fn begun(mut self) -> Stream {
        wait_until("all nodes record", || self.next().silent.is_empty().then_some(()));
        self
    }
}

#[test]
fn any_node_shows_the_logs_and_mailboxes_of_all_nodes() {
    on_either_engine(|engine| {
        let cluster = Cluster::of(engine, 3).fixed("one group's log").ready();
        let (leader, via) = (cluster.leader(), cluster.debug(0));
        let behind = (leader + 1) % 3;
        wait_until("all replicas have the same log", || {
            ask::<()>(&cluster, leader, &["SET", "k", "v"]);
            let nodes = all::<Replicas>(via, "groups");
            let logs: Vec<_> =
                nodes.iter().map(|node| node.replicas[0].log.clone()).collect::<Option<_>>()?;
            let is_applied = |slot: &quorate_dashboard::SlotView| {
                slot.state == SlotState::Applied && slot.bytes > 0
            };
            let leaders = logs.iter().filter(|log| log.role == "leader").count();
            (leaders == 1
                && logs
                    .iter()
                    .all(|log| log.epoch == logs[0].epoch && log.slots.iter().any(is_applied)))
            .then_some(())
        });
        // Queries still reach a node whose links are cut.
        let others = (0..3)
            .filter(|node| *node != behind)
            .map(|node| format!("node={}&to={}", behind + 1, node + 1));
        others.clone().for_each(|link| inject(via, &format!("cut?{link}")));
        let is_cut = |node: &NodeState| node.links.iter().all(|link| link.state == LinkState::Cut);
        wait_until("both links are cut", || is_cut(&all(via, "nodes")[behind]).then_some(()));
        (0..20).for_each(|_| ask::<()>(&cluster, leader, &["SET", "k", "v"]));
        let lag = || all::<Replicas>(via, "groups?group=1")[behind].replicas[0].lag;
        wait_until("the node lags", || (lag() >= 20).then_some(()));
        others.for_each(|link| inject(via, &format!("heal?{link}")));
        ask::<()>(&cluster, behind, &["SET", "k", "v"]);
        wait_until("the node has caught up", || (lag() == 0).then_some(()));

        inject(via, "crash?actor=n3/g1/steward");
        let crashed = wait_until("the actor restarts", || {
            all::<Mailboxes>(via, "mailboxes?actor=n3/g1/membership")
                .pop()?
                .actors
                .pop()
                .filter(|actor| actor.restarts == 1)
        });
        assert_eq!(
            (crashed.actor.as_str(), crashed.last_panic.as_deref()),
            ("n3/g1/membership", Some("injected crash"))
        );
        assert!(
            fetch(cluster.debug(2), "/metrics").contains("n3/g1/steward"),
            "the metric keeps its documented label"
        );
        for (node, number) in all::<Mailboxes>(via, "mailboxes?last=3").iter().zip(1..) {
            let journal = node
                .actors
                .iter()
                .find(|actor| actor.actor == format!("n{number}/journal"))
                .unwrap();
            assert_eq!(journal.recent.len(), 3);
            assert!(
                journal.kinds.iter().any(|kind| kind.kind == "Flush" && kind.run_us > 0),
                "{journal:?}"
            );
        }
    });
}

#[test]
fn stuck_actor_is_reported_by_its_node_and_by_quorate_top() {
    let cluster = Cluster::started(3);
    let urls: Vec<String> = (0..3).map(|node| format!("http://{}", cluster.debug(node))).collect();
    let (code, screen, err) = run(quorate().args(["top", "--debug", &urls[0]]));
    assert!(
        code == Some(0) && screen.contains("commands/s") && screen.contains("busy %"),
        "{screen}{err}"
    );
    inject(cluster.debug(0), "stall?actor=n2/clerk&ms=20000");
    thread::scope(|scope| {
        scope.spawn(|| {
            let stuck = wait_until("its node reports it", || {
                let stuck = all::<NodeState>(cluster.debug(1), "nodes?node=2").pop()?.stuck;
                stuck.into_iter().find(|stuck| stuck.step.kind == "Stall")
            });
            assert_eq!(stuck.actor, "n2/clerk");
            println!("the endpoint reports it after {} ms", stuck.step.age_us / 1000);
        });
        let line = wait_until("top reports it", || {
            let (_, screen, _) = run(quorate().args(["top", "--debug", &urls.join(",")]));
            screen
                .lines()
                .find(|line| line.starts_with("STUCK: n2/clerk has been at Stall"))
                .map(str::to_string)
        });
        println!("top says: {line}");
    });
    let others = fetch(cluster.debug(0), "/debug/v1/nodes");
    assert!(others.contains(r#""actor":"n2/clerk""#), "the links still answer: {others}");
}

#[test]
fn trace_follows_a_write_from_the_socket_to_a_majority_and_back() {
    on_either_engine(|engine| {
        let cluster = Cluster::started_on(engine, 3);
        let via = cluster.leader();
        let mut stream = Stream::open(cluster.debug((via + 1) % 3), "rate=20000").unwrap().begun();
        ask::<()>(&cluster, via, &["SET", "colour", "green"]);
        let mut events = vec![];
        let node =
            |event: &quorate_runtime::EventView| event.actor.as_ref().unwrap()[..2].to_string();
        let path = wait_until("the answer's causes reach back to the socket", || {
            let batch = stream.next();
            assert_eq!(batch.lost, 0);
            events.extend(batch.events);
            let mut path = vec![events.iter().find(|event| event.kind == "WriteAnswered")?.clone()];
            while let Some(last) =
                path.last().filter(|last| last.cause.is_some() || last.wire.is_some())
            {
                let cause = events.iter().find(|event| {
                    let is_sender = event.sent.iter().any(|(_, _, wire)| Some(*wire) == last.wire);
                    is_sender || Some(event.id) == last.cause && node(event) == node(last)
                });
                path.push(cause?.clone());
            }
            Some(path)
        });
        let roles: BTreeSet<&str> =
            path.iter().filter_map(|event| event.actor.as_ref()?.rsplit('/').next()).collect();
        assert!(
            ["gateway", "clerk", "rsm", "journal"].iter().all(|role| roles.contains(role)),
            "{path:#?}"
        );
        assert!(path.iter().any(|event| event.state.starts_with("leader in ")), "{path:#?}");
        assert!(events.iter().any(|event| event.wire.is_some() && node(event) != node(&path[0])));
    });
}

#[test]
fn slow_trace_reader_gets_a_count_of_dropped_events() {
    let cluster = Cluster::started(3);
    let (via, writes) = (cluster.debug(0), 300);
    let mut few = Stream::open(via, "rate=4&node=1&kind=WriteAnswered").unwrap().begun();
    let mut pipeline = redis::pipe();
    (0..writes).for_each(|key| _ = pipeline.set(key, "v"));
    pipeline.exec(&mut cluster.connect(0)).unwrap();
    let (mut got, mut lost) = (0, 0);
    while got + lost < writes {
        let batch = few.next();
        assert!(
            batch.events.len() <= 1
                && batch.events.iter().all(|event| event.kind == "WriteAnswered")
        );
        (got, lost) = (got + batch.events.len() as u64, lost + batch.lost);
    }
    assert!(got + lost == writes && lost > 0, "{got} and {lost}");

    // This stream does not read until its socket is full. The clients must not be affected.
    let mut slow = Stream::open(via, "rate=20000").unwrap();
    let mut counted = Stream::open(via, "rate=0").unwrap();
    let load = Load::new();
    let at_work = clients(&load, 4, &[cluster.resp(0)], 46, 10);
    let mut events = 0;
    while events < 100_000 {
        events += counted.next().lost;
    }
    load.stop.store(true, SeqCst);
    at_work.into_iter().for_each(|client| client.join().unwrap());
    wait_until("the slow reader hears of its loss", || (slow.next().lost > 0).then_some(()));

    let more: Vec<_> = (3..=STREAMS_MAX).map(|_| Stream::open(via, "rate=0")).collect();
    assert!(matches!(&more[..], [.., Ok(_), Err(429)]));
    drop(more);
    wait_until("a stream that was closed makes room", || Stream::open(via, "").ok());
}

#[cfg(target_os = "linux")]
#[test]
fn debug_threads_run_at_low_priority_but_a_restarted_node_does_not() {
    let cluster = Cluster::started(1);
    // The `nice` value of each thread, by name.
    let threads = || -> Option<Vec<(String, i32)>> {
        let tasks = fs::read_dir(format!("/proc/{}/task", cluster.pid(0))).ok()?;
        let thread = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).ok()?;
            let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
            Some((name.to_string(), fields.split_whitespace().nth(16)?.parse().ok()?))
        };
        Some(tasks.flatten().filter_map(thread).collect())
    };
    let debug = |threads: &[(String, i32)]| {
        threads.iter().find(|(name, _)| name == "n1-debug").map(|(_, nice)| *nice)
    };
    let before = threads().unwrap();
    let normal = before[0].1;
    assert_eq!(debug(&before), Some((normal + 5).min(19)));
    inject(cluster.debug(0), "kill?node=1&ms=60000");
    // The thread list may be empty while the process is being replaced.
    let is_down = |all: &Vec<_>| !all.is_empty() && debug(all).is_none();
    let after = wait_until("the process is down", || threads().filter(is_down));
    assert_eq!(after[0].1, normal);
}

#[test]
fn bad_requests_are_refused_with_advice() {
    let mut cluster = Cluster::new(2).fixed("two nodes' settings");
    cluster.configs[1].allow_fault_injection = false;
    cluster.start_all();
    let via = cluster.debug(0);
    for (via, fault, status, words) in [
        (via, "kill", "400", "add node=2"),
        (via, "kill?node=9", "404", "no node 9"),
        (via, "kill?node=1&ms=60001", "400", "at most 60000"),
        (via, "kill?nod=1", "400", "no parameter `nod`"),
        (via, "cut?node=1&to=1", "400", "two different ends"),
        (via, "crash?actor=n1/g7/rsm", "409", "n1 has no actor n1/g7/rsm"),
        (via, "crash?actor=rsm", "400", "write actor=n2/g1/rsm"),
        (via, "melt?node=1", "404", "there are crash"),
        (cluster.debug(1), "wipe?node=1", "403", "allow_fault_injection"),
    ] {
        let answer = http_post(via, &format!("/debug/v1/faults/{fault}")).unwrap();
        assert!(&answer[9..12] == status && answer.contains(words), "{fault}: {answer}");
    }
    wait_until("the other node refuses for itself", || {
        http_post(via, "/debug/v1/faults/wipe?node=2")?
            .contains("n2 does not allow faults")
            .then_some(())
    });
    for query in ["role=boss", "rate=20001", "group=x", "node=3"] {
        assert!(Stream::open(via, query).is_err(), "{query}");
    }
    let file = cluster.dir.path().join("trace");
    for (content, words) in [
        ("", "not a trace"),
        ("{\"version\":1,\"events\":[", "line 1 is damaged"),
        ("\u{feff}{\"version\":2,\"events\":[],\"lost\":0,\"silent\":[]}\r\n", "newer quorate"),
    ] {
        fs::write(&file, content).unwrap();
        let (code, _, said) = run(quorate().arg("view").arg(&file));
        assert!(code == Some(2) && said.contains(words), "{said}");
    }
    let (code, _, said) =
        run(quorate().args(["trace", "--debug", &via.to_string(), "--out"]).arg(&file));
    assert!(code == Some(2) && said.contains("name another file"), "{said}");
}

#[test]
fn demo_runs_to_completion() {
    on_either_engine(|engine: Engine| {
        let begun = now();
        let (code, out, err) = run_within(
            Duration::from_secs(240),
            quorate().args(["demo", "--json", "--engine", &engine.to_string()]),
        );
        assert_eq!(code, Some(0), "{out}{err}");
        let lines: Vec<Value> =
            out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let story: String = lines.iter().map(|line| line["text"].as_str().unwrap()).collect();
        for words in [
            "They elect node",
            "answers blue",
            "they admit it as n",
            "is refused",
            "are linearizable",
        ] {
            assert!(story.contains(words), "{words}: {out}");
        }
        let page = story.split("http://").nth(1).and_then(|rest| rest.split('/').next()).unwrap();
        assert!(
            http_get(page.parse().unwrap(), "/healthz").is_none(),
            "a node is left after {:?}",
            begun.elapsed()
        );
    });
}
