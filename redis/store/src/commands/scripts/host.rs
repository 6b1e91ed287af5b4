//! The `redis` library, through which scripts access the store.

use std::{
    cell::Cell,
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use bytes::Bytes;
use quorate_lua::{Args, Host, Libraries, Machine, Stop, Thrown, Value as Lua, Values};
use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{Registry, name_of, replies, subscribers};
use crate::{
    ANSWER_BYTES_MAX, Database, Publication, RedisCall, Value,
    attachment::Subscribers,
    commands::{self, Keys, command::Run, context::Writer, errors},
    legacy::script_rights::keys_used,
    number::mix,
    users::{CommandTraits, Denied, User},
};

/// The Redis version that scripts see, as text and as a number: before the rules of Redis 8, and with them.
const VERSIONS: [(&str, u32); 2] = [("7.0.15", 0x07_00_0f), ("8.8.0", 0x08_08_00)];

/// About the speed of a script, for `os.clock`.
const STEPS_PER_SECOND: f64 = 3e8;

/// Blocking commands that scripts may call since Redis 7.2. In a script they return immediately.
const WAITING: [&str; 6] = ["blmove", "blpop", "brpop", "brpoplpush", "bzpopmax", "bzpopmin"];

/// Redis commands that the store does not implement, with their flags and command groups. Scripts
/// must not call those with `noscript`.
const ELSEWHERE: &[(&str, &str, &[&str])] = &[
    (
        "noscript admin",
        "server",
        &[
            "debug",
            "failover",
            "latency",
            "module",
            "monitor",
            "psync",
            "replicaof",
            "save",
            "shutdown",
            "slaveof",
            "slowlog",
            "sync",
        ],
    ),
    ("noscript fast no_auth", "connection", &["auth", "hello", "quit", "reset"]),
    ("noscript fast", "connection", &["asking", "readonly", "readwrite"]),
    ("noscript", "connection", &["client", "wait"]),
    ("fast", "connection", &["echo", "ping", "select"]),
    (
        "noscript pubsub",
        "pubsub",
        &["psubscribe", "punsubscribe", "ssubscribe", "subscribe", "sunsubscribe", "unsubscribe"],
    ),
    ("pubsub fast", "pubsub", &["publish", "spublish"]),
    ("noscript", "scripting", &["evalsha", "evalsha_ro", "script"]),
    ("noscript", "transactions", &["exec"]),
    ("noscript fast", "transactions", &["discard", "multi", "unwatch", "watch"]),
    ("noscript write", "generic", &["migrate"]),
    ("fast", "server", &["role", "time"]),
    ("", "server", &["command", "info"]),
    ("pubsub", "pubsub", &["pubsub"]),
];

fn channels<'a>(command: &str, args: &'a [Bytes]) -> &'a [Bytes] {
    match command {
        "publish" | "spublish" => args.get(1..2).unwrap_or_default(),
        "psubscribe" | "ssubscribe" | "subscribe" => &args[1..],
        _ => &[],
    }
}

/// Finds a command of the store. Those that only a log has do not count.
fn own_command(name: &[u8]) -> Option<&'static commands::StoreCommand> {
    commands::find(name).filter(|command| !command.name.starts_with("evalsha"))
}

/// Returns the traits of a command that the store does not implement.
fn elsewhere(name: &str) -> Option<CommandTraits<'_>> {
    let row = ELSEWHERE.iter().find(|(.., names)| names.contains(&name));
    row.map(|(flags, group, _)| CommandTraits { name, flags, group, is_container: false })
}

/// Builds the Lua libraries for scripts, or for function libraries if `may_register` is set.
pub(super) fn libraries(may_register: bool, (is_redis_8, has_os): (bool, bool)) -> Libraries {
    let mut libraries = Libraries::new();
    if has_os {
        libraries.add_host("os", &["clock"], &[], &[]);
    }
    let functions = &[
        "acl_check_cmd",
        "breakpoint",
        "call",
        "debug",
        "error_reply",
        "log",
        "pcall",
        "replicate_commands",
        "set_repl",
        "setresp",
        "sha1hex",
        "status_reply",
        "register_function",
    ];
    let functions = &functions[..functions.len() - usize::from(!may_register)];
    let (version, number) = VERSIONS[usize::from(is_redis_8)];
    let numbers = &[
        ("LOG_DEBUG", 0.0),
        ("LOG_VERBOSE", 1.0),
        ("LOG_NOTICE", 2.0),
        ("LOG_WARNING", 3.0),
        ("REPL_NONE", 0.0),
        ("REPL_AOF", 1.0),
        ("REPL_SLAVE", 2.0),
        ("REPL_REPLICA", 2.0),
        ("REPL_ALL", 3.0),
        ("REDIS_VERSION_NUM", number.into()),
    ];
    // Valkey's scripts may call it `server`.
    for name in ["redis"].into_iter().chain(is_redis_8.then_some("server")) {
        libraries.add_host(name, functions, numbers, &[("REDIS_VERSION", version)]);
    }
    if !may_register {
        libraries.add_own_tables(&["KEYS", "ARGV"]);
    }
    libraries
}

/// Executes a script's calls to the store.
pub(super) struct Redis<'a, 'w> {
    writer: &'a mut Writer<'w>,
    /// The work of the last command, until it is charged.
    work: usize,
    /// The database that the script has selected.
    database: Database,
    only_reads: bool,
    /// Whether the script may use more memory. It may if it started below the limit or has already
    /// written.
    may_grow: bool,
    /// Whether the script selected RESP3 replies.
    has_resp3: &'a Cell<bool>,
    /// Where a library registers its functions.
    registry: Option<&'a Registry>,
    /// The user whose ACL rules apply.
    user: Option<Arc<User>>,
    /// The messages that the script has published.
    pub(super) published: Vec<Publication>,
    published_bytes: usize,
    /// The keys that the script has read, if its client tracks them.
    pub(super) reads: Option<BTreeSet<Bytes>>,
    /// `Some` from feature level 7 on: the size beyond which the script must not grow the store.
    store_bytes_max: Option<u64>,
    /// The size beyond which the data would not fit into the nodes' memory, and whether the script has tried to exceed it.
    data_bytes_max: u64,
    pub(super) is_beyond_capacity: bool,
    written: super::written_keys::WrittenKeys,
}

impl<'a, 'w> Redis<'a, 'w> {
    pub(super) fn new(
        writer: &'a mut Writer<'w>,
        (only_reads, may_grow): (bool, bool),
        has_resp3: &'a Cell<bool>,
        registry: Option<&'a Registry>,
    ) -> Redis<'a, 'w> {
        let database = writer.database();
        // A deleted user has no permissions.
        let user = || writer.store.users().get(writer.user).cloned().unwrap_or_default();
        let user = (!writer.user.is_empty()).then(user);
        Redis {
            reads: writer.attachment.filter(|it| it.tells_reads).map(|_| BTreeSet::new()),
            data_bytes_max: writer.store.data_bytes_max(),
            is_beyond_capacity: false,
            written: Default::default(),
            writer,
            database,
            work: 0,
            only_reads,
            may_grow,
            has_resp3,
            registry,
            user,
            published: vec![],
            published_bytes: 0,
            store_bytes_max: None,
        }
    }

    /// Lets the script add at most this much to the store, and charges its commands in full; see [`Machine::meter`].
    pub(super) fn meter(&mut self, bytes: u64) {
        self.store_bytes_max = Some(self.writer.store.limited_bytes().saturating_add(bytes));
    }

    /// Returns a random seed that clients cannot predict, and that is the same on every replica.
    pub(super) fn chance(&self) -> u64 {
        match is_planted(Bug::ScriptDrawsAlone) {
            true => RandomState::new().hash_one(0),
            false => mix(self.writer.unix_us),
        }
    }

    fn run(&mut self, args: Vec<Bytes>) -> Value {
        let level = self.writer.store.level();
        let command = own_command(&args[0]).filter(|command| command.is_known_at(level));
        let Some(command) = command.map(|command| command.part(&args)) else {
            return self.run_by_itself(&args);
        };
        if !command.takes(args.len()) {
            return Value::error("ERR Wrong number of args calling Redis command from script");
        }
        let is_corrected = self.writer.is_corrected();
        if command.flags.contains("noscript") || !is_corrected && WAITING.contains(&command.name) {
            return Value::error("ERR This Redis command is not allowed from script");
        }
        let refuses_block = is_corrected && !self.writer.is_redis_8() && command.group == "stream";
        if refuses_block && commands::waits_us(&args).is_some() {
            let name = String::from_utf8_lossy(&args[0]);
            return Value::error(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            ));
        }
        if let Some(refused) = self.refused(command.traits(), Some(command.keys), &args) {
            return refused;
        }
        if self.only_reads && matches!(command.run, Run::Write(_)) {
            return Value::error("ERR Write commands are not allowed from read-only scripts.");
        }
        if !self.may_grow && command.may_grow(self.writer.store.level()) {
            return Value::error(errors::OUT_OF_MEMORY);
        }
        self.may_grow |= matches!(command.run, Run::Write(_));
        let slots = self.writer.store.served();
        let is_elsewhere = |key: &Bytes| !slots.contains(&self.writer.store.slot_of(key).number());
        let is_whole = command.keys.first == 0 && slots.len() < usize::from(crate::HASH_SLOT_COUNT);
        // During an attempt, a non-local key is no error: the store records it, and the group
        // borrows it.
        if !self.writer.store.records_access()
            && (is_whole || command.keys_of(&args).any(is_elsewhere))
        {
            return Value::error(
                "ERR Script attempted to access a non local key in a cluster node",
            );
        }
        if let Some(reads) = self.reads.as_mut().filter(|_| command.is_read()) {
            reads.extend(command.keys_of(&args).cloned());
        }
        if !command.is_read() {
            command.keys_of(&args).for_each(|key| self.written.add(key));
        }
        let (database, unix_us) = (self.database, self.writer.unix_us);
        let call = RedisCall {
            row: crate::Row::of(&args),
            args,
            database,
            unix_us,
            user: if command.finds_keys() { self.writer.user.clone() } else { Bytes::new() },
            ..RedisCall::default()
        };
        let reply = commands::apply_at_once(self.writer.store, &call);
        if self.store_bytes_max.is_some() {
            self.work = super::work::of(self.writer.store, command, &call, &reply);
        }
        reply
    }

    /// Whether the script's user may call a command, including one that the store does not
    /// implement.
    fn may_run(&self, args: &[Bytes]) -> Result<bool, Value> {
        let name = String::from_utf8_lossy(&args[0]).to_lowercase();
        let is_known = |it: &&commands::StoreCommand| {
            !it.level.rules().has_documents() || it.is_known_at(self.writer.store.level())
        };
        let command = own_command(&args[0]).filter(is_known).map(|command| command.part(args));
        let traits = command.map_or_else(|| elsewhere(&name), |command| Some(command.traits()));
        let traits = traits
            .ok_or_else(|| Value::error("ERR Invalid command passed to redis.acl_check_cmd()"))?;
        let Some(user) = &self.user else { return Ok(true) };
        let may_use = |channel| user.may_use_channel(channel, name == "psubscribe");
        Ok(self.refused(traits, command.map(|command| command.keys), args).is_none()
            && channels(&name, args).iter().all(|channel| may_use(channel)))
    }

    /// Returns an error if the ACL denies the command to the script's user.
    fn refused(
        &self,
        command: CommandTraits<'_>,
        keys: Option<Keys>,
        args: &[Bytes],
    ) -> Option<Value> {
        let user = self.user.as_ref()?;
        let uses = match self.writer.is_corrected() {
            true => keys.map_or(vec![], |keys| keys.uses_in(args)),
            false => keys_used(command, keys, args),
        };
        let channel = || {
            let channels = Vec::from_iter(channels(command.name, args));
            user.denied_channel(command, args, &channels).filter(|_| self.writer.is_corrected())
        };
        let denied = user
            .check(command, args, &uses)
            .err()
            .or_else(|| channel().cloned().map(Denied::Channel))?;
        Some(Value::error(match denied {
            Denied::Command => errors::SCRIPT_WITHOUT_COMMAND,
            Denied::Key(_) => errors::SCRIPT_WITHOUT_KEY,
            Denied::Channel(_) => errors::SCRIPT_WITHOUT_CHANNEL,
        }))
    }

    /// The subscribers when the client's node took the call.
    fn subscribers(&self) -> &Subscribers {
        static NONE: Subscribers =
            Subscribers { channels: vec![], patterns: vec![], shard_channels: vec![] };
        self.writer.attachment.map_or(&NONE, |it| &it.subscribers)
    }

    /// Queues a message, which the client's node publishes after the script.
    fn publish(&mut self, channel: &Bytes, message: &Bytes, is_of_shard: bool) -> Value {
        let user = self.user.as_ref();
        if user.is_some_and(|user| !user.may_use_channel(channel, false)) {
            return Value::error(errors::SCRIPT_WITHOUT_CHANNEL);
        }
        if self.only_reads {
            return Value::error("ERR Write commands are not allowed from read-only scripts.");
        }
        self.published_bytes += 8 + channel.len() + message.len();
        if self.published_bytes > ANSWER_BYTES_MAX {
            return Value::error(format!(
                "ERR the messages of a script exceed {ANSWER_BYTES_MAX} bytes together: publish fewer"
            ));
        }
        let (channel, message) = (channel.clone(), message.clone());
        let receivers = subscribers::receivers(self.subscribers(), &channel, is_of_shard);
        self.published.push(Publication { channel, message, is_of_shard });
        Value::count(receivers)
    }

    /// Executes a command that accesses no key.
    fn run_by_itself(&mut self, args: &[Bytes]) -> Value {
        let name = String::from_utf8_lossy(&args[0]).to_lowercase();
        let has_connections = self.writer.store.rules().knows_connections();
        let (flags, group) = match &*name {
            "pubsub" if has_connections => ("pubsub", "pubsub"),
            "publish" | "spublish" => ("pubsub fast", "pubsub"),
            "time" => ("fast", "server"),
            _ => ("fast", "connection"),
        };
        let traits = CommandTraits { name: &name, flags, group, is_container: false };
        if let Some(refused) = self.refused(traits, None, args) {
            return refused;
        }
        match (&*name, args) {
            ("publish" | "spublish", [_, channel, message]) => {
                self.publish(channel, message, name == "spublish")
            }
            ("time", [_]) => {
                let (store, own_us) = (&mut self.writer.store, self.writer.unix_us);
                let unix_ms = match store.rules().has_wall_clock() && own_us > 0 {
                    true => (own_us / 1000).cast_signed(),
                    false => store.clock_ms(),
                };
                let micros = unix_ms % 1000 * 1000 + (own_us % 1000) as i64;
                let parts = [unix_ms / 1000, micros];
                Value::Array(parts.map(|part| Value::bulk(part.to_string())).into())
            }
            ("pubsub", _) if has_connections => subscribers::pubsub(self.subscribers(), args),
            // As in Redis, these return at once. No replica can know how far the others are.
            ("wait", [_, _, _]) if has_connections => Value::Integer(0),
            ("waitaof", [_, _, _, _]) if has_connections => {
                Value::Array(vec![Value::Integer(0); 2])
            }
            ("ping", [_]) => Value::simple("PONG"),
            ("ping" | "echo", [_, text]) => Value::Bulk(text.clone()),
            ("select", [_, _]) => match commands::keys::database(self.writer.store, args, 1) {
                Ok(database) => {
                    self.database = database;
                    Value::OK
                }
                Err(error) => error,
            },
            ("time" | "ping" | "echo" | "select" | "publish" | "spublish", _) => {
                Value::error("ERR Wrong number of args calling Redis command from script")
            }
            _ if elsewhere(&name).is_some_and(|command| command.has_flag("noscript")) => {
                Value::error("ERR This Redis command is not allowed from script")
            }
            _ => Value::error("ERR Unknown Redis command called from script"),
        }
    }

    fn call(
        &mut self,
        machine: &mut Machine<'_>,
        args: Args,
        throws: bool,
    ) -> Result<Values, Stop> {
        let answer = match replies::arguments(args) {
            Ok(args) => {
                // Charge the minimum cost of the store's work.
                let weight = args.iter().map(Bytes::len).sum::<usize>();
                // The arguments may name one long string thousands of times, and the command would copy each.
                let store = &*self.writer.store;
                if store.capacity().is_some()
                    && weight as u64 > store.users().settings.script_bytes_max()
                {
                    return Err(Stop::TooMuchMemory);
                }
                machine
                    .work(if self.store_bytes_max.is_some() { 150 } else { 50 } + weight / 16)?;
                self.run(args)
            }
            Err(error) => error,
        };
        let store = &*self.writer.store;
        let is_rollback_too_large = store.capacity().is_some_and(|capacity| {
            self.written.bytes() > store.users().settings.script_bytes_max().max(capacity / 2)
        });
        self.is_beyond_capacity |= is_rollback_too_large
            || answer == Value::BEYOND_CAPACITY
            || store.data_bytes() > self.data_bytes_max;
        if self.is_beyond_capacity
            || self.store_bytes_max.is_some_and(|most| store.limited_bytes() > most)
        {
            return Err(Stop::TooMuchMemory);
        }
        machine.work(answer.weight() / 16 + std::mem::take(&mut self.work))?;
        let is_error = matches!(answer, Value::Error(_));
        let value = replies::to_lua(machine, answer, self.has_resp3.get())?;
        match is_error && throws {
            true => Err(Stop::Thrown(Thrown { value, line: None })),
            false => Ok(vec![value]),
        }
    }
}

/// Returns the argument if there is exactly one and it is a string.
fn only_text(args: &Args) -> Option<Bytes> {
    match args.get(1) {
        Lua::String(text) if args.len() == 1 => Some(text.bytes().clone()),
        _ => None,
    }
}

impl Host for Redis<'_, '_> {
    fn on_progress(&mut self) {
        quorate_protocol::pulse::beat();
    }

    fn call(
        &mut self,
        machine: &mut Machine<'_>,
        function: &str,
        args: Args,
    ) -> Result<Values, Stop> {
        if let Some(registry) = self.registry
            && let Some(result) = registry.call(machine, function, &args)
        {
            return result;
        }
        let wrong = |text: &str| Err(Stop::Plain(text.into()));
        let value = match function {
            "call" | "pcall" => return self.call(machine, args, function == "call"),
            "error_reply" | "status_reply" => {
                let Some(text) = only_text(&args) else {
                    let error = Value::error("ERR wrong number or type of arguments");
                    return Ok(vec![replies::to_lua(machine, error, false)?]);
                };
                let answer = match function {
                    "error_reply" if self.writer.is_redis_8() && !text.contains(&b' ') => {
                        Value::error([b"ERR ", &replies::code_first(&text)[..]].concat())
                    }
                    "error_reply" => Value::Error(replies::code_first(&text)),
                    _ => Value::Simple(text),
                };
                replies::to_lua(machine, answer, false)?
            }
            // All replicas must agree, so the time is that of the script's steps.
            "clock" => {
                let [_, steps, _] = self.writer.store.users().settings.numbers;
                Lua::Number(steps.saturating_sub(machine.steps_left()) as f64 / STEPS_PER_SECOND)
            }
            "sha1hex" => match args.len() {
                1 => {
                    let name = name_of(&args.text(1)?);
                    machine.text(name)?
                }
                _ => return wrong("wrong number of arguments"),
            },
            "setresp" => {
                if args.len() != 1 {
                    return wrong("redis.setresp() requires one argument.");
                }
                let version = args.number(1)?;
                if ![2.0, 3.0].contains(&version) {
                    return wrong("RESP version must be 2 or 3.");
                }
                self.has_resp3.set(version == 3.0);
                return Ok(vec![]);
            }
            "acl_check_cmd" if self.writer.is_corrected() => {
                let may_run = replies::arguments(args).and_then(|args| self.may_run(&args));
                match may_run {
                    Ok(may_run) => Lua::Boolean(may_run),
                    Err(error) => {
                        let value = replies::to_lua(machine, error, false)?;
                        return Err(Stop::Thrown(Thrown { value, line: None }));
                    }
                }
            }
            "acl_check_cmd" => {
                let name = args.text(1)?;
                Lua::Boolean(own_command(&name).is_some())
            }
            // All replicas run the script, whatever replication mode it requests.
            "replicate_commands" => Lua::Boolean(true),
            "breakpoint" => Lua::Boolean(false),
            "log" => match args.len() {
                0 | 1 => return wrong("redis.log() requires two arguments or more."),
                _ => return Ok(vec![]),
            },
            _ => return Ok(vec![]),
        };
        Ok(vec![value])
    }
}
