//! Commands that remove stream entries with regard to the groups, and XNACK.

use bytes::Bytes;

use super::{
    answers::many,
    arguments::{integer, is},
    command::StoreCommand,
    context::{Answer, Writer},
    errors,
    stream_groups::group_of,
    streams::{ids, write},
};
use crate::{
    Value,
    store::{Id, Stream},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("xackdel", -6, xackdel)
        .uses(&["RW update delete"])
        .flags("write fast")
        .since("8.2.0")
        .level(5)
        .says(
            "key group [KEEPREF|DELREF|ACKED] IDS numids id...",
            "Acknowledges pending entries and removes them from the stream",
        ),
    write("xdelex", -5, xdelex)
        .uses(&["RW delete"])
        .flags("write fast")
        .since("8.2.0")
        .level(5)
        .says(
            "key [KEEPREF|DELREF|ACKED] IDS numids id...",
            "Removes entries of a stream, with regard to its groups",
        ),
    write("xnack", -7, xnack).flags("write fast").since("8.8.0").level(5).says(
        "key group SILENT|FAIL|FATAL IDS numids id... [RETRYCOUNT count] [FORCE]",
        "Releases pending entries, so that another consumer may claim them at once",
    ),
];

/// Reply code: there is no such entry.
const ABSENT: i64 = -1;
/// Reply code: the entry is removed.
const REMOVED: i64 = 1;
/// Reply code: a group still needs the entry.
const NEEDED: i64 = 2;

/// What a removal does about the groups that have not acknowledged an entry.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: it stays pending.
    #[default]
    Keep,
    /// DELREF: it is no longer pending.
    Delete,
    /// ACKED: it is not removed.
    Respect,
}

impl References {
    pub(super) fn named(word: &[u8]) -> Option<References> {
        use References::{Delete, Keep, Respect};
        let all = [("KEEPREF", Keep), ("DELREF", Delete), ("ACKED", Respect)];
        all.into_iter().find(|(name, _)| is(word, name)).map(|(_, references)| references)
    }
}

/// Parses `numids id...`.
fn counted<'a>(args: &'a [Bytes], [invalid, few]: [&'static str; 2]) -> Result<&'a [Bytes], Value> {
    let count = integer(args, 0).ok().and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or_else(|| Value::error(invalid))?;
    args.get(1..=count).ok_or_else(|| Value::error(few))
}

fn options(args: &[Bytes]) -> Result<(References, &[Bytes]), Value> {
    const WRONG: [&str; 2] = [
        "ERR Number of IDs must be a positive integer",
        "ERR The `numids` parameter must match the number of arguments",
    ];
    let (mut references, mut ids, mut rest) = (None, None, args);
    while let [word, behind @ ..] = rest {
        rest = behind;
        if let Some(named) = References::named(word).filter(|_| references.is_none()) {
            references = Some(named);
        } else if is(word, "IDS") && !rest.is_empty() {
            rest = &rest[1 + ids.insert(counted(rest, WRONG)?).len()..];
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
    }
    let ids = ids.ok_or_else(|| Value::error("ERR IDS option is required"))?;
    Ok((references.unwrap_or_default(), ids))
}

/// Removes entries. With a group, acknowledges them first, and leaves those that are not pending there.
fn remove(writer: &mut Writer<'_>, key: &[u8], group: Option<&Bytes>, args: &[Bytes]) -> Answer {
    let (stream, (references, texts)) = (writer.present::<Stream>(key)?, options(args)?);
    let has_group = |stream: &&Stream| group.is_none_or(|group| stream.group(group).is_some());
    let Some(stream) = stream.filter(has_group) else {
        return many(writer.store, texts.iter().map(|_| Value::Integer(ABSENT)), Value::Array);
    };
    let ids = ids(texts)?;
    // Older versions record even this as a change of the key.
    if writer.store.rules().skips_empty_changes()
        && group.is_some_and(|group| ids.iter().all(|id| stream.pending(group, *id).is_none()))
    {
        return many(writer.store, ids.iter().map(|_| Value::Integer(ABSENT)), Value::Array);
    }
    let before = stream.len();
    let is_needed = |stream: &Stream, id: Id| {
        id > stream.read_through() || stream.all_pending(id).next().is_some_and(|it| it.0 == id)
    };
    let remove = |stream: &mut Stream, id: Id| {
        if group.is_some_and(|group| !stream.reindexing(group, &[id], |it| it.settle(group, id))) {
            return ABSENT;
        }
        match references {
            References::Respect if is_needed(stream, id) => return NEEDED,
            References::Delete => stream.settle_all(id, |_, other| (other == id).then_some(true)),
            _ => {}
        }
        if stream.remove(id) || group.is_some() { REMOVED } else { ABSENT }
    };
    writer.name_changes("", "del");
    let (codes, after) = writer.change_unwatched(key, |stream| {
        (Vec::from_iter(ids.iter().map(|id| remove(stream, *id))), stream.len())
    })?;
    // Only a removed entry causes an event, and affects WATCH.
    if after < before {
        writer.name_changes("xdel", "del");
        writer.change(key, |_: &mut Stream| ())?;
    }
    many(writer.store, codes.into_iter().map(Value::Integer), Value::Array)
}

fn xdelex(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    remove(writer, &args[1], None, &args[2..])
}

fn xackdel(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    remove(writer, &args[1], Some(&args[2]), &args[3..])
}

fn xnack(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    const WRONG: [&str; 2] =
        ["ERR numids must be a positive integer", "ERR number of IDs doesn't match numids"];
    let (key, group) = (&args[1], &args[2]);
    group_of(writer.typed(key)?, args)?;
    let recount: fn(u64) -> u64 = match &args[3] {
        mode if is(mode, "SILENT") => |times| times.saturating_sub(1),
        mode if is(mode, "FAIL") => |times| times,
        mode if is(mode, "FATAL") => |_| i64::MAX.unsigned_abs(),
        _ => return Err(Value::error("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut texts, mut times, mut is_forced, mut rest) = (None, None, false, &args[4..]);
    while let [word, behind @ ..] = rest {
        rest = behind;
        if is(word, "IDS") && !rest.is_empty() {
            rest = &rest[1 + texts.insert(counted(rest, WRONG)?).len()..];
        } else if is(word, "RETRYCOUNT") && !rest.is_empty() {
            let negative = |_| Value::error("ERR Invalid RETRYCOUNT value, must be >= 0");
            (times, rest) = (Some(u64::try_from(integer(rest, 0)?).map_err(negative)?), &rest[1..]);
        } else if is(word, "FORCE") {
            is_forced = true;
        } else {
            return Err(Value::error(
                [b"ERR Unrecognized XNACK option '", &word[..], b"'"].concat(),
            ));
        }
    }
    let ids = ids(texts.ok_or_else(|| Value::error("ERR syntax error, expected IDS keyword"))?)?;
    let release = |stream: &mut Stream, id: Id| {
        let forced = (is_forced && stream.has(id)).then_some(0);
        let former = stream.pending(group, id).map(|pending| pending.times).or(forced)?;
        stream.release(group, id, times.unwrap_or(recount(former)));
        Some(())
    };
    let count = writer
        .change_unwatched(key, |stream| ids.iter().filter_map(|id| release(stream, *id)).count())?;
    writer.wake_blocked_clients();
    Ok(Value::count(count as u64))
}
