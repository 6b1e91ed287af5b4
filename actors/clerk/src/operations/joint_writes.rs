//! Lets the writes of many streams go to the sequencer as one operation, since its group pays for each.
//!
//! A sequencer refuses a joint write that would have to wait. Its members then go alone, so none holds up another.

use std::{collections::BTreeMap, time::Duration};

use quorate_kvserver::{
    Op, Reply, Watched,
    internal::{Division, JoinError, are_divisible, divide_joint},
};
use quorate_protocol::internal::{Flaw, has_flaw};
use quorate_shardmaster::ShardId;

use super::Operations;
use crate::{
    bundle,
    limits::{BUNDLE_BYTES_MAX, JOINT_KEYS_MAX},
    messages::Outcome,
    routes::Routes,
    spanning::{self, Anchor, Next},
    submission::{Header, Submission},
};

type Member<U> = (Submission<U>, Anchor);

/// The joint writes of a clerk.
pub(super) struct JointWrites<U> {
    /// The members of the next one, with their keys and bytes.
    forming: Vec<Member<U>>,
    size: (usize, usize),
    /// The others, by their serial.
    sent: BTreeMap<u64, (Vec<Member<U>>, Division)>,
    members: usize,
}

impl<U> JointWrites<U> {
    pub(super) fn new() -> Self {
        JointWrites { forming: vec![], size: (0, 0), sent: BTreeMap::new(), members: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.members
    }

    pub(super) fn is_forming(&self) -> bool {
        !self.forming.is_empty()
    }

    pub(super) fn has(&self, serial: u64) -> bool {
        self.sent.contains_key(&serial)
    }
}

/// Whether an operation may be a member.
pub(super) fn may_join(op: &Op) -> bool {
    !op.is_read() && !bundle::only_reads(op) && are_divisible(bundle::commands(op))
}

impl<U: Clone + PartialEq> Operations<U> {
    /// Adds a write to the next joint one.
    pub(super) fn join_write(&mut self, member: Member<U>, routes: &Routes) {
        let (own, (keys, bytes)) = ((member.0.op.items(), member.0.op.weight()), self.writes.size);
        if keys + own.0 > JOINT_KEYS_MAX || bytes + own.1 > BUNDLE_BYTES_MAX {
            self.close_joint_write(routes);
        }
        let JointWrites { forming, size, members, .. } = &mut self.writes;
        (*size, *members) = ((size.0 + own.0, size.1 + own.1), *members + 1);
        forming.push(member);
    }

    /// Begins the joint write that is forming.
    pub(super) fn close_joint_write(&mut self, routes: &Routes) {
        let members = std::mem::take(&mut self.writes.forming);
        self.writes.size = (0, 0);
        let Some(((first, (anchor, _)), others)) = members.split_first() else { return };
        // A command with a session would borrow alone, which is quicker only in an idle store.
        let is_idle = self.writes.sent.is_empty() && self.spanning.len() == 0;
        let prefers_batch =
            bundle::needs_batch(&first.op) || bundle::has_session(&first.op) && !is_idle;
        if others.is_empty() && !prefers_batch {
            return self.send_alone(members, routes);
        }
        let group = |slot| routes.group(ShardId::of_slot(slot, self.shards)).unwrap_or_default();
        let commands = members.iter().flat_map(|(one, _)| bundle::commands(&one.op));
        let (op, division) =
            divide_joint((commands, Watched::clone(anchor)), &self.families, group);
        // No member may end before its own deadline.
        let since = members.iter().map(|(one, _)| one.header.since).max().unwrap_or_default();
        let serial = self.session.next_serial();
        let header = Header { since, first_serial: serial, ..first.header.clone() };
        let (shard, stream) =
            (spanning::first_shard(&op, &self.families, self.shards), header.stream);
        self.add_part(Submission { op, header }, stream, shard, Some(serial));
        self.spanning.on_joined(members.iter().filter(|(_, (_, spans))| *spans).count());
        self.writes.sent.insert(serial, (members, division));
    }

    fn send_alone(&mut self, members: Vec<Member<U>>, routes: &Routes) {
        self.writes.members -= members.len();
        for (Submission { op, mut header }, anchor) in members {
            header.first_serial = self.session.next_serial();
            self.follow(spanning::whole(op, (routes, self.shards), Some(anchor)), header, None);
        }
    }

    /// Gives each member its part of the outcome of a joint write.
    pub(super) fn on_joint_write(
        &mut self,
        serial: u64,
        outcome: Outcome,
        (routes, now): (&Routes, Duration),
    ) {
        let Some((mut members, division)) = self.writes.sent.remove(&serial) else { return };
        let found = match outcome {
            Outcome::Done(Reply::Each(shares)) => match division.join(shares) {
                Ok(all) => Some((all.into_iter(), None)),
                Err(JoinError::Unreadable) => Some((Default::default(), Some(Outcome::Unknown))),
                Err(JoinError::NoSequencer) => None,
            },
            outcome if bundle::is_rejected(&outcome) => None,
            failure => Some((Default::default(), Some(failure))),
        };
        let Some((mut replies, failure)) =
            found.filter(|(_, failure)| failure.is_some() || !has_flaw(Flaw::JointRepeated))
        else {
            // A write that is sent at its deadline could only end as unknown.
            members.iter_mut().for_each(|(one, _)| one.header.since = now);
            return self.send_alone(members, routes);
        };
        self.writes.members -= members.len();
        for (Submission { op, header }, _) in members {
            let mut own = replies.by_ref().take(bundle::commands(&op).len());
            let outcome = failure.clone().unwrap_or_else(|| match op.call() {
                Some(_) => own.next().map_or(Outcome::Unknown, Outcome::Done),
                None => Outcome::Done(Reply::Each(own.collect())),
            });
            self.follow(Next::Finish(op, outcome), header, None);
        }
    }
}
