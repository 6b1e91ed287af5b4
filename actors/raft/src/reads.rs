//! Read barriers on the leader (section 8). The leader records its commit index and sends a
//! heartbeat round. A read is linearizable once a majority has acknowledged the round and that
//! index is applied.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::{
    NodeId,
    log::{Index, ProposalId},
};

/// Barriers that one round answers.
#[derive(Clone, Debug)]
struct ReadRound {
    round: u64,
    from: Index,
    barriers: BTreeMap<(NodeId, u64), u64>,
}

/// Pending read barriers: the latest one for each node and rsm epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadBarriers {
    pending: BTreeMap<(NodeId, u64), u64>,
    rounds: VecDeque<ReadRound>,
}

impl ReadBarriers {
    pub(crate) fn add(&mut self, node: NodeId, id: ProposalId) {
        let seq = self.pending.entry((node, id.life)).or_default();
        *seq = id.seq.max(*seq);
    }

    /// Whether barriers are waiting for a round and another round may start.
    pub(crate) fn want_round(&self, rounds_max: usize) -> bool {
        !self.pending.is_empty() && self.rounds.len() < rounds_max
    }

    /// Assigns the waiting barriers to `round`. Their reads wait for all entries before `from`.
    pub(crate) fn begin(&mut self, round: u64, from: Index) {
        let barriers = std::mem::take(&mut self.pending);
        self.rounds.push_back(ReadRound { round, from, barriers });
    }

    /// The oldest unconfirmed round.
    pub(crate) fn first_round(&self) -> Option<u64> {
        self.rounds.front().map(|read| read.round)
    }

    /// Removes the oldest round after a majority has acknowledged it. Returns its `from` index and
    /// its barriers.
    pub(crate) fn take_first(&mut self) -> Option<(Index, impl Iterator<Item = ProposalId>)> {
        let ReadRound { from, barriers, .. } = self.rounds.pop_front()?;
        let ids =
            barriers.into_iter().map(|((node, epoch), seq)| ProposalId { node, life: epoch, seq });
        Some((from, ids))
    }
}
