//! Users, functions and settings of a sharded store change as they do in a single Redis.

use std::time::Duration;

use quorate_node::config::{Engine, Redirect};
use quorate_protocol::FeatureLevel;
use redis::{Connection, RedisResult, Value};

use crate::{
    common::{Cluster, ask, now, on_either_engine, wait_until},
    groups::settled,
};

const LIBRARY: &str = "#!lua name=l\nredis.register_function('f', function() return 7 end)";

fn call<T: redis::FromRedisValue>(connection: &mut Connection, words: &[&str]) -> RedisResult<T> {
    redis::cmd(words[0]).arg(&words[1..]).query(connection)
}

fn start(cluster: &mut Cluster) {
    cluster.start_all();
    settled(cluster);
}

/// A change within a transaction needs all groups to know each other's level.
fn await_common_level(cluster: &Cluster) {
    wait_until("all groups have the level", || {
        let mut change = redis::pipe();
        change.atomic().cmd("CONFIG").arg(&["SET", "maxmemory", "0"]);
        change.query::<()>(&mut cluster.connect(0)).ok()
    });
}

#[test]
fn acl_function_and_config_changes_apply_once_across_1024_shards() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).sharded(3, 1024);
        start(&mut cluster);
        await_common_level(&cluster);
        let admin = &mut cluster.connect(1);
        call::<()>(admin, &["ACL", "SETUSER", "s", "on", "nopass", "(+get ~a*)"]).unwrap();
        let users: Vec<String> = ask(&cluster, 2, &["ACL", "LIST"]);
        assert_eq!(users.concat().matches("+get").count(), 1);
        assert_eq!(call(admin, &["ACL", "DELUSER", "s"]), Ok(1));

        call::<()>(admin, &["ACL", "SETUSER", "y", "on", ">old"]).unwrap();
        call::<()>(admin, &["ACL", "SETUSER", "y", ">new", "<old"]).unwrap();
        for node in 0..3 {
            let login = |password| call::<()>(&mut cluster.connect(node), &["AUTH", "y", password]);
            assert!(login("old").is_err() && login("new").is_ok());
        }

        let begin = now();
        let endless =
            call::<Value>(admin, &["FUNCTION", "LOAD", "#!lua name=l\nwhile true do end"]);
        assert_eq!(endless.unwrap_err().code(), Some("ERR"));
        assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());

        let mut changes = redis::pipe();
        changes.atomic().set("key", 1).ignore().cmd("FUNCTION").arg(&["LOAD", LIBRARY]);
        changes.cmd("CONFIG").arg(&["SET", "maxmemory", "1gb"]).cmd("ACL").arg(&["DELUSER", "y"]);
        assert_eq!(changes.query(admin), Ok(("l".to_string(), "OK".to_string(), 1)));
        for key in 0..12 {
            assert_eq!(ask::<u64>(&cluster, key % 3, &["FCALL", "f", "1", &key.to_string()]), 7);
        }
    });
}

#[test]
fn function_load_sent_to_every_node_succeeds_on_each() {
    // A client may treat a node as a leader although the node leads no group.
    let mut cluster = Cluster::of(Engine::Raft, 3).sharded(2, 12);
    cluster.configs.iter_mut().for_each(|config| config.redirect = Redirect::Always);
    start(&mut cluster);
    await_common_level(&cluster);
    let load = |node| call::<String>(&mut cluster.connect(node), &["FUNCTION", "LOAD", LIBRARY]);
    for node in 0..3 {
        assert_eq!(load(node), Ok("l".into()), "node {}", node + 1);
    }
    assert!(load(0).unwrap_err().to_string().contains("already exists"));
    ask::<()>(&cluster, 0, &["ACL", "SETUSER", "everywhere"]);
    for node in 0..3 {
        assert_eq!(ask::<Vec<String>>(&cluster, node, &["ACL", "USERS"]).len(), 2);
    }
}

#[test]
fn acl_changes_work_before_and_after_a_feature_level_upgrade() {
    let mut cluster = Cluster::of(Engine::Paxos, 2).sharded(2, 2);
    for config in &mut cluster.configs {
        let groups = &mut config.sharding.as_mut().unwrap().groups;
        groups.iter_mut().for_each(|group| group.nodes = vec![group.group]);
    }
    cluster.configs[1].feature_level_max = Some(FeatureLevel::OLDEST);
    start(&mut cluster);
    ask::<()>(&cluster, 0, &["MSET", "a", "1", "b", "2"]);
    ask::<()>(&cluster, 0, &["ACL", "SETUSER", "before"]);
    cluster.kill(1);
    cluster.configs[1].feature_level_max = None;
    cluster.start(1);
    await_common_level(&cluster);
    assert_eq!(ask::<u64>(&cluster, 1, &["ACL", "DELUSER", "before"]), 1);
}
