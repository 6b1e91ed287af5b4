//! XINFO and XPENDING, which describe a stream and its groups.

use std::cell::{Cell, RefCell};

use bytes::Bytes;

use super::{
    answers::{ReplySize, bulk, many},
    arguments::{integer, is},
    command::{ReadFn, StoreCommand},
    context::{Answer, Reader},
    errors,
    stream_counts::lag,
    stream_groups::{group_of, no_such_group, wrong_subcommand},
    streams::{interval_end, interval_start, read, reader_now, shown, shown_id},
};
use crate::{
    Store, Value,
    store::{Id, Pending, Stream},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    read("xinfo", -2, |_, _| Err(errors::wrong_arity("xinfo")))
        .keys(2, 2, 1)
        .subcommands(&[
            info("xinfo|consumers", 4, consumers)
                .says("key group", "Describes the consumers of a group"),
            info("xinfo|groups", 3, groups).says("key", "Describes the groups of a stream"),
            info("xinfo|stream", -3, whole).says("key [FULL [COUNT count]]", "Describes a stream"),
        ])
        .says("", "Inspects a stream"),
    read("xpending", -3, xpending).says(
        "key group [[IDLE min-idle-time] start end count [consumer]]",
        "Lists a group's unacknowledged entries",
    ),
];

const fn info(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    read(name, arity, run).keys(2, 2, 1)
}

fn xpending(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    if args.len() != 3 && !(6..=9).contains(&args.len()) {
        return Err(Value::error(errors::SYNTAX));
    }
    if args.len() == 3 {
        return pending_summary(reader.store, reader.typed(&args[1])?, args);
    }
    let (mut at, mut min_idle) = (3, 0);
    if is(&args[3], "IDLE") {
        min_idle = u64::try_from(integer(args, 4)?).unwrap_or(0);
        if args.len() < 8 {
            return Err(Value::error(errors::SYNTAX));
        }
        at = 5;
    }
    let count = usize::try_from(integer(args, at + 2)?).unwrap_or(0);
    let (start, end) = (interval_start(&args[at])?, interval_end(&args[at + 1])?);
    let stream: &Stream = reader.typed(&args[1])?;
    group_of(stream, args)?;
    let now = reader_now(reader);
    let shown = |(id, pending): (Id, Pending)| {
        pending.is_idle(now, min_idle).then(|| {
            let idle = match pending.is_released() {
                true => Value::Integer(-1),
                false => Value::count(now.saturating_sub(pending.given)),
            };
            let (name, times) = (bulk(pending.owner().0), Value::count(pending.times));
            Value::Array(vec![shown_id(id), name, idle, times])
        })
    };
    match args.get(at + 3) {
        None => {
            let pending = stream.pending_from(&args[2], start).take_while(|(id, _)| *id <= end);
            many(reader.store, pending.filter_map(shown).take(count), Value::Array)
        }
        Some(consumer) => {
            let ids = stream.owned(&args[2], consumer, start).take_while(|id| *id <= end);
            let pending = ids.filter_map(|id| Some((id, stream.pending(&args[2], id)?)));
            many(reader.store, pending.filter_map(shown).take(count), Value::Array)
        }
    }
}

/// A group's pending entries: their count, their first and last id, and their consumers.
fn pending_summary(store: &Store, stream: &Stream, args: &[Bytes]) -> Answer {
    group_of(stream, args)?;
    let group = &args[2];
    let count = stream.pending_count(group, None);
    let mut all = stream.pending_from(group, Id::MIN).map(|(id, _)| id);
    let Some(first) = all.next() else {
        return Ok(Value::Array(vec![
            Value::Integer(0),
            Value::Null,
            Value::Null,
            Value::NullArray,
        ]));
    };
    let last = all.next_back().unwrap_or(first);
    let with_whom = stream.consumers(group).filter_map(|(name, _)| {
        let count = stream.pending_count(group, Some(&name));
        (count > 0).then(|| Value::Array(vec![Value::bulk(name), Value::bulk(count.to_string())]))
    });
    let with_whom = many(store, with_whom, Value::Array)?;
    Ok(Value::Array(vec![Value::count(count as u64), shown_id(first), shown_id(last), with_whom]))
}

fn map(pairs: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(pairs.into_iter().map(|(name, value)| (Value::bulk(name), value)).collect())
}

/// Returns the stream for XINFO. Fails if the key is absent.
fn known<'a>(reader: &'a Reader<'_>, key: &[u8]) -> Result<&'a Stream, Value> {
    reader.present(key)?.ok_or_else(|| Value::error("ERR no such key"))
}

fn consumers(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let stream = known(reader, &args[2])?;
    if stream.group(&args[3]).is_none() {
        return Err(no_such_group(&args[2], &args[3]));
    }
    let now = reader_now(reader);
    let consumers = stream.consumers(&args[3]).map(|(name, consumer)| {
        let pending = stream.pending_count(&args[3], Some(&name)) as u64;
        let inactive = consumer.active.map(|active| Value::count(now.saturating_sub(active)));
        map([
            ("name", Value::bulk(name)),
            ("pending", Value::count(pending)),
            ("idle", Value::count(now.saturating_sub(consumer.seen))),
            ("inactive", inactive.unwrap_or(Value::Integer(-1))),
        ])
    });
    many(reader.store, consumers, Value::Array)
}

fn groups(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let stream = known(reader, &args[2])?;
    let groups = stream.groups().map(|(name, group)| {
        map([
            ("name", Value::bulk(name.clone())),
            ("consumers", Value::count(stream.consumer_count(&name) as u64)),
            ("pending", Value::count(stream.pending_count(&name, None) as u64)),
            ("last-delivered-id", shown_id(group.last)),
            ("entries-read", group.read.map_or(Value::Null, Value::count)),
            ("lag", lag(stream, group, reader.is_redis_8())),
        ])
    });
    many(reader.store, groups, Value::Array)
}

/// Entries per tree node in Redis. Clients expect node counts in XINFO.
const NODE_ENTRIES: usize = 100;

fn whole(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let stream = known(reader, &args[2])?;
    let (head, len) = (stream.head(), stream.len());
    let nodes = len.div_ceil(NODE_ENTRIES) as u64;
    let mut info_fields = vec![
        ("length", Value::count(len as u64)),
        ("radix-tree-keys", Value::count(nodes)),
        ("radix-tree-nodes", Value::count(nodes + 1)),
        ("last-generated-id", shown_id(head.last)),
        ("max-deleted-entry-id", shown_id(head.removed)),
        ("entries-added", Value::count(head.added)),
        ("recorded-first-entry-id", shown_id(stream.first())),
    ];
    let is_redis_8 = reader.is_redis_8();
    if is_redis_8 {
        let (own, counts) = (stream.idempotence(), stream.count_messages(reader_now(reader)));
        let fields = [
            ("idmp-duration", own.seconds),
            ("idmp-maxsize", own.messages_max),
            ("pids-tracked", counts.0 as u64),
            ("iids-tracked", counts.1 as u64),
            ("iids-added", own.added),
            ("iids-duplicates", own.duplicates),
        ];
        info_fields.extend(fields.map(|(name, number)| (name, Value::count(number))));
    }
    match &args[3..] {
        [] => {
            let mut all = stream.all();
            let first = all.next();
            let last = all.next_back().or(first);
            info_fields.extend([
                ("groups", Value::count(stream.groups().len() as u64)),
                ("first-entry", first.map_or(Value::Null, shown)),
                ("last-entry", last.map_or(Value::Null, shown)),
            ]);
        }
        [full] if is(full, "FULL") => {
            info_fields.extend(in_full(reader.store, stream, 10, is_redis_8)?)
        }
        [full, word, _] if is(full, "FULL") && is(word, "COUNT") => {
            let count = usize::try_from(integer(args, 5)?).unwrap_or(10);
            info_fields.extend(in_full(
                reader.store,
                stream,
                if count == 0 { usize::MAX } else { count },
                is_redis_8,
            )?);
        }
        _ => return Err(wrong_subcommand(args)),
    }
    Ok(map(info_fields))
}

/// Returns the extra fields of XINFO STREAM FULL, with at most `most` items per list.
fn in_full(
    store: &Store,
    stream: &Stream,
    most: usize,
    is_redis_8: bool,
) -> Result<[(&'static str, Value); 2], Value> {
    // The lists end just beyond the size of one reply, which `many` then refuses.
    let (size, fits) = (RefCell::new(ReplySize::new(store)), Cell::new(true));
    let has_room = |next: &Value| fits.replace(size.borrow_mut().add(next).is_ok());
    let groups = stream.groups().map(|(name, group)| {
        let pending = stream.pending_from(&name, Id::MIN).take(most);
        let pending = pending.map(|(id, pending)| {
            let ((consumer, given), times) = (pending.owner(), Value::count(pending.times));
            Value::Array(vec![shown_id(id), bulk(consumer), Value::count(given), times])
        });
        let consumers = stream.consumers(&name).map(|(consumer, known)| {
            let ids = stream.owned(&name, &consumer, Id::MIN).take(most);
            let owned = ids.filter_map(|id| {
                let pending = stream.pending(&name, id)?;
                let (given, times) = (Value::count(pending.given), Value::count(pending.times));
                Some(Value::Array(vec![shown_id(id), given, times]))
            });
            let count = stream.pending_count(&name, Some(&consumer)) as u64;
            let owned = Value::Array(owned.take_while(has_room).collect());
            let active = known.active.map_or(Value::Integer(-1), Value::count);
            map([
                ("name", Value::bulk(consumer)),
                ("seen-time", Value::count(known.seen)),
                ("active-time", active),
                ("pel-count", Value::count(count)),
                ("pending", owned),
            ])
        });
        let fields = [
            ("name", Value::bulk(name.clone())),
            ("last-delivered-id", shown_id(group.last)),
            ("entries-read", group.read.map_or(Value::Null, Value::count)),
            ("lag", lag(stream, group, is_redis_8)),
            ("pel-count", Value::count(stream.pending_count(&name, None) as u64)),
            ("nacked-count", Value::count(stream.released_count(&name) as u64)),
            ("pending", Value::Array(pending.take_while(has_room).collect())),
            ("consumers", Value::Array(consumers.collect())),
        ];
        map(fields.into_iter().filter(|(name, _)| is_redis_8 || *name != "nacked-count"))
    });
    let entries = many(store, stream.all().take(most).map(shown), Value::Array)?;
    Ok([("entries", entries), ("groups", many(store, groups, Value::Array)?)])
}
