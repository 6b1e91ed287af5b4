//! The feature level of the group: raised when all its members support a higher one.
//!
//! Until then nodes report their supported level once a second. The first node raises the level. When all others
//! support more, it asks them again, and counts only the processes that had said so before. So there was a moment when
//! all nodes ran the newer version, even if a report from before a downgrade arrives late. Older versions do not know
//! these messages, and get none.

use std::time::Duration;

use quorate_protocol::{
    FeatureLevel, NodeId, Out,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    core::{Membership, Outbound, Timer},
    messages::Message,
};

/// Interval between reports of the supported level, while the group's level is lower.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Another member's report of its supported feature level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Support {
    level: FeatureLevel,
    /// Identifies the run of the reporting process.
    life: u64,
    /// Whether a report has arrived since the last expiry check.
    is_new: bool,
    /// The id of the last `AskSupport` that this process answered after its first report.
    answered: u64,
}

impl Membership {
    /// Reports the supported level to the peers if it is above the group's level. Requests a raise
    /// if all members support it.
    pub(crate) fn report_support(&mut self, out: &mut Out<Self>) {
        if self.config.supports <= self.level {
            return self.supported.clear();
        }
        if self.is_configured {
            self.ask_support(out);
            self.ask_level(out);
            out.send(Outbound::Peers(self.other_members(), self.supports(0)));
        }
        self.supported.retain(|_, support| std::mem::take(&mut support.is_new));
        out.set_timer(Timer::Level, REPORT_INTERVAL, REPORT_INTERVAL * 5 / 4);
    }

    /// Builds this node's report. `question` is the id of the request, or 0 if there was none.
    fn supports(&self, question: u64) -> Message {
        let (level, life) = (self.config.supports, self.config.life);
        Message::Supports { level, life, question }
    }

    /// Handles a peer's report of its supported level.
    pub(crate) fn on_supports(
        &mut self,
        node: NodeId,
        (level, life, question): (FeatureLevel, u64, u64),
        out: &mut Out<Self>,
    ) {
        let machine = node.home();
        let former = self.supported.get(&machine).copied();
        let known = former.filter(|former| (former.level, former.life) == (level, life));
        let answered = match known {
            Some(_) if question == self.support_question => question,
            Some(known) => known.answered,
            None => 0,
        };
        let support = Support { level, life, is_new: true, answered };
        self.supported.insert(machine, support);
        if !self.is_configured || self.config.supports <= self.level {
            return;
        }
        if former.is_none() {
            self.report_support_to(machine, 0, out);
        }
        if known.is_none() {
            self.ask_support(out);
        } else if known.is_some_and(|known| known.answered != answered) {
            // This may be the last missing reply.
            self.ask_level(out);
        }
    }

    /// Reports the supported level to one machine now, if it is above the group's level.
    pub(crate) fn report_support_to(&self, machine: NodeId, question: u64, out: &mut Out<Self>) {
        if self.is_configured && self.config.supports > self.level {
            out.send(Outbound::Peers(vec![machine], self.supports(question)));
        }
    }

    /// Asks all peers to confirm their support, if all have reported a higher level and this node
    /// is the one that raises it. Invalidates earlier replies.
    fn ask_support(&mut self, out: &mut Out<Self>) {
        self.support_question += 1;
        let others = self.other_members();
        let more = |node: &NodeId| self.supported.get(node).is_some_and(|s| s.level > self.level);
        if !others.is_empty() && self.raises(&others) && others.iter().all(more) {
            let question = self.support_question;
            out.send(Outbound::Peers(others, Message::AskSupport { question }));
        }
    }

    /// Asks the rsm for the group's level, and requests a raise if all members support a higher
    /// one.
    fn ask_level(&self, out: &mut Out<Self>) {
        if let Some(replica) = &self.replica {
            let common = self.common_level(&self.other_members());
            out.send(Outbound::Raise(replica.raise.clone(), common));
        }
    }

    fn other_members(&self) -> Vec<NodeId> {
        let members = self.configuration.members().into_iter().map(NodeId::home);
        members.filter(|node| *node != self.config.me.node.home()).collect()
    }

    /// Whether this node raises the level. Only one member does, so the log gets a single entry.
    fn raises(&self, others: &[NodeId]) -> bool {
        others.iter().all(|node| *node > self.config.me.node.home())
    }

    /// The level that this node should request.
    fn common_level(&self, others: &[NodeId]) -> FeatureLevel {
        if !self.raises(others) {
            return FeatureLevel::FIRST;
        }
        // A silent member may run a version without feature levels.
        let silent = match is_planted(Bug::SupportAssumed) {
            true => self.config.supports,
            false => FeatureLevel::FIRST,
        };
        let support = |node: &NodeId| match self.supported.get(node) {
            Some(support) if support.answered == self.support_question => support.level,
            _ => silent,
        };
        let others = others.iter().map(support);
        others.chain([self.config.supports]).min().unwrap_or_default()
    }
}
