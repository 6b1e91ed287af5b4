//! The keys that an operation needs to borrow.

use std::{collections::BTreeMap, sync::Arc};

use quorate_protocol::families::Families;
use quorate_redis::{RemoteCalls, Stretches};
use serde::{Deserialize, Serialize};

use crate::{HASH_SLOT_COUNT, Key, Need, Op, RedisCall, encoding::serialize_used};

/// The pseudo hash slot that locks the shared state. It comes after the last real slot.
pub(super) const SHARED_SLOT: u16 = HASH_SLOT_COUNT;

/// The work that needs the keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Job {
    /// A client's operation.
    Op(Arc<Op>),
    /// Each group captures its state for the backup with this id.
    #[serde(rename = "Cut")]
    ConsistentSnapshot(u64),
    /// Each group adopts these families.
    Regroup(Arc<Families>),
}

impl Job {
    pub(super) fn op(&self) -> Option<&Op> {
        match self {
            Job::Op(op) => Some(op),
            Job::ConsistentSnapshot(_) | Job::Regroup(_) => None,
        }
    }

    pub(super) fn weight(&self) -> usize {
        self.op().map_or(0, Op::weight)
    }

    /// Restricts a keyspace-wide command to these sorted hash slots. Returns `None` if none remain.
    pub(super) fn within(&self, slots: Vec<(u16, u16)>) -> Option<Job> {
        let Some(call) = self.op().and_then(Op::call) else { return Some(self.clone()) };
        let call = RedisCall { slots, ..call.clone() };
        (!call.slots.is_empty()).then(|| Job::Op(Arc::new(Op::Redis(call))))
    }

    /// Whether each group runs the job on its own keys, so that no keys are copied.
    pub(super) fn runs_everywhere(&self) -> bool {
        self.op().is_none_or(Op::changes_all_keys)
    }
}

/// The keys that a claim covers in addition to the named ones. Each variant is a superset of the
/// previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Span {
    #[default]
    None,
    /// All keys in an inclusive range of hash slots, within the coordinator's shards.
    Slots(u16, u16),
    /// All keys of the store.
    Store,
    /// All keys of the store. The lenders also send key names: all, or the claim's stretches.
    Listed,
}

impl Span {
    /// The span of an operation's keyspace-wide commands. `is_in_one_shard` must also take the
    /// named keys into account.
    pub(super) fn of(op: &Op, is_in_one_shard: impl FnOnce() -> bool) -> Span {
        let ranges =
            op.calls().filter(|call| call.is_about_keyspace()).flat_map(|call| &call.slots);
        match ranges.copied().reduce(|one, other| (one.0.min(other.0), one.1.max(other.1))) {
            None => Span::None,
            Some((first, last)) if is_in_one_shard() => Span::Slots(first, last),
            Some(_) if op.changes_all_keys() => Span::Store,
            Some(_) => Span::Listed,
        }
    }
}

/// Keys to lock, in all databases, and how much of each to copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Claim {
    pub(super) keys: BTreeMap<Key, Need>,
    pub(super) span: Span,
    /// The Unix time of the request. The lender checks deadlines against it.
    pub(super) unix_us: u64,
    /// Whether it also locks the users, functions and settings.
    #[serde(default)]
    pub(super) has_shared_state: bool,
    /// The commands that the lender tries on keys that it does not copy.
    #[serde(default)]
    pub(super) calls: RemoteCalls,
    /// The epoch of the coordinator's families. One above 0 requires feature level 5.
    #[serde(default)]
    pub(super) epoch: u64,
    /// The configuration at which the lender must rest while it holds the loan.
    #[serde(default)]
    pub(super) pinned: Option<u64>,
    /// Beyond this size, the lender tells only the size of its copies. One above 0 requires feature level 6.
    #[serde(default)]
    pub(super) grant_bytes_max: u64,
    /// What the lenders list instead of all keys.
    #[serde(default)]
    pub(super) stretches: Option<Stretches>,
    /// Whether it is for one search, so that other searches can ignore its lock.
    #[serde(default)]
    pub(super) only_searches: bool,
    /// Whether the lender ends it by itself after a while (LOANS-12). Requires feature level 14.
    #[serde(default)]
    pub(super) lapses: bool,
}

serialize_used!(Claim {
    keys, span, unix_us;
    has_shared_state if *has_shared_state,
    calls if !calls.is_empty(),
    epoch if *epoch > 0,
    pinned if *epoch > 0 || pinned.is_some(),
    grant_bytes_max if *grant_bytes_max > 0,
    stretches if stretches.is_some(),
    only_searches if *only_searches,
    lapses if *lapses,
});

impl Claim {
    /// The keys that an operation names.
    pub(super) fn of(op: &Op, span: Span) -> Claim {
        let unix_us = op.calls().map(|call| call.unix_us).max().unwrap_or_default();
        let keys = op.keys().map(|key| (key.clone(), Need::Version)).collect();
        let only_searches = op.call().is_some_and(RedisCall::is_search);
        let mut claim = Claim { keys, span, unix_us, only_searches, ..Claim::default() };
        for call in op.calls() {
            let read = call.key_uses().into_iter().filter(|(_, needs_value)| *needs_value);
            read.for_each(|(key, _)| claim.add(key, Need::Small));
        }
        claim
    }

    /// Whether a lender with these families may see the keys in other hash slots than the coordinator.
    pub(super) fn differs_from(&self, families: &Families) -> bool {
        self.epoch != families.epoch() && (self.span != Span::Store || !self.keys.is_empty())
    }

    /// The hash slots to lock.
    pub(super) fn slots(&self) -> Option<(u16, u16)> {
        match self.span {
            Span::None => None,
            Span::Slots(first, last) => Some((first, last)),
            _ if self.has_shared_state => Some((0, SHARED_SLOT)),
            Span::Store | Span::Listed => Some((0, HASH_SLOT_COUNT - 1)),
        }
    }

    /// Adds the users, functions and settings. Commands on any key depend on them, so it locks all keys.
    pub(super) fn add_shared_state(&mut self) {
        self.span = if self.span == Span::None { Span::Store } else { Span::Listed };
        self.has_shared_state = true;
    }

    /// Adds a key, or increases how much of it must be copied.
    pub(super) fn add(&mut self, key: &Key, need: Need) {
        let claimed = self.keys.entry(key.clone()).or_insert(need);
        *claimed = need.max(*claimed);
    }

    /// Adds the keys that an attempt has accessed. Their sizes are unknown, so it asks only for small
    /// values.
    pub(super) fn extend(&mut self, keys: &BTreeMap<Key, Need>, is_about_all: bool) {
        keys.iter().for_each(|(key, need)| self.add(key, Need::Small.min(*need)));
        // Another group may become the executor, and it does not have the keys of the coordinator's
        // shard.
        if is_about_all || matches!(self.span, Span::Slots(..)) {
            self.span = Span::Listed;
        }
    }

    /// Adds what an attempt's commands on all keys have lacked.
    pub(super) fn add_stretches(&mut self, lacking: &Stretches) {
        self.stretches.get_or_insert_default().extend(lacking);
        self.has_shared_state |= lacking.swaps();
    }

    pub(super) fn weight(&self) -> usize {
        self.keys.keys().map(|key| key.len() + 16).sum::<usize>()
            + self.calls.weight()
            + self.stretches.as_ref().map_or(0, Stretches::weight)
    }
}
