//! Starts each stream's operations so that they take effect in order (CLERK-7 and CLERK-9).
//!
//! A stream has one *wave* in flight: writes to one group, reads of one group, or one other operation. The next wave
//! starts when that one has ended. A [`Bundle`] replaces many short waves.

mod wave;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate_protocol::planted_bugs::{Bug, is_planted};

use self::wave::{Target, Wave};
use crate::{
    bundle::{self, Bundle},
    limits::SCRIPT_BUNDLES_MAX,
    messages::{Outbound, Outcome, Refusal, Stream},
    routes::Routes,
    submission::{Completion, Submission},
};

/// A bundle of several groups costs about as much as this many waves.
const WAVES_MIN: usize = 4;
/// The length from which a store of one shard bundles a pipeline, to save each operation's overhead.
const PIPELINE_MIN: usize = 4;
/// With this many writes under way, a stream gains more by bundles than it loses by waiting for them.
const BULK_MIN: usize = 256;

/// What decides whether and how an operation starts.
pub(crate) struct Conditions<'a> {
    pub(crate) routes: &'a Routes,
    pub(crate) now: Duration,
    /// How long an operation may wait without any progress of its stream, and its refusal after that.
    pub(crate) limit: (Duration, Refusal),
}

enum Flight<U> {
    Idle,
    Wave(Wave<U>),
    /// A bundle, and whether it has scripts on several groups.
    Bundle(Bundle<U>, bool),
}

/// A stream that has operations without an outcome.
struct Queue<U> {
    waiting: VecDeque<Submission<U>>,
    flight: Flight<U>,
    /// The length of the last bundle, or 0 after a wave. It is `None` before either.
    last_length: Option<usize>,
    /// When a server last answered. Deadlines count from here, so a long pipeline does not time out.
    served_at: Duration,
    /// The maximum number of operations in a wave.
    window: usize,
}

/// The ordered streams of a clerk.
pub(crate) struct Streams<U> {
    queues: BTreeMap<Stream, Box<Queue<U>>>,
    /// The streams that may be able to start operations.
    changed: Vec<Stream>,
    /// The number of operations that wait or are bundled.
    held: usize,
    script_bundles: usize,
}

impl<U: Clone + PartialEq> Streams<U> {
    pub(crate) fn new() -> Self {
        Streams { queues: BTreeMap::new(), changed: vec![], held: 0, script_bundles: 0 }
    }

    pub(crate) fn held(&self) -> usize {
        self.held
    }

    pub(crate) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    fn note_change(&mut self, stream: Stream) {
        if self.changed.last() != Some(&stream) {
            self.changed.push(stream);
        }
    }

    /// Appends an operation to its stream.
    pub(crate) fn push(&mut self, submission: Submission<U>) {
        let stream = submission.header.stream;
        self.queues.entry(stream).or_insert_with(Queue::new).waiting.push_back(submission);
        self.held += 1;
        self.note_change(stream);
    }

    /// Reports an outcome, unless the operation has to run again.
    pub(crate) fn complete<A>(
        &mut self,
        completion: Completion<U>,
        now: Duration,
        sends: &mut Vec<Outbound<U, A>>,
    ) {
        let stream = completion.submission.header.stream;
        let Some(queue) = self.queues.get_mut(&stream) else {
            return completion.submission.header.report(completion.outcome, sends);
        };
        if let Outcome::Done(_) = completion.outcome {
            queue.served_at = now;
        }
        let mut again = vec![];
        if let Flight::Wave(wave) = &mut queue.flight {
            queue.window = queue.window.saturating_add(1);
            if let Some(repeats) = wave.complete(completion, sends) {
                if !repeats.is_empty() {
                    queue.window = wave.next_window();
                }
                (queue.flight, again) = (Flight::Idle, repeats);
            }
        } else if let Flight::Bundle(members, has_scripts) =
            std::mem::replace(&mut queue.flight, Flight::Idle)
        {
            let Completion { submission: Submission { op, .. }, outcome, .. } = completion;
            self.held -= members.len();
            self.script_bundles -= usize::from(has_scripts);
            if bundle::is_rejected(&outcome) {
                (queue.served_at, again) = (now, members.unpack(&op));
            } else {
                members.report(outcome, sends);
            }
        }
        self.held += again.len();
        match is_planted(Bug::RepeatsGoLast) {
            true => queue.waiting.extend(again),
            false => again.into_iter().rev().for_each(|one| queue.waiting.push_front(one)),
        }
        self.note_change(stream);
    }

    /// Returns the operations that may start now, and refuses those that have waited too long.
    pub(crate) fn start<A>(
        &mut self,
        conditions: &Conditions<'_>,
        sends: &mut Vec<Outbound<U, A>>,
    ) -> Vec<Submission<U>> {
        let (&Conditions { now, limit: (limit, refusal), .. }, mut started) = (conditions, vec![]);
        for stream in self.changed.drain(..) {
            let Some(queue) = self.queues.get_mut(&stream) else { continue };
            let before = queue.held();
            // An operation in flight has an earlier deadline, unless it is large and got more time.
            if let Flight::Idle = queue.flight {
                let is_over =
                    |one: &&Submission<U>| one.header.since.max(queue.served_at) + limit <= now;
                let over = queue.waiting.iter().take_while(is_over).count();
                for Submission { header, .. } in queue.waiting.drain(..over) {
                    header.report(Outcome::Refused(refusal), sends);
                }
                started.extend(queue.start_bundle(conditions, &mut self.script_bundles));
            }
            started.extend(std::iter::from_fn(|| queue.start_next(conditions)));
            self.held -= before - queue.held();
            if let Flight::Idle = queue.flight {
                self.queues.remove(&stream);
            }
        }
        started
    }
}

impl<U: Clone + PartialEq> Queue<U> {
    fn new() -> Box<Self> {
        Box::new(Queue {
            waiting: VecDeque::with_capacity(1),
            flight: Flight::Idle,
            last_length: None,
            served_at: Duration::ZERO,
            window: usize::MAX,
        })
    }

    fn held(&self) -> usize {
        match &self.flight {
            Flight::Bundle(members, _) => self.waiting.len() + members.len(),
            Flight::Idle | Flight::Wave(_) => self.waiting.len(),
        }
    }

    /// The length of the bundle that is worth sending now.
    fn plan_bundle(&self, conditions: &Conditions<'_>, takes_scripts: bool) -> Option<usize> {
        let waiting = &self.waiting;
        if conditions.routes.shards()? == 1 {
            // Later operations wait for a bundle, so a stream that keeps sending a few gets none.
            let is_pipeline = self.last_length.is_none()
                && waiting.len() >= PIPELINE_MIN
                && !waiting.iter().all(|one| one.op.is_read())
                && !waiting.iter().any(|one| bundle::has_session(&one.op))
                && bundle::fitting(waiting.iter(), true) == waiting.len();
            let under_way = waiting.len() + self.last_length.unwrap_or(0);
            if is_pipeline || under_way < BULK_MIN {
                return is_pipeline.then_some(waiting.len());
            }
            let length = bundle::bulk(waiting.iter());
            return (length >= BULK_MIN.min(waiting.len()).max(1)).then_some(length);
        }
        waiting.get(1)?;
        let length = bundle::fitting(waiting.iter(), takes_scripts);
        let targets = waiting.range(..length).map(|one| Target::of(&one.op, conditions));
        wave::rounds(targets).nth(WAVES_MIN - 1).map(|()| length)
    }

    fn start_bundle(
        &mut self,
        conditions: &Conditions<'_>,
        script_bundles: &mut usize,
    ) -> Option<Submission<U>> {
        let length = self.plan_bundle(conditions, *script_bundles < SCRIPT_BUNDLES_MAX)?;
        let (members, Submission { op, mut header }) = Bundle::pack(self.waiting.drain(..length));
        let has_scripts =
            conditions.routes.shards() != Some(1) && op.calls().any(|it| it.is_script());
        *script_bundles += usize::from(has_scripts);
        (header.since, header.is_alone) = (header.since.max(self.served_at), true);
        (self.flight, self.last_length) = (Flight::Bundle(members, has_scripts), Some(length));
        Some(Submission { op, header })
    }

    /// Takes the next operation if it can begin a wave, or join the one in flight.
    fn start_next(&mut self, conditions: &Conditions<'_>) -> Option<Submission<U>> {
        let target = Target::of(&self.waiting.front()?.op, conditions);
        if let Flight::Idle = self.flight {
            (self.flight, self.last_length) = (Flight::Wave(Wave::new()), Some(0));
        }
        let Flight::Wave(wave) = &mut self.flight else { return None };
        let position = wave.admit(target, self.window)?;
        let mut next = self.waiting.pop_front()?;
        (next.header.position, next.header.since) =
            (position, next.header.since.max(self.served_at));
        next.header.is_alone = target.is_none();
        Some(next)
    }
}
