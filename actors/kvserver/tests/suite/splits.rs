//! Tests requests from clerks that have not yet learned of a shard split.

use std::sync::Arc;

use quorate_kvserver::{Command, HashSlot, Op, Reply, Value};
use quorate_shardmaster::Configuration;

use crate::groups::{Groups, configuration};

#[test]
fn read_that_spans_a_split_shard_needs_no_other_group() {
    let mut groups = Groups::new(&[1, 2]);
    let keys = (0..40).map(|number| format!("key{number}"));
    let own: Vec<String> =
        keys.filter(|key| HashSlot::of(key.as_bytes()).number() < 8192).collect();
    for (serial, key) in (1..).zip(&own) {
        groups.run(1, (1, serial, 0), Op::command(["set".into(), key.clone(), "1".into()]).into());
    }
    let split = Arc::new(Configuration::clone(&configuration(2, &[1, 2])).split(2));
    for group in 1..=3 {
        groups.run(group, (0, 0, 0), Command::Configure(split.clone()));
    }
    let count = groups.apply(1, (2, 1, 0), Op::count((0, 8191)).into());
    assert_eq!(count, Reply::Redis(Value::count(own.len() as u64)));
    assert!(groups.in_flight.is_empty());
    let beyond = groups.apply(1, (2, 2, 0), Op::count((0, 8192)).into());
    assert_eq!(beyond, Reply::Deferred, "the last slot is another group's");
}
