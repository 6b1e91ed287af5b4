//! The former interface of the machine, which released programs call. A node runs [`KvMachine`].
//!
//! A call with a method's own name reaches the inherent method.

use std::any::Any;

use quorate_protocol::{FeatureLevel, log::Index};
use quorate_rsm::{
    At, Caller, Garbage, Part, Restore, Scopes, StateMachine, Writer,
    machine::{self, ColdValues, Plan, Policy, Section},
};

use super::{
    Command, Machine,
    checkpoint::MachineRestore,
    replicated::{KvMachine, is_awaited, is_provisional},
};
use crate::Reply;

/// Its outbox is a `Vec` of [`Envelope`](crate::Envelope), and its changes are [`Changes`](crate::Changes).
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;

    fn is_read(command: &Command) -> bool {
        <KvMachine as machine::ReplicatedMachine>::is_read(command)
    }

    fn weight(command: &Command) -> usize {
        KvMachine::weight(command)
    }

    fn reply_weigher(command: &Command) -> Option<fn(&Reply) -> usize> {
        KvMachine::reply_weigher(command)
    }

    fn frees_room(command: &Command) -> bool {
        KvMachine::frees_room(command)
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        KvMachine::needs(command)
    }

    fn enter_log(command: &mut Command, level: FeatureLevel) {
        KvMachine::enter_log(command, level);
    }

    fn is_deferred(reply: &Reply) -> bool {
        KvMachine::is_deferred(reply)
    }

    fn is_awaited(read: &Command, reply: &Reply) -> bool {
        is_awaited(read, reply)
    }

    fn is_provisional(refusal: &Reply) -> bool {
        is_provisional(refusal)
    }

    fn scope(&self, command: &Command) -> u16 {
        self.scope(command)
    }

    fn refusal(&self, command: &Command) -> Option<Reply> {
        self.refusal(command)
    }

    fn abbreviate(&self, command: &mut Command) {
        self.abbreviate(command);
    }

    fn can_expand(&self, command: &Command) -> bool {
        self.can_expand(command)
    }

    fn must_defer(&self, read: &Command) -> bool {
        self.must_defer(read)
    }

    fn prefetch<'a>(&self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        self.prefetch(commands);
    }

    fn on_feature_level(&mut self, level: FeatureLevel) {
        self.on_feature_level(level);
    }

    fn on_time(&mut self, at: At) {
        self.on_time(at);
    }

    fn initiative(&self, chance: u64) -> Option<Command> {
        self.initiative(chance)
    }

    fn apply_for(
        &mut self,
        at: At,
        caller: Caller,
        command: Command,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        self.execute(at, caller, command, scopes)
    }

    fn before_logged_read(&mut self, command: &Command) {
        self.before_logged_read(command);
    }

    fn read(&self, at: At, command: &Command) -> Option<Reply> {
        self.read(at, command)
    }

    fn query(&self, command: &Command) -> Reply {
        self.query(command)
    }

    fn due(&self) -> Option<u64> {
        self.signals().due
    }

    fn change_count(&self) -> u64 {
        self.signals().changes
    }

    fn fulfilled(&self) -> u64 {
        self.signals().fulfilled
    }

    fn take_outbox(&mut self) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.take_envelopes()?))
    }

    fn take_changes(&mut self) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.store.take_changes()?))
    }

    fn take_garbage(&mut self) -> Option<Garbage> {
        self.take_garbage()
    }

    fn figures(&self) -> Vec<(&'static str, u64)> {
        self.figures()
    }

    fn snapshot(&self) -> Writer {
        self.section(Section::Whole)
    }

    fn head(&self) -> Writer {
        self.section(Section::Head)
    }

    fn image(&self, part: u32) -> Writer {
        self.section(Section::Part(part))
    }

    fn parts(&self, bytes_max: u64) -> Vec<Part> {
        self.parts(bytes_max)
    }

    fn marks(&self) -> Vec<(u32, Index)> {
        self.marks()
    }

    fn revise(&mut self, plan: &mut Plan) {
        self.revise(plan);
    }

    fn apply(&mut self, at: At, command: Command) -> Reply {
        self.apply_among(at, command, &mut Scopes::default())
    }

    fn apply_among(&mut self, at: At, command: Command, scopes: &mut Scopes<Reply>) -> Reply {
        let caller = Caller { scope: self.scope(&command), ..Caller::default() };
        self.apply_for(at, caller, command, scopes)
    }

    fn query_at(&self, index: Index, command: &Command) -> Reply {
        self.inspect(At { index, time_ms: 0 }, command)
    }

    fn take_completed(&mut self) -> Vec<(Caller, Reply)> {
        std::mem::take(&mut self.outputs.completed)
    }

    fn note_changes(&mut self, wanted: bool) {
        self.store.note_changes(wanted);
    }

    fn size(&self) -> (u64, u64) {
        (self.store.len(), self.store.bytes())
    }

    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Command, Reply>> {
        Some(self)
    }

    fn restore() -> Restore<Self> {
        MachineRestore::decoder::<Self>().into()
    }
}
