//! The store as the rsm hosts it.

use std::collections::BTreeMap;

use quorate_protocol::{FeatureLevel, log::Index};
use quorate_redis::snapshot_parts;
use quorate_rsm::machine::{
    Admission, Answer, At, Caller, ColdValues, Context, Decoder, Effects, Garbage, Input, Layout,
    Part, Plan, Policy, ReplicatedMachine, Section, Signals, Statistics, Writer,
};

use super::{
    Command, Machine, STEPS_PER_BYTE, UNSAVED_PART, UNSAVED_STEP_BYTES, checkpoint::MachineRestore,
};
use crate::{
    Changes, Envelope, KvError, Op, RedisCall, Reply, Value, loans::Divided,
    long_replies::may_have_long_reply,
};

/// A [`Machine`] with typed messages and changes. That type itself is released with the former interface.
#[derive(Debug)]
pub struct KvMachine(pub(super) Machine);

impl KvMachine {
    /// Returns the state.
    pub fn into_inner(self) -> Machine {
        self.0
    }
}

impl From<Machine> for KvMachine {
    fn from(machine: Machine) -> Self {
        KvMachine(machine)
    }
}

impl ReplicatedMachine for KvMachine {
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
        self.0.execute(context.at, context.caller, command, context.scopes)
    }

    fn query(&self, command: &Command) -> Reply {
        self.0.query(command)
    }

    fn snapshot(&self, section: Section) -> Writer {
        self.0.section(section)
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        MachineRestore::decoder()
    }

    fn on_input(&mut self, input: Input, effects: &mut Effects<Self>) {
        let machine = &mut self.0;
        match input {
            Input::Time(at) => machine.on_time(at),
            Input::Level(level) => machine.on_feature_level(level),
            Input::BatchApplied => {
                effects.completed = std::mem::take(&mut machine.outputs.completed);
                effects.garbage = machine.take_garbage();
            }
            Input::Chore => {
                machine.store.build_indexes_further();
            }
            Input::Saved => machine.store.drop_saved(),
            Input::Listener(is_present) => machine.store.note_changes(is_present),
            Input::Report => effects.changes = machine.store.take_changes(),
            Input::Flush => effects.outbox = machine.take_envelopes(),
            Input::Initiative { chance } => effects.proposal = machine.initiative(chance),
            _ => {}
        }
    }

    fn signals(&self) -> Signals {
        let mut signals = self.0.signals();
        signals.has_chores = self.0.store.has_unbuilt_indexes();
        signals
    }

    fn statistics(&self) -> Statistics {
        Statistics::new((self.0.store.len(), self.0.store.bytes()), self.0.figures())
    }

    fn layout(&self, bytes_max: u64) -> Layout {
        Layout::new(self.0.parts(bytes_max), self.0.marks())
    }

    fn revise(&mut self, plan: &mut Plan) {
        self.0.revise(plan);
    }

    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Command, Reply>> {
        Some(&mut self.0)
    }

    fn observed(&self) -> &dyn std::any::Any {
        &self.0
    }
}

impl Policy<Self> for KvMachine {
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
            Command::Op(op) => {
                !Divided::of(op).map_or_else(|| op.calls().any(adds_data), Divided::may_grow)
            }
            // It would rewrite the keys that it moves.
            Command::Regroup { .. } => false,
            // Lent keys must come back, a backup must be possible, and shards must move to further nodes.
            _ => true,
        }
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        let needed = match command {
            Command::Op(op) => op.feature_level(),
            Command::Loan { message, .. } => message.feature_level(),
            Command::Cut(_) | Command::CaptureOf(_) => Op::LOANS,
            Command::Round { .. } | Command::Skip { .. } => FeatureLevel::GROWTH,
            Command::Share { .. }
            | Command::Regroup { .. }
            | Command::Wish(_)
            | Command::Storage { .. } => FeatureLevel::ONE_STORE,
            Command::Capacity { .. } => FeatureLevel::CAPACITY,
            _ => return None,
        };
        (!needed.is_first()).then_some((needed, Reply::Error(KvError::FeatureLevel { needed })))
    }

    fn enter_log(command: &mut Command, level: FeatureLevel) {
        if let Command::Op(op) = command {
            op.enter_log(level);
        }
    }

    fn is_deferred(reply: &Reply) -> bool {
        matches!(reply, Reply::Deferred)
    }

    fn foresee<'a>(
        machine: &Self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> Vec<(Caller, Reply)> {
        machine.0.loans.foresee(commands.filter_map(|command| match command {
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
                machine.0.loans.omit_replies((from, message), is_acked);
            }
        }
    }

    fn abbreviate(machine: &Self, command: &mut Command) {
        machine.0.abbreviate(command);
    }

    fn can_expand(machine: &Self, command: &Command) -> bool {
        machine.0.can_expand(command)
    }

    fn admit(machine: &Self, command: &Command) -> Admission<Reply> {
        match machine.0.refusal(command) {
            None => Admission::Accepted { scope: machine.0.scope(command) },
            Some(refusal) if is_provisional(&refusal) => Admission::Provisional(refusal),
            Some(refusal) => Admission::Refused(refusal),
        }
    }

    fn prefetch<'a>(machine: &Self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        machine.0.prefetch(commands);
    }

    fn read(machine: &Self, at: At, command: &Command) -> Answer<Reply> {
        if matches!(command, Command::Op(Op::Redis(call)) if machine.0.awaits_index(call)) {
            return Answer::Blocked(Reply::SCANNING);
        }
        match machine.0.read(at, command) {
            Some(reply) if is_awaited(command, &reply) => Answer::Blocked(reply),
            Some(reply) => Answer::Ready(reply),
            None => Answer::Undecided,
        }
    }

    fn read_in_log(KvMachine(machine): &mut Self, at: At, command: &Command) -> Reply {
        machine.before_logged_read(command);
        machine.read(at, command).unwrap_or_else(|| machine.query(command))
    }

    fn must_defer(machine: &Self, read: &Command) -> bool {
        machine.0.must_defer(read)
    }
}

impl Machine {
    pub(super) fn signals(&self) -> Signals {
        let waiters = self.loans.waiters();
        Signals::new(
            self.store.due().into_iter().chain(waiters.due()).min(),
            self.table.as_ref().map_or(0, |table| table.changes),
            2 * (self.store.filled() + waiters.changes())
                + u64::from(self.loans.is_shared_state_lent()),
        )
    }

    /// A probe also waits for a change of the definitions. Else its search would take locks, and then build the new index at once.
    fn awaits_index(&self, call: &RedisCall) -> bool {
        self.store.awaits_index(call) || call.is_probe() && self.loans.is_shared_state_lent()
    }

    pub(super) fn take_envelopes(&mut self) -> Option<Vec<Envelope>> {
        self.outputs.lent_bytes = 0;
        self.outputs.outbox.take()
    }

    pub(super) fn take_garbage(&mut self) -> Option<Garbage> {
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

    pub(super) fn figures(&self) -> Vec<(&'static str, u64)> {
        let loans = self.loans.is_enabled().then(|| self.loans.figures());
        let is_ahead = self.table.is_some()
            && self.store.level() >= FeatureLevel::ONE_STORE
            && !self.loans.is_one_store();
        let figures = self.store.figures().into_iter().chain(loans.into_iter().flatten());
        let waiters = Some(self.loans.waiters()).filter(|it| !it.is_unused());
        let figures = figures.chain(waiters.into_iter().flat_map(|it| it.figures()));
        figures.chain(is_ahead.then_some(("ahead_of_other_groups", 1))).collect()
    }

    pub(super) fn section(&self, section: Section) -> Writer {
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

    pub(super) fn parts(&self, bytes_max: u64) -> Vec<Part> {
        snapshot_parts::cut(&self.store.units(), bytes_max)
    }

    pub(super) fn marks(&self) -> Vec<(u32, Index)> {
        let marks = (0..).zip(self.store.changed().iter().copied());
        marks.filter(|(_, changed)| *changed > Index(0)).collect()
    }

    pub(super) fn revise(&mut self, plan: &mut Plan) {
        self.store.forget_placed();
        self.plan_deltas(plan);
        self.plan_cold_parts(plan);
    }
}

pub(super) fn is_awaited(command: &Command, reply: &Reply) -> bool {
    let is_blocking = |op: &Op| matches!(op, Op::Redis(call) if call.is_read);
    matches!(command, Command::Op(op) if is_blocking(op))
        && *reply == Reply::Redis(Value::Boolean(false))
}

pub(super) fn is_provisional(refusal: &Reply) -> bool {
    matches!(refusal, Reply::Error(KvError::CrossShard))
}

/// Whether a command may need more disk space. Those that only move an element do not, and workers take their jobs with them.
fn adds_data(call: &RedisCall) -> bool {
    const MOVES: [&str; 4] = ["blmove", "brpoplpush", "lmove", "rpoplpush"];
    let name = call.command().map_or("", |command| command.name);
    call.may_grow() && !MOVES.contains(&name) || call.is_script() && !call.is_read
}
