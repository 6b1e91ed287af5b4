//! The routes under `/debug/v1`, which answer for the whole cluster.
//!
//! ```text
//!   browser         debug endpoints of n1                 debug endpoints of n2, n3
//!      | -- GET ------> | -- Query, over the links ---------> |
//!      |                |                                     |   each reads its own node
//!      | <- Answers --- | <- Reply -------------------------- |
//! ```
//! Queries travel over the peer links, since a node's debug port often listens only on loopback.

mod cache;
mod error;
pub(crate) mod exchange;
mod faults;
mod health;
pub(crate) mod inspector;
mod local;
mod queries;
mod relay;
mod relayed;
mod routes;
mod stream;
mod trace_log;
pub(crate) mod views;

pub use exchange::Exchange;
pub(crate) use health::gather as reports;
pub use inspector::STREAMS_MAX;
pub use local::STUCK_AFTER;
pub(crate) use local::hanging;
pub(crate) use relay::relay;
pub(crate) use routes::{configure, member};
pub use stream::RATE_MAX;
pub use views::{
    ActorMailbox, Answers, KindTimes, LinkState, LinkView, Located, LogWindow, Mailboxes,
    NodeAnswer, NodeState, RecentMessage, ReplicaView, Replicas, SlotState, SlotView, Step,
    StuckActor,
};

/// Starts to answer the queries of other nodes, on the current thread.
pub(crate) fn start(state: &crate::state::SharedState) {
    actix_web::rt::spawn(queries::serve(state.clone()));
}
