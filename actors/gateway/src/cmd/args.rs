//! Access to a request's arguments, with validation.

use bytes::Bytes;
use quorate_kvserver::{KEY_BYTES_MAX, OPERATION_BYTES_MAX, VALUE_BYTES_MAX, canonical_i64};

use super::{error, spec::Call};
use crate::resp::Value;

impl Call<'_> {
    /// The number of arguments, including the command name.
    pub(super) fn len(&self) -> usize {
        self.args.len()
    }

    /// Borrows an argument that the arity check guarantees.
    pub(super) fn arg(&self, at: usize) -> &[u8] {
        self.args.get(at).map_or(&[], |arg| arg)
    }

    /// Whether an argument equals `word`, ignoring case.
    pub(super) fn is(&self, at: usize, word: &str) -> bool {
        self.arg(at).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Moves an argument out of the request.
    pub(super) fn take(&mut self, at: usize) -> Bytes {
        self.args.get_mut(at).map(std::mem::take).unwrap_or_default()
    }

    /// Rejects an operation if a key, a value or their total is too long.
    pub(super) fn check_lengths(&self) -> Result<(), Value> {
        let total: usize = self.args.iter().skip(1).map(Bytes::len).sum();
        if total > OPERATION_BYTES_MAX {
            return Err(Value::error(format!(
                "ERR the keys and values of one command exceed {OPERATION_BYTES_MAX} bytes together"
            )));
        }
        if total <= KEY_BYTES_MAX {
            return Ok(());
        }
        if self.spec.keys_of(&self.args).any(|key| key.len() > KEY_BYTES_MAX) {
            return Err(Value::error(format!("ERR key exceeds {KEY_BYTES_MAX} bytes")));
        }
        match self.args.iter().any(|arg| arg.len() > VALUE_BYTES_MAX) {
            true => Err(error::fixed(error::STRING_TOO_LONG)),
            false => Ok(()),
        }
    }

    /// Parses an integer in the canonical form that Redis requires.
    pub(super) fn integer(&self, at: usize) -> Result<i64, Value> {
        canonical_i64(self.arg(at)).ok_or(error::fixed(error::NOT_AN_INTEGER))
    }
}
