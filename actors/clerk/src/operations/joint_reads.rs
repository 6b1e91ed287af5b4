//! Lets the `GET` and `MGET` of many streams share their two rounds, which [`crate::compare`] explains.
//!
//! Only reads of the same groups are joined, so a group that is down holds up no other read.

use std::collections::BTreeMap;

use quorate_kvserver::{
    Database, HashSlot, Key, Need, Op, RedisCall, Reply, Value, Watched,
    internal::{Sight, Sights, glance},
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
    limits::JOINT_KEYS_MAX,
    messages::{Outcome, Refusal},
    routes::Routes,
    spanning::{self, Next},
    submission::{Header, Submission, UNORDERED},
};

struct Member<U> {
    submission: Submission<U>,
    anchor: Watched,
    /// For each key: the position of its glance, and its position in that.
    keys: Vec<(usize, usize)>,
    /// The reply from the first round.
    reply: Option<Reply>,
}

struct JointRead<U> {
    members: Vec<Member<U>>,
    /// One for each group.
    glances: Vec<RedisCall>,
    /// The replies of this round, and of the first.
    sights: Vec<Sights>,
    first: Option<Vec<Sights>>,
    open: usize,
    refusal: Option<Refusal>,
}

/// The joint reads of a clerk.
pub(super) struct JointReads<U> {
    /// Those that still take members, by their database and groups.
    forming: BTreeMap<(Database, Vec<GroupId>), JointRead<U>>,
    /// The others, by the serial of their first glance.
    sent: BTreeMap<u64, JointRead<U>>,
    members: usize,
}

impl<U> JointReads<U> {
    pub(super) fn new() -> Self {
        JointReads { forming: BTreeMap::new(), sent: BTreeMap::new(), members: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.members
    }

    pub(super) fn is_forming(&self) -> bool {
        !self.forming.is_empty()
    }

    pub(super) fn has(&self, first: u64) -> bool {
        self.sent.contains_key(&first)
    }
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

/// Builds the reply to a member. The error is the first key that has shown no value.
fn reply_to<U>(member: &Member<U>, sights: &mut [Sights]) -> Result<Reply, Sight> {
    let mut values = member.keys.iter().map(|(glance, at)| match sights[*glance].take(*at) {
        Sight::Value(value) => Ok(value.map_or(Value::Null, Value::Bulk)),
        other => Err(other),
    });
    let op = &member.submission.op;
    let mut replies = Vec::with_capacity(bundle::commands(op).len());
    for call in bundle::calls(op) {
        replies.push(Reply::Redis(match call.only_key() {
            Some(_) => values.next().unwrap_or(Err(Sight::Hidden))?,
            None => {
                Value::Array(values.by_ref().take(call.args.len() - 1).collect::<Result<_, _>>()?)
            }
        }));
    }
    Ok(if op.is_read() { replies.swap_remove(0) } else { Reply::Each(replies) })
}

impl<U: Clone + PartialEq> Operations<U> {
    /// Adds a read to a joint one, or returns it.
    pub(super) fn join_read(
        &mut self,
        submission: Submission<U>,
        anchor: &Watched,
        routes: &Routes,
    ) -> Option<Submission<U>> {
        let Some(database) = database_of(&submission.op) else { return Some(submission) };
        let keys = || bundle::calls(&submission.op).flat_map(|call| &call.args[1..]);
        let group = |key: &[u8]| {
            routes
                .group(ShardId::of_slot(HashSlot::among(&self.families, key).number(), self.shards))
        };
        let owners: Option<Vec<GroupId>> = keys().map(|key| group(key)).collect();
        let mut groups = owners.clone().unwrap_or_default();
        groups.sort_unstable();
        groups.dedup();
        let Some(owners) = owners.filter(|_| groups.len() > 1) else { return Some(submission) };
        let id = (database, groups);
        let new = || JointRead {
            members: vec![],
            glances: vec![glance(database, 0); id.1.len()],
            sights: vec![],
            first: None,
            open: 0,
            refusal: None,
        };
        let JointRead { members, glances, .. } =
            self.reads.forming.entry(id.clone()).or_insert_with(new);
        let unix_us = bundle::calls(&submission.op).map(|call| call.unix_us).max().unwrap_or(0);
        glances.iter_mut().for_each(|glance| glance.unix_us = glance.unix_us.max(unix_us));
        let add = |(key, owner): (&Key, GroupId)| {
            let glance = id.1.partition_point(|group| *group < owner);
            glances[glance].args.push(key.clone());
            (glance, glances[glance].args.len() - 2)
        };
        let keys = keys().zip(owners).map(add).collect();
        members.push(Member { submission, anchor: anchor.clone(), keys, reply: None });
        self.reads.members += 1;
        if glances.iter().map(|glance| glance.args.len()).sum::<usize>() >= JOINT_KEYS_MAX
            && let Some(full) = self.reads.forming.remove(&id)
        {
            self.send_glances(full, Need::Small);
        }
        None
    }

    /// Begins the joint reads of this turn.
    pub(super) fn close_joint_reads(&mut self) {
        for read in std::mem::take(&mut self.reads.forming).into_values() {
            self.send_glances(read, Need::Small);
        }
    }

    fn send_glances(&mut self, mut read: JointRead<U>, need: Need) {
        let first = self.session.next_serial();
        let mut header = Header { stream: UNORDERED, ..read.members[0].submission.header.clone() };
        header.first_serial = if read.first.is_none() { first } else { 0 };
        for call in &read.glances {
            let op = Op::Fetch { call: call.clone(), need };
            let shard = spanning::first_shard(&op, &self.families, self.shards);
            self.add_part(Submission { op, header: header.clone() }, UNORDERED, shard, Some(first));
        }
        read.open = read.glances.len();
        read.sights.resize_with(read.open, Sights::default);
        self.reads.sent.insert(first, read);
    }

    /// Records the outcome of a glance, and takes the next step once its round is complete.
    pub(super) fn on_glance(&mut self, first: u64, part: usize, outcome: Outcome, routes: &Routes) {
        let Some(read) = self.reads.sent.get_mut(&first) else { return };
        match outcome {
            Outcome::Done(reply) => read.sights[part] = Sights::of(reply).unwrap_or_default(),
            Outcome::Refused(refusal) => read.refusal = Some(refusal),
            Outcome::Unknown | Outcome::Maybe => {}
        }
        read.open -= 1;
        let Some(mut read) = (read.open == 0).then(|| self.reads.sent.remove(&first)).flatten()
        else {
            return;
        };
        let mut sights = std::mem::take(&mut read.sights);
        for mut member in std::mem::take(&mut read.members) {
            let found = match (read.refusal, &read.first, member.reply.take()) {
                (Some(refusal), ..) => Ok(Outcome::Refused(refusal)),
                (_, Some(first), Some(reply)) => {
                    let is_same = |(glance, at): &(usize, usize)| {
                        first[*glance].version(*at) == sights[*glance].version(*at)
                    };
                    let is_same = member.keys.iter().all(is_same);
                    (is_same || is_planted(Bug::VersionsReadOnce))
                        .then_some(Outcome::Done(reply))
                        .ok_or(Sight::Locked)
                }
                _ => match reply_to(&member, &mut sights) {
                    Ok(reply) => {
                        read.members.push(Member { reply: Some(reply), ..member });
                        continue;
                    }
                    Err(sight) => Err(sight),
                },
            };
            self.reads.members -= 1;
            let (Submission { op, header }, anchor) =
                (member.submission, Some((member.anchor, true)));
            let next = match found {
                Ok(outcome) => Next::Finish(op, outcome),
                Err(Sight::Locked) => spanning::whole(op, (routes, self.shards), anchor),
                Err(_) => {
                    let comparison = Comparison::new(&op, routes, self.shards);
                    spanning::fetch(op, self.shards, comparison, anchor)
                }
            };
            self.follow(next, header, None);
        }
        if !read.members.is_empty() {
            read.first = Some(sights);
            self.send_glances(read, Need::Version);
        }
    }
}
