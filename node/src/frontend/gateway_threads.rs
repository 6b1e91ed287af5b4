//! Chooses the threads that serve clients, and starts the gateway on the first. The others get its sockets.

use std::{env, rc::Rc, thread};

use actix_rt::Arbiter;
use quorate_gateway::{Gateway, HttpSink, Message, Ports, SocketThreads, Wiring, gateway};
use quorate_protocol::{Name, Role};
use quorate_runtime::{Mailbox, Node, PendingActor, Sender};
use tokio::sync::oneshot;

use crate::{
    error::NodeError,
    host::threads::{OwnedThread, on_thread},
    members::reachable::Reachable,
};

const VARIABLE: &str = "QUORATE_GATEWAY_THREADS";
/// With more threads, the gateway's own is the limit.
const DEFAULT_MAX: usize = 4;
const THREADS_MAX: usize = 16;

/// Returns the number of threads for clients. With 0, the node's main thread serves them.
pub(crate) fn count() -> Result<usize, NodeError> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    choose(&env::var_os(VARIABLE).unwrap_or_default().to_string_lossy(), cores)
}

/// Returns the number of threads for groups, unless one is `configured`. It follows the cores too. A replica keeps its
/// thread, so there are spare ones for those that arrive before others leave.
pub(crate) fn for_groups(configured: usize, for_clients: usize) -> usize {
    if configured > 0 { configured } else { 2 * for_clients.min(DEFAULT_MAX).saturating_sub(1) }
}

fn choose(wanted: &str, cores: usize) -> Result<usize, NodeError> {
    match wanted.trim() {
        // Two cores are left to consensus and the journal.
        "" => Ok(cores.saturating_sub(2).min(DEFAULT_MAX)),
        text => text.parse().ok().filter(|count| *count <= THREADS_MAX).ok_or_else(|| {
            NodeError::Variable { name: VARIABLE, value: text.into(), max: THREADS_MAX }
        }),
    }
}

/// Returns a sender that calls `sender` on this thread, so that it does not race with this thread's actors.
pub(crate) fn on_this_thread<T: Send + 'static>(sender: Sender<T>) -> Sender<T> {
    let thread = Arbiter::current();
    Sender::from_fn(move |from, message| {
        let sender = sender.clone();
        thread.spawn_fn(move || sender.send(from, message));
    })
}

/// A [`Wiring`] cannot move between threads, so the gateway's thread makes it.
type Start = (Reachable, HttpSink, Box<dyn Ports + Send>, Box<dyn FnOnce() -> Wiring + Send>);

/// A gateway that has a mailbox, and does not run yet.
pub(crate) struct PendingGateway {
    mailbox: Mailbox<Message>,
    start: oneshot::Sender<Start>,
}

impl PendingGateway {
    pub(crate) fn new(node: &Node, threads: usize) -> Result<(Self, OwnedThread), NodeError> {
        let Some(for_sockets) = threads.checked_sub(1) else {
            return Ok((Self::here(node, 0)?, OwnedThread(None)));
        };
        tracing::info!(threads, "clients are served on threads of their own");
        let node = node.clone();
        let (thread, pending) = on_thread(move || Self::here(&node, for_sockets))?;
        let thread = OwnedThread(Some(thread));
        Ok((pending?, thread))
    }

    fn here(node: &Node, for_sockets: usize) -> Result<Self, NodeError> {
        let actor = PendingActor::<Gateway>::new(node, Name::of_node(node.id(), Role::Gateway));
        let (mailbox, (start, started)) = (actor.mailbox(), oneshot::channel::<Start>());
        let threads = SocketThreads::start(for_sockets, &mailbox).map_err(|_| NodeError::NoThread);
        let threads = Rc::new(threads?);
        actix_rt::spawn(async move {
            let Ok((reachable, http, ports, config)) = started.await else { return };
            let (config, ports) = (Rc::new(config()), Rc::<dyn Ports + Send>::from(ports));
            actor.spawn(move |_| {
                let gateway = gateway(config.clone(), Some(ports.clone()), &reachable.get());
                gateway.with_threads(threads.clone()).with_http(http.clone())
            });
        });
        Ok(PendingGateway { mailbox, start })
    }

    pub(crate) fn mailbox(&self) -> Mailbox<Message> {
        self.mailbox.clone()
    }

    /// Starts the gateway after the actors that this thread has spawned so far. A clerk that started later would make it
    /// abandon its first commands.
    pub(crate) fn spawn(
        self,
        reachable: Reachable,
        http: HttpSink,
        ports: Box<dyn Ports + Send>,
        config: impl FnOnce() -> Wiring + Send + 'static,
    ) {
        // The receiver is gone only if the node has stopped.
        actix_rt::spawn(
            async move { _ = self.start.send((reachable, http, ports, Box::new(config))) },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_get_threads_from_four_cores_on() {
        let threads = |cores| for_groups(0, choose("", cores).unwrap());
        assert_eq!([2, 3, 4, 6, 64].map(threads), [0, 0, 2, 6, 6]);
        assert_eq!([for_groups(0, 16), for_groups(8, 0), for_groups(1, 4)], [6, 8, 1]);
    }

    #[test]
    fn threads_follow_the_cores_unless_a_valid_number_is_given() {
        assert_eq!([1, 2, 3, 4, 6, 64].map(|cores| choose("", cores).unwrap()), [0, 0, 1, 2, 4, 4]);
        assert_eq!([choose("0", 64).unwrap(), choose("16\n", 1).unwrap()], [0, 16]);
        for wrong in ["17", "-1", "many"] {
            let error = choose(wrong, 2).unwrap_err().to_string();
            assert!(error.contains(VARIABLE) && error.contains("0 to 16"), "{error}");
        }
    }
}
