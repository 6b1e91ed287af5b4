//! Relays a testimony, the state of one voter, to another voter that it cannot reach.
//!
//! When one of three nodes has lost its disk, its replacement may never reach the other two at the
//! same time. After a delay, it asks each of them for a testimony and relays it to the other. One
//! of them can then continue alone and admit the replacement.

use std::collections::BTreeMap;

use quorate_protocol::{
    Change, Configuration, Fenced, Incarnation, Member, NodeId, log::Testimony,
};

/// Number of unsuccessful join requests after which the newcomer asks for testimonies.
const FIRST_AFTER: u32 = 8;
/// Number of join requests after which the newcomer asks for testimonies again. The other two
/// voters may have been in contact meanwhile, but too briefly to admit it.
const AGAIN_AFTER: u32 = 128;
/// A voter counts as running for this many join requests after its last answer.
const RUNNING_FOR: u32 = 4;

/// The state for relaying testimonies as a newcomer, and for giving one as a voter.
#[derive(Clone, Debug, Default)]
pub(crate) struct Testimonies {
    /// The testimony of each machine, collected while this node waits for admission.
    collected: BTreeMap<NodeId, Testimony>,
    /// The number of join requests that had been sent when each machine last answered.
    answered: BTreeMap<NodeId, u32>,
    /// The voters that the local engine has reported to ignore.
    fenced: Fenced,
    /// Machines that have asked to join, with the incarnation in their latest request.
    newcomers: BTreeMap<NodeId, Incarnation>,
}

impl Testimonies {
    /// Whether a newcomer asks for testimonies along with this join request.
    pub(crate) fn should_ask(&self, join_attempts: u32) -> bool {
        let after = if self.collected.is_empty() { FIRST_AFTER } else { AGAIN_AFTER };
        join_attempts.is_multiple_of(after)
    }

    pub(crate) fn note_answer(&mut self, from: NodeId, join_attempts: u32) {
        self.answered.insert(from.machine(), join_attempts);
    }

    /// The machines to ask. A link would keep the request for one that is down. That voter would then testify as soon as it
    /// returns, and could no longer use the other one's testimony.
    pub(crate) fn witnesses(&self, join_attempts: u32) -> Vec<NodeId> {
        let running = self.answered.iter().filter(|(_, at)| join_attempts - **at <= RUNNING_FOR);
        running.map(|(machine, _)| *machine).collect()
    }

    pub(crate) fn keep(&mut self, testimony: Testimony) {
        self.collected.insert(testimony.by.machine(), testimony);
    }

    pub(crate) fn collected(&self) -> &BTreeMap<NodeId, Testimony> {
        &self.collected
    }

    pub(crate) fn drop_collected(&mut self) {
        self.collected.clear();
    }

    /// Records whether a machine asks to replace its member.
    pub(crate) fn note_join_request(&mut self, from: Member, replaces: bool) {
        if replaces {
            self.newcomers.insert(from.node, from.incarnation);
        } else {
            // The machine has its old directory, possibly restored.
            self.newcomers.remove(&from.node);
        }
    }

    /// Returns the voter that `member` replaces, if this node may testify that it is lost.
    pub(crate) fn lost_voter(&self, member: Member, now: &Configuration) -> Option<NodeId> {
        let voters = now.voters.union(&now.outgoing).copied();
        let lost = voters.filter(|node| node.machine() == member.node.machine()).min();
        // If the sender's directory has since been lost, its request is stale, like its join
        // request.
        let takes_its_place =
            now.after(&Change::Replace(member)).is_ok() && now.admitted(member) != lost;
        // If a second machine has lost its disk too, no voter can continue alone. Only restoring
        // one of the disks helps, so neither machine may be fenced.
        let is_blank = |(node, incarnation): (&NodeId, &Incarnation)| {
            let other = Member { node: *node, incarnation: *incarnation };
            let is_missed = *node != member.node.machine() && now.has_voter_at(*node);
            is_missed && now.admitted(other).is_none()
        };
        lost.filter(|_| takes_its_place && !self.newcomers.iter().any(is_blank))
    }

    pub(crate) fn fence(&mut self, lost: NodeId) {
        self.fenced.fence(lost);
    }

    pub(crate) fn is_fenced(&self, node: NodeId) -> bool {
        self.fenced.holds(node)
    }
}
