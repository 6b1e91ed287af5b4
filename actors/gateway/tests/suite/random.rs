//! The differential test on one connection, without sockets: see `differential/`.
//!
//! `QUORATE_RANDOM=100000` sets the number of commands, and `QUORATE_SEED=n` the first seed.

use quorate_kvserver::Value;
use quorate_test_support::servers::Version;
use quorate_test_support::size::sized;

use crate::{
    common::redis::{Ours, Redis},
    differential::{
        self, Options, Server,
        generator::{OF_VALKEY, is_elsewhere, is_of, names},
        setting,
    },
    types::answers,
};

impl Server for Redis {
    fn reset(&mut self) {}

    fn ask(&mut self, _: usize, requests: &[u8], replies: usize) -> Vec<Value> {
        answers(&self.send(requests, replies))
    }
}

/// The store under test. A sharded store also has the size above which values count as large.
struct Store(Ours, Option<u64>);

impl Server for Store {
    fn reset(&mut self) {
        self.0 = self.1.map_or_else(Ours::new, Ours::sharded);
    }

    fn ask(&mut self, _: usize, requests: &[u8], _: usize) -> Vec<Value> {
        answers(&self.0.send(requests))
    }
}

#[test]
#[ignore = "long"]
fn random_command_sequences_match_redis() {
    compare(Version::REDIS, None);
}

#[test]
#[ignore = "long"]
fn random_sequences_of_its_own_commands_match_valkey() {
    compare(Version::VALKEY, None);
}

#[test]
#[ignore = "long"]
fn random_commands_match_redis_on_three_groups() {
    compare(Version::REDIS, Some(16 * 1024));
}

/// With large values, the lenders execute the operations, and commands access keys whose values
/// were not copied.
#[test]
#[ignore = "long"]
fn random_commands_with_large_values_match_redis_on_three_groups() {
    compare(Version::REDIS, Some(0));
}

fn compare(version: Version, small_bytes_max: Option<u64>) {
    let Some(mut redis) = Redis::of(version) else { return };
    let mut store = Store(Ours::new(), small_bytes_max);
    let (ours, theirs) = (names(&mut store), names(&mut redis));
    let is_valkey = version == Version::VALKEY;
    // So many commands let each one have an effect. Outside a soak, only a single group gets them all.
    let enough = if is_valkey { 10_000 } else { 40_000 };
    let usual = small_bytes_max.map_or(enough, |_| sized(4000, enough));
    let wanted = setting("QUORATE_RANDOM").unwrap_or(usual);
    let mut seeds = setting("QUORATE_SEED").unwrap_or(0)..;
    let options = Options {
        spreads_keys: small_bytes_max.is_some(),
        is_valkey,
        has_two_clients: false,
        shrink_steps_max: usize::MAX,
    };
    let next_seed = |tried| seeds.next().filter(|_| tried < wanted);
    let done = differential::compare(&mut redis, &mut store, options, next_seed);
    let is_missing = |name: &&String| {
        // Subcommands are recorded only for store commands.
        let is_it = |done: &str| is_of(done, name) || is_of(name, done);
        let is_done = done.iter().any(|(done, count)| *count > 0 && is_it(done));
        let is_tried = !is_valkey || OF_VALKEY.contains(&name.as_str());
        is_tried && !is_done && !is_elsewhere(name) && !name.ends_with("|help")
    };
    let missing: Vec<_> = ours.intersection(&theirs).filter(is_missing).collect();
    assert!(missing.is_empty() || wanted < enough, "{missing:?} never did anything");
}
