//! A value in a result.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Error, arguments::number, error::shown};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Cell {
    #[default]
    Null,
    Number(f64),
    Text(Bytes),
    List(Vec<Cell>),
}

/// Prints a number as Redis does in results: a whole one in full, and any other with 12 digits.
pub(crate) fn digits(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 || !number.is_finite() {
        return (number + 0.0).to_string().to_lowercase();
    }
    let scientific = format!("{number:.11e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse().unwrap_or(0) {
        -4..12 => scientific.parse().unwrap_or(number).to_string(),
        exponent => {
            format!("{}e{exponent:+03}", mantissa.trim_end_matches('0').trim_end_matches('.'))
        }
    }
}

impl Cell {
    pub(crate) fn of_text(text: &[u8]) -> Cell {
        Cell::Text(Bytes::copy_from_slice(text))
    }

    pub(crate) fn of_truth(is_true: bool) -> Cell {
        Cell::Number(u8::from(is_true).into())
    }

    pub(crate) fn text(&self) -> Bytes {
        match self {
            Cell::Text(text) => text.clone(),
            Cell::Number(number) => digits(*number).into(),
            Cell::Null | Cell::List(_) => Bytes::new(),
        }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Cell::Number(number) => Some(*number),
            Cell::Text(text) => number(text),
            Cell::Null | Cell::List(_) => None,
        }
    }

    /// An absent value counts as NaN.
    pub(crate) fn operand(&self) -> Result<f64, Error> {
        let absent = matches!(self, Cell::Null).then_some(f64::NAN);
        self.number().or(absent).ok_or_else(|| Error::Number(shown(&self.text())))
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Cell::Null => false,
            Cell::Number(number) => *number != 0.0,
            Cell::Text(text) => !text.is_empty(),
            Cell::List(items) => !items.is_empty(),
        }
    }

    /// Its approximate size in a message.
    pub(crate) fn weight(&self) -> usize {
        16 + match self {
            Cell::Text(text) => text.len(),
            Cell::List(items) => items.iter().map(Cell::weight).sum(),
            Cell::Null | Cell::Number(_) => 0,
        }
    }

    /// Orders two values for a sort. An absent one comes last in both directions.
    pub(crate) fn order(&self, other: &Cell, is_descending: bool) -> Ordering {
        match (self, other) {
            (Cell::Null, _) | (_, Cell::Null) => other.cmp(self),
            _ if is_descending => other.cmp(self),
            _ => self.cmp(other),
        }
    }
}

/// The order is total. NaN follows all numbers, whatever its bits.
impl Ord for Cell {
    fn cmp(&self, other: &Cell) -> Ordering {
        let rank = |cell: &Cell| match cell {
            Cell::Null => 0,
            Cell::Number(number) => 1 + u8::from(number.is_nan()),
            Cell::Text(_) => 3,
            Cell::List(_) => 4,
        };
        let order = match (self, other) {
            (Cell::Number(one), Cell::Number(other)) => one.partial_cmp(other),
            (Cell::Text(one), Cell::Text(other)) => Some(one.cmp(other)),
            (Cell::List(one), Cell::List(other)) => Some(one.cmp(other)),
            _ => None,
        };
        order.unwrap_or_else(|| rank(self).cmp(&rank(other)))
    }
}

impl PartialOrd for Cell {
    fn partial_cmp(&self, other: &Cell) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cell {
    fn eq(&self, other: &Cell) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cell {}
