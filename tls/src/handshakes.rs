//! Runs TLS handshakes. They cost more processor time than the rest of a new connection, and any client can cause one.

use std::{io, sync::Arc, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinSet,
};

/// A thread that runs the handshakes of one port. Clones share it, and it exits when the last clone
/// is dropped.
#[derive(Clone)]
pub struct Handshakes {
    thread: Handle,
    _is_needed: Arc<oneshot::Sender<()>>,
}

impl Handshakes {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if the operating system cannot create it.
    pub fn start() -> io::Result<Handshakes> {
        // The runtime needs no I/O or time driver: a connection keeps using the drivers of its
        // original thread.
        let runtime = Builder::new_current_thread().build()?;
        let thread = runtime.handle().clone();
        let (is_needed, ended) = oneshot::channel();
        thread::Builder::new().name("handshakes".into()).spawn(move || runtime.block_on(ended))?;
        Ok(Handshakes { thread, _is_needed: Arc::new(is_needed) })
    }

    /// Runs a handshake on the thread. Dropping the returned future cancels it.
    ///
    /// # Errors
    /// Returns the handshake's error.
    pub async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let mut task = JoinSet::new();
        task.spawn_on(handshake, &self.thread);
        match task.join_next().await {
            Some(Ok(done)) => done,
            Some(Err(error)) => Err(io::Error::other(error)),
            None => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}
