//! Feature levels: replicas of different versions apply the log identically. A fix takes effect
//! once all nodes have it.

use quorate_kvserver::Value;
use quorate_protocol::FeatureLevel;
use quorate_sim::{Client, ENGINES, Options, World, run};

/// Executes a space-separated command. Returns `None` if the group's feature level is too low.
async fn ask(client: &Client, line: &str) -> Option<Value> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    client.redis(&words, 1).await
}

/// Whether SETBIT leaves a list as it is. Every node gives the same answer.
async fn keeps_lists(world: &World, nodes: &[Client]) -> Option<bool> {
    ask(&nodes[0], "del list").await?;
    ask(&nodes[0], "rpush list a b").await?;
    let answer = ask(&nodes[0], "setbit list 7 1").await?;
    let is_kept = matches!(&answer, Value::Error(text) if text.starts_with(b"WRONGTYPE"));
    let expected = if is_kept { "list" } else { "string" };
    for node in nodes {
        let kind = ask(node, "type list").await;
        assert_eq!(kind, Some(Value::simple(expected)), "{}", world.trace.tail(100));
    }
    Some(is_kept)
}

#[test]
fn list_overwrite_fix_takes_effect_once_all_nodes_are_upgraded() {
    for engine in ENGINES {
        let options = Options { engine, keep_trace: true, ..Options::servers(3) };
        run(1, options, async |world| {
            let world = &world;
            world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel(1)));
            world.start_all(false);
            // One client per node.
            let of = |node| Client::new(world, vec![node]);
            let nodes: Vec<Client> = world.servers().into_iter().map(of).collect();
            while keeps_lists(world, &nodes).await.is_none() {
                world.sleep_ms(50).await;
            }
            for node in world.servers() {
                // All nodes keep the old behaviour until the last one is upgraded.
                assert_eq!(keeps_lists(world, &nodes).await, Some(false));
                world.kill(node);
                world.install(node, FeatureLevel(2));
                world.start(node, false);
            }
            while keeps_lists(world, &nodes).await != Some(true) {
                world.sleep_ms(50).await;
            }
        });
    }
}
