//! What a command in the log does to a replica; and a log that is replayed without any engine.

use std::sync::Arc;

use quorate_protocol::{
    FeatureLevel,
    log::{Index, Proposal},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    batch::Batch,
    batch_sources::Origins,
    checkpoint::Restored,
    machine::{At, StateMachine},
    messages::{Outcome, Request},
    sessions::{STALE_MS, Scopes, Verdict},
};

/// What became of a command, besides its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carried {
    /// Nothing has changed.
    Out,
    /// It was applied.
    Applied,
    /// It was applied before.
    Duplicate,
}

/// How the batch stands in which a command is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchFlags {
    /// Too old to be carried out: its clients may be forgotten.
    pub(crate) stale: bool,
    /// A copy of it may have been applied before.
    pub(crate) copied: bool,
}

/// Carries out a command where it stands in the log: RSM-2 and RSM-7.
pub(crate) fn carry_out<M: StateMachine>(
    at: At,
    request: Request<M::Command>,
    BatchFlags { stale, copied }: BatchFlags,
    machine: &mut M,
    scopes: &mut Scopes<M::Reply>,
) -> (Outcome<M::Reply>, Carried) {
    let Request { client_id, serial, acked_below, after, command } = request;
    if M::is_read(&command) {
        machine.before_logged_read(&command);
        let reply = machine.read(at, &command);
        let reply = reply.unwrap_or_else(|| machine.query_at(at.index, &command));
        return (Outcome::Done(reply), Carried::Out);
    }
    if let Some(refusal) = machine.refusal(&command) {
        // The copy may have been carried out while the machine still took it, and what is known of
        // its client has gone with the rest.
        let outcome = match copied {
            true => Outcome::Displaced,
            false => Outcome::Done(refusal),
        };
        return (outcome, Carried::Out);
    }
    if stale {
        return (Outcome::Forgotten, Carried::Out);
    }
    let scope = machine.scope(&command);
    let session = scopes.get(scope).and_then(|sessions| sessions.of(client_id));
    let verdict = match session {
        Some(session) if !is_planted(Bug::DuplicatesApplied) => session.check(serial),
        _ => Verdict::Apply,
    };
    // RSM-7.
    let early = after > 0 && session.is_none_or(|session| !session.has(after));
    match verdict {
        Verdict::Apply if early => (Outcome::Early, Carried::Out),
        Verdict::Apply => {
            let reply = machine.apply_among(at, command, scopes);
            let kept = reply.clone();
            let sessions = scopes.0.entry(scope).or_default();
            sessions.applied(client_id, serial, acked_below, kept, at.time_ms);
            (Outcome::Done(reply), Carried::Applied)
        }
        Verdict::Replay(reply) => (Outcome::Done(reply), Carried::Duplicate),
        Verdict::Forgotten => (Outcome::Forgotten, Carried::Duplicate),
    }
}

/// A replica without an engine: a checkpoint, and the log that is found behind it. For what is left after a
/// disaster, whose log may have holes.
pub struct Replay<M: StateMachine> {
    machine: M,
    scopes: Scopes<M::Reply>,
    origins: Arc<Origins>,
    time_ms: u64,
    level: FeatureLevel,
    next: Index,
    holes: u64,
    commands: u64,
}

impl<M: StateMachine> Replay<M> {
    /// Of a log from its first place on.
    pub fn new(machine: M) -> Self {
        let (scopes, origins) = (Scopes::default(), Arc::default());
        let (time_ms, level, next) = (0, FeatureLevel::FIRST, Index(1));
        Replay { machine, scopes, origins, time_ms, level, next, holes: 0, commands: 0 }
    }

    /// Of a log behind a checkpoint.
    pub fn of(restored: Restored<M>) -> Self {
        let Restored { mut machine, scopes, origins, time_ms, position, level, .. } = restored;
        machine.on_feature_level(level);
        let next = position.index.next();
        Replay { machine, scopes, origins, time_ms, level, next, holes: 0, commands: 0 }
    }

    /// The place that is due.
    pub fn next(&self) -> Index {
        self.next
    }

    /// How many places were missing before the last one.
    pub fn holes(&self) -> u64 {
        self.holes
    }

    /// How many commands have changed something.
    pub fn commands(&self) -> u64 {
        self.commands
    }

    /// What has come of it.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The next place of the log that is there, with what stands in it for the machine. Places before
    /// it are done with; what is missing between is left out. Behind a hole a batch counts although one
    /// of its origin that came before is missing (RSM-4): what a client was told is worth more than an
    /// order that cannot be kept any more.
    ///
    /// # Errors
    /// A command that cannot be read.
    pub fn apply(&mut self, index: Index, proposal: Option<&Proposal>) -> Result<(), String> {
        if index < self.next {
            return Ok(());
        }
        self.holes += index.0 - self.next.0;
        self.next = index.next();
        let Some(Proposal { id, command, time_ms }) = proposal else { return Ok(()) };
        let batch: Batch<M::Command> = quorate_protocol::decode(command).map_err(|error| {
            format!(
                "the command at index {index} cannot be read ({error}); was it proposed by another version \
                 of quorate?"
            )
        })?;
        let placed_ms = if self.level.is_first() { batch.time_ms } else { *time_ms };
        self.time_ms = self.time_ms.max(placed_ms);
        self.machine.on_time(At { index, time_ms: self.time_ms });
        let any = batch.once || self.holes > 0;
        if !Arc::make_mut(&mut self.origins).admit(*id, any, self.time_ms) {
            return Ok(());
        }
        if batch.level > self.level {
            self.level = batch.level;
            self.machine.on_feature_level(batch.level);
        }
        let stale = batch.time_ms.saturating_add(STALE_MS) < self.time_ms;
        let (at, flags) =
            (At { index, time_ms: self.time_ms }, BatchFlags { stale, copied: false });
        for request in batch.requests {
            // RSM-7 as well: who came before it may be missing.
            let after = if self.holes > 0 { 0 } else { request.after };
            let request = Request { after, ..request };
            let (_, carried) = carry_out(at, request, flags, &mut self.machine, &mut self.scopes);
            self.commands += u64::from(carried == Carried::Applied);
            self.machine.take_garbage();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{FeatureLevel, NodeId, log::ProposalId};

    use super::*;
    use crate::text_machine::Text;

    /// The batch `seq` of a life, with one command of its client.
    fn batch(seq: u64, serial: u64, after: u64, command: &str) -> Proposal {
        let command = command.to_string();
        let request = Request { client_id: 7, serial, acked_below: 0, after, command };
        let (requests, level) = (vec![request], FeatureLevel::FIRST);
        let batch = Batch { time_ms: 1, once: false, requests, level, checksum: false };
        let id = ProposalId { node: NodeId(1), life: 5, seq };
        Proposal::new(id, quorate_protocol::encode(&batch))
    }

    #[test]
    fn a_log_without_holes_is_replayed_by_the_rules_of_a_replica() {
        let mut replay = Replay::new(Text::default());
        let mut apply = |index: u64, proposal: Option<Proposal>| {
            replay.apply(Index(index), proposal.as_ref()).unwrap();
            (replay.machine().0.clone(), replay.next(), replay.holes())
        };
        assert_eq!(apply(1, Some(batch(1, 1, 0, "a"))), ("a".into(), Index(2), 0));
        assert_eq!(apply(2, None), ("a".into(), Index(3), 0), "an entry of the engine");
        assert_eq!(apply(3, Some(batch(1, 1, 0, "a"))), ("a".into(), Index(4), 0), "R4");
        assert_eq!(apply(4, Some(batch(3, 3, 0, "c"))), ("a".into(), Index(5), 0), "R4");
        assert_eq!(apply(5, Some(batch(2, 2, 9, "b"))), ("a".into(), Index(6), 0), "R7");
        assert_eq!(apply(6, Some(batch(3, 1, 0, "a"))), ("a".into(), Index(7), 0), "R2");
        assert_eq!(apply(7, Some(batch(4, 2, 1, "b"))), ("ab".into(), Index(8), 0));
        assert_eq!(apply(7, Some(batch(5, 3, 0, "c"))), ("ab".into(), Index(8), 0), "it is done");
    }

    #[test]
    fn behind_a_hole_nothing_that_is_there_is_left_out_and_nothing_counts_twice() {
        let mut replay = Replay::new(Text::default());
        for (index, proposal) in [
            (1, batch(1, 1, 0, "a")),
            // Two places are missing, and the batches that stood there.
            (4, batch(4, 4, 3, "d")),
            (5, batch(4, 4, 3, "d")),
            (6, batch(5, 1, 0, "a")),
            (7, batch(6, 5, 4, "e")),
        ] {
            replay.apply(Index(index), Some(&proposal)).unwrap();
        }
        assert_eq!((replay.machine().0.as_str(), replay.holes()), ("ade", 2));
        assert_eq!((replay.next(), replay.commands()), (Index(8), 3));
    }

    #[test]
    fn a_command_that_cannot_be_read_is_named_by_its_index() {
        let mut replay = Replay::new(Text::default());
        let proposal = Proposal { command: vec![0xc1].into(), ..batch(1, 1, 0, "a") };
        let error = replay.apply(Index(1), Some(&proposal)).unwrap_err();
        assert!(error.contains("at index 1"), "{error}");
    }
}
