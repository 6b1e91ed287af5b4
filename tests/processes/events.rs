//! Keyspace events reach a subscriber once, also from groups that its node has no replica of.

use std::time::Duration;

use redis::Commands;

use crate::{
    common::{Cluster, ask, on_each_engine, wait_until},
    groups::settled,
};

#[test]
#[ignore = "long"]
fn restarted_node_repeats_no_old_keyspace_events() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 4).sharded(1, 1);
        for config in &mut cluster.configs {
            config.sharding.as_mut().unwrap().groups[0].nodes = vec![1, 2, 3];
        }
        cluster.start_all();
        settled(&cluster);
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
