//! Keeps a thread awake for a message that is about to come. On a virtual machine, waking a core takes longer than serving a read.

use std::{cell::Cell, thread, time::Duration};

use tokio::{
    task::{spawn_local, yield_now},
    time::Instant,
};

/// About one round trip to a node on the same machine or switch.
const POLL: Duration = Duration::from_micros(100);

#[derive(Clone, Copy)]
enum State {
    /// The default, since virtual time does not pass while a task polls.
    Disabled,
    Idle,
    Until(Instant),
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Disabled) };
}

/// Lets this thread poll. It must run a [`tokio::task::LocalSet`] on real time.
pub fn enable() {
    STATE.set(State::Idle);
}

/// Makes this thread poll its sockets and mailboxes for a moment before it sleeps. Other threads that want the core go first.
pub fn extend() {
    match STATE.get() {
        State::Disabled => return,
        State::Idle => drop(spawn_local(poll())),
        State::Until(_) => {}
    }
    STATE.set(State::Until(Instant::now() + POLL));
}

async fn poll() {
    while matches!(STATE.get(), State::Until(end) if Instant::now() < end) {
        // The runtime looks at its sockets in one turn, and runs the tasks that they wake in the next.
        yield_now().await;
        yield_now().await;
        thread::yield_now();
    }
    STATE.set(State::Idle);
}

#[cfg(test)]
mod tests {
    use tokio::{runtime::Builder, task::LocalSet};

    use super::*;

    #[test]
    fn thread_polls_only_if_enabled_and_then_sleeps_again() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let (tasks, began) = (LocalSet::new(), Instant::now());
        tasks.block_on(&runtime, async {
            extend();
            assert!(matches!(STATE.get(), State::Disabled));
            enable();
            extend();
            assert!(matches!(STATE.get(), State::Until(_)));
        });
        runtime.block_on(tasks);
        assert!(matches!(STATE.get(), State::Idle) && began.elapsed() >= POLL);
    }
}
