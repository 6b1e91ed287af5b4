//! Relays a testimony, the state of one voter, to another voter that it cannot reach.
//!
//! When one of three nodes has lost its disk, its newcomer may meet the other two only at different
//! times. After waiting a while, it asks each for a testimony and carries it to the other. With
//! that, one of them can continue alone and admit the newcomer.

use quorate_protocol::{
    Change, Incarnation, Member, NodeId, Out,
    log::{Request, Testimony},
};

use crate::{
    core::{Membership, Outbound},
    messages::Message,
};

/// Number of unsuccessful join requests after which the newcomer asks for testimonies.
const FIRST_AFTER: u32 = 8;
/// Number of join requests after which it asks again. The other two may have been in contact since,
/// but too briefly.
const AGAIN_AFTER: u32 = 128;

impl Membership {
    /// Relays the collected testimonies and periodically requests new ones. Called after each join
    /// request.
    pub(crate) fn seek_testimony(&mut self, others: &[NodeId], out: &mut Out<Self>) {
        for (by, testimony) in &self.testimonies {
            let others = others.iter().copied().filter(|node| node != by).collect();
            out.send(Outbound::Peers(others, Message::Testimony(testimony.clone())));
        }
        let after = if self.testimonies.is_empty() { FIRST_AFTER } else { AGAIN_AFTER };
        if self.join_attempts.is_multiple_of(after) {
            let (incarnation, life) = (self.config.me.incarnation, self.last_life);
            out.send(Outbound::Peers(others.to_vec(), Message::Testify { incarnation, life }));
        }
    }

    /// Handles a request for a testimony from a machine that cannot get admitted.
    pub(crate) fn on_testify(&mut self, member: Member, out: &mut Out<Self>) {
        let now = &self.configuration;
        let voters = now.voters.union(&now.outgoing).copied();
        let lost = voters.filter(|node| node.home() == member.node.home()).min();
        // A request from a directory that was lost since is stale, like its join request.
        let takes_its_place =
            now.after(&Change::Replace(member)).is_ok() && now.admitted(member) != lost;
        // If a second machine has lost its disk too, no voter can continue. Only recovering one of
        // the disks helps, so neither may be fenced.
        let is_blank = |(node, incarnation): (&NodeId, &Incarnation)| {
            let other = Member { node: *node, incarnation: *incarnation };
            let is_missed = *node != member.node.home() && now.member_at(*node).is_some();
            is_missed && now.admitted(other).is_none()
        };
        if let (true, Some(lost), Some(replica)) = (self.is_configured, lost, &self.replica)
            && takes_its_place
            && !self.newcomers.iter().any(is_blank)
        {
            let request = Request::Testify { lost };
            out.send(Outbound::Engine(replica.engine.clone(), request));
        }
    }

    /// Warns if a join request comes from a member that this node has testified to be lost. Its
    /// directory has reappeared.
    pub(crate) fn warn_of_fenced(&mut self, member: Member, is_founder: bool, out: &mut Out<Self>) {
        let node = match is_founder {
            true => Some(member.node),
            false => self.configuration.admitted(member),
        };
        if let Some(node) = node.filter(|node| self.fenced.holds(*node))
            && !std::mem::replace(&mut self.warned, true)
        {
            let me = self.config.me.node;
            out.send(Outbound::Warn(format!(
                "{node} restarted with data that was declared lost, and {me} ignores it. Start {node} with an empty \
                 directory: then it joins again"
            )));
        }
    }

    /// Stores a testimony about this machine's previous generation. Passes any other, which a
    /// newcomer has relayed, to the engine.
    pub(crate) fn on_testimony(&mut self, testimony: Testimony, out: &mut Out<Self>) {
        let me = self.config.me.node.home();
        if testimony.lost.home() == me {
            self.testimonies.insert(testimony.by.home(), testimony);
        } else if let Some(replica) = &self.replica {
            out.send(Outbound::Engine(replica.engine.clone(), Request::TakeTestimony(testimony)));
        }
    }
}
