//! Assigns serials to operations, and decides what each reply proves about an operation's outcome.
//!
//! The core and the model of exactly-once both use these rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_kvserver::{
    DISK_FULL, KvError, Op, RedisCall, Reply, Value, commands::errors::OTHER_VERSION,
};
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Outcome as Answer, Request};
use quorate_shardmaster::ShardId;

use crate::{
    messages::{Outcome, Refusal, Stream},
    submission::UNORDERED,
};

/// The pause before a retry when a server cannot serve.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// A new group reaches its feature level within this time after its first node is ready.
pub(crate) const FORMATION: Duration = Duration::from_millis(500);
/// The first pause before a retry while a shard moves.
const DETOUR: Duration = Duration::from_millis(4);
/// The number of redirections that use the short pause. Together they last about as long as a shard
/// may be unavailable.
const QUICK_DETOURS: u32 = 24;
/// The number of token bits that hold the attempt number. The others hold the serial and a flag.
const ATTEMPT_BITS: u32 = 16;
/// Attempts from this number on share a token, so an answer cannot prove that a particular one had
/// no effect.
const ATTEMPTS_MAX: u64 = (1 << 15) - 1;

/// A pseudo-shard for operations that were opened before a split. They may belong to any of the new
/// shards.
pub(crate) const BEFORE_SPLIT: ShardId = ShardId(u16::MAX);

/// The shard within which a write is ordered. An ordered stream has one chain for all shards.
fn chain(stream: Stream, shard: ShardId) -> ShardId {
    if stream == UNORDERED { shard } else { BEFORE_SPLIT }
}

/// The serials of one client (CLERK-1).
#[derive(Clone, Debug)]
pub struct Session {
    client_id: u64,
    last_serial: u64,
    /// The serials without an outcome, each with its shard. Each write also has its stream.
    open: BTreeMap<u64, (ShardId, Option<Stream>)>,
    /// Whether an operation was opened in a shard since the last split.
    has_shards: bool,
    /// The open writes, in the order of each stream.
    writes: BTreeSet<(Stream, ShardId, u64)>,
}

impl Session {
    /// Creates a session without operations. The client id must be new (CLERK-3).
    pub fn new(client_id: u64) -> Session {
        let (open, writes) = Default::default();
        Session { client_id, last_serial: 0, open, has_shards: false, writes }
    }

    pub(crate) fn client_id(&self) -> u64 {
        self.client_id
    }

    pub(crate) fn next_serial(&self) -> u64 {
        self.last_serial + 1
    }

    /// Gives an operation its serial.
    pub fn open(&mut self, shard: ShardId, is_write: bool) -> u64 {
        self.open_in(UNORDERED, shard, is_write)
    }

    /// Like [`Session::open`], in any stream.
    pub(crate) fn open_in(&mut self, stream: Stream, shard: ShardId, is_write: bool) -> u64 {
        self.last_serial += 1;
        self.open.insert(self.last_serial, (shard, is_write.then_some(stream)));
        self.has_shards |= shard != BEFORE_SPLIT;
        if is_write {
            self.writes.insert((stream, chain(stream, shard), self.last_serial));
        }
        self.last_serial
    }

    /// Moves all open operations to [`BEFORE_SPLIT`]. Later operations are ordered after them in
    /// every shard.
    pub(crate) fn on_split(&mut self) {
        self.open.values_mut().for_each(|(shard, _)| *shard = BEFORE_SPLIT);
        self.has_shards = false;
        let writes = std::mem::take(&mut self.writes).into_iter();
        self.writes = writes.map(|(stream, _, serial)| (stream, BEFORE_SPLIT, serial)).collect();
    }

    /// Whether an operation was opened in a shard since the last split.
    pub(crate) fn has_shards(&self) -> bool {
        self.has_shards
    }

    /// Notes that an operation has an outcome.
    pub fn close(&mut self, shard: ShardId, serial: u64) {
        if let Some((_, Some(stream))) = self.open.remove(&serial) {
            self.writes.remove(&(stream, chain(stream, shard), serial));
        }
    }

    /// Builds the request for a pending operation. It carries the oldest pending serial
    /// (CLERK-4). A write also names the preceding pending write in its stream (CLERK-7).
    pub fn request<C>(&self, shard: ShardId, serial: u64, command: C) -> Request<C> {
        let after = self.predecessor(shard, serial).filter(|_| !is_planted(Bug::PipelineReversed));
        self.request_after(shard, serial, after.unwrap_or(0), command)
    }

    /// Like [`Session::request`], with a given predecessor.
    pub(crate) fn request_after<C>(
        &self,
        shard: ShardId,
        serial: u64,
        after: u64,
        command: C,
    ) -> Request<C> {
        let counts = |other: ShardId| {
            !is_planted(Bug::AcknowledgedTooEarly)
                && (other == shard || !is_planted(Bug::AcknowledgedByShard))
        };
        let oldest = self.open.iter().find(|(_, (other, _))| counts(*other));
        let acked_below = oldest.map_or(self.next_serial(), |(serial, _)| *serial);
        Request { client_id: self.client_id, serial, acked_below, after, command }
    }

    /// The open writes of a stream.
    pub(crate) fn writes(&self, stream: Stream) -> impl Iterator<Item = u64> {
        let all = (stream, ShardId(0), 0)..=(stream, BEFORE_SPLIT, u64::MAX);
        self.writes.range(all).map(|(.., serial)| *serial)
    }

    /// The last open write before a write, in its chain.
    pub(crate) fn predecessor(&self, shard: ShardId, serial: u64) -> Option<u64> {
        let stream = self.open.get(&serial)?.1?;
        let last_in =
            |shard| self.writes.range((stream, shard, 0)..(stream, shard, serial)).next_back();
        (stream == UNORDERED)
            .then(|| last_in(shard))
            .flatten()
            .or_else(|| last_in(BEFORE_SPLIT))
            .map(|(.., serial)| *serial)
    }
}

/// The serial in a token of [`Attempts::token`].
pub fn serial_of(token: u64) -> u64 {
    token >> ATTEMPT_BITS
}

/// How often an operation was sent, and which attempts are in doubt.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    count: u64,
    is_last_in_doubt: bool,
    is_earlier_in_doubt: bool,
    /// How often a group has answered that it lacks the shard.
    detours: u32,
}

/// The context in which a reply is interpreted.
#[derive(Clone, Copy, Debug)]
pub struct AnswerContext<'a> {
    /// The operation.
    pub op: &'a Op,
    /// How long it has been under way.
    pub age: Duration,
    /// Whether the servers remember their replies to this clerk.
    pub has_session: bool,
    /// Whether the group has another server to ask.
    pub has_other_server: bool,
}

/// What the clerk does after an answer.
#[derive(Debug)]
pub enum Decision {
    /// Wait for another answer, or for the next retry.
    Wait,
    /// Retry after this pause.
    Retry(Duration),
    /// Retry at another group.
    Redirect {
        /// The group to ask; group 0 means the shardmasters.
        ask: GroupId,
        /// The number of the configuration that the server has.
        number: u64,
        /// The pause before the retry.
        pause: Duration,
    },
    /// Report this outcome.
    Finish(Outcome),
}

impl Attempts {
    /// How often the operation was sent.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether the last attempt was sent, and not refused.
    pub(crate) fn is_last_in_doubt(&self) -> bool {
        self.is_last_in_doubt
    }

    /// Whether any attempt may have taken effect, or still may.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_last_in_doubt || self.is_earlier_in_doubt
    }

    /// Whether the clerk may be sending to the wrong group.
    pub(crate) fn doubts_group(&self) -> bool {
        self.detours > 0 || self.is_earlier_in_doubt
    }

    /// Whether a retry should go to another server, because this one does not answer or keeps
    /// redirecting.
    pub(crate) fn doubts_server(&self) -> bool {
        self.is_last_in_doubt || self.detours > QUICK_DETOURS && self.detours % 8 == 7
    }

    /// Begins an attempt.
    pub fn on_send(&mut self) {
        self.is_earlier_in_doubt |= self.is_last_in_doubt;
        self.is_last_in_doubt = true;
        self.count += 1;
    }

    /// The token of the last attempt. Answers carry the token, so a late answer is not mistaken for
    /// that of a newer attempt.
    pub fn token(&self, serial: u64) -> u64 {
        (serial << ATTEMPT_BITS) | self.count.min(ATTEMPTS_MAX)
    }

    /// Whether a token certainly names the last attempt.
    pub(crate) fn is_last(&self, token: u64) -> bool {
        token & ATTEMPTS_MAX == self.count && self.count < ATTEMPTS_MAX
    }

    /// Whether a token names the only attempt that may have been executed.
    pub(crate) fn is_sole(&self, token: u64) -> bool {
        self.is_last(token) && !self.is_earlier_in_doubt
    }

    /// Decides what the answer to an attempt proves (CLERK-2 and CLERK-5).
    #[inline]
    pub fn on_answer(
        &mut self,
        token: u64,
        answer: Answer<Reply>,
        case: AnswerContext<'_>,
    ) -> Decision {
        let (is_last, has_rival) = (self.is_last(token), self.is_earlier_in_doubt);
        let outcome = match answer {
            // The command was applied, but this copy of the session lacks its reply.
            Answer::Done(Reply::Error(KvError::AnswerNotKept))
                if !matches!(case.op, Op::Once { .. }) =>
            {
                Outcome::Unknown
            }
            Answer::Done(reply) => return self.on_reply(is_last, reply, case),
            Answer::Early if is_last => return self.on_refusal(DETOUR),
            Answer::Early => return Decision::Wait,
            // Without a session the clerk always tries another server.
            Answer::Busy | Answer::Full | Answer::NotPlaced if is_last && !case.has_session => {
                return self.on_refusal(PAUSE);
            }
            _ if !case.has_session => return Decision::Retry(PAUSE),
            Answer::Forgotten if is_versioned(case.op) => Outcome::Maybe,
            Answer::Forgotten => Outcome::Unknown,
            _ if has_rival => return Decision::Wait,
            Answer::Busy => Outcome::Refused(Refusal::Busy),
            Answer::Full => Outcome::Refused(Refusal::DiskFull),
            Answer::NotPlaced => Outcome::Refused(Refusal::NotReady),
            Answer::Stopped | Answer::Displaced if case.op.is_read() => match case.has_other_server
            {
                true => return Decision::Retry(DETOUR),
                false => Outcome::Refused(Refusal::NotReady),
            },
            Answer::Stopped | Answer::Displaced if case.has_other_server => return Decision::Wait,
            Answer::Stopped | Answer::Displaced => Outcome::Unknown,
        };
        Decision::Finish(outcome)
    }

    #[inline]
    fn on_reply(&mut self, is_last: bool, reply: Reply, case: AnswerContext<'_>) -> Decision {
        let may_repeat = self.is_earlier_in_doubt && !case.has_session;
        match reply {
            Reply::Error(KvError::WrongGroup { .. }) if !is_last => Decision::Wait,
            Reply::Error(error @ KvError::WrongGroup { ask, number }) => {
                self.is_earlier_in_doubt |= error.is_withdrawal();
                self.is_last_in_doubt = false;
                self.detours += 1;
                let pause = match self.detours {
                    1 => Duration::ZERO,
                    detours => DETOUR * (1 << detours.saturating_sub(QUICK_DETOURS).min(3)),
                };
                Decision::Redirect { ask, number, pause }
            }
            // This replica may lag, and another one may have accepted an earlier attempt.
            Reply::Error(KvError::FeatureLevel { .. }) if self.is_earlier_in_doubt => {
                Decision::Wait
            }
            Reply::Error(KvError::FeatureLevel { .. }) if is_last && case.age < FORMATION => {
                self.on_refusal(PAUSE)
            }
            // It waits until all groups have the level, or until its deadline.
            Reply::Error(KvError::CrossShard) if is_last => self.on_refusal(PAUSE),
            Reply::Error(KvError::CrossShard) => Decision::Wait,
            // An earlier attempt may have succeeded, or still may.
            Reply::Error(KvError::OutOfMemory | KvError::Unavailable) if may_repeat => {
                Decision::Retry(PAUSE)
            }
            // The session stores this reply, so every attempt gets the same one.
            Reply::Error(KvError::Unavailable) => {
                Decision::Finish(Outcome::Refused(Refusal::KeysUnavailable))
            }
            Reply::Redis(Value::Error(text)) if text == DISK_FULL => {
                Decision::Finish(Outcome::Refused(Refusal::DiskFull))
            }
            Reply::Redis(Value::Error(text))
                if may_repeat
                    && text.starts_with(OTHER_VERSION)
                    && is_versioned(case.op)
                    && !is_planted(Bug::RetryTakenForRefused) =>
            {
                Decision::Finish(Outcome::Maybe)
            }
            reply => Decision::Finish(Outcome::Done(reply)),
        }
    }

    /// The last attempt had no effect, and will have none.
    pub(crate) fn on_refusal(&mut self, pause: Duration) -> Decision {
        self.is_last_in_doubt = false;
        Decision::Retry(pause)
    }

    /// The outcome of an operation that the clerk gives up for this reason (CLERK-2).
    pub fn give_up(&self, op: &Op, reason: Refusal) -> Outcome {
        if op.is_read() {
            Outcome::Refused(reason)
        } else if self.is_in_doubt() {
            Outcome::Unknown
        } else {
            Outcome::Refused(if self.detours > 0 { Refusal::Moving } else { reason })
        }
    }
}

/// Whether an operation is a versioned Put, which can succeed only once.
fn is_versioned(op: &Op) -> bool {
    op.call().is_some_and(RedisCall::is_versioned)
}
