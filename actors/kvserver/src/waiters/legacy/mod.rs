//! Below feature level 14, a push executes the command of a waiter, and keeps its reply as a *parcel* until the gateway takes it.
//! A parcel that is not taken in time is put back. A shard leaves only when it has no parcels.

use std::sync::Arc;

use quorate_redis::{Ticket, waiters};
use serde::{Deserialize, Serialize};

use super::{Waiters, call_of};
use crate::{Key, Op, Store, Value, commands, limits::REPLY_ELEMENT_BYTES, transaction};

/// A parcel whose keys are lent is put back this much later.
const RETRY_MS: u64 = 100;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Parcel {
    pub(super) ticket: Ticket,
    pub(super) op: Arc<Op>,
    pub(super) reply: Value,
    pub(super) made_ms: u64,
}

fn parcel_bytes(reply: &Value) -> usize {
    reply.weight() + reply.elements() * REPLY_ELEMENT_BYTES
}

impl Waiters {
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

    pub(super) fn make_parcel(&mut self, ticket: Ticket, op: Arc<Op>, store: &mut Store) {
        self.unqueue(&ticket);
        let reply = waiters::refusal(store, call_of(&op))
            .unwrap_or_else(|| commands::apply_at_once(store, call_of(&op)));
        self.parcel_bytes = self.parcel_bytes.map(|bytes| bytes + parcel_bytes(&reply));
        let (number, made_ms) = (self.next_number(), store.time_ms());
        let roster = self.rosters.get_mut(&ticket.owner).expect("a waiter has a roster");
        roster.parcel_of.insert(ticket, number);
        roster.parcels.insert(number, Parcel { ticket, op, reply, made_ms });
    }

    pub(super) fn take_parcel(&mut self, ticket: &Ticket) -> Option<(u64, Parcel)> {
        let roster = self.rosters.get_mut(&ticket.owner)?;
        roster.parcels.remove_entry(&roster.parcel_of.remove(ticket)?)
    }

    /// One entry of a stream may go to thousands of consumer groups. Further waiters then wait until some parcels are taken.
    pub(super) fn has_room_for_parcel(&mut self, store: &Store) -> bool {
        let bytes_max = transaction::reply_bytes_max(store);
        if store.capacity().is_none() || self.parcel_bytes.is_some_and(|it| it <= bytes_max) {
            return true;
        }
        let parcels = self.rosters.values().flat_map(|roster| roster.parcels.values());
        *self.parcel_bytes.insert(parcels.map(|it| parcel_bytes(&it.reply)).sum()) <= bytes_max
    }

    /// Puts the returned parcels back, the latest first, which restores their order.
    pub(super) fn put_back(&mut self, store: &mut Store, is_free: impl Fn(&Key) -> bool) {
        while let Some(last) = self.returned.last_entry() {
            if !last.get().op.keys().all(&is_free) {
                self.retry_ms = store.time_ms() + RETRY_MS;
                return;
            }
            let Parcel { op, reply, .. } = last.remove();
            waiters::put_back(store, call_of(&op), &reply);
        }
    }
}
