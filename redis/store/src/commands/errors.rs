//! Error messages. They match Redis wherever Redis has the same error.

use crate::{VALUE_BYTES_MAX, Value, Version};

/// An integer of 64 bits was expected.
pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
/// A sum does not fit 64 bits.
pub const OVERFLOW: &str = "ERR increment or decrement would overflow";
/// A versioned write found no key.
pub const NO_KEY: &str = "NOKEY the key is absent: version 0 creates it";
/// Prefix of the error that reports the stored version.
pub const OTHER_VERSION: &[u8] = b"VERSION ";
/// The combination of arguments is invalid.
pub const SYNTAX: &str = "ERR syntax error";
/// A string is too long. CONFIG GET proto-max-bulk-len returns the limit.
pub const STRING_TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
/// The store exceeds its memory limit and cannot evict any key.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// The result of a command, transaction or script would not fit into the nodes' memory.
pub const BEYOND_CAPACITY: &str = "OOM not executed, because the result would not fit into the memory of the nodes: store less, or add memory";

/// The key holds something of another type.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(super) const FIELDS_MISSING: &str =
    "ERR Mandatory argument FIELDS is missing or not at the right position";
pub(super) const NO_FIELDS: &str = "ERR missing FIELDS argument";
pub(super) const FIELDS_TWICE: &str = "ERR FIELDS keyword specified multiple times";
pub(super) const NOT_A_FLOAT: &str = "ERR value is not a valid float";

/// Bytes reserved for the header of a collection item.
const ITEM_HEAD_BYTES: usize = 64;

/// Fails if a collection item is too long.
pub(super) fn check_items(mut lengths: impl Iterator<Item = usize>) -> Result<(), Value> {
    match lengths.any(|length| length > VALUE_BYTES_MAX - ITEM_HEAD_BYTES) {
        true => Err(Value::error(STRING_TOO_LONG)),
        false => Ok(()),
    }
}

/// Checks the range of a count. The range halves if the reply includes values or scores.
pub(super) fn check_count(count: i64, with_more: bool) -> Result<(), Value> {
    let most = if with_more { i64::MAX / 2 } else { i64::MAX };
    match (-most..=most).contains(&count) {
        true => Ok(()),
        false => Err(Value::error("ERR value is out of range")),
    }
}

/// No script has this digest.
pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// EVAL_RO and related commands run only scripts that are declared read-only.
pub(super) const READ_ONLY_SCRIPT: &str =
    "ERR Can not execute a script with write flag using *_ro command.";

/// A command has too few or too many arguments.
pub fn wrong_arity(command: &str) -> Value {
    Value::error(format!("ERR wrong number of arguments for '{command}' command"))
}

/// The stored version differs from the expected one.
pub fn other_version(stored: Version) -> Value {
    Value::error(format!("VERSION stored version is {}", stored.0))
}

pub(super) fn unknown_argument(word: &[u8]) -> Value {
    Value::error([b"ERR unknown argument: ", word].concat())
}

pub(super) fn invalid_expiry(command: &str) -> Value {
    Value::error(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) const SCRIPT_WITHOUT_COMMAND: &str =
    "ERR The user executing the script can't run this command or subcommand";
pub(super) const SCRIPT_WITHOUT_CHANNEL: &str =
    "ERR The user executing the script can't publish to the channel mentioned in the command";
pub(super) const SCRIPT_WITHOUT_KEY: &str = "ERR The user executing the script can't access at least one of the keys \
                                             mentioned in the command arguments";
