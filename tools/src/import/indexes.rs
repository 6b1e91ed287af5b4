//! Copies the definitions of indexes from a running server. They are read from `FT.INFO`, which every version has.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_client::Value;

use super::{
    batch::{Batch, Mode},
    error::{Done, Fatal, Stop},
    replies::{array, bytes},
    source::Source,
    target::Target,
};

/// The parameters of a vector field, by their names in `FT.INFO`.
const VECTOR: [(&str, &str); 5] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("M", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
];
const DEFINITION: [(&str, &str); 6] = [
    ("key_type", "ON"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("default_score", "SCORE"),
    ("score_field", "SCORE_FIELD"),
];

fn word(value: &Value) -> Bytes {
    if let Value::Integer(number) = value { number.to_string().into() } else { bytes(value) }
}

fn get<'a>(pairs: &'a [Value], name: &str) -> Option<&'a Value> {
    pairs.as_chunks().0.iter().find(|[key, _]| word(key) == name).map(|[_, value]| value)
}

fn renamed(pairs: &[Value], names: &[(&str, &'static str)]) -> Vec<Bytes> {
    names
        .iter()
        .filter_map(|(name, keyword)| Some([Bytes::from(*keyword), word(get(pairs, name)?)]))
        .flatten()
        .collect()
}

fn counted(keyword: Bytes, words: Vec<Bytes>) -> Vec<Bytes> {
    [vec![keyword, words.len().to_string().into()], words].concat()
}

fn field(attribute: &[Value]) -> Option<Vec<Bytes>> {
    let [_, place, _, name, _, kind, rest @ ..] = attribute else { return None };
    let own = Vec::from_iter(rest.iter().map(word));
    let own = match (&word(kind)[..], &own[..]) {
        (b"VECTOR", _) => {
            let vector = counted(word(get(rest, "algorithm")?), renamed(rest, &VECTOR));
            vector.into_iter().chain(own.into_iter().filter(|it| it == "INDEXMISSING")).collect()
        }
        (b"TAG", [_, separator, flags @ ..]) if separator.is_empty() => flags.to_vec(),
        (b"GEOSHAPE", _) => vec![],
        _ => own,
    };
    Some([vec![word(place), "AS".into(), word(name), word(kind)], own].concat())
}

/// The arguments of `FT.CREATE` behind the name.
fn definition(info: &Value) -> Option<Vec<Bytes>> {
    let (info, words) = (array(info), |list: &Value| Vec::from_iter(array(list).iter().map(word)));
    let head = array(get(info, "index_definition")?);
    let stopwords =
        get(info, "stopwords_list").map(|list| counted("STOPWORDS".into(), words(list)));
    let fields: Vec<_> =
        array(get(info, "attributes")?).iter().map(|it| field(array(it))).collect::<Option<_>>()?;
    let prefixes = counted("PREFIX".into(), words(get(head, "prefixes")?));
    Some(
        [
            renamed(head, &DEFINITION),
            prefixes,
            stopwords.unwrap_or_default(),
            vec!["SCHEMA".into()],
            fields.concat(),
        ]
        .concat(),
    )
}

fn run(target: &mut Target, command: &[Bytes]) -> Result<Value, Fatal> {
    let batch = Batch::of(Mode::Plain, &Vec::from_iter(command.iter().map(|word| &word[..])));
    Ok(target.run(&batch)?.pop().unwrap_or(Value::Null))
}

/// Runs the commands that define indexes and aliases.
pub(super) fn define(target: &mut Target, commands: impl IntoIterator<Item = Vec<Bytes>>) -> Done {
    commands.into_iter().try_for_each(|command| run(target, &command).map(drop))
}

fn names(list: &Value) -> BTreeSet<Bytes> {
    array(list).iter().map(bytes).collect()
}

/// The names of the source's indexes, or `None` if it has no search.
pub(super) fn indexes_of(source: &mut Source) -> Result<Option<BTreeSet<Bytes>>, Stop> {
    match source.ask(0, &[b"FT._LIST"]) {
        Err(Stop::Fatal(Fatal::Reply { .. })) => Ok(None),
        list => Ok(Some(names(&list?))),
    }
}

/// Gives the store the indexes of the source, and no others.
pub(super) fn copy_indexes(source: &mut Source, target: &mut Target) -> Result<(), Stop> {
    let Some(wanted) = indexes_of(source)? else { return Ok(()) };
    let present = names(&run(target, &["FT._LIST".into()])?);
    for name in wanted.union(&present) {
        let new = wanted.contains(name).then(|| source.ask(0, &[b"FT.INFO", name])).transpose()?;
        let old = present
            .contains(name)
            .then(|| run(target, &["FT.INFO".into(), name.clone()]))
            .transpose()?;
        let [new, old] = [new, old].map(|info| definition(&info?));
        if new != old {
            let drop = old.map(|_| vec!["FT.DROPINDEX".into(), name.clone()]);
            define(
                target,
                drop.into_iter()
                    .chain(new.map(|it| [vec!["FT.CREATE".into(), name.clone()], it].concat())),
            )?;
        }
    }
    Ok(())
}
