//! Exact decimal arithmetic, so that every replica produces the same digits.
//!
//! Redis adds 80-bit floats and prints 17 decimal places. The results match if both operands fit in
//! 80 bits.

use bigdecimal::{BigDecimal, RoundingMode, Signed, Zero};

use crate::Value;

/// Number of decimal places.
const SCALE: i64 = 17;
/// Maximum digits before the decimal point in Redis.
const DIGITS_MAX: i64 = 4932;

/// A number, in the order of the variants.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Number {
    NegativeInfinity,
    Finite(BigDecimal),
    Infinity,
}

impl Number {
    /// Fails with `error` for an infinity.
    pub(super) fn finite(&self, error: &'static str) -> Result<&BigDecimal, Value> {
        if let Number::Finite(number) = self { Ok(number) } else { Err(Value::error(error)) }
    }
}

impl From<i64> for Number {
    fn from(number: i64) -> Number {
        Number::Finite(number.into())
    }
}

/// Parses a number as C does, but rejects leading whitespace.
pub(super) fn read(text: &[u8]) -> Option<Number> {
    let text = std::str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if ["inf", "infinity"].iter().any(|word| unsigned.eq_ignore_ascii_case(word)) {
        return Some(if text.starts_with('-') {
            Number::NegativeInfinity
        } else {
            Number::Infinity
        });
    }
    let is_plain = |byte: u8| byte.is_ascii_digit() || b".eE+-".contains(&byte);
    if !unsigned.bytes().all(is_plain)
        || !unsigned.starts_with(|c: char| c == '.' || c.is_ascii_digit())
    {
        return None;
    }
    // Check the exponent first, because it determines the size of the expanded number.
    let (digits, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let exponent: i64 = exponent.parse().ok()?;
    if !digits.bytes().any(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let places = exponent.saturating_add(digits.len() as i64);
    if places > DIGITS_MAX {
        return None;
    }
    if places < -DIGITS_MAX {
        return Some(Number::Finite(BigDecimal::zero()));
    }
    let number: BigDecimal = text.parse().ok()?;
    Some(Number::Finite(number))
}

/// The sum of two numbers, as INCRBYFLOAT shows it.
pub(super) fn add(one: &[u8], other: &[u8]) -> Result<String, Value> {
    let invalid = || Value::error("ERR value is not a valid float");
    match (read(other).ok_or_else(invalid)?, read(one).ok_or_else(invalid)?) {
        (Number::Finite(one), Number::Finite(other)) => Ok(shown(&(one + other))),
        _ => Err(Value::error("ERR increment would produce NaN or Infinity")),
    }
}

/// Rounds a number, and formats it without trailing zeros.
pub(super) fn shown(number: &BigDecimal) -> String {
    let number = number.with_scale_round(SCALE, RoundingMode::HalfEven);
    let text = number.abs().to_plain_string();
    let text = match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.'),
        false => &text,
    };
    if number.is_negative() { format!("-{text}") } else { text.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_sums_are_exact_and_formatted_as_in_redis() {
        for (one, other, sum) in [
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("1", "-1.1", "-0.1"),
            ("-0.5", "0.5", "0"),
            (".5", "5.", "5.5"),
            ("3", "1e-17", "3.00000000000000001"),
            ("0", "1e-40", "0"),
            ("+7", "0", "7"),
        ] {
            assert_eq!(
                add(one.as_bytes(), other.as_bytes()).as_deref(),
                Ok(sum),
                "{one} + {other}"
            );
        }
        for bad in ["", " 1", "1 ", "abc", "nan", "1e", "e1", ".", "1e99999999999", "0x1", "--1"] {
            assert!(add(b"1", bad.as_bytes()).is_err(), "{bad:?}");
        }
        assert!(add(b"1", b"inf").is_err() && add(b"-Infinity", b"1").is_err());
    }
}
