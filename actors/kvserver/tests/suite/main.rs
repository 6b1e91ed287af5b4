//! All test suites of this crate, in one binary to save compile and link time.

mod backup;
mod calendar;
mod collections;
mod corrected;
mod deltas;
mod expiry;
mod families;
mod field_expiry;
mod groups;
mod legacy;
mod limit;
mod loans;
mod loans_model;
mod log;
mod neighbours;
mod once;
mod parts;
mod remote_calls;
mod rescue;
mod rounds;
mod scripts;
mod shards;
mod shared_state;
mod snapshot;
mod splits;
mod watch;
