//! The tasks that accept clients.

use std::{
    io,
    net::TcpListener,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_runtime::Mailbox;
use tokio::task::{AbortHandle, spawn_local};

use super::{config::Config, counts::Totals};
use crate::{ConnectionId, HttpSink, Message, Socket, SocketThreads};

/// The tasks end when this is dropped.
#[derive(Default)]
pub(super) struct Listeners(Vec<AbortHandle>);

impl Listeners {
    /// Sends each new client of the configured ports to `gateway`.
    pub(super) fn start(
        &mut self,
        config: &Config,
        threads: &Rc<SocketThreads>,
        http: Option<&HttpSink>,
        gateway: &Mailbox<Message>,
    ) -> io::Result<()> {
        let sentinel = config.listen_sentinel.iter().map(|listen| (listen, true));
        for (listen, is_sentinel) in [(&config.listen, false)].into_iter().chain(sentinel) {
            let listen = TcpListener::try_clone(listen)?;
            listen.set_nonblocking(true)?;
            let listen = tokio::net::TcpListener::from_std(listen)?;
            let task = accept(
                listen,
                (is_sentinel, http.filter(|_| !is_sentinel).cloned()),
                threads.clone(),
                gateway.clone(),
                config.counts.totals(),
            );
            self.0.push(spawn_local(task).abort_handle());
        }
        Ok(())
    }
}

impl Drop for Listeners {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

async fn accept(
    listen: tokio::net::TcpListener,
    (is_sentinel, http): (bool, Option<HttpSink>),
    threads: Rc<SocketThreads>,
    gateway: Mailbox<Message>,
    totals: Arc<Totals>,
) {
    loop {
        match listen.accept().await {
            Ok((stream, peer)) => {
                let Ok(local) = stream.local_addr() else { continue };
                let id = ConnectionId(totals.last_connection.fetch_add(1, Relaxed) + 1);
                let Ok(stream) = threads.adopt(id, stream) else { continue };
                let mut socket = Socket::new(stream, (peer, local), is_sentinel);
                socket.http.clone_from(&http);
                gateway.send(gateway.name(), Message::Opened(id, Arc::new(socket)));
            }
            Err(error) => {
                // The process is probably out of file descriptors. Some will be released.
                tracing::warn!(%error, "cannot accept a client now, trying again");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
