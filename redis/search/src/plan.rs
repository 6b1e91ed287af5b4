//! A query in the terms of one index, and the documents that match it.
//!
//! The most selective clause of an intersection goes first, and the others only test its documents. So a query costs about as
//! much as that clause has matches, however large the index is.

use std::{ops::RangeInclusive, rc::Rc};

use bytes::Bytes;
use roaring::{MultiOps, RoaringBitmap};

use crate::{
    Error, Index, Request,
    columns::{GAP, Numbers, Terms, sorted},
    error::{check, shown},
    limits::{LOOKUPS_MAX, MATCHES_MAX, SCANS_MAX},
    query::{Attributes, Probe, Query},
    schema::{Field, Kind},
    text::Pattern,
};

/// The radius of the Earth in Redis, in metres.
const EARTH: f64 = 6_372_797.560_856;
/// A shorter prefix matches nothing, as in Redis.
const PREFIX_BYTES_MIN: usize = 2;

/// The distance of a document from a vector.
pub(crate) type Measure<'a> = Rc<dyn Fn(u32) -> Option<f64> + 'a>;

/// A word or a list of tags: for each field, its number and the sorted numbers of the terms that match.
pub(crate) type Forms = Rc<[(usize, Vec<u32>)]>;

pub(crate) enum Plan<'a> {
    Everything,
    All(Vec<Plan<'a>>),
    Any(Vec<Plan<'a>>),
    Not(Box<Plan<'a>>),
    /// Everything. The inner plan only adds to scores.
    Optional(Box<Plan<'a>>),
    Terms(Forms),
    /// Words with at most this many others between them, and whether they are in order. It only tests documents.
    Close(Vec<Forms>, usize, bool),
    /// With a circle, the range is that of its latitudes.
    Range(&'a Numbers, RangeInclusive<f64>, Option<[f64; 3]>),
    Near(Measure<'a>, f64),
    Among(RoaringBitmap),
}

/// What a part of a query takes from the parts around it.
#[derive(Clone)]
struct Context {
    /// The text fields to search.
    fields: Rc<[usize]>,
    attributes: Attributes,
    is_negated: bool,
}

/// Turns a query into a plan.
pub(crate) struct Planner<'a> {
    index: &'a Index,
    request: &'a Request,
    lookups: usize,
    /// The words that add to a score, with their weights. They are the same in every group.
    pub(crate) scored: Vec<(Forms, f64)>,
    /// The distances that the results have: the name, the measure and the greatest value.
    pub(crate) distances: Vec<(Bytes, Measure<'a>, f64)>,
}

const NOTHING: Plan<'_> = Plan::Any(vec![]);

/// The distance of two points along the surface, in metres.
pub(crate) fn metres(one: [f64; 2], other: [f64; 2]) -> f64 {
    let [north, east] = [0, 1].map(|at| libm::sin((other[at] - one[at]).to_radians() / 2.0));
    let narrowing = libm::cos(one[0].to_radians()) * libm::cos(other[0].to_radians());
    2.0 * EARTH * libm::asin((north * north + narrowing * east * east).sqrt().min(1.0))
}

impl<'a> Planner<'a> {
    pub(crate) fn plan(
        index: &'a Index,
        request: &'a Request,
    ) -> Result<(Planner<'a>, Plan<'a>), Error> {
        let mut planner = Planner { index, request, lookups: 0, scored: vec![], distances: vec![] };
        let texts =
            index.schema.fields.iter().enumerate().filter(|it| matches!(it.1.kind, Kind::Text(_)));
        let fields = texts.map(|it| it.0).collect();
        let plan = planner.resolve(
            &request.query,
            &Context { fields, attributes: request.attributes, is_negated: false },
        )?;
        Ok((planner, plan.unwrap_or(NOTHING)))
    }

    pub(crate) fn measure(&mut self, probe: &Probe, radius: f64) -> Result<Measure<'a>, Error> {
        let index = self.index;
        let found = index
            .schema
            .field(&probe.field)
            .map(|(at, field)| (&field.kind, &index.columns[at].vectors));
        let Some((Kind::Vector(shape), Some(vectors))) = found else {
            return Err(Error::VectorField(shown(&probe.field)));
        };
        let measure: Measure<'a> = vectors.measure(&shape.decode(&probe.blob)?).into();
        self.distances.extend(probe.name.clone().map(|name| (name, measure.clone(), radius)));
        Ok(measure)
    }

    /// As in Redis, a clause on a field that is unknown or of another type matches nothing.
    fn field(&self, name: &[u8], is_of_type: fn(&Kind) -> bool) -> Option<(usize, &'a Field)> {
        self.index
            .schema
            .field(name)
            .filter(|(_, field)| is_of_type(&field.kind) && !field.has("NOINDEX"))
    }

    fn matching(&mut self, at: usize, pattern: &Pattern) -> Result<Vec<u32>, Error> {
        let field = &self.index.schema.fields[at];
        let terms = match pattern {
            Pattern::Prefix(start) if start.len() < PREFIX_BYTES_MIN => vec![],
            Pattern::Word(text) if text.is_empty() && !field.has("INDEXEMPTY") => {
                return Err(Error::Empty(shown(&field.name)));
            }
            _ => self.index.columns[at].terms.matching(pattern),
        };
        self.lookups += 1;
        check("The number of words in a query times its fields", self.lookups, LOOKUPS_MAX)
            .map(|()| terms)
    }

    fn word(&mut self, pattern: &Pattern, context: &Context) -> Result<Forms, Error> {
        let schema = &self.index.schema;
        let unsupported = |what: &str| Err(Error::Unsupported(what.to_owned()));
        let language = self.request.language.unwrap_or(schema.language);
        let mut forms = vec![];
        for &at in context.fields.iter() {
            let (field, is_word) = (&schema.fields[at], matches!(pattern, Pattern::Word(_)));
            if is_word && context.attributes.is_phonetic.unwrap_or(field.has("PHONETIC")) {
                return unsupported("PHONETIC matching: add `=>{$phonetic: false}`");
            } else if language.0 == "chinese" {
                return unsupported("text queries in chinese");
            } else if is_word
                && !field.has("NOSTEM")
                && (language.1.is_none()
                    || language.0 != schema.language.0
                    || schema.language_field.is_some())
            {
                return unsupported(
                    "stems in this LANGUAGE, or with a LANGUAGE_FIELD: add VERBATIM",
                );
            }
            forms.push((at, self.matching(at, pattern)?));
        }
        let forms = Forms::from(forms);
        self.scored.extend(
            (!context.is_negated)
                .then(|| (forms.clone(), context.attributes.weight.unwrap_or(1.0))),
        );
        Ok(forms)
    }

    fn is_stopword(&self, word: &[u8]) -> bool {
        self.request.drops_stopwords && self.index.schema.stopwords.contains(word)
    }

    /// Returns `None` for a query that has only stopwords. It is left out of the query around it.
    fn resolve(&mut self, query: &Query, context: &Context) -> Result<Option<Plan<'a>>, Error> {
        let index = self.index;
        Ok(Some(match query {
            Query::Everything => Plan::Everything,
            Query::All(parts) | Query::Any(parts) => {
                let plans = parts.iter().filter_map(|it| self.resolve(it, context).transpose());
                let plans = plans.collect::<Result<Vec<_>, _>>()?;
                match query {
                    _ if plans.is_empty() => return Ok(None),
                    Query::Any(_) => Plan::Any(plans),
                    _ => intersection(plans, context.attributes, index),
                }
            }
            Query::Not(inner) => {
                let inner =
                    self.resolve(inner, &Context { is_negated: true, ..context.clone() })?;
                return Ok(inner.map(|it| Plan::Not(it.into())));
            }
            Query::Optional(inner) => {
                return Ok(self.resolve(inner, context)?.map(|it| Plan::Optional(it.into())));
            }
            Query::With(own, inner) => {
                let outer = context.attributes;
                let attributes = Attributes {
                    weight: Some(own.weight.unwrap_or(1.0) * outer.weight.unwrap_or(1.0)),
                    slop: own.slop.or(outer.slop),
                    is_in_order: own.is_in_order.or(outer.is_in_order),
                    is_phonetic: own.is_phonetic.or(outer.is_phonetic),
                };
                return self.resolve(inner, &Context { attributes, ..context.clone() });
            }
            Query::In(names, inner) => {
                let fields = context
                    .fields
                    .iter()
                    .copied()
                    .filter(|at| names.contains(&index.schema.fields[*at].name));
                return self
                    .resolve(inner, &Context { fields: fields.collect(), ..context.clone() });
            }
            Query::Word(pattern) => Plan::Terms(match pattern.folded() {
                Pattern::Word(word) if self.is_stopword(&word) => return Ok(None),
                Pattern::Word(word) if self.request.is_verbatim => {
                    self.word(&Pattern::Exact(word), context)?
                }
                pattern => self.word(&pattern, context)?,
            }),
            Query::Phrase(words) if words.is_empty() => {
                Plan::Terms(self.word(&Pattern::Word(vec![]), context)?)
            }
            Query::Phrase(words) => {
                let words = Vec::from_iter(
                    words.iter().filter(|it| !self.is_stopword(it)).cloned().map(Pattern::Exact),
                );
                let plans: Vec<_> = words
                    .iter()
                    .map(|it| self.word(it, context).map(Plan::Terms))
                    .collect::<Result<_, _>>()?;
                let attributes =
                    Attributes { slop: Some(0), is_in_order: Some(true), ..context.attributes };
                return Ok((!plans.is_empty()).then(|| intersection(plans, attributes, index)));
            }
            Query::Tags(name, tags) => {
                let Some((at, field)) = self.field(name, |it| matches!(it, Kind::Tag(_))) else {
                    return Ok(Some(NOTHING));
                };
                let mut terms = vec![];
                for tag in tags {
                    terms.extend(self.matching(
                        at,
                        &if field.has("CASESENSITIVE") { tag.clone() } else { tag.folded() },
                    )?);
                }
                terms.sort_unstable();
                terms.dedup();
                Plan::Terms([(at, terms)].into())
            }
            Query::Range(name, range) => {
                let field = self.field(name, |it| matches!(it, Kind::Number));
                field.map_or(NOTHING, |(at, _)| {
                    Plan::Range(&index.columns[at].numbers, range.clone(), None)
                })
            }
            Query::Circle(name, circle @ [latitude, _, radius]) => {
                let reach = (radius / EARTH).to_degrees() * 1.001;
                let (field, band) = (
                    self.field(name, |it| matches!(it, Kind::Point)),
                    latitude - reach..=latitude + reach,
                );
                field.map_or(NOTHING, |(at, _)| {
                    Plan::Range(&index.columns[at].numbers, band, Some(*circle))
                })
            }
            Query::Near(probe, radius) => Plan::Near(self.measure(probe, *radius)?, *radius),
            Query::Missing(name) => {
                match index.schema.field(name).filter(|it| it.1.has("INDEXMISSING")) {
                    Some((at, _)) => Plan::Among(index.columns[at].missing.clone()),
                    None => {
                        return Err(Error::FieldOption("ismissing", shown(name), "INDEXMISSING"));
                    }
                }
            }
        }))
    }
}

/// The terms of a plan that stands for one word of a text.
fn forms_of(plan: &Plan<'_>, index: &Index) -> Option<Forms> {
    match plan {
        Plan::Terms(forms)
            if forms.iter().all(|it| matches!(index.schema.fields[it.0].kind, Kind::Text(_))) =>
        {
            Some(forms.clone())
        }
        Plan::Any(plans) => Some(
            plans.iter().map(|it| forms_of(it, index)).collect::<Option<Vec<_>>>()?.concat().into(),
        ),
        _ => None,
    }
}

fn intersection<'a>(
    mut plans: Vec<Plan<'a>>,
    Attributes { slop, is_in_order, .. }: Attributes,
    index: &Index,
) -> Plan<'a> {
    if slop.is_some() || is_in_order == Some(true) {
        let words = Vec::from_iter(plans.iter().filter_map(|it| forms_of(it, index)));
        plans
            .extend((words.len() > 1).then(|| {
                Plan::Close(words, slop.unwrap_or(usize::MAX), is_in_order == Some(true))
            }));
    }
    Plan::All(plans)
}

/// Whether one field of a document has these words close enough.
fn are_close(
    words: &[Forms],
    slop: usize,
    is_in_order: bool,
    (at, terms): (usize, &[u32]),
) -> bool {
    let is = |word: &Forms, term: &u32| {
        word.iter().any(|it| it.0 == at && it.1.binary_search(term).is_ok())
    };
    let span_max = slop.saturating_add(words.len());
    terms.split(|it| *it == GAP).any(|text| {
        // In order: the latest start of a run through each word. Otherwise: each word's last place.
        let mut places: Vec<Option<usize>> = vec![None; words.len()];
        text.iter().enumerate().any(|(place, term)| {
            for (number, _) in words.iter().enumerate().rev().filter(|it| is(it.1, term)) {
                places[number] =
                    if is_in_order && number > 0 { places[number - 1] } else { Some(place) };
            }
            let start = if is_in_order {
                places[words.len() - 1]
            } else {
                places.iter().copied().min().flatten()
            };
            start.is_some_and(|start| place - start < span_max)
        })
    })
}

impl Plan<'_> {
    /// The clauses that look up values.
    fn leaves<'p>(&'p self, found: &mut Vec<&'p Self>) {
        match self {
            Plan::All(plans) | Plan::Any(plans) => plans.iter().for_each(|it| it.leaves(found)),
            Plan::Not(plan) | Plan::Optional(plan) => plan.leaves(found),
            Plan::Terms(_) | Plan::Range(..) => found.push(self),
            _ => {}
        }
    }

    /// Refuses a plan with many clauses that each match much. It counts only what is the same on all replicas.
    pub(crate) fn check_work(&self, index: &Index, hidden: &RoaringBitmap) -> Result<(), Error> {
        let (documents, mut leaves) = (index.all.difference_len(hidden) as usize, vec![]);
        self.leaves(&mut leaves);
        let most = MATCHES_MAX.max(SCANS_MAX * documents);
        if leaves.len() * documents <= most {
            return Ok(());
        }
        let mut sums = leaves.into_iter().scan(0, |sum, leaf| {
            *sum += match leaf {
                Plan::Range(numbers, range, _) => {
                    numbers.between(range).filter(|id| !hidden.contains(*id)).count()
                }
                _ => leaf.matches(index, None).difference_len(hidden) as usize,
            };
            Some(*sum)
        });
        sums.try_for_each(|sum| check("The sum of the matches of a query's clauses", sum, most))
    }

    /// About the work of finding its matches, if that is below `cap`. Counting takes no longer than that.
    fn cost(&self, index: &Index, cap: u64) -> u64 {
        match self {
            Plan::All(plans) => plans.iter().fold(cap, |cap, it| it.cost(index, cap)),
            Plan::Any(plans) => plans.iter().fold(0, |sum, it| sum + it.cost(index, cap - sum)),
            Plan::Terms(forms) => {
                forms.iter().map(|(at, terms)| index.columns[*at].terms.count(terms)).sum()
            }
            Plan::Range(numbers, range, _) => {
                numbers.between(range).take(cap as usize).count() as u64
            }
            Plan::Among(ids) => ids.len(),
            _ => cap,
        }
        .min(cap)
    }

    /// The versions that match, among all or `within` some.
    pub(crate) fn matches(&self, index: &Index, within: Option<&RoaringBitmap>) -> RoaringBitmap {
        let candidates = within.unwrap_or(&index.all);
        let tested = |test: &dyn Fn(u32) -> bool| {
            RoaringBitmap::from_sorted_iter(candidates.iter().filter(|id| test(*id)))
                .unwrap_or_default()
        };
        let terms = |at: usize| -> &Terms { &index.columns[at].terms };
        match self {
            _ if candidates.is_empty() => RoaringBitmap::new(),
            Plan::Everything | Plan::Optional(_) => candidates.clone(),
            Plan::All(plans) => {
                let (mut cap, most) = (256, candidates.len());
                while cap < most && self.cost(index, cap) == cap {
                    cap *= 8;
                }
                let mut plans = Vec::from_iter(plans);
                // The clauses that only test documents are the slowest.
                plans.sort_by_cached_key(|it| {
                    (matches!(it, Plan::Close(..) | Plan::Near(..)), it.cost(index, cap))
                });
                let found = plans
                    .into_iter()
                    .fold(None, |found, it| Some(it.matches(index, found.as_ref().or(within))));
                found.unwrap_or_default()
            }
            Plan::Any(plans) => plans
                .iter()
                .fold(RoaringBitmap::new(), |found, it| found | it.matches(index, within)),
            Plan::Not(plan) => candidates - plan.matches(index, within),
            Plan::Terms(forms) => {
                forms.iter().map(|(at, numbers)| terms(*at).find(numbers, within)).union()
            }
            Plan::Close(words, slop, is_in_order) => tested(&|id| {
                words[0]
                    .iter()
                    .any(|(at, _)| are_close(words, *slop, *is_in_order, (*at, terms(*at).of(id))))
            }),
            Plan::Range(numbers, range, circle) => {
                let fits = |id: u32| match circle {
                    None => numbers.of(id).iter().any(|it| range.contains(it)),
                    Some([centre @ .., radius]) => numbers
                        .of(id)
                        .as_chunks()
                        .0
                        .iter()
                        .any(|it| metres(*centre, *it) <= *radius),
                };
                match within.is_some_and(|it| self.cost(index, it.len()) == it.len()) {
                    true => tested(&fits),
                    false => {
                        sorted(
                            numbers
                                .between(range)
                                .filter(|id| circle.is_none() || fits(*id))
                                .collect(),
                        ) & candidates
                    }
                }
            }
            Plan::Near(measure, radius) => {
                tested(&|id| measure(id).is_some_and(|it| it <= *radius))
            }
            Plan::Among(ids) => ids & candidates,
        }
    }
}
