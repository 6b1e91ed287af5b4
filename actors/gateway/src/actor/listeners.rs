//! The tasks that accept clients.

use std::{
    io,
    net::{Ipv4Addr, TcpListener},
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_protocol::NodeId;
use quorate_runtime::Mailbox;
use tokio::task::{AbortHandle, spawn_local};

use super::{config::Config, counts::Totals};
use crate::{ConnectionId, HttpSink, Message, Socket, SocketThreads, pipe::Pipe, stream::Stream};

/// The owner of a gateway's listeners, which stay bound while the actor restarts.
pub trait Ports {
    /// Returns the listener for clients, and the one for clients that require a sentinel.
    fn listeners(&self) -> (&TcpListener, Option<&TcpListener>);
}

impl Ports for Config {
    fn listeners(&self) -> (&TcpListener, Option<&TcpListener>) {
        (&self.listen, self.listen_sentinel.as_ref())
    }
}

impl Ports for (TcpListener, Option<TcpListener>) {
    fn listeners(&self) -> (&TcpListener, Option<&TcpListener>) {
        (&self.0, self.1.as_ref())
    }
}

/// Opens a connection in memory, as a client on the gateway's machine.
pub fn connect(gateway: &Mailbox<Message>, totals: &Totals) -> Pipe {
    let (id, (client, server)) = (next_id(totals), Pipe::pair());
    let address = |port| (Ipv4Addr::LOCALHOST, port).into();
    let socket = Socket::new(Stream::Pipe(server), (address(id.0 as u16), address(0)), false);
    gateway.send(gateway.name(), Message::Opened(id, Arc::new(socket)));
    client
}

fn next_id(totals: &Totals) -> ConnectionId {
    ConnectionId(totals.id_base.load(Relaxed) + totals.last_connection.fetch_add(1, Relaxed) + 1)
}

/// Gives a node its own range of ids, so that an id which a client takes to another node names nobody there. All ids are exact
/// in JavaScript.
pub(super) fn set_ids(totals: &Totals, node: NodeId) {
    totals.id_base.store(u64::from(node.0.saturating_sub(1) % 900_000) * 10_000_000_000, Relaxed);
}

/// The tasks end when this is dropped.
#[derive(Default)]
pub(super) struct Listeners(Vec<AbortHandle>);

impl Listeners {
    /// Sends each new client of the configured ports to `gateway`.
    pub(super) fn start(
        &mut self,
        ports: &dyn Ports,
        totals: &Arc<Totals>,
        threads: &Rc<SocketThreads>,
        http: Option<&HttpSink>,
        gateway: &Mailbox<Message>,
    ) -> io::Result<()> {
        let (clients, sentinel) = ports.listeners();
        let sentinel = sentinel.map(|listen| (listen, true));
        for (listen, is_sentinel) in [(clients, false)].into_iter().chain(sentinel) {
            let listen = TcpListener::try_clone(listen)?;
            listen.set_nonblocking(true)?;
            let listen = tokio::net::TcpListener::from_std(listen)?;
            let task = accept(
                listen,
                (is_sentinel, http.filter(|_| !is_sentinel).cloned()),
                threads.clone(),
                gateway.clone(),
                totals.clone(),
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
                let id = next_id(&totals);
                let Ok(stream) = threads.adopt(id, stream) else { continue };
                let mut socket = Socket::new(stream.into(), (peer, local), is_sentinel);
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
