//! A test harness: a machine with a simulated log.

use bytes::Bytes;
use quorate_kvserver::{Machine, Op, RedisCall, Reply, Value, commands};
use quorate_protocol::{FeatureLevel, log::Index};
use quorate_rsm::At;

/// Unix time at the start of the test log.
pub(crate) const BEGAN: u64 = 1_700_000_000_000;

/// A machine, its log position, and an accurate clock.
pub(crate) struct Log {
    pub(crate) machine: Machine,
    pub(crate) at: At,
    /// Unix time at log time 0, by the clients' clocks.
    pub(crate) began: u64,
}

impl Log {
    pub(crate) fn new() -> Log {
        let mut machine = Machine::whole();
        machine.on_feature_level(FeatureLevel(1));
        Log { machine, at: At { index: Index(0), time_ms: 0 }, began: BEGAN }
    }

    /// A command, its words separated by spaces.
    pub(crate) fn call(&self, line: &str) -> Op {
        self.call_of(line.split(' '))
    }

    pub(crate) fn call_of<'a>(&self, args: impl IntoIterator<Item = &'a str>) -> Op {
        let args: Vec<Bytes> = args.into_iter().map(|word| word.to_string().into()).collect();
        let is_read = commands::find(&args[0]).expect("a command").part(&args).is_read();
        let unix_us = (self.began + self.at.time_ms) * 1000;
        Op::Redis(RedisCall { args, is_read, unix_us, ..RedisCall::default() })
    }

    /// Applies an entry at `time_ms`. An empty `line` only advances the time.
    pub(crate) fn entry(&mut self, time_ms: u64, line: &str) -> Value {
        self.at = At { index: self.at.index.next(), time_ms };
        self.machine.on_time(self.at);
        if line.is_empty() {
            return Value::Null;
        }
        let op = self.call(line);
        let reply = match op.is_read() {
            true => {
                let read = op.into();
                self.machine.before_logged_read(&read);
                self.machine.read(self.at, &read).expect("the log has decided")
            }
            false => self.machine.execute_alone(self.at, op.into()),
        };
        match reply {
            Reply::Redis(value) => value,
            other => panic!("{other:?}"),
        }
    }

    /// Executes a local read at `time_ms`, without a log entry.
    pub(crate) fn read(&self, time_ms: u64, line: &str) -> Option<Value> {
        let at = At { time_ms, ..self.at };
        match self.machine.read(at, &self.call(line).into())? {
            Reply::Redis(value) => Some(value),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn version(&self, key: &str) -> i64 {
        match self.read(self.at.time_ms, &format!("version {key}")) {
            Some(Value::Array(versions)) if versions.len() == 1 => match versions[0] {
                Value::Integer(version) => version,
                ref other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
}
