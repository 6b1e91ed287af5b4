//! Generates random commands and arguments.

use std::collections::BTreeSet;

use quorate_kvserver::{
    Value,
    commands::{self, StoreCommand},
};
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    Server, Step, Way, load, may_wait,
    meant::AVOIDED,
    script_texts,
    words::{
        COLLECTIONS, COUNT, KEYS, PLACES, Words, bytes, collection_word, count, parts, place_word,
        split, stream_word, word, words,
    },
};

/// Boundary values and malformed numbers.
const LIMITS: [&str; 19] = [
    "",
    "x",
    "-0",
    "+1",
    "01",
    " 1",
    "1 ",
    "1e3",
    "1e400",
    "-1e400",
    "1e-400",
    "nan",
    "inf",
    "-inf",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "18446744073709551616",
    "4294967296",
];

/// Like C, Redis sometimes accepts these and hexadecimal strings as numbers. Quorate rejects them.
const LENIENT: [&str; 4] = ["", "+1", "01", " 1"];

/// The commands that Valkey has brought or extended.
pub(crate) const OF_VALKEY: [&str; 14] = [
    "delifeq",
    "geoadd",
    "geosearch",
    "geosearchstore",
    "hexpire",
    "hgetdel",
    "hgetex",
    "hpersist",
    "hscan",
    "hsetex",
    "httl",
    "msetex",
    "set",
    "zscan",
];

/// The options that only Valkey has, and those that only Redis has, each with what remains of the syntax.
const VALKEY_OPTIONS: [(&str, &str); 3] = [
    ("[NX|XX] [FNX", "[FNX"),
    (" [NOSCORES]", ""),
    ("|BYPOLYGON numvertices <longitude latitude...>", ""),
];
const REDIS_OPTIONS: [(&str, &str); 1] = [("|IFNE value|IFDEQ digest|IFDNE digest", "")];
/// Changes to the syntax for both. [`Generator::idempotent`] has the producers.
const REPLACED: [(&str, &str); 4] = [
    (" [IDMPAUTO producer|IDMP producer message]", ""),
    ("producer message id", "producer message future-id"),
    ("numvertices ", "numvertices longitude latitude longitude latitude "),
    ("BYFLOAT increment|BYINT increment", "BYFLOAT increment|BYINT increment|BYINT decrement"),
];
/// A Unix time in milliseconds. After an entry of this time, ids do not depend on the clock.
const FUTURE: &str = "4000000000000";

/// The commands that a server knows.
pub(crate) fn names(server: &mut dyn Server) -> BTreeSet<String> {
    let list = server.ask(0, &bytes(&[split("COMMAND LIST")]), 1).remove(0);
    let Value::Array(names) = list else { panic!("{list:?}") };
    let name = |name| match name {
        Value::Bulk(name) => String::from_utf8_lossy(&name).into_owned(),
        other => panic!("{other:?}"),
    };
    names.into_iter().map(name).collect()
}

/// Generates random steps.
pub(crate) struct Generator {
    /// Names, groups and syntax.
    table: Vec<[&'static str; 3]>,
    is_valkey: bool,
    /// A Redis dump of each type.
    dumped: Vec<Vec<u8>>,
    /// Pairs of a script command and its script.
    pub(super) scripts: Vec<(&'static str, String)>,
}

impl Generator {
    /// Draws from the commands that the server knows, or from those of them that `only` names.
    pub(crate) fn new(redis: &mut dyn Server, is_valkey: bool, only: Option<&[&str]>) -> Generator {
        let known = names(redis);
        let is_tried = |command: &&StoreCommand| {
            known.contains(command.name)
                && !is_elsewhere(command.name)
                && only.is_none_or(|only| only.contains(&command.name))
        };
        let table = commands::all().flat_map(parts).filter(is_tried);
        let table = table.map(|command| [command.name, command.group, command.syntax]);
        let mut requests: Vec<Words> = KEYS.iter().map(|(_, make)| split(make)).collect();
        requests.extend(KEYS.map(|(key, _)| split(&format!("DUMP {key}"))));
        let dumped = redis.ask(0, &bytes(&requests), requests.len());
        let dumped = dumped.into_iter().filter_map(|value| match value {
            Value::Bulk(dumped) => Some(dumped.to_vec()),
            _ => None,
        });
        let mut scripts =
            ["call", "pcall", "reads"].map(|name| ("FCALL", name.to_string())).to_vec();
        scripts.push(("FCALL_RO", "reads".into()));
        for script in script_texts() {
            let loaded = redis.ask(0, &bytes(&[load(&script)]), 1).remove(0);
            let Value::Bulk(sum) = loaded else { panic!("{loaded:?}") };
            let sum = String::from_utf8_lossy(&sum).into_owned();
            let ways =
                [("EVAL", &script), ("EVAL_RO", &script), ("EVALSHA", &sum), ("EVALSHA_RO", &sum)];
            scripts.extend(ways.map(|(name, script)| (name, script.clone())));
        }
        Generator {
            table: table.chain(OWN).collect(),
            is_valkey,
            dumped: dumped.collect(),
            scripts,
        }
    }

    fn word(&self, group: &str, name: &str, rng: &mut ChaCha8Rng) -> Vec<u8> {
        let is_key = name.ends_with("key") || name.starts_with("key");
        if is_key || ["source", "destination", "dst", "src"].contains(&name) {
            return key(group, rng).into();
        }
        let is_time = ["seconds", "time", "ttl", "ms"].iter().any(|part| name.contains(part));
        let any = |choices: &[&str], rng: &mut ChaCha8Rng| -> Vec<u8> {
            choices.choose(rng).expect("there are choices").as_bytes().to_vec()
        };
        match name {
            "*" => any(&["20-*"], rng),
            "~" => any(&["="], rng),
            _ if name.chars().all(|letter| !letter.is_lowercase()) => name.into(),
            "future-id" => format!("{FUTURE}-{}", rng.random_range(0..3)).into(),
            // Redis answers SET twice if it has GET and a digest of another length. The first is that of `12`.
            "digest" => any(&["7ecd2e572c949f74", "7ECD2E572C949F74", "0000000000000000"], rng),
            "bound" => any(&["0", "5", "13", "-3", "20", "12.5", "x", "inf"], rng),
            "decrement" if rng.random_range(0..4) > 0 => {
                any(&["1", "-20", "9223372036854775807"], rng)
            }
            "value" if group == "string" && rng.random_range(0..4) == 0 => {
                any(&["some", "12"], rng)
            }
            "numkeys" | "numfields" | "numids" | "numvertices" if rng.random_range(0..10) > 0 => {
                COUNT.into()
            }
            "serialized-value" if rng.random_range(0..10) > 0 => {
                self.dumped.choose(rng).expect("keys were dumped").clone()
            }
            // Redis rounds numbers without a short exact binary representation.
            "increment" if !COLLECTIONS[2..].contains(&group) => {
                any(&["1", "-7", "0.5", "-2.5", "x", "", "nan"], rng)
            }
            "cursor" => any(&["0", "0", "x"], rng),
            "db" | "destination-db" | "index1" | "index2" => any(&["0", "1", "1", "-1", "x"], rng),
            "unix-time-seconds" | "seconds" | "milliseconds" | "unix-time-milliseconds" => {
                // Valkey's fields may live beyond the year 10,000.
                let (time, digits) =
                    (word(name, rng), if name.contains("milli") { 13 } else { 10 });
                if self.is_valkey && time.len() > digits { b"x".into() } else { time }
            }
            _ if !is_time && rng.random_range(0..15) == 0 => {
                let limit = any(&LIMITS, rng);
                let is_lenient = ["sorted-set", "geo", "stream"].contains(&group);
                if is_lenient && LENIENT.iter().any(|word| word.as_bytes() == limit) {
                    b"x".into()
                } else {
                    limit
                }
            }
            _ if COLLECTIONS.contains(&group) => collection_word(group, name, false, rng),
            _ if PLACES.contains(&group) => place_word(group, name, rng),
            _ if group == "stream" => stream_word(name, rng),
            _ => word(name, rng),
        }
    }

    pub(super) fn command(&self, rng: &mut ChaCha8Rng) -> Words {
        let [name, group, syntax] = *self.table.choose(rng).expect("a table");
        let mut asking: Words = name.split('|').map(|word| word.into()).collect();
        let word = |name: &str, rng: &mut _| self.word(group, name, rng);
        let foreign = if self.is_valkey { &REDIS_OPTIONS[..] } else { &VALKEY_OPTIONS };
        let replace = |syntax: String, (old, new): &(&str, &str)| syntax.replace(old, new);
        words(
            &foreign.iter().chain(&REPLACED).fold(syntax.into(), replace),
            &word,
            rng,
            &mut asking,
        );
        count(&mut asking);
        if rng.random_range(0..50) == 0 && asking.len() > name.split('|').count() {
            asking.pop();
        }
        asking
    }

    /// Commands of an idempotent producer.
    fn idempotent(rng: &mut ChaCha8Rng) -> Vec<Words> {
        let key = key("stream", rng);
        let mut add = || {
            let [producer, message] = [(); 2].map(|()| rng.random_range(0..3));
            split(&match rng.random() {
                true => format!("xadd {key} IDMP {producer} {message} * f v"),
                false => format!("xadd {key} IDMPAUTO {producer} MAXLEN 5 * f {message}"),
            })
        };
        vec![split(&format!("xadd {key} {FUTURE}-0 f v")), add(), add()]
    }

    /// Commands that leave a stream with pending and released entries.
    fn deliveries(rng: &mut ChaCha8Rng) -> Vec<Words> {
        let key = key("stream", rng);
        let lines = [
            "DEL K",
            "XADD K 1-1 f v",
            "XADD K 2-0 f v",
            "XADD K 2-1 f v",
            "XADD K 3-1 f v",
            "XADD K 5-0 f v",
        ];
        let more = [
            "XGROUP CREATE K g 0",
            "XGROUP CREATE K h 2",
            "XREADGROUP GROUP g a COUNT 3 STREAMS K >",
            "XREADGROUP GROUP h b COUNT 2 STREAMS K >",
            "XACK K g 2-0",
            "XNACK K g FAIL IDS 1 2-1",
        ];
        let lines =
            lines.into_iter().chain(more.into_iter().filter(|_| rng.random_range(0..4) > 0));
        lines.map(|line| split(&line.replace(" K", &format!(" {key}")))).collect()
    }

    pub(crate) fn step(&self, rng: &mut ChaCha8Rng) -> Step {
        let mut step = Step {
            protocol: rng.random_range(2..=3),
            database: u8::from(rng.random_range(0..3) == 0),
            is_limited: rng.random_range(0..10) == 0,
            ..Step::default()
        };
        if rng.random_range(0..6) == 0 {
            // Recreate a key, so that every type stays present.
            let (key, make) = KEYS.choose(rng).expect("there are keys");
            step.commands = vec![split(&format!("DEL {key}")), split(make)];
            return step;
        }
        if !self.is_valkey && rng.random_range(0..25) == 0 {
            step.commands =
                if rng.random() { Self::idempotent(rng) } else { Self::deliveries(rng) };
            return Step { way: Way::Transaction, is_limited: false, ..step };
        }
        step.way = match rng.random_range(0..13) {
            12 => Way::Discarded,
            10.. => Way::Watched(KEYS[0].0.into()),
            0..5 => Way::Pipeline,
            5..8 => Way::Transaction,
            _ => {
                let (name, script) = self.scripts.choose(rng).expect("there are some");
                Way::Script(name, script.clone())
            }
        };
        step.commands = (0..rng.random_range(1..4)).map(|_| self.command(rng)).collect();
        let is_key = |word: &&Vec<u8>| word.starts_with(b"{t}");
        if let Way::Watched(key) = &mut step.way
            && let Some(word) = step.commands[0].iter().find(is_key)
        {
            *key = String::from_utf8_lossy(word).into_owned();
        }
        if step.commands.iter().any(may_wait) {
            // Commands do not block in a transaction.
            step.way = Way::Transaction;
        }
        AVOIDED.iter().for_each(|(_, avoid)| avoid(&mut step));
        step
    }
}

/// Picks a key. Two times out of three, its type suits this command group.
pub(super) fn key(group: &str, rng: &mut ChaCha8Rng) -> &'static str {
    let own: &[&str] = match group {
        "string" | "bitmap" => &["{t}text", "{t}number"],
        "list" => &["{t}list"],
        "set" => &["{t}set"],
        "hash" => &["{t}hash"],
        "sorted-set" => &["{t}board"],
        "stream" => &["{t}stream", "{t}group"],
        "hyperloglog" => &["{t}sketch"],
        "geo" => &["{t}places"],
        _ => &[],
    };
    match own.choose(rng) {
        Some(own) if rng.random_range(0..3) > 0 => own,
        _ => KEYS.choose(rng).expect("there are keys").0,
    }
}

/// Whether `command` is the named command or one of its subcommands.
pub(crate) fn is_of(command: &str, name: &str) -> bool {
    command.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

/// Commands that the store does not know.
const OWN: [[&str; 3]; 4] = [
    ["echo", "connection", "message"],
    ["ping", "connection", "[message]"],
    ["script|exists", "scripting", "sha1..."],
    ["unwatch", "transactions", ""],
];

/// Commands that are not generated from the command table, each with the reason.
const ELSEWHERE: [(&str, &[&str]); 4] = [
    (
        "They are about connections and nodes",
        &[
            "asking",
            "auth",
            "client",
            "cluster",
            "command",
            "info",
            "latency",
            "module",
            "monitor",
            "psubscribe",
            "publish",
            "pubsub",
            "punsubscribe",
            "quit",
            "readonly",
            "readwrite",
            "reset",
            "role",
            "slowlog",
            "spublish",
            "ssubscribe",
            "subscribe",
            "sunsubscribe",
            "time",
            "unsubscribe",
            "wait",
            "waitaof",
        ],
    ),
    ("They are ways to run others", &["eval", "eval_ro", "fcall", "fcall_ro"]),
    ("They would change what others answer: redis.rs, users.rs", &["acl", "config"]),
    ("functions.rs", &["function"]),
];

pub(crate) fn is_elsewhere(command: &str) -> bool {
    ELSEWHERE.iter().any(|(_, names)| names.iter().any(|name| is_of(command, name)))
}
