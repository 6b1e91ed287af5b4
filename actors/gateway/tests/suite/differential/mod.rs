//! Runs random sequences of all commands on all key types against Quorate, and Redis 8.8 or Valkey 9.1. Replies and
//! keys must match after each step.
//!
//! `random.rs` runs this without sockets, and `tests/processes/differential.rs` on real nodes. A
//! failing sequence is shrunk, and printed with its seed as redis-cli input.

mod clients;
pub(crate) mod generator;
mod meant;
pub(crate) mod replies;
pub(crate) mod words;

use std::{collections::BTreeMap, thread};

use quorate_kvserver::{Value, commands};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use self::{
    generator::{Generator, OF_VALKEY},
    meant::{ANSWERS, PARTING},
    replies::{OWN_ANSWERS, UNORDERED, is_alike, settled_stream, sort},
    words::{KEYS, Words, bytes, split},
};

/// One side of the comparison.
pub(crate) trait Server {
    /// Forgets all connections.
    fn reset(&mut self);

    /// Sends requests on a connection, and then reads `replies` replies from it. Connections 0 and
    /// 1 belong to the two clients. Connection `n + 2` goes to the same node as connection `n`.
    fn ask(&mut self, connection: usize, requests: &[u8], replies: usize) -> Vec<Value>;
}

/// What a comparison generates.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    /// Whether the other side is Valkey. It gets only its own commands, and may word errors differently.
    pub(crate) is_valkey: bool,
    /// Whether the keys lose their hash tag, and so spread over all groups.
    pub(crate) spreads_keys: bool,
    /// Whether to add the steps of `clients.rs`, which need several connections.
    pub(crate) has_two_clients: bool,
    /// The number of steps that may be run to shrink one failing sequence.
    pub(crate) shrink_steps_max: usize,
}

/// The number in an environment variable.
pub(crate) fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// The number of steps before both sides are reset.
const STEPS: usize = 120;

/// A user who may use some of the keys.
const USER: &str =
    "ACL SETUSER some reset on nopass +@all &* ~{t}text ~{t}list ~{t}board ~{t}group ~{t}none";

const UNLIMITED: &str = "CONFIG SET maxmemory 0";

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

fn load_library(code: &str) -> Words {
    ["FUNCTION", "LOAD", "REPLACE", code].map(|word| word.into()).into()
}

/// The setup requests for both sides.
pub(crate) fn beginning() -> Vec<Words> {
    let begin =
        ["HELLO 2 AUTH default x", "SELECT 0", UNLIMITED, "FLUSHALL", "FUNCTION FLUSH", USER];
    let makes = KEYS.iter().map(|(_, make)| *make);
    let mut requests: Vec<Words> = begin.into_iter().chain(makes).map(split).collect();
    requests.push(load_library(LIBRARY));
    requests.extend(script_texts().map(|script| load(&script)));
    requests
}

/// How commands get to the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Way {
    #[default]
    Pipeline,
    Transaction,
    /// A transaction that ends with DISCARD.
    Discarded,
    /// The first command runs between WATCH and MULTI.
    Watched(String),
    /// The command that runs a script, and the script.
    Script(&'static str, String),
    /// A pipeline whose last command may block.
    Blocking,
    /// A pipeline of subscriptions.
    Listening,
}

/// Commands that are sent together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Step {
    client: usize,
    protocol: u8,
    database: u8,
    is_limited: bool,
    /// Whether the store is above `maxmemory` from the start of this step.
    is_full: bool,
    way: Way,
    commands: Vec<Words>,
    /// The steps of the other client: before the last request, or while this client waits or listens.
    meanwhile: Vec<Step>,
}

impl Step {
    /// The requests that select the protocol, user and database.
    pub(crate) fn place(&self) -> [Words; 2] {
        let user = if self.is_limited { "some" } else { "default" };
        let hello = format!("HELLO {} AUTH {user} x", self.protocol);
        [split(&hello), split(&format!("SELECT {}", self.database))]
    }

    pub(crate) fn requests(&self) -> Vec<Words> {
        let mut commands = self.commands.clone();
        match &self.way {
            Way::Pipeline | Way::Blocking | Way::Listening => {}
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
                (Way::Pipeline | Way::Blocking | Way::Listening, ..) => None,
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
        Some(_) if words.iter().any(|word| word == b"NOVALUES" || word == b"NOSCORES") => {
            "names of a scan".into()
        }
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
        sort(&mut value, ["hgetall", "hscan", "zscan"].contains(&name));
    }
    if let Value::Array(found) = &mut value
        && ["georadius", "geosearch"].iter().any(|beginning| name.starts_with(beginning))
    {
        found.sort_by_key(|one| format!("{one:?}"));
    }
    match group {
        "stream" => settled_stream(value),
        "sorted-set" => with_numbers(value),
        "geo" => with_rounded_fractions(with_numbers(value)),
        _ => value,
    }
}

/// Parses numbers, because the use of exponents varies.
fn with_numbers(value: Value) -> Value {
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
    match value {
        Value::Bulk(text) => number(&text).map_or(Value::Bulk(text), Value::Double),
        Value::Array(items) => Value::Array(items.into_iter().map(with_numbers).collect()),
        value => value,
    }
}

/// Valkey prints a coordinate with 17 decimals, so a small one loses digits.
fn with_rounded_fractions(value: Value) -> Value {
    match value {
        Value::Double(small) if small.abs() < 1.0 => Value::Double((small * 1e12).round()),
        Value::Array(items) => {
            Value::Array(items.into_iter().map(with_rounded_fractions).collect())
        }
        value => value,
    }
}

/// The label of a difference that is listed in [`PARTING`].
const PARTED: &str = "";

fn is_one_number(ours: &Value, theirs: &Value) -> bool {
    let double = |value: &Value| match with_numbers(value.clone()) {
        Value::Double(number) => Some(number),
        // INCREX.
        Value::Array(both) => {
            both.first().and_then(|it| if let Value::Double(it) = it { Some(*it) } else { None })
        }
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
        // A function returns the errors of its commands in an array.
        "fcall" | "fcall_ro" => match (ours, theirs) {
            (Value::Array(ours), Value::Array(theirs)) if ours.len() == theirs.len() => {
                ours.iter().zip(theirs).all(|(ours, theirs)| is_same(name, ours, theirs))
            }
            _ => false,
        },
        _ if OWN_ANSWERS.contains(&name) => has_error(ours, "") == has_error(theirs, ""),
        // A node counts only its own subscribers.
        "publish" | "spublish" => matches!((ours, theirs), (Value::Integer(_), Value::Integer(_))),
        _ if name.ends_with("scan") && (is_part(ours) || is_part(theirs)) => true,
        _ if name.ends_with("ttl") || name.ends_with("time") => is_alike(ours, theirs),
        _ => settled(name, group, ours) == settled(name, group, theirs),
    }
}

/// The replies of Quorate and of Redis.
type Replies = (Vec<Value>, Vec<Value>);

/// Redis and Quorate, which receive the same requests.
struct Both<'a> {
    redis: &'a mut dyn Server,
    ours: &'a mut dyn Server,
    options: Options,
    seed: u64,
    /// What each client has selected. A client stays logged in while its user changes.
    places: [Option<[Words; 2]>; 2],
    /// The requests since the last reset, each with its connection.
    sent: Vec<(usize, Words)>,
    /// The number of steps that shrinking may still run.
    shrink_steps: usize,
    /// How often each command had an effect, and how often each event of `clients.rs` occurred.
    done: BTreeMap<String, u32>,
    /// How often a difference was [`PARTING`].
    parted: u32,
}

/// Names the seed if a server fails to reply.
impl Drop for Both<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("seed {}:\n{}", self.seed, self.script());
        }
    }
}

impl Both<'_> {
    /// The connection that prepares and compares the keys.
    fn observer(&self) -> usize {
        if self.options.has_two_clients { 2 } else { 0 }
    }

    /// Removes the hash tags, if the keys are to spread.
    fn spread(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        for at in (0..bytes.len()).filter(|_| self.options.spreads_keys) {
            if bytes[at..].starts_with(b"{t}") {
                bytes[at..at + 3].copy_from_slice(b"<t>");
            }
        }
        bytes
    }

    fn bytes(&self, requests: &[Words]) -> Vec<u8> {
        self.spread(bytes(requests))
    }

    /// Sends requests as the observer.
    fn ask(&mut self, requests: &[Words]) -> Replies {
        let (bytes, observer) = (self.bytes(requests), self.observer());
        if let Some(place) = self.places.get_mut(observer) {
            *place = None;
        }
        let theirs = self.redis.ask(observer, &bytes, requests.len());
        (self.ours.ask(observer, &bytes, requests.len()), theirs)
    }

    /// Sends requests as the observer. They must succeed.
    fn prepare(&mut self, requests: &[Words]) {
        let (ours, theirs) = self.ask(requests);
        let has_failed = ours.iter().chain(&theirs).any(|answer| has_error(answer, ""));
        assert!(!has_failed, "{ours:?} {theirs:?}");
    }

    /// Sends requests as the client of a step, and reads `replies` replies.
    fn send(&mut self, step: &Step, requests: &[Words], replies: usize) -> Replies {
        let (now, before) = (step.place(), self.places[step.client].replace(step.place()));
        let changed = (0..2).filter(|at| before.as_ref().is_none_or(|it| it[*at] != now[*at]));
        let mut all: Vec<Words> = changed.map(|at| now[at].clone()).collect();
        let from = all.len();
        all.extend_from_slice(requests);
        self.sent.extend(all.iter().map(|request| (step.client, request.clone())));
        let bytes = self.bytes(&all);
        let mut theirs = self.redis.ask(step.client, &bytes, from + replies);
        let mut ours = self.ours.ask(step.client, &bytes, from + replies);
        for (request, answer) in all.iter().zip(&ours) {
            self.count(&name(request), !has_error(answer, ""));
        }
        assert!(!ours[..from].iter().any(|answer| has_error(answer, "")), "{ours:?}");
        (ours.split_off(from), theirs.split_off(from))
    }

    fn count(&mut self, event: &str, has_happened: bool) {
        *self.done.entry(event.into()).or_default() += u32::from(has_happened);
    }

    fn begin(&mut self) {
        self.redis.reset();
        self.ours.reset();
        (self.places, self.sent) = Default::default();
        self.prepare(&beginning());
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
            let mut looks = types.to_vec();
            if ours == theirs {
                let kinds = KEYS.iter().zip(&ours);
                looks = kinds
                    .flat_map(|((key, _), kind)| self::looks(key, kind, self.options))
                    .collect();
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

    /// Compares the replies to a step.
    fn judge(&mut self, step: &Step, (ours, theirs): &Replies) -> Result<(), Difference> {
        for (name, ours, theirs) in step.pairs(ours, theirs) {
            let parts = PARTING.iter().any(|(_, is_meant)| is_meant(&name, ours, theirs));
            let both_refuse =
                self.options.is_valkey && has_error(ours, "") && has_error(theirs, "");
            if parts || !both_refuse && !is_same(&name, ours, theirs) {
                self.parted += u32::from(parts);
                let kind = if parts { PARTED.into() } else { name };
                let (ours, theirs) = (format!("{ours:?}"), format!("{theirs:?}"));
                return Err(Difference { kind, ours, theirs });
            }
            self.count(&name, !has_error(ours, ""));
            ["OOM", "NOPERM"].iter().for_each(|code| self.count(code, has_error(ours, code)));
        }
        Ok(())
    }

    /// Runs a step on both sides and compares the replies.
    fn play(&mut self, step: &Step) -> Result<(), Difference> {
        if step.is_full {
            self.fill();
        }
        match step.way {
            Way::Blocking => self.block(step),
            Way::Listening => self.listen(step),
            _ if !step.meanwhile.is_empty() => self.interleave(step),
            _ => {
                let requests = step.requests();
                let replies = self.send(step, &requests, requests.len());
                self.judge(step, &replies)
            }
        }
    }

    /// Runs a step on both sides and returns any difference.
    fn step(&mut self, step: &Step) -> Option<Difference> {
        if let Err(difference) = self.play(step) {
            return Some(difference);
        }
        if step.is_full || step.meanwhile.iter().any(|other| other.is_full) {
            self.sent.push((self.observer(), split(UNLIMITED)));
            self.prepare(&[split(UNLIMITED)]);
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
        // Valkey has its own format for the deadlines of fields.
        let exchanged = (!self.options.is_valkey).then(|| self.exchange());
        exchanged.flatten().map(|found| (steps.len().saturating_sub(1), found))
    }

    /// Restores Quorate's dumps in Redis and returns any difference.
    fn exchange(&mut self) -> Option<Difference> {
        let (mut restore, observer) = (vec![], self.observer());
        for database in 0..2 {
            let begin = ["HELLO 2 AUTH default x".into(), format!("SELECT {database}")];
            let looks = KEYS
                .iter()
                .flat_map(|(key, _)| [format!("DUMP {key}"), format!("PEXPIRETIME {key}")]);
            let requests: Vec<Words> =
                begin.into_iter().chain(looks).map(|line| split(&line)).collect();
            restore.extend_from_slice(&requests[..2]);
            let answers = self.ours.ask(observer, &self.bytes(&requests), requests.len());
            for ((key, _), answers) in KEYS.iter().zip(answers[2..].chunks(2)) {
                if let [Value::Bulk(dumped), Value::Integer(until)] = answers {
                    let mut words =
                        split(&format!("RESTORE {key} {} dumped REPLACE ABSTTL", until.max(&0)));
                    words[3] = dumped.to_vec();
                    restore.push(words);
                }
            }
        }
        let answers = self.redis.ask(observer, &self.bytes(&restore), restore.len());
        let refused = answers.iter().position(|answer| has_error(answer, ""));
        let refused = refused.map(|at| Difference {
            kind: "Redis restores what we have dumped".into(),
            ours: typed(&restore[at]),
            theirs: format!("{:?}", answers[at]),
        });
        refused.or_else(|| self.keys_differ())
    }

    /// Shortens a failing sequence while it shows the same kind of difference.
    fn shrink(&mut self, mut steps: Vec<Step>, found: &mut Failure) {
        self.shrink_steps = self.options.shrink_steps_max;
        // Most differences need only the last step.
        let last = steps[steps.len() - 1..].to_vec();
        self.takes(&mut steps, last, found);
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            let mut size = steps.len();
            while size > 0 {
                let mut at = 0;
                while at < steps.len() {
                    let mut fewer = steps.clone();
                    fewer.drain(at..(at + size).min(steps.len()));
                    at = if self.takes(&mut steps, fewer, found) { at } else { at + size };
                }
                size /= 2;
            }
            for at in 0..steps.len() {
                for simpler in simpler(steps.get(at)) {
                    let mut changed = steps.clone();
                    changed[at] = simpler;
                    if self.takes(&mut steps, changed, found) {
                        has_changed = true;
                        break;
                    }
                }
            }
        }
    }

    fn takes(&mut self, steps: &mut Vec<Step>, other: Vec<Step>, found: &mut Failure) -> bool {
        let Some(left) = self.shrink_steps.checked_sub(other.len() + 1) else { return false };
        self.shrink_steps = left;
        match self.run(&other) {
            Some((at, difference)) if difference.kind == found.difference.kind => {
                *steps = other.into_iter().take(at + 1).collect();
                *found = Failure { difference, script: self.script() };
                true
            }
            _ => false,
        }
    }

    /// The requests since the last reset, as redis-cli reads them. A comment marks each change of
    /// the connection.
    fn script(&self) -> String {
        let (mut lines, mut current) = (vec![], 0);
        for (connection, request) in &self.sent {
            if std::mem::replace(&mut current, *connection) != *connection {
                lines.push(format!("# connection {connection}"));
            }
            lines.push(typed(request));
        }
        self.shown(&lines)
    }

    fn shown(&self, lines: &[String]) -> String {
        String::from_utf8(self.spread(lines.join("\n").into())).expect("it is escaped")
    }
}

/// A difference, and the requests that have led to it.
struct Failure {
    difference: Difference,
    script: String,
}

/// Returns simpler variants of a step.
fn simpler(step: Option<&Step>) -> Vec<Step> {
    let Some(step) = step else { return vec![] };
    let mut simpler = vec![];
    for at in 0..step.meanwhile.len() {
        let mut fewer = step.clone();
        fewer.meanwhile.remove(at);
        simpler.push(fewer);
    }
    // The other client's steps fit only these commands.
    if !step.meanwhile.is_empty() || [Way::Blocking, Way::Listening].contains(&step.way) {
        return simpler;
    }
    if step.is_full {
        simpler.push(Step { is_full: false, ..step.clone() });
    }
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
fn looks(key: &str, kind: &Value, options: Options) -> Vec<Words> {
    let Value::Simple(kind) = kind else { panic!("{kind:?}") };
    let look = match &kind[..] {
        b"string" => format!("GET {key}"),
        b"list" => format!("LRANGE {key} 0 -1"),
        b"set" => format!("SMEMBERS {key}"),
        b"hash" => format!("HGETALL {key}"),
        b"zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        // Valkey's XINFO lacks the fields of Redis 8.
        b"stream" if options.is_valkey => format!("XRANGE {key} - +"),
        b"stream" => format!("XINFO STREAM {key} FULL COUNT 0"),
        _ => return vec![],
    };
    let fields =
        (kind == "hash").then(|| format!("HPEXPIRETIME {key} FIELDS 9 a b c d ab 1 2 -7 10"));
    [look, format!("PEXPIRETIME {key}")].iter().chain(&fields).map(|line| split(line)).collect()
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

/// Compares the two servers on a sequence for each seed that `next_seed` returns. Its argument is the
/// number of commands so far. Returns how often each command and event was seen.
///
/// # Panics
/// If the servers differ.
pub(crate) fn compare<'a>(
    redis: &'a mut dyn Server,
    ours: &'a mut dyn Server,
    options: Options,
    mut next_seed: impl FnMut(u64) -> Option<u64>,
) -> BTreeMap<String, u32> {
    let generator =
        Generator::new(redis, options.is_valkey, options.is_valkey.then_some(&OF_VALKEY));
    let (places, sent, done) = Default::default();
    let mut both =
        Both { redis, ours, options, seed: 0, places, sent, shrink_steps: 0, done, parted: 0 };
    let (mut tried, mut differences) = (0, BTreeMap::new());
    while let Some(seed) = next_seed(tried).filter(|_| differences.len() < 30) {
        both.seed = seed;
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let draw = if options.has_two_clients { clients::step } else { Generator::step };
        let steps: Vec<Step> = (0..STEPS).map(|_| draw(&generator, &mut rng)).collect();
        tried += steps.iter().map(|step| step.commands.len() as u64).sum::<u64>();
        if let Some((at, difference)) = both.run(&steps).filter(|(_, found)| found.kind != PARTED) {
            // A server may fail while the sequence shrinks.
            println!("seed {seed} differs in step {at}: {difference:?}");
            let mut found = Failure { difference, script: both.script() };
            both.shrink(steps[..=at].to_vec(), &mut found);
            let Failure { difference: Difference { kind, ours, theirs }, script } = found;
            let last = script.lines().last().unwrap_or_default().split(' ').next();
            let kind = format!("{kind} {}", last.unwrap_or_default());
            differences.entry(kind).or_insert_with(|| {
                format!("seed {seed}:\n{script}\nours:   {ours}\ntheirs: {theirs}\n")
            });
        }
    }
    let begin = both.shown(&beginning().iter().map(typed).collect::<Vec<_>>());
    let (done, parted) = (std::mem::take(&mut both.done), both.parted);
    drop(both);
    println!("{tried} commands, begun anew {parted} times");
    let shown: Vec<_> = differences.values().map(String::as_str).collect();
    assert!(
        shown.is_empty(),
        "{} differ. Begin each with:\n{begin}\n\n{}",
        shown.len(),
        shown.join("\n")
    );
    assert!(u64::from(parted) < 2 + tried / 5000, "begun anew {parted} times");
    done
}
