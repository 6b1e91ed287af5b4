//! This crate's test suites, in one binary so that they compile and link once.

mod common;
mod encryption;
mod faults;
mod frames;
mod handshake;
mod lineage;
mod links;
mod strangers;
