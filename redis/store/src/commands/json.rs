//! The `JSON.` commands on whole values: those that store, return and remove them.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::Bytes;
use quorate_json::{
    Edits, Error, Layout, Node, Number, Path, Type, Work, compact, merged, put_string,
};
use quorate_protocol::FeatureLevel;

use super::{
    arguments::is,
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::{
    ANSWER_BYTES_MAX, Value,
    attachment::Attachment,
    store::{Json, Typed, View},
};

const fn row(name: &'static str, arity: i32, run: Run) -> StoreCommand {
    StoreCommand::new(name, arity, "json", run).level(FeatureLevel::DOCUMENTS.0).since("8.0.0")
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

/// The text of a key's document.
pub(super) fn document(value: Option<View<'_>>) -> Result<Option<Cow<'_, [u8]>>, Value> {
    match value {
        None => Ok(None),
        Some(View::Collection(found)) if let Some(json) = Json::of(found) => Ok(Some(json.text())),
        Some(_) => Err(Value::error("Existing key has wrong Redis type")),
    }
}

pub(super) fn select<'a>(path: &Path, text: &'a [u8], work: &Work) -> Result<Vec<Node<'a>>, Value> {
    path.select(Node::of(text), work).map_err(refusal)
}

/// The values that a write changes. A path may name one twice.
pub(super) fn targets<'a>(
    path: &Path,
    text: &'a [u8],
    work: &Work,
) -> Result<Vec<Node<'a>>, Value> {
    let (mut nodes, mut seen) = (select(path, text, work)?, std::collections::BTreeSet::new());
    if nodes.len() > 1 {
        nodes.retain(|node| seen.insert(node.range().start));
    }
    Ok(nodes)
}

/// The values that a read returns, unless they are too large together.
pub(super) fn shown<'a>(path: &Path, text: &'a [u8], work: &Work) -> Result<Vec<Node<'a>>, Value> {
    let mut nodes = select(path, text, work)?;
    nodes.truncate(if path.is_legacy() { 1 } else { usize::MAX });
    check_reply(nodes.iter().map(|it| it.text().len() + 1).sum()).map(|()| nodes)
}

impl Writer<'_> {
    /// Stores a document. An existing one keeps its deadline.
    fn put_json(&mut self, key: &[u8], text: &[u8]) -> Answer {
        self.change(key, |json: &mut Json| json.set_text(text)).map(|()| Value::OK)
    }

    /// Runs `edit` on a key's document, and stores its changes.
    pub(super) fn edit_json<T>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&[u8], &mut Edits) -> Result<T, Value>,
    ) -> Result<T, Value> {
        let (text, mut edits) =
            (document(self.view(key))?.ok_or_else(|| Value::error(NO_KEY))?, Edits::default());
        let answer = edit(&text, &mut edits)?;
        if !edits.is_empty() {
            let text = edits.apply(&text).map_err(refusal)?;
            self.put_json(key, &text)?;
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
    old: Option<&[u8]>,
    path: &Path,
    value: Vec<u8>,
    mode: Mode,
    work: &Work,
) -> Result<Option<Vec<u8>>, Value> {
    let old = match (old, mode) {
        (None, Mode::OnlyReplace) => return Ok(None),
        (None, _) if !path.is_root() => {
            return Err(Value::error("ERR new objects must be created at the root"));
        }
        (None, _) => return Ok(Some(value)),
        (Some(_), Mode::Set | Mode::OnlyReplace) if path.is_root() => return Ok(Some(value)),
        (Some(old), _) => old,
    };
    let (nodes, mut edits) = (targets(path, old, work)?, Edits::default());
    for node in &nodes {
        match mode {
            Mode::OnlyAdd => {}
            Mode::Merge if edits.is_full() => break,
            Mode::Merge => edits.replace(*node, &merged(Some(*node), Node::of(&value))),
            _ => edits.replace(*node, &value),
        }
    }
    if nodes.is_empty() && mode != Mode::OnlyReplace {
        if !path.is_static() {
            return Err(Value::error("Err wrong static path"));
        }
        let (parent, head) =
            path.parent().ok_or_else(|| Value::error("ERR array index out of range"))?;
        let objects =
            select(&parent, old, work)?.into_iter().filter(|it| it.kind() == Type::Object);
        objects.for_each(|object| edits.add(object, head, &value));
    }
    (!edits.is_empty()).then(|| edits.apply(old).map_err(refusal)).transpose()
}

fn store(writer: &mut Writer<'_>, args: &[Bytes], mode: Mode) -> Answer {
    let (value, path) = (compact(&args[3]).map_err(refusal)?, path(args, 2)?);
    let new = with_value(
        document(writer.view(&args[1]))?.as_deref(),
        &path,
        value,
        mode,
        &Work::default(),
    )?;
    new.map_or(Ok(Value::Null), |text| writer.put_json(&args[1], &text))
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
    let (mut texts, work) = (BTreeMap::<&Bytes, Vec<u8>>::new(), Work::default());
    for triple @ [key, _, value] in triples {
        writer.check_key(key)?;
        let old = texts
            .get(key)
            .map_or_else(|| document(writer.view(key)), |text| Ok(Some(text.into())))?;
        let new = with_value(
            old.as_deref(),
            &path(triple, 1)?,
            compact(value).map_err(refusal)?,
            Mode::Set,
            &work,
        )?;
        texts.extend(new.map(|text| (key, text)));
    }
    texts.iter().try_fold(Value::OK, |_, (key, text)| writer.put_json(key, text))
}

fn remove(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 2)?;
    if document(writer.view(&args[1]))?.is_none() || path.is_root() {
        writer.name_changes("", "json.del");
        return Ok(Value::count(writer.remove(&args[1]).is_some().into()));
    }
    writer.edit_json(&args[1], |text, edits| {
        let (mut nodes, mut end) = (select(&path, text, &Work::default())?, 0);
        nodes.sort_by_key(|it| it.range().start);
        // A value within a removed one does not count.
        nodes.retain(|it| {
            it.range().start >= end && std::mem::replace(&mut end, it.range().end) < end
        });
        nodes.iter().for_each(|node| edits.remove(*node));
        Ok(Value::count(nodes.len() as u64))
    })
}

fn clear(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 2)?;
    writer.edit_json(&args[1], |text, edits| {
        let empty = |node: Node<'_>| match node.kind() {
            Type::Array => Some(&b"[]"[..]),
            Type::Object => Some(&b"{}"[..]),
            _ => node.number().filter(|it| it.to_f64() != 0.0).map(|_| &b"0"[..]),
        };
        let cleared = targets(&path, text, &Work::default())?
            .into_iter()
            .filter_map(|node| Some((node, empty(node).filter(|it| *it != node.text())?)));
        Ok(Value::count(cleared.map(|(node, empty)| edits.replace(node, empty)).count() as u64))
    })
}

/// The JSON text of what a path selects: an array, or in the older form the first value.
fn selected(path: &Path, text: &[u8], is_one: bool, work: &Work) -> Result<Option<Vec<u8>>, Value> {
    let nodes = select(path, text, work)?;
    if is_one {
        return Ok(nodes.first().map(|it| it.text().to_vec()));
    }
    let bytes = nodes.iter().map(|it| it.text().len() + 1).sum::<usize>() + 2;
    let mut all = check_reply(bytes).map(|()| Vec::with_capacity(bytes))?;
    all.push(b'[');
    nodes.iter().flat_map(|it| [it.text(), b","]).for_each(|part| all.extend_from_slice(part));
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
    let Some(text) = document(reader.view(&args[1]))? else { return Ok(Value::Null) };
    let (is_one, work) = (paths.iter().all(|it| it.1.is_legacy()), Work::default());
    let json = match &paths[..] {
        [] => text.into_owned(),
        [(_, path)] => {
            selected(path, &text, is_one, &work)?.ok_or_else(|| absent(path.text(), ""))?
        }
        _ => {
            let (mut json, mut seen) = (vec![], std::collections::BTreeSet::new());
            for (word, path) in paths.iter().filter(|it| seen.insert(it.0)) {
                json.push(if json.is_empty() { b'{' } else { b',' });
                put_string(&mut json, word);
                json.push(b':');
                json.extend(
                    selected(path, &text, is_one, &work)?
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
        let Ok(Some(text)) = document(reader.view(key)) else { return Ok(Value::Null) };
        let json = selected(&path, &text, path.is_legacy(), &work)?;
        bytes += Value::HEAD_BYTES + json.as_ref().map_or(0, Vec::len);
        check_reply(bytes).map(|()| json.map_or(Value::Null, Value::bulk))
    };
    args[1..args.len() - 1].iter().map(value).collect::<Result<_, _>>().map(Value::Array)
}

/// The reply with one item for each value, or in the older form with that of the first, if there is one.
fn each(
    path: &Path,
    text: &[u8],
    reply: impl Fn(Node<'_>) -> Value,
) -> Result<Option<Value>, Value> {
    let mut replies = shown(path, text, &Work::default())?.into_iter().map(reply);
    Ok(if path.is_legacy() { replies.next() } else { Some(Value::Array(replies.collect())) })
}

fn kind(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (path, text) = (path(args, 2)?, document(reader.view(&args[1]))?);
    let reply = text
        .map(|text| each(&path, &text, |it| Value::bulk(it.type_name())))
        .transpose()?
        .flatten()
        .unwrap_or(Value::Null);
    Ok(if Attachment::of(reader.call).is_some_and(|it| it.module.is_resp3) {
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
        Type::Boolean => Value::simple(if node.text() == b"true" { "true" } else { "false" }),
        _ => node
            .number()
            .map(number)
            .or_else(|| Some(Value::bulk(node.string()?.into_owned())))
            .unwrap_or(Value::Null),
    }
}

fn resp(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (path, Some(text)) = (path(args, 2)?, document(reader.view(&args[1]))?) else {
        return Ok(Value::Null);
    };
    let nodes = shown(&path, &text, &Work::default())?;
    if nodes.iter().any(|it| it.height() > NESTING_MAX) {
        return Err(Value::error(format!(
            "ERR JSON.RESP returns at most {NESTING_MAX} levels: use JSON.GET"
        )));
    }
    // A value of one byte and its comma become an element.
    check_reply(nodes.iter().map(|it| it.text().len() * (Value::HEAD_BYTES + 1) / 2).sum())?;
    each(&path, &text, nested)?.ok_or_else(|| absent(path.text(), ""))
}

fn memory(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let path = path(args, 3)?;
    match document(reader.view(&args[2]))? {
        Some(text) => each(&path, &text, |it| Value::count(it.text().len() as u64))?
            .ok_or_else(|| absent(path.text(), "")),
        None => Ok(if path.is_legacy() { Value::Integer(0) } else { Value::Array(vec![]) }),
    }
}
