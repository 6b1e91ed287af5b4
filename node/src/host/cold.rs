//! How a node with `values_on_disk` divides its memory.

use crate::{config::Extras, host::usage::site};

/// Keys and cached values get this part. The rest is for logs, clients, and the system's cache of the files.
const DATA_PART: u64 = 2;
/// The groups' logs get this part. With the values that await a checkpoint, they take up to about five times as much.
const LOG_PART: u64 = 20;
/// The memory of a system that does not tell.
const ASSUMED_BYTES: u64 = 1 << 30;

/// The memory of a node that keeps values on disk.
#[derive(Clone, Copy)]
pub(crate) struct ColdBudget(u64);

impl ColdBudget {
    /// Returns `None` if the node keeps all values in memory.
    pub(crate) fn of(extras: &Extras) -> Option<ColdBudget> {
        let memory = || Some(site(extras).memory_bytes).filter(|bytes| *bytes > 0);
        extras.values_on_disk.then(|| ColdBudget(memory().unwrap_or(ASSUMED_BYTES)))
    }

    /// The bytes for keys and values.
    pub(crate) fn data_bytes(self) -> u64 {
        self.0 / DATA_PART
    }

    /// The bytes that the groups' logs share.
    pub(crate) fn log_bytes(self) -> u64 {
        self.0 / LOG_PART
    }
}
