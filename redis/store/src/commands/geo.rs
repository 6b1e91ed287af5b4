//! Geospatial commands on sorted sets. A member's score encodes its position; see
//! [`geohash`](super::geohash).

use bytes::Bytes;

use super::{
    answers::many,
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
    floats::ReadFloat,
    geohash::{Area, Point},
    key_positions::Keys,
    polygon::Polygon,
    sorted_sets::zadd,
};
use crate::{
    ANSWER_BYTES_MAX, Store, Value,
    store::{Scores, SortedSet, Typed},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("geoadd", -5, geoadd).says(
        "key [NX|XX] [CH] longitude latitude member [longitude latitude member...]",
        "Adds locations to a sorted set",
    ),
    read("geodist", -4, geodist)
        .says("key member1 member2 [M|KM|FT|MI]", "Returns the distance between two locations"),
    read("geohash", -2, |r, args| {
        each(r, args, |point| point.map_or(Value::Null, |point| Value::bulk(point.name())))
    })
    .says("key [member...]", "Returns locations as geohashes of eleven letters"),
    read("geopos", -2, |r, args| {
        each(r, args, |point| point.map_or(Value::NullArray, |it| coordinates(it, r.is_redis_8())))
    })
    .says("key [member...]", "Returns the longitudes and latitudes of locations"),
    write("georadius", -6, |w, args| search_or_store(w, args, Center::Coordinates)).uses(&["OW update", "RO access"]).flags("write denyoom movablekeys").also(Keys::STORED).says(
        "key longitude latitude radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] [STORE key|STOREDIST key]",
        "Returns or stores the locations within a radius",
    ),
    read("georadius_ro", -6, |r, args| search(r, args, Center::Coordinates)).since("3.2.10").says(
        "key longitude latitude radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]",
        "Returns the locations within a radius",
    ),
    write("georadiusbymember", -5, |w, args| search_or_store(w, args, Center::Member)).uses(&["OW update", "RO access"]).flags("write denyoom movablekeys").also(Keys::STORED).says(
        "key member radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] [STORE key|STOREDIST key]",
        "Returns or stores the locations within a radius around a member",
    ),
    read("georadiusbymember_ro", -5, |r, args| search(r, args, Center::Member)).since("3.2.10").says(
        "key member radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]",
        "Returns the locations within a radius around a member",
    ),
    read("geosearch", -7, |r, args| search(r, args, Center::Option)).since("6.2.0").says(
        "key <<FROMMEMBER member|FROMLONLAT longitude latitude> <BYRADIUS radius <M|KM|FT|MI>|BYBOX width height <M|KM|FT|MI>>|BYPOLYGON numvertices <longitude latitude...>> [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        "Returns the locations within a radius, a box or a polygon",
    ),
    write("geosearchstore", -8, geosearchstore).uses(&["OW update", "RO access"]).keys(1, 2, 1).since("6.2.0").says(
        "destination source <<FROMMEMBER member|FROMLONLAT longitude latitude> <BYRADIUS radius <M|KM|FT|MI>|BYBOX width height <M|KM|FT|MI>>|BYPOLYGON numvertices <longitude latitude...>> [ASC|DESC] [COUNT count [ANY]] [STOREDIST]",
        "Stores the locations within a radius, a box or a polygon",
    ),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "geo", Run::Write(run)).flags("write denyoom").since("3.2.0")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "geo", Run::Read(run)).flags("readonly").since("3.2.0")
}

fn point(args: &[Bytes], float: ReadFloat) -> Result<Point, Value> {
    let at = |arg: &Bytes| float(arg).ok_or_else(|| Value::error(errors::NOT_A_FLOAT));
    let (longitude, latitude) = (at(&args[0])?, at(&args[1])?);
    Point::new(longitude, latitude).ok_or_else(|| {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        Value::error(text)
    })
}

/// Parses a unit and returns its length in meters.
fn unit(arg: &[u8]) -> Result<f64, Value> {
    match arg {
        _ if is(arg, "M") => Ok(1.0),
        _ if is(arg, "KM") => Ok(1000.0),
        _ if is(arg, "FT") => Ok(0.3048),
        _ if is(arg, "MI") => Ok(1609.34),
        _ => Err(Value::error("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Formats a distance as Redis does.
fn distance(meters: f64, unit: f64) -> Value {
    Value::bulk(format!("{:.4}", meters / unit))
}

fn coordinates(point: Point, is_redis_8: bool) -> Value {
    let digits = |degrees: f64| {
        if is_redis_8 {
            return Value::Double(degrees);
        }
        let text = format!("{degrees:.17}");
        let text = text.trim_end_matches('0').trim_end_matches('.');
        Value::Decimal(Bytes::copy_from_slice(text.as_bytes()))
    };
    Value::Array(vec![digits(point.longitude), digits(point.latitude)])
}

fn geoadd(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let is_option = |arg: &&Bytes| ["NX", "XX", "CH"].iter().any(|word| is(arg, word));
    let first = 2 + args[2..].iter().take_while(is_option).count();
    let has = |word: &str| args[2..first].iter().any(|arg| is(arg, word));
    if !(args.len() - first).is_multiple_of(3) || has("NX") && has("XX") {
        return Err(Value::error(errors::SYNTAX));
    }
    let mut adding = args[..first].to_vec();
    let float = writer.float();
    for place in args[first..].chunks(3) {
        adding.push(point(place, float)?.score().to_string().into());
        adding.push(place[2].clone());
    }
    zadd(writer, &adding)
}

fn geodist(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let unit = match args.len() {
        4 => 1.0,
        5 => unit(&args[4])?,
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    let set: &SortedSet = reader.typed(&args[1])?;
    let at = |member: &[u8]| set.score(member).map(Point::of_score);
    Ok(match (at(&args[2]), at(&args[3])) {
        (Some(one), Some(other)) => distance(one.distance(other), unit),
        _ => Value::Null,
    })
}

/// Maps the position of each requested member to a reply.
fn each(reader: &Reader<'_>, args: &[Bytes], say: impl Fn(Option<Point>) -> Value) -> Answer {
    let set: &SortedSet = reader.typed(&args[1])?;
    let points = args[2..].iter().map(|member| set.score(member).map(Point::of_score));
    many(reader.store, points.map(say), Value::Array)
}

/// How a command specifies the center of its search.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Center {
    /// A longitude and a latitude, and then a radius.
    Coordinates,
    /// A member, and then a radius.
    Member,
    /// The FROMMEMBER or FROMLONLAT option.
    Option,
}

/// A parsed search.
#[derive(Default)]
struct Search<'a> {
    center: Option<Point>,
    area: Option<Area>,
    polygon: Option<Polygon>,
    is_redis_8: bool,
    unit: f64,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    /// `true` sorts the nearest first, `false` the farthest.
    order: Option<bool>,
    count: Option<usize>,
    any: bool,
    /// The destination key, and whether to store distances instead of positions.
    stored: Option<(&'a Bytes, bool)>,
}

/// A search with a count drops its worst matches once it has more than this many.
const SORTED_MIN: usize = 1024;

/// A search result.
struct Match {
    member: Bytes,
    score: f64,
    meters: f64,
}

impl Match {
    /// The least that it adds to a reply.
    fn weight(&self) -> usize {
        Value::HEAD_BYTES + self.member.len()
    }
}

fn measure(arg: &Bytes, what: &str, float: ReadFloat) -> Result<f64, Value> {
    float(arg).ok_or_else(|| Value::error(format!("ERR need numeric {what}")))
}

fn circle(args: &[Bytes], float: ReadFloat) -> Result<(Area, f64), Value> {
    let radius = measure(&args[0], "radius", float)?;
    if radius < 0.0 {
        return Err(Value::error("ERR radius cannot be negative"));
    }
    let unit = unit(&args[1])?;
    Ok((Area::Circle(radius * unit), unit))
}

fn rectangle(args: &[Bytes], float: ReadFloat) -> Result<(Area, f64), Value> {
    let (width, height) = (measure(&args[0], "width", float)?, measure(&args[1], "height", float)?);
    if width < 0.0 || height < 0.0 {
        return Err(Value::error("ERR height or width cannot be negative"));
    }
    let unit = unit(&args[2])?;
    Ok((Area::Box(width * unit, height * unit), unit))
}

/// Parses the number of vertices, and the vertices.
fn polygon(args: &[Bytes], float: ReadFloat) -> Result<Polygon, Value> {
    let count = integer(args, 0).map_err(|_| Value::error("ERR invalid number of vertices"))?;
    let count =
        usize::try_from(count).ok().filter(|count| (3..args.len().div_ceil(2)).contains(count));
    let few = || Value::error("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
    let vertices = args[1..].chunks(2).take(count.ok_or_else(few)?);
    vertices.map(|vertex| point(vertex, float)).collect::<Result<_, _>>().map(Polygon)
}

impl<'a> Search<'a> {
    /// Parses the arguments after the source key. `set` is `None` if that key is absent; invalid
    /// arguments still fail. `may_store` allows STORE and STOREDIST. `stored` is a destination that
    /// the command itself names.
    fn read(
        set: Option<&SortedSet>,
        args: &'a [Bytes],
        (from, name): (Center, &Bytes),
        (may_store, stored): (bool, Option<&'a Bytes>),
        (float, is_redis_8): (ReadFloat, bool),
    ) -> Result<Search<'a>, Value> {
        let at_member = |member: &Bytes| match set {
            Some(set) => {
                let score = set.score(member);
                let none = || Value::error("ERR could not decode requested zset member");
                Ok(Some(Point::of_score(score.ok_or_else(none)?)))
            }
            None => Ok(None),
        };
        let mut wanted = Search {
            is_redis_8,
            unit: 1.0,
            stored: stored.map(|key| (key, false)),
            ..Search::default()
        };
        let (mut has_center, mut has_area, mut at) =
            (from != Center::Option, from != Center::Option, 0);
        if from == Center::Coordinates {
            wanted.center = Some(point(args, float)?);
            at = 2;
        } else if from == Center::Member {
            wanted.center = at_member(&args[0])?;
            at = 1;
        }
        if from != Center::Option {
            // If the key is absent, Redis does not validate the radius around a member.
            if set.is_some() || from == Center::Coordinates {
                let (area, unit) = circle(&args[at..], float)?;
                (wanted.area, wanted.unit) = (Some(area), unit);
            }
            at += 2;
        }
        let mut is_of_place = false;
        while let Some(word) = args.get(at) {
            let left = args.len() - at - 1;
            let searches = from == Center::Option && wanted.polygon.is_none();
            at += 1;
            match word {
                _ if is(word, "WITHDIST") => wanted.with_distance = true,
                _ if is(word, "WITHHASH") => wanted.with_hash = true,
                _ if is(word, "WITHCOORD") => wanted.with_coordinates = true,
                _ if is(word, "ANY") => wanted.any = true,
                _ if is(word, "ASC") => wanted.order = Some(true),
                _ if is(word, "DESC") => wanted.order = Some(false),
                _ if is(word, "COUNT") && left > 0 => {
                    let count = usize::try_from(integer(args, at)?).ok().filter(|count| *count > 0);
                    let count = count.ok_or_else(|| Value::error("ERR COUNT must be > 0"))?;
                    (wanted.count, at) = (Some(count), at + 1);
                }
                _ if may_store && left > 0 && (is(word, "STORE") || is(word, "STOREDIST")) => {
                    (wanted.stored, at) = (Some((&args[at], is(word, "STOREDIST"))), at + 1);
                }
                _ if searches && left > 0 && is(word, "FROMMEMBER") && !is_of_place => {
                    (wanted.center, has_center, at) = (at_member(&args[at])?, true, at + 1);
                }
                _ if searches
                    && left > 1
                    && is(word, "FROMLONLAT")
                    && has_center == is_of_place =>
                {
                    wanted.center = Some(point(&args[at..], float)?);
                    (has_center, is_of_place, at) = (true, true, at + 2);
                }
                _ if searches && left > 1 && is(word, "BYRADIUS") && !has_area => {
                    let (area, unit) = circle(&args[at..], float)?;
                    (wanted.area, wanted.unit, has_area, at) = (Some(area), unit, true, at + 2);
                }
                _ if searches && left > 2 && is(word, "BYBOX") && !has_area => {
                    let (area, unit) = rectangle(&args[at..], float)?;
                    (wanted.area, wanted.unit, has_area, at) = (Some(area), unit, true, at + 3);
                }
                _ if is_redis_8
                    && left > 2
                    && is(word, "BYPOLYGON")
                    && !has_center
                    && !has_area =>
                {
                    let polygon = wanted.polygon.insert(polygon(&args[at..], float)?);
                    (wanted.center, has_center, has_area) = (Some(polygon.center()), true, true);
                    at += 1 + 2 * polygon.0.len();
                }
                _ if stored.is_some() && is(word, "STOREDIST") => {
                    wanted.stored = stored.map(|key| (key, true));
                }
                _ => return Err(Value::error(errors::SYNTAX)),
            }
        }
        let name = String::from_utf8_lossy(name);
        if wanted.stored.is_some()
            && (wanted.with_distance || wanted.with_hash || wanted.with_coordinates)
        {
            let what =
                if stored.is_some() { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Value::error(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if !has_center {
            return Err(Value::error(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if !has_area {
            return Err(Value::error(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if wanted.any && wanted.count.is_none() {
            return Err(Value::error("ERR the ANY argument requires COUNT argument"));
        }
        // COUNT without ANY implies nearest first.
        if wanted.count.is_some() && !wanted.any && wanted.order.is_none() {
            wanted.order = Some(true);
        }
        Ok(wanted)
    }

    /// The members in the area, unsorted. They come one by one, since the set need not fit in memory.
    fn matches(&self, set: &SortedSet) -> impl Iterator<Item = Match> {
        use std::ops::Bound::Included;
        let ranges = self.center.and_then(|center| {
            self.polygon.as_ref().map(Polygon::scores).or(self.area.map(|area| area.scores(center)))
        });
        let members = ranges.into_iter().flatten().flat_map(|(from, to)| {
            let place = |score: u64| set.below(Included(score as f64));
            set.members_at(place(from)..place(to))
        });
        let near = members.filter_map(|(member, score)| {
            let (center, point) = (self.center?, Point::of_score(score));
            let meters = match &self.polygon {
                Some(polygon) => polygon.contains(point).then(|| center.distance(point))?,
                None => self.area?.reaches(center, point)?,
            };
            Some(Match { member: Bytes::copy_from_slice(&member), score, meters })
        });
        let enough = if self.any { self.count } else { None };
        near.take(enough.unwrap_or(usize::MAX))
    }

    /// The first matches in the wanted order. They are complete unless they exceed one reply.
    fn run(&self, set: &SortedSet) -> Vec<Match> {
        let (mut found, mut new_bytes) = (vec![], 0);
        let len_max =
            self.count.map_or(usize::MAX, |count| count.saturating_mul(2).max(SORTED_MIN));
        for next in self.matches(set) {
            new_bytes += next.weight();
            found.push(next);
            if found.len() > len_max || new_bytes > ANSWER_BYTES_MAX / 8 {
                self.keep_first(&mut found);
                new_bytes = 0;
            }
        }
        self.keep_first(&mut found);
        found
    }

    /// Sorts matches, and keeps those within the count, through the one that exceeds one reply.
    fn keep_first(&self, found: &mut Vec<Match>) {
        if self.order.is_some() {
            found.sort_by(|one, other| self.sort_key(one).total_cmp(&self.sort_key(other)));
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        let mut bytes = 0;
        let last = found.iter().position(|it| {
            bytes += it.weight();
            bytes > ANSWER_BYTES_MAX
        });
        found.truncate(last.map_or(usize::MAX, |last| last + 1));
    }

    fn answer(&self, store: &Store, set: &SortedSet) -> Answer {
        let found = self.run(set).into_iter().map(|Match { member, score, meters }| {
            let more = [
                self.with_distance.then(|| distance(meters, self.unit)),
                self.with_hash.then_some(Value::Integer(score as i64)),
                self.with_coordinates.then(|| coordinates(Point::of_score(score), self.is_redis_8)),
            ];
            let mut all: Vec<Value> = more.into_iter().flatten().collect();
            if all.is_empty() {
                return Value::Bulk(member);
            }
            all.insert(0, Value::Bulk(member));
            Value::Array(all)
        });
        many(store, found, Value::Array)
    }

    fn store(&self, set: &SortedSet, mut stored: Scores<'_>) -> SortedSet {
        let by_distance = self.stored.is_some_and(|(_, by_distance)| by_distance);
        let put = |Match { member, score, meters }| {
            stored.put(&member, if by_distance { meters / self.unit } else { score });
        };
        let mut cut = self.count.and_then(|count| self.cut(set, count));
        let is_kept = |next: &Match| {
            let Some((last, ties)) = &mut cut else { return true };
            let order = self.sort_key(next).total_cmp(last);
            let is_tie = order.is_eq() && *ties > 0;
            *ties -= usize::from(is_tie);
            order.is_lt() || is_tie
        };
        self.matches(set).filter(is_kept).for_each(put);
        stored.finish()
    }

    fn sort_key(&self, found: &Match) -> f64 {
        if self.order == Some(false) { -found.meters } else { found.meters }
    }

    /// Returns the last sort key of the first `count` matches, and how many of those have it. Their members may not fit in memory.
    fn cut(&self, set: &SortedSet, count: usize) -> Option<(f64, usize)> {
        let (mut rest, mut first) =
            (self.matches(set).map(|it| self.sort_key(&it)).peekable(), vec![]);
        while rest.peek().is_some() {
            first.extend(rest.by_ref().take(count.max(SORTED_MIN)));
            first.sort_unstable_by(f64::total_cmp);
            first.truncate(count);
        }
        let last = first.last()?;
        Some((*last, first.iter().filter(|key| key.total_cmp(last).is_eq()).count()))
    }
}

fn search(reader: &Reader<'_>, args: &[Bytes], from: Center) -> Answer {
    let set = reader.present::<SortedSet>(&args[1])?;
    let rules = (reader.float(), reader.is_redis_8());
    let wanted = Search::read(set, &args[2..], (from, &args[0]), (false, None), rules)?;
    wanted.answer(reader.store, set.unwrap_or(SortedSet::none()))
}

fn search_or_store(writer: &mut Writer<'_>, args: &[Bytes], from: Center) -> Answer {
    let set = writer.present::<SortedSet>(&args[1])?;
    let rules = (writer.float(), writer.is_redis_8());
    let wanted = Search::read(set, &args[2..], (from, &args[0]), (true, None), rules)?;
    let set = set.unwrap_or(SortedSet::none());
    match wanted.stored {
        None => wanted.answer(writer.store, set),
        Some((key, _)) => {
            let found = wanted.store(set, Scores::new(writer.store.pager()));
            keep(writer, key, found)
        }
    }
}

fn geosearchstore(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let set = writer.present::<SortedSet>(&args[2])?;
    let (around, stored) = ((Center::Option, &args[0]), (false, Some(&args[1])));
    let wanted =
        Search::read(set, &args[3..], around, stored, (writer.float(), writer.is_redis_8()))?;
    let found = wanted.store(set.unwrap_or(SortedSet::none()), Scores::new(writer.store.pager()));
    keep(writer, &args[1], found)
}

fn keep(writer: &mut Writer<'_>, key: &[u8], found: SortedSet) -> Answer {
    let count = found.len() as u64;
    writer.put_collection(key, found.into_collection())?;
    Ok(Value::count(count))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::find;

    /// Sharding and ACLs depend on finding every key, even one named like an option.
    #[test]
    fn geo_commands_find_their_destination_key() {
        for (line, keys) in [
            ("georadiusbymember k m 1 km STORE storedist COUNT 5", &["storedist", "k"][..]),
            ("georadius k 1 2 3 km STORE a STOREDIST b", &["b", "k"]),
            ("georadius k 1 2 3 km ASC", &["k"]),
        ] {
            let args: Vec<Bytes> =
                line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            let command = find(&args[0]).expect("it is in the table");
            assert!(command.keys_of(&args).eq(keys), "{line}");
        }
    }
}
