//! Real nodes that keep their values on disk.

use std::{collections::BTreeMap, fs, net::SocketAddr, path::PathBuf};

use quorate_node::config::Engine;
use quorate_test_support::size::sized;

use crate::common::{
    Cluster, ask, ask_many, connect, http_get, http_post, is_whole, joiner::Joiner, metric,
    on_either_engine, quorate, run, scrape, wait_until,
};

const MEMORY_BYTES: u64 = 2 << 20;
/// The size of a large sorted set, which has a member for each string.
const BOARD_BYTES: u64 = 1_300_000;

/// Strings and as many hashes, of together four or ten times the memory.
fn key_count() -> u64 {
    sized(1000, 2600)
}

fn value(key: u64, round: u64) -> String {
    format!("{round}.{key:04000}.")
}

fn write(cluster: &Cluster, keys: impl Iterator<Item = u64>, round: u64) {
    let commands = keys.flat_map(|key| {
        let value = value(key, round);
        [
            redis::Cmd::set(format!("s{key}"), &value),
            redis::Cmd::hset(format!("h{key}"), round, &value),
            redis::Cmd::zadd(
                "board",
                format!("{key:00$}", (BOARD_BYTES / key_count()) as usize),
                key + round,
            ),
        ]
    });
    ask_many::<redis::Value>(&mut cluster.connect(0), commands).unwrap();
}

/// Checks all values. Every tenth key has been written in two rounds.
fn check(node: SocketAddr) {
    let rounds = |key: u64| 1..=if key.is_multiple_of(10) { 2 } else { 1 };
    let (gets, getalls) =
        (|key| redis::Cmd::get(format!("s{key}")), |key| redis::Cmd::hgetall(format!("h{key}")));
    let (strings, hashes) = wait_until("all values", || {
        let connection = &mut connect(node).ok()?;
        let strings = ask_many::<String>(connection, (0..key_count()).map(gets)).ok()?;
        Some((
            strings,
            ask_many::<BTreeMap<u64, String>>(connection, (0..key_count()).map(getalls)).ok()?,
        ))
    });
    let board: BTreeMap<u64, u64> = wait_until("the large collection", || {
        redis::Cmd::zrange_withscores("board", 0, -1).query(&mut connect(node).ok()?).ok()
    });
    assert!(
        board == (0..key_count()).map(|key| (key, key + rounds(key).end())).collect(),
        "at {node}"
    );
    for (key, (string, hash)) in (0..).zip(strings.into_iter().zip(hashes)) {
        assert!(string == value(key, *rounds(key).end()), "s{key} at {node}");
        assert!(
            hash == rounds(key).map(|round| (round, value(key, round))).collect(),
            "h{key} at {node}"
        );
    }
}

fn figure(debug: SocketAddr, name: &str) -> u64 {
    metric(&scrape(debug), &format!("quorate_store_{name}"), "") as u64
}

/// Waits until nearly all values of a node are on disk.
fn await_cold(debug: SocketAddr) {
    wait_until("the values on disk", || {
        let all = metric(&scrape(debug), "quorate_group_bytes", "") as u64;
        (all > MEMORY_BYTES && all.saturating_sub(figure(debug, "cold_bytes")) < MEMORY_BYTES / 2)
            .then_some(())
    });
}

fn filled(engine: Engine) -> Cluster {
    let cluster =
        Cluster::of(engine, 3).fixed("values on disk").with_values_on_disk(MEMORY_BYTES).ready();
    write(&cluster, 0..key_count(), 1);
    write(&cluster, (0..key_count()).step_by(10), 2);
    (0..3).for_each(|node| await_cold(cluster.debug(node)));
    cluster
}

#[test]
fn values_on_disk_survive_the_death_of_all_nodes_a_lost_disk_and_a_fourth_node() {
    on_either_engine(|engine| {
        let mut cluster = filled(engine);
        check(cluster.resp(1));
        assert!(figure(cluster.debug(1), "cache_misses_total") >= key_count());
        assert!((1..=MEMORY_BYTES / 2).contains(&figure(cluster.debug(1), "cache_bytes")));
        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node));
        cluster.wait_ready();
        await_cold(cluster.debug(0));
        cluster.wipe(2);
        cluster.start(2);
        wait_until("the third node", || is_whole(&cluster, 2));
        await_cold(cluster.debug(2));
        check(cluster.resp(2));
        let mut fourth = Joiner::new(&cluster, "fourth");
        fourth.start(cluster.resp(0));
        fourth.wait_member(cluster.debug(0));
        crate::growth::ask_for_groups(cluster.resp(0));
        wait_until("cold values at the fourth node", || {
            http_post(fourth.debug, "/debug/checkpoint")?;
            (figure(fourth.debug, "cold_bytes") > MEMORY_BYTES).then_some(())
        });
        check(fourth.resp);
    });
}

#[test]
fn restart_turns_values_on_disk_off_and_on() {
    let mut cluster = filled(Engine::Raft);
    let on = std::mem::take(&mut cluster.settings);
    for settings in [String::new(), on] {
        cluster.kill(0);
        cluster.settings = settings;
        cluster.start(0);
        check(cluster.resp(0));
        // Peers may have answered while the node replaced its state by a snapshot.
        let metrics = wait_until("the node's own state", || {
            Some(scrape(cluster.debug(0)))
                .filter(|it| metric(it, "quorate_group_bytes", "") > MEMORY_BYTES as f64)
        });
        assert_eq!(
            metric(&metrics, "quorate_store_cold_keys", "") > 0.0,
            !cluster.settings.is_empty()
        );
        write(&cluster, (0..key_count()).step_by(10), 2);
    }
    check(cluster.resp(1));
}

#[test]
fn node_that_reads_a_damaged_value_stops_and_heals_from_its_peers() {
    let mut cluster =
        Cluster::of(Engine::Raft, 3).fixed("one node's files").with_values_on_disk(1 << 30).ready();
    let wanted = value(7, 1);
    ask::<()>(&cluster, 1, &["SET", "key", &wanted]);
    wait_until("the value on disk", || {
        http_post(cluster.debug(1), "/debug/checkpoint")?;
        (figure(cluster.debug(1), "cold_keys") == 1).then_some(())
    });
    wait_until("INFO's count", || {
        let info: String = ask(&cluster, 1, &["INFO", "memory"]);
        info.contains(&format!("cold_keys:1\r\ncold_bytes:{}\r\n", wanted.len())).then_some(())
    });
    let mut doctor = quorate();
    doctor.args(["doctor", "--config"]).arg(cluster.config_file(1));
    let finding = "n2 has 4,003 bytes on disk";
    wait_until("the doctor's count", || run(&mut doctor).1.contains(finding).then_some(()));
    wait_until("the page's count", || {
        let figures = http_get(cluster.debug(1), "/debug/cluster")?;
        figures.contains(r#""cold_keys":1"#).then_some(())
    });
    let dir = cluster.configs[1].dir.join("groups/g1/checkpoint");
    let is_image = |path: &PathBuf| path.to_string_lossy().contains("/image-");
    for image in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).filter(is_image) {
        let mut bytes = fs::read(&image).unwrap();
        bytes[2000] ^= 1;
        fs::write(image, bytes).unwrap();
    }
    // The scrub may find the damage first, and the clerk may ask another node before this one is gone.
    let read = connect(cluster.resp(1))
        .and_then(|mut node| redis::Cmd::get("key").query::<String>(&mut node));
    assert!(read.is_err() || read.as_ref().is_ok_and(|read| *read == wanted), "{read:?}");
    let code = cluster.running[1].take().expect("it was started").wait();
    let log = cluster.log(1);
    assert!(code == Some(70) && log.contains("image-") && log.contains("is kept as"), "{log}");
    cluster.start(1);
    wait_until("a full member", || is_whole(&cluster, 1));
    assert_eq!(ask::<String>(&cluster, 1, &["GET", "key"]), wanted);
}

#[test]
fn maxmemory_bounds_the_store_only_once_no_node_keeps_values_on_disk() {
    const LIMIT: u64 = 4 << 20;
    let mut cluster =
        Cluster::of(Engine::Raft, 3).fixed("values on disk").with_values_on_disk(1 << 30).ready();
    let set =
        |cluster: &Cluster| redis::Cmd::set("more", value(0, 0)).exec(&mut cluster.connect(1));
    wait_until("a limit that counts only keys", || {
        set(&cluster)
            .ok()
            .filter(|()| (1..1000).contains(&figure(cluster.debug(1), "memory_bytes")))
    });
    ask::<()>(&cluster, 0, &["CONFIG", "SET", "maxmemory", &LIMIT.to_string()]);
    write(&cluster, 0..key_count(), 1);
    write(&cluster, (0..key_count()).step_by(10), 2);
    check(cluster.resp(1));
    assert!((1..=LIMIT).contains(&figure(cluster.debug(1), "cache_bytes")));
    let on = std::mem::take(&mut cluster.settings);
    let has_refusal = |cluster: &Cluster, refusal: Option<&str>| {
        (set(cluster).err().as_ref().map(|error| error.code().unwrap_or("")) == refusal)
            .then_some(())
    };
    for (settings, refusals) in [(String::new(), [None, Some("OOM")]), (on, [Some("OOM"), None])] {
        cluster.settings = settings;
        for node in 0..3 {
            cluster.kill(node);
            cluster.start(node);
            check(cluster.resp(node));
            wait_until("the limit follows the last node", || {
                has_refusal(&cluster, refusals[node / 2])
            });
        }
    }
}

#[test]
fn long_reads_of_a_pipeline_see_no_older_state_than_the_reads_before_them() {
    let cluster = filled(Engine::Raft);
    let (mut writer, mut reader) = (cluster.connect(0), cluster.connect(1));
    std::thread::scope(|scope| {
        let reads = scope.spawn(move || {
            for key in 0..sized(10, 30) {
                // The first read waits for a cold value, and then sees the newest counter.
                let ((_, before), board, after): ((String, Option<u64>), Vec<String>, u64) =
                    redis::pipe()
                        .mget(&[&*format!("s{key}"), "added"])
                        .zrange("board", 0, -1)
                        .zcard("board")
                        .query(&mut reader)
                        .unwrap();
                assert!([key_count() + before.unwrap_or(0), board.len() as u64, after].is_sorted());
            }
        });
        for member in (0..).take_while(|_| !reads.is_finished()) {
            redis::pipe()
                .atomic()
                .zadd("board", member, 0)
                .incr("added", 1)
                .exec(&mut writer)
                .unwrap();
        }
    });
    let scans = scrape(cluster.debug(1));
    assert!(metric(&scans, "quorate_actor_messages_handled_total", "scanner") > 0.0);
}

#[test]
fn large_entry_reaches_many_blocked_readers_within_the_memory() {
    const MEMORY_BYTES: u64 = 512 << 20;
    let cluster = Cluster::of(Engine::Raft, 1)
        .fixed("one node's memory")
        .with_values_on_disk(MEMORY_BYTES)
        .ready();
    let text = &".".repeat(6 << 20);
    std::thread::scope(|scope| {
        for mut reader in (0..100).map(|_| cluster.connect(0)) {
            scope.spawn(move || {
                reader.set_read_timeout(None).unwrap();
                let read = redis::cmd("XREAD")
                    .arg(&["BLOCK", "120000", "STREAMS", "x", "$"])
                    .query(&mut reader);
                let mut found: redis::Value = read.unwrap();
                while let redis::Value::Array(mut items) = found {
                    found = items.pop().unwrap();
                }
                assert!(found == redis::Value::BulkString(text.clone().into()));
            });
        }
        wait_until("all readers wait", || {
            ask::<String>(&cluster, 0, &["INFO", "clients"])
                .contains("blocked_clients:100")
                .then_some(())
        });
        ask::<()>(&cluster, 0, &["XADD", "x", "*", "field", text]);
    });
    assert!(cluster.peak_memory(0) < MEMORY_BYTES);
}

#[test]
fn many_large_replies_fit_into_the_memory_and_a_huge_request_is_refused() {
    const MEMORY_BYTES: u64 = 512 << 20;
    let cluster = Cluster::of(Engine::Raft, 1)
        .fixed("one node's memory")
        .with_values_on_disk(MEMORY_BYTES)
        .ready();
    let item = ".".repeat(1 << 20);
    (0..16).for_each(|_| ask::<()>(&cluster, 0, &["RPUSH", "list", &item]));
    std::thread::scope(|scope| {
        for (mut connection, n) in Vec::from_iter((0..48).map(|n| (cluster.connect(0), n))) {
            scope.spawn(move || {
                // The node bounds the wait for a turn.
                connection.set_read_timeout(None).unwrap();
                let mut pipe = redis::pipe();
                match n % 3 {
                    0 => pipe.lrange("list", 0, -1),
                    1 => pipe.atomic().lrange("list", 0, -1),
                    _ => pipe.cmd("EVAL").arg(&[
                        "return redis.call('lrange', KEYS[1], 0, -1)",
                        "1",
                        "list",
                    ]),
                };
                let (items,): (Vec<String>,) = pipe.query(&mut connection).unwrap();
                assert_eq!(items.iter().map(String::len).sum::<usize>(), 16 << 20);
            });
        }
    });
    let peak = cluster.peak_memory(0);
    assert!((32 << 20..MEMORY_BYTES).contains(&peak), "{peak}");
    let commands =
        [redis::cmd("MULTI"), redis::Cmd::rpush("list", vec![&item; 18]), redis::cmd("EXEC")];
    let connection = &mut cluster.connect(0);
    let [.., refusal] = commands.map(|command| command.exec(connection));
    assert!(format!("{refusal:?}").contains("was not executed: split it"), "{refusal:?}");
    assert_eq!(ask::<u64>(&cluster, 0, &["LLEN", "list"]), 16);
}

#[test]
fn crowd_that_reads_nothing_stays_within_the_memory_and_another_reader_is_served() {
    const MEMORY_BYTES: u64 = 512 << 20;
    let cluster = Cluster::of(Engine::Raft, 1)
        .fixed("one node's memory")
        .with_values_on_disk(MEMORY_BYTES)
        .ready();
    let value = ".".repeat(8 << 20);
    ask::<()>(&cluster, 0, &["SET", "key", &value]);
    let mut crowd = Vec::from_iter((0..70).map(|_| cluster.connect(0)));
    for connection in &mut crowd {
        // A short reply first, so that the node expects another.
        redis::Cmd::get("absent").exec(connection).unwrap();
    }
    for connection in &mut crowd {
        connection.send_packed_command(&redis::Cmd::get("key").get_packed_command()).unwrap();
        ask::<()>(&cluster, 0, &["SET", "other", "v"]);
    }
    let mut reader = cluster.connect(0);
    reader.set_read_timeout(None).unwrap();
    assert!(redis::Cmd::get("key").query::<String>(&mut reader).unwrap() == value);
    let peak = cluster.peak_memory(0);
    assert!(peak < MEMORY_BYTES, "{peak} bytes");
}

/// The system's buffers could take all of it. A node that did not see it would outrun a crowd of slow readers.
#[test]
fn unread_reply_of_a_megabyte_is_counted() {
    let cluster = Cluster::of(Engine::Raft, 1).fixed("one node's memory").ready();
    ask::<()>(&cluster, 0, &["SET", "key", &".".repeat(1 << 20)]);
    let mut reader = cluster.connect(0);
    reader.send_packed_command(&redis::Cmd::get("key").get_packed_command()).unwrap();
    wait_until("the reply is counted", || {
        let info = ask::<redis::InfoDict>(&cluster, 0, &["INFO", "memory"]);
        info.get::<u64>("mem_clients_normal").filter(|bytes| *bytes >= 1 << 20)
    });
}

#[test]
fn pipeline_goes_on_after_a_large_reply_that_fits_the_socket() {
    let cluster =
        Cluster::of(Engine::Raft, 3).fixed("values on disk").with_values_on_disk(256 << 20).ready();
    let value = ".".repeat(300_000);
    ask::<()>(&cluster, 0, &["SET", "key", &value]);
    for node in 0..3 {
        wait_until("the gateway knows of the setting", || {
            ask::<String>(&cluster, node, &["INFO", "memory"])
                .contains("cold_resident_bytes_max:134217728")
                .then_some(())
        });
        // Among so many clients, one reply exceeds a client's share.
        let mut clients = Vec::from_iter((0..20).map(|_| cluster.connect(node)));
        let replies = ask_many::<String>(&mut clients[0], (0..20).map(|_| redis::Cmd::get("key")));
        assert!(replies.unwrap() == vec![value.clone(); 20]);
    }
}

#[test]
fn transactions_with_large_replies_from_other_groups_fit_into_the_memory() {
    const MEMORY_BYTES: u64 = 512 << 20;
    const CLIENTS: usize = 40;
    let mut cluster = Cluster::of(Engine::Raft, 1).sharded(3, 3).with_values_on_disk(MEMORY_BYTES);
    let keys = crate::any_keys::start(&mut cluster);
    crate::growth::await_level(cluster.debug(0));
    let keys = Vec::from_iter((0..CLIENTS).map(|n| keys(&n.to_string())));
    let connect = || {
        let connection = cluster.connect(0);
        // The node bounds the wait for a turn.
        connection.set_read_timeout(None).unwrap();
        connection
    };
    for [_, text, _] in &keys {
        redis::Cmd::set(text, ".".repeat(4 << 20)).exec(&mut connect()).unwrap();
    }
    std::thread::scope(|scope| {
        for (mut connection, [count, text, _]) in keys.iter().map(|keys| (connect(), keys)) {
            scope.spawn(move || {
                let mut pipe = redis::pipe();
                pipe.atomic().incr(count, 1).get(text);
                let (count, found): (u64, String) = pipe.query(&mut connection).unwrap();
                assert_eq!((count, found.len()), (1, 4 << 20));
            });
        }
    });
    // The library's own transactions hide the text of an error.
    let (connection, [count, text, _]) = (&mut connect(), &keys[0]);
    let commands = [
        redis::cmd("MULTI"),
        redis::Cmd::incr(count, 1),
        redis::Cmd::mget(&[text; 5]),
        redis::cmd("EXEC"),
    ];
    let [.., refusal] = commands.map(|command| command.exec(connection));
    assert!(format!("{refusal:?}").contains("would move more"), "{refusal:?}");
    assert!(cluster.peak_memory(0) < MEMORY_BYTES);
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready();
    let counts = redis::Cmd::mget(Vec::from_iter(keys.iter().map(|[count, ..]| count)));
    let counts: Vec<u64> = wait_until("the counts", || counts.query(&mut cluster.connect(0)).ok());
    assert_eq!(counts, [1; CLIENTS]);
}

#[test]
fn scripts_on_the_same_keys_of_several_groups_wait_for_each_other() {
    const CLIENTS: u64 = 100;
    const SCRIPT: &str = "for i = 1, #ARGV do redis.call('get', ARGV[i]) end \
                          return redis.call('incr', KEYS[1])";
    let mut cluster = Cluster::of(Engine::Raft, 1).sharded(3, 3).with_values_on_disk(512 << 20);
    let keys = crate::any_keys::start(&mut cluster);
    crate::growth::await_level(cluster.debug(0));
    let ([count, ..], [_, texts @ ..]) = (keys("count"), keys("text"));
    for text in &texts {
        redis::Cmd::set(text, ".".repeat(2 << 20)).exec(&mut cluster.connect(0)).unwrap();
    }
    let script = &redis::cmd("EVAL").arg(SCRIPT).arg(1).arg(count).arg(&texts).clone();
    let mut counts: Vec<u64> = std::thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|_| {
            let mut connection = cluster.connect(0);
            // The node bounds the wait.
            connection.set_read_timeout(None).unwrap();
            scope.spawn(move || script.query(&mut connection).unwrap())
        }));
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=CLIENTS));
}

#[test]
fn read_of_several_groups_beyond_the_reply_limit_is_refused_within_the_memory() {
    const MEMORY_BYTES: u64 = 512 << 20;
    let mut cluster = Cluster::of(Engine::Raft, 1).sharded(3, 3).with_values_on_disk(MEMORY_BYTES);
    let keys = crate::any_keys::start(&mut cluster);
    crate::growth::await_level(cluster.debug(0));
    let keys = Vec::from_iter((0..60).flat_map(|n| keys(&n.to_string())));
    let (mut connection, value) = (cluster.connect(0), ".".repeat(1 << 20));
    // The node bounds the wait for a turn.
    connection.set_read_timeout(None).unwrap();
    for key in &keys {
        wait_until("a write", || redis::Cmd::set(key, &value).exec(&mut connection).ok());
    }
    let refusal = redis::Cmd::mget(&keys).exec(&mut connection);
    assert!(format!("{refusal:?}").contains("ask for fewer keys"), "{refusal:?}");
    let found: Vec<String> = redis::Cmd::mget(&keys[..63]).query(&mut connection).unwrap();
    assert!(found == vec![value; 63]);
    let peak = cluster.peak_memory(0);
    assert!(peak < MEMORY_BYTES, "{peak} bytes");
}
