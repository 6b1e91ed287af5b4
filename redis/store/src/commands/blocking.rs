//! Blocking commands.
//!
//! These commands never block in the state machine: they take available data or reply with null.
//! The gateway blocks the client instead. It sends the command as a read to check for data, and
//! then retries the command.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    answers::counted,
    command::{Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    key_positions::Keys,
    lists, sort_options, sorted_sets, stream_groups,
    streams::{self, ReadOptions},
};
use crate::{
    RedisCall, Value,
    store::{List, SortedSet},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    wait("blmove", 6, "list", |w, args| {
        timeout(&args[5])?;
        lists::lmove(w, &args[..5])
    })
    .uses(&["RW access delete", "RW insert"])
    .keys(1, 2, 1)
    .flags("write denyoom blocking")
    .since("6.2.0")
    .says(
        "source destination LEFT|RIGHT LEFT|RIGHT timeout",
        "Like LMOVE, but waits while the source is empty",
    ),
    wait("blmpop", -5, "list", |w, args| {
        let rest = without_timeout(args);
        lists::read_lmpop(&rest)?;
        timeout(&args[1])?;
        lists::lmpop(w, &rest)
    })
    .keys(3, Keys::COUNTED, 1)
    .flags("write blocking movablekeys")
    .since("7.0.0")
    .says(
        "timeout numkeys key... LEFT|RIGHT [COUNT count]",
        "Like LMPOP, but waits while all lists are empty",
    ),
    wait("blpop", -3, "list", |w, args| pop(w, args, lists::lpop))
        .keys(1, -2, 1)
        .says("key... timeout", "Like LPOP, but waits while all lists are empty"),
    wait("brpop", -3, "list", |w, args| pop(w, args, lists::rpop))
        .keys(1, -2, 1)
        .says("key... timeout", "Like RPOP, but waits while all lists are empty"),
    wait("brpoplpush", 4, "list", |w, args| {
        timeout(&args[3])?;
        lists::rpoplpush(w, &args[..3])
    })
    .uses(&["RW access delete", "RW insert"])
    .keys(1, 2, 1)
    .flags("write denyoom blocking")
    .since("2.2.0")
    .says("source destination timeout", "Like RPOPLPUSH, but waits while the source is empty"),
    wait("bzmpop", -5, "sorted-set", |w, args| {
        let rest = without_timeout(args);
        sorted_sets::read_zmpop(&rest)?;
        timeout(&args[1])?;
        sorted_sets::zmpop(w, &rest)
    })
    .keys(3, Keys::COUNTED, 1)
    .flags("write blocking movablekeys")
    .since("7.0.0")
    .says(
        "timeout numkeys key... MIN|MAX [COUNT count]",
        "Like ZMPOP, but waits while all sets are empty",
    ),
    wait("bzpopmax", -3, "sorted-set", |w, args| pop(w, args, sorted_sets::zpopmax))
        .keys(1, -2, 1)
        .flags("write blocking fast")
        .since("5.0.0")
        .says("key... timeout", "Like ZPOPMAX, but waits while all sets are empty"),
    wait("bzpopmin", -3, "sorted-set", |w, args| pop(w, args, sorted_sets::zpopmin))
        .keys(1, -2, 1)
        .flags("write blocking fast")
        .since("5.0.0")
        .says("key... timeout", "Like ZPOPMIN, but waits while all sets are empty"),
    wait("xreadgroup", -7, "stream", stream_groups::xreadgroup)
        .uses(&["RO access"])
        .keys(4, Keys::STREAMS, 1)
        .flags("write blocking movablekeys")
        .since("5.0.0")
        .says(
            "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key... id...",
            "Delivers entries to one consumer of a group, optionally waiting for them",
        ),
];

const fn wait(name: &'static str, arity: i32, group: &'static str, run: WriteFn) -> StoreCommand {
    let command = StoreCommand::new(name, arity, group, Run::Write(run));
    command.uses(&["RW access delete"]).flags("write blocking").since("2.0.0")
}

/// Parses a timeout in seconds and returns microseconds; 0 means no timeout.
fn timeout(text: &[u8]) -> Result<u64, Value> {
    let seconds = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    let seconds = seconds.filter(|seconds| !seconds.is_nan());
    match seconds {
        None => Err(Value::error("ERR timeout is not a float or out of range")),
        Some(..0.0) => Err(Value::error("ERR timeout is negative")),
        Some(seconds) if seconds > i64::MAX as f64 / 1e6 => {
            Err(Value::error("ERR timeout is out of range"))
        }
        // Round up to a millisecond, because 0 means no timeout.
        Some(seconds) => Ok((seconds * 1000.0).ceil() as u64 * 1000),
    }
}

/// Returns the command without its first argument, the timeout.
fn without_timeout(args: &[Bytes]) -> Vec<Bytes> {
    args.iter().take(1).chain(args.iter().skip(2)).cloned().collect()
}

/// Pops from the first existing key and names that key in the reply.
fn pop(writer: &mut Writer<'_>, args: &[Bytes], take: WriteFn) -> Answer {
    timeout(&args[args.len() - 1])?;
    let mut keys = args[1..args.len() - 1].iter();
    let Some(key) = keys.find(|key| writer.entry(key).is_some()) else {
        return Ok(Value::NullArray);
    };
    let found = match take(writer, &[args[0].clone(), key.clone()])? {
        Value::Array(found) => found,
        found => vec![found],
    };
    Ok(Value::Array(std::iter::once(Value::Bulk(key.clone())).chain(found).collect()))
}

/// Returns a call's timeout in microseconds, where 0 means no timeout. Returns `None` if the call
/// does not block.
pub fn waits_us(args: &[Bytes]) -> Option<u64> {
    let command = args.first().and_then(|name| super::find(name))?;
    let at = match command.name {
        "xread" | "xreadgroup" => {
            let block_ms = ReadOptions::read(args).ok()?.block_ms?;
            return Some(block_ms.saturating_mul(1000));
        }
        "blmpop" | "bzmpop" => 1,
        _ if COMMANDS.iter().any(|blocking| blocking.name == command.name) => args.len() - 1,
        _ => return None,
    };
    args.get(at).and_then(|text| timeout(text).ok())
}

/// Identifies the data and keys that a command waits for. The result is equal for commands that
/// differ only in client and timeout.
pub fn awaited(args: &[Bytes]) -> Vec<Bytes> {
    let (mut awaited, name) = (args.to_vec(), args[0].to_ascii_lowercase());
    match &name[..] {
        b"xread" | b"xreadgroup" => {
            if let Ok(ReadOptions { group, min_idle, keys, ids, .. }) = ReadOptions::read(args) {
                awaited.truncate(1);
                awaited.extend(min_idle.map(|ms| ms.to_string().into()));
                awaited.extend(
                    group.map(|(group, _)| group).into_iter().chain(keys).chain(ids).cloned(),
                );
            }
        }
        b"blmpop" | b"bzmpop" => _ = awaited.remove(1),
        _ => _ = awaited.pop(),
    }
    awaited[0] = name.into();
    awaited
}

/// Returns the keys that a blocking command waits for. A move waits only for its source.
pub fn awaited_keys(call: &RedisCall) -> impl Iterator<Item = &Bytes> {
    let is_move = call.command().is_some_and(|row| matches!(row.name, "blmove" | "brpoplpush"));
    call.keys().take(if is_move { 1 } else { usize::MAX })
}

/// Whether the client stays blocked after this reply. Writes resolved stream ids back into `call`.
pub fn goes_on_waiting(call: &mut RedisCall, answer: &Value) -> bool {
    if let Value::Push(ids) = answer {
        for (arg, id) in call.args.iter_mut().rev().zip(ids.iter().rev()) {
            if let Value::Bulk(id) = id {
                *arg = id.clone();
            }
        }
    }
    matches!(answer, Value::Null | Value::NullArray | Value::Push(_))
}

/// Returns the keys that have data for a command, or `None` if it does not block.
fn ready(reader: &Reader<'_>, args: &[Bytes]) -> Option<Vec<Bytes>> {
    let command = args.first().and_then(|name| super::find(name))?;
    if waits_us(args).is_some() && command.group == "stream" {
        return Some(streams::ready(reader, args));
    }
    let command = COMMANDS.iter().find(|blocking| blocking.name == command.name)?;
    let has_list = |key: &&Bytes| reader.present::<List>(key).is_ok_and(|list| list.is_some());
    let has_set = |key: &&Bytes| reader.present::<SortedSet>(key).is_ok_and(|set| set.is_some());
    let keys = command.keys_of(args);
    Some(match command.name {
        "blmove" | "brpoplpush" => keys.take(1).filter(has_list).cloned().collect(),
        _ if command.group == "list" => keys.filter(has_list).cloned().collect(),
        _ => keys.filter(has_set).cloned().collect(),
    })
}

/// Builds the reply to a blocked client's poll: `false`, or the ready keys. Returns `None` if the
/// command does not block.
pub(super) fn readiness(reader: &Reader<'_>, args: &[Bytes]) -> Option<Value> {
    let ready = ready(reader, args)?;
    Some(match reader.is_corrected() && !ready.is_empty() {
        true => Value::Array(ready.into_iter().map(Value::Bulk).collect()),
        false => Value::Boolean(!ready.is_empty()),
    })
}

/// Restricts a command to its ready keys. The other keys may have changed type meanwhile, which
/// must not affect the client.
pub fn narrowed(args: &[Bytes], ready: &[Bytes]) -> Vec<Bytes> {
    let name = args[0].to_ascii_lowercase();
    let ready = BTreeSet::from_iter(ready);
    let is_ready = |key: &&Bytes| ready.contains(*key);
    match &name[..] {
        _ if ready.is_empty() => args.to_vec(),
        b"blmove" | b"brpoplpush" => args.to_vec(),
        b"xread" | b"xreadgroup" => {
            let Ok(ReadOptions { keys, ids, .. }) = ReadOptions::read(args) else {
                return args.to_vec();
            };
            let options = &args[..args.len() - 2 * keys.len()];
            let pairs = keys.iter().zip(ids).filter(|(key, _)| is_ready(key));
            let (keys, ids): (Vec<Bytes>, Vec<Bytes>) =
                pairs.map(|(key, id)| (key.clone(), id.clone())).unzip();
            [options, &keys, &ids].concat()
        }
        b"blmpop" | b"bzmpop" => {
            let Ok((keys, behind)) = counted(args, 2, "") else { return args.to_vec() };
            let keys: Vec<Bytes> = keys.iter().filter(is_ready).cloned().collect();
            [&args[..2], &[keys.len().to_string().into()], &keys, &args[behind..]].concat()
        }
        _ => {
            let (last, keys) = args[1..].split_last().expect("it has a timeout");
            let keys = keys.iter().filter(is_ready).cloned();
            [args[0].clone()].into_iter().chain(keys).chain([last.clone()]).collect()
        }
    }
}

/// Divides the keys that a command waits for into parts. Returns the arguments of a poll for each.
pub fn polls<Part: Ord>(call: &RedisCall, part_of: impl Fn(&Bytes) -> Part) -> Vec<Vec<Bytes>> {
    let mut parts: BTreeMap<Part, (Vec<Bytes>, Vec<Bytes>)> = BTreeMap::new();
    let group = call.command().map_or("", |command| command.group);
    let stream = ReadOptions::read(&call.args).ok().filter(|_| group == "stream");
    for (at, key) in awaited_keys(call).enumerate() {
        let (keys, ids) = parts.entry(part_of(key)).or_default();
        keys.push(key.clone());
        ids.extend(stream.as_ref().and_then(|it| it.ids.get(at)).cloned());
    }
    let poll = |(keys, ids): (Vec<Bytes>, Vec<Bytes>)| match (&stream, group) {
        (Some(it), _) => [&call.args[..call.args.len() - 2 * it.keys.len()], &keys, &ids].concat(),
        (None, "list") => [&["blpop".into()], &keys[..], &["0".into()]].concat(),
        (None, _) => [&["bzpopmin".into()], &keys[..], &["0".into()]].concat(),
    };
    parts.into_values().map(poll).collect()
}

/// The reply on timeout.
pub const NOTHING: Value = Value::NullArray;

impl StoreCommand {
    /// Whether this call is read-only and does not block.
    pub fn only_reads(&self, args: &[Bytes]) -> bool {
        match self.run {
            // Reads of unnamed keys go through the log, which decides whether they have expired.
            Run::Read(_) => !sort_options::reads_others(self.name, args),
            Run::ReadOrWait(_) => waits_us(args).is_none(),
            Run::Write(_) => false,
        }
    }
}
