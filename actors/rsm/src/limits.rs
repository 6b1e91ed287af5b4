//! The settings of the rsm's core.

use std::time::Duration;

use quorate_protocol::FeatureLevel;

/// The part of [`Config`](crate::Config) that the core needs. That type documents the fields.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub(crate) reads_in_log: bool,
    pub(crate) batches_in_flight_max: usize,
    pub(crate) bytes_in_flight_max: usize,
    pub(crate) gather_for: Duration,
    pub(crate) batch_commands_max: usize,
    pub(crate) batch_bytes_max: usize,
    pub(crate) waiting_max: usize,
    pub(crate) propose_again: Duration,
    pub(crate) supports: FeatureLevel,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            reads_in_log: false,
            batches_in_flight_max: 64,
            bytes_in_flight_max: 4 * 1024 * 1024,
            gather_for: Duration::from_millis(5),
            batch_commands_max: 2048,
            batch_bytes_max: 1024 * 1024,
            waiting_max: 64 * 1024,
            propose_again: Duration::from_secs(1),
            supports: FeatureLevel::NEWEST,
        }
    }
}
