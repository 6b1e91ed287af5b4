//! The thread of the engines and the links. It executes no command, so heartbeats and votes never wait for one.

use std::sync::mpsc;

use actix_rt::{Arbiter, ArbiterHandle};

use crate::host::{busy_poll, threads::OwnedThread};

/// A handle of that thread.
#[derive(Clone)]
pub(crate) struct ConsensusThread(ArbiterHandle);

impl ConsensusThread {
    /// Starts the thread. It runs until its owner is dropped.
    pub(crate) fn start() -> (Self, OwnedThread) {
        let thread = Arbiter::with_tokio_rt(busy_poll::runtime);
        (ConsensusThread(thread.handle()), OwnedThread(Some(thread)))
    }

    /// Runs `work` on the thread, and waits for its result.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = mpsc::channel();
        self.0.spawn_fn(move || _ = done.send(work()));
        result.recv().expect("the thread outlives the hosting task")
    }
}
