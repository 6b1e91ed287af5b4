//! The `FT.` commands: those that define indexes, and those that search them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_search::{Error, Found, Reply, Request, Schema, Statistics};

use super::{
    arguments::is,
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::{
    Database, RedisCall, Store, Value,
    catalog::{CATALOG_BYTES_MAX, Catalog, NAMES_MAX},
};

const fn row(name: &'static str, arity: i32, run: Run) -> StoreCommand {
    StoreCommand::new(name, arity, "search", run).keys(0, 0, 0).level(10).since("8.0.0")
}

const fn reading(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    row(name, arity, Run::Read(run)).flags("readonly")
}

const fn writing(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    row(name, arity, Run::Write(run)).flags("write noscript")
}

pub(super) const COMMANDS: &[StoreCommand] = &[
    writing("ft.create", -5, create).flags("write denyoom noscript").says(
        "index [ON HASH|JSON] [PREFIX count prefix...] [option...] SCHEMA <field [AS name] type [option...]>...",
        "Defines an index on hashes or JSON documents",
    ),
    writing("ft.alter", -6, alter)
        .flags("write denyoom noscript")
        .says("index SCHEMA ADD <field [AS name] type [option...]>...", "Adds fields to an index"),
    writing("ft.dropindex", -2, drop_index).says("index [DD]", "Removes an index, and with DD its documents"),
    writing("ft.drop", -2, drop_index).says("index [KEEPDOCS]", "Removes an index and its documents"),
    writing("ft.aliasadd", 3, set_alias).says("alias index", "Gives an index a further name"),
    writing("ft.aliasupdate", 3, set_alias).says("alias index", "Gives an index a further name, which another may have had"),
    writing("ft.aliasdel", 2, remove_alias).says("alias", "Removes a further name of an index"),
    reading("ft._list", 1, list).says("", "Returns the names of the indexes"),
    reading("ft.info", 2, search).says("index", "Returns the definition and the size of an index"),
    reading("ft.search", -3, search).says("index query [option...]", "Returns the documents that match a query"),
    reading("ft.aggregate", -3, search).says("index query [step...]", "Groups, computes and sorts the matches of a query"),
    reading("ft.tagvals", 3, search).says("index field", "Returns the tags of a field"),
    reading("ft.cursor", -4, |_, _| Err(Value::error("Cursor not found")))
        .says("READ|DEL index cursor [COUNT count]", "Fails, because FT.AGGREGATE returns all rows at once"),
];

/// Libraries match these words.
const UNKNOWN: &str = "Unknown index name";

impl RedisCall {
    /// Whether it reads an index, and so may need the keys of all groups.
    pub fn is_search(&self) -> bool {
        self.command().is_some_and(|it| {
            it.keys.first == 0
                && matches!(it.name, "ft.search" | "ft.aggregate" | "ft.info" | "ft.tagvals")
        })
    }

    /// Whether it removes an index together with its documents. Each group does that for itself, like a flush.
    pub(super) fn drops_documents(&self) -> bool {
        self.command().is_some_and(|it| it.group == "search") && drops_documents(&self.args)
    }
}

fn drops_documents(args: &[Bytes]) -> bool {
    let has = |word| args.get(2).is_some_and(|it| is(it, word));
    is(&args[0], "ft.dropindex") && has("DD") || is(&args[0], "ft.drop") && !has("KEEPDOCS")
}

pub(crate) fn refusal(error: Error) -> Value {
    Value::error(error.to_string())
}

/// An index shows all keys with its prefixes, so its user must be allowed to read them all, or to write them.
fn check_user(store: &Store, name: &[u8], schema: &Schema, args: &[Bytes]) -> Result<(), Value> {
    // The selector with the keys must also allow the command. Older entries replay without that.
    let command = super::find(&args[0]).filter(|_| store.rules().hides_foreign_keys());
    let (request, writes) = (command.map(|it| (it.traits(), args)), drops_documents(args));
    let is_allowed = |prefix: &Bytes| {
        store.users().get(name).is_some_and(|user| user.may_use_prefix(prefix, writes, request))
    };
    match name.is_empty() || schema.prefixes().iter().all(is_allowed) {
        true => Ok(()),
        false => Err(Value::error(
            "NOPERM User does not have the required permissions to query the index",
        )),
    }
}

fn known(writer: &Writer<'_>, name: &[u8], args: &[Bytes]) -> Result<Arc<Schema>, Value> {
    let schema = writer.store.users().catalog().get(name).ok_or_else(|| Value::error(UNKNOWN))?;
    check_user(writer.store, writer.user, schema, args).map(|()| schema.clone())
}

fn change(writer: &mut Writer<'_>, change: impl FnOnce(&mut Catalog)) -> Answer {
    let mut catalog = Catalog::clone(writer.store.users().catalog());
    change(&mut catalog);
    let bytes: usize = catalog.lines().map(|line| line.len()).sum();
    if catalog.indexes.len() + catalog.aliases.len() > NAMES_MAX || bytes > CATALOG_BYTES_MAX {
        return Err(Value::error(format!(
            "ERR a store may have at most {NAMES_MAX} indexes and aliases, with {CATALOG_BYTES_MAX} bytes of definitions"
        )));
    }
    writer.store.users_mut().settings.catalog = Arc::new(catalog);
    Ok(Value::OK)
}

fn define(writer: &mut Writer<'_>, definition: &[Bytes], args: &[Bytes]) -> Answer {
    let schema = Schema::parse(definition).map_err(refusal)?;
    check_user(writer.store, writer.user, &schema, args)?;
    change(writer, |catalog| _ = catalog.indexes.insert(schema.name().clone(), schema.into()))
}

fn create(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    match writer.store.users().catalog().get(&args[1]) {
        _ if writer.database() != Database::FIRST => {
            Err(Value::error("Cannot create index on db != 0"))
        }
        Some(_) => Err(Value::error("Index already exists")),
        None => define(writer, &args[1..], args),
    }
}

fn alter(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let at = if is(&args[2], "SKIPINITIALSCAN") { 3 } else { 2 };
    if !is(&args[at], "SCHEMA") || !is(&args[at + 1], "ADD") {
        return Err(Value::error("ALTER must be followed by SCHEMA ADD"));
    }
    let schema = known(writer, &args[1], args)?;
    define(writer, &[schema.arguments(), &args[at + 2..]].concat(), args)
}

fn drop_index(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let is_option = |word: &Bytes| word.is_empty() || is(word, "DD") || is(word, "KEEPDOCS");
    if args.len() > 3 || !args[2..].iter().all(is_option) {
        return Err(Value::error(errors::SYNTAX));
    }
    let schema = known(writer, &args[1], args)?;
    if drops_documents(args) {
        if writer.store.has_lenders() {
            return Err(refusal(Error::Unsupported(
                "dropping documents within a transaction on several groups".into(),
            )));
        }
        let keys = writer.store.indexed_keys(&schema, writer.slots);
        let mut first = writer.among(Database::FIRST);
        keys.iter().for_each(|key| _ = first.remove(key));
    }
    change(writer, |catalog| {
        catalog.indexes.remove(schema.name());
        catalog.aliases.retain(|_, index| index != schema.name());
    })
}

fn set_alias(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let catalog = writer.store.users().catalog();
    if !catalog.indexes.contains_key(&args[2]) {
        return Err(Value::error("Unknown index name (or name is an alias itself)"));
    }
    if catalog.indexes.contains_key(&args[1])
        || is(&args[0], "ft.aliasadd") && catalog.aliases.contains_key(&args[1])
    {
        return Err(Value::error("Alias already exists"));
    }
    catalog
        .get(&args[1])
        .map(|former| check_user(writer.store, writer.user, former, args))
        .transpose()?;
    let (alias, index) =
        (Bytes::copy_from_slice(&args[1]), known(writer, &args[2], args)?.name().clone());
    change(writer, |catalog| _ = catalog.aliases.insert(alias, index))
}

fn remove_alias(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if !writer.store.users().catalog().aliases.contains_key(&args[1]) {
        return Err(Value::error("Alias does not exist"));
    }
    known(writer, &args[1], args)?;
    change(writer, |catalog| _ = catalog.aliases.remove(&args[1]))
}

fn list(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (store, user) = (reader.store, reader.call.user.clone());
    let visible = store
        .users()
        .catalog()
        .indexes
        .values()
        .filter(|it| check_user(store, &user, it, args).is_ok());
    Ok(Value::Set(visible.map(|it| Value::Bulk(it.name().clone())).collect()))
}

/// The index and the request of a search.
pub(crate) fn prepare<'a>(
    store: &'a Store,
    call: &RedisCall,
) -> Result<(&'a Arc<Schema>, Request), Value> {
    let name = call.args.get(1).cloned().unwrap_or_default();
    let schema =
        store.users().catalog().get(&name).ok_or_else(|| match is(&call.args[0], "ft.info") {
            true => Value::error(UNKNOWN),
            false => Value::error(format!("{}: no such index", name.escape_ascii())),
        })?;
    check_user(store, &call.user, schema, &call.args)?;
    Ok((schema, Request::parse(&call.args).map_err(refusal)?))
}

pub(crate) fn sum<'a>(all: impl Iterator<Item = &'a Found>) -> Statistics {
    let mut sum = Statistics::default();
    all.for_each(|found| sum.add(found.statistics()));
    sum
}

fn value(reply: Reply) -> Value {
    match reply {
        Reply::Simple(text) => Value::Simple(text),
        Reply::Bulk(text) => Value::Bulk(text),
        Reply::Integer(count) => Value::count(count),
        Reply::Double(number) => Value::Double(number),
        Reply::Array(items) => Value::Array(items.into_iter().map(value).collect()),
        Reply::Set(items) => Value::Set(items.into_iter().map(value).collect()),
        Reply::Map(pairs) => {
            Value::Map(pairs.into_iter().map(|(name, item)| (value(name), value(item))).collect())
        }
        _ => Value::Null,
    }
}

/// Merges the answers of all groups into the reply to a call.
pub(crate) fn finish(request: &Request, all: Vec<Found>, call: &RedisCall) -> Answer {
    let is_resp3 = call.attachment.as_ref().is_some_and(|it| it.module.is_resp3);
    let reply = request.finish(all, is_resp3).map(value).map_err(refusal)?;
    super::json::check_reply(reply.weight()).map(|()| reply)
}

fn search(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    if reader.call.attachment.as_ref().is_some_and(|it| it.module.probe.is_some()) {
        // It has gone through the log behind a write of its client. The clerk then locks the store.
        return Ok(Value::Null);
    }
    let (schema, request) = prepare(reader.store, reader.call)?;
    let find = |statistics: Option<&Statistics>| {
        reader.store.find_everywhere(
            (schema, &request, args),
            (reader.slots, reader.is_alone),
            statistics,
        )
    };
    let statistics =
        request.needs_statistics().then(|| find(None)).transpose()?.map(|all| sum(all.iter()));
    finish(&request, find(statistics.as_ref())?, reader.call)
}
