//! Lua scripts, which run when their log entry is applied.
//!
//! A script therefore runs in isolation. Each call carries the source, so replicas need no prior
//! copy. The crate `quorate-lua` guarantees the same result on all replicas. A script that throws
//! an error keeps its earlier writes, as in Redis. A script that exceeds its limits is rolled back.

mod former_rights;
pub(super) mod functions;
mod host;
pub mod portability;
mod replies;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use bytes::Bytes;
use quorate_lua::{
    CompileError, Failure, Libraries, Limits, Machine, Program, Thrown, Value as Lua, Values,
};
use sha1::{Digest, Sha1};

use self::{functions::Registry, host::Redis};
use super::{
    Keys,
    arguments::integer,
    command::{Run, StoreCommand},
    context::{Answer, Writer},
    errors,
};
use crate::{ANSWER_BYTES_MAX, Value};

/// A script's resource limits. They allow about half a second, because a script blocks other
/// commands on every replica.
pub const SCRIPT_LIMITS: Limits = Limits { steps: 20_000_000, memory: 128 * 1024 * 1024 };

/// Maximum script size. Compilation blocks all clients of a node.
const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// Capacity of each thread's script cache, in bytes of source.
const PROGRAMS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Fixed overhead charged per cached script.
const PROGRAM_BYTES: usize = 1024;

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
];

const fn script(name: &'static str, run: fn(&mut Writer<'_>, &[Bytes]) -> Answer) -> StoreCommand {
    StoreCommand::new(name, -3, "scripting", Run::Write(run)).since("2.6.0").keys(
        3,
        Keys::COUNTED,
        1,
    )
}

thread_local! {
    /// The Lua libraries, by the arguments of [`host::libraries`].
    static LIBRARIES: RefCell<[[Option<Rc<Libraries>>; 2]; 2]> = RefCell::default();
    /// Cache of compiled scripts. It never affects a script's behaviour.
    static PROGRAMS: RefCell<Programs> = RefCell::default();
}

/// A compiled script and its name.
#[derive(Clone)]
struct CompiledScript {
    program: Program,
    name: Rc<str>,
}

#[derive(Default)]
struct Programs {
    by_text: BTreeMap<Bytes, CompiledScript>,
    /// Total size charged for the cached scripts.
    bytes: usize,
}

/// The name of a script: the SHA-1 sum of its text, in hexadecimal digits.
fn name_of(text: &[u8]) -> String {
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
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
    compiled(text).map(|(_, script)| script.name)
}

/// Whether a script declares that it does not write.
pub fn only_reads(text: &[u8]) -> bool {
    split_header(text).is_ok_and(|(header, _)| header.only_reads)
}

fn compiled(text: &Bytes) -> Result<(Header, CompiledScript), Value> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Value::error("ERR a script may have 1048576 bytes: send data as arguments"));
    }
    let (header, code) = split_header(text)?;
    let script = script_of(text, code, NAME).map_err(|error| {
        Value::error(format!("ERR Error compiling script (new function): {error}"))
    })?;
    Ok((header, script))
}

/// Returns the cached program for `text`, or compiles `code`.
fn script_of(text: &Bytes, code: &[u8], chunk: &str) -> Result<CompiledScript, CompileError> {
    PROGRAMS.with_borrow_mut(|programs| {
        if let Some(script) = programs.by_text.get(text) {
            return Ok(script.clone());
        }
        let program = Program::from_source(code, chunk)?;
        let script = CompiledScript { program, name: name_of(text).into() };
        if programs.bytes > PROGRAMS_BYTES_MAX {
            *programs = Programs::default();
        }
        programs.bytes += PROGRAM_BYTES + text.len();
        // Copy the text, because a slice would keep its whole batch alive.
        programs.by_text.insert(Bytes::copy_from_slice(text), script.clone());
        Ok(script)
    })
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
    let (header, CompiledScript { program, name }) = compiled(&args[1])?;
    if header.is_there && only_reads && !header.only_reads {
        return Err(Value::error(errors::READ_ONLY_SCRIPT));
    }
    let may_grow = header.allows_growth || !writer.store.is_full();
    if header.is_there && !may_grow && !header.only_reads {
        return Err(Value::error(errors::OUT_OF_MEMORY));
    }
    let job = Job { only_reads: only_reads || header.only_reads, may_grow, registry: None };
    job.run(writer, |machine, has_resp3| {
        let result = run(machine, &program, keys, values);
        ScriptNames { chunk: NAME, name: &name }.answer(machine, result, has_resp3)
    })
}

/// A script's permissions, and its function registry if it has one.
struct Job<'a> {
    only_reads: bool,
    may_grow: bool,
    registry: Option<&'a Registry>,
}

impl Job<'_> {
    /// Runs `work` under the script limits, and rolls it back if it exceeds them.
    fn run(
        self,
        writer: &mut Writer<'_>,
        work: impl FnOnce(&mut Machine<'_>, &Cell<bool>) -> Result<Value, Failure>,
    ) -> Answer {
        let Job { only_reads, may_grow, registry } = self;
        writer.store.keep_undo();
        let has_resp3 = Cell::new(false);
        let (may_register, is_redis_8) = (registry.is_some(), writer.is_redis_8());
        let libraries = LIBRARIES.with_borrow_mut(|all| {
            let known = &mut all[usize::from(may_register)][usize::from(is_redis_8)];
            known.get_or_insert_with(|| host::libraries(may_register, is_redis_8).into()).clone()
        });
        let mut redis = Redis::new(writer, (only_reads, may_grow), &has_resp3, registry);
        let seed = redis.chance();
        let mut machine = Machine::new(&libraries, SCRIPT_LIMITS, &mut redis);
        machine.seed(seed);
        let result = work(&mut machine, &has_resp3);
        drop(machine);
        let published = redis.published;
        let result = match result {
            Ok(answer) if !published.is_empty() => Ok(Value::Telling(Box::new(answer), published)),
            result => result,
        };
        let result = match result {
            Ok(answer) if answer.weight() > ANSWER_BYTES_MAX => Err(Failure::TooMuchMemory),
            result => result,
        };
        writer.store.end_undo(result.is_err());
        result.map_err(|failure| {
            let Limits { steps, memory } = SCRIPT_LIMITS;
            Value::error(match failure {
                Failure::TooManySteps => format!(
                    "ERR the script did more than {steps} steps, and was undone: let it do less at once"
                ),
                _ => format!(
                    "ERR the script held more than {memory} bytes, and was undone: let it do less at once"
                ),
            })
        })
    }
}

fn run(
    machine: &mut Machine<'_>,
    program: &Program,
    keys: &[Bytes],
    values: &[Bytes],
) -> Result<Values, Failure> {
    machine.fill(0, keys)?;
    machine.fill(1, values)?;
    machine.run(program)
}

/// The chunk name and script name for error messages.
struct ScriptNames<'a> {
    chunk: &'a str,
    name: &'a str,
}

impl ScriptNames<'_> {
    /// Converts a script's result to a reply.
    fn answer(
        &self,
        machine: &mut Machine<'_>,
        result: Result<Values, Failure>,
        has_resp3: &Cell<bool>,
    ) -> Result<Value, Failure> {
        match result {
            Ok(values) => {
                let value = values.first().unwrap_or(&Lua::Nil);
                Ok(replies::from_lua(machine, value, has_resp3.get(), 0)?)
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
        Value::error(format!("{text} script: {}{line}", self.name).replace(['\r', '\n'], " "))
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
