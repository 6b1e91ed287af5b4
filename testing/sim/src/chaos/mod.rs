//! Randomized fault injection. Each run is generated from a seed, checked at every step, and shrunk
//! if it fails.
//!
//! ```text
//!   seed ── draw ──▶ Schedule ── play ──▶ Played: statistics
//!                       ▲          │
//!                       │          └────▶ Violation ── shrink ──▶ a short Schedule, a transcript
//!                     JSON                                            │ JSON: a regression test
//! ```
//!
//! - [`fault`]: the faults, and the profiles that select them.
//! - [`schedule`]: all actions of a run, as data.
//! - [`play`](mod@play): executes a schedule, heals the cluster, and checks that the cluster then
//!   converges and serves.
//! - [`shrink`](mod@shrink): reproduces a violation with fewer steps.
//! - [`transcript`](mod@transcript): draws a run as a space-time diagram.
//!
//! # Invariants
//! CHAOS-1. A schedule is the whole run: the same schedule gives the same trace in every process. Held by
//!     `sim_command_gives_the_same_trace_for_a_seed_in_every_process`.
//! CHAOS-2. Each fault ends by itself, so that any subset of a schedule's steps is a schedule. Held by
//!     `any_subset_of_steps_is_a_valid_schedule`.
//! CHAOS-3. After the last step everything is healed. Then every client is answered, every server serves and holds the
//!     same state within [`play::CONVERGE_MAX`], and the client history is linearizable. Held by
//!     `clients-are-answered`, `all-converge` and `histories-are-linearizable`.

mod copies;
mod families;
pub mod fault;
mod groups;
mod growth;
mod limits;
pub mod play;
pub mod schedule;
mod settled;
pub mod shrink;
pub mod transcript;
mod workers;

pub use fault::{Fault, Kind, Profile};
pub use groups::{Change, ShardLayout};
pub use growth::{Resize, resize};
pub use play::{Failed, Played, play, play_hashed, play_recorded, play_traced};
pub use schedule::{Ask, Op, Plan, Schedule, ScheduleError, Step};
pub use shrink::shrink;
pub use transcript::transcript;
