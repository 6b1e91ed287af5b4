//! A write that has ended as `INDETERMINATE` takes effect within a second, or never (CLERK-13, RSM-13 and LOANS-11).

use std::time::Duration;

use quorate_protocol::{GroupId, NodeId};
use quorate_sim::{Options, World};

use super::{
    Redis,
    dead_group::{key_of, nine_nodes},
    freeze, grown, on_each_engine,
};

/// The store has elected new leaders and has ended its loans after this time.
const HEALED_MS: u64 = 8000;

#[derive(Clone, Copy, Debug)]
enum Harm {
    /// The node's messages are lost, and it sends them again.
    Cut,
    /// They arrive late, as those in the buffers of a connection do.
    Delay,
    /// Like `Cut`. The others then restart, and so forget how much time has passed.
    CutAndRestart,
}

fn ends_unknown_writes(options: Options) {
    on_each_engine(options, async |world| {
        let mut unknown = 0;
        for harm in [Harm::Cut, Harm::Delay, Harm::CutAndRestart] {
            for node in 1..=3 {
                let (cut, other) = (NodeId(node), node % 3 + 1);
                let others = Vec::from_iter(world.servers().into_iter().filter(|it| *it != cut));
                let mut redis = Redis::at(world, node);
                redis.run("SET k first").await;
                match harm {
                    Harm::Delay => world.net.set_slow(
                        others.iter().map(|to| ((cut, *to), Duration::from_secs(12))).collect(),
                    ),
                    _ => world.net.set_cuts(others.iter().map(|to| (cut, *to)).collect()),
                }
                let reply = redis.ask("SET k old").await;
                assert!(reply.starts_with("(error)"), "{reply}");
                unknown += usize::from(reply.contains("INDETERMINATE"));
                world.sleep_ms(1000).await;
                while Redis::at(world, other).ask("SET k new").await != "OK" {}
                if let Harm::CutAndRestart = harm {
                    others.iter().for_each(|it| world.kill(*it));
                    others.iter().for_each(|it| world.start(*it, false));
                }
                world.net.set_slow([].into());
                world.net.set_cuts([].into());
                world.sleep_ms(12_000 + HEALED_MS).await;
                assert_eq!(redis.run("GET k").await, "new", "{harm:?} at n{node}");
            }
        }
        assert!(unknown >= 6, "only {unknown} outcomes were unknown");
    });
}

#[test]
fn write_with_an_unknown_outcome_never_overwrites_a_later_one() {
    ends_unknown_writes(Options::servers(3));
    ends_unknown_writes(grown());
}

/// The coordinator has the write in its log, and stops before the other group hears of it.
async fn overtake_deferred_write(world: &World, write: &str) {
    let (near, far) = (key_of(world, GroupId(1)).await, key_of(world, GroupId(2)).await);
    let write = write.replace("near", &near).replace("far", &far);
    let mut redis = Redis::at(world, 1);
    redis.run(&format!("MSET {near} first {far} first")).await;
    world
        .net
        .set_cuts((4..=6).flat_map(|it| (7..=9).map(move |to| (NodeId(it), NodeId(to)))).collect());
    let count = redis.send(&write).await;
    world.sleep_ms(100).await;
    (4..=6).for_each(|node| freeze(world, node, true));
    for _ in 1..count {
        redis.receive().await;
    }
    let reply = redis.receive().await;
    assert!(reply.contains("INDETERMINATE"), "{write}: {reply}");
    world.sleep_ms(1000).await;
    Redis::at(world, 7).run(&format!("SET {far} new")).await;
    world.net.set_cuts([].into());
    (4..=6).for_each(|node| freeze(world, node, false));
    world.sleep_ms(HEALED_MS).await;
    assert_eq!(redis.run(&format!("MGET {near} {far}")).await, "first new", "{write}");
}

#[test]
fn write_on_several_groups_with_an_unknown_outcome_never_overwrites_a_later_one() {
    on_each_engine(nine_nodes(), async |world| {
        overtake_deferred_write(world, "RENAME near far").await;
        overtake_deferred_write(world, "COPY near far REPLACE").await;
    });
}
