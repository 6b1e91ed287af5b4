//! The former interface of the machine, which released programs call. A node runs [`KvMachine`].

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

/// Implements methods by a type's own functions of the same names.
macro_rules! forward {
    ($to:ident: $(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name($($arg: $type),*) $(-> $result)? { $to::$name($($arg),*) })*
    };
}

/// Its outbox is a `Vec` of [`Envelope`](crate::Envelope), and its changes are [`Changes`](crate::Changes).
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;

    forward! { KvMachine:
        fn weight(command: &Command) -> usize;
        fn reply_weigher(command: &Command) -> Option<fn(&Reply) -> usize>;
        fn frees_room(command: &Command) -> bool;
        fn needs(command: &Command) -> Option<(FeatureLevel, Reply)>;
        fn enter_log(command: &mut Command, level: FeatureLevel);
        fn is_deferred(reply: &Reply) -> bool;
    }

    forward! { Machine:
        fn scope(self: &Self, command: &Command) -> u16;
        fn refusal(self: &Self, command: &Command) -> Option<Reply>;
        fn abbreviate(self: &Self, command: &mut Command);
        fn can_expand(self: &Self, command: &Command) -> bool;
        fn must_defer(self: &Self, read: &Command) -> bool;
        fn on_feature_level(self: &mut Self, level: FeatureLevel);
        fn on_time(self: &mut Self, at: At);
        fn initiative(self: &Self, chance: u64) -> Option<Command>;
        fn before_logged_read(self: &mut Self, command: &Command);
        fn read(self: &Self, at: At, command: &Command) -> Option<Reply>;
        fn query(self: &Self, command: &Command) -> Reply;
        fn take_garbage(self: &mut Self) -> Option<Garbage>;
        fn figures(self: &Self) -> Vec<(&'static str, u64)>;
        fn parts(self: &Self, bytes_max: u64) -> Vec<Part>;
        fn marks(self: &Self) -> Vec<(u32, Index)>;
        fn revise(self: &mut Self, plan: &mut Plan);
    }

    fn is_read(command: &Command) -> bool {
        <KvMachine as machine::ReplicatedMachine>::is_read(command)
    }

    fn is_awaited(read: &Command, reply: &Reply) -> bool {
        is_awaited(read, reply)
    }

    fn is_provisional(refusal: &Reply) -> bool {
        is_provisional(refusal)
    }

    fn prefetch<'a>(&self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        self.prefetch(commands);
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

    fn snapshot(&self) -> Writer {
        self.section(Section::Whole)
    }

    fn head(&self) -> Writer {
        self.section(Section::Head)
    }

    fn image(&self, part: u32) -> Writer {
        self.section(Section::Part(part))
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
