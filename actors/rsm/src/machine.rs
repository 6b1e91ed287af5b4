//! The interface between the rsm and the service that it replicates.
//!
//! A service implements [`ReplicatedMachine`]: it applies a write, answers a read, and saves and
//! restores its state. That is all that a simple machine needs. A larger one also takes [`Input`]s,
//! has [`Effects`], and gives the rsm a [`Policy`] for its commands.

mod effects;
mod policy;
mod snapshot;

use std::fmt;

pub use quorate_persistence::{Image, Writer};
use quorate_protocol::{
    NodeId,
    cold::{MissingBlock, Pager},
    log::Index,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use self::{
    effects::{Context, Effects, Garbage, Input},
    policy::{Admission, Answer, Policy},
    snapshot::{
        Decoder, Layout, OpenImage, Part, Plan, RestoreError, Section, Space, decode_whole,
    },
};
pub use crate::sessions::Caller;

/// A deterministic service. The same commands in the same order must produce the same replies and
/// state on every replica and in every process. Do not read clocks, use randomness or iterate over
/// unordered maps. The only time source is [`At::time_ms`].
pub trait ReplicatedMachine: Sized + Send + Unpin + 'static {
    /// A read or write request.
    type Command: Clone + fmt::Debug + Serialize + DeserializeOwned + Send + Unpin + 'static;
    /// The result of a command.
    type Reply: Clone + fmt::Debug + Serialize + DeserializeOwned + Send + Sync + Unpin + 'static;
    /// Messages for other groups ([`Effects::outbox`]), or `()`.
    type Outbox: Send + Unpin + 'static;
    /// A report of changes ([`Effects::changes`]), or `()`.
    type Changes: Send + Unpin + 'static;
    /// How the rsm treats the commands. `()` accepts them all, and answers each at once.
    type Policy: Policy<Self>;

    /// Whether a command is read-only. Such a command needs no log entry.
    fn is_read(command: &Self::Command) -> bool;

    /// Executes a write. Called once per command, in log order.
    fn apply(&mut self, command: Self::Command, context: Context<'_, Self>) -> Self::Reply;

    /// Executes a read.
    fn query(&self, command: &Self::Command) -> Self::Reply;

    /// Returns a writer that encodes the current state later, on another thread. This must be
    /// cheap, because commands wait for it. Equal states must encode to equal bytes. A machine
    /// without a [`Layout`] is only asked for [`Section::Whole`].
    fn snapshot(&self, section: Section) -> Writer;

    /// Returns a decoder that rebuilds the machine from its snapshot, on another thread.
    fn restore() -> Box<dyn Decoder<Self>>;

    /// Handles an event other than a command.
    fn on_input(&mut self, _input: Input, _effects: &mut Effects<Self>) {}

    /// Returns the values that the rsm monitors. It is called whenever new entries were applied, so
    /// it must be cheap.
    fn signals(&self) -> Signals {
        Signals::default()
    }

    /// The figures for a status query.
    fn statistics(&self) -> Statistics {
        Statistics::default()
    }

    /// Splits a large state into parts of at most about `bytes_max` bytes, where possible. A
    /// checkpoint then rewrites only the parts that changed. The layout must depend only on the
    /// state and `bytes_max`.
    fn layout(&self, _bytes_max: u64) -> Layout {
        Layout::default()
    }

    /// Called when a checkpoint begins. A machine that records its changes may write them instead of whole parts. The
    /// replicated state must stay as it is.
    fn revise(&mut self, _plan: &mut Plan) {}

    /// Returns the machine if it can leave values in its images. It gets those from [`Plan::open`] and
    /// [`Decoder::leave_values_in`], on a node that has a cold tier.
    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Self::Command, Self::Reply>> {
        None
    }
}

/// A read with its own copy of the state, for another thread.
pub type DetachedRead<R> = Box<dyn FnOnce() -> R + Send + Sync>;

/// A machine with commands `C` and replies `R` that drops values from memory once a checkpoint has them. No method may change its
/// replicated state.
pub trait ColdValues<C, R> {
    /// Adds the blocks that a command would wait for. The rsm has them fetched before it executes the command. Returns whether
    /// the command is long: it needs more blocks than can be fetched in advance.
    fn find_missing(&mut self, command: &C, blocks: &mut Vec<MissingBlock>) -> bool;

    /// Like [`Policy::read`], for a long read. Its reply leaves after those of later reads, and must tell the client so. Returns
    /// `None` if the read has to run as usual.
    fn detach(&self, at: At, read: &C) -> Option<DetachedRead<R>>;

    /// Tells whether the next outbox is a leader's. Other replicas need not read values for it.
    fn set_leading(&mut self, is_leader: bool);

    /// The deferred commands that may outlast the usual deadline.
    fn long_requests(&self) -> Vec<Caller>;

    /// What the client of such a read or command gets now and then, so that it keeps waiting.
    fn progress_notice(&self) -> R;

    /// Returns a reply that only tells the size of a read's values, if they are large; see [`ASKS_SIZE`](crate::ASKS_SIZE).
    fn size_notice(&self, command: &C) -> Option<R>;

    /// Drops some values that the last planned checkpoint has written, and returns whether more remain. That checkpoint is
    /// durable.
    fn unload(&mut self) -> bool;

    /// Keeps the values of the last planned checkpoint in memory, and releases its files.
    fn abandon_unloading(&mut self);

    /// An estimate of the memory that the state takes.
    fn resident_bytes(&self) -> u64;

    /// The part of that memory which never goes to disk.
    fn fixed_bytes(&self) -> u64;

    /// The part of that memory which only a checkpoint can free.
    fn unpaged_bytes(&self) -> u64;

    /// The memory that the state should take at most; 0 for no limit.
    fn limit_bytes(&self) -> u64;

    /// Whether no client waits for a write, and its sender tries again after a refusal.
    fn can_wait(&self, command: &C) -> bool;

    /// Gives the pager of its node.
    fn use_pager(&mut self, pager: std::sync::Arc<dyn Pager>);

    /// Returns the command by which a node tells its group about its memory, if one is due. `members` lists the group's nodes.
    fn announcement(
        &self,
        node: NodeId,
        memory: NodeMemory,
        members: &dyn Fn() -> Vec<NodeId>,
    ) -> Option<C>;
}

/// How a node holds the state of its replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeMemory {
    /// Whether it keeps values on disk.
    pub is_on_disk: bool,
    /// What fits on it, if its memory sets a bound.
    pub capacity: Option<NodeCapacity>,
}

/// The memory that a node has for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCapacity {
    /// The [resident bytes](ColdValues::resident_bytes) that fit beside its other replicas. If it keeps values on disk, only
    /// the [fixed](ColdValues::fixed_bytes) ones count.
    pub bytes: u64,
    /// The replicas that share the memory, with this one.
    pub groups: u64,
}

/// Where and when a command is applied: the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// The command's log index. Several commands may share one.
    pub index: Index,
    /// Log time in milliseconds since an arbitrary origin. It never decreases and never runs faster
    /// than real time.
    pub time_ms: u64,
}

/// The values of a machine that make the rsm act.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Signals {
    /// The log time of the machine's next deadline. The rsm ensures an entry at that time, and one
    /// each second until then, even without client requests.
    pub due: Option<u64>,
    /// Counts the changes that matter to the watcher ([`crate::StateChanged`]).
    pub changes: u64,
    /// Counts the changes that may unblock a read ([`Answer::Blocked`]).
    pub fulfilled: u64,
    /// While this is set, the rsm gives the machine an [`Input::Chore`] between its messages.
    pub has_chores: bool,
}

/// A machine's part of the [`Status`](crate::Status).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statistics {
    /// The number of stored items, such as keys, and their bytes.
    pub size: (u64, u64),
    /// More figures, by name.
    pub figures: Vec<(&'static str, u64)>,
}

impl Signals {
    /// Creates signals from their fields.
    pub fn new(due: Option<u64>, changes: u64, fulfilled: u64) -> Self {
        Signals { due, changes, fulfilled, has_chores: false }
    }
}

impl Statistics {
    /// Creates statistics from their fields.
    pub fn new(size: (u64, u64), figures: Vec<(&'static str, u64)>) -> Self {
        Statistics { size, figures }
    }
}
