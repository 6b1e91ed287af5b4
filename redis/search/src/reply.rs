//! Merges what the groups have found into the reply that Redis gives.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    Error, Found, Request, Schema,
    aggregation::{self, Cells, weight},
    cell::{Cell, digits},
    error::check,
    finding::Rank,
    limits::RESULT_BYTES_MAX,
    request::Purpose,
    schema::{FLAGS, Field, Kind},
};

/// The number of hash slots, for the progress of a new index.
const SLOTS: f64 = 16_384.0;

/// A reply, in the types of RESP3.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the protocol defines them")]
pub enum Reply {
    Null,
    Simple(Bytes),
    Bulk(Bytes),
    Integer(u64),
    Double(f64),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
}

/// A status, unless the text has several lines.
fn word(text: impl AsRef<[u8]>) -> Reply {
    let text = Bytes::copy_from_slice(text.as_ref());
    if text.iter().any(|it| b"\r\n".contains(it)) { Reply::Bulk(text) } else { Reply::Simple(text) }
}

fn map<'a>(pairs: impl IntoIterator<Item = (&'a str, Reply)>) -> Reply {
    Reply::Map(pairs.into_iter().map(|(name, value)| (word(name), value)).collect())
}

fn of_cell(cell: Cell) -> Reply {
    match cell {
        Cell::Null => Reply::Null,
        Cell::List(items) => Reply::Array(items.into_iter().map(of_cell).collect()),
        cell => Reply::Bulk(cell.text()),
    }
}

fn of_cells(cells: Cells) -> Reply {
    Reply::Map(cells.into_iter().map(|(name, cell)| (Reply::Bulk(name), of_cell(cell))).collect())
}

/// RESP2 has the parts of all results in one array, without their names.
fn results(
    total: u64,
    rows: impl Iterator<Item = Vec<(&'static str, Reply)>>,
    is_resp3: bool,
) -> Reply {
    if !is_resp3 {
        return Reply::Array(
            [Reply::Integer(total)].into_iter().chain(rows.flatten().map(|it| it.1)).collect(),
        );
    }
    let none = || Reply::Array(vec![]);
    let rows = rows.map(|parts| map(parts.into_iter().chain([("values", none())])));
    map([
        ("attributes", none()),
        ("total_results", Reply::Integer(total)),
        ("format", word("STRING")),
        ("results", Reply::Array(rows.collect())),
        ("warning", none()),
    ])
}

impl Request {
    /// Returns the reply, given the answers of all groups.
    ///
    /// # Errors
    /// An expression fails, or the results exceed a limit.
    pub fn finish(&self, mut all: Vec<Found>, is_resp3: bool) -> Result<Reply, Error> {
        let mut rows = Vec::from_iter(all.iter_mut().flat_map(|it| std::mem::take(&mut it.rows)));
        let mut total = all.iter().map(|it| it.total).sum();
        if let Some((wanted, _)) = &self.nearest {
            rows.sort_by(|(one, _), (other, _)| {
                one.distance.total_cmp(&other.distance).then_with(|| one.key.cmp(&other.key))
            });
            rows.truncate(*wanted);
            total = rows.len() as u64;
        }
        rows.sort_by(|(one, _), (other, _)| {
            one.order(other, self).then_with(|| one.key.cmp(&other.key))
        });
        match &self.purpose {
            Purpose::Search => {
                let rows = Vec::from_iter(rows.into_iter().skip(self.skipped).take(self.count));
                check(
                    "The size of the results",
                    rows.iter().map(|it| it.0.key.len() + weight(&it.1)).sum(),
                    RESULT_BYTES_MAX,
                )?;
                Ok(results(
                    total,
                    rows.into_iter().map(|(rank, cells)| self.result(rank, cells)),
                    is_resp3,
                ))
            }
            Purpose::Aggregate(steps, _) => {
                let (total, rows) =
                    aggregation::run(steps, rows.into_iter().map(|it| it.1).collect())?;
                let reply = results(
                    total as u64,
                    rows.into_iter().map(|it| vec![("extra_attributes", of_cells(it))]),
                    is_resp3,
                );
                // The first page has all rows, so no node keeps a cursor.
                Ok(if self.has_cursor {
                    Reply::Array(vec![reply, Reply::Integer(0)])
                } else {
                    reply
                })
            }
            Purpose::Tags(_) => Ok(Reply::Set(
                BTreeSet::from_iter(all.into_iter().flat_map(|it| it.words))
                    .into_iter()
                    .map(Reply::Bulk)
                    .collect(),
            )),
            Purpose::Info => {
                Ok(info(&Schema::parse(all.first().map_or(&[], |it| &it.words))?, &all, is_resp3))
            }
        }
    }

    fn result(&self, rank: Rank<Bytes>, cells: Cells) -> Vec<(&'static str, Reply)> {
        let sort_key = || match &rank.sort {
            Cell::Null => Reply::Null,
            Cell::Number(number) => Reply::Bulk(format!("#{}", digits(*number)).into()),
            cell => Reply::Bulk([b"$", &cell.text()[..]].concat().into()),
        };
        let has_content = self.loads.as_ref().is_none_or(|it| !it.is_empty());
        let parts = [
            Some(("id", Reply::Bulk(rank.key.clone()))),
            self.shows_scores.then_some(("score", Reply::Double(rank.score))),
            self.shows_sort_keys.then(|| ("sortkey", sort_key())),
            has_content.then(|| ("extra_attributes", of_cells(cells))),
        ];
        parts.into_iter().flatten().collect()
    }
}

fn attribute(field: &Field, is_resp3: bool) -> Reply {
    let (kind, own) = match &field.kind {
        Kind::Text(weight) => ("TEXT", vec![("WEIGHT", Reply::Double(*weight))]),
        Kind::Tag(separator) => ("TAG", vec![("SEPARATOR", word(separator.as_slice()))]),
        Kind::Number => ("NUMERIC", vec![]),
        Kind::Point => ("GEO", vec![]),
        Kind::Shape => ("GEOSHAPE", vec![]),
        Kind::Vector(shape) => {
            let own = [
                ("algorithm", word(shape.algorithm)),
                ("data_type", word(shape.element.0)),
                ("dim", Reply::Integer(shape.dimensions as u64)),
                ("distance_metric", word(shape.metric)),
            ];
            (
                "VECTOR",
                own.into_iter()
                    .chain(shape.tuning.iter().map(|it| (it.0, Reply::Integer(it.1 as u64))))
                    .collect(),
            )
        }
    };
    let pairs = [
        ("identifier", word(&field.place.text)),
        ("attribute", word(&field.name)),
        ("type", word(kind)),
    ]
    .into_iter()
    .chain(own);
    let flags = FLAGS.into_iter().filter(|it| field.has(it) && *it != "PHONETIC").map(word);
    match is_resp3 {
        true => map(pairs.chain([("flags", Reply::Array(flags.collect()))])),
        false => {
            Reply::Array(pairs.flat_map(|(name, value)| [word(name), value]).chain(flags).collect())
        }
    }
}

fn info(schema: &Schema, all: &[Found], is_resp3: bool) -> Reply {
    let sum = |part: fn(&Found) -> u64| all.iter().map(part).sum::<u64>();
    let (documents, misfits, unread) =
        (sum(|it| it.total), sum(|it| it.misfits), sum(|it| it.local.1));
    let definition = [
        Some(("key_type", word(if schema.is_json { "JSON" } else { "HASH" }))),
        Some(("prefixes", Reply::Array(schema.prefixes().iter().map(word).collect()))),
        schema.filter.as_ref().map(|it| ("filter", word(&it.0))),
        (schema.language.0 != "english").then(|| ("default_language", word(schema.language.0))),
        schema.language_field.as_ref().map(|it| ("language_field", word(it))),
        Some(("default_score", Reply::Double(schema.score))),
        schema.score_field.as_ref().map(|it| ("score_field", word(&it.text))),
    ];
    let stopwords =
        || Reply::Array(schema.stopwords.iter().map(|it| Reply::Bulk(it.clone().into())).collect());
    let pairs = [
        ("index_name", word(schema.name())),
        ("index_options", Reply::Array(schema.options.iter().map(word).collect())),
        ("index_definition", map(definition.into_iter().flatten())),
        (
            "attributes",
            Reply::Array(schema.fields.iter().map(|it| attribute(it, is_resp3)).collect()),
        ),
        ("num_docs", Reply::Integer(documents)),
        ("max_doc_id", Reply::Integer(documents)),
        (
            "total_index_memory_sz_mb",
            Reply::Double(sum(|it| it.local.0) as f64 / f64::from(1 << 20)),
        ),
        ("hash_indexing_failures", Reply::Integer(misfits)),
        ("indexing", Reply::Integer((unread > 0).into())),
        ("percent_indexed", Reply::Double(1.0 - unread as f64 / SLOTS)),
        ("Index Errors", map([("indexing failures", Reply::Integer(misfits))])),
    ];
    map(pairs.into_iter().chain(schema.has_own_stopwords.then(|| ("stopwords_list", stopwords()))))
}
