//! Streams: appending and reading entries. `stream_groups` has the consumer groups.

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use super::{
    answers::{ReplySize, many},
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
    key_positions::Keys,
    stream_acks::References,
    stream_groups::claimable,
    stream_producers::{check_names, message_name},
};
use crate::{
    ANSWER_BYTES_MAX, Store, Value,
    store::{Head, Id, Idempotence, Message, Stream, fields},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("xadd", -5, xadd).flags("write denyoom fast").says(
        "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO producer|IDMP producer message] \
         [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value...]",
        "Adds an entry to a stream",
    ),
    write("xdel", -3, xdel)
        .uses(&["RW delete"])
        .flags("write fast")
        .says("key id...", "Removes entries of a stream"),
    read("xlen", 2, |r, args| Ok(Value::count(r.typed::<Stream>(&args[1])?.len() as u64)))
        .uses(&["RO"])
        .flags("readonly fast")
        .says("key", "Counts the entries of a stream"),
    read("xrange", -4, |r, args| range(r, args, false))
        .says("key start end [COUNT count]", "Returns the entries between two ids"),
    StoreCommand::new("xread", -4, "stream", Run::ReadOrWait(xread))
        .keys(1, Keys::STREAMS, 1)
        .flags("readonly blocking movablekeys")
        .since("5.0.0")
        .says(
            "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
            "Returns the entries after an id, optionally waiting for them",
        ),
    read("xrevrange", -4, |r, args| range(r, args, true)).says(
        "key end start [COUNT count]",
        "Returns the entries between two ids, the last one first",
    ),
    write("xsetid", -3, xsetid).flags("write denyoom fast").says(
        "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        "Sets a stream's last id",
    ),
    write("xtrim", -4, xtrim).uses(&["RW delete"]).flags("write").says(
        "key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]",
        "Removes the first entries of a stream",
    ),
];

pub(super) const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "stream", Run::Write(run)).since("5.0.0")
}

pub(super) const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "stream", Run::Read(run)).flags("readonly").since("5.0.0")
}

fn invalid_id() -> Value {
    Value::error("ERR Invalid stream ID specified as stream command argument")
}

/// Parses `milliseconds-sequence`. The sequence defaults to `number`, and is `None` for `*`.
fn parts_of_id(text: &[u8], number: u64) -> Result<(u64, Option<u64>), Value> {
    let read = |text: &str| text.parse::<u64>().map_err(|_| invalid_id());
    let text = std::str::from_utf8(text).map_err(|_| invalid_id())?;
    Ok(match text.split_once('-') {
        None => (read(text)?, Some(number)),
        Some((ms, "*")) => (read(ms)?, None),
        Some((ms, number)) => (read(ms)?, Some(read(number)?)),
    })
}

/// Parses an id. The sequence defaults to `number`.
pub(super) fn id(text: &[u8], number: u64) -> Result<Id, Value> {
    let (ms, number) = parts_of_id(text, number)?;
    Ok(Id::new(ms, number.ok_or_else(invalid_id)?))
}

/// Like `id`, but also accepts `-` and `+` for the minimum and maximum.
pub(super) fn id_or_end(text: &[u8], number: u64) -> Result<Id, Value> {
    match text {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => id(text, number),
    }
}

/// Parses the start of an interval. A `(` prefix makes it exclusive.
pub(super) fn interval_start(text: &[u8]) -> Result<Id, Value> {
    match text {
        [b'(', id_of @ ..] if !id_of.is_empty() => {
            let next = id(id_of, 0)?.next();
            next.ok_or_else(|| Value::error("ERR invalid start ID for the interval"))
        }
        _ => id_or_end(text, 0),
    }
}

/// Parses the end of an interval. A `(` prefix makes it exclusive.
pub(super) fn interval_end(text: &[u8]) -> Result<Id, Value> {
    match text {
        [b'(', id_of @ ..] if !id_of.is_empty() => {
            let former = id(id_of, u64::MAX)?.former();
            former.ok_or_else(|| Value::error("ERR invalid end ID for the interval"))
        }
        _ => id_or_end(text, u64::MAX),
    }
}

pub(super) fn shown_id(id: Id) -> Value {
    let [mut ms, mut number] = [itoa::Buffer::new(); 2];
    Value::bulk([ms.format(id.ms()), "-", number.format(id.number())].concat())
}

/// Converts an entry to a reply.
pub(super) fn shown((id, packed): (Id, &[u8])) -> Value {
    let all = Bytes::copy_from_slice(packed);
    let parts = fields(&all).map(|part| Value::Bulk(all.slice_ref(part)));
    Value::Array(vec![shown_id(id), Value::Array(parts.collect())])
}

/// A trimming strategy.
enum Trim {
    /// MAXLEN: keep this many entries.
    Len(usize),
    /// MINID: remove entries before this id.
    Before(Id),
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Options<'a> {
    trim: Option<Trim>,
    references: Option<References>,
    /// An idempotent producer, and the message's name unless it follows from the content.
    producer: Option<(&'a Bytes, Option<&'a Bytes>)>,
    /// Maximum number of entries to remove.
    most: Option<usize>,
    /// Maximum number of entries that ACKED examines.
    examined_max: Option<usize>,
    if_present: bool,
}

impl<'a> Options<'a> {
    /// Parses the options. Also returns the index of the next argument.
    fn read(
        args: &'a [Bytes],
        adds: bool,
        is_redis_8: bool,
    ) -> Result<(Options<'a>, usize), Value> {
        let wrong = |why: &str| Err(Value::error(format!("ERR syntax error, {why}")));
        let (mut options, mut at, mut is_about, mut limit) = (Options::default(), 2, false, None);
        while at < args.len() {
            let (more, names) = (args.len() - at - 1, 1 + usize::from(is(&args[at], "IDMP")));
            let is_producer = (names == 2 || is(&args[at], "IDMPAUTO")) && more >= names;
            let references = References::named(&args[at]).filter(|_| is_redis_8);
            if adds && args[at] == "*" {
                break;
            } else if (is(&args[at], "MAXLEN") || is(&args[at], "MINID")) && more > 0 {
                if options.trim.is_some() {
                    return wrong("MAXLEN and MINID options at the same time are not compatible");
                }
                let is_len = is(&args[at], "MAXLEN");
                is_about = more > 1 && args[at + 1] == "~";
                at += if is_about || more > 1 && args[at + 1] == "=" { 2 } else { 1 };
                options.trim = Some(match is_len {
                    true => Trim::Len(
                        usize::try_from(integer(args, at)?)
                            .map_err(|_| Value::error("ERR The MAXLEN argument must be >= 0."))?,
                    ),
                    false => Trim::Before(id(&args[at], 0)?),
                });
            } else if is(&args[at], "LIMIT") && more > 0 {
                at += 1;
                limit = Some(
                    usize::try_from(integer(args, at)?)
                        .map_err(|_| Value::error("ERR The LIMIT argument must be >= 0."))?,
                );
            } else if adds && is(&args[at], "NOMKSTREAM") {
                options.if_present = true;
            } else if references.is_some() && options.references.is_none() {
                options.references = references;
            } else if adds && is_producer && is_redis_8 {
                let (producer, name) = (&args[at + 1], (names == 2).then(|| &args[at + 2]));
                if options.producer.replace((producer, name)).is_some() {
                    return wrong("IDMP/IDMPAUTO specified multiple times");
                }
                match (producer.is_empty(), name.map(Bytes::is_empty)) {
                    (true, None) => return wrong("IDMPAUTO requires a non-empty producer ID"),
                    (true, _) => return wrong("IDMP requires a non-empty producer ID"),
                    (_, Some(true)) => return wrong("IDMP requires a non-empty idempotent ID"),
                    _ => at += names,
                }
            } else if adds {
                parts_of_id(&args[at], 0)?;
                if options.producer.is_some() {
                    return wrong("IDMP/IDMPAUTO can be used only with auto-generated IDs");
                }
                break;
            } else {
                return Err(Value::error(errors::SYNTAX));
            }
            at += 1;
        }
        if limit.is_some_and(|limit| limit > 0) && options.trim.is_none() {
            return wrong("LIMIT cannot be used without specifying a trimming strategy");
        }
        if !adds && options.trim.is_none() {
            return wrong("XTRIM must be called with a trimming strategy");
        }
        if limit.is_some() && !is_about {
            return wrong("LIMIT cannot be used without the special ~ option");
        }
        options.most = limit.filter(|limit| *limit > 0);
        Ok((options, at))
    }

    /// Redis stops at the first node that has more entries than the `LIMIT`, so a small limit also bounds the search for
    /// acknowledged entries.
    fn at_level(mut self, level: FeatureLevel) -> Self {
        const NODE_ENTRIES: usize = 100;
        let is_small = self.most.is_some_and(|most| most < NODE_ENTRIES);
        self.examined_max = (is_small && level.rules().trims_by_node()).then_some(NODE_ENTRIES);
        self
    }

    /// Returns the number of entries to trim.
    fn count(&self, stream: &Stream) -> usize {
        let count = match self.trim {
            None => 0,
            Some(Trim::Len(len)) => stream.len().saturating_sub(len),
            Some(Trim::Before(id)) => stream.count_before(id),
        };
        count.min(self.most.unwrap_or(usize::MAX))
    }

    /// Returns the places of the entries that ACKED may trim.
    fn acknowledged<'s>(&self, stream: &'s Stream) -> impl Iterator<Item = usize> + use<'s> {
        let end = if let Some(Trim::Before(first)) = self.trim { Some(first) } else { None };
        let (last, mut pending) =
            (stream.read_through(), stream.all_pending(stream.first()).peekable());
        let ids = stream.ids().take_while(move |id| *id <= last && end.is_none_or(|end| *id < end));
        let free = ids.take(self.examined_max.unwrap_or(usize::MAX)).enumerate().filter_map(
            move |(place, id)| {
                while pending.next_if(|it| it.0 < id).is_some() {}
                pending.peek().is_none_or(|it| it.0 > id).then_some(place)
            },
        );
        free.take(self.count(stream))
    }

    fn finds_any(&self, stream: &Stream) -> bool {
        let respects = self.references == Some(References::Respect);
        self.count(stream) > 0 && (!respects || self.acknowledged(stream).next().is_some())
    }

    /// Returns the number of removed entries.
    fn apply(&self, stream: &mut Stream) -> usize {
        let count = self.count(stream);
        match self.references.unwrap_or_default() {
            _ if count == 0 => return 0,
            References::Keep => {}
            References::Delete => stream.settle_all(stream.first(), |stream, id| {
                (stream.count_before(id) < count).then(|| stream.has(id))
            }),
            References::Respect => {
                let places = Vec::from_iter(self.acknowledged(stream));
                let runs = places.chunk_by(|one, next| one + 1 == *next);
                runs.rev().for_each(|run| stream.trim(run[0]..run[0] + run.len()));
                return places.len();
            }
        }
        stream.trim(0..count);
        count
    }
}

/// Returns Unix milliseconds, derived from log time.
pub(super) fn now(writer: &Writer<'_>) -> u64 {
    u64::try_from(writer.unix().of_log(writer.time_ms())).unwrap_or(0)
}

/// Like [`now`], for a read.
pub(super) fn reader_now(reader: &Reader<'_>) -> u64 {
    u64::try_from(reader.unix().of_log(reader.time_ms())).unwrap_or(0)
}

/// The place of the `*` of an XADD that takes its id from [`Store::clock_ms`](crate::Store::clock_ms).
pub(crate) fn place_of_timed_id(args: &[Bytes]) -> Option<usize> {
    args.first().filter(|name| name.eq_ignore_ascii_case(b"xadd"))?;
    let (options, at) = Options::read(args, true, true).ok()?;
    (options.producer.is_none() && args.get(at)? == "*").then_some(at)
}

fn xadd(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (options, at) = Options::read(args, true, writer.is_redis_8())?;
    let options = options.at_level(writer.store.level());
    let parts = args.get(at + 1..).unwrap_or(&[]);
    if parts.is_empty() || !parts.len().is_multiple_of(2) {
        return Err(errors::wrong_arity("xadd"));
    }
    let given = match &args[at][..] {
        b"*" => None,
        text => Some(parts_of_id(text, 0)?),
    };
    if given == Some((0, Some(0))) {
        return Err(Value::error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    errors::check_items(std::iter::once(parts.iter().map(|part| part.len() + 4).sum()))?;
    let stream: &Stream = writer.typed(&args[1])?;
    if options.if_present && writer.entry(&args[1]).is_none() {
        return Ok(Value::Null);
    }
    let (last, now) = (stream.head().last, now(writer));
    let message = options
        .producer
        .map(|(producer, name)| (producer, name.map_or_else(|| message_name(parts), Bytes::clone)));
    if let Some((producer, name)) = &message {
        check_names(producer, name)?;
        if let Some(id) = stream.id_of_message(producer, name, now) {
            let old = stream.idempotence();
            let new = Idempotence { duplicates: old.duplicates.saturating_add(1), ..old };
            writer.name_changes("", "del");
            writer.change_unwatched(&args[1], |stream| stream.set_idempotence(new))?;
            return Ok(shown_id(id));
        }
    }
    let next = last.next().ok_or_else(|| {
        Value::error("ERR The stream has exhausted the last possible ID, unable to add more items")
    })?;
    let id = match given {
        None if message.is_some() => next.max(Id::new(now, 0)),
        None => next.max(Id::new(writer.store.clock_ms().try_into().unwrap_or(0), 0)),
        Some((ms, Some(number))) => Id::new(ms, number),
        Some((ms, None)) if ms == last.ms() && next.ms() == ms => next,
        Some((ms, None)) => Id::new(ms, 0),
    };
    if id <= last {
        return Err(Value::error(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    }
    let trimmed = writer.change(&args[1], |stream: &mut Stream| {
        stream.add(id, parts.iter().map(|part| &part[..]));
        if let Some((producer, name)) = message {
            stream.remember(&Message { producer: producer.to_vec(), name: name.into(), id }, now);
        }
        options.apply(stream)
    })?;
    if trimmed > 0 {
        writer.note(&args[1], "xtrim");
    }
    writer.wake_blocked_clients();
    Ok(shown_id(id))
}

fn xtrim(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (options, _) = Options::read(args, false, writer.is_redis_8())?;
    let options = options.at_level(writer.store.level());
    if !options.finds_any(writer.typed(&args[1])?) {
        return Ok(Value::Integer(0));
    }
    Ok(Value::count(writer.change(&args[1], |stream| options.apply(stream))? as u64))
}

/// Parses all ids up front, so that an invalid one causes no partial change.
pub(super) fn ids(args: &[Bytes]) -> Result<Vec<Id>, Value> {
    args.iter().map(|text| id(text, 0)).collect()
}

fn xdel(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stream: &Stream = writer.typed(&args[1])?;
    if writer.entry(&args[1]).is_none() {
        return Ok(Value::Integer(0));
    }
    let ids = ids(&args[2..])?;
    if !ids.iter().any(|id| stream.has(*id)) {
        return Ok(Value::Integer(0));
    }
    let remove = |stream: &mut Stream| ids.iter().filter(|id| stream.remove(**id)).count();
    Ok(Value::count(writer.change(&args[1], remove)? as u64))
}

fn range(reader: &Reader<'_>, args: &[Bytes], is_reversed: bool) -> Answer {
    let (start, end) = if is_reversed { (&args[3], &args[2]) } else { (&args[2], &args[3]) };
    let (start, end) = (interval_start(start)?, interval_end(end)?);
    let (mut count, mut at) = (-1, 4);
    while at < args.len() {
        if !is(&args[at], "COUNT") || at + 1 == args.len() {
            return Err(Value::error(errors::SYNTAX));
        }
        count = integer(args, at + 1)?.max(0);
        at += 2;
    }
    let Some(stream) = reader.present::<Stream>(&args[1])? else { return Ok(Value::Array(vec![])) };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count == 0 {
        return Ok(Value::NullArray);
    }
    let entries = stream.entries(start, end);
    match is_reversed {
        true => many(reader.store, entries.rev().take(count).map(shown), Value::Array),
        false => many(reader.store, entries.take(count).map(shown), Value::Array),
    }
}

fn xsetid(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let last = id(&args[2], 0)?;
    let (mut added, mut removed, mut at) = (None, Id::MIN, 3);
    while at < args.len() {
        if is(&args[at], "ENTRIESADDED") && at + 1 < args.len() {
            let number = u64::try_from(integer(args, at + 1)?);
            added = Some(number.map_err(|_| Value::error("ERR entries_added must be positive"))?);
        } else if is(&args[at], "MAXDELETEDID") && at + 1 < args.len() {
            removed = id(&args[at + 1], 0)?;
            if last < removed {
                return Err(Value::error(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
        at += 2;
    }
    if writer.entry(&args[1]).is_none() {
        return Err(Value::error("ERR no such key"));
    }
    let stream: &Stream = writer.typed(&args[1])?;
    let (head, len) = (stream.head(), stream.len() as u64);
    if last < head.removed && writer.is_redis_8() {
        return Err(Value::error(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.all().next_back().is_some_and(|(top, _)| last < top) {
        return Err(Value::error(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if added.is_some_and(|added| added < len) {
        return Err(Value::error(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let removed = if removed == Id::MIN { head.removed } else { removed };
    let head = Head { last, removed, added: added.unwrap_or(head.added) };
    writer.change_unwatched(&args[1], |stream| stream.set_head(head))?;
    Ok(Value::OK)
}

/// The arguments of XREAD and XREADGROUP.
pub(super) struct ReadOptions<'a> {
    /// Maximum entries per stream.
    pub(super) count: usize,
    /// The BLOCK timeout; 0 means no timeout.
    pub(super) block_ms: Option<u64>,
    /// The group and consumer names.
    pub(super) group: Option<(&'a Bytes, &'a Bytes)>,
    /// NOACK: entries need no acknowledgement.
    pub(super) no_ack: bool,
    /// CLAIM: entries that have been pending for this many milliseconds are delivered first.
    pub(super) min_idle: Option<u64>,
    pub(super) keys: &'a [Bytes],
    /// For each key, the id after which to read.
    pub(super) ids: &'a [Bytes],
}

/// Parses a timeout in milliseconds.
fn block_ms(args: &[Bytes], at: usize) -> Result<u64, Value> {
    let number = integer(args, at);
    let number =
        number.map_err(|_| Value::error("ERR timeout is not an integer or out of range"))?;
    u64::try_from(number).map_err(|_| Value::error("ERR timeout is negative"))
}

impl<'a> ReadOptions<'a> {
    /// Parses the options of any feature level.
    pub(super) fn read(args: &'a [Bytes]) -> Result<ReadOptions<'a>, Value> {
        ReadOptions::read_as(args, true)
    }

    pub(super) fn read_as(args: &'a [Bytes], is_redis_8: bool) -> Result<ReadOptions<'a>, Value> {
        let of_group = is(&args[0], "XREADGROUP");
        let (count, block_ms_of, group) = (usize::MAX, None, None);
        let (keys, ids) = (&args[..0], &args[..0]);
        let mut found = ReadOptions {
            count,
            block_ms: block_ms_of,
            group,
            no_ack: false,
            min_idle: None,
            keys,
            ids,
        };
        let only_groups = |option: &str| {
            Err(Value::error(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            )))
        };
        let mut at = 1;
        while at < args.len() {
            let more = args.len() - at - 1;
            if is(&args[at], "BLOCK") && more > 0 {
                at += 1;
                found.block_ms = Some(block_ms(args, at)?);
            } else if is(&args[at], "COUNT") && more > 0 {
                at += 1;
                let count = usize::try_from(integer(args, at)?).unwrap_or(0);
                found.count = if count == 0 { usize::MAX } else { count };
            } else if is(&args[at], "STREAMS") && more > 0 {
                let rest = &args[at + 1..];
                if !rest.len().is_multiple_of(2) {
                    let (command, ids) = match (is_redis_8, of_group) {
                        (false, _) => ("XREAD", "ID or '$'"),
                        (true, false) => ("'xread'", "ID, '+', or '$'"),
                        (true, true) => ("'xreadgroup'", "ID or '>'"),
                    };
                    return Err(Value::error(format!(
                        "ERR Unbalanced {command} list of streams: for each stream key an {ids} must be specified."
                    )));
                }
                (found.keys, found.ids) = rest.split_at(rest.len() / 2);
                break;
            } else if is(&args[at], "GROUP") && more > 1 {
                if !of_group {
                    return only_groups("GROUP");
                }
                found.group = Some((&args[at + 1], &args[at + 2]));
                at += 2;
            } else if is(&args[at], "CLAIM") && more > 0 && is_redis_8 {
                if !of_group {
                    return only_groups("CLAIM");
                }
                at += 1;
                let wrong = |why: &str| Value::error(format!("ERR min-idle-time {why}"));
                let ms =
                    integer(args, at).map_err(|_| wrong("is not an integer or out of range"))?;
                found.min_idle =
                    Some(u64::try_from(ms).map_err(|_| wrong("must be a positive integer"))?);
            } else if is(&args[at], "NOACK") {
                if !of_group {
                    return only_groups("NOACK");
                }
                found.no_ack = true;
            } else {
                return Err(Value::error(errors::SYNTAX));
            }
            at += 1;
        }
        if found.keys.is_empty() {
            return Err(Value::error(errors::SYNTAX));
        }
        if of_group && found.group.is_none() {
            return Err(Value::error("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(found)
    }

    /// Resolves the ids after which XREAD reads. `$` is the stream's last id, and `+` precedes its last entry.
    fn behind(&self, reader: &Reader<'_>) -> Result<Vec<Id>, Value> {
        let behind = |(key, text): (&Bytes, &Bytes)| {
            let stream: &Stream = reader.typed(key)?;
            match &text[..] {
                b"$" => Ok(stream.head().last),
                b"+" if reader.is_redis_8() => {
                    let last = stream.all().next_back().and_then(|(id, _)| id.former());
                    Ok(last.unwrap_or(stream.head().last))
                }
                b">" => Err(Value::error(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
                     option.",
                )),
                _ => id(text, 0),
            }
        };
        self.keys.iter().zip(self.ids).map(behind).collect()
    }
}

/// Iterates over the entries after `id`.
pub(super) fn behind(stream: &Stream, id: Id) -> impl Iterator<Item = (Id, &[u8])> + Clone {
    let first = id.next();
    stream.entries(first.unwrap_or(Id::MAX), Id::MAX).filter(move |_| first.is_some())
}

/// Adds one stream's entries to the reply. Fails if the reply does not fit one message.
pub(super) fn add(
    store: &Store,
    found: &mut Vec<(Value, Value)>,
    key: &Bytes,
    entries: impl Iterator<Item = Value>,
) -> Result<(), Value> {
    let entries = many(store, entries, Value::Array)?;
    let bytes = found.iter().map(|(_, entries)| entries.weight()).sum::<usize>();
    if bytes + entries.weight() > ANSWER_BYTES_MAX {
        return Err(Value::error(format!(
            "ERR the entries exceed {ANSWER_BYTES_MAX} bytes together: ask for fewer"
        )));
    }
    if store.reply_elements_max().is_some() {
        let mut size = ReplySize::new(store);
        found.iter().try_for_each(|(_, entries)| size.add(entries))?;
        size.add(&entries)?;
    }
    found.push((Value::Bulk(key.clone()), entries));
    Ok(())
}

fn xread(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let wanted = ReadOptions::read_as(args, reader.is_redis_8())?;
    let (ids, mut found) = (wanted.behind(reader)?, vec![]);
    for (key, id) in wanted.keys.iter().zip(&ids) {
        let mut entries = behind(reader.typed(key)?, *id).peekable();
        if entries.peek().is_some() {
            add(reader.store, &mut found, key, entries.take(wanted.count).map(shown))?;
        }
    }
    match found.is_empty() {
        false => Ok(Value::Named(found)),
        // Return the resolved ids to a blocking client, because `$` will refer to another entry
        // later.
        true if wanted.block_ms.is_some() && wanted.ids.iter().any(|id| id == "$" || id == "+") => {
            Ok(Value::Push(ids.into_iter().map(shown_id).collect()))
        }
        true => Ok(Value::NullArray),
    }
}

/// Returns the streams for which XREAD or XREADGROUP would return entries or an error.
pub(super) fn ready(reader: &Reader<'_>, args: &[Bytes]) -> Vec<Bytes> {
    // An invalid command does not block.
    let Ok(wanted) = ReadOptions::read(args) else { return vec![] };
    let places = wanted.keys.iter().zip(wanted.ids).filter(|(key, text)| {
        let Ok(stream) = reader.typed::<Stream>(key) else {
            // A group is deleted with its stream. Plain XREAD keeps waiting, because the key may
            // become a stream again.
            return wanted.group.is_some() || !reader.is_corrected();
        };
        let last = match wanted.group {
            Some((group, _)) => stream.group(group).map(|group| group.last),
            None => id(text, 0).ok(),
        };
        last.is_none_or(|last| behind(stream, last).next().is_some())
            || claimable(stream, &wanted, reader_now(reader)).next().is_some()
    });
    places.map(|(key, _)| key.clone()).collect()
}
