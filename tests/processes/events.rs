//! Keyspace events reach a subscriber once, also from groups that its node has no replica of.

use std::time::Duration;

use quorate_node::config::Engine;
use redis::Commands;

use crate::{
    common::{Cluster, ask, http_post_json, on_either_engine, wait_until},
    groups::settled,
};

/// Starts a store whose nodes from the fourth on have no replica of its keys.
fn with_keys_on_three(engine: Engine, nodes: u32) -> Cluster {
    let mut cluster = Cluster::of(engine, nodes).sharded(1, 1);
    for config in &mut cluster.configs {
        config.sharding.as_mut().unwrap().groups[0].nodes = vec![1, 2, 3];
    }
    cluster.start_all();
    settled(&cluster);
    cluster
}

/// Starts a store whose fourth node has no replica, and whose messages take longer than a write.
fn with_distant_node() -> Cluster {
    let cluster = with_keys_on_three(Engine::Raft, 4);
    [0, 3].into_iter().for_each(|via| ask(&cluster, via, &["GET", "key"]));
    let delay = r#"{"everywhere": {"delay_us_min": 100000, "delay_us_max": 100000}}"#;
    let answer = http_post_json(cluster.debug(3), "/debug/faults", delay).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    cluster
}

#[test]
fn subscriber_gets_the_first_event_after_its_confirmation() {
    let cluster = with_distant_node();
    let (mut writer, mut listener) = (cluster.connect(0), cluster.connect(3));
    let mut listener = listener.as_pubsub();
    listener.subscribe("__keyevent@0__:set").unwrap();
    let () = writer.set("key", "v").unwrap();
    assert_eq!(listener.get_message().unwrap().get_payload_bytes(), b"key");
}

#[test]
fn tracker_of_prefixes_learns_of_the_first_change_after_its_confirmation() {
    let cluster = with_distant_node();
    let [mut writer, mut tracker, mut listener] = [0, 3, 3].map(|node| cluster.connect(node));
    let id: u64 = redis::cmd("CLIENT").arg("ID").query(&mut listener).unwrap();
    let mut listener = listener.as_pubsub();
    listener.subscribe("__redis__:invalidate").unwrap();
    let track = ["TRACKING", "on", "BCAST", "REDIRECT"];
    redis::cmd("CLIENT").arg(&track).arg(id).exec(&mut tracker).unwrap();
    let () = writer.set("key", "v").unwrap();
    // A message without keys invalidates everything, and may come at any time.
    let keys: Vec<String> = wait_until("a key is invalidated", || {
        listener.get_message().unwrap().get_payload().unwrap()
    });
    assert_eq!(keys, ["key"]);
}

#[test]
fn subscription_is_confirmed_while_the_relaying_node_is_frozen() {
    let cluster = with_distant_node();
    cluster.freeze(0, true);
    let confirmed = cluster.connect(3).as_pubsub().subscribe("__keyevent@0__:set");
    cluster.freeze(0, false);
    assert_eq!(confirmed, Ok(()));
}

#[test]
fn restarted_node_repeats_no_old_keyspace_events() {
    on_either_engine(|engine| {
        let mut cluster = with_keys_on_three(engine, 4);
        let (mut writer, mut listener) = (cluster.connect(3), cluster.connect(3));
        let mut listener = listener.as_pubsub();
        listener.subscribe("__keyevent@0__:set").unwrap();
        listener.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        // Sets a key repeatedly until its event arrives. Returns the earlier events.
        let mut events_before = |key: &str, cluster: &Cluster| {
            let mut events: Vec<String> = vec![];
            wait_until("an event is relayed", || {
                ask::<()>(cluster, 3, &["SET", key, "v"]);
                while let Ok(message) = listener.get_message() {
                    events.push(message.get_payload().unwrap());
                }
                events.iter().any(|event| event == key).then_some(())
            });
            events.retain(|event| event != key);
            events
        };
        events_before("first", &cluster);
        cluster.kill(0);
        (0..200).for_each(|key| writer.set(key, "v").unwrap());
        events_before("second", &cluster);
        cluster.start(0);
        ask::<()>(&cluster, 0, &["GET", "second"]);
        let mut repeated = events_before("third", &cluster);
        repeated.retain(|key| key.parse::<u32>().is_ok());
        assert_eq!(repeated, Vec::<String>::new());
    });
}
