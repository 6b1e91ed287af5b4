//! Runs every command on every key type against Redis and Quorate. Replies and keys must match.
//!
//! Requests are generated from the syntax in the command table, so new commands are covered
//! automatically.

use std::collections::BTreeMap;

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::{
    Value,
    commands::{self, StoreCommand, dump},
};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::redis::{Ours, Redis, is_old},
    differential::{
        replies::{OWN_ANSWERS, is_alike, is_near},
        words::{COUNT, KEYS, Words, bytes, count, parts, split, words},
    },
    redis::{NEWER, SCRIPTS, shown},
};

/// The expiry of all keys, in 2096.
const DEADLINE: &str = "4000000000000";

/// Commands after which the keys differ: SPOP removes random members, and Redis caches PFCOUNT's
/// result.
const OWN_KEYS: [&str; 2] = ["pfcount", "spop"];
/// Commands whose replies are unordered or contain a TTL.
const LOOSE: [&str; 6] = ["pttl", "sdiff", "sinter", "smembers", "sunion", "ttl"];

/// How a command reaches the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Plain,
    OtherDatabase,
    Script,
    Transaction,
}

/// Generates an argument for a placeholder in the syntax.
fn word(name: &str, key: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
    let is_key = name.ends_with("key") || name.starts_with("key");
    let choices: &[&str] = match name {
        // Avoid time-based ids and approximate trimming, which differ between the sides.
        "*" => &["20-*"],
        "~" => &["="],
        _ if name.chars().all(|letter| !letter.is_lowercase()) => return name.into(),
        _ if is_key || ["source", "destination", "dst", "src"].contains(&name) => {
            let any = KEYS.choose(rng).expect("there are keys").0;
            return if rng.random_range(0..3) > 0 { key } else { any }.into();
        }
        "numkeys" | "numfields" => return COUNT.into(),
        "serialized-value" => return dump::encode(b"dumped").to_vec(),
        "element" | "field" | "member" | "member1" | "member2" | "pivot" | "value" => {
            &["a", "2", "x"]
        }
        "group" => &["g"],
        "id" | "last-id" | "lastid" => &["0", "5-1", "7-1"],
        "encoding" => &["u8", "i5"],
        "bit" => &["0", "1"],
        "db" | "destination-db" => &["0", "3"],
        "min" | "max" => &["-", "+", "0", "1"],
        "seconds" => &["500000"],
        "milliseconds" => &["500000000"],
        "unix-time-seconds" => &["5000000000"],
        "unix-time-milliseconds" => &["5000000000000"],
        // Without a star the order stays as it is.
        "pattern" => &["{t}number"],
        "score" | "timeout" | "ttl" | "weight" => &["0"],
        _ => &["0", "1", "2"],
    };
    choices.choose(rng).expect("there are choices").as_bytes().to_vec()
}

/// Generates a command that mostly uses `key`.
pub(crate) fn asking(command: &StoreCommand, key: &str, rng: &mut ChaCha8Rng) -> Words {
    let mut asking: Words = command.name.split('|').map(|word| word.into()).collect();
    let word = |name: &str, rng: &mut ChaCha8Rng| word(name, key, rng);
    // WITHSCORE requires Redis 7.2.
    words(&command.syntax.replace(" [WITHSCORE]", ""), &word, rng, &mut asking);
    count(&mut asking);
    asking
}

pub(crate) fn answers(bytes: &[u8]) -> Vec<Value> {
    let mut decoder = AnswerDecoder::default();
    decoder.buffer().extend_from_slice(bytes);
    std::iter::from_fn(|| decoder.decode().expect("answers")).collect()
}

/// The requests that read the whole content of the keys, given their types.
fn looks(kinds: &[Value]) -> Vec<Words> {
    let look = |((key, _), kind): (&(&str, &str), &Value)| {
        let Value::Simple(kind) = kind else { panic!("{kind:?}") };
        let look = match &kind[..] {
            b"string" => format!("GET {key}"),
            b"list" => format!("LRANGE {key} 0 -1"),
            b"set" => format!("SORT {key} ALPHA"),
            b"hash" => format!("HGETALL {key}"),
            b"zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            b"stream" => format!("XRANGE {key} - +"),
            _ => format!("EXISTS {key}"),
        };
        [split(&look), split(&format!("PEXPIRETIME {key}"))]
    };
    KEYS.iter().zip(kinds).flat_map(look).collect()
}

#[test]
#[ignore = "long"]
fn every_command_matches_redis_on_every_key_type() {
    let Some(mut redis) = Redis::start() else { return };
    let (mut ours, mut rng) = (Ours::as_redis_7(), ChaCha8Rng::seed_from_u64(1));
    let (mut differences, mut done) = (vec![], BTreeMap::<&str, u32>::new());
    let elsewhere = [NEWER, SCRIPTS].concat();
    let table: Vec<_> = commands::all()
        .filter(|it| !it.name.starts_with("evalsha"))
        .filter(is_old)
        .flat_map(parts)
        .filter(|command| command.keys.first > 0 && !elsewhere.contains(&command.name))
        .collect();
    let ways = [Way::Plain, Way::OtherDatabase, Way::Script, Way::Transaction];
    let cases = table.iter().flat_map(|command| KEYS.map(|(key, _)| (*command, key)));
    let cases = cases.flat_map(|(command, key)| ways.map(|way| (command, key, way)));
    for (number, (command, key, way)) in cases.flat_map(|case| [case; 3]).enumerate() {
        let waits = command.flags.contains("blocking");
        // Scripts can call most blocking commands only since Redis 7.2.
        let is_in_script = way == Way::Script && command.group == "stream";
        if waits && way != Way::Transaction && !is_in_script {
            continue;
        }
        let asking = asking(command, key, &mut rng);
        // Outside a soak, only a command that has always failed gets further tries.
        if number % 3 >= sized(1, 3) && done[command.name] > 0 {
            continue;
        }
        let (protocol, database) = (2 + number % 2, u8::from(way == Way::OtherDatabase));
        let begin = ["FLUSHALL", &format!("HELLO {protocol}"), &format!("SELECT {database}")];
        let made = KEYS
            .iter()
            .flat_map(|(key, make)| [split(make), split(&format!("PEXPIREAT {key} {DEADLINE}"))]);
        let mut requests: Vec<Words> = begin.iter().map(|line| split(line)).chain(made).collect();
        let from = requests.len();
        match way {
            Way::Plain | Way::OtherDatabase => requests.push(asking.clone()),
            Way::Script => {
                let eval = [&b"EVAL"[..], b"return redis.pcall(unpack(ARGV))", b"0"];
                let eval = eval.iter().map(|word| word.to_vec());
                requests.push(eval.chain(asking.clone()).collect());
            }
            Way::Transaction => requests.extend([split("MULTI"), asking.clone(), split("EXEC")]),
        }
        let to = requests.len();
        requests.extend(KEYS.map(|(key, _)| split(&format!("TYPE {key}"))));
        let theirs = answers(&redis.send(&bytes(&requests), requests.len()));
        let mine = answers(&ours.send(&bytes(&requests)));
        let looks = looks(&theirs[to..]);
        let held = answers(&redis.send(&bytes(&looks), looks.len()));
        let own = answers(&ours.send(&bytes(&looks)));

        // EXEC wraps the reply in an array.
        let has_failed = |answers: &[Value]| match &answers[to - 1] {
            Value::Array(items) if way == Way::Transaction => {
                matches!(items[..], [Value::Error(_)])
            }
            answer => matches!(answer, Value::Error(_)),
        };
        *done.entry(command.name).or_default() += u32::from(!has_failed(&mine));
        let is_answer_same = match () {
            () if OWN_ANSWERS.contains(&command.name) => has_failed(&mine) == has_failed(&theirs),
            () if LOOSE.contains(&command.name) => {
                mine[from..to].iter().zip(&theirs[from..to]).all(|(a, b)| is_alike(a, b))
            }
            () => mine[from..to] == theirs[from..to],
        };
        let may_differ = OWN_KEYS.contains(&command.name) && !has_failed(&mine);
        let are_keys_same = mine[to..] == theirs[to..]
            && (may_differ || own.iter().zip(&held).all(|(a, b)| is_near(a, b)));
        if !is_answer_same || !are_keys_same {
            let keys = if are_keys_same { "" } else { ", and the keys differ afterwards" };
            let (mine, theirs) = (&mine[from..to], &theirs[from..to]);
            let asked = shown(&[asking]);
            differences
                .push(format!("{way:?} {asked}\nours:   {mine:?}\ntheirs: {theirs:?}{keys}\n"));
        }
    }
    let shown = &differences[..differences.len().min(20)];
    assert!(shown.is_empty(), "{} differ:\n{}", differences.len(), shown.join("\n"));
    for command in table {
        let done = done.get(command.name).copied().unwrap_or_default();
        assert!(done > 0, "{} never did anything", command.name);
    }
}
