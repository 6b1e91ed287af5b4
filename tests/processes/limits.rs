//! Requests within the stated limits are served.

use redis::Commands;

use crate::{
    common::{Cluster, ask},
    groups::settled,
};

#[test]
fn pipelined_keyspace_wide_commands_work_with_1024_shards() {
    let mut cluster = Cluster::new(1).sharded(3, 1024);
    cluster.start_all();
    settled(&cluster);
    ask::<()>(&cluster, 0, &["SET", "k", "v"]);
    let mut pipeline = redis::pipe();
    (0..32).for_each(|_| _ = pipeline.cmd("DBSIZE").get("k"));
    let answers: Vec<(u64, String)> = pipeline.query(&mut cluster.connect(0)).unwrap();
    assert_eq!(answers, vec![(1, "v".to_string()); 32]);
}

#[test]
fn one_command_may_store_twenty_values_of_a_mebibyte() {
    let cluster = Cluster::started(1);
    let pairs: Vec<(u32, Vec<u8>)> = (0..20).map(|key| (key, vec![b'v'; 1 << 20])).collect();
    let mut connection = cluster.connect(0);
    connection.mset::<_, _, ()>(&pairs).unwrap();
    assert_eq!(connection.strlen(19), Ok(1 << 20));
}
