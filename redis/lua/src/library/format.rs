//! `string.format`.

use crate::{
    machine::{Args, Machine, Stop, Values, raised},
    number,
};

/// A parsed format specifier.
#[derive(Default)]
struct Form {
    to_left: bool,
    with_sign: bool,
    with_space: bool,
    other_form: bool,
    with_zeros: bool,
    width: usize,
    precision: Option<usize>,
}

/// Takes up to two digits.
fn digits(rest: &mut &[u8]) -> usize {
    let count = rest.iter().take(2).take_while(|byte| byte.is_ascii_digit()).count();
    let (digits, after) = rest.split_at(count);
    *rest = after;
    digits.iter().fold(0, |number, digit| number * 10 + usize::from(digit - b'0'))
}

impl Form {
    fn read(rest: &mut &[u8]) -> Result<Form, Stop> {
        let mut form = Form::default();
        let flags = rest.iter().take_while(|byte| b"-+ #0".contains(byte)).count();
        if flags >= 6 {
            return Err(raised("invalid format (repeated flags)"));
        }
        for flag in &rest[..flags] {
            match flag {
                b'-' => form.to_left = true,
                b'+' => form.with_sign = true,
                b' ' => form.with_space = true,
                b'#' => form.other_form = true,
                _ => form.with_zeros = true,
            }
        }
        *rest = &rest[flags..];
        form.width = digits(rest);
        if let [b'.', after @ ..] = *rest {
            *rest = after;
            form.precision = Some(digits(rest));
        }
        match rest.first() {
            Some(digit) if digit.is_ascii_digit() => {
                Err(raised("invalid format (width or precision too long)"))
            }
            _ => Ok(form),
        }
    }

    /// Pads to the width. Zeros go after the sign.
    fn pad(&self, sign: &str, text: &[u8], with_zeros: bool) -> Vec<u8> {
        let missing = self.width.saturating_sub(sign.len() + text.len());
        let (spaces, zeros) = (vec![b' '; missing], vec![b'0'; missing]);
        let sign = sign.as_bytes();
        match (self.to_left, with_zeros) {
            (true, _) => [sign, text, &spaces].concat(),
            (false, true) => [sign, &zeros, text].concat(),
            (false, false) => [&spaces, sign, text].concat(),
        }
    }

    fn sign(&self, is_negative: bool) -> &'static str {
        match is_negative {
            true => "-",
            false if self.with_sign => "+",
            false if self.with_space => " ",
            false => "",
        }
    }

    fn whole(&self, sign: &str, digits: String) -> Vec<u8> {
        let least = self.precision.unwrap_or(1);
        let digits = if least == 0 && digits == "0" { String::new() } else { digits };
        let digits = format!("{}{digits}", "0".repeat(least.saturating_sub(digits.len())));
        self.pad(sign, digits.as_bytes(), self.with_zeros && self.precision.is_none())
    }

    /// The alternate form (`#`) has a leading zero, which counts as a digit.
    fn octal(&self, number: u64) -> Vec<u8> {
        let digits = format!("{number:o}");
        match self.precision.unwrap_or(1) {
            0 if self.other_form && number == 0 => self.pad("", b"0", false),
            least if self.other_form && number > 0 && least <= digits.len() => {
                self.whole("", format!("0{digits}"))
            }
            _ => self.whole("", digits),
        }
    }

    fn fraction(&self, value: f64, kind: u8) -> Vec<u8> {
        let precision = self.precision.unwrap_or(6);
        let (is_negative, size) = (value.is_sign_negative(), value.abs());
        let text = match (number::word(value), kind.to_ascii_lowercase()) {
            (Some(word), _) => word.trim_start_matches('-').to_string(),
            (None, b'e') => number::scientific(size, precision),
            (None, b'f') => format!("{size:.precision$}"),
            (None, _) => number::general(size, precision, self.other_form),
        };
        let text = match text.find('e') {
            _ if !self.other_form || !value.is_finite() => text,
            Some(power) if !text.contains('.') => format!("{}.{}", &text[..power], &text[power..]),
            None if !text.contains('.') => text + ".",
            _ => text,
        };
        let text = if kind.is_ascii_uppercase() { text.to_uppercase() } else { text };
        let sign = self.sign(is_negative || value.is_nan());
        self.pad(sign, text.as_bytes(), self.with_zeros && value.is_finite())
    }
}

/// Casts a number to a character like C on x86-64.
fn character(number: f64) -> u8 {
    match number::whole(number) {
        whole @ -0x8000_0000..=0x7fff_ffff => whole as u8,
        _ => 0,
    }
}

/// Truncates at the first NUL, like a C string.
fn before_zero(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or(text)
}

/// Quotes a string as a Lua literal.
fn quoted(text: &[u8]) -> Vec<u8> {
    let mut quoted = vec![b'"'];
    for byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => quoted.extend([b'\\', *byte]),
            b'\r' => quoted.extend(b"\\r"),
            0 => quoted.extend(b"\\000"),
            other => quoted.push(*other),
        }
    }
    quoted.push(b'"');
    quoted
}

pub(super) fn format(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (template, mut made, mut arg) = (args.text(1)?, vec![], 1);
    let mut rest = &template[..];
    while let [byte, after @ ..] = rest {
        rest = after;
        if *byte != b'%' {
            made.push(*byte);
            continue;
        }
        if let [b'%', after @ ..] = rest {
            made.push(b'%');
            rest = after;
            continue;
        }
        arg += 1;
        if arg > args.len() {
            return Err(Stop::Argument(arg, "no value".into()));
        }
        let form = Form::read(&mut rest)?;
        let kind = rest.first().copied().unwrap_or(0);
        rest = rest.get(1..).unwrap_or(&[]);
        let part = match kind {
            b'c' => {
                let padded = form.pad("", &[character(args.number(arg)?)], false);
                before_zero(&padded).to_vec()
            }
            b'd' | b'i' => {
                let number = args.integer(arg)?;
                form.whole(form.sign(number < 0), number.unsigned_abs().to_string())
            }
            b'u' => form.whole("", number::unsigned(args.number(arg)?).to_string()),
            b'o' => form.octal(number::unsigned(args.number(arg)?)),
            b'x' | b'X' => {
                let number = number::unsigned(args.number(arg)?);
                let (digits, prefix) = match kind {
                    b'x' => (format!("{number:x}"), "0x"),
                    _ => (format!("{number:X}"), "0X"),
                };
                form.whole(if form.other_form && number > 0 { prefix } else { "" }, digits)
            }
            b'e' | b'E' | b'f' | b'g' | b'G' => form.fraction(args.number(arg)?, kind),
            b'q' => quoted(&args.text(arg)?),
            b's' => {
                let text = args.text(arg)?;
                if form.precision.is_none() && text.len() >= 100 {
                    text.into_owned()
                } else {
                    let text = before_zero(&text);
                    let end = text.len().min(form.precision.unwrap_or(text.len()));
                    form.pad("", &text[..end], false)
                }
            }
            other => {
                let shown = String::from_utf8_lossy(std::slice::from_ref(&other)).into_owned();
                let shown = if other == 0 { "" } else { &*shown };
                return Err(raised(format!("invalid option '%{shown}' to 'format'")));
            }
        };
        // Long fractions are the most expensive to format.
        machine.work(part.len() / 2)?;
        machine.check_memory(made.len() + part.len())?;
        made.extend(part);
    }
    machine.one_text(made)
}
