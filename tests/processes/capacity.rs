//! Nodes of the manual's smallest size survive commands that would take many times their memory, and their restarts.

use quorate_node::config::Engine;
use redis::Value;

use crate::common::{Cluster, ask, fetch, quorate, run, wait_until};

const MEMORY_BYTES: u64 = 1100 << 20;
/// Makes a hash of 2 MB.
const FILL: &str = "for i = 1, 20000 do redis.call('hset', KEYS[1], i, string.rep('x', 100)) end";

/// Starts small nodes, and waits until their groups know that.
fn small(mut cluster: Cluster) -> Cluster {
    cluster.settings = format!("memory_bytes = {MEMORY_BYTES}");
    let cluster = cluster.fixed("the nodes' memory").ready();
    wait_until("the capacity", || {
        fetch(cluster.debug(0), "/debug/status").contains("capacity").then_some(())
    });
    cluster
}

/// Sends a transaction, and returns its error. The library's own transactions hide the text.
fn refusal(cluster: &Cluster, commands: impl Iterator<Item = redis::Cmd>) -> String {
    let mut connection = cluster.connect(0);
    connection.set_read_timeout(None).unwrap();
    let mut queued = redis::pipe();
    queued.cmd("MULTI").add_command(redis::Cmd::set("{a}mark", 1));
    commands.for_each(|command| _ = queued.add_command(command));
    queued.exec(&mut connection).unwrap();
    format!("{:?}", redis::cmd("EXEC").exec(&mut connection))
}

fn assert_within_memory(cluster: &Cluster) {
    let peaks = Vec::from_iter((0..cluster.configs.len()).map(|i| cluster.peak_memory(i)));
    assert!(peaks.iter().all(|peak| *peak < MEMORY_BYTES), "{peaks:?}");
}

fn restart(cluster: &mut Cluster) {
    assert_within_memory(cluster);
    (0..cluster.configs.len()).for_each(|i| cluster.kill(i));
    cluster.start_all();
    assert_within_memory(cluster);
}

fn refuses_huge_transactions(cluster: Cluster) {
    let mut cluster = small(cluster);
    ask::<()>(&cluster, 0, &["EVAL", FILL, "1", "{a}hash"]);
    let reads = refusal(&cluster, (0..825).map(|_| redis::Cmd::hgetall("{a}hash")));
    assert!(reads.contains("not executed, because the replies exceed"), "{reads}");
    let copy = |n| redis::cmd("COPY").arg("{a}hash").arg(format!("{{a}}{n}")).clone();
    let copies = refusal(&cluster, (0..825).map(copy));
    assert!(copies.contains("would not fit into the memory"), "{copies}");
    restart(&mut cluster);
    assert_eq!(ask::<Vec<String>>(&cluster, 1, &["KEYS", "*"]), ["{a}hash"]);
}

#[test]
fn huge_transactions_have_no_effect_on_one_group() {
    refuses_huge_transactions(Cluster::of(Engine::Paxos, 3));
}

#[test]
fn huge_transactions_have_no_effect_on_several_groups() {
    refuses_huge_transactions(Cluster::of(Engine::Raft, 3).sharded(2, 8));
}

/// Copies share their memory until a restart reads them, so the node itself sees no shortage.
#[test]
fn pipeline_of_copies_ends_with_oom_and_the_store_starts_again() {
    let mut cluster = small(Cluster::of(Engine::Raft, 1));
    ask::<()>(&cluster, 0, &["EVAL", FILL, "1", "hash"]);
    let mut connection = cluster.connect(0);
    connection.set_read_timeout(None).unwrap();
    let mut copies = redis::pipe();
    (0..825).for_each(|n| _ = copies.cmd("COPY").arg("hash").arg(n));
    let refused = format!("{:?}", copies.exec(&mut connection));
    assert!(refused.contains("OOM"), "{refused:.300}");
    let keys: u64 = ask(&cluster, 0, &["DBSIZE"]);
    // The capacity is 550 MiB, and the last write may add 128 more. A copy has 2.2 MiB.
    assert!((245..310).contains(&keys), "{keys}");
    wait_until("the doctor sees it", || {
        let (_, report, _) =
            run(quorate().args(["doctor", "--node", &cluster.resp(0).to_string()]));
        report.contains("the data fills the memory").then_some(())
    });
    restart(&mut cluster);
    assert_eq!(ask::<u64>(&cluster, 0, &["DBSIZE"]), keys);
    ask::<()>(&cluster, 0, &["FLUSHALL"]);
    ask::<()>(&cluster, 0, &["SET", "key", "value"]);
}

#[test]
fn groups_that_grow_at_once_share_the_memory_of_their_node() {
    let mut cluster = small(Cluster::of(Engine::Raft, 1).sharded(4, 8));
    let (mut sorts, value) = (redis::pipe(), ".".repeat(1 << 20));
    for tag in 0..24 {
        let [text, list, result] = ["v", "list", "result"].map(|name| format!("{{{tag}}}{name}"));
        ask::<()>(&cluster, 0, &["SET", &text, &value]);
        ask::<()>(&cluster, 0, &[&["RPUSH", &list][..], &["v"; 100]].concat());
        let pattern = format!("{{{tag}}}*");
        sorts.cmd("SORT").arg(&[&list, "BY", "nosort", "GET", &pattern, "STORE", &result]);
    }
    let mut connection = cluster.connect(0);
    connection.set_read_timeout(None).unwrap();
    let refused = format!("{:?}", sorts.exec(&mut connection));
    assert!(refused.contains("OOM"), "{refused:.300}");
    assert!(ask::<u64>(&cluster, 0, &["DBSIZE"]) > 48, "some results fit");
    restart(&mut cluster);
}

#[test]
fn gateway_and_function_cache_bound_what_short_commands_multiply() {
    let cluster = small(Cluster::of(Engine::Paxos, 1));
    let commands = refusal(&cluster, (0..2000).map(|_| redis::cmd("COMMAND")));
    assert!(commands.contains("too long together"), "{commands:.300}");
    let described = redis::cmd("COMMAND")
        .arg("INFO")
        .arg(vec!["xgroup"; 300_000])
        .exec(&mut cluster.connect(0));
    assert!(format!("{described:?}").contains("at most 2048"), "{described:?}");

    let mut subscriber = cluster.connect(0);
    let mut subscriber = subscriber.as_pubsub();
    subscriber.psubscribe(Vec::from_iter((0..2000).map(|n| format!("[c{n}]")))).unwrap();
    ask::<()>(&cluster, 0, &["PUBLISH", "c", &".".repeat(1 << 20)]);
    assert!((0..2000).any(|_| subscriber.get_message().is_err()), "it is disconnected");

    for n in 0..20 {
        let code = format!(
            "#!lua name=l{n}\nlocal s = 'x' for i = 1, 26 do s = s .. s end redis.register_function('f{n}', function() return #s end)"
        );
        ask::<()>(&cluster, 0, &["FUNCTION", "LOAD", &code]);
        assert_eq!(ask::<u64>(&cluster, 0, &["FCALL", &format!("f{n}"), "0"]), 64 << 20);
    }
    assert_within_memory(&cluster);
}

#[test]
fn large_entry_reaches_many_blocked_consumer_groups_within_the_memory() {
    const GROUPS: usize = 100;
    let (cluster, text) = (small(Cluster::of(Engine::Paxos, 1)), &".".repeat(12 << 20));
    std::thread::scope(|scope| {
        for group in 0..GROUPS {
            ask::<()>(&cluster, 0, &["XGROUP", "CREATE", "x", &group.to_string(), "$", "MKSTREAM"]);
            let mut reader = cluster.connect(0);
            scope.spawn(move || {
                reader.set_read_timeout(None).unwrap();
                let mut read = redis::cmd("XREADGROUP");
                read.arg("GROUP").arg(group).arg(&["c", "BLOCK", "120000", "STREAMS", "x", ">"]);
                let mut found: redis::Value = read.query(&mut reader).unwrap();
                while let redis::Value::Array(mut items) = found {
                    found = items.pop().unwrap();
                }
                assert!(found == redis::Value::BulkString(text.clone().into()));
            });
        }
        let waiters = format!("\"waiters\":{GROUPS}");
        wait_until("all wait", || {
            fetch(cluster.debug(0), "/debug/status").contains(&waiters).then_some(())
        });
        ask::<()>(&cluster, 0, &["XADD", "x", "*", "field", text]);
    });
    assert_within_memory(&cluster);
}

fn count(cluster: &Cluster, index: &str) -> Result<u64, Option<String>> {
    let mut connection = cluster.connect(0);
    connection.set_read_timeout(None).unwrap();
    let search = redis::cmd("FT.SEARCH").arg(&[index, "*", "LIMIT", "0", "0"]).clone();
    search.query::<(u64,)>(&mut connection).map(|it| it.0).map_err(|it| it.code().map(String::from))
}

/// Runs a write whose indexing may outlast its deadline, and sees the index refuse searches, also after a restart.
fn stalls_index(cluster: &mut Cluster, write: &redis::Pipeline) {
    let mut connection = cluster.connect(0);
    connection.set_read_timeout(None).unwrap();
    _ = write.exec(&mut connection);
    let is_refused =
        |cluster: &Cluster| (count(cluster, "index") == Err(Some("OOM".into()))).then_some(());
    wait_until("a refusal", || is_refused(cluster));
    restart(cluster);
    wait_until("a refusal", || is_refused(cluster));
    assert_within_memory(cluster);
}

/// Each of the fields would copy a value twice.
fn create_wide_index(cluster: &Cluster) {
    let mut create = redis::cmd("FT.CREATE");
    create.arg(&["index", "SCHEMA"]);
    (0..1000).for_each(|n| {
        _ = create.arg(&["text", "AS", &format!("f{n}"), "TAG", "SORTABLE", "NOINDEX"])
    });
    create.exec(&mut cluster.connect(0)).unwrap();
    ask::<()>(cluster, 0, &["HSET", "small", "text", "x"]);
}

fn refuses_searches_until_the_documents_are_deleted(mut cluster: Cluster, keys: &[&str]) {
    create_wide_index(&cluster);
    let mut write = redis::pipe();
    keys.iter().for_each(|key| _ = write.hset(key, "text", "x".repeat(3 << 20)));
    stalls_index(&mut cluster, write.atomic());
    ask::<()>(&cluster, 0, &[&["DEL"], keys].concat());
    assert_eq!(count(&cluster, "index"), Ok(1));
}

#[test]
fn index_that_would_take_gigabytes_refuses_searches_until_its_document_is_deleted() {
    refuses_searches_until_the_documents_are_deleted(
        small(Cluster::of(Engine::Raft, 1)),
        &["huge"],
    );
}

#[test]
fn index_stays_within_the_memory_of_a_node_with_values_on_disk() {
    let cluster = Cluster::of(Engine::Paxos, 1).with_values_on_disk(MEMORY_BYTES).ready();
    // The node's announcement precedes any later write.
    crate::growth::await_level(cluster.debug(0));
    // These fill the cache.
    let keys = Vec::from_iter((0..600).map(|number| format!("value{number}")));
    keys.iter().for_each(|key| ask::<()>(&cluster, 0, &["SETRANGE", key, "1000000", "x"]));
    keys.iter().for_each(|key| ask::<()>(&cluster, 0, &["GETRANGE", key, "0", "-1"]));
    refuses_searches_until_the_documents_are_deleted(cluster, &["huge"]);
}

#[test]
fn indexes_of_three_groups_share_the_memory_of_their_node() {
    let cluster = small(Cluster::of(Engine::Raft, 1).sharded(3, 12));
    refuses_searches_until_the_documents_are_deleted(
        cluster,
        &["a", "b", "c", "d", "e", "f", "g", "h"],
    );
}

/// Each command takes seconds of CPU, so none has a deadline here.
#[test]
fn json_paths_that_select_millions_of_values_stay_within_the_memory() {
    let mut cluster = Cluster::of(Engine::Raft, 1);
    cluster.configs[0].request_deadline_ms = 3_600_000;
    let cluster = small(cluster);
    let run = |command: &[&str]| {
        wait_until("a reply", || {
            let mut connection = cluster.connect(0);
            connection.set_read_timeout(None).unwrap();
            match redis::cmd(command[0]).arg(&command[1..]).query::<Value>(&mut connection) {
                Err(error) if matches!(error.code(), Some("TRYAGAIN" | "CLUSTERDOWN")) => None,
                reply => Some(reply.map_err(|error| format!("{error:?}"))),
            }
        })
    };
    let is_refused = |command: &[&str], why| run(command).is_err_and(|error| error.contains(why));

    let array = format!("[{}1]", "1,".repeat(5_999_999));
    run(&["JSON.SET", "many", "$", &format!(r#"{{"many":{array}}}"#)]).unwrap();
    assert!(run(&["JSON.GET", "many", "$.many[*]"]) == Ok(Value::BulkString(array.into())));
    for command in ["JSON.DEL", "JSON.CLEAR", "JSON.TYPE"] {
        assert!(is_refused(&[command, "many", "$.many[*]"], "selects more than"), "{command}");
    }
    assert_eq!(run(&["JSON.DEL", "many", "$.many[0:524288]"]), Ok(Value::Int(1 << 19)));
    run(&["JSON.SET", "texts", "$", &format!(r#"{{"texts":["{}"]}}"#, "x".repeat(1 << 20))])
        .unwrap();

    let repeated = format!("$.texts[{}0]", "0,".repeat(1499));
    let fields =
        ["$.many[*]", "AS", "n", "NUMERIC", &repeated, "AS", "t", "TAG", "SORTABLE", "NOINDEX"];
    run(&[&["FT.CREATE", "index", "ON", "JSON", "SCHEMA"], &fields[..]].concat()).unwrap();
    let search = ["FT.SEARCH", "index", "*", "LIMIT", "0", "0"];
    assert_eq!(run(&search), Ok(Value::Array(vec![Value::Int(2)])));
    let search = ["FT.SEARCH", "index", "*", "RETURN", "1", "t", "DIALECT", "3"];
    assert!(is_refused(&search, "size of the results"));
    assert_within_memory(&cluster);
}
