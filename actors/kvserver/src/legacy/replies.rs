//! The replies of feature level 0. An operation in the legacy encoding gets one, and the clerk
//! translates it.

use bytes::Bytes;

use super::operations::{Condition, conditions};
use crate::{
    ANSWER_BYTES_MAX, KvError, Op, RedisCall, Reply, Value, Version, Versioned,
    commands::{self, errors},
    loans::Divided,
};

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

/// Converts a reply in any encoding to the current form. A session may have kept one of level 0.
pub fn translated(op: &Op, reply: Reply) -> Reply {
    match (op, reply) {
        (Op::Redis(call), reply) => answer(call, reply),
        (Op::Once { op, .. }, reply) => translated(op, reply),
        (Op::Atomic { ops, .. } | Op::Bundle { ops, .. }, Reply::Each(replies))
            if Divided::of(op).is_none() =>
        {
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
