//! Compares random subscription commands with Redis, byte for byte. See `redis.rs`.

use quorate_gateway::AnswerDecoder;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::common::{
    redis::{Ours, Redis},
    request,
};

const COMMANDS: [&str; 14] = [
    "subscribe",
    "psubscribe",
    "ssubscribe",
    "unsubscribe",
    "punsubscribe",
    "sunsubscribe",
    "ping",
    "get",
    "hello",
    "reset",
    "subscribe",
    "unsubscribe",
    "pubsub",
    "multi",
];
const NAMES: [&str; 5] = ["a", "b", "c", "*", "a?"];

fn words(rng: &mut ChaCha8Rng) -> Vec<&'static str> {
    let name = *COMMANDS.choose(rng).expect("there are some");
    let mut words = vec![name];
    match name {
        // Always pass names: the order of unsubscribing from all is unspecified.
        "unsubscribe" | "punsubscribe" | "sunsubscribe" | "subscribe" | "psubscribe"
        | "ssubscribe" => {
            let count = rng.random_range(1..4);
            words.extend((0..count).map(|_| *NAMES.choose(rng).expect("there are some")));
        }
        "ping" if rng.random() => words.push("text"),
        "get" => words.push("none"),
        // This test does not compare HELLO's reply.
        "hello" => words.push("9"),
        "pubsub" => words.push("unknown"),
        "multi" => words.push("too many"),
        _ => {}
    }
    words
}

fn answers(bytes: &[u8]) -> usize {
    let mut decoder = AnswerDecoder::default();
    decoder.buffer().extend_from_slice(bytes);
    std::iter::from_fn(|| decoder.decode().expect("answers")).count()
}

#[test]
fn random_subscription_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    for seed in 0..20 {
        let (mut ours, mut rng) = (Ours::new(), ChaCha8Rng::seed_from_u64(seed));
        redis.send(&request(&["RESET"]), 1);
        if seed % 2 == 0 {
            redis.send(&request(&["HELLO", "3"]), 1);
            ours.send(&request(&["HELLO", "3"]));
        }
        for _ in 0..300 {
            let words = words(&mut rng);
            let given = ours.send(&request(&words));
            let right = redis.send(&request(&words), answers(&given));
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            assert_eq!(text(&given), text(&right), "seed {seed}: {words:?}");
        }
    }
}
