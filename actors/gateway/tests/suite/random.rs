//! Runs random sequences of all commands on all key types against Redis and Quorate. Replies and
//! keys must match after each step.
//!
//! `QUORATE_RANDOM=100000` sets the number of commands, and `QUORATE_SEED=n` the first seed. A
//! failing sequence is shrunk and printed as redis-cli input.

mod generator;
mod meant;

use std::collections::BTreeMap;

use quorate_kvserver::{Value, commands};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use self::{
    generator::{Generator, is_elsewhere, is_of, names},
    meant::{ANSWERS, PARTING},
};
use crate::{
    collections::{self, UNORDERED},
    common::redis::{Ours, Redis},
    redis::Words,
    streams,
    types::{KEYS, OWN_ANSWERS, answers, bytes, is_alike, split},
};

/// The number of steps before both sides are reset.
const STEPS: usize = 120;

/// A user who may use some of the keys.
const USER: &str =
    "ACL SETUSER some on nopass +@all &* ~{t}text ~{t}list ~{t}board ~{t}group ~{t}none";

/// Runs the commands in its arguments with `redis.call` or `redis.pcall`. Each is prefixed with its
/// word count.
const SCRIPT: &str = "local r,i={},1 while ARGV[i] do local n=tonumber(ARGV[i]) \
                      r[#r+1]=redis.call(unpack(ARGV,i+1,i+n)) i=i+n+1 end return r";

/// The same script as a function library.
const LIBRARY: &str = "#!lua name=random\nlocal function run(call, words) local r,i={},1 while words[i] do \
    local n=tonumber(words[i]) r[#r+1]=call(unpack(words,i+1,i+n)) i=i+n+1 end return r end \
    local function try(_, words) return run(redis.pcall, words) end \
    redis.register_function('call', function(_, words) return run(redis.call, words) end) \
    redis.register_function('pcall', try) \
    redis.register_function{function_name='reads', callback=try, flags={'no-writes'}}";

fn script_texts() -> [String; 2] {
    [SCRIPT.into(), SCRIPT.replace("redis.call", "redis.pcall")]
}

fn load(script: &str) -> Words {
    ["SCRIPT", "LOAD", script].map(|word| word.into()).into()
}

/// The setup requests for both sides.
fn beginning() -> Vec<Words> {
    let begin = ["HELLO 2 AUTH default x", "SELECT 0", "FLUSHALL", USER];
    let makes = KEYS.iter().map(|(_, make)| *make);
    let mut requests: Vec<Words> = begin.into_iter().chain(makes).map(split).collect();
    requests.push(["FUNCTION", "LOAD", "REPLACE", LIBRARY].map(|word| word.into()).into());
    requests.extend(script_texts().map(|script| load(&script)));
    requests
}

/// How commands get to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Way {
    Pipeline,
    Transaction,
    /// A transaction that ends with DISCARD.
    Discarded,
    /// The first command runs between WATCH and MULTI.
    Watched(String),
    /// The command that runs a script, and the script.
    Script(&'static str, String),
}

/// Commands that are sent together.
#[derive(Clone, Debug)]
struct Step {
    protocol: u8,
    database: u8,
    is_limited: bool,
    way: Way,
    commands: Vec<Words>,
}

impl Step {
    /// The requests that select the protocol, user and database.
    fn place(&self) -> [Words; 2] {
        let user = if self.is_limited { "some" } else { "default" };
        let hello = format!("HELLO {} AUTH {user} x", self.protocol);
        [split(&hello), split(&format!("SELECT {}", self.database))]
    }

    fn requests(&self) -> Vec<Words> {
        let mut commands = self.commands.clone();
        match &self.way {
            Way::Pipeline => {}
            Way::Transaction => {
                commands.insert(0, split("MULTI"));
                commands.push(split("EXEC"));
            }
            Way::Discarded => {
                commands.insert(0, split("MULTI"));
                commands.push(split("DISCARD"));
            }
            Way::Watched(key) => {
                commands.insert(1.min(commands.len()), split("MULTI"));
                commands.insert(0, split(&format!("WATCH {key}")));
                commands.push(split("EXEC"));
            }
            Way::Script(name, script) => {
                let mut eval: Words = [name, &script[..], "0"].map(|word| word.into()).into();
                for command in commands {
                    eval.push(command.len().to_string().into());
                    eval.extend(command);
                }
                return vec![eval];
            }
        }
        commands
    }

    /// Pairs each command with the replies of both sides. A reply without a command of its own gets
    /// a label.
    fn pairs<'a>(
        &'a self,
        ours: &'a [Value],
        theirs: &'a [Value],
    ) -> Vec<(String, &'a Value, &'a Value)> {
        let requests = self.requests();
        let all = requests.iter().zip(ours).zip(theirs);
        let mut pairs = vec![];
        for ((request, ours), theirs) in all {
            let is_last = pairs.len() + 1 == requests.len();
            let inner = match (&self.way, ours, theirs) {
                (Way::Pipeline, ..) => None,
                (_, Value::Array(ours), Value::Array(theirs))
                    if is_last && ours.len() == theirs.len() =>
                {
                    Some((ours, theirs))
                }
                _ => None,
            };
            match inner {
                None => pairs.push((name(request), ours, theirs)),
                Some((ours, theirs)) => {
                    let from = if let Way::Watched(_) = self.way { 1 } else { 0 };
                    let names = self.commands.iter().skip(from).map(name);
                    pairs.extend(names.zip(ours).zip(theirs).map(|((n, a), b)| (n, a, b)));
                    break;
                }
            }
        }
        pairs
    }
}

/// The full command name of a request, such as `xgroup|create`.
fn name(words: &Words) -> String {
    let args: Vec<bytes::Bytes> = words.iter().map(|word| word.clone().into()).collect();
    match args.first().and_then(|name| commands::find(name)) {
        Some(command) => command.part(&args).name.into(),
        None => String::from_utf8_lossy(&words[0]).to_lowercase(),
    }
}

/// A mismatch in a step.
#[derive(Clone, Debug)]
struct Difference {
    /// Identifies the mismatch, also after shrinking.
    kind: String,
    ours: String,
    theirs: String,
}

fn has_error(value: &Value, beginning: &str) -> bool {
    matches!(value, Value::Error(text) if text.starts_with(beginning.as_bytes()))
}

/// Normalizes the unspecified parts of a reply.
fn settled(name: &str, group: &str, value: &Value) -> Value {
    let mut value = value.clone();
    if UNORDERED.contains(&name) {
        collections::sort(&mut value, ["hgetall", "hscan", "zscan"].contains(&name));
    }
    if let Value::Array(found) = &mut value
        && ["georadius", "geosearch"].iter().any(|beginning| name.starts_with(beginning))
    {
        found.sort_by_key(|one| format!("{one:?}"));
    }
    match group {
        "stream" => streams::settled(value),
        "sorted-set" | "geo" => with_numbers(value),
        _ => value,
    }
}

/// Parses numbers, because their format varies: Redis 7.0 prints 17 digits, and 7.2 only as many as
/// needed.
fn with_numbers(value: Value) -> Value {
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
    match value {
        Value::Bulk(text) => number(&text).map_or(Value::Bulk(text), Value::Double),
        Value::Array(items) => Value::Array(items.into_iter().map(with_numbers).collect()),
        value => value,
    }
}

/// The kind of a difference that is [`PARTING`].
const PARTED: &str = "";

fn is_one_number(ours: &Value, theirs: &Value) -> bool {
    let double = |value: &Value| match with_numbers(value.clone()) {
        Value::Double(number) => Some(number),
        _ => None,
    };
    double(ours).is_some() && double(ours) == double(theirs)
}

/// Whether two replies to a command are equivalent.
fn is_same(name: &str, ours: &Value, theirs: &Value) -> bool {
    let is_part = |value: &Value| match value {
        Value::Array(items) => items.first().is_some_and(|next| *next != Value::bulk("0")),
        _ => false,
    };
    let command = name.split('|').next().and_then(|name| commands::find(name.as_bytes()));
    let group = command.map_or("", |command| command.group);
    match name {
        _ if ours == theirs => true,
        _ if ANSWERS.iter().any(|(_, is_meant)| is_meant(ours, theirs)) => true,
        _ if OWN_ANSWERS.contains(&name) => has_error(ours, "") == has_error(theirs, ""),
        _ if name.ends_with("scan") && (is_part(ours) || is_part(theirs)) => true,
        _ if name.ends_with("ttl") || name.ends_with("time") => is_alike(ours, theirs),
        _ => settled(name, group, ours) == settled(name, group, theirs),
    }
}

/// Redis and Quorate, which receive the same requests.
struct Both {
    redis: Redis,
    ours: Ours,
    /// For a divided store: the size above which values count as large.
    small_bytes_max: Option<u64>,
    /// How often each command did something.
    done: BTreeMap<String, u32>,
    /// How often a difference was [`PARTING`].
    parted: u32,
}

impl Both {
    /// Encodes requests. For a divided store the keys lose their hash tag, and spread over all groups.
    fn bytes(&self, requests: &[Words]) -> Vec<u8> {
        let mut bytes = bytes(requests);
        for at in (0..bytes.len()).filter(|_| self.small_bytes_max.is_some()) {
            if bytes[at..].starts_with(b"{t}") {
                bytes[at..at + 3].copy_from_slice(b"<t>");
            }
        }
        bytes
    }

    fn ask(&mut self, requests: &[Words]) -> (Vec<Value>, Vec<Value>) {
        let bytes = self.bytes(requests);
        let theirs = self.redis.send(&bytes, requests.len());
        (answers(&self.ours.send(&bytes)), answers(&theirs))
    }

    fn begin(&mut self) {
        self.ours = self.small_bytes_max.map_or_else(Ours::new, Ours::divided);
        let (ours, theirs) = self.ask(&beginning());
        assert!(
            !ours.iter().chain(&theirs).any(|answer| has_error(answer, "")),
            "{ours:?} {theirs:?}"
        );
    }

    /// Compares the keys in both databases.
    fn keys_differ(&mut self) -> Option<Difference> {
        self.ask(&[split("HELLO 3 AUTH default x")]);
        for database in 0..2 {
            let types = KEYS.map(|(key, _)| split(&format!("TYPE {key}")));
            let select = [split(&format!("SELECT {database}"))];
            let (mut ours, mut theirs) = self.ask(&[&select[..], &types].concat());
            ours.remove(0);
            theirs.remove(0);
            let looks: Vec<Words> =
                KEYS.iter().zip(&ours).flat_map(|((key, _), kind)| looks(key, kind)).collect();
            if ours == theirs {
                (ours, theirs) = self.ask(&looks);
            }
            let differ =
                ours.iter().zip(&theirs).zip(&looks).find(
                    |((ours, theirs), look)| !match &look[0][..] {
                        b"GET" => without_count(ours) == without_count(theirs),
                        _ => is_same(&name(look), ours, theirs),
                    },
                );
            if let Some(((ours, theirs), look)) = differ {
                let kind = "the keys differ".to_string();
                let ours = format!("{ours:?} to {} in database {database}", typed(look));
                return Some(Difference { kind, ours, theirs: format!("{theirs:?}") });
            }
        }
        None
    }

    /// Runs a step on both sides and returns any difference.
    fn step(&mut self, step: &Step) -> Option<Difference> {
        let mut requests = step.place().to_vec();
        let from = requests.len();
        requests.extend(step.requests());
        let (ours, theirs) = self.ask(&requests);
        for (request, answer) in requests.iter().zip(&ours) {
            *self.done.entry(name(request)).or_default() += u32::from(!has_error(answer, ""));
        }
        for (name, ours, theirs) in step.pairs(&ours[from..], &theirs[from..]) {
            let parts = PARTING.iter().any(|(_, is_meant)| is_meant(&name, ours, theirs));
            if parts || !is_same(&name, ours, theirs) {
                self.parted += u32::from(parts);
                let kind = if parts { PARTED.into() } else { name };
                let (ours, theirs) = (format!("{ours:?}"), format!("{theirs:?}"));
                return Some(Difference { kind, ours, theirs });
            }
            *self.done.entry(name).or_default() += u32::from(!has_error(ours, ""));
        }
        self.keys_differ()
    }

    /// Runs the steps from the initial state. Returns the first difference and its index.
    fn run(&mut self, steps: &[Step]) -> Option<(usize, Difference)> {
        self.begin();
        for (at, step) in steps.iter().enumerate() {
            if let Some(found) = self.step(step) {
                return Some((at, found));
            }
        }
        self.exchange().map(|found| (steps.len().saturating_sub(1), found))
    }

    /// Restores Quorate's dumps in Redis and returns any difference.
    fn exchange(&mut self) -> Option<Difference> {
        let mut restore = vec![];
        for database in 0..2 {
            let begin = ["HELLO 2 AUTH default x".into(), format!("SELECT {database}")];
            let looks = KEYS
                .iter()
                .flat_map(|(key, _)| [format!("DUMP {key}"), format!("PEXPIRETIME {key}")]);
            let requests: Vec<Words> =
                begin.into_iter().chain(looks).map(|line| split(&line)).collect();
            restore.extend_from_slice(&requests[..2]);
            let answers = answers(&self.ours.send(&self.bytes(&requests)));
            for ((key, _), answers) in KEYS.iter().zip(answers[2..].chunks(2)) {
                if let [Value::Bulk(dumped), Value::Integer(until)] = answers {
                    let mut words =
                        split(&format!("RESTORE {key} {} dumped REPLACE ABSTTL", until.max(&0)));
                    words[3] = dumped.to_vec();
                    restore.push(words);
                }
            }
        }
        let answers = answers(&self.redis.send(&self.bytes(&restore), restore.len()));
        let refused = answers.iter().position(|answer| has_error(answer, ""));
        let refused = refused.map(|at| Difference {
            kind: "Redis restores what we have dumped".into(),
            ours: typed(&restore[at]),
            theirs: format!("{:?}", answers[at]),
        });
        refused.or_else(|| self.keys_differ())
    }

    /// The shortest sequence that shows the same kind of difference.
    fn shrink(&mut self, mut steps: Vec<Step>, mut found: Difference) -> (Vec<Step>, Difference) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            let mut size = steps.len();
            while size > 0 {
                let mut at = 0;
                while at < steps.len() {
                    let mut fewer = steps.clone();
                    fewer.drain(at..(at + size).min(steps.len()));
                    at = if self.takes(&mut steps, fewer, &mut found) { at } else { at + size };
                }
                size /= 2;
            }
            for at in 0..steps.len() {
                for simpler in simpler(steps.get(at)) {
                    let mut changed = steps.clone();
                    changed[at] = simpler;
                    if self.takes(&mut steps, changed, &mut found) {
                        has_changed = true;
                        break;
                    }
                }
            }
        }
        (steps, found)
    }

    fn takes(&mut self, steps: &mut Vec<Step>, other: Vec<Step>, found: &mut Difference) -> bool {
        match self.run(&other) {
            Some((at, difference)) if difference.kind == found.kind => {
                *steps = other[..=at].to_vec();
                *found = difference;
                true
            }
            _ => false,
        }
    }
}

/// Returns simpler variants of a step.
fn simpler(step: Option<&Step>) -> Vec<Step> {
    let Some(step) = step else { return vec![] };
    let mut simpler = vec![];
    if step.way != Way::Pipeline {
        simpler.push(Step { way: Way::Pipeline, ..step.clone() });
    }
    if step.protocol == 3 {
        simpler.push(Step { protocol: 2, ..step.clone() });
    }
    if step.is_limited {
        simpler.push(Step { is_limited: false, ..step.clone() });
    }
    if step.database == 1 {
        simpler.push(Step { database: 0, ..step.clone() });
    }
    for (at, command) in step.commands.iter().enumerate() {
        let mut fewer = step.clone();
        fewer.commands.remove(at);
        simpler.push(fewer);
        for word in 1..command.len() {
            let mut fewer = step.clone();
            fewer.commands[at].remove(word);
            simpler.push(fewer);
        }
    }
    // Blocking commands would block outside a transaction or script.
    let waits = |step: &Step| step.way == Way::Pipeline && step.commands.iter().any(may_wait);
    simpler.retain(|step| !waits(step));
    simpler
}

fn may_wait(words: &Words) -> bool {
    commands::find(&words[0]).is_some_and(|command| command.flags.contains("blocking"))
}

/// Strips the PFCOUNT result that Redis caches in a HyperLogLog.
fn without_count(value: &Value) -> Value {
    match value {
        Value::Bulk(text) if text.starts_with(b"HYLL") && text.len() >= 16 => {
            Value::Bulk([&text[..8], &text[16..]].concat().into())
        }
        value => value.clone(),
    }
}

/// The requests that read the whole content of a key of this type.
fn looks(key: &str, kind: &Value) -> Vec<Words> {
    let Value::Simple(kind) = kind else { panic!("{kind:?}") };
    let look = match &kind[..] {
        b"string" => format!("GET {key}"),
        b"list" => format!("LRANGE {key} 0 -1"),
        b"set" => format!("SMEMBERS {key}"),
        b"hash" => format!("HGETALL {key}"),
        b"zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        b"stream" => format!("XINFO STREAM {key} FULL COUNT 0"),
        _ => return vec![],
    };
    vec![split(&look), split(&format!("PEXPIRETIME {key}"))]
}

/// A request as redis-cli reads it.
fn typed(words: &Words) -> String {
    let word = |word: &Vec<u8>| {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"{}+-.:_*>$|".contains(byte);
        match !word.is_empty() && word.iter().all(is_plain) {
            true => String::from_utf8_lossy(word).into_owned(),
            false => format!("\"{}\"", word.escape_ascii()),
        }
    };
    words.iter().map(word).collect::<Vec<_>>().join(" ")
}

/// The redis-cli input that reproduces a difference.
fn script(steps: &[Step]) -> String {
    let mut lines = vec![];
    let mut place = [split("HELLO 2 AUTH default x"), split("SELECT 0")];
    for step in steps {
        for (before, now) in place.iter_mut().zip(step.place()) {
            if *before != now {
                lines.push(typed(&now));
                *before = now;
            }
        }
        lines.extend(step.requests().iter().map(typed));
    }
    lines.join("\n")
}

#[test]
fn random_sequences_do_the_same_as_in_redis() {
    compare(None);
}

#[test]
fn they_do_so_on_keys_of_three_groups() {
    compare(Some(16 * 1024));
}

/// Lenders then execute operations, and commands run on keys whose values have stayed behind.
#[test]
fn they_do_so_on_large_values_of_three_groups() {
    compare(Some(0));
}

fn compare(small_bytes_max: Option<u64>) {
    let Some(mut redis) = Redis::start() else { return };
    let number = |name| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let wanted: u64 = number("QUORATE_RANDOM").unwrap_or(40_000);
    let first: u64 = number("QUORATE_SEED").unwrap_or(0);
    let generator = Generator::new(&mut redis);
    let mut both =
        Both { redis, ours: Ours::new(), small_bytes_max, done: BTreeMap::new(), parted: 0 };
    let (mut tried, mut differences) = (0, BTreeMap::new());
    for seed in first.. {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let steps: Vec<Step> = (0..STEPS).map(|_| generator.step(&mut rng)).collect();
        tried += steps.iter().map(|step| step.commands.len() as u64).sum::<u64>();
        if let Some((at, found)) = both.run(&steps).filter(|(_, found)| found.kind != PARTED) {
            let (steps, found) = both.shrink(steps[..=at].to_vec(), found);
            let Difference { kind, ours, theirs } = found;
            let script = script(&steps);
            let last = script.lines().last().unwrap_or_default().split(' ').next();
            let kind = format!("{kind} {}", last.unwrap_or_default());
            differences.entry(kind).or_insert_with(|| {
                format!("seed {seed}:\n{script}\nours:   {ours}\ntheirs: {theirs}\n")
            });
        }
        if tried >= wanted || differences.len() >= 30 {
            break;
        }
    }
    println!("{tried} commands, begun anew {} times", both.parted);
    assert!(u64::from(both.parted) < 2 + tried / 5000, "begun anew {} times", both.parted);
    let shown: Vec<_> = differences.values().map(String::as_str).collect();
    let begin: Vec<String> = beginning().iter().map(typed).collect();
    assert!(
        shown.is_empty(),
        "{} differ. Begin each with:\n{}\n\n{}",
        shown.len(),
        begin.join("\n"),
        shown.join("\n")
    );
    both.begin();
    let list = bytes(&[split("COMMAND LIST")]);
    let (ours, theirs) = (names(&both.ours.send(&list)), names(&both.redis.send(&list, 1)));
    let is_missing = |name: &&String| {
        // Subcommands are recorded only for store commands.
        let is_it = |done: &str| is_of(done, name) || is_of(name, done);
        let is_done = both.done.iter().any(|(done, count)| *count > 0 && is_it(done));
        !is_done && !is_elsewhere(name) && !name.ends_with("|help")
    };
    let missing: Vec<_> = ours.intersection(&theirs).filter(is_missing).collect();
    assert!(missing.is_empty(), "{missing:?} never did anything");
}
