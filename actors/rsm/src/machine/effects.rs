//! A machine's inputs from the rsm, and the effects that it requests.

use quorate_protocol::FeatureLevel;

use super::{At, Caller, ReplicatedMachine};
use crate::sessions::Scopes;

/// What a write may use besides the machine's state.
#[non_exhaustive]
pub struct Context<'a, M: ReplicatedMachine> {
    /// The log index and the log time.
    pub at: At,
    /// The request that the command came in.
    pub caller: Caller,
    /// The sessions of all clients, for a machine whose parts migrate with their sessions.
    pub scopes: &'a mut Scopes<M::Reply>,
    /// Receives the command's effects.
    pub effects: &'a mut Effects<M>,
}

impl<'a, M: ReplicatedMachine> Context<'a, M> {
    /// Creates a context from its fields.
    pub fn new(
        at: At,
        caller: Caller,
        scopes: &'a mut Scopes<M::Reply>,
        effects: &'a mut Effects<M>,
    ) -> Self {
        Context { at, caller, scopes, effects }
    }
}

/// An event other than a command. Only the first five variants come from the log, so only they may
/// change the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    /// An entry begins at this wall time, in Unix milliseconds. [`Input::Time`] follows.
    WallTime(u64),
    /// An entry begins, and advances log time.
    Time(At),
    /// The commands of an entry follow. Their proposer was short of disk space, or not.
    DiskFull(bool),
    /// A deferred write must not take effect after this wall time. Each retry of it brings a new one.
    Expiry(Caller, u64),
    /// The group has this feature level. It has risen, or the machine was just restored.
    Level(FeatureLevel),
    /// The commands of an entry are applied. The rsm takes `completed` and `garbage` next.
    BatchApplied,
    /// A listener was added or removed. The machine records its changes only while it has a
    /// listener.
    Listener(bool),
    /// The rsm takes `changes` next.
    Report,
    /// The new entries are applied, or a snapshot is installed. The rsm takes `outbox` next.
    Flush,
    /// The machine may take a short step of work that changes no replicated state: see `Signals::has_chores`.
    Chore,
    /// The last checkpoint is durable, so it will not be repeated.
    Saved,
    /// This replica leads, and no earlier proposal is pending. The rsm takes `proposal` next.
    Initiative {
        /// A random number, which differs each time.
        chance: u64,
    },
}

/// The actions that a machine requests from the rsm. They are not part of the state. A write may
/// add any effect. Each [`Input`] documents which effects the rsm collects after it, so a machine
/// can also emit them in bulk.
#[non_exhaustive]
pub struct Effects<M: ReplicatedMachine> {
    /// Answer these deferred commands ([`Policy::is_deferred`](super::Policy::is_deferred)).
    pub completed: Vec<(Caller, M::Reply)>,
    /// Free this on another thread.
    pub garbage: Option<Garbage>,
    /// Send this to the listener ([`crate::Changed`]).
    pub changes: Option<M::Changes>,
    /// Send this to other groups ([`crate::Outbox`]).
    pub outbox: Option<M::Outbox>,
    /// Propose this command, and discard its reply.
    pub proposal: Option<M::Command>,
}

impl<M: ReplicatedMachine> Default for Effects<M> {
    fn default() -> Self {
        Effects { completed: vec![], garbage: None, changes: None, outbox: None, proposal: None }
    }
}

/// Data that a machine has discarded, and that is slow to free.
pub struct Garbage {
    /// The value to drop.
    pub what: Box<dyn Send>,
    /// Its approximate size in a checkpoint. Enough garbage triggers a new checkpoint.
    pub bytes: u64,
}
