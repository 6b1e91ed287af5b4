//! What a group needs to know of a blocking command in order to queue it, and to undo it.

use bytes::Bytes;

use super::{apply, floats, query, streams::ReadOptions};
use crate::{Key, RedisCall, Store, Value};

/// Commands of one kind on one key are ready together.
pub type Kind = Bytes;

/// Returns the kind of a blocking command that consumes. One that consumes nothing, or that time can serve, has none.
pub fn kind(call: &RedisCall) -> Option<Kind> {
    let command = call.command().filter(|command| command.may_wait)?;
    if command.group != "stream" {
        return Some(Bytes::from_static(command.group.as_bytes()));
    }
    let options = ReadOptions::read(&call.args).ok().filter(|it| it.min_idle.is_none())?;
    Some([b">", &options.group?.0[..]].concat().into())
}

/// For how many commands like this one a key has something. The command must have a [`kind`]. The cost does not depend on its
/// other keys.
pub fn supply(store: &Store, call: &RedisCall, key: &Key) -> usize {
    let word = |word: &'static str| Bytes::from_static(word.as_bytes());
    let args = match call.command().map_or("", |command| command.group) {
        "list" => vec![word("llen"), key.clone()],
        "sorted-set" => vec![word("zcard"), key.clone()],
        _ => {
            let Ok(ReadOptions { keys, .. }) = ReadOptions::read(&call.args) else { return 0 };
            [&call.args[..call.args.len() - 2 * keys.len()], &[key.clone(), word(">")]].concat()
        }
    };
    let RedisCall { database, unix_us, .. } = *call;
    let poll = RedisCall { is_read: true, database, unix_us, ..RedisCall::new(args) };
    match query(store, &poll, store.time_ms()) {
        Value::Integer(elements) => elements as usize,
        // One consumer may take all new entries.
        Value::Array(_) => 1,
        _ => 0,
    }
}

/// Returns the error for a blocking command whose user was removed while it waited. A change of rules lets it go on.
pub fn refusal(store: &Store, call: &RedisCall) -> Option<Value> {
    let name = call.user.clone();
    (!name.is_empty() && store.users().get(&name).is_none())
        .then(|| Value::error("NOPERM this user was removed while the command waited"))
}

/// Puts back what a blocking command has taken, as far as its reply tells that. A stream's entries stay pending.
pub fn put_back(store: &mut Store, call: &RedisCall, reply: &Value) {
    let mut run = |words: &[&[u8]]| {
        let args = words.iter().copied().map(Bytes::copy_from_slice).collect();
        apply(store, &RedisCall { database: call.database, ..RedisCall::new(args) })
    };
    let (name, args) = (call.command().map_or("", |command| command.name), &call.args);
    let is_left = |side: &Bytes| side.eq_ignore_ascii_case(b"left");
    let push = |is_left: bool| if is_left { &b"lpush"[..] } else { b"rpush" };
    let mut words = vec![];
    flatten(reply, &mut words);
    match (name, &words[..]) {
        ("blmove" | "brpoplpush", [element]) => {
            let [from, to] = if name == "blmove" {
                [is_left(&args[3]), is_left(&args[4])]
            } else {
                [false, true]
            };
            // Somebody may have taken it from there.
            if run(&[b"lrem", &args[2], if to { b"1" } else { b"-1" }, element])
                == Value::Integer(1)
            {
                run(&[push(from), &args[1], element]);
            }
        }
        ("blpop" | "brpop" | "blmpop", [key, elements @ ..]) => {
            let side = args.get(3 + call.keys().count()).filter(|_| name == "blmpop");
            for element in elements.iter().rev() {
                run(&[push(side.map_or(name == "blpop", is_left)), key, element]);
            }
        }
        ("bzpopmin" | "bzpopmax" | "bzmpop", [key, pairs @ ..]) => {
            for pair in pairs.as_chunks::<2>().0 {
                run(&[b"zadd", key, b"nx", &pair[1], &pair[0]]);
            }
        }
        _ => {}
    }
}

fn flatten(value: &Value, words: &mut Vec<Bytes>) {
    match value {
        Value::Bulk(word) | Value::Decimal(word) => words.push(word.clone()),
        Value::Double(number) => words.push(floats::digits(*number).into()),
        Value::Array(values) => values.iter().for_each(|value| flatten(value, words)),
        Value::Pairs(pairs) | Value::Named(pairs) => {
            pairs.iter().flat_map(|(one, other)| [one, other]).for_each(|it| flatten(it, words))
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::FeatureLevel;

    use super::*;

    fn call(line: &str) -> RedisCall {
        RedisCall::new(line.split(' ').map(|word| word.to_owned().into()).collect())
    }

    #[test]
    fn every_blocking_pop_can_be_put_back() {
        let mut store = Store::default();
        store.set_level(FeatureLevel::NEWEST);
        for line in ["rpush l a b c a", "rpush to a x", "zadd z 0.1 a 2 b inf c"] {
            apply(&mut store, &call(line));
        }
        let content = |store: &mut Store| {
            ["lrange l 0 -1", "lrange to 0 -1", "zrange z 0 -1 withscores"]
                .map(|it| apply(store, &call(it)))
        };
        let before = content(&mut store);
        for line in [
            "blpop none l 0",
            "brpop l 0",
            "blmpop 0 2 none l left count 3",
            "blmpop 0 1 l right count 9",
            "blmove l to left right 0",
            "brpoplpush l to 0",
            "blmove l l right left 0",
            "bzpopmin z 0",
            "bzpopmax z 0",
            "bzmpop 0 1 z max count 3",
        ] {
            let reply = apply(&mut store, &call(line));
            assert_ne!(content(&mut store), before, "{line}");
            put_back(&mut store, &call(line), &reply);
            assert_eq!(content(&mut store), before, "{line}");
        }
    }
}
