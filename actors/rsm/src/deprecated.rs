//! Released functions that have typed successors.

use quorate_protocol::log::{Index, Proposal};

use crate::{Replay, machine::ReplicatedMachine};

impl<M: ReplicatedMachine> Replay<M> {
    /// Like [`Replay::apply_entry`], with the error as text.
    #[deprecated(note = "use `apply_entry`")]
    pub fn apply(&mut self, index: Index, proposal: Option<&Proposal>) -> Result<(), String> {
        self.apply_entry(index, proposal).map_err(|error| error.to_string())
    }
}
