//! Parses and formats floating-point numbers as Redis does.

use quorate_protocol::FeatureLevel;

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

/// Like `float_in_range`, and also takes C's hexadecimal form, such as `-0x1.8p3`.
fn float_or_hexadecimal(text: &[u8]) -> Option<f64> {
    float_in_range(text).or_else(|| hexadecimal(std::str::from_utf8(text).ok()?))
}

fn hexadecimal(text: &str) -> Option<f64> {
    let (sign, text) = text
        .strip_prefix('-')
        .map_or_else(|| (1.0, text.strip_prefix('+').unwrap_or(text)), |rest| (-1.0, rest));
    let text = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"))?;
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let (mut bits, mut exponent) =
        (0_u64, i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64);
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        match bits.leading_zeros() >= 4 {
            true => bits = bits << 4 | digit,
            // Further digits can only break a tie in rounding.
            false => (bits, exponent) = (bits | u64::from(digit > 0), exponent + 4),
        }
    }
    // A power of two is exact, and two of them reach every exponent.
    let power = |exponent: i64| f64::from_bits(((exponent.clamp(-1022, 1023) + 1023) as u64) << 52);
    let number = sign * bits as f64 * power(exponent / 2) * power(exponent - exponent / 2);
    let is_in_range = number.is_finite() && (number != 0.0 || bits == 0);
    (is_in_range && whole.len() + fraction.len() > 0).then_some(number)
}

pub(super) fn read_float(level: FeatureLevel) -> ReadFloat {
    match level {
        _ if level.rules().parses_hexadecimal() => float_or_hexadecimal,
        _ if level.rules().has_corrections() => float_in_range,
        _ => float,
    }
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
    fn hexadecimal_scores_are_read_as_in_c() {
        let read = |text: &str| read_float(FeatureLevel(9))(text.as_bytes());
        for (text, score) in [
            ("0x10", 16.0),
            ("-0X.8", -0.5),
            ("+0x1.8p1", 3.0),
            ("0x1p-1074", 5e-324),
            ("0x1.fffffffffffffp1023", f64::MAX),
            ("0x1.00000000000008000001", 1.0 + f64::EPSILON),
        ] {
            assert_eq!(read(text), Some(score), "{text}");
        }
        for text in ["0x", "0x.", "0xg", "0x1p", "0x1p1024", "0x1p-1080", "--0x1", "0x1.2.3"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(read_float(FeatureLevel(8))(b"0x10"), None);
    }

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
