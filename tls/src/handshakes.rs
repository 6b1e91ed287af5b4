//! Runs TLS handshakes. They cost more processor time than the rest of a new connection, and any client can cause one.

use std::{io, sync::Arc, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinSet,
};

/// A thread on which the handshakes of one port take turns. Clones share it, and it ends with the last of them.
#[derive(Clone)]
pub struct Handshakes {
    thread: Handle,
    _is_needed: Arc<oneshot::Sender<()>>,
}

impl Handshakes {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system gives none.
    pub fn start() -> io::Result<Handshakes> {
        // It needs no sockets and no time of its own: a connection keeps those of the thread that it comes from.
        let runtime = Builder::new_current_thread().build()?;
        let thread = runtime.handle().clone();
        let (is_needed, ended) = oneshot::channel();
        thread::Builder::new().name("handshakes".into()).spawn(move || runtime.block_on(ended))?;
        Ok(Handshakes { thread, _is_needed: Arc::new(is_needed) })
    }

    /// Does a handshake there. It ends with the future that is given.
    ///
    /// # Errors
    /// Those of the handshake.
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
