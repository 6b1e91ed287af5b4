//! Connects a group's [waiters](crate::waiters) with its operations and shards.

use quorate_protocol::GroupId;
use quorate_redis::Waiting;
use quorate_rsm::{Caller, Scopes, Sessions, Verdict};
use quorate_shardmaster::ShardId;

use super::Machine;
use crate::{Op, Reply, Value, chain, transaction};

/// The client under whose session waiters move. The ids of real clients are random.
const PACKED: u64 = u64::from_be_bytes(*b"waiters!");

impl Machine {
    /// The request about waiters that an operation carries.
    pub(super) fn waiting_of(&self, op: &Op) -> Option<Waiting> {
        match op {
            Op::Redis(call) => call.attachment.as_ref()?.waiting,
            _ => None,
        }
    }

    /// Whether a closing shard takes an operation, since it waits for its parcels.
    pub(super) fn may_end_a_wait(&self, op: &Op) -> bool {
        match self.waiting_of(op) {
            Some(Waiting::Stay(ticket, _) | Waiting::Take(ticket, _)) => {
                self.loans.waiters().is_served(&ticket)
            }
            Some(Waiting::Join(_)) | None => false,
            Some(_) => true,
        }
    }

    pub(super) fn on_waiting(&mut self, request: Waiting, op: &Op) -> Reply {
        let group = self.table.as_ref().map_or(Some(GroupId(1)), |table| {
            let stays = |key| table.serves_key(key) && !self.loans.is_closing(table.shard_of(key));
            op.keys().all(stays).then_some(table.group)
        });
        // A shard that has waited for this parcel leaves with a later entry, since its sessions have yet to get this reply.
        self.loans.waiters_mut().on_request(request, op, group, self.store.time_ms())
    }

    /// Puts the waiters of a shard that leaves among its sessions, under the number of its move.
    pub(super) fn pack_waiters(
        &mut self,
        (shard, number): (ShardId, u64),
        sessions: &mut Sessions<Reply>,
    ) {
        let Some(table) = &self.table else { return };
        if let Some(packed) = self.loans.waiters_mut().depart(|key| table.shard_of(key) == shard) {
            sessions.applied(
                PACKED,
                number,
                number,
                Reply::Redis(Value::Bulk(packed)),
                self.store.time_ms(),
            );
        }
    }

    /// Queues the waiters that have come with a shard.
    pub(super) fn unpack_waiters(
        &mut self,
        (shard, number): (ShardId, u64),
        scopes: &mut Scopes<Reply>,
    ) {
        let packed = scopes.get(shard.0).map(|sessions| sessions.check(PACKED, number));
        if let Some((Verdict::Replay(Reply::Redis(Value::Bulk(packed))), table)) =
            packed.zip(self.table.as_ref())
            && self.store.rules().knows_connections()
        {
            scopes.retract(Caller { scope: shard.0, client_id: PACKED, serial: number, after: 0 });
            self.loans.waiters_mut().arrive(&packed, table.group, self.store.time_ms());
        }
    }

    pub(super) fn serve_waiters(&mut self) {
        self.loans.serve_waiters(&mut self.store, self.table.as_ref());
    }

    /// Applies an operation. Waiters come before each command of a pipeline.
    pub(super) fn apply_in_turns(&mut self, op: &Op) -> Reply {
        if self.loans.waiters().is_unused() {
            return self.store.apply(op);
        }
        let data_bytes_max = self.store.data_bytes_max();
        let reply_bytes_max = transaction::reply_bytes_max(&self.store);
        let apply = |machine: &mut Machine, op: &Op| {
            machine.serve_waiters();
            machine.store.apply_part(op)
        };
        match op {
            Op::Chain { ops, transactions } => {
                Reply::Each(chain::apply((ops, transactions), true, |op| {
                    (self.store.data_bytes() <= data_bytes_max).then(|| apply(self, op))
                }))
            }
            // With values on disk, a bundle may have to be undone as a whole.
            Op::Bundle { ops, .. } if !self.store.is_on_disk() => {
                transaction::keep_first(ops.iter().map(|op| apply(self, op)), reply_bytes_max)
            }
            op => self.store.apply(op),
        }
    }
}
