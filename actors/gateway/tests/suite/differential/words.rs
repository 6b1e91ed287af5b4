//! The words of random requests, drawn from the syntax in the command table.

use bytes::BytesMut;
use quorate_gateway::resp::encode_command;
use quorate_kvserver::commands::{StoreCommand, dump};
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

pub(crate) type Words = Vec<Vec<u8>>;

/// A key of each type, and the command that makes it.
pub(crate) const KEYS: [(&str, &str); 11] = [
    ("{t}text", "SET {t}text some"),
    ("{t}number", "SET {t}number 12"),
    ("{t}list", "RPUSH {t}list a 2 c"),
    ("{t}set", "SADD {t}set a 2 c"),
    ("{t}hash", "HSET {t}hash a 1 b text"),
    ("{t}board", "ZADD {t}board 0 a 0 b 0 c"),
    ("{t}stream", "XADD {t}stream 5-1 a 1"),
    ("{t}group", "XGROUP CREATE {t}group g 0 MKSTREAM"),
    ("{t}sketch", "PFADD {t}sketch a b"),
    ("{t}places", "GEOADD {t}places 13.361389 38.115556 a 15.087269 37.502669 b"),
    ("{t}none", "DEL {t}none"),
];

/// A placeholder for the number of items that follow.
pub(crate) const COUNT: &[u8] = b"\0count";

/// The groups of the commands on collections.
pub(crate) const COLLECTIONS: [&str; 4] = ["hash", "list", "set", "sorted-set"];

/// The command groups for geospatial indexes and HyperLogLogs.
pub(crate) const PLACES: [&str; 2] = ["geo", "hyperloglog"];

/// The keys of [`word`].
pub(crate) const STRING_KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"{t}1", b"{t}2", b""];

/// The keys of [`stream_word`].
pub(crate) const STREAM_KEYS: [&str; 2] = ["{t}one", "{t}two"];

pub(crate) fn split(line: &str) -> Words {
    line.split(' ').map(|word| word.into()).collect()
}

pub(crate) fn bytes(requests: &[Words]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    requests.iter().for_each(|words| encode_command(words, &mut bytes));
    bytes.to_vec()
}

/// The subcommands of a command, or the command itself.
pub(crate) fn parts(command: &'static StoreCommand) -> &'static [StoreCommand] {
    match command.subcommands {
        [] => std::slice::from_ref(command),
        parts => parts,
    }
}

/// Generates arguments that match a syntax. `word` fills the placeholders.
pub(crate) fn words(
    syntax: &str,
    word: &dyn Fn(&str, &mut ChaCha8Rng) -> Vec<u8>,
    rng: &mut ChaCha8Rng,
    out: &mut Words,
) {
    let mut rest = syntax.trim();
    while !rest.is_empty() {
        // One argument: a word, or all that is in one pair of brackets.
        let (mut depth, mut end) = (0, rest.len());
        for (at, letter) in rest.char_indices() {
            match letter {
                '[' | '<' => depth += 1,
                ']' | '>' => depth -= 1,
                ' ' if depth == 0 => {
                    end = at;
                    break;
                }
                _ => {}
            }
        }
        let argument = &rest[..end];
        rest = rest[end..].trim_start();
        let (inner, is_optional) = match argument.strip_prefix('[') {
            Some(inner) => (inner.strip_suffix(']').unwrap_or(inner), true),
            None => {
                let inner = argument.strip_prefix('<').and_then(|inner| inner.strip_suffix('>'));
                (inner.unwrap_or(argument), false)
            }
        };
        if is_optional && rng.random_range(0..5) < 3 {
            continue;
        }
        let (inner, times) = match inner.strip_suffix("...") {
            Some(inner) => (inner, rng.random_range(1..4)),
            None => (inner, 1),
        };
        for _ in 0..times {
            let (mut depth, mut choices, mut from) = (0, vec![], 0);
            for (at, letter) in inner.char_indices() {
                match letter {
                    '[' | '<' => depth += 1,
                    ']' | '>' => depth -= 1,
                    '|' if depth == 0 => {
                        choices.push(&inner[from..at]);
                        from = at + 1;
                    }
                    _ => {}
                }
            }
            choices.push(&inner[from..]);
            let choice = choices.choose(rng).expect("there is one");
            match choice.contains([' ', '[', '<']) {
                true => words(choice, word, rng, out),
                false => out.push(word(choice, rng)),
            }
        }
    }
}

/// Fills in the key and field counts, and one id per stream.
pub(crate) fn count(asking: &mut Words) {
    let is_key = |word: &Vec<u8>| word.starts_with(b"{t}");
    for at in 0..asking.len() {
        if asking[at] == COUNT {
            let behind = &asking[at + 1..];
            let keys = behind.iter().take_while(|word| is_key(word)).count();
            let is_option =
                |word: &&Vec<u8>| word.len() > 1 && word.iter().all(u8::is_ascii_uppercase);
            let items = behind.iter().take_while(|word| !is_option(word)).count();
            let count = match &asking[0][..] {
                b"hsetex" | b"msetex" | b"geosearch" | b"geosearchstore" => items / 2,
                _ if keys > 0 => keys,
                _ => items,
            };
            asking[at] = count.to_string().into();
        }
    }
    if let Some(at) = asking.iter().position(|word| word == b"STREAMS") {
        // One id per stream.
        let keys = asking[at + 1..].iter().filter(|word| is_key(word)).count();
        asking.resize(at + 1 + 2 * keys, b"0".into());
    }
}

/// Generates an argument for a placeholder in the syntax.
pub(crate) fn word(name: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
    let choose = |from: &[&str], rng: &mut ChaCha8Rng| {
        from.choose(rng).expect("there is a choice").as_bytes().to_vec()
    };
    if name.chars().all(|letter| !letter.is_lowercase()) {
        let lower = rng.random_range(0..4) == 0;
        return if lower { name.to_lowercase().into() } else { name.into() };
    }
    match name {
        _ if name.contains("key") || ["source", "destination"].contains(&name) => {
            STRING_KEYS.choose(rng).expect("there are keys").to_vec()
        }
        "value" | "message" => match rng.random_range(0..4) {
            0 => rng.random_range(-20..200).to_string().into(),
            1 => choose(
                &["", "1.5", "-0.25", "3e3", "ohmytext", "mynewtext", " 1", "9223372036854775807"],
                rng,
            ),
            2 => (0..rng.random_range(0..60)).map(|_| rng.random()).collect(),
            _ => vec![b'x'; rng.random_range(0..70)],
        },
        // Avoid expiries so near that the two sides could disagree.
        "seconds" | "milliseconds" | "unix-time-seconds" | "unix-time-milliseconds" => {
            let near =
                choose(&["-1", "0", "x", "9223372036854775807", "-9223372036854775808"], rng);
            let far =
                [500_000_i64, 900_000, 4_000_000_000, 4_000_000_000_000][rng.random_range(0..4)];
            // Equal relative times give later expiries when sent later. Add jitter so that this
            // never decides a result.
            let far = far + rng.random_range(0..100_000);
            if rng.random_range(0..4) == 0 { near } else { far.to_string().into() }
        }
        "offset" if rng.random_range(0..3) == 0 => {
            choose(&["#0", "#1", "-1", "x", "99999999999"], rng)
        }
        "encoding" => choose(&["u8", "i8", "u1", "i5", "u63", "i64", "u64", "i0", "x", "i16"], rng),
        "bit" => choose(&["0", "1", "2", "x"], rng),
        "ttl" => choose(&["0", "0", "4000000000000", "-1", "x"], rng),
        "serialized-value" => {
            let mut dumped = dump::encode(&word("value", rng)).to_vec();
            if rng.random_range(0..8) == 0 {
                let at = rng.random_range(0..dumped.len());
                dumped[at] ^= 1;
            }
            dumped
        }
        "db" | "destination-db" | "index" | "index1" | "index2" => {
            choose(&["0", "1", "2", "15", "16", "-1", "x"], rng)
        }
        "type" => choose(&["string", "list", "x"], rng),
        "increment" | "decrement" if rng.random_range(0..3) == 0 => choose(
            &["0.1", "-1.25", "1e2", "inf", "x", "", "9223372036854775807", "-9223372036854775808"],
            rng,
        ),
        _ if rng.random_range(0..12) == 0 => choose(&["x", "", "9223372036854775808"], rng),
        _ => rng.random_range(-9..40).to_string().into(),
    }
}

/// The keys of a group, which is one of [`COLLECTIONS`].
pub(crate) fn collection_keys(group: &str) -> [String; 3] {
    [1, 2, 3].map(|number| format!("{{t}}{group}{number}"))
}

/// `has_one_score` gives all sorted set members the same score, which lexicographic order requires.
pub(crate) fn collection_word(
    group: &str,
    name: &str,
    has_one_score: bool,
    rng: &mut ChaCha8Rng,
) -> Vec<u8> {
    if name.chars().all(|letter| !letter.is_lowercase()) {
        return name.into();
    }
    let long = "x".repeat(65);
    let choices: &[&str] = match name {
        "key" | "source" | "destination" | "dst" | "src" => {
            let other = COLLECTIONS.choose(rng).expect("there are some");
            let is_other = !has_one_score && rng.random_range(0..20) == 0;
            let group = if is_other { other } else { group };
            return collection_keys(group)
                .choose(rng)
                .expect("there are three")
                .as_bytes()
                .to_vec();
        }
        "field" | "member" | "element" | "pivot" => {
            &["a", "b", "c", "d", "ab", "1", "2", "-7", "10", "", &long]
        }
        "value" => &["1", "-5", "2.5", "text", "", "1234567", &long],
        "score" | "increment" if has_one_score => &["0"],
        "score" | "weight" | "increment" => {
            &["1", "2", "3", "-1", "0", "2.5", "-0.25", "1e3", "inf", "-inf", "x", "nan", " 1"]
        }
        "min" | "max" => &[
            "-inf", "+inf", "(1", "1", "3", "(2.5", "-", "+", "[a", "(b", "[c", "[", "0", "-1",
            "2", "x",
        ],
        "timeout" => &["0", "0.5", "3", "x", "-1", "nan"],
        "cursor" => &["0", "0", "0", "x"],
        "pattern" => &["*", "a*", "[ab1]", "?", ""],
        "numkeys" => &["1", "1", "2", "2", "3", "0", "x"],
        // START, STOP, COUNT and all other numbers.
        _ => &["0", "1", "2", "3", "5", "-1", "-2", "-3", "-100", "x"],
    };
    choices.choose(rng).expect("there are some").as_bytes().to_vec()
}

/// Avoids the extreme longitudes and latitudes, where Redis misses nearby points.
pub(crate) fn place_word(group: &str, name: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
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
        "count" | "numvertices" => &["1", "2", "3", "10", "0", "-1", "x"],
        _ => panic!("{name}"),
    };
    choices.choose(rng).expect("there are some").as_bytes().to_vec()
}

pub(crate) fn stream_word(name: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
    let choices: &[&str] = match name {
        // Avoid approximate trimming, which Redis does by whole nodes. Avoid time-based ids, which
        // differ between servers.
        "~" => &["="],
        "*" => &["20-*"],
        _ if name.chars().all(|letter| !letter.is_lowercase()) => return name.into(),
        "key" if rng.random_range(0..30) == 0 => &["{t}string", "{t}none"],
        "key" => &STREAM_KEYS,
        "group" => &["g", "g", "h", "none"],
        "consumer" => &["a", "a", "b", "c"],
        "id" | "lastid" | "last-id" | "max-deleted-id" => &[
            "1-1", "1-2", "2-1", "2", "3-*", "3-1", "4-1", "5-0", "0", "0-0", ">", ">", ">", "$",
            "x", "-", "9-9-9",
        ],
        "start" | "end" => {
            &["-", "+", "-", "+", "-", "+", "1", "2", "3-0", "(2", "(1-1", "(", "x", "(-"]
        }
        "min-idle-time" => &["0", "0", "0", "100000000", "-1", "x"],
        "ms" | "unix-time-milliseconds" => &["0", "1000000", "x", "-5"],
        "milliseconds" => &["0", "5", "x", "-1"],
        "field" | "value" => {
            &["f", "", "12", "long enough to be packed in another way, it has more than 64 bytes"]
        }
        "threshold" => &["3", "5", "1", "2-1", "0", "x", "-1"],
        _ => &["0", "1", "2", "3", "5", "-1", "x"],
    };
    choices.choose(rng).expect("there are some").as_bytes().to_vec()
}
