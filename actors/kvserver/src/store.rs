//! A Redis store that executes the log's operations.

use std::sync::Arc;

use derive_more::{Deref, DerefMut};
use quorate_protocol::{
    FeatureLevel,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::{Address, Borrowed, Copier, Store as Redis};

use crate::{
    Copies, DecodeError, Form, KvError, Need, Op, RedisCall, Reply, Value, Version, commands,
    legacy::replies, transaction,
};

/// The result of an operation that was executed tentatively.
pub(crate) type Attempt = quorate_redis::Attempt<Reply>;

/// A [`quorate_redis::Store`] that executes [`Op`]s: commands in any encoding, transactions and fetches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deref, DerefMut)]
pub struct Store(pub(crate) Redis);

impl Store {
    /// An empty store.
    pub fn new() -> Store {
        Store::default()
    }

    /// Decodes a store from chunks; see [`Restore`].
    pub fn decode<C: AsRef<[u8]>>(
        chunks: impl IntoIterator<Item = C>,
    ) -> Result<Store, DecodeError> {
        Redis::decode(chunks).map(Store)
    }

    /// Applies an operation and returns its reply.
    pub fn apply(&mut self, op: &Op) -> Reply {
        apply(self, op)
    }

    /// Applies one command of a transaction.
    pub(crate) fn apply_part(&mut self, part: &Op) -> Reply {
        apply_at_once(self, part)
    }

    /// Executes a read.
    pub fn query(&self, op: &Op) -> Reply {
        self.query_at(op, self.time_ms())
    }

    /// Executes a read at log time `time_ms`. Its keys must not expire between the last entry and
    /// that time.
    pub(crate) fn query_at(&self, op: &Op, time_ms: u64) -> Reply {
        if let Op::Fetch { call, need } = op {
            return fetch(self, call, *need, time_ms);
        }
        let Some(call) = op.call() else {
            return Reply::Redis(Value::error("ERR only a command can be a read"));
        };
        let answer = commands::query(self, call, time_ms);
        let reply = match call.form {
            Form::Old => replies::reply(call, answer, (Version(0), Version(0))),
            _ => Reply::Redis(answer),
        };
        with_epoch(self, op, reply)
    }

    /// Executes an operation, and undoes it unless `keeps` accepts the result.
    pub(crate) fn attempt(
        &mut self,
        op: &Op,
        borrowed: &Borrowed<'_>,
        keeps: impl FnOnce(&Attempt) -> bool,
    ) -> (Attempt, bool) {
        self.0.attempt(|store| apply(store, op), borrowed, keeps)
    }

    /// Executes a read on copies of all its keys, and leaves the store as it was. Returns `None` if
    /// the read needs a value that was omitted.
    pub fn evaluate(&mut self, read: &Op, copies: &[Arc<Copies>]) -> Option<Reply> {
        self.set_level(FeatureLevel::NEWEST);
        self.serve_nothing();
        let (attempt, _) = self.attempt(read, &Borrowed::new(copies, vec![], 0), |_| false);
        let is_enough =
            !attempt.access.lacks_values() && attempt.access.not_borrowed().count() == 0;
        is_enough.then_some(attempt.reply)
    }
}

/// See [`Op::reads_slots`].
fn with_epoch(store: &Redis, op: &Op, reply: Reply) -> Reply {
    match store.families().epoch() {
        epoch @ 1.. if op.reads_slots() => Reply::Each(vec![reply, Reply::Count(epoch)]),
        _ => reply,
    }
}

fn apply(store: &mut Redis, op: &Op) -> Reply {
    match op {
        Op::Redis(call) => {
            let reply = apply_call(store, call, commands::apply);
            with_epoch(store, op, reply)
        }
        Op::Fetch { call, need } => {
            // After a split, the keys may be in several groups, and a loan may omit their values.
            let borrowed = if *need == Need::Version { Need::Version } else { Need::Whole };
            call.keys().for_each(|key| store.record(key, borrowed));
            store.expire_for(call);
            fetch(store, call, *need, store.time_ms())
        }
        // The machine handles deduplication.
        Op::Once { op, .. } => apply(store, op),
        Op::Chain { ops, transactions } => {
            // A command that runs at its key in another group leaves the version of the copy as it is.
            let sees_versions = !store.records_access();
            let data_bytes_max = store.data_bytes_max();
            Reply::Each(crate::chain::apply((ops, transactions), sees_versions, |op| {
                (store.data_bytes() <= data_bytes_max).then(|| apply_at_once(store, op))
            }))
        }
        Op::Atomic { conditions, ops } | Op::Bundle { conditions, ops } => {
            match conditions.iter().all(|watched| store.is_unchanged(watched)) {
                true if is_planted(Bug::TransactionCutShort) => {
                    let ops = &ops[..ops.len().saturating_sub(1)];
                    Reply::Each(ops.iter().map(|op| apply(store, op)).collect())
                }
                true => transaction::run(store, (op, ops), apply_at_once),
                false => Reply::NotStored { old: None },
            }
        }
    }
}

/// Applies an operation of a transaction, which never blocks.
fn apply_at_once(store: &mut Redis, op: &Op) -> Reply {
    match op {
        Op::Redis(call) => apply_call(store, call, commands::apply_at_once),
        op => apply(store, op),
    }
}

fn apply_call(
    store: &mut Redis,
    call: &RedisCall,
    apply: impl FnOnce(&mut Redis, &RedisCall) -> Value,
) -> Reply {
    if call.form != Form::Old {
        return Reply::Redis(apply(store, call));
    }
    let version = |store: &Redis| {
        let key = call.keys().last();
        key.map_or(Version(0), |key| store.version(Address::new(call.database, key)))
    };
    // Only conditional writes and GETDEL need the previous version.
    let before = if call.args.len() == 3 { Version(0) } else { version(store) };
    let answer = apply(store, call);
    replies::reply(call, answer, (before, version(store)))
}

fn fetch(store: &Redis, call: &RedisCall, need: Need, time_ms: u64) -> Reply {
    let mut copier = Copier::new(store, time_ms);
    call.keys().for_each(|key| copier.add_by_name(key, call.database, need));
    copier
        .finish()
        .map_or(Reply::Error(KvError::TooMuchToBorrow), |copies| Reply::Copies(Arc::new(copies)))
}

/// A [`quorate_redis::Restore`] that returns a [`Store`].
#[derive(Debug, Default)]
pub struct Restore(quorate_redis::Restore);

impl Restore {
    /// Starts an empty restore.
    pub fn new() -> Restore {
        Restore::default()
    }

    /// Decodes the next chunk. After an error, the caller must abandon the restore.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), DecodeError> {
        self.0.feed(chunk)
    }

    /// Ends the input, and returns the store.
    pub fn finish(self) -> Result<Store, DecodeError> {
        self.0.finish().map(Store)
    }
}
