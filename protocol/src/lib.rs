//! Types shared by all actors: names, protocol cores, and the log interface of both engines.
//!
//! This crate does not use actix, tokio, clocks, disks or randomness.

mod adaptive_timeout;
pub mod cold;
mod configuration;
mod core;
mod decode;
mod durable_core;
mod election;
mod encode;
pub mod families;
mod ids;
mod last_forwarder;
pub mod log;
mod log_clock;
mod message;
mod name;
pub mod pending;
pub mod planted_bugs;
pub mod pulse;
mod quorum;
mod rules;
mod sharding;
mod text;
mod version;
mod wall_time;

pub use crate::configuration::{
    Address, Change, ChangeError, Configuration, Division, EXPECTED_MAX, Generation,
};
pub use crate::core::{Core, Never, Out, TimerRequest};
pub use crate::decode::{Unreadable, decode};
pub use crate::encode::encode;
pub use crate::text::{abridged, labelled, spaced};
pub use adaptive_timeout::AdaptiveTimeout;
pub use durable_core::{Durability, DurableCore};
pub use election::election_backoff;
pub use ids::{Fenced, GroupId, Incarnation, Member, NodeId};
pub use last_forwarder::LastForwarder;
pub use log_clock::{LeaderClock, LogClock};
pub use message::{Class, Message, WireMessage};
pub use name::{EncodedName, Name, ParseNameError, Role};
pub use quorum::is_majority;
pub use rules::Rules;
pub use sharding::ShardingStage;
pub use version::{FeatureLevel, Protocol};
pub use wall_time::WallTime;
