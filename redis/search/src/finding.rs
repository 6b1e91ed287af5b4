//! One group's part of the answer to a request.

use std::cmp::Ordering;

use bytes::Bytes;
use quorate_json::Work;
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};

use crate::{
    Document, Error, Index, Request, Statistics,
    aggregation::{Cells, set, weight},
    cell::Cell,
    document::{self, sort_text},
    error::{check, shown},
    limits::{RESULT_BYTES_MAX, RESULTS_MAX},
    plan::{Plan, Planner},
    request::Purpose,
    schema::{Kind, Place},
};

/// The part of a store that a request sees.
pub trait Scope {
    /// The hash slots: sorted, inclusive ranges.
    fn slots(&self) -> &[(u16, u16)];

    /// Keys in them that do not count.
    fn hidden_keys(&self) -> &[Bytes];

    /// The hash slot of a key.
    fn slot_of(&self, key: &[u8]) -> u16;

    /// Gives `read` the value of a key that the index has.
    fn read(&self, key: &[u8], read: &mut dyn FnMut(&dyn Document));
}

/// A match. `K` is its key, or its id until that is needed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rank<K> {
    pub(crate) key: K,
    pub(crate) score: f64,
    pub(crate) distance: f64,
    pub(crate) sort: Cell,
}

impl<K> Rank<K> {
    /// The order of the results, but for their keys.
    pub(crate) fn order(&self, other: &Self, request: &Request) -> Ordering {
        let first = match &request.sort {
            Some((_, is_descending)) => self.sort.order(&other.sort, *is_descending),
            None if matches!(request.purpose, Purpose::Search) => {
                other.score.total_cmp(&self.score)
            }
            None => Ordering::Equal,
        };
        first.then(self.distance.total_cmp(&other.distance))
    }
}

/// What one group has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Found {
    pub(crate) statistics: Statistics,
    pub(crate) total: u64,
    pub(crate) rows: Vec<(Rank<Bytes>, Cells)>,
    /// The definition of the index, or the tags of a field.
    pub(crate) words: Vec<Bytes>,
    pub(crate) misfits: u64,
    /// The memory of the index, and the hash slots that it has yet to read. Replicas differ in both.
    pub(crate) local: (u64, u64),
}

impl Found {
    /// The counts for the scores.
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Whether the index has yet to read some hash slots.
    pub fn is_partial(&self) -> bool {
        self.local.1 > 0
    }

    /// Adds what only this replica knows: the memory of the index, and how many hash slots it has yet to read.
    pub fn set_local(&mut self, bytes: u64, unread_slots: u64) {
        self.local = (bytes, unread_slots);
    }
}

/// The least `count` items, in no order. It holds twice as many at most.
fn least<T>(
    items: impl Iterator<Item = T>,
    count: usize,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    let (mut kept, mut has_bound) = (vec![], false);
    let cut = |kept: &mut Vec<T>| {
        kept.select_nth_unstable_by(count - 1, &order);
        kept.truncate(count);
    };
    for item in items.take_while(|_| count > 0) {
        if !has_bound || order(&item, &kept[count - 1]).is_lt() {
            kept.push(item);
        }
        if kept.len() >= count.saturating_mul(2) {
            cut(&mut kept);
            has_bound = true;
        }
    }
    if kept.len() > count {
        cut(&mut kept);
    }
    kept
}

/// All ids, taken from several stretches in turn. Memory delivers several streams of vectors faster than one.
fn interleaved(ids: &RoaringBitmap) -> impl Iterator<Item = u32> {
    const STREAMS: usize = 4;
    let length = (ids.len() as usize).div_ceil(STREAMS);
    let mut streams: [_; STREAMS] =
        std::array::from_fn(|at| ids.iter().skip(at * length).take(length));
    (0..length * STREAMS).filter_map(move |turn| streams[turn % STREAMS].next())
}

/// Where a value of the results comes from.
enum Source {
    Key,
    Score,
    Distance(usize),
    /// A field as it sorts.
    Sorted(usize),
    /// With whether it is a number.
    Stored(Place, bool),
}

struct Finder<'a> {
    index: &'a Index,
    request: &'a Request,
    scope: &'a dyn Scope,
    planner: Planner<'a>,
    work: Work,
}

impl Finder<'_> {
    fn stored(&self, name: &Bytes) -> Option<Source> {
        let schema = &self.index.schema;
        let field = schema.field(name).map(|it| it.1);
        let place = field.map(|it| it.place.clone()).or_else(|| {
            Place::new(name, schema.is_json)
                .ok()
                .filter(|_| !schema.is_json || name.starts_with(b"$"))
        });
        Some(Source::Stored(place?, field.is_some_and(|it| matches!(it.kind, Kind::Number))))
    }

    /// A value that no document stores.
    fn computed(&self, name: &[u8]) -> Option<Source> {
        match name {
            b"__key" => Some(Source::Key),
            b"__score" if self.request.shows_scores => Some(Source::Score),
            _ => self.planner.distances.iter().position(|it| it.0 == name).map(Source::Distance),
        }
    }

    fn sorted(&self, name: &Bytes) -> Result<Source, Error> {
        let field = || self.index.schema.field(name).map(|it| Source::Sorted(it.0));
        self.computed(name).or_else(field).ok_or_else(|| Error::Property(shown(name)))
    }

    /// Returns `None` if the document has no such value. Without a document, it is read if need be.
    fn value(
        &self,
        source: &Source,
        rank: &Rank<u32>,
        document: Option<&dyn Document>,
    ) -> Option<Cell> {
        let (id, index) = (rank.key, self.index);
        match (source, document) {
            (Source::Key, _) => Some(Cell::of_text(index.key(id))),
            (Source::Score, _) => Some(Cell::Number(rank.score)),
            (Source::Distance(at), _) => {
                let (_, measure, radius) = &self.planner.distances[*at];
                measure(id).filter(|it| it <= radius).map(Cell::Number)
            }
            (Source::Sorted(at), _) if matches!(index.schema.fields[*at].kind, Kind::Number) => {
                index.columns[*at].numbers.of(id).first().copied().map(Cell::Number)
            }
            (Source::Sorted(at), _)
                if let Some(Some(text)) = index.columns[*at].sort_texts.get(id as usize) =>
            {
                Some(Cell::Text(text.clone()))
            }
            (_, None) => {
                let mut value = None;
                self.scope.read(index.key(id), &mut |document| {
                    value = self.value(source, rank, Some(document))
                });
                value
            }
            (Source::Sorted(at), Some(document)) => {
                let field = &index.schema.fields[*at];
                let cell = document::cell(&field.place, document, false, &self.work)
                    .filter(|it| *it != Cell::Null)?;
                Some(Cell::Text(sort_text(field, &cell.text())))
            }
            (Source::Stored(place, is_number), Some(document)) => {
                let cell = document::cell(place, document, self.request.dialect > 2, &self.work)?;
                let is_converted = *is_number && !matches!(self.request.purpose, Purpose::Search);
                Some(cell.number().filter(|_| is_converted).map_or(cell, Cell::Number))
            }
        }
    }

    /// The named values of each result, before those of the whole document.
    fn sources(&self) -> Result<Vec<(Bytes, Source)>, Error> {
        let (request, is_search) = (self.request, matches!(self.request.purpose, Purpose::Search));
        let is_wanted = |name: &Bytes| {
            !is_search
                || request
                    .loads
                    .as_ref()
                    .is_none_or(|all| all.iter().any(|it| it.0 == name && it.1 == name))
        };
        let score = (request.shows_scores && !is_search).then(|| Bytes::from_static(b"__score"));
        let computed =
            self.planner.distances.iter().map(|it| it.0.clone()).chain(score).filter(is_wanted);
        let sort = request
            .sort
            .iter()
            .map(|it| &it.0)
            .filter(|it| is_wanted(it))
            .map(|it| (it.clone(), it.clone()));
        let loads = computed
            .map(|it| (it.clone(), it))
            .chain(sort)
            .chain(request.loads.iter().flatten().cloned());
        let mut sources: Vec<(Bytes, Source)> = vec![];
        for (from, name) in loads {
            let source = self
                .computed(&from)
                .or_else(|| self.stored(&from))
                .filter(|_| sources.iter().all(|it| it.0 != name));
            sources.extend(source.map(|it| (name, it)));
        }
        if let Purpose::Aggregate(_, inputs) = &request.purpose {
            let is_loaded = |name: &Bytes| {
                request.loads.iter().flatten().any(|it| it.1 == name)
                    || request.loads.is_none() && !self.index.schema.is_json
            };
            for name in
                inputs.iter().filter(|it| !is_loaded(it) || self.index.schema.field(it).is_some())
            {
                if sources.iter().all(|it| it.0 != name) {
                    sources.push((name.clone(), self.sorted(name)?));
                }
            }
        }
        Ok(sources)
    }

    fn rows(&self, ranks: Vec<Rank<u32>>) -> Result<Vec<(Rank<Bytes>, Cells)>, Error> {
        let (sources, is_whole, mut bytes) = (self.sources()?, self.request.loads.is_none(), 0);
        let reads = is_whole || sources.iter().any(|it| matches!(it.1, Source::Stored(..)));
        let row = |rank: Rank<u32>| {
            let (key, mut cells) = (Bytes::copy_from_slice(self.index.key(rank.key)), Cells::new());
            let mut fill = |document: Option<&dyn Document>| {
                let values = sources.iter().filter_map(|(name, source)| {
                    Some((name.clone(), self.value(source, &rank, document)?))
                });
                // One path may be returned under many names.
                cells.extend(values.take_while(|it| {
                    bytes += it.0.len() + it.1.weight();
                    bytes <= RESULT_BYTES_MAX
                }));
                let (named, whole) = (
                    cells.len(),
                    document
                        .filter(|_| is_whole)
                        .map(|it| document::cells(it, self.request.dialect > 2)),
                );
                bytes += whole.as_ref().map_or(0, weight);
                for (name, cell) in whole.into_iter().flatten() {
                    match cells[..named].iter().any(|it| it.0 == name) {
                        true if matches!(self.request.purpose, Purpose::Search)
                            && self.computed(&name).is_none() =>
                        {
                            set(&mut cells, &name, cell)
                        }
                        true => {}
                        false => cells.push((name, cell)),
                    }
                }
            };
            if reads {
                self.scope.read(&key, &mut |document| fill(Some(document)))
            } else {
                fill(None)
            }
            bytes += key.len() + rank.sort.weight() + 16;
            check("The size of the results", bytes, RESULT_BYTES_MAX)?;
            Ok((Rank { key, score: rank.score, distance: rank.distance, sort: rank.sort }, cells))
        };
        ranks.into_iter().map(row).collect()
    }

    fn find(mut self, matches: &RoaringBitmap, statistics: &Statistics) -> Result<Found, Error> {
        let Finder { index, request, .. } = self;
        let by_key = |one: u32, other: u32| index.key(one).cmp(index.key(other));
        let mut total = matches.len();
        let candidates: Box<dyn Iterator<Item = (u32, f64)>> = match &request.nearest {
            Some((wanted, probe)) => {
                let measure = self.planner.measure(probe, f64::INFINITY)?;
                let measured = interleaved(matches).filter_map(|id| Some((id, measure(id)?)));
                let nearest = least(measured, *wanted, |one, other| {
                    one.1.total_cmp(&other.1).then_with(|| by_key(one.0, other.0))
                });
                total = nearest.len() as u64;
                Box::new(nearest.into_iter())
            }
            None => Box::new(matches.iter().map(|id| (id, 0.0))),
        };
        // Which of the nearest count is known only when all groups have answered.
        let wanted = match request.purpose {
            Purpose::Search if request.nearest.is_none() => {
                if request.count == 0 {
                    0
                } else {
                    request.skipped + request.count
                }
            }
            _ => {
                check("The number of matches", total as usize, RESULTS_MAX).map(|()| usize::MAX)?
            }
        };
        let sort = request.sort.as_ref().map(|it| self.sorted(&it.0)).transpose()?;
        let scorer = request
            .uses_scores()
            .then(|| statistics.scorer(index, &self.planner.scored, request.scorer));
        let ranks = candidates.map(|(id, distance)| {
            let rank = Rank {
                key: id,
                score: scorer.as_ref().map_or(0.0, |it| it(id)),
                distance,
                sort: Cell::Null,
            };
            Rank {
                sort: sort.as_ref().and_then(|it| self.value(it, &rank, None)).unwrap_or_default(),
                ..rank
            }
        });
        let order = |one: &Rank<u32>, other: &Rank<u32>| {
            one.order(other, request).then_with(|| by_key(one.key, other.key))
        };
        // Ids differ between replicas, and an answer may become a part of their state.
        let mut ranks = least(ranks, wanted, order);
        ranks.sort_unstable_by(order);
        let rows = self.rows(ranks)?;
        (!self.work.is_spent())
            .then(|| Found { total, rows, ..Found::default() })
            .ok_or(Error::Work)
    }
}

impl Index {
    /// The versions in the columns that a scope does not see.
    fn hidden(&self, scope: &dyn Scope) -> RoaringBitmap {
        let ends = scope.slots().iter().map(|it| it.0).chain([u16::MAX]);
        let starts = [0].into_iter().chain(scope.slots().iter().map(|it| it.1.saturating_add(1)));
        let outside = starts.zip(ends).flat_map(|(from, to)| self.ids_between(from, to));
        let named = scope.hidden_keys().iter().filter_map(|key| self.id((scope.slot_of(key), key)));
        crate::columns::sorted(outside.chain(named).collect()) | &self.replaced
    }

    /// Answers a request. If it [needs statistics](Request::needs_statistics) and has none, the answer has only those.
    ///
    /// # Errors
    /// The request does not suit the schema, or its results exceed a limit.
    pub fn find(
        &self,
        request: &Request,
        scope: &dyn Scope,
        statistics: Option<&Statistics>,
    ) -> Result<Found, Error> {
        let (hidden, (planner, mut plan)) = (self.hidden(scope), Planner::plan(self, request)?);
        plan.check_work(self, &hidden)?;
        match (&request.purpose, statistics) {
            (Purpose::Info, _) => {
                let (words, misfits) =
                    (self.schema.arguments().to_vec(), self.misfits.difference_len(&hidden));
                return Ok(Found {
                    total: self.all.difference_len(&hidden),
                    words,
                    misfits,
                    ..Found::default()
                });
            }
            (Purpose::Tags(name), _) => return self.tags(name, &hidden),
            (_, None) if request.needs_statistics() => {
                return Ok(Found {
                    statistics: Statistics::of(self, &planner.scored, &hidden),
                    ..Found::default()
                });
            }
            _ => {}
        }
        if let Some(keys) = &request.keys {
            let ids = keys.iter().filter_map(|key| self.id((scope.slot_of(key), key)));
            plan = Plan::All(vec![Plan::Among(ids.collect()), plan]);
        }
        let matches = plan.matches(self, None) - hidden;
        Finder { index: self, request, scope, planner, work: Work::default() }
            .find(&matches, statistics.unwrap_or(&Statistics::default()))
    }

    fn tags(&self, name: &[u8], hidden: &RoaringBitmap) -> Result<Found, Error> {
        let field = self.schema.field(name).filter(|it| matches!(it.1.kind, Kind::Tag(_)));
        let terms = &self.columns
            [field.ok_or_else(|| Error::FieldOption("FT.TAGVALS", shown(name), "TAG"))?.0]
            .terms;
        let used =
            terms.all().filter(|(_, number)| !terms.find(&[*number], None).is_subset(hidden));
        let words = Vec::from_iter(used.map(|it| Bytes::copy_from_slice(it.0)));
        check(
            "The size of the results",
            words.iter().map(|it| it.len() + 8).sum(),
            RESULT_BYTES_MAX,
        )?;
        Ok(Found { words, ..Found::default() })
    }

    /// Whether the same documents have matched a request, with the same values, at all times since a moment.
    pub fn is_unchanged_for(&self, request: &Request, moment: u64) -> bool {
        let (Some(changed), Ok((_, plan))) =
            (self.changed_since(moment), Planner::plan(self, request))
        else {
            return false;
        };
        plan.matches(self, Some(&(changed & &self.all))).is_empty()
    }
}
