//! Compares the keyspace events of random commands with Redis. See `redis.rs`.

use std::collections::BTreeMap;

use quorate_kvserver::{Value, commands, commands::StoreCommand};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        redis::{Ours, Redis, is_old},
        request,
    },
    differential::words::{
        COLLECTIONS, PLACES, Words, collection_word, parts, place_word, stream_word, words,
    },
    redis::{self, shown},
};

/// Event and key.
pub(crate) type Event = (String, String);

/// Skipped commands: those with random effects, those not in Redis, and scripts, whose commands are
/// tested directly.
const ELSEWHERE: [&str; 10] = [
    "spop", "delifeq", "vput", "vrestore", "restore", "eval", "evalsha", "fcall", "swapdb",
    "xsetid",
];

/// Extracts the events from received messages.
pub(crate) fn events(answers: &[Value]) -> Vec<Event> {
    let text = |value: &Value| match value {
        Value::Bulk(bytes) => bytes.escape_ascii().to_string(),
        other => panic!("{other:?}"),
    };
    let event = |answer: &Value| match answer {
        Value::Array(parts) if parts[0] == Value::bulk("pmessage") => {
            let channel = text(&parts[2]);
            let name = channel.rsplit(':').next()?.to_string();
            // Redis expires keys at an unpredictable time.
            (name != "expired").then(|| (name, text(&parts[3])))
        }
        _ => None,
    };
    answers.iter().filter_map(event).collect()
}

fn asking(command: &StoreCommand, has_one_score: bool, rng: &mut ChaCha8Rng) -> Words {
    let mut asking: Words = command.name.split('|').map(|word| word.as_bytes().to_vec()).collect();
    let group = command.group;
    if COLLECTIONS.contains(&group) {
        let word = |name: &str, rng: &mut _| collection_word(group, name, has_one_score, rng);
        words(&command.syntax.replace(" [WITHSCORE]", ""), &word, rng, &mut asking);
    } else if PLACES.contains(&group) {
        words(command.syntax, &|name, rng| place_word(group, name, rng), rng, &mut asking);
    } else if group == "stream" {
        words(command.syntax, &stream_word, rng, &mut asking);
    } else {
        return redis::command(command.name, command.syntax, rng);
    }
    asking
}

#[test]
#[ignore = "long"]
fn keyspace_events_of_random_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let is_tried = |command: &&StoreCommand| {
        command.flags.contains("write")
            && is_old(command)
            && !ELSEWHERE.contains(&command.name)
            && !["server", "scripting"].contains(&command.group)
    };
    let table: Vec<&StoreCommand> = commands::all().flat_map(parts).filter(is_tried).collect();
    let by_name = |name: &str| *table.iter().find(|one| one.name == name).expect("it is there");
    let mut told = BTreeMap::<&str, u32>::new();
    let mut differences = vec![];
    redis.send(&request(&["config", "set", "notify-keyspace-events", "EA"]), 1);
    redis.listen("__keyevent@*");
    // These commands emit no events unless they create a consumer.
    let without = ["flushall", "flushdb", "xack", "xautoclaim", "xclaim"];
    let silent = |told: &BTreeMap<&str, u32>| -> Vec<&str> {
        let names = table.iter().map(|command| command.name).filter(|name| !without.contains(name));
        names.filter(|name| told.get(name).is_none_or(|count| *count == 0)).collect()
    };
    // Some commands rarely have an effect, and need more seeds.
    for seed in 0..200 {
        let (rare, is_extra) = (silent(&told), seed >= sized(4, 30));
        if is_extra && rare.is_empty() {
            break;
        }
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut ours = Ours::as_redis_7();
        ours.listen();
        redis.send(&request(&["flushall"]), 1);
        for _ in 0..1500 {
            let command = match rng.random_range(0..12) {
                // Most stream commands have no effect without these two.
                0 => commands::find(b"xadd").expect("it is there"),
                1 => by_name("xgroup|create"),
                2..6 if is_extra => by_name(rare.choose(&mut rng).expect("some are left")),
                _ => *table.choose(&mut rng).expect("a table"),
            };
            let has_one_score = seed % 3 == 0;
            let mut requests = vec![asking(command, has_one_score, &mut rng)];
            // Among different scores, a range of members is unspecified.
            if !has_one_score
                && (command.name.ends_with("lex") || requests[0].contains(&b"BYLEX".to_vec()))
            {
                continue;
            }
            if command.flags.contains("blocking") {
                // Commands do not block in a transaction.
                requests.insert(0, vec![b"multi".to_vec()]);
                requests.push(vec![b"exec".to_vec()]);
            }
            let bytes: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
            let theirs = events(&redis.hear(&bytes, requests.len()));
            ours.send(&bytes);
            let event = |(name, key): (&'static str, Vec<u8>)| {
                (name.to_string(), key.escape_ascii().to_string())
            };
            let mine: Vec<Event> = ours.take_events().into_iter().map(event).collect();
            *told.entry(command.name).or_default() += u32::from(!mine.is_empty());
            // Redis stores a key with an expiry in the past and removes it later.
            let is_past =
                requests[0].iter().any(|word| word.to_ascii_uppercase().ends_with(b"XAT"))
                    && theirs.last().is_some_and(|(name, _)| name == "expire");
            if is_past {
                redis.hear(&request(&["flushall"]), 1);
                ours.send(&request(&["flushall"]));
                ours.take_events();
            } else if mine != theirs {
                differences.push(format!(
                    "seed {seed}: {}\nours:   {mine:?}\ntheirs: {theirs:?}\n",
                    shown(&requests)
                ));
                redis.hear(&request(&["flushall"]), 1);
                ours.send(&request(&["flushall"]));
                ours.take_events();
            }
            if differences.len() >= 40 {
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(silent(&told).is_empty(), "nothing was told of {:?}", silent(&told));
}
