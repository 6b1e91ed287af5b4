//! The `JSON.` commands on whole values: those that store, return and remove them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_json::{
    Document, Edits, Error, Layout, Node, Number, Path, Type, Work, compact, keep_outermost,
    put_string,
};
use quorate_protocol::FeatureLevel;

use super::{
    arguments::is,
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::{
    ANSWER_BYTES_MAX, Store, Value,
    store::{Json, Typed, View},
};

const fn row(name: &'static str, arity: i32, run: Run) -> StoreCommand {
    StoreCommand::new(name, arity, "json", run).level(10).since("8.0.0")
}

pub(super) const fn reading(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    row(name, arity, Run::Read(run)).flags("readonly")
}

pub(super) const fn writing(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    row(name, arity, Run::Write(run)).uses(&["RW access update"]).flags("write denyoom")
}

pub(super) const COMMANDS: &[StoreCommand] = &[
    writing("json.set", -4, set)
        .says("key path value [NX|XX]", "Stores a JSON document, or values in one"),
    writing("json.mset", -4, set_many)
        .keys(1, -1, 3)
        .says("<key path value>...", "Stores JSON values in several keys at once"),
    writing("json.merge", 4, merge).says("key path value", "Applies a merge patch to JSON values"),
    writing("json.del", -2, remove).flags("write").says("key [path]", "Removes JSON values"),
    writing("json.forget", -2, remove)
        .flags("write")
        .says("key [path]", "Removes JSON values, like JSON.DEL"),
    writing("json.clear", -2, clear)
        .flags("write")
        .says("key [path]", "Empties arrays and objects, and sets numbers to 0"),
    reading("json.get", -2, get)
        .says("key [INDENT text] [NEWLINE text] [SPACE text] [path...]", "Returns JSON values"),
    reading("json.mget", -3, get_many)
        .keys(1, -2, 1)
        .says("key... path", "Returns JSON values of several keys"),
    reading("json.type", -2, kind).says("key [path]", "Returns the types of JSON values"),
    reading("json.resp", -2, resp).says("key [path]", "Returns JSON values as nested replies"),
    reading("json.debug", -2, |_, _| Err(errors::wrong_arity("json.debug")))
        .keys(2, 2, 1)
        .subcommands(&[reading("json.debug|memory", -3, memory)
            .keys(2, 2, 1)
            .says("key [path]", "Returns the sizes of JSON values")])
        .says("", "Inspects JSON documents"),
];

pub(super) const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";

/// Fails if a reply would not fit a message.
pub(super) fn check_reply(bytes: usize) -> Result<(), Value> {
    let refusal = || {
        Value::error(format!("ERR the reply would exceed {ANSWER_BYTES_MAX} bytes: ask for less"))
    };
    (bytes <= ANSWER_BYTES_MAX).then_some(()).ok_or_else(refusal)
}

pub(super) fn refusal(error: Error) -> Value {
    Value::error(error.to_string())
}

/// Parses the path at `at`. The default is the root, in the older form.
pub(super) fn path(args: &[Bytes], at: usize) -> Result<Path, Value> {
    Path::parse(args.get(at).map_or(b".", |it| it)).map_err(refusal)
}

pub(super) fn absent(path: &str, more: &str) -> Value {
    Value::error(format!("ERR Path '{}' does not exist{more}", path.replace(['\r', '\n'], " ")))
}

fn stored(value: Option<View<'_>>) -> Result<Option<&Json>, Value> {
    match value {
        None => Ok(None),
        Some(View::Collection(found)) if let Some(json) = Json::of(found) => Ok(Some(json)),
        Some(_) => Err(Value::error("Existing key has wrong Redis type")),
    }
}

/// A key's document.
pub(super) fn document(value: Option<View<'_>>) -> Result<Option<Document<'_>>, Value> {
    Ok(stored(value)?.map(Json::open))
}

/// The work of a command that holds all values which its path selects.
pub(super) fn work(store: &Store) -> Work {
    store.selected_values_max().map_or_else(Work::default, Work::keeping)
}

pub(super) fn select<'a>(path: &Path, root: Node<'a>, work: &Work) -> Result<Vec<Node<'a>>, Value> {
    path.select(root, work).map_err(refusal)
}

/// The values that a write changes. A path may name one twice.
pub(super) fn targets<'a>(
    path: &Path,
    root: Node<'a>,
    work: &Work,
) -> Result<Vec<Node<'a>>, Value> {
    let (mut nodes, mut seen) = (select(path, root, work)?, std::collections::BTreeSet::new());
    if nodes.len() > 1 {
        nodes.retain(|node| seen.insert(node.place()));
    }
    Ok(nodes)
}

/// The values that a read returns, unless they are too large together.
pub(super) fn shown<'a>(path: &Path, root: Node<'a>, work: &Work) -> Result<Vec<Node<'a>>, Value> {
    let mut nodes = select(path, root, work)?;
    nodes.truncate(if path.is_legacy() { 1 } else { usize::MAX });
    check_reply(nodes.iter().map(|it| it.bytes() + 1).sum()).map(|()| nodes)
}

impl Writer<'_> {
    /// Stores a document. An existing one keeps its deadline.
    fn put_json(&mut self, key: &[u8], new: Json) -> Answer {
        self.change(key, |json: &mut Json| *json = new).map(|()| Value::OK)
    }

    /// Runs `edit` on a key's document, and stores its changes.
    pub(super) fn edit_json<T>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(Node<'_>, &mut Edits, &Work) -> Result<T, Value>,
    ) -> Result<T, Value> {
        let (json, mut edits) =
            (stored(self.view(key))?.ok_or_else(|| Value::error(NO_KEY))?, Edits::default());
        let answer = edit(json.open().root(), &mut edits, &work(self.store))?;
        if !edits.is_empty() {
            let new = json.with_edits(edits, self.store.level()).map_err(refusal)?;
            self.put_json(key, new)?;
        }
        Ok(answer)
    }
}

/// What a write does where its path selects a value, and where it selects none.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    OnlyAdd,
    OnlyReplace,
    Merge,
}

/// Returns a document with a value at a path, or `None` if the mode or the path forbids that.
fn with_value(
    old: Option<&Json>,
    (path, value): (&Path, &[u8]),
    mode: Mode,
    level: FeatureLevel,
    work: &Work,
) -> Result<Option<Json>, Value> {
    let old = match (old, mode) {
        (None, Mode::OnlyReplace) => return Ok(None),
        (None, _) if !path.is_root() => {
            return Err(Value::error("ERR new objects must be created at the root"));
        }
        (None, _) => return Ok(Some(Json::default().with_text(value, level))),
        (Some(old), Mode::Set | Mode::OnlyReplace) if path.is_root() => {
            return Ok(Some(old.with_text(value, level)));
        }
        (Some(old), _) => old,
    };
    let document = old.open();
    let (mut nodes, mut edits) = (select(path, document.root(), work)?, Edits::default());
    keep_outermost(&mut nodes);
    for node in &nodes {
        match mode {
            Mode::OnlyAdd => {}
            Mode::Merge if edits.is_full() => break,
            Mode::Merge => edits.merge(*node, Node::of(value)),
            _ => edits.replace(*node, value),
        }
    }
    if nodes.is_empty() && mode != Mode::OnlyReplace {
        if !path.is_static() {
            return Err(Value::error("Err wrong static path"));
        }
        let (parent, head) =
            path.parent().ok_or_else(|| Value::error("ERR array index out of range"))?;
        let objects = select(&parent, document.root(), work)?
            .into_iter()
            .filter(|it| it.kind() == Type::Object);
        objects.for_each(|object| edits.add(object, head, value));
    }
    (!edits.is_empty()).then(|| old.with_edits(edits, level).map_err(refusal)).transpose()
}

fn store(writer: &mut Writer<'_>, args: &[Bytes], mode: Mode) -> Answer {
    let (value, path) = (compact(&args[3]).map_err(refusal)?, path(args, 2)?);
    let (old, level) = (stored(writer.view(&args[1]))?, writer.store.level());
    let new = with_value(old, (&path, &value), mode, level, &work(writer.store))?;
    new.map_or(Ok(Value::Null), |json| writer.put_json(&args[1], json))
}

fn set(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let mode = match &args[4..] {
        [] => Mode::Set,
        [word] if is(word, "NX") => Mode::OnlyAdd,
        [word] if is(word, "XX") => Mode::OnlyReplace,
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    store(writer, args, mode)
}

fn merge(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    store(writer, args, Mode::Merge)
}

fn set_many(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (triples, []) = args[1..].as_chunks() else { return Err(errors::wrong_arity("json.mset")) };
    // Nothing is stored before all has succeeded.
    let (mut changed, work) = (BTreeMap::<&Bytes, Json>::new(), work(writer.store));
    let (room, mut added) = (writer.store.room(0), 0);
    for triple @ [key, _, value] in triples {
        writer.check_key(key)?;
        let old = changed.get(key).map_or_else(|| stored(writer.view(key)), |it| Ok(Some(it)))?;
        let (path, value) = (path(triple, 1)?, compact(value).map_err(refusal)?);
        let new = with_value(old, (&path, &value), Mode::Set, writer.store.level(), &work)?;
        let bytes = |json: Option<&Json>| json.map_or(0, |it| it.0.bytes());
        added += bytes(new.as_ref()).saturating_sub(bytes(old));
        room.check(added).map_err(Value::error)?;
        changed.extend(new.map(|json| (key, json)));
    }
    changed.into_iter().try_fold(Value::OK, |_, (key, json)| writer.put_json(key, json))
}

fn remove(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 2)?;
    if stored(writer.view(&args[1]))?.is_none() || path.is_root() {
        writer.name_changes("", "json.del");
        return Ok(Value::count(writer.remove(&args[1]).is_some().into()));
    }
    writer.edit_json(&args[1], |root, edits, work| {
        let mut nodes = select(&path, root, work)?;
        // A value within a removed one does not count.
        keep_outermost(&mut nodes);
        nodes.iter().for_each(|node| edits.remove(*node));
        Ok(Value::count(nodes.len() as u64))
    })
}

fn clear(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 2)?;
    writer.edit_json(&args[1], |root, edits, work| {
        let empty = |node: Node<'_>| match node.kind() {
            Type::Array | Type::Object if node.bytes() == 2 => None,
            Type::Array => Some(&b"[]"[..]),
            Type::Object => Some(&b"{}"[..]),
            _ => node.number().filter(|it| it.to_f64() != 0.0).map(|_| &b"0"[..]),
        };
        let cleared =
            targets(&path, root, work)?.into_iter().filter_map(|node| Some((node, empty(node)?)));
        Ok(Value::count(cleared.map(|(node, empty)| edits.replace(node, empty)).count() as u64))
    })
}

/// The JSON text of what a path selects: an array, or in the older form the first value.
fn selected(
    path: &Path,
    root: Node<'_>,
    is_one: bool,
    work: &Work,
) -> Result<Option<Vec<u8>>, Value> {
    if is_one {
        let mut first = None;
        path.visit(root, work, &mut |node| _ = first.get_or_insert(node)).map_err(refusal)?;
        return Ok(first.map(|it| it.text().into_owned()));
    }
    let (mut all, mut bytes) = (vec![b'['], 2);
    let mut append = |node: Node<'_>| {
        bytes += node.bytes() + 1;
        if bytes.max(all.len()) <= ANSWER_BYTES_MAX {
            all.reserve(node.bytes() + 1);
            node.put_text(&mut all);
            all.push(b',');
        }
    };
    path.visit(root, work, &mut append).map_err(refusal)?;
    check_reply(bytes.max(all.len()))?;
    all.pop_if(|last| *last == b',');
    all.push(b']');
    Ok(Some(all))
}

fn get(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (mut layout, mut paths, mut words) = (Layout::default(), vec![], args[2..].iter());
    while let Some(word) = words.next() {
        let setting = match word {
            _ if is(word, "INDENT") => &mut layout.indent,
            _ if is(word, "NEWLINE") => &mut layout.newline,
            _ if is(word, "SPACE") => &mut layout.space,
            _ => {
                paths.extend(
                    (!is(word, "NOESCAPE"))
                        .then(|| Path::parse(word).map(|path| (word, path)))
                        .transpose()
                        .map_err(refusal)?,
                );
                continue;
            }
        };
        *setting = words.next().ok_or_else(|| errors::wrong_arity("json.get"))?;
    }
    let Some(document) = document(reader.view(&args[1]))? else { return Ok(Value::Null) };
    let (is_one, work) = (paths.iter().all(|it| it.1.is_legacy()), Work::default());
    let json = match &paths[..] {
        [] => document.root().text().into_owned(),
        [(_, path)] => selected(path, document.root(), is_one, &work)?
            .ok_or_else(|| absent(path.text(), ""))?,
        _ => {
            let (mut json, mut seen) = (vec![], std::collections::BTreeSet::new());
            for (word, path) in paths.iter().filter(|it| seen.insert(it.0)) {
                json.push(if json.is_empty() { b'{' } else { b',' });
                put_string(&mut json, word);
                json.push(b':');
                json.extend(
                    selected(path, document.root(), is_one, &work)?
                        .ok_or_else(|| absent(&String::from_utf8_lossy(word), ""))?,
                );
                check_reply(json.len())?;
            }
            [json, vec![b'}']].concat()
        }
    };
    let json = layout.apply(json, ANSWER_BYTES_MAX);
    check_reply(json.as_ref().map_or(usize::MAX, Vec::len))
        .map(|()| Value::bulk(json.unwrap_or_default()))
}

fn get_many(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (path, mut bytes, work) = (path(args, args.len() - 1)?, 0, Work::default());
    let value = |key: &Bytes| {
        let Ok(Some(document)) = document(reader.view(key)) else { return Ok(Value::Null) };
        let json = selected(&path, document.root(), path.is_legacy(), &work)?;
        bytes += Value::HEAD_BYTES + json.as_ref().map_or(0, Vec::len);
        check_reply(bytes).map(|()| json.map_or(Value::Null, Value::bulk))
    };
    args[1..args.len() - 1].iter().map(value).collect::<Result<_, _>>().map(Value::Array)
}

/// The reply with one item for each value, or in the older form with that of the first, if there is one.
fn each(
    reader: &Reader<'_>,
    path: &Path,
    root: Node<'_>,
    reply: impl Fn(Node<'_>) -> Value,
) -> Result<Option<Value>, Value> {
    let mut replies = shown(path, root, &work(reader.store))?.into_iter().map(reply);
    Ok(if path.is_legacy() { replies.next() } else { Some(Value::Array(replies.collect())) })
}

fn kind(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (path, document) = (path(args, 2)?, document(reader.view(&args[1]))?);
    let reply = document
        .map(|it| each(reader, &path, it.root(), |it| Value::bulk(it.type_name())))
        .transpose()?
        .flatten()
        .unwrap_or(Value::Null);
    Ok(if reader.call.attachment.as_ref().is_some_and(|it| it.module.is_resp3) {
        Value::Array(vec![reply])
    } else {
        reply
    })
}

pub(super) fn number(number: Number) -> Value {
    if let Number::Integer(whole) = number {
        Value::Integer(whole)
    } else {
        Value::Double(number.to_f64())
    }
}

/// The deepest reply that a link carries.
const NESTING_MAX: usize = 20;

fn nested(node: Node<'_>) -> Value {
    let all = |bracket, rest: &mut dyn Iterator<Item = Value>| {
        Value::Array([Value::simple(bracket)].into_iter().chain(rest).collect())
    };
    match node.kind() {
        Type::Array => all("[", &mut node.children().map(nested)),
        Type::Object => all(
            "{",
            &mut node.children().flat_map(|it| [Value::bulk(it.name().into_owned()), nested(it)]),
        ),
        Type::Boolean => Value::simple(if node.is_true() { "true" } else { "false" }),
        _ => node
            .number()
            .map(number)
            .or_else(|| Some(Value::bulk(node.string()?.into_owned())))
            .unwrap_or(Value::Null),
    }
}

fn resp(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (path, Some(document)) = (path(args, 2)?, document(reader.view(&args[1]))?) else {
        return Ok(Value::Null);
    };
    let nodes = shown(&path, document.root(), &work(reader.store))?;
    if nodes.iter().any(|it| it.height() > NESTING_MAX) {
        return Err(Value::error(format!(
            "ERR JSON.RESP returns at most {NESTING_MAX} levels: use JSON.GET"
        )));
    }
    // A value of one byte and its comma become an element.
    check_reply(nodes.iter().map(|it| it.bytes() * (Value::HEAD_BYTES + 1) / 2).sum())?;
    each(reader, &path, document.root(), nested)?.ok_or_else(|| absent(path.text(), ""))
}

fn memory(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 3)?;
    match document(reader.view(&args[2]))? {
        Some(document) => {
            each(reader, &path, document.root(), |it| Value::count(it.bytes() as u64))?
                .ok_or_else(|| absent(path.text(), ""))
        }
        None => Ok(if path.is_legacy() { Value::Integer(0) } else { Value::Array(vec![]) }),
    }
}
