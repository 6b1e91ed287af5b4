//! Tests the endpoints over a real socket.

use std::collections::BTreeSet;

use crate::common::{Plan, ToyMessage, build, eventually, metrics, name, parse, raw, scene};
use quorate_dashboard::BACKUPS_MAX;
use quorate_kvserver::backup::Decoder;
use quorate_protocol::{FeatureLevel, NodeId, Protocol, Role};
use quorate_rsm::Status;
use quorate_runtime::{Class, Envelope, Transport};
use serde_json::json;

#[test]
fn actors_endpoint_lists_and_shows_every_actor() {
    let scene = scene(false);
    scene.send(&scene.acceptor, ToyMessage::Ping);
    eventually("the ping is handled", || scene.acceptor.stats().mailbox().recent.len() == 1);

    let all = scene.get("/debug/actors");
    assert_eq!(all.status, 200);
    assert!(all.head.contains("content-type: application/json"), "{}", all.head);
    assert!(all.head.contains("cache-control: no-store"), "{}", all.head);
    let all = all.json();
    let names: Vec<_> = all.as_array().unwrap().iter().map(|a| a["name"].clone()).collect();
    assert_eq!(names, ["n1/g1/acceptor", "n1/g1/rsm"]);
    assert_eq!(all[0]["handled"], 1);

    for path in ["n1/g1/acceptor", "n1%2Fg1%2Facceptor", "n1%2fg1/acceptor"] {
        let one = scene.get(&format!("/debug/actors/{path}")).json();
        assert_eq!(one, scene.get("/debug/actors").json()[0], "{path}");
        for slash in ["/", "%2F"] {
            let full = scene.get(&format!("/debug/actors/{path}{slash}mailbox")).json();
            assert_eq!(full["name"], "n1/g1/acceptor", "{path}");
            let (wait_ns, run_ns) = (&full["recent"][0]["wait_ns"], &full["recent"][0]["run_ns"]);
            let ping = json!({ "kind": "Ping", "enqueued": 1, "handled": 1, "wait_ns": wait_ns, "run_ns": run_ns });
            assert_eq!(full["kinds"][0], ping);
            assert_eq!(full["recent"][0]["from"], "n1/outside");
        }
    }
}

#[test]
fn mailbox_of_a_stuck_actor_can_be_inspected() {
    let scene = scene(false);
    let stuck = scene.stick(&scene.acceptor);
    for _ in 0..3 {
        scene.send(&scene.acceptor, ToyMessage::Ping);
    }
    let mailbox = scene.get("/debug/actors/n1/g1/acceptor/mailbox").json();
    assert_eq!((&mailbox["depth"], &mailbox["busy"]["kind"]), (&json!(3), &json!("Stick")));
    assert_eq!(mailbox["oldest"]["kind"], "Ping");
    assert_eq!(scene.get("/debug/status").status, 200, "the rsm is not stuck");
    drop(stuck);
    eventually("it goes on", || scene.acceptor.stats().actor().depth == 0);
}

#[test]
fn stuck_rsm_yields_503_and_is_queried_only_once() {
    let scene = scene(false);
    let stuck = scene.stick(&scene.rsm);
    for path in ["/debug/status", "/readyz", "/debug/status"] {
        let answer = scene.get(path);
        assert_eq!(answer.status, 503, "{path}");
        assert_eq!(answer.error().matches("n1/g1/rsm").count(), 2, "{}", answer.text);
        assert!(answer.error().contains("1 messages waiting and has been at a Stick for"));
    }
    let shown = metrics(&scene.get("/metrics").text);
    assert_eq!(shown.samples["quorate_rsm_answered{node=\"n1\"}"], 0.0);
    assert!(!shown.types.contains_key("quorate_rsm_applied"));
    assert!(shown.samples["quorate_actor_busy_seconds{node=\"n1\",actor=\"n1/g1/rsm\"}"] > 1.0);
    assert_eq!(scene.get("/healthz").status, 200);
    assert_eq!(scene.rsm.stats().actor().enqueued, 2, "Stick, and one question");
    drop(stuck);
    eventually("it answers again", || scene.get("/debug/status").status == 200);
}

#[test]
fn status_and_readiness_endpoints_report_the_rsm_status() {
    let full = Status {
        leader: Some(3),
        has_caught_up: false,
        applied: 12,
        checkpointed: 10,
        commands: 8,
        duplicates: 2,
        waiting: 1,
        ready: true,
        size: (5, 90),
        figures: [("expires".to_string(), 3)].into(),
        log_bytes: 700,
        taken: 2,
        installed: 1,
        fetched: Some((30, 40)),
        full: false,
        feature_level: FeatureLevel(1),
    };
    let scene = build(Plan { status: full, ..Plan::default() });
    let replica = json!({
        "leader": 3, "applied": 12, "checkpointed": 10, "commands": 8,
        "duplicates": 2, "waiting": 1, "ready": true, "size": [5, 90],
        "figures": { "expires": 3 }, "log_bytes": 700, "taken": 2, "installed": 1, "fetched": [30, 40], "full": false,
        "feature_level": 1,
    });
    // The node as a whole, and each of its replicas.
    let (mut whole, mut group) = (replica.clone(), replica);
    group["group"] = 1.into();
    (whole["node"], whole["cluster"]) = (1.into(), "test".into());
    whole["groups"] = json!([group]);
    assert_eq!(scene.get("/debug/status").json(), whole);
    assert_eq!(scene.get("/readyz").json()["ready"], true);
    assert_eq!(scene.get("/healthz").json()["version"], "0.0.0-test");
    for (status, expected) in [
        (Status { ready: true, ..Status::default() }, "\"ready\":true"),
        (Status { ready: true, waiting: 1, ..Status::default() }, "no leader is known"),
        (Status::default(), "not been recovered"),
    ] {
        let scene = build(Plan { status, ..Plan::default() });
        assert!(scene.get("/readyz").text.contains(expected), "{expected}");
    }
}

#[test]
fn crash_endpoint_restarts_the_actor_and_counts_the_restart() {
    let scene = scene(true);
    let path = "/debug/actors/n1/g1/acceptor/crash";
    let restarts = || scene.get("/debug/actors/n1%2Fg1%2Facceptor").json()["restarts"].clone();
    assert_eq!(scene.post(path, "").status, 202);
    eventually("it restarts", || restarts() == 1);

    for (mode, before) in [("before", 1), ("after", 2)] {
        let told = scene.post(&format!("{path}?mode={mode}"), "");
        assert_eq!((told.status, &told.json()["restarts_so_far"]), (202, &json!(before)));
        // The mailbox is FIFO, so the crash request arrives before this message.
        scene.send(&scene.acceptor, ToyMessage::Ping);
        eventually("it restarts", || restarts() == before + 1);
    }
    let shown = metrics(&scene.get("/metrics").text);
    let restarts = "quorate_actor_restarts_total{node=\"n1\",actor=\"n1/g1/acceptor\"}";
    assert_eq!(shown.samples[restarts], 3.0);
    let last = scene.get("/debug/actors").json()[0]["last_panic"]["injected"].clone();
    assert_eq!(last, true);

    let answer = scene.post(&format!("{path}?mode=later"), "");
    assert_eq!(answer.status, 400);
    assert!(answer.error().contains("now, before and after"), "{}", answer.text);
    assert_eq!(scene.get(path).status, 405);
    assert_eq!(scene.post("/debug/actors/n1/g1/acceptor", "").status, 405);
    let foreign = "Origin: http://elsewhere.example\r\n";
    assert_eq!(scene.ask("POST", path, foreign, "").status, 403);
    let own = format!("Origin: http://{}\r\n", scene.http.address());
    assert_eq!(scene.ask("POST", path, &own, "").status, 202);
}

#[test]
fn fault_injection_is_forbidden_unless_enabled() {
    let scene = scene(false);
    for path in
        ["/debug/actors/n1/g1/acceptor/crash", "/debug/actors/n1/nobody/crash", "/debug/faults"]
    {
        let answer = scene.post(path, "{}");
        assert_eq!(answer.status, 403, "{path}");
        assert!(answer.error().contains("allow_fault_injection = true"), "{}", answer.text);
    }
    assert_eq!(scene.get("/debug/faults").status, 200);
    assert_eq!(scene.get("/debug/actors").json()[0]["restarts"], 0);
}

#[test]
fn unknown_actor_or_route_gets_a_list_of_the_valid_ones() {
    let scene = scene(true);
    for path in
        ["n1/g9/acceptor", "n1/g1/nobody", "x", "%ff", "n1/g1/learner/mailbox", "n1//rsm/mailbox"]
    {
        let answer = scene.get(&format!("/debug/actors/{path}"));
        assert_eq!(answer.status, 404, "{path}");
        assert!(answer.error().contains("see `actors`"), "{}", answer.text);
        assert_eq!(answer.json()["actors"], json!(["n1/g1/acceptor", "n1/g1/rsm"]));
    }
    let elsewhere = scene.post("/debug/actors/n2/g1/acceptor/crash", "");
    assert_eq!(elsewhere.status, 404);
    assert!(elsewhere.error().contains("lives on n2"), "{}", elsewhere.text);

    let answer = scene.get("/debug/nothing");
    assert_eq!(answer.status, 404);
    assert!(answer.text.contains("GET /debug/actors/{name}/mailbox"), "{}", answer.text);
    let answer = scene.ask("DELETE", "/debug/actors", "", "");
    assert_eq!(answer.status, 405);
    assert!(answer.text.contains("GET /debug/actors"), "{}", answer.text);
}

#[test]
fn faults_endpoint_sets_and_clears_link_faults() {
    let scene = build(Plan { faults_allowed: true, linked: true, ..Plan::default() });
    let cluster = scene.cluster.clone().unwrap();
    assert_eq!(scene.get("/debug/faults").json()["links"], json!([]));

    let cut = r#"{"links": [{"from": 1, "to": 2, "switches": {"cut": true}}]}"#;
    let set = scene.post("/debug/faults", cut);
    assert_eq!((set.status, &set.json()["links"][0]["switches"]["cut"]), (200, &json!(true)));
    assert_eq!(scene.get("/debug/faults").json(), set.json());
    cluster.send(Envelope {
        from: name(Role::Acceptor),
        to: name(Role::Acceptor).on(NodeId(2)),
        class: Class::Request,
        kind: "Ping",
        protocol: Protocol::OLDEST,
        urgent: false,
        body: bytes::Bytes::from_static(b"ping"),
    });
    let lost = "quorate_cluster_dropped_parcels_total{node=\"n1\",peer=\"n2\",reason=\"cut\"}";
    eventually("the cut counts", || {
        metrics(&scene.get("/metrics").text).samples.get(lost) == Some(&1.0)
    });

    for (bad, why) in [
        ("cut everything", "expected value"),
        ("", "EOF"),
        (r#"{"everywhere": {"drop": 3}}"#, "drop_permille"),
        (r#"{"everywhere": {"drop_permille": 1001}}"#, "from 0 to 1000"),
        (r#"{"links": [{"from": 1, "to": 7, "switches": {"cut": true}}]}"#, "n7"),
    ] {
        let answer = scene.post("/debug/faults", bad);
        assert_eq!(answer.status, 400, "{bad}");
        assert!(answer.error().contains(why), "{}", answer.text);
    }
    assert_eq!(scene.get("/debug/faults").json(), set.json(), "what is bad changes nothing");
    let long = format!("{{{}}}", " ".repeat(quorate_dashboard::BODY_BYTES_MAX));
    assert_eq!(scene.post("/debug/faults", &long).status, 413);

    assert_eq!(scene.post("/debug/faults", "{}").status, 200);
    assert_eq!(scene.get("/debug/faults").json()["links"], json!([]));
}

#[test]
fn faults_endpoint_returns_409_on_a_node_without_links() {
    let scene = scene(true);
    let answer = scene.post("/debug/faults", "{}");
    assert_eq!(answer.status, 409);
    assert!(answer.error().contains("no links"), "{}", answer.text);
}

#[test]
fn server_survives_malformed_http_requests() {
    let scene = scene(true);
    let address = scene.http.address();
    let noise: Vec<u8> =
        (0..4096u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let header = |len: usize| {
        format!("GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX: {}\r\n\r\n", "x".repeat(len))
    };
    let path =
        format!("GET /{} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", "x".repeat(3000));
    let endless = format!("GET /{}", "x".repeat(300_000));
    for (bytes, expected) in [
        (&noise[..], Some(400)),
        (b"*1\r\n$4\r\nPING\r\n", Some(400)),
        (b"GET / HTTP/9.9\r\n\r\n", Some(400)),
        (header(20_000).as_bytes(), Some(431)),
        (header(300_000).as_bytes(), None),
        (path.as_bytes(), Some(414)),
        (endless.as_bytes(), None),
    ] {
        let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]).into_owned();
        let answer = parse(&raw(address, bytes));
        if let Some(status) = expected {
            assert_eq!(answer.map(|answer| answer.status), Some(status), "{shown}");
        } else {
            assert!(answer.is_none_or(|answer| answer.status >= 400), "{shown}");
        }
        assert_eq!(scene.get("/healthz").status, 200, "{shown}");
    }
}

#[test]
fn incomplete_request_times_out_with_408() {
    let scene = build(Plan { faults_allowed: true, linked: true, ..Plan::default() });
    let address = scene.http.address();
    let half = "POST /debug/faults HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{";
    std::thread::scope(|scope| {
        for unfinished in ["\r\n\r\n\r\n", "GET / HTTP/1.1\r\nHost: x\r\n", half] {
            scope.spawn(move || {
                let answer = parse(&raw(address, unfinished.as_bytes()));
                assert_eq!(answer.map(|answer| answer.status), Some(408), "{unfinished:?}");
            });
        }
    });
    assert!(scene.get("/debug/faults").json()["links"].as_array().unwrap().is_empty());
}

#[test]
fn connection_opened_long_before_its_request_is_served() {
    use std::io::{Read, Write};

    let scene = scene(false);
    let mut stream = std::net::TcpStream::connect(scene.http.address()).unwrap();
    stream.set_read_timeout(Some(quorate_dashboard::REQUEST_TIMEOUT * 3 / 2)).unwrap();
    assert!(stream.read(&mut [0]).is_err(), "nothing comes unasked");
    stream.set_read_timeout(None).unwrap();
    stream
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[test]
fn idle_connections_do_not_lock_out_other_clients() {
    let scene = scene(false);
    let address = scene.http.address();
    let silent: Vec<_> = (0..2 * quorate_dashboard::CONNECTIONS_MAX)
        .map(|_| std::net::TcpStream::connect(address).unwrap())
        .collect();
    assert_eq!(scene.get("/healthz").status, 200);
    drop(silent);
}

#[test]
fn metrics_are_served_in_the_requested_format() {
    let scene = scene(false);
    let ask = |accept: &str| scene.ask("GET", "/metrics", &format!("Accept: {accept}\r\n"), "");
    for accept in ["*/*", "text/plain;version=0.0.4;q=0.3,application/openmetrics-text;q=0.5"] {
        assert!(ask(accept).text.ends_with("# EOF\n"), "{accept}");
    }
    let classic = ask("application/vnd.google.protobuf;q=0.7,text/plain;version=0.0.4;q=0.3");
    assert!(classic.head.contains("content-type: text/plain; version=0.0.4"), "{}", classic.head);
    for line in
        ["# TYPE quorate_build_info gauge\n", "# TYPE quorate_actor_restarts_total counter\n"]
    {
        assert!(classic.text.contains(line) && !classic.text.contains("# EOF"), "{}", classic.text);
    }
}

#[test]
fn the_metrics_have_names_and_types() {
    let scene = build(Plan { linked: true, ..Plan::default() });
    scene.send(&scene.acceptor, ToyMessage::Ping);
    eventually("the ping is handled", || scene.acceptor.stats().handled_of("Ping") == 1);
    let answer = scene.get("/metrics");
    assert!(answer.head.contains("content-type: application/openmetrics-text"), "{}", answer.head);
    let shown = metrics(&answer.text);
    for (family, kind) in [
        ("build", "info"),
        ("uptime_seconds", "gauge"),
        ("actor_messages_enqueued", "counter"),
        ("actor_messages_handled", "counter"),
        ("actor_mailbox_depth", "gauge"),
        ("actor_busy_seconds", "gauge"),
        ("actor_restarts", "counter"),
        ("cluster_sent_parcels", "counter"),
        ("cluster_sent_bytes", "counter"),
        ("cluster_received_parcels", "counter"),
        ("cluster_received_bytes", "counter"),
        ("cluster_dropped_parcels", "counter"),
        ("cluster_connects", "counter"),
        ("cluster_refusals", "counter"),
        ("cluster_refusals_by_peer", "counter"),
        ("cluster_alarms", "counter"),
        ("cluster_queued_bytes", "gauge"),
        ("cluster_link_up", "gauge"),
        ("process_memory_bytes", "gauge"),
        ("process_cpu_seconds", "counter"),
        ("process_memory_short", "gauge"),
        ("disk_available_bytes", "gauge"),
        ("certificate_expiry_timestamp_seconds", "gauge"),
        ("gateway_command_duration_seconds", "histogram"),
        ("gateway_clients", "gauge"),
        ("gateway_waiting_clients", "gauge"),
        ("gateway_limited", "gauge"),
        ("gateway_waited_seconds", "counter"),
        ("gateway_connections", "counter"),
        ("gateway_clients_refused", "counter"),
        ("gateway_commands", "counter"),
        ("gateway_errors", "counter"),
        ("gateway_received_bytes", "counter"),
        ("gateway_sent_bytes", "counter"),
        ("gateway_hits", "counter"),
        ("gateway_misses", "counter"),
        ("group_applied", "gauge"),
        ("group_leads", "gauge"),
        ("group_majority_reachable", "gauge"),
        ("group_keys", "gauge"),
        ("group_bytes", "gauge"),
        ("store_memory_bytes", "gauge"),
        ("store_memory_max_bytes", "gauge"),
        ("store_expired_keys", "counter"),
        ("store_evicted_keys", "counter"),
        ("store_cold_keys", "gauge"),
        ("store_cold_bytes", "gauge"),
        ("store_cache_bytes", "gauge"),
        ("store_cache_hits", "counter"),
        ("store_cache_misses", "counter"),
        ("store_lent_keys", "gauge"),
        ("store_deferred_operations", "gauge"),
        ("journal_syncs", "counter"),
        ("journal_bytes", "counter"),
        ("journal_records", "counter"),
        ("journal_sync_duration_seconds", "histogram"),
        ("rsm_stage_duration_seconds", "histogram"),
        ("rsm_snapshot_duration_seconds", "histogram"),
        ("rsm_leader_changes", "counter"),
        ("rsm_answered", "gauge"),
        ("rsm_ready", "gauge"),
        ("rsm_disks_full", "gauge"),
        ("rsm_leader", "gauge"),
        ("rsm_applied", "gauge"),
        ("rsm_checkpointed", "gauge"),
        ("rsm_log_bytes", "gauge"),
        ("rsm_checkpoints_taken", "counter"),
        ("rsm_checkpoints_installed", "counter"),
        ("rsm_waiting", "gauge"),
        ("rsm_commands", "counter"),
        ("rsm_duplicates", "counter"),
    ] {
        assert_eq!(shown.types[&format!("quorate_{family}")], kind, "{family}");
    }
    assert_eq!(shown.types.len(), 32 + 38 + 8);
    let labels = "{node=\"n1\",actor=\"n1/g1/acceptor\",kind=\"Ping\"}";
    let ping = |what| format!("quorate_actor_messages_{what}_total{labels}");
    assert_eq!(shown.samples[&ping("enqueued")], 1.0);
    assert_eq!(shown.samples[&ping("handled")], 1.0);
    assert_eq!(shown.samples["quorate_cluster_connects_total{node=\"n1\",peer=\"n2\"}"], 0.0);
    assert_eq!(shown.samples["quorate_build_info{node=\"n1\",version=\"0.0.0-test\"}"], 1.0);
    assert_eq!(shown.samples["quorate_cluster_link_up{node=\"n1\",peer=\"n2\"}"], 0.0);
    let links = shown.samples.keys().filter(|sample| sample.starts_with("quorate_cluster_link_up"));
    assert_eq!(links.count(), 1, "only peers have links");
    assert_eq!(shown.samples["quorate_disk_available_bytes{node=\"n1\"}"], 7.0);
}

#[test]
fn read_only_endpoints_send_actors_only_status_queries() {
    let scene = build(Plan { linked: true, ..Plan::default() });
    let cluster = scene.cluster.clone().unwrap().mailbox();
    let others = || (scene.acceptor.stats().actor().enqueued, cluster.stats().actor().enqueued);
    let before = others();
    for _ in 0..20 {
        for path in [
            "/",
            "/page.js",
            "/page.css",
            "/debug/cluster",
            "/debug/actors",
            "/debug/actors/n1/g1/acceptor",
            "/debug/actors/n1/g1/acceptor/mailbox",
            "/debug/actors/n1/cluster/mailbox",
            "/debug/status",
            "/debug/faults",
            "/metrics",
            "/healthz",
            "/readyz",
        ] {
            let answer = scene.get(path);
            assert!([200, 503].contains(&answer.status), "{path}: {}", answer.text);
            let head = scene.ask("HEAD", path, "", "");
            assert_eq!((head.status, head.text.as_str()), (answer.status, ""), "{path}");
        }
    }
    assert_eq!(others(), before);
    let rsm = scene.rsm.stats().mailbox();
    assert_eq!(rsm.kinds.iter().map(|kind| kind.enqueued).sum::<u64>(), 2 * 20 * 3);
    assert_eq!(scene.rsm.stats().handled_of("AskStatus"), 2 * 20 * 3);
}

#[test]
fn checkpoint_endpoint_triggers_a_checkpoint_only_on_post() {
    let status = Status { checkpointed: 10, taken: 2, applied: 12, ..Status::default() };
    let scene = build(Plan { status, ..Plan::default() });
    let asked = scene.ask("POST", "/debug/checkpoint", "", "");
    assert_eq!(asked.status, 202, "{}", asked.text);
    eventually("the rsm is told", || scene.rsm.stats().handled_of("TakeCheckpoint") == 1);
    assert_eq!(
        scene.get("/debug/checkpoint").json(),
        json!({ "checkpointed": 10, "taken": 2, "applied": 12 })
    );
    let strange = scene.ask("POST", "/debug/checkpoint", "Origin: http://elsewhere\r\n", "");
    assert_eq!(strange.status, 403, "{}", strange.text);
    assert_eq!(scene.rsm.stats().handled_of("TakeCheckpoint"), 1, "looking asks for nothing");
}

#[test]
fn cluster_endpoint_lists_the_nodes() {
    let scene = scene(false);
    let node = json!({ "node": 1, "reachable": true, "older": false, "behind": null });
    let archive = scene.get("/debug/archive").json();
    assert_eq!(archive["state"], "off");
    let load = json!({ "limited_by": null, "crowds": [], "waiting_clients": 0, "waited_us": 0 });
    let expected =
        json!({ "node": 1, "cluster": "test", "nodes": [node], "archive": archive, "load": load });
    assert_eq!(scene.get("/debug/cluster").json(), expected);
}

#[test]
fn every_asset_of_the_web_page_is_served() {
    let scene = scene(false);
    let page = scene.get("/");
    assert!(page.head.contains("content-type: text/html"), "{}", page.head);
    assert!(page.head.contains("content-security-policy: default-src 'self'"), "{}", page.head);
    let mut parts: Vec<String> = vec![page.text];
    let mut found = BTreeSet::new();
    while let Some(text) = parts.pop() {
        // Follow the page's URLs and its modules' imports.
        let named =
            text.split('"').filter_map(|part| part.strip_prefix("./").or(part.strip_prefix('/')));
        // The live trace never ends, and only `quorate view` has a saved one.
        for part in named
            .filter(|part| !part.contains(' ') && !["debug/v1/trace", "trace.jsonl"].contains(part))
        {
            if found.insert(part.to_string()) {
                let answer = scene.get(&format!("/{part}"));
                assert_eq!(answer.status, 200, "{part}");
                parts.extend(part.ends_with(".js").then_some(answer.text));
            }
        }
    }
    assert!(found.contains("words.js"), "{found:?}");
    assert!(scene.get("/page.js").head.contains("content-type: text/javascript"));
}

#[test]
fn stopping_the_dashboard_closes_its_port() {
    let scene = scene(false);
    let address = scene.http.address();
    assert_eq!(scene.get("/healthz").status, 200);
    scene.http.stop();
    assert!(std::net::TcpStream::connect(address).is_err());
    std::net::TcpListener::bind(address).unwrap();
}

/// Fetches a streamed binary body.
fn body(address: std::net::SocketAddr, path: &str) -> (u16, Vec<u8>) {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = vec![];
    stream.read_to_end(&mut answer).unwrap();
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
    let head = String::from_utf8_lossy(&answer[..end]).into_owned();
    assert!(head.contains("transfer-encoding: chunked"), "{head}");
    let (mut rest, mut body) = (&answer[end + 4..], vec![]);
    loop {
        let end = rest.windows(2).position(|two| two == b"\r\n").unwrap();
        let size = usize::from_str_radix(std::str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
        if size == 0 {
            break;
        }
        body.extend_from_slice(&rest[end + 2..end + 2 + size]);
        rest = &rest[end + 2 + size + 2..];
    }
    (head[9..12].parse().unwrap(), body)
}

#[test]
fn backup_endpoint_streams_a_complete_backup_with_its_header() {
    let scene = scene(false);
    let (status, bytes) = body(scene.http.address(), "/debug/backup?group=1");
    assert_eq!(status, 200);
    let (mut decoder, heading) = Decoder::begin(&bytes[..]).unwrap();
    assert_eq!((heading.cluster_id.as_str(), heading.engine.as_str()), ("test", "paxos"));
    assert_eq!((heading.program.as_str(), heading.taken_ms), ("0.0.0-test", 1000));
    assert_eq!((heading.groups[0].group, heading.groups[0].index), (1, 7));
    let mut blocks = 0;
    while let Some(block) = decoder.next_block().unwrap() {
        assert!(block.pairs.iter().all(|pair| pair.value.len() == 3000));
        blocks += 1;
    }
    assert_eq!(decoder.read().keys, 1000);
    assert!(blocks > 5, "three megabytes are not one block");

    assert_eq!(scene.ask("HEAD", "/debug/backup?group=1", "", "").status, 200);
    let none = scene.get("/debug/backup?group=7");
    assert_eq!((none.status, &none.json()["groups"]), (404, &json!(["g1", "g2"])));
    assert_eq!(scene.get("/debug/backup?group=x").status, 400);
    let strange = scene.ask("GET", "/debug/backup?group=1", "Origin: http://elsewhere\r\n", "");
    assert_eq!(strange.status, 403);
}

#[test]
fn cross_site_image_request_starts_no_backup_or_trace() {
    let scene = scene(false);
    for path in ["/debug/backup?group=1", "/debug/v1/trace"] {
        for (site, status) in
            [("cross-site", 403), ("same-site", 403), ("same-origin", 200), ("none", 200)]
        {
            let answer = scene.ask("HEAD", path, &format!("Sec-Fetch-Site: {site}\r\n"), "");
            assert_eq!(answer.status, status, "{path} from {site}");
        }
    }
}

#[test]
fn proxies_are_told_not_to_buffer_the_trace() {
    let scene = scene(false);
    let request = b"HEAD /debug/v1/trace HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let head = raw(scene.http.address(), request).to_lowercase();
    assert!(head.contains("x-accel-buffering: no"), "{head}");
}

#[test]
fn concurrent_backups_are_limited_and_end_with_their_connections() {
    use std::io::Write;
    let scene = scene(false);
    let address = scene.http.address();
    let ask = || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        write!(stream, "GET /debug/backup?group=2 HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
        stream
    };
    // Sixteen megabytes exceed the socket buffer, so none of these backups finishes.
    let slow: Vec<_> = (0..BACKUPS_MAX).map(|_| ask()).collect();
    let is_full = || scene.ask("GET", "/debug/backup?group=7", "", "").status == 503;
    eventually("no more are begun", is_full);
    drop(slow);
    eventually("they end with their readers", || !is_full());
}

/// DASHBOARD-6. A site can point its own name at this address, and a browser then treats its pages
/// as same-origin.
#[test]
fn request_with_a_foreign_host_header_cannot_inspect_or_crash_actors() {
    let scene = scene(true);
    let ask = |method: &str, path: &str, host: &str| {
        let origin =
            if method == "POST" { format!("Origin: http://{host}\r\n") } else { String::new() };
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
        let request = format!("{head}{origin}Content-Length: 0\r\n\r\n");
        parse(&raw(scene.http.address(), request.as_bytes())).expect("an answer").status
    };
    for path in ["/", "/debug/actors", "/debug/backup?group=1"] {
        assert_eq!(ask("GET", path, "evil.example:7101"), 421, "{path}");
    }
    let crash = "/debug/actors/n1/g1/acceptor/crash";
    assert_eq!(ask("POST", crash, "evil.example"), 421);
    for host in
        ["127.0.0.1:7101", "[::1]:7101", "localhost", "LOCALHOST:7101", "node-1.example:7101"]
    {
        assert_eq!(ask("GET", "/debug/actors", host), 200, "{host}");
        assert_eq!(ask("POST", crash, host), 202, "{host}");
    }
    assert_eq!(ask("GET", "/metrics", "anything.example"), 200, "monitoring goes by any name");
}
