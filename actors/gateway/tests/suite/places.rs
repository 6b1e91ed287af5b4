//! Compares random geo and HyperLogLog commands with Redis. See `redis.rs`.

use std::collections::BTreeMap;

use quorate_gateway::resp::client::AnswerDecoder;
use quorate_kvserver::{Value, commands};
use rand::{Rng, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        redis::{Ours, Redis},
        request,
    },
    redis::{Words, shown, words},
};

/// The command groups under test.
pub(crate) const GROUPS: [&str; 2] = ["geo", "hyperloglog"];

/// Avoids the extreme longitudes and latitudes, where Redis misses nearby points.
pub(crate) fn word(group: &str, name: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
    if name.chars().all(|letter| !letter.is_lowercase()) {
        return name.into();
    }
    let choices: &[&str] = match name {
        _ if name.ends_with("key") || ["source", "destination"].contains(&name) => {
            let other = ["{t}text", "{t}geo1", "{t}hyperloglog1"];
            let keys = [1, 2, 3].map(|number| format!("{{t}}{group}{number}"));
            let is_other = rng.random_range(0..20) == 0;
            let found = if is_other { other.choose(rng).map(|key| key.to_string()) } else { None };
            return found.unwrap_or_else(|| keys.choose(rng).expect("three").clone()).into();
        }
        "longitude" | "latitude" => {
            let near = |middle: f64, rng: &mut ChaCha8Rng| {
                format!("{:.6}", middle + rng.random_range(-1.0..1.0))
            };
            return match rng.random_range(0..12) {
                0 => ["x", "181", "-180", "-86", "0", "inf", "nan"]
                    .choose(rng)
                    .expect("some")
                    .to_string(),
                1..4 => near(if name == "longitude" { 179.5 } else { 84.0 }, rng),
                4..7 => format!("{:.5}", rng.random_range(-85.0..85.0)),
                _ => near(if name == "longitude" { 13.0 } else { 38.0 }, rng),
            }
            .into();
        }
        "member" | "member1" | "member2" => &["a", "b", "c", "d", "e", "f", "g", "h"],
        "element" => return rng.random_range(0..100_000).to_string().into(),
        "radius" | "width" | "height" => {
            &["0", "10", "200", "1000", "5000.5", "20000", "-1", "x", "1e9"]
        }
        "count" => &["1", "2", "3", "10", "0", "-1", "x"],
        _ => panic!("{name}"),
    };
    choices.choose(rng).expect("there are some").as_bytes().to_vec()
}

/// Decodes replies. The order of points is unspecified unless the request sorts them.
fn answers(requests: &[Words], bytes: &[u8]) -> Vec<Value> {
    let mut decoder = AnswerDecoder::new();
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
fn random_commands_on_places_and_sketches_get_the_answers_of_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let table: Vec<_> = commands::all().filter(|one| GROUPS.contains(&one.group)).collect();
    let (mut asked, mut differences) = (BTreeMap::<&str, (u32, u32)>::new(), vec![]);
    for seed in 0..20 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::new();
        let mut begin = request(&["flushall"]);
        begin.extend(request(&["hello", if seed % 2 == 0 { "2" } else { "3" }]));
        begin.extend(request(&["set", "{t}text", "text"]));
        redis.send(&begin, 3);
        ours.send(&begin);
        for _ in 0..2000 {
            let command = table.choose(&mut rng).expect("a table");
            let mut asking = vec![command.name.as_bytes().to_vec()];
            let word = |name: &str, rng: &mut _| word(command.group, name, rng);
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
