//! `bit`: operations on 32 bits.

use super::results::number;
use crate::machine::{Args, Machine, Native, Stop, Values};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("arshift", |_, args| shift(&args, |bits, count| bits >> count)),
    ("band", |_, args| fold(&args, |one, other| one & other)),
    ("bnot", |_, args| number(!bits(&args, 1)?)),
    ("bor", |_, args| fold(&args, |one, other| one | other)),
    ("bswap", |_, args| number(bits(&args, 1)?.swap_bytes())),
    ("bxor", |_, args| fold(&args, |one, other| one ^ other)),
    ("lshift", |_, args| shift(&args, |bits, count| bits << count)),
    ("rol", |_, args| shift(&args, i32::rotate_left)),
    ("ror", |_, args| shift(&args, i32::rotate_right)),
    ("rshift", |_, args| shift(&args, |bits, count| (bits as u32 >> count) as i32)),
    ("tobit", |_, args| number(bits(&args, 1)?)),
    ("tohex", tohex),
];

/// Rounds an argument and returns its low 32 bits.
fn bits(args: &Args, at: usize) -> Result<i32, Stop> {
    // Adding 2^52 + 2^51 drops the fraction and leaves the integer in the low mantissa bits.
    const WHOLE: f64 = 6_755_399_441_055_744.0;
    Ok((args.number(at)? + WHOLE).to_bits() as i32)
}

fn fold(args: &Args, run: fn(i32, i32) -> i32) -> Result<Values, Stop> {
    let first = bits(args, 1)?;
    number(
        (2..=args.len()).try_fold(first, |made, at| Ok::<i32, Stop>(run(made, bits(args, at)?)))?,
    )
}

fn shift(args: &Args, run: fn(i32, u32) -> i32) -> Result<Values, Stop> {
    number(run(bits(args, 1)?, bits(args, 2)? as u32 & 31))
}

fn tohex(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let bits = bits(&args, 1)?;
    let digits = if args.get(2).is_nil() { 8 } else { self::bits(&args, 2)? };
    let count = (digits.unsigned_abs() as usize).min(8);
    let text = match digits < 0 {
        true => format!("{bits:08X}"),
        false => format!("{bits:08x}"),
    };
    machine.one_text(text[8 - count..].to_string())
}
