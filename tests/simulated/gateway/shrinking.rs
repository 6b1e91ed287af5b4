//! Scripts on keys of several groups, while nodes leave the store.

use std::{cell::Cell, rc::Rc};

use quorate_protocol::NodeId;
use quorate_sim::{
    Options,
    chaos::{Resize, resize},
};

use super::{Redis, Task, all, grown, on_each_engine, pipeline};

/// Like a job queue's script, it names its queue's keys, and derives that of the job.
const ADD: &str = "EVAL local\tid=redis.call('incr',KEYS[1])redis.call('hset','q:mail:'..id,'f',1)\
    redis.call('xadd',KEYS[2],'*','f',1)return\tredis.call('lpush',KEYS[3],id) \
    6 q:mail:id q:mail:events q:mail:wait q:mail:meta q:mail:active q:mail:marker";

#[test]
#[ignore = "long"]
fn scripts_on_several_groups_get_no_error_while_nodes_leave() {
    on_each_engine(Options { servers: 6, ..grown() }, async |world| {
        let (is_over, added) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        let producer = |_| -> Task {
            let (world, is_over, added) = (world.clone(), is_over.clone(), added.clone());
            Box::pin(async move {
                let mut client = Redis::at(&world, 1);
                while !is_over.get() {
                    client.run(&pipeline(vec![ADD.to_owned(); 2])).await;
                    added.set(added.get() + 2);
                    world.sleep_ms(world.below(100)).await;
                }
            })
        };
        let operator = async {
            for node in [2, 3] {
                resize(world, &[Resize::Remove(NodeId(node))]).await.unwrap();
            }
            is_over.set(true);
        };
        tokio::join!(biased; all(world, (0..2).map(producer)), operator);
        assert_eq!(Redis::at(world, 1).run("LLEN q:mail:wait").await, added.get().to_string());
    });
}
