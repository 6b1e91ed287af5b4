//! Lets the `GET` and `MGET` of many streams share their two rounds, which [`crate::compare`] explains.
//!
//! Each group gets one glance for all reads that ask it in a turn. A read waits only for the glances at its own groups, so
//! a group that is down holds up no other read.
//!
//! The keys of one group need no second round, if they are read with a barrier between the two rounds of all others. That
//! pays if only this group has no replica on the clerk's node, so that the first round sends no message.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kvserver::{
    Database, HashSlot, Key, Need, Op, RedisCall, Reply, Sight, Sights, Value, Version, Watched,
    glance,
};
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::ShardId;

use super::Operations;
use crate::{
    bundle,
    compare::Comparison,
    limits::{GLANCE_KEYS_MAX, JOINT_KEYS_MAX},
    messages::{Outcome, Refusal},
    routes::Routes,
    spanning::{self, Next},
    submission::{Header, Submission, UNORDERED},
};

/// Why a read leaves its glances.
#[derive(Clone, Copy)]
enum Obstacle {
    /// A key has changed, or is locked.
    Contested,
    /// A glance does not show a value.
    Hidden,
    Refused(Refusal),
}

struct Member<U> {
    submission: Submission<U>,
    anchor: Watched,
    database: Database,
    /// For each key: its group, and what the first round has found.
    keys: Vec<(GroupId, Version, Option<Bytes>)>,
    /// What this round needs, and the number of its glances that have no outcome.
    need: Need,
    open: usize,
    obstacle: Option<Obstacle>,
    /// The group that is asked only once, between the two rounds of the others.
    between: Option<GroupId>,
}

/// The database, the group and the need of a glance.
type Aim = (Database, GroupId, Need);

/// The joint reads of a clerk.
pub(super) struct JointReads<U> {
    members: BTreeMap<u64, Box<Member<U>>>,
    last_member: u64,
    /// The glances that still take keys, with their members.
    forming: Vec<(Aim, RedisCall, Vec<u64>)>,
    /// The group and the members of the others, by their serials.
    sent: BTreeMap<u64, (GroupId, Vec<u64>)>,
}

impl<U> JointReads<U> {
    pub(super) fn new() -> Self {
        let (members, last_member, forming, sent) = Default::default();
        JointReads { members, last_member, forming, sent }
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_forming(&self) -> bool {
        !self.forming.is_empty()
    }

    pub(super) fn has(&self, serial: u64) -> bool {
        self.sent.contains_key(&serial)
    }

    /// Adds a member's keys to the glances of its next round.
    fn ask(&mut self, number: u64, need: Need) {
        let Some(member) = self.members.get_mut(&number) else { return };
        let op = &member.submission.op;
        let unix_us = bundle::calls(op).map(|call| call.unix_us).max().unwrap_or(0);
        member.need = need;
        let is_asked = |group: GroupId| (Some(group) == member.between) == (need == Need::String);
        for (key, (group, ..)) in keys(op).zip(&member.keys).filter(|(_, key)| is_asked(key.0)) {
            let aim = (member.database, *group, need);
            let takes_it = |(own, call, members): &(Aim, RedisCall, Vec<u64>)| {
                *own == aim
                    && (call.args.len() <= GLANCE_KEYS_MAX || members.last() == Some(&number))
            };
            let at = self.forming.iter().position(takes_it).unwrap_or_else(|| {
                self.forming.push((aim, glance(member.database, 0), vec![]));
                self.forming.len() - 1
            });
            let (_, call, members) = &mut self.forming[at];
            call.args.push(key.clone());
            if members.last() != Some(&number) {
                members.push(number);
                (call.unix_us, member.open) = (call.unix_us.max(unix_us), member.open + 1);
            }
        }
    }
}

impl<U> Member<U> {
    /// Takes what a glance has found at its keys of this group, which begin at `at`.
    fn take(&mut self, group: GroupId, sights: &mut Sights, at: &mut usize) {
        for (_, version, value) in self.keys.iter_mut().filter(|(own, ..)| *own == group) {
            let found = std::mem::replace(version, sights.version(*at));
            let obstacle = match self.need {
                Need::Version if found == *version || is_planted(Bug::VersionsReadOnce) => None,
                Need::Version => Some(Obstacle::Contested),
                _ => match sights.take(*at) {
                    Sight::Value(shown) => {
                        *value = shown;
                        None
                    }
                    Sight::Locked => Some(Obstacle::Contested),
                    Sight::Hidden => Some(Obstacle::Hidden),
                },
            };
            (self.obstacle, *at) = (self.obstacle.or(obstacle), *at + 1);
        }
    }
}

fn keys(op: &Op) -> impl Iterator<Item = &Key> {
    bundle::calls(op).flat_map(|call| &call.args[1..])
}

/// Returns the database of an operation that has only `GET` and `MGET` in one.
fn database_of(op: &Op) -> Option<Database> {
    let mut databases = bundle::commands(op).iter().map(|op| {
        let Op::Redis(call @ RedisCall { is_read: true, .. }) = op else { return None };
        let is_plain =
            matches!((call.command()?.name, call.args.len()), ("get", 2) | ("mget", 2..));
        is_plain.then_some(call.database)
    });
    let first = databases.next()??;
    let is_read = op.is_read() || op.bundled().is_some();
    (is_read && op.items() <= 2 * JOINT_KEYS_MAX && databases.all(|it| it == Some(first)))
        .then_some(first)
}

/// Builds the reply to a read from the values of its keys.
fn reply_to(op: &Op, values: impl Iterator<Item = Option<Bytes>>) -> Reply {
    let mut values = values.map(|value| value.map_or(Value::Null, Value::Bulk));
    let mut replies = bundle::calls(op).map(|call| {
        Reply::Redis(match call.only_key() {
            Some(_) => values.next().unwrap_or(Value::Null),
            None => Value::Array(values.by_ref().take(call.args.len() - 1).collect()),
        })
    });
    let only = op.is_read().then(|| replies.next()).flatten();
    only.unwrap_or_else(|| Reply::Each(replies.collect()))
}

impl<U: Clone + PartialEq> Operations<U> {
    /// Lets a read share the glances of this turn, or returns it.
    pub(super) fn join_read(
        &mut self,
        submission: Submission<U>,
        anchor: &Watched,
        routes: &Routes,
    ) -> Option<Submission<U>> {
        let Some(database) = database_of(&submission.op) else { return Some(submission) };
        let unread = |key: &Key| {
            let shard =
                ShardId::of_slot(HashSlot::among(&self.families, key).number(), self.shards);
            Some((routes.group(shard)?, Version(0), None))
        };
        let keys: Option<Vec<_>> = keys(&submission.op).map(unread).collect();
        let Some(keys) = keys.filter(|keys| keys.iter().any(|key| key.0 != keys[0].0)) else {
            return Some(submission);
        };
        let mut remote = keys.iter().map(|key| key.0).filter(|group| !routes.is_local(*group));
        // It saves messages, but takes a little longer. So it is not for a lone read.
        let between =
            remote.next().filter(|first| self.reads.len() > 0 && remote.all(|it| it == *first));
        let (anchor, need) = (anchor.clone(), Need::Small);
        let member =
            Member { submission, anchor, database, keys, need, open: 0, obstacle: None, between };
        self.reads.last_member += 1;
        self.reads.members.insert(self.reads.last_member, member.into());
        self.reads.ask(self.reads.last_member, need);
        None
    }

    /// Begins the glances of this turn.
    pub(super) fn close_joint_reads(&mut self) {
        for ((_, group, need), call, members) in std::mem::take(&mut self.reads.forming) {
            // No member may end before its own deadline.
            let headers = members.iter().map(|it| &self.reads.members[it].submission.header);
            let Some(latest) = headers.max_by_key(|header| header.since) else { continue };
            let serial = self.session.next_serial();
            let first_serial = if need == Need::Version { 0 } else { serial };
            let header = Header { stream: UNORDERED, first_serial, ..latest.clone() };
            let op = Op::Fetch { call, need };
            let shard = spanning::first_shard(&op, &self.families, self.shards);
            self.add_part(Submission { op, header }, UNORDERED, shard, Some(serial));
            self.reads.sent.insert(serial, (group, members));
        }
    }

    /// Records the outcome of a glance, and takes the next step of each member whose round is complete.
    pub(super) fn on_glance(&mut self, serial: u64, outcome: Outcome, routes: &Routes) {
        let Some((group, members)) = self.reads.sent.remove(&serial) else { return };
        let (mut sights, refusal, mut at) = match outcome {
            Outcome::Done(reply) => (Sights::of(reply).unwrap_or_default(), None, 0),
            Outcome::Refused(refusal) => (Sights::default(), Some(Obstacle::Refused(refusal)), 0),
            Outcome::Unknown | Outcome::Maybe => (Sights::default(), None, 0),
        };
        for number in members {
            let Some(member) = self.reads.members.get_mut(&number) else { continue };
            member.take(group, &mut sights, &mut at);
            (member.obstacle, member.open) = (refusal.or(member.obstacle), member.open - 1);
            match (member.open, member.obstacle, member.need) {
                (1.., ..) => {}
                (0, None, Need::Small) if member.between.is_some() => {
                    self.reads.ask(number, Need::String)
                }
                (0, None, Need::Small | Need::String) => self.reads.ask(number, Need::Version),
                _ => self.end_read(number, routes),
            }
        }
    }

    /// Answers a member, or lets it go on by itself.
    fn end_read(&mut self, number: u64, routes: &Routes) {
        let Some(member) = self.reads.members.remove(&number) else { return };
        let Member { submission: Submission { op, header }, anchor, keys, obstacle, .. } = *member;
        let next = match obstacle {
            None => {
                let reply = reply_to(&op, keys.into_iter().map(|(.., value)| value));
                Next::Finish(op, Outcome::Done(reply))
            }
            Some(Obstacle::Refused(refusal)) => Next::Finish(op, Outcome::Refused(refusal)),
            Some(Obstacle::Contested) => spanning::whole(op, (routes, self.shards), Some(anchor)),
            Some(Obstacle::Hidden) => {
                let comparison = Comparison::new(&op, routes, self.shards);
                spanning::fetch(op, self.shards, comparison, Some(anchor))
            }
        };
        self.follow(next, header, None);
    }
}
