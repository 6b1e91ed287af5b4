//! What the rsm tells a machine, and what the machine asks for in return.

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

/// What happens to a machine between commands. Only the first two inputs come from the log, so only
/// they may change the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    /// An entry begins, and advances log time.
    Time(At),
    /// The group has this feature level. It has risen, or the machine was just restored.
    Level(FeatureLevel),
    /// The commands of an entry are applied. The rsm takes `completed` and `garbage` next.
    BatchApplied,
    /// A listener has come or gone. The machine records its changes only while there is one.
    Listener(bool),
    /// The rsm takes `changes` next.
    Report,
    /// The new entries are applied, or a snapshot is installed. The rsm takes `outbox` next.
    Flush,
    /// This replica leads, and no earlier proposal is pending. The rsm takes `proposal` next.
    Initiative {
        /// A random number, which differs each time.
        chance: u64,
    },
}

/// What a machine wants the rsm to do. It is not part of the state. A write may add any effect. An
/// [`Input`] names those that the rsm takes next, so that a machine can also hand them over in bulk.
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
