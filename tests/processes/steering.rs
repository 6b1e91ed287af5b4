//! Operators steer the placement of a store, as described in docs/operate/growing.md.

use crate::{
    common::{
        Cluster, connect, fetch, http_post,
        joiner::{REMOVED, status},
        on_either_engine, quorate,
        released::copy_of,
        run, wait_until,
    },
    growth::{await_level, check_stock, fill, join, operate, progress, saved_keys, settled},
};

/// A store whose `node.toml` names its groups also accepts a new node, and keeps its shards in
/// place.
#[test]
fn upgraded_sharded_store_adds_and_removes_a_node() {
    let mut cluster = copy_of("008dd5c", "divided");
    let home = cluster.resp(0);
    cluster.start_all();
    await_level(cluster.debug(0));
    let count = || redis::cmd("DBSIZE").query::<u64>(&mut connect(home).unwrap()).unwrap();
    let (keys, owners) = (count(), || {
        operate(home, &["shards", "query", "--json"])
            .split_once("\"owners\"")
            .unwrap()
            .1
            .to_string()
    });
    let before = owners();
    let _four = join(&cluster, home, &["four"]);
    assert!(settled(home, 4).manual);
    operate(home, &["members", "remove", "3"]);
    assert_eq!(cluster.running[2].take().unwrap().wait(), Some(REMOVED));
    let now = settled(home, 3);
    assert!(now.groups.iter().all(|group| group.nodes.contains(&4)), "{now:#?}");
    assert_eq!((count(), owners()), (keys, before));
    assert!(operate(home, &["shards", "resume"]).contains("nothing moves"));
    wait_until("the placement is automatic", || progress(home).filter(|now| !now.manual));
    assert_eq!((settled(home, 3).groups.len(), count()), (1, keys));
}

/// An operator shards a store, pauses its moves, and changes its settings. A node loses its disk
/// meanwhile.
#[test]
fn operator_can_shard_a_store_and_pause_and_tune_its_placement() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("growth").ready();
        let (home, debug) = (cluster.resp(0), cluster.debug(0));
        await_level(debug);
        fill(home, 2000);
        assert!(operate(home, &["shards"]).contains("quorate shards divide"));
        assert_eq!(fetch(debug, "/debug/placement").trim(), "null");
        assert!(operate(home, &["shards", "divide"]).contains("64 shards, 3 replicas"));
        wait_until("the moves are paused", || {
            http_post(debug, "/debug/placement?paused=true")?;
            progress(home).filter(|now| now.paused)
        });
        let paused = operate(home, &["shards", "set", "groups", "9"]);
        assert!(paused.contains("paused") && !paused.contains("g2"), "{paused}");
        let (code, _, said) =
            run(quorate().args(["shards", "set", "replicas", "10", "--node", &home.to_string()]));
        assert!(code == Some(1) && said.contains("1 to 9 replicas"), "{said}");
        operate(home, &["shards", "resume"]);
        let now = settled(home, 3);
        assert_eq!((now.groups.len(), now.shards), (9, 128), "nine groups need more shards");
        assert!(now.nodes.iter().all(|node| node.leads == 3), "{now:#?}");
        cluster.kill(1);
        cluster.wipe(1);
        cluster.start(1);
        wait_until("the node has all replicas again", || {
            let groups = status(cluster.debug(1))?["groups"].as_array()?.clone();
            (groups.len() == 10 && groups.iter().all(|group| group["members"]["voter"] == true))
                .then_some(())
        });
        cluster.kill(2);
        check_stock(cluster.resp(1), 2000);
        // The first group's log has the keys from before the store was sharded.
        cluster.kill(0);
        let mut recover = quorate();
        recover.args(["recover", "--force-new-group", "--from"]).arg(&cluster.configs[0].dir);
        assert_eq!(saved_keys(&mut recover, &cluster.dir.path().join("recovered")), 2000);
    });
}
