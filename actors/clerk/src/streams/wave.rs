//! Waves: the operations of a stream that may be in flight together.
//!
//! The routes may be stale, so order does not rest on them. Each write names its predecessor, and the servers check
//! that. Reads count only if one server answers them in order.

use quorate_kvserver::Op;
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::ShardId;

use super::Conditions;
use crate::{
    limits::SPREAD_WRITES_MAX,
    messages::{Outbound, Outcome},
    spanning::{only_shard, shards_of, substitute_for},
    submission::{Completion, Server, Submission},
};

/// The rounds of an operation on several groups.
const LOAN_ROUNDS: usize = 3;
/// The smallest window after reads had to be repeated.
const WINDOW_MIN: usize = 16;

/// Where an operation on one group goes.
#[derive(Clone, Copy)]
pub(super) struct Target {
    group: GroupId,
    /// `None` for several shards.
    shard: Option<ShardId>,
    is_read: bool,
}

impl Target {
    /// Returns `None` for an operation that may involve several groups or requests.
    pub(super) fn of(op: &Op, conditions: &Conditions<'_>) -> Option<Target> {
        let (routes, is_read) = (conditions.routes, op.is_read());
        let shards = routes.shards()?;
        if substitute_for(op, routes, shards).is_some() {
            return None;
        }
        let shard =
            if shards == 1 { Some(ShardId(0)) } else { only_shard(op, &routes.families, shards).1 };
        if let Some(only) = shard {
            return Some(Target { group: routes.group(only)?, shard, is_read });
        }
        let mut groups = shards_of(op, &routes.families, shards).map(|shard| routes.group(shard));
        let group = groups.next()??;
        let is_whole = op.slots().next().is_none();
        (is_whole && groups.all(|other| other == Some(group))).then_some(Target {
            group,
            shard,
            is_read,
        })
    }

    /// The target of a wave with both operations, if they can share one.
    fn merge(one: Option<Target>, other: Option<Target>) -> Option<Target> {
        let (one, other) = (one?, other?);
        let shard = one.shard.filter(|_| one.shard == other.shard);
        ((one.group, one.is_read) == (other.group, other.is_read))
            .then_some(Target { shard, ..one })
    }
}

/// Yields once for each round of consensus that operations with these targets need as waves.
pub(super) fn rounds(targets: impl Iterator<Item = Option<Target>>) -> impl Iterator<Item = ()> {
    let mut last = None;
    targets.flat_map(move |next| {
        let is_new = Target::merge(std::mem::replace(&mut last, next), next).is_none();
        std::iter::repeat_n((), if next.is_some() { usize::from(is_new) } else { LOAN_ROUNDS })
    })
}

/// A wave in flight.
pub(super) struct Wave<U> {
    target: Option<Target>,
    started: u64,
    in_flight: usize,
    /// The number of reads that were answered in order, and the server that answered them.
    in_order: u64,
    server: Option<Server>,
    /// The reads that may have overtaken another.
    repeats: Vec<Submission<U>>,
}

impl<U: PartialEq> Wave<U> {
    pub(super) fn new() -> Self {
        Wave { target: None, started: 0, in_flight: 0, in_order: 0, server: None, repeats: vec![] }
    }

    /// Adds an operation if it fits, and returns its position. The first one always fits.
    pub(super) fn admit(&mut self, mut target: Option<Target>, window: usize) -> Option<u64> {
        if self.started > 0 {
            let merged = Target::merge(self.target, target)?;
            let is_spread = merged.shard.is_none() && !merged.is_read;
            let most = if is_spread { window.min(SPREAD_WRITES_MAX) } else { window };
            if self.in_flight >= most || !self.repeats.is_empty() {
                return None;
            }
            target = Some(merged);
        }
        self.target = target;
        self.in_flight += 1;
        self.started += 1;
        Some(self.started - 1)
    }

    /// Reports an outcome that is in order. If that ends the wave, returns the reads to repeat.
    pub(super) fn complete<A>(
        &mut self,
        Completion { submission, outcome, server }: Completion<U>,
        sends: &mut Vec<Outbound<U, A>>,
    ) -> Option<Vec<Submission<U>>> {
        let is_checked = submission.op.is_read()
            && matches!(outcome, Outcome::Done(_))
            && !is_planted(Bug::ReadsOvertakeEachOther);
        let is_next = submission.header.position == self.in_order
            && (self.in_order == 0 || server.is_some() && server == self.server);
        if is_checked && !is_next {
            self.repeats.push(submission);
        } else {
            if is_next {
                (self.in_order, self.server) = (self.in_order + 1, server);
            }
            submission.header.report(outcome, sends);
        }
        self.in_flight -= 1;
        (self.in_flight == 0).then(|| {
            self.repeats.sort_by_key(|read| read.header.position);
            std::mem::take(&mut self.repeats)
        })
    }

    /// A window that keeps the repeated reads in proportion to the useful ones.
    pub(super) fn next_window(&self) -> usize {
        match (self.in_order, self.server) {
            // The first read was slow or long. Further such reads would all be repeated.
            (1, None) => 1,
            (in_order, _) => WINDOW_MIN + 2 * in_order as usize,
        }
    }
}
