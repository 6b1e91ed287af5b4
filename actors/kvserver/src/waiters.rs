//! The blocked clients of all nodes. A group serves them in the order of their arrival, before its next command.
//!
//! ```text
//!   gateway                                    group
//!     | -- Join: BLPOP ---------------------->  | finds nothing, and queues the waiter
//!     | -- Poll, a read that waits ---------->  |
//!     |                                         | a push: executes the waiter's command, and keeps the reply as a parcel
//!     | <-------------- its ticket -----------  |
//!     | -- Take ----------------------------->  | forgets the parcel
//!     | <-------------- the reply ------------  |
//! ```
//!
//! A gateway has one roster in each group where it has waiters, and renews that. A roster ends when that stops, or when a parcel
//! is not taken in time. Its parcels are then put back.
//!
//! # Invariants
//! WAITERS-1. After each command, no waiter is ready whose keys are free, unless a client has rewound its consumer
//!     group or the parcels fill their memory. Held by `waiters::watch` and `waiters_are_served_in_order_before_the_next_command`.
//! WAITERS-2. A parcel is either taken or put back, once. No client gets it before it is taken. Held by
//!     `waiters::on_request` and `each_job_is_done_once_although_nodes_with_waiters_die`.
//! WAITERS-3. The group serves all keys of its waiters and parcels. A shard leaves only when it has no parcels, and
//!     takes its waiters along. Held by `waiters::depart`.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::{Owner, RosterId, Ticket, Waiting, hash, waiters};
use serde::{Deserialize, Serialize};

use crate::{
    Database, Key, Op, RedisCall, Reply, Store, Value, commands,
    limits::{MOVED_BYTES_MAX, REPLY_ELEMENT_BYTES},
    transaction,
};

/// A roster ends this long after its gateway's last request, or after a parcel was made that is still there.
const LEASE_MS: u64 = 7000;
/// A parcel whose keys are lent is put back this much later.
const RETRY_MS: u64 = 100;

/// What a moving waiter takes besides its arguments.
const WAITER_BYTES: usize = 96;

/// What a group tells a gateway about its waiters. It travels as a [`Value::Push`], which no command that it queues replies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// The command waits.
    Queued {
        /// The command.
        ticket: Ticket,
        /// Its first key, by which requests find the group.
        key: Key,
        /// Where its parcel will be announced.
        roster: RosterId,
        /// Lower ranks are served first.
        rank: u64,
    },
    /// The command has a parcel.
    Served,
    /// The group does not know the ticket or the roster.
    Gone,
    /// These commands have parcels, each with its first key. The last one has this number.
    Parcels(Vec<(Ticket, Key)>, u64),
}

impl Notice {
    /// Returns the notice that a reply is.
    pub fn of(reply: &Value) -> Option<Notice> {
        let Value::Push(parts) = reply else { return None };
        let [Value::Bulk(bytes), Value::Null] = &parts[..] else { return None };
        quorate_protocol::decode(bytes).ok()
    }

    fn reply(&self) -> Reply {
        Reply::Redis(Value::Push(vec![Value::Bulk(quorate_protocol::encode(self)), Value::Null]))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Waiter {
    op: Arc<Op>,
    rank: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Parcel {
    ticket: Ticket,
    op: Arc<Op>,
    reply: Value,
    made_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Roster {
    id: RosterId,
    renewed_ms: u64,
    waiters: BTreeMap<Ticket, Waiter>,
    /// By number.
    parcels: BTreeMap<u64, Parcel>,
    parcel_of: BTreeMap<Ticket, u64>,
}

impl Roster {
    fn due_ms(&self) -> u64 {
        let oldest = self.parcels.values().next().map_or(u64::MAX, |parcel| parcel.made_ms);
        self.renewed_ms.min(oldest) + LEASE_MS
    }
}

/// The waiters that are ready together, by rank.
type Queues = BTreeMap<(Key, Database, waiters::Kind), BTreeSet<(u64, Ticket)>>;

/// The replicated state of a group's waiters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Waiters {
    rosters: BTreeMap<Owner, Roster>,
    /// By the hash of their key.
    queues: BTreeMap<u32, Queues>,
    /// The hashes of keys that are to be looked at, such as those whose waiters need a lent key.
    unserved: Vec<u32>,
    /// The parcels that are to be put back, by number, and when to try that again.
    returned: BTreeMap<u64, Parcel>,
    retry_ms: u64,
    /// It numbers rosters and parcels.
    last_number: u64,
    last_rank: u64,
    /// At least the bytes of the parcels, if that is known. Replicas differ in it, so it only says when to count.
    #[serde(skip)]
    parcel_bytes: Option<usize>,
}

fn call_of(op: &Op) -> &RedisCall {
    op.call().expect("a waiter is one command")
}

fn parcel_bytes(reply: &Value) -> usize {
    reply.weight() + reply.elements() * REPLY_ELEMENT_BYTES
}

fn first_key(op: &Op) -> Key {
    op.keys().next().cloned().unwrap_or_default()
}

fn places(op: &Op) -> impl Iterator<Item = (u32, (Key, Database, waiters::Kind))> {
    let (call, kind) = (call_of(op), waiters::kind(call_of(op)).unwrap_or_default());
    commands::awaited_keys(call)
        .map(move |key| (hash(key), (key.clone(), call.database, kind.clone())))
}

impl Waiters {
    pub(crate) fn is_unused(&self) -> bool {
        self.last_number == 0
    }

    /// It changes whenever a poll may have an answer.
    pub(crate) fn changes(&self) -> u64 {
        self.last_number
    }

    /// The numbers of waiters and of parcels.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 2] {
        let sum = |of: fn(&Roster) -> usize| self.rosters.values().map(of).sum::<usize>() as u64;
        [("waiters", sum(|it| it.waiters.len())), ("parcels", sum(|it| it.parcels.len()))]
    }

    /// The log time at which something ends, or is put back.
    pub(crate) fn due(&self) -> Option<u64> {
        let retry = (!self.returned.is_empty()).then_some(self.retry_ms);
        self.rosters.values().map(Roster::due_ms).chain(retry).min()
    }

    /// Whether a command has a parcel.
    pub(crate) fn is_served(&self, ticket: &Ticket) -> bool {
        self.rosters.get(&ticket.owner).is_some_and(|it| it.parcel_of.contains_key(ticket))
    }

    /// Whether a parcel has come from such a key.
    pub(crate) fn has_parcels(&self, is_chosen: impl Fn(&Key) -> bool) -> bool {
        let mut parcels =
            self.rosters.values().flat_map(|it| it.parcels.values()).chain(self.returned.values());
        parcels.any(|parcel| parcel.op.keys().any(&is_chosen))
    }

    pub(crate) fn poll(&self, owner: &Owner, id: RosterId, after: u64) -> Reply {
        let Some(roster) = self.rosters.get(owner).filter(|roster| roster.id == id) else {
            return Notice::Gone.reply();
        };
        let new = || roster.parcels.range(after.saturating_add(1)..);
        match new().next_back() {
            Some((last, _)) => Notice::Parcels(
                new().map(|(_, it)| (it.ticket, first_key(&it.op))).collect(),
                *last,
            )
            .reply(),
            None => Reply::Redis(Value::Boolean(false)),
        }
    }

    /// Handles a gateway's request. `may_queue` is the group, if it can queue the command. A `Join` has found nothing.
    pub(crate) fn on_request(
        &mut self,
        request: Waiting,
        op: &Op,
        may_queue: Option<GroupId>,
        now_ms: u64,
    ) -> Reply {
        match request {
            Waiting::Take(ticket, _) if self.is_served(&ticket) => {
                let kept = self
                    .rosters
                    .get(&ticket.owner)
                    .filter(|_| is_planted(Bug::ParcelKept))
                    .cloned();
                let parcel = self.take_parcel(&ticket);
                debug_assert!(!self.is_served(&ticket), "WAITERS-2: a taken parcel stays");
                self.rosters.extend(kept.map(|roster| (ticket.owner, roster)));
                return Reply::Redis(parcel.map_or(commands::NOTHING, |(_, it)| it.reply));
            }
            Waiting::Join(ticket) | Waiting::Stay(ticket, _) | Waiting::Leave(ticket)
                if self.is_served(&ticket) =>
            {
                return Notice::Served.reply();
            }
            Waiting::Join(ticket) => {
                // A rank is a time, so that it still holds in the next group of its key.
                self.last_rank = call_of(op).unix_us.max(self.last_rank + 1);
                return self.queue((ticket, self.last_rank), op, may_queue, now_ms);
            }
            Waiting::Stay(ticket, rank) | Waiting::Take(ticket, rank) => {
                return self.queue((ticket, rank), op, may_queue, now_ms);
            }
            Waiting::Leave(ticket) | Waiting::GiveBack(ticket) => {
                self.unqueue(&ticket);
                let parcel = self.take_parcel(&ticket);
                self.returned.extend(parcel);
            }
            Waiting::Renew(owner) => {
                _ = self.rosters.entry(owner).and_modify(|it| it.renewed_ms = now_ms)
            }
            // Its parcels stay, since it may be alive and about to take them.
            Waiting::Silent(owner) => self.dismiss(|ticket, _| ticket.owner == owner),
            Waiting::Poll(..) => {}
        }
        Notice::Gone.reply()
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn queue(
        &mut self,
        (ticket, rank): (Ticket, u64),
        op: &Op,
        group: Option<GroupId>,
        now_ms: u64,
    ) -> Reply {
        let Some(group) = group.filter(|_| waiters::kind(call_of(op)).is_some()) else {
            return Reply::Redis(commands::NOTHING);
        };
        if !self.rosters.contains_key(&ticket.owner) {
            let (id, (waiters, parcels, parcel_of)) =
                (RosterId(group.0, self.next_number()), Default::default());
            self.rosters.insert(
                ticket.owner,
                Roster { id, renewed_ms: now_ms, waiters, parcels, parcel_of },
            );
        }
        let roster = self.rosters.get_mut(&ticket.owner).expect("it was just added");
        // The request's buffer must not stay alive, and its time would set the store's clock back.
        let call = call_of(op);
        let (args, user) = (
            call.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect(),
            Bytes::copy_from_slice(&call.user),
        );
        let op = Arc::new(Op::Redis(RedisCall { args, user, unix_us: 0, ..call.clone() }));
        let Waiter { op, rank } = roster.waiters.entry(ticket).or_insert(Waiter { op, rank });
        for (hash, place) in places(op) {
            self.queues.entry(hash).or_default().entry(place).or_default().insert((*rank, ticket));
            self.unserved.push(hash);
        }
        roster.renewed_ms = now_ms;
        self.last_rank = self.last_rank.max(*rank);
        Notice::Queued { ticket, key: first_key(op), roster: roster.id, rank: *rank }.reply()
    }

    fn unqueue(&mut self, ticket: &Ticket) -> Option<Waiter> {
        let waiter = self.rosters.get_mut(&ticket.owner)?.waiters.remove(ticket)?;
        for (hash, place) in places(&waiter.op) {
            let Some(queues) = self.queues.get_mut(&hash) else { continue };
            if let Some(queue) = queues.get_mut(&place) {
                queue.remove(&(waiter.rank, *ticket));
                if queue.is_empty() {
                    queues.remove(&place);
                }
            }
            if queues.is_empty() {
                self.queues.remove(&hash);
            }
        }
        Some(waiter)
    }

    fn take_parcel(&mut self, ticket: &Ticket) -> Option<(u64, Parcel)> {
        let roster = self.rosters.get_mut(&ticket.owner)?;
        roster.parcels.remove_entry(&roster.parcel_of.remove(ticket)?)
    }

    /// Drops the chosen waiters. Their rosters get new names, so that the gateways queue them again.
    pub(crate) fn dismiss(&mut self, is_chosen: impl Fn(&Ticket, &Op) -> bool) {
        let all = self.rosters.values().flat_map(|roster| &roster.waiters);
        for ticket in Vec::from_iter(
            all.filter(|(ticket, it)| is_chosen(ticket, &it.op)).map(|(ticket, _)| *ticket),
        ) {
            self.unqueue(&ticket);
            let number = self.next_number();
            self.rosters.entry(ticket.owner).and_modify(|roster| roster.id.1 = number);
        }
    }

    /// Drops the waiters on the keys of a shard that leaves, and returns them for its next group. Their gateways queue those
    /// again that do not fit.
    pub(crate) fn depart(&mut self, is_leaving: impl Fn(&Key) -> bool) -> Option<Bytes> {
        debug_assert!(!self.has_parcels(&is_leaving), "WAITERS-3: a shard leaves its parcels");
        let all = self.rosters.values().flat_map(|roster| &roster.waiters);
        let mut leaving = Vec::from_iter(all.filter(|(_, it)| it.op.keys().all(&is_leaving)));
        leaving.sort_by_key(|(_, waiter)| waiter.rank);
        let mut bytes = 0;
        leaving.retain(|(_, waiter)| {
            bytes += WAITER_BYTES + waiter.op.weight();
            bytes <= MOVED_BYTES_MAX
        });
        let packed = (!leaving.is_empty()).then(|| quorate_protocol::encode(&leaving));
        self.dismiss(|_, op| op.keys().any(&is_leaving));
        packed
    }

    /// Queues the waiters that [`Waiters::depart`] has returned.
    pub(crate) fn arrive(&mut self, packed: &[u8], group: GroupId, now_ms: u64) {
        let arrived: Vec<(Ticket, Waiter)> = quorate_protocol::decode(packed).unwrap_or_default();
        for (ticket, Waiter { op, rank }) in
            arrived.into_iter().filter(|(_, it)| it.op.call().is_some())
        {
            self.queue((ticket, rank), &op, Some(group), now_ms);
        }
    }

    /// Ends the rosters that are due.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let due = self.rosters.iter().filter(|(_, roster)| roster.due_ms() <= now_ms);
        for owner in Vec::from_iter(due.map(|(owner, _)| *owner)) {
            self.dismiss(|ticket, _| ticket.owner == owner);
            let parcels = self.rosters.remove(&owner).into_iter().flat_map(|roster| roster.parcels);
            self.returned.extend(parcels.filter(|_| !is_planted(Bug::ParcelDropped)));
            self.next_number();
        }
    }

    /// Lets the store record its changes while there are waiters.
    pub(crate) fn watch(&self, store: &mut Store) {
        let touched = store.take_touched(!self.queues.is_empty());
        debug_assert_eq!(touched, Default::default(), "WAITERS-1: a change was not looked at");
    }

    /// WAITERS-1. `is_free` tells whether a key is served here, and not lent.
    pub(crate) fn serve(&mut self, store: &mut Store, is_free: impl Fn(&Key) -> bool) {
        if self.is_unused() {
            return;
        }
        self.put_back(store, &is_free);
        let mut open = VecDeque::from(std::mem::take(&mut self.unserved));
        loop {
            let touched = store.take_touched(!self.queues.is_empty());
            open.extend(touched.hashes);
            if touched.are_all {
                open.extend(self.queues.keys());
            }
            let Some(hash) = open.pop_front() else { break };
            while let Some((ticket, op)) = self.next_ready(hash, store) {
                if !op.keys().all(&is_free) || !self.has_room_for_parcel(store) {
                    self.unserved.push(hash);
                    break;
                }
                self.unqueue(&ticket);
                let reply = waiters::refusal(store, call_of(&op))
                    .unwrap_or_else(|| commands::apply_at_once(store, call_of(&op)));
                self.parcel_bytes = self.parcel_bytes.map(|bytes| bytes + parcel_bytes(&reply));
                let (number, made_ms) = (self.next_number(), store.time_ms());
                let roster = self.rosters.get_mut(&ticket.owner).expect("a waiter has a roster");
                roster.parcel_of.insert(ticket, number);
                roster.parcels.insert(number, Parcel { ticket, op, reply, made_ms });
            }
        }
        self.unserved.sort_unstable();
        self.unserved.dedup();
    }

    /// One entry of a stream may go to thousands of consumer groups. Further waiters then wait until some parcels are taken.
    fn has_room_for_parcel(&mut self, store: &Store) -> bool {
        let bytes_max = transaction::reply_bytes_max(store);
        if store.capacity().is_none() || self.parcel_bytes.is_some_and(|it| it <= bytes_max) {
            return true;
        }
        let parcels = self.rosters.values().flat_map(|roster| roster.parcels.values());
        *self.parcel_bytes.insert(parcels.map(|it| parcel_bytes(&it.reply)).sum()) <= bytes_max
    }

    /// The first waiter for which a key with this hash has something.
    fn next_ready(&self, hash: u32, store: &Store) -> Option<(Ticket, Arc<Op>)> {
        let heads = self.queues.get(&hash)?.iter().filter_map(|((key, ..), queue)| {
            let (rank, ticket) = queue.first()?;
            let op = &self.rosters[&ticket.owner].waiters[ticket].op;
            waiters::is_ready(store, call_of(op), key).then_some((rank, ticket, op))
        });
        heads
            .min_by_key(|(rank, ticket, _)| (*rank, *ticket))
            .map(|(_, ticket, op)| (*ticket, op.clone()))
    }

    /// Puts the returned parcels back, the latest first, which restores their order.
    fn put_back(&mut self, store: &mut Store, is_free: impl Fn(&Key) -> bool) {
        while let Some(last) = self.returned.last_entry() {
            if !last.get().op.keys().all(&is_free) {
                self.retry_ms = store.time_ms() + RETRY_MS;
                return;
            }
            let Parcel { op, reply, .. } = last.remove();
            waiters::put_back(store, call_of(&op), &reply);
        }
    }

    /// Forgets all that concerns such keys, which the group has lost without a move.
    pub(crate) fn forget(&mut self, is_chosen: impl Fn(&Key) -> bool) {
        self.dismiss(|_, op| op.keys().any(&is_chosen));
        self.returned.retain(|_, parcel| !parcel.op.keys().any(&is_chosen));
        for Roster { parcels, parcel_of, .. } in self.rosters.values_mut() {
            parcels.retain(|_, parcel| !parcel.op.keys().any(&is_chosen));
            parcel_of.retain(|_, number| parcels.contains_key(number));
        }
    }
}
