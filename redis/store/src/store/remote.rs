//! Remote calls: an attempt sends a command on a large borrowed key to that key, instead of copying the key.
//!
//! The attempt records each such call. The lender tries the calls on its [`Frozen`](super::Frozen) key, and lends the replies.
//! The next attempt takes a reply as long as it makes the same calls in the same order. After that it guesses, so that one
//! attempt finds many calls. Only an attempt without a guess is kept, and the lender then repeats its calls for good.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Copies, Entry, lookahead::Lookahead};
use crate::{Database, Key, Value};

/// A guess repeats the reply to one of this many latest calls.
const RECENT_CALLS: usize = 8;

/// A command on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemoteCall {
    pub(super) args: Vec<Bytes>,
    pub(super) unix_us: u64,
}

impl RemoteCall {
    pub(super) fn weight(&self) -> usize {
        16 + self.args.iter().map(|arg| 8 + arg.len()).sum::<usize>()
    }
}

/// The calls on one key, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyCalls {
    pub(super) database: Database,
    pub(super) calls: Vec<RemoteCall>,
    /// One for each call if the lender has tried them. Otherwise empty.
    pub(super) replies: Vec<Value>,
}

impl KeyCalls {
    pub(super) fn new(database: Database) -> KeyCalls {
        KeyCalls { database, calls: vec![], replies: vec![] }
    }

    /// Guesses that a loop goes on, for as many calls again as were tried. A loop thus takes a logarithmic number of attempts.
    fn guess(&self, at: usize, call: &RemoteCall) -> Option<Value> {
        let mut recent = self.calls.iter().zip(&self.replies).rev().take(RECENT_CALLS);
        let (_, reply) = recent.find(|(tried, _)| tried.args[0] == call.args[0])?;
        (at < 2 * self.calls.len() + RECENT_CALLS).then(|| reply.clone())
    }
}

/// The commands of an operation that run at their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RemoteCalls {
    pub(super) by_key: BTreeMap<Key, KeyCalls>,
    /// The Unix time that a command has read. Later attempts read the same, because it may be part of a call or of a key.
    pub(super) clock_ms: Option<i64>,
}

impl RemoteCalls {
    /// Whether there is no call and no time.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.clock_ms.is_none()
    }

    /// Takes the time that `other` has, even without a call.
    #[must_use]
    pub fn with_clock_of(self, other: &RemoteCalls) -> RemoteCalls {
        RemoteCalls { clock_ms: other.clock_ms, ..self }
    }

    /// Forgets the time, unless a call may depend on it.
    pub fn release_clock(&mut self) {
        self.clock_ms.take_if(|_| self.by_key.is_empty());
    }

    /// Returns copies that only give the next attempt its time, if there is one.
    pub fn clock(&self) -> Option<Copies> {
        let calls = RemoteCalls::default().with_clock_of(self);
        self.clock_ms.map(|_| Copies { calls, ..Copies::default() })
    }

    /// The approximate size in a message.
    pub fn weight(&self) -> usize {
        let of = |(key, KeyCalls { calls, replies, .. }): (&Key, &KeyCalls)| {
            let replies = replies.iter().map(Value::weight);
            key.len() + calls.iter().map(RemoteCall::weight).chain(replies).sum::<usize>()
        };
        self.by_key.iter().map(of).sum()
    }

    /// Returns the calls on some of the keys.
    pub fn on_keys(&self, is_chosen: impl Fn(&Key) -> bool) -> RemoteCalls {
        let chosen = self.by_key.iter().filter(|(key, _)| is_chosen(key));
        self.with(chosen.map(|(key, calls)| (key.clone(), calls.clone())).collect())
    }

    /// Whether trying these calls also answers all of `wanted`.
    pub fn cover(&self, wanted: &RemoteCalls) -> bool {
        let has = |(key, wanted): (&Key, &KeyCalls)| {
            let own = self.by_key.get(key).filter(|own| own.database == wanted.database);
            own.is_some_and(|own| own.calls.starts_with(&wanted.calls))
        };
        wanted.is_empty() || self.clock_ms == wanted.clock_ms && wanted.by_key.iter().all(has)
    }

    /// Guesses that a loop over keys goes on, for twice as many further keys as were tried. A script may fail on an absent
    /// key, and would then find only one in each attempt.
    fn guess(&self, guessed_keys: usize, at: usize, call: &RemoteCall) -> Option<Value> {
        let is_alike =
            |other: &&KeyCalls| other.calls.get(at).is_some_and(|it| it.args[0] == call.args[0]);
        let other = self.by_key.values().take(RECENT_CALLS).find(is_alike)?;
        (guessed_keys <= 2 * self.by_key.len() && !call.is_write())
            .then(|| other.replies[at].clone())
    }

    /// Returns other calls of the same attempt.
    pub(super) fn with(&self, by_key: BTreeMap<Key, KeyCalls>) -> RemoteCalls {
        RemoteCalls { clock_ms: self.clock_ms.filter(|_| !by_key.is_empty()), by_key }
    }
}

/// The remote calls of a running attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    /// The entries that stand in for omitted values.
    pub(super) stubs: BTreeMap<(Database, Key), Entry>,
    pub(super) tried: RemoteCalls,
    pub(super) made: RemoteCalls,
    pub(super) lookahead: Lookahead,
    /// The keys with a call that was not tried.
    guessed: BTreeSet<Key>,
}

impl Caller {
    pub(super) fn add_stub(&mut self, key: &Key, stub: &Entry) {
        self.stubs.insert((stub.database(), key.clone()), stub.clone());
    }

    pub(super) fn add_tried(&mut self, tried: &RemoteCalls) {
        self.tried.by_key.extend(tried.by_key.clone());
        self.tried.clock_ms = self.tried.clock_ms.max(tried.clock_ms);
    }

    pub(super) fn has_guessed(&self) -> bool {
        !self.guessed.is_empty() || self.lookahead.guesses > 0
    }

    pub(super) fn has_called(&self, key: &[u8]) -> bool {
        self.made.by_key.contains_key(key)
    }

    /// Records a call. Returns its reply, or a guess if there is one.
    pub(super) fn call(
        &mut self,
        database: Database,
        key: &Key,
        call: RemoteCall,
    ) -> Option<Value> {
        let made = self.made.by_key.entry(key.clone()).or_insert_with(|| KeyCalls::new(database));
        let tried = self.tried.by_key.get(key).filter(|tried| tried.database == database);
        let at = made.calls.len();
        let reply = match tried {
            Some(tried) if tried.calls.get(at) == Some(&call) && !self.guessed.contains(key) => {
                Some(tried.replies[at].clone())
            }
            _ => {
                self.guessed.insert(key.clone());
                match tried {
                    Some(tried) => tried.guess(at, &call),
                    None => self.tried.guess(self.guessed.len(), at, &call),
                }
            }
        };
        made.calls.push(call);
        reply
    }
}
