//! Decides whether a group refuses a client's operation, executes it at once, or defers it.

use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::{Access, Waiting, waiters};
use quorate_rsm::{Caller, Scopes};
use quorate_shardmaster::ShardId;

use super::{Machine, table::Table};
use crate::{KvError, Op, RedisCall, Reply, Value, glance, long_replies, once::Sessions};

impl Machine {
    /// The shard of an operation's first key. It keeps the operation's session.
    pub(super) fn shard(&self, op: &Op, table: &Table) -> Option<ShardId> {
        match op.hash_slots_among(&table.families).next() {
            Some(slot) => Some(ShardId::of_slot(slot.number(), table.shards())),
            // A script without keys may borrow some, so it needs a session that moves with a shard.
            None => (self.loans.is_enabled() && !op.is_read()).then_some(ShardId(0)),
        }
    }

    pub(super) fn refuse(&self, op: &Op) -> Option<KvError> {
        let table = self.table.as_ref()?;
        let number = table.configuration.number;
        if table.shards() == 0 || self.assumes_unsharded(op, table) && !self.borrows_store(op) {
            return Some(KvError::WrongGroup { ask: GroupId(0), number });
        }
        if self.is_glance(op) && op.keys().any(|key| table.serves_key(key)) {
            return None;
        }
        let may_span = || {
            self.loans.is_enabled() && !op.calls().any(RedisCall::changes_shared_state_by_slots)
                || self.loans.changes_shared_state(op)
        };
        if op.key().is_none() && !may_span() && !table.is_in_one_shard(op) {
            return Some(KvError::CrossShard);
        }
        let shard = self.shard(op, table)?;
        let is_closed = self.loans.is_closing(shard) && !self.may_end_a_wait(op);
        let ask = table.serves(shard).err().or(is_closed.then_some(table.group))?;
        Some(KvError::WrongGroup { ask, number })
    }

    /// Whether an operation reaches all groups, although it may name no hash slots.
    fn borrows_store(&self, op: &Op) -> bool {
        self.loans.changes_shared_state(op) && !op.calls().any(RedisCall::is_about_keyspace)
    }

    fn is_glance(&self, op: &Op) -> bool {
        glance::is_glance(op) && self.store.rules().has_batches()
    }

    /// Executes a read whose keys are within reach.
    pub(super) fn query_op(&self, op: &Op, time_ms: u64) -> Reply {
        if let Some(Waiting::Poll(owner, roster, after)) = self.waiting_of(op) {
            return self.loans.waiters().poll(&owner, roster, after);
        }
        match (op, &self.table) {
            (Op::Fetch { call, need }, Some(table)) if self.is_glance(op) => {
                let is_lent = |key: &_| self.loans.is_lent(key) && !is_planted(Bug::LentKeyRead);
                glance::answer(&self.store, (call, *need), |key| {
                    table.serves_key(key).then(|| !is_lent(key))
                })
            }
            (Op::Redis(call), Some(table)) if call.is_probe() => {
                let slots = table.served().map(|shard| shard.slots(table.shards()).into_inner());
                let is_locked = self.loans.has_writers() && !is_planted(Bug::LentKeyRead);
                Reply::Redis(self.store.sight(call, (table.group.0, slots.collect()), is_locked))
            }
            _ => self.store.query_at(op, time_ms),
        }
    }

    /// Whether a read needs keys of other groups, or keys that are lent.
    pub(super) fn awaits_keys(&self, read: &Op) -> bool {
        let table =
            self.table.as_ref().filter(|_| self.loans.is_enabled() && !self.is_glance(read));
        // A poll only tells the client when to retry, so a wrong result is harmless.
        let is_poll = || read.is_poll() || self.waiting_of(read).is_some();
        let is_probe = || read.call().is_some_and(RedisCall::is_probe);
        table.is_some_and(|table| !self.loans.reaches(read, table) && !is_poll() && !is_probe())
    }

    pub(super) fn apply_op(&mut self, caller: Caller, op: Op, scopes: &mut Scopes<Reply>) -> Reply {
        let waiting = self.waiting_of(&op);
        let is_attempt = match (waiting, &op) {
            (Some(Waiting::Take(ticket, _)), Op::Redis(call))
                if self.loans.waiters_mut().releases(&ticket, &op, &self.store) =>
            {
                if let Some(refusal) = waiters::refusal(&self.store, call) {
                    return Reply::Redis(refusal);
                }
                true
            }
            _ => matches!(waiting, Some(Waiting::Join(_))),
        };
        let table = self.table.as_ref().filter(|_| self.loans.is_enabled());
        let result = match waiting.filter(|_| !is_attempt) {
            Some(request) => Ok(self.on_waiting(request, &op)),
            None if table.is_none_or(|table| self.loans.admits(caller, &op, table)) => {
                self.apply_now(&op, caller.scope, scopes).map_err(Some)
            }
            None => Err(None),
        };
        let reply = match (result, waiting) {
            (Ok(Reply::Redis(Value::Null | Value::NullArray | Value::Push(_))), Some(request))
                if is_attempt =>
            {
                self.on_waiting(request, &op)
            }
            (Ok(reply), _) => reply,
            (Err(access), _) => {
                return self.with_loans(scopes, |loans, parts| {
                    loans.defer(caller, op, access.as_deref(), parts)
                });
            }
        };
        let is_redirection = matches!(reply, Reply::Error(KvError::WrongGroup { .. }));
        debug_assert!(!is_redirection, "KV-8: a session would keep {reply:?}");
        if self.loans.is_one_store() || self.table.is_none() && self.store.rules().is_one_store() {
            let group = (&self.loans.sharing.storage, self.table.as_ref(), self.store.level());
            long_replies::note(scopes, caller, &op, &reply, group);
        }
        reply
    }

    fn sessions<'a>(&'a mut self, scopes: &'a mut Scopes<Reply>) -> Sessions<'a> {
        Sessions { scopes, store: &self.store, bytes: &mut self.loans.sharing.once_bytes }
    }

    /// Executes an operation, unless it turns out to need a key that is lent or in another group.
    fn apply_now(
        &mut self,
        op: &Op,
        scope: u16,
        scopes: &mut Scopes<Reply>,
    ) -> Result<Reply, Box<Access>> {
        if let Op::Once { op: inner, .. } = op {
            if let Some(reply) = self.sessions(scopes).check(scope, op) {
                return Ok(reply);
            }
            let reply = self.apply_now(inner, scope, scopes)?;
            self.sessions(scopes).record(scope, op, &reply);
            return Ok(reply);
        }
        // Check here rather than in `refusal`: a retry of the write that filled the store must get
        // its original reply.
        if self.store.is_full() && op.may_grow_at(self.store.level()) {
            return Ok(Reply::Error(KvError::OutOfMemory));
        }
        if let Some(table) = &self.table {
            match scope < table.shards() {
                true => self.store.serve(ShardId(scope).slots(table.shards())),
                false => self.store.serve_nothing(),
            }
            if self.loans.is_enabled() && op.calls().any(RedisCall::may_stray) {
                return self.loans.attempt(op, &mut self.store, table);
            }
        }
        Ok(self.apply_in_turns(op))
    }
}
