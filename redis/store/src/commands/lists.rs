//! List commands. Access is fast at both ends.

use bytes::Bytes;

use super::{
    answers::{bulk, counted, how_many, many, place, places},
    arguments::{self, integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
    key_positions::Keys,
};
use crate::{
    Store, Value,
    store::{Item, Items, List},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    read("lindex", 3, |r, args| {
        let Some(List(items)) = r.present(&args[1])? else { return Ok(Value::Null) };
        let at = place(integer(args, 2)?, items.len());
        Ok(at.and_then(|at| items.get(at)).map_or(Value::Null, bulk))
    })
    .says("key index", "Returns the element at an index; -1 is the last one"),
    write("linsert", 5, linsert)
        .uses(&["RW insert"])
        .since("2.2.0")
        .says("key BEFORE|AFTER pivot element", "Inserts an element next to another one"),
    read("llen", 2, |r, args| Ok(Value::count(r.typed::<List>(&args[1])?.0.len() as u64)))
        .uses(&["RO"])
        .flags("readonly fast")
        .says("key", "Returns the length of a list"),
    write("lmove", 5, lmove)
        .uses(&["RW access delete", "RW insert"])
        .keys(1, 2, 1)
        .since("6.2.0")
        .says("source destination LEFT|RIGHT LEFT|RIGHT", "Moves an element to another list"),
    write("lmpop", -4, lmpop)
        .uses(&["RW access delete"])
        .keys(2, Keys::COUNTED, 1)
        .flags("write movablekeys")
        .since("7.0.0")
        .says(
            "numkeys key... LEFT|RIGHT [COUNT count]",
            "Pops elements from the first non-empty list",
        ),
    write("lpop", -2, lpop)
        .uses(&["RW access delete"])
        .flags("write fast")
        .says("key [count]", "Pops the first elements"),
    read("lpos", -3, lpos).since("6.0.6").says(
        "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        "Returns the indexes of an element",
    ),
    write("lpush", -3, |w, args| push(w, args, End::Left, false))
        .uses(&["RW insert"])
        .flags("write denyoom fast")
        .says("key element...", "Adds elements at the head of a list"),
    write("lpushx", -3, |w, args| push(w, args, End::Left, true))
        .uses(&["RW insert"])
        .flags("write denyoom fast")
        .since("2.2.0")
        .says("key element...", "Adds elements at the head of an existing list"),
    read("lrange", 4, |r, args| {
        let (start, end) = (integer(args, 2)?, integer(args, 3)?);
        let items = &r.typed::<List>(&args[1])?.0;
        many(
            r.store,
            items.scan(places(start, end, items.len())).map(|item| bulk(&item)),
            Value::Array,
        )
    })
    .says("key start stop", "Returns the elements in an index range"),
    write("lrem", 4, lrem)
        .uses(&["RW delete"])
        .flags("write")
        .says("key count element", "Removes up to count occurrences of an element; 0 removes all"),
    write("lset", 4, lset).says("key index element", "Replaces the element at an index"),
    write("ltrim", 4, ltrim)
        .uses(&["RW delete"])
        .flags("write")
        .says("key start stop", "Keeps only the elements in an index range"),
    write("rpop", -2, rpop)
        .uses(&["RW access delete"])
        .flags("write fast")
        .says("key [count]", "Pops the last elements"),
    write("rpoplpush", 3, rpoplpush)
        .uses(&["RW access delete", "RW insert"])
        .keys(1, 2, 1)
        .since("1.2.0")
        .says("source destination", "Moves the last element to the beginning of another list"),
    write("rpush", -3, |w, args| push(w, args, End::Right, false))
        .uses(&["RW insert"])
        .flags("write denyoom fast")
        .says("key element...", "Adds elements at the tail of a list"),
    write("rpushx", -3, |w, args| push(w, args, End::Right, true))
        .uses(&["RW insert"])
        .flags("write denyoom fast")
        .since("2.2.0")
        .says("key element...", "Adds elements at the tail of an existing list"),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "list", Run::Write(run)).flags("write denyoom")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "list", Run::Read(run)).flags("readonly")
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

impl End {
    fn read(word: &[u8]) -> Result<End, Value> {
        match word {
            word if is(word, "LEFT") => Ok(End::Left),
            word if is(word, "RIGHT") => Ok(End::Right),
            _ => Err(Value::error(errors::SYNTAX)),
        }
    }

    fn push(self, items: &mut Items, element: &[u8]) {
        items.insert(if self == End::Left { 0 } else { items.len() }, &[element]);
    }

    fn pop(self, items: &mut Items) -> Vec<u8> {
        items.remove(if self == End::Left { 0 } else { items.len() - 1 })
    }

    /// Returns the event names for a push and a pop at this end.
    fn events(self) -> (&'static str, &'static str) {
        match self {
            End::Left => ("lpush", "lpop"),
            End::Right => ("rpush", "rpop"),
        }
    }

    /// The first elements from this end.
    fn first(self, store: &Store, items: &Items, count: usize) -> Answer {
        match self {
            End::Left => many(store, items.iter().take(count).map(bulk), Value::Array),
            End::Right => many(store, items.iter().rev().take(count).map(bulk), Value::Array),
        }
    }
}

fn push(writer: &mut Writer<'_>, args: &[Bytes], end: End, only_there: bool) -> Answer {
    errors::check_items(args[2..].iter().map(Bytes::len))?;
    if only_there && writer.typed::<List>(&args[1])?.0.is_empty() {
        return Ok(Value::Integer(0));
    }
    let len = writer.change(&args[1], |List(items): &mut List| {
        args[2..].iter().for_each(|element| end.push(items, element));
        items.len()
    })?;
    Ok(Value::count(len as u64))
}

/// Removes elements that are already copied into the reply.
fn take(writer: &mut Writer<'_>, key: &[u8], end: End, count: usize) -> Result<(), Value> {
    writer.change(key, |List(items): &mut List| {
        (0..count.min(items.len())).for_each(|_| drop(end.pop(items)));
    })
}

fn pop(writer: &mut Writer<'_>, args: &[Bytes], end: End, command: &str) -> Answer {
    if args.len() > 3 {
        return Err(errors::wrong_arity(command));
    }
    if args.len() < 3 {
        let popped = writer.change(&args[1], |List(items): &mut List| {
            (!items.is_empty()).then(|| end.pop(items))
        })?;
        return Ok(popped.map_or(Value::Null, |element| Value::Bulk(element.into())));
    }
    let count = how_many(args, 2)?;
    let items = &writer.typed::<List>(&args[1])?.0;
    if items.is_empty() {
        return Ok(Value::NullArray);
    }
    let found = end.first(writer.store, items, count)?;
    if count > 0 {
        take(writer, &args[1], end, count)?;
    }
    Ok(found)
}

pub(super) fn lpop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    pop(writer, args, End::Left, "lpop")
}

pub(super) fn rpop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    pop(writer, args, End::Right, "rpop")
}

/// Parses the arguments of LMPOP: keys, end and count.
pub(super) fn read_lmpop(args: &[Bytes]) -> Result<(&[Bytes], End, usize), Value> {
    let (keys, at) = counted(args, 1, "ERR numkeys should be greater than 0")?;
    let end = End::read(args.get(at).map_or(&[], |word| word))?;
    Ok((keys, end, arguments::pop_count(args, at + 1)?))
}

pub(super) fn lmpop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (keys, end, count) = read_lmpop(args)?;
    for key in keys {
        let items = &writer.typed::<List>(key)?.0;
        if !items.is_empty() {
            let found = end.first(writer.store, items, count)?;
            writer.name_changes(end.events().1, "del");
            take(writer, key, end, count)?;
            return Ok(Value::Array(vec![Value::Bulk(key.clone()), found]));
        }
    }
    Ok(Value::NullArray)
}

pub(super) fn lmove(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    move_between(writer, args, End::read(&args[3])?, End::read(&args[4])?)
}

pub(super) fn rpoplpush(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    move_between(writer, args, End::Right, End::Left)
}

fn move_between(writer: &mut Writer<'_>, args: &[Bytes], from: End, to: End) -> Answer {
    let items = &writer.typed::<List>(&args[1])?.0;
    let Value::Array(mut found) = from.first(writer.store, items, 1)? else {
        return Ok(Value::Null);
    };
    let Some(Value::Bulk(element)) = found.pop() else { return Ok(Value::Null) };
    writer.typed::<List>(&args[2])?;
    writer.name_changes(to.events().0, "del");
    if args[1] == args[2] {
        writer.change(&args[1], |List(items): &mut List| {
            let element = from.pop(items);
            to.push(items, &element);
        })?;
        writer.note(&args[1], from.events().1);
    } else {
        writer.change(&args[2], |List(items): &mut List| to.push(items, &element))?;
        writer.name_changes(from.events().1, "del");
        take(writer, &args[1], from, 1)?;
    }
    Ok(Value::Bulk(element))
}

fn linsert(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let behind = match &args[2] {
        word if is(word, "AFTER") => 1,
        word if is(word, "BEFORE") => 0,
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    errors::check_items([args[4].len()].into_iter())?;
    let items = &writer.typed::<List>(&args[1])?.0;
    if items.is_empty() {
        return Ok(Value::Integer(0));
    }
    let Some(at) = items.scan(..).position(|item| *item == args[3]) else {
        return Ok(Value::Integer(-1));
    };
    let len = writer.change(&args[1], |List(items): &mut List| {
        items.insert(at + behind, &[&args[4]]);
        items.len()
    })?;
    Ok(Value::count(len as u64))
}

fn lset(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    errors::check_items([args[3].len()].into_iter())?;
    let items = &writer.typed::<List>(&args[1])?.0;
    if items.is_empty() {
        return Err(Value::error("ERR no such key"));
    }
    let at = place(integer(args, 2)?, items.len());
    let at = at.ok_or_else(|| Value::error("ERR index out of range"))?;
    writer.change(&args[1], |List(items): &mut List| items.replace(at, &[&args[3]]))?;
    Ok(Value::OK)
}

fn lrem(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let count = integer(args, 2)?;
    if count == i64::MIN && writer.is_redis_8() {
        let text =
            format!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX);
        return Err(Value::error(text));
    }
    let items = &writer.typed::<List>(&args[1])?.0;
    let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let is_it = |(_, item): &(usize, Item<'_>)| **item == args[3];
    let mut found: Vec<usize> = if count < 0 {
        let last = items.len().wrapping_sub(1);
        let from_end = items.scan(..).rev().enumerate().filter(is_it).take(most);
        from_end.map(|(nth, _)| last - nth).collect()
    } else {
        items.scan(..).enumerate().filter(is_it).take(most).map(|(at, _)| at).collect()
    };
    if found.is_empty() {
        return Ok(Value::Integer(0));
    }
    // Remove from the back, so that the remaining indexes stay valid.
    found.sort_unstable();
    writer.change(&args[1], |List(items): &mut List| {
        found.iter().rev().for_each(|at| drop(items.remove(*at)));
    })?;
    Ok(Value::count(found.len() as u64))
}

fn ltrim(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (start, end) = (integer(args, 2)?, integer(args, 3)?);
    let len = writer.typed::<List>(&args[1])?.0.len();
    let kept = places(start, end, len);
    if kept != (0..len) {
        writer.change(&args[1], |List(items): &mut List| {
            items.remove_range(kept.end..len);
            items.remove_range(0..kept.start);
        })?;
    } else if len > 0 {
        writer.note(&args[1], "ltrim");
    }
    Ok(Value::OK)
}

/// Parses the RANK of LPOS. A negative rank counts from the end.
fn rank_of(args: &[Bytes], at: usize) -> Result<i64, Value> {
    let rank = integer(args, at)?;
    if rank == 0 {
        return Err(Value::error(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
             start from the end of the list",
        ));
    }
    if rank == i64::MIN {
        return Err(Value::error(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        ));
    }
    Ok(rank)
}

fn lpos(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (mut rank, mut count, mut most, mut at) = (1, None, 0, 3);
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(Value::error(errors::SYNTAX));
        }
        let number = |what: &str| {
            let number = arguments::unsigned(args, at + 1);
            number.ok_or_else(|| Value::error(format!("ERR {what} can't be negative")))
        };
        match &args[at] {
            word if is(word, "RANK") => rank = rank_of(args, at + 1)?,
            word if is(word, "COUNT") => count = Some(number("COUNT")?),
            word if is(word, "MAXLEN") => most = number("MAXLEN")?,
            _ => return Err(Value::error(errors::SYNTAX)),
        }
        at += 2;
    }
    let items = &reader.typed::<List>(&args[1])?.0;
    let most = if most == 0 { usize::MAX } else { most };
    let (skipped, wanted) = (rank.unsigned_abs() as usize - 1, count.unwrap_or(1));
    let wanted = if wanted == 0 { usize::MAX } else { wanted };
    let is_it = |(_, item): &(usize, Item<'_>)| **item == args[2];
    let found: Vec<usize> = if rank > 0 {
        let found = items.scan(..).enumerate().take(most).filter(is_it);
        found.skip(skipped).take(wanted).map(|(at, _)| at).collect()
    } else {
        let found = items.scan(..).rev().enumerate().take(most).filter(is_it);
        found.skip(skipped).take(wanted).map(|(nth, _)| items.len() - 1 - nth).collect()
    };
    let mut found = found.into_iter().map(|at| Value::count(at as u64));
    match count {
        None => Ok(found.next().unwrap_or(Value::Null)),
        Some(_) => Ok(Value::Array(found.collect())),
    }
}
