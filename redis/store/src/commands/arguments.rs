//! Helpers that parse command arguments.

use bytes::Bytes;

use super::errors;
use crate::{Value, canonical_i64};

/// Whether `arg` equals `word`, ignoring case.
pub(super) fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Parses an integer in the canonical form that Redis requires.
pub(super) fn integer(args: &[Bytes], at: usize) -> Result<i64, Value> {
    let number = args.get(at).and_then(|arg| canonical_i64(arg));
    number.ok_or_else(|| Value::error(errors::NOT_AN_INTEGER))
}

/// Parses a positive number.
pub(super) fn positive(args: &[Bytes], at: usize, what: &str) -> Result<usize, Value> {
    let number = unsigned(args, at).filter(|number| *number > 0);
    number.ok_or_else(|| Value::error(format!("ERR {what} should be greater than 0")))
}

/// Parses the `[LIMIT limit]` that ends a command at `at`. Returns 0 for no limit.
pub(super) fn limit(args: &[Bytes], at: usize) -> Result<usize, Value> {
    match &args[at..] {
        [] => Ok(0),
        [word, _] if is(word, "LIMIT") => {
            unsigned(args, at + 1).ok_or_else(|| Value::error("ERR LIMIT can't be negative"))
        }
        _ => Err(Value::error(errors::SYNTAX)),
    }
}

/// Parses the `[COUNT count]` that ends a command at `at`. The default is 1.
pub(super) fn pop_count(args: &[Bytes], at: usize) -> Result<usize, Value> {
    match &args[at..] {
        [] => Ok(1),
        [word, _] if is(word, "COUNT") => positive(args, at + 1, "count"),
        _ => Err(Value::error(errors::SYNTAX)),
    }
}

pub(super) fn unsigned(args: &[Bytes], at: usize) -> Option<usize> {
    usize::try_from(integer(args, at).ok()?).ok()
}
