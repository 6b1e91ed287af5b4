//! Removes from replies what Redis leaves unspecified.

use quorate_kvserver::Value;

/// Commands whose replies are random or depend on Redis internals. The keys must still match.
pub(crate) const OWN_ANSWERS: [&str; 15] = [
    "dump",
    "hrandfield",
    "keys",
    "memory|usage",
    "object|encoding",
    "object|idletime",
    "object|refcount",
    "randomkey",
    "scan",
    // Without sorting, these return a set in any order.
    "sort",
    "sort_ro",
    "spop",
    "srandmember",
    "sscan",
    "zrandmember",
];

/// Commands whose reply order is unspecified.
pub(crate) const UNORDERED: [&str; 11] = [
    "names of a scan",
    "hgetall",
    "hkeys",
    "hscan",
    "hvals",
    "sdiff",
    "sinter",
    "smembers",
    "sscan",
    "sunion",
    "zscan",
];

/// Whether two replies are equal, allowing for the time between the two requests.
pub(crate) fn is_near(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Integer(ours), Value::Integer(theirs)) => ours.abs_diff(*theirs) < 60_000,
        _ => ours == theirs,
    }
}

/// Whether two replies match, ignoring order.
pub(crate) fn is_alike(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(ours), Value::Array(theirs)) | (Value::Set(ours), Value::Set(theirs)) => {
            let sorted = |items: &[Value]| {
                let mut items = items.to_vec();
                items.sort_by_key(|item| format!("{item:?}"));
                items
            };
            let (ours, theirs) = (sorted(ours), sorted(theirs));
            ours.len() == theirs.len() && ours.iter().zip(&theirs).all(|(a, b)| is_alike(a, b))
        }
        _ => is_near(ours, theirs),
    }
}

pub(crate) fn sort(answer: &mut Value, in_pairs: bool) {
    let key = |value: &Value| format!("{value:?}");
    match answer {
        Value::Map(pairs) => pairs.sort_by_key(|(field, _)| key(field)),
        Value::Array(items) if matches!(items[..], [_, Value::Array(_)]) => {
            sort(&mut items[1], in_pairs)
        }
        Value::Array(items) | Value::Set(items) => {
            let step = if in_pairs { 2 } else { 1 };
            let mut parts: Vec<Vec<Value>> = items.chunks(step).map(<[Value]>::to_vec).collect();
            parts.sort_by_key(|part| key(&part[0]));
            *items = parts.concat();
        }
        _ => {}
    }
}

/// Strips the parts that depend on time, memory or the Redis version.
pub(crate) fn settled_stream(value: Value) -> Value {
    let items = match value {
        Value::Array(items) => items,
        // The same in RESP3.
        Value::Map(pairs) => pairs.into_iter().flat_map(|(name, value)| [name, value]).collect(),
        value => return value,
    };
    if let [
        id @ Value::Bulk(_),
        name @ Value::Bulk(_),
        Value::Integer(_),
        times @ Value::Integer(_),
    ] = &items[..]
    {
        return Value::Array(vec![id.clone(), name.clone(), Value::Null, times.clone()]);
    }
    if let [id @ Value::Bulk(_), Value::Integer(_), times @ Value::Integer(_)] = &items[..] {
        return Value::Array(vec![id.clone(), Value::Null, times.clone()]);
    }
    if let [
        id @ Value::Bulk(_),
        fields @ Value::Array(_),
        Value::Integer(_),
        times @ Value::Integer(_),
    ] = &items[..]
    {
        return Value::Array(vec![id.clone(), fields.clone(), Value::Null, times.clone()]);
    }
    let (mut kept, mut items) = (vec![], items.into_iter());
    while let Some(item) = items.next() {
        let is = |names: &[&str]| names.iter().any(|name| item == Value::bulk(name.to_string()));
        if is(&[
            "idle",
            "seen-time",
            "radix-tree-keys",
            "radix-tree-nodes",
            "inactive",
            "active-time",
        ]) {
            items.next();
            continue;
        }
        kept.push(settled_stream(item));
    }
    // Entries that were delivered within one millisecond are claimed in any order.
    let is_claimed = |it: &Value| matches!(it, Value::Array(it) if matches!(it[..], [_, Value::Array(_), Value::Null, _]));
    if kept.iter().all(is_claimed) {
        kept.sort_by_key(|entry| format!("{entry:?}"));
    }
    Value::Array(kept)
}
