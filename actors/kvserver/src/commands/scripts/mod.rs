//! Scripts, which run where the entry of the log is applied that carries them.
//!
//! So a script has no rival, and its text comes with each call: no replica needs to have met it before. The crate
//! `quorate-lua` sees to it that all replicas come to the same result. A script that throws an error keeps what it
//! wrote before, as in Redis. One that exceeds its limits is undone.

mod former_rights;
pub(super) mod functions;
mod host;
mod replies;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use bytes::Bytes;
use quorate_lua::{Failure, Libraries, Limits, Machine, Program, Thrown, Value as Lua, Values};
use sha1::{Digest, Sha1};

use self::{functions::Registry, host::Redis};
use super::{Answer, Keys, Run, StoreCommand, Writer, arguments::integer, errors};
use crate::{ANSWER_BYTES_MAX, Value};

/// What a script may use up. Others wait for it on every replica, so this is about half a second.
pub const SCRIPT_LIMITS: Limits = Limits { steps: 20_000_000, memory: 128 * 1024 * 1024 };

/// The longest script. All clients of a node wait while it is compiled.
const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of text whose compiled scripts a thread keeps.
const PROGRAMS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// What is counted for a script besides its text.
const PROGRAM_BYTES: usize = 1024;

/// How errors call a script.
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
        .says("script numkeys [key...] [arg...]", "Runs a script that changes nothing"),
];

const fn script(name: &'static str, run: fn(&mut Writer<'_>, &[Bytes]) -> Answer) -> StoreCommand {
    StoreCommand::new(name, -3, "scripting", Run::Write(run)).since("2.6.0").keys(
        3,
        Keys::COUNTED,
        1,
    )
}

thread_local! {
    /// Those of Lua, and the functions that scripts reach the store with.
    static LIBRARIES: Rc<Libraries> = Rc::new(host::libraries(false));
    /// The same for functions that are loaded, which register themselves.
    static LIBRARIES_OF_FUNCTIONS: Rc<Libraries> = Rc::new(host::libraries(true));
    /// What was compiled lately. What a script does never depends on it.
    static PROGRAMS: RefCell<Programs> = RefCell::default();
}

/// A script that was compiled, and its name.
#[derive(Clone)]
struct Compiled {
    program: Program,
    name: Rc<str>,
}

#[derive(Default)]
struct Programs {
    by_text: BTreeMap<Bytes, Compiled>,
    /// What they are counted for.
    bytes: usize,
}

/// The name of a script: the SHA-1 sum of its text, in hexadecimal digits.
fn name_of(text: &[u8]) -> String {
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What a script says of itself in its first line.
#[derive(Clone, Copy, Debug, Default)]
struct Header {
    /// There is one.
    is_there: bool,
    /// It changes nothing.
    only_reads: bool,
    /// It may take memory though the store holds more than it may.
    allows_growth: bool,
}

/// Reads the first line, if it is one about the script, and gives the rest. Lines are counted with it.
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

/// Gives the name of a script: the SHA-1 sum of its text. What is wrong with the text is an answer for the client.
pub fn check(text: &Bytes) -> Result<Rc<str>, Value> {
    compiled(text).map(|(_, script)| script.name)
}

fn compiled(text: &Bytes) -> Result<(Header, Compiled), Value> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Value::error("ERR a script may have 1048576 bytes: send data as arguments"));
    }
    let (header, code) = split_header(text)?;
    let script = script_of(text, code, NAME).map_err(|error| {
        Value::error(format!("ERR Error compiling script (new function): {error}"))
    })?;
    Ok((header, script))
}

/// A text whose code was compiled, now or lately.
fn script_of(text: &Bytes, code: &[u8], chunk: &str) -> Result<Compiled, String> {
    PROGRAMS.with_borrow_mut(|programs| {
        if let Some(script) = programs.by_text.get(text) {
            return Ok(script.clone());
        }
        let program = Program::compile(code, chunk)?;
        let script = Compiled { program, name: name_of(text).into() };
        if programs.bytes > PROGRAMS_BYTES_MAX {
            *programs = Programs::default();
        }
        programs.bytes += PROGRAM_BYTES + text.len();
        // The text is a part of a whole batch, which must not stay for it.
        programs.by_text.insert(Bytes::copy_from_slice(text), script.clone());
        Ok(script)
    })
}

/// The keys and the other arguments of a command that says how many keys there are.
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
    let (header, Compiled { program, name }) = compiled(&args[1])?;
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

/// What a script may do, and where it registers functions, if it may.
struct Job<'a> {
    only_reads: bool,
    may_grow: bool,
    registry: Option<&'a Registry>,
}

impl Job<'_> {
    /// Does work on the store within the limits of scripts, or undoes it.
    fn run(
        self,
        writer: &mut Writer<'_>,
        work: impl FnOnce(&mut Machine<'_>, &Cell<bool>) -> Result<Value, Failure>,
    ) -> Answer {
        let Job { only_reads, may_grow, registry } = self;
        writer.store.keep_undo();
        let has_resp3 = Cell::new(false);
        let mut redis = Redis::new(writer, (only_reads, may_grow), &has_resp3, registry);
        let libraries = match registry {
            Some(_) => LIBRARIES_OF_FUNCTIONS.with(Rc::clone),
            None => LIBRARIES.with(Rc::clone),
        };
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

/// How errors call a script: its text, and itself.
struct ScriptNames<'a> {
    chunk: &'a str,
    name: &'a str,
}

impl ScriptNames<'_> {
    /// What a script has given, as an answer.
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

    /// An error that a script has not caught, as Redis tells it.
    fn error(&self, machine: &mut Machine<'_>, thrown: Thrown) -> Value {
        let text = ScriptNames::text(machine, &thrown);
        let line = thrown.line.map(|line| format!(", on @{}:{line}.", self.chunk));
        let line = line.unwrap_or_default();
        Value::error(format!("{text} script: {}{line}", self.name).replace(['\r', '\n'], " "))
    }

    /// The error itself.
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
