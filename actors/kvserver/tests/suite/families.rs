//! Tests that a change of the families keeps keys, versions, scans and backups right.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use quorate_kvserver::{
    Command, HashSlot, Need, Op, RedisCall, Reply, Value,
    backup::{Decoder, Heading, plan::Plan},
};
use quorate_protocol::{
    FeatureLevel,
    families::{Families, Pattern, Rule},
};
use quorate_rsm::Verdict;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    deltas::{Saved, USUAL, fill},
    groups::{Group, Groups, configuration},
    loans::op,
};

/// Group 1 has the hash slots below this one, in two shards.
const BORDER: u16 = 8192;

struct Store {
    groups: Groups,
    serial: u64,
    /// The keys `job:N` of group 1.
    keys: Vec<String>,
}

impl Store {
    fn new() -> Store {
        let keys = (0..400).map(|number| format!("job:{number}"));
        let keys =
            Vec::from_iter(keys.filter(|key| HashSlot::of(key.as_bytes()).number() < BORDER));
        let mut store = Store { groups: Groups::new(&[1, 1, 2, 3]), serial: 0, keys: keys.clone() };
        keys.iter().for_each(|key| _ = store.ask(&format!("set {key} 1")));
        store
    }

    fn run(&mut self, command: impl Into<Command>) -> Reply {
        self.serial += 1;
        self.groups.run(1, (1, self.serial, 0), command.into())
    }

    fn ask(&mut self, line: &str) -> Reply {
        self.run(op(line))
    }

    fn families(&mut self) -> Arc<Families> {
        self.groups.group(3).machine.store().families().clone()
    }

    /// Takes a checkpoint of group 1, checks that it restores the state, and returns the bytes that it wrote.
    fn save(&mut self, saved: &mut Saved) -> usize {
        let Group { machine, at, .. } = self.groups.group(1);
        // An image is named by the index of its last change.
        at.index = at.index.next();
        std::mem::swap(machine, &mut saved.log.machine);
        let bytes = saved.save();
        saved.restored(1000);
        std::mem::swap(machine, &mut saved.log.machine);
        bytes
    }

    /// Has slot 0 gather the jobs of the hash slots below `end`, and no others.
    fn gather(&mut self, end: u16) -> bool {
        let rule = Rule::new(Pattern::prefix(b"job:"), 0, |slot| slot < end);
        let families = self.families().next(rule).into();
        self.run(Command::Regroup { number: 1, families }) == Reply::Count(1)
    }
}

#[test]
fn family_gathers_and_spreads_only_within_its_group() {
    let mut store = Store::new();
    assert!(!store.gather(BORDER + 1));
    for (epoch, end, at_home) in [(1, BORDER, store.keys.len() as u64), (2, 0, 0)] {
        assert!(store.gather(end));
        let count = store.run(Op::count((0, 0))).without_epoch();
        assert_eq!(count, (Reply::Redis(Value::count(at_home)), epoch));
        for key in store.keys.clone() {
            assert_eq!(store.ask(&format!("incr {key}")), Reply::Redis(Value::count(epoch + 1)));
        }
    }
}

#[test]
fn long_reply_stays_only_in_the_shard_of_its_key() {
    let mut store = Store::new();
    let is_away = |key: &&String| HashSlot::of(key.as_bytes()).number() >= BORDER / 2;
    let key = store.keys.iter().find(is_away).unwrap().clone();
    store.ask(&format!("set {key} {}", "x".repeat(5000)));
    // The key `foo` is in another group.
    let commands = [
        (7, format!("eval return(redis.call('get',KEYS[1])) 2 {key} foo")),
        (8, format!("getset {key} y")),
    ];
    let replies = commands
        .each_ref()
        .map(|(client, line)| store.groups.run(1, (*client, 1, 0), op(line).into()));
    let check = |store: &mut Store, shards: u16, slot: u16| {
        let scopes = &store.groups.group(1).scopes;
        for ((client, _), reply) in commands.iter().zip(&replies) {
            let has = |scope: &u16| {
                scopes
                    .get(*scope)
                    .is_some_and(|of| of.check(*client, 1) == Verdict::Replay(reply.clone()))
            };
            assert_eq!(Vec::from_iter((0..shards).filter(has)), [slot / (2 * BORDER / shards)]);
        }
    };
    let own = HashSlot::of(key.as_bytes()).number();
    for (end, slot) in [(BORDER, 0), (0, own), (BORDER, 0), (0, own)] {
        assert!(store.gather(end));
        check(&mut store, 4, slot);
    }
    let owners = [1, 1, 2, 3].map(|group| [group; 64]).concat();
    store.run(Command::Configure(configuration(2, &owners)));
    check(&mut store, 256, own);
}

#[test]
fn watch_notices_a_key_that_came_and_went_across_a_change() {
    for step in 0..4 {
        let mut store = Store::new();
        let key = store.keys[0].clone();
        store.ask(&format!("del {key}"));
        let change_at = |store: &mut Store, at| assert!(at != step || store.gather(BORDER));
        change_at(&mut store, 0);
        let call = RedisCall::new(vec!["exists".into(), key.clone().into()]);
        let Reply::Copies(copies) = store.run(Op::Fetch { call, need: Need::Version }) else {
            panic!()
        };
        let exec = Op::Atomic { conditions: copies.conditions(), ops: vec![] };
        assert_eq!(store.run(exec.clone()), Reply::Each(vec![]));
        change_at(&mut store, 1);
        store.ask(&format!("set {key} 1"));
        change_at(&mut store, 2);
        store.ask(&format!("del {key}"));
        change_at(&mut store, 3);
        assert_eq!(store.run(exec), Reply::NotStored { old: None }, "step {step}");
    }
}

#[test]
fn scan_returns_keys_that_move_behind_its_cursor() {
    // Seven bits of the cursor alone would not tell 254 changes from none.
    for changes in [1, 254] {
        let (mut store, mut cursor, mut seen) = (Store::new(), Bytes::from("0"), BTreeSet::new());
        assert!(changes == 1 || store.gather(1));
        for turn in 0..12 {
            let scan = RedisCall::new(vec!["scan".into(), cursor, "count".into(), "50".into()]);
            let reply = store.run(Op::Redis(RedisCall { slots: vec![(0, BORDER - 1)], ..scan }));
            let Reply::Redis(Value::Array(reply)) = reply.without_epoch().0 else { panic!() };
            let [Value::Bulk(next), Value::Array(keys)] = &reply[..] else { panic!("{reply:?}") };
            seen.extend(keys.iter().map(|key| format!("{key:?}")));
            cursor = next.clone();
            for left in (0..changes).rev().filter(|_| turn == 1) {
                assert!(store.gather([BORDER, 0][left % 2]));
            }
        }
        assert_eq!(seen.len(), store.keys.len(), "{changes} changes");
    }
}

#[test]
fn backup_takes_a_family_with_its_home() {
    let mut store = Store::new();
    assert!(store.gather(BORDER));
    let Reply::Captured(capture) = store.groups.group(1).machine.query(&Command::Capture) else {
        panic!()
    };
    let stream = Vec::from_iter(capture.stream(1, Heading::default()).flatten());
    let (mut decoder, _) = Decoder::begin(&stream[..]).unwrap();
    let only_home = Plan { sources: vec![Some(1), None, None, None] };
    assert_eq!(decoder.next_block_for(&only_home).unwrap().unwrap().pairs.len(), store.keys.len());
}

#[test]
fn change_does_not_wait_for_a_queue_of_operations() {
    let mut store = Store::new();
    let contended = op(&format!("mset {} 2 c:other 2", store.keys[0]));
    for client in 2..50 {
        assert_eq!(
            store.groups.apply(1, (client, 1, 0), contended.clone().into()),
            Reply::Deferred
        );
    }
    assert!(store.gather(BORDER));
    let replies = store.groups.completed.values();
    assert_eq!(
        replies.filter(|one| matches!(one, Reply::Error(why) if why.is_withdrawal())).count(),
        48
    );
}

#[test]
fn checkpoint_after_a_change_rewrites_little_more_than_the_home() {
    let (mut store, saved) = (Store::new(), &mut Saved::new(FeatureLevel::NEWEST, 4096));
    let keys = (0..4000).map(|number| format!("other:{number}"));
    for key in keys.filter(|key| HashSlot::of(key.as_bytes()).number() < BORDER) {
        store.ask(&format!("set {key} {:01000}", 0));
    }
    let whole = store.save(saved);
    for end in [BORDER, 0] {
        assert!(store.gather(end));
        let bytes = store.save(saved);
        assert!(bytes < whole / 8, "{bytes} of {whole} bytes");
    }
}

#[test]
fn deltas_restore_the_state_across_random_changes() {
    for seed in 0..sized(1, 3) {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut store = Store { groups: Groups::new(&[1]), serial: 0, keys: vec![] };
        let saved = &mut Saved::new(FeatureLevel::NEWEST, 0);
        for _ in 0..2000 {
            store.ask(&fill(USUAL.choose(rng).unwrap(), 100, 300, rng));
            if rng.random_ratio(1, 100) {
                let rules = ["h", "k", "l", "z"].map(|prefix| {
                    let (home, end) =
                        (rng.random_range(0..4) * 4000, rng.random_range(0..3) * BORDER);
                    Rule::new(Pattern::prefix(prefix.as_bytes()), home, |slot| slot < end)
                });
                let families = store
                    .groups
                    .group(1)
                    .machine
                    .store()
                    .families()
                    .next(rules.into_iter().flatten())
                    .into();
                assert_eq!(store.run(Command::Regroup { number: 1, families }), Reply::Count(1));
            }
            if rng.random_ratio(1, 60) {
                store.save(saved);
            }
        }
        assert!(saved.deltas() > 0);
    }
}
