//! What only replays old entries, or reads what a node of the last release sends.

pub(crate) mod chunks;
pub(crate) mod long_replies;
pub(crate) mod operations;
pub(crate) mod replies;
