//! The state of the routes under `/debug/v1`.

use std::sync::{Arc, Mutex};

use tokio::sync::Semaphore;

use super::{cache::Cache, relayed, trace_log::TraceLog};
use crate::sources::Sources;

/// The streams that one node serves at once.
pub const STREAMS_MAX: usize = 8;

/// The state of these routes.
pub(crate) struct Inspector {
    pub(super) cache: Cache,
    pub(super) trace: Mutex<TraceLog>,
    pub(super) streams: Arc<Semaphore>,
    pub(super) relayed: Mutex<relayed::Sources>,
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
