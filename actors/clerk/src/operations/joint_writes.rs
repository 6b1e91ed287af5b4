//! Lets the writes of many streams go to the sequencer as one operation, since its group pays for each.
//!
//! A sequencer refuses a joint write that would have to wait. Its members then go alone, so none holds up another.

use std::{collections::BTreeMap, time::Duration};

use quorate_kvserver::{Division, JoinError, Op, Reply, Watched, are_divisible, divide_joint};
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_shardmaster::ShardId;

use super::{
    Operations,
    lockstep::{Lockstep, Party},
};
use crate::{
    bundle,
    limits::{BUNDLE_BYTES_MAX, JOINT_KEYS_MAX},
    messages::{Outcome, Stream},
    routes::Routes,
    spanning::{self, Next},
    submission::{Header, Submission},
};

type Member<U> = (Submission<U>, Watched);

/// The joint writes of a clerk.
pub(super) struct JointWrites<U> {
    /// The members of the next one, with their keys and bytes.
    forming: Vec<Member<U>>,
    size: (usize, usize),
    /// The others, by their serial.
    sent: BTreeMap<u64, (Vec<Member<U>>, Division)>,
    members: usize,
    lockstep: Lockstep,
    /// The time until which the next one waits, unless a stream comes or goes.
    waits_until: Option<Duration>,
}

impl<U> JointWrites<U> {
    pub(super) fn new() -> Self {
        let (forming, size, sent, members, lockstep, waits_until) = Default::default();
        JointWrites { forming, size, sent, members, lockstep, waits_until }
    }

    pub(super) fn len(&self) -> usize {
        self.members
    }

    pub(super) fn may_be_due(&self) -> bool {
        !self.forming.is_empty() && self.waits_until.is_none()
    }

    /// See [`Lockstep::on_ended`].
    pub(super) fn on_ended(
        &mut self,
        streams: impl ExactSizeIterator<Item = Stream>,
        now: Duration,
    ) {
        if streams.len() > 0 {
            self.lockstep.on_ended(streams, now);
            self.waits_until = None;
        }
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
        let JointWrites { forming, size, members, lockstep, waits_until, .. } = &mut self.writes;
        lockstep.on_write(member.0.header.stream, member.0.header.since);
        *waits_until = None;
        (*size, *members) = ((size.0 + own.0, size.1 + own.1), *members + 1);
        forming.push(member);
    }

    /// The time at which the joint write that is forming has waited long enough.
    pub(crate) fn writes_wait_until(&self) -> Option<Duration> {
        self.writes.waits_until
    }

    /// Begins the joint write that is forming, unless it waits for further members.
    pub(super) fn close_due_write(&mut self, routes: &Routes, now: Duration) {
        let JointWrites { forming, lockstep, waits_until, size, .. } = &mut self.writes;
        let party = forming.first().map(|(first, _)| Party {
            writes: forming.len(),
            words: size.0,
            since: first.header.since,
        });
        *waits_until = party.and_then(|party| lockstep.wait(party, now));
        if waits_until.is_none() {
            self.close_joint_write(routes);
        }
    }

    /// Begins the joint write that is forming.
    pub(super) fn close_joint_write(&mut self, routes: &Routes) {
        let members = std::mem::take(&mut self.writes.forming);
        (self.writes.size, self.writes.waits_until) = ((0, 0), None);
        let Some(((first, anchor), others)) = members.split_first() else { return };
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
            found.filter(|(_, failure)| failure.is_some() || !is_planted(Bug::JointRepeated))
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
