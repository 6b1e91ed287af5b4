//! Foresees which pages of a large collection a command will read, without waiting for the disk.
//!
//! It is a guess from the arguments. A wrong one costs time, and never changes a result.

use std::ops::Range;

use bytes::Bytes;
use triomphe::Arc;

use super::{answers::places, arguments::is, floats::float, streams};
use super::{bits, strings};
use crate::store::Rope;
use crate::{
    RedisCall, canonical_i64,
    store::{Collection, Fields, Id, Items, List, Set, SortedSet, Stream, Wanted},
};

/// Returns the pages that a command needs of a collection which it names.
pub(crate) fn pages(call: &RedisCall, collection: Arc<Collection>) -> Wanted {
    let Reach { mut wanted, is_partial, .. } = Reach::of(call, &collection, Wanted::default());
    if let Some(last) = wanted.missing.last_mut().filter(|_| is_partial) {
        let call = call.clone();
        last.then =
            Some(Box::new(move || Reach::of(&call, &collection, Wanted::default()).wanted.missing));
    }
    wanted
}

/// Whether a command is short if any of its operands is.
pub(crate) fn is_intersection(call: &RedisCall) -> bool {
    call.command().is_some_and(|command| {
        matches!(command.name, "sinter" | "sintercard" | "zinter" | "zintercard")
    })
}

struct Reach<'a> {
    name: &'static str,
    args: &'a [Bytes],
    wanted: Wanted,
    /// Whether a missing page points to further ones.
    is_partial: bool,
}

impl<'a> Reach<'a> {
    fn of(call: &'a RedisCall, collection: &Collection, wanted: Wanted) -> Reach<'a> {
        let name = call.command().map_or("", |command| command.name);
        let mut reach = Reach { name, args: &call.args, wanted, is_partial: false };
        match (name, collection) {
            ("hlen" | "llen" | "scard" | "zcard" | "object|encoding", _) => {}
            (
                "dump" | "hgetall" | "hkeys" | "hvals" | "linsert" | "lpos" | "lrem" | "sdiff"
                | "sdiffstore" | "smembers" | "sort" | "sort_ro" | "sunion" | "sunionstore"
                | "zdiff" | "zunion" | "zunionstore",
                _,
            ) => {
                reach.want(collection.items(), 0..usize::MAX);
            }
            // Their lookups are scattered. The caller knows the other operands.
            _ if is_intersection(call) => reach.wanted.is_long = true,
            ("hrandfield" | "srandmember" | "zrandmember", _) => {
                reach.wanted.is_long = collection.items().are_many_lookups(reach.drawn());
            }
            (_, Collection::Hash(hash)) if !call.is_script() => reach.fields(hash.fields()),
            (_, Collection::Set(Set(members))) if !call.is_script() => reach.fields(members),
            (_, Collection::Hash(_) | Collection::Set(_)) => {}
            (_, Collection::List(List(items))) => reach.list(items),
            (_, Collection::SortedSet(set)) => reach.sorted_set(set),
            (_, Collection::Stream(stream)) => reach.stream(stream),
            (_, Collection::Rope(rope)) => reach.rope(rope),
            (_, Collection::Json(json)) => reach.json(&json.0),
        }
        reach
    }

    fn want(&mut self, items: &Items, range: Range<usize>) -> bool {
        items.want(range, &mut self.wanted)
    }

    fn number(&self, at: usize) -> Option<i64> {
        canonical_i64(self.args.get(at)?)
    }

    /// The count that follows the key, whatever its sign.
    fn drawn(&self) -> usize {
        self.number(2).map_or(1, |count| count.unsigned_abs() as usize)
    }

    fn count_at(&self, at: usize) -> Option<usize> {
        self.number(at)?.try_into().ok()
    }

    /// The index of the argument that follows an option.
    fn behind(&self, option: &str) -> Option<usize> {
        self.args.iter().position(|arg| is(arg, option)).map(|at| at + 1)
    }

    fn count(&self) -> Option<usize> {
        self.count_at(self.behind("COUNT")?)
    }

    /// The indexes from one argument through another.
    fn places(&self, from: usize, to: usize, len: usize) -> Range<usize> {
        self.number(from).zip(self.number(to)).map_or(0..0, |(from, to)| places(from, to, len))
    }

    fn ends(&mut self, items: &Items, first: usize, last: usize) {
        self.want(items, 0..first);
        self.want(items, items.len().saturating_sub(last)..items.len());
    }

    /// Wants the leaves of two bounds, and `count` items from the first one towards the other.
    fn between(&mut self, items: &Items, from: Range<usize>, to: Range<usize>, count: usize) {
        let range = match from.start <= to.start {
            true => from.start..to.start.min(from.end.saturating_add(count)),
            false => to.end.max(from.start.saturating_sub(count))..from.end,
        };
        self.want(items, range);
        self.want(items, to);
    }

    fn fields(&mut self, fields: &Fields) {
        let items = fields.items();
        if self.name.ends_with("scan") {
            let near = items.around(&(self.number(2).unwrap_or(0) as u32).to_be_bytes());
            self.want(items, near.start..near.end.saturating_add(self.count().unwrap_or(10)));
            return;
        }
        let has_values = self.name.starts_with("hincr") || self.name.contains("set");
        let first = self.behind("FIELDS").map_or(2, |at| at + 1);
        for field in self.args.iter().skip(first).step_by(1 + usize::from(has_values)) {
            self.want(items, fields.around(field));
        }
    }

    fn rope(&mut self, rope: &Rope) {
        let range = |at| Some(strings::range(rope.len(), self.number(at)?, self.number(at + 1)?));
        let from = |byte: Option<usize>, len: usize| byte.map(|at| at..at.saturating_add(len));
        let ranges = match self.name {
            "append" => vec![from(Some(rope.len()), 1)],
            "getbit" | "setbit" => vec![from(self.count_at(2).map(|bit| bit / 8), 1)],
            "setrange" => vec![from(self.count_at(2), self.args.get(3).map_or(0, Bytes::len))],
            "getrange" | "substr" => vec![range(2)],
            "bitfield" | "bitfield_ro" => bits::fields_bytes(self.args).map(Some).collect(),
            "bitcount" if self.args.len() == 4 => vec![range(2)],
            "bitcount" | "bitop" | "bitpos" | "digest" | "get" | "getdel" | "getex" | "getset"
            | "mget" | "vget" => {
                vec![Some(0..rope.len())]
            }
            _ => vec![],
        };
        ranges
            .into_iter()
            .flatten()
            .for_each(|bytes| _ = self.want(rope.items(), Rope::places(bytes)));
    }

    /// A path to one place reads only a few pages, and each of them tells which is next.
    fn json(&mut self, items: &Items) {
        let word = if self.name == "json.mget" { self.args.last() } else { self.args.get(2) };
        let path = word.and_then(|word| quorate_json::Path::parse(word).ok());
        let reads_value = matches!(
            self.name,
            "json.get" | "json.mget" | "json.resp" | "json.objkeys" | "json.arrindex"
        );
        match path.is_some_and(|it| it.is_static() && !(it.is_root() && reads_value)) {
            true => self.ends(items, 1, 1),
            false => _ = self.want(items, 0..usize::MAX),
        }
    }

    fn list(&mut self, items: &Items) {
        match self.name {
            "lindex" | "lset" => _ = self.want(items, self.places(2, 2, items.len())),
            "lrange" => _ = self.want(items, self.places(2, 3, items.len())),
            "ltrim" => {
                let Range { start, end } = self.places(2, 3, items.len());
                self.between(items, start..start + 1, end..end + 1, 0);
            }
            "lpush" | "lpushx" | "blpop" => self.ends(items, 1, 0),
            "rpush" | "rpushx" | "brpop" => self.ends(items, 0, 1),
            "lpop" => self.ends(items, self.count_at(2).unwrap_or(1), 0),
            "rpop" => self.ends(items, 0, self.count_at(2).unwrap_or(1)),
            _ => self.ends(items, 1, 1),
        }
    }

    fn sorted_set(&mut self, set: &SortedSet) {
        let (items, args) = (set.items(), self.args.get(2..).unwrap_or_default());
        let Some(index) = set.scores() else { return self.ends(items, usize::MAX, 0) };
        match self.name {
            "zscan" | "zscore" | "zmscore" | "geopos" | "geodist" | "geohash" => self.fields(index),
            "zrem" | "zrank" | "zrevrank" => {
                args.iter().for_each(|member| _ = self.member(set, index, member))
            }
            "zadd" | "zincrby" => {
                for [score, member] in args.as_rchunks().1 {
                    let base = self.member(set, index, member).filter(|_| self.name == "zincrby");
                    let score = float(score).unwrap_or(0.0) + base.unwrap_or(0.0);
                    self.want(items, set.around(member, score));
                }
            }
            "zcount" | "zrangebyscore" | "zrevrangebyscore" | "zremrangebyscore" => {
                self.scores(set)
            }
            "zrange" if self.behind("BYSCORE").is_some() => self.scores(set),
            "zrange" | "zrevrange" | "zremrangebyrank" => {
                let (Range { start, end }, len) = (self.places(2, 3, set.len()), set.len());
                let is_reversed = self.name == "zrevrange" || self.behind("REV").is_some();
                self.want(items, if is_reversed { len - end..len - start } else { start..end });
            }
            "zpopmin" | "bzpopmin" | "zpopmax" | "bzpopmax" if set.len() > 0 => {
                let at = if self.name.ends_with("min") { 0 } else { set.len() - 1 };
                match self.want(items, at..at + 1) {
                    true => _ = self.want(index.items(), index.around(set.at(at).0)),
                    false => self.is_partial = true,
                }
            }
            _ => self.ends(items, 1, 1),
        }
    }

    /// Wants a member in both trees. Returns its score, if that is at hand.
    fn member(&mut self, set: &SortedSet, index: &Fields, member: &[u8]) -> Option<f64> {
        let is_at_hand = self.want(index.items(), index.around(member));
        self.is_partial |= !is_at_hand;
        let score = is_at_hand.then(|| set.score(member))??;
        self.want(set.items(), set.around(member, score));
        Some(score)
    }

    fn scores(&mut self, set: &SortedSet) {
        let near = |at: usize| {
            let bound = self.args.get(at)?;
            Some(set.around(&[], float(bound.strip_prefix(b"(").unwrap_or(bound))?))
        };
        let limit = self
            .behind("LIMIT")
            .and_then(|at| self.count_at(at)?.checked_add(self.count_at(at + 1)?));
        let count = if self.name == "zcount" { 0 } else { limit.unwrap_or(usize::MAX) };
        if let Some((from, to)) = near(2).zip(near(3)) {
            self.between(set.items(), from, to, count);
        }
    }

    fn stream(&mut self, stream: &Stream) {
        let (items, count) = (stream.items(), self.count().unwrap_or(usize::MAX));
        let id = |arg: &Bytes| streams::id_or_end(arg.strip_prefix(b"(").unwrap_or(arg), 0).ok();
        let (has_groups, last) = (self.want(items, 0..1), stream.around(Id::MAX));
        self.between(items, stream.around(Id::MIN), last.clone(), 0);
        let firsts: Vec<Id> = match (self.name, self.args) {
            ("xrange" | "xrevrange", [_, _, from, to, ..]) => {
                let Some((from, to)) = id(from).zip(id(to)) else { return };
                return self.between(items, stream.around(from), stream.around(to), count);
            }
            ("xack", [_, _, group, ids @ ..]) => {
                let near = ids.iter().filter_map(id).map(|id| stream.around_pending(group, id));
                return near.for_each(|near| _ = self.want(items, near));
            }
            ("xdel" | "xdelex" | "xackdel" | "xclaim", args) => {
                return args
                    .iter()
                    .filter_map(id)
                    .for_each(|id| _ = self.want(items, stream.around(id)));
            }
            ("xread", args) => {
                args.iter().skip(self.behind("STREAMS").unwrap_or(0)).filter_map(id).collect()
            }
            ("xreadgroup", [_, _, group, ..]) if has_groups => {
                Vec::from_iter(stream.group(group).map(|group| group.last))
            }
            (name, _) => return self.is_partial = name == "xreadgroup",
        };
        firsts
            .into_iter()
            .for_each(|id| self.between(items, stream.around(id), last.clone(), count));
    }
}
