//! Compares random collection commands with Redis. See `redis.rs`.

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
        replies::{UNORDERED, sort},
        words::{COLLECTIONS, Words, collection_keys, collection_word, words},
    },
    redis::shown,
};

/// Commands with random results. [`random_member_commands_return_only_existing_members`] tests them.
const CHOSEN: [&str; 4] = ["hrandfield", "spop", "srandmember", "zrandmember"];

/// Decodes replies, and sorts the unordered ones.
fn answers(requests: &[Words], bytes: &[u8]) -> Vec<Value> {
    let mut decoder = AnswerDecoder::default();
    decoder.buffer().extend_from_slice(bytes);
    let answer = |words: &Words| {
        let mut answer = decoder.decode().expect("answers").expect("one for each request");
        let name = String::from_utf8_lossy(&words[0]).into_owned();
        // A partial scan may end anywhere.
        let is_part = |answer: &Value| match answer {
            Value::Array(items) => items.first().is_some_and(|next| *next != Value::bulk("0")),
            _ => false,
        };
        if name.ends_with("scan") && is_part(&answer) {
            return Value::Null;
        }
        if UNORDERED.contains(&&*name) {
            sort(&mut answer, ["hgetall", "hscan", "zscan"].contains(&&*name));
        }
        answer
    };
    requests.iter().map(answer).collect()
}

#[test]
#[ignore = "long"]
fn random_collection_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let table: Vec<_> = commands::all()
        .filter(|command| COLLECTIONS.contains(&command.group) && !CHOSEN.contains(&command.name))
        .filter(is_old)
        .collect();
    let (mut asked, mut differences) = (BTreeMap::<&str, (u32, u32)>::new(), vec![]);
    for seed in 0..sized(6, 40) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::as_redis_7();
        let mut begin = request(&["flushall"]);
        begin.extend(request(&["hello", if seed % 2 == 0 { "2" } else { "3" }]));
        redis.send(&begin, 2);
        ours.send(&begin);
        for _ in 0..2500 {
            // Every fifth run uses one score for all members.
            let has_one_score = seed % 5 == 0;
            let command = table.choose(&mut rng).expect("a table");
            if command.name.contains("lex") && !has_one_score {
                continue;
            }
            let mut asking = vec![command.name.as_bytes().to_vec()];
            // WITHSCORE requires Redis 7.2.
            let syntax = command.syntax.replace(" [WITHSCORE]", "");
            let word =
                |name: &str, rng: &mut _| collection_word(command.group, name, has_one_score, rng);
            words(&syntax, &word, &mut rng, &mut asking);
            if asking.contains(&b"BYLEX".to_vec()) && !has_one_score {
                continue;
            }
            if rng.random_range(0..40) == 0 && asking.len() > 1 {
                asking.pop();
            }
            // Read the collections back after each command.
            let mut requests = vec![asking];
            if command.flags.contains("blocking") {
                // Commands do not block in a transaction.
                requests.insert(0, vec![b"multi".to_vec()]);
                requests.push(vec![b"exec".to_vec()]);
            }
            requests.extend(collection_keys(command.group).map(|key| -> Words {
                let words: &[&str] = match command.group {
                    "hash" => &["hgetall", &key],
                    "list" => &["lrange", &key, "0", "-1"],
                    "set" => &["smembers", &key],
                    _ => &["zrange", &key, "0", "-1", "withscores"],
                };
                words.iter().map(|word| word.as_bytes().to_vec()).collect()
            }));
            let bytes: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
            let theirs = redis.send(&bytes, requests.len());
            // Redis can return -0, which is the same score as 0.
            let theirs = String::from_utf8_lossy(&theirs).replace("$2\r\n-0\r\n", "$1\r\n0\r\n");
            let theirs = theirs.replace(",-0\r\n", ",0\r\n").into_bytes();
            let answer = ours.send(&bytes);
            let (tried, done) = asked.entry(command.name).or_default();
            *tried += 1;
            *done += u32::from(!answer.starts_with(b"-"));
            let (mine, other) = (answers(&requests, &answer), answers(&requests, &theirs));
            // One side's scan may be complete while the other's is partial.
            let is_part = requests[0][0].ends_with(b"scan")
                && [&mine, &other].iter().any(|all| all[0] == Value::Null);
            if mine[usize::from(is_part)..] != other[usize::from(is_part)..] {
                differences.push(format!(
                    "seed {seed}:\n{}\nours:   {}\ntheirs: {}\n",
                    shown(&requests[..requests.len() - 3]),
                    answer.escape_ascii(),
                    theirs.escape_ascii()
                ));
                redis.send(&request(&["flushall"]), 1);
                ours.send(&request(&["flushall"]));
            }
            if differences.len() >= 40 {
                break;
            }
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

#[test]
fn random_member_commands_return_only_existing_members() {
    let mut ours = Ours::as_redis_7();
    let mut decoder = AnswerDecoder::default();
    let mut ask = |words: &[&str]| {
        decoder.buffer().extend_from_slice(&ours.send(&request(words)));
        decoder.decode().expect("an answer").expect("a whole one")
    };
    let names: Vec<String> = (0..300).map(|number| format!("name {number}")).collect();
    for name in &names {
        ask(&["hset", "h", name, "v"]);
        ask(&["sadd", "s", name]);
        ask(&["zadd", "z", "2", name]);
    }
    let texts = |answer: Value| -> Vec<String> {
        let (Value::Array(items) | Value::Set(items)) = answer else { panic!("{answer:?}") };
        let text = |item| match item {
            Value::Bulk(text) => String::from_utf8(text.into()).expect("text"),
            other => panic!("{other:?}"),
        };
        items.into_iter().map(text).collect()
    };
    for (command, key) in [("hrandfield", "h"), ("srandmember", "s"), ("zrandmember", "z")] {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let mut some = texts(ask(&[command, key, "10"]));
            assert!(some.len() == 10 && some.iter().all(|name| names.contains(name)));
            seen.extend(some.clone());
            some.sort();
            some.dedup();
            assert_eq!(some.len(), 10, "each comes once");
            assert_eq!(texts(ask(&[command, key, "-400"])).len(), 400);
        }
        assert!(seen.len() > 290, "{} of 300", seen.len());
        assert_eq!(texts(ask(&[command, key, "1000"])).len(), 300);
        assert_eq!(texts(ask(&[command, "none", "10"])), <[String; 0]>::default());
    }
    let mut popped = vec![];
    while popped.len() < 300 {
        popped.extend(texts(ask(&["spop", "s", "7"])));
    }
    popped.sort();
    let mut names = names;
    names.sort();
    assert_eq!(popped, names, "each is taken once");
    assert_eq!(ask(&["exists", "s"]), Value::Integer(0));
}
