//! Tests legacy log operations case by case and against a naive model. Also checks that a command
//! behaves the same in every encoding.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kvserver::{
    ANSWER_BYTES_MAX, Command, Database, Form, HASH_SLOT_COUNT, HashSlot, KEY_BYTES_MAX, KvError,
    Machine, Op, RedisCall, Reply, Store, VALUE_BYTES_MAX, Value, Version, Versioned, Watched,
    translated,
};
use quorate_protocol::{FeatureLevel, decode, encode, log::Index};
use quorate_rsm::{At, machine::Policy};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
enum Condition {
    Always,
    IfAbsent,
    IfPresent,
    IfVersion(Version),
}

/// An operation in the encoding of earlier releases.
#[derive(Clone, Debug, Serialize)]
enum Old {
    Get { key: Bytes },
    GetMany { keys: Vec<Bytes> },
    Exists { keys: Vec<Bytes> },
    Count { first: u16, last: u16 },
    Put { key: Bytes, value: Bytes, condition: Condition, want_old: bool },
    PutMany { pairs: Vec<(Bytes, Bytes)> },
    Append { key: Bytes, value: Bytes },
    Delete { keys: Vec<Bytes> },
    Take { key: Bytes },
    Add { key: Bytes, delta: i64 },
    Overwrite { key: Bytes, offset: u64, value: Bytes },
    Restore { key: Bytes, value: Bytes, version: Version },
    DeleteIf { key: Bytes, value: Bytes },
    Atomic { conditions: Vec<Watched>, ops: Vec<Old> },
}

impl Old {
    /// Decodes with the current code and checks that the bytes round-trip.
    fn op(&self) -> Op {
        let written = encode(self);
        let op: Op = decode(&written).expect("it was written by a release");
        assert_eq!(encode(&op), written, "{op:?}");
        op
    }
}

trait Released {
    fn apply_old(&mut self, op: &Old) -> Reply;
    fn query_old(&self, op: &Old) -> Reply;
}

impl Released for Store {
    fn apply_old(&mut self, op: &Old) -> Reply {
        self.apply(&op.op())
    }

    fn query_old(&self, op: &Old) -> Reply {
        self.query(&op.op())
    }
}

fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn get(key: &str) -> Old {
    Old::Get { key: b(key) }
}

fn put(key: &str, value: &str, condition: Condition, want_old: bool) -> Old {
    Old::Put { key: b(key), value: b(value), condition, want_old }
}

fn set(key: &str, value: &str) -> Old {
    put(key, value, Condition::Always, false)
}

fn present(value: &str, version: u64) -> Reply {
    Reply::Value(Some(Versioned { value: b(value), version: Version(version) }))
}

fn stored(version: u64, old: Option<&str>) -> Reply {
    Reply::Stored { version: Version(version), old: old.map(b) }
}

#[test]
fn version_counts_the_changes_since_the_key_was_created() {
    let mut store = Store::new();
    assert_eq!(store.query_old(&get("k")), Reply::Value(None));
    assert_eq!(store.apply_old(&set("k", "a")), stored(1, None));
    assert_eq!(store.apply_old(&set("k", "a")), stored(2, None), "the same value is a change too");
    assert_eq!(store.apply_old(&Old::Append { key: b("k"), value: b("bc") }), Reply::Length(3));
    assert_eq!(store.query_old(&get("k")), present("abc", 3));
    assert_eq!(
        store.apply_old(&Old::Delete { keys: vec![b("k"), b("k"), b("x")] }),
        Reply::Count(1)
    );
    assert_eq!(store.apply_old(&set("k", "again")), stored(1, None));
    assert_eq!(store.apply_old(&Old::Take { key: b("k") }), present("again", 1));
    assert_eq!(store.apply_old(&Old::Take { key: b("k") }), Reply::Value(None));
    assert_eq!((store.len(), store.bytes()), (0, 0));
}

#[test]
fn conditional_put_changes_nothing_if_its_condition_fails() {
    use Condition::{IfAbsent, IfPresent};
    let mut store = Store::new();
    assert_eq!(store.apply_old(&put("k", "a", IfPresent, true)), Reply::NotStored { old: None });
    assert_eq!(store.apply_old(&put("k", "a", IfAbsent, true)), stored(1, None));
    let kept = Reply::NotStored { old: Some(b("a")) };
    assert_eq!(store.apply_old(&put("k", "b", IfAbsent, true)), kept);
    assert_eq!(store.apply_old(&put("k", "b", IfAbsent, false)), Reply::NotStored { old: None });
    assert_eq!(store.apply_old(&put("k", "b", IfPresent, true)), stored(2, Some("a")));
    assert_eq!(store.query_old(&get("k")), present("b", 2));
}

#[test]
fn versioned_put_fails_unless_the_version_matches() {
    let at = |version| Condition::IfVersion(Version(version));
    let mut store = Store::new();
    assert_eq!(store.apply_old(&put("k", "a", at(1), false)), Reply::Error(KvError::NoKey));
    assert_eq!(store.apply_old(&put("k", "a", at(0), false)), stored(1, None));
    let refused = |stored| Reply::Error(KvError::Version { stored: Version(stored) });
    assert_eq!(store.apply_old(&put("k", "b", at(0), false)), refused(1));
    assert_eq!(store.apply_old(&put("k", "b", at(2), false)), refused(1));
    assert_eq!(store.apply_old(&put("k", "b", at(1), false)), stored(2, None));
    assert_eq!(store.apply_old(&put("k", "c", at(1), false)), refused(2));
    assert_eq!(store.query_old(&get("k")), present("b", 2));
}

#[test]
fn legacy_multi_key_operations_handle_duplicate_and_missing_keys() {
    let mut store = Store::new();
    let pairs = vec![(b("a"), b("1")), (b("b"), b("2")), (b("a"), b("3"))];
    assert_eq!(store.apply_old(&Old::PutMany { pairs }), stored(2, None), "of the last pair");
    let keys = vec![b("b"), b("none"), b("a"), b("a")];
    let values = vec![Some(b("2")), None, Some(b("3")), Some(b("3"))];
    assert_eq!(store.query_old(&Old::GetMany { keys: keys.clone() }), Reply::Values(values));
    assert_eq!(store.query_old(&Old::Exists { keys }), Reply::Count(3));
    assert_eq!(
        store.query_old(&Old::Count { first: 0, last: HASH_SLOT_COUNT - 1 }),
        Reply::Count(2)
    );
}

#[test]
fn increments_accept_only_canonical_integers() {
    let add = |delta| Old::Add { key: b("n"), delta };
    let mut store = Store::new();
    assert_eq!(store.apply_old(&add(5)), Reply::Integer(5));
    assert_eq!(store.apply_old(&add(-7)), Reply::Integer(-2));
    assert_eq!(store.query_old(&get("n")), present("-2", 2));
    for text in ["", " 1", "+1", "01", "-0", "1 ", "abc", "9223372036854775808"] {
        store.apply_old(&set("n", text));
        assert_eq!(store.apply_old(&add(1)), Reply::Error(KvError::NotAnInteger), "{text:?}");
    }
    store.apply_old(&set("n", "9223372036854775807"));
    assert_eq!(store.apply_old(&add(1)), Reply::Error(KvError::Overflow));
    assert_eq!(store.apply_old(&add(i64::MIN)), Reply::Integer(-1));
    assert_eq!(store.apply_old(&add(i64::MIN)), Reply::Error(KvError::Overflow));
}

#[test]
fn overwrite_past_the_end_pads_with_zero_bytes() {
    let over = |offset, value| Old::Overwrite { key: b("k"), offset, value: b(value) };
    let mut store = Store::new();
    assert_eq!(store.apply_old(&over(9, "")), Reply::Length(0));
    assert_eq!(store.query_old(&get("k")), Reply::Value(None), "an absent key stays absent");
    assert_eq!(store.apply_old(&over(2, "xy")), Reply::Length(4));
    assert_eq!(store.query_old(&get("k")), present("\0\0xy", 1));
    assert_eq!(store.apply_old(&over(1, "ab")), Reply::Length(4));
    assert_eq!(store.query_old(&get("k")), present("\0aby", 2));
    assert_eq!(store.apply_old(&over(i64::MAX as u64, "")), Reply::Length(4), "nothing is written");
    assert_eq!(store.query_old(&get("k")), present("\0aby", 2));
}

#[test]
fn oversized_write_changes_nothing() {
    let long = Bytes::from(vec![b'v'; VALUE_BYTES_MAX]);
    let longer = Bytes::from(vec![b'v'; VALUE_BYTES_MAX + 1]);
    let too_long = Reply::Error(KvError::TooLong);
    let mut store = Store::new();
    let put = |value: &Bytes| Old::Put {
        key: b("k"),
        value: value.clone(),
        condition: Condition::Always,
        want_old: false,
    };
    assert_eq!(store.apply_old(&put(&longer)), too_long);
    assert!(store.is_empty());
    assert_eq!(store.apply_old(&put(&long)), stored(1, None));
    assert_eq!(store.apply_old(&Old::Append { key: b("k"), value: b("v") }), too_long);
    for offset in [VALUE_BYTES_MAX as u64, i64::MAX as u64, u64::from(u32::MAX)] {
        assert_eq!(
            store.apply_old(&Old::Overwrite { key: b("k"), offset, value: b("v") }),
            too_long
        );
    }
    let pairs = vec![(b("other"), b("1")), (b("k"), longer)];
    assert_eq!(store.apply_old(&Old::PutMany { pairs }), too_long);
    let key = Bytes::from(vec![b'k'; KEY_BYTES_MAX + 1]);
    assert_eq!(store.apply_old(&Old::Add { key: key.clone(), delta: 1 }), too_long);
    assert_eq!(store.apply_old(&Old::Append { key, value: Bytes::new() }), too_long);
    assert_eq!((store.len(), store.bytes()), (1, 1 + VALUE_BYTES_MAX as u64));

    let times = |n| Old::GetMany { keys: vec![b("k"); n] };
    let most = ANSWER_BYTES_MAX / VALUE_BYTES_MAX;
    assert!(matches!(store.query_old(&times(most)), Reply::Values(values) if values.len() == most));
    assert_eq!(store.query_old(&times(most + 1)), too_long);
}

#[test]
fn stored_values_do_not_retain_their_batch_buffer() {
    let batch = Bytes::from(vec![b'x'; 1 << 20]);
    let inside = |slice: &Bytes| {
        let start = batch.as_ptr() as usize;
        (start..start + batch.len()).contains(&(slice.as_ptr() as usize))
    };
    let mut store = Store::new();
    let (key, value) = (batch.slice(10..13), batch.slice(100..200));
    store.apply_old(&Old::Put {
        key: key.clone(),
        value,
        condition: Condition::Always,
        want_old: false,
    });
    store.apply_old(&Old::PutMany { pairs: vec![(batch.slice(10..14), batch.slice(5..6))] });
    store.apply_old(&Old::Append { key: batch.slice(10..15), value: batch.slice(9..10) });
    for key in [&key[..], b"xxxx", b"xxxxx"] {
        assert!(!inside(&store.get(key).expect("stored").value));
    }
    drop((key, store));
    assert!(batch.is_unique(), "somebody still holds a part of the batch");
}

/// A naive model of the same rules: one map with vector values.
#[derive(Default)]
struct Model(BTreeMap<Vec<u8>, (Vec<u8>, u64)>);

impl Model {
    fn write(&mut self, key: &Bytes, value: Vec<u8>) -> u64 {
        let entry = self.0.entry(key.to_vec()).or_default();
        *entry = (value, entry.1 + 1);
        entry.1
    }

    fn value(&self, key: &Bytes) -> Option<Vec<u8>> {
        self.0.get(&key[..]).map(|(value, _)| value.clone())
    }

    fn versioned(&self, key: &Bytes) -> Option<Versioned> {
        let (value, version) = self.0.get(&key[..])?;
        Some(Versioned { value: Bytes::from(value.clone()), version: Version(*version) })
    }

    fn apply(&mut self, op: &Old) -> Reply {
        match op {
            Old::Get { key } => Reply::Value(self.versioned(key)),
            Old::GetMany { keys } => {
                Reply::Values(keys.iter().map(|key| self.value(key).map(Bytes::from)).collect())
            }
            Old::Exists { keys } => {
                Reply::Count(keys.iter().filter(|key| self.value(key).is_some()).count() as u64)
            }
            Old::Count { first, last } => {
                let slots = *first..=*last;
                let inside = |key: &&Vec<u8>| slots.contains(&HashSlot::of(key).number());
                Reply::Count(self.0.keys().filter(inside).count() as u64)
            }
            Old::Put { key, value, condition, want_old } => {
                let now = self.versioned(key);
                let version = now.as_ref().map_or(0, |now| now.version.0);
                let old = now.filter(|_| *want_old).map(|now| now.value);
                match condition {
                    Condition::IfAbsent if version != 0 => return Reply::NotStored { old },
                    Condition::IfPresent if version == 0 => return Reply::NotStored { old },
                    Condition::IfVersion(v) if v.0 != version && version == 0 => {
                        return Reply::Error(KvError::NoKey);
                    }
                    Condition::IfVersion(v) if v.0 != version => {
                        return Reply::Error(KvError::Version { stored: Version(version) });
                    }
                    _ => {}
                }
                Reply::Stored { version: Version(self.write(key, value.to_vec())), old }
            }
            Old::PutMany { pairs } => {
                let mut version = 0;
                for (key, value) in pairs {
                    version = self.write(key, value.to_vec());
                }
                Reply::Stored { version: Version(version), old: None }
            }
            Old::Append { key, value } => {
                let value = [&self.value(key).unwrap_or_default()[..], value].concat();
                let length = value.len() as u64;
                self.write(key, value);
                Reply::Length(length)
            }
            Old::Delete { keys } => Reply::Count(
                keys.iter().filter(|key| self.0.remove(&key[..]).is_some()).count() as u64,
            ),
            Old::Take { key } => {
                let taken = self.versioned(key);
                self.0.remove(&key[..]);
                Reply::Value(taken)
            }
            Old::Add { key, delta } => {
                let text = self.value(key).unwrap_or(b"0".to_vec());
                let text = String::from_utf8_lossy(&text).into_owned();
                let Some(number) = text.parse::<i64>().ok().filter(|n| n.to_string() == text)
                else {
                    return Reply::Error(KvError::NotAnInteger);
                };
                let Some(sum) = number.checked_add(*delta) else {
                    return Reply::Error(KvError::Overflow);
                };
                self.write(key, sum.to_string().into_bytes());
                Reply::Integer(sum)
            }
            Old::Restore { key, value, version } => {
                let pair = Versioned { value: value.clone(), version: *version };
                match self.versioned(key) {
                    Some(now) if now != pair => {
                        return Reply::Error(KvError::Version { stored: now.version });
                    }
                    _ => self.0.insert(key.to_vec(), (value.to_vec(), version.0)),
                };
                Reply::Stored { version: *version, old: None }
            }
            Old::DeleteIf { key, value } => {
                let holds = self.value(key).is_some_and(|now| now == value[..]);
                Reply::Count(u64::from(holds && self.0.remove(&key[..]).is_some()))
            }
            Old::Atomic { conditions, ops } => {
                let version = |key: &Bytes| self.0.get(&key[..]).map_or(0, |(_, version)| *version);
                match conditions.iter().all(|watched| version(&watched.key) == watched.version.0) {
                    true => Reply::Each(ops.iter().map(|op| self.apply(op)).collect()),
                    false => Reply::NotStored { old: None },
                }
            }
            Old::Overwrite { key, offset, value } => {
                let mut now = self.value(key).unwrap_or_default();
                if value.is_empty() {
                    return Reply::Length(now.len() as u64);
                }
                for (at, byte) in (*offset as usize..).zip(value) {
                    if now.len() <= at {
                        now.resize(at + 1, 0);
                    }
                    now[at] = *byte;
                }
                let length = now.len() as u64;
                self.write(key, now);
                Reply::Length(length)
            }
        }
    }
}

fn random_op(rng: &mut ChaCha8Rng) -> Old {
    let key = |rng: &mut ChaCha8Rng| b(["", "a", "b", "{a}1", "{a}2", "c"][rng.random_range(0..6)]);
    let keys = |rng: &mut ChaCha8Rng| (0..rng.random_range(1..4)).map(|_| key(rng)).collect();
    let value = |rng: &mut ChaCha8Rng| match rng.random_range(0..8) {
        0 => Bytes::new(),
        1 => b("9223372036854775806"),
        2 => b("-0"),
        3 | 4 => b(&rng.random_range(-20..20).to_string()),
        _ => Bytes::from((0..rng.random_range(0..9)).map(|_| rng.random()).collect::<Vec<u8>>()),
    };
    match rng.random_range(0..16) {
        0 => Old::Get { key: key(rng) },
        1 => Old::GetMany { keys: keys(rng) },
        2 => Old::Exists { keys: keys(rng) },
        3 => match rng.random_range(0..2) {
            0 => Old::Count { first: 0, last: HASH_SLOT_COUNT - 1 },
            _ => {
                let first = rng.random_range(0..HASH_SLOT_COUNT);
                Old::Count { first, last: rng.random_range(first..HASH_SLOT_COUNT) }
            }
        },
        4 | 5 => Old::Put {
            key: key(rng),
            value: value(rng),
            condition: match rng.random_range(0..4) {
                0 => Condition::IfAbsent,
                1 => Condition::IfPresent,
                _ => Condition::Always,
            },
            want_old: rng.random(),
        },
        6 => Old::Put {
            key: key(rng),
            value: value(rng),
            condition: Condition::IfVersion(Version(rng.random_range(0..4))),
            want_old: false,
        },
        7 => Old::PutMany {
            pairs: (0..rng.random_range(1..4)).map(|_| (key(rng), value(rng))).collect(),
        },
        8 => Old::Append { key: key(rng), value: value(rng) },
        9 => Old::Delete { keys: keys(rng) },
        10 => Old::Take { key: key(rng) },
        11 => Old::Add { key: key(rng), delta: rng.random_range(-3..9) },
        12 => Old::DeleteIf { key: key(rng), value: value(rng) },
        13 => {
            let conditions = (0..rng.random_range(0..3))
                .map(|_| {
                    let (key, version) = (key(rng), Version(rng.random_range(0..3)));
                    Watched { database: Database::FIRST, key, version }
                })
                .collect();
            Old::Atomic {
                conditions,
                // An empty one within another is the encoding of a bundle.
                ops: (0..rng.random_range(1..4)).map(|_| random_op(rng)).collect(),
            }
        }
        14 => {
            let version = Version(rng.random_range(1..5));
            Old::Restore { key: key(rng), value: value(rng), version }
        }
        _ => Old::Overwrite { key: key(rng), offset: rng.random_range(0..12), value: value(rng) },
    }
}

#[test]
fn legacy_operations_match_the_model() {
    for seed in 0..sized(30, 200) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut store, mut model) = (Store::new(), Model::default());
        let mut kept = Vec::new();
        for step in 0..200 {
            let op = random_op(&mut rng);
            if op.op().is_read() {
                assert_eq!(store.query_old(&op), store.apply_old(&op));
            }
            assert_eq!(store.apply_old(&op), model.apply(&op), "seed {seed} step {step} {op:?}");
            assert_eq!(store.len(), model.0.len() as u64);
            let bytes: usize =
                model.0.iter().map(|(key, (value, _))| key.len() + value.len()).sum();
            assert_eq!(store.bytes(), bytes as u64, "seed {seed} step {step} {op:?}");
            if rng.random_bool(0.02) {
                // STORE-2: encoding the snapshot later must give the same bytes.
                kept.push((store.snapshot(), store.snapshot().encode_chunks().collect::<Vec<_>>()));
            }
        }
        for (snapshot, then) in kept {
            assert_eq!(snapshot.encode_chunks().collect::<Vec<_>>(), then, "seed {seed}");
            assert_eq!(Store::decode(&then).expect("own bytes").len(), snapshot.len());
        }
        assert_eq!(Store::decode(store.snapshot().encode_chunks()).expect("own bytes"), store);
    }
}

/// Generates a string command, which may be invalid.
fn random_command(rng: &mut ChaCha8Rng) -> Op {
    let commands = [
        "get K",
        "strlen K",
        "getrange K N N",
        "substr K N N",
        "vget K",
        "mget K K",
        "exists K K K",
        "dbsize",
        "set K V",
        "set K V NX",
        "set K V xx GET",
        "set K V GET",
        "set K V get nx",
        "set K V EX 100",
        "set K V NX XX",
        "setnx K V",
        "getset K V",
        "vput K V M",
        "mset K V K V",
        "mset K V K",
        "append K V",
        "del K K",
        "unlink K",
        "getdel K",
        "incr K",
        "decr K",
        "incrby K N",
        "incrby K V",
        "decrby K N",
        "setrange K N V",
        "vrestore K V N",
        "delifeq K V",
        "rpush K V",
        "lpop K",
    ];
    let line = commands[rng.random_range(0..commands.len())];
    Op::command(line.split(' ').map(|word| match word {
        "K" => ["a", "b", "c"][rng.random_range(0..3)].to_string(),
        "V" => ["", "x", "7", "9223372036854775807"][rng.random_range(0..4)].to_string(),
        "M" => rng.random_range(0..5).to_string(),
        "N" => rng.random_range(-3..12).to_string(),
        word => word.to_string(),
    }))
}

#[test]
fn command_behaves_the_same_in_every_encoding() {
    let level = |level| {
        let mut machine = Machine::whole();
        machine.on_feature_level(FeatureLevel(level));
        (machine, FeatureLevel(level))
    };
    for seed in 0..100 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut old, mut new) = (level(1), level(2));
        for index in 1..=100 {
            let op = random_command(&mut rng);
            let apply = |(machine, level): &mut (Machine, FeatureLevel)| {
                let mut call = op.call().expect("it is a command").clone();
                // The oldest encoding lets VRESTORE set version 0.
                call.form = match level.0 {
                    1 if call.args[0] == "vrestore" => Form::Named,
                    1 => Form::Old,
                    _ => Form::Numbered,
                };
                let command = Command::from(Op::Redis(call));
                let command = decode(&encode(&command)).expect("it was just written");
                let reply = machine.execute_alone(At { index: Index(index), time_ms: 5 }, command);
                translated(&op, reply)
            };
            let answers = (apply(&mut old), apply(&mut new));
            assert_eq!(answers.0, answers.1, "seed {seed}: {op:?}");
            assert!(matches!(answers.0, Reply::Redis(_)), "{op:?}: {answers:?}");
        }
        assert_eq!(old.0.store(), new.0.store(), "seed {seed}");
    }
}

#[test]
fn log_stores_a_command_by_number_instead_of_by_name() {
    let call = Op::command(["SET", "color", "red"]).call().unwrap().clone();
    let mut command = Command::from(Op::Redis(RedisCall { form: Form::Named, ..call }));
    let by_name = encode(&command).len();
    Machine::enter_log(&mut command, FeatureLevel::NEWEST);
    let written = encode(&command);
    assert!(written.len() < by_name, "{} bytes, not {by_name}", written.len());
    assert!(!written.to_ascii_lowercase().windows(3).any(|name| name == b"set"));
    let Ok(Command::Op(op)) = decode(&written) else { panic!("it was just written") };
    assert_eq!(Store::new().apply(&op), Reply::Redis(Value::OK));
}
