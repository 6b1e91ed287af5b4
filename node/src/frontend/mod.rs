//! Answers clients and operators with what the replicas and the members know.

pub(crate) mod admin;
pub(crate) mod clients;
pub(crate) mod log_windows;
pub(crate) mod monitor;
