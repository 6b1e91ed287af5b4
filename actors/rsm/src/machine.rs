//! What a service must be to be replicated.

use std::{any::Any, fmt};

use bytes::Bytes;
use quorate_persistence::Writer;
use serde::{Serialize, de::DeserializeOwned};

use quorate_protocol::{FeatureLevel, log::Index};

use crate::sessions::Scopes;

/// Where and when a command is applied: the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// Its place in the log. Several commands may share one.
    pub index: Index,
    /// Log time in milliseconds, from any beginning; never goes back, and never runs faster than time does.
    pub time_ms: u64,
}

/// A deterministic service: the same commands in the same order give the same answers and the same
/// state, on every replica and in every process. So no clock, no randomness, no iteration over an
/// unordered map; the only time is [`At::time_ms`].
pub trait StateMachine: Sized + Send + Unpin + 'static {
    /// What it can be asked.
    type Command: Clone + fmt::Debug + Serialize + DeserializeOwned + Send + Unpin + 'static;
    /// What it answers.
    type Reply: Clone + fmt::Debug + Serialize + DeserializeOwned + Send + Sync + Unpin + 'static;

    /// Whether a command changes nothing. Such a command is answered by [`StateMachine::query`],
    /// linearizably, without an entry in the log.
    fn is_read(command: &Self::Command) -> bool;

    /// Bytes that a command takes in the log, about, where they may be many: large ones do not share a batch. To be
    /// given where that is quicker than to encode the command.
    fn weight(command: &Self::Command) -> usize {
        quorate_protocol::encode(command).len()
    }

    /// Whether this answer to a read says that there is nothing yet. Then it is not given before there is something, or
    /// a while has passed.
    fn is_awaited(_read: &Self::Command, _answer: &Self::Reply) -> bool {
        false
    }

    /// Counts the changes after which such an answer may be another one.
    fn fulfilled(&self) -> u64 {
        0
    }

    /// Whether a command only takes away. It is taken in as long as the log has any room at all, so that room
    /// can be made.
    fn frees_room(_command: &Self::Command) -> bool {
        false
    }

    /// Which part of the state a command is about: its client's replies are kept with that part,
    /// and move with it. 0 where there is only one.
    fn scope(&self, _command: &Self::Command) -> u16 {
        0
    }

    /// Whether a command is not for this machine, as it is now, and what is answered then. Such a command
    /// has no effect and its serial is not used up: somebody else may have to carry it out.
    fn refusal(&self, _command: &Self::Command) -> Option<Self::Reply> {
        None
    }

    /// The feature level without which a command cannot enter the log, and what is answered below it.
    /// `None`: any level will do. Older versions of the machine have to read and apply all that is in it.
    fn needs(_command: &Self::Command) -> Option<(FeatureLevel, Self::Reply)> {
        None
    }

    /// A command is about to be written into the log of a group at this feature level: from some level on it may have
    /// another form there.
    fn enter_log(_command: &mut Self::Command, _level: FeatureLevel) {}

    /// The group is at this feature level from here on: called when it is raised, and when the machine was
    /// restored.
    fn on_feature_level(&mut self, _level: FeatureLevel) {}

    /// Log time has come so far: called for each entry, before its commands.
    fn on_time(&mut self, _at: At) {}

    /// The log time at which something is to happen though nobody asks for it. There will be an entry by then.
    fn due(&self) -> Option<u64> {
        None
    }

    /// What is to be done though nobody asks for it, as things are. Asked of the leader's replica after each change,
    /// with another `chance` each time, until what it wanted before is applied.
    fn initiative(&self, _chance: u64) -> Option<Self::Command> {
        None
    }

    /// Carries out a command. Called once for each, in the order of the log.
    fn apply(&mut self, at: At, command: Self::Command) -> Self::Reply;

    /// The same, for a machine whose parts come and go, and the replies that are kept for clients with
    /// them. Called instead of [`StateMachine::apply`].
    fn apply_among(
        &mut self,
        at: At,
        command: Self::Command,
        _scopes: &mut Scopes<Self::Reply>,
    ) -> Self::Reply {
        self.apply(at, command)
    }

    /// Counts the changes that matter to the watcher ([`crate::Wiring::watcher`]).
    fn stirred(&self) -> u64 {
        0
    }

    /// Somebody listens to what commands change, from here on; or nobody does any more.
    fn note_changes(&mut self, _wanted: bool) {}

    /// The changes since the last call, for the listener ([`crate::Message::Listen`]). They are no part of the state.
    fn take_changes(&mut self) -> Option<Box<dyn Any + Send>> {
        None
    }

    /// What the last command has made useless, and takes long to free: that is done on another thread.
    fn take_garbage(&mut self) -> Option<Garbage> {
        None
    }

    /// Answers a command that changes nothing.
    fn query(&self, command: &Self::Command) -> Self::Reply;

    /// The same, for an answer that says where in the log it holds: everything below is applied, and this
    /// index at least in part. Called instead of [`StateMachine::query`] where a barrier was awaited.
    fn query_at(&self, _index: Index, command: &Self::Command) -> Self::Reply {
        self.query(command)
    }

    /// The same, for an answer that depends on the time. `at` is when the question is answered, as far as this
    /// replica can tell; `None` if others could have another opinion of that: then the log decides. Called
    /// instead of [`StateMachine::query_at`].
    fn read(&self, at: At, command: &Self::Command) -> Option<Self::Reply> {
        Some(self.query_at(at.index, command))
    }

    /// A read has gone through the log and is answered next. The machine may settle what replicas could disagree on.
    fn before_logged_read(&mut self, _command: &Self::Command) {}

    /// The number of stored items, such as keys, and their bytes. For status queries.
    fn size(&self) -> (u64, u64) {
        (0, 0)
    }

    /// More statistics, by name.
    fn figures(&self) -> Vec<(&'static str, u64)> {
        vec![]
    }

    /// The state as it is now, as something that can write it later, on another thread. Must be
    /// cheap: the machine goes on serving, and changing, meanwhile.
    fn snapshot(&self) -> Writer;

    /// The parts that the state is cut into, of at most about `bytes_max` bytes each where it can be cut
    /// so fine; none for a machine that is small, or does not know which entry has changed what. A
    /// checkpoint rewrites only the parts that have changed since the one before. The cut is a function
    /// of the state and of `bytes_max`, and so is [`Part::changed`].
    fn parts(&self, _bytes_max: u64) -> Vec<Part> {
        vec![]
    }

    /// One of these parts as it is now; as cheap as [`StateMachine::snapshot`].
    fn image(&self, _part: u32) -> Writer {
        Writer::of(Bytes::new())
    }

    /// What is in no part. The head and the images of all parts, in order, are all of the state.
    fn head(&self) -> Writer {
        self.snapshot()
    }

    /// What [`Part::changed`] rests on: by unit of the state, the last entry that has changed it. A
    /// machine that is restored must know the same.
    fn marks(&self) -> Vec<(u32, Index)> {
        vec![]
    }

    /// Makes the machine again of what its snapshot has written, or its head and images, on another
    /// thread. Equal states must write equal bytes.
    fn restore() -> Restore<Self>;
}

/// A part of a machine's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Which one. A number stands for one part for ever, also when the state is cut otherwise.
    pub number: u32,
    /// The last entry of the log that has changed it, so that number and entry name its content.
    pub changed: Index,
    /// Bytes of its image.
    pub bytes: u64,
}

/// What a machine needs no more.
pub struct Garbage {
    /// To be freed.
    pub what: Box<dyn Send>,
    /// Bytes that it takes in a checkpoint, about: once they are many, a new one is made without them.
    pub bytes: u64,
}

/// Makes a machine of the bytes of its snapshot, as they come: cut anywhere.
pub trait Restoring<M>: Send {
    /// The next bytes.
    ///
    /// # Errors
    /// What is wrong with them.
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String>;

    /// Before everything else: the marks of the machine that was written. A unit that is not among them
    /// was changed by `otherwise` last, if it holds anything.
    fn marked(&mut self, _otherwise: Index, _marks: &[(u32, Index)]) {}

    /// What came is complete, and what comes next is the image of this part.
    ///
    /// # Errors
    /// What is wrong with what has come, or that there is no such part.
    fn image(&mut self, part: u32) -> Result<(), String> {
        Err(format!("an image of part {part} of a machine that has no parts"))
    }

    /// Those were all.
    ///
    /// # Errors
    /// What is missing.
    fn finish(self: Box<Self>) -> Result<M, String>;
}

/// A machine that is being restored.
pub struct Restore<M>(Box<dyn Restoring<M>>);

impl<M: 'static> Restore<M> {
    /// For a machine that is made piece by piece, because its snapshot is large.
    pub fn streamed(restoring: impl Restoring<M> + 'static) -> Self {
        Restore(Box::new(restoring))
    }

    /// For a small machine, which is made of all its bytes at once.
    pub fn whole(make: impl FnOnce(&[u8]) -> Result<M, String> + Send + 'static) -> Self {
        Restore::streamed(Whole { bytes: vec![], make })
    }

    /// See [`Restoring::marked`].
    pub fn marked(&mut self, otherwise: Index, marks: &[(u32, Index)]) {
        self.0.marked(otherwise, marks);
    }

    /// See [`Restoring::image`].
    ///
    /// # Errors
    /// Those of [`Restoring::image`].
    pub fn image(&mut self, part: u32) -> Result<(), String> {
        self.0.image(part)
    }

    /// The next bytes.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.0.feed(bytes)
    }

    /// Those were all.
    ///
    /// # Errors
    /// What is missing.
    pub fn finish(self) -> Result<M, String> {
        self.0.finish()
    }
}

struct Whole<F> {
    bytes: Vec<u8>,
    make: F,
}

impl<M, F: FnOnce(&[u8]) -> Result<M, String> + Send> Restoring<M> for Whole<F> {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<M, String> {
        (self.make)(&self.bytes)
    }
}
