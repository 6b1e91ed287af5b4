//! The suites of this crate, in one program: what they call is compiled and linked once.

mod common;
mod encryption;
mod faults;
mod frames;
mod handshake;
mod lineage;
mod links;
mod strangers;
