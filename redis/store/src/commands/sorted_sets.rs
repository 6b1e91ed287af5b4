//! Sorted sets: members in the order of their scores.

use std::ops::{Bound, Range};

use bytes::Bytes;

use super::{
    answers::{Scan, bulk, chosen, counted, many, pairs, places, with_score},
    arguments::{self, integer, is},
    combined_sets::{SetOperation, combined, store, zintercard},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
    floats::{digits, float},
    key_positions::Keys,
};
use crate::{
    Store, Value,
    store::{SortedSet, Typed},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("zadd", -4, zadd).flags("write denyoom fast").says(
        "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member...]",
        "Adds members or updates their scores",
    ),
    read("zcard", 2, |r, args| Ok(Value::count(r.typed::<SortedSet>(&args[1])?.len() as u64)))
        .uses(&["RO"])
        .flags("readonly fast")
        .says("key", "Counts the members of a sorted set"),
    read("zcount", 4, |r, args| {
        let scores = Scores::read(&args[2], &args[3])?;
        Ok(Value::count(scores.places(r.typed(&args[1])?).len() as u64))
    })
    .flags("readonly fast")
    .since("2.0.0")
    .says("key min max", "Counts the members in a score range"),
    combining("zdiff", |r, args| combined(r, args, SetOperation::Difference))
        .since("6.2.0")
        .says("numkeys key... [WITHSCORES]", "Returns the members found only in the first set"),
    storing("zdiffstore", |w, args| store(w, args, SetOperation::Difference))
        .since("6.2.0")
        .says("destination numkeys key...", "Stores the members found only in the first set"),
    write("zincrby", 4, zincrby)
        .uses(&["RW access update"])
        .flags("write denyoom fast")
        .says("key increment member", "Adds to the score of a member"),
    combining("zinter", |r, args| combined(r, args, SetOperation::Intersection))
        .since("6.2.0")
        .says(
            "numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]",
            "Returns the members common to all sets",
        ),
    combining("zintercard", zintercard)
        .since("7.0.0")
        .says("numkeys key... [LIMIT limit]", "Counts the members common to all sets"),
    storing("zinterstore", |w, args| store(w, args, SetOperation::Intersection))
        .since("2.0.0")
        .says(
            "destination numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT]",
            "Stores the members common to all sets",
        ),
    read("zlexcount", 4, |r, args| {
        let members = Members::read(&args[2], &args[3])?;
        let places = members.places(r.typed(&args[1])?, false, r.is_corrected());
        Ok(Value::count(places.len() as u64))
    })
    .flags("readonly fast")
    .since("2.8.9")
    .says("key min max", "Counts the members in a lexicographic range; scores must be equal"),
    write("zmpop", -4, zmpop)
        .uses(&["RW access delete"])
        .keys(2, Keys::COUNTED, 1)
        .flags("write movablekeys")
        .since("7.0.0")
        .says("numkeys key... MIN|MAX [COUNT count]", "Pops members from the first non-empty set"),
    read("zmscore", -3, |r, args| {
        let set: &SortedSet = r.typed(&args[1])?;
        Ok(Value::Array(args[2..].iter().map(|member| score(set.score(member))).collect()))
    })
    .flags("readonly fast")
    .since("6.2.0")
    .says("key member...", "Returns the scores of several members"),
    write("zpopmax", -2, zpopmax)
        .uses(&["RW access delete"])
        .flags("write fast")
        .since("5.0.0")
        .says("key [count]", "Pops the members with the highest scores"),
    write("zpopmin", -2, zpopmin)
        .uses(&["RW access delete"])
        .flags("write fast")
        .since("5.0.0")
        .says("key [count]", "Pops the members with the lowest scores"),
    read("zrandmember", -2, zrandmember)
        .since("6.2.0")
        .says("key [count [WITHSCORES]]", "Picks random members from a sorted set"),
    read("zrange", -4, |r, args| range(r, args, By::Any)).says(
        "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Returns the members in a rank, score or lexicographic range",
    ),
    read("zrangebylex", -4, |r, args| range(r, args, By::Members(false))).since("2.8.9").says(
        "key min max [LIMIT offset count]",
        "Returns the members in a lexicographic range; scores must be equal",
    ),
    read("zrangebyscore", -4, |r, args| range(r, args, By::Scores(false))).since("1.0.5").says(
        "key min max [WITHSCORES] [LIMIT offset count]",
        "Returns the members in a score range",
    ),
    write("zrangestore", -5, zrangestore)
        .uses(&["OW update", "RO access"])
        .keys(1, 2, 1)
        .since("6.2.0")
        .says(
            "dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
            "Stores the result of a ZRANGE",
        ),
    read("zrank", -3, |r, args| rank(r, args, false, "zrank"))
        .flags("readonly fast")
        .since("2.0.0")
        .says("key member [WITHSCORE]", "Returns a member's rank, counted from the lowest score"),
    write("zrem", -3, zrem)
        .uses(&["RW delete"])
        .flags("write fast")
        .says("key member...", "Removes members of a sorted set"),
    write("zremrangebylex", 4, |w, args| {
        let members = Members::read(&args[2], &args[3])?;
        let is_corrected = w.is_corrected();
        remove(w, &args[1], |set| members.places(set, false, is_corrected))
    })
    .uses(&["RW delete"])
    .flags("write")
    .since("2.8.9")
    .says("key min max", "Removes the members in a lexicographic range; scores must be equal"),
    write("zremrangebyrank", 4, |w, args| {
        let (start, end) = (integer(args, 2)?, integer(args, 3)?);
        remove(w, &args[1], |set| places(start, end, set.len()))
    })
    .uses(&["RW delete"])
    .flags("write")
    .since("2.0.0")
    .says("key start stop", "Removes the members in a rank range"),
    write("zremrangebyscore", 4, |w, args| {
        let scores = Scores::read(&args[2], &args[3])?;
        remove(w, &args[1], |set| scores.places(set))
    })
    .uses(&["RW delete"])
    .flags("write")
    .says("key min max", "Removes the members in a score range"),
    read("zrevrange", -4, |r, args| range(r, args, By::Places(true))).says(
        "key start stop [WITHSCORES]",
        "Returns the members in a rank range, the highest score first",
    ),
    read("zrevrangebylex", -4, |r, args| range(r, args, By::Members(true))).since("2.8.9").says(
        "key max min [LIMIT offset count]",
        "Returns the members in a lexicographic range, last one first",
    ),
    read("zrevrangebyscore", -4, |r, args| range(r, args, By::Scores(true))).since("2.2.0").says(
        "key max min [WITHSCORES] [LIMIT offset count]",
        "Returns the members in a score range, the highest first",
    ),
    read("zrevrank", -3, |r, args| rank(r, args, true, "zrevrank"))
        .flags("readonly fast")
        .since("2.0.0")
        .says("key member [WITHSCORE]", "Returns a member's rank, counted from the highest score"),
    read("zscan", -3, zscan).since("2.8.0").says(
        "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        "Returns the members of a sorted set with their scores, in batches",
    ),
    read("zscore", 3, |r, args| Ok(score(r.typed::<SortedSet>(&args[1])?.score(&args[2]))))
        .flags("readonly fast")
        .says("key member", "Returns the score of a member"),
    combining("zunion", |r, args| combined(r, args, SetOperation::Union)).since("6.2.0").says(
        "numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]",
        "Returns the members found in any of the sets",
    ),
    storing("zunionstore", |w, args| store(w, args, SetOperation::Union)).since("2.0.0").says(
        "destination numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT]",
        "Stores the members found in any of the sets",
    ),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "sorted-set", Run::Write(run))
        .flags("write denyoom")
        .since("1.2.0")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "sorted-set", Run::Read(run)).flags("readonly").since("1.2.0")
}

const fn combining(name: &'static str, run: ReadFn) -> StoreCommand {
    read(name, -3, run).keys(2, Keys::COUNTED, 1).flags("readonly movablekeys")
}

const fn storing(name: &'static str, run: WriteFn) -> StoreCommand {
    let command = write(name, -4, run).uses(&["OW update", "RO access"]);
    command.keys(3, Keys::COUNTED, 1).also(1).flags("write denyoom movablekeys")
}

fn score(score: Option<f64>) -> Value {
    score.map_or(Value::Null, Value::Double)
}

pub(super) fn zadd(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let [mut if_absent, mut if_present, mut if_higher, mut if_lower, mut changed, mut adds] =
        [false; 6];
    let mut at = 2;
    while let Some(word) = args.get(at) {
        let flags = [
            ("NX", &mut if_absent),
            ("XX", &mut if_present),
            ("GT", &mut if_higher),
            ("LT", &mut if_lower),
            ("CH", &mut changed),
            ("INCR", &mut adds),
        ];
        let Some((_, flag)) = flags.into_iter().find(|(name, _)| is(word, name)) else { break };
        (*flag, at) = (true, at + 1);
    }
    let given = &args[at..];
    if given.is_empty() || !given.len().is_multiple_of(2) {
        return Err(Value::error(errors::SYNTAX));
    }
    if if_absent && if_present {
        return Err(Value::error("ERR XX and NX options at the same time are not compatible"));
    }
    if if_absent && (if_higher || if_lower) || if_higher && if_lower {
        return Err(Value::error(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if adds && given.len() > 2 {
        return Err(Value::error("ERR INCR option supports a single increment-element pair"));
    }
    let float = writer.float();
    let scores = given.chunks(2).map(|pair| float(&pair[0]));
    let scores: Option<Vec<f64>> = scores.collect();
    let scores = scores.ok_or_else(|| Value::error(errors::NOT_A_FLOAT))?;
    errors::check_items(given.chunks(2).map(|pair| pair[1].len()))?;

    let next = |former: Option<f64>, given: f64| match adds {
        true => former.unwrap_or(0.0) + given,
        false => given,
    };
    let allows = |former: Option<f64>, next: f64| match former {
        None => !if_present,
        Some(former) => !(if_absent || if_higher && next <= former || if_lower && next >= former),
    };
    let first = scores[0];
    let members = given.chunks(2).map(|pair| &pair[1]).zip(scores);
    let set: &SortedSet = writer.typed(&args[1])?;
    let changes = |former: Option<f64>, given: f64| {
        let next = next(former, given);
        (next, allows(former, next) && former != Some(next))
    };
    let former = set.score(&given[1]);
    let (last, does_change) = changes(former, first);
    if last.is_nan() {
        return Err(Value::error("ERR resulting score is not a number (NaN)"));
    }
    let last = allows(former, last).then_some(last);
    let (mut new, mut updated) = (0, 0);
    let mut others = members.clone().skip(1);
    if does_change || others.any(|(member, given)| changes(set.score(member), given).1) {
        if adds {
            writer.name_changes("zincr", "del");
        }
        // A member may repeat. Each occurrence sees the earlier updates.
        writer.change(&args[1], |set: &mut SortedSet| {
            // Reuse the lookup of the first member.
            let mut known = Some(former);
            for (member, given) in members {
                let former = known.take().unwrap_or_else(|| set.score(member));
                let (next, does_change) = changes(former, given);
                if does_change {
                    *(if former.is_none() { &mut new } else { &mut updated }) += 1;
                    set.change(member, former, next);
                }
            }
        })?;
    }
    Ok(match (adds, changed) {
        (true, _) => score(last),
        (false, true) => Value::Integer(new + updated),
        (false, false) => Value::Integer(new),
    })
}

fn zincrby(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let [_, key, by, member] = args else { return Err(errors::wrong_arity("zincrby")) };
    let by = writer.float()(by).ok_or_else(|| Value::error(errors::NOT_A_FLOAT))?;
    errors::check_items([member.len()].into_iter())?;
    let former = writer.typed::<SortedSet>(key)?.score(member);
    let next = former.unwrap_or(0.0) + by;
    if next.is_nan() {
        return Err(Value::error("ERR resulting score is not a number (NaN)"));
    }
    if former != Some(next) {
        writer.change(key, |set: &mut SortedSet| set.put(member, next))?;
    }
    Ok(Value::Double(next))
}

fn zrem(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let set: &SortedSet = writer.typed(&args[1])?;
    if !args[2..].iter().any(|member| set.score(member).is_some()) {
        return Ok(Value::Integer(0));
    }
    let remove = |set: &mut SortedSet| args[2..].iter().filter(|member| set.remove(member)).count();
    Ok(Value::count(writer.change(&args[1], remove)? as u64))
}

/// Removes the members in a range of ranks.
fn remove(
    writer: &mut Writer<'_>,
    key: &[u8],
    places: impl FnOnce(&SortedSet) -> Range<usize>,
) -> Answer {
    let places = places(writer.typed(key)?);
    if !places.is_empty() {
        writer.change(key, |set: &mut SortedSet| set.remove_range(places.clone()))?;
    }
    Ok(Value::count(places.len() as u64))
}

/// The members with the lowest scores, or with the highest ones.
fn first(
    store: &Store,
    set: &SortedSet,
    count: usize,
    highest: bool,
) -> Result<Vec<(Value, Value)>, Value> {
    let found = match highest {
        true => pairs(store, set.iter().rev().take(count).map(with_score), Value::Pairs)?,
        false => pairs(store, set.iter().take(count).map(with_score), Value::Pairs)?,
    };
    match found {
        Value::Pairs(found) => Ok(found),
        _ => Ok(vec![]),
    }
}

fn take(writer: &mut Writer<'_>, key: &[u8], count: usize, highest: bool) -> Answer {
    remove(writer, key, |set| match highest {
        true => set.len().saturating_sub(count)..set.len(),
        false => 0..count.min(set.len()),
    })
}

fn pop(writer: &mut Writer<'_>, args: &[Bytes], highest: bool, command: &str) -> Answer {
    if args.len() > 3 {
        return Err(errors::wrong_arity(command));
    }
    let count = match args.len() {
        2 => None,
        _ => Some(super::answers::how_many(args, 2)?),
    };
    let found = first(writer.store, writer.typed(&args[1])?, count.unwrap_or(1), highest)?;
    take(writer, &args[1], found.len(), highest)?;
    Ok(match count {
        Some(_) => Value::Pairs(found),
        None => {
            Value::Array(found.into_iter().flat_map(|(member, score)| [member, score]).collect())
        }
    })
}

pub(super) fn zpopmax(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    pop(writer, args, true, "zpopmax")
}

pub(super) fn zpopmin(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    pop(writer, args, false, "zpopmin")
}

/// Parses the arguments of ZMPOP: keys, whether MAX is given, and count.
pub(super) fn read_zmpop(args: &[Bytes]) -> Result<(&[Bytes], bool, usize), Value> {
    let (keys, at) = counted(args, 1, "ERR numkeys should be greater than 0")?;
    let highest = match args.get(at) {
        Some(word) if is(word, "MAX") => true,
        Some(word) if is(word, "MIN") => false,
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    Ok((keys, highest, arguments::pop_count(args, at + 1)?))
}

pub(super) fn zmpop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (keys, highest, count) = read_zmpop(args)?;
    for key in keys {
        let found = first(writer.store, writer.typed(key)?, count, highest)?;
        if !found.is_empty() {
            writer.name_changes(if highest { "zpopmax" } else { "zpopmin" }, "del");
            take(writer, key, found.len(), highest)?;
            let found = found.into_iter().map(|(member, score)| Value::Array(vec![member, score]));
            return Ok(Value::Array(vec![Value::Bulk(key.clone()), Value::Array(found.collect())]));
        }
    }
    Ok(Value::NullArray)
}

fn rank(reader: &Reader<'_>, args: &[Bytes], from_end: bool, command: &str) -> Answer {
    let with_score = match &args[3..] {
        [] => false,
        [word] if is(word, "WITHSCORE") => true,
        [_] => return Err(Value::error(errors::SYNTAX)),
        _ => return Err(errors::wrong_arity(command)),
    };
    let set: &SortedSet = reader.typed(&args[1])?;
    Ok(match (set.rank(&args[2]), with_score) {
        (None, true) => Value::NullArray,
        (None, false) => Value::Null,
        (Some((before, score)), with_score) => {
            let rank = if from_end { set.len() - 1 - before } else { before };
            let rank = Value::count(rank as u64);
            if with_score { Value::Array(vec![rank, Value::Double(score)]) } else { rank }
        }
    })
}

/// A score range.
struct Scores(Bound<f64>, Bound<f64>);

impl Scores {
    fn read(from: &[u8], to: &[u8]) -> Result<Scores, Value> {
        let bound = |text: &[u8]| match text.split_first() {
            Some((b'(', score)) => float(score).map(Bound::Excluded),
            _ => float(text).map(Bound::Included),
        };
        let scores = bound(from).and_then(|from| Some(Scores(from, bound(to)?)));
        scores.ok_or_else(|| Value::error("ERR min or max is not a float"))
    }

    fn places(&self, set: &SortedSet) -> Range<usize> {
        let from = set.below(self.0);
        // The range ends at the first member above the upper bound.
        let to = match self.1 {
            Bound::Included(score) => set.below(Bound::Excluded(score)),
            Bound::Excluded(score) => set.below(Bound::Included(score)),
            Bound::Unbounded => set.len(),
        };
        from..to.max(from)
    }
}

/// A lexicographic range of members.
struct Members<'a>(End<'a>, End<'a>);

enum End<'a> {
    First,
    At(Bound<&'a [u8]>),
    Last,
}

impl<'a> Members<'a> {
    fn read(from: &'a [u8], to: &'a [u8]) -> Result<Members<'a>, Value> {
        let end = |text: &'a [u8]| match text.split_first() {
            Some((b'-', [])) => Some(End::First),
            Some((b'+', [])) => Some(End::Last),
            Some((b'(', member)) => Some(End::At(Bound::Excluded(member))),
            Some((b'[', member)) => Some(End::At(Bound::Included(member))),
            _ => None,
        };
        let members = end(from).and_then(|from| Some(Members(from, end(to)?)));
        members.ok_or_else(|| Value::error("ERR min or max not valid string range item"))
    }

    /// Returns the ranks in the range. `from_end` searches backwards from the last member.
    fn places(&self, set: &SortedSet, from_end: bool, is_corrected: bool) -> Range<usize> {
        let scores = [set.iter().next(), set.iter().next_back()].map(|end| end.map(|(_, s)| s));
        if is_corrected && scores[0] != scores[1] {
            return self.run(set, from_end);
        }
        let from = match self.0 {
            End::First => 0,
            End::At(bound) => set.before(bound),
            End::Last => set.len(),
        };
        let to = match self.1 {
            End::First => 0,
            End::At(Bound::Included(member)) => set.before(Bound::Excluded(member)),
            End::At(Bound::Excluded(member)) => set.before(Bound::Included(member)),
            End::At(Bound::Unbounded) | End::Last => set.len(),
        };
        from..to.max(from)
    }
}

impl Members<'_> {
    /// Scans linearly, because members with different scores are not in lexicographic order. As in
    /// Redis, the result starts at the first member within one bound and stops at the first member
    /// outside the other.
    fn run(&self, set: &SortedSet, from_end: bool) -> Range<usize> {
        let is_behind = |(member, _): &(&[u8], f64)| match self.0 {
            End::First => true,
            End::At(Bound::Included(end)) => *member >= end,
            End::At(Bound::Excluded(end)) => *member > end,
            End::At(Bound::Unbounded) => true,
            End::Last => false,
        };
        let is_before = |(member, _): &(&[u8], f64)| match self.1 {
            End::First => false,
            End::At(Bound::Included(end)) => *member <= end,
            End::At(Bound::Excluded(end)) => *member < end,
            End::At(Bound::Unbounded) => true,
            End::Last => true,
        };
        let mut members = set.iter();
        let has_any = members.next().is_some_and(|first| is_before(&first))
            && members.next_back().is_some_and(|last| is_behind(&last));
        if !has_any {
            return 0..0;
        }
        match from_end {
            false => {
                let from = set.iter().take_while(|member| !is_behind(member)).count();
                from..from + set.iter().skip(from).take_while(is_before).count()
            }
            true => {
                let skipped = set.iter().rev().take_while(|member| !is_before(member)).count();
                let to = set.len() - skipped;
                to - set.iter().rev().skip(skipped).take_while(is_behind).count()..to
            }
        }
    }
}

/// The kind of range. `true` reverses the results and puts the upper bound first.
#[derive(Clone, Copy)]
enum By {
    /// The options select the kind.
    Any,
    Places(bool),
    Scores(bool),
    Members(bool),
}

/// The arguments of ZRANGE and related commands.
struct RangeQuery {
    places: Range<usize>,
    from_end: bool,
    with_scores: bool,
}

impl RangeQuery {
    /// Parses the arguments, starting at the first bound.
    fn read<'a>(
        found: impl FnOnce() -> Result<&'a SortedSet, Value>,
        args: &[Bytes],
        (by, stores): (By, bool),
        is_corrected: bool,
    ) -> Result<(RangeQuery, &'a SortedSet), Value> {
        let (mut limit, mut with_scores) = (None, false);
        let (mut by_score, mut by_lex, mut from_end) = (false, false, false);
        let any = matches!(by, By::Any);
        let mut at = 2;
        while at < args.len() {
            match &args[at] {
                word if is(word, "WITHSCORES") && !stores => with_scores = true,
                word if is(word, "LIMIT") && at + 2 < args.len() => {
                    limit = Some((integer(args, at + 1)?, integer(args, at + 2)?));
                    at += 2;
                }
                word if any && is(word, "BYSCORE") => by_score = true,
                word if any && is(word, "BYLEX") => by_lex = true,
                word if any && is(word, "REV") => from_end = true,
                _ => return Err(Value::error(errors::SYNTAX)),
            }
            at += 1;
        }
        let by = match by {
            By::Any if by_score && by_lex => return Err(Value::error(errors::SYNTAX)),
            By::Any if by_score => By::Scores(from_end),
            By::Any if by_lex => By::Members(from_end),
            By::Any => By::Places(from_end),
            by => by,
        };
        if limit.is_some_and(|(_, count)| count != -1) && matches!(by, By::Places(_)) {
            return Err(Value::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && matches!(by, By::Members(_)) {
            return Err(Value::error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        // Validate the bounds before the key's type.
        let (from, to) = match by {
            By::Scores(true) | By::Members(true) => (&args[1], &args[0]),
            _ => (&args[0], &args[1]),
        };
        let set;
        let (places, from_end) = match by {
            By::Scores(from_end) => {
                let scores = Scores::read(from, to)?;
                set = found()?;
                (scores.places(set), from_end)
            }
            By::Members(from_end) => {
                let members = Members::read(from, to)?;
                set = found()?;
                (members.places(set, from_end, is_corrected), from_end)
            }
            By::Any | By::Places(_) => {
                let from_end = matches!(by, By::Places(true));
                let (start, end) = (integer(args, 0)?, integer(args, 1)?);
                set = found()?;
                let found = places(start, end, set.len());
                let found = match from_end {
                    false => found,
                    true => set.len() - found.end..set.len() - found.start,
                };
                (found, from_end)
            }
        };
        let Some((offset, count)) = limit.filter(|_| !matches!(by, By::Places(_))) else {
            return Ok((RangeQuery { places, from_end, with_scores }, set));
        };
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(places.len());
        // A negative count means no limit.
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(places.len() - offset);
        let places = match from_end {
            false => places.start + offset..places.start + offset + count,
            true => places.end - offset - count..places.end - offset,
        };
        Ok((RangeQuery { places, from_end, with_scores }, set))
    }
}

fn range(reader: &Reader<'_>, args: &[Bytes], by: By) -> Answer {
    let found = || reader.typed(&args[1]);
    let (wanted, set) = RangeQuery::read(found, &args[2..], (by, false), reader.is_corrected())?;
    let RangeQuery { places, from_end, with_scores } = wanted;
    let found = set.range(places);
    let name = |(member, _): (&[u8], f64)| bulk(member);
    match (from_end, with_scores) {
        (false, false) => many(reader.store, found.map(name), Value::Array),
        (true, false) => many(reader.store, found.rev().map(name), Value::Array),
        (false, true) => pairs(reader.store, found.map(with_score), Value::Pairs),
        (true, true) => pairs(reader.store, found.rev().map(with_score), Value::Pairs),
    }
}

fn zrangestore(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let found = || writer.typed(&args[2]);
    let (wanted, set) =
        RangeQuery::read(found, &args[3..], (By::Any, true), writer.is_corrected())?;
    let found = set.copy(wanted.places, writer.store.pager());
    let count = found.len();
    writer.put_collection(&args[1], found.into_collection())?;
    Ok(Value::count(count as u64))
}

fn zrandmember(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let count = if args.len() > 2 { Some(integer(args, 2)?) } else { None };
    let with_scores = match args.get(3) {
        None => false,
        Some(word) if is(word, "WITHSCORES") && args.len() == 4 => true,
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    errors::check_count(count.unwrap_or(0), with_scores)?;
    let set: &SortedSet = reader.typed(&args[1])?;
    let places = chosen(count.unwrap_or(1), set.len(), reader.chance()).into_iter();
    let mut found = places.map(|place| set.at(place));
    match (count, with_scores) {
        (None, _) => Ok(found.next().map_or(Value::Null, |(member, _)| bulk(member))),
        (Some(_), false) => many(reader.store, found.map(|(member, _)| bulk(member)), Value::Array),
        (Some(_), true) => pairs(reader.store, found.map(with_score), Value::Pairs),
    }
}

fn zscan(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let found = || reader.present::<SortedSet>(&args[1]);
    let Some((scan, found)) = Scan::read(args, reader.is_redis_8(), found)? else {
        return Scan::answer(reader.store, 0, std::iter::empty());
    };
    // Scores are strings in both RESP2 and RESP3, as in Redis.
    let pair = |(member, score): (&[u8], f64)| scan.pair(member, || Value::bulk(digits(score)));
    match found.scan(scan.cursor, scan.count, pair).filter(|_| !reader.is_small(found)) {
        Some((next, batch)) => Scan::answer(reader.store, next, batch.flatten().flatten()),
        None => Scan::answer(reader.store, 0, found.iter().flat_map(pair).flatten()),
    }
}
