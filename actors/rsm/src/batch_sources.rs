//! Deduplicates batches by origin: a node and one epoch of its rsm. An origin's batches are applied
//! in order, each once.
//!
//! An engine may choose a batch twice, and two batches of one origin in the wrong order (when a
//! leader dies between them). A replica applies a batch only if it is the next one of its origin;
//! this is part of the replicated state, so all of them agree. An origin that sees its own batch
//! skipped begins a new epoch and proposes its pending batches again, in order.
//!
//! Batches that are proposed at most once use separate epochs. Any of them may be lost, so such a
//! batch is applied if it is newer than all applied batches of its epoch.

use std::collections::BTreeMap;

use quorate_protocol::{NodeId, log::ProposalId};
use serde::{Deserialize, Serialize};

use crate::sessions::EXPIRY_MS;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Origin {
    last_seq: u64,
    last_ms: u64,
}

/// Every rsm epoch that has proposed within the last hour of log time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origins {
    #[serde(rename = "lives")]
    epochs: BTreeMap<(NodeId, u64), Origin>,
    swept_ms: u64,
}

impl Origins {
    /// The sequence number of an epoch's last applied batch, or 0 if none.
    pub(crate) fn last_seq(&self, node: NodeId, epoch: u64) -> u64 {
        self.epochs.get(&(node, epoch)).map_or(0, |origin| origin.last_seq)
    }

    /// Returns whether a batch is the next one of its origin, and if so marks it as applied. With
    /// `once`, any later batch qualifies.
    pub(crate) fn admit(&mut self, id: ProposalId, once: bool, time_ms: u64) -> bool {
        let new = || Origin { last_seq: 0, last_ms: time_ms };
        let origin = self.epochs.entry((id.node, id.life)).or_insert_with(new);
        let due = origin.last_seq + 1;
        let next = if once { id.seq >= due } else { id.seq == due };
        if next {
            *origin = Origin { last_seq: id.seq, last_ms: time_ms };
        }
        if time_ms.saturating_sub(self.swept_ms) >= EXPIRY_MS / 60 {
            self.swept_ms = time_ms;
            self.epochs.retain(|_, origin| time_ms.saturating_sub(origin.last_ms) < EXPIRY_MS);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(epoch: u64, seq: u64) -> ProposalId {
        ProposalId { node: NodeId(1), life: epoch, seq }
    }

    #[test]
    fn batches_of_one_origin_are_applied_once_and_in_order() {
        let mut origins = Origins::default();
        assert!(!origins.admit(id(7, 2), false, 0), "the first has not come");
        assert!(origins.admit(id(7, 1), false, 0));
        assert!(!origins.admit(id(7, 1), false, 0), "again");
        assert!(!origins.admit(id(7, 3), false, 0), "one is left out");
        assert!(origins.admit(id(8, 1), false, 0), "another epoch");
        assert!(origins.admit(id(7, 2), false, 0));
    }

    #[test]
    fn offered_batches_may_leave_gaps_but_never_apply_out_of_order() {
        let mut origins = Origins::default();
        assert!(origins.admit(id(7, 2), true, 0), "the first is never chosen");
        assert!(!origins.admit(id(7, 1), true, 0), "or too late");
        assert!(!origins.admit(id(7, 2), true, 0), "again");
        assert!(origins.admit(id(7, 5), true, 0));
    }

    #[test]
    fn expired_origin_cannot_continue_its_batch_sequence() {
        let mut origins = Origins::default();
        assert!(origins.admit(id(7, 1), false, 0));
        assert!(origins.admit(id(8, 1), false, 2 * EXPIRY_MS));
        assert!(!origins.admit(id(7, 2), false, 2 * EXPIRY_MS));
        assert!(origins.admit(id(9, 1), false, 2 * EXPIRY_MS));
    }
}
