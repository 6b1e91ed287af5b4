//! Batches of commands, and their waiters.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use quorate_protocol::{
    FeatureLevel,
    log::{Index, ProposalId},
    planted_bugs::{Bug, is_planted},
};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    limits::Limits,
    machine::{Policy, ReplicatedMachine},
    messages::Request,
    wall_clock::WallStamp,
};

/// The payload of a log entry, encoded once for all replicas.
#[derive(Deserialize)]
pub struct Batch<C> {
    /// Log time when it was proposed.
    pub(crate) time_ms: u64,
    /// Whether the batch is proposed at most once, without retries (RSM-4).
    pub(crate) once: bool,
    pub(crate) requests: Vec<Request<C>>,
    /// The feature level to raise the group to before the requests run.
    #[serde(default)]
    pub(crate) level: FeatureLevel,
    /// Replicas compute a checksum after the requests.
    #[serde(default)]
    pub(crate) checksum: bool,
    /// If the batch is committed at this index, its proposer had applied all earlier entries, so
    /// log time advances to `time_ms` (RSM-9).
    #[serde(default)]
    pub(crate) sets_time_at: Option<Index>,
    /// The proposer's hybrid clock when it made the batch; 0 for none. Only an archive reads it.
    #[serde(default)]
    pub(crate) stamp_ms: u64,
    /// The bytes a second to which its proposer asks the others to slow their writes.
    #[serde(default)]
    pub(crate) credit: Option<u64>,
    /// `None` if its proposer does not know the time, or that the group has feature level 14.
    #[serde(default)]
    pub(crate) wall: Option<WallStamp>,
    /// Whether its proposer is short of disk space. Requires feature level 14.
    #[serde(default)]
    pub(crate) is_disk_full: bool,
}

/// Fields are encoded by position, so only the last ones can be left out.
impl<C: Serialize> Serialize for Batch<C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Batch {
            time_ms,
            once,
            requests,
            level,
            checksum,
            sets_time_at,
            stamp_ms,
            credit,
            wall,
            is_disk_full,
        } = self;
        if *is_disk_full {
            (
                time_ms,
                once,
                requests,
                level,
                checksum,
                sets_time_at,
                stamp_ms,
                credit,
                wall,
                is_disk_full,
            )
                .serialize(serializer)
        } else if wall.is_some() {
            (time_ms, once, requests, level, checksum, sets_time_at, stamp_ms, credit, wall)
                .serialize(serializer)
        } else if credit.is_some() {
            (time_ms, once, requests, level, checksum, sets_time_at, stamp_ms, credit)
                .serialize(serializer)
        } else if *stamp_ms > 0 {
            (time_ms, once, requests, level, checksum, sets_time_at, stamp_ms).serialize(serializer)
        } else if sets_time_at.is_some() {
            (time_ms, once, requests, level, checksum, sets_time_at).serialize(serializer)
        } else if *checksum {
            (time_ms, once, requests, level, checksum).serialize(serializer)
        } else if !level.is_first() {
            (time_ms, once, requests, level).serialize(serializer)
        } else {
            (time_ms, once, requests).serialize(serializer)
        }
    }
}

impl<C> Batch<C> {
    /// Creates a batch of `requests` at log time 0, with no flags set.
    pub fn of(requests: Vec<Request<C>>) -> Self {
        let level = FeatureLevel::FIRST;
        Batch {
            time_ms: 0,
            once: false,
            requests,
            level,
            checksum: false,
            sets_time_at: None,
            stamp_ms: 0,
            credit: None,
            wall: None,
            is_disk_full: false,
        }
    }

    /// The time at which the batch was made, by its node's hybrid clock. It may be 0 below feature level 5.
    pub fn stamp_ms(&self) -> u64 {
        self.stamp_ms
    }

    /// Its commands, including those that a replica skips as duplicates.
    pub fn commands(&self) -> impl Iterator<Item = &C> {
        self.requests.iter().map(|request| &request.command)
    }

    /// The client and the serial of each command.
    pub fn ids(&self) -> impl Iterator<Item = (u64, u64)> {
        self.requests.iter().map(Request::id)
    }
}

/// A client, and the serial of one of its commands.
pub(crate) type RequestId = (u64, u64);

impl<C> Request<C> {
    pub(crate) fn id(&self) -> RequestId {
        (self.client_id, self.serial)
    }
}

#[derive(Clone)]
pub(crate) struct Waiter<A> {
    pub(crate) token: u64,
    /// `None` for the machine's own commands.
    pub(crate) reply: Option<A>,
    /// Node uptime when the command arrived.
    pub(crate) since: Duration,
    /// See [`Submit::expires_ms`](crate::Submit::expires_ms).
    pub(crate) expires_ms: u64,
}

pub(crate) struct OwnBatch<A> {
    pub(crate) command: Bytes,
    /// Its requests, in the order of the waiters. Empty for a batch without retries.
    pub(crate) requests: Vec<RequestId>,
    pub(crate) waiters: Vec<Waiter<A>>,
    /// Node uptime when the batch was first proposed. Unused for batches that are placed once.
    pub(crate) proposed: Duration,
    /// The batch was already in flight when the retry timer was set.
    pub(crate) old: bool,
    /// Its ids in former epochs, the latest first.
    pub(crate) former_ids: Vec<ProposalId>,
}

/// Commands that wait for room in a batch.
pub(crate) type Queue<M, A> = VecDeque<(Request<<M as ReplicatedMachine>::Command>, Waiter<A>)>;

/// Commands from the queue, and their waiters.
pub(crate) type BatchParts<M, A> =
    (Vec<Request<<M as ReplicatedMachine>::Command>>, Vec<Waiter<A>>);

/// A request that waits for a read barrier: a read, or a command whose feature level the group may
/// not have reached.
pub(crate) struct Read<M: ReplicatedMachine, A> {
    pub(crate) request: Request<M::Command>,
    pub(crate) waiter: Waiter<A>,
}

/// The number of queued commands that fit in the next batch. At least one, unless the queue is
/// empty.
pub(crate) fn next_batch<M: ReplicatedMachine, A>(queue: &Queue<M, A>, limits: &Limits) -> usize {
    let mut bytes = 0;
    let fits = |(request, _): &&(Request<M::Command>, Waiter<A>)| {
        bytes += M::Policy::weight(&request.command);
        bytes <= limits.batch_bytes_max || is_planted(Bug::LargeCommandsShareABatch)
    };
    let count = queue.iter().take(limits.batch_commands_max).take_while(fits).count();
    count.max(1).min(queue.len())
}
