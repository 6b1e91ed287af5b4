//! Pauses and resumes all actors of a node.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Waker},
};

use crate::lock::lock;

#[derive(Default)]
struct State {
    closed: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

/// Pauses all actors of a node, like SIGSTOP. Messages queue up, and expired timers are not
/// handled. Clones are cheap and share one gate.
#[derive(Clone, Default)]
pub struct Gate(Arc<State>);

impl Gate {
    /// Pauses all actors. A running actor finishes its current work first.
    pub fn close(&self) {
        self.0.closed.store(true, SeqCst);
    }

    /// Resumes all actors.
    pub fn open(&self) {
        self.0.closed.store(false, SeqCst);
        let waiting = std::mem::take(&mut *lock(&self.0.waiting));
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Whether the actors are paused.
    pub fn is_closed(&self) -> bool {
        self.0.closed.load(SeqCst)
    }

    /// Whether the calling task must wait. It is woken when that changes.
    pub(crate) fn holds(&self, cx: &Context<'_>) -> bool {
        if !self.is_closed() {
            return false;
        }
        let mut waiting = lock(&self.0.waiting);
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        // The gate may have opened before the waker was registered.
        self.is_closed()
    }
}
