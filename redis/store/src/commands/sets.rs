//! Set commands.

use bytes::Bytes;

use super::{
    answers::{Scan, bulk, chosen, counted, how_many, many},
    arguments::{self, integer},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
    key_positions::Keys,
};
use crate::{
    Store, Value,
    number::mix,
    store::{Item, Set, Typed},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("sadd", -3, sadd)
        .uses(&["RW insert"])
        .flags("write denyoom fast")
        .says("key member...", "Adds members to a set"),
    read("scard", 2, |r, args| Ok(Value::count(r.typed::<Set>(&args[1])?.0.len() as u64)))
        .uses(&["RO"])
        .flags("readonly fast")
        .says("key", "Counts the members of a set"),
    read("sdiff", -2, |r, args| answer(r.store, &sets(r, &args[1..])?, difference))
        .keys(1, -1, 1)
        .says("key...", "Returns the members found only in the first set"),
    write("sdiffstore", -3, |w, args| store(w, args, difference))
        .uses(&["OW update", "RO access"])
        .keys(1, -1, 1)
        .says("destination key...", "Stores the members found only in the first set"),
    read("sinter", -2, |r, args| answer(r.store, &sets(r, &args[1..])?, intersection))
        .keys(1, -1, 1)
        .says("key...", "Returns the members common to all sets"),
    read("sintercard", -3, sintercard)
        .keys(2, Keys::COUNTED, 1)
        .flags("readonly movablekeys")
        .since("7.0.0")
        .says("numkeys key... [LIMIT limit]", "Counts the members common to all sets"),
    write("sinterstore", -3, |w, args| store(w, args, intersection))
        .uses(&["RW update", "RO access"])
        .keys(1, -1, 1)
        .says("destination key...", "Stores the members common to all sets"),
    read("sismember", 3, |r, args| Ok(is_member(r.typed(&args[1])?, &args[2])))
        .uses(&["RO"])
        .flags("readonly fast")
        .says("key member", "Checks whether a set has a member"),
    read("smembers", 2, |r, args| {
        many(
            r.store,
            r.typed::<Set>(&args[1])?.0.iter().map(|(member, _)| bulk(member)),
            Value::Set,
        )
    })
    .says("key", "Returns all members of a set"),
    read("smismember", -3, |r, args| {
        let set: &Set = r.typed(&args[1])?;
        Ok(Value::Array(args[2..].iter().map(|member| is_member(set, member)).collect()))
    })
    .flags("readonly fast")
    .since("6.2.0")
    .says("key member...", "Checks which of the given members are in a set"),
    write("smove", 4, smove)
        .uses(&["RW access delete", "RW insert"])
        .keys(1, 2, 1)
        .flags("write fast")
        .says("source destination member", "Moves a member to another set"),
    write("spop", -2, spop)
        .uses(&["RW access delete"])
        .flags("write fast")
        .says("key [count]", "Pops random members from a set"),
    read("srandmember", -2, srandmember).says("key [count]", "Picks random members from a set"),
    write("srem", -3, srem)
        .uses(&["RW delete"])
        .flags("write fast")
        .says("key member...", "Removes members of a set"),
    read("sscan", -3, sscan).since("2.8.0").says(
        "key cursor [MATCH pattern] [COUNT count]",
        "Returns the members of a set, in batches",
    ),
    read("sunion", -2, |r, args| answer(r.store, &sets(r, &args[1..])?, union))
        .keys(1, -1, 1)
        .says("key...", "Returns the members found in any of the sets"),
    write("sunionstore", -3, |w, args| store(w, args, union))
        .uses(&["OW update", "RO access"])
        .keys(1, -1, 1)
        .says("destination key...", "Stores the members found in any of the sets"),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "set", Run::Write(run)).flags("write denyoom")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "set", Run::Read(run)).flags("readonly")
}

fn is_member(set: &Set, member: &[u8]) -> Value {
    Value::Integer(set.0.has(member).into())
}

fn sadd(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    errors::check_items(args[2..].iter().map(Bytes::len))?;
    let set: &Set = writer.typed(&args[1])?;
    if args[2..].iter().all(|member| set.0.has(member)) {
        return Ok(Value::Integer(0));
    }
    let add = |set: &mut Set| args[2..].iter().filter(|member| set.0.put(member, b"")).count();
    Ok(Value::count(writer.change(&args[1], add)? as u64))
}

fn srem(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let set: &Set = writer.typed(&args[1])?;
    if !args[2..].iter().any(|member| set.0.has(member)) {
        return Ok(Value::Integer(0));
    }
    let remove = |set: &mut Set| args[2..].iter().filter(|member| set.0.remove(member)).count();
    Ok(Value::count(writer.change(&args[1], remove)? as u64))
}

fn smove(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let [_, from, to, member] = args else { return Err(errors::wrong_arity("smove")) };
    if writer.entry(from).is_none() {
        return Ok(Value::Integer(0));
    }
    let is_there = writer.typed::<Set>(from)?.0.has(member);
    writer.typed::<Set>(to)?;
    if is_there && from != to {
        writer.check_key(to)?;
        writer.name_changes("srem", "del");
        writer.change(from, |set: &mut Set| set.0.remove(member))?;
        if !writer.typed::<Set>(to)?.0.has(member) {
            writer.name_changes("sadd", "del");
            writer.change(to, |set: &mut Set| set.0.put(member, b""))?;
        }
    }
    Ok(Value::Integer(is_there.into()))
}

fn spop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if args.len() > 3 {
        return Err(Value::error(errors::SYNTAX));
    }
    let count = if args.len() > 2 { Some(how_many(args, 2)?) } else { None };
    let set: &Set = writer.typed(&args[1])?;
    // The seed is the same on all replicas, because the request's timestamp is in the log.
    let chance = mix(writer.unix_us ^ set.0.len() as u64);
    let wanted = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
    let places = chosen(wanted, set.0.len(), chance);
    let found =
        many(writer.store, places.iter().map(|place| bulk(set.0.at(*place).0)), Value::Set)?;
    if !places.is_empty() {
        writer.change(&args[1], |set: &mut Set| {
            places.iter().rev().for_each(|place| drop(set.0.remove_at(*place)));
        })?;
    }
    match (count, found) {
        (None, Value::Set(mut found)) => Ok(found.pop().unwrap_or(Value::Null)),
        (_, found) => Ok(found),
    }
}

fn srandmember(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    if args.len() > 3 {
        return Err(Value::error(errors::SYNTAX));
    }
    let count = if args.len() > 2 { Some(integer(args, 2)?) } else { None };
    errors::check_count(count.unwrap_or(0), false)?;
    let set: &Set = reader.typed(&args[1])?;
    let places = chosen(count.unwrap_or(1), set.0.len(), reader.chance()).into_iter();
    let mut found = places.map(|place| bulk(set.0.at(place).0));
    match count {
        None => Ok(found.next().unwrap_or(Value::Null)),
        Some(_) => many(reader.store, found, Value::Array),
    }
}

fn sscan(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let found = || reader.present::<Set>(&args[1]);
    let Some((scan, found)) = Scan::read(args, reader.is_redis_8(), found)? else {
        return Scan::answer(reader.store, 0, std::iter::empty());
    };
    let (next, found) = found
        .0
        .scan(scan.cursor, scan.count, |(member, _)| scan.fits(member).then(|| bulk(member)));
    Scan::answer(reader.store, next, found.flatten())
}

fn sets<'a>(reader: &'a Reader<'_>, keys: &[Bytes]) -> Result<Vec<&'a Set>, Value> {
    keys.iter().map(|key| reader.typed(key)).collect()
}

/// A set operation, such as union.
type SetOperation = for<'a> fn(&'a [&'a Set]) -> Members<'a>;
/// They come one by one, since the sets need not fit in memory.
type Members<'a> = Box<dyn Iterator<Item = Item<'a>> + 'a>;

/// Returns a lookup in each set, for the members of `source` in their order.
fn finders<'a, S: Iterator<Item = &'a Set>>(
    sets: S,
    source: &Set,
) -> Vec<impl FnMut(&[u8]) -> Option<()> + use<'a, S>> {
    sets.map(|set| set.0.finder(Some(&source.0), |_| ())).collect()
}

fn union<'a>(sets: &'a [&'a Set]) -> Members<'a> {
    // Keep the first occurrence of each member. A set that has pages is asked, and the others' members are remembered.
    let (mut seen, mut paged) = (Set::default(), Vec::from_iter(sets.iter().zip(0..)));
    paged.retain(|(set, _)| set.0.items().is_paged());
    let all = sets.iter().zip(0..).flat_map(move |(set, at)| {
        let earlier =
            Vec::from_iter(paged.iter().take_while(|(_, other)| *other < at).map(|(set, _)| **set));
        without(set, earlier).map(move |member| (member, at))
    });
    let firsts = all.filter(move |(member, at): &(Item<'_>, usize)| {
        let is_remembered = at + 1 < sets.len() && !sets[*at].0.items().is_paged();
        if is_remembered { seen.0.put(member, b"") } else { !seen.0.has(member) }
    });
    Box::new(firsts.map(|(member, _)| member))
}

fn intersection<'a>(sets: &'a [&'a Set]) -> Members<'a> {
    let least = sets.iter().copied().min_by_key(|set| set.0.len()).unwrap_or(Set::none());
    let others = sets.iter().filter(move |set| !std::ptr::eq(**set, least));
    let mut others = finders(others.copied(), least);
    Box::new(
        least
            .0
            .members()
            .filter(move |member| others.iter_mut().all(|find| find(member).is_some())),
    )
}

fn difference<'a>(sets: &'a [&'a Set]) -> Members<'a> {
    let first = sets.first().filter(|it| !sets[1..].iter().any(|other| std::ptr::eq(**it, *other)));
    Box::new(first.into_iter().flat_map(|first| without(first, sets[1..].to_vec())))
}

fn without<'a>(set: &'a Set, others: Vec<&'a Set>) -> impl Iterator<Item = Item<'a>> {
    let mut others = finders(others.into_iter(), set);
    set.0.members().filter(move |member| !others.iter_mut().any(|find| find(member).is_some()))
}

fn answer(store: &Store, sets: &[&Set], of: SetOperation) -> Answer {
    many(store, of(sets).map(|member| bulk(&member)), Value::Set)
}

fn store(writer: &mut Writer<'_>, args: &[Bytes], of: SetOperation) -> Answer {
    let sets = args[2..].iter().map(|key| writer.typed(key)).collect::<Result<Vec<_>, _>>()?;
    let mut found = Set::default();
    for member in of(&sets) {
        found.0.put(&member, b"");
        found.0.tree_mut().fit(writer.store.pager());
    }
    let count = found.0.len();
    writer.put_collection(&args[1], found.into_collection())?;
    Ok(Value::count(count as u64))
}

fn sintercard(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    const NONE: &str = "ERR numkeys should be greater than 0";
    let number = integer(args, 1).map_err(|_| Value::error(NONE))?;
    if number > args.len() as i64 - 2 {
        return Err(Value::error("ERR Number of keys can't be greater than number of args"));
    }
    let (keys, at) = counted(args, 1, NONE)?;
    let most = arguments::limit(args, at)?;
    let most = if most == 0 { usize::MAX } else { most };
    Ok(Value::count(intersection(&sets(reader, keys)?).take(most).count() as u64))
}
