//! Executes operations on the store.

use std::sync::Arc;

use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{Address, Copier, Need, Store};
use crate::{Form, KvError, Op, RedisCall, Reply, Value, Version, commands, legacy};

impl Store {
    /// Applies an operation and returns its reply.
    pub fn apply(&mut self, op: &Op) -> Reply {
        match op {
            Op::Redis(call) => self.apply_call(call, commands::apply),
            Op::Fetch { call, need } => {
                // After a split its keys may lie in several groups, and a loan may omit values.
                let borrowed = if *need == Need::Version { Need::Version } else { Need::Whole };
                call.keys().for_each(|key| self.record(key, borrowed));
                self.expire_for(call);
                self.fetch(call, *need, self.time_ms)
            }
            // The machine handles deduplication.
            Op::Once { op, .. } => self.apply(op),
            Op::Atomic { conditions, ops } => {
                match conditions.iter().all(|watched| self.is_unchanged(watched)) {
                    true if is_planted(Bug::TransactionCutShort) => {
                        let ops = &ops[..ops.len().saturating_sub(1)];
                        Reply::Each(ops.iter().map(|op| self.apply(op)).collect())
                    }
                    true => Reply::Each(ops.iter().map(|op| self.apply_at_once(op)).collect()),
                    false => Reply::NotStored { old: None },
                }
            }
        }
    }

    /// Applies an operation of a transaction, which never blocks.
    fn apply_at_once(&mut self, op: &Op) -> Reply {
        match op {
            Op::Redis(call) => self.apply_call(call, commands::apply_at_once),
            op => self.apply(op),
        }
    }

    fn apply_call(
        &mut self,
        call: &RedisCall,
        apply: impl FnOnce(&mut Store, &RedisCall) -> Value,
    ) -> Reply {
        if call.form != Form::Old {
            return Reply::Redis(apply(self, call));
        }
        let version = |store: &Store| {
            let key = call.keys().last();
            key.map_or(Version(0), |key| store.version(Address { database: call.database, key }))
        };
        // Only conditional writes and GETDEL need the previous version.
        let before = if call.args.len() == 3 { Version(0) } else { version(self) };
        let answer = apply(self, call);
        legacy::reply(call, answer, (before, version(self)))
    }

    fn fetch(&self, call: &RedisCall, need: Need, time_ms: u64) -> Reply {
        let mut copier = Copier::new(self, time_ms);
        call.keys().for_each(|key| copier.add(key, Some(call.database), need));
        copier.finish().map_or(Reply::Error(KvError::TooMuchToBorrow), |copies| {
            Reply::Copies(Arc::new(copies))
        })
    }

    /// Executes a read.
    pub fn query(&self, op: &Op) -> Reply {
        self.query_at(op, self.time_ms)
    }

    /// Executes a read at log time `time_ms`. Its keys must not expire between the last entry and
    /// that time.
    pub(crate) fn query_at(&self, op: &Op, time_ms: u64) -> Reply {
        if let Op::Fetch { call, need } = op {
            return self.fetch(call, *need, time_ms);
        }
        let Some(call) = op.call() else {
            return Reply::Redis(Value::error("ERR only a command can be a read"));
        };
        let answer = commands::query(self, call, time_ms);
        match call.form {
            Form::Old => legacy::reply(call, answer, (Version(0), Version(0))),
            _ => Reply::Redis(answer),
        }
    }
}
