//! Foresees the size of replies from the sizes of borrowed keys, before any group builds them. All replicas foresee the same.
//!
//! Only logs of feature level 5 need it. Later levels count the replies.

use std::collections::BTreeMap;

use super::Copies;
use crate::{Database, Key, RedisCall, canonical_i64};

/// A copy does not tell how many items its value has, so each is assumed to have this size.
const ITEM_BYTES: u64 = 2048;

/// How much of a value a command returns.
enum Extent {
    Whole,
    UpTo(u64),
}

impl Extent {
    fn of(call: &RedisCall, is_string: bool) -> Extent {
        let (name, args) = (call.command().map_or("", |command| command.name), &call.args);
        let number = |at: usize| canonical_i64(args.get(at)?);
        let after = |word: &str, gap: usize| {
            number(args.iter().rposition(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))? + gap)
        };
        let limit = || after("COUNT", 1).or_else(|| after("LIMIT", 2)).map(|count| count as u64);
        let range = || match number(2).zip(number(3)) {
            Some((from, to)) if (from < 0) == (to < 0) => to.abs_diff(from).saturating_add(1),
            _ => u64::MAX,
        };
        let is_open = |bound: &Key| matches!(&bound[..], b"-" | b"+") || bound.ends_with(b"inf");
        let items = match name {
            "get" | "getdel" | "getex" | "getset" | "mget" | "vget" if is_string => {
                return Extent::Whole;
            }
            "getrange" | "substr" if is_string => return Extent::UpTo(range()),
            "dump" => u64::MAX,
            _ if is_string => 0,
            "hgetall" | "smembers" => return Extent::Whole,
            "lrange" if (number(2), number(3)) == (Some(0), Some(-1)) => return Extent::Whole,
            "lrange" | "zrange" | "zrevrange" => limit().unwrap_or_else(range),
            "hkeys" | "hvals" | "sdiff" | "sort" | "sort_ro" | "sunion" | "xread" | "zdiff"
            | "zunion" => limit().unwrap_or(u64::MAX),
            "xrange" | "xrevrange" | "zrangebylex" | "zrangebyscore" | "zrevrangebylex"
            | "zrevrangebyscore"
                if args.iter().skip(2).take(2).all(is_open) =>
            {
                limit().unwrap_or(u64::MAX)
            }
            "hrandfield" | "lpop" | "rpop" | "spop" | "srandmember" | "zpopmax" | "zpopmin"
            | "zrandmember" => number(2).map_or(0, i64::unsigned_abs),
            "hmget" => args.len() as u64,
            "blmpop" | "bzmpop" | "hscan" | "lmpop" | "sscan" | "xautoclaim" | "xreadgroup"
            | "zmpop" | "zscan" => limit().unwrap_or(0),
            _ if name.contains("range") => limit().unwrap_or(0),
            _ => 0,
        };
        Extent::UpTo(items.saturating_mul(ITEM_BYTES))
    }
}

/// What is known of a borrowed value.
struct Size {
    bytes: u64,
    is_string: bool,
    /// Whether an earlier command may have changed it.
    is_outdated: bool,
}

/// The size of the replies that some commands take from borrowed values.
#[derive(Default)]
#[non_exhaustive]
pub struct Forecast {
    /// The size of the values that are returned whole, before any command has changed them.
    pub certain_bytes: u64,
    /// An estimate of all of it.
    pub likely_bytes: u64,
}

impl Forecast {
    /// Foresees commands that run in this order. `is_counted` gets each key, its size, and whether its value was omitted.
    pub fn of<'a>(
        calls: impl Iterator<Item = &'a RedisCall>,
        copies: impl Iterator<Item = &'a Copies>,
        is_counted: impl Fn(&Key, u64, bool) -> bool,
    ) -> Forecast {
        let mut sizes: BTreeMap<(Database, &Key), Size> = BTreeMap::new();
        for (copy, (key, bytes, is_omitted)) in
            copies.flat_map(|it| it.entries.iter().zip(it.sizes()))
        {
            let size = Size { bytes, is_string: copy.is_string(), is_outdated: false };
            sizes.extend(
                is_counted(key, bytes, is_omitted).then(|| ((copy.address().database, key), size)),
            );
        }
        let (mut forecast, mut are_all_outdated) = (Forecast::default(), false);
        for call in calls {
            let is_write = call.command().is_none_or(|command| !command.is_read());
            are_all_outdated |= call.is_script() || is_write && call.keys().next().is_none();
            // An extent may read all arguments, so it is found once for all keys.
            let extents = [false, true].map(|is_string| Extent::of(call, is_string));
            for key in call.keys() {
                let Some(size) = sizes.get_mut(&(call.database, key)) else { continue };
                let (bytes, is_certain) = match extents[usize::from(size.is_string)] {
                    Extent::Whole => (size.bytes, !size.is_outdated && !are_all_outdated),
                    Extent::UpTo(most) => (size.bytes.min(most), false),
                };
                forecast.likely_bytes += bytes;
                forecast.certain_bytes += if is_certain { bytes } else { 0 };
                size.is_outdated |= is_write;
            }
        }
        forecast
    }
}
