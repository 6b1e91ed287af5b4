//! Values leave memory once a checkpoint has them, and no result shows it (STORE-7, STORE-8).

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quorate_kvserver::Value;
use quorate_protocol::{
    FeatureLevel,
    cold::{Block, BlockFile},
};
use quorate_rsm::{StateMachine, machine::ColdValues};
use rand::{Rng, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::deltas::{RARE, Saved, USUAL, bytes_of, fill};

/// A file without a cache. It counts its reads.
#[derive(Debug)]
struct File {
    content: OnceLock<Bytes>,
    reads: Arc<AtomicUsize>,
}

impl BlockFile for File {
    fn read(&self, block: Block) -> Bytes {
        self.reads.fetch_add(1, Relaxed);
        let content = self.content.get().expect("the file is written");
        content.slice(block.offset as usize..).slice(..block.bytes as usize)
    }

    fn is_cached(&self, _: Block) -> bool {
        false
    }

    fn read_ahead(&self, _: Block) {}

    fn fetch(&self, _: Block) {}

    fn block_bytes_min(&self) -> u32 {
        1
    }
}

/// The files by part number and index.
type Files = BTreeMap<(u32, u64), Arc<File>>;

/// A machine whose values become cold.
struct Cold {
    saved: Saved,
    files: Arc<Mutex<Files>>,
    reads: Arc<AtomicUsize>,
}

impl Cold {
    fn new(image_bytes: u64) -> Cold {
        let (files, reads) = (Arc::<Mutex<Files>>::default(), Arc::<AtomicUsize>::default());
        let (mut saved, all, count) =
            (Saved::new(FeatureLevel::NEWEST, image_bytes), files.clone(), reads.clone());
        saved.open = Some(Arc::new(move |part, index| {
            let new = || Arc::new(File { content: OnceLock::new(), reads: count.clone() });
            all.lock().unwrap().entry((part, index)).or_insert_with(new).clone()
        }));
        Cold { saved, files, reads }
    }

    /// Takes a checkpoint, but leaves its values in memory.
    fn save(&mut self) {
        self.saved.save();
        let files = self.files.lock().unwrap();
        for (image, content) in &self.saved.files {
            files[&(image.part, image.index)].content.get_or_init(|| content.clone().into());
        }
    }

    fn unload(&mut self) {
        while self.saved.log.machine.unload() {}
    }

    fn figure(&self, name: &str) -> u64 {
        let figures = self.saved.log.machine.figures();
        figures.iter().find(|(other, _)| *other == name).map_or(0, |(_, figure)| *figure)
    }

    /// Runs a command. Returns how many blocks were foreseen for it, and whether it has read any.
    fn fetches(&mut self, line: &str) -> (usize, bool) {
        let (command, mut blocks) = (self.saved.log.call(line).into(), vec![]);
        self.saved.log.machine.find_missing(&command, &mut blocks);
        let before = self.reads.load(Relaxed);
        let reply = self.saved.run(line);
        assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
        (blocks.len(), self.reads.load(Relaxed) > before)
    }
}

/// Commands that read values, or change them in place.
const ON_VALUES: &[&str] = &[
    "get k#",
    "mget k# {t}# h@",
    "append k# x",
    "setrange k# 3 y",
    "getrange k# -9 -1",
    "getdel k#",
    "pexpire k# 9#",
    "persist {t}#",
    "rename k# k#",
    "incr n#",
    "hset o# f@@ $",
    "hincrby o# n 1",
    "hgetall o#",
    "dump o#",
    "memory usage o#",
    "rpush q# # #",
    "lpop q#",
    "sort q# by k* alpha get o*->n get n*",
    "sadd t# #",
    "sunion t# t# integers",
    "zadd y# # m#",
    "zadd y# 1 $",
    "zpopmin y#",
    "zunion 2 y# t# withscores",
    "object encoding y#",
    "xadd e# * f #",
    "xrange e# - +",
    "lrange l@ 0 -1",
    "eval return(redis.call('get','k#')) 0",
];

#[test]
fn cold_values_give_the_replies_and_snapshots_of_values_in_memory() {
    let (mut reads, mut deltas) = (0, 0);
    for seed in 0..8 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut cold = Cold::new([0, 0, 0, 500][seed as usize % 4]);
        let mut twin = Saved::new(FeatureLevel::NEWEST, 0);
        for _ in 0..5000 {
            let usual = if rng.random() { USUAL } else { ON_VALUES };
            let template = if rng.random_ratio(1, 300) { RARE } else { usual }.choose(rng).unwrap();
            let value_bytes = if rng.random_ratio(1, 400) { 60_000 } else { 30 * seed as usize };
            let line = fill(template, [20, 100][seed as usize / 2 % 2], value_bytes, rng);
            assert!(cold.saved.run(&line) == twin.run(&line), "seed {seed}: {template}");
            // Commands run between a checkpoint and the end of its unloading.
            if rng.random_ratio(1, 10) {
                cold.unload();
            }
            if rng.random_ratio(1, 80) {
                cold.save();
                deltas += cold.saved.deltas();
                if rng.random_ratio(1, 4) {
                    cold.saved.log.machine = cold.saved.restored(rng.random_range(3..3000));
                }
            }
        }
        reads += cold.reads.load(Relaxed);
        let [one, other] = [&cold.saved, &twin].map(|it| bytes_of(it.log.machine.snapshot()));
        assert!(one == other, "seed {seed}: the states differ");
        cold.saved.run("flushall");
        assert_eq!((cold.figure("cold_keys"), cold.figure("cold_bytes")), (0, 0));
    }
    assert!(reads > 10_000 && deltas > 1000, "only {reads} reads and {deltas} deltas");
}

const KEYS: usize = 500;

/// Writes a key of each type for each number. Each value has about 1,000 bytes.
fn write_all_types(cold: &mut Cold, numbers: impl Iterator<Item = usize>) {
    for (n, value) in numbers.map(|n| (n, format!("{n:01000}"))) {
        for head in ["set s@", "hset h@ f", "rpush l@", "sadd m@", "zadd z@ 1", "xadd x@ * f"] {
            cold.saved.run(&format!("{} {value}", head.replace('@', &n.to_string())));
        }
    }
}

#[test]
fn values_of_all_types_leave_memory_after_an_image_a_delta_and_a_restore() {
    let mut cold = Cold::new(1000);
    write_all_types(&mut cold, 0..KEYS);
    let (all, full) = (6 * KEYS as u64, cold.saved.log.machine.resident_bytes());
    cold.save();
    assert_eq!(cold.figure("cold_keys"), 0, "the checkpoint is not durable yet");
    cold.unload();
    assert_eq!(cold.figure("cold_keys"), all);
    assert!(cold.saved.log.machine.resident_bytes() < full / 10);
    // The set and the sorted set have that member already.
    write_all_types(&mut cold, 0..20);
    assert!(cold.figure("cold_keys") <= all - 4 * 20);
    cold.save();
    cold.unload();
    assert!(cold.saved.deltas() > 0);
    assert_eq!(cold.figure("cold_keys"), all);
    cold.saved.log.machine = cold.saved.restored(1000);
    assert_eq!(cold.figure("cold_keys"), all);
}

#[test]
fn merged_files_are_released() {
    let mut cold = Cold::new(1000);
    for _ in 0..8 {
        (0..KEYS).step_by(3).for_each(|n| _ = cold.saved.run(&format!("set k{n} {n:01000}")));
        write_all_types(&mut cold, 0..20);
        cold.save();
        cold.unload();
    }
    let files = cold.files.lock().unwrap();
    let is_named =
        |name: &(u32, u64)| cold.saved.files.keys().any(|it| (it.part, it.index) == *name);
    let former: Vec<_> = files.iter().filter(|(name, _)| !is_named(name)).collect();
    assert!(former.len() > 100, "only {} files were replaced", former.len());
    assert!(former.iter().all(|(_, file)| Arc::strong_count(file) == 1));
}

#[test]
fn only_commands_that_need_a_value_read_it_and_its_block_is_foreseen() {
    let mut cold = Cold::new(1000);
    write_all_types(&mut cold, 0..9);
    cold.save();
    cold.unload();
    for line in [
        "exists s0 h0",
        "type h0",
        "ttl s0",
        "memory usage l0",
        "scan 0 type hash count 99",
        "set s1 new",
        "set s2 new nx",
        "del s3 h3",
        "expire s8 100",
        "rename h8 other",
        "copy l8 l8 db 1",
        "swapdb 1 2",
    ] {
        assert_eq!(cold.fetches(line), (0, false), "{line}");
    }
    for (line, blocks) in [
        ("get s4", 1),
        ("mget s4 s5 s1", 2),
        ("set s5 new get", 1),
        ("set s6 new ifeq old", 1),
        ("append s7 x", 1),
        ("hget h4 f", 1),
        ("lpop l4", 1),
        ("sunionstore m5 m6 m7", 2),
        ("xlen x4", 1),
        ("eval return(redis.call('zcard',KEYS[1])) 1 z4", 1),
    ] {
        assert_eq!(cold.fetches(line), (blocks, true), "{line}");
    }
}

#[test]
fn large_collections_and_expiring_fields_stay_in_memory() {
    let mut cold = Cold::new(1000);
    for n in 0..200 {
        cold.saved.run(&format!("rpush many {n}"));
        cold.saved.run(&format!("zadd shrunk {n} {n}"));
    }
    let long = format!("rpush long {}", "x".repeat(20_000));
    for line in [&long, "zremrangebyrank shrunk 1 -1", "hset h f v", "hexpire h 9 fields 1 f"] {
        cold.saved.run(line);
    }
    cold.save();
    cold.unload();
    assert_eq!(cold.figure("cold_keys"), 0);
}
