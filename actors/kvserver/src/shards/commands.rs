//! What the machine does for a command, and for an entry of the log.

use quorate_protocol::{
    FeatureLevel,
    log::Index,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{At, Caller, Scopes};

use super::{Command, EXPIRED_KEYS_MAX, Machine, NO_SHARD};
use crate::{KvError, Op, RedisCall, Reply, Value};

impl Machine {
    /// The part of the state that keeps the session of a command.
    pub fn scope(&self, command: &Command) -> u16 {
        match (&self.table, command) {
            (None, Command::Op(_)) => 0,
            (Some(table), Command::Op(op)) => {
                self.shard(op, table).map_or(NO_SHARD, |shard| shard.0)
            }
            _ => NO_SHARD,
        }
    }

    /// Returns the reply to a command that the group does not serve.
    pub fn refusal(&self, command: &Command) -> Option<Reply> {
        match command {
            Command::Op(op)
                if is_planted(Bug::DoneAndRefusedForMemory)
                    && self.store.is_full()
                    && op.may_grow() =>
            {
                Some(Reply::Error(KvError::OutOfMemory))
            }
            Command::Op(op) => self.refuse(op).map(Reply::Error),
            _ => None,
        }
    }

    pub(super) fn abbreviate(&self, command: &mut Command) {
        if let Command::Op(op) = command {
            self.loans.sharing.scripts.abbreviate(op);
        }
    }

    pub(super) fn can_expand(&self, command: &Command) -> bool {
        !matches!(command, Command::Op(op) if !self.loans.sharing.scripts.can_expand(op))
    }

    pub(super) fn must_defer(&self, read: &Command) -> bool {
        matches!(read, Command::Op(op) if self.refuse(op).is_none() && self.awaits_keys(op))
    }

    pub(super) fn prefetch<'a>(&self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        let is_alone = commands.len() == 1;
        let ops = commands.filter_map(|command| match command {
            Command::Op(op) if !is_alone || op.call().is_none() => Some(op),
            _ => None,
        });
        self.store.prefetch(ops.flat_map(Op::calls).filter_map(RedisCall::only_key));
    }

    /// Sets the feature level of the group.
    pub fn on_feature_level(&mut self, level: FeatureLevel) {
        self.store.set_level(level);
        self.greet();
    }

    /// Advances log time, before the commands of an entry.
    pub fn on_time(&mut self, at: At) {
        self.store.at(at.index, at.time_ms);
        // A machine that was just restored has yet to tell its store that there are waiters.
        self.loans.waiters().watch(&mut self.store);
        self.store.remove_expired(EXPIRED_KEYS_MAX);
        self.loans.waiters_mut().expire(at.time_ms);
        self.serve_waiters();
        self.store.forget_old_deletions();
        self.store.page_out();
        self.loans.consistent_snapshots.expire(at.time_ms);
    }

    /// Returns the command that the leader should propose by itself.
    pub fn initiative(&self, chance: u64) -> Option<Command> {
        let mut surplus = self.store.surplus(chance);
        surplus.retain(|watched| self.has_free(&watched.key));
        (!surplus.is_empty()).then_some(Command::Evict(surplus))
    }

    /// Executes a command that has no session.
    pub fn execute_alone(&mut self, at: At, command: Command) -> Reply {
        let caller = Caller { scope: self.scope(&command), ..Caller::default() };
        self.execute(at, caller, command, &mut Scopes::default())
    }

    /// Executes a command of the log.
    pub fn execute(
        &mut self,
        at: At,
        caller: Caller,
        command: Command,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        self.store.at(at.index, at.time_ms);
        self.store.page_out();
        self.store.allow_edit_lists(self.loans.is_one_store());
        self.store.limit_edit_lists(self.loans.sharing.storage.edit_bytes_max());
        let reply = match command {
            Command::Op(mut op) => {
                if self.store.rules().meters_scripts() {
                    self.loans.sharing.scripts.expand(&mut op);
                }
                self.loans.sharing.clock.stamp(&mut op);
                self.apply_op(caller, op, scopes)
            }
            Command::Loan { from, message } => {
                self.with_loans(scopes, |loans, parts| loans.receive(&from, message, parts))
            }
            Command::Cut(id) => self.with_loans(scopes, |loans, parts| {
                loans.begin_consistent_snapshot(caller, id, parts)
            }),
            Command::Regroup { number, families } => self.with_loans(scopes, |loans, parts| {
                loans.begin_regrouping(caller, number, families, parts)
            }),
            Command::Storage { node, is_on_disk, gone, is_unanimous, loan_bytes_max } => {
                self.loans.sharing.storage.record(
                    (node, is_on_disk, loan_bytes_max),
                    &gone,
                    is_unanimous,
                );
                self.store.set_on_disk(self.loans.sharing.storage.is_on_disk());
                Reply::Count(1)
            }
            Command::Capacity { node, capacity, gone } => {
                let capacities = &mut self.loans.sharing.capacities;
                capacities.record((node, capacity), &gone, self.store.data_bytes());
                capacities.bound(&mut self.store);
                Reply::Count(1)
            }
            Command::Wish(wishes) => {
                self.loans.sharing.merge_wishes(&wishes);
                Reply::Count(1)
            }
            Command::Configure(next) => {
                let number = self.configuration().map_or(0, |present| present.number);
                if self.loans.pins(number) || !self.reset_families_for(&next) {
                    return Reply::Count(number);
                }
                self.split_for(&next, scopes);
                self.configure(next, scopes)
            }
            Command::Skip { from, to } => self.skip(from, to, scopes),
            Command::Share { number, neighbours } => self.share_memory(number, neighbours),
            Command::GiveUp { shard, number } => self.give_up(shard, number, scopes),
            Command::Round { shard, number, round, bytes_max } => {
                self.begin_round((shard, number), round, bytes_max, scopes)
            }
            Command::Receive { shard, number, piece: chunk } => {
                self.receive(at, (shard, number), &chunk, scopes)
            }
            Command::Delete { shard, number } => self.delete(shard, number),
            Command::Evict(mut chosen) => {
                // Skip keys that are lent, or that have migrated and count towards their new group's limit.
                chosen.retain(|watched| self.has_free(&watched.key));
                Reply::Count(self.store.evict(&chosen))
            }
            read => self.inspect(At { time_ms: 0, ..at }, &read),
        };
        debug_assert!(self.has_followed_families(), "KV-9: keys are placed by former families");
        self.serve_waiters();
        reply
    }

    /// Executes a read that has gone through the log.
    pub(super) fn read_in_log(&mut self, at: At, command: &Command) -> Reply {
        let mut stamped = None;
        if let (Command::Op(op), Some(_)) = (command, self.loans.sharing.clock.now_us()) {
            let mut op = op.clone();
            self.loans.sharing.clock.stamp(&mut op);
            stamped = Some(Command::Op(op));
        }
        let command = stamped.as_ref().unwrap_or(command);
        self.before_logged_read(command);
        self.read(at, command).unwrap_or_else(|| self.query(command))
    }

    /// Settles what replicas could disagree on about a read.
    pub fn before_logged_read(&mut self, command: &Command) {
        if let Command::Op(Op::Redis(call) | Op::Fetch { call, .. }) = command
            && self.store.rules().has_corrections()
            && self.refusal(command).is_none()
        {
            let unix = self.store.unix_origin_ms();
            self.store.expire_for(call);
            if self.store.unix_origin_ms() != unix {
                self.store.remove_expired(EXPIRED_KEYS_MAX);
            }
            self.serve_waiters();
        }
    }

    /// Executes a read. Returns `None` if it has to go through the log.
    pub fn read(&self, at: At, command: &Command) -> Option<Reply> {
        let Command::Op(op) = command else { return Some(self.inspect(at, command)) };
        match self.refuse(op) {
            Some(error) => Some(Reply::Error(error)),
            // The clerk then reads each shard by itself.
            None if self.awaits_keys(op) && op.sums_all_keys() && !self.may_lock_to_read() => {
                Some(Reply::Error(KvError::TooMuchToBorrow))
            }
            None if self.awaits_keys(op) => None,
            None if op.call().is_some_and(|call| self.store.may_have_expired(call, at.time_ms)) => {
                is_planted(Bug::ReplicaDecidesWhatIsDue).then_some(Reply::Redis(Value::NullArray))
            }
            None => Some(self.query_op(op, at.time_ms)),
        }
    }

    /// Whether a read may lock all shards. Below feature level 14, the locks of other groups would outlast an outage of this one.
    fn may_lock_to_read(&self) -> bool {
        self.store.rules().asks_all_groups()
            || self.table.as_ref().is_none_or(|it| it.shards() == 1)
    }

    /// Executes a read at the time of the last entry.
    pub fn query(&self, command: &Command) -> Reply {
        match command {
            Command::Op(op) => match self.refuse(op) {
                Some(error) => Reply::Error(error),
                None => self.query_op(op, self.store.time_ms()),
            },
            Command::Piece { .. } | Command::Capture => {
                self.inspect(At { index: Index(0), time_ms: 0 }, command)
            }
            Command::View => Reply::View(self.view()),
            Command::Holdings => Reply::Holdings(self.holdings().into()),
            Command::Partners => Reply::Each(
                self.partners().iter().map(|group| Reply::Count(group.0.into())).collect(),
            ),
            Command::CaptureOf(id) => self
                .loans
                .consistent_snapshots
                .capture(*id)
                .map_or(Reply::Count(0), Reply::Captured),
            Command::Unsettled => {
                let unsettled = |table| self.loans.unsettled(&self.store, table);
                Reply::Unsettled(self.table.as_ref().map(unsettled).unwrap_or_default())
            }
            // KV-1. A query must not execute a write.
            _ => Reply::Count(0),
        }
    }
}
