//! Records the operations of a benchmark for the linearizability checker.

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;
use std::time::Instant;

use quorate_client::{ErrorCode, Value};
use quorate_history::{Input, Output, Recorder};
use rand::TryRng;
use rand::rngs::SysRng;

use super::Error;
use super::plan::{self, Kind};
use crate::{clock, pipe};

/// The exclusive upper bound of key numbers.
const KEYS_MAX: u64 = 10_000_000_000_000;

/// A file of invocations and completions.
pub(crate) struct History {
    recorder: Recorder<BufWriter<File>>,
    begun: Instant,
    /// The offset added to key numbers.
    first_key: u64,
    /// The number of operations so far, used to assign unique ids.
    count: u64,
    /// The first write error.
    trouble: Option<io::Error>,
}

impl History {
    /// Creates the file.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(crate) fn create(path: &Path) -> Result<History, Error> {
        let file = pipe::writer(path)
            .and_then(|pipe| pipe.map_or_else(|| File::create(path), Ok))
            .map_err(|error| Error::HistoryFile(path.into(), error))?;
        let recorder = Recorder::new(BufWriter::with_capacity(1 << 20, file));
        let number = SysRng.try_next_u64()?;
        let first_key = number % (KEYS_MAX - plan::KEYS_MAX);
        Ok(History { recorder, begun: clock::now(), first_key, count: 0, trouble: None })
    }

    /// Returns the offset that maps key numbers to unused keys. The checker assumes that a key is
    /// absent until the history writes it.
    pub(crate) fn first_key(&self) -> u64 {
        self.first_key
    }

    /// Records an invocation before the request is sent. Returns the operation's id.
    pub(crate) fn invoke(&mut self, client: u64, kind: Kind, key: &[u8], value: &[u8]) -> u64 {
        self.count += 1;
        let input = match kind {
            Kind::Put => Input::Put { value: value.into() },
            Kind::Get => Input::Get,
        };
        let now = self.now();
        let written = self.recorder.invoke(now, client, self.count, &key.into(), &input);
        self.keep(written);
        self.count
    }

    /// Records a reply.
    pub(crate) fn complete(&mut self, client: u64, op: u64, kind: Kind, answer: &Value) {
        let now = self.now();
        let output = match (kind, answer) {
            (Kind::Put, Value::Bytes(status)) if status == b"OK" => Some(Output::Done),
            (Kind::Get, Value::Bytes(value)) => {
                Some(Output::Value { value: value[..].into(), version: None })
            }
            (Kind::Get, Value::Null) => Some(Output::Absent),
            _ => None,
        };
        let written = match (output, answer) {
            (Some(output), _) => self.recorder.ok(now, client, op, &output),
            (None, Value::Error(text)) if was_refused(text) => self.recorder.fail(now, client, op),
            (None, _) => self.recorder.unknown(now, client, op),
        };
        self.keep(written);
    }

    /// Records that an operation's outcome is unknown.
    pub(crate) fn lose(&mut self, client: u64, op: u64) {
        let now = self.now();
        let written = self.recorder.unknown(now, client, op);
        self.keep(written);
    }

    /// Flushes the file.
    ///
    /// # Errors
    /// The flush or an earlier write failed.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let flushed = self.recorder.flush();
        self.keep(flushed);
        self.trouble.map_or(Ok(()), Err)
    }

    fn now(&self) -> u64 {
        (clock::now() - self.begun).as_micros() as u64
    }

    fn keep(&mut self, written: io::Result<()>) {
        if let Err(error) = written {
            self.trouble.get_or_insert(error);
        }
    }
}

/// Whether an error says that the command was certainly not executed.
fn was_refused(text: &str) -> bool {
    matches!(ErrorCode::of(text), ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Loading)
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use quorate_history::{Verdict, check, read};

    use super::*;

    #[test]
    fn recorded_benchmark_history_passes_the_checker() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let mut history = History::create(&path).unwrap();
        let put = history.invoke(1, Kind::Put, b"k", b"v");
        let lost = history.invoke(2, Kind::Put, b"k", b"w");
        let refused = history.invoke(3, Kind::Put, b"k", b"x");
        history.complete(1, put, Kind::Put, &Value::Bytes("OK".into()));
        history.lose(2, lost);
        history.complete(3, refused, Kind::Put, &Value::Error("TRYAGAIN busy".into()));
        let get = history.invoke(1, Kind::Get, b"k", b"");
        history.complete(1, get, Kind::Get, &Value::Bytes("w".into()));
        history.finish().unwrap();
        let history = read(BufReader::new(File::open(&path).unwrap())).unwrap();
        assert_eq!(history.ops.len(), 3);
        assert!(matches!(check(&history), Verdict::Linearizable));
    }
}
