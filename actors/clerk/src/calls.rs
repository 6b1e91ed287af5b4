//! Calls to the shardmaster. Each takes effect once.

use std::{collections::BTreeMap, time::Duration};

use quorate_rsm::{Outcome as Answer, Request};

use quorate_shardmaster::{Command, Message as ToMaster, Reply};

use crate::{
    limits::CALLS_MAX,
    messages::{CallOutcomes, Outcome, Refusal},
};

struct Call<A> {
    command: Command,
    token: u64,
    reply: A,
    since: Duration,
}

/// The calls under way.
pub(crate) struct Calls<A> {
    client_id: u64,
    last: u64,
    open: BTreeMap<u64, Call<A>>,
}

impl<A: Clone> Calls<A> {
    /// `client_id` must be new.
    pub(crate) fn new(client_id: u64) -> Self {
        Calls { client_id, last: 0, open: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Adds calls. Returns refusals for those above the limit.
    pub(crate) fn add(
        &mut self,
        calls: Vec<(u64, Command)>,
        reply: &A,
        since: Duration,
    ) -> CallOutcomes {
        let mut refused = vec![];
        for (token, command) in calls {
            if self.open.len() >= CALLS_MAX {
                refused.push((token, Outcome::Refused(Refusal::Busy)));
                continue;
            }
            self.last += 1;
            let call = Call { command, token, reply: reply.clone(), since };
            self.open.insert(self.last, call);
        }
        refused
    }

    /// A message with all pending calls.
    pub(crate) fn message(&self) -> Option<ToMaster> {
        let acked_below = *self.open.first_key_value()?.0;
        let client_id = self.client_id;
        let request = |(serial, call): (&u64, &Call<A>)| {
            let command = call.command.clone();
            Request { client_id, serial: *serial, acked_below, after: 0, command }
        };
        Some(ToMaster::Call { requests: self.open.iter().map(request).collect() })
    }

    /// Takes answers, and returns the outcomes with their receivers.
    pub(crate) fn settle(
        &mut self,
        client_id: u64,
        answers: Vec<(u64, Answer<Reply>)>,
    ) -> Vec<(A, CallOutcomes)> {
        if client_id != self.client_id {
            return vec![];
        }
        let mut outcomes = vec![];
        for (serial, answer) in answers {
            let outcome = match answer {
                Answer::Done(reply) => Outcome::Done(reply),
                Answer::Forgotten => Outcome::Unknown,
                // Another attempt may take effect, so the call stays pending.
                _ => continue,
            };
            if let Some(call) = self.open.remove(&serial) {
                outcomes.push((call.reply, vec![(call.token, outcome)]));
            }
        }
        outcomes
    }

    /// Abandons the calls whose start time satisfies `is_over`.
    pub(crate) fn give_up(
        &mut self,
        is_over: impl Fn(Duration) -> bool,
        refusal: Refusal,
    ) -> Vec<(A, CallOutcomes)> {
        let over = self.open.iter().filter(|(_, call)| is_over(call.since));
        let over: Vec<u64> = over.map(|(serial, _)| *serial).collect();
        let gone = over.into_iter().filter_map(|serial| self.open.remove(&serial));
        gone.map(|call| {
            let outcome = match call.command.is_read() {
                true => Outcome::Refused(refusal),
                false => Outcome::Unknown,
            };
            (call.reply, vec![(call.token, outcome)])
        })
        .collect()
    }
}
