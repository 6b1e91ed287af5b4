//! Applies the [`lineage`](crate::lineage) rules to the links and persists their state.

use std::{cell::RefCell, collections::BTreeSet, pin::Pin, sync::Arc, time::Duration};

use quorate_protocol::{Member, Name, NodeId};
use quorate_runtime::Sender;
use tokio::sync::Notify;

use crate::lineage::{Groups, History, Lineage, Mismatch};

/// Interval for reporting the commit count on idle links and for saving the peers' counts.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Asks the node's replicas. The answer is `None` if one of them has lost the question.
pub type AskGroups = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Option<Groups>>>> + Send + Sync>;

/// Why a node must stop serving until an operator has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// A node of another cluster, at this address, expects a member here. This node has never had a peer.
    Claimed(std::net::IpAddr),
    /// LINEAGE-6.
    Forked {
        /// The node that has the longer history.
        witness: NodeId,
        /// The node that runs on an older copy.
        outdated: NodeId,
    },
}

/// The inputs for detecting copied data directories.
pub struct CopyCheck {
    /// The lineage as stored on disk, including the current run.
    pub lineage: Lineage,
    /// Counts the durable commits of this node's journals.
    pub commits: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Starts saving the lineage file. Returns false if it cannot start now.
    pub save: Arc<dyn Fn(Vec<u8>) -> bool + Send + Sync>,
    /// Receives the reason when a majority permanently rejects this node's directory.
    pub expelled: Sender<String>,
    /// The node's groups, for a copy that waits.
    pub groups: AskGroups,
    /// Is told when this directory has waited as a copy, and its peers have confirmed it.
    pub confirmed: Sender<()>,
    /// Receives the reasons to halt.
    pub halted: Sender<Halt>,
}

/// The state of copy detection. Without a `CopyCheck`, the node detects none.
pub(crate) struct Copies {
    check: Option<RefCell<CopyCheck>>,
    saved: RefCell<Vec<u8>>,
    reached: Notify,
}

impl Copies {
    pub(crate) fn new(check: Option<CopyCheck>) -> Copies {
        let saved = check.as_ref().map(|check| check.lineage.encode()).unwrap_or_default();
        Copies { check: check.map(RefCell::new), saved: saved.into(), reached: Notify::new() }
    }

    fn with<T>(&self, act: impl FnOnce(&mut CopyCheck) -> T) -> Option<T> {
        self.check.as_ref().map(|check| act(&mut check.borrow_mut()))
    }

    pub(crate) fn history(&self) -> Option<History> {
        self.with(|check| check.lineage.history())
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.with(|check| check.lineage.is_copy()).unwrap_or(false)
    }

    pub(crate) async fn groups(&self) -> Option<Groups> {
        self.with(|check| (check.groups)())?.await
    }

    pub(crate) fn check_past(&self, member: Member, history: &History) -> Result<(), Mismatch> {
        self.with(|check| check.lineage.check_past(member, history)).unwrap_or(Ok(()))
    }

    pub(crate) fn on_answered(&self, peer: NodeId, answer: Option<History>) {
        self.with(|check| check.lineage.on_answered(peer, answer));
    }

    /// Ends the wait of a copy, if the answers of its `peers` suffice.
    pub(crate) async fn confirm(&self, me: Name, peers: &BTreeSet<NodeId>) {
        let Some(own) = self.groups().await else { return };
        let own = Vec::from_iter(own.into_iter().map(|(group, _)| group));
        self.with(|check| {
            if check.lineage.is_copy() && check.lineage.confirm(&own, peers) {
                check.confirmed.send(me, ());
            }
        });
    }

    pub(crate) fn on_needed(&self, member: Member, history: &History) {
        self.with(|check| check.lineage.on_needed(member, history));
    }

    pub(crate) fn outdated_by(&self, me: Member, witness: (Member, &History)) -> Option<NodeId> {
        self.with(|check| check.lineage.outdated_by(me, witness))?
    }

    pub(crate) fn halt(&self, me: Name, why: Halt) {
        self.with(|check| check.halted.send(me, why));
    }

    pub(crate) fn commits(&self) -> u64 {
        self.with(|check| (check.commits)()).unwrap_or(0)
    }

    pub(crate) fn on_reached(
        &self,
        member: Member,
        history: Option<&History>,
    ) -> Result<(), Mismatch> {
        self.reached.notify_waiters();
        self.with(|check| check.lineage.on_reached(member, history)).unwrap_or(Ok(()))
    }

    pub(crate) fn on_called(
        &self,
        member: Member,
        history: Option<&History>,
    ) -> Result<(), Mismatch> {
        self.with(|check| check.lineage.on_called(member, history)).unwrap_or(Ok(()))?;
        self.save();
        Ok(())
    }

    /// Waits until a process has answered at the address of any node.
    pub(crate) async fn next_reached(&self) {
        self.reached.notified().await;
    }

    pub(crate) fn on_commits(&self, member: Member, commits: u64) {
        self.with(|check| check.lineage.on_commits(member, commits));
    }

    pub(crate) fn is_one_sided(&self, node: NodeId) -> bool {
        self.with(|check| check.lineage.is_one_sided(node)).unwrap_or(false)
    }

    pub(crate) fn on_expelled(&self, me: Name, reason: String) {
        self.with(|check| check.expelled.send(me, reason));
    }

    /// Saves the lineage if it has changed.
    pub(crate) fn save(&self) {
        self.with(|check| {
            let bytes = check.lineage.encode();
            if *self.saved.borrow() != bytes && (check.save)(bytes.clone()) {
                self.saved.replace(bytes);
            }
        });
    }
}
