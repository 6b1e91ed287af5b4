//! Replays a log without an engine, for the recovery after a disaster. The log may have holes.

use quorate_protocol::{
    FeatureLevel,
    log::{Index, Proposal},
};

use crate::{
    machine::{Effects, Input, ReplicatedMachine},
    replica::{ApplyError, Ownership, Replica, Restored},
};

/// A replica that is built from a checkpoint and the entries that were found after it.
pub struct Replay<M: ReplicatedMachine> {
    replica: Replica<M>,
    commands: u64,
}

impl<M: ReplicatedMachine> Replay<M> {
    /// Starts before the first entry.
    pub fn new(machine: M) -> Self {
        Replay { replica: Replica::new(machine, FeatureLevel::NEWEST), commands: 0 }
    }

    /// Starts after a checkpoint.
    pub fn of(restored: Restored<M>) -> Self {
        let replica = Replica::restore(restored, FeatureLevel::NEWEST, &mut Effects::default());
        Replay { replica, commands: 0 }
    }

    /// The index of the next entry.
    pub fn next(&self) -> Index {
        self.replica.next()
    }

    /// How many entries were missing.
    pub fn holes(&self) -> u64 {
        self.replica.holes()
    }

    /// How many writes took effect.
    pub fn commands(&self) -> u64 {
        self.commands
    }

    /// The state so far.
    pub fn machine(&self) -> &M {
        self.replica.machine()
    }

    /// Ends the replay, and returns the state.
    pub fn into_machine(self) -> M {
        self.replica.into_machine()
    }

    /// Returns what has changed since the last call. The first call only begins the record.
    pub fn take_changes(&mut self) -> Option<M::Changes> {
        let effects = &mut Effects::default();
        self.replica.notify(Input::Listener(true), effects);
        self.replica.notify(Input::Report, effects);
        effects.changes.take()
    }

    /// Applies the next entry that was found, as [`Replica::apply`] does. It ignores entries below [`Replay::next`].
    ///
    /// # Errors
    /// The entry needs another version.
    pub fn apply_entry(
        &mut self,
        index: Index,
        proposal: Option<&Proposal>,
    ) -> Result<(), ApplyError> {
        match proposal {
            _ if index < self.next() => {}
            None => self.replica.pass(index),
            Some(proposal) => {
                let result = self.replica.apply(index, proposal, Ownership::Foreign)?;
                // Nobody sends the messages for other groups, so they must not pile up.
                self.replica.notify(Input::Flush, &mut Effects::default());
                self.commands += result.map_or(0, |result| result.writes);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{NodeId, log::ProposalId};

    use super::*;
    use crate::{batch::Batch, messages::Request, text_machine::Text};

    /// Builds batch `seq` of an epoch, containing one command.
    fn batch(seq: u64, serial: u64, after: u64, command: &str) -> Proposal {
        let command = command.to_string();
        let request = Request { client_id: 7, serial, acked_below: 0, after, command };
        let batch = Batch::of(vec![request]);
        let id = ProposalId { node: NodeId(1), life: 5, seq };
        Proposal::new(id, quorate_protocol::encode(&batch))
    }

    #[test]
    fn offline_replay_of_a_complete_log_follows_the_replica_rules() {
        let mut replay = Replay::new(Text::default());
        let mut apply = |index: u64, proposal: Option<Proposal>| {
            replay.apply_entry(Index(index), proposal.as_ref()).unwrap();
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
    fn replay_past_a_hole_applies_each_remaining_command_once() {
        let mut replay = Replay::new(Text::default());
        for (index, proposal) in [
            (1, batch(1, 1, 0, "a")),
            // Two entries and their batches are missing.
            (4, batch(4, 4, 3, "d")),
            (5, batch(4, 4, 3, "d")),
            (6, batch(5, 1, 0, "a")),
            (7, batch(6, 5, 4, "e")),
        ] {
            replay.apply_entry(Index(index), Some(&proposal)).unwrap();
        }
        assert_eq!((replay.machine().0.as_str(), replay.holes()), ("ade", 2));
        assert_eq!((replay.next(), replay.commands()), (Index(8), 3));
    }

    #[test]
    fn replay_reports_the_index_of_an_undecodable_command() {
        let mut replay = Replay::new(Text::default());
        let proposal = Proposal { command: vec![0xc1].into(), ..batch(1, 1, 0, "a") };
        let error = replay.apply_entry(Index(1), Some(&proposal)).unwrap_err().to_string();
        assert!(error.contains("at index 1"), "{error}");
    }
}
