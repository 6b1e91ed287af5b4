//! The encodings of operations in logs and on links.
//!
//! A command is encoded by its number. Every earlier encoding stays readable. The encoding has no place for an attachment, a
//! swap of databases, a bundle or a chain, so this module folds those into what it has, and unfolds them.

mod fields;
mod marks;

use bytes::Bytes;
use quorate_protocol::{decode, encode};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, SeqAccess, Visitor},
    ser::{SerializeSeq, SerializeStruct, SerializeStructVariant},
};

pub(crate) use self::fields::serialize_used;
use crate::{
    Attachment, Database, Form, Key, Need, Op, RedisCall, Row, Version, Watched, commands,
    legacy::operations::{Condition, old},
};

/// The words that stand for [`RedisCall::renumber`], before its two databases.
const RENUMBER: [&str; 3] = ["config", "set", "swapdb"];

/// Returns the user of a call. Its attachment follows a zero byte, which no name has.
fn user_field(call: &RedisCall) -> Bytes {
    match &call.attachment {
        Some(attachment) => [&call.user[..], &[0], &encode(attachment)].concat().into(),
        None => call.user.clone(),
    }
}

/// Completes a call whose user and arguments are as they were encoded.
fn unfolded(mut call: RedisCall) -> RedisCall {
    if let Some(end) = call.user.iter().position(|byte| *byte == 0) {
        call.attachment = decode::<Attachment>(&call.user[end + 1..]).ok().map(Into::into);
        call.user.truncate(end);
    }
    if let [name, _, third, one, other] = &call.args[..]
        && third == RENUMBER[2]
        && name == RENUMBER[0]
    {
        let RedisCall { args, row, .. } = RedisCall::renumber(one.clone(), other.clone());
        (call.args, call.row) = (args, row);
    }
    call
}

/// Returns the call that stands for a [`RedisCall::renumber`].
fn folded(call: &RedisCall) -> Option<RedisCall> {
    call.is_renumber().then(|| {
        let words = RENUMBER.into_iter().map(Bytes::from);
        let args = Vec::from_iter(words.chain(call.args[1..].iter().cloned()));
        RedisCall { row: Row::of(&args), args, ..call.clone() }
    })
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
    // A legacy operation with the Unix time of the node that proposed it.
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
        let ByNumber(call @ RedisCall { args, is_read, database, unix_us, slots, .. }, chosen) =
            self;
        let user = user_field(call);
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
                let call = RedisCall {
                    args,
                    is_read,
                    database,
                    unix_us,
                    slots,
                    user,
                    attachment: None,
                    form,
                    row,
                };
                Ok(Numbered(unfolded(call)))
            }
        }
        deserializer.deserialize_seq(Parts)
    }
}

impl Serialize for Op {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Op::Redis(call) if let Some(call) = folded(call) => {
                Op::Redis(call).serialize(serializer)
            }
            Op::Redis(call) if call.form == Form::Numbered && call.whole().is_some() => {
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
            Op::Atomic { conditions, ops } => atomic(conditions, ops, serializer),
            Op::Bundle { conditions, ops } => {
                atomic(conditions, &marks::of_bundle(ops), serializer)
            }
            Op::Chain { ops, transactions } => {
                atomic(&[], &marks::of_chain(ops, transactions), serializer)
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

fn atomic<S: Serializer>(
    conditions: &[Watched],
    ops: &[impl Serialize],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut parts = serializer.serialize_struct_variant("Op", 0, "Atomic", 2)?;
    parts.serialize_field("conditions", conditions)?;
    parts.serialize_field("ops", ops)?;
    parts.end()
}

impl From<Written> for Op {
    fn from(written: Written) -> Op {
        match written {
            Written::Do(Numbered(call)) => Op::Redis(call),
            Written::Redis(named) => Op::Redis(named.into()),
            Written::Atomic { conditions, ops } => marks::read(conditions, ops),
            Written::Fetch(named, need) => Op::Fetch { call: named.into(), need },
            Written::Once { client_id, serial, op } => Op::Once { client_id, serial, op },
            old => crate::legacy::operations::read(old),
        }
    }
}

impl From<&RedisCall> for Named {
    fn from(call: &RedisCall) -> Named {
        let RedisCall { args, is_read, database, unix_us, slots, .. } = call.clone();
        Named { args, is_read, database, unix_us, slots, user: user_field(call) }
    }
}

impl From<Named> for RedisCall {
    fn from(Named { args, is_read, database, unix_us, slots, user }: Named) -> RedisCall {
        let (attachment, form, row) = (None, Form::Named, Row::of(&args));
        unfolded(RedisCall { args, is_read, database, unix_us, slots, user, attachment, form, row })
    }
}
