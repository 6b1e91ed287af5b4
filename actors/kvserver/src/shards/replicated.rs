//! The store as the rsm hosts it.

use std::collections::BTreeMap;

use quorate_protocol::{FeatureLevel, log::Index};
use quorate_redis::snapshot_parts;
use quorate_rsm::machine::{
    Admission, Answer, At, Caller, ColdValues, Context, Decoder, Effects, Garbage, Input, Layout,
    Plan, Policy, ReplicatedMachine, Section, Signals, Statistics, Writer,
};

use super::{
    Command, Machine, STEPS_PER_BYTE, UNSAVED_PART, UNSAVED_STEP_BYTES, checkpoint::MachineRestore,
};
use crate::{
    Changes, Envelope, KvError, Op, RedisCall, Reply, Value, loans::Divided,
    long_replies::may_have_long_reply,
};

impl ReplicatedMachine for Machine {
    type Command = Command;
    type Reply = Reply;
    type Outbox = Vec<Envelope>;
    type Changes = Changes;
    type Policy = Self;

    fn is_read(command: &Command) -> bool {
        match command {
            Command::Op(op) => op.is_read(),
            Command::View | Command::Piece { .. } | Command::Capture => true,
            Command::Unsettled | Command::CaptureOf(_) | Command::Holdings | Command::Partners => {
                true
            }
            _ => false,
        }
    }

    fn apply(&mut self, command: Command, context: Context<'_, Self>) -> Reply {
        self.execute(context.at, context.caller, command, context.scopes)
    }

    fn query(&self, command: &Command) -> Reply {
        self.query(command)
    }

    fn snapshot(&self, section: Section) -> Writer {
        match section {
            Section::Part(part) => {
                let units = snapshot_parts::units_of(part).unwrap_or(0..0);
                Writer::new(self.store.part(units).encode_chunks())
            }
            // Its store is empty, because the pairs are in the parts.
            Section::Head => self.written_with(self.store.part(0..0)),
            _ => self.written_with(self.store.snapshot()),
        }
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        MachineRestore::decoder()
    }

    fn on_input(&mut self, input: Input, effects: &mut Effects<Self>) {
        match input {
            Input::WallTime(wall_ms) => self.loans.sharing.clock.set(wall_ms),
            Input::Time(at) => self.on_time(at),
            Input::DiskFull(is_full) => self.outputs.is_disk_full = is_full,
            Input::Expiry(caller, at_ms) => self.loans.sharing.clock.extend(caller, at_ms),
            Input::Level(level) => self.on_feature_level(level),
            Input::BatchApplied => {
                effects.completed = self.take_completed();
                effects.garbage = self.take_garbage();
            }
            Input::Chore => {
                self.store.build_indexes_further();
            }
            Input::Saved => self.store.drop_saved(),
            Input::Listener(is_present) => self.store.note_changes(is_present),
            Input::Report => effects.changes = self.take_changes(),
            Input::Flush => effects.outbox = self.take_envelopes(),
            Input::Initiative { chance } => effects.proposal = self.initiative(chance),
            _ => {}
        }
    }

    fn signals(&self) -> Signals {
        let waiters = self.loans.waiters();
        let mut signals = Signals::new(
            self.store.due().into_iter().chain(waiters.due()).min(),
            self.table.as_ref().map_or(0, |table| table.changes),
            2 * (self.store.filled() + waiters.changes())
                + u64::from(self.loans.is_shared_state_lent()),
        );
        signals.has_chores = self.store.has_unbuilt_indexes();
        signals
    }

    fn statistics(&self) -> Statistics {
        Statistics::new((self.store.len(), self.store.bytes()), self.figures())
    }

    fn layout(&self, bytes_max: u64) -> Layout {
        let marks = (0..).zip(self.store.changed().iter().copied());
        Layout::new(
            snapshot_parts::cut(&self.store.units(), bytes_max),
            marks.filter(|(_, changed)| *changed > Index(0)).collect(),
        )
    }

    fn revise(&mut self, plan: &mut Plan) {
        self.store.forget_placed();
        self.plan_deltas(plan);
        self.plan_cold_parts(plan);
    }

    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Command, Reply>> {
        Some(self)
    }
}

impl Policy<Self> for Machine {
    const FOLLOWS_WALL_CLOCK: bool = true;

    /// A message about loans may commit a deferred write.
    fn may_expire(command: &Command) -> bool {
        matches!(command, Command::Op(_) | Command::Loan { .. })
    }

    fn weight(command: &Command) -> usize {
        match command {
            Command::Op(op) => op.weight(),
            Command::Receive { piece: chunk, .. } => chunk.len(),
            Command::Loan { message, .. } => message.weight(),
            _ => 0,
        }
    }

    fn reply_weigher(command: &Command) -> Option<fn(&Reply) -> usize> {
        let may_be_long = matches!(command, Command::Op(op) if may_have_long_reply(op));
        may_be_long.then_some(Reply::weight)
    }

    fn moves_data(command: &Command) -> bool {
        matches!(command, Command::Piece { .. })
    }

    fn frees_room(command: &Command) -> bool {
        match command {
            Command::Op(op) => !Divided::of(op).map_or_else(|| op.adds_data(), Divided::may_grow),
            // It would rewrite the keys that it moves.
            Command::Regroup { .. } => false,
            // Lent keys must come back, a backup must be possible, and shards must move to further nodes.
            _ => true,
        }
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        let needed = match command {
            Command::Op(op) => op.feature_level(),
            Command::Capacity { .. } => FeatureLevel(14),
            _ => return None,
        };
        (needed > FeatureLevel::OLDEST)
            .then_some((needed, Reply::Error(KvError::FeatureLevel { needed })))
    }

    fn enter_log(command: &mut Command, level: FeatureLevel) {
        match command {
            Command::Op(op) => op.enter_log(),
            Command::Loan { message, .. } if !level.rules().asks_all_groups() => {
                message.omit_newest()
            }
            _ => {}
        }
    }

    fn is_deferred(reply: &Reply) -> bool {
        matches!(reply, Reply::Deferred)
    }

    fn foresee<'a>(
        machine: &Self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> Vec<(Caller, Reply)> {
        machine.loans.foresee(commands.filter_map(|command| match command {
            Command::Loan { from, message } => Some((from, message)),
            _ => None,
        }))
    }

    fn omit_acknowledged(machine: &Self, batch: &mut [quorate_rsm::Request<Command>]) {
        let acked_below =
            BTreeMap::from_iter(batch.iter().map(|it| (it.client_id, it.acked_below)));
        let is_acked =
            |it: Caller| acked_below.get(&it.client_id).is_some_and(|end| it.serial < *end);
        for request in batch {
            if let Command::Loan { from, message } = &mut request.command {
                machine.loans.omit_replies((from, message), is_acked);
            }
        }
    }

    fn abbreviate(machine: &Self, command: &mut Command) {
        machine.abbreviate(command);
    }

    fn can_expand(machine: &Self, command: &Command) -> bool {
        machine.can_expand(command)
    }

    fn admit(machine: &Self, command: &Command) -> Admission<Reply> {
        match machine.refusal(command) {
            None => Admission::Accepted { scope: machine.scope(command) },
            Some(refusal) if is_provisional(&refusal) => Admission::Provisional(refusal),
            Some(refusal) => Admission::Refused(refusal),
        }
    }

    fn prefetch<'a>(machine: &Self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        machine.prefetch(commands);
    }

    fn read(machine: &Self, at: At, command: &Command) -> Answer<Reply> {
        if matches!(command, Command::Op(Op::Redis(call)) if machine.awaits_index(call)) {
            return Answer::Blocked(Reply::UnderWay);
        }
        match machine.read(at, command) {
            Some(reply) if is_awaited(command, &reply) => Answer::Blocked(reply),
            Some(reply) => Answer::Ready(reply),
            None => Answer::Undecided,
        }
    }

    fn read_in_log(machine: &mut Self, at: At, command: &Command) -> Reply {
        machine.read_in_log(at, command)
    }

    fn must_defer(machine: &Self, read: &Command) -> bool {
        machine.must_defer(read)
    }
}

impl Machine {
    /// A probe also waits for a change of the definitions. Else its search would take locks, and then build the new index at once.
    fn awaits_index(&self, call: &RedisCall) -> bool {
        self.store.awaits_index(call) || call.is_probe() && self.loans.is_shared_state_lent()
    }

    /// Takes the messages for other groups.
    pub fn take_envelopes(&mut self) -> Option<Vec<Envelope>> {
        self.outputs.lent_bytes = 0;
        self.outputs.outbox.take()
    }

    /// Takes the deferred commands that were completed, with their replies.
    pub fn take_completed(&mut self) -> Vec<(Caller, Reply)> {
        std::mem::take(&mut self.outputs.completed)
    }

    /// Takes the changes for the listener.
    pub fn take_changes(&mut self) -> Option<Changes> {
        self.store.take_changes()
    }

    /// Takes the discarded data that is slow to free.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        let (flushed, indexes) = (self.store.take_garbage(), self.store.end_entry());
        let unsaved = self.store.take_unsaved_memory(UNSAVED_STEP_BYTES) / UNSAVED_PART
            + self.store.take_script_steps(UNSAVED_STEP_BYTES * STEPS_PER_BYTE) / STEPS_PER_BYTE;
        if self.garbage.is_none() && flushed.is_empty() && unsaved == 0 && indexes.is_none() {
            return None;
        }
        let (slots, bytes) = self.garbage.take().unwrap_or_default();
        let flushed_bytes = flushed.iter().map(|slot| slot.totals().bytes).sum::<u64>();
        Some(Garbage {
            what: Box::new((slots, flushed, indexes)),
            bytes: bytes + flushed_bytes + unsaved,
        })
    }

    /// Statistics, by name.
    pub fn figures(&self) -> Vec<(&'static str, u64)> {
        let loans = self.loans.is_enabled().then(|| self.loans.figures());
        let figures = self.store.figures().into_iter().chain(loans.into_iter().flatten());
        let waiters = Some(self.loans.waiters()).filter(|it| !it.is_unused());
        figures.chain(waiters.into_iter().flat_map(|it| it.figures())).collect()
    }
}

fn is_awaited(command: &Command, reply: &Reply) -> bool {
    let is_blocking = |op: &Op| matches!(op, Op::Redis(call) if call.is_read);
    matches!(command, Command::Op(op) if is_blocking(op))
        && *reply == Reply::Redis(Value::Boolean(false))
}

fn is_provisional(refusal: &Reply) -> bool {
    matches!(refusal, Reply::Error(KvError::CrossShard))
}
