//! The blocked clients of all nodes. A group wakes them in the order of their arrival, and they take their elements themselves.
//!
//! ```text
//!   gateway                                    group
//!     | -- Join: BLPOP ---------------------->  | finds nothing, and queues the waiter
//!     | -- Poll, a read that waits ---------->  |
//!     |                                         | a push: wakes as many waiters as there are elements
//!     | <-------------- its ticket -----------  |
//!     | -- Take: BLPOP ---------------------->  | executes it, or queues it at its former place
//!     | <-------------- the reply ------------  |
//! ```
//!
//! A gateway has one roster in each group where it has waiters, and renews that. A roster ends when that stops, or when a woken
//! waiter does not come in time. The next waiters are then woken.
//!
//! # Invariants
//! WAITERS-1. After each command, a free key has woken a waiter for each of its elements, or all of them, unless a client has
//!     rewound its consumer group. Held by `waiters::watch` and `waiters_are_woken_in_the_order_of_their_arrival`.
//! WAITERS-2. An element stays in its key until the node of a connected client asks for it. Held by
//!     `element_that_was_removed_never_returns_for_a_frozen_waiter` and `each_job_is_done_once_although_nodes_with_waiters_die`.
//! WAITERS-3. The group serves all keys of its waiters. A shard takes its waiters along. Held by `waiters::depart`.

mod legacy;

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

use self::legacy::Parcel;
use crate::{Database, Key, Op, RedisCall, Reply, Store, Value, commands, limits::MOVED_BYTES_MAX};

/// A roster ends this long after its gateway's last request, or after a waiter was woken that has not come.
const LEASE_MS: u64 = 7000;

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
        /// Where it will be announced once it is woken.
        roster: RosterId,
        /// Lower ranks are served first.
        rank: u64,
    },
    /// The command has been served, as happens below feature level 14.
    Served,
    /// The group does not know the ticket or the roster.
    Gone,
    /// These commands are woken, each with its first key. The last one has this number.
    #[serde(rename = "Parcels")]
    Woken(Vec<(Ticket, Key)>, u64),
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

/// A waiter that has left its queues, because one of its keys has an element for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Wake {
    ticket: Ticket,
    place: Place,
    made_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Roster {
    id: RosterId,
    renewed_ms: u64,
    waiters: BTreeMap<Ticket, Waiter>,
    parcels: BTreeMap<u64, Parcel>,
    parcel_of: BTreeMap<Ticket, u64>,
    /// By number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    wakes: BTreeMap<u64, Wake>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    wake_of: BTreeMap<Ticket, u64>,
}

impl Roster {
    fn due_ms(&self) -> u64 {
        let parcel = self.parcels.values().next().map(|it| it.made_ms);
        let wake = self.wakes.values().next().map(|it| it.made_ms);
        parcel.into_iter().chain(wake).fold(self.renewed_ms, u64::min) + LEASE_MS
    }
}

/// What waiters have in common that are ready together.
type Place = (Key, Database, waiters::Kind);
/// The waiters that are not woken, by rank.
type Queues = BTreeMap<Place, BTreeSet<(u64, Ticket)>>;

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
    /// It numbers rosters, wakes and parcels.
    last_number: u64,
    last_rank: u64,
    /// At least the bytes of the parcels, if that is known. Replicas differ in it, so it only says when to count.
    #[serde(skip)]
    parcel_bytes: Option<usize>,
    /// How many waiters each place has woken.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    woken: BTreeMap<Place, usize>,
}

fn call_of(op: &Op) -> &RedisCall {
    op.call().expect("a waiter is one command")
}

fn wakes_waiters(store: &Store) -> bool {
    store.rules().wakes_waiters() && !is_planted(Bug::ElementPutBack)
}

fn first_key(op: &Op) -> Key {
    op.keys().next().cloned().unwrap_or_default()
}

fn places(op: &Op) -> impl Iterator<Item = (u32, Place)> {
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

    /// The numbers of waiters, and of those that are yet to take their elements.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 2] {
        let sum = |of: fn(&Roster) -> usize| self.rosters.values().map(of).sum::<usize>() as u64;
        let woken = sum(|it| it.wakes.len() + it.parcels.len());
        [("waiters", sum(|it| it.waiters.len() - it.wakes.len())), ("parcels", woken)]
    }

    /// The log time at which something ends, or is put back.
    pub(crate) fn due(&self) -> Option<u64> {
        let retry = (!self.returned.is_empty()).then_some(self.retry_ms);
        self.rosters.values().map(Roster::due_ms).chain(retry).min()
    }

    pub(crate) fn poll(&self, owner: &Owner, id: RosterId, after: u64) -> Reply {
        let Some(roster) = self.rosters.get(owner).filter(|roster| roster.id == id) else {
            return Notice::Gone.reply();
        };
        let new = after.saturating_add(1)..;
        let parcels = roster.parcels.range(new.clone()).map(|(at, it)| (at, it.ticket, &it.op));
        let wakes =
            roster.wakes.range(new).map(|(at, it)| (at, it.ticket, &roster.waiters[&it.ticket].op));
        let all = parcels.chain(wakes);
        match all.clone().map(|(number, ..)| *number).max() {
            Some(last) => {
                Notice::Woken(all.map(|(_, ticket, op)| (ticket, first_key(op))).collect(), last)
                    .reply()
            }
            None => Reply::Redis(Value::Boolean(false)),
        }
    }

    /// Ends the wait of a command that is about to be executed, because one of its keys has something for it.
    pub(crate) fn releases(&mut self, ticket: &Ticket, op: &Op, store: &Store) -> bool {
        let call = call_of(op);
        let is_ready = wakes_waiters(store)
            && !self.is_served(ticket)
            && waiters::kind(call).is_some()
            && commands::awaited_keys(call).any(|key| waiters::supply(store, call, key) > 0);
        if is_ready {
            self.unqueue(ticket);
        }
        is_ready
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
                let parcel = self.take_parcel(&ticket);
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
            let (id, (waiters, parcels, parcel_of, wakes, wake_of)) =
                (RosterId(group.0, self.next_number()), Default::default());
            self.rosters.insert(
                ticket.owner,
                Roster { id, renewed_ms: now_ms, waiters, parcels, parcel_of, wakes, wake_of },
            );
        }
        self.end_wake(&ticket);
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

    fn unqueue(&mut self, ticket: &Ticket) {
        if !is_planted(Bug::WakeNotPassedOn) {
            self.end_wake(ticket);
        } else if let Some(roster) = self.rosters.get_mut(&ticket.owner) {
            roster.wake_of.remove(ticket).and_then(|number| roster.wakes.remove(&number));
        }
        if let Some(waiter) =
            self.rosters.get_mut(&ticket.owner).and_then(|it| it.waiters.remove(ticket))
        {
            self.leave_queues(ticket, &waiter);
        }
    }

    /// Lets the key that has woken a waiter wake another.
    fn end_wake(&mut self, ticket: &Ticket) {
        let Some(roster) = self.rosters.get_mut(&ticket.owner) else { return };
        let wake = roster.wake_of.remove(ticket).and_then(|number| roster.wakes.remove(&number));
        let Some(Wake { place, .. }) = wake else { return };
        self.unserved.push(hash(&place.0));
        if let Some(count @ 2..) = self.woken.remove(&place) {
            self.woken.insert(place, count - 1);
        }
    }

    fn leave_queues(&mut self, ticket: &Ticket, waiter: &Waiter) {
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
            self.returned.extend(parcels);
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
            while let Some((ticket, place, waiter)) = self.next_ready(hash, store) {
                let wakes = wakes_waiters(store);
                if !waiter.op.keys().all(&is_free) || !wakes && !self.has_room_for_parcel(store) {
                    self.unserved.push(hash);
                    break;
                }
                match wakes {
                    true => self.wake(Wake { ticket, place, made_ms: store.time_ms() }, &waiter),
                    false => self.make_parcel(ticket, waiter.op, store),
                }
            }
        }
        self.unserved.sort_unstable();
        self.unserved.dedup();
    }

    fn wake(&mut self, wake: Wake, waiter: &Waiter) {
        self.leave_queues(&wake.ticket, waiter);
        *self.woken.entry(wake.place.clone()).or_default() += 1;
        let number = self.next_number();
        let roster = self.rosters.get_mut(&wake.ticket.owner).expect("a waiter has a roster");
        roster.wake_of.insert(wake.ticket, number);
        roster.wakes.insert(number, wake);
    }

    /// The first waiter for which a key with this hash has something that no woken one is about to take.
    fn next_ready(&self, hash: u32, store: &Store) -> Option<(Ticket, Place, Waiter)> {
        let heads = self.queues.get(&hash)?.iter().filter_map(|(place, queue)| {
            let (rank, ticket) = queue.first()?;
            let waiter = &self.rosters[&ticket.owner].waiters[ticket];
            let woken = self.woken.get(place).copied().unwrap_or(0);
            (waiters::supply(store, call_of(&waiter.op), &place.0) > woken)
                .then_some((rank, ticket, place, waiter))
        });
        let (_, ticket, place, waiter) = heads.min_by_key(|(rank, ticket, ..)| (*rank, *ticket))?;
        Some((*ticket, place.clone(), waiter.clone()))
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
