//! All test suites of this crate. One binary compiles and links their dependencies only once.

mod actor;
mod addresses;
mod bytes;
mod caches;
mod channels;
mod cluster;
mod collections;
mod common;
mod differential;
mod events;
mod functions;
mod info;
mod once;
mod order;
mod pipeline;
mod places;
mod random;
mod redis;
mod scripts;
mod slots;
mod sort;
mod streams;
mod types;
mod users;
mod waiting;
mod wire;
