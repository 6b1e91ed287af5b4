//! COMMAND: the command table in machine-readable form.

use super::action::{ParseResult, map};
use super::spec::{Call, Spec};
use super::{Action, error};
use bytes::Bytes;
use quorate_kvserver::commands::Keys;
use quorate_kvserver::commands::glob;

use crate::limits::DESCRIBED_MAX;
use crate::resp::Value;

pub(super) const COMMANDS: &[Spec] = &[Spec::new("command", -1, "server", every)
    .flags("loading stale")
    .since("2.8.13")
    .subcommands(SUBCOMMANDS)
    .says("", "Describes every command")];

const SUBCOMMANDS: &[Spec] = &[
    sub("command|count", 2, count).says("", "Counts the commands"),
    sub("command|docs", -2, docs)
        .since("7.0.0")
        .says("[command...]", "Describes commands in human-readable form"),
    sub("command|getkeys", -3, getkeys)
        .says("command [arg...]", "Returns the keys of a command with its arguments"),
    sub("command|getkeysandflags", -3, getkeysandflags).since("7.0.0").says(
        "command [arg...]",
        "Returns the keys of a command with its arguments, and what it does with each",
    ),
    Spec::help("command|help", "server").since("5.0.0"),
    sub("command|info", -2, info).says("[command...]", "Describes commands, for programs"),
    sub("command|list", -2, list).since("7.0.0").says(
        "[FILTERBY MODULE|ACLCAT|PATTERN filter]",
        "Returns the names of commands and subcommands",
    ),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "server", run).flags("loading stale").since("2.8.13")
}

fn answer(items: impl IntoIterator<Item = Value>) -> ParseResult {
    Ok(Action::Answer(Value::Array(items.into_iter().collect())))
}

/// A description takes a thousand times the memory of its name, and names may repeat.
fn check_names(call: &Call<'_>) -> Result<(), Value> {
    match call.len() - 2 > DESCRIBED_MAX {
        true => Err(Value::error(format!(
            "ERR at most {DESCRIBED_MAX} commands can be described at once"
        ))),
        false => Ok(()),
    }
}

fn every(call: &mut Call<'_>) -> ParseResult {
    answer(call.table.all().map(describe))
}

fn count(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::count(call.table.all().len() as u64)))
}

fn info(call: &mut Call<'_>) -> ParseResult {
    if call.len() == 2 {
        return every(call);
    }
    check_names(call)?;
    answer(
        (2..call.len())
            .map(|at| call.table.by_full_name(call.arg(at)).map_or(Value::Null, describe)),
    )
}

fn list(call: &mut Call<'_>) -> ParseResult {
    let wanted: Box<dyn Fn(&Spec) -> bool> = match call.len() {
        2 => Box::new(|_| true),
        5 if call.is(2, "FILTERBY") && call.is(3, "MODULE") => Box::new(|_| false),
        5 if call.is(2, "FILTERBY") && call.is(3, "ACLCAT") => {
            let wanted = String::from_utf8_lossy(call.arg(4)).to_lowercase();
            Box::new(move |spec| spec.traits().is_in(&wanted))
        }
        5 if call.is(2, "FILTERBY") && call.is(3, "PATTERN") => {
            let pattern = call.take(4);
            Box::new(move |spec| glob::fits(&pattern, spec.name.as_bytes(), true))
        }
        _ => return Err(error::fixed(error::SYNTAX)),
    };
    let all = call.table.all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    answer(all.filter(|spec| wanted(spec)).map(|spec| Value::bulk(spec.name)))
}

/// Parses the command and arguments passed to GETKEYS or GETKEYSANDFLAGS.
fn with_keys(call: &mut Call<'_>) -> Result<(&'static Spec, Vec<Bytes>), Value> {
    let args = call.args.split_off(2);
    let spec = call.table.find(&args).map_err(|_| error::fixed("ERR Invalid command specified"))?;
    if spec.keys.is_none() {
        return Err(error::fixed("ERR The command has no key arguments"));
    }
    if !spec.takes(args.len()) {
        return Err(error::fixed("ERR Invalid number of arguments specified for command"));
    }
    Ok((spec, args))
}

fn getkeys(call: &mut Call<'_>) -> ParseResult {
    let (spec, args) = with_keys(call)?;
    let used = spec.keys.map_or(vec![], |keys| keys.uses_in(&args));
    answer(used.into_iter().map(|used| Value::Bulk(used.key.clone())))
}

fn getkeysandflags(call: &mut Call<'_>) -> ParseResult {
    let (spec, args) = with_keys(call)?;
    let used = spec.keys.map_or(vec![], |keys| keys.uses_in(&args)).into_iter();
    answer(used.map(|used| {
        Value::Array(vec![Value::Bulk(used.key.clone()), statuses(used.uses.split(' '))])
    }))
}

fn statuses<'a>(words: impl IntoIterator<Item = &'a str>) -> Value {
    let words = words.into_iter().filter(|word| !word.is_empty());
    Value::Set(words.map(|word| Value::Simple(word.to_owned().into())).collect())
}

/// Describes a command in the ten-element format that clients expect.
fn describe(spec: &Spec) -> Value {
    let fixed = spec.keys.filter(|keys| !keys.is_movable());
    let place = |place: Option<i64>| Value::Integer(place.unwrap_or(0));
    Value::Array(vec![
        Value::bulk(spec.name),
        Value::Integer(spec.arity.into()),
        statuses(spec.flags.split(' ')),
        place(fixed.map(|keys| keys.first as i64)),
        place(fixed.map(|keys| keys.last)),
        place(fixed.map(|keys| keys.step as i64)),
        Value::Set(
            spec.traits()
                .categories()
                .map(|name| Value::Simple(format!("@{name}").into()))
                .collect(),
        ),
        Value::Set(tips(spec.name).map(Value::bulk).collect()),
        Value::Set(spec.keys.map_or(vec![], |keys| key_specs(spec, keys))),
        match spec.subcommands {
            // Redis returns subcommands as an array, but an empty list as a set.
            [] => Value::Set(Vec::new()),
            subcommands => Value::Array(subcommands.iter().map(describe).collect()),
        },
    ])
}

/// Tips for cluster clients: where to send a command without keys, and how to combine the answers.
const TIPS: &[(&str, &str)] = &[
    ("config|set", "request_policy:all_nodes response_policy:all_succeeded"),
    ("dbsize", "request_policy:all_shards response_policy:agg_sum"),
    ("del", "request_policy:multi_shard response_policy:agg_sum"),
    ("exists", "request_policy:multi_shard response_policy:agg_sum"),
    ("flushall", "request_policy:all_shards response_policy:all_succeeded"),
    ("flushdb", "request_policy:all_shards response_policy:all_succeeded"),
    ("info", "nondeterministic_output request_policy:all_shards response_policy:special"),
    ("keys", "request_policy:all_shards nondeterministic_output_order"),
    ("mget", "request_policy:multi_shard"),
    ("mset", "request_policy:multi_shard response_policy:all_succeeded"),
    ("msetex", "request_policy:multi_shard response_policy:all_succeeded"),
    ("msetnx", "request_policy:multi_shard response_policy:agg_min"),
    ("ping", "request_policy:all_shards response_policy:all_succeeded"),
    ("randomkey", "request_policy:all_shards nondeterministic_output"),
    ("scan", "nondeterministic_output request_policy:special"),
    ("script|exists", "request_policy:all_shards response_policy:agg_logical_and"),
    ("script|flush", "request_policy:all_nodes response_policy:all_succeeded"),
    ("script|kill", "request_policy:all_shards response_policy:one_succeeded"),
    ("script|load", "request_policy:all_nodes response_policy:all_succeeded"),
    ("touch", "request_policy:multi_shard response_policy:agg_sum"),
    ("unlink", "request_policy:multi_shard response_policy:agg_sum"),
    ("wait", "request_policy:all_shards response_policy:agg_min"),
];

fn tips(name: &str) -> impl Iterator<Item = &'static str> {
    let tips = TIPS.iter().find(|(command, _)| *command == name).map(|(_, tips)| *tips);
    tips.into_iter().flat_map(|tips| tips.split(' '))
}

/// Builds a Redis key specification: where the key search begins, and how it finds keys.
fn key_spec(
    uses: &'static str,
    (begin, from): (&'static str, Vec<(&'static str, Value)>),
    (find, numbers): (&'static str, Vec<(&'static str, i64)>),
) -> Value {
    let numbers = numbers.into_iter().map(|(name, number)| (name, Value::Integer(number)));
    map([
        ("flags", statuses(uses.split(' '))),
        ("begin_search", map([("type", Value::bulk(begin)), ("spec", map(from))])),
        ("find_keys", map([("type", Value::bulk(find)), ("spec", map(numbers))])),
    ])
}

fn at_index(index: usize) -> (&'static str, Vec<(&'static str, Value)>) {
    ("index", vec![("index", Value::Integer(index as i64))])
}

fn at_word(word: &'static str, from: usize) -> (&'static str, Vec<(&'static str, Value)>) {
    let from = Value::Integer(from as i64);
    ("keyword", vec![("keyword", Value::bulk(word)), ("startfrom", from)])
}

fn range(last: i64, step: usize, limit: i64) -> (&'static str, Vec<(&'static str, i64)>) {
    ("range", vec![("lastkey", last), ("keystep", step as i64), ("limit", limit)])
}

/// The key specification for a range of keys with the same flags.
fn row_spec(keys: Keys, uses: &'static str) -> Value {
    let Keys { first, last, step, .. } = keys;
    match last {
        Keys::COUNTED => {
            let numbers = vec![("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)];
            key_spec(uses, at_index(first - 1), ("keynum", numbers))
        }
        // The keys are the first half of the arguments after STREAMS.
        Keys::STREAMS => key_spec(uses, at_word("STREAMS", first), range(-1, 1, 2)),
        // A positive `last` becomes relative to the first key. A negative one counts from the end.
        _ if last > 0 => key_spec(uses, at_index(first), range(last - first as i64, step, 0)),
        _ => key_spec(uses, at_index(first), range(last, step, 0)),
    }
}

fn key_specs(spec: &Spec, keys: Keys) -> Vec<Value> {
    let (first, behind) = (keys.uses[0], keys.uses[keys.uses.len() - 1]);
    let least = spec.arity.unsigned_abs() as usize;
    match keys.also {
        0 if keys.varies.is_some() => vec![row_spec(keys, "RW access update variable_flags")],
        0 if keys.uses.len() == 1 => vec![row_spec(keys, first)],
        0 => {
            let rest = Keys { first: keys.first + keys.step, ..keys };
            vec![key_spec(first, at_index(keys.first), range(0, 1, 0)), row_spec(rest, behind)]
        }
        Keys::STORED => {
            let word = |word| key_spec(first, at_word(word, least), range(0, 1, 0));
            vec![row_spec(keys, behind), word("STORE"), word("STOREDIST")]
        }
        Keys::SORTED => {
            let unknown = key_spec(first, ("unknown", vec![]), ("unknown", vec![]));
            vec![row_spec(keys, behind), unknown]
        }
        also => vec![key_spec(first, at_index(also), range(0, 1, 0)), row_spec(keys, behind)],
    }
}

fn docs(call: &mut Call<'_>) -> ParseResult {
    check_names(call)?;
    let named = (2..call.len()).filter_map(|at| call.table.by_full_name(call.arg(at)));
    let specs: Vec<&Spec> =
        if call.len() == 2 { call.table.all().collect() } else { named.collect() };
    let pairs = specs.into_iter().map(|spec| (Value::bulk(spec.name), document(spec)));
    Ok(Action::Answer(Value::Map(pairs.collect())))
}

fn document(spec: &Spec) -> Value {
    let mut pairs = vec![
        ("summary", Value::bulk(spec.summary)),
        ("since", Value::bulk(spec.since)),
        ("group", Value::bulk(spec.group)),
    ];
    let arguments: Vec<Value> = arguments(spec.syntax).into_iter().map(argument).collect();
    if !arguments.is_empty() {
        pairs.push(("arguments", Value::Array(arguments)));
    }
    if !spec.subcommands.is_empty() {
        let subs = spec.subcommands.iter().map(|sub| (Value::bulk(sub.name), document(sub)));
        pairs.push(("subcommands", Value::Map(subs.collect())));
    }
    map(pairs)
}

/// Splits a syntax string into top-level arguments: words and bracketed groups.
fn arguments(syntax: &'static str) -> Vec<&'static str> {
    let mut arguments = Vec::new();
    let mut rest = syntax.trim_start();
    while !rest.is_empty() {
        let mut depth = 0;
        let is_end = |(_, letter): &(usize, char)| {
            match letter {
                '[' | '<' => depth += 1,
                ']' | '>' => depth -= 1,
                _ => {}
            }
            depth == 0 && *letter == ' '
        };
        let end = rest.char_indices().find(is_end).map_or(rest.len(), |(at, _)| at);
        arguments.push(&rest[..end]);
        rest = rest[end..].trim_start();
    }
    arguments
}

fn argument(text: &'static str) -> Value {
    let inner =
        text.strip_prefix(['[', '<']).map_or(text, |text| text.trim_end_matches([']', '>']));
    let name = inner.trim_end_matches("...");
    let mut flags = Vec::new();
    if text.starts_with('[') {
        flags.push("optional");
    }
    if inner.ends_with("...") {
        flags.push("multiple");
    }
    let kind = if name == "key" { "key" } else { "string" };
    let mut pairs = vec![("name", Value::bulk(name)), ("type", Value::bulk(kind))];
    if kind == "key" {
        pairs.push(("key_spec_index", Value::Integer(0)));
    }
    if !flags.is_empty() {
        pairs.push(("flags", statuses(flags)));
    }
    map(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_string_splits_into_its_arguments() {
        assert!(arguments("").is_empty());
        assert_eq!(arguments("key value [NX|XX] [GET]"), ["key", "value", "[NX|XX]", "[GET]"]);
        assert_eq!(arguments("[AUTH user pass] [x...]"), ["[AUTH user pass]", "[x...]"]);
        assert_eq!(arguments("key..."), ["key..."]);
        assert_eq!(arguments("<A a|B b> [C [D]] e"), ["<A a|B b>", "[C [D]]", "e"]);
    }
}
