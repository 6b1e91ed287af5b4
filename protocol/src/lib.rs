//! Types shared by all actors: names, protocol cores, and the log interface of both engines.
//!
//! This crate does not use actix, tokio, clocks, disks or randomness.

mod adaptive_timeout;
mod configuration;
mod core;
mod decode;
mod encode;
mod ids;
pub mod log;
mod log_clock;
mod name;
pub mod pending;
pub mod planted_bugs;
mod version;

pub use crate::configuration::{Address, Change, Configuration, EXPECTED_MAX, Life, Unchanged};
pub use crate::core::{Core, Never, Out, TimerRequest};
pub use crate::decode::{Unreadable, decode};
pub use crate::encode::encode;
pub use adaptive_timeout::AdaptiveTimeout;
pub use ids::{Fenced, GroupId, Incarnation, Member, NodeId};
pub use log_clock::LogClock;
pub use name::{Name, ParseNameError, Role};
pub use version::{FeatureLevel, Protocol};
