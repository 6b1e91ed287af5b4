//! Samples the clients' commands, to find the hottest keys and the keys that are used together.

mod pairs;

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_kvserver::{HashSlot, Op};
use quorate_protocol::families::{PATTERN_BYTES_MAX, Usage};

use self::pairs::{Joint, Kind};
use crate::{Order, gather};

/// How long samples are collected, and how often they are evaluated meanwhile.
const WINDOW: Duration = Duration::from_secs(20);
const INTERVAL: Duration = Duration::from_secs(2);
const SAMPLES_MAX: usize = 1024;
/// A sample has only the first keys of an operation.
const KEYS_MAX: usize = 24;
/// A longer pipeline is a batch of unrelated commands.
const PIPELINE_MAX: usize = 8;
const PAIRS_MAX: usize = 64;
const HOT_KEYS_MAX: usize = 8;
/// A key with fewer samples may have got them by chance.
const HOT_SAMPLES_MIN: u64 = 8;

/// A uniform sample of bounded size. Each item stands for `1 << halvings` others.
struct Reservoir<T> {
    items: Vec<(u64, T)>,
    halvings: u32,
    chance: u64,
}

impl<T> Default for Reservoir<T> {
    fn default() -> Self {
        Reservoir { items: vec![], halvings: 0, chance: 0 }
    }
}

impl<T> Reservoir<T> {
    fn offer(&mut self, make: impl FnOnce() -> Option<T>) {
        // Steps of the golden ratio do not fall into the rhythm of a program.
        self.chance = self.chance.wrapping_add(0x9e37_79b9_7f4a_7c15);
        if self.chance.leading_zeros() >= self.halvings {
            self.items.extend(make().map(|item| (self.chance, item)));
            if self.items.len() >= SAMPLES_MAX {
                self.halvings += 1;
                self.items.retain(|(chance, _)| chance.leading_zeros() >= self.halvings);
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.iter().map(|(_, item)| item)
    }

    /// How many offers this many items stand for.
    fn scale(&self, count: usize) -> u64 {
        (count as u64) << self.halvings
    }
}

/// The samples of the current window, and what the latest ones have shown.
#[derive(Default)]
pub(crate) struct Sampler {
    /// The first keys of all operations.
    keys: Reservoir<Bytes>,
    joints: Reservoir<Joint>,
    begun_at: Duration,
    evaluated_at: Duration,
    /// Whether the store was sharded when the window began, so that the placement has seen the pairs.
    is_heard: bool,
    pub(crate) usage: Usage,
}

/// A key is copied, or it would keep its connection's buffer alive.
fn copy(key: &[u8]) -> Option<Bytes> {
    (1..PATTERN_BYTES_MAX).contains(&key.len()).then(|| Bytes::copy_from_slice(key))
}

fn joint<'a>(ops: impl Iterator<Item = &'a Op>, mut kind: Kind) -> Option<Joint> {
    let mut keys = BTreeMap::new();
    let uses = ops.flat_map(Op::calls).flat_map(|call| call.keys().map(move |key| (call, key)));
    for (call, key) in uses.take(KEYS_MAX) {
        let group = call.command().map_or("", |command| command.group);
        if kind == Kind::Transaction && group == "scripting" {
            kind = Kind::Script;
        }
        if let Some(name) = copy(HashSlot::name(key)) {
            *keys.entry(name).or_default() |= !matches!(group, "string" | "hash" | "generic");
        }
    }
    (keys.len() > 1).then_some(Joint { keys, kind })
}

impl Sampler {
    /// Samples the operations that have arrived together.
    pub(crate) fn note(&mut self, ops: &[(u64, Order, Op)]) {
        for pipeline in ops.chunk_by(|one, next| one.1 == next.1) {
            let ops = pipeline.iter().map(|(.., op)| op);
            for op in ops.clone() {
                self.keys.offer(|| copy(op.keys().next()?));
                if !op.is_read() && op.key().is_none() && !gather::is_divisible(op) {
                    self.joints.offer(|| joint([op].into_iter(), Kind::Transaction));
                }
            }
            if (2..=PIPELINE_MAX).contains(&pipeline.len()) {
                let writes = ops.filter(|op| !op.is_read() && op.key().is_some());
                if writes.clone().count() > 1 {
                    self.joints.offer(|| joint(writes, Kind::Pipeline));
                }
            }
        }
    }

    /// Evaluates the samples if that is due.
    pub(crate) fn on_time(&mut self, now: Duration, is_sharded: bool) {
        if now < self.evaluated_at + INTERVAL {
            return;
        }
        self.evaluated_at = now;
        let age = now - self.begun_at;
        // An unsharded store remembers its programs, because they may be idle when it grows.
        if self.is_heard || self.usage.pairs.len() >= PAIRS_MAX {
            self.usage.pairs.clear();
        }
        self.usage.pairs.extend(pairs::find(&self.joints, &self.keys).into_iter().take(PAIRS_MAX));
        let mut hot = Vec::from_iter(counts(self.keys.iter()));
        hot.retain(|(_, count)| *count as u64 >= HOT_SAMPLES_MIN);
        hot.sort_by_key(|(_, count)| Reverse(*count));
        let rate = |count| (self.keys.scale(count) as f64 / age.as_secs_f64()).ceil() as u64;
        let hottest = hot.into_iter().take(HOT_KEYS_MAX);
        self.usage.hot_keys = hottest.map(|(key, count)| (key.clone(), rate(count))).collect();
        if age >= WINDOW {
            (self.keys, self.joints) = Default::default();
            (self.begun_at, self.is_heard) = (now, is_sharded);
        }
    }
}

fn counts<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a program 3,000 times. `+` joins a transaction, `;` a pipeline. `#` is the turn, and `?` one of 40 numbers.
    fn usage(program: &[&str]) -> Usage {
        let (mut sampler, mut chance) = (Sampler::default(), 1_u64);
        let command = |line: &str| Op::command(line.split_whitespace().map(str::to_owned));
        let op = |text: &str| match text.contains('+') {
            true => Op::Atomic { conditions: vec![], ops: text.split('+').map(command).collect() },
            false => command(text),
        };
        for (turn, line) in (0..3000).flat_map(|turn| program.iter().map(move |line| (turn, line)))
        {
            let mut line = line.replace('#', &turn.to_string());
            while line.contains('?') {
                chance = chance * 48_271 % 0x7fff_ffff;
                line = line.replacen('?', &(chance % 40).to_string(), 1);
            }
            sampler.note(&Vec::from_iter(
                line.split(';').map(|text| (0, crate::Order::of(1), op(text))),
            ));
        }
        sampler.on_time(Duration::from_secs(3), true);
        sampler.usage
    }

    fn pairs(program: &[&str]) -> Vec<String> {
        usage(program).pairs.iter().map(|[one, other]| format!("{one} {other}")).collect()
    }

    #[test]
    fn queues_are_found_beside_a_busy_cache() {
        for (queue, found) in [
            ("eval s 3 bull:a:wait bull:a:id bull:a:meta", "bull:a:* bull:a:*"),
            (
                "del rq:job:# rq:results:# rq:worker:1 + zrem rq:wip # + zadd rq:finished 1 #",
                "rq:* rq:*",
            ),
            ("hset app:job:# a 1 + rpush app:queue #", "app:queue app:job:*"),
            ("zadd unacked_index 1 # + hset unacked # 1", "unacked unacked_index"),
            ("sadd queues a ; lpush queue:a #", "queue:a queues"),
            ("set job:# 1 + lpush todo #", "todo job:*"),
        ] {
            assert_eq!(pairs(&[[queue].as_slice(), &["get cache:#"; 20]].concat()), [found]);
        }
    }

    #[test]
    fn library_with_many_small_transactions_gets_its_whole_prefix() {
        let program = [
            "hset rq:job:# a 1 + zadd rq:wip 1 #",
            "hset rq:worker:1 a 1 + zrem rq:wip #",
            "xadd rq:results:# * a 1 + zadd rq:finished 1 #",
        ];
        assert_eq!(pairs(&program), ["rq:* rq:*"]);
    }

    #[test]
    fn keys_that_meet_by_chance_form_no_family() {
        for program in [
            &["mset cache:a 1 cache:b 1 cache:# 1"][..],
            &["set cache:home 1 + set cache:# 1"],
            &["incr account:? + decr account:?"],
            &["lmove list:? list:? left left"],
            &["sadd friends:1 a + sadd friends:# a"],
            &["lpush log a ; set cache:# 1"],
            &["eval s 3 {a}:1 {a}:2 {a}:#"],
            &[["set cache:# 1 + sadd tags #"].as_slice(), &["get cache:#"; 20]].concat(),
        ] {
            assert_eq!(pairs(program), [""; 0], "{program:?}");
        }
    }

    #[test]
    fn hot_key_is_reported_with_its_rate() {
        let hot = Vec::from_iter(usage(&["get hot", "get a#", "get b#", "get c#"]).hot_keys);
        assert!(matches!(&hot[..], [(key, 900..1100)] if key == "hot"), "{hot:?}");
    }
}
