//! The thread of the engines and the links. It executes no command, so heartbeats and votes never wait for one.

use std::sync::mpsc;

use actix_rt::{Arbiter, ArbiterHandle};
use quorate_runtime::Sender;

use crate::host::{busy_poll, threads::OwnedThread};

/// The log that a replica has yet to apply may take this part of the memory.
const BACKLOG_PART: u64 = 8;
/// Two commands of the maximum size are no backlog.
const BACKLOG_BYTES_MIN: u64 = 128 << 20;

/// A handle of that thread.
#[derive(Clone)]
pub(crate) struct ConsensusThread {
    thread: ArbiterHandle,
    /// Tells all nodes that a replica here is busy.
    pub(crate) report_busy: Sender<()>,
    /// The bytes by which an engine may run ahead of its replica.
    pub(crate) backlog_bytes_max: u64,
}

impl ConsensusThread {
    /// Starts the thread of a node with this much memory. It runs until its owner is dropped.
    pub(crate) fn start(memory_bytes: u64, report_busy: Sender<()>) -> (Self, OwnedThread) {
        let thread = Arbiter::with_tokio_rt(busy_poll::runtime);
        let backlog_bytes_max = BACKLOG_BYTES_MIN.max(memory_bytes / BACKLOG_PART);
        let handle = ConsensusThread { thread: thread.handle(), report_busy, backlog_bytes_max };
        (handle, OwnedThread(Some(thread)))
    }

    /// Runs `work` on the thread, and waits for its result.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = mpsc::channel();
        self.thread.spawn_fn(move || _ = done.send(work()));
        result.recv().expect("the thread outlives the hosting task")
    }
}
