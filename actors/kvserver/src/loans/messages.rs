//! The messages between the coordinator of an operation and its lenders. Each is an entry of the receiver's log.

use std::{collections::BTreeMap, fmt, sync::Arc};

use quorate_protocol::{FeatureLevel, GroupId, NodeId, cold::MissingBlock};
use quorate_redis::{RemoteCalls, Stretches};
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use super::{
    claim::{Claim, Job},
    dispatch::{Dispatch, Report, Status},
    shared::SharedState,
};
use crate::{Copies, Key, Need, Op, Reply, Store, encoding::serialize_used};

/// A group and its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The group.
    pub group: GroupId,
    /// The nodes that have its replicas.
    pub nodes: Vec<NodeId>,
}

/// A message about lent keys. It may be lost, repeated or late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LoanMessage(pub(super) Step);

/// A coordinator numbers its loans and operations, and never reuses a number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// The sender's group has this feature level. `are_all_able` says that all groups have it.
    Hello {
        are_all_able: bool,
        is_answer: bool,
        #[serde(default = "first_level", skip_serializing_if = "is_first_level")]
        level: FeatureLevel,
    },
    /// To a lender: lock these keys and send copies. A higher round replaces the claim. The coordinator has
    /// settled all loans of this lender below `settled_below`.
    Lend { loan: u64, round: u32, settled_below: u64, claim: Arc<Claim> },
    /// To the coordinator: the loan waits for other loans, and holds nothing.
    Queued { loan: u64, round: u32 },
    /// To the coordinator: the keys are locked.
    Lent { loan: u64, round: u32, grant: Grant },
    /// To the coordinator: the lender cannot lend keys of these shards now. Each shard comes with
    /// the group to ask instead. For a loan that the lender has accepted, it asks the operation to yield (LOANS-9).
    Elsewhere { loan: u64, round: u32, owners: Vec<(ShardId, Peer)> },
    /// To one lender: execute the operation on its own keys and these copies.
    Execute { loan: u64, attempt: u32, order: Arc<Order> },
    /// To the coordinator: the result of an attempt.
    Executed { loan: u64, attempt: u32, result: Arc<Execution> },
    /// To a lender: store the changes, and unlock the keys.
    Return { loan: u64, settled_below: u64, effect: Arc<Effect> },
    /// To the coordinator: the lender has ended the loan.
    Returned { loan: u64 },
    /// From the coordinator to itself: an operation has paused long enough.
    Resume { operation: u64, detours: u32 },
    /// From the coordinator to itself: an operation has waited too long.
    Abort { operation: u64 },
    /// From a sequencer to a group.
    Dispatch(Arc<Dispatch>),
    /// From a group to a sequencer.
    Report(Report),
    /// From a sequencer to itself: a report is overdue.
    Stalled { batch: u64 },
    /// From a group to itself: the queue in front of a reservation has stopped moving.
    Stuck { sequencer: GroupId, dispatch: u64 },
    /// From a lender to itself: a loan for a read may have lasted too long. Requires feature level 14.
    Lapse { coordinator: GroupId, loan: u64 },
}

fn first_level() -> FeatureLevel {
    super::LOANS
}

fn is_first_level(level: &FeatureLevel) -> bool {
    *level == super::LOANS
}

/// The data that a lender sends when it grants a loan.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Grant {
    /// The copies, or `None` if they exceed one message or the lender does not rest as the claim demands.
    pub(super) copies: Option<Arc<Copies>>,
    /// Whether the lender is at its memory limit.
    pub(super) is_full: bool,
    /// For a claim on the whole store: the lender's shards. `neighbours` lists the groups that it
    /// is migrating shards to or from.
    pub(super) shards: Vec<ShardId>,
    pub(super) neighbours: Vec<Peer>,
    /// How often the lender's shards were split.
    #[serde(default)]
    pub(super) splits: u8,
    /// The size of the copies, if they exceed the claim's limit and are left out. One above 0 requires feature level 6.
    #[serde(default)]
    pub(super) withheld_bytes: u64,
    /// Whether the lender's disks are full. Requires feature level 14.
    #[serde(default)]
    pub(super) is_disk_full: bool,
}

serialize_used!(Grant {
    copies, is_full, shards, neighbours;
    splits if *splits > 0,
    withheld_bytes if *withheld_bytes > 0,
    is_disk_full if *is_disk_full,
});

/// An operation with the copies of all other lenders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) job: Job,
    pub(super) copies: Vec<Arc<Copies>>,
    /// Whether the copies include every key of the other groups.
    pub(super) is_listed: bool,
}

/// The result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Execution {
    /// The operation is committed.
    Done {
        reply: Reply,
        changes: Copies,
        moves_deadlines: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shared: Option<SharedState>,
    },
    /// The attempt was undone, because it accessed keys that were neither local nor borrowed.
    Incomplete(Needs),
    /// The attempt was undone, because its changes exceed one message. Or the families may not change.
    TooLarge,
}

/// What an attempt has accessed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Needs {
    pub(super) keys: BTreeMap<Key, Need>,
    pub(super) is_about_all: bool,
    #[serde(default)]
    pub(super) calls: RemoteCalls,
    #[serde(default)]
    pub(super) stretches: Option<Stretches>,
}

serialize_used!(Needs {
    keys, is_about_all;
    calls if !calls.is_empty(),
    stretches if stretches.is_some(),
});

impl Needs {
    pub(super) fn weight(&self) -> usize {
        self.keys.keys().map(|key| key.len() + 16).sum::<usize>()
            + self.calls.weight()
            + self.stretches.as_ref().map_or(0, Stretches::weight)
    }
}

/// The effect of a committed operation on one lender. It is empty after an abort.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Effect {
    pub(super) changes: Copies,
    /// Whether a deadline may come from another group's key.
    pub(super) moves_deadlines: bool,
    /// A job that each group does on its own keys.
    pub(super) job: Option<Job>,
    /// The users, functions and settings, if the operation has changed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shared: Option<SharedState>,
}

impl Effect {
    pub(super) fn weight(&self) -> usize {
        self.changes.weight() + self.shared.as_ref().map_or(0, SharedState::weight)
    }
}

/// Identifies a message and its repetitions between two groups.
pub(super) type StepId = (&'static str, u64, u32);

impl Step {
    pub(super) fn id(&self) -> StepId {
        match *self {
            Step::Hello { is_answer, level, .. } => ("hello", level.0.into(), is_answer.into()),
            Step::Lend { loan, round, .. } => ("lend", loan, round),
            Step::Queued { loan, round } => ("queued", loan, round),
            Step::Lent { loan, round, .. } => ("lent", loan, round),
            Step::Elsewhere { loan, round, .. } => ("elsewhere", loan, round),
            Step::Execute { loan, attempt, .. } => ("execute", loan, attempt),
            Step::Executed { loan, attempt, .. } => ("executed", loan, attempt),
            Step::Return { loan, .. } => ("return", loan, 0),
            Step::Returned { loan } => ("returned", loan, 0),
            Step::Resume { operation, detours } => ("resume", operation, detours),
            Step::Abort { operation } => ("abort", operation, 0),
            Step::Dispatch(ref dispatch) => ("dispatch", dispatch.number, 0),
            Step::Report(Report { number, ref status, .. }) => {
                let stage = match status {
                    Status::Queued => 1,
                    Status::Stuck(_) => 2,
                    _ => 0,
                };
                ("report", number, stage)
            }
            Step::Stuck { sequencer, dispatch } => ("stuck", dispatch, sequencer.0),
            Step::Lapse { coordinator, loan } => ("lapse", loan, coordinator.0),
            Step::Stalled { batch } => ("stalled", batch, 0),
        }
    }
}

impl Order {
    pub(super) fn weight(&self) -> usize {
        self.job.weight() + self.copies.iter().map(|copies| copies.weight()).sum::<usize>()
    }
}

impl LoanMessage {
    /// The approximate size in bytes.
    pub(crate) fn weight(&self) -> usize {
        match &self.0 {
            Step::Lend { claim, .. } => claim.weight(),
            Step::Lent { grant, .. } => grant.copies.as_ref().map_or(0, |copies| copies.weight()),
            Step::Execute { order, .. } => order.weight(),
            Step::Executed { result, .. } => match &**result {
                Execution::Done { reply, changes, shared, .. } => {
                    reply.weight()
                        + changes.weight()
                        + shared.as_ref().map_or(0, SharedState::weight)
                }
                Execution::Incomplete(needs) => needs.weight(),
                Execution::TooLarge => 0,
            },
            Step::Return { effect, .. } => effect.weight(),
            Step::Dispatch(dispatch) => dispatch.weight(),
            Step::Report(report) => report.weight(),
            _ => 0,
        }
    }

    /// Adds the cold blocks that its receiver will read. A muted one makes no copies.
    pub(crate) fn find_missing(
        &self,
        store: &mut Store,
        is_muted: bool,
        blocks: &mut Vec<MissingBlock>,
    ) {
        match &self.0 {
            Step::Lend { claim, .. } if !is_muted => {
                claim
                    .keys
                    .iter()
                    .for_each(|(key, need)| store.find_missing_for_loan(key, *need, blocks));
                claim.calls.commands().for_each(|call| _ = store.find_missing(&call, blocks));
            }
            Step::Execute { order, .. } => {
                let calls = order.job.op().into_iter().flat_map(Op::calls);
                calls.for_each(|call| _ = store.find_missing(call, blocks));
            }
            Step::Dispatch(dispatch) => {
                let level = store.level();
                for op in dispatch.shares.iter().flat_map(|share| share.commands(level)) {
                    op.calls().for_each(|call| _ = store.find_missing(call, blocks));
                }
            }
            _ => {}
        }
    }

    /// Identifies a message that executes an operation or ends a loan. Returns `None` for all others.
    pub(crate) fn finishing_id(&self) -> Option<(&'static str, u64, u32)> {
        use Step::{Dispatch, Execute, Executed, Return, Returned};
        matches!(
            self.0,
            Execute { .. } | Executed { .. } | Return { .. } | Returned { .. } | Dispatch(_)
        )
        .then(|| self.0.id())
    }

    /// Whether it has a field of feature level 14.
    pub(crate) fn is_newest(&self) -> bool {
        match &self.0 {
            Step::Lent { grant: Grant { is_disk_full, .. }, .. }
            | Step::Report(Report { is_disk_full, .. }) => *is_disk_full,
            Step::Lend { claim, .. } => claim.lapses,
            _ => false,
        }
    }

    /// Leaves those fields out, for a receiver that cannot decode them.
    pub(crate) fn omit_newest(&mut self) {
        match &mut self.0 {
            Step::Lent { grant: Grant { is_disk_full, .. }, .. }
            | Step::Report(Report { is_disk_full, .. }) => *is_disk_full = false,
            Step::Lend { claim, .. } if claim.lapses => Arc::make_mut(claim).lapses = false,
            _ => {}
        }
    }

    /// Whether the message aborts an operation that has waited too long.
    pub fn is_abort(&self) -> bool {
        matches!(self.0, Step::Abort { .. })
    }
}

impl fmt::Display for LoanMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, number, round) = self.0.id();
        write!(f, "{kind} {number}.{round}")
    }
}

/// A message and its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The receiving group. A message from a group to itself names no nodes.
    pub to: Peer,
    /// The message.
    pub message: LoanMessage,
    /// Whether the message answers a repeated request. The first answer was then probably lost.
    pub(super) is_repeated: bool,
    /// The bytes that its operation moves. Large operations get more time.
    pub(super) bytes: usize,
    /// Whether that operation waits for its turn.
    pub(super) awaits_turn: bool,
    /// Its attempts so far, if it has needed many.
    pub(super) progress: Option<u32>,
    /// If it may wait long behind other operations: the groups that those may need.
    pub(super) awaited_groups: Option<Arc<[Peer]>>,
}

impl Envelope {
    pub(super) fn new(to: &Peer, step: Step) -> Envelope {
        Envelope {
            to: to.clone(),
            message: LoanMessage(step),
            is_repeated: false,
            bytes: 0,
            awaits_turn: false,
            progress: None,
            awaited_groups: None,
        }
    }
}
