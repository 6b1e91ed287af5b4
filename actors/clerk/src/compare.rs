//! Reads keys of several groups without locks.
//!
//! The clerk fetches copies of the keys, and then fetches their versions again. Versions are never
//! reused, so equal versions prove that all copies were current between the two rounds. The clerk
//! then answers the read from the copies. Otherwise it sends the read to one group, which borrows
//! the keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use quorate_kvserver::{ANSWER_BYTES_MAX, Copies, HashSlot, Need, Op, RedisCall, Reply, Store};
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_shardmaster::ShardId;

use crate::{
    bundle, gather,
    messages::{Outcome, Refusal},
    routes::Routes,
};

/// The next step after a round of fetches.
pub(crate) enum Step {
    Finish(Outcome),
    /// Run another round. A comparison fetches the versions.
    Check,
    /// A key has changed, or a value is too large to fetch.
    Borrow,
}

/// A read whose fetches are under way.
pub(crate) struct Comparison {
    /// For each group and database, a read that names its keys.
    reads: Vec<RedisCall>,
    /// The copies of this round, in the same order.
    copies: Vec<Option<Arc<Copies>>>,
    open: usize,
    refusal: Option<Refusal>,
    /// The size of the values that the groups have announced.
    expected_bytes: u64,
    /// The copies of the first round, and the reply computed from them.
    first: Option<(Vec<Arc<Copies>>, Reply)>,
}

impl Comparison {
    /// `read` is a command or a bundle.
    pub(crate) fn new(read: &Op, routes: &Routes, shards: u16) -> Comparison {
        let (mut reads, mut seen) = (BTreeMap::new(), BTreeSet::new());
        let unix_us = bundle::calls(read).map(|call| call.unix_us).max().unwrap_or_default();
        for call @ &RedisCall { database, .. } in bundle::calls(read) {
            for key in call.keys().filter(|key| seen.insert((database, *key))) {
                let shard =
                    ShardId::of_slot(HashSlot::among(&routes.families, key).number(), shards);
                let fetch = reads.entry((routes.group(shard), database)).or_insert_with(|| {
                    let exists = RedisCall::new(vec![Bytes::from_static(b"exists")]);
                    RedisCall { database, unix_us, ..exists }
                });
                fetch.args.push(key.clone());
            }
        }
        let reads = reads.into_values().collect();
        Comparison { reads, copies: vec![], open: 0, refusal: None, expected_bytes: 0, first: None }
    }

    /// Begins a round, and returns the fetch operations to send.
    pub(crate) fn fetches(&mut self, read: &Op) -> Vec<Op> {
        let need = match (&self.first, read.call()) {
            (Some(_), _) => Need::Version,
            (None, Some(_)) => read.need(),
            // A bundle's commands may need only a small part of a large string.
            (None, None) => Need::Small,
        };
        (self.copies, self.open) = (vec![None; self.reads.len()], self.reads.len());
        self.reads.iter().map(|call| Op::Fetch { call: call.clone(), need }).collect()
    }

    /// Counts the values that a fetch would bring. Returns whether they are still wanted.
    pub(crate) fn accepts(&mut self, bytes: u64) -> bool {
        self.expected_bytes += bytes;
        !self.is_too_large()
    }

    fn is_too_large(&self) -> bool {
        self.expected_bytes > ANSWER_BYTES_MAX as u64
    }

    /// Records the outcome of a fetch. Returns the next step once the round is complete. `store`
    /// must be empty.
    pub(crate) fn take(
        &mut self,
        part: usize,
        outcome: Outcome,
        read: &Op,
        store: &mut Store,
    ) -> Option<Step> {
        match outcome {
            Outcome::Done(Reply::Copies(copies)) => self.copies[part] = Some(copies),
            Outcome::Refused(refusal) => self.refusal = Some(refusal),
            _ => {}
        }
        self.open -= 1;
        (self.open == 0).then(|| self.conclude(read, store).unwrap_or(Step::Borrow))
    }

    fn conclude(&mut self, read: &Op, store: &mut Store) -> Option<Step> {
        if self.is_too_large() {
            return Some(Step::Finish(gather::too_many_values()));
        }
        if let Some(refusal) = self.refusal {
            return Some(Step::Finish(Outcome::Refused(refusal)));
        }
        let copies: Vec<Arc<Copies>> =
            std::mem::take(&mut self.copies).into_iter().collect::<Option<_>>()?;
        let Some((first, reply)) = self.first.take() else {
            let reply = store.evaluate(read, &copies)?;
            self.first = Some((copies, reply));
            return Some(Step::Check);
        };
        let is_same =
            first.iter().zip(&copies).all(|(first, second)| first.has_versions_of(second));
        (is_same || is_planted(Bug::VersionsReadOnce)).then_some(Step::Finish(Outcome::Done(reply)))
    }
}
