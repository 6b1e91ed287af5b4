//! The longest common subsequence of two values.

use bytes::Bytes;

use super::{
    arguments::{integer, is},
    context::{Answer, Reader},
    errors,
};
use crate::{VALUE_BYTES_MAX, Value, store::Text};

#[derive(Default)]
struct Options {
    length: bool,
    places: bool,
    lengths_of_places: bool,
    least: i64,
}

impl Options {
    fn read(args: &[Bytes]) -> Result<Options, Value> {
        let (mut wanted, mut at) = (Options::default(), 3);
        while at < args.len() {
            match &args[at] {
                arg if is(arg, "IDX") => wanted.places = true,
                arg if is(arg, "LEN") => wanted.length = true,
                arg if is(arg, "WITHMATCHLEN") => wanted.lengths_of_places = true,
                arg if is(arg, "MINMATCHLEN") && at + 1 < args.len() => {
                    at += 1;
                    wanted.least = integer(args, at)?.max(0);
                }
                _ => return Err(Value::error(errors::SYNTAX)),
            }
            at += 1;
        }
        match wanted.places && wanted.length {
            true => Err(Value::error(
                "ERR If you want both the length and indexes, please just use IDX.",
            )),
            false => Ok(wanted),
        }
    }
}

pub(super) fn lcs(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let value = |at: usize| {
        let stored = reader
            .string(&args[at])
            .map_err(|_| Value::error("ERR The specified keys must contain string values"));
        let stored = stored?;
        super::strings::check_reply(stored.as_ref().map_or(0, Text::len))?;
        Ok::<_, Value>(stored.map(Text::into_bytes).unwrap_or_default())
    };
    if reader.is_corrected() {
        // Check the keys before the options, as Redis does.
        value(1)?;
        value(2)?;
    }
    let wanted = Options::read(args)?;
    let (a, b) = (value(1)?, value(2)?);
    let width = b.len() + 1;
    let cells = (a.len() + 1).saturating_mul(width);
    if cells.saturating_mul(4) > VALUE_BYTES_MAX * 4 {
        return Err(Value::error(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    // The LCS length for each pair of prefix lengths.
    let mut lengths = vec![0_u32; cells];
    for i in 1..=a.len() {
        for j in 1..=b.len() {
            lengths[i * width + j] = match a[i - 1] == b[j - 1] {
                true => lengths[(i - 1) * width + j - 1] + 1,
                false => lengths[(i - 1) * width + j].max(lengths[i * width + j - 1]),
            };
        }
    }
    let total = lengths[cells - 1];
    if wanted.length {
        return Ok(Value::Integer(total.into()));
    }
    let (mut i, mut j, mut common, mut matches) = (a.len(), b.len(), vec![], vec![]);
    // The bounds of the current match in both strings.
    let mut open: Option<([usize; 2], [usize; 2])> = None;
    while i > 0 && j > 0 {
        let is_match = a[i - 1] == b[j - 1];
        if is_match {
            common.push(a[i - 1]);
            (i, j) = (i - 1, j - 1);
            open = Some((
                open.map_or([i, i], |(a, _)| [i, a[1]]),
                open.map_or([j, j], |(_, b)| [j, b[1]]),
            ));
        } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
        let ends = !is_match || i == 0 || j == 0;
        if let Some((a, b)) = open.take_if(|_| ends) {
            let length = (a[1] - a[0] + 1) as i64;
            if length >= wanted.least {
                let place =
                    |at: [usize; 2]| Value::Array(at.map(|at| Value::count(at as u64)).into());
                let mut found = vec![place(a), place(b)];
                found.extend(wanted.lengths_of_places.then_some(Value::Integer(length)));
                matches.push(Value::Array(found));
            }
        }
    }
    common.reverse();
    Ok(match wanted.places {
        true => Value::Map(vec![
            (Value::bulk("matches"), Value::Array(matches)),
            (Value::bulk("len"), Value::Integer(total.into())),
        ]),
        false => Value::bulk(common),
    })
}
