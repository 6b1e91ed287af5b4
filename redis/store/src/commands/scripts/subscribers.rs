//! Answers a script's questions about subscribers, from those that came with its call.

use bytes::Bytes;

use crate::{Value, attachment::Subscribers, commands::glob};

fn count(names: &[(Bytes, u64)], channel: &Bytes) -> u64 {
    names.iter().find(|(name, _)| name == channel).map_or(0, |(_, clients)| *clients)
}

/// The reply to `PUBLISH` or `SPUBLISH`.
pub(super) fn receivers(all: &Subscribers, channel: &Bytes, is_of_shard: bool) -> u64 {
    if is_of_shard {
        return count(&all.shard_channels, channel);
    }
    let patterns = all.patterns.iter().filter(|(pattern, _)| glob::fits(pattern, channel, false));
    patterns.map(|(_, clients)| *clients).fold(count(&all.channels, channel), u64::saturating_add)
}

/// The reply to `PUBSUB`.
pub(super) fn pubsub(all: &Subscribers, args: &[Bytes]) -> Value {
    let part = args.get(1).map(|part| part.to_ascii_lowercase()).unwrap_or_default();
    let (names, part) = match part.strip_prefix(b"shard") {
        Some(part @ (b"channels" | b"numsub")) => (&all.shard_channels, part),
        _ => (&all.channels, &part[..]),
    };
    match (part, args.get(2..).unwrap_or_default()) {
        (b"numpat", []) => Value::count(all.patterns.len() as u64),
        (b"numsub", asked) => {
            let pair = |name: &Bytes| [Value::Bulk(name.clone()), Value::count(count(names, name))];
            Value::Array(asked.iter().flat_map(pair).collect())
        }
        (b"channels", pattern @ ([] | [_])) => {
            let fits = |name: &&Bytes| pattern.iter().all(|it| glob::fits(it, name, false));
            let names = names.iter().map(|(name, _)| name).filter(fits);
            Value::Array(names.cloned().map(Value::Bulk).collect())
        }
        (b"" | b"numpat" | b"channels", _) => {
            Value::error("ERR Wrong number of args calling Redis command from script")
        }
        _ => Value::error("ERR Unknown Redis command called from script"),
    }
}
