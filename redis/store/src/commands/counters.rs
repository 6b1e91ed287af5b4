//! INCREX: a counter with bounds and an expiry.

use bytes::Bytes;

use super::{
    arguments::is,
    command::{Run, StoreCommand},
    context::{Answer, Writer},
    decimal::{self, Number},
    errors,
    expiry::{Time, live_until},
};
use crate::{
    Value, canonical_i64,
    store::{Content, Text},
};

pub(super) const COMMANDS: &[StoreCommand] =
    &[StoreCommand::new("increx", -2, "string", Run::Write(increx))
        .uses(&["RW access update"])
        .flags("write denyoom fast")
        .since("8.8.0")
        .level(5)
        .says(
            "key [BYFLOAT increment|BYINT increment] [SATURATE] [LBOUND bound] [UBOUND bound] \
             [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] [ENX]",
            "Adds to a number within bounds, and sets its expiry",
        )];

#[derive(Default)]
struct Options<'a> {
    step: Option<Number>,
    is_float: bool,
    /// The lower and the upper bound.
    bounds: [Option<&'a Bytes>; 2],
    saturates: bool,
    expiry: Option<(Time, &'a Bytes)>,
    persists: bool,
    /// ENX: a key that has a deadline keeps it.
    only_first_expiry: bool,
}

fn number(text: &[u8], is_float: bool, what: &str) -> Result<Number, Value> {
    let (number, kind) = match is_float {
        true => (decimal::read(text), "a valid float"),
        false => (canonical_i64(text).map(Number::from), "an integer or out of range"),
    };
    number.ok_or_else(|| Value::error(format!("ERR {what} is not {kind}")))
}

impl<'a> Options<'a> {
    fn read(args: &'a [Bytes]) -> Result<Options<'a>, Value> {
        let (mut found, mut rest) = (Options::default(), args.iter());
        while let Some(word) = rest.next() {
            let mut operand = || rest.next().ok_or_else(|| Value::error(errors::SYNTAX));
            let is_open = found.expiry.is_none() && !found.persists;
            let bound = ["LBOUND", "UBOUND"].iter().position(|name| is(word, name));
            if (is(word, "BYINT") || is(word, "BYFLOAT")) && found.step.is_none() {
                found.is_float = is(word, "BYFLOAT");
                let step = number(operand()?, found.is_float, "Increment")?;
                step.finite("ERR BYFLOAT increment cannot be Infinity")?;
                found.step = Some(step);
            } else if let Some(at) = bound.filter(|at| found.bounds[*at].is_none()) {
                found.bounds[at] = Some(operand()?);
            } else if let Some(time) = Time::of_option(word, "increx").filter(|_| is_open) {
                found.expiry = Some((time, operand()?));
            } else if is(word, "SATURATE") && !found.saturates {
                found.saturates = true;
            } else if is(word, "ENX") && !found.only_first_expiry && !found.persists {
                found.only_first_expiry = true;
            } else if is(word, "PERSIST") && is_open && !found.only_first_expiry {
                found.persists = true;
            } else {
                return Err(Value::error(errors::SYNTAX));
            }
        }
        Ok(found)
    }

    fn bounds(&self) -> Result<(Number, Number), Value> {
        let [least, most] = match self.is_float {
            true => [Number::NegativeInfinity, Number::Infinity],
            false => [i64::MIN, i64::MAX].map(Number::from),
        };
        let lower = self.bounds[0].map_or(Ok(least), |it| number(it, self.is_float, "LBOUND"))?;
        let upper = self.bounds[1].map_or(Ok(most), |it| number(it, self.is_float, "UBOUND"))?;
        // Redis' default bounds are finite.
        let is_beyond = lower == Number::Infinity && self.bounds[1].is_none()
            || upper == Number::NegativeInfinity && self.bounds[0].is_none();
        match lower > upper || is_beyond {
            true => Err(Value::error("ERR LBOUND can't be greater than UBOUND")),
            false => Ok((lower, upper)),
        }
    }

    fn reply(&self, value: &str, step: &str) -> Answer {
        let shown = |text: &str| match self.is_float {
            true => Some(Value::Decimal(text.to_owned().into())),
            false => text.parse().ok().map(Value::Integer),
        };
        let both = shown(value).zip(shown(step)).map(|(value, step)| vec![value, step]);
        both.map(Value::Array).ok_or_else(|| Value::error("ERR applied increment would overflow"))
    }
}

fn increx(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    const INFINITE: &str = "ERR applied increment would be Infinity";
    let (key, options) = (&args[1], Options::read(&args[2..])?);
    let (lower, upper) = options.bounds()?;
    if options.only_first_expiry && options.expiry.is_none() {
        return Err(Value::error("ERR ENX flag requires an expiration"));
    }
    let until = options.expiry.map(|(time, text)| time.until_of(writer, text)).transpose()?;
    let stored = writer.string(key)?;
    let old = number(
        stored.as_ref().map_or(b"0", |text| text.short().unwrap_or_default()),
        options.is_float,
        "value",
    )?;
    let old = old.finite("ERR value cannot be Infinity")?;
    let step = options.step.clone().unwrap_or(1.into());
    let sum = Number::Finite(old + step.finite(INFINITE)?);
    let new = sum.clone().clamp(lower, upper);
    if new != sum && !options.saturates {
        return options.reply(&decimal::shown(old), "0");
    }
    let new = new.finite(INFINITE)?;
    let (value, step) = (decimal::shown(new), decimal::shown(&(new - old)));
    let reply = options.reply(&value, &step)?;
    writer.name_changes(if options.is_float { "incrbyfloat" } else { "incrby" }, "del");
    let deadline = stored.as_ref().and_then(Text::deadline);
    match until.filter(|_| !options.only_first_expiry || deadline.is_none()) {
        Some(until) => {
            live_until(writer, key, Content::String(value.as_bytes()), until)?;
            writer.note_deadline(key);
        }
        None => {
            writer.put(key, value.as_bytes(), deadline.filter(|_| !options.persists))?;
            if options.persists && deadline.is_some() {
                writer.note(key, "persist");
            }
        }
    }
    Ok(reply)
}
