//! Consumer groups. Each stream entry goes to one consumer and is pending until it is acknowledged.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    answers::many,
    arguments::{integer, is},
    command::StoreCommand,
    context::{Answer, Reader, Writer},
    errors,
    streams::{self, ReadOptions, behind, id, id_or_end, ids, interval_end, interval_start, now},
    streams::{read, shown, shown_id, write},
};
use crate::{
    Value,
    store::{Consumer, Group, Head, Id, Pending, Stream},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("xack", -4, xack)
        .flags("write fast")
        .says("key group id...", "Acknowledges pending entries"),
    write("xautoclaim", -6, xautoclaim).uses(&["RW delete"]).flags("write fast").since("6.2.0").says(
        "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        "Finds idle pending entries and reassigns them to a consumer",
    ),
    write("xclaim", -6, xclaim).flags("write fast").says(
        "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] \
         [JUSTID] [LASTID lastid]",
        "Reassigns the given idle pending entries to a consumer",
    ),
    write("xgroup", -2, |_, _| Err(errors::wrong_arity("xgroup")))
        .keys(2, 2, 1)
        .flags("write")
        .subcommands(&[
            part("xgroup|create", -5, create).uses(&["RW insert"]).flags("write denyoom").says(
                "key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]",
                "Creates a group that reads after the given id",
            ),
            part("xgroup|createconsumer", 5, create_consumer).uses(&["RW insert"])
                .flags("write denyoom")
                .since("6.2.0")
                .says("key group consumer", "Adds a consumer to a group"),
            part("xgroup|delconsumer", 5, remove_consumer).uses(&["RW delete"])
                .says("key group consumer", "Removes a consumer and its pending entries"),
            part("xgroup|destroy", 4, destroy).uses(&["RW delete"]).says("key group", "Removes a group"),
            part("xgroup|setid", -5, set_id).says(
                "key group id|$ [ENTRIESREAD entries-read]",
                "Makes a group continue after the given id",
            ),
        ])
        .says("", "Manages the consumer groups of a stream"),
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

const fn part(
    name: &'static str,
    arity: i32,
    run: fn(&mut Writer<'_>, &[Bytes]) -> Answer,
) -> StoreCommand {
    write(name, arity, run).keys(2, 2, 1).flags("write")
}

const fn info(
    name: &'static str,
    arity: i32,
    run: fn(&Reader<'_>, &[Bytes]) -> Answer,
) -> StoreCommand {
    read(name, arity, run).keys(2, 2, 1)
}

/// Builds an error that quotes client input.
fn quoting<const N: usize>(parts: [&[u8]; N]) -> Value {
    Value::error(parts.concat())
}

fn no_group(key: &[u8], group: &[u8]) -> Value {
    quoting([b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"])
}

fn no_such_group(key: &[u8], group: &[u8]) -> Value {
    quoting([b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"])
}

fn wrong_subcommand(args: &[Bytes]) -> Value {
    let help = [&args[0].to_ascii_uppercase()[..], b" HELP."].concat();
    quoting([
        b"ERR unknown subcommand or wrong number of arguments for '",
        &args[1],
        b"'. Try ",
        &help,
    ])
}

/// Parses ENTRIESREAD and MKSTREAM for XGROUP CREATE and XGROUP SETID.
fn options(args: &[Bytes], creates: bool) -> Result<(Option<u64>, bool), Value> {
    let (mut read, mut makes, mut at) = (None, false, 5);
    while at < args.len() {
        if creates && is(&args[at], "MKSTREAM") {
            (makes, at) = (true, at + 1);
        } else if is(&args[at], "ENTRIESREAD") && at + 1 < args.len() {
            read = match integer(args, at + 1)? {
                -1 => None,
                number => Some(u64::try_from(number).map_err(|_| {
                    Value::error("ERR value for ENTRIESREAD must be positive or -1")
                })?),
            };
            at += 2;
        } else {
            return Err(wrong_subcommand(args));
        }
    }
    Ok((read, makes))
}

/// Returns the stream for XGROUP. Fails if the key is absent.
fn stream_of<'a>(writer: &'a Writer<'_>, key: &[u8]) -> Result<&'a Stream, Value> {
    let stream = writer.typed(key)?;
    match writer.entry(key) {
        Some(_) => Ok(stream),
        None => Err(Value::error(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
             option to create an empty stream automatically.",
        )),
    }
}

/// A group that XGROUP changes.
fn known_group(writer: &Writer<'_>, args: &[Bytes]) -> Result<Group, Value> {
    let group = stream_of(writer, &args[2])?.group(&args[3]);
    group.ok_or_else(|| no_such_group(&args[2], &args[3]))
}

fn create(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (read, makes) = options(args, true)?;
    let stream = match makes {
        true => writer.typed(&args[2])?,
        false => stream_of(writer, &args[2])?,
    };
    let last = if args[4] == "$" { stream.head().last } else { id(&args[4], 0)? };
    let is_known = stream.group(&args[3]).is_some();
    errors::check_items(std::iter::once(args[3].len() * 2))?;
    if is_known {
        return Err(Value::error("BUSYGROUP Consumer Group name already exists"));
    }
    writer.change_unwatched(&args[2], |stream: &mut Stream| {
        stream.set_head(stream.head());
        stream.set_group(&args[3], Group { last, read });
    })?;
    Ok(Value::OK)
}

fn set_id(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (read, _) = options(args, false)?;
    known_group(writer, args)?;
    let head: Head = writer.typed::<Stream>(&args[2])?.head();
    let last = if args[4] == "$" { head.last } else { id_or_end(&args[4], 0)? };
    writer.change_unwatched(&args[2], |stream: &mut Stream| {
        stream.set_group(&args[3], Group { last, read });
    })?;
    writer.wake_blocked_clients();
    Ok(Value::OK)
}

fn destroy(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if stream_of(writer, &args[2])?.group(&args[3]).is_none() {
        return Ok(Value::Integer(0));
    }
    writer.change_unwatched(&args[2], |stream: &mut Stream| stream.remove_group(&args[3]))?;
    // Clients that are blocked on the group learn that it is gone.
    writer.wake_blocked_clients();
    Ok(Value::Integer(1))
}

fn create_consumer(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    known_group(writer, args)?;
    errors::check_items(std::iter::once((args[3].len() + args[4].len()) * 2))?;
    if writer.typed::<Stream>(&args[2])?.consumer(&args[3], &args[4]).is_some() {
        return Ok(Value::Integer(0));
    }
    let consumer = Consumer { seen: now(writer), active: None };
    writer.change_unwatched(&args[2], |s: &mut Stream| {
        s.set_consumer(&args[3], &args[4], consumer)
    })?;
    Ok(Value::Integer(1))
}

fn remove_consumer(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    known_group(writer, args)?;
    if writer.typed::<Stream>(&args[2])?.consumer(&args[3], &args[4]).is_none() {
        return Ok(Value::Integer(0));
    }
    let remove = |stream: &mut Stream| stream.remove_consumer(&args[3], &args[4]);
    Ok(Value::count(writer.change_unwatched(&args[2], remove)? as u64))
}

fn xack(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stream: &Stream = writer.typed(&args[1])?;
    if stream.group(&args[2]).is_none() {
        return Ok(Value::Integer(0));
    }
    let ids = ids(&args[3..])?;
    if !ids.iter().any(|id| stream.pending(&args[2], *id).is_some()) {
        return Ok(Value::Integer(0));
    }
    let settle =
        |stream: &mut Stream| ids.iter().filter(|id| stream.settle(&args[2], **id)).count();
    Ok(Value::count(writer.change_unwatched(&args[1], settle)? as u64))
}

/// The entries delivered to a consumer from one stream.
enum Delivery {
    /// Entries delivered for the first time.
    New(Vec<Id>),
    /// Redelivered entries from the consumer's pending list.
    Again(Vec<Id>),
}

/// Modifies a stream for a consumer. Emits a keyspace event if the consumer is new.
fn change_for(
    writer: &mut Writer<'_>,
    key: &[u8],
    (group, consumer): (&[u8], &[u8]),
    change: impl FnOnce(&mut Stream),
) -> Result<(), Value> {
    let is_new = writer.change_unwatched(key, |stream: &mut Stream| {
        let was_known = stream.consumer(group, consumer).is_some();
        change(stream);
        !was_known && stream.consumer(group, consumer).is_some()
    })?;
    if is_new {
        writer.note(key, "xgroup-createconsumer");
    }
    Ok(())
}

pub(super) fn xreadgroup(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let wanted = ReadOptions::read(args)?;
    let Some((name, consumer)) = wanted.group else { return Err(Value::error(errors::SYNTAX)) };
    errors::check_items(std::iter::once((name.len() + consumer.len()) * 2))?;
    let mut places = vec![];
    for (key, text) in wanted.keys.iter().zip(wanted.ids) {
        let stream: &Stream = writer.typed(key)?;
        stream.group(name).ok_or_else(|| {
            let place = b" in XREADGROUP with GROUP option";
            quoting([b"NOGROUP No such key '", key, b"' or consumer group '", name, b"'", place])
        })?;
        places.push(match &text[..] {
            b">" => None,
            b"$" => {
                return Err(Value::error(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                     consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just \
                     return an empty result set.",
                ));
            }
            text => Some(id(text, 0)?),
        });
    }
    let (mut found, seen) = (vec![], now(writer));
    for (key, behind_id) in wanted.keys.iter().zip(places) {
        let given = match give(writer.typed(key)?, key, behind_id, &wanted, &mut found) {
            Ok(given) => given,
            // Earlier entries are already assigned to the consumer. Return them; it can request the
            // rest.
            Err(_) if !found.is_empty() => break,
            Err(error) => return Err(error),
        };
        if let Some(given) = given {
            change_for(writer, key, (name, consumer), |stream| {
                take(stream, (name, consumer), seen, &given, wanted.no_ack);
            })?;
        }
    }
    Ok(if found.is_empty() { Value::NullArray } else { Value::Named(found) })
}

/// Selects entries for a consumer: new ones, or its pending ones after `behind_id`.
fn give(
    stream: &Stream,
    key: &Bytes,
    behind_id: Option<Id>,
    wanted: &ReadOptions<'_>,
    found: &mut Vec<(Value, Value)>,
) -> Result<Option<Delivery>, Value> {
    let Some((name, consumer)) = wanted.group else { return Ok(None) };
    let Some(last) = behind_id else {
        let last = stream.group(name).map_or(Id::MAX, |group| group.last);
        let entries = behind(stream, last).take(wanted.count);
        let ids: Vec<Id> = entries.clone().map(|(id, _)| id).collect();
        if ids.is_empty() {
            return Ok(None);
        }
        streams::add(found, key, entries.map(shown))?;
        return Ok(Some(Delivery::New(ids)));
    };
    let from = last.next();
    let owned = stream.owned(name, consumer, from.unwrap_or(Id::MAX));
    let ids: Vec<Id> = owned.filter(|_| from.is_some()).take(wanted.count).collect();
    let entries = ids.iter().map(|id| match stream.entry(*id) {
        Some(packed) => shown((*id, packed)),
        None => Value::Array(vec![shown_id(*id), Value::NullArray]),
    });
    streams::add(found, key, entries)?;
    Ok(Some(Delivery::Again(ids)))
}

/// Records a delivery to a consumer.
fn take(
    stream: &mut Stream,
    (name, consumer): (&[u8], &[u8]),
    now: u64,
    given: &Delivery,
    no_ack: bool,
) {
    let former = stream.consumer(name, consumer);
    let active = former.and_then(|former| former.active);
    let is_active = matches!(given, Delivery::New(ids) if !ids.is_empty());
    let active = if is_active { Some(now) } else { active };
    stream.set_consumer(name, consumer, Consumer { seen: now, active });
    match given {
        Delivery::New(ids) => {
            let Some(mut group) = stream.group(name) else { return };
            for id in ids {
                group.read = match group.read {
                    Some(read) if !stream.has_gap_from(*id) => Some(read.saturating_add(1)),
                    _ => stream.count_through(*id),
                };
                group.last = *id;
                if !no_ack {
                    let consumer = consumer.to_vec();
                    stream.give(name, *id, &Pending { consumer, given: now, times: 1 });
                }
            }
            stream.set_group(name, group);
        }
        Delivery::Again(ids) => {
            for id in ids.iter().filter(|id| stream.entry(**id).is_some()).collect::<Vec<_>>() {
                if let Some(pending) = stream.pending(name, *id) {
                    let times = pending.times.saturating_add(1);
                    stream.give(name, *id, &Pending { given: now, times, ..pending });
                }
            }
        }
    }
}

/// The options of XCLAIM.
struct Claim {
    given: u64,
    times: Option<u64>,
    is_forced: bool,
    only_ids: bool,
    last: Id,
}

impl Claim {
    fn read(args: &[Bytes], mut at: usize, now: u64) -> Result<Claim, Value> {
        let (is_forced, only_ids) = (false, false);
        let mut claim = Claim { given: now, times: None, is_forced, only_ids, last: Id::MIN };
        while at < args.len() {
            let (option, value) = (&args[at], args.get(at + 1));
            let number = |name: &str| {
                let wrong = format!("ERR Invalid {name} option argument for XCLAIM");
                integer(args, at + 1).map_err(|_| Value::error(wrong))
            };
            // Negative and future times default to now.
            let sane = |ms: i64| u64::try_from(ms).ok().filter(|ms| *ms <= now).unwrap_or(now);
            let mut used = 2;
            match value {
                Some(_) if is(option, "IDLE") => {
                    claim.given = sane((now as i64).saturating_sub(number("IDLE")?));
                }
                Some(_) if is(option, "TIME") => claim.given = sane(number("TIME")?),
                Some(_) if is(option, "RETRYCOUNT") => {
                    claim.times = u64::try_from(number("RETRYCOUNT")?).ok();
                }
                Some(last) if is(option, "LASTID") => claim.last = id(last, 0)?,
                _ => {
                    used = 1;
                    if is(option, "FORCE") {
                        claim.is_forced = true;
                    } else if is(option, "JUSTID") {
                        claim.only_ids = true;
                    } else {
                        return Err(quoting([b"ERR Unrecognized XCLAIM option '", option, b"'"]));
                    }
                }
            }
            at += used;
        }
        Ok(claim)
    }
}

/// Parses the minimum idle time for claiming an entry.
fn min_idle(args: &[Bytes], command: &str) -> Result<u64, Value> {
    let number = integer(args, 4);
    let number = number
        .map_err(|_| Value::error(format!("ERR Invalid min-idle-time argument for {command}")))?;
    Ok(u64::try_from(number).unwrap_or(0))
}

/// Looks up the group for XCLAIM, XAUTOCLAIM and XPENDING.
fn group_of(stream: &Stream, args: &[Bytes]) -> Result<Group, Value> {
    stream.group(&args[2]).ok_or_else(|| no_group(&args[1], &args[2]))
}

fn xclaim(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stream: &Stream = writer.typed(&args[1])?;
    let group = group_of(stream, args)?;
    let (min_idle, now) = (min_idle(args, "XCLAIM")?, now(writer));
    let ids: Vec<Id> = args[5..].iter().map_while(|text| id(text, 0).ok()).collect();
    let claim = Claim::read(args, 5 + ids.len(), now)?;
    errors::check_items(std::iter::once((args[2].len() + args[3].len()) * 2))?;
    let (mut claimed, mut lost, mut done) = (vec![], vec![], BTreeSet::new());
    // A repeated id either fails the idle check the second time or is delivered again.
    for id in ids {
        let former = stream.pending(&args[2], id);
        if stream.entry(id).is_none() {
            lost.push(id);
            continue;
        }
        let is_young = former.as_ref().is_some_and(|former| {
            let given = if done.contains(&id) { claim.given } else { former.given };
            now.saturating_sub(given) < min_idle
        });
        if is_young || former.is_none() && !claim.is_forced && !done.contains(&id) {
            continue;
        }
        done.insert(id);
        claimed.push(id);
    }
    let answers = claimed.iter().map(|id| match (claim.only_ids, stream.entry(*id)) {
        (false, Some(packed)) => shown((*id, packed)),
        _ => shown_id(*id),
    });
    let answer = many(answers, Value::Array)?;
    change_for(writer, &args[1], (&args[2], &args[3]), |stream| {
        let (group_name, consumer) = (&args[2], &args[3]);
        if claim.last > group.last {
            stream.set_group(group_name, Group { last: claim.last, ..group });
        }
        lost.iter().for_each(|id| _ = stream.settle(group_name, *id));
        take_over(stream, group_name, consumer, now, &claimed, |former| {
            let times = former.map_or(1, |former| former.times);
            let next = times.saturating_add(u64::from(!claim.only_ids));
            (claim.given, claim.times.unwrap_or(next))
        });
    })?;
    Ok(answer)
}

/// Assigns pending entries to a consumer. `given` supplies the delivery time and count.
fn take_over(
    stream: &mut Stream,
    group: &[u8],
    consumer: &[u8],
    now: u64,
    ids: &[Id],
    given: impl Fn(Option<&Pending>) -> (u64, u64),
) {
    let former = stream.consumer(group, consumer);
    // A new consumer that claims nothing is not created.
    if former.is_none() && ids.is_empty() {
        return;
    }
    let active = former.and_then(|former| former.active);
    let active = if ids.is_empty() { active } else { Some(now) };
    stream.set_consumer(group, consumer, Consumer { seen: now, active });
    for id in ids {
        let (given, times) = given(stream.pending(group, *id).as_ref());
        stream.give(group, *id, &Pending { consumer: consumer.to_vec(), given, times });
    }
}

/// Maximum entries scanned per requested entry.
const ATTEMPTS: usize = 10;
/// Maximum COUNT, as in Redis.
const COUNT_MAX: usize = i64::MAX as usize / 16;

fn xautoclaim(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (min_idle, start) = (min_idle(args, "XAUTOCLAIM")?, interval_start(&args[5])?);
    let (mut count, mut only_ids, mut at) = (100_usize, false, 6);
    while at < args.len() {
        if is(&args[at], "COUNT") && at + 1 < args.len() {
            let number = integer(args, at + 1).ok().and_then(|number| usize::try_from(number).ok());
            let number = number.filter(|number| (1..=COUNT_MAX).contains(number));
            count = number.ok_or_else(|| Value::error("ERR COUNT must be > 0"))?;
            at += 1;
        } else if is(&args[at], "JUSTID") {
            only_ids = true;
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
        at += 1;
    }
    let stream: &Stream = writer.typed(&args[1])?;
    group_of(stream, args)?;
    errors::check_items(std::iter::once((args[2].len() + args[3].len()) * 2))?;
    let now = now(writer);
    let (mut claimed, mut lost) = (vec![], vec![]);
    let mut pending = stream.pending_from(&args[2], start);
    for _ in 0..count.saturating_mul(ATTEMPTS) {
        if claimed.len() + lost.len() == count {
            break;
        }
        let Some((id, former)) = pending.next() else { break };
        match stream.entry(id) {
            None => lost.push(id),
            Some(_) if now.saturating_sub(former.given) < min_idle => {}
            Some(_) => claimed.push(id),
        }
    }
    let next = pending.next().map_or(Id::MIN, |(id, _)| id);
    drop(pending);
    let answers = claimed.iter().map(|id| match (only_ids, stream.entry(*id)) {
        (false, Some(packed)) => shown((*id, packed)),
        _ => shown_id(*id),
    });
    let answers = many(answers, Value::Array)?;
    let gone = many(lost.iter().copied().map(shown_id), Value::Array)?;
    change_for(writer, &args[1], (&args[2], &args[3]), |stream| {
        lost.iter().for_each(|id| _ = stream.settle(&args[2], *id));
        take_over(stream, &args[2], &args[3], now, &claimed, |former| {
            let times = former.map_or(1, |former| former.times);
            (now, times.saturating_add(u64::from(!only_ids)))
        });
    })?;
    Ok(Value::Array(vec![shown_id(next), answers, gone]))
}

fn reader_now(reader: &Reader<'_>) -> u64 {
    u64::try_from(reader.unix().of_log(reader.time_ms())).unwrap_or(0)
}

fn xpending(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    if args.len() != 3 && !(6..=9).contains(&args.len()) {
        return Err(Value::error(errors::SYNTAX));
    }
    if args.len() == 3 {
        return pending_summary(reader.typed(&args[1])?, args);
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
        let idle = now.saturating_sub(pending.given);
        (idle >= min_idle).then(|| {
            let (name, times) = (Value::bulk(pending.consumer), Value::count(pending.times));
            Value::Array(vec![shown_id(id), name, Value::count(idle), times])
        })
    };
    match args.get(at + 3) {
        None => {
            let pending = stream.pending_from(&args[2], start).take_while(|(id, _)| *id <= end);
            many(pending.filter_map(shown).take(count), Value::Array)
        }
        Some(consumer) => {
            let ids = stream.owned(&args[2], consumer, start).take_while(|id| *id <= end);
            let pending = ids.filter_map(|id| Some((id, stream.pending(&args[2], id)?)));
            many(pending.filter_map(shown).take(count), Value::Array)
        }
    }
}

/// A group's pending entries: their count, their first and last id, and their consumers.
fn pending_summary(stream: &Stream, args: &[Bytes]) -> Answer {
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
    let with_whom = many(with_whom, Value::Array)?;
    Ok(Value::Array(vec![Value::count(count as u64), shown_id(first), shown_id(last), with_whom]))
}

fn map<const N: usize>(pairs: [(&'static str, Value); N]) -> Value {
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
    many(consumers, Value::Array)
}

/// Returns the number of entries that a group has not read yet, if known.
fn lag(stream: &Stream, group: Group) -> Value {
    let added = stream.head().added;
    let read = match group.read {
        _ if added == 0 => Some(0),
        Some(read) if !stream.has_gap_from(group.last) => Some(read),
        _ => stream.count_through(group.last),
    };
    read.map_or(Value::Null, |read| Value::Integer((added as i64).wrapping_sub(read as i64)))
}

fn groups(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let stream = known(reader, &args[2])?;
    let groups = stream.groups().map(|(name, group)| {
        map([
            ("name", Value::bulk(name.clone())),
            ("consumers", Value::count(stream.consumers(&name).count() as u64)),
            ("pending", Value::count(stream.pending_count(&name, None) as u64)),
            ("last-delivered-id", shown_id(group.last)),
            ("entries-read", group.read.map_or(Value::Null, Value::count)),
            ("lag", lag(stream, group)),
        ])
    });
    many(groups, Value::Array)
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
    match &args[3..] {
        [] => {
            let mut all = stream.all();
            let first = all.next();
            let last = all.next_back().or(first);
            info_fields.extend([
                ("groups", Value::count(stream.groups().count() as u64)),
                ("first-entry", first.map_or(Value::Null, shown)),
                ("last-entry", last.map_or(Value::Null, shown)),
            ]);
        }
        [full] if is(full, "FULL") => info_fields.extend(in_full(stream, 10)?),
        [full, word, _] if is(full, "FULL") && is(word, "COUNT") => {
            let count = usize::try_from(integer(args, 5)?).unwrap_or(10);
            info_fields.extend(in_full(stream, if count == 0 { usize::MAX } else { count })?);
        }
        _ => return Err(wrong_subcommand(args)),
    }
    let info_fields = info_fields.into_iter().map(|(name, value)| (Value::bulk(name), value));
    Ok(Value::Map(info_fields.collect()))
}

/// Returns the extra fields of XINFO STREAM FULL, with at most `most` items per list.
fn in_full(stream: &Stream, most: usize) -> Result<[(&'static str, Value); 2], Value> {
    let groups = stream.groups().map(|(name, group)| {
        let pending = stream.pending_from(&name, Id::MIN).take(most);
        let pending = pending.map(|(id, pending)| {
            let (consumer, given) = (Value::bulk(pending.consumer), Value::count(pending.given));
            Value::Array(vec![shown_id(id), consumer, given, Value::count(pending.times)])
        });
        let consumers = stream.consumers(&name).map(|(consumer, known)| {
            let ids = stream.owned(&name, &consumer, Id::MIN).take(most);
            let owned = ids.filter_map(|id| {
                let pending = stream.pending(&name, id)?;
                let (given, times) = (Value::count(pending.given), Value::count(pending.times));
                Some(Value::Array(vec![shown_id(id), given, times]))
            });
            let count = stream.pending_count(&name, Some(&consumer)) as u64;
            let owned = Value::Array(owned.collect());
            let active = known.active.map_or(Value::Integer(-1), Value::count);
            map([
                ("name", Value::bulk(consumer)),
                ("seen-time", Value::count(known.seen)),
                ("active-time", active),
                ("pel-count", Value::count(count)),
                ("pending", owned),
            ])
        });
        map([
            ("name", Value::bulk(name.clone())),
            ("last-delivered-id", shown_id(group.last)),
            ("entries-read", group.read.map_or(Value::Null, Value::count)),
            ("lag", lag(stream, group)),
            ("pel-count", Value::count(stream.pending_count(&name, None) as u64)),
            ("pending", Value::Array(pending.collect())),
            ("consumers", Value::Array(consumers.collect())),
        ])
    });
    let entries = many(stream.all().take(most).map(shown), Value::Array)?;
    Ok([("entries", entries), ("groups", many(groups, Value::Array)?)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_group_lag_is_null_when_it_cannot_be_computed() {
        let mut stream = Stream::new();
        (1..=5).for_each(|id| stream.add(Id(id), std::iter::empty()));
        stream.remove(Id(3));
        let group = Group { last: Id(1), read: None };
        assert_eq!(lag(&stream, group), Value::Null);
        assert_eq!(lag(&stream, Group { last: Id(5), ..group }), Value::Integer(0));
    }
}
