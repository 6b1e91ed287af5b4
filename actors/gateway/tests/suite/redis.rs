//! Compares random commands with Redis, byte for byte.
//!
//! Requests are generated from the syntax in the command table, so new commands are covered
//! automatically. Debian's redis-server 7.0 is the reference for feature level 4, and `random.rs` compares the newest level.

use std::collections::BTreeMap;

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::{
    Value,
    commands::{self, StoreCommand},
};
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        redis::{Ours, Redis, is_old},
        request,
    },
    differential::words::{COLLECTIONS, PLACES, STRING_KEYS, Words, parts, word, words},
};

/// Commands that Redis 7.0 lacks.
pub(crate) const NEWER: &[&str] = &["delifeq", "version", "vget", "vput", "vrestore"];
/// Commands that expose internals. Unlike Quorate, Redis picks encodings by a value's history,
/// records access times and compresses dumps.
const KEPT: &[&str] =
    &["dump", "memory|usage", "object|encoding", "object|idletime", "object|refcount"];
/// Commands with nondeterministic replies. [`scan_keys_and_randomkey_return_existing_keys`] tests them.
const CHOSEN: &[&str] = &["randomkey", "scan", "keys"];
/// Tested in `scripts.rs` and `functions.rs`.
pub(crate) const SCRIPTS: &[&str] = &["eval", "eval_ro", "fcall", "fcall_ro"];

/// These affect other commands' replies. [`config_and_out_of_memory_replies_match_redis`]
/// tests them.
const PARAMETERS: &[&str] = &["config|get", "config|set"];

/// Generates a command, occasionally a malformed one.
pub(crate) fn command(name: &str, syntax: &str, rng: &mut ChaCha8Rng) -> Words {
    let mut command: Words = name.split('|').map(|word| word.as_bytes().to_vec()).collect();
    words(syntax, &word, rng, &mut command);
    match rng.random_range(0..40) {
        0 => _ = command.pop().filter(|_| command.len() > 1),
        1 => command.push(word("value", rng)),
        2 if command.len() > 2 => {
            let at = rng.random_range(1..command.len());
            command[at] = word("value", rng);
        }
        _ => {}
    }
    if syntax.contains("seconds") {
        // A misplaced argument must not become a near expiry either.
        let is_near = |word: &Vec<u8>| {
            let number = std::str::from_utf8(word).ok().and_then(|text| text.parse::<i64>().ok());
            number.is_some_and(|number| (1..400_000).contains(&number))
        };
        command.iter_mut().filter(|word| is_near(word)).for_each(|word| *word = b"500000".into());
    }
    if command.is_empty() { vec![name.as_bytes().to_vec()] } else { command }
}

fn table() -> Vec<(&'static str, &'static str)> {
    // Tested in `collections.rs`, `places.rs` and `streams.rs`.
    let of_one = |command: &&StoreCommand| {
        let elsewhere = [&COLLECTIONS[..], &PLACES, &["stream"]].concat();
        !elsewhere.contains(&command.group)
    };
    let data = commands::all()
        .filter(of_one)
        .filter(is_old)
        .flat_map(parts)
        .map(|command| (command.name, command.syntax));
    let elsewhere = [NEWER, KEPT, CHOSEN, SCRIPTS, PARAMETERS].concat();
    // Tested in `functions.rs`, `users.rs` and `scripts.rs`.
    let is_elsewhere =
        |name: &str| ["function", "acl", "evalsha"].iter().any(|it| name.starts_with(it));
    let data = data.filter(|(name, _)| !elsewhere.contains(name) && !is_elsewhere(name));
    let own = [("ping", "[message]"), ("echo", "message"), ("select", "index")];
    data.chain(own).collect()
}

pub(crate) fn shown(words: &[Words]) -> String {
    let line = |words: &Words| {
        words
            .iter()
            .map(|word| format!("{:?}", word.escape_ascii().to_string()))
            .collect::<Vec<_>>()
            .join(" ")
    };
    words.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Compares TTLs, allowing for the time between the two requests.
fn is_near(name: &[u8], ours: &[u8], theirs: &[u8]) -> bool {
    let number = |answer: &[u8]| -> Option<i64> {
        let line = answer.split(|byte| *byte == b'\r').next()?;
        std::str::from_utf8(line).ok()?.strip_prefix(':')?.parse().ok()
    };
    let slack = match name {
        b"ttl" | b"expiretime" => 1,
        b"pttl" | b"pexpiretime" => 2000,
        _ => return false,
    };
    number(ours).zip(number(theirs)).is_some_and(|(one, other)| (one - other).abs() <= slack)
}

#[test]
fn random_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let table = table();
    let mut asked: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    let (mut differences, mut rounded) = (vec![], 0);
    for seed in 0..60 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::as_redis_7();
        let mut begin = request(&["flushall"]);
        begin.extend(request(&["hello", if seed % 2 == 0 { "2" } else { "3" }]));
        begin.extend(request(&["select", "0"]));
        redis.send(&begin, 3);
        ours.send(&begin);
        let mut step = 0;
        while step < 700 {
            // One command, a pipeline, or a transaction.
            let (count, is_atomic) = match rng.random_range(0..10) {
                0..7 => (1, false),
                7 => (rng.random_range(2..8), false),
                _ => (rng.random_range(0..6), true),
            };
            step += count + 1;
            let names: Vec<_> =
                (0..count).map(|_| *table.choose(&mut rng).expect("a table")).collect();
            let mut all: Vec<Words> =
                names.iter().map(|(name, syntax)| command(name, syntax, &mut rng)).collect();
            if is_atomic {
                all.insert(0, vec![b"multi".into()]);
                let end = if rng.random_range(0..8) == 0 { "discard" } else { "exec" };
                all.push(vec![end.into()]);
            }
            // Read the keys back after each step.
            all.push([b"mget".to_vec()].into_iter().chain(STRING_KEYS.map(Vec::from)).collect());
            let requests: Vec<u8> = all.iter().flat_map(|words| request(words)).collect();
            let theirs = redis.send(&requests, all.len());
            let answer = ours.send(&requests);
            if let [(name, _)] = names[..]
                && !is_atomic
            {
                let (tried, done) = asked.entry(name).or_default();
                *tried += 1;
                *done += u32::from(!answer.starts_with(b"-"));
            }
            // Redis counts expired keys until it removes them.
            let varies = [&b"ttl"[..], b"time", b"dbsize"];
            let has_time = all.iter().any(|words| varies.iter().any(|end| words[0].ends_with(end)));
            let has_sum = all.iter().any(|words| words[0] == b"incrbyfloat");
            let is_same = answer == theirs
                || count == 1 && !is_atomic && is_near(&all[0][0], &answer, &theirs)
                || has_time && !has_sum && answer.len() == theirs.len();
            if !is_same && has_sum {
                // Redis rounds to 64 binary digits. Reset both sides.
                rounded += 1;
                redis.send(&request(&["flushall"]), 1);
                ours.send(&request(&["flushall"]));
            } else if !is_same {
                differences.push(format!(
                    "seed {seed}:\n{}\nours:   {}\ntheirs: {}\n",
                    shown(&all),
                    answer.escape_ascii(),
                    theirs.escape_ascii()
                ));
            }
            if differences.len() >= 25 {
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(rounded < 20, "{rounded} sums were rounded otherwise");
    for (name, _) in table {
        let (tried, done) = asked.get(name).copied().unwrap_or_default();
        assert!(tried > 20 && done > 0, "{name} was tried {tried} times, {done} with success");
    }
}

#[test]
fn dump_payloads_are_interchangeable_with_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let mut ours = Ours::as_redis_7();
    let mut rng = ChaCha8Rng::seed_from_u64(5);
    let dumped = |answer: &[u8]| {
        let mut decoder = AnswerDecoder::default();
        decoder.buffer().extend_from_slice(answer);
        match decoder.decode() {
            Ok(Some(Value::Bulk(dumped))) => dumped,
            other => panic!("{other:?}"),
        }
    };
    for round in 0..600 {
        let value = match round % 2 {
            0 => word("value", &mut rng),
            // Repeated words, as in natural text.
            _ => (0..rng.random_range(0..3000))
                .flat_map(|_| word("value", &mut rng))
                .take(70_000)
                .collect(),
        };
        let set = request(&[&b"set"[..], b"a", &value]);
        let ask = request(&["dump", "a"]);
        ours.send(&set);
        redis.send(&set, 1);
        let (mine, theirs) = (dumped(&ours.send(&ask)), dumped(&redis.send(&ask, 1)));
        assert!(value.len() > 20 || mine == theirs, "{value:?}");
        let restore = |dumped: &[u8]| request(&[&b"restore"[..], b"b", b"0", dumped, b"replace"]);
        assert_eq!(ours.send(&restore(&theirs)), b"+OK\r\n");
        assert_eq!(redis.send(&restore(&mine), 1), b"+OK\r\n");
        let get = request(&["get", "b"]);
        let answers = [ours.send(&get), redis.send(&get, 1)];
        assert!(answers.iter().all(|answer| dumped(answer) == value), "{value:?}");
    }
}

#[test]
fn config_and_out_of_memory_replies_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let mut ours = Ours::new();
    let set = |script: &str| format!("eval|{script}|1|a");
    let scripts = [
        "return redis.call('set', KEYS[1], '1')",
        "return redis.pcall('set', KEYS[1], '1')",
        "return redis.call('get', KEYS[1])",
        "redis.call('del', 'none') return redis.call('set', KEYS[1], '1')",
        "#!lua\nreturn redis.call('get', KEYS[1])",
        "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])",
        "#!lua flags=allow-oom\nreturn redis.call('append', KEYS[1], '1')",
    ];
    let scripts = scripts.map(set);
    let full = [
        "config|set|maxmemory|1",
        "config|get|maxmemory",
        "set|a|1",
        "set|a|1|EX|100",
        "mset|a|1",
        "incr|a",
        "getset|a|2",
        "setbit|a|1|1",
        "get|a",
        "strlen|a",
        "rename|a|b",
        "copy|b|a",
        "expire|b|100",
        "del|c",
    ];
    let parameters = [
        "set|a|1",
        "config|get|maxmemory",
        "config|get|maxmemory-policy",
        "config|set|maxmemory-policy|foo",
        "config|set|maxmemory|abc",
        "config|set|maxmemory|1.5gb",
        "config|set|maxmemory|-1",
        "config|set|maxmemory|1gb|MAXMEMORY-policy|allkeys-lru",
        "config|get|maxmemory",
        "config|get|maxmemory-policy",
        "config|set|maxmemory|5|maxmemory|5",
        "config|set|maxmemory|5|foo|5",
        "config|get|maxmemory",
        "config|set|maxmemory",
        "config|set|maxmemory|1|maxmemory-policy",
        "config|set|save|",
        "config|set|notify-keyspace-events|",
        "config|set|maxmemory-policy|noeviction|save|",
        "config|get|nothing",
        "config|foo",
    ];
    let (parameters, full) = (parameters.map(String::from), full.map(String::from));
    for line in [&parameters[..], &full, &scripts, &["config|set|maxmemory|0".into()]].concat() {
        let request = request(&line.split('|').collect::<Vec<_>>());
        let (ours, theirs) = (ours.send(&request), redis.send(&request, 1));
        assert_eq!(ours.escape_ascii().to_string(), theirs.escape_ascii().to_string(), "{line}");
    }
}

/// SCAN, KEYS and RANDOMKEY return the existing keys in an unspecified order.
#[test]
fn scan_keys_and_randomkey_return_existing_keys() {
    let mut ours = Ours::as_redis_7();
    let mut decoder = AnswerDecoder::default();
    let mut ask = |ours: &mut Ours, words: &[&str]| {
        decoder.buffer().extend_from_slice(&ours.send(&request(words)));
        decoder.decode().expect("an answer").expect("a whole one")
    };
    let text = |value: &Value| match value {
        Value::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("{other:?}"),
    };
    let texts = |value: &Value| match value {
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(ask(&mut ours, &["randomkey"]), Value::Null);
    let mut expected: Vec<String> = (0..3000)
        .map(|n| if n % 2 == 0 { format!("{{one}}{n}") } else { format!("key{n}") })
        .collect();
    for key in &expected {
        ask(&mut ours, &["set", key, "v"]);
    }
    expected.sort();
    let (mut cursor, mut seen, mut calls) = ("0".to_string(), vec![], 0);
    loop {
        let found = ask(&mut ours, &["scan", &cursor, "count", "7"]);
        let Value::Array(found) = found else { panic!("{found:?}") };
        seen.extend(texts(&found[1]));
        (cursor, calls) = (text(&found[0]), calls + 1);
        // Keys added and deleted during the scan must not hide others.
        let passing = format!("{{one}}passing{calls}");
        ask(&mut ours, &["set", &passing, "v", "ex", "100"]);
        ask(&mut ours, &["del", &passing]);
        if cursor == "0" {
            break;
        }
    }
    seen.sort();
    assert!(seen == expected, "{} of {} keys", seen.len(), expected.len());
    assert!(calls > 400, "{calls} calls");
    let mut odd = texts(&ask(&mut ours, &["keys", "key*[0-4]?"]));
    odd.sort();
    assert!(odd.iter().all(|key| key.starts_with("key")) && odd.len() > 500, "{}", odd.len());
    let any: std::collections::BTreeSet<String> =
        (0..100).map(|_| text(&ask(&mut ours, &["randomkey"]))).collect();
    assert!(any.len() > 50 && any.iter().all(|key| expected.contains(key)), "{}", any.len());
}
