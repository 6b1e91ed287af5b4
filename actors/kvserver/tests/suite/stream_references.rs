//! Removals from a stream regard all its groups.

use std::collections::{BTreeMap, BTreeSet};

use quorate_kvserver::Value;
use quorate_protocol::FeatureLevel;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::log::Log;

/// The ids of a stream, and each group's last id and pending ids.
#[derive(Default)]
struct Model {
    entries: BTreeSet<u32>,
    groups: BTreeMap<u32, (u32, BTreeSet<u32>)>,
}

impl Model {
    fn is_needed(&self, id: u32) -> bool {
        self.groups.values().any(|(last, pending)| id > *last || pending.contains(&id))
    }

    fn remove(&mut self, id: u32, references: &str) {
        if references == "delref" {
            self.groups.values_mut().for_each(|(_, pending)| _ = pending.remove(&id));
        }
        if references != "acked" || !self.is_needed(id) {
            self.entries.remove(&id);
        }
    }

    /// Draws a command, and applies it. `next` is higher than all ids.
    fn step(&mut self, next: u32, rng: &mut ChaCha8Rng) -> String {
        let (group, id) = (rng.random_range(0..3), next - rng.random_range(0..next.min(40)));
        let references = *["keepref", "delref", "acked", "acked"].choose(rng).unwrap();
        match (rng.random_range(0..40), self.groups.get_mut(&group)) {
            (0..12, _) => {
                self.entries.insert(next);
                format!("xadd x {next} f v")
            }
            (12..14, _) => {
                self.remove(id, references);
                format!("xdelex x {references} ids 1 {id}")
            }
            (14..17, _) => {
                let len = rng.random_range(0..30);
                for id in self.entries.clone() {
                    if self.entries.len() > len {
                        self.remove(id, references);
                    }
                }
                format!("xtrim x maxlen {len} {references}")
            }
            (_, None) => {
                self.groups.insert(group, (id, BTreeSet::new()));
                format!("xgroup create x {group} {id} mkstream")
            }
            (17, _) => {
                self.groups.remove(&group);
                format!("xgroup destroy x {group}")
            }
            (18, Some((last, _))) => {
                *last = id;
                format!("xgroup setid x {group} {id}")
            }
            (19..28, Some((last, pending))) => {
                for id in self.entries.range(*last + 1..).take(5) {
                    pending.insert(*id);
                    *last = *id;
                }
                format!("xreadgroup group {group} {} count 5 streams x >", id % 2)
            }
            (_, Some((_, pending))) => {
                let ids: BTreeSet<u32>;
                (ids, *pending) = pending.iter().partition(|_| rng.random_bool(0.6));
                ids.iter().fold(format!("xack x {group} 0"), |line, id| format!("{line} {id}"))
            }
        }
    }
}

/// The ids with which the rows of a reply begin.
fn ids(reply: Value) -> BTreeSet<u32> {
    let Value::Array(rows) = reply else { panic!("{reply:?}") };
    let id = |row: &Value| {
        let Value::Array(cells) = row else { panic!("{row:?}") };
        let Value::Bulk(id) = &cells[0] else { panic!("{row:?}") };
        str::from_utf8(id).unwrap().trim_end_matches("-0").parse().unwrap()
    };
    rows.iter().map(id).collect()
}

#[test]
fn removals_match_a_model_that_asks_each_group() {
    for seed in 0..10 {
        let (mut log, mut model) = (Log::new(), Model::default());
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        log.machine.on_feature_level(FeatureLevel::NEWEST);
        for next in 1..1500 {
            let line = model.step(next, &mut rng);
            let reply = log.entry(1, &line);
            assert!(!matches!(reply, Value::Error(_)), "seed {seed}, {line}: {reply:?}");
            assert_eq!(ids(log.entry(1, "xrange x - +")), model.entries, "seed {seed}, {line}");
            for (group, (_, pending)) in &model.groups {
                let found = ids(log.entry(1, &format!("xpending x {group} - + 9999")));
                assert_eq!(found, *pending, "seed {seed}, {line}");
            }
        }
    }
}

#[test]
fn small_limit_bounds_the_search_for_acknowledged_entries() {
    let mut log = Log::new();
    log.machine.on_feature_level(FeatureLevel::NEWEST);
    (1..=300).for_each(|id| _ = log.entry(1, &format!("xadd x {id} f v")));
    for line in ["xgroup create x g 0", "xreadgroup group g c streams x >", "xack x g 50 250"] {
        log.entry(1, line);
    }
    assert_eq!(log.entry(1, "xtrim x acked maxlen ~ 0 limit 10"), Value::Integer(1));
    assert_eq!(log.entry(1, "xtrim x acked maxlen 0"), Value::Integer(1));
}
