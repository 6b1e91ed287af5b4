//! The arguments of library functions.

use std::borrow::Cow;

use super::Stop;
use crate::{FunctionId, TableId, Value, number};

/// The arguments of a call, counted from 1.
#[derive(Debug)]
pub struct Args {
    pub(crate) values: Vec<Value>,
    /// The function that is called.
    pub(crate) function: FunctionId,
    /// Whether Lua code made the call directly.
    pub(crate) by_script: bool,
}

impl Args {
    /// Returns the number of arguments.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there are no arguments.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns all arguments.
    pub fn into_values(self) -> Vec<Value> {
        self.values
    }

    /// Returns an argument, or nil if it is missing.
    pub fn get(&self, number: usize) -> &Value {
        self.values.get(number - 1).unwrap_or(&Value::Nil)
    }

    /// Builds the error for an argument of the wrong type.
    pub fn wrong(&self, number: usize, expected: &str) -> Stop {
        let kind = self.values.get(number - 1).map_or("no value", Value::kind);
        Stop::Argument(number, format!("{expected} expected, got {kind}"))
    }

    pub(crate) fn any(&self, number: usize) -> Result<&Value, Stop> {
        let missing = || Stop::Argument(number, "value expected".into());
        self.values.get(number - 1).ok_or_else(missing)
    }

    /// Returns a string argument, converting a number if needed.
    pub fn text(&self, number: usize) -> Result<Cow<'_, [u8]>, Stop> {
        match self.get(number) {
            Value::String(text) => Ok(Cow::Borrowed(text)),
            Value::Number(number) => Ok(Cow::Owned(number::show(*number).into_bytes())),
            _ => Err(self.wrong(number, "string")),
        }
    }

    /// Returns a number argument, parsing a string if needed.
    pub fn number(&self, number: usize) -> Result<f64, Stop> {
        as_number(self.get(number)).ok_or_else(|| self.wrong(number, "number"))
    }

    pub(crate) fn integer(&self, number: usize) -> Result<i64, Stop> {
        self.number(number).map(number::whole)
    }

    /// Returns an optional integer argument.
    pub(crate) fn integer_or(&self, number: usize, otherwise: i64) -> Result<i64, Stop> {
        match self.get(number) {
            Value::Nil => Ok(otherwise),
            _ => self.integer(number),
        }
    }

    /// Returns a table argument.
    pub fn table(&self, number: usize) -> Result<TableId, Stop> {
        match self.get(number) {
            Value::Table(table) => Ok(*table),
            _ => Err(self.wrong(number, "table")),
        }
    }

    pub(crate) fn function(&self, number: usize) -> Result<&Value, Stop> {
        match self.get(number) {
            function @ Value::Function(_) => Ok(function),
            _ => Err(self.wrong(number, "function")),
        }
    }
}

/// Coerces a value to a number.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(*number),
        Value::String(text) => number::parse(text),
        _ => None,
    }
}
