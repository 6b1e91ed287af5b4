//! Snapshots and backups preserve collections, regardless of later writes.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kvserver::{
    Machine, Op, Pair, RedisCall, Reply, Store, Value,
    backup::{Decoder, Heading},
};
use quorate_protocol::{FeatureLevel, log::Index};
use quorate_rsm::At;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

fn machine() -> Machine {
    let mut machine = Machine::whole();
    machine.on_feature_level(FeatureLevel::NEWEST);
    machine
}

fn ask<W: AsRef<[u8]>>(machine: &mut Machine, words: &[W]) -> Value {
    let args = words.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
    let call = RedisCall { args, ..RedisCall::default() };
    match machine.execute_alone(At { index: Index(1), time_ms: 0 }, Op::Redis(call).into()) {
        Reply::Redis(answer) => answer,
        reply => panic!("{reply:?}"),
    }
}

/// Modifies a random collection.
fn change(machine: &mut Machine, rng: &mut ChaCha8Rng) {
    let name = rng.random_range(0..4).to_string();
    let member = rng.random_range(0..600).to_string();
    let value = "v".repeat(rng.random_range(0..100));
    let command: &[&str] = match rng.random_range(0..12) {
        0..2 => &["hset", &format!("h{name}"), &member, &value],
        2 => &["hdel", &format!("h{name}"), &member],
        3..5 => &["rpush", &format!("l{name}"), &value],
        5 => &["lpop", &format!("l{name}")],
        6 => &["sadd", &format!("s{name}"), &member],
        7 => &["sadd", &format!("s{name}"), &value],
        8 => &["srem", &format!("s{name}"), &member],
        9..11 => &["zadd", &format!("z{name}"), &member, &member.repeat(2)],
        _ => &["zpopmin", &format!("z{name}")],
    };
    let answer = ask(machine, command);
    assert!(!matches!(answer, Value::Error(_)), "{answer:?}");
}

fn bytes_of(machine: &Machine) -> Vec<u8> {
    machine.store().snapshot().encode_chunks().flatten().collect()
}

#[test]
fn snapshot_preserves_collections_despite_later_writes() {
    for seed in 0..6 {
        let (mut machine, mut rng) = (machine(), ChaCha8Rng::seed_from_u64(seed));
        for _ in 0..4 {
            (0..4000).for_each(|_| change(&mut machine, &mut rng));
            let snapshot = machine.store().snapshot();
            let before: Vec<u8> = snapshot.encode_chunks().flatten().collect();
            (0..1000).for_each(|_| change(&mut machine, &mut rng));
            assert!(snapshot.encode_chunks().flatten().eq(before.iter().copied()));
            let cut = rng.random_range(1..70_000);
            let restored = Store::decode(before.chunks(cut)).unwrap();
            assert!(restored.snapshot().encode_chunks().flatten().eq(before.iter().copied()));
            assert_eq!(restored.len(), snapshot.len());
        }
    }
}

#[test]
fn decoding_corrupt_collections_never_panics() {
    let (mut machine, mut rng) = (machine(), ChaCha8Rng::seed_from_u64(7));
    (0..300).for_each(|_| change(&mut machine, &mut rng));
    let bytes = bytes_of(&machine);
    let mut refused = 0;
    for _ in 0..5000 {
        let mut damaged = bytes.clone();
        let at = rng.random_range(0..damaged.len());
        damaged[at] ^= 1 << rng.random_range(0..8);
        refused += u32::from(Store::decode([damaged]).is_err());
    }
    assert!(refused > 1000, "{refused}");
}

/// Sends a pair as `quorate restore` does.
fn restore(machine: &mut Machine, pair: &Pair) -> Value {
    let version = pair.version.0.to_string();
    let mut words: Vec<&[u8]> = vec![b"vrestore", &pair.key, &pair.value, version.as_bytes()];
    let part = pair.extras.part.map(|part| {
        [part.form.into(), part.from, u64::from(part.is_last)].map(|number| number.to_string())
    });
    if let Some(part) = &part {
        words.push(b"part");
        words.extend(part.iter().map(String::as_bytes));
    }
    ask(machine, &words)
}

/// The element has the prefix that marks field deadlines in transfers.
#[test]
fn element_that_looks_like_a_deadline_survives_a_backup() {
    let (mut from, mut to) = (machine(), machine());
    ask(&mut from, &[&b"rpush"[..], b"list", &[0xff; 20], b"other"]);
    let backup = Arc::new(from.capture(Index(1)));
    let backup: Vec<u8> = backup.stream(1, Heading::default()).flatten().collect();
    let (mut decoder, _) = Decoder::begin(&backup[..]).unwrap();
    let block = decoder.next_block().unwrap().expect("there is a key");
    block.pairs.iter().for_each(|pair| _ = restore(&mut to, pair));
    assert!(to.store() == from.store());
}

#[test]
fn backup_stores_collections_in_parts_that_restore_idempotently() {
    let (mut from, mut rng) = (machine(), ChaCha8Rng::seed_from_u64(3));
    (0..20_000).for_each(|_| change(&mut from, &mut rng));
    // Exceed one backup block.
    for number in 0..20_000 {
        ask(&mut from, &["hset", "large", &number.to_string(), &"v".repeat(40)]);
        if number % 2 == 0 {
            ask(&mut from, &["hexpire", "large", "90", "FIELDS", "1", &number.to_string()]);
        }
    }
    let backup = Arc::new(from.capture(Index(1)));
    let backup: Vec<u8> = backup.stream(1, Heading::default()).flatten().collect();
    let (mut decoder, _) = Decoder::begin(&backup[..]).unwrap();
    let mut pairs = vec![];
    while let Some(block) = decoder.next_block().unwrap() {
        pairs.extend(block.pairs);
    }
    assert_eq!(decoder.read().keys, from.store().len());
    assert!(pairs.len() as u64 > from.store().len() + 2, "the large one comes in parts");

    let mut to = machine();
    let second = pairs.iter().find(|pair| pair.extras.part.is_some_and(|part| part.from > 0));
    let answer = restore(&mut to, second.expect("there are parts"));
    assert!(matches!(&answer, Value::Error(text) if text.starts_with(b"TRYAGAIN")), "{answer:?}");
    for (at, pair) in pairs.iter().enumerate() {
        assert!(matches!(restore(&mut to, pair), Value::Integer(_)));
        let again = &pairs[rng.random_range(0..=at)];
        assert!(matches!(restore(&mut to, again), Value::Integer(_)), "what is there stays");
    }
    assert_eq!(to.store().len(), from.store().len());
    for key in ["large", "h1", "l1", "s1", "z1"] {
        let dump = |machine: &mut Machine| ask(machine, &["dump", key]);
        assert_eq!(dump(&mut to), dump(&mut from), "{key}");
        let version = |machine: &mut Machine| ask(machine, &["version", key]);
        assert_eq!(version(&mut to), version(&mut from), "{key}");
    }
}

/// Below level 2 the list is overwritten, because replicas must match the previous version.
#[test]
fn string_commands_do_not_overwrite_lists_from_feature_level_2() {
    let commands = [
        ("setbit l 7 1", Value::Integer(0)),
        ("setrange l 0 new", Value::Integer(3)),
        ("bitfield l set u8 0 1", Value::Array(vec![Value::Integer(0)])),
        ("bitfield l incrby u8 0 1", Value::Array(vec![Value::Integer(1)])),
        ("bitop or l l", Value::Integer(0)),
    ];
    for (command, former_answer) in commands {
        let words: Vec<&str> = command.split(' ').collect();
        let after = |level| {
            let mut machine = Machine::whole();
            machine.on_feature_level(FeatureLevel(level));
            ask(&mut machine, &["rpush", "l", "a", "b"]);
            let answer = ask(&mut machine, &words);
            (answer, ask(&mut machine, &["llen", "l"]))
        };
        let (answer, length) = after(1);
        assert_eq!(answer, former_answer, "{command}");
        assert_ne!(length, Value::Integer(2), "{command}");
        let (answer, length) = after(2);
        let is_refused = matches!(&answer, Value::Error(text) if text.starts_with(b"WRONGTYPE"));
        assert!(is_refused && length == Value::Integer(2), "{command}: {answer:?}, {length:?}");
    }
}

#[test]
fn merged_dense_hyperloglogs_equal_one_with_all_their_elements() {
    let mut machine = machine();
    for (key, elements) in [("a", 0..30_000), ("b", 20_000..90_000), ("c", 500_000..505_000)] {
        let elements = Vec::from_iter(elements.map(|element| element.to_string()));
        for key in [key, "all"] {
            ask(&mut machine, &[vec!["pfadd".to_owned(), key.into()], elements.clone()].concat());
        }
    }
    ask(&mut machine, &["pfmerge", "merged", "a", "absent", "b", "c"]);
    assert!(ask(&mut machine, &["get", "merged"]) == ask(&mut machine, &["get", "all"]));
}

#[test]
fn members_that_differ_only_late_or_by_zeros_keep_their_order() {
    let (mut machine, mut rng) = (machine(), ChaCha8Rng::seed_from_u64(1));
    let mut model = std::collections::BTreeSet::new();
    for _ in 0..3000 {
        let mut member = vec![0; rng.random_range(0..24)];
        member.extend((0..rng.random_range(0..6)).map(|_| [0, 1, 255][rng.random_range(0..3)]));
        let added = ask(&mut machine, &[&b"zadd"[..], b"z", b"0", &member]);
        assert_eq!(added, Value::Integer(model.insert(member).into()));
    }
    let all = Value::Array(model.into_iter().map(Value::bulk).collect());
    assert!(ask(&mut machine, &["zrange", "z", "0", "-1"]) == all);
}

#[test]
fn bit_operations_agree_with_plain_bytes_below_and_above_the_size_of_a_flat_string() {
    let (mut machine, mut rng) = (machine(), ChaCha8Rng::seed_from_u64(1));
    for longest in [100_000, 1_500_000] {
        let sources = [longest / 2, longest, 30].map(|len| {
            let bytes = Vec::from_iter((0..len).map(|_| rng.random::<u8>()));
            ask(&mut machine, &["del", &len.to_string()]);
            for part in bytes.chunks(500_000) {
                ask(&mut machine, &[&b"append"[..], len.to_string().as_bytes(), part]);
            }
            bytes
        });
        let [a, b, c] = sources.each_ref().map(|bytes| bytes.len().to_string());
        for name in ["and", "or", "xor", "diff", "one"] {
            let expected = (0..longest).map(|at| {
                let [a, b, c] = sources.each_ref().map(|it| it.get(at).copied().unwrap_or(0));
                match name {
                    "and" => a & b & c,
                    "or" => a | b | c,
                    "xor" => a ^ b ^ c,
                    "diff" => a & !b & !c,
                    _ => (a ^ b ^ c) & !(a & b & c),
                }
            });
            ask(&mut machine, &["bitop", name, "result", &a, &b, &c]);
            let found = ask(&mut machine, &["get", "result"]);
            assert!(found == Value::bulk(Vec::from_iter(expected)), "{name} of {longest}");
        }
    }
}
