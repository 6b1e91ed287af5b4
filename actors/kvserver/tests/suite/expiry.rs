//! Keys expire by log time, and versions are never reused.

use std::collections::BTreeMap;

use quorate_kvserver::{Command, Machine, Op, Value};
use quorate_protocol::{
    FeatureLevel,
    planted_bugs::{Bug, plant},
};
use quorate_rsm::{ReplicatedMachine, machine::Section};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::log::{BEGAN, Log};

#[test]
fn key_expires_exactly_at_its_deadline() {
    let mut log = Log::new();
    assert_eq!(log.entry(1000, "set k v PX 100"), Value::OK);
    assert_eq!(log.read(1040, "pttl k"), Some(Value::Integer(60)));
    assert_eq!(log.read(1040, "pexpiretime k"), Some(Value::Integer(BEGAN as i64 + 1100)));
    assert_eq!(log.read(1099, "version k"), Some(Value::Array(vec![Value::Integer(1)])));
    assert_eq!(log.entry(1099, "getex k"), Value::bulk("v"));
    assert_eq!(log.entry(1100, "getex k"), Value::Null);
    assert_eq!(log.entry(1100, "ttl k"), Value::Integer(-2));
    assert_eq!(log.machine.statistics().size, (0, 0), "nothing is left of it");
}

/// Replicas may disagree on whether a key has expired, so the log decides.
#[test]
fn read_of_a_possibly_expired_key_goes_through_the_log() {
    let mut log = Log::new();
    log.entry(1000, "set k v PX 100");
    log.entry(1000, "set {k}other v");
    assert_eq!(log.read(1100, "pttl k"), None);
    assert_eq!(log.read(1100, "ttl elsewhere"), Some(Value::Integer(-2)));
    assert_eq!(log.machine.signals().due, Some(1100));
    log.entry(1100, "");
    assert_eq!(log.read(1100, "pttl k"), Some(Value::Integer(-2)));
    assert_eq!(log.machine.signals().due, None);
}

#[test]
fn key_versions_are_never_reused() {
    let mut log = Log::new();
    log.entry(1, "set k v");
    log.entry(2, "expire k 100");
    assert_eq!(log.version("k"), 2, "a deadline is a change");
    log.entry(3, "pexpire k 0");
    assert_eq!(log.version("k"), 0);
    log.entry(4, "set k v PX 1");
    assert_eq!(log.version("k"), 3);
    log.entry(5, "set k v");
    assert_eq!(log.version("k"), 4);
    log.entry(5, "set {k}2 v");
    assert_eq!(log.version("{k}2"), 4, "above all that its hash slot has lost");
    log.entry(5, "set elsewhere v");
    assert_eq!(log.version("elsewhere"), 1);
}

/// The tests above and the store model detect these planted bugs.
#[test]
fn planted_store_bugs_are_detected() {
    let versions = || {
        let mut log = Log::new();
        log.entry(1, "set k v");
        log.entry(2, "del k");
        log.entry(3, "set k v");
        log.version("k")
    };
    let transaction = || {
        let mut log = Log::new();
        let ops = vec![log.call("set a 1"), log.call("set b 1")];
        log.machine.execute_alone(log.at, Op::Atomic { conditions: vec![], ops }.into());
        log.machine.statistics().size.0
    };
    assert_eq!((versions(), transaction()), (2, 2));
    if cfg!(debug_assertions) {
        plant(Some(Bug::LostVersionForgotten));
        assert_eq!(versions(), 1);
        plant(Some(Bug::TransactionCutShort));
        assert_eq!(transaction(), 1);
        plant(None);
    }
}

#[test]
fn mass_key_expiry_runs_in_batches_and_exposes_no_expired_key() {
    let mut log = Log::new();
    for key in 0..2500 {
        log.entry(1, &format!("set key{key} v PX 50"));
    }
    log.entry(51, "");
    assert_eq!((log.machine.statistics().size.0, log.machine.signals().due), (1500, Some(51)));
    for key in 0..2500 {
        assert_eq!(log.read(51, &format!("ttl key{key}")), Some(Value::Integer(-2)));
        if log.machine.signals().due.is_none() {
            break;
        }
        log.entry(51, "");
    }
    assert_eq!(log.machine.statistics().size, (0, 0));
}

/// A naive model of Redis' expiry rules. Maps each key to its value and Unix expiry time.
#[derive(Default)]
struct Model(BTreeMap<String, (String, Option<i64>)>);

impl Model {
    fn run(&mut self, now: i64, line: &str) -> Value {
        self.0.retain(|_, (_, end)| end.is_none_or(|end| end > now));
        let words: Vec<&str> = line.split(' ').collect();
        let key = words[1].to_string();
        let number = |at: usize| words[at].parse::<i64>().expect("a number");
        let former = self.0.get(&key).cloned();
        match (words[0], former) {
            ("set", former) => {
                let end = match words.get(3) {
                    Some(&"PX") => Some(now + number(4)),
                    Some(&"KEEPTTL") => former.and_then(|(_, end)| end),
                    _ => None,
                };
                self.0.insert(key, (words[2].into(), end));
                Value::OK
            }
            ("pttl", None) => Value::Integer(-2),
            ("pttl", Some((_, end))) => Value::Integer(end.map_or(-1, |end| end - now)),
            ("getex", former) => {
                former.map_or(Value::Null, |(value, _)| Value::bulk(value.into_bytes()))
            }
            (_, None) => Value::Integer(0),
            ("persist", Some((value, end))) => {
                self.0.insert(key, (value, None));
                Value::Integer(end.is_some().into())
            }
            ("pexpire", Some((value, end))) => {
                let next = now + number(2);
                let allowed = match words.get(3) {
                    Some(&"NX") => end.is_none(),
                    Some(&"XX") => end.is_some(),
                    Some(&"GT") => end.is_some_and(|end| next > end),
                    Some(&"LT") => end.is_none_or(|end| next < end),
                    _ => true,
                };
                if allowed {
                    self.0.insert(key, (value, Some(next)));
                }
                Value::Integer(allowed.into())
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn key_expiry_matches_the_model_across_restarts() {
    for seed in 0..60 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut log, mut model, mut now) = (Log::new(), Model::default(), 1);
        for step in 0..400 {
            now += [0, 0, 1, 7, 30][rng.random_range(0..5)];
            let key = format!("k{}", rng.random_range(0..6));
            let ms = rng.random_range(-3..60);
            let only = ["", " NX", " XX", " GT", " LT"][rng.random_range(0..5)];
            let line = match rng.random_range(0..9) {
                0 => format!("set {key} {step}"),
                1 => format!("set {key} {step} KEEPTTL"),
                2 | 3 => format!("set {key} {step} PX {}", ms.max(1)),
                4 | 5 => format!("pexpire {key} {ms}{only}"),
                6 => format!("persist {key}"),
                7 => format!("getex {key}"),
                _ => format!("pttl {key}"),
            };
            let expected = model.run(BEGAN as i64 + now, &line);
            assert_eq!(log.entry(now as u64, &line), expected, "seed {seed} step {step}: {line}");
            if rng.random_range(0..40) == 0 {
                let bytes: Vec<u8> = log.machine.snapshot(Section::Whole).flatten().collect();
                let mut restore = Machine::restore();
                bytes.chunks(rng.random_range(1..99)).for_each(|part| restore.feed(part).unwrap());
                let mut machine = restore.finish().unwrap();
                machine.on_feature_level(FeatureLevel(1));
                assert_eq!(machine.store(), log.machine.store());
                assert_eq!(machine.snapshot(Section::Whole).flatten().collect::<Vec<u8>>(), bytes);
                log.machine = machine;
                // Pass the log time to the restored machine, as the rsm does before the next entry.
                log.machine.on_time(log.at);
            }
            if let Command::Op(op) = log.call(&line).into() {
                assert_eq!(op.keys().map(|key| &key[..]).collect::<Vec<_>>(), [key.as_bytes()]);
            }
        }
    }
}
