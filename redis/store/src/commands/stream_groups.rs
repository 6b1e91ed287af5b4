//! Consumer groups. Each stream entry goes to one consumer and is pending until it is acknowledged.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    answers::many,
    arguments::{integer, is},
    command::{StoreCommand, WriteFn},
    context::{Answer, Writer},
    errors,
    stream_counts::advanced,
    streams::{self, ReadOptions, behind, id, id_or_end, ids, interval_start, now},
    streams::{shown, shown_id, write},
};
use crate::{
    Store, Value,
    store::{Consumer, Group, Head, Id, Pending, Stream},
};

/// Workers must be able to drain a full store, so they may always add this much.
const UNCHECKED_BYTES_MAX: u64 = 1 << 20;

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
];

const fn part(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    write(name, arity, run).keys(2, 2, 1).flags("write")
}

/// Builds an error that quotes client input.
fn quoting<const N: usize>(parts: [&[u8]; N]) -> Value {
    Value::error(parts.concat())
}

fn no_group(key: &[u8], group: &[u8]) -> Value {
    quoting([b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"])
}

pub(super) fn no_such_group(key: &[u8], group: &[u8]) -> Value {
    quoting([b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"])
}

pub(super) fn wrong_subcommand(args: &[Bytes]) -> Value {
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

/// A group cannot have read more entries than were added.
fn capped(writer: &Writer<'_>, read: Option<u64>, head: Head) -> Option<u64> {
    read.map(|read| if writer.is_redis_8() { read.min(head.added) } else { read })
}

fn create(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (read, makes) = options(args, true)?;
    let stream = match makes {
        true => writer.typed(&args[2])?,
        false => stream_of(writer, &args[2])?,
    };
    let last = if args[4] == "$" { stream.head().last } else { id(&args[4], 0)? };
    let (is_known, read) = (stream.group(&args[3]).is_some(), capped(writer, read, stream.head()));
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
    let read = capped(writer, read, head);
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
    let is_redis_8 = writer.is_redis_8();
    writer.change_unwatched(&args[2], |stream: &mut Stream| {
        stream.remove_group(&args[3]);
        if is_redis_8 {
            stream.drop_index(&args[3]);
        }
    })?;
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
    let ids: Vec<Id> =
        writer.typed::<Stream>(&args[2])?.owned(&args[3], &args[4], Id::MIN).collect();
    let remove = |stream: &mut Stream| stream.remove_consumer(&args[3], &args[4]);
    Ok(Value::count(change_pending(writer, &args[2], (&args[3], &ids), remove)? as u64))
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
    Ok(Value::count(change_pending(writer, &args[1], (&args[2], &ids), settle)? as u64))
}

/// Changes some pending entries of a group.
fn change_pending<T>(
    writer: &mut Writer<'_>,
    key: &[u8],
    (group, ids): (&[u8], &[Id]),
    change: impl FnOnce(&mut Stream) -> T,
) -> Result<T, Value> {
    let indexes_early = writer.store.rules().indexes_pending_early();
    match writer.is_redis_8() && !ids.is_empty() {
        true => writer.change_unwatched(key, |stream| {
            let answer = stream.reindexing(group, ids, change);
            if indexes_early {
                stream.index_if_grown(group, ids.len());
            }
            answer
        }),
        false => writer.change_unwatched(key, change),
    }
}

/// A request of a consumer.
#[derive(Clone, Copy)]
struct Visit<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    now: u64,
    is_redis_8: bool,
}

impl<'a> Visit<'a> {
    fn new(writer: &Writer<'_>, group: &'a [u8], consumer: &'a [u8]) -> Result<Self, Value> {
        errors::check_items(std::iter::once((group.len() + consumer.len()) * 2))?;
        Ok(Visit { group, consumer, now: now(writer), is_redis_8: writer.is_redis_8() })
    }

    /// Fails if so many pending entries would not fit. Each has the names of its group and consumer, in up to three items.
    fn check_room(self, writer: &Writer<'_>, entries: usize) -> Result<(), Value> {
        let bytes = entries.saturating_mul(3 * (self.group.len() + self.consumer.len())) as u64;
        match bytes > UNCHECKED_BYTES_MAX {
            true => writer.store.room(0).check(bytes).map_err(Value::error),
            false => Ok(()),
        }
    }

    /// Changes these pending entries. Emits a keyspace event if the consumer is new.
    fn change(
        self,
        writer: &mut Writer<'_>,
        key: &[u8],
        ids: &[Id],
        change: impl FnOnce(&mut Stream),
    ) -> Result<(), Value> {
        let is_new = change_pending(writer, key, (self.group, ids), |stream| {
            let is_known = |stream: &Stream| stream.consumer(self.group, self.consumer).is_some();
            let was_known = is_known(stream);
            change(stream);
            !was_known && is_known(stream)
        })?;
        if is_new {
            writer.note(key, "xgroup-createconsumer");
        }
        Ok(())
    }

    /// Records the request, and creates the consumer if needed.
    fn note(self, stream: &mut Stream, is_active: bool) {
        let Visit { group, consumer, now, .. } = self;
        let former = || stream.consumer(group, consumer)?.active;
        let active = if is_active { Some(now) } else { former() };
        stream.set_consumer(group, consumer, Consumer { seen: now, active });
    }

    /// Counts a further delivery.
    fn once_more(self, times: u64) -> u64 {
        let most = if self.is_redis_8 { i64::MAX.unsigned_abs() } else { u64::MAX };
        times.saturating_add(1).min(most)
    }
}

/// The entries delivered to a consumer from one stream.
#[derive(Default)]
struct Delivery {
    /// Pending entries that still exist: the consumer's own, or claimed ones.
    again: Vec<Id>,
    /// The consumer's own pending entries that were deleted.
    gone: Vec<Id>,
    /// Entries delivered for the first time.
    new: Vec<Id>,
    /// Whether the consumer has asked for its own pending entries.
    is_history: bool,
}

pub(super) fn xreadgroup(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let wanted = ReadOptions::read_as(args, writer.is_redis_8())?;
    let Some((name, consumer)) = wanted.group else { return Err(Value::error(errors::SYNTAX)) };
    let visit = Visit::new(writer, name, consumer)?;
    let mut places = vec![];
    for (key, text) in wanted.keys.iter().zip(wanted.ids) {
        let stream: &Stream = writer.typed(key)?;
        stream.group(name).ok_or_else(|| {
            let place = b" in XREADGROUP with GROUP option";
            quoting([b"NOGROUP No such key '", key, b"' or consumer group '", name, b"'", place])
        })?;
        places.push(match text[..] {
            [b'>'] => None,
            [sign] if sign == b'$' || sign == b'+' && visit.is_redis_8 => {
                let sign = char::from(sign);
                return Err(Value::error(format!(
                    "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                     consumer by specifying a proper ID, or use the > ID to get new messages. The {sign} ID would just \
                     return an empty result set."
                )));
            }
            _ => Some(id(text, 0)?),
        });
    }
    let mut found = vec![];
    for (key, behind_id) in wanted.keys.iter().zip(places) {
        if wanted.min_idle.is_some() && !writer.typed::<Stream>(key)?.is_indexed(name) {
            writer.change_unwatched(key, |stream| stream.index(name))?;
        }
        let stream = writer.typed(key)?;
        let given = match behind_id {
            None => fresh(writer.store, stream, key, &wanted, visit, &mut found),
            Some(last) => {
                history(writer.store, stream, (key, last), wanted.count, visit, &mut found)
            }
        };
        let given = match given {
            Ok(given) => given,
            // Earlier entries are already assigned to the consumer. Return them; it can request the
            // rest.
            Err(_) if !found.is_empty() => break,
            Err(error) => return Err(error),
        };
        let ids = [&given.again[..], &given.gone, &given.new].concat();
        let adds = !given.is_history && (!wanted.no_ack || !given.again.is_empty());
        if let Err(error) = visit.check_room(writer, if adds { ids.len() } else { 0 }) {
            found.pop();
            if found.is_empty() {
                return Err(error);
            }
            break;
        }
        if visit.is_redis_8 || given.is_history || !ids.is_empty() {
            visit.change(writer, key, &ids, |stream| take(stream, visit, &given, wanted.no_ack))?;
        }
    }
    Ok(if found.is_empty() { Value::NullArray } else { Value::Named(found) })
}

/// The pending entries that CLAIM may take.
pub(super) fn claimable<'a>(
    stream: &'a Stream,
    wanted: &ReadOptions<'a>,
    now: u64,
) -> impl Iterator<Item = (Id, Pending)> + use<'a> {
    wanted.group.zip(wanted.min_idle).into_iter().flat_map(move |((group, _), min_idle)| {
        let idle = stream.by_idleness(group).take_while(move |(_, it)| it.is_idle(now, min_idle));
        idle.filter(move |(id, _)| stream.has(*id))
    })
}

/// Selects the entries to claim, and new ones.
fn fresh(
    store: &Store,
    stream: &Stream,
    key: &Bytes,
    wanted: &ReadOptions<'_>,
    visit: Visit<'_>,
    found: &mut Vec<(Value, Value)>,
) -> Result<Delivery, Value> {
    let claimed: Vec<_> = claimable(stream, wanted, visit.now).take(wanted.count).collect();
    let last = stream.group(visit.group).map_or(Id::MAX, |group| group.last);
    let entries = behind(stream, last).take(wanted.count - claimed.len());
    let mut new = vec![];
    let described = |entry, counts: [u64; 2]| match shown(entry) {
        Value::Array(parts) if wanted.min_idle.is_some() => {
            Value::Array(parts.into_iter().chain(counts.map(Value::count)).collect())
        }
        plain => plain,
    };
    if !claimed.is_empty() || entries.clone().next().is_some() {
        // A reply that grows too long ends the reading.
        let entries = entries.inspect(|(id, _)| new.push(*id));
        let old = claimed.iter().filter_map(|(id, pending)| {
            let idle = visit.now.saturating_sub(pending.owner().1);
            Some(described((*id, stream.entry(*id)?), [idle, pending.times]))
        });
        streams::add(store, found, key, old.chain(entries.map(|entry| described(entry, [0, 0]))))?;
    }
    let again = claimed.iter().map(|(id, ..)| *id).collect();
    Ok(Delivery { again, gone: vec![], new, is_history: false })
}

/// Selects the consumer's own pending entries after `last`.
fn history(
    store: &Store,
    stream: &Stream,
    (key, last): (&Bytes, Id),
    count: usize,
    visit: Visit<'_>,
    found: &mut Vec<(Value, Value)>,
) -> Result<Delivery, Value> {
    let from = last.next();
    let owned = stream.owned(visit.group, visit.consumer, from.unwrap_or(Id::MAX));
    let (mut again, mut gone) = (vec![], vec![]);
    let entries = owned.filter(|_| from.is_some()).take(count).map(|id| match stream.entry(id) {
        Some(packed) => {
            again.push(id);
            shown((id, packed))
        }
        None => {
            gone.push(id);
            Value::Array(vec![shown_id(id), Value::NullArray])
        }
    });
    streams::add(store, found, key, entries)?;
    Ok(Delivery { again, gone, new: vec![], is_history: true })
}

/// Records a delivery to a consumer.
fn take(stream: &mut Stream, visit: Visit<'_>, given: &Delivery, no_ack: bool) {
    visit.note(stream, !given.new.is_empty() || !given.is_history && !given.again.is_empty());
    for id in &given.again {
        let next = |times: Option<u64>| Some((visit.now, visit.once_more(times?)));
        stream.give_after(visit.group, *id, visit.consumer, next);
    }
    let Some(mut group) = given.new.first().and_then(|_| stream.group(visit.group)) else { return };
    for id in &given.new {
        group = advanced(stream, group, *id, visit.is_redis_8);
        if !no_ack {
            stream.give_after(visit.group, *id, visit.consumer, |_| Some((visit.now, 1)));
        }
    }
    stream.set_group(visit.group, group);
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
pub(super) fn group_of(stream: &Stream, args: &[Bytes]) -> Result<Group, Value> {
    stream.group(&args[2]).ok_or_else(|| no_group(&args[1], &args[2]))
}

fn xclaim(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stream: &Stream = writer.typed(&args[1])?;
    let group = group_of(stream, args)?;
    let (min_idle, now) = (min_idle(args, "XCLAIM")?, now(writer));
    let ids: Vec<Id> = args[5..].iter().map_while(|text| id(text, 0).ok()).collect();
    let claim = Claim::read(args, 5 + ids.len(), now)?;
    let visit = Visit::new(writer, &args[2], &args[3])?;
    let (mut claimed, mut lost, mut done) = (vec![], vec![], BTreeSet::new());
    // A repeated id either fails the idle check the second time or is delivered again.
    for id in ids {
        let former = stream.pending(&args[2], id);
        if !stream.has(id) {
            lost.push(id);
            continue;
        }
        let is_young = former.as_ref().is_some_and(|former| match done.contains(&id) {
            true => now.saturating_sub(claim.given) < min_idle,
            false => !former.is_idle(now, min_idle),
        });
        if is_young || former.is_none() && !claim.is_forced && !done.contains(&id) {
            continue;
        }
        done.insert(id);
        claimed.push(id);
    }
    let answers = claimed.iter().map(|id| shown_claimed(stream, *id, claim.only_ids));
    let answer = many(writer.store, answers, Value::Array)?;
    visit.check_room(writer, claimed.len())?;
    visit.change(writer, &args[1], &[&claimed[..], &lost].concat(), |stream| {
        if claim.last > group.last {
            stream.set_group(visit.group, Group { last: claim.last, ..group });
        }
        lost.iter().for_each(|id| _ = stream.settle(visit.group, *id));
        take_over(stream, visit, &claimed, |times| {
            let next = if claim.only_ids { times } else { visit.once_more(times) };
            (claim.given, claim.times.unwrap_or(next))
        });
    })?;
    Ok(answer)
}

fn shown_claimed(stream: &Stream, id: Id, only_id: bool) -> Value {
    let packed = if only_id { None } else { stream.entry(id) };
    packed.map_or_else(|| shown_id(id), |packed| shown((id, packed)))
}

/// Assigns pending entries to a consumer. `given` maps the former delivery count to the new time and count.
fn take_over(stream: &mut Stream, visit: Visit<'_>, ids: &[Id], given: impl Fn(u64) -> (u64, u64)) {
    // Redis 7 does not create a consumer that claims nothing.
    let is_known = stream.consumer(visit.group, visit.consumer).is_some();
    if visit.is_redis_8 || is_known || !ids.is_empty() {
        visit.note(stream, !ids.is_empty());
    }
    for id in ids {
        stream
            .give_after(visit.group, *id, visit.consumer, |times| Some(given(times.unwrap_or(1))));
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
    let visit = Visit::new(writer, &args[2], &args[3])?;
    let (mut claimed, mut lost) = (vec![], vec![]);
    let mut pending = stream.pending_from(&args[2], start);
    for _ in 0..count.saturating_mul(ATTEMPTS) {
        if claimed.len() + lost.len() == count {
            break;
        }
        let Some((id, former)) = pending.next() else { break };
        if !stream.has(id) {
            lost.push(id);
        } else if former.is_idle(visit.now, min_idle) {
            claimed.push(id);
        }
    }
    let next = pending.next().map_or(Id::MIN, |(id, _)| id);
    drop(pending);
    let answers = claimed.iter().map(|id| shown_claimed(stream, *id, only_ids));
    let answers = many(writer.store, answers, Value::Array)?;
    visit.check_room(writer, claimed.len())?;
    let gone = many(writer.store, lost.iter().copied().map(shown_id), Value::Array)?;
    visit.change(writer, &args[1], &[&claimed[..], &lost].concat(), |stream| {
        lost.iter().for_each(|id| _ = stream.settle(visit.group, *id));
        take_over(stream, visit, &claimed, |times| {
            (visit.now, if only_ids { times } else { visit.once_more(times) })
        });
    })?;
    Ok(Value::Array(vec![shown_id(next), answers, gone]))
}
