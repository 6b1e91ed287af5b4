//! FUNCTION and FCALL: replicated function libraries.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use bytes::{BufMut, Bytes};
use quorate_lua::{Args, Failure, Image, Machine, Stop, Value as Lua, Values};

use super::{Job, Script, ScriptNames, cache::Cache, counted_keys, script_of};
use crate::{
    Value,
    commands::{
        Keys,
        arguments::is,
        command::{Run, StoreCommand, WriteFn},
        context::{Answer, Reader, Writer},
        dump, errors, glob, rdb,
    },
    number::mix,
    store::{Collision, Function, FunctionLibraries, LIBRARIES_BYTES_MAX},
};

/// The chunk name of a library in error messages.
const NAME: &str = "user_function";

/// The flags that a function may declare, in Redis' order.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Marks the start of a library in a FUNCTION DUMP payload.
const DUMPED: u8 = 0xf5;

const CALL_FLAGS: &str = "noscript stale skip_monitor no_mandatory_keys movablekeys";

pub(in crate::commands) const COMMANDS: &[StoreCommand] = &[
    called("fcall", |writer, args| call(writer, args, false))
        .uses(&["RW access update"])
        .flags(CALL_FLAGS)
        .says("function numkeys [key...] [arg...]", "Calls a loaded function"),
    called("fcall_ro", |writer, args| call(writer, args, true))
        .uses(&["RO access"])
        .flags(CALL_FLAGS)
        .says("function numkeys [key...] [arg...]", "Calls a loaded read-only function"),
    part("function", -2, Run::Read(|_, _| Err(errors::wrong_arity("function"))))
        .subcommands(&[
            part("function|delete", 3, Run::Write(delete))
                .flags("write noscript")
                .says("library-name", "Removes a library"),
            part("function|dump", 2, Run::Read(dumped))
                .flags("noscript")
                .says("", "Serializes all libraries for FUNCTION RESTORE"),
            part("function|flush", -2, Run::Write(flush))
                .flags("write noscript")
                .says("[ASYNC|SYNC]", "Removes all libraries"),
            part("function|kill", 2, Run::Read(kill))
                .flags("noscript allow_busy")
                .says("", "Has no effect, because a step limit stops long functions"),
            part("function|list", -2, Run::Read(list))
                .flags("noscript")
                .says("[LIBRARYNAME library-name-pattern] [WITHCODE]", "Lists the libraries"),
            part("function|load", -3, Run::Write(load))
                .flags("write denyoom noscript")
                .says("[REPLACE] function-code", "Loads a library on all nodes"),
            part("function|restore", -3, Run::Write(restore)).flags("write denyoom noscript").says(
                "serialized-value [FLUSH|APPEND|REPLACE]",
                "Loads a FUNCTION DUMP payload from Quorate or Redis",
            ),
            part("function|stats", 2, Run::Read(stats))
                .flags("noscript allow_busy")
                .says("", "Counts libraries and functions"),
        ])
        .says("", "Manages function libraries"),
];

const fn called(name: &'static str, run: WriteFn) -> StoreCommand {
    let command = StoreCommand::new(name, -3, "scripting", Run::Write(run)).since("7.0.0");
    command.keys(3, Keys::COUNTED, 1)
}

const fn part(name: &'static str, arity: i32, run: Run) -> StoreCommand {
    StoreCommand::new(name, arity, "scripting", run).since("7.0.0").keys(0, 0, 0)
}

/// The functions that a library has registered, and whether registration is closed.
#[derive(Debug, Default)]
pub(super) struct Registry {
    /// Keyed by lowercase name.
    functions: RefCell<BTreeMap<String, (Function, Lua)>>,
    is_closed: Cell<bool>,
}

impl Registry {
    /// Executes the `redis` functions that are valid only while a library loads, and rejects others
    /// during loading. Returns `None` if the caller should handle the call.
    pub(super) fn call(
        &self,
        machine: &mut Machine<'_>,
        function: &str,
        args: &Args,
    ) -> Option<Result<Values, Stop>> {
        match (function, self.is_closed.get()) {
            ("register_function", false) => {
                // Charge steps, because the machine does not count a registration's memory.
                if let Err(stop) = machine.work(100) {
                    return Some(Err(stop));
                }
                let registered = self.register(machine, args);
                Some(registered.map(|()| vec![]).map_err(|error| Stop::Plain(error.into())))
            }
            ("register_function", true) => Some(Err(Stop::Raised(
                "attempt to call field 'register_function' (a nil value)".into(),
            ))),
            ("log", _) | (_, true) => None,
            (name, false) => Some(Err(Stop::Raised(format!(
                "Script attempted to access nonexistent global variable '{name}'"
            )))),
        }
    }

    fn register(&self, machine: &mut Machine<'_>, args: &Args) -> Result<(), &'static str> {
        let mut function = Function {
            name: String::new(),
            library: String::new(),
            description: None,
            flags: vec![],
        };
        let text = |value: &Lua, error| Machine::as_text(value).ok_or(error);
        let named = |name: Bytes| match is_name(&name) {
            true => Ok(String::from_utf8_lossy(&name).into_owned()),
            false => Err(BAD_NAME),
        };
        let callback = match (args.len(), args.get(1)) {
            (1, Lua::Table(table)) => {
                let (mut name, mut callback) = (None, None);
                for (key, value) in machine.pairs(*table).unwrap_or_default() {
                    let key = Machine::as_text(&key).ok_or(
                        "named argument key given to redis.register_function is not a string",
                    )?;
                    match &*key.to_ascii_lowercase() {
                        b"function_name" => name = Some(text(&value, NO_NAME)?),
                        b"description" => {
                            function.description = Some(text(&value, NO_DESCRIPTION)?);
                        }
                        b"callback" if matches!(value, Lua::Function(_)) => callback = Some(value),
                        b"callback" => return Err(NO_CALLBACK),
                        b"flags" => function.flags = flags(machine, &value)?,
                        _ => return Err("unknown argument given to redis.register_function"),
                    }
                }
                let name =
                    name.ok_or("redis.register_function must get a function name argument")?;
                let callback =
                    callback.ok_or("redis.register_function must get a callback argument");
                function.name = named(name)?;
                callback?
            }
            (1, _) => {
                return Err(
                    "calling redis.register_function with a single argument is only applicable to Lua \
                            table (representing named arguments).",
                );
            }
            (2, name) => {
                let name =
                    text(name, "first argument to redis.register_function must be a string")?;
                if !matches!(args.get(2), Lua::Function(_)) {
                    return Err("second argument to redis.register_function must be a function");
                }
                function.name = named(name)?;
                args.get(2).clone()
            }
            _ => return Err("wrong number of arguments to redis.register_function"),
        };
        let mut functions = self.functions.borrow_mut();
        match functions.insert(function.name.to_lowercase(), (function, callback)) {
            Some(_) => Err("Function already exists in the library"),
            None => Ok(()),
        }
    }
}

const NO_NAME: &str = "function_name argument given to redis.register_function must be a string";
const NO_DESCRIPTION: &str =
    "description argument given to redis.register_function must be a string";
const NO_CALLBACK: &str = "callback argument given to redis.register_function must be a function";
const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one \
                        character long";

fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

fn flags(machine: &mut Machine<'_>, value: &Lua) -> Result<Vec<String>, &'static str> {
    let Lua::Table(table) = value else {
        return Err(
            "flags argument to redis.register_function must be a table representing function flags",
        );
    };
    let mut found = vec![];
    for (_, flag) in machine.pairs(*table).unwrap_or_default() {
        let flag = Machine::as_text(&flag).unwrap_or_default();
        let known = FLAGS.into_iter().find(|known| flag.eq_ignore_ascii_case(known.as_bytes()));
        found.push(known.ok_or("unknown flag given")?);
    }
    let all = FLAGS.into_iter().filter(|flag| found.contains(flag));
    Ok(all.map(str::to_owned).collect())
}

/// Splits a library into the name on its first line and its code. Line numbers include the first
/// line.
fn split_metadata(text: &[u8]) -> Result<(String, &[u8]), Value> {
    if !text.starts_with(b"#!") {
        return Err(Value::error("ERR Missing library metadata"));
    }
    let end = text.iter().position(|byte| *byte == b'\n');
    let end = end.ok_or_else(|| Value::error("ERR Invalid library metadata"))?;
    let line = String::from_utf8_lossy(&text[2..end]).into_owned();
    let (engine, line) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
    let mut name = None;
    for word in line.split_whitespace() {
        let (key, value) = word.split_at_checked(5).unwrap_or((word, ""));
        if !key.eq_ignore_ascii_case("name=") {
            return Err(Value::error(format!("ERR Invalid metadata value given: {word}")));
        }
        let value = value.trim_matches(['"', '\'']).to_owned();
        if name.replace(value).is_some() {
            let error = "ERR Invalid metadata value, name argument was given multiple times";
            return Err(Value::error(error));
        }
    }
    let name = name.ok_or_else(|| Value::error("ERR Library name was not given"))?;
    if !is_name(name.as_bytes()) {
        return Err(Value::error(format!("ERR {BAD_NAME}")));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(Value::error(format!("ERR Engine '{engine}' not found")));
    }
    Ok((name, &text[end..]))
}

/// Compiles a library. Returns its name and program.
pub(super) fn compiled(text: &Bytes) -> Result<(String, Script), Value> {
    let (name, code) = split_metadata(text)?;
    match script_of(text, code, NAME) {
        Ok(script) => Ok((name, script)),
        Err(error) => Err(Value::error(format!("ERR Error compiling function: {error}"))),
    }
}

/// Runs a library and returns the functions that it registers.
fn registered(
    writer: &mut Writer<'_>,
    library: &str,
    program: &Script,
) -> Result<Vec<Function>, Value> {
    let registry = Registry::default();
    let job =
        Job { only_reads: true, registry: Some(&registry), is_loading: true, ..Job::default() };
    let result = job.run(writer, |machine, _| match machine.run(&program.program) {
        Err(Failure::Thrown(thrown)) => {
            let text = ScriptNames::text(machine, &thrown);
            Ok(Value::error(format!("ERR Error registering functions: {text}")))
        }
        result => result.map(|_| Value::OK),
    });
    if let error @ Value::Error(_) = result? {
        return Err(error);
    }
    let functions = registry.functions.into_inner().into_values();
    let functions: Vec<Function> = functions
        .map(|(function, _)| Function { library: library.to_owned(), ..function })
        .collect();
    match functions.is_empty() {
        true => Err(Value::error("ERR No functions registered")),
        false => Ok(functions),
    }
}

/// Applies a change to state that all groups share. Below feature level 5, a group receives the
/// change once per shard, but applies it only once.
pub(in crate::commands) fn change(
    writer: &mut Writer<'_>,
    args: &[Bytes],
    change: impl FnOnce(&mut Writer<'_>) -> Answer,
) -> Answer {
    if writer.is_about_all() {
        return change(writer);
    }
    // Hash the arguments too, because two requests may have the same timestamp.
    let id = args.iter().fold(writer.unix_us, |id, arg| mix(id ^ u64::from(crc32fast::hash(arg))));
    if let Some(answer) = writer.functions().answer_to(id) {
        return Ok(answer.clone());
    }
    // A rejected change has no effect, so it needs no deduplication.
    let answer = change(writer)?;
    writer.functions_mut().note(id, answer.clone());
    Ok(answer)
}

fn load(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (text, options) = args[2..].split_last().expect("its arity says so");
    if let Some(option) = options.iter().find(|option| !is(option, "REPLACE")) {
        return Err(Value::error([b"ERR Unknown option given: ", &**option].concat()));
    }
    change(writer, args, |writer| {
        let (library, _) = split_metadata(text)?;
        if options.is_empty() && writer.functions().has(&library) {
            return Err(Value::error(format!("ERR Library '{library}' already exists")));
        }
        let (_, program) = compiled(text)?;
        let functions = registered(writer, &library, &program)?;
        let put = writer.functions_mut().put(&library, text, functions, !options.is_empty());
        put.map(|()| Value::bulk(library)).map_err(collision_error)
    })
}

fn collision_error(collision: Collision) -> Value {
    Value::error(match collision {
        Collision::Library(name) => format!("ERR Library {name} already exists"),
        Collision::Function(name) => format!("ERR Function {name} already exists"),
        Collision::TooLong => {
            format!(
                "ERR the libraries exceed {LIBRARIES_BYTES_MAX} bytes together: delete some first"
            )
        }
    })
}

fn delete(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    change(writer, args, |writer| {
        let library = String::from_utf8_lossy(&args[2]);
        match writer.functions_mut().remove(&library) {
            true => Ok(Value::OK),
            false => Err(Value::error("ERR Library not found")),
        }
    })
}

/// Builds the error for a subcommand with too many arguments.
fn too_many(subcommand: &str) -> Value {
    Value::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try FUNCTION HELP."
    ))
}

fn flush(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if args.len() > 3 {
        return Err(too_many(&String::from_utf8_lossy(&args[1])));
    }
    if args.get(2).is_some_and(|mode| !is(mode, "ASYNC") && !is(mode, "SYNC")) {
        return Err(Value::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    change(writer, args, |writer| {
        writer.functions_mut().clear();
        Ok(Value::OK)
    })
}

fn kill(_: &Reader<'_>, _: &[Bytes]) -> Answer {
    Err(Value::error("NOTBUSY No scripts in execution right now."))
}

fn stats(reader: &Reader<'_>, _: &[Bytes]) -> Answer {
    let functions = reader.functions();
    let counts = [
        ("libraries_count", functions.texts().len()),
        ("functions_count", functions.functions().len()),
    ];
    let counts = counts.map(|(name, count)| (Value::bulk(name), Value::count(count as u64)));
    let engines = vec![(Value::bulk("LUA"), Value::Map(counts.into()))];
    Ok(Value::Map(vec![
        (Value::bulk("running_script"), Value::Null),
        (Value::bulk("engines"), Value::Map(engines)),
    ]))
}

fn list(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (mut pattern, mut has_code, mut at) = (None, false, 2);
    while at < args.len() {
        if !has_code && is(&args[at], "WITHCODE") {
            has_code = true;
        } else if pattern.is_none() && is(&args[at], "LIBRARYNAME") {
            at += 1;
            let given = args.get(at);
            pattern =
                Some(given.ok_or_else(|| Value::error("ERR library name argument was not given"))?);
        } else {
            return Err(Value::error([b"ERR Unknown argument ", &*args[at]].concat()));
        }
        at += 1;
    }
    let functions = reader.functions();
    let fits =
        |name: &str| pattern.is_none_or(|pattern| glob::fits(pattern, name.as_bytes(), true));
    let shown = |function: &Function| {
        let flags = function.flags.iter().map(|flag| Value::Simple(flag.clone().into()));
        Value::Map(vec![
            (Value::bulk("name"), Value::bulk(function.name.clone())),
            (
                Value::bulk("description"),
                function.description.clone().map_or(Value::Null, Value::Bulk),
            ),
            (Value::bulk("flags"), Value::Set(flags.collect())),
        ])
    };
    let mut by_library: BTreeMap<&str, Vec<&Function>> = BTreeMap::new();
    functions.functions().for_each(|it| by_library.entry(&it.library).or_default().push(it));
    let libraries = functions.texts().filter(|(name, _)| fits(name)).map(|(name, text)| {
        let own = by_library.get(name).into_iter().flatten().copied();
        let mut library = vec![
            (Value::bulk("library_name"), Value::bulk(name.to_owned())),
            (Value::bulk("engine"), Value::bulk("LUA")),
            (Value::bulk("functions"), Value::Array(own.map(shown).collect())),
        ];
        if has_code {
            library.push((Value::bulk("library_code"), Value::Bulk(text.clone())));
        }
        Value::Map(library)
    });
    Ok(Value::Array(libraries.collect()))
}

fn dumped(reader: &Reader<'_>, _: &[Bytes]) -> Answer {
    let mut bytes = vec![];
    for (_, text) in reader.functions().texts() {
        bytes.put_u8(DUMPED);
        rdb::put_text(&mut bytes, text);
    }
    Ok(Value::Bulk(dump::sealed(bytes, dump::WRITTEN_VERSION)))
}

fn restore(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if args.len() > 4 {
        return Err(too_many(&String::from_utf8_lossy(&args[1])));
    }
    let policy = args.get(3).map_or(&b"APPEND"[..], |policy| policy);
    let [replaces, flushes] = ["REPLACE", "FLUSH"].map(|word| is(policy, word));
    if !replaces && !flushes && !is(policy, "APPEND") {
        return Err(Value::error(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let unsealed = dump::unsealed(&args[2], writer.store.level());
    let (mut rest, _) = unsealed.map_err(Value::error)?;
    let mut texts = vec![];
    while let [kind, behind @ ..] = rest {
        if *kind != DUMPED {
            return Err(Value::error("ERR given type is not a function"));
        }
        rest = behind;
        let text = rdb::take_text(&mut rest);
        texts.push(Bytes::from(
            text.map_err(|_| Value::error("ERR failed loading functions payload"))?,
        ));
    }
    change(writer, args, |writer| {
        // Work on a copy, so that the restore is atomic.
        let mut all =
            if flushes { FunctionLibraries::default() } else { writer.functions().clone() };
        for text in texts {
            let (library, program) = compiled(&text)?;
            let functions = registered(writer, &library, &program)?;
            all.put(&library, &text, functions, replaces).map_err(collision_error)?;
        }
        *writer.functions_mut() = all;
        Ok(Value::OK)
    })
}

fn call(writer: &mut Writer<'_>, args: &[Bytes], only_reads: bool) -> Answer {
    let known = writer.functions().find(&args[1]);
    let (function, text) = known.ok_or_else(|| Value::error("ERR Function not found"))?;
    let (function, text) = (function.clone(), text.clone());
    let (keys, values) = counted_keys(args, |_| Value::error("ERR Bad number of keys provided"))?;
    let is_read = function.has("no-writes");
    if only_reads && !is_read {
        return Err(Value::error(errors::READ_ONLY_SCRIPT));
    }
    let may_grow = function.has("allow-oom") || !writer.store.is_full();
    if !may_grow && !is_read {
        return Err(Value::error(errors::OUT_OF_MEMORY));
    }
    let loaded = (writer.store.rules().meters_scripts()).then(|| loaded(writer, &text)).flatten();
    let script = loaded.is_none().then(|| compiled(&text)).transpose()?;
    let (registry, mut image) =
        loaded.map(|(registry, image)| (registry, Some(image))).unwrap_or_default();
    let kept = image.is_some().then_some(&mut image);
    let job = Job {
        only_reads: is_read,
        may_grow,
        registry: Some(&registry),
        is_loading: false,
        image: kept,
    };
    let shown = ScriptNames { chunk: NAME, name: function.name.as_bytes() };
    let answer = job.run(writer, |machine, rules| {
        let called =
            script.map_or(Ok(vec![]), |(_, script)| machine.run(&script.program)).and_then(|_| {
                registry.is_closed.set(true);
                let own = registry
                    .functions
                    .borrow()
                    .get(&function.name.to_lowercase())
                    .map(|it| it.1.clone());
                let lists = [keys, values].map(|texts| {
                    let texts: Result<Vec<Lua>, Stop> =
                        texts.iter().map(|text| machine.text(text.clone())).collect();
                    machine.list(texts?).map(Lua::Table)
                });
                let lists: Vec<Lua> = lists.into_iter().collect::<Result<_, _>>()?;
                Ok(machine.call(&own.unwrap_or_default(), lists)?)
            });
        shown.answer(machine, called, rules)
    });
    if let Some(image) = image {
        let heap_bytes = image.bytes();
        LOADED.with_borrow_mut(|loaded| loaded.put(&text, (registry, image), heap_bytes));
    }
    answer
}

thread_local! {
    /// The libraries as they are after loading. Each call begins with that state, so the cache never affects a result.
    static LOADED: RefCell<Cache<(Registry, Image)>> = const { RefCell::new(Cache::new()) };
}

/// Takes a library from the cache, or loads it. Returns `None` if each call has to load it.
fn loaded(writer: &mut Writer<'_>, text: &Bytes) -> Option<(Registry, Image)> {
    LOADED.with_borrow_mut(|loaded| loaded.take(text)).or_else(|| {
        let (prepared, registry, mut image) =
            (compiled(text).ok()?.1.prepared(), Registry::default(), None);
        let job = Job {
            registry: Some(&registry),
            is_loading: true,
            image: Some(&mut image),
            ..Job::default()
        };
        job.run(writer, |machine, _| machine.run_prepared(&prepared).map(|_| Value::OK)).ok()?;
        Some((registry, image?))
    })
}
