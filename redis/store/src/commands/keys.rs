//! Commands for keys of any type.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{ALL_SLOTS, Answer, Reader, Writer},
    errors, glob,
};
use crate::Store;
use crate::users::User;
use crate::{
    ANSWER_BYTES_MAX, CURSOR_POSITION, Database, HASH_SLOT_COUNT, RedisCall, Value, canonical_i64,
    number::mix,
    store::{Collection, ENTRY_BYTES, Entry, Fields, List, Order, Set},
};

/// Defines an OBJECT subcommand that inspects an existing key.
macro_rules! object {
    ($name:literal, $of:expr) => {
        read($name, 3, |reader, args| {
            reader.entry(&args[2]).map_or(Ok(Value::Null), |it| $of(reader, it))
        })
        .keys(2, 2, 1)
        .uses(&["RO"])
        .flags("readonly")
        .since("2.2.3")
    };
}

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("copy", -3, copy)
        .uses(&["RO access", "OW update"])
        .keys(1, 2, 1)
        .flags("write denyoom")
        .since("6.2.0")
        .says("source destination [DB destination-db] [REPLACE]", "Copies a value to another key"),
    read("dbsize", 1, |r, _| Ok(Value::count(r.len())))
        .keys(0, 0, 0)
        .says("", "Counts the keys of the database"),
    write("del", -2, del)
        .uses(&["RM delete"])
        .keys(1, -1, 1)
        .by_key()
        .says("key...", "Removes keys"),
    read("exists", -2, exists)
        .uses(&["RO"])
        .keys(1, -1, 1)
        .by_key()
        .says("key...", "Counts how many of the given keys exist"),
    write("flushall", -1, |w, args| flush(w, args, true))
        .keys(0, 0, 0)
        .says("[ASYNC|SYNC]", "Removes all keys of all databases"),
    write("flushdb", -1, |w, args| flush(w, args, false))
        .keys(0, 0, 0)
        .says("[ASYNC|SYNC]", "Removes all keys of the database"),
    read("keys", 2, keys)
        .keys(0, 0, 0)
        .flags("readonly")
        .says("pattern", "Returns all keys that match a pattern"),
    StoreCommand::new("memory", -2, "server", Run::Read(|_, _| Err(errors::wrong_arity("memory"))))
        .keys(2, 2, 1)
        .flags("readonly")
        .since("4.0.0")
        .subcommands(&[StoreCommand::new("memory|usage", -3, "server", Run::Read(memory_usage))
            .uses(&["RO"])
            .keys(2, 2, 1)
            .flags("readonly")
            .since("4.0.0")
            .says("key [SAMPLES count]", "Returns the bytes used by a key and its value")])
        .says("", "Reports memory use"),
    write("move", 3, move_key)
        .uses(&["RW access update"])
        .flags("write fast")
        .says("key db", "Moves a key to another database"),
    read("object", -2, |_, _| Err(errors::wrong_arity("object")))
        .keys(2, 2, 1)
        .flags("readonly")
        .since("2.2.3")
        .subcommands(&[
            object!("object|encoding", encoding)
                .says("key", "Returns Redis' name for a value's encoding"),
            read("object|freq", 3, frequency)
                .keys(2, 2, 1)
                .uses(&["RO"])
                .flags("readonly")
                .since("4.0.0")
                .says(
                    "key",
                    "Returns a key's access frequency on the replying node; needs an LFU policy",
                ),
            object!("object|idletime", |_, _| Ok(Value::Integer(0)))
                .says("key", "Returns 0, because idle time is not tracked"),
            object!("object|refcount", refcount)
                .says("key", "Returns 1, or Redis' constant for small integers"),
        ])
        .says("", "Inspects how a value is stored"),
    read("randomkey", 1, randomkey)
        .keys(0, 0, 0)
        .flags("readonly")
        .says("", "Picks a random key from the database"),
    write("rename", 3, |w, args| rename(w, args, true).map(|_| Value::OK))
        .uses(&["RW access delete", "OW update"])
        .keys(1, 2, 1)
        .says("key newkey", "Changes a key's name"),
    write("renamenx", 3, |w, args| {
        rename(w, args, false).map(|renamed| Value::Integer(renamed.into()))
    })
    .uses(&["RW access delete", "OW insert"])
    .keys(1, 2, 1)
    .flags("write fast")
    .says("key newkey", "Changes a key's name unless the new name is taken"),
    read("scan", -2, scan).keys(0, 0, 0).flags("readonly").since("2.8.0").says(
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Returns the keys of the database, in batches",
    ),
    write("swapdb", 3, swapdb)
        .keys(0, 0, 0)
        .flags("write fast")
        .since("4.0.0")
        .says("index1 index2", "Exchanges the keys of two databases"),
    read("touch", -2, exists)
        .uses(&["RO"])
        .keys(1, -1, 1)
        .by_key()
        .since("3.2.1")
        .says("key...", "Counts how many of the given keys exist"),
    read("type", 2, |r, args| {
        Ok(Value::simple(r.entry(&args[1]).map_or("none", |entry| entry.type_name())))
    })
    .uses(&["RO"])
    .says("key", "Returns the type of a key's value"),
    write("unlink", -2, del)
        .uses(&["RM delete"])
        .keys(1, -1, 1)
        .by_key()
        .flags("write fast")
        .since("4.0.0")
        .says("key...", "Removes keys (the same as DEL)"),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "generic", Run::Write(run)).flags("write")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "generic", Run::Read(run)).flags("readonly fast")
}

fn del(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    Ok(Value::count(args[1..].iter().filter_map(|key| writer.remove(key)).count() as u64))
}

fn exists(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    Ok(Value::count(args[1..].iter().filter(|key| reader.entry(key).is_some()).count() as u64))
}

fn flush(writer: &mut Writer<'_>, args: &[Bytes], all: bool) -> Answer {
    match args {
        [_] => {}
        [_, how] if is(how, "ASYNC") || is(how, "SYNC") => {}
        _ => return Err(Value::error(errors::SYNTAX)),
    }
    writer.flush(all);
    Ok(Value::OK)
}

/// Parses a database number.
pub(super) fn database(store: &Store, args: &[Bytes], at: usize) -> Result<Database, Value> {
    let number = integer(args, at)?;
    if i32::try_from(number).is_err() {
        return Err(Value::error(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    let number = u64::try_from(number).ok().and_then(|number| store.users().database(number));
    number.ok_or_else(|| Value::error("ERR DB index is out of range"))
}

fn same() -> Value {
    Value::error("ERR source and destination objects are the same")
}

fn copy(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (mut to, mut replaces, mut at) = (writer.database(), false, 3);
    while at < args.len() {
        if is(&args[at], "REPLACE") {
            replaces = true;
        } else if is(&args[at], "DB") && at + 1 < args.len() {
            at += 1;
            to = database(writer.store, args, at)?;
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
        at += 1;
    }
    if to == writer.database() && args[1] == args[2] {
        return Err(same());
    }
    let Some(entry) = writer.entry(&args[1]).cloned() else { return Ok(Value::Integer(0)) };
    let mut there = writer.among(to);
    if there.entry(&args[2]).is_some() && !replaces {
        return Ok(Value::Integer(0));
    }
    there.room_at(&args[2]).check(entry.weight()).map_err(Value::error)?;
    there.keep(&args[2], entry.content(), entry.deadline())?;
    Ok(Value::Integer(1))
}

fn move_key(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let to = database(writer.store, args, 2)?;
    if to == writer.database() {
        return Err(same());
    }
    let Some(entry) = writer.entry(&args[1]).cloned() else { return Ok(Value::Integer(0)) };
    if writer.among(to).entry(&args[1]).is_some() {
        return Ok(Value::Integer(0));
    }
    writer.name_changes("move_to", "move_from");
    writer.remove(&args[1]);
    writer.among(to).keep(&args[1], entry.content(), entry.deadline())?;
    Ok(Value::Integer(1))
}

/// Parses the two numbers of a swap.
pub(super) fn swapped(store: &Store, args: &[Bytes]) -> Result<(Database, Database), Value> {
    for (at, wrong) in [(0, "ERR invalid first DB index"), (1, "ERR invalid second DB index")] {
        integer(args, at).map_err(|_| Value::error(wrong))?;
    }
    Ok((database(store, args, 0)?, database(store, args, 1)?))
}

/// A group of a sharded store cannot change the numbering alone, so it exchanges the keys. Gateways send `RedisCall::renumber` instead.
fn swapdb(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (one, other) = swapped(writer.store, &args[1..])?;
    let is_alone = writer.is_about_all() && writer.has_all_keys() && !writer.store.records_access();
    if one == other || is_alone && writer.store.swap_numbers(one, other) {
        return Ok(Value::OK);
    }
    if writer.store.rules().numbers_databases()
        && writer.is_about_all()
        && writer.store.record_swap(one, other)
    {
        return Ok(Value::OK);
    }
    let [held, others] = [one, other].map(|database| writer.among(database).all());
    for (database, entries) in [(one, &held), (other, &others)] {
        let mut here = writer.among(database);
        entries.iter().for_each(|entry| drop(here.remove(entry.key())));
    }
    for (database, entries) in [(other, held), (one, others)] {
        let mut there = writer.among(database);
        for entry in entries {
            there.keep(entry.key(), entry.content(), entry.deadline())?;
        }
    }
    Ok(Value::OK)
}

fn rename(writer: &mut Writer<'_>, args: &[Bytes], replaces: bool) -> Result<bool, Value> {
    let entry = writer.entry(&args[1]).cloned();
    let entry = entry.ok_or_else(|| Value::error("ERR no such key"))?;
    if args[1] == args[2] || !replaces && writer.entry(&args[2]).is_some() {
        return Ok(replaces);
    }
    writer.check_key(&args[2])?;
    writer.name_changes("rename_to", "rename_from");
    writer.remove(&args[1]);
    writer.keep(&args[2], entry.content(), entry.deadline())?;
    Ok(true)
}

/// Each node counts key accesses locally, for eviction.
fn frequency(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    if reader.entry(&args[2]).is_none() {
        return Ok(Value::Null);
    }
    match reader.frequency(&args[2]) {
        _ if !reader.limit().policy.is_lfu() => Err(Value::error(NO_FREQUENCY)),
        Some(frequency) => Ok(Value::Integer(frequency.into())),
        None if reader.is_corrected() => Err(Value::error(
            "ERR nodes differ in how often they have used a key: ask outside transactions and scripts",
        )),
        None => Err(Value::error(NO_FREQUENCY)),
    }
}

const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
     switching between policies at runtime LRU and LFU data will take some time to adjust.";

/// Maximum size of a list that is reported as packed.
const PACKED_LIST_BYTES: u64 = 8192;

fn encoding(reader: &Reader<'_>, entry: &Entry) -> Answer {
    let Some(collection) = entry.collection() else {
        return Ok(Value::bulk(match entry.taken_for_text() {
            text if text.len() > 44 => "raw",
            text if canonical_i64(text.value()).is_some() => "int",
            _ => "embstr",
        }));
    };
    let of = |fields: &Fields| match fields.order() {
        Order::Arrival => "listpack",
        Order::Integers => "intset",
        Order::Hashes => "hashtable",
    };
    Ok(Value::bulk(match &*collection {
        Collection::Hash(hash) => of(hash.fields()),
        Collection::Set(Set(members)) => of(members),
        Collection::List(List(items)) if items.bytes() <= PACKED_LIST_BYTES => "listpack",
        Collection::List(_) => "quicklist",
        Collection::SortedSet(set) if reader.is_small(set) => "listpack",
        Collection::SortedSet(_) => "skiplist",
        Collection::Stream(_) => "stream",
        Collection::Rope(_) | Collection::Json(_) => "raw",
    }))
}

fn memory_usage(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    match args.len() {
        3 => {}
        5 if is(&args[3], "SAMPLES") && integer(args, 4)? >= 0 => {}
        _ => return Err(Value::error(errors::SYNTAX)),
    }
    let entry = reader.entry(&args[2]);
    Ok(entry.map_or(Value::Null, |entry| match reader.store.rules().estimates_memory() {
        true => Value::count(entry.memory_bytes(reader.store.level())),
        false => Value::count(entry.weight() + ENTRY_BYTES),
    }))
}

fn refcount(_: &Reader<'_>, entry: &Entry) -> Answer {
    // Redis shares small integers.
    let number = entry.text().and_then(|text| canonical_i64(text.short()?));
    let is_shared = number.is_some_and(|number| (0..10_000).contains(&number));
    Ok(Value::Integer(if is_shared { i32::MAX.into() } else { 1 }))
}

/// The user of a call, if it may know only some keys. A deleted user may know none.
fn restricted(store: &Store, call: &RedisCall) -> Option<Arc<User>> {
    let is_limited = !call.user.is_empty() && store.rules().hides_foreign_keys();
    let user = is_limited.then(|| store.users().get(&call.user).cloned().unwrap_or_default());
    user.filter(|user| !user.may_know_all())
}

/// Says whether the reader's user may know a key.
fn known_keys(reader: &Reader<'_>) -> impl Fn(&[u8]) -> bool + use<> {
    let user = restricted(reader.store, reader.call);
    move |key| user.as_ref().is_none_or(|user| user.may_know(key))
}

fn keys(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (mut found, mut bytes, may_know) = (vec![], 0, known_keys(reader));
    let own = reader.entries_from((0, 0)).map(|(_, entry)| entry.key());
    let own = own.filter(|key| glob::fits(&args[1], key, false)).map(Bytes::copy_from_slice);
    let is_asked = reader.slots == ALL_SLOTS;
    let others = is_asked.then(|| reader.store.lenders_keys(reader.database, &args[1]));
    // The lenders do not wait for long.
    if matches!(others, Some(Some(_))) && reader.store.awaits_answers() {
        return Ok(Value::Array(found));
    }
    for key in own.chain(others.flatten().into_iter().flatten()).filter(|key| may_know(key)) {
        bytes += 8 + key.len();
        if bytes > ANSWER_BYTES_MAX {
            return Err(Value::error(format!(
                "ERR the keys exceed {ANSWER_BYTES_MAX} bytes together: use SCAN"
            )));
        }
        found.push(Value::bulk(key));
    }
    Ok(Value::Array(found))
}

/// Records which of the other groups' keys a command on all keys is about to read.
pub(super) fn record_reach(store: &mut Store, name: &str, call: &RedisCall) {
    let slots = if call.slots.is_empty() { ALL_SLOTS } else { &call.slots };
    let (database, args) = (store.numbering().stored(call.database), &call.args);
    let number = |arg: &Bytes| std::str::from_utf8(arg).ok()?.parse::<u64>().ok();
    match name {
        "keys"
            if slots == ALL_SLOTS
                && args.get(1).is_some_and(|it| store.lenders_keys(database, it).is_some()) => {}
        "keys" => store.record_walk(database, slots, (0, u64::MAX)),
        "randomkey" if restricted(store, call).is_some() => {
            store.record_walk(database, slots, (0, u64::MAX))
        }
        "randomkey" => {
            let (slot, hash) = random_place(mix(call.unix_us));
            store.record_walk(database, slots, (u64::from(slot) << 32 | u64::from(hash), 1));
            store.record_walk(database, slots, (0, 1));
        }
        "scan" => {
            let counts = args.windows(2).filter(|pair| is(&pair[0], "COUNT"));
            let count =
                counts.filter_map(|pair| number(&pair[1])).fold(SCAN_COUNT as u64, u64::max);
            let cursor = args.get(1).and_then(number).unwrap_or_default() & CURSOR_POSITION;
            let cursor = cursor & !store.scan_mark().0;
            // One more key gives the next cursor.
            store.record_walk(database, slots, (cursor, count.saturating_add(1)));
        }
        "swapdb" if slots != ALL_SLOTS => {
            let (one, other) = swapped(store, &args[1..]).unwrap_or_default();
            for database in [one, other].map(|number| store.numbering().stored(number)) {
                store.record_walk(database, slots, (0, u64::MAX));
            }
        }
        _ => store.record_count(slots),
    }
}

fn random_place(chance: u64) -> (u16, u32) {
    ((chance >> 32) as u16 % HASH_SLOT_COUNT, chance as u32)
}

/// Searches from a random position and wraps around.
fn randomkey(reader: &Reader<'_>, _: &[Bytes]) -> Answer {
    let (place, may_know) = (random_place(reader.chance()), known_keys(reader));
    let first_from = |place| reader.entries_from(place).find(|(_, entry)| may_know(entry.key()));
    let found = first_from(place).or_else(|| first_from((0, 0)));
    Ok(found.map_or(Value::Null, |(_, entry)| Value::bulk(Bytes::copy_from_slice(entry.key()))))
}

/// The keys that a `SCAN` looks at, unless it names a number.
const SCAN_COUNT: usize = 10;

/// The cursor holds the hash slot in its upper bits and the key hash in its lower bits. A full scan
/// returns every key that existed throughout, despite concurrent changes.
fn scan(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let cursor = std::str::from_utf8(&args[1]).ok().and_then(|text| text.parse::<u64>().ok());
    let cursor = cursor.ok_or_else(|| Value::error("ERR invalid cursor"))?;
    let (mut pattern, mut count, mut kind, mut at) = (None, SCAN_COUNT, None, 2);
    while at < args.len() {
        match &args[at..] {
            [word, next, ..] if is(word, "MATCH") => pattern = Some(next),
            [word, _, ..] if is(word, "COUNT") => {
                count = usize::try_from(integer(args, at + 1)?).unwrap_or(0);
                if count == 0 {
                    return Err(Value::error(errors::SYNTAX));
                }
            }
            [word, next, ..] if is(word, "TYPE") => kind = Some(next),
            _ => return Err(Value::error(errors::SYNTAX)),
        }
        at += 2;
    }
    let (mask, mark) = reader.store.scan_mark();
    if cursor > 0 && cursor & mask != mark {
        // Keys may have moved to a hash slot that the scan has passed, so it starts over.
        return Ok(Value::Array(vec![Value::bulk(mark.to_string()), Value::Array(vec![])]));
    }
    let cursor = cursor & !mask;
    let slot = u16::try_from(cursor >> 32).ok().filter(|slot| *slot < HASH_SLOT_COUNT);
    let mut entries = slot.into_iter().flat_map(|slot| reader.entries_from((slot, cursor as u32)));
    let (mut found, mut seen, mut last, mut bytes) = (vec![], 0, None, 0);
    let may_know = known_keys(reader);
    let next = loop {
        let Some((slot, entry)) = entries.next() else {
            break reader.slot_behind().map_or(0, |slot| mark | u64::from(slot) << 32);
        };
        let place = (u64::from(slot) << 32 | u64::from(crate::store::hash(entry.key()))) & !mask;
        // Keys at the same place stay in one batch, because a cursor cannot separate them.
        if (seen >= count || bytes > ANSWER_BYTES_MAX / 2) && last != Some(place) {
            break mark | place;
        }
        (seen, last) = (seen + 1, Some(place));
        let fits = pattern.is_none_or(|pattern| glob::fits(pattern, entry.key(), false));
        if fits && may_know(entry.key()) && kind.is_none_or(|kind| is(kind, entry.type_name())) {
            bytes += 8 + entry.key().len();
            found.push(Value::bulk(Bytes::copy_from_slice(entry.key())));
        }
    };
    Ok(Value::Array(vec![Value::bulk(next.to_string()), Value::Array(found)]))
}
