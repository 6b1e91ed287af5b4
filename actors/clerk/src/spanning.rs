//! Multi-shard operations. Each goes either whole to one group, or in parts to its shards.

use std::{collections::BTreeMap, time::Duration};

use quorate_kvserver::{
    Division, HashSlot, JoinError, KvError, Op, Probing, Progress, RedisCall, Reply, Store,
    Watched, are_divisible, divide,
};
use quorate_protocol::{GroupId, families::Families};
use quorate_shardmaster::ShardId;

use crate::{
    bundle,
    compare::{Comparison, Step},
    gather::{self, Gather},
    messages::{Outcome, Refusal},
    routes::Routes,
};

/// How long a clerk does without the sequencer, once a group has yet to hear that all have one.
const SEQUENCER_PAUSE: Duration = Duration::from_secs(1);

/// How the outcomes of an operation's parts are combined.
enum Method {
    /// The only part is the whole operation. The group of its first key borrows the others.
    Whole,
    /// The only part is a transaction of the operation's commands, with an anchor.
    Anchored,
    /// The only part has the operation's shares, for the sequencer.
    Sequenced(Division),
    /// The parts are reads at its groups that may be down. It would lock the keys of the others while it waits for those.
    Trial(Box<Gather>),
    Gather(Box<Gather>),
    Compare(Comparison),
    /// The parts probe the groups for a search. Their outcomes are collected here.
    Search(Probing, Vec<Option<Outcome>>),
}

/// An operation whose parts are under way.
pub(crate) struct Round {
    op: Op,
    shards: u16,
    method: Method,
    /// For a read that may need the sequencer.
    anchor: Option<Watched>,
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
    /// Earlier operations get no anchor, because a group has not known their shares.
    pub(crate) lacks_sequencer_until: Duration,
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

/// Whether an operation has keys in several groups.
pub(crate) fn spans_groups(op: &Op, routes: &Routes, shards: u16) -> bool {
    let mut groups = shards_of(op, &routes.families, shards).map(|shard| routes.owner(shard));
    let first = groups.next().flatten();
    groups.any(|group| group != first)
}

/// The shard whose group executes an operation.
pub(crate) fn first_shard(op: &Op, families: &Families, shards: u16) -> ShardId {
    shards_of(op, families, shards).next().unwrap_or_default()
}

/// Sends an operation to the sequencer if it can, or else to the group of its first key. Sessions reach a batch only in a
/// joint write, so a bundle with one is rejected.
pub(crate) fn whole(op: Op, (routes, shards): (&Routes, u16), anchor: Option<Watched>) -> Next {
    if bundle::needs_batch(&op) {
        return Next::Finish(op, Outcome::Refused(Refusal::KeysUnavailable));
    }
    let may_divide = || !bundle::has_session(&op) && are_divisible(bundle::commands(&op));
    let (method, part) = match anchor.filter(|_| may_divide()) {
        Some(anchor) => {
            let group = |slot| routes.group(ShardId::of_slot(slot, shards)).unwrap_or_default();
            let (part, division) = divide((&op, anchor), &routes.families, group);
            (Method::Sequenced(division), part)
        }
        None => (Method::Whole, op.clone()),
    };
    Next::Send(Round { op, shards, method, anchor: None }.into(), vec![part])
}

/// The hash tag of a substitute for the group of the first shard, if an operation needs that only because it names no key. Any
/// group can run its scripts, and borrows the keys that they then use.
pub(crate) fn substitute_for(op: &Op, routes: &Routes, shards: u16) -> Option<[u8; 1]> {
    // A client's session is in one shard only.
    let runs_anywhere = shards > 1
        && op.keys().next().is_none()
        && op.slots().next().is_none()
        && op.calls().any(RedisCall::is_script)
        && !op.changes_shared_state()
        && !bundle::has_session(op);
    runs_anywhere.then(|| routes.substitute_tag(ShardId(0), shards))?
}

/// Sends an operation without keys to the group of an anchor.
pub(crate) fn anchored(op: Op, anchor: Watched, shards: u16) -> Next {
    let part = Op::Atomic { conditions: vec![anchor], ops: bundle::commands(&op).to_vec() };
    Next::Send(Round { op, shards, method: Method::Anchored, anchor: None }.into(), vec![part])
}

/// Converts the outcome of a transaction that has an operation's commands.
fn of_commands(op: &Op, outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Done(Reply::Each(mut only)) if op.call().is_some() => {
            only.pop().map_or(Outcome::Unknown, Outcome::Done)
        }
        Outcome::Unknown if op.is_read() => Outcome::Refused(Refusal::NoQuorum),
        outcome => outcome,
    }
}

/// Converts the outcome of an operation's shares. Returns `None` if the groups have no sequencer.
fn joined(op: &Op, division: &Division, outcome: Outcome) -> Option<Outcome> {
    let outcome = match outcome {
        Outcome::Done(Reply::Each(replies)) => match division.join(replies) {
            Ok(replies) => Outcome::Done(Reply::Each(replies)),
            Err(JoinError::Unreadable) => Outcome::Unknown,
            Err(JoinError::NoSequencer) => return None,
        },
        outcome => outcome,
    };
    Some(of_commands(op, outcome))
}

/// The groups that an operation locks, each with one of its shards.
pub(crate) fn locked_groups(op: &Op, routes: &Routes, shards: u16) -> BTreeMap<GroupId, ShardId> {
    let all = (0..if op.sums_all_keys() { shards } else { 0 }).map(ShardId);
    let locked = shards_of(op, &routes.families, shards).chain(all);
    locked.filter_map(|shard| Some((routes.group(shard)?, shard))).collect()
}

/// Like [`whole`], after a read at each of its groups that has not answered lately.
fn after_trials(op: Op, (routes, shards): (&Routes, u16), anchor: Option<Watched>) -> Next {
    let groups = routes.has_doubts().then(|| locked_groups(&op, routes, shards));
    let doubted = groups.into_iter().flatten().filter(|(group, _)| !routes.answers(Some(*group)));
    let slots = doubted.map(|(_, shard)| *shard.slots(shards).start());
    let trials = Vec::from_iter(slots.map(|slot| Op::count((slot, slot))));
    if trials.is_empty() {
        return whole(op, (routes, shards), anchor);
    }
    let method = Method::Trial(Box::new(Gather::new(&trials)));
    Next::Send(Round { op, shards, method, anchor }.into(), trials)
}

fn in_parts(op: Op, shards: u16) -> Next {
    let parts = gather::parts(&op, shards);
    let method = Method::Gather(Box::new(Gather::new(&parts)));
    Next::Send(Round { op, shards, method, anchor: None }.into(), parts)
}

fn first_probes(call: &RedisCall, (routes, shards): (&Routes, u16)) -> (Probing, Vec<RedisCall>) {
    let first_slot = |shard: ShardId| (routes.group(shard), *shard.slots(shards).start());
    let slots = BTreeMap::from_iter((0..shards).rev().map(ShardId).map(first_slot));
    Probing::new(call, slots.into_values().collect())
}

fn probe(op: Op, shards: u16, probing: Probing, probes: Vec<RedisCall>) -> Next {
    let method = Method::Search(probing, vec![None; probes.len()]);
    Next::Send(
        Round { op, shards, method, anchor: None }.into(),
        probes.into_iter().map(Op::Redis).collect(),
    )
}

/// Takes the next step of a search, once all groups have answered.
fn search_on(
    op: Op,
    (routes, shards): (&Routes, u16),
    mut probing: Probing,
    outcomes: Vec<Option<Outcome>>,
) -> Next {
    let mut answers = vec![];
    for outcome in outcomes.into_iter().flatten() {
        match outcome {
            Outcome::Done(Reply::Redis(answer)) => answers.push(answer),
            failure => return Next::Finish(op, failure),
        }
    }
    match op.call().map(|call| probing.take(call, answers)) {
        Some(Progress::Probe(probes)) => probe(op, shards, probing, probes),
        Some(Progress::Reply(reply)) => Next::Finish(op, Outcome::Done(Reply::Redis(reply))),
        _ => whole(op, (routes, shards), None),
    }
}

pub(crate) fn fetch(
    op: Op,
    shards: u16,
    mut comparison: Comparison,
    anchor: Option<Watched>,
) -> Next {
    let parts = comparison.fetches(&op);
    Next::Send(Round { op, shards, method: Method::Compare(comparison), anchor }.into(), parts)
}

impl Spanning {
    /// Chooses how an operation on several shards begins.
    pub(crate) fn begin(
        &self,
        op: Op,
        anchor: Option<Watched>,
        (routes, shards): (&Routes, u16),
    ) -> Next {
        if let Some(call) = op.call().filter(|call| call.is_search()) {
            let (probing, probes) = first_probes(call, (routes, shards));
            return probe(op, shards, probing, probes);
        }
        if op.call().is_some_and(|call| !call.slots.is_empty()) {
            if op.sums_all_keys() {
                return after_trials(op, (routes, shards), None);
            }
            return match op.changes_all_keys() || op.changes_shared_state() {
                true => whole(op, (routes, shards), None),
                false => in_parts(op, shards),
            };
        }
        let spans = spans_groups(&op, routes, shards);
        // An operation of one group never depends on the sequencer's.
        let anchor = anchor.filter(|_| spans);
        if bundle::only_reads(&op) || op.is_read() && spans {
            let comparison = Comparison::new(&op, routes, shards);
            return fetch(op, shards, comparison, anchor);
        }
        match spans {
            true => after_trials(op, (routes, shards), anchor),
            false => whole(op, (routes, shards), anchor),
        }
    }

    /// Waits for the parts of a round, which have consecutive serials from `first`.
    pub(crate) fn insert(&mut self, first: u64, round: Box<Round>) {
        self.rounds.insert(first, round);
    }

    pub(crate) fn len(&self) -> usize {
        self.rounds.len()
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

    /// Records the outcome of a part, of an operation that began at `since`. Returns the next step once its round is complete.
    pub(crate) fn take(
        &mut self,
        (first, part, since): (u64, usize, Duration),
        outcome: Outcome,
        routes: &Routes,
    ) -> Option<Next> {
        let round = self.rounds.get_mut(&first)?;
        let step = match &mut round.method {
            Method::Whole => Step::Finish(outcome),
            Method::Anchored => Step::Finish(of_commands(&round.op, outcome)),
            // The sequencer's own disk may be the only full one.
            Method::Sequenced(_) if outcome == Outcome::Refused(Refusal::DiskFull) => Step::Borrow,
            Method::Sequenced(division) => {
                let outcome = joined(&round.op, division, outcome);
                if outcome.is_none() {
                    self.lacks_sequencer_until = since + SEQUENCER_PAUSE;
                }
                outcome.map_or(Step::Borrow, Step::Finish)
            }
            Method::Trial(gather) => match gather.take(part, outcome)? {
                Outcome::Done(_) => Step::Borrow,
                _ => Step::Finish(Outcome::Refused(Refusal::KeysUnavailable)),
            },
            Method::Gather(gather) => match gather.take(part, outcome)? {
                _ if gather.has_mixed_epochs() => Step::Check,
                outcome => Step::Finish(outcome),
            },
            Method::Search(_, outcomes) => {
                outcomes[part] = Some(outcome);
                outcomes.iter().all(Option::is_some).then_some(Step::Check)?
            }
            Method::Compare(comparison) => {
                comparison.take(part, outcome, &round.op, self.scratch.get_or_insert_default())?
            }
        };
        let Round { op, shards, method, anchor } = *self.rounds.remove(&first)?;
        Some(match (step, method) {
            // A lock on all keys has little patience, since others queue behind it. The search has the rest of its deadline.
            (Step::Finish(Outcome::Refused(Refusal::KeysUnavailable)), Method::Whole)
                if let Some(call) = op.call().filter(|call| call.is_search()) =>
            {
                let (probing, probes) = first_probes(call, (routes, shards));
                probe(op, shards, probing, probes)
            }
            (
                Step::Finish(Outcome::Done(Reply::Error(KvError::TooMuchToBorrow))),
                Method::Whole,
            ) if op.sums_all_keys() => in_parts(op, shards),
            (Step::Finish(outcome), _) => Next::Finish(op, outcome),
            (Step::Check, Method::Compare(comparison)) => fetch(op, shards, comparison, anchor),
            (Step::Check, Method::Search(probing, outcomes)) => {
                search_on(op, (routes, shards), probing, outcomes)
            }
            (Step::Check, Method::Gather(_)) => in_parts(op, shards),
            (Step::Check | Step::Borrow, _) => whole(op, (routes, shards), anchor),
        })
    }
}
