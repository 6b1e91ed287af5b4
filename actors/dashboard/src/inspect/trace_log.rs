//! Buffers this node's recent events for the trace streams of all nodes. The tracer runs only while
//! a stream reads.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use quorate_gateway::ANSWER_KINDS;
use quorate_protocol::{GroupId, Role};
use quorate_runtime::{Cause, Event, EventView, Tracer};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The maximum number of buffered events.
const EVENTS_MAX: usize = 1 << 14;
/// The tracer stops when nobody has read for this long.
const UNREAD: Duration = Duration::from_secs(3);
/// The minimum number of events that get a description after each query. A filter may match only a
/// few of them.
const DESCRIBED_MIN: usize = 512;
/// How far an excerpt extends beyond its command, to cover slower replicas and clock skew.
const MARGIN_US: u64 = 2000;

/// The maximum number of steps from an answer back to its group, through the gateway and the clerk.
const CAUSES_MAX: usize = 5;

/// The events that a reader wants.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Filter {
    pub(super) group: Option<GroupId>,
    pub(super) role: Option<Role>,
    pub(super) kind: Option<String>,
}

impl Filter {
    fn admits(&self, event: &Event) -> bool {
        let actor = event.actor;
        self.group.is_none_or(|group| actor.is_some_and(|actor| actor.group == group))
            && self.role.is_none_or(|role| actor.is_some_and(|actor| actor.role == role))
            && self.kind.as_ref().is_none_or(|kind| kind == event.kind)
    }
}

/// The time span of one client command.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Command {
    pub(super) answered_us: u64,
    pub(super) took_us: u64,
    /// Its connection; `None` on the other nodes.
    pub(super) client: Option<u64>,
    /// The group that has answered it, if the trace shows that.
    pub(super) group: Option<GroupId>,
}

/// The events to return if there are too many.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Excerpt {
    Nothing,
    Newest,
    /// The events during this command, except the steps for other clients and groups.
    During(Command),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TraceQuery {
    /// The `cursor` of the last part; `None` begins now.
    pub(super) after: Option<u64>,
    /// The `cursor` to end at; `None` ends now.
    pub(super) until: Option<u64>,
    pub(super) filter: Filter,
    pub(super) events_max: usize,
    pub(super) excerpt: Excerpt,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TracePart {
    pub(super) cursor: u64,
    /// The number of matching events between the cursors, including those that were dropped from
    /// the buffer.
    pub(super) count: u64,
    pub(super) events: Vec<EventView>,
    pub(super) slowest: Option<Command>,
}

pub(super) struct TraceLog {
    tracer: Arc<Tracer>,
    /// The wall-clock time at the tracer's time 0. Cursors start at this value too, so they reveal
    /// a restart.
    epoch_us: u64,
    events: VecDeque<Event>,
    /// The cursor after the last event.
    end: u64,
    read_at: Instant,
}

impl TraceLog {
    pub(super) fn new(tracer: Arc<Tracer>, wall_us: u64) -> Self {
        let epoch_us = wall_us.saturating_sub(tracer.now().as_micros() as u64);
        TraceLog {
            tracer,
            epoch_us,
            events: VecDeque::new(),
            end: epoch_us,
            read_at: Instant::now(),
        }
    }

    pub(super) fn stop_if_unread(&mut self) {
        if self.tracer.is_on() && self.read_at.elapsed() >= UNREAD {
            self.tracer.switch(false);
            self.collect();
            self.events = VecDeque::new();
        }
    }

    fn collect(&mut self) {
        let (events, dropped) = self.tracer.take();
        if dropped > 0 {
            // The cursors of the kept events must have no gap.
            self.events.clear();
        }
        self.end += dropped + events.len() as u64;
        self.events.drain(
            ..(self.events.len() + events.len()).saturating_sub(EVENTS_MAX).min(self.events.len()),
        );
        self.events.extend(events);
    }

    pub(super) fn read(&mut self, query: &TraceQuery) -> TracePart {
        self.tracer.describe_next(query.events_max.max(DESCRIBED_MIN) as u64);
        self.tracer.switch(true);
        self.read_at = Instant::now();
        self.collect();
        let cursor = query.until.unwrap_or(self.end).clamp(self.epoch_us, self.end);
        let after = query.after.unwrap_or(cursor).clamp(self.epoch_us, cursor);
        let first = self.end - self.events.len() as u64;
        let wanted = |from: u64| {
            let range = from.saturating_sub(first) as usize..cursor.saturating_sub(first) as usize;
            self.events.range(range).filter(|event| query.filter.admits(event))
        };
        let (kept, gone) = (wanted(after).count(), first.min(cursor).saturating_sub(after));
        let slowest = wanted(after)
            .filter(|event| ANSWER_KINDS.contains(&event.kind))
            .max_by_key(|event| event.wait);
        let events: Vec<&Event> = match query.excerpt {
            _ if kept <= query.events_max => wanted(after).collect(),
            Excerpt::Nothing => vec![],
            Excerpt::Newest => wanted(after).skip(kept - query.events_max).collect(),
            Excerpt::During(command) => {
                let mut events: Vec<_> =
                    wanted(0).filter(|event| self.is_during(event, command)).collect();
                // Keep the first and the last events, which are the most informative.
                let half = query.events_max / 2;
                events.drain(
                    half.min(events.len())
                        ..events.len().saturating_sub(half).max(half.min(events.len())),
                );
                events
            }
        };
        TracePart {
            cursor,
            count: kept as u64 + gone,
            events: events.into_iter().map(|event| event.view(self.epoch_us)).collect(),
            slowest: slowest.map(|answer| Command {
                answered_us: self.epoch_us + answer.at.as_micros() as u64,
                took_us: answer.wait.as_micros() as u64,
                client: answer.client,
                group: self.group_of(answer),
            }),
        }
    }

    /// Follows a reply's causes back to the first sender that belongs to a group.
    fn group_of(&self, answer: &Event) -> Option<GroupId> {
        let cause =
            |event: &&Event| self.events.iter().rfind(|step| Cause::Step(step.id) == event.cause);
        let senders = std::iter::successors(Some(answer), cause)
            .take(CAUSES_MAX)
            .filter_map(|event| event.from);
        senders.map(|sender| sender.group).find(|group| *group != GroupId(0))
    }

    fn is_during(
        &self,
        event: &Event,
        Command { answered_us, took_us, client, group }: Command,
    ) -> bool {
        let began_us = self.epoch_us + event.at.as_micros() as u64;
        began_us <= answered_us.saturating_add(MARGIN_US)
            && began_us + event.run.as_micros() as u64 + MARGIN_US
                >= answered_us.saturating_sub(took_us)
            && (event.client.is_none() || event.client == client)
            && event
                .actor
                .zip(group)
                .is_none_or(|(actor, group)| [GroupId(0), group].contains(&actor.group))
    }
}
