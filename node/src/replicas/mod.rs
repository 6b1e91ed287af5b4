//! Decides which replicas run on this node, and starts and stops them.
//!
//! ```text
//!   state                                    owner                    file
//!   the list on disk, the running replicas   the hosting task         hosting.rs, runner.rs
//!   the groups that serve, the key counts    the placement actor      placement.rs
//!   the member id and members of a group     see `MembershipView`     membership.rs
//! ```
//!
//! Other modules read snapshots of the running replicas through `set.rs`.

mod capture;
pub(crate) mod families;
pub(crate) mod handover;
pub(crate) mod hosting;
pub(crate) mod list;
pub(crate) mod membership;
pub(crate) mod placement;
mod runner;
pub(crate) mod set;
pub(crate) mod status;
