//! Generates steps with two concurrent clients, long pipelines, and changes to users, functions and
//! `maxmemory`.
//!
//! The clients take turns, so Redis has only one possible outcome. The first client watches, blocks
//! or subscribes, the second runs its steps, and then the first continues.

use std::time::{Duration, Instant};

use quorate_kvserver::Value;
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    Both, Difference, LIBRARY, PARTED, Server, Step, USER, Way,
    generator::{Generator, key},
    load_library, may_wait,
    meant::{AVOIDED, is_refused_only_there},
    words::{KEYS, Words, bytes, split},
};

/// The last message that a subscriber gets in a step.
const END: &str = "end";
const CHANNELS: [&str; 3] = ["news", "notes", "other"];

/// The ACL rules from which each change picks a few.
const RULES: [&str; 22] = [
    "allkeys",
    "resetkeys %W~*",
    "resetkeys ~{t}s* ~{t}n*",
    "~{t}list",
    "resetkeys %R~*",
    "resetkeys %R~* %W~{t}*t",
    "%R~{t}hash",
    "allchannels",
    "resetchannels &end",
    "resetchannels &end &news",
    "resetchannels &end &n*",
    "+@all",
    "+@all",
    "-@write",
    "-@read",
    "-@dangerous",
    "-@sortedset",
    "-@scripting",
    "+@string",
    "+@list",
    "-del",
    "-publish",
];
/// The rights that the steps themselves need.
const KEPT_RIGHTS: &str = "+@connection +@transaction +subscribe";

/// The commands that block, each with a command that serves it. `A` and `B` stand for keys.
const BLOCKING: [(&str, &str); 9] = [
    ("BLPOP A B 0", "RPUSH A x y"),
    ("BRPOP B A 0", "LPUSH A x y"),
    ("BLMOVE A B LEFT RIGHT 0", "RPUSH A x"),
    ("BRPOPLPUSH A {t}list 0", "RPUSH A x y"),
    ("BLMPOP 0 2 B A RIGHT COUNT 2", "RPUSH A x y z"),
    ("BZPOPMIN A B 0", "ZADD A 1 x 2 y"),
    ("BZPOPMAX B A 0", "ZADD A 1 x"),
    ("BZMPOP 0 2 A B MIN COUNT 2", "ZADD A 1 x 2 y 3 z"),
    ("XREAD BLOCK 0 STREAMS B A $ $", "XADD A 30-1 f v"),
];
/// Other commands that may give the key `A` a value.
const CREATING: [&str; 10] = [
    "RENAME {t}list A",
    "RENAME {t}board A",
    "COPY {t}list A",
    "COPY {t}stream A",
    "LMOVE {t}list A LEFT LEFT",
    "SORT {t}set ALPHA STORE A",
    "ZUNIONSTORE A 2 {t}board {t}set",
    "SET A text",
    "SWAPDB 0 1",
    "FLUSHALL",
];

fn any<T: Copy>(choices: &[T], rng: &mut ChaCha8Rng) -> T {
    *choices.choose(rng).expect("there are choices")
}

/// Draws a step of either client.
pub(super) fn step(generator: &Generator, rng: &mut ChaCha8Rng) -> Step {
    let mut step = match rng.random_range(0..12) {
        0 | 1 => watching(generator, rng),
        2 | 3 => blocking(generator, rng),
        4 => listening(generator, rng),
        5 => pipeline(generator, rng),
        _ => alone(generator, rng),
    };
    step.client = rng.random_range(0..2);
    let other = 1 - step.client;
    step.meanwhile.iter_mut().for_each(|step| step.client = other);
    step
}

/// Draws a step that needs no other client.
fn alone(generator: &Generator, rng: &mut ChaCha8Rng) -> Step {
    let mut step = generator.step(rng);
    step.is_limited |= rng.random_range(0..5) == 0;
    match rng.random_range(0..8) {
        0 => {
            // A user that changed its own rights would see the change in the middle of its
            // transaction.
            step.is_limited = false;
            step.way = any(&[&Way::Pipeline, &Way::Transaction], rng).clone();
            step.commands.retain(|command| !may_wait(command));
            step.commands.push(user_change(rng));
        }
        1 => {
            if matches!(step.way, Way::Script(..)) {
                step.way = Way::Transaction;
            }
            step.commands.extend((0..3).map(|_| function_command(rng)));
        }
        // A store without keys is never full.
        2 | 3 => step.is_full = !step.commands.iter().any(|words| words[0] == b"flushall"),
        _ => {}
    }
    avoiding(step)
}

fn avoiding(mut step: Step) -> Step {
    AVOIDED.iter().for_each(|(_, avoid)| avoid(&mut step));
    step
}

fn user_change(rng: &mut ChaCha8Rng) -> Words {
    if rng.random_range(0..4) == 0 {
        return split(USER);
    }
    let rules: Vec<&str> = (0..rng.random_range(1..5)).map(|_| any(&RULES, rng)).collect();
    split(&format!("ACL SETUSER some {} {KEPT_RIGHTS}", rules.join(" ")))
}

/// Draws a command on one of two libraries. Their functions may have the same name.
fn function_command(rng: &mut ChaCha8Rng) -> Words {
    let (library, function) = (any(&["one", "two"], rng), any(&["f", "g"], rng));
    let flags = any(&["", "", "'no-writes'", "'allow-oom'"], rng);
    let call = any(
        &["'APPEND', keys[1], 'x'", "'EXISTS', keys[1], keys[2]", "'COPY', keys[1], keys[2]"],
        rng,
    );
    let code = format!(
        "#!lua name={library}\nredis.register_function{{function_name='{function}', flags={{{flags}}}, \
         callback=function(keys) return {{{}, redis.pcall({call})}} end}}",
        rng.random_range(0..1000)
    );
    let keys = [key("string", rng), key("", rng)].join(" ");
    match rng.random_range(0..20) {
        0..5 => load_library(&code),
        5 | 6 => ["FUNCTION", "LOAD", &code].map(|word| word.into()).into(),
        7 => split(&format!("FUNCTION DELETE {library}")),
        8 => split("FUNCTION FLUSH"),
        9..12 => load_library(LIBRARY),
        12 => split(&format!("FUNCTION LIST LIBRARYNAME {library} WITHCODE")),
        13 | 14 => split(&format!("FCALL_RO {function} 2 {keys}")),
        _ => split(&format!("FCALL {function} 2 {keys}")),
    }
}

/// Draws a long pipeline, whose commands depend on each other.
fn pipeline(generator: &Generator, rng: &mut ChaCha8Rng) -> Step {
    let mut step = Step { way: Way::Pipeline, commands: vec![], ..generator.step(rng) };
    for _ in 0..rng.random_range(5..30) {
        step.commands.push(match rng.random_range(0..10) {
            0 => function_command(rng),
            1 | 2 => split(any(&KEYS, rng).1),
            _ => generator.command(rng),
        });
    }
    step.commands.retain(|command| !may_wait(command));
    avoiding(step)
}

/// Draws a transaction on a watched key. The other client runs a step just before its EXEC.
fn watching(generator: &Generator, rng: &mut ChaCha8Rng) -> Step {
    let mut other = alone(generator, rng);
    if rng.random_range(0..8) == 0 {
        other.commands = vec![split("SET {t}none 1"), split("DEL {t}none")];
    }
    let used = other.commands.iter().flatten().filter(|word| word.starts_with(b"{t}"));
    let used: Vec<_> = used.map(|word| String::from_utf8_lossy(word)).collect();
    let mut keys = vec![key("", rng)];
    keys.extend(used.choose(rng).map(|key| &key[..]));
    let mut step = Step { way: Way::Watched(keys.join(" ")), ..generator.step(rng) };
    step.commands.insert(0, split(&format!("EXISTS {}", keys[0])));
    if rng.random_range(0..4) > 0 {
        step.database = other.database;
    }
    step.is_limited |= rng.random_range(0..5) == 0;
    other.is_full &= !step.commands.iter().any(|words| words[0] == b"flushall");
    step.meanwhile = vec![other];
    avoiding(step)
}

/// A step of the default user with a single request. In a longer pipeline, Redis would serve a
/// blocked client before the next request, while Quorate may serve it later.
fn atomic(generator: &Generator, database: u8, command: Words, rng: &mut ChaCha8Rng) -> Step {
    let way = match rng.random_range(0..4) {
        _ if may_wait(&command) => Way::Transaction,
        0 => Way::Transaction,
        1 => {
            let (name, script) = generator.scripts.choose(rng).expect("there are some");
            Way::Script(name, script.clone())
        }
        _ => Way::Pipeline,
    };
    avoiding(Step { protocol: 2, database, way, commands: vec![command], ..Step::default() })
}

/// Draws a blocking command. The other client's last step unblocks it, unless an earlier step does.
fn blocking(generator: &Generator, rng: &mut ChaCha8Rng) -> Step {
    let keys: Vec<&str> = KEYS.sample(rng, 2).map(|(key, _)| *key).collect();
    let on_keys = |line: &str| -> Words {
        let word = |word| match word {
            "A" => keys[0],
            "B" => keys[1],
            _ => word,
        };
        line.split(' ').map(|it| word(it).into()).collect()
    };
    let (waiting, serving) = any(&BLOCKING, rng);
    let commands = vec![on_keys(any(&["DEL A B", "DEL A B", "DEL A"], rng)), on_keys(waiting)];
    let mut step = Step { way: Way::Blocking, commands, ..generator.step(rng) };
    for _ in 0..rng.random_range(0..3) {
        let (database, command) = match rng.random_range(0..4) {
            0 => (1 - step.database, on_keys(serving)),
            1 => (step.database, generator.command(rng)),
            _ => (step.database, on_keys(any(&CREATING, rng))),
        };
        step.meanwhile.push(atomic(generator, database, command, rng));
    }
    let (database, commands) = (step.database, vec![on_keys("DEL A B"), on_keys(serving)]);
    step.meanwhile.push(Step {
        protocol: 2,
        database,
        way: Way::Transaction,
        commands,
        ..Step::default()
    });
    avoiding(step)
}

/// Draws subscriptions, and messages of the other client between other commands.
fn listening(generator: &Generator, rng: &mut ChaCha8Rng) -> Step {
    let mut subscribe = |_| match any(&["SUBSCRIBE", "SUBSCRIBE", "SSUBSCRIBE", "PSUBSCRIBE"], rng)
    {
        // The order of delivery across patterns is unspecified, so there is only one.
        "PSUBSCRIBE" => split("PSUBSCRIBE n*"),
        name => split(&format!("{name} {}", any(&CHANNELS, rng))),
    };
    let mut commands: Vec<Words> = (0..3).map(&mut subscribe).collect();
    commands.push(split(&format!("SUBSCRIBE {END}")));
    let mut step = Step { way: Way::Listening, commands, ..generator.step(rng) };
    step.is_limited |= rng.random_range(0..4) == 0;
    for _ in 0..3 {
        let mut other = generator.step(rng);
        for _ in 0..rng.random_range(1..3) {
            let (name, channel) =
                (any(&["PUBLISH", "PUBLISH", "SPUBLISH"], rng), any(&CHANNELS, rng));
            other.commands.push(split(&format!("{name} {channel} {}", rng.random_range(0..1000))));
        }
        step.meanwhile.push(other);
    }
    step
}

/// Whether any client is blocked on the node that `client` is connected to.
fn is_blocked(server: &mut dyn Server, client: usize) -> bool {
    let info = server.ask(client + 2, &bytes(&[split("INFO clients")]), 1).remove(0);
    let (Value::Bulk(info) | Value::Verbatim(info)) = info else { panic!("{info:?}") };
    !String::from_utf8_lossy(&info).contains("blocked_clients:0\r")
}

/// Reads a subscriber's messages up to the last one.
fn messages(server: &mut dyn Server, client: usize) -> Vec<Value> {
    let is_last = |message: &Value| match message {
        Value::Array(parts) | Value::Push(parts) => parts.last() == Some(&Value::bulk(END)),
        _ => false,
    };
    let all = std::iter::repeat_with(|| server.ask(client, b"", 1).remove(0));
    all.take_while(|message| !is_last(message)).collect()
}

impl Both<'_> {
    /// Takes the store above `maxmemory`. Redis counts its own memory too, so only a tiny limit gives
    /// both the same outcome. A third database gives every group some keys.
    pub(super) fn fill(&mut self) {
        let pairs: Vec<String> = (0..400).map(|key| format!("{key} x")).collect();
        let limit = split("CONFIG SET maxmemory 1");
        self.sent.push((self.observer(), limit.clone()));
        self.prepare(&[split("SELECT 2"), split(&format!("MSET {}", pairs.join(" "))), limit]);
    }

    /// Runs the other client's steps before the last request.
    pub(super) fn interleave(&mut self, step: &Step) -> Result<(), Difference> {
        let mut requests = step.requests();
        let last = requests.split_off(requests.len() - 1);
        let (mut ours, mut theirs) = self.send(step, &requests, requests.len());
        step.meanwhile.iter().try_for_each(|other| self.play(other))?;
        let (our_last, their_last) = self.send(step, &last, 1);
        self.count("aborted by the other", matches!(our_last[0], Value::Null | Value::NullArray));
        self.count("committed beside the other", matches!(our_last[0], Value::Array(_)));
        ours.extend(our_last);
        theirs.extend(their_last);
        self.judge(step, &(ours, theirs))
    }

    /// Runs the other client's steps for as long as the last command blocks in Redis.
    #[expect(clippy::disallowed_methods, reason = "real processes live in real time")]
    pub(super) fn block(&mut self, step: &Step) -> Result<(), Difference> {
        // Redis runs all requests of one write before it replies to the first.
        let (mut ours, mut theirs) = self.send(step, &step.commands, step.commands.len() - 1);
        let (has_blocked, begun) = (is_blocked(self.redis, step.client), Instant::now());
        while has_blocked && !is_blocked(self.ours, step.client) {
            assert!(begun.elapsed() < Duration::from_secs(60), "the client blocks only in Redis");
        }
        let mut others = step.meanwhile.iter();
        while is_blocked(self.redis, step.client) {
            // The command stays blocked only if shrinking removed the step that unblocks it.
            let unserved =
                || Difference { kind: PARTED.into(), ours: "".into(), theirs: "".into() };
            self.play(others.next().ok_or_else(unserved)?)?;
        }
        self.count("served by the other", has_blocked);
        let their_last = self.redis.ask(step.client, &[], 1);
        let waiting = step.commands.last().expect("a command");
        if has_blocked && is_refused_only_there(waiting, &their_last[0]) {
            self.parted += 1;
            return Err(Difference { kind: PARTED.into(), ours: "".into(), theirs: "".into() });
        }
        ours.extend(self.ours.ask(step.client, &[], 1));
        theirs.extend(their_last);
        self.judge(step, &(ours, theirs))
    }

    /// Runs the other client's steps, and compares the messages that they publish.
    pub(super) fn listen(&mut self, step: &Step) -> Result<(), Difference> {
        let replies = self.send(step, &step.commands, step.commands.len());
        self.judge(step, &replies)?;
        step.meanwhile.iter().try_for_each(|other| self.play(other))?;
        let publisher = Step { client: 1 - step.client, protocol: 2, ..Step::default() };
        self.send(&publisher, &[split(&format!("PUBLISH {END} {END}"))], 1);
        let (ours, theirs) = (messages(self.ours, step.client), messages(self.redis, step.client));
        self.count("heard from the other", !ours.is_empty());
        if ours != theirs {
            let (ours, theirs) = (format!("{ours:?}"), format!("{theirs:?}"));
            return Err(Difference { kind: "the messages differ".into(), ours, theirs });
        }
        self.send(step, &[split("RESET")], 1);
        self.places[step.client] = None;
        Ok(())
    }
}
