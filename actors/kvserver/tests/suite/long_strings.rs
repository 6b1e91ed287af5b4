//! Long strings are edited in place. They stay what a plain array of bytes would be, wherever they go.

use quorate_kvserver::{Chunk, Command, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_shardmaster::ShardId;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{
    deltas::Saved,
    groups::configuration,
    loans::{Store, atomic, op},
};

/// Draws a command on a key, and applies it to the model. Returns it with its reply.
fn step(key: &str, model: &mut Vec<u8>, rng: &mut ChaCha8Rng) -> (String, Value) {
    let number = |number: usize| Value::Integer(number as i64);
    let at = rng.random_range(0..model.len() + 3000);
    let text = rng.random::<u8>().to_string().repeat(1 << rng.random_range(0..12));
    let end = at + rng.random_range(0..20_000);
    let part = model.get(at..model.len().min(end + 1)).unwrap_or_default();
    match rng.random_range(0..6) {
        0 => {
            model.extend(text.bytes());
            (format!("append {key} {text}"), number(model.len()))
        }
        1 => {
            model.resize(model.len().max(at + text.len()), 0);
            model[at..][..text.len()].copy_from_slice(text.as_bytes());
            (format!("setrange {key} {at} {text}"), number(model.len()))
        }
        2 => {
            model.resize(model.len().max(at + 1), 0);
            let (bit, value) = (rng.random_range(0..8), rng.random_range(0..2));
            let former = model[at] >> (7 - bit) & 1;
            model[at] ^= (former ^ value) << (7 - bit);
            (format!("setbit {key} {} {value}", 8 * at + bit), number(former.into()))
        }
        3 => (format!("getrange {key} {at} {end}"), Value::bulk(part.to_vec())),
        4 => {
            let ones = part.iter().map(|byte| byte.count_ones() as usize).sum();
            (format!("bitcount {key} {at} {end}"), number(ones))
        }
        _ => {
            let first = part.iter().position(|byte| *byte > 0);
            let bit =
                |first: usize| number(8 * (at + first) + part[first].leading_zeros() as usize);
            (format!("bitpos {key} 1 {at} {end}"), first.map_or(Value::Integer(-1), bit))
        }
    }
}

#[test]
fn edited_string_equals_its_model_across_checkpoints() {
    for seed in 0..sized(3, 12) {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let (mut saved, mut model) = (Saved::new(FeatureLevel::NEWEST, 8192), vec![]);
        for _ in 0..1500 {
            let (line, reply) = step("k", &mut model, rng);
            assert!(saved.run(&line) == reply, "seed {seed}: {line:.40}");
            if rng.random_ratio(1, 100) {
                saved.save();
                saved.log.machine = saved.restored(rng.random_range(100..3000));
            }
        }
        assert!(model.len() > 100_000 && saved.run("get k") == Value::bulk(model), "seed {seed}");
    }
}

#[test]
fn checkpoint_of_a_long_string_writes_only_what_was_edited() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 8192);
    (0..100).for_each(|_| _ = saved.run(&format!("append k {}", "x".repeat(40_000))));
    assert!(saved.save() > 4_000_000);
    (0..10).for_each(|n| _ = saved.run(&format!("setbit k {} 1", n * 3_000_000)));
    let written = saved.save();
    assert!(written < 100_000, "{written} bytes");
    saved.restored(5000);
}

#[test]
fn edits_grow_a_string_to_512_mib_and_no_further() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 8192);
    assert_eq!(saved.run("setbit k 4294967295 1"), Value::Integer(0));
    assert_eq!(saved.run("strlen k"), Value::Integer(512 << 20));
    assert_eq!(saved.run("bitpos k 1"), Value::Integer(u32::MAX.into()));
    for line in ["append k x", "setrange k 536870912 x", "setbit k 4294967296 1", "get k"] {
        assert!(matches!(saved.run(line), Value::Error(_)), "{line}");
    }
    assert_eq!(saved.run("bitcount k"), Value::Integer(1));
}

#[test]
fn long_string_is_edited_in_transactions_of_other_groups() {
    let (mut store, mut model, rng) = (Store::new(), vec![], &mut ChaCha8Rng::seed_from_u64(1));
    store.ask(&format!("set a:large {}", "x".repeat(900_000)));
    for _ in 0..300 {
        let (line, reply) = step("b:k", &mut model, rng);
        let replies = store.run(atomic(&["append a:large x", &line]));
        assert!(
            matches!(replies, Reply::Each(each) if each[1] == Reply::Redis(reply)),
            "{line:.40}"
        );
    }
    assert!(model.len() > 30_000 && store.ask("get b:k") == Value::bulk(model));
}

#[test]
fn long_string_moves_in_rounds_while_it_is_edited() {
    let (mut store, mut model, rng) = (Store::new(), vec![], &mut ChaCha8Rng::seed_from_u64(2));
    let mut edit = |store: &mut Store, count| {
        for (line, reply) in (0..count).map(|_| step("b:k", &mut model, rng)) {
            assert!(store.ask(&line) == reply, "{line:.40}");
        }
    };
    edit(&mut store, 2000);
    let (shard, number, next) = (ShardId(1), 2, configuration(2, &[1, 3, 3]));
    (1..=3).for_each(|id| _ = store.groups.run(id, (0, 0, 0), Command::Configure(next.clone())));
    let rounds = (1..=2).map(|round| Command::Round { shard, number, round, bytes_max: 0 });
    let (mut after, mut sent) = (Default::default(), vec![]);
    for (round, command) in rounds.chain([Command::GiveUp { shard, number }]).enumerate() {
        edit(&mut store, 5);
        store.groups.run(2, (0, 0, 0), command);
        sent.push(0);
        loop {
            let ask =
                Command::Piece { shard, number, after: Clone::clone(&after), bytes_max: 10_000 };
            let Reply::Piece(Some(piece)) = store.groups.group(2).machine.query(&ask) else {
                break;
            };
            sent[round] += piece.len();
            let next = Chunk::parse(&piece).unwrap().next;
            let receive = Command::Receive { shard, number, piece };
            assert_eq!(store.groups.run(3, (0, 0, 0), receive), Reply::Count(1));
            let Some(next) = next else { break };
            after = next;
        }
    }
    assert!(sent[0] > 200_000 && sent[1] + sent[2] < sent[0] / 4, "{sent:?}");
    let read = store.groups.run(3, (2, 1, 0), op("get b:k").into());
    assert!(read == Reply::Redis(Value::bulk(model)));
}
