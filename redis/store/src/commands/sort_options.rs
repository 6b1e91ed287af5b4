//! The arguments of SORT, which also decide the keys that it reads and writes.

use bytes::Bytes;

use super::{
    arguments::{integer, is},
    errors,
};
use crate::Value;

/// The arguments of SORT.
#[derive(Default)]
pub(super) struct Sort<'a> {
    /// The BY pattern. `None` sorts by the elements themselves.
    pub(super) by: Option<&'a [u8]>,
    /// Keep the existing order.
    pub(super) is_unsorted: bool,
    pub(super) is_text: bool,
    pub(super) is_descending: bool,
    pub(super) skipped: usize,
    /// Maximum number of results; `None` means all.
    pub(super) count: Option<usize>,
    /// The GET patterns. Without any, SORT returns the elements themselves.
    pub(super) get: Vec<&'a [u8]>,
    pub(super) destination: Option<&'a Bytes>,
}

impl<'a> Sort<'a> {
    /// Parses the arguments after the key. Patterns can refer to any key, so they require
    /// `has_all`.
    pub(super) fn read(
        args: &'a [Bytes],
        may_store: bool,
        has_all: bool,
    ) -> Result<Sort<'a>, Value> {
        let refused =
            |word: &str| Value::error(format!("ERR {word} option of SORT denied in cluster mode."));
        let (mut sort, mut at) = (Sort::default(), 2);
        while let Some(word) = args.get(at) {
            let next = args.get(at + 1);
            match next {
                _ if is(word, "ASC") => sort.is_descending = false,
                _ if is(word, "DESC") => sort.is_descending = true,
                _ if is(word, "ALPHA") => sort.is_text = true,
                Some(_) if is(word, "LIMIT") && at + 2 < args.len() => {
                    let (skipped, count) = (integer(args, at + 1)?, integer(args, at + 2)?);
                    sort.skipped = usize::try_from(skipped).unwrap_or(0);
                    sort.count = usize::try_from(count).ok();
                    at += 2;
                }
                Some(key) if may_store && is(word, "STORE") => {
                    (sort.destination, at) = (Some(key), at + 1);
                }
                Some(pattern) if is(word, "BY") => {
                    sort.by = Some(pattern);
                    sort.is_unsorted |= !pattern.contains(&b'*');
                    if !sort.is_unsorted && !has_all {
                        return Err(refused("BY"));
                    }
                    at += 1;
                }
                Some(_) if is(word, "GET") && !has_all => return Err(refused("GET")),
                Some(pattern) if is(word, "GET") => {
                    sort.get.push(pattern);
                    at += 1;
                }
                _ => return Err(Value::error(errors::SYNTAX)),
            }
            at += 1;
        }
        Ok(sort)
    }
}

/// Whether a call reads keys that it does not name.
pub(crate) fn reads_others(command: &str, args: &[Bytes]) -> bool {
    let reads = |sort: Sort<'_>| sort.by.is_some() && !sort.is_unsorted || !sort.get.is_empty();
    ["sort", "sort_ro"].contains(&command) && Sort::read(args, true, true).is_ok_and(reads)
}

/// The key that a call writes.
pub(super) fn destination(args: &[Bytes]) -> Option<&Bytes> {
    Sort::read(args, true, true).ok()?.destination
}
