//! Histories on disk: one JSON object per line, in the order of time.
//!
//! | field | in | holds |
//! |---|---|---|
//! | `t` | every line | microseconds since the start; never less than on the line before |
//! | `client` | every line | the client id (u64) |
//! | `op` | every line | the client's id for the operation (u64), never used twice by it |
//! | `e` | every line | `invoke`, then at most one of `ok`, `fail`, `unknown` |
//! | `f` | `invoke` | `get`, `put`, `append`, `delete`, `cas` |
//! | `key` | `invoke` | bytes |
//! | `value` | `invoke` of put, append, cas | bytes |
//! | `version` | `invoke` of cas | the version that must be stored, 0 for absent |
//! | `value` | `ok` of get | bytes, or `null` for absent |
//! | `version` | `ok` of get | the version, if the reply included it |
//! | `length` | `ok` of append | the length of the value, if the reply included it |
//! | `present` | `ok` of delete | whether the key was there |
//! | `version` | `ok` of cas | the new version |
//! | `err` | `ok` of cas | `ErrVersion` or `ErrNoKey`, in place of `version` |
//!
//! Bytes are a string when they are UTF-8, otherwise `{"hex": "00ff"}`. `fail` says that the
//! operation certainly did not happen. `unknown` says that it may have happened at any time after
//! the invocation, or never; so does the absence of a completion. Empty lines are ignored.
//!
//! ```text
//! {"t":10,"client":1,"op":1,"e":"invoke","f":"put","key":"a","value":"1"}
//! {"t":25,"client":1,"op":1,"e":"ok"}
//! {"t":31,"client":2,"op":1,"e":"invoke","f":"get","key":"a"}
//! {"t":40,"client":2,"op":1,"e":"ok","value":"1","version":1}
//! ```
//!
//! Two lines with the same `t` count as concurrent. So a [`Recorder`] uses each timestamp once, and
//! adds one to a later line of the same microsecond. The file is therefore in time order. Clients
//! that share a recorder must write `invoke` before the request is sent, and the completion after
//! the reply arrives.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, Write};

use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde::ser::{SerializeMap, Serializer};
use serde::{Deserialize, Serialize};

use crate::operation::{Blob, History, Input, Operation, Outcome, Output};

/// Maximum line length: 256 MiB, far above the store's limit for one operation.
pub const LINE_BYTES_MAX: usize = 256 << 20;

/// The JSON encoding of bytes.
#[derive(Clone, Debug)]
struct Data(Blob);

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => {
                let hex: String = self.0.iter().map(|byte| format!("{byte:02x}")).collect();
                let mut map = serializer.serialize_map(Some(1))?;
                map.serialize_entry("hex", &hex)?;
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DataVisitor)
    }
}

struct DataVisitor;

impl<'de> Visitor<'de> for DataVisitor {
    type Value = Data;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a string or {{\"hex\": \"..\"}}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Data, E> {
        Ok(Data(text.as_bytes().into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Data, A::Error> {
        let Some((name, hex)) = map.next_entry::<String, String>()? else {
            return Err(de::Error::custom("expected {\"hex\": \"..\"}, found {}"));
        };
        if name != "hex" || map.next_key::<String>()?.is_some() {
            return Err(de::Error::custom("an object for bytes needs exactly one field, \"hex\""));
        }
        match unhex(&hex) {
            Some(bytes) => Ok(Data(bytes.into())),
            None => Err(de::Error::custom(format!("not hexadecimal bytes: {hex:?}"))),
        }
    }
}

fn unhex(hex: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> =
        hex.chars().map(|c| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok())).collect();
    let digits = digits?;
    let (pairs, rest) = digits.as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| high << 4 | low).collect())
}

/// The kind of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Event {
    #[default]
    Invoke,
    Ok,
    Fail,
    Unknown,
}

/// Which operation is invoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Function {
    Get,
    Put,
    Append,
    Delete,
    Cas,
}

/// Why a versioned Put changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum CasError {
    ErrVersion,
    ErrNoKey,
}

/// One line, with every possible field.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    t: u64,
    client: u64,
    op: u64,
    e: Event,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    f: Option<Function>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<Data>,
    /// Missing, null or bytes. An absent key needs an explicit null.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "explicit_null")]
    value: Option<Option<Data>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    length: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    present: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    err: Option<CasError>,
}

fn explicit_null<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<Data>>, D::Error> {
    Option::<Data>::deserialize(deserializer).map(Some)
}

impl Line {
    fn new(t: u64, client: u64, op: u64, e: Event) -> Self {
        Line { t, client, op, e, ..Line::default() }
    }

    fn set_input(&mut self, key: &Blob, input: &Input) {
        self.key = Some(Data(key.clone()));
        let (function, value) = match input {
            Input::Get => (Function::Get, None),
            Input::Put { value } => (Function::Put, Some(value)),
            Input::Append { value } => (Function::Append, Some(value)),
            Input::Delete => (Function::Delete, None),
            Input::Cas { value, version } => {
                self.version = Some(*version);
                (Function::Cas, Some(value))
            }
        };
        self.f = Some(function);
        self.value = value.map(|value| Some(Data(value.clone())));
    }

    fn set_output(&mut self, output: &Output) {
        match output {
            Output::Value { value, version } => {
                self.value = Some(Some(Data(value.clone())));
                self.version = *version;
            }
            Output::Absent => self.value = Some(None),
            Output::Done => {}
            Output::Length(length) => self.length = Some(*length),
            Output::Deleted { present } => self.present = Some(*present),
            Output::Stored { version } => self.version = Some(*version),
            Output::ErrVersion => self.err = Some(CasError::ErrVersion),
            Output::ErrNoKey => self.err = Some(CasError::ErrNoKey),
        }
    }

    /// Parses the invocation. Takes each field that it uses, so that leftover fields can be
    /// reported.
    fn take_input(&mut self) -> Result<(Blob, Input), Mistake> {
        let function = self.f.take().ok_or(Mistake::InvocationNeeds("f"))?;
        let key = self.key.take().ok_or(Mistake::InvocationNeeds("key"))?.0;
        let input = match function {
            Function::Get => Input::Get,
            Function::Put => Input::Put { value: self.take_bytes("put")? },
            Function::Append => Input::Append { value: self.take_bytes("append")? },
            Function::Delete => Input::Delete,
            Function::Cas => Input::Cas {
                value: self.take_bytes("cas")?,
                version: self.version.take().ok_or(Mistake::FunctionNeeds("cas", "version"))?,
            },
        };
        Ok((key, input))
    }

    fn take_bytes(&mut self, function: &'static str) -> Result<Blob, Mistake> {
        match self.value.take() {
            Some(Some(data)) => Ok(data.0),
            Some(None) => Err(Mistake::NullValue(function)),
            None => Err(Mistake::FunctionNeeds(function, "value")),
        }
    }

    /// Parses the reply to `input`.
    fn take_output(&mut self, input: &Input) -> Result<Output, Mistake> {
        match input {
            Input::Get => match self.value.take() {
                Some(Some(Data(value))) => {
                    Ok(Output::Value { value, version: self.version.take() })
                }
                Some(None) => Ok(Output::Absent),
                None => Err(Mistake::GetAnswer),
            },
            Input::Put { .. } => Ok(Output::Done),
            Input::Append { .. } => Ok(self.length.take().map_or(Output::Done, Output::Length)),
            Input::Delete => match self.present.take() {
                Some(present) => Ok(Output::Deleted { present }),
                None => Err(Mistake::DeleteAnswer),
            },
            Input::Cas { .. } => match (self.version.take(), self.err.take()) {
                (Some(version), None) => Ok(Output::Stored { version }),
                (None, Some(CasError::ErrVersion)) => Ok(Output::ErrVersion),
                (None, Some(CasError::ErrNoKey)) => Ok(Output::ErrNoKey),
                _ => Err(Mistake::CasAnswer),
            },
        }
    }

    /// Rejects fields that this kind of line does not use, since they indicate a mistake.
    fn refuse_rest(&self) -> Result<(), Mistake> {
        let rest = [
            ("f", self.f.is_some()),
            ("key", self.key.is_some()),
            ("value", self.value.is_some()),
            ("version", self.version.is_some()),
            ("length", self.length.is_some()),
            ("present", self.present.is_some()),
            ("err", self.err.is_some()),
        ];
        match rest.iter().find(|(_, is_there)| *is_there) {
            Some((name, _)) => Err(Mistake::Superfluous(name)),
            None => Ok(()),
        }
    }
}

/// Allocates unique timestamps. Events with equal timestamps would count as concurrent.
#[derive(Debug, Default)]
pub struct Moments {
    /// The first unused timestamp.
    free: u64,
}

impl Moments {
    /// Returns an unused timestamp at or after `now`.
    pub fn take(&mut self, now: u64) -> u64 {
        let moment = now.max(self.free);
        self.free = moment + 1;
        moment
    }
}

/// Writes a history as it happens. The caller supplies the timestamps.
#[derive(Debug)]
pub struct Recorder<W: Write> {
    out: W,
    moments: Moments,
}

impl<W: Write> Recorder<W> {
    /// Creates a recorder for a new file. Each line is one write, and buffering is up to the
    /// caller.
    pub fn new(out: W) -> Self {
        Recorder { out, moments: Moments::default() }
    }

    /// Records an invocation. Call it before sending the request.
    pub fn invoke(
        &mut self,
        t: u64,
        client: u64,
        op: u64,
        key: &Blob,
        input: &Input,
    ) -> io::Result<()> {
        let mut line = Line::new(t, client, op, Event::Invoke);
        line.set_input(key, input);
        self.write(line)
    }

    /// Records a reply. Call it after receiving the reply.
    pub fn ok(&mut self, t: u64, client: u64, op: u64, output: &Output) -> io::Result<()> {
        let mut line = Line::new(t, client, op, Event::Ok);
        line.set_output(output);
        self.write(line)
    }

    /// The operation certainly did not and will not happen.
    pub fn fail(&mut self, t: u64, client: u64, op: u64) -> io::Result<()> {
        self.write(Line::new(t, client, op, Event::Fail))
    }

    /// The client stopped waiting. The operation may still happen.
    pub fn unknown(&mut self, t: u64, client: u64, op: u64) -> io::Result<()> {
        self.write(Line::new(t, client, op, Event::Unknown))
    }

    /// Flushes the writer.
    pub fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Returns the writer without flushing it.
    pub fn into_inner(self) -> W {
        self.out
    }

    fn write(&mut self, mut line: Line) -> io::Result<()> {
        line.t = self.moments.take(line.t);
        let mut text = serde_json::to_vec(&line)?;
        text.push(b'\n');
        self.out.write_all(&text)
    }
}

/// An error from reading a history file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file could not be read.
    #[error("line {line}: {source}")]
    Io {
        /// The line number, starting at 1.
        line: usize,
        /// The underlying error.
        source: io::Error,
    },
    /// The last line is incomplete because its writer was interrupted. The earlier lines form a
    /// valid history, in which unanswered operations have an unknown outcome.
    #[error("line {line}: the file ends in the middle of this line")]
    CutOff {
        /// The line number, starting at 1.
        line: usize,
    },
    /// A line is longer than [`LINE_BYTES_MAX`].
    #[error("line {line}: longer than {LINE_BYTES_MAX} bytes")]
    TooLong {
        /// The line number, starting at 1.
        line: usize,
    },
    /// A line has the wrong format or contradicts earlier lines.
    #[error("line {line}: {problem}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem.
        problem: String,
    },
}

/// What is wrong with a line.
#[derive(Debug, thiserror::Error)]
enum Mistake {
    #[error("an invocation needs \"{0}\"")]
    InvocationNeeds(&'static str),
    #[error("a {0} needs \"{1}\"")]
    FunctionNeeds(&'static str, &'static str),
    #[error("the \"value\" of a {0} cannot be null")]
    NullValue(&'static str),
    #[error("the answer to a get needs \"value\", null for absent")]
    GetAnswer,
    #[error("the answer to a delete needs \"present\"")]
    DeleteAnswer,
    #[error("the answer to a cas needs either \"version\" or \"err\"")]
    CasAnswer,
    #[error("\"{0}\" has no meaning here")]
    Superfluous(&'static str),
    #[error("time goes back from {from} to {to}")]
    TimeGoesBack { from: u64, to: u64 },
    #[error("client {client} invoked op {id} before")]
    InvokedTwice { client: u64, id: u64 },
    #[error("client {client} never invoked op {id}")]
    NeverInvoked { client: u64, id: u64 },
    #[error("op {id} of client {client} was completed before")]
    CompletedTwice { client: u64, id: u64 },
    #[error("the file is in UTF-16: save it as UTF-8")]
    Utf16,
    #[error(
        "the file is one JSON document over several lines: a history has an object in each \
         line, as `jq -c .` writes them"
    )]
    OneDocument,
}

impl Mistake {
    fn at(self, line: usize) -> ReadError {
        ReadError::Malformed { line, problem: self.to_string() }
    }
}

/// An operation whose completion may not have been parsed yet.
struct Draft {
    op: Operation,
    /// Whether its completion was read.
    is_complete: bool,
    /// Whether the operation certainly had no effect.
    is_void: bool,
}

/// The state of the parser.
#[derive(Default)]
struct Reader {
    drafts: Vec<Draft>,
    /// Maps client and op to an index into `drafts`.
    places: BTreeMap<(u64, u64), usize>,
    last: u64,
}

impl Reader {
    fn on_line(&mut self, mut line: Line) -> Result<(), Mistake> {
        if line.t < self.last {
            return Err(Mistake::TimeGoesBack { from: self.last, to: line.t });
        }
        self.last = line.t;
        match line.e {
            Event::Invoke => self.on_invoke(&mut line)?,
            _ => self.on_completion(&mut line)?,
        }
        line.refuse_rest()
    }

    fn on_invoke(&mut self, line: &mut Line) -> Result<(), Mistake> {
        let (client, id) = (line.client, line.op);
        if self.places.insert((client, id), self.drafts.len()).is_some() {
            return Err(Mistake::InvokedTwice { client, id });
        }
        let (key, input) = line.take_input()?;
        let op = Operation { client, key, input, invoked: line.t, outcome: Outcome::Unknown };
        self.drafts.push(Draft { op, is_complete: false, is_void: false });
        Ok(())
    }

    fn on_completion(&mut self, line: &mut Line) -> Result<(), Mistake> {
        let (client, id) = (line.client, line.op);
        let Some(&place) = self.places.get(&(client, id)) else {
            return Err(Mistake::NeverInvoked { client, id });
        };
        let draft = &mut self.drafts[place];
        if draft.is_complete {
            return Err(Mistake::CompletedTwice { client, id });
        }
        draft.is_complete = true;
        match line.e {
            Event::Ok => {
                let output = line.take_output(&draft.op.input)?;
                draft.op.outcome = Outcome::Returned { at: line.t, output };
            }
            Event::Fail => draft.is_void = true,
            Event::Invoke | Event::Unknown => {}
        }
        Ok(())
    }
}

/// Strips a byte order mark from the first line. Rejects UTF-16 and pretty-printed JSON.
fn begin(text: &mut Vec<u8>) -> Result<(), Mistake> {
    const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
    if text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len());
    }
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Err(Mistake::Utf16);
    }
    match text.trim_ascii() {
        // Without the newline this is a truncated line.
        b"{" | b"[" if text.ends_with(b"\n") => Err(Mistake::OneDocument),
        _ => Ok(()),
    }
}

/// Reads a history. Operations that failed are left out; those without a completion are unknown.
///
/// # Errors
/// Reports the first invalid line and its number.
pub fn read<R: BufRead>(mut input: R) -> Result<History, ReadError> {
    let mut reader = Reader::default();
    let mut text = Vec::new();
    for number in 1.. {
        text.clear();
        let mut bounded = io::Read::take(&mut input, LINE_BYTES_MAX as u64 + 1);
        let length = bounded.read_until(b'\n', &mut text);
        let length = length.map_err(|source| ReadError::Io { line: number, source })?;
        if length == 0 {
            break;
        }
        if length > LINE_BYTES_MAX {
            return Err(ReadError::TooLong { line: number });
        }
        if number == 1 {
            begin(&mut text).map_err(|mistake| mistake.at(1))?;
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        let line = serde_json::from_slice(&text).map_err(|error| {
            if error.is_eof() && text.last() != Some(&b'\n') {
                return ReadError::CutOff { line: number };
            }
            // The JSON parser sees one line at a time, so its line number is always 1.
            let what = error.to_string();
            let what = what.split(" at line 1 ").next().unwrap_or_default();
            let problem = format!("{what} (column {})", error.column());
            ReadError::Malformed { line: number, problem }
        })?;
        reader.on_line(line).map_err(|mistake| mistake.at(number))?;
    }
    let drafts = reader.drafts.into_iter();
    Ok(History { ops: drafts.filter(|draft| !draft.is_void).map(|draft| draft.op).collect() })
}

/// Writes a whole history. Each operation's id is its index in `ops`. Equal timestamps are made
/// unique, and concurrent operations stay concurrent.
pub fn write<W: Write>(history: &History, out: W) -> io::Result<()> {
    // Invocations sort before replies with the same timestamp, which makes them concurrent.
    let mut moments: Vec<(u64, bool, usize)> = Vec::with_capacity(history.ops.len() * 2);
    for (place, op) in history.ops.iter().enumerate() {
        moments.push((op.invoked, false, place));
        moments.extend(op.returned().map(|at| (at, true, place)));
    }
    moments.sort_unstable();
    let mut recorder = Recorder::new(out);
    for (t, is_return, place) in moments {
        let op = &history.ops[place];
        match op.output() {
            Some(output) if is_return => recorder.ok(t, op.client, place as u64, output)?,
            _ => recorder.invoke(t, op.client, place as u64, &op.key, &op.input)?,
        }
    }
    recorder.flush()
}
