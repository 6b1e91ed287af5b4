//! How many entries a consumer group has read, and how many are left. Removed entries may make both unknown.
//!
//! Redis 8 knows them in other cases than Redis 7, and programs compare them with its numbers.

use crate::{
    Value,
    store::{Group, Id, Stream},
};

/// Whether a deletion may have left a gap at or after `id`.
fn has_gap_from(stream: &Stream, id: Id, is_redis_8: bool) -> bool {
    let removed = stream.head().removed;
    let is_trimmed = !is_redis_8 && stream.first() > removed;
    stream.len() > 0 && removed != Id::MIN && !is_trimmed && id <= removed
}

/// Returns the number of entries ever added through `id`, if known.
fn count_through(stream: &Stream, id: Id, is_redis_8: bool) -> Option<u64> {
    let (head, len) = (stream.head(), stream.len() as u64);
    if head.added == 0 || len == 0 && id <= head.last {
        return Some(head.added);
    }
    if is_redis_8 && id != Id::MIN && id < head.removed {
        return None;
    }
    let first = stream.first();
    let is_whole = head.removed == Id::MIN || head.removed < first;
    match id {
        _ if id == head.last => Some(head.added),
        _ if id > head.last || id > first || !is_whole => None,
        _ => Some(head.added.saturating_sub(len).saturating_add(u64::from(id == first))),
    }
}

/// Returns a group after it has read its next entry.
pub(super) fn advanced(stream: &Stream, group: Group, id: Id, is_redis_8: bool) -> Group {
    let is_next = || match is_redis_8 {
        true => group.last >= stream.first() && !has_gap_from(stream, group.last, true),
        false => !has_gap_from(stream, id, false),
    };
    let read = match group.read {
        Some(read) if is_next() => Some(read.saturating_add(1)),
        _ => count_through(stream, id, is_redis_8),
    };
    Group { last: id, read }
}

/// Returns the number of entries that a group has not read yet, if known.
pub(super) fn lag(stream: &Stream, group: Group, is_redis_8: bool) -> Value {
    let (head, first) = (stream.head(), stream.first());
    let has_read_none = stream.len() == 0 || group.last < first && head.removed < first;
    let read = match group.read {
        _ if head.added == 0 => Some(0),
        _ if is_redis_8 && has_read_none => return Value::count(stream.len() as u64),
        Some(read) if !has_gap_from(stream, group.last, is_redis_8) => Some(read),
        _ => count_through(stream, group.last, is_redis_8),
    };
    read.map_or(Value::Null, |read| Value::Integer((head.added as i64).wrapping_sub(read as i64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_group_lag_is_null_when_it_cannot_be_computed() {
        let mut stream = Stream::new();
        (1..=5).for_each(|id| stream.add(Id(id), std::iter::empty()));
        stream.remove(Id(3));
        let group = Group { last: Id(1), read: None };
        for is_redis_8 in [false, true] {
            assert_eq!(lag(&stream, group, is_redis_8), Value::Null);
            assert_eq!(lag(&stream, Group { last: Id(5), ..group }, is_redis_8), Value::Integer(0));
        }
    }
}
