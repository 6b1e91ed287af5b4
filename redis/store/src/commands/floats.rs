//! Parses and formats floating-point numbers as Redis does.

/// A parser for floating-point numbers.
pub(super) type ReadFloat = fn(&[u8]) -> Option<f64>;

/// Parses a number as C does, except for hexadecimal. Overflow gives infinity.
pub(super) fn float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// Like `float`, but rejects overflow and underflow. Used for everything except range bounds.
fn float_in_range(text: &[u8]) -> Option<f64> {
    let number = float(text)?;
    let mut digits = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_in_range = match number {
        0.0 => !digits.any(|byte| (b'1'..=b'9').contains(byte)),
        // Accept infinity only if it is spelled out.
        number if number.is_infinite() => !digits.any(u8::is_ascii_digit),
        _ => true,
    };
    is_in_range.then_some(number)
}

pub(super) fn read_float(is_corrected: bool) -> ReadFloat {
    if is_corrected { float_in_range } else { float }
}

/// Formats a score as the shortest string that round-trips.
pub fn digits(number: f64) -> String {
    const WHOLE: f64 = (i64::MAX / 2) as f64;
    if number.is_nan() {
        return "nan".into();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf".into() } else { "-inf".into() };
    }
    if number.fract() == 0.0 && number.abs() < WHOLE {
        return (number as i64).to_string();
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    // Use plain notation unless it needs many zeros.
    if (-7..21).contains(&exponent) {
        return number.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_formatted_as_in_redis() {
        for (score, text) in [
            (0.0, "0"),
            (-0.0, "0"),
            (3.0, "3"),
            (-1.5, "-1.5"),
            (0.1, "0.1"),
            (1e15, "1000000000000000"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (1e300, "1e+300"),
            (2.5e-10, "2.5e-10"),
        ] {
            assert_eq!(digits(score), text);
        }
    }
}
