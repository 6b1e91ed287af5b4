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
    let number = integer(args, at).ok().and_then(|number| usize::try_from(number).ok());
    number
        .filter(|number| *number > 0)
        .ok_or_else(|| Value::error(format!("ERR {what} should be greater than 0")))
}

/// Parses a LIMIT; 0 means unlimited.
pub(super) fn limit(args: &[Bytes], at: usize) -> Result<usize, Value> {
    let number = integer(args, at).ok().and_then(|number| usize::try_from(number).ok());
    number.ok_or_else(|| Value::error("ERR LIMIT can't be negative"))
}
