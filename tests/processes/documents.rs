//! JSON and search on real nodes: their replies, their libraries, and their way through backups and RDB files.
//!
//! `documents.txt` has commands, each with the reply of Redis Stack. With the paths of its two modules in `QUORATE_MODULES`,
//! a real Redis must give those replies too.

use std::{env, net::SocketAddr, process::Command};

use quorate_node::config::{Engine, Redirect};
use quorate_test_support::servers::Version;
use redis::Value;

use crate::{
    common::{
        Cluster,
        clients::{output_of, python_with_search, redis_om},
        connect, quorate,
        redis_server::Redis,
        wait_until,
    },
    libraries::started,
    programs::passes_during_faults,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries");

fn store(engine: Engine, groups: u32) -> Cluster {
    let cluster = started(engine, (Redirect::Never, groups));
    let keys = Vec::from_iter((0..50).map(|number| number.to_string()));
    let is_known = |key| redis::cmd("JSON.DEL").arg(key).exec(&mut cluster.connect(0)).is_ok();
    wait_until("all groups know JSON", || keys.iter().all(is_known).then_some(()));
    cluster
}

fn shown(value: &Value) -> String {
    match value {
        Value::Nil => "nil".into(),
        Value::Okay => "OK".into(),
        Value::Int(number) => format!(":{number}"),
        Value::SimpleString(text) => text.clone(),
        Value::BulkString(text) => String::from_utf8_lossy(text).into(),
        Value::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(shown)).join(" ")),
        Value::ServerError(error) => {
            format!("-{} {}", error.code(), error.details().unwrap_or_default())
        }
        other => format!("{other:?}"),
    }
}

/// Sends a command. Its words are separated by spaces, and `·` stands for a space within one.
fn ask(server: &mut redis::Connection, line: &str) -> String {
    let mut command = redis::Cmd::new();
    line.split(' ').for_each(|word| _ = command.arg(word.replace('·', " ")));
    shown(&redis::ConnectionLike::req_command(server, &command).unwrap())
}

fn check_replies(address: SocketAddr) {
    let server = &mut connect(address).unwrap();
    let cases = include_str!("documents.txt").lines().filter_map(|line| line.split_once(" ⇒ "));
    let wrong = cases
        .map(|(line, expected)| (line, expected, ask(server, line)))
        .filter(|it| it.1 != it.2.trim_end());
    let wrong = Vec::from_iter(
        wrong.map(|(line, expected, found)| format!("{line}\n  {expected}\n  {found}")),
    );
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn replies_on_one_group_and_on_three_are_those_of_redis() {
    for (engine, groups) in [(Engine::Paxos, 0), (Engine::Raft, 3)] {
        check_replies(store(engine, groups).resp(0));
    }
    if let Ok(modules) = env::var("QUORATE_MODULES") {
        let options = Vec::from_iter(modules.split(':').flat_map(|path| ["--loadmodule", path]));
        check_replies(Redis::of(Version::REDIS, &options).expect("Redis is there").address);
    }
}

#[test]
fn search_libraries_work_on_one_group_and_on_three() {
    let (Some(python), Some(modules)) = (python_with_search(), redis_om()) else { return };
    for (engine, groups) in [(Engine::Raft, 0), (Engine::Paxos, 3)] {
        let cluster = store(engine, groups);
        let address = cluster.resp(0).to_string();
        let told = output_of(
            Command::new(&python).env("REDIS_OM_URL", format!("redis://{address}")).args([
                &format!("{SCRIPTS}/search.py"),
                "3",
                &address,
            ]),
        ) + &output_of(
            Command::new("node").arg(format!("{SCRIPTS}/search.mjs")).arg(&modules).arg(&address),
        );
        assert_eq!(told.lines().filter(|line| line.starts_with("ok ")).count(), 7, "{told}");
    }
}

#[test]
fn graph_resumes_while_shards_move_and_leaders_die() {
    let Some(python) = python_with_search() else { return };
    passes_during_faults(
        Engine::Raft,
        Command::new(python).args([&format!("{SCRIPTS}/search.py"), "12"]),
        5,
        "ok graph_store",
    );
}

#[test]
fn documents_and_indexes_come_back_from_a_backup_and_from_an_rdb_file() {
    let source = store(Engine::Paxos, 3);
    let server = &mut source.connect(0);
    let schema = "$.t AS t TEXT WEIGHT 2 NOSTEM $.g[*] AS g TAG CASESENSITIVE $.n AS n NUMERIC SORTABLE \
                  $.v AS v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC IP M 7";
    assert_eq!(
        ask(
            server,
            &format!(
                "FT.CREATE an·index ON JSON PREFIX 1 d FILTER @n>0 STOPWORDS 1 x SCHEMA {schema}"
            )
        ),
        "OK"
    );
    assert_eq!(ask(server, "FT.ALIASADD short an·index"), "OK");
    for n in 0..40 {
        let text = "word·".repeat(if n == 7 { 200_000 } else { n });
        assert_eq!(
            ask(
                server,
                &format!(
                    r#"JSON.SET d{n} $ {{"t":"{text}","g":["A{}"],"n":{n},"v":[{n},1]}}"#,
                    n % 3
                )
            ),
            "OK"
        );
    }
    let state = |cluster: &Cluster| {
        let [found, info] = ["FT.SEARCH short word·@g:{A1} WITHSCORES LIMIT 0 99", "FT.INFO short"]
            .map(|it| ask(&mut cluster.connect(1), it));
        (found, info.split_once("total_index_memory").expect(&info).0.to_owned())
    };
    let expected = state(&source);
    assert!(expected.0.starts_with("[:13 d7 "), "{:.100}", expected.0);
    for (save, load, name) in [("backup", "restore", "backup"), ("export", "import", "dump.rdb")] {
        let (file, target) = (source.dir.path().join(name), store(Engine::Raft, 0));
        output_of(
            quorate().args([save, "--node", &source.resp(0).to_string(), "--out"]).arg(&file),
        );
        output_of(quorate().args([load, "--node", &target.resp(0).to_string()]).arg(&file));
        assert!(state(&target) == expected, "{save}: {}\n{}", state(&target).1, expected.1);
    }
    assert_eq!(ask(server, "FLUSHALL"), "OK");
    let mend = ["restore", "--pattern", "*", "--node", &source.resp(0).to_string()];
    output_of(quorate().args(mend).arg(source.dir.path().join("backup")));
    assert!(state(&source) == expected, "the flush is undone");
}
