//! Serves clients and operators from the state of the replicas and the membership.

pub(crate) mod admin;
pub(crate) mod archive;
pub(crate) mod clients;
pub(crate) mod command_path;
mod former_groups;
pub(crate) mod gateway_threads;
pub(crate) mod log_windows;
pub(crate) mod monitor;
pub(crate) mod upgrade;
