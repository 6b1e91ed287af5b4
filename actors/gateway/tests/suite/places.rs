//! Compares random geo and HyperLogLog commands with Redis. See `redis.rs`.

use std::collections::BTreeMap;

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::{Value, commands};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        redis::{Ours, Redis},
        request,
    },
    differential::words::{PLACES, Words, place_word, words},
    redis::shown,
};

/// Decodes replies. The order of points is unspecified unless the request sorts them.
fn answers(requests: &[Words], bytes: &[u8]) -> Vec<Value> {
    let mut decoder = AnswerDecoder::default();
    decoder.buffer().extend_from_slice(bytes);
    let answer = |words: &Words| {
        let mut answer = decoder.decode().expect("answers").expect("one for each request");
        if let Value::Array(found) = &mut answer
            && ["geosearch", "georadius"].iter().any(|name| words[0].starts_with(name.as_bytes()))
        {
            found.sort_by_key(|one| format!("{one:?}"));
        }
        answer
    };
    requests.iter().map(answer).collect()
}

#[test]
fn random_geo_and_hyperloglog_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let table: Vec<_> = commands::all().filter(|one| PLACES.contains(&one.group)).collect();
    let (mut asked, mut differences) = (BTreeMap::<&str, (u32, u32)>::new(), vec![]);
    for seed in 0..sized(4, 20) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::as_redis_7();
        let mut begin = request(&["flushall"]);
        begin.extend(request(&["hello", if seed % 2 == 0 { "2" } else { "3" }]));
        begin.extend(request(&["set", "{t}text", "text"]));
        redis.send(&begin, 3);
        ours.send(&begin);
        for _ in 0..2000 {
            let command = table.choose(&mut rng).expect("a table");
            let mut asking = vec![command.name.as_bytes().to_vec()];
            let word = |name: &str, rng: &mut _| place_word(command.group, name, rng);
            words(command.syntax, &word, &mut rng, &mut asking);
            if rng.random_range(0..40) == 0 && asking.len() > 1 {
                asking.pop();
            }
            // ANY may return any matching points.
            let has = |name: &[u8]| asking.iter().any(|word| word == name);
            if has(b"ANY") && has(b"COUNT") {
                continue;
            }
            let view: &[&[&str]] = match command.group {
                "geo" => &[
                    &["zrange", "{t}geo1", "0", "-1"],
                    &["zcard", "{t}geo2"],
                    &["geopos", "{t}geo3", "a", "b", "c"],
                ],
                _ => &[
                    &["pfcount", "{t}hyperloglog1", "{t}hyperloglog2"],
                    &["pfcount", "{t}hyperloglog3"],
                    &["strlen", "{t}hyperloglog1"],
                ],
            };
            let view =
                view.iter().map(|words| words.iter().map(|w| w.as_bytes().to_vec()).collect());
            let requests: Vec<Words> = [asking].into_iter().chain(view).collect();
            let bytes: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
            let theirs = redis.send(&bytes, requests.len());
            let answer = ours.send(&bytes);
            let (tried, done) = asked.entry(command.name).or_default();
            *tried += 1;
            *done += u32::from(!answer.starts_with(b"-"));
            if answers(&requests, &answer) != answers(&requests, &theirs) {
                differences.push(format!(
                    "seed {seed}:\n{}\nours:   {}\ntheirs: {}\n",
                    shown(&requests[..1]),
                    answer.escape_ascii(),
                    theirs.escape_ascii()
                ));
                redis.send(&begin, 3);
                ours.send(&begin);
            }
            if differences.len() >= 30 {
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    for command in table {
        let (tried, done) = asked.get(command.name).copied().unwrap_or_default();
        assert!(tried > 20 && done > 0, "{} was tried {tried} times, {done} done", command.name);
    }
}
