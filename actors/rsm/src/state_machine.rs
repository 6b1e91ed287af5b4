//! The former interface of a machine, and the adapter that lets the rsm host its implementations.

use std::{any::Any, fmt};

use bytes::Bytes;
use quorate_protocol::{FeatureLevel, log::Index};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    machine::{
        Admission, Answer, At, Caller, ColdValues, Context, Decoder, Effects, Garbage, Input,
        Layout, NoParts, Part, Plan, Policy, ReplicatedMachine, RestoreError, Section, Signals,
        Statistics, Writer, decode_whole,
    },
    sessions::Scopes,
};

/// The messages and changes of a [`StateMachine`], which has no types for them.
pub(crate) type Untyped = Box<dyn Any + Send>;

/// The former interface of a machine, with one method for each feature. Every implementation is a
/// [`ReplicatedMachine`] too, and must keep its rules.
pub trait StateMachine: Sized + Send + Unpin + 'static {
    /// A read or write request.
    type Command: Clone + fmt::Debug + Serialize + DeserializeOwned + Send + Unpin + 'static;
    /// The result of a command.
    type Reply: Clone + fmt::Debug + Serialize + DeserializeOwned + Send + Sync + Unpin + 'static;

    /// Whether a command is read-only. [`StateMachine::query`] answers such commands linearizably,
    /// without a log entry.
    fn is_read(command: &Self::Command) -> bool;

    /// Approximate size of a command in the log. Large commands do not share a batch. Override this
    /// if estimating is faster than encoding.
    fn weight(command: &Self::Command) -> usize {
        quorate_protocol::encode(command).len()
    }

    /// See [`Policy::reply_weigher`].
    fn reply_weigher(_command: &Self::Command) -> Option<fn(&Self::Reply) -> usize> {
        None
    }

    /// Whether this reply means that a blocking read has no data yet. The rsm then holds the read
    /// until data arrives or it times out.
    fn is_awaited(_read: &Self::Command, _answer: &Self::Reply) -> bool {
        false
    }

    /// Counts the changes that may unblock a blocking read.
    fn fulfilled(&self) -> u64 {
        0
    }

    /// Whether a command is accepted when the disks are full, as those must be that lead to free space.
    fn frees_room(_command: &Self::Command) -> bool {
        false
    }

    /// The part of the state that a command accesses. The client's cached replies are stored with
    /// that part and move with it. Returns 0 if there is only one part.
    fn scope(&self, _command: &Self::Command) -> u16 {
        0
    }

    /// Returns a refusal if this machine does not currently serve the command. A refused command
    /// has no effect and does not consume its serial, because another machine may have to execute
    /// it.
    fn refusal(&self, _command: &Self::Command) -> Option<Self::Reply> {
        None
    }

    /// Whether a refusal may only mean that this replica lags. The rsm then passes a read barrier,
    /// and asks again.
    fn is_provisional(_refusal: &Self::Reply) -> bool {
        false
    }

    /// Returns the minimum feature level at which a command may enter the log, and the reply to
    /// send below that level. `None` allows any level. Older versions of the machine must be able
    /// to decode and apply every entry.
    fn needs(_command: &Self::Command) -> Option<(FeatureLevel, Self::Reply)> {
        None
    }

    /// Called before a command is written to the log. The machine may convert it to a form that the
    /// group's feature level supports.
    fn enter_log(_command: &mut Self::Command, _level: FeatureLevel) {}

    /// Leaves out of a command what the machine has already, before it enters the log.
    fn abbreviate(&self, _command: &mut Self::Command) {}

    /// Whether the machine still has what `abbreviate` has left out. Otherwise the clerk sends the command again.
    fn can_expand(&self, _command: &Self::Command) -> bool {
        true
    }

    /// Sets the group's feature level. Called when the level rises and after a restore.
    fn on_feature_level(&mut self, _level: FeatureLevel) {}

    /// Advances log time. Called for each entry, before its commands.
    fn on_time(&mut self, _at: At) {}

    /// The log time of the machine's next deadline. The rsm ensures an entry at that time, and
    /// one each second until then, even without client requests.
    fn due(&self) -> Option<u64> {
        None
    }

    /// Returns a command that the machine wants to propose by itself. Called on the leader after
    /// each change, with a different `chance` each time, but not while the previous such command is
    /// pending.
    fn initiative(&self, _chance: u64) -> Option<Self::Command> {
        None
    }

    /// Announces the commands or reads that are executed next, so that the machine can load their
    /// data into the processor's cache together. This must have no other effect.
    fn prefetch<'a>(&self, _commands: impl ExactSizeIterator<Item = &'a Self::Command>) {}

    /// Executes a command. Called once per command, in log order.
    fn apply(&mut self, at: At, command: Self::Command) -> Self::Reply;

    /// Executes a command with access to the client sessions, for machines whose parts migrate
    /// along with their sessions. Called instead of [`StateMachine::apply`].
    fn apply_among(
        &mut self,
        at: At,
        command: Self::Command,
        _scopes: &mut Scopes<Self::Reply>,
    ) -> Self::Reply {
        self.apply(at, command)
    }

    /// Executes a command, or defers it ([`StateMachine::is_deferred`]). Called instead of
    /// [`StateMachine::apply_among`].
    fn apply_for(
        &mut self,
        at: At,
        _caller: Caller,
        command: Self::Command,
        scopes: &mut Scopes<Self::Reply>,
    ) -> Self::Reply {
        self.apply_among(at, command, scopes)
    }

    /// Whether this reply means that a later entry completes the command. The rsm holds the answer
    /// back. The machine then calls [`Scopes::complete`], and reports the reply in
    /// [`StateMachine::take_completed`].
    fn is_deferred(_reply: &Self::Reply) -> bool {
        false
    }

    /// Whether a read has to be deferred. The rsm then applies it like a write.
    fn must_defer(&self, _read: &Self::Command) -> bool {
        false
    }

    /// Takes the deferred commands that were completed since the last call, with their replies.
    fn take_completed(&mut self) -> Vec<(Caller, Self::Reply)> {
        vec![]
    }

    /// Takes what the machine wants to send to other groups, for [`crate::Wiring::outbox`]. It is
    /// not part of the state.
    fn take_outbox(&mut self) -> Option<Box<dyn Any + Send>> {
        None
    }

    /// Counts the changes that matter to the watcher ([`crate::Wiring::watcher`]).
    fn change_count(&self) -> u64 {
        self.stirred()
    }

    /// The former name of [`StateMachine::change_count`]. A machine may implement either.
    fn stirred(&self) -> u64 {
        0
    }

    /// Enables or disables change tracking for the listener.
    fn note_changes(&mut self, _wanted: bool) {}

    /// The changes since the last call, for the listener ([`crate::Message::Listen`]). They are not
    /// part of the state.
    fn take_changes(&mut self) -> Option<Box<dyn Any + Send>> {
        None
    }

    /// Takes data that the last command discarded and that is slow to free. Another thread frees
    /// it.
    fn take_garbage(&mut self) -> Option<Garbage> {
        None
    }

    /// Executes a read-only command.
    fn query(&self, command: &Self::Command) -> Self::Reply;

    /// Executes a read whose reply includes the log index. All earlier entries are applied, and the
    /// given one at least in part. Called instead of [`StateMachine::query`] after a read barrier.
    fn query_at(&self, _index: Index, command: &Self::Command) -> Self::Reply {
        self.query(command)
    }

    /// Executes a read that may depend on the time. `at` is this replica's estimate of the current
    /// time. Returns `None` if replicas could disagree on the reply; the read then goes through the
    /// log. Called instead of [`StateMachine::query_at`].
    fn read(&self, at: At, command: &Self::Command) -> Option<Self::Reply> {
        Some(self.query_at(at.index, command))
    }

    /// Called before executing a read that went through the log. The machine may resolve anything
    /// that replicas could disagree on.
    fn before_logged_read(&mut self, _command: &Self::Command) {}

    /// The number of stored items, such as keys, and their bytes. For status queries.
    fn size(&self) -> (u64, u64) {
        (0, 0)
    }

    /// More statistics, by name.
    fn figures(&self) -> Vec<(&'static str, u64)> {
        vec![]
    }

    /// Returns a writer that encodes the current state later, on another thread. This must be
    /// cheap, because the machine keeps serving and changing in the meantime.
    fn snapshot(&self) -> Writer;

    /// Splits the state into parts of at most about `bytes_max` bytes, where possible. Returns no
    /// parts if the machine is small or does not track changes by entry. A checkpoint rewrites only
    /// the parts that changed since the previous one. The split and [`Part::changed`] must depend
    /// only on the state and `bytes_max`.
    fn parts(&self, _bytes_max: u64) -> Vec<Part> {
        vec![]
    }

    /// Returns a writer for one part's current content. Must be as cheap as
    /// [`StateMachine::snapshot`].
    fn image(&self, _part: u32) -> Writer {
        Writer::of(Bytes::new())
    }

    /// Returns a writer for the state outside all parts. The head and all images, in order, form
    /// the whole state.
    fn head(&self) -> Writer {
        self.snapshot()
    }

    /// The index of the last change to each unit of the state, from which [`Part::changed`] is
    /// derived. A restored machine must return the same marks.
    fn marks(&self) -> Vec<(u32, Index)> {
        vec![]
    }

    /// See [`ReplicatedMachine::revise`].
    fn revise(&mut self, _plan: &mut Plan) {}

    /// See [`ReplicatedMachine::cold_values`].
    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Self::Command, Self::Reply>> {
        None
    }

    /// Returns a decoder that rebuilds the machine on another thread, from its snapshot or from its
    /// head and images. Equal states must encode to equal bytes.
    fn restore() -> Restore<Self>;
}

impl<M: StateMachine> ReplicatedMachine for M {
    type Command = <M as StateMachine>::Command;
    type Reply = <M as StateMachine>::Reply;
    type Outbox = Untyped;
    type Changes = Untyped;
    type Policy = Adapter;

    fn is_read(command: &Self::Command) -> bool {
        <M as StateMachine>::is_read(command)
    }

    fn apply(&mut self, command: Self::Command, context: Context<'_, M>) -> Self::Reply {
        self.apply_for(context.at, context.caller, command, context.scopes)
    }

    fn query(&self, command: &Self::Command) -> Self::Reply {
        StateMachine::query(self, command)
    }

    fn snapshot(&self, section: Section) -> Writer {
        match section {
            Section::Whole => StateMachine::snapshot(self),
            Section::Head => self.head(),
            Section::Part(part) => self.image(part),
        }
    }

    fn restore() -> Box<dyn Decoder<M>> {
        <M as StateMachine>::restore().0
    }

    fn on_input(&mut self, input: Input, effects: &mut Effects<M>) {
        match input {
            Input::Time(at) => self.on_time(at),
            Input::Level(level) => self.on_feature_level(level),
            Input::BatchApplied => {
                effects.completed = self.take_completed();
                effects.garbage = self.take_garbage();
            }
            Input::Listener(is_present) => self.note_changes(is_present),
            Input::Report => effects.changes = self.take_changes(),
            Input::Flush => effects.outbox = self.take_outbox(),
            Input::Initiative { chance } => effects.proposal = self.initiative(chance),
            Input::Chore | Input::Saved => {}
        }
    }

    fn signals(&self) -> Signals {
        Signals::new(self.due(), self.change_count(), self.fulfilled())
    }

    fn statistics(&self) -> Statistics {
        Statistics::new(self.size(), self.figures())
    }

    fn layout(&self, bytes_max: u64) -> Layout {
        Layout::new(self.parts(bytes_max), self.marks())
    }

    fn revise(&mut self, plan: &mut Plan) {
        StateMachine::revise(self, plan);
    }

    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Self::Command, Self::Reply>> {
        StateMachine::cold_values(self)
    }
}

/// The policy of every [`StateMachine`].
pub struct Adapter;

impl<M: StateMachine> Policy<M> for Adapter {
    fn weight(command: &M::Command) -> usize {
        M::weight(command)
    }

    fn reply_weigher(command: &M::Command) -> Option<fn(&M::Reply) -> usize> {
        M::reply_weigher(command)
    }

    fn frees_room(command: &M::Command) -> bool {
        M::frees_room(command)
    }

    fn needs(command: &M::Command) -> Option<(FeatureLevel, M::Reply)> {
        M::needs(command)
    }

    fn enter_log(command: &mut M::Command, level: FeatureLevel) {
        M::enter_log(command, level);
    }

    fn abbreviate(machine: &M, command: &mut M::Command) {
        machine.abbreviate(command);
    }

    fn can_expand(machine: &M, command: &M::Command) -> bool {
        machine.can_expand(command)
    }

    fn admit(machine: &M, command: &M::Command) -> Admission<M::Reply> {
        match machine.refusal(command) {
            None => Admission::Accepted { scope: machine.scope(command) },
            Some(refusal) if M::is_provisional(&refusal) => Admission::Provisional(refusal),
            Some(refusal) => Admission::Refused(refusal),
        }
    }

    fn prefetch<'a>(machine: &M, commands: impl ExactSizeIterator<Item = &'a M::Command>) {
        machine.prefetch(commands);
    }

    fn read(machine: &M, at: At, command: &M::Command) -> Answer<M::Reply> {
        match machine.read(at, command) {
            Some(reply) if M::is_awaited(command, &reply) => Answer::Blocked(reply),
            Some(reply) => Answer::Ready(reply),
            None => Answer::Undecided,
        }
    }

    fn read_in_log(machine: &mut M, at: At, command: &M::Command) -> M::Reply {
        machine.before_logged_read(command);
        machine.read(at, command).unwrap_or_else(|| machine.query_at(at.index, command))
    }

    fn must_defer(machine: &M, read: &M::Command) -> bool {
        machine.must_defer(read)
    }

    fn is_deferred(reply: &M::Reply) -> bool {
        M::is_deferred(reply)
    }
}

/// The [`Decoder`] of a [`StateMachine`].
pub trait Restoring<M>: Send {
    /// Consumes the next bytes.
    ///
    /// # Errors
    /// The bytes are invalid.
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String>;

    /// Called first, with the marks of the saved machine. A non-empty unit without a mark was last
    /// changed at `otherwise`.
    fn marked(&mut self, _otherwise: Index, _marks: &[(u32, Index)]) {}

    /// Ends the current section and starts the image of `part`.
    ///
    /// # Errors
    /// The previous section is invalid, or the part does not exist.
    fn image(&mut self, part: u32) -> Result<(), String> {
        Err(NoParts(part).to_string())
    }

    /// Ends the input and returns the machine.
    ///
    /// # Errors
    /// The input is incomplete.
    fn finish(self: Box<Self>) -> Result<M, String>;
}

/// A machine that is being restored.
pub struct Restore<M>(Box<dyn Decoder<M>>);

impl<M> From<Box<dyn Decoder<M>>> for Restore<M> {
    fn from(decoder: Box<dyn Decoder<M>>) -> Self {
        Restore(decoder)
    }
}

impl<M: 'static> Restore<M> {
    /// Restores a large machine incrementally.
    pub fn streamed(restoring: impl Restoring<M> + 'static) -> Self {
        Restore(Box::new(Streamed(Box::new(restoring))))
    }

    /// Restores a small machine from all of its bytes at once.
    pub fn whole(make: impl FnOnce(&[u8]) -> Result<M, String> + Send + 'static) -> Self {
        Restore(decode_whole(|bytes| Ok(make(bytes)?)))
    }

    /// See [`Restoring::marked`].
    pub fn marked(&mut self, otherwise: Index, marks: &[(u32, Index)]) {
        self.0.set_marks(otherwise, marks);
    }

    /// See [`Restoring::image`].
    ///
    /// # Errors
    /// Those of [`Restoring::image`].
    pub fn image(&mut self, part: u32) -> Result<(), String> {
        self.0.begin_part(part).map_err(|error| error.to_string())
    }

    /// Consumes the next bytes.
    ///
    /// # Errors
    /// The bytes are invalid.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.0.feed(bytes).map_err(|error| error.to_string())
    }

    /// Ends the input and returns the machine.
    ///
    /// # Errors
    /// The input is incomplete.
    pub fn finish(self) -> Result<M, String> {
        self.0.finish().map_err(|error| error.to_string())
    }
}

struct Streamed<M>(Box<dyn Restoring<M>>);

impl<M> Decoder<M> for Streamed<M> {
    fn set_marks(&mut self, otherwise: Index, marks: &[(u32, Index)]) {
        self.0.marked(otherwise, marks);
    }

    fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        Ok(self.0.feed(bytes)?)
    }

    fn begin_part(&mut self, part: u32) -> Result<(), RestoreError> {
        Ok(self.0.image(part)?)
    }

    fn finish(self: Box<Self>) -> Result<M, RestoreError> {
        Ok(self.0.finish()?)
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{
        NodeId,
        log::{Proposal, ProposalId},
    };

    use super::*;
    use crate::{
        batch::Batch,
        messages::{Outcome, Request},
        replica::{Ownership, Replica},
    };

    /// Records the calls that it gets. Command 0 is a read, and command 9 is refused.
    #[derive(Default)]
    struct Calls(Vec<String>);

    impl StateMachine for Calls {
        type Command = u8;
        type Reply = u64;

        fn is_read(command: &u8) -> bool {
            *command == 0
        }

        /// The replies to reads and to command 7 have 5 MiB.
        fn reply_weigher(command: &u8) -> Option<fn(&u64) -> usize> {
            matches!(command, 0 | 7).then_some(|_| 5 << 20)
        }

        fn scope(&self, command: &u8) -> u16 {
            u16::from(*command)
        }

        fn refusal(&self, command: &u8) -> Option<u64> {
            (*command == 9).then_some(99)
        }

        fn on_time(&mut self, at: At) {
            self.0.push(format!("time {}", at.index.0));
        }

        fn before_logged_read(&mut self, _: &u8) {
            self.0.push("read".into());
        }

        fn apply(&mut self, _: At, command: u8) -> u64 {
            self.0.push(format!("apply {command}"));
            1
        }

        fn query(&self, _: &u8) -> u64 {
            2
        }

        fn query_at(&self, index: Index, _: &u8) -> u64 {
            10 + index.0
        }

        fn take_completed(&mut self) -> Vec<(Caller, u64)> {
            vec![(Caller::default(), 3)]
        }

        fn take_outbox(&mut self) -> Option<Untyped> {
            Some(Box::new(4_u8))
        }

        fn stirred(&self) -> u64 {
            self.0.len() as u64
        }

        fn snapshot(&self) -> Writer {
            Writer::of(Bytes::new())
        }

        fn restore() -> Restore<Self> {
            Restore::whole(|bytes| Err(format!("{} bytes", bytes.len())))
        }
    }

    #[test]
    fn replica_supports_the_deprecated_state_machine_methods() {
        let request =
            |(serial, command)| Request { client_id: 7, serial, acked_below: 0, after: 0, command };
        let batch = Batch::of((1..).zip([5_u8, 9, 0]).map(request).collect());
        let id = ProposalId { node: NodeId(1), life: 5, seq: 1 };
        let proposal = Proposal::new(id, quorate_protocol::encode(&batch));
        let mut replica = Replica::new(Calls::default(), FeatureLevel::NEWEST);
        let result = replica.apply(Index(1), &proposal, Ownership::Own).unwrap().unwrap();
        assert_eq!(result.outcomes, [1, 99, 11].map(Outcome::Done));
        assert_eq!(result.completed, [(Caller::default(), 3)]);
        assert_eq!(replica.machine().0, ["time 1", "apply 5", "read"]);
        assert!(replica.scopes().get(5).is_some() && replica.scopes().get(9).is_none());
        assert_eq!(replica.machine().signals().changes, 3);
        let mut effects = Effects::default();
        replica.notify(Input::Flush, &mut effects);
        assert!(effects.outbox.is_some_and(|outbox| outbox.is::<u8>()));
    }

    #[test]
    fn batch_raises_the_level_as_far_as_it_is_supported_and_never_lowers_it() {
        let mut replica = Replica::new(Calls::default(), FeatureLevel(3));
        let levels = [(1, 2), (2, 1), (3, 4)].map(|(seq, level)| {
            let batch = Batch::<u8> { level: FeatureLevel(level), ..Batch::of(vec![]) };
            let id = ProposalId { node: NodeId(1), life: 5, seq };
            let proposal = Proposal::new(id, quorate_protocol::encode(&batch));
            (replica.apply(Index(seq), &proposal, Ownership::Own).is_ok(), replica.level().0)
        });
        assert_eq!(levels, [(true, 2), (true, 2), (false, 2)]);
    }

    #[test]
    fn entry_puts_commands_off_behind_long_replies_on_every_replica_but_only_from_its_level() {
        // Returns the places of the commands that are put off, and the number of writes.
        let apply = |level, ownership| {
            let request = |(serial, command)| Request {
                client_id: 7,
                serial,
                acked_below: 0,
                after: 0,
                command,
            };
            let requests = Vec::from_iter((1..).zip([0_u8, 0, 0, 7, 7, 7, 5]).map(request));
            let mut replica = Replica::new(Calls::default(), FeatureLevel::NEWEST);
            [1, 2].map(|seq| {
                let batch = Batch { level, ..Batch::of(requests.clone()) };
                let id = ProposalId { node: NodeId(1), life: 5, seq };
                let proposal = Proposal::new(id, quorate_protocol::encode(&batch));
                let result = replica.apply(Index(seq), &proposal, ownership).unwrap().unwrap();
                let early = (0..).zip(result.outcomes).filter(|(_, it)| *it == Outcome::Early);
                (Vec::from_iter(early.map(|(place, _)| place)), result.writes)
            })
        };
        let (old, new) = (FeatureLevel::ONE_STORE, FeatureLevel::REPLY_BUDGET);
        assert_eq!(apply(new, Ownership::Own), [(vec![2, 5], 3), (vec![2], 1)]);
        assert_eq!(apply(new, Ownership::Foreign), [(vec![], 3), (vec![], 1)]);
        assert_eq!(apply(old, Ownership::Own), [(vec![2], 4), (vec![2], 0)]);
    }

    #[test]
    fn deprecated_restore_method_keeps_its_error_text() {
        let mut decoder = <Calls as ReplicatedMachine>::restore();
        decoder.feed(b"abc").unwrap();
        assert_eq!(decoder.finish().err().unwrap().to_string(), "3 bytes");
    }
}
