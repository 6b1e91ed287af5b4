//! Key expiry commands.

use bytes::Bytes;

use super::{
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::{Deadline, Value, store::Content};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("expire", -3, |w, args| expire(w, args, Time::new("expire", true, 1000)))
        .says("key seconds [NX|XX|GT|LT]", "Expires a key after a number of seconds"),
    write("expireat", -3, |w, args| expire(w, args, Time::new("expireat", false, 1000)))
        .since("1.2.0")
        .says("key unix-time-seconds [NX|XX|GT|LT]", "Expires a key at a Unix time in seconds"),
    write("persist", 2, persist).since("2.2.0").says("key", "Cancels a key's expiry"),
    write("pexpire", -3, |w, args| expire(w, args, Time::new("pexpire", true, 1)))
        .since("2.6.0")
        .says("key milliseconds [NX|XX|GT|LT]", "Expires a key after a number of milliseconds"),
    write("pexpireat", -3, |w, args| expire(w, args, Time::new("pexpireat", false, 1)))
        .since("2.6.0")
        .says(
            "key unix-time-milliseconds [NX|XX|GT|LT]",
            "Expires a key at a Unix time in milliseconds",
        ),
    read("expiretime", |r, args| Ok(expiry_reply(r, args, |unix, _| round(unix))))
        .since("7.0.0")
        .says("key", "Returns when a key expires, in Unix seconds"),
    read("pexpiretime", |r, args| Ok(expiry_reply(r, args, |unix, _| unix)))
        .since("7.0.0")
        .says("key", "Returns when a key expires, in Unix milliseconds"),
    read("pttl", |r, args| Ok(expiry_reply(r, args, |_, left| left)))
        .since("2.6.0")
        .says("key", "Returns the milliseconds until a key expires"),
    read("ttl", |r, args| Ok(expiry_reply(r, args, |_, left| round(left))))
        .says("key", "Returns the seconds until a key expires"),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "generic", Run::Write(run)).flags("write fast")
}

const fn read(name: &'static str, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, 2, "generic", Run::Read(run)).flags("readonly fast")
}

/// The expiry time that a command requests.
#[derive(Clone, Copy)]
pub(super) struct ExpiryTime {
    /// In milliseconds since 1970.
    pub(super) unix_ms: i64,
    /// Whether the client gave a time to live rather than a Unix time.
    pub(super) is_relative: bool,
}

impl ExpiryTime {
    /// Returns `None` if the time has passed.
    pub(super) fn deadline(self, writer: &Writer<'_>) -> Option<Deadline> {
        let time_ms = writer.unix().to_log(self.unix_ms).filter(|at| *at > writer.time_ms())?;
        match self.is_relative || !writer.is_corrected() {
            true => Some(Deadline::in_log(time_ms)),
            false => u64::try_from(self.unix_ms).ok().map(Deadline::by_calendar),
        }
    }
}

/// How a command interprets its time argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Time {
    command: &'static str,
    /// Whether the time is relative to now rather than to the Unix epoch.
    is_relative: bool,
    unit_ms: i64,
}

impl Time {
    pub(super) const fn new(command: &'static str, is_relative: bool, unit_ms: i64) -> Time {
        Time { command, is_relative, unit_ms }
    }

    /// Returns the meaning of the option EX, PX, EXAT or PXAT.
    pub(super) fn of_option(word: &[u8], command: &'static str) -> Option<Time> {
        let place = ["EX", "PX", "EXAT", "PXAT"].iter().position(|name| is(word, name))?;
        Some(Time::new(command, place < 2, [1000, 1][place % 2]))
    }

    pub(super) fn command(self) -> &'static str {
        self.command
    }

    /// Converts `number` to an expiry time.
    pub(super) fn until(self, writer: &Writer<'_>, number: i64) -> Result<ExpiryTime, Value> {
        let since = if self.is_relative { writer.unix().of_log(writer.time_ms()) } else { 0 };
        let at = number.checked_mul(self.unit_ms).and_then(|ms| ms.checked_add(since));
        let unix_ms = at.ok_or_else(|| errors::invalid_expiry(self.command))?;
        Ok(ExpiryTime { unix_ms, is_relative: self.is_relative })
    }

    /// Parses an expiry time, which must be positive.
    pub(super) fn until_of(self, writer: &Writer<'_>, arg: &Bytes) -> Result<ExpiryTime, Value> {
        match integer(std::slice::from_ref(arg), 0)? {
            ..=0 => Err(errors::invalid_expiry(self.command)),
            number => self.until(writer, number),
        }
    }
}

fn round(ms: i64) -> i64 {
    ms.saturating_add(500) / 1000
}

/// The NX, XX, GT and LT conditions.
#[derive(Default)]
pub(super) struct ExpiryConditions {
    absent: bool,
    present: bool,
    later: bool,
    earlier: bool,
}

impl ExpiryConditions {
    pub(super) fn read(args: &[Bytes]) -> Result<ExpiryConditions, Value> {
        let mut only = ExpiryConditions::default();
        for arg in args {
            match arg {
                arg if is(arg, "NX") => only.absent = true,
                arg if is(arg, "XX") => only.present = true,
                arg if is(arg, "GT") => only.later = true,
                arg if is(arg, "LT") => only.earlier = true,
                arg => {
                    // Truncate at the first NUL, like a C string.
                    let text = arg.split(|byte| *byte == 0).next().unwrap_or_default();
                    return Err(Value::error([b"ERR Unsupported option ", text].concat()));
                }
            }
        }
        if only.absent && (only.present || only.later || only.earlier) {
            return Err(Value::error(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if only.later && only.earlier {
            return Err(Value::error("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(only)
    }

    /// A missing deadline counts as infinite.
    pub(super) fn allows(&self, former: Option<i64>, next: i64) -> bool {
        !(self.absent && former.is_some()
            || self.present && former.is_none()
            || self.later && former.is_none_or(|former| next <= former)
            || self.earlier && former.is_some_and(|former| next >= former))
    }
}

fn expire(writer: &mut Writer<'_>, args: &[Bytes], time: Time) -> Answer {
    let only = ExpiryConditions::read(&args[3..])?;
    let at = time.until(writer, integer(args, 2)?)?;
    let (key, unix) = (&args[1], writer.unix());
    let Some(entry) = writer.entry(key).cloned() else { return Ok(Value::Integer(0)) };
    if !only.allows(entry.deadline().map(|deadline| deadline.unix_ms(unix)), at.unix_ms) {
        return Ok(Value::Integer(0));
    }
    live_until(writer, key, entry.content(), at)?;
    Ok(Value::Integer(1))
}

/// Stores `content` with an expiry time. Removes the key if that time has passed.
pub(super) fn live_until(
    writer: &mut Writer<'_>,
    key: &[u8],
    content: Content<'_>,
    at: ExpiryTime,
) -> Answer {
    match at.deadline(writer) {
        Some(deadline) => writer.keep(key, content, Some(deadline)),
        _ => {
            writer.remove(key);
            Ok(Value::OK)
        }
    }
}

fn persist(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    match writer.entry(&args[1]).filter(|entry| entry.deadline().is_some()).cloned() {
        None => Ok(Value::Integer(0)),
        Some(entry) => writer.keep(&args[1], entry.content(), None).map(|_| Value::Integer(1)),
    }
}

/// Replies with `of(expiry time, remaining time)` for a key.
fn expiry_reply(reader: &Reader<'_>, args: &[Bytes], of: fn(i64, i64) -> i64) -> Value {
    Value::Integer(match reader.entry(&args[1]).map(|entry| entry.deadline()) {
        None => -2,
        Some(None) => -1,
        Some(Some(deadline)) => {
            let left = deadline.left_ms(reader.now);
            of(deadline.unix_ms(reader.unix()), i64::try_from(left).unwrap_or(i64::MAX))
        }
    })
}
