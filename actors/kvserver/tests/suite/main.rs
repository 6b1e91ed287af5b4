//! The suites of this crate, in one program: what they call is compiled and linked once.

mod backup;
mod calendar;
mod collections;
mod corrected;
mod expiry;
mod field_expiry;
mod legacy;
mod limit;
mod log;
mod once;
mod parts;
mod scripts;
mod shards;
mod snapshot;
