//! Hash fields expire by log time.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kvserver::{Machine, Op, RedisCall, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_rsm::{ReplicatedMachine, machine::Section};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::log::{BEGAN, Log};

fn numbers(numbers: impl IntoIterator<Item = i64>) -> Value {
    Value::Array(numbers.into_iter().map(Value::Integer).collect())
}

#[test]
fn hash_field_expires_exactly_at_its_deadline() {
    let mut log = Log::new();
    log.entry(1000, "hset h a 1 b 2");
    assert_eq!(log.entry(1000, "hpexpire h 100 FIELDS 3 a b c"), numbers([1, 1, -2]));
    assert_eq!(log.entry(1000, "hpexpire h 50 FIELDS 1 b"), numbers([1]));
    assert_eq!(log.version("h"), 3, "a deadline is a change");
    assert_eq!(log.read(1049, "hpttl h FIELDS 2 a b"), Some(numbers([51, 1])));
    let at = BEGAN as i64 + 1100;
    assert_eq!(log.read(1049, "hpexpiretime h FIELDS 1 a"), Some(numbers([at])));
    assert_eq!(log.read(1049, "hexpiretime h FIELDS 1 a"), Some(numbers([(at + 999) / 1000])));
    assert_eq!(log.read(1050, "hget h a"), None, "a field seems due: the log decides");
    assert_eq!(log.machine.signals().due, Some(1050));
    assert_eq!(log.entry(1050, "hlen h"), Value::Integer(1));
    assert_eq!((log.version("h"), log.machine.signals().due), (4, Some(1100)));
    log.entry(1100, "");
    assert_eq!(log.read(1100, "exists h"), Some(Value::Integer(0)), "nothing is left in it");
    assert_eq!((log.machine.statistics().size, log.machine.signals().due), ((0, 0), None));
}

#[test]
fn hset_clears_a_field_deadline_and_hincrby_keeps_it() {
    let mut log = Log::new();
    log.entry(1, "hset h a 1 b 2 c 3");
    log.entry(1, "hexpire h 100 FIELDS 3 a b c");
    log.entry(2, "hset h a 2");
    log.entry(2, "hincrby h b 1");
    log.entry(2, "hincrbyfloat h c 1.5");
    assert_eq!(log.entry(2, "httl h FIELDS 3 a b c"), numbers([-1, 100, 100]));
    log.entry(3, "copy h other");
    log.entry(3, "rename h former");
    log.entry(3, "hpersist former FIELDS 1 b");
    let array = |values: &[Value]| Value::Array(values.to_vec());
    assert_eq!(log.entry(100_001, "hkeys former"), array(&[Value::bulk("a"), Value::bulk("b")]));
    let left = array(&[Value::bulk("2"), Value::Null, Value::Null]);
    assert_eq!(log.entry(100_001, "hmget other a b c"), left);
}

/// Covers this store's DUMP payload and that of Redis 7.4 for a small hash.
#[test]
fn field_deadlines_survive_dump_and_restore_in_the_redis_format() {
    let mut log = Log::new();
    log.entry(1, "hset h a 1 b 2 c 3");
    log.entry(1, "hpexpire h 500 FIELDS 1 a");
    log.entry(1, "hpexpire h 700 FIELDS 1 b");
    let restore = |log: &mut Log, key: &[u8], dumped: &[u8]| {
        let args = [b"restore", key, b"0", dumped].map(Bytes::copy_from_slice).to_vec();
        let call = RedisCall { args, unix_us: (BEGAN + 2) * 1000, ..RedisCall::default() };
        match log.machine.execute_alone(log.at, Op::Redis(call).into()) {
            Reply::Redis(answer) => answer,
            other => panic!("{other:?}"),
        }
    };
    let Value::Bulk(dumped) = log.entry(2, "dump h") else { panic!("it is there") };
    assert_eq!(restore(&mut log, b"copy", &dumped), Value::OK);
    assert_eq!(log.entry(2, "hpttl copy FIELDS 3 a b c"), numbers([499, 699, -1]));
    assert_eq!(log.entry(2, "dump copy"), Value::Bulk(dumped.clone()));

    let at = BEGAN + 100;
    let mut pack = [&b"\x81a\x02\x07\x01\xf4"[..], &at.to_le_bytes(), b"\x09"].concat();
    pack.extend(b"\x81b\x02\x81x\x02\x00\x01\xff");
    let mut packed = ((pack.len() + 6) as u32).to_le_bytes().to_vec();
    packed.extend([6, 0]);
    packed.extend(&pack);
    let small = [&[25][..], &at.to_le_bytes(), &[packed.len() as u8], &packed].concat();
    let sealed = |bytes: &[u8]| [bytes, b"\x0c\x00", &[0; 8]].concat();
    assert_eq!(restore(&mut log, b"small", &sealed(&small)), Value::OK);
    assert_eq!(log.entry(2, "hpttl small FIELDS 2 a b"), numbers([98, -1]));
    let values = Value::Array(vec![Value::bulk("7"), Value::bulk("x")]);
    assert_eq!(log.entry(2, "hmget small a b"), values);
    for bytes in [&small[..], &dumped[..dumped.len() - 10]] {
        for cut in 0..bytes.len() {
            let answer = restore(&mut log, b"cut", &sealed(&bytes[..cut]));
            assert!(matches!(answer, Value::Error(_)), "{cut} of {} bytes", bytes.len());
        }
    }
}

#[test]
fn invalid_field_expiry_commands_fail_without_effect() {
    let mut log = Log::new();
    log.entry(1, "set string v");
    log.entry(1, "hset h a 1");
    for (line, error) in [
        (
            "hexpire string 1 FIELDS 1 a",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
        ("hexpire h x FIELDS 1 a", "ERR value is not an integer or out of range"),
        ("hexpire h -1 FIELDS 1 a", "ERR invalid expire time, must be >= 0"),
        ("hexpire h 281474976711 FIELDS 1 a", "ERR invalid expire time in 'hexpire' command"),
        (
            "hpexpireat h 9223372036854775807 FIELDS 1 a",
            "ERR invalid expire time in 'hpexpireat' command",
        ),
        (
            "hexpire h 1 NX 1 a b",
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ),
        ("hexpire h 1 FIELDS 0 a", "ERR Number of fields must be a positive integer"),
        ("httl h FIELDS 2 a", "ERR The `numfields` parameter must match the number of arguments"),
        (
            "hpersist h FIELDS 1 a b",
            "ERR The `numfields` parameter must match the number of arguments",
        ),
    ] {
        assert_eq!(log.entry(2, line), Value::error(error), "{line}");
    }
    assert_eq!(log.version("h"), 1);
    assert_eq!(log.entry(2, "hexpire none 0 FIELDS 2 a b"), numbers([-2, -2]));
    assert_eq!(log.entry(2, "hexpire h 0 FIELDS 2 a a"), numbers([2, -2]));
    assert_eq!(log.entry(2, "exists h"), Value::Integer(0));
}

#[test]
fn mass_field_expiry_runs_in_batches_and_exposes_no_expired_field() {
    let mut log = Log::new();
    for name in ["one", "other"] {
        for field in 0..3000 {
            log.entry(1, &format!("hset {name} {field} v"));
        }
        let fields: Vec<String> = (0..2500).map(|field| field.to_string()).collect();
        log.entry(1, &format!("hpexpire {name} 50 FIELDS 2500 {}", fields.join(" ")));
    }
    log.entry(51, "");
    assert_eq!(log.machine.signals().due, Some(51), "a thousand are gone");
    for name in ["one", "other"] {
        assert_eq!(log.read(51, &format!("hget {name} 2499")), None);
        assert_eq!(log.entry(51, &format!("hsetnx {name} 2499 v")), Value::Integer(1));
        assert_eq!(log.read(51, &format!("hlen {name}")), Some(Value::Integer(501)));
    }
    assert_eq!(log.machine.signals().due, None);
}

/// A naive model of Redis' rules. Maps each field to its value and expiry time.
#[derive(Default)]
struct Model(BTreeMap<String, (i64, Option<i64>)>);

impl Model {
    fn run(&mut self, now: i64, line: &str) -> Value {
        self.0.retain(|_, (_, end)| end.is_none_or(|end| end > now));
        let words: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| words[at].parse::<i64>().expect("a number");
        let field = words[if words[0] == "hpexpire" { words.len() - 1 } else { 2 }].to_string();
        let former = self.0.get(&field).copied();
        match (words[0], former) {
            ("hset", _) => Value::Integer(self.0.insert(field, (number(3), None)).is_none().into()),
            ("hincrby", former) => {
                let (value, end) = former.unwrap_or((0, None));
                self.0.insert(field, (value + number(3), end));
                Value::Integer(value + number(3))
            }
            ("hdel", _) => Value::Integer(self.0.remove(&field).is_some().into()),
            ("hget", former) => {
                former.map_or(Value::Null, |(value, _)| Value::bulk(value.to_string()))
            }
            (_, None) => numbers([-2]),
            ("hpexpire", Some((value, end))) => {
                let next = now + number(2);
                let allowed = match words[3] {
                    "NX" => end.is_none(),
                    "XX" => end.is_some(),
                    "GT" => end.is_some_and(|end| next > end),
                    "LT" => end.is_none_or(|end| next < end),
                    _ => true,
                };
                match allowed {
                    true if next == now => self.0.remove(&field),
                    true => self.0.insert(field, (value, Some(next))),
                    false => None,
                };
                numbers([if allowed && next == now { 2 } else { allowed.into() }])
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn field_expiry_matches_the_model_across_restarts() {
    for seed in 0..sized(10, 60) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut log, mut model, mut now) = (Log::new(), Model::default(), 1);
        // Small and large hashes use different layouts.
        let fields = [5, 300][seed as usize % 2];
        for step in 0..1500 {
            now += [0, 0, 1, 7, 30][rng.random_range(0..5)];
            let field = rng.random_range(0..fields);
            let ms = rng.random_range(0..60 * fields / 5);
            let only = ["", "NX ", "XX ", "GT ", "LT "][rng.random_range(0..5)];
            let line = match rng.random_range(0..9) {
                0..3 => format!("hset h {field} {step}"),
                3 => format!("hincrby h {field} {step}"),
                4 => format!("hdel h {field}"),
                5..8 => format!("hpexpire h {ms} {only}FIELDS 1 {field}"),
                _ => format!("hget h {field}"),
            };
            let expected = model.run(now, &line);
            assert_eq!(log.entry(now as u64, &line), expected, "seed {seed} step {step}: {line}");
            let due = model.0.values().filter_map(|(_, end)| *end).min();
            assert_eq!(
                log.machine.signals().due,
                due.map(|due| due as u64),
                "seed {seed} step {step}"
            );
            if rng.random_range(0..80) == 0 {
                let bytes: Vec<u8> = log.machine.snapshot(Section::Whole).flatten().collect();
                let mut restore = Machine::restore();
                bytes.chunks(rng.random_range(1..99)).for_each(|part| restore.feed(part).unwrap());
                let mut machine = restore.finish().unwrap();
                machine.on_feature_level(FeatureLevel(1));
                assert_eq!(machine.snapshot(Section::Whole).flatten().collect::<Vec<u8>>(), bytes);
                log.machine = machine;
                // Pass the log time to the restored machine, as the rsm does before the next entry.
                log.machine.on_time(log.at);
            }
        }
    }
}
