//! Checkpoints write deltas. They restore the same state as a snapshot (STORE-6), and their cost follows the changes.

use std::{collections::BTreeMap, sync::Arc};

use quorate_kvserver::{Machine, Value};
use quorate_protocol::{FeatureLevel, cold::Pager, log::Index};
use quorate_rsm::{
    ReplicatedMachine, Writer,
    machine::{self, Decoder, Image, OpenImage, Plan, Section},
};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::log::Log;

pub(crate) fn bytes_of(writer: Writer) -> Vec<u8> {
    writer.collect::<Vec<_>>().concat()
}

/// A machine and the files of its last checkpoint.
pub(crate) struct Saved {
    pub(crate) log: Log,
    image_bytes: u64,
    pub(crate) files: BTreeMap<Image, Vec<u8>>,
    /// `Some` if values become cold.
    pub(crate) open: Option<OpenImage>,
    pub(crate) pager: Option<Arc<dyn Pager>>,
    checkpoints: u32,
}

impl Saved {
    pub(crate) fn new(level: FeatureLevel, image_bytes: u64) -> Saved {
        let mut log = Log::new();
        log.machine.on_feature_level(level);
        Saved { log, image_bytes, files: BTreeMap::new(), open: None, pager: None, checkpoints: 0 }
    }

    pub(crate) fn run(&mut self, line: &str) -> Value {
        self.log.entry(self.log.at.time_ms + 1, line)
    }

    /// Takes a checkpoint, and returns the bytes that it wrote.
    pub(crate) fn save(&mut self) -> usize {
        let (machine, mut plan) = (&mut self.log.machine, Plan::default());
        self.checkpoints += 1;
        (plan.allows_deltas, plan.tag, plan.bytes_max) = (true, self.checkpoints, self.image_bytes);
        plan.previous = self.files.keys().copied().collect();
        plan.parts = machine.layout(self.image_bytes).parts;
        plan.open = self.open.clone();
        machine.revise(&mut plan);
        plan.resolve_parts(|part| machine.snapshot(Section::Part(part)));
        plan.kept.sort();
        self.files.retain(|image, _| plan.kept.binary_search(image).is_ok());
        let kept = self.stored();
        for (part, index, writer) in plan.fresh {
            let content = bytes_of(writer);
            self.files.insert(Image { part, index, bytes: content.len() as u64, sum: 0 }, content);
        }
        self.stored() - kept
    }

    fn stored(&self) -> usize {
        self.files.values().map(Vec::len).sum()
    }

    pub(crate) fn deltas(&self) -> usize {
        self.files.keys().filter(|image| image.part >= 1 << 31).count()
    }

    /// Restores the checkpoint that was just taken, and compares it with the machine.
    pub(crate) fn restored(&self, chunk_bytes: usize) -> Machine {
        self.restored_by(|decoder, image| {
            self.files[&image].chunks(chunk_bytes).for_each(|chunk| decoder.feed(chunk).unwrap());
        })
    }

    /// Like `restored`. `feed` gives the decoder an image.
    pub(crate) fn restored_by(&self, feed: impl Fn(&mut dyn Decoder<Machine>, Image)) -> Machine {
        let (live, mut decoder) =
            (&self.log.machine, <Machine as machine::ReplicatedMachine>::restore());
        let mut images: Vec<Image> = self.files.keys().copied().collect();
        self.pager.iter().for_each(|pager| decoder.use_pager(pager.clone()));
        decoder.sort(&mut images);
        decoder.set_marks(Index(0), &live.layout(u64::MAX).marks);
        decoder.feed(&bytes_of(live.snapshot(Section::Head))).unwrap();
        for image in images {
            decoder.begin_part(image.part).unwrap();
            self.open
                .iter()
                .for_each(|open| decoder.leave_values_in(open(image.part, image.index)));
            feed(&mut *decoder, image);
        }
        let mut restored = decoder.finish().unwrap();
        restored.on_feature_level(live.store().level());
        assert!(
            bytes_of(restored.snapshot(Section::Whole)) == bytes_of(live.snapshot(Section::Whole)),
            "the states differ"
        );
        assert_eq!(
            (restored.statistics().size, restored.signals().due),
            (live.statistics().size, live.signals().due)
        );
        restored
    }
}

/// `@` stands for one of two digits, `#` for a number, and `$` for a value.
pub(crate) const USUAL: &[&str] = &[
    "set k# $",
    "set {t}# $ px 1#",
    "del k# {t}#",
    "copy k# k@ db @ replace",
    "copy k@ k@ db 1 replace",
    "move k@ 2",
    // These two keys have the same hash slot and the same hash.
    "rpush {t}plumless $",
    "set {t}buckeroo $ px 9",
    "setrange t@ #000 $",
    "append t@ $",
    "setbit t@ #0000 @",
    "hset h@ f# $ f# $",
    "hdel h@ f#",
    "hpexpire h@ 1# fields 2 f# f#",
    "hset small f@@@ # f@@@ #",
    "hdel small f@@@",
    "sadd s@ m# m# m#",
    "srem s@ m#",
    "sadd integers # #",
    "spop integers",
    "zadd z@ # m# # m# # m#",
    "zincrby z@ -# m#",
    "zpopmin z@",
    "rpush l@ $ $ same same",
    "lpush l@ $",
    "lset l@ # $",
    "lrem l@ -2 same",
    "lmove l@ l@ left right",
    "xadd x@ maxlen 90 * f $",
    "xgroup create x@ g@ 0",
    "xreadgroup group g@ c@ count 2 streams x@ >",
];
pub(crate) const RARE: &[&str] = &[
    "del h@",
    "rename z@ z@",
    "rename l@ l@",
    "rename t@ t@",
    "bitop xor t@ t0 t1",
    "copy s@ s@ db @ replace",
    "set s0 $ px 20",
    "pexpire x@ 50",
    "ltrim l@ 30 -30",
    "zunionstore z@ 2 z0 z1",
    "swapdb 0 1",
    "flushdb",
    "flushall",
];

pub(crate) fn fill(template: &str, range: u32, value_bytes: usize, rng: &mut ChaCha8Rng) -> String {
    let filled = |letter| match letter {
        '@' => rng.random_range(0..2).to_string(),
        '#' => rng.random_range(0..range).to_string(),
        '$' => format!("{:0value_bytes$}", rng.random::<u32>()),
        other => other.to_string(),
    };
    template.chars().map(filled).collect()
}

#[test]
fn images_and_deltas_restore_the_state_after_random_commands() {
    let mut deltas = 0;
    for seed in 0..sized(4, 8) {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut saved = Saved::new(FeatureLevel::NEWEST, [0, 0, 0, 500][seed as usize % 4]);
        // It never restores a checkpoint.
        let mut twin = Saved::new(FeatureLevel::NEWEST, 0);
        for _ in 0..6000 {
            let template = if rng.random_ratio(1, 300) { RARE } else { USUAL }.choose(rng).unwrap();
            let value_bytes = if rng.random_ratio(1, 200) { 40_000 } else { 100 * seed as usize };
            let line = fill(template, [20, 400][seed as usize / 2 % 2], value_bytes, rng);
            assert_eq!(saved.run(&line), twin.run(&line), "seed {seed}: {template}");
            if rng.random_ratio(1, 120) {
                saved.save();
                deltas += saved.deltas();
                let restored = saved.restored(rng.random_range(3..3000));
                if rng.random_ratio(1, 4) {
                    saved.log.machine = restored;
                }
            }
        }
    }
    assert!(deltas > 5000, "only {deltas} deltas were read");
}

#[test]
fn checkpoints_write_a_bounded_multiple_of_the_changes_at_any_size() {
    const VALUE_BYTES: usize = 500;
    const WRITES: usize = 400;
    for (load, changes) in [
        ("set k# $", &["set k# $"][..]),
        ("hset h f# $", &["hset h f# $"]),
        ("rpush l $", &["rpush l $", "lpop l"]),
        ("rpush l $", &["lset l # $"]),
        ("zadd z # $", &["zadd z # $", "zpopmin z"]),
        ("sadd s $", &["sadd s $", "spop s"]),
    ] {
        for items in [1200, 12_000] {
            let rng = &mut ChaCha8Rng::seed_from_u64(1);
            let mut saved = Saved::new(FeatureLevel::NEWEST, 8192);
            for item in 0..items {
                saved.run(&fill(&load.replace('#', &item.to_string()), 1, VALUE_BYTES, rng));
            }
            saved.save();
            let (rounds, mut written) = (70, 0);
            for _ in 0..rounds {
                for change in changes.repeat(WRITES) {
                    let reply = saved.run(&fill(change, items, VALUE_BYTES, rng));
                    assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
                }
                let last = saved.save();
                written += last;
                let parts = saved.log.machine.layout(saved.image_bytes).parts;
                let data: u64 = parts.iter().map(|part| part.bytes).sum();
                let older = (saved.stored() - last) as u64;
                assert!(2 * older <= 7 * data, "{changes:?}: {older} of {data}");
            }
            let factor = written as f64 / (rounds * WRITES * VALUE_BYTES) as f64;
            assert!(factor < 2.0, "{changes:?} on {items} items are written {factor:.2} times");
            saved.restored(usize::MAX);
        }
    }
}

/// Returns a store with 2,000 keys and a checkpoint, of which a few keys have changed in a second one.
fn changed_once(level: FeatureLevel) -> Saved {
    let mut saved = Saved::new(level, 1000);
    for keys in [2000, 100] {
        (0..keys).for_each(|key| _ = saved.run(&format!("set k{key} {key:0999}")));
        saved.save();
    }
    saved
}

#[test]
fn no_delta_is_written_while_older_versions_may_read_it() {
    assert_eq!(changed_once(FeatureLevel(4)).deltas(), 0);
    assert!(changed_once(FeatureLevel(5)).deltas() > 0);
}

#[test]
fn files_shrink_with_a_store_that_is_deleted_key_by_key() {
    let mut saved = changed_once(FeatureLevel::NEWEST);
    let before = saved.stored();
    for key in 0..1900 {
        saved.run(&format!("del k{key}"));
        if key % 100 == 99 {
            saved.save();
        }
    }
    assert!(saved.stored() < before / 5, "{} of {before} bytes are left", saved.stored());
    assert!(saved.save() < before / 20 && saved.restored(100).statistics().size.0 == 100);
}

#[test]
fn script_scans_a_shrunk_sorted_set_alike_before_and_after_a_restore() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 1000);
    (0..200).for_each(|n| _ = saved.run(&format!("zadd z {n} m{n}")));
    saved.run("zremrangebyrank z 50 -1");
    let script = "eval return{redis.call('zscan','z',0),redis.call('object','encoding','z')} 0";
    let before = saved.run(script);
    assert!(matches!(before, Value::Array(_)), "{before:?}");
    saved.save();
    saved.log.machine = saved.restored(1000);
    assert_eq!(saved.run(script), before);
}
