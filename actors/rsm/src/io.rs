//! The inputs and outputs of the rsm's core. `A` is the address of a client, which the core only
//! stores and compares.

use std::time::Duration;

use quorate_persistence::{Room, Writer};
use quorate_protocol::{
    FeatureLevel,
    log::{Event, Index, Request as ToEngine},
};

use crate::{
    machine::{Garbage, ReplicatedMachine},
    messages::{Answers, Changed, Outbox, Placing, Request, StateChanged},
    replica::{ApplyError, Restored},
};

/// An input of the core.
pub enum Inbound<M: ReplicatedMachine, A> {
    /// Execute these requests.
    Submit {
        /// Each has a token, which comes back with its outcome.
        requests: Vec<(u64, Request<M::Command>)>,
        /// Whether the core retries them.
        placing: Placing,
        /// The wall time after which they must not take effect; 0 for never.
        expires_ms: u64,
        /// The receiver of the outcomes.
        reply: A,
    },
    /// An event of the engine.
    Engine(Event),
    /// Replace the state with a checkpoint that is ahead of it.
    Install(Box<Restored<M>>),
    /// The journal has free space, or lacks it.
    Room(Room),
    /// The node has more or less memory for the machine than before, or the machine's chores have taken some.
    CapacityChanged,
    /// Propose this feature level, if it is higher than the group's.
    Raise(FeatureLevel),
    /// Propose that all replicas compute a checksum.
    RequestChecksum,
    /// Start or stop reporting each change of the state.
    TrackChanges(bool),
    /// The node is stopping.
    Stop,
}

/// An output of the core.
pub enum Outbound<M: ReplicatedMachine, A> {
    /// A request to the engine.
    Engine(ToEngine),
    /// Outcomes for a client.
    Answers(A, Answers<M::Reply>),
    /// Changes for the listener.
    Changes(Changed<M::Changes>),
    /// The machine's messages for other groups.
    Outbox(Outbox<M::Outbox>),
    /// A notice for the watcher.
    Watcher(StateChanged),
    /// The applied log has grown by this many bytes.
    LogBytes(u64),
    /// State to free on another thread.
    Garbage(Garbage),
    /// A snapshot of the state at this index, for a checksum.
    Checksum(Index, Writer),
    /// The oldest request of a new batch has waited this long.
    QueueTime(Duration),
    /// A local batch took this long to be chosen.
    CommitTime(Duration),
    /// The node must stop.
    Failure(ApplyError),
}
