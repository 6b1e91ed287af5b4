//! The `JSON.` commands on values of one type: numbers, strings, booleans, arrays and objects.
//!
//! For a JSONPath, the reply has an item for each value, which is null if that has another type. For the older form, it is the
//! item of one value. The errors of that form differ from command to command, as in Redis.

use bytes::Bytes;
use quorate_json::{Edits, Node, Number, Path, Type, compact, put_float};

use super::{
    command::StoreCommand,
    context::{Answer, Reader, Writer},
    json::{
        NO_KEY, absent, document, number, path, reading, refusal, shown, targets, work, writing,
    },
};
use crate::{Value, canonical_i64};

pub(super) const COMMANDS: &[StoreCommand] = &[
    writing("json.numincrby", 4, |writer, args| {
        compute(writer, args, i64::checked_add, |a, b| a + b)
    })
    .says("key path number", "Adds to JSON numbers"),
    writing("json.nummultby", 4, |writer, args| {
        compute(writer, args, i64::checked_mul, |a, b| a * b)
    })
    .says("key path number", "Multiplies JSON numbers"),
    writing("json.numpowby", 4, |writer, args| {
        compute(writer, args, |a, b| a.checked_pow(b.try_into().ok()?), libm::pow)
    })
    .says("key path number", "Raises JSON numbers to a power"),
    writing("json.toggle", 3, toggle).says("key path", "Negates JSON booleans"),
    writing("json.strappend", -3, extend).says("key [path] value", "Appends to JSON strings"),
    reading("json.strlen", -2, string_len)
        .says("key [path]", "Returns the lengths of JSON strings"),
    writing("json.arrappend", -4, append).says("key path value...", "Appends to JSON arrays"),
    writing("json.arrinsert", -5, insert)
        .says("key path index value...", "Inserts into JSON arrays"),
    writing("json.arrpop", -2, pop)
        .flags("write")
        .says("key [path [index]]", "Removes and returns an element of JSON arrays"),
    writing("json.arrtrim", 5, trim)
        .flags("write")
        .says("key path start stop", "Keeps only a range of JSON arrays"),
    reading("json.arrindex", -4, find)
        .says("key path value [start [stop]]", "Returns the first index of a value in JSON arrays"),
    reading("json.arrlen", -2, array_len).says("key [path]", "Returns the lengths of JSON arrays"),
    reading("json.objkeys", -2, names).says("key [path]", "Returns the names in JSON objects"),
    reading("json.objlen", -2, object_len)
        .says("key [path]", "Returns the numbers of members of JSON objects"),
];

const NO_ARRAY: &str = " or not an array";

fn integer(args: &[Bytes], at: usize, default: i64) -> Result<i64, Value> {
    args.get(at)
        .map_or(Some(default), |it| canonical_i64(it))
        .ok_or_else(|| Value::error("Couldn't parse as integer"))
}

fn value(text: &[u8]) -> Result<Vec<u8>, Value> {
    compact(text).map_err(|error| {
        Value::error(format!("ERR {}", error.to_string().trim_start_matches("ERR ")))
    })
}

/// The text of an array of these values.
fn values(texts: &[Bytes]) -> Result<Vec<u8>, Value> {
    let texts =
        texts.iter().map(|it| compact(it)).collect::<Result<Vec<_>, _>>().map_err(refusal)?;
    Ok([b"[", &texts.join(&b',')[..], b"]"].concat())
}

fn count(count: usize) -> Value {
    Value::count(count as u64)
}

/// Runs `edit` on each selected value of a type, and returns what it gives for them.
fn edit_each<T>(
    writer: &mut Writer<'_>,
    (key, path, kind): (&[u8], &Path, Type),
    mut edit: impl FnMut(Node<'_>, &mut Edits) -> Result<T, Value>,
) -> Result<Vec<Option<T>>, Value> {
    writer.edit_json(key, |root, edits, work| {
        let nodes = targets(path, root, work)?;
        // Nested arrays are each scanned, and may each be returned.
        super::json::check_reply(nodes.iter().map(|it| it.bytes() + Value::HEAD_BYTES).sum())?;
        nodes
            .into_iter()
            .map(|node| (node.kind() == kind).then(|| edit(node, edits)).transpose())
            .collect()
    })
}

/// The older form replies for the last value that was changed.
fn replies(path: &Path, items: Vec<Option<Value>>, lack: impl FnOnce() -> Value) -> Answer {
    match path.is_legacy() {
        true => items.into_iter().flatten().next_back().ok_or_else(lack),
        false => Ok(Value::Array(items.into_iter().map(|it| it.unwrap_or(Value::Null)).collect())),
    }
}

fn edit_arrays(
    writer: &mut Writer<'_>,
    args: &[Bytes],
    edit: impl FnMut(Node<'_>, &mut Edits) -> Answer,
) -> Answer {
    let path = path(args, 2)?;
    replies(&path, edit_each(writer, (&args[1], &path, Type::Array), edit)?, || {
        absent(path.text(), NO_ARRAY)
    })
}

/// An integer that overflows becomes a float.
fn compute(
    writer: &mut Writer<'_>,
    args: &[Bytes],
    whole: fn(i64, i64) -> Option<i64>,
    float: fn(f64, f64) -> f64,
) -> Answer {
    let (path, operand) = (path(args, 2)?, value(&args[3])?);
    let results = edit_each(writer, (&args[1], &path, Type::Number), |node, edits| {
        let (old, operand) = node
            .number()
            .zip(Node::of(&operand).number())
            .ok_or_else(|| Value::error("bad input number"))?;
        let mut text = vec![];
        match (old, operand, float(old.to_f64(), operand.to_f64())) {
            (Number::Integer(old), Number::Integer(operand), _)
                if let Some(new) = whole(old, operand) =>
            {
                text.extend(new.to_string().bytes())
            }
            (.., new) if new.is_finite() => put_float(&mut text, new),
            _ => return Err(Value::error("ERR result is not a number")),
        }
        edits.replace(node, &text);
        Ok(text)
    })?;
    if writer.attachment.is_some_and(|it| it.module.is_resp3) {
        let reply = |text: Option<Vec<u8>>| {
            text.and_then(|it| Node::of(&it).number()).map_or(Value::Null, number)
        };
        return Ok(Value::Array(results.into_iter().map(reply).collect()));
    }
    if path.is_legacy() {
        return results
            .into_iter()
            .flatten()
            .next_back()
            .map(Value::bulk)
            .ok_or_else(|| absent(path.text(), " or does not contains a number"));
    }
    let texts = Vec::from_iter(results.into_iter().map(|it| it.unwrap_or_else(|| "null".into())));
    Ok(Value::bulk([b"[", &texts.join(&b',')[..], b"]"].concat()))
}

fn toggle(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 2)?;
    let items = edit_each(writer, (&args[1], &path, Type::Boolean), |node, edits| {
        let is_true = !node.is_true();
        edits.replace(node, is_true.to_string().as_bytes());
        Ok(if path.is_legacy() {
            Value::bulk(is_true.to_string())
        } else {
            Value::Integer(is_true.into())
        })
    })?;
    replies(&path, items, || absent(path.text(), " or not a bool"))
}

fn wrong_type(expected: &str, found: &str) -> Value {
    Value::error(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}

fn extend(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (path, more) = (path(&args[..args.len() - 1], 2)?, value(&args[args.len() - 1])?);
    let added = Node::of(&more).string().map(|it| it.len());
    let items = edit_each(writer, (&args[1], &path, Type::String), |node, edits| {
        let added = added.ok_or_else(|| wrong_type("string", &String::from_utf8_lossy(&more)))?;
        edits.extend(node, &more);
        Ok(count(node.length() + added))
    })?;
    replies(&path, items, || absent(path.text(), " or not a string"))
}

fn append(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (path, new) = (path(args, 2)?, values(&args[3..])?);
    let items = edit_each(writer, (&args[1], &path, Type::Array), |array, edits| {
        let elements = array.elements();
        edits.insert(&elements, elements.count(), &new);
        Ok(count(elements.count() + args.len() - 3))
    })?;
    replies(&path, items, || absent(&String::from_utf8_lossy(&args[2]), NO_ARRAY))
}

/// An index that counts from the end if it is negative.
fn place(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

fn insert(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (index, new) = (integer(args, 3, 0)?, values(&args[4..])?);
    edit_arrays(writer, args, |array, edits| {
        let elements = array.elements();
        let len = elements.count();
        let at = usize::try_from(place(index, len)).ok().filter(|at| *at <= len);
        edits.insert(&elements, at.ok_or_else(|| Value::error("ERR index out of bounds"))?, &new);
        Ok(count(len + args.len() - 4))
    })
}

fn pop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let index = integer(args, 3, -1).unwrap_or(-1);
    edit_arrays(writer, args, |array, edits| {
        let elements = array.elements();
        let len = elements.count();
        let element = elements.get(place(index, len).min(len as i64 - 1).max(0) as usize);
        Ok(element
            .inspect(|it| edits.remove(*it))
            .map_or(Value::Null, |it| Value::bulk(it.text().into_owned())))
    })
}

fn trim(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (start, stop) = (integer(args, 3, 0)?, integer(args, 4, 0)?);
    edit_arrays(writer, args, |array, edits| {
        let elements = array.elements();
        let len = elements.count();
        let [first, last] = [start, stop].map(|at| (place(at, len).max(0) as usize).min(len));
        let end = len.min(last + 1).max(first);
        edits.remove_range(&elements, 0..first);
        edits.remove_range(&elements, end..len);
        Ok(count(end - first))
    })
}

/// What the older form replies if there is no key, no value, or a value of another type.
enum Lack<'a> {
    Key,
    Value,
    Type(Node<'a>),
}

fn inspect(
    reader: &Reader<'_>,
    (args, kind): (&[Bytes], Type),
    reply: impl Fn(Node<'_>) -> Value,
    lack: impl FnOnce(Lack<'_>, &Path) -> Answer,
) -> Answer {
    let path = path(args, 2)?;
    let Some(document) = document(reader.view(&args[1]))? else {
        return if path.is_legacy() { lack(Lack::Key, &path) } else { Err(Value::error(NO_KEY)) };
    };
    let nodes = shown(&path, document.root(), &work(reader.store))?;
    let item = |node: &Node<'_>| (node.kind() == kind).then(|| reply(*node));
    match nodes.first() {
        _ if !path.is_legacy() => {
            Ok(Value::Array(nodes.iter().map(|it| item(it).unwrap_or(Value::Null)).collect()))
        }
        Some(first) => item(first).map_or_else(|| lack(Lack::Type(*first), &path), Ok),
        None => lack(Lack::Value, &path),
    }
}

fn string_len(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    inspect(
        reader,
        (args, Type::String),
        |it| count(it.length()),
        |lack, path| match lack {
            Lack::Key => Ok(Value::Null),
            Lack::Value => Err(absent(path.text(), "")),
            Lack::Type(node) => Err(wrong_type("string", node.type_name())),
        },
    )
}

fn array_len(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let word = args.get(2).map_or(".".into(), |it| String::from_utf8_lossy(it));
    inspect(
        reader,
        (args, Type::Array),
        |it| count(it.length()),
        |lack, _| match lack {
            Lack::Key => Ok(Value::Null),
            Lack::Value => Err(absent(&word, "")),
            Lack::Type(_) => Err(absent(&word, NO_ARRAY)),
        },
    )
}

fn find(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (wanted, start, stop) = (value(&args[3])?, integer(args, 4, 0)?, integer(args, 5, 0)?);
    let index = |array: Node<'_>| {
        let (elements, wanted) = (array.elements(), Node::of(&wanted));
        let len = elements.count();
        let first = place(start, len).min(len as i64 - 1).max(0) as usize;
        let end = if stop == 0 { len } else { place(stop, len).max(0) as usize };
        let found = elements.range(first..end).position(|it| it.is_same(wanted));
        Value::Integer(found.map_or(-1, |at| (first + at) as i64))
    };
    inspect(reader, (args, Type::Array), index, |lack, path| match lack {
        Lack::Key => Err(absent(&String::from_utf8_lossy(&args[2]), "")),
        Lack::Value => Err(absent(path.text(), "")),
        Lack::Type(node) => Err(wrong_type("array", node.type_name())),
    })
}

fn names(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let names = |object: Node<'_>| {
        Value::Array(object.children().map(|it| Value::bulk(it.name().into_owned())).collect())
    };
    let reply = inspect(reader, (args, Type::Object), names, |lack, path| match lack {
        Lack::Key | Lack::Value => Ok(Value::Null),
        Lack::Type(_) => Err(absent(path.text(), " or not an object")),
    })?;
    super::json::check_reply(reply.weight()).map(|()| reply)
}

fn object_len(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    inspect(
        reader,
        (args, Type::Object),
        |it| count(it.length()),
        |lack, _| match lack {
            Lack::Key | Lack::Value => Ok(Value::Null),
            Lack::Type(node) => Err(wrong_type("object", node.type_name())),
        },
    )
}
