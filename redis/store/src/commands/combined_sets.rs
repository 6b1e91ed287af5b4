//! ZUNION, ZINTER, ZDIFF and related commands, which combine sets atomically.

use bytes::Bytes;

use super::{
    answers::{bulk, counted, many, pairs, with_score},
    arguments::{self, integer, is},
    context::{Answer, Reader, Writer},
    errors,
    floats::ReadFloat,
};
use crate::{
    Store, Value,
    store::{Collection, Item, Scores, SortedSet, Typed, View},
};

/// How sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// A set or a sorted set. Members of a plain set have score 1.
#[derive(Clone, Copy)]
enum Either<'a> {
    Set(&'a crate::store::Set),
    Sorted(&'a SortedSet),
}

type Finder<'a> = Box<dyn FnMut(&[u8]) -> Option<f64> + 'a>;

impl<'a> Either<'a> {
    fn read(value: Option<View<'a>>) -> Result<Either<'a>, Value> {
        match value {
            None => Ok(Either::Sorted(SortedSet::none())),
            Some(View::Collection(Collection::SortedSet(set))) => Ok(Either::Sorted(set)),
            Some(View::Collection(Collection::Set(set))) => Ok(Either::Set(set)),
            Some(_) => Err(Value::error(errors::WRONG_TYPE)),
        }
    }

    fn len(self) -> usize {
        match self {
            Either::Set(set) => set.0.len(),
            Either::Sorted(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Either::Set(set) => set.0.has(member).then_some(1.0),
            Either::Sorted(set) => set.score(member),
        }
    }

    /// Like `score`, for the members that `source` visits.
    fn finder(self, source: Either<'_>) -> Finder<'a> {
        let source = match source {
            Either::Set(set) => Some(&set.0),
            Either::Sorted(set) => set.scores(),
        };
        match self {
            Either::Set(set) => Box::new(set.0.finder(source, |_| 1.0)),
            Either::Sorted(set) => Box::new(set.finder(source)),
        }
    }

    /// See [`SortedSet::visit`].
    fn visit(self, mut visit: impl FnMut(&[u8], f64)) {
        match self {
            Either::Set(set) => set.0.members().for_each(|member| visit(&member, 1.0)),
            Either::Sorted(set) => set.visit(visit),
        }
    }

    fn members(self) -> Box<dyn Iterator<Item = (Item<'a>, f64)> + 'a> {
        match self {
            Either::Set(set) => Box::new(set.0.members().map(|member| (member, 1.0))),
            Either::Sorted(set) => Box::new(set.members()),
        }
    }
}

/// The arguments of ZUNION and related commands, starting at `numkeys`.
struct Combine<'a> {
    sets: Vec<Either<'a>>,
    weights: Vec<f64>,
    together: fn(f64, f64) -> f64,
    /// AGGREGATE COUNT: every score counts as 1.
    counts: bool,
    with_scores: bool,
}

/// Adds two scores. Opposite infinities give 0 instead of NaN.
fn sum(one: f64, other: f64) -> f64 {
    let sum = one + other;
    if sum.is_nan() { 0.0 } else { sum }
}

impl<'a> Combine<'a> {
    fn read(
        args: &[Bytes],
        first: usize,
        (of, stores): (SetOperation, bool),
        find: impl Fn(&[u8]) -> Option<View<'a>>,
        (float, is_redis_8): (ReadFloat, bool),
    ) -> Result<Combine<'a>, Value> {
        let command = String::from_utf8_lossy(&args[0]).to_lowercase();
        integer(args, first)?;
        let none = format!("ERR at least 1 input key is needed for '{command}' command");
        let (keys, mut at) = counted(args, first, &none)?;
        let sets = keys.iter().map(|key| Either::read(find(key)));
        let mut sets = sets.collect::<Result<Vec<_>, _>>()?;
        if of == SetOperation::Difference && keys[1..].contains(&keys[0]) {
            sets.clear();
        }
        let weights = vec![1.0; keys.len()];
        let mut wanted =
            Combine { sets, weights, together: sum, counts: false, with_scores: false };
        while at < args.len() {
            let word = &args[at];
            if of != SetOperation::Difference && is(word, "WEIGHTS") && at + keys.len() < args.len()
            {
                let weights = args[at + 1..=at + keys.len()].iter().map(|weight| float(weight));
                let weights: Option<Vec<f64>> = weights.collect();
                wanted.weights =
                    weights.ok_or_else(|| Value::error("ERR weight value is not a float"))?;
                at += 1 + keys.len();
            } else if of != SetOperation::Difference && is(word, "AGGREGATE") && at + 1 < args.len()
            {
                wanted.counts = is_redis_8 && is(&args[at + 1], "COUNT");
                wanted.together = match &args[at + 1] {
                    how if is(how, "SUM") || wanted.counts => sum,
                    how if is(how, "MIN") => f64::min,
                    how if is(how, "MAX") => f64::max,
                    _ => return Err(Value::error(errors::SYNTAX)),
                };
                at += 2;
            } else if !stores && is(word, "WITHSCORES") {
                wanted.with_scores = true;
                at += 1;
            } else {
                return Err(Value::error(errors::SYNTAX));
            }
        }
        Ok(wanted)
    }

    fn run(&self, of: SetOperation, store: &Store) -> SortedSet {
        let (sets, mut found) = (&self.sets, Scores::new(store.pager()));
        let weigh = |score: f64, weight: f64| {
            let weighed = if self.counts { weight } else { score * weight };
            if weighed.is_nan() { 0.0 } else { weighed }
        };
        match of {
            SetOperation::Difference => {
                let Some((first, others)) = sets.split_first() else { return SortedSet::new() };
                let mut others = Vec::from_iter(others.iter().map(|set| set.finder(*first)));
                first.visit(|member, score| {
                    if !others.iter_mut().any(|find| find(member).is_some()) {
                        found.put(member, score);
                    }
                });
            }
            SetOperation::Intersection => {
                let Some(least) = (0..sets.len()).min_by_key(|at| sets[*at].len()) else {
                    return SortedSet::new();
                };
                let mut finders = Vec::from_iter(sets.iter().map(|set| set.finder(sets[least])));
                sets[least].visit(|member, own| {
                    let mut score =
                        |at: usize| if at == least { Some(own) } else { finders[at](member) };
                    let mut scores = self
                        .weights
                        .iter()
                        .enumerate()
                        .map(|(at, weight)| Some(weigh(score(at)?, *weight)));
                    let first = scores.next().flatten();
                    if let Some(score) = first.and_then(|first| {
                        scores.try_fold(first, |all, next| Some((self.together)(all, next?)))
                    }) {
                        found.put(member, score);
                    }
                });
            }
            SetOperation::Union => {
                for (at, (set, weight)) in sets.iter().zip(&self.weights).enumerate() {
                    set.visit(|member, score| {
                        let score = weigh(score, *weight);
                        let former = (at > 0).then(|| found.get(member)).flatten();
                        found.put(
                            member,
                            former.map_or(score, |other| (self.together)(other, score)),
                        );
                    });
                }
            }
        }
        found.finish()
    }
}

pub(super) fn combined(reader: &Reader<'_>, args: &[Bytes], of: SetOperation) -> Answer {
    let wanted = Combine::read(
        args,
        1,
        (of, false),
        |key| reader.view(key),
        (reader.float(), reader.is_redis_8()),
    )?;
    let found = wanted.run(of, reader.store);
    match wanted.with_scores {
        true => pairs(reader.store, found.iter().map(with_score), Value::Pairs),
        false => many(reader.store, found.iter().map(|(member, _)| bulk(member)), Value::Array),
    }
}

pub(super) fn store(writer: &mut Writer<'_>, args: &[Bytes], of: SetOperation) -> Answer {
    let find = |key: &[u8]| writer.view(key);
    let found = Combine::read(args, 2, (of, true), find, (writer.float(), writer.is_redis_8()))?
        .run(of, writer.store);
    let count = found.len();
    writer.put_collection(&args[1], found.into_collection())?;
    Ok(Value::count(count as u64))
}

pub(super) fn zintercard(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    integer(args, 1)?;
    let none = "ERR at least 1 input key is needed for 'zintercard' command";
    let (keys, at) = counted(args, 1, none)?;
    let sets = keys.iter().map(|key| Either::read(reader.view(key)));
    let sets = sets.collect::<Result<Vec<_>, _>>()?;
    let most = arguments::limit(args, at)?;
    let Some(least) = (0..sets.len()).min_by_key(|at| sets[*at].len()) else {
        return Ok(Value::Integer(0));
    };
    let others = sets.iter().enumerate().filter(|(at, _)| *at != least);
    let mut finders = Vec::from_iter(others.map(|(_, set)| set.finder(sets[least])));
    let mut is_common = |member: &[u8]| finders.iter_mut().all(|find| find(member).is_some());
    if most == 0 {
        let mut count = 0;
        sets[least].visit(|member, _| count += u64::from(is_common(member)));
        return Ok(Value::count(count));
    }
    let found = sets[least]
        .members()
        .filter(|(member, _)| sets.iter().all(|set| set.score(member).is_some()));

    Ok(Value::count(found.take(most).count() as u64))
}
