//! A search on several groups, without locks.
//!
//! The clerk probes each group twice. The first answer names the group's last log entry. The second has the results, and says
//! whether any version of a document that has come or gone since that entry matches the query. If none does, all results held
//! at the moment between the two rounds. A transaction that only some groups have applied holds a lock in one of
//! them, so both rounds must find none. After a few vain rounds, the search locks the store like a transaction.
//! While shards move, it begins anew instead: a lock would hold up the move for which it waits.

use std::collections::BTreeMap;

use quorate_protocol::{
    decode, encode,
    planted_bugs::{Bug, is_planted},
};
use quorate_search::{Found, Request, Statistics};
use serde::{Deserialize, Serialize};

use crate::{
    HASH_SLOT_COUNT, RedisCall, Store, Value,
    commands::search::{finish, prepare, refusal, sum},
};

const ROUNDS_MAX: u32 = 5;

/// What a clerk asks of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// The log entry that the group has named last.
    since: Option<u64>,
    statistics: Option<Statistics>,
}

/// What a group serves: its number, the epoch of its families, and its sorted hash slots.
type Holding = (u32, u64, Vec<(u16, u16)>);

/// A group's answer to a probe.
#[derive(Serialize, Deserialize)]
struct Sighting {
    holding: Holding,
    /// Its last log entry, unless it has a lock.
    stamp: Option<u64>,
    /// Whether `found` has results, and they have held since the entry that the probe names.
    is_valid: bool,
    found: Result<Found, Value>,
}

impl RedisCall {
    /// Whether it is a clerk's probe of one group.
    pub fn is_probe(&self) -> bool {
        self.is_search() && self.attachment.as_ref().is_some_and(|it| it.module.probe.is_some())
    }
}

impl Store {
    /// Whether a search would have to wait for its index to be built.
    pub fn awaits_index(&self, call: &RedisCall) -> bool {
        call.is_search()
            && !call.args[0].eq_ignore_ascii_case(b"ft.info")
            && call.args.get(1).is_some_and(|it| self.is_building(it))
    }

    /// Answers a probe for a group that serves these sorted hash slots. `is_locked` says that some of its keys are lent.
    pub fn sight(
        &self,
        call: &RedisCall,
        (group, slots): (u32, Vec<(u16, u16)>),
        is_locked: bool,
    ) -> Value {
        let Probe { since, statistics } =
            call.attachment.as_ref().and_then(|it| it.module.probe.clone()).unwrap_or_default();
        let (mut stamp, mut is_valid) = (0, !is_locked);
        let found = prepare(self, call).and_then(|(schema, request)| {
            let is_unchanged;
            (stamp, is_unchanged) =
                self.stamp((schema, &request), since.filter(|_| request.reads_documents()));
            let is_unchanged = is_unchanged.map_err(refusal)?
                || since.is_some() && is_planted(Bug::SearchReadOnce);
            is_valid &= is_unchanged || !request.reads_documents();
            let needs_statistics = statistics.is_none() && request.needs_statistics();
            match is_valid || needs_statistics || !request.reads_documents() {
                true => self
                    .find((schema, &request), (&slots, true), statistics.as_ref())
                    .map_err(refusal),
                false => Ok(Found::default()),
            }
        });
        let stamp = (!is_locked).then_some(stamp);
        Value::bulk(encode(&Sighting {
            holding: (group, self.families().epoch(), slots),
            stamp,
            is_valid,
            found,
        }))
    }
}

/// What a clerk does after a round.
#[derive(Debug)]
#[non_exhaustive]
pub enum Progress {
    /// Sends these probes.
    Probe(Vec<RedisCall>),
    /// Sends the search itself, which locks the store.
    Lock,
    /// Replies.
    Reply(Value),
}

/// The rounds of one search at its clerk.
#[derive(Debug)]
pub struct Probing {
    /// A hash slot of each group.
    slots: Vec<u16>,
    rounds: u32,
    holdings: Vec<Holding>,
    statistics: Option<Statistics>,
}

impl Probing {
    /// Begins a search, given a hash slot of each group. Also returns the first probes.
    pub fn new(call: &RedisCall, slots: Vec<u16>) -> (Probing, Vec<RedisCall>) {
        let probing = Probing { slots, rounds: 1, holdings: vec![], statistics: None };
        let probes = probing.probes(call, &[]);
        (probing, probes)
    }

    fn probes(&self, call: &RedisCall, last: &[Sighting]) -> Vec<RedisCall> {
        let probe = |(at, slot): (usize, &u16)| {
            let mut call = RedisCall { slots: vec![(*slot, *slot)], ..call.clone() };
            let probe = Probe {
                since: last.get(at).and_then(|it| it.stamp),
                statistics: self.statistics.clone(),
            };
            call.attach(|it| it.module.probe = Some(probe));
            call
        };
        self.slots.iter().enumerate().map(probe).collect()
    }

    /// Takes the answers to the last probes, in their order.
    pub fn take(&mut self, call: &RedisCall, answers: Vec<Value>) -> Progress {
        let sighting = |answer| {
            if let Value::Bulk(bytes) = answer { decode::<Sighting>(&bytes).ok() } else { None }
        };
        let Some(all) = answers.into_iter().map(sighting).collect::<Option<Vec<_>>>() else {
            return Progress::Lock;
        };
        let holdings = Vec::from_iter(all.iter().map(|it| it.holding.clone()));
        let mut ranges = Vec::from_iter(holdings.iter().flat_map(|it| &it.2));
        ranges.sort_unstable();
        let reach = |next: u16, (first, last): &&(u16, u16)| {
            if *first <= next { next.max(last + 1) } else { next }
        };
        let gap = Some(ranges.iter().fold(0, reach)).filter(|it| *it < HASH_SLOT_COUNT);
        // A shard is moving, or the routes are outdated. The probe of the gap waits until a group serves that.
        if gap.is_some()
            || holdings.iter().any(|it| it.2.is_empty())
            || !ranges.is_sorted_by(|one, next| one.1 < next.0)
            || !self.holdings.is_empty() && holdings != self.holdings
        {
            let firsts = holdings.iter().filter_map(|it| Some((it.0, it.2.first()?.0)));
            self.slots = BTreeMap::from_iter(firsts).into_values().chain(gap).collect();
            (self.holdings, self.rounds) = (vec![], 1);
            return Progress::Probe(self.probes(call, &[]));
        }
        if holdings.iter().any(|it| it.1 != holdings[0].1) {
            return Progress::Lock;
        }
        let found = all.iter().filter_map(|it| it.found.as_ref().ok());
        // A group without a lock has the latest definitions, so its error is that of the search.
        let sure = all.iter().filter(|it| it.stamp.is_some());
        if let Some(error) = sure.filter_map(|it| it.found.as_ref().err()).next() {
            return Progress::Reply(error.clone());
        }
        let has_failed = found.clone().count() < all.len();
        // Only FT.INFO sees an index that is being built. Its counts are partial then, and a lock would end the build at once.
        let is_partial = self.rounds == ROUNDS_MAX && found.clone().any(Found::is_partial);
        if !has_failed && (is_partial || all.iter().all(|it| it.is_valid)) {
            let all = all.into_iter().filter_map(|it| it.found.ok()).collect();
            let reply = Request::parse(&call.args)
                .map_err(refusal)
                .and_then(|request| finish(&request, all, call));
            return Progress::Reply(reply.unwrap_or_else(|error| error));
        }
        self.statistics = self.statistics.take().or_else(|| (!has_failed).then(|| sum(found)));
        (self.holdings, self.rounds) = (holdings, self.rounds + 1);
        if self.rounds > ROUNDS_MAX {
            Progress::Lock
        } else {
            Progress::Probe(self.probes(call, &all))
        }
    }
}
