//! Versions, which Redis does not have: the versioned Get and Put of Lab 2 (6.5840, 2026).

use bytes::Bytes;
use quorate_protocol::{
    FeatureLevel,
    planted_bugs::{Bug, is_planted},
};

use super::{
    arguments::{integer, is},
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
    expiry::ExpiryTime,
    strings::value_or_null,
};
use crate::{CollectionPart, HashSlot, Value, Version, store::Entry};

/// Lua and JavaScript represent integers below this bound exactly.
const EXACT_BELOW: Version = Version(1 << 53);

pub(super) const COMMANDS: &[StoreCommand] = &[
    StoreCommand::new("version", -2, "string", Run::Read(versions))
        .keys(1, -1, 1)
        .uses(&["RO"])
        .flags("readonly fast")
        .since("0.2.0")
        .says("key...", "Returns the versions of keys; 0 for an absent key"),
    StoreCommand::new("vget", 2, "string", Run::Read(vget))
        .flags("readonly fast")
        .since("0.1.0")
        .level(2)
        .says("key", "Gives the value of a key and its version"),
    StoreCommand::new("vput", 4, "string", Run::Write(vput))
        .uses(&["RW access update"])
        .flags("write denyoom fast")
        .since("0.1.0")
        .level(2)
        .says("key value version", "Stores a value if the key has this version; 0 requires an absent key"),
    StoreCommand::new("vrestore", -4, "string", Run::Write(vrestore))
        .flags("write denyoom fast")
        .since("0.1.0")
        .says(
            "key value version [CALENDAR 0|1] [PXAT unix-time-milliseconds] [DB db] [PART form from last] [FLOOR]",
            "Restores a value or collection part at this version, if the key is absent or already holds it",
        ),
];

fn versions(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let version =
        |key: &Bytes| reader.entry(key).map_or(0, |entry| reader.store.shown_version(entry).0);
    Ok(Value::Array(args[1..].iter().map(|key| Value::count(version(key))).collect()))
}

fn vget(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let Some(text) = reader.string(&args[1])? else { return Ok(Value::NullArray) };
    let version = Value::count(reader.store.shown_version(text.entry()).0);
    Ok(Value::Array(vec![value_or_null(Some(text))?, version]))
}

fn vput(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let expected = u64::try_from(integer(args, 3)?);
    let expected = Version(expected.map_err(|_| Value::error(errors::NOT_AN_INTEGER))?);
    match writer.entry(&args[1]).map(|entry| writer.store.shown_version(entry)) {
        None if expected > Version(0) => return Err(Value::error(errors::NO_KEY)),
        Some(stored) if stored != expected && !is_planted(Bug::VersionNotCompared) => {
            return Err(errors::other_version(stored));
        }
        _ => {}
    }
    writer.put(&args[1], &args[2], None)?;
    let version = writer.entry(&args[1]).map_or(Version(0), Entry::version);
    Ok(Value::count(version.0))
}

fn vrestore(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let version = match u64::try_from(integer(args, 3)?) {
        Ok(version @ 1..) => Version(version),
        _ => return Err(Value::error("ERR a version is a number from 1")),
    };
    if args.len() == 5 && is(&args[4], "FLOOR") && writer.store.rules().remembers_deletions() {
        return raise_floor(writer, &args[1], version);
    }
    let (mut deadline, mut database, mut part, mut at) = (None, writer.database(), None, 4);
    let mut since = writer.time_ms() as i64;
    let mut is_relative = true;
    while at < args.len() {
        if is(&args[at], "CALENDAR") && at + 1 < args.len() && writer.is_corrected() {
            is_relative = integer(args, at + 1)? == 0;
        } else if is(&args[at], "PXAT") && at + 1 < args.len() {
            deadline = ExpiryTime { unix_ms: integer(args, at + 1)?, is_relative }.deadline(writer);
            if deadline.is_none() {
                // The key has already expired.
                return Ok(Value::count(version.0));
            }
        } else if is(&args[at], "SINCE") && at + 1 < args.len() {
            since = writer.unix().since(integer(args, at + 1)?);
        } else if is(&args[at], "DB") && at + 1 < args.len() {
            database = super::keys::database(writer.store, args, at + 1)?;
        } else if is(&args[at], "PART") && at + 3 < args.len() {
            let number = |at| Ok::<_, Value>(integer(args, at)?.unsigned_abs());
            let form = u8::try_from(number(at + 1)?).map_err(|_| Value::error(errors::SYNTAX))?;
            let (from, is_last) = (number(at + 2)?, number(at + 3)? > 0);
            part = Some(CollectionPart { form, from, is_last });
            at += 2;
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
        at += 2;
    }
    if part.is_some_and(|part| part.is_of_string()) && !writer.has_ropes() {
        return Err(Value::error(errors::STRING_TOO_LONG));
    }
    if let Some(part) = part.filter(CollectionPart::is_of_json) {
        let is_tree = part.from == 0 && args[2].get(4..).is_some_and(quorate_json::begins_tree);
        let level = FeatureLevel(if is_tree { 11 } else { 10 });
        if writer.store.level() < level {
            return Err(Value::error(format!(
                "TRYAGAIN JSON needs feature level {}: run the newest version on all nodes",
                level.0
            )));
        }
    }
    writer.among(database).put_back(&args[1], (&args[2], part), version, (deadline, since))
}

/// Makes the versions of new keys start above `floor`. This covers the hash slots from the key's
/// slot to the end of its shard. Returns the last of these slots and their lowest previous floor.
fn raise_floor(writer: &mut Writer<'_>, key: &[u8], floor: Version) -> Answer {
    if floor >= EXACT_BELOW {
        return Err(Value::error("ERR a floor is a number below 2^53"));
    }
    let (first, served) = (HashSlot::of(key).number(), writer.store.served());
    let last = if served.contains(&first) { *served.end() } else { first };
    let mut lowest = Version(u64::MAX);
    for slot in first..=last {
        let lost = writer.store.lost(slot..=slot).next().unwrap_or_default().1;
        lowest = lowest.min(lost);
        if lost < floor {
            writer.store.raise_lost(HashSlot::numbered(slot), floor);
        }
    }
    Ok(Value::Array(vec![Value::count(u64::from(last)), Value::count(lowest.0)]))
}
