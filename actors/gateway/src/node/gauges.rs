//! Facts and measurements that INFO reports.

use std::time::Duration;

use crate::bottleneck::Bottleneck;

/// The running program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Program {
    /// Version of this program.
    pub version: String,
    /// The operating system and its version.
    pub system: String,
    /// The process id.
    pub process_id: u32,
}

/// The process's resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Current memory usage in bytes.
    pub memory: u64,
    /// Peak memory usage since the process started.
    pub memory_peak: u64,
    /// The machine's total memory in bytes.
    pub memory_of_machine: u64,
    /// Memory is so low that writes which need more are refused.
    pub is_memory_short: bool,
    /// User CPU time.
    pub user: Duration,
    /// System CPU time.
    pub system: Duration,
}

/// Measurements of this node's clients, and of the memory that they share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientGauges {
    /// The memory that the node may use, or 0 if that is unknown.
    pub(crate) memory_bytes: u64,
    /// The number of clients that wait for admission.
    pub(crate) waiting_clients: u64,
    /// The total time that clients have waited for it.
    pub(crate) waited: Duration,
    /// What limited the node at the last sample.
    pub(crate) bottleneck: Option<Bottleneck>,
    /// The number of blocked clients.
    pub(crate) blocked_clients: u64,
    /// The number of clients with CLIENT TRACKING enabled.
    pub(crate) tracking_clients: u64,
    /// The number of keys tracked for the tracking clients.
    pub(crate) tracked_keys: u64,
    /// The number of readers among the tracking clients, summed over all tracked keys.
    pub(crate) tracking_readers: u64,
    /// The number of key prefixes tracked for the tracking clients.
    pub(crate) tracking_prefixes: u64,
    /// Bytes of unfinished requests and unread replies.
    pub(crate) client_bytes: u64,
    /// The largest pending input of any client at the last sample.
    pub(crate) client_input_max: u64,
    /// The largest unread output of any client at the last sample.
    pub(crate) client_output_max: u64,
}
