//! Raises the group's feature level when all its members support a higher one.
//!
//! Until then, nodes report their supported level once a second. When all report a higher level, the first node asks them
//! again, and counts only replies from the processes that sent those reports. This proves that all nodes ran the newer
//! version at one moment, even if a report from before a downgrade arrives late.
//!
//! The placement actor may move a group to any node. Such a group therefore follows the level that the whole cluster supports.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::{
    FeatureLevel, NodeId,
    planted_bugs::{Bug, is_planted},
};

/// Interval between reports of the supported level, while the group's level is lower.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Another member's report of its supported feature level.
#[derive(Clone, Copy, Debug)]
struct Support {
    level: FeatureLevel,
    /// Identifies the run of the reporting process.
    run_id: u64,
    /// Whether a report has arrived since the last expiry check.
    is_new: bool,
    /// The id of the last `AskSupport` that this process answered after its first report.
    answered: u64,
}

/// The new information in a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The machine had no current report.
    Machine,
    /// The machine reports from another process, or another level.
    Process,
    /// The same process has answered the latest `AskSupport`.
    Answer,
    Nothing,
}

/// The group's feature level, and the levels that its members support.
#[derive(Clone, Debug)]
pub(crate) struct Levels {
    me: NodeId,
    /// The highest level that this node supports.
    supports: FeatureLevel,
    /// A level that the whole cluster supports. The group rises to it without reports.
    least: FeatureLevel,
    /// The highest level that the members may adopt by their own agreement.
    most: FeatureLevel,
    /// The group's feature level, as last reported by the local rsm.
    level: FeatureLevel,
    /// The latest feature level report of each machine.
    supported: BTreeMap<NodeId, Support>,
    /// The id of the latest `AskSupport`. Each run of the process uses different ids.
    support_question: u64,
}

impl Levels {
    pub(crate) fn new(me: NodeId, supports: FeatureLevel, support_question: u64) -> Self {
        Levels {
            me,
            supports,
            least: FeatureLevel::FIRST,
            most: supports,
            level: FeatureLevel::FIRST,
            supported: BTreeMap::new(),
            support_question,
        }
    }

    /// Stops waiting for silent members, which support the last release's level in any case. A node that asked for that at
    /// its start would propose before it has replayed its log or heard of the leader, and so depose it.
    pub(crate) fn assume_oldest(&mut self) {
        self.least = self.least.max(FeatureLevel::OLDEST);
    }

    /// Sets the target to `level`, which all nodes of the cluster support.
    pub(crate) fn follow_cluster(&mut self, level: FeatureLevel) {
        self.least = self.least.max(level.min(self.supports));
        self.most = self.most.min(FeatureLevel::OLDEST);
    }

    pub(crate) fn on_group_level(&mut self, level: FeatureLevel) {
        self.level = level;
    }

    /// Whether this node supports more than the group's level.
    pub(crate) fn can_rise(&self) -> bool {
        self.supports > self.level
    }

    /// Records a machine's report.
    pub(crate) fn note(
        &mut self,
        machine: NodeId,
        level: FeatureLevel,
        run_id: u64,
        question: u64,
    ) -> News {
        let former = self.supported.get(&machine).copied();
        let known = former.filter(|former| (former.level, former.run_id) == (level, run_id));
        let answered = match known {
            Some(_) if question == self.support_question => question,
            Some(known) => known.answered,
            None => 0,
        };
        let support = Support { level, run_id, is_new: true, answered };
        self.supported.insert(machine, support);
        match known {
            None if former.is_none() => News::Machine,
            None => News::Process,
            Some(known) if known.answered != answered => News::Answer,
            Some(_) => News::Nothing,
        }
    }

    /// Forgets the reports that were not repeated since the last call.
    pub(crate) fn expire(&mut self) {
        self.supported.retain(|_, support| std::mem::take(&mut support.is_new));
    }

    pub(crate) fn forget(&mut self, machine: NodeId) {
        self.supported.remove(&machine);
    }

    pub(crate) fn forget_all(&mut self) {
        self.supported.clear();
    }

    /// Invalidates earlier replies. Returns the id of an `AskSupport`, if this node should send one.
    pub(crate) fn next_question(&mut self, others: &[NodeId]) -> Option<u64> {
        self.support_question += 1;
        let more = |node: &NodeId| self.supported.get(node).is_some_and(|s| s.level > self.level);
        let asks = !others.is_empty() && self.raises(others) && others.iter().all(more);
        asks.then_some(self.support_question)
    }

    /// Whether this node raises the level. Only one member does, so the log gets a single entry.
    fn raises(&self, others: &[NodeId]) -> bool {
        others.iter().all(|node| *node > self.me.machine())
    }

    /// The level that this node should request.
    pub(crate) fn common_level(&self, others: &[NodeId]) -> FeatureLevel {
        if !self.raises(others) {
            return self.least;
        }
        // A silent member may run the last release.
        let silent = match is_planted(Bug::SupportAssumed) {
            true => self.supports,
            false => FeatureLevel::FIRST,
        };
        let support = |node: &NodeId| match self.supported.get(node) {
            Some(support) if support.answered == self.support_question => support.level,
            _ => silent,
        };
        let others = others.iter().map(support);
        others.chain([self.most]).min().unwrap_or_default().max(self.least)
    }
}
