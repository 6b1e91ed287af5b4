//! What one member knows, carried to another one that it cannot reach.
//!
//! When one of three nodes has lost its disk, its newcomer may meet the other two only at different times. After
//! waiting a while, it asks each for a testimony and carries it to the other. With that, one of them can continue alone
//! and take the newcomer in.

use quorate_protocol::{
    Change, Incarnation, Member, NodeId, Out,
    log::{Request, Testimony},
};

use crate::{
    core::{Membership, Outbound},
    messages::Message,
};

/// So many questions without a place in the group, and somebody has to testify.
const FIRST_AFTER: u32 = 8;
/// So many, and everybody has to do so again: the others may have met since, for too short a time.
const AGAIN_AFTER: u32 = 128;

impl Membership {
    /// We have asked to be taken in, and want to be.
    pub(crate) fn seek_testimony(&mut self, others: &[NodeId], out: &mut Out<Self>) {
        for (by, testimony) in &self.testimonies {
            let others = others.iter().copied().filter(|node| node != by).collect();
            out.send(Outbound::Peers(others, Message::Testimony(testimony.clone())));
        }
        let after = if self.testimonies.is_empty() { FIRST_AFTER } else { AGAIN_AFTER };
        if self.questions.is_multiple_of(after) {
            let (incarnation, life) = (self.config.me.incarnation, self.last_life);
            out.send(Outbound::Peers(others.to_vec(), Message::Testify { incarnation, life }));
        }
    }

    /// A machine that nobody takes in wants to know what we do.
    pub(crate) fn on_testify(&mut self, member: Member, out: &mut Out<Self>) {
        let now = &self.configuration;
        let voters = now.voters.union(&now.outgoing).copied();
        let lost = voters.filter(|node| node.home() == member.node.home()).min();
        // Of a directory that is lost as well it comes too late, as a join_request does.
        let takes_its_place =
            now.after(&Change::Replace(member)).is_ok() && now.admitted(member) != lost;
        // Where another one has lost its disk too, nobody could go on: all that helps is that one of
        // these is found again, and then it has to be heard.
        let is_blank = |(node, incarnation): (&NodeId, &Incarnation)| {
            let other = Member { node: *node, incarnation: *incarnation };
            let is_missed = *node != member.node.home() && now.member_at(*node).is_some();
            is_missed && now.admitted(other).is_none()
        };
        if let (true, Some(lost), Some(replica)) = (self.sure, lost, &self.replica)
            && takes_its_place
            && !self.newcomers.iter().any(is_blank)
        {
            let request = Request::Testify { lost };
            out.send(Outbound::Engine(replica.engine.clone(), request));
        }
    }

    /// A member asks whether it still is one. If we have testified that it is gone, its directory has
    /// come back.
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

    /// A member has testified: to us, whose former life it is about, or by way of its newcomer.
    pub(crate) fn on_testimony(&mut self, testimony: Testimony, out: &mut Out<Self>) {
        let me = self.config.me.node.home();
        if testimony.lost.home() == me {
            self.testimonies.insert(testimony.by.home(), testimony);
        } else if let Some(replica) = &self.replica {
            out.send(Outbound::Engine(replica.engine.clone(), Request::TakeTestimony(testimony)));
        }
    }
}
