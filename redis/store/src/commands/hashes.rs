//! Hashes: fields with values.

use bytes::Bytes;

use super::{
    answers::{Scan, bulk, chosen, many, pairs},
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    decimal, errors,
};
use crate::{Value, canonical_i64, store::Hash};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("hdel", -3, hdel)
        .uses(&["RW delete"])
        .flags("write fast")
        .says("key field...", "Removes fields of a hash"),
    read("hexists", 3, |r, args| {
        Ok(Value::Integer(r.typed::<Hash>(&args[1])?.fields().has(&args[2]).into()))
    })
    .uses(&["RO"])
    .flags("readonly fast")
    .says("key field", "Checks whether a hash has a field"),
    read("hget", 3, |r, args| Ok(value(r.typed(&args[1])?, &args[2])))
        .flags("readonly fast")
        .says("key field", "Returns the value of a field"),
    read("hgetall", 2, |r, args| {
        let fields = r.typed::<Hash>(&args[1])?.fields();
        pairs(r.store, fields.each(|(field, value)| (bulk(field), bulk(value))), Value::Map)
    })
    .says("key", "Returns all fields of a hash with their values"),
    write("hincrby", 4, hincrby)
        .uses(&["RW access update"])
        .says("key field increment", "Adds to the integer in a field"),
    write("hincrbyfloat", 4, hincrbyfloat)
        .uses(&["RW access update"])
        .since("2.6.0")
        .says("key field increment", "Adds to the decimal number in a field"),
    read("hkeys", 2, |r, args| {
        many(
            r.store,
            r.typed::<Hash>(&args[1])?.fields().each(|(field, _)| bulk(field)),
            Value::Array,
        )
    })
    .says("key", "Returns all fields of a hash"),
    read("hlen", 2, |r, args| Ok(Value::count(r.typed::<Hash>(&args[1])?.fields().len() as u64)))
        .uses(&["RO"])
        .flags("readonly fast")
        .says("key", "Counts the fields of a hash"),
    read("hmget", -3, |r, args| {
        let hash: &Hash = r.typed(&args[1])?;
        many(r.store, args[2..].iter().map(|field| value(hash, field)), Value::Array)
    })
    .flags("readonly fast")
    .says("key field...", "Returns the values of several fields"),
    write("hmset", -4, |w, args| hset(w, args, "hmset").map(|_| Value::OK))
        .says("key field value [field value...]", "Sets hash fields (an older name of HSET)"),
    read("hrandfield", -2, hrandfield)
        .since("6.2.0")
        .says("key [count [WITHVALUES]]", "Picks random fields from a hash"),
    read("hscan", -3, hscan).since("2.8.0").says(
        "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        "Returns the fields of a hash with their values, in batches",
    ),
    write("hset", -4, |w, args| hset(w, args, "hset"))
        .says("key field value [field value...]", "Sets hash fields"),
    write("hsetnx", 4, hsetnx)
        .uses(&["RW insert"])
        .says("key field value", "Sets a hash field if it is absent"),
    read("hstrlen", 3, |r, args| {
        let value = r.typed::<Hash>(&args[1])?.fields().get(&args[2]);
        Ok(Value::count(value.map_or(0, |value| value.len() as u64)))
    })
    .uses(&["RO"])
    .flags("readonly fast")
    .since("3.2.0")
    .says("key field", "Returns the length of the value of a field"),
    read("hvals", 2, |r, args| {
        many(
            r.store,
            r.typed::<Hash>(&args[1])?.fields().each(|(_, value)| bulk(value)),
            Value::Array,
        )
    })
    .says("key", "Returns all values of a hash"),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "hash", Run::Write(run))
        .flags("write denyoom fast")
        .since("2.0.0")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "hash", Run::Read(run)).flags("readonly").since("2.0.0")
}

fn value(hash: &Hash, field: &[u8]) -> Value {
    hash.fields().get(field).map_or(Value::Null, bulk)
}

fn hset(writer: &mut Writer<'_>, args: &[Bytes], command: &str) -> Answer {
    if !args.len().is_multiple_of(2) {
        return Err(errors::wrong_arity(command));
    }
    let pairs = args[2..].chunks(2);
    errors::check_items(pairs.clone().map(|pair| pair[0].len() + pair[1].len()))?;
    let put = |hash: &mut Hash| pairs.filter(|pair| hash.put(&pair[0], &pair[1])).count();
    Ok(Value::count(writer.change(&args[1], put)? as u64))
}

fn hsetnx(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if writer.typed::<Hash>(&args[1])?.fields().has(&args[2]) {
        return Ok(Value::Integer(0));
    }
    hset(writer, args, "hsetnx")
}

fn hdel(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let hash: &Hash = writer.typed(&args[1])?;
    if !args[2..].iter().any(|field| hash.fields().has(field)) {
        return Ok(Value::Integer(0));
    }
    let remove = |hash: &mut Hash| args[2..].iter().filter(|field| hash.remove(field)).count();
    Ok(Value::count(writer.change(&args[1], remove)? as u64))
}

fn hincrby(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let delta = integer(args, 3)?;
    let number = match writer.typed::<Hash>(&args[1])?.fields().get(&args[2]) {
        None => 0,
        Some(value) => {
            canonical_i64(value).ok_or_else(|| Value::error("ERR hash value is not an integer"))?
        }
    };
    let sum = number.checked_add(delta);
    let sum = sum.ok_or_else(|| Value::error("ERR increment or decrement would overflow"))?;
    writer.change(&args[1], |hash: &mut Hash| hash.change(&args[2], sum.to_string().as_bytes()))?;
    Ok(Value::Integer(sum))
}

fn hincrbyfloat(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    // Validate the increment before the stored value.
    if let Err(error) = decimal::add(b"0", &args[3]) {
        let is_number = error != Value::error(errors::NOT_A_FLOAT);
        return Err(if is_number { Value::error("ERR value is NaN or Infinity") } else { error });
    }
    let number = writer.typed::<Hash>(&args[1])?.fields().get(&args[2]).unwrap_or(b"0").to_vec();
    if decimal::add(&number, b"0").is_err() {
        return Err(Value::error("ERR hash value is not a float"));
    }
    let sum = decimal::add(&number, &args[3])?;
    writer.change(&args[1], |hash: &mut Hash| hash.change(&args[2], sum.as_bytes()))?;
    Ok(Value::bulk(sum))
}

fn hrandfield(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let count = if args.len() > 2 { Some(integer(args, 2)?) } else { None };
    let with_values = match args.get(3) {
        None => false,
        Some(word) if is(word, "WITHVALUES") && args.len() == 4 => true,
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    errors::check_count(count.unwrap_or(0), with_values)?;
    let hash: &Hash = reader.typed(&args[1])?;
    let places = chosen(count.unwrap_or(1), hash.fields().len(), reader.chance()).into_iter();
    let name = |place| hash.fields().look_at(place, |(field, _)| bulk(field));
    let pair = |place| hash.fields().look_at(place, |(field, value)| (bulk(field), bulk(value)));
    match (count, with_values) {
        (None, _) => Ok(places.map(name).next().unwrap_or(Value::Null)),
        (Some(_), false) => many(reader.store, places.map(name), Value::Array),
        (Some(_), true) => pairs(reader.store, places.map(pair), Value::Pairs),
    }
}

fn hscan(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let found = || reader.present::<Hash>(&args[1]);
    let Some((scan, found)) = Scan::read(args, reader.is_redis_8(), found)? else {
        return Scan::answer(reader.store, 0, std::iter::empty());
    };
    let (next, found) = found
        .fields()
        .scan(scan.cursor, scan.count, |(field, value)| scan.pair(field, || bulk(value)));
    Scan::answer(reader.store, next, found.flatten().flatten())
}
