//! Databases are swapped and flushed without a visit to their keys. Programs cannot tell.

use quorate_kvserver::Value;
use quorate_protocol::FeatureLevel;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::deltas::{Saved, fill};

#[test]
fn swaps_and_flushes_give_the_replies_of_the_former_level() {
    let lines = [
        "set k# #",
        "set k# # px #",
        "rpush l@ #",
        "copy k# k# db @ replace",
        "move k# 2",
        "move l@ 1",
        "get k#",
        "pttl k#",
        "lrange l@ 0 -1",
        "dbsize",
        "swapdb @ 2",
        "swapdb 0 1",
    ];
    for seed in 0..sized(3, 20) {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut saved = Saved::new(FeatureLevel::NEWEST, 500);
        let mut former = Saved::new(FeatureLevel(6), 500);
        for _ in 0..3000 {
            let line =
                if rng.random_ratio(1, 150) { "flushdb" } else { lines.choose(rng).unwrap() };
            let line = fill(line, 30, 0, rng);
            assert_eq!(saved.run(&line), former.run(&line), "seed {seed}: {line}");
            if rng.random_ratio(1, 50) {
                saved.save();
                saved.log.machine = saved.restored(100);
            }
        }
    }
}

#[test]
fn name_gets_no_version_twice_across_swaps() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 0);
    for line in ["set k a", "copy k k db 1", "set k b", "set k c"] {
        saved.run(line);
    }
    let mut last = saved.log.version("k");
    for line in ["swapdb 0 1", "set k d", "swapdb 0 1", "swapdb 1 0", "set k e"] {
        saved.run(line);
        saved.save();
        saved.log.machine = saved.restored(100);
        let refusal = saved.run(&format!("vput k stale {last}"));
        assert!(
            saved.log.version("k") > last && saved.run("get k") != Value::bulk("stale"),
            "{line}: {refusal:?}"
        );
        last = saved.log.version("k");
    }
}

#[test]
fn swap_writes_no_key_to_a_checkpoint() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 8192);
    (0..2000).for_each(|key| _ = saved.run(&format!("set k{key} {key:0500}")));
    let whole = saved.save();
    saved.run("swapdb 0 5");
    assert!(saved.save() < whole / 100);
    saved.log.machine = saved.restored(1000);
    assert_eq!(saved.run("dbsize"), Value::Integer(0));
    saved.run("swapdb 5 0");
    assert_eq!(saved.run("dbsize"), Value::Integer(2000));
}

#[test]
fn key_keeps_its_name_and_deadline_when_its_version_outgrows_32_bits() {
    let (mut saved, long) = (Saved::new(FeatureLevel::NEWEST, 0), "k".repeat(300));
    for key in ["k", &long] {
        for line in [
            "vrestore # 1 4294967293",
            "expire # 100",
            "incr #",
            "incr #",
            "incr #",
            "copy # # db 3",
        ] {
            assert!(!matches!(saved.run(&line.replace('#', key)), Value::Error(_)), "{line}");
        }
        assert!(saved.log.version(key) > 1 << 32);
        assert_eq!(
            [saved.run(&format!("get {key}")), saved.run(&format!("ttl {key}"))],
            [Value::bulk("4"), Value::Integer(100)]
        );
    }
    saved.save();
    saved.restored(100);
}
