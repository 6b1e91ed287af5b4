//! Builds the values that library functions return to scripts.

use bytes::Bytes;

use crate::{
    Value,
    machine::{Machine, Stop},
};

/// A library constant.
pub(super) enum Constant {
    Number(f64),
    Text(&'static str),
    Null,
}

/// One result.
pub(super) fn one(value: Value) -> Result<Vec<Value>, Stop> {
    Ok(vec![value])
}

pub(super) fn number(number: impl Into<f64>) -> Result<Vec<Value>, Stop> {
    one(Value::Number(number.into()))
}

impl Machine<'_> {
    /// Returns a single string result.
    pub(super) fn one_text(&mut self, text: impl Into<Bytes>) -> Result<Vec<Value>, Stop> {
        let text = self.text(text)?;
        one(text)
    }
}
