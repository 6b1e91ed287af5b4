//! The operation and reply encodings of commits `01e41cb` and `008dd5c`.
//!
//! Early logs held operations on strings in database 0 instead of commands. Such logs must always
//! stay readable. Links, and logs below feature level 2, still use this encoding, because older
//! nodes may read them. Decoding converts each operation to a command. The reply uses the legacy
//! encoding, and the clerk translates it.

use bytes::Bytes;
use quorate_protocol::FeatureLevel;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, SeqAccess, Visitor},
    ser::{SerializeSeq, SerializeStruct, SerializeStructVariant},
};

use crate::{
    ANSWER_BYTES_MAX, Database, Form, HASH_SLOT_COUNT, Key, KvError, Need, Op, RedisCall, Reply,
    Row, Value, Version, Versioned, Watched, canonical_i64,
    commands::{self, errors},
};

/// When a Put takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    Always,
    IfAbsent,
    IfPresent,
    IfVersion(Version),
}

/// All serialized forms of an operation.
#[derive(Serialize, Deserialize)]
pub(crate) enum Written {
    Get { key: Key },
    GetMany { keys: Vec<Key> },
    Exists { keys: Vec<Key> },
    Count { first: u16, last: u16 },
    Put { key: Key, value: Bytes, condition: Condition, want_old: bool },
    PutMany { pairs: Vec<(Key, Bytes)> },
    Append { key: Key, value: Bytes },
    Delete { keys: Vec<Key> },
    Take { key: Key },
    Add { key: Key, delta: i64 },
    Overwrite { key: Key, offset: u64, value: Bytes },
    Restore { key: Key, value: Bytes, version: Version },
    DeleteIf { key: Key, value: Bytes },
    Atomic { conditions: Vec<Watched>, ops: Vec<Op> },
    Redis(Named),
    Once { client_id: u64, serial: u64, op: Box<Op> },
    Do(Numbered),
    // A legacy operation with the Unix time of the node that proposed it. Requires feature level 2.
    At(u64, Box<Written>),
    Fetch(Named, Need),
}

/// A command encoded by name.
#[derive(Deserialize)]
pub(crate) struct Named {
    args: Vec<Bytes>,
    is_read: bool,
    database: Database,
    unix_us: u64,
    #[serde(default)]
    slots: Vec<(u16, u16)>,
    #[serde(default)]
    user: Bytes,
}

/// Omits trailing empty fields to save space. Few commands use them.
impl Serialize for Named {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Named { args, is_read, database, unix_us, slots, user } = self;
        let fields = match (slots.is_empty(), user.is_empty()) {
            (true, true) => 4,
            (false, true) => 5,
            _ => 6,
        };
        let mut call = serializer.serialize_struct("RedisCall", fields)?;
        call.serialize_field("args", args)?;
        call.serialize_field("is_read", is_read)?;
        call.serialize_field("database", database)?;
        call.serialize_field("unix_us", unix_us)?;
        if fields > 4 {
            call.serialize_field("slots", slots)?;
        }
        if fields > 5 {
            call.serialize_field("user", user)?;
        }
        call.end()
    }
}

/// A command encoded as its number, Unix time, rarely used fields and arguments.
pub(crate) struct Numbered(RedisCall);

/// Whether it reads, the database, the hash slots and the user.
type Rare = (bool, Database, Vec<(u16, u16)>, Bytes);

impl Serialize for Numbered {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write_numbered(&self.0, serializer)
    }
}

fn write_numbered<S: Serializer>(call: &RedisCall, serializer: S) -> Result<S::Ok, S::Error> {
    let RedisCall { args, is_read, database, unix_us, slots, user, .. } = call;
    let is_usual = !is_read && *database == Database::FIRST && slots.is_empty() && user.is_empty();
    let rare = (!is_usual).then_some((is_read, database, slots, user));
    let mut parts = serializer.serialize_seq(Some(args.len() + 2))?;
    parts.serialize_element(&call.whole().map(|command| command.number))?;
    parts.serialize_element(unix_us)?;
    parts.serialize_element(&rare)?;
    args.iter().skip(1).try_for_each(|arg| parts.serialize_element(arg))?;
    parts.end()
}

impl<'de> Deserialize<'de> for Numbered {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Parts;
        impl<'de> Visitor<'de> for Parts {
            type Value = Numbered;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a command by its number")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Numbered, A::Error> {
                fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
                    parts: &mut A,
                ) -> Result<T, A::Error> {
                    parts.next_element()?.ok_or_else(|| de::Error::custom("it is cut short"))
                }
                let number: u16 = next(&mut parts)?;
                let command = commands::numbered(number).ok_or_else(|| {
                    de::Error::custom(format_args!("this version has no command {number}"))
                })?;
                let unix_us = next(&mut parts)?;
                let rare: Option<Rare> = next(&mut parts)?;
                let (is_read, database, slots, user) = rare.unwrap_or_default();
                let mut args = Vec::with_capacity(1 + parts.size_hint().unwrap_or(0).min(1024));
                args.push(Bytes::from_static(command.name.as_bytes()));
                while let Some(arg) = parts.next_element()? {
                    args.push(arg);
                }
                let (form, row) = (Form::Numbered, command.into());
                let call = RedisCall { args, is_read, database, unix_us, slots, user, form, row };
                Ok(Numbered(call))
            }
        }
        deserializer.deserialize_seq(Parts)
    }
}

impl Serialize for Op {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Op::Redis(call) if call.form == Form::Numbered => {
                struct Borrowed<'a>(&'a RedisCall);
                impl Serialize for Borrowed<'_> {
                    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                        write_numbered(self.0, to)
                    }
                }
                serializer.serialize_newtype_variant("Op", 0, "Do", &Borrowed(call))
            }
            Op::Redis(call) if call.form == Form::Old && call.unix_us > 0 => {
                let written = old(call).unwrap_or_else(|| Written::Redis(call.into()));
                Written::At(call.unix_us, written.into()).serialize(serializer)
            }
            Op::Redis(call) => {
                old(call).unwrap_or_else(|| Written::Redis(call.into())).serialize(serializer)
            }
            Op::Fetch { call, need } => Written::Fetch(call.into(), *need).serialize(serializer),
            Op::Atomic { conditions, ops } => {
                let mut parts = serializer.serialize_struct_variant("Op", 0, "Atomic", 2)?;
                parts.serialize_field("conditions", conditions)?;
                parts.serialize_field("ops", ops)?;
                parts.end()
            }
            Op::Once { client_id, serial, op } => {
                let mut parts = serializer.serialize_struct_variant("Op", 0, "Once", 3)?;
                parts.serialize_field("client_id", client_id)?;
                parts.serialize_field("serial", serial)?;
                parts.serialize_field("op", op)?;
                parts.end()
            }
        }
    }
}

impl From<&RedisCall> for Named {
    fn from(call: &RedisCall) -> Named {
        let RedisCall { args, is_read, database, unix_us, slots, user, .. } = call.clone();
        Named { args, is_read, database, unix_us, slots, user }
    }
}

impl From<Named> for RedisCall {
    fn from(Named { args, is_read, database, unix_us, slots, user }: Named) -> RedisCall {
        let (form, row) = (Form::Named, Row::of(&args));
        RedisCall { args, is_read, database, unix_us, slots, user, form, row }
    }
}

/// Parses SET options. Returns `None` if a legacy Put cannot express them.
fn conditions(options: &[Bytes]) -> Option<(Condition, bool)> {
    let (mut condition, mut want_old) = (Condition::Always, false);
    for option in options {
        match (option.to_ascii_uppercase().as_slice(), condition) {
            (b"NX", Condition::Always | Condition::IfAbsent) => condition = Condition::IfAbsent,
            (b"XX", Condition::Always | Condition::IfPresent) => condition = Condition::IfPresent,
            (b"GET", _) => want_old = true,
            _ => return None,
        }
    }
    Some((condition, want_old))
}

/// Returns the feature level of a command's legacy form, if it has one.
pub(crate) fn level(call: &RedisCall) -> Option<FeatureLevel> {
    old(call).map(|written| match written {
        Written::DeleteIf { .. } => FeatureLevel(1),
        _ => FeatureLevel::FIRST,
    })
}

/// The old form of a command, if it has one.
fn old(call: &RedisCall) -> Option<Written> {
    if call.database != Database::FIRST || call.form == Form::Named {
        return None;
    }
    let number = |arg: &Bytes| canonical_i64(arg);
    let unsigned = |arg: &Bytes| {
        let number = std::str::from_utf8(arg).ok()?.parse::<u64>().ok()?;
        (text(number) == arg).then_some(number)
    };
    let put = |key: &Key, value: &Bytes, condition, want_old| Written::Put {
        key: key.clone(),
        value: value.clone(),
        condition,
        want_old,
    };
    Some(match (call.command()?.name, call.args.get(1..)?) {
        ("get" | "strlen" | "vget", [key]) | ("getrange" | "substr", [key, _, _]) => {
            Written::Get { key: key.clone() }
        }
        ("mget", keys) => Written::GetMany { keys: keys.into() },
        ("exists", keys) => Written::Exists { keys: keys.into() },
        ("dbsize", []) => match call.slots[..] {
            [] => Written::Count { first: 0, last: HASH_SLOT_COUNT - 1 },
            [(first, last)] => Written::Count { first, last },
            _ => return None,
        },
        ("set", [key, value, options @ ..]) => {
            let (condition, want_old) = conditions(options)?;
            put(key, value, condition, want_old)
        }
        ("setnx", [key, value]) => put(key, value, Condition::IfAbsent, false),
        ("getset", [key, value]) => put(key, value, Condition::Always, true),
        ("vput", [key, value, version]) => {
            put(key, value, Condition::IfVersion(Version(unsigned(version)?)), false)
        }
        ("mset", pairs) if pairs.len().is_multiple_of(2) => {
            let pairs = pairs.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone()));
            Written::PutMany { pairs: pairs.collect() }
        }
        ("append", [key, value]) => Written::Append { key: key.clone(), value: value.clone() },
        ("del" | "unlink", keys) => Written::Delete { keys: keys.into() },
        ("getdel", [key]) => Written::Take { key: key.clone() },
        ("incr", [key]) => Written::Add { key: key.clone(), delta: 1 },
        ("decr", [key]) => Written::Add { key: key.clone(), delta: -1 },
        ("incrby", [key, delta]) => Written::Add { key: key.clone(), delta: number(delta)? },
        ("decrby", [key, delta]) => {
            Written::Add { key: key.clone(), delta: number(delta)?.checked_neg()? }
        }
        ("setrange", [key, offset, value]) => {
            let (key, value) = (key.clone(), value.clone());
            Written::Overwrite { key, offset: unsigned(offset)?, value }
        }
        ("vrestore", [key, value, version]) => {
            let is_right = |version: &u64| *version > 0 || call.form == Form::Old;
            let version = Version(unsigned(version).filter(is_right)?);
            Written::Restore { key: key.clone(), value: value.clone(), version }
        }
        ("delifeq", [key, value]) => Written::DeleteIf { key: key.clone(), value: value.clone() },
        _ => return None,
    })
}

/// Builds the command for a legacy operation.
fn command(name: &'static str, args: impl IntoIterator<Item = Bytes>) -> Op {
    let args = std::iter::once(Bytes::from_static(name.as_bytes())).chain(args).collect();
    Op::Redis(RedisCall { form: Form::Old, ..RedisCall::new(args) })
}

fn text(number: impl ToString) -> Bytes {
    number.to_string().into()
}

impl From<Written> for Op {
    fn from(written: Written) -> Op {
        match written {
            Written::Get { key } => command("vget", [key]),
            Written::GetMany { keys } => command("mget", keys),
            Written::Exists { keys } => command("exists", keys),
            Written::Count { first, last } => match command("dbsize", []) {
                Op::Redis(call) => Op::Redis(RedisCall { slots: vec![(first, last)], ..call }),
                op => op,
            },
            Written::Put { key, value, condition: Condition::IfVersion(version), .. } => {
                command("vput", [key, value, text(version.0)])
            }
            Written::Put { key, value, condition, want_old } => {
                let condition = match condition {
                    Condition::IfAbsent => Some("NX"),
                    Condition::IfPresent => Some("XX"),
                    _ => None,
                };
                let options = condition.into_iter().chain(want_old.then_some("GET"));
                command("set", [key, value].into_iter().chain(options.map(Bytes::from)))
            }
            Written::PutMany { pairs } => {
                command("mset", pairs.into_iter().flat_map(|(key, value)| [key, value]))
            }
            Written::Append { key, value } => command("append", [key, value]),
            Written::Delete { keys } => command("del", keys),
            Written::Take { key } => command("getdel", [key]),
            Written::Add { key, delta } => command("incrby", [key, text(delta)]),
            Written::Overwrite { key, offset, value } => {
                command("setrange", [key, text(offset), value])
            }
            Written::Restore { key, value, version } => {
                command("vrestore", [key, value, text(version.0)])
            }
            Written::DeleteIf { key, value } => command("delifeq", [key, value]),
            Written::Atomic { conditions, ops } => Op::Atomic { conditions, ops },
            Written::Redis(named) => Op::Redis(named.into()),
            Written::Fetch(named, need) => Op::Fetch { call: named.into(), need },
            Written::Once { client_id, serial, op } => Op::Once { client_id, serial, op },
            Written::Do(Numbered(call)) => Op::Redis(call),
            Written::At(unix_us, written) => {
                let mut op = Op::from(*written);
                op.stamp(unix_us);
                op
            }
        }
    }
}

/// Converts a reply to its legacy form. `before` and `now` are versions of the command's last key.
pub(crate) fn reply(call: &RedisCall, answer: Value, (before, now): (Version, Version)) -> Reply {
    let name = call.command().map_or("", |command| command.name);
    let bytes = |value| match value {
        Value::Bulk(bytes) => Some(bytes),
        _ => None,
    };
    match (name, answer) {
        (_, Value::Error(error)) => Reply::Error(match &error[..] {
            _ if error == errors::WRONG_TYPE => KvError::WrongType,
            _ if error == errors::NOT_AN_INTEGER => KvError::NotAnInteger,
            _ if error == errors::OVERFLOW => KvError::Overflow,
            _ if error == errors::NO_KEY => KvError::NoKey,
            text if text.starts_with(errors::OTHER_VERSION) => KvError::Version { stored: now },
            _ => KvError::TooLong,
        }),
        ("vget", Value::Array(mut found)) => {
            let version = match found.pop() {
                Some(Value::Integer(version)) => Version(version.unsigned_abs()),
                _ => now,
            };
            let value = found.pop().and_then(bytes);
            Reply::Value(value.map(|value| Versioned { value, version }))
        }
        ("vget", _) => Reply::Value(None),
        ("getdel", value) => {
            Reply::Value(bytes(value).map(|value| Versioned { value, version: before }))
        }
        ("mget", Value::Array(values)) => Reply::Values(values.into_iter().map(bytes).collect()),
        ("append" | "setrange", Value::Integer(length)) => Reply::Length(length.unsigned_abs()),
        ("incrby", Value::Integer(sum)) => Reply::Integer(sum),
        ("set", old) => {
            let (condition, _) = conditions(&call.args[3..]).unwrap_or((Condition::Always, false));
            let holds = match condition {
                Condition::IfAbsent => before == Version(0),
                Condition::IfPresent => before > Version(0),
                _ => true,
            };
            match holds {
                true => Reply::Stored { version: now, old: bytes(old) },
                false => Reply::NotStored { old: bytes(old) },
            }
        }
        ("mset" | "vput" | "vrestore", _) => Reply::Stored { version: now, old: None },
        (_, Value::Integer(count)) => Reply::Count(count.unsigned_abs()),
        (_, other) => Reply::Redis(other),
    }
}

/// Converts a reply in any encoding to the current form.
pub fn translated(op: &Op, reply: Reply) -> Reply {
    match (op, reply) {
        (Op::Redis(call), reply) => answer(call, reply),
        (Op::Once { op, .. }, reply) => translated(op, reply),
        (Op::Atomic { ops, .. }, Reply::Each(replies)) => {
            let each = ops.iter().zip(replies).map(|(op, reply)| translated(op, reply));
            Reply::Each(each.collect())
        }
        (_, reply) => reply,
    }
}

fn answer(call: &RedisCall, reply: Reply) -> Reply {
    let or_null = |value: Option<Bytes>| value.map_or(Value::Null, Value::Bulk);
    let name = || call.command().map_or("", |command| command.name);
    Reply::Redis(match reply {
        Reply::Value(found) => match (name(), found) {
            ("vget", None) => Value::NullArray,
            ("vget", Some(Versioned { value, version })) => {
                Value::Array(vec![Value::Bulk(value), Value::count(version.0)])
            }
            ("strlen", found) => Value::count(found.map_or(0, |found| found.value.len() as u64)),
            ("getrange" | "substr", found) => {
                let value = || Ok(found.map(|found| found.value));
                commands::part_of(value, &call.args).unwrap_or_else(|error| error)
            }
            (_, found) => or_null(found.map(|found| found.value)),
        },
        Reply::Values(values) => Value::Array(values.into_iter().map(or_null).collect()),
        Reply::Stored { version, old } => match name() {
            "vput" | "vrestore" => Value::count(version.0),
            "setnx" => Value::Integer(1),
            "getset" => or_null(old),
            "set" if conditions(&call.args[3..]).is_some_and(|(_, want_old)| want_old) => {
                or_null(old)
            }
            _ => Value::OK,
        },
        Reply::NotStored { old } => match name() {
            "setnx" => Value::Integer(0),
            _ => or_null(old),
        },
        Reply::Length(number) | Reply::Count(number) => Value::count(number),
        Reply::Integer(number) => Value::Integer(number),
        Reply::Error(KvError::NoKey) => Value::error(errors::NO_KEY),
        Reply::Error(KvError::Version { stored }) => errors::other_version(stored),
        Reply::Error(KvError::NotAnInteger) => Value::error(errors::NOT_AN_INTEGER),
        // The legacy operation gets the whole value, but an invalid index is the first error.
        Reply::Error(KvError::WrongType) if matches!(name(), "getrange" | "substr") => {
            let value = || Err(Value::error(errors::WRONG_TYPE));
            commands::part_of(value, &call.args).unwrap_or_else(|error| error)
        }
        Reply::Error(KvError::WrongType) => Value::error(errors::WRONG_TYPE),
        Reply::Error(KvError::Overflow) => Value::error(errors::OVERFLOW),
        Reply::Error(KvError::TooLong) if name() == "mget" => Value::error(format!(
            "ERR the values exceed {ANSWER_BYTES_MAX} bytes together: ask for fewer keys"
        )),
        Reply::Error(KvError::TooLong) => Value::error(errors::STRING_TOO_LONG),
        other => return other,
    })
}
