//! Compares random stream commands and the resulting streams with Redis. See `redis.rs`.

use std::collections::BTreeMap;

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::{Value, commands};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        redis::{Ours, Redis, is_old},
        request,
    },
    differential::{
        replies::settled_stream,
        words::{STREAM_KEYS, Words, parts, stream_word, words},
    },
    redis::shown,
};

fn answers(bytes: &[u8], count: usize) -> Vec<Value> {
    let mut decoder = AnswerDecoder::default();
    decoder.buffer().extend_from_slice(bytes);
    let mut answer =
        || settled_stream(decoder.decode().expect("answers").expect("one for each request"));
    (0..count).map(|_| answer()).collect()
}

#[test]
fn random_stream_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let table: Vec<_> = commands::all()
        .filter(is_old)
        .filter(|command| command.group == "stream")
        .flat_map(parts)
        .collect();
    let (mut asked, mut differences) = (BTreeMap::<&str, (u32, u32)>::new(), vec![]);
    let split =
        |line: &str| -> Words { line.split(' ').map(|word| word.as_bytes().to_vec()).collect() };
    for seed in 0..sized(4, 20) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::as_redis_7();
        let begin = [request(&["flushall"]), request(&["set", "{t}string", "x"])].concat();
        redis.send(&begin, 2);
        ours.send(&begin);
        let mut done_before = vec![];
        for _ in 0..1500 {
            let command = match rng.random_range(0..5) {
                0 => commands::find(b"xadd").expect("it is there"),
                _ => table.choose(&mut rng).expect("a table"),
            };
            let mut asking: Words = split(&command.name.replace('|', " "));
            words(command.syntax, &stream_word, &mut rng, &mut asking);
            if rng.random_range(0..40) == 0 && asking.len() > 2 {
                asking.pop();
            }
            let mut requests = vec![asking.clone()];
            if command.flags.contains("blocking") {
                // Commands do not block in a transaction.
                requests.insert(0, split("multi"));
                requests.push(split("exec"));
            }
            let shown_from = requests.len();
            requests
                .extend(STREAM_KEYS.map(|key| split(&format!("xinfo stream {key} full count 0"))));
            let bytes: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
            let (answer, theirs) = (ours.send(&bytes), redis.send(&bytes, requests.len()));
            let (tried, done) = asked.entry(command.name).or_default();
            *tried += 1;
            let (mine, other) =
                (answers(&answer, requests.len()), answers(&theirs, requests.len()));
            *done += u32::from(!matches!(mine[shown_from - 1], Value::Error(_)));
            done_before.push(asking);
            if mine != other {
                let recent = &done_before[done_before.len().saturating_sub(6)..];
                differences.push(format!(
                    "seed {seed}:\n{}\nours:   {}\ntheirs: {}\n",
                    shown(recent),
                    answer.escape_ascii(),
                    theirs.escape_ascii()
                ));
                redis.send(&begin, 2);
                ours.send(&begin);
            }
            if differences.len() >= 12 {
                break;
            }
        }
        // Each side restores the other's dumps.
        for key in STREAM_KEYS {
            let dumped = |bytes: &[u8]| match &answers(bytes, 1)[0] {
                Value::Bulk(dumped) => Some(dumped.clone()),
                _ => None,
            };
            let dump = request(&["dump", key]);
            let Some(mine) = dumped(&ours.send(&dump)) else { continue };
            let theirs = dumped(&redis.send(&dump, 1)).expect("they are the same");
            let full = request(&["xinfo", "stream", key, "full", "count", "0"]);
            let before = answers(&ours.send(&full), 1);
            let restore =
                |dumped: &[u8]| request(&[b"restore", key.as_bytes(), b"0", dumped, b"replace"]);
            assert_eq!(ours.send(&restore(&theirs)), b"+OK\r\n", "{}", theirs.escape_ascii());
            assert_eq!(redis.send(&restore(&mine), 1), b"+OK\r\n", "{}", mine.escape_ascii());
            assert_eq!(answers(&ours.send(&full), 1), before);
            assert_eq!(answers(&redis.send(&full, 1), 1), before);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    for command in table {
        let (tried, done) = asked.get(command.name).copied().unwrap_or_default();
        assert!(
            tried > 20 && done > 0,
            "{} was tried {tried} times, {done} with success",
            command.name
        );
    }
}
