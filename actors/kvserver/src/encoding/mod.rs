//! The encodings of operations in logs and on links.
//!
//! A command is encoded by number from feature level 2 on, and by name below it. The commands of
//! release `01e41cb` keep that release's encoding below level 2 and on links ([`level_0`]). Every
//! encoding stays readable forever.

mod fields;
mod level_0;
mod level_0_replies;

use bytes::Bytes;
use quorate_protocol::FeatureLevel;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, SeqAccess, Visitor},
    ser::{SerializeSeq, SerializeStruct, SerializeStructVariant},
};

pub(crate) use self::fields::serialize_used;
use self::level_0::{Condition, old};
pub(crate) use self::level_0_replies::reply;
pub use self::level_0_replies::translated;
use crate::{
    Database, Form, Key, Need, Op, RedisCall, Row, Version, Watched,
    commands::{self, StoreCommand},
};

/// The feature level that a group must have for a call.
pub(crate) fn feature_level(call: &RedisCall) -> FeatureLevel {
    match level_0::level(call) {
        Some(level) if call.form != Form::Named => level,
        _ => call.command().map_or(StoreCommand::FIRST, |command| command.level),
    }
}

/// Selects a call's log encoding for a group at `level`.
pub(crate) fn enter_log(call: &mut RedisCall, level: FeatureLevel) {
    if level < FeatureLevel::CONNECTIONS {
        quorate_redis::internal::Attachment::remove(call);
    }
    match (call.form, level >= RedisCall::NUMBERED) {
        (Form::Old, false) => call.unix_us = 0,
        (Form::Old, true) | (_, false) => {}
        (_, true) if call.whole().is_some() => call.form = Form::Numbered,
        (_, true) => {}
    }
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
pub(crate) struct Numbered(pub(crate) RedisCall);

/// A command to encode as [`Numbered`], with these arguments in place of its own.
pub(crate) struct ByNumber<'a>(pub(crate) &'a RedisCall, pub(crate) Option<Vec<&'a Bytes>>);

/// The rarely used fields: the read-only flag, the database, the hash slots and the user.
type Rare = (bool, Database, Vec<(u16, u16)>, Bytes);

impl Serialize for Numbered {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ByNumber(&self.0, None).serialize(serializer)
    }
}

impl Serialize for ByNumber<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ByNumber(
            call @ RedisCall { args, is_read, database, unix_us, slots, user, .. },
            chosen,
        ) = self;
        let is_usual =
            !is_read && *database == Database::FIRST && slots.is_empty() && user.is_empty();
        let rare = (!is_usual).then_some((is_read, database, slots, user));
        let length = chosen.as_ref().map_or(args.len() + 2, |chosen| chosen.len() + 3);
        let mut parts = serializer.serialize_seq(Some(length))?;
        parts.serialize_element(&call.whole().map(|command| command.number))?;
        parts.serialize_element(unix_us)?;
        parts.serialize_element(&rare)?;
        match chosen {
            Some(chosen) => chosen.iter().try_for_each(|arg| parts.serialize_element(arg))?,
            None => args.iter().skip(1).try_for_each(|arg| parts.serialize_element(arg))?,
        }
        parts.end()
    }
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
                serializer.serialize_newtype_variant("Op", 0, "Do", &ByNumber(call, None))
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
