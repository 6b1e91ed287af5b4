//! Decides which replicas run on this node, and starts and stops them.

pub(crate) mod capture;
pub mod hosting;
pub mod list;
pub mod membership;
pub(crate) mod placement;
pub(crate) mod set;
