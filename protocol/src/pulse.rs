//! Lets a long command show the watchdog of its thread that it advances. It never affects a result.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

thread_local! {
    static COUNTER: RefCell<Option<Arc<AtomicU64>>> = const { RefCell::new(None) };
}

/// Makes the beats of this thread go to `counter`.
pub fn count_in(counter: &Arc<AtomicU64>) {
    COUNTER.set(Some(counter.clone()));
}

/// Says that the running command has advanced.
pub fn beat() {
    COUNTER.with_borrow(|counter| counter.iter().for_each(|it| _ = it.fetch_add(1, Relaxed)));
}
