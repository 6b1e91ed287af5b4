//! Feature levels: a new log starts at level 0, but no client sees the results of that level.

use quorate_kvserver::Value;
use quorate_sim::{Client, ENGINES, Options, run};

#[test]
fn group_raises_its_level_before_it_serves() {
    for engine in ENGINES {
        run(1, Options { engine, ..Options::servers(3) }, async |world| {
            world.start_all(false);
            let client = Client::new(&world, world.servers());
            // Level 0 refuses RPUSH, and below level 2 SETBIT overwrites a list.
            let words = |line: &'static str| Vec::from_iter(line.split(' ').map(str::as_bytes));
            let pushed = client.redis(&words("rpush list a b"), 1).await;
            assert_eq!(pushed, Some(Value::Integer(2)));
            let set = client.redis(&words("setbit list 7 1"), 1).await;
            let is_refused = matches!(&set, Some(Value::Error(it)) if it.starts_with(b"WRONGTYPE"));
            assert!(is_refused, "{set:?}");
        });
    }
}
