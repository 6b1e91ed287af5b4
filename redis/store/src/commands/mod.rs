//! The Redis commands: one table, and one function per command.
//!
//! The functions run when a log entry is applied, or after a read barrier. Every replica must give
//! the same reply, so they use no randomness and no clock except log time.

mod access;
pub(crate) mod answers;
mod arguments;
mod bits;
mod blocking;
mod by_name;
mod combined_sets;
mod command;
mod conditions;
pub mod config;
mod context;
mod counters;
mod decimal;
mod dispatch;
pub mod dump;
pub mod errors;
mod events;
mod expiry;
mod field_access;
mod field_expiry;
mod floats;
mod geo;
mod geohash;
pub mod glob;
mod hashes;
mod hyperloglog;
mod json;
mod json_types;
mod key_positions;
mod keys;
mod lcs;
mod lists;
mod numbers;
pub(crate) mod packed;
mod packed_hashes;
pub(crate) mod packed_streams;
mod polygon;
pub mod rdb;
pub(crate) mod reach;
pub mod scripts;
pub(crate) mod search;
mod sets;
mod single_key;
mod sort;
pub(crate) mod sort_options;
mod sorted_sets;
mod stream_acks;
mod stream_counts;
mod stream_groups;
mod stream_info;
mod stream_producers;
pub(crate) mod streams;
mod string_edits;
mod strings;
mod table;
mod users;
mod versions;
pub mod waiters;

pub use self::{
    blocking::{NOTHING, awaited, awaited_keys, goes_on_waiting, narrowed, polls, waits_us},
    by_name::ByName,
    command::StoreCommand,
    dispatch::{apply, apply_at_once, query},
    floats::digits,
    key_positions::Keys,
    stream_producers::message_name,
    strings::part_of,
    table::{all, find, numbered},
};
