//! Lua scripts, which run when their log entry is applied.
//!
//! A script therefore runs in isolation. Each call carries the source by the time it gets
//! here. The crate `quorate-lua` guarantees the same result on all replicas. A script that throws
//! an error keeps its earlier writes, as in Redis. A script that exceeds its limits is rolled back.

mod cache;
pub(super) mod functions;
mod host;
pub mod portability;
mod replies;
mod subscribers;
mod work;
mod written_keys;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use bytes::Bytes;
use quorate_lua::{Failure, Image, Libraries, Limits, Machine, Thrown, Value as Lua, Values};
use sha1::{Digest, Sha1};

pub use self::cache::Script;
use self::{cache::script_of, functions::Registry, host::Redis};
use super::{
    Keys,
    arguments::integer,
    command::{Run, StoreCommand, WriteFn},
    context::{Answer, Writer},
    errors,
};
use crate::{ANSWER_BYTES_MAX, Value};

/// The limits of a script below feature level 7, and of a library while it loads. They allow about half a second.
pub const SCRIPT_LIMITS: Limits = Limits { steps: 20_000_000, memory: 128 * 1024 * 1024 };

/// Maximum script size. Compilation blocks all clients of a node.
const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// The chunk name of a script in error messages.
const NAME: &str = "user_script";

pub(super) const COMMANDS: &[StoreCommand] = &[
    script("eval", |writer, args| eval(writer, args, false))
        .uses(&["RW access update"])
        .flags("noscript stale skip_monitor no_mandatory_keys movablekeys")
        .says("script numkeys [key...] [arg...]", "Runs a script"),
    script("eval_ro", |writer, args| eval(writer, args, true))
        .uses(&["RO access"])
        .flags("noscript stale skip_monitor no_mandatory_keys movablekeys")
        .since("7.0.0")
        .says("script numkeys [key...] [arg...]", "Runs a read-only script"),
    // Only a log has these. Its replicas put the text in place of the digest.
    script("evalsha", |_, _| Err(Value::error(errors::NO_SCRIPT)))
        .uses(&["RW access update"])
        .flags("noscript")
        .level(7),
    script("evalsha_ro", |_, _| Err(Value::error(errors::NO_SCRIPT)))
        .uses(&["RO access"])
        .flags("noscript")
        .level(7),
];

const fn script(name: &'static str, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, -3, "scripting", Run::Write(run)).since("2.6.0").keys(
        3,
        Keys::COUNTED,
        1,
    )
}

thread_local! {
    /// The Lua libraries, by the arguments of [`host::libraries`].
    static LIBRARIES: RefCell<[[Option<Rc<Libraries>>; 3]; 2]> = RefCell::default();
}

/// The name of a script: the SHA-1 sum of its text, in hexadecimal digits.
fn name_of(text: &[u8]) -> String {
    let digits = Sha1::digest(text).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

/// The flags in a script's shebang line.
#[derive(Clone, Copy, Debug, Default)]
struct Header {
    /// Whether the script has a shebang line.
    is_there: bool,
    /// The script is read-only.
    only_reads: bool,
    /// The script may write even above the memory limit.
    allows_growth: bool,
}

/// Parses the optional shebang line and returns it with the remaining code. Line numbers include
/// the shebang.
fn split_header(text: &[u8]) -> Result<(Header, &[u8]), Value> {
    let mut header = Header::default();
    if !text.starts_with(b"#!") {
        return Ok((header, text));
    }
    header.is_there = true;
    let end = text.iter().position(|byte| *byte == b'\n');
    let end = end.ok_or_else(|| Value::error("ERR Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&text[2..end]).into_owned();
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "lua" {
        return Err(Value::error(format!("ERR Unexpected engine in script shebang: {engine}")));
    }
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(Value::error(format!("ERR Unknown lua shebang option: {word}")));
        };
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            match flag {
                "no-writes" => header.only_reads = true,
                "allow-oom" => header.allows_growth = true,
                "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => {
                    let error = format!("ERR Unexpected flag in script shebang: {flag}");
                    return Err(Value::error(error));
                }
            }
        }
    }
    Ok((header, &text[end..]))
}

/// Compiles a script and returns its SHA-1 digest. The error is a reply for the client.
pub fn check(text: &Bytes) -> Result<Rc<str>, Value> {
    shared(text).map(|script| String::from_utf8_lossy(&script.digest).into())
}

/// Like [`check`], and also returns the copy of the text that all threads share.
pub fn shared(text: &Bytes) -> Result<Script, Value> {
    compiled(text).map(|(_, script)| script)
}

/// Whether a script declares that it does not write.
pub fn only_reads(text: &[u8]) -> bool {
    split_header(text).is_ok_and(|(header, _)| header.only_reads)
}

fn compiled(text: &Bytes) -> Result<(Header, Script), Value> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Value::error("ERR a script may have 1048576 bytes: send data as arguments"));
    }
    let (header, code) = split_header(text)?;
    let script = script_of(text, code, NAME).map_err(|error| {
        Value::error(format!("ERR Error compiling script (new function): {error}"))
    })?;
    Ok((header, script))
}

/// Splits the arguments after `numkeys` into keys and other arguments.
fn counted_keys(
    args: &[Bytes],
    no_number: impl FnOnce(Value) -> Value,
) -> Result<(&[Bytes], &[Bytes]), Value> {
    match usize::try_from(integer(args, 2).map_err(no_number)?) {
        Ok(count) => args[3..]
            .split_at_checked(count)
            .ok_or_else(|| Value::error("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(Value::error("ERR Number of keys can't be negative")),
    }
}

fn eval(writer: &mut Writer<'_>, args: &[Bytes], only_reads: bool) -> Answer {
    let (keys, values) = counted_keys(args, |error| error)?;
    let (header, script) = compiled(&args[1])?;
    if header.is_there && only_reads && !header.only_reads {
        return Err(Value::error(errors::READ_ONLY_SCRIPT));
    }
    let may_grow = header.allows_growth || !writer.store.is_full();
    if header.is_there && !may_grow && !header.only_reads {
        return Err(Value::error(errors::OUT_OF_MEMORY));
    }
    let job = Job { only_reads: only_reads || header.only_reads, may_grow, ..Job::default() };
    let prepared = (writer.store.rules().meters_scripts()).then(|| script.prepared());
    job.run(writer, |machine, rules| {
        let filled = machine.fill(0, keys).and_then(|()| machine.fill(1, values));
        let result = filled.map_err(Failure::from).and_then(|()| match &prepared {
            Some(prepared) => machine.run_prepared(prepared),
            None => machine.run(&script.program),
        });
        ScriptNames { chunk: NAME, name: &script.digest }.answer(machine, result, rules)
    })
}

/// A script's permissions, and its function registry if it has one.
#[derive(Default)]
struct Job<'a> {
    only_reads: bool,
    may_grow: bool,
    registry: Option<&'a Registry>,
    /// Whether it loads a library. Its limits are then fixed, because replicas do that at different times.
    is_loading: bool,
    /// What the machine begins with, and where it leaves that for the next call.
    image: Option<&'a mut Option<Image>>,
}

impl Job<'_> {
    /// Runs `work` under the script limits, and rolls it back if it exceeds them.
    fn run(
        self,
        writer: &mut Writer<'_>,
        work: impl FnOnce(&mut Machine<'_>, ReplyRules<'_>) -> Result<Value, Failure>,
    ) -> Answer {
        let Job { only_reads, may_grow, registry, is_loading, mut image } = self;
        let is_metered = writer.store.rules().meters_scripts() && !is_loading;
        let [_, steps, memory] = writer.store.users().settings.numbers;
        let limits =
            if is_metered { Limits { steps, memory: memory as usize } } else { SCRIPT_LIMITS };
        let elements_max = writer.store.logged_elements_max();
        writer.store.keep_undo();
        let has_resp3 = Cell::new(false);
        let (may_register, is_redis_8) = (registry.is_some(), writer.is_redis_8());
        // A replica may keep the image of a function library from any earlier level.
        let has_os = !may_register && writer.store.rules().scripts_have_os();
        let libraries = LIBRARIES.with_borrow_mut(|all| {
            let known =
                &mut all[usize::from(may_register)][usize::from(is_redis_8) + usize::from(has_os)];
            known
                .get_or_insert_with(|| host::libraries(may_register, (is_redis_8, has_os)).into())
                .clone()
        });
        let mut redis = Redis::new(writer, (only_reads, may_grow), &has_resp3, registry);
        if is_metered {
            redis.meter(memory);
        }
        let seed = if is_loading && image.is_some() { 0 } else { redis.chance() };
        let mut machine = match image.as_mut().and_then(|image| image.take()) {
            Some(image) => Machine::from_image(image, limits, &mut redis),
            None => Machine::new(&libraries, limits, &mut redis),
        };
        machine.seed(seed);
        if is_metered {
            machine.meter();
        }
        let result = work(&mut machine, ReplyRules { has_resp3: &has_resp3, elements_max });
        let steps = limits.steps - machine.steps_left();
        match image {
            Some(image) => *image = machine.into_image(),
            None => drop(machine),
        }
        let Redis { published, reads, is_beyond_capacity, .. } = redis;
        let result = match result {
            Ok(answer) if !published.is_empty() => Ok(Value::Telling(Box::new(answer), published)),
            result => result,
        };
        let result = match (result, reads) {
            (Ok(answer), Some(reads)) => Ok(crate::value::with_reads(answer, reads)),
            (result, _) => result,
        };
        let is_too_long = |answer: &Value| {
            answer.weight() > ANSWER_BYTES_MAX
                || elements_max.is_some_and(|most| answer.elements() > most)
        };
        let is_too_long = result.as_ref().is_ok_and(is_too_long);
        writer.store.end_undo(result.is_err() || is_too_long);
        writer.store.script_steps += steps;
        let (excess, setting) = match result {
            Ok(answer) if !is_too_long => return Ok(answer),
            Err(_) if is_beyond_capacity => return Err(Value::BEYOND_CAPACITY),
            Ok(answer)
                if let Some(most) = elements_max.filter(|most| answer.elements() > *most) =>
            {
                (format!("replied more than {most} elements"), "")
            }
            Ok(_) if is_metered => (format!("replied more than {ANSWER_BYTES_MAX} bytes"), ""),
            Err(Failure::TooManySteps) => {
                (format!("did more than {} steps", limits.steps), ", or raise script-max-steps")
            }
            _ => {
                (format!("held more than {} bytes", limits.memory), ", or raise script-max-memory")
            }
        };
        let setting = if is_metered { setting } else { "" };
        Err(Value::error(format!(
            "ERR the script {excess}, and was undone: let it do less at once{setting}"
        )))
    }
}

/// How a script's result becomes a reply.
#[derive(Clone, Copy)]
struct ReplyRules<'a> {
    /// The script may change it while it runs.
    has_resp3: &'a Cell<bool>,
    elements_max: Option<usize>,
}

/// The chunk name and script name for error messages.
struct ScriptNames<'a> {
    chunk: &'a str,
    name: &'a [u8],
}

impl ScriptNames<'_> {
    /// Converts a script's result to a reply.
    fn answer(
        &self,
        machine: &mut Machine<'_>,
        result: Result<Values, Failure>,
        rules: ReplyRules<'_>,
    ) -> Result<Value, Failure> {
        match result {
            Ok(values) => {
                let value = values.first().unwrap_or(&Lua::Nil);
                Ok(replies::ReplyBuilder::new(rules.has_resp3.get(), rules.elements_max)
                    .build(machine, value, 0)?)
            }
            Err(Failure::Thrown(thrown)) => Ok(self.error(machine, thrown)),
            Err(failure) => Err(failure),
        }
    }

    /// Formats an uncaught error as Redis does.
    fn error(&self, machine: &mut Machine<'_>, thrown: Thrown) -> Value {
        let text = ScriptNames::text(machine, &thrown);
        let line = thrown.line.map(|line| format!(", on @{}:{line}.", self.chunk));
        let line = line.unwrap_or_default();
        Value::error(
            format!("{text} script: {}{line}", String::from_utf8_lossy(self.name))
                .replace(['\r', '\n'], " "),
        )
    }

    /// Returns the error text without the script name.
    fn text(machine: &mut Machine<'_>, thrown: &Thrown) -> String {
        match &thrown.value {
            Lua::Table(table) => match Machine::as_text(&machine.field(*table, "err")) {
                Some(text) => String::from_utf8_lossy(&text).into_owned(),
                None => "ERR the script has thrown a table without a field 'err'".into(),
            },
            other => format!("ERR {}", machine.shown(other)),
        }
    }
}
