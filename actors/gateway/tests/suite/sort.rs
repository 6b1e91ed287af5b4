//! Compares SORT with random options against Redis. See `redis.rs`.

use quorate_kvserver::commands;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        redis::{Ours, Redis},
        request,
    },
    differential::words::{Words, words},
    redis::shown,
};

fn word(name: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
    let choices: &[&str] = match name {
        _ if name.chars().all(|letter| !letter.is_lowercase()) => return name.into(),
        "key" => &["list", "list", "list", "set", "board", "names", "none", "weight_1"],
        "destination" => &["stored", "stored", "list", "none"],
        "offset" | "count" => &["0", "1", "2", "5", "-1", "100", "x"],
        _ => &[
            "#",
            "weight_*",
            "text_*",
            "hash_*->field",
            "hash_*->none",
            "hash_*->",
            "nosort",
            "*",
            "weight_*_end",
        ],
    };
    choices.choose(rng).expect("there are some").as_bytes().to_vec()
}

#[test]
fn sort_with_random_options_matches_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let (mut differences, mut done) = (vec![], 0);
    for seed in 0..20 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::as_redis_7();
        let mut begin = vec![
            vec!["flushall".to_string()],
            ["rpush", "names", "b", "a", "C", "10", "9", "", "ab"].map(String::from).into(),
        ];
        for number in 0..12_i32 {
            // Weights are distinct, because Redis orders ties arbitrarily.
            let (weight, number) = ((number * 7 % 12 - 4).to_string(), number.to_string());
            let text = format!("{}{weight}", if rng.random() { "a" } else { "b" });
            let line = |words: &[&str]| words.iter().map(|word| word.to_string()).collect();
            begin.push(line(&["rpush", "list", &number]));
            begin.push(line(&["sadd", "set", &number]));
            begin.push(line(&["zadd", "board", &weight, &number]));
            begin.push(line(&["set", &format!("weight_{number}"), &weight]));
            begin.push(line(&["set", &format!("text_{number}"), &text]));
            begin.push(line(&["hset", &format!("hash_{number}"), "field", &weight]));
        }
        let bytes: Vec<u8> = begin
            .iter()
            .flat_map(|words| request(&words.iter().map(String::as_str).collect::<Vec<_>>()))
            .collect();
        redis.send(&bytes, begin.len());
        ours.send(&bytes);
        for _ in 0..500 {
            let name: &[u8] = if rng.random_range(0..4) == 0 { b"sort_ro" } else { b"sort" };
            let syntax = commands::find(name).expect("it is there").syntax;
            let mut asking: Words = vec![name.to_vec()];
            words(syntax, &word, &mut rng, &mut asking);
            // The order is unspecified for an unsorted set, and for strings whose sort keys are
            // missing.
            let has = |word: &[u8]| asking.iter().any(|asked| asked == word);
            let by = asking.iter().position(|word| word == b"BY").map(|at| &asking[at + 1]);
            let is_fixed = by.is_some_and(|by| !by.contains(&b'*'));
            let has_each = [&b"set"[..], b"board"].contains(&&*asking[1])
                && by.is_some_and(|by| [&b"text_*"[..], b"weight_*"].contains(&&**by));
            if has(b"set") && is_fixed && !has(b"STORE")
                || has(b"ALPHA") && by.is_some() && !is_fixed && !has_each
            {
                continue;
            }
            let seen = ["stored", "list"].map(|key| ["lrange", key, "0", "-1"]);
            let seen = seen.map(|words| words.map(|word| word.as_bytes().to_vec()).to_vec());
            let requests: Vec<Words> = [asking].into_iter().chain(seen).collect();
            let bytes: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
            let (theirs, mine) = (redis.send(&bytes, 3), ours.send(&bytes));
            done += u32::from(mine.starts_with(b"*"));
            if theirs != mine {
                differences.push(format!(
                    "seed {seed}: {}\nours:   {}\ntheirs: {}\n",
                    shown(&requests[..1]),
                    mine.escape_ascii(),
                    theirs.escape_ascii()
                ));
            }
            if differences.len() > 20 {
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(done > 1000, "only {done} were sorted");
}
