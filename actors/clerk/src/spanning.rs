//! Multi-shard operations. Each goes either whole to one group, or in parts to its shards.

use std::collections::BTreeMap;

use quorate_kvserver::{Form, HashSlot, KvError, Op, RedisCall, Reply, Store};
use quorate_protocol::families::Families;
use quorate_shardmaster::ShardId;

use crate::{
    bundle,
    compare::{Comparison, Step},
    gather::{self, Gather},
    messages::Outcome,
    routes::Routes,
};

/// Whether the groups lend keys to each other, judging by their last answer to a multi-shard
/// operation.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Support {
    #[default]
    Unknown,
    Lacking,
    Present,
}

/// How the outcomes of an operation's parts are combined.
enum Method {
    /// The only part is the whole operation. The group of its first key borrows the others.
    Whole,
    Gather(Box<Gather>),
    Compare(Comparison),
}

/// An operation whose parts are under way.
pub(crate) struct Round {
    op: Op,
    shards: u16,
    method: Method,
}

/// What the clerk does next for an operation.
pub(crate) enum Next {
    /// Send these parts, and pass their outcomes to the round.
    Send(Box<Round>, Vec<Op>),
    Finish(Op, Outcome),
}

/// The operations on several shards.
#[derive(Default)]
pub(crate) struct Spanning {
    /// The rounds in progress, by the serial of their first part.
    rounds: BTreeMap<u64, Box<Round>>,
    support: Support,
    /// An empty store that executes reads on copies.
    scratch: Option<Box<Store>>,
}

/// The shard of each key and range that an operation names.
pub(crate) fn shards_of(
    op: &Op,
    families: &Families,
    shards: u16,
) -> impl Iterator<Item = ShardId> {
    op.hash_slots_among(families).map(move |slot: HashSlot| ShardId::of_slot(slot.number(), shards))
}

/// Returns an operation's first hash slot, and its shard unless it has several.
pub(crate) fn only_shard(op: &Op, families: &Families, shards: u16) -> (u16, Option<ShardId>) {
    let mut slots = op.hash_slots_among(families).map(HashSlot::number);
    let first = slots.next().unwrap_or_default();
    let shard = ShardId::of_slot(first, shards);
    (first, slots.all(|slot| ShardId::of_slot(slot, shards) == shard).then_some(shard))
}

/// The shard whose group executes an operation.
pub(crate) fn first_shard(op: &Op, families: &Families, shards: u16) -> ShardId {
    shards_of(op, families, shards).next().unwrap_or_default()
}

/// Has a transaction's commands encoded by name. In the oldest encoding, they cannot run at a large key, which would be copied.
pub(crate) fn name_commands(op: &mut Op) {
    match op {
        Op::Once { op, .. } => name_commands(op),
        Op::Atomic { ops, .. } => {
            for op in ops {
                if let Op::Redis(call @ RedisCall { form: Form::Readable, .. }) = op {
                    call.form = Form::Named;
                }
            }
        }
        Op::Redis(_) | Op::Fetch { .. } => {}
    }
}

fn whole(op: Op, shards: u16) -> Next {
    let part = op.clone();
    Next::Send(Round { op, shards, method: Method::Whole }.into(), vec![part])
}

fn in_parts(op: Op, shards: u16) -> Next {
    let parts = gather::parts(&op, shards);
    let method = Method::Gather(Box::new(Gather::new(&parts)));
    Next::Send(Round { op, shards, method }.into(), parts.into_iter().map(|part| part.op).collect())
}

fn fetch(op: Op, shards: u16, mut comparison: Comparison) -> Next {
    let parts = comparison.fetches(&op);
    Next::Send(Round { op, shards, method: Method::Compare(comparison) }.into(), parts)
}

impl Spanning {
    /// Chooses how an operation on several shards begins. `is_one_store` says that all groups have feature level 5.
    pub(crate) fn begin(
        &self,
        (op, is_one_store): (Op, bool),
        routes: &Routes,
        shards: u16,
    ) -> Next {
        if bundle::only_reads(&op) {
            let comparison = Comparison::new(&op, routes, shards);
            return fetch(op, shards, comparison);
        }
        let Some(call) = op.call() else { return whole(op, shards) };
        if !call.slots.is_empty() && !op.changes_all_keys() && !op.changes_shared_state() {
            return in_parts(op, shards);
        }
        let mut groups = shards_of(&op, &routes.families, shards).map(|shard| routes.owner(shard));
        let first = groups.next().flatten();
        if op.is_read()
            && (is_one_store || self.is_supported())
            && groups.any(|group| group != first)
        {
            let comparison = Comparison::new(&op, routes, shards);
            drop(groups);
            return fetch(op, shards, comparison);
        }
        drop(groups);
        whole(op, shards)
    }

    /// Waits for the parts of a round, which have consecutive serials from `first`.
    pub(crate) fn insert(&mut self, first: u64, round: Box<Round>) {
        self.rounds.insert(first, round);
    }

    /// Whether the groups are expected to refuse multi-shard operations, so that a retry is
    /// useless.
    pub(crate) fn expects_refusal(&self) -> bool {
        self.support == Support::Lacking
    }

    pub(crate) fn len(&self) -> usize {
        self.rounds.len()
    }

    pub(crate) fn is_supported(&self) -> bool {
        self.support == Support::Present
    }

    /// Whether the only part of a round is the whole operation.
    pub(crate) fn is_whole(&self, first: u64) -> bool {
        self.rounds.get(&first).is_some_and(|round| matches!(round.method, Method::Whole))
    }

    /// Notes the epoch of the families at which a part has read its hash slots.
    pub(crate) fn note_epoch(&mut self, first: u64, epoch: u64) {
        if let Some(Method::Gather(gather)) =
            self.rounds.get_mut(&first).map(|round| &mut round.method)
        {
            gather.epochs.insert(epoch);
        }
    }

    /// Counts the values that a part would bring. Returns whether they are still wanted.
    pub(crate) fn accepts(&mut self, first: u64, bytes: u64) -> bool {
        match self.rounds.get_mut(&first).map(|round| &mut round.method) {
            Some(Method::Compare(comparison)) => comparison.accepts(bytes),
            _ => true,
        }
    }

    /// Records the outcome of a part. Returns the next step once its round is complete.
    pub(crate) fn take(&mut self, first: u64, part: usize, outcome: Outcome) -> Option<Next> {
        let round = self.rounds.get_mut(&first)?;
        let step = match &mut round.method {
            Method::Whole => Step::Finish(outcome),
            Method::Gather(gather) => match gather.take(part, outcome)? {
                _ if gather.has_mixed_epochs() => Step::Check,
                outcome => Step::Finish(outcome),
            },
            Method::Compare(comparison) => {
                comparison.take(part, outcome, &round.op, self.scratch.get_or_insert_default())?
            }
        };
        let Round { op, shards, method } = *self.rounds.remove(&first)?;
        Some(match (step, method) {
            (Step::Finish(Outcome::Done(Reply::Error(KvError::CrossShard))), Method::Whole)
                if gather::is_divisible(&op) =>
            {
                // Changing the shared state needs a higher feature level than loans do.
                if !op.changes_shared_state() {
                    self.support = Support::Lacking;
                }
                in_parts(op, shards)
            }
            (Step::Finish(outcome), method) => {
                if matches!(
                    (&outcome, method),
                    (Outcome::Done(Reply::Redis(_) | Reply::Each(_)), Method::Whole)
                ) {
                    self.support = Support::Present;
                }
                Next::Finish(op, outcome)
            }
            (Step::Check, Method::Compare(comparison)) => fetch(op, shards, comparison),
            (Step::Check, Method::Gather(_)) => in_parts(op, shards),
            (Step::Check | Step::Borrow, _) => whole(op, shards),
        })
    }
}
