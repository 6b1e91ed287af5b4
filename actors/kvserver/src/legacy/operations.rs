//! The encoding of operations at feature level 0.
//!
//! Early logs held operations on strings in database 0 instead of commands. Nodes of release `703eccf6` still send
//! them. Decoding converts each to a command, which is encoded in the same way again.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Form, Key, Op, RedisCall, Version, canonical_i64, encoding::Written};

/// When a Put takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    Always,
    IfAbsent,
    IfPresent,
    IfVersion(Version),
}

/// Parses SET options. Returns `None` if a legacy Put cannot express them.
pub(super) fn conditions(options: &[Bytes]) -> Option<(Condition, bool)> {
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

/// The old form of a command that was decoded from one.
pub(crate) fn old(call: &RedisCall) -> Option<Written> {
    if call.form != Form::Old {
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
        ("vget", [key]) => Written::Get { key: key.clone() },
        ("mget", keys) => Written::GetMany { keys: keys.into() },
        ("exists", keys) => Written::Exists { keys: keys.into() },
        ("dbsize", []) => match call.slots[..] {
            [(first, last)] => Written::Count { first, last },
            _ => return None,
        },
        ("set", [key, value, options @ ..]) => {
            let (condition, want_old) = conditions(options)?;
            put(key, value, condition, want_old)
        }
        ("vput", [key, value, version]) => {
            put(key, value, Condition::IfVersion(Version(unsigned(version)?)), false)
        }
        ("mset", pairs) if pairs.len().is_multiple_of(2) => {
            let pairs = pairs.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone()));
            Written::PutMany { pairs: pairs.collect() }
        }
        ("append", [key, value]) => Written::Append { key: key.clone(), value: value.clone() },
        ("del", keys) => Written::Delete { keys: keys.into() },
        ("getdel", [key]) => Written::Take { key: key.clone() },
        ("incrby", [key, delta]) => Written::Add { key: key.clone(), delta: number(delta)? },
        ("setrange", [key, offset, value]) => {
            let (key, value) = (key.clone(), value.clone());
            Written::Overwrite { key, offset: unsigned(offset)?, value }
        }
        ("vrestore", [key, value, version]) => {
            let version = Version(unsigned(version)?);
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

/// Converts an operation of level 0 to a command.
pub(crate) fn read(written: Written) -> Op {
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
        Written::At(unix_us, written) => {
            let mut op = Op::from(*written);
            op.stamp(unix_us);
            op
        }
        newer => newer.into(),
    }
}
