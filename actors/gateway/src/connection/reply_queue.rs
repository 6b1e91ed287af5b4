//! Keeps replies in request order (GATEWAY-1), and bounds what is in flight (GATEWAY-4).

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_kvserver::Op;
use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{
    long_replies::LongReplies,
    pending::{Pending, Responder},
    pipeline::{Pipeline, asks_for_retry, forbid_retry},
    submission::{Seq, Submission, Work},
};
use crate::{
    NodeInfo, Publication, Tally,
    command_stats::Access,
    limits::{
        LOCAL_BYTES_MAX, ORDERED_BYTES_MAX, ORDERED_IN_A_ROW_MAX, OUTPUT_BYTES_MAX,
        OUTSTANDING_MAX, REPLY_BYTES_MIN,
    },
    order::UnderWay,
    resp::{self, Protocol, Value},
    slow_log::CommandStart,
};

/// The reply queue capacity that an idle connection keeps.
const ANSWERS_KEPT: usize = 8;

#[derive(Debug)]
enum Answer {
    /// The request is in flight.
    Pending(Pending),
    /// Its outcome has arrived. It counts with these bytes.
    Outcome(Value, Protocol, usize),
    /// An encoded immediate reply. Empty if the reply is suppressed.
    Encoded(Bytes),
    /// A push message queued between replies.
    Pushed(Bytes),
    /// Later replies wait for the outcome of a later request, which may not be known yet.
    Withheld(Option<Seq>),
}

/// A connection's requests in flight and its unread replies.
#[derive(Debug, Default)]
pub(super) struct ReplyQueue {
    under_way: UnderWay,
    pub(super) long_replies: LongReplies,
    pub(super) pipeline: Pipeline,
    /// The reads that went through the log since the last other request.
    ordered_in_a_row: usize,
    /// Published messages that wait for earlier requests, and their bytes.
    messages: BTreeMap<Seq, Vec<Publication>>,
    message_bytes: usize,
    /// Pending requests, and the replies queued behind them.
    answers: VecDeque<Answer>,
    /// The sequence number of the first entry in `answers`.
    first: Seq,
    /// Bytes of the entries in `answers` that are already encoded.
    local_bytes: usize,
    /// Bytes of those that are outcomes.
    pub(super) outcome_bytes: usize,
    /// The bytes of the operations in flight.
    operation_bytes: usize,
    /// Encoded output for the client, in order.
    output: BytesMut,
    /// The size limit of `output`.
    output_bytes_max: usize,
    tally: Tally,
    /// Completed requests whose latency is not recorded yet. The flag marks errors.
    ended: Vec<(CommandStart, Option<Access>, bool)>,
}

impl ReplyQueue {
    pub(super) fn new() -> ReplyQueue {
        ReplyQueue { output_bytes_max: OUTPUT_BYTES_MAX, ..ReplyQueue::default() }
    }

    pub(super) fn has_room(&self) -> bool {
        self.answers.len() < OUTSTANDING_MAX
            && self.long_replies.has_room()
            && self.local_bytes + self.message_bytes < LOCAL_BYTES_MAX
            && self.output.len() < self.output_bytes_max
    }

    /// Whether the client should read before it gets more values.
    pub(super) fn awaits_reader(&self) -> bool {
        let unread = self.output.len() + self.outcome_bytes;
        self.long_replies.has_any()
            && self.has_output()
            && unread >= self.long_replies.memory.replies
    }

    /// Whether it should, and has not for a while.
    pub(super) fn is_stalled(&self) -> bool {
        self.awaits_reader() && self.output_bytes_max > OUTPUT_BYTES_MAX
    }

    /// Routes reads through the log if that avoids a wait (GATEWAY-2). This applies to a read after
    /// writes, and to reads before a write. `unsent` holds the submissions that can still change.
    pub(super) fn put_in_order(
        &mut self,
        (work, pending): (&mut Work, &mut Pending),
        unsent: &mut [Submission],
        node: &NodeInfo,
    ) {
        if self.operation_bytes >= ORDERED_BYTES_MAX || !self.conflicts(pending) {
            return;
        }
        if pending.footprint.is_read() {
            if self.ordered_in_a_row < ORDERED_IN_A_ROW_MAX && pending.may_order(work, node) {
                pending.order(work);
            }
            return;
        }
        let reads = self.under_way.reads();
        let Some(first) = unsent.len().checked_sub(reads) else { return };
        let may_order = |Submission { seq, work }: &Submission| {
            self.pending(*seq).is_some_and(|read| read.may_order(work, node))
        };
        if reads > ORDERED_IN_A_ROW_MAX || !unsent[first..].iter().all(may_order) {
            return;
        }
        for Submission { seq, work } in &mut unsent[first..] {
            if let Answer::Pending(read) = &mut self.answers[(seq.0 - self.first.0) as usize] {
                self.under_way.end(&read.footprint);
                read.order(work);
                self.under_way.begin(&read.footprint);
            }
        }
    }

    /// Merges consecutive reads that go through the log. One more read in an operation costs far
    /// less than one more operation.
    pub(super) fn join_reads(&mut self, submissions: &mut Vec<Submission>) {
        submissions.dedup_by(|next, first| {
            let (
                Work::Operate(Op::Atomic { ops: more, .. }),
                Work::Operate(Op::Atomic { ops, .. }),
            ) = (&mut next.work, &mut first.work)
            else {
                return false;
            };
            let is_read = |next: &Pending| matches!(next.responder, Responder::Ordered(..));
            if next.seq.0 != first.seq.0 + ops.len() as u64
                || !self.pending(next.seq).is_some_and(is_read)
            {
                return false;
            }
            let Some(Answer::Pending(Pending { responder: Responder::Ordered(_, count), .. })) =
                self.answers.get_mut((first.seq.0 - self.first.0) as usize)
            else {
                return false;
            };
            *count += 1;
            ops.append(more);
            true
        });
    }

    /// The sequence number of the next request.
    pub(super) fn next_seq(&self) -> Seq {
        Seq(self.first.0 + self.answers.len() as u64)
    }

    /// Keeps a request's messages until all earlier requests have their outcomes (GATEWAY-2).
    pub(super) fn hold_messages(&mut self, seq: Seq, messages: Vec<Publication>) {
        if !messages.is_empty() {
            self.pipeline.has_written = true;
            self.message_bytes += messages.iter().map(weight).sum::<usize>();
            self.messages.entry(seq).or_default().extend(messages);
        }
    }

    /// Moves the messages that are ready to `due`.
    pub(super) fn release_messages(&mut self, due: &mut Vec<Publication>) {
        if self.messages.is_empty() {
            return;
        }
        let is_settled = |answer: &&Answer| {
            !matches!(answer, Answer::Pending(_)) || is_planted(Bug::PublishedEarly)
        };
        let open = Seq(self.first.0 + self.answers.iter().take_while(is_settled).count() as u64);
        while let Some(first) = self.messages.first_entry().filter(|first| *first.key() <= open) {
            self.message_bytes -= first.get().iter().map(weight).sum::<usize>();
            due.extend(first.remove());
        }
    }

    pub(super) fn push_pending(&mut self, pending: Pending) -> Seq {
        let seq = self.next_seq();
        let is_ordered = matches!(pending.responder, Responder::Ordered(..));
        self.ordered_in_a_row = if is_ordered { self.ordered_in_a_row + 1 } else { 0 };
        self.under_way.begin(&pending.footprint);
        self.long_replies.in_flight += usize::from(pending.may_be_long);
        self.operation_bytes += pending.bytes;
        self.answers.push_back(Answer::Pending(pending));
        self.make_room();
        seq
    }

    pub(super) fn push_local(&mut self, value: &Value, protocol: Protocol, silent: bool) {
        self.tally.count(value);
        if asks_for_retry(value) && !silent {
            self.pipeline.has_more = None;
            return self.answers.push_back(Answer::Outcome(value.clone(), protocol, 0));
        }
        if self.answers.is_empty() {
            self.tally.commands += 1;
            if !silent {
                resp::encode(value, protocol, &mut self.output);
            }
            return;
        }
        let mut bytes = BytesMut::new();
        if !silent {
            resp::encode(value, protocol, &mut bytes);
        }
        self.local_bytes += bytes.len();
        self.answers.push_back(Answer::Encoded(bytes.freeze()));
        self.make_room();
    }

    /// Returns the pending request with this sequence number.
    pub(super) fn pending(&self, seq: Seq) -> Option<&Pending> {
        let place = usize::try_from(seq.0.checked_sub(self.first.0)?).ok()?;
        match self.answers.get(place)? {
            Answer::Pending(pending) => Some(pending),
            _ => None,
        }
    }

    /// Holds back all further replies.
    pub(super) fn withhold(&mut self) {
        self.answers.push_back(Answer::Withheld(None));
    }

    /// Lets those replies go once the last request has its outcome.
    pub(super) fn release_after_last(&mut self) {
        let last = self.last_open();
        let mut answers = self.answers.iter_mut();
        if let Some(answer) = answers.rfind(|answer| matches!(answer, Answer::Withheld(_))) {
            *answer = Answer::Withheld(last);
        }
    }

    /// Suppresses the reply to a pending request.
    pub(super) fn silence(&mut self, seq: Seq) {
        if let Some(Answer::Pending(pending)) =
            self.answers.get_mut((seq.0 - self.first.0) as usize)
        {
            pending.silent = true;
        }
    }

    pub(super) fn answer(&mut self, seq: Seq, value: Value) {
        let place = (seq.0 - self.first.0) as usize;
        let Some(answer) = self.answers.get_mut(place) else { return };
        let Answer::Pending(pending) = answer else { return };
        let has_failed = matches!(value, Value::Error(_));
        self.ended.push((pending.begun.clone(), pending.access(), has_failed));
        self.under_way.end(&pending.footprint);
        match asks_for_retry(&value) {
            true => self.pipeline.has_more = None,
            false => self.pipeline.has_written |= !pending.footprint.is_read(),
        }
        let bytes = if pending.may_be_long { self.long_replies.end(&value) } else { 0 };
        self.operation_bytes -= pending.bytes;
        self.tally.count(&value);
        *answer = match pending.silent {
            true => Answer::Encoded(Bytes::new()),
            false => {
                self.outcome_bytes += bytes;
                Answer::Outcome(value, pending.protocol, bytes)
            }
        };
    }

    /// Ends a request without a reply, because it will be read again.
    pub(super) fn withdraw(&mut self, seq: Seq) {
        self.silence(seq);
        self.answer(seq, Value::Null);
        self.ended.pop();
    }

    /// Flushes replies, so that a client that sends without reading can continue.
    fn make_room(&mut self) {
        if self.output_bytes_max > OUTPUT_BYTES_MAX {
            self.flush();
        }
    }

    /// Whether another reply may be encoded. One that shares its values costs little memory until then, so it waits for its
    /// reader unless the queue is full and blocks further requests.
    fn may_encode(&self) -> bool {
        let is_full = self.answers.len() >= OUTSTANDING_MAX
            || self.local_bytes + self.message_bytes >= LOCAL_BYTES_MAX;
        // A short output stays in the cache, and needs no fresh pages.
        let has_enough = self.long_replies.has_any() && self.output.len() >= REPLY_BYTES_MIN;
        let waits = has_enough && self.long_replies.memory.shares_values && !is_full;
        self.output.len() < self.output_bytes_max && !waits
    }

    /// Whether the pipeline has a write before this request that may take effect.
    pub(super) fn has_written_before(&self, seq: Seq) -> bool {
        let writes = |it: &Answer| matches!(it, Answer::Pending(it) if !it.footprint.is_read());
        let mut earlier = self.answers.iter().take((seq.0 - self.first.0) as usize);
        self.pipeline.has_written || earlier.any(writes)
    }

    /// Whether the client may send its whole pipeline again. `None` if that is not known yet.
    fn may_retry(&self) -> Option<bool> {
        Some(!self.pipeline.has_more? && !self.has_written_before(self.next_seq()))
    }

    /// Moves completed replies from the front of the queue to the output, up to the output limit.
    pub(super) fn flush(&mut self) {
        let mut may_retry = None;
        while self.may_encode() {
            if matches!(self.answers.front(), Some(Answer::Outcome(it, ..)) if asks_for_retry(it)) {
                may_retry = may_retry.or_else(|| self.may_retry());
                match (may_retry, &mut self.answers[0]) {
                    (None, _) => break,
                    (Some(false), Answer::Outcome(refusal, ..)) => forbid_retry(refusal),
                    _ => {}
                }
            }
            let is_answer =
                !matches!(self.answers.front(), Some(Answer::Pushed(_) | Answer::Withheld(_)));
            match self.answers.front() {
                Some(Answer::Withheld(Some(seq))) if self.pending(*seq).is_none() => {}
                None | Some(Answer::Pending(_) | Answer::Withheld(_)) => break,
                Some(Answer::Outcome(value, protocol, bytes)) => {
                    self.outcome_bytes -= bytes;
                    resp::encode(value, *protocol, &mut self.output);
                }
                Some(Answer::Encoded(bytes) | Answer::Pushed(bytes)) => {
                    self.local_bytes -= bytes.len();
                    self.output.extend_from_slice(bytes);
                }
            }
            self.answers.pop_front();
            self.first.0 += 1;
            self.tally.commands += u64::from(is_answer);
        }
        if self.answers.is_empty() && self.answers.capacity() > ANSWERS_KEPT {
            self.answers = VecDeque::new();
        }
    }

    pub(super) fn push(&mut self, message: &[u8], protocol: Protocol) {
        if protocol == Protocol::Resp2 && !self.answers.is_empty() {
            self.local_bytes += message.len();
            self.answers.push_back(Answer::Pushed(Bytes::copy_from_slice(message)));
        } else {
            self.output.extend_from_slice(message);
        }
    }

    pub(super) fn drain_output(&mut self, out: &mut BytesMut) {
        if out.is_empty() {
            *out = std::mem::take(&mut self.output);
        } else {
            out.extend_from_slice(&std::mem::take(&mut self.output));
        }
        self.flush();
    }

    pub(super) fn allow_output(&mut self, bytes: usize) {
        self.output_bytes_max = bytes;
    }

    pub(super) fn is_answered(&self, seq: Seq) -> bool {
        seq < self.first
    }

    fn last_open(&self) -> Option<Seq> {
        let open = self.answers.len() as u64;
        (open > 0).then(|| Seq(self.first.0 + open - 1))
    }

    pub(super) fn has_outstanding(&self) -> bool {
        self.answers.iter().any(|answer| matches!(answer, Answer::Pending(_)))
    }

    pub(super) fn outstanding(&self) -> usize {
        self.answers.iter().filter(|answer| matches!(answer, Answer::Pending(_))).count()
    }

    pub(super) fn output_bytes(&self) -> usize {
        self.output.len() + self.local_bytes
    }

    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    pub(super) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Whether a request must wait for one in flight (GATEWAY-2).
    pub(super) fn conflicts(&self, pending: &Pending) -> bool {
        self.under_way.conflicts(&pending.footprint)
    }

    /// The sequence numbers of all entries in the queue.
    pub(super) fn seqs(&self) -> impl Iterator<Item = Seq> + use<> {
        (self.first.0..self.first.0 + self.answers.len() as u64).map(Seq)
    }

    pub(super) fn operation_bytes(&self) -> usize {
        self.operation_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.answers.is_empty() && self.output.is_empty()
    }

    /// Counts the hits and misses in a reply.
    pub(super) fn count_keys(&mut self, command: &'static str, answer: &Value) {
        self.tally.count_keys(command, answer);
    }

    /// Counts a command that has no reply.
    pub(super) fn count_silent(&mut self) {
        self.tally.commands += 1;
    }

    /// Drains the requests completed since the last call. The flag marks errors.
    pub(super) fn drain_ended(
        &mut self,
    ) -> impl Iterator<Item = (CommandStart, Option<Access>, bool)> {
        self.ended.drain(..)
    }
}

fn weight(publication: &Publication) -> usize {
    publication.channel.len() + publication.message.len()
}
