//! The routes under `/debug/v1`, which answer for the whole cluster.
//!
//! ```text
//!   browser         debug endpoints of n1                 debug endpoints of n2, n3
//!      | -- GET ------> | -- Query, over the links ---------> |
//!      |                |                                     |   each reads its own node
//!      | <- Answers --- | <- Reply -------------------------- |
//! ```
//! The links carry the queries, since a debug address is often on loopback.

mod cache;
mod exchange;
mod faults;
mod local;
mod relay;
mod routes;
mod stream;
mod trace_log;
mod views;

pub use exchange::Exchange;
pub use faults::Kill;
pub use local::STUCK_AFTER;
pub(crate) use relay::relay;
pub(crate) use routes::{ENDPOINTS, configure, member};
pub use stream::{RATE_MAX, STREAMS_MAX};
pub use views::{
    ActorMailbox, Answers, KindTimes, LinkState, LinkView, LogWindow, Mailboxes, NodeAnswer,
    NodeState, RecentMessage, ReplicaView, Replicas, SlotState, SlotView, Step, StuckActor,
};

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Semaphore;

use self::{cache::Cache, trace_log::TraceLog};
use crate::sources::Sources;

/// The state of these routes.
pub(crate) struct Inspector {
    cache: Cache,
    trace: Mutex<TraceLog>,
    streams: Arc<Semaphore>,
    relayed: Mutex<relay::Sources>,
}

impl Inspector {
    pub(crate) fn new(sources: &Sources) -> Self {
        let trace = TraceLog::new(sources.node.tracer().clone(), (sources.wall_us)());
        Inspector {
            cache: Cache::default(),
            trace: Mutex::new(trace),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            relayed: Mutex::default(),
        }
    }
}

/// Starts to answer the queries of other nodes, on the current thread.
pub(crate) fn start(state: &crate::routes::SharedState) {
    actix_web::rt::spawn(exchange::serve(state.clone()));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
