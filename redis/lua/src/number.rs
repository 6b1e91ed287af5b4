//! Numbers as text.

/// Parses a decimal or hexadecimal number, infinity or NaN. Ignores surrounding whitespace.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
    let from = text.iter().position(|byte| !is_space(byte))?;
    let to = text.iter().rposition(|byte| !is_space(byte))? + 1;
    let text = std::str::from_utf8(&text[from..to]).ok()?;
    let (negative, digits) = match text.as_bytes()[0] {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let number = match digits.get(..2) {
        Some("0x" | "0X") => hexadecimal(&digits[2..])?,
        _ if digits.starts_with(['+', '-']) => return None,
        _ => digits.parse().ok()?,
    };
    Some(if negative { -number } else { number })
}

fn hexadecimal(text: &str) -> Option<f64> {
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && part.is_empty() {
        return None;
    }
    let digits = whole.chars().chain(part.chars());
    let number = digits.map(|digit| digit.to_digit(16)).try_fold(0.0, |number, digit| {
        // The result is exact while the digits fit into an `f64`.
        Some(number * 16.0 + f64::from(digit?))
    })?;
    let exponent: i32 = exponent.parse().ok()?;
    Some(libm::ldexp(number, exponent.saturating_sub(4 * part.len() as i32)))
}

/// Parses an integer in a base from 2 to 36. Ignores surrounding whitespace.
pub(crate) fn parse_whole(text: &[u8], base: u32) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?.trim();
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = match base {
        16 => digits.strip_prefix("0x").or(digits.strip_prefix("0X")).unwrap_or(digits),
        _ => digits,
    };
    let mut digits =
        (!digits.is_empty()).then_some(digits)?.chars().map(|digit| digit.to_digit(base));
    let number = digits.try_fold(0_u64, |number, digit| {
        Some(number.saturating_mul(base.into()).saturating_add(digit?.into()))
    })?;
    // As in C, negation wraps around in an unsigned 64-bit integer.
    Some(if negative { number.wrapping_neg() } else { number } as f64)
}

/// Formats a number as `tostring` does, with at most 14 digits.
pub(crate) fn show(number: f64) -> String {
    general(number, 14, false)
}

/// Returns the text for NaN or an infinity.
pub(crate) fn word(number: f64) -> Option<&'static str> {
    match number {
        // The sign of NaN depends on the platform. Use the most common one.
        number if number.is_nan() => Some("-nan"),
        f64::INFINITY => Some("inf"),
        f64::NEG_INFINITY => Some("-inf"),
        _ => None,
    }
}

/// C's `%e`.
pub(crate) fn scientific(number: f64, precision: usize) -> String {
    let text = format!("{number:.precision$e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    format!("{digits}e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs())
}

/// C's `%g`, optionally keeping trailing zeros.
pub(crate) fn general(number: f64, precision: usize, keeps_zeros: bool) -> String {
    if let Some(word) = word(number) {
        return word.to_string();
    }
    let precision = precision.max(1);
    // Most numbers are integers, whose digits are far cheaper to find.
    let integer = number as i64;
    if (integer as f64).to_bits() == number.to_bits()
        && integer.unsigned_abs() < 10_u64.pow(precision.min(15) as u32)
        && !keeps_zeros
    {
        return integer.to_string();
    }
    let text = scientific(number, precision - 1);
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let power: i64 = exponent.parse().unwrap_or(0);
    let shorter = |digits: &str| match digits.contains('.') && !keeps_zeros {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_string(),
        false => digits.to_string(),
    };
    if power < -4 || power >= precision as i64 {
        return format!("{}e{exponent}", shorter(digits));
    }
    let places = (precision as i64 - 1 - power) as usize;
    shorter(&format!("{number:.places$}"))
}

/// Casts like C on x86-64: out-of-range numbers become `i64::MIN`.
pub(crate) fn whole(number: f64) -> i64 {
    match number {
        _ if number.is_nan() || number >= 2f64.powi(63) => i64::MIN,
        _ => number as i64,
    }
}

/// Casts to an unsigned integer like C on x86-64.
pub(crate) fn unsigned(number: f64) -> u64 {
    match number {
        _ if number >= 2f64.powi(64) => 0,
        _ if number >= 0.0 => number as u64,
        _ => whole(number) as u64,
    }
}
