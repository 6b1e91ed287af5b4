//! Real nodes restore, and fetch, checkpoints that have deltas.

use std::{collections::BTreeMap, fs};

use quorate_persistence::{DataDir, Numbered};
use quorate_runtime::Rng;

use crate::common::{Cluster, ask, ask_many, is_whole, on_either_engine, wait_until};

/// With a hash tag, this little data fills a region.
const KEYS: u64 = 3000;
const HASH: &str = "{one}";

fn has_deltas(cluster: &Cluster, node: usize) -> bool {
    let files = fs::read_dir(
        DataDir::journal_in(&cluster.configs[node].dir, 1).with_file_name("checkpoint"),
    );
    files.into_iter().flatten().flatten().any(|file| {
        let name = Numbered::of(&file.file_name().to_string_lossy());
        matches!(name, Some(Numbered::Image { part, .. }) if part >= 1 << 31)
    })
}

#[test]
fn keys_and_fields_in_deltas_survive_an_outage_and_the_death_of_all_nodes() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("the files of one group");
        cluster.configs.iter_mut().for_each(|config| config.log_bytes_max = 1 << 20);
        let (mut cluster, mut rng, mut model) = (cluster.ready(), Rng::new(1), BTreeMap::new());
        // Each key is also a field of the hash.
        let mut write = |cluster: &Cluster, count: u64| {
            let commands = (0..count).flat_map(|_| {
                let key = format!("{HASH}{}", rng.below(KEYS));
                let value = format!("{:01000}", rng.number());
                if rng.permille(100) {
                    model.remove(&key);
                    return [redis::Cmd::del(&key), redis::Cmd::hdel(HASH, &key)];
                }
                model.insert(key.clone(), value.clone());
                [redis::Cmd::set(&key, &value), redis::Cmd::hset(HASH, &key, &value)]
            });
            ask_many::<redis::Value>(&mut cluster.connect(0), commands).unwrap();
        };
        write(&cluster, KEYS);
        cluster.kill(2);
        ask::<()>(&cluster, 0, &["DEL", "nothing"]);
        write(&cluster, KEYS / 2);
        wait_until("deltas at both sources", || {
            write(&cluster, 50);
            (has_deltas(&cluster, 0) && has_deltas(&cluster, 1)).then_some(())
        });
        cluster.start(2);
        wait_until("a fetch", || cluster.log(2).contains("installed a snapshot").then_some(()));
        wait_until("the third node", || is_whole(&cluster, 2));
        write(&cluster, KEYS / 4);
        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node));
        cluster.wait_ready();
        let mget: Vec<&str> =
            ["MGET"].into_iter().chain(model.keys().map(String::as_str)).collect();
        for node in 0..3 {
            assert!(ask::<BTreeMap<String, String>>(&cluster, node, &["HGETALL", HASH]) == model);
            assert!(ask::<Vec<String>>(&cluster, node, &mget).iter().eq(model.values()));
            assert_eq!(ask::<usize>(&cluster, node, &["DBSIZE"]), model.len() + 1);
        }
    });
}
